//! The existing keys of a store at a revision, in the order of keys.
//!
//! A file stores rows in the order of revisions, so the keys have to be sorted in bounded memory. One walk through all
//! rows keeps the smallest keys that fit, and the next walk continues after them. A store of a million keys takes about
//! four walks. In reading order: the keys that one walk keeps (`SmallestKeys`), the pages of keys ([`KeyView`]), and
//! the history of one key ([`read_key_history`]).
//!
//! The row that `--bump-revision` creates has an empty key, which no request to etcd can name. It is omitted.
//!
//! Memory: 24 MB for keys, 6 MB for keys that are being sorted, a page of 1 MB and one value.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::bolt::{BoltFile, BoltRow, ReadWindow};
use super::mvcc::{FingerprintSet, KeyStore, MvccRevision, RowKey, StoreRevisionRange, StoredKeyValue};
use super::read_ahead::{ReadGate, run_with_read_ahead};
use super::snapshot_stats::read_compactions;
use super::storage_error::{Result, StorageError, StorageFileError};

/// Memory for the keys of one walk.
const WALK_BYTES: usize = 24 << 20;
/// Memory for a page of keys and values, without its last value. Up to five pages are processed at once. Without values, their rows take
/// twice as much.
const PAGE_BYTES: usize = 1 << 20;
/// Minimum number of keys that the first walk keeps, however small the limit is. Each further walk keeps four times as many. Otherwise,
/// deleted keys could cause a walk each.
const MIN_KEYS_PER_WALK: usize = 1 << 10;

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
        let mut end = prefix.to_vec();
        // The end is the next key after all keys with the prefix. Bytes that cannot be incremented are dropped.
        while end.pop_if(|last| *last == u8::MAX).is_some() {}
        let end = end.last_mut().map(|last| *last += 1).map(|()| end);
        KeyQuery { start: prefix.to_vec(), end, ..KeyQuery::default() }
    }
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

/// The keys of a store at a revision, in pages.
pub struct KeyView<'i> {
    image: &'i BoltFile,
    wanted: KeyQuery,
    /// Restricts the view to these keys.
    key_filter: Option<&'i FingerprintSet>,
    budget: usize,
    most: usize,
    left: u64,
    span: StoreRevisionRange,
    is_first: bool,
    /// First key of the next walk. `None` after the last key.
    next: Option<Vec<u8>>,
    found: SortedKeysIter,
    window: ReadWindow,
}

impl<'i> KeyView<'i> {
    /// Prepares a view. The rows are read with the first page.
    ///
    /// # Errors
    /// The revision was compacted, or a page or a record is corrupt.
    pub fn new(image: &'i BoltFile, wanted: KeyQuery) -> Result<Self> {
        Self::with_filter(image, wanted, None, WALK_BYTES)
    }

    pub(super) fn with_filter(
        image: &'i BoltFile,
        wanted: KeyQuery,
        only: Option<&'i FingerprintSet>,
        budget: usize,
    ) -> Result<Self> {
        let span = read_compactions(image)?;
        if let Some(asked) = wanted.revision {
            // A future revision is detected after all rows were read.
            span.check_not_compacted(asked).map_err(|cause| StorageError::new(image.file_location(), cause))?;
        }
        let left = wanted.limit.unwrap_or(u64::MAX);
        let most = usize::try_from(left).unwrap_or(usize::MAX).max(MIN_KEYS_PER_WALK);
        let next = Some(wanted.start.clone());
        let (found, window) = (SortedKeysIter::default(), ReadWindow::default());
        Ok(KeyView { image, wanted, key_filter: only, budget, most, left, span, is_first: true, next, found, window })
    }

    /// Returns the revisions of the store, after the first page was read. If the store has rows above the requested revision, the newest
    /// row is the first of them.
    pub fn revision_range(&self) -> StoreRevisionRange {
        self.span
    }

