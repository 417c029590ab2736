//! Obstacles to a repair show while the cluster is healthy.

use etcdsh_tests::statefulset::TestStatefulSet;
use serde_json::Value as Json;

use super::{REPLACE, RESTORE, check_failure, create_with_profile};

/// The members have limits of 1536Mi together, and an access pod has 256Mi.
fn set_quota(set: &TestStatefulSet, memory: &str) {
    set.run_shell(&format!(
        "kubectl create quota budget --hard limits.memory={memory} --dry-run=client -o yaml | kubectl apply -f -"
    ));
    set.wait_for_shell(&format!("kubectl get quota budget -o jsonpath='{{.status}}' | grep '{memory}.*1536Mi'"));
}

fn list_obstacles(set: &TestStatefulSet) -> Vec<Json> {
    let mut findings: Vec<Json> = serde_json::from_str(&set.try_etcdsh("doctor -o json").stdout).unwrap();
    findings.retain(|finding| finding["code"] == "repair_blocked");
    findings
}

#[test]
#[ignore = "slow"]
fn quota_is_named_before_a_repair_and_patch_reaches_the_pod() {
    let set = create_with_profile("plain");
    let containers = set.list_containers();
    let named = ["access_failed", "budget", "limits.memory", "access_patch"];
    set.run_etcdsh("snapshot save saved.db");

    // One access pod fits, but not the three of a restore.
    set_quota(&set, "2000Mi");
    set.run_etcdsh(&format!("{REPLACE} --dry-run"));
    check_failure(&set.try_etcdsh(&format!("{RESTORE} --dry-run")), &named);

    // None fits.
    set_quota(&set, "1750Mi");
    check_failure(&set.try_etcdsh(&format!("{REPLACE} --dry-run")), &named);
    check_failure(&set.try_etcdsh(RESTORE), &named);
    let obstacles = list_obstacles(&set);
    assert_eq!(obstacles.len(), 1);
    assert_eq!(obstacles[0]["severity"], "info");
    assert!(obstacles[0]["message"].as_str().unwrap().contains("budget"));
    assert!(set.list_accessed_members().is_empty());
    assert_eq!(set.list_containers(), containers);

    let patch = "access_patch.metadata.labels.team = 'storage'\n\
                 access_patch.spec.containers = [{ resources.limits.memory = '64Mi' }]\n";
    let file = set.home.path().join("config/etcdsh/config.toml");
    let config = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, config.replace("driver =", &format!("{patch}driver ="))).unwrap();
    assert!(list_obstacles(&set).is_empty());
    set.run_etcdsh(&format!("{RESTORE} --dry-run"));

    // The access pod exists only during a command, so a watch records it.
    let columns = ":metadata.name,:spec.containers[0].resources.limits.memory";
    let log = format!("/var/sets/{}/patched", set.namespace);
    set.run_shell(&format!(
        "systemd-run --quiet --collect -p RuntimeMaxSec=600 -p StandardOutput=file:{log} kubectl \
         --kubeconfig /etc/kubernetes/admin.conf -n {} get pods --watch -l team=storage -o 'custom-columns={columns}'",
        set.namespace
    ));
    set.run_etcdsh(REPLACE);
    set.wait_for_shell(&format!("grep -E '^etcdsh-.*-etcd-1 +64Mi' {log}"));
    set.check_healthy();
}
