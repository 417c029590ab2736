//! Finds the history that a copy has in its target. A history ID is unique only within one location: a location that was emptied gives
//! the same ID to whichever cluster writes there next, and two locations may have different IDs for one history.

use super::catalog::{BackupCatalog, BackupHistory};
use super::identity::{
    BackupLineage, ClusterOrigin, HistoryId, LiveHistory, compare_with_backup, find_restore_sources, is_same_history,
    match_log,
};
use super::log::ChangeLog;
use super::log::recent::{MAX_RECENT_REVISIONS, TipMatch};
use super::metadata::{BackupFile, BackupMetadata};
use super::prelude::*;
use crate::format::history_digest::HistoryMatch;

/// For each history of a source, its ID in the target, and the histories there that it was restored from.
#[derive(Default)]
pub(crate) struct HistoryMap(BTreeMap<HistoryId, (HistoryId, Vec<HistoryId>)>);

/// A backup that was just saved.
#[derive(Clone, Copy)]
pub(crate) struct NewBackup<'b> {
    pub(crate) backup: &'b BackupFile,
    /// The unencrypted snapshot.
    pub(crate) content: &'b Path,
    pub(crate) live: &'b dyn LiveHistory,
}

impl HistoryMap {
    /// Matches the histories of two locations. With a new backup, only the data of its history are compared.
    pub(crate) async fn build(
        ctx: &CallContext<'_>,
        (from, to): (&BackupCatalog, &BackupCatalog),
        new: Option<NewBackup<'_>>,
    ) -> Self {
        let (mut map, mut sources, mut targets) = (HistoryMap::default(), from.list_histories(), to.list_histories());
        let mut taken: BTreeSet<_> = targets.iter().chain(&sources).map(|history| history.id).collect();
        let rules: [fn(&BackupHistory<'_>, &BackupHistory<'_>) -> bool; 2] = [
            |source, target| source.id == target.id && (source.is_legacy() || source.shares_backup(target)),
            |source, target| source.find_origin().is_same(&target.find_origin()) && source.shares_backup(target),
        ];
        for is_match in rules {
            sources.retain(|source| {
                let found = targets.iter().position(|target| is_match(source, target));
                found.map(|at| map.join(source, &targets.remove(at))).is_none()
            });
        }
        sources.sort_by_key(|source| std::cmp::Reverse(source.find_last_time()));
        for source in &sources {
            let is_compared = new.is_none_or(|new| new.backup.history_id() == source.id);
            let newest = source.backups.first().filter(|_| is_compared);
            let mut found = None;
            for (at, target) in targets.iter().enumerate().filter(|_| is_compared) {
                if found.is_none() && is_one_history(ctx, [source, target], new).await {
                    found = Some(at);
                }
            }
            if let Some(at) = found {
                map.join(source, &targets.remove(at));
                continue;
            }
            let mut id = source.id;
            if to.list_histories().iter().any(|target| target.id == id) {
                while !taken.insert(id) {
                    id = HistoryId::derive(&format!("{id} {}", source.find_first_time().0));
                }
            }
            let mut restored_from = Vec::new();
            if let Some(backup) = newest {
                let ended: Vec<_> = targets.iter().filter(|target| target.has_ended_before(source)).collect();
                let (cluster, state) = ((source.cluster_id, &source.find_origin()), backup.metadata.to_point());
                restored_from = find_restore_sources(ctx, &ended, cluster, (find_content(backup, new), state)).await;
            }
            map.0.insert(source.id, (id, restored_from));
        }
        map
    }

    fn join(&mut self, source: &BackupHistory<'_>, target: &BackupHistory<'_>) {
        self.0.insert(source.id, (target.id, target.list_restore_sources()));
    }

    pub(crate) fn get(&self, id: HistoryId) -> HistoryId {
        self.0.get(&id).map_or(id, |(id, _)| *id)
    }

    /// Gives a backup of the source the history that it has in the target.
    pub(crate) fn apply_to_backup(&self, metadata: &mut BackupMetadata) {
        let (history_id, since) = (HistoryId(metadata.cluster_id), metadata.timestamp());
        if metadata.lineage.is_none() && self.get(history_id) != history_id {
            let origin = ClusterOrigin::default();
            metadata.lineage = Some(BackupLineage { history_id, since, restored_from: Vec::new(), origin });
        }
        let Some(lineage) = &mut metadata.lineage else { return };
        let known = self.0.get(&lineage.history_id).into_iter().flat_map(|(_, sources)| sources).copied();
        let sources: BTreeSet<_> = lineage.restored_from.iter().map(|id| self.get(*id)).chain(known).collect();
        (lineage.history_id, lineage.restored_from) = (self.get(lineage.history_id), sources.into_iter().collect());
    }

