//! Checks that the cluster has not lost data that a backup, or an earlier run on this host, has seen.

use etcdsh_base::id::Revision;
use etcdsh_base::severity::Severity::{self, Error, Warning};
use etcdsh_base::units::{format_minutes, quote_argument};
use itertools::Itertools;

use super::backups::format_command;
use crate::diagnosis::facts::{BackupFacts, ClusterFacts, ValidBackup};
use crate::diagnosis::finding::{ClusterFinding, FindingCode, finding_codes};
use crate::local_history::SHARED_ID_ADVICE;

finding_codes! {
    20 REVISION_LOST,
}

/// Finds a backup with a higher revision than the cluster had afterwards, and returns it with that lower revision. A
/// snapshot has the revision of its start and the time of its end, so those that overlap in time are not compared.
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

/// Checks that the revision has never gone back. A member that starts without its data directory begins at 1, with the
/// same cluster ID.
pub(super) fn check_lost_revisions(facts: &ClusterFacts) -> Option<ClusterFinding> {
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
    let remedy = format!(
        "check that the members use their original data directories; {SHARED_ID_ADVICE}. If the cluster was recreated on \
         purpose, this finding disappears after `backup accept LOCATION`, or the next change that etcdsh makes"
    );
    let finding = ClusterFinding::new(Warning, FindingCode::REVISION_LOST, message, remedy);
    Some(finding.with_evidence("revision", current.0).with_evidence("revision_before", had.0))
}

/// Lists the backups for which `doctor` reports a loss, so that `cluster recover` cannot disagree with it.
pub fn list_lost_backups(facts: &ClusterFacts) -> Vec<&ValidBackup> {
    let BackupFacts::Listed { valid, status, .. } = &facts.backups else { return Vec::new() };
    let Some(finding) = check_lost_revisions(facts) else { return Vec::new() };

    let is_named = |backup: &&ValidBackup| finding.evidence.get("backup") == Some(&backup.path.as_str().into());
    status.abandoned.iter().chain(status.fullest.iter().chain(valid).find(is_named)).collect()
}

/// The parts of a remedy that name the backup location.
struct BackupCommands {
    backup_run: String,
    accept: String,
}

fn compare_with_backups(facts: &ClusterFacts, current: Revision) -> Option<ClusterFinding> {
    let BackupFacts::Listed { location, valid, status, .. } = &facts.backups else { return None };
    let commands = BackupCommands {
        backup_run: format_command("backup run", location, status),
        accept: format!(
            "run `backup accept {}`, which keeps the earlier backups until `backup delete` removes them",
            quote_argument(location)
        ),
    };

    let is_ahead = |end: &&ValidBackup| status.is_log_ahead && end.time <= facts.now && end.revision > current;
    let log_ahead = status.fullest.as_ref().filter(is_ahead).map(|end| (end, current));
    let Some((highest, later)) = find_higher_backup(facts, valid, current).or(log_ahead) else {
        return describe_ends(&status.abandoned, &status.complete, &commands, Warning);
    };

    // After several losses, the highest revision may be that of a cluster that began empty.
    if status.abandoned.iter().any(|end| status.fullest.as_ref().is_none_or(|fullest| fullest.path != end.path)) {
        let mut ends = status.abandoned.clone();
        if let Some(fullest) = &status.fullest
            && ends.iter().all(|end| end.path != fullest.path)
        {
            ends.push(fullest.clone());
        }
        return describe_ends(&ends, &status.complete, &commands, Error);
    }

    // A backup shows only what one member had, and a member that has lost rows can be behind the others, or ahead of
    // them.
    let is_proof =
        |backup: &ValidBackup| !backup.lacks_revisions && backup.time <= facts.now && backup.revision > current;
    let is_proven = valid.iter().chain(log_ahead.map(|(end, _)| end)).any(is_proof);

    // The change log may have more of the lost history than any snapshot, and a restore may have superseded the
    // snapshot.
    let highest = status.fullest.as_ref().filter(|fullest| fullest.revision > later).unwrap_or(highest);
    let finding = if highest.lacks_revisions {
        describe_incomplete(std::slice::from_ref(highest), &status.complete, &commands, Error)
    } else {
        describe_lower_revision(facts, highest, later, is_proven, &commands)
    };
    Some(
        finding
            .with_evidence("backup", highest.path.as_str())
            .with_evidence("revision", later.0)
            .with_evidence("revision_before", highest.revision.0),
    )
}

/// Reports the last states of the histories that the cluster is not shown to continue, if there are any.
fn describe_ends(
    ends: &[ValidBackup],
    complete: &[ValidBackup],
    commands: &BackupCommands,
    severity: Severity,
) -> Option<ClusterFinding> {
    let first = ends.first()?;
    let finding = if ends.iter().any(|end| end.lacks_revisions) {
        describe_incomplete(ends, complete, commands, severity)
    } else {
        describe_abandoned(ends, commands, severity)
    };
    Some(finding.with_evidence("backup", first.path.as_str()).with_evidence("revision_before", first.revision.0))
}

