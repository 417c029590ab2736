//! A database file that is open for reading, and whose meta pages were checked. It is never opened for writing.
//!
//! | offset | bytes | |
//! | ------ | ----- | --- |
//! | 0 | page size | meta page 0 |
//! | page size | page size | meta page 1 |
//! | 2 × page size | | pages of the tree, and free pages |
//! | pages × page size | 32, or none | in a snapshot, the SHA-256 of everything before it |
//! | | | in a member's own file, space for growth |

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::error::BoltError;
use super::meta::{META_SIZE, MetaPage, MetaPageError, MetaPages, PAGE_SIZES};
use crate::format::archive::DatabaseFile;
use crate::format::read_ahead::ReadControl;
use crate::format::storage_error::{FileLocation, Result, StorageError, StorageFileError};

/// The length of the SHA-256 at the end of a snapshot.
pub(in crate::format) const HASH_SIZE: u64 = 32;
/// etcd treats a file as a snapshot if its length modulo this is 32.
const SECTOR_SIZE: u64 = 512;
/// The largest number of pages: 1 TiB in pages of 4 KiB. A bit for each takes 32 MiB of memory.
const MAX_PAGES: u64 = 1 << 28;
/// The first bytes of common archive formats.
const ARCHIVE_MAGIC: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gzip"),
    (b"PK\x03\x04", "zip"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\xfd7zXZ\0", "xz"),
    (b"BZh", "bzip2"),
];
/// The offset of the magic bytes of a tar archive, which follow the name and attributes of its first file.
const TAR_MAGIC_OFFSET: usize = 257;

/// The identity of a file's content: inode, length and modification time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileStamp {
    device: u64,
    inode: u64,
    /// The length in bytes.
    pub length: u64,
    modified: (i64, i64),
}

impl FileStamp {
    fn from_file(file: &File) -> std::io::Result<Self> {
        let meta = file.metadata()?;
        let modified = (meta.mtime(), meta.mtime_nsec());
        Ok(FileStamp { device: meta.dev(), inode: meta.ino(), length: meta.len(), modified })
    }
}

/// A database file, open for reading.
#[derive(Debug)]
pub struct BoltFile {
    source: DatabaseFile,
    /// For pages in the order of the tree.
    file: File,
    /// For the one reading from front to back. The system reads ahead separately for each open file.
    sequential_file: File,
    file_stamp: FileStamp,
    meta_pages: MetaPages,
    control: Arc<ReadControl>,
    /// The SHA-256 at its end was checked and matches.
    is_hash_verified: AtomicBool,
}

/// Opens the file again, and checks that it is still the same.
fn reopen_file(source: &DatabaseFile, stamp: &FileStamp) -> Result<File> {
    let failed = |error| StorageError::new(FileLocation::for_file(source.path()), StorageFileError::Read(error));
    let file = File::open(source.data_path()).map_err(failed)?;
    if FileStamp::from_file(&file).map_err(failed)? == *stamp {
        Ok(file)
    } else {
        Err(StorageError::new(FileLocation::for_file(source.path()), StorageFileError::Changed))
    }
}

impl BoltFile {
    /// Opens a snapshot, or the database of a stopped member.
    ///
    /// # Errors
    /// The file cannot be read, is in use by a running etcd, is not a database, or is shorter than its meta page says.
    pub fn open(path: &Path) -> Result<Self> {
        Self::open_with_control(&path, Arc::default())
    }

