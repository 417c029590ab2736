//! Walks through one tree, from the lowest key to the highest. The walk keeps the branches above the current page, does
//! not recurse, and reads each page once, so it terminates for any file. After an error, the next call continues after
//! the corrupt part.

use std::ops::Range;

use super::bolt_file::{BoltError, BoltFile};
use super::bucket::{BUCKET_HEADER, BoltBucket, BucketRoot};
use super::page::{BRANCH_FLAG, BranchElement, LEAF_FLAG, LeafElement, PageHeader, PageSet, PageSpace};
use super::read_window::{MAX_PAGE_SIZE, ReadWindow};
use super::survey::TreeShape;
use crate::format::read_ahead::ReadGate;
use crate::format::storage_error::{FileLocation, Result, StorageError, StorageFileError};

/// The largest depth of a tree. A tree of 2^28 pages has six levels if each branch has the fewest children that bbolt
/// allows.
pub(super) const MAX_LEVELS: usize = 32;
/// The largest size of a branch in bytes. bbolt splits a branch that is longer than a page and has more than four keys.
const MAX_BRANCH_SIZE: u64 = 1 << 20;

/// An element of a leaf.
#[derive(Debug, Clone, Copy)]
pub struct BoltRow<'r> {
    pub key: &'r [u8],
    pub value: &'r [u8],
    /// The value is a bucket.
    pub is_bucket: bool,
    /// The page number, or 0 in an inline bucket.
    pub page: u64,
    /// The index of the element in that page.
    pub element: u16,
    /// The offset of the value in the file, in bytes.
    pub offset: u64,
}

/// A walk through a tree.
pub struct TreeWalk<'w> {
    image: &'w BoltFile,
    gate: Option<&'w ReadGate>,
    visited: &'w mut PageSet,
    bucket: Option<Box<[u8]>>,
    /// The only leaf of an inline bucket.
    inline: Option<Box<[u8]>>,
    /// The offset of that leaf in the file.
    inline_at: u64,
    /// The root page, until it is loaded.
    root: Option<u64>,
    levels: Vec<BranchCursor>,
    bounds: KeyBounds,
    leaf: Option<LeafCursor>,
    /// The depth of the last leaf. The next page at this depth is expected to be a leaf too.
    leaf_depth: Option<usize>,
    leaves: ReadWindow,
    branches: ReadWindow,
    shape: TreeShape,
    /// Corrupt parts are skipped, and branches with corrupt keys are followed.
    skips_corruption: bool,
}

/// A branch above the current page.
struct BranchCursor {
    page: u64,
    bytes: Vec<u8>,
    count: u16,
    next: u16,
    room: PageSpace,
    upper: Option<Box<[u8]>>,
}

impl BranchCursor {
    /// Returns the upper bound for the rows below an element if any key of the branch may be corrupt: the higher of the
    /// next two keys.
    fn salvage_upper_bound(&self, index: u16) -> Option<Box<[u8]>> {
        let next = [index.saturating_add(1), index.saturating_add(2)];
        if next.iter().any(|next| *next >= self.count) {
            return self.upper.clone();
        }

        let key = |index: u16| self.bytes.get(BranchElement::read(&self.bytes, index).ok()?.key);
        next.into_iter().filter_map(key).max().map(Into::into)
    }
}

/// The current leaf.
struct LeafCursor {
    page: u64,
    span: Range<usize>,
    count: u16,
    next: u16,
    room: PageSpace,
    /// The key of the previous element, within the leaf.
    last: Option<Range<usize>>,
}

/// An element of the current leaf, with its place in the tree.
struct FoundElement {
    /// The page number, or 0 in an inline bucket.
    page: u64,
    index: u16,
    element: LeafElement,
}

/// The bounds of the keys below the current branch element.
#[derive(Default)]
struct KeyBounds {
    lower: Vec<u8>,
    upper: Option<Box<[u8]>>,
}

impl<'w> TreeWalk<'w> {
    /// Starts a walk through a bucket. Its pages are added to `visited`. A page that is already there is an error.
    pub fn new(image: &'w BoltFile, bucket: &BoltBucket, visited: &'w mut PageSet, gate: Option<&'w ReadGate>) -> Self {
        let mut walk = Self::over_root(image, visited, gate);
        walk.bucket = Some(bucket.name.clone());
        walk.root = None;

        match &bucket.root {
            BucketRoot::Page(page) => walk.root = Some(*page),
            BucketRoot::Inline(bytes) => {
                let count = PageHeader::read(bytes).map_or(0, |header| header.count);
                let room = PageSpace::after_elements(bytes, count);
                walk.leaf = Some(LeafCursor { page: 0, span: 0..bytes.len(), count, next: 0, room, last: None });
                walk.inline = Some(bytes.clone());
                walk.inline_at = bucket.entry_offset.saturating_add(BUCKET_HEADER as u64);
                walk.shape.depth = 1;
            }
        }
        walk
    }

