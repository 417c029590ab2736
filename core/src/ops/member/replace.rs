//! The operation `member replace`, for members that are broken or move to another host. The steps are derived only from
//! the membership list and the data on the member's host. The same procedure therefore starts a replacement, resumes it
//! after a crash, and finishes it from another host.

use etcdsh_base::codes;
use etcdsh_base::endpoint::parse_peer_urls;
use etcdsh_base::member::check_member_name;
use etcdsh_base::units::ClosureId;
use etcdsh_base::wait::{MAX_PAUSE, sleep_cancellable};
use etcdsh_change::actions::disarm_alarm::plan_disarming;
use etcdsh_change::actions::{
    AddMember, ArchiveData, AwaitHealthy, CompareHashes, MemberSelector, MoveLeader, PromoteMember, RecordPeerUrls,
    RemoveMember, StartMember, StopMember, WriteJoinWal,
};
use etcdsh_change::plan::hosts::{NoHostDriver, observe_member_hosts};
use etcdsh_change::recovery::{refuse_last_copy, refuse_uncompared};
use etcdsh_change::{ChangeOptions, HostClosures, HostRequirements, PlanStep};
use etcdsh_client::profile::Profile;
use etcdsh_client::rpc::AlarmKind;
use etcdsh_host::platform::HostChange;
use etcdsh_host::{DataOwner, HostProcessState, MemberDriver};
use etcdsh_observe::HostAccess;
use etcdsh_observe::hash::{MemberHasher, NeededMember, compare_for_plan, hide_members, list_required_voters};
use etcdsh_observe::hosts::{find_join_urls, find_successor_urls};
use etcdsh_observe::refusal::{CORRUPT_ADVICE, RefusalCode, StepRefusal};
use etcdsh_observe::snapshot::form::check_snapshot_argument;
use etcdsh_observe::view::{MemberVerdict, same_urls};

use super::retire::{compare_retiring, find_retiring, observe_retiring, plan_retirement};
use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Member name, ID in hex, or URL.
        member: MemberRef,
    ) {
        /// Name of the new member; by default that of the old one.
        name: Option<String>,
        /// Peer URLs of the new member; by default those of the old one, unless the host's settings listen elsewhere.
        peer_urls: Vec<String>,
        /// File for the snapshot that is saved first; by default in the state directory, which keeps the five newest
        /// snapshots per cluster.
        snapshot: Option<PathBuf>,
        /// Let the file of `--snapshot` be unencrypted, although the profile has `encrypt_to`.
        allow_plaintext: bool,
        /// Closure that stops and starts members and archives their data directories, instead of the profile's `hosts`.
        host: Option<ClosureId>,
        /// After a move, archive the old member's data, disable its unit, enable the new one, and update the profile.
        retire: bool,
    }
}

pub(crate) struct ReplaceInputs {
    pub(crate) args: Args,
    /// Set if the data that the plan archives have writes that the quorum lacks.
    pub(crate) last_copy: Option<StepRefusal>,
    /// The cause, if the members' data could not be compared.
    pub(crate) comparison_failure: Option<String>,
}

pub(crate) struct MemberReplace;

impl ClusterChange for MemberReplace {
    const SPEC: OperationSpec = OperationSpec {
        name: "member replace",
        summary: "Replace a failed member, or move it to another host.",
        details: "The command saves a snapshot, removes the old member and adds the new one. The new member starts \
                  with an empty data directory, joins as a learner, and is promoted when it has caught up. Alarms of \
                  removed members are disarmed, and the data of all members is compared. The old data directory is \
                  archived; no data is ever deleted.\n\n\
                  A member that is down is removed before the new one joins. A running member that moves to a \
                  different name and address is removed only after the new one has become a voter.\n\n\
                  Members are stopped and started as configured under `hosts` in the profile; a sandbox needs no such \
                  setting. Otherwise, pass a closure with `--host`. The closure receives a record {task, name, \
                  member_id, start}, where task is stop, set_data_aside or start, and start contains the settings of \
                  the new member as environment variables.\n\n\
                  After an interruption, run `member replace` again or use `change resume`. Completed steps are \
                  detected and skipped.",
        search: &[
            "recover", "repair", "broken", "rejoin", "wipe", "heal", "swap", "node", "died", "dead", "lost", "migrate",
            "disk", "empty",
        ],
        input: Some(PipedInput::Members),
        examples: &[
            example!("Show what replacing a member would do", member = "infra2", dry_run = true),
            example!("Replace a broken member", member = "infra2"),
            example!(
                "Move a member to another host",
                member = "infra2",
                name = "infra4",
                peer_urls = &["https://10.0.0.4:2380"],
                retire = true
            ),
            example!("Replace a member using your own script", member = "infra2", host = HOST_CLOSURE),
        ],
        ..destroys(Capability::Membership)
    };
    type Args = Args;
    type Inputs = ReplaceInputs;

