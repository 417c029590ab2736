//! The file that `disk test` writes, and the facts about its file system.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;

use etcdsh_base::file::{check_free_space, io_error_code};
use rustix::fs::FallocateFlags;

use crate::ops::prelude::*;

/// These are the sizes of the fio test that is commonly used for etcd, so that the results are comparable.
pub(super) const WRITE_SIZE: usize = 2300;
const FILE_SIZE: usize = 22_000_000;
pub(super) const MAX_WRITES: usize = FILE_SIZE / WRITE_SIZE;

/// The space that stays free for a running member: two of its WAL files. It exits if it cannot allocate one.
const MEMBER_RESERVE: usize = 128_000_000;

/// The types of tmpfs and ramfs; see statfs(2).
const MEMORY_FILE_SYSTEMS: [i128; 2] = [0x0102_1994, 0x8584_58f6];

/// A file without a name, whose space is freed however the process ends.
pub(super) struct DiskTestFile {
    file: File,
    directory: PathBuf,
    pub(super) is_in_memory: bool,
    /// Also true if that cannot be ruled out.
    pub(super) is_beside_member: bool,
}

impl DiskTestFile {
    pub(super) fn create(directory: &Path) -> Result<Self> {
        let file = tempfile::tempfile_in(directory).map_err(|source| explain_write(directory, source))?;
        let is_beside_member = detect_member(&file).unwrap_or(true);
        let is_in_memory =
            rustix::fs::fstatfs(&file).is_ok_and(|system| MEMORY_FILE_SYSTEMS.contains(&i128::from(system.f_type)));

        let reserve = if is_beside_member { MEMBER_RESERVE } else { FILE_SIZE };
        let needed = (FILE_SIZE + reserve) as u64;
        if check_free_space(&file, directory, needed).is_err() {
            return Err(DiskTestError::Full { directory: directory.to_owned(), needed: ByteSize::new(needed) }.into());
        }

        // etcd preallocates its WAL too, where the file system supports that.
        let _ = rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, FILE_SIZE as u64);
        Ok(DiskTestFile { file, directory: directory.to_owned(), is_in_memory, is_beside_member })
    }

    /// Writes and syncs the next block, and returns how long that took.
    pub(super) fn time_write(&self) -> Result<Duration> {
        // Some storage compresses or deduplicates.
        let mut block = [0; WRITE_SIZE];
        aws_lc_rs::rand::fill(&mut block).map_err(Error::internal)?;

        let start = Instant::now();
        let synced = (&self.file).write_all(&block).and_then(|()| self.file.sync_data());
        synced.map_err(|source| explain_write(&self.directory, source))?;
        Ok(start.elapsed())
    }
}

/// Returns whether a WAL is locked on the file system of a file. Unlike processes, those locks are visible to all users
/// and in all containers.
fn detect_member(file: &File) -> Option<bool> {
    // On btrfs, locks have another device number than `stat` reports. A lock on our own file shows the right one.
    file.try_lock().ok()?;
    let own = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    let own_lock = own.lines().find_map(|line| line.strip_prefix("lock:"))?;

    has_wal_lock_beside(own_lock, &std::fs::read_to_string("/proc/locks").ok()?)
}

/// Both arguments have the format of proc_locks(5). etcd holds an open file description lock on the whole of each WAL
/// file, which few other programs do.
fn has_wal_lock_beside(own_lock: &str, locks: &str) -> Option<bool> {
    let (device, _inode) = own_lock.split_whitespace().nth(5)?.rsplit_once(':')?;

    for line in locks.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        if let [_, "OFDLCK", _, "WRITE", _, file, "0", "EOF"] = fields.as_slice()
            && file.starts_with(&format!("{device}:"))
        {
            return Some(true);
        }
    }
    Some(false)
}

fn explain_write(directory: &Path, source: io::Error) -> DiskTestError {
    DiskTestError::Write { directory: directory.to_owned(), source }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum DiskTestError {
    #[error("the disk of {} is too full for a safe test, which needs {needed} of free space", directory.display())]
    #[info(code = "disk_full", argument = "directory")]
    #[help("nothing was written; free some disk space first")]
    Full { directory: PathBuf, needed: ByteSize },
    #[error("cannot write a test file in {}", directory.display())]
    #[info(code = io_error_code(source), argument = "directory")]
    #[help(if source.kind() == io::ErrorKind::PermissionDenied, "run the command with sudo, or pass another directory on the same disk")]
    #[help("pass an existing directory of this host, on a disk that works and is writable")]
    Write { directory: PathBuf, source: io::Error },
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::wal("2: OFDLCK ADVISORY  WRITE -1 fe:10:77 0 EOF", true)]
    #[case::other_disk("2: OFDLCK ADVISORY  WRITE -1 fe:100:77 0 EOF", false)]
    #[case::part_of_a_file("2: OFDLCK ADVISORY  READ -1 fe:10:77 100 101", false)]
    #[case::pid_file("2: POSIX  ADVISORY  WRITE 812 fe:10:77 0 EOF", false)]
    fn member_is_recognized_by_the_lock_of_its_wal(#[case] other: &str, #[case] expected: bool) {
        let own = "\t1: FLOCK  ADVISORY  WRITE 4200 fe:10:5316671 0 EOF";
        assert_eq!(has_wal_lock_beside(own, &format!("{own}\n{other}\n")), Some(expected));
    }
}
