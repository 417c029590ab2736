//! What the state directory knows about the rebuilds of a cluster. A new cluster does not know the members that it has left out, and
//! their disks do not show that it exists. The record belongs to the cluster, so it outlasts failed attempts and other changes.

use std::collections::BTreeMap;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::id::{ClusterId, Revision};
use serde::{Deserialize, Serialize};

use super::data_copy::DataCopy;
use super::evidence::{ClusterEvidence, MemberEvidence};
use super::gather::{RAISED_REVISION, UNKNOWN_CLUSTER};
use crate::local_history::line_file::LineFile;
use crate::revision_samples::{has_run, record_cluster_start};
use crate::view::ClusterView;

/// The peer URLs of members that were declared lost, by name.
pub type LostMembers = BTreeMap<String, Vec<String>>;

/// A cluster that takes the place of another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    pub cluster: ClusterId,
    pub members: Vec<String>,
    /// Its first revision, if that was raised above those of the old cluster.
    pub revision: Option<Revision>,
    /// True if it is the older cluster, and a recovery has only begun to go back to it.
    pub is_unfinished_return: bool,
}

impl Successor {
    /// Returns true if a copy with the old cluster ID may be from after this cluster. A restore with etcdutl brings that ID back.
    pub fn precedes(&self, copy: &DataCopy) -> bool {
        self.revision.zip(copy.database.as_ref().ok()).is_some_and(|(first, database)| database.revision >= first)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct RebuildRecord {
    form: u32,
    /// Set if a rebuild or a restore has created the cluster.
    first_revision: Option<Revision>,
    /// Set until a recovery has reported that rebuild.
    lost: Option<LostMembers>,
    successors: Vec<Successor>,
    /// Each `--source` that a rebuild on the way to this cluster has left out, with the cluster that its disk had.
    #[serde(default)]
    outside_sources: BTreeMap<String, Option<ClusterId>>,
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

/// Gives a successor to some clusters, and to all that have replaced them.
fn add_successor(dirs: &CallerDirs, mut old: Vec<ClusterId>, new: &Successor) -> Result<()> {
    let mut done = vec![UNKNOWN_CLUSTER, new.cluster];
    while let Some(cluster) = old.pop() {
        if !done.contains(&cluster) {
            done.push(cluster);
            update_record(dirs, cluster, |record| {
                record.successors.retain(|it| it.cluster != new.cluster);
                old.extend(record.successors.iter().map(|it| it.cluster));
                // A snapshot from before this cluster was raised to the same revisions.
                let least = record.first_revision.map_or(0, |first| first.0.saturating_add(RAISED_REVISION / 2));
                record.successors.push(Successor { revision: new.revision.filter(|it| it.0 > least), ..new.clone() });
            })?;
        }
    }
    Ok(())
}

/// Records a rebuilt or restored cluster, before any host has its data.
pub fn record_new_cluster(dirs: &CallerDirs, new: &Successor, first: Revision, replaced: &[ClusterId]) -> Result<()> {
    update_record(dirs, new.cluster, |record| (record.first_revision, record.successors) = (Some(first), Vec::new()))?;
    add_successor(dirs, replaced.to_vec(), new)
}

/// Records whom a rebuild leaves out, or with none, that a recovery has reported it.
pub fn record_lost(dirs: &CallerDirs, cluster: ClusterId, lost: Option<LostMembers>) -> Result<()> {
    lost.is_none().then(|| record_cluster_start(dirs, cluster)).transpose()?;
    update_record(dirs, cluster, |record| record.lost = lost)
}

/// Records the sources that a new cluster leaves out, and those of the cluster that it continues.
pub fn record_outside_sources(
    dirs: &CallerDirs,
    (old, new): (ClusterId, ClusterId),
    source: Option<&MemberEvidence>,
) -> Result<()> {
    let mut sources = read_record(dirs, old).outside_sources;
    sources.extend(source.map(|it| (it.name.clone(), it.owner.map(|owner| owner.cluster))));
    if sources.is_empty() { Ok(()) } else { update_record(dirs, new, |record| record.outside_sources = sources) }
}

/// Finds a cluster that was built from the data that a host outside it still has, and that may have received writes since.
pub fn find_built_from(dirs: &CallerDirs, evidence: &ClusterEvidence, source: &str) -> Option<ClusterId> {
    let on_disk = evidence.members.get(evidence.find(source)?)?.owner.map(|owner| owner.cluster);
    let has_run = |it: &&MemberEvidence| {
        it.is_serving || it.copy().is_some_and(|copy| copy.database.is_ok() && !copy.is_newly_restored())
    };
    let mut clusters = evidence.members.iter().filter(has_run).filter_map(|it| Some(it.owner?.cluster));
    clusters.find(|id| read_record(dirs, *id).outside_sources.get(source) == Some(&on_disk))
}

/// Records that a recovery goes back to a cluster that had been replaced. Until that `is_finished`, either side may receive writes, so each
/// counts as replaced by the other.
pub fn record_return(dirs: &CallerDirs, view: &ClusterView, is_finished: bool) -> Result<()> {
    let (cluster, members) = (view.cluster_id, view.members.iter().map(|it| it.member.name.clone()).collect());
    record_cluster_start(dirs, cluster)?;
    let given_up = read_record(dirs, cluster).successors.iter().map(|it| it.cluster).collect();
    add_successor(dirs, given_up, &Successor { cluster, members, revision: None, is_unfinished_return: !is_finished })?;
    update_record(dirs, cluster, |record| record.successors.retain(|_| !is_finished))
}

pub fn is_rebuilt(dirs: &CallerDirs, cluster: ClusterId) -> bool {
    read_record(dirs, cluster).first_revision.is_some()
}

/// Returns the revision that a cluster was created with, unless restores with one token have given its ID to different data.
pub(crate) fn find_revision_at_creation(dirs: &CallerDirs, cluster: ClusterId) -> Option<Revision> {
    let all =
        record_file(dirs, cluster).read_lines(|line| serde_json::from_str::<RebuildRecord>(line).ok()?.first_revision);
    all.first().copied().filter(|first| all.iter().all(|it| it == first))
}

/// Returns the lost members of a cluster whose rebuild is unfinished, except those whose name or address a member has by now.
pub fn find_unfinished_rebuild(dirs: &CallerDirs, view: &ClusterView) -> Option<LostMembers> {
    let mut lost = read_record(dirs, view.cluster_id).lost?;
    let members = || view.members.iter().map(|it| &it.member);
    lost.retain(|name, urls| {
        !members().any(|it| it.name == *name || it.peer_urls.iter().any(|url| urls.contains(url)))
    });
    Some(lost)
}

/// Returns the newest cluster that has replaced one, directly or not, and whether it has run. Those that have run come first.
pub fn find_successor(dirs: &CallerDirs, cluster: ClusterId) -> Option<(Successor, bool)> {
    let find_next = |old| {
        let successors = read_record(dirs, old).successors.into_iter();
        successors.map(|it| (it.clone(), has_run(dirs, it.cluster))).max_by_key(|(_, has_run)| *has_run)
    };
    let (mut found, mut seen) = (find_next(cluster)?, vec![cluster]);
    while let Some((next, true)) =
        find_next(found.0.cluster).filter(|(next, _)| !seen.contains(&next.cluster) && !next.is_unfinished_return)
    {
        seen.push(found.0.cluster);
        found = (Successor { revision: found.0.revision, ..next }, true);
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record that cannot be read counts as missing, and an unknown field is ignored. Neither causes an error.
    #[test]
    fn records_of_c63ae7b_are_read_whole() {
        let parents = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
        let stored = parents.map(|it| it.join("tests/stored/c63ae7b")).find(|it| it.is_dir()).unwrap();
        let mut dirs = CallerDirs::from_env("/".into(), |_| None);
        for (name, cluster) in [
            ("recovery", "9092b93d34737771"),
            ("recovery", "b1df6761101ff0d1"),
            ("recovery", "5b84f93eb28ffe8f"),
            ("recovery", "8663e0aa469ef3a0"),
            ("outside-source", "6d79f00dda15d287"),
            ("outside-source", "3cb1a88d212c059a"),
        ] {
            dirs.state = stored.join(name).join("state");
            let cluster: ClusterId = cluster.parse().unwrap();
            let text = std::fs::read_to_string(record_file(&dirs, cluster).path).unwrap();
            let last: serde_json::Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
            let read = serde_json::to_value(read_record(&dirs, cluster)).unwrap();
            for (field, value) in last.as_object().unwrap() {
                assert_eq!(read.get(field), Some(value), "{field} of {cluster}");
            }
        }
    }

    #[test]
    fn revision_tells_two_clusters_apart_only_if_it_was_raised_further() {
        let home = tempfile::tempdir().unwrap();
        let dirs = &CallerDirs::from_env(home.path().to_owned(), |_| None);
        for (old, new, first) in [(1, 2, 1_000_000_005), (2, 3, 1_000_000_007), (3, 4, 2_000_000_009)] {
            let (cluster, first) = (ClusterId(new), Revision(first));
            let new = Successor { cluster, members: Vec::new(), revision: Some(first), is_unfinished_return: false };
            record_new_cluster(dirs, &new, first, &[ClusterId(old)]).unwrap();
        }
        let is_known = |id| find_successor(dirs, ClusterId(id)).unwrap().0.revision.is_some();
        assert_eq!([1, 2, 3].map(is_known), [true, false, true]);
    }

    #[test]
    fn way_back_gives_up_all_later_clusters_and_counts_once_it_is_finished() {
        let home = tempfile::tempdir().unwrap();
        let dirs = &CallerDirs::from_env(home.path().to_owned(), |_| None);
        for (old, new) in [(1, 2), (2, 3)] {
            let new =
                Successor { cluster: ClusterId(new), members: Vec::new(), revision: None, is_unfinished_return: false };
            record_new_cluster(dirs, &new, Revision(1), &[ClusterId(old)]).unwrap();
            record_cluster_start(dirs, new.cluster).unwrap();
        }
        let list = || [1, 2, 3].map(|id| find_successor(dirs, ClusterId(id)).map(|(it, _)| it.cluster.0));
        assert_eq!(list(), [Some(3), Some(3), None]);
        let first = ClusterView::without_members(ClusterId(1));
        record_return(dirs, &first, false).unwrap();
        assert!(list().iter().all(Option::is_some));
        record_return(dirs, &first, true).unwrap();
        assert_eq!(list(), [None, Some(1), Some(1)]);
    }
}
