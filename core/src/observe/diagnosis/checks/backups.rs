//! Backup checks: their age, the last attempt, copies, encryption, the change log, and what they show of lost data.

use crate::id::Revision;
use crate::observe::diagnosis::facts::{BackupFacts, BackupStatus, ClusterFacts, RecoveryWindow, ValidBackup};
use crate::observe::diagnosis::finding::{ClusterFinding, FindingCode, finding_codes};
use crate::releases::ReleaseSeverity::{self, Error, Info, Warning};
use crate::units::{ElapsedTime, UtcTimestamp, format_minutes, quote_argument};
use crate::value::Value;

finding_codes! {
    20 REVISION_LOST = "revision_lost",
    420 BACKUP_OLD = "backup_old",
    421 LAST_BACKUP_FAILED = "last_backup_failed",
    422 BACKUP_CORRUPT = "backup_corrupt",
    423 BACKUP_COPY_MISSING = "backup_copy_missing",
    424 FOLLOWER_STOPPED = "follower_stopped",
    425 BACKUP_LACKS_REVISIONS = "backup_lacks_revisions",
    426 CHANGES_GAP = "changes_gap",
    428 BACKUP_UNENCRYPTED = "backup_unencrypted",
    430 BACKUP_FOLDER_MISSING = "backup_folder_missing",
}

pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_backups(facts, found);
    check_status(facts, found);
    check_changes(facts, found);
}

/// Formats a command that writes to a location, with what it needs to be accepted there.
fn format_command(command: &str, location: &str, status: &BackupStatus) -> String {
    let recipients = if status.needs_recipients { " --encrypt-to PUBLIC_KEY" } else { "" };
    format!("`{command} {}{recipients}`", quote_argument(location))
}

fn check_status(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let BackupFacts::Listed { location, valid, status, .. } = &facts.backups else { return };
    // Another host may have saved a backup since the failure.
    if let Some(time) = status.last_failure.filter(|time| valid.first().is_none_or(|newest| newest.time < *time)) {
        let message = format!("the last backup to {location} or its copy failed, at {}", format_minutes(time.0));
        let remedy = format!("run {} to see the cause", format_command("backup run", location, status));
        found.push(ClusterFinding::new(Warning, FindingCode::LAST_BACKUP_FAILED, message, remedy));
    }
    if let Some(first) = status.damage.first() {
        let more =
            if status.damage.len() > 1 { format!(" (and {} more)", status.damage.len() - 1) } else { String::new() };
        let message = format!("some backups cannot be restored: {first}{more}");
        let remedy = format!(
            "run `backup list {} --check` to list the affected backups; replace their files from a copy, or delete those backups",
            quote_argument(location)
        );
        found.push(ClusterFinding::new(Warning, FindingCode::BACKUP_CORRUPT, message, remedy));
    }
    if let Some(gaps) = &status.gaps {
        let message = format!("not all backups are complete: {gaps}");
        let remedy = "compare the members with `hash`. If they differ, save a backup from another member with `backup run --member \
                      NAME`, and run `cluster recover`. Keep all backups until the members agree and a newer backup is complete; then \
                      delete those that `backup list` shows with lacks_revisions and without a restorable_revision";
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
        let remedy = "run `backup run` and `backup follow` with this profile, and delete unencrypted backups that you no longer need";
        found.push(ClusterFinding::new(Warning, FindingCode::BACKUP_UNENCRYPTED, message, remedy));
    }
}

const HOUR: i64 = 3_600_000_000_000;

