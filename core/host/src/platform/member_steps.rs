//! The steps with which the operator stops, starts and adds a member by hand.

use etcdsh_base::units::quote_argument;

use super::recreation::CREATE_AND_START;
use super::{Platform, rancher};

impl Platform {
    /// Words a step for one member. If that has a known container, the step is Docker's, and names it.
    pub fn describe_for<T: Into<String>>(self, container: Option<&str>, step: fn(Self) -> T) -> String {
        match container {
            Some(name) => step(Self::Docker).into().replace("CONTAINER", &quote_argument(name)),
            None => step(self).into(),
        }
    }

    /// Returns the heading of a list of steps, with what they assume.
    pub fn introduce_steps(self) -> String {
        let assumption = match self {
            Self::Plain | Self::StatefulSet => {
                "for a unit named etcd; under Docker, use `docker stop CONTAINER` and the like".to_owned()
            }
            Self::Docker => {
                "under Docker, where DATA_DIR is a path on the host, in a mount that `docker inspect CONTAINER` lists"
                    .to_owned()
            }
            Self::Kubeadm => "for kubeadm, whose default DATA_DIR is /var/lib/etcd".to_owned(),
            Self::Rancher(product) => {
                let check = rancher::describe_rancher_check(product);
                format!("for {}, whose default DATA_DIR is {}/db/etcd; {check}", product.name(), product.server_dir())
            }
        };
        format!("By hand ({assumption}):")
    }

    pub fn describe_reading_log(self) -> &'static str {
        match self {
            Self::Docker => "read the log of etcd with `docker logs --tail 100 CONTAINER`",
            _ => "read the log of etcd",
        }
    }

    pub fn describe_stop(self) -> &'static str {
        match self {
            Self::Plain | Self::StatefulSet => "run `systemctl stop etcd`",
            Self::Docker => "run `docker stop CONTAINER`",
            Self::Kubeadm => {
                "run `mv /etc/kubernetes/manifests/etcd.yaml /etc/kubernetes/` (and wait until `crictl ps` shows no etcd)"
            }
            Self::Rancher(product) => rancher::describe_stop(product),
        }
    }

    /// A unit can wait for a quorum before it counts as started, so the command does not wait for it.
    pub fn describe_start(self) -> String {
        match self {
            Self::Plain | Self::StatefulSet => "run `systemctl start etcd --no-block`".to_owned(),
            Self::Docker => "run `docker start CONTAINER`".to_owned(),
            Self::Kubeadm => "run `systemctl start kubelet` with etcd.yaml in /etc/kubernetes/manifests".to_owned(),
            Self::Rancher(product) => format!("run `systemctl start {} --no-block`", product.unit()),
        }
    }

    pub fn describe_restart(self) -> String {
        match self {
            Self::Plain | Self::StatefulSet => "run `systemctl restart etcd`".to_owned(),
            Self::Docker => "run `docker restart CONTAINER`".to_owned(),
            Self::Kubeadm => "run `systemctl restart kubelet` with etcd.yaml in /etc/kubernetes/manifests".to_owned(),
            Self::Rancher(product) => format!("run `systemctl restart {}`", product.unit()),
        }
    }

    /// Says how a member starts after `member add`, or in its place if the platform adds members itself.
    pub fn describe_join(self) -> String {
        let compose = format!("put them into its service in place of the old ones, and run {CREATE_AND_START}");

        let method = match self {
            Self::Plain | Self::StatefulSet => format!("under Compose, {compose}"),
            Self::Docker => compose,
            Self::Kubeadm => {
                "put them as flags into etcd.yaml, and move that back to /etc/kubernetes/manifests".to_owned()
            }
            Self::Rancher(product) => return rancher::describe_rejoin(product),
        };
        format!("start etcd with the settings that this prints; {method}")
    }

    /// Says how a new or reinstalled host takes the place of a removed member, if the platform has a procedure for
    /// that.
    pub fn describe_new_node(self) -> Option<String> {
        match self {
            Self::Plain | Self::Docker | Self::StatefulSet => None,
            Self::Kubeadm => Some(
                "run `kubectl delete node OLD_NODE`, and on the new or reset host `kubeadm join` with --control-plane and \
                 --certificate-key. On a healthy node, `kubeadm token create --print-join-command` prints the command, and \
                 `kubeadm init phase upload-certs --upload-certs` the key"
                    .to_owned(),
            ),
            Self::Rancher(product) => Some(format!(
                "run `kubectl delete node OLD_NODE`, and install {} on the new host with the server token and the --server of a healthy one",
                product.name()
            )),
        }
    }
}