    fn host_requirements(args: &Args) -> Option<HostRequirements> {
        let closures = HostClosures { host: args.host, ..HostClosures::default() };
        let names = args.name.iter().chain([&args.member.0]).cloned().collect();
        Some(HostRequirements { closures, extra_members: names })
    }

    async fn prepare_call(ctx: &CallContext<'_>, args: &Args, _: &ChangeOptions) -> Result<Option<Profile>> {
        if args.retire {
            ctx.check_host_change(HostChange::Move(&args.member))?;
        }
        Ok(None)
    }

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, mut args: Args) -> Result<ReplaceInputs> {
        check_snapshot_argument(ctx, args.snapshot.as_deref(), args.allow_plaintext)?;

        if args.name.is_none()
            && args.host.is_none()
            && let Some(name) = find_host_of_unstarted(ctx, view, &args.member).await?
        {
            view.hosting =
                observe_member_hosts(ctx, view, HostClosures::default(), std::slice::from_ref(&name)).await?;
            args.name = Some(name);
        }
        wait_for_member_ids(ctx, view, &Self::host_requirements(&args).unwrap_or_default().extra_members).await?;
        if args.peer_urls.is_empty() {
            args.peer_urls = choose_urls_for_broken(ctx, view, &args).await.unwrap_or_default();
        }

        let hasher = MemberHasher::new(NeededMember::UseSnapshot);
        let comparison_failure = compare_data(ctx, view, &args, &hasher).await?;

        let mut last_copy = None;
        if ctx.replay().is_none()
            && args.host.is_none()
            && let Some(old) = find_host_with_old_data(view, &args)
        {
            last_copy = refuse_last_copy(ctx, view, &old, hasher).await?;
        }

        if args.retire {
            observe_retiring(ctx, view, &args.member).await?;
            if last_copy.is_none() && view.select_member(&args.member).is_err() {
                last_copy = compare_retiring(ctx, view, &args.member).await?;
            }
        }
        Ok(ReplaceInputs { args, last_copy, comparison_failure })
    }

    fn plan(
        view: &ClusterView,
        ReplaceInputs { args, last_copy, comparison_failure }: ReplaceInputs,
    ) -> Result<ChangePlan> {
        let args = Args { name: args.name.map(check_member_name).transpose()?, ..args };
        let case = MemberReplacement::from_view(view, &args)?;
        let mut plan = case.build_plan(view, args.snapshot.clone(), last_copy.clone(), comparison_failure)?;
        if args.retire {
            case.check_move(view, &args)?;
            plan = plan_retirement(plan, view, &args.member, Some(case.name.clone()), last_copy)?;
        }

        let urls = case.peer_urls.iter().cloned().map(Value::Text).collect();
        let member = match case.old {
            Some(old) => old.member.id.to_string(),
            None => args.member.0.clone(),
        };
        Ok(plan
            .with_resume_argument("member", member)
            .with_resume_argument("name", case.name)
            .with_resume_argument("peer_urls", Value::List(urls)))
    }
}