    /// Opens a file like [`BoltFile::open`]. `control` shows the progress of reading, and can stop it.
    ///
    /// # Errors
    /// As for [`BoltFile::open`].
    pub(in crate::format) fn open_with_control(
        source: impl Into<DatabaseFile>,
        control: Arc<ReadControl>,
    ) -> Result<Self> {
        let source = source.into();
        let (path, data) = (source.path(), source.data_path());
        let whole = |flaw: StorageFileError| StorageError::new(FileLocation::for_file(path), flaw);
        let failed = |error| whole(StorageFileError::Read(error));
        // Opening a pipe would wait for its writer.
        if !std::fs::metadata(data).map_err(failed)?.is_file() {
            return Err(whole(StorageFileError::NotAFile));
        }
        let file = File::open(data).map_err(failed)?;
        // On a file system without locks, no etcd holds one.
        if let Err(std::fs::TryLockError::WouldBlock) = file.try_lock_shared() {
            return Err(whole(StorageFileError::InUse));
        }
        // An etcd that starts now must not wait for a reader. Its writes change the file's modification time, which is checked
        // later.
        let _ = file.unlock();
        let stamp = FileStamp::from_file(&file).map_err(failed)?;
        let front = reopen_file(&source, &stamp)?;
        let metas = read_metas(path, &file, stamp.length)?;
        let image = BoltFile {
            source: source.clone(),
            file,
            sequential_file: front,
            file_stamp: stamp,
            meta_pages: metas,
            control,
            is_hash_verified: AtomicBool::new(false),
        };
        image.check_length()?;
        Ok(image)
    }

    fn check_length(&self) -> Result<()> {
        let (meta, length) = (self.active_meta(), self.file_stamp.length);
        let flaw = if meta.pages > MAX_PAGES {
            BoltError::TooManyPages { pages: meta.pages, most: MAX_PAGES }
        } else if meta.data_length() > length {
            BoltError::Truncated { length, needed: meta.data_length() }
        } else {
            return Ok(());
        };
        Err(StorageError::new(self.file_location(), flaw))
    }

    /// Returns the meta page in use.
    pub fn active_meta(&self) -> &MetaPage {
        &self.meta_pages.active
    }

    /// Returns both meta pages.
    pub fn meta_pages(&self) -> &MetaPages {
        &self.meta_pages
    }

    /// Returns the path that the user passed.
    pub fn path(&self) -> &Path {
        self.source.path()
    }

    /// Returns the file that it was opened from.
    pub fn database_file(&self) -> &DatabaseFile {
        &self.source
    }

    /// Returns the length of the file in bytes.
    pub fn file_length(&self) -> u64 {
        self.file_stamp.length
    }

    /// Returns the offset of the SHA-256 if etcd would treat the file as a snapshot, which depends on its length alone.
    pub fn hash_offset(&self) -> Option<u64> {
        (self.file_stamp.length % SECTOR_SIZE == HASH_SIZE).then(|| self.file_stamp.length.saturating_sub(HASH_SIZE))
    }

    /// Returns the progress and cancellation of reading the file.
    pub fn read_control(&self) -> &Arc<ReadControl> {
        &self.control
    }

    /// Returns the location of the whole file.
    pub fn file_location(&self) -> FileLocation {
        FileLocation::for_file(self.path())
    }

    /// Returns the location of a page.
    pub(super) fn page_location(&self, page: u64) -> FileLocation {
        let offset = page.checked_mul(u64::from(self.active_meta().page_size));
        FileLocation { page: Some(page), offset, ..self.file_location() }
    }

    /// Fills the buffer from an offset on.
    ///
    /// # Errors
    /// The file cannot be read, or became shorter.
    pub(in crate::format) fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.map_read_error(offset, self.file.read_exact_at(buffer, offset))
    }

    /// Fills the buffer like [`BoltFile::read_at`], for reading the file from front to back.
    pub(in crate::format) fn read_sequential(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.map_read_error(offset, self.sequential_file.read_exact_at(buffer, offset))
    }

    /// Opens the file again for a reader that needs its own position.
    pub(in crate::format) fn reopen_file(&self) -> Result<File> {
        reopen_file(&self.source, &self.file_stamp)
    }

    fn map_read_error(&self, offset: u64, read: std::io::Result<()>) -> Result<()> {
        read.map_err(|source| {
            let gone = source.kind() == std::io::ErrorKind::UnexpectedEof;
            let flaw = if gone { StorageFileError::Changed } else { StorageFileError::Read(source) };
            StorageError::new(self.file_location().at_offset(offset), flaw)
        })
    }

    /// Checks that no damaged part was skipped, so that an empty result is not reported as the content of the file.
    ///
    /// # Errors
    /// A part was skipped.
    pub(in crate::format) fn check_nothing_skipped(&self) -> Result<()> {
        if self.control.has_skipped_damage() {
            Err(StorageError::new(self.file_location(), StorageFileError::NothingReadable))
        } else {
            Ok(())
        }
    }

    /// Records that the whole file was read, and that its SHA-256 matches.
    pub(in crate::format) fn mark_hash_verified(&self) {
        self.is_hash_verified.store(true, Ordering::Relaxed);
    }

    /// Checks that the file has not changed since it was opened.
    ///
    /// # Errors
    /// The file has changed.
    pub fn check_unchanged(&self) -> Result<()> {
        let now = FileStamp::from_file(&self.file)
            .map_err(|source| StorageError::new(self.file_location(), StorageFileError::Read(source)))?;
        if now == self.file_stamp {
            Ok(())
        } else {
            Err(StorageError::new(self.file_location(), StorageFileError::Changed))
        }
    }

    /// Checks that the file did not change while it was read. A matching SHA-256 proves more than the modification time: in a
    /// mounted bucket, the time of a new file changes for some seconds, until the upload is complete.
    ///
    /// # Errors
    /// The file has changed.
    pub(in crate::format) fn check_unchanged_content(&self) -> Result<()> {
        if self.is_hash_verified.load(Ordering::Relaxed) { Ok(()) } else { self.check_unchanged() }
    }
}

