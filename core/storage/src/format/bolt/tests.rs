//! Tests with valid, truncated, corrupt and misleading files.

#![expect(clippy::cast_possible_truncation, reason = "the files of tests are small")]

use super::fixture::{self, FixtureRows, PAGE};
use super::*;
use crate::error::ErrorInfo;
use crate::fixtures::*;
use crate::format::check::check_file;
use crate::format::storage_error::{Result, StorageError};
use crate::format::trailer;

/// Collects the result of a walk through a file.
#[derive(Default)]
pub(super) struct SurveyResult {
    pub(super) rows: Vec<(Vec<u8>, Vec<u8>, Vec<u8>)>,
    pub(super) problems: Vec<String>,
    pub(super) shapes: Vec<TreeShape>,
}

impl DatabaseVisitor for SurveyResult {
    fn visit_row(&mut self, _: &BoltFile, bucket: &[u8], row: &BoltRow<'_>) -> Result<()> {
        self.rows.push((bucket.to_vec(), row.key.to_vec(), row.value.to_vec()));
        Ok(())
    }

    fn visit_shape(&mut self, _: &[u8], shape: TreeShape) {
        self.shapes.push(shape);
    }

    fn handle_error(&mut self, problem: StorageError) -> Result<()> {
        self.problems.push(format!("{}: {}", problem.file_location().describe_position(), problem.error_kind()));
        Ok(())
    }
}

pub(super) fn survey_bytes(bytes: &[u8]) -> std::result::Result<(SurveyResult, PageSet), String> {
    let file = write_temp_database(bytes);
    let image = BoltFile::open(&file.path).map_err(|problem| problem.error_kind().to_string())?;
    let mut found = SurveyResult::default();
    let visited = survey_database(&image, None, &mut found).map_err(|problem| problem.error_kind().to_string())?;
    check_freelist(&image, &visited, |problem| found.handle_error(problem)).unwrap();
    Ok((found, visited))
}

fn find_problems(bytes: &[u8]) -> Vec<String> {
    survey_bytes(bytes).map_or_else(|problem| vec![problem], |(found, _)| found.problems)
}

fn sample_rows(count: usize, value: usize) -> FixtureRows {
    (0..count).map(|number| (format!("key{number:05}").into_bytes(), vec![number as u8; value])).collect()
}

fn sample_buckets() -> Vec<(&'static str, FixtureRows)> {
    let mut large = sample_rows(3, 10);
    large.insert(1, (b"key00000+".to_vec(), vec![7; 5 * PAGE]));
    vec![("alarm", vec![]), ("key", sample_rows(400, 40)), ("lease", large), ("meta", sample_rows(4, 8))]
}

#[test]
fn rows_are_read_in_order() {
    let sample = sample_buckets();
    let (found, visited) = survey_bytes(&fixture::database_file(&sample)).unwrap();
    let rows = |(name, rows): &(&str, FixtureRows)| {
        let name = name.as_bytes().to_vec();
        rows.iter().map(move |(key, value)| (name.clone(), key.clone(), value.clone())).collect::<Vec<_>>()
    };
    let expected: Vec<_> = sample.iter().flat_map(rows).collect();
    assert_eq!(found.problems, Vec::<String>::new());
    assert_eq!(found.rows, expected);
    assert_eq!(found.shapes.iter().map(|shape| shape.rows).collect::<Vec<_>>(), [0, 400, 4, 4]);
    let key = found.shapes[1];
    assert_eq!((key.depth, key.branch_pages, key.leaf_pages, key.overflow_pages), (2, 1, 27, 0));
    assert_eq!(found.shapes[2].overflow_pages, 5);
    assert_eq!(visited.count(), fixture::database_file(&sample).len() as u64 / PAGE as u64);
}

#[test]
fn truncation_at_any_byte_is_an_error() {
    let whole = fixture::database_file(&[("key", sample_rows(40, 40)), ("meta", sample_rows(2, 8))]);
    for length in 0..whole.len() {
        let problem = survey_bytes(&whole[..length]).err().unwrap_or_else(|| panic!("{length} bytes are taken"));
        assert!(
            problem.contains("the file is truncated") || problem.contains("is missing, page 1"),
            "{length}: {problem}"
        );
    }
}

