//! Iteration over all rows of the store.

use super::{KEY_BUCKET, RevisionGaps, RowError, RowKey, StoredKeyValue};
use crate::format::bolt::{BoltBucket, BoltFile, BoltRow, PageSet, TreeWalk};
use crate::format::missing_keys::check_no_missing_keys;
use crate::format::read_ahead::ReadGate;
use crate::format::snapshot_stats::read_compactions;
use crate::format::storage_error::{Result, StorageError};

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

    /// Iterates over the rows in the order of revisions.
    pub(in crate::format) fn iter_rows<'s>(&'s mut self, gate: Option<&'s ReadGate>) -> StoreRows<'s> {
        let walk = self.bucket.as_ref().map(|bucket| TreeWalk::new(self.image, bucket, &mut self.visited, gate));
        // A file with a SHA-256 is as its member had it. Compactions that cannot be read are an error for callers that need them.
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
        let Some(walk) = &mut self.walk else { return self.image.check_nothing_skipped().map(|()| None) };
        let (image, is_picky) = (self.image, self.image.read_control().skips_damage());
        if self.is_first && walk.is_at_end() {
            self.is_first = false;
            let whole = self.gaps.map_or(Ok(()), |gaps| check_no_missing_keys(image, walk.visited_pages(), gaps));
            whole.or_else(|problem| image.read_control().skip_or_fail(problem))?;
        }
        let row =
            walk.next_valid_row(|row| if is_picky { StoreRow::parse(image, *row)?.check_value() } else { Ok(()) })?;
        let row = row.map(|row| StoreRow::parse(image, row)).transpose()?;
        if row.is_none() && self.is_empty {
            image.check_nothing_skipped()?;
        }
        self.is_empty = false;
        if let (Some(gaps), Some(row)) = (&mut self.gaps, &row) {
            gaps.add_row(row.change.rev);
            match gaps.check_none_missing(image) {
                Err(problem) if image.read_control().try_skip(&problem) => self.gaps = None,
                found => found?,
            }
        }
        Ok(row)
    }
}

/// A row of the store.
#[derive(Clone, Copy)]
pub(in crate::format) struct StoreRow<'r> {
    image: &'r BoltFile,
    pub(in crate::format) row: BoltRow<'r>,
    pub(in crate::format) change: RowKey,
}

impl<'r> StoreRow<'r> {
    fn parse(image: &'r BoltFile, row: BoltRow<'r>) -> Result<Self> {
        let row = StoreRow { image, row, change: RowKey::default() };
        let change = RowKey::parse(row.row.key).map_err(|flaw| row.locate_error(flaw))?;
        Ok(StoreRow { change, ..row })
    }

    /// Decodes its value.
    pub(in crate::format) fn parse_value(&self) -> Result<StoredKeyValue<'r>> {
        let rev = self.change.rev;
        StoredKeyValue::parse(self.row.value).map_err(|source| self.locate_error(RowError::Value { rev, source }))
    }

    /// Checks that its value is what etcd writes at its revision.
    pub(in crate::format) fn check_value(&self) -> Result<()> {
        self.change.parse_value(self.row.value).map(|_| ()).map_err(|flaw| self.locate_error(flaw))
    }

    fn locate_error(&self, flaw: RowError) -> StorageError {
        StorageError::new(self.image.row_location(KEY_BUCKET, &self.row), flaw)
    }
}

/// Passes each row of the store to `take`, in the order of revisions, until `take` returns `false`.
///
/// # Errors
/// The first damaged page or row.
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::fixtures::write_temp_database;
    use crate::fixtures::{row_key, row_value};
    use crate::format::bolt::fixture::{self, PAGE};
    use crate::format::read_ahead::ReadControl;
    use crate::format::schema::ClusterRecords;

    #[test]
    fn store_without_readable_pages_is_not_reported_empty() {
        let pair = StoredKeyValue { key: b"k", created: 2, modified: 2, version: 1, value: &[b'v'; PAGE], lease: 0 };
        let whole =
            fixture::database_file(&[("key", vec![(row_key(2, 0, false), row_value(&pair))]), ("meta", vec![])]);
        let file = write_temp_database(&whole);
        let image = BoltFile::open(&file.path).unwrap();
        let (root, store) = (image.active_meta().root, image.find_bucket(KEY_BUCKET).unwrap().unwrap().root);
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
}
