//! How much disk space and memory the unpacking of an archive may take.

use std::fs::File;
use std::path::Path;

use super::ArchiveError;
use crate::memory::{TMPFS_MAGIC, read_free_memory, read_resident_memory};

/// The largest unpacked size in bytes. etcd recommends at most 8 GiB for its databases.
const MAX_UNPACKED_SIZE: u64 = 64 << 30;
/// The memory that is allowed if the free amount is not known, in bytes.
const DEFAULT_MEMORY: u64 = 8 << 30;
/// The bytes unpacked between two checks.
const CHECK_INTERVAL: u64 = 1 << 20;

pub(super) struct UnpackLimits<'p> {
    archive: &'p Path,
    /// True if the unpacked file takes memory instead of disk space.
    is_in_memory: bool,
    allowed_memory: u64,
    resident_before: u64,
}

impl<'p> UnpackLimits<'p> {
    pub(super) fn measure(archive: &'p Path, target: &File) -> Self {
        UnpackLimits {
            archive,
            is_in_memory: rustix::fs::fstatfs(target).is_ok_and(|disk| i128::from(disk.f_type) == TMPFS_MAGIC),
            // The rest is for reading the database, and for a member on the same host.
            allowed_memory: read_free_memory().map_or(DEFAULT_MEMORY, |free| free / 4 * 3),
            resident_before: read_resident_memory().unwrap_or(0),
        }
    }

    /// Checks that the unpacked file may grow from one size to another.
    pub(super) fn check_growth(&self, from: u64, to: u64) -> Result<(), ArchiveError> {
        if from / CHECK_INTERVAL == to / CHECK_INTERVAL { Ok(()) } else { self.check_size(to) }
    }

    /// Checks that the unpacked file may have this size.
    pub(super) fn check_size(&self, size: u64) -> Result<(), ArchiveError> {
        if size > MAX_UNPACKED_SIZE {
            return Err(ArchiveError::TooLarge { path: self.archive.to_owned(), limit: MAX_UNPACKED_SIZE });
        }

        // The window of zstd grows to as much as 2 GiB.
        let mut needed = read_resident_memory().unwrap_or(0).saturating_sub(self.resident_before);
        if self.is_in_memory {
            needed = needed.saturating_add(size);
        }
        if needed > self.allowed_memory {
            return Err(ArchiveError::OutOfMemory { path: self.archive.to_owned(), is_in_memory: self.is_in_memory });
        }
        Ok(())
    }
}
