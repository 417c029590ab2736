//! The operation `rolling-restart`.

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::units::ClosureId;
use etcdsh_change::actions::certificates::submit_replacements;
use etcdsh_change::actions::host_maintenance::HostMaintenance;
use etcdsh_change::actions::reload_ca::CaOutage;
use etcdsh_change::actions::restart_hook::{HookClosures, RestartHook};
use etcdsh_change::actions::{MoveLeader, RestartMember};
use etcdsh_change::plan::hosts::NoHostDriver;
use etcdsh_change::plan::refusals::{EXPECTED_VERSION, refuse_by_tls_files};
use etcdsh_change::{ChangeArgs, ChangeReport, HostClosures, HostRequirements, PlanStep, complete_plan};
use etcdsh_host::HostProcessState;
use etcdsh_host::tls_files::{PlannedFiles, TlsFiles};
use etcdsh_observe::diagnosis::facts::ClusterFacts;
use etcdsh_observe::diagnosis::facts::certificates::{gather_tls_files, read_planned_files};
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::unreachable_cluster::is_no_response;

use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Closure that restarts one member, given the member's record; by default the profile's `hosts` setting is
        /// used.
        restart: Option<ClosureId>,
    ) {
        /// Members to restart: names, IDs in hex, or URLs; by default all.
        members: Option<Vec<MemberRef>>,
        /// Time for which a restarted member must stay healthy before the next one is restarted.
        settle: ElapsedTime = "5s",
        /// Version that each member must run after its restart, such as 3.6 or 3.6.16. The checks of
        /// `cluster upgrade-check` must pass for it, and the run stops at the first mismatch.
        expect_version: Option<VersionSpec>,
        /// Do nothing if `--members` is an empty list, instead of failing.
        allow_empty: bool,
        /// Restart only the members whose CA files or settings have changed since their start, and start those that are
        /// stopped.
        if_changed: bool,
        /// Closure that runs before each restart. The member is skipped if it returns false, or prints "skip" as its
        /// last line.
        before: Option<ClosureId>,
        /// Closure that runs while each member is stopped. If it fails, the member stays stopped.
        while_stopped: Option<ClosureId>,
        /// Closure that runs once each restarted member is healthy again.
        after: Option<ClosureId>,
        /// Reboot the host of each member, and wait for its new boot ID; without `--wait`, for up to 10 minutes.
        reboot: bool,
    }
}

impl Args {
    fn hooks(&self) -> HookClosures {
        HookClosures { before: self.before, while_stopped: self.while_stopped, after: self.after }
    }

    fn check_driver_not_replaced(&self) -> Result<(), BadArgument> {
        let needs_driver = self.reboot || self.while_stopped.is_some();
        if self.restart.is_none() || !needs_driver {
            return Ok(());
        }

        let name = if self.reboot { "reboot" } else { "while_stopped" };
        let help = "omit the closure that restarts the member, so that `hosts` in the profile is used";
        Err(BadArgument::invalid(name, "cannot be combined with a closure that restarts the member", help))
    }

    fn choose_action(&self, restart: RestartMember) -> ChangeAction {
        match self.while_stopped {
            Some(_) if self.reboot => HostMaintenance::RebootWithHook(restart).into(),
            Some(_) => HostMaintenance::RestartWithHook(restart).into(),
            None if self.reboot => HostMaintenance::RebootHost(restart).into(),
            None => restart.into(),
        }
    }
}

pub(crate) struct RollingRestart;

impl ClusterChange for RollingRestart {
    const SPEC: OperationSpec = OperationSpec {
        name: "rolling-restart",
        summary: "Restart members one at a time, leader last.",
        details: "Before each restart, all other voters must be healthy and caught up, and leadership is transferred \
                  away from the member. The restarted member must stay healthy for the `--settle` time before the next \
                  one is restarted. `--wait` limits the time for each step. While a host has a shutdown scheduled, no \
                  member is stopped. The run stops at the first failure.\n\n\
                  The hooks `--before`, `--while-stopped` and `--after` add your own work, and receive the member's \
                  record. The checks run before `--before`, and again before the stop. Changes inside a hook share the \
                  lock of the run.\n\n\
                  Members whose process is stopped are started first. If the cluster has no quorum, only the stopped \
                  members are started, with their existing data. This works even if no member responds.\n\n\
                  Members are restarted as configured under `hosts` in the profile; a sandbox needs no such setting. \
                  Alternatively, pass a closure, which receives the member's record {name, member_id, role, \
                  client_urls, peer_urls, version} and may return before the restart has begun or finished. The run \
                  stops if the closure fails. The run also stops if the member does not go down within `--wait`, \
                  because the member might otherwise go down together with the next one.",
        search: &["reboot", "rollout", "bounce", "maintenance", "upgrade", "drain", "patch", "kernel", "os"],
        input: Some(PipedInput::Members),
        examples: &[
            example!("Show the order of the members and the results of the safety checks", dry_run = true),
            example!("Restart every member with a closure of your own", restart = RESTART_CLOSURE),
            example!("Run a script on each host, and reboot it", before = PATCH_CLOSURE, reboot = true),
            example!(
                "Restart two members, as configured in the profile",
                members = &["infra1", "infra2"],
                settle = "30s"
            ),
        ],
        value_names: &[("expect_version", "VERSION")],
        ..changes(Capability::Maintain)
    };
    type Args = Args;
    type Inputs = Args;

