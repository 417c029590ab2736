//! Single situations that the matrix does not have.

use std::cell::RefCell;

use etcdsh_core::event::OperationEvent;
use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{CrashOutcome, TestCluster, get_column, get_row, json_to_record, wait_until, with_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::faults::Fault::{self, *};
use super::faults::{BrokenCluster, MemberFault, damage_disk};
use crate::diagnosis::doctor::replace_certificate;

pub(super) fn break_cluster(version: &str, faults: &[Fault]) -> BrokenCluster {
    BrokenCluster::start(version, 0, &faults.iter().map(|kind| (*kind).into()).collect::<Vec<_>>())
}

pub(super) fn list_steps(report: &Json) -> Vec<&str> {
    get_column(&report["plan"], "step").into_iter().filter_map(Json::as_str).collect()
}

pub(super) fn read_summary(report: &Json) -> &str {
    report["summary"].as_str().unwrap()
}

#[test]
fn healthy_cluster_gets_an_empty_plan() {
    let broken = break_cluster("3.6", &[Nothing; 3]);
    let revision = || broken.cluster.call("quorum", json!({})).unwrap()["revision"].take();
    let before = revision();
    let report = broken.recover(json!({})).unwrap();
    assert_eq!((&report["ok"], list_steps(&report).len(), revision()), (&json!(true), 0, before), "{report:#}");
    assert_eq!(get_column(&broken.cluster.call("health", json!({})).unwrap(), "state"), ["healthy"; 3]);
}

#[test]
fn health_doctor_and_the_dry_run_show_one_diagnosis() {
    let broken = break_cluster("3.5", &[Killed, Frozen, Wiped, CorruptWal, CorruptDatabase]);
    let cluster = &broken.cluster;
    let pids = || broken.cluster.sandbox.member_rows().unwrap().into_iter().map(|it| it.pid);
    // The frozen member needs the default timeouts, within which a check on a busy host may not read all five disks.
    let check = |name: &str, corruptions: [&str; 2]| {
        wait_until(&format!("{name} ends within its time limits"), || {
            let result = cluster.call(name, json!({})).unwrap();
            let text = format!("{result:#}");
            if text.contains("comparing the data timed out") || text.contains("takes too long for a check") {
                return Err(text);
            }
            assert!(corruptions.iter().all(|it| text.contains(it)), "{text}");
            Ok(result)
        })
    };
    let before = pids().collect::<Vec<_>>();

    let states = ["stopped", "frozen", "no_data", "corrupt_wal", "corrupt_database"];
    let health = check("health", ["corrupt_wal", "corrupt_database"]);
    let dry = broken.recover(json!({ "dry_run": true })).unwrap();
    for (number, state) in (1..).zip(states) {
        assert_eq!(get_row(&health, &format!("infra{number}"))["state"], state, "{health:#}");
        assert!(read_summary(&dry).contains(&format!("infra{number} ({state})")), "{dry:#}");
    }
    assert_eq!((&list_steps(&dry)[..2], pids().collect()), (&["fence_members", "choose_source"][..], before));
    let findings = check("doctor", ["WAL is corrupt", "database is corrupt"]);
    let errors: Vec<_> = findings.as_array().unwrap().iter().filter(|it| it["severity"] == "error").collect();
    assert!(
        errors.len() > 1 && errors.iter().all(|it| it["remedy"].to_string().contains("`cluster recover")),
        "{findings:#}"
    );
    broken.recover(json!({})).unwrap();
    broken.check_recovered();
}

/// Each run is killed one event later than the one before it, so one cluster meets many interruptions.
#[rstest]
#[case::start_and_replace("3.5", &[Killed, Frozen, Wiped])]
#[case::replace_own_cluster("3.7", &[Nothing, Nothing, OwnCluster])]
#[case::rebuild("3.4", &[Killed, CorruptWal, Wiped])]
#[ignore = "slow"]
#[case::restore("3.6", &[Wiped, CorruptDatabase, Wiped])]
fn recovery_is_killed_again_and_again(#[case] version: &str, #[case] faults: &[Fault]) {
    let broken = break_cluster(version, faults);
    let args = json!({ "backup": broken.backups });
    let run = |at| broken.cluster.run_until_crash("sandbox", &EVENTS, Some(at), "cluster recover", &args);
    let (crashes, outcome) = (1..).map(run).enumerate().find(|(_, it)| *it != CrashOutcome::Crashed).unwrap();
    assert!(crashes > 3 && matches!(outcome, CrashOutcome::Completed { .. }), "after {crashes} crashes: {outcome:#?}");
    broken.check_recovered();
}

/// The events before a step, between its action and its record in the journal, and after that.
const EVENTS: [&str; 3] = ["intent", "acted", "outcome"];

#[rstest]
#[case::start_and_replace("3.6", &[Killed, Frozen, Wiped])]
#[case::replace_diverged("3.5", &[ChangedValue, Nothing, Nothing])]
#[case::rebuild("3.7", &[Killed, CorruptWal, Wiped])]
#[ignore = "slow"]
fn recovery_is_resumed_after_each_event(#[case] version: &str, #[case] faults: &[Fault]) {
    for at in 1.. {
        let broken = break_cluster(version, faults);
        let cluster = &broken.cluster;
        let args = json!({ "backup": broken.backups });
        let outcome = cluster.run_until_crash("sandbox", &EVENTS, Some(at), "cluster recover", &args);
        if outcome != CrashOutcome::Crashed {
            return assert!(at > 6 && matches!(outcome, CrashOutcome::Completed { .. }), "{outcome:#?}");
        }
        let id = cluster.call("change list", json!({})).unwrap()[0]["id"].take();
        let resumed = cluster.call("change resume", json!({ "id": id }));
        assert!(resumed.as_ref().is_ok_and(|report| report["ok"] == true), "event {at}: {resumed:#?}");
        broken.check_recovered();
    }
}

#[rstest]
#[ignore = "slow"]
fn rebuild_keeps_tls_and_users(#[values("3.4", "3.7")] version: &str) {
    let options = SandboxOptions { tls: true, auth: true, ..SandboxOptions::default() };
    let broken = BrokenCluster::start_with(version, options, 0, &[Killed, Wiped, Wiped].map(Into::into));
    let report = broken.recover(json!({})).unwrap();
    assert!(report["ok"] == true && read_summary(&report).contains("may lack later writes"), "{report:#}");
    broken.check_recovered();
    assert_eq!(broken.cluster.run_etcdctl(&["user", "list"]), "root\n");
}

#[test]
#[ignore = "slow"]
fn rebuild_says_how_to_update_a_pinned_cluster_id() {
    let broken = break_cluster("3.6", &[Nothing, Wiped, Wiped]);
    let old = broken.cluster.observe().unwrap().cluster_id;
    let mut profile = broken.cluster.profile();
    profile.cluster_id = Some(old);
    let report = broken.cluster.caller.call(&profile, "cluster recover", json!({})).unwrap();
    let new = broken.cluster.observe().unwrap().cluster_id;
    assert!(report["ok"] == true && read_summary(&report).contains(&format!("from {old} to {new}")), "{report:#}");
    broken.check_recovered();
}

/// etcd raises the alarm for a follower, or for no member at all.
#[rstest]
fn corrupt_leader_is_replaced_and_the_alarm_is_cleared(#[values("3.5", "3.6")] version: &str) {
    let is_old = matches!(etcdsh_tests::find_etcd(version).minor(), "3.4" | "3.5");
    let flag = if is_old { "--experimental-corrupt-check-time=2s" } else { "--corrupt-check-time=2s" };
    let options = SandboxOptions { flags: vec![flag.to_owned()], ..SandboxOptions::default() };
    let faults = [MemberFault { kind: ChangedValue, is_started: true }, Nothing.into(), Nothing.into()];
    let broken = BrokenCluster::start_with(version, options, 1, &faults);
    // The first leader may raise the alarm before the leadership has moved.
    drop(broken.cluster.call("leader move", json!({ "member": "infra1" })));
    etcdsh_tests::wait_until("etcd raises the alarm", || {
        Some(broken.cluster.run_etcdctl(&["alarm", "list"])).filter(|it| it.contains("CORRUPT")).ok_or_else(String::new)
    });
    let report = broken.recover(json!({})).unwrap();
    assert!(report["ok"] == true && !list_steps(&report).contains(&"choose_source"), "{report:#}");
    assert_eq!(broken.cluster.run_etcdctl(&["alarm", "list"]), "");
    broken.check_recovered();
}

#[test]
fn full_quota_leads_into_space_recover() {
    let options =
        SandboxOptions { flags: vec!["--quota-backend-bytes=2000000".to_owned()], ..SandboxOptions::default() };
    let broken = BrokenCluster::start_with("3.6", options, 0, &[Nothing; 3].map(Into::into));
    while !broken.cluster.run_etcdctl(&["alarm", "list"]).contains("NOSPACE") {
        drop(broken.cluster.run_etcdctl_with_input(&["put", "large"], &"x".repeat(200_000)));
    }
    broken.cluster.kill(&["infra1", "infra2"]);
    assert_eq!(broken.recover(json!({})).unwrap()["ok"], true);
    broken.check_recovered();
}

#[test]
#[ignore = "slow"]
fn members_without_a_host_must_be_declared_lost() {
    let broken = break_cluster("3.5", &[Restarted, Killed, Killed]);
    let cluster = &broken.cluster;
    let mut profile = cluster.profile();
    profile.hosts = None;
    let by_hand = cluster.caller.call(&profile, "cluster recover", json!({ "dry_run": true })).unwrap();
    assert!(
        by_hand["ok"] == false
            && read_summary(&by_hand).contains(". on infra2, if etcd is not running, run `snapshot verify DATA_DIR`"),
        "{by_hand:#}"
    );
    let report = broken.recover(json!({ "lost": ["infra2", "infra3"] })).unwrap();
    assert!(report["ok"] == true && read_summary(&report).contains("never start infra2 or infra3"), "{report:#}");
    assert_eq!(cluster.run_etcdctl_on("infra1", &["member", "list"]).lines().count(), 1);
    assert_eq!(cluster.run_etcdctl_on("infra1", &["get", "/key/last", "--print-value-only"]), "v\n");
}

#[rstest]
fn restore_refuses_an_older_snapshot_whatever_the_survivor_does(#[values(Nothing, Restarted, Killed)] survivor: Fault) {
    let broken = break_cluster("3.6", &[survivor, Wiped, Wiped]);
    let error = broken.cluster.call("restore cluster", json!({ "file": broken.backups })).unwrap_err();
    assert!(error.code() == "newer_data" && error.help().unwrap().contains("`cluster recover`"), "{error:?}");
}

#[test]
fn lock_keys_are_not_newer_data() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let file = cluster.home().join("backup.db");
    cluster.run_etcdctl(&["put", "k", "v"]);
    let saved = cluster.call("snapshot save", json!({ "path": file })).unwrap();
    cluster.call("rolling-restart", json!({ "members": ["infra2"], "settle": "0s" })).unwrap();
    assert!(cluster.call("quorum", json!({})).unwrap()["revision"].as_i64() > saved["revision"].as_i64());
    cluster.kill(&["infra2", "infra3"]);
    cluster.call("restore cluster", json!({ "file": file, "dry_run": true, "allow": ["member_answers"] })).unwrap();
}

