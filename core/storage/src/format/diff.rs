//! Differences between two stores: two files, two revisions of one file, or a file and a cluster.
//!
//! For two files, the rows are compared first, by revision, in one read of both. This shows where the histories
//! diverge, and which keys have a row that the other store lacks. Usually these are few. Only they are then read from
//! both stores in the order of keys ([`KeyView`]), and compared ([`KeyComparer`]). The keys of a cluster already arrive
//! in order, so only the second part is needed.
//!
//! Memory: up to 4 MB for the keys that may differ; 12 MB for the keys of each store, a page and a value; and for each
//! of at most 100,000 prefixes its name and about 200 bytes.

#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::hash::{BuildHasher, RandomState};
use std::iter::Peekable;

use super::bolt::BoltFile;
use super::mvcc::{KeyStore, MvccRevision, StoreRevisionRange, StoreRow, StoreRows};
use super::prefix::{KeyGrouping, PrefixGroups};
use super::read_ahead::{ReadGate, run_with_read_ahead};
use super::snapshot_stats::read_compactions;
use super::storage_error::{Result, StorageError};
use super::view::{KeyQuery, KeyView, StoredKey};

/// Memory for the keys that may differ.
const CANDIDATE_BYTES: usize = 4 << 20;
/// Memory for the keys of one store.
const KEY_BYTES: usize = 10 << 20;

/// Options of a comparison.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiffOptions {
    /// Revision of the first store. `None` is the newest one.
    pub revision_a: Option<i64>,
    /// Revision of the second store. `None` is the newest one.
    pub revision_b: Option<i64>,
    /// Prefix of the compared keys.
    pub prefix: Vec<u8>,
    /// Grouping of the summary.
    pub grouping: KeyGrouping,
}

/// Result of a comparison, without the differences themselves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiffResult {
    /// Revisions of the first file. If it has rows above the requested revision, the newest row is the first of them.
    pub a: StoreRevisionRange,
    /// Revisions of the second file.
    pub b: StoreRevisionRange,
    /// Comparison of the histories, for all prefixes.
    pub history: HistoryComparison,
    /// Number of differences.
    pub summary: DifferenceSummary,
}

/// Compares the keys of two files, or of one file at two revisions. Passes the differences to `take` in the order of
/// keys, until `take` returns `false`. The summary covers the differences that were passed on.
///
/// # Errors
/// A revision was compacted or is a future revision, a file is corrupt, or it changed while it was read.
pub fn compare_stores(
    a: &BoltFile,
    b: &BoltFile,
    options: &DiffOptions,
    take: impl FnMut(KeyDifference) -> bool,
) -> Result<DiffResult> {
    compare_stores_with(a, b, options, CANDIDATE_BYTES, KEY_BYTES, take)
}

fn compare_stores_with(
    a: &BoltFile,
    b: &BoltFile,
    options: &DiffOptions,
    candidate_bytes: usize,
    key_bytes: usize,
    mut take: impl FnMut(KeyDifference) -> bool,
) -> Result<DiffResult> {
    let mut sides = [
        ComparedStore::open_at_revision(a, options.revision_a)?,
        ComparedStore::open_at_revision(b, options.revision_b)?,
    ];

    // The rows show which keys may differ. Only those keys are then sorted and compared.
    let candidates = CandidateKeys::new(candidate_bytes);
    let (history, candidates) = run_with_read_ahead(a, |first| {
        run_with_read_ahead(b, |second| compare_rows(&mut sides, [first, second], &options.prefix, candidates))
    })?;
    for side in &sides {
        side.image.check_unchanged_content()?;
        if let Some(asked) = side.revision {
            side.span.check_not_future(asked).map_err(|cause| StorageError::new(side.image.file_location(), cause))?;
        }
    }

    let mut summary = DifferenceCounter::new(options.grouping.clone());
    if !candidates.is_empty {
        let may_differ = |key: &[u8]| candidates.may_contain(key);
        let [first, second] = sides.each_ref().map(|side| {
            let wanted = KeyQuery { revision: side.revision, ..KeyQuery::with_prefix(&options.prefix) };
            KeyView::with_filter(side.image, wanted, Some(&may_differ), key_bytes)
        });

        compare_keys(first?, second?, |difference| {
            summary.add_difference(&difference);
            take(difference)
        })?;
    }

    let [a, b] = sides.map(|side| side.span);
    Ok(DiffResult { a, b, history, summary: summary.finish() })
}

