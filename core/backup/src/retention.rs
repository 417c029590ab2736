//! Deletes the backups that have expired, in a directory or a bucket.
//!
//! A backup is deleted only if the `rules` expire it among the backups of its own history, no change log needs it, and
//! the new snapshot does not contradict it. If a compaction leaves nothing to compare, the URLs in its metadata decide;
//! without those it is kept.

mod rules;

use etcdsh_observe::file_source::fetch::hash_file;
use etcdsh_observe::file_source::read_file;
use etcdsh_storage::format::history_digest::{HistoryDigest, HistoryMatch};
use futures_util::{StreamExt, TryStreamExt, stream};
use itertools::Itertools;

use super::prelude::*;
use crate::bucket::{self, REQUESTS_AT_ONCE};
use crate::catalog::BackupCatalog;
use crate::identity::{HistoryId, LiveHistory, compare_with_backup, match_history, refine_match};
use crate::leftovers::{delete_abandoned, list_abandoned};
use crate::log::recent::TipMatch;
use crate::metadata::{BackupFile, InvalidBackup, file_name, has_backup_name};
use crate::target::{BackupTarget, BackupTargetError, CheckedSnapshot};
pub use rules::RetentionRules;

/// The largest difference between the clocks of this host and a bucket at which backups are deleted.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(300);

const OTHER_HISTORY: &str = "its history differs from that of the new backup: the cluster was restored or has lost data, or one of the two \
                             is from a member that had lost writes. It may have the only copy of some writes, so keep it unless `hash` \
                             finds that the members agree, and `snapshot diff keys FILE --live` shows nothing that you need. If it is \
                             from another cluster with the same ID, keep it, and give that cluster its own backup location. \
                             After a deliberate restore, `backup accept` ends this warning";
const EARLIER_HISTORY: &str = "it belongs to an earlier history of this cluster in this location";
const NO_EVIDENCE: &str =
    "it has no data in common with the new backup, so it may be from another cluster with the same ID";
const UNREADABLE: &str = "it cannot be compared with the new backup. Run `snapshot verify` for details";

/// The backups of one cluster in one location, after the rules.
#[derive(Debug, Default)]
pub struct RetentionOutcome {
    pub removed: Vec<BackupFile>,
    /// The newest first.
    pub kept: Vec<BackupFile>,
    pub invalid: Vec<InvalidBackup>,
    /// True if an older backup has data that the cluster has lost, or the new one lacks revisions.
    pub has_lost: bool,
    /// The number of expired backups under an object lock.
    pub locked: usize,
}

impl RetentionOutcome {
    fn drop_removed(mut self) -> Self {
        let gone: BTreeSet<&Path> = self.removed.iter().map(|backup| &*backup.path).collect();
        self.kept.retain(|backup| !gone.contains(&*backup.path));
        self
    }
}