#[test]
fn learner_does_not_keep_the_members_from_starting() {
    let broken = break_cluster("3.6", &[Nothing; 3]);
    let cluster = &broken.cluster;
    cluster.call("member add", json!({ "name": "extra", "peer_urls": [cluster.find_free_peer_url()] })).unwrap();
    cluster.kill(&["infra2", "infra3"]);
    cluster.wipe("infra2");
    let report = broken.recover(json!({})).unwrap();
    assert!(report["ok"] == false && read_summary(&report).contains("only one learner"), "{report:#}");
    cluster.run_etcdctl_on("infra3", &["put", "k", "v"]);
}

#[test]
fn learner_beside_a_diverged_member_is_not_promoted() {
    let broken = break_cluster("3.6", &[Nothing; 3]);
    let cluster = &broken.cluster;
    let added = cluster.call("member add", json!({ "name": "extra", "peer_urls": [cluster.find_free_peer_url()] }));
    let start = &added.unwrap()["start"]["ETCD_INITIAL_CLUSTER"];
    cluster.join("extra", start);
    damage_disk(cluster, (1, "infra2"), ChangedValue);
    let report = broken.recover(json!({})).unwrap();
    let summary = read_summary(&report);
    assert!(summary.contains("`member remove extra`") && !summary.contains("member promote"), "{report:#}");
    cluster.call("member remove", json!({ "member": "extra" })).unwrap();
    broken.recover(json!({})).unwrap();
    broken.check_recovered();
}

