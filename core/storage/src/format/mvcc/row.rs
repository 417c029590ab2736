//! One row of the store, which is one change of one key.
//!
//! | offset in key | bytes | field |
//! | ------------- | ----- | --- |
//! | 0  | 8 | main revision, big-endian: the transaction |
//! | 8  | 1 | `_` |
//! | 9  | 8 | sub-revision, big-endian: the change within it |
//! | 17 | 1 | `t` for a tombstone; other keys end before it |
//!
//! | field of value | type | |
//! | -------------- | ---- | --- |
//! | 1 | bytes | the user's key |
//! | 2 | int64 | revision that created the key |
//! | 3 | int64 | revision of this change |
//! | 4 | int64 | how often the key was put since it was created |
//! | 5 | bytes | the user's value |
//! | 6 | int64 | lease, or 0 |
//!
//! The order of bytes is the order of revisions. The value of a tombstone has only field 1. A row that `--bump-revision` created has an
//! empty value. Source: etcd's `server/storage/mvcc/revision.go` and `api/mvccpb/kv.proto`.

use crate::error::ErrorInfo;
use crate::format::proto::{ProtobufError, read_fields};
use crate::format::storage_error::SALVAGE_HELP;

const MAIN_REVISION: std::ops::Range<usize> = 0..8;
const SEPARATOR_AT: usize = 8;
const SUB_REVISION: std::ops::Range<usize> = 9..17;
const TOMBSTONE_AT: usize = 17;
const PUT_LENGTH: usize = 17;
const TOMBSTONE_LENGTH: usize = 18;

/// Error in a row of the store, or in the requested revision.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
#[non_exhaustive]
#[info(code = "row_damaged")]
#[help("{}", SALVAGE_HELP)]
pub enum RowError {
    #[error("the row key is not a revision: {0}")]
    Key(String),
    #[error("the revision {0} is negative")]
    Negative(MvccRevision),
    #[error("the value of revision {rev} cannot be decoded")]
    Value {
        rev: MvccRevision,
        #[source]
        source: ProtobufError,
    },
    #[error("the row of revision {rev} has the value of revision {found}")]
    OtherRevision { rev: MvccRevision, found: i64 },
    #[error("the value of revision {rev} has the invalid create revision {created}")]
    CreateRevision { rev: MvccRevision, created: i64 },
    #[error("the value of revision {rev} has version {version}, which does not fit its create revision {created}")]
    Version { rev: MvccRevision, version: i64, created: i64 },
    #[error("the tombstone of revision {0} contains more than the key")]
    Tombstone(MvccRevision),
    #[error("revision {asked} has been compacted; the oldest available revision is {compacted}")]
    #[info(code = "compacted")]
    #[help("use a newer revision, or omit it to use the newest one")]
    Compacted { asked: i64, compacted: i64 },
    #[error("revision {asked} is a future revision; the newest revision is {newest}")]
    #[info(code = "future_revision")]
    #[help("`snapshot status` shows the newest revision; omit the revision to use that one")]
    FutureRevision { asked: i64, newest: i64 },
    #[error(
        "{missing} of the revisions from {} to {last} are missing, although they were not compacted",
        above + 1
    )]
    #[info(code = "revisions_missing")]
    #[help(
        if *has_sha256,
        "the member that sent the snapshot lacks them too, which is normal after a migration from etcd 2 until the first \
         compaction; otherwise, compare the members with `hash`"
    )]
    #[help(
        "use another backup, and create backups with `snapshot save`, because a copy of a live database can be incomplete; \
         `keys --db FILE --skip-hash-check` reads what is left in this one"
    )]
    MissingRevisions { missing: i64, above: i64, last: i64, has_sha256: bool },
    #[error(
        "at least {missing} keys are missing: free pages show that they existed at the compacted revision {compacted}"
    )]
    #[info(code = "keys_missing")]
    #[help(
        "use another backup, and create backups with `snapshot save`, because a copy of a live database can be incomplete; \
         `keys --db FILE --skip-hash-check` reads what is left in this one"
    )]
    MissingKeys { missing: usize, compacted: i64 },
    #[error("the file has keys but no bucket `meta`: the copy is incomplete, and most keys may be missing")]
    #[info(code = "keys_missing")]
    #[help(
        "use another backup, and create backups with `snapshot save`, because a copy of a live database can be incomplete; \
         `keys --db FILE --skip-hash-check` reads what is left in this one"
    )]
    IncompleteCopy,
}

impl RowError {
    pub(in crate::format) fn is_harmless(&self) -> bool {
        matches!(self, RowError::MissingRevisions { has_sha256: true, .. })
    }
}

