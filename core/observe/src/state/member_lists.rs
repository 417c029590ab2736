//! The member lists on the disks. Raft counts votes by a member's own list, so a disk from before the cluster grew, or
//! one that ran with `--force-new-cluster`, can elect a second leader under the same cluster ID. Everything here is
//! pure.
//!
//! # Two quorums
//!
//! Disks are *apart* from a list of voters if both sides can elect a leader without the other: the disks with one list
//! are a majority of that list, and the remaining voters are a majority of theirs. With the voters `a b c d e`:
//!
//! | disks | their own list | majority of it | remaining voters | apart |
//! | --- | --- | --- | --- | --- |
//! | `a` | `a`, after `--force-new-cluster` | yes, 1 of 1 | 4 of 5 | yes |
//! | `a b` | `a b c`, from before the cluster grew | yes, 2 of 3 | 3 of 5 | yes |
//! | `a` | `a b c`, from before the cluster grew | no, 1 of 3 | 4 of 5 | no, it is only behind |
//! | `a b c` | `a b c d`, from before `e` joined | yes, 3 of 4 | 2 of 5 | no, the others need them |
//!
//! Members that are apart get `has_own_quorum`, and are not started with their data beside the others.
//!
//! # Which list counts
//!
//! If no quorum confirms a list, it is that of the newest disk: one with data, and among those the highest index. If
//! other disks are apart from it, the indexes of the two sides say nothing about each other, and these questions decide,
//! in this order:
//!
//! 1. Does the list have the member that the operator has chosen with `--source`?
//! 2. Does its disk hold any data?
//! 3. Does it have more voters?
//! 4. Is it the source's own list?
//! 5. Does its disk have the higher index?
//!
//! For example, `a` ran with `--force-new-cluster`, and has the list `a` at index 900. `b` and `c` have `a b c` at
//! index 500, and are apart from it. `a b c` counts because it has more voters, and `a` gets `has_own_quorum`. With
//! `--source a`, the list is the same, because both have `a`: the source chooses the data, and removes no member.
//!
//! One exception: a source without a WAL keeps its own list if the chosen one lacks its ID, and has never lost a member.
//! The source was then not removed, but may be of another cluster, whose indexes cannot be compared.

use std::collections::{BTreeMap, BTreeSet};

use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::member::Member;
use etcdsh_storage::format::wal::{ConfChangeKind, WalMetadata};
use etcdsh_storage::restore::NewCluster;

use super::data_copy::DataCopy;
use super::evidence::{ClusterEvidence, MemberEvidence};
use crate::view::ClusterView;

type Voters = BTreeSet<MemberId>;

/// Returns the members that a copy knows: those in its database, with the committed changes in its log.
pub(super) fn list_members_of(copy: &DataCopy) -> Vec<Member> {
    let (mut members, applied) = match &copy.database {
        Ok(database) => (database.members.clone(), database.applied),
        Err(_) => (Vec::new(), 0),
    };

    for (_, change) in copy.log.changes.iter().filter(|(index, _)| (applied + 1..=copy.log.commit).contains(index)) {
        let known = members.iter_mut().find(|member| member.id == change.member);
        match (change.kind, known, &change.attributes) {
            (ConfChangeKind::Remove, ..) => members.retain(|member| member.id != change.member),
            (ConfChangeKind::Add, Some(known), _) => known.is_learner = false,
            (ConfChangeKind::Update, Some(known), Some(new)) => known.peer_urls.clone_from(&new.peer_urls),
            (ConfChangeKind::Add | ConfChangeKind::AddLearner, None, Some(new)) => members.push(new.clone()),
            _ => {}
        }
    }
    members
}

fn list_voters<'m>(members: impl IntoIterator<Item = &'m Member>) -> Voters {
    members.into_iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
}

/// Gives an owner to each database that is shown to be of another cluster than the observed one. Only the start of a
/// WAL has the cluster ID, but a rebuild or a restore changes all member IDs too.
///
/// So a database without a WAL is of another cluster if it lists members, and none of them is known as a member of this
/// one. Without any known member of this cluster, nothing is concluded.
pub(super) fn infer_other_owners(members: &mut [MemberEvidence], view: &ClusterView) {
    let list = |member: &MemberEvidence| member.copy().map(list_members_of).unwrap_or_default();

    let mut known: BTreeMap<MemberId, ClusterId> = BTreeMap::new();
    if view.confirmed {
        known.extend(view.members.iter().map(|listed| (listed.member.id, view.cluster_id)));
    }
    for member in members.iter() {
        let stored = list(member);
        let cluster = match member.owner {
            Some(owner) => owner.cluster,
            None if NewCluster::compute_id(&stored) == view.cluster_id => view.cluster_id,
            None => continue,
        };
        for id in stored.iter().map(|listed| listed.id).chain(member.owner.map(|owner| owner.member)) {
            // Some restores leave the old members in the database.
            if cluster == view.cluster_id {
                known.insert(id, cluster);
            } else {
                known.entry(id).or_insert(cluster);
            }
        }
    }

    if !known.values().any(|cluster| *cluster == view.cluster_id) {
        return;
    }

    for member in members.iter_mut().filter(|member| member.owner.is_none()) {
        let stored = list(member);
        let clusters = || stored.iter().filter_map(|listed| known.get(&listed.id).copied());
        if !stored.is_empty() && clusters().all(|cluster| cluster != view.cluster_id) {
            let id = stored.iter().find(|listed| listed.name == member.name).map_or(MemberId(0), |listed| listed.id);
            let cluster = clusters().next().unwrap_or_else(|| NewCluster::compute_id(&stored));
            member.owner = Some(WalMetadata { member: id, cluster });
        }
    }
}

