//! Single keys of a store that are found by more than their range.

use std::collections::BTreeMap;

use crate::format::bolt::BoltFile;
use crate::format::mvcc::{KeyStore, StoredKeyValue};
use crate::format::read_ahead::run_with_read_ahead;
use crate::format::snapshot_stats::read_compactions;
use crate::format::storage_error::{Result, StorageError};

/// Reads the file once, and returns what `select` makes of the existing keys at a revision, or at the newest. Memory: the results.
///
/// # Errors
/// The revision does not exist, or the file is damaged.
pub fn select_keys<T>(
    image: &BoltFile,
    revision: Option<i64>,
    mut select: impl FnMut(&StoredKeyValue<'_>) -> Option<T>,
) -> Result<BTreeMap<Vec<u8>, T>> {
    let (mut span, upto) = (read_compactions(image)?, revision.unwrap_or(i64::MAX));
    let locate = |flaw| StorageError::new(image.file_location(), flaw);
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
