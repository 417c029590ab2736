//! Decides which backups expire, and deletes them. The rules are the same for a folder and a store.
//!
//! An older backup can be deleted because a newer one has its data. That is not true if the revision decreased in between: the data dir was
//! wiped and the cluster restarted with the same ID, or the backup came from a member that lags behind. So the retention rules also keep
//! the backup with the highest revision of each period. Clusters that start with the same peer URLs have the same ID too, so a backup is
//! only deleted if the new one continues its history.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use chrono::{DateTime, Datelike, Timelike, Utc};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::bucket::{self, REQUESTS_AT_ONCE, file_name};
use super::folder::{
    BackupFile, BackupFileName, BackupMetadata, DirContents, InvalidBackup, has_backup_name, read_backups,
    read_backups_if_any,
};
use super::list::is_backup_gone;
use super::target::{BackupTarget, CheckedSnapshot};
use crate::caller_dirs::is_bucket_url;
use crate::codes;
use crate::format::diff::{DiffOptions, compare_stores};
use crate::format::store::open_store;
use crate::location::Location;
use crate::ops::prelude::*;

/// The largest difference between the clocks of this machine and a store at which backups are deleted.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(300);

/// The backups of one cluster in one place, after the rules.
#[derive(Debug, Default)]
pub(crate) struct RetentionOutcome {
    pub(crate) removed: Vec<BackupFile>,
    /// Newest first.
    pub(crate) kept: Vec<BackupFile>,
    pub(crate) invalid: Vec<InvalidBackup>,
    /// True if an older backup has data that the cluster has lost.
    pub(crate) has_lost: bool,
    /// The number of expired backups that the store has locked.
    pub(crate) locked: usize,
    /// The snapshots in a store that killed runs have left without a note.
    abandoned: Vec<PathBuf>,
}

/// Deletes the backups that the new one replaces, and what killed runs have left in a store. `protected` has file names.
///
/// # Errors
/// The backups cannot be listed, or one cannot be deleted.
pub(crate) async fn apply_rules(
    ctx: &CallContext<'_>,
    target: &BackupTarget,
    (newest, snapshot): (&BackupFile, &CheckedSnapshot),
    rules: RetentionRules,
    protected: &BTreeSet<String>,
) -> Result<RetentionOutcome> {
    let select = async {
        let contents = read_backups(ctx, &target.address).await?;
        select_for_deletion(ctx, &target.location, contents, newest, rules, protected).await
    };
    let mut outcome = if target.lock.is_some() { select.await? } else { ctx.run_cancellable(select).await? };
    if outcome.kept.len() == 1 {
        ctx.send_event(&warn_first_backup(&target.address));
    }
    if newest.note.verified {
        let (same, has_other_history) = filter_same_history(ctx, snapshot, outcome.removed).await;
        outcome.removed = same;
        outcome.has_lost |= has_other_history;
    } else {
        // A damaged backup replaces no valid one. Older damaged ones are deleted, because they would fill the disk.
        outcome.removed.retain(|backup| !backup.note.verified);
    }
    match &target.lock {
        Some(lock) => lock.remove_all(&outcome.removed)?,
        None => ctx.run_cancellable(delete_in_store(ctx, &target.location, &mut outcome)).await?,
    }
    Ok(outcome.drop_removed())
}

/// Returns what the rules would do after a planned backup, without comparing histories.
pub(super) async fn plan_rules(
    ctx: &CallContext<'_>,
    address: &Path,
    planned: &BackupFile,
    rules: RetentionRules,
    protected: &BTreeSet<String>,
) -> Result<RetentionOutcome> {
    let mut contents = read_backups_if_any(ctx, address).await?;
    let first_past = contents.backups.partition_point(|backup| backup.note.time > planned.note.time);
    contents.backups.insert(first_past, planned.clone());
    let mut outcome =
        select_for_deletion(ctx, &ctx.open_location(address)?, contents, planned, rules, protected).await?;
    outcome.kept.retain(|backup| backup != planned);
    Ok(outcome.drop_removed())
}

impl RetentionOutcome {
    fn drop_removed(mut self) -> Self {
        let gone: BTreeSet<&Path> = self.removed.iter().map(|backup| &*backup.path).collect();
        self.kept.retain(|backup| !gone.contains(&*backup.path));
        self
    }
}

