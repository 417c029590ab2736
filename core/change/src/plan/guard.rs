//! Guards: refusals of dangerous steps, even if the server would accept them. A refusal has a message with numbers and
//! a remedy. Only its own code overrides it.

use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::id::MemberId;
use etcdsh_base::units::escape_word;
use etcdsh_base::value::Value;
use etcdsh_client::rpc::AlarmKind;
use etcdsh_host::discovery::list_routable;
use etcdsh_observe::diagnosis::checks::REACH_ALL;
use etcdsh_observe::diagnosis::finding::add_conditions;
use etcdsh_observe::refusal::{CORRUPT_ADVICE, MAX_OTHERS_LAG, RefusalCode, StepRefusal, refusal};
use etcdsh_observe::state::RECOVER_ADVICE;
use etcdsh_observe::view::{ClusterView, MemberVerdict, MemberView, PeerEvidence};
use itertools::Itertools;

use crate::actions::add_member::{depends_on_settings, suggest_fewer_learners};
use crate::actions::{ActionTraits, ChangeAction, MemberDowntime, ServerRejection, find_reason_to_skip, predict_after};
use crate::{ChangePlan, PlanStep};

/// A plan that may be executed. Only `approve_plan` creates it.
#[derive(Debug)]
pub struct ApprovedPlan {
    plan: ChangePlan,
    allow: Vec<RefusalCode>,
}

impl ApprovedPlan {
    pub fn plan(&self) -> &ChangePlan {
        &self.plan
    }

    /// Returns the codes that the user allowed.
    pub fn allowed_codes(&self) -> &[RefusalCode] {
        &self.allow
    }

    /// Checks a step again, against the current cluster.
    ///
    /// # Errors
    /// The refusals that were not allowed.
    pub fn check_step_again(&self, step: &PlanStep, view: &ClusterView) -> Result<(), PlanRefused> {
        // The learner may have started while the run waited for the lock. No code overrides this.
        if self.plan.removes_only_unstarted
            && let ChangeAction::RemoveMember(removal) = &step.action
            && view.get(removal.id).is_some_and(|listed| listed.member.has_started() || !listed.member.is_learner)
        {
            return Err(PlanRefused::stale_plan(self.plan.operation));
        }

        let left = remove_allowed(check_step(&step.action, view, self.plan.steps.len() == 1), &self.allow);
        if left.is_empty() { Ok(()) } else { Err(PlanRefused { operation: self.plan.operation, refusals: left }) }
    }
}

/// Checks a plan: each step against the predicted cluster before it.
///
/// # Errors
/// The refusals that were not allowed.
pub fn approve_plan(plan: ChangePlan, view: &ClusterView, allow: &[RefusalCode]) -> Result<ApprovedPlan, PlanRefused> {
    let mut refusals = remove_allowed(plan.refusals.clone(), allow);
    let mut predicted = view.clone();
    for step in &plan.steps {
        // Later steps are not reached without a quorum, and their refusals would only follow from this one.
        if refusals.iter().any(|refusal| refusal.code.hides_others()) {
            break;
        }
        refusals.extend(remove_allowed(check_step(&step.action, &predicted, plan.steps.len() == 1), allow));
        predicted = predict_after(&predicted, &step.action);
    }

    for refusal in &mut refusals {
        // The plan itself would end the quorum, so the advice is about the cluster before it.
        if refusal.code == RefusalCode::NoQuorum && view.has_quorum() {
            refusal.remedy = suggest_tolerance(view, None);
        }
        refusal.remedy = add_conditions(view, &refusal.remedy);
    }

    let refusals: Vec<_> =
        refusals.into_iter().unique_by(|refusal| (refusal.code.word(), refusal.message.clone())).collect();
    #[cfg(any(test, feature = "fixtures"))]
    assert_overrides_declared(&plan, &refusals);
    if refusals.is_empty() {
        Ok(ApprovedPlan { plan, allow: allow.to_vec() })
    } else {
        Err(PlanRefused { operation: plan.operation, refusals })
    }
}

