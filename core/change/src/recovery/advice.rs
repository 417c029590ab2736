//! What to do about the members that a plan leaves alone.

use etcdsh_base::error::Error;
use etcdsh_base::units::quote_argument;
use etcdsh_observe::diagnosis::checks::REACH_ALL;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::evidence::{ClusterEvidence, MemberEvidence, ProcessFact};
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};
use itertools::Itertools;

use super::command::{RecoverCommand, format_lost, format_rejoin};
use super::exits::suggest_for_exits;
use super::next_step::{needs_repair, suggest_repairs};
use super::planner::{NewData, RecoveryPlan, RecoveryRequest};
use super::unmounted::suggest_mounts;
use super::{host_advice, misplaced};

pub(super) fn describe_holdings<'d, 'e: 'd>(members: impl Iterator<Item = &'d DiagnosedMember<'e>>) -> String {
    members.map(describe_holding).join("; ")
}

fn describe_holding(member: &DiagnosedMember<'_>) -> String {
    let held = member.copy().map_or_else(|| "data that cannot be read".to_owned(), |copy| copy.describe());
    let cluster = match member.owner {
        Some(owner) if member.state == MemberState::OtherCluster => format!(" (cluster {})", owner.cluster),
        _ => String::new(),
    };
    let age = if member.is_superseded { ", in a cluster that a rebuild or a restore has replaced" } else { "" };
    format!("{}{cluster} has {held}{age}", member.name)
}

/// Names the voters whose data or WAL are gone. An empty mount point looks the same, also after etcd has bootstrapped a
/// cluster there.
pub(super) fn join_empty_disks(diagnosis: &ClusterDiagnosis<'_>) -> Option<String> {
    let is_empty = |member: &&DiagnosedMember<'_>| match member.state {
        MemberState::NoData => true,
        MemberState::OtherCluster => !member.is_superseded,
        _ => member.copy().is_some_and(DataCopy::has_no_wal),
    };
    let empty = diagnosis.members.iter().filter(|member| member.is_voter()).filter(is_empty);
    let names = empty.map(|member| &member.name).join(" and ");
    if names.is_empty() { None } else { Some(names) }
}

