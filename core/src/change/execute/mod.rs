//! Execution of an approved plan. The cluster is checked again before each step, and a step that is already done is skipped. After a lost
//! response the cluster is read to find the outcome; the request is never repeated. `run` executes a step, `send` sends requests to
//! servers, `host` acts on hosts, and `check` has the steps that change nothing.

mod check;
mod host;
mod keys;
mod restore_keys;
mod run;
mod send;

use std::time::{Duration, Instant};

use tracing::Instrument;

use crate::change::guard::ApprovedPlan;
use crate::change::journal::{JournalEntry, RunJournal};
use crate::change::lock::{ChangeLock, write_while};
use crate::change::plan::{ChangeAction, ChangePlan, PlanStep};
use crate::change::record::{RunRecord, list_runs};
use crate::change::report::{ChangeReport, QuorumReport, StepReport};
use crate::change::snapshots::delete_old_snapshots;
use crate::change::step_errors::AlreadyResumed;
use crate::change::stopped::ChangeStopped;
use crate::change::view::ClusterView;
use crate::context::CallContext;
use crate::error::{Error, Result};
use crate::event::{OperationEvent, StepOutcome};
use crate::id::MemberId;
use crate::value::{Value, to_value};
use host::build_start_config;
pub use host::{HostClosures, HostTask, RestartTask};
pub(crate) use keys::{KeysChanged, refuse_large_value};
use run::{Executor, StepResult};

