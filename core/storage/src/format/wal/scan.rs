//! Reads a WAL past its corrupt records. Damage to entries that a database has already applied loses nothing.
//!
//! A record's checksum continues that of the record before it. So after a corrupt part, two records in a row verify the
//! second one.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use super::record_content::{ENTRY_RECORD, LAST_RECORD_TYPE};
use super::{
    FRAME_SIZE, MAX_RECORD_SIZE, READ_SIZE, RawRecord, RecordContent, RecordFrame, WalEntry, WalError, WalMetadata,
    WalSegment, classify_early_end, has_zero_sector, list_segments,
};
use crate::format::read_ahead::ReadControl;
use crate::format::storage_error::{FileLocation, Result, StorageError, StorageFileError};

/// Consecutive entries of one term.
#[derive(Debug, Clone, Copy)]
struct EntryRun {
    first: u64,
    last: u64,
    term: u64,
}

/// Which entries of a WAL can be read. The default is a WAL without files.
#[derive(Debug, Default)]
pub struct WalScan {
    pub owner: Option<WalMetadata>,
    pub term: u64,
    pub commit: u64,
    /// The highest index that is known to have existed.
    pub end: u64,
    /// True if no corrupt part can hide entries after `end`.
    pub is_end_known: bool,
    /// True if the last file has lost its end. Its entries can be applied, but later ones may have existed.
    pub is_truncated: bool,
    /// True if the cluster may have begun with the data of a snapshot, which no entry has.
    pub may_be_restored: bool,
    /// A description of each corrupt part.
    pub damage: Vec<String>,
    /// The checksum at the end of the last file that was read.
    checksum: u32,
    runs: Vec<EntryRun>,
    /// The files, each with the end of its last valid record.
    segments: Vec<(WalSegment, u64)>,
    control: Arc<ReadControl>,
}

impl WalScan {
    /// Reads the WAL in a directory.
    ///
    /// # Errors
    /// The directory has no WAL files, or they cannot be read.
    pub fn read(directory: &Path, control: &Arc<ReadControl>) -> Result<Self> {
        let mut scan = WalScan { control: Arc::clone(control), ..WalScan::default() };
        let mut segments = list_segments(directory)?.into_iter().peekable();
        while let Some(segment) = segments.next() {
            let is_last = segments.peek().is_none();
            if let Some(next) = segments.peek()
                && next.sequence - segment.sequence > 1
            {
                scan.damage.push(format!("the WAL file before {} is missing", next.path.display()));
            }
            scan.add_segment(segment, is_last)?;
        }

        scan.end = scan.end.max(scan.commit);
        Ok(scan)
    }

    fn add_segment(&mut self, segment: WalSegment, is_last: bool) -> Result<()> {
        self.end = self.end.max(segment.index.saturating_sub(1));

        let mut reader = SegmentScanner::open(&segment.path, u64::MAX)?;
        // The corrupt part since the last valid record.
        let mut corrupt: Option<CorruptPart> = None;
        let mut valid_end = 0;
        let expected_sequence = self.segments.last().map_or(0, |(previous, _)| previous.sequence + 1);
        let is_chained = segment.sequence == expected_sequence;
        while let Some(part) = reader.read_part(&self.control)? {
            match part {
                ScannedPart::Corrupt(next) => match corrupt {
                    Some(first) => corrupt = Some(first.join(next)),
                    None => corrupt = Some(next),
                },
                ScannedPart::Valid(content) => {
                    if let Some(part) = corrupt.take() {
                        self.add_corrupt_part(&segment, valid_end, part.entries);
                    }
                    if is_chained && matches!(content, RecordContent::Checksum(first) if first != self.checksum) {
                        self.add_corrupt_part(&segment, 0, Some(0));
                    }
                    self.add_record(&content);
                    valid_end = reader.offset;
                }
            }
        }

        if valid_end == 0 {
            self.add_corrupt_part(&segment, 0, None);
        } else if let Some(part) = corrupt {
            // etcd responds to a request only after its record is on the disk.
            let is_unfinished_write = part.is_unwritten && is_last;
            if !is_unfinished_write {
                self.add_corrupt_part(&segment, valid_end, part.entries);
            }
        }

        let ends_in_frame = (1..FRAME_SIZE as u64).contains(&(reader.length - valid_end));
        if is_last
            && (ends_in_frame || corrupt.is_some_and(|part| part.exceeds_file))
            && let problem @ WalError::Truncated = classify_early_end(reader.length)
        {
            self.damage.push(format!("{}, byte {valid_end}: {problem}", segment.path.display()));
            self.is_truncated = true;
        }

        [self.checksum, _] = reader.checksums;
        self.segments.push((segment, valid_end));
        Ok(())
    }

