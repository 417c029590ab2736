//! What the journals of open runs know, and the cluster does not show.

use etcdsh_base::id::UNKNOWN_CLUSTER;
use etcdsh_change::actions::recover_cluster::{REPLACED_DATA, RecoveryStep};
use etcdsh_change::actions::restore_cluster::RestoreStep;
use etcdsh_change::engine::ClusterChanged;
use etcdsh_change::recovery::planner::{RecoveryRequest, ReplacedData};
use etcdsh_change::recovery::warnings::warn_of_unstarted_restore;
use etcdsh_change::unfinished::{self, UnfinishedChange, parse_actions};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::local_history::runs::{OpenRun, RunRecord, StepRecord, list_open_runs, list_runs_without_twins};
use etcdsh_observe::revision_samples::descends_from;
use etcdsh_observe::state::cluster_choice::JoiningMember;
use etcdsh_observe::state::evidence::ClusterEvidence;
use serde::Deserialize;

use super::ClusterRecover;
use super::round::PlannedRound;
use crate::ops::member::exec::MemberExec;
use crate::ops::prelude::*;

/// Finds the interrupted recovery that this one continues: that of `change resume`, the last run for the cluster, or
/// a rebuild that the cluster still shows.
///
/// # Errors
/// The run of `change resume` was for another cluster.
pub(super) fn find_run(
    ctx: &CallContext<'_>,
    evidence: &ClusterEvidence,
    unfinished: &[UnfinishedChange],
    resets_root_password: bool,
) -> Result<Option<RunRecord>> {
    // A look at a host, to find out why a recovery has stopped, does not end it.
    let mut runs = list_runs_without_twins(ctx.caller_dirs());
    runs.retain(|run| run.operation != MemberExec::SPEC.name);

    let found = evidence.view.cluster_id;
    let is_own = |id: ClusterId| descends_from(ctx.caller_dirs(), found, id);
    // Between the archive and the new data, no disk may tell the cluster.
    if let Some(planned) = ctx.resume_state().map(|state| state.cluster_id)
        && !is_own(planned)
        && !evidence.fits_plan_for(planned)
        && found != UNKNOWN_CLUSTER
    {
        return Err(ClusterChanged { planned, found }.into());
    }

    let is_resumed = |run: &RunRecord| ctx.resume_state().is_some_and(|state| state.cluster_id == run.cluster_id);
    let last = runs.into_iter().find(|run| !run.steps.is_empty() && is_own(run.cluster_id) || is_resumed(run));
    let is_recovery = |run: &RunRecord| run.operation == ClusterRecover::SPEC.name && run.state.is_resumable();
    let rebuilds = unfinished.iter().map(|change| change.run.clone()).filter(RunRecord::builds_cluster);

    // A recovery that only starts the old members again has not done the work of a reset, which stays open.
    let is_other_work = |run: &RunRecord| {
        let is_reset = find_request(run).is_some_and(|request| request.resets_root_password);
        is_reset && !resets_root_password && find_install(run).is_none()
    };
    Ok(last.into_iter().chain(rebuilds).find(|run| is_recovery(run) && !is_other_work(run)))
}

/// Lists the members that the resumed run has planned to let join, and the new members of open replacements.
pub(crate) fn list_joining(resumed: Option<&ResumeState>, unfinished: &[UnfinishedChange]) -> Vec<JoiningMember> {
    let planned = resumed.map(|run| run.planned.as_slice()).unwrap_or_default();
    let mut joining = unfinished::list_joining(&parse_actions(planned));

    // A rebuild has no steps for them.
    if let Some((request, _)) = find_source(planned) {
        joining.extend(request.joining);
    }

    for new in unfinished.iter().flat_map(|change| &change.replacements) {
        if joining.iter().all(|known| known.name != new.name) {
            joining.push(new.clone());
        }
    }
    joining
}

