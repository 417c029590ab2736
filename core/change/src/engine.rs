//! The executor of approved plans: journal, lock, the steps in order, and the report. It knows actions only by
//! [`Action`].
//!
//! [`Action`]: crate::actions::Action

pub mod journal;
pub mod left_stopped;
pub mod lock;
pub mod named_lock;
mod recheck;
pub mod safety_snapshots;
pub mod shared_lock;
pub mod shutdowns;
mod situation;
mod start_settings;
mod step;
pub mod submit;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::{OperationEvent, StepOutcome};
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::value::to_value;
use etcdsh_base::wait::sleep;
use etcdsh_client::rpc::{Cluster, StatusResponse};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::call::script::StartedRun;
use etcdsh_observe::local_history::runs::{RunRecord, list_runs};
use etcdsh_observe::members::{ObserveDepth, observe_cluster};
use etcdsh_observe::ready_pods::report_unready_pods;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::{ClusterView, MemberView};
use futures_util::future::LocalBoxFuture;
use tracing::Instrument;

use crate::actions::restore_cluster::ClusterRestore;
use crate::actions::{ChangeAction, MemberDowntime, MoveLeader, find_reason_to_skip};
use crate::engine::journal::{JournalEntry, RunJournal};
use crate::engine::lock::{LockRequest, write_while};
use crate::engine::shared_lock::RunLock;
use crate::gate::GateState;
use crate::plan::guard::ApprovedPlan;
use crate::plan::hosts::HostClosures;
use crate::plan::resume::{find_completion, has_begun_replacement};
use crate::report::{ChangeReport, ChangeStopped, QuorumReport, StepReport};
use crate::{ChangePlan, PlanStep, report_dry_run};
use step::StepResult;

pub use step::OutcomeUnknown;
pub use step::{RunningStep, StepEffect};
pub(crate) use step::{WritePermit, assess_serving, assess_shown, describe_health, describe_wait};

/// The time for which a server may refuse a change because connections have not settled. Its own limit is five seconds.
const CONNECTION_SETTLE_TIME: Duration = Duration::from_secs(15);
/// The time limit of the last observation after Ctrl-C.
const FINAL_OBSERVE_TIMEOUT: Duration = Duration::from_millis(500);
/// The time for which the view of a plan also describes the cluster after a write.
const CURRENT_VIEW_AGE: Duration = Duration::from_secs(1);
/// The time limit for a reboot, unless the user has set one.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);
/// The lowest expected copy speed, in bytes a second.
const MIN_COPY_SPEED: i64 = 5_000_000;

/// The state of a run, which all its steps share.
pub struct Executor<'r> {
    pub(crate) ctx: &'r CallContext<'r>,
    pub(crate) cluster: &'r Arc<Cluster>,
    pub(crate) approved: &'r ApprovedPlan,
    /// The time limit of a step.
    pub(crate) timeout: Duration,
    pub(crate) closures: HostClosures,
    /// The new cluster, if the plan is a restore.
    pub(crate) restore: Option<&'r ClusterRestore>,
    /// The ID that the server assigned to an added member.
    pub(crate) added: Cell<Option<MemberId>>,
    /// The same ID if this run has sent the request, until the member gets its join WAL.
    pub(crate) just_added: Cell<Option<MemberId>>,
    /// The cluster as it was when the last step was confirmed.
    pub(crate) last_view: RefCell<ClusterView>,
    /// Set once this run or the interrupted one has applied a step. The cluster then needs time to settle.
    has_applied_step: Cell<bool>,
    /// Set once it has begun to take the data or the membership of a member, so that a plain start no longer helps.
    has_begun_replacement: Cell<bool>,
    /// Set from a restart until the checks of the plan have been repeated.
    needs_recheck: Cell<bool>,
    pub(crate) lock: RunLock,
    pub(crate) gate: GateState,
    /// The members that a hook has skipped.
    pub(crate) skipped: RefCell<BTreeSet<MemberId>>,
    /// The member of the last restart or hook that has begun.
    member_in_work: RefCell<Option<String>>,
    /// The members whose hosts have shown whether a shutdown is scheduled, with what they have shown first.
    readable_hosts: RefCell<BTreeMap<String, etcdsh_host::BootPhase>>,
}

