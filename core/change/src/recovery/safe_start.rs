//! Keeps `member start` from starting data that would form another cluster, or an older state of this one.

use std::collections::BTreeSet;

use etcdsh_base::error::Result;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_host::MemberDriver;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hash::{MemberHasher, NeededMember};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::state::RECOVER_ADVICE;
use etcdsh_observe::state::evidence::ClusterEvidence;
use etcdsh_observe::state::gather::{gather_about, gather_quickly};
use etcdsh_observe::state::inference::infer_intended;
use etcdsh_observe::state::states::{ClusterDiagnosis, DataChoice, DiagnosedMember, MemberState};
use etcdsh_observe::view::ClusterView;
use futures_util::future::join;

use crate::hosts::require_driver;

/// Reads the disks, and refuses the start of a member if it would do harm.
///
/// # Errors
/// The call was interrupted.
pub async fn refuse_unsafe_start(ctx: &CallContext<'_>, view: &ClusterView, name: &str) -> Result<Option<StepRefusal>> {
    if can_only_follow(ctx, view, &require_driver(ctx, name)?).await {
        return Ok(None);
    }

    let gathered = Box::pin(gather_for_start(ctx, view, name)).await;
    ctx.check_cancelled()?;

    Ok(match gathered {
        Ok(evidence) => check_start(&evidence, name),
        Err(error) => Some(refuse_unchecked(name, &error.to_single_line())),
    })
}

/// Returns true if a member has not failed, and its database has the voters of a serving quorum. It can only follow
/// them, and a copy of the disks would prolong its downtime.
async fn can_only_follow(ctx: &CallContext<'_>, view: &ClusterView, host: &MemberDriver) -> bool {
    if !view.accepts_writes() {
        return false;
    }
    let (Ok(stored), None) = join(host.read_stored_state(ctx), host.read_exit_cause(ctx)).await else { return false };

    let stored_voters = stored.members.iter().filter(|member| !member.is_learner).map(|member| member.id);
    let voters: BTreeSet<_> = view.voters().map(|voter| voter.member.id).collect();
    voters == stored_voters.collect()
}

/// A quick look leaves out large disks.
async fn gather_for_start(ctx: &CallContext<'_>, view: &ClusterView, name: &str) -> Result<ClusterEvidence> {
    if let Ok(gathered) = gather_quickly(ctx, view).await
        && gathered.evidence.members.iter().any(|member| member.name == name && member.disk.is_ok())
    {
        return Ok(infer_intended(&gathered.facts, None));
    }
    gather_about(ctx, view, MemberHasher::new(NeededMember::Skip)).await
}

/// Decides from the evidence whether a member may start with its data.
pub fn check_start(evidence: &ClusterEvidence, name: &str) -> Option<StepRefusal> {
    let diagnosis = ClusterDiagnosis::new(evidence, DataChoice::default());
    let member = diagnosis.get(evidence.find(name))?;
    if let Err(problem) = &member.disk {
        return Some(refuse_unchecked(name, problem));
    }

    let has_quorum = evidence.view.accepts_writes();
    let code = match member.state {
        _ if member.has_own_quorum => RefusalCode::OtherCluster,
        MemberState::OtherCluster | MemberState::Diverged => RefusalCode::OtherCluster,
        // A member that was stopped before the first write looks the same, and catches up.
        MemberState::NoData if has_quorum && member.copy().is_some() => return None,
        state if state.needs_new_data() => RefusalCode::DataMissing,
        _ if has_quorum => return None,
        _ => return refuse_outdated_quorum(&diagnosis, member),
    };
    let message = format!("{} must not start with its data: {}", escape_word(name), member.reason);
    Some(refusal(code, message, RECOVER_ADVICE))
}

/// Refuses the start that completes a quorum, if its leader would lack committed writes.
fn refuse_outdated_quorum(diagnosis: &ClusterDiagnosis<'_>, started: &DiagnosedMember<'_>) -> Option<StepRefusal> {
    let would_run = |member: &&DiagnosedMember<'_>| {
        let may_run_already = member.may_run() && member.disk.is_ok();
        member.at == started.at || may_run_already
    };
    let voters: Vec<_> = diagnosis.members.iter().filter(|member| member.is_voter()).filter(would_run).collect();
    if voters.len() < diagnosis.evidence.view.quorum_size() {
        return None;
    }

    if let Some(unread) = diagnosis.members.iter().find(|member| member.is_unlisted && member.is_unread_outsider()) {
        let message = format!("the disks may be outdated; {}: {}", escape_word(&unread.name), unread.reason);
        return Some(refusal(RefusalCode::MemberUnknown, message, RECOVER_ADVICE));
    }
    if let Some(conflict) = diagnosis.conflict.as_ref().filter(|conflict| conflict.members.contains(&started.at)) {
        return Some(refusal(RefusalCode::HistoriesDiffer, conflict.problem.clone(), RECOVER_ADVICE));
    }

    let best = diagnosis.get(diagnosis.best)?;
    let newest = best.copy?;
    if voters.iter().filter_map(|voter| voter.copy).any(|copy| copy.covers(newest)) {
        return None;
    }

    let message =
        format!("{} would form a quorum that lacks writes of {}", escape_word(&started.name), escape_word(&best.name));
    let remedy = format!("run `member start {}` first, or {RECOVER_ADVICE}", quote_argument(&best.name));
    Some(refusal(RefusalCode::WritesMissing, message, remedy))
}

fn refuse_unchecked(name: &str, problem: &str) -> StepRefusal {
    let message = format!("the data of {} cannot be checked: {problem}", escape_word(name));
    let remedy = "repair that, or try again later. To start the member without this check, add `--allow check_failed`";
    refusal(RefusalCode::CheckFailed, message, remedy)
}