/// Makes each test that plans a change on a cluster of the fixtures, in any crate, also a test of the declared
/// overrides. The binaries of a test build have this feature too, so other clusters are exempt.
#[cfg(any(test, feature = "fixtures"))]
fn assert_overrides_declared(plan: &ChangePlan, refusals: &[StepRefusal]) {
    let command = plan.operation;
    let takes_overrides = RefusalCode::NoQuorum.declaration().is_overridable_on(command);
    if plan.cluster_id != etcdsh_observe::fixtures::CLUSTER_ID || !takes_overrides {
        return;
    }

    for StepRefusal { code, .. } in refusals {
        assert!(code.declaration().is_overridable_on(command), "`allow` in the declaration of {code} lacks {command}");
    }
}

/// Checks a plan like [`approve_plan`], but accepts members that have not caught up yet: the steps wait for that.
///
/// # Errors
/// All refusals that were not allowed, if some of them remain after the members have caught up.
pub fn approve_after_catch_up(
    plan: ChangePlan,
    view: &ClusterView,
    allow: &[RefusalCode],
) -> Result<ApprovedPlan, PlanRefused> {
    approve_plan(plan.clone(), view, allow)
        .or_else(|refused| approve_plan(plan, &view.predict_caught_up(), allow).map_err(|_| refused))
}

/// Removes the allowed refusals. Refusals that only follow from a missing quorum are removed too, unless that one is
/// allowed.
fn remove_allowed(mut refusals: Vec<StepRefusal>, allow: &[RefusalCode]) -> Vec<StepRefusal> {
    refusals.retain(|refusal| !allow.contains(&refusal.code));
    // Allowing a missing quorum also allows one that is unreachable from this host.
    if allow.contains(&RefusalCode::NoQuorum) {
        refusals.retain(|refusal| !refusal.code.hides_others());
    }

    if refusals.iter().any(|refusal| refusal.code.hides_others()) {
        refusals
            .retain(|refusal| !matches!(refusal.code, RefusalCode::ServerWouldRefuse | RefusalCode::OthersUnhealthy));
    }
    refusals
}

/// Checks an action against the current cluster, and against its predicted effect.
pub fn check_action(action: &ChangeAction, view: &ClusterView) -> Vec<StepRefusal> {
    check_step(action, view, false)
}

/// Checks an action as a step of a plan. If it is the only step, a rejection by the server changes nothing, so some of
/// them are left to the server.
fn check_step(action: &ChangeAction, view: &ClusterView, is_alone: bool) -> Vec<StepRefusal> {
    let mut refusals = Vec::new();
    if find_reason_to_skip(view, action).is_some() {
        action.refuse_when_done(view, &mut refusals);
        return refusals;
    }

    // Starting a member never costs a quorum, and may restore one.
    let starts = action.only_starts(view);
    if !starts && !view.accepts_writes() {
        refusals.push(refuse_without_quorum(view));
    } else if !starts && !view.has_quorum() && action.affects_members(view) {
        refusals.push(refuse_not_reached(view));
    }

    // The member was removed after the plan was made, so it cannot come back.
    if action.traits().downtime == MemberDowntime::Temporary
        && let Some(id) = action.target_member()
        && view.get(id).is_none()
    {
        let message = format!("{id} is no longer a member");
        refusals.push(refusal(
            RefusalCode::StalePlan,
            message,
            "run the command again to create a plan for the current members",
        ));
        return refusals;
    }

    action.refuse(view, &mut refusals);
    if !starts && view.has_quorum() && refusals.iter().all(|refusal| refusal.code != RefusalCode::LastVoter) {
        check_quorum_kept(action, view, &mut refusals);
    }

    // Our own refusals explain more than the server's response, so they come first.
    if let Err(answer) = action.check_accepted(view)
        && !(is_alone && depends_on_settings(answer, view))
    {
        refusals.push(refuse_as_server(action, view, answer));
    }
    refusals
}

