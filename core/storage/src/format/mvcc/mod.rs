//! Rows of the bucket `key`. Each change of a key is a row, in the order of revisions.
//!
//! In reading order: one row ([`RowKey`]), all rows ([`for_each_row`]), the range of revisions ([`StoreRevisionRange`]), facts about each key in
//! bounded memory ([`BoundedKeyMap`]), and the number of existing keys ([`existing_keys`]).

mod bounded_key_map;
pub mod existing_keys;
mod fingerprint_set;
mod fingerprint_table;
mod revision_range;
mod row;
mod rows;

pub use bounded_key_map::BoundedKeyMap;
pub use fingerprint_set::FingerprintSet;
pub use revision_range::{RevisionGaps, StoreRevisionRange};
pub use row::{MvccRevision, RowError, RowKey, StoredKeyValue};
pub use rows::for_each_row;
pub(in crate::format) use rows::{KeyStore, StoreRow, StoreRows};

/// Name of the bucket.
pub const KEY_BUCKET: &[u8] = b"key";
