//! Creates a data directory completely or not at all. Everything is written to a temporary directory beside it,
//! flushed, and renamed last.
//!
//! | path | |
//! | ---- | --- |
//! | `DATA/.member.tmp-NONCE/member/` | becomes `DATA/member` with the last rename |
//! | `DATA/.member.tmp-NONCE/wal` | for a separate WAL directory: device and inode of that directory |
//! | `WAL/../.NAME.tmp-NONCE/` | becomes the WAL directory with the rename before |
//!
//! A killed process leaves these directories, perhaps a WAL directory, and no `DATA/member`. The next restore to the
//! same data directory removes them: the directories with the same nonce, and the WAL directory only if its device and
//! inode match. The data directory is locked in the meantime, so that no other process removes what is being written.

use std::ffi::OsStr;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags};

use super::RestoreError;
use super::{FIRST_WAL_NAME, WAL_SIZE};
use crate::error::Result;
use crate::file::{FileWriteError, LOST_AND_FOUND, check_free_space, is_random_suffix, random_suffix, sync_dir};

const DATA_DIR: &str = "data_dir";
const WAL_DIR: &str = "wal_dir";
/// The prefix of a temporary directory.
const TEMPORARY_PREFIX: &str = ".member.tmp-";
/// The prefix of old member data that a host driver renamed in its data directory.
const ARCHIVED_PREFIX: &[u8] = b"member.aside-";
/// The name of the file that identifies the WAL directory.
const WAL_IDENTITY_FILE: &str = "wal";
const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// Creates a data directory. Dropping it before the end removes all that was written.
#[derive(Debug)]
pub(super) struct DataDirBuilder {
    data_dir: PathBuf,
    locked_dir: File,
    /// The directories that did not exist before, the deepest first.
    created_dirs: Vec<PathBuf>,
    temporary_dir: PathBuf,
    wal: Option<WalDirBuilder>,
    is_finished: bool,
}

/// A WAL directory outside `DATA/member`.
#[derive(Debug)]
struct WalDirBuilder {
    final_dir: PathBuf,
    temporary_dir: PathBuf,
    is_renamed: bool,
}

impl DataDirBuilder {
    /// Checks that the data directory can be created, removes the remains of a failed restore, and creates the
    /// temporary directories.
    pub(super) fn prepare(data_dir: &Path, wal_dir: Option<&Path>, size: u64) -> Result<Self> {
        if let Some(wal) = wal_dir
            && wal.starts_with(data_dir)
            && (parent_dir(wal) != data_dir || wal == data_dir.join("member"))
        {
            return Err(RestoreError::WalWithin { path: data_dir.to_owned() }.into());
        }

        let created_dirs = data_dir
            .ancestors()
            .take_while(|directory| !directory.as_os_str().is_empty() && !directory.exists())
            .map(Path::to_owned)
            .collect();
        create_dir(data_dir).map_err(io_error("create", data_dir, DATA_DIR))?;
        let locked = File::open(data_dir).map_err(io_error("open", data_dir, DATA_DIR))?;
        // On a file system without locks, no other process holds one.
        if let Err(TryLockError::WouldBlock) = locked.try_lock() {
            return Err(RestoreError::Busy { path: data_dir.to_owned() }.into());
        }

        let nonce = random_suffix();
        let temporary_dir = data_dir.join([TEMPORARY_PREFIX, nonce.as_str()].concat());
        let wal = wal_dir.map(|final_dir| WalDirBuilder {
            final_dir: final_dir.to_owned(),
            temporary_dir: temporary_wal_dir(final_dir, &nonce),
            is_renamed: false,
        });
        // From here on, an error removes what was created.
        let builder = DataDirBuilder {
            data_dir: data_dir.to_owned(),
            locked_dir: locked,
            created_dirs,
            temporary_dir,
            wal,
            is_finished: false,
        };

        for leftover in find_leftovers(data_dir, wal_dir)? {
            remove_leftover(&leftover, wal_dir);
        }
        if let Some(wal) = wal_dir
            && wal.symlink_metadata().is_ok()
        {
            return Err(RestoreError::WalExists { path: wal.to_owned() }.into());
        }

        builder.make_dirs(size)?;
        Ok(builder)
    }

