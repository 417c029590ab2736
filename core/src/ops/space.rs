//! The operation `space recover`, and the breakdown of what takes the space.

use etcdsh_base::error::CallInterrupted;
use etcdsh_base::units::printable_text;
use etcdsh_change::actions::check_space::{refuse_unknown_space, suggest_deletion, suggest_remedy};
use etcdsh_change::actions::{CheckSpace, CompactHistory, DefragmentMember, DisarmAlarm, ProveWrite};
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::AlarmKind;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, add_quotas, gather_for_setting_remedies};
use etcdsh_observe::diagnosis::finding::is_nearly_full;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::revision_samples::resolve_time;
use etcdsh_observe::snapshot::form::check_snapshot_argument;
use etcdsh_storage::format::prefix::KeyGrouping;

use super::alarm::check_quota;
use super::defrag::{describe_downtime, find_copy_speed};
use super::prelude::*;
use super::rolling_restart::{order_members, plan_member_steps};

args! {
    pub struct Args() {
        /// Number of revisions to keep before the newest.
        keep: i64 = "0",
        /// Database quota. Only needed before etcd 3.6, and only if the members' metrics cannot be read.
        quota: Option<ByteSize>,
        /// File for the snapshot that is saved first; by default in the state directory, which keeps the five newest
        /// snapshots per cluster.
        snapshot: Option<PathBuf>,
        /// Let the file of `--snapshot` be unencrypted, although the profile has `encrypt_to`.
        allow_plaintext: bool,
        /// Revision to compact to, instead of `--keep`.
        revision: Option<i64>,
        /// Point in time to compact to, instead of `--keep`. The revision is looked up in the revisions recorded on
        /// this host.
        at: Option<UtcTimestamp>,
    }
}

pub(crate) struct SpaceInputs {
    pub(crate) args: Args,
    /// The speed of the last defragmentation measured on this host, in bytes a second.
    pub(crate) copy_speed: Option<i64>,
    /// The largest consumer of space, for messages.
    pub(crate) largest_consumer: Option<String>,
}

pub(crate) struct SpaceRecover;

