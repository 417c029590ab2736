//! Static pods whose kubelets reach no API server, as after a reboot without a quorum.

use etcdsh_tests::{get_column, get_row, wait_until, without_tls};
use serde_json::json;

use super::hosted_cluster::{HostKind, HostedCluster};
use super::kubelet::cut_off_kubelet;
use super::operations::check_replaced_member;

fn start_cut_off() -> HostedCluster {
    let fleet = HostedCluster::start("3.6", without_tls(3), HostKind::RemotePod);
    fleet.member_names().for_each(|name| cut_off_kubelet(fleet.machine_dir(name)));
    fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
    fleet
}

#[test]
#[ignore = "slow"]
fn changed_manifests_start() {
    let fleet = start_cut_off();
    let old = fleet.member_ids();
    fleet.corrupt_database("infra2");
    fleet.call("member replace", json!({ "member": "infra2" })).unwrap();
    check_replaced_member(&fleet, "infra2", &old);
    assert_eq!(std::fs::read_to_string(fleet.machine_dir("infra2").join("kubelet_calls")).unwrap(), "restart\n");

    let manifest = fleet.machine_dir("infra1").join("manifests/etcd.yaml");
    let read = || std::fs::read_to_string(&manifest).unwrap();
    std::fs::write(&manifest, read() + "    startupProbe:\n      failureThreshold: 24\n").unwrap();
    fleet.call("defrag", json!({ "members": ["infra1"], "restart": true })).unwrap();
    assert!(read().contains("bootstrap-defrag") && read().contains("failureThreshold: 8640"), "{}", read());
}

#[test]
fn a_cluster_without_a_quorum_is_restored() {
    let fleet = start_cut_off();
    let file = fleet.cluster.home().join("backup.db");
    fleet.call("snapshot save", json!({ "path": file })).unwrap();
    ["infra1", "infra2"].into_iter().for_each(|name| fleet.corrupt_database(name));
    let report = fleet.call("restore cluster", json!({ "file": file })).unwrap();
    assert_eq!(report["ok"], true, "{report}");
    assert!(report.to_string().contains("Kubernetes"), "{report}");
    assert_eq!(fleet.cluster.run_etcdctl(&["get", "kept", "--print-value-only"]).trim(), "before");
}

#[test]
#[ignore = "slow"]
fn parked_manifests_and_crash_loops_are_named() {
    let fleet = start_cut_off();
    // A restart that is killed leaves this.
    let machine = fleet.machine_dir("infra3");
    std::fs::create_dir(machine.join("etcdsh-parked")).unwrap();
    std::fs::rename(machine.join("manifests/etcd.yaml"), machine.join("etcdsh-parked/etcd.yaml")).unwrap();
    let health = fleet.call("health", json!({})).unwrap();
    let error = get_row(&health, "infra3")["error"].to_string();
    assert!(error.contains("etcdsh-parked") && error.contains("member start infra3"), "{health}");
    let findings = fleet.call("doctor", json!({})).unwrap();
    assert!(get_column(&findings, "code").contains(&&json!("manifest_parked")), "{findings}");
    assert_eq!(fleet.call("member start", json!({ "member": "infra3" })).unwrap()["changed"], true);

    std::fs::rename(machine.join("manifests/etcd.yaml"), machine.join("etcdsh-parked/etcd.yaml")).unwrap();
    fleet.call("rolling-restart", json!({ "members": ["infra3"], "settle": "0s" })).unwrap();
    assert!(get_row(&fleet.call("health", json!({})).unwrap(), "infra3")["error"].is_null());

    std::fs::rename(machine.join("manifests/etcd.yaml"), machine.join("etcdsh-parked/etcd.yaml")).unwrap();
    fleet.kill("infra3");
    ["infra1", "infra2"].into_iter().for_each(|name| fleet.corrupt_database(name));
    // The kubelet keeps restarting the member, which is down only between two attempts.
    wait_until("health shows the panic", || {
        let health = fleet.call("health", json!({})).map_err(|error| format!("{error:?}"))?;
        let row = get_row(&health, "infra1");
        let is_named = row["verdict"] == "down" && row["error"].to_string().contains("failed to open database");
        if is_named { Ok(()) } else { Err(health.to_string()) }
    });
}
