//! The operation `member stop`.

use etcdsh_change::actions::{StopMember, StopWithoutQuorum};
use etcdsh_change::{ChangeArgs, ChangeReport, HostRequirements};
use etcdsh_host::{DataOwner, HostProcessState};
use etcdsh_observe::refusal::{RefusalCode, refusal};

use super::HostInputs;
use super::target::{MemberStepArgs, StepTarget};
use crate::ops::prelude::*;

pub(crate) struct MemberStop;

impl ClusterChange for MemberStop {
    const SPEC: OperationSpec = OperationSpec {
        name: "member stop",
        summary: "Stop a member's process.",
        details: "The stop is refused if the other voters would have no quorum. If the member is the leader, \
                  leadership is transferred first. The member keeps its data, and `member start` brings it back. \
                  Stopping a stopped member changes nothing.\n\n\
                  The member is stopped as configured under `hosts` in the profile. An enabled systemd unit starts \
                  again when its host reboots, and a member of a StatefulSet starts again when its pod is deleted. A \
                  static pod stays stopped, because its manifest is parked.",
        search: &["shutdown", "halt", "systemctl", "node"],
        input: Some(PipedInput::Members),
        examples: &[
            example!("Check whether a member can be stopped", member = "infra2", dry_run = true),
            example!("Stop a member", member = "infra2"),
        ],
        ..changes(Capability::Maintain)
    };
    const OPENS_DISKS: bool = true;
    type Args = MemberStepArgs;
    type Inputs = HostInputs<MemberStepArgs>;

    fn host_requirements(args: &MemberStepArgs) -> Option<HostRequirements> {
        Some(args.host_requirements())
    }

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, mut args: Self::Args) -> Result<Self::Inputs> {
        let Some(driver) = args.observe_host(ctx, view).await? else { return Ok(HostInputs { args, refusal: None }) };
        driver.check_stays_stopped(ctx).await?;

        let name = driver.member_name();
        if let Some(DataOwner::Unknown(why)) = view.host_data(name)
            && StepTarget::select(view, &args)?.is_responding()
            && !driver.is_disk_skipped(ctx).await
        {
            let message = format!("{name} could not be started again, because its data cannot be read: {why}");
            let remedy = "make its data directory readable. To stop the member anyway, add `--allow check_failed`";
            return Ok(HostInputs { args, refusal: Some(refusal(RefusalCode::CheckFailed, message, remedy)) });
        }
        Ok(HostInputs { args, refusal: None })
    }

    async fn run_unreachable(
        ctx: &CallContext<'_>,
        args: ChangeArgs<Self::Args>,
        error: Error,
    ) -> Result<ChangeReport> {
        args.run_by_hosts::<Self>(ctx, error).await
    }

    fn plan(view: &ClusterView, HostInputs { args, refusal: unreadable }: Self::Inputs) -> Result<ChangePlan> {
        let target = StepTarget::select(view, &args)?;
        let mut plan = target.begin_plan(Self::SPEC.name, view);

        if let Some(host) = target.host.filter(|host| host.view.process == HostProcessState::Stopped) {
            if target.is_responding() {
                let message = format!("{} responds, although {} is stopped", escape_word(&target.name), host.about);
                plan.refusals.push(refusal(RefusalCode::DataInUse, message, "correct `hosts` in the profile"));
            }
            return Ok(plan);
        }

        plan.refusals.extend(unreadable);
        let id = target.listed.map(|listed| listed.member.id).or(target.data_owner()).unwrap_or(MemberId(0));
        let stop = StopMember { id, name: target.name.clone() };
        if !view.accepts_writes() {
            return Ok(plan.with_step(StopWithoutQuorum::StopMember(stop), ChangePlan::REQUESTED));
        }

        plan.steps.extend(target.plan_transfer(view));
        Ok(plan.with_step(stop, ChangePlan::REQUESTED))
    }
}
