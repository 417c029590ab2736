//! A Kubernetes cluster with the real kubeadm, kubelet and containerd, on machines that `tests/machines/nodes.sh`
//! boots. Each of `node1`, `node2` and so on has a control plane with etcd, and also accepts other pods.

use std::ops::{Deref, RangeInclusive};
use std::path::PathBuf;
use std::time::Duration;

use crate::operator::OperatorMachine;
use crate::programs::find_tool;
use crate::{TestHome, find_etcd, wait_until_within};

/// A kubelet waits up to five minutes before it restarts a container that keeps failing.
const TIMEOUT: Duration = Duration::from_secs(420);

/// The nodes. They end when this is dropped, or with the process of the test.
pub struct KubeadmCluster {
    operator: OperatorMachine,
    size: usize,
}

impl KubeadmCluster {
    /// Boots the nodes, and runs kubeadm on each.
    pub fn boot(size: usize) -> Self {
        let args = [find_tool("kubeadm").into(), find_etcd("3.6").directory.into(), size.to_string().into()];
        let cluster = KubeadmCluster { operator: OperatorMachine::start("nodes.sh", TestHome::new(), &args), size };
        for node in cluster.list_nodes() {
            cluster.wait_for_sshd(node);
            cluster.run_shell(node, "/opt/kit/kubeadm.sh");
        }
        cluster.wait_for_kubectl(1, "wait --for=condition=Ready nodes --all");
        cluster
    }

    /// Returns the numbers of the nodes.
    pub fn list_nodes(&self) -> RangeInclusive<usize> {
        1..=self.size
    }

    /// Returns the directory in which the operator's commands find the files of a node, also while it is off.
    pub fn root_dir(&self, node: usize) -> PathBuf {
        self.home.path().join(format!("machines/{node}/root"))
    }

    /// Repeats a shell line on a node until it succeeds, and returns its output. Its kubectl uses that node's API
    /// server.
    pub fn wait_for_shell(&self, node: usize, line: &str) -> String {
        let flags =
            format!("--kubeconfig /etc/kubernetes/admin.conf -s https://10.99.0.{node}:6443 --request-timeout 10s");
        // The pause leaves the CPUs to the control plane.
        let script = format!("kubectl() {{ command kubectl {flags} \"$@\"; }}; {{ {line}; }} || ! sleep 2");
        wait_until_within(TIMEOUT, &format!("node{node} can run `{line}`"), || {
            let output = self.try_shell(node, &script);
            if output.status.success() { Ok(output.stdout.trim().to_owned()) } else { Err(format!("{output:?}")) }
        })
    }

    /// Repeats a command of kubectl until it succeeds, and returns its output.
    pub fn wait_for_kubectl(&self, node: usize, line: &str) -> String {
        self.wait_for_shell(node, &format!("kubectl {line}"))
    }

    /// Repeats a command of etcdctl on the member of a node until it succeeds, and returns its output.
    pub fn wait_for_etcdctl(&self, node: usize, line: &str) -> String {
        let flags = format!("--endpoints https://10.99.0.{node}:2379 --cacert ca.crt --cert peer.crt --key peer.key");
        self.wait_for_shell(node, &format!("cd /etc/kubernetes/pki/etcd && /opt/kit/etcdctl {flags} {line}"))
    }
}

impl Deref for KubeadmCluster {
    type Target = OperatorMachine;

    fn deref(&self) -> &OperatorMachine {
        &self.operator
    }
}

impl Drop for KubeadmCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in self.list_nodes() {
                let script = "{ journalctl -q -u kubelet -n 12; tail -n 8 /var/log/pods/*/etcd/*.log; } | cut -c-400";
                eprintln!("node{node}:\n{}", self.try_shell(node, script).stdout);
            }
        }
    }
}
