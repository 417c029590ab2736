//! Names the safety snapshots and archives that are newer than the backup of a recovery. Only the operator knows why
//! their data were set aside, so a recovery never chooses them itself.

use chrono::{DateTime, Utc};
use etcdsh_backup::hints::find_backup;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::units::quote_argument;
use etcdsh_change::recovery::planner::NewData;
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::local_history::snapshots::list_saved_snapshots;
use etcdsh_observe::revision_samples::descendants;

use super::round::PlannedRound;
use crate::ops::prelude::*;

/// Returns the warnings if the plan restores a backup, or if its refusal may offer that.
pub(super) async fn warn_of_newer_copies(round: &PlannedRound<'_>) -> Vec<String> {
    let ctx = round.input.ctx;
    let Some(backup) = &round.request.backup else { return Vec::new() };
    let is_restored = matches!(round.recovery.new_cluster, Some((NewData::Backup(_), _)));
    if backup.installed_over.is_some() || (!is_restored && round.recovery.refusals.is_empty()) {
        return Vec::new();
    }

    let metadata = find_backup(ctx, &backup.file).await;
    let saved_at = metadata.as_ref().map(|found| found.time).or_else(|| read_file_time(&backup.file));
    let mut clusters = vec![round.input.gathered.evidence.view.cluster_id.to_string()];
    clusters.extend(metadata.map(|found| found.cluster_id.to_string()));

    let mut warnings = Vec::new();
    let snapshots = list_newer_snapshots(ctx, clusters, saved_at);
    if let Some(newest) = snapshots.last() {
        warnings.push(format!(
            "these safety snapshots are newer than the backup: {}. To use the newest instead, run \
             `restore cluster {}`",
            snapshots.join(", "),
            quote_argument(newest)
        ));
    }

    let archives = list_newer_archives(round, saved_at).await;
    if !archives.is_empty() {
        warnings.push(format!(
            "these archives are newer than the backup, and may have later writes: {}. On its host, \
             `data-dir repair DIRECTORY FILE` turns one into a snapshot",
            archives.join(", ")
        ));
    }
    warnings
}

fn read_file_time(path: &Path) -> Option<UtcTimestamp> {
    let modified = path.metadata().ok()?.modified().ok()?;
    DateTime::<Utc>::from(modified).timestamp_nanos_opt().map(UtcTimestamp)
}

/// Lists the snapshots of some clusters and of those that were restored from them, oldest first.
fn list_newer_snapshots(ctx: &CallContext<'_>, clusters: Vec<String>, limit: Option<UtcTimestamp>) -> Vec<String> {
    let dirs = ctx.caller_dirs();
    let related = descendants(dirs, clusters).into_iter().filter_map(|cluster| cluster.parse().ok());
    let mut saved: Vec<_> = related.flat_map(|cluster| list_saved_snapshots(dirs, cluster)).collect();

    // A name has only whole seconds.
    saved.retain(|(_, path)| read_file_time(path) > limit);
    saved.sort();
    saved.into_iter().map(|(_, path)| path.display().to_string()).collect()
}

async fn list_newer_archives(round: &PlannedRound<'_>, limit: Option<UtcTimestamp>) -> Vec<String> {
    let ctx = round.input.ctx;
    let list = async |name: &str| {
        let archives = find_driver(ctx, name).ok()??.list_archive_times(ctx).await.ok()?;
        let newer = archives.into_iter().filter(|(time, _)| Some(*time) > limit);
        Some(newer.map(|(_, path)| format!("{} on {}", escape_line(&path), escape_word(name))).collect::<Vec<_>>())
    };

    let readable = round.input.gathered.evidence.members.iter().filter(|member| member.disk.is_ok());
    join_all(readable.map(|member| list(&member.name))).await.into_iter().flatten().flatten().collect()
}
