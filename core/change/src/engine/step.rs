//! One step: check the cluster again, write the journal, act, and wait until the cluster confirms it. A step that is
//! already done is skipped. After a lost response the cluster is read to find the outcome; the request is never
//! repeated.
//!
//! No other file can send a mutating request to an existing cluster: that needs a [`WritePermit`].

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{CallInterrupted, Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::{OperationEvent, StepOutcome};
use etcdsh_base::value::Value;
use etcdsh_base::wait::{MAX_PAUSE, WaitStatus, WaitTimedOut, poll_until, sleep_cancellable};
use etcdsh_client::rpc::{ClusterWriter, Node};
use etcdsh_observe::hosts::observe_hosts;
use etcdsh_observe::view::{ClusterView, MemberView};
use itertools::Itertools;

use crate::PlanStep;
use crate::actions::restart_hook::{RestartHook, SKIP_REASON};
use crate::actions::{ChangeAction, MemberDowntime, find_reason_to_skip};
use crate::engine::journal::{JournalEntry, RunJournal};
use crate::engine::{ClusterChanged, Executor, NoHealthyVoter};
use crate::plan::guard::PlanRefused;

/// The codes with which a server refuses changes for some seconds after another one, until all connections have
/// settled.
const TEMPORARY_CODES: [&str; 3] =
    [codes::UNHEALTHY_CLUSTER, codes::NOT_ENOUGH_STARTED_MEMBERS, codes::LEARNER_NOT_READY];

/// A step that the guards have just allowed, and whose intent is in the journal.
pub struct RunningStep<'s> {
    run: &'s Executor<'s>,
    pub(crate) action: &'s ChangeAction,
    /// The cluster as the guards saw it.
    pub(crate) view: &'s ClusterView,
    /// The endpoint that got the last request.
    pub(crate) last_endpoint: &'s RefCell<Option<Endpoint>>,
    pub(crate) permit: WritePermit,
}

impl<'s> std::ops::Deref for RunningStep<'s> {
    type Target = Executor<'s>;

    fn deref(&self) -> &Self::Target {
        self.run
    }
}

/// The permission to send mutating requests. Only a [`RunningStep`] has one.
#[derive(Clone, Copy)]
pub(crate) struct WritePermit(());

impl WritePermit {
    pub(crate) fn write_to(self, node: &Node) -> ClusterWriter<'_> {
        node.cluster_writer()
    }
}

/// The details of an action that the cluster itself does not show, for the report.
#[derive(Default)]
pub struct StepEffect {
    pub(crate) detail: String,
    /// Values such as freed space.
    pub(crate) result: Option<Value>,
    /// Set if there was nothing to do.
    pub(crate) already: bool,
}

impl StepEffect {
    pub(crate) fn with_detail(detail: impl Into<String>) -> Self {
        StepEffect { detail: detail.into(), result: None, already: false }
    }

    pub(crate) fn with_fields(detail: String, fields: impl IntoIterator<Item = (&'static str, Value)>) -> Self {
        StepEffect { detail, result: Some(Value::Record(fields.into_iter().collect())), already: false }
    }

    pub(crate) fn already(detail: impl Into<String>) -> Self {
        StepEffect { detail: detail.into(), result: None, already: true }
    }
}

/// The outcome of a step, and the error that ends the run, if any.
pub(super) struct StepResult {
    pub(super) outcome: StepOutcome,
    pub(super) effect: StepEffect,
    pub(super) error: Option<Error>,
}

impl StepResult {
    pub(super) fn from_error(mut error: Error) -> Self {
        let outcome = if error.code() == OutcomeUnknown::CODE { StepOutcome::Unknown } else { StepOutcome::Failed };

        // The error of the whole run begins with the situation.
        let situation = error.take_situation();
        let effect = StepEffect::with_detail(error.to_single_line());
        StepResult { outcome, effect, error: Some(error.with_situation(situation)) }
    }

