//! Execution of one step: check, journal, act, and wait until the cluster confirms it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::check::describe_health;
use super::host::HostClosures;
use crate::change::access::error::CallerLockedOut;
use crate::change::access::observe::observe_for;
use crate::change::guard::{ApprovedPlan, MAX_OTHERS_LAG, PlanRefused, RefusalCode};
use crate::change::host_checks::{check_room_to_defragment, to_refusal};
use crate::change::journal::{JournalEntry, RunJournal};
use crate::change::observe::{ObserveDepth, observe_cluster, observe_hosts};
use crate::change::plan::{ChangeAction, ChangePlan, PlanStep, member_label};
use crate::change::step_errors::{
    ClusterChanged, MemberHasAlarm, OutcomeUnknown, StartNotSeen, StepNotReady, VersionUnexpected,
};
use crate::change::view::{ClusterView, MemberVerdict, MemberView, same_urls};
use crate::context::CallContext;
use crate::endpoint::Endpoint;
use crate::error::{CallInterrupted, Error, Result, SendState};
use crate::event::{OperationEvent, StepOutcome};
use crate::id::MemberId;
use crate::rpc::{AccessChange, AlarmKind, Cluster};
use crate::value::Value;
use crate::wait::{WaitStatus, WaitTimedOut, poll_until, sleep, sleep_cancellable};

/// The outcome of a step, and the error that ends the run, if any.
pub(super) struct StepResult {
    pub(super) outcome: StepOutcome,
    pub(super) detail: String,
    pub(super) result: Option<Value>,
    pub(super) error: Option<Error>,
}

impl StepResult {
    pub(super) fn from_error(error: Error) -> Self {
        let unknown = error.code() == OutcomeUnknown::CODE;
        let outcome = if unknown { StepOutcome::Unknown } else { StepOutcome::Failed };
        StepResult { outcome, detail: error.to_single_line(), result: None, error: Some(error) }
    }

    fn already_done(detail: String) -> Self {
        StepResult { outcome: StepOutcome::Already, detail, result: None, error: None }
    }
}

/// The details of an action that the cluster itself does not show.
#[derive(Default)]
pub(super) struct StepEffect {
    /// Details for the report.
    pub(super) detail: String,
    /// Values for the report, such as freed space.
    pub(super) result: Option<Value>,
    /// Set if there was nothing to do.
    pub(super) already: bool,
}

pub(super) struct Executor<'r, 'c> {
    pub(super) ctx: &'r CallContext<'c>,
    pub(super) cluster: &'r Arc<Cluster>,
    pub(super) approved: &'r ApprovedPlan,
    pub(super) bound: Duration,
    pub(super) closures: HostClosures,
    pub(super) added: Option<MemberId>,
    /// The endpoint that got the last request of the step.
    pub(super) last_endpoint: Option<Endpoint>,
    /// The cluster as it was when the last step was confirmed.
    pub(super) last_view: ClusterView,
    /// Set once this run or the interrupted one has applied a step. The cluster then needs time to settle.
    has_applied_step: bool,
}

impl<'r, 'c> Executor<'r, 'c> {
    pub(super) fn new(
        ctx: &'r CallContext<'c>,
        approved: &'r ApprovedPlan,
        before: &ClusterView,
        bound: Duration,
        closures: HostClosures,
    ) -> Result<Self> {
        let (cluster, last_view) = (ctx.require_cluster()?, before.clone());
        Ok(Executor {
            ctx,
            cluster,
            approved,
            bound,
            closures,
            added: None,
            last_endpoint: None,
            last_view,
            has_applied_step: ctx.resume_state().is_some(),
        })
    }

    /// Checks that the membership did not change while this run waited for the lock.
    pub(super) async fn check_members_unchanged(&self) -> Result<()> {
        let view = self.ctx.run_cancellable(observe_cluster(self.cluster, ObserveDepth::Reads)).await;
        let now: BTreeSet<_> = view.map_err(Error::mark_not_sent)?.members.iter().map(|m| m.member.id).collect();
        let planned: BTreeSet<_> = self.plan().members.iter().copied().collect();
        let same = now == planned || self.approved.allowed_codes().contains(&RefusalCode::StalePlan);
        if same { Ok(()) } else { Err(PlanRefused::stale_plan(self.plan().operation).into()) }
    }

    pub(super) fn plan(&self) -> &ChangePlan {
        self.approved.plan()
    }

