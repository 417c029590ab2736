//! A backup folder: its contents, the note beside each backup, its lock, and how backups are added and deleted.
//!
//! A snapshot is saved and checked as `.unfinished`, and renamed when its note is complete. Deleting works in reverse order. So a killed
//! run never leaves an incomplete backup under a final name, and the next run recognizes leftovers by their names.
//!
//! One run at a time holds the lock of a cluster. Many network shares lock only within one machine, so a `.maker` file identifies the
//! machine that saves a backup. It is created first and reserves the name. Unfinished backups of other machines are removed only if they
//! have not changed for an hour.
//!
//! Encrypted backups have a random tag in their names, like those in a store. Versions without encryption ignore such names.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use chrono::{DateTime, NaiveDateTime, Utc};
use rustix::fs::{CWD, Mode, OFlags, RenameFlags, open, renameat_with};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::args::BadArgument;
use crate::caller_dirs::is_bucket_url;
use crate::context::CallContext;
use crate::error::{ErrorInfo, Result};
use crate::file::{LockedFile, io_error_code, is_abandoned, sync_dir};
use crate::format::history_digest::HistoryDigest;
use crate::id::{ClusterId, MemberId, Revision};
use crate::random::random_number;
use crate::text_file::decode_text;

/// The time format in backup names, in UTC.
const NAME_TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// The length of the random tag in a name.
const TAG_DIGITS: usize = 8;

/// An invalid backup: it has a backup's name, but is incomplete or unreadable. It is never deleted.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct InvalidBackup {
    pub(crate) path: PathBuf,
    /// The cluster ID in its name.
    pub(crate) cluster_id: Option<ClusterId>,
    pub(crate) problem: String,
}

/// The contents of a backup folder, newest backups first.
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct DirContents {
    pub(crate) backups: Vec<BackupFile>,
    pub(crate) invalid: Vec<InvalidBackup>,
    #[serde(skip)]
    pub(super) unnoted: Vec<UnnotedFile>,
}

/// A snapshot in a store whose note is not written yet, or is deleted already.
#[derive(Debug)]
pub(super) struct UnnotedFile {
    pub(super) path: PathBuf,
    /// True if no run works on it any more. It is also among the invalid backups then.
    pub(super) is_abandoned: bool,
}

impl DirContents {
    pub(super) fn sort(mut self) -> Self {
        let order = |backup: &BackupFile| (backup.note.time, backup_number(&backup.path));
        self.backups.sort_by(|a, b| (order(b), &b.path).cmp(&(order(a), &a.path)));
        self.invalid.sort_by(|a, b| b.path.cmp(&a.path));
        self
    }
}

/// Reads the backups of a folder or a store.
///
/// # Errors
/// They cannot be listed.
pub(crate) async fn read_backups(ctx: &CallContext<'_>, address: &Path) -> Result<DirContents> {
    if is_bucket_url(address) {
        super::bucket::read_bucket(ctx, address).await.map_err(|error| error.for_argument("folder"))
    } else {
        read_directory(address)
    }
}

/// Like [`read_backups`], for a folder that may not exist yet.
pub(super) async fn read_backups_if_any(ctx: &CallContext<'_>, address: &Path) -> Result<DirContents> {
    if !is_bucket_url(address) && is_gone(address) {
        Ok(DirContents::default())
    } else {
        read_backups(ctx, address).await
    }
}

/// Returns true if a file ends like the snapshot of a backup.
pub(super) fn is_snapshot_name(path: &Path) -> bool {
    strip_age(path).extension().is_some_and(|end| end == "db")
}

fn strip_age(path: &Path) -> PathBuf {
    if path.extension().is_some_and(|end| end == "age") { path.with_extension("") } else { path.to_owned() }
}

