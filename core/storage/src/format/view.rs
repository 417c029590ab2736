//! The existing keys of a store at a revision, in the order of keys.
//!
//! A file stores rows in the order of revisions, so one walk through all rows sorts the keys with the locations of
//! their values. In reading order: the pages of keys ([`KeyView`]), and the history of one key ([`read_key_history`]).
//!
//! The row that `--bump-revision` creates has an empty key, which no request to etcd can name. It is omitted.
//!
//! Memory: 26 MB for sorting, a page of 1 MB and one value. More keys are sorted in the temporary directory.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::bolt::{BoltFile, BoltRow};
use super::encryption::ENCRYPTED_CHUNK_SIZE;
use super::key_sorter::{KeySorter, SortedRecords};
use super::mvcc::{KeyStore, MvccRevision, RowKey, StoreRevisionRange, StoredKeyValue};
use super::proto::{MessageWriter, split_varint};
use super::read_ahead::{ReadGate, run_with_read_ahead};
use super::snapshot_stats::read_compactions;
use super::storage_error::{Result, StorageError, StorageFileError};

/// Memory for sorted keys.
const SORT_BYTES: usize = 20 << 20;
/// Memory for a page of keys and values, without its last value. Up to five pages are processed at once. Without
/// values, their rows take twice as much.
const PAGE_BYTES: usize = 1 << 20;
/// Approximate memory for a key in a page, without its name.
const KEY_OVERHEAD: usize = 56;
/// With a limit, the first walk keeps only twice as many keys, and these. If too many of them are deleted later, a
/// second walk sorts the rest.
const SPARE_KEYS: usize = 1 << 10;
/// The largest distance between values that are read together.
const MAX_VALUE_GAP: u64 = 2 << 10;
/// Values that are read together begin in the same part of the file of this size.
const VALUE_READ_BYTES: u64 = 256 << 10;

type KeyPredicate<'p> = &'p (dyn Fn(&[u8]) -> bool + Sync);

/// Range of keys to read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyQuery {
    /// Revision. `None` is the newest one.
    pub revision: Option<i64>,
    /// First key.
    pub start: Vec<u8>,
    /// End of the range, which is not included. `None` is the end of all keys.
    pub end: Option<Vec<u8>>,
    /// Maximum number of keys.
    pub limit: Option<u64>,
    /// Omits the values.
    pub keys_only: bool,
}

impl KeyQuery {
    /// Selects all keys with a prefix.
    pub fn with_prefix(prefix: &[u8]) -> Self {
        KeyQuery { start: prefix.to_vec(), end: end_of_prefix(prefix), ..KeyQuery::default() }
    }
}

/// Returns the next key after all keys with a prefix. Bytes that cannot be incremented are dropped.
fn end_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut end = prefix.to_vec();
    while end.last() == Some(&u8::MAX) {
        end.pop();
    }
    *end.last_mut()? += 1;
    Some(end)
}

/// A key that exists at the requested revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredKey {
    pub key: Vec<u8>,
    /// Value, unless only keys were requested.
    pub value: Option<Vec<u8>>,
    /// Version: the number of puts since the key was created.
    pub version: i64,
    /// Create revision.
    pub created: i64,
    /// Revision of the last change.
    pub modified: i64,
    /// ID of the attached lease, or 0.
    pub lease: i64,
}

impl StoredKey {
    /// Returns the content of its row. A value that was not requested is empty.
    fn as_pair(&self) -> StoredKeyValue<'_> {
        let StoredKey { version, created, modified, lease, .. } = *self;
        StoredKeyValue {
            key: &self.key,
            value: self.value.as_deref().unwrap_or_default(),
            version,
            created,
            modified,
            lease,
        }
    }
}

