//! Writes the peer URLs at which a member listens since its restart into the member list, and checks that it keeps its
//! links to its peers.

use std::time::Instant;

use async_trait::async_trait;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::id::MemberId;
use etcdsh_observe::diagnosis::facts::links::BrokenLinks;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::state::gather::probe_peer;
use etcdsh_observe::view::ClusterView;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits, ServerRejection, UpdatePeerUrls};
use crate::engine::{Executor, RunningStep, StepEffect};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptPeerUrls {
    #[serde(flatten)]
    pub update: UpdatePeerUrls,
    /// True if this host has reached the member's peer port before, so that it must reach the new one too.
    pub is_probed: bool,
    /// The peers to which it had a link before its restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub linked_peers: Vec<MemberId>,
}

#[async_trait(?Send)]
impl Action for AdoptPeerUrls {
    fn traits(&self) -> ActionTraits {
        ActionTraits::MEMBERSHIP
    }

    fn target_member(&self) -> Option<MemberId> {
        self.update.target_member()
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        self.update.find_done_reason(view)
    }

    fn predict(&self, view: &mut ClusterView) {
        self.update.simulate(view);
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        self.update.refuse_any_scheme(view, refusals);
    }

    fn check_accepted(&self, view: &ClusterView) -> Result<(), ServerRejection> {
        self.update.check_accepted(view)
    }

    async fn check_ready(&self, run: &Executor<'_>, view: &ClusterView) -> Result<()> {
        if self.is_probed
            && let Some(Err(problem)) = probe_peer(run.ctx, &self.update.peer_urls).await
        {
            return Err(PeerUrlNotServed { member: self.target_label(view), problem }.into());
        }
        Ok(())
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        self.update.perform(step).await
    }

    /// A peer can reject the member for reasons that no file shows, such as the source address of its connections.
    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        let detail = step.wait_until_shown(|view| self.find_done_reason(view).is_some()).await?;
        if self.linked_peers.is_empty() || step.allows(RefusalCode::PeerLinkDown) {
            return Ok(detail);
        }

        let start = Instant::now();
        loop {
            let view = step.observe_members().await?;
            let broken = BrokenLinks::read(step.ctx, &view).await?;
            let lost = self.linked_peers.iter().filter(|peer| broken.contains(self.update.id, **peer));

            let name = |id: &MemberId| view.get(*id).map(|listed| listed.member.name.clone()).unwrap_or_default();
            let peers = lost.map(name).join(" and ");
            if peers.is_empty() {
                return Ok(detail);
            }
            if start.elapsed() >= step.settle_timeout() {
                return Err(PeerLinkBroken { member: name(&self.update.id), peers }.into());
            }
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("with its new peer URL, {member} has lost its connection to {peers}")]
#[info(code = "peer_link_down", member)]
#[help("`member logs {member}` shows the cause; a peer certificate needs the address from which its member connects")]
pub struct PeerLinkBroken {
    pub member: String,
    peers: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} cannot be reached at its new peer URL, so the member list keeps the old one: {problem}")]
#[info(code = "peer_url_unreachable")]
#[help("open the port and repeat the command, or choose another URL")]
struct PeerUrlNotServed {
    member: String,
    problem: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for AdoptPeerUrls {
        fn list_samples(view: &ClusterView) -> Vec<Self> {
            let updates = UpdatePeerUrls::list_samples(view).into_iter();
            updates.map(|update| AdoptPeerUrls { update, is_probed: false, linked_peers: Vec::new() }).collect()
        }
    }
}
