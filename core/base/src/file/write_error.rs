//! Errors of writing a file.

use std::io;
use std::path::{Path, PathBuf};

use crate::error::ErrorInfo;

/// An error of writing a file.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(argument = "path")]
pub enum FileWriteError {
    #[error("{} is not the path of a file", path.display())]
    #[info(code = "invalid_argument")]
    #[help("give the path of a file in an existing folder; for a pipe, the plain command takes - as its path")]
    NotAFile { path: PathBuf },
    #[error("{} already exists", path.display())]
    #[info(code = "file_exists")]
    #[help("choose another name, or pass `--force` to replace it")]
    Exists { path: PathBuf },
    #[error("not enough disk space for {}: it needs {needed} bytes, and {free} are free", path.display())]
    #[info(code = "disk_full")]
    #[help("no file was saved; free some disk space, or choose another disk")]
    Full { path: PathBuf, needed: u64, free: u64 },
    #[error("cannot {doing} {}", path.display())]
    #[info(code = io_error_code(source))]
    #[help(if source.kind() == io::ErrorKind::NotFound, "no file was saved; create its folder first")]
    #[help("no file was saved")]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("{} is complete, but its folder cannot be synced to disk", path.display())]
    #[info(code = "file_failed")]
    #[help("the file exists, but a power failure may delete it; copy it to another disk")]
    FolderNotSynced { path: PathBuf, source: io::Error },
    #[error("the snapshot ended after {got} of {announced} bytes")]
    #[info(code = "snapshot_cut", argument = None, retryable)]
    #[help("no file was saved; try again, with another member if it fails again")]
    Short { got: u64, announced: u64 },
    #[error("the snapshot has no SHA-256 at its end: its size is {size} bytes")]
    #[info(code = "snapshot_corrupt", argument = None)]
    #[help("no file was saved; use another member, and check this member's disk")]
    NoTrailer { size: u64 },
    #[error("the snapshot is corrupt: its SHA-256 should be {announced}, not {found}")]
    #[info(code = "snapshot_corrupt", argument = None)]
    #[help("no file was saved; use another member, and check this member's disk")]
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
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => "disk_full",
        _ => "file_failed",
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot write the snapshot to standard output")]
#[info(code = if _0.kind() == io::ErrorKind::BrokenPipe { "output_closed" } else { io_error_code(_0) })]
#[help("what was written is no snapshot; check the program or the disk that takes it")]
pub(super) struct OutputFailed(#[source] pub(super) io::Error);
