//! Tests with complete, incomplete and corrupt WAL files.

use std::path::Path;

use super::*;
use crate::error::ErrorInfo;
use crate::fixtures::*;
use crate::format::storage_error::{FileLocation, StorageError, StorageErrorKind};

/// The head of an empty WAL with the metadata "somedata", from etcd's own tests.
const FIXTURE: &str = "04000000000000840804100000000000 120000000000008608011085d4fda0071a08736f6d65646174610000
                       00000000 0e000000000000820805 1080db81c1011a0408001000 0000";
fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
    digits.chunks(2).map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap()).collect()
}

/// Rewrites the valid records of a file with correct checksums. Returns the file, and the offset of the last record
/// that can be the first of a file.
pub(crate) fn fix_checksums(file: &[u8]) -> (Vec<u8>, usize) {
    let mut writer = WalWriter::default();
    let mut rest = file;
    let mut written = Vec::new();
    let mut head = 0;
    while let Some((frame, after)) = rest.split_first_chunk::<{ super::FRAME_SIZE }>() {
        let Some(frame) = super::RecordFrame::read(*frame) else { break };
        let record = usize::try_from(frame.length).ok().and_then(|length| after.get(..length));
        let Some(raw) = record.and_then(|record| super::RawRecord::read(record).ok()) else { break };
        if raw.kind == 4 {
            head = written.len();
        }
        writer.push_raw_record(raw.kind, (raw.kind != 4).then_some(raw.data));
        written.extend(writer.take_bytes());
        let next = usize::try_from(frame.length + frame.padding).unwrap_or(usize::MAX);
        rest = after.get(next..).unwrap_or_default();
    }
    written.extend(rest);
    (written, head)
}

fn summarize_files(directory: &Path, files: &[(&str, &[u8])]) -> Result<WalSummary, StorageError> {
    for (name, bytes) in files {
        std::fs::write(directory.join(name), bytes).unwrap();
    }
    summarize_wal(directory)
}

