//! Tells clusters with one ID apart in the local history, where each record has the origin of its call.
//!
//! Other addresses are no proof: a cluster that has moved, or has lost its data, looks like a second one. So a record
//! counts for all origins, until two of them are seen to be twins: at one time, one member has two states there.

use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::id::ClusterId;
use etcdsh_client::profile::{Profile, StoredSelection};
use etcdsh_client::rpc::{Cluster, StatusResponse};
use serde::{Deserialize, Serialize};

use super::line_file::LineFile;

/// The time after its last use for which an origin without a profile is contacted.
const ENDPOINT_LIFETIME: Duration = Duration::from_secs(7 * 24 * 60 * 60);

#[derive(Serialize, Deserialize)]
struct KnownOrigin {
    cluster_id: ClusterId,
    selection: StoredSelection,
}

/// The pairs of origins that are proven to be different clusters.
pub struct TwinOrigins(Vec<(String, String)>);

impl TwinOrigins {
    pub fn read(state: &Path) -> Self {
        let parse = |line: &str| line.split_once(' ').map(|(one, other)| (one.to_owned(), other.to_owned()));
        TwinOrigins(twins_file(state).read_lines(parse))
    }

    /// An unknown origin differs from none.
    pub fn differ(&self, one: Option<&str>, other: Option<&str>) -> bool {
        let Some((one, other)) = one.zip(other) else { return false };
        self.0.iter().any(|(a, b)| (a == one && b == other) || (a == other && b == one))
    }
}

fn twins_file(state: &Path) -> LineFile {
    LineFile::for_host(state, "twins.txt")
}

fn origin_dir(dirs: &CallerDirs) -> PathBuf {
    dirs.state.join("origins")
}

/// Records the ID at the origin of a call. Errors are ignored, because an unknown origin only stays in doubt.
pub fn record_origin(dirs: &CallerDirs, profile: &Profile, cluster_id: ClusterId) {
    let selection = StoredSelection::new(profile);
    let path = origin_dir(dirs).join(format!("{}.json", selection.origin()));
    let write = || {
        DirBuilder::new().recursive(true).mode(0o700).create(origin_dir(dirs))?;
        let text = serde_json::to_vec(&KnownOrigin { cluster_id, selection })?;
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?.write_all(&text)
    };
    let _ = write();
}

/// Reads the origins, each with the time since its last use.
fn read_origins(dirs: &CallerDirs) -> Vec<(KnownOrigin, Duration)> {
    let read = |path: PathBuf| {
        let metadata = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
        let age = metadata.modified().ok()?.elapsed().unwrap_or_default();
        Some((serde_json::from_slice(&std::fs::read(path).ok()?).ok()?, age))
    };
    std::fs::read_dir(origin_dir(dirs)).into_iter().flatten().flatten().filter_map(|file| read(file.path())).collect()
}

/// Compares the cluster of a call with the other origins of its ID, and records those that differ.
pub async fn find_twins(dirs: &CallerDirs, profile: &Profile) {
    let Some(own) = dirs.origin.as_deref() else { return };
    let twins = TwinOrigins::read(&dirs.state);

    let mut known = read_origins(dirs);
    let last_id = known.iter().find(|(origin, _)| origin.selection.origin() == own).map(|(own, _)| own.cluster_id);
    known.retain(|(KnownOrigin { selection, .. }, age)| {
        let is_settled =
            profile.has_any_address(&selection.addresses) || twins.differ(Some(own), Some(&selection.origin()));
        !is_settled && (selection.profile_name().is_some() || *age < ENDPOINT_LIFETIME)
    });
    if known.is_empty() {
        return;
    }

    // The client of the call must not settle on a cluster before the operation has chosen one.
    let Ok(here) = profile.clone().prepare().await.and_then(Cluster::new) else { return };
    let cluster_id = match last_id {
        Some(id) => Some(id),
        None => read_statuses(&here).await.first().map(|status| status.cluster_id),
    };
    known.retain(|(origin, _)| Some(origin.cluster_id) == cluster_id);

    let compare = async |selection: &StoredSelection| {
        if let Some(there) = connect_to(selection, profile, dirs).await
            && has_second_state(&here, &there).await
        {
            twins_file(&dirs.state).append_line(&format!("{own} {}", selection.origin()));
        }
    };
    join_all(known.iter().map(|(origin, _)| compare(&origin.selection))).await;
}

async fn connect_to(selection: &StoredSelection, current: &Profile, dirs: &CallerDirs) -> Option<Cluster> {
    let mut profile = selection.resolve(current, dirs).ok()?;
    if StoredSelection::new(&profile).addresses != selection.addresses {
        return None;
    }

    // Endpoints that no profile has may belong to someone else by now.
    if profile.name.is_none() || profile.lacks_password {
        profile = Profile { user: None, token: None, lacks_password: false, ..profile };
    }
    Cluster::new(etcdsh_host::with_container_lookup(profile, dirs).prepare().await.ok()?).ok()
}

/// Reads the status at each endpoint that responds quickly.
async fn read_statuses(cluster: &Cluster) -> Vec<StatusResponse> {
    let deadline = Instant::now() + cluster.limits().for_probe();
    let nodes: Vec<_> = cluster.seed_endpoints().iter().filter_map(|endpoint| cluster.node(endpoint).ok()).collect();
    join_all(nodes.iter().map(|node| node.member_status(deadline))).await.into_iter().flatten().collect()
}

async fn has_second_state(here: &Cluster, there: &Cluster) -> bool {
    let before = read_statuses(here).await;
    if before.is_empty() {
        return false;
    }

    let between = read_statuses(there).await;
    let after = read_statuses(here).await;
    between.iter().any(|other| {
        let is_same_member =
            |own: &&StatusResponse| own.cluster_id == other.cluster_id && own.member_id == other.member_id;
        let own = before.iter().find(is_same_member).zip(after.iter().find(is_same_member));
        own.is_some_and(|(before, after)| !can_be_one_member([before, other, after].map(list_counters)))
    })
}

fn list_counters(status: &StatusResponse) -> [i64; 3] {
    [status.revision.0, status.raft_term, status.raft_index]
}

/// The counters of a member only grow, so the second of three readings lies between the others.
fn can_be_one_member([before, between, after]: [[i64; 3]; 3]) -> bool {
    let follows =
        |earlier: [i64; 3], later: [i64; 3]| earlier.iter().zip(later).all(|(earlier, later)| *earlier <= later);

    // If the member itself has gone back, it has restarted, and nothing is proven.
    !follows(before, after) || (follows(before, between) && follows(between, after))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::idle([[5, 2, 9], [5, 2, 9], [5, 2, 9]], true)]
    #[case::written_meanwhile([[5, 2, 9], [6, 2, 10], [8, 3, 13]], true)]
    #[case::restarted_meanwhile([[5, 2, 9], [1, 2, 4], [1, 2, 4]], true)]
    #[case::behind([[5, 2, 9], [4, 2, 9], [6, 2, 10]], false)]
    #[case::ahead([[5, 2, 9], [5, 2, 11], [6, 2, 10]], false)]
    fn only_counters_that_no_member_can_have_are_proof(#[case] readings: [[i64; 3]; 3], #[case] expected: bool) {
        assert_eq!(can_be_one_member(readings), expected);
    }
}
