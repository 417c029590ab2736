//! Errors of a restore that neither a single option nor the snapshot causes.

use std::path::PathBuf;

use crate::error::ErrorInfo;

/// An error that prevents the creation of a data dir.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The data dir is not empty.
    #[error("{} is not empty: it contains {holds}", path.display())]
    NotEmpty {
        /// The data dir.
        path: PathBuf,
        /// The name of a file in it.
        holds: String,
    },
    /// Another restore writes to the data dir.
    #[error("another restore is writing to {}", path.display())]
    Busy {
        /// The data dir.
        path: PathBuf,
    },
    /// The WAL dir exists.
    #[error("{} already exists", path.display())]
    WalExists {
        /// The WAL dir.
        path: PathBuf,
    },
    /// The WAL dir is at a reserved place in the data dir.
    #[error("a WAL dir inside {} must be directly below it, and not named member", path.display())]
    WalWithin {
        /// The data dir.
        path: PathBuf,
    },
    /// The new revision would exceed the limit.
    #[error("revision {revision} cannot be raised by {bump}: the result exceeds the highest revision")]
    BumpTooHigh {
        /// The revision.
        revision: i64,
        /// The number to add.
        bump: u64,
    },
}

impl ErrorInfo for RestoreError {
    fn code(&self) -> &'static str {
        match self {
            RestoreError::NotEmpty { .. } | RestoreError::WalExists { .. } => "file_exists",
            RestoreError::Busy { .. } => "restore_in_progress",
            RestoreError::WalWithin { .. } | RestoreError::BumpTooHigh { .. } => "invalid_argument",
        }
    }

    fn argument_name(&self) -> Option<&str> {
        Some(match self {
            RestoreError::NotEmpty { .. } | RestoreError::Busy { .. } => "data_dir",
            RestoreError::WalExists { .. } | RestoreError::WalWithin { .. } => "wal_dir",
            RestoreError::BumpTooHigh { .. } => "bump_revision",
        })
    }

    fn help(&self) -> Option<String> {
        let help = match self {
            RestoreError::NotEmpty { .. } => "pass an empty or new folder, or rename the old member's data first",
            RestoreError::Busy { .. } => "wait until it finishes, or pass another folder",
            RestoreError::WalExists { .. } => "pass a new folder, or rename the old member's WAL first",
            RestoreError::WalWithin { .. } => "omit `--wal-dir` to keep the WAL in the data dir",
            RestoreError::BumpTooHigh { .. } => {
                "pass `--bump-revision 1000000000`, which is enough for every cluster in use"
            }
        };
        Some(help.to_owned())
    }
}