    /// Returns the next keys, or `None` after the last one.
    ///
    /// # Errors
    /// The revision is a future revision, the file is corrupt, or it changed while it was read.
    pub fn next_page(&mut self) -> Result<Option<Vec<StoredKey>>> {
        // The first walk is needed even for a limit of 0, to check that the revision exists.
        if (self.left == 0 && !self.is_first) || !self.has_more()? {
            return Ok(None);
        }
        let (mut page, mut bytes) = (Vec::new(), 0_usize);
        while self.left > 0 && bytes < PAGE_BYTES {
            let Some((newest, item)) = self.found.next_key() else { break };
            let value = if self.wanted.keys_only { 0 } else { newest.length as usize };
            bytes = bytes.saturating_add(key_memory(&item.key)).saturating_add(value);
            self.left -= 1;
            page.push((newest, item));
        }
        if !self.wanted.keys_only {
            self.read_values(&mut page)?;
        }
        self.image.check_unchanged()?;
        let page: Vec<StoredKey> = page.into_iter().map(|(_, item)| item).collect();
        Ok(Some(page).filter(|page| !page.is_empty()))
    }

    /// Returns whether there are more keys than the limit allows.
    ///
    /// # Errors
    /// As for [`KeyView::next_page`].
    pub fn has_more(&mut self) -> Result<bool> {
        while !self.found.has_more() {
            let Some(from) = self.next.take() else { return Ok(false) };
            self.collect_keys(from)?;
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

    /// Walks through all rows up to the revision, and keeps the smallest keys, beginning with `from`.
    fn collect_keys(&mut self, from: Vec<u8>) -> Result<()> {
        let mut smallest = SmallestKeys::new(from, self.wanted.end.clone(), self.most, self.budget);
        if self.is_first {
            let (image, mut span) = (self.image, self.span);
            // A caller with a filter has already read the file.
            if self.key_filter.is_some() {
                self.read_rows(None, &mut smallest, &mut span)?;
            } else {
                run_with_read_ahead(image, |gate| self.read_rows(Some(gate), &mut smallest, &mut span))?;
            }
            if let Some(asked) = self.wanted.revision {
                span.check_not_future(asked).map_err(|cause| StorageError::new(image.file_location(), cause))?;
            }
            (self.is_first, self.span) = (false, span);
        } else {
            self.read_rows(None, &mut smallest, &mut StoreRevisionRange::default())?;
        }
        self.most = self.most.saturating_mul(4);
        (self.found, self.next) = smallest.finish();
        Ok(())
    }

    fn read_rows(
        &self,
        gate: Option<&ReadGate>,
        smallest: &mut SmallestKeys,
        span: &mut StoreRevisionRange,
    ) -> Result<()> {
        let upto = self.wanted.revision.unwrap_or(i64::MAX);
        let mut store = KeyStore::open(self.image)?;
        let mut rows = store.iter_rows(gate);
        while let Some(row) = rows.next_row()? {
            span.add_row(row.change.rev);
            if row.change.rev.main > upto {
                break;
            }
            let pair = row.parse_value()?;
            let is_wanted = self.key_filter.is_none_or(|only| only.contains(pair.key));
            if pair.key.is_empty() || !is_wanted || !smallest.is_in_range(pair.key) {
                continue;
            }
            row.check_value()?;
            if row.change.is_tombstone {
                smallest.remove(pair.key);
            } else {
                smallest.insert(pair.key, NewestRow::new(&row.row, &pair));
            }
        }
        Ok(())
    }

    /// Reads the values of a page, in the order of their offsets.
    fn read_values(&mut self, page: &mut [(NewestRow, StoredKey)]) -> Result<()> {
        let mut page: Vec<_> = page.iter_mut().collect();
        page.sort_unstable_by_key(|(newest, _)| newest.offset);
        for (newest, item) in page {
            let location = || self.image.file_location().at_offset(newest.offset);
            if self.image.read_control().is_stopped() {
                return Err(StorageError::new(location(), StorageFileError::Stopped));
            }
            let range = self.window.load_range(self.image, None, newest.offset, u64::from(newest.length))?;
            let pair = StoredKeyValue::parse(self.window.loaded_bytes().get(range).unwrap_or_default());
            // The first read has found a valid row of this key here.
            match pair {
                Ok(pair) if pair.key == item.key && newest.matches(&pair) => item.value = Some(pair.value.to_vec()),
                _ => return Err(StorageError::new(location(), StorageFileError::Changed)),
            }
        }
        Ok(())
    }
}

/// Passes the keys of a store at a revision to `take`, page by page, until `take` returns `false`. Returns the revisions of the store, as
/// [`KeyView::revision_range`] does, and whether there are more keys.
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

// The smallest keys of a range that fit into a given amount of memory.
//
// Keys are collected, and merged into the sorted ones in batches. To look up each key separately would take several times as long, because
// nearly every comparison would wait for memory.

/// Size limit of a batch, which otherwise takes an eighth of the budget.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// Size limit of a run of sorted keys, which otherwise takes a 64th of the budget.
const MAX_RUN_BYTES: usize = 256 << 10;
/// Offset that marks a tombstone.
const TOMBSTONE_OFFSET: u64 = 0;

/// Returns the memory that a key takes.
fn key_memory(key: &[u8]) -> usize {
    key.len().saturating_add(size_of::<KeyEntry>())
}

/// The newest row of a key: the location of its value, and its metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct NewestRow {
    pub(super) offset: u64,
    pub(super) length: u32,
    pub(super) version: i64,
    pub(super) created: i64,
    pub(super) modified: i64,
    pub(super) lease: i64,
}

impl NewestRow {
    pub(super) fn new(row: &BoltRow<'_>, pair: &StoredKeyValue<'_>) -> Self {
        let StoredKeyValue { version, created, modified, lease, .. } = *pair;
        let length = u32::try_from(row.value.len()).unwrap_or(u32::MAX);
        NewestRow { offset: row.offset, length, version, created, modified, lease }
    }

