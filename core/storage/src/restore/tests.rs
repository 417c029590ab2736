//! Restores of small files, and refused ones.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;

use etcdsh_base::test_errors::extract_data;

use super::*;
use crate::error::ErrorInfo;
use crate::fixtures::*;
use crate::fixtures::{TempDatabase, write_temp_database};
use crate::format::bolt::{BoltRow, DatabaseVisitor, fixture, survey_database};
use crate::format::check::{FileCheckReport, check_file as checked};
use crate::format::mvcc::MvccRevision;
use crate::format::snap::SnapFile;
use crate::format::v2::V2Store;
use crate::format::wal;

fn restore_from(source: &TempDatabase, spec: &RestoreSpec) -> Result<RestoredMember> {
    restore_data_dir(&BoltFile::open(&source.path)?, spec)
}

/// Returns the rows of each bucket.
fn rows(db: &Path) -> BTreeMap<String, BTreeMap<Vec<u8>, Vec<u8>>> {
    struct All(BTreeMap<String, BTreeMap<Vec<u8>, Vec<u8>>>);
    impl DatabaseVisitor for All {
        fn visit_bucket(&mut self, name: &[u8]) {
            self.0.insert(String::from_utf8(name.to_vec()).unwrap(), BTreeMap::new());
        }

        fn visit_row(&mut self, _: &BoltFile, bucket: &[u8], row: &BoltRow<'_>) -> FileResult<()> {
            let bucket = self.0.get_mut(std::str::from_utf8(bucket).unwrap()).unwrap();
            bucket.insert(row.key.to_vec(), row.value.to_vec());
            Ok(())
        }
    }
    let mut all = All(BTreeMap::new());
    survey_database(&BoltFile::open(db).unwrap(), None, &mut all).unwrap();
    all.0
}

fn check_database(db: &Path) -> FileCheckReport {
    checked(&BoltFile::open(db).unwrap()).unwrap()
}

/// Returns the paths below a directory with their modes.
fn list_files(directory: &Path) -> Vec<String> {
    let mut found = Vec::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(below) = directories.pop() {
        for entry in std::fs::read_dir(below).unwrap().flatten() {
            let path = entry.path();
            let meta = entry.metadata().unwrap();
            let shown = path.strip_prefix(directory).unwrap().display().to_string();
            found.push(format!(
                "{shown} {:o} {}",
                meta.permissions().mode() & 0o777,
                if meta.is_dir() { 0 } else { meta.len() }
            ));
            directories.extend(meta.is_dir().then_some(path));
        }
    }
    found.sort();
    found
}

#[test]
fn restore_changes_only_the_members() {
    let source = small_snapshot(100);
    let before = std::fs::read(&source.path).unwrap();
    let home = tempfile::tempdir().unwrap();
    for (name, rewrite, skip) in [("a", false, false), ("b", true, false), ("c", false, true), ("d", true, true)] {
        let data = home.path().join(name);
        let spec = RestoreSpec { rewrite, skip_hash_check: skip, ..default_spec(&data) };
        let restored = restore_from(&source, &spec).unwrap();
        assert_eq!((restored.revision_before, restored.revision, restored.members_before), (105, 105, 1));
        assert_eq!(
            (restored.member.to_string().as_str(), restored.db.metadata().unwrap().len()),
            ("8e9e05c52164694d", restored.size)
        );
        assert_eq!(
            list_files(&data)[..3],
            ["member 700 0", "member/snap 700 0", "member/snap/0000000000000001-0000000000000001.snap 600 6490"]
        );
        assert_eq!(
            list_files(&data)[3..],
            [
                format!("member/snap/db 600 {}", restored.size),
                "member/wal 700 0".to_owned(),
                format!("member/wal/{} 600 64000000", FIRST_WAL_NAME)
            ]
        );
        let mut old = rows(&source.path);
        let mut new = rows(&restored.db);
        for changed in ["members", "members_removed", "meta"] {
            old.remove(changed);
            new.remove(changed);
        }
        assert_eq!(old, new);
        let checked = check_database(&restored.db);
        let codes: Vec<_> = checked.findings.iter().map(|finding| finding.problem.code()).collect();
        assert_eq!(codes, ["sha256_missing"]);
        let applied = &checked.records.applied;
        assert_eq!((applied.consistent_index, applied.term, applied.scheduled_compact), (Some(1), Some(1), None));
        assert_eq!((checked.records.members, checked.records.alarms.len()), (restored.members.clone(), 2));
        let log = wal::summarize_wal(&restored.wal_dir).unwrap();
        assert!(log.read_error.is_none() && log.last == Some(1) && log.valid_snapshot().unwrap().index == 1);
        assert_eq!(log.metadata.map(|own| (own.member, own.cluster)), Some((restored.member, restored.cluster)));
        let snap = SnapFile::read(&data.join("member/snap/0000000000000001-0000000000000001.snap")).unwrap();
        let store = V2Store::parse(&snap.store).unwrap();
        assert_eq!(store.members.iter().map(|member| member.id).collect::<Vec<_>>(), [restored.member]);
    }
    assert!(std::fs::read(&source.path).unwrap() == before);
}

