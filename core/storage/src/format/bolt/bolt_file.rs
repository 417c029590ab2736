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
use std::io::{Cursor, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::meta_page::{MAGIC, MAGIC_OFFSET, META_SIZE, MetaPage, MetaPageError, MetaPages, PAGE_SIZES};
use crate::codes;
use crate::error::ErrorInfo;
use crate::format::archive::{ArchiveKind, DatabaseFile};
use crate::format::data_file::DataFile;
use crate::format::encryption::{DecryptedFile, ENCRYPTED_CHUNK_SIZE, is_corruption};
use crate::format::read_ahead::{ReadControl, hash_during};
use crate::format::storage_error::{FileLocation, Result, SALVAGE_HELP, StorageError, StorageFileError};
use crate::format::trailer;

/// The length of the SHA-256 at the end of a snapshot.
const HASH_SIZE: u64 = 32;
/// etcd treats a file as a snapshot if its length modulo this is 32.
const SECTOR_SIZE: u64 = 512;
/// The largest number of pages: 1 TiB in pages of 4 KiB. A bit for each takes 32 MiB of memory.
const MAX_PAGES: u64 = 1 << 28;
/// The page size on almost every host.
pub(in crate::format) const DEFAULT_PAGE_SIZE: u32 = 4096;
/// The number of first bytes that contain both meta pages, whatever the page size is.
pub(in crate::format) const MAX_HEAD_SIZE: usize = *PAGE_SIZES.end() as usize + META_SIZE;
/// The first bytes of common archive formats that cannot be unpacked.
const ARCHIVE_MAGIC: [(&[u8], &str); 2] = [(b"\xfd7zXZ\0", "xz"), (b"BZh", "bzip2")];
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
    file: PageSource,
    /// For the single sequential read. The kernel reads ahead separately for each open file.
    sequential_file: PageSource,
    file_stamp: FileStamp,
    /// The length of the content, which encryption makes shorter than the file.
    length: u64,
    meta_pages: MetaPages,
    control: Arc<ReadControl>,
    /// The SHA-256 at its end. It is read with the meta pages, so that a snapshot that overwrites this one does not
    /// match it.
    stored_hash: Option<[u8; 32]>,
    /// The SHA-256 at its end was checked and matches.
    is_hash_verified: AtomicBool,
    /// The newest stamp with which the file is known to have its first content.
    confirmed_stamp: Mutex<FileStamp>,
}

/// An open file, and its decrypted content if it is encrypted.
#[derive(Debug)]
struct PageSource {
    data: DataFile,
    decrypted: Option<DecryptedFile>,
}

impl PageSource {
    /// Returns the file and the length of its content.
    fn open(source: &DatabaseFile, stamp: &FileStamp) -> Result<(Self, u64)> {
        let open = || reopen_file(source, stamp).map(|file| source.wrap_open_file(file));
        let Some(identities) = source.identities() else {
            return Ok((PageSource { data: open()?, decrypted: None }, stamp.length));
        };

        // The file was decrypted successfully when its keys were attached, so a failure here means that it has changed.
        let changed = |_| StorageError::new(FileLocation::for_file(source.path()), StorageFileError::Changed);
        let (decrypted, length) = DecryptedFile::open(source.path(), open()?, identities).map_err(changed)?;
        Ok((PageSource { data: open()?, decrypted: Some(decrypted) }, length))
    }

