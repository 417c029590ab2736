//! Members that have bootstrapped a cluster of their own, and clients that write to them.

use std::process::{Command, Stdio};
use std::sync::Once;

use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{
    CrashOutcome, TestCluster, get_column, get_row, json_to_record, run_command, value_to_json, with_tls,
};
use rstest::rstest;
use serde_json::json;

use super::cases::{break_cluster, list_steps};
use super::faults::Fault::{CorruptDatabase, Killed, Nothing, OwnCluster, Wiped};
use super::faults::{BrokenCluster, wait_until_stored};
use crate::changes::procedure_faults::run_on_other_thread;

fn start_with_own_cluster() -> TestCluster {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.run_etcdctl(&["put", "/key", "v"]);
    cluster.call("sandbox break", json!({ "member": "infra3", "how": "own-cluster" })).unwrap();
    cluster
}

/// Replaces the data of stopped members by a link to itself, which root cannot read either.
pub(super) fn make_unreadable(cluster: &TestCluster, names: &[&str]) {
    for member in names.iter().map(|name| cluster.member(name).data_dir().join("member")) {
        std::fs::remove_dir_all(&member).unwrap();
        std::os::unix::fs::symlink("member", member).unwrap();
    }
}

#[test]
fn write_between_the_diagnosis_and_the_stop_is_not_archived() {
    let cluster = start_with_own_cluster();
    let write = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Intent { step, .. } if step == "fence_members") {
            cluster.run_etcdctl_on("infra3", &["put", "/late", "v"]);
        }
    };
    let args = json_to_record(json!({}));
    let error = cluster.caller.call_for_value_with_events(&cluster.profile(), "cluster recover", args, &write);
    assert_eq!(error.unwrap_err().code(), "histories_differ");
    cluster.call("cluster recover", json!({ "source": "infra3" })).unwrap();
    assert_eq!(cluster.run_etcdctl_on("infra1", &["get", "/late"]), "/late\nv\n");
}

#[test]
fn link_to_a_volume_that_is_not_mounted_is_no_empty_disk() {
    let broken = break_cluster("3.6", &[Killed; 3]);
    let data = |name| broken.cluster.member(name).data_dir().join("member");
    ["infra2", "infra3"].into_iter().for_each(|name| std::fs::remove_dir_all(data(name)).unwrap());
    let dry = broken.cluster.call("cluster recover", json!({ "dry_run": true })).unwrap();
    assert!(dry["summary"].to_string().contains("only not mounted"), "{dry:#}");
    let findings = broken.cluster.call("doctor", json!({})).unwrap();
    assert!(findings.to_string().contains("the volumes of infra2 and infra3 are mounted"), "{findings:#}");
    std::os::unix::fs::symlink("volume/member", data("infra3")).unwrap();
    let refusal = broken.cluster.call("cluster recover", json!({})).unwrap_err();
    assert!(refusal.code() == "member_unknown" && refusal.help().unwrap().contains("--lost infra3"), "{refusal:?}");
}

#[test]
fn rebuild_warns_of_a_missing_wal_and_of_a_cluster_on_an_empty_mount_point() {
    let broken = break_cluster("3.6", &[Killed, Killed, OwnCluster]);
    std::fs::remove_dir_all(broken.cluster.member("infra2").data_dir().join("member/wal")).unwrap();
    let dry = broken.cluster.call("cluster recover", json!({ "dry_run": true })).unwrap();
    assert!(dry["summary"].to_string().contains("missing on infra2 and infra3. If a volume"), "{dry:#}");
}

