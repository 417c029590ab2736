//! Changes with a kubelet that waits for its API server, and with one that has never reached it.

use super::KubeadmOutage;

impl KubeadmOutage {
    /// Only with an ordinary pod does a restarted kubelet wait two minutes for its API server.
    fn create_deployment(&self) {
        let image = self.cluster.run_shell(1, "grep -o 'localhost/pause:[0-9.]*' /etc/containerd/config.toml");
        self.cluster
            .wait_for_kubectl(1, &format!("create deployment app --image {image} || kubectl get deployment app"));
        self.cluster.wait_for_kubectl(1, "wait --for condition=Available deployment/app");
    }

    fn count_kubelet_starts(&self, node: usize) -> usize {
        self.cluster.run_shell(node, "journalctl -u kubelet | grep -c 'Started kubelet.service'").parse().unwrap()
    }
}

#[test]
#[ignore = "slow"]
fn one_node_with_a_deployment_is_changed() {
    let mut outage = KubeadmOutage::boot(1);
    outage.create_object("kept");
    outage.create_deployment();

    outage.run_etcdsh("setting set quota-backend-bytes=5GiB --allow quorum_at_risk");
    let status = outage.cluster.wait_for_etcdctl(1, "endpoint status -w json");
    assert!(status.contains("\"dbSizeQuota\":5368709120"), "{status}");
    outage.check_objects();

    for line in ["cert renew", "rolling-restart --allow quorum_at_risk"] {
        outage.run_etcdsh(line);
        outage.check_objects();
    }

    outage.restore_snapshot();
    outage.cluster.wait_for_kubectl(1, "wait --for condition=Available deployment/app");
}

#[test]
#[ignore = "slow"]
fn member_of_a_rebooted_node_is_replaced() {
    let mut outage = KubeadmOutage::boot(3);
    outage.create_object("kept");

    // The kubelet uses the API server of its own node, and that uses only the member there.
    outage.damage_node(3, "dd if=/dev/urandom of=member/snap/db bs=4k count=4 conv=notrunc");
    outage.cluster.power_on(3);
    outage.cluster.wait_for_shell(3, "grep -q panic /var/log/pods/kube-system_etcd-*/etcd/*.log");
    let starts = outage.count_kubelet_starts(3);

    outage.run_etcdsh("member replace node3");
    outage.check_objects();
    assert_eq!(outage.count_kubelet_starts(3), starts + 1);
}
