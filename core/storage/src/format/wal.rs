//! The WAL (write-ahead log) of a member: its raft entries, in files of about 64 MB.
//!
//! In reading order: the files ([`WalSegment`]), one record in its frame, the content of records ([`RecordContent`]),
//! all records in order (`WalReader`), the summary of a WAL ([`WalSummary`]), and a new WAL ([`WalWriter`]).

mod raft_log;
mod record_content;
mod request;
mod scan;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, ErrorKind, Read};
use std::path::{Path, PathBuf};

use super::proto::{MessageWriter, ProtobufError, read_fields};
use super::schema;
use super::storage_error::{FileLocation, Result, StorageError, StorageFileError};
use crate::error::ErrorInfo;
use crate::restore::WAL_SIZE;
use request::{is_data_write, writes_only};

pub use self::parse_file_name as parse_name;
pub use raft_log::{LogEntry, RaftLog, find_applied_lease_change, read_store_requests};
pub(super) use raft_log::{is_store_request, is_write};
pub use record_content::{
    ConfChange, ConfChangeKind, EntryKind, HardState, RecordContent, WalEntry, WalMetadata, WalSnapshotRecord,
    find_metadata,
};
pub(super) use request::{always_puts, is_v2_write, read_cluster_version};
pub use request::{is_v2_user_request, list_puts, may_put, request_name};
pub use scan::WalScan;

// The files of a WAL.
//
// A file is named `SEQUENCE-INDEX.wal`, each part with 16 hex digits: the sequence number of the file, and the index of
// its first entry. `0.tmp` and `1.tmp` are allocated in advance and empty. `*.broken` is the copy that etcd keeps when
// it repairs a file.

/// The number of digits in each part of a name.
const DIGITS: usize = 16;

/// A WAL file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WalSegment {
    /// The sequence number.
    pub sequence: u64,
    /// The index of its first entry.
    pub index: u64,
    /// The path of the file.
    pub path: PathBuf,
}

/// Returns the WAL files in a directory, in order. The first ones may be missing, because etcd removes files that it no
/// longer needs. A missing file in the middle is reported when the files are read.
///
/// # Errors
/// The directory cannot be read, or has no WAL files.
fn list_segments(directory: &Path) -> Result<Vec<WalSegment>> {
    let failed = |source| StorageError::new(FileLocation::for_file(directory), StorageFileError::Read(source));
    let mut segments = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let name = path.file_name().and_then(|name| name.to_str()).and_then(|name| parse_file_name(name, ".wal"));
        if let Some((sequence, index)) = name {
            segments.push(WalSegment { sequence, index, path });
        }
    }

    segments.sort();
    if segments.is_empty() {
        return Err(StorageError::new(FileLocation::for_file(directory), WalError::NoSegments));
    }
    Ok(segments)
}

/// Parses a file name with two hex numbers and this ending.
pub fn parse_file_name(name: &str, ending: &str) -> Option<(u64, u64)> {
    let (first, second) = name.strip_suffix(ending)?.split_once('-')?;
    Some((parse_hex(first)?, parse_hex(second)?))
}

fn parse_hex(text: &str) -> Option<u64> {
    if text.len() != DIGITS || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    u64::from_str_radix(text, 16).ok()
}

// One WAL record in its frame.
//
// | offset | bytes | field |
// | ------ | ----- | --- |
// | 0 | 7 | length of the record, little-endian |
// | 7 | 1 | 0x80 and the number of padding bytes up to a multiple of 8, or 0 for none |
// | 8 | length | the record |
// | 8 + length | 0 to 7 | padding |
//
// A frame of zeros ends the data of a file, because etcd allocates files in advance.
//
// | field of a record | type | |
// | ----------------- | ---- | --- |
// | 1 | int64 | type: 1 metadata, 2 entry, 3 hard state, 4 checksum, 5 snapshot |
// | 2 | uint32 | CRC-32C of the data of all records up to this one |
// | 3 | bytes | data |
//
// Source: etcd's `server/storage/wal/encoder.go`, `decoder.go` and `walpb/record.proto`.

/// The length of a frame, which precedes its record.
pub(crate) const FRAME_SIZE: usize = 8;
/// The bits of a frame that hold the length.
const LENGTH_BITS: u64 = (1 << 56) - 1;
/// The longest record that is read. etcd warns of requests above 10 MiB.
const MAX_RECORD_SIZE: u64 = 64 << 20;
/// The bytes that a disk writes at once. An incomplete record has a sector of zeros.
const SECTOR_SIZE: u64 = 512;