/// The key is in the WAL, or only in a Raft snapshot.
#[rstest]
#[ignore = "slow"]
#[case("3.4", 100_000)]
#[case("3.5", 1)]
fn keys_of_the_v2_api_are_not_dropped_without_an_override(#[case] version: &str, #[case] count: u32) {
    let flags = vec!["--enable-v2".to_owned(), format!("--snapshot-count={count}")];
    let options = SandboxOptions { flags, tls: false, ..SandboxOptions::default() };
    let cluster = TestCluster::start(version, options);
    let mut set = Command::new(cluster.tools.program("etcdctl"));
    set.env("ETCDCTL_API", "2").args(["--endpoints", &cluster.profile().endpoints[2].to_string(), "--no-sync"]);
    run_command(set.args(["set", "/old", "v"]), "").unwrap();
    (0..4).for_each(|_| drop(cluster.run_etcdctl_on("infra3", &["put", "/key", "v"])));
    cluster.kill(&["infra1", "infra2", "infra3"]);
    for name in ["infra1", "infra2"] {
        std::fs::remove_dir_all(cluster.member(name).data_dir().join("member")).unwrap();
    }
    let refusal = cluster.call("cluster recover", json!({ "allow": ["writes_missing"] })).unwrap_err();
    assert!(refusal.code() == "v2_data" && refusal.help().unwrap().contains("start infra3 once"), "{refusal:?}");
    cluster.call("cluster recover", json!({ "allow": ["v2_data"] })).unwrap();
    assert_eq!(cluster.run_etcdctl_on("infra1", &["get", "/key"]), "/key\nv\n");
}

#[test]
fn write_after_an_interruption_is_not_archived() {
    let cluster = start_with_own_cluster();
    let dry = cluster.call("cluster recover", json!({ "dry_run": true })).unwrap();
    let at = get_column(&dry["plan"], "step").iter().position(|step| *step == "set_data_aside").map(|at| at + 1);
    assert_eq!(
        cluster.run_until_crash("sandbox", &["intent"], at, "cluster recover", &json!({})),
        CrashOutcome::Crashed
    );
    cluster.call("sandbox restart", json!({ "member": "infra3" })).unwrap();
    cluster.run_etcdctl_on("infra3", &["put", "/late", "v"]);
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap_err().code(), "histories_differ");
    let report = cluster.call("cluster recover", json!({ "source": "infra1" })).unwrap();
    assert_eq!(cluster.run_etcdctl_on("infra3", &["get", "/key"]), "/key\nv\n", "{report:#}");
}

#[test]
fn no_choice_is_offered_while_a_disk_keeps_changing() {
    let cluster = start_with_own_cluster();
    cluster.run_etcdctl_on("infra3", &["put", "/own", "v"]);
    // etcd's own writes would leave some reads undisturbed.
    let stat = format!(
        "#!/bin/sh\ntouch -c {}/member/snap/db\nPATH=/usr/bin:/bin exec stat \"$@\"\n",
        cluster.member("infra3").data_dir().display()
    );
    cluster.write_file("bin/stat", &stat);
    assert!(
        Command::new("chmod")
            .arg("+x")
            .arg(cluster.bin().join("stat"))
            .stdin(Stdio::null())
            .status()
            .unwrap()
            .success()
    );
    let error = cluster.call("cluster recover", json!({})).unwrap_err();
    let help = error.help().unwrap();
    assert!(help.contains("stop its clients") && !help.contains("--source") && !help.contains("aside"), "{error:?}");
    // As the source, it is asked at its port, and its disk is read only after it was stopped.
    let dry = cluster.call("cluster recover", json!({ "source": "infra3", "dry_run": true })).unwrap();
    assert_eq!(list_steps(&dry)[..2], ["fence_members", "choose_source"], "{dry:#}");
}

/// Removes the third member, whose own cluster has the key `/own`.
fn start_with_former_host() -> TestCluster {
    let cluster = start_with_own_cluster();
    cluster.run_etcdctl_on("infra3", &["put", "/own", "v"]);
    let peers = cluster.profile_of_members(&["infra1", "infra2"]);
    let members = cluster.run_etcdctl_on("infra1", &["member", "list"]);
    let id = members.lines().find(|line| line.contains("infra3")).unwrap().split(',').next().unwrap();
    let remove = || etcdsh_tests::run_command(cluster.etcdctl_for_profile(&peers).args(["member", "remove", id]), "");
    etcdsh_tests::wait_until("infra3 is removed", remove);
    cluster
}

