//! Reading corrupt files: what is refused, and the intact data that can be read on request.

use std::sync::Arc;

use super::{sample_buckets, sample_snapshot};
use crate::error::ErrorInfo;
use crate::fixtures::ModelStore;
use crate::fixtures::row_key;
use crate::fixtures::{NumberGenerator, TempDatabase, write_temp_database};
use crate::format::bolt::BoltFile;
use crate::format::bolt::fixture::{self, PAGE};
use crate::format::diff::{DiffOptions, compare_stores};
use crate::format::hashkv::compute_hashkv;
use crate::format::leases::read_leases;
use crate::format::prefix::KeyGrouping;
use crate::format::read_ahead::ReadControl;
use crate::format::schema::ClusterRecords;
use crate::format::snapshot_stats::read_snapshot_stats;
use crate::format::usage::measure_usage;
use crate::format::view::{KeyQuery, StoredKey, read_keys};

/// Data is returned only after the SHA-256 of the file was verified.
#[test]
fn wrong_sha256_is_reported_before_any_data() {
    let mut bytes = sample_snapshot();
    let value = bytes.windows(5).position(|window| window == b"value").unwrap();
    bytes[value] ^= 1;
    let flipped = write_temp_database(&bytes);
    let valid = write_temp_database(&sample_snapshot());
    let open = |file: &TempDatabase, skip| {
        BoltFile::open_with_control(&file.path, Arc::new(ReadControl::new(skip, false))).unwrap()
    };
    let valid = open(&valid, false);
    for skip in [false, true] {
        let image = open(&flipped, skip);
        let mut items = 0;
        let mut take = |page: usize| {
            items += page;
            true
        };
        let done = [
            read_keys(&image, KeyQuery::default(), |page| take(page.len())).map(drop),
            read_leases(&image, |page| take(page.len())).map(drop),
            measure_usage(&image, KeyGrouping::default()).map(drop),
            compute_hashkv(&image, None, None).map(drop),
            compute_hashkv(&image, Some(70), Some(60)).map(drop),
            compare_stores(&image, &valid, &DiffOptions::default(), |_| take(1)).map(drop),
            compare_stores(&valid, &image, &DiffOptions::default(), |_| take(1)).map(drop),
            ClusterRecords::read_all(&image).map(drop),
        ];
        let codes = done.map(|done| done.map_or_else(|problem| problem.code(), |()| "read"));
        assert_eq!((codes, items > 0), ([if skip { "read" } else { "sha256_mismatch" }; 8], skip));
    }
    assert_eq!(read_snapshot_stats(&open(&flipped, false)).unwrap_err().code(), "sha256_mismatch");
}

#[test]
fn corruption_elsewhere_does_not_hide_keys() {
    let mut buckets = sample_buckets();
    buckets.insert(1, ("authRoles", vec![(b"ops".to_vec(), b"\x0a\x03ops".to_vec())]));
    buckets[4].1.insert(1, (b"finishedCompactRev".to_vec(), row_key(50, 0, false)));
    let whole = fixture::database_file(&buckets);
    // Offsets of the page type in a bucket's entry, and of the middle of a record.
    for (name, behind) in [("authRoles", 24), ("meta", 24), ("finishedCompactRev", 8)] {
        let at = whole.windows(name.len()).position(|window| window == name.as_bytes()).unwrap() + name.len() + behind;
        let mut corrupt = whole.clone();
        corrupt[at] ^= 0xff;
        let file = write_temp_database(&corrupt);
        let read = |is_skipped| {
            let image = BoltFile::open_with_control(&file.path, Arc::new(ReadControl::new(true, is_skipped))).unwrap();
            let mut keys = 0;
            let take = |page: Vec<StoredKey>| {
                keys += page.len();
                true
            };
            (read_keys(&image, KeyQuery::default(), take).is_ok(), keys, image.read_control().has_skipped_corruption())
        };
        assert_eq!((read(false), read(true)), ((false, 0, false), (true, 48, true)), "{name}");
    }
}

#[test]
fn intact_data_of_a_corrupt_file_can_be_read() {
    let bytes = ModelStore::random(&mut NumberGenerator::new(0x5A1E), 300, 900).to_file();
    let read = |bytes: &[u8], is_skipped: bool| {
        let file = write_temp_database(bytes);
        let image = BoltFile::open_with_control(&file.path, Arc::new(ReadControl::new(true, is_skipped))).ok()?;
        let mut keys = Vec::new();
        let take = |page: Vec<StoredKey>| {
            keys.extend(page);
            true
        };
        let done = read_keys(&image, KeyQuery::default(), take).is_ok();
        Some((done, keys, image.read_control().has_skipped_corruption()))
    };
    let (done, all, is_omitted) = read(&bytes, true).unwrap();
    assert!(done && !is_omitted);
    let mut parts = 0;
    for page in bytes.chunks(PAGE).enumerate().skip(2).map(|(page, _)| page * PAGE) {
        let mut corrupt = bytes.clone();
        corrupt[page..page + PAGE].fill(0);
        let Some((done, keys, is_omitted)) = read(&corrupt, true) else { continue };
        // Only the SHA-256 detects a changed value.
        let has_all = || keys.iter().map(|item| &item.key).eq(all.iter().map(|item| &item.key));
        assert_eq!(done, !is_omitted || !keys.is_empty(), "{page}");
        assert!(is_omitted || has_all(), "{page}");
        if is_omitted && !keys.is_empty() {
            assert_eq!(read(&corrupt, false).map(|(done, keys, _)| (done, keys.len())), Some((false, 0)));
            parts += 1;
        }
    }
    assert!(parts > 5, "{parts}");
    // The keys of branch pages only locate rows. All rows can be found without them.
    let mut branches = 0;
    for (page, content) in bytes.chunks(PAGE).enumerate().skip(2).filter(|(_, content)| content[8] == 1) {
        let last = usize::from(content[10]) - 1;
        for element in [0, 1, last / 2, last].map(|element| 16 + element * 16) {
            let key = element + usize::from(content[element]) + usize::from(content[element + 1]) * 256;
            for (at, bit) in [(element, 3), (element + 4, 0), (key, 3), (key + 7, 7)] {
                let mut corrupt = bytes.clone();
                corrupt[page * PAGE + at] ^= 1 << bit;
                let (done, keys, _) = read(&corrupt, true).unwrap();
                assert!(done && keys == all, "page {page}, byte {at}, bit {bit}: {} of {}", keys.len(), all.len());
            }
        }
        branches += 1;
    }
    assert!(branches > 2, "{branches}");
}