#[test]
fn restore_refuses_to_drop_newer_users() {
    let broken = break_cluster("3.6", &[Nothing]);
    let cluster = &broken.cluster;
    let file = broken.cluster.home().join("a.db");
    cluster.call("snapshot save", json!({ "path": file })).unwrap();
    cluster.run_etcdctl(&["role", "add", "reader"]);
    cluster.call("sandbox stop", json!({ "keep": true })).unwrap();
    assert_eq!(cluster.call("restore cluster", json!({ "file": file })).unwrap_err().code(), "newer_data");
}

/// The wiped members form a quorum with the old IDs, pass the old revision, and compact what could be compared.
#[test]
#[ignore = "slow"]
fn quorum_with_the_same_ids_does_not_replace_the_only_copy() {
    let restarted = MemberFault { kind: Wiped, is_started: true };
    let broken = BrokenCluster::start("3.6", 0, &[Killed.into(), restarted, restarted]);
    let run = |args: &[&str]| broken.cluster.run_etcdctl_on("infra2", args);
    (0..30).for_each(|number| drop(run(&["put", &format!("/other/{number}"), "v"])));
    run(&["compact", "30", "--physical"]);
    let replaced = broken.cluster.call("member replace", json!({ "member": "infra1" })).unwrap_err();
    for refusal in [replaced, broken.recover(json!({})).unwrap_err()] {
        assert!(refusal.help().unwrap().contains("--source infra1"), "{refusal:?}");
    }
    assert_eq!(broken.recover(json!({ "source": "infra1" })).unwrap()["ok"], true);
    broken.check_recovered();
}

#[test]
#[ignore = "slow"]
fn wal_of_a_restored_cluster_is_dropped_only_with_the_override() {
    let broken = break_cluster("3.6", &[Wiped]);
    broken.recover(json!({})).unwrap();
    broken.cluster.run_etcdctl(&["put", "/after", "1"]);
    let fault = json!({ "member": "infra1", "how": "bad-disk", "leave_stopped": true });
    broken.cluster.call("sandbox break", fault).unwrap();
    let restored = broken.cluster.call("restore cluster", json!({ "file": broken.backups })).unwrap_err();
    assert_eq!((restored.code(), broken.recover(json!({})).unwrap_err().code()), ("newer_data", "writes_missing"));
    assert_eq!(broken.recover(json!({ "allow": ["writes_missing"] })).unwrap()["ok"], true);
}

#[test]
fn wal_continues_the_base_snapshot_of_a_change_log_and_no_extracted_state() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let backups = cluster.home().join("backups");
    let extracted = cluster.home().join("state.db");
    let mut follow = cluster.etcdsh_command();
    let mut follow = follow.args(["backup", "follow", "--profile", "sandbox"]).arg(&backups).spawn().unwrap();
    let wait_for = |key: &str| {
        let read =
            || cluster.caller.call_on_file(&backups, "get", json!({ "key": key })).map_err(|error| error.to_string());
        etcdsh_tests::wait_until("the backup has the key", || {
            read().and_then(|row| row.as_object().map(drop).ok_or(String::new()))
        });
    };
    for key in ["/base", "/logged"] {
        cluster.run_etcdctl(&["put", key, "1"]);
        wait_for(key);
    }
    follow.kill().and_then(|()| follow.wait()).unwrap();
    cluster.run_etcdctl(&["put", "/late", "1"]);
    cluster.call("sandbox break", json!({ "member": "infra1", "how": "bad-disk", "leave_stopped": true })).unwrap();
    cluster.call("backup extract", json!({ "folder": backups, "file": extracted })).unwrap();
    assert_eq!(cluster.call("cluster recover", json!({ "backup": extracted })).unwrap_err().code(), "writes_missing");
    cluster.call("cluster recover", json!({ "backup": backups })).unwrap();
    let keys: Json = serde_json::from_str(&cluster.run_etcdctl(&["get", "--prefix", "/", "-w", "json"])).unwrap();
    assert_eq!(get_column(&keys["kvs"], "version"), [1; 3], "{keys}");
}

