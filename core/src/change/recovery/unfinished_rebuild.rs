//! The record of a rebuild whose result no recovery has reported yet. A new cluster does not know the members that it has left out, and
//! they may still serve the old one. The record belongs to the cluster, so it outlasts failed attempts and other changes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::caller_dirs::CallerDirs;
use crate::error::{Error, Result};
use crate::id::ClusterId;
use crate::line_file::LineFile;
use crate::observe::revision_samples::record_cluster_start;
use crate::observe::view::ClusterView;

/// The peer URLs of members that were declared lost, by name.
pub(crate) type LostMembers = BTreeMap<String, Vec<String>>;

#[derive(Serialize, Deserialize)]
struct RebuildRecord {
    form: u32,
    lost: LostMembers,
}

fn record_file(dirs: &CallerDirs, cluster: ClusterId) -> LineFile {
    LineFile::new(dirs, &format!("{cluster}.rebuild.jsonl"))
}

/// Records a new cluster, before any host has its data.
pub(crate) fn record_rebuild(dirs: &CallerDirs, cluster: ClusterId, lost: LostMembers) -> Result<()> {
    let line = serde_json::to_string(&RebuildRecord { form: 1, lost }).map_err(Error::internal)?;
    record_file(dirs, cluster).append_durably(&[&line])
}

/// Returns the lost members of a cluster whose rebuild is unfinished, except those whose name or address a member has by now.
pub(crate) fn find_unfinished_rebuild(dirs: &CallerDirs, view: &ClusterView) -> Option<LostMembers> {
    let records = record_file(dirs, view.cluster_id).read_lines(|line| serde_json::from_str(line).ok());
    let RebuildRecord { mut lost, .. } = records.into_iter().next_back()?;
    let members = || view.members.iter().map(|it| &it.member);
    lost.retain(|name, urls| {
        !members().any(|it| it.name == *name || it.peer_urls.iter().any(|url| urls.contains(url)))
    });
    Some(lost)
}

/// Replaces the record with one that the cluster has run. If that fails, the next recovery reports the rebuild once more.
pub(crate) fn finish_rebuild(dirs: &CallerDirs, cluster: ClusterId) {
    if record_cluster_start(dirs, cluster).is_ok() {
        let _ = std::fs::remove_file(record_file(dirs, cluster).path);
    }
}
