//! Turns findings into refusals of a plan. The guards only count voters; findings show what would break when a member
//! next starts.

use etcdsh_base::error::Result;
use etcdsh_base::event::OperationEvent;
use etcdsh_base::id::MemberId;
use etcdsh_base::member::Member;
use etcdsh_base::value::Value;
use etcdsh_base::version::VersionSpec;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::checks::upgrade::refuse_version;
use etcdsh_observe::diagnosis::checks::{check_tls, run_checks};
use etcdsh_observe::diagnosis::facts::inspection::inspect_cluster;
use etcdsh_observe::diagnosis::facts::links::BrokenLinks;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, PeerPort, gather_ports, parse_peer_urls, probe_peer_url};
use etcdsh_observe::diagnosis::finding::{ClusterFinding, FindingCode, RefusedPlans};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::{ClusterView, MemberVerdict, MemberView, same_urls};

use crate::actions::add_member::{MAX_LEARNERS, depends_on_settings};
use crate::actions::{
    AddMember, MemberDowntime, RemoveMember, RestartMember, UpdatePeerUrls, find_reason_to_skip, predict_after,
};
use crate::plan::guard::{refuse_as_server, refuse_not_reached};
use crate::plan::tls_changes::apply_edits;
use crate::{ChangeAction, ChangePlan};

/// The argument of a plan that names the version with which its members restart.
pub const EXPECTED_VERSION: &str = "expect_version";

/// Adds the refusals that follow from findings. Requests are sent only for plans that start, stop or move a member.
/// Returns the facts with which members would start, if the plan starts one.
pub async fn add_refusals(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    plan: &mut ChangePlan,
    is_dry_run: bool,
) -> Result<Option<ClusterFacts>> {
    let mut gathered = None;
    let mut refusals = Vec::new();
    let mut closed = Vec::new();

    let is_start =
        |action: &ChangeAction| action.as_restart().is_some() || matches!(action, ChangeAction::AddMember(_));
    // Without a quorum, the guards refuse everything except starting members.
    if view.accepts_writes() && list_actions(view, plan).any(is_start) {
        let mut facts = gather_ports(ctx, view).await?;
        Box::pin(apply_edits(ctx, plan, &mut facts)).await;
        for found in check_tls(&facts).into_iter().filter(|found| found.unchecked.is_some()) {
            ctx.warn(found.message);
        }

        refusals.extend(refuse_by_findings(&facts, plan));
        if is_dry_run {
            refusals.extend(refuse_further_learner(&facts, plan));
        }
        refusals.extend(refuse_expected_version(ctx, &facts, plan).await?);

        let is_closed = |found: &ClusterFinding| found.code == FindingCode::PEER_URL_UNREACHABLE;
        closed.extend(run_checks(&facts).into_iter().filter(is_closed).filter_map(|found| found.member_id));
        gathered = Some(facts);
    }

    if view.accepts_writes() && list_actions(view, plan).any(|action| find_lost_voter(view, action).is_some()) {
        refusals.extend(refuse_by_links(view, plan, BrokenLinks::read(ctx, view).await?, &closed));
    }
    refusals.extend(refuse_blind_removal(view, plan));

    for action in list_actions(view, plan) {
        if let ChangeAction::UpdatePeerUrls(UpdatePeerUrls { id, peer_urls }) = action
            && ctx.replay().is_none()
            && let Some(member) = view.get(*id)
        {
            refusals.extend(try_new_urls(ctx, member, peer_urls).await?);
        }
    }

    plan.refusals.extend(refusals);
    Ok(gathered)
}

/// Returns the actions of a plan that have not been applied yet.
fn list_actions<'p>(view: &'p ClusterView, plan: &'p ChangePlan) -> impl Iterator<Item = &'p ChangeAction> {
    plan.steps.iter().map(|step| &step.action).filter(|action| find_reason_to_skip(view, action).is_none())
}

/// Checks the version with which a plan restarts running members. Starting a stopped member takes nothing down,
/// whatever its version.
async fn refuse_expected_version(
    ctx: &CallContext<'_>,
    facts: &ClusterFacts,
    plan: &ChangePlan,
) -> Result<Vec<StepRefusal>> {
    let expected = plan.resume_args.get(EXPECTED_VERSION).and_then(Value::as_text);
    let Some(to) = expected.and_then(|text| VersionSpec::parse(text).ok()) else { return Ok(Vec::new()) };

    let is_changed = |member: &MemberView| {
        let Some(from) = member.etcd_version() else { return false };
        let compared = if to.exact { from } else { from.first_of_minor() };
        compared != to.version && plan.actions().any(|action| action.host_name() == Some(&member.member.name))
    };

    let mut changed = facts.view.clone();
    changed.members.retain(is_changed);
    if changed.members.is_empty() {
        return Ok(Vec::new());
    }
    Ok(refuse_version(facts, to, &inspect_cluster(ctx, &changed, to.cluster_version()).await?))
}