/// The rebuilt member is the last endpoint, so the old cluster issues the first token.
#[rstest]
#[case("3.6", false)]
#[case("3.5", true)]
#[case("3.7", true)]
#[ignore = "slow"]
fn lost_members_that_come_back_do_not_replace_the_rebuilt_cluster(#[case] version: &str, #[case] auth: bool) {
    let options = SandboxOptions { auth, ..SandboxOptions::default() };
    let broken = BrokenCluster::start_with(version, options, 0, &[Killed.into(); 3]);
    let cluster = &broken.cluster;
    let dry = broken.recover(json!({ "lost": ["infra1", "infra2"], "dry_run": true })).unwrap();
    assert!(read_summary(&dry).contains("declared lost, so its data (revision "), "{dry:#}");
    broken.recover(json!({ "lost": ["infra1", "infra2"] })).unwrap();
    cluster.run_etcdctl_on("infra3", &["put", "/new", "v"]);
    for member in ["infra1", "infra2"] {
        cluster.call("sandbox break", json!({ "member": member, "how": "restarted" })).unwrap();
    }
    cluster.run_etcdctl_on("infra2", &["put", "/old", "v"]);
    let health = cluster.call("health", json!({})).unwrap();
    assert_eq!(get_column(&health, "name"), ["infra3"], "{health:#}");
    let rebuilt = get_row(&health, "infra3");
    let names_old_member = rebuilt["error"].to_string().contains(cluster.member("infra2").client_url());
    assert!(rebuilt["verdict"] == "degraded" && names_old_member, "{health:#}");
    assert_eq!(broken.recover(json!({})).unwrap_err().code(), "histories_differ");
    // Another host has no record of the rebuild, and the passwords may differ by now.
    std::fs::remove_dir_all(cluster.dirs.state.join("beacons")).unwrap();
    if auth {
        let mut change = cluster.etcdctl_for_profile(&cluster.profile_of_members(&["infra2"]));
        etcdsh_tests::run_command(change.args(["user", "passwd", "root", "--interactive=false"]), "old\n").unwrap();
        let error = broken.recover(json!({ "source": "infra1", "dry_run": true })).unwrap_err();
        assert_eq!(error.code(), "unauthenticated");
    }
    let dry = broken.recover(json!({ "source": "infra3", "dry_run": true })).unwrap();
    assert!(list_steps(&dry) == ["fence_members"] && !read_summary(&dry).contains("not repaired"), "{dry:#}");
    broken.recover(json!({ "source": "infra3" })).unwrap();
    assert_eq!(cluster.run_etcdctl_on("infra3", &["get", "/new", "--print-value-only"]), "v\n");
    let rows = cluster.sandbox.member_rows().unwrap();
    assert_eq!(rows.iter().filter(|row| row.pid.is_some()).count(), 1, "{rows:?}");
}

#[rstest]
fn empty_database_beside_the_wal_of_a_restored_cluster_is_no_copy(#[values("3.4", "3.5", "3.7")] version: &str) {
    let broken = BrokenCluster::start(version, 0, &[CorruptWal.into()]);
    let cluster = &broken.cluster;
    let backups = broken.cluster.home().join("later");
    broken.recover(json!({})).unwrap();
    cluster.call("backup run", json!({ "folder": backups })).unwrap();
    cluster.run_etcdctl(&["put", "/new", "v"]);
    let read_keys = || cluster.run_etcdctl(&["get", "--prefix", ""]);
    let before = read_keys();
    cluster.kill(&["infra1"]);
    std::fs::remove_file(cluster.member("infra1").data_dir().join("member/snap/db")).unwrap();
    // etcd creates a database, and exits because that is behind the raft snapshot.
    cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap_err();
    assert_eq!(cluster.call("health", json!({})).unwrap()[0]["state"], "corrupt_database");
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap_err().code(), "no_copy");
    cluster.call("cluster recover", json!({ "backup": backups })).unwrap();
    assert_eq!(read_keys(), before);
}

/// etcd 3.4 keeps the term that the restore has stored in its database.
#[test]
#[ignore = "slow"]
fn last_write_of_a_restored_cluster_of_3_4_is_kept() {
    let broken = BrokenCluster::start_restored("3.4", 1, &[CorruptWal, Killed, Wiped].map(Into::into));
    broken.recover(json!({})).unwrap();
    broken.check_recovered();
}

/// Only the content tells a backup from before a new bootstrap from a database whose WAL has lost its end.
#[rstest]
fn database_ahead_of_its_wal_must_have_its_writes(#[values(false, true)] is_same_history: bool) {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let data = cluster.member("infra1").data_dir();
    let call = |name| cluster.call(name, json!({ "member": "infra1" }));
    let wal = data.join(super::faults::WAL);
    let backup = cluster.home().join("backup.db");
    cluster.run_etcdctl(&["put", "/first", "v"]);
    let short = std::fs::read(&wal).unwrap();
    (0..10).for_each(|number| drop(cluster.run_etcdctl(&["put", "/old", &number.to_string()])));
    cluster.call("snapshot save", json!({ "path": backup })).unwrap();
    cluster.kill(&["infra1"]);
    if is_same_history {
        std::fs::write(&wal, short).unwrap();
    } else {
        std::fs::remove_dir_all(data.join("member")).unwrap();
        call("sandbox restart").unwrap();
        cluster.run_etcdctl(&["put", "/new", "v"]);
        cluster.kill(&["infra1"]);
    }
    std::fs::copy(backup, data.join("member/snap/db")).unwrap();
    let refusal = cluster.call("cluster recover", json!({})).err().map(|error| error.code());
    assert_eq!(refusal, (!is_same_history).then_some("no_copy"));
}

/// Returns a function that replaces the data of a member as `etcdutl snapshot restore` does. With the same token, the
/// restored members have the IDs and the first entries of the old ones.
fn prepare_restore_by_hand(cluster: &TestCluster) -> impl Fn(&str, &std::path::Path) {
    let rows = cluster.sandbox.member_rows().unwrap();
    let arguments = std::fs::read_to_string(format!("/proc/{}/cmdline", rows[0].pid.unwrap())).unwrap();
    move |name, file| {
        let data = cluster.member(name).data_dir();
        let row = rows.iter().find(|row| row.name == name).unwrap();
        std::fs::remove_dir_all(&data).unwrap();
        let mut restore = std::process::Command::new(cluster.tools.program("etcdutl"));
        restore.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(data);
        restore.args(["--name", name, "--initial-advertise-peer-urls", &row.peer_url]);
        restore.args(arguments.split('\0').filter(|it| it.starts_with("--initial-cluster=") || it.contains("-token=")));
        etcdsh_tests::run_command(&mut restore, "").unwrap();
    }
}

