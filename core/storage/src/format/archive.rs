//! Compressed snapshots: gzip, zlib, zstd, and zip archives with one database. A database is read in the order of its
//! tree, so it is first unpacked to a temporary file, which is removed with its last reader.

mod limits;

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flate2::bufread::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use rawzip::{CompressionMethod, RECOMMENDED_BUFFER_SIZE, ZipArchive};

use self::limits::UnpackLimits;
use super::bolt::{MAX_HEAD_SIZE, parse_head};
use super::data_file::{DataFile, MIN_FREE_SPACE, TemporaryKey};
use super::encryption::{self, DecryptedFile, DecryptionError, Identities};
use super::read_ahead::ReadControl;
use crate::codes;
use crate::error::{CallInterrupted, Error, ErrorInfo, Result};
use crate::file::{FileWriteError, check_free_space, io_error_code, is_abandoned, is_random_suffix, random_suffix};

/// The bytes unpacked at a time.
const UNPACK_CHUNK_SIZE: usize = 1 << 20;
/// The number of first bytes that are read in a search for databases. It covers pages of up to 64 KiB.
const SEARCHED_HEAD_SIZE: usize = 65 << 10;
/// The window of `zstd --long=31`, which is the largest. It takes memory only as it is filled.
const MAX_ZSTD_WINDOW_LOG: u32 = if usize::BITS > 32 { 31 } else { 30 };

/// The compression format of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArchiveKind {
    /// A gzip file.
    Gzip,
    /// A zstd file.
    Zstd,
    Zlib,
    Zip,
}

/// Receives the next bytes of an archive's content, and returns whether it needs more.
type ChunkHandler<'t> = &'t mut dyn FnMut(&[u8]) -> Result<bool>;

impl ArchiveKind {
    /// Detects the compression format from the first bytes of a file.
    pub fn detect_format(path: &Path) -> Option<Self> {
        Self::from_head(&DatabaseFile::from(&path).read_head())
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            ArchiveKind::Gzip => "gzip",
            ArchiveKind::Zstd => "zstd",
            ArchiveKind::Zlib => "zlib",
            ArchiveKind::Zip => "zip",
        }
    }

    pub(super) fn from_head(head: &[u8]) -> Option<Self> {
        match head.get(..4).unwrap_or(head) {
            [0x1f, 0x8b, ..] => Some(ArchiveKind::Gzip),
            b"\x28\xb5\x2f\xfd" => Some(ArchiveKind::Zstd),
            // pzstd begins with a frame that decoders skip.
            [0x50..=0x5f, 0x2a, 0x4d, 0x18] => Some(ArchiveKind::Zstd),
            [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..] => Some(ArchiveKind::Zlib),
            b"PK\x03\x04" => Some(ArchiveKind::Zip),
            _ => None,
        }
    }

    /// Returns whether the content of an archive begins like a database.
    pub fn has_database(self, path: &Path) -> bool {
        begins_like_database(|take| self.read_content(&DatabaseFile::from(&path), &ReadControl::default(), take))
    }

    fn read_content(self, source: &DatabaseFile, control: &ReadControl, take: ChunkHandler<'_>) -> Result<()> {
        let file = source.open_data()?;
        if self == ArchiveKind::Zip {
            return read_zip(source.path(), file, control, take);
        }
        read_stream(source.path(), Some(self), &mut with_progress(file, control), control, take)
    }
}

/// Passes on the content of a stream. That of a zip archive stays packed, because its directory is at its end.
fn read_stream(
    path: &Path,
    kind: Option<ArchiveKind>,
    stream: &mut dyn BufRead,
    control: &ReadControl,
    take: ChunkHandler<'_>,
) -> Result<()> {
    let explain = |error| explain_unpacking(path, error);
    match kind {
        Some(ArchiveKind::Gzip) => read_pieces(&mut MultiGzDecoder::new(stream), control, take, &explain),
        Some(ArchiveKind::Zlib) => read_pieces(&mut ZlibDecoder::new(stream), control, take, &explain),
        Some(ArchiveKind::Zstd) => {
            let mut decoder = zstd::Decoder::with_buffer(stream).map_err(explain)?;
            decoder.window_log_max(MAX_ZSTD_WINDOW_LOG).map_err(explain)?;
            read_pieces(&mut decoder, control, take, &explain)
        }
        Some(ArchiveKind::Zip) | None => read_pieces(stream, control, take, &explain),
    }
}