/// Returns the findings that a plan would turn into an outage.
pub(crate) fn refuse_by_findings(facts: &ClusterFacts, plan: &ChangePlan) -> Vec<StepRefusal> {
    let mut refusals = Vec::new();
    for found in run_checks(facts) {
        if let Some((code, plans)) = found.refusal
            && let Some(member) = found.member_id.and_then(|id| facts.view.get(id))
            && is_refused(&facts.view, plan, member, plans)
            && !is_repaired(plan, member, code)
        {
            let message = format!("{}: {}", member.member.display_name(), found.message);
            refusals.push(StepRefusal { code, message, remedy: found.remedy });
        }
    }
    refusals
}

/// Returns whether a refusal is about settings of a member that the plan replaces.
fn is_repaired(plan: &ChangePlan, member: &MemberView, code: RefusalCode) -> bool {
    let mut own = plan.actions().filter(|action| action.target_member() == Some(member.member.id));
    own.any(|action| matches!(action, ChangeAction::Settings(step) if step.outdates_refusal(code)))
}

/// Returns the faults in the members' certificates as refusals of their restarts.
pub fn refuse_by_tls_files(facts: &ClusterFacts) -> Vec<StepRefusal> {
    let mut refusals = Vec::new();
    for found in check_tls(facts) {
        if let Some((code, _)) = found.refusal
            && let Some(MemberView { member, .. }) = found.member_id.and_then(|id| facts.view.get(id))
        {
            let message = format!("{}: {}", member.display_name(), found.message);
            refusals.push(StepRefusal { code, message, remedy: found.remedy });
        }
    }
    refusals
}

/// Returns the faults with which a member would run, but never serve. A file that etcd cannot load shows at once in a
/// start, so it counts only for a member that runs now, and is stopped first.
pub fn refuse_futile_starts(
    facts: &ClusterFacts,
    is_started: impl Fn(&Member) -> bool,
    is_stopped_first: impl Fn(&Member) -> bool,
) -> Vec<StepRefusal> {
    let mut refusals = Vec::new();
    for found in check_tls(facts) {
        let Some((code, RefusedPlans::OwnStart | RefusedPlans::NewLinks)) = found.refusal else { continue };
        let Some(MemberView { member, .. }) = found.member_id.and_then(|id| facts.view.get(id)) else { continue };

        let is_obstacle = match code {
            // The member list may have old addresses.
            RefusalCode::CertNameMismatch => false,
            RefusalCode::PeerCertExpired => facts.members.len() > 1,
            _ => found.code != FindingCode::CERT_FILE_INVALID || is_stopped_first(member),
        };
        if is_obstacle && is_started(member) {
            let message = format!("{}: {}", member.display_name(), found.message);
            refusals.push(StepRefusal { code, message, remedy: found.remedy });
        }
    }
    refusals
}

fn is_refused(view: &ClusterView, plan: &ChangePlan, member: &MemberView, plans: RefusedPlans) -> bool {
    let is_removed =
        list_actions(view, plan).any(|action| *action == ChangeAction::from(RemoveMember { id: member.member.id }));

    list_actions(view, plan).any(|action| {
        if let Some(restart) = action.as_restart() {
            return is_restart_refused(view, restart, member, plans);
        }

        let ChangeAction::AddMember(AddMember { name, peer_urls, .. }) = action else { return false };
        match plans {
            RefusedPlans::OwnStart => *name == member.member.name,
            // A replacement at another address does not inherit the fault.
            RefusedPlans::Joins | RefusedPlans::NewLinks => {
                !is_removed || view.members.len() == 1 || same_urls(peer_urls, &member.member.peer_urls)
            }
            RefusedPlans::OwnRestart => false,
        }
    })
}

fn is_restart_refused(view: &ClusterView, restart: &RestartMember, member: &MemberView, plans: RefusedPlans) -> bool {
    let has_peers = view.members.len() > 1;
    match plans {
        RefusedPlans::OwnStart => restart.name == member.member.name,
        RefusedPlans::OwnRestart => has_peers && restart.id == member.member.id,
        // A member that is down has no peer connections to lose.
        RefusedPlans::NewLinks => {
            has_peers
                && view.get(restart.id).is_some_and(|restarted| view.assess_member(restarted) != MemberVerdict::Down)
        }
        RefusedPlans::Joins => false,
    }
}

