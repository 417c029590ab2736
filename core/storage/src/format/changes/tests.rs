use std::fs::File;
use std::io::Write;
use std::path::Path;

use super::*;
use crate::error::Result;
use crate::file::to_hex;
use crate::fixtures::{ModelChange, ModelStore, NumberGenerator, row_value, with_hash, write_temp_database};
use crate::format::bolt::BoltFile;
use crate::format::check::check_file;
use crate::format::hashkv::compute_hashkv;
use crate::format::leases::read_leases;
use crate::format::mvcc::{MvccRevision, for_each_row};

/// Revision R is received at the time 10 × R.
fn write_change(writer: &mut ChangeWriter<impl Write>, change: &ModelChange) {
    let main = change.rev.main;
    let deletion = StoredKeyValue { key: &change.item.key, modified: main, ..StoredKeyValue::default() };
    let kv = if change.is_tombstone() { row_value(&deletion) } else { change.encode_row().1 };
    writer
        .write_event(UtcTimestamp(10 * main), main, ChangeEvent { is_deletion: change.is_tombstone(), kv: &kv })
        .unwrap();
}

fn encode_segment(model: &ModelStore, first: i64, last: i64) -> Vec<u8> {
    let mut writer = ChangeWriter::new(Vec::new());
    let changes = model.changes.iter().filter(|change| (first..=last).contains(&change.rev.main));
    changes.for_each(|change| write_change(&mut writer, change));
    writer.end_revision().unwrap();
    writer.into_inner()
}

fn gzip(content: &[u8]) -> Vec<u8> {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(content).unwrap();
    gzip.finish().unwrap()
}

fn cut_model(model: &ModelStore, last: i64) -> ModelStore {
    let changes = model.changes.iter().filter(|change| change.rev.main <= last).cloned().collect();
    ModelStore { changes, ..model.clone() }
}

/// A base snapshot and segments in a directory.
struct TestChain {
    directory: tempfile::TempDir,
    base: BoltFile,
    segments: Vec<SegmentFile>,
}

impl TestChain {
    fn new(base: &ModelStore, segments: &[&[u8]]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: String, bytes: &[u8]| {
            let path = directory.path().join(name);
            std::fs::write(&path, bytes).unwrap();
            path
        };
        let base = BoltFile::open(&write("base".to_owned(), &with_hash(base.to_file()))).unwrap();
        let segments = segments.iter().enumerate().map(|(at, bytes)| SegmentFile::new(&write(at.to_string(), bytes)));
        TestChain { segments: segments.collect(), directory, base }
    }

    fn open_store(&self, until: PastLimit) -> PastStore<'_> {
        PastStore { base: &self.base, segments: &self.segments, until }
    }

    fn extract(&self, until: PastLimit, compaction: PastCompaction) -> Result<(PastSnapshot, BoltFile)> {
        let file = tempfile::NamedTempFile::new_in(self.directory.path()).unwrap();
        let snapshot =
            self.open_store(until).write_snapshot(file.reopen().unwrap().into(), file.path(), compaction, false)?;
        Ok((snapshot, BoltFile::open(&file.keep().unwrap().1).unwrap()))
    }

    fn find_error(&self, until: PastLimit) -> &'static str {
        self.extract(until, PastCompaction::Keep).map_or_else(|error| error.code(), |_| "")
    }
}

fn list_rows(image: &BoltFile) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let add = |row: &crate::format::bolt::BoltRow<'_>, _, _: StoredKeyValue<'_>| {
        rows.push((row.key.to_vec(), row.value.to_vec()));
        true
    };
    for_each_row(image, None, add).unwrap();
    rows
}