/// Compares the members by their hashes: one can respond to all requests and still have different data. The result
/// replaces the comparison of their statuses if the plan depends on hashes, or if they show a problem. Returns the
/// cause if the comparison has failed.
async fn compare_data(
    ctx: &CallContext<'_>,
    view: &mut ClusterView,
    args: &Args,
    hasher: &MemberHasher,
) -> Result<Option<String>> {
    let by_status = view.inputs.comparison.take();
    let case = MemberReplacement::from_view(view, args).ok();
    let leaving = case.as_ref().and_then(|case| case.old).map(|old| old.member.id);
    let needs_hashes = has_corrupt_alarm(view) || case.is_some_and(|case| case.refuse_healthy_member(view).is_some());
    let can_compare = ctx.replay().is_none() && list_required_voters(view).len() > 1;

    view.inputs.comparison = by_status;
    if !needs_hashes && !can_compare {
        return Ok(None);
    }

    let compared = hide_members(view, |member| needs_hashes || member.is_serving());
    let by_hash = compare_for_plan(ctx, &compared, leaving, hasher).await?;
    let failure = by_hash.failure.clone();

    let refutes_nothing = by_hash.failure.is_some() && view.inputs.comparison.is_some();
    if by_hash.is_undecided || !by_hash.differing.is_empty() || needs_hashes && !refutes_nothing {
        view.inputs.comparison = Some(by_hash);
    }
    Ok(failure)
}

/// Returns the name of the host whose data the replacement gives up.
fn find_host_with_old_data(view: &ClusterView, args: &Args) -> Option<String> {
    let case = MemberReplacement::from_view(view, args).ok()?;
    if let Some(old) = case.old {
        return Some(old.member.name.clone());
    }

    // A new member that an earlier run has started keeps its data, and may still be writing them.
    if case.has_foreign_data(view) { Some(case.name) } else { None }
}

fn has_corrupt_alarm(view: &ClusterView) -> bool {
    view.alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt)
}

/// Time for a started process to write its member ID to its data directory.
const MEMBER_ID_WAIT: Duration = Duration::from_secs(3);

/// Observes some hosts again while a process that has just started there has not written its member ID.
pub(super) async fn wait_for_member_ids(ctx: &CallContext<'_>, view: &mut ClusterView, names: &[String]) -> Result<()> {
    let start = Instant::now();
    while lacks_member_id(view, names) && start.elapsed() < MEMBER_ID_WAIT {
        sleep_cancellable(ctx, MAX_PAUSE).await?;
        view.hosting = observe_member_hosts(ctx, view, HostClosures::default(), names).await?;
    }
    Ok(())
}

fn lacks_member_id(view: &ClusterView, names: &[String]) -> bool {
    let mut hosts = names.iter().filter_map(|name| view.hosting.find_host(name)).map(|host| &host.view);
    hosts.any(|host| host.process == HostProcessState::Running && !matches!(host.data, DataOwner::Member { .. }))
}

/// The old and the new member of a replacement.
struct MemberReplacement<'v> {
    /// Old member; none if it was already removed.
    old: Option<&'v MemberView>,
    /// New member, if it is already in the membership list.
    new: Option<&'v MemberView>,
    name: String,
    peer_urls: Vec<String>,
    /// The given member, if nothing else shows that a member was removed.
    unknown: Option<String>,
}

/// Checks that no other member uses the new member's peer URLs. An earlier run may have added or started the new member
/// already.
fn check_peer_urls_unused(at_urls: Option<&MemberView>, name: &str) -> Result<(), BadArgument> {
    if let Some(other) = at_urls
        && other.member.has_started()
        && other.member.name != name
    {
        let problem = format!("conflicts with the peer URLs of {}", other.member.display_name_with_id());
        return Err(BadArgument::invalid("peer_urls", problem, "use peer URLs that no other member has"));
    }
    Ok(())
}

impl<'v> MemberReplacement<'v> {
    fn from_view(view: &'v ClusterView, args: &Args) -> Result<Self> {
        let given_urls = if args.peer_urls.is_empty() { Vec::new() } else { parse_peer_urls(&args.peer_urls)? };
        match view.select_member(&args.member) {
            Ok(target) => Self::for_listed(view, args, given_urls, target),
            Err(missing) if missing.code() == codes::MEMBER_NOT_FOUND => {
                Self::for_removed(view, args, given_urls, missing)
            }
            Err(several) => Err(several),
        }
    }