impl ClusterChange for SpaceRecover {
    const SPEC: OperationSpec = OperationSpec {
        name: "space recover",
        summary: "Free space in a full database that refuses writes.",
        details: "Run this command if the cluster has exceeded its space quota, and clients get `database space \
                  exceeded`.\n\n\
                  The command first shows what is using the space and saves a snapshot. It then compacts the key \
                  history and defragments the members one at a time, leader last. When every database is below 90% of \
                  its quota, it disarms the NOSPACE alarms. Finally, it writes and deletes the key etcdsh/probe to \
                  confirm that the cluster accepts writes.\n\n\
                  The compaction removes only older revisions; all current values are kept. If the current values \
                  alone fill the quota, the command says so, and you must delete keys or raise the quota.",
        search: &["nospace", "quota", "full", "mvcc", "alarm", "exceeded", "disk", "readonly"],
        examples: &[
            example!("Show the steps and what uses the space", dry_run = true),
            example!("Recover, and keep the last 1,000 revisions", keep = 1_000),
        ],
        ..destroys(Capability::Maintain)
    };
    type Args = Args;
    type Inputs = SpaceInputs;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, mut args: Args) -> Result<SpaceInputs> {
        check_snapshot_argument(ctx, args.snapshot.as_deref(), args.allow_plaintext)?;

        if let (Some(at), None) = (args.at, args.revision) {
            args.revision = Some(resolve_time(ctx, view, "at", at)?.revision.0);
            args.at = None;
        }

        let lacks_quota = view.voters().filter_map(MemberView::known_status).any(|status| status.db_quota.is_none());
        if args.quota.is_none() && lacks_quota {
            args.quota = list_sizes_and_quotas(ctx, view).await.into_iter().map(|(_, quota)| quota).min().map(ByteSize);
            if args.quota.is_none() && view.alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace) {
                let message = "the quota is unknown, so the size of the full database is assumed; if it differs, run \
                               `space recover --quota SIZE`";
                ctx.warn(message.to_owned());
            }
        }

        let mut largest_consumer = None;
        if let Some(breakdown) = analyze_space(ctx, view).await? {
            largest_consumer = Some(breakdown.description);
            view.inputs.live = breakdown.current_size;

            let facts = Box::pin(gather_for_setting_remedies(ctx, view)).await;
            view.inputs.remedy = Some(suggest_remedy(Some(breakdown.remedy), &facts));
        }
        Ok(SpaceInputs { args, copy_speed: find_copy_speed(ctx, view), largest_consumer })
    }

    fn plan(view: &ClusterView, SpaceInputs { args, copy_speed, largest_consumer }: SpaceInputs) -> Result<ChangePlan> {
        let newest = view.newest_revision().unwrap_or(Revision(0)).0;
        check_arguments(&args, newest)?;

        // Count back from the revision that all voters have, because a member cannot compact a future revision.
        let common = view.common_revision().map_or(newest, |revision| revision.0);
        let revision = args.revision.unwrap_or(common - args.keep).max(1);

        // If the quota is not reported, the size of a database with a NOSPACE alarm stands for it, because that size
        // reached the quota.
        let alarmed = view.alarms.iter().filter(|alarm| alarm.kind == AlarmKind::NoSpace);
        let sizes =
            alarmed.clone().filter_map(|alarm| view.get(alarm.member_id)?.known_status().map(|status| status.db_size));
        let quota = args.quota.map(|quota| quota.0).or_else(|| sizes.min());

        let mut plan = ChangePlan::new(Self::SPEC.name, view)
            .with_resume_argument("revision", revision)
            .with_resume_argument("at", Value::Null)
            .with_resume_argument("quota", quota.map_or(Value::Null, Value::Size))
            .with_step(
                SaveSnapshot { path: args.snapshot, except: None },
                "keep a copy of the older revisions before the compaction",
            );
        if revision > 1 {
            let consumer = largest_consumer.unwrap_or_else(|| "the space usage was not analyzed".to_owned());
            plan = plan.with_step(CompactHistory { revision: Revision(revision), physical: true }, consumer);
        }

        // Unavailable members cannot be defragmented. The guards then refuse to defragment the others, unless that is
        // allowed.
        let ordered = order_members(view, None)?;
        for member in ordered.into_iter().filter(|member| !member.member.is_learner && member.is_serving()) {
            let action = DefragmentMember::new(member.member.id).into();
            plan.steps.extend(plan_member_steps(view, member, action, &describe_downtime(member, copy_speed)));
        }

        // Without this check, the run would stop only after all the work.
        plan.refusals.extend(refuse_futile_recovery(view, quota));
        let unknown_space = refuse_unknown_space(view, quota);
        if unknown_space.is_none() {
            let reason = "check that enough space is free, so that the next write does not raise the alarm again";
            plan = plan.with_step(CheckSpace { quota }, reason);
        }

        let mut raised: Vec<_> = alarmed.map(|alarm| alarm.member_id).collect();
        if !raised.is_empty() {
            // Every write that is refused meanwhile raises an alarm of the member that refused it.
            let started = view.members.iter().filter(|member| member.member.has_started());
            raised.extend(started.map(|member| member.member.id));
            raised.sort();
            raised.dedup();
        }
        for id in raised {
            plan = plan.with_step(DisarmAlarm { id, kind: AlarmKind::NoSpace }, "there is enough free space again");
        }

        plan = plan.with_step(ProveWrite, "confirm that the cluster accepts writes");
        match unknown_space {
            Some(refusal) => plan.refusals.push(refusal),
            None => plan = plan.with_step(CheckSpace { quota }, "confirm that there is space for more writes"),
        }
        Ok(plan)
    }
}

