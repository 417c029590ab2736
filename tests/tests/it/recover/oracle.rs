//! Says from the injected faults alone whether a recovery must succeed. It shares no code with the planner.

use super::faults::{ClusterSetup, Fault, MemberFault};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expected {
    Recovery,
    Refusal,
    /// Members that were started on bad data have raced, and the outcome depends on which ones met.
    Either,
}

pub(super) fn expect_outcome(setup: ClusterSetup, faults: &[MemberFault]) -> Expected {
    let count = |kinds: &[Fault]| faults.iter().filter(|it| kinds.contains(&it.kind)).count();
    let count_started = |kind: Fault| faults.iter().filter(|it| it.kind == kind && it.is_started).count();
    let quorum = faults.len() / 2 + 1;
    let changed = count(&[Fault::ChangedValue]);
    let true_databases =
        count(&[Fault::Nothing, Fault::Killed, Fault::Restarted, Fault::Frozen, Fault::Stale, Fault::CorruptWal]);
    let mut started_stale = count_started(Fault::Stale);
    let mut started_empty = count_started(Fault::Wiped);
    let mut written_clusters = count_started(Fault::OwnCluster);
    let first = faults[0];
    let first_bootstraps = setup.is_live && matches!(first.kind, Fault::Wiped | Fault::OwnCluster);
    // Its new cluster has the ID of the old one, whose members can therefore depose it, crash it or overwrite it.
    let first_meets_others = first_bootstraps && !setup.is_restored;
    if setup.is_live {
        started_stale = count(&[Fault::Stale]);
        // Of the members that have joined, only the last has the whole cluster in its flags. Without data, the others
        // exit.
        let last_joins = faults[1..].last().is_some_and(|last| last.kind == Fault::Wiped);
        started_empty = usize::from(first_meets_others) + usize::from(last_joins);
        written_clusters = faults[1..].iter().filter(|it| it.kind == Fault::OwnCluster && it.is_started).count();
    }
    let is_first_written = first_bootstraps && first.is_started;
    match () {
        // A client has written to a cluster that a member bootstrapped.
        () if written_clusters > 0 => Expected::Refusal,
        () if is_first_written && first_meets_others && true_databases + changed > 0 => Expected::Either,
        () if is_first_written => Expected::Refusal,
        // The only member serves, and a backup replaces no quorum.
        () if faults.len() == 1 && (first.kind == Fault::OwnCluster || first_bootstraps) => Expected::Refusal,
        // An empty member may have received the true value, or may have exited.
        () if changed > 0 && started_empty > 0 => Expected::Either,
        // Without a majority, nothing shows which value is right. If no other disk has the true one, the backup has.
        () if changed > 0 && true_databases < quorum => Expected::Refusal,
        // Outdated members may serve without the writes of another disk. An empty quorum gives way only to a disk.
        () if started_stale > 0 && started_stale + started_empty >= quorum => Expected::Either,
        () if !setup.is_live && started_empty >= quorum && true_databases + changed == 0 => Expected::Either,
        () => Expected::Recovery,
    }
}