    /// The member was already removed. The remaining steps follow from the arguments or from its host.
    fn for_removed(view: &'v ClusterView, args: &Args, given_urls: Vec<String>, missing: Error) -> Result<Self> {
        let selector = args.member.0.trim();
        let name = args.name.clone().unwrap_or_else(|| selector.to_owned());
        let peer_urls = if !given_urls.is_empty() {
            given_urls
        } else if let Some(host) = view.hosting.find_host(&name)
            && let Some(urls) = &host.peer_urls
        {
            urls.clone()
        } else {
            let advice = "if an interrupted replacement already removed the member, pass `--name` and `--peer-urls`";
            return Err(missing.with_help(advice));
        };

        let at_urls = view.find_by_peer_urls(&peer_urls);
        check_peer_urls_unused(at_urls, &name)?;

        // A member that joined and lost its data since is replaced as well.
        let is_lost = at_urls.is_some_and(|listed| {
            listed.member.has_started() && !listed.is_serving() && !has_own_data(view, listed, &name)
        });
        let old = if is_lost { at_urls } else { None };
        let new = if is_lost { None } else { at_urls };

        let removed_here = selector.parse::<MemberId>().is_ok_and(|id| view.inputs.removed.contains(&id));
        let unknown = if removed_here || at_urls.is_some() { None } else { Some(selector.to_owned()) };
        Ok(MemberReplacement { old, new, name, peer_urls, unknown })
    }

    fn for_listed(view: &'v ClusterView, args: &Args, given_urls: Vec<String>, target: &'v MemberView) -> Result<Self> {
        let peer_urls = if given_urls.is_empty() { target.member.peer_urls.clone() } else { given_urls };
        let name = args.name.clone().or_else(|| find_member_name(view, target, &args.member));
        let Some(name) = name else {
            let problem = format!("is required, because {} has never started and has no name", target.member.id);
            return Err(BadArgument::invalid("name", problem, "pass the name of the new member with `--name`").into());
        };

        let by_id = args.member.0.trim().parse::<MemberId>().is_ok_and(|id| id == target.member.id);
        let at_urls = view.find_by_peer_urls(&peer_urls);
        // An unstarted member, or a learner that serves requests, was added as the replacement.
        let is_new_learner = !by_id && target.member.is_learner && target.is_serving();
        let is_replacement = !target.member.has_started() || is_new_learner;
        let (old, new) = match at_urls {
            Some(at_urls) if at_urls.member.id == target.member.id && is_replacement => (None, Some(at_urls)),
            Some(at_urls) if at_urls.member.id == target.member.id => (Some(target), None),
            other => {
                check_peer_urls_unused(other, &name)?;
                (Some(target), other)
            }
        };
        Ok(MemberReplacement { old, new, name, peer_urls, unknown: None })
    }