#[test]
fn bump_counts_from_the_revision_of_the_store() {
    let home = tempfile::tempdir().unwrap();
    for (keys, rewrite) in [(0, false), (0, true), (3, false), (100, false), (100, true)] {
        let spec = RestoreSpec {
            rewrite,
            bump_revision: Some(1000),
            mark_compacted: true,
            ..default_spec(&home.path().join(format!("{keys}{rewrite}")))
        };
        let restored = restore_from(&small_snapshot(keys), &spec).unwrap();
        assert_eq!((restored.revision_before, restored.revision), (keys + 5, keys + 1005));
        let checked = check_database(&restored.db);
        assert_eq!(checked.span.last, Some(MvccRevision { main: keys + 1005, sub: 0 }));
        assert_eq!(
            (checked.span.compacted_revision(), checked.stats.changes),
            (Some(keys + 1005), keys.cast_unsigned() + 1)
        );
    }
}

#[test]
fn target_version_and_alarms_are_applied() {
    let source = small_snapshot(3);
    let home = tempfile::tempdir().unwrap();
    let restore_for = |minor: u32, alarms| {
        let data = home.path().join(format!("{minor}{alarms:?}"));
        let restored = restore_from(
            &source,
            &RestoreSpec {
                target_version: Some(Version::new(3, minor, 0)),
                kept_alarms: alarms,
                ..default_spec(&data)
            },
        );
        let restored = restored.unwrap();
        let records = check_database(&restored.db).records;
        (
            records.applied.storage_version,
            records.cluster_version.unwrap(),
            records.downgrade,
            records.alarms.len(),
            (restored.alarms_kept, restored.alarms_dropped),
        )
    };
    let text = |text: &str| text.to_owned();
    assert_eq!(restore_for(5, KeptAlarms::None), (None, text("3.5.0"), None, 0, (0, 2)));
    assert_eq!(restore_for(6, KeptAlarms::Known), (Some(text("3.6.0")), text("3.6.0"), None, 1, (1, 1)));
    assert_eq!(restore_for(7, KeptAlarms::All), (Some(text("3.7.0")), text("3.7.0"), None, 2, (2, 0)));
}