/// The keys of a store at a revision, in pages.
pub struct KeyView<'i> {
    image: &'i BoltFile,
    wanted: KeyQuery,
    /// Restricts the view to these keys.
    key_filter: Option<KeyPredicate<'i>>,
    /// The memory for sorting, in bytes.
    budget: usize,
    /// The number of keys that the limit still allows.
    left: u64,
    span: StoreRevisionRange,
    /// True until the first walk through the rows has ended.
    is_first: bool,
    /// First key of the next walk. `None` after the last key.
    next: Option<Vec<u8>>,
    /// The keys of the last walk that are not in a page yet.
    found: SortedRecords,
}

impl<'i> KeyView<'i> {
    /// Prepares a view. The rows are read with the first page.
    ///
    /// # Errors
    /// The revision was compacted, or a page or a record is corrupt.
    pub fn new(image: &'i BoltFile, wanted: KeyQuery) -> Result<Self> {
        Self::with_filter(image, wanted, None, SORT_BYTES)
    }

    pub(super) fn with_filter(
        image: &'i BoltFile,
        wanted: KeyQuery,
        only: Option<KeyPredicate<'i>>,
        budget: usize,
    ) -> Result<Self> {
        let span = read_compactions(image)?;
        if let Some(asked) = wanted.revision {
            // A future revision is detected after all rows were read.
            span.check_not_compacted(asked).map_err(|cause| StorageError::new(image.file_location(), cause))?;
        }

        let left = wanted.limit.unwrap_or(u64::MAX);
        let next = Some(wanted.start.clone());
        let found = SortedRecords::default();
        Ok(KeyView { image, wanted, key_filter: only, budget, left, span, is_first: true, next, found })
    }

    /// Returns the revisions of the store, after the first page was read. If the store has rows above the requested
    /// revision, the newest row is the first of them.
    pub fn revision_range(&self) -> StoreRevisionRange {
        self.span
    }

    /// Returns the next keys, or `None` after the last one.
    ///
    /// # Errors
    /// The revision is a future revision, the file is corrupt, or it changed while it was read.
    pub fn next_page(&mut self) -> Result<Option<Vec<StoredKey>>> {
        // The first walk is needed even for a limit of 0, to check that the revision exists.
        let has_reached_limit = self.left == 0 && !self.is_first;
        if has_reached_limit || !self.has_more()? {
            return Ok(None);
        }

        let mut page = Vec::new();
        let mut bytes = 0_usize;
        while self.left > 0 && bytes < PAGE_BYTES {
            let Some((key, data)) = self.found.peek_record() else { break };
            let (newest, item) = decode_record(key, data);
            self.found.advance().map_err(|source| self.explain_spill(source))?;

            let value_bytes = if self.wanted.keys_only { 0 } else { newest.length };
            bytes = bytes.saturating_add(item.key.len() + KEY_OVERHEAD).saturating_add(value_bytes);
            self.left -= 1;
            page.push((newest, item));
        }

        if !self.wanted.keys_only {
            self.read_values(&mut page)?;
        }
        self.image.check_unchanged()?;

        if page.is_empty() {
            return Ok(None);
        }
        Ok(Some(page.into_iter().map(|(_, item)| item).collect()))
    }

    /// Returns whether there are more keys than the limit allows.
    ///
    /// # Errors
    /// As for [`KeyView::next_page`].
    pub fn has_more(&mut self) -> Result<bool> {
        while self.found.peek_record().is_none() {
            let Some(from) = self.next.take() else { return Ok(false) };
            self.collect_keys(&from)?;
        }
        Ok(true)
    }

    /// Iterates over the keys.
    pub fn into_keys(mut self) -> impl Iterator<Item = Result<StoredKey>> {
        let mut page = Vec::new().into_iter();
        std::iter::from_fn(move || {
            if page.len() == 0 {
                page = match self.next_page() {
                    Ok(next) => next?.into_iter(),
                    Err(problem) => return Some(Err(problem)),
                };
            }
            page.next().map(Ok)
        })
    }