#[rstest]
#[case::older_minority(&["infra1"], false, None)]
#[case::older_majority(&["infra1", "infra2"], false, Some("infra3"))]
#[case::newer(&["infra1"], true, Some("infra1"))]
fn restore_by_hand_that_was_only_begun_loses_no_write(
    #[case] restored: &[&str],
    #[case] is_newer: bool,
    #[case] source: Option<&str>,
) {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let file = cluster.home().join("backup.db");
    let restore = prepare_restore_by_hand(&cluster);
    let put = |value| cluster.run_etcdctl_on("infra1", &["put", "/key", value]);
    cluster.wait_for_storage_version();
    cluster.call("leader move", json!({ "member": "infra1" })).unwrap();
    put("old");
    if is_newer {
        cluster.run_etcdctl_on("infra2", &["get", "/key"]);
        cluster.call("sandbox stop", json!({ "member": "infra2" })).unwrap();
        put("new");
    }
    cluster.call("snapshot save", json!({ "path": file, "member": "infra1" })).unwrap();
    (!is_newer).then(|| put("new"));
    let read_key = |name| cluster.run_etcdctl_on(name, &["get", "/key", "-w", "fields"]);
    let read_version =
        |name| read_key(name).lines().filter(|it| it.contains("Version") || it.contains("Value")).collect::<String>();
    let before = read_version("infra3");
    cluster.call("sandbox stop", json!({ "member": "infra3" })).unwrap();
    cluster.kill(&["infra1", "infra2"]);
    restored.iter().for_each(|name| restore(name, &file));
    if is_newer {
        std::fs::remove_dir_all(cluster.member("infra3").data_dir().join("member")).unwrap();
    }
    if source.is_some() {
        let refusal = cluster.call("cluster recover", json!({})).unwrap_err();
        assert!(["histories_differ", "data_differs"].contains(&refusal.code()), "{refusal:?}");
    }
    cluster.call("cluster recover", json!({ "source": source })).unwrap();
    assert_eq!(["infra1", "infra2", "infra3"].map(read_version), [(); 3].map(|()| before.clone()));
}

/// infra1 catches up by a snapshot, so its WAL does not reach back to its old database.
#[rstest]
#[case::other_database(false, false)]
#[case::backup(true, true)]
#[case::nothing(true, false)]
fn wal_beside_an_outdated_database_keeps_its_writes(#[case] is_alone: bool, #[case] has_backup: bool) {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=2"].map(str::to_owned).into();
    let cluster = TestCluster::start("3.6", SandboxOptions { flags, ..SandboxOptions::default() });
    let data = |name: &str| cluster.member(name).data_dir().join("member");
    let database = data("infra1").join("snap/db");
    let backups = cluster.home().join("backups");
    cluster.wait_for_storage_version();
    cluster.run_etcdctl_on("infra1", &["put", "/first", "v"]);
    cluster.call("sandbox stop", json!({ "member": "infra1" })).unwrap();
    let old = std::fs::read(&database).unwrap();
    (0..25).for_each(|number| drop(cluster.run_etcdctl_on("infra2", &["put", &format!("/{number}"), "v"])));
    cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
    cluster.call("leader move", json!({ "member": "infra3" })).unwrap();
    cluster.run_etcdctl_on("infra2", &["put", "/second", "v"]);
    cluster.call("backup run", json!({ "folder": backups })).unwrap();
    cluster.kill(&["infra2"]);
    cluster.run_etcdctl_on("infra1", &["put", "/last", "v"]);
    let read_keys = || cluster.run_etcdctl_on("infra1", &["get", "--prefix", "/", "--keys-only"]);
    let before = read_keys();
    cluster.kill(&["infra1", "infra3"]);
    std::fs::write(&database, old).unwrap();
    ["infra3"]
        .into_iter()
        .chain(is_alone.then_some("infra2"))
        .for_each(|it| std::fs::remove_dir_all(data(it)).unwrap());
    if !is_alone {
        let error = cluster.call("cluster recover", json!({ "source": "infra1" })).unwrap_err();
        assert_eq!(error.code(), "invalid_argument");
    }
    let recovered = cluster.call("cluster recover", json!({ "backup": has_backup.then_some(backups) }));
    if is_alone && !has_backup {
        assert_eq!(recovered.unwrap_err().code(), "writes_missing");
        cluster.call("cluster recover", json!({ "source": "infra1" })).unwrap();
        assert_eq!(read_keys().trim(), "/first");
    } else {
        recovered.unwrap();
        assert_eq!(read_keys(), before);
    }
}

#[test]
fn backup_of_another_cluster_in_the_profile_is_not_restored() {
    let broken = break_cluster("3.6", &[Wiped]);
    let other = TestCluster::start("3.6", with_tls(3));
    let backups = other.home().join("backups");
    other.call("backup run", json!({ "folder": backups })).unwrap();
    let mut profile = broken.cluster.profile();
    profile.backups = Some(backups);
    assert_eq!(broken.cluster.caller.call(&profile, "cluster recover", json!({})).unwrap_err().code(), "other_cluster");
}

#[test]
#[ignore = "slow"]
fn interrupted_rebuild_does_not_replace_lost_members_that_have_come_back() {
    let broken = break_cluster("3.6", &[Stale, Killed, Killed]);
    let args = json!({ "lost": ["infra2", "infra3"] });
    let is_installing = || {
        let journals = std::fs::read_dir(broken.cluster.caller.dirs.state.join("changes")).unwrap();
        let mut lines = journals.flat_map(|file| std::fs::read_to_string(file.unwrap().path()));
        lines.any(|text| text.lines().any(|line| line.contains("\"intent\"") && line.contains("install_data_dirs")))
    };
    for at in 1.. {
        let outcome = broken.cluster.run_until_crash("sandbox", &["intent"], Some(at), "cluster recover", &args);
        assert_eq!(outcome, CrashOutcome::Crashed);
        if is_installing() {
            break;
        }
    }
    let refusal = broken.recover(json!({})).unwrap_err();
    assert_eq!(broken.follow_refusal(&refusal).unwrap()["ok"], true);
    broken.check_recovered();
}

