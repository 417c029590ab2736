//! What `backup list` finds besides the backups of a location: snapshots of other tools, and hints if it has none.

use etcdsh_backup::BackupRepository;
use etcdsh_backup::catalog::BackupCatalog;
use etcdsh_backup::foreign::{ForeignFile, find_foreign_files};
use etcdsh_base::caller_dirs::is_bucket_url;
use etcdsh_observe::file_source::suggest_file;
use etcdsh_storage::format::archive::ArchiveKind;
use etcdsh_storage::format::check::check_file;
use etcdsh_storage::format::snapshot_stats::{read_applied_state, read_revision_range};

use super::{BackupCheckVerdict, BackupRow};
use crate::ops::prelude::*;

/// Lists the snapshots of other tools if `checks` is given. For a location without backups, it says where some may be.
///
/// # Errors
/// The bucket cannot be listed, or the user pressed Ctrl-C.
pub(super) async fn list_or_hint(
    ctx: &CallContext<'_>,
    repository: &BackupRepository,
    catalog: &BackupCatalog,
    checks: Option<bool>,
) -> Result<Vec<BackupRow>> {
    if catalog.snapshots.backups.is_empty() {
        warn_of_empty(ctx, repository, catalog, checks.is_none()).await;
    }
    let Some(checks) = checks else { return Ok(Vec::new()) };

    let mut rows = Vec::new();
    for file in find_foreign_files(repository, catalog, usize::MAX).await? {
        let unread = build_unread_row(file);
        let read = if checks {
            read_checked_row(ctx, unread.clone()).await
        } else {
            read_quick_row(ctx, unread.clone()).await
        };
        rows.push(match read {
            Err(error) if ctx.cancel_token().is_cancelled() => return Err(error),
            Err(error) => BackupRow {
                error: Some(error.to_single_line()),
                verdict: checks.then_some(BackupCheckVerdict::Unknown),
                ..unread
            },
            Ok(row) => row,
        });
    }
    Ok(rows)
}

async fn warn_of_empty(
    ctx: &CallContext<'_>,
    repository: &BackupRepository,
    catalog: &BackupCatalog,
    names_others: bool,
) {
    let location = &repository.location;
    let nested = repository.find_nested_locations().await;
    if !nested.is_empty() {
        for nested in &nested {
            ctx.warn(format!("{location} has no backups, but {nested} does"));
            if let Ok(catalog) = async { BackupRepository::open(ctx, nested)?.read_catalog().await }.await {
                for line in describe_recovery(&catalog) {
                    ctx.inform(line);
                }
            }
        }
    } else if names_others && let Ok([snapshot]) = find_foreign_files(repository, catalog, 1).await.as_deref() {
        ctx.warn(format!("{location} has no backups from `backup run`; {}", suggest_file(&snapshot.path)));
    } else if let count @ 1.. = repository.count_deleted_versions().await {
        ctx.warn(format!(
            "{location} has no backups, but the bucket still has versions of deleted objects there: {count}. Remove their delete \
             markers to get them back"
        ));
    }
}

/// Describes what a location can restore, and the commands for it.
fn describe_recovery(catalog: &BackupCatalog) -> Vec<String> {
    let location = catalog.location.to_argument();
    let mut lines = BackupCatalog::describe_windows(catalog.logs.logs.iter());
    lines.push(format!("`backup list {location}` lists its snapshots: {}", catalog.snapshots.backups.len()));
    if !catalog.logs.logs.is_empty() {
        lines.push(format!(
            "`history --prefix / --deleted --db {location}` shows what was deleted, with times and revisions"
        ));
    }
    lines.push(format!(
        "`snapshot restore plan {location} --data-dirs restored` restores the newest state; `--at` or `--revision` selects an earlier one"
    ));

    if catalog.snapshots.backups.first().is_some_and(|newest| newest.metadata.is_encrypted()) {
        lines.push("the backups are encrypted: add `--identity` with the file of the private key".to_owned());
    }
    lines
}

fn is_compressed(name: &str) -> bool {
    [".gz", ".zip", ".zst"].iter().any(|end| name.trim_end_matches(".age").ends_with(end))
}

/// Builds a row without reading the file.
fn build_unread_row(ForeignFile { path, time, size }: ForeignFile) -> BackupRow {
    let path = path.to_string_lossy().into_owned();
    BackupRow {
        time,
        size: size.map(ByteSize::new),
        encrypted: path.ends_with(".age"),
        compressed: is_compressed(&path),
        path,
        ..BackupRow::default()
    }
}

/// Builds a row from the parts of a file that are quick to read.
async fn read_quick_row(ctx: &CallContext<'_>, unread: BackupRow) -> Result<BackupRow> {
    let path = Path::new(&unread.path);
    if is_bucket_url(path) || unread.encrypted || ArchiveKind::detect_format(path).is_some() {
        return Ok(unread);
    }

    let read = |image: &_| read_revision_range(image, &read_applied_state(image)?);
    let span = file_source::read_file(ctx, "folder", path, read).await?;
    Ok(BackupRow { revision: Some(Revision(span.newest_revision())), ..unread })
}

async fn read_checked_row(ctx: &CallContext<'_>, unread: BackupRow) -> Result<BackupRow> {
    let checked = file_source::read_file(ctx, "folder", unread.path.as_ref(), check_file).await?;
    let is_valid = checked.is_valid();
    let applied = &checked.records.applied;
    Ok(BackupRow {
        revision: Some(Revision(checked.span.newest_revision())),
        verified: is_valid,
        lacks_revisions: checked.describe_lost_revisions("").is_some(),
        verdict: Some(if is_valid { BackupCheckVerdict::Valid } else { BackupCheckVerdict::Corrupt }),
        error: (!is_valid).then(|| "it is corrupt; run `snapshot verify` for details".to_owned()),
        total_keys: checked.stats.keys.try_into().ok(),
        raft_index: applied.consistent_index.and_then(|index| index.try_into().ok()),
        version: Some(escape_word(applied.detect_storage_version())),
        hash: Some(checked.stats.hash),
        file_sha256: Some(checked.file_sha256),
        ..unread
    })
}
