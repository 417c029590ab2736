//! Finds the history that a copy has in its target. A history ID is unique only within one location: a location that
//! was emptied gives the same ID to whichever cluster writes there next, and two locations may have different IDs for
//! one history.

use etcdsh_storage::format::history_digest::HistoryMatch;

use super::prelude::*;
use crate::catalog::{BackupCatalog, BackupHistory};
use crate::identity::{
    BackupLineage, ClusterOrigin, HistoryId, LiveHistory, compare_with_backup, find_restore_sources, is_same_history,
    match_history,
};
use crate::log::manifest::LogChain;
use crate::log::recent::TipMatch;
use crate::metadata::{BackupFile, BackupMetadata};

/// What each history of a source is in the target.
#[derive(Default)]
pub struct HistoryMap(BTreeMap<HistoryId, TargetHistory>);

struct TargetHistory {
    id: HistoryId,
    /// The histories of the target that it was restored from.
    restored_from: Vec<HistoryId>,
}

/// A backup that was just saved.
#[derive(Clone, Copy)]
pub struct NewBackup<'b> {
    pub backup: &'b BackupFile,
    /// The unencrypted snapshot.
    pub content: &'b Path,
    pub live: &'b dyn LiveHistory,
}

impl HistoryMap {
    /// Matches the histories of two locations. With a new backup, only the data of its history are compared.
    pub async fn build(
        ctx: &CallContext<'_>,
        (from, to): (&BackupCatalog, &BackupCatalog),
        new: Option<NewBackup<'_>>,
    ) -> Self {
        let mut map = HistoryMap::default();
        let mut sources = from.list_histories();
        let mut targets = to.list_histories();
        let mut taken: BTreeSet<_> = targets.iter().chain(&sources).map(|history| history.id).collect();

        // A copy that is up to date comes first, so that no other history takes its place.
        let find_shared =
            |source: &BackupHistory<'_>| targets.iter().filter_map(|target| source.find_last_shared(target)).max();
        sources.sort_by_cached_key(|source| std::cmp::Reverse((find_shared(source), source.last_time())));

        for source in &sources {
            let is_compared = new.is_none_or(|new| new.backup.history_id() == source.id);
            targets.sort_by_cached_key(|target| {
                std::cmp::Reverse((source.find_last_shared(target), target.id == source.id))
            });
            let mut found = None;
            for (at, target) in targets.iter().enumerate().filter(|(_, target)| target.cluster_id == source.cluster_id)
            {
                let is_match = if is_compared {
                    is_one_history(ctx, source, target, new).await
                } else {
                    source.has_common_past(target)
                };
                if is_match {
                    found = Some(at);
                    break;
                }
            }
            if let Some(at) = found {
                map.join(source, &targets.remove(at));
                continue;
            }

            // The history is new to the target, where another one may have its ID.
            let mut id = source.id;
            if to.list_histories().iter().any(|target| target.id == id) {
                while !taken.insert(id) {
                    id = HistoryId::derive(&format!("{id} {}", source.first_time().0));
                }
            }

            let mut restored_from = Vec::new();
            if is_compared && let Some(backup) = source.backups.first() {
                let ended: Vec<_> = targets.iter().filter(|target| target.has_ended_before(source)).collect();
                let origin = source.origin();
                let content = find_content(backup, new);
                let (time, revision) = backup.metadata.to_point();
                restored_from =
                    find_restore_sources(ctx, &ended, source.cluster_id, &origin, content, time, revision).await;
            }
            map.0.insert(source.id, TargetHistory { id, restored_from });
        }
        map
    }

    fn join(&mut self, source: &BackupHistory<'_>, target: &BackupHistory<'_>) {
        self.0.insert(source.id, TargetHistory { id: target.id, restored_from: target.list_restore_sources() });
    }

    pub fn get(&self, id: HistoryId) -> HistoryId {
        self.0.get(&id).map_or(id, |target| target.id)
    }