    /// Walks through all rows up to the revision, and sorts the keys, beginning with `from`.
    fn collect_keys(&mut self, from: &[u8]) -> Result<()> {
        let limit = if self.is_first { usize::try_from(self.left).unwrap_or(usize::MAX) } else { usize::MAX };
        let mut sorter =
            KeySorter::new(std::env::temp_dir(), self.budget, limit.saturating_mul(2).saturating_add(SPARE_KEYS));

        let image = self.image;
        // A caller with a filter has already read the file.
        let span = if self.is_first && self.key_filter.is_none() {
            run_with_read_ahead(image, |gate| self.read_rows(Some(gate), from, &mut sorter))?
        } else {
            self.read_rows(None, from, &mut sorter)?
        };
        if let Some(asked) = self.wanted.revision {
            span.check_not_future(asked).map_err(|cause| StorageError::new(image.file_location(), cause))?;
        }

        self.is_first = false;
        self.span = span;
        (self.found, self.next) = sorter.finish().map_err(|source| self.explain_spill(source))?;
        Ok(())
    }

    fn explain_spill(&self, source: std::io::Error) -> StorageError {
        StorageError::new(
            self.image.file_location(),
            StorageFileError::Spill { directory: std::env::temp_dir(), source },
        )
    }

    fn read_rows(&self, gate: Option<&ReadGate>, from: &[u8], sorter: &mut KeySorter) -> Result<StoreRevisionRange> {
        let mut span = self.span;
        let mut data = Vec::new();
        let upto = self.wanted.revision.unwrap_or(i64::MAX);

        let mut store = KeyStore::open(self.image)?;
        let mut rows = store.iter_rows(gate);
        while let Some(row) = rows.next_row()? {
            span.add_row(row.change.rev);
            if row.change.rev.main > upto {
                break;
            }

            let pair = row.parse_value()?;
            let is_in_range = self.wanted.end.as_deref().is_none_or(|end| pair.key < end) && pair.key >= from;
            let is_wanted =
                is_in_range && sorter.accepts_key(pair.key) && self.key_filter.is_none_or(|accepts| accepts(pair.key));
            if pair.key.is_empty() || !is_wanted {
                continue;
            }
            row.check_value()?;

            data.clear();
            if !row.change.is_tombstone {
                encode_record(&row.row, &pair, &mut data);
                // Sorting a small value costs less than decrypting its chunk again for each page.
                let is_small = pair.value.len() < ENCRYPTED_CHUNK_SIZE / 4;
                if self.image.is_encrypted() && is_small && sorter.may_spill() && !self.wanted.keys_only {
                    data.extend_from_slice(pair.value);
                }
            }
            sorter.add_record(pair.key, &data).map_err(|source| self.explain_spill(source))?;
        }
        Ok(span)
    }

    /// Reads the missing values of a page, in the order of their offsets.
    fn read_values(&self, page: &mut [(NewestRow, StoredKey)]) -> Result<()> {
        let mut missing: Vec<_> = page.iter_mut().filter(|(_, item)| item.value.is_none()).collect();
        missing.sort_unstable_by_key(|(newest, _)| newest.offset);

        let gap = if self.image.is_encrypted() { ENCRYPTED_CHUNK_SIZE as u64 } else { MAX_VALUE_GAP };
        let fail_at = |offset, cause| Err(StorageError::new(self.image.file_location().at_offset(offset), cause));
        let mut bytes = Vec::new();
        for group in missing.chunk_by_mut(|(row, _), (next, _)| row.is_read_with(*next, gap)) {
            let start = group.first().map_or(0, |(first, _)| first.offset);
            if self.image.read_control().is_stopped() {
                return fail_at(start, StorageFileError::Stopped);
            }
            let length = group.iter().map(|(newest, _)| newest.range_from(start).end).max().unwrap_or(0);
            bytes.resize(length, 0);
            self.image.read_at(&mut bytes, start)?;

            for (newest, item) in group {
                // The first read has found a valid row of this key here.
                match StoredKeyValue::parse(bytes.get(newest.range_from(start)).unwrap_or_default()) {
                    Ok(pair) if pair == StoredKeyValue { value: pair.value, ..item.as_pair() } => {
                        item.value = Some(pair.value.to_vec())
                    }
                    _ => return fail_at(newest.offset, StorageFileError::Changed),
                }
            }
        }
        Ok(())
    }
}

