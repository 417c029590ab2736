//! Backup checks: their age, the last attempt, copies, encryption and the change log.

use etcdsh_base::severity::Severity::{Error, Info, Warning};
use etcdsh_base::units::{ElapsedTime, UtcTimestamp, format_minutes, quote_argument};
use etcdsh_base::value::Value;

use crate::diagnosis::facts::{BackupFacts, BackupStatus, ClusterFacts, RecoveryWindow};
use crate::diagnosis::finding::{ClusterFinding, FindingCode, finding_codes};

finding_codes! {
    420 BACKUP_OLD,
    421 LAST_BACKUP_FAILED,
    422 BACKUP_CORRUPT,
    423 BACKUP_COPY_MISSING,
    424 FOLLOWER_STOPPED,
    425 BACKUP_LACKS_REVISIONS,
    426 CHANGES_GAP,
    428 BACKUP_UNENCRYPTED,
    430 BACKUP_FOLDER_MISSING,
}

pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_backups(facts, found);
    check_status(facts, found);
    check_changes(facts, found);
}

/// Formats a command that writes to a location, with what it needs to be accepted there.
pub(super) fn format_command(command: &str, location: &str, status: &BackupStatus) -> String {
    let recipients = if status.needs_recipients { " --encrypt-to PUBLIC_KEY" } else { "" };
    format!("`{command} {}{recipients}`", quote_argument(location))
}

fn check_status(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let BackupFacts::Listed { location, valid, status, .. } = &facts.backups else { return };

    // Another host may have saved a backup since the failure.
    if let Some(time) = status.last_failure
        && valid.first().is_none_or(|newest| newest.time < time)
    {
        let message = format!("the last backup to {location} or its copy failed, at {}", format_minutes(time.0));
        let remedy = format!("run {} to see the cause", format_command("backup run", location, status));
        found.push(ClusterFinding::new(Warning, FindingCode::LAST_BACKUP_FAILED, message, remedy));
    }

    if let Some(first) = status.damage.first() {
        let more =
            if status.damage.len() > 1 { format!(" (and {} more)", status.damage.len() - 1) } else { String::new() };
        let message = format!("some backups cannot be restored: {first}{more}");
        let remedy = format!(
            "run `backup list {} --check` to list the affected backups; replace their files from a copy, or remove them with `backup delete`",
            quote_argument(location)
        );
        found.push(ClusterFinding::new(Warning, FindingCode::BACKUP_CORRUPT, message, remedy));
    }

    if let Some(gaps) = &status.gaps {
        let message = format!("not all backups are complete: {gaps}");
        let remedy = "compare the members with `hash`. If they differ, save a backup from another member with `backup run --member \
                      NAME`, and run `cluster recover`. Keep all backups until the members agree and a newer backup is complete; then \
                      run `backup delete` for those that `backup list` shows with lacks_revisions and without a restorable_revision";
        found.push(ClusterFinding::new(Warning, FindingCode::BACKUP_LACKS_REVISIONS, message, remedy));
    }

    for (other, reason) in &status.missing_copies {
        let message = format!("the second backup location {other} is not up to date: {reason}");
        let remedy = format!(
            "run `backup copy {} {}`, and check the log of `backup run`",
            quote_argument(location),
            quote_argument(other)
        );
        found.push(
            ClusterFinding::new(Warning, FindingCode::BACKUP_COPY_MISSING, message, remedy)
                .with_evidence("location", other.as_str()),
        );
    }

    if !status.unencrypted.is_empty() {
        let message =
            format!("the profile has `encrypt_to`, but this is not encrypted: {}", status.unencrypted.join(", and "));
        let remedy = "run `backup run` and `backup follow` with this profile, and `backup delete` for unencrypted backups that you no longer need";
        found.push(ClusterFinding::new(Warning, FindingCode::BACKUP_UNENCRYPTED, message, remedy));
    }
}

const HOUR: i64 = 3_600_000_000_000;

fn check_backups(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    if let BackupFacts::Unreadable(why) = &facts.backups {
        let message = format!("cannot read the backup location: {why}");
        let remedy =
            "check that the location is mounted or reachable, and readable, or correct `backups` in the profile";
        found.push(ClusterFinding::new(Error, FindingCode::BACKUP_FOLDER_MISSING, message, remedy));
    }

    let BackupFacts::Listed { location, valid, status, .. } = &facts.backups else { return };
    let remedy = format!("run {}, and schedule it to run regularly", format_command("backup run", location, status));
    let Some(time) = facts.backups.find_newest_time() else {
        let message = format!("{location} has no valid backup of this cluster");
        found.push(ClusterFinding::new(Error, FindingCode::BACKUP_OLD, message, remedy));
        return;
    };

    let age = facts.now.0 - time.0;
    let severity = if age > 2 * BackupFacts::OLD_AGE {
        Error
    } else if age > BackupFacts::OLD_AGE {
        Warning
    } else {
        return;
    };

    let message = format!("the newest valid backup is {} old", ElapsedTime(age).to_words());
    let mut finding = ClusterFinding::new(severity, FindingCode::BACKUP_OLD, message, remedy)
        .with_evidence("age", Value::Elapsed(age));
    if let Some(own) = valid.first().filter(|own| own.time == time) {
        let missing = facts.newest_view().newest_revision().map_or(0, |newest| (newest.0 - own.revision.0).max(0));
        finding.message += &format!("; revisions since then: {missing}");
        finding = finding.with_evidence("missing_revisions", missing);
    }
    found.push(finding);
}

/// Checks the change log of `backup follow`.
fn check_changes(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let BackupFacts::Listed { location, restorable: Some(times), status, .. } = &facts.backups else { return };

    if !times.is_current() {
        let cause = if times.was_stopped { "was stopped" } else { "is not saving new events" };
        let message = format!("the continuous backup {cause}; {times}");
        let remedy = format!(
            "run {}, or check its log if it is already running",
            format_command("backup follow", location, status)
        );
        let age = times.current_span().map_or(Value::Null, |(_, to)| Value::Elapsed(times.listed.0 - to.0));
        found.push(
            ClusterFinding::new(Warning, FindingCode::FOLLOWER_STOPPED, message, remedy).with_evidence("age", age),
        );
    }

    let gaps = times.list_gaps();
    if !gaps.is_empty() {
        let is_notable = |(from, to): &(UtcTimestamp, UtcTimestamp)| {
            to.0 - from.0 >= RecoveryWindow::SHORT_GAP && times.listed.0 - to.0 <= 24 * HOUR
        };
        let severity = if gaps.iter().any(is_notable) { Warning } else { Info };
        let remedy = "check the log of the continuous backup for the cause: it was stopped, lagged, waited to take over, or missed events that \
                      were compacted. `--revision` still restores the events that it has stored";
        let message = format!("some points in time cannot be restored; {times}");
        found.push(ClusterFinding::new(severity, FindingCode::CHANGES_GAP, message, remedy));
    }
}
