//! Restarts with more between the stop and the start: the caller's hook, a reboot, or both. Each is one step, so that
//! neither a guard nor a lost lock can come before the start.

use async_trait::async_trait;
use etcdsh_base::error::{Error, ErrorInfo, Result};
use etcdsh_base::id::MemberId;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_host::{DataOwner, HostProcessState, HostWork, MemberDriver};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::ClusterView;
use serde::{Deserialize, Serialize};

use crate::actions::restart_member::DowntimeWatcher;
use crate::actions::{Action, ActionTraits, RestartMember};
use crate::engine::left_stopped::LeftStopped;
use crate::engine::{RunningStep, StepEffect};
use crate::gate::MemberGate;
use crate::gate::reboot::{check_reboot, wait_for_new_boot};
use crate::plan::hosts::require_driver;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum HostMaintenance {
    RestartWithHook(RestartMember),
    RebootHost(RestartMember),
    RebootWithHook(RestartMember),
}

#[async_trait(?Send)]
impl Action for HostMaintenance {
    fn traits(&self) -> ActionTraits {
        self.restart().traits()
    }

    fn target_member(&self) -> Option<MemberId> {
        self.restart().target_member()
    }

    fn host_name(&self) -> Option<&str> {
        self.restart().host_name()
    }

    async fn check_host(&self, ctx: &CallContext<'_>, view: &ClusterView, allow: &[RefusalCode]) -> Result<()> {
        let host = require_driver(ctx, &self.restart().name)?;
        if self.reboots() {
            check_reboot(ctx, view, &host, allow).await?;
        }
        if self.has_hook() {
            host.check_stays_stopped(ctx).await?;
            host.precheck_work(ctx, HostWork::Stop).await?;
        }
        self.restart().check_host(ctx, view, allow).await
    }

    fn predict(&self, view: &mut ClusterView) {
        self.restart().predict(view);
    }

    fn simulate(&self, view: &mut ClusterView) {
        self.restart().simulate(view);
    }

    fn only_starts(&self, view: &ClusterView) -> bool {
        self.restart().only_starts(view)
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        self.restart().refuse(view, refusals);
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let gate = step.open_gate(&self.restart().name)?;
        let host = &gate.host;
        let downtime = self.restart().watch_downtime(step)?;
        let uncancelled = step.ctx.without_cancellation();

        if self.has_hook() {
            self.stop_and_call_hook(step, &gate, &downtime).await?;
        }
        if self.reboots() {
            self.reboot(step, &gate).await?;
            downtime.confirm_stop(step, host).await?;
        }

        // A boot does not start a static pod whose manifest is parked.
        if !self.reboots() || host.process_state(&uncancelled).await? == HostProcessState::Stopped {
            gate.start_after_work().await?;
            host.wait_for_final_start(step.ctx, step.timeout).await?;
        }
        Ok(StepEffect::with_detail(if self.reboots() { "the host has a new boot ID" } else { "the member went down" }))
    }

    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        if self.has_hook() {
            step.await_shutdowns().await?;
        }
        self.restart().confirm(step).await
    }

    fn check_outcome(&self, step: &RunningStep<'_>) -> Result<()> {
        self.restart().check_outcome(step)
    }
}

impl HostMaintenance {
    pub(crate) const WORDS: [&str; 3] = ["restart_with_hook", "reboot_host", "reboot_with_hook"];

    pub(super) fn word(&self) -> &'static str {
        let [restart_with_hook, reboot_host, reboot_with_hook] = Self::WORDS;
        match self {
            Self::RestartWithHook(_) => restart_with_hook,
            Self::RebootHost(_) => reboot_host,
            Self::RebootWithHook(_) => reboot_with_hook,
        }
    }

    pub(crate) fn restart(&self) -> &RestartMember {
        let (Self::RestartWithHook(restart) | Self::RebootHost(restart) | Self::RebootWithHook(restart)) = self;
        restart
    }

    pub(crate) fn has_hook(&self) -> bool {
        !matches!(self, Self::RebootHost(_))
    }

    fn reboots(&self) -> bool {
        !matches!(self, Self::RestartWithHook(_))
    }

    /// After a failed hook the member stays stopped, because the work on its files may be half done.
    async fn stop_and_call_hook(
        &self,
        step: &RunningStep<'_>,
        gate: &MemberGate<'_>,
        downtime: &DowntimeWatcher,
    ) -> Result<()> {
        let host = &gate.host;
        gate.stop_for_work().await?;

        if let Err(error) = downtime.confirm_stop(step, host).await.and(step.ctx.check_cancelled()) {
            gate.start_after_work().await?;
            return Err(error);
        }

        let left = || LeftStopped::for_member(host.member_name());
        step.call_hook().map_err(|error| left().add_to(error))?;
        self.check_start(step, host).await.map_err(|error| error.with_situation(Some(left().message)))
    }

    /// Checks what the hook has left. Without its data, the member could bootstrap another cluster.
    async fn check_start(&self, step: &RunningStep<'_>, host: &MemberDriver) -> Result<()> {
        let ctx = &step.ctx.without_cancellation();
        let RestartMember { id, name, .. } = self.restart();
        if !step.allows(RefusalCode::UnitChanged) {
            host.check_unit_loaded(ctx).await?;
        }
        if step.allows(RefusalCode::DataMissing) || host.is_disk_skipped(ctx).await {
            return Ok(());
        }

        let has_own_data = match host.read_next_owner(ctx).await? {
            DataOwner::Member { member, cluster } => member == *id && cluster == step.view.cluster_id,
            DataOwner::None => false,
            DataOwner::Unknown(_) => matches!(step.view.host_data(name), Some(DataOwner::Unknown(_))),
        };
        if has_own_data { Ok(()) } else { Err(DataGoneAfterHook { member: name.clone() }.into()) }
    }

    async fn reboot(&self, step: &RunningStep<'_>, gate: &MemberGate<'_>) -> Result<()> {
        let host = &gate.host;
        let boot_id = check_reboot(step.ctx, step.view, host, step.approved.allowed_codes()).await?;
        gate.request_reboot().await?;

        let name = escape_word(&self.restart().name);
        let add_situation = |error: Error| error.with_situation(Some(format!("{name} is not back from its reboot")));
        wait_for_new_boot(step.ctx, host, &boot_id, step.boot_timeout()).await.map_err(add_situation)
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("after the hook, the data of {member} is not in its data directory")]
#[info(code = "data_missing", member)]
#[help("put the data back, or give the member new data with `member replace {}`", quote_argument(member))]
struct DataGoneAfterHook {
    member: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for HostMaintenance {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            let restart = || RestartMember::new(MemberId(1), "");
            vec![Self::RestartWithHook(restart()), Self::RebootHost(restart()), Self::RebootWithHook(restart())]
        }
    }
}
