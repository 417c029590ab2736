//! The freelist. etcd writes none, and finds free pages by walking the tree. A file that another bbolt tool wrote to may have
//! one. An error in it loses no data.
//!
//! | offset in page | bytes | field |
//! | -------------- | ----- | --- |
//! | 8  | 2 | flags, 0x10 |
//! | 10 | 2 | number of entries, or 0xFFFF if the first entry has that number |
//! | 16 | 8 each | numbers of free pages, ascending |
//!
//! Source: bbolt's `internal/freelist/shared.go`.

use super::bolt_file::BoltFile;
use super::error::BoltError;
use super::page::{FREELIST_FLAG, PAGE_HEADER_SIZE, PageHeader, u64_at};
use super::page_set::PageSet;
use crate::format::storage_error::{Result, StorageError};

/// The number of entries that refers to the first entry for the real number.
const COUNT_IN_FIRST_ENTRY: u16 = 0xFFFF;
/// The bytes of the list read at a time, a multiple of the length of an entry.
const READ_SIZE: usize = 64 << 10;
const ENTRY_SIZE: usize = 8;

/// Checks the freelist, if there is one, against the pages in use.
///
/// # Errors
/// The file cannot be read, or `problem` returned an error. It receives each error in the freelist.
pub fn check_freelist(
    image: &BoltFile,
    used: &PageSet,
    mut problem: impl FnMut(StorageError) -> Result<()>,
) -> Result<()> {
    let (Some(page), end) = (image.active_meta().freelist, image.active_meta().pages) else { return Ok(()) };
    let at = |page: u64, flaw: BoltError| StorageError::new(image.page_location(page), flaw);
    if !(2..end).contains(&page) {
        return problem(at(image.meta_pages().page, BoltError::Freelist("its page is outside the file")));
    }
    let (entries, own) = match read_freelist_head(image, page)? {
        Ok(head) => head,
        Err(flaw) => return problem(at(page, flaw)),
    };
    let mut free = PageSet::new(end);
    read_entries(image, page, entries, |entry| {
        if !(2..end).contains(&entry) {
            problem(at(page, BoltError::FreeOutOfRange { page: entry, end }))
        } else if !free.insert_page(entry) {
            problem(at(entry, BoltError::FreeTwice))
        } else if used.contains_page(entry) || own.contains(&entry) {
            problem(at(entry, BoltError::FreeAndUsed))
        } else {
            Ok(())
        }
    })?;
    for lost in (2..end).filter(|page| !free.contains_page(*page) && !used.contains_page(*page) && !own.contains(page))
    {
        problem(at(lost, BoltError::LeakedPage))?;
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
    let Some(header) = PageHeader::read(&bytes) else { return Ok(Err(BoltError::Freelist("its header is missing"))) };
    let last = page + u64::from(header.overflow);
    if header.id != page || header.flags != FREELIST_FLAG || last >= image.active_meta().pages {
        return Ok(Err(BoltError::Freelist("its page has another header")));
    }
    let many = header.count == COUNT_IN_FIRST_ENTRY;
    let count = if many { u64_at(&bytes, PAGE_HEADER_SIZE).unwrap_or(0) } else { u64::from(header.count) };
    let skipped = (PAGE_HEADER_SIZE + if many { ENTRY_SIZE } else { 0 }) as u64;
    let room = ((last - page + 1) * size - skipped) / ENTRY_SIZE as u64;
    if count > room {
        return Ok(Err(BoltError::Freelist("its header has more entries than it has room for")));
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
    let (mut offset, mut left) = (entries.offset, entries.count.saturating_mul(ENTRY_SIZE as u64));
    while left > 0 {
        if image.read_control().is_stopped() {
            return Err(StorageError::new(
                image.page_location(page),
                crate::format::storage_error::StorageFileError::Stopped,
            ));
        }
        let size = usize::try_from(left).unwrap_or(READ_SIZE).min(READ_SIZE);
        let piece = buffer.get_mut(..size).unwrap_or_default();
        image.read_at(piece, offset)?;
        for at in (0..size).step_by(ENTRY_SIZE) {
            take(u64_at(piece, at).unwrap_or(0))?;
        }
        (offset, left) = (offset + size as u64, left - size as u64);
    }
    Ok(())
}