/// Deletes the backups that the new one replaces, and what killed runs have left in a bucket.
///
/// # Errors
/// The backups cannot be listed, or one cannot be deleted.
pub async fn apply_rules(
    ctx: &CallContext<'_>,
    target: &BackupTarget<'_>,
    (newest, snapshot): (&BackupFile, &CheckedSnapshot),
    live: &dyn LiveHistory,
    rules: RetentionRules,
) -> Result<RetentionOutcome> {
    let repository = target.repository;
    let catalog = match target.lock {
        Some(_) => repository.read_catalog().await?,
        None => ctx.run_cancellable(repository.read_catalog()).await?,
    };
    let mut outcome = select_for_deletion(ctx, &catalog, newest, rules, repository.now());

    let EarlierHistories { lost, intact } = check_earlier_histories(ctx, &catalog, newest, snapshot.path(), live).await;
    if !lost.is_empty() {
        // The warning of a lower revision names one history.
        if !outcome.has_lost || lost.len() > 1 {
            ctx.warn(describe_lost_histories(&catalog, &lost));
        }
        outcome.has_lost = true;
        outcome.removed.retain(|backup| !backup.metadata.verified || !lost.contains(&backup.history_id()));
    }
    if catalog.snapshots.backups.len() == 1 {
        ctx.warn(describe_first_backup(&repository.location));
    }

    let can_delete = ctx.run_cancellable(is_clock_right(ctx, repository)).await?;
    // A corrupt or incomplete backup replaces no valid one. Older corrupt ones are deleted, because they would fill the
    // disk.
    let is_complete = newest.metadata.verified && !newest.metadata.lacks_revisions;
    let is_replaced = |backup: &BackupFile| is_complete || !backup.metadata.verified;
    let mut candidates = std::mem::take(&mut outcome.removed);
    candidates.retain(|backup| can_delete && is_replaced(backup));

    let ComparedBackups { continued: expired, has_other_history } =
        filter_continued(ctx, repository, newest, snapshot, &intact, candidates).await;
    outcome.has_lost |= has_other_history || newest.metadata.lacks_revisions;

    // From here on, `removed` has only what was really deleted, the newest first.
    outcome.locked = delete_backups(ctx, target, &expired, |backup| outcome.removed.insert(0, backup.clone())).await?;
    if can_delete && repository.location.is_bucket() {
        let removed = delete_abandoned(ctx, repository, &catalog).await;
        outcome.invalid.retain(|invalid| !removed.contains(&invalid.path));
    }
    repository.clear_uploads(ctx).await;
    Ok(outcome.drop_removed())
}

/// Returns what the rules would do after a planned backup. It takes that for the newest history of its origin, and
/// compares no data.
///
/// # Errors
/// The bucket does not respond.
pub async fn plan_rules(
    ctx: &CallContext<'_>,
    (repository, mut catalog): (&BackupRepository, BackupCatalog),
    mut planned: BackupFile,
    rules: RetentionRules,
) -> Result<RetentionOutcome> {
    if let Some(id) = catalog.guess_history(&planned)
        && let Some(lineage) = &mut planned.metadata.lineage
    {
        lineage.history_id = id;
    }
    let backups = &mut catalog.snapshots.backups;
    backups.insert(backups.partition_point(|backup| backup.metadata.time > planned.metadata.time), planned.clone());

    let mut outcome = select_for_deletion(ctx, &catalog, &planned, rules, repository.now());
    outcome.kept.retain(|backup| *backup != planned);
    let can_delete = is_clock_right(ctx, repository).await?;
    outcome.removed.retain(|backup| can_delete && may_have_same_history(backup, &planned));
    for path in list_abandoned(ctx, repository, &catalog).into_iter().filter(|_| can_delete) {
        ctx.inform(format!("would remove {}, left by a killed run", file_name(path)));
    }

    let unlocked: Vec<_> = list_unlocked(repository, &outcome.removed).await?.into_iter().cloned().collect();
    outcome.locked = outcome.removed.len() - unlocked.len();
    outcome.removed = unlocked;
    Ok(outcome.drop_removed())
}

/// Returns false if two backups are known to have different histories.
fn may_have_same_history(old: &BackupFile, new: &BackupFile) -> bool {
    old.metadata.lineage.is_none() || old.history_id() == new.history_id()
}