/// Selects the expired backups; `kept` still has all of the cluster. Renamed backups are ignored by the rules. The new backup is never
/// deleted, even if the clock is wrong.
async fn select_for_deletion(
    ctx: &CallContext<'_>,
    location: &Location,
    contents: DirContents,
    newest: &BackupFile,
    rules: RetentionRules,
    protected: &BTreeSet<String>,
) -> Result<RetentionOutcome> {
    let (DirContents { backups: mut kept, mut invalid, mut unnoted }, now) = (contents, Utc::now());
    let is_own = |cluster_id| cluster_id == Some(newest.note.cluster_id);
    kept.retain(|backup| is_own(Some(backup.note.cluster_id)));
    invalid.retain(|invalid| is_own(invalid.cluster_id));
    unnoted
        .retain(|file| file.is_abandoned && is_own(BackupFileName::from_path(&file.path).map(|name| name.cluster_id)));
    let first_past = kept.partition_point(|backup| backup.note.time > now);
    if first_past > 0 {
        ctx.send_event(&warn_future_times(first_past, "kept, and ignored by the retention rules"));
    }
    let has_lost =
        warn_lost_revisions(kept.iter().skip(first_past)).inspect(|warning| ctx.send_event(warning)).is_some();
    let mut counted = kept.clone();
    counted.retain(|backup| has_backup_name(&backup.path) || backup == newest);
    let is_free = |path: &Path| path != newest.path && !protected.contains(&file_name(path));
    let removed =
        rules.select_expired(&counted, now).into_iter().filter(|backup| is_free(&backup.path)).cloned().collect();
    let abandoned = unnoted.into_iter().map(|file| file.path).filter(|path| is_free(path)).collect();
    let mut outcome = RetentionOutcome { removed, kept, invalid, has_lost, locked: 0, abandoned };
    if location.is_remote() {
        spare_doubtful(ctx, location, &mut outcome).await?;
    }
    Ok(outcome)
}

/// Takes back the deletions in a store if a clock is wrong, and those of locked backups.
async fn spare_doubtful(ctx: &CallContext<'_>, location: &Location, outcome: &mut RetentionOutcome) -> Result<()> {
    let (before, clock, after) = (UtcTimestamp::now(), location.read_clock().await?, UtcTimestamp::now());
    let difference = Duration::from_nanos(clock.0.abs_diff(clock.0.max(before.0).min(after.0)));
    if difference > MAX_CLOCK_DIFFERENCE {
        let message = format!(
            "nothing is deleted in {}: the clock of this machine is {} {} that of the store. Correct the wrong one",
            location.address().display(),
            ElapsedTime::from(difference).to_words(),
            if clock > after { "behind" } else { "ahead of" },
        );
        ctx.send_event(&OperationEvent::Warning { message });
        (outcome.removed, outcome.abandoned) = (Vec::new(), Vec::new());
    }
    let locks = stream::iter(&outcome.removed).map(|backup| bucket::is_backup_locked(location, backup));
    let locks: Vec<bool> = locks.buffered(REQUESTS_AT_ONCE).try_collect().await?;
    outcome.locked = locks.iter().filter(|is_locked| **is_locked).count();
    let mut locks = locks.into_iter();
    outcome.removed.retain(|_| locks.next() == Some(false));
    Ok(())
}

/// Deletes the expired backups, the oldest first, and then the leftovers of killed runs.
async fn delete_in_store(ctx: &CallContext<'_>, location: &Location, outcome: &mut RetentionOutcome) -> Result<()> {
    for backup in outcome.removed.clone().iter().rev() {
        match bucket::delete_backup(location, backup).await {
            // The store may hide its locks from these credentials.
            Err(error) if error.code() == codes::OBJECT_LOCKED => {
                outcome.removed.retain(|other| other != backup);
                outcome.locked += 1;
            }
            deleted => deleted?,
        }
    }
    for path in &outcome.abandoned {
        let message = match bucket::delete_unnoted(location, path).await {
            Ok(false) => continue,
            Ok(true) => {
                outcome.invalid.retain(|invalid| invalid.path != *path);
                format!("removed {}, left by a killed run", file_name(path))
            }
            Err(error) => {
                format!("could not remove {}, left by a killed run: {}", file_name(path), error.to_single_line())
            }
        };
        ctx.send_event(&OperationEvent::Warning { message });
    }
    bucket::clear_uploads(ctx, location).await;
    Ok(())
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
    let check = if is_bucket_url(folder) { "the address and the endpoint" } else { "that the disk is mounted" };
    let message =
        format!("{} had no backup of this cluster before. If you expected some, check {check}", folder.display());
    OperationEvent::Warning { message }
}

