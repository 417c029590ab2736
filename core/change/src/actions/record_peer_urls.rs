//! Writes the new peer URLs of a member into the profile.

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::units::escape_word;
use etcdsh_client::profile::StoredProfile;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::view::{ClusterView, same_urls};
use serde::{Deserialize, Serialize};

use crate::PlanStep;
use crate::actions::{Action, ActionTraits};
use crate::engine::{Executor, RunningStep, StepEffect};
use crate::report::ChangeReport;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordPeerUrls {
    /// The name of the host in the profile.
    pub name: String,
    pub peer_urls: Vec<String>,
}

impl RecordPeerUrls {
    /// Plans the step if the profile has other peer URLs for a host.
    pub fn plan_if_outdated(view: &ClusterView, name: &str, peer_urls: &[String]) -> Option<PlanStep> {
        if same_urls(view.inputs.profile_peer_urls.get(name)?, peer_urls) {
            return None;
        }

        let action = RecordPeerUrls { name: name.to_owned(), peer_urls: peer_urls.to_vec() }.into();
        Some(PlanStep { action, reason: "a later recovery must not use the old peer URLs".to_owned() })
    }

    fn save(&self, ctx: &CallContext<'_>) -> Result<StepEffect> {
        let Some(mut stored) = StoredProfile::find(ctx.require_settings()?, ctx.caller_dirs())? else {
            return Ok(StepEffect::already("no profile is used, so no file was changed"));
        };

        stored.set_peer_urls(&self.name, &self.peer_urls)?;
        stored.save()?;
        Ok(StepEffect::with_detail(format!("updated {}", stored.path().display())))
    }
}

#[async_trait(?Send)]
impl Action for RecordPeerUrls {
    fn traits(&self) -> ActionTraits {
        ActionTraits::CONFIRMED_BY_RESPONSE
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        escape_word(&self.name)
    }

    /// The guards expect the worst of the step before, which may be a lost quorum.
    fn only_starts(&self, _view: &ClusterView) -> bool {
        true
    }

    /// A profile that cannot be edited must not keep anybody from repairing the cluster.
    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        self.save(step.ctx).or_else(|error| {
            let name = escape_word(&self.name);
            step.ctx.warn(format!("{error}; set `peer_urls` of {name} in the profile to {:?}", self.peer_urls));
            Ok(StepEffect::already("the profile could not be edited"))
        })
    }

    fn finish(&self, _run: &Executor<'_>, after: &ClusterView, report: &mut ChangeReport) {
        report.member_id = report.member_id.or_else(|| Some(after.find_by_peer_urls(&self.peer_urls)?.member.id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for RecordPeerUrls {
        fn list_samples(_: &ClusterView) -> Vec<Self> {
            vec![RecordPeerUrls { name: "new".to_owned(), peer_urls: vec!["http://10.0.0.77:2380".to_owned()] }]
        }
    }
}
