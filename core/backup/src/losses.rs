//! The histories whose data a cluster may have lost. `doctor`, `backup run` and `backup list` take their advice from
//! here.
//!
//! Members that lose their disks after a restore bootstrap with their original settings, or find their old data
//! directories. So a lost history can have another cluster ID than the running one, and can have begun after it. A
//! later backup never accepts a loss.

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_observe::state::lineage::{MIN_REVISION_BUMP, is_revision_raised};

use super::prelude::*;
use crate::catalog::{BackupCatalog, BackupHistory, list_recorded_sources};
use crate::identity::{ClusterOrigin, HistoryId};
use crate::metadata::BackupFile;

impl BackupHistory<'_> {
    fn is_restored(&self) -> bool {
        let has_raised_revision = self.backups.iter().any(|BackupFile { metadata, .. }| {
            metadata.raft_index.is_some_and(|index| is_revision_raised(metadata.revision, index))
        });
        !self.list_restore_sources().is_empty() || has_raised_revision
    }
}

impl BackupCatalog {
    /// Lists the histories that can be restored and were not superseded, each with its last revision.
    fn list_candidates(&self, dirs: &CallerDirs) -> Vec<(BackupHistory<'_>, Revision)> {
        let superseded = self.list_superseded(dirs);
        let histories = self.list_histories().into_iter().filter(|history| !superseded.contains(&history.id));
        histories.filter_map(|history| self.find_newest_of(history.id).map(|end| (history, end.revision))).collect()
    }

    /// Lists the histories that ran at the URLs of a running cluster, and are ahead of it. The cluster needs no backup
    /// of its own.
    pub(crate) fn list_histories_ahead(
        &self,
        dirs: &CallerDirs,
        cluster_id: ClusterId,
        origin: &ClusterOrigin,
        revision: Revision,
    ) -> Vec<HistoryId> {
        let all = self.list_histories();
        let sources = list_recorded_sources(dirs, &all.iter().collect::<Vec<_>>(), cluster_id, origin, revision);

        let mut ahead = Vec::new();
        for (old, end) in self.list_candidates(dirs) {
            if end <= revision || !old.origin().is_known_same(origin) || sources.contains(&old.id) {
                continue;
            }

            // Otherwise a cluster with another ID may run at the same addresses in another network.
            let mut of_cluster = all.iter().filter(|own| own.cluster_id == cluster_id);
            let has_ended = of_cluster.all(|own| old.id != own.id && old.has_ended_before(own));
            if has_ended || old.is_restored() {
                ahead.push(old.id);
            }
        }
        ahead
    }

    /// Lists the histories in whose place one runs, although no restore has replaced them.
    pub(crate) fn list_earlier_histories(&self, dirs: &CallerDirs, id: HistoryId) -> Vec<BackupHistory<'_>> {
        let Some(own) = self.list_histories().into_iter().find(|history| history.id == id) else { return Vec::new() };
        let origin = own.origin();
        let replaced = self.list_replaced_by(dirs, id);
        let revision = own.backups.first().map_or(0, |newest| newest.metadata.revision.0);

        let mut earlier = Vec::new();
        for (old, end) in self.list_candidates(dirs) {
            if old.id == id || replaced.contains_key(&old.id) {
                continue;
            }

            let is_in_place = old.origin().is_known_same(&origin);
            let is_same_cluster = if old.cluster_id == own.cluster_id {
                old.origin().is_same(&origin)
            } else {
                // A revision bump shows a restore whose source was not found.
                let is_restore = revision - end.0 >= MIN_REVISION_BUMP && own.is_restored();
                let had_writes = end.0 > 1;
                is_in_place && had_writes && !is_restore
            };
            let is_lost_restore = is_in_place && old.is_restored() && old.last_time() < own.last_time();
            let has_ended = old.has_ended_before(&own) || old.first_time() == own.first_time() || is_lost_restore;
            if is_same_cluster && has_ended {
                earlier.push(old);
            }
        }
        earlier
    }

    /// Returns a warning if the newest valid one of a cluster's backups has a lower revision than one that was complete
    /// before it began. The backups must be sorted, the newest first.
    pub fn describe_lost_revisions<'b>(
        &self,
        dirs: &CallerDirs,
        mut backups: impl Iterator<Item = &'b BackupFile>,
    ) -> Option<String> {
        let superseded = self.list_superseded(dirs);
        let newest = backups.find(|backup| backup.metadata.verified)?;
        if superseded.contains(&newest.history_id()) {
            return None;
        }

        let lost: Vec<_> = self.list_earlier_histories(dirs, newest.history_id()).iter().map(|old| old.id).collect();
        let is_earlier = |old: &&BackupFile| {
            let is_related = old.is_related_to(newest) && !superseded.contains(&old.history_id());
            old.metadata.verified
                && old.metadata.precedes(&newest.metadata)
                && (is_related || lost.contains(&old.history_id()))
        };
        let highest = self.snapshots.backups.iter().filter(is_earlier).max_by_key(|old| old.metadata.revision)?;
        if highest.metadata.revision <= newest.metadata.revision {
            return None;
        }

        Some(format!(
            "{} has revision {}, but the newest valid backup has only {}: the cluster has lost data, or one of the two is from a \
             member that lagged or had lost writes. The older backup is kept at least until a newer one exceeds its revision. If the cluster lacks \
             data, `doctor` names the newest state to restore; if it went back on purpose, run `backup accept {}`",
            highest.path.display(),
            highest.metadata.revision,
            newest.metadata.revision,
            self.location.to_argument()
        ))
    }
}
