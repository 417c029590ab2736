//! Whole snapshots: their statistics, their checks, and the files that both refuse.

pub(crate) mod corpus;
mod corrupt_files;
mod error_codes;

use std::sync::Arc;

use super::bolt::fixture::{self, FixtureRows, PAGE};
use super::bolt::{BoltBucket, BoltError, BoltFile, BucketRoot, MetaPageError, PageSet, TreeWalk};
use super::check::{FileCheckReport, check_file};
use super::mvcc::{RowError, StoredKeyValue, for_each_row};
use super::read_ahead::ReadControl;
use super::schema::RecordError;
use super::snapshot_stats::read_snapshot_stats;
use super::storage_error::{Result, StorageErrorKind};
use super::trailer::SnapshotHashError;
use crate::error::ErrorInfo;
use crate::fixtures::{NumberGenerator, TempDatabase, write_temp_database};
use crate::fixtures::{row_key, row_value};
use crate::severity::Severity;

/// Returns the rows of 60 keys. Every third key was put again, and every fifth was deleted.
fn key_rows() -> FixtureRows {
    let mut rows = FixtureRows::new();
    let mut main = 1;
    let mut add = |rows: &mut FixtureRows, number: u8, version: i64, created: i64| -> i64 {
        main += 1;
        let key = [b'k', number];
        let deleted = version == 0;
        let created = if version == 1 { main } else { created };
        let put = StoredKeyValue { key: &key, created, modified: main, version, value: b"value", lease: 0 };
        let pair = if deleted { StoredKeyValue { key: &key, ..StoredKeyValue::default() } } else { put };
        rows.push((row_key(main, 0, deleted), row_value(&pair)));
        main
    };
    for number in 0..60 {
        let created = add(&mut rows, number, 1, 0);
        if number % 3 == 0 {
            add(&mut rows, number, 2, created);
        }
        if number % 5 == 0 {
            add(&mut rows, number, 0, 0);
        }
    }
    rows
}