    /// Returns true if a history of the target has another ID in the source.
    pub(crate) fn is_renamed(&self, id: HistoryId) -> bool {
        self.0.iter().any(|(source, target)| target.id == id && *source != id)
    }

    /// Gives a backup of the source the history that it has in the target.
    pub fn apply_to_backup(&self, metadata: &mut BackupMetadata) {
        let history_id = HistoryId(metadata.cluster_id);
        let since = metadata.timestamp();
        if metadata.lineage.is_none() && self.get(history_id) != history_id {
            let origin = ClusterOrigin::default();
            metadata.lineage =
                Some(BackupLineage { history_id, since, previous: None, restored_from: Vec::new(), origin });
        }

        let Some(lineage) = &mut metadata.lineage else { return };
        let known = self.0.get(&lineage.history_id).into_iter().flat_map(|target| &target.restored_from).copied();
        let sources: BTreeSet<_> = lineage.restored_from.iter().map(|id| self.get(*id)).chain(known).collect();
        lineage.history_id = self.get(lineage.history_id);
        lineage.restored_from = sources.into_iter().collect();
    }

    /// Gives all backups and change logs of the source the histories that they have in the target.
    pub fn apply_to(&self, mut catalog: BackupCatalog) -> BackupCatalog {
        for backup in &mut catalog.snapshots.backups {
            self.apply_to_backup(&mut backup.metadata);
        }
        for log in &mut catalog.logs.logs {
            log.manifest.history_id = self.get(log.manifest.history_id);
        }
        catalog
    }
}

impl BackupHistory<'_> {
    /// Backups of earlier versions have no origin, and always belong to the history with the ID of their cluster.
    fn has_common_past(&self, other: &BackupHistory<'_>) -> bool {
        let is_legacy = self.id == other.id && [self, other].iter().any(|history| history.origin().urls.is_empty());
        is_legacy || self.find_last_shared(other).is_some()
    }

    /// Lists the valid snapshots that the other history lacks, the newest first.
    fn list_missing_in<'h>(&'h self, other: &'h BackupHistory<'_>) -> impl Iterator<Item = &'h BackupMetadata> + Clone {
        let known: BTreeSet<_> = other.backups.iter().map(|backup| backup.metadata.time).collect();
        self.backups.iter().map(|backup| &backup.metadata).filter(move |metadata| !known.contains(&metadata.time))
    }

    /// Returns true if a backup did not know an earlier one that the same location had saved: that location was rolled
    /// back.
    fn has_skipped(&self, other: &BackupHistory<'_>) -> bool {
        self.backups.iter().map(|backup| &backup.metadata).any(|own| {
            let Some(BackupLineage { since, previous: Some(previous), .. }) = &own.lineage else { return false };
            other.list_missing_in(self).any(|missing| {
                missing.lineage.as_ref().is_some_and(|lineage| lineage.since == *since)
                    && missing.timestamp().0 > *previous
                    && missing.precedes(own)
            })
        })
    }

    /// Lists the chains that go on after what the other history has of them.
    fn list_longer_chains<'h>(&'h self, other: &'h BackupHistory<'_>) -> impl Iterator<Item = &'h LogChain> {
        let find = |id: u32| other.log.and_then(|log| log.manifest.find_chain(id));
        let chains = self.log.iter().flat_map(|log| &log.manifest.chains);
        chains
            .filter(move |chain| find(chain.id).is_none_or(|known| known.revision < chain.revision && !known.is_closed))
    }

    /// Returns true if the other history had a lower revision after this one had reached a higher one, which the other
    /// does not know.
    fn is_ahead_of(&self, other: &BackupHistory<'_>) -> bool {
        let chains = self.list_longer_chains(other).map(|chain| (chain.time, chain.revision));
        let later: Vec<_> = other.list_missing_in(self).collect();
        self.list_missing_in(other).map(BackupMetadata::to_point).chain(chains).any(|(time, revision)| {
            later.iter().any(|backup| backup.revision < revision && time < backup.started.unwrap_or(backup.timestamp()))
        })
    }

    /// Returns the last time that the two have in common: that of a backup, of their first backup, or of a base
    /// snapshot in their change logs. It shows a common past, and not that one continues the other.
    fn find_last_shared(&self, other: &BackupHistory<'_>) -> Option<UtcTimestamp> {
        let is_related = self.id == other.id || self.origin().is_same(&other.origin());
        if self.cluster_id != other.cluster_id || !is_related {
            return None;
        }
        self.list_times().intersection(&other.list_times()).max().copied()
    }

    fn list_times(&self) -> BTreeSet<UtcTimestamp> {
        let chains = self.log.iter().flat_map(|log| &log.manifest.chains);
        let mut times: BTreeSet<_> = chains.flat_map(|chain| &chain.bases).map(|base| base.time).collect();
        for backup in &self.backups {
            times.insert(backup.metadata.timestamp());
            if let Some(lineage) = &backup.metadata.lineage {
                times.insert(lineage.since);
            }
        }
        times
    }
}