/// Executes a plan.
///
/// # Errors
/// [`ChangeStopped`], with the report so far, if a step failed or Ctrl-C was pressed; a journal error before anything
/// was changed; or another change holds the lock.
fn execute_plan<'a>(
    ctx: &'a CallContext<'_>,
    approved: ApprovedPlan,
    before: &'a ClusterView,
    timeout: Duration,
    closures: HostClosures,
    restore: Option<&'a ClusterRestore>,
) -> LocalBoxFuture<'a, Result<ChangeReport>> {
    Box::pin(async move {
        if let Some(replay) = ctx.replay() {
            return crate::simulate::replay::apply_plan(replay, ctx, approved.plan(), before, closures);
        }

        let started = Instant::now();
        let plan = approved.plan();
        confirm_plan(ctx, plan, before)?;
        let journal = RunJournal::create(&ctx.caller_dirs().state, plan.operation)?;
        let resumes = ctx.resume_state().map(|state| state.run.as_str());
        // The client of a restore or a recovery has other endpoints than the call.
        let selection = (ctx.current_profile)().as_ref().map(etcdsh_client::profile::StoredSelection::new);
        journal.write_entry(JournalEntry::Plan { plan, allow: approved.allowed_codes(), resumes, selection })?;
        safety_snapshots::record_recipients(ctx, plan, &journal)?;
        add_to_script(ctx, plan, before, &journal);
        let mut report = ChangeReport::new(plan, before, Some(journal.path()));

        let end_before_steps = |error: &Error| {
            let _ = journal.write_entry(JournalEntry::End { ok: false, code: Some(error.code()) });
        };
        let acquired = acquire_lock(ctx, before, &approved, restore, journal.run_id(), timeout).await;
        let lock = acquired.inspect_err(end_before_steps)?;

        let mut run = Executor::new(ctx, &approved, before, timeout, closures, restore, lock)?;
        let is_current = Box::pin(run.check_stops_current(before)).await;
        if let Err(error) = is_current.inspect_err(end_before_steps) {
            run.lock.release().await;
            return Err(error);
        }

        let outcome = run.run_locked(before, &journal, &mut report).await;
        let stops = run.lock.read_stops();
        if run.is_replacing_cluster() {
            run.lock.let_expire();
        }
        run.lock.release().await;

        // Every step is in the journal already, so a missing last line loses nothing.
        let _ = journal
            .write_entry(JournalEntry::End { ok: outcome.is_ok(), code: outcome.as_ref().err().map(Error::code) });
        if run.gate.has_turned_back() {
            let _ = journal.write_entry(JournalEntry::Undone);
        }

        // Writes are frequent, and change nothing about the members.
        let is_quick_write = outcome.is_ok() && plan.only_writes_keys() && started.elapsed() < CURRENT_VIEW_AGE;
        let is_observed = !is_quick_write && !plan.has_step(|traits| traits.is_on_hosts);
        let observed = if is_observed { observe_at_end(ctx).await } else { None };
        let after = observed.clone().unwrap_or_else(|| run.last_view.borrow().clone());
        report.ok = outcome.is_ok();
        run.add_final_state(&mut report, &after);

        if let Err(error) = outcome {
            let error = Box::pin(run.add_situation(error, stops, observed.as_ref())).await;
            let Some(restore) = restore else { return Err(run.explain_stop(report, &after, error)) };

            restore.delete_copies().await;
            if run.gate.has_turned_back() {
                run.encrypt_snapshots(journal, &mut report).await;
                return Err(error);
            }
            return Err(restore.explain_failure(error, |error| run.explain_stop(report, &after, error)));
        }

        if restore.is_some() || plan.has_step(|traits| traits.starts_process) {
            Box::pin(report_unready_pods(ctx, &after)).await;
        }
        run.encrypt_snapshots(journal, &mut report).await;
        Ok(run.summarize_success(report))
    })
}

/// Tells the script of the call about a run that starts.
fn add_to_script(ctx: &CallContext<'_>, plan: &ChangePlan, before: &ClusterView, journal: &RunJournal) {
    let Some(runs) = ctx.script_runs else { return };

    // A script can write very many keys.
    let members = if plan.only_writes_keys() { &[] } else { before.members.as_slice() };
    runs.add_run(StartedRun {
        journal: journal.path().to_owned(),
        cluster: ctx.name_source(),
        has_hosts: ctx.require_settings().is_ok_and(|profile| profile.hosts.is_some()),
        members: members.iter().map(|listed| listed.member.clone()).collect(),
        titles: plan.steps.iter().map(|step| step.describe_in_words(before)).collect(),
    });
}