/// Checks that enough voters stay healthy for a quorum during and after the action.
pub(crate) fn check_quorum_kept(action: &ChangeAction, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
    let ActionTraits { downtime, stops_process, quorum_risk: (doing, remedy), .. } = action.traits();
    // A member counts as down although it returns. In a cluster of one, requests wait for it as long as its process
    // runs.
    let requests_wait = !stops_process && view.voters().count() <= 1;
    let is_down = downtime == MemberDowntime::Temporary && !requests_wait;
    let next = match action.target_member() {
        Some(id) if is_down => view.predict_without(id),
        _ => predict_after(view, action),
    };

    let healthy = next.healthy_voters();
    let voters = next.voters().count();
    let quorum = next.quorum_size();
    // An action that does not affect the voters cannot cost the quorum.
    if healthy < quorum && next != *view {
        let message =
            format!("{doing} would leave {healthy} of {voters} voters healthy, but a quorum requires {quorum}");
        let remedy = remedy.map_or_else(|| suggest_tolerance(view, action.target_member()), str::to_owned);
        refusals.push(refusal(RefusalCode::QuorumAtRisk, message, remedy));
    }
}

/// Builds the refusal for members that may be healthy, but are unreachable from this host.
pub(crate) fn refuse_not_reached(view: &ClusterView) -> StepRefusal {
    let names = view.join_names(|member| member.evidence != PeerEvidence::None);
    let message = format!("the cluster has a quorum, but this host cannot reach {names}");
    refusal(RefusalCode::MemberNotReached, message, REACH_ALL)
}

/// Builds the refusal for the predicted response of a server.
pub(crate) fn refuse_as_server(action: &ChangeAction, view: &ClusterView, answer: ServerRejection) -> StepRefusal {
    let remedy = match answer {
        ServerRejection::UnhealthyCluster => suggest_healthy_voters(view, action.target_member()),
        ServerRejection::NotSupportedForLearner => "promote the learner first, or omit it".to_owned(),
        ServerRejection::TooManyLearners => format!(
            "{}; if every member runs with a higher --max-learners (since 3.6), pass \
             `--allow server_would_refuse`",
            suggest_fewer_learners(view)
        ),
        _ => "check `health` and `member list`".to_owned(),
    };
    refusal(RefusalCode::ServerWouldRefuse, format!("etcd would reject the request: {answer}"), remedy)
}

/// Builds the refusal for a missing quorum. Healthy members may still have failed to confirm the member list in time.
fn refuse_without_quorum(view: &ClusterView) -> StepRefusal {
    let healthy = view.healthy_voters();
    let voters = view.voters().count();
    let quorum = view.quorum_size();
    if healthy >= quorum {
        let message =
            format!("{healthy} of {voters} voters are healthy, but no quorum confirmed the member list in time");
        return refusal(
            RefusalCode::NoQuorum,
            message,
            "run the command again; if it is still refused, check `quorum`",
        );
    }

    let message = format!("{healthy} of {voters} voters are healthy; a change requires a quorum of {quorum}");
    let connected = view.voters().filter(|voter| voter.known_status().is_some()).count();
    if connected + 1 >= quorum
        && let Some(new) = view.voters().find(|voter| !voter.member.has_started())
    {
        let id = new.member.id;
        let urls = new.member.peer_urls.join(",");
        let remedy = format!(
            "start member {id}, which was added but never started: `member add NAME --peer-urls {urls}` returns its start settings"
        );
        return refusal(RefusalCode::NoQuorum, message, remedy);
    }

    let down = view.join_names(|listed| {
        !listed.member.is_learner && listed.member.has_started() && listed.known_status().is_none()
    });
    let remedy = if healthy > 0 && !down.is_empty() {
        // A linearizable read needs a quorum, so a healthy voter proves that the cluster is not lost.
        format!(
            "if {down} can be reached through other endpoints, pass those with `--endpoints`; otherwise {RECOVER_ADVICE}"
        )
    } else {
        view.suggest_recovery(None)
    };
    refusal(RefusalCode::NoQuorum, message, remedy)
}

