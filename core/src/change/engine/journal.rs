//! The journal of a run, a file of JSON lines: how it is written, read, and used by the run that resumes it. Each line
//! is on disk before the next action starts. So the planned steps and their outcomes survive a crash of etcdsh or its
//! host. The journal holds IDs, names and revisions, but never a secret or a value.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::args::{Kind, Typed};
use crate::change::actions::ChangeAction;
use crate::change::{ChangePlan, PlanStep};
use crate::context::ResumeState;
use crate::error::{Error, ErrorInfo, Result, find_similar_name};
use crate::file::{LockedFile, sync_dir};
use crate::id::{ClusterId, MemberId};
use crate::observe::refusal::RefusalCode;
use crate::observe::view::ClusterView;
use crate::units::{UtcTimestamp, format_rfc3339};
use crate::value::Value;

pub struct RunJournal {
    id: String,
    path: PathBuf,
    file: LockedFile,
}

#[derive(Serialize)]
struct JournalLine<'a> {
    time: String,
    #[serde(flatten)]
    entry: JournalEntry<'a>,
}

/// One line of a journal.
#[derive(Debug, Serialize)]
#[serde(tag = "entry", rename_all = "snake_case")]
pub enum JournalEntry<'a> {
    /// The plan that is about to be executed.
    Plan {
        plan: &'a ChangePlan,
        /// The refusals that the user allowed.
        allow: &'a [RefusalCode],
        /// The interrupted run that this one resumes.
        resumes: Option<&'a str>,
    },
    /// A step is about to be executed. This is written before anything is sent.
    Intent {
        /// Its position, counted from one.
        number: usize,
        step: &'a PlanStep,
    },
    /// The outcome of a step.
    Outcome {
        /// Its position, counted from one.
        number: usize,
        /// The step. A step that was already done has no intent.
        step: &'a PlanStep,
        outcome: &'a str,
        detail: &'a str,
        result: &'a Option<Value>,
    },
    End {
        /// Set if every step was done.
        ok: bool,
        /// The error code, if the run failed.
        code: Option<&'a str>,
    },
}

impl JournalEntry<'_> {
    /// Formats the entry as a line of a journal, with the current time.
    pub(crate) fn into_line(self) -> Result<String> {
        let line = JournalLine { time: format_rfc3339(UtcTimestamp::now().0), entry: self };
        let mut text = serde_json::to_string(&line).map_err(Error::internal)?;
        text.push('\n');
        Ok(text)
    }
}

impl RunJournal {
    /// Creates a journal in the user's state directory.
    ///
    /// # Errors
    /// The file cannot be created; nothing has been changed then.
    pub fn create(state: &Path, operation: &str) -> Result<Self> {
        let directory = journal_dir(state);
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| Error::from(JournalFailed { path, source })
        };
        DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(failed(&directory))?;
        let id = format!(
            "{}-{}-{:04x}",
            format_file_time(),
            operation.replace(' ', "-"),
            crate::random::random_number() & 0xffff
        );
        let path = directory.join(format!("{id}.jsonl"));
        let mut options = OpenOptions::new();
        let file = options.append(true).create_new(true).mode(0o600).open(&path).map_err(failed(&path))?;
        // The name of the file must survive a crash too.
        sync_dir(&directory).map_err(failed(&directory))?;
        // The lock shows readers that the run is active. No other process can hold it yet.
        file.lock().map_err(failed(&path))?;
        Ok(RunJournal { id, path, file: LockedFile(file) })
    }

    /// Writes a line, and waits until it is on disk.
    ///
    /// # Errors
    /// The disk is full or broken.
    pub(crate) fn write_entry(&self, entry: JournalEntry<'_>) -> Result<()> {
        let text = entry.into_line()?;
        let written = (&self.file.0).write_all(text.as_bytes()).and_then(|()| self.file.0.sync_data());
        written.map_err(|source| JournalFailed { path: self.path.clone(), source }.into())
    }

    pub fn run_id(&self) -> &str {
        &self.id
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Returns the directory of journals in a state directory.
pub(in crate::change) fn journal_dir(state: &Path) -> PathBuf {
    state.join("changes")
}

/// The format of times in file names, which sorts by time.
pub(in crate::change) const FILE_TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

pub(in crate::change) fn format_file_time() -> String {
    chrono::Utc::now().format(FILE_TIME_FORMAT).to_string()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot write the journal {}", path.display())]
#[info(code = "journal_failed")]
#[help(
    "every change requires a journal; free disk space in the state directory, or set XDG_STATE_HOME to another \
     directory"
)]
struct JournalFailed {
    path: PathBuf,
    source: std::io::Error,
}

