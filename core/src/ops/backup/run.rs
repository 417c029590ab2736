//! `backup run`: saves a verified snapshot to a folder, and deletes expired ones.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Instant;

use chrono::Utc;

use super::error::{BackupFolderError, choose_folder};
use super::folder::{BackupFolderLock, FolderContents, has_backup_name, read_folder};
use super::history::filter_same_history;
use super::known::record_folder;
use super::list::{BackupRow, build_invalid_row, build_row};
use super::note::{BackupFile, BackupNote};
use super::retention::RetentionRules;
use crate::change::actions::save_snapshot::save_from_member;
use crate::change::revision_samples::record_revision;
use crate::event::OperationEvent;
use crate::format::check::check_file;
use crate::id::{ClusterId, Revision};
use crate::member::MemberRef;
use crate::offline;
use crate::ops::prelude::*;
use crate::units::{ByteSize, ElapsedTime, escape_word};

args! {
    /// Parameters of `backup run`.
    pub struct Args(
        /// The folder, which is created if it does not exist; by default `backups` of the profile.
        folder: Option<PathBuf>,
    ) {
        /// The member to read from; by default the healthy follower with the newest revision.
        member: Option<MemberRef>,
        /// Keep this number of latest backups. Without a number to keep, nothing is deleted.
        keep_last: Option<i64>,
        /// Keep the last backup of each hour, for this number of hours.
        keep_hourly: Option<i64>,
        /// Keep the last backup of each day, for this number of days.
        keep_daily: Option<i64>,
        /// Keep the last backup of each week, for this number of weeks.
        keep_weekly: Option<i64>,
        /// Keep the last backup of each month, for this number of months.
        keep_monthly: Option<i64>,
        /// Show which backups would be deleted, without saving or deleting any.
        dry_run: bool,
    }
}

choice! {
    /// The verdict of `backup run`.
    pub enum BackupVerdict {
        /// No older backup shows a loss.
        Done = "done",
        /// An older backup has data that the cluster has lost.
        Warning = "warning",
    }
}

record! {
    /// The result of `backup run`.
    pub struct BackupReport {
        /// The result in a few lines.
        #[serde(serialize_with = "crate::value::serialize_message")]
        summary: String,
        /// Done, or warning if an older backup has a higher revision, or an expired one another history: the cluster has lost data.
        #[role(Verdict)]
        verdict: BackupVerdict,
        /// The new backup; null for a dry run.
        #[role(Detail)]
        saved: Option<BackupRow>,
        /// The deleted backups, or those that would be deleted.
        #[role(Detail)]
        removed: Vec<BackupRow>,
        /// The remaining backups of the cluster, newest first.
        #[role(Detail)]
        kept: Vec<BackupRow>,
        /// The duration.
        #[role(Detail)]
        took: ElapsedTime,
    }
}

pub struct BackupRun;

impl Operation for BackupRun {
    const CARD: OperationCard = OperationCard {
        name: "backup run",
        summary: "Save a verified snapshot to a folder and delete expired ones.",
        details: "The file name has the cluster ID and the time. A JSON file with the same name describes the backup. Older backups are \
                  deleted only if the new one is valid. Only backups of this cluster with their original name and JSON file are \
                  deleted. The newest valid one and the one with the highest revision are always kept. A backup with another history, or one that is damaged by now, is kept \
                  with a warning; a dry run does not check this. It may be from this cluster before it lost data, or from another cluster \
                  with the same id: clusters that were started with etcd's defaults share one, and need a folder each. Hours, days, weeks \
                  (from Monday) and months are in UTC, and only those with a backup count. If the cluster lost data in such a period, the \
                  backup with the highest revision is kept too. The newest damaged backup is kept while it is among the latest. Only one \
                  `backup run` at a time uses a folder for the same cluster. It also removes what a killed run has left.",
        search: &["snapshot", "retention", "prune", "rotate", "schedule", "cron"],
        examples: &[
            example!(
                "Save a backup, and keep one for each of the last 7 days",
                folder = "/backup/etcd",
                keep_last = 3,
                keep_daily = 7
            ),
            example!("Show which backups would be deleted", folder = "/backup/etcd", keep_last = 3, dry_run = true),
        ],
        ..changes(Capability::Snapshot)
    };
    type Args = Args;
    type Report = BackupReport;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<BackupReport> {
        let start = Instant::now();
        let rules = parse_rules(&args)?;
        let folder = choose_folder(ctx, args.folder.clone())?;
        let view = ctx
            .run_cancellable(observe_cluster(ctx.require_cluster()?, ObserveDepth::Reads))
            .await?
            .require_access()?;
        let lock = if args.dry_run { None } else { Some(lock_folder(ctx, &folder, view.cluster_id)?) };
        record_revision(ctx.caller_dirs(), &view);
        let newest = match &lock {
            Some(lock) => ctx.run_cancellable(save_backup(ctx, &view, lock, args.member.as_ref())).await?,
            None => plan_backup(&view, args.member.as_ref())?,
        };
        if lock.is_some() {
            record_folder(ctx.caller_dirs(), view.cluster_id, &folder);
        }
        let (contents, mut removed, mut has_lost) = apply_retention(ctx, (&folder, args.dry_run), rules, &newest)?;
        if lock.is_some() && contents.backups.len() == 1 {
            ctx.send_event(&warn_first_backup(&folder));
        }
        if !newest.note.verified {
            // A damaged backup replaces no valid one. Older damaged ones are deleted, because they would fill the disk.
            removed.retain(|backup| !backup.note.verified);
        } else if lock.is_some() {
            let (same, has_other_history) = filter_same_history(ctx, &newest, removed).await;
            removed = same;
            has_lost |= has_other_history;
        }
        let done = lock.iter().try_for_each(|lock| lock.remove_all(&removed));
        if !newest.note.verified {
            return Err(BackupFolderError::SnapshotDamaged { path: newest.path }.into());
        }
        done?;
        let gone: BTreeSet<&Path> = removed.iter().map(|backup| &*backup.path).collect();
        let kept = contents.backups.iter().filter(|backup| !gone.contains(&*backup.path)).map(build_row);
        let report = BackupReport {
            summary: String::new(),
            verdict: if has_lost { BackupVerdict::Warning } else { BackupVerdict::Done },
            saved: lock.is_some().then(|| build_row(&newest)),
            removed: removed.iter().map(build_row).collect(),
            kept: kept.chain(contents.invalid.iter().map(build_invalid_row)).collect(),
            took: start.elapsed().into(),
        };
        Ok(BackupReport { summary: summarize_run(&report, &newest.note), ..report })
    }
}

