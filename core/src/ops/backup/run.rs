//! `backup run`: saves a verified snapshot to a folder, and deletes expired ones.
//!
//! An older backup can be deleted because a newer one has its data. That is not true if the revision decreased in between: the data dir was
//! wiped and the cluster restarted with the same ID, or the backup came from a member that lags behind. So the retention rules also keep
//! the backup with the highest revision of each period. Clusters that start with the same peer URLs have the same ID too, so a backup is
//! only deleted if the new one continues its history.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use chrono::{DateTime, Datelike, Timelike, Utc};

use super::folder::{
    BackupFile, BackupFolderError, BackupFolderLock, BackupNote, FolderContents, NOTE_FORMAT, choose_folder,
    has_backup_name, is_gone, read_folder,
};
use super::list::{BackupRow, build_invalid_row, build_row};
use super::record_folder;
use crate::change::actions::save_snapshot::save_from_member;
use crate::change::replay::Replay;
use crate::change::revision_samples::record_revision;
use crate::context::CallContext;
use crate::error::Result;
use crate::format::check::check_file;
use crate::format::diff::{DiffOptions, compare_stores};
use crate::format::store::open_store;
use crate::ops::prelude::*;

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

pub(crate) struct BackupRun;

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
        let view = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await?.require_access()?;
        if let Some(replay) = ctx.replay() {
            args.member.iter().try_for_each(|member| view.select_member(member).map(drop))?;
            return replay_run(replay, &folder, rules, args.dry_run);
        }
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

/// Adds a backup to a recording, and deletes the expired ones there.
fn replay_run(replay: &Replay, folder: &Path, rules: RetentionRules, dry_run: bool) -> Result<BackupReport> {
    let (mut contents, now) = replay.read_backups()?;
    let newest = replay.predict_backup(folder, now);
    contents.backups.retain(|backup| backup.path != newest.path);
    contents.backups.insert(contents.backups.partition_point(|backup| backup.note.time > now), newest.clone());
    let is_own = |backup: &&BackupFile| backup.note.cluster_id == newest.note.cluster_id;
    let own: Vec<_> = contents.backups.iter().filter(is_own).filter(|it| has_backup_name(&it.path)).cloned().collect();
    let removed: Vec<_> = rules.select_expired(&own, now).into_iter().filter(|backup| **backup != newest).collect();
    contents.backups.retain(|backup| !removed.contains(&backup));
    if !dry_run {
        replay.replace_backups(folder, &contents, now);
    }
    let kept = contents.backups.iter().filter(is_own).filter(|backup| !dry_run || **backup != newest);
    let report = BackupReport {
        summary: "replay of backup run: no file was saved or deleted".to_owned(),
        verdict: BackupVerdict::Done,
        saved: (!dry_run).then(|| build_row(&newest)),
        removed: removed.into_iter().map(build_row).collect(),
        kept: kept.map(build_row).collect(),
        took: ElapsedTime(0),
    };
    Ok(if dry_run { BackupReport { summary: summarize_run(&report, &newest.note), ..report } } else { report })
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
    let checked = file_source::read_file(ctx, "folder", pending.snapshot_path(), check_file).await?;
    let etcd = view.get(saved.member_id).and_then(|member| member.known_status()).map(|status| status.version.clone());
    let (revision, hash, total_keys) = match &checked.figures {
        // The rows of the last deletions may be compacted. A revision that is too low would look like lost data.
        Some(figures) => (Revision(checked.span.newest_revision()), figures.hash, figures.keys),
        None => (saved.revision, 0, 0),
    };
    let note = BackupNote {
        form: NOTE_FORMAT,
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

/// The number of backups to keep by each rule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct RetentionRules {
    last: usize,
    hourly: usize,
    daily: usize,
    weekly: usize,
    monthly: usize,
}

impl RetentionRules {
    /// Returns true if there is any rule.
    fn is_set(&self) -> bool {
        *self != RetentionRules::default()
    }

    /// Returns the backups to delete. The input has the backups of one cluster, newest first. The newest valid one and the one with the
    /// highest revision are always kept.
    ///
    /// Backups with a time in the future are kept and not counted, so that they replace no backup with a correct time: a clock was wrong.
    fn select_expired<'b>(&self, backups: &'b [BackupFile], now: DateTime<Utc>) -> Vec<&'b BackupFile> {
        if !self.is_set() {
            return Vec::new();
        }
        let past = || backups.iter().enumerate().filter(|(_, backup)| backup.note.time <= now);
        let verified = || past().filter(|(_, backup)| backup.note.verified);
        let mut kept: BTreeSet<usize> = verified().take(self.last).map(|(at, _)| at).collect();
        // Damaged backups do not count. The newest one is kept for analysis, while it is among the latest.
        kept.extend(past().take(self.last.max(1)).find(|(_, backup)| !backup.note.verified).map(|(at, _)| at));
        let mut keep_periods = |count: usize, period: &dyn Fn(&BackupNote) -> (i32, u32)| {
            let mut highest = BTreeMap::new();
            for (at, BackupFile { note, .. }) in verified() {
                let period = period(note);
                if let Some(known) = highest.get_mut(&period) {
                    *known = (note.revision, Reverse(at)).max(*known);
                } else if highest.len() < count {
                    highest.insert(period, (note.revision, Reverse(at)));
                    kept.insert(at);
                }
            }
            kept.extend(highest.into_values().map(|(_, Reverse(at))| at));
        };
        keep_periods(1, &|_| (0, 0));
        keep_periods(self.hourly, &|note| (note.time.num_days_from_ce(), note.time.hour()));
        keep_periods(self.daily, &|note| (note.time.num_days_from_ce(), 0));
        keep_periods(self.weekly, &|note| (note.time.iso_week().year(), note.time.iso_week().week()));
        keep_periods(self.monthly, &|note| (note.time.year(), note.time.month()));
        past().filter(|(at, _)| !kept.contains(at)).map(|(_, backup)| backup).collect()
    }
}

