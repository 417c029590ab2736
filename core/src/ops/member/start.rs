//! The operations `member start` and `member restart`.

use etcdsh_base::units::quote_argument;
use etcdsh_change::actions::{
    AddMember, AwaitHealthy, MemberSelector, RemoveMember, RestartMember, StartMember, StartWithoutQuorum, WriteJoinWal,
};
use etcdsh_change::gate::data_checks::StartIntent;
use etcdsh_change::{ChangeArgs, ChangeReport, HostRequirements};
use etcdsh_host::{DataOwner, HostProcessState, MemberDriver};
use etcdsh_observe::refusal::{RefusalCode, refusal};

use super::target::{MemberStepArgs, StepTarget};
use crate::ops::prelude::*;

/// The refusals of data that could form another cluster. `cluster recover` has a safe way for each of them.
const UNSAFE_DATA: &[RefusalCode] = &[RefusalCode::DataMissing, RefusalCode::DataInUse, RefusalCode::OtherCluster];

pub(crate) struct StartInputs {
    pub(crate) args: MemberStepArgs,
    /// Set if the member still serves, although its manifest is parked.
    pub(crate) is_manifest_parked: bool,
}

pub(crate) struct MemberStart;

impl ClusterChange for MemberStart {
    const SPEC: OperationSpec = OperationSpec {
        name: "member start",
        summary: "Start a stopped or newly added member.",
        details: "The command starts the member as configured under `hosts` in the profile, and waits until it serves. \
                  It needs no quorum, and works even if all members are down. If too few members are running for a \
                  quorum, the command waits only for the process. Starting a running member changes nothing.\n\n\
                  A member from `member add` joins the cluster, and needs an empty data directory. It stays a learner \
                  until `member promote`. If its host cannot pass start settings to etcd, the learner is added again, \
                  and gets another ID.\n\n\
                  A member is never started if it has lost its data, if its data could form another cluster, or if it \
                  has --force-new-cluster. In those cases, use `cluster recover`.",
        search: &["systemctl", "launch", "node"],
        input: Some(PipedInput::Members),
        examples: &[example!("Start a member", member = "infra2")],
        ..changes(Capability::Maintain)
    };
    const OPENS_DISKS: bool = true;
    const FINAL_REFUSALS: &'static [RefusalCode] = UNSAFE_DATA;
    type Args = MemberStepArgs;
    type Inputs = StartInputs;

    fn host_requirements(args: &MemberStepArgs) -> Option<HostRequirements> {
        Some(args.host_requirements())
    }

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, mut args: Self::Args) -> Result<StartInputs> {
        let mut is_manifest_parked = false;
        if let Some(driver) = args.observe_host(ctx, view).await?
            && let Some(listed) = StepTarget::select(view, &args)?.listed.cloned()
        {
            if listed.is_serving() {
                is_manifest_parked = driver.find_parked_manifest(ctx).await?.is_some();
            } else {
                assume_skipped_disk(ctx, view, &driver, &listed).await;
            }
        }
        Ok(StartInputs { args, is_manifest_parked })
    }

    async fn run_unreachable(
        ctx: &CallContext<'_>,
        args: ChangeArgs<Self::Args>,
        error: Error,
    ) -> Result<ChangeReport> {
        args.run_by_hosts::<Self>(ctx, error).await
    }

    fn plan(view: &ClusterView, StartInputs { args, is_manifest_parked }: StartInputs) -> Result<ChangePlan> {
        plan_start(Self::SPEC.name, view, &StepTarget::select(view, &args)?, is_manifest_parked)
    }
}

pub(crate) struct MemberRestart;

impl ClusterChange for MemberRestart {
    const SPEC: OperationSpec = OperationSpec {
        name: "member restart",
        summary: "Restart one member.",
        details: "All other voters must be healthy and caught up. If the member is the leader, leadership is \
                  transferred first. The command restarts the member as configured under `hosts` in the profile, \
                  and waits until it serves.\n\n\
                  A stopped member is started, with the checks of `member start`. To restart several members, use \
                  `rolling-restart`.",
        search: &["systemctl", "node", "bounce"],
        input: Some(PipedInput::Members),
        examples: &[example!("Restart a member", member = "infra2")],
        ..changes(Capability::Maintain)
    };
    const OPENS_DISKS: bool = true;
    const FINAL_REFUSALS: &'static [RefusalCode] = UNSAFE_DATA;
    type Args = MemberStepArgs;
    type Inputs = StartInputs;

    fn host_requirements(args: &MemberStepArgs) -> Option<HostRequirements> {
        Some(args.host_requirements())
    }

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: Self::Args) -> Result<StartInputs> {
        MemberStart::read_inputs(ctx, view, args).await
    }

    async fn run_unreachable(
        ctx: &CallContext<'_>,
        args: ChangeArgs<Self::Args>,
        error: Error,
    ) -> Result<ChangeReport> {
        args.run_by_hosts::<Self>(ctx, error).await
    }

    fn plan(view: &ClusterView, StartInputs { args, is_manifest_parked }: StartInputs) -> Result<ChangePlan> {
        let target = StepTarget::select(view, &args)?;
        let is_stopped = view.process_state(&target.name) == Some(HostProcessState::Stopped);
        // A member that has never run, or is stopped while the cluster accepts no writes, is only started.
        let id = match target.listed {
            Some(listed) if listed.member.has_started() && (view.accepts_writes() || !is_stopped) => listed.member.id,
            _ => return plan_start(Self::SPEC.name, view, &target, is_manifest_parked),
        };

        let mut plan = target.begin_plan(Self::SPEC.name, view);
        plan.start_intent = StartIntent::OneMember;
        if !is_stopped {
            plan.steps.extend(target.plan_transfer(view));
        }
        Ok(plan.with_step(RestartMember::new(id, target.name), ChangePlan::REQUESTED))
    }
}

