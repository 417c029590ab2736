//! Starts members with their data, through their hosts alone. Several members start at once, because none serves
//! requests until a quorum is running.

use async_trait::async_trait;
use etcdsh_base::codes;
use etcdsh_base::error::{CallInterrupted, Error, Result};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::member::Member;
use etcdsh_base::units::quote_argument;
use etcdsh_base::value::Record;
use etcdsh_host::{DataOwner, HostProcessState, MemberDriver};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::unreachable_cluster::{has_running_quorum, is_no_response, is_process_running, view_of_hosts};
use etcdsh_observe::view::{ClusterView, MemberView};
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits, ChangeAction, StartMember};
use crate::engine::lock::write_while;
use crate::engine::submit::check_identity;
use crate::engine::{Executor, RunningStep, StepEffect, assess_shown};
use crate::gate::data_checks::StartIntent;
use crate::gate::host_checks::{PlannedStart, check_startable};
use crate::gate::mount_checks::explain_by_mounts;
use crate::gate::wait::StartWait;
use crate::plan::guard::check_action;
use crate::plan::hosts::require_driver;
use crate::report::ChangeReport;
use crate::{ChangeOptions, ChangePlan, PlanKind, PlanSubmission, complete_plan, submit_plan};

/// Starts stopped members with their existing data. `choose` selects the members, which the user may have named.
///
/// # Errors
/// `unanswered`, if the hosts have no member list or no member is stopped; a refusal; or a member did not start.
pub(crate) async fn start_stopped(
    ctx: &CallContext<'_>,
    operation: &'static str,
    choose: impl FnOnce(&ClusterView) -> Result<Vec<Member>>,
    is_named: bool,
    given: Record,
    options: ChangeOptions,
    unanswered: Error,
) -> Result<ChangeReport> {
    let Some(view) = read_stopped_cluster(ctx, &unanswered).await? else { return Err(unanswered) };
    let mut plan = plan_start(ctx, operation, &view, choose(&view)?, is_named);
    if plan.steps.is_empty() {
        return Err(
            unanswered.with_help("none of the selected members is stopped; `health` shows the state of their hosts")
        );
    }
    complete_plan(&mut plan, &view, given, &options);

    submit_plan(ctx, plan, &view, PlanSubmission::new(PlanKind::HostsOnly, &options)).await
}

/// Reads the cluster from its hosts. Returns none if they have no member list, or stopped members do not explain the
/// error.
pub(crate) async fn read_stopped_cluster(ctx: &CallContext<'_>, unanswered: &Error) -> Result<Option<ClusterView>> {
    if [codes::CLUSTER_MISMATCH, CallInterrupted::CODE].contains(&unanswered.code()) {
        return Ok(None);
    }
    let Some(view) = ctx.run_cancellable(view_of_hosts(ctx)).await? else {
        if is_no_response(unanswered) {
            Box::pin(explain_by_mounts(ctx)).await?;
        }
        return Ok(None);
    };

    // A cluster with users rejects everyone without a quorum. With a quorum, the error has another cause.
    if has_running_quorum(&view) && !is_no_response(unanswered) {
        return Ok(None);
    }

    check_identity(ctx, &view)?;
    Ok(Some(view))
}

fn list_drivers(ctx: &CallContext<'_>, plan: &ChangePlan) -> Result<Vec<MemberDriver>> {
    plan.actions().filter_map(|action| action.host_name()).map(|name| require_driver(ctx, name)).collect()
}

/// Plans the start of the stopped members. Members that cannot start are skipped, unless the user named them.
fn plan_start(
    ctx: &CallContext<'_>,
    operation: &'static str,
    view: &ClusterView,
    members: Vec<Member>,
    is_named: bool,
) -> ChangePlan {
    let is_stopped = |member: &Member| {
        view.hosting.find_host(&member.name).is_some_and(|host| host.view.process == HostProcessState::Stopped)
    };
    let start =
        |Member { name, peer_urls, .. }| StartWithoutQuorum::StartMember(StartMember { name, peer_urls }).into();
    let mut actions: Vec<ChangeAction> = members.into_iter().filter(is_stopped).map(start).collect();

    if !is_named && actions.iter().any(|action| check_action(action, view).is_empty()) {
        actions.retain(|action| can_start_or_warn(ctx, action, view));
    }

    let start_intent = if is_named { StartIntent::Incidental } else { StartIntent::AllThatCan };
    let mut plan = ChangePlan { start_intent, ..ChangePlan::new(operation, view) };
    for action in actions {
        plan = plan.with_step(action, "the member is stopped, and no other member responds");
    }
    plan
}

