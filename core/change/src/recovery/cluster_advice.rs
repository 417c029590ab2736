//! The states and the remedies that checks show. Everything here is pure.

use etcdsh_base::id::ClusterId;
use etcdsh_base::member::Member;
use etcdsh_base::screen::join_with_and;
use etcdsh_base::units::quote_argument;
use etcdsh_observe::state::evidence::{ClusterEvidence, ProcessFact};
use etcdsh_observe::state::facts::RecoveryFacts;
use etcdsh_observe::state::inference::infer_intended;
use etcdsh_observe::state::small_cluster::{has_first_members, is_bootstrapped_alone, is_restored, lacks_members};
use etcdsh_observe::state::states::{ClusterDiagnosis, DataChoice, DiagnosedMember, MemberState};
use etcdsh_observe::state::{ClusterAdvice, MemberAdvice, RECOVER_ADVICE};

use super::advice::{STEPS_BY_HAND, advise_on_member, describe_plan, describe_successor, suggest_from_log};
use super::by_hand::needs_steps_by_hand;
use super::exits::{suggest_for_exits, suggest_for_only_exits};
use super::host_advice::{HostProblem, suggest_access};
use super::next_step::{needs_repair, suggest_after_forced_start, suggest_host_steps, suggest_old_volume};
use super::old_data::explain_old_data;
use super::planner::{LoneMember, RecoveryPlan, RecoveryRequest, plan_recovery};
use super::refusal::RecoveryRefusal;
use super::replicas::list_set_faults;
use super::unmounted::suggest_mounts;
use super::warnings::describe_outsiders;

const READ_DISKS: &str = "run `cluster recover`, which reads the disks, and refuses to lose writes";

/// Diagnoses a cluster, and takes the remedies from the plan of `cluster recover`. Also returns a warning if it is the
/// wrong cluster.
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
    let started = if whole.is_none() { list_awaiting_start(&diagnosis, &plan) } else { Vec::new() };
    let advise = |member: &DiagnosedMember<'_>| match explain_old_data(facts, &diagnosis, member) {
        Some((_, remedy)) => remedy,
        None if started.contains(&member.at) => suggest_starts(&diagnosis, &[member.at]),
        None => suggest_for_member(&diagnosis, &plan, &request, member, whole.as_deref()),
    };

    // A rollout, or the installation of a StatefulSet, would undo a repair by hand.
    let other_repair = diagnosis.members.iter().find_map(|member| find_other_repair(evidence, member));
    let host_steps = match wrong {
        None => suggest_host_steps(&diagnosis, &request),
        Some(_) => suggest_after_forced_start(&diagnosis, &plan),
    };
    let has_host_steps = host_steps.is_some();

    let mut remedy = other_repair.or(host_steps).or_else(|| suggest_for_only_exits(&diagnosis)).or(whole.clone());
    if remedy.is_none() && !started.is_empty() {
        remedy = Some(suggest_starts(&diagnosis, &started));
    }
    if remedy.is_none() && plan.steps.is_empty() {
        let left_alone = plan.left_alone.iter().filter_map(|at| diagnosis.members.get(*at));
        if let Some(member) = left_alone.min_by_key(|member| member.state.can_run()) {
            remedy = Some(format!("{}: {}", member.name, advise(member)));
        } else if let Some(outsiders) = describe_outsiders(&diagnosis, &plan, &request) {
            remedy = Some(format!("note that {outsiders}"));
        }
    }

    let set_faults = if wrong.is_none() { list_set_faults(&diagnosis) } else { Vec::new() };
    let mut members = Vec::new();
    let mut warning = None;
    for member in &diagnosis.members {
        let Some(view) = &member.view else { continue };
        let mut state = member.state;
        let mut reason = member.reason.clone();
        let mut basis = member.basis;

        if let Some((old_data, _)) = explain_old_data(facts, &diagnosis, member) {
            (state, reason) = (MemberState::Removed, old_data);
        }

        if let Some(wrong) = &wrong
            && (member.is_serving || !evidence.view.accepts_writes())
        {
            (state, reason) = wrong.clone();
            basis = None;
            let finding = if member.is_serving { "responds, but" } else { "does not serve, and" };
            warning.get_or_insert(format!("{} {finding} {reason}; run `cluster recover --dry-run`", member.name));
        }

        members.push(MemberAdvice {
            id: view.member.id,
            was_serving: view.is_serving(),
            state,
            reason,
            basis,
            remedy: advise(member),
            has_supervisor_problem: member.details.supervisor.describe_problem().is_some(),
            awaits_others: list_possible_voters(&diagnosis).len() < evidence.view.quorum_size(),
            awaits_start: started.contains(&member.at),
        });
    }

    let remedy = remedy.unwrap_or_else(|| describe_plan(&diagnosis, &plan, None));
    let has_compared_data = evidence.has_compared_voters();
    let is_down = is_down(&diagnosis);
    (ClusterAdvice { members, remedy, is_down, has_host_steps, set_faults, has_compared_data }, warning)
}