/// Lets the user confirm a destructive plan, if the profile demands that.
///
/// # Errors
/// It was not confirmed.
pub fn confirm_plan(ctx: &CallContext<'_>, plan: &ChangePlan, view: &ClusterView) -> Result<()> {
    let Some(confirmation) = ctx.confirmation else { return Ok(()) };
    let loses_values = plan.difference.as_ref().is_some_and(|edits| edits.deleted.count + edits.changed.count > 0);
    let mut pending = plan.actions().filter(|action| find_reason_to_skip(view, action).is_none());
    if !pending.any(|action| confirmation.is_destructive || loses_values || action.is_destructive()) {
        return Ok(());
    }

    let report = ChangeReport { refusals: Vec::new(), ..report_dry_run(plan.clone(), view, &[]) };
    confirmation.obtain(&report.build_question(&ctx.name_source()))
}

/// Only one change at a time may change the membership or take members down. A change with nothing left to do needs no
/// lock.
async fn acquire_lock(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    approved: &ApprovedPlan,
    restore: Option<&ClusterRestore>,
    run: &str,
    timeout: Duration,
) -> Result<RunLock> {
    let plan = approved.plan();
    let mut lock = RunLock::join(ctx, view.cluster_id).await?;
    let request = LockRequest {
        run,
        operation: plan.operation,
        label: None,
        takes_members_down: plan.has_step(|traits| traits.downtime != MemberDowntime::None || traits.is_on_hosts),
        needs_write_permission: plan.has_step(|traits| traits.stops_process),
        ignores_holder: approved.allowed_codes().contains(&RefusalCode::ChangeUnderWay),
        timeout,
    };

    if let Some(restore) = restore
        && restore.list_pending().next().is_some()
    {
        lock.acquire_for_restore(ctx, view, &request, !restore.is_of_recovery()).await?;
    } else if plan.actions().any(|action| action.traits().needs_lock && find_reason_to_skip(view, action).is_none()) {
        lock.acquire(ctx, view, &request).await?;
    } else if restore.is_some() {
        // A resumed restore still starts the members that have their data.
        lock.acquire_on_hosts(ctx, view, &request).await?;
    }
    Ok(lock)
}

/// Observes the cluster once more for a report. After Ctrl-C this wait is short.
pub async fn observe_at_end(ctx: &CallContext<'_>) -> Option<ClusterView> {
    let cluster = ctx.cluster.as_ref()?;
    let given_up = async {
        ctx.cancel_token().cancelled().await;
        sleep(FINAL_OBSERVE_TIMEOUT).await;
    };

    tokio::select! {
        observed = observe_cluster(cluster, ObserveDepth::Reads) => observed.ok(),
        () = given_up => None,
    }
}

/// Returns why the lock cannot be written, if the cluster accepts no writes.
fn find_lock_obstacle(view: &ClusterView) -> Option<String> {
    let has = match view.alarms.first() {
        // A member that rejects writes for lack of space raises its own alarm.
        Some(alarm) => format!("a {} alarm", alarm.kind.word().to_uppercase()),
        None if !view.accepts_writes() => "no quorum".to_owned(),
        None => return None,
    };
    Some(format!("etcd cannot hold the lock while the cluster has {has}"))
}

/// Checks that no other run resumed the same change while this one waited for the lock.
fn check_not_resumed(ctx: &CallContext<'_>, id: &str) -> Result<()> {
    let Some(state) = ctx.resume_state() else { return Ok(()) };
    let all = list_runs(&ctx.caller_dirs().state);
    // A run without steps is still waiting for the lock too.
    let is_other_resume =
        |run: &&RunRecord| run.id != id && run.resumes.as_ref() == Some(&state.run) && !run.steps.is_empty();
    match all.iter().find(is_other_resume) {
        Some(other) => {
            Err(Error::from(AlreadyResumed { run: state.run.clone(), by: other.id.clone() }).mark_not_sent())
        }
        None => Ok(()),
    }
}

/// A step with its position in the plan, counted from one.
#[derive(Clone, Copy)]
struct NumberedStep<'p> {
    step: &'p PlanStep,
    number: usize,
}