#[test]
fn flipped_bits_never_cause_a_panic_or_endless_walk() {
    let whole = fixture::database_file(&sample_buckets());
    let clean = survey_bytes(&whole).unwrap().0.rows.len();
    let file = write_temp_database(&whole);
    let mut rng = NumberGenerator::new(0x5EED);
    for _ in 0..10_000 {
        let flip = |at: usize, bit: usize| (at, whole[at] ^ 1 << bit);
        let flips: Vec<_> =
            (0..=rng.next_below(3)).map(|_| flip(rng.next_below(whole.len()), rng.next_below(8))).collect();
        let before = file.replace_bytes(&flips);
        if let Ok(image) = BoltFile::open(&file.path) {
            let mut found = SurveyResult::default();
            let visited = survey_database(&image, None, &mut found).unwrap();
            assert!(found.problems.len() < 1000 && visited.count() <= image.active_meta().pages);
            assert!(found.rows.len() <= clean + 10);
        }
        file.replace_bytes(&before);
    }
}

/// Returns the sample file with some bytes of a page replaced.
fn sample_with_bytes(page: usize, at: usize, bytes: &[u8]) -> Vec<u8> {
    let mut file = fixture::database_file(&sample_buckets());
    file[page * PAGE + at..][..bytes.len()].copy_from_slice(bytes);
    file
}