/// The disk of a member of this cluster that has a valid database.
struct StoredList<'e> {
    at: usize,
    owner: Option<MemberId>,
    copy: &'e DataCopy,
    members: Vec<Member>,
}

fn read_lists(members: &[MemberEvidence], cluster: ClusterId) -> Vec<StoredList<'_>> {
    let own = members.iter().enumerate().filter(|(_, member)| member.find_other_cluster(cluster).is_none());
    let lists = own.filter_map(|(at, member)| {
        let copy = member.copy().filter(|copy| copy.database.is_ok())?;
        Some(StoredList { at, owner: member.owner.map(|owner| owner.member), copy, members: list_members_of(copy) })
    });
    lists.collect()
}

/// Selects the disks that form a majority of their own list, while the remaining `voters` are a majority too. Raft's
/// membership changes never lead to that.
fn select_apart<'l, 'e>(lists: &'l [StoredList<'e>], voters: &Voters) -> Vec<&'l StoredList<'e>> {
    let is_apart = |list: &&StoredList<'_>| {
        let own = list_voters(&list.members);
        let like = lists.iter().filter(|other| list_voters(&other.members) == own);
        let group: Voters = like.filter_map(|other| other.owner).filter(|id| own.contains(id)).collect();
        list.owner.is_some_and(|id| group.contains(&id))
            && group.len() * 2 > own.len()
            && voters.difference(&group).count() * 2 > voters.len()
    };
    lists.iter().filter(is_apart).collect()
}

/// Returns the member list that counts, by the questions at the top of this file. `name` is the source.
pub(super) fn choose_member_list(
    members: &[MemberEvidence],
    cluster: ClusterId,
    name: Option<&str>,
) -> Option<Vec<Member>> {
    let lists = read_lists(members, cluster);
    let newest = lists.iter().max_by_key(|list| (!list.copy.holds_nothing(), list.copy.position().1))?;
    let source = lists.iter().find(|list| members.get(list.at).map(|member| &*member.name) == name);

    let rank = |list: &&StoredList<'_>| {
        let voters = list_voters(&list.members);
        let has_source = source.and_then(|source| source.owner).is_some_and(|id| voters.contains(&id));
        let is_of_source = source.is_some_and(|source| list_voters(&source.members) == voters);
        (has_source, !list.copy.holds_nothing(), voters.len(), is_of_source, list.copy.position().1)
    };
    let chosen = select_apart(&lists, &list_voters(&newest.members)).into_iter().chain([newest]).max_by_key(rank)?;

    let is_left_out = |source: &&StoredList<'_>| {
        let own = source.members.iter().find(|listed| Some(&*listed.name) == name);
        source.owner.is_none()
            && chosen.copy.list_removed().is_empty()
            && own.is_some_and(|own| chosen.members.iter().all(|listed| listed.id != own.id))
    };
    let list = source.filter(is_left_out).unwrap_or(chosen);
    if list.members.is_empty() { None } else { Some(list.members.clone()) }
}

impl ClusterEvidence {
    /// Marks or adds the members that were `seen`, if a list that no quorum has confirmed lacks them, and no WAL has
    /// their removal.
    pub(super) fn add_unlisted_members(&mut self, mut seen: Vec<Member>) {
        let is_from_disks = !self.view.confirmed && self.members.iter().any(|member| member.has_host);
        if !is_from_disks {
            return;
        }

        let logs = self.members.iter().filter_map(MemberEvidence::copy).flat_map(|copy| &copy.log.changes);
        // `--force-new-cluster` removes members without a request, and they can go on.
        let removed: Vec<_> =
            logs.filter(|(_, change)| change.kind == ConfChangeKind::Remove && change.request != 0).collect();
        seen.retain(|member| {
            member.has_started()
                && self.view.get(member.id).is_none()
                && removed.iter().all(|(_, change)| change.member != member.id)
        });

        for Member { name, peer_urls, .. } in seen {
            if self.find(&name).is_none() {
                self.members.push(MemberEvidence::without_host(name.clone(), None));
            }
            if let Some(known) = self.members.iter_mut().find(|member| member.name == name && member.view.is_none()) {
                known.is_unlisted = true;
                if known.peer_urls.is_empty() {
                    known.peer_urls = peer_urls;
                }
            }
        }
    }

    /// Marks the members that could form a second quorum.
    pub(super) fn mark_own_quorums(&mut self) {
        let lists = read_lists(&self.members, self.view.cluster_id);
        let voters = self.view.members.iter();
        let apart = select_apart(&lists, &list_voters(voters.map(|view| &view.member)));
        let apart: Vec<_> = apart.iter().map(|list| list.at).collect();

        for (at, member) in self.members.iter_mut().enumerate() {
            member.has_own_quorum = apart.contains(&at);
        }
    }
}