fn summarize_run(report: &BackupReport, note: &BackupNote) -> String {
    let mut lines = vec![report.saved.as_ref().map_or_else(
        || "dry run: nothing was saved or deleted".to_owned(),
        |saved| {
            let (size, took) = (ByteSize(note.size), report.took.to_words());
            format!("saved {}\n{size}, revision {}, from {}, in {took}", saved.path, note.revision, note.member)
        },
    )];
    let verb = if report.saved.is_some() { "deleted" } else { "would delete" };
    lines.extend(report.removed.iter().map(|row| format!("{verb} {}", row.path)));
    lines.extend(report.kept.iter().filter_map(|row| Some(format!("{}: {}", row.path, row.error.as_ref()?))));
    lines.push(format!("backups kept: {}", report.kept.iter().filter(|row| row.error.is_none()).count()));
    lines.join("\n")
}

/// Locks the folder, and removes what killed runs have left.
fn lock_folder<'f>(ctx: &CallContext<'_>, folder: &'f Path, cluster_id: ClusterId) -> Result<BackupFolderLock<'f>> {
    let lock = BackupFolderLock::acquire(folder, cluster_id)?;
    let warn = |message: String| ctx.send_event(&OperationEvent::Warning { message });
    if !lock.is_locked() {
        warn(format!(
            "{} cannot be locked: do not start another `backup run` for it at the same time",
            folder.display()
        ));
    }
    for (name, removed) in lock.remove_leftovers()? {
        warn(match removed {
            Ok(()) => format!("removed {name}, left by a killed run"),
            Err(error) => format!("could not remove {name}, left by a killed run: {}", error.to_single_line()),
        });
    }
    Ok(lock)
}

/// Returns the backup that a run would save, with the fields that the retention rules need.
fn plan_backup(view: &ClusterView, member: Option<&MemberRef>) -> Result<BackupFile> {
    let revision = match member {
        Some(member) => view.select_member(member)?.known_status().map(|status| status.revision),
        None => view.newest_revision(),
    };
    let nothing = BackupNote::for_planned_backup(view.cluster_id, Utc::now());
    Ok(BackupFile {
        path: PathBuf::new(),
        note: BackupNote { revision: revision.unwrap_or(nothing.revision), ..nothing },
    })
}