/// Lists the positions of the members that `member stop` has stopped, if the cluster has no other fault. Without a
/// quorum, the order of the starts matters, which `cluster recover` knows.
fn list_awaiting_start(diagnosis: &ClusterDiagnosis<'_>, plan: &RecoveryPlan<'_>) -> Vec<usize> {
    let evidence = diagnosis.evidence;
    if !evidence.view.has_quorum() || !plan.only_starts() {
        return Vec::new();
    }

    let mut stopped = Vec::new();
    for member in diagnosis.members.iter().filter(|member| member.view.is_some() && !member.is_serving) {
        let has_other_fault = member.exit.is_some()
            || needs_repair(member)
            || member.details.supervisor.describe_problem().is_some()
            || find_other_repair(evidence, member).is_some();
        if member.state != MemberState::Stopped || !member.details.is_stopped_on_request || has_other_fault {
            return Vec::new();
        }
        stopped.push(member.at);
    }
    stopped
}

fn suggest_starts(diagnosis: &ClusterDiagnosis<'_>, positions: &[usize]) -> String {
    let members = positions.iter().filter_map(|at| diagnosis.members.get(*at));
    let commands: Vec<_> = members.map(|member| format!("`member start {}`", quote_argument(&member.name))).collect();
    format!("run {} to end the planned stop", join_with_and(&commands))
}

/// Returns what to do about a member that is down, if a rollout or the installation of its StatefulSet rules out a repair.
fn find_other_repair(evidence: &ClusterEvidence, member: &DiagnosedMember<'_>) -> Option<String> {
    if member.is_serving || evidence.is_not_reached(member) {
        return None;
    }

    let layout = evidence.layout.as_ref()?;
    layout.rollbacks.get(&member.name).or(layout.other_repair.as_ref()).cloned()
}

/// Returns the remedy for one member. `whole` is the remedy for all of them, if there is one.
fn suggest_for_member(
    diagnosis: &ClusterDiagnosis<'_>,
    plan: &RecoveryPlan<'_>,
    request: &RecoveryRequest,
    member: &DiagnosedMember<'_>,
    whole: Option<&str>,
) -> String {
    if let Some(remedy) = suggest_mounts(&[member], request) {
        return remedy;
    }
    if needs_repair(member)
        && let Some(remedy) = suggest_host_steps(diagnosis, request)
    {
        return remedy;
    }
    if let Some(scale) = whole
        && matches!(plan.refusals[..], [RecoveryRefusal::ScaledDown { .. }])
    {
        return scale.to_owned();
    }
    if let Some(remedy) = find_other_repair(diagnosis.evidence, member) {
        return remedy;
    }
    if let Some(remedy) = suggest_for_exits(diagnosis, member) {
        return remedy;
    }

    let setup = &diagnosis.evidence.setup;
    if setup.containers.contains_key(&member.name)
        && HostProblem::find(diagnosis, member) == Some(HostProblem::NotInstalled)
    {
        return suggest_access(setup, HostProblem::NotInstalled);
    }

    if member.details.is_disk_skipped {
        if let Some(remedy) = suggest_from_log(diagnosis, member) {
            return remedy;
        }
        return match member.state {
            MemberState::Unknown => format!("unless the cause is outside its data, {READ_DISKS}"),
            _ => READ_DISKS.to_owned(),
        };
    }

    if whole.is_some() {
        return match member.state {
            MemberState::Waiting => "leave it running; `cluster recover --dry-run` shows the way back".to_owned(),
            _ => RECOVER_ADVICE.to_owned(),
        };
    }

    if member.has_host && member.state == MemberState::Unknown && member.access_failure().is_none() {
        "run `cluster recover --dry-run`, which reads the member's disk if it can".to_owned()
    } else if needs_steps_by_hand(diagnosis, member) {
        STEPS_BY_HAND.to_owned()
    } else if plan.left_alone.contains(&member.at) || diagnosis.evidence.is_not_reached(member) {
        advise_on_member(diagnosis, member, request)
    } else {
        describe_plan(diagnosis, plan, Some(member))
    }
}