    /// Gives all backups and change logs of the source the histories that they have in the target.
    pub(crate) fn apply_to(&self, mut catalog: BackupCatalog) -> BackupCatalog {
        catalog.snapshots.backups.iter_mut().for_each(|backup| self.apply_to_backup(&mut backup.metadata));
        catalog.logs.logs.iter_mut().for_each(|log| log.manifest.history_id = self.get(log.manifest.history_id));
        catalog
    }
}

impl BackupHistory<'_> {
    /// Returns true if it may have backups of earlier versions, which always belong to the history with the ID of their cluster.
    fn is_legacy(&self) -> bool {
        self.id.0 == self.cluster_id
    }

    /// Returns true if the other history had a lower revision after this one had reached a higher one.
    fn is_ahead_of(&self, other: &BackupHistory<'_>) -> bool {
        let chains = self.log.iter().flat_map(|log| &log.manifest.chains).map(|chain| (chain.time, chain.revision));
        let mut reached = self.backups.iter().map(|backup| backup.metadata.to_point()).chain(chains);
        reached.any(|(time, revision)| {
            let mut later = other.backups.iter().map(|backup| &backup.metadata);
            later.any(|it| it.revision < revision && time < it.started.unwrap_or(it.timestamp()))
        })
    }

    /// Returns true if the two have a backup in common, began with the same one, or have the same base snapshot in their change logs.
    fn shares_backup(&self, other: &BackupHistory<'_>) -> bool {
        let list_times = |history: &BackupHistory<'_>| -> BTreeSet<UtcTimestamp> {
            let metadata = history.backups.iter().map(|backup| &backup.metadata);
            let chains = history.log.iter().flat_map(|log| &log.manifest.chains);
            let bases = chains.flat_map(|chain| &chain.bases).map(|base| base.time);
            let backups =
                metadata.flat_map(|it| it.lineage.iter().map(|lineage| lineage.since).chain([it.timestamp()]));
            backups.chain(bases).collect()
        };
        self.cluster_id == other.cluster_id && !list_times(self).is_disjoint(&list_times(other))
    }
}

fn find_content<'b>(backup: &'b BackupFile, new: Option<NewBackup<'b>>) -> &'b Path {
    new.filter(|new| new.backup.path == backup.path).map_or(&backup.path, |new| new.content)
}

/// Returns true if the later of two histories without a common backup continues the other.
async fn is_one_history(ctx: &CallContext<'_>, mut both: [&BackupHistory<'_>; 2], new: Option<NewBackup<'_>>) -> bool {
    both.sort_by_key(|history| history.backups.first().map(|backup| backup.metadata.time));
    let [earlier, later] = both;
    let Some((old, newest)) = earlier.backups.first().zip(later.backups.first()) else { return false };
    if earlier.cluster_id != later.cluster_id
        || earlier.is_ahead_of(later)
        || later.is_ahead_of(earlier)
        || earlier.is_bumped_to(newest.metadata.to_point())
    {
        return false;
    }
    // The cluster may have been restored from the last snapshot of a log, and have made other writes since.
    let has_more = |log: &&ChangeLog| log.manifest.chains.iter().any(|chain| chain.revision > old.metadata.revision);
    if let Some(log) = earlier.log.filter(has_more) {
        let is_continued = match new {
            Some(new) => !matches!(match_log(new.live, log, MAX_RECENT_REVISIONS).await, Ok((TipMatch::Differs, _))),
            None => earlier.find_last_time() >= Some(later.find_first_time()),
        };
        if !is_continued {
            return false;
        }
    }
    let comparison = compare_with_backup(ctx, find_content(newest, new), old).await.unwrap_or_else(|_| {
        // Without the private key, only the two digests can be compared.
        let mut digests = old.metadata.history.iter().zip(&newest.metadata.history);
        digests.any(|(old, new)| old.is_contradicted_by(new)).then_some(HistoryMatch::Differs)
    });
    is_same_history(comparison, &later.find_origin(), &earlier.find_origin())
}
