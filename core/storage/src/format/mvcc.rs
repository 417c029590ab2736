//! Rows of the bucket `key`. Each change of a key is a row, in the order of revisions.
//!
//! In reading order: one row ([`RowKey`]), all rows ([`for_each_row`]), the range of revisions
//! ([`StoreRevisionRange`]), and data about each key (`KeyMap`).

mod key_map;

use super::bolt::{BoltBucket, BoltFile, BoltRow, PageSet, TreeWalk};
use super::check::check_no_missing_keys;
use super::proto::{ProtobufError, read_fields};
use super::read_ahead::ReadGate;
use super::snapshot_stats::read_compactions;
use super::storage_error::{Result, SALVAGE_HELP, StorageError, escape_name};
use crate::error::ErrorInfo;

pub(super) use key_map::KeyMap;

/// Name of the bucket.
pub const KEY_BUCKET: &[u8] = b"key";

// One row of the store, which is one change of one key.
//
// | offset in key | bytes | field |
// | ------------- | ----- | --- |
// | 0  | 8 | main revision, big-endian: the transaction |
// | 8  | 1 | `_` |
// | 9  | 8 | sub-revision, big-endian: the change within it |
// | 17 | 1 | `t` for a tombstone; other keys end before it |
//
// | field of value | type | |
// | -------------- | ---- | --- |
// | 1 | bytes | the user's key |
// | 2 | int64 | revision that created the key |
// | 3 | int64 | revision of this change |
// | 4 | int64 | how often the key was put since it was created |
// | 5 | bytes | the user's value |
// | 6 | int64 | lease, or 0 |
//
// The order of bytes is the order of revisions. The value of a tombstone has only field 1. A row that `--bump-revision`
// created has an empty value. Source: etcd's `server/storage/mvcc/revision.go` and `api/mvccpb/kv.proto`.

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
    #[error("the row of revision {rev} contains the value of revision {found}")]
    OtherRevision { rev: MvccRevision, found: i64 },
    #[error("the value of revision {rev} has an invalid create revision: {created}")]
    CreateRevision { rev: MvccRevision, created: i64 },
    #[error(
        "the value of revision {rev} has version {version}, which is inconsistent with its create revision {created}"
    )]
    Version { rev: MvccRevision, version: i64, created: i64 },
    #[error("the tombstone of revision {0} contains more than the key")]
    Tombstone(MvccRevision),
    #[error("revision {asked} has been compacted; the oldest available revision is {compacted}")]
    #[info(code = "compacted")]
    #[help("use a newer revision, or omit it to use the newest one")]
    Compacted { asked: i64, compacted: i64 },
    #[error("revision {asked} is a future revision; the newest revision is {newest}")]
    #[info(code = "future_revision")]
    #[help("`snapshot status` shows the newest revision; omit the revision to use the newest")]
    FutureRevision { asked: i64, newest: i64 },
    #[error(
        "{missing} of the revisions from {} to {last} are missing or incomplete, although they were not compacted",
        above + 1
    )]
    #[info(code = "revisions_missing")]
    #[help(
        if *has_sha256,
        "if the checksum is correct, the revisions were already missing on the member that sent the snapshot. That member has lost writes, unless it was migrated from etcd 2 and not compacted since; compare the members with `hash`"
    )]
    #[help(
        "the member has lost writes, or the file is an incomplete copy of a live database. Use another member, or a backup from \
         `snapshot save`; `keys --db FILE --skip-hash-check` reads the remaining keys from this file"
    )]
    MissingRevisions { missing: i64, above: i64, last: i64, has_sha256: bool },
    #[error(
        "at least {missing} keys are missing: they existed at the compacted revision {compacted}, but are now found only in freed database pages"
    )]
    #[info(code = "keys_missing")]
    #[help(
        "use another backup, and create backups with `snapshot save`, because a copy of a live database can be incomplete; \
         `keys --db FILE --skip-hash-check` reads the remaining keys from this file"
    )]
    MissingKeys { missing: usize, compacted: i64 },
    #[error("the file has keys but no `meta` bucket: the copy is incomplete, and most keys may be missing")]
    #[info(code = "keys_missing")]
    #[help(
        "use another backup, and create backups with `snapshot save`, because a copy of a live database can be incomplete; \
         `keys --db FILE --skip-hash-check` reads the remaining keys from this file"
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
    pub main: i64,
    pub sub: i64,
}

impl std::fmt::Display for MvccRevision {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.sub == 0 { self.main.fmt(f) } else { write!(f, "{}.{}", self.main, self.sub) }
    }
}

