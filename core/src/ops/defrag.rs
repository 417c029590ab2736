//! The operation `defrag`.

pub(super) mod rule;

use etcdsh_base::wait::sleep_cancellable;
use etcdsh_change::actions::defragment::find_skip_reason;
use etcdsh_change::actions::{DefragmentMember, RestartMember};
use etcdsh_change::plan::hosts::NoHostDriver;
use etcdsh_change::{HostClosures, HostRequirements};
use etcdsh_host::defragment_flag;
use etcdsh_observe::local_history::runs::list_maintenance_runs;

use crate::ops::alarm::check_quota;
use crate::ops::defrag::rule::{MemberVariables, Rule};
use crate::ops::prelude::*;
use crate::ops::rolling_restart::{order_members, plan_member_steps};

args! {
    pub struct Args() {
        /// Members to defragment: names, IDs in hex, or URLs; by default all voters.
        members: Option<Vec<MemberRef>>,
        /// Defragment only members that meet this condition, for example `db_free > 200MB && db_free / db_size > 0.4`.
        rule: Option<Rule>,
        /// Database quota for the rule. Only needed before etcd 3.6, because older versions do not report it.
        quota: Option<ByteSize>,
        /// Defragment each member during a restart, so that its clients fail over instead of blocking. Requires `hosts`
        /// in the profile.
        restart: bool,
        /// Do nothing if `--members` is an empty list, instead of failing.
        allow_empty: bool,
    }
}

pub(crate) struct DefragInputs {
    pub(crate) args: Args,
    /// The speed of the last defragmentation measured on this host, in bytes a second.
    pub(crate) copy_speed: Option<i64>,
    /// Set if the database sizes are current. Freed pages appear only after some writes.
    pub(crate) sizes_are_current: bool,
}

pub(crate) struct DefragOperation;

impl ClusterChange for DefragOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "defrag",
        summary: "Shrink the members' database files, one at a time.",
        details: "A member does not serve requests while it is defragmented, so the leader comes last, and transfers \
                  its leadership first. The next member is defragmented only when the previous one is healthy again \
                  and all other voters have caught up. If a response is lost, the defragmentation is assumed to be \
                  running until the member serves requests again. The plan estimates the downtime from the last \
                  defragmentation that was measured on this host.\n\n\
                  While clients are writing, members with less than 1% free space are skipped, because defragmenting \
                  them would block clients for no gain. To defragment such members anyway, pass `--members` or \
                  `--rule`.\n\n\
                  A rule is an expression over db_free, quota_usage, and the columns of `status` that contain sizes, \
                  numbers or strings. The variables of etcd-defrag are also accepted: dbSize, dbSizeInUse, dbSizeFree, \
                  dbQuota and dbQuotaUsage.\n\n\
                  With `--restart`, each member is restarted with a setting that makes it defragment its database \
                  before it serves requests. This requires etcd 3.5 or later. For a static pod, the setting remains in \
                  the manifest.",
        multi_cluster: on_multiple_clusters(ClusterPace::Sequential, &[]),
        search: &[
            "etcdctl",
            "defragment",
            "compact",
            "space",
            "fragmentation",
            "dbsize",
            "etcd-defrag",
            "reclaim",
            "free",
            "disk",
            "large",
        ],
        input: Some(PipedInput::Members),
        examples: &[
            example!("Show the order of the members and the results of the safety checks", dry_run = true),
            example!(
                "Defragment only members with a lot of free space",
                rule = "db_free > 200MB && db_free / db_size > 0.4"
            ),
            example!("Defragment during a restart, so that clients fail over instead of blocking", restart = true),
            example!("Defragment one member", members = &["infra2"]),
        ],
        value_names: &[("rule", "EXPRESSION")],
        ..changes(Capability::Maintain)
    };
    type Args = Args;
    type Inputs = DefragInputs;

    fn host_requirements(args: &Args) -> Option<HostRequirements> {
        if !args.restart {
            return None;
        }

        let closures = HostClosures { settle: SETTLE_TIME, ..HostClosures::default() };
        Some(HostRequirements { closures, extra_members: Vec::new() })
    }

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<DefragInputs> {
        let may_skip = args.members.is_none() && args.rule.is_none();
        let mut sizes_are_current = false;
        if may_skip && view.members.iter().any(|member| find_skip_reason(member).is_some()) {
            sizes_are_current = refresh_sizes(ctx, view).await?;
        }
        Ok(DefragInputs { args, copy_speed: find_copy_speed(ctx, view), sizes_are_current })
    }

    fn plan(
        view: &ClusterView,
        DefragInputs { args, copy_speed, sizes_are_current }: DefragInputs,
    ) -> Result<ChangePlan> {
        let Args { members, rule, quota, restart, allow_empty } = args;
        check_quota(quota)?;
        let mut plan = ChangePlan::new(Self::SPEC.name, view);
        if allow_empty && members.as_ref().is_some_and(Vec::is_empty) {
            return Ok(plan);
        }

        for member in order_members(view, members.as_deref())? {
            // Learners are skipped unless they are named. The guard refuses those, because etcd does not defragment
            // learners.
            if member.member.is_learner && members.is_none() {
                continue;
            }
            // The rule cannot be checked for an unavailable member. The guard refuses such a member.
            if let Some(rule) = &rule
                && member.is_serving()
                && !rule.is_fulfilled(&MemberVariables::new(view, member, quota))?
            {
                continue;
            }

            let id = member.member.id;
            if sizes_are_current && let Some(why) = find_skip_reason(member) {
                plan = plan.with_step(DefragmentMember { id, only_if_free: true }, why);
                continue;
            }

            let (action, reason) = if restart {
                (plan_restart(view, member)?, "the database is defragmented during startup".to_owned())
            } else {
                (ChangeAction::from(DefragmentMember::new(id)), describe_downtime(member, copy_speed))
            };
            plan.steps.extend(plan_member_steps(view, member, action, &reason));
        }
        Ok(plan)
    }
}

