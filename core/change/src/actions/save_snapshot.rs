//! Saves a snapshot before a change. Without a given file, it gets a unique name in the state directory.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::id::MemberId;
use etcdsh_base::value::{Value, to_value};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::local_history::snapshots::{
    delete_old_snapshots, encrypted_path, find_final_path, new_snapshot_path,
};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::snapshot::save_snapshot;
use etcdsh_observe::view::ClusterView;
use serde::{Deserialize, Serialize};

use crate::ChangePlan;
use crate::actions::{Action, ActionTraits, ChangeAction};
use crate::engine::{Executor, RunningStep, StepEffect};
use crate::plan::resume::list_begun;
use crate::report::ChangeReport;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveSnapshot {
    pub path: Option<PathBuf>,
    /// The member that is about to be replaced, which is not used as the source.
    pub except: Option<MemberId>,
}

#[async_trait(?Send)]
impl Action for SaveSnapshot {
    fn traits(&self) -> ActionTraits {
        ActionTraits { leaves_no_trace: true, ..ActionTraits::READ }
    }

    /// A file under the final name is always complete, even if the journal has no outcome for it. A file that no
    /// earlier run began was written by something else.
    fn was_done_by(&self, resumed: &ResumeState) -> Option<bool> {
        self.path.as_ref().map(|path| find_final_path(path).exists() && may_have_saved(resumed, path))
    }

    fn saved_snapshot(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    fn is_waived(&self, _view: &ClusterView, allow: &[RefusalCode]) -> bool {
        allow.contains(&RefusalCode::NoSnapshot)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let mut path = self.path.clone().ok_or_else(|| Error::internal("the snapshot has no path"))?;
        // Only an undo after a compaction reads the snapshot before a write, so no repair depends on the private key.
        let is_before_write = step.plan().resume_args.get("snapshot_first") == Some(&Value::Bool(true));
        if is_before_write && !step.cluster.profile().encrypt_to.is_empty() {
            path = encrypted_path(&path);
        }

        let saved = step.ctx.run_cancellable(save_snapshot(step.ctx, step.view, &path, self.except)).await;
        let saved = saved.map_err(|source| SnapshotFailed { source })?;

        let detail = format!("{} from {}, revision {}: {}", saved.size, saved.member, saved.revision, saved.path);
        Ok(StepEffect { detail, result: to_value(&saved).ok(), already: false })
    }

    fn finish(&self, run: &Executor<'_>, _after: &ClusterView, report: &mut ChangeReport) {
        if report.ok {
            delete_old_snapshots(run.ctx.caller_dirs(), report.cluster_id);
        }
    }
}

impl ChangePlan {
    /// Gives each snapshot a new file, unless an interrupted run began it. An existing file may be unverified. A
    /// resumed run gets the file as an argument, or from the interrupted plan if the operation has no parameter for it.
    pub fn choose_snapshot_files(
        &mut self,
        has_parameter: bool,
        resumed: Option<&ResumeState>,
        dirs: &CallerDirs,
    ) -> Result<()> {
        for step in &mut self.steps {
            let ChangeAction::SaveSnapshot(SaveSnapshot { path, .. }) = &mut step.action else { continue };
            if has_parameter && path.is_none() {
                let file = path.insert(new_snapshot_path(&dirs.state, self.cluster_id));
                self.resume_args.insert("snapshot", file.to_string_lossy().into_owned());
            }

            let planned = || resumed.and_then(find_planned_snapshot);
            let path = path
                .get_or_insert_with(|| planned().unwrap_or_else(|| new_snapshot_path(&dirs.state, self.cluster_id)));
            if path.symlink_metadata().is_ok() && !resumed.is_some_and(|state| may_have_saved(state, path)) {
                return Err(SnapshotFileExists { path: path.clone() }.into());
            }
        }
        Ok(())
    }
}

fn find_planned_snapshot(resumed: &ResumeState) -> Option<PathBuf> {
    resumed.planned.iter().find_map(|step| ChangeAction::deserialize(step).ok()?.saved_snapshot().map(Path::to_owned))
}

/// Returns whether a snapshot may have been saved to this file: the last attempt succeeded, or its outcome is unknown.
pub(crate) fn may_have_saved(resumed: &ResumeState, file: &Path) -> bool {
    let last = list_begun(resumed).find(|(action, _)| action.saved_snapshot() == Some(file));
    last.is_some_and(|(_, outcome)| matches!(outcome, None | Some("done" | "already")))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} already exists", path.display())]
#[info(code = "file_exists", argument = "snapshot", sent = SendState::Never)]
#[help("choose another file name; the change needs a new snapshot")]
pub struct SnapshotFileExists {
    pub path: PathBuf,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the snapshot could not be saved, so nothing was changed")]
#[info(code = "no_snapshot", sent = SendState::Never)]
#[help("{help}to continue without a snapshot, pass `--allow no_snapshot`", help = source.help_before("; "))]
pub struct SnapshotFailed {
    pub source: Error,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for SaveSnapshot {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![SaveSnapshot { path: Some("/backup.db".into()), except: Some(MemberId(2)) }]
        }
    }
}
