//! `backup list`: lists the backups in a folder or a store, or finds the one for a point in time.

use std::collections::BTreeSet;

use chrono::{DateTime, Utc};

use super::bucket::{find_object, find_snapshot_objects};
use super::chain::{ChainBase, ChainListing};
use super::directory::{BackupFile, SnapshotListing, InvalidBackup, choose_dir, has_backup_name, is_gone, read_backups};
use super::retention::{warn_future_times, warn_lost_revisions};
use crate::caller_dirs::is_bucket_url;
use crate::codes;
use crate::context::CallContext;
use crate::context::NotRecorded;
use crate::error::Result;
use crate::fetch::{fetch_file, hash_file};
use crate::file_source::{find_snapshots, modified_time, suggest_file};
use crate::format::archive::ArchiveKind;
use crate::format::check::check_file;
use crate::format::snapshot_stats::{read_applied_state, read_revision_range};
use crate::ops::prelude::*;
use crate::units::escape_text;

args! {
    /// Parameters of `backup list`.
    pub struct Args(
        /// The folder or s3://BUCKET/PREFIX; by default `backups` of the profile.
        directory: Option<PathBuf>,
    ) {
        /// List only the newest valid backup of each cluster at this time.
        at: Option<UtcTimestamp>,
        /// Read all files, and check that they are unchanged. With `--at`, damaged backups are skipped.
        check: bool,
        /// Also list snapshots of other tools, such as OpenShift, k3s or kops.
        others: bool,
    }
}

record! {
    /// A backup.
    #[derive(Default)]
    pub struct BackupRow {
        /// The time of the backup: it has no newer data. For snapshots of other tools, the file time.
        time: Option<UtcTimestamp>,
        /// The newest revision in it.
        revision: Option<Revision>,
        /// Its size.
        size: Option<ByteSize>,
        /// True if it was valid when it was saved. For snapshots of other tools, true if `--check` found no damage.
        verified: bool,
        /// The reason why it does not count as a backup: its note is missing, the file has changed, or its time is in the future.
        #[serde(serialize_with = "crate::value::serialize_message")]
        error: Option<String>,
        /// The file.
        path: String,
        /// The number of existing keys.
        total_keys: Option<i64>,
        /// The raft index of the last applied entry.
        raft_index: Option<i64>,
        /// The cluster ID, in hex; null for snapshots of other tools.
        cluster_id: Option<ClusterId>,
        /// The ID of the member that it was read from, in hex.
        member_id: Option<MemberId>,
        /// That member's name.
        member: Option<String>,
        /// That member's etcd version.
        etcd: Option<String>,
        /// The etcd version that the data is for.
        version: Option<String>,
        /// The SHA-256 of the whole file, in hex, as sha256sum prints it.
        sha256: Option<String>,
        /// The CRC-32C of its content, as in `etcdutl snapshot status`.
        hash: Option<u32>,
        /// True if the file is encrypted with age.
        encrypted: bool,
        /// The last time that it restores with the changes from `backup follow`; null if it has none. Only `backup list` sets it.
        restorable_to: Option<UtcTimestamp>,
        /// The revision at that time.
        restorable_revision: Option<Revision>,
    }
}

pub(crate) struct BackupList;

impl Operation for BackupList {
    const SPEC: OperationSpec = OperationSpec {
        name: "backup list",
        summary: "List the backups in a folder or S3, newest first.",
        details: "The list comes from the notes that `backup run` saves with each backup. The backups themselves are read only with \
                  `--check`. With `--at`, it shows the backup to restore for that time. Backups with a time more than a minute in the \
                  future are listed after all others, with an error, and ignored by `--at`: a clock was wrong. Damaged or incomplete \
                  backups are listed last, with an error, and are never deleted automatically. With `--others`, snapshots of other tools \
                  are listed too, from the folder and its direct subfolders. Without its key, an encrypted backup is checked by its \
                  SHA-256. If `backup follow` writes there, a line shows the times that can be restored, and their gaps.",
        multi_cluster: on_multiple_clusters(ClusterPace::LimitedIf("check"), &["folder"]),
        search: &["snapshots", "retention", "point in time"],
        target: OperationTarget::Settings(&["folder"]),
        reads_backup: true,
        examples: &[
            example!("List the backups", directory = "/backup/etcd"),
            example!(
                "Find the backup to restore for a point in time",
                directory = "/backup/etcd",
                at = "2026-11-27T03:00:00Z"
            ),
            example!("Check all backups for damage", directory = "/backup/etcd", check = true),
        ],
        ..READS
    };
    type Args = Args;
    type Report = Vec<BackupRow>;