#[test]
fn restore_refuses_to_replace_a_newer_database_without_its_wal() {
    let broken = break_cluster("3.6", &[Killed, Wiped, Wiped]);
    std::fs::remove_dir_all(broken.cluster.member("infra1").data_dir().join("member/wal")).unwrap();
    let error = broken.cluster.call("restore cluster", json!({ "file": broken.backups })).unwrap_err();
    assert_eq!(error.code(), "newer_data", "{error:?}");
}

#[test]
fn restore_refuses_to_drop_the_wal_beside_a_corrupt_database() {
    let broken = break_cluster("3.6", &[CorruptDatabase; 3]);
    let error = broken.cluster.call("restore cluster", json!({ "file": broken.backups })).unwrap_err();
    assert_eq!(error.code(), "newer_data", "{error:?}");
}

#[test]
fn replacement_does_not_copy_data_that_another_member_contradicts() {
    let changed = MemberFault { kind: ChangedValue, is_started: true };
    let broken = BrokenCluster::start("3.6", 1, &[changed, Nothing.into(), Wiped.into()]);
    broken.cluster.wait_for_leader();
    let error = broken.cluster.call("member replace", json!({ "member": "infra3" })).unwrap_err();
    assert_eq!(error.code(), "data_differs", "{error:?}");
    assert_eq!(broken.recover(json!({ "source": "infra2" })).unwrap()["ok"], true);
    broken.check_recovered();
}

#[test]
fn login_at_a_member_without_authentication_does_not_stop_the_recovery() {
    let options = SandboxOptions { auth: true, ..SandboxOptions::default() };
    let cluster = TestCluster::start("3.6", options);
    cluster.call("sandbox break", json!({ "member": "infra1", "how": "own-cluster" })).unwrap();
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap()["ok"], true);
}

/// The first restore raises the revision, so that nothing but the content shows the rollback.
#[rstest]
#[case(&["get", "/old"], &["get", "/old"])]
#[case(&["put", "/new", "1"], &["get", "/new"])]
#[case(&["user", "add", "new", "--no-password"], &["user", "list"])]
fn backup_of_an_abandoned_history_does_not_replace_later_writes(#[case] write: &[&str], #[case] read: &[&str]) {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let [first, second, abandoned] = ["first.db", "second.db", "abandoned.db"].map(|name| cluster.home().join(name));
    let save = |path| cluster.call("snapshot save", json!({ "path": path })).unwrap();
    let restore = |file, bump: i64| {
        let args = json!({ "file": file, "bump_revision": bump, "allow": ["cluster_serves", "newer_data"] });
        cluster.call("restore cluster", args).unwrap();
    };
    cluster.run_etcdctl(&["put", "/old", "1"]);
    save(&first);
    restore(&first, 1_000_000_000);
    cluster.run_etcdctl(&["put", "/old", "newer"]);
    save(&second);
    (0..10).for_each(|_| drop(cluster.run_etcdctl(&["put", "/abandoned", "1"])));
    save(&abandoned);
    restore(&second, 0);
    cluster.run_etcdctl(write);
    cluster.kill(&["infra1"]);
    match cluster.call("cluster recover", json!({ "backup": abandoned })) {
        Err(error) => assert_eq!(error.code(), "writes_missing"),
        // A put that has reached the database proves that the backup has another history.
        Ok(_) => assert_eq!(write[0], "put"),
    }
    cluster.call("cluster recover", json!({ "backup": abandoned, "source": "infra1" })).unwrap();
    assert!(cluster.run_etcdctl(read).contains("new") && cluster.run_etcdctl(&["get", "/abandoned"]).trim().is_empty());
}

#[test]
fn member_that_restarted_empty_is_offered_the_backup_of_its_profile() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let mut profile = cluster.profile();
    profile.backups = Some(cluster.home().join("backups"));
    cluster.run_etcdctl(&["put", "/k", "saved"]);
    cluster.call_with_profile(&profile, "backup run", json!({})).unwrap();
    cluster.kill(&["infra1"]);
    cluster.wipe("infra1");
    cluster.call("sandbox restart", json!({})).unwrap();
    assert_eq!(cluster.run_etcdctl(&["get", "/k"]), "");
    let recover = |args| cluster.call_with_profile(&profile, "cluster recover", args);
    assert_eq!(recover(json!({})).unwrap_err().code(), "cluster_serves");
    assert_eq!(recover(json!({ "source": "infra1" })).unwrap()["plan"], json!([]));
    recover(json!({ "allow": ["cluster_serves"] })).unwrap();
    assert!(cluster.run_etcdctl(&["get", "/k"]).contains("saved"));
}

#[test]
fn wiped_member_that_could_not_join_has_no_data() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.run_etcdctl(&["put", "/k", "v"]);
    cluster.call("sandbox break", json!({ "member": "infra3", "how": "wiped" })).unwrap();
    let report = cluster.call("cluster recover", json!({ "dry_run": true })).unwrap();
    assert!(report["summary"].to_string().contains("infra3 (no_data)"), "{report:#}");
}

#[test]
fn lone_member_is_not_taken_for_the_cluster_without_hosts() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let profile = etcdsh_core::profile::Profile { hosts: None, cluster_id: None, ..cluster.profile() };
    cluster.call("sandbox break", json!({ "member": "infra2", "how": "own-cluster" })).unwrap();
    cluster.kill(&["infra1", "infra3"]);
    let error = cluster.call_with_profile(&profile, "cluster recover", json!({})).unwrap_err();
    assert_eq!(error.code(), "no_host");
    let safeguards = ["--force-new-cluster", "last term and index", "highest `revision`", "restore plan"];
    assert!(safeguards.iter().all(|words| error.help().unwrap().contains(words)), "{error:?}");
    let warnings = RefCell::new(Vec::new());
    let collect = |event: &OperationEvent| {
        if let OperationEvent::Warning { message } = event {
            warnings.borrow_mut().push(message.clone());
        }
    };
    cluster.caller.call_for_value_with_events(&profile, "health", json_to_record(json!({})), &collect).unwrap();
    assert!(warnings.borrow().concat().contains("`cluster recover --dry-run`"), "{warnings:?}");
}

