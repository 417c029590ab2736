//! Errors of etcd's own records, and decoders that several records share.

use std::str::FromStr;

use crate::error::ErrorInfo;
use crate::format::proto::ProtobufError;
use crate::format::storage_error::SALVAGE_HELP;
use crate::id::MemberId;

/// Error in one of etcd's own records.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[non_exhaustive]
#[info(code = "record_damaged")]
#[help("{}", SALVAGE_HELP)]
pub enum RecordError {
    #[error("{what} has {length} bytes instead of {expected}")]
    Length { what: &'static str, length: usize, expected: usize },
    #[error("{what} cannot be decoded")]
    Message {
        what: &'static str,
        #[source]
        source: ProtobufError,
    },
    #[error("{what} cannot be decoded")]
    Json {
        what: &'static str,
        #[source]
        source: serde_json::Error,
    },
    #[error("{what} is not UTF-8 text")]
    Text { what: &'static str },
    #[error("{what} is not a revision")]
    Revision { what: &'static str },
    #[error("the key {0:?} is not a member ID")]
    MemberKey(String),
    #[error("the record of {key} contains {found}")]
    Mismatch { key: String, found: String },
    #[error("{what} has the unknown value {found}")]
    Unknown { what: &'static str, found: u64 },
    #[error("members, users, roles and alarms take more than {0} bytes")]
    #[info(code = "too_large")]
    TooMany(usize),
}

pub(super) fn parse_u64(what: &'static str, bytes: &[u8]) -> Result<u64, RecordError> {
    let length = |_| RecordError::Length { what, length: bytes.len(), expected: 8 };
    Ok(u64::from_be_bytes(bytes.try_into().map_err(length)?))
}

pub(super) fn parse_text(what: &'static str, bytes: &[u8]) -> Result<String, RecordError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| RecordError::Text { what })
}

pub(super) fn parse_json<T: serde::de::DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, RecordError> {
    serde_json::from_slice(bytes).map_err(|source| RecordError::Json { what, source })
}

pub(super) fn message_error(what: &'static str) -> impl Fn(ProtobufError) -> RecordError {
    move |source| RecordError::Message { what, source }
}

/// Decodes a key of `members` or `members_removed`.
pub(super) fn parse_member_key(key: &[u8]) -> Result<MemberId, RecordError> {
    let id = std::str::from_utf8(key).ok().and_then(|text| MemberId::from_str(text).ok());
    id.ok_or_else(|| RecordError::MemberKey(crate::format::storage_error::escape_name(key)))
}
