//! Gives `health`, `quorum`, `can` and `doctor` the state of each member, with the remedies from the plan of `cluster recover`.

use std::cell::OnceCell;
use std::pin::pin;

use etcdsh_base::error::Result;
use etcdsh_base::id::ClusterId;
use etcdsh_host::DataOwner;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hash::MemberHasher;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::state::evidence::{ClusterEvidence, MemberEvidence, ProcessFact};
use etcdsh_observe::state::facts::RecoveryFacts;
use etcdsh_observe::state::gather::{RAISED_REVISION, gather_about, gather_quickly, has_same_faults, observe_briefly};
use etcdsh_observe::state::small_cluster::is_bootstrapped_alone;
use etcdsh_observe::state::states::{ClusterDiagnosis, DataChoice, DiagnosedMember, MemberState};
use etcdsh_observe::state::{ClusterAdvice, MemberAdvice, RECOVER_ADVICE};
use etcdsh_observe::view::ClusterView;
use futures_util::future::{Either, select};

use super::advice::{STEPS_BY_HAND, advise_on_member, describe_plan, describe_successor, suggest_for_former_member};
use super::endpoints::find_lone_member;
use super::failed_start::suggest_repair;
use super::planner::{LoneMember, RecoveryRequest, plan_recovery};
use super::refusal::RecoveryRefusal;

/// Diagnoses a cluster, and takes the remedies from the plan of `cluster recover`.
#[expect(clippy::too_many_lines, reason = "the order of these decisions has no test without a cluster")]
fn advise_on_cluster(
    ctx: &CallContext<'_>,
    facts: &RecoveryFacts,
    evidence: &ClusterEvidence,
    lone: Option<LoneMember>,
) -> ClusterAdvice {
    let successor = evidence.lineage.find_successor(evidence.view.cluster_id);
    let (diagnosis, request) = (
        ClusterDiagnosis::new(evidence, DataChoice::default()),
        RecoveryRequest { successor, lone, ..RecoveryRequest::default() },
    );
    let plan = plan_recovery(&diagnosis, &request);
    // A quick look leaves out large disks, and `cluster recover` reads them.
    let is_unread = |member: &DiagnosedMember<'_>| {
        member.has_host && member.state == MemberState::Unknown && member.find_access_failure().is_none()
    };
    let is_read = evidence.members.iter().all(|member| member.view.is_none() || member.disk.is_ok());
    let is_stray = is_read && !evidence.view.has_quorum() && is_bootstrapped_alone(facts, evidence);
    let whole = match plan.render_refusals(&diagnosis, &request).first() {
        _ if is_stray => Some(RECOVER_ADVICE.to_owned()),
        // A check looks at the cluster that it has found, whereas a recovery chooses the newer one if it can read that.
        Some(_) if let Some(reason) = describe_successor(&request) => {
            Some(format!("start no member on the data of this cluster, because {reason}; {RECOVER_ADVICE}"))
        }
        Some(refused) if refused.code == RefusalCode::NoHost => Some(STEPS_BY_HAND.to_owned()),
        // The best copy may be on a disk that was not read.
        _ if !evidence.view.has_quorum() && evidence.members.iter().any(|it| it.details.summary.is_some()) => {
            Some(RECOVER_ADVICE.to_owned())
        }
        Some(refused) if [RefusalCode::NoCopy, RefusalCode::MemberUnknown].contains(&refused.code) => Some(
            "run `cluster recover --dry-run`, which reads all disks and backups, and shows the way back".to_owned(),
        ),
        Some(refused) => Some(format!("{}; {}", refused.message, refused.remedy)),
        None => None,
    };
    let advise = |member: &DiagnosedMember<'_>| match &whole {
        _ if member.state.is_blocked() => suggest_repair(member),
        Some(_) if member.state == MemberState::Waiting => {
            "leave it running; `cluster recover --dry-run` shows the way back".to_owned()
        }
        Some(_) => RECOVER_ADVICE.to_owned(),
        None if is_unread(member) => {
            "run `cluster recover --dry-run`, which reads the member's disk if it can".to_owned()
        }
        None if plan.left_alone.contains(&member.at) => advise_on_member(&diagnosis, member, &request),
        None => describe_plan(&diagnosis, &plan, Some(member)),
    };
    let first_left =
        plan.left_alone.iter().filter_map(|at| diagnosis.members.get(*at)).min_by_key(|it| it.state.can_run());
    let remedy = whole.clone().unwrap_or_else(|| match first_left.filter(|_| plan.steps.is_empty()) {
        Some(member) => format!("{}: {}", member.name, advise(member)),
        None => describe_plan(&diagnosis, &plan, None),
    });
    // Members that were declared lost can come back, and outnumber those of the rebuilt cluster.
    let find_successor = |member: &MemberEvidence| {
        let other =
            member.find_other_cluster(evidence.view.cluster_id).filter(|_| member.process == ProcessFact::Running)?;
        evidence.lineage.descends_from(other, evidence.view.cluster_id).then_some(other)
    };
    let successor = evidence.members.iter().find_map(find_successor);
    let rival = find_larger_cluster(evidence);
    let build = |member: &DiagnosedMember<'_>| {
        let id = member.view.as_ref()?.member.id;
        let (state, reason) = match (member.is_serving, successor, rival) {
            (true, Some(new), _) => {
                (MemberState::Removed, format!("it serves old data: cluster {new} has replaced its cluster"))
            }
            (true, None, Some(other)) => (
                MemberState::OtherCluster,
                format!("it serves a cluster of its own: other hosts of the profile have data of cluster {other}"),
            ),
            _ if is_stray => (
                MemberState::OtherCluster,
                "it has the data of a cluster of its own, without most hosts of the profile".to_owned(),
            ),
            _ => (member.state, member.reason.clone()),
        };
        if is_stray || member.is_serving && state != member.state {
            let finding = if member.is_serving { "responds, but" } else { "does not serve, and" };
            ctx.warn(format!("{} {finding} {reason}; run `cluster recover --dry-run`", member.name));
        }
        let was_serving = member.view.as_ref()?.is_serving();
        Some(MemberAdvice { id, was_serving, state, reason, remedy: advise(member) })
    };
    let may_vote = |it: &&DiagnosedMember<'_>| {
        it.is_voter() && (it.is_serving || matches!(it.state, MemberState::Waiting | MemberState::Unknown))
    };
    let voters = || diagnosis.members.iter().filter(may_vote);
    let is_down =
        voters().count() < evidence.view.quorum_size() || voters().all(|it| matches!(it.peer_port, Some(Err(_))));
    ClusterAdvice { members: diagnosis.members.iter().filter_map(build).collect(), remedy, is_down }
}

