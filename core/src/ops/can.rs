//! The operation `can`.

use etcdsh_change::HostClosures;
use etcdsh_change::actions::{MemberDowntime, RestartMember, predict_after};
use etcdsh_change::engine::lock::find_running_change;
use etcdsh_change::engine::shutdowns::{ShutdownTiming, list_shutdowns};
use etcdsh_change::plan::guard::approve_plan;
use etcdsh_change::plan::hosts::{check_hosts_ready, observe_member_hosts, to_refusal};
use etcdsh_change::plan::refusals::add_refusals;
use etcdsh_change::recovery::add_diagnosis;
use etcdsh_change::report::PlannedStep;
use etcdsh_change::simulate::pending_steps::PendingSteps;
use etcdsh_observe::diagnosis::facts::links::BrokenLinks;
use etcdsh_observe::members::compare_statuses;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::to_i64;

use crate::ops::defrag;
use crate::ops::leader::{Args as MoveArgs, LeaderMove};
use crate::ops::member::{self, replace};
use crate::ops::prelude::*;
use crate::ops::rolling_restart::plan_member_steps;

choice! {
    /// Change to check.
    pub enum CheckedChange {
        /// Add a learner with the given peer URL.
        Add = "add",
        /// Remove the member.
        Remove = "remove",
        /// Promote the learner to a voter.
        Promote = "promote",
        /// Transfer leadership to the member.
        MoveLeader = "move_leader",
        /// Restart the member.
        Restart = "restart",
        /// Replace the member.
        Replace = "replace",
        /// Defragment the member.
        Defrag = "defrag",
    }
}

args! {
    pub struct Args(
        /// Change to check: add, remove, promote, move_leader, restart, replace or defrag.
        action: CheckedChange,
        /// Member name, ID in hex, or URL; for add, the peer URL of the new member.
        member: MemberRef,
    ) {}
}

record! {
    /// Result of checking a change.
    pub struct ChangeCheck {
        /// True if the change is safe and would not be refused.
        #[role(Verdict)]
        allowed: bool,
        /// True if etcd itself would accept the change, which does not mean that it is safe.
        server_accepts: bool,
        /// Change that was checked.
        action: CheckedChange,
        /// Affected member.
        member: String,
        /// Quorum size before the change.
        quorum_before: i64,
        /// Quorum size after the change.
        quorum_after: i64,
        /// Number of voter failures that the cluster tolerates after the change; negative if it would have no quorum.
        tolerance_after: i64,
        /// Reasons why the change would be refused. If a member only needs to catch up, the actual change waits for it.
        refusals: Vec<StepRefusal>,
        /// Steps of the change.
        #[role(Detail)]
        plan: Vec<PlannedStep>,
        /// Message of the first refusal; null if the change is allowed.
        #[role(Detail)]
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        reason: Option<String>,
        /// Number of further voter failures that the cluster tolerates while the member is down; null unless the change
        /// takes it down for a while.
        #[role(Detail)]
        min_tolerance: Option<i64>,
    }
}

pub(crate) struct CanOperation;

impl Operation for CanOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "can",
        summary: "Check whether a change is safe, without making it.",
        details: "The command plans the change and runs the same safety checks as the change itself. It also \
                  reports whether etcd would accept the change. Nothing is changed.",
        search: &["preflight", "check", "safe", "guard", "allowed", "restart", "reboot", "remove"],
        examples: &[
            example!("Check whether a member can be restarted now", action = "restart", member = "infra2"),
            example!("Check whether a member can be removed", action = "remove", member = "infra2"),
        ],
        examines_hosts: true,
        shows_prediction: true,
        ..READS
    };
    type Args = Args;
    type Report = ChangeCheck;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<ChangeCheck> {
        let mut view = observe_members(ctx, ObserveDepth::Reads).await?.require_access()?;
        let comparison = compare_statuses(ctx, &view).await;
        view.inputs.comparison = comparison.filter(|found| found.differing.len() * 2 < view.voters().count());
        add_diagnosis(ctx, &mut view).await?;

        if matches!(args.action, CheckedChange::Replace | CheckedChange::Restart) {
            let names = [args.member.0.clone()];
            view.hosting = observe_member_hosts(ctx, &view, HostClosures::default(), &names).await?;
        }

        let mut plan = plan_change(ctx, &mut view, args.action, &args.member).await?;
        if let Some(running) = Box::pin(find_running_change(ctx, &view)).await
            && running.takes_members_down()
        {
            plan.refusals.insert(0, running.to_refusal());
        }
        if args.action == CheckedChange::Restart && !plan.steps.iter().all(|step| step.action.only_starts(&view)) {
            for (shutdown, timing) in list_shutdowns(ctx, &view, Duration::ZERO).await {
                if timing != ShutdownTiming::Distant {
                    plan.refusals.push(shutdown);
                }
            }
        }

        add_refusals(ctx, &view, &mut plan, true).await?;
        // The change itself also checks first what the hosts support.
        if let Err(error) = check_hosts_ready(ctx, &view, &mut plan, &[]).await {
            plan.refusals.push(to_refusal(&error).ok_or(error)?);
        }
        Ok(check_plan(&view, args.action, plan, &BrokenLinks::read(ctx, &view).await?))
    }

    fn build_screen(report: &ChangeCheck, cluster: &str) -> Option<ResultScreen> {
        let change = format!("{} {}", report.action, etcdsh_change::report::step_words::shorten_target(&report.member));
        let answer = if report.allowed {
            let tolerance = match report.min_tolerance {
                Some(..=0) => "tolerates no failure meanwhile".to_owned(),
                Some(count) => format!("tolerates {} meanwhile", format_count(count, "failure")),
                None => format!("then tolerates {}", format_count(report.tolerance_after, "failure")),
            };
            format!("Yes, {change} is safe on {cluster}, which {tolerance}.")
        } else {
            format!("No, {change} would be refused on {cluster}.")
        };

        // The other change may be the cause of these, and their remedies would interfere with it.
        let mut refusals = report.refusals.clone();
        if refusals.iter().any(|refusal| refusal.code == RefusalCode::ChangeUnderWay) {
            refusals.retain(|refusal| !refusal.code.is_temporary());
        }
        Some(ResultScreen::new(answer).with_problems(etcdsh_change::report::summary::list_refusals(&refusals)))
    }
}