    fn build_plan(
        &self,
        view: &ClusterView,
        snapshot: Option<PathBuf>,
        last_copy: Option<StepRefusal>,
        comparison_failure: Option<String>,
    ) -> Result<ChangePlan> {
        if !view.hosting.can_control(&self.name) {
            return Err(NoHostDriver { member: self.name.clone() }.into());
        }

        // The snapshot comes from the old member only if no other voter serves requests.
        let has_other_voter =
            |id: &MemberId| view.voters().any(|member| member.member.id != *id && member.is_serving());
        let except = self.old.or(self.new).map(|member| member.member.id).filter(has_other_voter);
        let mut plan = ChangePlan::new(MemberReplace::SPEC.name, view)
            .with_step(SaveSnapshot { path: snapshot, except }, "keep a copy of the data before anything is removed");

        plan.refusals.extend(
            self.refuse_healthy_member(view)
                .or_else(|| self.refuse_unknown_member(view))
                .or_else(|| self.refuse_learner(view)),
        );
        plan.refusals.extend(self.refuse_unknown_process(view));
        plan.refusals.extend(self.refuse_undecided_data(view));
        plan.refusals.extend(last_copy);

        // Once the new member has its data, and the old one is gone, nothing is left to protect.
        let is_copied = self.old.is_none() && self.new.is_some_and(MemberView::is_serving);
        if !is_copied && let Some(cause) = &comparison_failure {
            plan.refusals.push(refuse_uncompared(cause, "add `--allow check_failed`"));
        }

        // The new member copies the leader's data, so that data must be correct.
        plan.steps.extend(self.plan_transfer(view, |leader| view.is_unfit_to_lead(leader)));
        let mut leave = self.plan_removal(view);
        let join = self.plan_addition(view);
        leave.extend(plan_disarming(view, self.old.map(|old| old.member.id)));
        if self.adds_before_removing() {
            plan.steps.extend(join);
            plan.steps.extend(leave);
        } else {
            plan.steps.extend(leave);
            plan.steps.extend(join);
        }
        plan.steps.extend(RecordPeerUrls::plan_if_outdated(view, &self.name, &self.peer_urls));

        Ok(plan
            .with_step(CompareHashes { all: false }, "check that all members hold the same data")
            .with_step(AwaitHealthy { who: self.new_member() }, "confirm that the new member is healthy"))
    }

    /// Checks that there is an old host to retire. The profile has one host for each name.
    fn check_move(&self, view: &ClusterView, args: &Args) -> Result<(), BadArgument> {
        if args.host.is_some() {
            return Err(BadArgument::invalid(
                "retire",
                "cannot be combined with `--host`",
                "put both hosts into the profile",
            ));
        }

        let keeps_name = find_retiring(view, &args.member).is_some_and(|old| old.name == self.name);
        let keeps_urls =
            view.select_member(&args.member).is_ok_and(|old| same_urls(&old.member.peer_urls, &self.peer_urls));
        if keeps_name || keeps_urls {
            let help = "pass another `--name` and other `--peer-urls`, or omit it";
            return Err(BadArgument::invalid("retire", "is only for a member that moves to another host", help));
        }
        Ok(())
    }

    /// Returns the new member by name and peer URLs, because it may have no ID yet.
    fn new_member(&self) -> MemberSelector {
        MemberSelector::At { name: self.name.clone(), peer_urls: self.peer_urls.clone() }
    }

    /// Returns true if the new member joins before the old one is removed. That requires another name and other peer
    /// URLs: etcd accepts each peer URL once, and a start configuration merges the URLs of members with the same name.
    fn adds_before_removing(&self) -> bool {
        let Some(old) = self.old else { return false };
        let moves = old.member.name != self.name && !same_urls(&old.member.peer_urls, &self.peer_urls);
        old.known_status().is_some() && moves
    }

    fn plan_transfer(&self, view: &ClusterView, must_resign: impl Fn(MemberId) -> bool) -> Option<PlanStep> {
        let from = view.leader()?.member.id;
        if !must_resign(from) {
            return None;
        }
        let to = view.choose_transferee()?.member.id;
        if self.old.is_some_and(|old| old.member.id == to) {
            return None;
        }

        let reason = "transfer leadership away from a leader that is being replaced or has different data".to_owned();
        Some(PlanStep { action: MoveLeader { to, from: Some(from) }.into(), reason })
    }