/// Returns the contents of the folder for this cluster, the backups to delete, and whether revisions were lost.
/// Renamed backups are ignored by the rules. The new backup
/// is never deleted, even if the clock is wrong. A dry run counts the backup that it would save.
fn apply_retention(
    ctx: &CallContext<'_>,
    (folder, dry_run): (&Path, bool),
    rules: RetentionRules,
    newest: &BackupFile,
) -> Result<(FolderContents, Vec<BackupFile>, bool)> {
    let cluster_id = newest.note.cluster_id;
    BackupFolderError::check_folder(folder)?;
    let mut contents = if dry_run && !folder.exists() { FolderContents::default() } else { read_folder(folder)? };
    contents.backups.retain(|backup| backup.note.cluster_id == cluster_id);
    contents.invalid.retain(|invalid| invalid.cluster_id == Some(cluster_id));
    let now = Utc::now();
    let mut all = contents.backups.clone();
    let first_past = all.partition_point(|backup| backup.note.time > now);
    if first_past > 0 {
        ctx.send_event(&warn_future_times(first_past, "kept, and ignored by the retention rules"));
    }
    if dry_run {
        all.insert(first_past, newest.clone());
    }
    let loss = warn_lost_revisions(all.iter().skip(first_past)).inspect(|warning| ctx.send_event(warning));
    all.retain(|backup| has_backup_name(&backup.path) || backup == newest);
    let removed = rules.select_expired(&all, now).into_iter().filter(|backup| *backup != newest).cloned().collect();
    Ok((contents, removed, loss.is_some()))
}

/// Returns a warning if the newest valid backup has a lower revision than an older one. The backups must be sorted, newest first.
pub(super) fn warn_lost_revisions<'b>(backups: impl Iterator<Item = &'b BackupFile> + Clone) -> Option<OperationEvent> {
    let mut sound = backups.filter(|backup| backup.note.verified);
    let highest = sound.clone().max_by_key(|backup| backup.note.revision)?;
    let newest = sound.next().filter(|newest| newest.note.revision < highest.note.revision)?;
    let message = format!(
        "{} has revision {}, but the newest valid backup has only {}: the cluster has lost data, or the newest backup is from a member that \
         lags behind. The older backup is kept at least until a newer one exceeds its revision. If the cluster lacks data, restore the \
         older backup",
        highest.path.display(),
        highest.note.revision,
        newest.note.revision
    );
    Some(OperationEvent::Warning { message })
}

/// Warns that a folder had no backup of the cluster: its disk or share may not be mounted.
fn warn_first_backup(folder: &Path) -> OperationEvent {
    let message = format!(
        "{} had no backup of this cluster before. If you expected some, check that the disk is mounted",
        folder.display()
    );
    OperationEvent::Warning { message }
}

/// Warns about backups with a time in the future.
pub(super) fn warn_future_times(count: usize, handling: &str) -> OperationEvent {
    let message = format!("backups with a time in the future: {count}. A clock was wrong; they are {handling}");
    OperationEvent::Warning { message }
}

fn parse_rules(args: &Args) -> Result<RetentionRules, BadArgument> {
    let count = |value: Option<i64>, name: &str| {
        usize::try_from(value.unwrap_or(0)).map_err(|_| BadArgument::invalid(name, "is negative", "use 0 or more"))
    };
    Ok(RetentionRules {
        last: count(args.keep_last, "keep_last")?,
        hourly: count(args.keep_hourly, "keep_hourly")?,
        daily: count(args.keep_daily, "keep_daily")?,
        weekly: count(args.keep_weekly, "keep_weekly")?,
        monthly: count(args.keep_monthly, "keep_monthly")?,
    })
}

/// Saves and checks a snapshot, and adds it to the folder with its note.
async fn save_backup(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    lock: &BackupFolderLock<'_>,
    member: Option<&MemberRef>,
) -> Result<BackupFile> {
    let pending = lock.start_backup(Utc::now())?;
    let saved = save_from_member(ctx, view, pending.snapshot_path(), member).await;
    let saved = saved.map_err(|error| error.with_renamed_argument("path", "folder"))?;
    // The snapshot may have writes from after the request. A restore to a point in time must not include later data.
    let time = Utc::now();
    let checked = offline::read_file(ctx, "folder", pending.snapshot_path(), check_file).await?;
    let etcd = view.get(saved.member_id).and_then(|member| member.known_status()).map(|status| status.version.clone());
    let (revision, hash, total_keys) = match &checked.figures {
        // The rows of the last deletions may be compacted. A revision that is too low would look like lost data.
        Some(figures) => (Revision(checked.span.newest_revision()), figures.hash, figures.keys),
        None => (saved.revision, 0, 0),
    };
    let note = BackupNote {
        form: BackupNote::current_format(),
        time,
        cluster_id: view.cluster_id,
        member_id: saved.member_id,
        member: saved.member,
        etcd: escape_word(&etcd.unwrap_or_default()),
        version: escape_word(checked.records.applied.detect_storage_version()),
        revision,
        raft_index: checked.records.applied.consistent_index,
        size: saved.size.0,
        sha256: saved.sha256,
        hash,
        total_keys,
        verified: checked.is_sound() && checked.figures.is_some(),
    };
    pending.commit(lock, note)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_backup_in_a_folder_is_a_warning() {
        assert!(warn_first_backup("/mnt/nas/etcd".as_ref()).to_line().starts_with("warning: /mnt/nas/etcd "));
    }
}
