//! Detects missing keys in a file without SHA-256. If a database is copied while etcd writes to it, a page can be newer than the page that
//! refers to it. The few remaining rows can then look like a compacted store, but its free pages still mention the other keys. A
//! defragmentation that was killed leaves a file whose pages are in order, but which lacks the buckets after `key`.

use super::bolt::{BoltFile, PageSet, visit_free_rows};
use super::mvcc::{FingerprintSet, RevisionGaps, RowError, RowKey};
use super::storage_error::{Result, StorageError};
use super::view::{KeyQuery, KeyView};

/// Memory for the keys that are searched. Some thousands are as good as all.
const SEARCHED_KEYS_BYTES: usize = 64 << 10;
/// Memory for the keys that are found.
const FOUND_KEYS_BYTES: usize = 4 << 20;

/// Checks that the store contains every key with later changes in free pages.
///
/// Such changes alone prove nothing: they also remain after a member was killed during a write, or in a restore from a snapshot that was
/// saved under load. But a key that was created before the last compaction and changed after it existed at the compaction. The compaction
/// has therefore kept a row of it.
///
/// # Errors
/// Keys are missing, or the file cannot be read.
pub(super) fn check_no_missing_keys(image: &BoltFile, used: &PageSet, gaps: RevisionGaps) -> Result<()> {
    if image.hash_offset().is_some() {
        return Ok(());
    }
    let (compacted, newest) = gaps.bounds();
    // etcd creates both buckets together. A program that copies a database bucket by bucket copies `meta` last.
    if newest > compacted && image.find_bucket(b"meta")?.is_none() {
        return Err(StorageError::new(image.file_location(), RowError::IncompleteCopy));
    }
    let mut keys = FingerprintSet::new(SEARCHED_KEYS_BYTES);
    visit_free_rows(image, used, |key, value| {
        let change = RowKey::parse(key).ok().filter(|change| change.rev.main > newest);
        if let Some(Ok(pair)) = change.map(|change| change.parse_value(value))
            && (1..=compacted).contains(&pair.created)
        {
            keys.insert(pair.key);
        }
        change.is_some()
    })?;
    if keys.is_empty() {
        return Ok(());
    }
    let wanted = KeyQuery { revision: Some(compacted), keys_only: true, ..KeyQuery::default() };
    let mut missing = keys.len();
    for item in KeyView::with_filter(image, wanted, Some(&keys), FOUND_KEYS_BYTES)?.into_keys() {
        item?;
        missing = missing.saturating_sub(1);
    }
    if missing > 0 {
        Err(StorageError::new(image.file_location(), RowError::MissingKeys { missing, compacted }))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::error::ErrorInfo;
    use crate::fixtures::write_temp_database;
    use crate::fixtures::{row_key, row_value};
    use crate::format::bolt::BoltFile;
    use crate::format::bolt::fixture::{self, PAGE};
    use crate::format::check::{FileCheckReport, check_file};
    use crate::format::mvcc::{RowError as Row, StoredKeyValue};
    use crate::format::read_ahead::ReadControl;
    use crate::format::snapshot_stats::read_snapshot_stats;
    use crate::format::storage_error::StorageErrorKind;
    use crate::format::view::{KeyQuery, read_keys};

    fn check_bytes(bytes: &[u8]) -> FileCheckReport {
        check_file(&BoltFile::open(&write_temp_database(bytes).path).unwrap()).unwrap()
    }

    #[test]
    fn copy_without_meta_bucket_lacks_keys() {
        let pair = StoredKeyValue { key: b"k", created: 2, modified: 2, version: 1, value: b"v", lease: 0 };
        let file = |rows| fixture::database_file(&[("key", rows)]);
        let (empty, broken_off) = (file(vec![]), file(vec![(row_key(2, 0, false), row_value(&pair))]));
        assert_eq!(check_bytes(&broken_off).findings[0].problem.code(), "keys_missing");
        assert!(check_bytes(&empty).is_sound() && !check_bytes(&broken_off).is_sound());
    }

    /// Simulates a copy in which a newer page replaced an older one: it has few rows, and free pages that mention further keys.
    #[test]
    fn keys_in_free_pages_are_reported_missing() {
        let row = |key: &[u8], created: i64, main: i64| {
            let version = if created == main { 1 } else { 2 };
            (
                row_key(main, 0, false),
                row_value(&StoredKeyValue { key, created, modified: main, version, value: b"v", lease: 0 }),
            )
        };
        let compacted = vec![(b"finishedCompactRev".to_vec(), row_key(50, 0, false))];
        let copied =
            fixture::database_file(&[("key", vec![row(b"kept", 10, 40), row(b"new", 51, 51)]), ("meta", compacted)]);
        let (root, end) = (write_temp_database(&copied), copied.len() / PAGE);
        let root = BoltFile::open(&root.path).unwrap().active_meta().root;
        let with_free = |row: (Vec<u8>, Vec<u8>)| {
            // This row fills a page, so that the bucket gets its own page.
            let other = fixture::database_file(&[("key", vec![row, (row_key(99, 0, false), vec![0xff; PAGE / 2])])]);
            let mut page = other[2 * PAGE..3 * PAGE].to_vec();
            page[..8].copy_from_slice(&(end as u64).to_le_bytes());
            fixture::write_meta_pages([copied.clone(), page].concat(), root, None)
        };
        // An existing key, a key created after the compaction, and a change before the newest row.
        for sound in [row(b"kept", 10, 60), row(b"newer", 55, 60), row(b"old", 9, 45)] {
            let checked = check_bytes(&with_free(sound));
            assert!(checked.is_sound() && checked.used_pages < end as u64 + 1, "{:?}", checked.findings);
        }
        let torn = with_free(row(b"lost", 10, 60));
        let lost = Row::MissingKeys { missing: 1, compacted: 50 };
        assert!(
            matches!(check_bytes(&torn).findings[0].problem.error_kind(), StorageErrorKind::Row(flaw) if *flaw == lost)
        );
        let file = write_temp_database(&torn);
        let control = Arc::new(ReadControl::new(true, true));
        let (image, salvaged) = (
            BoltFile::open(&file.path).unwrap(),
            BoltFile::open_with_control(&file.path, Arc::clone(&control)).unwrap(),
        );
        let codes = [read_snapshot_stats(&image).map(drop), read_keys(&image, KeyQuery::default(), |_| true).map(drop)];
        assert_eq!(codes.map(|read| read.unwrap_err().code()), ["keys_missing"; 2]);
        assert!(read_keys(&salvaged, KeyQuery::default(), |_| true).is_ok() && control.has_skipped_damage());
        assert!(check_bytes(&fixture::with_hash(torn)).is_sound());
    }
}
