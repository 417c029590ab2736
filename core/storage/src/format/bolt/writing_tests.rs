//! Tests that write files and read them back.

#![expect(clippy::cast_possible_truncation, reason = "the files of tests are small")]

use std::collections::BTreeMap;
use std::io::Cursor;
use std::path::Path;

use super::page::{ELEMENT_SIZE, PAGE_HEADER_SIZE};
use super::tests::survey_bytes;
use super::*;
use crate::error::ErrorInfo;
use crate::fixtures::{NumberGenerator, write_temp_database};
use crate::format::storage_error::StorageErrorKind;

/// The buckets of a file with their rows.
type Buckets = BTreeMap<Vec<u8>, BucketRows>;

fn new_writer(page_size: usize) -> BoltWriter<Cursor<Vec<u8>>> {
    BoltWriter::new(Cursor::new(Vec::new()), Path::new("new"), page_size as u32).unwrap()
}

/// Writes a file with these buckets, as changes to an empty one.
fn write_buckets(page_size: usize, buckets: &Buckets) -> Vec<u8> {
    let empty = bolt_writer::TreeWriter::new();
    let mut first = new_writer(page_size);
    let root = empty.finish_pages(&mut first).unwrap();
    let empty = write_temp_database(&first.finish(root, 6).unwrap().into_inner());
    let changes = BoltChanges { buckets: buckets.clone(), appended: None };
    rewrite_database(&BoltFile::open(&empty.path).unwrap(), None, &changes, new_writer(page_size)).unwrap().into_inner()
}

fn rewrite_with(file: &[u8], changes: &BoltChanges) -> Vec<u8> {
    let file = write_temp_database(file);
    let image = BoltFile::open(&file.path).unwrap();
    rewrite_database(&image, None, changes, new_writer(image.active_meta().page_size as usize)).unwrap().into_inner()
}

fn patch_with(file: &[u8], changes: &BoltChanges) -> Vec<u8> {
    let on_disk = write_temp_database(file);
    let image = BoltFile::open(&on_disk.path).unwrap();
    patch_database(&image, changes, Cursor::new(file.to_vec()), Path::new("new")).unwrap().into_inner()
}

/// Checks that a file is valid and has exactly these rows, and returns the statistics of its buckets.
fn assert_holds(file: &[u8], buckets: &Buckets) -> Vec<TreeShape> {
    let (found, _) = survey_bytes(file).unwrap();
    assert_eq!(found.problems, Vec::<String>::new());
    let rows = |(name, rows): (&Vec<u8>, &BucketRows)| {
        rows.iter().map(|(key, value)| (name.clone(), key.clone(), value.clone())).collect::<Vec<_>>()
    };
    assert!(found.rows == buckets.iter().flat_map(rows).collect::<Vec<_>>(), "the rows are others");
    found.shapes
}

fn random_bytes(rng: &mut NumberGenerator, length: usize) -> Vec<u8> {
    (0..length).map(|_| rng.next_below(256) as u8).collect()
}

/// Creates rows, many of them with lengths at which the format of a page changes.
fn random_rows(rng: &mut NumberGenerator, page: usize) -> BucketRows {
    let count = [0_u64, 1, 2, 5, 40, 300][rng.next_below(6)];
    let edges = [
        0,
        1,
        page / 4 - PAGE_HEADER_SIZE - ELEMENT_SIZE - 9,
        page - PAGE_HEADER_SIZE - ELEMENT_SIZE - 9,
        page,
        3 * page,
    ];
    let mut rows = BucketRows::new();
    for number in 0..count {
        let long = rng.next_below(20) == 0;
        let length =
            if long { (edges[rng.next_below(6)] + rng.next_below(3)).saturating_sub(1) } else { rng.next_below(60) };
        let tail = rng.next_below(3) * 20;
        let key = [&number.to_be_bytes()[..], &random_bytes(rng, 1 + tail)].concat();
        let value = random_bytes(rng, length);
        rows.insert(key, value);
    }
    rows
}

fn random_buckets(rng: &mut NumberGenerator, page: usize) -> Buckets {
    (0..1 + rng.next_below(12))
        .map(|number| (format!("bucket {number:02}").into_bytes(), random_rows(rng, page)))
        .collect()
}

fn new_last_row(bucket: &[u8], rows: &BucketRows, value: Vec<u8>) -> AppendedRow {
    let mut key = rows.keys().next_back().cloned().unwrap_or_default();
    key.push(0);
    AppendedRow { bucket: bucket.to_vec(), key, value }
}

