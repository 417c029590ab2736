//! The steps that the dry run prints without `hosts`, carried out as printed.

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{ProgramOutput, TestCluster, wait_until, without_tls};
use serde_json::{Value as Json, json};

use super::faults::Fault::{ChangedValue, Nothing};
use super::faults::{BrokenCluster, MemberFault};

/// `--endpoints` takes the place of the sandbox's profile, and so of its hosts.
pub(super) fn run_without_hosts(cluster: &TestCluster, line: &str) -> ProgramOutput {
    let urls = ["infra1", "infra2", "infra3"].map(|name| cluster.member(name).client_url().to_string());
    let mut etcdsh = cluster.etcdsh_command();
    ProgramOutput::run(etcdsh.args(line.split(' ')).args(["--endpoints", &urls.join(","), "-o", "json"]))
}

#[test]
fn steps_replace_a_corrupt_leader_and_clear_the_alarm() {
    let options =
        SandboxOptions { tls: false, flags: vec!["--corrupt-check-time=2s".to_owned()], ..SandboxOptions::default() };
    let faults = [MemberFault { kind: ChangedValue, is_started: true }, Nothing.into(), Nothing.into()];
    let broken = BrokenCluster::start_with("3.6", options, 1, &faults);
    let cluster = &broken.cluster;
    // The first leader may raise the alarm before the leadership has moved.
    drop(cluster.call("leader move", json!({ "member": "infra1" })));
    wait_until("etcd raises the alarm", || {
        Some(cluster.run_etcdctl(&["alarm", "list"])).filter(|it| it.contains("CORRUPT")).ok_or_else(String::new)
    });
    let report: Json = serde_json::from_str(&run_without_hosts(cluster, "cluster recover --dry-run").stdout).unwrap();
    let (_, steps) = report["summary"].as_str().unwrap().split_once("By hand").unwrap();
    let mut start = Json::Null;
    for step in steps.lines().filter_map(|line| line.split_once(". ")).map(|(_, step)| step) {
        if step.starts_with("on infra1, run `systemctl stop etcd` and `mv ") {
            cluster.call("sandbox stop", json!({ "member": "infra1" })).unwrap();
            cluster.wipe("infra1");
        } else if step.starts_with("on infra1, start etcd") {
            cluster.join("infra1", &start);
        } else if let Some(quoted) = step.strip_prefix("here, run `") {
            let line = quoted.split('`').next().unwrap().trim_start_matches("etcdsh ");
            let output = run_without_hosts(cluster, line);
            if line.starts_with("hash --keys") {
                assert!(output.stdout.contains("/key"), "{output:?}");
            } else {
                start = output.parse_json()["start"]["ETCD_INITIAL_CLUSTER"].clone();
            }
        }
    }
    assert_eq!(cluster.run_etcdctl(&["alarm", "list"]), "", "{steps}");
    broken.check_recovered();
}

#[test]
fn stopped_cluster_that_was_never_seen_gets_the_steps_for_its_endpoints() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.kill(&["infra1", "infra2", "infra3"]);
    drop(std::fs::remove_dir_all(cluster.caller.dirs.state.join("members")));
    let output = run_without_hosts(&cluster, "cluster recover --dry-run");
    let host = format!("on the host of {}", cluster.member("infra2").client_url());
    let expected = [&host, "last term and index", "restore plan BACKUP", "no_host"];
    assert!(output.status.code() == Some(4) && expected.iter().all(|it| output.stdout.contains(it)), "{output:?}");
    let output = run_without_hosts(&cluster, "cluster recover --dry-run --source infra1");
    assert!(output.stderr.contains("do not consider `--source`"), "{output:?}");
    let output = run_without_hosts(&cluster, "cluster recover");
    assert!(output.status.code() == Some(1) && output.stderr.contains("--dry-run"), "{output:?}");
}
