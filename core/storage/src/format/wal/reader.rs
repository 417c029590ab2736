//! Reads all records of a WAL in order. Each record has the checksum of all data up to it, and is only returned if that
//! matches.
//!
//! | record | position |
//! | ------ | --- |
//! | checksum | the first of each file: 0, or that of the file before |
//! | metadata | the second, the same in all files |
//! | snapshot of index 0 | the third of the first file |
//! | hard state | the third of each further file |
//! | entries, hard states, snapshots | all others |

use std::fs::File;
use std::io::{BufReader, ErrorKind, Read};
use std::path::Path;

use super::error::WalError;
use super::frame::{FRAME_SIZE, MAX_RECORD_SIZE, RawRecord, RecordFrame, has_zero_sector};
use super::record_content::{RecordContent, WalMetadata};
use super::segment::{WalSegment, list_segments};
use crate::format::storage_error::{FileLocation, Result, StorageError, StorageFileError};

/// The bytes of a file read at a time.
const READ_SIZE: usize = 256 << 10;

/// Reads a WAL from its first record to its last.
#[derive(Debug)]
pub struct WalReader {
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

/// A WAL record with its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalRecord<'r> {
    /// The index of its file in [`WalReader::segments`].
    pub segment: usize,
    /// The offset of its frame, in bytes.
    pub offset: u64,
    /// The length with its frame, in bytes.
    pub length: u64,
    /// The content.
    pub item: RecordContent<'r>,
}

impl WalReader {
    /// Opens the WAL in a folder.
    ///
    /// # Errors
    /// The folder cannot be read, or has no WAL files.
    pub fn open(folder: &Path) -> Result<Self> {
        let segments = list_segments(folder)?;
        // The checksums start at 0 in the very first file.
        let crc = segments.first().filter(|first| first.sequence == 0).map(|_| 0);
        Ok(WalReader { segments, next_segment: 0, open_segment: None, crc, metadata: None, record: Vec::new() })
    }

    /// Opens the WAL at the file with the first entry after an index.
    ///
    /// # Errors
    /// The folder cannot be read, or has no WAL files.
    pub(super) fn open_after(folder: &Path, index: u64) -> Result<Self> {
        let log = Self::open(folder)?;
        let next = log.segments.iter().rposition(|segment| segment.index <= index.saturating_add(1)).unwrap_or(0);
        Ok(WalReader { next_segment: next, crc: log.crc.filter(|_| next == 0), ..log })
    }

    /// Returns the WAL files, in order.
    pub fn segments(&self) -> &[WalSegment] {
        &self.segments
    }

    /// Returns the next record, or `None` after the last one.
    ///
    /// # Errors
    /// The WAL is damaged. Later calls return `None`.
    pub fn next_record(&mut self) -> Result<Option<WalRecord<'_>>> {
        let found = match self.read_next() {
            Ok(found) => found,
            Err(problem) => {
                (self.open_segment, self.next_segment) = (None, self.segments.len());
                return Err(problem);
            }
        };
        let Some((segment, offset, length)) = found else { return Ok(None) };
        let read = RawRecord::read(&self.record).and_then(RecordContent::parse);
        let item = read.map_err(|flaw| StorageError::new(record_location(&self.segments, segment, offset), flaw))?;
        Ok(Some(WalRecord { segment, offset, length, item }))
    }

    /// Reads the next record, and checks its checksum. Returns the file index, offset and length.
    fn read_next(&mut self) -> Result<Option<(usize, u64, u64)>> {
        loop {
            let Some(open) = &mut self.open_segment else {
                let Some(segment) = self.segments.get(self.next_segment) else { return Ok(None) };
                let before = self.next_segment.checked_sub(1).and_then(|before| self.segments.get(before));
                let wanted = before.map_or(segment.sequence, |before| before.sequence.saturating_add(1));
                if segment.sequence != wanted {
                    let flaw = WalError::MissingSegment { wanted, found: segment.sequence };
                    return Err(StorageError::new(record_location(&self.segments, self.next_segment, 0), flaw));
                }
                self.open_segment = Some(OpenSegment::new(segment)?);
                self.next_segment += 1;
                continue;
            };
            let (segment, offset) = (self.next_segment.saturating_sub(1), open.offset);
            let is_last = self.next_segment == self.segments.len();
            let problem = |flaw: WalError| StorageError::new(record_location(&self.segments, segment, offset), flaw);
            let failed = |source| {
                StorageError::new(record_location(&self.segments, segment, offset), StorageFileError::Read(source))
            };
            let rest = open.length.saturating_sub(offset);
            if (1..FRAME_SIZE as u64).contains(&rest) {
                return Err(problem(if is_last {
                    WalError::Torn
                } else {
                    WalError::Length { length: FRAME_SIZE as u64, left: rest }
                }));
            }
            let Some(frame) = open.read_frame().map_err(failed)? else {
                // etcd renames a file after writing its head. If the last of several files is empty, etcd starts without it.
                if offset == 0 {
                    return Err(problem(if is_last && segment > 0 { WalError::Torn } else { WalError::InvalidHead }));
                }
                self.open_segment = None;
                continue;
            };
            let left = rest.saturating_sub(FRAME_SIZE as u64);
            let length = frame.length.saturating_add(frame.padding);
            if length > left {
                let is_cut = is_last && length <= MAX_RECORD_SIZE;
                return Err(problem(if is_cut { WalError::Torn } else { WalError::Length { length, left } }));
            }
            if length > MAX_RECORD_SIZE {
                return Err(problem(WalError::TooLong { length, most: MAX_RECORD_SIZE }));
            }
            open.read_record(&mut self.record, frame).map_err(failed)?;
            if let Err(flaw) = check_record(&self.record, open.records, &mut self.crc, &mut self.metadata) {
                let torn = is_last && has_zero_sector(&self.record, offset.saturating_add(FRAME_SIZE as u64));
                return Err(problem(if torn { WalError::Torn } else { flaw }));
            }
            open.records += 1;
            return Ok(Some((segment, offset, length.saturating_add(FRAME_SIZE as u64))));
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

/// Checks that a record continues the chain of checksums, and belongs to the same member as the previous ones. `before` is the
/// number of records before it in its file. No checksum covers the type of a record.
fn check_record(
    record: &[u8],
    before: u64,
    crc: &mut Option<u32>,
    metadata: &mut Option<WalMetadata>,
) -> Result<(), WalError> {
    let raw = RawRecord::read(record)?;
    let item = RecordContent::parse(raw);
    let found = crc.map(|crc| crc32c::crc32c_append(crc, raw.data));
    match (before, &item) {
        (0, Ok(RecordContent::Checksum(_))) | (1, Ok(RecordContent::Metadata(_)) | Err(_)) | (2.., _) => {}
        _ => return Err(WalError::InvalidHead),
    }
    if let Some(found) = found.filter(|found| *found != raw.crc) {
        return Err(WalError::Checksum { expected: raw.crc, found });
    }
    *crc = Some(raw.crc);
    match item? {
        RecordContent::Metadata(found) if metadata.is_some_and(|known| known != found) => Err(WalError::MemberMismatch),
        RecordContent::Metadata(found) => {
            *metadata = Some(found);
            Ok(())
        }
        _ => Ok(()),
    }
}

fn record_location(segments: &[WalSegment], segment: usize, offset: u64) -> FileLocation {
    segments.get(segment).map(|segment| FileLocation::for_file(&segment.path)).unwrap_or_default().at_offset(offset)
}
