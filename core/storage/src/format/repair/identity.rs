//! The members and the version of a cluster. The database, the `.snap` file and the WAL each have a part of them.

use std::collections::{BTreeMap, BTreeSet};

use crate::format::schema::ClusterRecords;
use crate::format::snap::SnapFile;
use crate::format::storage_error::Result;
use crate::format::v2::V2Store;
use crate::format::wal::{ConfChange, ConfChangeKind, WalScan, is_v2_write, read_cluster_version};
use crate::id::MemberId;
use crate::member::Member;
use crate::version::Version;

/// A cluster as of one entry of its log.
#[derive(Debug, Clone, Default)]
pub struct ClusterIdentity {
    /// In the order of their IDs; empty if they are unreadable.
    pub members: Vec<Member>,
    pub removed: Vec<MemberId>,
    pub version: Option<Version>,
    pub index: u64,
    pub term: u64,
    /// True if it has keys or users of the v2 API, which no database has.
    pub has_v2_data: bool,
}

impl ClusterIdentity {
    /// Finds the cluster as of the end of a WAL.
    ///
    /// # Errors
    /// The WAL cannot be read.
    pub fn find(records: &ClusterRecords, snapshot: Option<&SnapFile>, wal: &WalScan) -> Result<Self> {
        let applied = records.applied.consistent_index.unwrap_or(0);
        let stored: BTreeSet<MemberId> = records.members.iter().map(|member| member.id).collect();
        let v2 = snapshot.and_then(|snapshot| V2Store::parse(&snapshot.store).ok()).unwrap_or_default();
        let v2_index = snapshot.map_or(0, |snapshot| snapshot.index);

        // Up to 3.5, etcd takes the members from the v2 store, and those in the database may be outdated.
        let mut after = applied;
        let mut initial_members = records.members.as_slice();
        if !v2.members.is_empty() && (wal.continues(v2_index) || v2_index >= applied || stored.is_empty()) {
            after = v2_index;
            initial_members = &v2.members;
        } else if stored.is_empty() {
            after = 0;
        }
        let is_known = !initial_members.is_empty() || wal.list_gaps(0).is_empty();

        let mut members: BTreeMap<_, _> = initial_members.iter().map(|member| (member.id, member.clone())).collect();
        let mut removed: BTreeSet<MemberId> = records.removed.iter().chain(&v2.removed).copied().collect();
        let mut version = records.cluster_version.as_deref().or(v2.cluster_version.as_deref()).and_then(Version::parse);
        let mut has_v2_data = v2.user_nodes + v2.auth_nodes > 0;
        wal.for_each_entry(applied.min(v2_index), &mut |entry| {
            version = read_cluster_version(entry).or(version);
            has_v2_data |= entry.index > v2_index && is_v2_write(entry);

            let Ok(Some(change)) = entry.decode_change() else { return Ok(()) };
            let is_removal = change.kind == ConfChangeKind::Remove;
            // Without a commit, the other member may still count.
            let is_uncommitted_removal = is_removal && entry.index > wal.commit.max(applied);
            if is_known && entry.index > after && !is_uncommitted_removal {
                if is_removal {
                    removed.insert(change.member);
                }
                apply_member_change(&mut members, change, &stored);
            }
            Ok(())
        })?;

        for known in records.members.iter().filter(|member| !member.name.is_empty()) {
            if let Some(member) = members.get_mut(&known.id)
                && (member.name.is_empty() || applied >= after)
            {
                member.name.clone_from(&known.name);
                member.client_urls.clone_from(&known.client_urls);
            }
        }

        Ok(ClusterIdentity {
            removed: removed.into_iter().filter(|id| !members.contains_key(id)).collect(),
            members: members.into_values().collect(),
            // A cluster has the version 3.0 until all of its members have been seen.
            version: version.filter(|version| *version >= Version::new(3, 1, 0)),
            index: wal.end.max(applied),
            term: wal.find_term(wal.end).unwrap_or(wal.term).max(1),
            has_v2_data,
        })
    }
}

/// Applies a member change from the WAL, unless etcd rejected it. etcd validates changes when it applies them, so
/// rejected ones stay in the WAL. Source: `ValidateConfigurationChange` in etcd's `membership/cluster.go`.
pub fn apply_member_change(members: &mut BTreeMap<MemberId, Member>, change: ConfChange, stored: &BTreeSet<MemberId>) {
    let ConfChange { kind, member: id, attributes, .. } = change;
    let urls = attributes.as_ref().map(|attributes| attributes.peer_urls.clone()).unwrap_or_default();

    // The maximum number of learners is a server setting. Learners in the database were accepted.
    let adds_unknown_learner = kind == ConfChangeKind::AddLearner && !stored.contains(&id);
    for other in members.values().filter(|other| other.id != id) {
        let shares_url = other.peer_urls.iter().any(|url| urls.contains(url));
        if shares_url || (adds_unknown_learner && other.is_learner) {
            return;
        }
    }

    match (kind, members.get_mut(&id)) {
        (ConfChangeKind::Remove, _) => {
            members.remove(&id);
        }
        (ConfChangeKind::Update, Some(member)) => member.peer_urls = urls,
        // Adding an existing learner promotes it.
        (ConfChangeKind::Add, Some(member)) => member.is_learner = false,
        (ConfChangeKind::Add | ConfChangeKind::AddLearner, None) => {
            if let Some(attributes) = attributes {
                members.insert(id, attributes);
            }
        }
        _ => {}
    }
}
