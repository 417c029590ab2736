//! Changes the peer URLs of a member.

use async_trait::async_trait;
use etcdsh_base::codes;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_base::version::Version;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::{ClusterView, MemberFailure, same_urls};
use serde::{Deserialize, Serialize};

use crate::actions::add_member::{check_local_urls, check_peer_url_scheme, check_peer_urls_free, check_urls_free};
use crate::actions::{Action, ActionTraits, ServerRejection, check_proposal, predict_after, require_member};
use crate::engine::{RunningStep, StepEffect};
use crate::plan::guard::check_no_version_change;

/// The first versions in which a learner stays a learner when its peer URLs are updated. Before, it silently becomes a
/// voter (etcd pull requests 21736 and 21737).
const UPDATE_KEEPS_LEARNERS: &[Version] = &[Version::new(3, 5, 31), Version::new(3, 6, 12)];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatePeerUrls {
    pub id: MemberId,
    pub peer_urls: Vec<String>,
}

impl UpdatePeerUrls {
    /// Adds the refusals that do not depend on the scheme of the URLs.
    pub(super) fn refuse_any_scheme(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        check_no_version_change(view, refusals);
        check_local_urls(view, &predict_after(view, &self.clone().into()), Some(self.id), refusals);
        let others = view.members.iter().filter(|listed| listed.member.id != self.id);
        check_peer_urls_free(others, &self.peer_urls, refusals);

        if let Some(version) = view.oldest_version()
            && view.get(self.id).is_some_and(|listed| listed.member.is_learner)
            && !version.has_backport(UPDATE_KEEPS_LEARNERS)
        {
            let message = format!("etcd {version} turns a learner into a voter when its peer URLs are updated");
            let remedy = "remove the learner and add it with its new URLs, or upgrade etcd first";
            refusals.push(refusal(RefusalCode::UpdatePromotesLearner, message, remedy));
        }
    }
}

#[async_trait(?Send)]
impl Action for UpdatePeerUrls {
    fn traits(&self) -> ActionTraits {
        ActionTraits { quorum_risk: ("a mistake in the new peer URLs", None), ..ActionTraits::MEMBERSHIP }
    }

    fn target_member(&self) -> Option<MemberId> {
        Some(self.id)
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        if same_urls(&view.get(self.id)?.member.peer_urls, &self.peer_urls) {
            Some("the member already has these peer URLs".to_owned())
        } else {
            None
        }
    }

    fn predict(&self, view: &mut ClusterView) {
        self.simulate(view);

        // The new URLs may be wrong. No other voter needs those of the only voter.
        if view.voters().any(|voter| voter.member.id != self.id)
            && let Some(member) = view.get_mut(self.id)
        {
            let failure =
                MemberFailure::without_request(codes::UNREACHABLE, "the member's peer URLs are about to change");
            member.linearizable = Some(Err(failure));
        }
    }

    fn simulate(&self, view: &mut ClusterView) {
        if let Some(member) = view.get_mut(self.id) {
            member.member.peer_urls.clone_from(&self.peer_urls);
        }
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        self.refuse_any_scheme(view, refusals);
        let others = view.members.iter().filter(|listed| listed.member.id != self.id);
        check_peer_url_scheme(others, &self.peer_urls, refusals);
    }

    fn check_accepted(&self, view: &ClusterView) -> Result<(), ServerRejection> {
        require_member(view, self.id)?;
        check_urls_free(view.members.iter().filter(|listed| listed.member.id != self.id), &self.peer_urls)?;
        check_proposal(view)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        step.send(async |writer, deadline| writer.update_member(self.id, &self.peer_urls, deadline).await).await?;
        Ok(StepEffect::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::{ActionSamples, VoterEffect};

    impl ActionSamples for UpdatePeerUrls {
        fn list_samples(view: &ClusterView) -> Vec<Self> {
            let peer_urls = || vec!["http://10.0.0.77:2380".to_owned()];
            view.members.iter().map(|m| UpdatePeerUrls { id: m.member.id, peer_urls: peer_urls() }).collect()
        }

        fn voter_effect(&self, voters: usize) -> VoterEffect {
            // No other voter has to reach the only one.
            if voters == 1 { VoterEffect::None } else { VoterEffect::TakesDown(self.id) }
        }
    }
}