/// A dry run may not mount the volume of a pod, so its plan is provisional.
async fn assume_skipped_disk(
    ctx: &CallContext<'_>,
    view: &mut ClusterView,
    driver: &MemberDriver,
    listed: &MemberView,
) {
    if !driver.is_disk_skipped(ctx).await {
        return;
    }

    let own = DataOwner::Member { member: listed.member.id, cluster: view.cluster_id };
    if let Some(host) = view.hosts_mut().find(|host| host.name == driver.member_name()) {
        host.data = if listed.member.has_started() { own } else { DataOwner::None };
    }
}

fn plan_start(
    operation: &'static str,
    view: &ClusterView,
    target: &StepTarget<'_>,
    is_manifest_parked: bool,
) -> Result<ChangePlan> {
    let mut plan = target.begin_plan(operation, view);

    let Some(listed) = target.listed else {
        return match target.host.and_then(|host| host.peer_urls.clone()) {
            // The interrupted run has removed the learner in order to add it again.
            Some(peer_urls) if !view.inputs.removed.is_empty() => plan_join(plan, view, target, peer_urls),
            _ => Err(HostWithoutMember { name: quote_argument(&target.name) }.into()),
        };
    };
    if listed.is_serving() && !is_manifest_parked {
        return Ok(plan);
    }

    let peer_urls = listed.member.peer_urls.clone();
    if !listed.member.has_started() {
        return plan_join(plan, view, target, peer_urls);
    }

    plan.start_intent = StartIntent::OneMember;
    let start = StartMember { name: target.name.clone(), peer_urls };
    Ok(plan.with_step(StartWithoutQuorum::StartMember(start), ChangePlan::REQUESTED))
}

/// Plans the first start of a member.
fn plan_join(
    mut plan: ChangePlan,
    view: &ClusterView,
    target: &StepTarget<'_>,
    peer_urls: Vec<String>,
) -> Result<ChangePlan> {
    let name = &target.name;
    let argument = quote_argument(name);
    let added = target.listed.map(|listed| &listed.member);

    let has_own_data = added.is_some_and(|member| target.data_owner() == Some(member.id));
    if !has_own_data && view.host_data(name).is_some_and(|data| *data != DataOwner::None) {
        let message = format!("{} is a new member, but its data directory has other data", escape_word(name));
        let remedy = format!("run `member stop {argument}` and `member archive {argument}` first");
        plan.refusals.push(refusal(RefusalCode::DataInUse, message, remedy));
        return Ok(plan);
    }
    if view.statuses().next().is_none() {
        let message = format!("{} is a new member, and no member responds that it could join", escape_word(name));
        plan.refusals.push(refusal(RefusalCode::NoQuorum, message, "start the other members first"));
    }

    // A host that cannot pass start settings to etcd gets a WAL with the members instead.
    if !has_own_data && view.hosting.joins_by_wal(name) {
        if let Some(member) = added {
            if !member.is_learner {
                return Err(VoterNeedsJoinWal { name: argument, id: member.id }.into());
            }
            let reason = "only a learner that the same run has added may get a join WAL";
            plan = plan.with_step(RemoveMember { id: member.id }, reason);
            plan.removes_only_unstarted = true;
        }

        let add = AddMember { name: name.clone(), peer_urls: peer_urls.clone(), learner: true };
        let write = WriteJoinWal { name: name.clone(), peer_urls: peer_urls.clone(), stored_version: None };
        plan = plan.with_step(add, "the learner gets a new ID").with_step(write, WriteJoinWal::REASON);
    }

    let start = StartMember { name: name.clone(), peer_urls: peer_urls.clone() };
    plan = plan.with_step(start, "the new member copies the data from the leader");
    if view.accepts_writes() {
        let who = MemberSelector::At { name: name.clone(), peer_urls };
        plan = plan.with_step(AwaitHealthy { who }, "confirm that the new member is healthy");
    }
    Ok(plan)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{name} has a host in the profile, but is not a member of the cluster")]
#[info(code = "member_not_found", argument = "member")]
#[help(
    "archive any old data with `member archive {name}`, and add the member with `member add {name} --peer-urls URL`"
)]
struct HostWithoutMember {
    name: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the host of {name} cannot pass start settings to etcd, so the member can only join as a learner")]
#[info(code = "host_start_configuration", sent = SendState::Never)]
#[help("run `member replace {id} --name {name}`, which adds it again as a learner, and promotes it")]
struct VoterNeedsJoinWal {
    name: String,
    id: MemberId,
}