    fn host_requirements(args: &Args) -> Option<HostRequirements> {
        let closures = HostClosures {
            restart: args.restart,
            hooks: args.hooks(),
            settle: args.settle.to_duration(),
            version: args.expect_version,
            ..HostClosures::default()
        };
        Some(HostRequirements { closures, extra_members: Vec::new() })
    }

    async fn run_unreachable(
        ctx: &CallContext<'_>,
        args: ChangeArgs<Args>,
        no_response: Error,
    ) -> Result<ChangeReport> {
        if args.args.restart.is_some() {
            return Err(no_response);
        }
        if args.args.reboot || !args.args.hooks().is_empty() {
            return Err(no_response.with_help("hooks and reboots need a member that responds"));
        }

        if let Some((mut plan, facts)) =
            ctx.run_cancellable(Box::pin(plan_ca_reload(ctx, &args.args, &no_response))).await?
        {
            complete_plan(&mut plan, &facts.view, args.given, &args.options);
            return submit_replacements(ctx, plan, &facts, &args.options).await;
        }

        let choose = |view: &ClusterView, args: Args| {
            Ok(order_members(view, args.members.as_deref())?.into_iter().map(|member| member.member.clone()).collect())
        };
        let is_named = args.args.members.is_some();
        args.start_stopped(ctx, Self::SPEC.name, choose, is_named, no_response).await
    }

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: Self::Args) -> Result<Self::Args> {
        if !args.if_changed || args.members.as_ref().is_some_and(Vec::is_empty) {
            return Ok(args);
        }

        let members = order_members(view, args.members.as_deref())?;
        let unchanged = join_all(members.iter().map(|member| is_unchanged(ctx, member))).await;
        let changed = members.iter().zip(unchanged).filter(|(_, is_unchanged)| !is_unchanged);
        let members = changed.map(|(member, _)| MemberRef(member.member.id.to_string())).collect();
        Ok(Args { members: Some(members), allow_empty: true, ..args })
    }

    fn plan(view: &ClusterView, args: Args) -> Result<ChangePlan> {
        args.check_driver_not_replaced()?;

        let mut plan = ChangePlan::new(Self::SPEC.name, view);
        if args.allow_empty && args.members.as_ref().is_some_and(Vec::is_empty) {
            return Ok(plan);
        }
        let members = order_members(view, args.members.as_deref())?;
        if let Some(version) = args.expect_version {
            plan = plan.with_resume_argument(EXPECTED_VERSION, version.to_string());
        }

        for member in members {
            let id = member.member.id;
            let name = member.member.name.clone();
            if !view.hosting.can_control(&name) {
                return Err(NoHostDriver { member: member.member.display_name() }.into());
            }

            let restart = RestartMember::new(id, name);
            if args.before.is_some() {
                plan = plan.with_step(RestartHook::RunBefore(restart.clone()), "the hook may skip the member");
            }
            plan.steps.extend(plan_member_steps(view, member, args.choose_action(restart.clone()), ""));
            if args.after.is_some() {
                plan = plan.with_step(RestartHook::RunAfter(restart), ChangePlan::REQUESTED);
            }
        }
        Ok(plan)
    }
}

/// Returns whether a member is shown to run with the CA files and the settings that it would start with.
async fn is_unchanged(ctx: &CallContext<'_>, member: &MemberView) -> bool {
    let Ok(Some(host)) = find_driver(ctx, &member.member.name) else { return false };
    if !member.is_serving() || ctx.replay().is_some() {
        return false;
    }

    let is_loaded = |tls: TlsFiles| tls.files.iter().all(|file| !file.is_not_loaded && file.unread.is_none());
    read_planned_files(ctx, member, PlannedFiles::new(), &[]).await.is_some_and(|read| read.is_ok_and(is_loaded))
        && host.list_setting_changes(ctx, member.etcd_version()).await.is_ok_and(|changes| changes.is_empty())
}