fn check_arguments(args: &Args, newest: i64) -> Result<(), BadArgument> {
    if args.keep < 0 {
        return Err(BadArgument::invalid("keep", "is negative", "use 0 or more"));
    }
    check_quota(args.quota)?;
    if args.at.is_some() {
        let help = "pass only one of `--at` and `--revision`";
        return Err(BadArgument::invalid("at", "cannot be combined with revision", help));
    }

    let Some(revision) = args.revision else { return Ok(()) };
    if revision > newest {
        let problem = format!("is {revision}, but the newest revision is {newest}");
        return Err(BadArgument::invalid("revision", problem, "use a revision that the cluster has reached"));
    }
    if revision < 1 {
        let problem = format!("is {revision}, but revisions start at 1");
        return Err(BadArgument::invalid("revision", problem, "pass the oldest revision to keep"));
    }
    Ok(())
}

/// Returns the database size and the quota of each member that reports one, in its status or in its metrics.
pub(super) async fn list_sizes_and_quotas(ctx: &CallContext<'_>, view: &ClusterView) -> Vec<(i64, i64)> {
    let mut facts = ClusterFacts::from_view(view);
    add_quotas(ctx, &mut facts).await;
    facts.each_member().filter_map(|(member, known)| facts.size_and_quota(member, known)).collect()
}

/// Refuses a recovery that cannot succeed: the current values alone fill the quota, or a learner is full, which etcd
/// does not defragment.
fn refuse_futile_recovery(view: &ClusterView, quota: Option<i64>) -> Vec<StepRefusal> {
    let refuse =
        |message, remedy: &str| StepRefusal { code: RefusalCode::SpaceNotFree, message, remedy: remedy.to_owned() };

    let smallest = view.voters().filter_map(|member| member.size_and_quota(quota)).map(|(_, quota)| quota).min();
    let mut refusals = Vec::new();
    if let (Some(live), Some(quota)) = (view.inputs.live, smallest)
        && is_nearly_full(live, quota)
    {
        let message = format!("the current values alone use {} of a quota of {}", ByteSize(live), ByteSize(quota));
        let remedy = view.inputs.remedy.clone().unwrap_or_else(|| suggest_remedy(None, &ClusterFacts::from_view(view)));
        refusals.push(refuse(message, &remedy));
    }

    let is_full =
        |member: &&MemberView| member.size_and_quota(quota).is_some_and(|(size, quota)| is_nearly_full(size, quota));
    for learner in view.learners().filter(is_full) {
        let message = format!(
            "the database of learner {} is full, and etcd does not defragment learners",
            learner.member.display_name()
        );
        refusals.push(refuse(message, "promote the learner first, or remove it and add it again after the recovery"));
    }
    refusals
}

/// Target size of a page of keys and values. The server builds each page in memory.
const PAGE_BYTES: usize = 4 << 20;
/// Number of keys in the first page, because their size is not known yet.
const FIRST_LIMIT: i64 = 4;
/// Minimum size of a row without its key and value: page element (16), revision (17), and tags, lengths and numbers of
/// the record (15; bbolt `internal/common/page.go`, etcd `server/storage/mvcc/revision.go`, `api/mvccpb/kv.proto`).
const ROW_OVERHEAD: usize = 48;
/// Limit for the size of all reads, to spare a cluster that is in trouble.
const MAX_READ_BYTES: usize = 256 << 20;
/// Time limit for all reads.
const MAX_READ_TIME: DefaultLimit = DefaultLimit::from_secs(20);

/// Breakdown of the space in the largest database.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct SpaceBreakdown {
    /// Description for the user.
    pub(crate) description: String,
    /// Minimum size of the current values in a database, if all keys were read.
    pub(crate) current_size: Option<i64>,
    /// What to delete if the current values alone fill the quota.
    pub(crate) remedy: String,
}

