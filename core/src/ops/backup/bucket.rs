//! Backups in an object store: how they are listed and deleted.
//!
//! A backup counts when its note is there. So the note is written last and deleted first. An interruption leaves at most an object without
//! a note, which a later run deletes. Stores have no locks, so a random tag in each name keeps runs from writing to the same object.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::folder::{
    BackupFile, BackupFileName, BackupFolderError, DirContents, MAX_METADATA_SIZE, MetadataError, UnnotedFile,
    assess_backup, find_invalid_name, is_snapshot_name, note_path, parse_metadata,
};
use crate::file::ABANDONED_AFTER;
use crate::location::{Location, StoredFile};
use crate::ops::prelude::*;

/// The number of small requests at a time.
pub(super) const REQUESTS_AT_ONCE: usize = 12;

pub(super) fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn note_name(path: &Path) -> String {
    file_name(&note_path(path))
}

/// Reads the notes below an address. Unrelated objects are ignored.
///
/// # Errors
/// The listing or a note cannot be fetched. A part of the backups must not pass for all.
pub(super) async fn read_bucket(ctx: &CallContext<'_>, address: &Path) -> Result<DirContents> {
    let location = ctx.open_location(address)?;
    let listing = location.list().await?;
    if listing.files.is_empty() && find_object(ctx, address).await?.is_some() {
        return Err(BackupFolderError::NotADirectory { path: address.to_owned(), problem: "is a file" }.into());
    }
    let sizes: BTreeMap<&str, u64> = listing.files.iter().map(|file| (&*file.name, file.size)).collect();
    let snapshots = || listing.files.iter().filter(|file| is_snapshot_name(file.name.as_ref()));
    let (location, sizes) = (&location, &sizes);
    let fetch_note = |file| async move { Ok::<_, Error>((file, read_note_of(location, sizes, file).await?)) };
    let notes: Vec<_> = stream::iter(snapshots()).map(fetch_note).buffered(REQUESTS_AT_ONCE).try_collect().await?;
    let (mut contents, mut clock) = (DirContents::default(), None);
    for (file, note) in notes {
        // Without a note to judge, another run has just deleted it.
        let (path, Some(note)) = (address.join(&file.name), note) else { continue };
        if matches!(note, Err(MetadataError::Missing))
            && BackupFileName::parse(&file.name).is_some_and(|name| name.is_tagged)
        {
            let now = match clock {
                Some(now) => now,
                None => *clock.insert(location.read_clock().await?),
            };
            let is_abandoned = i128::from(now.0 - file.modified.0) > ABANDONED_AFTER.as_nanos().cast_signed();
            contents.unnoted.push(UnnotedFile { path: path.clone(), is_abandoned });
            if !is_abandoned {
                continue;
            }
        }
        match assess_backup(&path, note, Ok(file.size)) {
            Ok(backup) => contents.backups.extend(backup),
            Err(invalid) => contents.invalid.push(invalid),
        }
    }
    let used: BTreeSet<String> = snapshots().map(|file| note_name(file.name.as_ref())).collect();
    let orphans = sizes.keys().filter(|name| name.ends_with(".json") && !used.contains(**name));
    contents
        .invalid
        .extend(orphans.filter_map(|name| find_invalid_name(&address.join(name), "its snapshot is missing")));
    Ok(contents.sort())
}

/// Reads the note of a listed snapshot. It returns none if the note was deleted after the listing.
async fn read_note_of(
    location: &Location,
    sizes: &BTreeMap<&str, u64>,
    file: &StoredFile,
) -> Result<Option<Result<super::folder::BackupMetadata, MetadataError>>> {
    let name = note_name(file.name.as_ref());
    Ok(match sizes.get(&*name) {
        None => Some(Err(MetadataError::Missing)),
        Some(size) if *size > MAX_METADATA_SIZE => Some(Err(MetadataError::Invalid("it is too large".to_owned()))),
        Some(_) => location.read(&name, MAX_METADATA_SIZE).await?.map(|bytes| parse_metadata(&bytes)),
    })
}

/// Looks up the object at an address. A bucket is none.
pub(super) async fn find_object(ctx: &CallContext<'_>, address: &Path) -> Result<Option<StoredFile>> {
    match address.parent().filter(|_| address.components().count() > 2) {
        Some(parent) => ctx.open_location(parent)?.find(&file_name(address)).await,
        None => Ok(None),
    }
}

/// Returns whether the store forbids deleting the snapshot or the note of a backup.
pub(super) async fn is_backup_locked(location: &Location, backup: &BackupFile) -> Result<bool> {
    Ok(location.is_locked(&file_name(&backup.path)).await? || location.is_locked(&note_name(&backup.path)).await?)
}

/// Deletes a backup. If the store refuses to delete the snapshot, its note is put back.
pub(super) async fn delete_backup(location: &Location, backup: &BackupFile) -> Result<()> {
    let (name, note) = (file_name(&backup.path), note_name(&backup.path));
    location.delete(&note).await?;
    let deleted = location.delete(&name).await;
    // After other errors the request may still arrive, and the note would describe nothing.
    let is_refused = deleted.as_ref().is_err_and(|error| !error.is_retryable());
    if is_refused && location.find(&name).await?.is_some() {
        location.create(&note, backup.note.to_text().map_err(Error::internal)?.into_bytes()).await?;
    }
    deleted
}

/// Deletes a snapshot that has had no note for an hour. Returns false if it has a note by now, or is locked.
pub(super) async fn delete_unnoted(location: &Location, path: &Path) -> Result<bool> {
    let name = file_name(path);
    if location.is_locked(&name).await? || location.find(&note_name(path)).await?.is_some() {
        return Ok(false);
    }
    location.delete(&name).await.map(|()| true)
}

/// Aborts the uploads of killed runs. A failure does no harm to any backup.
pub(super) async fn clear_uploads(ctx: &CallContext<'_>, location: &Location) {
    let is_ours = |name: &str| BackupFileName::parse(name).is_some_and(|name| name.is_tagged);
    let warn = |message| ctx.send_event(&OperationEvent::Warning { message });
    match ctx.run_cancellable(location.clear_stale_uploads(&is_ours)).await {
        Ok(names) => names.iter().for_each(|name| warn(format!("removed the upload of {name}, left by a killed run"))),
        Err(error) => warn(format!("could not clear unfinished uploads: {}", error.to_single_line())),
    }
}

/// Lists the objects that look like snapshots by their size or name, below an address and in its direct subfolders, the newest first.
pub(super) async fn find_snapshot_objects(ctx: &CallContext<'_>, address: &Path) -> Result<Vec<(PathBuf, StoredFile)>> {
    let location = ctx.open_location(address)?;
    let listing = location.list().await?;
    let mut all: Vec<_> = listing.files.into_iter().map(|file| (address.join(&file.name), file)).collect();
    for folder in &listing.directories {
        let files = location.join(folder).list().await?.files;
        all.extend(files.into_iter().map(|file| (address.join(folder).join(&file.name), file)));
    }
    all.retain(|(_, file)| {
        let name = file.name.trim_end_matches(".age");
        let is_packed = [".gz", ".zip", ".zst"].iter().any(|end| name.ends_with(end));
        // A snapshot is whole pages and a SHA-256.
        let is_snapshot = file.size > 4096 && file.size % 4096 == 32;
        is_snapshot
            || file.name.ends_with(".db.age")
            || is_packed && !name.contains(".tar.") && !name.ends_with(".pb.gz")
    });
    all.sort_by_key(|(path, file)| std::cmp::Reverse((file.modified, path.clone())));
    Ok(all)
}
