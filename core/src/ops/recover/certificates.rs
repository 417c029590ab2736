//! The faults in the members' TLS files, which a recovery names but does not repair.

use etcdsh_base::member::Member;
use etcdsh_base::severity::Severity;
use etcdsh_change::actions::recover_cluster::RecoveryStep;
use etcdsh_change::plan::refusals::refuse_futile_starts;
use etcdsh_host::StartObstacle;
use etcdsh_observe::diagnosis::FindingCode;
use etcdsh_observe::diagnosis::checks::check_tls;
use etcdsh_observe::diagnosis::facts::ClusterFacts;
use etcdsh_observe::diagnosis::facts::certificates::gather_tls_files_of;
use etcdsh_observe::diagnosis::finding::{ClusterFinding, build_rows};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::state::evidence::ProcessFact;

use super::round::PlannedRound;
use crate::ops::doctor::examine_tls_files;
use crate::ops::prelude::*;

/// Reads the files of the members that stay, if their hosts have responded.
pub(super) async fn read_files(round: &PlannedRound<'_>) -> Result<ClusterFacts> {
    let diagnosis = round.input.diagnosis;
    let is_wanted = |view: &MemberView| {
        let name = &view.member.name;
        !round.request.left_out.contains_key(name)
            && diagnosis.members.iter().any(|member| member.name == *name && member.process != ProcessFact::Unknown)
    };
    round.input.ctx.run_cancellable(gather_tls_files_of(round.input.ctx, &diagnosis.evidence.view, is_wanted)).await
}

fn is_started(round: &PlannedRound<'_>, name: &String) -> bool {
    let starts = |action: &ChangeAction| match action {
        ChangeAction::Recovery(RecoveryStep::StartWithData { members, .. }) => members.contains(name),
        _ => action.traits().starts_process && action.host_name() == Some(name),
    };
    round.recovery.new_cluster.is_some() || round.recovery.steps.iter().any(|step| starts(&step.action))
}

/// Lists the faults of stopped members, if the plan also starts one that has none.
pub(super) fn list_obstacles(
    round: &PlannedRound<'_>,
    files: &ClusterFacts,
    allowed: &[RefusalCode],
) -> Vec<(String, StartObstacle)> {
    let mut obstacles = Vec::new();
    let mut has_fit_member = false;
    for member in round.input.diagnosis.members.iter().filter(|member| is_started(round, &member.name)) {
        let mut refusals = refuse_starts(round, files, |other| other.name == member.name);
        refusals.retain(|refusal| !allowed.contains(&refusal.code));

        has_fit_member |= refusals.is_empty();
        let convert = |found: StepRefusal| (member.name.clone(), StartObstacle::new(None, found.message, found.remedy));
        obstacles.extend(refusals.into_iter().map(convert));
    }

    if has_fit_member && round.recovery.new_cluster.is_none() { obstacles } else { Vec::new() }
}

/// Refuses to start those of some members that could not serve with their certificates.
pub(super) fn refuse_starts(
    round: &PlannedRound<'_>,
    files: &ClusterFacts,
    is_wanted: impl Fn(&Member) -> bool,
) -> Vec<StepRefusal> {
    let is_rebuild = round.recovery.new_cluster.is_some();
    let is_stopped_first = |member: &Member| {
        let known = &round.input.diagnosis.members;
        is_rebuild && known.iter().any(|known| known.name == member.name && known.process == ProcessFact::Running)
    };

    refuse_futile_starts(files, |member| is_wanted(member) && is_started(round, &member.name), is_stopped_first)
}

/// Lists the faults that keep members from serving, now or after their next start.
pub(super) async fn list_faults(round: &PlannedRound<'_>) -> Vec<ClusterFinding> {
    let mut findings = read_files(round).await.map(|facts| check_tls(&facts)).unwrap_or_default();
    findings.retain(|found| found.refusal.is_some() || found.code == FindingCode::AUTHORITY_NOT_LOADED);
    findings
}

pub(super) fn describe_faults(findings: Vec<ClusterFinding>, members: usize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut rows = build_rows(findings, members).into_iter().peekable();
    while let Some(row) = rows.next() {
        let member = row.member.map(|name| format!("{name}: ")).unwrap_or_default();
        let is_repeated = rows.peek().is_some_and(|next| next.remedy == row.remedy);
        let remedy = if is_repeated { String::new() } else { format!("; {}", row.remedy) };
        lines.push(format!("{member}{}{remedy}", row.message));
    }
    lines
}

/// Says what the files on the hosts show about a failed handshake.
pub(super) async fn explain_handshake(ctx: &CallContext<'_>, error: Error) -> Error {
    let mut findings = examine_tls_files(ctx).await.unwrap_or_default();
    findings.retain(|found| found.severity == Severity::Error);
    for line in describe_faults(findings, 0) {
        ctx.warn(line);
    }
    error
}
