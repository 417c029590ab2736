//! The operation `space recover`.

use std::path::PathBuf;

use crate::change::actions::check_space::{is_nearly_full, refuse_unknown_space, suggest_remedy};
use crate::change::actions::{CheckSpace, CompactHistory, DefragmentMember, DisarmAlarm, ProveWrite, SaveSnapshot};
use crate::change::guard::{RefusalCode, StepRefusal};
use crate::change::revision_samples::resolve_time;
use crate::change::view::MemberView;
use crate::id::Revision;
use crate::ops::alarm::disarm::check_quota;
use crate::ops::defrag::{describe_downtime, find_copy_speed};
use crate::ops::prelude::*;
use crate::ops::rolling_restart::{order_members, plan_member_steps};
use crate::ops::space::space_breakdown;
use crate::rpc::AlarmKind;
use crate::units::{ByteSize, UtcTimestamp};
use crate::value::Value;

args! {
    pub struct Args() {
        /// Number of revisions to keep before the newest.
        keep: i64 = "0",
        /// Database quota. Only needed before etcd 3.6, which is the first to report it.
        quota: Option<ByteSize>,
        /// File for the snapshot that is saved first; by default in the state folder, which keeps the newest five per cluster.
        snapshot: Option<PathBuf>,
        /// Revision to compact to, instead of `--keep`.
        revision: Option<i64>,
        /// Time to compact to, instead of `--keep`. It uses the revisions that this machine recorded.
        at: Option<UtcTimestamp>,
    }
}

pub struct SpaceRecover;

impl ClusterChange for SpaceRecover {
    const CARD: OperationCard = OperationCard {
        name: "space recover",
        summary: "Recover a cluster that exceeded its space quota.",
        details: "The command first shows what uses the space and saves a snapshot. It then compacts the key history \
                  and defragments the members one at a time, leader last. When every database is below nine tenths \
                  of its quota, it disarms the NOSPACE alarms. Finally it writes and deletes the key etcdsh/probe to \
                  confirm that the cluster accepts writes. The compaction removes only older revisions; all current \
                  values stay. If the current values alone fill the quota, the command says so: delete keys or raise \
                  the quota.",
        search: &["nospace", "quota", "full", "database space exceeded", "mvcc", "alarm"],
        examples: &[
            example!("Show the steps and what uses the space", dry_run = true),
            example!("Recover, and keep the last 1,000 revisions", keep = 1_000),
        ],
        ..destroys(Capability::Maintain)
    };
    type Args = Args;

    async fn prepare_args(ctx: &CallContext<'_>, view: &mut ClusterView, mut args: Args) -> Result<Args> {
        if let (Some(at), None) = (args.at, args.revision) {
            (args.revision, args.at) = (Some(resolve_time(ctx, view, "at", at)?.revision.0), None);
        }
        view.inputs.copy_speed = find_copy_speed(ctx, view);
        if let Some(breakdown) = space_breakdown::analyze_space(ctx, view).await? {
            (view.inputs.largest_consumer, view.inputs.live) = (Some(breakdown.description), breakdown.current_size);
            view.inputs.remedy = Some(breakdown.remedy);
        }
        Ok(args)
    }

    fn plan(view: &ClusterView, args: Args) -> Result<ChangePlan> {
        let newest = view.newest_revision().unwrap_or(Revision(0)).0;
        let refuse_argument =
            |argument, problem: String, help| Err(BadArgument::invalid(argument, problem, help).into());
        if args.keep < 0 {
            return refuse_argument("keep", "is negative".to_owned(), "use 0 or more");
        }
        check_quota(args.quota)?;
        if args.at.is_some() {
            return refuse_argument("at", "cannot be combined with revision".to_owned(), "pass only one of them");
        }
        match args.revision {
            Some(revision) if revision > newest => {
                let problem = format!("is {revision}, but the newest revision is {newest}");
                return refuse_argument("revision", problem, "use a revision that the cluster has reached");
            }
            Some(revision) if revision < 1 => {
                let problem = format!("is {revision}, but revisions start at 1");
                return refuse_argument("revision", problem, "use the oldest revision to keep");
            }
            _ => {}
        }
        // No member has to compact a revision that it has not reached yet.
        let common = view.common_revision().map_or(newest, |revision| revision.0);
        let revision = args.revision.unwrap_or(common - args.keep).max(1);
        // If the quota is not reported, the size of a database with a NOSPACE alarm stands for it, because that size reached the quota.
        let alarmed = view.alarms.iter().filter(|alarm| alarm.kind == AlarmKind::NoSpace);
        let sizes =
            alarmed.clone().filter_map(|alarm| view.get(alarm.member_id)?.known_status().map(|status| status.db_size));
        let quota = args.quota.map(|quota| quota.0).or_else(|| sizes.min());
        let mut plan = ChangePlan::new(Self::CARD.name, view)
            .with_resume_argument("revision", revision)
            .with_resume_argument("at", Value::Null)
            .with_resume_argument("quota", quota.map_or(Value::Null, Value::Size))
            .with_step(
                SaveSnapshot { path: args.snapshot, except: None },
                "keep a copy of the older revisions before the compaction",
            );
        if revision > 1 {
            let consumer = view
                .inputs
                .largest_consumer
                .clone()
                .unwrap_or_else(|| "the use of the space was not analyzed".to_owned());
            plan = plan.with_step(CompactHistory { revision: Revision(revision), physical: true }, consumer);
        }
        // Members that do not serve cannot be defragmented. The guards then refuse to defragment the others, unless that is allowed.
        for member in order_members(view, None)?.into_iter().filter(|m| !m.member.is_learner && m.is_serving()) {
            let action = DefragmentMember::new(member.member.id).into();
            plan.steps.extend(plan_member_steps(view, member, action, &describe_downtime(view, member)));
        }
        // Without this check, the run would stop only after all the work.
        plan.refusals.extend(refuse_futile_recovery(view, quota));
        let unknown_space = refuse_unknown_space(view, quota);
        let check = |plan: ChangePlan, reason| {
            if unknown_space.is_none() { plan.with_step(CheckSpace { quota }, reason) } else { plan }
        };
        plan = check(plan, "the next write would raise the alarm again if there were too little space");
        let mut raised: Vec<_> = alarmed.map(|alarm| alarm.member_id).collect();
        if !raised.is_empty() {
            // Every write that is refused meanwhile raises an alarm of the member that refused it.
            raised.extend(view.members.iter().filter(|m| m.member.has_started()).map(|m| m.member.id));
            raised.sort();
            raised.dedup();
        }
        for id in raised {
            plan = plan.with_step(DisarmAlarm { id, kind: AlarmKind::NoSpace }, "there is enough free space again");
        }
        plan = plan.with_step(ProveWrite, "confirm that the cluster accepts writes");
        plan = check(plan, "confirm that there is space for more writes");
        plan.refusals.extend(unknown_space);
        Ok(plan)
    }
}

