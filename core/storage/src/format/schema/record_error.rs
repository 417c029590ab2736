//! Errors of etcd's own records, and decoders that several records share.

use std::str::FromStr;

use crate::format::proto::ProtobufError;
use crate::id::MemberId;

/// Error in one of etcd's own records.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The value has the wrong length.
    #[error("{what} has {length} bytes instead of {expected}")]
    Length {
        /// Name of the value.
        what: &'static str,
        /// Length in bytes.
        length: usize,
        /// Expected length in bytes.
        expected: usize,
    },
    /// A protobuf message cannot be decoded.
    #[error("{what} cannot be decoded")]
    Message {
        /// Name of the message.
        what: &'static str,
        /// Cause.
        #[source]
        source: ProtobufError,
    },
    /// JSON cannot be decoded.
    #[error("{what} cannot be decoded")]
    Json {
        /// Name of the value.
        what: &'static str,
        /// Cause.
        #[source]
        source: serde_json::Error,
    },
    /// Text is not UTF-8.
    #[error("{what} is not UTF-8 text")]
    Text {
        /// Name of the value.
        what: &'static str,
    },
    /// The value is not a revision.
    #[error("{what} is not a revision")]
    Revision {
        /// Name of the value.
        what: &'static str,
    },
    /// The key is not a member ID.
    #[error("the key {0:?} is not a member ID")]
    MemberKey(String),
    /// Key and value identify different things.
    #[error("the record of {key} contains {found}")]
    Mismatch {
        /// Name or ID in the key.
        key: String,
        /// Name or ID in the value.
        found: String,
    },
    /// The number has no meaning.
    #[error("{what} has the unknown value {found}")]
    Unknown {
        /// Name of the value.
        what: &'static str,
        /// Number.
        found: u64,
    },
    /// The records exceed the size limit.
    #[error("members, users, roles and alarms take more than {0} bytes")]
    TooMany(usize),
}

impl RecordError {
    pub(in crate::format) fn code(&self) -> &'static str {
        match self {
            RecordError::TooMany(_) => "too_large",
            _ => "record_damaged",
        }
    }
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