/// Says what to do if the host of a member responds, but its disk or its port decides nothing.
pub(super) fn suggest_for_unknown(
    diagnosis: &ClusterDiagnosis<'_>,
    member: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> Option<String> {
    let name = &member.name;
    if let Some(remedy) = misplaced::suggest_for_host(diagnosis, member, request) {
        return Some(remedy);
    }
    if let Some(remedy) = super::replicas::suggest_for_unscheduled(diagnosis, member, request) {
        return Some(remedy);
    }

    if member.has_deleted_database {
        return Some(format!(
            "only the process of {name} still has its database. To keep it, copy the deleted `db` from /proc/PID/fd on its \
             host. Then kill the process, and run `cluster recover`, with the copy as `--backup`"
        ));
    }
    if let Some(failure) = member.access_failure() {
        let repair = failure.help.as_deref().unwrap_or("check its certificate, and the TLS settings and the login");
        return Some(format!("{repair}. Then run `cluster recover`"));
    }
    if diagnosis.evidence.is_not_reached(member) {
        return Some(format!("leave {name} running; {REACH_ALL}"));
    }
    if member.process == ProcessFact::Running && member.disk.is_err() {
        return Some(suggest_for_unread_disk(name));
    }
    None
}

/// Names the leader if a member that has just joined has a corrupt database. It has received the leader's file, and a
/// hash reads only the keys in that. A member with an empty log has received nothing: it has exited while it created
/// its database.
pub fn suggest_for_corrupt_copy(evidence: &ClusterEvidence, failure: &Error) -> Option<String> {
    let is_corrupt = |member: &&MemberEvidence| {
        member.view.as_ref().is_some_and(|view| view.member.is_learner)
            && member.copy().is_some_and(|copy| copy.database.is_err() && copy.log.last_index() > 0)
            && failure.member().is_none_or(|failed| failed == member.name)
    };

    let new = &evidence.members.iter().find(is_corrupt)?.name;
    let leader = &evidence.view.leader()?.member.name;

    let argument = quote_argument(leader);
    Some(format!(
        "the database of {new} is corrupt after it has joined, so it may be corrupt on {leader}, the leader that sent it. To check that, \
         run `snapshot save FILE --member {argument}` and `snapshot verify FILE`. If it is, run `leader move`, `cluster recover`, \
         and `member replace {argument} --allow member_healthy`; otherwise check the disk of {new}"
    ))
}

pub fn suggest_for_unread_disk(name: &str) -> String {
    format!(
        "if the files of {name} change while they are read, stop its clients or its etcd; otherwise make the files readable. Then run \
         `cluster recover`"
    )
}

/// Says which cluster has replaced the diagnosed one in a rebuild or a restore.
pub(super) fn describe_successor(request: &RecoveryRequest) -> Option<String> {
    let (new, has_run) = request.successor.as_ref()?;
    if !has_run || new.is_unfinished_return {
        return None;
    }
    Some(format!("cluster {} on {} has replaced it", new.cluster, new.members.join(", ")))
}

pub(super) const STEPS_BY_HAND: &str = "run `cluster recover --dry-run` before you start any member: it lists the steps by hand. With \
                                        `hosts` for all members, it also finds the cause";

/// Says what to do about a member that a plan leaves alone.
pub fn advise_on_member(
    diagnosis: &ClusterDiagnosis<'_>,
    member: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> String {
    if let Some(remedy) = suggest_mounts(&[member], request) {
        return remedy;
    }
    if let Some(remedy) = suggest_for_misplaced_data(diagnosis, member, request) {
        return remedy;
    }

    let is_rejoining = request.rejoin.contains(&member.name);
    if member.view.is_none() && !is_rejoining {
        let rejoin = format_rejoin(diagnosis, &[member]);
        return format!("it is not a member: stop it, or archive its data and let it join with {rejoin}");
    }

    if needs_repair(member) {
        return suggest_repairs(diagnosis, &[member]);
    }
    if let Some(remedy) = suggest_for_exits(diagnosis, member) {
        return remedy;
    }

    match member.state {
        MemberState::Waiting => {
            explain_old_addresses(diagnosis, request).unwrap_or_else(|| advise_on_waiting(diagnosis, member))
        }
        MemberState::Unstarted => advise_on_unstarted(diagnosis, member, request),
        MemberState::Unknown => advise_on_unknown(diagnosis, member, request),
        _ => host_advice::suggest_for_host(diagnosis, member, request)
            .unwrap_or_else(|| advise_on_postponed_repair(diagnosis, member)),
    }
}

fn suggest_for_misplaced_data(
    diagnosis: &ClusterDiagnosis<'_>,
    member: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> Option<String> {
    if let Some(remedy) = misplaced::suggest_for_pair(diagnosis, member) {
        return Some(remedy);
    }
    if let Some(remedy) = misplaced::suggest_for_host(diagnosis, member, request) {
        return Some(remedy);
    }
    if matches!(member.state, MemberState::Waiting | MemberState::Unknown) {
        return misplaced::suggest_for_others(diagnosis, request);
    }
    None
}

/// Returns true if enough voters wait for a quorum to form one.
fn is_cut_off(diagnosis: &ClusterDiagnosis<'_>) -> bool {
    let waiting = diagnosis.members.iter().filter(|member| member.is_voter() && member.state == MemberState::Waiting);
    waiting.count() >= diagnosis.evidence.view.quorum_size()
}

/// Names the other voters that the operator has to repair first.
fn join_obstacles(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> String {
    let evidence = diagnosis.evidence;
    let mut names = Vec::new();
    for other in diagnosis.members.iter().filter(|other| other.is_voter() && other.at != member.at) {
        // Without a quorum, a member that waits for one has no fault of its own.
        let waits_beside_quorum = other.state == MemberState::Waiting && evidence.view.has_quorum();
        let is_fit = other.state.can_run() && !waits_beside_quorum;
        let is_replaceable = other.state.needs_new_data() && other.has_host && other.unmounted_disk().is_none();
        if !is_fit && !is_replaceable && !evidence.is_not_reached(other) {
            names.push(other.name.as_str());
        }
    }
    names.join(", ")
}

/// Names the voters that prevent a rebuild at new addresses, if the operator wants one or most voters have moved.
pub(super) fn explain_old_addresses(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Option<String> {
    let view = &diagnosis.evidence.view;
    let voters = diagnosis.members.iter().filter(|member| member.is_voter() && member.state.can_run());
    let moved = voters.clone().filter(|member| member.new_peer_urls.is_some()).count();
    if view.has_quorum() || (!request.allows_new_addresses && moved < view.quorum_size()) {
        return None;
    }

    let mut reasons = Vec::new();
    for member in voters {
        let name = &member.name;
        let old = member.peer_urls.join(",");
        match (&member.new_peer_urls, &member.details.peer_url_setting) {
            (None, Some(setting)) => reasons.push(format!("{name} still gets {old} from {setting}")),
            (None, None) => reasons.push(format!("{name} has no new `peer_urls` in the profile")),
            (Some(_), _) if member.peer_port == Some(Ok(())) => {
                reasons.push(format!("{old}, the old peer URL of {name}, still responds"));
            }
            (Some(_), _) => {}
        }
    }
    if reasons.is_empty() {
        return None;
    }

    let command = RecoverCommand::repeat(request).with_allowed(RefusalCode::AddressesChanged);
    Some(format!(
        "the cluster is rebuilt at new addresses only if all voters have moved, but {}. Correct that, stop any etcd that \
         runs with the old setting, and run {command}",
        reasons.join(", and ")
    ))
}

/// Returns the remedy that the log of a running member shows. While too few voters run, that has errors about them.
pub(super) fn suggest_from_log(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> Option<String> {
    let has_enough_peers = diagnosis.evidence.view.has_quorum() || is_cut_off(diagnosis);
    if has_enough_peers && let Some(remedy) = &member.details.peer_remedy {
        return Some(remedy.clone());
    }
    if member.details.is_loading {
        return Some("leave it running: it is still starting, which takes minutes with a large database".to_owned());
    }
    None
}

fn advise_on_waiting(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> String {
    let mut closed = Vec::new();
    for waiting in diagnosis.members.iter().filter(|other| other.state == MemberState::Waiting) {
        // A member that is still loading does not respond there yet.
        if let Some(Err(problem)) = &waiting.peer_port
            && !waiting.details.is_loading
        {
            closed.push(format!("{}: {problem}", waiting.name));
        }
    }

    let logged = suggest_from_log(diagnosis, member);
    if !closed.is_empty() && !member.details.is_loading {
        let checks = "check the peer URLs, --listen-peer-urls, the firewall and the peer certificates";
        return format!(
            "the members cannot reach each other, so neither a restart nor a replacement helps ({}); {}. If the hosts have new \
             addresses, set their `peer_urls` under `hosts` in the profile, and run `cluster recover`",
            closed.join("; "),
            logged.as_deref().unwrap_or(checks)
        );
    }
    if let Some(remedy) = logged {
        return remedy;
    }

    let obstacles = join_obstacles(diagnosis, member);
    if !obstacles.is_empty() && !is_cut_off(diagnosis) && !diagnosis.evidence.view.has_quorum() {
        return format!("leave it running, and repair {obstacles}");
    }

    "check its log, the network between the peer ports, and the peer certificates; `doctor` finds expired ones. If no member \
     responds, also check the endpoints and the login: the cluster may be serving other clients"
    .to_owned()
}

fn advise_on_unstarted(
    diagnosis: &ClusterDiagnosis<'_>,
    member: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> String {
    if diagnosis.evidence.view.hosting.joins_by_wal(&member.name) && !request.rejoin.contains(&member.name) {
        return format!("let it join as a voter with {}", format_rejoin(diagnosis, &[member]));
    }

    format!(
        "if `change list` shows an unfinished replacement, resume that. Otherwise start the member with the \
         settings that `member add` printed, or remove it with {}",
        format_lost(diagnosis, request, &[member])
    )
}

fn advise_on_unknown(
    diagnosis: &ClusterDiagnosis<'_>,
    member: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> String {
    if let Some(remedy) = suggest_for_unknown(diagnosis, member, request) {
        return remedy;
    }
    if let Some(remedy) = host_advice::suggest_for_host(diagnosis, member, request) {
        return remedy;
    }

    format!(
        "check its host, and its entry under `hosts` in the profile. If the host is gone for good, remove the member with {}",
        format_lost(diagnosis, request, &[member])
    )
}

/// Says what in the rest of the cluster keeps a plan from repairing a member.
fn advise_on_postponed_repair(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> String {
    if is_cut_off(diagnosis) {
        return "run `cluster recover` again when the running members reach each other".to_owned();
    }

    let obstacles = join_obstacles(diagnosis, member);
    if !obstacles.is_empty() {
        return format!("repair {obstacles} first, and then run `cluster recover`");
    }

    let learner =
        diagnosis.members.iter().find(|other| other.view.is_some() && !other.is_voter() && other.at != member.at);
    if let Some(learner) = learner {
        // A learner returns no hash, and may have copied the data of a leader that has diverged.
        let is_trusted =
            learner.state.is_serving() && diagnosis.members.iter().all(|other| other.state != MemberState::Diverged);
        let name = quote_argument(&learner.name);
        let promote = if is_trusted { format!("`member promote {name}` or ") } else { String::new() };
        return format!(
            "etcd admits only one learner, and a new member joins as one: run {promote}`member remove {name}`, and then `cluster recover`"
        );
    }

    if diagnosis.evidence.view.alarms.is_empty() {
        "repair the other members first, and then run `cluster recover`".to_owned()
    } else {
        "the members' data could not be compared; check them with `hash`, and then run `cluster recover`".to_owned()
    }
}

/// Describes what a plan does with a member, or with the cluster.
pub(super) fn describe_plan(
    diagnosis: &ClusterDiagnosis<'_>,
    plan: &RecoveryPlan<'_>,
    member: Option<&DiagnosedMember<'_>>,
) -> String {
    let effect = match (&plan.new_cluster, member) {
        (Some((NewData::Disk { database, .. }, _)), _) => {
            format!(
                "rebuilds the cluster from the data of {}",
                diagnosis.get(Some(*database)).map_or("", |source| &source.name)
            )
        }
        (_, Some(member)) if member.state.needs_new_data() => "replaces the member, and archives its data".to_owned(),
        (_, Some(member)) if member.state == MemberState::Frozen => "restarts the member".to_owned(),
        (_, Some(member)) if !member.state.can_run() || member.state.can_start() => "starts the member".to_owned(),
        _ => "repairs the cluster".to_owned(),
    };

    let first = if plan.new_cluster.is_some()
        && let Some(names) = join_empty_disks(diagnosis)
    {
        format!("check that the volumes of {names} are mounted, and ")
    } else {
        String::new()
    };
    format!("{first}run `cluster recover`, which {effect}; `--dry-run` shows the steps")
}