fn explain_unpacking(path: &Path, error: io::Error) -> Error {
    let path = path.to_owned();
    match error.downcast::<Error>() {
        Ok(of_decryption) => of_decryption,
        Err(source) if source.kind() == io::ErrorKind::OutOfMemory => {
            ArchiveError::OutOfMemory { path, is_in_memory: false }.into()
        }
        Err(source) => ArchiveError::Corrupt { path, source }.into(),
    }
}

fn explain_decryption(path: &Path, error: io::Error) -> Error {
    if encryption::is_corruption(&error) {
        DecryptionError::Corrupt { path: path.to_owned() }.into()
    } else {
        FileWriteError::from_io("read", path, error).into()
    }
}

/// Explains the errors of a decryption before they pass through a decompressor, whose own errors have the same kinds.
struct DecryptedStream<'p, R> {
    path: &'p Path,
    reader: R,
}

impl<R: Read> Read for DecryptedStream<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer).map_err(|error| io::Error::other(explain_decryption(self.path, error)))
    }
}

/// Reads the only file of a zip archive, or its only database. RKE stores its cluster state next to the snapshot.
fn read_zip(path: &Path, file: DataFile, control: &ReadControl, take: ChunkHandler<'_>) -> Result<()> {
    let corrupt = |source| Error::from(ArchiveError::Corrupt { path: path.to_owned(), source });
    let zip_error = |error| corrupt(io::Error::other::<rawzip::Error>(error));

    let mut buffer = vec![0; RECOMMENDED_BUFFER_SIZE];
    let archive = ZipArchive::from_seekable(file, &mut buffer).map_err(zip_error)?;
    let mut entries = archive.entries(&mut buffer);
    let mut files = Vec::new();
    while let Some(entry) = entries.next_entry().map_err(zip_error)? {
        if !entry.is_dir() {
            files.push((entry.wayfinder(), entry.compression_method()));
        }
    }

    let read_entry = |(wayfinder, method), control: &ReadControl, take: ChunkHandler<'_>| {
        let entry = archive.get_entry(wayfinder).map_err(zip_error)?;
        let content = with_progress(entry.reader(), control);
        let mut pass_on = |content: &mut dyn Read| read_pieces(content, control, take, &corrupt);
        match method {
            CompressionMethod::STORE => pass_on(&mut entry.verifying_reader(content)),
            CompressionMethod::DEFLATE => pass_on(&mut entry.verifying_reader(DeflateDecoder::new(content))),
            other => Err(corrupt(io::Error::other(format!("the compression method {other:?} is not supported")))),
        }
    };

    let count = files.len();
    if count > 1 {
        files.retain(|file| begins_like_database(|take| read_entry(*file, &ReadControl::default(), take)));
    }

    match files.as_slice() {
        [file] => read_entry(*file, control, take),
        _ => Err(ArchiveError::Files { path: path.to_owned(), count, databases: files.len() }.into()),
    }
}