impl<'r> Executor<'r> {
    fn new(
        ctx: &'r CallContext<'r>,
        approved: &'r ApprovedPlan,
        before: &ClusterView,
        timeout: Duration,
        closures: HostClosures,
        restore: Option<&'r ClusterRestore>,
        lock: RunLock,
    ) -> Result<Self> {
        Ok(Executor {
            ctx,
            cluster: ctx.require_cluster()?,
            approved,
            timeout,
            closures,
            restore,
            added: Cell::new(None),
            just_added: Cell::new(None),
            last_view: RefCell::new(before.clone()),
            has_begun_replacement: Cell::new(ctx.resume_state().is_some_and(has_begun_replacement)),
            needs_recheck: Cell::new(false),
            lock,
            gate: GateState::default(),
            skipped: RefCell::default(),
            member_in_work: RefCell::default(),
            readable_hosts: RefCell::default(),
            has_applied_step: Cell::new(ctx.resume_state().is_some()),
        })
    }

    pub(crate) fn plan(&self) -> &'r ChangePlan {
        self.approved.plan()
    }

    pub(crate) fn allows(&self, code: RefusalCode) -> bool {
        self.approved.allowed_codes().contains(&code)
    }

    /// Returns the time limit for a step that copies or reads a whole database. It grows with the size of the database.
    pub(crate) fn copy_timeout(&self) -> Duration {
        let largest = self.last_view.borrow().statuses().map(|status| status.db_size).max();
        self.timeout + Duration::from_secs(u64::try_from(largest.unwrap_or(0) / MIN_COPY_SPEED).unwrap_or(0))
    }

    /// Returns the time limit for a host to come back.
    pub(crate) fn boot_timeout(&self) -> Duration {
        let is_chosen = self.ctx.was_given("wait") && self.ctx.resume_state().is_none();
        if is_chosen { self.timeout } else { self.timeout.max(BOOT_TIMEOUT) }
    }

    fn is_skipped(&self, action: &ChangeAction) -> bool {
        action.rolled_member().is_some_and(|id| self.skipped.borrow().contains(&id))
    }

    /// Returns the time limit for connections to settle, and for the effect of a lost response to show.
    pub(crate) fn settle_timeout(&self) -> Duration {
        self.timeout.min(CONNECTION_SETTLE_TIME)
    }

    pub(crate) async fn observe_members(&self) -> Result<ClusterView> {
        self.ctx.run_cancellable(observe_cluster(self.cluster, ObserveDepth::Reads)).await
    }

    /// Like [`Self::observe_members`], but fails if missing permissions hide their health.
    pub(crate) async fn observe(&self) -> Result<ClusterView> {
        self.observe_members().await?.require_access()
    }

    /// Asks one member for its status, which needs no round of Raft. Returns none unless that member responds.
    pub(crate) async fn read_member_status(&self, member: &MemberView) -> Option<StatusResponse> {
        let node = self.cluster.node(member.endpoint.as_ref()?).ok()?;
        let status = self.ctx.run_cancellable(node.member_status(self.cluster.call_deadline())).await.ok()?;
        (status.member_id == member.member.id).then_some(status)
    }

    /// Keeps a confirmed view for the later steps and the report.
    pub(crate) fn keep_view(&self, view: ClusterView) {
        let mut last = self.last_view.borrow_mut();
        *last = ClusterView { inputs: std::mem::take(&mut last.inputs), ..view };
    }

    /// Returns whether the run has begun to stop the cluster that it replaces. The lock ends with that cluster.
    fn is_replacing_cluster(&self) -> bool {
        self.restore.is_some() && self.gate.has_begun_stop()
    }

    /// Checks that the wait for the lock has not outdated the plan, and runs it.
    async fn run_locked(
        &mut self,
        before: &ClusterView,
        journal: &RunJournal,
        report: &mut ChangeReport,
    ) -> Result<()> {
        if self.closures.calls_user_code() {
            self.lock.open_scope(self.ctx, journal.run_id())?;
        }
        self.check_members_unchanged().await?;
        if self.lock.excludes_others() {
            check_not_resumed(self.ctx, journal.run_id())?;
        }

        self.run_steps(before, journal, report).await
    }

    /// Runs the steps in order, and stops at the first error. Steps that run at the same time all run to their end.
    async fn run_steps(&self, before: &ClusterView, journal: &RunJournal, report: &mut ChangeReport) -> Result<()> {
        let plan = self.plan();
        for action in plan.actions() {
            action.prepare(self).await.map_err(Error::mark_not_sent)?;
        }

        let numbered: Vec<_> = plan.steps.iter().zip(1..).map(|(step, number)| NumberedStep { step, number }).collect();
        let runs_together = |step: &PlanStep| step.action.traits().runs_together;
        let mut groups = numbered.chunk_by(|one, next| runs_together(one.step) && runs_together(next.step));
        while let Some(group) = groups.next() {
            if let Err(error) = self.run_group(group, before, journal, report).await {
                for later in groups.flatten() {
                    report.steps.push(StepReport::new(later.step, before, StepOutcome::Skipped, Duration::ZERO));
                }
                return Err(error);
            }
        }

        if self.needs_recheck.take() {
            Box::pin(self.warn_after_last_restart()).await;
        }
        for action in plan.actions() {
            action.clean_up(self).await?;
        }
        Box::pin(self.remove_start_settings()).await;
        Ok(())
    }

    /// Runs steps at the same time, adds all of them to the report, and returns the first error in the plan's order.
    async fn run_group(
        &self,
        group: &[NumberedStep<'_>],
        before: &ClusterView,
        journal: &RunJournal,
        report: &mut ChangeReport,
    ) -> Result<()> {
        for &NumberedStep { step, number } in group {
            if !self.is_skipped(&step.action) {
                self.ctx.send_event(&OperationEvent::Step {
                    number,
                    of: self.plan().steps.len(),
                    step: step.describe(before),
                    title: step.describe_in_words(before),
                });
            }
        }

        let runs = group.iter().map(|planned| self.run_planned_step(planned.step, planned.number, before, journal));
        let mut first_error = None;
        for (rows, planned) in join_all(runs).await.into_iter().zip(group) {
            for (row, result) in rows {
                report.add_step(row, planned.step.action.traits());
                if let Err(error) = result {
                    first_error.get_or_insert(error);
                }
            }
        }

        match first_error {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Runs a step of the plan, after the leadership transfer that it may need.
    async fn run_planned_step(
        &self,
        step: &PlanStep,
        number: usize,
        before: &ClusterView,
        journal: &RunJournal,
    ) -> Vec<(StepReport, Result<()>)> {
        let mut results = Vec::new();
        if let Some(transfer) = self.find_leader_transfer(&step.action).await {
            results.push(self.run_and_record_step(&transfer, number, before, journal).await);
        }
        if results.iter().all(|(_, ended)| ended.is_ok()) {
            results.push(self.run_and_record_step(step, number, before, journal).await);
        }
        results
    }

    /// Returns a leadership transfer that is needed before a member is taken down. The member may have become the
    /// leader after planning.
    async fn find_leader_transfer(&self, action: &ChangeAction) -> Option<PlanStep> {
        if action.traits().downtime == MemberDowntime::None
            || self.is_skipped(action)
            || self.find_earlier_completion(action).is_some()
        {
            return None;
        }

        let id = action.target_member()?;
        let serving = self.last_view.borrow().get(id).filter(|member| member.is_serving()).cloned();
        if let Some(member) = serving
            && self.read_member_status(&member).await.is_some_and(|status| status.leader != Some(id))
        {
            return None;
        }

        let view = self.observe_members().await.ok()?;
        let leads = view.leader().is_some_and(|leader| leader.member.id == id);
        if !leads || find_reason_to_skip(&view, action).is_some() {
            return None;
        }

        let next = view.choose_transferee()?;
        let action = MoveLeader { to: next.member.id, from: Some(id) }.into();
        Some(PlanStep { action, reason: "the current leader is about to go down".to_owned() })
    }

    /// Returns the reason to skip an action that an earlier run completed, if the cluster cannot show it.
    fn find_earlier_completion(&self, action: &ChangeAction) -> Option<String> {
        find_completion(self.ctx.resume_state()?, action)
    }

    async fn run_and_record_step(
        &self,
        step: &PlanStep,
        number: usize,
        before: &ClusterView,
        journal: &RunJournal,
    ) -> (StepReport, Result<()>) {
        let start = Instant::now();
        let word = step.action.word();
        let last_endpoint = RefCell::new(None);
        let added_before = self.added.get();

        let span = tracing::info_span!("step", number, step = word);
        let work = Box::pin(self.run_step(step, number, journal, &last_endpoint)).instrument(span.clone());
        let ended =
            if step.action.traits().needs_log_entries { write_while(self.ctx, before, work).await } else { work.await };
        let StepResult { outcome, effect: StepEffect { detail, result, .. }, error } =
            ended.unwrap_or_else(StepResult::from_error);

        let entry = JournalEntry::Outcome { number, step, outcome: outcome.word(), detail: &detail, result: &result };
        let written = journal.write_entry(entry);
        self.ctx.send_event(&OperationEvent::Outcome {
            number,
            step: word.to_owned(),
            outcome,
            detail: detail.clone(),
        });

        let row = StepReport { detail, result, ..StepReport::new(step, before, outcome, start.elapsed()) };
        let member = match self.added.get() {
            Some(id) if added_before.is_none() => format!("{} ({id})", row.target),
            _ => row.target.clone(),
        };
        let endpoint = last_endpoint.take().map(tracing::field::display);
        tracing::info!(parent: &span, member, endpoint, took = ?start.elapsed(), outcome = outcome.word(), "step");

        match error {
            Some(error) => (row, Err(error)),
            None => (row, written),
        }
    }

    /// Adds the cluster after the run to its report, whether or not the run has succeeded.
    fn add_final_state(&self, report: &mut ChangeReport, after: &ClusterView) {
        report.after = QuorumReport::from_view(after);
        report.member_id = self.added.get();
        for action in self.plan().actions() {
            action.finish(self, after, report);
        }
    }

    fn summarize_success(&self, mut report: ChangeReport) -> ChangeReport {
        let plan = self.plan();
        // Unless a member was added, or an action has named one, the change is about that of its last step.
        if report.member_id.is_none()
            && let Some(last) = plan.steps.last()
        {
            report.member_id = last.action.target_member();
        }

        let advice = plan.actions().rev().find_map(|action| action.describe_result(self, &report));
        let times = report.steps.iter().map(|step| step.took.to_duration());
        let took: Duration =
            if plan.has_step(|traits| traits.runs_together) { times.max().unwrap_or_default() } else { times.sum() };
        report.with_result(&self.ctx.name_source(), took, advice)
    }

    fn explain_stop(&self, report: ChangeReport, after: &ClusterView, mut error: Error) -> Error {
        if let Some(advice) =
            self.plan().actions().find_map(|action| action.advise_after_stop(self, after, error.code()))
        {
            error = error.with_help(&advice);
        }

        // An error thrown by a closure keeps its original value.
        let native = error.take_native();
        let situation = error.take_situation();
        Error::from(ChangeStopped {
            operation: report.operation.clone(),
            done: report.count_done().min(report.plan.len()),
            of: report.plan.len(),
            by_closure: self.closures.calls_user_code(),
            profile: self.cluster.profile().name.clone(),
            report: to_value(&report.with_summary(&self.ctx.name_source()).join_summary()).ok(),
            source: error,
        })
        .with_native(native)
        .with_situation(situation)
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the plan is for cluster {planned}, but the endpoints now belong to cluster {found}")]
#[info(code = "cluster_mismatch")]
#[help("check the endpoints; the other cluster was not changed")]
pub struct ClusterChanged {
    pub planned: ClusterId,
    pub found: ClusterId,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {run} was already resumed by run {by}")]
#[info(code = "already_resumed")]
#[help("`change show {by}` shows the steps of the later run; if that run did not finish, run `change resume {by}`")]
pub struct AlreadyResumed {
    pub run: String,
    pub by: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("no healthy voter is available")]
#[info(code = "no_quorum", sent = SendState::Never)]
#[help("restart the voters first; `health` shows which ones are down")]
pub struct NoHealthyVoter;

#[cfg(test)]
mod tests {
    use etcdsh_base::id::MemberId;
    use etcdsh_client::rpc::{Alarm, AlarmKind};
    use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view};

    use super::*;

    #[test]
    fn missing_lock_is_explained() {
        let view = |state, alarms| {
            let leader = build_member(1, TestMemberState::Healthy, false, Some(1), 0);
            ClusterView { alarms, ..build_view(vec![leader, build_member(2, state, false, Some(1), 0)]) }
        };
        let full = vec![Alarm { member_id: MemberId(1), kind: AlarmKind::NoSpace }];
        assert_eq!(find_lock_obstacle(&view(TestMemberState::Healthy, vec![])), None);
        assert!(find_lock_obstacle(&view(TestMemberState::Healthy, full)).unwrap().contains("NOSPACE"));
        assert!(find_lock_obstacle(&view(TestMemberState::Down, vec![])).unwrap().contains("quorum"));
    }
}
