//! Reads a segment record by record. Memory is that of one record.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::digest::{Context as Digest, SHA256};
use flate2::bufread::MultiGzDecoder;
use parking_lot::Mutex;

use super::{
    CHECKSUM_TAG, ChangeEvent, EARLIER_EVENTS_FIELD, EVENT_FIELD, FRAGMENT_FIELD, LEASE_FIELD, LeaseLookup, RECORD_TAG,
    REVISION_FIELD, SegmentError, TIME_FIELD,
};
use crate::codes;
use crate::error::{Error, Result};
use crate::file::to_hex;
use crate::format::encryption::{Identities, is_encrypted};
use crate::format::mvcc::StoredKeyValue;
use crate::format::proto::{ProtobufError, read_fields};
use crate::format::storage_error::{FileLocation, StorageError, StorageFileError};
use crate::units::UtcTimestamp;

const BUFFER_SIZE: usize = 64 << 10;
/// The bits of the longest length of a record. A protobuf message is smaller than 2 GiB.
const LENGTH_BITS: u32 = 35;

/// A segment in a local file. It may be compressed with gzip, and then encrypted with age.
#[derive(Debug, Clone)]
pub struct SegmentFile {
    pub path: PathBuf,
    /// The path or URL that errors show.
    pub shown_path: PathBuf,
    /// The SHA-256 that the stored bytes must have, in hex.
    pub sha256: Option<String>,
    /// The number of stored bytes before the segment.
    pub offset: u64,
    /// The number of stored bytes to read; by default all.
    pub length: Option<u64>,
    pub identities: Identities,
}

/// A summary of a segment up to its first corrupt record.
#[derive(Debug, Default)]
pub struct SegmentSummary {
    /// Length of the content up to the end of the last complete revision, lease lookup or time mark.
    pub complete_length: u64,
    /// The first and the last complete revision.
    pub revisions: Option<(i64, i64)>,
    /// The times of the first and the last record.
    pub times: Option<(UtcTimestamp, UtcTimestamp)>,
    pub events: u64,
    /// The reason why the rest cannot be read.
    pub corruption: Option<Error>,
}

impl SegmentFile {
    /// Describes a whole file that is not encrypted.
    pub fn new(path: &Path) -> Self {
        SegmentFile {
            path: path.to_owned(),
            shown_path: path.to_owned(),
            sha256: None,
            offset: 0,
            length: None,
            identities: Identities::default(),
        }
    }

    /// Opens the segment. Its SHA-256 is checked when the reader reaches the end.
    ///
    /// # Errors
    /// The file cannot be read, or no identity decrypts it.
    pub fn open(&self) -> Result<ChangeReader<'_>> {
        let failed = |error| locate_read_error(FileLocation::for_file(&self.shown_path), error);
        let mut file = File::open(&self.path).map_err(failed)?;
        file.seek(SeekFrom::Start(self.offset)).map_err(failed)?;

        let checksum = self.sha256.clone().map(|expected| (expected, Arc::new(Mutex::new(Digest::new(&SHA256)))));
        let digest = checksum.as_ref().map(|(_, digest)| Arc::clone(digest));
        let stored = DigestReader { from: file.take(self.length.unwrap_or(u64::MAX)), digest };
        let mut content: Box<dyn BufRead + '_> = Box::new(BufReader::with_capacity(BUFFER_SIZE, stored));

        if is_encrypted(content.fill_buf().map_err(failed)?) {
            let decrypted = self.identities.decrypt(&self.shown_path, content)?;
            content = Box::new(BufReader::with_capacity(BUFFER_SIZE, decrypted));
        }
        if content.fill_buf().map_err(failed)?.starts_with(&[0x1f, 0x8b]) {
            content = Box::new(BufReader::with_capacity(BUFFER_SIZE, MultiGzDecoder::new(content)));
        }

        Ok(ChangeReader { checksum, ..ChangeReader::new(&self.shown_path, content) })
    }

    /// Reads the segment up to its end or its first corrupt record. Truncating a torn file to the length in the summary
    /// makes it valid again.
    ///
    /// # Errors
    /// The disk failed, which says nothing about the content; or no identity decrypts the file.
    pub fn summarize(&self) -> Result<SegmentSummary> {
        let mut reader = self.open()?;
        let mut summary = SegmentSummary::default();
        loop {
            let record = match reader.next_record() {
                Ok(Some(record)) if record.is_fragment => continue,
                Ok(Some(record)) => record,
                Ok(None) => return Ok(summary),
                Err(error) if error.code() == codes::FILE_UNREADABLE => return Err(error),
                Err(error) => return Ok(SegmentSummary { corruption: Some(error), ..summary }),
            };

            if let Some(revision) = record.revision {
                let first_revision = summary.revisions.map_or(revision, |(first, _)| first);
                summary.revisions = Some((first_revision, revision));
            }
            let first_time = summary.times.map_or(record.time, |(first, _)| first);
            summary.times = Some((first_time, record.time));
            summary.events += record.earlier_events + record.event_count;
            summary.complete_length = reader.offset;
        }
    }
}

