//! Backups in a bucket: how they are listed and deleted.
//!
//! A backup counts when its metadata file exists, so that file is written last and deleted first. An interruption
//! leaves at most a snapshot without metadata, which `leftovers` deletes later. Buckets have no locks, so a random tag
//! in each name keeps runs apart.

use etcdsh_base::file::ABANDONED_AFTER;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::prelude::*;
use crate::acceptance::AcceptanceMarker;
use crate::directory::BackupDirError;
use crate::leftovers::UploadRecord;
use crate::metadata::{
    BackupFile, BackupFileName, BackupMetadata, IncompleteUpload, MAX_METADATA_SIZE, MetadataError, SnapshotListing,
    assess_backup, file_name, find_invalid_name, is_snapshot_name, metadata_path, parse_metadata, report_archived,
};

/// The number of small requests at a time.
pub(crate) const REQUESTS_AT_ONCE: usize = 12;

pub(crate) fn metadata_name(path: &Path) -> String {
    file_name(&metadata_path(path))
}

/// Reads the metadata files of a location. Unrelated objects are ignored.
///
/// # Errors
/// The listing or a metadata file cannot be fetched. A part of the backups must not pass for all.
pub(crate) async fn read_bucket(repository: &BackupRepository) -> Result<SnapshotListing> {
    let files = &repository.files;
    let path = repository.location.path();
    let listing = files.list().await?;
    if listing.files.is_empty()
        && let Some(parent) = files.parent()
        && parent.find(&file_name(path)).await?.is_some()
    {
        return Err(BackupDirError::NotADirectory { path: path.to_owned(), problem: "is a file" }.into());
    }

    let sizes: &BTreeMap<&str, u64> = &listing.files.iter().map(|file| (&*file.name, file.size)).collect();
    let snapshots = || listing.files.iter().filter(|file| is_snapshot_name(file.name.as_ref()));
    let reads: Vec<_> = snapshots().map(|file| read_metadata_of(files, sizes, file)).collect();
    let all_metadata: Vec<_> = stream::iter(reads).buffered(REQUESTS_AT_ONCE).try_collect().await?;

    let mut contents = SnapshotListing::default();
    let mut clock = None;
    for (file, metadata) in snapshots().zip(all_metadata) {
        // Without any metadata, another run has just deleted the backup.
        let Some(metadata) = metadata else { continue };
        let path = path.join(&file.name);

        // The metadata file is written last, so the upload may still be running.
        if matches!(metadata, Err(MetadataError::Missing))
            && BackupFileName::parse(&file.name).is_some_and(|name| name.is_tagged)
        {
            let now = match clock {
                Some(now) => now,
                None => *clock.insert(files.read_clock().await?),
            };
            let is_abandoned = i128::from(now.0 - file.modified.0) > ABANDONED_AFTER.as_nanos().cast_signed();
            contents.incomplete.push(IncompleteUpload { path: path.clone(), is_abandoned });
            if !is_abandoned {
                continue;
            }
        }

        match assess_backup(&path, metadata, Ok(file.size)) {
            Ok(Some(backup)) if file.is_archived => {
                contents.invalid.push(report_archived(&path, Some(backup.metadata.cluster_id)))
            }
            Ok(backup) => contents.backups.extend(backup),
            Err(invalid) => contents.invalid.push(invalid),
        }
    }

    let used: BTreeSet<String> = snapshots().map(|file| metadata_name(file.name.as_ref())).collect();
    let orphans = sizes.keys().filter(|name| name.ends_with(".json") && !used.contains(**name));
    contents.invalid.extend(orphans.filter_map(|name| find_invalid_name(&path.join(name), "the snapshot is missing")));
    contents.accepted.extend(sizes.keys().copied().filter_map(AcceptanceMarker::parse));
    Ok(contents.sort())
}

/// Reads the metadata of a listed snapshot. Returns none if it was deleted after the listing.
async fn read_metadata_of(
    files: &Location,
    sizes: &BTreeMap<&str, u64>,
    file: &StoredFile,
) -> Result<Option<Result<BackupMetadata, MetadataError>>> {
    let name = metadata_name(file.name.as_ref());
    let Some(&size) = sizes.get(&*name) else { return Ok(Some(Err(MetadataError::Missing))) };
    if size > MAX_METADATA_SIZE {
        return Ok(Some(Err(MetadataError::Invalid("the file is too large".to_owned()))));
    }

    match files.read(&name, MAX_METADATA_SIZE).await {
        Ok(bytes) => Ok(bytes.map(|bytes| parse_metadata(&bytes))),
        Err(error) if error.code() == codes::OBJECT_ARCHIVED => Ok(Some(Err(MetadataError::Archived))),
        Err(error) => Err(error),
    }
}

/// Returns whether an object lock protects the snapshot or the metadata file of a backup.
pub(crate) async fn is_backup_locked(files: &Location, backup: &BackupFile) -> Result<bool> {
    Ok(files.is_locked(&file_name(&backup.path)).await? || files.is_locked(&metadata_name(&backup.path)).await?)
}

/// Deletes a backup. If the server refuses to delete the snapshot, the metadata file is put back.
pub(crate) async fn delete_backup(ctx: &CallContext<'_>, files: &Location, backup: &BackupFile) -> Result<()> {
    let name = file_name(&backup.path);
    let record = UploadRecord::open(ctx, files);
    record.begin(&name);

    let deleted = delete_both_files(files, backup).await;
    if !deleted.as_ref().is_err_and(Error::is_retryable) {
        record.end(&name);
    }
    deleted
}

async fn delete_both_files(files: &Location, backup: &BackupFile) -> Result<()> {
    let name = file_name(&backup.path);
    let metadata = metadata_name(&backup.path);
    files.delete(&metadata).await?;
    let deleted = files.delete(&name).await;

    // After other errors the request may still arrive, and the metadata would describe nothing.
    let is_refused = deleted.as_ref().is_err_and(|error| !error.is_retryable());
    if is_refused && files.find(&name).await?.is_some() {
        files.create(&metadata, backup.metadata.to_text().map_err(Error::internal)?.into_bytes()).await?;
    }
    deleted
}

/// Lists the objects that look like snapshots by their size or name, in a location and one level below, the newest
/// first.
pub(crate) async fn find_snapshot_objects(files: &Location) -> Result<Vec<(PathBuf, StoredFile)>> {
    let listing = files.list().await?;
    let mut all: Vec<_> = listing.files.into_iter().map(|file| (files.address().join(&file.name), file)).collect();
    for name in listing.directories.iter().filter(|name| *name != crate::log::LOG_DIR) {
        let directory = files.join(name);
        all.extend(directory.list().await?.files.into_iter().map(|file| (directory.address().join(&file.name), file)));
    }

    all.retain(|(_, file)| looks_like_snapshot(file));
    all.sort_by_key(|(path, file)| std::cmp::Reverse((file.modified, path.clone())));
    Ok(all)
}

fn looks_like_snapshot(file: &StoredFile) -> bool {
    let name = file.name.trim_end_matches(".age");
    let is_wrapped = name != file.name || [".gz", ".zip", ".zlib", ".zst"].iter().any(|end| name.ends_with(end));
    // Gardener's incremental snapshots are lists of events, like our segments.
    let is_other_content = name.contains(".tar.") || name.ends_with(".pb.gz") || name.starts_with("Incr-");
    has_snapshot_size(file.size) || (is_wrapped && !is_other_content)
}

/// A snapshot is whole pages and a SHA-256.
pub(crate) fn has_snapshot_size(size: u64) -> bool {
    size > 4096 && size % 4096 == 32
}
