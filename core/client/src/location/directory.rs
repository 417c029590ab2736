//! The blocking file system calls for a location that is a directory.

use std::fs::{DirBuilder, File};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use super::{Listing, StoredFile, choose_probe_name, file_name};
use crate::error::Result;
use crate::file::{FileWriteError, NewFile, sync_dir};
use crate::units::UtcTimestamp;

pub(super) fn unless_missing<T>(result: std::io::Result<T>) -> std::io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates a directory and its parents, so that they survive a power failure.
pub(super) fn create_directory(directory: &Path) -> std::io::Result<()> {
    let missing = directory.ancestors().take_while(|above| !above.is_dir()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    directory.ancestors().skip(1).take(missing).try_for_each(sync_dir)
}

/// Returns the first `limit` files whose names sort after `after`, and the directories seen on the way.
pub(super) fn list_directory(directory: &Path, after: Option<&str>, limit: usize) -> std::io::Result<Listing> {
    let entries = match std::fs::read_dir(directory) {
        // A backup directory may contain a file where a subdirectory is expected.
        Err(error) if error.kind() == ErrorKind::NotADirectory => None,
        entries => unless_missing(entries)?,
    };

    let mut names = Vec::new();
    for entry in entries.into_iter().flatten() {
        let Ok(name) = entry?.file_name().into_string() else { continue };
        if after.is_none_or(|after| name.as_str() > after) {
            names.push(name);
        }
    }
    names.sort_unstable();

    let mut listing = Listing::default();
    for name in names {
        if listing.files.len() >= limit {
            break;
        }
        let path = directory.join(&name);
        match find_file(&path) {
            Ok(Some(file)) => listing.files.push(file),
            Ok(None) if path.is_dir() => listing.directories.push(name),
            Ok(None) => {}
            // A link that leads nowhere affects only itself.
            Err(_) if path.is_symlink() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(listing)
}

pub(super) fn find_file(path: &Path) -> std::io::Result<Option<StoredFile>> {
    let Some(meta) = unless_missing(path.metadata())? else { return Ok(None) };
    if !meta.is_file() {
        return Ok(None);
    }

    let modified = UtcTimestamp(meta.mtime().saturating_mul(1_000_000_000).saturating_add(meta.mtime_nsec()));
    Ok(Some(StoredFile {
        name: file_name(path),
        size: meta.len(),
        modified,
        version: format!("{} {}", meta.ino(), modified.0),
        is_archived: false,
    }))
}

pub(super) fn read_start(path: &Path, length: u64) -> std::io::Result<Option<Vec<u8>>> {
    // Opening a named pipe would wait for a writer.
    if find_file(path)?.is_none() {
        return Ok(None);
    }
    let Some(file) = unless_missing(File::open(path))? else { return Ok(None) };

    let mut bytes = Vec::new();
    file.take(length).read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

/// Gives a file its name unless that name exists. A hard link is atomic and exclusive on every kernel and on NFS,
/// whereas `RENAME_NOREPLACE` may be missing.
pub(super) fn finish_exclusively(mut file: NewFile) -> Result<()> {
    let path = file.path().to_owned();
    let synced = File::options().write(true).open(file.part_path()).and_then(|part| part.sync_all());
    synced.map_err(|source| FileWriteError::from_io("flush", file.part_path(), source))?;

    match std::fs::hard_link(file.part_path(), &path) {
        Ok(()) => drop(file),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Err(FileWriteError::Exists { path }.into()),
        // A mounted bucket has no hard links, and the error code varies.
        Err(_) => return file.finish(),
    }

    let directory = path.parent().unwrap_or(&path);
    sync_dir(directory).map_err(|source| FileWriteError::DirNotSynced { path: path.clone(), source }.into())
}

/// Returns true if the file system of a directory has hard links.
pub(super) fn has_hard_links(directory: &Path) -> std::io::Result<bool> {
    create_directory(directory)?;
    let probe = directory.join(choose_probe_name());
    let link = directory.join(choose_probe_name());
    drop(File::create_new(&probe)?);
    let is_linked = std::fs::hard_link(&probe, &link).is_ok();

    for path in [probe, link] {
        let _ = std::fs::remove_file(path);
    }
    Ok(is_linked)
}
