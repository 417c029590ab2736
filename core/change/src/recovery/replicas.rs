//! Compares the replicas and the claims of a StatefulSet with the members. Everything here is pure.

use etcdsh_base::screen::join_with_and;
use etcdsh_base::units::escape_word;
use etcdsh_client::profile::SetLayout;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::state::evidence::{ClusterEvidence, MemberEvidence};
use etcdsh_observe::state::small_cluster::{has_first_members, is_restored};
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember};
use etcdsh_observe::state::{SetFault, SetFaultKind};
use itertools::Itertools;

use super::command::{RecoverCommand, format_lost, format_rejoin};
use super::planner::{Members, RecoveryRequest};
use super::refusal::RecoveryRefusal;

fn locate(layout: &SetLayout, member: &MemberEvidence) -> Option<usize> {
    layout.locate_member(&member.name, &member.peer_urls)
}

fn lacks_replica(layout: &SetLayout, member: &MemberEvidence) -> bool {
    locate(layout, member).is_some_and(|position| position > layout.replicas)
}

fn join_names(members: &[&DiagnosedMember<'_>]) -> String {
    join_with_and(&members.iter().map(|member| escape_word(&member.name)).collect::<Vec<_>>())
}

/// Refuses a recovery for what the replicas and the claims show, whatever the disks have.
pub fn refuse_for_replicas<'d>(
    diagnosis: &'d ClusterDiagnosis<'d>,
    lost: &[String],
    allows_claims: bool,
) -> Option<RecoveryRefusal<'d>> {
    let layout = diagnosis.evidence.layout.as_ref()?;
    let kept = || diagnosis.members.iter().filter(|member| member.view.is_some() && !lost.contains(&member.name));

    let members: Members<'d> = kept().filter(|member| lacks_replica(layout, member)).collect();
    if !members.is_empty() {
        return Some(RecoveryRefusal::ScaledDown { layout, members });
    }

    let needs_rebuild = kept().filter(|member| member.is_voter()).count() < diagnosis.evidence.view.quorum_size();
    if needs_rebuild && !allows_claims { refuse_remaining_claims(diagnosis, lost) } else { None }
}

/// Refuses a new cluster while Kubernetes could start the old one beside it.
pub(super) fn refuse_remaining_claims<'d>(
    diagnosis: &'d ClusterDiagnosis<'d>,
    lost: &[String],
) -> Option<RecoveryRefusal<'d>> {
    let layout = diagnosis.evidence.layout.as_ref()?;

    let mut members: Members<'d> = diagnosis.members.iter().filter(|member| lost.contains(&member.name)).collect();
    members.retain(|member| locate(layout, member).is_some_and(|position| layout.may_have_claim(position)));
    if members.is_empty() { None } else { Some(RecoveryRefusal::ClaimsRemain { layout, members }) }
}

fn suggest_scaling(layout: &SetLayout, diagnosis: &ClusterDiagnosis<'_>) -> Option<String> {
    let needed = layout.find_needed_replicas(diagnosis.evidence.view.members.iter().map(|listed| &listed.member))?;
    Some(format!("scale the StatefulSet back with {}", layout.format_scale(needed)))
}

