//! Atomic file writes. Data goes to a part file with a random name in the same directory, readable by its owner only.
//! The part file is renamed when all data is verified and on disk, and is deleted if anything fails before that. A
//! killed process leaves its part file behind; a later write in that directory deletes it once it is an hour old.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use aws_lc_rs::digest::{Context as Digest, SHA256};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, RenameFlags};

use crate::caller_dirs::is_bucket_url;
use crate::codes;
use crate::compression::{FileEncoder, HashedFile, start_compression};
use crate::error::{Error, ErrorInfo, Result};

/// Length of the SHA-256 that etcd sends after the data.
const TRAILER_LEN: usize = 32;
/// Time without changes after which an unfinished file counts as abandoned.
pub const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// Time after which a process searches a directory for abandoned part files again.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);
/// The page size of etcd's database, and so its length, is a multiple of this.
const PAGE_SIZE_FACTOR: u64 = 512;
/// The bytes of a new file that are handed to the disk at a time.
pub const WRITEBACK_SIZE: u64 = 4 << 20;

/// Name of the temporary copy of standard input.
pub const INPUT_COPY: &str = "standard-input";

/// A file that is being written.
pub struct NewFile {
    path: PathBuf,
    part: PathBuf,
    file: File,
    force: bool,
    done: bool,
    size: u64,
    crc: u32,
    /// The digest of all bytes but the tail, which may be the trailer.
    data: Digest,
    tail: Vec<u8>,
    /// For a stream, the last bytes: they are written once all is checked.
    held: Option<Vec<u8>>,
    encoder: Option<Box<dyn FileEncoder>>,
    is_compressed: bool,
}

/// Size and checksums of a finished file.
#[derive(Debug)]
pub struct SavedFileInfo {
    /// Size in bytes.
    pub size: u64,
    /// SHA-256 of the whole file, in hex.
    pub sha256: String,
    /// SHA-256 of the data, in hex; the file has it at its end.
    pub data_sha256: String,
    /// CRC-32C of the whole snapshot. It shows at little cost whether the file still has the bytes that were written.
    pub crc: u32,
}

impl NewFile {
    /// Creates the part file. An existing file is replaced only with `force`.
    ///
    /// # Errors
    /// The file exists, or the directory is missing or not writable.
    pub fn create(path: &Path, force: bool) -> Result<Self> {
        reject_bucket_url(path)?;
        let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(FileWriteError::NotAFile { path: path.to_owned() }.into());
        };

        // The rename would replace a device or pipe, or the link to it. /dev/stdout is such a link, even if it leads to
        // a file.
        let is_stream = path.read_link().is_ok_and(|target| target.starts_with("/proc"));
        if is_stream || path.metadata().is_ok_and(|meta| !meta.is_file()) {
            return Err(FileWriteError::NotAFile { path: path.to_owned() }.into());
        }
        if !force && path.symlink_metadata().is_ok() {
            return Err(FileWriteError::Exists { path: path.to_owned() }.into());
        }