/// Computes the SHA-256 of the stored bytes, below the layers that decrypt and unpack them.
struct DigestReader<R> {
    from: R,
    digest: Option<Arc<Mutex<Digest>>>,
}

impl<R: Read> Read for DigestReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(buffer)?;
        if let Some(digest) = &self.digest {
            digest.lock().update(buffer.get(..read).unwrap_or_default());
        }
        Ok(read)
    }
}

/// An operating system error concerns the disk. Any other error comes from gzip or age, and concerns the content.
fn locate_read_error(location: FileLocation, error: io::Error) -> Error {
    match error.raw_os_error() {
        Some(_) => StorageError::new(location, StorageFileError::Read(error)).into(),
        None => StorageError::new(location, SegmentError::Unpack(error)).into(),
    }
}

/// A record: events of one revision, a lease lookup, or only a time up to which the change log is complete.
#[derive(Debug, Clone, Copy)]
pub struct ChangeRecord<'r> {
    pub time: UtcTimestamp,
    /// The revision of its events, if it has any.
    pub revision: Option<i64>,
    /// True if the next record has more events of the revision.
    pub is_fragment: bool,
    /// Number of the revision's events in earlier records.
    pub earlier_events: u64,
    pub lease: Option<LeaseLookup>,
    event_count: u64,
    fields: &'r [u8],
}

impl<'r> ChangeRecord<'r> {
    /// Returns the events in the order of the watch.
    pub fn events(&self) -> impl Iterator<Item = ChangeEvent<'r>> + use<'r> {
        let fields = read_fields(self.fields).flatten().filter(|field| field.number == EVENT_FIELD);
        fields.filter_map(|field| field.as_bytes().and_then(parse_event).ok().flatten())
    }

    fn parse(bytes: &'r [u8]) -> Result<Self, SegmentError> {
        let Some((fields, [CHECKSUM_TAG, checksum @ ..])) = bytes.split_last_chunk::<5>() else {
            return Err(SegmentError::Checksum);
        };
        if crc32c::crc32c(fields).to_le_bytes() != *checksum {
            return Err(SegmentError::Checksum);
        }

        let mut record = Self {
            time: UtcTimestamp(0),
            revision: None,
            is_fragment: false,
            earlier_events: 0,
            lease: None,
            event_count: 0,
            fields,
        };
        let mut are_events_valid = true;
        for field in read_fields(fields) {
            let field = field?;
            match field.number {
                TIME_FIELD => record.time = UtcTimestamp(field.as_i64()?),
                REVISION_FIELD => record.revision = Some(field.as_i64()?),
                FRAGMENT_FIELD => record.is_fragment = field.as_u64()? != 0,
                EARLIER_EVENTS_FIELD => record.earlier_events = field.as_u64()?,
                LEASE_FIELD => record.lease = Some(parse_lease(field.as_bytes()?)?),
                EVENT_FIELD => {
                    are_events_valid &= match parse_event(field.as_bytes()?)? {
                        Some(event) => Some(StoredKeyValue::parse(event.kv)?.modified) == record.revision,
                        None => false,
                    };
                    record.event_count += 1;
                }
                _ => {}
            }
        }

        let needs_events = record.revision.is_some() || record.is_fragment;
        if !are_events_valid || needs_events != (record.event_count > 0) {
            return Err(SegmentError::Events(record.revision.unwrap_or(0)));
        }
        Ok(record)
    }
}

/// Decodes an event. Returns `None` if it is neither a put nor a deletion.
fn parse_event(message: &[u8]) -> Result<Option<ChangeEvent<'_>>, ProtobufError> {
    let mut kind = 0;
    let mut kv = [].as_slice();
    for field in read_fields(message) {
        let field = field?;
        match field.number {
            1 => kind = field.as_u64()?,
            2 => kv = field.as_bytes()?,
            _ => {}
        }
    }

    if kind > 1 {
        return Ok(None);
    }
    Ok(Some(ChangeEvent { is_deletion: kind == 1, kv }))
}