/// Finds another cluster whose data are on more hosts than this one has members, or on any if this one has no key. A rebuild, which
/// raises the revision, has replaced it on purpose.
fn find_larger_cluster(evidence: &ClusterEvidence) -> Option<ClusterId> {
    let (own, revision) =
        (evidence.view.cluster_id, evidence.view.newest_revision().filter(|it| it.0 <= RAISED_REVISION)?);
    let others: Vec<_> = evidence.members.iter().filter_map(|member| member.find_other_cluster(own)).collect();
    others.iter().copied().find(|id| {
        (others.iter().filter(|other| *other == id).count() > evidence.view.members.len()
            || revision.0 <= 1 && evidence.view.members.len() == 1)
            && !evidence.lineage.descends_from(own, *id)
    })
}

/// Adds the states of the members and their remedies to an observed cluster, as far as the time limit of a call allows.
///
/// # Errors
/// The call was interrupted.
pub async fn add_diagnosis(ctx: &CallContext<'_>, view: &mut ClusterView) -> Result<()> {
    view.diagnosis = match ctx.replay() {
        Some(replay) => replay.lock().facts.view.diagnosis.clone(),
        None => diagnose_view(ctx, view).await,
    };
    ctx.check_cancelled()
}

async fn diagnose_view(ctx: &CallContext<'_>, view: &ClusterView) -> Option<ClusterAdvice> {
    let gathered = gather_quickly(ctx, view).await?;
    let evidence = gathered.evidence;
    let lone = find_lone_member(ctx, &evidence).await;
    if let Some(lone) = &lone {
        ctx.warn(format!("{}; run `cluster recover --dry-run`", lone.describe(&evidence.view)));
    }
    Some(advise_on_cluster(ctx, &gathered.facts, &evidence, lone))
}

/// Refuses to archive the data of a member that may have writes that the quorum lacks.
///
/// # Errors
/// The call was interrupted.
pub async fn refuse_last_copy(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    name: &str,
    hasher: MemberHasher,
) -> Result<Option<StepRefusal>> {
    let is_serving = view.members.iter().any(|it| it.member.name == name && it.is_serving());
    let differs = view.inputs.comparison.as_ref().is_some_and(|it| it.is_undecided || !it.differing.is_empty());
    if is_serving && !differs || !view.accepts_writes() || matches!(view.host_data(name), None | Some(DataOwner::None))
    {
        return Ok(None);
    }
    let Ok(evidence) = gather_about(ctx, view, hasher).await else { return ctx.check_cancelled().map(|()| None) };
    let (diagnosis, at) = (ClusterDiagnosis::new(&evidence, DataChoice::default()), evidence.find(name));
    let conflict = diagnosis.conflict.as_ref().filter(|it| match it.code {
        RefusalCode::WritesMissing => at.is_some_and(|at| it.members.contains(&at)),
        // Until one history is chosen, nothing shows which copies can be spared. `data_in_use` protects the data of another cluster.
        RefusalCode::HistoriesDiffer => {
            it.members.iter().all(|at| diagnosis.get(Some(*at)).is_some_and(|it| it.is_serving))
        }
        _ => false,
    });
    let mut refusal = conflict
        .map(|conflict| RecoveryRefusal::Conflict(conflict.clone()).render(&diagnosis, &RecoveryRequest::default()));
    // `cluster recover` replaces only members.
    let is_former = diagnosis.get(at).is_some_and(|it| it.view.is_none());
    if let Some(refusal) = refusal.as_mut().filter(|it| is_former && it.code == RefusalCode::WritesMissing) {
        refusal.remedy = suggest_for_former_member(name);
    }
    Ok(refusal)
}

/// Makes an observation, and adds the diagnosis. While it waits for a member that hangs, the disks are already read.
///
/// # Errors
/// The observation fails, or the call was interrupted.
pub async fn observe_and_diagnose(
    ctx: &CallContext<'_>,
    observe: impl Future<Output = Result<ClusterView>>,
) -> Result<ClusterView> {
    let brief = OnceCell::new();
    let early = Box::pin(async {
        let view = observe_briefly(ctx).await?;
        diagnose_view(ctx, brief.get_or_init(|| view)).await
    });
    let (mut view, early) = match select(pin!(observe), early).await {
        Either::Left((view, early)) => (view?, Either::Left(early)),
        Either::Right((early, observe)) => (observe.await?, Either::Right(std::future::ready(early))),
    };
    if brief.get().is_some_and(|brief| has_same_faults(brief, &view)) {
        view.diagnosis = early.await;
        return ctx.check_cancelled().map(|()| view);
    }
    drop(early);
    add_diagnosis(ctx, &mut view).await.map(|()| view)
}