    /// Starts a walk through the root tree, whose rows are the buckets.
    pub(super) fn over_root(image: &'w BoltFile, visited: &'w mut PageSet, gate: Option<&'w ReadGate>) -> Self {
        TreeWalk {
            image,
            gate,
            visited,
            bucket: None,
            inline: None,
            inline_at: 0,
            root: Some(image.active_meta().root),
            levels: Vec::new(),
            bounds: KeyBounds::default(),
            leaf: None,
            leaf_depth: None,
            leaves: ReadWindow::default(),
            branches: ReadWindow::default(),
            shape: TreeShape::default(),
            skips_corruption: image.read_control().skips_corruption(),
        }
    }

    /// Returns the next row, or `None` after the last one.
    ///
    /// # Errors
    /// A page or an element is corrupt. The next call continues after it.
    pub fn next_row(&mut self) -> Result<Option<BoltRow<'_>>> {
        self.next_valid_row(|_| Ok(()))
    }

    /// Returns the next row that passes a check. If corrupt parts are skipped, so are rows that fail it.
    ///
    /// # Errors
    /// The errors of [`TreeWalk::next_row`] and of the check.
    pub(in crate::format) fn next_valid_row(
        &mut self,
        check: impl Fn(&BoltRow<'_>) -> Result<()>,
    ) -> Result<Option<BoltRow<'_>>> {
        let found = loop {
            match self.next_checked_element(&check) {
                Ok(found) => break found,
                Err(problem) => self.image.read_control().skip_or_fail(problem)?,
            }
        };
        Ok(found.map(|found| self.to_row(&found)))
    }

    fn next_checked_element(&mut self, check: impl Fn(&BoltRow<'_>) -> Result<()>) -> Result<Option<FoundElement>> {
        let Some(found) = self.next_element()? else { return Ok(None) };
        check(&self.to_row(&found))?;
        Ok(Some(found))
    }

    fn to_row(&self, found: &FoundElement) -> BoltRow<'_> {
        let FoundElement { page, index, element } = found;
        let span = self.leaf_bytes();
        let key = span.get(element.key.clone()).unwrap_or_default();
        let value = span.get(element.value.clone()).unwrap_or_default();

        let start = if *page == 0 { self.inline_at } else { page * u64::from(self.image.active_meta().page_size) };
        let offset = start.saturating_add(element.value.start as u64);
        BoltRow { key, value, is_bucket: element.is_bucket, page: *page, element: *index, offset }
    }

    /// Returns the statistics of the tree so far.
    pub(crate) fn tree_shape(&self) -> TreeShape {
        self.shape
    }

    /// Returns whether the last row was returned.
    pub(in crate::format) fn is_at_end(&self) -> bool {
        self.leaf.as_ref().is_none_or(|leaf| leaf.next == leaf.count)
            && self.root.is_none()
            && self.levels.iter().all(|level| level.next == level.count)
    }

    /// Returns the pages visited so far.
    pub(in crate::format) fn visited_pages(&self) -> &PageSet {
        self.visited
    }

    /// Returns the next element of a leaf.
    fn next_element(&mut self) -> Result<Option<FoundElement>> {
        loop {
            if let Some(leaf) = &mut self.leaf
                && leaf.next < leaf.count
            {
                let page = leaf.page;
                let index = leaf.next;
                leaf.next += 1;
                let element = self.take_element(index).map_err(|cause| self.error_at(page, Some(index), cause))?;
                return Ok(Some(FoundElement { page, index, element }));
            }
            self.leave_leaf();

            if let Some(root) = self.root.take() {
                self.check_reference(root).map_err(|cause| self.error_at(0, None, cause))?;
                self.load_page(root)?;
                continue;
            }

            // Go down to the next child of the lowest branch, or up if it has none left.
            let Some(level) = self.levels.last_mut() else { return Ok(None) };
            if level.next < level.count {
                let page = level.page;
                let index = level.next;
                level.next += 1;
                let child = self.read_child(index).map_err(|cause| self.error_at(page, Some(index), cause))?;
                // An invalid reference is reported at the page that contains it.
                self.check_reference(child).map_err(|cause| self.error_at(page, Some(index), cause))?;
                self.load_page(child)?;
            } else {
                self.levels.pop();
            }
        }
    }

    /// Reads an element of the current leaf, and counts it.
    fn take_element(&mut self, index: u16) -> Result<LeafElement, BoltError> {
        let element = self.read_element(index)?;
        let bytes = element.value.end - element.key.start;
        if let Some(leaf) = &mut self.leaf {
            leaf.last = Some(element.key.clone());
            leaf.room.take_bytes(bytes)?;
        }

        self.shape.rows += 1;
        self.shape.bytes += bytes as u64;
        Ok(element)
    }

    /// Leaves the current leaf. If branches may be corrupt, later rows must be greater than its last row.
    fn leave_leaf(&mut self) {
        if self.skips_corruption
            && let Some(LeafCursor { last: Some(range), .. }) = &self.leaf
            && let Some(last) = self.leaf_bytes().get(range.clone())
        {
            self.bounds.lower = [last, &[0]].concat();
        }
        self.leaf = None;
    }

    /// Returns the bytes of the current leaf.
    fn leaf_bytes(&self) -> &[u8] {
        let bytes = self.inline.as_deref().unwrap_or_else(|| self.leaves.loaded_bytes());
        self.leaf.as_ref().and_then(|leaf| bytes.get(leaf.span.clone())).unwrap_or_default()
    }

    /// Reads an element of the current leaf, and checks that its key is in order.
    fn read_element(&self, index: u16) -> Result<LeafElement, BoltError> {
        let span = self.leaf_bytes();
        let element = LeafElement::read(span, index)?;
        let key = span.get(element.key.clone()).unwrap_or_default();

        let leaf = self.leaf.as_ref();
        match leaf.and_then(|leaf| leaf.last.clone()).and_then(|last| span.get(last)) {
            Some(last) if key <= last => return Err(BoltError::KeyOrder),
            None if key < self.bounds.lower.as_slice() => return Err(BoltError::BelowBranch),
            _ => {}
        }

        // The keys of the page are in order, so that checking the last one is enough.
        let needs_check = self.skips_corruption || leaf.is_some_and(|leaf| leaf.next == leaf.count);
        match &self.bounds.upper {
            Some(upper) if needs_check && key >= &**upper => Err(BoltError::AboveBranch),
            _ => Ok(element),
        }
    }

    /// Reads an element of the lowest branch, checks that its key is in order, and sets the bounds for its child.
    fn read_child(&mut self, index: u16) -> Result<u64, BoltError> {
        let Some(level) = self.levels.last_mut() else { return Err(BoltError::EmptyBranch) };
        if self.skips_corruption {
            self.bounds.upper = level.salvage_upper_bound(index);
            return BranchElement::read_child(&level.bytes, index);
        }

        let element = BranchElement::read(&level.bytes, index)?;
        level.room.take_bytes(element.key.len())?;
        let key_of = |element: &BranchElement| level.bytes.get(element.key.clone()).unwrap_or_default();
        let key = key_of(&element);

        if index > 0
            && let Ok(previous) = BranchElement::read(&level.bytes, index - 1)
            && key <= key_of(&previous)
        {
            return Err(BoltError::KeyOrder);
        }
        if level.upper.as_deref().is_some_and(|upper| key >= upper) {
            return Err(BoltError::AboveBranch);
        }

        let next_index = index.saturating_add(1);
        let upper = if next_index < level.count
            && let Ok(next) = BranchElement::read(&level.bytes, next_index)
        {
            Some(key_of(&next).into())
        } else {
            level.upper.clone()
        };

        self.bounds.lower.clear();
        self.bounds.lower.extend_from_slice(key);
        self.bounds.upper = upper;
        Ok(element.child)
    }

    /// Checks that a page is in the file, and is not one of the two meta pages.
    fn check_reference(&self, page: u64) -> Result<(), BoltError> {
        let end = self.image.active_meta().pages;
        if !(2..end).contains(&page) {
            return Err(BoltError::OutOfRange { page, end });
        }
        Ok(())
    }

    /// Makes a page, whose reference was checked, the current leaf or the lowest branch.
    fn load_page(&mut self, page: u64) -> Result<()> {
        if self.image.read_control().is_stopped() {
            return Err(StorageError::new(self.page_location(page, None), StorageFileError::Stopped));
        }

        let depth = self.levels.len() + 1;
        if depth > MAX_LEVELS {
            return Err(self.error_at(page, None, BoltError::TooDeep(MAX_LEVELS)));
        }
        if !self.visited.insert_page(page) {
            return Err(self.error_at(page, None, BoltError::DuplicateReference));
        }

        // Leaves and branches have separate read windows. Until the header is read, the depth decides between them.
        let size = u64::from(self.image.active_meta().page_size);
        let offset = page * size;
        let expects_leaf = self.leaf_depth == Some(depth);
        let Some(header) = self.read_range(expects_leaf, offset, size, PageHeader::read)? else {
            return Err(self.error_at(page, None, BoltError::TooManyElements { count: 0 }));
        };
        let length = self.claim_pages(page, header).map_err(|cause| self.error_at(page, None, cause))? * size;

        self.shape.depth = self.shape.depth.max(depth);
        if header.flags == LEAF_FLAG {
            let gate = if expects_leaf { self.gate } else { None };
            let span = self.leaves.load_range(self.image, gate, offset, length)?;
            self.leaf_depth = Some(depth);
            self.shape.leaf_pages += 1;
            let room = PageSpace::after_elements(
                self.leaves.loaded_bytes().get(span.clone()).unwrap_or_default(),
                header.count,
            );
            self.leaf = Some(LeafCursor { page, span, count: header.count, next: 0, room, last: None });
        } else {
            let bytes = self.read_range(expects_leaf, offset, length, <[u8]>::to_vec)?;
            self.enter_branch(page, header.count, bytes)?;
        }
        Ok(())
    }

    /// Makes a page with this number of elements the lowest branch.
    fn enter_branch(&mut self, page: u64, count: u16, bytes: Vec<u8>) -> Result<()> {
        self.shape.branch_pages += 1;
        let first_key = BranchElement::read(&bytes, 0).ok().and_then(|first| bytes.get(first.key));
        if !self.skips_corruption && first_key.is_some_and(|key| key < self.bounds.lower.as_slice()) {
            return Err(self.error_at(page, Some(0), BoltError::BelowBranch));
        }

        let room = PageSpace::after_elements(&bytes, count);
        let upper = self.bounds.upper.clone();
        self.levels.push(BranchCursor { page, bytes, count, next: 0, room, upper });
        Ok(())
    }

    /// Checks a page header, and returns the number of pages that belong to it.
    fn claim_pages(&mut self, page: u64, header: PageHeader) -> Result<u64, BoltError> {
        let pages = check_extent(self.image, page, header)?;
        for overflow_page in page + 1..page + pages {
            if !self.visited.insert_page(overflow_page) {
                return Err(BoltError::DuplicateReference);
            }
        }

        self.shape.overflow_pages += u64::from(header.overflow);
        Ok(pages)
    }

    fn read_range<T>(&mut self, is_leaf: bool, offset: u64, length: u64, read: impl Fn(&[u8]) -> T) -> Result<T> {
        let (window, gate) = if is_leaf { (&mut self.leaves, self.gate) } else { (&mut self.branches, None) };
        let range = window.load_range(self.image, gate, offset, length)?;
        Ok(read(window.loaded_bytes().get(range).unwrap_or_default()))
    }

    fn page_location(&self, page: u64, element: Option<u16>) -> FileLocation {
        let mut location = if page == 0 { self.image.file_location() } else { self.image.page_location(page) };
        location.element = element.map(u32::from);
        match &self.bucket {
            Some(bucket) => location.in_bucket(bucket),
            None => location,
        }
    }

    fn error_at(&self, page: u64, element: Option<u16>, cause: BoltError) -> StorageError {
        StorageError::new(self.page_location(page, element), cause)
    }
}

/// Checks a page header, and returns the number of pages that belong to it.
pub(super) fn check_extent(image: &BoltFile, page: u64, header: PageHeader) -> Result<u64, BoltError> {
    if header.id != page {
        return Err(BoltError::WrongId { found: header.id });
    }

    let most = match header.flags {
        LEAF_FLAG => MAX_PAGE_SIZE,
        BRANCH_FLAG if header.count == 0 => return Err(BoltError::EmptyBranch),
        BRANCH_FLAG => MAX_BRANCH_SIZE,
        found => return Err(BoltError::WrongKind { found }),
    };

    let last = page + u64::from(header.overflow);
    let end = image.active_meta().pages;
    if last >= end {
        return Err(BoltError::PastEnd { last, end });
    }

    let pages = u64::from(header.overflow) + 1;
    let bytes = pages * u64::from(image.active_meta().page_size);
    if bytes > most {
        return Err(BoltError::TooLarge { bytes, most });
    }
    header.check_fits(usize::try_from(bytes).unwrap_or(usize::MAX))?;
    Ok(pages)
}
