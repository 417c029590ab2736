//! Backups in a directory: how they are listed, locked, added and deleted.
//!
//! A snapshot is saved and checked as `.unfinished`, and renamed when its metadata file is complete. Deleting works in
//! reverse order. So a killed run never leaves an incomplete backup under a final name, and the next run recognizes
//! leftovers by their names.
//!
//! One run at a time holds the lock of a cluster. Many network shares lock only within one host, so a `.maker` file
//! identifies the lock of the run that saves a backup. It is created first and reserves the name. Unfinished backups
//! under other locks are removed only if they have not changed for an hour.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use chrono::{DateTime, SubsecRound, Utc};
use etcdsh_base::codes;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::file::{LockedFile, io_error_code, is_abandoned, sync_dir};
use etcdsh_base::id::ClusterId;
use etcdsh_observe::file_source::fetch::SNAPSHOT_ENDS;
use parking_lot::Mutex;
use rustix::fs::{CWD, Mode, OFlags, RenameFlags, open, renameat_with};
use rustix::io::Errno;

use crate::acceptance::AcceptanceMarker;
use crate::metadata::{
    BackupFile, BackupFileName, BackupMetadata, InvalidBackup, MAX_METADATA_SIZE, MetadataError, NAME_TIME_FORMAT,
    SnapshotListing, assess_backup, find_invalid_name, has_backup_name, is_snapshot_name, metadata_path,
    parse_metadata,
};

/// The time without any write after which the holder of a lock counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// Reads a directory. Unrelated files are ignored.
///
/// # Errors
/// The directory cannot be read. It must not look empty then.
pub(crate) fn read_directory(directory: &Path) -> Result<SnapshotListing> {
    let mut contents = SnapshotListing::default();
    let failed = |source| BackupDirError::from_io("read", directory, source);
    BackupDirError::check_dir(directory)?;

    for file in std::fs::read_dir(directory).map_err(failed)? {
        let path = file.map_err(failed)?.path();
        let end = path.extension().and_then(OsStr::to_str).unwrap_or_default();
        if end == "json"
            && let Some(orphan) = find_orphaned_metadata(&path)
        {
            contents.invalid.push(orphan);
        }
        if let Some(marker) = path.file_name().and_then(OsStr::to_str).and_then(AcceptanceMarker::parse) {
            contents.accepted.push(marker);
        }

        // A link such as `latest.db` is a second name, not a second backup.
        let is_alias = || path.is_symlink() && !has_backup_name(&path);
        if !is_snapshot_name(&path) || is_alias() {
            continue;
        }
        match path.metadata() {
            Ok(meta) if meta.is_file() => {
                match assess_backup(&path, read_metadata(&path), path.metadata().map(|meta| meta.len())) {
                    Ok(backup) => contents.backups.extend(backup),
                    // Another run has just deleted it.
                    Err(_) if is_gone(&path) => {}
                    Err(invalid) => contents.invalid.push(invalid),
                }
            }
            Ok(meta) => {
                let kind =
                    if meta.is_dir() { "the snapshot is a directory" } else { "the snapshot is not a regular file" };
                contents.invalid.extend(find_invalid_name(&path, kind));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // Without a link, another run has just deleted it.
                if path.is_symlink() {
                    contents.invalid.extend(find_invalid_name(&path, "the snapshot is a broken symbolic link"));
                }
            }
            // One unreadable file does not hide the others.
            Err(error) => {
                contents.invalid.extend(find_invalid_name(&path, &format!("cannot read the snapshot: {error}")))
            }
        }
    }
    Ok(contents.sort())
}

/// Reports a metadata file without its snapshot. While a backup is added or deleted, its snapshot has one of two names.
/// On deletion, the metadata is removed before the second name.
fn find_orphaned_metadata(metadata: &Path) -> Option<InvalidBackup> {
    let ends: &[&str] = if BackupFileName::from_path(metadata)?.is_tagged { &SNAPSHOT_ENDS } else { &["db"] };
    // A rename in either direction may happen between two checks, so the first name is checked again.
    let exists =
        |path: PathBuf| !is_gone(&unfinished_path(&path)) || !is_gone(&path) || !is_gone(&unfinished_path(&path));
    let has_snapshot = ends.iter().map(|end| metadata.with_extension(end)).any(exists);
    if has_snapshot || is_gone(metadata) {
        return None;
    }
    find_invalid_name(metadata, "the snapshot is missing")
}

/// Returns true if a path no longer exists. After a read error, it counts as existing.
pub(crate) fn is_gone(path: &Path) -> bool {
    matches!(path.symlink_metadata(), Err(error) if error.kind() == io::ErrorKind::NotFound)
}

/// The highest number in the names of each second.
type NameNumbers = BTreeMap<DateTime<Utc>, u32>;