#[test]
fn corruption_is_reported_with_its_location() {
    // Page 29 is the branch of the bucket `key`; its first child is page 2.
    let corrupt = [
        ("another page's number", sample_with_bytes(5, 0, &[6])),
        ("flags of a meta page", sample_with_bytes(5, 8, &[4])),
        ("too many elements", sample_with_bytes(5, 10, &[255, 0])),
        ("pages beyond the end", sample_with_bytes(5, 12, &[255])),
        ("overflow onto the next page", sample_with_bytes(5, 12, &[1])),
        ("a key out of the page", sample_with_bytes(5, 16 + 4, &[255, 255])),
        ("an empty key", sample_with_bytes(5, 16 + 8, &[0])),
        ("a child out of the file", sample_with_bytes(29, 16 + 8, &[255])),
        ("a circle", sample_with_bytes(29, 16 + 8, &[29])),
        ("a child twice", sample_with_bytes(29, 16 + 8, &[3])),
        ("no children", sample_with_bytes(29, 10, &[0])),
    ];
    let report = corrupt.map(|(what, file)| format!("{what}: {:?}\n", find_problems(&file))).concat();
    insta::assert_snapshot!(report, @r#"
    another page's number: ["bucket key, page 5, byte 5120: the page header contains the wrong page number 6"]
    flags of a meta page: ["bucket key, page 5, byte 5120: the page is neither a branch nor a leaf: its flags are 0x0004"]
    too many elements: ["bucket key, page 5, byte 5120: the page header declares 255 elements, more than fit in the page"]
    pages beyond the end: ["bucket key, page 5, byte 5120: the page extends to page 260, but the file ends before page 40"]
    overflow onto the next page: ["bucket key, page 6, byte 6144: the tree refers to the page twice"]
    a key out of the page: ["bucket key, page 5, element 0, byte 5120: the key or value extends beyond the page: position 65535, key 8 bytes, value 40 bytes"]
    an empty key: ["bucket key, page 5, element 0, byte 5120: the key has 0 bytes; bbolt allows 1 to 32768"]
    a child out of the file: ["bucket key, page 29, element 0, byte 29696: invalid reference to page 255: page numbers must be at least 2 and less than 40"]
    a circle: ["bucket key, page 29, byte 29696: the tree refers to the page twice"]
    a child twice: ["bucket key, page 3, element 14, byte 3072: the key is above the key range of its parent branch page", "bucket key, page 3, byte 3072: the tree refers to the page twice"]
    no children: ["bucket key, page 29, byte 29696: the branch page has no children"]
    "#);
}

/// Creates a bucket whose root page has many elements with keys in order that all extend to its end.
fn overlapping_elements(kind: u8, count: usize, longest: usize) -> Vec<u8> {
    let pages = (16 + count * 17 + longest).div_ceil(PAGE);
    let mut page = vec![b'k'; pages * PAGE];
    page[..8].copy_from_slice(&2_u64.to_le_bytes());
    page[8..10].copy_from_slice(&[kind, 0]);
    page[10..12].copy_from_slice(&(count as u16).to_le_bytes());
    page[12..16].copy_from_slice(&(pages as u32 - 1).to_le_bytes());
    // Each key is one byte longer than the previous one.
    for index in 0..count {
        let start = page.len() - longest;
        let at = 16 + index * 16;
        let length = longest - count + index;
        let position = (start - at) as u32;
        let words = match kind {
            1 => [position, length as u32, 3 + index as u32, 0],
            _ => [0, position, index as u32 + 1, (longest - index - 1) as u32],
        };
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        page[at..at + 16].copy_from_slice(&bytes);
    }
    let root = 2 + pages as u64;
    let mut buckets = vec![0; PAGE];
    buckets[..8].copy_from_slice(&root.to_le_bytes());
    buckets[8..12].copy_from_slice(&[2, 0, 1, 0]);
    let words: [u32; 4] = [1, 16, 3, 16];
    let element: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
    let entry = [&element[..], b"key", &2_u64.to_le_bytes(), &[0; 8]].concat();
    buckets[16..16 + entry.len()].copy_from_slice(&entry);
    fixture::write_meta_pages([vec![0; 2 * PAGE], page, buckets].concat(), root, None)
}

#[test]
fn overlapping_elements_are_not_read_repeatedly() {
    let mut report = Vec::new();
    for (what, kind) in [("leaf", 2), ("branch", 1)] {
        let file = write_temp_database(&overlapping_elements(kind, 600, 4000));
        let image = BoltFile::open(&file.path).unwrap();
        let mut found = SurveyResult::default();
        survey_database(&image, None, &mut found).unwrap();
        let bytes: usize = found.rows.iter().map(|(_, key, value)| key.len() + value.len()).sum();
        assert!(bytes as u64 <= image.file_length(), "{bytes}");
        let shared: Vec<_> = found.problems.iter().filter(|problem| problem.contains("elements overlap")).collect();
        assert!(shared.len() > 500, "{}", shared.len());
        report.push(format!("{what}: {}", shared[0]));
        // For branches, a restore keeps the keys of all children.
        let bucket = image.find_bucket(b"key").unwrap().unwrap();
        let edge = RightmostPath::read_path(&image, &bucket).map_err(|problem| problem.error_kind().to_string());
        report.push(format!("  in a restore: {:?}", edge.map(|_| ())));
    }
    let mut file = overlapping_elements(2, 1, 10);
    let root = file.len() - PAGE + 35;
    file[root] = 99;
    report.push(format!("no page: {}", find_problems(&file).concat()));
    insta::assert_snapshot!(report.join("\n"), @r#"
    leaf: bucket key, page 2, element 1, byte 2048: the elements overlap: their keys and values do not fit in the page
      in a restore: Ok(())
    branch: bucket key, page 2, element 1, byte 2048: the elements overlap: their keys and values do not fit in the page
      in a restore: Err("the elements overlap: their keys and values do not fit in the page")
    no page: bucket key: invalid reference to page 99: page numbers must be at least 2 and less than 4
    "#);
}

#[test]
fn other_file_formats_are_detected() {
    let good = fixture::database_file(&sample_buckets());
    let without = |from: usize, to: usize| [vec![0; to - from], good[to..].to_vec()].concat();
    let swapped: Vec<u8> = good.chunks(4).flat_map(|word| word.iter().rev().copied().collect::<Vec<_>>()).collect();
    let files = [
        ("empty", vec![]),
        ("zeros", vec![0; 4096]),
        ("gzip", [b"\x1f\x8b\x08\x00".as_slice(), &good].concat()),
        ("big-endian", swapped),
        ("both lost", without(0, 2 * PAGE)),
    ];
    let report =
        files.map(|(what, file)| format!("{what}: {}\n", survey_bytes(&file).err().unwrap_or_default())).concat();
    insta::assert_snapshot!(report, @"
    empty: not an etcd database, or both meta pages are corrupt: page 0 is missing, page 1 is missing
    zeros: not an etcd database, or both meta pages are corrupt: page 0 has no bbolt magic number, page 1 has no bbolt magic number
    gzip: the file is a gzip archive, not a database; unpack the archive first
    big-endian: the file was written on a big-endian host and can only be read on a big-endian host
    both lost: not an etcd database, or both meta pages are corrupt: page 0 has no bbolt magic number, page 1 has no bbolt magic number
    ");
    // One valid meta page is enough.
    let (found, _) = survey_bytes(&without(0, PAGE)).unwrap();
    assert_eq!(found.rows.len(), 408);
}

#[test]
fn freelist_is_checked() {
    let list = |entries: &[u64]| {
        let mut pages = fixture::database_file(&sample_buckets());
        let id = (pages.len() / PAGE) as u64 + 1;
        pages.extend([0; PAGE]);
        pages.extend(id.to_le_bytes());
        pages.extend([0x10, 0, entries.len() as u8, 0, 0, 0, 0, 0]);
        pages.extend(entries.iter().flat_map(|entry| entry.to_le_bytes()));
        pages.resize((id as usize + 1) * PAGE, 0);
        let root = id - 2;
        fixture::write_meta_pages(pages, root, Some(id))
    };
    let free = fixture::database_file(&sample_buckets()).len() as u64 / PAGE as u64;
    let nowhere = fixture::write_meta_pages(fixture::database_file(&sample_buckets()), free - 1, Some(999));
    insta::assert_snapshot!(find_problems(&nowhere).concat(), @"page 0, byte 0: the freelist is corrupt: its page number is outside the file");
    assert_eq!(find_problems(&list(&[free])), Vec::<String>::new());
    let report = [&[][..], &[free, free], &[5, free], &[free, 999]]
        .map(|entries| format!("{:?}\n", find_problems(&list(entries))));
    insta::assert_snapshot!(report.concat(), @r#"
    ["page 40, byte 40960: the page is neither in the freelist nor in the tree"]
    ["page 40, byte 40960: the freelist contains the page twice"]
    ["page 5, byte 5120: the page is in the freelist, but is still in use"]
    ["page 41, byte 41984: the freelist contains page 999, but page numbers must be at least 2 and less than 42"]
    "#);
}

#[test]
fn changed_file_is_detected() {
    let file = write_temp_database(&fixture::database_file(&sample_buckets()));
    let image = BoltFile::open(&file.path).unwrap();
    assert!(image.check_unchanged().is_ok());
    std::fs::OpenOptions::new().write(true).open(&file.path).unwrap().set_len(3 * PAGE as u64).unwrap();
    assert_eq!(image.check_unchanged().unwrap_err().code(), "file_changed");
    let mut found = SurveyResult::default();
    let cut = survey_database(&image, None, &mut found).map(|_| ()).unwrap_err();
    assert_eq!(cut.code(), "file_changed");
}

#[test]
fn changed_time_is_ignored_if_the_hash_matches() {
    let bytes = fixture::with_hash(fixture::database_file(&sample_buckets()));
    let file = write_temp_database(&bytes);
    let image = BoltFile::open(&file.path).unwrap();
    let written = std::fs::OpenOptions::new().write(true).open(&file.path).unwrap();
    written.set_modified(std::time::SystemTime::UNIX_EPOCH).unwrap();
    assert!(image.check_unchanged_content().is_err());
    trailer::check_hash(&image, bytes.last_chunk().unwrap()).unwrap();
    assert!(image.check_unchanged_content().is_ok() && image.check_unchanged().is_err());
    image.read_control().stop_reading();
    assert!(image.check_unchanged_content().is_ok(), "the same time needs no third hash");
}

#[test]
fn overwritten_snapshot_is_detected_before_and_after_its_hash() {
    let data = fixture::database_file(&sample_buckets());
    let first = fixture::with_hash(data.clone());
    let flip = |mut bytes: Vec<u8>, at: usize| {
        bytes[at] ^= 1;
        bytes
    };
    let contents = [
        ("another valid snapshot", fixture::with_hash(flip(data, PAGE - 1))),
        ("other data", flip(first.clone(), PAGE - 1)),
        ("another hash", flip(first.clone(), first.len() - 1)),
        ("more bytes", [&first[..], &[0]].concat()),
    ];
    for (case, content) in contents {
        for is_verified in [false, true] {
            let file = write_temp_database(&first);
            let image = BoltFile::open(&file.path).unwrap();
            if is_verified {
                check_file(&image).unwrap();
            }
            std::fs::write(&file.path, &content).unwrap();
            let written = std::fs::OpenOptions::new().write(true).open(&file.path).unwrap();
            written.set_modified(std::time::SystemTime::UNIX_EPOCH).unwrap();
            assert_eq!(check_file(&image).unwrap_err().code(), "file_changed", "{case}");
            assert_eq!(image.check_unchanged_content().unwrap_err().code(), "file_changed", "{case}");
        }
    }
}

#[test]
fn database_in_use_is_refused() {
    let file = write_temp_database(&fixture::database_file(&sample_buckets()));
    let etcd = std::fs::File::open(&file.path).unwrap();
    // An etcd that starts during a read does not have to wait.
    let _reading = BoltFile::open(&file.path).unwrap();
    etcd.try_lock().unwrap();
    assert_eq!(BoltFile::open(&file.path).unwrap_err().code(), "file_in_use");
    etcd.unlock().unwrap();
    let first = BoltFile::open(&file.path);
    let second = BoltFile::open(&file.path);
    assert!(first.is_ok() && second.is_ok());
}
