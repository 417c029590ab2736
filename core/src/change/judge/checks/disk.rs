//! The speed and the free space of the members' disks.

use super::super::code::FindingCode;
use super::super::facts::{ClusterFacts, MemberFacts, to_integer};
use super::super::finding::ClusterFinding;
use super::super::metrics::LatencyHistogram;
use super::super::visit::{COMMIT, FSYNC};
use crate::change::view::MemberView;
use crate::host::DiskFacts;
use crate::releases::ReleaseSeverity;
use crate::releases::ReleaseSeverity::{Error, Info, Warning};
use crate::units::{ByteSize, ElapsedTime, ShareOfWhole, quote_argument};
use crate::value::Value;

pub(super) fn check_disks(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (member, known) in facts.each_member() {
        let speed = check_speed(facts, member, known);
        let space = check_free_space(member, known);
        let old_data = space.as_ref().and_then(|_| check_old_data(known));
        let checks = speed.into_iter().chain(space).chain(old_data).chain(check_memory(known));
        found.extend(checks.map(|finding| finding.for_member(member)));
    }
}

/// Borders in seconds, for an error, a warning and a note. They are borders of buckets, because nothing in between is known.
const FSYNC_LIMITS: [(ReleaseSeverity, f64); 3] = [(Error, 0.512), (Warning, 0.128), (Info, 0.016)];
const COMMIT_LIMITS: [(ReleaseSeverity, f64); 3] = [(Error, 1.024), (Warning, 0.256), (Info, 0.032)];

/// Number of writes between the looks that shows a disk which is slow once in 7 writes.
const MIN_WRITES_IN_WINDOW: f64 = 20.0;
/// Number of writes that is needed over a longer time.
const MIN_WRITES_IN_TOTAL: f64 = 200.0;

/// Durations of writes, and the time that they cover.
struct ObservedWrites {
    durations: LatencyHistogram,
    period: String,
    /// True if one bad night may dominate them.
    is_total: bool,
}

/// Chooses the shortest period with enough writes: between the looks, since an earlier visit, or since the start.
fn observe_writes(facts: &ClusterFacts, known: &MemberFacts, is_fsync: bool) -> Option<ObservedWrites> {
    let name = if is_fsync { FSYNC } else { COMMIT };
    if let Some((first, later)) = known.both_metrics() {
        let durations = later.histogram(name)?.since(&first.histogram(name)?);
        if durations.count() >= MIN_WRITES_IN_WINDOW {
            let period = format!("within {:.0} s", facts.window.as_secs_f64());
            return Some(ObservedWrites { durations, period, is_total: false });
        }
    }
    let metrics = known.newest_metrics()?;
    let total = metrics.histogram(name)?;
    let id = known.id.to_string();
    for visit in facts.visits.iter().rev() {
        let before = visit.members.get(&id).and_then(|member| member.histogram_of(metrics, is_fsync));
        let Some(durations) = before.map(|before| total.since(&before)) else { continue };
        if durations.count() >= MIN_WRITES_IN_TOTAL {
            let period = format!("in the last {}", ElapsedTime(facts.now.0 - visit.time).to_words());
            return Some(ObservedWrites { durations, period, is_total: false });
        }
    }
    let uptime = metrics.uptime(facts.now_seconds())?;
    let period =
        format!("since its start {} ago", ElapsedTime(to_integer(uptime).saturating_mul(1_000_000_000)).to_words());
    (total.count() >= MIN_WRITES_IN_TOTAL).then_some(ObservedWrites { durations: total, period, is_total: true })
}

/// Returns whether too few writes were seen to judge the disk of a member.
pub(super) fn has_too_few_writes(facts: &ClusterFacts, known: &MemberFacts) -> bool {
    known.newest_metrics().is_some() && observe_writes(facts, known, true).is_none()
}

/// Writes of which too many were slow: the severity, the border in seconds, and whether they went to the WAL.
type SlowWrites = (ReleaseSeverity, f64, ObservedWrites, bool);

fn find_slow_writes(facts: &ClusterFacts, known: &MemberFacts) -> Option<SlowWrites> {
    let judge = |is_fsync, limits: [(ReleaseSeverity, f64); 3]| {
        let writes = observe_writes(facts, known, is_fsync)?;
        let (severity, border) = limits.into_iter().find(|(_, border)| {
            let slow = writes.durations.count_above(*border);
            slow >= 3.0 && slow >= writes.durations.count() * 0.05
        })?;
        // Totals include one bad night until the member restarts, so they are no error.
        let severity = if writes.is_total { severity.max(Warning) } else { severity };
        Some((severity, border, writes, is_fsync))
    };
    let found = [judge(true, FSYNC_LIMITS), judge(false, COMMIT_LIMITS)];
    found.into_iter().flatten().min_by_key(|(severity, ..)| *severity)
}

