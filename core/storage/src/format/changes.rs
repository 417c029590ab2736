//! The content of a change log segment: the events that a watch delivered, each with the time of its receipt.
//!
//! A segment is one protobuf message `Segment` of `docs/internals/segment.proto`. It has only the repeated field 1, so
//! records can be appended, and two segments in a row are one segment.
//!
//! | field of a record | type | |
//! | ----------------- | ---- | --- |
//! | 1 | int64 | time of receipt, in nanoseconds since 1970 |
//! | 2 | int64 | revision; missing in a record without events |
//! | 3 | repeated message | etcd's `Event`: 1 is the type, 2 the key and value as they came |
//! | 4 | bool | the next record has more events of this revision |
//! | 5 | int64 | number of this revision's events in earlier records |
//! | 6 | message | the result of a lease lookup: 1 ID, 2 granted TTL, 3 the revision that triggered the lookup |
//! | 15 | fixed32 | CRC-32C of the record's bytes before this field, which is the last |
//!
//! In reading order: writing ([`ChangeWriter`]), reading ([`SegmentFile`], [`ChangeReader`]), and a base snapshot with
//! the events after it ([`PastStore`]).

mod past_store;
mod reader;
#[cfg(test)]
mod tests;

use std::io::{self, Write};

use super::mvcc::StoredKeyValue;
use super::proto::{MessageWriter, ProtobufError};
use crate::error::ErrorInfo;
use crate::units::UtcTimestamp;

pub use past_store::{GUESSED_LEASE_TTL, PastCompaction, PastLimit, PastSnapshot, PastStore, is_extracted};
pub use reader::{ChangeReader, ChangeRecord, SegmentFile, SegmentSummary};

/// The tag of a record in a segment: field 1, with a length.
const RECORD_TAG: u8 = 0x0a;
const TIME_FIELD: u32 = 1;
const REVISION_FIELD: u32 = 2;
const EVENT_FIELD: u32 = 3;
const FRAGMENT_FIELD: u32 = 4;
const EARLIER_EVENTS_FIELD: u32 = 5;
const LEASE_FIELD: u32 = 6;
/// The tag of the checksum: field 15, with four bytes.
const CHECKSUM_TAG: u8 = 0x7d;
/// The size in bytes from which a revision continues in another record. It bounds the memory of writers and readers.
const RECORD_SIZE: usize = 1 << 20;

/// A put or a deletion of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeEvent<'e> {
    pub is_deletion: bool,
    /// The bytes of etcd's `Event.kv`. For a put, they are the value of its row in the database.
    pub kv: &'e [u8],
}

impl<'e> ChangeEvent<'e> {
    /// Decodes key, value and lease. A reader has already validated its events; bytes that are not a valid message
    /// yield an empty key.
    pub fn parse(&self) -> StoredKeyValue<'e> {
        StoredKeyValue::parse(self.kv).unwrap_or_default()
    }
}

/// The result of a lease lookup in the cluster. Events do not contain the TTL of a lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LeaseLookup {
    pub id: i64,
    /// Granted TTL in seconds; 0 or less if the lease had expired or was revoked.
    pub ttl: i64,
    /// Revision of the put that triggered the lookup. The TTL applies from that revision on.
    pub revision: i64,
}

/// Error in a segment, or in a sequence of them.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[non_exhaustive]
#[info(code = "segment_damaged")]
#[help(
    "use another copy of this segment, or choose a point in time before its first event; `backup list` shows the \
     other backups"
)]
pub enum SegmentError {
    #[error("the segment is truncated in the middle of a record or a revision")]
    Torn,
    #[error("the segment has no valid record at this offset")]
    NoRecord,
    #[error("the checksum of the record does not match: the segment is corrupt or was modified")]
    Checksum,
    #[error("the record cannot be decoded")]
    Message(#[from] ProtobufError),
    #[error("the record contains events that do not belong to revision {0}")]
    Events(i64),
    #[error("the segment cannot be unpacked or decrypted")]
    Unpack(#[source] io::Error),
    #[error(
        "the SHA-256 checksum of the segment is {found}, but its metadata file specifies {expected}: the segment is \
         corrupt or was modified"
    )]
    Sha256 { expected: String, found: String },
    #[error("the change log is not continuous: revision {found} follows revision {last}")]
    #[info(code = "segment_missing")]
    Gap { last: i64, found: i64 },
    #[error("the change log ends at revision {last}, before the requested revision {asked}")]
    #[info(code = "segment_missing")]
    EndsEarly { last: i64, asked: i64 },
    #[error("the base snapshot is at revision {base}, which is after the requested revision {asked}")]
    #[info(code = "not_restorable")]
    #[help("use an older base snapshot")]
    BeforeBase { base: i64, asked: i64 },
}

/// A revision that is being written.
#[derive(Debug)]
struct OpenRevision {
    time: UtcTimestamp,
    revision: i64,
    /// Number of events in records that were written.
    earlier_events: u64,
    /// The events that were not written yet, and their number.
    fields: Vec<u8>,
    events: u64,
}