fn check_backups(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    found.extend(check_lost_revisions(facts));
    if let BackupFacts::Unreadable(why) = &facts.backups {
        let message = format!("cannot read the backup location: {why}");
        let remedy =
            "check that the location is mounted or reachable, and readable, or correct `backups` in the profile";
        found.push(ClusterFinding::new(Error, FindingCode::BACKUP_FOLDER_MISSING, message, remedy));
    }
    let BackupFacts::Listed { location, valid, status, .. } = &facts.backups else { return };
    let remedy = format!("run {}, and schedule it to run regularly", format_command("backup run", location, status));
    let Some(ValidBackup { time, revision, .. }) = valid.first() else {
        let message = format!("{location} has no valid backup of this cluster");
        found.push(ClusterFinding::new(Error, FindingCode::BACKUP_OLD, message, remedy));
        return;
    };
    let age = facts.now.0 - time.0;
    let severity = if age > 48 * HOUR {
        Error
    } else if age > 24 * HOUR {
        Warning
    } else {
        return;
    };
    let missing = facts.newest_view().newest_revision().map_or(0, |newest| (newest.0 - revision.0).max(0));
    let message =
        format!("the newest valid backup is {} old; revisions since then: {missing}", ElapsedTime(age).to_words());
    let finding = ClusterFinding::new(severity, FindingCode::BACKUP_OLD, message, remedy);
    found.push(finding.with_evidence("age", Value::Elapsed(age)).with_evidence("missing_revisions", missing));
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
        let age = times.find_current_span().map_or(Value::Null, |(_, to)| Value::Elapsed(times.listed.0 - to.0));
        found.push(
            ClusterFinding::new(Warning, FindingCode::FOLLOWER_STOPPED, message, remedy).with_evidence("age", age),
        );
    }
    let gaps = times.list_gaps();
    if !gaps.is_empty() {
        let is_notable = |(from, to): &(_, _)| {
            let (UtcTimestamp(from), UtcTimestamp(to)) = (*from, *to);
            to - from >= RecoveryWindow::SHORT_GAP && times.listed.0 - to <= 24 * HOUR
        };
        let severity = if gaps.iter().any(is_notable) { Warning } else { Info };
        let remedy = "check the log of the continuous backup for the cause: it was stopped, lagged, waited to take over, or missed events that \
                      were compacted. `--revision` still restores the events that it has stored";
        let message = format!("some points in time cannot be restored; {times}");
        found.push(ClusterFinding::new(severity, FindingCode::CHANGES_GAP, message, remedy));
    }
}

/// Finds a backup with a higher revision than the cluster had afterwards, and returns it with that lower revision. A snapshot has the
/// revision of its start and the time of its end, so those that overlap in time are not compared.
fn find_higher_backup<'b>(
    facts: &ClusterFacts,
    valid: &'b [ValidBackup],
    current: Revision,
) -> Option<(&'b ValidBackup, Revision)> {
    let newest = valid.first()?;
    let of_cluster = valid.iter().filter(|backup| backup.time <= facts.now).map(|backup| (backup, current));
    let earlier = valid.iter().filter(|backup| backup.time <= newest.started.unwrap_or(newest.time));
    let pairs = of_cluster.chain(earlier.map(|backup| (backup, newest.revision)));
    pairs.filter(|(backup, later)| backup.revision > *later).max_by_key(|(backup, later)| (backup.revision, -later.0))
}

const GAP_CAUTION: &str =
    " A backup that lacks revisions can also have wrong values, so use it only for writes that no complete one has.";

/// Names each history that may have data that the cluster lacks.
fn describe_abandoned(ends: &[ValidBackup], save: &str, severity: ReleaseSeverity) -> Option<ClusterFinding> {
    let (first, plan) =
        (ends.first()?, |end: &ValidBackup| format!("`snapshot restore plan {}`", quote_argument(&end.path)));
    let describe = |end: &ValidBackup| {
        let gap = if end.lacks_revisions { ", lacks revisions" } else { "" };
        format!("{} (revision {}, {}{gap})", quote_argument(&end.path), end.revision, format_minutes(end.time.0))
    };
    let (earlier, plans) = (
        ends.iter().map(describe).collect::<Vec<_>>().join(" or "),
        ends.iter().map(plan).collect::<Vec<_>>().join(" or "),
    );
    let message = format!(
        "the cluster is not shown to continue {earlier}: it may have lost data, or was restored without a revision bump, or a backup \
         is from a member that had lost writes"
    );
    let caution = if ends.iter().any(|end| end.lacks_revisions) { GAP_CAUTION } else { "" };
    // That history may be the only complete one.
    let remedy = format!(
        "first compare the members with `hash`. Unless all respond and agree, delete no backup, and run `cluster recover`. If they \
         agree, `snapshot diff keys FILE --live` compares a backup with the cluster. If the cluster lacks data, `undelete KEY --snapshot \
         FILE` brings back a key, and {plans} shows how to restore all of it, without the later writes.{caution} If it lacks nothing, run \
         {save}. Only if that backup lacks no revisions and this finding remains, delete the backups of the history that it then names, which \
         `backup list` shows in the column history_id, and its directory below `changes`"
    );
    let finding = ClusterFinding::new(severity, FindingCode::REVISION_LOST, message, remedy);
    Some(finding.with_evidence("backup", first.path.as_str()).with_evidence("revision_before", first.revision.0))
}

