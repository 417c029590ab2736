//! What an interrupted run has done. A resumed run plans again, from the membership list and the member ID in the data
//! directory. A list of finished steps would be wrong after another change, and useless on another host. The journal is
//! only used for what leaves no trace in the cluster, such as a restart.

use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::inputs::RetiringMember;
use etcdsh_observe::view::{ClusterView, MemberView};
use serde::Deserialize;

use crate::ChangePlan;
use crate::actions::{ChangeAction, find_reason_to_skip};

/// Returns the plan of the run if all of it is done. It may be impossible to plan again: a removed member is gone, and
/// another one may have its name.
pub(crate) fn find_completed_plan(
    resumed: &ResumeState,
    operation: &'static str,
    view: &ClusterView,
) -> Option<ChangePlan> {
    // Unknown actions make the plan unusable here, so it does not count as completed.
    let planned: Vec<_> = resumed.planned.iter().map(ChangeAction::deserialize).collect::<Result<_, _>>().ok()?;
    // A start with existing data is read back as that of a new member, which would prepare its host for a join.
    if planned.iter().all(|action| matches!(action, ChangeAction::StartMember(_))) {
        return None;
    }

    if planned.iter().any(|action| find_reason_to_skip(view, action).is_none()) {
        return None;
    }

    let mut plan = ChangePlan::new(operation, view);
    for action in planned {
        plan = plan.with_step(action, format!("the step was planned by run {}", resumed.run));
    }
    Some(plan)
}

/// Returns the actions that were begun, with their outcomes, newest first.
pub fn list_begun(resumed: &ResumeState) -> impl Iterator<Item = (ChangeAction, Option<&str>)> {
    resumed.steps.iter().filter_map(|(step, outcome)| Some((ChangeAction::deserialize(step).ok()?, outcome.as_deref())))
}

/// Returns true if the run has begun to take the data or the membership of a member.
pub(crate) fn has_begun_replacement(resumed: &ResumeState) -> bool {
    list_begun(resumed).any(|(action, _)| action.replaces_member())
}

/// Returns the member of the last restart if it does not serve, because the interrupted run took it down.
pub(crate) fn find_stopped_member(resumed: &ResumeState, view: &ClusterView) -> Option<MemberId> {
    let (restart, _) = list_begun(resumed).find(|(action, _)| action.traits().is_restart())?;
    let id = restart.target_member()?;
    if view.get(id)?.is_serving() { None } else { Some(id) }
}

/// Lets the member whose hooks have begun keep its turn, even if it has become the leader. Its host may be drained, and
/// the next one must not be drained beside it.
pub(crate) fn finish_begun_member_first(plan: &mut ChangePlan, resumed: &ResumeState, view: &ClusterView) {
    if !plan.actions().any(|action| matches!(action, ChangeAction::Hook(_))) {
        return;
    }

    let begun = list_begun(resumed).find_map(|(action, _)| action.rolled_member());
    plan.steps.sort_by_key(|step| {
        let member = step.action.rolled_member();
        let serves = member.and_then(|id| view.get(id)).is_some_and(MemberView::is_serving);
        // False sorts before true.
        (serves, member != begun)
    });
}

/// Returns the reason to skip an action that an earlier run completed, if the cluster cannot show it.
pub fn find_completion(resumed: &ResumeState, action: &ChangeAction) -> Option<String> {
    let is_done =
        action.was_done_by(resumed).unwrap_or_else(|| action.traits().leaves_no_trace && has_done(resumed, action));
    if !is_done {
        return None;
    }

    let file = action.saved_snapshot().map(|file| format!(": {}", file.display())).unwrap_or_default();
    Some(format!("run {} already completed this step{file}", resumed.run))
}

/// Returns whether an earlier run finished an action.
pub(crate) fn has_done(resumed: &ResumeState, action: &ChangeAction) -> bool {
    let Ok(action) = serde_json::to_value(action) else { return false };
    resumed.steps.iter().any(|(step, outcome)| *step == action && outcome.as_deref() == Some("done"))
}

/// Returns the members that were removed, or may have been.
pub(crate) fn list_removed(resumed: &ResumeState) -> Vec<MemberId> {
    let removed = list_begun(resumed).filter_map(|begun| match begun {
        (ChangeAction::RemoveMember(removal), outcome) if outcome != Some("failed") => Some(removal.id),
        _ => None,
    });
    removed.collect()
}

/// Returns the member whose host the run was going to retire.
pub(crate) fn find_retiring(resumed: &ResumeState) -> Option<RetiringMember> {
    resumed.planned.iter().find_map(|step| match ChangeAction::deserialize(step) {
        Ok(ChangeAction::UpdateProfile(update)) => update.retired,
        _ => None,
    })
}
