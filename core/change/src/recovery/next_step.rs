//! Chooses what has to happen on the hosts before the data decide anything. Checks, the results of a recovery and its
//! refusals all take that step from here.
//!
//! 1. A disk that is not mounted comes first, because all else about its member may change with it.
//! 2. So does the old volume of a container that has got a new one.
//! 3. If no disk has data, and nothing shows an earlier cluster, the members may be about to start for the first time.
//! 4. Otherwise all obstacles are removed together. Only a recovery knows in which order the members may then start.

use etcdsh_base::screen::join_with_and;
use etcdsh_base::units::quote_argument;
use etcdsh_host::platform::Platform;
use etcdsh_host::{MemberAddresses, ProcessExit, SettingEdit, StartObstacle, suggest_setting_commands};
use etcdsh_observe::state::RECOVER_ADVICE;
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::evidence::ProcessFact;
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};
use itertools::Itertools;

use super::command::{format_rejoin, format_source};
use super::exits::{UNKNOWN_REPAIR, has_quorum_without};
use super::planner::RecoveryPlan;
use super::request::RecoveryRequest;
use super::unmounted::suggest_mounts;

const IF_NEW: &str = "if the cluster is new and has never had data";
const RESTORE: &str = "check that the data volumes are mounted, or run `cluster recover --backup LOCATION`";

/// Returns the step for the whole cluster; none if only its data decide.
pub fn suggest_host_steps(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Option<String> {
    let is_kept = |member: &&DiagnosedMember<'_>| member.may_be_member() && !request.lost.contains(&member.name);
    let members = diagnosis.members.iter().filter(is_kept).collect_vec();
    if let Some(mounts) = suggest_mounts(&members, request) {
        return Some(mounts);
    }

    // A check does not read the backups.
    let start = suggest_first_start(diagnosis).filter(|_| diagnosis.evidence.setup.lacks_backups);
    let blocked = members.into_iter().filter(|member| needs_repair(member)).collect_vec();
    let steps = match start {
        Some(start) => format!("{start}. Otherwise {RESTORE}"),
        None if blocked.is_empty() => return None,
        None => suggest_repairs(diagnosis, &blocked),
    };

    match suggest_old_volume(diagnosis).filter(|_| !diagnosis.evidence.view.has_quorum()) {
        Some(first) => Some(format!("{first}. Otherwise {steps}")),
        None => Some(steps),
    }
}

/// Says how the hosts come back that a serving member has removed by a start with --force-new-cluster.
pub(super) fn suggest_after_forced_start(diagnosis: &ClusterDiagnosis<'_>, plan: &RecoveryPlan<'_>) -> Option<String> {
    let forced = diagnosis.members.iter().find(|member| member.is_serving)?;
    let repair = forced.details.supervisor.describe_repair(&forced.details.obstacles)?;

    // The others may have writes that it lacks.
    let others = diagnosis.members.iter().filter(|host| host.view.is_none()).collect_vec();
    let then = if plan.refusals.is_empty() {
        format!("run {}", format_rejoin(diagnosis, &others))
    } else {
        RECOVER_ADVICE.to_owned()
    };
    Some(format!("on {}, {repair}; then {then}", forced.name))
}

pub fn needs_repair(member: &DiagnosedMember<'_>) -> bool {
    member.state.is_blocked() || !member.details.obstacles.is_empty()
}

/// Says how to remove the obstacles of some members, and what follows.
pub(super) fn suggest_repairs(diagnosis: &ClusterDiagnosis<'_>, members: &[&DiagnosedMember<'_>]) -> String {
    if let Some(edits) = find_command_edits(members) {
        let is_all = members.len() == diagnosis.evidence.view.members.len();
        let names = members.iter().filter(|_| !is_all).map(|member| quote_argument(&member.name)).collect_vec();
        return suggest_setting_commands(edits, &names, false);
    }

    // A new container would lose the data anyway.
    if let [only] = members
        && has_quorum_without(diagnosis, only)
        && only.details.obstacles.iter().any(StartObstacle::may_edit_definition)
        && let Some(remedy) = only.details.supervisor.storage.suggest_replacement(&only.name, &only.details.obstacles)
    {
        return only.details.supervisor.name_service(&remedy);
    }

    let steps = describe_on_hosts(diagnosis, members, |member| list_repair_steps(diagnosis, member));
    if members.iter().all(|member| needs_restart(member)) {
        steps
    } else {
        format!("{steps}; then run `cluster recover`")
    }
}

/// Returns the edits with which `setting set` would repair and start all these members.
fn find_command_edits<'m>(members: &[&'m DiagnosedMember<'_>]) -> Option<&'m [SettingEdit]> {
    let has_own_data = |member: &&DiagnosedMember<'_>| {
        member.hidden_state.is_none() && member.valid_copy().is_some() && !member.details.supervisor.is_down()
    };
    let obstacles = members.iter().flat_map(|member| &member.details.obstacles).filter(|found| found.has_repair());
    let edits = obstacles.map(|found| found.command_edits.as_slice()).all_equal_value().ok()?;
    (members.iter().all(has_own_data) && !edits.is_empty()).then_some(edits)
}

/// A recovery leaves a running member alone, so it would keep its old listeners.
fn needs_restart(member: &DiagnosedMember<'_>) -> bool {
    member.process == ProcessFact::Running && member.details.obstacles.iter().any(|found| found.allows_start)
}