/// Reads a folder. Unrelated files are ignored.
///
/// # Errors
/// The folder cannot be read. It must not look empty then.
pub(super) fn read_directory(folder: &Path) -> Result<DirContents> {
    let mut contents = DirContents::default();
    let failed = |source| BackupFolderError::from_io("read", folder, source);
    BackupFolderError::check_dir(folder)?;
    for file in std::fs::read_dir(folder).map_err(failed)? {
        let path = file.map_err(failed)?.path();
        let end = path.extension().and_then(OsStr::to_str).unwrap_or_default();
        if end == "json" {
            contents.invalid.extend(find_orphaned_note(&path));
        }
        // A link such as `latest.db` is a second name, not a second backup.
        if !is_snapshot_name(&path) || path.is_symlink() && !has_backup_name(&path) {
            continue;
        }
        match path.metadata() {
            Ok(meta) if meta.is_file() => {
                match assess_backup(&path, read_note(&path), path.metadata().map(|meta| meta.len())) {
                    Ok(backup) => contents.backups.extend(backup),
                    // Another run has just deleted it.
                    Err(_) if is_gone(&path) => {}
                    Err(invalid) => contents.invalid.push(invalid),
                }
            }
            Ok(meta) => {
                let kind = if meta.is_dir() { "it is a folder" } else { "it is not a regular file" };
                contents.invalid.extend(find_invalid_name(&path, kind));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // Without a link, another run has just deleted it.
                let link = path.symlink_metadata().is_ok();
                contents.invalid.extend(find_invalid_name(&path, "it is a broken link").filter(|_| link));
            }
            // One unreadable file does not hide the others.
            Err(error) => contents.invalid.extend(find_invalid_name(&path, &format!("it cannot be read: {error}"))),
        }
    }
    Ok(contents.sort())
}

/// Reports a file with a backup's name that is no backup.
pub(super) fn find_invalid_name(path: &Path, problem: &str) -> Option<InvalidBackup> {
    let name = BackupFileName::from_path(path)?;
    Some(InvalidBackup { path: path.to_owned(), cluster_id: Some(name.cluster_id), problem: problem.to_owned() })
}

/// Reports a note without its snapshot. While a backup is added or deleted, its snapshot has one of two names. On deletion, the note is
/// removed before the second name.
fn find_orphaned_note(note: &Path) -> Option<InvalidBackup> {
    let ends: &[&str] = if BackupFileName::from_path(note)?.is_tagged { &["db", "db.age"] } else { &["db"] };
    let exists =
        |path: PathBuf| !is_gone(&unfinished_path(&path)) || !is_gone(&path) || !is_gone(&unfinished_path(&path));
    let has_one = ends.iter().map(|end| note.with_extension(end)).any(exists);
    find_invalid_name(note, "its snapshot is missing").filter(|_| !has_one && !is_gone(note))
}

/// Returns true if a path no longer exists. After a read error, it counts as existing.
pub(super) fn is_gone(path: &Path) -> bool {
    matches!(path.symlink_metadata(), Err(error) if error.kind() == io::ErrorKind::NotFound)
}

/// Holds a snapshot's name and size against its note. It returns none for a file of another tool.
pub(super) fn assess_backup(
    path: &Path,
    note: Result<BackupMetadata, MetadataError>,
    size: io::Result<u64>,
) -> Result<Option<BackupFile>, InvalidBackup> {
    let is_encrypted = strip_age(path) != path;
    // A user may have encrypted a plain backup beside it.
    let name = BackupFileName::from_path(path).filter(|name| name.is_tagged || !is_encrypted);
    let cluster_id = name.map(|name| name.cluster_id);
    let invalid = |problem: String| InvalidBackup { path: path.to_owned(), cluster_id, problem };
    let note = match (note, cluster_id) {
        (Ok(note), None) if note.is_encrypted() != is_encrypted => return Ok(None),
        (Ok(note), Some(_)) if note.is_encrypted() != is_encrypted => {
            return Err(invalid("its note describes another file".to_owned()));
        }
        (Ok(note), _) => note,
        (Err(MetadataError::Newer(form)), _) => {
            return Err(invalid(format!("its note has format {form}, but this etcdsh supports only {}", NOTE_FORMAT)));
        }
        // The file belongs to another tool.
        (Err(_), None) => return Ok(None),
        (Err(MetadataError::Missing), Some(_)) => return Err(invalid("its note is missing".to_owned())),
        (Err(MetadataError::Invalid(reason)), Some(_)) => {
            return Err(invalid(format!("its note cannot be read: {reason}")));
        }
    };
    match size {
        Ok(size) if i64::try_from(size) != Ok(note.size) => {
            Err(invalid(format!("it has {size} bytes, but its note says {}", note.size)))
        }
        Ok(_) => Ok(Some(BackupFile { path: path.to_owned(), note })),
        Err(error) => Err(invalid(format!("it cannot be read: {error}"))),
    }
}