/// Returns the older backups whose history the new one continues. Others are kept with a warning: they may be the last copy of their
/// cluster. The flag is true if one has another history.
async fn filter_same_history(
    ctx: &CallContext<'_>,
    new: &BackupFile,
    older: Vec<BackupFile>,
) -> (Vec<BackupFile>, bool) {
    let (mut same, mut has_other) = (Vec::new(), false);
    for old in older {
        // A backup that was damaged when it was saved is not worth keeping.
        let comparison = if old.note.verified { has_diverged(ctx, new, &old).await } else { Ok(false) };
        has_other |= matches!(comparison, Ok(true));
        let reason = match comparison {
            Ok(false) => {
                same.push(old);
                continue;
            }
            Ok(true) => OTHER_HISTORY,
            // The new backup is complete. Backups that were not compared are kept.
            Err(_) if ctx.cancel_token().is_cancelled() => break,
            Err(_) => UNREADABLE,
        };
        ctx.send_event(&OperationEvent::Warning {
            message: format!("{} is kept until you delete it: {reason}", old.path.display()),
        });
    }
    (same, has_other)
}

/// The reason to keep a backup with another history.
const OTHER_HISTORY: &str = "its history differs from that of the new backup. It is from this cluster before it lost data, or from \
                     another cluster with the same ID, which needs its own folder";
/// The reason to keep a backup that is no longer readable.
const UNREADABLE: &str = "it cannot be compared with the new backup. Run `snapshot verify` for details";