pub(super) fn render_scaled_down(
    layout: &SetLayout,
    members: &[&DiagnosedMember<'_>],
    diagnosis: &ClusterDiagnosis<'_>,
    request: &RecoveryRequest,
) -> StepRefusal {
    let names = join_names(members);
    let message = format!("{}, which leaves no pod for {names}", layout.describe_replicas());

    let mut remedy = suggest_scaling(layout, diagnosis).unwrap_or_else(|| layout.suggest_scaling_back());
    if diagnosis.evidence.view.has_quorum() {
        remedy += &format!(". To go on without {names} instead, run {}", format_lost(diagnosis, request, members));
    }
    refusal(RefusalCode::MemberUnknown, message, remedy)
}

pub(super) fn render_remaining_claims(
    layout: &SetLayout,
    members: &[&DiagnosedMember<'_>],
    diagnosis: &ClusterDiagnosis<'_>,
    request: &RecoveryRequest,
) -> StepRefusal {
    let message = format!(
        "the claims of {} {}: they may have later writes, and pods that start on them can form a second cluster beside the rebuilt one",
        join_names(members),
        if layout.claims.is_some() { "still exist" } else { "cannot be listed, and may still exist" }
    );

    let first = suggest_scaling(layout, diagnosis)
        .unwrap_or_else(|| "bring back the nodes of those pods, and run `cluster recover`".to_owned());
    let command = RecoverCommand::repeat(request).with_allowed(RefusalCode::ClaimsRemain);
    let remedy = format!("{first}, which loses no write. Only if those volumes are gone for good, run {command}");
    refusal(RefusalCode::ClaimsRemain, message, remedy)
}

/// Lists the pods and the claims that are outside a cluster with a quorum.
pub fn list_set_faults(diagnosis: &ClusterDiagnosis<'_>) -> Vec<SetFault> {
    let evidence = diagnosis.evidence;
    let Some(layout) = &evidence.layout else { return Vec::new() };
    if !evidence.view.has_quorum() {
        return Vec::new();
    }

    // Until one of two clusters is chosen, nothing should join or be deleted.
    let rivals: Members<'_> = diagnosis.members.iter().filter(|member| member.details.has_other_leader).collect();
    if !rivals.is_empty() {
        return vec![SetFault {
            kind: SetFaultKind::SecondCluster,
            message: format!(
                "a second cluster serves on {}, so clients of the StatefulSet {} read and write different data",
                join_names(&rivals),
                layout.name
            ),
            remedy: "stop the clients, and run `cluster recover --dry-run`, which shows what each cluster holds, and how to join them"
            .to_owned(),
        }];
    }

    check_outside_pods(layout, diagnosis).into_iter().chain(check_idle_claims(layout, evidence)).collect()
}

fn check_outside_pods(layout: &SetLayout, diagnosis: &ClusterDiagnosis<'_>) -> Option<SetFault> {
    let pods: Members<'_> = diagnosis.members.iter().filter(|host| host.has_host && host.view.is_none()).collect();
    if pods.is_empty() {
        return None;
    }

    let describe = |host: &&DiagnosedMember<'_>| match host.details.supervisor.describe_problem() {
        Some(status) => format!("{} is no member, and {status}", host.name),
        None => format!("{} is no member, but has a pod", host.name),
    };
    let message = pods.iter().map(describe).join("; ");

    // Two pods on empty volumes could bootstrap a cluster, so one has to join before the next claim is deleted.
    let (unscheduled, startable): (Members<'_>, Members<'_>) =
        pods.iter().partition(|host| is_unscheduled(layout, host));
    let mut remedy = match unscheduled.first() {
        Some(host) if startable.is_empty() => {
            let repair = suggest_for_pod(diagnosis.evidence, &host.name)?;
            format!("{repair}. When the pod has a node, run {}", format_rejoin(diagnosis, &[host]))
        }
        _ => suggest_rejoin(layout, diagnosis, &startable),
    };

    let rest = layout.replicas.saturating_sub(pods.len());
    let are_last = pods.iter().all(|host| locate(layout, host) > Some(rest));
    if are_last && rest == diagnosis.evidence.view.members.len() {
        remedy += &format!(". To keep the cluster at its present size instead, run {}", layout.format_scale(rest));
    }
    Some(SetFault { kind: SetFaultKind::OutsidePods, message, remedy })
}

/// Says how pods become members: with a recovery, unless that would be refused.
fn suggest_rejoin(layout: &SetLayout, diagnosis: &ClusterDiagnosis<'_>, pods: &[&DiagnosedMember<'_>]) -> String {
    let rollback = pods.iter().find_map(|host| layout.rollbacks.get(&host.name));
    if let Some(repair) = layout.other_repair.as_ref().or(rollback) {
        return repair.clone();
    }
    let Some(obstacle) = &layout.hold_obstacle else { return format!("run {}", format_rejoin(diagnosis, pods)) };

    let first = pods.first().and_then(|host| locate(layout, host));
    let step = match first.filter(|position| may_delete_claims(layout, diagnosis.evidence, *position)) {
        Some(position) => {
            format!("give one pod at a time an empty volume, with {}", layout.format_deletion(&[position]))
        }
        None => "move the files on the volume of one pod at a time aside, and delete that pod".to_owned(),
    };
    format!("{step}; unless its script then adds it, use `member add`. etcdsh cannot do that, because {obstacle}")
}

