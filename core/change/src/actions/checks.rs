//! The checks at the end of a plan: the cluster accepts writes, its members hold the same data, a member is healthy, an
//! object is readable.

use std::collections::BTreeSet;

use async_trait::async_trait;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::id::{MemberId, Revision};
use etcdsh_base::units::KeyBytes;
use etcdsh_base::value::to_value;
use etcdsh_base::wait::{WaitStatus, poll_until};
use etcdsh_client::rpc::{AlarmKind, ReadConsistency, find_reader};
use etcdsh_observe::hash::DataConsistency;
use etcdsh_observe::hash::keys::{KeyFallback, compare_data};
use etcdsh_observe::hash::{MemberHasher, NeededMember};
use etcdsh_observe::keys::{KeySelection, label_key};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::{ClusterView, MemberVerdict};
use etcdsh_storage::kube::object::StoredObjectError;
use etcdsh_storage::kube::stored_value::is_corrupt;
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits, MemberSelector};
use crate::engine::{Executor, RunningStep, StepEffect, describe_health};
use crate::report::ChangeReport;

/// The key that is written and deleted to test whether the cluster accepts writes.
pub const PROBE_KEY: &str = "etcdsh/probe";

/// Writes and deletes a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProveWrite;

#[async_trait(?Send)]
impl Action for ProveWrite {
    fn traits(&self) -> ActionTraits {
        ActionTraits { leaves_no_trace: true, ..ActionTraits::CONFIRMED_BY_RESPONSE }
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let revision = step.send(async |writer, deadline| writer.probe_write(PROBE_KEY, deadline).await).await?;
        Ok(StepEffect::with_detail(format!("a test write succeeded at revision {revision}")))
    }
}

/// Compares the hashes of all members at one revision, or their keys if the hashes prove nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareHashes {
    /// Set to fail also if some members cannot be compared.
    pub all: bool,
}

#[async_trait(?Send)]
impl Action for CompareHashes {
    fn traits(&self) -> ActionTraits {
        ActionTraits::READ
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let ctx = step.ctx;
        let view = step.observe().await?;
        if view.voters().count() == 1 {
            return Ok(StepEffect::with_detail(format!("{}: there is only one voter", DataConsistency::Consistent)));
        }

        let may_fail = !self.all && step.allows(RefusalCode::CheckFailed);
        let handle_failure = |cause: String| {
            let reason = format!("{}: {cause}", DataConsistency::NotComparable);
            if !may_fail {
                return Err(DataMayDiffer { reason }.into());
            }
            ctx.warn(format!("the members were not compared: {cause}"));
            Ok(StepEffect::with_detail(reason))
        };

        let hasher = MemberHasher::new(NeededMember::UseSnapshot);
        let compare = compare_data(ctx, step.cluster, &view, step.copy_timeout(), KeyFallback::IfUnproven, &hasher);
        let report = match ctx.run_cancellable(compare).await {
            Err(error) if may_fail && !ctx.cancel_token().is_cancelled() => {
                return handle_failure(error.to_single_line());
            }
            report => report?,
        };
        let reason = format!("{}: {}", report.verdict, report.reason);

        if report.verdict == DataConsistency::Divergent {
            return Err(DataMayDiffer { reason }.into());
        }

        // A member that is down cannot be compared; a voter that serves must be.
        let serving: Vec<_> = view.list_serving_voters().iter().map(|voter| voter.member.id).collect();
        if let Some(cause) = report.describe_uncompared(&serving) {
            return handle_failure(cause);
        }

        let revisions: BTreeSet<_> =
            view.voters().map(|voter| voter.known_status().map(|status| status.revision)).collect();
        let is_all_equal = report.has_equal_keys() && revisions.len() == 1 && !revisions.contains(&None);
        if self.all && report.verdict != DataConsistency::Consistent && !is_all_equal {
            return Err(DataMayDiffer { reason }.into());
        }
        Ok(StepEffect { detail: reason, result: to_value(&report).ok(), already: false })
    }
}

/// Waits until a member is healthy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitHealthy {
    pub who: MemberSelector,
}

#[async_trait(?Send)]
impl Action for AwaitHealthy {
    fn traits(&self) -> ActionTraits {
        ActionTraits::READ
    }

    fn target_member(&self) -> Option<MemberId> {
        self.who.known_id()
    }

    fn target_label(&self, view: &ClusterView) -> String {
        self.who.format_label(view)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let healthy = poll_until(step.ctx, "the member is healthy", step.timeout, async || {
            let view = step.observe_members().await?;
            let Some(member) = self.who.find_member(&view) else {
                return Ok(WaitStatus::NotYet("the member is not in the member list".to_owned()));
            };
            if let Some(alarm) = view.list_member_alarms(member).first() {
                // The alarm does not clear by itself.
                return Err(MemberHasAlarm { member: member.member.display_name(), alarm: *alarm }.into());
            }

            Ok(match view.assess_member(member) {
                MemberVerdict::Healthy if view.confirmed => WaitStatus::Ready(view),
                verdict => WaitStatus::NotYet(format!("the member is {verdict}; {}", describe_health(&view))),
            })
        });

        step.last_view.replace(healthy.await?);
        Ok(StepEffect::with_detail(describe_health(&step.last_view.borrow())))
    }
}

/// Checks that API servers can read the object at a key again, if there is one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckObject {
    pub key: KeyBytes,
    pub kind: String,
}

#[async_trait(?Send)]
impl Action for CheckObject {
    fn traits(&self) -> ActionTraits {
        ActionTraits::READ
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        label_key(&self.key.0)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let query = KeySelection::Key(self.key.clone()).to_query(Revision(0), false);
        let deadline = step.cluster.call_deadline();
        let node = find_reader(step.cluster, ReadConsistency::Linearizable).await?;
        let page = step.ctx.run_cancellable(node.read_range(&query, deadline)).await?;

        if page.items.iter().any(|item| is_corrupt(&item.value)) {
            return Err(StoredObjectError::NotAnObject.into());
        }
        Ok(StepEffect::with_detail(format!("`kubectl get {} --all-namespaces` should work again", self.kind)))
    }

    /// Does not offer `change undo`, because that would bring back the corrupt object.
    fn describe_result(&self, _run: &Executor<'_>, report: &ChangeReport) -> Option<String> {
        Some(report.find_step(Self::WORD)?.detail.clone())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("members may have different data: {reason}")]
#[info(code = "data_differ")]
#[help("`hash` shows the result for each member; `cluster recover --dry-run` shows the repair")]
pub struct DataMayDiffer {
    pub reason: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} has a {} alarm", alarm.word().to_uppercase())]
#[info(code = "member_alarmed")]
#[help(if let AlarmKind::NoSpace = alarm, "the member's database exceeds its quota; free space with `space recover`")]
#[help("`hash` shows which members differ; `cluster recover --dry-run` shows the repair")]
pub struct MemberHasAlarm {
    pub member: String,
    pub alarm: AlarmKind,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actions::MemberSelector;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for ProveWrite {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![ProveWrite]
        }
    }

    impl ActionSamples for CompareHashes {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![CompareHashes { all: true }]
        }
    }

    impl ActionSamples for AwaitHealthy {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![AwaitHealthy { who: MemberSelector::At { name: "new".to_owned(), peer_urls: Vec::new() } }]
        }
    }

    impl ActionSamples for CheckObject {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![CheckObject { key: KeyBytes(b"/a".to_vec()), kind: "Pod".to_owned() }]
        }
    }
}
