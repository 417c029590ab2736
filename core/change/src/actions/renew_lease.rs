//! Restarts the time to live of a lease.

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::id::LeaseId;
use etcdsh_observe::view::ClusterView;
use serde::{Deserialize, Serialize};

use super::revoke_lease::{LeaseNotFound, observe_lease};
use crate::actions::{Action, ActionTraits};
use crate::engine::{RunningStep, StepEffect};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewLease {
    pub id: LeaseId,
}

#[async_trait(?Send)]
impl Action for RenewLease {
    fn traits(&self) -> ActionTraits {
        ActionTraits::CONFIRMED_BY_RESPONSE
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        self.id.to_string()
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let renewed = step.send(async |writer, deadline| writer.renew_lease(self.id, deadline).await).await;
        // The response for an expired lease has no error code.
        if renewed.is_err() && observe_lease(step.cluster, self.id).await.is_ok_and(|lease| lease.keys.is_none()) {
            return Err(LeaseNotFound(self.id).into());
        }
        renewed.map(|()| StepEffect::default())
    }
}

#[cfg(test)]
impl crate::tests::exhaustive::ActionSamples for RenewLease {
    fn list_samples(_view: &ClusterView) -> Vec<Self> {
        vec![RenewLease { id: LeaseId(7) }]
    }
}