fn parse_lease(message: &[u8]) -> Result<LeaseLookup, ProtobufError> {
    let mut lookup = LeaseLookup::default();
    for field in read_fields(message) {
        let field = field?;
        match field.number {
            1 => lookup.id = field.as_i64()?,
            2 => lookup.ttl = field.as_i64()?,
            3 => lookup.revision = field.as_i64()?,
            _ => {}
        }
    }
    Ok(lookup)
}

/// Checks that revisions follow each other, and the parts of each.
#[derive(Debug, Default)]
struct RevisionOrder {
    last: Option<i64>,
    /// Number of events so far, if the last revision is unfinished.
    open_events: Option<u64>,
}

impl RevisionOrder {
    fn add_record(&mut self, record: &ChangeRecord<'_>) -> Result<(), SegmentError> {
        if self.open_events.is_some() {
            if record.revision != self.last {
                return Err(SegmentError::Torn);
            }
        } else if let Some(last) = self.last
            && let Some(found) = record.revision
            && last.checked_add(1) != Some(found)
        {
            return Err(SegmentError::Gap { last, found });
        }
        if record.earlier_events != self.open_events.unwrap_or(0) {
            return Err(SegmentError::Torn);
        }

        self.last = record.revision.or(self.last);
        self.open_events = record.is_fragment.then_some(record.earlier_events + record.event_count);
        Ok(())
    }
}

/// Reads the records of a segment, and checks each of them and their order.
pub struct ChangeReader<'s> {
    path: &'s Path,
    content: Box<dyn BufRead + 's>,
    /// The expected SHA-256, and that of the stored bytes so far.
    checksum: Option<(String, Arc<Mutex<Digest>>)>,
    /// Position of the next record in the content.
    offset: u64,
    order: RevisionOrder,
    buffer: Vec<u8>,
}

impl<'s> ChangeReader<'s> {
    /// Reads content that is neither compressed nor encrypted. `path` is used in errors.
    pub fn new(path: &'s Path, content: impl BufRead + 's) -> Self {
        let content = Box::new(content);
        let order = RevisionOrder::default();
        ChangeReader { path, content, checksum: None, offset: 0, order, buffer: Vec::new() }
    }

    /// Returns the next record, or `None` at the end.
    ///
    /// # Errors
    /// The segment is corrupt, lacks a revision, or ends within one.
    pub fn next_record(&mut self) -> Result<Option<ChangeRecord<'_>>> {
        let path = self.path;
        let offset = self.offset;
        let location = || FileLocation::for_file(path).at_offset(offset);
        let corrupt = |cause: SegmentError| Error::from(StorageError::new(location(), cause));

        let read = self.read_record().map_err(|error| locate_read_error(location(), error))?;
        let Some(length) = read.map_err(corrupt)? else {
            self.check_end().map_err(corrupt)?;
            return Ok(None);
        };

        let record = ChangeRecord::parse(&self.buffer).map_err(corrupt)?;
        self.order.add_record(&record).map_err(corrupt)?;
        self.offset += length;
        Ok(Some(record))
    }

    /// Reads a record into the buffer, and returns the number of bytes that it took.
    fn read_record(&mut self) -> io::Result<Result<Option<u64>, SegmentError>> {
        let mut head = self.content.by_ref().bytes();
        match head.next().transpose()? {
            None => return Ok(Ok(None)),
            Some(RECORD_TAG) => {}
            Some(_) => return Ok(Err(SegmentError::NoRecord)),
        }

        let mut length = 0_u64;
        let mut bits = 0;
        loop {
            let Some(byte) = head.next().transpose()? else { return Ok(Err(SegmentError::Torn)) };
            length |= u64::from(byte & 0x7f) << bits;
            bits += 7;
            if byte & 0x80 == 0 {
                break;
            }
            if bits == LENGTH_BITS {
                return Ok(Err(SegmentError::NoRecord));
            }
        }

        // The buffer grows with the bytes that are there, not with a corrupt length.
        self.buffer.clear();
        let read = self.content.by_ref().take(length).read_to_end(&mut self.buffer)? as u64;
        if read != length {
            return Ok(Err(SegmentError::Torn));
        }
        let head_length = 1 + u64::from(bits / 7);
        Ok(Ok(Some(head_length + length)))
    }

    fn check_end(&self) -> Result<(), SegmentError> {
        if let Some((expected, digest)) = &self.checksum {
            let found = to_hex(digest.lock().clone().finish().as_ref());
            if found != *expected {
                return Err(SegmentError::Sha256 { expected: expected.clone(), found });
            }
        }

        if self.order.open_events.is_some() { Err(SegmentError::Torn) } else { Ok(()) }
    }
}