#[test]
fn refused_restore_leaves_nothing() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    let wal = home.path().join("wal");
    let source = small_snapshot(3);
    let defaults = default_spec(&data);
    let no_sum = write_temp_database(&fixture::database_file(&buckets(3)));
    let whole = std::fs::read(&source.path).unwrap();
    let cut = write_temp_database(&whole[..whole.len() - 1]);
    let mut flipped = whole;
    flipped[3000] ^= 1;
    let flipped = write_temp_database(&flipped);
    // One bit of the bucket `meta`, which is read before the SHA-256 is checked.
    let mut early = std::fs::read(&source.path).unwrap();
    let at = early.windows(4).position(|window| window == b"meta").unwrap();
    early[at + 20] ^= 1;
    let early = write_temp_database(&early);
    // A page with the number of another page, in a file whose SHA-256 is not checked.
    let mut broken = fixture::database_file(&buckets(100));
    broken[2048] ^= 1;
    let broken = write_temp_database(&broken);
    // Revisions 9 to 19 are missing, and the remaining ones are in order.
    let mut torn = buckets(3);
    torn[2].1.push(row(MvccRevision { main: 20, sub: 0 }.to_row_key(), b""));
    let torn = write_temp_database(&fixture::database_file(&torn));
    let occupied = home.path().join("taken");
    std::fs::create_dir(&occupied).unwrap();
    std::fs::write(occupied.join("member"), "").unwrap();
    let skip = RestoreSpec { skip_hash_check: true, ..defaults.clone() };
    let rewriting = RestoreSpec { rewrite: true, ..defaults.clone() };
    let bump = |bump_revision, mark_compacted| RestoreSpec { bump_revision, mark_compacted, ..defaults.clone() };
    let refused = [
        restore_from(&source, &bump(Some(0), true)),
        restore_from(&source, &bump(Some(1), false)),
        restore_from(&source, &bump(None, true)),
        restore_from(&source, &bump(Some(1 << 63), true)),
        restore_from(&source, &RestoreSpec { target_version: Some(Version::new(3, 4, 0)), ..defaults.clone() }),
        restore_from(&source, &RestoreSpec { data_dir: occupied.clone(), ..defaults.clone() }),
        restore_from(&source, &RestoreSpec { wal_dir: Some(occupied.clone()), ..defaults.clone() }),
        restore_from(&source, &RestoreSpec { wal_dir: Some(data.join("member/wal")), ..defaults.clone() }),
        restore_from(&source, &RestoreSpec { data_dir: occupied.join("member/data"), ..defaults.clone() }),
        restore_from(&source, &RestoreSpec { wal_dir: Some(occupied.join("member/wal")), ..defaults.clone() }),
        restore_from(&no_sum, &defaults),
        restore_from(&cut, &defaults),
        restore_from(&flipped, &defaults),
        restore_from(&flipped, &rewriting),
        restore_from(&early, &defaults),
        restore_from(&torn, &skip),
        restore_from(&torn, &RestoreSpec { rewrite: true, ..skip.clone() }),
        restore_from(&broken, &skip),
        restore_from(&broken, &RestoreSpec { rewrite: true, wal_dir: Some(wal), ..skip.clone() }),
    ];
    let refused = refused.map(Result::unwrap_err);
    let found = refused.each_ref().map(|error| (error.code(), error.argument_name().unwrap_or_default()));
    let expected = [
        ("invalid_argument", "bump_revision"),
        ("invalid_argument", "mark_compacted"),
        ("invalid_argument", "mark_compacted"),
        ("invalid_argument", "bump_revision"),
        ("invalid_argument", "target_version"),
        ("file_exists", "data_dir"),
        ("file_exists", "wal_dir"),
        ("invalid_argument", "wal_dir"),
        ("file_failed", "data_dir"),
        ("file_failed", "wal_dir"),
        ("sha256_missing", "skip_hash_check"),
        ("length_odd", ""),
        ("sha256_mismatch", ""),
        ("sha256_mismatch", ""),
        ("sha256_mismatch", ""),
        ("revisions_missing", ""),
        ("revisions_missing", ""),
        ("page_damaged", ""),
        ("page_damaged", ""),
    ];
    assert_eq!(found, expected);
    assert!(refused.iter().all(|error| error.help().is_some()), "{refused:?}");
    // Errors with the same code and argument differ in their data.
    let data = refused.each_ref().map(|error| extract_data(&error.to_string()));
    assert_eq!(data[..4], ["0", "", "`--bump-revision`", "8 9223372036854775808"]);
    assert!(data[15].ends_with("/test.db 11 20 9") && data[17].ends_with("/test.db 2 2048 3"), "{data:?}");
    assert_eq!(list_files(home.path()), ["taken 755 0", "taken/member 644 0"]);
    assert!(restore_from(&no_sum, &skip).is_ok());
    assert!(restore_from(&cut, &RestoreSpec { data_dir: home.path().join("cut"), ..skip.clone() }).is_ok());
}

#[test]
fn corrupt_page_is_refused_although_the_hash_matches() {
    let home = tempfile::tempdir().unwrap();
    let mut intact = std::fs::read(&small_snapshot(100).path).unwrap();
    intact.truncate(intact.len() - 32);
    for page in 2..intact.len() / fixture::PAGE {
        let mut bytes = intact.clone();
        bytes[page * fixture::PAGE..][..8].fill(0);
        let source = write_temp_database(&fixture::with_hash(bytes));
        for (rewrite, skip_hash_check) in [(false, false), (false, true), (true, false), (true, true)] {
            let spec = RestoreSpec { rewrite, skip_hash_check, ..default_spec(&home.path().join("data")) };
            assert_eq!(restore_from(&source, &spec).unwrap_err().code(), "page_damaged", "page {page}: {spec:?}");
            assert_eq!(list_files(home.path()), Vec::<String>::new());
        }
    }
}

/// Restores a snapshot with a valid SHA-256 after a change of the leaf whose first row has this key, and returns the
/// error's code.
fn restore_with_changed_leaf(
    buckets: &[(&str, fixture::FixtureRows)],
    key: &[u8],
    change: impl FnOnce(&mut [u8]),
) -> Option<&'static str> {
    let mut bytes = fixture::database_file(buckets);
    let is_leaf_of_key = |page: &[u8]| {
        let position = u32::from_le_bytes(page[20..24].try_into().unwrap()) as usize;
        page[8..10] == [2, 0] && page.get(16 + position..).is_some_and(|row| row.starts_with(key))
    };
    change(bytes.chunks_mut(fixture::PAGE).find(|page| is_leaf_of_key(page)).unwrap());
    let source = write_temp_database(&fixture::with_hash(bytes));
    let home = tempfile::tempdir().unwrap();
    restore_from(&source, &default_spec(&home.path().join("data"))).err().map(|error| error.code())
}