#[test]
fn wal_with_two_files_is_read() {
    let (first, second, _) = two_wal_files();
    let directory = tempfile::tempdir().unwrap();
    let files = [(FIRST, first.as_slice()), (SECOND, &second), ("0.tmp", b"?"), ("x.wal.broken", b"?")];
    let summary = summarize_files(directory.path(), &files).unwrap();
    let WalSummary { metadata, hard_state, first, last, last_term, records, entries, read_error: broken, .. } =
        &summary;
    insta::assert_debug_snapshot!((metadata, hard_state, first, last, last_term, records, entries, broken), @r#"
    (
        Some(
            WalMetadata {
                member: 7,
                cluster: 9,
            },
        ),
        HardState {
            term: 2,
            vote: 7,
            commit: 3,
        },
        Some(
            1,
        ),
        Some(
            3,
        ),
        2,
        {
            "checksum": RecordUsage {
                count: 2,
                bytes: 32,
            },
            "entry": RecordUsage {
                count: 3,
                bytes: 120,
            },
            "hard_state": RecordUsage {
                count: 3,
                bytes: 72,
            },
            "metadata": RecordUsage {
                count: 2,
                bytes: 48,
            },
            "snapshot": RecordUsage {
                count: 3,
                bytes: 80,
            },
        },
        {
            "empty": RecordUsage {
                count: 1,
                bytes: 24,
            },
            "member_change": RecordUsage {
                count: 1,
                bytes: 64,
            },
            "put": RecordUsage {
                count: 1,
                bytes: 32,
            },
        },
        None,
    )
    "#);
    let valid = summary.valid_snapshot().unwrap();
    assert_eq!((valid.index, summary.snapshots.len(), summary.segments.len()), (3, 3, 2));
    let mut log = WalReader::open(directory.path()).unwrap();
    let mut changes = Vec::new();
    while let Some(record) = log.next_record().unwrap() {
        if let RecordContent::Entry(entry) = record.item {
            changes.extend(entry.decode_change().unwrap());
        }
    }
    assert_eq!(changes.len(), 1);
    assert_eq!(changes[0].attributes.as_ref().map(|member| member.id), Some(changes[0].member));
}

#[test]
fn written_records_are_read_back() {
    let member = crate::format::schema::decode_member(br#"{"id":7,"peerURLs":["http://a:1"],"name":"a"}"#).unwrap();
    let changes = [ConfChangeKind::Add, ConfChangeKind::Remove, ConfChangeKind::Update, ConfChangeKind::AddLearner]
        .map(|kind| ConfChange { kind, member: member.id, attributes: Some(member.clone()), request: 7 });
    let data = changes.each_ref().map(ConfChange::encode_data);
    let entry = |(index, data)| WalEntry { kind: EntryKind::ConfChange, term: 1, index, data };
    let state = crate::format::schema::ConfState { voters: vec![member.id], ..Default::default() };
    let items = [
        RecordContent::Checksum(0),
        RecordContent::Metadata(WalMetadata { member: member.id, cluster: crate::id::ClusterId(9) }),
        RecordContent::Snapshot(WalSnapshotRecord::default()),
        RecordContent::Entry(WalEntry { kind: EntryKind::Normal, term: 1, index: 1, data: b"" }),
        RecordContent::Entry(WalEntry { kind: EntryKind::ConfChangeV2, term: 1, index: 2, data: b"?" }),
    ];
    let changes_made =
        data.iter().enumerate().map(|(at, data)| RecordContent::Entry(entry((at as u64 + 3, data.as_slice()))));
    let ends = [
        RecordContent::HardState(HardState { term: 1, vote: 7, commit: 6 }),
        RecordContent::Snapshot(WalSnapshotRecord { index: 6, term: 1, conf_state: Some(state) }),
    ];
    let items: Vec<RecordContent<'_>> = items.into_iter().chain(changes_made).chain(ends).collect();
    let mut writer = WalWriter::default();
    items.iter().for_each(|item| writer.push_record(item));
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join(FIRST), writer.take_bytes()).unwrap();
    let mut log = WalReader::open(directory.path()).unwrap();
    let mut read = 0;
    let mut read_changes = Vec::new();
    while let Some(record) = log.next_record().unwrap() {
        assert_eq!(record.item, items[read]);
        read += 1;
        if let RecordContent::Entry(entry) = record.item {
            read_changes.extend(entry.decode_change().unwrap());
        }
    }
    assert_eq!((read, read_changes), (items.len(), changes.to_vec()));
}

#[test]
fn wal_from_etcds_tests_is_read_and_written() {
    let mut log = TestWal::default();
    log.push_record(4, b"").push_record(1, b"somedata").push_record(5, b"\x08\0\x10\0");
    assert_eq!(log.bytes, hex(FIXTURE));
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join(FIRST), hex(FIXTURE)).unwrap();
    let mut log = WalReader::open(directory.path()).unwrap();
    assert_eq!(log.next_record().unwrap().unwrap().item, RecordContent::Checksum(0));
    // Its metadata is not a protobuf message of etcd, although its checksum is correct.
    let problem = log.next_record().unwrap_err();
    assert!(matches!(problem.error_kind(), StorageErrorKind::Wal(WalError::Message { .. })), "{problem}");
    assert_eq!(problem.file_location().offset, Some(16));
    assert_eq!(log.next_record().unwrap(), None);
}

#[test]
fn only_a_short_file_that_ends_inside_a_record_is_truncated() {
    let (first, second, _) = two_wal_files();
    let directory = tempfile::tempdir().unwrap();
    let read = || {
        let scan = WalScan::read(directory.path(), &Default::default()).unwrap();
        (scan.is_truncated, RaftLog::read(directory.path()).unwrap().is_truncated)
    };

    let used = second.iter().rposition(|byte| *byte != 0).unwrap();
    for length in 1..used {
        let summary = summarize_files(directory.path(), &[(FIRST, &first), (SECOND, &second[..length])]).unwrap();
        let is_inside = summary.read_error.is_some();
        assert_eq!(read(), (is_inside, is_inside), "{length}");
    }

    File::options().write(true).open(directory.path().join(SECOND)).unwrap().set_len(WAL_SIZE).unwrap();
    assert_eq!(read(), (false, false));
}