impl MvccRevision {
    /// Returns the row key of a put at this revision.
    pub(crate) fn to_row_key(self) -> Vec<u8> {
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
        let not_a_revision = || RowError::Key(escape_name(key));
        let is_tombstone = key.len() == TOMBSTONE_LENGTH && key.get(TOMBSTONE_AT) == Some(&b't');
        let has_valid_length = key.len() == PUT_LENGTH || is_tombstone;
        if !has_valid_length || key.get(SEPARATOR_AT) != Some(&b'_') {
            return Err(not_a_revision());
        }

        let main = read_number(key, MAIN_REVISION).ok_or_else(not_a_revision)?;
        let sub = read_number(key, SUB_REVISION).ok_or_else(not_a_revision)?;
        let rev = MvccRevision { main, sub };
        if main < 0 || sub < 0 { Err(RowError::Negative(rev)) } else { Ok(RowKey { rev, is_tombstone }) }
    }

    /// Decodes the value of this row, and checks that it belongs to it.
    ///
    /// # Errors
    /// The value is corrupt, or it belongs to another row.
    pub fn parse_value<'v>(&self, value: &'v [u8]) -> Result<StoredKeyValue<'v>, RowError> {
        let rev = self.rev;
        let pair = StoredKeyValue::parse(value).map_err(|source| RowError::Value { rev, source })?;

        // `--bump-revision` creates such a row.
        if value.is_empty() && !self.is_tombstone {
            return Ok(pair);
        }
        if self.is_tombstone {
            let only_key = StoredKeyValue { key: pair.key, ..StoredKeyValue::default() };
            return if pair == only_key { Ok(pair) } else { Err(RowError::Tombstone(rev)) };
        }

        let StoredKeyValue { created, modified, version, .. } = pair;
        if modified != rev.main {
            return Err(RowError::OtherRevision { rev, found: modified });
        }
        if !(1..=modified).contains(&created) {
            return Err(RowError::CreateRevision { rev, created });
        }
        // A transaction puts a key at most once, so a key has at most as many versions as revisions since its creation.
        // Keys that were migrated from etcd 2 began with version 1, however often they had been changed.
        if !(1..=modified - created + 1).contains(&version) {
            return Err(RowError::Version { rev, version, created });
        }
        Ok(pair)
    }
}

fn read_number(key: &[u8], range: std::ops::Range<usize>) -> Option<i64> {
    Some(i64::from_be_bytes(*key.get(range)?.first_chunk()?))
}

/// Value of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoredKeyValue<'v> {
    pub key: &'v [u8],
    /// Create revision of the key.
    pub created: i64,
    /// Revision of this change.
    pub modified: i64,
    /// Version: the number of puts since the key was created.
    pub version: i64,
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
    pub(crate) fn encoded_length(&self) -> u64 {
        // A field has a tag of one byte, and is omitted if it is zero or empty.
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

/// Bucket `key` with the pages that were already visited.
pub(in crate::format) struct KeyStore<'i> {
    image: &'i BoltFile,
    bucket: Option<BoltBucket>,
    visited: PageSet,
}

impl<'i> KeyStore<'i> {
    /// Opens the store of a file.
    pub(in crate::format) fn open(image: &'i BoltFile) -> Result<Self> {
        Ok(KeyStore { image, bucket: image.find_bucket(KEY_BUCKET)?, visited: PageSet::new(image.active_meta().pages) })
    }

    /// Returns the size of the file's free pages, after all rows were read. etcd stores no freelist, so these are the
    /// pages that no bucket has.
    pub(in crate::format) fn measure_free_space(mut self) -> Result<u64> {
        const META_PAGES: u64 = 2;

        let (buckets, _) = self.image.read_buckets_with(&mut self.visited, None, Err)?;
        for bucket in buckets.iter().filter(|bucket| &*bucket.name != KEY_BUCKET) {
            let mut walk = TreeWalk::new(self.image, bucket, &mut self.visited, None);
            while walk.next_row()?.is_some() {}
        }

        let meta = self.image.active_meta();
        let free_pages = meta.pages.saturating_sub(self.visited.count() + META_PAGES);
        Ok(free_pages.saturating_mul(u64::from(meta.page_size)))
    }

    /// Iterates over the rows in the order of revisions.
    pub(in crate::format) fn iter_rows<'s>(&'s mut self, gate: Option<&'s ReadGate>) -> StoreRows<'s> {
        let walk = self.bucket.as_ref().map(|bucket| TreeWalk::new(self.image, bucket, &mut self.visited, gate));

        // A file with a SHA-256 is an exact copy of its member's database. Callers that need the compactions report an
        // error if they cannot be read.
        let gaps = if self.image.hash_offset().is_none() { read_compactions(self.image).ok() } else { None };
        let is_first = gate.is_some() && gaps.is_some();
        StoreRows { image: self.image, walk, is_first, is_empty: true, gaps: gaps.map(RevisionGaps::after_compaction) }
    }
}

