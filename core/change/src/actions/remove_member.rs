//! Removes a member from the member list. This cannot be undone.

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::{ClusterView, quorum_of};
use serde::{Deserialize, Serialize};

use crate::actions::{
    Action, ActionTraits, MemberDowntime, ServerRejection, check_proposal, has_started, is_connected, require_member,
};
use crate::engine::{RunningStep, StepEffect};
use crate::plan::guard::{check_no_version_change, check_quorum_not_corrupt};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveMember {
    pub id: MemberId,
}

#[async_trait(?Send)]
impl Action for RemoveMember {
    fn traits(&self) -> ActionTraits {
        ActionTraits {
            downtime: MemberDowntime::Lasting,
            quorum_risk: ("removing the member", None),
            ..ActionTraits::MEMBERSHIP
        }
    }

    fn target_member(&self) -> Option<MemberId> {
        Some(self.id)
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        if view.get(self.id).is_none() { Some("the member is not in the member list".to_owned()) } else { None }
    }

    fn predict(&self, view: &mut ClusterView) {
        view.members.retain(|listed| listed.member.id != self.id);
        view.replace_leader(self.id);
    }

    fn affects_members(&self, view: &ClusterView) -> bool {
        view.get(self.id).is_some_and(|listed| listed.member.has_started())
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        check_no_version_change(view, refusals);
        if view.get(self.id).is_some_and(|listed| !listed.member.is_learner) && view.voters().count() == 1 {
            let message = "the member is the only voter, and a cluster cannot run without voters";
            let remedy = "to shut down the cluster, stop the etcd process and keep its data directory";
            refusals.push(refusal(RefusalCode::LastVoter, message, remedy));
        }
        check_quorum_not_corrupt(view, self.id, refusals);
    }

    fn check_accepted(&self, view: &ClusterView) -> Result<(), ServerRejection> {
        let target = require_member(view, self.id)?;
        if !target.member.is_learner {
            let rest = || view.voters().filter(|voter| voter.member.id != self.id);
            let needed = quorum_of(rest().count());
            if rest().filter(has_started).count() < needed {
                return Err(ServerRejection::NotEnoughStarted);
            }

            // A voter that is down is not part of the working quorum, so its removal cannot break it.
            if is_connected(&target) && rest().filter(is_connected).count() < needed {
                return Err(ServerRejection::UnhealthyCluster);
            }
        }

        check_proposal(view)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        step.send(async |writer, deadline| writer.remove_member(self.id, deadline).await).await?;
        Ok(StepEffect::default())
    }

    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        step.wait_until_shown(|view| view.get(self.id).is_none() && view.leader().is_some()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::{ActionSamples, VoterEffect};

    impl ActionSamples for RemoveMember {
        fn list_samples(view: &ClusterView) -> Vec<Self> {
            view.members.iter().map(|m| RemoveMember { id: m.member.id }).collect()
        }

        fn voter_effect(&self, _voters: usize) -> VoterEffect {
            VoterEffect::Removes(self.id)
        }
    }
}
