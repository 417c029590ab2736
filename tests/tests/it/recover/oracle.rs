//! Says from the injected faults alone whether a recovery must succeed. It shares no code with the planner.

use super::faults::{Fault, MemberFault};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expected {
    Recovery,
    Refusal,
    /// Members that were started on bad data have raced, and the outcome depends on which ones met.
    Either,
}

pub(super) fn expect_outcome(faults: &[MemberFault]) -> Expected {
    let count = |kinds: &[Fault]| faults.iter().filter(|it| kinds.contains(&it.kind)).count();
    let count_started = |kind: Fault| faults.iter().filter(|it| it.kind == kind && it.is_started).count();
    let (quorum, changed) = (faults.len() / 2 + 1, count(&[Fault::ChangedValue]));
    let true_databases =
        count(&[Fault::Nothing, Fault::Killed, Fault::Restarted, Fault::Frozen, Fault::Stale, Fault::CorruptWal]);
    let (started_stale, started_empty) = (count_started(Fault::Stale), count_started(Fault::Wiped));
    match () {
        // A client has written to a cluster that a member bootstrapped.
        () if count_started(Fault::OwnCluster) > 0 => Expected::Refusal,
        // The only member serves, and a backup replaces no quorum.
        () if faults.len() == 1 && count(&[Fault::OwnCluster]) == 1 => Expected::Refusal,
        // An empty member may have received the true value, or may have exited.
        () if changed > 0 && started_empty > 0 => Expected::Either,
        () if changed > 0 && true_databases < quorum && changed + true_databases > 1 => Expected::Refusal,
        // Outdated members may serve without the writes of another disk. An empty quorum gives way only to a disk.
        () if started_stale > 0 && started_stale + started_empty >= quorum => Expected::Either,
        () if started_empty >= quorum && true_databases + changed == 0 => Expected::Either,
        () => Expected::Recovery,
    }
}