fn read_numbers(directory: &Path, cluster_id: ClusterId) -> io::Result<NameNumbers> {
    let mut numbers = NameNumbers::new();
    for file in std::fs::read_dir(directory)? {
        let file_name = file?.file_name();
        let Some(name) = file_name.to_str().and_then(BackupFileName::parse) else { continue };
        if name.cluster_id == cluster_id && !name.is_tagged {
            let last = numbers.entry(name.time).or_default();
            *last = name.number.max(*last);
        }
    }
    Ok(numbers)
}

fn write_maker(path: &Path, maker: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(maker_path(path))?;
    // A full disk is reported later, with details. Without its content, the file counts as another host's.
    let _ = file.write_all(maker.as_bytes());
    Ok(())
}

fn unfinished_path(path: &Path) -> PathBuf {
    path.with_added_extension("unfinished")
}

/// Returns the path of the file that identifies the lock under which a backup is saved.
fn maker_path(path: &Path) -> PathBuf {
    path.with_added_extension("maker")
}

/// Identifies the scope of a file lock: the host, and the device of the mounted disk or share.
fn lock_scope(directory: &Path) -> String {
    let machine = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let device = directory.metadata().map_or(0, |meta| meta.dev());
    format!("{} {name} {device:x}", machine.trim())
}

/// The kind of job that saves a backup. Each has its own lock, so that neither can block the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupJob {
    Snapshot,
    ChangeLog,
}

/// Returns true if neither a lock file nor an unfinished backup of the cluster was written recently.
fn is_stalled(directory: &Path, lock: &Path, cluster_id: ClusterId) -> bool {
    let is_unfinished = |path: &PathBuf| {
        BackupFileName::from_path(path).is_some_and(|name| name.cluster_id == cluster_id && name.is_begun())
    };
    let is_old = |path: PathBuf| {
        let modified = path.metadata().and_then(|meta| meta.modified());
        modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > STALLED_AFTER))
    };
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|file| file.path());
    files.filter(is_unfinished).chain([lock.to_owned()]).all(is_old)
}

/// The lock on a cluster's backups in a directory, held until it is dropped.
pub(crate) struct BackupDirLock {
    directory: PathBuf,
    cluster_id: ClusterId,
    /// False if the file system does not support locks, or a stalled run holds the lock.
    locked: bool,
    scope: String,
    /// Read for the first new backup, because a copy adds thousands.
    numbers: Mutex<Option<NameNumbers>>,
    _file: LockedFile,
}

impl BackupDirLock {
    /// Creates the directory if necessary, and locks it.
    ///
    /// # Errors
    /// Another run holds the lock, or the directory cannot be created or written.
    pub(crate) fn acquire(directory: &Path, cluster_id: ClusterId, job: BackupJob) -> Result<Self> {
        BackupDirError::check_dir(directory)?;
        let made = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        made.map_err(|source| BackupDirError::from_io("create", directory, source))?;

        let suffix = if job == BackupJob::ChangeLog { ".base" } else { "" };
        let path = directory.join(format!(".{cluster_id}{suffix}.lock"));
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = file.map_err(|source| BackupDirError::from_io("write", &path, source))?;
        let locked = match file.try_lock() {
            Ok(()) => {
                let _ = file.set_modified(SystemTime::now());
                true
            }
            Err(TryLockError::WouldBlock) if is_stalled(directory, &path, cluster_id) => false,
            Err(TryLockError::WouldBlock) => {
                return Err(BackupDirError::BackupInProgress { path: directory.to_owned() }.into());
            }
            Err(TryLockError::Error(_)) => false,
        };

        Ok(BackupDirLock {
            directory: directory.to_owned(),
            cluster_id,
            locked,
            // The files of a run without the lock must not look abandoned to the next holder.
            scope: lock_scope(directory) + if locked { suffix } else { " unlocked" },
            numbers: Mutex::default(),
            _file: LockedFile(file),
        })
    }

    /// Returns true if the lock is effective.
    pub(crate) fn is_locked(&self) -> bool {
        self.locked
    }

    /// Removes leftovers of killed runs, and returns their names. Leftovers that cannot be removed do no harm.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub(crate) fn remove_leftovers(&self) -> Result<Vec<(String, Result<()>)>> {
        let mut leftovers = BTreeMap::<String, Vec<String>>::new();
        let failed = |source| BackupDirError::from_io("read", &self.directory, source);
        for file in std::fs::read_dir(&self.directory).map_err(failed)? {
            let file_name = file.map_err(failed)?.file_name();
            let Some(name) = file_name.to_str().and_then(BackupFileName::parse) else { continue };
            if name.cluster_id == self.cluster_id && name.is_begun() {
                let BackupFileName { stem, end, .. } = name;
                leftovers.entry(format!("{stem}.{}", name.snapshot_end())).or_default().push(format!("{stem}.{end}"));
            }
        }

