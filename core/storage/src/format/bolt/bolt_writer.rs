//! Writes a database file: first the pages, and the two meta pages last.
//!
//! | offset | bytes | |
//! | ------ | ----- | --- |
//! | 0 | page size | meta page 0, of the newer transaction |
//! | page size | page size | meta page 1, of the previous transaction, with the same root |
//! | 2 × page size | | pages that existed before, if any, and the appended pages |
//!
//! Both meta pages are like those in a snapshot from a member. Neither has a freelist, because etcd finds free pages
//! itself.

use std::collections::BTreeMap;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::bolt_file::{BoltError, BoltFile};
use super::bucket::{BoltBucket, BucketRoot, MAX_INLINE_SIZE};
use super::meta_page::{MetaPage, encode_meta_page};
use super::page::{ELEMENT_SIZE, PAGE_HEADER_SIZE, PageSet};
use super::page_builder::PageBuilder;
use super::tree_walk::TreeWalk;
use crate::format::read_ahead::ReadGate;
use crate::format::storage_error::{FileLocation, Result, StorageError, StorageFileError};

/// The fill percentage of pages, the same as in etcd's defragmentation. The rest is for keys inserted later.
const FILL_PERCENT: usize = 90;
/// The first page after the meta pages.
const FIRST_DATA_PAGE: u64 = 2;
/// An inline bucket takes at most this fraction of a page.
const INLINE_DIVISOR: usize = 4;

/// Writes a database file.
#[derive(Debug)]
pub struct BoltWriter<W> {
    to: W,
    path: PathBuf,
    page_size: u32,
    size: usize,
    fill: usize,
    next: u64,
}

impl<W: Write + Seek> BoltWriter<W> {
    /// Starts a new file. `path` is used in errors.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn new(to: W, path: &Path, page_size: u32) -> Result<Self> {
        Self::after_pages(to, path, page_size, FIRST_DATA_PAGE)
    }

    /// Continues after the existing pages of a file.
    pub(super) fn after_pages(to: W, path: &Path, page_size: u32, pages: u64) -> Result<Self> {
        let size = usize::try_from(page_size).unwrap_or(usize::MAX);
        let fill = size.saturating_mul(FILL_PERCENT) / 100;
        let mut out = BoltWriter { to, path: path.to_owned(), page_size, size, fill, next: pages };
        out.seek_to_page(pages)?;
        Ok(out)
    }

    fn seek_to_page(&mut self, page: u64) -> Result<()> {
        let sought = self.to.seek(SeekFrom::Start(page.saturating_mul(u64::from(self.page_size))));
        sought.map(|_| ()).map_err(|error| self.write_error(error))
    }

    /// Appends a page with its overflow pages, and returns its number.
    pub(super) fn append_page(&mut self, draft: &PageBuilder) -> Result<u64> {
        let id = self.next;
        let pages = draft.len().div_ceil(self.size);
        self.write_padded(draft, id, pages).map_err(|error| self.write_error(error))?;
        self.next = self.next.saturating_add(pages as u64);
        Ok(id)
    }

    fn write_padded(&mut self, draft: &PageBuilder, id: u64, pages: usize) -> io::Result<()> {
        let padding = vec![0; pages.saturating_mul(self.size).saturating_sub(draft.len())];
        let overflow = u32::try_from(pages.saturating_sub(1)).map_err(|_| io::ErrorKind::FileTooLarge)?;

        self.to.write_all(&draft.encode_head(id, overflow)?)?;
        self.to.write_all(draft.data())?;
        self.to.write_all(&padding)
    }

    /// Writes the meta pages, which make the file a valid database, and returns the underlying writer.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(super) fn finish(mut self, root: u64, transaction: u64) -> Result<W> {
        self.seek_to_page(0)?;
        for page in 0..FIRST_DATA_PAGE {
            let transaction = transaction.saturating_add(1).saturating_sub(page);
            let meta = MetaPage { page_size: self.page_size, root, freelist: None, pages: self.next, transaction };
            let mut bytes = encode_meta_page(&meta, page);
            bytes.resize(self.size, 0);
            self.to.write_all(&bytes).map_err(|error| self.write_error(error))?;
        }

        self.to.flush().map_err(|error| self.write_error(error))?;
        Ok(self.to)
    }

    /// Returns the target length of a page with several elements.
    fn fill_size(&self) -> usize {
        self.fill
    }

    /// Fills pages completely.
    #[cfg(any(test, feature = "fixtures"))]
    pub(super) fn with_full_pages(mut self) -> Self {
        self.fill = self.size;
        self
    }

    /// Returns the longest page without overflow pages.
    pub(super) fn page_size(&self) -> usize {
        self.size
    }

    /// Returns the longest inline page.
    pub(super) fn max_inline_size(&self) -> usize {
        (self.size / INLINE_DIVISOR).min(MAX_INLINE_SIZE)
    }

    pub(super) fn write_error(&self, error: io::Error) -> StorageError {
        StorageError::new(FileLocation::for_file(&self.path), StorageFileError::Write(error))
    }
}

