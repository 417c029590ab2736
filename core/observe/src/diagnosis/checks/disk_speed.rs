//! The storage check for slow disks, from the durations of a member's writes to its WAL and its database.

use std::cmp::Reverse;

use etcdsh_base::severity::Severity::{self, Error, Info, Warning};
use etcdsh_base::units::ElapsedTime;

use super::cpu::{find_cpu_shortage, measure_pause};
use super::load::has_many_slow_requests;
use crate::diagnosis::cause::CauseKind;
use crate::diagnosis::facts::{ClusterFacts, MemberFacts, to_integer};
use crate::diagnosis::finding::{ClusterFinding, FindingCode};
use crate::diagnosis::metrics::LatencyHistogram;
use crate::diagnosis::samples::WrittenFile;
use crate::view::MemberView;

/// Thresholds in seconds for the severities error, warning and info. They are bucket bounds, because the histogram has
/// no finer resolution.
const FSYNC_LIMITS: [(Severity, f64); 3] = [(Error, 0.512), (Warning, 0.128), (Info, 0.016)];
const COMMIT_LIMITS: [(Severity, f64); 3] = [(Error, 1.024), (Warning, 0.256), (Info, 0.032)];

/// Number of writes between the two samples that is enough to detect a disk on which 1 in 7 writes is slow.
const MIN_WRITES_IN_WINDOW: f64 = 20.0;
/// Number of writes that is needed over a longer time.
const MIN_WRITES_IN_TOTAL: f64 = 200.0;

/// Durations of writes, and the time that they cover.
struct ObservedWrites {
    durations: LatencyHistogram,
    period: String,
    /// True if a single incident may dominate them: they are totals since startup, or very few.
    is_weak: bool,
}

/// Number of slow writes that is not a coincidence.
const MIN_SLOW_WRITES: f64 = 3.0;

/// Returns the writes between the two samples. Only they show how fast the disk is now.
fn observe_window(facts: &ClusterFacts, known: &MemberFacts, file: WrittenFile) -> Option<ObservedWrites> {
    let durations = known.recent_syncs(file)?;
    let period = format!("within {:.0} s", facts.window.as_secs_f64());
    let is_weak = durations.count() < MIN_SLOW_WRITES;
    Some(ObservedWrites { durations, period, is_weak })
}

/// Returns the writes since the last earlier run that has enough of them, or else since startup. They can show that a
/// disk was slow, but not that it is fast.
fn observe_past(facts: &ClusterFacts, known: &MemberFacts, file: WrittenFile) -> Option<ObservedWrites> {
    let metrics = known.newest_metrics()?;
    let total = metrics.histogram(file.histogram_name())?;
    let id = known.id.to_string();

    for run in facts.earlier_runs.iter().rev() {
        let before = run.members.get(&id).and_then(|member| member.histogram_of(metrics, file));
        let Some(durations) = before.map(|before| total.since(&before)) else { continue };
        if durations.count() >= MIN_WRITES_IN_TOTAL {
            let period = format!("in the last {}", ElapsedTime(facts.now.0 - run.time).to_words());
            return Some(ObservedWrites { durations, period, is_weak: false });
        }
    }

    let uptime = metrics.uptime(facts.now_seconds())?;
    let period = format!(
        "since the member started {} ago",
        ElapsedTime(to_integer(uptime).saturating_mul(1_000_000_000)).to_words()
    );
    (total.count() >= MIN_WRITES_IN_TOTAL).then_some(ObservedWrites { durations: total, period, is_weak: true })
}

/// Returns whether too few writes were seen to assess the disk of a member.
pub(super) fn has_too_few_writes(facts: &ClusterFacts, known: &MemberFacts) -> bool {
    known.newest_metrics().is_some()
        && !observe_window(facts, known, WrittenFile::Wal).is_some_and(|writes| writes.are_enough())
        && !has_slow_disk(facts, known)
        && !is_masked_by_cpu(facts, known)
}

/// A lack of CPU time delays some syncs, but leaves their median below this, in seconds.
const SLOW_MEDIAN: f64 = 0.032;

/// Returns whether most syncs of the sample were slow, and by more than pauses of the process explain.
fn is_steadily_slow(known: &MemberFacts) -> bool {
    let limit = f64::max(SLOW_MEDIAN, measure_pause(known).unwrap_or(0.0) * 2.0);
    known.recent_syncs(WrittenFile::Wal).is_some_and(|syncs| syncs.count_above(limit) > syncs.count() / 2.0)
}

/// Returns whether the syncs of a member are slow, but may only have waited for a CPU.
pub(super) fn is_masked_by_cpu(facts: &ClusterFacts, known: &MemberFacts) -> bool {
    find_slow_writes(facts, known).is_some() && find_cpu_shortage(facts, known).is_some() && !is_steadily_slow(known)
}

