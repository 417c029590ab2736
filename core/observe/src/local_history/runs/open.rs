//! Decides which runs are open. A run stays open until it is resumed to its end, abandoned, undone or
//! superseded.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::id::{ClusterId, UNKNOWN_CLUSTER};
use serde::Deserialize;
use serde_json::Value as Json;

use super::{RunRecord, RunState, list_journals, read_runs};
use crate::local_history::origins::TwinOrigins;

/// The first words of frequent operations that leave the members alone. Their journals need not be opened.
const DATA_OPERATIONS: [&str; 8] = ["put", "delete", "txn", "import", "lease", "compact", "user", "role"];
/// The number of bytes at the end of a journal that contain its entry `end`.
const TAIL_BYTES: u64 = 1024;
const INSTALL_ACTION: &str = "install_data_dirs";

#[derive(Debug, Clone)]
pub struct OpenRun {
    /// The last attempt, if the change was resumed.
    pub run: RunRecord,
    /// The later runs on the cluster.
    pub later: Vec<RunRecord>,
}

/// Lists the open runs of a cluster, newest first, except those that only change its data. The journals of finished
/// runs are parsed only if an unfinished one `is_wanted`.
pub fn list_open_runs(dirs: &CallerDirs, cluster: ClusterId, is_wanted: &dyn Fn(&RunRecord) -> bool) -> Vec<OpenRun> {
    let twins = TwinOrigins::read(&dirs.state);
    let is_on_cluster =
        |run: &RunRecord| run.concerns(cluster) && !twins.differ(run.origin.as_deref(), dirs.origin.as_deref());

    let journals: Vec<_> = list_journals(&dirs.state).filter(|path| !only_changes_data(path)).collect();
    let is_candidate = |run: &RunRecord| run.state.is_resumable() && is_on_cluster(run) && is_wanted(run);

    let unfinished = journals.iter().filter(|path| !ends_in_success(path));
    if !unfinished.filter_map(|path| RunRecord::read_journal(path)).any(|run| is_candidate(&run)) {
        return Vec::new();
    }

    let runs = read_runs(&dirs.state, journals);
    let mut open = Vec::new();
    for (at, run) in runs.iter().enumerate() {
        if !is_candidate(run) || runs.iter().any(|next| next.resumes.as_ref() == Some(&run.id)) {
            continue;
        }

        let later = runs.iter().take(at).filter(|later| is_on_cluster(later));
        open.push(OpenRun { run: run.clone(), later: later.cloned().collect() });
    }
    open
}

pub(super) fn only_changes_data(journal: &Path) -> bool {
    let name = journal.file_name().unwrap_or_default().to_string_lossy();
    name.split('-').nth(1).is_some_and(|word| DATA_OPERATIONS.contains(&word))
}

