//! Errors in a WAL.

use crate::format::proto::ProtobufError;
use crate::format::schema;

/// An error in a WAL.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WalError {
    /// The folder has no WAL files.
    #[error("the folder has no WAL files")]
    NoSegments,
    /// A WAL file is missing.
    #[error("WAL file {wanted} is missing; the next one is {found}")]
    MissingSegment {
        /// The sequence number that is expected.
        wanted: u64,
        /// The sequence number of the next file.
        found: u64,
    },
    /// The last record is incomplete, because its member stopped while writing it. etcd repairs this at its next start.
    #[error("the last record is incomplete")]
    Torn,
    /// The length of a record is impossible.
    #[error("a record of {length} bytes begins where only {left} bytes are left")]
    Length {
        /// The length according to the record.
        length: u64,
        /// The remaining bytes of the file.
        left: u64,
    },
    /// A record is longer than any that etcd writes.
    #[error("a record has {length} bytes; at most {most} can be read")]
    TooLong {
        /// The length of the record.
        length: u64,
        /// The size limit.
        most: u64,
    },
    /// A file has no valid head.
    #[error("the file does not begin with a checksum and the metadata of its member")]
    InvalidHead,
    /// The chain of checksums is broken.
    #[error("the checksum is {found:08x}, but should be {expected:08x}")]
    Checksum {
        /// The checksum in the record.
        expected: u32,
        /// The checksum of the data up to here.
        found: u32,
    },
    /// A record or its content is not a valid protobuf message.
    #[error("{what} cannot be decoded")]
    Message {
        /// The name of the message.
        what: &'static str,
        /// The error of the decoder.
        #[source]
        source: ProtobufError,
    },
    /// The member in a membership change is invalid.
    #[error("the member in a membership change cannot be decoded")]
    Member(#[source] schema::RecordError),
    /// The type of a record, entry or membership change is unknown.
    #[error("{what} has the unknown type {found}")]
    Kind {
        /// The name of the message.
        what: &'static str,
        /// The type.
        found: u64,
    },
    /// The files belong to different members.
    #[error("the file belongs to another member than the files before it")]
    MemberMismatch,
    /// An entry does not follow the previous one.
    #[error("entries are missing: entry {found} follows entry {last}")]
    MissingEntries {
        /// The index of the previous entry.
        last: u64,
        /// The index of the entry.
        found: u64,
    },
}

impl WalError {
    pub(in crate::format) fn code(&self) -> &'static str {
        match self {
            WalError::NoSegments => "no_log",
            WalError::MissingSegment { .. } | WalError::MissingEntries { .. } => "log_incomplete",
            WalError::Torn => "log_torn",
            WalError::MemberMismatch => "log_of_another_member",
            _ => "log_damaged",
        }
    }
}

pub(super) fn decode_error(what: &'static str) -> impl Fn(ProtobufError) -> WalError {
    move |source| WalError::Message { what, source }
}
