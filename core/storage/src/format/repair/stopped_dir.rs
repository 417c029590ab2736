//! The data directory of a stopped member, which is locked against etcd while it is repaired.
//!
//! New files are installed so that a kill leaves the old member or the new one, and never an empty directory, in which
//! etcd would bootstrap a cluster: they are completed under the name of the archive, which is then exchanged with
//! `member`.
//!
//! A separate WAL directory may be a mount point, so its files are copied to the old `member`, and replaced before the
//! exchange. etcd cannot start in between, because the new WAL begins after the old database. The next repair finds the
//! new files by their copy of that WAL, and finishes.

use std::fs::{File, Metadata, Permissions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::fs::{CWD, FlockOperation, RenameFlags};
use rustix::io::Errno;

use super::member_files::{copy_transaction, create_dir, create_file};
use super::{NewMemberFiles, write_error};
use crate::error::{ErrorInfo, Result};
use crate::file::{LockedFile, StagingDir, check_free_space, sync_dir};
use crate::format::bolt::BoltFile;
use crate::format::storage_error::{FileLocation, StorageError, StorageFileError};
use crate::format::wal::parse_name;
use crate::restore::{FIRST_WAL_NAME, WAL_SIZE};

/// The copy of the new WAL among the new files, until they are installed.
const PENDING_WAL: &str = "pending-wal";

#[derive(Debug)]
pub struct StoppedDataDir {
    /// The directory that has `snap`.
    pub member: PathBuf,
    separate_wal: Option<PathBuf>,
    wal_modified: Option<SystemTime>,
    _locks: Vec<LockedFile>,
}

impl StoppedDataDir {
    /// Opens a data directory, or its directory `member`.
    ///
    /// # Errors
    /// It has no files of etcd, cannot be read, or is in use.
    pub fn lock(directory: &Path, wal_dir: Option<&Path>) -> Result<Self> {
        let has_member =
            list_files(directory).map_err(read_error(directory))?.iter().any(|path| path.ends_with("member"));
        let member = if has_member { directory.join("member") } else { directory.to_owned() };
        let member = member.canonicalize().map_err(read_error(&member))?;
        let own = File::open(&member).map_err(read_error(&member))?;
        if !member.join("snap").is_dir() && !member.join("wal").is_dir() {
            return Err(DataDirError::NoFiles { path: directory.to_owned() }.into());
        }

        if let Err(TryLockError::WouldBlock) = own.try_lock() {
            return Err(DataDirError::Busy { path: directory.to_owned() }.into());
        }
        let mut locks = vec![LockedFile(own)];

        let database = member.join("snap/db");
        if database.try_exists().map_err(read_error(&database))? {
            let file = File::open(&database).map_err(read_error(&database))?;
            if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
                return Err(StorageError::new(FileLocation::for_file(&database), StorageFileError::InUse).into());
            }
            locks.push(LockedFile(file));
        }

        let mut separate_wal = None;
        if let Some(given) = wal_dir {
            let path = given.canonicalize().map_err(read_error(given))?;
            if path != member.join("wal") {
                separate_wal = Some(path);
            }
        }

        let mut stopped = StoppedDataDir { member, separate_wal, wal_modified: None, _locks: locks };
        stopped.wal_modified = stopped.check_wal_unused()?;
        Ok(stopped)
    }

    fn wal_dir(&self) -> PathBuf {
        self.separate_wal.clone().unwrap_or_else(|| self.member.join("wal"))
    }

    /// Returns the WAL directory, if it has files.
    pub fn find_wal(&self) -> Option<PathBuf> {
        if self.wal_modified.is_some() { Some(self.wal_dir()) } else { None }
    }

    /// Lists the symbolic links that an installation does not keep, each with its target.
    pub fn list_replaced_links(&self) -> Vec<(PathBuf, PathBuf)> {
        let mut paths = vec![self.member.join("snap"), self.member.join("snap/db")];
        if self.separate_wal.is_none() {
            paths.push(self.member.join("wal"));
        }
        paths.into_iter().filter_map(|path| path.read_link().ok().map(|target| (path, target))).collect()
    }

    /// Checks that no etcd holds the WAL, as one whose database was deleted does. Returns the time of its last write.
    fn check_wal_unused(&self) -> Result<Option<SystemTime>> {
        let directory = self.wal_dir();
        if !directory.exists() {
            return Ok(None);
        }

        let Some(last) = list_wal_files(&directory).map_err(read_error(&directory))?.pop() else { return Ok(None) };
        let file = File::open(&last).map_err(read_error(&last))?;
        if let Err(Errno::AGAIN | Errno::ACCESS) = rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockShared)
        {
            return Err(StorageError::new(FileLocation::for_file(&last), StorageFileError::InUse).into());
        }
        Ok(Some(file.metadata().and_then(|meta| meta.modified()).map_err(read_error(&last))?))
    }

    /// Replaces the files by new ones with the data of a snapshot, and returns the archive of the old ones.
    ///
    /// # Errors
    /// The disk is full or cannot be written, or etcd has run meanwhile.
    pub fn install(&self, snapshot: &BoltFile, files: &NewMemberFiles) -> Result<PathBuf> {
        let failed = write_error(&self.member);
        let old = File::open(&self.member).map_err(&failed)?;
        check_free_space(&old, &self.member, snapshot.file_length().saturating_add(WAL_SIZE))?;

        let staging = StagingDir::create_beside(&self.member)?;
        let new = staging.path().join("member");
        create_dir(&new.join("snap"))?;
        copy_transaction(snapshot, &new.join("snap/db"))?;
        let wal = files.write_snap_dir(&new.join("snap"))?.take_bytes();

        let mut wal_file = new.join(PENDING_WAL);
        if self.separate_wal.is_none() {
            create_dir(&new.join("wal"))?;
            wal_file = new.join("wal").join(FIRST_WAL_NAME);
        }
        create_file(&wal_file)?.write_all(&wal).map_err(&failed)?;
        let owner = old.metadata().map_err(&failed)?;
        hand_over(&new, &owner).map_err(&failed)?;

        // etcd may know the separate directory only through this link.
        if self.separate_wal.is_some()
            && let Ok(target) = self.member.join("wal").read_link()
        {
            std::os::unix::fs::symlink(target, new.join("wal")).map_err(&failed)?;
            sync_dir(&new).map_err(&failed)?;
        }

        if self.check_wal_unused()? != self.wal_modified {
            return Err(StorageError::new(FileLocation::for_file(&self.wal_dir()), StorageFileError::Changed).into());
        }

        let suffix = format!("aside-{}", chrono::Utc::now().format("%Y%m%dT%H%M%S%.6f"));
        self.archive_separate_wal(&staging.path().join("wal"), &suffix).map_err(&failed)?;
        let archive = self.member.with_file_name(format!("member.{suffix}"));
        rename_durably(&new, &archive).map_err(&failed)?;
        self.finish_install(&archive)?;
        Ok(archive)
    }

    fn archive_separate_wal(&self, staged: &Path, suffix: &str) -> io::Result<()> {
        let Some(directory) = &self.separate_wal else { return Ok(()) };
        std::fs::create_dir(staged)?;
        for file in list_wal_files(directory)? {
            std::fs::copy(&file, staged.join(file.file_name().unwrap_or_default()))?;
        }
        hand_over(staged, &self.member.metadata()?)?;

        let mut archive = self.member.join("wal");
        if archive.symlink_metadata().is_ok() {
            archive.set_extension(suffix);
        }
        rename_durably(staged, &archive)
    }

    /// Finds the new files of a repair that was killed after it had installed their WAL.
    pub fn find_interrupted_install(&self) -> Option<PathBuf> {
        let first_wal = File::open(self.separate_wal.as_ref()?.join(FIRST_WAL_NAME)).ok()?;
        let mut installed = Vec::new();
        first_wal.take(4096).read_to_end(&mut installed).ok()?;

        let is_pending = |path: &PathBuf| {
            let pending = std::fs::read(path.join(PENDING_WAL)).unwrap_or_default();
            let rest = installed.strip_prefix(pending.as_slice());
            !pending.is_empty() && rest.is_some_and(|rest| rest.iter().all(|byte| *byte == 0))
        };

        // After the exchange, the copy is in `member`, and nothing is left to do.
        if is_pending(&self.member) {
            return None;
        }
        list_files(self.member.parent()?).ok()?.into_iter().rfind(is_pending)
    }

    /// Exchanges the new files, which have the name of the archive, with the old ones.
    ///
    /// # Errors
    /// The disk cannot be written.
    pub fn finish_install(&self, archive: &Path) -> Result<()> {
        self.exchange_files(archive)
            .map_err(|source| DataDirError::NotInstalled { path: self.member.clone(), source }.into())
    }

    fn exchange_files(&self, archive: &Path) -> io::Result<()> {
        if let Some(directory) = &self.separate_wal {
            let part = directory.join("repaired.tmp");
            std::fs::copy(archive.join(PENDING_WAL), &part)?;
            hand_over(&part, &archive.metadata()?)?;
            rename_durably(&part, &directory.join(FIRST_WAL_NAME))?;

            for old in list_wal_files(directory)?.iter().skip(1) {
                std::fs::remove_file(old)?;
            }
            sync_dir(directory)?;
        }

        exchange_dirs(archive, &self.member)?;
        if self.separate_wal.is_some() {
            std::fs::remove_file(self.member.join(PENDING_WAL))?;
        }
        Ok(())
    }
}

