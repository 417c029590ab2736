//! What `backup follow` deletes: its own segments and base snapshots, and those of the clusters that its cluster has replaced.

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
    (writer, spool): (&LogWriter, &SegmentSpool),
    mut log: ChangeLog,
    settings: &FollowSettings,
) -> Result<bool> {
    // A failed merge must not keep the expiry from freeing space.
    let merged = writer.merge_segments(ctx, &log, spool, settings.merge_every).await;
    if matches!(merged, Ok(true)) {
        log = writer.read_log().await?;
    }
    let expiry = log.plan_expiry(log.manifest.choose_keep_changes(settings.keep_changes), writer.repository.now());
    writer.clean_log(ctx, &log, &expiry).await.and(merged).map(|_| !expiry.bases.is_empty())
}

/// Selects the base snapshots of a history that neither a change log nor a rule needs.
fn select_expired_bases(
    catalog: &BackupCatalog,
    (history, keep): (HistoryId, ElapsedTime),
    (settings, protected): (&FollowSettings, &BTreeSet<String>),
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

/// Lists the logs that the writer of a history looks after, each with the period to keep, and whether its base snapshots may be deleted.
/// A cluster at other URLs may only have been cloned, so it keeps its snapshots, and at least its own period.
fn list_managed_logs<'c>(
    ctx: &CallContext<'_>,
    catalog: &'c BackupCatalog,
    own: HistoryId,
    settings: &FollowSettings,
) -> Vec<(&'c ChangeLog, ElapsedTime, bool)> {
    let histories = catalog.list_replaced_by(ctx.caller_dirs(), own).into_iter().chain([(own, true)]);
    let describe = |(history, is_own): (HistoryId, bool)| {
        let log = catalog.find_log(history)?;
        let keep = log.manifest.choose_keep_changes(settings.keep_changes);
        Some((log, if is_own { keep } else { keep.max(log.manifest.choose_keep_changes(None)) }, is_own))
    };
    histories.filter_map(describe).collect()
}

/// Expires the logs of replaced clusters, and deletes the base snapshots that the rules do not keep.
pub(super) async fn clean_location(
    ctx: &CallContext<'_>,
    (writer, spool): (&LogWriter, &SegmentSpool),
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
    for &(log, keep, _) in managed.iter().filter(|(log, ..)| log.manifest.history_id != own) {
        let expiry = log.plan_final_expiry(keep, now);
        if !expiry.is_empty() && claimer.is_free(&log.to_entry(), &spool.id).await? {
            expire_idle_log(ctx, (repository, log), &expiry, &spool.id).await?;
            is_changed = true;
        }
    }
    for (log, keep, _) in managed {
        let stale = catalog.logs.list_stale_markers(log, &catalog.list_bases(log.manifest.history_id), Some(keep), now);
        is_changed |= !stale.is_empty();
        repository.delete_markers(&stale).await?;
    }
    if is_changed {
        catalog = repository.read_catalog().await?;
    }
    let protected = catalog.list_protected(now);
    let mut expired = Vec::new();
    for (log, keep, _) in list_managed_logs(ctx, &catalog, own, settings).into_iter().filter(|(.., is_own)| *is_own) {
        expired.extend(select_expired_bases(&catalog, (log.manifest.history_id, keep), (settings, &protected), now));
    }
    if expired.is_empty() {
        return Ok(());
    }
    let target = BackupTarget::open(ctx, repository, cluster_id, &settings.recipients, BackupJob::ChangeLog)?;
    delete_backups(ctx, &target, &expired, |base| {
        ctx.inform(format!("deleted the expired base snapshot {}", base.path.display()))
    })
    .await
    .map(drop)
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
    for (log, keep, is_own) in list_managed_logs(ctx, catalog, own, settings) {
        let history = log.manifest.history_id;
        let expiry = if history == own { log.plan_expiry(keep, now) } else { log.plan_final_expiry(keep, now) };
        let mut protected = catalog.list_protected(now);
        protected.retain(|name| expiry.bases.iter().all(|released| released.base.file != *name));
        paths.extend(expiry.list_paths());
        paths.extend(
            select_expired_bases(catalog, (history, keep), (settings, &protected), now)
                .into_iter()
                .filter(|_| is_own)
                .map(|base| base.path),
        );
    }
    paths
}