/// Suggests how to make the cluster tolerate the loss of a voter.
fn suggest_tolerance(view: &ClusterView, except: Option<MemberId>) -> String {
    if view.healthy_voters() < view.voters().count() {
        return suggest_healthy_voters(view, except);
    }

    // No voter can join until this one has been restarted with another address.
    if let [only] = view.members.as_slice()
        && list_routable(&only.member.peer_urls).next().is_none()
    {
        return "clients have no service while the only member is down; if they can wait, pass `--allow quorum_at_risk`".to_owned();
    }

    let remedy = "the cluster cannot tolerate any failure; add a voter first, with `member add` and `member promote`";
    if except.is_some() && view.members.len() == 1 {
        return format!("{remedy}. If clients can wait while the only member is down, pass `--allow quorum_at_risk`");
    }
    remedy.to_owned()
}

/// Suggests how to make the voters other than `except` healthy. All refusals with this cause have the same remedy, so
/// that the help of an error has it once.
fn suggest_healthy_voters(view: &ClusterView, except: Option<MemberId>) -> String {
    let unhealthy: Vec<_> =
        view.voters().filter(|voter| Some(voter.member.id) != except && !voter.is_serving()).collect();
    if let Some(down) = unhealthy.iter().find(|member| view.assess_member(member) == MemberVerdict::Down) {
        format!("make the other voters healthy first: {}", view.suggest_recovery(Some(down.member.id)))
    } else if unhealthy.iter().any(|member| view.is_not_reached(member)) {
        REACH_ALL.to_owned()
    } else if unhealthy.iter().any(|listed| listed.member.has_started()) {
        "make the other voters healthy first; `doctor` shows the cause".to_owned()
    } else {
        "start the other voters first, or remove them with `member remove`; `health` lists them".to_owned()
    }
}

// The checks that several actions share.

/// Checks that the other members can serve while this one is down.
pub(crate) fn check_others_available(view: &ClusterView, id: MemberId, refusals: &mut Vec<StepRefusal>) {
    check_no_corrupt_alarm(view, refusals);

    // An unhealthy member can be restarted even if others are unhealthy too.
    let unhealthy =
        view.join_names(|listed| listed.member.id != id && !listed.member.is_learner && !listed.is_serving());
    if !unhealthy.is_empty() && view.get(id).is_none_or(MemberView::is_serving) {
        let message = format!("another voter is unhealthy: {unhealthy}");
        refusals.push(refusal(RefusalCode::OthersUnhealthy, message, suggest_healthy_voters(view, Some(id))));
    }

    let mut lags = view
        .members
        .iter()
        .filter(|listed| listed.member.id != id)
        .filter_map(|member| Some((member, view.member_lag(member)?)));
    if let Some((behind, lag)) = lags.find(|(_, lag)| *lag > MAX_OTHERS_LAG) {
        let label = behind.member.display_name();
        let message = format!(
            "{label} is {lag} log entries behind; at most {MAX_OTHERS_LAG} are allowed before another member \
                 is taken down"
        );
        let remedy = "wait until the member has caught up; `status` shows its lag";
        refusals.push(refusal(RefusalCode::OthersLagging, message, remedy));
    }
}

/// Refuses to take a member down while members have different data, because the correct data is not known yet.
fn check_no_corrupt_alarm(view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
    let Some(alarm) = view.alarms.iter().find(|alarm| alarm.kind == AlarmKind::Corrupt) else { return };
    let label = view
        .get(alarm.member_id)
        .map_or_else(|| "an unknown member".to_owned(), |listed| listed.member.display_name_with_id());
    let message = format!("{label} has a CORRUPT alarm, so members have different data");
    refusals.push(refusal(RefusalCode::CorruptAlarm, message, CORRUPT_ADVICE));
}