crate::choice! {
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
    }
}

impl RunState {
    /// Returns whether the run can be resumed.
    pub(crate) fn is_resumable(self) -> bool {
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
    /// The start time, as RFC 3339.
    pub started: String,
    pub operation: String,
    pub cluster_id: ClusterId,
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
}

/// A step of a run.
#[derive(Debug, Clone)]
pub struct StepRecord {
    /// Its position in the plan, counted from one.
    pub number: i64,
    /// The action, as in the journal.
    pub action: Json,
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
    steps: Vec<Json>,
    #[serde(default, rename = "again")]
    resume_args: serde_json::Map<String, Json>,
    #[serde(default)]
    by_closure: bool,
}

impl RunRecord {
    /// Reads a journal. An incomplete last line, as after a crash, is ignored.
    fn read_journal(path: &Path) -> Option<Self> {
        let id = path.file_stem()?.to_string_lossy().into_owned();
        // A crash may have cut the last line within a character.
        let bytes = std::fs::read(path).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<Json> = text.lines().map_while(|line| serde_json::from_str(line).ok()).collect();
        let word = |line: &Json, name: &str| line.get(name).and_then(Json::as_str).unwrap_or_default().to_owned();
        let first = lines.first().filter(|line| word(line, "entry") == "plan")?;
        let plan = PlanLine::deserialize(first.get("plan")?).ok()?;
        let list = |name: &str| first.get(name).and_then(Json::as_array).cloned().unwrap_or_default();
        let planned = plan.steps.into_iter().map(remove_reason).collect::<Vec<_>>();
        let mut run = RunRecord {
            id,
            started: word(first, "time"),
            operation: plan.operation,
            cluster_id: plan.cluster_id,
            resume_args: plan.resume_args,
            allow: list("allow").iter().filter_map(Json::as_str).map(str::to_owned).collect(),
            resumes: first.get("resumes").and_then(Json::as_str).map(str::to_owned),
            by_closure: plan.by_closure,
            planned,
            steps: Vec::new(),
            state: if is_locked(path) { RunState::Running } else { RunState::Interrupted },
            stopped_by: None,
        };
        for line in lines.get(1..).unwrap_or_default() {
            let number = line.get("number").and_then(Json::as_i64).unwrap_or_default();
            let time = word(line, "time");
            match word(line, "entry").as_str() {
                "intent" => {
                    let action = line.get("step").cloned().map(remove_reason).unwrap_or_default();
                    let (outcome, detail, result) = (None, String::new(), Json::Null);
                    run.steps.push(StepRecord { number, action, outcome, detail, result, time });
                }
                "outcome" => {
                    let (outcome, detail) = (Some(word(line, "outcome")), word(line, "detail"));
                    let result = line.get("result").cloned().unwrap_or_default();
                    // Steps that run at the same time end in any order.
                    match run.steps.iter_mut().rfind(|step| step.number == number && step.outcome.is_none()) {
                        Some(step) => {
                            (step.outcome, step.detail, step.result, step.time) = (outcome, detail, result, time);
                        }
                        None => {
                            let at = usize::try_from(number - 1).ok();
                            let planned = || at.and_then(|at| run.planned.get(at)).cloned().unwrap_or_default();
                            // Older journals do not name the step here.
                            let action = line.get("step").cloned().map_or_else(planned, remove_reason);
                            run.steps.push(StepRecord { number, action, outcome, detail, result, time });
                        }
                    }
                }
                "end" => {
                    let ok = line.get("ok").and_then(Json::as_bool) == Some(true);
                    run.state = if ok { RunState::Done } else { RunState::Stopped };
                    run.stopped_by = line.get("code").and_then(Json::as_str).map(str::to_owned);
                }
                _ => {}
            }
        }
        Some(run)
    }

