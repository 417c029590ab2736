//! What to do about a member whose processes end, although it has no known obstacle.

use etcdsh_base::units::quote_argument;
use etcdsh_host::{ProcessExit, StartObstacle};
use etcdsh_observe::state::evidence::ProcessFact;
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};

pub(super) const UNKNOWN_REPAIR: &str = "remove the cause that its log shows";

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
        && let Some(remedy) = supervisor.storage.suggest_replacement(&member.name, &[])
    {
        return Some(supervisor.name_service(&remedy));
    }

    // Without a count of restarts, only the log shows a loop.
    let has_known_cause = member.exit.is_some() || member.details.earlier_failure.is_some();
    let is_logged_loop = member.details.keeps_restarting && !has_known_cause && !member.details.is_disk_busy;
    if supervisor.failure().map_or(is_logged_loop, ProcessExit::is_crash) {
        let replacement = suggest_replacement(diagnosis, member)?;
        let step = supervisor.failure().and_then(|exit| exit.repair.as_deref()).unwrap_or(UNKNOWN_REPAIR);
        let repair = supervisor
            .describe_repair(&[StartObstacle { edits_container: true, ..StartObstacle::new(None, "", step) }])?;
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

pub(super) fn has_quorum_without(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> bool {
    let serving = diagnosis.members.iter().filter(|other| other.is_voter() && other.state.is_serving());
    member.is_voter() && !member.is_serving && serving.count() >= diagnosis.evidence.view.quorum_size()
}
