//! What is known of each member, from its ports, its process, its log and its disk. `inference` builds it from the
//! facts.

use std::collections::BTreeMap;

use etcdsh_base::codes;
use etcdsh_base::id::{ClusterId, UNKNOWN_CLUSTER};
use etcdsh_client::profile::SetLayout;
use etcdsh_host::ExitCause;
use etcdsh_storage::format::wal::WalMetadata;
use itertools::Itertools;

use super::data_copy::DataCopy;
use super::facts::ClusterSetup;
use super::lineage::ClusterLineage;
use super::read_host::HostDetails;
use super::small_cluster::DoubtedCluster;
use crate::view::{ClusterView, MemberFailure, MemberView};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessFact {
    Stopped,
    /// Its process manager may start a process at any time. It has none, or one that fails as the last one did.
    Restarting,
    Running,
    /// It is suspended, or it neither responds nor uses any CPU time.
    Frozen,
    Unknown,
}

/// A member of the cluster, a host in the profile that is none, or a member that the list on the disks lacks.
#[derive(Debug, Clone)]
pub struct MemberEvidence {
    /// The name of its host in the profile, or else the name or ID of the member.
    pub name: String,
    /// None if it is not in the member list.
    pub view: Option<MemberView>,
    pub peer_urls: Vec<String>,
    pub has_host: bool,
    /// True if it serves as a part of the quorum. Its database is not read then, but asked for its hash.
    pub is_serving: bool,
    pub process: ProcessFact,
    pub owner: Option<WalMetadata>,
    /// True if its data belong to a cluster that this one has replaced, in a rebuild or a restore.
    pub is_superseded: bool,
    /// True if the member list on its disk lets it form a quorum beside that of the cluster.
    pub has_own_quorum: bool,
    /// True if its data have the ID of this cluster, but come from another bootstrap with the same settings.
    pub is_other_bootstrap: bool,
    /// The peer URLs in its settings or in the profile, if the member list has others.
    pub new_peer_urls: Option<Vec<String>>,
    /// True if it was a member when the cluster was last seen, and the list on the disks lacks it. Those disks may be
    /// from before it joined.
    pub is_unlisted: bool,
    /// True if it has a database and no WAL directory, and its settings, which may name another one, are unknown.
    pub may_have_wal_elsewhere: bool,
    /// True if it does not serve, and its process has a database that was deleted.
    pub has_deleted_database: bool,
    /// None if it has no WAL, and at most an unused database. The error is the reason why it is unknown.
    pub disk: Result<Option<DataCopy>, String>,
    /// Why its last process has exited, with the words of its log.
    pub exit: Option<(ExitCause, String)>,
    pub details: HostDetails,
    /// Whether its peer port responds; none if it was not tried.
    pub peer_port: Option<Result<(), String>>,
}

/// Returns true if a server has accepted the connection, and TLS has failed. It may be serving other clients.
pub fn is_tls_failure(code: &str) -> bool {
    [
        codes::TLS_CERTIFICATE,
        codes::TLS_CLIENT_CERTIFICATE_REJECTED,
        codes::TLS_CLIENT_CERTIFICATE_REQUIRED,
        codes::TLS_EXPIRED,
        codes::TLS_NAME,
        codes::TLS_PIN,
        codes::TLS_TO_PLAIN_PORT,
        codes::TLS_UNKNOWN_AUTHORITY,
        codes::PLAIN_TO_TLS_PORT,
    ]
    .contains(&code)
}

impl MemberEvidence {
    pub fn without_host(name: String, member: Option<&MemberView>) -> Self {
        MemberEvidence {
            name,
            view: member.cloned(),
            peer_urls: member.map(|view| view.member.peer_urls.clone()).unwrap_or_default(),
            has_host: false,
            is_serving: false,
            process: ProcessFact::Unknown,
            owner: None,
            is_superseded: false,
            has_own_quorum: false,
            is_other_bootstrap: false,
            new_peer_urls: None,
            is_unlisted: false,
            may_have_wal_elsewhere: false,
            has_deleted_database: false,
            disk: Err("the profile has no host for it".to_owned()),
            exit: None,
            details: HostDetails::default(),
            peer_port: None,
        }
    }

    /// Returns the failure of a running member that may be serving clients with other certificates or another login.
    pub fn access_failure(&self) -> Option<&MemberFailure> {
        if !self.may_run() {
            return None;
        }
        let failure = self.view.as_ref()?.first_failure();
        failure.filter(|failure| is_tls_failure(failure.code) || failure.rejects_user())
    }

    pub fn copy(&self) -> Option<&DataCopy> {
        self.disk.as_ref().ok()?.as_ref()
    }

    /// Returns the disk that its host should have mounted for it, but has not.
    pub fn unmounted_disk(&self) -> Option<&etcdsh_host::UnmountedDisk> {
        self.details.unmounted.as_ref().filter(|disk| !disk.is_noauto)
    }

    pub fn may_be_member(&self) -> bool {
        self.view.is_some() || self.is_unlisted
    }

    pub fn is_voter(&self) -> bool {
        self.view.as_ref().is_some_and(|view| !view.member.is_learner)
    }

    /// Returns true if it may have a process, now or soon.
    pub fn may_run(&self) -> bool {
        self.process != ProcessFact::Stopped
    }

