//! The operation `member archive`.

use etcdsh_change::HostRequirements;
use etcdsh_change::actions::ArchiveData;
use etcdsh_change::recovery::refuse_last_copy;
use etcdsh_host::{DataOwner, HostProcessState};
use etcdsh_observe::hash::{MemberHasher, NeededMember};

use super::HostInputs;
use super::target::{MemberStepArgs, StepTarget};
use crate::ops::prelude::*;

pub(crate) struct MemberArchive;

impl ClusterChange for MemberArchive {
    const SPEC: OperationSpec = OperationSpec {
        name: "member archive",
        summary: "Move aside the data of a stopped and removed member.",
        details: "The data is renamed on the member's host, and nothing is deleted. Afterwards, the host can join \
                  again with `member add` and `member start`. Until then, its etcd cannot bootstrap a new cluster, \
                  even after a reboot.\n\n\
                  The command is refused while the member is running or in the member list, and if its data has \
                  writes that the cluster lacks. If there is no data, it changes nothing.",
        search: &["aside", "directory", "leftover"],
        input: Some(PipedInput::Members),
        examples: &[example!("Archive the data of a removed member", member = "infra2")],
        ..destroys(Capability::Membership)
    };
    type Args = MemberStepArgs;
    type Inputs = HostInputs<MemberStepArgs>;

    fn host_requirements(args: &MemberStepArgs) -> Option<HostRequirements> {
        Some(args.host_requirements())
    }

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, mut args: Self::Args) -> Result<Self::Inputs> {
        let Some(driver) = args.observe_host(ctx, view).await? else { return Ok(HostInputs { args, refusal: None }) };
        let name = driver.member_name();

        // An empty directory may only be the wrong one.
        driver.check_profile_dirs(ctx).await?;
        if view.host_data(name) == Some(&DataOwner::None) {
            return Ok(HostInputs { args, refusal: None });
        }
        driver.check_preflight(ctx, None).await?;

        let mut refusal = None;
        if view.process_state(name) == Some(HostProcessState::Stopped) {
            refusal = refuse_last_copy(ctx, view, name, MemberHasher::new(NeededMember::UseSnapshot)).await?;
        }
        Ok(HostInputs { args, refusal })
    }

    fn plan(view: &ClusterView, HostInputs { args, refusal }: Self::Inputs) -> Result<ChangePlan> {
        let target = StepTarget::select(view, &args)?;
        let mut plan = target.begin_plan(Self::SPEC.name, view);
        if view.host_data(&target.name) == Some(&DataOwner::None) {
            return Ok(plan);
        }

        // The guard for this can be overridden, for the data of another cluster.
        if let Some(listed) = target.listed
            && target.data_owner() == Some(listed.member.id)
        {
            let member = listed.member.command_name();
            if view.process_state(&target.name) == Some(HostProcessState::Running) {
                return Err(MemberStillRuns { member }.into());
            }
            return Err(MemberNotRemoved { member }.into());
        }

        plan.refusals.extend(refusal);
        let archive = ArchiveData { id: target.data_owner(), name: target.name, other_cluster: None };
        Ok(plan.with_step(archive, ChangePlan::REQUESTED))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} is still a member of the cluster, and could not rejoin without its data")]
#[info(code = "data_in_use", member)]
#[help("run `member remove {member}` first, or use `member replace {member}`")]
struct MemberNotRemoved {
    member: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} is a running member of the cluster, and is using its data")]
#[info(code = "process_runs", member)]
#[help("run `member stop {member}` and `member remove {member}` first, or use `member replace {member}`")]
struct MemberStillRuns {
    member: String,
}
