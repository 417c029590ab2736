//! Infers from all copies together which history each one belongs to, and which of its entries count. Everything here
//! is pure.

use etcdsh_storage::format::wal::{ConfChangeKind, RaftLog};

use super::data_copy::DataCopy;
use super::evidence::{ClusterEvidence, MemberEvidence};
use super::facts::RecoveryFacts;

/// Returns the copy of a member as it counts, if a rule finds that this differs from what the earlier rules have left.
type HistoryRule = fn(&RecoveryFacts, &ClusterEvidence, usize, &DataCopy) -> Option<DataCopy>;

/// Each rule sees the results of those before it, for all members.
const RULES: [HistoryRule; 4] = [separate_from_quorum, accept_tail_of_side, ignore_replaced_tail, separate_restored];

pub(super) fn infer_histories(facts: &RecoveryFacts, mut evidence: ClusterEvidence) -> ClusterEvidence {
    for rule in RULES {
        let members = evidence.members.iter().enumerate();
        let inferred: Vec<_> = members.map(|(at, member)| rule(facts, &evidence, at, member.copy()?)).collect();
        for (member, copy) in evidence.members.iter_mut().zip(inferred) {
            if copy.is_some() {
                member.disk = Ok(copy);
            }
        }
    }
    evidence
}

fn to_other_history(copy: &DataCopy) -> DataCopy {
    DataCopy { is_other_history: true, ..copy.clone() }
}

/// Members that have lost their data can form a quorum with the same IDs. Its log may have no index in common with that
/// of an old disk.
fn separate_from_quorum(facts: &RecoveryFacts, all: &ClusterEvidence, at: usize, copy: &DataCopy) -> Option<DataCopy> {
    let serving = all.members.iter().position(|member| member.is_serving && member.is_voter())?;
    let member = all.members.get(at)?;
    if member.is_serving
        || all.is_same(serving, at) == Some(true)
        || member.find_other_cluster(all.view.cluster_id).is_some()
    {
        return None;
    }

    let database = copy.database.as_ref().ok()?;
    // An entry adds at most one revision, so only a restore can have raised it that far above that of the quorum.
    let is_raised = all
        .view
        .newest_revision()
        .is_some_and(|own| own.0 > 0 && database.revision.0 - own.0 > database.applied.cast_signed());
    (is_raised || facts.probes.lacking_keys.contains(&member.name)).then(|| to_other_history(copy))
}

/// If there were two quorums, the last writes of each count as committed. No leader of the one has decided about those
/// of the other.
fn accept_tail_of_side(_: &RecoveryFacts, all: &ClusterEvidence, at: usize, copy: &DataCopy) -> Option<DataCopy> {
    let last_write = copy.log.list_writes().next().filter(|index| *index > copy.log.commit)?;
    if all.members.get(at)?.is_serving || !all.has_two_sides() || all.has_later_leader(copy) {
        return None;
    }
    Some(DataCopy { log: RaftLog { commit: last_write, ..copy.log.clone() }, ..copy.clone() })
}

/// A database of etcd 3.4 has no term, so only its puts show that a later leader has replaced the last entries of a
/// deposed one.
fn ignore_replaced_tail(facts: &RecoveryFacts, all: &ClusterEvidence, at: usize, copy: &DataCopy) -> Option<DataCopy> {
    if !facts.probes.lacking_put.contains_key(&all.members.get(at)?.name) {
        return None;
    }

    let mut committed = copy.clone();
    committed.log.truncate(copy.committed());
    Some(committed)
}

/// The operator may have meant to keep a newly restored member, if it may have other data than the used ones, or if
/// such members could form a quorum. Any other one is replaced.
fn separate_restored(_: &RecoveryFacts, all: &ClusterEvidence, at: usize, copy: &DataCopy) -> Option<DataCopy> {
    let used = all.find_log_beside_restored(all.members.get(at)?)?;
    let restored = all.members.iter().filter(|member| all.find_log_beside_restored(member).is_some()).count();
    let own = copy.database.as_ref().ok().map(|database| database.revision);
    let other = used.copy()?.database.as_ref().ok().map(|database| database.revision);

    // Users and leases have no revision.
    let may_differ_unseen = own == other && !used.is_serving;
    let is_meant = restored >= all.view.quorum_size()
        || own > other
        || may_differ_unseen
        || all.is_same(at, all.find(&used.name)?) == Some(false);
    is_meant.then(|| to_other_history(copy))
}

/// Returns true if `--force-new-cluster` has removed a member in one log, where the other log has another entry.
fn is_forced_apart(own: &RaftLog, other: &RaftLog) -> bool {
    let mut forced =
        own.changes.iter().filter(|(_, change)| change.kind == ConfChangeKind::Remove && change.request == 0);
    forced.any(|change| other.get(change.0).is_some() && !other.changes.contains(change))
}

impl ClusterEvidence {
    /// Returns true if the disks are not those of one Raft group: they allow two quorums, or show that there were two.
    fn has_two_sides(&self) -> bool {
        let own = self.members.iter().filter(|member| member.find_other_cluster(self.view.cluster_id).is_none());
        let copies: Vec<_> = own.filter_map(MemberEvidence::copy).filter(|copy| !copy.holds_nothing()).collect();
        let is_apart = |a: &DataCopy, b: &DataCopy| {
            let is_forced = is_forced_apart(&a.log, &b.log) || is_forced_apart(&b.log, &a.log);
            is_forced || (a.contradicts(b) && b.contradicts(a))
        };
        self.members.iter().any(|member| member.has_own_quorum)
            || copies.iter().enumerate().any(|(at, a)| copies.iter().skip(at + 1).any(|b| is_apart(a, b)))
    }

    /// Returns true if a later leader has continued the committed entries of a copy. It has every write that they have
    /// acknowledged.
    fn has_later_leader(&self, own: &DataCopy) -> bool {
        let (own_term, _) = own.position();
        let members = self.members.iter().filter(|member| member.find_other_cluster(self.view.cluster_id).is_none());
        members.filter_map(MemberEvidence::copy).any(|copy| {
            let (term, index) = copy.position();
            term > own_term && index >= own.committed()
                && !copy.contradicts(own)
                && !is_forced_apart(&copy.log, &own.log)
                // A database alone shows neither of the two.
                && copy.database.is_ok()
                && copy.lone_database().is_none()
        })
    }
}