    /// Returns the key with its metadata, still without a value.
    fn to_stored_key(self, key: &[u8]) -> StoredKey {
        let NewestRow { version, created, modified, lease, .. } = self;
        StoredKey { key: key.to_vec(), value: None, version, created, modified, lease }
    }

    /// Returns whether a value has the same metadata.
    pub(super) fn matches(&self, pair: &StoredKeyValue<'_>) -> bool {
        let other = (pair.version, pair.created, pair.modified, pair.lease);
        (self.version, self.created, self.modified, self.lease) == other
    }
}

/// A key in a run: the location of its name, and its newest row.
#[derive(Debug, Clone, Copy)]
struct KeyEntry {
    start: u32,
    length: u32,
    newest: NewestRow,
}

/// A run of keys with their names.
#[derive(Debug, Default)]
struct SortedRun {
    names: Vec<u8>,
    entries: Vec<KeyEntry>,
}

impl SortedRun {
    fn size_in_bytes(&self) -> usize {
        self.names.len() + self.entries.len() * size_of::<KeyEntry>()
    }

    fn push(&mut self, key: &[u8], newest: NewestRow) {
        let number = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        self.entries.push(KeyEntry { start: number(self.names.len()), length: number(key.len()), newest });
        self.names.extend_from_slice(key);
    }

    /// Sorts the keys. The last entry of each key replaces the others.
    fn sort(&mut self) {
        let SortedRun { names, entries } = self;
        entries.sort_unstable_by(|one, other| {
            one.name_in(names).cmp(other.name_in(names)).then(one.start.cmp(&other.start))
        });
        entries.dedup_by(|later, earlier| {
            let is_same = later.name_in(names) == earlier.name_in(names);
            if is_same {
                *earlier = *later;
            }
            is_same
        });
    }
}

impl KeyEntry {
    fn name_in<'n>(&self, names: &'n [u8]) -> &'n [u8] {
        let start = self.start as usize;
        names.get(start..start.saturating_add(self.length as usize)).unwrap_or_default()
    }
}

