//! Errors of writing a file.

use std::io;
use std::path::{Path, PathBuf};

use crate::error::ErrorInfo;

/// An error of writing a file.
#[derive(Debug, thiserror::Error)]
pub enum FileWriteError {
    /// The path is a folder or a device, or has no file name.
    #[error("{} is not the path of a file", path.display())]
    NotAFile {
        /// Path of the file.
        path: PathBuf,
    },
    /// The file already exists.
    #[error("{} already exists", path.display())]
    Exists {
        /// Path of the file.
        path: PathBuf,
    },
    /// The disk has too little free space.
    #[error("not enough disk space for {}: it needs {needed} bytes, and {free} are free", path.display())]
    Full {
        /// Path of the file.
        path: PathBuf,
        /// Needed bytes.
        needed: u64,
        /// Free bytes.
        free: u64,
    },
    /// The system returned an error.
    #[error("cannot {doing} {}", path.display())]
    Io {
        /// Verb for the failed action.
        doing: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// The file is complete and has its name, but the name may not survive a power failure.
    #[error("{} is complete, but its folder cannot be synced to disk", path.display())]
    FolderNotSynced {
        /// Path of the file.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// The stream ended early.
    #[error("the snapshot ended after {got} of {announced} bytes")]
    Short {
        /// Received bytes.
        got: u64,
        /// Bytes that the server announced.
        announced: u64,
    },
    /// The size does not fit a database followed by its SHA-256.
    #[error("the snapshot has no SHA-256 at its end: its size is {size} bytes")]
    NoTrailer {
        /// Received bytes.
        size: u64,
    },
    /// The SHA-256 of the data differs from the server's.
    #[error("the snapshot is corrupt: its SHA-256 should be {announced}, not {found}")]
    Checksum {
        /// SHA-256 from the server.
        announced: String,
        /// SHA-256 of the received data.
        found: String,
    },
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

impl ErrorInfo for FileWriteError {
    fn code(&self) -> &'static str {
        match self {
            FileWriteError::NotAFile { .. } => "invalid_argument",
            FileWriteError::Exists { .. } => "file_exists",
            FileWriteError::Full { .. } => "disk_full",
            FileWriteError::Io { source, .. } => io_error_code(source),
            FileWriteError::FolderNotSynced { .. } => "file_failed",
            FileWriteError::Short { .. } => "snapshot_cut",
            FileWriteError::NoTrailer { .. } | FileWriteError::Checksum { .. } => "snapshot_corrupt",
        }
    }

    fn argument_name(&self) -> Option<&str> {
        match self {
            FileWriteError::Short { .. } | FileWriteError::NoTrailer { .. } | FileWriteError::Checksum { .. } => None,
            _ => Some("path"),
        }
    }

    fn help(&self) -> Option<String> {
        let help = match self {
            FileWriteError::NotAFile { .. } => {
                "give the path of a file in an existing folder; for a pipe, the plain command takes - as its path"
            }
            FileWriteError::Exists { .. } => "choose another name, or pass `--force` to replace it",
            FileWriteError::Full { .. } => "no file was saved; free some disk space, or choose another disk",
            FileWriteError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                "no file was saved; create its folder first"
            }
            FileWriteError::Io { .. } => "no file was saved",
            FileWriteError::FolderNotSynced { .. } => {
                "the file exists, but a power failure may delete it; copy it to another disk"
            }
            FileWriteError::Short { .. } => "no file was saved; try again, with another member if it fails again",
            FileWriteError::NoTrailer { .. } | FileWriteError::Checksum { .. } => {
                "no file was saved; use another member, and check this member's disk"
            }
        };
        Some(help.to_owned())
    }

    fn is_retryable(&self) -> bool {
        matches!(self, FileWriteError::Short { .. })
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write the snapshot to standard output")]
pub(super) struct OutputFailed(#[source] pub(super) io::Error);

impl ErrorInfo for OutputFailed {
    fn code(&self) -> &'static str {
        if self.0.kind() == io::ErrorKind::BrokenPipe { "output_closed" } else { io_error_code(&self.0) }
    }

    fn help(&self) -> Option<String> {
        Some("what was written is no snapshot; check the program or the disk that takes it".to_owned())
    }
}
