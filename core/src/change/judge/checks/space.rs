//! Alarms, the database quota, and the history.

use super::super::code::FindingCode;
use super::super::facts::{ClusterFacts, MemberFacts, to_integer};
use super::super::finding::ClusterFinding;
use super::super::visit::VisitRecord;
use crate::change::space::is_nearly_full;
use crate::change::view::MemberView;
use crate::releases::ReleaseSeverity::{Error, Info, Warning};
use crate::rpc::{Alarm, AlarmKind};
use crate::units::{ByteSize, ElapsedTime, ShareOfWhole};
use crate::value::Value;

const HOUR: i64 = 3_600_000_000_000;

pub(super) fn check_space(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    found.extend(facts.newest_view().alarms.iter().map(|alarm| describe_alarm(facts, *alarm)));
    for (member, known) in facts.each_member() {
        let checks = [
            check_quota(facts, member, known),
            check_growth(facts, member, known),
            check_free_pages(facts, member, known),
        ];
        found.extend(checks.into_iter().flatten().map(|finding| finding.for_member(member)));
    }
    found.extend(check_history(facts));
}

/// Returns the option that `alarm disarm` and `space recover` need for servers before 3.6, which do not report their quota.
fn quota_option(facts: &ClusterFacts) -> String {
    let is_silent = |member: &MemberView| member.known_status().is_some_and(|status| status.db_quota.is_none());
    let silent = facts.each_member().filter(|(member, _)| is_silent(member));
    match silent
        .map(|(member, known)| Some(facts.size_and_quota(member, known)?.1))
        .min_by_key(|quota| quota.unwrap_or(i64::MAX))
    {
        Some(Some(quota)) => format!(" --quota {quota}B"),
        Some(None) => " --quota SIZE".to_owned(),
        None => String::new(),
    }
}

/// Suggests what frees space: nothing that etcd can do, if the current values fill the database.
fn suggest_space(facts: &ClusterFacts, quota: i64) -> String {
    if facts.view.inputs.live.is_some_and(|live| live >= quota / 10 * 7) {
        return "delete keys, of which `usage` shows the largest, or raise --quota-backend-bytes on all members"
            .to_owned();
    }
    format!(
        "free space with `space recover --keep 0{}`, which saves a snapshot and removes the old revisions",
        quota_option(facts)
    )
}

fn describe_alarm(facts: &ClusterFacts, alarm: Alarm) -> ClusterFinding {
    let kind = alarm.kind.word();
    let Some((member, known)) = facts.each_member().find(|(member, _)| member.member.id == alarm.member_id) else {
        let (id, word) = (alarm.member_id, kind.to_uppercase());
        let message = format!("the alarm {word} of {id}, which is not a member, stops all writes");
        let mut sizes = facts.each_member().filter_map(|(member, known)| facts.size_and_quota(member, known));
        let remedy = match sizes.find(|(size, quota)| alarm.kind == AlarmKind::NoSpace && is_nearly_full(*size, *quota))
        {
            Some((_, quota)) => suggest_space(facts, quota),
            None => format!("disarm it with `alarm disarm {id} --kind {kind}{}`", quota_option(facts)),
        };
        let finding = ClusterFinding::new(Error, FindingCode::OrphanAlarm, message, remedy);
        return ClusterFinding { member_id: Some(id), ..finding };
    };
    let name = member.member.command_name();
    let (message, remedy) = match (alarm.kind, facts.size_and_quota(member, known)) {
        // Freed space does not disarm the alarm.
        (AlarmKind::NoSpace, Some((size, quota))) if size < quota / 10 * 9 => (
            format!(
                "its alarm NOSPACE stops all writes, though it uses only {} of {}",
                ByteSize(size),
                ByteSize(quota)
            ),
            format!("disarm it with `alarm disarm {name}{}`", quota_option(facts)),
        ),
        (AlarmKind::NoSpace, Some((size, quota))) => (
            format!("its alarm NOSPACE stops all writes: it uses {} of {}", ByteSize(size), ByteSize(quota)),
            suggest_space(facts, quota),
        ),
        (AlarmKind::NoSpace, None) => {
            ("its alarm NOSPACE stops all writes".to_owned(), "free space with `space recover`".to_owned())
        }
        _ => (
            format!("its alarm {} stops all writes: its data differs from the other members'", kind.to_uppercase()),
            if facts.view.voters().any(|other| other.member.id != alarm.member_id && other.known_status().is_some()) {
                format!("confirm it with `hash`, then run `member replace {name}`")
            } else {
                "keep its data, because no other voter answers; `backup list` shows what can be restored".to_owned()
            },
        ),
    };
    ClusterFinding::new(Error, FindingCode::AlarmRaised, message, remedy).for_member(member).with_evidence("kind", kind)
}