/// The parsed name of a backup's file: cluster ID, time, a tag or a number if a second has several backups, and the extension.
#[derive(Clone, Copy)]
pub(super) struct BackupFileName<'n> {
    pub(super) cluster_id: ClusterId,
    pub(super) time: DateTime<Utc>,
    pub(super) is_tagged: bool,
    stem: &'n str,
    /// Its number within the second, from 1.
    number: u32,
    pub(super) end: &'n str,
}

impl<'n> BackupFileName<'n> {
    pub(super) fn from_path(path: &'n Path) -> Option<Self> {
        Self::parse(path.file_name()?.to_str()?)
    }

    pub(super) fn parse(name: &'n str) -> Option<Self> {
        let (stem, end) = name.split_once('.')?;
        let (cluster, when) = stem.split_once('-')?;
        let is_hex = |text: &str| text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let tagged = when.split_once('-').filter(|(_, tag)| tag.len() == TAG_DIGITS && is_hex(tag));
        let (time, number) = tagged.map(|(time, _)| (time, "1")).or(when.split_once('_')).unwrap_or((when, "1"));
        let cluster_id = ClusterId(u64::from_str_radix(cluster, 16).ok().filter(|_| is_hex(cluster))?);
        let time = NaiveDateTime::parse_from_str(time, NAME_TIME_FORMAT).ok()?.and_utc();
        Some(BackupFileName { cluster_id, time, is_tagged: tagged.is_some(), stem, number: number.parse().ok()?, end })
    }

    /// Returns the extension of the snapshot that this file belongs to.
    fn snapshot_end(&self) -> &'static str {
        if self.end.starts_with("db.age") { "db.age" } else { "db" }
    }

    /// Returns true for files of a backup that is being saved or deleted.
    fn is_begun(&self) -> bool {
        let end = self.end.strip_prefix(self.snapshot_end()).unwrap_or_default();
        end == ".maker"
            || end.strip_prefix(".unfinished").is_some_and(|rest| rest.is_empty() || rest.ends_with(".part"))
    }
}

/// Returns true if a file has a name from `backup run`. Renamed backups are never deleted.
pub(super) fn has_backup_name(path: &Path) -> bool {
    BackupFileName::from_path(path).is_some()
}

/// Returns the number of a backup within its second.
fn backup_number(path: &Path) -> u32 {
    BackupFileName::from_path(path).map_or(1, |name| name.number)
}

/// Returns a name that no other run chooses.
pub(super) fn choose_tagged_name(cluster_id: ClusterId, time: DateTime<Utc>, end: &str) -> String {
    format!("{cluster_id}-{}-{:0TAG_DIGITS$x}.{end}", time.format(NAME_TIME_FORMAT), random_number() >> 32)
}

/// Reserves the path of a new backup. The name starts with the cluster ID, so that clusters can share a folder. Its number is higher than
/// all others of that second, even if earlier backups were deleted.
fn reserve_path(folder: &Path, cluster_id: ClusterId, time: DateTime<Utc>, maker: &str) -> io::Result<PathBuf> {
    let first = format!("{cluster_id}-{}", time.format(NAME_TIME_FORMAT));
    let mut last = 0;
    for file in std::fs::read_dir(folder)? {
        let name = file?.file_name();
        let name = name
            .to_str()
            .and_then(BackupFileName::parse)
            .filter(|name| name.stem.starts_with(&first) && !name.is_tagged);
        last = last.max(name.map_or(0, |name| name.number));
    }
    loop {
        let number = if last == 0 { String::new() } else { format!("_{}", u64::from(last) + 1) };
        let path = folder.join(format!("{first}{number}.db"));
        match write_maker(&path, maker) {
            // Another machine has just reserved it.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => last = last.saturating_add(1),
            made => return made.map(|()| path),
        }
    }
}