/// Refuses a recovery that cannot succeed: the current values alone fill the quota, or a learner is full, which etcd does not defragment.
fn refuse_futile_recovery(view: &ClusterView, quota: Option<i64>) -> Vec<StepRefusal> {
    let refuse =
        |message, remedy: &str| StepRefusal { code: RefusalCode::SpaceNotFree, message, remedy: remedy.to_owned() };
    let smallest = view.voters().filter_map(|m| m.size_and_quota(quota)).map(|(_, quota)| quota).min();
    let mut refusals = Vec::new();
    if let (Some(live), Some(quota)) = (view.inputs.live, smallest)
        && is_nearly_full(live, quota)
    {
        let message = format!("the current values alone use {} of a quota of {}", ByteSize(live), ByteSize(quota));
        let remedy = view.inputs.remedy.clone().unwrap_or_else(|| suggest_remedy(None));
        refusals.push(refuse(message, &remedy));
    }
    let full = |m: &&MemberView| m.size_and_quota(quota).is_some_and(|(size, quota)| is_nearly_full(size, quota));
    for learner in view.learners().filter(full) {
        let message =
            format!("the learner {} is full, and etcd does not defragment learners", learner.member.display_name());
        refusals.push(refuse(message, "promote it first; or remove it, and add it again after the recovery"));
    }
    refusals
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::exhaustive::{build_view, build_voters};
    use crate::change::guard::approve_plan;
    use crate::id::MemberId;
    use crate::rpc::Alarm;
    use crate::tests::summarize_errors;

    fn planned(alarmed: &[u64]) -> ChangePlan {
        let (plan, view) = plan(alarmed, Some(ByteSize(1 << 31)));
        assert!(approve_plan(plan.clone(), &view, &[]).is_ok());
        plan
    }

    fn plan(alarmed: &[u64], quota: Option<ByteSize>) -> (ChangePlan, ClusterView) {
        let alarm = |id: &u64| Alarm { member_id: MemberId(*id), kind: AlarmKind::NoSpace };
        let view = ClusterView { alarms: alarmed.iter().map(alarm).collect(), ..build_view(build_voters(3)) };
        let plan =
            SpaceRecover::plan(&view, Args { keep: 0, quota, snapshot: None, revision: None, at: None }).unwrap();
        (plan, view)
    }

    #[test]
    fn unknown_quota_is_refused_before_the_first_step() {
        let (plan, view) = plan(&[], None);
        let refused = approve_plan(plan, &view, &[]).map(drop).unwrap_err();
        insta::assert_snapshot!(summarize_errors([refused.into()]), @"
        space_not_free: infra1 infra2 infra3
          help: 2 `--allow space_not_free` `--quota`
        ");
        let checks =
            |plan: &ChangePlan| plan.steps.iter().any(|step| matches!(step.action, ChangeAction::CheckSpace(_)));
        assert!(checks(&planned(&[])) && checks(&planned(&[2])));
    }

    #[test]
    fn alarms_raised_during_the_recovery_are_disarmed() {
        let disarmed = |alarmed: &[u64]| -> Vec<u64> {
            let id = |step: crate::change::PlanStep| match step.action {
                ChangeAction::DisarmAlarm(DisarmAlarm { id, .. }) => Some(id.0),
                _ => None,
            };
            planned(alarmed).steps.into_iter().filter_map(id).collect()
        };
        assert_eq!((disarmed(&[]), disarmed(&[2]), disarmed(&[2, 9])), (vec![], vec![1, 2, 3], vec![1, 2, 3, 9]));
    }

    #[test]
    fn leadership_is_transferred_although_all_members_have_the_alarm() {
        for alarmed in [&[] as &[u64], &[1], &[2, 3], &[1, 2, 3]] {
            let moves =
                planned(alarmed).steps.into_iter().any(|step| matches!(step.action, ChangeAction::MoveLeader(_)));
            assert!(moves, "{alarmed:?}");
        }
    }
}
