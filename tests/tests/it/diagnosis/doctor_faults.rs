//! `doctor` on real clusters with faults that do not stop them. Where a remedy is a command, it is run.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use etcd_client::AlarmType;
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_tests::{TestCluster, find_etcd, run_command, wait_until, with_tls};
use serde_json::{Value as Json, json};

use crate::changes::procedure_faults::{list_member_ids, list_process_ids};
use crate::diagnosis::doctor::{examine, examine_quickly, find};
use crate::diagnosis::remedies::prove_remedy;

/// Options of a cluster in which infra2 is different.
fn only_second(only: MemberOptions) -> SandboxOptions {
    SandboxOptions { only: BTreeMap::from([("infra2".to_owned(), only)]), ..SandboxOptions::default() }
}

/// Ends the work beside a check, also if the check fails.
struct WorkEnd<'f>(&'f AtomicBool);

impl Drop for WorkEnd<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Waits until a check succeeds, and repeats some work meanwhile.
pub(crate) fn wait_during(work: impl Fn() + Sync, condition: &str, check: impl FnMut() -> Result<(), String>) {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                work();
            }
        });
        let _end = WorkEnd(&is_over);
        wait_until(condition, check);
    });
}

fn severity_of<'r>(rows: &'r [Json], code: &str) -> &'r str {
    find(rows, code)["severity"].as_str().unwrap()
}

fn has(rows: &[Json], code: &str) -> bool {
    rows.iter().any(|row| row["code"] == code)
}

#[test]
#[ignore = "slow"]
fn faults_of_settings_and_clients_are_found() {
    let flags = ["--heartbeat-interval=200", "--election-timeout=2000", "--max-request-bytes=20971520"];
    let flags = flags.map(str::to_owned).to_vec();
    let cluster = TestCluster::start("3.6", only_second(MemberOptions { flags, ..MemberOptions::default() }));
    let ids = list_member_ids(&cluster);
    // etcdctl leaves no trace on this host, unlike `leader move`.
    for _ in 0..5 {
        let leader = cluster.wait_for_leader();
        let next = ids.iter().find(|(name, _)| **name != leader).unwrap().1;
        cluster.run_etcdctl_on(&leader, &["move-leader", next]);
    }
    let mut put = cluster.etcdctl_for_profile(&cluster.profile_of_members(&["infra1"]));
    run_command(put.args(["put", "large"]), &"x".repeat(1_600_000)).unwrap_err();
    cluster.run_etcdctl(&["downgrade", "enable", "3.5"]);
    let rows = examine_quickly(&cluster);
    for code in ["settings_differ", "leader_unstable", "downgrade_in_progress"] {
        assert_eq!(severity_of(&rows, code), "warning", "{code}");
    }
    assert_eq!(find(&rows, "values_large")["member"], "infra1");
    assert_eq!(find(&rows, "settings_unfit")["member"], "infra2");
    prove_remedy(&cluster, "downgrade_in_progress", 0);
}

#[test]
#[ignore = "slow"]
fn faults_of_the_member_list_are_found() {
    let cluster = TestCluster::start("3.5", SandboxOptions::default());
    let old = list_member_ids(&cluster)["infra2"].clone();
    cluster.raise_alarm(AlarmType::Nospace, "infra2");
    // A server refuses removals for some seconds after its start.
    cluster.remove_with_etcdctl(&old);
    let rows = examine_quickly(&cluster);
    assert_eq!((severity_of(&rows, "orphan_alarm"), severity_of(&rows, "no_tolerance")), ("error", "warning"));
    let health = cluster.call("health", json!({})).unwrap();
    assert!(health[0]["error"].as_str().unwrap().contains("--kind nospace --quota 2147483648B`"), "{health}");
    prove_remedy(&cluster, "orphan_alarm", 0);
    let url = cluster.find_free_peer_url();
    wait_until("a member is added", || {
        cluster.run_etcdctl_with_input(&["member", "add", "infra9", "--peer-urls", &url], "")
    });
    let rows = examine_quickly(&cluster);
    assert!(!has(&rows, "orphan_alarm"), "{rows:#?}");
    assert_eq!(severity_of(&rows, "member_unstarted"), "error");
    prove_remedy(&cluster, "member_unstarted", 0);
}

#[test]
fn different_versions_are_found() {
    let etcd = find_etcd("3.6").program("etcd").to_string_lossy().into_owned();
    let newer = MemberOptions { etcd: Some(etcd), ..MemberOptions::default() };
    let cluster = TestCluster::start("3.5", only_second(newer));
    assert_eq!(severity_of(&examine_quickly(&cluster), "versions_differ"), "warning");
}

#[test]
#[ignore = "slow"]
fn free_space_in_a_database_is_found_and_released() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let value = "x".repeat(1_400_000);
    for number in 0..90 {
        cluster.run_etcdctl_with_input(&["put", &format!("big/{number}")], &value).unwrap();
    }
    cluster.run_etcdctl(&["del", "--prefix", "big/"]);
    let revision = cluster.observe().unwrap().newest_revision().unwrap().to_string();
    cluster.run_etcdctl(&["compact", "--physical", &revision]);
    wait_until("the free space is found", || {
        // The reported sizes follow with the next writes.
        cluster.run_etcdctl(&["put", "small", "x"]);
        let rows = examine_quickly(&cluster);
        rows.iter().find(|row| row["code"] == "db_fragmented").cloned().ok_or_else(|| format!("{rows:#?}"))
    });
    prove_remedy(&cluster, "db_fragmented", 0);
}

/// Without a quorum, each write fails when its time is over.
#[test]
#[ignore = "slow"]
fn failing_writes_are_found() {
    let cluster = TestCluster::start("3.7", SandboxOptions::default());
    cluster.pause("infra2");
    cluster.pause("infra3");
    let only = cluster.profile_of_members(&["infra1"]);
    let put = || {
        let mut put = cluster.etcdctl_for_profile(&only);
        run_command(put.args(["--command-timeout=500ms", "put", "a", "b"]), "").unwrap_err();
    };
    wait_during(put, "the failing writes are found", || {
        let rows = examine(&cluster, json!({}));
        if has(&rows, "proposals_failing") && has(&rows, "no_quorum") { Ok(()) } else { Err(format!("{rows:#?}")) }
    });
}

/// etcd keeps 150 of its open files for itself.
#[cfg(target_os = "linux")]
#[test]
fn limit_of_open_files_is_found() {
    let cluster: TestCluster = TestCluster::start("3.6", SandboxOptions::default());
    let pid = list_process_ids(&cluster)["infra2"].to_string();
    let open = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
    let limit = format!("--nofile={}:", 150 + open);
    run_command(Command::new("prlimit").args(["--pid", &pid, &limit]), "").unwrap();
    let rows = examine_quickly(&cluster);
    assert_eq!(find(&rows, "clients_near_limit")["member"], "infra2");
}