/// Appends records to a segment. After an error, call [`ChangeWriter::abandon_revision`] and truncate the output.
#[derive(Debug)]
pub struct ChangeWriter<W> {
    to: W,
    length: u64,
    complete_length: u64,
    open: Option<OpenRevision>,
    /// Lease lookups that arrived in the middle of a revision.
    held: Vec<(UtcTimestamp, LeaseLookup)>,
}

impl<W: Write> ChangeWriter<W> {
    pub fn new(to: W) -> Self {
        ChangeWriter { to, length: 0, complete_length: 0, open: None, held: Vec::new() }
    }

    /// Adds an event. A new revision ends the one before it. A revision has the time of its first event.
    ///
    /// # Errors
    /// The output cannot be written.
    pub fn write_event(&mut self, time: UtcTimestamp, revision: i64, event: ChangeEvent<'_>) -> io::Result<()> {
        match &self.open {
            Some(open) if open.revision != revision => self.end_revision()?,
            Some(open) if open.fields.len() >= RECORD_SIZE => self.write_events(true)?,
            _ => {}
        }

        let mut message = MessageWriter::default();
        if event.is_deletion {
            message = message.with_number(1, 1);
        }
        let encoded = message.with_bytes(2, event.kv).into_bytes();

        let open = self.open.get_or_insert_with(|| OpenRevision {
            time,
            revision,
            earlier_events: 0,
            fields: Vec::new(),
            events: 0,
        });
        let fields = MessageWriter::after_fields(std::mem::take(&mut open.fields));
        open.fields = fields.with_bytes(EVENT_FIELD, &encoded).into_bytes();
        open.events += 1;
        Ok(())
    }

    /// Marks the current revision as complete, if there is one.
    ///
    /// # Errors
    /// The output cannot be written.
    pub fn end_revision(&mut self) -> io::Result<()> {
        self.write_events(false)?;
        self.open = None;
        self.complete_length = self.length;

        while let Some((time, LeaseLookup { id, ttl, revision })) = self.held.first().copied() {
            let lookup = MessageWriter::default()
                .with_number(1, id.cast_unsigned())
                .with_number(2, ttl.max(0).cast_unsigned())
                .with_number(3, revision.cast_unsigned());
            self.write_whole_record(&start_record(time).with_bytes(LEASE_FIELD, &lookup.into_bytes()).into_bytes())?;
            self.held.remove(0);
        }
        Ok(())
    }

    /// Adds the result of a lease lookup. If a revision is open, the result is written after that revision.
    ///
    /// # Errors
    /// The output cannot be written.
    pub fn write_lease(&mut self, time: UtcTimestamp, lookup: LeaseLookup) -> io::Result<()> {
        self.held.push((time, lookup));
        if self.open.is_some() { Ok(()) } else { self.end_revision() }
    }

    /// Records that the cluster had no further events up to this time. Does nothing while a revision is open.
    ///
    /// # Errors
    /// The output cannot be written.
    pub fn write_mark(&mut self, time: UtcTimestamp) -> io::Result<()> {
        if self.open.is_some() { Ok(()) } else { self.write_whole_record(&start_record(time).into_bytes()) }
    }

    /// Returns the number of bytes written up to the end of the last complete revision, lease lookup or time mark.
    pub fn complete_length(&self) -> u64 {
        self.complete_length
    }

    /// Discards the unfinished revision, and returns [`ChangeWriter::complete_length`]. The caller truncates the output
    /// to that length.
    pub fn abandon_revision(&mut self) -> u64 {
        self.open = None;
        self.length = self.complete_length;
        self.complete_length
    }

    pub fn get_mut(&mut self) -> &mut W {
        &mut self.to
    }

    /// Returns the output. It lacks the end of an unfinished revision.
    pub fn into_inner(self) -> W {
        self.to
    }

    fn write_events(&mut self, is_fragment: bool) -> io::Result<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        let mut head = start_record(open.time).with_number(REVISION_FIELD, open.revision.cast_unsigned());
        if is_fragment {
            head = head.with_number(FRAGMENT_FIELD, 1);
        }
        if open.earlier_events != 0 {
            head = head.with_number(EARLIER_EVENTS_FIELD, open.earlier_events);
        }

        open.earlier_events += std::mem::take(&mut open.events);
        let fields = std::mem::take(&mut open.fields);
        self.write_record(&head.into_bytes(), &fields)
    }

    fn write_whole_record(&mut self, fields: &[u8]) -> io::Result<()> {
        self.write_record(fields, &[])?;
        self.complete_length = self.length;
        Ok(())
    }

    fn write_record(&mut self, head: &[u8], events: &[u8]) -> io::Result<()> {
        let checksum = crc32c::crc32c_append(crc32c::crc32c(head), events).to_le_bytes();
        let record = [head, events, &[CHECKSUM_TAG], &checksum].concat();
        let bytes = MessageWriter::default().with_bytes(1, &record).into_bytes();

        self.to.write_all(&bytes)?;
        self.length += bytes.len() as u64;
        Ok(())
    }
}

fn start_record(time: UtcTimestamp) -> MessageWriter {
    MessageWriter::default().with_number(TIME_FIELD, time.0.cast_unsigned())
}