fn check_speed(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let (severity, border, writes, is_fsync) = find_slow_writes(facts, known)?;
    let (slow, all) = (to_integer(writes.durations.count_above(border)), to_integer(writes.durations.count()));
    let target = if is_fsync { "WAL" } else { "database" };
    let range = describe_range(writes.durations.range_above(border)?);
    let leads = facts.newest_view().find_leader().is_some_and(|leader| leader.member.id == member.member.id);
    // Another member with a slow disk is no better leader.
    let is_fast = |other: &&MemberView| {
        let other = facts.members.iter().find(|known| known.id == other.member.id);
        other.and_then(|known| find_slow_writes(facts, known)).is_none_or(|(severity, ..)| severity == Info)
    };
    let remedy = match facts.newest_view().choose_transferee().filter(|_| leads).filter(is_fast) {
        Some(next) => format!(
            "transfer leadership with `leader move {}`; then give etcd a faster disk of its own",
            next.member.command_name()
        ),
        None => "give etcd a faster disk of its own, such as an SSD without other users".to_owned(),
    };
    let effect = if leads { "; it is the leader, so every write of the cluster waits for it" } else { "" };
    let message = format!("{slow} of {all} writes to its {target} took {range} {}{effect}", writes.period);
    let finding = ClusterFinding::new(severity, FindingCode::DiskSlow, message, remedy);
    Some(finding.with_evidence("slow_writes", slow).with_evidence("writes", all))
}

/// Describes a range of buckets in milliseconds, or as a minimum if it is open.
fn describe_range((from, to): (f64, f64)) -> String {
    let milliseconds = |seconds: f64| to_integer(seconds * 1000.0);
    if to.is_finite() {
        format!("{} to {} ms", milliseconds(from), milliseconds(to))
    } else {
        format!("over {} ms", milliseconds(from))
    }
}

/// Space that the largest recommended database takes together with a copy of it.
const MAX_NEEDED: i64 = 16 << 30;

/// Checks for room for a copy of the database, which a defragmentation writes.
fn check_free_space(member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let machine = known.machine.as_ref()?.as_ref().ok()?;
    let db_size = member.known_status().map_or(0, |status| status.db_size);
    // The copy is written into the data dir, whose disk comes first. The WAL may have a small one of its own.
    let without_room = machine.disks.first().filter(|disk| disk.available < db_size);
    // On a large disk, a small share is still enough for any etcd.
    let is_low = |disk: &&DiskFacts| {
        disk.available < MAX_NEEDED && ShareOfWhole::of(disk.available, disk.size).is_some_and(|share| share.0 < 0.15)
    };
    let (disk, severity, effect) = match without_room {
        Some(disk) => (disk, Error, ", less than a defragmentation copies"),
        None => (machine.disks.iter().filter(is_low).min_by_key(|disk| disk.available)?, Warning, ""),
    };
    let message = format!(
        "{} of {} are free on its disk at {}{effect}",
        ByteSize(disk.available),
        ByteSize(disk.size),
        crate::units::escape_word(&disk.mount)
    );
    let remedy = "remove other files from that disk, or enlarge it; do not run `defrag` before that";
    let finding = ClusterFinding::new(severity, FindingCode::DiskAlmostFull, message, remedy);
    Some(finding.with_evidence("available", Value::Size(disk.available)).with_evidence("size", Value::Size(disk.size)))
}

fn check_old_data(known: &MemberFacts) -> Option<ClusterFinding> {
    let folders = Some(&known.machine.as_ref()?.as_ref().ok()?.old_data).filter(|folders| !folders.is_empty())?;
    let size = folders.iter().fold(0_i64, |sum, (_, size)| sum.saturating_add(*size));
    let paths: Vec<_> = folders.iter().map(|(path, _)| quote_argument(path)).collect();
    let message = format!("old data of replacements and restores take {} on its machine", ByteSize(size));
    let remedy = format!("if nothing in them is needed any more, run `rm -r -- {}` there as root", paths.join(" "));
    Some(ClusterFinding::new(Warning, FindingCode::OldData, message, remedy).with_evidence("size", Value::Size(size)))
}

/// Size of etcd's memory in swap that does not matter: a system moves pages there that nobody reads.
const MAX_SWAPPED: i64 = 16 << 20;

fn check_memory(known: &MemberFacts) -> Option<ClusterFinding> {
    let machine = known.machine.as_ref()?.as_ref().ok()?;
    let message = match (machine.in_swap, machine.available_memory.zip(machine.memory)) {
        (Some(swapped), _) if swapped > MAX_SWAPPED => {
            format!("{} of etcd's memory are in swap, so it answers slowly", ByteSize(swapped))
        }
        (_, Some((available, all))) if available < all / 10 => {
            format!("only {} of the {} of its machine's memory are available", ByteSize(available), ByteSize(all))
        }
        _ => return None,
    };
    let remedy = "give the machine more memory, or move other programs away; and switch swap off for etcd";
    Some(ClusterFinding::new(Warning, FindingCode::MemoryShort, message, remedy))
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
