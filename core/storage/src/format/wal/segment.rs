//! The files of a WAL.
//!
//! A file is named `SEQUENCE-INDEX.wal`, each part with 16 hex digits: the sequence number of the file, and the index of its
//! first entry. `0.tmp` and `1.tmp` are allocated in advance and empty. `*.broken` is the copy that etcd keeps when it repairs
//! a file.

use std::path::{Path, PathBuf};

use super::error::WalError;
use crate::format::storage_error::{FileLocation, Result, StorageError, StorageFileError};

/// The number of digits in each part of a name.
const DIGITS: usize = 16;

/// A WAL file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WalSegment {
    /// The sequence number.
    pub sequence: u64,
    /// The index of its first entry.
    pub index: u64,
    /// The path of the file.
    pub path: PathBuf,
}

/// Returns the WAL files in a folder, in order. The first ones may be missing, because etcd removes files that it no longer
/// needs. A missing file in the middle is reported when the files are read.
///
/// # Errors
/// The folder cannot be read, or has no WAL files.
pub fn list_segments(folder: &Path) -> Result<Vec<WalSegment>> {
    let failed = |source| StorageError::new(FileLocation::for_file(folder), StorageFileError::Read(source));
    let mut segments = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let name = path.file_name().and_then(|name| name.to_str()).and_then(|name| parse_file_name(name, ".wal"));
        if let Some((sequence, index)) = name {
            segments.push(WalSegment { sequence, index, path });
        }
    }
    segments.sort();
    if segments.is_empty() {
        return Err(StorageError::new(FileLocation::for_file(folder), WalError::NoSegments));
    }
    Ok(segments)
}

/// Parses a file name with two hex numbers and this ending.
pub fn parse_file_name(name: &str, ending: &str) -> Option<(u64, u64)> {
    let (first, second) = name.strip_suffix(ending)?.split_once('-')?;
    let number = |text: &str| {
        let is_hex = text.len() == DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_hex.then(|| u64::from_str_radix(text, 16).ok()).flatten()
    };
    Some((number(first)?, number(second)?))
}
