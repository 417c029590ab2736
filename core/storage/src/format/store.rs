//! Checks that a database file belongs to etcd. Every operation that reads or restores a file uses this check: another
//! program's bbolt file looks like an empty store otherwise.

use std::sync::Arc;

use super::archive::DatabaseFile;
use super::bolt::BoltFile;
use super::mvcc::KEY_BUCKET;
use super::read_ahead::ReadControl;
use super::storage_error::{Result, StorageError, StorageFileError};

/// The buckets that etcd creates. Source: etcd's `server/storage/schema/bucket.go`.
pub(super) const ETCD_BUCKETS: [&[u8]; 10] = [
    b"alarm",
    b"auth",
    b"authRoles",
    b"authUsers",
    b"cluster",
    KEY_BUCKET,
    b"lease",
    b"members",
    b"members_removed",
    b"meta",
];

/// Opens a snapshot or the database of a stopped member, and checks that etcd wrote it.
///
/// # Errors
/// The file cannot be opened, or `check_store` fails.
pub fn open_store(file: impl Into<DatabaseFile>, control: Arc<ReadControl>) -> Result<BoltFile> {
    let image = BoltFile::open_with_control(file, control)?;
    check_store(&image)?;
    Ok(image)
}

/// Opens any bbolt file, for a check that reports what is wrong with it.
///
/// # Errors
/// The file cannot be opened.
pub fn open_unchecked(file: impl Into<DatabaseFile>, control: Arc<ReadControl>) -> Result<BoltFile> {
    BoltFile::open_with_control(file, control)
}

/// Checks that a file has the bucket in which etcd keeps its keys. A new cluster has it too. Corruption is left to the
/// reader of the file, which knows whether the SHA-256 is wrong as well.
///
/// # Errors
/// The file is the database of another program, or a backup of the v2 API that `etcdctl backup` wrote.
pub(crate) fn check_store(image: &BoltFile) -> Result<()> {
    match image.find_bucket(KEY_BUCKET) {
        Ok(None) if !image.read_control().has_skipped_corruption() => {
            Err(StorageError::new(image.file_location(), StorageFileError::KeyBucketMissing))
        }
        Ok(_) => Ok(()),
        Err(_) => {
            image.database_file().mark_corrupt();
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorInfo;
    use crate::fixtures::write_temp_database;
    use crate::format::bolt::fixture::{self, PAGE};

    #[test]
    fn files_of_other_programs_are_refused_even_without_hash_check() {
        let row = |key: &[u8]| vec![(key.to_vec(), vec![0; 8])];
        let v2_backup = fixture::database_file(&[("meta", row(b"consistent_index"))]);
        let of_raft = fixture::database_file(&[("conf", row(b"CurrentTerm")), ("logs", vec![])]);
        let new_cluster = fixture::database_file(&[("key", vec![]), ("meta", vec![])]);
        let mut rootless = new_cluster.clone();
        let root = BoltFile::open(&write_temp_database(&new_cluster).path).unwrap().active_meta().root;
        rootless[usize::try_from(root).unwrap() * PAGE..][..PAGE].fill(0);
        let code = |bytes: &[u8], skips: bool| {
            let file = write_temp_database(bytes);
            open_store(&file.path, Arc::new(ReadControl::new(skips, skips)))
                .map_or_else(|problem| problem.code(), |_| "")
        };
        for skips in [false, true] {
            let codes = [&v2_backup, &of_raft, &fixture::database_file(&[]), &new_cluster, &rootless]
                .map(|file| code(file, skips));
            assert_eq!(codes, ["store_missing", "store_missing", "store_missing", "", ""]);
            assert_eq!([code(&[], skips), code(&new_cluster[..2 * PAGE], skips)], ["not_a_database", "truncated"]);
        }
    }
}
