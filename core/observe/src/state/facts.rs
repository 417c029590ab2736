//! Everything that was read about a cluster, as plain data. `inference` draws conclusions from it, and changes none of
//! it.

use std::collections::{BTreeMap, BTreeSet};

use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::member::Member;
use etcdsh_base::units::quote_argument;
use etcdsh_client::profile::SetLayout;
use etcdsh_host::platform::{Platform, list_member_containers};

use super::evidence::MemberEvidence;
use super::lineage::ClusterLineage;
use crate::call::context::CallContext;
use crate::view::{ClusterView, HostObservation};

#[derive(Debug, Clone)]
pub struct RecoveryFacts {
    /// The cluster as its client ports show it.
    pub view: ClusterView,
    pub hosts: Vec<HostFacts>,
    pub profile: ProfileFacts,
    pub lineage: ClusterLineage,
    /// Whether the listed peer URLs respond, of the members that have no host, or run on one with other URLs.
    pub peer_ports: BTreeMap<MemberId, Result<(), String>>,
    pub probes: DataProbes,
}

#[derive(Debug, Clone)]
pub struct HostFacts {
    pub observed: HostObservation,
    /// The peer URLs in the settings of its etcd, if they were needed and could be read.
    pub configured_urls: Option<Vec<String>>,
    /// Its process, its log and its disk, before it is matched with a member.
    pub reading: MemberEvidence,
}

/// What the profile, and earlier calls with it, say the cluster should be.
#[derive(Debug, Clone, Default)]
pub struct ProfileFacts {
    /// The number of endpoints.
    pub endpoints: usize,
    /// Its `cluster_id`.
    pub pinned: Option<ClusterId>,
    pub is_tls: bool,
    /// The replicas and the claims of its StatefulSet.
    pub layout: Option<SetLayout>,
    pub setup: ClusterSetup,
    /// The last member list that was seen at the endpoints.
    pub last_members: Vec<Member>,
    /// The members of that list and of earlier ones.
    pub all_members: Vec<Member>,
    /// The members in the settings of a discovered etcd.
    pub initial_members: Vec<Member>,
    /// True if a backup of the cluster shows further members. It is read only if the cluster has few of the hosts.
    pub has_larger_backup: bool,
}

/// What printed steps have to fit.
#[derive(Debug, Clone, Default)]
pub struct ClusterSetup {
    pub platform: Platform,
    /// The Docker containers, by member.
    pub containers: BTreeMap<String, String>,
    /// The `profile init` that writes its hosts; none if they were written by hand.
    pub init_command: Option<String>,
    /// True if the profile names no backup location.
    pub lacks_backups: bool,
    /// True if an earlier call has seen a cluster at its endpoints.
    pub has_history: bool,
}

impl ClusterSetup {
    /// `readable` names the hosts from which `profile init` can begin.
    pub fn of_call(ctx: &CallContext<'_>, readable: &[&str]) -> Self {
        let Ok(profile) = ctx.require_settings() else { return Self::default() };

        // A profile is replaced only by its name, and with `--force`.
        let init_command = match &profile.name {
            None => Some("profile init".to_owned()),
            Some(_) if profile.hosts.is_some() => profile.format_init_command(readable),
            Some(name) => Some(format!("profile init {} --force", quote_argument(name))),
        };
        ClusterSetup {
            platform: ctx.platform(),
            containers: list_member_containers(profile),
            init_command,
            lacks_backups: profile.backups.is_none(),
            has_history: ctx.require_cluster().is_ok_and(|cluster| cluster.remembered_members().is_some()),
        }
    }

    /// Words a step on the host of one member.
    pub fn describe_for<T: Into<String>>(&self, member: &str, step: fn(Platform) -> T) -> String {
        self.platform.describe_for(self.containers.get(member).map(String::as_str), step)
    }
}

/// What comparisons of the data have shown, by the names of the members.
#[derive(Debug, Clone, Default)]
pub struct DataProbes {
    /// Whether two members have the same data at a revision that both have.
    pub same: BTreeMap<[String; 2], bool>,
    /// The disks that lack keys which the quorum has created before their revision.
    pub lacking_keys: BTreeSet<String>,
    /// The members whose uncommitted entries lack a put that another database has at those indexes, or the error of
    /// that search.
    pub lacking_put: BTreeMap<String, Result<(), String>>,
    /// The corruption that the snapshot of a serving member has shown.
    pub corrupt: BTreeMap<String, String>,
    /// Why the voters that serve could not be compared with each other.
    pub failure: Option<String>,
}

impl DataProbes {
    pub fn set_same(&mut self, one: &str, other: &str, is_same: bool) {
        self.same.insert([one.min(other).to_owned(), one.max(other).to_owned()], is_same);
    }

    pub(super) fn is_same(&self, one: &str, other: &str) -> Option<bool> {
        self.same.get(&[one.min(other).to_owned(), one.max(other).to_owned()]).copied()
    }
}
