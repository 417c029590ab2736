//! Tells the driver of a StatefulSet which members a plan stops. It may mount only their volumes, and a preStop hook
//! may remove none that stays.

use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::ClusterView;

use crate::ChangePlan;
use crate::actions::ChangeAction;
use crate::actions::recover_cluster::RecoveryStep;
use crate::plan::guard::approve_after_catch_up;

pub(crate) fn announce_stops(ctx: &CallContext<'_>, view: &ClusterView, plan: &ChangePlan, allow: &[RefusalCode]) {
    if ctx.cluster.as_ref().is_none_or(|cluster| cluster.profile().statefulset().is_none()) {
        return;
    }

    ctx.hosts.removable.replace(list_removable(view, plan));
    if approve_after_catch_up(plan.clone(), view, allow).is_ok() {
        for name in plan.actions().flat_map(list_stopped) {
            ctx.hosts.open_disks.insert(name);
        }
    }
}

fn list_stopped(action: &ChangeAction) -> &[String] {
    match action {
        ChangeAction::StopMember(stop) => std::slice::from_ref(&stop.name),
        ChangeAction::Maintenance(work) if work.has_hook() => std::slice::from_ref(&work.restart().name),
        ChangeAction::Recovery(RecoveryStep::FenceMembers { members, .. }) => members,
        _ => &[],
    }
}

/// Lists the members that a plan keeps, and stops while a quorum could remove them.
fn list_removable(view: &ClusterView, plan: &ChangePlan) -> Vec<String> {
    let is_removed =
        |id| plan.actions().any(|action| matches!(action, ChangeAction::RemoveMember(step) if step.id == id));
    let is_kept = |name: &&String| {
        view.members.iter().any(|listed| listed.member.name == **name && !is_removed(listed.member.id))
    };

    // A rejected login hides the quorum.
    let resets_password = |action: &ChangeAction| match action {
        ChangeAction::Recovery(RecoveryStep::ChooseSource { request, .. }) => request.resets_root_password,
        _ => false,
    };

    let mut has_quorum = view.accepts_writes() || plan.actions().any(resets_password);
    let mut removable = Vec::new();
    for action in plan.actions() {
        if has_quorum {
            removable.extend(list_stopped(action).iter().filter(is_kept).cloned());
        }
        has_quorum |= matches!(action, ChangeAction::Recovery(RecoveryStep::StartWithData { .. }));
    }
    removable
}

#[cfg(test)]
mod tests {
    use etcdsh_observe::fixtures::{build_view, build_voters};

    use super::*;
    use crate::actions::{RemoveMember, StopMember};

    #[test]
    fn hook_matters_only_for_a_member_that_stays_beside_a_quorum() {
        let serving = build_view(build_voters(3));
        let member = serving.members[1].member.clone();
        let stop = StopMember { id: member.id, name: member.name.clone() };
        let empty = ChangePlan::new("cluster recover", &serving);

        let stopping = empty.clone().with_step(stop.clone(), "");
        assert_eq!(list_removable(&serving, &stopping), [member.name.as_str()]);

        let replacing = stopping.clone().with_step(RemoveMember { id: member.id }, "");
        assert!(list_removable(&serving, &replacing).is_empty());

        let silent = etcdsh_observe::view::MemberView::unasked(member.clone());
        let down = ClusterView::unconfirmed(serving.cluster_id, vec![silent]);
        assert!(list_removable(&down, &stopping).is_empty());

        let start = RecoveryStep::StartWithData { members: Vec::new(), serving: Vec::new() };
        let after_start = empty.with_step(start, "").with_step(stop, "");
        assert_eq!(list_removable(&down, &after_start), [member.name.as_str()]);
    }
}