/// The length of a record, and of its padding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RecordFrame {
    pub(super) length: u64,
    padding: u64,
}

impl RecordFrame {
    /// Decodes a frame. `None` is the end of the data.
    pub(super) fn read(bytes: [u8; FRAME_SIZE]) -> Option<Self> {
        let field = u64::from_le_bytes(bytes);
        if field == 0 {
            return None;
        }

        let padding = if field >> 63 == 1 { field >> 56 & 0x7 } else { 0 };
        Some(RecordFrame { length: field & LENGTH_BITS, padding })
    }

    /// Creates the frame of a record with this length.
    pub(super) fn for_record(record: usize) -> Self {
        let padding = record.next_multiple_of(FRAME_SIZE) - record;
        RecordFrame { length: record as u64, padding: padding as u64 }
    }

    pub(super) fn to_bytes(self) -> [u8; FRAME_SIZE] {
        let flag = if self.padding > 0 { (0x80 | self.padding) << 56 } else { 0 };
        (self.length | flag).to_le_bytes()
    }
}

/// A record whose data is not decoded yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RawRecord<'r> {
    pub(super) kind: u64,
    pub(super) crc: u32,
    pub(super) data: &'r [u8],
}

impl<'r> RawRecord<'r> {
    pub(super) fn read(record: &'r [u8]) -> Result<Self, WalError> {
        Self::decode(record).map_err(decode_error("the record"))
    }

    fn decode(record: &'r [u8]) -> Result<Self, ProtobufError> {
        let mut raw = RawRecord { kind: 0, crc: 0, data: &[] };
        for field in read_fields(record) {
            let field = field?;
            match field.number {
                1 => raw.kind = field.as_u64()?,
                2 => raw.crc = u32::try_from(field.as_u64()?).map_err(|_| ProtobufError::TooLong)?,
                3 => raw.data = field.as_bytes()?,
                _ => {}
            }
        }
        Ok(raw)
    }
}

/// Returns whether a record at this offset has a sector of zeros, and so was not written completely.
fn has_zero_sector(record: &[u8], offset: u64) -> bool {
    let first = usize::try_from(SECTOR_SIZE - offset % SECTOR_SIZE).unwrap_or(0).min(record.len());
    let (head, rest) = record.split_at(first);
    let sector = usize::try_from(SECTOR_SIZE).unwrap_or(usize::MAX);
    std::iter::once(head).chain(rest.chunks(sector)).any(|part| part.iter().all(|byte| *byte == 0))
}

/// Tells why the last file, of this length, ends inside a record. An unfinished write within the preallocation ends in
/// zeros instead.
fn classify_early_end(length: u64) -> WalError {
    if length < WAL_SIZE { WalError::Truncated } else { WalError::Torn }
}

// Reads all records of a WAL in order. Each record has the checksum of all data up to it, and is only returned if that
// matches.
//
// | record | position |
// | ------ | --- |
// | checksum | the first of each file: 0, or that of the file before |
// | metadata | the second, the same in all files |
// | snapshot of index 0 | the third of the first file |
// | hard state | the third of each further file |
// | entries, hard states, snapshots | all others |

/// The bytes of a file read at a time.
const READ_SIZE: usize = 256 << 10;

/// Reads a WAL from its first record to its last.
#[derive(Debug)]
pub(crate) struct WalReader {
    segments: Vec<WalSegment>,
    next_segment: usize,
    open_segment: Option<OpenSegment>,
    /// The checksum of the previous record. It is unknown if the first files were removed.
    crc: Option<u32>,
    metadata: Option<WalMetadata>,
    record: Vec<u8>,
}

#[derive(Debug)]
struct OpenSegment {
    file: BufReader<File>,
    /// The number of records read from it.
    records: u64,
    offset: u64,
    length: u64,
}

/// The position of a record, as in [`WalRecord`].
struct RecordPosition {
    segment: usize,
    offset: u64,
    length: u64,
}

/// A WAL record with its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalRecord<'r> {
    /// The index of its file in `WalReader::segments`.
    pub segment: usize,
    /// The offset of its frame, in bytes.
    pub offset: u64,
    /// The length with its frame, in bytes.
    pub length: u64,
    pub item: RecordContent<'r>,
}