    /// Returns the time limit for a step that copies or reads a whole database. It grows with the size of the database.
    pub(super) fn copy_timeout(&self) -> Duration {
        let largest =
            self.last_view.members.iter().filter_map(MemberView::known_status).map(|status| status.db_size).max();
        self.bound + Duration::from_secs(u64::try_from(largest.unwrap_or(0) / MIN_COPY_SPEED).unwrap_or(0))
    }

    /// Runs one step.
    pub(super) async fn run_step(
        &mut self,
        step: &PlanStep,
        number: usize,
        journal: &mut RunJournal,
    ) -> Result<StepResult> {
        if let Some(reason) = self.find_earlier_completion(&step.action)
            && self.serves_again(&step.action).await?
        {
            return Ok(StepResult::already_done(reason));
        }
        let view = self.wait_until_allowed(step).await.map_err(Error::mark_not_sent)?;
        self.ctx.check_cancelled().map_err(Error::mark_not_sent)?;
        if let Some(detail) = self.find_nothing_to_do(&step.action, &view) {
            return Ok(StepResult::already_done(detail));
        }
        if let ChangeAction::Defragment { id, .. } = step.action {
            let has_room = check_room_to_defragment(self.ctx, &view, id, self.approved.allowed_codes()).await;
            has_room.map_err(|error| match to_refusal(&error) {
                Some(refusal) => PlanRefused { operation: self.plan().operation, refusals: vec![refusal] }.into(),
                None => error.mark_not_sent(),
            })?;
        }
        journal.write_entry(JournalEntry::Intent { number, step })?;
        let word = step.action.word().to_owned();
        self.ctx.send_event(&OperationEvent::Intent { number, step: word.clone() });
        let effect = match self.perform_action(&step.action, &view).await {
            Ok(effect) => effect,
            Err(error) if error.send_state() == Some(SendState::Maybe) && !step.action.is_read_only() => {
                self.resolve_lost_answer(&step.action, error, &view).await?
            }
            Err(error) => return Err(error),
        };
        self.ctx.send_event(&OperationEvent::Acted { number, step: word });
        if effect.already {
            return Ok(StepResult { result: effect.result, ..StepResult::already_done(effect.detail) });
        }
        // The action is done, even if its effect cannot be confirmed.
        let (confirmation, error) = match self.wait_until_applied(&step.action).await {
            Ok(confirmation) => (confirmation, self.find_wrong_version(&step.action)),
            Err(error) => (format!("applied, but not confirmed: {}", error.to_single_line()), Some(error)),
        };
        self.has_applied_step = true;
        let detail =
            [effect.detail, confirmation].into_iter().filter(|text| !text.is_empty()).collect::<Vec<_>>().join("; ");
        // A resumed run repeats a step that was not confirmed.
        let outcome = if error.is_some() { StepOutcome::Unseen } else { StepOutcome::Done };
        Ok(StepResult { outcome, detail, result: effect.result, error })
    }

    fn find_wrong_version(&self, action: &ChangeAction) -> Option<Error> {
        let ChangeAction::RestartMember { id, .. } = action else { return None };
        let (expected, member) = (self.closures.version?, self.last_view.get(*id)?);
        let found = member.etcd_version()?;
        let fits = expected.version == if expected.exact { found } else { found.first_of_minor() };
        (!fits).then(|| VersionUnexpected { member: member.member.display_name(), found, expected }.into())
    }

    /// Returns that an earlier run did the action, if the cluster cannot show it.
    fn find_earlier_completion(&self, action: &ChangeAction) -> Option<String> {
        self.ctx.resume_state()?.find_completion(action)
    }

    /// Returns whether a member that an earlier run took down serves again. If not, the step is repeated.
    async fn serves_again(&self, action: &ChangeAction) -> Result<bool> {
        let (ChangeAction::RestartMember { id, .. } | ChangeAction::Defragment { id, .. }) = action else {
            return Ok(true);
        };
        let view = self
            .ctx
            .run_cancellable(observe_cluster(self.cluster, ObserveDepth::Reads))
            .await
            .map_err(Error::mark_not_sent)?;
        Ok(view.get(*id).is_some_and(MemberView::is_serving))
    }

    /// Observes the cluster, and the host of the member that an action affects.
    pub(super) async fn observe_for_action(&self, action: &ChangeAction) -> Result<ClusterView> {
        let mut view = self.ctx.run_cancellable(observe_for(self.cluster, action)).await?.require_access()?;
        let name = match action {
            ChangeAction::StopMember { name, .. }
            | ChangeAction::SetDataAside { name, .. }
            | ChangeAction::StartMember { name, .. }
            | ChangeAction::RestartMember { name, .. } => name.clone(),
            _ => return Ok(view),
        };
        if !self.closures.has_closure() {
            view.hosting = self.ctx.run_cancellable(observe_hosts(self.ctx, &[name])).await?;
        }
        Ok(view)
    }

