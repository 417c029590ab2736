//! The repair of a member whose last start has failed.

use etcdsh_base::units::quote_argument;
use etcdsh_host::platform::Platform;
use etcdsh_host::{DataAccess, ExitCause, ProcessExit, format_chown};
use etcdsh_observe::state::evidence::ProcessFact;
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};
use itertools::Itertools;

const UNKNOWN_REPAIR: &str = "remove the cause that its log shows";

/// Suggests the repair of a member that cannot start. Only a recovery knows in which order the members may start.
pub(super) fn suggest_repair(member: &DiagnosedMember<'_>) -> String {
    let supervisor = &member.details.supervisor;
    if supervisor.is_down() {
        return format!("on {}, {}. Then run `cluster recover`", member.name, supervisor.suggest_start());
    }

    let cause = member.exit.as_ref().map(|(cause, _)| *cause);
    let repair = cause.and_then(ExitCause::obstacle).map_or(UNKNOWN_REPAIR, |obstacle| obstacle.repair);
    let mut repair = supervisor.complete_repair(cause, repair);
    if let Some(access) = &member.details.access {
        repair += &format!(": {}", suggest_chown(access));
    }
    format!("on {}, {repair}; then run `cluster recover`", member.name)
}

fn suggest_chown(access: &DataAccess) -> String {
    let chown = format_chown(access.user.as_deref().unwrap_or("USER"), &access.directories);
    let paths = access.directories.iter().map(|path| quote_argument(path)).join(" ");
    let create = if access.owners.is_empty() { format!("mkdir -p {paths} && ") } else { String::new() };
    let unknown =
        if access.user.is_some() { "" } else { " (nothing shows etcd's user, so look for it in what starts etcd)" };
    format!("`{create}{chown}`{unknown}")
}

/// Says what to try before a restore, if no disk has data: there may never have been any, or an old volume has them.
pub(super) fn prefer_empty_disk_repair(diagnosis: &ClusterDiagnosis<'_>, restore: String) -> String {
    match suggest_for_empty_disks(diagnosis) {
        Some(first) => format!("{first}. Otherwise {restore}"),
        None => restore,
    }
}

fn suggest_for_empty_disks(diagnosis: &ClusterDiagnosis<'_>) -> Option<String> {
    let empty: Vec<_> = diagnosis.members.iter().filter(|member| member.state == MemberState::NoData).collect();
    let suggest_volume = |member: &&DiagnosedMember<'_>| {
        Some(format!("on {}, {}", member.name, member.details.supervisor.storage.suggest_old_volume()?))
    };
    if let Some(remedy) = empty.iter().find_map(suggest_volume) {
        return Some(remedy);
    }

    // A start bootstraps an empty cluster, which is right only for a new one.
    let suggest_owner = |member: &&DiagnosedMember<'_>| {
        let chown = suggest_chown(member.details.access.as_ref()?);
        let start = diagnosis.evidence.setup.describe_for(&member.name, Platform::describe_start);
        Some(format!("on {}, run {chown}, and {start}", member.name))
    };
    let repairs = empty.iter().filter_map(suggest_owner).join("; ");
    if repairs.is_empty() || empty.len() < diagnosis.members.len() {
        return None;
    }
    Some(format!(
        "if the cluster is new and has never had data, make etcd's user the owner of its data directory: {repairs}"
    ))
}

/// Suggests what to do about a member whose processes end for a reason that neither its disk nor its log explains.
pub(super) fn suggest_for_exits(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> Option<String> {
    let supervisor = &member.details.supervisor;
    let has_no_cause = matches!(member.state, MemberState::Stopped | MemberState::Waiting | MemberState::Unknown);
    if member.view.is_none() || !has_no_cause {
        return None;
    }

    // A new container does not help a process that runs, or that this host only fails to reach.
    let has_ended = matches!(member.process, ProcessFact::Stopped | ProcessFact::Restarting);
    if (has_ended || supervisor.restart_loop().is_some())
        && has_quorum_without(diagnosis, member)
        && let Some(remedy) = supervisor.storage.suggest_replacement(&member.name)
    {
        return Some(remedy);
    }

    // Without a count of restarts, only the log shows a loop.
    let has_known_cause = member.exit.is_some() || member.details.earlier_failure.is_some();
    let is_logged_loop = member.details.keeps_restarting && !has_known_cause && !member.details.is_disk_busy;
    if supervisor.failure().map_or(is_logged_loop, ProcessExit::is_crash) {
        let replacement = suggest_replacement(diagnosis, member)?;
        let repair = supervisor.failure().and_then(|exit| exit.repair.as_deref());
        let repair = supervisor.complete_repair(None, repair.unwrap_or(UNKNOWN_REPAIR));
        return Some(format!("{repair}, and run `cluster recover`; {replacement}"));
    }
    let exit = supervisor.failure()?;

    // Probes and time limits also stop a member that only waits for the others.
    let view = &diagnosis.evidence.view;
    let may_have_waited = exit.is_failed_start && !view.has_quorum() && view.voters().count() > 1;
    if may_have_waited || supervisor.restart_loop().is_none() {
        return None;
    }
    Some(format!("{}. After the repair, run `cluster recover`", supervisor.suggest_for_loop()))
}

/// Returns that remedy for the whole cluster if it has no other fault. Another start would then repair nothing.
pub(super) fn suggest_for_only_exits(diagnosis: &ClusterDiagnosis<'_>) -> Option<String> {
    let mut first = None;
    for member in diagnosis.members.iter().filter(|member| member.view.is_some()) {
        if let Some(remedy) = suggest_for_exits(diagnosis, member) {
            first.get_or_insert(format!("for {}, {remedy}", member.name));
        } else if !member.state.is_serving() && member.state != MemberState::Waiting {
            return None;
        }
    }
    first
}

/// Suggests the replacement of a voter that does not start with its own files, if a quorum serves without it.
pub fn suggest_replacement(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> Option<String> {
    if !has_quorum_without(diagnosis, member) {
        return None;
    }

    Some(format!(
        "unless the cause is in its settings or its host, `member replace {}` repairs it: that archives its files, and \
         copies the data from the quorum",
        quote_argument(&member.name)
    ))
}

fn has_quorum_without(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> bool {
    let serving = diagnosis.members.iter().filter(|other| other.is_voter() && other.state.is_serving());
    member.is_voter() && !member.is_serving && serving.count() >= diagnosis.evidence.view.quorum_size()
}
