//! Copies a database by appending the changed pages to the old ones. No freelist has to be updated: etcd keeps none, so
//! that every page that the new root does not lead to is free.
//!
//! | pages | |
//! | ----- | --- |
//! | 0, 1 | meta pages, written last |
//! | 2 up to the old end | unchanged |
//! | from there on | leaves of the replaced buckets that are not inline |
//! | | of the bucket with an appended row: its last leaf, or a new leaf with only that row, and all branches above |
//! | | the root, whose rows are the buckets |

use std::collections::BTreeMap;
use std::io::{Seek, Write};
use std::path::Path;

use super::bolt_file::{BoltError, BoltFile};
use super::bolt_writer::{
    AppendedRow, BoltChanges, BoltWriter, ChildPage, TreeWriter, write_branch, write_bucket, write_last_branches,
};
use super::bucket::{BoltBucket, BucketRoot};
use super::page::{BRANCH_FLAG, BranchElement, LeafElement, PageHeader, PageSpace};
use super::page_builder::PageBuilder;
use super::tree_walk::{MAX_LEVELS, check_extent};
use crate::format::storage_error::{Result, StorageError};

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