    fn already_done(effect: StepEffect) -> Self {
        StepResult { outcome: StepOutcome::Already, effect, error: None }
    }
}

impl Executor<'_> {
    pub(super) async fn run_step(
        &self,
        step: &PlanStep,
        number: usize,
        journal: &RunJournal,
        last_endpoint: &RefCell<Option<Endpoint>>,
    ) -> Result<StepResult> {
        let action = &step.action;
        let traits = step.action.traits();
        if self.is_skipped(action) {
            return Ok(StepResult::already_done(StepEffect::already(SKIP_REASON)));
        }
        if let Some(reason) = self.find_earlier_completion(action)
            && self.is_healthy_again(action).await?
        {
            return Ok(StepResult::already_done(StepEffect::already(reason)));
        }

        Box::pin(self.await_ready_pods(action)).await.map_err(Error::mark_not_sent)?;
        if self.may_restart_serving_member(action) {
            Box::pin(self.await_shutdowns()).await.map_err(Error::mark_not_sent)?;
        }
        // A problem of the next member must not keep the last one from the steps that complete its restart.
        let completes_restart = matches!(
            action,
            ChangeAction::Hook(RestartHook::RunAfter(_))
                | ChangeAction::AdoptPeerUrls(_)
                | ChangeAction::CheckClients(_)
        );
        if self.needs_recheck.get() && !completes_restart {
            Box::pin(self.recheck_before(step, number)).await.map_err(Error::mark_not_sent)?;
        }

        let view = &if traits.is_on_hosts {
            self.last_view.borrow().clone()
        } else {
            self.wait_until_allowed(step).await.map_err(Error::mark_not_sent)?
        };
        Box::pin(self.check_lock(action, view)).await?;
        self.ctx.check_cancelled().map_err(Error::mark_not_sent)?;
        if let Some(reason) = self.find_nothing_to_do(action, view) {
            return Ok(StepResult::already_done(StepEffect::already(reason)));
        }
        action.check_ready(self, view).await?;

        self.record_downtime(action)?;
        journal.write_entry(JournalEntry::Intent { number, step })?;
        self.ctx.send_event(&OperationEvent::Intent { number, step: action.word().to_owned() });

        let running = &RunningStep { run: self, action, view, last_endpoint, permit: WritePermit(()) };
        let effect = match action.perform(running).await {
            Err(lost) if lost.send_state() == Some(SendState::Maybe) && !traits.is_read_only && !traits.is_on_hosts => {
                action.resolve_lost_response(running, lost).await?
            }
            performed => performed?,
        };
        self.ctx.send_event(&OperationEvent::Acted { number, step: action.word().to_owned() });
        if effect.already {
            return Ok(StepResult::already_done(effect));
        }
        Ok(self.confirm_step(running, effect).await)
    }

    /// Waits until the cluster shows the effect of a step that was performed.
    async fn confirm_step(&self, running: &RunningStep<'_>, mut effect: StepEffect) -> StepResult {
        let action = running.action;
        let traits = action.traits();

        // The action is done, even if its effect cannot be confirmed.
        let confirmed = if traits.is_confirmed_by_response { Ok(String::new()) } else { action.confirm(running).await };
        let (confirmation, error) = match confirmed {
            Ok(confirmation) => (confirmation, action.check_outcome(running).err()),
            Err(error) if error.code() == CallInterrupted::CODE => {
                ("interrupted after it was applied, before the cluster confirmed it".to_owned(), Some(error))
            }
            Err(error) => (format!("applied, but not confirmed: {}", error.to_single_line()), Some(error)),
        };

        self.has_applied_step.set(true);
        if action.as_restart().is_some() {
            self.needs_recheck.set(self.plan().repeats_checks);
        }

        effect.detail = [effect.detail, confirmation].into_iter().filter(|text| !text.is_empty()).join("; ");
        // A resumed run repeats a step that was not confirmed.
        let outcome = if error.is_some() { StepOutcome::Unseen } else { StepOutcome::Done };
        StepResult { outcome, effect, error }
    }

    fn may_restart_serving_member(&self, action: &ChangeAction) -> bool {
        let restart = match action {
            ChangeAction::Hook(RestartHook::RunBefore(restart)) => Some(restart),
            _ => action.as_restart(),
        };
        restart.is_some_and(|restart| self.last_view.borrow().get(restart.id).is_some_and(MemberView::is_serving))
    }

