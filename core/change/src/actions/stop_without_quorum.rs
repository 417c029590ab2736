//! Stops a member of a cluster that has no quorum. No member may be responding, so only the host confirms the stop.

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::ClusterView;
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits, StopMember};
use crate::engine::{RunningStep, StepEffect};

/// The journal records it like any other stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum StopWithoutQuorum {
    StopMember(StopMember),
}

impl StopWithoutQuorum {
    #[expect(clippy::unused_self, reason = "the list of actions asks each group for its word")]
    pub(super) fn word(&self) -> &'static str {
        StopMember::WORD
    }

    fn stop(&self) -> &StopMember {
        let Self::StopMember(stop) = self;
        stop
    }
}

#[async_trait(?Send)]
impl Action for StopWithoutQuorum {
    fn traits(&self) -> ActionTraits {
        ActionTraits { stops_process: true, ..ActionTraits::ON_HOSTS }
    }

    fn target_member(&self) -> Option<MemberId> {
        self.stop().target_member()
    }

    fn target_label(&self, view: &ClusterView) -> String {
        self.stop().target_label(view)
    }

    fn host_name(&self) -> Option<&str> {
        self.stop().host_name()
    }

    async fn check_host(&self, ctx: &CallContext<'_>, view: &ClusterView, allow: &[RefusalCode]) -> Result<()> {
        self.stop().check_host(ctx, view, allow).await
    }

    fn predict(&self, view: &mut ClusterView) {
        self.stop().predict(view);
    }

    /// The guards refuse it unless the missing quorum is overridden.
    fn only_starts(&self, _view: &ClusterView) -> bool {
        false
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        self.stop().refuse(view, refusals);
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        self.stop().perform(step).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for StopWithoutQuorum {
        /// Its journal entry is read back as a [`StopMember`], whose samples stand for both.
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            Vec::new()
        }
    }
}
