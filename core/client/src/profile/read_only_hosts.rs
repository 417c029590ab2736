//! Hosts that only checks may use. They are kept apart from `Profile::hosts`, so that a change finds no driver for
//! them.

use std::collections::BTreeMap;

use super::{HostsConfig, MemberHost, ProcessManager, Profile};
use crate::member::Member;

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostOrigin {
    Profile,
    /// The etcd was found on this host, and there is no profile.
    Discovery,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadOnlyHosts {
    pub origin: HostOrigin,
    pub members: BTreeMap<String, MemberHost>,
    /// The members in the settings of a discovered etcd. They have no IDs.
    pub initial_members: Vec<Member>,
}

impl Profile {
    /// Sets the hosts from the settings.
    pub(super) fn with_hosts(mut self, hosts: Option<HostsConfig>) -> Self {
        match hosts {
            Some(HostsConfig::Members(members)) if members.values().any(is_k3s) => {
                self.read_only_hosts =
                    Some(ReadOnlyHosts { origin: HostOrigin::Profile, members, initial_members: Vec::new() });
            }
            hosts => self.hosts = hosts,
        }
        self
    }

    /// Returns the profile for a check, in which the read-only hosts have drivers.
    #[must_use]
    pub fn enable_read_only_hosts(mut self) -> Self {
        if let Some(read_only) = &self.read_only_hosts {
            self.hosts = Some(HostsConfig::Members(read_only.members.clone()));
        }
        self
    }

    /// Returns true if a change with these settings can stop and start members.
    pub fn can_control_hosts(&self) -> bool {
        self.hosts.is_some() && self.read_only_hosts.is_none()
    }

    pub fn has_discovered_host(&self) -> bool {
        self.read_only_hosts.as_ref().is_some_and(|hosts| hosts.origin == HostOrigin::Discovery)
    }

    /// Returns the `peer_urls` that are written under `hosts`, by member.
    pub fn list_peer_urls(&self) -> BTreeMap<String, Vec<String>> {
        let hosts: Vec<_> = match (&self.hosts, &self.read_only_hosts) {
            _ if self.has_discovered_host() => Vec::new(),
            (Some(HostsConfig::Members(members)), _) | (_, Some(ReadOnlyHosts { members, .. })) => {
                members.iter().map(|(name, host)| (name, &host.peer_urls)).collect()
            }
            (Some(HostsConfig::StatefulSet(set)), _) => {
                set.members.iter().map(|(name, pod)| (name, &pod.peer_urls)).collect()
            }
            _ => Vec::new(),
        };
        hosts.into_iter().filter_map(|(name, urls)| Some((name.clone(), urls.clone()?))).collect()
    }

    pub fn has_k3s_hosts(&self) -> bool {
        self.read_only_hosts.as_ref().is_some_and(|hosts| hosts.members.values().any(is_k3s))
    }
}

fn is_k3s(host: &MemberHost) -> bool {
    matches!(host.runs, ProcessManager::K3s { .. })
}