    async fn run(ctx: &CallContext<'_>, Args { directory, at, check, others }: Args) -> Result<Vec<BackupRow>> {
        let directory = choose_dir(ctx, directory)?;
        if others && at.is_some() {
            let help = "leave out `--at`: copying may have changed the times of other snapshots";
            return Err(BadArgument::invalid("others", "cannot be combined with `--at`", help).into());
        }
        let (mut contents, now) = match ctx.replay() {
            Some(_) if check || others => {
                return Err(NotRecorded("a recording has no files of backups to read".to_owned()).into());
            }
            Some(replay) => replay.read_backups()?,
            None => (read_backups(ctx, &directory).await?, Utc::now()),
        };
        let others = if others {
            list_others(ctx, &directory, &contents, check).await?
        } else {
            if ctx.replay().is_none() {
                warn_only_others(ctx, &directory, &contents).await;
            }
            Vec::new()
        };
        let first_past = contents.backups.partition_point(|backup| is_in_future(backup, now));
        let mut future: Vec<BackupFile> = contents.backups.drain(..first_past).collect();
        if !future.is_empty() {
            let handling = if at.is_some() { "ignored" } else { "listed after all others" };
            ctx.send_event(&warn_future_times(future.len(), handling));
        }
        if let Some(UtcTimestamp(at)) = at {
            future.clear();
            contents.backups.retain(|backup| backup.metadata.time.timestamp_nanos_opt().is_some_and(|time| time <= at));
        }
        let clusters: BTreeSet<_> = contents.backups.iter().map(|backup| backup.metadata.cluster_id).collect();
        for cluster in clusters {
            let of_cluster = contents.backups.iter().filter(|backup| backup.metadata.cluster_id == cluster);
            warn_lost_revisions(of_cluster).iter().for_each(|warning| ctx.send_event(warning));
        }
        contents.invalid.iter().for_each(|invalid| ctx.send_event(&warn_unusable(&invalid.path, &invalid.problem)));
        for file in contents.incomplete.iter().filter(|file| !file.is_abandoned) {
            ctx.send_event(&warn_unusable(&file.path, "it has no note yet; a run is at work, or was killed"));
        }
        if at.is_some() {
            return add_chains(ctx, &directory, find_newest(ctx, &contents.backups, check).await?, false).await;
        }
        let mut rows = Vec::with_capacity(contents.backups.len() + future.len());
        let past = contents.backups.iter().map(|backup| (backup, None));
        for (backup, remark) in past.chain(future.iter().map(|backup| (backup, Some(IN_FUTURE)))) {
            let wrong = if check { find_problem(ctx, backup).await? } else { None };
            // A `backup run` may delete some while all are read.
            if wrong.is_some() && is_backup_gone(ctx, &backup.path).await {
                continue;
            }
            let problem = wrong.as_deref().or((!backup.metadata.verified).then_some(SAVED_CORRUPT));
            problem.into_iter().for_each(|problem| ctx.send_event(&warn_unusable(&backup.path, problem)));
            rows.push(BackupRow { error: wrong.or(remark.map(str::to_owned)), ..build_row(backup) });
        }
        rows.extend(contents.invalid.iter().map(build_invalid_row));
        rows.extend(others);
        add_chains(ctx, &directory, rows, check).await
    }
}

/// Adds what the changes from `backup follow` restore, to the rows and as a summary.
async fn add_chains(
    ctx: &CallContext<'_>,
    directory: &Path,
    mut rows: Vec<BackupRow>,
    check: bool,
) -> Result<Vec<BackupRow>> {
    if ctx.replay().is_some() {
        return Ok(rows);
    }
    let mut chains = ChainListing::read(&ctx.open_location(directory)?).await?;
    if check {
        let is_valid =
            |base: &ChainBase| rows.iter().any(|row| row.path.ends_with(&base.backup) && row.error.is_none());
        for error in chains.drop_damaged(ctx, is_valid).await? {
            ctx.send_event(&OperationEvent::Warning { message: error.to_single_line() });
        }
    }
    for row in &mut rows {
        let span = chains.find_backup_span(&super::bucket::file_name(row.path.as_ref()));
        (row.restorable_to, row.restorable_revision) = span.map(|span| (span.to, span.last_revision)).unzip();
    }
    for line in chains.describe_spans().iter().flat_map(|text| text.lines()) {
        ctx.send_event(&OperationEvent::Summary { message: line.to_owned() });
    }
    Ok(rows)
}

