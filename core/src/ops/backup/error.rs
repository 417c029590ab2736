//! Errors of the backup folder. Errors of the cluster and of the snapshot file have their own types.

use std::io;
use std::path::{Path, PathBuf};

use crate::args::BadArgument;
use crate::context::CallContext;
use crate::error::{ErrorInfo, Result};
use crate::file::io_error_code;

/// Returns the given folder, or the one in the profile.
pub(super) fn choose_folder(ctx: &CallContext<'_>, given: Option<PathBuf>) -> Result<PathBuf> {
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
    NotAFolder { path: PathBuf, problem: &'static str },
    #[error("another `backup run` is saving a backup of this cluster in {}", path.display())]
    #[info(code = "backup_in_progress", argument = "folder", retryable)]
    #[help("wait until it has finished")]
    BackupInProgress { path: PathBuf },
    #[error("the new snapshot {} is damaged, so no older valid backup was deleted", path.display())]
    #[info(code = "backup_unsound")]
    #[help(
        "run `snapshot verify` for details. Save a backup from another member with `--member`, and compare the members with `hash`"
    )]
    SnapshotDamaged { path: PathBuf },
}

impl BackupFolderError {
    pub(super) fn from_io(action: &'static str, path: &Path, source: io::Error) -> Self {
        BackupFolderError::Io { action, path: path.to_owned(), source }
    }

    /// Checks that the path is a folder or does not exist.
    pub(super) fn check_folder(path: &Path) -> std::result::Result<(), Self> {
        let wrong = |problem| Err(BackupFolderError::NotAFolder { path: path.to_owned(), problem });
        match (path.metadata(), path.symlink_metadata()) {
            (Ok(meta), _) if !meta.is_dir() => wrong("is a file"),
            // Other errors are reported when the folder is used.
            (Err(error), Ok(_)) if error.kind() == io::ErrorKind::NotFound => wrong("is a broken link"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::summarize_errors;

    #[test]
    fn errors_have_codes_and_arguments() {
        let path = || PathBuf::from("/backup/etcd");
        let io = |kind: io::ErrorKind| BackupFolderError::from_io("read", &path(), kind.into());
        let errors = [
            io(io::ErrorKind::NotFound),
            io(io::ErrorKind::PermissionDenied),
            io(io::ErrorKind::StorageFull),
            BackupFolderError::from_io("remove", &path().join("a.db"), io::ErrorKind::PermissionDenied.into()),
            BackupFolderError::BackupInProgress { path: path() },
            BackupFolderError::SnapshotDamaged { path: path().join("a.db") },
        ];
        insta::assert_snapshot!(summarize_errors(errors.map(Into::into)), @"
        file_failed (folder): /backup/etcd
          because:
          help: `backup run`
        file_failed (folder): /backup/etcd
          because:
          help:
        disk_full (folder): /backup/etcd
          because:
          help:
        file_failed (folder): /backup/etcd/a.db
          because:
          help:
        backup_in_progress (folder): /backup/etcd `backup run`
          help:
        backup_unsound: /backup/etcd/a.db
          help: `--member` `hash` `snapshot verify`
        ");
    }
}
