//! Walks through the whole file: every bucket in the order of their names, every row in the order of their keys, every
//! page once. Several checks can share this walk as one [`DatabaseVisitor`].

use super::bolt_file::{BoltError, BoltFile};
use super::bucket::BoltBucket;
use super::page::{FREELIST_FLAG, LEAF_FLAG, LeafElement, PAGE_HEADER_SIZE, PageHeader, PageSet, PageSpace, u64_at};
use super::read_window::ReadWindow;
use super::tree_walk::{BoltRow, TreeWalk, check_extent};
use crate::format::read_ahead::ReadGate;
use crate::format::storage_error::{Result, StorageError, StorageFileError};

/// Statistics of a tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TreeShape {
    /// The number of levels; 1 for an inline bucket.
    pub depth: usize,
    /// The number of branch pages.
    pub branch_pages: u64,
    /// The number of leaf pages.
    pub leaf_pages: u64,
    /// The number of overflow pages of both.
    pub overflow_pages: u64,
    /// The number of rows.
    pub rows: u64,
    /// The total size of keys and values in bytes.
    pub bytes: u64,
}

/// Receives the buckets, rows and errors of a walk through the file.
pub trait DatabaseVisitor {
    /// Called before the rows of a bucket.
    fn visit_bucket(&mut self, _name: &[u8]) {}