/// Iterator over the rows of the store.
pub(in crate::format) struct StoreRows<'s> {
    image: &'s BoltFile,
    walk: Option<TreeWalk<'s>>,
    gaps: Option<RevisionGaps>,
    /// True if this is the first, sequential read.
    is_first: bool,
    /// True if no row was read yet.
    is_empty: bool,
}

impl StoreRows<'_> {
    /// Returns the next row. Only its revision is decoded.
    pub(in crate::format) fn next_row(&mut self) -> Result<Option<StoreRow<'_>>> {
        let image = self.image;
        let Some(walk) = &mut self.walk else {
            image.check_nothing_skipped()?;
            return Ok(None);
        };

        // Missing keys are looked for once, when all pages of the tree are known.
        if self.is_first && walk.is_at_end() {
            self.is_first = false;
            if let Some(gaps) = self.gaps
                && let Err(problem) = check_no_missing_keys(image, walk.visited_pages(), gaps)
            {
                image.read_control().skip_or_fail(problem)?;
            }
        }

        let checks_values = image.read_control().skips_corruption();
        let check =
            |row: &BoltRow<'_>| if checks_values { StoreRow::parse(image, *row)?.check_value() } else { Ok(()) };
        let Some(stored) = walk.next_valid_row(check)? else {
            if self.is_empty {
                image.check_nothing_skipped()?;
            }
            self.is_empty = false;
            return Ok(None);
        };
        let row = StoreRow::parse(image, stored)?;
        self.is_empty = false;

        if let Some(gaps) = &mut self.gaps {
            gaps.add_row(row.change.rev);
            if let Err(problem) = gaps.check_none_missing(image) {
                image.read_control().skip_or_fail(problem)?;
                self.gaps = None;
            }
        }
        Ok(Some(row))
    }
}

#[derive(Clone, Copy)]
pub(in crate::format) struct StoreRow<'r> {
    image: &'r BoltFile,
    pub(in crate::format) row: BoltRow<'r>,
    pub(in crate::format) change: RowKey,
}

impl<'r> StoreRow<'r> {
    fn parse(image: &'r BoltFile, row: BoltRow<'r>) -> Result<Self> {
        let change =
            RowKey::parse(row.key).map_err(|cause| StorageError::new(image.row_location(KEY_BUCKET, &row), cause))?;
        Ok(StoreRow { image, row, change })
    }

    /// Decodes its value.
    pub(in crate::format) fn parse_value(&self) -> Result<StoredKeyValue<'r>> {
        let rev = self.change.rev;
        StoredKeyValue::parse(self.row.value).map_err(|source| self.locate_error(RowError::Value { rev, source }))
    }

    /// Checks that its value is what etcd writes at its revision.
    pub(in crate::format) fn check_value(&self) -> Result<()> {
        self.change.parse_value(self.row.value).map(|_| ()).map_err(|cause| self.locate_error(cause))
    }

    fn locate_error(&self, cause: RowError) -> StorageError {
        StorageError::new(self.image.row_location(KEY_BUCKET, &self.row), cause)
    }
}

/// Passes each row of the store to `take`, in the order of revisions, until `take` returns `false`.
///
/// # Errors
/// The first corrupt page or row.
pub fn for_each_row(
    image: &BoltFile,
    gate: Option<&ReadGate>,
    mut take: impl FnMut(&BoltRow<'_>, RowKey, StoredKeyValue<'_>) -> bool,
) -> Result<()> {
    let mut store = KeyStore::open(image)?;
    let mut rows = store.iter_rows(gate);
    while let Some(row) = rows.next_row()? {
        if !take(&row.row, row.change, row.parse_value()?) {
            break;
        }
    }
    Ok(())
}

/// The revisions that a store contains. [`StoreRevisionRange::add_row`] takes the rows of the bucket `key`. The
/// compactions come from the bucket `meta`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreRevisionRange {
    /// Newest row, if there is one.
    pub last: Option<MvccRevision>,
    /// Revision of the last finished compaction.
    pub finished: Option<i64>,
    /// Revision of the last scheduled compaction.
    pub scheduled: Option<i64>,
}