/// Returns whether the content that `read` passes on begins like a database.
fn begins_like_database(read: impl FnOnce(ChunkHandler<'_>) -> Result<()>) -> bool {
    let mut head: Vec<u8> = Vec::new();
    let _ = read(&mut |piece| {
        head.extend(piece.iter().take(SEARCHED_HEAD_SIZE));
        Ok(head.len() < SEARCHED_HEAD_SIZE)
    });
    parse_head(Path::new(""), &head).is_ok()
}

/// Holds back the content that `read` passes on until it has shown a valid meta page, and a size within the limits.
fn pass_database(
    path: &Path,
    limits: &UnpackLimits<'_>,
    read: impl FnOnce(ChunkHandler<'_>) -> Result<()>,
    take: ChunkHandler<'_>,
) -> Result<()> {
    let mut head: Vec<u8> = Vec::new();
    let mut is_database = false;
    read(&mut |piece| {
        if is_database {
            return take(piece);
        }

        head.extend_from_slice(piece);
        let Ok(metas) = parse_head(path, &head) else { return Ok(head.len() < MAX_HEAD_SIZE) };
        limits.check_size(metas.active.data_length())?;
        is_database = true;
        take(&head)
    })?;

    parse_head(path, &head)?;
    Ok(())
}

/// Passes on the content of a reader.
fn read_pieces(
    content: &mut dyn Read,
    control: &ReadControl,
    take: ChunkHandler<'_>,
    explain: &dyn Fn(io::Error) -> Error,
) -> Result<()> {
    let mut piece = vec![0; UNPACK_CHUNK_SIZE];
    loop {
        let read = content.read(&mut piece).map_err(explain)?;
        if control.is_stopped() {
            return Err(CallInterrupted.into());
        }
        if read == 0 || !take(piece.get(..read).unwrap_or_default())? {
            return Ok(());
        }
    }
}

/// Reports how many bytes were read.
struct ProgressReader<'c, R> {
    reader: R,
    control: &'c ReadControl,
}

fn with_progress<R: Read>(reader: R, control: &ReadControl) -> BufReader<ProgressReader<'_, R>> {
    BufReader::new(ProgressReader { reader, control })
}

impl<R: Read> Read for ProgressReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(buffer)?;
        self.control.set_bytes_read(self.control.bytes_read().saturating_add(read as u64));
        Ok(read)
    }
}

/// A database file: the path or URL that the user passed, and the local file that holds its data, if that differs.
#[derive(Debug, Clone)]
pub struct DatabaseFile {
    path: PathBuf,
    local: Option<Arc<LocalFile>>,
    /// The keys, if the data is encrypted.
    identities: Option<Identities>,
}

impl<P: AsRef<Path>> From<&P> for DatabaseFile {
    fn from(path: &P) -> Self {
        DatabaseFile { path: path.as_ref().to_owned(), local: None, identities: None }
    }
}

impl DatabaseFile {
    /// Wraps the local copy of a downloaded object. The file stays open, so that it stays locked.
    pub fn from_copy(address: &Path, copy: PathBuf, file: File) -> Self {
        Self::from_local(address, LocalFile::new(copy, file, LocalKind::Kept))
    }

    fn from_local(path: &Path, local: LocalFile) -> Self {
        DatabaseFile { path: path.to_owned(), local: Some(Arc::new(local)), identities: None }
    }

    /// Creates an empty file in a directory, which stands for `shown_path`. Secret content is encrypted; if the
    /// directory is read-only or its disk is almost full, it is kept in memory instead.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn create_temporary(shown_path: &Path, directory: &Path, is_secret: bool) -> Result<Self> {
        if !is_secret {
            return Ok(Self::from_local(shown_path, LocalFile::create_in(directory)?));
        }

