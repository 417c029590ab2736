//! What `backup follow` deletes: its own segments and base snapshots, and those of the clusters that its cluster has
//! replaced.

use super::ownership::LogClaimer;
use super::settings::FollowSettings;
use crate::catalog::BackupCatalog;
use crate::directory::BackupJob;
use crate::identity::HistoryId;
use crate::log::ChangeLog;
use crate::log::cleanup::expire_idle_log;
use crate::log::spool::SegmentSpool;
use crate::log::writer::LogWriter;
use crate::metadata::{BackupFile, file_name};
use crate::prelude::*;
use crate::retention::{delete_backups, is_clock_right};
use crate::target::BackupTarget;

/// Merges segments, and deletes what has expired. Returns true if the log has released base snapshots.
pub(super) async fn clean_log(
    ctx: &CallContext<'_>,
    writer: &LogWriter,
    spool: &SegmentSpool,
    mut log: ChangeLog,
    settings: &FollowSettings,
) -> Result<bool> {
    // A failed merge must not keep the expiry from freeing space.
    let merged = writer.merge_segments(ctx, &log, spool, settings.merge_every).await;
    if matches!(merged, Ok(true)) {
        log = writer.read_log().await?;
    }

    let expiry = log.plan_expiry(log.manifest.choose_keep_changes(settings.keep_changes), writer.repository.now());
    writer.clean_log(ctx, &log, &expiry).await?;
    merged?;
    Ok(!expiry.bases.is_empty())
}

/// Selects the base snapshots of a history that neither a change log nor a rule needs.
fn select_expired_bases(
    catalog: &BackupCatalog,
    history: HistoryId,
    keep: ElapsedTime,
    settings: &FollowSettings,
    protected: &BTreeSet<String>,
    now: UtcTimestamp,
) -> Vec<BackupFile> {
    let bases = catalog.list_bases(history);
    let moved = catalog.list_before_moves(history);
    let is_free = |base: &&BackupFile| {
        now.0 - base.metadata.timestamp().0 > keep.0
            && !protected.contains(&file_name(&base.path))
            && !moved.contains(base)
    };
    settings.keep_bases.select_expired(&bases, now).into_iter().filter(is_free).cloned().collect()
}

/// A change log that a writer looks after.
struct ManagedLog<'c> {
    log: &'c ChangeLog,
    /// The period to keep.
    keep: ElapsedTime,
    may_delete_bases: bool,
}

/// Lists the logs that the writer of a history looks after.
/// A cluster at other URLs may only have been cloned, so it keeps its snapshots, and at least its own period.
fn list_managed_logs<'c>(
    ctx: &CallContext<'_>,
    catalog: &'c BackupCatalog,
    own: HistoryId,
    settings: &FollowSettings,
) -> Vec<ManagedLog<'c>> {
    let histories = catalog.list_replaced_by(ctx.caller_dirs(), own).into_iter().chain([(own, true)]);
    let mut managed = Vec::new();
    for (history, is_in_place) in histories {
        let Some(log) = catalog.find_log(history) else { continue };
        let mut keep = log.manifest.choose_keep_changes(settings.keep_changes);
        if !is_in_place {
            keep = keep.max(log.manifest.choose_keep_changes(None));
        }
        managed.push(ManagedLog { log, keep, may_delete_bases: is_in_place });
    }
    managed
}

/// Expires the logs of replaced clusters, and deletes the base snapshots that the rules do not keep.
pub(super) async fn clean_location(
    ctx: &CallContext<'_>,
    writer: &LogWriter,
    spool: &SegmentSpool,
    claimer: &mut LogClaimer,
    settings: &FollowSettings,
) -> Result<()> {
    let repository = &writer.repository;
    let own = writer.history_id;
    writer.clear_uploads().await;
    let mut catalog = repository.read_catalog().await?;
    let Some(cluster_id) = catalog.find_log(own).map(|log| log.manifest.cluster_id) else { return Ok(()) };
    if !is_clock_right(ctx, repository).await? {
        return Ok(());
    }

    let managed = list_managed_logs(ctx, &catalog, own, settings);
    let now = repository.now();
    let mut is_changed = false;

    // The log of a replaced cluster has no writer of its own that would expire it.
    for &ManagedLog { log, keep, .. } in managed.iter().filter(|managed| managed.log.manifest.history_id != own) {
        let expiry = log.plan_final_expiry(keep, now);
        if !expiry.is_empty() && claimer.is_free(&log.to_entry(), &spool.id).await? {
            expire_idle_log(ctx, repository, log, &expiry, &spool.id).await?;
            is_changed = true;
        }
    }

    for ManagedLog { log, keep, .. } in managed {
        let stale = catalog.logs.list_stale_markers(log, &catalog.list_bases(log.manifest.history_id), Some(keep), now);
        is_changed |= !stale.is_empty();
        repository.delete_markers(&stale).await?;
    }

    // Manifests and markers protect base snapshots, so the steps above may have released some.
    if is_changed {
        catalog = repository.read_catalog().await?;
    }

    let protected = catalog.list_protected(now);
    let mut expired = Vec::new();
    for ManagedLog { log, keep, may_delete_bases } in list_managed_logs(ctx, &catalog, own, settings) {
        if may_delete_bases {
            let history = log.manifest.history_id;
            expired.extend(select_expired_bases(&catalog, history, keep, settings, &protected, now));
        }
    }
    if expired.is_empty() {
        return Ok(());
    }

    let target = BackupTarget::open(ctx, repository, cluster_id, &settings.recipients, BackupJob::ChangeLog)?;
    delete_backups(ctx, &target, &expired, |base| {
        ctx.inform(format!("deleted the expired base snapshot {}", base.path.display()))
    })
    .await?;
    Ok(())
}

/// Lists the files that a writer of a history would delete now.
pub(super) fn list_expired(
    ctx: &CallContext<'_>,
    catalog: &BackupCatalog,
    own: HistoryId,
    settings: &FollowSettings,
) -> Vec<PathBuf> {
    let now = UtcTimestamp::now();
    let mut paths = Vec::new();
    for ManagedLog { log, keep, may_delete_bases } in list_managed_logs(ctx, catalog, own, settings) {
        let history = log.manifest.history_id;
        let expiry = if history == own { log.plan_expiry(keep, now) } else { log.plan_final_expiry(keep, now) };

        paths.extend(expiry.list_paths());
        if may_delete_bases {
            let mut protected = catalog.list_protected(now);
            protected.retain(|name| expiry.bases.iter().all(|released| released.base.file != *name));
            let bases = select_expired_bases(catalog, history, keep, settings, &protected, now);
            paths.extend(bases.into_iter().map(|base| base.path));
        }
    }
    paths
}