/// Lets infra1 and infra2 start again empty, and infra3 join them with its old data. Raft allows that only if both
/// histories have the same terms; returns none if an election has prevented that.
fn join_two_histories() -> Option<TestCluster> {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let write = |member: &str, prefix: &str, count: usize| {
        let put = |number| cluster.run_etcdctl_on(member, &["put", &format!("{prefix}{number}"), "v", "-w", "json"]);
        (0..count)
            .map(put)
            .all(|it| serde_json::from_str::<Json>(&it).unwrap()["header"]["raft_term"] == 2)
            .then_some(())
    };
    let start = |member: &str| drop(cluster.call("sandbox break", json!({ "member": member, "how": "restarted" })));
    write("infra3", "/old/", 3)?;
    cluster.kill(&["infra1", "infra2", "infra3"]);
    for member in ["infra1", "infra2"] {
        std::fs::remove_dir_all(cluster.member(member).data_dir().join("member")).unwrap();
        start(member);
    }
    write("infra1", "/new/", 12)?;
    start("infra3");
    assert!(cluster.run_etcdctl_on("infra3", &["get", "/old/0"]).contains("/old/0"));
    Some(cluster)
}

#[test]
fn last_copy_that_has_joined_an_empty_quorum_is_not_outvoted() {
    let cluster = (0..10).find_map(|_| join_two_histories()).unwrap();
    let by_hand = etcdsh_core::profile::Profile { hosts: None, ..cluster.profile() };
    let steps = cluster.call_with_profile(&by_hand, "cluster recover", json!({ "dry_run": true })).unwrap();
    assert!(read_summary(&steps).contains("`hash --keys`"), "{steps:#}");
    for (name, args) in [("member replace", json!({ "member": "infra3" })), ("cluster recover", json!({}))] {
        let refusal = cluster.call(name, args).unwrap_err();
        assert!(
            refusal.code() == "histories_differ" && refusal.help().unwrap().contains("--source infra3"),
            "{refusal:?}"
        );
    }
    let args = json!({ "source": "infra3", "allow": ["cluster_serves"] });
    assert_eq!(cluster.call("cluster recover", args).unwrap()["ok"], true);
    assert!(cluster.run_etcdctl_on("infra1", &["get", "/old/0"]).contains("/old/0"));
}

/// A restarted member then hashes other revisions than the rest.
#[test]
fn diverged_member_is_found_after_a_compaction_to_the_newest_revision() {
    let cluster = TestCluster::start("3.5", with_tls(3));
    cluster.run_etcdctl(&["put", "/k", "TRUE-VALUE"]);
    cluster.run_etcdctl_on("infra3", &["compact", "2", "--physical"]);
    cluster.call("sandbox break", json!({ "member": "infra3", "how": "changed-value" })).unwrap();
    assert!(!cluster.run_etcdctl_on("infra3", &["get", "/k"]).contains("TRUE-VALUE"));
    cluster.wait_until_serving(&["infra1", "infra2", "infra3"]);
    let dry = cluster.call("cluster recover", json!({ "dry_run": true })).unwrap();
    assert!(read_summary(&dry).contains("infra3 (diverged)"), "{dry:#}");
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap()["ok"], true);
    assert!(cluster.run_etcdctl_on("infra3", &["get", "/k"]).contains("TRUE-VALUE"));
}

#[test]
fn quota_is_read_from_the_metrics_and_not_guessed_from_the_alarm() {
    let flags = vec!["--quota-backend-bytes=1000000".to_owned()];
    let cluster = TestCluster::start("3.5", SandboxOptions { members: 1, flags, ..SandboxOptions::default() });
    // The value exceeds the quota, so the database stays almost empty.
    while !cluster.run_etcdctl(&["alarm", "list"]).contains("NOSPACE") {
        drop(cluster.run_etcdctl_with_input(&["put", "large"], &"x".repeat(1_100_000)));
    }
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap()["ok"], true);
    cluster.run_etcdctl(&["put", "small", "v"]);
}

/// The members then repeat the hash of the compaction, which is from before the change.
#[rstest]
#[ignore = "slow"]
fn leader_that_diverges_after_a_compaction_to_the_newest_revision_is_not_copied(#[values("3.4", "3.6")] version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    cluster.run_etcdctl(&["put", "/k", "TRUE-VALUE"]);
    let leader = cluster.wait_for_leader();
    let follower = cluster.list_followers().remove(0);
    // A physical compaction also flushes the database of the member that is killed later.
    cluster.run_etcdctl_on(&follower, &["compact", "2", "--physical"]);
    let path = cluster.member(&leader).data_dir().join("member/snap/db");
    etcdsh_tests::wait_until("the leader has finished the compaction", || {
        let is_done = std::fs::read(&path).unwrap().windows(18).any(|it| it == b"finishedCompactRev");
        is_done.then_some(()).ok_or_else(String::new)
    });
    let bytes = std::fs::read(&path).unwrap();
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    for (offset, _) in bytes.windows(10).enumerate().filter(|(_, it)| *it == b"TRUE-VALUE") {
        std::os::unix::fs::FileExt::write_all_at(&file, b"FAKE", offset as u64).unwrap();
    }
    assert!(cluster.run_etcdctl_on(&leader, &["get", "/k"]).contains("FAKE-VALUE"));
    let hashes = cluster.call("hash", json!({})).unwrap();
    assert_eq!((&hashes["verdict"], &hashes["minority"]), (&json!("divergent"), &json!([leader])), "{hashes:#}");
    cluster.kill(&[&follower]);
    let refused = cluster.call("member replace", json!({ "member": follower })).unwrap_err();
    assert_eq!(refused.code(), "data_differs", "{refused}");
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap()["ok"], true);
    for member in ["infra1", "infra2", "infra3"] {
        assert!(cluster.run_etcdctl_on(member, &["get", "/k"]).contains("TRUE-VALUE"), "{member}");
    }
}

