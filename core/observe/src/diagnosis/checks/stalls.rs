//! Recent stalls of the disks, and the elections that they have caused. Logs date them; metrics only count them.

use std::collections::BTreeSet;
use std::time::Duration;

use etcdsh_base::screen::{format_count, join_with_and};
use etcdsh_base::severity::Severity::{Info, Warning};
use etcdsh_base::units::{ElapsedTime, UtcTimestamp, format_minutes};
use etcdsh_host::logs::summary::{DiskStall, LoggedElection};

use super::cpu::is_throttled;
use super::network::count_reported_elections;
use crate::diagnosis::cause::CauseKind;
use crate::diagnosis::facts::host_load::{LOG_PERIOD, STALL_PERIOD};
use crate::diagnosis::facts::{ClusterFacts, MemberFacts, to_integer};
use crate::diagnosis::finding::{ClusterFinding, FindingCode, finding_codes};
use crate::diagnosis::metrics::{LEADER_CHANGES, LatencyHistogram};
use crate::diagnosis::samples::{FSYNC, WrittenFile};
use crate::view::{MemberView, to_i64};

finding_codes! {
    272 DISK_STALLED,
}

/// The bucket bound next to the second from which etcd logs a sync as slow.
const STALL_SECONDS: f64 = 1.024;
/// A stall that is a warning even if it is the only one.
const LONG_STALL: Duration = Duration::from_secs(2);
/// Time after a stall within which the member learns of the election that it caused.
const ELECTION_DELAY_NS: i64 = 2_000_000_000;

/// The stalls of one member within [`LOG_PERIOD`].
struct RecentStalls {
    count: i64,
    /// A lower bound, unless the log has dated them.
    longest: Duration,
    last: Option<UtcTimestamp>,
    /// The terms that began during a stall.
    terms: BTreeSet<u64>,
}

pub(super) fn is_recent(facts: &ClusterFacts, time: UtcTimestamp) -> bool {
    ElapsedTime(facts.now.0.saturating_sub(time.0)).to_duration() <= LOG_PERIOD
}

pub(super) fn has_whole_log(known: &MemberFacts) -> bool {
    known.log_summary().is_some_and(|log| !log.is_cut_short)
}

/// etcd logs elections at the level info. The lines of that level may be from before a restart with another one.
fn logs_all_elections(known: &MemberFacts) -> bool {
    let has_info_lines = known.log_summary().is_some_and(|log| log.has_info_lines);
    has_whole_log(known) && has_info_lines && matches!(known.setting(&["log-level"]), None | Some("info" | "debug"))
}

pub(super) fn has_started_recently(facts: &ClusterFacts, known: &MemberFacts) -> bool {
    let uptime = known.newest_metrics().and_then(|metrics| metrics.uptime(facts.now_seconds()));
    uptime.is_some_and(|uptime| uptime <= LOG_PERIOD.as_secs_f64())
}

/// Returns as many syncs as are known to be recent: since the member's start, an earlier run, or the first sample.
fn find_recent_syncs(facts: &ClusterFacts, known: &MemberFacts) -> Option<LatencyHistogram> {
    let metrics = known.newest_metrics()?;
    let total = metrics.histogram(FSYNC)?;
    if has_started_recently(facts, known) {
        return Some(total);
    }

    let mut runs = facts.earlier_runs.iter().filter(|run| is_recent(facts, UtcTimestamp(run.time)));
    match runs.find_map(|run| run.members.get(&known.id.to_string())?.histogram_of(metrics, WrittenFile::Wal)) {
        Some(before) => Some(total.since(&before).without_last_bucket()),
        None => known.recent_syncs(WrittenFile::Wal),
    }
}

/// Lists the recent elections in a member's log that were not requested.
fn list_elections<'f>(facts: &ClusterFacts, known: &'f MemberFacts) -> Vec<&'f LoggedElection> {
    let all = facts.members.iter().filter_map(MemberFacts::log_summary).flat_map(|log| &log.elections);
    let transfers: BTreeSet<_> = all.filter(|election| election.is_transfer).map(|election| election.term).collect();

    let own = known.log_summary().into_iter().flat_map(|log| &log.elections);
    own.filter(|election| {
        !election.is_at_start && !transfers.contains(&election.term) && is_recent(facts, election.time)
    })
    .collect()
}