fn sample_buckets() -> Vec<(&'static str, FixtureRows)> {
    let row = |key: &str, value: &[u8]| (key.as_bytes().to_vec(), value.to_vec());
    let member = row("2", br#"{"id":2,"peerURLs":["http://b:2380"],"name":"s1"}"#);
    let meta = vec![row("consistent_index", b"\0\0\0\0\0\0\x01\x02"), row("storageVersion", b"3.6.0")];
    vec![("alarm", vec![]), ("key", key_rows()), ("members", vec![member]), ("meta", meta)]
}

fn sample_snapshot() -> Vec<u8> {
    fixture::with_hash(fixture::database_file(&sample_buckets()))
}

fn check_bytes(bytes: &[u8]) -> Result<FileCheckReport> {
    let file = write_temp_database(bytes);
    check_file(&BoltFile::open(&file.path)?)
}

/// Returns the severity, the code and the location of each finding, without its wording.
fn list_findings(checked: &FileCheckReport) -> String {
    let finding = |finding: &super::check::FileFinding| {
        let severity = finding.severity;
        let problem = &finding.problem;
        let place = finding.problem.file_location();
        let location = (place.bucket.as_deref(), place.page, place.element, place.offset);
        format!("{severity:?} {} {location:?}\n", problem.code())
    };
    let unlisted = checked.unlisted.iter().map(|((_, code), count)| format!("{count} more: {code}\n"));
    checked.findings.iter().map(finding).chain(unlisted).collect()
}

#[test]
fn stats_cover_all_rows() {
    let file = write_temp_database(&sample_snapshot());
    let image = BoltFile::open(&file.path).unwrap();
    let (stats, records) = read_snapshot_stats(&image).unwrap();
    // The hash by its definition: all names, keys and values in sequence.
    let parts = |(name, rows): (&str, FixtureRows)| {
        let rows = rows.into_iter().flat_map(|(key, value)| [key, value]);
        std::iter::once(name.as_bytes().to_vec()).chain(rows).collect::<Vec<_>>()
    };
    let all: Vec<u8> = sample_buckets().into_iter().flat_map(parts).flatten().collect();
    assert_eq!(stats.hash, crc32c::crc32c(&all));
    assert_eq!((stats.revision, stats.keys, stats.changes, stats.rows), (93, 48, 92, 95));
    assert_eq!(stats.size + 32, image.file_length());
    assert_eq!((records.members.len(), records.applied.detect_storage_version()), (1, "3.6.0"));
    let stopped = write_temp_database(&sample_snapshot());
    let image = BoltFile::open(&stopped.path).unwrap();
    image.read_control().stop_reading();
    assert_eq!(super::snapshot_stats::read_snapshot_stats(&image).unwrap_err().code(), "interrupted");
}

#[test]
fn valid_snapshot_has_no_findings_and_database_copy_has_one() {
    let valid = check_bytes(&sample_snapshot()).unwrap();
    assert_eq!((valid.is_valid(), list_findings(&valid)), (true, String::new()));
    assert_eq!(valid.used_pages, (sample_snapshot().len() / PAGE) as u64);
    // A member's database has preallocated space and no SHA-256.
    let mut copied = fixture::database_file(&sample_buckets());
    copied.extend(vec![0; 4 * PAGE]);
    let copied = check_bytes(&copied).unwrap();
    assert!(copied.is_valid() && copied.stats.keys == valid.stats.keys);
    assert_eq!(list_findings(&copied), "Warning sha256_missing (None, None, None, None)\n");
}

#[test]
fn truncated_and_extended_files_are_refused() {
    let whole = sample_snapshot();
    let data = whole.len() - 32;
    let read = |bytes: &[u8]| {
        let file = write_temp_database(bytes);
        let image = BoltFile::open(&file.path).unwrap();
        let skipping = BoltFile::open_with_control(&file.path, Arc::new(ReadControl::new(true, false))).unwrap();
        assert!(read_snapshot_stats(&skipping).is_ok());
        let codes =
            check_file(&image).unwrap().findings.iter().map(|finding| finding.problem.code()).collect::<Vec<_>>();
        (codes.concat(), read_snapshot_stats(&image).err().map(|problem| problem.code()))
    };
    let grown = |by: usize| [&whole[..], &vec![0; by]].concat();
    for odd in [data + 31, data + 1, data + 16] {
        assert_eq!(read(&whole[..odd]), ("length_odd".to_owned(), Some("length_odd")), "{odd}");
    }
    for by in [1, 32, 480, PAGE - 33] {
        assert_eq!(read(&grown(by)), ("length_odd".to_owned(), Some("length_odd")), "{by}");
    }
    // Without its SHA-256, the file is as long as a member's database. With the length of a snapshot, it has to be one.
    assert_eq!(read(&whole[..data]), ("sha256_missing".to_owned(), None));
    assert_eq!(read(&grown(PAGE - 32)), ("sha256_missing".to_owned(), None));
    assert_eq!(read(&grown(512)), ("sha256_mismatch".to_owned(), Some("sha256_mismatch")));
}

#[test]
fn every_flipped_bit_of_a_snapshot_is_refused() {
    let whole = sample_snapshot();
    let file = write_temp_database(&whole);
    let mut rng = NumberGenerator::new(0xF11B);
    for _ in 0..2000 {
        let at = rng.next_below(whole.len());
        let bit = rng.next_below(8);
        let before = file.replace_bytes(&[(at, whole[at] ^ 1 << bit)]);
        let refused = BoltFile::open(&file.path).and_then(|image| {
            let status = read_snapshot_stats(&image).map(|_| ());
            assert_eq!(check_file(&image).unwrap().is_valid(), status.is_ok());
            status
        });
        assert!(refused.is_err(), "byte {at}, bit {bit}");
        file.replace_bytes(&before);
    }
}

#[test]
fn corrupt_files_without_sha256_can_be_checked() {
    let whole = fixture::database_file(&sample_buckets());
    let file = write_temp_database(&whole);
    let mut rng = NumberGenerator::new(0xC4EC);
    for _ in 0..1500 {
        let mut any = || (rng.next_below(whole.len()), rng.next_below(256).to_le_bytes()[0]);
        let before = file.replace_bytes(&[any(), any(), any()]);
        if let Ok(image) = BoltFile::open(&file.path) {
            let checked = check_file(&image).unwrap();
            assert!(read_snapshot_stats(&image).is_ok() || !checked.is_valid());
            let _ = super::hashkv::compute_hashkv(&image, None, Some(9));
        }
        file.replace_bytes(&before);
    }
}

#[test]
fn findings_have_a_code_and_a_location() {
    let mut buckets = sample_buckets();
    let key = &mut buckets[1].1;
    key[3].1 = key[4].1.clone();
    key[7].1 = b"\xff".to_vec();
    key.push((b"no revision\xff".to_vec(), vec![]));
    buckets[3].1[0].1.truncate(4);
    let mut file = fixture::with_hash(fixture::database_file(&buckets));
    let end = file.len() - 1;
    file[end] ^= 1;
    let checked = check_bytes(&file).unwrap();
    insta::assert_snapshot!(list_findings(&checked), @r#"
    Error row_damaged (Some("key"), Some(2), Some(3), Some(2048))
    Error row_damaged (Some("key"), Some(2), Some(7), Some(2048))
    Error row_damaged (Some("key"), Some(6), Some(11), Some(6144))
    Error record_damaged (Some("meta"), None, Some(0), None)
    Error sha256_mismatch (None, None, None, None)
    "#);
    let kinds: Vec<_> = checked.findings.iter().map(|finding| finding.problem.error_kind()).collect();
    let is_expected = matches!(
        kinds[..],
        [
            StorageErrorKind::Row(RowError::OtherRevision { found: 6, .. }),
            StorageErrorKind::Row(RowError::Value { .. }),
            StorageErrorKind::Row(RowError::Key(_)),
            StorageErrorKind::Record(RecordError::Length { length: 4, expected: 8, .. }),
            StorageErrorKind::Trailer(SnapshotHashError::Mismatch { .. }),
        ]
    );
    assert!(is_expected, "{kinds:?}");
}

#[test]
fn missing_revisions_are_reported() {
    let mut buckets = sample_buckets();
    buckets[1].1.drain(20..50);
    let copied = fixture::database_file(&buckets);
    let sent = check_bytes(&fixture::with_hash(copied.clone())).unwrap();
    assert_eq!(sent.stats.changes, 62);
    insta::assert_snapshot!([list_findings(&sent), list_findings(&check_bytes(&copied).unwrap())].concat(), @"
    Warning revisions_missing (None, None, None, None)
    Error revisions_missing (None, None, None, None)
    Warning sha256_missing (None, None, None, None)
    ");
    let missing = RowError::MissingRevisions { missing: 30, above: 1, last: 93, has_sha256: true };
    assert!(matches!(sent.findings[0].problem.error_kind(), StorageErrorKind::Row(flaw) if *flaw == missing));
    let file = write_temp_database(&copied);
    let image = BoltFile::open(&file.path).unwrap();
    assert_eq!(read_snapshot_stats(&image).unwrap_err().code(), "revisions_missing");
    assert_eq!(for_each_row(&image, None, |_, _, _| true).unwrap_err().code(), "revisions_missing");
    // The remaining rows can be read on request, and the caller learns that they are not all.
    let control = Arc::new(ReadControl::new(true, true));
    let mut left = 0;
    let count = |_: &super::bolt::BoltRow<'_>, _, _: StoredKeyValue<'_>| {
        left += 1;
        true
    };
    for_each_row(&BoltFile::open_with_control(&file.path, Arc::clone(&control)).unwrap(), None, count).unwrap();
    assert_eq!((left, control.has_skipped_corruption()), (62, true));
}

#[test]
fn findings_of_one_kind_are_limited() {
    let mut buckets = sample_buckets();
    buckets[1].1.iter_mut().for_each(|row| row.1 = b"\xff".to_vec());
    let checked = check_bytes(&fixture::database_file(&buckets)).unwrap();
    assert_eq!((checked.findings.len(), checked.unlisted), (16 + 1, [((Severity::Error, "row_damaged"), 76)].into()));
}

#[test]
fn one_valid_meta_page_is_enough() {
    let mut file = fixture::database_file(&sample_buckets());
    file[PAGE + 30] ^= 1;
    let checked = check_bytes(&fixture::with_hash(file)).unwrap();
    assert_eq!(checked.findings[0].severity, Severity::Warning);
    assert_eq!(list_findings(&checked), "Warning meta_damaged (None, Some(1), None, None)\n");
    let cause = checked.findings[0].problem.error_kind();
    assert!(matches!(cause, StorageErrorKind::Bolt(BoltError::OneMeta(MetaPageError::Checksum))), "{cause:?}");
}

#[test]
fn sha256_has_to_follow_the_data() {
    let mut file = fixture::database_file(&sample_buckets());
    file.extend(vec![0; PAGE]);
    let checked = check_bytes(&fixture::with_hash(file)).unwrap();
    assert!(!checked.is_valid());
    assert_eq!(list_findings(&checked), "Error sha256_apart (None, None, None, None)\n");
    let apart = SnapshotHashError::NotAfterData { data: 9216, trailer: 10240 };
    assert!(matches!(checked.findings[0].problem.error_kind(), StorageErrorKind::Trailer(flaw) if *flaw == apart));
}

#[test]
fn walk_ends_in_any_bucket() {
    let TempDatabase { path, .. } = &write_temp_database(&sample_snapshot());
    let image = BoltFile::open(path).unwrap();
    for root in 0..(image.active_meta().pages + 3) {
        let bucket = BoltBucket { name: b"key"[..].into(), root: BucketRoot::Page(root), entry_offset: 0 };
        let mut visited = PageSet::new(image.active_meta().pages);
        let mut walk = TreeWalk::new(&image, &bucket, &mut visited, None);
        let mut rows = 0;
        let mut problems = 0;
        loop {
            match walk.next_row() {
                Ok(None) => break,
                Ok(Some(_)) => rows += 1,
                Err(problem) => {
                    assert!(matches!(problem.error_kind(), StorageErrorKind::Bolt(_)), "{problem}");
                    problems += 1;
                }
            }
        }
        assert!(rows <= 92 && problems <= 1, "{root}: {rows} rows, {problems} problems");
    }
}