/// Returns whether the disk of a member is slow enough for a warning.
fn has_slow_disk(facts: &ClusterFacts, known: &MemberFacts) -> bool {
    find_slow_writes(facts, known).is_some_and(|slow| slow.severity != Info)
}

impl ObservedWrites {
    fn are_enough(&self) -> bool {
        self.durations.count() >= MIN_WRITES_IN_WINDOW
    }
}

/// Writes of which too many were slow.
struct SlowWrites {
    severity: Severity,
    /// The duration above which a write counts as slow, in seconds.
    threshold: f64,
    writes: ObservedWrites,
    file: WrittenFile,
}

fn assess_writes(writes: ObservedWrites, file: WrittenFile) -> Option<SlowWrites> {
    let all = writes.durations.count();
    let limits = match file {
        WrittenFile::Wal => FSYNC_LIMITS,
        WrittenFile::Database => COMMIT_LIMITS,
    };
    let (severity, threshold) = limits.into_iter().find(|(severity, threshold)| {
        let slow = writes.durations.count_above(*threshold);
        // The slower a disk is, the fewer writes it manages.
        let is_stalling = *severity == Error && slow > 0.0 && slow >= all;
        is_stalling || (slow >= MIN_SLOW_WRITES && slow >= all * 0.05)
    })?;

    let severity = if writes.is_weak { severity.min(Warning) } else { severity };
    Some(SlowWrites { severity, threshold, writes, file })
}

/// Returns the most severe result of both files; of several, the first.
fn find_slow_writes(facts: &ClusterFacts, known: &MemberFacts) -> Option<SlowWrites> {
    let mut found = Vec::new();
    for file in [WrittenFile::Wal, WrittenFile::Database] {
        let window = observe_window(facts, known, file);
        let is_enough = window.as_ref().is_some_and(ObservedWrites::are_enough);
        let past = if is_enough { None } else { observe_past(facts, known, file) };
        found.extend(window.into_iter().chain(past).filter_map(|writes| assess_writes(writes, file)));
    }
    found.into_iter().min_by_key(|slow| Reverse(slow.severity))
}

pub(super) fn check_speed(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    if is_masked_by_cpu(facts, known) {
        return None;
    }

    let SlowWrites { severity, threshold, writes, file } = find_slow_writes(facts, known)?;
    // A disk below the threshold of a warning still deserves one if it is slow throughout, and requests suffer.
    let is_mostly_slow = writes.durations.count_above(threshold) > writes.durations.count() / 2.0;
    let severity = if is_mostly_slow && has_many_slow_requests(known) { severity.max(Warning) } else { severity };

    let slow = to_integer(writes.durations.count_above(threshold));
    let all = to_integer(writes.durations.count());
    let target = match file {
        WrittenFile::Wal => "WAL",
        WrittenFile::Database => "database",
    };
    let range = describe_range(writes.durations.range_above(threshold)?);

    let leads = facts.newest_view().leader().is_some_and(|leader| leader.member.id == member.member.id);
    // Another member with a slow disk is no better leader.
    let is_fast = |other: &&MemberView| {
        let other = facts.members.iter().find(|known| known.id == other.member.id);
        other.is_none_or(|known| !has_slow_disk(facts, known))
    };
    let better_leader = if leads { facts.newest_view().choose_transferee().filter(is_fast) } else { None };
    let remedy = match better_leader {
        Some(next) => format!(
            "transfer leadership with `leader move {}`; then move etcd to a faster, dedicated disk",
            next.member.command_name()
        ),
        None => "move etcd to a faster, dedicated disk, such as an SSD; `disk test DIR` measures one".to_owned(),
    };

    let effect = if leads { "; the member is the leader, so this delays every write in the cluster" } else { "" };
    let message = format!("{slow} of {all} writes to the {target} took {range} {}{effect}", writes.period);
    let name = member.member.display_name();
    let (kind, summary) = if is_steadily_slow(known) {
        (CauseKind::SlowDisk, format!("is slow: the disk of {name} takes {range} for a write"))
    } else {
        (CauseKind::UnevenDisk, format!("is slow at times: the disk of {name} took {range} for {slow} of {all} writes"))
    };

    let finding = ClusterFinding::new(severity, FindingCode::DISK_SLOW, message, remedy).with_cause(kind, summary);
    Some(finding.with_evidence("slow_writes", slow).with_evidence("writes", all))
}

/// Describes a range of buckets in milliseconds, or as a minimum if it is open.
fn describe_range((from, to): (f64, f64)) -> String {
    let to_milliseconds = |seconds: f64| to_integer(seconds * 1000.0);
    if to.is_finite() {
        format!("{} to {} ms", to_milliseconds(from), to_milliseconds(to))
    } else {
        format!("over {} ms", to_milliseconds(from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_of_buckets_is_described() {
        assert_eq!(describe_range((0.256, 0.512)), "256 to 512 ms");
        assert_eq!(describe_range((8.192, f64::INFINITY)), "over 8192 ms");
    }
}