/// Plans the restart of members that accept no client, because they have not loaded their renewed CA.
async fn plan_ca_reload(
    ctx: &CallContext<'_>,
    args: &Args,
    error: &Error,
) -> Result<Option<(ChangePlan, ClusterFacts)>> {
    let may_be_ca = error.code() == codes::TLS_CLIENT_CERTIFICATE_REJECTED || is_no_response(error);
    let has_files = ctx.require_settings().is_ok_and(|profile| profile.hosts.is_some() && profile.tls.is_set());
    if !may_be_ca || !has_files || args.expect_version.is_some() {
        return Ok(None);
    }

    let Ok(facts) = gather_tls_files(ctx).await else { return Ok(None) };
    let view = &facts.view;
    let unloaded = facts.members.iter().filter(|known| known.tls_files().is_some_and(|tls| tls.has_unloaded_ca()));
    let mut members: Vec<_> = unloaded.map(|known| known.id).collect();
    if members.is_empty() || ctx.resume_state().is_some_and(|state| state.cluster_id != view.cluster_id) {
        return Ok(None);
    }

    for member in &view.members {
        if view.process_state(&member.member.name) == Some(HostProcessState::Stopped) {
            members.push(member.member.id);
        }
    }
    if args.members.is_some() {
        let named = order_members(view, args.members.as_deref())?;
        members.retain(|id| named.iter().any(|member| member.member.id == *id));
    }

    let steps = CaOutage::examine(ctx, &facts).await?.plan_restarts(view, &members);
    let plan =
        ChangePlan { steps, refusals: refuse_by_tls_files(&facts), ..ChangePlan::new(RollingRestart::SPEC.name, view) };
    if plan.steps.is_empty() { Ok(None) } else { Ok(Some((plan, facts))) }
}

/// Returns the selected members in order: the member that an interrupted run took down, stopped members, learners,
/// followers, and the leader last.
pub(crate) fn order_members<'v>(view: &'v ClusterView, wanted: Option<&[MemberRef]>) -> Result<Vec<&'v MemberView>> {
    let mut members: Vec<&MemberView> = view.members.iter().filter(|member| member.member.has_started()).collect();
    if let Some(wanted) = wanted {
        let mut ids = Vec::new();
        for name in wanted {
            let selected = view.select_member(name).map_err(|error| error.for_argument("members"))?;
            ids.push(selected.member.id);
        }

        if let Some(id) = ids.iter().find(|id| !members.iter().any(|member| member.member.id == **id)) {
            let help = "omit the member; if it was added as a replacement, start it with `member replace`";
            return Err(BadArgument::invalid("members", format!("includes {id}, which has never started"), help).into());
        }
        members.retain(|member| ids.contains(&member.member.id));
    } else if !view.has_quorum() {
        // Without a quorum, only stopped members are started, which can restore it.
        let is_stopped = |member: &&MemberView| {
            ChangeAction::from(RestartMember::new(member.member.id, member.member.name.clone())).only_starts(view)
        };
        if members.iter().any(is_stopped) {
            members.retain(is_stopped);
        }
    }

    let leader = view.leader().map(|member| member.member.id);
    members.sort_by_key(|member| {
        let id = Some(member.member.id);
        let runs = !RestartMember::new(member.member.id, member.member.name.clone()).is_stopped(view);
        let leads = runs && id == leader;
        let was_taken_down = id == view.inputs.taken_down;
        // False sorts before true.
        (leads, !was_taken_down, runs, !member.member.is_learner)
    });

    if members.is_empty() {
        let help = "run `member list` to see which members have started";
        return Err(BadArgument::invalid("members", "includes no member that has started", help).into());
    }
    Ok(members)
}

/// Returns the steps for one member of a rolling change. Leadership is transferred away from it first.
pub(crate) fn plan_member_steps(
    view: &ClusterView,
    member: &MemberView,
    action: ChangeAction,
    more: &str,
) -> Vec<PlanStep> {
    let starts = action.only_starts(view);
    // A stopped leader still counts as the leader until the others notice.
    let leads = !starts && view.leader().is_some_and(|leader| leader.member.id == member.member.id);

    let mut steps = Vec::new();
    if leads && let Some(next) = view.choose_transferee() {
        let lag = view.member_lag(next).unwrap_or_default();
        let reason = format!(
            "transfer leadership to the healthy follower with the smallest lag ({lag} entries) before the leader \
             goes down"
        );
        steps.push(PlanStep { action: MoveLeader { to: next.member.id, from: Some(member.member.id) }.into(), reason });
    }

    let why = if starts && matches!(action, ChangeAction::Maintenance(_)) {
        "the member is stopped already"
    } else if starts {
        "the member is stopped, so it only needs to be started"
    } else if member.member.is_learner {
        "the member is a learner and does not count towards quorum"
    } else if leads {
        "the member was the leader at planning time, so it comes last"
    } else {
        "the member is a follower, and followers come before the leader"
    };
    let reason = if more.is_empty() { why.to_owned() } else { format!("{why}; {more}") };
    steps.push(PlanStep { action, reason });
    steps
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view};

    use super::*;

    #[test]
    fn unstarted_members_are_not_restarted() {
        let view = build_view(vec![
            build_member(1, TestMemberState::Healthy, false, Some(1), 0),
            build_member(2, TestMemberState::Unstarted, true, Some(1), 0),
        ]);
        let ordered: Vec<_> = order_members(&view, None).unwrap().into_iter().map(|m| m.member.name.as_str()).collect();
        assert_eq!(ordered, ["infra1"]);
        let wrong = order_members(&view, Some(&[MemberRef("2".to_owned())])).map(drop).unwrap_err();
        insta::assert_snapshot!(summarize_errors([wrong]), @"
        invalid_argument (members): 2
          help: `member replace`
        ");
    }
}
