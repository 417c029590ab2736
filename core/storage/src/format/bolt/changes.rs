//! Changes to a database that is copied, and the copy that rewrites all rows.

use std::collections::BTreeMap;
use std::io::{Seek, Write};

use super::bolt_file::BoltFile;
use super::bolt_writer::BoltWriter;
use super::bucket::{BoltBucket, BucketRoot};
use super::error::BoltError;
use super::page_set::PageSet;
use super::tree_walk::TreeWalk;
use super::tree_writer::TreeWriter;
use crate::format::read_ahead::ReadGate;
use crate::format::storage_error::{Result, StorageError};

/// The rows of a bucket, in the order of their keys.
pub type BucketRows = BTreeMap<Vec<u8>, Vec<u8>>;

/// The changes to apply to a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BoltChanges {
    /// Buckets whose rows are all replaced. Missing buckets are created.
    pub buckets: BTreeMap<Vec<u8>, BucketRows>,
    /// A row to append to a bucket.
    pub appended: Option<AppendedRow>,
}

/// A row to append to a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppendedRow {
    /// The bucket; it is created if missing.
    pub bucket: Vec<u8>,
    /// The key of the row, which must be greater than all others in the bucket.
    pub key: Vec<u8>,
    /// The value of the row.
    pub value: Vec<u8>,
}

impl BoltChanges {
    /// Returns the row to append to this bucket, if any.
    pub(super) fn find_appended_row(&self, bucket: &[u8]) -> Option<&AppendedRow> {
        self.appended.as_ref().filter(|row| row.bucket == bucket)
    }
}

/// Rewrites a database, with its rows in order and without free pages.
///
/// # Errors
/// The new file cannot be written, or the old one is damaged.
pub fn rewrite_database<W: Write + Seek>(
    image: &BoltFile,
    gate: Option<&ReadGate>,
    changes: &BoltChanges,
    mut out: BoltWriter<W>,
) -> Result<W> {
    let mut visited = PageSet::new(image.active_meta().pages);
    let (buckets, _) = image.read_buckets_with(&mut visited, gate, Err)?;
    let mut buckets: BTreeMap<Box<[u8]>, Option<BoltBucket>> =
        buckets.into_iter().map(|bucket| (bucket.name.clone(), Some(bucket))).collect();
    for name in changes.buckets.keys().chain(changes.appended.as_ref().map(|row| &row.bucket)) {
        buckets.entry(name.as_slice().into()).or_default();
    }
    let mut root = TreeWriter::new();
    for (name, bucket) in &buckets {
        let mut tree = TreeWriter::new();
        match (changes.buckets.get(&**name), bucket) {
            (Some(rows), _) => push_all(&mut tree, rows, &mut out)?,
            (None, Some(bucket)) => copy_bucket(image, gate, bucket, &mut visited, &mut tree, &mut out)?,
            (None, None) => {}
        }
        if let Some(row) = changes.find_appended_row(name) {
            tree.push_row(&mut out, &row.key, &row.value, false)?;
        }
        let entry = tree.finish_bucket(&mut out)?.encode_entry();
        root.push_row(&mut out, name, &entry, true)?;
    }
    let root = root.finish_pages(&mut out)?;
    out.finish(root, image.active_meta().transaction)
}

/// Writes a bucket with these rows.
pub(super) fn write_bucket<W: Write + Seek>(rows: &BucketRows, out: &mut BoltWriter<W>) -> Result<BucketRoot> {
    let mut tree = TreeWriter::new();
    push_all(&mut tree, rows, out)?;
    tree.finish_bucket(out)
}

fn push_all<W: Write + Seek>(tree: &mut TreeWriter, rows: &BucketRows, out: &mut BoltWriter<W>) -> Result<()> {
    rows.iter().try_for_each(|(key, value)| tree.push_row(out, key, value, false))
}

fn copy_bucket<W: Write + Seek>(
    image: &BoltFile,
    gate: Option<&ReadGate>,
    bucket: &BoltBucket,
    visited: &mut PageSet,
    tree: &mut TreeWriter,
    out: &mut BoltWriter<W>,
) -> Result<()> {
    let mut walk = TreeWalk::new(image, bucket, visited, gate);
    while let Some(row) = walk.next_row()? {
        if row.is_bucket {
            return Err(StorageError::new(image.row_location(&bucket.name, &row), BoltError::NestedBucket));
        }
        tree.push_row(out, row.key, row.value, false)?;
    }
    Ok(())
}
