//! New settings for a static pod whose kubelet takes its time. Only a process can reject a setting.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use etcdsh_tests::{wait_until, without_tls};
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};

const QUOTA: &str = "quota-backend-bytes=4294967296";

fn start_pod() -> (HostedCluster, PathBuf) {
    let fleet = HostedCluster::start("3.6", without_tls(1), HostKind::RemotePod);
    let machine = fleet.machine_dir("infra1").to_owned();
    (fleet, machine)
}

fn build_args(setting: &str) -> Json {
    json!({ "settings": [setting], "settle": "0s", "allow": ["quorum_at_risk"] })
}

fn has_setting(machine: &Path, setting: &str) -> bool {
    std::fs::read_to_string(machine.join("manifests/etcd.yaml")).is_ok_and(|text| text.contains(setting))
}

#[test]
fn waiting_kubelet_is_not_restarted_and_a_rejected_setting_is_taken_back() {
    let (fleet, machine) = start_pod();
    std::fs::write(machine.join("waits"), "").unwrap();

    // A cut-off kubelet would be restarted after 4 s.
    let end_wait = || {
        wait_until("the manifest is edited", || has_setting(&machine, QUOTA).then_some(()).ok_or_else(String::new));
        let end = Instant::now() + Duration::from_secs(6);
        wait_until("some time has passed", || (Instant::now() > end).then_some(()).ok_or_else(String::new));
        std::fs::remove_file(machine.join("waits")).unwrap();
    };
    std::thread::scope(|scope| {
        scope.spawn(end_wait);
        assert_eq!(fleet.call("setting set", build_args(QUOTA)).unwrap()["ok"], true);
    });

    let rejected = fleet.call("setting set", build_args("log-outputs=/dev/null/etcd.log")).unwrap_err();
    assert_eq!(rejected.code(), "host_member_ended", "{rejected:?}");
    assert!(!has_setting(&machine, "/dev/null/etcd.log"));
    fleet.wait_until_healthy();
    assert!(!machine.join("kubelet_calls").exists());
}

#[test]
#[ignore = "slow"]
fn stuck_kubelet_is_restarted_once_and_the_setting_stays() {
    let (fleet, machine) = start_pod();
    std::fs::write(machine.join("waits"), "").unwrap();

    let start = Instant::now();
    let error = fleet.call("setting set", build_args(QUOTA)).unwrap_err();
    assert_eq!(error.code(), "wait_timeout", "{error:?}");
    assert!(start.elapsed() > Duration::from_secs(360) && has_setting(&machine, QUOTA));
    assert_eq!(std::fs::read_to_string(machine.join("kubelet_calls")).unwrap(), "restart\n");

    std::fs::remove_file(machine.join("waits")).unwrap();
    fleet.wait_until_healthy();
    let run = fleet.call("change list", json!({})).unwrap()[0]["id"].clone();
    assert_eq!(fleet.call("change resume", json!({ "id": run })).unwrap()["ok"], true);
}
