//! The platforms that run etcd, and all steps and advice whose wording depends on them. Everything here is pure.

mod certificates;
mod host_access;
mod host_changes;
mod limits;
mod member_steps;
pub mod rancher;
mod recreation;
mod repairs;
mod settings;
mod supervisors;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use etcdsh_client::profile::{HostsConfig, MemberHost, ProcessManager, Profile};
pub use etcdsh_storage::kube::rancher::RancherProduct;

pub use self::host_changes::HostChange;
pub use self::limits::ResourceLimit;
pub use self::recreation::{CREATE_MISSING, ComposeService, ContainerStorage, MOVE_DATA, Recreation};
pub use self::supervisors::BootProblem;
use crate::tls_files::TlsOwner;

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

impl Platform {
    /// Returns true if `hosts` in the profile can let etcdsh stop and start the members. k3s runs etcd inside its own
    /// process.
    pub fn has_driver(self) -> bool {
        self != Self::Rancher(RancherProduct::K3s)
    }

    pub fn from_profile(profile: &Profile) -> Self {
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
            // Beside other hosts, a container gets its wording from `describe_for`.
            Some(HostsConfig::Members(hosts)) => {
                hosts.values().map(Self::from_host).min_by_key(|platform| *platform == Self::Docker).unwrap_or_default()
            }
            Some(HostsConfig::StatefulSet(_)) => Self::StatefulSet,
            None if !profile.list_containers().is_empty() => Self::Docker,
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
            ProcessManager::Container { .. } => Self::Docker,
            ProcessManager::Commands(commands) if commands.start.program().ends_with("docker") => Self::Docker,
            _ => Self::Plain,
        }
    }
}

/// Returns the names of the Docker containers, by member. They include those that discovery has found.
pub fn list_member_containers(profile: &Profile) -> BTreeMap<String, String> {
    let hosts = match &profile.hosts {
        Some(HostsConfig::Members(hosts)) => Some(hosts),
        _ => profile.read_only_hosts.as_ref().map(|hosts| &hosts.members),
    };

    let mut containers = BTreeMap::new();
    for (member, host) in hosts.into_iter().flatten() {
        if let ProcessManager::Container { name } = &host.runs {
            containers.insert(member.clone(), name.clone());
        }
    }
    containers
}