pub(crate) fn check_version_skew(view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
    let minors =
        || view.members.iter().filter_map(MemberView::etcd_version).map(|version| (version.major, version.minor));
    if let (Some(oldest), Some(newest)) = (minors().min(), minors().max())
        && (oldest.0 != newest.0 || newest.1 - oldest.1 > 1)
    {
        let message = format!("members run etcd {}.{} and {}.{}", oldest.0, oldest.1, newest.0, newest.1);
        let remedy = "etcd supports only two adjacent minor versions in a cluster; upgrade the oldest member first";
        refusals.push(refusal(RefusalCode::VersionSkew, message, remedy));
    }
}

/// Refuses changes during a version change, except those that it needs.
pub(crate) fn check_no_version_change(view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
    check_version_skew(view, refusals);
    if let Some(version) = view.downgrade_target() {
        let message = format!("a downgrade to {} is in progress", escape_word(version));
        refusals.push(refusal(
            RefusalCode::VersionSkew,
            message,
            "finish the downgrade, or cancel it with `downgrade cancel`",
        ));
    }
}

/// Checks that the quorum does not depend on a member with corrupt data after this voter is gone.
pub(crate) fn check_quorum_not_corrupt(view: &ClusterView, id: MemberId, refusals: &mut Vec<StepRefusal>) {
    let corrupt =
        view.voters().find(|voter| voter.member.id != id && view.has_alarm(voter.member.id, AlarmKind::Corrupt));
    if let Some(corrupt) = corrupt {
        let label = view.member_label(corrupt.member.id);
        let message = format!("{label} has a CORRUPT alarm, and the cluster would need that member for its quorum");
        refusals.push(refusal(RefusalCode::CorruptAlarm, message, CORRUPT_ADVICE));
    }
}

#[derive(Debug, Clone, thiserror::Error, ErrorInfo)]
#[error("{operation} was refused: {}", self.reasons())]
#[info(
    code = refusals.first().map_or("refused", |refusal| refusal.code.word()),
    report = etcdsh_base::value::to_value(refusals).ok()
)]
#[help(self.suggest_remedies())]
pub struct PlanRefused {
    pub operation: &'static str,
    pub refusals: Vec<StepRefusal>,
}

impl PlanRefused {
    /// Refuses a plan that was made for another membership.
    pub fn stale_plan(operation: &'static str) -> Self {
        let message = "the membership changed since the plan was made";
        let remedy = "run the command again to create a plan for the current members";
        PlanRefused { operation, refusals: vec![refusal(RefusalCode::StalePlan, message, remedy)] }
    }

    /// Returns all messages in one line.
    pub fn reasons(&self) -> String {
        self.refusals.iter().map(|refusal| refusal.message.as_str()).join("; ")
    }

    fn suggest_remedies(&self) -> Option<String> {
        let remedies = self.refusals.iter().map(|refusal| &refusal.remedy).unique().join("; ");

        // An override of only some refusals would leave the change refused.
        let is_offered = |refusal: &StepRefusal| refusal.code.declaration().is_override_offered_on(self.operation);
        let is_in_remedies = self.refusals.iter().all(|refusal| refusal.code.is_of_recovery());
        if is_in_remedies || !self.refusals.iter().all(is_offered) {
            return Some(remedies);
        }

        // Only etcdsh's own check is skipped, not that of the server.
        let is_predicted = self.refusals.iter().any(|refusal| refusal.code == RefusalCode::ServerWouldRefuse);
        let purpose = if is_predicted { "To send the request anyway" } else { "To override" };
        let codes = self.refusals.iter().map(|refusal| refusal.code.word()).unique().join(",");
        Some(format!("{remedies}. {purpose}, pass `--allow {codes}`"))
    }
}