/// etcd 3.4 returns no hash then, and the alarm prevents the write that would end this state.
#[test]
#[ignore = "slow"]
fn member_is_replaced_under_an_alarm_after_a_compaction_to_the_newest_revision() {
    let flags = vec!["--quota-backend-bytes=2000000".to_owned()];
    let cluster = TestCluster::start("3.4", SandboxOptions { flags, ..SandboxOptions::default() });
    while !cluster.run_etcdctl(&["alarm", "list"]).contains("NOSPACE") {
        drop(cluster.run_etcdctl_with_input(&["put", "large"], &"x".repeat(200_000)));
    }
    let revision = cluster.call("quorum", json!({})).unwrap()["revision"].to_string();
    cluster.run_etcdctl(&["compact", &revision, "--physical"]);
    cluster.call("sandbox break", json!({ "member": "infra3", "how": "bad-wal" })).unwrap();
    let report = cluster.call("cluster recover", json!({})).unwrap();
    assert_eq!(report["ok"], true, "{report:#}");
    cluster.run_etcdctl_on("infra3", &["put", "small", "v"]);
}

#[test]
fn lone_member_is_not_healthy_while_the_other_hosts_have_the_real_cluster() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let profile = etcdsh_core::profile::Profile { cluster_id: None, ..cluster.profile() };
    cluster.call("sandbox break", json!({ "member": "infra2", "how": "own-cluster" })).unwrap();
    cluster.wait_until_serving(&["infra2"]);
    cluster.kill(&["infra1", "infra3"]);
    for (command, column, value) in [("health", "verdict", "degraded"), ("doctor", "code", "member_unhealthy")] {
        let rows = cluster.call_with_profile(&profile, command, json!({})).unwrap();
        assert!(get_column(&rows, column).contains(&&json!(value)), "{rows:#}");
    }
}

#[test]
fn denied_write_before_a_crash_is_no_failed_start() {
    let cluster = TestCluster::start("3.5", SandboxOptions { auth: true, ..SandboxOptions::default() });
    cluster.run_etcdctl(&["user", "add", "app:secret"]);
    let mut etcdctl = cluster.etcdctl_for_profile(&cluster.profile());
    let denied = etcdsh_tests::run_command(etcdctl.args(["--user", "app:secret", "put", "/key", "v"]), "");
    assert!(denied.unwrap_err().contains("permission denied"));
    let names = ["infra1", "infra2", "infra3"];
    names.iter().for_each(|name| cluster.pause(name));
    cluster.kill(&names);
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap()["ok"], true);
}

#[test]
#[ignore = "slow"]
fn expired_certificates_are_named_instead_of_a_lost_quorum() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let expire = |name| replace_certificate(cluster.sandbox.directory(), name, -1, "127.0.0.1");
    expire("infra1");
    let report = cluster.call("cluster recover", json!({})).unwrap();
    assert!(report["ok"] == false && read_summary(&report).contains("renew"), "{report:#}");
    assert_eq!(cluster.call("cluster recover", json!({ "lost": ["infra1"] })).unwrap_err().code(), "invalid_argument");
    expire("infra2");
    let refusal = cluster.call("cluster recover", json!({ "dry_run": true })).unwrap();
    assert!(read_summary(&refusal).contains("expired") && list_steps(&refusal).is_empty(), "{refusal:#}");
    expire("infra3");
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap_err().code(), "tls_expired");
    replace_certificate(cluster.sandbox.directory(), "infra3", 30, "127.0.0.1");
    cluster.call("sandbox break", json!({ "member": "infra3", "how": "own-cluster" })).unwrap();
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap_err().code(), "tls_expired");
}

#[rstest]
fn lease_change_that_the_quorum_lacks_is_a_write(#[values("grant", "revoke")] change: &str) {
    let cluster = TestCluster::start("3.4", with_tls(3));
    let names = ["infra1", "infra2", "infra3"];
    let data = |name| cluster.member(name).data_dir().join("member");
    let lease = cluster.run_etcdctl(&["lease", "grant", "900"]);
    cluster.run_etcdctl(&["put", "/key", "v"]);
    for name in &names[1..] {
        cluster.run_etcdctl_on(name, &["get", "/key"]);
        cluster.pause(name);
        let copied = std::process::Command::new("cp").arg("-a").arg(data(name)).arg(cluster.home().join(name)).status();
        assert!(copied.unwrap().success());
        cluster.resume(name);
    }
    let argument = if change == "grant" { "900" } else { lease.split(' ').nth(1).unwrap() };
    cluster.run_etcdctl_on("infra1", &["lease", change, argument]);
    // It writes the database.
    cluster.run_etcdctl_on("infra1", &["defrag"]);
    cluster.kill(&names);
    for name in &names[1..] {
        std::fs::remove_dir_all(data(name)).unwrap();
        std::fs::rename(cluster.home().join(name), data(name)).unwrap();
        cluster.call("sandbox break", json!({ "member": name, "how": "restarted" })).unwrap();
    }
    cluster.run_etcdctl_on("infra2", &["get", "/key"]);
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap_err().code(), "writes_missing");
}

#[rstest]
#[case::own_cluster([OwnCluster, Nothing, Nothing], &[])]
#[case::wiped([Wiped, Killed, Killed], &[])]
#[case::lost([Killed, Wiped, Killed], &["infra1"])]
fn broken_member_is_enough_as_the_only_endpoint(#[case] faults: [Fault; 3], #[case] lost: &[&str]) {
    let BrokenCluster { cluster, .. } = break_cluster("3.6", &faults);
    let profile = Profile { hosts: cluster.profile().hosts, ..cluster.profile_of_members(&["infra1"]) };
    let report = cluster.call_with_profile(&profile, "cluster recover", json!({ "lost": lost })).unwrap();
    assert!(report["ok"] == true && report["after"]["healthy_voters"] == 3 - lost.len(), "{report:#}");
    assert_eq!(list_steps(&report).contains(&"choose_source"), !lost.is_empty(), "{report:#}");
    assert_eq!(cluster.run_etcdctl_on("infra2", &["get", "/key/early"]), "/key/early\nv\n");
}
