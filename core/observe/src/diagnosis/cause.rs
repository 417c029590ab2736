//! Why a cluster is slow. One fault shows in several findings, so each says how well it explains the others.

use std::cmp::Reverse;

use etcdsh_base::severity::Severity;

use super::finding::ClusterFinding;

/// The kinds of causes. An earlier one can produce the signs of a later one, or rests on better evidence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CauseKind {
    SlowDisk,
    LargeReads,
    CpuLimit,
    StallsWithElections,
    Flapping,
    PeerLatency,
    HotKeys,
    Stalls,
    LoggedReads,
    Leak,
    Memory,
    CostlyRequests,
    CpuShortage,
    UnevenDisk,
    Growth,
    /// Signs whose cause is unknown.
    SlowRequests,
    Elections,
    /// Stalls that are over.
    EarlierStalls,
}

#[derive(Debug, Clone, PartialEq)]
pub struct SlowdownCause {
    pub(crate) kind: CauseKind,
    /// The rest of a sentence that begins with the name of the cluster. It names the culprit, and should fit one line.
    pub summary: String,
}

/// Finds the warning or error that best explains why the cluster is slow, unstable or growing.
pub fn find_main_cause(findings: &[ClusterFinding]) -> Option<(&ClusterFinding, &SlowdownCause)> {
    let problems = findings.iter().filter(|found| found.severity != Severity::Info);
    let causes = problems.filter_map(|found| Some((found, found.cause.as_ref()?)));
    causes.min_by_key(|(found, cause)| (cause.kind, Reverse(found.severity)))
}
