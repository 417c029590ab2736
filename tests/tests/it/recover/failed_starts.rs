//! Members that do not start or do not join, and the recoveries that they leave unfinished.

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{CrashOutcome, TestCluster, wait_until, with_tls};
use serde_json::{Value as Json, json};

use super::cases::{break_cluster, list_steps, read_summary};
use super::faults::Fault::*;
use super::faults::{BrokenCluster, DATABASE, damage_disk, find_bytes, overwrite};
use crate::diagnosis::doctor::replace_certificate;

/// With this flag, etcd exits for a reason that the diagnosis does not know.
const MISSING_KEYS: &str = "--auth-token=jwt,pub-key=/none,priv-key=/none,sign-method=RS256";

fn set_flags(cluster: &TestCluster, at: usize, flags: &[&str]) {
    let path = cluster.sandbox.directory().join("state.json");
    let mut state: Json = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    state["members"][at]["flags"] = json!(flags);
    std::fs::write(path, state.to_string()).unwrap();
}

#[test]
#[ignore = "slow"]
fn member_that_misses_the_first_election_of_a_rebuild_keeps_its_data() {
    let broken = break_cluster("3.5", &[Killed, Wiped, Wiped]);
    set_flags(&broken.cluster, 2, &[MISSING_KEYS]);
    broken.recover(json!({})).unwrap_err();
    set_flags(&broken.cluster, 2, &[]);
    broken.cluster.run_etcdctl_on("infra1", &["put", "/key/new", "v"]);
    let report = broken.recover(json!({})).unwrap();
    assert_eq!(list_steps(&report), ["start_with_data"], "{report:#}");
    broken.check_recovered();
}

#[test]
fn member_with_a_compressed_database_is_replaced() {
    let broken = break_cluster("3.5", &[Nothing, Nothing, Killed]);
    let mut compress = std::process::Command::new("sh");
    compress.args(["-c", "gzip db && mv db.gz db"]);
    let directory = broken.cluster.member("infra3").data_dir().join("member/snap");
    etcdsh_tests::run_command(compress.current_dir(directory), "").unwrap();
    broken.recover(json!({})).unwrap();
    broken.check_recovered();
}

/// Large values make etcd begin a second WAL file, and it deletes the first one at its next start.
#[test]
#[ignore = "slow"]
fn member_without_its_raft_snapshots_is_replaced() {
    let flags = ["--snapshot-count=5", "--max-wals=1"].map(str::to_owned).to_vec();
    let cluster = TestCluster::start("3.5", SandboxOptions { flags, ..SandboxOptions::default() });
    let data = cluster.member("infra3").data_dir().join("member");
    let value = "x".repeat(1_400_000);
    (0..60).for_each(|_| drop(cluster.run_etcdctl_with_input(&["put", "/key"], &value).unwrap()));
    cluster.call("sandbox restart", json!({ "member": "infra3" })).unwrap();
    let first = data.join(format!("wal/{0:016x}-{0:016x}.wal", 0));
    wait_until("etcd has deleted the first WAL file", || (!first.exists()).then_some(()).ok_or(String::new()));
    cluster.call("sandbox stop", json!({ "member": "infra3" })).unwrap();
    let files = std::fs::read_dir(data.join("snap")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some()).for_each(|path| std::fs::remove_file(path).unwrap());
    let report = cluster.call("cluster recover", json!({})).unwrap();
    assert!(report["ok"] == true && report.to_string().contains("Raft snapshot that is missing"), "{report:#}");
}

#[test]
#[ignore = "slow"]
fn member_that_serves_a_deleted_database_is_reported_and_not_restarted() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    cluster.run_etcdctl(&["put", "/key", "v"]);
    std::fs::remove_dir_all(cluster.member("infra1").data_dir().join("member")).unwrap();
    let report = cluster.call("cluster recover", json!({})).unwrap();
    assert!(report["ok"] == false && read_summary(&report).contains("snapshot save FILE"), "{report:#}");
    assert!(cluster.call("doctor", json!({})).unwrap().to_string().contains("database_deleted"));
    let restart = cluster.call("rolling-restart", json!({ "allow": ["quorum_at_risk"] }));
    assert_eq!(restart.unwrap_err().code(), "data_missing");
    let file = cluster.home().join("saved.db");
    cluster.call("snapshot save", json!({ "path": file })).unwrap();
    cluster.call("sandbox stop", json!({ "member": "infra1" })).unwrap();
    assert_eq!(cluster.call("cluster recover", json!({ "backup": file })).unwrap()["ok"], true);
    assert_eq!(cluster.run_etcdctl(&["get", "/key"]), "/key\nv\n");
}

