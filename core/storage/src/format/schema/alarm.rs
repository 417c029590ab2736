//! The bucket `alarm`. The key is a message, and the value is empty.
//!
//! | field | type | |
//! | ----- | ---- | --- |
//! | 1 | uint64 | member |
//! | 2 | enum | 0 none, 1 NOSPACE, 2 CORRUPT |
//!
//! Source: etcd's `api/etcdserverpb/rpc.proto`, `AlarmMember`.

use super::record_error::{RecordError, message_error};
use crate::format::proto::{ProtobufError, read_fields};
use crate::id::MemberId;

crate::choice! {
    /// Kind of an alarm.
    pub enum AlarmKind {
        /// The database exceeds its space quota. Only reads, deletions and compaction are allowed.
        NoSpace = "nospace",
        /// The member's data differs from that of the others.
        Corrupt = "corrupt",
        /// Unknown kind of alarm.
        Unknown = "unknown",
    }
}

/// Active alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Alarm {
    /// Affected member; 0 if unknown.
    pub member_id: MemberId,
    /// Kind of the alarm.
    pub kind: AlarmKind,
}

/// Decodes a row of the bucket.
///
/// # Errors
/// The row is not an alarm.
pub fn parse_alarm(key: &[u8]) -> Result<Alarm, RecordError> {
    let (mut member, mut kind) = (0, 0);
    let mut fields_of = || -> Result<(), ProtobufError> {
        for field in read_fields(key) {
            let field = field?;
            match field.number {
                1 => member = field.as_u64()?,
                2 => kind = field.as_u64()?,
                _ => {}
            }
        }
        Ok(())
    };
    fields_of().map_err(message_error("the alarm"))?;
    let kind = match kind {
        1 => AlarmKind::NoSpace,
        2 => AlarmKind::Corrupt,
        found => return Err(RecordError::Unknown { what: "the alarm type", found }),
    };
    Ok(Alarm { member_id: MemberId(member), kind })
}