/// Passes the keys of a store at a revision to `take`, page by page, until `take` returns `false`. Returns the
/// revisions of the store, as [`KeyView::revision_range`] does, and whether there are more keys.
///
/// # Errors
/// As for [`KeyView::new`] and [`KeyView::next_page`].
pub fn read_keys(
    image: &BoltFile,
    wanted: KeyQuery,
    mut take: impl FnMut(Vec<StoredKey>) -> bool,
) -> Result<(StoreRevisionRange, bool)> {
    let mut view = KeyView::new(image, wanted)?;
    while let Some(page) = view.next_page()? {
        if !take(page) {
            return Ok((view.revision_range(), true));
        }
    }
    Ok((view.revision_range(), view.has_more()?))
}

/// The location of the newest row of a key in the file.
#[derive(Debug, Clone, Copy)]
struct NewestRow {
    offset: u64,
    length: usize,
}

impl NewestRow {
    /// Returns whether a later row is near enough for one read of both.
    fn is_read_with(self, next: NewestRow, max_gap: u64) -> bool {
        next.offset <= self.offset + self.length as u64 + max_gap
            && self.offset / VALUE_READ_BYTES == next.offset / VALUE_READ_BYTES
    }

    /// Returns its range in the bytes that were read from an earlier offset on.
    fn range_from(self, start: u64) -> std::ops::Range<usize> {
        let at = usize::try_from(self.offset - start).unwrap_or(0);
        at..at + self.length
    }
}

/// Encodes the location and the metadata of a put for sorting. The value may follow.
fn encode_record(row: &BoltRow<'_>, pair: &StoredKeyValue<'_>, data: &mut Vec<u8>) {
    let mut writer = MessageWriter::after_fields(std::mem::take(data));
    writer.push_varint(row.offset);
    writer.push_varint(row.value.len() as u64);
    for number in [pair.version, pair.created, pair.modified, pair.lease] {
        writer.push_varint(number.cast_unsigned());
    }
    *data = writer.into_bytes();
}

fn decode_record(key: &[u8], mut data: &[u8]) -> (NewestRow, StoredKey) {
    let mut next_number = || {
        let (number, rest) = split_varint(data).unwrap_or_default();
        data = rest;
        number
    };

    let offset = next_number();
    let length = next_number();
    let version = next_number().cast_signed();
    let created = next_number().cast_signed();
    let modified = next_number().cast_signed();
    let lease = next_number().cast_signed();
    let value = if data.is_empty() { None } else { Some(data.to_vec()) };

    let newest = NewestRow { offset, length: usize::try_from(length).unwrap_or(0) };
    (newest, StoredKey { key: key.to_vec(), value, version, created, modified, lease })
}

