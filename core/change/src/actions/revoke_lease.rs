//! Revokes a lease, which deletes its keys.

use std::sync::Arc;

use async_trait::async_trait;
use etcdsh_base::codes;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::id::LeaseId;
use etcdsh_base::units::escape_word;
use etcdsh_client::rpc::{Cluster, Node};
use etcdsh_observe::inputs::LeaseView;
use etcdsh_observe::keys::NAMED_KEYS;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::ClusterView;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits};
use crate::engine::lock::LOCK_KEY;
use crate::engine::{RunningStep, StepEffect};
use crate::plan::keys::find_kubernetes_use;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeLease {
    pub id: LeaseId,
}

#[async_trait(?Send)]
impl Action for RevokeLease {
    fn traits(&self) -> ActionTraits {
        ActionTraits::AGREED
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        self.id.to_string()
    }

    async fn observe_inputs(&self, cluster: &Arc<Cluster>, view: &mut ClusterView) -> Result<()> {
        view.inputs.lease = Some(observe_lease(cluster, self.id).await?);
        Ok(())
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        if view.inputs.lease == Some(LeaseView { id: self.id, keys: None }) {
            Some("the lease does not exist".to_owned())
        } else {
            None
        }
    }

    fn predict(&self, view: &mut ClusterView) {
        view.inputs.lease = Some(LeaseView { id: self.id, keys: None });
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        match step.send(async |writer, deadline| writer.revoke_lease(self.id, deadline).await).await {
            Err(error) if error.code() == codes::LEASE_NOT_FOUND => {
                Ok(StepEffect::already("the lease had already expired"))
            }
            revoked => revoked.map(|()| StepEffect::default()),
        }
    }
}

/// Reads a lease and the names of its keys.
pub async fn observe_lease(cluster: &Arc<Cluster>, id: LeaseId) -> Result<LeaseView> {
    let deadline = cluster.call_deadline();
    let keys = cluster.read_any(deadline, |node: Arc<Node>| async move { node.lease_keys(id, deadline).await }).await?;
    Ok(LeaseView { id, keys })
}

/// Describes what a revocation deletes: the number of keys, and the first ones.
pub fn describe_loss(lease: &LeaseView) -> String {
    let keys = lease.keys.as_deref().unwrap_or_default();
    if keys.is_empty() {
        return "no keys are attached to the lease".to_owned();
    }

    let named = keys.iter().take(NAMED_KEYS).map(|key| escape_word(&String::from_utf8_lossy(key))).join(", ");
    let more = if keys.len() > NAMED_KEYS { ", …" } else { "" };
    let count = if keys.len() == 1 { "1 key is".to_owned() } else { format!("{} keys are", keys.len()) };
    format!("{count} deleted with the lease: {named}{more}")
}

/// Refuses to revoke a lease that a client certainly still needs.
pub fn refuse_if_needed(lease: &LeaseView) -> Option<StepRefusal> {
    let keys = lease.keys.as_deref().unwrap_or_default();
    if keys.iter().any(|key| key == LOCK_KEY.as_bytes()) {
        let message = "this lease holds the lock of a running change; revoking it would let a second change start";
        let remedy = "`change list` shows the running change; the lock is released when the change ends, or 30 s \
             after its process dies";
        return Some(refusal(RefusalCode::LeaseInUse, message, remedy));
    }

    let count = keys.iter().filter(|key| find_kubernetes_use(key).is_some()).count();
    if count == 0 {
        return None;
    }
    let message = format!("a Kubernetes API server uses this lease: Kubernetes owns {count} of its keys");
    let remedy = "delete the objects with kubectl; the API server manages its leases itself";
    Some(refusal(RefusalCode::LeaseInUse, message, remedy))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("there is no lease {0}; it may have expired")]
#[info(code = "lease_not_found", argument = "lease", sent = SendState::Never)]
#[help("`lease list` shows the leases and their IDs")]
pub struct LeaseNotFound(pub LeaseId);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for RevokeLease {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![RevokeLease { id: LeaseId(7) }]
        }
    }

    fn lease(keys: &[&str]) -> LeaseView {
        LeaseView { id: LeaseId(7), keys: Some(keys.iter().map(|key| key.as_bytes().to_vec()).collect()) }
    }

    #[test]
    fn plan_names_the_first_keys() {
        assert_eq!(describe_loss(&lease(&[])), "no keys are attached to the lease");
        assert_eq!(describe_loss(&lease(&["/a"])), "1 key is deleted with the lease: /a");
        let truncated = describe_loss(&lease(&["a", "b\n", "c", "d", "e", "f"]));
        assert_eq!(truncated, "6 keys are deleted with the lease: a, b\\n, c, d, e, …");
    }

    #[test]
    fn needed_leases_are_refused() {
        let code = |keys: &[&str]| refuse_if_needed(&lease(keys)).map(|refusal| refusal.code);
        assert_eq!(code(&["/app/lock"]), None);
        assert_eq!(code(&["/app/lock", "etcdsh/change"]), Some(RefusalCode::LeaseInUse));
        for key in ["/registry/masterleases/10.0.0.1", "/kubernetes.io/events/a/b"] {
            assert_eq!(code(&[key]), Some(RefusalCode::LeaseInUse), "{key}");
        }
    }
}