        let mut results = Vec::new();
        for (snapshot, names) in leftovers {
            let path = self.directory.join(snapshot);
            if !self.is_abandoned(&path, &names) {
                continue;
            }

            for name in names.into_iter().filter(|name| !name.ends_with(".maker")) {
                let is_part = name.ends_with(".part");
                let removed =
                    if is_part { remove_if_exists(&self.directory.join(&name)) } else { remove_backup_files(&path) };
                results.push((name, removed));
            }
            // A run that was killed at the very end leaves only this file.
            let _ = remove_if_exists(&maker_path(&path));
        }
        Ok(results)
    }

    /// Returns true if no run works on these files any more. Runs with the same lock scope have ended, because this run
    /// holds the lock.
    fn is_abandoned(&self, path: &Path, names: &[String]) -> bool {
        match std::fs::read_to_string(maker_path(path)) {
            Ok(maker) if self.locked && maker == self.scope => true,
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            _ => names.iter().all(|name| is_abandoned(&self.directory.join(name))),
        }
    }

    /// Starts a new backup.
    ///
    /// # Errors
    /// The directory cannot be read or written.
    pub(crate) fn start_backup(&self, time: DateTime<Utc>) -> Result<PendingBackup> {
        let path =
            self.reserve_path(time).map_err(|source| BackupDirError::from_io("write to", &self.directory, source))?;
        Ok(PendingBackup { unfinished: unfinished_path(&path), path, done: false })
    }

    /// The name starts with the cluster ID, so that clusters can share a directory. Its number is higher than all others
    /// of that second, even if earlier backups were deleted.
    fn reserve_path(&self, time: DateTime<Utc>) -> io::Result<PathBuf> {
        let mut cached = self.numbers.lock();
        let numbers = match &mut *cached {
            Some(numbers) => numbers,
            None => cached.insert(read_numbers(&self.directory, self.cluster_id)?),
        };
        let last = numbers.entry(time.trunc_subsecs(0)).or_default();

        loop {
            *last = last.checked_add(1).ok_or(io::ErrorKind::AlreadyExists)?;
            let number = if *last == 1 { String::new() } else { format!("_{last}") };
            let path = self.directory.join(format!("{}-{}{number}.db", self.cluster_id, time.format(NAME_TIME_FORMAT)));

            // Another host or job may have taken the name since the directory was read.
            if path.try_exists()? {
                continue;
            }
            match write_maker(&path, &self.scope) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                made => return made.map(|()| path),
            }
        }
    }

    /// Starts a new backup with a tagged name.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub(crate) fn start_named_backup(&self, name: &str) -> Result<PendingBackup> {
        let path = self.directory.join(name);
        write_maker(&path, &self.scope)
            .map_err(|source| BackupDirError::from_io("write to", &self.directory, source))?;
        Ok(PendingBackup { unfinished: unfinished_path(&path), path, done: false })
    }

    /// Deletes a backup.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub(crate) fn delete_backup(&self, backup: &BackupFile) -> Result<()> {
        match std::fs::rename(&backup.path, unfinished_path(&backup.path)) {
            // Another run has already deleted it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(source) => Err(BackupDirError::from_io("remove", &backup.path, source).into()),
            Ok(()) => remove_backup_files(&backup.path),
        }
    }

    /// Flushes the directory, so that its changes survive a power failure.
    ///
    /// # Errors
    /// The disk reports an error.
    fn flush_dir_entries(&self) -> Result<()> {
        Ok(sync_dir(&self.directory).map_err(|source| BackupDirError::from_io("flush", &self.directory, source))?)
    }
}

/// Removes the remaining files of a backup without a final snapshot. The file that reserves its name is the last.
fn remove_backup_files(path: &Path) -> Result<()> {
    if !path.exists() {
        remove_if_exists(&metadata_path(path))?;
    }
    remove_if_exists(&partial_metadata_path(path))?;
    remove_if_exists(&unfinished_path(path))?;
    remove_if_exists(&maker_path(path))
}

fn remove_if_exists(path: &Path) -> Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(BackupDirError::from_io("remove", path, error).into())
        }
        _ => Ok(()),
    }
}

/// A backup that is being saved. Its files are removed if it is dropped unfinished.
pub(crate) struct PendingBackup {
    path: PathBuf,
    unfinished: PathBuf,
    done: bool,
}

impl PendingBackup {
    pub(crate) fn snapshot_path(&self) -> &Path {
        &self.unfinished
    }