/// A main revision (the transaction) with a sub-revision (the change within it).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct MvccRevision {
    /// Main revision.
    pub main: i64,
    /// Sub-revision.
    pub sub: i64,
}

impl std::fmt::Display for MvccRevision {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.sub == 0 { self.main.fmt(f) } else { write!(f, "{}.{}", self.main, self.sub) }
    }
}

impl MvccRevision {
    /// Returns the row key of a put at this revision.
    pub fn to_row_key(self) -> Vec<u8> {
        [&self.main.to_be_bytes()[..], b"_", &self.sub.to_be_bytes()].concat()
    }
}

/// Key of a row, which identifies the change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RowKey {
    /// Revision of the change.
    pub rev: MvccRevision,
    /// True if the change deletes the key.
    pub is_tombstone: bool,
}

impl RowKey {
    /// Decodes the key of a row.
    ///
    /// # Errors
    /// The key is not a revision.
    pub fn parse(key: &[u8]) -> Result<Self, RowError> {
        let number = |at: std::ops::Range<usize>| {
            let bytes = key.get(at).and_then(<[u8]>::first_chunk::<8>);
            bytes.map(|bytes| u64::from_be_bytes(*bytes).cast_signed())
        };
        let mark = key.get(TOMBSTONE_AT);
        let is_tombstone = key.len() == TOMBSTONE_LENGTH && mark == Some(&b't');
        let is_whole = (key.len() == PUT_LENGTH || is_tombstone) && key.get(SEPARATOR_AT) == Some(&b'_');
        let (Some(main), Some(sub), true) = (number(MAIN_REVISION), number(SUB_REVISION), is_whole) else {
            return Err(RowError::Key(crate::format::storage_error::escape_name(key)));
        };
        let rev = MvccRevision { main, sub };
        if main < 0 || sub < 0 { Err(RowError::Negative(rev)) } else { Ok(RowKey { rev, is_tombstone }) }
    }

    /// Decodes the value of this row, and checks that it belongs to it.
    ///
    /// # Errors
    /// The value is damaged, or it belongs to another row.
    pub fn parse_value<'v>(&self, value: &'v [u8]) -> Result<StoredKeyValue<'v>, RowError> {
        let rev = self.rev;
        let pair = StoredKeyValue::parse(value).map_err(|source| RowError::Value { rev, source })?;
        // `--bump-revision` creates such a row.
        if value.is_empty() && !self.is_tombstone {
            return Ok(pair);
        }
        if self.is_tombstone {
            let alone = StoredKeyValue { key: pair.key, ..StoredKeyValue::default() };
            return if pair == alone { Ok(pair) } else { Err(RowError::Tombstone(rev)) };
        }
        let StoredKeyValue { created, modified, version, .. } = pair;
        if modified != rev.main {
            return Err(RowError::OtherRevision { rev, found: modified });
        }
        if !(1..=modified).contains(&created) {
            return Err(RowError::CreateRevision { rev, created });
        }
        // A transaction puts a key at most once, so a key has at most as many versions as revisions since its creation. Keys that were
        // migrated from etcd 2 began with version 1, however often they had been changed.
        if !(1..=modified - created + 1).contains(&version) {
            return Err(RowError::Version { rev, version, created });
        }
        Ok(pair)
    }
}

/// Value of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoredKeyValue<'v> {
    /// Key.
    pub key: &'v [u8],
    /// Create revision of the key.
    pub created: i64,
    /// Revision of this change.
    pub modified: i64,
    /// Version: the number of puts since the key was created.
    pub version: i64,
    /// Value.
    pub value: &'v [u8],
    /// ID of the attached lease, or 0.
    pub lease: i64,
}

impl<'v> StoredKeyValue<'v> {
    /// Decodes the value of a row. Unknown fields are ignored, as in etcd.
    ///
    /// # Errors
    /// The value is not a protobuf message.
    pub fn parse(value: &'v [u8]) -> Result<Self, ProtobufError> {
        let mut pair = StoredKeyValue::default();
        for field in read_fields(value) {
            let field = field?;
            match field.number {
                1 => pair.key = field.as_bytes()?,
                2 => pair.created = field.as_i64()?,
                3 => pair.modified = field.as_i64()?,
                4 => pair.version = field.as_i64()?,
                5 => pair.value = field.as_bytes()?,
                6 => pair.lease = field.as_i64()?,
                _ => {}
            }
        }
        Ok(pair)
    }