    /// Waits until a step is allowed. Refusals that do not pass with time are returned at once.
    async fn wait_until_allowed(&self, step: &PlanStep) -> Result<ClusterView> {
        let approved = self.approved;
        let (what, bound) = match step.action {
            ChangeAction::PromoteMember { .. } => ("the learner has caught up".to_owned(), self.copy_timeout()),
            _ => (format!("the cluster is ready for {}", step.action.word()), self.bound),
        };
        let mut last_refusal = None;
        let ready = poll_until(self.ctx, &what, bound, async || {
            let view = match self.observe_for_action(&step.action).await {
                Ok(view) => view,
                Err(error) if self.has_applied_step && error.is_retryable() => {
                    return Ok(WaitStatus::NotYet(error.to_single_line()));
                }
                Err(error) => return Err(error),
            };
            if view.cluster_id != approved.plan().cluster_id {
                return Err(ClusterChanged { planned: approved.plan().cluster_id, found: view.cluster_id }.into());
            }
            if view.find_reason_to_skip(&step.action).is_some() {
                return Ok(WaitStatus::Ready(view));
            }
            match approved.check_step_again(step, &view) {
                Ok(()) => Ok(WaitStatus::Ready(view)),
                Err(refused) if self.is_temporary(step, &view, &refused) => {
                    let reasons = refused.reasons();
                    last_refusal = Some(refused);
                    Ok(WaitStatus::NotYet(reasons))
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

    /// Returns whether a refusal passes with time: lag does, and the cluster settles after a step.
    fn is_temporary(&self, step: &PlanStep, view: &ClusterView, refused: &PlanRefused) -> bool {
        let settles = self.has_applied_step && refused.refusals.iter().all(|refusal| refusal.code.is_temporary());
        settles || self.approved.check_step_again(step, &view.predict_caught_up()).is_ok()
    }

    /// Returns why there is nothing to do, if so, and stores the ID of a member that was added before.
    fn find_nothing_to_do(&mut self, action: &ChangeAction, view: &ClusterView) -> Option<String> {
        let reason = view.find_reason_to_skip(action)?;
        if let ChangeAction::AddMember { peer_urls, learner, .. } = action {
            self.added = view.find_unstarted(peer_urls, *learner).map(|member| member.member.id);
        }
        Some(reason)
    }

    /// Returns a leadership transfer that is needed before a member is taken down. The member may have become the leader after planning.
    pub(super) async fn find_leader_transfer(&self, action: &ChangeAction) -> Option<PlanStep> {
        let id = match action {
            ChangeAction::RestartMember { id, .. }
            | ChangeAction::StopMember { id, .. }
            | ChangeAction::Defragment { id, .. }
            | ChangeAction::RemoveMember { id } => *id,
            _ => return None,
        };
        if self.find_earlier_completion(action).is_some() {
            return None;
        }
        let view = self.ctx.run_cancellable(observe_cluster(self.cluster, ObserveDepth::Reads)).await.ok()?;
        let leads = view.find_leader().is_some_and(|leader| leader.member.id == id);
        let next = view.choose_transferee().filter(|_| leads && view.find_reason_to_skip(action).is_none())?;
        let action = ChangeAction::MoveLeader { to: next.member.id, from: Some(id) };
        Some(PlanStep { action, reason: "the current leader is about to go down".to_owned() })
    }

    async fn perform_action(&mut self, action: &ChangeAction, view: &ClusterView) -> Result<StepEffect> {
        match action {
            ChangeAction::SaveSnapshot { path, except } => self.save_snapshot(path.as_deref(), *except, view).await,
            ChangeAction::CompareHashes { all } => self.compare_hashes(*all).await,
            ChangeAction::AwaitHealthy { who } => self.wait_until_healthy(who).await,
            ChangeAction::CheckSpace { quota } => self.check_space(*quota).await,
            ChangeAction::CheckObject { key, kind } => self.check_object(key, kind).await,
            _ if action.writes_keys() => Box::pin(self.write_keys(action, view)).await,
            ChangeAction::StopMember { .. }
            | ChangeAction::SetDataAside { .. }
            | ChangeAction::StartMember { .. }
            | ChangeAction::RestartMember { .. } => self.run_on_host(action, view).await,
            _ => self.send_action(action, view).await,
        }
    }

    /// Reads the cluster after a lost response, until it shows the effect of the action or the time limit has passed.
    async fn resolve_lost_answer(
        &mut self,
        action: &ChangeAction,
        lost: Error,
        before: &ClusterView,
    ) -> Result<StepEffect> {
        if let ChangeAction::Defragment { id, .. } = action {
            return self.wait_until_defragmented(*id, lost, before).await;
        }
        if action.writes_keys() {
            return self.resolve_lost_write(action, lost).await;
        }
        let start = Instant::now();
        while start.elapsed() < self.bound.min(CONNECTION_SETTLE_TIME) {
            let observed = self.ctx.run_cancellable(observe_for(self.cluster, action)).await;
            if let Ok(view) = observed
                && view.confirmed
                && (self.find_nothing_to_do(action, &view).is_some()
                    || self.is_compacted(action, &view).await
                    || self.is_password_set(action, &view).await)
            {
                return Ok(self.wait_until_all_compacted(action, &view, StepEffect::default()).await);
            }
            // Ctrl-C ends the wait, but the request may still be applied.
            if sleep_cancellable(self.ctx, crate::wait::MAX_PAUSE).await.is_err() {
                break;
            }
        }
        Err(OutcomeUnknown { step: action.word(), source: lost }.into())
    }

    /// Waits until a quorum confirms the effect and the cluster is stable.
    async fn wait_until_applied(&mut self, action: &ChangeAction) -> Result<String> {
        let is_confirmed = matches!(
            action,
            ChangeAction::Compact { .. }
                | ChangeAction::ProveWrite
                // After a new password, this connection may not be able to log in any more.
                | ChangeAction::Access(AccessChange::SetUserPassword { .. })
        );
        if action.is_read_only() || action.writes_keys() || is_confirmed {
            return Ok(String::new());
        }
        let view = self.wait_until_visible(action).await.map_err(|error| match action {
            ChangeAction::StartMember { name, .. }
                if self.closures.has_closure() && error.code() == WaitTimedOut::CODE =>
            {
                StartNotSeen { member: name.clone(), source: error }.into()
            }
            _ => error,
        })?;
        self.last_view = ClusterView { inputs: std::mem::take(&mut self.last_view.inputs), ..view };
        Ok(describe_health(&self.last_view))
    }

    async fn wait_until_visible(&self, action: &ChangeAction) -> Result<ClusterView> {
        let what = format!("the cluster confirms {}", action.word());
        let settle =
            if matches!(action, ChangeAction::RestartMember { .. }) { self.closures.settle } else { Duration::ZERO };
        // A new member serves only after it has copied all data.
        let bound = if matches!(action, ChangeAction::StartMember { .. }) { self.copy_timeout() } else { self.bound };
        let (ctx, bound, id) = (self.ctx, bound + settle, self.added);
        let mut serving_since = None;
        let mut last_host_check = Instant::now();
        poll_until(ctx, &what, bound, async || {
            let view = match ctx.run_cancellable(observe_for(self.cluster, action)).await {
                Ok(view) => view,
                Err(error) if matches!(error.code(), "cluster_mismatch" | CallInterrupted::CODE) => return Err(error),
                // Only a cluster with authentication refuses a user.
                Err(error)
                    if *action == ChangeAction::Access(AccessChange::EnableAuth)
                        && self.approved.allowed_codes().contains(&RefusalCode::LoginUnverified)
                        && matches!(error.code(), "unauthenticated" | "permission_denied") =>
                {
                    return Err(CallerLockedOut { source: error }.into());
                }
                Err(error) => return Ok(WaitStatus::NotYet(error.to_single_line())),
            };
            let too_few = matches!(action, ChangeAction::RestartMember { .. }) && view.has_too_few_running();
            let is_visible = match action {
                ChangeAction::AddMember { .. } => id.is_some_and(|id| view.get(id).is_some()),
                ChangeAction::RemoveMember { id } => view.get(*id).is_none() && view.find_leader().is_some(),
                ChangeAction::PromoteMember { who } => who.find_member(&view).is_some_and(|m| !m.member.is_learner),
                ChangeAction::UpdatePeerUrls { id, peer_urls } => {
                    view.get(*id).is_some_and(|m| same_urls(&m.member.peer_urls, peer_urls))
                }
                ChangeAction::MoveLeader { to, .. } => view.find_leader().is_some_and(|m| m.member.id == *to),
                ChangeAction::StartMember { peer_urls, .. } => {
                    view.find_by_peer_urls(peer_urls).is_some_and(|m| m.member.has_started() && m.is_serving())
                }
                ChangeAction::RestartMember { id, .. } => {
                    let follows =
                        |m: &MemberView| m.is_serving() && view.member_lag(m).is_some_and(|lag| lag <= MAX_OTHERS_LAG);
                    let runs = |m: &MemberView| too_few && view.judge_member(m) != MemberVerdict::Down;
                    let serves = view.get(*id).is_some_and(|m| follows(m) || runs(m));
                    let since = serves.then(|| *serving_since.get_or_insert_with(Instant::now));
                    serving_since = since;
                    since.is_some_and(|since| since.elapsed() >= settle)
                }
                ChangeAction::Defragment { id, .. } => view.get(*id).is_some_and(MemberView::is_serving),
                ChangeAction::DisarmAlarm { id, kind } => !view.has_alarm(*id, *kind),
                ChangeAction::EnableDowngrade { .. } => view.downgrade_target().is_some(),
                ChangeAction::CancelDowngrade => view.downgrade_target().is_none(),
                ChangeAction::RevokeLease { .. } | ChangeAction::Access(_) => {
                    view.find_reason_to_skip(action).is_some()
                }
                _ => true,
            };
            if let ChangeAction::RestartMember { .. } = action
                && let Some(alarm) = view.alarms.iter().find(|alarm| alarm.kind == AlarmKind::Corrupt)
                && !self.approved.allowed_codes().contains(&RefusalCode::CorruptAlarm)
            {
                // The alarm does not clear by itself, and no other member may go down while data differ.
                return Err(MemberHasAlarm { member: member_label(&view, alarm.member_id), alarm: alarm.kind }.into());
            }
            if is_visible && (view.confirmed || too_few) {
                return Ok(WaitStatus::Ready(view));
            }
            if last_host_check.elapsed() >= HOST_CHECK_INTERVAL {
                last_host_check = Instant::now();
                self.check_still_running(action).await?;
            }
            let settle_left = serving_since.map(|since: Instant| settle.saturating_sub(since.elapsed()));
            Ok(WaitStatus::NotYet(self.describe_wait(action, &view, settle_left)))
        })
        .await
    }

    /// Describes the progress of a wait, and the time for which a restarted member must still serve.
    fn describe_wait(&self, action: &ChangeAction, view: &ClusterView, settle_left: Option<Duration>) -> String {
        let member = match action {
            ChangeAction::StartMember { peer_urls, .. } => view.find_by_peer_urls(peer_urls),
            ChangeAction::RestartMember { id, .. } | ChangeAction::Defragment { id, .. } => view.get(*id),
            _ => None,
        };
        let settle_left =
            settle_left.map(|span| format!(" and must stay so for {} s", span.as_secs() + 1)).unwrap_or_default();
        let state = member.map(|m| format!("{} is {}{settle_left}; ", m.member.display_name(), view.judge_member(m)));
        format!("{}{}", state.unwrap_or_default(), describe_health(view))
    }

    /// Observes the cluster once more for the report. After Ctrl-C this wait is short.
    pub(super) async fn observe_finally(&self) -> ClusterView {
        let given_up = async {
            self.ctx.cancel_token().cancelled().await;
            sleep(FINAL_OBSERVE_TIMEOUT).await;
        };
        tokio::select! {
            observed = observe_cluster(self.cluster, ObserveDepth::Reads) => observed.unwrap_or_else(|_| self.last_view.clone()),
            () = given_up => self.last_view.clone(),
        }
    }

    /// Returns the name and id of the member that a step affects. The server assigns the ID of an added member.
    pub(super) fn label_member(&self, step: &PlanStep, view: &ClusterView) -> String {
        let label = step.action.target_label(view);
        let added = self.added.filter(|_| matches!(step.action, ChangeAction::AddMember { .. }));
        added.map_or_else(|| label.clone(), |id| format!("{label} ({id})"))
    }
}

/// The time for which a server may refuse a change because connections have not settled. Its own limit is five seconds.
pub(super) const CONNECTION_SETTLE_TIME: Duration = Duration::from_secs(15);
/// The time limit of the last observation after Ctrl-C.
const FINAL_OBSERVE_TIMEOUT: Duration = Duration::from_millis(500);
/// The lowest expected copy speed, in bytes a second.
const MIN_COPY_SPEED: i64 = 5_000_000;
/// The interval between checks of a host for the expected process.
const HOST_CHECK_INTERVAL: Duration = Duration::from_secs(1);
