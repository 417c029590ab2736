//! Checks a stored snapshot against its metadata file.

use etcdsh_observe::file_source;
use etcdsh_observe::file_source::fetch::{fetch_file, hash_file};
use etcdsh_storage::format::check::check_file;

use super::prelude::*;
use crate::metadata::BackupFile;

/// The errors of reading a corrupt snapshot.
pub const SNAPSHOT_CORRUPTION_CODES: &[&str] = &[
    codes::SNAPSHOT_CORRUPT,
    codes::CORRUPT,
    codes::ARCHIVE_DAMAGED,
    codes::ENCRYPTION_DAMAGED,
    codes::FREELIST_DAMAGED,
    codes::META_DAMAGED,
    codes::PAGE_DAMAGED,
    codes::PROTOBUF_DAMAGED,
    codes::RECORD_DAMAGED,
    codes::ROW_DAMAGED,
    codes::SHA256_MISMATCH,
];

/// Returns true if a backup has the SHA-256 of its metadata file. It needs no key.
///
/// # Errors
/// The backup cannot be fetched.
pub(crate) async fn has_stored_sum(ctx: &CallContext<'_>, backup: &BackupFile) -> Result<bool> {
    let fetched = fetch_file(ctx, &backup.path).await?;
    Ok(hash_file(fetched.data_path()).await.is_ok_and(|sum| sum == backup.metadata.sha256))
}

/// Reads a backup, and returns its problem, if any. Returns none if it was deleted meanwhile.
///
/// # Errors
/// The backup cannot be fetched. That is no corruption, and must not make an older one pass for the newest.
pub async fn find_problem(ctx: &CallContext<'_>, backup: &BackupFile) -> Result<Option<Option<String>>> {
    if backup.is_planned(ctx) {
        return Ok(Some(None));
    }

    let repository = BackupRepository::open(ctx, &BackupLocation::of_file(&backup.path))?;
    // The unpacked copy is freed before the next backup needs its space.
    let found = read_backup(&ctx.for_part(), backup).await;
    let is_intact = matches!(found, Ok(None));
    if !is_intact && ctx.check_cancelled().is_ok() && repository.is_gone(&backup.path).await {
        return Ok(None);
    }

    match found {
        Err(error) if error.code() == codes::OBJECT_ARCHIVED => Ok(Some(Some(error.to_single_line()))),
        found => found.map(Some),
    }
}

async fn read_backup(ctx: &CallContext<'_>, BackupFile { path, metadata }: &BackupFile) -> Result<Option<String>> {
    let fetched = fetch_file(ctx, path).await?;
    if metadata.is_encrypted() || metadata.is_compressed() {
        match hash_file(fetched.data_path()).await {
            Ok(sum) if sum == metadata.sha256 => {}
            Ok(_) => return Ok(Some("it is corrupt: its SHA-256 does not match its metadata file".to_owned())),
            Err(error) => return Ok(Some(format!("it cannot be read: {error}"))),
        }
        // Without a key, only the sum can be checked.
        if metadata.is_encrypted() && ctx.load_identities()?.is_empty() {
            return Ok(None);
        }
    }

    let checked = match file_source::read_file(ctx, "folder", path, check_file).await {
        Err(error)
            if ctx.cancel_token().is_cancelled()
                || error.is_retryable()
                || matches!(
                    error.code(),
                    codes::STORE_DENIED | codes::STORE_CREDENTIALS_MISSING | codes::DISK_FULL | codes::FILE_FAILED
                ) =>
        {
            return Err(error);
        }
        Err(error) if error.code() == codes::IDENTITY_WRONG => {
            ctx.warn(format!("{} is unchanged, but needs another key", path.display()));
            return Ok(None);
        }
        Err(error) => return Ok(Some(error.to_single_line())),
        Ok(checked) => checked,
    };

    if !checked.is_valid() {
        return Ok(Some("it is corrupt; run `snapshot verify` for details".to_owned()));
    }
    if checked.stats.hash != metadata.hash || checked.stats.keys != metadata.total_keys {
        return Ok(Some("it is valid, but does not match its metadata file".to_owned()));
    }
    Ok(None)
}
