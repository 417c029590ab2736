//! History of one key.

use crate::format::bolt::BoltFile;
use crate::format::mvcc::{KeyStore, MvccRevision, RowKey, StoredKeyValue};
use crate::format::read_ahead::{ReadGate, run_with_read_ahead};
use crate::format::snapshot_stats::read_compactions;
use crate::format::storage_error::{Result, StorageError, StorageFileError};

/// Memory for the rows that the first read keeps. A longer history needs a second read of the file.
const FIRST_READ_BYTES: usize = 16 << 20;
/// Approximate overhead of a row in memory.
const ROW_OVERHEAD: usize = 64;

/// Passes the rows of one key to `take`, in the order of revisions, until `take` returns `false`. A tombstone contains only the key.
/// Compacted rows are left out, even if the file still has them. So a history can begin with a tombstone.
///
/// Rows are passed on only after the file was read to its end and its SHA-256 was verified. Memory: 16 MB for rows, and two more rows.
///
/// # Errors
/// The file is damaged, or it changed while it was read.
pub fn read_key_history(
    image: &BoltFile,
    key: &[u8],
    take: impl FnMut(RowKey, StoredKeyValue<'_>) -> bool,
) -> Result<()> {
    read_key_history_with(image, key, FIRST_READ_BYTES, take)
}

pub(super) fn read_key_history_with(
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
    let mut hand_out = |change: RowKey, value: &[u8]| match StoredKeyValue::parse(value) {
        Ok(pair) => Ok(take(change, pair)),
        Err(_) => Err(StorageError::new(image.file_location(), StorageFileError::Changed)),
    };
    let last = kept.last().map(|(change, _)| change.rev);
    for (change, value) in kept {
        if !hand_out(change, &value)? {
            return Ok(());
        }
    }
    if !is_all {
        for_each_retained_row(image, key, None, last, hand_out)?;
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