/// Says what the recovery makes of the unfinished restores of its cluster, open or not.
pub(super) fn describe_restores(round: &PlannedRound<'_>) -> Vec<String> {
    let open = describe_open_restores(round);
    if !open.is_empty() || round.input.interrupted.is_some() || !round.keeps_disks() {
        return open;
    }
    Vec::from_iter(warn_of_unstarted_restore(round.input.diagnosis))
}

fn describe_open_restores(round: &PlannedRound<'_>) -> Vec<String> {
    let cluster = round.input.gathered.evidence.view.cluster_id;
    let has_begun = |run: &RunRecord| run.is_restore() && (!run.steps.is_empty() || run.resumes.is_some());
    let describe = |OpenRun { run, .. }: &OpenRun| {
        let id = &run.id;
        if !round.recovery.refusals.is_empty() {
            format!("a restore is unfinished; `change resume {id}` continues it")
        } else if round.recovery.new_cluster.is_some() {
            format!("the recovery builds a new cluster, which supersedes the unfinished restore {id}")
        } else if run.cluster_id == cluster {
            format!(
                "an unfinished restore has already installed its data, so the recovery keeps the restored data; \
                 `change resume {id}` then runs the last checks of that restore"
            )
        } else {
            format!(
                "the recovery keeps the old data, and does not carry out the unfinished restore; close that with \
                 `change abandon {id}`, or restore after all with `change resume {id}`"
            )
        }
    };
    list_open_runs(round.input.ctx.caller_dirs(), cluster, &has_begun).iter().map(describe).collect()
}

/// Names the step of an open replacement that a recovery does not take.
pub(super) fn suggest_retirement(change: &UnfinishedChange) -> Option<String> {
    let completes_move = !change.replacements.is_empty() && change.run.retires_host();
    if !completes_move && !change.has_unretired_host() {
        return None;
    }
    Some(format!("to retire the host of the removed member too, run `change resume {}` afterwards", change.run.id))
}

/// Finds the request and the snapshot with which a run has planned a new cluster.
fn find_source(planned: &[serde_json::Value]) -> Option<(RecoveryRequest, PathBuf)> {
    planned.iter().find_map(|step| match RecoveryStep::deserialize(step) {
        Ok(RecoveryStep::ChooseSource { request, file, .. }) => Some((*request, file)),
        _ => None,
    })
}

/// Finds the request with which a run has planned a new cluster.
pub(super) fn find_request(run: &RunRecord) -> Option<RecoveryRequest> {
    find_source(&run.planned).map(|(request, _)| request)
}

fn find_install(run: &RunRecord) -> Option<&StepRecord> {
    run.steps
        .iter()
        .find(|step| matches!(RestoreStep::deserialize(&step.action), Ok(RestoreStep::InstallDataDirs { .. })))
}

fn has_installed(run: &RunRecord) -> bool {
    find_install(run).is_some_and(|step| step.outcome.as_deref() == Some("done"))
}

/// Returns true if a run has given all members data with a new root password.
pub(super) fn has_installed_password(run: &RunRecord) -> bool {
    has_installed(run) && find_request(run).is_some_and(|request| request.resets_root_password)
}

/// Finds the snapshot that a run has begun to install. The disk that it came from may be archived by now.
pub(super) fn find_installed(run: &RunRecord) -> Option<(PathBuf, ReplacedData)> {
    let (request, file) = find_source(&run.planned)?;
    if has_installed(run) {
        return None;
    }

    if find_install(run).is_some()
        && let Some(replaced) = run.steps.iter().find_map(parse_replaced_data)
    {
        return Some((file, replaced));
    }

    // The run may itself have continued the installation of an earlier one.
    let backup = request.backup?;
    if backup.file != file {
        return None;
    }
    Some((file, backup.installed_over?))
}

fn parse_replaced_data(step: &StepRecord) -> Option<ReplacedData> {
    serde_json::from_str(step.result.get(REPLACED_DATA)?.as_str()?).ok()
}