/// Passes the differences between two views to `emit`, until it returns `false`.
fn compare_keys(first: KeyView<'_>, second: KeyView<'_>, mut emit: impl FnMut(KeyDifference) -> bool) -> Result<()> {
    let mut comparer = KeyComparer::new(first.into_keys());
    for key in second.into_keys() {
        if !comparer.add_key(key?, &mut emit)? {
            return Ok(());
        }
    }
    comparer.finish(emit)
}

/// A file at a revision.
struct ComparedStore<'i> {
    image: &'i BoltFile,
    revision: Option<i64>,
    span: StoreRevisionRange,
}

impl<'i> ComparedStore<'i> {
    fn open_at_revision(image: &'i BoltFile, revision: Option<i64>) -> Result<Self> {
        let span = read_compactions(image)?;
        if let Some(asked) = revision {
            span.check_not_compacted(asked).map_err(|cause| StorageError::new(image.file_location(), cause))?;
        }
        Ok(ComparedStore { image, revision, span })
    }
}

/// Type of a difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DifferenceKind {
    /// Only the second store has the key.
    Added,
    /// Only the first store has the key.
    Removed,
    /// The value differs.
    Changed,
    /// The value is the same, but revisions or the lease differ.
    Touched,
}

/// A key that differs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyDifference {
    /// Type of the difference.
    pub kind: DifferenceKind,
    /// The key in the first store.
    pub a: Option<StoredKey>,
    /// The key in the second store.
    pub b: Option<StoredKey>,
}

impl KeyDifference {
    fn compare(a: Option<StoredKey>, b: Option<StoredKey>) -> Option<Self> {
        let kind = match (&a, &b) {
            (Some(a), Some(b)) if a == b => return None,
            (Some(a), Some(b)) if a.value == b.value => DifferenceKind::Touched,
            (Some(_), Some(_)) => DifferenceKind::Changed,
            (None, _) => DifferenceKind::Added,
            (_, None) => DifferenceKind::Removed,
        };
        Some(KeyDifference { kind, a, b })
    }

    pub fn key_name(&self) -> &[u8] {
        self.a.as_ref().or(self.b.as_ref()).map_or(&[], |item| &item.key)
    }
}

/// Compares the keys of a first store with those of a second one, which the caller adds one by one from any source.
/// Both are in the order of keys, and have values.
pub struct KeyComparer<A: Iterator> {
    first: Peekable<A>,
}

impl<A: Iterator<Item = Result<StoredKey>>> KeyComparer<A> {
    /// Starts with the keys of the first store.
    pub fn new(first: A) -> Self {
        KeyComparer { first: first.peekable() }
    }

    /// Adds the next key of the second store, and passes the differences up to it to `emit`. Returns `false` as soon as
    /// `emit` does.
    ///
    /// # Errors
    /// The first store cannot be read.
    pub fn add_key(&mut self, item: StoredKey, mut emit: impl FnMut(KeyDifference) -> bool) -> Result<bool> {
        loop {
            let order = match self.first.peek() {
                Some(Ok(first)) => first.key.cmp(&item.key),
                Some(Err(_)) => Ordering::Less,
                None => Ordering::Greater,
            };
            let first = if order.is_le() { self.first.next().transpose()? } else { None };
            if order.is_ge() {
                return match KeyDifference::compare(first, Some(item)) {
                    Some(difference) => Ok(emit(difference)),
                    None => Ok(true),
                };
            }

            if let Some(removed) = KeyDifference::compare(first, None)
                && !emit(removed)
            {
                return Ok(false);
            }
        }
    }

    /// Passes the remaining keys of the first store to `emit`, after the last key of the second one.
    ///
    /// # Errors
    /// The first store cannot be read.
    pub fn finish(self, mut emit: impl FnMut(KeyDifference) -> bool) -> Result<()> {
        for first in self.first {
            if let Some(removed) = KeyDifference::compare(Some(first?), None)
                && !emit(removed)
            {
                break;
            }
        }
        Ok(())
    }
}

/// Comparison of two histories, up to the requested revisions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistoryComparison {
    /// Number of rows that both stores have.
    pub common: u64,
    /// Rows that only the first store has.
    pub a: UnmatchedRows,
    /// Rows that only the second store has.
    pub b: UnmatchedRows,
    /// First revision at which the histories differ. If that revision was compacted, it is the last revision that it
    /// can be. The stores then no longer belong to the same cluster, or one of them applied a wrong change.
    pub diverged: Option<MvccRevision>,
}

/// Rows that only one store has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnmatchedRows {
    /// Number of rows.
    pub rows: u64,
    /// Number of those rows that the other store has compacted.
    pub compacted: u64,
}