async fn has_diverged(ctx: &CallContext<'_>, new: &BackupFile, old: &BackupFile) -> Result<bool> {
    let new = new.path.clone();
    // No key has this prefix, so that only the histories are compared.
    let options = DiffOptions { prefix: vec![0xff; 64], ..DiffOptions::default() };
    let compare = move |old: &BoltFile| {
        compare_stores(old, &open_store(&new, Arc::clone(old.read_control()))?, &options, |_| false)
    };
    match file_source::read_file(ctx, "folder", &old.path, compare).await {
        // Another machine that uses this folder has already deleted it.
        Err(_) if is_gone(&old.path) => Ok(false),
        compared => Ok(compared?.history.diverged.is_some()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_backup_in_a_folder_is_a_warning() {
        assert!(warn_first_backup("/mnt/nas/etcd".as_ref()).to_line().starts_with("warning: /mnt/nas/etcd "));
    }

    fn at(text: &str) -> DateTime<Utc> {
        DateTime::parse_from_rfc3339(text).unwrap().to_utc()
    }

    fn now() -> DateTime<Utc> {
        at("2026-11-27T12:30:00Z")
    }

    fn backup(name: &str, time: DateTime<Utc>, verified: bool) -> BackupFile {
        BackupFile {
            path: format!("/b/{name}.db").into(),
            note: BackupNote { verified, ..BackupNote::for_planned_backup(ClusterId(1), time) },
        }
    }

    fn removed_of<'b>(rules: RetentionRules, backups: &'b [BackupFile]) -> Vec<std::borrow::Cow<'b, str>> {
        let removed = rules.select_expired(backups, now());
        removed.iter().map(|backup| backup.path.file_stem().unwrap().to_string_lossy()).collect()
    }

    /// Applies the rules to backups of these ages in hours, newest first. Those in `bad` are damaged.
    fn removed(rules: RetentionRules, hours: &[i64], bad: &[i64]) -> Vec<i64> {
        let build_backup =
            |ago: &i64| backup(&ago.to_string(), now() - chrono::Duration::hours(*ago), !bad.contains(ago));
        let backups: Vec<_> = hours.iter().map(build_backup).collect();
        removed_of(rules, &backups).iter().map(|name| name.parse().unwrap()).collect()
    }

    const NONE: RetentionRules = RetentionRules { last: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0 };

    #[test]
    fn each_rule_keeps_its_backups() {
        let hours = [0, 1, 2, 3, 24, 25, 48, 24 * 7, 24 * 14, 24 * 40];
        assert_eq!(removed(NONE, &hours, &[]), [0_i64; 0]);
        assert_eq!(removed(RetentionRules { last: 2, ..NONE }, &hours, &[]), hours[2..]);
        assert_eq!(removed(RetentionRules { hourly: 3, ..NONE }, &hours, &[]), hours[3..]);
        assert_eq!(removed(RetentionRules { daily: 3, ..NONE }, &hours, &[]), [1, 2, 3, 25, 168, 336, 960]);
        assert_eq!(removed(RetentionRules { weekly: 2, ..NONE }, &hours, &[]), [1, 2, 3, 24, 25, 48, 336, 960]);
        assert_eq!(removed(RetentionRules { monthly: 9, ..NONE }, &hours, &[]), [1, 2, 3, 24, 25, 48, 168, 336]);
        assert_eq!(
            removed(RetentionRules { last: 1, daily: 2, monthly: 2, ..NONE }, &hours, &[]),
            [1, 2, 3, 25, 48, 168, 336]
        );
    }

    #[test]
    fn periods_without_backups_do_not_count() {
        // As in restic and borg: three days with a backup, however far apart.
        let hours = [0, 24 * 10, 24 * 10 + 1, 24 * 300, 24 * 301];
        assert_eq!(removed(RetentionRules { daily: 3, ..NONE }, &hours, &[]), [241, 24 * 301]);
    }

    #[test]
    fn iso_weeks_continue_over_new_year() {
        // Week 1 of 2025 began on 30 December, and week 53 of 2020 ended on 3 January.
        let days = ["2025-01-05", "2024-12-30", "2024-12-29", "2021-01-03", "2020-12-28", "2020-12-27"];
        let backups: Vec<_> = days.iter().map(|day| backup(day, at(&format!("{day}T12:00:00Z")), true)).collect();
        assert_eq!(removed_of(RetentionRules { weekly: 9, ..NONE }, &backups), ["2024-12-30", "2020-12-28"]);
        assert_eq!(removed_of(RetentionRules { monthly: 9, ..NONE }, &backups), ["2024-12-29", "2020-12-27"]);
    }

    #[test]
    fn newest_valid_backup_is_always_kept() {
        let last = RetentionRules { last: 1, ..NONE };
        assert_eq!(removed(last, &[0, 1, 2, 3], &[0, 1]), [1, 3]);
        assert_eq!(removed(RetentionRules { last: 3, ..NONE }, &[0, 1, 2, 3, 4, 5], &[1, 2]), [2, 5]);
        assert_eq!(removed(RetentionRules { last: 1, ..NONE }, &[0, 1, 2], &[1]), [1, 2]);
        assert_eq!(removed(RetentionRules { daily: 1, ..NONE }, &[0, 1, 2, 3], &[0, 1]), [1, 3]);
        assert_eq!(removed(last, &[0, 1, 2], &[0, 1, 2]), [1, 2]);
    }

    /// Saves a backup every hour, with these revisions in order, and returns the revisions of the kept ones, newest first.
    fn left_after(rules: RetentionRules, revisions: impl IntoIterator<Item = i64>) -> Vec<i64> {
        let mut left: Vec<BackupFile> = Vec::new();
        for (hour, revision) in (0..).zip(revisions) {
            let now = now() + chrono::Duration::hours(hour);
            let mut newest = backup(&hour.to_string(), now, true);
            newest.note.revision = Revision(revision);
            left.insert(0, newest);
            let removed: Vec<_> = rules.select_expired(&left, now).into_iter().cloned().collect();
            left.retain(|backup| !removed.contains(backup));
        }
        left.iter().map(|backup| backup.note.revision.0).collect()
    }

    #[test]
    fn backup_from_before_a_data_loss_is_kept_without_growing_the_folder() {
        let (last, daily) = (RetentionRules { last: 2, ..NONE }, RetentionRules { daily: 2, ..NONE });
        // The cluster is wiped after revision 5000, and starts again with the same ID.
        let wiped = |hours: i64| [4000, 5000].into_iter().chain((0..hours).map(|hour| hour * 10));
        assert_eq!(left_after(last, wiped(1)), [0, 5000]);
        assert_eq!(left_after(last, wiped(200)), [1990, 1980, 5000]);
        assert_eq!(left_after(daily, wiped(200)).len(), 3);
        // Once the revision is exceeded, that backup expires like all others. The day of the loss still keeps it.
        assert_eq!(left_after(last, wiped(600)), [5990, 5980]);
        assert_eq!(left_after(daily, [5000, 1, 2, 6000].into_iter()), [6000]);
        let next_day = [5000].into_iter().chain(1..12).chain([6000, 6001]);
        assert_eq!(left_after(daily, next_day), [6001, 11, 5000]);
        // Every second backup comes from a member that lags behind.
        let by_turns = (0..400).map(|hour| if hour % 2 == 0 { 100 + hour } else { 36 });
        assert_eq!(left_after(last, by_turns), [36, 498]);
    }

    #[test]
    fn future_times_replace_no_correct_backup() {
        // A clock was a year ahead for a while. Its backups are kept until the user deletes them.
        let hours = [-9000, -8999, 0, 1, 2];
        assert_eq!(removed(RetentionRules { last: 2, ..NONE }, &hours, &[]), [2]);
        assert_eq!(removed(RetentionRules { hourly: 1, monthly: 1, ..NONE }, &hours, &[]), [1, 2]);
        // A clock that is behind all backups causes no deletion.
        assert_eq!(removed(RetentionRules { last: 1, ..NONE }, &[-3, -2, -1, 0], &[]), [0_i64; 0]);
    }

    #[test]
    fn rules_are_idempotent_and_complete() {
        // A fixed generator makes failures reproducible.
        let mut seed = 7_u64;
        let mut random = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % below
        };
        for _ in 0..300 {
            let mut hours = i64::try_from(random(50)).unwrap() - 25;
            let mut backups = Vec::new();
            for _ in 0..random(60) {
                let mut one = backup(&hours.to_string(), now() - chrono::Duration::hours(hours), random(5) > 0);
                one.note.revision.0 = i64::try_from(random(9)).unwrap();
                backups.push(one);
                hours += i64::try_from([1, 5, 30, 800][usize::try_from(random(4)).unwrap()] * (random(3) + 1)).unwrap();
            }
            let mut count = || usize::try_from(random(6)).unwrap();
            let rules =
                RetentionRules { last: count(), hourly: count(), daily: count(), weekly: count(), monthly: count() };
            let removed: Vec<_> = rules.select_expired(&backups, now()).into_iter().cloned().collect();
            let kept: Vec<_> = backups.iter().filter(|backup| !removed.contains(backup)).cloned().collect();
            assert_eq!(rules.select_expired(&kept, now()), Vec::<&BackupFile>::new(), "{rules:?}");
            let sound = |of: &[BackupFile]| {
                let sound = of.iter().filter(|backup| backup.note.verified && backup.note.time <= now());
                sound.map(|backup| backup.note.time).collect::<Vec<_>>()
            };
            let (before, after) = (sound(&backups), sound(&kept));
            assert_eq!(before.first(), after.first(), "the newest valid one is kept");
            let highest = |of: &[BackupFile]| {
                let sound = of.iter().filter(|backup| backup.note.verified && backup.note.time <= now());
                sound.map(|backup| backup.note.revision).max()
            };
            assert_eq!(highest(&backups), highest(&kept), "so is the one with the highest revision");
            assert!(
                !rules.is_set() || after.iter().zip(&before).take(rules.last).all(|(after, before)| after == before)
            );
            let days = |times: &[DateTime<Utc>]| times.iter().map(|time| time.date_naive()).collect::<BTreeSet<_>>();
            let newest = |times: &[DateTime<Utc>]| days(times).into_iter().rev().take(rules.daily).collect::<Vec<_>>();
            assert_eq!(newest(&before), newest(&after), "{rules:?}");
        }
    }
}
