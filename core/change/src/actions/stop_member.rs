//! Stops a member's process, temporarily or permanently.

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_host::{DataOwner, HostProcessState, HostWork};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::ClusterView;
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits, MemberDowntime};
use crate::engine::shutdowns::check_no_other_shutdown;
use crate::engine::{Executor, RunningStep, StepEffect};
use crate::plan::guard::check_quorum_not_corrupt;
use crate::plan::hosts::{ClosureCall, HostClosures, check_host_identity};
use crate::report::ChangeReport;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopMember {
    /// Zero if the owner of the process is unknown.
    pub id: MemberId,
    pub name: String,
}

#[async_trait(?Send)]
impl Action for StopMember {
    fn traits(&self) -> ActionTraits {
        let downtime = MemberDowntime::Lasting;
        let quorum_risk = ("stopping the member", None);
        ActionTraits { stops_process: true, downtime, quorum_risk, ..ActionTraits::LOCKED }
    }

    fn target_member(&self) -> Option<MemberId> {
        Some(self.id)
    }

    fn target_label(&self, view: &ClusterView) -> String {
        if self.id == MemberId(0) { escape_word(&self.name) } else { view.member_label(self.id) }
    }

    fn host_name(&self) -> Option<&str> {
        Some(&self.name)
    }

    async fn check_host(&self, ctx: &CallContext<'_>, view: &ClusterView, allow: &[RefusalCode]) -> Result<()> {
        // The guards decide whether a process in an unknown state may be skipped.
        if view.hosting.knows_process(&self.name)
            && let Some(host) = find_driver(ctx, &self.name)?
        {
            host.check_profile_dirs(ctx).await?;
            host.precheck_work(ctx, HostWork::Stop).await?;
        }

        if allow.contains(&RefusalCode::ShutdownScheduled) {
            return Ok(());
        }
        check_no_other_shutdown(ctx, view, self.id).await
    }

    /// A shutdown may have been scheduled while the run waited for the lock.
    async fn check_ready(&self, run: &Executor<'_>, view: &ClusterView) -> Result<()> {
        if run.allows(RefusalCode::ShutdownScheduled) {
            return Ok(());
        }
        check_no_other_shutdown(run.ctx, view, self.id).await
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        if view.process_state(&self.name)? == HostProcessState::Stopped {
            Some("the member's process is not running".to_owned())
        } else {
            None
        }
    }

    fn is_waived(&self, view: &ClusterView, allow: &[RefusalCode]) -> bool {
        allow.contains(&RefusalCode::ProcessUnknown) && !view.hosting.knows_process(&self.name)
    }

    fn predict(&self, view: &mut ClusterView) {
        *view = view.predict_without(self.id);

        // During a rename the host knows the member by both names.
        for host in view.hosts_mut() {
            if host.name == self.name || matches!(host.data, DataOwner::Member { member, .. } if member == self.id) {
                host.process = HostProcessState::Stopped;
            }
        }
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        if let Some(last) = view.get(self.id)
            && view.is_waiting_for_quorum(last)
            && view.voters().all(|voter| voter.member.id == self.id || voter.known_status().is_none())
        {
            let message =
                format!("{} is the last running member that has the cluster's data", last.member.display_name());
            refusals.push(refusal(
                RefusalCode::LastVoter,
                message,
                "keep this member running, and start the other members",
            ));
        }

        check_quorum_not_corrupt(view, self.id, refusals);
        check_host_identity(view, self.id, &self.name, refusals);
    }

    fn find_closure(&self, closures: HostClosures, _view: &ClusterView) -> Option<ClosureCall> {
        ClosureCall::for_host(closures, "stop", &self.name, Some(self.id), None)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        if let Some(effect) = step.call_closure(self)? {
            return Ok(effect);
        }

        step.open_gate(&self.name)?.stop().await?;
        Ok(StepEffect::default())
    }

    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        // After an override, no quorum is left that could confirm anything.
        let without = step.view.predict_without(self.id);
        if without.working_voters() < without.quorum_size() {
            step.last_view.replace(without);
            return Ok("the cluster has no quorum".to_owned());
        }

        step.wait_until_shown(|_| true).await
    }

    fn describe_result(&self, run: &Executor<'_>, _report: &ChangeReport) -> Option<String> {
        let is_last = run.plan().actions().next_back() == Some(&self.clone().into());
        let is_member = run.last_view.borrow().get(self.id).is_some();
        if is_last && is_member { Some(format!("Next: `member start {}`", quote_argument(&self.name))) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::{ActionSamples, VoterEffect};

    impl ActionSamples for StopMember {
        fn list_samples(view: &ClusterView) -> Vec<Self> {
            view.members.iter().map(|m| StopMember { id: m.member.id, name: String::new() }).collect()
        }

        fn voter_effect(&self, _voters: usize) -> VoterEffect {
            VoterEffect::TakesDown(self.id)
        }
    }
}