fn check_plan(view: &ClusterView, action: CheckedChange, plan: ChangePlan, links: &BrokenLinks) -> ChangeCheck {
    let table = PendingSteps::find(&plan, view).to_table(view);

    let mut server_accepts = true;
    let mut after = view.clone();
    let mut min_tolerance = None;
    for step in &plan.steps {
        if step.action.traits().downtime == MemberDowntime::Temporary
            && let Some(id) = step.action.target_member()
        {
            min_tolerance = Some(count_tolerance(&after.predict_without(id), links));
        }
        server_accepts &= step.action.check_accepted(&after).is_ok();
        after = predict_after(&after, &step.action);
    }

    let label = table.last().map_or_else(String::new, |step| step.target.clone());
    let refusals = approve_plan(plan, view, &[]).err().map(|refused| refused.refusals).unwrap_or_default();
    ChangeCheck {
        allowed: refusals.is_empty(),
        reason: refusals.first().map(|refusal| refusal.message.clone()),
        server_accepts,
        action,
        member: label,
        quorum_before: to_i64(view.quorum_size()),
        quorum_after: to_i64(after.quorum_size()),
        tolerance_after: count_tolerance(&after, links),
        min_tolerance,
        refusals,
        plan: table,
    }
}

fn count_tolerance(view: &ClusterView, links: &BrokenLinks) -> i64 {
    links.limit_tolerance(view, to_i64(view.working_voters()) - to_i64(view.quorum_size()))
}

fn to_replace_args(member: &MemberRef) -> replace::Args {
    replace::Args {
        member: member.clone(),
        name: None,
        peer_urls: vec![],
        snapshot: None,
        allow_plaintext: false,
        host: None,
        retire: false,
    }
}

/// Plans the change with its own code, so that `can` and the change agree.
async fn plan_change(
    ctx: &CallContext<'_>,
    view: &mut ClusterView,
    action: CheckedChange,
    member: &MemberRef,
) -> Result<ChangePlan> {
    match action {
        CheckedChange::Add => {
            let is_free = |name: &String| view.members.iter().all(|known| known.member.name != *name);
            let name = (0..).map(|number| format!("new-{number}")).find(is_free).unwrap_or_default();
            let args = member::MemberAddArgs {
                name,
                peer_urls: vec![member.0.clone()],
                voter: false,
                if_missing: false,
                start: false,
                ssh: None,
                like: None,
                ca_key: None,
            };

            // `can` takes the URL in the argument `member`, so the error names that argument.
            member::MemberAdd::plan(view, member::AddInputs { args, host: None }).map_err(|error| {
                let help = error.help().unwrap_or_default();
                BadArgument::invalid("member", format!("is not a valid peer URL: {error}"), help).into()
            })
        }
        CheckedChange::Remove => {
            let args = member::MemberRemoveArgs { member: member.clone(), if_exists: false, retire: false };
            let inputs = member::MemberRemove::read_inputs(ctx, view, args).await?;
            member::MemberRemove::plan(view, inputs)
        }
        CheckedChange::Promote => member::MemberPromote::plan(
            view,
            member::MemberPromoteArgs { member: member.clone(), if_missing: false, if_exists: false },
        ),
        CheckedChange::Replace => {
            let inputs = replace::MemberReplace::read_inputs(ctx, view, to_replace_args(member)).await?;
            replace::MemberReplace::plan(view, inputs)
        }
        CheckedChange::Defrag => {
            let args = defrag::Args {
                members: Some(vec![member.clone()]),
                rule: None,
                quota: None,
                restart: false,
                allow_empty: false,
            };
            let inputs = defrag::DefragOperation::read_inputs(ctx, view, args).await?;
            defrag::DefragOperation::plan(view, inputs).map_err(|error| error.for_argument("member"))
        }
        CheckedChange::MoveLeader => LeaderMove::plan(view, MoveArgs { member: Some(member.clone()) }),
        CheckedChange::Restart => {
            let target = view.select_member(member)?;
            let restart = ChangeAction::from(RestartMember::new(target.member.id, target.member.name.clone()));
            let mut plan = ChangePlan::new("restart", view);
            plan.steps = plan_member_steps(view, target, restart, "");
            Ok(plan)
        }
    }
}