    /// Called for each row of the current bucket.
    ///
    /// # Errors
    /// The row is invalid. The error is passed to [`DatabaseVisitor::handle_error`].
    fn visit_row(&mut self, image: &BoltFile, bucket: &[u8], row: &BoltRow<'_>) -> Result<()>;

    /// Called after the rows of a bucket.
    fn visit_shape(&mut self, _bucket: &[u8], _shape: TreeShape) {}

    /// Called for each error.
    ///
    /// # Errors
    /// The walk ends with this error. By default, it ends with the first one.
    fn handle_error(&mut self, problem: StorageError) -> Result<()> {
        Err(problem)
    }
}

/// Walks through the whole file, and returns the pages in use, including both meta pages.
///
/// # Errors
/// The file cannot be read, or [`DatabaseVisitor::handle_error`] returned an error.
pub fn survey_database(
    image: &BoltFile,
    gate: Option<&ReadGate>,
    visitor: &mut impl DatabaseVisitor,
) -> Result<PageSet> {
    let mut visited = PageSet::new(image.active_meta().pages);
    for meta in 0..2 {
        visited.insert_page(meta);
    }

    let (buckets, _) = image.read_buckets_with(&mut visited, gate, |problem| report_error(visitor, problem))?;
    for bucket in &buckets {
        survey_bucket(image, gate, bucket, &mut visited, visitor)?;
    }
    Ok(visited)
}

fn survey_bucket(
    image: &BoltFile,
    gate: Option<&ReadGate>,
    bucket: &BoltBucket,
    visited: &mut PageSet,
    visitor: &mut impl DatabaseVisitor,
) -> Result<()> {
    visitor.visit_bucket(&bucket.name);

    let mut walk = TreeWalk::new(image, bucket, visited, gate);
    loop {
        let result = match walk.next_row() {
            Ok(None) => break,
            Ok(Some(row)) if row.is_bucket => {
                let location = image.row_location(&bucket.name, &row);
                let visited_key = visitor.visit_row(image, &bucket.name, &BoltRow { value: &[], ..row });
                visited_key.and(Err(StorageError::new(location, BoltError::NestedBucket)))
            }
            Ok(Some(row)) => visitor.visit_row(image, &bucket.name, &row),
            Err(problem) => Err(problem),
        };
        if let Err(problem) = result {
            report_error(visitor, problem)?;
        }
    }

    visitor.visit_shape(&bucket.name, walk.tree_shape());
    Ok(())
}

/// Passes an error to the visitor, unless the file can no longer be read.
fn report_error(visitor: &mut impl DatabaseVisitor, problem: StorageError) -> Result<()> {
    if problem.stops_reading() { Err(problem) } else { visitor.handle_error(problem) }
}

// The freelist. etcd writes none, and finds free pages by walking the tree. A file that another bbolt tool wrote to may
// have one. An error in it loses no data.
//
// | offset in page | bytes | field |
// | -------------- | ----- | --- |
// | 8  | 2 | flags, 0x10 |
// | 10 | 2 | number of entries, or 0xFFFF if the first entry has that number |
// | 16 | 8 each | numbers of free pages, ascending |
//
// Source: bbolt's `internal/freelist/shared.go`.

/// The entry count that signals that the real count is stored in the first entry.
const COUNT_IN_FIRST_ENTRY: u16 = 0xFFFF;
/// The bytes of the list read at a time, a multiple of the length of an entry.
const READ_SIZE: usize = 64 << 10;
const ENTRY_SIZE: usize = 8;

/// Checks the freelist, if there is one, against the pages in use.
///
/// # Errors
/// The file cannot be read, or `report` returned an error. It receives each error in the freelist.
pub fn check_freelist(
    image: &BoltFile,
    used: &PageSet,
    mut report: impl FnMut(StorageError) -> Result<()>,
) -> Result<()> {
    let Some(page) = image.active_meta().freelist else { return Ok(()) };
    let end = image.active_meta().pages;
    let error_at = |page: u64, cause: BoltError| StorageError::new(image.page_location(page), cause);

    if !(2..end).contains(&page) {
        return report(error_at(image.meta_pages().page, BoltError::Freelist("its page number is outside the file")));
    }
    let (entries, own_pages) = match read_freelist_head(image, page)? {
        Ok(head) => head,
        Err(cause) => return report(error_at(page, cause)),
    };

    let mut free = PageSet::new(end);
    read_entries(image, page, entries, |entry| {
        if !(2..end).contains(&entry) {
            report(error_at(page, BoltError::FreeOutOfRange { page: entry, end }))
        } else if !free.insert_page(entry) {
            report(error_at(entry, BoltError::FreeTwice))
        } else if used.contains_page(entry) || own_pages.contains(&entry) {
            report(error_at(entry, BoltError::FreeAndUsed))
        } else {
            Ok(())
        }
    })?;

    for candidate in 2..end {
        if !free.contains_page(candidate) && !used.contains_page(candidate) && !own_pages.contains(&candidate) {
            report(error_at(candidate, BoltError::LeakedPage))?;
        }
    }
    Ok(())
}

/// The offset and number of the entries.
struct FreelistEntries {
    offset: u64,
    count: u64,
}

/// Reads the header, and returns the entries and the pages that the freelist takes.
fn read_freelist_head(
    image: &BoltFile,
    page: u64,
) -> Result<Result<(FreelistEntries, std::ops::RangeInclusive<u64>), BoltError>> {
    let size = u64::from(image.active_meta().page_size);
    let mut bytes = [0; PAGE_HEADER_SIZE + ENTRY_SIZE];
    image.read_at(&mut bytes, page * size)?;

    let Some(header) = PageHeader::read(&bytes) else {
        return Ok(Err(BoltError::Freelist("its page header is missing")));
    };
    let last = page + u64::from(header.overflow);
    if header.id != page || header.flags != FREELIST_FLAG || last >= image.active_meta().pages {
        return Ok(Err(BoltError::Freelist("its page header is invalid")));
    }

    let is_count_in_entry = header.count == COUNT_IN_FIRST_ENTRY;
    let count = if is_count_in_entry { u64_at(&bytes, PAGE_HEADER_SIZE).unwrap_or(0) } else { u64::from(header.count) };
    let skipped = (PAGE_HEADER_SIZE + if is_count_in_entry { ENTRY_SIZE } else { 0 }) as u64;
    let room = ((last - page + 1) * size - skipped) / ENTRY_SIZE as u64;
    if count > room {
        return Ok(Err(BoltError::Freelist("its header declares more entries than fit in its pages")));
    }
    Ok(Ok((FreelistEntries { offset: page * size + skipped, count }, page..=last)))
}

fn read_entries(
    image: &BoltFile,
    page: u64,
    entries: FreelistEntries,
    mut take: impl FnMut(u64) -> Result<()>,
) -> Result<()> {
    let mut buffer = vec![0; READ_SIZE];
    let mut offset = entries.offset;
    let mut left = entries.count.saturating_mul(ENTRY_SIZE as u64);
    while left > 0 {
        if image.read_control().is_stopped() {
            return Err(StorageError::new(image.page_location(page), StorageFileError::Stopped));
        }

        let size = usize::try_from(left).unwrap_or(READ_SIZE).min(READ_SIZE);
        let piece = buffer.get_mut(..size).unwrap_or_default();
        image.read_at(piece, offset)?;
        for at in (0..size).step_by(ENTRY_SIZE) {
            take(u64_at(piece, at).unwrap_or(0))?;
        }
        offset += size as u64;
        left -= size as u64;
    }
    Ok(())
}

// Rows left in free pages. bbolt never overwrites a page in use: it writes changes to free pages, and frees the old
// ones. So free pages show older data, and newer data if the database was written to afterwards.

/// Passes the rows of the leaves among the unused pages to `take`, in each leaf from the last row on, until `take`
/// returns false for that leaf. Pages that are not leaves or were partly overwritten are skipped.
///
/// # Errors
/// The file cannot be read, or the reading was stopped.
pub fn visit_free_rows(image: &BoltFile, used: &PageSet, mut take: impl FnMut(&[u8], &[u8]) -> bool) -> Result<()> {
    let mut window = ReadWindow::default();
    let mut page = 2;
    while page < image.active_meta().pages {
        page = visit_free_leaf(image, used, &mut window, page, &mut take)?;
    }
    Ok(())
}

/// Does the same for one page, and returns the page that follows it.
pub(in crate::format) fn visit_free_leaf(
    image: &BoltFile,
    used: &PageSet,
    window: &mut ReadWindow,
    page: u64,
    take: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<u64> {
    let size = u64::from(image.active_meta().page_size);
    if used.contains_page(page) {
        return Ok(page + 1);
    }
    if image.read_control().is_stopped() {
        return Err(StorageError::new(image.page_location(page), StorageFileError::Stopped));
    }

    let range = window.load_range(image, None, page * size, size)?;
    let Some(header) = window.loaded_bytes().get(range).and_then(PageHeader::read) else { return Ok(page + 1) };
    if header.flags != LEAF_FLAG {
        return Ok(page + 1);
    }
    let Ok(pages) = check_extent(image, page, header) else { return Ok(page + 1) };

    // No page is read twice, even if the headers are wrong.
    let next = page + pages;
    if (page..next).any(|page| used.contains_page(page)) {
        return Ok(next);
    }

    let range = window.load_range(image, None, page * size, pages * size)?;
    let span = window.loaded_bytes().get(range).unwrap_or_default();
    let mut room = PageSpace::after_elements(span, header.count);
    for index in (0..header.count).rev() {
        let Ok(element) = LeafElement::read(span, index) else { break };
        if room.take_bytes(element.value.end - element.key.start).is_err() {
            break;
        }
        let Some(key) = span.get(element.key) else { break };
        let Some(value) = span.get(element.value) else { break };
        if !take(key, value) {
            break;
        }
    }
    Ok(next)
}