/// Returns true if a start would not be refused. Otherwise warns that the member is skipped.
fn can_start_or_warn(ctx: &CallContext<'_>, action: &ChangeAction, view: &ClusterView) -> bool {
    let reasons: Vec<_> =
        check_action(action, view).iter().map(|refusal| format!("{}: {}", refusal.message, refusal.remedy)).collect();
    if reasons.is_empty() {
        return true;
    }

    let message = format!("{} will not be started: {}", action.target_label(view), reasons.join("; "));
    ctx.send_event(&OperationEvent::Warning { message });
    false
}

/// The start of a member with its existing data. The journal records it like any other start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum StartWithoutQuorum {
    StartMember(StartMember),
}

impl StartWithoutQuorum {
    #[expect(clippy::unused_self, reason = "the list of actions asks each group for its word")]
    pub(super) fn word(&self) -> &'static str {
        StartMember::WORD
    }

    fn start(&self) -> &StartMember {
        let Self::StartMember(start) = self;
        start
    }
}

#[async_trait(?Send)]
impl Action for StartWithoutQuorum {
    fn traits(&self) -> ActionTraits {
        ActionTraits { runs_together: true, starts_process: true, ..ActionTraits::ON_HOSTS }
    }

    fn target_label(&self, view: &ClusterView) -> String {
        self.start().target_label(view)
    }

    fn host_name(&self) -> Option<&str> {
        self.start().host_name()
    }

    async fn check_host(&self, ctx: &CallContext<'_>, _: &ClusterView, allow: &[RefusalCode]) -> Result<()> {
        let name = &self.start().name;
        check_startable(ctx, &require_driver(ctx, name)?, PlannedStart::WithData, allow).await
    }

    fn predict(&self, view: &mut ClusterView) {
        self.start().predict(view);
    }

    /// A member with unreadable data could create a new cluster.
    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        self.start().refuse(view, refusals);

        let name = &self.start().name;
        if let Some(DataOwner::Unknown(why)) = view.host_data(name) {
            let message = format!("the data of {name} cannot be read: {why}");
            let remedy = format!(
                "check the member's data directory, or run `member replace {}` once the other members are \
                     healthy",
                quote_argument(name)
            );
            refusals.push(refusal(RefusalCode::DataMissing, message, remedy));
        }
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let ctx = step.ctx;
        let gate = step.open_gate(&self.start().name)?;
        let host = &gate.host;
        let was_running = host.process_id(ctx).await?.is_some() && host.find_parked_manifest(ctx).await?.is_none();

        gate.start_with_data().await?;
        Ok(if was_running { StepEffect::already("the member is already running") } else { StepEffect::default() })
    }

    fn finish(&self, run: &Executor<'_>, after: &ClusterView, report: &mut ChangeReport) {
        if run.plan().steps.len() == 1 {
            report.member_id = after.find_by_peer_urls(&self.start().peer_urls).map(|listed| listed.member.id);
        }
    }

    /// The last member waits for all. If too few members run for a quorum, there is nothing to wait for.
    async fn clean_up(&self, run: &Executor<'_>) -> Result<()> {
        if run.plan().actions().next_back().and_then(|last| last.host_name()) != self.host_name() {
            return Ok(());
        }

        let started = list_drivers(run.ctx, run.plan())?;
        let before = run.last_view.borrow().clone();
        let runs = |voter: &&MemberView| {
            is_on_hosts(voter, &started) || voter.known_status().is_some() || is_process_running(&before, voter)
        };
        if !before.accepts_writes() && before.voters().filter(runs).count() < before.quorum_size() {
            let message = "too few members are running for a quorum; start the other members too".to_owned();
            run.ctx.send_event(&OperationEvent::Warning { message });
            return Ok(());
        }

        for host in &started {
            host.wait_for_final_start(run.ctx, run.timeout).await?;
        }

        let wait = StartWait {
            is_final: |error| !is_no_response(error) && !error.is_retryable(),
            ..StartWait::new(started.iter().map(MemberDriver::member_name), run.copy_timeout())
        };
        let served = run.await_started(wait, |view| {
            let mut members = view.members.iter().filter(|listed| is_on_hosts(listed, &started));
            Ok(assess_shown(view, view.accepts_writes() && members.all(MemberView::is_serving)))
        });
        write_while(run.ctx, &before, served).await?;
        Ok(())
    }
}

fn is_on_hosts(listed: &MemberView, hosts: &[MemberDriver]) -> bool {
    hosts.iter().any(|host| host.member_name() == listed.member.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for StartWithoutQuorum {
        /// Its journal entry is read back as a [`StartMember`], whose samples stand for both.
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            Vec::new()
        }
    }

    #[test]
    fn journal_entry_equals_that_of_a_normal_start() {
        let start = StartMember { name: "infra1".to_owned(), peer_urls: vec!["http://a:1".to_owned()] };
        let actions: [ChangeAction; 2] = [StartWithoutQuorum::StartMember(start.clone()).into(), start.into()];
        let [without_quorum, usual] = actions.map(|action| (action.word(), serde_json::to_value(&action).unwrap()));
        assert_eq!(without_quorum, usual);
    }
}