/// Executes a plan.
///
/// # Errors
/// [`ChangeStopped`], with the report so far, if a step failed or Ctrl-C was pressed; a journal error before anything was changed; or
/// another change holds the lock.
pub async fn execute_plan(
    ctx: &CallContext<'_>,
    approved: ApprovedPlan,
    before: &ClusterView,
    bound: Duration,
    closures: HostClosures,
) -> Result<ChangeReport> {
    let plan = approved.plan();
    let mut journal = RunJournal::create(&ctx.caller_dirs().state, plan.operation)?;
    let resumes = ctx.resume_state().map(|state| state.run.as_str());
    journal.write_entry(JournalEntry::Plan { plan, allow: approved.allowed_codes(), resumes })?;
    let mut report = ChangeReport::new(plan, before, Some(journal.path()));
    // Only one change at a time may change the membership or take members down. A change with nothing left to do needs no lock.
    let is_left = |step: &&PlanStep| before.find_reason_to_skip(&step.action).is_none();
    let needs_lock = plan.steps.iter().filter(is_left).any(|step| step.action.needs_lock());
    let lock = match find_lock_obstacle(before) {
        _ if !needs_lock => None,
        Some(message) => {
            ctx.send_event(&OperationEvent::Warning { message });
            None
        }
        None => {
            Some(ChangeLock::acquire(ctx, before, plan, journal.run_id(), bound).await.map_err(Error::mark_not_sent))
        }
    };
    let lock = lock
        .transpose()
        .inspect_err(|error| drop(journal.write_entry(JournalEntry::End { ok: false, code: Some(error.code()) })))?;
    let mut run = Executor::new(ctx, &approved, before, bound, closures)?;
    let done = async {
        if lock.is_some() {
            run.check_members_unchanged().await?;
            check_not_resumed(ctx, journal.run_id())?;
        }
        run.set_join_guard().await.map_err(Error::mark_not_sent)?;
        run_steps(&mut run, plan, before, &mut journal, &mut report).await?;
        run.remove_join_guard().await
    };
    let done = done.await;
    if let Some(lock) = lock {
        lock.release().await;
    }
    if let Err(error) = done {
        // This error matters more than a journal that cannot be closed.
        let _ = journal.write_entry(JournalEntry::End { ok: false, code: Some(error.code()) });
        return Err(build_stopped_error(&run, report, error).await);
    }
    // Every step is already in the journal, so a missing last line loses nothing.
    let _ = journal.write_entry(JournalEntry::End { ok: true, code: None });
    if plan.steps.iter().any(|step| matches!(step.action, ChangeAction::SaveSnapshot { .. })) {
        delete_old_snapshots(&ctx.caller_dirs().state, plan.cluster_id);
    }
    // Every step is done and confirmed, so a failure of this last check is no error.
    let after = run.observe_finally().await;
    report.ok = true;
    report.after = QuorumReport::from_view(&after);
    report.member_id = run.added.or_else(|| plan.steps.last().and_then(|step| step.action.target_member()));
    report.start = find_start_settings(plan, &run, &after);
    Ok(report)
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

/// Runs the steps in order, and stops at the first error.
async fn run_steps(
    run: &mut Executor<'_, '_>,
    plan: &ChangePlan,
    before: &ClusterView,
    journal: &mut RunJournal,
    report: &mut ChangeReport,
) -> Result<()> {
    for (at, step) in plan.steps.iter().enumerate() {
        let number = at + 1;
        run.ctx.send_event(&OperationEvent::Step { number, of: plan.steps.len(), step: describe_step(step, before) });
        let mut result = Ok(());
        if let Some(first) = run.find_leader_transfer(&step.action).await {
            result = run_and_record_step(run, &first, number, before, journal, report).await;
        }
        if result.is_ok() {
            result = run_and_record_step(run, step, number, before, journal, report).await;
        }
        if let Err(error) = result {
            let rest = plan.steps.iter().skip(number).map(|step| report_skipped(step, before));
            report.steps.extend(rest);
            return Err(error);
        }
    }
    Ok(())
}

/// Runs one step, and records its outcome.
async fn run_and_record_step(
    run: &mut Executor<'_, '_>,
    step: &PlanStep,
    number: usize,
    before: &ClusterView,
    journal: &mut RunJournal,
    report: &mut ChangeReport,
) -> Result<()> {
    let start = Instant::now();
    run.last_endpoint = None;
    let span = tracing::info_span!("step", number, step = step.action.word());
    let (ctx, work) = (run.ctx, Box::pin(run.run_step(step, number, journal)).instrument(span.clone()));
    let step_result = match step.action {
        ChangeAction::StartMember { .. } | ChangeAction::RestartMember { .. } | ChangeAction::PromoteMember { .. } => {
            write_while(ctx, before, work).await
        }
        _ => work.await,
    };
    let StepResult { outcome, detail, result, error } = step_result.unwrap_or_else(StepResult::from_error);
    let entry = JournalEntry::Outcome { number, step, outcome: outcome.word(), detail: &detail, result: &result };
    let written = journal.write_entry(entry);
    run.ctx.send_event(&OperationEvent::Outcome {
        number,
        step: step.action.word().to_owned(),
        outcome,
        detail: detail.clone(),
    });
    let (member, endpoint) = (run.label_member(step, before), run.last_endpoint.as_ref().map(tracing::field::display));
    tracing::info!(parent: &span, member, endpoint, took = ?start.elapsed(), outcome = outcome.word(), "step");
    let (target, took) = (step.action.target_label(before), start.elapsed().into());
    report.steps.push(StepReport { step: step.action.word().to_owned(), target, outcome, took, detail, result });
    error.or(written.err()).map_or(Ok(()), Err)
}

fn describe_step(step: &PlanStep, view: &ClusterView) -> String {
    format!("{} {}", step.action.word(), step.action.target_label(view)).trim_end().to_owned()
}

fn report_skipped(step: &PlanStep, view: &ClusterView) -> StepReport {
    StepReport {
        step: step.action.word().to_owned(),
        target: step.action.target_label(view),
        outcome: StepOutcome::Skipped,
        took: Duration::ZERO.into(),
        detail: String::new(),
        result: None,
    }
}

/// Returns the start settings of the member that the plan added.
fn find_start_settings(plan: &ChangePlan, run: &Executor<'_, '_>, after: &ClusterView) -> Option<Value> {
    plan.steps.iter().find_map(|step| match &step.action {
        ChangeAction::AddMember { name, .. } => {
            build_start_config(name, run.added?, after).map(|start| Value::Record(start.to_record()))
        }
        _ => None,
    })
}

async fn build_stopped_error(run: &Executor<'_, '_>, mut report: ChangeReport, mut error: Error) -> Error {
    let after = run.observe_finally().await;
    report.after = QuorumReport::from_view(&after);
    report.member_id = run.added;
    report.start = find_start_settings(run.plan(), run, &after);
    let done = report.steps.iter().filter(|s| matches!(s.outcome, StepOutcome::Done | StepOutcome::Already)).count();
    let (operation, of) = (report.operation.clone(), report.plan.len());
    let done = done.min(of);
    // A resumed run starts the new member with the data that it has.
    if ["member_ended", "host_member_ended", "sandbox_member_ended", "wait_timeout"].contains(&error.code())
        && let Some(id) = find_failed_member(run.plan(), &after).filter(|_| !run.closures.has_closure())
    {
        error = error
            .with_help(&format!("if its new data are damaged, as after a power cut, run `member remove {id}` first"));
    }
    // An error thrown by a closure keeps its original value.
    let native = error.take_native();
    Error::from(ChangeStopped {
        operation,
        done,
        of,
        by_closure: run.closures.has_closure(),
        profile: run.cluster.profile().name.clone(),
        report: to_value(&report.with_summary(&[])).ok(),
        source: error,
    })
    .with_native(native)
}

/// Finds the new member that a plan starts, if it does not serve.
fn find_failed_member(plan: &ChangePlan, view: &ClusterView) -> Option<MemberId> {
    let started = plan.steps.iter().find_map(|step| match &step.action {
        ChangeAction::StartMember { peer_urls, .. } => view.find_by_peer_urls(peer_urls),
        _ => None,
    });
    started.filter(|m| !m.is_serving()).map(|m| m.member.id)
}

/// Returns why the lock cannot be written, if the cluster accepts no writes.
fn find_lock_obstacle(view: &ClusterView) -> Option<String> {
    let has = match view.alarms.first() {
        // A member that rejects writes for lack of space raises its own alarm.
        Some(alarm) => format!("a {} alarm", alarm.kind.word().to_uppercase()),
        None if !view.accepts_writes() => "no quorum".to_owned(),
        None => return None,
    };
    Some(format!("other changes are not locked out: the cluster has {has}, so the lock cannot be written"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::exhaustive::{TestMemberState, build_member, build_view};
    use crate::id::MemberId;
    use crate::rpc::{Alarm, AlarmKind};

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