    fn read_at(&self, path: &Path, buffer: &mut [u8], offset: u64) -> Result<()> {
        let read = match &self.decrypted {
            Some(decrypted) => decrypted.read_exact_at(buffer, offset),
            None => self.data.read_exact_at(buffer, offset),
        };

        read.map_err(|source| {
            let cause = if self.decrypted.is_some() && is_corruption(&source) {
                StorageFileError::Undecryptable
            } else if source.kind() == std::io::ErrorKind::UnexpectedEof {
                StorageFileError::Changed
            } else {
                StorageFileError::Read(source)
            };
            StorageError::new(FileLocation::for_file(path).at_offset(offset), cause)
        })
    }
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
        let mut image =
            Self::open_with_metas(&source, control, &|metas, _| metas.inspect_err(|_| source.mark_corrupt()))?;
        image.check_length()?;
        image.stored_hash = image.read_stored_hash()?;
        Ok(image)
    }

    /// Opens a member's database as of its last transaction, and as of the one before. Each has only the pages that are
    /// left of a truncated file. Without a valid meta page, the root is page 0, so that every page counts as free.
    pub(in crate::format) fn open_transactions(path: &Path, control: &Arc<ReadControl>) -> Result<Vec<Self>> {
        let last = Self::open_transaction(path, control, None)?;
        match last.meta_pages.other {
            Ok(previous) => Ok(vec![last, Self::open_transaction(path, control, Some(previous))?]),
            Err(_) => Ok(vec![last]),
        }
    }

    /// Opens a member's database as of the transaction of `previous`, or else as of its last one.
    fn open_transaction(path: &Path, control: &Arc<ReadControl>, previous: Option<MetaPage>) -> Result<Self> {
        let rootless =
            MetaPage { page_size: DEFAULT_PAGE_SIZE, root: 0, freelist: None, pages: MAX_PAGES, transaction: 0 };
        let choose = |stored: Result<MetaPages>, length: u64| {
            let mut metas = match stored {
                Ok(metas) => metas,
                Err(problem) if problem.stops_reading() => return Err(problem),
                Err(_) => MetaPages { active: rootless, page: 0, other: Err(MetaPageError::Missing) },
            };
            metas.active = previous.unwrap_or(metas.active);
            metas.active.pages = metas.active.pages.min(length / u64::from(metas.active.page_size));
            Ok(metas)
        };

        let mut image = Self::open_with_metas(&DatabaseFile::from(&path), Arc::clone(control), &choose)?;
        image.length = image.active_meta().data_length();
        Ok(image)
    }

    /// Opens a file with the meta pages that `choose` returns for the stored ones and the length.
    fn open_with_metas(
        source: &DatabaseFile,
        control: Arc<ReadControl>,
        choose: &dyn Fn(Result<MetaPages>, u64) -> Result<MetaPages>,
    ) -> Result<Self> {
        let path = source.path();
        let data = source.data_path();
        let file_error = |cause: StorageFileError| StorageError::new(FileLocation::for_file(path), cause);
        let failed = |error| file_error(StorageFileError::Read(error));

        // Opening a pipe would wait for its writer.
        if !std::fs::metadata(data).map_err(failed)?.is_file() {
            return Err(file_error(StorageFileError::NotAFile));
        }

        let file = File::open(data).map_err(failed)?;
        // On a file system without locks, no etcd holds one.
        if let Err(std::fs::TryLockError::WouldBlock) = file.try_lock_shared() {
            return Err(file_error(StorageFileError::InUse));
        }
        // An etcd that starts now must not wait for a reader. Its writes change the file's modification time, which is
        // checked later.
        let _ = file.unlock();

        let stamp = FileStamp::from_file(&file).map_err(failed)?;
        let (file, length) = PageSource::open(source, &stamp)?;
        let (sequential_file, _) = PageSource::open(source, &stamp)?;
        let stored = read_metas(path, &|buffer, offset| file.read_at(path, buffer, offset), length);
        let metas = choose(stored, length)?;

        Ok(BoltFile {
            source: source.clone(),
            file,
            sequential_file,
            file_stamp: stamp,
            length,
            meta_pages: metas,
            control,
            stored_hash: None,
            is_hash_verified: AtomicBool::new(false),
            confirmed_stamp: Mutex::new(stamp),
        })
    }

    fn read_stored_hash(&self) -> Result<Option<[u8; 32]>> {
        let Some(offset) = self.hash_offset() else { return Ok(None) };
        let mut hash = [0; 32];
        self.read_at(&mut hash, offset)?;
        Ok(Some(hash))
    }

    fn check_length(&self) -> Result<()> {
        let meta = self.active_meta();
        let length = self.length;
        let cause = if meta.pages > MAX_PAGES {
            BoltError::TooManyPages { pages: meta.pages, most: MAX_PAGES }
        } else if meta.data_length() > length {
            BoltError::Truncated { length, needed: meta.data_length() }
        } else {
            return Ok(());
        };
        Err(StorageError::new(self.file_location(), cause))
    }

    /// Returns the meta page in use.
    pub fn active_meta(&self) -> &MetaPage {
        &self.meta_pages.active
    }

    /// Returns both meta pages.
    pub(crate) fn meta_pages(&self) -> &MetaPages {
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
        self.length
    }

    /// Returns the offset of the SHA-256 if etcd would treat the file as a snapshot, which depends on its length alone.
    pub fn hash_offset(&self) -> Option<u64> {
        (self.length % SECTOR_SIZE == HASH_SIZE).then(|| self.length.saturating_sub(HASH_SIZE))
    }

    /// Returns the SHA-256 that was at the end of the file when it was opened.
    pub(in crate::format) fn stored_hash(&self) -> Option<[u8; 32]> {
        self.stored_hash
    }

    /// Returns the progress and cancellation of reading the file.
    pub fn read_control(&self) -> &Arc<ReadControl> {
        &self.control
    }

    /// Returns the location of the whole file.
    pub fn file_location(&self) -> FileLocation {
        FileLocation::for_file(self.path())
    }

    pub(super) fn page_location(&self, page: u64) -> FileLocation {
        let offset = page.checked_mul(u64::from(self.active_meta().page_size));
        FileLocation { page: Some(page), offset, ..self.file_location() }
    }

    /// Fills the buffer from an offset on.
    ///
    /// # Errors
    /// The file cannot be read, or became shorter.
    pub(in crate::format) fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.file.read_at(self.path(), buffer, offset).inspect_err(|_| self.source.mark_corrupt())
    }

    /// Fills the buffer like [`BoltFile::read_at`], for reading the file from front to back.
    pub(in crate::format) fn read_sequential(&self, buffer: &mut [u8], mut offset: u64) -> Result<()> {
        // An error names the offset of its read, which should be that of the corrupt chunk.
        let size = if self.is_encrypted() { ENCRYPTED_CHUNK_SIZE } else { usize::MAX };
        for chunk in buffer.chunks_mut(size) {
            self.sequential_file.read_at(self.path(), chunk, offset).inspect_err(|_| self.source.mark_corrupt())?;
            offset += chunk.len() as u64;
        }
        Ok(())
    }

    pub(in crate::format) fn is_encrypted(&self) -> bool {
        self.file.decrypted.is_some()
    }

    /// Fills the buffer only if that needs no access to the disk, and returns whether it did.
    #[cfg(target_os = "linux")]
    pub(super) fn read_if_cached(&self, buffer: &mut [u8], offset: u64) -> bool {
        if self.is_encrypted() {
            return false;
        }

        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        let read = rustix::io::preadv2(&self.file.data.file, &mut [std::io::IoSliceMut::new(buffer)], offset, flags);
        read == Ok(buffer.len()) && self.file.data.apply_cipher(buffer, offset).is_ok()
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn read_if_cached(&self, _buffer: &mut [u8], _offset: u64) -> bool {
        false
    }

    /// Opens the file again for a reader that needs its own position. It returns none if the file is encrypted.
    pub(in crate::format) fn reopen_file(&self) -> Result<Option<File>> {
        if self.is_encrypted() || self.file.data.has_key() {
            return Ok(None);
        }
        reopen_file(&self.source, &self.file_stamp).map(Some)
    }

    /// Checks that no corrupt part was skipped, so that an empty result is not reported as the content of the file.
    ///
    /// # Errors
    /// A part was skipped.
    pub(in crate::format) fn check_nothing_skipped(&self) -> Result<()> {
        if self.control.has_skipped_corruption() {
            Err(StorageError::new(self.file_location(), StorageFileError::NothingReadable))
        } else {
            Ok(())
        }
    }

    /// Records that the whole file was read, and that its SHA-256 matches if it has one.
    pub fn mark_hash_verified(&self) {
        self.is_hash_verified.store(true, Ordering::Relaxed);
    }

    pub(in crate::format) fn is_hash_verified(&self) -> bool {
        self.is_hash_verified.load(Ordering::Relaxed)
    }

    /// Checks that the file has not changed since it was opened.
    ///
    /// # Errors
    /// The file has changed.
    pub(crate) fn check_unchanged(&self) -> Result<()> {
        if self.read_stamp()? == self.file_stamp {
            Ok(())
        } else {
            Err(StorageError::new(self.file_location(), StorageFileError::Changed))
        }
    }

    /// Checks that the file did not change while it was read. If its modification time has changed, a second SHA-256
    /// decides: in a mounted bucket, the time of a new file changes for some seconds, until the upload is complete.
    ///
    /// # Errors
    /// The file has changed.
    pub(in crate::format) fn check_unchanged_content(&self) -> Result<()> {
        let mut confirmed = self.confirmed_stamp.lock();
        let now = self.read_stamp()?;
        if now == *confirmed {
            return Ok(());
        }

        let has_same_content = self.is_hash_verified() && now.length == confirmed.length && self.has_first_hash()?;
        if !has_same_content {
            return Err(StorageError::new(self.file_location(), StorageFileError::Changed));
        }

        *confirmed = now;
        Ok(())
    }

    fn has_first_hash(&self) -> Result<bool> {
        let (sum, ()) = hash_during(self, trailer::hashed_length(self), |_| ());
        Ok(Some(sum?) == self.stored_hash && self.read_stored_hash()? == self.stored_hash)
    }

    fn read_stamp(&self) -> Result<FileStamp> {
        FileStamp::from_file(&self.file.data.file)
            .map_err(|source| StorageError::new(self.file_location(), StorageFileError::Read(source)))
    }
}

