//! Error codes of corrupt files, and of files that are not etcd's.

use std::path::Path;

use crate::error::{Error, ErrorInfo};
use crate::fixtures::row_key;
use crate::fixtures::write_temp_database;
use crate::format::bolt::fixture::{self, FixtureRows, PAGE};
use crate::format::bolt::{BoltError as Bolt, BoltFile, MetaPageError};
use crate::format::check::check_file;
use crate::format::mvcc::RowKey;
use crate::format::proto::{ProtobufError, read_fields};
use crate::format::storage_error::{FileLocation, StorageError, StorageErrorKind, StorageFileError};
use crate::format::{mvcc, schema, snap, trailer, wal};
use etcdsh_base::test_errors::summarize_errors;

fn summarize(causes: impl IntoIterator<Item = StorageErrorKind>) -> String {
    summarize_errors(causes.into_iter().map(|cause| Error::from(StorageError::new(FileLocation::default(), cause))))
}

fn lease_rows(count: usize) -> FixtureRows {
    (0..count).map(|number| (format!("key{number:05}").into_bytes(), vec![7; 40])).collect()
}

/// Replaces some bytes of a file, and returns the page, the element, the code and the error of the first structural
/// finding.
fn first_finding(page: usize, at: usize, bytes: &[u8]) -> (Option<u64>, Option<u32>, &'static str, Bolt) {
    let mut file = fixture::database_file(&[("key", vec![]), ("lease", lease_rows(60))]);
    file[page * PAGE + at..][..bytes.len()].copy_from_slice(bytes);
    let file = write_temp_database(&file);
    let checked = check_file(&BoltFile::open(&file.path).unwrap()).unwrap();
    let structural = |problem: &StorageError| matches!(problem.error_kind(), StorageErrorKind::Bolt(_));
    let problem = checked.findings.into_iter().map(|finding| finding.problem).find(structural).unwrap();
    let page = problem.file_location().page;
    let element = problem.file_location().element;
    let code = problem.code();
    let StorageErrorKind::Bolt(cause) = problem.into_error_kind() else { unreachable!() };
    (page, element, code, cause)
}

#[test]
fn structural_corruption_is_located() {
    // Pages 2 to 5 are leaves of `lease` with up to 15 keys each, page 6 is their branch, and page 7 has the buckets.
    let keys = 16 + 15 * 16;
    let nested = first_finding(3, 16, &[1]);
    assert!(matches!(nested, (Some(3), Some(0), "foreign_data", Bolt::NestedBucket)), "{nested:?}");
    let first_key = first_finding(3, keys, b"a");
    assert!(matches!(first_key, (Some(3), Some(0), "key_order", Bolt::BelowBranch)), "{first_key:?}");
    let second_key = first_finding(3, keys + 48, b"a");
    assert!(matches!(second_key, (Some(3), Some(1), "key_order", Bolt::KeyOrder)), "{second_key:?}");
    let non_bucket_key = first_finding(7, 16, &[0]);
    assert!(matches!(non_bucket_key, (Some(7), Some(0), "foreign_data", Bolt::NotABucket(_))), "{non_bucket_key:?}");
    let short_entry = first_finding(7, 16 + 16 + 12, &[4]);
    assert!(matches!(short_entry, (Some(7), Some(1), "page_damaged", Bolt::BucketEntry(_))), "{short_entry:?}");
}

