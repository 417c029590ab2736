//! Sets whether a member starts when its host boots.

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::units::escape_word;
use etcdsh_host::BootChange;
use etcdsh_host::discovery::list_routable;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::ClusterView;
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits};
use crate::engine::{Executor, RunningStep, StepEffect};
use crate::plan::hosts::require_driver;

const TRAITS: ActionTraits = ActionTraits { leaves_no_trace: true, ..ActionTraits::CONFIRMED_BY_RESPONSE };

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnableAtBoot {
    pub name: String,
}

#[async_trait(?Send)]
impl Action for EnableAtBoot {
    fn traits(&self) -> ActionTraits {
        TRAITS
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        escape_word(&self.name)
    }

    async fn check_host(&self, ctx: &CallContext<'_>, view: &ClusterView, _allow: &[RefusalCode]) -> Result<()> {
        let host = require_driver(ctx, &self.name)?;
        let has_remote_peers = view.members.iter().any(|peer| list_routable(&peer.member.peer_urls).next().is_some());
        host.check_lasting_settings(ctx, has_remote_peers).await?;
        host.precheck_start_at_boot(ctx, true).await
    }

    async fn read_done_reason(&self, ctx: &CallContext<'_>, view: &ClusterView) -> Option<String> {
        read_done_reason(ctx, view, &self.name, true).await
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        set_start_at_boot(step.ctx, &self.name, true).await
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisableAtBoot {
    pub name: String,
}

#[async_trait(?Send)]
impl Action for DisableAtBoot {
    fn traits(&self) -> ActionTraits {
        TRAITS
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        escape_word(&self.name)
    }

    async fn check_host(&self, ctx: &CallContext<'_>, _view: &ClusterView, _allow: &[RefusalCode]) -> Result<()> {
        require_driver(ctx, &self.name)?.precheck_retirement(ctx).await
    }

    /// The guard stays. A package upgrade or another unit can start a disabled unit, and without its data etcd would
    /// then serve an empty cluster to the clients that still have this endpoint.
    async fn prepare(&self, run: &Executor<'_>) -> Result<()> {
        require_driver(run.ctx, &self.name)?.set_join_guard(run.ctx).await
    }

    async fn read_done_reason(&self, ctx: &CallContext<'_>, view: &ClusterView) -> Option<String> {
        read_done_reason(ctx, view, &self.name, false).await
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        set_start_at_boot(step.ctx, &self.name, false).await
    }
}

async fn read_done_reason(ctx: &CallContext<'_>, view: &ClusterView, name: &str, starts: bool) -> Option<String> {
    // Until the member has joined or left, the step also has a guard to set or a warning to give.
    let is_member = view.members.iter().any(|listed| listed.member.name == name);
    if is_member != starts || require_driver(ctx, name).ok()?.would_set_start_at_boot(ctx, starts).await.ok()? {
        return None;
    }
    Some("the start at boot stays as it is".to_owned())
}

async fn set_start_at_boot(ctx: &CallContext<'_>, name: &str, starts: bool) -> Result<StepEffect> {
    let host = require_driver(ctx, name)?;
    let driver = host.describe_driver();
    let state = if starts { "enabled" } else { "disabled" };

    Ok(match host.set_start_at_boot(ctx, starts).await? {
        BootChange::Made => StepEffect::with_detail(format!("{driver} was {state}")),
        BootChange::NotNeeded => StepEffect::already(format!("{driver} is already {state}")),
        BootChange::NotApplicable => StepEffect::already(format!("{driver} cannot be {state}")),
        BootChange::NotManaged => {
            let detail = format!("{driver} cannot be {state}");
            let goal = if starts { "starts" } else { "does not start" };
            ctx.warn(format!("{detail}; make sure that {} {goal} at boot", escape_word(name)));
            StepEffect::already(detail)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for EnableAtBoot {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![EnableAtBoot { name: "infra2".to_owned() }]
        }
    }

    impl ActionSamples for DisableAtBoot {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![DisableAtBoot { name: "infra2".to_owned() }]
        }
    }
}
