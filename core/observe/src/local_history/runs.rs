//! Reads the journals of runs. The engine of `etcdsh-change` writes them, and interprets their actions.

mod open;
mod stops;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use etcdsh_base::args::{Kind, Typed};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::{ErrorInfo, Result, find_similar_name};
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_client::profile::StoredSelection;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

pub use self::open::{OpenRun, list_open_runs};
pub(crate) use self::stops::is_requested_stop;
use super::origins::TwinOrigins;
use crate::call::context::ResumeState;

/// Returns the directory of journals in a state directory.
pub fn journal_dir(state: &Path) -> PathBuf {
    state.join("changes")
}

etcdsh_base::choice! {
    /// The state of a run.
    pub enum RunState {
        /// The run is in progress.
        Running = "running",
        /// Every step is done.
        Done = "done",
        /// The run stopped with an error.
        Stopped = "stopped",
        /// The run's process was killed, or its host crashed.
        Interrupted = "interrupted",
        /// A later run resumed and finished the change.
        Resumed = "resumed",
        /// The user has closed the run without finishing it.
        Abandoned = "abandoned",
        /// What the unfinished run had changed was taken back.
        Undone = "undone",
        /// A later run has replaced its cluster, or the same member.
        Superseded = "superseded",
    }
}

impl RunState {
    /// Returns whether the run can be resumed.
    pub fn is_resumable(self) -> bool {
        matches!(self, Self::Stopped | Self::Interrupted)
    }
}

/// The ID of a run, as given by the user. It is a string with its own kind, so that shells can suggest runs: all of
/// them, or with `OPEN` only those that can be resumed.
#[derive(Debug, Clone, Deserialize)]
pub struct RunName<const OPEN: bool = false>(pub String);

impl<const OPEN: bool> Typed for RunName<OPEN> {
    const KIND: Kind = Kind::Run { open: OPEN };
}

/// A run, read from its journal.
#[derive(Debug, Clone)]
pub struct RunRecord {
    pub id: String,
    pub journal: PathBuf,
    /// The start time, as RFC 3339.
    pub started: String,
    pub operation: String,
    pub cluster_id: ClusterId,
    /// How its call selected the cluster. Earlier versions did not record that.
    pub selection: Option<StoredSelection>,
    /// The origin of that selection.
    pub origin: Option<String>,
    /// The members at the time of planning.
    pub members: Vec<MemberId>,
    /// Where the logs ended at that time, if the run may discard data.
    pub log_ends: Vec<RaftLogEnd>,
    /// The arguments for planning again.
    pub resume_args: serde_json::Map<String, Json>,
    /// The refusals that the user allowed.
    pub allow: Vec<String>,
    /// The run that it resumed.
    pub resumes: Option<String>,
    /// Set if a closure acted on the hosts.
    pub by_closure: bool,
    /// The planned actions, as in the journal.
    pub planned: Vec<Json>,
    /// The steps that were begun or skipped, in order.
    pub steps: Vec<StepRecord>,
    pub state: RunState,
    /// The error code, if it stopped.
    pub stopped_by: Option<String>,
    pub superseded_by: Option<String>,
    /// `encrypt_to` of its profile, if it saves a snapshot.
    pub encrypt_to: Vec<String>,
}

/// The highest term and index in the logs of a cluster's members.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct RaftLogEnd {
    pub cluster: ClusterId,
    pub term: u64,
    pub index: u64,
}

/// A step of a run.
#[derive(Debug, Clone)]
pub struct StepRecord {
    /// Its position in the plan, counted from one.
    pub number: i64,
    /// The action, as in the journal.
    pub action: Json,
    /// False if the step was skipped or refused before it could act.
    pub has_intent: bool,
    /// The outcome; none if the run ended before it was known.
    pub outcome: Option<String>,
    pub detail: String,
    pub result: Json,
    /// The time of the last entry, as RFC 3339.
    pub time: String,
}

#[derive(Deserialize)]
struct PlanLine {
    operation: String,
    cluster_id: ClusterId,
    #[serde(default)]
    members: Vec<MemberId>,
    #[serde(default)]
    log_ends: Vec<RaftLogEnd>,
    steps: Vec<Json>,
    #[serde(default, rename = "again")]
    resume_args: serde_json::Map<String, Json>,
    #[serde(default)]
    by_closure: bool,
}