/// Size of the keys that were read.
#[derive(Default)]
struct SpaceScan {
    /// The bytes of the current keys and values.
    live: usize,
    keys: u64,
    /// Those bytes by prefix.
    prefixes: BTreeMap<String, usize>,
    /// True if all keys were read.
    whole: bool,
    /// The error that ended the scan early.
    failed: Option<String>,
}

/// The name under which a recording stores the result of `analyze_space`.
pub(crate) const SPACE_BREAKDOWN: &str = "breakdown of the space";

/// Analyzes the space of the largest database, from the status of its member and a limited read of the current keys.
/// Read errors do not stop the recovery.
///
/// # Errors
/// Ctrl-C was pressed.
pub(crate) async fn analyze_space(ctx: &CallContext<'_>, view: &ClusterView) -> Result<Option<SpaceBreakdown>> {
    if let Some(replay) = ctx.replay() {
        return replay.recall(SPACE_BREAKDOWN);
    }
    if !etcdsh_observe::hash::may_scan_keys(ctx.require_cluster()?, view).await {
        return Ok(None);
    }

    let serving = view.members.iter().filter(|member| member.is_serving() && !member.member.is_learner);
    let Some(member) = serving.max_by_key(|member| member.known_status().map(|status| status.db_size)) else {
        return Ok(None);
    };
    let (Some(status), Some(endpoint)) = (member.known_status(), &member.endpoint) else { return Ok(None) };

    let scan = scan_keys(ctx, &*ctx.require_cluster()?.node(endpoint)?).await?;
    Ok(Some(describe_space(scan, status.db_size, status.db_in_use, &member.member.display_name())))
}

fn describe_space(scan: SpaceScan, size: i64, used: i64, label: &str) -> SpaceBreakdown {
    let free = ByteSize((size - used).max(0));
    let largest = scan.prefixes.iter().max_by_key(|(_, size)| **size).filter(|(prefix, _)| !prefix.is_empty());
    let remedy = suggest_deletion(largest.map(|(prefix, size)| (prefix.as_str(), to_bytes(*size))));
    let mostly = largest.map(|(prefix, size)| format!(", mostly under the prefix {prefix:?} ({})", to_bytes(*size)));

    let overhead = ROW_OVERHEAD.saturating_mul(usize::try_from(scan.keys).unwrap_or(usize::MAX));
    let stored = scan.live.saturating_add(overhead);
    let current_size = if scan.whole { Some(i64::try_from(stored).unwrap_or(i64::MAX)) } else { None };

    let part = if scan.whole { "The" } else { "The first" };
    let rest = if scan.whole {
        "Older revisions use the rest".to_owned()
    } else if let Some(error) = &scan.failed {
        format!("The other keys could not be read: {error}")
    } else {
        "The other keys were not read".to_owned()
    };

    let description = format!(
        "the database of {label} is {}, of which {free} are free. {part} keys ({}) use at least {}, including {} of \
         data{}. {rest}",
        ByteSize(size),
        scan.keys,
        to_bytes(stored),
        to_bytes(scan.live),
        mostly.unwrap_or_default(),
    );
    SpaceBreakdown { description, current_size, remedy }
}

async fn scan_keys(ctx: &CallContext<'_>, node: &Node) -> Result<SpaceScan> {
    let mut scan = SpaceScan::default();
    let mut from = vec![0];
    let mut limit = FIRST_LIMIT;
    let end = Instant::now() + ctx.limits().at_least(MAX_READ_TIME);

    while scan.live < MAX_READ_BYTES && Instant::now() < end {
        let query = RangeQuery {
            key: from.clone(),
            end: vec![0],
            revision: 0,
            limit,
            keys_only: false,
            count_only: false,
            // A serializable read loads only this member, and the result need not be exact.
            consistency: ReadConsistency::Serializable,
        };
        let page = match ctx.run_cancellable(node.read_range(&query, ctx.require_cluster()?.call_deadline())).await {
            Ok(page) => page,
            Err(error) if error.code() == CallInterrupted::CODE => return Err(error),
            Err(error) => {
                scan.failed = Some(error.to_single_line());
                break;
            }
        };

        let mut page_size = 0;
        for item in &page.items {
            let size = item.key.len() + item.value.len();
            page_size += size;
            *scan.prefixes.entry(prefix_of_key(item)).or_default() += size;
        }
        scan.live += page_size;
        scan.keys += u64::try_from(page.items.len()).unwrap_or_default();

        if page.more
            && let Some(last) = page.items.last()
        {
            from = [last.key.as_slice(), &[0]].concat();
            limit = next_limit(limit, page_size);
        } else {
            scan.whole = true;
            break;
        }
    }
    Ok(scan)
}