/// Returns the newest valid backup of each cluster. Skipped backups are reported, because they could have been the result.
async fn find_newest(ctx: &CallContext<'_>, backups: &[BackupFile], check: bool) -> Result<Vec<BackupRow>> {
    let (mut clusters, mut rows) = (BTreeSet::new(), Vec::new());
    for backup in backups {
        if clusters.contains(&backup.metadata.cluster_id) {
            continue;
        }
        let wrong = match backup.metadata.verified {
            false => Some(SAVED_CORRUPT.to_owned()),
            true if check => find_problem(ctx, backup).await?,
            true => None,
        };
        match wrong {
            Some(_) if is_backup_gone(ctx, &backup.path).await => {}
            Some(problem) => ctx.send_event(&warn_unusable(&backup.path, &problem)),
            None => {
                clusters.insert(backup.metadata.cluster_id);
                rows.push(build_row(backup));
            }
        }
    }
    Ok(rows)
}

/// Warns about an unusable backup: the column `error` may be cut off in a narrow terminal.
fn warn_unusable(path: &Path, problem: &str) -> OperationEvent {
    OperationEvent::Warning { message: format!("{} does not count as a backup: {problem}", path.display()) }
}

/// The problem of a backup that was already damaged when it was saved.
pub(super) const SAVED_CORRUPT: &str = "it was already damaged when it was saved";

/// The problem of a backup with a time in the future.
const IN_FUTURE: &str = "its time is in the future: a clock was wrong";

/// Returns true if a backup's time is in the future. One minute is tolerated: clocks differ between machines.
fn is_in_future(backup: &BackupFile, now: DateTime<Utc>) -> bool {
    backup.metadata.time > now + chrono::Duration::minutes(1)
}

/// Returns true if a backup no longer exists. After an error, it counts as existing.
pub(super) async fn is_backup_gone(ctx: &CallContext<'_>, path: &Path) -> bool {
    if is_bucket_url(path) {
        matches!(ctx.run_cancellable(find_object(ctx, path)).await, Ok(None))
    } else {
        is_gone(path)
    }
}

/// Reads a backup, and returns its problem, if any.
///
/// # Errors
/// The backup cannot be fetched. That is no damage, and must not make an older one pass for the newest.
async fn find_problem(ctx: &CallContext<'_>, BackupFile { path, metadata }: &BackupFile) -> Result<Option<String>> {
    let fetched = match fetch_file(ctx, path).await {
        Err(error) if is_backup_gone(ctx, path).await => return Ok(Some(error.to_single_line())),
        fetched => fetched?,
    };
    if metadata.is_encrypted() {
        match hash_file(fetched.data_path()).await {
            Ok(sum) if sum == metadata.sha256 && ctx.load_identities()?.is_empty() => return Ok(None),
            Ok(sum) if sum == metadata.sha256 => {}
            Ok(_) => return Ok(Some("it is damaged: its SHA-256 is not that of its note".to_owned())),
            Err(error) => return Ok(Some(format!("it cannot be read: {error}"))),
        }
    }
    let checked = match file_source::read_file(ctx, "folder", path, check_file).await {
        Err(error)
            if ctx.cancel_token().is_cancelled() || error.is_retryable() || error.code() == codes::STORE_DENIED =>
        {
            return Err(error);
        }
        Err(error) if error.code() == codes::IDENTITY_WRONG => {
            let message = format!("{} is unchanged, but needs another key", path.display());
            ctx.send_event(&OperationEvent::Warning { message });
            return Ok(None);
        }
        Err(error) => return Ok(Some(error.to_single_line())),
        Ok(checked) => checked,
    };
    let matches_metadata =
        |stats: &crate::format::snapshot_stats::SnapshotStats| (stats.hash, stats.keys) == (metadata.hash, metadata.total_keys);
    let wrong = match &checked.stats {
        _ if !checked.is_valid() => Some("it is damaged; run `snapshot verify` for details"),
        Some(stats) if matches_metadata(stats) => None,
        _ => Some("it is valid, but does not match its note"),
    };
    Ok(wrong.map(str::to_owned))
}

pub(super) fn build_row(BackupFile { path, metadata }: &BackupFile) -> BackupRow {
    BackupRow {
        path: path.to_string_lossy().into_owned(),
        time: metadata.time.timestamp_nanos_opt().map(UtcTimestamp),
        revision: Some(metadata.revision),
        raft_index: metadata.raft_index.and_then(|index| index.try_into().ok()),
        size: Some(ByteSize(metadata.size)),
        total_keys: metadata.total_keys.try_into().ok(),
        verified: metadata.verified,
        cluster_id: Some(metadata.cluster_id),
        member_id: Some(metadata.member_id),
        member: Some(escape_word(&metadata.member)),
        etcd: Some(escape_word(&metadata.etcd)),
        version: Some(escape_word(&metadata.version)),
        sha256: Some(escape_word(&metadata.sha256)),
        hash: Some(metadata.hash),
        restorable_to: None,
        restorable_revision: None,
        error: None,
        encrypted: metadata.is_encrypted(),
    }
}

