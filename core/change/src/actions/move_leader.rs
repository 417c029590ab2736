//! Transfers leadership.

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::refusal::{MAX_LAG, RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::ClusterView;
use serde::{Deserialize, Serialize};

use crate::ChangePlan;
use crate::actions::{Action, ActionTraits, ChangeAction, ServerRejection};
use crate::engine::{RunningStep, StepEffect};
use crate::plan::resume::find_completion;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveLeader {
    pub to: MemberId,
    /// The old leader. If another member leads, there is nothing to do.
    pub from: Option<MemberId>,
}

#[async_trait(?Send)]
impl Action for MoveLeader {
    fn traits(&self) -> ActionTraits {
        ActionTraits { moves_leader: true, quorum_risk: ("moving the leader", None), ..ActionTraits::REQUEST }
    }

    fn target_member(&self) -> Option<MemberId> {
        Some(self.to)
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        let leader = &view.leader()?.member;
        if leader.id == self.to {
            return Some("the member is already the leader".to_owned());
        }
        if leader.id != self.from? { Some(format!("{} is the leader", leader.display_name())) } else { None }
    }

    fn predict(&self, view: &mut ClusterView) {
        for status in view.statuses_mut() {
            status.leader = Some(self.to);
        }
    }

    fn affects_members(&self, _view: &ClusterView) -> bool {
        true
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        let Some(target) = view.get(self.to) else { return };
        let mut refuse = |message: &str| {
            let remedy = "choose a healthy follower that has caught up, or omit the member to have one chosen \
                 automatically";
            refusals.push(refusal(RefusalCode::BadTransferee, message, remedy));
        };

        if target.member.is_learner {
            return refuse("the target member is a learner and cannot become the leader");
        }
        if !target.is_serving() {
            return refuse("the target member does not serve linearizable reads");
        }

        if let Some(lag) = view.member_lag(target)
            && lag > MAX_LAG
        {
            refuse(&format!("the target member is {lag} log entries behind"));
        }
        if view.has_different_data(self.to) {
            refuse("the target member's data differs from the majority");
        } else if view.is_unfit_to_lead(self.to) {
            refusals.push(refusal(
                RefusalCode::BadTransferee,
                "the target member has an active alarm",
                "run `alarm list` to see the alarm",
            ));
        }
    }

    fn check_accepted(&self, view: &ClusterView) -> Result<(), ServerRejection> {
        let target =
            view.get(self.to).filter(|listed| !listed.member.is_learner).ok_or(ServerRejection::BadTransferee)?;
        view.leader().ok_or(ServerRejection::NoLeader)?;
        // The server does not check whether the member responds; the leader waits for it to take over.
        target.known_status().ok_or(ServerRejection::TransferTimeout)?;
        Ok(())
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        // Only the leader accepts this request.
        let voters = match step.view.leader() {
            Some(leader) if !leader.member.is_learner => vec![leader],
            _ => step.view.list_serving_voters(),
        };
        step.send_to(&voters, async |writer, deadline| writer.move_leader(self.to, deadline).await).await?;
        Ok(StepEffect::default())
    }

    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        step.wait_until_shown(|view| view.leader().is_some_and(|leader| leader.member.id == self.to)).await
    }
}

impl ChangePlan {
    /// Leaves leadership with a member that the interrupted run has restarted.
    pub(crate) fn skip_needless_transfers(&mut self, resumed: &ResumeState) {
        let finished =
            self.actions().filter(|action| action.traits().is_restart() && find_completion(resumed, action).is_some());
        let restarted: Vec<_> = finished.map(|action| action.target_member()).collect();
        self.steps.retain(
            |step| !matches!(&step.action, ChangeAction::MoveLeader(transfer) if restarted.contains(&transfer.from)),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for MoveLeader {
        fn list_samples(view: &ClusterView) -> Vec<Self> {
            view.members.iter().map(|m| MoveLeader { to: m.member.id, from: None }).collect()
        }
    }
}