/// Fills a buffer with the bytes at an offset.
type ReadAtFn<'r> = &'r dyn Fn(&mut [u8], u64) -> Result<()>;

/// Finds the meta pages in the first bytes of a file.
///
/// # Errors
/// These bytes have no valid meta page.
pub(in crate::format) fn parse_head(path: &Path, head: &[u8]) -> Result<MetaPages> {
    let read_at = |buffer: &mut [u8], offset: u64| {
        let mut cursor = Cursor::new(head);
        cursor.set_position(offset);
        cursor
            .read_exact(buffer)
            .map_err(|source| StorageError::new(FileLocation::for_file(path), StorageFileError::Read(source)))
    };
    read_metas(path, &read_at, head.len() as u64)
}

fn read_metas(path: &Path, read_at: ReadAtFn<'_>, length: u64) -> Result<MetaPages> {
    let read = |offset: u64| -> Result<std::result::Result<MetaPage, MetaPageError>> {
        let mut page = [0; META_SIZE];
        if offset.saturating_add(META_SIZE as u64) > length {
            return Ok(Err(MetaPageError::Missing));
        }
        read_at(&mut page, offset)?;
        Ok(MetaPage::parse(&page))
    };

    let first = read(0)?;
    let second = match first {
        Ok(meta) => read(u64::from(meta.page_size))?.and_then(|second| check_page_size(second, meta.page_size)),
        Err(_) => find_second_meta(read)?,
    };

    MetaPages::choose_active(first, second).map_err(|(first, second)| {
        let cause = if let Some(name) = read_archive_name(read_at, length) {
            BoltError::Archive(name)
        } else if [first, second].contains(&MetaPageError::BigEndian) {
            BoltError::BigEndian
        } else {
            BoltError::NoMeta { first, second }
        };
        StorageError::new(FileLocation::for_file(path), cause)
    })
}