    /// Writes the metadata file, and gives the snapshot its final name.
    ///
    /// # Errors
    /// The disk is full or reports an error.
    pub(crate) fn commit(mut self, lock: &BackupDirLock, metadata: BackupMetadata) -> Result<BackupFile> {
        let path = self.path.clone();
        write_metadata(&path, &metadata)
            .map_err(|source| BackupDirError::from_io("write", &metadata_path(&path), source))?;
        lock.flush_dir_entries()?;

        let renamed = match renameat_with(CWD, &self.unfinished, CWD, &path, RenameFlags::NOREPLACE) {
            // Some file systems do not support NOREPLACE. The name is reserved anyway.
            Err(rustix::io::Errno::INVAL) => std::fs::rename(&self.unfinished, &path),
            renamed => renamed.map_err(io::Error::from),
        };
        renamed.map_err(|source| BackupDirError::from_io("write", &path, source))?;
        self.done = true;

        lock.flush_dir_entries()?;
        Ok(BackupFile { path, metadata })
    }
}

impl Drop for PendingBackup {
    fn drop(&mut self) {
        // The original error is already reported. The next run removes what is left.
        let _ = if self.done { remove_if_exists(&maker_path(&self.path)) } else { remove_backup_files(&self.path) };
    }
}

/// Returns the path of a metadata file while it is written.
fn partial_metadata_path(path: &Path) -> PathBuf {
    metadata_path(path).with_added_extension("part")
}

/// Writes the metadata file of a backup atomically.
pub(crate) fn write_metadata(path: &Path, metadata: &BackupMetadata) -> io::Result<()> {
    let part = partial_metadata_path(path);
    let text = metadata.to_text()?;
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&part)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&part, metadata_path(path))
}

fn read_metadata(path: &Path) -> Result<BackupMetadata, MetadataError> {
    let to_invalid = |error: &dyn std::fmt::Display| MetadataError::Invalid(error.to_string());
    // Opening a named pipe would wait for a writer.
    let file = match open(metadata_path(path), OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOENT) => return Err(MetadataError::Missing),
        file => File::from(file.map_err(|error| to_invalid(&io::Error::from(error)))?),
    };
    if !file.metadata().is_ok_and(|meta| meta.is_file()) {
        return Err(MetadataError::Invalid("not a regular file".to_owned()));
    }

    let mut text = Vec::new();
    file.take(MAX_METADATA_SIZE).read_to_end(&mut text).map_err(|error| to_invalid(&error))?;
    parse_metadata(&text)
}

/// An error of the backup directory, or of a backup in it.
#[derive(Debug, thiserror::Error, ErrorInfo)]
pub enum BackupDirError {
    #[error("cannot {action} {}", path.display())]
    #[info(code = io_error_code(source), argument = "folder")]
    #[help(
        if io_error_code(source) == codes::DISK_FULL,
        "free enough space for one more backup: the new one is saved and checked before older ones are deleted"
    )]
    #[help(if source.kind() == io::ErrorKind::NotFound, "pass the directory that `backup run` writes to")]
    #[help(if *action == "remove", "delete the file manually; to keep the backup permanently, rename the snapshot and its metadata file")]
    #[help("choose a directory that you can read and write, and whose files you own")]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("{} {problem}, not a directory", path.display())]
    #[info(code = "not_a_folder", argument = "folder")]
    #[help("pass a directory; `backup run` creates it if it does not exist")]
    NotADirectory { path: PathBuf, problem: &'static str },
    #[error("another `backup run` is saving a backup of this cluster in {}", path.display())]
    #[info(code = "backup_in_progress", argument = "folder", retryable)]
    #[help("wait until the other run has finished")]
    BackupInProgress { path: PathBuf },
    #[error("the new snapshot {} is corrupt, so no older valid backup was deleted", path.display())]
    #[info(code = "backup_unsound")]
    #[help(
        "run `snapshot verify` for details. Save a backup from another member with `--member`, and run `cluster recover --dry-run`"
    )]
    SnapshotCorrupt { path: PathBuf },
}

impl BackupDirError {
    pub(crate) fn from_io(action: &'static str, path: &Path, source: io::Error) -> Self {
        BackupDirError::Io { action, path: path.to_owned(), source }
    }

    /// Checks that the path is a directory or does not exist.
    pub(crate) fn check_dir(path: &Path) -> std::result::Result<(), Self> {
        let wrong = |problem| Err(BackupDirError::NotADirectory { path: path.to_owned(), problem });
        match path.metadata() {
            Ok(meta) if !meta.is_dir() => wrong("is a file"),
            // Another run may have just created the directory, so it is not enough that the name exists.
            Err(error) if error.kind() == io::ErrorKind::NotFound && path.is_symlink() => {
                wrong("is a broken symbolic link")
            }
            // Other errors are reported when the directory is used.
            _ => Ok(()),
        }
    }
}
