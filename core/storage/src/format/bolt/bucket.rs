//! The buckets of a file. Each is a row of the root tree. A small bucket is stored in that row.
//!
//! | offset in value | bytes | field |
//! | --------------- | ----- | --- |
//! | 0  | 8 | root page of the bucket's tree, or 0 for an inline bucket |
//! | 8  | 8 | sequence, which etcd does not use |
//! | 16 | the rest | of an inline bucket: a leaf page as described in `page`, with the number 0 |
//!
//! Source: bbolt's `internal/common/bucket.go` and `inode.go`.

use super::bolt_file::{BoltError, BoltFile};
use super::page::{LEAF_FLAG, PageHeader, PageSet, u64_at};
use super::survey::TreeShape;
use super::tree_walk::{BoltRow, TreeWalk};
use crate::format::read_ahead::ReadGate;
use crate::format::storage_error::{FileLocation, Result, StorageError, escape_name};

/// The length of the entry before its inline page.
pub(super) const BUCKET_HEADER: usize = 16;
/// The largest number of buckets; etcd has ten.
const MAX_BUCKETS: usize = 256;
/// The longest inline page: a quarter of the largest page size in use.
pub(super) const MAX_INLINE_SIZE: usize = 16 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BoltBucket {
    pub name: Box<[u8]>,
    /// The location of its rows.
    pub root: BucketRoot,
    /// The offset of its entry in the file, in bytes.
    pub entry_offset: u64,
}

/// The location of a bucket's rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BucketRoot {
    /// A tree with this root page.
    Page(u64),
    /// The inline leaf page.
    Inline(Box<[u8]>),
}

impl BucketRoot {
    /// Encodes the value of the bucket's entry.
    pub(super) fn encode_entry(&self) -> Vec<u8> {
        let (root, inline) = match self {
            BucketRoot::Page(page) => (*page, &[][..]),
            BucketRoot::Inline(page) => (0, &**page),
        };
        let mut entry = root.to_le_bytes().to_vec();
        entry.resize(BUCKET_HEADER, 0);
        entry.extend(inline);
        entry
    }
}

impl BoltBucket {
    fn from_row(row: &BoltRow<'_>) -> Result<Self, BoltError> {
        if !row.is_bucket {
            return Err(BoltError::NotABucket(escape_name(row.key)));
        }

        let root = u64_at(row.value, 0).ok_or(BoltError::BucketEntry("the entry is too short"))?;
        let name = row.key.into();
        if root != 0 {
            return Ok(BoltBucket { name, root: BucketRoot::Page(root), entry_offset: row.offset });
        }

        let bytes = row.value.get(BUCKET_HEADER..).unwrap_or_default();
        let header = PageHeader::read(bytes).ok_or(BoltError::BucketEntry("the inline page is too short"))?;
        if header.flags != LEAF_FLAG || header.id != 0 || header.overflow != 0 {
            return Err(BoltError::BucketEntry("the inline page is not a leaf"));
        }
        if bytes.len() > MAX_INLINE_SIZE {
            return Err(BoltError::BucketEntry("the inline page is too long"));
        }

        header.check_fits(bytes.len())?;
        Ok(BoltBucket { name, root: BucketRoot::Inline(bytes.into()), entry_offset: row.offset })
    }
}

impl BoltFile {
    /// Reads the buckets in the order of their names. Each error is passed to `report`, which may end the reading.
    ///
    /// # Errors
    /// The errors that `report` returns.
    pub(in crate::format) fn read_buckets_with(
        &self,
        visited: &mut PageSet,
        gate: Option<&ReadGate>,
        mut report: impl FnMut(StorageError) -> Result<()>,
    ) -> Result<(Vec<BoltBucket>, TreeShape)> {
        let mut buckets = Vec::new();
        let mut walk = TreeWalk::over_root(self, visited, gate);
        loop {
            let row = match walk.next_row() {
                Ok(Some(row)) => row,
                Ok(None) => return Ok((buckets, walk.tree_shape())),
                Err(error) => {
                    report(error)?;
                    continue;
                }
            };
            if buckets.len() == MAX_BUCKETS {
                report(StorageError::new(self.file_location(), BoltError::TooManyBuckets(MAX_BUCKETS)))?;
                return Ok((buckets, walk.tree_shape()));
            }

            match BoltBucket::from_row(&row) {
                Ok(bucket) => buckets.push(bucket),
                Err(cause) => report(StorageError::new(self.row_location(row.key, &row), cause))?,
            }
        }
    }

    /// Reads the buckets in the order of their names.
    ///
    /// # Errors
    /// The root tree is corrupt.
    pub fn read_buckets(&self) -> Result<Vec<BoltBucket>> {
        let pass = |problem| self.read_control().skip_or_fail(problem);
        let (buckets, _) = self.read_buckets_with(&mut PageSet::new(self.active_meta().pages), None, pass)?;
        if buckets.is_empty() {
            self.check_nothing_skipped()?;
        }
        Ok(buckets)
    }

    /// Returns the bucket of this name, if it exists.
    ///
    /// # Errors
    /// The root tree is corrupt.
    pub(crate) fn find_bucket(&self, name: &[u8]) -> Result<Option<BoltBucket>> {
        Ok(self.read_buckets()?.into_iter().find(|bucket| &*bucket.name == name))
    }

    /// Returns the location of a row in a bucket.
    pub(crate) fn row_location(&self, bucket: &[u8], row: &BoltRow<'_>) -> FileLocation {
        let location = if row.page == 0 { self.file_location() } else { self.page_location(row.page) };
        FileLocation { element: Some(u32::from(row.element)), ..location.in_bucket(bucket) }
    }
}