/// Returns the name of the file's archive format, if it has one.
fn read_archive_name(read_at: ReadAtFn<'_>, length: u64) -> Option<&'static str> {
    let mut head = [0; TAR_MAGIC_OFFSET + 5];
    let available = head.len().min(usize::try_from(length).unwrap_or(usize::MAX));
    read_at(head.get_mut(..available).unwrap_or_default(), 0).ok()?;
    detect_archive(&head)
}

/// Searches for the second meta page when the first one does not provide the page size.
fn find_second_meta(
    read: impl Fn(u64) -> Result<std::result::Result<MetaPage, MetaPageError>>,
) -> Result<std::result::Result<MetaPage, MetaPageError>> {
    let sizes = std::iter::successors(Some(*PAGE_SIZES.start()), |size| size.checked_mul(2));
    let mut worst = MetaPageError::Missing;
    for size in sizes.take_while(|size| PAGE_SIZES.contains(size)) {
        let error = match read(u64::from(size))?.and_then(|meta| check_page_size(meta, size)) {
            Ok(meta) => return Ok(Ok(meta)),
            Err(error) => error,
        };

        // Prefer the error of a page that has the magic number over "no magic number" at the other offsets.
        let has_magic = !matches!(error, MetaPageError::Magic | MetaPageError::Missing);
        if worst == MetaPageError::Missing || has_magic {
            worst = error;
        }
    }
    Ok(Err(worst))
}

fn check_page_size(meta: MetaPage, size: u32) -> std::result::Result<MetaPage, MetaPageError> {
    if meta.page_size == size { Ok(meta) } else { Err(MetaPageError::PageSize(meta.page_size)) }
}

/// Returns whether bytes begin like a database, or like an archive or encrypted file that may contain one.
pub fn has_database_header(bytes: &[u8]) -> bool {
    bytes.get(MAGIC_OFFSET..).is_some_and(|rest| rest.starts_with(&MAGIC.to_le_bytes()))
        || crate::format::encryption::is_encrypted(bytes)
        || detect_archive(bytes.get(..TAR_MAGIC_OFFSET + 5).unwrap_or(bytes)).is_some()
}

fn detect_archive(head: &[u8]) -> Option<&'static str> {
    if head.ends_with(b"ustar") {
        return Some("tar");
    }
    if let Some(kind) = ArchiveKind::from_head(head) {
        return Some(kind.name());
    }
    ARCHIVE_MAGIC.iter().find(|(magic, _)| head.starts_with(magic)).map(|(_, name)| *name)
}