    fn add_corrupt_part(&mut self, segment: &WalSegment, offset: u64, entries: Option<u64>) {
        self.damage.push(format!("{}, byte {offset}: the WAL is corrupt", segment.path.display()));
        self.may_be_restored |= self.term <= 1;
        match entries {
            Some(count) => self.end += count,
            None => self.is_end_known = false,
        }
    }

    fn add_record(&mut self, content: &RecordContent<'_>) {
        match content {
            RecordContent::Checksum(_) => {}
            RecordContent::Metadata(owner) => {
                self.owner = Some(*owner);
                // The name of this file has the index that follows the earlier files.
                self.is_end_known = true;
            }
            RecordContent::HardState(state) => {
                self.term = self.term.max(state.term);
                self.commit = state.commit;
            }
            // Only a restore writes a snapshot before the first election.
            RecordContent::Snapshot(snapshot) => self.may_be_restored |= snapshot.index > 0 && snapshot.term == 1,
            RecordContent::Entry(entry) => self.add_entry(entry),
        }
    }

    /// Adds an entry, which replaces those with the same or a higher index.
    fn add_entry(&mut self, &WalEntry { index, term, .. }: &WalEntry<'_>) {
        self.term = self.term.max(term);
        self.end = index;
        self.is_end_known = true;

        self.runs.truncate(self.runs.partition_point(|run| run.first < index));
        if let Some(run) = self.runs.last_mut() {
            run.last = run.last.min(index - 1);
            if run.term == term && run.last + 1 == index {
                run.last = index;
                return;
            }
        }
        self.runs.push(EntryRun { first: index, last: index, term });
    }

    /// Returns the term of a readable entry.
    pub fn find_term(&self, index: u64) -> Option<u64> {
        let run = self.runs.get(self.runs.partition_point(|run| run.last < index))?;
        (run.first <= index).then_some(run.term)
    }

    /// Lists the entries after an index that have existed, and cannot be read.
    pub fn list_gaps(&self, after: u64) -> Vec<RangeInclusive<u64>> {
        let mut gaps = Vec::new();
        let mut next = after.saturating_add(1);
        for run in &self.runs {
            if run.first > next {
                gaps.push(next..=run.first - 1);
            }
            next = next.max(run.last + 1);
        }

        if next <= self.end {
            gaps.push(next..=self.end);
        }
        gaps
    }

    /// Returns true if it has every entry that has followed an index.
    pub fn continues(&self, index: u64) -> bool {
        self.is_end_known
            && index <= self.end
            && self.list_gaps(index).is_empty()
            && !(index == 0 && self.may_be_restored)
    }

    /// Passes the readable entries after an index to `take`, in order, and without those that later ones have replaced.
    ///
    /// # Errors
    /// A file cannot be read, or `take` failed.
    pub fn for_each_entry(&self, mut after: u64, take: &mut dyn FnMut(&WalEntry<'_>) -> Result<()>) -> Result<()> {
        let first = self.segments.iter().rposition(|(segment, _)| segment.index <= after).unwrap_or(0);
        for (segment, length) in self.segments.iter().skip(first) {
            let mut reader = SegmentScanner::open(&segment.path, *length)?;
            while let Some(part) = reader.read_part(&self.control)? {
                if let ScannedPart::Valid(RecordContent::Entry(entry)) = part
                    && entry.index > after
                    && self.find_term(entry.index) == Some(entry.term)
                {
                    after = entry.index;
                    take(&entry)?;
                }
            }
        }
        Ok(())
    }
}

enum ScannedPart<'r> {
    Valid(RecordContent<'r>),
    Corrupt(CorruptPart),
}

#[derive(Clone, Copy)]
struct CorruptPart {
    /// The number of entries in it, if the frames and the types of its records are readable.
    entries: Option<u64>,
    /// True if it begins like space that etcd has not written, or not completely.
    is_unwritten: bool,
    /// True for the zeros from the last record to the end of the file.
    is_rest: bool,
    /// True if it begins with a record that is longer than the rest of the file.
    exceeds_file: bool,
}

impl CorruptPart {
    fn join(self, next: CorruptPart) -> CorruptPart {
        if next.is_rest {
            return self;
        }

        let entries = match (self.entries, next.entries) {
            (Some(first), Some(more)) => Some(first + more),
            _ => None,
        };
        CorruptPart { entries, ..self }
    }
}

struct SegmentScanner {
    location: FileLocation,
    file: BufReader<File>,
    offset: u64,
    length: u64,
    /// The stored and the computed checksum of the last record. If they differ, either may be the right one.
    checksums: [u32; 2],
    record: Vec<u8>,
}

impl SegmentScanner {
    fn open(path: &Path, limit: u64) -> Result<Self> {
        let location = FileLocation::for_file(path);
        let failed = |source| StorageError::new(location.clone(), StorageFileError::Read(source));
        let file = File::open(path).map_err(failed)?;
        let length = file.metadata().map_err(failed)?.len().min(limit);
        let file = BufReader::with_capacity(READ_SIZE, file);
        Ok(SegmentScanner { location, file, offset: 0, length, checksums: [0; 2], record: Vec::new() })
    }

