//! What to do about the members that a plan leaves alone.

use etcdsh_base::error::Error;
use etcdsh_base::units::quote_argument;
use etcdsh_observe::diagnosis::checks::REACH_ALL;
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::evidence::{ClusterEvidence, MemberEvidence, ProcessFact};
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};

use super::command::{format_lost, format_rejoin};
use super::failed_start::{suggest_for_exits, suggest_repair};
use super::planner::{NewData, RecoveryPlan, RecoveryRequest};
use super::{host_advice, misplaced};

pub(super) fn describe_holdings<'d, 'e: 'd>(members: impl Iterator<Item = &'d DiagnosedMember<'e>>) -> String {
    let describe = |member: &DiagnosedMember<'_>| {
        let held = member.copy().map_or_else(|| "data that cannot be read".to_owned(), |copy| copy.describe());
        let cluster = member.owner.filter(|_| member.state == MemberState::OtherCluster);
        let cluster = cluster.map(|it| format!(" (cluster {})", it.cluster)).unwrap_or_default();
        let age = if member.is_superseded { ", in a cluster that a rebuild or a restore has replaced" } else { "" };
        format!("{}{cluster} has {held}{age}", member.name)
    };
    members.map(describe).collect::<Vec<_>>().join("; ")
}

/// Names the voters whose data or WAL are gone. An empty mount point looks the same, also after etcd has bootstrapped a cluster there.
pub(super) fn join_empty_disks(diagnosis: &ClusterDiagnosis<'_>) -> Option<String> {
    let is_empty = |it: &&DiagnosedMember<'_>| match it.state {
        MemberState::NoData => true,
        MemberState::OtherCluster => !it.is_superseded,
        _ => it.copy().is_some_and(DataCopy::has_no_wal),
    };
    let empty = diagnosis.members.iter().filter(|it| it.is_voter()).filter(is_empty);
    Some(empty.map(|member| &*member.name).collect::<Vec<_>>().join(" and ")).filter(|names| !names.is_empty())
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
    if let Some(failure) = member.find_access_failure() {
        let repair = failure.help.as_deref().unwrap_or("check its certificate, and the TLS settings and the login");
        return Some(format!("{repair}. Then run `cluster recover`"));
    }
    if diagnosis.evidence.is_not_reached(member) {
        return Some(format!("leave {name} running; {REACH_ALL}"));
    }
    (member.process == ProcessFact::Running && member.disk.is_err()).then(|| suggest_for_unread_disk(name))
}