fn find_content<'b>(backup: &'b BackupFile, new: Option<NewBackup<'b>>) -> &'b Path {
    match new {
        Some(new) if new.backup.path == backup.path => new.content,
        _ => &backup.path,
    }
}

/// Returns true if one of two histories continues the other. Both may go on from one backup, as after a host was rolled
/// back.
async fn is_one_history(
    ctx: &CallContext<'_>,
    source: &BackupHistory<'_>,
    target: &BackupHistory<'_>,
    new: Option<NewBackup<'_>>,
) -> bool {
    if let Some(own) = source.log
        && let Some(other) = target.log
        && own.has_forked_from(ctx, other).await
    {
        return false;
    }

    let has_gone_back = source.is_ahead_of(target) || target.is_ahead_of(source);
    if let Some(NewBackup { backup, content, live }) = new {
        let is_continued = match match_history(ctx, target, live, content, backup.metadata.revision).await {
            // The cluster itself tells more than the clocks of two hosts.
            TipMatch::Verified => true,
            TipMatch::Unknown => !has_gone_back,
            TipMatch::Differs => false,
        };
        return is_continued && !target.is_bumped_to(backup.metadata.to_point());
    }

    !has_gone_back && do_backups_agree(ctx, source, target).await
}

/// Decides without a running cluster whether two histories are one, by the newest backup of each.
async fn do_backups_agree(ctx: &CallContext<'_>, source: &BackupHistory<'_>, target: &BackupHistory<'_>) -> bool {
    let is_shared = source.has_common_past(target);
    let mut both = [source, target];
    both.sort_by_key(|history| history.backups.first().map(|backup| backup.metadata.time));
    let [earlier, later] = both;
    let Some(old) = earlier.backups.first() else { return is_shared };
    let Some(newest) = later.backups.first() else { return is_shared };
    if later.backups.iter().any(|backup| backup.metadata.time == old.metadata.time) && is_shared {
        return true;
    }

    // A comparison of snapshots says nothing about the events that a change log has after the last one.
    let has_unchecked_end = earlier.list_longer_chains(later).any(|chain| chain.revision > old.metadata.revision)
        && earlier.last_time() < Some(later.first_time());
    if !is_shared && has_unchecked_end {
        return false;
    }
    if earlier.is_bumped_to(newest.metadata.to_point()) {
        return false;
    }

    let comparison = compare_with_backup(ctx, &newest.path, old).await.unwrap_or_else(|_| {
        // Without the private key, only the metadata can be compared.
        let is_contradicted = match (&old.metadata.history, &newest.metadata.history) {
            (Some(old), Some(new)) => old.is_contradicted_by(new),
            _ => false,
        };
        if is_contradicted || later.has_skipped(earlier) { Some(HistoryMatch::Differs) } else { None }
    });
    if is_shared && comparison != Some(HistoryMatch::Differs) {
        return true;
    }
    is_same_history(comparison, &later.origin(), &earlier.origin())
}