impl WalReader {
    /// Opens the WAL in a directory.
    ///
    /// # Errors
    /// The directory cannot be read, or has no WAL files.
    pub(crate) fn open(directory: &Path) -> Result<Self> {
        let segments = list_segments(directory)?;
        // The checksums start at 0 in the very first file.
        let has_first_file = segments.first().is_some_and(|first| first.sequence == 0);
        let crc = if has_first_file { Some(0) } else { None };
        Ok(WalReader { segments, next_segment: 0, open_segment: None, crc, metadata: None, record: Vec::new() })
    }

    /// Opens the WAL at the file with the first entry after an index.
    ///
    /// # Errors
    /// The directory cannot be read, or has no WAL files.
    fn open_after(directory: &Path, index: u64) -> Result<Self> {
        let log = Self::open(directory)?;
        let next = log.segments.iter().rposition(|segment| segment.index <= index.saturating_add(1)).unwrap_or(0);
        let crc = if next == 0 { log.crc } else { None };
        Ok(WalReader { next_segment: next, crc, ..log })
    }

    /// Returns the WAL files, in order.
    pub(crate) fn segments(&self) -> &[WalSegment] {
        &self.segments
    }

    /// Returns the next record, or `None` after the last one.
    ///
    /// # Errors
    /// The WAL is corrupt. Later calls return `None`.
    pub(crate) fn next_record(&mut self) -> Result<Option<WalRecord<'_>>> {
        let RecordPosition { segment, offset, length } = match self.read_next() {
            Ok(Some(position)) => position,
            Ok(None) => return Ok(None),
            Err(problem) => {
                self.open_segment = None;
                self.next_segment = self.segments.len();
                return Err(problem);
            }
        };

        let read = RawRecord::read(&self.record).and_then(RecordContent::parse);
        let item = read.map_err(|cause| StorageError::new(record_location(&self.segments, segment, offset), cause))?;
        Ok(Some(WalRecord { segment, offset, length, item }))
    }

    /// Opens the next file. Returns `false` after the last one.
    fn open_next_segment(&mut self) -> Result<bool> {
        let Some(segment) = self.segments.get(self.next_segment) else { return Ok(false) };
        if self.next_segment > 0
            && let Some(previous) = self.segments.get(self.next_segment - 1)
        {
            let wanted = previous.sequence.saturating_add(1);
            if segment.sequence != wanted {
                let cause = WalError::MissingSegment { wanted, found: segment.sequence };
                return Err(StorageError::new(record_location(&self.segments, self.next_segment, 0), cause));
            }
        }

        self.open_segment = Some(OpenSegment::new(segment)?);
        self.next_segment += 1;
        Ok(true)
    }

    /// Reads the next record into `self.record`, and checks its checksum. Only the last file can end in an unfinished
    /// write; in any other, the same signs mean corruption.
    fn read_next(&mut self) -> Result<Option<RecordPosition>> {
        loop {
            let Some(open) = &mut self.open_segment else {
                if !self.open_next_segment()? {
                    return Ok(None);
                }
                continue;
            };

            let segment = self.next_segment.saturating_sub(1);
            let offset = open.offset;
            let is_last = self.next_segment == self.segments.len();
            let wal_error =
                |cause: WalError| StorageError::new(record_location(&self.segments, segment, offset), cause);
            let read_error = |source| {
                StorageError::new(record_location(&self.segments, segment, offset), StorageFileError::Read(source))
            };

            let rest = open.length.saturating_sub(offset);
            let ends_inside_frame = (1..FRAME_SIZE as u64).contains(&rest);
            if ends_inside_frame {
                if is_last {
                    return Err(wal_error(classify_early_end(open.length)));
                }
                return Err(wal_error(WalError::Length { length: FRAME_SIZE as u64, left: rest }));
            }
            let Some(frame) = open.read_frame().map_err(read_error)? else {
                // etcd renames a file after writing its head. If the last of several files is empty, etcd starts
                // without it.
                if offset == 0 {
                    return Err(wal_error(if is_last && segment > 0 { WalError::Torn } else { WalError::InvalidHead }));
                }
                self.open_segment = None;
                continue;
            };

            let left = rest.saturating_sub(FRAME_SIZE as u64);
            let length = frame.length.saturating_add(frame.padding);
            if length > left {
                if is_last && length <= MAX_RECORD_SIZE {
                    return Err(wal_error(classify_early_end(open.length)));
                }
                return Err(wal_error(WalError::Length { length, left }));
            }
            if length > MAX_RECORD_SIZE {
                return Err(wal_error(WalError::TooLong { length, most: MAX_RECORD_SIZE }));
            }

            open.read_record(&mut self.record, frame).map_err(read_error)?;
            if let Err(cause) = check_record(&self.record, open.records, &mut self.crc, &mut self.metadata) {
                let is_torn = is_last && has_zero_sector(&self.record, offset.saturating_add(FRAME_SIZE as u64));
                return Err(wal_error(if is_torn { WalError::Torn } else { cause }));
            }
            open.records += 1;
            return Ok(Some(RecordPosition { segment, offset, length: length.saturating_add(FRAME_SIZE as u64) }));
        }
    }
}

