//! Start of a cluster without a responding member. All members start at once, because none serves before a quorum runs.

use super::*;
use crate::change::actions::StartMember;
use crate::change::engine::lock::write_while;
use crate::change::guard::{ApprovedPlan, approve_plan, check_action};
use crate::change::hosts::{check_still_running, to_refusal};
use crate::change::report::{ChangeStopped, StepReport};
use crate::change::unreachable_cluster::{has_running_quorum, is_no_answer, is_process_running, view_of_hosts};

/// Starts stopped members with their existing data. `choose` selects the members, which the user may have named.
///
/// # Errors
/// `unanswered`, if the hosts have no member list or no member is stopped; a refusal; or a member did not start.
pub(in crate::change) async fn start_stopped(
    ctx: &CallContext<'_>,
    operation: &'static str,
    choose: impl FnOnce(&ClusterView) -> Result<Vec<Member>>,
    is_named: bool,
    (given, options): (Record, ChangeOptions),
    unanswered: Error,
) -> Result<ChangeReport> {
    if ["cluster_mismatch", CallInterrupted::CODE].contains(&unanswered.code()) {
        return Err(unanswered);
    }
    let Some(view) = ctx.run_cancellable(view_of_hosts(ctx)).await? else { return Err(unanswered) };
    // A cluster with users rejects everyone without a quorum. With a quorum, the error has another cause.
    if has_running_quorum(&view) && !is_no_answer(&unanswered) {
        return Err(unanswered);
    }
    if let Some(other) = ctx.resume_state().filter(|state| state.cluster_id != view.cluster_id) {
        return Err(ClusterChanged { planned: other.cluster_id, found: view.cluster_id }.into());
    }
    let mut plan = plan_start(ctx, operation, &view, choose(&view)?, is_named);
    if plan.steps.is_empty() {
        return Err(unanswered.with_help("none of these members is stopped; `health` shows the state of their hosts"));
    }
    complete_plan(&mut plan, &view, given, &options);
    let hosts = plan
        .actions()
        .filter_map(|action| action.host_name())
        .map(|name| require_driver(ctx, name))
        .collect::<Result<Vec<_>>>()?;
    let fit = ctx.run_cancellable(try_join_all(hosts.iter().map(|host| host.check_profile_dirs(ctx)))).await;
    fit.map_err(Error::mark_not_sent)?;
    let loaded = join_all(hosts.iter().map(|host| host.check_unit_loaded(ctx))).await;
    plan.refusals.extend(loaded.iter().filter_map(|checked| to_refusal(checked.as_ref().err()?)));
    if options.dry_run {
        return Ok(report_dry_run(plan, &view, &options.allow));
    }
    let approved = approve_plan(plan, &view, &options.allow)?;
    start_all(ctx, &approved, &view, &hosts, options.wait.to_duration()).await
}

/// Plans the start of the stopped members. Members that cannot start are skipped, unless the user named them.
fn plan_start(
    ctx: &CallContext<'_>,
    operation: &'static str,
    view: &ClusterView,
    members: Vec<Member>,
    is_named: bool,
) -> ChangePlan {
    let is_stopped =
        |m: &Member| view.hosting.find_host(&m.name).is_some_and(|host| host.view.process == HostProcessState::Stopped);
    let start = |Member { name, peer_urls, .. }| ChangeAction::from(StartMember { name, peer_urls });
    let actions = members.into_iter().filter(is_stopped).map(start);
    let (refused, sound): (Vec<_>, Vec<_>) =
        actions.map(|action| (find_refusals(view, &action), action)).partition(|(refusals, _)| !refusals.is_empty());
    let mut plan = ChangePlan::new(operation, view);
    let leaves_out = !is_named && !sound.is_empty();
    for (refusals, action) in refused {
        if leaves_out {
            let reasons = refusals.iter().map(|refusal| format!("{}: {}", refusal.message, refusal.remedy));
            let message =
                format!("{} is not started: {}", action.target_label(view), reasons.collect::<Vec<_>>().join("; "));
            ctx.send_event(&OperationEvent::Warning { message });
        } else {
            plan.refusals.extend(refusals);
            plan = plan.with_step(action, START_REASON);
        }
    }
    sound.into_iter().fold(plan, |plan, (_, action)| plan.with_step(action, START_REASON))
}

const START_REASON: &str = "it is stopped, and no member responds";

