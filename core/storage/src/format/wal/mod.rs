//! The WAL (write-ahead log) of a member: its raft entries, in files of about 64 MB.
//!
//! In reading order: the files ([`WalSegment`]), one record in its frame (`frame`), the content of records ([`RecordContent`]),
//! all records in order ([`WalReader`]), the summary of a WAL ([`WalSummary`]), and a new WAL ([`WalWriter`]).

mod error;
pub mod frame;
mod reader;
mod record_content;
mod request;
mod segment;
mod summary;
#[cfg(test)]
pub(crate) mod tests;
mod unapplied;
mod writer;

pub use error::WalError;
pub use reader::{WalReader, WalRecord};
pub use record_content::{
    ConfChange, ConfChangeKind, EntryKind, HardState, RecordContent, WalEntry, WalMetadata, WalSnapshotRecord,
    find_metadata,
};
pub use request::{is_v2_user_request, request_name};
pub use segment::parse_file_name as parse_name;
pub use segment::{WalSegment, list_segments};
pub use summary::{RecordUsage, WalSummary, summarize_wal};
pub use unapplied::{collect_entries, count_unapplied_writes};
pub use writer::WalWriter;