fn write_maker(path: &Path, maker: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(maker_path(path))?;
    // A full disk is reported later, with details. Without its content, the file counts as another machine's.
    let _ = file.write_all(maker.as_bytes());
    Ok(())
}

fn unfinished_path(path: &Path) -> PathBuf {
    path.with_added_extension("unfinished")
}

/// Returns the path of the file that identifies the machine.
fn maker_path(path: &Path) -> PathBuf {
    path.with_added_extension("maker")
}

/// Identifies the scope of a file lock: the machine, and the device of the mounted disk or share.
fn lock_scope(folder: &Path) -> String {
    let machine = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let device = folder.metadata().map_or(0, |meta| meta.dev());
    format!("{} {name} {device:x}", machine.trim())
}

/// The lock on a cluster's backups in a folder, held until it is dropped.
pub(super) struct BackupFolderLock {
    folder: PathBuf,
    cluster_id: ClusterId,
    /// False if the file system does not support locks.
    locked: bool,
    scope: String,
    _file: LockedFile,
}

impl BackupFolderLock {
    /// Creates the folder if necessary, and locks it.
    ///
    /// # Errors
    /// Another run holds the lock, or the folder cannot be created or written.
    pub(super) fn acquire(folder: &Path, cluster_id: ClusterId) -> Result<Self> {
        BackupFolderError::check_dir(folder)?;
        let made = DirBuilder::new().recursive(true).mode(0o700).create(folder);
        made.map_err(|source| BackupFolderError::from_io("create", folder, source))?;
        let path = folder.join(format!(".{cluster_id}.lock"));
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = file.map_err(|source| BackupFolderError::from_io("write", &path, source))?;
        let locked = match file.try_lock() {
            Ok(()) => true,
            Err(TryLockError::WouldBlock) => {
                return Err(BackupFolderError::BackupInProgress { path: folder.to_owned() }.into());
            }
            Err(TryLockError::Error(_)) => false,
        };
        Ok(BackupFolderLock {
            folder: folder.to_owned(),
            cluster_id,
            locked,
            scope: lock_scope(folder),
            _file: LockedFile(file),
        })
    }

    /// Returns true if the lock is effective.
    pub(super) fn is_locked(&self) -> bool {
        self.locked
    }

