//! The members' hosts in a view.

use etcdsh_base::id::MemberId;
use etcdsh_base::member::Member;
use etcdsh_host::{DataOwner, HostProcessState, HostView};

use super::same_urls;

/// The access to the members' hosts.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostAccess {
    #[default]
    None,
    /// The caller's closure. The state of the hosts is unknown.
    Closure,
    /// The drivers in the profile, for some or all members.
    Drivers(Vec<HostObservation>),
}

/// The observed state of a member's host.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct HostObservation {
    /// The process and its data.
    pub view: HostView,
    /// The member's peer URLs, if the host knows them.
    pub peer_urls: Option<Vec<String>>,
    /// The description of the host, for messages.
    pub about: String,
    /// True if the host cannot pass start settings, so that a new member gets a join WAL.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joins_by_wal: bool,
    /// True if the host responds, but lacks the unit, the manifest or the program of etcd.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_etcd: bool,
}

impl HostObservation {
    pub fn has_peer_urls(&self, member: &Member) -> bool {
        self.peer_urls.as_ref().is_some_and(|urls| same_urls(urls, &member.peer_urls))
    }
}

impl HostAccess {
    /// Returns the observed host of a member.
    pub fn find_host(&self, name: &str) -> Option<&HostObservation> {
        match self {
            HostAccess::Drivers(hosts) => hosts.iter().find(|host| host.view.name == name),
            HostAccess::None | HostAccess::Closure => None,
        }
    }

    /// Returns whether the state of a member's process is known, if a driver reports it.
    pub fn knows_process(&self, name: &str) -> bool {
        self.find_host(name).is_none_or(|host| host.view.process != HostProcessState::Unknown)
    }

    pub fn joins_by_wal(&self, name: &str) -> bool {
        self.find_host(name).is_some_and(|host| host.joins_by_wal)
    }

    /// Returns whether a host can only start a member with its WAL, and is not seen to have that.
    pub fn lacks_join_wal(&self, name: &str, id: MemberId) -> bool {
        let is_own = |data: &DataOwner| matches!(data, DataOwner::Member { member, .. } if *member == id);
        self.find_host(name).is_some_and(|host| host.joins_by_wal && !is_own(&host.view.data))
    }

    /// Returns whether a member can be started and stopped.
    pub fn can_control(&self, name: &str) -> bool {
        *self == HostAccess::Closure || self.find_host(name).is_some()
    }
}