fn check_quota(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let (size, quota) = facts.size_and_quota(member, known)?;
    let usage = ShareOfWhole::of(size, quota)?;
    let severity = match usage.0 {
        0.85.. => Error,
        0.75.. => Warning,
        _ => return None,
    };
    let free = member.known_status().map_or(0, |status| (status.db_size - status.db_in_use).max(0));
    let remedy = if ShareOfWhole::of(free, size)?.0 >= 0.3 {
        "release the free part with `defrag`".to_owned()
    } else {
        suggest_space(facts, quota)
    };
    let old = facts
        .view
        .inputs
        .live
        .map(|live| format!(" and up to {} are old revisions", ByteSize((size - free - live).max(0))))
        .unwrap_or_default();
    let message = format!(
        "its database uses {} of its quota of {}, of which {} is free inside{old}; at the quota all writes stop",
        ByteSize(size),
        ByteSize(quota),
        ByteSize(free)
    );
    let finding = ClusterFinding::new(severity, FindingCode::DbNearQuota, message, remedy);
    Some(finding.with_evidence("db_size", Value::Size(size)).with_evidence("quota", Value::Size(quota)))
}

/// Estimates when the database reaches its quota. Compactions free space, so the parts in use are compared, over at least an hour.
fn check_growth(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let (_, quota) = facts.size_and_quota(member, known)?;
    let in_use = member.known_status()?.db_in_use;
    let id = member.member.id.to_string();
    let knows_it = |visit: &&VisitRecord| visit.members.contains_key(&id);
    let is_older = |visit: &VisitRecord, hours: i64| facts.now.0 - visit.time >= hours * HOUR;
    // Over a day, compactions and busy hours even out. Over weeks, a growth that began lately would.
    let mut visits = facts.visits.iter().filter(knows_it);
    let of_yesterday = visits.clone().rfind(|visit| is_older(visit, 23));
    let earlier = of_yesterday.or_else(|| visits.find(|visit| is_older(visit, 1)))?;
    let (time, before) = (earlier.time, earlier.members.get(&id)?);
    let (grown, took) = (in_use - before.db_in_use, facts.now.0 - time);
    // A hundredth of the quota is less than what a compaction moves.
    if grown < quota / 100 {
        return None;
    }
    let left = i128::from((quota - in_use).max(0)) * i128::from(took) / i128::from(grown);
    let left = i64::try_from(left).ok()?;
    let severity = if left <= 4 * HOUR {
        Error
    } else if left <= 7 * 24 * HOUR {
        Warning
    } else {
        return None;
    };
    let (grown_size, took) = (ByteSize(grown), ElapsedTime(took).to_words());
    let message =
        format!("its data grew by {grown_size} in {took}, so it reaches its quota in {}", ElapsedTime(left).to_words());
    let remedy = format!("`usage` shows what grows; free space with `space recover{}`", quota_option(facts));
    let finding = ClusterFinding::new(severity, FindingCode::DbFullSoon, message, remedy);
    Some(finding.with_evidence("grown", Value::Size(grown)).with_evidence("time_left", Value::Elapsed(left)))
}

/// Reports a file that is mostly free. That alone harms nobody, because etcd uses the free part again.
fn check_free_pages(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let status = member.known_status()?;
    let free = (status.db_size - status.db_in_use).max(0);
    let is_fragmented = status.db_size >= 100 << 20 && ShareOfWhole::of(free, status.db_size)?.0 >= 0.45;
    // Close to the quota, the other finding says the same.
    if !is_fragmented || check_quota(facts, member, known).is_some() {
        return None;
    }
    let message = format!("{} of its {} are free inside the file", ByteSize(free), ByteSize(status.db_size));
    let remedy = "to release them, run `defrag`";
    Some(
        ClusterFinding::new(Info, FindingCode::DbFragmented, message, remedy)
            .with_evidence("db_free", Value::Size(free)),
    )
}

/// Number of revisions from which a history that was never compacted is a finding.
const MAX_UNCOMPACTED: i64 = 100_000;
/// Number of kept revisions that is always a finding.
const MAX_HISTORY: i64 = 1_000_000;

fn check_history(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let metrics = facts.members.iter().find_map(MemberFacts::newest_metrics)?;
    let value = |name: &str| metrics.value(name).map(to_integer);
    let compacted = value("etcd_debugging_mvcc_compact_revision")?;
    let current = value("etcd_debugging_mvcc_current_revision")?;
    let kept = current - compacted.max(0);
    let is_never = compacted <= 0;
    if kept <= MAX_HISTORY && !(is_never && kept > MAX_UNCOMPACTED) {
        return None;
    }
    let keys = value("etcd_debugging_mvcc_keys_total").map(|keys| format!(" for {keys} keys")).unwrap_or_default();
    let never = if is_never { "; the history was never compacted" } else { "" };
    let message = format!("etcd keeps {kept} revisions{keys}{never}");
    let remedy = "run `compact --keep 10000`, and start all members with --auto-compaction-retention";
    Some(
        ClusterFinding::new(Warning, FindingCode::HistoryNotCompacted, message, remedy)
            .with_evidence("revisions", kept),
    )
}