        let mut part_name = name.to_owned();
        part_name.push(format!(".{}.part", random_suffix()));
        let part = directory.join(part_name);
        // O_EXCL also refuses to follow a link that another user may have created.
        let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part);
        let file = opened.map_err(|source| FileWriteError::from_io("create", &part, source))?;

        // The new file shows the time of its file system, whose clock may differ from this host's.
        if let Ok(now) = file.metadata().and_then(|meta| meta.modified()) {
            delete_abandoned_part_files(parent_directory(path), now);
        }
        Ok(NewFile::from_open(file, path, part, force))
    }

    /// Writes to a stream, which has neither a name nor a part file.
    pub fn for_stream(stream: &File) -> Result<Self> {
        let file = stream.try_clone().map_err(OutputFailed)?;
        let mut new = NewFile::from_open(file, Path::new("standard output"), PathBuf::new(), false);
        new.held = Some(Vec::new());
        Ok(new)
    }

    /// Writes to an open, unnamed file in `directory`. The file disappears with the process, so it is not synced.
    pub fn for_unnamed(file: &File, directory: &Path) -> Result<Self> {
        let file = file.try_clone().map_err(|source| FileWriteError::from_io("write to", directory, source))?;
        Ok(NewFile::from_open(file, directory, PathBuf::new(), false))
    }

    /// Compresses the snapshot that is written. [`NewFile::finish_snapshot`] ends it.
    pub fn with_compression(mut self) -> Result<Self> {
        self.is_compressed = true;
        self.with_encoder(|output| Ok(Box::new(start_compression(output)?)))
    }

    /// Puts a stage before those that the snapshot passes already. [`NewFile::finish_snapshot`] ends them all.
    pub fn with_encoder(
        mut self,
        start: impl FnOnce(Box<dyn FileEncoder>) -> io::Result<Box<dyn FileEncoder>>,
    ) -> Result<Self> {
        let output = match self.encoder.take() {
            Some(encoder) => encoder,
            None => Box::new(HashedFile::new(self.file.try_clone().map_err(|source| self.explain_write(source))?)),
        };
        self.encoder = Some(start(output).map_err(|source| self.explain_write(source))?);
        Ok(self)
    }

    fn explain_write(&self, source: io::Error) -> Error {
        if self.held.is_some() {
            OutputFailed(source).into()
        } else if self.has_part_file() {
            FileWriteError::from_io("write", &self.part, source).into()
        } else {
            FileWriteError::from_io("write to", &self.path, source).into()
        }
    }

    /// Returns the final path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn has_part_file(&self) -> bool {
        !self.part.as_os_str().is_empty()
    }

    fn from_open(file: File, path: &Path, part: PathBuf, force: bool) -> Self {
        NewFile {
            path: path.to_owned(),
            part,
            file,
            force,
            done: false,
            size: 0,
            crc: 0,
            data: Digest::new(&SHA256),
            tail: Vec::with_capacity(TRAILER_LEN),
            held: None,
            encoder: None,
            is_compressed: false,
        }
    }

    /// Returns the part file, for a writer that does not write from front to back.
    pub fn part_path(&self) -> &Path {
        &self.part
    }

    /// Makes the file world-readable. It must not contain secrets.
    ///
    /// # Errors
    /// The file system refuses.
    pub fn allow_reading(&self) -> Result<()> {
        let changed = self.file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644));
        changed.map_err(|source| FileWriteError::from_io("set the permissions of", &self.part, source).into())
    }

    /// Returns a guard that deletes the part file when it is dropped.
    pub fn part_file_guard(&self) -> PartFileGuard {
        PartFileGuard(self.part.clone())
    }

    /// Checks before the write that the disk has room for `size` bytes.
    ///
    /// # Errors
    /// The disk has less free space.
    pub fn check_free_space(&self, size: u64) -> Result<()> {
        // A device reports the space of /dev.
        let is_on_disk = self.file.metadata().is_ok_and(|meta| meta.is_file());
        if is_on_disk && !self.is_compressed { check_free_space(&self.file, &self.path, size) } else { Ok(()) }
    }

    /// Writes the next bytes.
    ///
    /// # Errors
    /// The disk is full or failed.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.size = self.size.saturating_add(bytes.len() as u64);
        if let Some(encoder) = &mut self.encoder {
            encoder.write_all(bytes).map_err(|source| self.explain_write(source))?;
        } else if let Some(held) = &mut self.held {
            // Whole pages without a checksum would pass for a member's database. So the length stays odd until the end.
            held.extend_from_slice(bytes);
            let free = held.len().saturating_sub(TRAILER_LEN + usize::from(self.size.is_multiple_of(2)));
            self.file.write_all(held.drain(..free).as_slice()).map_err(OutputFailed)?;
        } else {
            self.file.write_all(bytes).map_err(|source| self.explain_write(source))?;
            if self.has_part_file() {
                start_writeback(&self.file, self.size - bytes.len() as u64..self.size);
            }
        }

        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.tail.extend_from_slice(bytes);
        let before_trailer = self.tail.len().saturating_sub(TRAILER_LEN);
        self.data.update(self.tail.get(..before_trailer).unwrap_or_default());
        self.tail.drain(..before_trailer);
        Ok(())
    }

    /// Checks that the snapshot is complete, syncs it to disk, and gives the file its name.
    ///
    /// # Errors
    /// The size or the SHA-256 differs from the server's; the disk failed; or the file was created meanwhile.
    pub fn finish_snapshot(mut self, announced: u64) -> Result<SavedFileInfo> {
        if self.size != announced {
            return Err(FileWriteError::Short { got: self.size, announced }.into());
        }
        if self.size % PAGE_SIZE_FACTOR != TRAILER_LEN as u64 {
            return Err(FileWriteError::NoTrailer { size: self.size }.into());
        }
        let data = self.data.clone().finish();
        if data.as_ref() != self.tail.as_slice() {
            return Err(FileWriteError::Checksum { announced: to_hex(&self.tail), found: to_hex(data.as_ref()) }.into());
        }

        let encoded = match self.encoder.take() {
            Some(encoder) => Some(encoder.finish_file().map_err(|source| self.explain_write(source))?),
            None => None,
        };
        if let Some(held) = &self.held {
            self.file.write_all(held).map_err(OutputFailed)?;
        } else if self.has_part_file() {
            self.finish()?;
        }

        self.data.update(&self.tail);
        let (size, whole) = match encoded {
            Some(file) => (file.size, file.sum.finish()),
            None => (self.size, self.data.clone().finish()),
        };
        Ok(SavedFileInfo { size, sha256: to_hex(whole.as_ref()), data_sha256: to_hex(data.as_ref()), crc: self.crc })
    }

    /// Syncs the file to disk, and gives it its name.
    ///
    /// # Errors
    /// The disk failed, or the file was created meanwhile.
    pub fn finish(&mut self) -> Result<()> {
        self.file.sync_all().map_err(|source| FileWriteError::from_io("flush", &self.part, source))?;
        self.rename_part_file()
    }

    /// Gives the part file its real name, and syncs the directory so that the name survives a crash.
    fn rename_part_file(&mut self) -> Result<()> {
        let flags = if self.force { RenameFlags::empty() } else { RenameFlags::NOREPLACE };
        let renamed = match rustix::fs::renameat_with(CWD, &self.part, CWD, &self.path, flags).map_err(io::Error::from)
        {
            // Some file systems do not support NOREPLACE; a hard link also fails if the name exists.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput && !self.force => {
                match rustix::fs::linkat(CWD, &self.part, CWD, &self.path, AtFlags::empty()) {
                    Ok(()) => std::fs::remove_file(&self.part),
                    // A mounted bucket has no hard links either, and the error code varies.
                    Err(_) if self.path.symlink_metadata().is_err() => std::fs::rename(&self.part, &self.path),
                    Err(error) => Err(error.into()),
                }
            }
            other => other,
        };
        renamed.map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => FileWriteError::Exists { path: self.path.clone() },
            _ => FileWriteError::from_io("rename", &self.path, source),
        })?;

        self.done = true;
        sync_dir(parent_directory(&self.path))
            .map_err(|source| FileWriteError::DirNotSynced { path: self.path.clone(), source }.into())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.done {
            delete_part_file(&self.part);
        }
    }
}