/// Returns the remedy for all members, if the plan has none for each.
fn suggest_for_whole(
    diagnosis: &ClusterDiagnosis<'_>,
    plan: &RecoveryPlan<'_>,
    request: &RecoveryRequest,
) -> Option<String> {
    if let Some(refusal) = plan.refusals.first() {
        // A check looks at the cluster that it has found, whereas a recovery chooses the newer one if it can read that.
        if let Some(reason) = describe_successor(request) {
            return Some(format!("start no member on the data of this cluster, because {reason}; {RECOVER_ADVICE}"));
        }

        match refusal {
            RecoveryRefusal::NoHosts(_) | RecoveryRefusal::LoneMember(_) => return Some(STEPS_BY_HAND.to_owned()),
            RecoveryRefusal::AddressesChanged(_)
            | RecoveryRefusal::NeverStarted(_)
            | RecoveryRefusal::ScaledDown { .. } => return Some(refusal.render(diagnosis, request).remedy),
            RecoveryRefusal::OwnProcedure { .. } => return Some(RECOVER_ADVICE.to_owned()),
            _ => {}
        }
    }

    // The best copy may be on a disk that was not read.
    let evidence = diagnosis.evidence;
    if !evidence.view.has_quorum() {
        if evidence.members.iter().any(|member| member.details.is_disk_skipped) {
            return Some(READ_DISKS.to_owned());
        }
        if evidence.members.iter().any(|member| member.details.summary.is_some()) {
            return Some(RECOVER_ADVICE.to_owned());
        }
    }

    let refusal = plan.refusals.first()?;
    let remedy = match refusal {
        RecoveryRefusal::NoCopy if evidence.setup.lacks_backups => {
            "run `cluster recover --backup LOCATION` with your backups or a snapshot. Without any, `cluster recover \
             --dry-run` shows what the disks allow"
                .to_owned()
        }
        RecoveryRefusal::NoCopy | RecoveryRefusal::Unread(_) | RecoveryRefusal::Blocked(_) => {
            "run `cluster recover --dry-run`, which reads all disks and backups, and shows the way back".to_owned()
        }
        refusal => {
            let rendered = refusal.render(diagnosis, request);
            format!("{}; {}", rendered.message, rendered.remedy)
        }
    };

    match suggest_old_volume(diagnosis).filter(|_| matches!(refusal, RecoveryRefusal::NoCopy)) {
        Some(first) => Some(format!("{first}. Otherwise {remedy}")),
        None => Some(remedy),
    }
}

/// Lists the voters that are running, or may be.
fn list_possible_voters<'d, 'e>(diagnosis: &'d ClusterDiagnosis<'e>) -> Vec<&'d DiagnosedMember<'e>> {
    let may_vote = |member: &&DiagnosedMember<'_>| {
        let may_run = member.is_serving || matches!(member.state, MemberState::Waiting | MemberState::Unknown);
        member.is_voter() && may_run && !member.details.keeps_restarting
    };
    diagnosis.members.iter().filter(may_vote).collect()
}