#[test]
fn written_rows_and_changes_are_read_back() {
    let mut rng = NumberGenerator::new(0xB017);
    for round in 0..60 {
        let page = [1024, 4096, 16384, 65536][round % 4];
        let mut buckets = random_buckets(&mut rng, page);
        let file = write_buckets(page, &buckets);
        assert_holds(&file, &buckets);

        let name = format!("bucket {:02}", rng.next_below(14)).into_bytes();
        let replaced = random_rows(&mut rng, page);
        let last = format!("bucket {:02}", rng.next_below(14)).into_bytes();
        buckets.insert(name.clone(), replaced.clone());
        let rows = buckets.entry(last.clone()).or_default();
        let length = rng.next_below(2) * rng.next_below(2 * page);
        let row = new_last_row(&last, rows, random_bytes(&mut rng, length));
        rows.insert(row.key.clone(), row.value.clone());
        let changes = BoltChanges { buckets: [(name, replaced)].into(), appended: Some(row) };
        let rewritten = rewrite_with(&file, &changes);
        let patched = patch_with(&file, &changes);
        assert_holds(&rewritten, &buckets);
        assert_holds(&patched, &buckets);
        // A patch keeps all old pages, and a rewrite leaves no unused page.
        assert!(patched.len() > file.len() && patched[2 * page..file.len()] == file[2 * page..]);
        let (_, used) = survey_bytes(&rewritten).unwrap();
        assert_eq!(used.count() as usize, rewritten.len() / page);
    }
}

/// Creates a bucket with keys like those of etcd's store, and values of this size.
fn store_bucket(rows: usize, value: usize) -> Buckets {
    let row = |number: usize| ([&(number as u64).to_be_bytes()[..], b"_\0\0\0\0\0\0\0\0"].concat(), vec![7; value]);
    [(b"key".to_vec(), (0..rows).map(row).collect())].into()
}

#[test]
fn bucket_is_inline_up_to_a_quarter_of_a_page() {
    for (beyond, leaves) in [(0, 0), (1, 1)] {
        let buckets = store_bucket(1, 1024 / 4 - PAGE_HEADER_SIZE - ELEMENT_SIZE - 17 + beyond);
        assert_eq!(assert_holds(&write_buckets(1024, &buckets), &buckets)[0].leaf_pages, leaves);
    }
}

#[test]
fn long_row_uses_overflow_pages() {
    for (beyond, overflow) in [(0, 0), (1, 1)] {
        let buckets = store_bucket(1, 1024 - PAGE_HEADER_SIZE - ELEMENT_SIZE - 17 + beyond);
        assert_eq!(assert_holds(&write_buckets(1024, &buckets), &buckets)[0].overflow_pages, overflow);
    }
}

