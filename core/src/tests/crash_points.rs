//! Changes that crash at every point, on a cluster without servers. They are resumed with their journal, or repeated
//! without it, and have to end like an uninterrupted run. `tests/tests/it/changes/crash_points.rs` does this at a few
//! points on real clusters.

pub(super) mod cases;
mod model_cluster;
mod pairs;
mod recovery;

use std::path::PathBuf;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::Result;
use etcdsh_base::event::StepOutcome;
use etcdsh_base::units::{ClosureId, ElapsedTime};
use etcdsh_base::value::Record;
use etcdsh_change::actions::find_reason_to_skip;
use etcdsh_change::actions::restart_hook::HookClosures;
use etcdsh_change::engine::journal::JournalEntry;
use etcdsh_change::plan::guard::{ApprovedPlan, approve_after_catch_up};
use etcdsh_change::plan::resume::find_completion;
use etcdsh_change::{ChangeAction, ChangeOptions, PlanStep};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::local_history::runs::{RunRecord, RunState, find_run};
use rstest::rstest;

use crate::catalogue::find_entry;
use crate::ops::change::{restore_arguments, restore_hooks};
use cases::{
    ADD, ADD_ROLE, ADD_USER, CANCEL_DOWNGRADE, COMPACT, CrashCase, DEFRAG, DELETE, DELETE_ROLE, DELETE_USER,
    DISABLE_AUTH, DISARM, ENABLE_DOWNGRADE, GRANT_PERMISSION, GRANT_ROLE, MOVE_LEADER, MOVE_MEMBER,
    MOVE_MEMBER_BY_CLOSURE, PROMOTE, PUT, RECOVER_SPACE, REMOVE, REMOVE_WITH_ALARM, REPLACE_BY_CLOSURE,
    REPLACE_CORRUPT, REPLACE_STOPPED, REPLACE_WITHOUT_DATA, RESTART, RESTART_BY_CLOSURE, REVOKE_LEASE,
    REVOKE_PERMISSION, REVOKE_ROLE, SET_PASSWORD, UNDELETE, UPDATE,
};
use model_cluster::{ClusterShape, ModelCluster, ModelHostAccess};