    fn make_dirs(&self, size: u64) -> Result<()> {
        let needed = size.saturating_add(if self.wal.is_none() { WAL_SIZE } else { 0 });
        check_free_space(&self.locked_dir, &self.data_dir, needed).map_err(|error| error.for_argument(DATA_DIR))?;

        for directory in [self.temporary_dir.clone(), self.temporary_dir.join("member"), self.snap_dir()] {
            create_dir(&directory).map_err(io_error("create", &directory, DATA_DIR))?;
        }

        let wal_dir = self.wal_dir();
        let Some(wal) = &self.wal else {
            return create_dir(&wal_dir).map_err(io_error("create", &wal_dir, DATA_DIR));
        };

        create_dir(&wal_dir).map_err(io_error("create", &wal.final_dir, WAL_DIR))?;
        let directory = File::open(&wal_dir).map_err(io_error("open", &wal.final_dir, WAL_DIR))?;
        check_free_space(&directory, &wal.final_dir, WAL_SIZE).map_err(|error| error.for_argument(WAL_DIR))?;

        let identity = DirIdentity::from_path(&wal_dir).map_err(io_error("read", &wal.final_dir, WAL_DIR))?.to_string();
        self.write_file(&self.temporary_dir.join(WAL_IDENTITY_FILE), |mut file| {
            file.write_all(identity.as_bytes()).map_err(io_error("write", &self.temporary_dir, DATA_DIR))
        })
    }

    /// Returns the directory of the database and the `.snap` file.
    pub(super) fn snap_dir(&self) -> PathBuf {
        self.temporary_dir.join("member/snap")
    }

    /// Returns the directory of the WAL.
    pub(super) fn wal_dir(&self) -> PathBuf {
        match &self.wal {
            Some(wal) => wal.temporary_dir.clone(),
            None => self.temporary_dir.join("member/wal"),
        }
    }

    /// Creates a file, fills it with `write`, and flushes it.
    pub(super) fn write_file<T>(&self, path: &Path, write: impl FnOnce(&File) -> Result<T>) -> Result<T> {
        let argument = if path.starts_with(&self.temporary_dir) { DATA_DIR } else { WAL_DIR };
        let opened = OpenOptions::new().read(true).write(true).create_new(true).mode(FILE_MODE).open(path);
        let file = opened.map_err(io_error("create", path, argument))?;

        let written = write(&file)?;
        file.sync_all().map_err(io_error("flush", path, argument))?;
        Ok(written)
    }

    /// Flushes the directories, and renames them to their final names.
    pub(super) fn finish_data_dir(mut self) -> Result<()> {
        self.rename_wal_dir()?;
        self.rename_member_dir()
    }

    /// Renames a separate WAL directory. Before that, all contents are flushed.
    fn rename_wal_dir(&mut self) -> Result<()> {
        let wal_dir = self.wal_dir();
        for directory in
            [&wal_dir, &self.snap_dir(), &self.temporary_dir.join("member"), &self.temporary_dir, &self.data_dir]
        {
            sync_dir(directory).map_err(io_error("flush", directory, DATA_DIR))?;
        }
        for created in &self.created_dirs {
            sync_dir(parent_dir(created)).map_err(io_error("flush", created, DATA_DIR))?;
        }

        let Some(wal) = &mut self.wal else { return Ok(()) };
        rename_to_free_name(&wal.temporary_dir, &wal.final_dir).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => RestoreError::WalExists { path: wal.final_dir.clone() }.into(),
            _ => io_error("rename", &wal.final_dir, WAL_DIR)(error),
        })?;
        wal.is_renamed = true;
        sync_dir(parent_dir(&wal.final_dir)).map_err(io_error("flush", &wal.final_dir, WAL_DIR))
    }

    /// Renames the member directory, which completes the data directory.
    fn rename_member_dir(mut self) -> Result<()> {
        let member = self.data_dir.join("member");
        rename_to_free_name(&self.temporary_dir.join("member"), &member).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => not_empty_error(&self.data_dir, "member"),
            _ => io_error("rename", &member, DATA_DIR)(error),
        })?;
        self.is_finished = true;

        // The file with the identity of the WAL directory is no longer needed, and does no harm.
        let _ = std::fs::remove_dir_all(&self.temporary_dir);
        sync_dir(&self.data_dir).map_err(|source| FileWriteError::DirNotSynced { path: member, source }.into())
    }

    /// Leaves all files, like a killed process.
    #[cfg(test)]
    fn leave_unfinished(mut self) {
        self.is_finished = true;
    }
}

impl Drop for DataDirBuilder {
    fn drop(&mut self) {
        if !self.is_finished {
            // Errors cannot be reported here. The next restore removes what is left.
            if let Some(wal) = &self.wal {
                let _ = std::fs::remove_dir_all(if wal.is_renamed { &wal.final_dir } else { &wal.temporary_dir });
            }
            let _ = std::fs::remove_dir_all(&self.temporary_dir);
            for created in &self.created_dirs {
                // This fails if the directory is not empty.
                let _ = std::fs::remove_dir(created);
            }
        }

        // Closing is not enough: a child process that another thread is just starting still holds the descriptor.
        let _ = self.locked_dir.unlock();
    }
}