    /// Checks that the hosts are still locked. The key matters only if it is shared with the caller's own steps, which
    /// have no guards.
    async fn check_lock(&self, action: &ChangeAction, view: &ClusterView) -> Result<()> {
        let traits = action.traits();
        if traits.is_read_only && !traits.needs_lock {
            return Ok(());
        }

        let is_start = traits.starts_process && action.only_starts(view);
        if is_start && action.host_name().is_some_and(|name| self.lock.read_stops().contains(name)) {
            return Ok(());
        }

        let is_shared = self.lock.is_shared || !self.closures.hooks.is_empty();
        if is_shared && !self.is_replacing_cluster() {
            return self.lock.check_held(self.ctx, view).await;
        }
        self.lock.check_hosts_held(self.ctx).await
    }

    /// Remembers the member that an action may leave stopped.
    fn record_downtime(&self, action: &ChangeAction) -> Result<()> {
        if action.replaces_member() {
            self.has_begun_replacement.set(true);
        }

        let Some(name) = action.host_name() else { return Ok(()) };
        if action.as_restart().is_some() || matches!(action, ChangeAction::Hook(_)) {
            self.member_in_work.replace(Some(name.to_owned()));
        }
        if action.traits().stops_process {
            self.lock.record_stop(name)?;
        }
        Ok(())
    }

    /// Returns whether a member that an earlier run took down serves again. If not, the step is repeated.
    async fn is_healthy_again(&self, action: &ChangeAction) -> Result<bool> {
        if action.traits().downtime != MemberDowntime::Temporary {
            return Ok(true);
        }
        let Some(id) = action.target_member() else { return Ok(true) };

        let view = self.observe_members().await.map_err(Error::mark_not_sent)?;
        Ok(view.get(id).is_some_and(MemberView::is_serving))
    }

    /// Observes the members, and what else an action depends on in the cluster.
    async fn observe_inputs(&self, action: &ChangeAction) -> Result<ClusterView> {
        let mut view = self.observe_members().await?;
        self.ctx.run_cancellable(action.observe_inputs(self.cluster, &mut view)).await?;
        Ok(view)
    }

    /// Observes all that the guards of an action need.
    async fn observe_for_guards(&self, action: &ChangeAction) -> Result<ClusterView> {
        let mut view = self.observe_inputs(action).await?.require_access()?;
        if let Some(name) = action.host_name()
            && !self.closures.has_closure()
        {
            view.hosting = self.ctx.run_cancellable(observe_hosts(self.ctx, &[name.to_owned()])).await?;
        }
        Ok(view)
    }

    /// Waits until a step is allowed. Permanent refusals are returned at once.
    pub(super) async fn wait_until_allowed(&self, step: &PlanStep) -> Result<ClusterView> {
        let usual = format!("the cluster is ready for the {} step", step.action.word());
        let (what, timeout) = step.action.describe_readiness(self).unwrap_or((&usual, self.timeout));
        let planned = self.plan().cluster_id;

        let mut last_refusal = None;
        let ready = poll_until(self.ctx, what, timeout, async || {
            let view = match self.observe_for_guards(&step.action).await {
                Err(error) if self.has_applied_step.get() && error.is_retryable() => {
                    return Ok(WaitStatus::NotYet(error.to_single_line()));
                }
                observed => observed?,
            };
            if view.cluster_id != planned {
                return Err(ClusterChanged { planned, found: view.cluster_id }.into());
            }

            if find_reason_to_skip(&view, &step.action).is_some() {
                return Ok(WaitStatus::Ready(view));
            }
            match self.approved.check_step_again(step, &view) {
                Ok(()) => Ok(WaitStatus::Ready(view)),
                Err(refused) if self.is_temporary(step, &view, &refused) => {
                    Ok(WaitStatus::NotYet(last_refusal.insert(refused).reasons()))
                }
                Err(refused) => Err(refused.into()),
            }
        });

        let ready = ready.await;
        ready.map_err(|error| match (error.code(), last_refusal) {
            // After a timeout the help of the refusal is more useful.
            (WaitTimedOut::CODE, Some(refused)) => StepNotReady { waited: error, refused }.into(),
            _ => error,
        })
    }