/// Reads the file once, and returns what `select` makes of the existing keys at a revision, or at the newest. Memory:
/// the results.
///
/// # Errors
/// The revision does not exist, or the file is corrupt.
pub fn select_keys<T>(
    image: &BoltFile,
    revision: Option<i64>,
    mut select: impl FnMut(&StoredKeyValue<'_>) -> Option<T>,
) -> Result<BTreeMap<Vec<u8>, T>> {
    let mut span = read_compactions(image)?;
    let upto = revision.unwrap_or(i64::MAX);
    let locate = |cause| StorageError::new(image.file_location(), cause);
    if let Some(asked) = revision {
        span.check_not_compacted(asked).map_err(locate)?;
    }

    let mut selected = BTreeMap::new();
    run_with_read_ahead(image, |gate| {
        let mut store = KeyStore::open(image)?;
        let mut rows = store.iter_rows(Some(gate));
        while let Some(row) = rows.next_row()? {
            span.add_row(row.change.rev);
            if row.change.rev.main > upto {
                break;
            }

            // Each row of a key replaces the result of its earlier rows.
            let pair = row.parse_value()?;
            if !row.change.is_tombstone
                && let Some(item) = select(&pair)
            {
                row.check_value()?;
                selected.insert(pair.key.to_vec(), item);
            } else {
                selected.remove(pair.key);
            }
        }
        Ok(())
    })?;

    if let Some(asked) = revision {
        span.check_not_future(asked).map_err(locate)?;
    }
    image.check_unchanged()?;
    Ok(selected)
}

/// Memory for the rows that the first read keeps. A longer history needs a second read of the file.
const FIRST_READ_BYTES: usize = 16 << 20;
/// Approximate overhead of a row in memory.
const ROW_OVERHEAD: usize = 64;

/// Passes the rows of one key to `take`, in the order of revisions, until `take` returns `false`. A tombstone contains
/// only the key. Compacted rows are omitted, even if the file still has them. So a history can begin with a tombstone.
///
/// Rows are passed on only after the file was read to its end and its SHA-256 was verified. Memory: 16 MB for rows, and
/// two more rows.
///
/// # Errors
/// The file is corrupt, or it changed while it was read.
pub fn read_key_history(
    image: &BoltFile,
    key: &[u8],
    take: impl FnMut(RowKey, StoredKeyValue<'_>) -> bool,
) -> Result<()> {
    read_key_history_with(image, key, FIRST_READ_BYTES, take)
}

fn read_key_history_with(
    image: &BoltFile,
    key: &[u8],
    budget: usize,
    mut take: impl FnMut(RowKey, StoredKeyValue<'_>) -> bool,
) -> Result<()> {
    let mut kept = Vec::new();
    let mut left = budget;
    let has_kept_all = run_with_read_ahead(image, |gate| {
        for_each_retained_row(image, key, Some(gate), None, |change, value| {
            kept.push((change, Box::<[u8]>::from(value)));
            left = left.saturating_sub(value.len() + ROW_OVERHEAD);
            Ok(left > 0)
        })
    })?;
    image.check_unchanged()?;

    // The first read has already decoded all values.
    let mut emit = |change: RowKey, value: &[u8]| match StoredKeyValue::parse(value) {
        Ok(pair) => Ok(take(change, pair)),
        Err(_) => Err(StorageError::new(image.file_location(), StorageFileError::Changed)),
    };
    let last = kept.last().map(|(change, _)| change.rev);
    for (change, value) in kept {
        if !emit(change, &value)? {
            return Ok(());
        }
    }

    if !has_kept_all {
        for_each_retained_row(image, key, None, last, emit)?;
    }
    image.check_unchanged()
}

/// Passes the rows of a key that no compaction removed and that follow a revision to `take`. Returns whether it reached
/// the end.
fn for_each_retained_row(
    image: &BoltFile,
    key: &[u8],
    gate: Option<&ReadGate>,
    after: Option<MvccRevision>,
    mut take: impl FnMut(RowKey, &[u8]) -> Result<bool>,
) -> Result<bool> {
    let compacted = read_compactions(image)?.compacted_revision().unwrap_or(0);
    // A server keeps only the last change up to the compacted revision. An earlier tombstone is gone. A tombstone of
    // that very revision can remain, depending on the server that compacted.
    let is_gone = |change: RowKey| change.is_tombstone && change.rev.main < compacted;

    let mut last_compacted_row: Option<(RowKey, Box<[u8]>)> = None;
    let mut store = KeyStore::open(image)?;
    let mut rows = store.iter_rows(gate);
    while let Some(row) = rows.next_row()? {
        if Some(row.change.rev) <= after || row.parse_value()?.key != key {
            continue;
        }
        row.check_value()?;

        if row.change.rev.main <= compacted {
            last_compacted_row = if is_gone(row.change) { None } else { Some((row.change, row.row.value.into())) };
            continue;
        }

        if let Some((change, value)) = last_compacted_row.take()
            && !take(change, &value)?
        {
            return Ok(false);
        }
        if !take(row.change, row.row.value)? {
            return Ok(false);
        }
    }

    match last_compacted_row {
        Some((change, value)) => take(change, &value),
        None => Ok(true),
    }
}
