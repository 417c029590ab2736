//! Writes a database file: first the pages, and the two meta pages last.
//!
//! | offset | bytes | |
//! | ------ | ----- | --- |
//! | 0 | page size | meta page 0, of the newer transaction |
//! | page size | page size | meta page 1, of the previous transaction, with the same root |
//! | 2 × page size | | pages that existed before, if any, and the appended pages |
//!
//! Both meta pages are like those in a snapshot from a member. Neither has a freelist, because etcd finds free pages itself.

use std::io::{self, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::meta::{self, MetaPage};
use super::page_builder::PageBuilder;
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
        let (id, pages) = (self.next, draft.len().div_ceil(self.size));
        let zeros = vec![0; pages.saturating_mul(self.size).saturating_sub(draft.len())];
        let written = u32::try_from(pages.saturating_sub(1)).map_err(|_| io::ErrorKind::FileTooLarge.into());
        let written = written.and_then(|overflow| draft.encode_head(id, overflow));
        let written = written.and_then(|head| self.to.write_all(&head));
        let written = written.and_then(|()| self.to.write_all(draft.data())).and_then(|()| self.to.write_all(&zeros));
        written.map_err(|error| self.write_error(error))?;
        self.next = self.next.saturating_add(pages as u64);
        Ok(id)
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
            let mut bytes = meta::encode_meta_page(&meta, page);
            bytes.resize(self.size, 0);
            self.to.write_all(&bytes).map_err(|error| self.write_error(error))?;
        }
        self.to.flush().map_err(|error| self.write_error(error))?;
        Ok(self.to)
    }

    /// Returns the target length of a page with several elements.
    pub(super) fn fill_size(&self) -> usize {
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
        (self.size / INLINE_DIVISOR).min(super::bucket::MAX_INLINE_SIZE)
    }

    pub(super) fn write_error(&self, error: io::Error) -> StorageError {
        StorageError::new(FileLocation::for_file(&self.path), StorageFileError::Write(error))
    }
}