/// Names the leader if a member that has just joined has a corrupt database. It has received the leader's file, and a hash reads only
/// the keys in that. A member with an empty log has received nothing: it has exited while it created its database.
pub fn suggest_for_corrupt_copy(evidence: &ClusterEvidence, failure: &Error) -> Option<String> {
    let is_corrupt = |it: &&MemberEvidence| {
        it.view.as_ref().is_some_and(|view| view.member.is_learner)
            && it.copy().is_some_and(|it| it.database.is_err() && it.log.last_index() > 0)
            && failure.member().is_none_or(|failed| failed == it.name)
    };
    let new = &evidence.members.iter().find(is_corrupt)?.name;
    let leader = &evidence.view.find_leader()?.member.name;
    let argument = quote_argument(leader);
    Some(format!(
        "the database of {new} is corrupt after it has joined, so it may be corrupt on {leader}, the leader that sent it. To check that, \
         run `snapshot save FILE --member {argument}` and `snapshot verify FILE`. If it is, run `leader move`, `cluster recover`, \
         `member promote {}`, and `member replace {argument} --allow member_healthy`; otherwise check the disk of {new}",
        quote_argument(new)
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
    let (new, _) = request.successor.as_ref().filter(|(it, has_run)| *has_run && !it.is_unfinished_return)?;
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
    let view = &diagnosis.evidence.view;
    let waiting = diagnosis.members.iter().filter(|it| it.is_voter() && it.state == MemberState::Waiting);
    let is_cut_off = waiting.count() >= view.quorum_size();
    // Without a quorum, a member that waits for one has no fault of its own.
    let is_obstacle = |it: &&DiagnosedMember<'_>| {
        let is_fit = it.state.can_run() && (it.state != MemberState::Waiting || !view.has_quorum());
        it.is_voter() && it.at != member.at && !is_fit && !diagnosis.evidence.is_not_reached(it)
    };
    let obstacles =
        diagnosis.members.iter().filter(is_obstacle).filter(|it| !it.state.needs_new_data() || !it.has_host);
    let obstacles = obstacles.map(|it| &*it.name).collect::<Vec<_>>().join(", ");
    let closed = diagnosis.members.iter().filter(|it| it.state == MemberState::Waiting);
    let closed: Vec<_> =
        closed.filter_map(|it| Some(format!("{}: {}", it.name, it.peer_port.clone()?.err()?))).collect();
    let learner = diagnosis.members.iter().find(|it| it.view.is_some() && !it.is_voter() && it.at != member.at);
    match member.state {
        _ if let Some(remedy) = misplaced::suggest_for_pair(diagnosis, member) => remedy,
        _ if let Some(remedy) = misplaced::suggest_for_host(diagnosis, member, request) => remedy,
        MemberState::Waiting | MemberState::Unknown if let Some(remedy) = misplaced::suggest_for_others(diagnosis, request) => remedy,
        _ if member.view.is_none() && !request.rejoin.contains(&member.name) => {
            format!("it is not a member: stop it, or archive its data and let it join with {}", format_rejoin(diagnosis, &[member]))
        }
        MemberState::DiskFull | MemberState::CannotStart => suggest_repair(member),
        _ if let Some(remedy) = suggest_for_exits(diagnosis, member) => remedy,
        MemberState::Waiting if !closed.is_empty() => format!(
            "the members cannot reach each other, so neither a restart nor a replacement helps ({}); check the peer URLs, \
             --listen-peer-urls, the firewall and the peer certificates. If the hosts have new addresses, set their `peer_urls` under \
             `hosts` in the profile, and run `cluster recover`",
            closed.join("; ")
        ),
        MemberState::Waiting if !obstacles.is_empty() && !is_cut_off && !view.has_quorum() => {
            format!("leave it running, and repair {obstacles}")
        }
        MemberState::Waiting => {
            "check its log, the network between the peer ports, and the peer certificates; `doctor` finds expired ones. If no member \
             responds, also check the endpoints and the login: the cluster may be serving other clients"
                .to_owned()
        }
        MemberState::Unstarted if view.hosting.joins_by_wal(&member.name) && !request.rejoin.contains(&member.name) => {
            format!("let it join as a voter with {}", format_rejoin(diagnosis, &[member]))
        }
        MemberState::Unstarted => {
            format!(
                "if `change list` shows an unfinished replacement, resume that. Otherwise start the member with the \
                 settings that `member add` printed, or remove it with {}",
format_lost(diagnosis, request, &[member])
            )
        }
        MemberState::Unknown if let Some(remedy) = suggest_for_unknown(diagnosis, member, request) => remedy,
        _ if let Some(remedy) = host_advice::suggest_for_host(diagnosis, member, request) => remedy,
        MemberState::Unknown => format!(
            "check its host, and its entry under `hosts` in the profile. If the host is gone for good, remove the member with {}",
            format_lost(diagnosis, request, &[member])
        ),
        _ if is_cut_off => "run `cluster recover` again when the running members reach each other".to_owned(),
        _ if !obstacles.is_empty() => format!("repair {obstacles} first, and then run `cluster recover`"),
        _ if let Some(learner) = learner => {
            // A learner returns no hash, and may have copied the data of a leader that has diverged.
            let is_trusted =
                learner.state.is_serving() && diagnosis.members.iter().all(|it| it.state != MemberState::Diverged);
            let name = quote_argument(&learner.name);
            let promote = if is_trusted { format!("`member promote {name}` or ") } else { String::new() };
            format!(
                "etcd admits only one learner, and a new member joins as one: run {promote}`member remove {name}`, and then `cluster recover`"
            )
        }
        _ if view.alarms.is_empty() => "repair the other members first, and then run `cluster recover`".to_owned(),
        _ => {
            "the members' data could not be compared; check them with `hash`, and then run `cluster recover`".to_owned()
        }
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
                diagnosis.get(Some(*database)).map_or("", |it| &it.name)
            )
        }
        (_, Some(member)) if member.state.needs_new_data() => "replaces the member, and archives its data".to_owned(),
        (_, Some(member)) if member.state == MemberState::Frozen => "restarts the member".to_owned(),
        (_, Some(member)) if !member.state.can_run() || member.state.can_start() => "starts the member".to_owned(),
        _ => "repairs the cluster".to_owned(),
    };
    let empty = plan.new_cluster.as_ref().and(join_empty_disks(diagnosis));
    let first = empty.map(|names| format!("check that the volumes of {names} are mounted, and ")).unwrap_or_default();
    format!("{first}run `cluster recover`, which {effect}; `--dry-run` shows the steps")
}
