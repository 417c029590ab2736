//! Clients that burden the cluster: large reads, hot keys, and leaked watchers or leases.

mod hot_keys;
mod large_reads;
mod leaks;
mod main_load;
pub(super) mod readers;

use etcdsh_base::units::ByteSize;
use etcdsh_host::logs::summary::SlowRequests;

use self::hot_keys::{check_hot_keys, explain_growth};
use self::large_reads::{check_logged_reads, check_reads};
use self::leaks::{check_leases, check_watchers};
use self::main_load::explain_cpu_use;
use crate::diagnosis::facts::{ClusterFacts, MemberFacts, to_integer};
use crate::diagnosis::finding::{ClusterFinding, FindingCode, finding_codes};

finding_codes! {
    235 KEYS_HOT,
    263 READS_LARGE,
    365 MANY_WATCHERS_OR_LEASES,
}

/// Bytes that a revision takes besides its key and value.
const REVISION_OVERHEAD: f64 = 64.0;

pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (member, known) in facts.each_member() {
        let reads = check_reads(facts, member, known).or_else(|| check_logged_reads(facts, member, known));
        let findings = [reads, check_watchers(facts, member, known)];
        found.extend(findings.into_iter().flatten().map(|finding| finding.for_member(member)));
    }

    found.extend(check_leases(facts));
    found.extend(check_hot_keys(facts));
    explain_growth(facts, found);
    explain_cpu_use(facts, found);
}

fn format_rate(bytes: f64) -> String {
    format!("{}/s", ByteSize(to_integer(bytes)))
}

/// Lists the kinds of slow requests that a member has logged lately, the heaviest first.
pub(super) fn list_current_requests<'f>(facts: &ClusterFacts, known: &'f MemberFacts) -> Vec<&'f SlowRequests> {
    let all = known.log_summary().into_iter().flat_map(|log| &log.requests);
    all.filter(|requests| requests.is_current(facts.now)).collect()
}

/// Returns whether requests were slow because they waited for Raft.
pub(super) fn is_victim(requests: &SlowRequests) -> bool {
    requests.raft_wait.is_some_and(|share| share >= 0.5)
}