impl RunRecord {
    /// Reads a journal. An incomplete last line, as after a crash, is ignored.
    pub fn read_journal(path: &Path) -> Option<Self> {
        // Opening a named pipe would block.
        if !path.is_file() {
            return None;
        }

        let id = path.file_stem()?.to_string_lossy().into_owned();
        // A crash may have cut the last line within a character.
        let bytes = std::fs::read(path).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<Json> = text.lines().map_while(|line| serde_json::from_str(line).ok()).collect();

        let first = lines.first().filter(|line| text_field(line, "entry") == "plan")?;
        let plan = PlanLine::deserialize(first.get("plan")?).ok()?;
        let list = |name: &str| first.get(name).and_then(Json::as_array).cloned().unwrap_or_default();
        let planned = plan.steps.into_iter().map(remove_reason).collect::<Vec<_>>();
        let selection = first.get("selection").and_then(|selection| StoredSelection::deserialize(selection).ok());
        let mut run = RunRecord {
            id,
            journal: path.to_owned(),
            started: text_field(first, "time"),
            operation: plan.operation,
            cluster_id: plan.cluster_id,
            origin: selection.as_ref().map(StoredSelection::origin),
            selection,
            members: plan.members,
            log_ends: plan.log_ends,
            resume_args: plan.resume_args,
            allow: list("allow").iter().filter_map(Json::as_str).map(str::to_owned).collect(),
            resumes: first.get("resumes").and_then(Json::as_str).map(str::to_owned),
            by_closure: plan.by_closure,
            planned,
            steps: Vec::new(),
            state: if is_locked(path) { RunState::Running } else { RunState::Interrupted },
            stopped_by: None,
            superseded_by: None,
            encrypt_to: Vec::new(),
        };

        for line in lines.get(1..).unwrap_or_default() {
            run.apply_line(line);
        }
        Some(run)
    }

    /// Applies a line of the journal that follows the plan.
    fn apply_line(&mut self, line: &Json) {
        let number = line.get("number").and_then(Json::as_i64).unwrap_or_default();
        let time = text_field(line, "time");

        match text_field(line, "entry").as_str() {
            "intent" => {
                let action = line.get("step").cloned().map(remove_reason).unwrap_or_default();
                self.steps.push(StepRecord {
                    number,
                    action,
                    has_intent: true,
                    outcome: None,
                    detail: String::new(),
                    result: Json::Null,
                    time,
                });
            }
            "outcome" => {
                let outcome = Some(text_field(line, "outcome"));
                let detail = text_field(line, "detail");
                let result = line.get("result").cloned().unwrap_or_default();

                // Steps that run at the same time end in any order.
                match self.steps.iter_mut().rfind(|step| step.number == number && step.outcome.is_none()) {
                    Some(step) => {
                        step.outcome = outcome;
                        step.detail = detail;
                        step.result = result;
                        step.time = time;
                    }
                    None => {
                        let at = usize::try_from(number - 1).ok();
                        let planned = || at.and_then(|at| self.planned.get(at)).cloned().unwrap_or_default();
                        // Older journals do not name the step here.
                        let action = line.get("step").cloned().map_or_else(planned, remove_reason);
                        self.steps.push(StepRecord {
                            number,
                            action,
                            has_intent: false,
                            outcome,
                            detail,
                            result,
                            time,
                        });
                    }
                }
            }
            "recipients" => {
                self.encrypt_to = line.get("keys").and_then(|keys| Vec::deserialize(keys).ok()).unwrap_or_default();
            }
            "encrypted" => self.rename_snapshot(&text_field(line, "from"), line.get("file").unwrap_or(&Json::Null)),
            "end" => {
                let ok = line.get("ok").and_then(Json::as_bool) == Some(true);
                self.state = if ok { RunState::Done } else { RunState::Stopped };
                self.stopped_by = line.get("code").and_then(Json::as_str).map(str::to_owned);
            }
            "abandoned" => self.state = RunState::Abandoned,
            "undone" => self.state = RunState::Undone,
            _ => {}
        }
    }