/// etcd 3.4 crashes at about one such request in thirty.
#[test]
fn old_etcd_is_not_asked_for_a_snapshot_of_a_deleted_database() {
    let cluster = TestCluster::start("3.4", with_tls(3));
    cluster.run_etcdctl(&["put", "/key", "v"]);
    let leader = cluster.wait_for_leader();
    let [deleted, other] = cluster.list_followers().try_into().unwrap();
    cluster.kill_and_wait_for_others(&other);
    std::fs::remove_file(cluster.member(&deleted).data_dir().join(DATABASE)).unwrap();
    let count_requests = || {
        let log = std::fs::read_to_string(cluster.member(&deleted).log_path()).unwrap();
        log.matches("sending database snapshot to client").count()
    };

    // A follower would be the first choice.
    assert_eq!(cluster.call("snapshot save", json!({ "path": "other.db" })).unwrap()["member"], leader);
    let named = json!({ "path": "named.db", "member": deleted });
    assert_eq!(cluster.call("snapshot save", named).unwrap_err().code(), "data_missing");
    for (operation, args) in [("cluster recover", json!({ "dry_run": true })), ("doctor", json!({}))] {
        let report = cluster.call(operation, args).unwrap().to_string();
        assert!(report.contains("/proc/PID/fd") && !report.contains("snapshot save FILE` now"), "{report}");
    }
    assert_eq!(count_requests(), 0);
}

#[test]
#[ignore = "slow"]
fn frozen_process_with_the_last_copy_is_not_killed() {
    let cluster = TestCluster::start("3.4", with_tls(3));
    cluster.call("sandbox stop", json!({ "member": "infra3" })).unwrap();
    cluster.run_etcdctl_on("infra1", &["put", "/key", "v"]);
    let pid = cluster.sandbox.member_rows().unwrap()[0].pid.unwrap();
    let file = cluster.home().join("copy.db");
    // A snapshot makes etcd write its database.
    cluster.run_etcdctl_on("infra1", &["snapshot", "save", cluster.home().join("unused.db").to_str().unwrap()]);
    for name in ["infra1", "infra2"] {
        cluster.pause(name);
        std::fs::remove_dir_all(cluster.member(name).data_dir().join("member")).unwrap();
    }
    let refusal = cluster.call("cluster recover", json!({})).unwrap_err();
    assert!(refusal.code() == "member_unknown" && refusal.help().unwrap().contains("/proc/PID/fd"), "{refusal:?}");
    let mut open = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().map(|entry| entry.unwrap().path());
    std::fs::copy(open.find(|path| path.read_link().unwrap().ends_with("db (deleted)")).unwrap(), &file).unwrap();
    cluster.kill(&["infra1", "infra2"]);
    assert_eq!(cluster.call("cluster recover", json!({ "backup": file })).unwrap()["ok"], true);
    assert_eq!(cluster.run_etcdctl_on("infra3", &["get", "/key"]), "/key\nv\n");
}

#[test]
#[ignore = "slow"]
fn member_whose_database_has_lost_a_member_is_replaced() {
    let broken = break_cluster("3.6", &[Nothing, Nothing, Killed]);
    let members = broken.cluster.call("member list", json!({})).unwrap();
    let id = u64::from_str_radix(members[2]["member_id"].as_str().unwrap(), 16).unwrap();
    let file = broken.cluster.member("infra3").data_dir().join(DATABASE);
    for (old, new) in [(id.to_string(), (id ^ 1).to_string()), (format!("{id:x}"), format!("{:x}", id ^ 1))] {
        find_bytes(&file, &old).into_iter().for_each(|at| overwrite(&file, at, new.as_bytes()));
    }
    let report = broken.recover(json!({})).unwrap();
    assert!(report.to_string().contains("its database lacks a member"), "{report:#}");
    broken.check_recovered();
}

#[test]
#[ignore = "slow"]
fn learner_of_an_interrupted_recovery_is_promoted_after_a_run_that_left_it_alone() {
    let broken = break_cluster("3.6", &[Nothing, Nothing, Wiped]);
    let cluster = &broken.cluster;
    let args = json!({});
    let outcome = cluster.run_until_crash("sandbox", &["outcome start_member"], Some(1), "cluster recover", &args);
    assert_eq!(outcome, CrashOutcome::Crashed);
    replace_certificate(cluster.sandbox.directory(), "infra3", -1, "127.0.0.1");
    let report = cluster.call("cluster recover", json!({})).unwrap();
    assert!(report["ok"] == false && list_steps(&report).is_empty(), "{report:#}");
    replace_certificate(cluster.sandbox.directory(), "infra3", 30, "127.0.0.1");
    cluster.call("cluster recover", args).unwrap();
    broken.check_recovered();
}

