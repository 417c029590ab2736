//! Writes the beginning of a WAL file like etcd. The rest of the file is zeros.

use super::frame::RecordFrame;
use super::record_content::RecordContent;
use crate::format::proto::MessageWriter;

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
        let record = MessageWriter::default().with_number(1, kind).with_number(2, u64::from(self.crc));
        let record = data.map_or_else(|| record.clone(), |data| record.clone().with_bytes(3, data)).into_bytes();
        self.bytes.extend(RecordFrame::for_record(record.len()).to_bytes());
        self.bytes.extend(record);
        self.bytes.resize(self.bytes.len().next_multiple_of(super::frame::FRAME_SIZE), 0);
    }

    /// Returns the records so far, and continues with the next file.
    pub fn take_bytes(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }
}
