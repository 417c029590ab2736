//! The states and the remedies that checks show. Everything here is pure.

use etcdsh_base::id::ClusterId;
use etcdsh_observe::state::evidence::{ClusterEvidence, ProcessFact};
use etcdsh_observe::state::facts::RecoveryFacts;
use etcdsh_observe::state::inference::infer_intended;
use etcdsh_observe::state::small_cluster::{is_bootstrapped_alone, is_restored, lacks_members};
use etcdsh_observe::state::states::{ClusterDiagnosis, DataChoice, DiagnosedMember, MemberState};
use etcdsh_observe::state::{ClusterAdvice, MemberAdvice, RECOVER_ADVICE};

use super::advice::{STEPS_BY_HAND, advise_on_member, describe_plan, describe_successor};
use super::by_hand::needs_steps_by_hand;
use super::failed_start::{suggest_for_exits, suggest_for_only_exits, suggest_repair};
use super::planner::{LoneMember, RecoveryPlan, RecoveryRequest, plan_recovery};
use super::refusal::RecoveryRefusal;
use super::replicas::list_set_faults;
use super::warnings::describe_outsiders;

const READ_DISKS: &str = "run `cluster recover`, which reads the disks, and refuses to lose writes";

/// Diagnoses a cluster, and takes the remedies from the plan of `cluster recover`. Also returns a warning if it is the wrong cluster.
pub fn advise_on_cluster(
    facts: &RecoveryFacts,
    evidence: &ClusterEvidence,
    lone: Option<LoneMember>,
) -> (ClusterAdvice, Option<String>) {
    let successor = evidence.lineage.find_successor(evidence.view.cluster_id);
    let request = RecoveryRequest { successor, lone, ..RecoveryRequest::default() };
    let diagnosis = ClusterDiagnosis::new(evidence, DataChoice::default());
    let plan = plan_recovery(&diagnosis, &request);
    let wrong = find_wrong_cluster(facts, evidence);
    // A recovery would plan for other members, so the commands of this plan would not fit.
    let is_doubted = wrong.is_some() || infer_intended(facts, None).doubted.is_some();
    let whole =
        if is_doubted { Some(RECOVER_ADVICE.to_owned()) } else { suggest_for_whole(&diagnosis, &plan, &request) };
    let other_repair = evidence.layout.as_ref().and_then(|layout| layout.other_repair.clone());
    let advise = |member: &DiagnosedMember<'_>| match &whole {
        _ if member.state.is_blocked() => suggest_repair(member),
        Some(scale) if matches!(plan.refusals[..], [RecoveryRefusal::ScaledDown { .. }]) => scale.clone(),
        _ if let Some(remedy) = &other_repair
            && !member.is_serving
            && !evidence.is_not_reached(member) =>
        {
            remedy.clone()
        }
        _ if let Some(remedy) = suggest_for_exits(&diagnosis, member) => remedy,
        _ if member.details.is_disk_skipped && member.state == MemberState::Unknown => {
            format!("unless the cause is outside its data, {READ_DISKS}")
        }
        _ if member.details.is_disk_skipped => READ_DISKS.to_owned(),
        Some(_) if member.state == MemberState::Waiting => {
            "leave it running; `cluster recover --dry-run` shows the way back".to_owned()
        }
        Some(_) => RECOVER_ADVICE.to_owned(),
        None if member.has_host && member.state == MemberState::Unknown && member.find_access_failure().is_none() => {
            "run `cluster recover --dry-run`, which reads the member's disk if it can".to_owned()
        }
        None if needs_steps_by_hand(&diagnosis, member) => STEPS_BY_HAND.to_owned(),
        None if plan.left_alone.contains(&member.at) || evidence.is_not_reached(member) => {
            advise_on_member(&diagnosis, member, &request)
        }
        None => describe_plan(&diagnosis, &plan, Some(member)),
    };
    let mut remedy = suggest_for_only_exits(&diagnosis).or(whole.clone());
    if diagnosis.members.iter().any(|member| !member.is_serving && !evidence.is_not_reached(member)) {
        remedy = other_repair.clone().or(remedy);
    }
    if remedy.is_none() && plan.steps.is_empty() {
        let left =
            plan.left_alone.iter().filter_map(|at| diagnosis.members.get(*at)).min_by_key(|it| it.state.can_run());
        remedy = left.map(|member| format!("{}: {}", member.name, advise(member)));
        remedy = remedy.or_else(|| Some(format!("note that {}", describe_outsiders(&diagnosis, &plan, &request)?)));
    }
    let set_faults = if wrong.is_none() { list_set_faults(&diagnosis) } else { Vec::new() };
    let mut members = Vec::new();
    let mut warning = None;
    for member in &diagnosis.members {
        let Some(view) = &member.view else { continue };
        let mut state = member.state;
        let mut reason = member.reason.clone();
        if let Some(wrong) = &wrong
            && (member.is_serving || !evidence.view.accepts_writes())
        {
            (state, reason) = wrong.clone();
            let finding = if member.is_serving { "responds, but" } else { "does not serve, and" };
            warning.get_or_insert(format!("{} {finding} {reason}; run `cluster recover --dry-run`", member.name));
        }
        members.push(MemberAdvice {
            id: view.member.id,
            was_serving: view.is_serving(),
            state,
            reason,
            remedy: advise(member),
            has_supervisor_problem: member.details.supervisor.describe_problem().is_some(),
        });
    }
    let remedy = remedy.unwrap_or_else(|| describe_plan(&diagnosis, &plan, None));
    (ClusterAdvice { members, remedy, is_down: is_down(&diagnosis), set_faults }, warning)
}