    /// Returns the length of the message that etcd writes for it.
    pub fn encoded_length(&self) -> u64 {
        let number = |number: i64| if number == 0 { 0 } else { 1 + varint_length(number.cast_unsigned()) };
        let text = |text: &[u8]| match text.len() as u64 {
            0 => 0,
            length => 1 + varint_length(length) + length,
        };
        let numbers = number(self.created) + number(self.modified) + number(self.version) + number(self.lease);
        text(self.key) + text(self.value) + numbers
    }
}

/// Returns the length of a number as a varint, with seven bits in each byte.
fn varint_length(number: u64) -> u64 {
    u64::from((u64::BITS - (number | 1).leading_zeros()).div_ceil(7))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::*;
    use rstest::rstest;

    #[test]
    fn revision_is_parsed() {
        let key = b"\0\0\0\0\0\0\0\x4d_\0\0\0\0\0\0\0\0";
        let rev = MvccRevision { main: 77, sub: 0 };
        assert_eq!(RowKey::parse(key), Ok(RowKey { rev, is_tombstone: false }));
        assert_eq!(rev.to_row_key(), key);
        assert_eq!(RowKey::parse(&row_key(77, 0, true)), Ok(RowKey { rev, is_tombstone: true }));
        assert_eq!([rev, MvccRevision { main: 7, sub: 2 }].map(|rev| rev.to_string()), ["77", "7.2"]);
    }

    #[rstest]
    #[case(b"")]
    #[case(b"\0\0\0\0\0\0\0\x4d_\0\0\0\0\0\0\0")]
    #[case(b"\0\0\0\0\0\0\0\x4d-\0\0\0\0\0\0\0\0")]
    #[case(b"\0\0\0\0\0\0\0\x4d_\0\0\0\0\0\0\0\0u")]
    #[case(b"\0\0\0\0\0\0\0\x4d_\0\0\0\0\0\0\0\0tt")]
    #[case(b"\xff\0\0\0\0\0\0\x4d_\0\0\0\0\0\0\0\0")]
    #[case(b"\0\0\0\0\0\0\0\x4d_\xff\0\0\0\0\0\0\0")]
    fn invalid_row_keys_are_refused(#[case] key: &[u8]) {
        assert!(RowKey::parse(key).is_err());
    }

    #[test]
    fn encoded_length_is_that_of_the_message() {
        for pair in [GOOD, StoredKeyValue::default(), StoredKeyValue { lease: 0, value: b"", ..GOOD }] {
            let written = if pair.key.is_empty() { Vec::new() } else { row_value(&pair) };
            assert_eq!(pair.encoded_length(), written.len() as u64, "{pair:?}");
        }
        assert_eq!([0, 127, 128, 1 << 14, u64::MAX].map(varint_length), [1, 1, 2, 3, 10]);
    }

    const GOOD: StoredKeyValue<'_> =
        StoredKeyValue { key: b"a", created: 5, modified: 7, version: 2, value: b"v", lease: 9 };

    #[test]
    fn value_is_parsed_and_belongs_to_its_row() {
        let change = RowKey { rev: MvccRevision { main: 7, sub: 0 }, is_tombstone: false };
        assert_eq!(change.parse_value(&row_value(&GOOD)), Ok(GOOD));
        assert_eq!(change.parse_value(b""), Ok(StoredKeyValue::default()));
        let deleted = RowKey { is_tombstone: true, ..change };
        assert_eq!(deleted.parse_value(b"\x0a\x01a"), Ok(StoredKeyValue { key: b"a", ..StoredKeyValue::default() }));
        let (rev, created, found) = (change.rev, 8, 8);
        let wrong = [
            (StoredKeyValue { modified: 8, ..GOOD }, RowError::OtherRevision { rev, found }),
            (StoredKeyValue { created, ..GOOD }, RowError::CreateRevision { rev, created }),
            (StoredKeyValue { created: 0, ..GOOD }, RowError::CreateRevision { rev, created: 0 }),
            (StoredKeyValue { version: 0, ..GOOD }, RowError::Version { rev, version: 0, created: 5 }),
            (StoredKeyValue { version: 4, ..GOOD }, RowError::Version { rev, version: 4, created: 5 }),
        ];
        for (pair, flaw) in wrong {
            assert_eq!(change.parse_value(&row_value(&pair)), Err(flaw));
        }
        let from_etcd_2 = StoredKeyValue { version: 1, ..GOOD };
        assert_eq!(change.parse_value(&row_value(&from_etcd_2)), Ok(from_etcd_2));
        assert_eq!(deleted.parse_value(&row_value(&GOOD)), Err(RowError::Tombstone(rev)));
        assert_eq!(change.parse_value(b"\x0a\x05a"), Err(RowError::Value { rev, source: ProtobufError::Truncated }));
    }
}