#[test]
fn base_snapshot_and_events_give_the_rows_and_hashes_of_the_model() {
    let mut rng = NumberGenerator::new(0x9A57);
    let model = ModelStore::random(&mut rng, 40, 200);
    let last = model.newest_revision();
    // The base snapshot is within the first segment, the second one overlaps it, and the third one was merged.
    let joined = [gzip(&encode_segment(&model, 101, 120)), gzip(&encode_segment(&model, 121, last))].concat();
    let segments = [&encode_segment(&model, 20, 70)[..], &gzip(&encode_segment(&model, 60, 100)), &joined];
    let chain = TestChain::new(&cut_model(&model, 50).compact(30), &segments);
    let some = (0..8).map(|_| 50 + i64::try_from(rng.next_below(100)).unwrap());
    for revision in some.chain([50, 70, 71, last]) {
        let expected = cut_model(&model, revision).compact(30);
        let file = write_temp_database(&expected.to_file());
        let live = BoltFile::open(&file.path).unwrap();
        let (by_number, image) = chain.extract(PastLimit::Revision(revision), PastCompaction::Keep).unwrap();
        assert_eq!(list_rows(&image), list_rows(&live), "{revision}");
        let checked = check_file(&image).unwrap();
        assert!(checked.is_valid() && checked.stats.sha256 == by_number.sha256);
        assert_eq!((by_number.revision, by_number.time), (revision, Some(UtcTimestamp(10 * revision))));
        for time in [10 * revision, 10 * revision + 9] {
            assert_eq!(chain.extract(PastLimit::Time(UtcTimestamp(time)), PastCompaction::Keep).unwrap().0, by_number);
        }
        for (compaction, at) in [(PastCompaction::At(45), 45), (PastCompaction::All, revision)] {
            let hash = compute_hashkv(&live, None, Some(at)).unwrap();
            assert_eq!(chain.open_store(PastLimit::Revision(revision)).compute_hashkv(Some(at)).unwrap(), hash);
            let (_, compacted) = chain.extract(PastLimit::Time(UtcTimestamp(10 * revision)), compaction).unwrap();
            assert_eq!(compute_hashkv(&compacted, None, None).unwrap(), hash, "{revision} {at}");
            let deletions = expected.changes.iter().filter(|change| change.rev.main == at && change.is_tombstone());
            assert_eq!(list_rows(&compacted).len(), expected.compact(at).changes.len() + deletions.count());
            assert!(check_file(&compacted).unwrap().is_valid());
        }
    }
}

#[test]
fn gaps_and_modified_segments_are_errors() {
    let model = ModelStore::random(&mut NumberGenerator::new(7), 20, 60);
    let base = cut_model(&model, 10);
    let [first, second, late] = [(11, 20), (21, 30), (22, 30)].map(|(from, to)| encode_segment(&model, from, to));
    let limits = [9, 20, 25, 31].map(PastLimit::Revision);
    let codes = |chain: &TestChain| limits.map(|until| chain.find_error(until));
    let mut whole = TestChain::new(&base, &[&first, &second]);
    assert_eq!(codes(&whole), ["not_restorable", "", "", "segment_missing"]);
    let with_hole = TestChain::new(&base, &[&first, &late]);
    assert_eq!(codes(&with_hole)[1..3], ["", "segment_missing"]);
    assert_eq!(with_hole.find_error(PastLimit::Time(UtcTimestamp(215))), "segment_missing");
    assert_eq!(TestChain::new(&base, &[&[first, late].concat()]).find_error(PastLimit::End), "segment_missing");
    assert_eq!(TestChain::new(&base, &[&second]).find_error(PastLimit::End), "segment_missing");
    // A valid segment in place of another one. It does not harm the revisions before it.
    whole.segments[1].sha256 = Some(to_hex(&[0; 32]));
    assert_eq!(codes(&whole)[1..3], ["", "segment_damaged"]);
    whole.segments[1].sha256 = Some(to_hex(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &second).as_ref()));
    assert_eq!(codes(&whole)[2], "");
    whole.base.read_control().stop_reading();
    assert_eq!(codes(&whole)[2], "interrupted");
}