impl StoreRevisionRange {
    /// Adds a row of the bucket `key`.
    pub fn add_row(&mut self, rev: MvccRevision) {
        self.last = self.last.max(Some(rev));
    }

    /// Returns the revision of the store: that of the newest row, or the compacted revision if that row was compacted.
    /// An empty store has revision 1.
    pub fn newest_revision(&self) -> i64 {
        let last = self.last.map_or(1, |rev| rev.main);
        last.max(1).max(self.compacted_revision().unwrap_or(1))
    }

    /// Returns the compacted revision, if there is one. A scheduled compaction counts even if it did not finish: a
    /// server resumes it at its next start.
    pub fn compacted_revision(&self) -> Option<i64> {
        self.finished.max(self.scheduled)
    }

    /// Checks that a revision was not compacted.
    ///
    /// # Errors
    /// The revision was compacted.
    pub fn check_not_compacted(&self, asked: i64) -> std::result::Result<(), RowError> {
        match self.compacted_revision() {
            Some(compacted) if asked < compacted => Err(RowError::Compacted { asked, compacted }),
            _ => Ok(()),
        }
    }

    /// Checks that a revision exists, after all rows were read.
    ///
    /// # Errors
    /// The revision is a future revision.
    pub(crate) fn check_not_future(&self, asked: i64) -> std::result::Result<(), RowError> {
        let newest = self.newest_revision();
        if asked > newest { Err(RowError::FutureRevision { asked, newest }) } else { Ok(()) }
    }
}

/// Counts missing revisions. Each transaction that changes keys creates one revision, with a row for each change. Only
/// a compaction removes rows, up to its revision, and a bump marks its own revision as compacted. So every revision
/// above the compacted one has a row. A copy that was made while etcd wrote to the file can lack whole pages of rows,
/// although the remaining rows are in order. The rows of a transaction have the sub-revisions 0, 1, 2 and so on, so a
/// revision with a gap in those counts as missing too.
#[derive(Debug, Clone, Copy)]
pub struct RevisionGaps {
    above: i64,
    last: i64,
    /// The sub-revision of the next row of `last`. `None` if that revision is compacted, or already counted.
    next_sub: Option<i64>,
    missing: i64,
}

impl RevisionGaps {
    /// Starts counting above the compacted revision of a store. The first revision with a row is 2.
    pub(crate) fn after_compaction(store: StoreRevisionRange) -> Self {
        let above = store.compacted_revision().unwrap_or(1).max(1);
        RevisionGaps { above, last: above, next_sub: None, missing: 0 }
    }

    /// Adds a row of the bucket `key`. Rows come in order.
    pub fn add_row(&mut self, rev: MvccRevision) {
        if rev.main > self.last {
            self.missing += rev.main - self.last - 1;
            self.last = rev.main;
            self.next_sub = Some(0);
        }

        if let Some(expected) = self.next_sub {
            if rev.sub == expected {
                self.next_sub = Some(expected + 1);
            } else {
                self.missing += 1;
                self.next_sub = None;
            }
        }
    }

    /// Returns the compacted revision and the newest revision in the file.
    pub(crate) fn bounds(self) -> (i64, i64) {
        (self.above, self.last)
    }