#[test]
fn truncation_at_any_byte_ends_the_wal_there() {
    let (first, second, _) = two_wal_files();
    let directory = tempfile::tempdir().unwrap();
    let used = second.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    for length in 0..used {
        let summary = summarize_files(directory.path(), &[(FIRST, &first), (SECOND, &second[..length])]).unwrap();
        assert!(summary.last <= Some(3) && (length > 0 || summary.read_error.is_some()), "{length}");
        if let Some(broken) = summary.read_error {
            assert!(
                matches!(broken.error_kind(), StorageErrorKind::Wal(WalError::Torn | WalError::Truncated)),
                "{length}: {broken}"
            );
        }
    }
    for length in 0..first.len() {
        let summary = summarize_files(directory.path(), &[(FIRST, &first[..length]), (SECOND, &second)]).unwrap();
        assert!(summary.read_error.is_some(), "{length}");
    }
}

#[test]
fn single_empty_file_has_an_invalid_head() {
    let directory = tempfile::tempdir().unwrap();
    for bytes in [&[][..], &[0; 4096]] {
        let broken = summarize_files(directory.path(), &[(FIRST, bytes)]).unwrap().read_error.unwrap();
        assert!(matches!(broken.error_kind(), StorageErrorKind::Wal(WalError::InvalidHead)), "{broken}");
        assert_eq!(broken.file_location().offset, Some(0));
    }
}

#[test]
fn every_flipped_bit_of_data_is_detected() {
    let (first, second, kinds) = two_wal_files();
    let directory = tempfile::tempdir().unwrap();
    let whole = summarize_files(directory.path(), &[(FIRST, &first), (SECOND, &second)]).unwrap();
    let describe =
        |summary: &WalSummary| format!("{:?} {:?} {:?}", summary.hard_state, summary.snapshots, summary.entries);
    for bit in (0..first.len() * 8).filter(|bit| !kinds.contains(&(bit / 8))) {
        let mut flipped = first.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let summary = summarize_files(directory.path(), &[(FIRST, &flipped), (SECOND, &second)]).unwrap();
        // No checksum covers the padding, which has no meaning.
        assert!(summary.read_error.is_some() || describe(&summary) == describe(&whole), "bit {bit}");
    }
}

#[test]
fn incomplete_record_is_torn_and_changed_record_is_corrupt() {
    let mut log = TestWal::default();
    log.push_record(4, b"").push_record(1, METADATA);
    let head = log.bytes.len();
    let data = [vec![0x08, 0, 0x10, 1, 0x18, 1, 0x22, 100], vec![0xaa; 100]].concat();
    for _ in 0..10 {
        log.push_record(2, &data);
    }
    let read_error = |bytes: &[u8]| {
        let directory = tempfile::tempdir().unwrap();
        summarize_files(directory.path(), &[(FIRST, bytes)]).unwrap().read_error.unwrap()
    };
    let mut torn = log.bytes.clone();
    torn[512..1024].fill(0);
    let mut changed = log.bytes.clone();
    changed[head + 40] ^= 1;
    let errors = [read_error(&torn), read_error(&changed)];
    let found = errors.each_ref().map(|broken| (broken.file_location().offset, broken.code()));
    assert_eq!(found, [(Some(424), "log_torn"), (Some(40), "log_damaged")]);
    let checksum = matches!(
        errors[1].error_kind(),
        StorageErrorKind::Wal(WalError::Checksum { expected: 0x0547_86b9, found: 0x5770_2a2b })
    );
    assert!(checksum, "{}", errors[1]);
}

#[test]
fn missing_file_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let empty = summarize_files(directory.path(), &[("0.tmp", b"")]).unwrap_err();
    assert_eq!(empty.code(), "no_log");
    let third = "0000000000000002-0000000000000009.wal";
    // The files before the missing one are read.
    let (first, second, _) = two_wal_files();
    let summary = summarize_files(directory.path(), &[(FIRST, &first), (third, &second)]).unwrap();
    let broken = summary.read_error.unwrap();
    assert!(matches!(broken.error_kind(), StorageErrorKind::Wal(WalError::MissingSegment { wanted: 1, found: 2 })));
    assert_eq!(
        (summary.last, summary.segments.len(), broken.file_location()),
        (Some(2), 2, &FileLocation::for_file(&directory.path().join(third)).at_offset(0))
    );
}