fn ends_in_success(journal: &Path) -> bool {
    let read_tail = || {
        let length = journal.metadata().ok().filter(std::fs::Metadata::is_file)?.len();
        let mut tail = vec![0; usize::try_from(length.min(TAIL_BYTES)).ok()?];
        File::open(journal).ok()?.read_exact_at(&mut tail, length.saturating_sub(TAIL_BYTES)).ok()?;
        Some(tail)
    };
    read_tail().is_some_and(|tail| String::from_utf8_lossy(&tail).contains(r#""entry":"end","ok":true"#))
}

/// Gives runs the states that follow from later ones. The newest run is first.
pub(super) fn apply_later_runs(runs: &mut [RunRecord], twins: &TwinOrigins) {
    pass_to_resumed(runs, RunState::Running, RunState::Running);
    pass_to_resumed(runs, RunState::Done, RunState::Resumed);
    pass_to_resumed(runs, RunState::Abandoned, RunState::Abandoned);
    pass_to_resumed(runs, RunState::Undone, RunState::Undone);

    let mut superseding: Vec<&RunRecord> = Vec::new();
    for run in runs.iter_mut() {
        if run.state.is_resumable() {
            let is_twin = |later: &RunRecord| twins.differ(later.origin.as_deref(), run.origin.as_deref());
            if let Some(later) = superseding.iter().rfind(|later| later.supersedes(run) && !is_twin(later)) {
                run.state = RunState::Superseded;
                run.superseded_by = Some(later.id.clone());
            }
        } else if matches!(run.state, RunState::Done | RunState::Resumed)
            && (run.has_installed_data() || !run.list_joining().is_empty())
        {
            superseding.push(run);
        }
    }
}

/// Sets the state of all runs that were resumed, directly or indirectly, by a run in another state.
fn pass_to_resumed(runs: &mut [RunRecord], resuming_state: RunState, becomes: RunState) {
    let resuming = runs.iter().filter(|run| run.state == resuming_state);
    let mut before: Vec<String> = resuming.filter_map(|run| run.resumes.clone()).collect();
    while let Some(id) = before.pop() {
        if let Some(run) = runs.iter_mut().find(|run| run.id == id && run.state != RunState::Done) {
            run.state = becomes;
            before.extend(run.resumes.clone());
        }
    }
}

fn is_action(step: &Json, word: &str) -> bool {
    step.get("action").is_some_and(|action| action == word)
}

impl RunRecord {
    /// Returns true for a restore, and for a recovery that has planned a new cluster.
    pub fn builds_cluster(&self) -> bool {
        self.planned.iter().any(|step| is_action(step, INSTALL_ACTION))
    }

    /// Returns true for a rebuild that leaves out lost members, and has not replaced any data yet.
    pub fn awaits_rebuild_without_lost(&self) -> bool {
        let lost = self.resume_args.get("lost").and_then(Json::as_array);
        lost.is_some_and(|names| !names.is_empty()) && self.builds_cluster() && !self.has_installed_data()
    }

    /// Returns true if hosts may have the data of its new cluster.
    fn has_installed_data(&self) -> bool {
        self.steps.iter().any(|step| is_action(&step.action, INSTALL_ACTION))
    }

    /// Lists the clusters whose place its new cluster takes.
    pub fn list_replaced(&self) -> Vec<ClusterId> {
        let lists = self.planned.iter().filter_map(|step| Vec::<ClusterId>::deserialize(step.get("replaces")?).ok());
        // The journal of a restore has the ID of its new cluster, which a resumed one can find at the endpoints.
        let is_own = |cluster| cluster == self.cluster_id && self.is_restore();
        lists.flatten().filter(|&cluster| cluster != UNKNOWN_CLUSTER && !is_own(cluster)).collect()
    }

    /// Returns true for a restore on hosts.
    pub fn is_restore(&self) -> bool {
        matches!(self.operation.as_str(), "restore cluster" | "snapshot restore plan")
    }

    /// Returns true if it also takes a host out of the profile.
    pub fn retires_host(&self) -> bool {
        self.resume_args.get("retire") == Some(&Json::Bool(true))
    }

    fn concerns(&self, cluster: ClusterId) -> bool {
        self.cluster_id == cluster || self.list_replaced().contains(&cluster)
    }

    /// Lists the names of the members that its plan lets join. The start of a learner is only a part of that.
    fn list_joining(&self) -> Vec<&str> {
        if self.operation == "member start" {
            return Vec::new();
        }

        let waits = self.planned.iter().filter(|step| is_action(step, "await_healthy"));
        waits.filter_map(|step| step.pointer("/who/at/name")?.as_str()).collect()
    }

    /// Returns true if this finished run has replaced the cluster of an earlier one, or the same members.
    fn supersedes(&self, earlier: &RunRecord) -> bool {
        if self.has_installed_data() {
            return self.list_replaced().into_iter().any(|cluster| earlier.concerns(cluster));
        }

        let pending = earlier.list_joining();
        let leaves_host = earlier.retires_host() && !self.retires_host();
        if self.cluster_id != earlier.cluster_id || pending.is_empty() || leaves_host {
            return false;
        }

        // The argument has the ID of the old member, or its name if it was already removed.
        let old = self.resume_args.get("member");
        let joined = self.list_joining();
        let is_replaced = |name: &&str| joined.contains(name) || old.is_some_and(|old| old == name);
        pending.iter().all(is_replaced) || (old.is_some() && old == earlier.resume_args.get("member"))
    }
}