    /// Checks that no revision of a file is missing, after all rows were read.
    ///
    /// # Errors
    /// Revisions are missing.
    pub(crate) fn check_none_missing(self, image: &BoltFile) -> Result<()> {
        let RevisionGaps { above, last, missing, .. } = self;
        if missing > 0 {
            let cause = RowError::MissingRevisions { missing, above, last, has_sha256: image.hash_offset().is_some() };
            return Err(StorageError::new(image.file_location(), cause));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rstest::rstest;

    use super::*;

    use crate::fixtures::{row_key, row_value, write_temp_database};
    use crate::format::bolt::fixture::{self, PAGE};
    use crate::format::read_ahead::ReadControl;
    use crate::format::schema::ClusterRecords;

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
        let rev = change.rev;
        let created = 8;
        let found = 8;
        let wrong = [
            (StoredKeyValue { modified: 8, ..GOOD }, RowError::OtherRevision { rev, found }),
            (StoredKeyValue { created, ..GOOD }, RowError::CreateRevision { rev, created }),
            (StoredKeyValue { created: 0, ..GOOD }, RowError::CreateRevision { rev, created: 0 }),
            (StoredKeyValue { version: 0, ..GOOD }, RowError::Version { rev, version: 0, created: 5 }),
            (StoredKeyValue { version: 4, ..GOOD }, RowError::Version { rev, version: 4, created: 5 }),
        ];
        for (pair, cause) in wrong {
            assert_eq!(change.parse_value(&row_value(&pair)), Err(cause));
        }
        let from_etcd_2 = StoredKeyValue { version: 1, ..GOOD };
        assert_eq!(change.parse_value(&row_value(&from_etcd_2)), Ok(from_etcd_2));
        assert_eq!(deleted.parse_value(&row_value(&GOOD)), Err(RowError::Tombstone(rev)));
        assert_eq!(change.parse_value(b"\x0a\x05a"), Err(RowError::Value { rev, source: ProtobufError::Truncated }));
    }

    #[test]
    fn store_without_readable_pages_is_not_reported_empty() {
        let pair = StoredKeyValue { key: b"k", created: 2, modified: 2, version: 1, value: &[b'v'; PAGE], lease: 0 };
        let whole =
            fixture::database_file(&[("key", vec![(row_key(2, 0, false), row_value(&pair))]), ("meta", vec![])]);
        let file = write_temp_database(&whole);
        let image = BoltFile::open(&file.path).unwrap();
        let root = image.active_meta().root;
        let store = image.find_bucket(KEY_BUCKET).unwrap().unwrap().root;
        let crate::format::bolt::BucketRoot::Page(store) = store else { panic!("it is inline") };
        let read = |lost: Option<u64>| {
            let mut bytes = whole.clone();
            if let Some(page) = lost {
                bytes[usize::try_from(page).unwrap() * PAGE..][..PAGE].fill(0);
            }
            let file = write_temp_database(&bytes);
            let image = BoltFile::open_with_control(&file.path, Arc::new(ReadControl::new(true, true))).unwrap();
            let code =
                |read: Result<()>| read.map_or_else(|problem| crate::error::ErrorInfo::code(&problem), |()| "read");
            [code(for_each_row(&image, None, |_, _, _| true)), code(ClusterRecords::read_all(&image).map(drop))]
        };
        assert_eq!(
            [None, Some(store), Some(root)].map(read),
            [["read", "read"], ["nothing_left", "read"], ["nothing_left", "nothing_left"]]
        );
    }

    fn count_missing_revisions(finished: Option<i64>, rows: &[(i64, i64)]) -> i64 {
        let mut gaps = RevisionGaps::after_compaction(StoreRevisionRange { finished, ..StoreRevisionRange::default() });
        rows.iter().for_each(|&(main, sub)| gaps.add_row(MvccRevision { main, sub }));
        gaps.missing
    }

    #[test]
    fn transaction_above_the_compacted_revision_has_no_gap() {
        assert_eq!(count_missing_revisions(Some(9), &[(5, 3), (9, 1), (9, 4), (10, 0), (10, 1), (11, 0)]), 0);
        assert_eq!(count_missing_revisions(None, &[(2, 0), (2, 2), (2, 3), (2, 5), (3, 0)]), 1);
        assert_eq!(count_missing_revisions(Some(9), &[(10, 1), (11, 0), (11, 2), (13, 0)]), 3);
    }

    #[test]
    fn every_revision_above_the_compacted_one_has_a_row() {
        let count_missing = |compacted, mains: &[i64]| {
            let transactions = mains.chunk_by(i64::eq).flat_map(|rows| rows.iter().copied().zip(0..));
            count_missing_revisions(compacted, &transactions.collect::<Vec<_>>())
        };
        // An empty store; changes in one transaction; a compacted store, also without a row of the compacted revision;
        // a bump.
        let valid: [(_, &[i64]); 6] = [
            (None, &[]),
            (None, &[2, 3, 3, 3, 4]),
            (Some(9), &[2, 5, 9, 10, 11]),
            (Some(9), &[2, 5, 10]),
            (Some(9), &[2, 5]),
            (Some(1_000_000), &[2, 3, 1_000_000, 1_000_001]),
        ];
        assert!(valid.iter().all(|(compacted, mains)| count_missing(*compacted, mains) == 0));
        assert_eq!((count_missing(None, &[3, 7]), count_missing(Some(9), &[2, 11])), (4, 1));
    }

    #[test]
    fn newest_revision_can_be_compacted() {
        let mut span = StoreRevisionRange::default();
        assert_eq!((span.newest_revision(), span.compacted_revision()), (1, None));
        span.add_row(MvccRevision { main: 7, sub: 1 });
        assert_eq!(span.newest_revision(), 7);
        span.finished = Some(9);
        assert_eq!((span.newest_revision(), span.compacted_revision()), (9, Some(9)));
        span.scheduled = Some(12);
        assert_eq!((span.newest_revision(), span.compacted_revision()), (12, Some(12)));
    }
}
