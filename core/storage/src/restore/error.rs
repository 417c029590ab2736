//! Errors of a restore that neither a single option nor the snapshot causes.

use std::path::PathBuf;

use crate::error::ErrorInfo;

/// An error that prevents the creation of a data dir.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
pub enum RestoreError {
    #[error("{} is not empty: it contains {holds}", path.display())]
    #[info(code = "file_exists", argument = "data_dir")]
    #[help("pass an empty or new folder, or rename the old member's data first")]
    NotEmpty { path: PathBuf, holds: String },
    #[error("another restore is writing to {}", path.display())]
    #[info(code = "restore_in_progress", argument = "data_dir")]
    #[help("wait until it finishes, or pass another folder")]
    Busy { path: PathBuf },
    #[error("{} already exists", path.display())]
    #[info(code = "file_exists", argument = "wal_dir")]
    #[help("pass a new folder, or rename the old member's WAL first")]
    WalExists { path: PathBuf },
    #[error("a WAL dir inside {} must be directly below it, and not named member", path.display())]
    #[info(code = "invalid_argument", argument = "wal_dir")]
    #[help("omit `--wal-dir` to keep the WAL in the data dir")]
    WalWithin { path: PathBuf },
    #[error("revision {revision} cannot be raised by {bump}: the result exceeds the highest revision")]
    #[info(code = "invalid_argument", argument = "bump_revision")]
    #[help("pass `--bump-revision 1000000000`, which is enough for every cluster in use")]
    BumpTooHigh { revision: i64, bump: u64 },
}