/// Identifies a directory by device and inode.
#[derive(Debug, PartialEq, Eq)]
struct DirIdentity {
    device: u64,
    inode: u64,
}

impl DirIdentity {
    fn from_path(path: &Path) -> io::Result<Self> {
        let meta = path.symlink_metadata()?;
        Ok(DirIdentity { device: meta.dev(), inode: meta.ino() })
    }
}

impl std::fmt::Display for DirIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:x} {:x}", self.device, self.inode)
    }
}

/// Returns the remains of a failed restore, and checks that the data directory is empty otherwise. A WAL directory is
/// allowed here, and checked later.
fn find_leftovers(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Vec<PathBuf>> {
    let inner_wal_dir = wal_dir.filter(|wal| parent_dir(wal) == data_dir);
    let mut leftovers = Vec::new();
    let mut others = Vec::new();
    for entry in std::fs::read_dir(data_dir).map_err(io_error("read", data_dir, DATA_DIR))? {
        let name = entry.map_err(io_error("read", data_dir, DATA_DIR))?.file_name();
        let is_leftover =
            name.to_str().and_then(|name| name.strip_prefix(TEMPORARY_PREFIX)).is_some_and(is_random_suffix);
        let is_allowed = inner_wal_dir.is_some_and(|wal| is_name_of_wal_dir(&name, wal))
            || name.as_encoded_bytes().starts_with(ARCHIVED_PREFIX)
            || name == LOST_AND_FOUND;

        if is_leftover {
            leftovers.push(data_dir.join(name));
        } else if !is_allowed {
            others.push(name.to_string_lossy().into_owned());
        }
    }

    others.sort();
    match others.first() {
        Some(name) => Err(not_empty_error(data_dir, name)),
        None => Ok(leftovers),
    }
}

/// Returns whether a name is that of a WAL directory, or of one of its temporary directories.
fn is_name_of_wal_dir(name: &OsStr, wal_dir: &Path) -> bool {
    let without_nonce = temporary_wal_dir(wal_dir, "");
    let is_temporary =
        without_nonce.file_name().is_some_and(|prefix| name.as_encoded_bytes().starts_with(prefix.as_encoded_bytes()));
    wal_dir.file_name() == Some(name) || is_temporary
}

/// Removes the remains of a failed restore. What cannot be removed does no harm, because each restore uses new names.
fn remove_leftover(leftover: &Path, wal_dir: Option<&Path>) {
    let name = leftover.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let nonce = name.strip_prefix(TEMPORARY_PREFIX).unwrap_or_default();
    let recorded = std::fs::read_to_string(leftover.join(WAL_IDENTITY_FILE)).ok();

    if let Some(final_dir) = wal_dir {
        let is_own = DirIdentity::from_path(final_dir).is_ok_and(|identity| Some(identity.to_string()) == recorded);
        if is_own && has_only_first_wal_file(final_dir) {
            let _ = std::fs::remove_dir_all(final_dir);
        }

        let temporary_dir = temporary_wal_dir(final_dir, nonce);
        if has_only_first_wal_file(&temporary_dir) {
            let _ = std::fs::remove_dir_all(&temporary_dir);
        }
    }

    let _ = std::fs::remove_dir_all(leftover);
}

fn has_only_first_wal_file(directory: &Path) -> bool {
    let Ok(mut entries) = std::fs::read_dir(directory) else { return false };
    entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == FIRST_WAL_NAME))
}

/// Returns the temporary directory of a WAL directory.
fn temporary_wal_dir(wal_dir: &Path, nonce: &str) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.push(wal_dir.file_name().unwrap_or_default());
    name.push(format!(".tmp-{nonce}"));
    parent_dir(wal_dir).join(name)
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIR_MODE).create(path)
}

/// Renames a directory if the new name is free.
fn rename_to_free_name(from: &Path, to: &Path) -> io::Result<()> {
    match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE).map_err(io::Error::from) {
        // Some file systems do not support this flag. No file system replaces a directory that is not empty.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput && to.symlink_metadata().is_err() => {
            std::fs::rename(from, to)
        }
        other => other,
    }
}

fn not_empty_error(data_dir: &Path, name: &str) -> crate::Error {
    RestoreError::NotEmpty { path: data_dir.to_owned(), holds: name.to_owned() }.into()
}