/// Deletes the part file when it is dropped. A caller that moves the [`NewFile`] to another thread keeps this guard.
/// The part file is then gone when the caller gets an error and may end the process.
pub struct PartFileGuard(PathBuf);

impl Drop for PartFileGuard {
    fn drop(&mut self) {
        // A finished file has its real name, so this deletes nothing.
        delete_part_file(&self.0);
    }
}

/// Lets the disk write each [`WRITEBACK_SIZE`] that the last write has completed, without waiting. Otherwise the final
/// sync would write the whole file. A sync in between is no alternative: a mounted bucket would upload the file each
/// time.
pub fn start_writeback(file: &File, written: Range<u64>) {
    let start = written.start - written.start % WRITEBACK_SIZE;
    let end = written.end - written.end % WRITEBACK_SIZE;
    if let Some(length) = NonZeroU64::new(end - start) {
        // Linux starts to write the pages, and keeps them in the cache because they are not written yet.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(file, start, Some(length), rustix::fs::Advice::DontNeed);
        #[cfg(not(target_os = "linux"))]
        let _ = (file, length);
    }
}

/// Checks before a write that the disk of an open file has room for `needed` bytes.
///
/// # Errors
/// The disk has less free space.
pub fn check_free_space(open: &File, path: &Path, needed: u64) -> Result<()> {
    let Ok(disk) = rustix::fs::fstatvfs(open) else { return Ok(()) };
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    // A mounted bucket or an unlimited tmpfs may not report its size: all values are 0 then.
    if disk.f_blocks > 0 && free < needed {
        return Err(FileWriteError::Full { path: path.to_owned(), needed, free }.into());
    }
    Ok(())
}