/// Returns the healthy voter that an action takes down or removes.
fn find_lost_voter(view: &ClusterView, action: &ChangeAction) -> Option<MemberId> {
    let is_lost = action.traits().downtime != MemberDowntime::None || matches!(action, ChangeAction::RemoveMember(_));
    let member = view.get(action.target_member()?)?;
    if is_lost && member.is_serving() && !member.member.is_learner { Some(member.member.id) } else { None }
}

/// Refuses a plan that takes down a voter on which the others depend, because they are not connected to each other.
/// Members whose peer URL is `closed` lose the link between them when one of them restarts.
fn refuse_by_links(
    view: &ClusterView,
    plan: &ChangePlan,
    mut broken: BrokenLinks,
    closed: &[MemberId],
) -> Option<StepRefusal> {
    let mut predicted = view.clone();
    for action in list_actions(view, plan) {
        let next = predict_after(&predicted, action);
        if let Some(id) = find_lost_voter(&predicted, action) {
            let without = next.predict_without(id);
            // If too few voters remain, the guards refuse.
            if without.has_quorum() && broken.limit_tolerance(&without, 0) < 0 {
                return Some(refuse_missing_links(view, id, &broken));
            }

            if action.traits().stops_process && closed.contains(&id) {
                broken.0.extend(
                    closed
                        .iter()
                        .map(|other| (id.min(*other), id.max(*other)))
                        .filter(|(first, second)| first != second),
                );
                broken.0.sort();
                broken.0.dedup();
            }
        }
        predicted = next;
    }
    None
}

fn refuse_missing_links(view: &ClusterView, lost: MemberId, broken: &BrokenLinks) -> StepRefusal {
    let name = |id| view.get(id).map_or_else(|| id.to_string(), |listed| listed.member.display_name());
    let pairs: Vec<_> =
        broken.0.iter().map(|(first, second)| format!("{} and {}", name(*first), name(*second))).collect();

    let message = format!(
        "the cluster would have no quorum without {}, because there would be no peer connection between {}",
        name(lost),
        pairs.join(", or ")
    );
    let remedy = "first make sure that the members can reach each other's peer URLs; `doctor` shows the cause";
    StepRefusal { code: RefusalCode::PeerLinkDown, message, remedy: remedy.to_owned() }
}

/// Refuses to remove a member that may be healthy. If too few voters are reachable for a quorum, the guards refuse
/// instead.
fn refuse_blind_removal(view: &ClusterView, plan: &ChangePlan) -> Option<StepRefusal> {
    let is_blind = |action: &ChangeAction| {
        let ChangeAction::RemoveMember(removal) = action else { return false };
        view.get(removal.id).is_some_and(|member| view.is_not_reached(member))
    };
    if view.has_quorum() && list_actions(view, plan).any(is_blind) { Some(refuse_not_reached(view)) } else { None }
}

/// Predicts whether the server would reject another learner. The guards cannot tell, because --max-learners may come
/// from a variable or a file.
fn refuse_further_learner(facts: &ClusterFacts, plan: &ChangePlan) -> Option<StepRefusal> {
    let view = &facts.view;
    let [only] = plan.steps.as_slice() else { return None };
    let answer = only.action.check_accepted(view).err()?;

    let limit = facts.members.iter().filter_map(|known| known.setting(&["max-learners"])?.parse().ok()).min();
    let is_full = view.learners().count() >= limit.unwrap_or(MAX_LEARNERS);
    if is_full && depends_on_settings(answer, view) { Some(refuse_as_server(&only.action, view, answer)) } else { None }
}

/// Connects to the new peer URLs of a member. A missing response is only a warning, because a member may be updated
/// before it moves.
async fn try_new_urls(ctx: &CallContext<'_>, member: &MemberView, urls: &[String]) -> Result<Option<StepRefusal>> {
    let name = member.member.display_name();
    for url in parse_peer_urls(member, urls) {
        match probe_peer_url(ctx.require_cluster()?, &url, false).await {
            PeerPort::OtherScheme(actual) => {
                return Ok(Some(StepRefusal {
                    code: RefusalCode::PeerSchemeDiffers,
                    message: format!("the port of {url} accepts connections only as {actual}"),
                    remedy: format!("configure {name} to listen at the new URL first"),
                }));
            }
            PeerPort::Failed(_) => {
                let message = format!(
                    "{url} is unreachable from this host; {name} must listen at that URL before any other member restarts"
                );
                ctx.send_event(&OperationEvent::Warning { message });
            }
            _ => {}
        }
    }
    Ok(None)
}
