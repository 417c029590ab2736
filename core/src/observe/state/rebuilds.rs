//! What the state directory knows about the rebuilds of a cluster. A new cluster does not know the members that it has left out, and
//! their disks do not show that it exists. The record belongs to the cluster, so it outlasts failed attempts and other changes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::data_copy::DataCopy;
use super::gather::{RAISED_REVISION, UNKNOWN_CLUSTER};
use crate::caller_dirs::CallerDirs;
use crate::error::{Error, Result};
use crate::id::{ClusterId, Revision};
use crate::line_file::LineFile;
use crate::observe::revision_samples::{has_run, record_cluster_start};
use crate::observe::view::ClusterView;

/// The peer URLs of members that were declared lost, by name.
pub(crate) type LostMembers = BTreeMap<String, Vec<String>>;

/// A cluster that takes the place of another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Successor {
    pub(crate) cluster: ClusterId,
    pub(crate) members: Vec<String>,
    /// Its first revision; none if it is an older cluster that the operator has gone back to.
    pub(crate) revision: Option<Revision>,
}

impl Successor {
    /// Returns true if a copy with the old cluster ID is not from before this cluster. A restore with etcdutl brings that ID back.
    pub(crate) fn precedes(&self, copy: &DataCopy) -> bool {
        let first = self.revision.filter(|first| first.0 > RAISED_REVISION);
        first.zip(copy.database.as_ref().ok()).is_some_and(|(first, database)| database.revision >= first)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct RebuildRecord {
    form: u32,
    /// True if a rebuild or a restore has created the cluster.
    is_rebuilt: bool,
    /// Set until a recovery has reported that rebuild.
    lost: Option<LostMembers>,
    successors: Vec<Successor>,
}

fn record_file(dirs: &CallerDirs, cluster: ClusterId) -> LineFile {
    LineFile::new(dirs, &format!("{cluster}.rebuild.jsonl"))
}

fn read_record(dirs: &CallerDirs, cluster: ClusterId) -> RebuildRecord {
    record_file(dirs, cluster).read_lines(|line| serde_json::from_str(line).ok()).pop().unwrap_or_default()
}

fn update_record(dirs: &CallerDirs, cluster: ClusterId, change: impl FnOnce(&mut RebuildRecord)) -> Result<()> {
    let mut record = RebuildRecord { form: 1, ..read_record(dirs, cluster) };
    change(&mut record);
    record_file(dirs, cluster).append_durably(&[&serde_json::to_string(&record).map_err(Error::internal)?])
}

fn add_successor(dirs: &CallerDirs, mut old: impl Iterator<Item = ClusterId>, new: &Successor) -> Result<()> {
    old.try_for_each(|old| update_record(dirs, old, |record| record.successors.push(new.clone())))
}

/// Records a rebuilt or restored cluster, before any host has its data.
pub(crate) fn record_new_cluster(dirs: &CallerDirs, new: &Successor, replaced: &[ClusterId]) -> Result<()> {
    update_record(dirs, new.cluster, |record| (record.is_rebuilt, record.successors) = (true, Vec::new()))?;
    add_successor(dirs, replaced.iter().copied().filter(|id| ![UNKNOWN_CLUSTER, new.cluster].contains(id)), new)
}

/// Records whom a rebuild leaves out, or with none, that a recovery has reported it.
pub(crate) fn record_lost(dirs: &CallerDirs, cluster: ClusterId, lost: Option<LostMembers>) -> Result<()> {
    lost.is_none().then(|| record_cluster_start(dirs, cluster)).transpose()?;
    update_record(dirs, cluster, |record| record.lost = lost)
}

/// Records that a recovery goes on with a cluster that had been replaced. It now replaces its successors.
pub(crate) fn record_return(dirs: &CallerDirs, view: &ClusterView) -> Result<()> {
    let (cluster, members) = (view.cluster_id, view.members.iter().map(|it| it.member.name.clone()).collect());
    record_cluster_start(dirs, cluster)?;
    let given_up = read_record(dirs, cluster).successors.into_iter().map(|it| it.cluster);
    add_successor(dirs, given_up, &Successor { cluster, members, revision: None })?;
    update_record(dirs, cluster, |record| record.successors.clear())
}

pub(super) fn is_rebuilt(dirs: &CallerDirs, cluster: ClusterId) -> bool {
    read_record(dirs, cluster).is_rebuilt
}

/// Returns the lost members of a cluster whose rebuild is unfinished, except those whose name or address a member has by now.
pub(crate) fn find_unfinished_rebuild(dirs: &CallerDirs, view: &ClusterView) -> Option<LostMembers> {
    let mut lost = read_record(dirs, view.cluster_id).lost?;
    let members = || view.members.iter().map(|it| &it.member);
    lost.retain(|name, urls| {
        !members().any(|it| it.name == *name || it.peer_urls.iter().any(|url| urls.contains(url)))
    });
    Some(lost)
}

/// Returns the last successor of a cluster that has run, or else the last one, and whether it has run.
pub(crate) fn find_successor(dirs: &CallerDirs, cluster: ClusterId) -> Option<(Successor, bool)> {
    let successors = read_record(dirs, cluster).successors.into_iter();
    successors.map(|it| (it.clone(), has_run(dirs, it.cluster))).max_by_key(|(_, has_run)| *has_run)
}
