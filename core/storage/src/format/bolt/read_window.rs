//! The part of a file in memory: one page, or several where the tree has them in the order of the file. The following
//! pages then need no further system call.

use std::ops::Range;

use super::bolt_file::{BoltError, BoltFile};
use crate::format::read_ahead::ReadGate;
use crate::format::storage_error::{Result, StorageError};

/// The bytes to read at once if pages follow one another.
const MAX_READ_AHEAD: usize = 64 << 10;
/// The largest distance between pages that follow one another. Branches may lie between leaves.
const MAX_GAP: u64 = 64 << 10;
/// The largest size of a page with its overflow pages, in bytes. etcd may put up to four large values into one page,
/// and warns of values above 10 MiB.
pub(in crate::format) const MAX_PAGE_SIZE: u64 = 64 << 20;

#[derive(Debug, Default)]
pub(in crate::format) struct ReadWindow {
    bytes: Vec<u8>,
    start: u64,
    length: usize,
    read_ahead: usize,
}

impl ReadWindow {
    /// Loads `length` bytes from an offset on, and returns their range in [`ReadWindow::loaded_bytes`].
    ///
    /// # Errors
    /// The bytes exceed the limit, or cannot be read.
    pub(in crate::format) fn load_range(
        &mut self,
        image: &BoltFile,
        gate: Option<&ReadGate>,
        offset: u64,
        length: u64,
    ) -> Result<Range<usize>> {
        let needed = match usize::try_from(length) {
            Ok(needed) if length <= MAX_PAGE_SIZE => needed,
            _ => {
                let cause = BoltError::TooLarge { bytes: length, most: MAX_PAGE_SIZE };
                return Err(StorageError::new(image.file_location().at_offset(offset), cause));
            }
        };
        if let Some(range) = self.find_range(offset, needed) {
            return Ok(range);
        }

        let loaded_end = self.start.saturating_add(self.length as u64);
        let follows = (self.start..=loaded_end.saturating_add(MAX_GAP)).contains(&offset) && self.length > 0;
        self.read_ahead =
            if follows { (self.read_ahead * 2).clamp(needed, MAX_READ_AHEAD.max(needed)) } else { needed };
        let rest = usize::try_from(image.active_meta().data_length().saturating_sub(offset)).unwrap_or(usize::MAX);
        let size = self.read_ahead.min(rest).max(needed);

        // Memory for a large page is freed when the next one is smaller.
        if size <= MAX_READ_AHEAD && self.bytes.len() > MAX_READ_AHEAD {
            self.bytes = Vec::new();
        }
        if self.bytes.len() < size {
            self.bytes.resize(size, 0);
        }

        self.length = 0;
        let buffer = self.bytes.get_mut(..size).unwrap_or_default();
        let end = offset.saturating_add(size as u64);
        if let Some(gate) = gate
            && !gate.has_read(end)
        {
            // Waiting for one page near the end of the file would delay the whole walk until the SHA-256 is done.
            if !image.read_if_cached(buffer, offset) {
                if !gate.allow_distant_read(end, image.file_length()) {
                    gate.wait_until_read(end);
                }
                image.read_at(buffer, offset)?;
            }
        } else {
            image.read_at(buffer, offset)?;
        }

        self.start = offset;
        self.length = size;
        Ok(0..needed)
    }

    /// Returns the bytes in memory, for the ranges from [`ReadWindow::load_range`].
    pub(in crate::format) fn loaded_bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn find_range(&self, offset: u64, needed: usize) -> Option<Range<usize>> {
        let from = usize::try_from(offset.checked_sub(self.start)?).ok()?;
        let end = from.checked_add(needed)?;
        (end <= self.length).then_some(from..end)
    }
}
