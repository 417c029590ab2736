//! Comparison of the rows of two stores by revision.

use std::cmp::Ordering;

use super::ComparedStore;
use crate::format::mvcc::{FingerprintSet, KeyStore, MvccRevision, StoreRevisionRange, StoreRow, StoreRows};
use crate::format::read_ahead::ReadGate;
use crate::format::storage_error::Result;

/// Comparison of two histories, up to the requested revisions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistoryComparison {
    /// Number of rows that both stores have.
    pub common: u64,
    /// Rows that only the first store has.
    pub a: UnmatchedRows,
    /// Rows that only the second store has.
    pub b: UnmatchedRows,
    /// First revision at which the histories differ. If that revision was compacted, it is the last revision that it can be. The stores
    /// then no longer belong to the same cluster, or one of them applied a wrong change.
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

/// Compares all rows of two stores. Returns the keys that may differ, or `None` if there are too many to keep.
pub(super) fn compare_rows(
    sides: &mut [ComparedStore<'_>; 2],
    gates: [&ReadGate; 2],
    prefix: &[u8],
    candidates: FingerprintSet,
) -> Result<(HistoryComparison, Option<FingerprintSet>)> {
    let [a, b] = sides;
    let compacted = [a.span.compacted_revision(), b.span.compacted_revision()];
    let finished = [a.span.finished, b.span.finished];
    let mut joint = RowComparer {
        history: HistoryComparison::default(),
        compacted,
        finished,
        prefix,
        candidates: Some(candidates),
    };
    let (mut store_a, mut store_b) = (KeyStore::open(a.image)?, KeyStore::open(b.image)?);
    let (mut rows_a, mut rows_b) = (store_a.iter_rows(Some(gates[0])), store_b.iter_rows(Some(gates[1])));
    let (upto_a, upto_b) = (a.revision.unwrap_or(i64::MAX), b.revision.unwrap_or(i64::MAX));
    let mut one = next_row_until(&mut rows_a, upto_a, &mut a.span)?;
    let mut other = next_row_until(&mut rows_b, upto_b, &mut b.span)?;
    loop {
        let order = match (&one, &other) {
            (None, None) => return Ok((joint.history, joint.candidates)),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(one), Some(other)) => one.change.rev.cmp(&other.change.rev),
        };
        if order.is_eq() {
            joint.compare_pair(one.as_ref(), other.as_ref())?;
        } else if order.is_lt() {
            joint.history.a = joint.count_unmatched(
                joint.history.a,
                one.as_ref(),
                1,
                known_revision(other.as_ref(), &b.span, upto_b),
            )?;
        } else {
            joint.history.b = joint.count_unmatched(
                joint.history.b,
                other.as_ref(),
                0,
                known_revision(one.as_ref(), &a.span, upto_a),
            )?;
        }
        if order.is_le() {
            one = next_row_until(&mut rows_a, upto_a, &mut a.span)?;
        }
        if order.is_ge() {
            other = next_row_until(&mut rows_b, upto_b, &mut b.span)?;
        }
    }
}

fn next_row_until<'r>(
    rows: &'r mut StoreRows<'_>,
    upto: i64,
    span: &mut StoreRevisionRange,
) -> Result<Option<StoreRow<'r>>> {
    let row = rows.next_row()?;
    if let Some(row) = &row {
        span.add_row(row.change.rev);
    }
    Ok(row.filter(|row| row.change.rev.main <= upto))
}

/// Returns the last revision up to which the history of a store is known: that of its current row, or of its last row.
fn known_revision(row: Option<&StoreRow<'_>>, span: &StoreRevisionRange, upto: i64) -> i64 {
    row.map(|row| row.change.rev).or(span.last).map_or(0, |rev| rev.main.min(upto))
}

struct RowComparer<'p> {
    history: HistoryComparison,
    compacted: [Option<i64>; 2],
    finished: [Option<i64>; 2],
    prefix: &'p [u8],
    candidates: Option<FingerprintSet>,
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

    /// Counts a row that the other store lacks. `reach` is the last known revision of the other store.
    fn count_unmatched(
        &mut self,
        mut alone: UnmatchedRows,
        row: Option<&StoreRow<'_>>,
        other: usize,
        reach: i64,
    ) -> Result<UnmatchedRows> {
        let Some(row) = row else { return Ok(alone) };
        let main = row.change.rev.main;
        alone.rows += 1;
        let compacted = self.compacted.get(other).copied().flatten();
        let is_before = compacted.is_some_and(|compacted| main <= compacted);
        // If this store is compacted as far, the row is the newest one of a key that existed then, and the other store would have it too.
        // Tombstones are an exception, because some servers keep them.
        let own = self.finished.get(1 - other).copied().flatten();
        if is_before && (row.change.is_tombstone || own < compacted) {
            alone.compacted += 1;
        } else if is_before {
            // The other store had the row, and changed the key later, up to its compacted revision.
            self.set_diverged(MvccRevision { main: compacted.unwrap_or(main), sub: 0 });
        } else if main <= reach {
            self.set_diverged(row.change.rev);
        }
        self.add_candidate(row)?;
        Ok(alone)
    }

    fn set_diverged(&mut self, rev: MvccRevision) {
        self.history.diverged = Some(self.history.diverged.map_or(rev, |known| known.min(rev)));
    }

    fn add_candidate(&mut self, row: &StoreRow<'_>) -> Result<()> {
        let key = row.parse_value()?.key;
        let belongs = !key.is_empty() && key.starts_with(self.prefix);
        let has_room = !belongs || self.candidates.as_mut().is_none_or(|candidates| candidates.insert(key));
        if !has_room {
            self.candidates = None;
        }
        Ok(())
    }
}