fn list_states(states: &[ValidBackup]) -> String {
    let describe = |state: &ValidBackup| {
        let path = quote_argument(&state.path);
        let gap = if state.lacks_revisions { ", lacks revisions" } else { "" };
        format!("{path} (revision {}, {}{gap})", state.revision, format_minutes(state.time.0))
    };
    states.iter().map(describe).join(" or ")
}

/// Names each history that may have data that the cluster lacks.
fn describe_abandoned(
    ends: &[ValidBackup],
    BackupCommands { backup_run, accept }: &BackupCommands,
    severity: Severity,
) -> ClusterFinding {
    let plan = |end: &ValidBackup| format!("`snapshot restore plan {}`", quote_argument(&end.path));
    let earlier = list_states(ends);
    let plans = ends.iter().map(plan).join(" or ");

    let message = format!(
        "the cluster is not shown to continue {earlier}: it may have lost data, or was restored without a revision bump, or a backup \
         is from a member that had lost writes"
    );

    // That history may be the only complete one.
    let remedy = format!(
        "first compare the members with `hash`. Unless all respond and agree, delete no backup, and run `cluster recover`. If they \
         agree, `snapshot diff keys FILE --live` compares a backup with the cluster. If the cluster lacks data, `undelete KEY --snapshot \
         FILE` brings back a key, and {plans} shows how to restore all of it, without the later writes. If it lacks nothing, run \
         {backup_run}. Only if that backup lacks no revisions and this finding remains, {accept}"
    );
    ClusterFinding::new(severity, FindingCode::REVISION_LOST, message, remedy)
}

/// Reports states of which one lacks revisions. It may be the best or the worst one to restore, so no command of the
/// remedy names a file.
fn describe_incomplete(
    ends: &[ValidBackup],
    complete: &[ValidBackup],
    BackupCommands { backup_run, accept }: &BackupCommands,
    severity: Severity,
) -> ClusterFinding {
    let earlier = list_states(ends);
    let message = format!(
        "the cluster is not shown to continue {earlier}: either it has lost data, or only the member that sent the incomplete backup did"
    );

    let backups = if complete.is_empty() { "there is none".to_owned() } else { list_states(complete) };
    let remedy = format!(
        "first compare the members with `hash`. Unless all respond and agree, delete no backup, and run `cluster recover`. If they \
         agree, run `snapshot diff keys FILE --live` for each of the newest complete backups: {backups}. If the cluster lacks data, \
         `snapshot restore plan FILE` shows how to restore one, without the later writes. A backup that lacks revisions can also \
         have wrong values, so restore it only for later writes that neither the cluster nor a complete backup has. If the cluster \
         lacks nothing, run {backup_run}. If that backup is complete and this finding remains, {accept}"
    );
    ClusterFinding::new(severity, FindingCode::REVISION_LOST, message, remedy)
}

/// Reports a complete state with a higher revision than a later one. Only the cluster's own revision proves a loss.
fn describe_lower_revision(
    facts: &ClusterFacts,
    highest: &ValidBackup,
    later: Revision,
    is_proven: bool,
    BackupCommands { backup_run, accept }: &BackupCommands,
) -> ClusterFinding {
    let path = quote_argument(&highest.path);
    let had = highest.revision;
    let restore = if facts.has_hosts {
        format!(
            "check that the members use the data directories that they had at the time of that backup, and let `cluster recover --dry-run` look for a disk with newer data; if there is none, restore the backup with `restore cluster {path} --allow cluster_serves`, which discards all later writes"
        )
    } else {
        format!(
            "check that the members use the data directories that they had at the time of that backup; if those are lost, `snapshot restore plan {path}` shows how to restore the backup"
        )
    };

    if is_proven {
        let message = format!(
            "the cluster has lost data: its revision went back from {had}, which the backup {path} has, to {later}"
        );
        let remedy = format!(
            "{restore}. If the cluster went back on purpose, or that backup is from a member that differed from the others and has \
             been repaired, {accept}"
        );
        return ClusterFinding::new(Error, FindingCode::REVISION_LOST, message, remedy);
    }

    let message = format!(
        "the revision seems to have gone back from {had}, which the backup {path} has, to {later}: the cluster has lost data, or \
         another backup is from a member that lagged or had lost writes"
    );
    let remedy = format!(
        "first compare the members with `hash`. Unless all respond and agree, run `cluster recover`. If they agree and the cluster \
         lacks data, {restore}. If `snapshot diff keys {path} --live` shows only later changes, restore nothing, and run {backup_run}; \
         if this finding then remains, or the cluster went back on purpose, {accept}"
    );
    ClusterFinding::new(Error, FindingCode::REVISION_LOST, message, remedy)
}