#[test]
fn no_quorum_is_started_beside_the_cluster_of_a_former_host() {
    let cluster = start_with_former_host();
    cluster.kill(&["infra1", "infra2"]);
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap_err().code(), "histories_differ");
    cluster.call("cluster recover", json!({ "source": "infra1" })).unwrap();
    assert_eq!(cluster.sandbox.member_rows().unwrap()[2].pid, None);
    assert_eq!(cluster.run_etcdctl_on("infra2", &["get", "/key"]), "/key\nv\n");
    cluster.kill(&["infra1", "infra2"]);
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap_err().code(), "histories_differ");
}

#[test]
#[ignore = "slow"]
fn other_cluster_on_a_former_host_is_offered_as_the_source() {
    let cluster = start_with_former_host();
    for is_running in [true, false] {
        let report = cluster.call("cluster recover", json!({})).unwrap();
        assert!(report["summary"].to_string().contains("cluster recover --source infra3"), "{is_running}: {report:#}");
        if is_running {
            cluster.kill(&["infra3"]);
        }
    }
    cluster.call("cluster recover", json!({ "source": "infra3" })).unwrap();
    assert_eq!(cluster.run_etcdctl_on("infra1", &["get", "/own"]), "/own\nv\n");
}

#[test]
#[ignore = "slow"]
fn advice_keeps_the_backup_if_only_another_cluster_has_a_database() {
    let broken = break_cluster("3.6", &[OwnCluster, CorruptDatabase, CorruptDatabase]);
    broken.cluster.run_etcdctl_on("infra1", &["put", "/own", "v"]);
    let refusal = broken.recover(json!({})).unwrap_err();
    let message = refusal.to_single_line();
    let help = refusal.help().unwrap();
    assert!(message.contains("backups/") && message.contains("the WAL of infra2"), "{message}");
    assert!(help.contains("--source infra1 --backup"), "{help}");
    broken.follow_refusal(&refusal).unwrap();
    assert!(broken.read_healthy_keys().contains_key("/key/last"));
    broken.check_recovered();
}

#[test]
fn own_cluster_is_no_choice_while_the_other_disks_cannot_be_read() {
    let cluster = start_with_own_cluster();
    cluster.run_etcdctl_on("infra3", &["put", "/own", "v"]);
    cluster.kill(&["infra1", "infra2", "infra3"]);
    make_unreadable(&cluster, &["infra1", "infra2"]);
    assert_eq!(cluster.call("cluster recover", json!({})).unwrap_err().code(), "member_unknown");
    let health = cluster.call("health", json!({})).unwrap();
    assert_eq!(get_row(&health, "infra3")["state"], "other_cluster", "{health:#}");
}

#[test]
fn own_cluster_without_a_quorum_does_not_hide_the_real_quorum() {
    let broken = break_cluster("3.6", &[OwnCluster, Nothing, Nothing]);
    broken.cluster.run_etcdctl_on("infra1", &["member", "add", "new", "--peer-urls=https://127.0.0.1:1"]);
    broken.cluster.run_etcdctl_on("infra2", &["put", "/served", "v"]);
    let quorum = broken.cluster.call("quorum", json!({})).unwrap();
    assert_eq!(quorum["healthy_voters"], 2, "{quorum:#}");
}

#[test]
fn small_cluster_beside_unreadable_spare_hosts_is_kept_once_it_is_pinned() {
    let cluster = start_with_own_cluster();
    cluster.run_etcdctl_on("infra3", &["put", "/own", "v"]);
    cluster.kill(&["infra1", "infra2"]);
    make_unreadable(&cluster, &["infra1", "infra2"]);
    let help = cluster.call("cluster recover", json!({})).unwrap_err().help().unwrap();
    let id = help.split_once("cluster_id = \"").unwrap().1.split('"').next().unwrap();
    let mut profile = cluster.profile();
    profile.cluster_id = Some(id.parse().unwrap());
    let report = cluster.call_for_value(&profile, "cluster recover", json_to_record(json!({}))).unwrap();
    let report = value_to_json(&report);
    assert_eq!(list_steps(&report), [""; 0]);
    assert!(report["summary"].to_string().contains("lacks infra1 and infra2, which cannot be read"), "{report:#}");
}