        let has_room = |local: &LocalFile| check_free_space(&local.file, directory, 2 * MIN_FREE_SPACE).is_ok();
        let mut local = match LocalFile::create_in(directory) {
            Ok(local) if has_room(&local) => local,
            _ => return Self::create_in_memory(shown_path),
        };
        local.key = Some(TemporaryKey::generate().map_err(Error::internal)?);
        Ok(Self::from_local(shown_path, local))
    }

    /// Creates an empty file in memory, which stands for `shown_path`.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn create_in_memory(shown_path: &Path) -> Result<Self> {
        LocalFile::create_in_memory(shown_path).map(|local| Self::from_local(shown_path, local))
    }

    /// Returns true if the data is encrypted and no keys have been attached yet.
    pub fn needs_key(&self) -> bool {
        self.identities.is_none() && encryption::is_encrypted(&self.read_head())
    }

    /// Returns true if the data is encrypted or compressed.
    pub fn is_wrapped(&self) -> bool {
        self.needs_key() || ArchiveKind::from_head(&self.read_head()).is_some()
    }

    /// Returns true if the content was encrypted, so that no plain copy of it may reach a disk.
    pub fn is_secret(&self) -> bool {
        self.identities.is_some() || self.is_in_memory() || self.local.as_ref().is_some_and(|local| local.key.is_some())
    }

    fn is_in_memory(&self) -> bool {
        self.local.as_ref().is_some_and(|local| local.kind == LocalKind::Memory)
    }

    /// Returns the database within an encrypted or compressed file. `control` shows the progress, and can stop it.
    ///
    /// # Errors
    /// No key matches; the file is corrupt, too large, or has several databases; or the disk is full.
    pub fn unwrap_content(self, identities: &Identities, directory: &Path, control: &ReadControl) -> Result<Self> {
        self.clone().read_wrapped(identities, directory, control).inspect_err(|error| {
            let other_causes =
                [codes::IDENTITY_MISSING, codes::IDENTITY_WRONG, codes::DISK_FULL, CallInterrupted::CODE];
            if !other_causes.contains(&error.code()) && !error.is_retryable() {
                self.mark_corrupt();
            }
        })
    }

    /// Makes the next call download the object again, because it may have been corrupted in transit.
    pub fn mark_corrupt(&self) {
        if let Some(local) = &self.local {
            local.is_corrupt.store(true, Ordering::Relaxed);
        }
    }

    fn read_wrapped(self, identities: &Identities, directory: &Path, control: &ReadControl) -> Result<Self> {
        if self.needs_key() {
            return self.decrypt(identities, directory, control);
        }

        let Some(kind) = ArchiveKind::from_head(&self.read_head()) else { return Ok(self) };
        self.copy_content(directory, self.is_secret(), |limits, take| {
            pass_database(&self.path, limits, |take| kind.read_content(&self, control, take), take)
        })
    }

    /// Adds the keys to a file that can be read in place. Any other is decrypted and unpacked to a temporary file.
    fn decrypt(self, identities: &Identities, directory: &Path, control: &ReadControl) -> Result<Self> {
        if encryption::has_random_access(&self.read_head()) {
            let (content, length) = DecryptedFile::open(&self.path, self.open_data()?, identities)?;
            let mut head = [0; 4];
            if length >= 4 {
                content.read_exact_at(&mut head, 0).map_err(|error| explain_decryption(&self.path, error))?;
            }
            if ArchiveKind::from_head(&head).is_none() {
                return Ok(DatabaseFile { identities: Some(identities.clone()), ..self });
            }
        }

        let path = self.path();
        let reader = identities.decrypt(path, with_progress(self.open_data()?, control))?;
        let mut stream = BufReader::with_capacity(UNPACK_CHUNK_SIZE, DecryptedStream { path, reader });
        let kind = ArchiveKind::from_head(stream.fill_buf().map_err(|error| explain_unpacking(path, error))?);
        if kind == Some(ArchiveKind::Zip) {
            let zip =
                self.copy_content(directory, true, |_, take| read_stream(path, kind, &mut stream, control, take))?;
            return zip.read_wrapped(identities, directory, control);
        }

        self.copy_content(directory, true, |limits, take| {
            pass_database(path, limits, |take| read_stream(path, kind, &mut stream, control, take), take)
        })
    }

    /// Writes what `read` passes on to a temporary file.
    fn copy_content(
        &self,
        directory: &Path,
        is_secret: bool,
        read: impl FnOnce(&UnpackLimits<'_>, ChunkHandler<'_>) -> Result<()>,
    ) -> Result<Self> {
        let copy = Self::create_temporary(&self.path, directory, is_secret)?;
        let mut file = copy.open_for_writing()?;
        let limits = UnpackLimits::measure(&self.path, &file.file);
        let mut size = 0_u64;

        read(&limits, &mut |piece| {
            let before = size;
            size = size.saturating_add(piece.len() as u64);
            limits.check_growth(before, size)?;

            file.write_all(piece).map_err(|source| ArchiveError::NotStored {
                path: self.path.clone(),
                directory: directory.to_owned(),
                source,
            })?;
            Ok(true)
        })?;
        Ok(copy)
    }

    /// Returns the path that the user passed.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of the data on this host. The bytes of a secret temporary file make sense only through
    /// [`Self::open_data`].
    pub fn data_path(&self) -> &Path {
        self.local.as_ref().map_or(&self.path, |local| &local.path)
    }

    /// Returns the path that errors of the disk should show: that of the data, or the directory of a file without a
    /// name.
    pub fn storage_path(&self) -> &Path {
        self.local.as_ref().and_then(|local| local.unnamed_in.as_deref()).unwrap_or_else(|| self.data_path())
    }

    /// Opens the data for reading.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn open_data(&self) -> Result<DataFile, FileWriteError> {
        let file =
            File::open(self.data_path()).map_err(|source| FileWriteError::from_io("read", &self.path, source))?;
        Ok(self.wrap_open_file(file))
    }

    /// Empties the file, and opens it for reading and writing.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn open_for_writing(&self) -> Result<DataFile, FileWriteError> {
        let opened = File::options().read(true).write(true).truncate(true).open(self.data_path());
        let file = opened.map_err(|source| FileWriteError::from_io("write", self.storage_path(), source))?;
        Ok(self.wrap_open_file(file))
    }

    pub(super) fn wrap_open_file(&self, file: File) -> DataFile {
        match self.local.as_ref().filter(|local| local.kind == LocalKind::Temporary) {
            Some(local) => DataFile::for_temporary(file, local.key.clone()),
            None => file.into(),
        }
    }

    /// Returns the first bytes of a regular file.
    fn read_head(&self) -> Vec<u8> {
        let mut head = Vec::new();
        // Opening a pipe would wait for its writer.
        if self.data_path().is_file()
            && let Ok(file) = self.open_data()
        {
            let _ = file.take(encryption::HEAD_SIZE as u64).read_to_end(&mut head);
        }
        head
    }

    pub(super) fn identities(&self) -> Option<&Identities> {
        self.identities.as_ref()
    }
}

