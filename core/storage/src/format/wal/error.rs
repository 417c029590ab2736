//! Errors in a WAL.

use crate::error::ErrorInfo;
use crate::format::proto::ProtobufError;
use crate::format::schema;

/// An error in a WAL.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[non_exhaustive]
#[info(code = "log_damaged")]
pub enum WalError {
    #[error("the folder has no WAL files")]
    #[info(code = "no_log")]
    #[help("pass the data dir of a member, or its WAL dir")]
    NoSegments,
    #[error("WAL file {wanted} is missing; the next one is {found}")]
    #[info(code = "log_incomplete")]
    MissingSegment { wanted: u64, found: u64 },
    /// The last record is incomplete, because its member stopped while writing it. etcd repairs this at its next start.
    #[error("the last record is incomplete")]
    #[info(code = "log_torn")]
    Torn,
    #[error("a record of {length} bytes begins where only {left} bytes are left")]
    Length { length: u64, left: u64 },
    #[error("a record has {length} bytes; at most {most} can be read")]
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
    #[error("{what} has the unknown type {found}")]
    Kind { what: &'static str, found: u64 },
    #[error("the file belongs to another member than the files before it")]
    #[info(code = "log_of_another_member")]
    MemberMismatch,
    #[error("entries are missing: entry {found} follows entry {last}")]
    #[info(code = "log_incomplete")]
    MissingEntries { last: u64, found: u64 },
}

pub(super) fn decode_error(what: &'static str) -> impl Fn(ProtobufError) -> WalError {
    move |source| WalError::Message { what, source }
}