#[test]
fn appended_row_adds_pages_only_when_needed() {
    let mut counts = BTreeMap::new();
    // A page of this size has room for 30 of these rows, and a branch has room for 30 children.
    for count in (0..65).chain(895..905).chain(26_995..27_005) {
        let mut buckets = store_bucket(count, 0);
        let rows = buckets.values().next().unwrap();
        let row = new_last_row(b"key", rows, Vec::new());
        let file: Vec<(&str, fixture::FixtureRows)> = vec![("key", rows.clone().into_iter().collect())];
        let file = fixture::database_file(&file);
        let before = assert_holds(&file, &buckets)[0];
        buckets.values_mut().next().unwrap().insert(row.key.clone(), Vec::new());
        let changes = BoltChanges { buckets: BTreeMap::new(), appended: Some(row) };
        let after = assert_holds(&patch_with(&file, &changes), &buckets)[0];
        let step = (before.depth, after.depth, after.leaf_pages - before.leaf_pages);
        counts.entry(step).or_insert(count);
    }
    let describe = |((before, after, leaves), count): (&(usize, usize, u64), &usize)| {
        format!("{count} rows: from {before} to {after} levels, and {leaves} leaves more\n")
    };
    insta::assert_snapshot!(counts.iter().map(describe).collect::<String>(), @r"
    0 rows: from 1 to 1 levels, and 0 leaves more
    7 rows: from 1 to 1 levels, and 1 leaves more
    30 rows: from 1 to 2 levels, and 1 leaves more
    31 rows: from 2 to 2 levels, and 0 leaves more
    60 rows: from 2 to 2 levels, and 1 leaves more
    900 rows: from 2 to 3 levels, and 1 leaves more
    901 rows: from 3 to 3 levels, and 0 leaves more
    27000 rows: from 3 to 4 levels, and 1 leaves more
    27001 rows: from 4 to 4 levels, and 0 leaves more
    ");
}

#[test]
fn each_branch_has_at_least_two_children() {
    for count in 1..120 {
        // Long keys leave a branch few children, sometimes with one too many for the last page.
        let rows: BucketRows =
            (0..count).map(|n: u32| ([&n.to_be_bytes()[..], &[1; 300]].concat(), vec![2; 500])).collect();
        let buckets = [(b"key".to_vec(), rows)].into();
        let file = write_buckets(1024, &buckets);
        assert_holds(&file, &buckets);
        for page in file.chunks(1024).filter(|page| page[8] == 1) {
            assert!(page[10] >= 2, "{count} rows");
        }
    }
}

#[test]
fn nested_bucket_is_refused() {
    let mut first = new_writer(1024);
    let mut inner = bolt_writer::TreeWriter::new();
    let mut root = bolt_writer::TreeWriter::new();
    inner.push_row(&mut first, b"nested", &[0; 32], true).unwrap();
    let entry = inner.finish_bucket(&mut first).unwrap().encode_entry();
    root.push_row(&mut first, b"key", &entry, true).unwrap();
    let root = root.finish_pages(&mut first).unwrap();
    let file = write_temp_database(&first.finish(root, 1).unwrap().into_inner());
    let refused =
        rewrite_database(&BoltFile::open(&file.path).unwrap(), None, &BoltChanges::default(), new_writer(1024))
            .unwrap_err();
    assert_eq!(refused.code(), "foreign_data");
    assert!(matches!(refused.error_kind(), StorageErrorKind::Bolt(BoltError::NestedBucket)), "{refused}");
}

#[test]
fn small_file_is_written_as_expected() {
    let row = |key: &[u8], value: &[u8]| (key.to_vec(), value.to_vec());
    let buckets: Buckets = [
        (b"key".to_vec(), [row(b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0", &[0xaa; 250])].into()),
        (b"meta".to_vec(), [row(b"term", b"\0\0\0\0\0\0\0\x01")].into()),
    ]
    .into();
    let file = write_buckets(1024, &buckets);
    let line = |(number, line): (usize, &[u8])| {
        let hex: String = line.iter().map(|byte| format!("{byte:02x}")).collect();
        line.iter().any(|byte| *byte != 0).then(|| format!("{:04x} {hex}\n", number * 16))
    };
    insta::assert_snapshot!(file.chunks(16).enumerate().filter_map(line).collect::<String>(), @r"
    0000 00000000000000000400000000000000
    0010 edda0ced020000000004000000000000
    0020 03000000000000000000000000000000
    0030 ffffffffffffffff0400000000000000
    0040 0800000000000000d09b461190c85e31
    0400 01000000000000000400000000000000
    0410 edda0ced020000000004000000000000
    0420 03000000000000000000000000000000
    0430 ffffffffffffffff0400000000000000
    0440 0700000000000000bff34bb517721002
    0800 02000000000000000200010000000000
    0810 000000001000000011000000fa000000
    0820 00000000000000025f00000000000000
    0830 00aaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    0840 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    0850 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    0860 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    0870 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    0880 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    0890 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    08a0 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    08b0 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    08c0 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    08d0 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    08e0 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    08f0 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    0900 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    0910 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    0920 aaaaaaaaaaaaaaaaaaaaaa0000000000
    0c00 03000000000000000200020000000000
    0c10 01000000200000000300000010000000
    0c20 0100000023000000040000003c000000
    0c30 6b657902000000000000000000000000
    0c40 0000006d657461000000000000000000
    0c50 00000000000000000000000000000002
    0c60 00010000000000000000001000000004
    0c70 000000080000007465726d0000000000
    0c80 00000100000000000000000000000000
    ");
    assert_eq!(file.len(), 4096);
}

#[test]
fn corrupt_freelist_is_removed_by_a_copy() {
    let buckets = store_bucket(100, 40);
    let mut pages = write_buckets(1024, &buckets);
    let root = pages.len() as u64 / 1024 - 1;
    let list = pages.len() as u64 / 1024;
    // A freelist with the root page, which is in use, and has it twice.
    pages.extend(list.to_le_bytes());
    pages.extend([0x10, 0, 2, 0, 0, 0, 0, 0]);
    pages.extend([root.to_le_bytes(), root.to_le_bytes()].concat());
    pages.resize((list as usize + 1) * 1024, 0);
    let file = fixture::write_meta_pages(pages, root, Some(list));
    assert!(!survey_bytes(&file).unwrap().0.problems.is_empty());
    for copy in [rewrite_with(&file, &BoltChanges::default()), patch_with(&file, &BoltChanges::default())] {
        assert_holds(&copy, &buckets);
    }
}