/// An open file that is unlocked when it is dropped. Closing it is not enough: a child process that another thread is
/// starting briefly holds a copy of every file descriptor.
#[derive(Debug)]
pub struct LockedFile(pub File);

impl Drop for LockedFile {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// Syncs a directory, so that its entries survive a power failure. Some network shares do not support this, which is
/// not an error.
///
/// # Errors
/// The disk failed.
pub fn sync_dir(directory: &Path) -> io::Result<()> {
    match File::open(directory)?.sync_all() {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        flushed => flushed,
    }
}

fn reject_bucket_url(path: &Path) -> Result<(), FileWriteError> {
    if is_bucket_url(path) { Err(FileWriteError::NotLocal { path: path.to_owned() }) } else { Ok(()) }
}

fn parent_directory(path: &Path) -> &Path {
    path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Deletes abandoned part files in a directory. Locks cannot show which ones are in use, because on many network shares
/// they are local to a host.
fn delete_abandoned_part_files(directory: &Path, now: SystemTime) {
    if !claim_search(directory, Instant::now()) {
        return;
    }

    for file in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        if file.file_name().to_str().is_some_and(is_part_file_name) && is_abandoned_at(&file.path(), now) {
            delete_part_file(&file.path());
        }
    }
}

/// Returns true if this process has not searched a directory recently, and notes that it does so now. A search for each
/// new file would make a copy of many files quadratic.
fn claim_search(directory: &Path, now: Instant) -> bool {
    static SEARCHED: Mutex<BTreeMap<PathBuf, Instant>> = Mutex::new(BTreeMap::new());

    let mut searched = SEARCHED.lock();
    searched.retain(|_, time| now.duration_since(*time) < SEARCH_INTERVAL);

    let is_due = !searched.contains_key(directory);
    if is_due {
        searched.insert(directory.to_owned(), now);
    }
    is_due
}

fn is_part_file_name(name: &str) -> bool {
    let Some(stem) = name.strip_suffix(".part") else { return false };
    stem.rsplit_once('.').is_some_and(|(_, nonce)| is_random_suffix(nonce))
}

/// Returns true if a file has not changed for so long that it counts as abandoned.
pub fn is_abandoned(path: &Path) -> bool {
    is_abandoned_at(path, SystemTime::now())
}

fn is_abandoned_at(path: &Path, now: SystemTime) -> bool {
    let Ok(modified) = path.symlink_metadata().and_then(|meta| meta.modified()) else { return false };
    now.duration_since(modified).is_ok_and(|age| age > ABANDONED_AFTER)
}

/// Directory that ext4 creates at the top of each file system, also of an empty one.
pub const LOST_AND_FOUND: &str = "lost+found";

/// Number of digits of a random suffix.
const SUFFIX_DIGITS: usize = 16;

/// Returns a random suffix for the name of an unfinished file or directory.
pub fn random_suffix() -> String {
    format!("{:0SUFFIX_DIGITS$x}", crate::random::random_number())
}

/// Returns true if a string has the form of such a suffix.
pub fn is_random_suffix(text: &str) -> bool {
    text.len() == SUFFIX_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn delete_part_file(part: &Path) {
    // An error here cannot be reported. The random name shows that the leftover file is not a snapshot.
    let _ = std::fs::remove_file(part);
}

/// Formats bytes as lower-case hex.
pub fn to_hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

// Temporary directories, in which other directories are created.
//
// A staging dir is beside its target, as `.NAME.tmp-NONCE`, and stays locked while its process lives. The next one
// beside the same target removes those that are no longer locked.

/// A temporary directory. Dropping it removes it, unless it was renamed.
#[derive(Debug)]
pub struct StagingDir {
    path: PathBuf,
    _locked: File,
}

impl StagingDir {
    /// Creates a staging dir beside its target, and removes abandoned ones.
    pub fn create_beside(target: &Path) -> Result<Self> {
        reject_bucket_url(target)?;
        let prefix = format!(".{}.tmp-", target.file_name().unwrap_or_default().to_string_lossy());
        loop {
            let path = target.with_file_name(format!("{prefix}{}", random_suffix()));
            let created =
                Self::create_locked(path).map_err(|source| FileWriteError::from_io("create", target, source))?;
            if let Some(staged) = created {
                staged.remove_abandoned(&prefix);
                return Ok(staged);
            }
        }
    }

    /// Returns none if another call has taken the directory for abandoned, in the moment before it was locked.
    fn create_locked(path: PathBuf) -> io::Result<Option<Self>> {
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let locked = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };

        // Other errors come from file systems without locks.
        if matches!(locked.try_lock(), Err(std::fs::TryLockError::WouldBlock)) || !path.try_exists()? {
            return Ok(None);
        }
        Ok(Some(StagingDir { path, _locked: locked }))
    }

    /// Removes the staging dirs whose processes have ended. Each stays locked meanwhile, so that no call begins to use
    /// it.
    fn remove_abandoned(&self, prefix: &str) {
        let Some(parent) = self.path.parent() else { return };
        let Ok(entries) = std::fs::read_dir(parent) else { return };

        for entry in entries.flatten() {
            let name = entry.file_name();
            if name.to_str().and_then(|name| name.strip_prefix(prefix)).is_some_and(is_random_suffix)
                && entry.path() != self.path
                && let Ok(directory) = File::open(entry.path())
                && directory.try_lock().is_ok()
            {
                let _ = std::fs::remove_dir_all(entry.path());
            }
        }
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        // Errors cannot be reported here.
        let _ = std::fs::remove_dir_all(&self.path);
    }
}

/// An error of writing a file.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(argument = "path")]
pub enum FileWriteError {
    #[error("{} is not the path of a file", path.display())]
    #[info(code = "invalid_argument")]
    #[help("pass the path of a file in an existing directory; to write to a pipe, pass - on the command line")]
    NotAFile { path: PathBuf },
    #[error("{} is an object storage URL, but this command writes only to local files", path.display())]
    #[info(code = "invalid_argument")]
    #[help("pass a local path; to save a snapshot to object storage, use `backup run`")]
    NotLocal { path: PathBuf },
    #[error("{} already exists", path.display())]
    #[info(code = "file_exists")]
    #[help("choose another name, or pass `--force` to overwrite the file")]
    Exists { path: PathBuf },
    #[error("not enough disk space for {}: {needed} bytes are needed, but only {free} are free", path.display())]
    #[info(code = "disk_full")]
    #[help("no file was saved; free some disk space, or choose another disk")]
    Full { path: PathBuf, needed: u64, free: u64 },
    #[error("cannot {doing} {}", path.display())]
    #[info(code = io_error_code(source))]
    #[help(if source.kind() == io::ErrorKind::NotFound, "no file was saved; create the parent directory first")]
    #[help("no file was saved")]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("{} is complete, but its directory cannot be synced to disk", path.display())]
    #[info(code = "file_failed")]
    #[help("the file exists, but a power failure may delete it; copy it to another disk")]
    DirNotSynced { path: PathBuf, source: io::Error },
    #[error("the snapshot is incomplete: received only {got} of {announced} bytes")]
    #[info(code = "snapshot_cut", argument = None, retryable)]
    #[help("no file was saved; try again, and use another member if the error persists")]
    Short { got: u64, announced: u64 },
    #[error("the snapshot ({size} bytes) does not end with a SHA-256 checksum")]
    #[info(code = "snapshot_corrupt", argument = None)]
    #[help("no file was saved; use another member, and check the disk of the member that sent the snapshot")]
    NoTrailer { size: u64 },
    #[error("the snapshot is corrupt: its SHA-256 should be {announced}, not {found}")]
    #[info(code = "snapshot_corrupt", argument = None)]
    #[help("no file was saved; use another member, and check the disk of the member that sent the snapshot")]
    Checksum { announced: String, found: String },
}

impl FileWriteError {
    pub fn from_io(doing: &'static str, path: &Path, source: io::Error) -> Self {
        FileWriteError::Io { doing, path: path.to_owned(), source }
    }
}

/// Returns the error code for a failed write.
pub fn io_error_code(source: &io::Error) -> &'static str {
    match source.kind() {
        // The file system or a process limit may restrict the size of a single file.
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => codes::DISK_FULL,
        _ => codes::FILE_FAILED,
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot write the snapshot to standard output")]
#[info(code = if _0.kind() == io::ErrorKind::BrokenPipe { "output_closed" } else { io_error_code(_0) })]
#[help("the output is not a complete snapshot; check the process or disk that receives it")]
pub(super) struct OutputFailed(#[source] pub(super) io::Error);

/// A new private file in which runs of zeros take no space.
#[derive(Debug)]
pub struct SparseFile {
    file: File,
    length: u64,
}

impl SparseFile {
    /// Creates the file, or empties it.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn create(path: &Path) -> io::Result<Self> {
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        Ok(SparseFile { file, length: 0 })
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        static ZEROS: [u8; 16 * 1024] = [0; _];
        for part in bytes.chunks(ZEROS.len()) {
            if !ZEROS.starts_with(part) {
                std::os::unix::fs::FileExt::write_all_at(&self.file, part, self.length)?;
            }
            self.length += part.len() as u64;
        }
        Ok(())
    }

    pub fn length(&self) -> u64 {
        self.length
    }

    /// Gives the file its full length.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn finish(self) -> io::Result<()> {
        self.file.set_len(self.length)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn stream_has_an_odd_length_until_its_checksum_is_checked() {
        let data = [7; 4096];
        let right = aws_lc_rs::digest::digest(&SHA256, &data);
        for (checksum, length) in [(right.as_ref(), 4128), (&[0; 32][..], 4095)] {
            let stream = tempfile::tempfile().unwrap();
            let mut file = NewFile::for_stream(&stream).unwrap();
            for chunk in data.chunks(333).chain([checksum]) {
                file.write(chunk).unwrap();
                assert_eq!(stream.metadata().unwrap().len() % 2, 1);
            }
            assert_eq!(file.finish_snapshot(4128).is_ok(), length == 4128);
            assert_eq!(stream.metadata().unwrap().len(), length);
        }
    }

    fn snapshot() -> Vec<u8> {
        let mut bytes: Vec<u8> = (0..2048_u32).map(|n| u8::try_from(n % 251).unwrap()).collect();
        let digest = aws_lc_rs::digest::digest(&SHA256, &bytes);
        bytes.extend_from_slice(digest.as_ref());
        bytes
    }

    fn save(path: &Path, force: bool, chunk: usize, bytes: &[u8]) -> Result<SavedFileInfo> {
        let mut file = NewFile::create(path, force)?;
        for chunk in bytes.chunks(chunk) {
            file.write(chunk)?;
        }
        file.finish_snapshot(bytes.len() as u64)
    }

    #[test]
    fn complete_snapshot_is_saved_for_any_chunk_size() {
        let directory = tempfile::tempdir().unwrap();
        for chunk in [1, 31, 32, 33, 500, 5000] {
            let path = directory.path().join(format!("{chunk}.db"));
            let finished = save(&path, false, chunk, &snapshot()).unwrap();
            assert_eq!(std::fs::read(&path).unwrap(), snapshot());
            assert_eq!(finished.sha256, to_hex(aws_lc_rs::digest::digest(&SHA256, &snapshot()).as_ref()));
            assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        }
    }

    #[test]
    fn disk_without_reported_size_is_not_full() {
        let unlimited = rustix::fs::memfd_create("test", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        assert_eq!(rustix::fs::fstatvfs(&unlimited).unwrap().f_blocks, 0);
        assert!(check_free_space(&unlimited.into(), Path::new("/b"), 1).is_ok());
    }

    #[test]
    fn missing_dir_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let error = save(&directory.path().join("none/a.db"), false, 700, &snapshot()).unwrap_err();
        assert_eq!((error.code(), error.argument_name()), ("file_failed", Some("path")));
        assert!(error.help().unwrap().contains("directory"));
    }

    #[test]
    fn corrupt_or_truncated_snapshot_is_refused_and_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.db");
        let good = snapshot();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1 << (at % 8);
            assert_eq!(save(&path, false, 700, &bad).unwrap_err().code(), "snapshot_corrupt", "flip at {at}");
        }
        for cut in 0..good.len() {
            assert!(save(&path, false, 700, &good[..cut]).is_err(), "cut at {cut}");
        }
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn next_write_deletes_abandoned_part_files() {
        let directory = tempfile::tempdir().unwrap();
        let names = ["a.db.0123456789abcdef.part", "b.db.0123456789abcdef.part", "a.db.part", "a.0123456789abcdef"];
        for name in names {
            let file = File::create(directory.path().join(name)).unwrap();
            let age = if name.starts_with('a') { 2 * ABANDONED_AFTER } else { ABANDONED_AFTER / 2 };
            file.set_modified(std::time::SystemTime::now() - age).unwrap();
        }
        save(&directory.path().join("c.db"), false, 700, &snapshot()).unwrap();
        let left = names.map(|name| directory.path().join(name).exists());
        assert_eq!(left, [false, true, true, true]);
    }

    #[test]
    fn directory_is_searched_once_in_an_interval() {
        let directory = tempfile::tempdir().unwrap();
        let start = Instant::now();

        let times = [start, start + SEARCH_INTERVAL / 2, start + SEARCH_INTERVAL];
        assert_eq!(times.map(|now| claim_search(directory.path(), now)), [true, false, true]);
    }

    #[test]
    fn existing_file_is_replaced_only_with_force() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.db");
        std::fs::write(&path, "mine").unwrap();
        assert_eq!(save(&path, false, 100, &snapshot()).unwrap_err().code(), "file_exists");
        assert_eq!(std::fs::read(&path).unwrap(), b"mine");
        save(&path, true, 100, &snapshot()).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), snapshot());
        // Devices, sockets and directories are not replaced, even with force.
        let socket = directory.path().join("socket");
        let _listening = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let errors = [false, true].map(|force| save(&socket, force, 100, &snapshot()).unwrap_err().code());
        assert_eq!((errors, socket.metadata().unwrap().is_file()), (["invalid_argument"; 2], false));
        let link = directory.path().join("link");
        for target in [Path::new("/dev/null"), directory.path(), Path::new("/proc/self/exe")] {
            std::os::unix::fs::symlink(target, &link).unwrap();
            let errors = [false, true].map(|force| save(&link, force, 100, &snapshot()).unwrap_err().code());
            assert_eq!((errors, link.read_link().unwrap().as_path()), (["invalid_argument"; 2], target));
            std::fs::remove_file(&link).unwrap();
        }
        // A link to a file is replaced, and the file stays.
        std::os::unix::fs::symlink(&socket, directory.path().join("other")).unwrap();
        std::os::unix::fs::symlink("a.db", &link).unwrap();
        std::fs::write(&path, "mine").unwrap();
        save(&link, true, 100, &snapshot()).unwrap();
        assert_eq!((std::fs::read(&path).unwrap(), link.is_symlink()), (b"mine".to_vec(), false));
    }

    #[test]
    fn file_created_during_the_write_is_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.db");
        let mut file = NewFile::create(&path, false).unwrap();
        file.write(&snapshot()).unwrap();
        std::fs::write(&path, "mine").unwrap();
        let size = snapshot().len() as u64;
        assert_eq!(file.finish_snapshot(size).unwrap_err().code(), "file_exists");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    // Temporary directories, in which other directories are created.
    //
    // A staging dir is beside its target, as `.NAME.tmp-NONCE`, and stays locked while its process lives. The next one
    // beside the same target removes those that are no longer locked.

    #[test]
    fn concurrent_calls_keep_their_staging_dirs() {
        let home = tempfile::tempdir().unwrap();
        let stage_files = || {
            for _ in 0..500 {
                let staged = StagingDir::create_beside(&home.path().join("a")).unwrap();
                std::fs::write(staged.path().join("file"), "").unwrap();
            }
        };

        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(stage_files);
            }
        });
    }

    #[test]
    fn abandoned_staging_dirs_are_removed() {
        let home = tempfile::tempdir().unwrap();
        let names = || {
            let entries = std::fs::read_dir(home.path()).unwrap();
            let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
            names.sort();
            names
        };
        let target = home.path().join("made");
        let others = [
            ".made.tmp-1234",
            ".made.tmp-000000000000000x",
            ".other.tmp-0000000000000000",
            "made.tmp-0000000000000000",
        ];
        for name in others.iter().chain(&[".made.tmp-0000000000000000"]) {
            std::fs::create_dir(home.path().join(name)).unwrap();
        }
        let mut expected: Vec<_> = others.map(str::to_owned).into();
        let in_use = StagingDir::create_beside(&target).unwrap();
        std::fs::write(in_use.path().join("a"), "").unwrap();
        let next = StagingDir::create_beside(&target).unwrap();
        let name = |staged: &StagingDir| staged.path().file_name().unwrap().to_str().unwrap().to_owned();
        expected.extend([name(&in_use), name(&next)]);
        expected.sort();
        assert_eq!(names(), expected);
        std::fs::rename(next.path(), &target).unwrap();
        drop((in_use, next));
        expected = others.map(str::to_owned).into();
        expected.push("made".to_owned());
        expected.sort();
        assert_eq!(names(), expected);
    }
}