fn is_unscheduled(layout: &SetLayout, host: &MemberEvidence) -> bool {
    locate(layout, host).is_some_and(|position| layout.unscheduled.contains(&position))
}

/// Says what to do about a member whose pod no node takes, while the others serve.
pub(super) fn suggest_for_unscheduled(
    diagnosis: &ClusterDiagnosis<'_>,
    member: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> Option<String> {
    let layout = diagnosis.evidence.layout.as_ref()?;
    if !diagnosis.evidence.view.has_quorum() || !is_unscheduled(layout, member) {
        return None;
    }

    let command = format_lost(diagnosis, request, &[member]);
    Some(format!("give its pod a node. If its volume is gone for good, first remove the member with {command}"))
}

/// Says how a host gets a pod on a node, if it has none.
pub fn suggest_for_pod(evidence: &ClusterEvidence, name: &str) -> Option<String> {
    let layout = evidence.layout.as_ref()?;
    let position = layout.locate_member(name, &[])?;
    if position > layout.replicas {
        let scale = layout.format_scale(layout.replicas + 1);
        return Some(format!(
            "{}; add one pod with {scale}, and let it join before you add another",
            layout.describe_replicas()
        ));
    }
    if !layout.unscheduled.contains(&position) {
        return None;
    }

    let pod = layout.name_pod(position);
    if may_delete_claims(layout, evidence, position) {
        let deletion = layout.format_deletion(&[position]);
        return Some(format!("if the volume of {pod} is gone with its node, give it a new one with {deletion}"));
    }
    Some(format!("`{} describe pod {pod}` shows why no node takes it", layout.kubectl))
}

fn check_idle_claims(layout: &SetLayout, evidence: &ClusterEvidence) -> Option<SetFault> {
    let mut positions = layout.list_idle_positions();
    positions.retain(|position| !has_member(layout, evidence, *position));
    if positions.is_empty() {
        return None;
    }

    let claims: Vec<_> =
        positions.iter().flat_map(|position| layout.list_claims(*position)).map(|claim| escape_word(claim)).collect();
    let message = format!(
        "no member uses {}, and further replicas would start on the old data there, which can give a second cluster",
        join_with_and(&claims)
    );

    let remedy = if positions.iter().all(|position| may_delete_claims(layout, evidence, *position)) {
        format!("before you scale up, run {}. Then add only one replica at a time", layout.format_deletion(&positions))
    } else {
        "keep them until you have checked the keys of this cluster: it may have started empty, or on outdated data"
            .to_owned()
    };
    Some(SetFault { kind: SetFaultKind::IdleClaims, message, remedy })
}

fn has_member(layout: &SetLayout, evidence: &ClusterEvidence, position: usize) -> bool {
    evidence.members.iter().any(|member| member.view.is_some() && locate(layout, member) == Some(position))
}

/// Returns true if a pod has claims, and the real cluster serves without it.
fn may_delete_claims(layout: &SetLayout, evidence: &ClusterEvidence, position: usize) -> bool {
    let view = &evidence.view;
    let is_small = view.members.len() * 2 <= layout.positions.len();
    let may_be_new = is_small && has_first_members(view) && !is_restored(evidence);

    view.has_quorum()
        && !may_be_new
        && evidence.find_successor_of_serving().is_none()
        && !has_member(layout, evidence, position)
        && !layout.list_claims(position).is_empty()
}