/// Time for which a restarted member must stay healthy before the next one is restarted.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Returns the restart that defragments a member.
fn plan_restart(view: &ClusterView, member: &MemberView) -> Result<ChangeAction> {
    let id = member.member.id;
    let name = member.member.name.clone();
    if !view.hosting.can_control(&name) {
        return Err(NoHostDriver { member: member.member.display_name() }.into());
    }
    if member.etcd_version().is_some_and(|version| defragment_flag(version).is_none()) {
        let problem = format!("requires etcd 3.5 or later, but {} runs an older version", member.member.display_name());
        return Err(BadArgument::invalid("restart", problem, "omit `--restart`").into());
    }

    Ok(RestartMember { id, name, defragment: true }.into())
}

/// Time to wait for writes that update the reported sizes.
const SIZES_WAIT: Duration = Duration::from_secs(5);
/// Interval between two checks for writes.
const SIZES_CHECK_INTERVAL: Duration = Duration::from_millis(150);
/// Number of checks that must see a write before the sizes count as current.
const MIN_CHECKS_WITH_WRITES: u32 = 4;

/// Waits until the reported sizes are current and reads them again. Pages that a compaction freed count as free only
/// after some commits, and a member commits only when there are writes. Without writes, the sizes prove nothing, but a
/// defragmentation also disturbs no client.
async fn refresh_sizes(ctx: &CallContext<'_>, view: &mut ClusterView) -> Result<bool> {
    if let Some(replay) = ctx.replay() {
        return Ok(replay.lock().facts.newest_view().newest_revision() > view.newest_revision());
    }

    let start = Instant::now();
    let mut checks_with_writes = 0;
    let mut revision = view.newest_revision();
    while start.elapsed() < SIZES_WAIT {
        sleep_cancellable(ctx, SIZES_CHECK_INTERVAL).await?;
        let observed = ctx.run_cancellable(observe_cluster(ctx.require_cluster()?, ObserveDepth::Status)).await?;
        if observed.newest_revision() > revision {
            checks_with_writes += 1;
        }
        revision = observed.newest_revision();

        if checks_with_writes >= MIN_CHECKS_WITH_WRITES {
            for member in &mut view.members {
                let current = observed.get(member.member.id).and_then(MemberView::known_status);
                if let (Some(Ok(status)), Some(current)) = (&mut member.status, current) {
                    status.db_size = current.db_size;
                    status.db_in_use = current.db_in_use;
                }
            }
            return Ok(true);
        }
    }
    Ok(false)
}

/// Describes the free space and the estimated downtime of a member.
pub(crate) fn describe_downtime(member: &MemberView, copy_speed: Option<i64>) -> String {
    let Some(status) = member.known_status() else { return "the database size is unknown".to_owned() };
    let free = ByteSize((status.db_size - status.db_in_use).max(0));
    let size = ByteSize(status.db_size);

    let measured_speed = copy_speed.filter(|speed| *speed > 0);
    // Without a measurement, a slow disk is assumed.
    let speed = measured_speed.unwrap_or(ASSUMED_COPY_SPEED);
    let can_restart = member.etcd_version().is_some_and(|version| defragment_flag(version).is_some());
    let effect = if status.db_in_use > speed && can_restart {
        "; clients of the member are blocked meanwhile, which `defrag --restart` avoids"
    } else {
        "; clients of the member are blocked meanwhile"
    };

    match measured_speed {
        Some(speed) => {
            let millis = u64::try_from(status.db_in_use.saturating_mul(1000) / speed).unwrap_or(0);
            let pause = ElapsedTime::from(Duration::from_millis(millis));
            format!("{free} of {size} are free; the expected downtime is about {pause}{effect}")
        }
        None => format!("{free} of {size} are free; the downtime has not been measured yet{effect}"),
    }
}

/// Copy speed of a slow disk in bytes per second.
const ASSUMED_COPY_SPEED: i64 = 50_000_000;

/// The name under which a recording stores the result of `find_copy_speed`.
pub(crate) const COPY_SPEED: &str = "copy speed";

/// Finds the copy speed, in bytes per second, of the cluster's last defragmentation that was measured on this host.
pub(crate) fn find_copy_speed(ctx: &CallContext<'_>, view: &ClusterView) -> Option<i64> {
    if let Some(replay) = ctx.replay() {
        return replay.recall(COPY_SPEED).ok().flatten();
    }

    let runs = list_maintenance_runs(ctx.caller_dirs()).into_iter().filter(|run| run.cluster_id == view.cluster_id);
    runs.flat_map(|run| run.steps.into_iter().rev()).find_map(|step| compute_copy_speed(&step.result))
}

fn compute_copy_speed(step_result: &serde_json::Value) -> Option<i64> {
    let copied = step_result.get("db_size_after")?.as_i64()?;
    let stalled_nanos = step_result.get("stalled")?.as_i64()?;

    // Small or quick copies measure the network instead of the disk.
    if stalled_nanos <= 1_000_000 || copied < MIN_MEASURED_SIZE {
        return None;
    }
    Some(copied.saturating_mul(1000) / (stalled_nanos / 1_000_000))
}

/// Smallest database whose defragmentation measures the speed of the disk.
const MIN_MEASURED_SIZE: i64 = 1 << 20;
