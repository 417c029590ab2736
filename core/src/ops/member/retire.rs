//! `--retire`, which takes the host of a removed member out of service. The profile forgets the host last, so until
//! then the same command also finishes an interrupted run, or an earlier removal.

use etcdsh_base::codes;
use etcdsh_change::PlanStep;
use etcdsh_change::actions::{
    ArchiveData, DisableAtBoot, EnableAtBoot, RemoveMember, StopMember, UpdateProfile, predict_after,
};
use etcdsh_change::plan::hosts::NoHostDriver;
use etcdsh_change::plan::member_hosts::observe_host_of;
use etcdsh_change::recovery::refuse_last_copy;
use etcdsh_host::DataOwner;
use etcdsh_observe::HostAccess;
use etcdsh_observe::hash::{MemberHasher, NeededMember};
use etcdsh_observe::inputs::RetiringMember;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};

use crate::ops::prelude::*;

/// Observes the host of the member that retires.
pub(super) async fn observe_retiring(ctx: &CallContext<'_>, view: &mut ClusterView, member: &MemberRef) -> Result<()> {
    let resumed = view.inputs.retiring.clone();
    let wanted = resumed.as_ref().map_or_else(|| member.clone(), |resumed| MemberRef(resumed.name.clone()));

    match observe_host_of(ctx, view, &wanted).await {
        Ok(name) => view.inputs.retiring = resumed.or(Some(RetiringMember::new(name, view.select_member(member).ok()))),
        Err(error) if error.code() == codes::MEMBER_NOT_FOUND => {
            // A sandbox has a driver for every name.
            if let HostAccess::Drivers(hosts) = &mut view.hosting {
                hosts.retain(|host| host.view.name != wanted.0);
            }
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Checks that the cluster has all writes of the member that retires.
pub(super) async fn compare_retiring(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    member: &MemberRef,
) -> Result<Option<StepRefusal>> {
    match find_retiring(view, member) {
        Some(RetiringMember { name, .. }) if ctx.replay().is_none() => {
            refuse_last_copy(ctx, view, &name, MemberHasher::new(NeededMember::UseSnapshot)).await
        }
        _ => Ok(None),
    }
}

/// Finds the member in the journal, in the member list, or among the hosts.
pub(super) fn find_retiring(view: &ClusterView, member: &MemberRef) -> Option<RetiringMember> {
    let retiring = match (&view.inputs.retiring, view.select_member(member)) {
        (Some(known), _) => known.clone(),
        (None, Ok(listed)) => RetiringMember::new(listed.member.name.clone(), Some(listed)),
        (None, Err(_)) => RetiringMember::new(view.hosting.find_host(&member.0)?.view.name.clone(), None),
    };

    // After the removal, another member may have got the name and the host.
    let is_listed = retiring.id.is_some_and(|id| view.get(id).is_some());
    let is_name_used = view.members.iter().any(|listed| listed.member.name == retiring.name);
    (is_listed || !is_name_used).then_some(retiring)
}

/// Adds the steps on the hosts and in the profile to the plan of a removal, or of a move to a `successor`.
pub(super) fn plan_retirement(
    mut plan: ChangePlan,
    view: &ClusterView,
    member: &MemberRef,
    successor: Option<String>,
    last_copy: Option<StepRefusal>,
) -> Result<ChangePlan> {
    if let Some(name) = successor.clone() {
        plan = plan.with_step(EnableAtBoot { name }, "a voter must return after a reboot");
    }

    let retired = find_retiring(view, member);
    if let Some(retired) = &retired {
        plan = plan_old_host(plan, view, retired, last_copy)?;
    }
    Ok(plan.with_step(UpdateProfile { joined: successor, retired }, "later commands must not use the old host"))
}

fn plan_old_host(
    mut plan: ChangePlan,
    view: &ClusterView,
    retired: &RetiringMember,
    last_copy: Option<StepRefusal>,
) -> Result<ChangePlan> {
    let name = retired.name.clone();
    let listed = retired.id.and_then(|id| view.get(id));
    if !view.hosting.can_control(&name) {
        return if listed.is_some() { Err(NoHostDriver { member: name }.into()) } else { Ok(plan) };
    }
    if !view.hosting.knows_process(&name) {
        plan.refusals.retain(|refusal| refusal.code != RefusalCode::ProcessUnknown);
        plan.refusals.push(refuse_unreadable_host(view, &name));
        return Ok(plan);
    }

    if listed.is_some_and(MemberView::is_serving) && view.host_data(&name) == Some(&DataOwner::None) {
        let message = format!("{} is running, but its host in the profile has no data", escape_word(&name));
        plan.refusals.push(refusal(RefusalCode::DataInUse, message, "correct the host and directories in the profile"));
    }
    plan.refusals.extend(last_copy);

    let id = listed.map_or(MemberId(0), |listed| listed.member.id);
    insert_stop(&mut plan, view, StopMember { id, name: name.clone() });
    let archive = ArchiveData { name: name.clone(), id: retired.id, other_cluster: None };
    Ok(plan
        .with_step(archive, "the directory is renamed, and nothing is deleted")
        .with_step(DisableAtBoot { name }, "the host must not start etcd again"))
}

/// Stops the member before its removal, so that it finishes its requests, unless the removal needs its vote.
fn insert_stop(plan: &mut ChangePlan, view: &ClusterView, stop: StopMember) {
    let removal = ChangeAction::from(RemoveMember { id: stop.id });
    let action = ChangeAction::from(stop);
    if plan.steps.iter().any(|step| step.action == action) {
        return;
    }

    let position = match plan.steps.iter().position(|step| step.action == removal) {
        Some(position) if predict_after(view, &action).has_quorum() => position,
        _ => plan.steps.len(),
    };
    plan.steps.insert(position, PlanStep { action, reason: "a removed member must not keep running".to_owned() });
}

fn refuse_unreadable_host(view: &ClusterView, name: &str) -> StepRefusal {
    let cause = match view.host_data(name) {
        Some(DataOwner::Unknown(cause)) => cause.as_str(),
        _ => "it does not report the process state",
    };
    let message = format!("the host of {} cannot be read: {cause}", escape_word(name));
    let remedy =
        "make the host reachable. If it is gone for good, the override leaves its process, data and unit as they are";
    refusal(RefusalCode::ProcessUnknown, message, remedy)
}