/// Selects the expired backups; `kept` still has all of the cluster. The rules ignore renamed backups. The new backup
/// is never deleted, even if the clock is wrong.
fn select_for_deletion(
    ctx: &CallContext<'_>,
    catalog: &BackupCatalog,
    newest: &BackupFile,
    rules: RetentionRules,
    now: UtcTimestamp,
) -> RetentionOutcome {
    let kept: Vec<_> =
        catalog.snapshots.backups.iter().filter(|backup| backup.is_related_to(newest)).cloned().collect();
    let invalid = catalog
        .snapshots
        .invalid
        .iter()
        .filter(|invalid| invalid.cluster_id == Some(newest.metadata.cluster_id))
        .cloned()
        .collect();

    let first_past = kept.partition_point(|backup| backup.metadata.timestamp() > now);
    if first_past > 0 {
        ctx.warn(describe_future_times(first_past, "kept, and ignored by the retention rules"));
    }
    let lost = catalog.describe_lost_revisions(ctx.caller_dirs(), kept.iter().skip(first_past));
    let has_lost = lost.is_some();
    if let Some(message) = lost {
        ctx.warn(message);
    }

    // Neither another history nor base snapshots take the place of a backup that the rules would keep.
    let mut counted: Vec<_> =
        kept.iter().filter(|backup| has_backup_name(&backup.path) || *backup == newest).cloned().collect();
    let mut retained = list_retained(rules, &counted, now);
    counted.retain(|backup| may_have_same_history(backup, newest));
    retained.extend(list_retained(rules, &counted, now));
    counted.retain(|backup| !backup.metadata.is_base);
    retained.extend(list_retained(rules, &counted, now));

    let protected = list_exempt_names(catalog, &kept, newest, now);

    let is_expired = |backup: &&BackupFile| {
        let is_free = has_backup_name(&backup.path)
            && backup.path != newest.path
            && !protected.contains(&file_name(&backup.path));
        is_free && !retained.contains(&backup.path)
    };
    let removed = kept.iter().filter(is_expired).cloned().collect();
    RetentionOutcome { removed, kept, invalid, has_lost, locked: 0 }
}

/// Lists the file names of the backups that no rule deletes: those that `backup follow` keeps, the last ones from
/// before a move, and those of histories that were given up.
fn list_exempt_names(
    catalog: &BackupCatalog,
    backups: &[BackupFile],
    newest: &BackupFile,
    now: UtcTimestamp,
) -> BTreeSet<String> {
    let mut names = catalog.list_protected(now);
    names.extend(catalog.list_retained_bases(now));

    for backup in crate::moves::list_last_elsewhere(newest.origin(), backups.iter()) {
        names.insert(file_name(&backup.path));
    }

    let given_up = catalog.list_given_up();
    for backup in backups.iter().filter(|backup| backup.metadata.verified && given_up.contains(&backup.history_id())) {
        names.insert(file_name(&backup.path));
    }
    names
}

/// Lists the paths of those of some backups that the rules keep.
fn list_retained(rules: RetentionRules, backups: &[BackupFile], now: UtcTimestamp) -> BTreeSet<PathBuf> {
    let mut retained: BTreeSet<_> = backups.iter().map(|backup| backup.path.clone()).collect();
    for expired in rules.select_expired(backups, now) {
        retained.remove(&expired.path);
    }
    retained
}

/// Returns false, with a warning, if the clocks of this host and a bucket differ too much to tell what has expired.
pub(crate) async fn is_clock_right(ctx: &CallContext<'_>, repository: &BackupRepository) -> Result<bool> {
    let before = UtcTimestamp::now();
    let clock = repository.files.read_clock().await?;
    let after = UtcTimestamp::now();
    // The request takes time, so every reading between its start and its end is right.
    let difference = Duration::from_nanos(clock.0.abs_diff(clock.0.max(before.0).min(after.0)));

    if difference > MAX_CLOCK_DIFFERENCE {
        ctx.warn(format!(
            "nothing is deleted in {}: the clock of this host is {} {} that of the storage server. Correct the wrong one",
            repository.location,
            ElapsedTime::from(difference).to_words(),
            if clock > after { "behind" } else { "ahead of" },
        ));
    }
    Ok(difference <= MAX_CLOCK_DIFFERENCE)
}