/// A file with the content of an archive or an object.
#[derive(Debug)]
struct LocalFile {
    path: PathBuf,
    /// Locked while it is in use, so that other calls do not remove it.
    file: File,
    kind: LocalKind,
    /// The directory of a file that has no name.
    unnamed_in: Option<PathBuf>,
    key: Option<TemporaryKey>,
    is_corrupt: AtomicBool,
}

#[derive(Debug, PartialEq, Eq)]
enum LocalKind {
    Temporary,
    /// The cached copy of an object, which later calls reuse.
    Kept,
    Memory,
}

impl LocalFile {
    fn new(path: PathBuf, file: File, kind: LocalKind) -> Self {
        LocalFile { path, file, kind, unnamed_in: None, key: None, is_corrupt: AtomicBool::default() }
    }

    /// Creates a temporary file, if possible without a name.
    fn create_in(directory: &Path) -> Result<Self> {
        let failed = |source| FileWriteError::from_io("create", directory, source);
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
        Self::remove_leftovers(directory).map_err(failed)?;

        #[cfg(target_os = "linux")]
        if let Some(unnamed) = Self::create_unnamed(directory) {
            return Ok(unnamed);
        }

        Ok(Self::create_named(directory).map_err(failed)?)
    }

    /// Removes the files with names that killed processes left.
    fn remove_leftovers(directory: &Path) -> io::Result<()> {
        for leftover in std::fs::read_dir(directory)?.flatten().map(|entry| entry.path()) {
            let is_ours = leftover.file_name().and_then(|name| name.to_str()).is_some_and(is_random_suffix);
            // A file is locked before its first byte is written.
            let was_locked = leftover.metadata().is_ok_and(|meta| meta.len() > 0) || is_abandoned(&leftover);
            if is_ours && was_locked && File::open(&leftover).is_ok_and(|file| file.try_lock().is_ok()) {
                let _ = std::fs::remove_file(leftover);
            }
        }
        Ok(())
    }

    fn create_named(directory: &Path) -> std::io::Result<Self> {
        let path = directory.join(random_suffix());
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        // On a file system without locks, no other process could see one.
        let _ = file.try_lock_shared();
        Ok(LocalFile::new(path, file, LocalKind::Temporary))
    }

    /// Creates a file that disappears with the process, however that ends. Network file systems cannot, and reopening
    /// it needs /proc.
    #[cfg(target_os = "linux")]
    fn create_unnamed(directory: &Path) -> Option<Self> {
        use rustix::fs::{Mode, OFlags};

        let file =
            rustix::fs::open(directory, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)
                .ok()?;
        let mut local = LocalFile::from_descriptor(file.into(), LocalKind::Temporary);
        local.unnamed_in = Some(directory.to_owned());

        File::open(&local.path).ok()?;
        Some(local)
    }