    /// Removes leftovers of killed runs, and returns their names. Leftovers that cannot be removed do no harm.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub(super) fn remove_leftovers(&self) -> Result<Vec<(String, Result<()>)>> {
        let (mut leftovers, mut results) = (BTreeMap::<String, Vec<String>>::new(), Vec::new());
        let failed = |source| BackupFolderError::from_io("read", &self.folder, source);
        for file in std::fs::read_dir(&self.folder).map_err(failed)? {
            let name = file.map_err(failed)?.file_name();
            let name = name.to_str().and_then(BackupFileName::parse).filter(|name| name.cluster_id == self.cluster_id);
            if let Some(name @ BackupFileName { stem, end, .. }) = name.filter(|name| name.is_begun()) {
                leftovers.entry(format!("{stem}.{}", name.snapshot_end())).or_default().push(format!("{stem}.{end}"));
            }
        }
        for (snapshot, names) in leftovers {
            let path = self.folder.join(snapshot);
            if !self.is_abandoned(&path, &names) {
                continue;
            }
            for name in names.into_iter().filter(|name| !name.ends_with(".maker")) {
                let is_part = name.ends_with(".part");
                let removed =
                    if is_part { remove_if_exists(&self.folder.join(&name)) } else { remove_backup_files(&path) };
                results.push((name, removed));
            }
            // A run that was killed at the very end leaves only this file.
            let _ = remove_if_exists(&maker_path(&path));
        }
        Ok(results)
    }

    /// Returns true if no run works on these files any more. Runs with the same lock scope have ended, because this run holds the lock.
    fn is_abandoned(&self, path: &Path, names: &[String]) -> bool {
        match std::fs::read_to_string(maker_path(path)) {
            Ok(maker) if self.locked && maker == self.scope => true,
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            _ => names.iter().all(|name| is_abandoned(&self.folder.join(name))),
        }
    }

    /// Starts a new backup.
    ///
    /// # Errors
    /// The folder cannot be read or written.
    pub(super) fn start_backup(&self, time: DateTime<Utc>) -> Result<PendingBackup> {
        let path = reserve_path(&self.folder, self.cluster_id, time, &self.scope);
        let path = path.map_err(|source| BackupFolderError::from_io("write to", &self.folder, source))?;
        Ok(PendingBackup { unfinished: unfinished_path(&path), path, done: false })
    }

    /// Starts a new backup with a tagged name.
    ///
    /// # Errors
    /// The folder cannot be written.
    pub(super) fn start_named_backup(&self, name: &str) -> Result<PendingBackup> {
        let path = self.folder.join(name);
        write_maker(&path, &self.scope)
            .map_err(|source| BackupFolderError::from_io("write to", &self.folder, source))?;
        Ok(PendingBackup { unfinished: unfinished_path(&path), path, done: false })
    }

    /// Deletes backups. A failure does not stop the others.
    ///
    /// # Errors
    /// A backup cannot be deleted.
    pub(super) fn remove_all(&self, backups: &[BackupFile]) -> Result<()> {
        backups.iter().map(|backup| self.delete_backup(backup)).fold(Ok(()), Result::and)
    }

    fn delete_backup(&self, backup: &BackupFile) -> Result<()> {
        match std::fs::rename(&backup.path, unfinished_path(&backup.path)) {
            // Another run has already deleted it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            renamed => {
                renamed.map_err(|source| BackupFolderError::from_io("remove", &backup.path, source))?;
                remove_backup_files(&backup.path)
            }
        }
    }

    /// Flushes the folder, so that its changes survive a power failure.
    ///
    /// # Errors
    /// The disk reports an error.
    fn flush_dir_entries(&self) -> Result<()> {
        Ok(sync_dir(&self.folder).map_err(|source| BackupFolderError::from_io("flush", &self.folder, source))?)
    }
}

/// Removes the remaining files of a backup without a final snapshot. The file that reserves its name is the last.
fn remove_backup_files(path: &Path) -> Result<()> {
    if !path.exists() {
        remove_if_exists(&note_path(path))?;
    }
    remove_if_exists(&partial_note_path(path))?;
    remove_if_exists(&unfinished_path(path))?;
    remove_if_exists(&maker_path(path))
}

fn remove_if_exists(path: &Path) -> Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(BackupFolderError::from_io("remove", path, error).into())
        }
        _ => Ok(()),
    }
}

/// A backup that is being saved. Its files are removed if it is dropped unfinished.
pub(super) struct PendingBackup {
    path: PathBuf,
    unfinished: PathBuf,
    done: bool,
}

impl PendingBackup {
    pub(super) fn snapshot_path(&self) -> &Path {
        &self.unfinished
    }

    /// Writes its note, and gives the snapshot its final name.
    ///
    /// # Errors
    /// The disk is full or reports an error.
    pub(super) fn commit(mut self, lock: &BackupFolderLock, note: BackupMetadata) -> Result<BackupFile> {
        let path = self.path.clone();
        write_note(&path, &note).map_err(|source| BackupFolderError::from_io("write", &note_path(&path), source))?;
        lock.flush_dir_entries()?;
        let renamed = match renameat_with(CWD, &self.unfinished, CWD, &path, RenameFlags::NOREPLACE) {
            // Some file systems do not support NOREPLACE. The name is reserved anyway.
            Err(rustix::io::Errno::INVAL) => std::fs::rename(&self.unfinished, &path),
            renamed => renamed.map_err(io::Error::from),
        };
        renamed.map_err(|source| BackupFolderError::from_io("write", &path, source))?;
        self.done = true;
        lock.flush_dir_entries()?;
        Ok(BackupFile { path, note })
    }
}

