//! The operation `member remove`.

use crate::change::actions::disarm_alarm::plan_disarming;
use crate::change::actions::{MoveLeader, RemoveMember};
use crate::member::MemberRef;
use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Member name, ID in hex, or URL.
        member: MemberRef,
    ) {}
}

pub struct MemberRemove;

impl ClusterChange for MemberRemove {
    const CARD: OperationCard = OperationCard {
        name: "member remove",
        summary: "Remove a member.",
        details: "The member ID is never reused. To bring the machine back, add it as a new member with an empty \
                  data dir. If the member is the leader, leadership is transferred first. Alarms of removed members \
                  are disarmed. The removal is refused if the remaining voters would have no quorum.",
        search: &["etcdctl", "evict", "shrink", "delete"],
        examples: &[
            example!("Show what the removal would do", member = "infra2", dry_run = true),
            example!("Remove a member", member = "infra2"),
        ],
        ..destroys(Capability::Membership)
    };
    type Args = Args;

    fn plan(view: &ClusterView, Args { member }: Args) -> Result<ChangePlan> {
        // An interrupted run may have removed the member and left its alarms.
        let id = view.select_alarm_owner(&member)?;
        // The ID is stored, because another member may get the name.
        let mut plan = ChangePlan::new(Self::CARD.name, view).with_resume_argument("member", id.to_string());
        let leads = view.find_leader().is_some_and(|leader| leader.member.id == id);
        if let Some(next) = view.choose_transferee().filter(|_| leads) {
            let reason = "transfer leadership before the leader is removed, which avoids an election";
            plan = plan.with_step(MoveLeader { to: next.member.id, from: Some(id) }, reason);
        }
        plan = plan.with_step(RemoveMember { id }, "requested");
        plan.steps.extend(plan_disarming(view, Some(id)));
        Ok(plan)
    }
}