impl OpenSegment {
    fn new(segment: &WalSegment) -> Result<Self> {
        let failed = |source| StorageError::new(FileLocation::for_file(&segment.path), StorageFileError::Read(source));
        if !std::fs::metadata(&segment.path).map_err(failed)?.is_file() {
            return Err(StorageError::new(FileLocation::for_file(&segment.path), StorageFileError::NotAFile));
        }

        let file = File::open(&segment.path).map_err(failed)?;
        let length = file.metadata().map_err(failed)?.len();
        Ok(OpenSegment { file: BufReader::with_capacity(READ_SIZE, file), records: 0, offset: 0, length })
    }

    /// Reads a frame. `None` is the end of the data: zeros, or the end of the file.
    fn read_frame(&mut self) -> std::io::Result<Option<RecordFrame>> {
        let mut bytes = [0; FRAME_SIZE];
        match self.file.read_exact(&mut bytes) {
            Ok(()) => Ok(RecordFrame::read(bytes)),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn read_record(&mut self, record: &mut Vec<u8>, frame: RecordFrame) -> std::io::Result<()> {
        let size = |length: u64| usize::try_from(length).unwrap_or(usize::MAX);
        record.resize(size(frame.length), 0);
        self.file.read_exact(record)?;

        let mut padding = [0; FRAME_SIZE];
        self.file.read_exact(padding.get_mut(..size(frame.padding)).unwrap_or_default())?;
        self.offset += FRAME_SIZE as u64 + frame.length + frame.padding;
        Ok(())
    }
}

/// Checks that a record continues the chain of checksums, and belongs to the same member as the previous ones. `before`
/// is the number of records before it in its file. No checksum covers the type of a record.
fn check_record(
    record: &[u8],
    before: u64,
    crc: &mut Option<u32>,
    metadata: &mut Option<WalMetadata>,
) -> Result<(), WalError> {
    let raw = RawRecord::read(record)?;
    let item = RecordContent::parse(raw);
    let is_in_place = match before {
        0 => matches!(item, Ok(RecordContent::Checksum(_))),
        1 => matches!(item, Ok(RecordContent::Metadata(_)) | Err(_)),
        _ => true,
    };
    if !is_in_place {
        return Err(WalError::InvalidHead);
    }

    if let Some(previous) = *crc {
        let found = crc32c::crc32c_append(previous, raw.data);
        if found != raw.crc {
            return Err(WalError::Checksum { expected: raw.crc, found });
        }
    }
    *crc = Some(raw.crc);

    if let RecordContent::Metadata(found) = item? {
        if metadata.is_some_and(|known| known != found) {
            return Err(WalError::MemberMismatch);
        }
        *metadata = Some(found);
    }
    Ok(())
}

fn record_location(segments: &[WalSegment], segment: usize, offset: u64) -> FileLocation {
    segments.get(segment).map(|segment| FileLocation::for_file(&segment.path)).unwrap_or_default().at_offset(offset)
}

/// The largest number of snapshots in a summary. etcd takes one every 10,000 entries, and keeps the last five.
const MAX_SNAPSHOTS: usize = 10_000;

/// The number and size of some records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RecordUsage {
    /// The number of records.
    pub count: u64,
    /// Their size in the WAL, in bytes.
    pub bytes: u64,
}

#[derive(Debug)]
pub struct WalSummary {
    /// The WAL files.
    pub segments: Vec<WalSegment>,
    /// The member and cluster.
    pub metadata: Option<WalMetadata>,
    /// The last state of raft.
    pub hard_state: HardState,
    /// The index of the first entry.
    pub first: Option<u64>,
    /// The index of the last entry.
    pub last: Option<u64>,
    /// The term of the last entry.
    pub last_term: u64,
    /// The snapshots, from the oldest to the newest. Those above the commit index are not valid.
    pub snapshots: Vec<WalSnapshotRecord>,
    /// The records, by type.
    pub records: BTreeMap<&'static str, RecordUsage>,
    /// The entries, by request.
    pub entries: BTreeMap<&'static str, RecordUsage>,
    /// The error that ended the reading before the end of the WAL, if any.
    pub read_error: Option<StorageError>,
}

impl WalSummary {
    /// Returns the newest snapshot that the commit index covers.
    pub fn valid_snapshot(&self) -> Option<&WalSnapshotRecord> {
        self.snapshots.iter().rev().find(|snapshot| snapshot.index <= self.hard_state.commit)
    }

