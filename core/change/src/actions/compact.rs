//! Compacts the key history up to a revision.

use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::id::Revision;
use etcdsh_base::units::KeyBytes;
use etcdsh_base::wait::await_response;
use etcdsh_client::rpc::{Cluster, RangeQuery, ReadConsistency};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::keys::KeySelection;
use etcdsh_observe::view::{ClusterView, MemberView};
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits};
use crate::engine::{RunningStep, StepEffect};

const ALREADY_COMPACTED: &str = "the history was already compacted";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactHistory {
    /// The oldest revision that is kept.
    pub revision: Revision,
    /// Set to wait until the space in the database is free.
    pub physical: bool,
}

#[async_trait(?Send)]
impl Action for CompactHistory {
    fn traits(&self) -> ActionTraits {
        ActionTraits { frees_space: true, ..ActionTraits::CONFIRMED_BY_RESPONSE }
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        format!("revision {}", self.revision)
    }

    async fn read_done_reason(&self, ctx: &CallContext<'_>, view: &ClusterView) -> Option<String> {
        self.is_applied(ctx, ctx.cluster.as_ref()?, view).await.then(|| ALREADY_COMPACTED.to_owned())
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let what = format!("the history before revision {} is compacted", self.revision);
        let compacted = step.send(async |writer, _| {
            let compacted = writer.compact_store(self.revision, self.physical, Instant::now() + step.copy_timeout());
            await_response(step.ctx, &what, "members are removing old revisions", compacted).await
        });
        let effect = match compacted.await {
            Err(error) if error.code() == codes::COMPACTED => StepEffect::already(ALREADY_COMPACTED),
            done => done.map(|()| StepEffect::default())?,
        };

        Ok(self.wait_for_all_members(step, step.view, effect).await)
    }

    async fn resolve_lost_response(&self, step: &RunningStep<'_>, lost: Error) -> Result<StepEffect> {
        let view =
            step.wait_for_lost_effect(lost, async |view| self.is_applied(step.ctx, step.cluster, view).await).await?;
        Ok(self.wait_for_all_members(step, &view, StepEffect::default()).await)
    }
}

impl CompactHistory {
    /// Returns whether the revision before the compaction is no longer readable.
    async fn is_applied(&self, ctx: &CallContext<'_>, cluster: &Arc<Cluster>, view: &ClusterView) -> bool {
        let probe = KeySelection::Key(KeyBytes(vec![0])).to_probe(Revision(self.revision.0 - 1));
        // One member that has applied the compaction proves that a quorum agreed on it.
        let query = RangeQuery { limit: 1, consistency: ReadConsistency::Serializable, ..probe };

        for endpoint in view.voters().filter(|voter| voter.is_serving()).filter_map(|voter| voter.endpoint.as_ref()) {
            let Ok(node) = cluster.node(endpoint) else { continue };
            let read = ctx.run_cancellable(node.read_range(&query, cluster.call_deadline())).await;
            if read.is_err_and(|error| error.code() == codes::COMPACTED) {
                return true;
            }
        }
        false
    }

    /// Waits until every member has finished a physical compaction. The response only covers the member that was asked.
    /// So each member gets the same request, and reports it as already compacted once all its earlier compactions are
    /// finished (etcd `server/storage/mvcc/kvstore.go`, `updateCompactRev`). A defragmentation before that frees less
    /// space.
    async fn wait_for_all_members(&self, step: &RunningStep<'_>, view: &ClusterView, effect: StepEffect) -> StepEffect {
        if !self.physical {
            return effect;
        }

        let deadline = Instant::now() + step.copy_timeout();
        let asked = view.voters().map(async |voter| {
            if self.wait_for_member(step, voter, deadline).await { None } else { Some(voter.member.display_name()) }
        });
        let answers = await_response(
            step.ctx,
            "every member has finished the compaction",
            "members are removing old revisions",
            join_all(asked),
        );
        let late = match step.ctx.run_cancellable(async { Ok(answers.await) }).await {
            Ok(answers) => answers.into_iter().flatten().join(", "),
            Err(_) => "every member".to_owned(),
        };

        let summary = if late.is_empty() {
            "every member has removed its old revisions".to_owned()
        } else {
            format!("the compaction may still be running on: {late}")
        };
        let detail = if effect.detail.is_empty() { summary } else { format!("{}; {summary}", effect.detail) };
        StepEffect { detail, ..effect }
    }

    /// Returns whether a member has finished the compaction by the deadline.
    async fn wait_for_member(&self, step: &RunningStep<'_>, member: &MemberView, deadline: Instant) -> bool {
        if !member.is_serving() {
            return false;
        }
        let Some(endpoint) = &member.endpoint else { return false };
        let Ok(node) = step.cluster.node(endpoint) else { return false };

        let answer = step.permit.write_to(&node).compact_store(self.revision, true, deadline).await;
        answer.err().is_none_or(|error| error.code() == codes::COMPACTED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for CompactHistory {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![CompactHistory { revision: Revision(1), physical: true }]
        }
    }
}
