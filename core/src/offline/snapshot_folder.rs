//! Snapshots in a folder from other tools, next to each other or each in its own folder.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use crate::error::{Error, ErrorInfo};
use crate::format::archive::ArchiveKind;
use crate::format::store::open_store;

/// Finds the snapshots in a folder and its direct subfolders, the newest first. Each file is opened only when it is needed.
pub(crate) fn find_snapshots(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let mut files = Vec::new();
    for path in list_files(folder) {
        if path.is_dir() { files.extend(list_files(&path)) } else { files.push(path) }
    }
    files.sort_by_cached_key(|path| std::cmp::Reverse((modified_time(path), path.clone())));
    files.into_iter().filter(|path| is_snapshot(path))
}

/// Lists the files in a folder without symbolic links, such as one to the latest snapshot.
fn list_files(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| !path.is_symlink())
}

/// Returns the modification time of a file.
pub(crate) fn modified_time(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|meta| meta.modified()).ok()
}

/// Returns whether a file looks like a snapshot, without reading all of it. A database without a SHA-256 may be the copy of a
/// live one.
fn is_snapshot(path: &Path) -> bool {
    match ArchiveKind::detect_format(path) {
        Some(kind) => kind.has_database(path),
        None => open_store(&path, Arc::default()).is_ok_and(|image| image.hash_offset().is_some()),
    }
}

/// Suggests the newest snapshot in a folder whose own database is unusable.
pub(super) fn suggest_snapshot(folder: &Path, source: Error) -> Error {
    if !folder.is_dir() || source.code() == "file_in_use" {
        return source;
    }
    match find_snapshots(folder).next() {
        Some(snapshot) => UnusableFolder { path: folder.to_owned(), snapshot, source }.into(),
        None => source,
    }
}

/// Returns the help to pass a snapshot file instead of its folder.
pub(crate) fn suggest_file(snapshot: &Path) -> String {
    format!("pass the snapshot file: {}", snapshot.display())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot use the database in {}", path.display())]
#[info(code = source.code())]
#[help(suggest_file(snapshot))]
struct UnusableFolder {
    path: PathBuf,
    snapshot: PathBuf,
    source: Error,
}
