//! What the state directory knows about the rebuilds of a cluster. A new cluster does not know the members that it has
//! left out, and their disks do not show that it exists. The record belongs to the cluster, so it outlasts failed
//! attempts and other changes.

use std::io;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::id::{ClusterId, Revision, UNKNOWN_CLUSTER};
use etcdsh_base::text_file::read_text_up_to;
use etcdsh_base::units::UtcTimestamp;

use super::evidence::MemberEvidence;
use super::lineage::{ClusterLineage, DEFAULT_REVISION_BUMP, LostMembers, RebuildRecord, Successor};
use crate::local_history::line_file::LineFile;
use crate::revision_samples::{descendants, has_run, record_cluster_start};
use crate::view::ClusterView;

const RECORD_FORMAT: u32 = 1;
const MAX_FILE_MEBIBYTES: u64 = 16;

fn record_file(dirs: &CallerDirs, cluster: ClusterId) -> LineFile {
    LineFile::new(dirs, &format!("{cluster}.rebuild.jsonl"))
}

/// Reads all versions of a record, the current one last.
fn read_versions(dirs: &CallerDirs, cluster: ClusterId) -> io::Result<Vec<RebuildRecord>> {
    let file = record_file(dirs, cluster);
    let text = match read_text_up_to(&file.path, MAX_FILE_MEBIBYTES) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        text => text?,
    };

    let mut versions = Vec::new();
    let mut last = Ok(());
    let is_relevant = file.build_filter();
    for line in text.split_inclusive('\n').filter(|line| !line.trim().is_empty() && is_relevant(line)) {
        match serde_json::from_str::<RebuildRecord>(line) {
            Ok(record) if record.form > RECORD_FORMAT => last = Err(io::Error::other("a newer etcdsh has written it")),
            Ok(record) => {
                versions.push(record);
                last = Ok(());
            }
            // A power failure has cut this line, so the step that it announced has not run.
            Err(_) if !line.ends_with('\n') && !versions.is_empty() => {}
            Err(error) => last = Err(error.into()),
        }
    }
    last.map(|()| versions)
}

/// Reads a record in order to change it. A corrupt one begins anew; its lines stay in the file.
fn read_record(dirs: &CallerDirs, cluster: ClusterId) -> RebuildRecord {
    read_versions(dirs, cluster).unwrap_or_default().pop().unwrap_or_default()
}

/// Reads the records of some clusters, and of all that have followed them.
pub fn read_lineage(dirs: &CallerDirs, mut left: Vec<ClusterId>) -> ClusterLineage {
    let mut lineage = ClusterLineage::default();
    while let Some(cluster) = left.pop() {
        if lineage.descendants.contains_key(&cluster) {
            continue;
        }

        let restored = descendants(dirs, vec![cluster.to_string()]);
        let restored: Vec<ClusterId> = restored.iter().filter_map(|id| id.parse().ok()).collect();
        left.extend(&restored);
        lineage.descendants.insert(cluster, restored);
        if has_run(dirs, cluster) {
            lineage.started.insert(cluster);
        }

        let mut versions = read_versions(dirs, cluster).unwrap_or_else(|error| {
            lineage.problem = Some(format!("{}: {error}", record_file(dirs, cluster).path.display()));
            Vec::new()
        });
        let Some(record) = versions.pop() else { continue };
        if versions.iter().any(|old| old.first_revision.is_some() && old.first_revision != record.first_revision) {
            lineage.reused.insert(cluster);
        }
        left.extend(record.successors.iter().map(|successor| successor.cluster));
        lineage.records.insert(cluster, record);
    }
    lineage
}

fn update_record(dirs: &CallerDirs, cluster: ClusterId, change: impl FnOnce(&mut RebuildRecord)) -> Result<()> {
    let mut record = RebuildRecord { form: RECORD_FORMAT, ..read_record(dirs, cluster) };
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
                record.successors.retain(|successor| successor.cluster != new.cluster);
                old.extend(record.successors.iter().map(|successor| successor.cluster));

                // A snapshot from before this cluster was raised to the same revisions.
                let least = record.first_revision.map_or(0, |first| first.0.saturating_add(DEFAULT_REVISION_BUMP / 2));
                record
                    .successors
                    .push(Successor { revision: new.revision.filter(|revision| revision.0 > least), ..new.clone() });
            })?;
        }
    }
    Ok(())
}