/// Warns about backups with a time in the future.
pub(super) fn warn_future_times(count: usize, handling: &str) -> OperationEvent {
    let message = format!("backups with a time in the future: {count}. A clock was wrong; they are {handling}");
    OperationEvent::Warning { message }
}

/// The number of backups to keep by each rule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RetentionRules {
    last: usize,
    hourly: usize,
    daily: usize,
    weekly: usize,
    monthly: usize,
}

impl RetentionRules {
    /// Takes the arguments `keep_last`, `keep_hourly`, `keep_daily`, `keep_weekly` and `keep_monthly`.
    ///
    /// # Errors
    /// A number is negative.
    pub(crate) fn parse([last, hourly, daily, weekly, monthly]: [Option<i64>; 5]) -> Result<Self, BadArgument> {
        let count = |value: Option<i64>, name: &str| {
            usize::try_from(value.unwrap_or(0)).map_err(|_| BadArgument::invalid(name, "is negative", "use 0 or more"))
        };
        Ok(RetentionRules {
            last: count(last, "keep_last")?,
            hourly: count(hourly, "keep_hourly")?,
            daily: count(daily, "keep_daily")?,
            weekly: count(weekly, "keep_weekly")?,
            monthly: count(monthly, "keep_monthly")?,
        })
    }

    /// Returns true if there is any rule.
    pub(crate) fn is_set(&self) -> bool {
        *self != RetentionRules::default()
    }

    /// Returns the backups to delete. The input has the backups of one cluster, newest first. The newest valid one and the one with the
    /// highest revision are always kept.
    ///
    /// Backups with a time in the future are kept and not counted, so that they replace no backup with a correct time: a clock was wrong.
    pub(super) fn select_expired<'b>(&self, backups: &'b [BackupFile], now: DateTime<Utc>) -> Vec<&'b BackupFile> {
        if !self.is_set() {
            return Vec::new();
        }
        let past = || backups.iter().enumerate().filter(|(_, backup)| backup.note.time <= now);
        let verified = || past().filter(|(_, backup)| backup.note.verified);
        let mut kept: BTreeSet<usize> = verified().take(self.last).map(|(at, _)| at).collect();
        // Damaged backups do not count. The newest one is kept for analysis, while it is among the latest.
        kept.extend(past().take(self.last.max(1)).find(|(_, backup)| !backup.note.verified).map(|(at, _)| at));
        let mut keep_periods = |count: usize, period: &dyn Fn(&BackupMetadata) -> (i32, u32)| {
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
    new: &CheckedSnapshot,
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

async fn has_diverged(ctx: &CallContext<'_>, new: &CheckedSnapshot, old: &BackupFile) -> Result<bool> {
    let is_out_of_reach = old.note.is_encrypted() || is_bucket_url(&old.path);
    if let Some(history) = old.note.history.clone().filter(|_| is_out_of_reach) {
        return file_source::read_file(ctx, "folder", new.path(), move |new| Ok(!history.is_continued_by(new)?)).await;
    }
    let new = new.path().to_owned();
    // No key has this prefix, so that only the histories are compared.
    let options = DiffOptions { prefix: vec![0xff; 64], ..DiffOptions::default() };
    let compare = move |old: &BoltFile| {
        compare_stores(old, &open_store(&new, Arc::clone(old.read_control()))?, &options, |_| false)
    };
    match ctx.run_cancellable(file_source::read_file(ctx, "folder", &old.path, compare)).await {
        // Another machine that uses this folder has already deleted it.
        Err(_) if is_backup_gone(ctx, &old.path).await => Ok(false),
        compared => Ok(compared?.history.diverged.is_some()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_backup_in_a_directory_is_a_warning() {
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
            note: BackupMetadata { verified, ..BackupMetadata::for_planned_backup(ClusterId(1), time) },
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
    fn backup_from_before_a_data_loss_is_kept_without_growing_the_directory() {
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
