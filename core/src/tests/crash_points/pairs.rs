//! Each crash point, followed by another event, and then by a resume, `health` or `cluster recover`. Without
//! `ETCDSH_FULL_TEST`, each point gets a sample of the pairs.

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::id::MemberId;
use etcdsh_change::engine::journal::JournalEntry;
use etcdsh_change::unfinished::{UnfinishedChange, list_unfinished};
use etcdsh_observe::local_history::runs::{RunState, find_last_resume, find_run};
use itertools::iproduct;
use rstest::rstest;

use super::cases::{self, CrashCase};
use super::model_cluster::{ClusterShape, ModelCluster};
use super::recovery::RECOVER;
use super::{CrashPoint, ModelRun, create_dirs, resume_run};

/// One of this many pairs is in the sample. It shares no factor with their number, so all of them come up in turn.
const SAMPLE_STRIDE: usize = 7;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EventBetween {
    Nothing,
    Write,
    Fault,
    Compaction,
    Restart,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NextCommand {
    Resume,
    Health,
    Recover,
}

/// The operator of a cluster on which run 1 has crashed.
struct ModelOperator<'o> {
    crashed: &'o CrashCase,
    point: CrashPoint,
    dirs: &'o CallerDirs,
}

impl ModelOperator<'_> {
    /// Returns false if the change is refused.
    fn run_change(&mut self, case: &CrashCase) -> bool {
        let run = ModelRun::execute(case, self.point.clone(), (case.args)(), None, self.dirs);
        run.map(|run| self.finish(run)).is_ok()
    }

    fn resume(&mut self) -> bool {
        let last = find_last_resume(&self.dirs.state, find_run(&self.dirs.state, "1").unwrap());
        assert_eq!(last.state, RunState::Interrupted);
        resume_run(self.crashed, &self.point, &last, self.dirs).map(|run| self.finish(run)).is_ok()
    }

    fn finish(&mut self, mut run: ModelRun) {
        run.write_entry(JournalEntry::End { ok: true, code: None });
        self.point = run.current;
        self.point.write_state(self.dirs);
    }

    fn pass_event(&mut self, event: EventBetween) {
        match event {
            EventBetween::Nothing => {}
            EventBetween::Write => {
                (cases::PUT.prepare)(&mut self.point.cluster);
                self.run_change(&cases::PUT);
            }
            EventBetween::Fault => {
                self.point.cluster.kill_member(MemberId(3), "infra3");
                self.point.has_later_fault = true;
            }
            EventBetween::Compaction => _ = self.run_change(&cases::COMPACT),
            EventBetween::Restart => _ = self.run_change(&cases::RESTART_ANOTHER),
        }
    }

    fn list_warnings(&self) -> Vec<UnfinishedChange> {
        list_unfinished(self.dirs, &self.point.cluster.observe(), &[])
    }

    /// Runs what `health` suggests, until it has nothing to say.
    fn follow_health(&mut self) {
        for _ in 0..3 {
            let view = self.point.cluster.observe();
            match self.list_warnings().first() {
                Some(change) if change.is_next_step(&view) => assert!(self.resume(), "the resume is refused"),
                None if view.healthy_voters() == view.members.len() => return,
                _ => assert!(self.run_change(&RECOVER), "the recovery is refused"),
            }
        }
        panic!("the advice does not end: {:#?}", self.point.cluster.describe());
    }
}

/// Lists the names of the members, each with whether it votes and whether it runs.
fn list_members(cluster: &ModelCluster) -> Vec<(String, bool, bool)> {
    let members = cluster.observe().members.into_iter();
    let mut members: Vec<_> = members
        .map(|listed| (listed.member.name.clone(), !listed.member.is_learner, listed.known_status().is_some()))
        .collect();
    members.sort();
    members
}

fn check_pair(mut operator: ModelOperator<'_>, whole: &ModelRun, event: EventBetween, command: NextCommand) {
    let before = list_members(&whole.crash_points[0].cluster);
    let intended = list_members(&whole.current.cluster);
    let is_half_done = |cluster: &ModelCluster| ![&before, &intended].contains(&&list_members(cluster));
    let was_half_done = is_half_done(&operator.point.cluster);
    let is_old_removed = operator.point.cluster.observe().get(MemberId(2)).is_none();

    operator.point.write_state(operator.dirs);
    operator.pass_event(event);
    assert_eq!(find_run(&operator.dirs.state, "1").unwrap().state, RunState::Interrupted);

    let warnings = operator.list_warnings();
    if list_members(&operator.point.cluster) == intended {
        assert!(warnings.is_empty(), "{warnings:#?}");
    } else if was_half_done && is_half_done(&operator.point.cluster) {
        assert_eq!(warnings.len(), 1);
    }

    let mut must_finish = is_old_removed;
    match command {
        NextCommand::Health => must_finish |= was_half_done && event != EventBetween::Fault,
        NextCommand::Resume => {
            let is_resumed = operator.resume();
            assert!(is_resumed || event == EventBetween::Fault, "the resume is refused");
            must_finish |= is_resumed;
        }
        NextCommand::Recover => {
            assert!(operator.run_change(&RECOVER), "the recovery is refused");
            if is_old_removed {
                assert_eq!(list_members(&operator.point.cluster), intended);
            }
            if is_old_removed && was_half_done {
                assert_eq!(find_run(&operator.dirs.state, "1").unwrap().state, RunState::Superseded);
            }
        }
    }

    operator.follow_health();
    let end = list_members(&operator.point.cluster);
    assert!(end == intended || (end == before && !must_finish), "{end:?}");
}

#[rstest]
#[case::replace_stopped(cases::REPLACE_STOPPED)]
#[case::replace_without_data(cases::REPLACE_WITHOUT_DATA)]
#[case::move_member(cases::MOVE_MEMBER)]
#[case::move_and_retire(cases::MOVE_AND_RETIRE)]
#[case::join(cases::JOIN)]
#[case::join_like(cases::JOIN_LIKE)]
#[case::retire(cases::RETIRE)]
#[case::restart(cases::RESTART)]
#[case::restart_with_hooks(cases::RESTART_WITH_HOOKS)]
#[case::reboot(cases::REBOOT)]
#[case::set_quota(cases::SET_QUOTA)]
#[case::restart_one(cases::RESTART_ONE)]
#[case::recover(RECOVER)]
fn crashed_change_ends_with_the_intended_voters(#[case] change: CrashCase, #[values(3, 5)] voters: u64) {
    use {EventBetween::*, NextCommand::*};

    let (_home, dirs) = create_dirs();
    let mut cluster = ModelCluster::new(ClusterShape { voters, learner: false, leader: 1 }, change.access);
    (change.prepare)(&mut cluster);
    let mut args = (change.args)();
    if args.get("allow") == Some(&cases::allow_learners().1) {
        args.remove("allow");
    }
    let whole = ModelRun::execute(&change, CrashPoint::new(cluster), args, None, &dirs).unwrap();

    let stride = if std::env::var_os("ETCDSH_FULL_TEST").is_some() { 1 } else { SAMPLE_STRIDE };
    let pairs = iproduct!(&whole.crash_points, [Nothing, Write, Fault, Compaction, Restart], [Resume, Health, Recover]);
    for (point, event, command) in pairs.step_by(stride) {
        let operator = ModelOperator { crashed: &change, point: point.clone(), dirs: &dirs };
        let check = std::panic::AssertUnwindSafe(|| check_pair(operator, &whole, event, command));
        assert!(
            std::panic::catch_unwind(check).is_ok(),
            "{event:?} and {command:?} after:\n{}",
            point.journals.concat()
        );
    }
}