pub(crate) async fn list_unlocked<'b>(
    repository: &BackupRepository,
    backups: &'b [BackupFile],
) -> Result<Vec<&'b BackupFile>> {
    let locks = stream::iter(backups).map(|backup| bucket::is_backup_locked(&repository.files, backup));
    let locks: Vec<bool> = locks.buffered(REQUESTS_AT_ONCE).try_collect().await?;
    Ok(backups.iter().zip(locks).filter(|(_, is_locked)| !is_locked).map(|(backup, _)| backup).collect())
}

/// Deletes backups, the oldest first, and reports each. A failure does not stop the others. Returns the number of
/// locked ones.
///
/// # Errors
/// A backup cannot be deleted.
pub(crate) async fn delete_backups(
    ctx: &CallContext<'_>,
    target: &BackupTarget<'_>,
    backups: &[BackupFile],
    mut report: impl FnMut(&BackupFile),
) -> Result<usize> {
    let unlocked = list_unlocked(target.repository, backups).await?;
    let mut locked = backups.len() - unlocked.len();
    let mut result = Ok(());
    for backup in unlocked.into_iter().rev() {
        let deleted = match &target.lock {
            Some(lock) => lock.delete_backup(backup),
            None => ctx.run_cancellable(bucket::delete_backup(ctx, &target.repository.files, backup)).await,
        };
        match deleted {
            Ok(()) => report(backup),
            // The server may hide its locks from these credentials.
            Err(error) if error.code() == codes::OBJECT_LOCKED => locked += 1,
            Err(error) if target.lock.is_none() && error.code() != codes::STORE_DENIED => return Err(error),
            Err(error) => result = result.and(Err(error)),
        }
    }
    result.map(|()| locked)
}

/// The earlier histories of a cluster that no restore has replaced.
pub(crate) struct EarlierHistories {
    /// Those that the cluster is not shown to continue.
    pub(crate) lost: Vec<HistoryId>,
    intact: Vec<HistoryId>,
}

/// Compares a cluster with its earlier histories. `content` is the snapshot of its newest backup.
pub(crate) async fn check_earlier_histories(
    ctx: &CallContext<'_>,
    catalog: &BackupCatalog,
    newest: &BackupFile,
    content: &Path,
    live: &dyn LiveHistory,
) -> EarlierHistories {
    let mut lost = Vec::new();
    let mut intact = Vec::new();
    for old in &catalog.list_earlier_histories(ctx.caller_dirs(), newest.history_id()) {
        let revision = newest.metadata.revision;
        // Without evidence it may have lost data: a compaction removes what has once shown the difference.
        let is_intact = match_history(ctx, old, live, content, revision).await == TipMatch::Verified;
        if is_intact {
            intact.push(old.id);
        } else {
            lost.push(old.id);
        }
    }
    EarlierHistories { lost, intact }
}

fn describe_lost_histories(catalog: &BackupCatalog, lost: &[HistoryId]) -> String {
    let mut ends: Vec<_> = lost.iter().filter_map(|id| catalog.find_newest_of(*id)).collect();
    ends.sort_by_key(|end| end.time);
    let describe = |end: &crate::log::RecoveryRoute| {
        let name = quote_argument(&end.to_name().to_string_lossy());
        let gap = catalog.mark_gap(end);
        format!("{name} (revision {}, history {}{gap})", end.revision, end.history_id)
    };

    format!(
        "the cluster is not shown to continue its earlier backups: it may have lost data, or was restored without a revision bump, \
         or a backup is from a member that had lost writes. First compare the members with `hash`. If they agree and the cluster \
         lacks data, restore {}. If it lacks nothing, or went back on purpose, run `backup accept {}`",
        ends.iter().map(describe).join(" or "),
        catalog.location.to_argument()
    )
}

/// Warns that a location had no backup of the cluster: its disk or share may not be mounted.
fn describe_first_backup(location: &BackupLocation) -> String {
    let check = if location.is_bucket() { "the URL and the endpoint" } else { "that the disk is mounted" };
    format!("{location} had no backup of this cluster before. If you expected some, check {check}")
}

