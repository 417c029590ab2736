//! Rows left in free pages. bbolt never overwrites a page in use: it writes changes to free pages, and frees the old ones. So
//! free pages show older data, and newer data if the database was written to afterwards.

use super::bolt_file::BoltFile;
use super::page::{LEAF_FLAG, LeafElement, PageHeader, PageSpace};
use super::page_set::PageSet;
use super::read_window::ReadWindow;
use super::tree_walk::check_extent;
use crate::format::storage_error::{Result, StorageError, StorageFileError};

/// Passes the rows of the leaves among the unused pages to `take`, in each leaf from the last row on, until `take` returns
/// false for that leaf. Pages that are not leaves or were partly overwritten are skipped.
///
/// # Errors
/// The file cannot be read, or the reading was stopped.
pub fn visit_free_rows(image: &BoltFile, used: &PageSet, mut take: impl FnMut(&[u8], &[u8]) -> bool) -> Result<()> {
    let size = u64::from(image.active_meta().page_size);
    let (mut window, mut next) = (ReadWindow::default(), 2);
    while next < image.active_meta().pages {
        let page = next;
        next += 1;
        if used.contains_page(page) {
            continue;
        }
        if image.read_control().is_stopped() {
            return Err(StorageError::new(image.page_location(page), StorageFileError::Stopped));
        }
        let range = window.load_range(image, None, page * size, size)?;
        let header = window.loaded_bytes().get(range).and_then(PageHeader::read);
        let leaf = header.filter(|header| header.flags == LEAF_FLAG);
        let Some((header, pages)) = leaf.and_then(|header| Some((header, check_extent(image, page, header).ok()?)))
        else {
            continue;
        };
        // No page is read twice, even if the headers are wrong.
        next = page + pages;
        if (page..next).any(|page| used.contains_page(page)) {
            continue;
        }
        let range = window.load_range(image, None, page * size, pages * size)?;
        let span = window.loaded_bytes().get(range).unwrap_or_default();
        let mut room = PageSpace::after_elements(span, header.count);
        for index in (0..header.count).rev() {
            let Ok(element) = LeafElement::read(span, index) else { break };
            let row = (span.get(element.key.clone()), span.get(element.value.clone()));
            let (Some(key), Some(value), Ok(())) =
                (row.0, row.1, room.take_bytes(element.value.end - element.key.start))
            else {
                break;
            };
            if !take(key, value) {
                break;
            }
        }
    }
    Ok(())
}
