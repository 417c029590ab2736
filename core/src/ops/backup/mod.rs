//! Backups: snapshots in a folder or a store, each with a note that describes it. This file finds them for other operations.
//!
//! This machine knows the folders of `backup run`, and the snapshots that changes saved first. Messages name them where etcd's history does
//! not reach back far enough.

pub(crate) mod attempts;
mod bucket;
pub(crate) mod chain;
pub mod copy;
pub mod extract;
pub(crate) mod folder;
pub mod follow;
pub mod list;
pub(crate) mod moment;
pub(crate) mod recorded;
pub(crate) mod retention;
pub mod run;
pub(crate) mod target;

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;

use crate::caller_dirs::{CallerDirs, is_bucket_url};
use crate::change::actions::save_snapshot::list_saved_snapshots;
use crate::change::diagnosis::facts::{RecoveryWindow, ValidBackup};
use crate::context::{CallContext, PointInTime};
use crate::error::{ErrorInfo, Result};
use crate::event::OperationEvent;
use crate::id::{ClusterId, Revision};
use crate::line_file::LineFile;
use crate::units::{ElapsedTime, UtcTimestamp};
use folder::{BackupFile, DirContents, has_backup_name, note_path, read_backups};

/// The time for which a hint waits for a store.
const HINT_TIME: Duration = Duration::from_secs(3);
/// The time for which a check of the cluster waits for a store.
const CHECK_TIME: Duration = Duration::from_secs(20);

/// Reads the backups for a caller that has other work to do.
async fn read_backups_within(ctx: &CallContext<'_>, address: &Path, time: Duration) -> Result<DirContents> {
    let read = tokio::time::timeout(time, ctx.run_cancellable(read_backups(ctx, address))).await;
    read.map_err(|_| ListingTimedOut { address: address.to_owned(), time: time.into() })?
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the store did not list {} within {}", address.display(), time.to_words())]
#[info(code = "timeout", retryable)]
#[help("`backup list` waits longer, and shows the cause")]
struct ListingTimedOut {
    address: PathBuf,
    time: ElapsedTime,
}

fn dirs_file(dirs: &CallerDirs, cluster: ClusterId) -> LineFile {
    LineFile::new(dirs, &format!("{cluster}.backups.txt"))
}

fn read_dirs(dirs: &CallerDirs, cluster: ClusterId) -> Vec<PathBuf> {
    dirs_file(dirs, cluster).read_lines(|line| Some(line.into()))
}

/// Records a folder with backups of a cluster. Write errors are ignored, because only messages need it.
fn record_dir(dirs: &CallerDirs, cluster: ClusterId, folder: &Path) {
    let Some(name) = folder.to_str().filter(|name| !name.contains('\n')) else { return };
    if !read_dirs(dirs, cluster).iter().any(|known| known == folder) {
        dirs_file(dirs, cluster).append_line(name);
    }
}

/// Returns the newest known backup of a cluster.
pub(crate) async fn suggest_backup(ctx: &CallContext<'_>, cluster: ClusterId) -> Option<PathBuf> {
    suggest_backup_before(ctx, cluster, UtcTimestamp(i64::MAX)).await
}

/// Returns the newest known backup of a cluster from before a time, or else the oldest one.
pub(crate) async fn suggest_backup_before(
    ctx: &CallContext<'_>,
    cluster: ClusterId,
    time: UtcTimestamp,
) -> Option<PathBuf> {
    select_backup(list_backups(ctx, cluster).await, time)
}

fn select_backup(mut all: Vec<(i64, PathBuf)>, time: UtcTimestamp) -> Option<PathBuf> {
    all.sort();
    let later = all.partition_point(|(of, _)| *of <= time.0);
    let at = later.saturating_sub(1);
    (at < all.len()).then(|| all.swap_remove(at).1)
}

/// Lists the valid backups of a cluster, each with its time.
async fn list_backups(ctx: &CallContext<'_>, cluster: ClusterId) -> Vec<(i64, PathBuf)> {
    let (dirs, folders) = (ctx.caller_dirs(), read_dirs(ctx.caller_dirs(), cluster));
    let backups = join_all(folders.iter().map(|folder| read_backups_within(ctx, folder, HINT_TIME)))
        .await
        .into_iter()
        .flatten()
        .flat_map(|contents| contents.backups)
        .filter(|backup| backup.note.cluster_id == cluster && backup.note.verified);
    let backups = backups.map(|backup| (backup.note.time.timestamp_nanos_opt().unwrap_or_default(), backup.path));
    backups.chain(list_saved_snapshots(&dirs.state, cluster)).collect()
}

/// A backup, and the newest one of the same cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupLineage {
    pub(crate) cluster_id: ClusterId,
    pub(crate) time: UtcTimestamp,
    /// The backup of that cluster with the highest revision: file, time and revision.
    pub(crate) newest: (PathBuf, UtcTimestamp, Revision),
}

/// Looks up a file by its note, and a past second by its chain. It returns none for files that `backup run` did not save.
pub(crate) async fn find_backup(ctx: &CallContext<'_>, file: &Path) -> Option<BackupLineage> {
    if let Some(PointInTime { cluster_id, time, newest: (revision, seen), .. }) = ctx.find_point_in_time(file) {
        return Some(BackupLineage { cluster_id, time, newest: (file.to_owned(), seen, revision) });
    }
    // A link with another name, such as `latest.db`, has no note.
    let file = if has_backup_name(file) || is_bucket_url(file) { file.to_owned() } else { file.canonicalize().ok()? };
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let all = ctx.run_cancellable(read_backups(ctx, folder)).await.inspect_err(|error| {
        if is_bucket_url(folder) && !ctx.cancel_token().is_cancelled() {
            let message = format!(
                "the cluster and the newer backups of {} are unknown: {}",
                file.display(),
                error.to_single_line()
            );
            ctx.send_event(&OperationEvent::Warning { message });
        }
    });
    find_lineage(&all.ok()?.backups, &file)
}