fn list_repair_steps(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> Vec<String> {
    let evidence = diagnosis.evidence;
    let supervisor = &member.details.supervisor;
    let mut steps = Vec::new();

    // Wiped members that start together bootstrap an empty cluster.
    let is_wiped = member.hidden_state == Some(MemberState::NoData);
    if is_wiped && member.process == ProcessFact::Restarting && !evidence.view.has_quorum() {
        steps.push(evidence.setup.describe_for(&member.name, Platform::describe_stop));
    }

    steps.extend(supervisor.describe_repair(&member.details.obstacles));
    if supervisor.is_down() {
        steps.push(supervisor.suggest_start());
    } else if needs_restart(member) {
        steps.push(describe_start(diagnosis, member));
    }

    if steps.is_empty() { vec![UNKNOWN_REPAIR.to_owned()] } else { steps }
}

fn describe_start(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> String {
    let of_platform = || diagnosis.evidence.setup.describe_for(&member.name, Platform::describe_start);
    member.details.supervisor.describe_restart().unwrap_or_else(of_platform)
}

/// Words the steps of each member, and names those together that have the same.
fn describe_on_hosts(
    diagnosis: &ClusterDiagnosis<'_>,
    members: &[&DiagnosedMember<'_>],
    list_steps: impl Fn(&DiagnosedMember<'_>) -> Vec<String>,
) -> String {
    let texts = members.iter().map(|member| (list_steps(member).join(", and "), member.name.clone())).collect_vec();

    let describe = |text: &String| {
        let names = texts.iter().filter(|(own, _)| own == text).map(|(_, name)| name.clone()).collect_vec();
        let is_all = names.len() > 2 && names.len() == diagnosis.members.len();
        format!("on {}, {text}", if is_all { "all members".to_owned() } else { join_with_and(&names) })
    };
    texts.iter().map(|(text, _)| text).unique().map(describe).join("; ")
}

/// Says what to try before a restore, if no disk has data: an old volume may have them, or there never were any.
pub(super) fn prefer_empty_disk_repair(
    diagnosis: &ClusterDiagnosis<'_>,
    request: &RecoveryRequest,
    restore: String,
) -> String {
    let has_history = !request.history.missing.is_empty() || request.history.problem.is_some();
    match suggest_old_volume(diagnosis).or_else(|| suggest_first_start(diagnosis).filter(|_| !has_history)) {
        Some(first) => format!("{first}. Otherwise {restore}"),
        None => restore,
    }
}

pub(super) fn suggest_old_volume(diagnosis: &ClusterDiagnosis<'_>) -> Option<String> {
    let mut empty = diagnosis.members.iter().filter(|member| member.data_state() == MemberState::NoData);
    empty.find_map(|member| {
        let supervisor = &member.details.supervisor;
        Some(format!("on {}, {}", member.name, supervisor.name_service(&supervisor.storage.suggest_old_volume()?)))
    })
}

/// Returns true if no disk, no log and no earlier call shows that the cluster has ever served.
fn may_be_new(diagnosis: &ClusterDiagnosis<'_>) -> bool {
    let is_unused = |member: &DiagnosedMember<'_>| {
        let is_empty = member.disk == Ok(None) || member.copy().is_some_and(DataCopy::is_blank);
        is_empty && !member.is_serving && !member.details.has_served
    };
    !diagnosis.evidence.setup.has_history && diagnosis.members.iter().all(is_unused)
}

/// A start bootstraps an empty cluster, and only the operator knows whether that is right.
fn suggest_first_start(diagnosis: &ClusterDiagnosis<'_>) -> Option<String> {
    let has_no_files = |member: &&DiagnosedMember<'_>| member.disk == Ok(None);
    if !may_be_new(diagnosis) {
        return None;
    }

    // The ID of a cluster comes from its initial-cluster and its token, and no edit changes it afterwards.
    if !diagnosis.members.iter().any(|member| has_no_files(&member)) {
        let first = diagnosis.members.iter().find(|member| member.state == MemberState::OtherCluster)?;
        let command = format_source(&RecoveryRequest::default(), first);
        return Some(format!("{IF_NEW}: run {command}, which joins members that began with different lists or tokens"));
    }

    let joins = |member: &DiagnosedMember<'_>| {
        member.details.addresses.as_ref().is_some_and(MemberAddresses::joins_existing_cluster)
    };
    let lacks_founder = diagnosis.members.iter().all(joins);

    let list_steps = |member: &DiagnosedMember<'_>| {
        let supervisor = &member.details.supervisor;
        let mut obstacles = member.details.obstacles.clone();
        obstacles
            .extend(member.details.addresses.as_ref().filter(|_| lacks_founder).and_then(|it| it.plan_bootstrap()));

        let is_unexplained = supervisor.failure().is_some_and(ProcessExit::is_crash);
        let repair = supervisor.describe_repair(&obstacles).or(is_unexplained.then(|| UNKNOWN_REPAIR.to_owned()));
        repair.into_iter().chain([describe_start(diagnosis, member)]).collect()
    };

    let members = diagnosis.members.iter().filter(|member| has_no_files(member) || needs_repair(member)).collect_vec();
    let steps = describe_on_hosts(diagnosis, &members, list_steps);
    Some(format!("{IF_NEW}: {steps}"))
}
