//! The platform that runs the members, and its wording of the steps that the operator takes by hand.

use etcdsh_base::id::Revision;
use etcdsh_base::units::KeyBytes;
use etcdsh_client::profile::{HostsConfig, MemberHost, ProcessManager, Profile};
use etcdsh_client::rpc::{RangeQuery, ReadConsistency};
use etcdsh_host::tls_files::TlsOwner;
pub use etcdsh_storage::kube::rancher::RancherProduct;
use futures_util::future::join_all;

use crate::call::context::CallContext;
use crate::keys::KeySelection;
use crate::view::ClusterView;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Platform {
    /// Units of systemd, or anything that is not recognized.
    #[default]
    Plain,
    Docker,
    Kubeadm,
    /// It has no host on which the operator could take steps.
    StatefulSet,
    Rancher(RancherProduct),
}

/// The recognition.
impl Platform {
    /// Recognizes the platform by the settings of a call.
    pub fn of_call(ctx: &CallContext<'_>) -> Self {
        ctx.require_settings().map(Self::from_profile).unwrap_or_default()
    }

    /// Like [`Self::of_call`], and asks a member if the settings show nothing, as with TLS files that were copied to a
    /// workstation.
    pub async fn read(ctx: &CallContext<'_>, view: &ClusterView) -> Self {
        let platform = Self::of_call(ctx);
        let has_hosts = ctx.require_settings().is_ok_and(|profile| profile.hosts.is_some());
        if platform != Self::Plain || has_hosts {
            return platform;
        }
        read_rancher_product(ctx, view).await.map_or(platform, Self::Rancher)
    }

    /// Returns true if `hosts` in the profile can let etcdsh stop and start the members. k3s runs etcd inside its own
    /// process.
    pub fn has_driver(self) -> bool {
        self != Self::Rancher(RancherProduct::K3s)
    }

    fn from_profile(profile: &Profile) -> Self {
        if profile.has_k3s_hosts() {
            return Self::Rancher(RancherProduct::K3s);
        }

        let ca_file = profile.tls.cacert.as_ref().map(|path| path.to_string_lossy()).unwrap_or_default();
        match TlsOwner::from_path(&ca_file) {
            Some(TlsOwner::K3s) => return Self::Rancher(RancherProduct::K3s),
            Some(TlsOwner::Rke2) => return Self::Rancher(RancherProduct::Rke2),
            _ => {}
        }

        match &profile.hosts {
            Some(HostsConfig::Members(hosts)) => hosts.values().next().map(Self::from_host).unwrap_or_default(),
            Some(HostsConfig::StatefulSet(_)) => Self::StatefulSet,
            None if ca_file.ends_with("/kubernetes/pki/etcd/ca.crt") => Self::Kubeadm,
            Some(HostsConfig::Sandbox { .. }) | None => Self::Plain,
        }
    }

    fn from_host(host: &MemberHost) -> Self {
        let has_rancher_layout = host.data_dir.trim_end_matches('/').ends_with("/server/db/etcd");
        if has_rancher_layout {
            let is_rke2 = matches!(host.runs, ProcessManager::Manifest { .. }) || host.data_dir.contains("/rke2/");
            return Self::Rancher(if is_rke2 { RancherProduct::Rke2 } else { RancherProduct::K3s });
        }

        match &host.runs {
            ProcessManager::Manifest { .. } => Self::Kubeadm,
            ProcessManager::Commands(commands) if commands.start.program().ends_with("docker") => Self::Docker,
            _ => Self::Plain,
        }
    }
}

/// Counting a key needs no quorum, and reads no page that could be corrupt.
async fn read_rancher_product(ctx: &CallContext<'_>, view: &ClusterView) -> Option<RancherProduct> {
    let cluster = ctx.require_cluster().ok()?;
    let member = view.members.iter().find(|member| member.serializable == Some(Ok(())))?;
    let node = cluster.node(member.endpoint.as_ref()?).ok()?;

    let probe = async |product: RancherProduct| {
        let key = KeySelection::Key(KeyBytes(product.address_key().to_vec()));
        let query = RangeQuery { consistency: ReadConsistency::Serializable, ..key.to_probe(Revision(0)) };
        let page = node.read_if_permitted(&query, cluster.call_deadline()).await.ok()??;
        (page.count > 0).then_some(product)
    };
    join_all(RancherProduct::ALL.into_iter().map(&probe)).await.into_iter().flatten().max()
}

/// The wording.
impl Platform {
    /// Returns the heading of a list of steps, with what they assume.
    pub fn introduce_steps(self) -> String {
        let assumption = match self {
            Self::Plain | Self::StatefulSet => {
                "for a unit named etcd; under Docker, use `docker stop CONTAINER` and the like".to_owned()
            }
            Self::Docker => "under Docker, where DATA_DIR is in the volume of the member's CONTAINER".to_owned(),
            Self::Kubeadm => "for kubeadm, whose default DATA_DIR is /var/lib/etcd".to_owned(),
            Self::Rancher(product) => {
                format!("for {}, whose default DATA_DIR is {}/db/etcd", product.name(), product.server_dir())
            }
        };
        format!("By hand ({assumption}):")
    }

    pub fn describe_stop(self) -> &'static str {
        match self {
            Self::Plain | Self::StatefulSet => "run `systemctl stop etcd`",
            Self::Docker => "run `docker stop CONTAINER`",
            Self::Kubeadm => {
                "run `mv /etc/kubernetes/manifests/etcd.yaml /etc/kubernetes/` (and wait until `crictl ps` shows no etcd)"
            }
            Self::Rancher(product) => product.describe_stop(),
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
        const COMPOSE: &str =
            "put them into its service in place of the old ones, and run `docker compose up -d --no-deps SERVICE`";

        let method = match self {
            Self::Plain | Self::StatefulSet => format!("under Compose, {COMPOSE}"),
            Self::Docker => COMPOSE.to_owned(),
            Self::Kubeadm => {
                "put them as flags into etcd.yaml, and move that back to /etc/kubernetes/manifests".to_owned()
            }
            Self::Rancher(product) => return product.describe_rejoin(),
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
