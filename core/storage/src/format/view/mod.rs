//! The existing keys of a store at a revision, in the order of keys.
//!
//! A file stores rows in the order of revisions, so the keys have to be sorted in bounded memory. One walk through all rows keeps the
//! smallest keys that fit, and the next walk continues behind them. A store of a million keys takes about three walks. In reading order:
//! the keys that one walk keeps (`SmallestKeys`), the pages of keys ([`KeyView`]), and the history of one key ([`read_key_history`]).
//!
//! The row that `--bump-revision` creates has an empty key, which no request to etcd can name. It is left out.
//!
//! Memory: 32 MB for keys, 8 MB for keys that are being sorted, a page of 1 MB and one value.

mod history;
mod selected_keys;
mod smallest_keys;
#[cfg(test)]
mod tests;

use self::smallest_keys::{NewestRow, SmallestKeys, SortedKeysIter};
use super::bolt::{BoltFile, ReadWindow};
use super::mvcc::{FingerprintSet, KeyStore, StoreRevisionRange, StoredKeyValue};
use super::read_ahead::{ReadGate, run_with_read_ahead};
use super::snapshot_stats::read_compactions;
use super::storage_error::{Result, StorageError, StorageFileError};

pub use history::read_key_history;
pub use selected_keys::select_keys;

/// Memory for the keys of one walk.
const WALK_BYTES: usize = 32 << 20;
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
    /// Leaves out the values.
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
    /// Key.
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
    /// The revision was compacted, or a page or a record is damaged.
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
            span.check_not_compacted(asked).map_err(|flaw| StorageError::new(image.file_location(), flaw))?;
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
    /// The revision is a future revision, the file is damaged, or it changed while it was read.
    pub fn next_page(&mut self) -> Result<Option<Vec<StoredKey>>> {
        // The first walk is needed even for a limit of 0, to check that the revision exists.
        if (self.left == 0 && !self.is_first) || !self.has_more()? {
            return Ok(None);
        }
        let (mut page, mut bytes) = (Vec::new(), 0_usize);
        while self.left > 0 && bytes < PAGE_BYTES {
            let Some((newest, item)) = self.found.next_key() else { break };
            let value = if self.wanted.keys_only { 0 } else { newest.length as usize };
            bytes = bytes.saturating_add(smallest_keys::key_memory(&item.key)).saturating_add(value);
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
                span.check_not_future(asked).map_err(|flaw| StorageError::new(image.file_location(), flaw))?;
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
            let place = || self.image.file_location().at_offset(newest.offset);
            if self.image.read_control().is_stopped() {
                return Err(StorageError::new(place(), StorageFileError::Stopped));
            }
            let range = self.window.load_range(self.image, None, newest.offset, u64::from(newest.length))?;
            let pair = StoredKeyValue::parse(self.window.loaded_bytes().get(range).unwrap_or_default());
            // The first read has found a valid row of this key here.
            match pair {
                Ok(pair) if pair.key == item.key && newest.matches(&pair) => item.value = Some(pair.value.to_vec()),
                _ => return Err(StorageError::new(place(), StorageFileError::Changed)),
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