#[test]
fn truncated_or_modified_segment_is_valid_up_to_the_previous_revision() {
    let mut rng = NumberGenerator::new(0xC07);
    let model = ModelStore::random(&mut rng, 10, 30);
    let mut writer = ChangeWriter::new(Vec::new());
    let mut ends = vec![(0, None)];
    for main in 2..=model.newest_revision() {
        model.changes.iter().filter(|change| change.rev.main == main).for_each(|it| write_change(&mut writer, it));
        writer.end_revision().unwrap();
        ends.push((writer.complete_length(), Some((2, main))));
        writer.write_lease(UtcTimestamp(10 * main), LeaseLookup { id: -main, ttl: 5, revision: main }).unwrap();
        ends.push((writer.complete_length(), Some((2, main))));
        writer.write_mark(UtcTimestamp(10 * main + 1)).unwrap();
        ends.push((writer.complete_length(), Some((2, main))));
    }
    let bytes = writer.into_inner();
    let summarize = |bytes: &[u8]| {
        let summary = SegmentFile::new(&write_temp_database(bytes).path).summarize().unwrap();
        ((summary.complete_length, summary.revisions), summary.corruption.is_some())
    };
    assert_eq!(summarize(&bytes), (*ends.last().unwrap(), false));
    for _ in 0..600 {
        let at = rng.next_below(bytes.len());
        let before = *ends.iter().rfind(|(end, _)| *end <= at as u64).unwrap();
        assert_eq!(summarize(&bytes[..at]), (before, before.0 < at as u64), "cut at {at}");
        let mut changed = bytes.clone();
        changed[at] ^= u8::try_from(1 + rng.next_below(255)).unwrap();
        assert_eq!(summarize(&changed), (before, true), "changed at {at}");
        // A power cut can leave zeros.
        assert_eq!(summarize(&[&bytes[..at], &[0xff, 0, 0, 0]].concat()), (before, true), "filled at {at}");
    }
}

#[test]
fn large_revision_has_several_records_and_is_never_half_applied() {
    let mut model = ModelStore::default();
    model.change_key(MvccRevision { main: 2, sub: 0 }, b"first", Some(Vec::new()), 0);
    let base = model.clone();
    for sub in 0..30 {
        model.change_key(MvccRevision { main: 3, sub }, &sub.to_be_bytes(), Some(vec![7; 100_000]), 0);
    }
    let mut writer = ChangeWriter::new(Vec::new());
    model.changes[..20].iter().for_each(|change| write_change(&mut writer, change));
    writer.write_lease(UtcTimestamp(25), LeaseLookup { id: 9, ttl: 5, revision: 2 }).unwrap();
    let torn = writer.get_mut().clone();
    let whole = usize::try_from(writer.abandon_revision()).unwrap();
    assert!(torn.len() > RECORD_SIZE && whole < 100);
    writer.get_mut().truncate(whole);
    model.changes[1..].iter().for_each(|change| write_change(&mut writer, change));
    writer.end_revision().unwrap();
    let bytes = writer.into_inner();
    let chain = TestChain::new(&base, &[&bytes]);
    let (snapshot, image) = chain.extract(PastLimit::End, PastCompaction::Keep).unwrap();
    assert_eq!(list_rows(&image), model.changes.iter().map(ModelChange::encode_row).collect::<Vec<_>>());
    assert_eq!((snapshot.changes, chain.segments[0].summarize().unwrap().events), (30, 31));
    assert_eq!(TestChain::new(&base, &[&torn]).find_error(PastLimit::End), "segment_damaged");
    // The revision was sent again, and its unfinished part was not truncated.
    let twice = [&torn, &bytes[whole..]].concat();
    assert_eq!(TestChain::new(&base, &[&twice]).find_error(PastLimit::End), "segment_damaged");
}