fn exchange_dirs(new: &Path, member: &Path) -> io::Result<()> {
    match rustix::fs::renameat_with(CWD, new, CWD, member, RenameFlags::EXCHANGE) {
        // NFS cannot exchange names.
        Err(Errno::INVAL | Errno::NOSYS) => {
            let old = new.with_extension("old");
            std::fs::rename(member, &old)?;
            std::fs::rename(new, member)?;
            std::fs::rename(old, new)?;
        }
        exchanged => exchanged?,
    }
    member.parent().map_or(Ok(()), sync_dir)
}

fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    to.parent().map_or(Ok(()), sync_dir)
}

/// Gives a file, or a directory with its files, the owner and the mode of the old directory, and writes it to the disk.
fn hand_over(path: &Path, old: &Metadata) -> io::Result<()> {
    let mut mode = old.mode() & 0o660;
    if path.is_dir() {
        mode = old.mode();
        for file in list_files(path)? {
            hand_over(&file, old)?;
        }
    }

    std::os::unix::fs::chown(path, Some(old.uid()), Some(old.gid()))?;
    std::fs::set_permissions(path, Permissions::from_mode(mode))?;
    File::open(path)?.sync_all()
}

fn list_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = directory.read_dir()?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}

fn list_wal_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = list_files(directory)?;
    files.retain(|path| path.file_name().and_then(|name| parse_name(name.to_str()?, ".wal")).is_some());
    Ok(files)
}

fn read_error(path: &Path) -> impl Fn(io::Error) -> StorageError {
    move |source| StorageError::new(FileLocation::for_file(path), StorageFileError::Read(source))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum DataDirError {
    #[error("{} has neither member/snap nor member/wal", path.display())]
    #[info(code = "no_database")]
    #[help("pass the data directory of etcd, such as /var/lib/etcd or /var/lib/rancher/k3s/server/db/etcd")]
    NoFiles { path: PathBuf },
    #[error("another repair is using {}", path.display())]
    #[info(code = "file_in_use")]
    #[help("wait until the other repair finishes")]
    Busy { path: PathBuf },
    #[error("cannot put the repaired files in place of {}", path.display())]
    #[info(code = crate::file::io_error_code(source))]
    #[help("no data was deleted; correct the cause, and run the command again")]
    NotInstalled { path: PathBuf, source: io::Error },
}