pub fn describe_future_times(count: usize, handling: &str) -> String {
    format!("backups with a time in the future: {count}. A clock was wrong; they are {handling}")
}

struct ComparedBackups {
    continued: Vec<BackupFile>,
    /// True if a backup has another history, which the cluster is not shown to continue.
    has_other_history: bool,
}

/// Returns the older backups that the new one continues. Others are kept with a warning: they may be the last copy of
/// their cluster.
async fn filter_continued(
    ctx: &CallContext<'_>,
    repository: &BackupRepository,
    newest: &BackupFile,
    snapshot: &CheckedSnapshot,
    intact: &[HistoryId],
    older: Vec<BackupFile>,
) -> ComparedBackups {
    let matches = compare_digests(ctx, snapshot, &older).await;

    let mut continued = Vec::new();
    let mut has_other_history = false;
    for old in older {
        let found = if !old.metadata.verified {
            // A backup that was corrupt when it was saved is not worth keeping.
            Ok(Some(HistoryMatch::SameRows))
        } else if may_have_same_history(&old, newest) {
            compare_unchanged(ctx, snapshot, &old, matches.get(&old.path).copied()).await
        } else {
            Ok(Some(HistoryMatch::Differs))
        };
        let is_intact = intact.contains(&old.history_id());
        has_other_history |= !is_intact && matches!(found, Ok(Some(HistoryMatch::Differs)));

        let lacks_urls = old.metadata.lineage.as_ref().is_none_or(|lineage| lineage.origin.urls.is_empty());
        let reason = match found {
            Ok(Some(HistoryMatch::Differs)) if is_intact => EARLIER_HISTORY,
            Ok(Some(HistoryMatch::Differs)) => OTHER_HISTORY,
            Ok(Some(HistoryMatch::NoEvidence) | None) if lacks_urls && old.metadata.total_keys > 0 => NO_EVIDENCE,
            Ok(_) => {
                continued.push(old);
                continue;
            }
            // The new backup is complete. Backups that were not compared are kept.
            Err(_) if ctx.cancel_token().is_cancelled() => break,
            // Another host that uses this directory has already deleted it.
            Err(_) if repository.is_gone(&old.path).await => continue,
            Err(_) => UNREADABLE,
        };
        ctx.warn(format!("{} is kept until `backup delete` removes it: {reason}", old.path.display()));
    }
    ComparedBackups { continued, has_other_history }
}

/// Compares the new snapshot with all backups that have a digest, in one pass. After a failure, none has a result.
async fn compare_digests(
    ctx: &CallContext<'_>,
    new: &CheckedSnapshot,
    older: &[BackupFile],
) -> BTreeMap<PathBuf, HistoryMatch> {
    let with_digest = older.iter().filter_map(|old| Some((old.path.clone(), old.metadata.history.clone()?)));
    let (paths, digests): (Vec<_>, Vec<_>) = with_digest.unzip();
    if digests.is_empty() {
        return BTreeMap::new();
    }

    let matches = read_file(ctx, "folder", new.path(), move |new| HistoryDigest::compare_all(&digests, new)).await;
    paths.into_iter().zip(matches.unwrap_or_default()).collect()
}

/// Compares the new snapshot with an older backup. A file that can be read cheaply must still have its hash.
async fn compare_unchanged(
    ctx: &CallContext<'_>,
    new: &CheckedSnapshot,
    old: &BackupFile,
    digest_match: Option<HistoryMatch>,
) -> Result<Option<HistoryMatch>> {
    let has_changed =
        async { Ok(old.is_plain_file() && !hash_file(&old.path).await.is_ok_and(|sum| sum == old.metadata.sha256)) };
    if ctx.run_cancellable(has_changed).await? {
        return Err(BackupTargetError::Changed.into());
    }

    match digest_match {
        Some(found) => refine_match(ctx, new.path(), old, found).await.map(Some),
        None => compare_with_backup(ctx, new.path(), old).await,
    }
}
