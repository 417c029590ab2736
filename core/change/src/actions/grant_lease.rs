//! Grants a lease. The plan chooses its ID, so that the lease can be found after a lost response.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::id::LeaseId;
use etcdsh_client::rpc::Cluster;
use etcdsh_observe::inputs::LeaseView;
use etcdsh_observe::view::ClusterView;
use serde::{Deserialize, Serialize};

use super::revoke_lease::observe_lease;
use crate::actions::{Action, ActionTraits};
use crate::engine::{Executor, RunningStep, StepEffect};
use crate::report::ChangeReport;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantLease {
    pub id: LeaseId,
    pub seconds: u64,
}

#[async_trait(?Send)]
impl Action for GrantLease {
    fn traits(&self) -> ActionTraits {
        ActionTraits::CONFIRMED_BY_RESPONSE
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        self.id.to_string()
    }

    async fn observe_inputs(&self, cluster: &Arc<Cluster>, view: &mut ClusterView) -> Result<()> {
        view.inputs.lease = Some(observe_lease(cluster, self.id).await?);
        Ok(())
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        let lease = view.inputs.lease.as_ref()?;
        if lease.id == self.id && lease.keys.is_some() { Some("the lease exists".to_owned()) } else { None }
    }

    fn predict(&self, view: &mut ClusterView) {
        view.inputs.lease = Some(LeaseView { id: self.id, keys: Some(Vec::new()) });
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let ttl = Duration::from_secs(self.seconds);
        step.send(async |writer, deadline| writer.grant_lease(self.id, ttl, deadline).await).await?;
        Ok(StepEffect::default())
    }

    fn describe_result(&self, _run: &Executor<'_>, _report: &ChangeReport) -> Option<String> {
        Some(format!("To attach a key: `put KEY VALUE --lease {}`", self.id))
    }
}

#[cfg(test)]
impl crate::tests::exhaustive::ActionSamples for GrantLease {
    fn list_samples(_view: &ClusterView) -> Vec<Self> {
        vec![GrantLease { id: LeaseId(8), seconds: 60 }]
    }
}