// Writes a tree from the lowest key to the highest. Each page is written when it is full. Only the first keys and
// numbers of its children are kept for a branch, so that memory is bounded for any number of rows.

/// The fewest children of a branch, as in bbolt.
const MIN_CHILDREN: usize = 2;

/// A child page of a branch: its first key and its number.
pub(super) type ChildPage = (Box<[u8]>, u64);

/// Writes a tree.
#[derive(Debug)]
pub(super) struct TreeWriter {
    leaf: PageBuilder,
    levels: Vec<PendingBranch>,
}

/// The children of a branch that was not written yet.
#[derive(Debug, Default)]
struct PendingBranch {
    children: Vec<ChildPage>,
    size: usize,
}

impl TreeWriter {
    pub(super) fn new() -> Self {
        TreeWriter { leaf: PageBuilder::new_leaf(), levels: Vec::new() }
    }

    /// Appends a row.
    pub(super) fn push_row<W: Write + Seek>(
        &mut self,
        out: &mut BoltWriter<W>,
        key: &[u8],
        value: &[u8],
        is_bucket: bool,
    ) -> Result<()> {
        if !self.leaf.is_empty() && !self.leaf.has_room(key.len().saturating_add(value.len()), out.fill_size()) {
            self.write_leaf(out)?;
        }
        self.leaf.push_row(key, value, is_bucket).map_err(|error| out.write_error(error))
    }

    /// Completes a bucket, which is inline if it is small.
    pub(super) fn finish_bucket<W: Write + Seek>(self, out: &mut BoltWriter<W>) -> Result<BucketRoot> {
        if self.levels.is_empty() && self.leaf.len() <= out.max_inline_size() {
            return self.leaf.encode_inline().map(BucketRoot::Inline).map_err(|error| out.write_error(error));
        }
        self.finish_pages(out).map(BucketRoot::Page)
    }

    /// Completes a tree, and returns its root page.
    pub(super) fn finish_pages<W: Write + Seek>(mut self, out: &mut BoltWriter<W>) -> Result<u64> {
        self.write_leaf(out)?;

        let mut depth = 0;
        while let Some(level) = self.levels.get_mut(depth) {
            let children = std::mem::take(&mut level.children);
            let is_top = depth + 1 == self.levels.len();
            if is_top && let [(_, root)] = children.as_slice() {
                return Ok(*root);
            }

            depth += 1;
            let most = out.fill_size();
            for branch in write_last_branches(out, children, most)? {
                self.add_child(out, depth, branch)?;
            }
        }
        Ok(0)
    }

    fn write_leaf<W: Write + Seek>(&mut self, out: &mut BoltWriter<W>) -> Result<()> {
        let id = out.append_page(&self.leaf)?;
        let key = self.leaf.first_key().into();
        self.leaf.clear();
        self.add_child(out, 0, (key, id))
    }

    /// Adds a page to its branch, and writes each branch that is full.
    fn add_child<W: Write + Seek>(&mut self, out: &mut BoltWriter<W>, depth: usize, child: ChildPage) -> Result<()> {
        if depth == self.levels.len() {
            self.levels.push(PendingBranch::default());
        }
        let Some(level) = self.levels.get_mut(depth) else { return Ok(()) };
        level.size += ELEMENT_SIZE + child.0.len();
        level.children.push(child);

        let Some(full) = level.take_full(out.fill_size()) else { return Ok(()) };
        let branch = write_branch(out, &full)?;
        self.add_child(out, depth + 1, branch)
    }
}

impl PendingBranch {
    /// Removes the children of a full page, if enough are left for another page.
    fn take_full(&mut self, fill: usize) -> Option<Vec<ChildPage>> {
        if self.size.saturating_add(PAGE_HEADER_SIZE) <= fill {
            return None;
        }

        let mut size = PAGE_HEADER_SIZE;
        let mut fitting = 0;
        for (key, _) in &self.children {
            size += ELEMENT_SIZE + key.len();
            if size > fill {
                break;
            }
            fitting += 1;
        }

        let count = MIN_CHILDREN.max(fitting);
        if self.children.len() < count + MIN_CHILDREN {
            return None;
        }

        let full: Vec<ChildPage> = self.children.drain(..count).collect();
        self.size -= full.iter().map(|(key, _)| ELEMENT_SIZE + key.len()).sum::<usize>();
        Some(full)
    }
}