    /// Returns the steps that remove the old member.
    fn plan_removal(&self, view: &ClusterView) -> Vec<PlanStep> {
        let Some(old) = self.old else { return Vec::new() };
        let id = old.member.id;
        let mut steps =
            Vec::from_iter(self.plan_transfer(view, |leader| leader == id && !view.is_unfit_to_lead(leader)));
        let mut add_step = |action, reason: &str| steps.push(PlanStep { action, reason: reason.to_owned() });

        // A host driver knows one host per name. If the data there is not the old member's, the old member's host
        // cannot be reached. The old member exits when it learns that it was removed.
        let is_own = |data: &DataOwner| matches!(data, DataOwner::Member { member, .. } if *member == id);
        let moves_host = old.member.name == self.name && !same_urls(&old.member.peer_urls, &self.peer_urls);
        let is_unreachable = moves_host && view.host_data(&self.name).is_some_and(|data| !is_own(data));
        if view.hosting.can_control(&old.member.name) && !is_unreachable {
            let name = old.member.name.clone();
            add_step(StopMember { id, name }.into(), "a removed member must not keep running on its old data");
        }
        add_step(RemoveMember { id }.into(), "remove the old member; its ID is never reused");

        // With two voters, the removal needs the vote of the old member. It is removed first and stopped afterwards.
        let voters_with_new = view.voters().count() + usize::from(self.new.is_none_or(|new| new.member.is_learner));
        if self.adds_before_removing() && voters_with_new == 2 {
            steps.sort_by_key(|step| matches!(step.action, ChangeAction::StopMember(_)));
        }
        steps
    }

    /// Returns the steps that add the new member.
    fn plan_addition(&self, view: &ClusterView) -> Vec<PlanStep> {
        let mut steps = Vec::new();
        if let Some(id) = self.find_stray_process(view) {
            let reason = "a removed member is still running on the host of the new member".to_owned();
            steps.push(PlanStep { action: StopMember { id, name: self.name.clone() }.into(), reason });
        }

        let id = match view.host_data(&self.name) {
            Some(DataOwner::Member { member, .. }) => Some(*member),
            _ => self.old.map(|old| old.member.id),
        };
        let mut archive = None;
        if self.has_foreign_data(view) {
            archive = Some(ArchiveData { name: self.name.clone(), id, other_cluster: None });
        }
        steps.extend(plan_learner(view, &self.name, &self.peer_urls, self.new, archive));
        steps
    }

    /// Finds a process that runs on the host although its member was removed. A service manager may restart it again
    /// and again. Returns the ID in its data, or 0 if there is none.
    fn find_stray_process(&self, view: &ClusterView) -> Option<MemberId> {
        let host = &view.hosting.find_host(&self.name)?.view;
        let owner = match host.data {
            DataOwner::Member { member, .. } => member,
            DataOwner::None | DataOwner::Unknown(_) => MemberId(0),
        };

        let is_new_member = self.new.is_some_and(|new| new.member.id == owner);
        let is_stray = self.old.is_none() && host.process == HostProcessState::Running && !is_new_member;
        if is_stray { Some(owner) } else { None }
    }

    /// Returns true if the host has data that is not the new member's own. With a closure, the data is not visible: it
    /// is archived before the member is added, and left alone afterwards.
    fn has_foreign_data(&self, view: &ClusterView) -> bool {
        if matches!(view.hosting, HostAccess::Closure) {
            return self.new.is_none();
        }

        match view.host_data(&self.name) {
            Some(DataOwner::Member { member, .. }) => self.new.is_none_or(|new| new.member.id != *member),
            Some(DataOwner::Unknown(_)) => true,
            Some(DataOwner::None) | None => false,
        }
    }
}

/// Plans what is left of adding, starting and promoting a member. It is `new` if it is in the member list already.
pub(super) fn plan_learner(
    view: &ClusterView,
    name: &str,
    peer_urls: &[String],
    mut new: Option<&MemberView>,
    archive: Option<ArchiveData>,
) -> Vec<PlanStep> {
    let name = name.to_owned();
    let peer_urls = peer_urls.to_vec();
    let mut steps = Vec::new();
    let mut add_step = |action, reason: &str| steps.push(PlanStep { action, reason: reason.to_owned() });

    if let Some(lost) = new.take_if(|new| !new.is_serving() && view.hosting.lacks_join_wal(&name, new.member.id)) {
        let reason = "the member that was added earlier lacks its WAL, and only a new one may get a join WAL";
        add_step(RemoveMember { id: lost.member.id }.into(), reason);
    }
    if let Some(archive) = archive {
        add_step(archive.into(), "a new member needs an empty data directory; the old one is archived");
    }

    if new.is_none() {
        let action = AddMember { name: name.clone(), peer_urls: peer_urls.clone(), learner: true }.into();
        add_step(action, "a learner does not vote, so it cannot break quorum while it catches up");
        if view.hosting.joins_by_wal(&name) {
            let write = WriteJoinWal { name: name.clone(), peer_urls: peer_urls.clone(), stored_version: None };
            add_step(write.into(), WriteJoinWal::REASON);
        }
    }

    if new.is_none_or(|new| !new.is_serving()) {
        let action = StartMember { name: name.clone(), peer_urls: peer_urls.clone() }.into();
        add_step(action, "the new member copies the data from the leader");
    }
    if new.is_none_or(|new| new.member.is_learner) {
        let who = MemberSelector::At { name, peer_urls };
        add_step(PromoteMember { who }.into(), "make the new member a voter when it has caught up");
    }
    steps
}