#[test]
fn leases_have_the_ttl_of_their_time() {
    let mut model = ModelStore { leases: vec![1, 2], ..ModelStore::default() };
    let changes = [("old", 1), ("a", 77), ("a", -1), ("a", 77), ("old", -1), ("short", 8)];
    for (main, (key, lease)) in (2..).zip(changes) {
        model.change_key(MvccRevision { main, sub: 0 }, key.as_bytes(), (lease > 0).then(Vec::new), lease.max(0));
    }
    // The lease lookups arrive late, in the next segment.
    let mut late = ChangeWriter::new(Vec::new());
    for (id, ttl, revision) in [(77, 5, 3), (77, 900, 5), (8, -1, 7)] {
        late.write_lease(UtcTimestamp(99), LeaseLookup { id, ttl, revision }).unwrap();
    }
    let chain = TestChain::new(&cut_model(&model, 2), &[&encode_segment(&model, 3, 7), &late.into_inner()]);
    let list_leases = |revision| {
        let (snapshot, image) = chain.extract(PastLimit::Revision(revision), PastCompaction::Keep).unwrap();
        let mut leases = Vec::new();
        let totals = read_leases(&image, |part| {
            leases.extend(part.iter().map(|counted| (counted.lease.id.0, counted.lease.ttl)));
            true
        });
        assert_eq!((totals.unwrap().orphaned_keys, snapshot.keyless_leases), (0, 1));
        (leases, snapshot.guessed_leases)
    };
    assert_eq!(list_leases(3), (vec![(1, 60), (2, 60), (77, 5)], 0));
    assert_eq!(list_leases(4), (vec![(1, 60), (2, 60)], 0));
    assert_eq!(list_leases(6), (vec![(2, 60), (77, 900)], 0));
    assert_eq!(list_leases(7), (vec![(2, 60), (8, GUESSED_LEASE_TTL), (77, 900)], 1));
}

/// Writes 1,000,000 events of 300 bytes: 800,000 puts, a tenth of them with leases, and one transaction of 200,000
/// deletions.
fn write_million_changes(path: &Path) {
    let file = std::io::BufWriter::new(File::create(path).unwrap());
    let mut writer = ChangeWriter::new(flate2::write::GzEncoder::new(file, flate2::Compression::fast()));
    let mut rng = NumberGenerator::new(1);
    let name = |number: i64| format!("/registry/pods/default/{number:07}");
    for main in 2..800_002 {
        let value: String = (0..40).map(|_| format!("{:06x}", rng.next_below(1 << 24))).collect();
        let key = name(main);
        let lease = if main % 10 == 0 { main } else { 0 };
        let key = key.as_bytes();
        let value = value.as_bytes();
        let kv = row_value(&StoredKeyValue { key, created: main, modified: main, version: 1, value, lease });
        writer.write_event(UtcTimestamp(main), main, ChangeEvent { is_deletion: false, kv: &kv }).unwrap();
        if lease != 0 {
            writer.write_lease(UtcTimestamp(main), LeaseLookup { id: lease, ttl: 3600, revision: main }).unwrap();
        }
    }
    for number in 2..200_002 {
        let kv = row_value(&StoredKeyValue { key: name(number).as_bytes(), modified: 800_002, ..Default::default() });
        writer.write_event(UtcTimestamp(800_002), 800_002, ChangeEvent { is_deletion: true, kv: &kv }).unwrap();
    }
    writer.end_revision().unwrap();
    writer.into_inner().finish().unwrap().flush().unwrap();
}

#[test]
#[ignore = "measures its memory, alone in its process"]
fn million_changes_by_the_clock() {
    let mut chain = TestChain::new(&ModelStore::default(), &[b""]);
    write_million_changes(&chain.segments[0].path);
    let mut digest = aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256);
    let mut stored = std::io::BufReader::new(File::open(&chain.segments[0].path).unwrap());
    while let read @ 1.. = std::io::BufRead::fill_buf(&mut stored).map(<[u8]>::len).unwrap() {
        digest.update(stored.buffer());
        std::io::BufRead::consume(&mut stored, read);
    }
    chain.segments[0].sha256 = Some(to_hex(digest.finish().as_ref()));
    for compaction in [PastCompaction::Keep, PastCompaction::All] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let store = chain.open_store(PastLimit::Revision(800_002));
        let snapshot = store.write_snapshot(file.reopen().unwrap().into(), file.path(), compaction, false).unwrap();
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        let megabytes = peak.trim_end_matches("kB").trim().parse::<u64>().unwrap() * 1024 / 1_000_000;
        assert_eq!(snapshot.changes, 1_000_000);
        assert!(megabytes < 128, "{compaction:?}: {megabytes} MB");
    }
}