pub(super) fn build_invalid_row(InvalidBackup { path, cluster_id, problem }: &InvalidBackup) -> BackupRow {
    BackupRow {
        path: path.to_string_lossy().into_owned(),
        cluster_id: *cluster_id,
        error: Some(escape_text(problem)),
        ..BackupRow::default()
    }
}

/// Finds at most `limit` snapshots of other tools, newest first. Files with a note are backups of `backup run`, whatever their name.
async fn find_others(
    ctx: &CallContext<'_>,
    directory: &Path,
    contents: &SnapshotListing,
    limit: usize,
) -> Result<Vec<BackupRow>> {
    let is_other =
        |path: &PathBuf| !has_backup_name(path) && contents.backups.iter().all(|backup| backup.path != *path);
    if !is_bucket_url(directory) {
        return Ok(find_snapshots(directory).filter(is_other).take(limit).map(|path| build_unread_row(&path)).collect());
    }
    let objects = find_snapshot_objects(ctx, directory).await?.into_iter().filter(|(path, _)| is_other(path));
    let rows = objects.take(limit).map(|(path, file)| BackupRow {
        time: Some(file.modified),
        size: Some(ByteSize::new(file.size)),
        encrypted: file.name.ends_with(".age"),
        path: path.to_string_lossy().into_owned(),
        ..BackupRow::default()
    });
    Ok(rows.collect())
}

/// Warns if a folder has only snapshots of other tools, with the name of the newest one.
async fn warn_only_others(ctx: &CallContext<'_>, directory: &Path, contents: &SnapshotListing) {
    if contents.backups.is_empty()
        && let Ok([snapshot]) = find_others(ctx, directory, contents, 1).await.as_deref()
    {
        let advice = suggest_file(snapshot.path.as_ref());
        let message = format!("{} has no backups from `backup run`; {advice}", directory.display());
        ctx.send_event(&OperationEvent::Warning { message });
    }
}

/// Lists the snapshots of other tools.
///
/// # Errors
/// The store cannot be listed, or the user pressed Ctrl-C.
async fn list_others(
    ctx: &CallContext<'_>,
    directory: &Path,
    contents: &SnapshotListing,
    checks: bool,
) -> Result<Vec<BackupRow>> {
    let mut rows = Vec::new();
    for unread in find_others(ctx, directory, contents, usize::MAX).await? {
        let read = if checks {
            read_checked_row(ctx, unread.clone()).await
        } else {
            read_quick_row(ctx, unread.clone()).await
        };
        rows.push(match read {
            Err(error) if ctx.cancel_token().is_cancelled() => return Err(error),
            Err(error) => BackupRow { error: Some(error.to_single_line()), ..unread },
            Ok(row) => row,
        });
    }
    Ok(rows)
}

/// Builds a row without reading the file. The file time may have changed when it was copied.
fn build_unread_row(path: &Path) -> BackupRow {
    let time = modified_time(path).and_then(|time| DateTime::<Utc>::from(time).timestamp_nanos_opt());
    let size = path.metadata().ok().map(|meta| ByteSize::new(meta.len()));
    let path = path.to_string_lossy().into_owned();
    BackupRow { time: time.map(UtcTimestamp), size, path, ..BackupRow::default() }
}

/// Builds a row from the parts of a file that are quick to read.
async fn read_quick_row(ctx: &CallContext<'_>, unread: BackupRow) -> Result<BackupRow> {
    let path = Path::new(&unread.path);
    if is_bucket_url(path) || ArchiveKind::detect_format(path).is_some() {
        return Ok(unread);
    }
    let read = |image: &_| read_revision_range(image, &read_applied_state(image)?);
    let span = file_source::read_file(ctx, "folder", path, read).await?;
    Ok(BackupRow { revision: Some(Revision(span.newest_revision())), ..unread })
}

async fn read_checked_row(ctx: &CallContext<'_>, unread: BackupRow) -> Result<BackupRow> {
    let checked = file_source::read_file(ctx, "folder", unread.path.as_ref(), check_file).await?;
    let is_valid = checked.is_valid();
    let applied = &checked.records.applied;
    Ok(BackupRow {
        revision: Some(Revision(checked.span.newest_revision())),
        verified: is_valid,
        error: (!is_valid).then(|| "it is damaged; run `snapshot verify` for details".to_owned()),
        total_keys: checked.stats.as_ref().and_then(|stats| stats.keys.try_into().ok()),
        raft_index: applied.consistent_index.and_then(|index| index.try_into().ok()),
        version: Some(escape_word(applied.detect_storage_version())),
        hash: checked.stats.as_ref().map(|stats| stats.hash),
        sha256: Some(checked.file_sha256),
        ..unread
    })
}