fn is_during(election: &LoggedElection, stall: &DiskStall) -> bool {
    let since_end = election.time.0.saturating_sub(stall.time.0);
    (-ElapsedTime::from(stall.took).0..=ELECTION_DELAY_NS).contains(&since_end)
}

fn find_recent_stalls(facts: &ClusterFacts, known: &MemberFacts) -> Option<RecentStalls> {
    let logged = known.log_summary().into_iter().flat_map(|log| &log.stalls);
    let logged: Vec<_> = logged.filter(|stall| is_recent(facts, stall.time)).collect();
    if let Some(last) = logged.last() {
        // Both times are from one log, so the clocks of the members need not agree.
        let mut elections = list_elections(facts, known);
        elections.retain(|election| logged.iter().any(|stall| is_during(election, stall)));
        return Some(RecentStalls {
            count: to_i64(logged.len()),
            longest: logged.iter().map(|stall| stall.took).max()?,
            last: Some(last.time),
            terms: elections.iter().map(|election| election.term).collect(),
        });
    }

    let syncs = find_recent_syncs(facts, known)?;
    let count = to_integer(syncs.count_above(STALL_SECONDS));
    let longest = if syncs.count_above(LONG_STALL.as_secs_f64()) > 0.0 { LONG_STALL } else { Duration::from_secs(1) };
    (count > 0).then(|| RecentStalls { count, longest, last: None, terms: BTreeSet::new() })
}

pub(crate) fn count_stalls_ever(known: &MemberFacts) -> Option<i64> {
    Some(to_integer(known.newest_metrics()?.histogram(FSYNC)?.count_above(STALL_SECONDS)))
}

/// Counts the disk stalls of the last 15 minutes; none if none was seen, but some member may have had one.
pub fn count_recent_stalls(facts: &ClusterFacts) -> Option<i64> {
    let count =
        facts.members.iter().filter_map(|known| find_recent_stalls(facts, known)).map(|stalls| stalls.count).sum();
    let is_known = |known: &MemberFacts| has_whole_log(known) || count_stalls_ever(known) == Some(0);
    (count > 0 || facts.members.iter().all(is_known)).then_some(count)
}

/// Counts the unplanned elections of the last 15 minutes in the logs; none if the logs show none, but are incomplete.
pub(super) fn count_logged_elections(facts: &ClusterFacts) -> Option<i64> {
    let elections = facts.members.iter().flat_map(|known| list_elections(facts, known));
    let terms: BTreeSet<_> = elections.map(|election| election.term).collect();
    (!terms.is_empty() || facts.members.iter().any(logs_all_elections)).then(|| to_i64(terms.len()))
}

/// Counts the elections of the last 15 minutes; none if they cannot be dated.
pub fn count_recent_elections(facts: &ClusterFacts) -> Option<i64> {
    let count_since_start = |known: &MemberFacts| {
        // Every member counts one leader change at startup.
        let count = (to_integer(known.newest_metrics()?.value(LEADER_CHANGES)?) - 1).max(0);
        (count == 0 || has_started_recently(facts, known)).then_some(count)
    };
    count_reported_elections(facts)
        .or_else(|| count_logged_elections(facts))
        .or_else(|| facts.members.iter().filter_map(count_since_start).max())
}

/// Reports the stalls, and names them in the finding about elections.
pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let mut stalled = Vec::new();
    for (member, known) in facts.each_member() {
        // etcd counts the time for which it was throttled as part of a sync.
        if is_throttled(facts, known) {
            continue;
        }

        match find_recent_stalls(facts, known) {
            Some(stalls) => stalled.push((member, stalls)),
            None => {
                let finding = describe_earlier_stalls(facts, member, known).or_else(|| describe_old_stalls(known));
                found.extend(finding.map(|finding| finding.for_member(member)));
            }
        }
    }

    let names: Vec<_> = stalled.iter().map(|(member, _)| member.member.display_name()).collect();
    let count: i64 = stalled.iter().map(|(_, stalls)| stalls.count).sum();
    let culprit = format!("{} on {}", format_count(count, "disk stall"), join_with_and(&names));
    let terms: BTreeSet<_> = stalled.iter().flat_map(|(_, stalls)| &stalls.terms).collect();

    let unstable = found.iter_mut().find(|finding| finding.code == FindingCode::LEADER_UNSTABLE);
    let is_suspect = unstable.is_some() && stalled.iter().any(|(_, stalls)| stalls.last.is_none());
    let (kind, summary) = if !terms.is_empty() {
        (
            CauseKind::StallsWithElections,
            format!("is unstable: {culprit} caused {}", format_count(terms.len(), "election")),
        )
    } else if is_suspect {
        (CauseKind::StallsWithElections, format!("is unstable: {culprit} probably caused elections"))
    } else {
        (CauseKind::Stalls, format!("had {culprit} in the last 15 min"))
    };

    if let Some(unstable) = unstable {
        if kind == CauseKind::StallsWithElections {
            unstable.remedy = "end the disk stalls, because a stalled leader sends no heartbeats".to_owned();
            unstable.evidence.insert("stalls", count);
        } else {
            suspect_undated_stalls(facts, unstable);
        }
    }
    for (member, stalls) in &stalled {
        found.push(describe_stalls(facts, stalls, is_suspect).with_cause(kind, summary.clone()).for_member(member));
    }
}

