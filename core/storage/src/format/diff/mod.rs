//! Differences between two stores: two files, two revisions of one file, or a file and a cluster.
//!
//! For two files, the rows are compared first, by revision, in one read of both (`row_comparison`). This shows where the histories diverge,
//! and which keys have a row that the other store lacks. Usually these are few. Only they are then read from both stores in the order of
//! keys ([`KeyView`]), and compared ([`KeyComparer`]). If there are too many, as with unrelated stores, all keys are compared. The keys of
//! a cluster already arrive in order, so only the second part is needed.
//!
//! Memory: 8 bytes for each key that may differ, up to 8 MB; 20 MB for the keys of each store, a page of 4 MB and a value; and for each of
//! at most 100,000 prefixes its name and about 200 bytes.

mod key_comparison;
mod row_comparison;
mod summary;
#[cfg(test)]
mod tests;

use super::bolt::BoltFile;
use super::mvcc::{FingerprintSet, StoreRevisionRange};
use super::prefix::KeyGrouping;
use super::read_ahead::run_with_read_ahead;
use super::snapshot_stats::read_compactions;
use super::storage_error::{Result, StorageError};
use super::view::{KeyQuery, KeyView};

pub use key_comparison::{DifferenceKind, KeyComparer, KeyDifference};
pub use row_comparison::{HistoryComparison, UnmatchedRows};
pub use summary::{DifferenceCounter, DifferenceCounts, DifferenceSummary};

/// Memory for the keys that may differ.
const CANDIDATE_BYTES: usize = 8 << 20;
/// Memory for the keys of one store.
const KEY_BYTES: usize = 16 << 20;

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

/// Compares the keys of two files, or of one file at two revisions. Passes the differences to `take` in the order of keys, until `take`
/// returns `false`. The summary covers the differences that were passed on.
///
/// # Errors
/// A revision was compacted or is a future revision, a file is damaged, or it changed while it was read.
pub fn compare_stores(
    a: &BoltFile,
    b: &BoltFile,
    options: &DiffOptions,
    take: impl FnMut(KeyDifference) -> bool,
) -> Result<DiffResult> {
    compare_stores_with(a, b, options, (CANDIDATE_BYTES, KEY_BYTES), take)
}

fn compare_stores_with(
    a: &BoltFile,
    b: &BoltFile,
    options: &DiffOptions,
    (room, budget): (usize, usize),
    mut take: impl FnMut(KeyDifference) -> bool,
) -> Result<DiffResult> {
    let mut sides = [
        ComparedStore::open_at_revision(a, options.revision_a)?,
        ComparedStore::open_at_revision(b, options.revision_b)?,
    ];
    let candidates = FingerprintSet::new(room);
    let joined = run_with_read_ahead(a, |first| {
        run_with_read_ahead(b, |second| {
            row_comparison::compare_rows(&mut sides, [first, second], &options.prefix, candidates)
        })
    });
    let (history, candidates) = joined?;
    for side in &sides {
        side.image.check_unchanged_content()?;
        if let Some(asked) = side.revision {
            side.span.check_not_future(asked).map_err(|flaw| StorageError::new(side.image.file_location(), flaw))?;
        }
    }
    let mut summary = DifferenceCounter::new(options.grouping.clone());
    if candidates.as_ref().is_none_or(|candidates| !candidates.is_empty()) {
        let [first, second] = sides.each_ref().map(|side| {
            let wanted = KeyQuery { revision: side.revision, ..KeyQuery::with_prefix(&options.prefix) };
            KeyView::with_filter(side.image, wanted, candidates.as_ref(), budget)
        });
        let mut merge = KeyComparer::new(first?.into_keys());
        let mut tell = |difference: KeyDifference| {
            summary.add_difference(&difference);
            take(difference)
        };
        let mut goes_on = true;
        for item in second?.into_keys() {
            goes_on = goes_on && merge.add_key(item?, &mut tell)?;
            if !goes_on {
                break;
            }
        }
        if goes_on {
            merge.finish(&mut tell)?;
        }
    }
    let [a, b] = sides.map(|side| side.span);
    Ok(DiffResult { a, b, history, summary: summary.finish() })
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
            span.check_not_compacted(asked).map_err(|flaw| StorageError::new(image.file_location(), flaw))?;
        }
        Ok(ComparedStore { image, revision, span })
    }
}