    /// Returns the number of finished steps.
    pub(crate) fn count_finished_steps(&self) -> usize {
        // A leadership transfer before a step has the same number, so the last outcome counts.
        let last = self.steps.iter().map(|step| (step.number, step.outcome.as_deref())).collect::<BTreeMap<_, _>>();
        last.into_values().filter(|outcome| matches!(outcome, Some("done" | "already"))).count()
    }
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
    // Opening a named pipe would block.
    let is_journal = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "jsonl") && path.is_file();
    files.map(|file| file.path()).filter(is_journal)
}

/// Returns the IDs of runs with unreadable journals. An empty journal belongs to a run that ended before its first line.
pub(crate) fn list_unreadable(state: &Path) -> Vec<String> {
    let written = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() > 0);
    let corrupt = list_journals(state).filter(|path| written(path) && RunRecord::read_journal(path).is_none());
    corrupt.filter_map(|path| Some(path.file_stem()?.to_string_lossy().into_owned())).collect()
}

/// Returns all runs in a state directory, newest first.
pub(crate) fn list_runs(state: &Path) -> Vec<RunRecord> {
    let mut runs: Vec<_> = list_journals(state).filter_map(|path| RunRecord::read_journal(&path)).collect();
    runs.sort_by(|a, b| (&b.started, &b.id).cmp(&(&a.started, &a.id)));
    // A run that is being resumed counts as running, and one whose resumed run is done counts as resumed.
    for (of, becomes) in [(RunState::Running, RunState::Running), (RunState::Done, RunState::Resumed)] {
        let with = |run: &&RunRecord| run.state == of;
        let mut before: Vec<String> = runs.iter().filter(with).filter_map(|run| run.resumes.clone()).collect();
        // This also applies to the runs that it resumed in turn.
        while let Some(id) = before.pop() {
            if let Some(run) = runs.iter_mut().find(|run| run.id == id && run.state != RunState::Done) {
                run.state = becomes;
                before.extend(run.resumes.clone());
            }
        }
    }
    runs
}

/// Returns the runs that a user may choose: all, or those that can be resumed.
pub fn list_selectable(state: &Path, open: bool) -> impl Iterator<Item = RunRecord> {
    list_runs(state).into_iter().filter(move |run| run.state.is_resumable() || !open)
}

/// Finds a run by its ID or a unique prefix of it.
///
/// # Errors
/// No run matches, or more than one.
pub(crate) fn find_run(state: &Path, wanted: &str) -> Result<RunRecord> {
    let mut all = list_runs(state);
    if let Some(at) = all.iter().position(|run| run.id == wanted) {
        return Ok(all.swap_remove(at));
    }
    let ids: Vec<String> = all.iter().map(|run| run.id.clone()).collect();
    let mut found: Vec<_> = all.into_iter().filter(|run| !wanted.is_empty() && run.id.starts_with(wanted)).collect();
    match (found.len(), found.pop()) {
        (1, Some(run)) => Ok(run),
        (0, _) => {
            if let Some(id) = list_unreadable(state).into_iter().find(|id| id == wanted) {
                return Err(RunLookupError::Unreadable { id }.into());
            }
            let known: Vec<&str> = ids.iter().map(String::as_str).collect();
            Err(RunLookupError::Unknown { wanted: wanted.to_owned(), suggestion: find_similar_name(wanted, &known) }
                .into())
        }
        _ => Err(RunLookupError::Several { wanted: wanted.to_owned() }.into()),
    }
}