/// Returns the refusals for the start of a member. A member with unreadable data could create a new cluster.
fn find_refusals(view: &ClusterView, action: &ChangeAction) -> Vec<StepRefusal> {
    let mut refusals = check_action(action, view);
    if let Some(name) = action.host_name()
        && let Some(DataOwner::Unknown(why)) = view.host_data(name)
    {
        refusals.push(StepRefusal {
            code: RefusalCode::DataMissing,
            message: format!("the data of {name} cannot be read: {why}"),
            remedy: format!(
                "check its data dir, or run `member replace {}` once the others serve",
                quote_argument(name)
            ),
        });
    }
    refusals
}

/// Starts all members of a plan at once, with a journal.
async fn start_all(
    ctx: &CallContext<'_>,
    approved: &ApprovedPlan,
    view: &ClusterView,
    hosts: &[MemberDriver],
    timeout: Duration,
) -> Result<ChangeReport> {
    let plan = approved.plan();
    let mut journal = RunJournal::create(&ctx.caller_dirs().state, plan.operation)?;
    let resumes = ctx.resume_state().map(|state| state.run.as_str());
    journal.write_entry(JournalEntry::Plan { plan, allow: approved.allowed_codes(), resumes })?;
    for (step, number) in plan.steps.iter().zip(1..) {
        ctx.send_event(&OperationEvent::Step { number, of: plan.steps.len(), step: step.describe(view) });
        journal.write_entry(JournalEntry::Intent { number, step })?;
    }
    let start = Instant::now();
    let results = join_all(hosts.iter().map(|host| host.start(ctx, None, timeout))).await;
    let mut report = ChangeReport::new(plan, view, Some(journal.path()));
    let mut ended = Ok(());
    for ((step, number), result) in plan.steps.iter().zip(1..).zip(results) {
        let outcome = if result.is_ok() { StepOutcome::Done } else { StepOutcome::Failed };
        let detail = result.as_ref().err().map(Error::to_single_line).unwrap_or_default();
        let entry = JournalEntry::Outcome { number, step, outcome: outcome.word(), detail: &detail, result: &None };
        let written = journal.write_entry(entry);
        report.steps.push(StepReport { detail, ..StepReport::new(step, view, outcome, start.elapsed()) });
        // The members were started, so a journal that cannot be written ends the run with a report too.
        ended = ended.and(result).and(written);
    }
    let served = match ended {
        Ok(()) => write_while(ctx, view, wait_until_served(ctx, view, hosts, timeout)).await,
        Err(error) => Err(error),
    };
    // Every step is already in the journal, or the run ends with an error, so a missing last line loses nothing.
    let _ = journal.write_entry(JournalEntry::End { ok: served.is_ok(), code: served.as_ref().err().map(Error::code) });
    let took = report.steps.iter().map(|step| step.took.to_duration()).max().unwrap_or_default();
    report.ok = served.is_ok();
    report.after = QuorumReport::from_view(served.as_ref().unwrap_or(view));
    match served {
        Ok(_) => Ok(report.with_result(took, None)),
        Err(source) => Err(ChangeStopped {
            operation: report.operation.clone(),
            done: report.steps.iter().filter(|step| step.outcome == StepOutcome::Done).count(),
            of: report.plan.len(),
            by_closure: false,
            profile: ctx.require_cluster()?.profile().name.clone(),
            report: to_value(&report.with_summary()).ok(),
            source,
        }
        .into()),
    }
}

/// Waits until there is a quorum and the started members serve. If too few members run for a quorum, it does not wait.
async fn wait_until_served(
    ctx: &CallContext<'_>,
    before: &ClusterView,
    started: &[MemberDriver],
    timeout: Duration,
) -> Result<ClusterView> {
    let is_started = |m: &MemberView| started.iter().any(|host| host.member_name() == m.member.name);
    if before.voters().filter(|m| is_started(m) || is_process_running(before, m)).count() < before.quorum_size() {
        let message = "too few members run for a quorum: start the others too".to_owned();
        ctx.send_event(&OperationEvent::Warning { message });
        return Ok(before.clone());
    }
    poll_until(ctx, "the started members serve", timeout, async || {
        for host in started {
            check_still_running(ctx, host).await?;
        }
        Ok(match observe_cluster(ctx.require_cluster()?, ObserveDepth::Reads).await {
            Ok(view)
                if view.has_quorum() && view.members.iter().filter(|m| is_started(m)).all(MemberView::is_serving) =>
            {
                WaitStatus::Ready(view)
            }
            Ok(view) => {
                WaitStatus::NotYet(format!("{} of {} voters serve", view.healthy_voters(), view.voters().count()))
            }
            Err(error) if is_no_answer(&error) || error.is_retryable() => WaitStatus::NotYet(error.to_single_line()),
            Err(error) => return Err(error),
        })
    })
    .await
}