#[test]
fn unusable_databases_are_refused() {
    let good = fixture::database_file(&[("key", lease_rows(60))]);
    let truncated = BoltFile::open(&write_temp_database(&good[..5 * PAGE]).path).unwrap_err().into_error_kind();
    assert!(matches!(truncated, StorageErrorKind::Bolt(Bolt::Truncated { length: 5120, needed: 8192 })), "{truncated}");
    let buckets: Vec<_> = (0..300).map(|number| format!("bucket{number:03}")).collect();
    let buckets: Vec<(&str, FixtureRows)> = buckets.iter().map(|name| (name.as_str(), vec![])).collect();
    let too_many = write_temp_database(&fixture::database_file(&buckets));
    let too_many = BoltFile::open(&too_many.path).unwrap().read_buckets().unwrap_err().into_error_kind();
    assert!(matches!(too_many, StorageErrorKind::Bolt(Bolt::TooManyBuckets(256))), "{too_many}");
    // These need a file of a terabyte, or more than a few changed bytes.
    let rare = [
        Bolt::TooManyPages { pages: 1 << 29, most: 1 << 28 },
        Bolt::TooLarge { bytes: 5_000_000_000, most: 1 << 32 },
        Bolt::TooDeep(32),
        Bolt::Freelist("it is no list of free pages"),
        Bolt::NoMeta { first: MetaPageError::BigEndian, second: MetaPageError::Version(3) },
        Bolt::NoMeta { first: MetaPageError::PageSize(512), second: MetaPageError::Root { root: 9, pages: 5 } },
    ];
    let all = [truncated, too_many].into_iter().chain(rare.map(StorageErrorKind::from));
    insta::assert_snapshot!(summarize(all), @"
    truncated: 5120 8192
      help:
    foreign_data: 256
    too_large: 268435456 536870912
    too_large: 4294967296 5000000000
      help: 16
    page_damaged: 32
      help: `keys --db FILE --skip-hash-check`
    freelist_damaged:
      help:
    not_a_database: 0 1 2 3
      help: `etcdctl snapshot save` `snapshot save`
    not_a_database: 0 1 5 512 9
      help: `etcdctl snapshot save` `snapshot save`
    ");
}

#[test]
fn unreadable_files_are_refused() {
    let directory = BoltFile::open(Path::new("/")).unwrap_err().into_error_kind();
    let nothing = BoltFile::open(Path::new("/nowhere/file.db")).unwrap_err().into_error_kind();
    let denied = StorageFileError::Read(std::io::ErrorKind::PermissionDenied.into()).into();
    let own = [StorageFileError::InUse, StorageFileError::Changed, StorageFileError::NothingReadable].map(Into::into);
    insta::assert_snapshot!(summarize([directory, nothing, denied].into_iter().chain(own)), @"
    not_a_file:
      help:
    file_unreadable:
      because: 2
      help:
    file_unreadable:
      because:
      help:
    file_in_use:
      help: `snapshot save`
    file_changed:
      help:
    nothing_left:
      help: `snapshot verify`
    ");
}

#[test]
fn corrupt_rows_records_and_messages_have_codes() {
    let message = read_fields(b"\x08").find_map(Result::err).unwrap();
    let mut records = schema::ClusterRecords::default();
    let name = vec![b'u'; 1 << 20];
    let too_much = (0..20).find_map(|_| records.add_row(b"other", &name, b"").err()).unwrap();
    let all: [StorageErrorKind; 12] = [
        RowKey::parse(&row_key(-1, 0, false)).unwrap_err().into(),
        mvcc::RowError::Value { rev: mvcc::MvccRevision { main: 7, sub: 1 }, source: ProtobufError::Truncated }.into(),
        mvcc::RowError::MissingRevisions { missing: 1, above: 1, last: 3, has_sha256: true }.into(),
        mvcc::RowError::Compacted { asked: 1, compacted: 3 }.into(),
        mvcc::RowError::FutureRevision { asked: 9, newest: 3 }.into(),
        too_much.into(),
        message.into(),
        snap::SnapFileError::TooLarge { length: 9_000_000_000, most: 1 << 30 }.into(),
        snap::SnapFileError::Checksum { expected: 1, found: 0x2a }.into(),
        trailer::SnapshotHashError::Missing.into(),
        trailer::SnapshotHashError::Length { length: 8223, page: 4096, needed: 8224 }.into(),
        trailer::SnapshotHashError::Mismatch { expected: "a1".to_owned(), found: "b2".to_owned() }.into(),
    ];
    insta::assert_snapshot!(summarize(all), @"
    row_damaged: -1
      help: `keys --db FILE --skip-hash-check`
    row_damaged: 7.1
      because:
      help: `keys --db FILE --skip-hash-check`
    revisions_missing: 1 2 3
      help: 2 `hash`
    compacted: 1 3
      help:
    future_revision: 3 9
      help: `snapshot status`
    too_large: 16777216
    protobuf_damaged:
    too_large: 1073741824 9000000000
    snap_damaged: 00000001 0000002a
    sha256_missing: SHA-256
      help: SHA-256 `snapshot save`
    length_odd: 4096 8223 8224
      help: `keys --db FILE --skip-hash-check`
    sha256_mismatch: SHA-256 a1 b2
      help: `keys --db FILE --skip-hash-check`
    ");
}

#[test]
fn corrupt_wals_have_codes() {
    let member = schema::RecordError::Mismatch { key: "7".to_owned(), found: "8".to_owned() };
    let all = [
        wal::WalError::NoSegments,
        wal::WalError::Torn,
        wal::WalError::Length { length: 900, left: 100 },
        wal::WalError::TooLong { length: 900, most: 100 },
        wal::WalError::InvalidHead,
        wal::WalError::Member(member),
        wal::WalError::Kind { what: "the record", found: 9 },
        wal::WalError::MemberMismatch,
        wal::WalError::MissingEntries { last: 5, found: 7 },
    ];
    insta::assert_snapshot!(summarize(all.map(StorageErrorKind::from)), @"
    no_log:
      help:
    log_torn:
    log_damaged: 100 900
    log_damaged: 100 900
    log_damaged:
    log_damaged:
      because: 7 8
    log_damaged: 9
    log_of_another_member:
    log_incomplete: 5 7
    ");
}