/// Returns the last run that resumed this one, directly or indirectly, or the run itself. It knows the steps of all of them.
pub(crate) fn find_last_resume(state: &Path, run: RunRecord) -> RunRecord {
    let (mut last, all) = (run, list_runs(state));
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

/// A resumed run plans again, from the membership list and the member ID in the data directory. A list of finished
/// steps would be wrong after another change, and useless on another host. The journal is only used for what leaves no
/// trace in the cluster, such as a restart.
impl ResumeState {
    /// Loads the state of a run and of all runs that it resumed.
    pub(crate) fn load(state: &Path, run: &RunRecord) -> Self {
        let (id, planned) = (run.id.clone(), run.planned.clone());
        let mut resume_state = ResumeState { run: id, cluster_id: run.cluster_id, planned, steps: Vec::new() };
        let mut next = Some(run.clone());
        while let Some(run) = next {
            resume_state.steps.extend(run.steps.into_iter().rev().map(|step| (step.action, step.outcome)));
            next = run.resumes.and_then(|id| RunRecord::read_journal(&journal_dir(state).join(format!("{id}.jsonl"))));
        }
        resume_state
    }

    /// Returns the plan of the run if all of it is done. It may be impossible to plan again: a removed member is gone, and another one may
    /// have its name.
    pub(crate) fn find_completed_plan(&self, operation: &'static str, view: &ClusterView) -> Option<ChangePlan> {
        // Unknown actions make the plan unusable here, so it does not count as completed.
        let planned: Vec<_> = self.planned.iter().map(ChangeAction::deserialize).collect::<Result<_, _>>().ok()?;
        let all = !planned.is_empty() && planned.iter().all(|action| view.find_reason_to_skip(action).is_some());
        let reason = || format!("the step was planned by run {}", self.run);
        let add_step = |plan: ChangePlan, action: ChangeAction| plan.with_step(action, reason());
        all.then(|| planned.into_iter().fold(ChangePlan::new(operation, view), add_step))
    }

    /// Returns the actions that were begun, with their outcomes, newest first.
    pub(crate) fn list_begun(&self) -> impl Iterator<Item = (ChangeAction, Option<&str>)> {
        self.steps
            .iter()
            .filter_map(|(step, outcome)| Some((ChangeAction::deserialize(step).ok()?, outcome.as_deref())))
    }

    /// Returns the member of the last restart if it does not serve, because the interrupted run took it down.
    pub(crate) fn find_stopped_member(&self, view: &ClusterView) -> Option<MemberId> {
        let id = self.list_begun().find(|(action, _)| action.traits().is_restart())?.0.target_member()?;
        view.get(id).filter(|member| !member.is_serving()).map(|_| id)
    }

    /// Returns the reason to skip an action that an earlier run completed, if the cluster cannot show it.
    pub(crate) fn find_completion(&self, action: &ChangeAction) -> Option<String> {
        let is_done =
            action.was_done_by(self).unwrap_or_else(|| action.traits().leaves_no_trace && self.has_done(action));
        is_done.then(|| format!("run {} already completed this step", self.run))
    }

    /// Returns whether an earlier run finished an action.
    fn has_done(&self, action: &ChangeAction) -> bool {
        let Ok(action) = serde_json::to_value(action) else { return false };
        self.steps.iter().any(|(step, outcome)| *step == action && outcome.as_deref() == Some("done"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::actions::{DefragmentMember, ProveWrite, RemoveMember};
    use crate::change::engine::journal::find_run;
    use crate::change::exhaustive::{TestMemberState, build_member, build_view};
    use crate::id::ClusterId;
    use crate::tests::summarize_errors;

    /// Writes a journal: the line of its plan, then these lines.
    fn journal(state: &Path, id: &str, resumes: &str, lines: &[&str]) {
        std::fs::create_dir_all(journal_dir(state)).unwrap();
        let steps = r#"[{"action":"stop_member","id":"b","name":"infra2","reason":"x"},{"action":"defragment","id":"b","reason":"x"}]"#;
        let plan = format!(r#""plan":{{"operation":"defrag","cluster_id":"a","steps":{steps},"again":{{"keep":1}}}}"#);
        let time = format!(r#""time":"2026-11-26T03:15:0{}Z""#, id.len() % 10);
        let resumes = if resumes.is_empty() { "null".to_owned() } else { format!("{resumes:?}") };
        let first = format!(r#"{{{time},"entry":"plan",{plan},"allow":["quorum_at_risk"],"resumes":{resumes}}}"#);
        let text = std::iter::once(first.as_str()).chain(lines.iter().copied()).collect::<Vec<_>>().join("\n");
        std::fs::write(journal_dir(state).join(format!("{id}.jsonl")), text).unwrap();
    }

    const ALREADY: &str = r#"{"time":"t","entry":"outcome","number":1,"outcome":"already","detail":"it was"}"#;
    const INTENT: &str =
        r#"{"time":"t","entry":"intent","number":2,"step":{"action":"defragment","id":"b","reason":"y"}}"#;
    const DONE: &str = r#"{"time":"t","entry":"outcome","number":2,"outcome":"done","detail":"","result":{"freed":5}}"#;

    #[test]
    fn journal_shows_the_state_of_its_run() {
        let home = tempfile::tempdir().unwrap();
        let state = home.path();
        journal(state, "a", "", &[ALREADY, INTENT]);
        journal(state, "bb", "", &[ALREADY, INTENT, DONE, r#"{"time":"t","entry":"end","ok":true}"#]);
        journal(state, "ccc", "", &[ALREADY, INTENT, DONE, r#"{"time":"t","entry":"end","ok":false}"#]);
        // The host died while writing.
        journal(state, "dddd", "", &[ALREADY, INTENT, r#"{"time":"t","entry":"outcome","number":2,"detail":"ä"#]);
        let cut = std::fs::read(journal_dir(state).join("dddd.jsonl")).unwrap();
        std::fs::write(journal_dir(state).join("dddd.jsonl"), &cut[..cut.len() - 1]).unwrap();
        journal(state, "eeeee", "a", &[r#"{"time":"t","entry":"end","ok":true}"#]);
        std::fs::write(journal_dir(state).join("f.jsonl"), "no journal").unwrap();
        let runs: Vec<_> = list_runs(state)
            .iter()
            .map(|run| format!("{} {} {}", run.id, run.state, run.count_finished_steps()))
            .collect();
        assert_eq!(runs, ["eeeee done 0", "dddd interrupted 1", "ccc stopped 2", "bb done 2", "a resumed 1"]);
        let held = std::fs::File::open(journal_dir(state).join("dddd.jsonl")).unwrap();
        held.lock().unwrap();
        assert_eq!(find_run(state, "dd").unwrap().state, RunState::Running);
        let run = find_run(state, "ccc").unwrap();
        assert_eq!((run.planned.len(), run.allow.as_slice()), (2, ["quorum_at_risk".to_owned()].as_slice()));
        assert_eq!(run.steps[1].result["freed"], 5);
    }

    #[test]
    fn resumed_run_counts_as_running_and_leads_to_its_last_run() {
        let home = tempfile::tempdir().unwrap();
        let state = home.path();
        journal(state, "a", "", &[INTENT]);
        journal(state, "bb", "a", &[INTENT]);
        journal(state, "ccc", "bb", &[ALREADY]);
        journal(state, "dddd", "", &[]);
        let last = |id: &str| find_last_resume(state, find_run(state, id).unwrap()).id;
        assert_eq!(["a", "bb", "ccc", "dddd"].map(last), ["ccc", "ccc", "ccc", "dddd"]);
        let held = std::fs::File::open(journal_dir(state).join("ccc.jsonl")).unwrap();
        held.lock().unwrap();
        let states = ["a", "bb", "ccc", "dddd"].map(|id| find_run(state, id).unwrap().state);
        assert_eq!(states, [RunState::Running, RunState::Running, RunState::Running, RunState::Interrupted]);
    }

    #[test]
    fn run_is_found_by_a_unique_prefix() {
        let home = tempfile::tempdir().unwrap();
        let state = home.path();
        journal(state, "20261126T031500Z-defrag-1111", "", &[]);
        journal(state, "20261126T031500Z-defrag-1222", "", &[]);
        assert_eq!(find_run(state, "20261126T031500Z-defrag-12").unwrap().id, "20261126T031500Z-defrag-1222");
        std::fs::write(journal_dir(state).join("torn.jsonl"), "{\"time\"").unwrap();
        std::fs::write(journal_dir(state).join("empty.jsonl"), "").unwrap();
        assert_eq!(list_unreadable(state), ["torn"]);
        let wrong = ["2026", "", "20261126T031500Z-defrag-1112", "torn"];
        let wrong = wrong.map(|wanted| find_run(state, wanted).map(drop).unwrap_err());
        insta::assert_snapshot!(summarize_errors(wrong), @r#"
        run_ambiguous (id): "2026"
          help: `change list`
        run_not_found (id): ""
          help: `change list`
        run_not_found (id): "20261126T031500Z-defrag-1112"
          help: 20261126T031500Z-defrag-1111
        run_unreadable (id):
          help:
        "#);
    }

    #[test]
    fn finished_steps_are_known_after_several_interruptions() {
        let home = tempfile::tempdir().unwrap();
        let state = home.path();
        journal(state, "a", "", &[INTENT, DONE]);
        journal(state, "bb", "a", &[ALREADY]);
        let defragment = ChangeAction::from(DefragmentMember::new(crate::id::MemberId(0xb)));
        let resume_state = ResumeState::load(state, &find_run(state, "bb").unwrap());
        assert!(resume_state.has_done(&defragment) && !resume_state.has_done(&ChangeAction::from(ProveWrite)));
        journal(state, "ccc", "", &[INTENT]);
        assert!(!ResumeState::load(state, &find_run(state, "ccc").unwrap()).has_done(&defragment));
    }

    #[test]
    fn snapshot_file_is_reused_only_if_the_run_may_have_saved_it() {
        let home = tempfile::tempdir().unwrap();
        let state = home.path();
        let ours =
            |id: &str| ResumeState::load(state, &find_run(state, id).unwrap()).may_have_saved(Path::new("/backup.db"));
        let step = r#""step":{"action":"save_snapshot","path":"/backup.db","except":"b","reason":"y"}"#;
        let begun = format!(r#"{{"time":"t","entry":"intent","number":1,{step}}}"#);
        let ended = |word: &str| {
            format!(r#"{{"time":"t","entry":"outcome","number":1,{step},"outcome":"{word}","detail":""}}"#)
        };
        journal(state, "a", "", &[INTENT]);
        journal(state, "bb", "", &[&begun]);
        journal(state, "ccc", "", &[&begun, &ended("done")]);
        journal(state, "dddd", "ccc", &[&ended("already")]);
        // A failed last attempt saved nothing, even if earlier ones were interrupted or it was refused before it began.
        journal(state, "eeeee", "bb", &[&begun, &ended("failed")]);
        journal(state, "ffffff", "", &[&ended("failed")]);
        assert_eq!(["a", "bb", "ccc", "dddd", "eeeee", "ffffff"].map(ours), [false, true, true, true, false, false]);
        assert_eq!(find_run(state, "ffffff").unwrap().steps[0].action["action"], "save_snapshot");
    }

    #[test]
    fn completed_plan_is_not_planned_again() {
        let home = tempfile::tempdir().unwrap();
        let view = |members: &[u64]| {
            let members = members.iter().map(|id| build_member(*id, TestMemberState::Healthy, false, Some(1), 0));
            ClusterView { cluster_id: ClusterId(0xa), ..build_view(members.collect()) }
        };
        let remember = |steps: &str| {
            let plan = format!(r#"{{"operation":"member remove","cluster_id":"a","steps":[{steps}]}}"#);
            let first = format!(r#"{{"time":"t","entry":"plan","plan":{plan},"allow":[],"resumes":null}}"#);
            std::fs::create_dir_all(journal_dir(home.path())).unwrap();
            std::fs::write(journal_dir(home.path()).join("a.jsonl"), first).unwrap();
            ResumeState::load(home.path(), &find_run(home.path(), "a").unwrap())
        };
        let remove = r#"{"action":"remove_member","id":"b","reason":"it was asked for"}"#;
        let plan = remember(remove).find_completed_plan("member remove", &view(&[1, 2])).unwrap();
        assert_eq!(plan.steps[0].action, ChangeAction::from(RemoveMember { id: crate::id::MemberId(0xb) }));
        assert!(plan.steps[0].reason.ends_with(" run a"), "{}", plan.steps[0].reason);
        // The member is still there; a step leaves no trace; the plan is from another version; the plan was empty.
        assert!(remember(remove).find_completed_plan("member remove", &view(&[1, 0xb])).is_none());
        for steps in [&format!(r#"{remove},{{"action":"prove_write","reason":"x"}}"#), r#"{"action":"new"}"#, ""] {
            assert!(remember(steps).find_completed_plan("member remove", &view(&[1, 2])).is_none(), "{steps}");
        }
    }
}