    /// Returns true if it was added to the cluster, and has never published its name.
    pub fn is_unstarted(&self) -> bool {
        self.view.as_ref().is_some_and(|view| !view.member.has_started())
    }

    /// Returns the cluster that its data belongs to, if that is another one.
    pub fn find_other_cluster(&self, own: ClusterId) -> Option<ClusterId> {
        self.owner.map(|owner| owner.cluster).filter(|cluster| *cluster != own || self.is_other_bootstrap)
    }
}

#[derive(Debug, Clone)]
pub struct ClusterEvidence {
    /// The member list is that of the quorum, or else the newest one on a disk.
    pub view: ClusterView,
    pub members: Vec<MemberEvidence>,
    /// Whether two members have the same data at a revision that both have, by their positions in `members`, the lower
    /// one first.
    pub comparisons: BTreeMap<(usize, usize), bool>,
    /// Why the voters that serve could not be compared with each other.
    pub comparison_failure: Option<String>,
    pub lineage: ClusterLineage,
    /// Set if the hosts are the pods of a StatefulSet.
    pub layout: Option<SetLayout>,
    pub setup: ClusterSetup,
    /// A cluster that may have been bootstrapped by mistake, so that its member list does not count.
    pub doubted: Option<DoubtedCluster>,
}

impl ClusterEvidence {
    /// Returns true if hosts have data of this cluster, and no client has written to any of them.
    pub(crate) fn is_unused(&self) -> bool {
        let mut own = self
            .members
            .iter()
            .filter(|member| member.owner.is_some_and(|owner| owner.cluster == self.view.cluster_id));
        own.clone().next().is_some() && own.all(|member| member.copy().is_some_and(DataCopy::holds_nothing))
    }

    /// Returns true if a plan for the cluster `planned` is about this one. A database without a WAL has no cluster ID,
    /// and is counted to an unused cluster once that is stopped.
    pub fn fits_plan_for(&self, planned: ClusterId) -> bool {
        planned == self.view.cluster_id || planned == UNKNOWN_CLUSTER && self.is_unused()
    }

    /// Returns whether two members have the same data; none if they were not compared.
    pub fn is_same(&self, a: usize, b: usize) -> Option<bool> {
        if a == b { Some(true) } else { self.comparisons.get(&(a.min(b), a.max(b))).copied() }
    }

    /// Returns true if several voters serve, and each pair of them was compared.
    pub fn has_compared_voters(&self) -> bool {
        let serving = self.members.iter().positions(|member| member.is_serving && member.is_voter());
        let mut pairs = serving.array_combinations().peekable();
        pairs.peek().is_some() && pairs.all(|[one, other]| self.is_same(one, other).is_some())
    }

    /// Returns the member whose log a newly restored one may not continue, although it matches: the first entries of
    /// all clusters with the same IDs are equal. A leader would apply its log to the wrong data. Only a raised revision
    /// shows that both come from one restore.
    pub(crate) fn find_log_beside_restored<'e>(&'e self, member: &'e MemberEvidence) -> Option<&'e MemberEvidence> {
        let read = |host: &'e MemberEvidence| {
            if host.find_other_cluster(self.view.cluster_id).is_some() {
                return None;
            }
            let copy = host.copy()?;
            Some((host, copy, copy.database.as_ref().ok()))
        };

        let (_, own_copy, own_database) = read(member)?;
        if !own_copy.is_newly_restored() || member.is_serving {
            return None;
        }
        let own = own_database?;

        let used = self.members.iter().filter_map(read).filter(|(_, copy, database)| {
            !copy.is_newly_restored()
                && !copy.holds_nothing()
                && (database.is_some() || copy.log.list_writes().next().is_some())
        });
        let (other, _, database) = used.max_by_key(|(.., database)| database.map(|facts| facts.revision))?;

        let first = Some(own.revision);
        let is_shared = database.is_some_and(|facts| facts.is_raised() && facts.compacted == first)
            || self.lineage.find_revision_at_creation(self.view.cluster_id) == first;
        let is_same_restore = own.is_raised() && own.compacted == first && is_shared;
        if is_same_restore { None } else { Some(other) }
    }

    /// Returns true if a member is unreachable from this host, but nothing shows that it has failed.
    pub fn is_not_reached(&self, member: &MemberEvidence) -> bool {
        member.view.as_ref().is_some_and(|own| self.view.is_not_reached(own))
    }

    pub fn find(&self, name: &str) -> Option<usize> {
        self.members.iter().position(|member| member.name == name)
    }

    /// Finds the leader with its position, if it serves.
    pub(super) fn find_leader(&self) -> Option<(usize, &MemberEvidence)> {
        let id = self.view.leader()?.member.id;
        let is_leader = |member: &MemberEvidence| member.view.as_ref().is_some_and(|own| own.member.id == id);
        self.members.iter().enumerate().find(|(_, member)| member.is_serving && is_leader(member))
    }

    /// Returns true if a host has the data and the peer URLs of a member that is listed under another name.
    pub fn is_misnamed(&self, host: &MemberEvidence) -> bool {
        let Some(listed) = host.owner.and_then(|owner| self.view.get(owner.member)) else { return false };
        let Some(observed) = self.view.hosting.find_host(&host.name) else { return false };
        listed.member.name != host.name && observed.has_peer_urls(&listed.member)
    }
}