    /// Returns whether a refusal is temporary: members catch up, and the cluster settles after a step.
    fn is_temporary(&self, step: &PlanStep, view: &ClusterView, refused: &PlanRefused) -> bool {
        let settles = self.has_applied_step.get() && refused.refusals.iter().all(|refusal| refusal.code.is_temporary());
        settles || self.approved.check_step_again(step, &view.predict_caught_up()).is_ok()
    }

    /// Returns why there is nothing to do, if so, and stores the ID of a member that was added before.
    fn find_nothing_to_do(&self, action: &ChangeAction, view: &ClusterView) -> Option<String> {
        let reason = find_reason_to_skip(view, action)?;
        if let Some(id) = action.find_added_member(view) {
            self.added.set(Some(id));
        }
        Some(reason)
    }
}

impl RunningStep<'_> {
    /// Calls the caller's hook for this step, and returns whether it skips the member.
    pub(crate) fn call_hook(&self) -> Result<bool> {
        // The hook may change settings, or restart etcd.
        self.has_applied_step.set(true);
        self.needs_recheck.set(true);

        self.lock.share(|| self.closures.hooks.call(self.ctx, self.action, self.view))
    }

    /// Sends a request to a serving voter. It does not go to the member that it affects, unless that is the last one.
    pub(crate) async fn send<T>(&self, request: impl AsyncFn(ClusterWriter<'_>, Instant) -> Result<T>) -> Result<T> {
        let mut voters = self.view.list_serving_voters();
        if voters.len() > 1 {
            voters.retain(|voter| Some(voter.member.id) != self.action.target_member());
        }
        self.send_to(&voters, request).await
    }

    /// Sends a request, which gets its deadline, to the first of these members that can be reached.
    pub(crate) async fn send_to<T>(
        &self,
        members: &[&MemberView],
        request: impl AsyncFn(ClusterWriter<'_>, Instant) -> Result<T>,
    ) -> Result<T> {
        let is_temporary =
            |code| TEMPORARY_CODES.contains(&code) || self.action.traits().temporary_codes.contains(&code);

        let start = Instant::now();
        loop {
            let mut answer = Err(NoHealthyVoter.into());
            for node in self.connect_to(members)? {
                self.last_endpoint.replace(Some(node.endpoint().clone()));
                answer = request(self.permit.write_to(&node), self.cluster.call_deadline()).await;
                // Only a request that was never sent may go to another endpoint.
                if !answer.as_ref().is_err_and(|error| error.send_state() == Some(SendState::Never)) {
                    break;
                }
            }

            // After these codes the server has not applied the request, so a retry is safe.
            let may_retry = answer.as_ref().is_err_and(|error| is_temporary(error.code()));
            if !may_retry || start.elapsed() >= self.settle_timeout() {
                return answer;
            }
            sleep_cancellable(self.ctx, Duration::from_millis(500)).await?;
        }
    }

    pub(crate) fn connect_to(&self, members: &[&MemberView]) -> Result<Vec<Arc<Node>>> {
        members
            .iter()
            .filter_map(|member| member.endpoint.as_ref())
            .map(|endpoint| self.cluster.node(endpoint))
            .collect()
    }

    /// After a lost response, calls `find_outcome` until it returns an outcome. Its errors count as "not yet".
    pub(crate) async fn wait_for_outcome<T>(
        &self,
        lost: Error,
        find_outcome: impl AsyncFn() -> Result<Option<T>>,
    ) -> Result<T> {
        let start = Instant::now();
        loop {
            // As in `poll_until`, a member that hangs must not make the first check the only one.
            let is_last = start.elapsed() >= self.settle_timeout();
            if let Ok(Some(outcome)) = self.ctx.run_cancellable(find_outcome()).await {
                return Ok(outcome);
            }
            // Ctrl-C ends the wait, but the request may still be applied.
            if is_last || sleep_cancellable(self.ctx, MAX_PAUSE).await.is_err() {
                break;
            }
        }
        Err(self.give_up(lost))
    }

    /// After a lost response, waits for a confirmed cluster in which the action has nothing left to do, or for which
    /// `is_applied` holds.
    pub(crate) async fn wait_for_lost_effect(
        &self,
        lost: Error,
        is_applied: impl AsyncFn(&ClusterView) -> bool,
    ) -> Result<ClusterView> {
        let find_effect = async || {
            let view = self.observe_inputs(self.action).await?;
            let is_done =
                view.confirmed && (self.find_nothing_to_do(self.action, &view).is_some() || is_applied(&view).await);
            Ok(if is_done { Some(view) } else { None })
        };
        self.wait_for_outcome(lost, find_effect).await
    }

    /// Returns the error for a lost response whose outcome cannot be found.
    pub(crate) fn give_up(&self, lost: Error) -> Error {
        OutcomeUnknown { step: self.action.word(), writes_keys: self.action.traits().writes_keys, source: lost }.into()
    }

    /// Waits until a quorum confirms a cluster that shows the effect.
    pub(crate) async fn wait_until_shown(&self, is_shown: impl Fn(&ClusterView) -> bool) -> Result<String> {
        self.wait_until_confirmed(self.timeout, &[], |view| Ok(assess_shown(view, is_shown(view)))).await
    }

    /// Observes the cluster until `assess` reports that it is ready, and describes its health. A failed observation is
    /// tried again, unless it has one of the `fatal_codes`.
    pub(crate) async fn wait_until_confirmed(
        &self,
        timeout: Duration,
        fatal_codes: &[&str],
        mut assess: impl FnMut(&ClusterView) -> Result<WaitStatus<()>>,
    ) -> Result<String> {
        let what = format!("the cluster confirms the {} step", self.action.word());
        let is_fatal =
            |code| matches!(code, codes::CLUSTER_MISMATCH | CallInterrupted::CODE) || fatal_codes.contains(&code);

        let confirmed = poll_until(self.ctx, &what, timeout, async || {
            let view = match self.observe_inputs(self.action).await {
                Err(error) if !is_fatal(error.code()) => return Ok(WaitStatus::NotYet(error.to_single_line())),
                observed => observed?,
            };
            let WaitStatus::NotYet(status) = assess(&view)? else { return Ok(WaitStatus::Ready(view)) };
            Ok(WaitStatus::NotYet(status))
        });

        self.keep_view(confirmed.await?);
        Ok(describe_health(&self.last_view.borrow()))
    }
}

pub(crate) fn assess_shown(view: &ClusterView, is_shown: bool) -> WaitStatus<()> {
    if is_shown && view.confirmed { WaitStatus::Ready(()) } else { WaitStatus::NotYet(describe_health(view)) }
}

/// Returns the status of a wait for a member to become healthy.
pub(crate) fn assess_serving(
    view: &ClusterView,
    member: Option<&MemberView>,
    is_ready: impl Fn(&MemberView) -> bool,
) -> WaitStatus<()> {
    let serves = view.confirmed && member.is_some_and(|member| member.is_serving() && is_ready(member));
    if serves { WaitStatus::Ready(()) } else { WaitStatus::NotYet(describe_wait(view, member, "")) }
}

pub(crate) fn describe_wait(view: &ClusterView, member: Option<&MemberView>, remark: &str) -> String {
    let state =
        member.map(|listed| format!("{} is {}{remark}; ", listed.member.display_name(), view.assess_member(listed)));
    format!("{}{}", state.unwrap_or_default(), describe_health(view))
}

pub(crate) fn describe_health(view: &ClusterView) -> String {
    format!("{} of {} voters healthy", view.working_voters(), view.voters().count())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the response to {step} was lost, and the step does not seem to have been applied")]
#[info(code = "outcome_unknown", sent = SendState::Maybe)]
#[help(
    if *writes_keys,
    "the request may still be applied; check the keys with `keys` before you run the command again"
)]
#[help("the request may still be applied; check `status` and `member list` before you run the command again")]
pub struct OutcomeUnknown {
    pub step: &'static str,
    pub writes_keys: bool,
    pub source: Error,
}

/// The condition for a step was not met in time.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{waited}")]
#[info(code = waited.code(), retryable = waited.is_retryable())]
#[help(refused.help())]
struct StepNotReady {
    pub(crate) waited: Error,
    pub(crate) refused: PlanRefused,
}
