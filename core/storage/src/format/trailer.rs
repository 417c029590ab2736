//! SHA-256 at the end of a snapshot.
//!
//! | offset | bytes | field |
//! | ------ | ----- | --- |
//! | 0 | pages × page size | the database |
//! | length − 32 | 32 | the SHA-256 of everything before it |
//!
//! Like etcd, this treats a file as a snapshot if its length modulo 512 is 32. A member's database consists of whole
//! pages, since bbolt extends it by pages. Any other length means that the file was truncated or extended. Source:
//! etcd's `server/etcdserver/api/v3rpc/maintenance.go` and `etcdutl/snapshot/v3_snapshot.go`, and bbolt's `db.go`.

use super::bolt::BoltFile;
use super::storage_error::{Result, StorageError};
use crate::error::ErrorInfo;
use crate::file::to_hex;

/// Length of a SHA-256 in bytes.
const SHA256_LENGTH: usize = 32;

/// Error in the SHA-256 of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
#[non_exhaustive]
pub enum SnapshotHashError {
    #[error("the file has no SHA-256 checksum at its end, so its data cannot be verified")]
    #[info(code = "sha256_missing")]
    #[help(
        "a member's database file and copies of it have no checksum; `snapshot save` writes a file with a SHA-256 checksum"
    )]
    Missing,
    #[error(
        "the file was truncated or extended: its size of {length} bytes is neither a multiple of the page size \
         ({page} bytes) nor the expected snapshot size ({needed} bytes)"
    )]
    #[info(code = "length_odd")]
    #[help("use another backup; `keys --db FILE --skip-hash-check` reads the intact data from this file")]
    Length { length: u64, page: u32, needed: u64 },
    #[error(
        "the SHA-256 checksum of the data is {found}, but the checksum stored in the file is {expected}: the file is \
         corrupt or was modified"
    )]
    #[info(code = "sha256_mismatch")]
    #[help("use another backup; `keys --db FILE --skip-hash-check` reads the intact data from this file")]
    Mismatch { expected: String, found: String },
    #[error("the data ends at byte {data}, but its SHA-256 checksum begins at byte {trailer}")]
    #[info(code = "sha256_apart")]
    #[help("use another backup; `keys --db FILE --skip-hash-check` reads the intact data from this file")]
    NotAfterData { data: u64, trailer: u64 },
}

impl SnapshotHashError {
    /// Returns whether the file can still be complete and unchanged.
    pub fn is_harmless(&self) -> bool {
        matches!(self, SnapshotHashError::Missing)
    }
}

/// Returns the number of bytes that the SHA-256 covers: all bytes before it, or the data if the file has none.
pub(crate) fn hashed_length(image: &BoltFile) -> u64 {
    image.hash_offset().unwrap_or_else(|| image.active_meta().data_length())
}

/// Returns the SHA-256 at the end of the file.
///
/// # Errors
/// The file has none: it is a member's database, or it was truncated or extended.
pub(crate) fn require_stored_hash(image: &BoltFile) -> Result<[u8; SHA256_LENGTH]> {
    if let Some(hash) = image.stored_hash() {
        return Ok(hash);
    }

    let length = image.file_length();
    let page = image.active_meta().page_size;
    let cause = if length.is_multiple_of(u64::from(page)) {
        SnapshotHashError::Missing
    } else {
        let needed = image.active_meta().data_length().saturating_add(SHA256_LENGTH as u64);
        SnapshotHashError::Length { length, page, needed }
    };
    Err(StorageError::new(image.file_location(), cause))
}

/// Checks that the SHA-256 of the first [`hashed_length`] bytes is the one at the end of the file.
///
/// # Errors
/// The file has no SHA-256, or it differs.
pub(crate) fn check_hash(image: &BoltFile, sum: &[u8; SHA256_LENGTH]) -> Result<()> {
    let fail = |cause: SnapshotHashError| Err(StorageError::new(image.file_location(), cause));
    let expected = require_stored_hash(image)?;
    let data = image.active_meta().data_length();
    let trailer = hashed_length(image);

    if expected != *sum {
        image.database_file().mark_corrupt();
        fail(SnapshotHashError::Mismatch { expected: to_hex(&expected), found: to_hex(sum) })
    } else if trailer != data {
        fail(SnapshotHashError::NotAfterData { data, trailer })
    } else {
        image.mark_hash_verified();
        Ok(())
    }
}