    fn add_record(&mut self, record: &WalRecord<'_>) -> Result<(), WalError> {
        add_usage(&mut self.records, record.item.type_name(), record.length);
        match &record.item {
            RecordContent::Metadata(metadata) => self.metadata = Some(*metadata),
            RecordContent::HardState(state) => self.hard_state = *state,
            RecordContent::Snapshot(snapshot) => {
                if self.snapshots.len() < MAX_SNAPSHOTS {
                    self.snapshots.push(snapshot.clone());
                }
            }
            RecordContent::Checksum(_) => {}
            RecordContent::Entry(entry) => {
                let what = match entry.kind {
                    EntryKind::Normal => request_name(entry.data),
                    EntryKind::ConfChange => "member_change",
                    EntryKind::ConfChangeV2 => "member_changes",
                };
                add_usage(&mut self.entries, what, record.length);

                // Entries in a snapshot that the leader sent are missing in the WAL.
                let snapshot_index = self.snapshots.last().map_or(0, |snapshot| snapshot.index);
                if let Some(last) = self.last
                    && entry.index > last.max(snapshot_index).saturating_add(1)
                {
                    return Err(WalError::MissingEntries { last, found: entry.index });
                }

                self.first.get_or_insert(entry.index);
                self.last = Some(entry.index);
                self.last_term = entry.term;
            }
        }
        Ok(())
    }
}

fn add_usage(amounts: &mut BTreeMap<&'static str, RecordUsage>, what: &'static str, bytes: u64) {
    let amount = amounts.entry(what).or_default();
    amount.count += 1;
    amount.bytes += bytes;
}

/// Summarizes the WAL in a directory, up to the first error.
///
/// # Errors
/// The directory has no WAL files, or they cannot be read. A corrupt record is part of the summary instead.
pub fn summarize_wal(directory: &Path) -> Result<WalSummary> {
    let mut log = WalReader::open(directory)?;
    let mut summary = WalSummary {
        segments: log.segments().to_vec(),
        metadata: None,
        hard_state: HardState::default(),
        first: None,
        last: None,
        last_term: 0,
        snapshots: Vec::new(),
        records: BTreeMap::new(),
        entries: BTreeMap::new(),
        read_error: None,
    };

    loop {
        let record = match log.next_record() {
            Ok(None) => return Ok(summary),
            Ok(Some(record)) => record,
            Err(problem) if problem.stops_reading() => return Err(problem),
            Err(problem) => {
                summary.read_error = Some(problem);
                return Ok(summary);
            }
        };

        if let Err(cause) = summary.add_record(&record) {
            let location = record_location(&summary.segments, record.segment, record.offset);
            summary.read_error = Some(StorageError::new(location, cause));
            return Ok(summary);
        }
    }
}

/// Collects values from the entries after an index, each with the index of its entry, up to the first corrupt record.
///
/// # Errors
/// The directory has no WAL files, or they cannot be read.
pub fn collect_entries<T>(
    directory: &Path,
    after: u64,
    mut take: impl FnMut(&WalEntry<'_>) -> Option<T>,
) -> Result<Vec<(u64, T)>> {
    let mut log = WalReader::open_after(directory, after)?;
    let mut found: Vec<(u64, T)> = Vec::new();
    loop {
        let record = match log.next_record() {
            Ok(Some(record)) => record,
            Err(problem) if problem.stops_reading() => return Err(problem),
            Ok(None) | Err(_) => return Ok(found),
        };
        let RecordContent::Entry(entry) = &record.item else { continue };

        // An entry replaces previous ones with the same or a higher index.
        found.truncate(found.partition_point(|(index, _)| *index < entry.index));
        if let Some(value) = take(entry)
            && entry.index > after
        {
            found.push((entry.index, value));
        }
    }
}

/// Counts the write requests after the last entry that the database has applied. A member writes its WAL before it
/// responds, but its database only every 100 ms. So a killed member has the last requests only in its WAL. Uncommitted
/// requests count too, because the WAL does not tell the commit index of the last entries.
///
/// # Errors
/// The errors of [`collect_entries`].
pub fn count_unapplied_writes(directory: &Path, applied: u64) -> Result<usize> {
    Ok(list_unapplied_writes(directory, applied, &[])?.len())
}

/// Returns for each of those write requests whether it can change more than some keys.
///
/// # Errors
/// The errors of [`collect_entries`].
pub fn list_unapplied_writes(directory: &Path, applied: u64, keys: &[&str]) -> Result<Vec<bool>> {
    let found = collect_entries(directory, applied, |entry| {
        if entry.kind != EntryKind::Normal || !is_data_write(entry.data) {
            return None;
        }
        Some(!writes_only(entry.data, keys))
    })?;
    Ok(found.into_iter().map(|(_, writes_other_keys)| writes_other_keys).collect())
}

// Writes the beginning of a WAL file like etcd. The rest of the file is zeros.

/// Encodes WAL records.
#[derive(Debug, Default)]
pub struct WalWriter {
    crc: u32,
    bytes: Vec<u8>,
}

impl WalWriter {
    /// Appends a record. For a checksum, the value in `item` is replaced by the checksum of all previous records.
    pub fn push_record(&mut self, item: &RecordContent<'_>) {
        let (kind, data) = item.encode();
        self.push_raw_record(kind, data.as_deref());
    }

    /// Appends a record of any type.
    pub(crate) fn push_raw_record(&mut self, kind: u64, data: Option<&[u8]>) {
        self.crc = crc32c::crc32c_append(self.crc, data.unwrap_or_default());
        let mut message = MessageWriter::default().with_number(1, kind).with_number(2, u64::from(self.crc));
        if let Some(data) = data {
            message = message.with_bytes(3, data);
        }
        let record = message.into_bytes();

        self.bytes.extend(RecordFrame::for_record(record.len()).to_bytes());
        self.bytes.extend(record);
        self.bytes.resize(self.bytes.len().next_multiple_of(FRAME_SIZE), 0);
    }

    /// Returns the records so far, and continues with the next file.
    pub fn take_bytes(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }
}

/// An error in a WAL.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[non_exhaustive]
#[info(code = "log_damaged")]
pub enum WalError {
    #[error("the directory contains no WAL files")]
    #[info(code = "no_log")]
    #[help("pass the data directory of a member, or the member's WAL directory")]
    NoSegments,
    #[error("WAL file {wanted} is missing; the next file is {found}")]
    #[info(code = "log_incomplete")]
    MissingSegment { wanted: u64, found: u64 },
    /// The last record is incomplete, because its member stopped while writing it. etcd repairs this at its next start.
    #[error("the last record is incomplete")]
    #[info(code = "log_torn")]
    Torn,
    /// etcd repairs this in the same way, and so hides the loss.
    #[error("the WAL is truncated inside a record, so it may lack acknowledged writes")]
    #[info(code = "log_torn")]
    Truncated,
    #[error("a record of {length} bytes begins where only {left} bytes are left")]
    Length { length: u64, left: u64 },
    #[error("a record has {length} bytes, which exceeds the limit of {most}")]
    TooLong { length: u64, most: u64 },
    #[error("the file does not begin with a checksum and the metadata of its member")]
    InvalidHead,
    #[error("the checksum is {found:08x}, but should be {expected:08x}")]
    Checksum { expected: u32, found: u32 },
    #[error("{what} cannot be decoded")]
    Message {
        what: &'static str,
        #[source]
        source: ProtobufError,
    },
    #[error("the member in a membership change cannot be decoded")]
    Member(#[source] schema::RecordError),
    #[error("{what} has an unknown type: {found}")]
    Kind { what: &'static str, found: u64 },
    #[error("the WAL file belongs to a different member than the preceding files")]
    #[info(code = "log_of_another_member")]
    MemberMismatch,
    #[error("entries are missing: entry {found} follows entry {last}")]
    #[info(code = "log_incomplete")]
    MissingEntries { last: u64, found: u64 },
}

fn decode_error(what: &'static str) -> impl Fn(ProtobufError) -> WalError {
    move |source| WalError::Message { what, source }
}
