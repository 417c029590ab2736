//! Members that join with a join WAL. Without one, their script would bootstrap a cluster of one member.

use etcdsh_core::releases::TESTED_WITH_JOIN_WAL;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{CrashOutcome, ETCD_VERSIONS, run_on_versions, select_versions, wait_until, without_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};
use super::operations::check_replaced_member;

fn start_cluster(version: &str, options: SandboxOptions, has_wal_dir: bool) -> HostedCluster {
    let fleet = HostedCluster::start_with_wal(version, options, HostKind::Script, has_wal_dir);
    for path in fleet.member_names().map(|name| fleet.script(name)) {
        let script = std::fs::read_to_string(&path).unwrap();
        let (before, after) = script.split_once("${ETCD_INITIAL_CLUSTER_STATE:-existing}").unwrap();
        write_program(&path, &format!("{before}new; unset ETCD_INITIAL_CLUSTER{after}"));
    }
    fleet.write_profile(|name| fleet.host_settings_with_peer_urls(name) + "join = \"wal\"\n");
    fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
    fleet
}

fn start_plain_cluster(has_wal_dir: bool) -> HostedCluster {
    start_cluster("3.6", without_tls(3), has_wal_dir)
}

fn find_learner(fleet: &HostedCluster) -> String {
    let members = fleet.cluster.run_etcdctl_on("infra1", &["member", "list"]);
    members.lines().find(|line| line.ends_with("true")).unwrap().split(',').next().unwrap().to_owned()
}

fn break_and_write(fleet: &HostedCluster, value: &str) {
    fleet.corrupt_database("infra2");
    wait_until("the others have a leader", || fleet.cluster.run_etcdctl_with_input(&["put", "later", value], ""));
}

fn lose_wal(fleet: &HostedCluster) {
    if fleet.process_id("infra2").is_some() {
        fleet.kill("infra2");
    }
    std::fs::remove_dir_all(fleet.cluster.home().join("wals/infra2")).unwrap();
}

/// Leaves the files as they are between the two renames of the step.
fn put_guard_back(fleet: &HostedCluster) {
    let member = fleet.data_dir("infra2").join("member");
    std::fs::remove_dir_all(&member).unwrap();
    std::fs::write(member, "etcdsh is replacing this member.").unwrap();
}

/// Replaces infra2, and kills and starts it. Returns whether it has received a snapshot.
fn replace_and_restart(fleet: &HostedCluster, operation: &str, args: Json) -> bool {
    let old = fleet.member_ids();
    break_and_write(fleet, operation);
    std::fs::write(fleet.log_file("infra2"), "").unwrap();
    fleet.call(operation, args).unwrap();
    fleet.kill("infra2");
    fleet.start_by_hand("infra2");
    check_replaced_member(fleet, "infra2", &old);
    assert_eq!(fleet.cluster.run_etcdctl_on("infra2", &["get", "later", "--print-value-only"]).trim(), operation);
    std::fs::read_to_string(fleet.log_file("infra2")).unwrap().contains("applying snapshot")
}

#[test]
fn member_catches_up_by_log_and_by_snapshot() {
    let tested = TESTED_WITH_JOIN_WAL.map(|version| format!("{}.{}", version.major, version.minor));
    assert_eq!(tested[..], ETCD_VERSIONS[..]);
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| {
        let fleet = start_cluster(setup.version, setup.options, ["3.5", "3.6"].contains(&setup.version));
        assert!(!replace_and_restart(&fleet, "member replace", json!({ "member": "infra2" })));
        // The log of a restored cluster begins after a snapshot.
        let file = fleet.cluster.home().join("backup.db");
        fleet.call("snapshot save", json!({ "path": file })).unwrap();
        fleet.call("restore cluster", json!({ "file": file, "allow": ["cluster_serves"] })).unwrap();
        assert!(replace_and_restart(&fleet, "cluster recover", json!({})));
    });
}

#[rstest]
#[case::replace("member replace", json!({ "member": "infra2" }))]
#[case::recover("cluster recover", json!({}))]
#[ignore = "slow"]
fn learner_of_a_killed_run_never_gets_another_wal(#[case] operation: &str, #[case] args: Json) {
    let fleet = start_plain_cluster(true);
    let keep_files: fn(&HostedCluster) = |_| {};
    let cases = [
        ("acted add_member", keep_files, false),
        ("intent write_join_wal", keep_files, false),
        ("acted write_join_wal", put_guard_back, false),
        // A recovery starts only members that have a database.
        ("acted write_join_wal", keep_files, operation == "member replace"),
        ("intent start_member", lose_wal, false),
        ("outcome start_member", lose_wal, false),
        ("acted start_member", keep_files, true),
    ];
    for (event, change_files, is_kept) in cases {
        let old = fleet.member_ids();
        break_and_write(&fleet, event);
        assert_eq!(fleet.cluster.run_until_crash("prod", &[event], Some(1), operation, &args), CrashOutcome::Crashed);
        let learner = find_learner(&fleet);
        change_files(&fleet);
        let run = fleet.call("change list", json!({})).unwrap()[0]["id"].clone();
        fleet.call("change resume", json!({ "id": run })).unwrap_or_else(|error| panic!("{event}: {error:?}"));
        check_replaced_member(&fleet, "infra2", &old);
        assert_eq!(fleet.member_ids()["infra2"] == learner, is_kept, "{event}");
    }
}

#[test]
#[ignore = "slow"]
fn removed_member_rejoins_but_not_as_the_learner_of_another_change() {
    let fleet = start_plain_cluster(false);
    let remove = || {
        let old = fleet.member_ids();
        break_and_write(&fleet, "removed");
        fleet.call("member remove", json!({ "member": "infra2" })).unwrap();
        old
    };
    let rejoin = json!({ "rejoin": ["infra2"] });
    let old = remove();
    fleet.call("cluster recover", rejoin.clone()).unwrap();
    check_replaced_member(&fleet, "infra2", &old);

    for operation in ["member replace", "cluster recover"] {
        let old = remove();
        std::fs::remove_dir_all(fleet.data_dir("infra2").join("member")).unwrap();
        fleet.call("member add", json!({ "name": "infra2", "peer_urls": [fleet.peer_url("infra2")] })).unwrap();
        let learner = find_learner(&fleet);
        let replace = json!({ "member": learner, "name": "infra2", "allow": ["not_a_voter"] });
        fleet.call(operation, if operation == "member replace" { replace } else { rejoin.clone() }).unwrap();
        check_replaced_member(&fleet, "infra2", &old);
        assert_ne!(fleet.member_ids()["infra2"], learner);
    }
}
