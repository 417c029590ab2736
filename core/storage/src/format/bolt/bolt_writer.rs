//! Writes a database file: first the pages, and the two meta pages last.
//!
//! | offset | bytes | |
//! | ------ | ----- | --- |
//! | 0 | page size | meta page 0, of the newer transaction |
//! | page size | page size | meta page 1, of the previous transaction, with the same root |
//! | 2 × page size | | pages that existed before, if any, and the appended pages |
//!
//! Both meta pages are like those in a snapshot from a member. Neither has a freelist, because etcd finds free pages itself.

use std::collections::BTreeMap;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::bolt_file::{self, BoltError, BoltFile, MetaPage};
use super::page::{
    BRANCH_FLAG, BUCKET_FLAG, BranchElement, ELEMENT_SIZE, LEAF_FLAG, LeafElement, PAGE_HEADER_SIZE, PageHeader,
    PageSet, PageSpace,
};
use super::tree_walk::{BoltBucket, BucketRoot, MAX_LEVELS, TreeWalk, check_extent};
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
    fn after_pages(to: W, path: &Path, page_size: u32, pages: u64) -> Result<Self> {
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
    fn append_page(&mut self, draft: &PageBuilder) -> Result<u64> {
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
            let mut bytes = bolt_file::encode_meta_page(&meta, page);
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
    fn max_inline_size(&self) -> usize {
        (self.size / INLINE_DIVISOR).min(super::tree_walk::MAX_INLINE_SIZE)
    }

    fn write_error(&self, error: io::Error) -> StorageError {
        StorageError::new(FileLocation::for_file(&self.path), StorageFileError::Write(error))
    }
}

// Builds one page.
//
// | offset in page | bytes | |
// | -------------- | ----- | --- |
// | 0  | 16 | header as described in `page` |
// | 16 | 16 × count | elements, in the order of their keys |
// | 16 + 16 × count | | the key of each element and, in a leaf, its value |
// | | up to the end of the page | padding |
//
// Source: bbolt's `node.go`, `write`.

/// The largest number of elements on a page, as in bbolt.
const MAX_ELEMENTS: usize = 0xFFFE;
/// The capacity that is kept for the next page, in bytes. Memory for larger values is freed.
const MAX_KEPT_CAPACITY: usize = 1 << 20;
/// The word of a leaf element that has the position of its key.
const LEAF_POSITION_WORD: usize = 1;
/// The word of a branch element that has the position of its key.
const BRANCH_POSITION_WORD: usize = 0;

/// A page that is being built.
#[derive(Debug)]
pub(super) struct PageBuilder {
    kind: u16,
    elements: Vec<PendingElement>,
    data: Vec<u8>,
}

/// An element without the position of its key, which depends on the number of elements; `start` is the offset in the data.
#[derive(Debug)]
struct PendingElement {
    words: [u32; 4],
    start: usize,
    key: usize,
}

impl PageBuilder {
    fn new_leaf() -> Self {
        PageBuilder { kind: LEAF_FLAG, elements: Vec::new(), data: Vec::new() }
    }

    fn new_branch() -> Self {
        PageBuilder { kind: BRANCH_FLAG, elements: Vec::new(), data: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.elements.is_empty()
    }

    /// Returns the length in bytes, without padding.
    pub(super) fn len(&self) -> usize {
        PAGE_HEADER_SIZE + self.elements.len() * ELEMENT_SIZE + self.data.len()
    }

    /// Returns whether a page of `most` bytes has room for another element with this many bytes.
    pub(super) fn has_room(&self, bytes: usize, most: usize) -> bool {
        self.elements.len() < MAX_ELEMENTS && self.len().saturating_add(ELEMENT_SIZE).saturating_add(bytes) <= most
    }

    pub(super) fn first_key(&self) -> &[u8] {
        let length = self.elements.first().map_or(0, |element| element.key);
        self.data.get(..length).unwrap_or_default()
    }

    /// Appends a row to a leaf.
    pub(super) fn push_row(&mut self, key: &[u8], value: &[u8], is_bucket: bool) -> io::Result<()> {
        let flags = if is_bucket { BUCKET_FLAG } else { 0 };
        self.push_element([flags, 0, to_word(key.len())?, to_word(value.len())?], key);
        self.data.extend_from_slice(value);
        Ok(())
    }

    /// Appends a child to a branch.
    fn push_child(&mut self, key: &[u8], child: u64) -> io::Result<()> {
        let low = u32::try_from(child & u64::from(u32::MAX)).map_err(|_| too_large())?;
        let high = u32::try_from(child >> 32).map_err(|_| too_large())?;
        self.push_element([0, to_word(key.len())?, low, high], key);
        Ok(())
    }

    fn push_element(&mut self, words: [u32; 4], key: &[u8]) {
        self.elements.push(PendingElement { words, start: self.data.len(), key: key.len() });
        self.data.extend_from_slice(key);
    }

    /// Removes all elements, to build the next page of the same kind.
    pub(super) fn clear(&mut self) {
        self.elements.clear();
        self.data.clear();
        self.data.shrink_to(MAX_KEPT_CAPACITY);
    }

    /// Encodes header and elements for a page number and a number of overflow pages.
    fn encode_head(&self, id: u64, overflow: u32) -> io::Result<Vec<u8>> {
        let count = u16::try_from(self.elements.len()).map_err(|_| too_large())?;
        let mut head = Vec::with_capacity(PAGE_HEADER_SIZE + self.elements.len() * ELEMENT_SIZE);
        head.extend(id.to_le_bytes());
        head.extend(self.kind.to_le_bytes());
        head.extend(count.to_le_bytes());
        head.extend(overflow.to_le_bytes());

        let data_offset = PAGE_HEADER_SIZE + self.elements.len() * ELEMENT_SIZE;
        let position_at = if self.kind == LEAF_FLAG { LEAF_POSITION_WORD } else { BRANCH_POSITION_WORD };
        for PendingElement { words, start, .. } in &self.elements {
            let mut words = *words;
            if let Some(position) = words.get_mut(position_at) {
                *position = to_word((data_offset + start).saturating_sub(head.len()))?;
            }
            head.extend(words.iter().flat_map(|word| word.to_le_bytes()));
        }
        Ok(head)
    }

    /// Returns the keys and values.
    pub(super) fn data(&self) -> &[u8] {
        &self.data
    }

    /// Encodes the page as an inline page.
    fn encode_inline(&self) -> io::Result<Box<[u8]>> {
        Ok([self.encode_head(0, 0)?.as_slice(), &self.data].concat().into())
    }
}

/// bbolt only accepts values below 2 GiB, so no file that was read can have such a page.
fn too_large() -> io::Error {
    io::Error::from(io::ErrorKind::FileTooLarge)
}

fn to_word(length: usize) -> io::Result<u32> {
    u32::try_from(length).map_err(|_| too_large())
}

// Writes a tree from the lowest key to the highest. Each page is written when it is full. Only the first keys and numbers of
// its children are kept for a branch, so that memory is bounded for any number of rows.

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

/// Writes the branches of the remaining children: one, or two if one would be longer than `most`. Two are enough, because at
/// most one child exceeds a full page.
fn write_last_branches<W: Write + Seek>(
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
fn write_branch<W: Write + Seek>(out: &mut BoltWriter<W>, children: &[ChildPage]) -> Result<ChildPage> {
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

// Copies a database by appending the changed pages to the old ones. No freelist has to be updated: etcd keeps none, so that
// every page that the new root does not lead to is free.
//
// | pages | |
// | ----- | --- |
// | 0, 1 | meta pages, written last |
// | 2 up to the old end | unchanged |
// | from there on | leaves of the replaced buckets that are not inline |
// | | of the bucket with an appended row: its last leaf, or a new leaf with only that row, and all branches above |
// | | the root, whose rows are the buckets |

/// Appends the changes to a file that has all pages of the old one, and updates its meta pages.
///
/// # Errors
/// The new file cannot be written, or the old one is corrupt.
pub fn patch_database<W: Write + Seek>(image: &BoltFile, changes: &BoltChanges, to: W, path: &Path) -> Result<W> {
    let mut out = BoltWriter::after_pages(to, path, image.active_meta().page_size, image.active_meta().pages)?;
    let buckets = image.read_buckets()?;
    let mut entries: BTreeMap<&[u8], Vec<u8>> =
        buckets.iter().map(|bucket| (&*bucket.name, bucket.root.encode_entry())).collect();

    for (name, rows) in &changes.buckets {
        entries.insert(name, write_bucket(rows, &mut out)?.encode_entry());
    }

    if let Some(row) = &changes.appended {
        let bucket = buckets.iter().find(|bucket| *bucket.name == *row.bucket);
        let root = match (changes.buckets.get(&row.bucket), bucket) {
            (None, Some(bucket)) => RightmostPath::read_path(image, bucket)?.append_row(image, row, &mut out)?,
            (rows, _) => {
                let mut rows = rows.cloned().unwrap_or_default();
                rows.insert(row.key.clone(), row.value.clone());
                write_bucket(&rows, &mut out)?
            }
        };
        entries.insert(&row.bucket, root.encode_entry());
    }

    let mut root = TreeWriter::new();
    for (name, entry) in entries {
        root.push_row(&mut out, name, &entry, true)?;
    }
    let root_page = root.finish_pages(&mut out)?;
    out.finish(root_page, image.active_meta().transaction)
}

/// The pages from the root of a bucket to its last leaf.
#[derive(Debug)]
pub struct RightmostPath {
    branches: Vec<Vec<ChildPage>>,
    leaf: Vec<u8>,
    header: PageHeader,
    /// The page of the leaf; an inline bucket has none.
    page: Option<u64>,
}

impl RightmostPath {
    /// Reads the pages.
    ///
    /// # Errors
    /// A page is corrupt.
    pub fn read_path(image: &BoltFile, bucket: &BoltBucket) -> Result<Self> {
        let mut page = match &bucket.root {
            BucketRoot::Page(page) => *page,
            BucketRoot::Inline(bytes) => {
                let Some(header) = PageHeader::read(bytes) else {
                    let cause = BoltError::BucketEntry("the inline page is too short");
                    return Err(StorageError::new(image.file_location().in_bucket(&bucket.name), cause));
                };
                return Ok(RightmostPath { branches: Vec::new(), leaf: bytes.to_vec(), header, page: None });
            }
        };

        let mut branches = Vec::new();
        loop {
            let page_error = |cause| StorageError::new(image.page_location(page).in_bucket(&bucket.name), cause);
            let (header, bytes) = read_page(image, page, &page_error)?;
            if header.flags != BRANCH_FLAG {
                return Ok(RightmostPath { branches, leaf: bytes, header, page: Some(page) });
            }

            if branches.len() == MAX_LEVELS {
                return Err(page_error(BoltError::TooDeep(MAX_LEVELS)));
            }
            let children = read_children(&bytes, header).map_err(page_error)?;
            page = children.last().map(|(_, child)| *child).ok_or_else(|| page_error(BoltError::EmptyBranch))?;
            branches.push(children);
        }
    }

    /// Returns the highest key, or `None` for an empty bucket.
    ///
    /// # Errors
    /// The last row is corrupt.
    pub fn last_key(&self, image: &BoltFile) -> Result<Option<&[u8]>> {
        let Some(last) = self.header.count.checked_sub(1) else { return Ok(None) };
        let element = LeafElement::read(&self.leaf, last).map_err(|cause| self.page_error(image, cause))?;
        Ok(self.leaf.get(element.key))
    }

    /// Writes the pages again with an appended row, and returns the new root of the bucket.
    fn append_row<W: Write + Seek>(
        self,
        image: &BoltFile,
        row: &AppendedRow,
        out: &mut BoltWriter<W>,
    ) -> Result<BucketRoot> {
        let mut draft = PageBuilder::new_leaf();
        // A leaf with overflow pages is large, and is left unchanged.
        let has_overflow = self.header.overflow > 0;
        if !has_overflow {
            self.copy_leaf(image, &mut draft, out)?;
        }
        let is_full = has_overflow || !draft.has_room(row.key.len() + row.value.len(), out.page_size());
        let kept_leaf = if is_full { self.page } else { None };
        if kept_leaf.is_some() {
            draft.clear();
        }

        draft.push_row(&row.key, &row.value, false).map_err(|error| out.write_error(error))?;
        if self.page.is_none() && draft.len() <= out.max_inline_size() {
            return draft.encode_inline().map(BucketRoot::Inline).map_err(|error| out.write_error(error));
        }

        let mut below: Vec<ChildPage> = Vec::new();
        if let Some(page) = kept_leaf {
            below.push((self.first_key(), page));
        }
        below.push((draft.first_key().into(), out.append_page(&draft)?));

        // In each branch, the pages of the level below take the place of the last child.
        for mut children in self.branches.into_iter().rev() {
            let mut replacements = below.into_iter();
            if let Some((_, page)) = replacements.next()
                && let Some((_, last_child)) = children.last_mut()
            {
                *last_child = page;
            }
            children.extend(replacements);
            let most = out.page_size();
            below = write_last_branches(out, children, most)?;
        }

        match below.as_slice() {
            [(_, root)] => Ok(BucketRoot::Page(*root)),
            _ => write_branch(out, &below).map(|(_, root)| BucketRoot::Page(root)),
        }
    }

    fn copy_leaf<W: Write + Seek>(&self, image: &BoltFile, draft: &mut PageBuilder, out: &BoltWriter<W>) -> Result<()> {
        let mut room = PageSpace::after_elements(&self.leaf, self.header.count);
        for index in 0..self.header.count {
            let row = LeafElement::read(&self.leaf, index).map_err(|cause| self.page_error(image, cause))?;
            room.take_bytes(row.value.end - row.key.start).map_err(|cause| self.page_error(image, cause))?;
            let bytes = |range| self.leaf.get(range).unwrap_or_default();
            draft.push_row(bytes(row.key), bytes(row.value), row.is_bucket).map_err(|error| out.write_error(error))?;
        }
        Ok(())
    }

    fn first_key(&self) -> Box<[u8]> {
        let first = LeafElement::read(&self.leaf, 0).ok();
        first.and_then(|first| self.leaf.get(first.key)).unwrap_or_default().into()
    }

    fn page_error(&self, image: &BoltFile, cause: BoltError) -> StorageError {
        StorageError::new(self.page.map_or_else(|| image.file_location(), |page| image.page_location(page)), cause)
    }
}

fn read_page(
    image: &BoltFile,
    page: u64,
    page_error: &impl Fn(BoltError) -> StorageError,
) -> Result<(PageHeader, Vec<u8>)> {
    let end = image.active_meta().pages;
    if !(2..end).contains(&page) {
        return Err(page_error(BoltError::OutOfRange { page, end }));
    }

    let size = u64::from(image.active_meta().page_size);
    let read = |bytes: u64| -> Result<Vec<u8>> {
        let mut page_bytes = vec![0; usize::try_from(bytes).unwrap_or(0)];
        image.read_at(&mut page_bytes, page * size).map(|()| page_bytes)
    };

    let first = read(size)?;
    let header = PageHeader::read(&first).ok_or_else(|| page_error(BoltError::TooManyElements { count: 0 }))?;
    let pages = check_extent(image, page, header).map_err(page_error)?;
    Ok((header, if pages == 1 { first } else { read(pages * size)? }))
}

fn read_children(bytes: &[u8], header: PageHeader) -> std::result::Result<Vec<ChildPage>, BoltError> {
    let mut room = PageSpace::after_elements(bytes, header.count);
    let mut children = Vec::new();
    for index in 0..header.count {
        let element = BranchElement::read(bytes, index)?;
        room.take_bytes(element.key.len())?;
        children.push((bytes.get(element.key).unwrap_or_default().into(), element.child));
    }
    Ok(children)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_page_is_read_back() {
        let mut leaf = PageBuilder::new_leaf();
        leaf.push_row(b"a", b"one", false).unwrap();
        leaf.push_row(b"bc", b"", true).unwrap();
        let page = leaf.encode_inline().unwrap();
        let read = |index| LeafElement::read(&page, index).unwrap();
        assert_eq!((&page[read(0).key], &page[read(0).value]), (&b"a"[..], &b"one"[..]));
        assert_eq!((&page[read(1).key], &page[read(1).value], read(1).is_bucket), (&b"bc"[..], &b""[..], true));
        assert_eq!((page.len(), leaf.first_key()), (leaf.len(), &b"a"[..]));
        let mut branch = PageBuilder::new_branch();
        branch.push_child(b"a", 0x0001_0000_0002).unwrap();
        let page = branch.encode_inline().unwrap();
        assert_eq!(BranchElement::read(&page, 0).unwrap(), BranchElement { key: 32..33, child: 0x0001_0000_0002 });
    }

    #[test]
    fn page_is_filled_to_the_last_byte() {
        let mut leaf = PageBuilder::new_leaf();
        leaf.push_row(b"key", b"value", false).unwrap();
        let length = PAGE_HEADER_SIZE + ELEMENT_SIZE + 8;
        assert_eq!(leaf.len(), length);
        assert!(leaf.has_room(4, length + ELEMENT_SIZE + 4) && !leaf.has_room(5, length + ELEMENT_SIZE + 4));
    }
}