impl Drop for PendingBackup {
    fn drop(&mut self) {
        // The original error is already reported. The next run removes what is left.
        let _ = if self.done { remove_if_exists(&maker_path(&self.path)) } else { remove_backup_files(&self.path) };
    }
}

pub(super) const NOTE_FORMAT: u32 = 1;
/// The maximum size of a note. Usual ones have at most a few thousand bytes.
pub(super) const MAX_METADATA_SIZE: u64 = 1 << 16;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupMetadata {
    pub(crate) form: u32,
    /// The time at which the snapshot was received. It has no newer data.
    #[serde(serialize_with = "write_time", deserialize_with = "read_time")]
    pub(crate) time: DateTime<Utc>,
    pub(crate) cluster_id: ClusterId,
    pub(crate) member_id: MemberId,
    pub(crate) member: String,
    /// The etcd version of the member that it was read from.
    pub(crate) etcd: String,
    /// The etcd version that the data is for.
    pub(crate) version: String,
    /// The newest revision in it.
    pub(crate) revision: Revision,
    /// The raft index of the last applied entry.
    pub(crate) raft_index: Option<u64>,
    pub(crate) size: i64,
    /// The SHA-256 of the whole file.
    pub(crate) sha256: String,
    /// The CRC-32C of its content, as in `etcdutl snapshot status`.
    pub(crate) hash: u32,
    pub(crate) total_keys: u64,
    /// True if it was valid when it was saved.
    pub(crate) verified: bool,
    /// For an encrypted file, the SHA-256 of the snapshot in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) plain_sha256: Option<String>,
    /// Stands in for a snapshot that later runs cannot read in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<HistoryDigest>,
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct BackupFile {
    pub(crate) path: PathBuf,
    pub(crate) note: BackupMetadata,
}

/// The reasons why a note cannot be used.
#[derive(Debug)]
pub(super) enum MetadataError {
    Missing,
    /// The file is damaged, or not a note.
    Invalid(String),
    /// A newer version of etcdsh saved it.
    Newer(u32),
}

impl BackupMetadata {
    /// Returns an empty note for a planned backup.
    pub(crate) fn for_planned_backup(cluster_id: ClusterId, time: DateTime<Utc>) -> Self {
        BackupMetadata {
            form: NOTE_FORMAT,
            time,
            cluster_id,
            member_id: MemberId(0),
            member: String::new(),
            etcd: String::new(),
            version: String::new(),
            revision: Revision(0),
            raft_index: None,
            size: 0,
            sha256: String::new(),
            hash: 0,
            total_keys: 0,
            verified: true,
            plain_sha256: None,
            history: None,
        }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.plain_sha256.is_some()
    }

    pub(super) fn to_text(&self) -> serde_json::Result<String> {
        Ok(serde_json::to_string_pretty(self)? + "\n")
    }
}

fn write_time<S: serde::Serializer>(time: &DateTime<Utc>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&time.to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true))
}

fn read_time<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<DateTime<Utc>, D::Error> {
    let text = String::deserialize(deserializer)?;
    let time = DateTime::parse_from_rfc3339(&text).map_err(serde::de::Error::custom)?;
    Ok(time.to_utc())
}

pub(super) fn note_path(path: &Path) -> PathBuf {
    strip_age(path).with_extension("json")
}

/// Returns the path of a note while it is written.
fn partial_note_path(path: &Path) -> PathBuf {
    note_path(path).with_added_extension("part")
}

/// Writes the note of a backup atomically.
pub(super) fn write_note(path: &Path, note: &BackupMetadata) -> io::Result<()> {
    let part = partial_note_path(path);
    let text = note.to_text()?;
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&part)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&part, note_path(path))
}