/// Returns the number of keys for the next page. It fills the page if the keys keep their size. It grows at most
/// fourfold, because they may be larger.
fn next_limit(limit: i64, page_size: usize) -> i64 {
    let fitting = limit.saturating_mul(i64::try_from(PAGE_BYTES).unwrap_or(i64::MAX))
        / i64::try_from(page_size.max(1)).unwrap_or(i64::MAX);
    fitting.clamp(1, limit.saturating_mul(4)).min(1_000)
}

fn to_bytes(size: usize) -> ByteSize {
    ByteSize::new(u64::try_from(size).unwrap_or(u64::MAX))
}

/// Returns the prefix of a key: its first two parts between slashes, or else the part before the last slash.
fn prefix_of_key(item: &KeyValue) -> String {
    printable_text(KeyGrouping::default().prefix_of(&item.key)).unwrap_or("(binary)").to_owned()
}

#[cfg(test)]
mod tests {
    use etcdsh_base::id::MemberId;
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_change::plan::guard::approve_plan;
    use etcdsh_client::rpc::Alarm;
    use etcdsh_observe::fixtures::{build_view, build_voters};

    use super::*;
    use super::{SpaceScan, describe_space, next_limit};

    fn planned(alarmed: &[u64]) -> ChangePlan {
        let (plan, view) = plan(alarmed, Some(ByteSize(1 << 31)));
        assert!(approve_plan(plan.clone(), &view, &[]).is_ok());
        plan
    }

    fn plan(alarmed: &[u64], quota: Option<ByteSize>) -> (ChangePlan, ClusterView) {
        let alarm = |id: &u64| Alarm { member_id: MemberId(*id), kind: AlarmKind::NoSpace };
        let view = ClusterView { alarms: alarmed.iter().map(alarm).collect(), ..build_view(build_voters(3)) };
        let plan = SpaceRecover::plan(
            &view,
            Args { keep: 0, quota, snapshot: None, allow_plaintext: false, revision: None, at: None }.into(),
        )
        .unwrap();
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
            let id = |step: etcdsh_change::PlanStep| match step.action {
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

    #[test]
    fn row_overhead_counts_as_used_space() {
        let read = |whole| SpaceScan { live: 4_700_000, keys: 290_306, whole, ..SpaceScan::default() };
        let all = describe_space(read(true), 20_000_000, 19_500_000, "infra1");
        let part = describe_space(read(false), 20_000_000, 19_500_000, "infra1");
        assert_eq!((all.current_size, part.current_size), (Some(4_700_000 + 48 * 290_306), None));
        assert_ne!(all.description, part.description);
        for text in [all.description, part.description] {
            assert!(
                ["20.0 MB", "500.0 kB", "290306", "4.7 MB", "18.6 MB"].iter().all(|part| text.contains(part)),
                "{text}"
            );
        }
    }

    #[test]
    fn pages_grow_while_keys_are_small_and_shrink_at_once() {
        assert_eq!((next_limit(4, 100), next_limit(600, 6_000)), (16, 1_000));
        assert_eq!((next_limit(4, 6 << 20), next_limit(1_000, 1_000 << 20)), (2, 4));
        assert_eq!((next_limit(1, 64 << 20), next_limit(1_000, 0)), (1, 1_000));
    }
}