/// Returns the remedy for all members, if the plan has none for each.
fn suggest_for_whole(
    diagnosis: &ClusterDiagnosis<'_>,
    plan: &RecoveryPlan<'_>,
    request: &RecoveryRequest,
) -> Option<String> {
    let evidence = diagnosis.evidence;
    Some(match plan.refusals.first() {
        // A check looks at the cluster that it has found, whereas a recovery chooses the newer one if it can read that.
        Some(_) if let Some(reason) = describe_successor(request) => {
            format!("start no member on the data of this cluster, because {reason}; {RECOVER_ADVICE}")
        }
        Some(RecoveryRefusal::NoHosts(_) | RecoveryRefusal::LoneMember(_)) => STEPS_BY_HAND.to_owned(),
        Some(
            refusal @ (RecoveryRefusal::AddressesChanged(_)
            | RecoveryRefusal::NeverStarted(_)
            | RecoveryRefusal::ScaledDown { .. }),
        ) => refusal.render(diagnosis, request).remedy,
        Some(RecoveryRefusal::OwnProcedure { .. }) => RECOVER_ADVICE.to_owned(),
        _ if !evidence.view.has_quorum() && evidence.members.iter().any(|it| it.details.is_disk_skipped) => {
            READ_DISKS.to_owned()
        }
        // The best copy may be on a disk that was not read.
        _ if !evidence.view.has_quorum() && evidence.members.iter().any(|it| it.details.summary.is_some()) => {
            RECOVER_ADVICE.to_owned()
        }
        Some(RecoveryRefusal::NoCopy | RecoveryRefusal::Unread(_) | RecoveryRefusal::Blocked(_)) => {
            "run `cluster recover --dry-run`, which reads all disks and backups, and shows the way back".to_owned()
        }
        refusal => {
            let rendered = refusal?.render(diagnosis, request);
            format!("{}; {}", rendered.message, rendered.remedy)
        }
    })
}

/// Returns true if the evidence shows that the cluster serves no client at all.
fn is_down(diagnosis: &ClusterDiagnosis<'_>) -> bool {
    let may_vote = |it: &&DiagnosedMember<'_>| {
        it.is_voter() && (it.is_serving || matches!(it.state, MemberState::Waiting | MemberState::Unknown))
    };
    let voters: Vec<_> = diagnosis.members.iter().filter(may_vote).collect();
    let view = &diagnosis.evidence.view;
    if voters.len() < view.quorum_size() {
        return true;
    }

    // If nothing at all is seen of these voters, this host may be the one that is cut off.
    let is_any_seen = view.statuses().next().is_some() || voters.iter().any(|voter| voter.has_host);
    is_any_seen && voters.iter().all(|voter| matches!(voter.peer_port, Some(Err(_))))
}

/// Returns the state of the members, if their cluster is not the one that the profile describes.
fn find_wrong_cluster(facts: &RecoveryFacts, evidence: &ClusterEvidence) -> Option<(MemberState, String)> {
    if !evidence.view.accepts_writes() {
        let is_read = evidence.members.iter().all(|member| member.view.is_none() || member.disk.is_ok());
        let reason = "it has the data of a cluster of its own, without most hosts of the profile";
        return (is_read && is_bootstrapped_alone(facts, evidence))
            .then(|| (MemberState::OtherCluster, reason.to_owned()));
    }
    if let Some(new) = find_replacement(evidence) {
        return Some((MemberState::Removed, format!("it serves old data: cluster {new} has replaced its cluster")));
    }
    if let Some(other) = find_larger_cluster(evidence) {
        let reason = format!("it serves a cluster of its own: other hosts of the profile have data of cluster {other}");
        return Some((MemberState::OtherCluster, reason));
    }
    if lacks_members(facts, evidence) {
        let others: Vec<_> = evidence.members.iter().filter(|it| it.view.is_none()).map(|it| &*it.name).collect();
        let reason = format!(
            "it may serve a cluster of its own: its member list lacks {}, and nothing shows a removal",
            others.join(" and ")
        );
        return Some((MemberState::OtherCluster, reason));
    }
    None
}

/// Finds the cluster that has replaced the serving one. Lost members can come back, and a wiped one bootstraps with its first settings.
fn find_replacement(evidence: &ClusterEvidence) -> Option<ClusterId> {
    let own = evidence.view.cluster_id;
    let running = evidence.members.iter().filter(|it| it.process == ProcessFact::Running);
    if let Some(new) =
        running.filter_map(|it| it.find_other_cluster(own)).find(|id| evidence.lineage.descends_from(*id, own))
    {
        return Some(new);
    }
    evidence.find_successor_of_serving().map(|successor| successor.cluster)
}

/// Finds another cluster whose data are on more hosts than this one has members, or on any if this one has no key.
fn find_larger_cluster(evidence: &ClusterEvidence) -> Option<ClusterId> {
    let view = &evidence.view;
    if is_restored(evidence) {
        return None;
    }
    let is_empty = view.newest_revision()?.0 <= 1 && view.members.len() == 1;
    let others: Vec<_> =
        evidence.members.iter().filter_map(|member| member.find_other_cluster(view.cluster_id)).collect();
    others.iter().copied().find(|id| {
        let hosts = others.iter().filter(|other| *other == id).count();
        (hosts > view.members.len() || is_empty) && !evidence.lineage.descends_from(view.cluster_id, *id)
    })
}
