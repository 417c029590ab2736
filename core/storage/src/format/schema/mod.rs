//! etcd's own records: every bucket except `key`. Most are small, and are read as a whole into [`ClusterRecords`]. There can be many
//! leases, so they are read one by one.
//!
//! | bucket | key | value | in |
//! | ------ | --- | --- | --- |
//! | `meta` | `consistent_index`, `term`, `confState`, … | | [`AppliedState`] |
//! | `cluster` | `clusterVersion`, `downgrade` | text, JSON | [`ClusterRecords`] |
//! | `members` | member ID in hex, without leading zeros | JSON | [`Member`](crate::member::Member) |
//! | `members_removed` | member ID in hex | `removed` | [`ClusterRecords`] |
//! | `alarm` | a message | empty | [`Alarm`] |
//! | `auth`, `authUsers`, `authRoles` | | | [`UserRecord`], [`RoleRecord`] |
//! | `lease` | lease ID, 8 bytes big-endian | a message | [`LeaseRecord`] |
//!
//! A missing bucket counts as an empty one. Unknown keys are ignored, since a newer etcd may have written them. Source: etcd's
//! `server/storage/schema`.

mod alarm;
mod applied;
mod auth;
mod lease;
mod member;
mod record_error;
mod records;
#[cfg(test)]
mod tests;

pub use alarm::{Alarm, AlarmKind, parse_alarm as read_alarm};
pub use applied::{AppliedState, ConfState};
pub use auth::{KeyAccess, PermissionRecord, RoleRecord, UserRecord, read_password_hash};
pub use lease::LeaseRecord;
pub(crate) use member::{decode_member, encode_member};
pub use record_error::RecordError;
pub use records::{ClusterRecords, DowngradeInfo, MAX_RECORD_BYTES};
