//! Which clusters have replaced which, as the state directory has recorded it. Everything here is pure.

use std::collections::{BTreeMap, BTreeSet};

use etcdsh_base::id::{ClusterId, Revision};
use etcdsh_base::units::UtcTimestamp;
use serde::{Deserialize, Serialize};

use super::data_copy::DataCopy;
use super::evidence::{ClusterEvidence, MemberEvidence};
use crate::view::ClusterView;

/// The number of revisions that a restore adds by default.
pub const DEFAULT_REVISION_BUMP: i64 = 1_000_000_000;
/// The smallest step between two revisions that counts as the revision bump of a restore.
pub const MIN_REVISION_BUMP: i64 = 1_000_000;

/// Returns true if a cluster has its revision from a restore, and not from its own writes. A Raft entry adds at most
/// one revision, and a restore counts the entries from 1 again. The revision alone tells nothing, because a busy
/// cluster passes any limit.
pub fn is_revision_raised(revision: Revision, raft_index: u64) -> bool {
    revision.0.saturating_sub_unsigned(raft_index) >= MIN_REVISION_BUMP
}

/// The peer URLs of members that were declared lost, by name.
pub type LostMembers = BTreeMap<String, Vec<String>>;

/// A cluster that takes the place of another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    pub cluster: ClusterId,
    pub members: Vec<String>,
    /// Its first revision, if that was raised above those of the old cluster.
    pub revision: Option<Revision>,
    /// True if it is the older cluster, and a recovery has only begun to go back to it.
    pub is_unfinished_return: bool,
}

impl Successor {
    /// Returns true if a copy with the old cluster ID may be from after this cluster. A restore with etcdutl brings
    /// that ID back.
    pub fn precedes(&self, copy: &DataCopy) -> bool {
        let Some(first) = self.revision else { return false };
        copy.database.as_ref().is_ok_and(|database| database.revision >= first)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RebuildRecord {
    pub form: u32,
    /// Set if a rebuild or a restore has created the cluster.
    pub first_revision: Option<Revision>,
    /// Set until a recovery has reported that rebuild.
    pub lost: Option<LostMembers>,
    pub successors: Vec<Successor>,
    /// Each `--source` that a rebuild on the way to this cluster has left out, with the cluster that its disk had.
    #[serde(default)]
    pub outside_sources: BTreeMap<String, Option<ClusterId>>,
    /// The last time at which `--source` has kept the data of this cluster, although backups had other writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_at: Option<i64>,
}

/// The records of the clusters that the hosts have, and of all that have followed them.
#[derive(Debug, Clone, Default)]
pub struct ClusterLineage {
    pub records: BTreeMap<ClusterId, RebuildRecord>,
    /// The clusters that were restored from each one, directly or not.
    pub descendants: BTreeMap<ClusterId, Vec<ClusterId>>,
    /// The clusters that are known to have run.
    pub started: BTreeSet<ClusterId>,
    /// The clusters whose ID restores with one token have given to different data.
    pub reused: BTreeSet<ClusterId>,
    /// Why a record cannot be read. Its cluster may have been replaced.
    pub problem: Option<String>,
}

impl ClusterLineage {
    /// Returns true if a cluster is `origin`, or was restored from it.
    pub fn descends_from(&self, cluster: ClusterId, origin: ClusterId) -> bool {
        cluster == origin || self.descendants.get(&origin).is_some_and(|all| all.contains(&cluster))
    }

    /// Returns true if the operator has kept the data of a cluster, after a backup or a sample of this time had other
    /// writes.
    pub fn was_kept_since(&self, cluster: ClusterId, time: UtcTimestamp) -> bool {
        self.records.get(&cluster).is_some_and(|record| record.kept_at >= Some(time.0))
    }

    pub fn is_rebuilt(&self, cluster: ClusterId) -> bool {
        self.records.get(&cluster).is_some_and(|record| record.first_revision.is_some())
    }

    /// Returns the revision that a rebuild or a restore has created a cluster with.
    pub(crate) fn find_revision_at_creation(&self, cluster: ClusterId) -> Option<Revision> {
        if self.reused.contains(&cluster) { None } else { self.records.get(&cluster)?.first_revision }
    }

    /// Returns the lost members of a cluster whose rebuild is unfinished, except those whose name or address a member
    /// has by now.
    pub fn find_unfinished_rebuild(&self, view: &ClusterView) -> Option<LostMembers> {
        let mut lost = self.records.get(&view.cluster_id)?.lost.clone()?;
        for member in view.members.iter().map(|listed| &listed.member) {
            lost.retain(|name, urls| member.name != *name && !member.peer_urls.iter().any(|url| urls.contains(url)));
        }
        Some(lost)
    }

    /// Returns the newest cluster that has replaced one, directly or not, and whether it has run. Those that have run
    /// come first.
    pub fn find_successor(&self, cluster: ClusterId) -> Option<(Successor, bool)> {
        let find_next = |old| {
            let successors = self.records.get(&old)?.successors.iter();
            successors
                .map(|next| (next.clone(), self.started.contains(&next.cluster)))
                .max_by_key(|(_, has_run)| *has_run)
        };

        let (mut newest, mut has_run) = find_next(cluster)?;
        let mut seen = vec![cluster];
        while let Some((next, true)) = find_next(newest.cluster)
            && !seen.contains(&next.cluster)
            && !next.is_unfinished_return
        {
            seen.push(newest.cluster);
            newest = Successor { revision: newest.revision, ..next };
            has_run = true;
        }
        Some((newest, has_run))
    }
}

impl ClusterEvidence {
    /// Finds the cluster that has replaced the serving one on its hosts. A restore with etcdutl can give later data the
    /// old ID again.
    pub fn find_successor_of_serving(&self) -> Option<Successor> {
        let (successor, has_run) = self.lineage.find_successor(self.view.cluster_id)?;
        let has_its_hosts =
            self.members.iter().any(|member| member.has_host && successor.members.contains(&member.name));
        let is_later = self
            .members
            .iter()
            .any(|member| member.is_serving && member.copy().is_some_and(|copy| successor.precedes(copy)));
        (has_run && has_its_hosts && !is_later).then_some(successor)
    }

    /// Finds a cluster that was built from the data that a host outside it still has, and that may have received writes
    /// since.
    pub fn find_built_from(&self, source: &str) -> Option<ClusterId> {
        let on_disk = self.members.get(self.find(source)?)?.owner.map(|owner| owner.cluster);
        let has_run = |member: &&MemberEvidence| {
            member.is_serving || member.copy().is_some_and(|copy| copy.database.is_ok() && !copy.is_newly_restored())
        };

        let mut clusters = self.members.iter().filter(has_run).filter_map(|member| Some(member.owner?.cluster));
        clusters.find(|id| {
            self.lineage.records.get(id).is_some_and(|record| record.outside_sources.get(source) == Some(&on_disk))
        })
    }
}