/// Checks that the revision has never gone back. A member that starts without its data directory begins at 1, with the
/// same cluster ID.
fn check_lost_revisions(facts: &ClusterFacts) -> Option<ClusterFinding> {
    // Without a quorum, the members that respond may just be behind.
    let view = facts.later.iter().chain([&facts.view]).find(|view| view.accepts_writes())?;
    let current = view.newest_revision()?;
    if let Some(finding) = compare_with_backups(facts, current) {
        return Some(finding);
    }
    // Clusters with etcd's default settings share one ID, so the local history alone is no proof.
    let (time, had) = facts.last_seen_revision.filter(|(_, seen)| *seen > current)?;
    let time = format_minutes(time.0);
    let message =
        format!("a cluster with this ID was at revision {had} on {time}, but the current revision is only {current}");
    let remedy = "check that the members use their original data directories; if the cluster was recreated on purpose, this finding disappears after the next change that etcdsh makes";
    let finding = ClusterFinding::new(Warning, FindingCode::REVISION_LOST, message, remedy);
    Some(finding.with_evidence("revision", current.0).with_evidence("revision_before", had.0))
}

fn compare_with_backups(facts: &ClusterFacts, current: Revision) -> Option<ClusterFinding> {
    let BackupFacts::Listed { location, valid, status, .. } = &facts.backups else { return None };
    let save = format_command("backup run", location, status);
    let is_ahead = |end: &&ValidBackup| status.is_log_ahead && end.time <= facts.now && end.revision > current;
    let log_ahead = status.fullest.as_ref().filter(is_ahead).map(|end| (end, current));
    let Some((highest, later)) = find_higher_backup(facts, valid, current).or(log_ahead) else {
        return describe_abandoned(&status.abandoned, &save, Warning);
    };
    // After several losses, the highest revision may be that of a cluster that began empty.
    if status.abandoned.iter().any(|end| status.fullest.as_ref().is_none_or(|fullest| fullest.path != end.path)) {
        let mut ends = status.abandoned.clone();
        ends.extend(status.fullest.clone().filter(|fullest| ends.iter().all(|end| end.path != fullest.path)));
        return describe_abandoned(&ends, &save, Error);
    }
    // A backup shows only what one member had, and a member that has lost rows can be behind the others, or ahead of them.
    let is_proof = |it: &ValidBackup| !it.lacks_revisions && it.time <= facts.now && it.revision > current;
    let is_proven = valid.iter().chain(log_ahead.map(|(end, _)| end)).any(is_proof);
    // The change log may have more of the lost history than any snapshot, and a restore may have superseded the snapshot.
    let highest = status.fullest.as_ref().filter(|fullest| fullest.revision > later).unwrap_or(highest);
    let (path, had) = (quote_argument(&highest.path), highest.revision);
    let remedy = if facts.has_hosts {
        format!(
            "check that the members use the data directories that they had at the time of that backup, and let `cluster recover --dry-run` look for a disk with newer data; if there is none, restore the backup with `snapshot restore plan {path} --hosts --allow cluster_serves`, which discards all later writes"
        )
    } else {
        format!(
            "check that the members use the data directories that they had at the time of that backup; if those are lost, `snapshot restore plan {path}` shows how to restore the backup"
        )
    };
    let accept = "move the backups of that history, and its change log, out of the location";
    let finding = if is_proven && !highest.lacks_revisions {
        let message = format!(
            "the cluster has lost data: its revision went back from {had}, which the backup {path} has, to {later}"
        );
        let remedy = format!(
            "if the cluster went back on purpose, or that backup is from a member that differed from the others and has been \
             repaired, {accept}. Otherwise {remedy}"
        );
        ClusterFinding::new(Error, FindingCode::REVISION_LOST, message, remedy)
    } else {
        let (doubt, caution) = match highest.lacks_revisions {
            true => ("that backup, which lacks revisions, is from a member that differed from the others", GAP_CAUTION),
            false => ("the newest backup is from a member that lagged or had lost writes", ""),
        };
        let message = format!(
            "the revision seems to have gone back from {had}, which the backup {path} has, to {later}: the cluster has lost data, or \
             {doubt}"
        );
        let complete = valid.iter().find(|it| highest.lacks_revisions && !it.lacks_revisions && it.time < highest.time);
        let file = quote_argument(&complete.unwrap_or(highest).path);
        let remedy = format!(
            "first compare the members with `hash`. Unless all respond and agree, run `cluster recover`. If they agree, and \
             `snapshot diff keys {file} --live` shows only later changes, restore nothing, and run {save}; if this finding then \
             remains, or the cluster went back on purpose, {accept}.{caution} If the cluster lacks data, {remedy}"
        );
        ClusterFinding::new(Error, FindingCode::REVISION_LOST, message, remedy)
    };
    Some(
        finding
            .with_evidence("backup", highest.path.as_str())
            .with_evidence("revision", later.0)
            .with_evidence("revision_before", had.0),
    )
}
