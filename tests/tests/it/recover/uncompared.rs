//! Members that serve, but return no hash, or one that does not show their fault.

use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{TestCluster, record_rpc_calls, wait_until};
use rstest::rstest;
use serde_json::json;

use super::cases::{break_cluster, list_steps};
use super::faults::Fault::{ChangedValue, Killed, Nothing, Wiped};
use super::faults::{
    BrokenCluster, DATABASE, MemberFault, VALUE, damage_disk, find_bytes, overwrite, wait_until_stored,
};
use crate::data::access::profile_of;

/// Fills the pages that contain a text with zeros, in the database of infra3, which keeps running.
fn erase_pages(cluster: &TestCluster, text: &str) {
    const PAGE: usize = 4096;
    let database = cluster.member("infra3").data_dir().join(DATABASE);
    find_bytes(&database, text).into_iter().for_each(|at| overwrite(&database, at / PAGE * PAGE, &[0; PAGE]));
}

#[rstest]
fn user_without_the_root_role_is_refused(#[values("3.4", "3.7")] version: &str) {
    let options = SandboxOptions { tls: false, auth: true, ..SandboxOptions::default() };
    let cluster = TestCluster::start(version, options);
    cluster.run_etcdctl(&["user", "add", "app:secret"]);
    let error = cluster.call_with_profile(&profile_of(&cluster, "app", "secret"), "cluster recover", json!({}));
    assert_eq!(error.unwrap_err().code(), "permission_denied");
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap()["ok"], true);
}

/// Leaves a change log that has ended, whose last events a comparison would read from the leader.
fn record_change_log(broken: &BrokenCluster) {
    let mut follow = broken.cluster.etcdsh_command();
    let mut follow =
        follow.args(["--profile", "sandbox", "backup", "follow", "--quiet"]).arg(&broken.backups).spawn().unwrap();
    // The first key may be in the base snapshot.
    for key in ["/base", "/logged"] {
        broken.cluster.run_etcdctl(&["put", key, "1"]);
        wait_until("the backup has the key", || {
            let row = broken.cluster.caller.call_on_file(&broken.backups, "get", json!({ "key": key }));
            row.map_err(|error| error.to_string())?.as_object().map(drop).ok_or(String::new())
        });
    }
    follow.kill().and_then(|()| follow.wait()).unwrap();
}

/// Lets infra3 serve until it reads the first key.
fn erase_first_key(broken: &BrokenCluster) {
    // Later writes no longer touch the page with the first key.
    for number in 0..12 {
        broken.cluster.run_etcdctl(&["put", &format!("/filler/{number}"), &"v".repeat(1500)]);
    }
    wait_until_stored(&broken.cluster, &["infra3"], "/filler/11");
    erase_pages(&broken.cluster, VALUE);
}

#[test]
fn no_check_or_dry_run_crashes_a_member_that_the_quorum_needs() {
    let broken = break_cluster("3.6", &[Nothing; 3]);
    let cluster = &broken.cluster;
    record_change_log(&broken);
    erase_first_key(&broken);
    cluster.kill(&["infra2"]);
    let profile = Profile { backups: Some(broken.backups.clone()), ..cluster.profile() };
    for (name, args) in [
        ("health", json!({})),
        ("quorum", json!({})),
        ("doctor", json!({})),
        ("record", json!({ "path": "recording.json", "sample": "500ms" })),
        ("report", json!({ "path": "report.html", "sample": "500ms" })),
        ("space recover", json!({ "dry_run": true })),
        ("maintain", json!({ "dry_run": true })),
        ("backup follow", json!({ "dry_run": true })),
        ("member replace", json!({ "member": "infra2", "dry_run": true })),
        ("cluster recover", json!({ "dry_run": true })),
    ] {
        let (result, calls) =
            record_rpc_calls(cluster.member("infra1").client_url(), || cluster.call_with_profile(&profile, name, args));
        result.unwrap();
        assert!(
            !calls.is_empty()
                && !calls.iter().any(|call| ["hash", "watch"].iter().any(|it| call.to_lowercase().contains(it))),
            "{name}: {calls:?}"
        );
        cluster.run_etcdctl_on("infra3", &["put", "/checked", name]);
    }
    let report = broken.recover(json!({})).unwrap();
    assert!(report["ok"] == true && list_steps(&report)[0] == "start_with_data", "{report:#}");
    broken.check_recovered();
}

/// infra2 serves a changed value, and infra3 is stopped. Returns the steps of the recovery, and the number of snapshots
/// that the follower has sent.
fn recover_with_leader(leader: &str, follower: &str) -> (Vec<String>, usize) {
    let faults = [Nothing.into(), MemberFault { kind: ChangedValue, is_started: true }, Killed.into()];
    let broken = BrokenCluster::start("3.6", 0, &faults);
    let cluster = &broken.cluster;
    cluster.wait_until_serving(&["infra1", "infra2"]);
    if cluster.wait_for_leader() != leader {
        let id = cluster.observe().unwrap().members.into_iter().find(|it| it.member.name == leader).unwrap().member.id;
        cluster.run_etcdctl_on(follower, &["move-leader", &id.to_string()]);
    }

    let (report, calls) =
        record_rpc_calls(cluster.member(follower).client_url(), || cluster.call("cluster recover", json!({})).unwrap());
    assert_eq!(report["ok"], true, "{report:#}");
    broken.check_recovered();

    let steps = list_steps(&report).into_iter().map(str::to_owned).collect();
    (steps, calls.iter().filter(|call| *call == "Snapshot").count())
}

#[test]
fn diverged_follower_sends_no_snapshot_and_is_replaced_after_the_start() {
    let (steps, snapshots) = recover_with_leader("infra1", "infra2");
    assert_eq!(steps[..2], ["start_with_data", "fence_members"]);
    assert_eq!(snapshots, 0);
}