#[test]
fn resumed_recovery_adds_a_member_again_that_was_removed_meanwhile() {
    let broken = break_cluster("3.6", &[Nothing, Nothing, Wiped]);
    let cluster = &broken.cluster;
    let outcome = cluster.run_until_crash("sandbox", &["outcome start_member"], Some(1), "cluster recover", &json!({}));
    assert_eq!(outcome, CrashOutcome::Crashed);
    let id = cluster.call("change list", json!({})).unwrap()[0]["id"].take();
    cluster.kill(&["infra3"]);
    cluster.call("member remove", json!({ "member": "infra3" })).unwrap();
    cluster.call("change resume", json!({ "id": id })).unwrap();
    broken.check_recovered();
}

/// Only infra3 has the last writes. Without it, infra2 would form a quorum with infra1.
#[test]
fn advice_for_members_that_cannot_start_keeps_the_best_copy() {
    let broken = BrokenCluster::start("3.6", 2, &[Stale, Stale, Killed].map(Into::into));
    let cluster = &broken.cluster;
    let restart = |member: &str| json!({ "member": member, "how": "restarted" });
    cluster.call("sandbox break", restart("infra1")).unwrap();
    for (at, member) in [(1, "infra2"), (2, "infra3")] {
        set_flags(cluster, at, &["--no-such-flag"]);
        drop(cluster.call("sandbox break", restart(member)));
    }
    set_flags(cluster, 1, &[]);
    let error = cluster.call("cluster recover", json!({})).unwrap_err();
    let help = error.help().unwrap();
    assert!(error.code() == "writes_missing" && help.contains("infra3") && help.contains("no-such-flag"), "{help}");
    assert_eq!(cluster.sandbox.member_rows().unwrap()[1].pid, None);
    set_flags(cluster, 2, &[]);
    broken.recover(json!({})).unwrap();
    broken.check_recovered();
}

fn start_and_stop_one(version: &str) -> TestCluster {
    let cluster = TestCluster::start(version, with_tls(1));
    cluster.run_etcdctl(&["put", "/key", "v"]);
    cluster.call("sandbox stop", json!({ "member": "infra1" })).unwrap();
    cluster
}

#[track_caller]
fn check_health(cluster: &TestCluster, state: &str, text: &str) {
    let row = cluster.call("health", json!({})).unwrap()[0].take();
    assert!(row["state"] == state && row["error"].to_string().matches(text).count() == 1, "{row:#}");
}

#[test]
fn each_recovery_names_the_present_obstacle() {
    let cluster = start_and_stop_one("3.5");
    for (flag, cause) in
        [("--peer-key-file=/none.key", "cannot load"), ("--snapshot-count=x", "its setting --snapshot")]
    {
        set_flags(&cluster, 0, &[flag]);
        let report = cluster.call("cluster recover", json!({})).unwrap();
        assert!(report["ok"] == false && read_summary(&report).contains(cause), "{report:#}");
        check_health(&cluster, "cannot_start", cause);
    }
    let findings = cluster.call("doctor", json!({ "sample": "500ms" })).unwrap();
    let rows = findings.as_array().unwrap().iter().filter(|row| row["message"].to_string().contains("snapshot-count"));
    assert_eq!(rows.count(), 1, "{findings}");
    assert!(findings[0]["next"].as_str().unwrap().contains("infra1.flags"), "{findings}");
    assert!(!findings.to_string().contains("second sample"), "{findings}");
    set_flags(&cluster, 0, &[]);
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap()["ok"], true);
    assert_eq!(cluster.run_etcdctl(&["get", "/key"]), "/key\nv\n");
}

#[test]
fn health_names_the_state_of_a_member_that_is_too_large_to_verify() {
    let cluster = start_and_stop_one("3.6");
    let database = cluster.member("infra1").data_dir().join(DATABASE);
    std::fs::File::options().write(true).open(&database).unwrap().set_len(8 << 30).unwrap();
    check_health(&cluster, "stopped", "not verified");
    // No disk has a member list then.
    overwrite(&database, 0, &vec![0; 64 << 10]);
    check_health(&cluster, "corrupt_database", "not verified");
}