fn read_metas(path: &Path, file: &File, length: u64) -> Result<MetaPages> {
    let read = |offset: u64| -> Result<std::result::Result<MetaPage, MetaPageError>> {
        let mut page = [0; META_SIZE];
        if offset.saturating_add(META_SIZE as u64) > length {
            return Ok(Err(MetaPageError::Missing));
        }
        let failed =
            |source| StorageError::new(FileLocation::for_file(path).at_offset(offset), StorageFileError::Read(source));
        file.read_exact_at(&mut page, offset).map_err(failed)?;
        Ok(MetaPage::parse(&page))
    };
    let first = read(0)?;
    let second = match first {
        Ok(meta) => read(u64::from(meta.page_size))?.and_then(|second| check_page_size(second, meta.page_size)),
        Err(_) => find_second_meta(read)?,
    };
    MetaPages::choose_active(first, second).map_err(|(first, second)| {
        let mut head = [0; TAR_MAGIC_OFFSET + 5];
        let archive = file.read_at(&mut head, 0).ok().and_then(|_| detect_archive(&head));
        let flaw = match archive {
            Some(name) => BoltError::Archive(name),
            None if [first, second].contains(&MetaPageError::BigEndian) => BoltError::BigEndian,
            None => BoltError::NoMeta { first, second },
        };
        StorageError::new(FileLocation::for_file(path), flaw)
    })
}

/// Searches the second meta page if the first one does not tell the page size.
fn find_second_meta(
    read: impl Fn(u64) -> Result<std::result::Result<MetaPage, MetaPageError>>,
) -> Result<std::result::Result<MetaPage, MetaPageError>> {
    let sizes = std::iter::successors(Some(*PAGE_SIZES.start()), |size| size.checked_mul(2));
    let mut worst = MetaPageError::Missing;
    for size in sizes.take_while(|size| PAGE_SIZES.contains(size)) {
        match read(u64::from(size))?.and_then(|meta| check_page_size(meta, size)) {
            Ok(meta) => return Ok(Ok(meta)),
            // An error of a page with the magic number is reported, rather than that other offsets have none.
            Err(bad)
                if worst == MetaPageError::Missing || bad != MetaPageError::Magic && bad != MetaPageError::Missing =>
            {
                worst = bad
            }
            Err(_) => {}
        }
    }
    Ok(Err(worst))
}

fn check_page_size(meta: MetaPage, size: u32) -> std::result::Result<MetaPage, MetaPageError> {
    if meta.page_size == size { Ok(meta) } else { Err(MetaPageError::PageSize(meta.page_size)) }
}

fn detect_archive(head: &[u8]) -> Option<&'static str> {
    if head.ends_with(b"ustar") {
        return Some("tar");
    }
    ARCHIVE_MAGIC.iter().find(|(magic, _)| head.starts_with(magic)).map(|(_, name)| *name)
}