    fn from_descriptor(file: File, kind: LocalKind) -> Self {
        LocalFile::new(format!("/proc/self/fd/{}", file.as_raw_fd()).into(), file, kind)
    }

    /// Creates an anonymous file, which disappears when the process exits.
    fn create_in_memory(shown_path: &Path) -> Result<Self> {
        #[cfg(target_os = "linux")]
        let file = rustix::fs::memfd_create("etcdsh", rustix::fs::MemfdFlags::CLOEXEC).map(File::from);
        #[cfg(not(target_os = "linux"))]
        let file = Err::<File, _>(rustix::io::Errno::NOSYS);
        let file =
            file.map_err(|error| FileWriteError::from_io("create an in-memory copy of", shown_path, error.into()))?;
        Ok(LocalFile::from_descriptor(file, LocalKind::Memory))
    }
}

impl Drop for LocalFile {
    fn drop(&mut self) {
        let is_named_temporary = self.kind == LocalKind::Temporary && self.unnamed_in.is_none();
        let is_corrupt_copy = self.kind == LocalKind::Kept && *self.is_corrupt.get_mut();
        if is_named_temporary || is_corrupt_copy {
            // If this fails, a later call removes the file.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// An error that prevents unpacking an archive.
#[derive(Debug, thiserror::Error, ErrorInfo)]
enum ArchiveError {
    #[error("cannot unpack the archive {}", path.display())]
    #[info(code = "archive_damaged")]
    #[help("use another backup, or unpack the archive with gzip, zstd or unzip to see details")]
    Corrupt { path: PathBuf, source: io::Error },
    #[error("the archive {} contains {databases} etcd databases among its {count} files, but must contain exactly one", path.display())]
    #[info(code = "archive")]
    #[help("unpack the archive, and pass the snapshot file")]
    Files { path: PathBuf, count: usize, databases: usize },
    #[error("the archive {} exceeds the limit of {} GiB when unpacked", path.display(), limit >> 30)]
    #[info(code = "too_large")]
    #[help("unpack the archive manually, and pass the unpacked file")]
    TooLarge { path: PathBuf, limit: u64 },
    #[error("there is not enough free memory to unpack {}", path.display())]
    #[info(code = "too_large", retryable)]
    #[help(if *is_in_memory, "set XDG_STATE_HOME to a writable directory on a disk with room for the snapshot and 512 MiB more, or raise the memory limit")]
    #[help("unpack the archive on a host with more memory, or raise the memory limit")]
    OutOfMemory { path: PathBuf, is_in_memory: bool },
    #[error("cannot unpack {} in {}", path.display(), directory.display())]
    #[info(code = io_error_code(source))]
    #[help(
        "free enough space there for the uncompressed snapshot, or set XDG_STATE_HOME to a directory on a larger disk"
    )]
    NotStored { path: PathBuf, directory: PathBuf, source: io::Error },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::bolt::fixture;
    use crate::format::store::open_store;

    fn zip(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut zip = rawzip::ZipArchiveWriter::new(Vec::new());
        for (name, content) in files {
            let (mut entry, config) =
                zip.new_file(name).compression_method(CompressionMethod::DEFLATE).start().unwrap();
            let mut writer = config.wrap(flate2::write::DeflateEncoder::new(&mut entry, flate2::Compression::fast()));
            writer.write_all(content).unwrap();
            let (encoder, sums) = writer.finish().unwrap();
            encoder.finish().unwrap();
            entry.finish(sums).unwrap();
        }
        zip.finish().unwrap()
    }

    fn gzip(content: &[u8]) -> Vec<u8> {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(content).unwrap();
        gzip.finish().unwrap()
    }

    fn zstd(content: &[u8]) -> Vec<u8> {
        zstd::encode_all(content, 1).unwrap()
    }

    fn zlib(content: &[u8]) -> Vec<u8> {
        let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::default());
        zlib.write_all(content).unwrap();
        zlib.finish().unwrap()
    }

    /// Counts the files of a directory, and the open ones that have no name there.
    fn count_files(directory: &Path) -> usize {
        let directory = directory.canonicalize().unwrap();
        let descriptors = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
        let open = descriptors.filter(|file| file.path().read_link().is_ok_and(|path| path.starts_with(&directory)));
        open.count() + std::fs::read_dir(&directory).unwrap().count()
    }

