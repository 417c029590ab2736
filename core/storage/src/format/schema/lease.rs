//! The bucket `lease`. The key is the lease ID, 8 bytes big-endian. The value is a message.
//!
//! | field | type | |
//! | ----- | ---- | --- |
//! | 1 | int64 | id |
//! | 2 | int64 | granted TTL in seconds |
//! | 3 | int64 | remaining TTL at the last checkpoint, in seconds; 0 for the full TTL |
//!
//! The expiry time is not stored. A new leader counts it from the start of its leadership. Source: etcd's
//! `server/lease/leasepb/lease.proto`.

use super::record_error::{RecordError, message_error, parse_u64};
use crate::format::proto::{ProtobufError, read_fields};
use crate::id::LeaseId;

/// A lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseRecord {
    /// Lease ID.
    pub id: LeaseId,
    /// Granted TTL in seconds.
    pub ttl: i64,
    /// Remaining TTL at the last checkpoint, in seconds. 0 for the full TTL.
    pub remaining: i64,
}

impl LeaseRecord {
    /// Name of the bucket.
    pub const BUCKET: &[u8] = b"lease";

    /// Decodes a row of the bucket.
    ///
    /// # Errors
    /// The row is damaged, or its value belongs to another lease.
    pub fn parse(key: &[u8], value: &[u8]) -> Result<Self, RecordError> {
        let id = LeaseId(parse_u64("the lease ID", key)?);
        let (mut found, mut ttl, mut remaining) = (0, 0, 0);
        let mut read = || -> Result<(), ProtobufError> {
            for field in read_fields(value) {
                let field = field?;
                match field.number {
                    1 => found = field.as_u64()?,
                    2 => ttl = field.as_i64()?,
                    3 => remaining = field.as_i64()?,
                    _ => {}
                }
            }
            Ok(())
        };
        read().map_err(message_error("the lease"))?;
        if found != id.0 {
            return Err(RecordError::Mismatch { key: id.to_string(), found: LeaseId(found).to_string() });
        }
        Ok(LeaseRecord { id, ttl, remaining })
    }
}
