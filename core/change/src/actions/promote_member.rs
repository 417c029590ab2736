//! Promotes a learner to a voter.

use std::time::Duration;

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::refusal::{MAX_LAG, RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::{ClusterView, MemberView, quorum_of};
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits, MemberSelector, ServerRejection, check_proposal, has_started};
use crate::engine::{Executor, NoHealthyVoter, RunningStep, StepEffect};
use crate::plan::guard::check_no_version_change;

/// The share of the leader's log that a learner needs for its promotion.
const PROMOTION_LOG_SHARE: f64 = 0.9;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromoteMember {
    pub who: MemberSelector,
}

#[async_trait(?Send)]
impl Action for PromoteMember {
    fn traits(&self) -> ActionTraits {
        ActionTraits {
            needs_log_entries: true,
            quorum_risk: ("promoting the learner", None),
            ..ActionTraits::MEMBERSHIP
        }
    }

    fn target_member(&self) -> Option<MemberId> {
        self.who.known_id()
    }

    fn target_label(&self, view: &ClusterView) -> String {
        self.who.format_label(view)
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        if self.who.find_member(view)?.member.is_learner {
            None
        } else {
            Some("the member is already a voter".to_owned())
        }
    }

    fn predict(&self, view: &mut ClusterView) {
        let Some(id) = self.who.find_member(view).map(|learner| learner.member.id) else { return };
        if let Some(learner) = view.get_mut(id) {
            learner.member.is_learner = false;
            learner.linearizable = learner.serializable.clone();
        }
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        check_no_version_change(view, refusals);

        let Some(learner) = self.who.find_member(view) else { return };
        let (message, remedy) = match view.member_lag(learner) {
            Some(lag) if lag <= MAX_LAG => return,
            Some(lag) => (
                format!("the learner is {lag} log entries behind; at most {MAX_LAG} are allowed for a promotion"),
                "wait until the learner has caught up; `status` shows its lag",
            ),
            None => (
                "the learner does not respond, so its lag is unknown".to_owned(),
                "start the learner; its first start needs an empty data directory, or etcd ignores the settings to join",
            ),
        };
        refusals.push(refusal(RefusalCode::LearnerLagging, message, remedy));
    }

    /// The leader uses its own record of the learner's log. It keeps the record of a learner that has died, so it may
    /// promote that one. Only the leader sees this record, so a rejection is predicted here.
    fn check_accepted(&self, view: &ClusterView) -> Result<(), ServerRejection> {
        let target = self.who.find_member(view).ok_or(ServerRejection::MemberNotFound)?;
        if !target.member.is_learner {
            return Err(ServerRejection::NotLearner);
        }

        let leader = view.leader().and_then(MemberView::known_status).map(|status| status.raft_index);
        let learner = target.known_status().map(|status| status.raft_applied_index);
        #[expect(clippy::cast_precision_loss, reason = "the server compares in floats too")]
        let is_in_sync = match (leader, learner) {
            (Some(leader), Some(learner)) => learner as f64 >= leader as f64 * PROMOTION_LOG_SHARE,
            _ => false,
        };
        if !is_in_sync {
            return Err(ServerRejection::LearnerNotReady);
        }

        if view.voters().filter(has_started).count() + 1 < quorum_of(view.voters().count() + 1) {
            return Err(ServerRejection::NotEnoughStarted);
        }
        check_proposal(view)
    }

    fn describe_readiness(&self, run: &Executor<'_>) -> Option<(&'static str, Duration)> {
        Some(("the learner has caught up", run.copy_timeout()))
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let id = self.who.find_member(step.view).ok_or(NoHealthyVoter)?.member.id;
        step.send(async |writer, deadline| writer.promote_member(id, deadline).await).await?;
        Ok(StepEffect::default())
    }

    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        if let MemberSelector::At { name, .. } = &self.who
            && !step.closures.has_closure()
            && let Some(host) = find_driver(step.ctx, name)?
        {
            host.wait_for_final_start(step.ctx, step.timeout).await?;
        }
        step.wait_until_shown(|view| self.find_done_reason(view).is_some()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::{ActionSamples, VoterEffect};

    impl ActionSamples for PromoteMember {
        fn list_samples(view: &ClusterView) -> Vec<Self> {
            view.members.iter().map(|m| PromoteMember { who: m.member.id.into() }).collect()
        }

        fn voter_effect(&self, _voters: usize) -> VoterEffect {
            VoterEffect::Promotes(self.who.known_id().unwrap())
        }
    }
}