#[test]
fn volume_that_is_mounted_after_the_diagnosis_keeps_its_writes() {
    let broken = break_cluster("3.6", &[OwnCluster, Killed, Killed]);
    let cluster = &broken.cluster;
    let aside = broken.cluster.home().join("aside");
    let data = |name| cluster.member(name).data_dir().join("member");
    std::fs::rename(data("infra2"), &aside).unwrap();
    std::fs::remove_dir_all(data("infra3").join("wal")).unwrap();
    let mount = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Intent { step, .. } if step == "choose_source") && aside.exists() {
            std::fs::rename(&aside, data("infra2")).unwrap();
        }
    };
    let args = json_to_record(json!({}));
    cluster.caller.call_for_value_with_events(&cluster.profile(), "cluster recover", args, &mount).unwrap();
    assert!(!aside.exists());
    broken.check_recovered();
}

#[test]
fn result_states_the_possible_loss_if_a_wiped_member_joins_before_the_rebuild() {
    let broken = break_cluster("3.6", &[Killed, Wiped, Wiped]);
    let cluster = &broken.cluster;
    let once = Once::new();
    let join = || {
        for member in ["infra2", "infra1"] {
            cluster.call("sandbox break", json!({ "member": member, "how": "restarted" })).unwrap();
        }
        wait_until_stored(cluster, &["infra2"], "/key/early");
    };
    let on_event = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Intent { step, .. } if step == "fence_members") {
            once.call_once(|| run_on_other_thread(join));
        }
    };
    let args = json_to_record(json!({}));
    let report = cluster.caller.call_for_value_with_events(&cluster.profile(), "cluster recover", args, &on_event);
    let summary = value_to_json(&report.unwrap())["summary"].to_string();
    assert!(summary.contains("was not rebuilt") && summary.contains("may lack later writes"), "{summary}");
    broken.check_recovered();
}

/// Leaves a cluster of its own on the first of two hosts, and the real database without its WAL on the second.
fn break_beside_lone_database() -> BrokenCluster {
    let broken = break_cluster("3.6", &[OwnCluster, Killed]);
    std::fs::remove_dir_all(broken.cluster.member("infra2").data_dir().join("member/wal")).unwrap();
    broken
}

/// With many writes, the own cluster has the higher index.
#[rstest]
fn database_without_a_wal_that_is_chosen_over_an_own_cluster_keeps_its_host(#[values(1, 30)] writes: usize) {
    let cluster = &break_beside_lone_database().cluster;
    (0..writes).for_each(|_| drop(cluster.run_etcdctl_on("infra1", &["put", "/own", "v"])));
    let refusal = cluster.call("cluster recover", json!({})).unwrap_err();
    assert!(refusal.help().unwrap().contains("--source infra2"), "{refusal:?}");
    let report = cluster.call("cluster recover", json!({ "source": "infra2" })).unwrap();
    assert_eq!(report["after"]["healthy_voters"], 2, "{report:#}");
    assert_eq!(cluster.run_etcdctl_on("infra1", &["get", "/key/early"]), "/key/early\nv\n");
}

#[test]
fn rebuild_from_a_database_without_a_wal_is_resumed_beside_an_empty_cluster() {
    let cluster = &break_beside_lone_database().cluster;
    let outcome = cluster.run_until_crash("sandbox", &["intent"], Some(2), "cluster recover", &json!({}));
    assert_eq!(outcome, CrashOutcome::Crashed);
    let id = cluster.call("change list", json!({})).unwrap()[0]["id"].take();
    let report = cluster.call("change resume", json!({ "id": id })).unwrap();
    assert_eq!(report["after"]["healthy_voters"], 2, "{report:#}");
    assert_eq!(cluster.run_etcdctl_on("infra1", &["get", "/key/early"]), "/key/early\nv\n");
}