const DATE_STALLS: &str = "date the stalls with `top requests --log FILE` on the member's log";

fn suspect_undated_stalls(facts: &ClusterFacts, unstable: &mut ClusterFinding) {
    let suspects = facts.each_member().filter(|(_, known)| !has_whole_log(known) && count_stalls_ever(known) > Some(0));
    let names: Vec<_> = suspects.map(|(member, _)| member.member.display_name()).collect();
    if let Some(cause) = &mut unstable.cause
        && cause.kind == CauseKind::Elections
        && !names.is_empty()
    {
        cause.summary = format!("is unstable: disk stalls on {} may cause its elections", join_with_and(&names));
        unstable.remedy = DATE_STALLS.to_owned();
    }
}

fn describe_stalls(facts: &ClusterFacts, stalls: &RecentStalls, is_suspect: bool) -> ClusterFinding {
    let is_harmful = stalls.count > 1 || stalls.longest >= LONG_STALL || !stalls.terms.is_empty() || is_suspect;
    let severity = if is_harmful { Warning } else { Info };

    let syncs = format_count(stalls.count, "WAL sync");
    let mut message = match stalls.last {
        Some(last) => format!(
            "{syncs} stalled for up to {}, most recently {} ago",
            ElapsedTime::from(stalls.longest).to_words(),
            ElapsedTime(facts.now.0.saturating_sub(last.0).max(0)).to_words()
        ),
        None => format!("{syncs} stalled for over a second in the last 15 min"),
    };
    if !stalls.terms.is_empty() {
        message += &format!("; {} followed", format_count(stalls.terms.len(), "election"));
    }

    let remedy = "find what else used the disk then, such as a backup, or move etcd to a dedicated disk; `disk test DIR` measures one";
    ClusterFinding::new(severity, FindingCode::DISK_STALLED, message, remedy)
        .with_evidence("stalls", stalls.count)
        .with_evidence("elections", to_i64(stalls.terms.len()))
}

/// Reports the stalls of the last day, which have stopped writes for a while.
fn describe_earlier_stalls(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let is_of_last_day =
        |stall: &&DiskStall| ElapsedTime(facts.now.0.saturating_sub(stall.time.0)).to_duration() <= STALL_PERIOD;
    let logged: Vec<_> = known.log_summary()?.stalls.iter().filter(is_of_last_day).collect();
    let last = logged.last()?.time;
    let longest = logged.iter().map(|stall| stall.took).max()?;
    let stalls = RecentStalls { count: to_i64(logged.len()), longest, last: Some(last), terms: BTreeSet::new() };

    let count = format_count(stalls.count, "disk stall");
    let summary =
        format!("had {count} on {}, most recently at {}", member.member.display_name(), format_minutes(last.0));
    Some(describe_stalls(facts, &stalls, false).with_cause(CauseKind::EarlierStalls, summary))
}

fn describe_old_stalls(known: &MemberFacts) -> Option<ClusterFinding> {
    let count = count_stalls_ever(known).filter(|count| *count > 0)?;
    let (when, remedy) = if has_whole_log(known) {
        ("its log has none in the last 15 min", "if stalls recur, move etcd to a dedicated disk")
    } else {
        ("the metrics do not tell when", DATE_STALLS)
    };

    let message =
        format!("{} stalled for over a second since the member started; {when}", format_count(count, "WAL sync"));
    Some(ClusterFinding::new(Info, FindingCode::DISK_STALLED, message, remedy).with_evidence("stalls", count))
}
