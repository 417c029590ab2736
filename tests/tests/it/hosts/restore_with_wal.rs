//! Restores from the files of a member that has crashed, whose last writes are only in the WAL.

use std::path::PathBuf;

use etcdsh_tests::{CrashOutcome, ETCD_VERSIONS, run_on_versions, select_versions, without_tls};
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};

const WRITES: usize = 5;

/// Starts a cluster, saves `before.db`, and kills it after some more writes, which the database of infra1 lacks.
fn crash_after_writes(version: &str, has_separate_wal: bool) -> HostedCluster {
    let fleet = HostedCluster::start_with_wal(version, without_tls(3), HostKind::RemoteUnit, has_separate_wal);
    let before = fleet.cluster.home().join("before.db");
    fleet.cluster.run_etcdctl_on("infra1", &["put", "/early", "v"]);
    fleet.call("snapshot save", json!({ "path": before, "member": "infra1" })).unwrap();

    for number in 0..WRITES {
        fleet.cluster.run_etcdctl_on("infra1", &["put", &format!("/late/{number}"), "v"]);
    }
    // A write without a revision must not count as newer data.
    fleet.cluster.run_etcdctl_on("infra1", &["del", "/absent"]);
    fleet.member_names().for_each(|name| fleet.kill(name));

    // Without its SHA-256, a snapshot is the database as it was then.
    let snapshot = std::fs::read(before).unwrap();
    std::fs::write(fleet.data_dir("infra1").join("member/snap/db"), &snapshot[..snapshot.len() - 32]).unwrap();
    assert_eq!(count_late_keys(&fleet, fleet.data_dir("infra1").to_owned()), 0, "only the WAL has them");
    fleet
}

fn count_late_keys(fleet: &HostedCluster, data_dir: PathBuf) -> usize {
    let keys = fleet.cluster.caller.call_on_file(&data_dir, "keys", json!({ "prefix": "/late/" })).unwrap();
    keys.as_array().unwrap().len()
}

fn check_serves_late_keys(fleet: &HostedCluster) {
    let keys = fleet.cluster.run_etcdctl(&["get", "--prefix", "/late/", "--keys-only"]);
    assert_eq!(keys.split_whitespace().count(), WRITES, "{keys}");
}

/// Restores `before.db`, and returns the archive that has the later writes.
fn roll_back(fleet: &HostedCluster) -> String {
    let args = json!({ "file": fleet.cluster.home().join("before.db"), "allow": ["newer_data"] });
    let report = fleet.call("restore cluster", args).unwrap();
    let archives = report["members"][0]["data_dir_aside"].as_str().unwrap();
    archives.split(" and ").find(|path| path.contains("member.aside-")).unwrap().to_owned()
}

#[test]
fn data_directory_is_restored_with_its_wal_or_refused() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup| {
        let fleet = crash_after_writes(setup.version, false);
        let cluster = &fleet.cluster;
        let source = fleet.data_dir("infra1").display();
        let run = |line: &str| cluster.run_beside_etcd(line);
        let count_in = |name: &str| count_late_keys(&fleet, cluster.home().join(name));

        // The command of a plan must not leave the database to etcdutl.
        let plan = run(&format!("snapshot restore plan {source} --skip-hash-check")).parse_json();
        let command = plan["members"][0]["command"].as_str().unwrap().strip_prefix("etcdsh ").unwrap();
        assert_eq!(run(command).parse_json()["revision"], plan["revision"]);
        assert_eq!(count_in("infra1.etcd"), WRITES);

        let peer = format!("--initial-advertise-peer-urls {}", fleet.peer_url("infra1"));
        let alone = format!("snapshot restore {source} --skip-hash-check --data-dir alone {peer}");
        let wal = fleet.data_dir("infra1").join("member/wal");
        std::fs::rename(&wal, cluster.home().join("moved")).unwrap();
        let refused = run(&alone);
        assert!(refused.stderr.contains("writes_missing") && !cluster.home().join("alone").exists(), "{refused:?}");
        run(&format!("{alone} --allow writes_missing")).parse_json();
        assert_eq!(count_in("alone"), 0);
        std::fs::rename(cluster.home().join("moved"), &wal).unwrap();

        let args = json!({ "file": fleet.data_dir("infra1"), "skip_hash_check": true });
        assert_eq!(fleet.call("restore cluster", args).unwrap()["ok"], true);
        check_serves_late_keys(&fleet);
    });
}

/// The second run applies the WAL again, and gets other bytes.
#[test]
#[ignore = "slow"]
fn interrupted_restore_of_an_archive_keeps_its_wal() {
    let fleet = crash_after_writes("3.5", true);
    let archive = roll_back(&fleet);

    let args = json!({ "file": archive, "allow": ["cluster_serves"] });
    let outcome = fleet.cluster.run_until_crash("prod", &["outcome stop_members"], Some(1), "restore cluster", &args);
    assert_eq!(outcome, CrashOutcome::Crashed);

    let runs = fleet.call("change list", json!({})).unwrap();
    let is_open = |run: &&Json| run["state"] != "done";
    let id = &runs.as_array().unwrap().iter().find(is_open).unwrap()["id"];
    assert_eq!(fleet.call("change resume", json!({ "id": id })).unwrap()["ok"], true);
    check_serves_late_keys(&fleet);
}

#[test]
#[ignore = "slow"]
fn recovery_from_a_data_directory_keeps_its_wal() {
    let fleet = crash_after_writes("3.6", false);
    let copy = fleet.cluster.home().join("copy");
    std::fs::rename(fleet.data_dir("infra1").join("member"), &copy).unwrap();
    for name in ["infra2", "infra3"] {
        std::fs::remove_dir_all(fleet.data_dir(name).join("member")).unwrap();
    }

    let report = fleet.call("cluster recover", json!({ "backup": copy })).unwrap();
    assert_eq!(report["ok"], true, "{report:#}");
    check_serves_late_keys(&fleet);
}
