//! A stop of a static pod that outlives its call.

use super::KubeadmOutage;

#[test]
#[ignore = "slow"]
fn static_pod_is_stopped_and_started() {
    let mut outage = KubeadmOutage::boot(1);
    outage.create_object("kept");
    let count_log_rows =
        || outage.cluster.run_etcdsh("member logs node1 --lines 5").parse_json().as_array().unwrap().len();

    assert!(outage.try_etcdsh("member stop node1").stderr.contains("quorum_at_risk"));
    outage.run_etcdsh("member stop node1 --allow quorum_at_risk");
    outage.cluster.run_shell(1, "! pgrep -x etcd");
    assert_eq!(outage.cluster.read_result("member stop node1")["changed"], false);
    let findings = outage.try_etcdsh("doctor").stdout;

    outage.run_etcdsh("member start node1");
    assert_eq!(outage.cluster.read_result("member start node1")["changed"], false);
    outage.check_objects();

    assert!(findings.contains("etcdsh-parked") && findings.contains("member start node1"), "{findings}");
    assert_eq!(count_log_rows(), 5);
}