/// Compares all rows of two stores. Returns the keys that may differ.
fn compare_rows(
    sides: &mut [ComparedStore<'_>; 2],
    gates: [&ReadGate; 2],
    prefix: &[u8],
    candidates: CandidateKeys,
) -> Result<(HistoryComparison, CandidateKeys)> {
    let [a, b] = sides;
    let mut comparer = RowComparer { history: HistoryComparison::default(), prefix, candidates };

    let mut store_a = KeyStore::open(a.image)?;
    let mut store_b = KeyStore::open(b.image)?;
    let mut rows_a = store_a.iter_rows(Some(gates[0]));
    let mut rows_b = store_b.iter_rows(Some(gates[1]));
    let upto_a = a.revision.unwrap_or(i64::MAX);
    let upto_b = b.revision.unwrap_or(i64::MAX);

    let mut row_a = next_row_until(&mut rows_a, upto_a, &mut a.span)?;
    let mut row_b = next_row_until(&mut rows_b, upto_b, &mut b.span)?;
    loop {
        let order = match (&row_a, &row_b) {
            (None, None) => return Ok((comparer.history, comparer.candidates)),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(row_a), Some(row_b)) => row_a.change.rev.cmp(&row_b.change.rev),
        };
        match order {
            Ordering::Equal => comparer.compare_pair(row_a.as_ref(), row_b.as_ref())?,
            Ordering::Less => {
                let reach = known_revision(row_b.as_ref(), &b.span, upto_b);
                comparer.history.a =
                    comparer.count_unmatched(comparer.history.a, row_a.as_ref(), &a.span, &b.span, reach)?;
            }
            Ordering::Greater => {
                let reach = known_revision(row_a.as_ref(), &a.span, upto_a);
                comparer.history.b =
                    comparer.count_unmatched(comparer.history.b, row_b.as_ref(), &b.span, &a.span, reach)?;
            }
        }

        if order.is_le() {
            row_a = next_row_until(&mut rows_a, upto_a, &mut a.span)?;
        }
        if order.is_ge() {
            row_b = next_row_until(&mut rows_b, upto_b, &mut b.span)?;
        }
    }
}

fn next_row_until<'r>(
    rows: &'r mut StoreRows<'_>,
    upto: i64,
    span: &mut StoreRevisionRange,
) -> Result<Option<StoreRow<'r>>> {
    let Some(row) = rows.next_row()? else { return Ok(None) };
    span.add_row(row.change.rev);
    if row.change.rev.main > upto {
        return Ok(None);
    }
    Ok(Some(row))
}

/// Returns the last revision up to which the history of a store is known: that of its current row, or of its last row.
fn known_revision(row: Option<&StoreRow<'_>>, span: &StoreRevisionRange, upto: i64) -> i64 {
    row.map(|row| row.change.rev).or(span.last).map_or(0, |rev| rev.main.min(upto))
}

struct RowComparer<'p> {
    history: HistoryComparison,
    prefix: &'p [u8],
    candidates: CandidateKeys,
}

impl RowComparer<'_> {
    /// Compares two rows of the same revision.
    fn compare_pair(&mut self, one: Option<&StoreRow<'_>>, other: Option<&StoreRow<'_>>) -> Result<()> {
        let (Some(one), Some(other)) = (one, other) else { return Ok(()) };
        if one.row.key == other.row.key && one.row.value == other.row.value {
            self.history.common += 1;
            return Ok(());
        }

        self.set_diverged(one.change.rev);
        self.history.a.rows += 1;
        self.history.b.rows += 1;
        self.add_candidate(one)?;
        self.add_candidate(other)
    }

    /// Counts a row that the other store lacks. `reach` is the last known revision of that store.
    fn count_unmatched(
        &mut self,
        mut unmatched: UnmatchedRows,
        row: Option<&StoreRow<'_>>,
        own_span: &StoreRevisionRange,
        other_span: &StoreRevisionRange,
        reach: i64,
    ) -> Result<UnmatchedRows> {
        let Some(row) = row else { return Ok(unmatched) };
        let main = row.change.rev.main;
        unmatched.rows += 1;

        let compacted = other_span.compacted_revision();
        let is_compacted_there = compacted.is_some_and(|compacted| main <= compacted);
        // If this store is compacted as far, the row is the newest one of a key that existed then, and the other store
        // would have it too. Tombstones are an exception, because some servers keep them.
        let is_compacted_as_far = own_span.finished >= compacted;
        let may_be_removed = row.change.is_tombstone || !is_compacted_as_far;
        if is_compacted_there && may_be_removed {
            unmatched.compacted += 1;
        } else if is_compacted_there {
            // The other store had the row, and changed the key later, up to its compacted revision.
            self.set_diverged(MvccRevision { main: compacted.unwrap_or(main), sub: 0 });
        } else if main <= reach {
            self.set_diverged(row.change.rev);
        }

        self.add_candidate(row)?;
        Ok(unmatched)
    }

    fn set_diverged(&mut self, rev: MvccRevision) {
        self.history.diverged = Some(self.history.diverged.map_or(rev, |known| known.min(rev)));
    }

    fn add_candidate(&mut self, row: &StoreRow<'_>) -> Result<()> {
        let key = row.parse_value()?.key;
        if !key.is_empty() && key.starts_with(self.prefix) {
            self.candidates.add_key(key);
        }
        Ok(())
    }
}