#[test]
fn diverged_leader_is_stopped_before_the_start() {
    let (steps, snapshots) = recover_with_leader("infra2", "infra1");
    assert_eq!(steps[..2], ["fence_members", "start_with_data"]);
    assert!(snapshots > 0);
}

#[test]
fn member_with_the_database_of_a_corrupt_leader_has_no_vote() {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=2"].map(str::to_owned).into();
    let options = SandboxOptions { flags, ..SandboxOptions::default() };
    let broken = BrokenCluster::start_with("3.6", options, 0, &[Nothing, Nothing, Killed].map(MemberFault::from));
    let cluster = &broken.cluster;

    for number in 0..25 {
        cluster.run_etcdctl_on("infra1", &["put", &format!("/missed/{number}"), "v"]);
    }
    wait_until_stored(cluster, &["infra1"], "/missed/24");
    let database = cluster.member("infra1").data_dir().join(DATABASE);
    find_bytes(&database, VALUE).into_iter().for_each(|at| overwrite(&database, at, b"LIES"));

    cluster.call("sandbox break", json!({ "member": "infra3", "how": "restarted" })).unwrap();
    cluster.wait_until_serving(&["infra1", "infra2", "infra3"]);
    assert_eq!(cluster.call("hash", json!({})).unwrap()["minority"], json!(["infra2"]));

    for (name, args) in [("cluster recover", json!({})), ("member replace", json!({ "member": "infra2" }))] {
        let error = cluster.call(name, args).unwrap_err();
        let help = error.help().unwrap_or_default();
        assert!(error.to_string().contains("infra2 may have the only correct data"), "{name}: {error}");
        assert!(help.contains("`member replace infra2 --allow data_differs`"), "{name}: {help}");
    }

    let allowed = json!({ "member": "infra2", "allow": ["data_differs"], "dry_run": true });
    assert_eq!(cluster.call("member replace", allowed).unwrap()["refusals"], json!([]));
    broken.recover(json!({ "source": "infra2" })).unwrap();
    broken.check_recovered();
}

#[test]
fn member_that_crashes_on_its_hash_is_replaced_in_the_same_run() {
    let broken = break_cluster("3.6", &[Nothing; 3]);
    erase_first_key(&broken);
    let report = broken.recover(json!({})).unwrap();
    assert!(report["ok"] == true && list_steps(&report).contains(&"add_member"), "{report:#}");
    broken.check_recovered();
}

/// The leader, infra3, has corrupt pages that no hash reads, and infra1 has lost its data.
fn start_with_corrupt_leader(members: usize) -> BrokenCluster {
    // Without the start of the log, a new member receives the leader's file.
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=2"].map(str::to_owned).into();
    let options = SandboxOptions { flags, ..SandboxOptions::default() };
    let broken = BrokenCluster::start_with("3.6", options, 2, &vec![Nothing.into(); members]);
    let cluster = &broken.cluster;
    for number in 0..6 {
        cluster.run_etcdctl(&["user", "add", &format!("UNHASHED-{number}-{}", "u".repeat(500)), "--no-password"]);
    }
    wait_until_stored(cluster, &["infra3"], "UNHASHED-5");
    erase_pages(cluster, "UNHASHED");
    damage_disk(cluster, (0, "infra1"), Wiped);
    broken
}

#[test]
#[ignore = "slow"]
fn corrupt_leader_that_the_quorum_needs_is_replaced_without_a_rebuild() {
    let broken = start_with_corrupt_leader(3);
    let report = broken.recover(json!({})).unwrap();
    assert!(report["ok"] == true && list_steps(&report)[0] == "move_leader", "{report:#}");
    assert!(!list_steps(&report).contains(&"choose_source"), "{report:#}");
    broken.check_recovered();
}

#[test]
#[ignore = "slow"]
fn leader_that_sends_a_corrupt_database_is_named() {
    let broken = start_with_corrupt_leader(5);
    let cluster = &broken.cluster;

    let error = broken.recover(json!({})).unwrap_err();
    let advice = "run `leader move`, `cluster recover`, and `member replace infra3 --allow member_healthy`";
    assert!(error.help().is_some_and(|help| help.contains(advice)), "{error:?}");

    cluster.call("leader move", json!({})).unwrap();
    broken.recover(json!({})).unwrap();
    cluster.call("member replace", json!({ "member": "infra3", "allow": ["member_healthy"] })).unwrap();
    broken.check_recovered();
}

#[test]
fn replacement_whose_comparison_fails_needs_an_override() {
    let broken = start_with_corrupt_leader(3);
    let cluster = &broken.cluster;
    cluster.call("leader move", json!({})).unwrap();

    let error = cluster.call("member replace", json!({ "member": "infra1" })).unwrap_err();
    assert_eq!(error.code(), "check_failed", "{error:?}");
    assert!(error.to_string().contains("no hash from infra3: the member's database is corrupt"), "{error}");
    assert!(error.help().unwrap().contains("`--allow check_failed`"), "{error:?}");

    cluster.call("member replace", json!({ "member": "infra1", "allow": ["check_failed"] })).unwrap();
    cluster.wait_until_healthy(3);
}

#[rstest]
fn wiped_member_is_replaced_right_after_a_compaction(#[values("3.4", "3.7")] version: &str) {
    let broken = break_cluster(version, &[Nothing, Nothing, Wiped]);
    let cluster = &broken.cluster;
    cluster.call("compact", json!({ "keep": 0 })).unwrap();

    cluster.call("member replace", json!({ "member": "infra3" })).unwrap();
    cluster.wait_until_healthy(3);
}