/// The clusters at the start. The changes affect infra2, which leads in some of them.
const SHAPES: [ClusterShape; 4] = [
    ClusterShape { voters: 3, learner: false, leader: 1 },
    ClusterShape { voters: 3, learner: true, leader: 2 },
    ClusterShape { voters: 5, learner: false, leader: 2 },
    ClusterShape { voters: 5, learner: true, leader: 1 },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JournalState {
    Kept,
    Lost,
}

/// The state that a crashed process leaves.
#[derive(Clone)]
struct CrashPoint {
    cluster: ModelCluster,
    /// The journals of the run and of those that it resumed, oldest first.
    journals: Vec<String>,
    /// The actions that are done according to the journals.
    recorded: Vec<ChangeAction>,
    /// True if the journal lacks the outcome of an action that took effect.
    lacks_outcome: bool,
    /// True if a member has failed after the crash.
    has_later_fault: bool,
}

impl CrashPoint {
    fn new(cluster: ModelCluster) -> Self {
        CrashPoint { cluster, journals: Vec::new(), recorded: Vec::new(), lacks_outcome: false, has_later_fault: false }
    }

    /// Replaces the state directory. The IDs of the runs are their numbers, from 1.
    fn write_state(&self, dirs: &CallerDirs) {
        if dirs.state.exists() {
            std::fs::remove_dir_all(&dirs.state).unwrap();
        }

        self.cluster.write_snapshots();
        let directory = dirs.state.join("changes");
        std::fs::create_dir_all(&directory).unwrap();
        for (number, text) in (1..).zip(&self.journals) {
            std::fs::write(directory.join(format!("{number}.jsonl")), text).unwrap();
        }
    }
}

fn create_dirs() -> (tempfile::TempDir, CallerDirs) {
    let home = tempfile::tempdir().unwrap();
    let text = home.path().to_string_lossy().into_owned();
    (home, CallerDirs::from_env(PathBuf::from("/here"), |name| (name == "HOME").then(|| text.clone())))
}

/// A run on a model cluster, with all points at which it can crash.
struct ModelRun {
    current: CrashPoint,
    crash_points: Vec<CrashPoint>,
}

impl ModelRun {
    /// Plans, approves and executes a change.
    fn execute(
        case: &CrashCase,
        start: CrashPoint,
        args: Record,
        resumed: Option<&ResumeState>,
        dirs: &CallerDirs,
    ) -> Result<Self> {
        let mut view = start.cluster.observe();
        let (plan, allow) = (case.plan)(&mut view, args, resumed, dirs)?;
        let approved = approve_after_catch_up(plan, &view, &allow)?;
        let mut run = ModelRun { current: start, crash_points: Vec::new() };
        run.current.journals.push(String::new());
        let plan = approved.plan();
        let allow = approved.allowed_codes();
        let resumes = resumed.map(|state| state.run.as_str());
        run.write_entry(JournalEntry::Plan { plan, allow, resumes, selection: None });
        for (number, step) in (1..).zip(&plan.steps) {
            let outcome = run.execute_step(&approved, number, step, resumed)?;
            let word = outcome.word();
            if outcome == StepOutcome::Done {
                run.current.recorded.push(step.action.clone());
            }
            run.write_entry(JournalEntry::Outcome { number, step, outcome: word, detail: "", result: &None });
        }
        Ok(run)
    }

    /// Executes a step, up to its outcome. The other members have caught up before it.
    fn execute_step(
        &mut self,
        approved: &ApprovedPlan,
        number: usize,
        step: &PlanStep,
        resumed: Option<&ResumeState>,
    ) -> Result<StepOutcome> {
        let view = self.current.cluster.observe();
        let action = &step.action;
        let is_done = resumed.is_some_and(|state| find_completion(state, action).is_some());
        if is_done || find_reason_to_skip(&view, action).is_some() {
            return Ok(StepOutcome::Already);
        }
        if let Err(refused) = approved.check_step_again(step, &view) {
            // A resumed plan counts on the restart of a member that has failed since, but skips it as done.
            assert!(self.current.has_later_fault, "{action:?} was approved, and is refused now: {}", refused.reasons());
            return Err(refused.into());
        }
        self.write_entry(JournalEntry::Intent { number, step });
        if action.traits().is_restart() {
            self.current.cluster.stop_member(action.target_member().unwrap(), action.host_name().unwrap());
            self.crash_points.push(self.current.clone());
        }
        self.current.cluster.apply(action);
        self.current.lacks_outcome = true;
        self.crash_points.push(self.current.clone());
        Ok(StepOutcome::Done)
    }

    fn write_entry(&mut self, entry: JournalEntry<'_>) {
        let line = entry.into_line().unwrap();
        self.current.journals.last_mut().unwrap().push_str(&line);
        self.current.lacks_outcome = false;
        self.crash_points.push(self.current.clone());
    }
}

/// Resumes a crashed change with its journal, or repeats it on a host without one.
fn run_again(case: &CrashCase, point: &CrashPoint, journal: JournalState, dirs: &CallerDirs) -> Result<ModelRun> {
    if journal == JournalState::Lost {
        let mut start = CrashPoint::new(point.cluster.clone());
        start.cluster.forget_snapshots();
        start.write_state(dirs);
        return ModelRun::execute(case, start, (case.args)(), None, dirs);
    }

    point.write_state(dirs);
    let crashed = find_run(&dirs.state, &point.journals.len().to_string()).unwrap();
    assert_eq!(crashed.state, RunState::Interrupted);
    resume_run(case, point, &crashed, dirs)
}

fn resume_run(case: &CrashCase, point: &CrashPoint, crashed: &RunRecord, dirs: &CallerDirs) -> Result<ModelRun> {
    let closure = (case.access == ModelHostAccess::Closure).then_some(ClosureId(0));
    let options = ChangeOptions { dry_run: false, allow: Vec::new(), wait: ElapsedTime(0), yes: false };
    let mut args = restore_arguments(find_entry(case.operation).unwrap(), crashed, closure, &options).unwrap();
    let hook = (case.args)().get("before").map(|_| ClosureId(0));
    restore_hooks(&mut args, HookClosures { before: hook, while_stopped: hook, after: hook }).unwrap();
    let state = ResumeState::load(&dirs.state, crashed);
    ModelRun::execute(case, point.clone(), args, Some(&state), dirs)
}

/// Completes a crashed change, and compares the cluster with that after an uninterrupted run. Returns the further crash
/// points.
fn complete_change(
    case: &CrashCase,
    point: &CrashPoint,
    journal: JournalState,
    expected: &ModelCluster,
    dirs: &CallerDirs,
) -> Vec<CrashPoint> {
    let context = format!("{}, journal {journal:?}:\n{}", case.operation, point.journals.concat());
    let (end, crash_points) = match run_again(case, point, journal, dirs) {
        Ok(run) => (run.current.cluster, run.crash_points),
        // Without the journal, a stopped member may be down for any reason. The user starts it first.
        Err(error) if journal == JournalState::Lost && error.code() == "others_unhealthy" => {
            let mut started = point.clone();
            assert!(started.cluster.start_stopped_members(), "{error:?} after {context}");
            return complete_change(case, &started, journal, expected, dirs);
        }
        Err(error) => {
            let is_expected = journal == JournalState::Lost && case.refused.contains(&error.code());
            assert!(is_expected, "{error:?} after {context}");
            (point.cluster.clone(), Vec::new())
        }
    };
    assert_eq!(end.describe(), expected.describe(), "after {context}");
    if case.operation == MOVE_LEADER.operation {
        assert_eq!(end.leader(), expected.leader(), "after {context}");
    }
    let done = end.list_effects_without_trace();
    let all = expected.list_effects_without_trace();
    assert!(done.is_superset(&all), "only {done:?} of {all:?} after {context}");
    if journal == JournalState::Kept {
        let later = end.list_effects().iter().skip(point.cluster.list_effects().len());
        let repeated: Vec<_> = later.filter(|a| a.traits().leaves_no_trace && point.recorded.contains(a)).collect();
        assert!(repeated.is_empty(), "{repeated:?} is repeated after {context}");
    }
    crash_points
}

#[rstest]
fn crashed_change_is_completed(
    #[values(
        REPLACE_STOPPED,
        REPLACE_WITHOUT_DATA,
        REPLACE_CORRUPT,
        REPLACE_BY_CLOSURE,
        MOVE_MEMBER,
        MOVE_MEMBER_BY_CLOSURE,
        RESTART,
        RESTART_BY_CLOSURE,
        cases::RESTART_WITH_HOOKS,
        cases::REBOOT,
        cases::REBOOT_WITH_HOOKS,
        cases::SET_QUOTA,
        cases::SET_QUOTA_OF_STOPPED,
        cases::UNSET_QUOTA,
        DEFRAG,
        RECOVER_SPACE,
        COMPACT,
        DISARM,
        ADD,
        cases::JOIN,
        cases::JOIN_USED_HOST,
        cases::JOIN_LIKE,
        cases::RETIRE,
        cases::MOVE_AND_RETIRE,
        PROMOTE,
        REMOVE,
        REMOVE_WITH_ALARM,
        UPDATE,
        MOVE_LEADER,
        ENABLE_DOWNGRADE,
        CANCEL_DOWNGRADE,
        PUT,
        DELETE,
        UNDELETE,
        ADD_USER,
        SET_PASSWORD,
        DELETE_USER,
        GRANT_ROLE,
        REVOKE_ROLE,
        ADD_ROLE,
        DELETE_ROLE,
        GRANT_PERMISSION,
        REVOKE_PERMISSION,
        REVOKE_LEASE,
        DISABLE_AUTH,
        cases::STOP,
        cases::START,
        cases::START_ADDED,
        cases::RESTART_ONE,
        cases::ARCHIVE
    )]
    change: CrashCase,
    #[values(JournalState::Kept, JournalState::Lost)] journal: JournalState,
) {
    for shape in SHAPES {
        let (_home, dirs) = create_dirs();
        let mut cluster =
            ModelCluster::new(ClusterShape { learner: shape.learner || change.needs_learner, ..shape }, change.access);
        (change.prepare)(&mut cluster);
        let whole = ModelRun::execute(&change, CrashPoint::new(cluster), (change.args)(), None, &dirs).unwrap();
        let expected = &whole.current.cluster;
        for (at, point) in whole.crash_points.iter().enumerate() {
            // Without the journal, nothing distinguishes points with the same cluster.
            let is_known = at > 0 && whole.crash_points[at - 1].cluster == point.cluster;
            if journal == JournalState::Lost && is_known {
                continue;
            }
            let further = complete_change(&change, point, journal, expected, &dirs);
            // A second crash, where it leaves the most behind. One cluster is enough for it.
            if shape.voters == 3 && !shape.learner && point.lacks_outcome {
                for second in further.iter().filter(|second| second.lacks_outcome) {
                    complete_change(&change, second, journal, expected, &dirs);
                }
            }
        }
    }
}