/// Writes the branches of the remaining children: one, or two if one would be longer than `most`. Two are enough,
/// because at most one child exceeds a full page.
pub(super) fn write_last_branches<W: Write + Seek>(
    out: &mut BoltWriter<W>,
    mut children: Vec<ChildPage>,
    most: usize,
) -> Result<Vec<ChildPage>> {
    let length = PAGE_HEADER_SIZE + children.iter().map(|(key, _)| ELEMENT_SIZE + key.len()).sum::<usize>();
    let split = length > most && children.len() >= 2 * MIN_CHILDREN;
    let last = if split { children.split_off(children.len() - MIN_CHILDREN) } else { Vec::new() };

    let branches = [children, last].into_iter().filter(|children| !children.is_empty());
    branches.map(|children| write_branch(out, &children)).collect()
}

/// Writes a branch, and returns it as a child.
pub(super) fn write_branch<W: Write + Seek>(out: &mut BoltWriter<W>, children: &[ChildPage]) -> Result<ChildPage> {
    let mut draft = PageBuilder::new_branch();
    for (key, child) in children {
        draft.push_child(key, *child).map_err(|error| out.write_error(error))?;
    }
    Ok((draft.first_key().into(), out.append_page(&draft)?))
}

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
    pub value: Vec<u8>,
}

impl BoltChanges {
    /// Returns the row to append to this bucket, if any.
    fn find_appended_row(&self, bucket: &[u8]) -> Option<&AppendedRow> {
        self.appended.as_ref().filter(|row| row.bucket == bucket)
    }
}

/// Rewrites a database, with its rows in order and without free pages.
///
/// # Errors
/// The new file cannot be written, or the old one is corrupt.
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
    for name in changes.buckets.keys() {
        buckets.entry(name.as_slice().into()).or_default();
    }
    if let Some(row) = &changes.appended {
        buckets.entry(row.bucket.as_slice().into()).or_default();
    }

    let mut root = TreeWriter::new();
    for (name, bucket) in &buckets {
        let mut tree = TreeWriter::new();
        if let Some(rows) = changes.buckets.get(&**name) {
            push_all(&mut tree, rows, &mut out)?;
        } else if let Some(bucket) = bucket {
            copy_bucket(image, gate, bucket, &mut visited, &mut tree, &mut out)?;
        }
        if let Some(row) = changes.find_appended_row(name) {
            tree.push_row(&mut out, &row.key, &row.value, false)?;
        }

        let entry = tree.finish_bucket(&mut out)?.encode_entry();
        root.push_row(&mut out, name, &entry, true)?;
    }

    let root_page = root.finish_pages(&mut out)?;
    out.finish(root_page, image.active_meta().transaction)
}

/// Receives the next row of a bucket: its key and its value.
pub(in crate::format) type RowPusher<'p> = &'p mut dyn FnMut(&[u8], &[u8]) -> Result<()>;

/// Writes a database bucket by bucket, with any number of rows.
pub(in crate::format) struct DatabaseBuilder<W> {
    out: BoltWriter<W>,
    /// The rows of the root: the buckets that were written.
    entries: BucketRows,
}

impl<W: Write + Seek> DatabaseBuilder<W> {
    pub(in crate::format) fn new(out: BoltWriter<W>) -> Self {
        DatabaseBuilder { out, entries: BucketRows::new() }
    }

    /// Writes a bucket with the rows that `fill` pushes, in the order of their keys.
    pub(in crate::format) fn write_bucket<T, E: From<StorageError>>(
        &mut self,
        name: &[u8],
        fill: impl FnOnce(RowPusher<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut tree = TreeWriter::new();
        let result = fill(&mut |key, value| tree.push_row(&mut self.out, key, value, false))?;
        self.entries.insert(name.to_vec(), tree.finish_bucket(&mut self.out)?.encode_entry());
        Ok(result)
    }

    /// Copies the buckets of a database that were not written.
    pub(in crate::format) fn copy_other_buckets(&mut self, image: &BoltFile) -> Result<()> {
        let mut visited = PageSet::new(image.active_meta().pages);
        for bucket in image.read_buckets()? {
            if !self.entries.contains_key(&*bucket.name) {
                let mut tree = TreeWriter::new();
                copy_bucket(image, None, &bucket, &mut visited, &mut tree, &mut self.out)?;
                self.entries.insert(bucket.name.to_vec(), tree.finish_bucket(&mut self.out)?.encode_entry());
            }
        }
        Ok(())
    }

    /// Completes the file as the transaction that follows this one.
    pub(in crate::format) fn finish(self, transaction: u64) -> Result<W> {
        let DatabaseBuilder { mut out, entries } = self;
        let mut root = TreeWriter::new();
        for (name, entry) in &entries {
            root.push_row(&mut out, name, entry, true)?;
        }

        let root_page = root.finish_pages(&mut out)?;
        out.finish(root_page, transaction)
    }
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