fn read_note(path: &Path) -> Result<BackupMetadata, MetadataError> {
    let to_invalid = |error: &dyn std::fmt::Display| MetadataError::Invalid(error.to_string());
    let mut text = Vec::new();
    // Opening a named pipe would wait for a writer.
    let file = match open(note_path(path), OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOENT) => return Err(MetadataError::Missing),
        file => File::from(file.map_err(|error| to_invalid(&io::Error::from(error)))?),
    };
    if !file.metadata().is_ok_and(|meta| meta.is_file()) {
        return Err(MetadataError::Invalid("it is not a file".to_owned()));
    }
    file.take(MAX_METADATA_SIZE).read_to_end(&mut text).map_err(|error| to_invalid(&error))?;
    parse_metadata(&text)
}

pub(super) fn parse_metadata(bytes: &[u8]) -> Result<BackupMetadata, MetadataError> {
    #[derive(Deserialize)]
    struct NoteFormat {
        form: u32,
    }
    let to_invalid = |error: &dyn std::fmt::Display| MetadataError::Invalid(error.to_string());
    let text = decode_text(bytes).map_err(|error| to_invalid(&error))?;
    match serde_json::from_str::<NoteFormat>(&text) {
        Ok(NoteFormat { form }) if form > NOTE_FORMAT => Err(MetadataError::Newer(form)),
        Ok(_) => serde_json::from_str(&text).map_err(|error| to_invalid(&error)),
        Err(error) => Err(to_invalid(&error)),
    }
}

/// Returns the given folder, or the one in the profile.
pub(crate) fn choose_dir(ctx: &CallContext<'_>, given: Option<PathBuf>) -> Result<PathBuf> {
    if let Some(replay) = ctx.replay() {
        return replay.choose_backup_dir(given.as_deref());
    }
    let missing =
        BadArgument::Missing { name: "folder", doc: "the folder of the backups; a profile can name it as backups" };
    match given {
        Some(folder) => Ok(folder),
        None => Ok(ctx.require_settings()?.backups.clone().ok_or(missing)?),
    }
}

/// An error of the backup folder, or of a backup in it.
#[derive(Debug, thiserror::Error, ErrorInfo)]
pub(super) enum BackupFolderError {
    #[error("cannot {action} {}", path.display())]
    #[info(code = io_error_code(source), argument = "folder")]
    #[help(
        if io_error_code(source) == "disk_full",
        "free enough space for one more backup: the new one is saved and checked before older ones are deleted"
    )]
    #[help(if source.kind() == io::ErrorKind::NotFound, "pass the folder that `backup run` writes to")]
    #[help(if *action == "remove", "delete it yourself. To keep it permanently, rename it and its JSON file")]
    #[help("choose a folder that you can read and write, with files that belong to you")]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("{} {problem}, not a folder", path.display())]
    #[info(code = "not_a_folder", argument = "folder")]
    #[help("choose a folder. `backup run` creates it if it does not exist")]
    NotADirectory { path: PathBuf, problem: &'static str },
    #[error("another `backup run` is saving a backup of this cluster in {}", path.display())]
    #[info(code = "backup_in_progress", argument = "folder", retryable)]
    #[help("wait until it has finished")]
    BackupInProgress { path: PathBuf },
    #[error("the new snapshot {} is damaged, so no older valid backup was deleted", path.display())]
    #[info(code = "backup_unsound")]
    #[help(
        "run `snapshot verify` for details. Save a backup from another member with `--member`, and compare the members with `hash`"
    )]
    SnapshotCorrupt { path: PathBuf },
}

impl BackupFolderError {
    pub(super) fn from_io(action: &'static str, path: &Path, source: io::Error) -> Self {
        BackupFolderError::Io { action, path: path.to_owned(), source }
    }

    /// Checks that the path is a folder or does not exist.
    pub(super) fn check_dir(path: &Path) -> std::result::Result<(), Self> {
        let wrong = |problem| Err(BackupFolderError::NotADirectory { path: path.to_owned(), problem });
        match (path.metadata(), path.symlink_metadata()) {
            (Ok(meta), _) if !meta.is_dir() => wrong("is a file"),
            // Other errors are reported when the folder is used.
            (Err(error), Ok(_)) if error.kind() == io::ErrorKind::NotFound => wrong("is a broken link"),
            _ => Ok(()),
        }
    }
}