    /// Lets the steps describe the encrypted file that has replaced a snapshot.
    fn rename_snapshot(&mut self, from: &str, file: &Json) {
        let Some(to) = file.get("path").and_then(Json::as_str) else { return };
        for step in self.steps.iter_mut().filter(|step| step.detail.contains(from)) {
            step.detail = step.detail.replace(from, to);
            for (name, value) in step.result.as_object_mut().into_iter().flatten() {
                if let Some(new) = file.get(name) {
                    value.clone_from(new);
                }
            }
        }
    }

    /// Returns true for a recovery that has declared a member lost.
    pub fn has_declared_lost(&self, name: &str) -> bool {
        let lost = self.resume_args.get("lost").and_then(Json::as_array);
        lost.is_some_and(|names| names.iter().any(|declared| declared == name))
    }

    /// Returns the number of finished steps.
    pub fn count_finished_steps(&self) -> usize {
        // A leadership transfer before a step has the same number, so the last outcome counts.
        let last = self.steps.iter().map(|step| (step.number, step.outcome.as_deref())).collect::<BTreeMap<_, _>>();
        last.into_values().filter(|outcome| matches!(outcome, Some("done" | "already"))).count()
    }
}

fn text_field(line: &Json, name: &str) -> String {
    line.get(name).and_then(Json::as_str).unwrap_or_default().to_owned()
}

/// Removes the reason, because the same step may be planned with another one.
fn remove_reason(mut step: Json) -> Json {
    if let Some(fields) = step.as_object_mut() {
        fields.remove("reason");
    }
    step
}

fn is_locked(path: &Path) -> bool {
    // A shared lock lets several readers check at once without appearing as the run.
    let lock = File::open(path).map(|file| file.try_lock_shared());
    matches!(lock, Ok(Err(std::fs::TryLockError::WouldBlock)))
}

fn list_journals(state: &Path) -> impl Iterator<Item = PathBuf> {
    let files = std::fs::read_dir(journal_dir(state)).into_iter().flatten().flatten();
    let is_journal = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "jsonl");
    files.map(|file| file.path()).filter(is_journal)
}

/// Returns the IDs of runs with unreadable journals. An empty journal belongs to a run that ended before its first
/// line.
pub fn list_unreadable(state: &Path) -> Vec<String> {
    let written = |path: &PathBuf| path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0);
    let corrupt = list_journals(state).filter(|path| written(path) && RunRecord::read_journal(path).is_none());
    corrupt.filter_map(|path| Some(path.file_stem()?.to_string_lossy().into_owned())).collect()
}

/// Returns all runs in a state directory, newest first.
pub fn list_runs(state: &Path) -> Vec<RunRecord> {
    list_chosen_runs(state, |_| true)
}

fn list_chosen_runs(state: &Path, is_chosen: fn(&PathBuf) -> bool) -> Vec<RunRecord> {
    let scoped = std::fs::read_dir(state.join(etcdsh_base::caller_dirs::SCOPED_STATES)).into_iter().flatten().flatten();
    let states: Vec<_> = scoped.map(|entry| entry.path()).chain([state.to_owned()]).collect();
    // The clusters of different directories can have the same ID.
    let mut runs: Vec<_> =
        states.iter().flat_map(|state| read_runs(state, list_journals(state).filter(is_chosen))).collect();
    sort_newest_first(&mut runs);
    runs
}

/// Returns the runs that may have been on the cluster of a call, newest first: all but those of its twins.
pub fn list_runs_without_twins(dirs: &CallerDirs) -> Vec<RunRecord> {
    remove_twins(dirs, list_runs(&dirs.state))
}

/// Does the same, without the frequent runs that only change keys, leases or users.
pub fn list_maintenance_runs(dirs: &CallerDirs) -> Vec<RunRecord> {
    remove_twins(dirs, list_chosen_runs(&dirs.state, |journal| !open::only_changes_data(journal)))
}

fn remove_twins(dirs: &CallerDirs, mut runs: Vec<RunRecord>) -> Vec<RunRecord> {
    let twins = TwinOrigins::read(&dirs.state);
    runs.retain(|run| !twins.differ(run.origin.as_deref(), dirs.origin.as_deref()));
    runs
}