/// Returns true if the evidence shows that the cluster serves no client at all.
fn is_down(diagnosis: &ClusterDiagnosis<'_>) -> bool {
    let voters = list_possible_voters(diagnosis);
    let view = &diagnosis.evidence.view;
    if voters.len() < view.quorum_size() {
        return true;
    }

    // If nothing at all is seen of these voters, this host may be the one that is cut off.
    let is_any_seen = view.statuses().next().is_some() || voters.iter().any(|voter| voter.has_host);
    let are_ports_closed = voters.iter().all(|voter| matches!(voter.peer_port, Some(Err(_))));

    // If all of them run, errors about peers are not about one that is stopped.
    let miss_each_other = voters.len() == view.voters().count()
        && voters.iter().all(|voter| voter.details.peer_remedy.is_some() && voter.access_failure().is_none());
    is_any_seen && (are_ports_closed || miss_each_other)
}

/// Returns the state of the members, if their cluster is not the one that the profile describes.
fn find_wrong_cluster(facts: &RecoveryFacts, evidence: &ClusterEvidence) -> Option<(MemberState, String)> {
    if !evidence.view.accepts_writes() {
        let is_read = evidence.members.iter().all(|member| member.view.is_none() || member.disk.is_ok());
        if !is_read || !is_bootstrapped_alone(facts, evidence) {
            return None;
        }
        let reason = "it has the data of a cluster of its own, without most hosts of the profile";
        return Some((MemberState::OtherCluster, reason.to_owned()));
    }

    if let Some(new) = find_replacement(evidence) {
        return Some((MemberState::Removed, format!("it serves old data: cluster {new} has replaced its cluster")));
    }

    if let Some(other) = find_larger_cluster(evidence) {
        let reason = format!("it serves a cluster of its own: other hosts of the profile have data of cluster {other}");
        return Some((MemberState::OtherCluster, reason));
    }

    if lacks_members(facts, evidence) {
        let others: Vec<_> =
            evidence.members.iter().filter(|host| host.view.is_none()).map(|host| &*host.name).collect();
        let reason = format!(
            "it may serve a cluster of its own: its member list lacks {}, and nothing shows a removal",
            others.join(" and ")
        );
        return Some((MemberState::OtherCluster, reason));
    }

    describe_lone_member(facts, evidence)
        .or_else(|| describe_forced_start(evidence))
        .map(|reason| (MemberState::OtherCluster, reason))
}

/// Compares a cluster of one with the settings of a discovered etcd. It has shrunk on purpose unless it was alone from its
/// first start, or that etcd still tries to run.
fn describe_lone_member(facts: &RecoveryFacts, evidence: &ClusterEvidence) -> Option<String> {
    let intended: Vec<_> = facts.profile.initial_members.iter().map(Member::display_name).collect();
    if evidence.view.members.len() > 1 || intended.len() < 2 {
        return None;
    }

    let why = if has_first_members(&evidence.view) {
        format!("its initial-cluster lists {}, but etcd reads that only at its first start", join_with_and(&intended))
    } else {
        let left_out = evidence.members.iter().find(|host| host.view.is_none() && host.may_run())?;
        format!("its member list lacks {}, as after a start with --force-new-cluster", left_out.name)
    };
    Some(format!("it serves a cluster of its own: {why}"))
}

/// Only --force-new-cluster is an obstacle of a member that serves.
fn describe_forced_start(evidence: &ClusterEvidence) -> Option<String> {
    evidence.members.iter().find(|member| member.is_serving && !member.details.obstacles.is_empty())?;
    let others = evidence.members.iter().filter(|host| host.view.is_none()).map(|host| host.name.clone());
    let others = join_with_and(&others.collect::<Vec<_>>());
    Some(format!("it serves a cluster of its own: it has force-new-cluster, which has removed {others}"))
}

/// Finds the cluster that has replaced the serving one. Lost members can come back, and a wiped one bootstraps with its
/// first settings.
fn find_replacement(evidence: &ClusterEvidence) -> Option<ClusterId> {
    let own = evidence.view.cluster_id;
    for member in evidence.members.iter().filter(|member| member.process == ProcessFact::Running) {
        if let Some(other) = member.find_other_cluster(own)
            && evidence.lineage.descends_from(other, own)
        {
            return Some(other);
        }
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
        let is_larger = hosts > view.members.len() || is_empty;
        is_larger && !evidence.lineage.descends_from(view.cluster_id, *id)
    })
}
