//! What the journal of an interrupted recovery knows, and the cluster does not show.

use etcdsh_change::actions::recover_cluster::{REPLACED_DATA, RecoveryStep};
use etcdsh_change::actions::restore_cluster::RestoreStep;
use etcdsh_change::actions::{AwaitHealthy, MemberSelector, PromoteMember};
use etcdsh_change::engine::ClusterChanged;
use etcdsh_change::recovery::planner::{RecoveryRequest, ReplacedData};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::local_history::runs::{RunRecord, StepRecord, list_runs};
use etcdsh_observe::revision_samples::descends_from;
use etcdsh_observe::state::cluster_choice::JoiningMember;
use etcdsh_observe::state::evidence::ClusterEvidence;
use etcdsh_observe::state::gather::UNKNOWN_CLUSTER;
use serde::Deserialize;

use super::ClusterRecover;
use crate::ops::member::exec::MemberExec;
use crate::ops::prelude::*;

/// Finds the interrupted recovery that this one continues: that of `change resume`, or else the last run for the
/// cluster.
///
/// # Errors
/// The run of `change resume` was for another cluster.
pub(super) fn find_run(ctx: &CallContext<'_>, evidence: &ClusterEvidence) -> Result<Option<RunRecord>> {
    // A look at a host, to find out why a recovery has stopped, does not end it.
    let mut runs = list_runs(&ctx.caller_dirs().state);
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
    Ok(last.filter(|run| run.operation == ClusterRecover::SPEC.name && run.state.is_resumable()))
}

/// Returns true if a run has declared a member lost.
pub(super) fn has_declared_lost(run: &RunRecord, name: &str) -> bool {
    let lost = run.resume_args.get("lost").and_then(|names| names.as_array());
    lost.is_some_and(|names| names.iter().any(|declared| declared == name))
}

/// Lists the members that a run has planned to let join.
pub(super) fn list_joining(run: &ResumeState) -> Vec<JoiningMember> {
    let actions: Vec<_> = run.planned.iter().filter_map(|step| ChangeAction::deserialize(step).ok()).collect();
    let mut joining = Vec::new();
    for action in &actions {
        if let ChangeAction::AwaitHealthy(AwaitHealthy { who }) = action
            && let MemberSelector::At { name, peer_urls } = who
        {
            let is_voter = actions.contains(&PromoteMember { who: who.clone() }.into());
            joining.push(JoiningMember { name: name.clone(), peer_urls: peer_urls.clone(), is_voter });
        }
    }

    // A rebuild has no steps for them.
    if let Some((request, _)) = find_source(&run.planned) {
        joining.extend(request.joining);
    }
    joining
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