fn read_runs(state: &Path, journals: impl IntoIterator<Item = PathBuf>) -> Vec<RunRecord> {
    let mut runs: Vec<_> = journals.into_iter().filter_map(|path| RunRecord::read_journal(&path)).collect();
    sort_newest_first(&mut runs);
    open::apply_later_runs(&mut runs, &TwinOrigins::read(state));
    runs
}

fn sort_newest_first(runs: &mut [RunRecord]) {
    runs.sort_by(|a, b| (&b.started, &b.id).cmp(&(&a.started, &a.id)));
}

/// Returns the runs that a user may choose: all, or those that can be resumed.
pub fn list_selectable(state: &Path, open: bool) -> impl Iterator<Item = RunRecord> {
    list_runs(state).into_iter().filter(move |run| run.state.is_resumable() || !open)
}

/// Finds a run by its ID or a unique prefix of it.
///
/// # Errors
/// No run matches, or more than one.
pub fn find_run(state: &Path, wanted: &str) -> Result<RunRecord> {
    // No later run changes the state of a finished one, so their journals need not be read.
    let named = RunRecord::read_journal(&journal_dir(state).join(format!("{wanted}.jsonl")));
    if let Some(run) = named.filter(|run| run.id == wanted && run.state == RunState::Done) {
        return Ok(run);
    }

    let mut all = list_runs(state);
    if let Some(at) = all.iter().position(|run| run.id == wanted) {
        return Ok(all.swap_remove(at));
    }

    let ids: Vec<String> = all.iter().map(|run| run.id.clone()).collect();
    let mut found: Vec<_> = all.into_iter().filter(|run| !wanted.is_empty() && run.id.starts_with(wanted)).collect();
    if found.len() > 1 {
        return Err(RunLookupError::Several { wanted: wanted.to_owned() }.into());
    }
    if let Some(run) = found.pop() {
        return Ok(run);
    }

    if let Some(id) = list_unreadable(state).into_iter().find(|id| id == wanted) {
        return Err(RunLookupError::Unreadable { id }.into());
    }
    let known: Vec<&str> = ids.iter().map(String::as_str).collect();
    Err(RunLookupError::Unknown { wanted: wanted.to_owned(), suggestion: find_similar_name(wanted, &known) }.into())
}

/// Returns the last run that resumed this one, directly or indirectly, or the run itself. It knows the steps of all of
/// them.
pub fn find_last_resume(state: &Path, run: RunRecord) -> RunRecord {
    if run.state == RunState::Done {
        return run;
    }

    let mut last = run;
    let all = list_runs(state);
    // The newest run is first, and a run can only resume an older one.
    while let Some(next) = all.iter().find(|next| next.resumes.as_ref() == Some(&last.id)) {
        last = next.clone();
    }
    last
}

/// The ID matches no run, or several.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(argument = "id")]
enum RunLookupError {
    #[error("no run matches {wanted:?}")]
    #[info(code = "run_not_found")]
    #[help(if let Some(near) = suggestion, "did you mean {near}?")]
    #[help("`change list` shows the runs; a unique prefix is enough")]
    Unknown { wanted: String, suggestion: Option<String> },
    #[error("several runs match {wanted:?}")]
    #[info(code = "run_ambiguous")]
    #[help("`change list` shows the runs; a unique prefix is enough")]
    Several { wanted: String },
    #[error("cannot read the journal of run {id}")]
    #[info(code = "run_unreadable")]
    #[help(
        "the first line of the journal is corrupt; run the operation again, which skips steps that are already \
         done"
    )]
    Unreadable { id: String },
}

impl ResumeState {
    /// Loads the state of a run and of all runs that it resumed.
    pub fn load(state: &Path, run: &RunRecord) -> Self {
        let id = run.id.clone();
        let planned = run.planned.clone();
        let mut resume_state = ResumeState { run: id, cluster_id: run.cluster_id, planned, steps: Vec::new() };
        let mut next = Some(run.clone());
        while let Some(run) = next {
            resume_state.steps.extend(run.steps.into_iter().rev().map(|step| (step.action, step.outcome)));
            next = run.resumes.and_then(|id| RunRecord::read_journal(&journal_dir(state).join(format!("{id}.jsonl"))));
        }
        resume_state
    }
}
