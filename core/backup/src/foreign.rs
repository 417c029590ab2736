//! Snapshots that other tools, such as k3s, have saved in a backup location.

use etcdsh_client::profile::DefaultLimit;
use etcdsh_observe::ClusterView;
use etcdsh_observe::diagnosis::facts::ForeignBackup;
use etcdsh_observe::file_source::{find_snapshots, modified_time, read_file};
use etcdsh_storage::format::check::check_file;

use super::prelude::*;
use crate::bucket::{find_snapshot_objects, has_snapshot_size};
use crate::catalog::BackupCatalog;
use crate::metadata::{file_name, has_backup_name, to_timestamp};

/// The time in which a check lists and verifies such snapshots.
const VERIFY_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(3);
/// The number of the newest files among which a check looks for a valid snapshot of its cluster.
const MAX_CANDIDATES: usize = 10;
/// The beginnings of the names that k3s and RKE2 give their snapshots by default.
const RANCHER_NAMES: [&str; 2] = ["etcd-snapshot-", "on-demand-"];

/// A file that looks like a snapshot, and is no backup of etcdsh.
pub struct ForeignFile {
    pub path: PathBuf,
    /// The time of the file, which may have changed when it was copied.
    pub time: Option<UtcTimestamp>,
    pub size: Option<u64>,
}

/// Finds at most `limit` snapshots of other tools, the newest first. Files with metadata are backups, whatever their
/// name.
///
/// # Errors
/// The bucket cannot be listed.
pub async fn find_foreign_files(
    repository: &BackupRepository,
    catalog: &BackupCatalog,
    limit: usize,
) -> Result<Vec<ForeignFile>> {
    let is_other =
        |path: &PathBuf| !has_backup_name(path) && catalog.snapshots.backups.iter().all(|backup| backup.path != *path);

    if let BackupLocation::Directory(directory) = &repository.location {
        let describe = |path: PathBuf| ForeignFile {
            time: modified_time(&path).map(|time| to_timestamp(time.into())),
            size: path.metadata().ok().map(|meta| meta.len()),
            path,
        };
        return Ok(find_snapshots(directory).filter(is_other).take(limit).map(describe).collect());
    }

    let objects = find_snapshot_objects(&repository.files).await?.into_iter().filter(|(path, _)| is_other(path));
    let describe =
        |(path, file): (PathBuf, StoredFile)| ForeignFile { path, time: Some(file.modified), size: Some(file.size) };
    Ok(objects.take(limit).map(describe).collect())
}

/// Finds the newest snapshot of another tool that counts as a backup of a cluster. `own` is the time of the newest
/// backup of etcdsh. A file that is not verified counts only without one, so that it cannot hide a job that has
/// stopped.
pub(crate) async fn find_foreign_backup(
    ctx: &CallContext<'_>,
    catalog: &BackupCatalog,
    view: &ClusterView,
    own: Option<UtcTimestamp>,
) -> Option<ForeignBackup> {
    let deadline = tokio::time::Instant::now() + ctx.limits().at_least(VERIFY_TIMEOUT);
    let repository = BackupRepository::open(ctx, &catalog.location).ok()?;
    let listing = tokio::time::timeout_at(deadline, find_foreign_files(&repository, catalog, MAX_CANDIDATES));

    // A time in the future comes from a wrong clock.
    let latest = UtcTimestamp(UtcTimestamp::now().0 + 60 * SECOND);
    for file in listing.await.ok()?.ok()? {
        let Some(time) = file.time.filter(|time| Some(*time) > own && *time <= latest) else { continue };

        // A check downloads and decrypts nothing.
        let name = file_name(&file.path);
        let mut is_valid = None;
        if !catalog.location.is_bucket() && !name.ends_with(".age") {
            is_valid = tokio::time::timeout_at(deadline, is_valid_snapshot_of(ctx, &file.path, view)).await.ok();
        }

        let is_likely = file.size.is_some_and(has_snapshot_size) || RANCHER_NAMES.iter().any(|it| name.starts_with(it));
        if is_valid.unwrap_or(is_likely && own.is_none()) {
            let path = file.path.to_string_lossy().into_owned();
            return Some(ForeignBackup { path, time, is_verified: is_valid.is_some() });
        }
    }
    None
}

/// A snapshot has no cluster ID, so a common member shows its cluster. A cluster that is down may have no known
/// members.
async fn is_valid_snapshot_of(ctx: &CallContext<'_>, path: &Path, view: &ClusterView) -> bool {
    let Ok(checked) = read_file(ctx, "backups", path, check_file).await else { return false };

    let has_common_member = checked.records.members.iter().any(|member| view.get(member.id).is_some());
    checked.is_valid() && (has_common_member || view.members.is_empty())
}