    fn read_part(&mut self, control: &ReadControl) -> Result<Option<ScannedPart<'_>>> {
        if control.is_stopped() {
            return Err(StorageError::new(self.location.clone(), StorageFileError::Stopped));
        }
        let start = self.offset;
        if start + FRAME_SIZE as u64 > self.length {
            return Ok(None);
        }

        match self.load_record() {
            Ok(Ok(())) => Ok(Some(self.check_record(start))),
            Ok(Err(part)) => Ok(Some(ScannedPart::Corrupt(part))),
            Err(source) => {
                Err(StorageError::new(self.location.clone().at_offset(start), StorageFileError::Read(source)))
            }
        }
    }

    /// Loads the next record, or moves to the next offset at which one could begin.
    fn load_record(&mut self) -> io::Result<Result<(), CorruptPart>> {
        let mut bytes = [0; FRAME_SIZE];
        self.file.read_exact(&mut bytes)?;
        self.offset += FRAME_SIZE as u64;

        let garbage = CorruptPart { entries: None, is_unwritten: false, is_rest: false, exceeds_file: false };
        let Some(frame) = RecordFrame::read(bytes) else {
            self.skip_zeros()?;
            return Ok(Err(CorruptPart { is_unwritten: true, is_rest: self.offset >= self.length, ..garbage }));
        };

        let length = usize::try_from(frame.length.min(MAX_RECORD_SIZE)).unwrap_or(0);
        if RecordFrame::for_record(length).to_bytes() != bytes {
            return Ok(Err(garbage));
        }
        let padded = frame.length + frame.padding;
        if self.offset + padded > self.length {
            return Ok(Err(CorruptPart { is_unwritten: true, exceeds_file: true, ..garbage }));
        }

        self.record.resize(length.next_multiple_of(FRAME_SIZE), 0);
        self.file.read_exact(&mut self.record)?;
        self.record.truncate(length);
        if !RawRecord::read(&self.record).is_ok_and(|raw| (1..=LAST_RECORD_TYPE).contains(&raw.kind)) {
            self.file.seek_relative(-padded.cast_signed())?;
            return Ok(Err(CorruptPart { is_unwritten: has_zero_sector(&self.record, self.offset), ..garbage }));
        }

        self.offset += padded;
        Ok(Ok(()))
    }

    fn skip_zeros(&mut self) -> io::Result<()> {
        static ZEROS: [u8; 4096] = [0; _];
        loop {
            let buffer = self.file.fill_buf()?;
            let count = if buffer.starts_with(&ZEROS) {
                ZEROS.len()
            } else if buffer.starts_with(&[0; FRAME_SIZE]) {
                FRAME_SIZE
            } else {
                return Ok(());
            };
            self.file.consume(count);
            self.offset += count as u64;
        }
    }

    fn check_record(&mut self, start: u64) -> ScannedPart<'_> {
        let mut entries = None;
        if let Ok(raw) = RawRecord::read(&self.record) {
            let [stored, other] = self.checksums;
            let computed = crc32c::crc32c_append(stored, raw.data);
            // The first record of a file has no data, only the checksum of the earlier files.
            let is_valid = start == 0 || computed == raw.crc || crc32c::crc32c_append(other, raw.data) == raw.crc;
            self.checksums = [raw.crc, computed];

            if is_valid && let Ok(content) = RecordContent::parse(raw) {
                return ScannedPart::Valid(content);
            }
            entries = Some(u64::from(raw.kind == ENTRY_RECORD));
        }

        let is_unwritten = has_zero_sector(&self.record, start + FRAME_SIZE as u64);
        ScannedPart::Corrupt(CorruptPart { entries, is_unwritten, is_rest: false, exceeds_file: false })
    }
}
