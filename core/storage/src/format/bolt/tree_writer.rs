//! Writes a tree from the lowest key to the highest. Each page is written when it is full. Only the first keys and numbers of
//! its children are kept for a branch, so that memory is bounded for any number of rows.

use std::io::{Seek, Write};

use super::bolt_writer::BoltWriter;
use super::bucket::BucketRoot;
use super::page::{ELEMENT_SIZE, PAGE_HEADER_SIZE};
use super::page_builder::PageBuilder;
use crate::format::storage_error::Result;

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
            if let ([(_, root)], true) = (children.as_slice(), is_top) {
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
        let fits = |(key, _): &&ChildPage| {
            size += ELEMENT_SIZE + key.len();
            size <= fill
        };
        let count = self.children.iter().take_while(fits).count().max(MIN_CHILDREN);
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
