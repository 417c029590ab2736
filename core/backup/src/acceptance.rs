//! Histories that the operator has given up, because the cluster went back on purpose. An empty file in the location
//! says so to all hosts. It ends the reports of a loss, and never causes a deletion.

use etcdsh_base::file::NewFile;
use etcdsh_observe::ClusterView;
use etcdsh_observe::snapshot::save_from_member;

use super::prelude::*;
use crate::catalog::{BackupCatalog, BackupHistory};
use crate::history_map::HistoryMap;
use crate::identity::{ClusterOrigin, EventReader, HistoryFinder, HistoryId, LiveCluster};
use crate::metadata::BackupMetadata;
use crate::target::{BackupTargetError, CheckedSnapshot};
use crate::work_file::create_work_file;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcceptanceMarker {
    pub history: HistoryId,
    /// A history that goes on after this time counts again.
    time: UtcTimestamp,
}

impl AcceptanceMarker {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (history, time) = name.strip_suffix(".accepted")?.split_once('-')?;
        Some(AcceptanceMarker { history: HistoryId(history.parse().ok()?), time: UtcTimestamp(time.parse().ok()?) })
    }

    pub(crate) fn to_name(self) -> String {
        format!("{}-{}.accepted", self.history, self.time.0)
    }
}

impl BackupHistory<'_> {
    /// Returns true if it ran where a cluster runs.
    pub(crate) fn ran_at(&self, cluster_id: ClusterId, origin: &ClusterOrigin) -> bool {
        if self.cluster_id == cluster_id { self.origin().is_same(origin) } else { self.origin().is_known_same(origin) }
    }
}

impl BackupCatalog {
    pub(crate) fn list_given_up(&self) -> BTreeSet<HistoryId> {
        let is_marked = |history: &&BackupHistory<'_>| {
            let mut markers = self.snapshots.accepted.iter();
            markers.any(|marker| marker.history == history.id && history.last_time() <= Some(marker.time))
        };
        self.list_histories().iter().filter(is_marked).map(|history| history.id).collect()
    }
}

/// Finds the histories of a cluster that it does not continue. Only its data tell that, so this reads a snapshot.
///
/// # Errors
/// No member sends a valid snapshot.
pub async fn plan_acceptance(
    ctx: &CallContext<'_>,
    catalog: &BackupCatalog,
    view: &ClusterView,
    reader: EventReader,
) -> Result<Vec<AcceptanceMarker>> {
    let planned = BackupMetadata::for_planned_backup(view.cluster_id, chrono::Utc::now());
    let now = planned.timestamp();

    let (work, file) = create_work_file(ctx, false)?;
    let (saved, written) =
        save_from_member(ctx, view, NewFile::for_unnamed(&file, &ctx.caller_dirs().state)?, None).await?;

    let live = LiveCluster::new(ctx.require_cluster()?, view, reader);
    let finder = HistoryFinder { catalog, live: &live, recorded: None };
    let planned = BackupMetadata { member: saved.member.clone(), ..planned };
    let snapshot = CheckedSnapshot::check(ctx, work.data_path(), Some(written), planned, &finder).await?;
    let own = snapshot.metadata.lineage.ok_or(BackupTargetError::SnapshotCorrupt { member: saved.member })?;

    let given_up = catalog.list_given_up();
    let mut markers = Vec::new();
    for history in catalog.list_histories() {
        if history.id != own.history_id
            && history.ran_at(view.cluster_id, &own.origin)
            && !given_up.contains(&history.id)
        {
            let time = history.last_time().map_or(now, |last| last.max(now));
            markers.push(AcceptanceMarker { history: history.id, time });
        }
    }
    Ok(markers)
}

/// Lists the markers that a copy lacks, with the IDs that the histories have there.
pub fn list_missing_markers(from: &BackupCatalog, to: &BackupCatalog, histories: &HistoryMap) -> Vec<AcceptanceMarker> {
    let given_up = from.list_given_up();
    let valid = from.snapshots.accepted.iter().filter(|marker| given_up.contains(&marker.history));
    let renamed = valid.map(|marker| AcceptanceMarker { history: histories.get(marker.history), ..*marker });
    renamed.filter(|marker| !to.snapshots.accepted.contains(marker)).collect()
}

impl BackupRepository {
    /// Gives up histories.
    ///
    /// # Errors
    /// The location cannot be written.
    pub async fn write_markers(&self, markers: &[AcceptanceMarker]) -> Result<()> {
        for marker in markers {
            self.files.create(&marker.to_name(), Vec::new()).await?;
        }
        Ok(())
    }
}