fn find_lineage(all: &[BackupFile], file: &Path) -> Option<BackupLineage> {
    let own = all.iter().find(|backup| note_path(&backup.path).file_name() == note_path(file).file_name())?;
    let of_cluster = all.iter().filter(|backup| backup.note.cluster_id == own.note.cluster_id);
    let newest = of_cluster.max_by_key(|backup| backup.note.revision)?;
    let to_timestamp =
        |time: chrono::DateTime<chrono::Utc>| UtcTimestamp(time.timestamp_nanos_opt().unwrap_or_default());
    Some(BackupLineage {
        cluster_id: own.note.cluster_id,
        time: to_timestamp(own.note.time),
        newest: (newest.path.clone(), to_timestamp(newest.note.time), newest.note.revision),
    })
}

/// Lists the sound backups of a cluster, the newest first.
///
/// # Errors
/// The folder cannot be read.
pub(crate) async fn list_valid_backups(
    ctx: &CallContext<'_>,
    folder: &Path,
    cluster: ClusterId,
) -> Result<Vec<ValidBackup>> {
    Ok(select_sound_backups(&read_backups_within(ctx, folder, CHECK_TIME).await?.backups, cluster, chrono::Utc::now()))
}

/// Returns the times to which `backup follow` can restore a cluster; none if it has not written there.
///
/// # Errors
/// The folder cannot be read.
pub(crate) async fn read_recovery_window(
    ctx: &CallContext<'_>,
    folder: &Path,
    cluster: ClusterId,
) -> Result<Option<RecoveryWindow>> {
    let location = ctx.open_location(folder)?;
    let read = tokio::time::timeout(CHECK_TIME, ctx.run_cancellable(chain::ChainListing::read(&location))).await;
    let listing = read.map_err(|_| ListingTimedOut { address: folder.to_owned(), time: CHECK_TIME.into() })??;
    let times = listing.summarize_cluster(cluster);
    // A restored cluster has a new ID, so a follower that has not come back shows only by the chain of the old one.
    let none = RecoveryWindow { spans: Vec::new(), was_stopped: false, listed: UtcTimestamp::now() };
    let is_current = |other: &ClusterId| listing.summarize_cluster(*other).is_some_and(|times| times.is_current());
    let others = listing.list_clusters();
    Ok(times.or((!others.is_empty() && !others.iter().any(is_current)).then_some(none)))
}

fn select_sound_backups(
    all: &[BackupFile],
    cluster: ClusterId,
    now: chrono::DateTime<chrono::Utc>,
) -> Vec<ValidBackup> {
    // A backup with a time in the future comes from a wrong clock, so its age is unknown.
    let latest = now + chrono::Duration::minutes(1);
    let is_valid = |note: &folder::BackupMetadata| note.verified && note.time <= latest;
    let sound = all.iter().filter(|backup| backup.note.cluster_id == cluster && is_valid(&backup.note));
    let describe = |backup: &folder::BackupFile| {
        let time = UtcTimestamp(backup.note.time.timestamp_nanos_opt()?);
        Some(ValidBackup { path: backup.path.to_string_lossy().into_owned(), time, revision: backup.note.revision })
    };
    sound.filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use chrono::Utc;

    use super::*;
    use crate::ops::backup::folder::{BackupMetadata, write_note};

    #[test]
    fn backup_from_before_the_time_is_preferred() {
        let all = || [30, 10, 20].map(|time| (time, PathBuf::from(time.to_string()))).to_vec();
        let select = |time| select_backup(all(), UtcTimestamp(time)).map(|path| path.display().to_string());
        assert_eq!([25, 5, 99].map(select), ["20", "10", "30"].map(|path| Some(path.to_owned())));
        assert_eq!(select_backup(Vec::new(), UtcTimestamp(5)), None);
    }

    #[test]
    fn dirs_are_recorded_once() {
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        for folder in ["/a", "/b c", "/a"] {
            record_dir(&dirs, ClusterId(1), folder.as_ref());
        }
        assert_eq!(read_dirs(&dirs, ClusterId(1)), [PathBuf::from("/a"), PathBuf::from("/b c")]);
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn a_link_to_the_latest_backup_is_that_backup() {
        let folder = tempfile::tempdir().unwrap();
        let [file, latest] = ["abc-20261127T123001Z.db", "latest.db"].map(|name| folder.path().join(name));
        std::fs::write(&file, b"").unwrap();
        write_note(&file, &BackupMetadata::for_planned_backup(ClusterId(0xabc), Utc::now())).unwrap();
        std::os::unix::fs::symlink(file.file_name().unwrap(), &latest).unwrap();
        let dirs = CallerDirs::from_env(folder.path().to_owned(), |_| None);
        let ctx = CallContext::without_cluster(&dirs, &|_| {}, &Default::default());
        assert_eq!(find_backup(&ctx, &latest).await.unwrap().cluster_id, ClusterId(0xabc));
        assert_eq!(find_backup(&ctx, &latest).await, find_backup(&ctx, &file).await);
    }
}
