//! Gives the host of a new member its settings and certificates.

use std::sync::Arc;

use async_trait::async_trait;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::units::escape_word;
use etcdsh_base::value::Value;
use etcdsh_host::HostPreparation;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::{ClusterView, MemberView};
use etcdsh_storage::restore::WAL_SIZE;
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits};
use crate::engine::{RunningStep, StepEffect};
use crate::gate::host_checks::{PlannedStart, check_startable};
use crate::plan::hosts::require_driver;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrepareHost {
    pub name: String,
    /// The files, which include private keys. A resumed run makes its own.
    #[serde(skip)]
    pub preparation: Option<Arc<HostPreparation>>,
}

#[async_trait(?Send)]
impl Action for PrepareHost {
    fn traits(&self) -> ActionTraits {
        ActionTraits { is_confirmed_by_response: true, ..ActionTraits::LOCKED }
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        escape_word(&self.name)
    }

    /// This takes the place of the checks of the start, which would judge the settings that are about to be replaced.
    async fn check_host(&self, ctx: &CallContext<'_>, view: &ClusterView, allow: &[RefusalCode]) -> Result<()> {
        let host = require_driver(ctx, &self.name)?;
        check_startable(ctx, &host, PlannedStart::WithData, allow).await?;
        host.precheck_preparation(ctx, self.require_preparation()?).await?;

        if allow.contains(&RefusalCode::DiskFull) {
            return Ok(());
        }
        let size = view.leader().and_then(MemberView::known_status).map_or(0, |status| status.db_size.unsigned_abs());
        host.check_free_space(ctx, size, 2 * WAL_SIZE).await
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let host = require_driver(step.ctx, &self.name)?;
        let written = host.prepare_host(&step.ctx.without_cancellation(), self.require_preparation()?).await?;

        let detail = format!("the files are on {}, and replaced ones are kept as *.before-*", host.machine_name());
        Ok(StepEffect::with_fields(detail, [("files", Value::List(written.into_iter().map(Value::Text).collect()))]))
    }
}

impl PrepareHost {
    fn require_preparation(&self) -> Result<&HostPreparation> {
        self.preparation.as_deref().ok_or_else(|| Error::internal("the step has no files"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for PrepareHost {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![PrepareHost { name: "new".to_owned(), preparation: None }]
        }
    }
}