/// The smallest keys of a range.
struct SmallestKeys {
    /// Keys that were not merged into the sorted ones yet.
    batch: SortedRun,
    sorted: SortedKeys,
    from: Vec<u8>,
    end: Option<Vec<u8>>,
    /// True if the memory limit determined the end, so that more keys can follow.
    is_truncated: bool,
    most: usize,
    budget: usize,
}

impl SmallestKeys {
    pub(super) fn new(from: Vec<u8>, end: Option<Vec<u8>>, most: usize, budget: usize) -> Self {
        let (batch, sorted) = (SortedRun::default(), SortedKeys::default());
        SmallestKeys { batch, sorted, from, end, is_truncated: false, most, budget }
    }

    fn is_in_range(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end) && key >= self.from.as_slice()
    }

    /// Sets the newest row of a key.
    pub(super) fn insert(&mut self, key: &[u8], newest: NewestRow) {
        self.batch.push(key, newest);
        if self.batch.size_in_bytes() > MAX_BATCH_BYTES.min(self.budget / 8) {
            self.merge_batch();
        }
    }

    /// Marks a key as deleted.
    pub(super) fn remove(&mut self, key: &[u8]) {
        self.insert(key, NewestRow { offset: TOMBSTONE_OFFSET, ..NewestRow::default() });
    }

    /// Merges the batch into the sorted keys, as far as there is room. The next walk reads the remaining keys.
    fn merge_batch(&mut self) {
        let mut batch = std::mem::take(&mut self.batch);
        batch.sort();
        let before = std::mem::take(&mut self.sorted);
        self.merge_sorted(&batch, before);
        batch.names.clear();
        batch.entries.clear();
        self.batch = batch;
    }

    fn merge_sorted(&mut self, batch: &SortedRun, before: SortedKeys) {
        let mut fresh = batch.entries.iter().map(|entry| (entry.name_in(&batch.names), entry.newest)).peekable();
        // Each run is freed as soon as its keys are in the new ones.
        for run in before.runs.into_iter().chain([before.last]) {
            for entry in &run.entries {
                let name = entry.name_in(&run.names);
                while let Some((name, newest)) = fresh.next_if(|(fresh, _)| *fresh < name) {
                    if !self.append(name, newest) {
                        return;
                    }
                }
                let is_replaced = fresh.peek().is_some_and(|(fresh, _)| *fresh == name);
                if !is_replaced && !self.append(name, entry.newest) {
                    return;
                }
            }
        }
        for (name, newest) in fresh {
            if !self.append(name, newest) {
                return;
            }
        }
    }

    /// Appends a key to the sorted ones. Returns `false` if there is no room. At least one key is kept, so that each walk makes progress.
    fn append(&mut self, name: &[u8], newest: NewestRow) -> bool {
        if newest.offset == TOMBSTONE_OFFSET {
            return true;
        }
        let SortedKeys { bytes, count, .. } = self.sorted;
        if count > 0 && (count >= self.most || bytes.saturating_add(key_memory(name)) > self.budget) {
            (self.end, self.is_truncated) = (Some(name.to_vec()), true);
            return false;
        }
        self.sorted.push(name, newest, MAX_RUN_BYTES.min(self.budget / 64));
        true
    }

    /// Returns the keys in order, and the first key of the next walk.
    pub(super) fn finish(mut self) -> (SortedKeysIter, Option<Vec<u8>>) {
        self.merge_batch();
        let SortedKeys { mut runs, last, .. } = self.sorted;
        runs.push(last);
        let found = SortedKeysIter { runs: runs.into_iter(), run: SortedRun::default(), next: 0 };
        (found, self.end.filter(|_| self.is_truncated))
    }
}

/// Sorted keys, in runs that are freed one by one.
#[derive(Debug, Default)]
struct SortedKeys {
    runs: Vec<SortedRun>,
    last: SortedRun,
    bytes: usize,
    count: usize,
}

