//! One WAL record in its frame.
//!
//! | offset | bytes | field |
//! | ------ | ----- | --- |
//! | 0 | 7 | length of the record, little-endian |
//! | 7 | 1 | 0x80 and the number of padding bytes up to a multiple of 8, or 0 for none |
//! | 8 | length | the record |
//! | 8 + length | 0 to 7 | padding |
//!
//! A frame of zeros ends the data of a file, because etcd allocates files in advance.
//!
//! | field of a record | type | |
//! | ----------------- | ---- | --- |
//! | 1 | int64 | type: 1 metadata, 2 entry, 3 hard state, 4 checksum, 5 snapshot |
//! | 2 | uint32 | CRC-32C of the data of all records up to this one |
//! | 3 | bytes | data |
//!
//! Source: etcd's `server/storage/wal/encoder.go`, `decoder.go` and `walpb/record.proto`.

use super::error::{WalError, decode_error};
use crate::format::proto::{ProtobufError, read_fields};

/// The length of a frame, which precedes its record.
pub(crate) const FRAME_SIZE: usize = 8;
/// The bits of a frame that hold the length.
const LENGTH_BITS: u64 = (1 << 56) - 1;
/// The longest record that is read. etcd warns of requests above 10 MiB.
pub(super) const MAX_RECORD_SIZE: u64 = 64 << 20;
/// The bytes that a disk writes at once. An incomplete record has a sector of zeros.
const SECTOR_SIZE: u64 = 512;

/// The length of a record, and of its padding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordFrame {
    pub(super) length: u64,
    pub(super) padding: u64,
}

impl RecordFrame {
    /// Decodes a frame. `None` is the end of the data.
    pub(super) fn read(bytes: [u8; FRAME_SIZE]) -> Option<Self> {
        let field = u64::from_le_bytes(bytes);
        let padding = if field >> 63 == 1 { field >> 56 & 0x7 } else { 0 };
        (field != 0).then_some(RecordFrame { length: field & LENGTH_BITS, padding })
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
        let mut raw = RawRecord { kind: 0, crc: 0, data: &[] };
        let mut read = || -> Result<(), ProtobufError> {
            for field in read_fields(record) {
                let field = field?;
                match field.number {
                    1 => raw.kind = field.as_u64()?,
                    2 => raw.crc = u32::try_from(field.as_u64()?).map_err(|_| ProtobufError::TooLong)?,
                    3 => raw.data = field.as_bytes()?,
                    _ => {}
                }
            }
            Ok(())
        };
        read().map_err(decode_error("the record")).map(|()| raw)
    }
}

/// Returns whether a record at this offset has a sector of zeros, and so was not written completely.
pub(super) fn has_zero_sector(record: &[u8], offset: u64) -> bool {
    let first = usize::try_from(SECTOR_SIZE - offset % SECTOR_SIZE).unwrap_or(0).min(record.len());
    let (head, rest) = record.split_at(first);
    let sector = usize::try_from(SECTOR_SIZE).unwrap_or(usize::MAX);
    std::iter::once(head).chain(rest.chunks(sector)).any(|part| part.iter().all(|byte| *byte == 0))
}