/// Records a rebuilt or restored cluster, before any host has its data.
pub fn record_new_cluster(dirs: &CallerDirs, new: &Successor, first: Revision, replaced: &[ClusterId]) -> Result<()> {
    update_record(dirs, new.cluster, |record| {
        record.first_revision = Some(first);
        record.successors.clear();
    })?;
    add_successor(dirs, replaced.to_vec(), new)
}

/// Records whom a rebuild leaves out, or with none, that a recovery has reported it.
pub fn record_lost(dirs: &CallerDirs, cluster: ClusterId, lost: Option<LostMembers>) -> Result<()> {
    if lost.is_none() {
        record_cluster_start(dirs, cluster)?;
    }
    update_record(dirs, cluster, |record| record.lost = lost)
}

/// Records the sources that a new cluster leaves out, and those of the cluster that it continues.
pub fn record_outside_sources(
    dirs: &CallerDirs,
    (old, new): (ClusterId, ClusterId),
    source: Option<&MemberEvidence>,
) -> Result<()> {
    let mut sources = read_record(dirs, old).outside_sources;
    if let Some(source) = source {
        sources.insert(source.name.clone(), source.owner.map(|owner| owner.cluster));
    }
    if sources.is_empty() { Ok(()) } else { update_record(dirs, new, |record| record.outside_sources = sources) }
}

/// Records that a recovery goes back to a cluster that had been replaced. Until that `is_finished`, either side may
/// receive writes, so each counts as replaced by the other.
pub fn record_return(dirs: &CallerDirs, view: &ClusterView, is_finished: bool) -> Result<()> {
    let cluster = view.cluster_id;
    let members = view.members.iter().map(|listed| listed.member.name.clone()).collect();
    record_cluster_start(dirs, cluster)?;

    let given_up = read_record(dirs, cluster).successors.iter().map(|successor| successor.cluster).collect();
    add_successor(dirs, given_up, &Successor { cluster, members, revision: None, is_unfinished_return: !is_finished })?;
    update_record(dirs, cluster, |record| {
        if is_finished {
            record.successors.clear();
        }
    })
}

/// Records that the operator keeps the data of a cluster, and gives up what only the backups up to now have.
pub fn record_kept(dirs: &CallerDirs, cluster: ClusterId) -> Result<()> {
    update_record(dirs, cluster, |record| record.kept_at = Some(UtcTimestamp::now().0))
}
#[cfg(test)]
mod tests {
    use super::*;

    fn find_successor(dirs: &CallerDirs, cluster: ClusterId) -> Option<(Successor, bool)> {
        read_lineage(dirs, vec![cluster]).find_successor(cluster)
    }

    #[rstest::rstest]
    #[case::clean("RECORD\n", true)]
    #[case::edited("\u{feff}RECORD\r\n\r\n", true)]
    #[case::cut_by_a_power_failure("RECORD\n{\"form", true)]
    #[case::continued_after_that("{\"form\nRECORD\n", true)]
    #[case::corrupt_last_line("RECORD\n{\"form\n", false)]
    #[case::zeroed("\0\0\0", false)]
    #[case::newer("{\"form\":2,\"successors\":[]}\n", false)]
    fn unreadable_record_is_not_taken_for_a_missing_one(#[case] text: &str, #[case] is_read: bool) {
        let home = tempfile::tempdir().unwrap();
        let dirs = &CallerDirs::from_env(home.path().to_owned(), |_| None);
        let cluster = ClusterId(1);
        update_record(dirs, cluster, |record| record.first_revision = Some(Revision(7))).unwrap();
        let path = record_file(dirs, cluster).path;
        std::fs::write(&path, text.replace("RECORD", std::fs::read_to_string(&path).unwrap().trim())).unwrap();
        let lineage = read_lineage(dirs, vec![cluster]);
        assert_eq!((lineage.is_rebuilt(cluster), lineage.problem.is_none()), (is_read, is_read));
    }

    /// An unknown field is ignored without an error.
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
            let cluster = ClusterId(new);
            let first = Revision(first);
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