#[test]
fn nested_bucket_is_restored_only_outside_the_buckets_of_etcd() {
    let rows = |name: &str| (0..40).map(|n| (format!("{name}{n:02}").into_bytes(), vec![0; 32])).collect();
    let buckets = [("key", vec![]), ("lease", rows("lease")), ("other", rows("other"))];
    let mark_as_bucket = |page: &mut [u8]| page[16] = 1;
    assert_eq!(restore_with_changed_leaf(&buckets, b"other00", mark_as_bucket), None);
    assert_eq!(restore_with_changed_leaf(&buckets, b"lease00", mark_as_bucket), Some("foreign_data"));
}

#[test]
fn leaf_above_the_size_limit_is_restored_unless_it_covers_other_pages() {
    let limit = 64 << 20;
    let small = (0..40).map(|n| (format!("small{n:02}").into_bytes(), vec![0; 32])).collect();
    let buckets = [("a", small), ("b", vec![(b"large".to_vec(), vec![0; limit])]), ("key", vec![])];
    assert_eq!(restore_with_changed_leaf(&buckets, b"large", |_| ()), None);
    let overflow = u32::try_from(limit / fixture::PAGE).unwrap().to_le_bytes();
    let lengthen = |page: &mut [u8]| page[12..16].copy_from_slice(&overflow);
    assert_eq!(restore_with_changed_leaf(&buckets, b"small00", lengthen), Some("page_damaged"));
}

#[test]
fn stopped_restore_leaves_nothing() {
    let home = tempfile::tempdir().unwrap();
    let source = small_snapshot(100);
    for rewrite in [true, false] {
        let image = BoltFile::open(&source.path).unwrap();
        let spec = RestoreSpec { rewrite, ..default_spec(&home.path().join("data")) };
        image.read_control().stop_reading();
        assert_eq!(restore_data_dir(&image, &spec).unwrap_err().code(), "interrupted");
        assert_eq!(list_files(home.path()), Vec::<String>::new());
    }
}

#[test]
fn free_space_is_checked_for_all_members_together() {
    let directory = tempfile::tempdir().unwrap();
    assert!(check_free_space(directory.path(), 3, 1).is_ok());
    let error = check_free_space(directory.path(), 3, 1 << 60).unwrap_err();
    assert_eq!(error.code(), "disk_full");
}

// The WAL and the `.snap` file of a restored member. They are the raft history of a cluster in which the members were
// added one after another in the order of their IDs, and nothing else happened.
//
// | WAL record | |
// | ----------------- | --- |
// | checksum | 0 |
// | metadata | this member and the cluster |
// | snapshot | index 0, term 0 |
// | an entry for each member | term 1, index 1 and on: the member is added |
// | hard state | term 1, a vote for the member with the lowest id, all entries committed |
// | snapshot | the last index, term 1, all members as voters |
//
// The file has the size that etcd allocates, and ends with zeros. The `.snap` file has the same index and term, and the
// v2 store. All versions read this format, which equals that of 3.5 byte by byte. Source: etcd's
// `etcdutl/snapshot/v3_snapshot.go`.

#[test]
fn wal_of_three_members_equals_that_of_etcdutl() {
    let list = [("m1", "http://a:2380"), ("m2", "https://b:2381"), ("m2", "http://b:2380"), ("m3", "unix://c:23")];
    let list = list.map(|(name, url)| (name.to_owned(), url.to_owned()));
    let own = ["http://b:2380", "https://b:2381"].map(str::to_owned);
    let cluster = NewCluster::from_settings("m2", &list, "etcd-cluster", &own).unwrap();
    let wal = encode_wal(&cluster);
    // etcdutl 3.5.35 wrote a WAL and a `.snap` file with these lengths and checksums.
    assert_eq!((wal.len(), crc32c::crc32c(&wal)), (528, 0x8f9c_d935));
    let snap = new_snap_file(&cluster);
    assert_eq!(snap.file_name(), "0000000000000001-0000000000000003.snap");
    assert_eq!((snap.to_bytes().len(), crc32c::crc32c(&snap.to_bytes())), (7550, 0xb612_e67a));
}