    #[test]
    fn next_temporary_file_removes_those_that_killed_processes_left() {
        let home = tempfile::tempdir().unwrap();
        let used = LocalFile::create_named(home.path()).unwrap();
        let [left, unlocked] = [(); 2].map(|()| home.path().join(random_suffix()));
        for (path, content) in [(&used.path, "data"), (&left, "data"), (&unlocked, "")] {
            std::fs::write(path, content).unwrap();
        }
        let paths = [used.path.clone(), left, unlocked];
        DatabaseFile::create_temporary(Path::new("backup"), home.path(), false).unwrap();
        assert_eq!(paths.each_ref().map(|path| path.exists()), [true, false, true]);
        drop(used);
        assert_eq!(paths.map(|path| path.exists()), [false, false, true]);
    }

    #[test]
    fn compressed_snapshot_is_unpacked_while_in_use() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("backup");
        let directory = home.path().join("unpacked");
        let snapshot = fixture::with_hash(fixture::database_file(&[("key", vec![]), ("meta", vec![])]));
        let (first, rest) = snapshot.split_at(1000);
        let two_frames = [zstd(first), zstd(rest)].concat();
        let two_members = [gzip(first), gzip(rest)].concat();
        let mut cut = gzip(&snapshot);
        cut.truncate(cut.len() / 2);
        let torn = [&[0; fixture::PAGE], &snapshot[fixture::PAGE..]].concat();
        let after_skipped_frame = [b"\x50\x2a\x4d\x18\x04\0\0\0size".to_vec(), zstd(&snapshot)].concat();
        // The damage at the end would be reported if everything were unpacked.
        let zeros = [zstd(&vec![0; 2 * MAX_HEAD_SIZE]), b"damage".to_vec()].concat();
        for (archive, expected) in [
            (zeros, "not_a_database"),
            (gzip(b""), "not_a_database"),
            (gzip(&zstd(&snapshot)), "archive"),
            (gzip(&torn), ""),
            (zip(&[("state", b"{}"), ("torn", &torn)]), ""),
            (zlib(&snapshot), ""),
            (after_skipped_frame, ""),
            (gzip(&snapshot), ""),
            (two_members, ""),
            (zstd(&snapshot), ""),
            (two_frames, ""),
            (zip(&[("backup.db", &snapshot)]), ""),
            (cut, "archive_damaged"),
            (zip(&[("etc/kubernetes/a.rkestate", b"{}"), ("backup/a", &snapshot), ("empty", b"")]), ""),
            (zip(&[("a", &snapshot), ("b", &snapshot)]), "archive"),
            (zip(&[("a", b"{}"), ("b", b"")]), "archive"),
        ] {
            std::fs::write(&path, archive).unwrap();
            let kind = ArchiveKind::detect_format(&path).unwrap();
            let unpacked =
                DatabaseFile::from(&path).unwrap_content(&Identities::default(), &directory, &ReadControl::default());
            assert_eq!(unpacked.as_ref().map_or_else(|error| error.code(), |_| ""), expected);
            if let Ok(file) = unpacked {
                assert!(kind.has_database(&path));
                let image = open_store(file.clone(), Arc::default()).unwrap();
                drop(file);
                assert_eq!((image.path(), image.file_length()), (&*path, snapshot.len() as u64));
                assert!(image.database_file().storage_path().starts_with(&directory));
                // A kill would leave nothing behind.
                assert_eq!(std::fs::read_dir(&directory).unwrap().count(), usize::from(cfg!(not(target_os = "linux"))));
            }
            assert_eq!(count_files(&directory), 0);
        }
        std::fs::write(&path, gzip(b"notes")).unwrap();
        assert!(!ArchiveKind::Gzip.has_database(&path));
        let stopped = ReadControl::default();
        stopped.stop_reading();
        let error = DatabaseFile::from(&path).unwrap_content(&Identities::default(), &directory, &stopped).unwrap_err();
        assert_eq!((error.code(), count_files(&directory)), ("interrupted", 0));
    }
}
