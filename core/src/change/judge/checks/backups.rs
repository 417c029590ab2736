//! The backups, and data that the cluster has lost.

use super::super::code::FindingCode;
use super::super::facts::{BackupFacts, ClusterFacts, SoundBackup};
use super::super::finding::ClusterFinding;
use crate::releases::ReleaseSeverity::{Error, Warning};
use crate::units::{ElapsedTime, format_minutes, quote_argument};
use crate::value::Value;

const HOUR: i64 = 3_600_000_000_000;

pub(super) fn check_backups(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    found.extend(check_lost_revisions(facts));
    if let BackupFacts::Unreadable(why) = &facts.backups {
        let message = format!("the backups are out of reach: {why}");
        let remedy = "check that the disk is mounted and the folder is readable, or correct `backups` in the profile";
        found.push(ClusterFinding::new(Error, FindingCode::BackupFolderMissing, message, remedy));
    }
    let BackupFacts::Listed { folder, sound } = &facts.backups else { return };
    let remedy = format!("run `backup run {}`, and let a timer repeat it", quote_argument(folder));
    let Some(SoundBackup { time, revision, .. }) = sound.first() else {
        let message = format!("{folder} has no sound backup of this cluster");
        found.push(ClusterFinding::new(Error, FindingCode::BackupOld, message, remedy));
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
        format!("the newest sound backup is {} old; revisions since then: {missing}", ElapsedTime(age).to_words());
    let finding = ClusterFinding::new(severity, FindingCode::BackupOld, message, remedy);
    found.push(finding.with_evidence("age", Value::Elapsed(age)).with_evidence("missing_revisions", missing));
}

/// Checks that the revision has never gone back. A member that starts without its data dir begins at 1, with the same cluster ID.
fn check_lost_revisions(facts: &ClusterFacts) -> Option<ClusterFinding> {
    // Without a quorum, the members that answer may just be behind.
    let view = facts.later.iter().chain([&facts.view]).find(|view| view.accepts_writes())?;
    let current = view.newest_revision()?;
    if let BackupFacts::Listed { sound, .. } = &facts.backups
        && let Some((newest, highest)) = sound.first().zip(sound.iter().max_by_key(|backup| backup.revision))
        && highest.revision > current.min(newest.revision)
    {
        let (path, had, later) = (quote_argument(&highest.path), highest.revision, current.min(newest.revision));
        let message =
            format!("the cluster has lost data: {path} has revision {had}, and afterwards it had only {later}");
        let remedy = if facts.has_hosts {
            format!(
                "check that the members have their own data dirs; if these are lost, restore the backup with `snapshot restore plan {path} --hosts --allow cluster_serves`, which drops what was written since"
            )
        } else {
            format!(
                "check that the members have their own data dirs; if these are lost, `snapshot restore plan {path}` shows how to restore the backup"
            )
        };
        let finding = ClusterFinding::new(Error, FindingCode::RevisionLost, message, remedy);
        return Some(
            finding
                .with_evidence("backup", highest.path.as_str())
                .with_evidence("revision", later.0)
                .with_evidence("revision_before", had.0),
        );
    }
    // Clusters with etcd's default settings share one ID, so a note alone is no proof.
    let (time, had) = facts.noted_revision.filter(|(_, noted)| *noted > current)?;
    let time = format_minutes(time.0);
    let message = format!("a cluster with this ID had revision {had} on {time}, and this one has only {current}");
    let remedy = "check that the members have their own data dirs; if the cluster is meant to be new, the next change ends this finding";
    let finding = ClusterFinding::new(Warning, FindingCode::RevisionLost, message, remedy);
    Some(finding.with_evidence("revision", current.0).with_evidence("revision_before", had.0))
}