/// Returns true unless a host driver reports that the host lacks the member's data.
fn has_own_data(view: &ClusterView, member: &MemberView, name: &str) -> bool {
    match view.host_data(name) {
        Some(DataOwner::None) => false,
        Some(DataOwner::Member { member: id, .. }) => *id == member.member.id,
        Some(DataOwner::Unknown(_)) | None => true,
    }
}

/// Chooses the peer URLs for the successor of a member that does not serve. One that serves keeps its own, because
/// others would make its replacement a move, which is allowed for a healthy member.
async fn choose_urls_for_broken(ctx: &CallContext<'_>, view: &ClusterView, args: &Args) -> Option<Vec<String>> {
    let old = view.select_member(&args.member).ok()?;
    if old.is_serving() || !old.member.has_started() {
        return None;
    }

    let host = view.hosting.find_host(args.name.as_ref().unwrap_or(&old.member.name))?;
    find_successor_urls(ctx, view, &host.view, &old.member).await
}

/// Finds the host of a member that never started: the profile, or the etcd that runs there, has its peer URLs.
async fn find_host_of_unstarted(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    wanted: &MemberRef,
) -> Result<Option<String>> {
    let Ok(target) = view.select_member(wanted) else { return Ok(None) };
    if target.member.has_started() {
        return Ok(None);
    }

    let hosts = MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())?;
    for host in &hosts {
        if view.members.iter().any(|listed| listed.member.name == host.member_name()) {
            continue;
        }

        if find_join_urls(ctx, view, host).await.is_some_and(|urls| same_urls(&urls, &target.member.peer_urls)) {
            return Ok(Some(host.member_name().to_owned()));
        }
    }
    Ok(None)
}

/// Finds the name of a member. A member that never started has the name that is configured for its host.
fn find_member_name(view: &ClusterView, member: &MemberView, wanted: &MemberRef) -> Option<String> {
    if member.member.has_started() {
        return Some(member.member.name.clone());
    }

    let HostAccess::Drivers(hosts) = &view.hosting else { return None };
    let has_same_urls = |urls: &Vec<String>| same_urls(urls, &member.member.peer_urls);
    if let Some(host) = hosts.iter().find(|host| host.peer_urls.as_ref().is_some_and(has_same_urls)) {
        return Some(host.view.name.clone());
    }

    // An ID or a URL is not a name, although a sandbox would accept it.
    let is_name = wanted.0.parse::<MemberId>().is_err() && !wanted.0.contains("://");
    if is_name && view.hosting.can_control(&wanted.0) { Some(wanted.0.clone()) } else { None }
}