#[test]
fn expired_certificates_are_listed_while_they_prevent_a_quorum() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let all = ["infra1", "infra2", "infra3"];
    cluster.kill(&all);
    all.iter().for_each(|name| replace_certificate(cluster.sandbox.directory(), name, -1, "127.0.0.1"));
    cluster.call("sandbox restart", json!({ "wait": "0s" })).unwrap();
    all.iter().for_each(|name| cluster.wait_for_peer_port(name));
    let rows = cluster.call("cert list", json!({})).unwrap();
    let read = rows.as_array().unwrap().iter().filter(|row| row["usage"] == "peer" && !row["expires"].is_null());
    assert_eq!(read.count(), 3, "{rows:#}");
    let first = cluster.call("doctor", json!({ "sample": "500ms" })).unwrap()[0].take();
    assert!(first["remedy"].to_string().contains("peer_cert_expiring"), "{first:#}");
}

/// The last write is on infra2 and in the WAL of infra3, until infra2 goes back to an older disk.
#[test]
#[ignore = "slow"]
fn last_write_that_only_a_wal_beside_a_corrupt_database_has_is_named() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let data = |name: &str| cluster.member(name).data_dir().join("member");
    let old = cluster.home().join("old");
    cluster.wait_for_storage_version();
    cluster.call("leader move", json!({ "member": "infra3" })).unwrap();
    cluster.run_etcdctl_on("infra3", &["put", "/first", "v"]);
    for name in ["infra1", "infra2"] {
        cluster.run_etcdctl_on(name, &["get", "/first"]);
    }
    cluster.call("sandbox stop", json!({ "member": "infra1" })).unwrap();
    etcdsh_tests::run_command(std::process::Command::new("cp").arg("-a").args([&data("infra2"), &old]), "").unwrap();
    cluster.run_etcdctl_on("infra3", &["put", "/last", "v"]);
    cluster.kill(&["infra3", "infra2"]);
    std::fs::remove_dir_all(data("infra2")).unwrap();
    std::fs::rename(&old, data("infra2")).unwrap();
    damage_disk(&cluster, (2, "infra3"), CorruptDatabase);
    let dry = cluster.call("cluster recover", json!({ "dry_run": true })).unwrap();
    // If the WAL shows that the write was committed, the cluster is rebuilt with it.
    let is_named = read_summary(&dry).contains("gives up the last writes in the WAL of infra3");
    assert_ne!(is_named, list_steps(&dry).contains(&"choose_source"), "{dry:#}");
    std::fs::rename(data("infra2"), old).unwrap();
    cluster.call("cluster recover", json!({})).unwrap();
    assert!(cluster.run_etcdctl_on("infra1", &["get", "/last"]).contains("/last"));
}

#[test]
fn timeout_before_a_replacement_does_not_advise_to_remove_the_old_member() {
    let broken = break_cluster("3.6", &[Killed, Killed, Wiped]);
    set_flags(&broken.cluster, 0, &["--peer-cert-allowed-cn=nobody"]);
    let error = broken.recover(json!({ "wait": "3s" })).unwrap_err();
    let help = error.help().unwrap();
    assert!(help.contains("peer certificates") && !help.contains("member remove"), "{error:?}");
}

#[test]
fn members_that_do_not_reach_each_other_are_not_told_to_repair_each_other() {
    let broken = break_cluster("3.6", &[Killed, Killed, Wiped]);
    set_flags(&broken.cluster, 0, &["--peer-cert-allowed-cn=nobody"]);
    for member in ["infra1", "infra2"] {
        broken.cluster.call("sandbox break", json!({ "member": member, "how": "restarted" })).unwrap();
    }
    let report = broken.recover(json!({})).unwrap();
    let summary = read_summary(&report);
    assert!(summary.contains("peer certificates") && !summary.contains("repair infra"), "{report:#}");
}

/// Each round would archive a data directory, and save a snapshot.
#[test]
#[ignore = "slow"]
fn member_that_exits_after_each_replacement_ends_the_recovery() {
    let broken = break_cluster("3.5", &[Nothing, Nothing, Wiped]);
    set_flags(&broken.cluster, 2, &[MISSING_KEYS]);
    let error = broken.recover(json!({})).unwrap_err();
    assert!(format!("{error:?}").contains("invalid auth options"), "{error:#?}");
    assert!(!error.help().unwrap().contains("leader"), "{:?}", error.help());
    assert!(broken.cluster.call("change list", json!({})).unwrap().as_array().unwrap().len() <= 3);
}

#[test]
fn replacement_is_printed_if_intact_data_do_not_start_beside_a_quorum() {
    let broken = break_cluster("3.5", &[Nothing, Nothing, Killed]);
    set_flags(&broken.cluster, 2, &[MISSING_KEYS]);

    let error = broken.recover(json!({})).unwrap_err();
    assert!(error.help().unwrap().contains("member replace infra3`"), "{error:?}");
    check_health(&broken.cluster, "stopped", "invalid auth options");
    check_health(&broken.cluster, "stopped", "member replace infra3`");
}
