//! Detects data of the v2 API, with which etcd 3.6 does not start.

use std::path::Path;

use super::V2Store;
use crate::format::snap::SnapFile;
use crate::format::storage_error::{FileLocation, Result, StorageError};
use crate::format::wal;

/// Returns whether a member's data dir has keys or users of the v2 API. They are in its `.snap` files and its WAL, but never in
/// a snapshot. The member may be running.
///
/// # Errors
/// The WAL or the newest `.snap` file cannot be read.
pub fn has_v2_data(data_dir: &Path, wal_dir: Option<&Path>) -> Result<bool> {
    let nested = data_dir.join("member");
    let member = if nested.is_dir() { &nested } else { data_dir };
    let (snap, _) = SnapFile::find_newest(&member.join("snap"));
    let parse = |snap: &SnapFile| {
        V2Store::parse(&snap.store).map_err(|flaw| StorageError::new(FileLocation::for_file(data_dir), flaw))
    };
    let store = snap.as_ref().map(parse).transpose()?;
    is_v2_store_used(store.as_ref(), snap.map_or(0, |snap| snap.index), wal_dir.unwrap_or(&member.join("wal")))
}

/// Returns whether the v2 store has keys or users, or the WAL has requests to the v2 API after an entry.
///
/// # Errors
/// The WAL cannot be read.
pub fn is_v2_store_used(store: Option<&V2Store>, after: u64, wal_dir: &Path) -> Result<bool> {
    let has_nodes = store.is_some_and(|store| store.user_nodes + store.auth_nodes > 0);
    Ok(has_nodes
        || !wal::collect_entries(wal_dir, after, |entry| wal::is_v2_user_request(entry).then_some(()))?.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{FIRST, two_wal_files};

    #[test]
    fn v2_data_is_found_in_newest_snap_file() {
        let folder = tempfile::tempdir().unwrap();
        let (snap, wal) = (folder.path().join("member/snap"), folder.path().join("member/wal"));
        std::fs::create_dir_all(&snap).unwrap();
        assert_eq!(crate::error::ErrorInfo::code(&has_v2_data(folder.path(), None).unwrap_err()), "file_unreadable");
        std::fs::create_dir(&wal).unwrap();
        std::fs::write(wal.join(FIRST), two_wal_files().0).unwrap();
        assert!(!has_v2_data(folder.path(), None).unwrap());
        for (index, children, is_used) in [(1, "", false), (2, r#""a":{"Value":"x"}"#, true)] {
            let store = format!(r#"{{"Root":{{"Children":{{"1":{{"Children":{{{children}}}}}}}}}}}"#).into_bytes();
            let file = SnapFile { term: 1, index, store, ..SnapFile::default() };
            std::fs::write(snap.join(file.file_name()), file.to_bytes()).unwrap();
            assert_eq!(has_v2_data(folder.path(), None).unwrap(), is_used);
            assert_eq!(has_v2_data(&folder.path().join("member"), Some(&wal)).unwrap(), is_used);
        }
    }
}