impl MemberReplacement<'_> {
    /// Refuses to replace a healthy member, unless it moves to other peer URLs.
    fn refuse_healthy_member(&self, view: &ClusterView) -> Option<StepRefusal> {
        let old = self.old?;
        let id = old.member.id;
        if !same_urls(&old.member.peer_urls, &self.peer_urls) {
            return None;
        }

        // The alarm names the members that differ from the leader, also if the leader is the corrupt one.
        let is_outvoting = has_corrupt_alarm(view)
            && old.is_serving()
            && view.members.iter().any(|member| view.has_different_data(member.member.id));
        let seems_healthy = view.assess_member(old) == MemberVerdict::Healthy || is_outvoting;
        if !seems_healthy || view.has_different_data(id) {
            return None;
        }

        let data = match &view.inputs.comparison {
            Some(comparison) => comparison.reason.as_str(),
            None => "its data was not compared with the other members; run `hash` to compare it",
        };
        let remedy =
            if is_outvoting { CORRUPT_ADVICE } else { "run `health` and `hash` to find the member to replace" };
        Some(StepRefusal {
            code: RefusalCode::MemberHealthy,
            message: format!("{} is healthy: {data}", view.member_label(id)),
            remedy: remedy.to_owned(),
        })
    }

    /// Refuses to copy the leader's data while others contradict them: the copy would make a majority of what may be
    /// the wrong side.
    fn refuse_undecided_data(&self, view: &ClusterView) -> Option<StepRefusal> {
        let comparison = view.inputs.comparison.as_ref()?;
        if !comparison.is_undecided || self.old.is_some_and(MemberView::is_serving) {
            return None;
        }

        Some(StepRefusal {
            code: RefusalCode::DataDiffers,
            message: format!("the new member would copy the leader's data, which may be wrong: {}", comparison.reason),
            remedy:
                "`hash --keys` lists the keys that differ; then run `cluster recover --source MEMBER` with the member \
                     whose data are right"
                    .to_owned(),
        })
    }

    /// Refuses to replace an unknown member if the number of voters is odd. No voter seems to be missing then, and a
    /// mistyped name would make the number even. If the number is even, an interrupted replacement may have removed the
    /// member: the cluster keeps no trace.
    fn refuse_unknown_member(&self, view: &ClusterView) -> Option<StepRefusal> {
        let voters = view.voters().count();
        let selector = self.unknown.as_ref()?;
        if voters.is_multiple_of(2) {
            return None;
        }

        Some(StepRefusal {
            code: RefusalCode::NotAMember,
            message: format!(
                "{} is not a member; adding it would result in {} voters, which tolerate no more failures than \
                 {voters}",
                escape_word(selector),
                voters + 1
            ),
            remedy: "check the name with `member list`. To resume an interrupted replacement, use `change resume`. To add a \
                     member, use `member add`"
                .to_owned(),
        })
    }

    /// Refuses to replace a learner by a voter if the number of voters is odd, because no voter seems to be missing
    /// then.
    fn refuse_learner(&self, view: &ClusterView) -> Option<StepRefusal> {
        let voters = view.voters().count();
        let target = self.old.or(self.new)?;
        let is_extra_learner = target.member.is_learner && voters % 2 == 1;
        if !is_extra_learner {
            return None;
        }

        Some(StepRefusal {
            code: RefusalCode::NotAVoter,
            message: format!(
                "{} is a learner, but its replacement would be a voter; that would result in {} voters, which \
                 tolerate no more failures than {voters}",
                view.member_label(target.member.id),
                voters + 1
            ),
            remedy: "to replace the learner with another learner, use `member remove` and `member add`. To make the \
                     learner a voter, use `member promote`"
                .to_owned(),
        })
    }

    /// Refuses to remove a member without stopping it if the state of its process is unknown.
    fn refuse_unknown_process(&self, view: &ClusterView) -> Option<StepRefusal> {
        let old = self.old?;
        let host = view.hosting.find_host(&old.member.name)?;
        if old.member.name == self.name || view.hosting.knows_process(&old.member.name) {
            return None;
        }

        let why = match &host.view.data {
            DataOwner::Unknown(why) => why.as_str(),
            _ => "its host does not report the process state",
        };
        Some(StepRefusal {
            code: RefusalCode::ProcessUnknown,
            message: format!("cannot determine whether the process of {} is running: {why}", old.member.display_name()),
            remedy:
                "make the member's host reachable, or make sure that the process is stopped and pass `--allow process_unknown`"
                    .to_owned(),
        })
    }
}