/// The keys that may differ, as a Bloom filter with one bit for each. A surplus key is only compared needlessly.
struct CandidateKeys {
    hasher: RandomState,
    bits: Vec<u8>,
    is_empty: bool,
}

impl CandidateKeys {
    fn new(bytes: usize) -> Self {
        CandidateKeys { hasher: RandomState::new(), bits: vec![0; bytes.max(1)], is_empty: true }
    }

    /// Returns the index of the byte with the bit of a key, and the mask of that bit.
    fn locate_bit(&self, key: &[u8]) -> (usize, u8) {
        let hash = self.hasher.hash_one(key);
        (usize::try_from(hash / 8 % self.bits.len() as u64).unwrap_or(0), 1 << (hash % 8))
    }

    fn add_key(&mut self, key: &[u8]) {
        let (at, mask) = self.locate_bit(key);
        if let Some(byte) = self.bits.get_mut(at) {
            *byte |= mask;
        }
        self.is_empty = false;
    }

    fn may_contain(&self, key: &[u8]) -> bool {
        let (at, mask) = self.locate_bit(key);
        self.bits.get(at).is_some_and(|byte| byte & mask != 0)
    }
}

/// Number and size of the differing keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DifferenceCounts {
    /// Keys that only the second store has.
    pub added: u64,
    /// Keys that only the first store has.
    pub removed: u64,
    /// Keys with different values.
    pub changed: u64,
    /// Keys with the same value, but different revisions or leases.
    pub touched: u64,
    /// Size of their names and values in the first store, in bytes.
    pub bytes_a: u64,
    /// Size of their names and values in the second store, in bytes.
    pub bytes_b: u64,
}

impl DifferenceCounts {
    fn add_difference(&mut self, difference: &KeyDifference) {
        match difference.kind {
            DifferenceKind::Added => self.added += 1,
            DifferenceKind::Removed => self.removed += 1,
            DifferenceKind::Changed => self.changed += 1,
            DifferenceKind::Touched => self.touched += 1,
        }
        self.bytes_a += size_in_bytes(difference.a.as_ref());
        self.bytes_b += size_in_bytes(difference.b.as_ref());
    }
}

fn size_in_bytes(item: Option<&StoredKey>) -> u64 {
    item.map_or(0, |item| (item.key.len() + item.value.as_ref().map_or(0, Vec::len)) as u64)
}

/// Counts differences.
#[derive(Debug)]
pub struct DifferenceCounter {
    total: DifferenceCounts,
    groups: PrefixGroups<DifferenceCounts>,
}

/// Numbers of differences.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DifferenceSummary {
    /// All differences.
    pub total: DifferenceCounts,
    /// Differences by prefix, in order. Prefixes without differences are omitted.
    pub prefixes: Vec<(Vec<u8>, DifferenceCounts)>,
    /// Differences of all other prefixes, if there are more than can be counted separately.
    pub rest: Option<DifferenceCounts>,
}

impl DifferenceCounter {
    /// Starts without differences.
    pub fn new(grouping: KeyGrouping) -> Self {
        DifferenceCounter { total: DifferenceCounts::default(), groups: PrefixGroups::new(grouping) }
    }

    pub fn add_difference(&mut self, difference: &KeyDifference) {
        self.total.add_difference(difference);
        let number = self.groups.entry_number(difference.key_name());
        if let Some(counts) = self.groups.entry_mut(number) {
            counts.add_difference(difference);
        }
    }

    /// Returns the numbers.
    pub fn finish(self) -> DifferenceSummary {
        let (prefixes, rest) = self.groups.into_entries();
        DifferenceSummary {
            total: self.total,
            prefixes,
            rest: Some(rest).filter(|rest| *rest != DifferenceCounts::default()),
        }
    }
}