impl SortedKeys {
    fn push(&mut self, name: &[u8], newest: NewestRow, most: usize) {
        if self.last.size_in_bytes() > most {
            let mut run = std::mem::take(&mut self.last);
            run.names.shrink_to_fit();
            run.entries.shrink_to_fit();
            self.runs.push(run);
        }
        self.last.push(name, newest);
        self.bytes = self.bytes.saturating_add(key_memory(name));
        self.count += 1;
    }
}

/// Iterator over the sorted keys.
#[derive(Debug, Default)]
pub(super) struct SortedKeysIter {
    runs: std::vec::IntoIter<SortedRun>,
    run: SortedRun,
    next: usize,
}

impl SortedKeysIter {
    /// Returns whether another key follows.
    pub(super) fn has_more(&mut self) -> bool {
        while self.next >= self.run.entries.len() {
            let Some(run) = self.runs.next() else { return false };
            (self.run, self.next) = (run, 0);
        }
        true
    }

    /// Returns the next key, with the location of its value.
    pub(super) fn next_key(&mut self) -> Option<(NewestRow, StoredKey)> {
        if !self.has_more() {
            return None;
        }
        let entry = self.run.entries.get(self.next)?;
        self.next += 1;
        Some((entry.newest, entry.newest.to_stored_key(entry.name_in(&self.run.names))))
    }
}

/// Reads the file once, and returns what `select` makes of the existing keys at a revision, or at the newest. Memory: the results.
///
/// # Errors
/// The revision does not exist, or the file is corrupt.
pub fn select_keys<T>(
    image: &BoltFile,
    revision: Option<i64>,
    mut select: impl FnMut(&StoredKeyValue<'_>) -> Option<T>,
) -> Result<BTreeMap<Vec<u8>, T>> {
    let (mut span, upto) = (read_compactions(image)?, revision.unwrap_or(i64::MAX));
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
            let pair = row.parse_value()?;
            let item = if row.change.is_tombstone { None } else { select(&pair) };
            match item {
                Some(item) => {
                    row.check_value()?;
                    selected.insert(pair.key.to_vec(), item);
                }
                None => {
                    selected.remove(pair.key);
                }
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

/// Passes the rows of one key to `take`, in the order of revisions, until `take` returns `false`. A tombstone contains only the key.
/// Compacted rows are omitted, even if the file still has them. So a history can begin with a tombstone.
///
/// Rows are passed on only after the file was read to its end and its SHA-256 was verified. Memory: 16 MB for rows, and two more rows.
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
    let (mut kept, mut left) = (Vec::new(), budget);
    let is_all = run_with_read_ahead(image, |gate| {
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
    if !is_all {
        for_each_retained_row(image, key, None, last, emit)?;
    }
    image.check_unchanged()
}

/// Passes the rows of a key that no compaction removed and that follow a revision to `take`. Returns whether it reached the end.
fn for_each_retained_row(
    image: &BoltFile,
    key: &[u8],
    gate: Option<&ReadGate>,
    behind: Option<MvccRevision>,
    mut take: impl FnMut(RowKey, &[u8]) -> Result<bool>,
) -> Result<bool> {
    let compacted = read_compactions(image)?.compacted_revision().unwrap_or(0);
    // A server keeps only the last change up to the compacted revision. An earlier tombstone is gone. A tombstone of that very revision can
    // remain, depending on the server that compacted.
    let is_gone = |change: RowKey| change.is_tombstone && change.rev.main < compacted;
    let mut base: Option<(RowKey, Box<[u8]>)> = None;
    let mut store = KeyStore::open(image)?;
    let mut rows = store.iter_rows(gate);
    while let Some(row) = rows.next_row()? {
        if Some(row.change.rev) <= behind || row.parse_value()?.key != key {
            continue;
        }
        row.check_value()?;
        if row.change.rev.main <= compacted {
            base = Some((row.change, row.row.value.into())).filter(|(change, _)| !is_gone(*change));
            continue;
        }
        if let Some((change, value)) = base.take()
            && !take(change, &value)?
        {
            return Ok(false);
        }
        if !take(row.change, row.row.value)? {
            return Ok(false);
        }
    }
    base.map_or(Ok(true), |(change, value)| take(change, &value))
}