/// An error in the structure of a database file.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[non_exhaustive]
#[info(code = "page_damaged")]
#[help("{}", SALVAGE_HELP)]
pub enum BoltError {
    #[error("not an etcd database, or both meta pages are corrupt: page 0 {first}, page 1 {second}")]
    #[info(code = "not_a_database")]
    #[help("pass a file from `snapshot save` or `etcdctl snapshot save`, or the data directory of a stopped member")]
    NoMeta { first: MetaPageError, second: MetaPageError },
    /// One meta page is invalid; the other one is enough to read the file.
    #[error("one of the two meta pages {0}")]
    #[info(code = "meta_damaged")]
    OneMeta(MetaPageError),
    #[error("the file is a {0} archive, not a database; unpack the archive first")]
    #[info(code = "archive")]
    Archive(&'static str),
    #[error("the file was written on a big-endian host and can only be read on a big-endian host")]
    #[info(code = "big_endian")]
    BigEndian,
    #[error("the file is truncated: it has {length} bytes, but its pages require {needed}")]
    #[info(code = "truncated")]
    #[help("the file was not written or copied completely; use another backup")]
    Truncated { length: u64, needed: u64 },
    #[error("the file has {pages} pages, which exceeds the limit of {most}")]
    #[info(code = "too_large")]
    TooManyPages { pages: u64, most: u64 },
    #[error("invalid reference to page {page}: page numbers must be at least 2 and less than {end}")]
    OutOfRange { page: u64, end: u64 },
    #[error("the page extends to page {last}, but the file ends before page {end}")]
    PastEnd { last: u64, end: u64 },
    #[error("the tree refers to the page twice")]
    DuplicateReference,
    #[error("the page header contains the wrong page number {found}")]
    WrongId { found: u64 },
    #[error("the page is neither a branch nor a leaf: its flags are {found:#06x}")]
    WrongKind { found: u16 },
    #[error("the page has {bytes} bytes, which exceeds the limit of {most}")]
    #[info(code = "too_large")]
    #[help(
        "if the cluster has values of 16 MiB or more, the file may be valid, and only etcdutl can check and restore it; otherwise, use another backup"
    )]
    TooLarge { bytes: u64, most: u64 },
    #[error("the page header declares {count} elements, more than fit in the page")]
    TooManyElements { count: u16 },
    #[error("the branch page has no children")]
    EmptyBranch,
    #[error("the key or value extends beyond the page: position {position}, key {key} bytes, value {value} bytes")]
    OutOfPage { position: u32, key: u32, value: u32 },
    #[error("the elements overlap: their keys and values do not fit in the page")]
    Overlap,
    #[error("the key has {length} bytes; bbolt allows 1 to 32768")]
    KeyLength { length: u32 },
    #[error("the key is not greater than the previous one")]
    #[info(code = "key_order")]
    #[help("{}", SALVAGE_HELP)]
    KeyOrder,
    #[error("the key is below the key range of its parent branch page")]
    #[info(code = "key_order")]
    #[help("{}", SALVAGE_HELP)]
    BelowBranch,
    #[error("the key is above the key range of its parent branch page")]
    #[info(code = "key_order")]
    #[help("{}", SALVAGE_HELP)]
    AboveBranch,
    #[error("the tree has more than {0} levels")]
    TooDeep(usize),
    #[error("the bucket entry is corrupt: {0}")]
    BucketEntry(&'static str),
    #[error("the key {0:?} is at the top level, where only buckets are allowed")]
    #[info(code = "foreign_data")]
    NotABucket(String),
    #[error("a bucket contains another bucket, which etcd never creates")]
    #[info(code = "foreign_data")]
    #[help("the file is corrupt, or another program has written to it; use another backup")]
    NestedBucket,
    #[error("the file has more than {0} buckets")]
    #[info(code = "foreign_data")]
    TooManyBuckets(usize),
    #[error("the freelist is corrupt: {0}")]
    #[info(code = "freelist_damaged")]
    #[help("the data is intact; a restore or a defragmentation removes the corrupt freelist")]
    Freelist(&'static str),
    #[error("the freelist contains page {page}, but page numbers must be at least 2 and less than {end}")]
    #[info(code = "freelist_damaged")]
    #[help("the data is intact; a restore or a defragmentation removes the corrupt freelist")]
    FreeOutOfRange { page: u64, end: u64 },
    #[error("the freelist contains the page twice")]
    #[info(code = "freelist_damaged")]
    #[help("the data is intact; a restore or a defragmentation removes the corrupt freelist")]
    FreeTwice,
    #[error("the page is in the freelist, but is still in use")]
    #[info(code = "freelist_damaged")]
    #[help("the data is intact; a restore or a defragmentation removes the corrupt freelist")]
    FreeAndUsed,
    #[error("the page is neither in the freelist nor in the tree")]
    #[info(code = "freelist_damaged")]
    #[help("the data is intact; a restore or a defragmentation removes the corrupt freelist")]
    LeakedPage,
}

impl BoltError {
    /// Returns whether all rows are intact.
    pub fn is_harmless(&self) -> bool {
        matches!(self, BoltError::OneMeta(_)) || self.code() == codes::FREELIST_DAMAGED
    }
}
