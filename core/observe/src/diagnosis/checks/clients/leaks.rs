//! Watchers and leases that clients create, and never end.

use etcdsh_base::severity::Severity::{Info, Warning};

use crate::diagnosis::cause::CauseKind;
use crate::diagnosis::checks::load::find_lasting_value;
use crate::diagnosis::facts::{ClusterFacts, MemberFacts, to_integer};
use crate::diagnosis::finding::{ClusterFinding, FindingCode};
use crate::diagnosis::metrics::{LEASES_GRANTED, LEASES_REVOKED, MemberMetrics};
use crate::view::MemberView;

/// Number of watchers on a member, or of leases, from which they may be leaked.
const MANY: i64 = 10_000;
/// New watchers or leases per second that suggest a leak.
const LEAK_RATE: f64 = 20.0;
const MAX_WATCHERS_PER_CONNECTION: f64 = 50.0;
const MAX_WATCHERS_PER_STREAM: f64 = 1_000.0;
const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";
const KEYS: &str = "etcd_debugging_mvcc_keys_total";

/// Many watchers are normal for many clients, or for many keys.
fn has_excess_watchers(metrics: &MemberMetrics, watchers: f64) -> bool {
    let exceeds = |name, factor: f64| metrics.value(name).is_some_and(|count| watchers > count * factor);
    exceeds("process_open_fds", MAX_WATCHERS_PER_CONNECTION)
        && (exceeds(KEYS, 1.0) || exceeds("etcd_debugging_mvcc_watch_stream_total", MAX_WATCHERS_PER_STREAM))
}

pub(super) fn check_watchers(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let metrics = known.newest_metrics()?;
    let count = metrics.value(WATCHERS)?;
    let watchers = to_integer(count);
    let growth = facts.rate_of(known, WATCHERS).unwrap_or(0.0);

    let (severity, message) = if watchers >= MANY && growth >= LEAK_RATE {
        (Warning, format!("the member has {watchers} watchers, and gains {growth:.0} a second"))
    } else if watchers >= MANY && has_excess_watchers(metrics, count) {
        (
            Warning,
            format!("the member has {watchers} watchers on few connections, which cost memory and slow down writes"),
        )
    } else if let Some(slow @ 1..) = find_lasting_value(known, "etcd_debugging_mvcc_slow_watcher_total") {
        (Info, format!("{slow} of {watchers} watchers are lagging behind"))
    } else if watchers >= MANY {
        (Info, format!("the member has {watchers} watchers, which use a lot of memory"))
    } else {
        return None;
    };

    let summary = format!("has {watchers} watchers on {}: a client probably leaks them", member.member.display_name());
    let remedy =
        "etcd does not record their owner; check that the clients in `top clients` read and close their watches";
    let finding = ClusterFinding::new(severity, FindingCode::MANY_WATCHERS_OR_LEASES, message, remedy);
    Some(finding.with_evidence("watchers", watchers).with_cause(CauseKind::Leak, summary))
}

pub(super) fn check_leases(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let leases = facts.leases.filter(|leases| *leases >= MANY)?;
    let keys = facts.members.iter().find_map(|known| known.newest_metrics()?.value(KEYS)).map(to_integer);
    let rates = facts
        .members
        .iter()
        .find_map(|known| facts.rate_of(known, LEASES_GRANTED).zip(facts.rate_of(known, LEASES_REVOKED)));
    let (granted, revoked) = rates.unwrap_or_default();

    // A key has at most one lease.
    let unused = keys.map_or(0, |keys| leases.saturating_sub(keys));
    let (severity, detail) = if unused >= leases / 2 {
        (Warning, format!("of which at least {unused} have no key"))
    } else if granted >= LEAK_RATE.max(revoked * 2.0) {
        (Warning, format!("and gains {:.0} a second", granted - revoked))
    } else {
        (Info, "which use a lot of memory".to_owned())
    };

    let message = format!("the cluster has {leases} leases, {detail}");
    let remedy = "make the clients reuse or revoke their leases; `lease list` shows the TTLs, which may identify them";
    let finding = ClusterFinding::new(severity, FindingCode::MANY_WATCHERS_OR_LEASES, message, remedy);
    let summary = format!("has {leases} leases: a client probably leaks them");
    Some(finding.with_evidence("leases", leases).with_cause(CauseKind::Leak, summary))
}