pub(super) fn io_error<'p>(
    action: &'static str,
    path: &'p Path,
    argument: &'static str,
) -> impl FnOnce(io::Error) -> crate::Error + 'p {
    move |source| crate::Error::from(FileWriteError::from_io(action, path, source)).for_argument(argument)
}

#[cfg(test)]
mod tests {
    use super::*;
    use etcdsh_base::test_errors::summarize_errors;

    fn names(directory: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(directory).unwrap().flatten();
        let mut names: Vec<_> = entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn begin_restore(data: &Path, wal: Option<&Path>) -> DataDirBuilder {
        let builder = DataDirBuilder::prepare(data, wal, 1).unwrap();
        builder.write_file(&builder.wal_dir().join(FIRST_WAL_NAME), |_| Ok(())).unwrap();
        builder.write_file(&builder.snap_dir().join("db"), |_| Ok(())).unwrap();
        builder
    }

    #[test]
    fn remains_of_a_killed_restore_are_removed() {
        let home = tempfile::tempdir().unwrap();
        for (name, wal) in [("a", None), ("b", Some("wal")), ("c", Some("c/log"))] {
            let data = home.path().join(name);
            let wal = wal.map(|wal| home.path().join(wal));
            let wal = wal.as_deref();
            // Killed before the first rename, between both, and again with the remains of those.
            begin_restore(&data, wal).leave_unfinished();
            let mut builder = begin_restore(&data, wal);
            builder.rename_wal_dir().unwrap();
            assert!(wal.is_none_or(Path::exists));
            builder.leave_unfinished();
            begin_restore(&data, wal).leave_unfinished();
            begin_restore(&data, wal).finish_data_dir().unwrap();
            assert_eq!(names(&data), if name == "c" { vec!["log", "member"] } else { vec!["member"] });
            assert_eq!(names(&data.join("member")), if wal.is_some() { vec!["snap"] } else { vec!["snap", "wal"] });
            assert!(wal.is_none_or(|wal| names(wal) == [FIRST_WAL_NAME]));
        }
        assert_eq!(names(home.path()), ["a", "b", "c", "wal"]);
    }

    #[test]
    fn new_disk_counts_as_empty_directory() {
        let disk = tempfile::tempdir().unwrap();
        std::fs::create_dir(disk.path().join(LOST_AND_FOUND)).unwrap();
        begin_restore(disk.path(), None).finish_data_dir().unwrap();
        assert_eq!(names(disk.path()), [LOST_AND_FOUND, "member"]);
        assert_eq!(DataDirBuilder::prepare(disk.path(), None, 1).unwrap_err().code(), "file_exists");
    }

    #[test]
    fn wal_dir_in_use_is_not_removed() {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        let wal = home.path().join("wal");
        let mut builder = begin_restore(&data, Some(&wal));
        builder.rename_wal_dir().unwrap();
        builder.leave_unfinished();
        // A member has written to the WAL directory.
        std::fs::write(wal.join("0000000000000001-0000000000000005.wal"), "").unwrap();
        let refused = DataDirBuilder::prepare(&data, Some(&wal), 1).unwrap_err();
        assert_eq!((refused.code(), refused.argument_name()), ("file_exists", Some("wal_dir")));
        assert_eq!(names(&wal).len(), 2);
    }

    #[test]
    fn failed_restore_leaves_nothing_and_second_one_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("a/data");
        let wal = home.path().join("wal");
        let mut builder = begin_restore(&data, Some(&wal));
        let busy = DataDirBuilder::prepare(&data, None, 1).unwrap_err();
        let full = DataDirBuilder::prepare(&home.path().join("b"), None, u64::MAX / 2).unwrap_err();
        builder.rename_wal_dir().unwrap();
        drop(builder);
        assert_eq!(names(home.path()), [""; 0]);
        let busy = summarize_errors([busy]).replace(&home.path().display().to_string(), "/HOME");
        insta::assert_snapshot!(busy, @"
        restore_in_progress (data_dir): /HOME/a/data
          help:
        ");
        assert_eq!((full.code(), full.argument_name()), ("disk_full", Some("data_dir")));
        // Another restore was faster.
        let builder = begin_restore(&data, Some(&wal));
        std::fs::create_dir(data.join("member")).unwrap();
        assert_eq!(builder.finish_data_dir().unwrap_err().code(), "file_exists");
        assert_eq!((names(home.path()), names(&data)), (vec!["a".to_owned()], vec!["member".to_owned()]));
    }
}
