//! Keeps `member replace` from archiving writes that the quorum lacks, or the only correct data.

use etcdsh_base::error::Result;
use etcdsh_base::units::quote_argument;
use etcdsh_host::DataOwner;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hash::MemberHasher;
use etcdsh_observe::prediction::find_real_view;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::state::evidence::ClusterEvidence;
use etcdsh_observe::state::gather::gather_about;
use etcdsh_observe::state::states::{ClusterDiagnosis, DataChoice};
use etcdsh_observe::view::ClusterView;

use super::planner::RecoveryRequest;
use super::refusal::RecoveryRefusal;
use crate::gate::mount_checks::UnmountedMember;

/// Refuses to archive the data of a member that may have writes that the quorum lacks, or that cannot be compared with
/// it.
///
/// # Errors
/// The call was interrupted.
pub async fn refuse_last_copy(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    name: &str,
    hasher: MemberHasher,
) -> Result<Option<StepRefusal>> {
    let real = find_real_view(ctx, view);
    let view = real.as_ref().unwrap_or(view);

    let is_serving = view.members.iter().any(|own| own.member.name == name && own.is_serving());
    let differs = view
        .inputs
        .comparison
        .as_ref()
        .is_some_and(|comparison| comparison.is_undecided || !comparison.differing.is_empty());
    // A host that does not respond has a refusal of its own.
    let has_data = view.hosting.knows_process(name) && !matches!(view.host_data(name), None | Some(DataOwner::None));
    let serves_same_data = is_serving && !differs;
    if serves_same_data || !view.accepts_writes() || !has_data {
        return Ok(None);
    }

    let gathered = gather_about(ctx, view, hasher).await;
    ctx.check_cancelled()?;
    Ok(match gathered {
        Ok(evidence) => check_replacement(&evidence, name),
        Err(error) => Some(refuse_unchecked(name, &error.to_single_line())),
    })
}

/// Decides that from the evidence.
pub fn check_replacement(evidence: &ClusterEvidence, name: &str) -> Option<StepRefusal> {
    let diagnosis = ClusterDiagnosis::new(evidence, DataChoice::default());
    let member = diagnosis.get(evidence.find(name))?;

    // `data_in_use` protects the data of another cluster.
    if let Err(problem) = &member.disk
        && !member.details.is_disk_skipped
        && member.find_other_cluster(evidence.view.cluster_id).is_none()
    {
        return Some(refuse_unchecked(name, problem));
    }

    let Some(conflict) = &diagnosis.conflict else {
        if let Some(doubt) = diagnosis.describe_unproven_quorum(member) {
            return Some(refuse_unproven_quorum(doubt, "add `--allow check_failed`"));
        }
        // The gate takes the files that etcd has created on a mount point for data.
        return UnmountedMember::find(member).map(|unmounted| unmounted.refuse());
    };
    let is_at_stake = match conflict.code {
        RefusalCode::WritesMissing => conflict.members.contains(&member.at),
        // Until one history is chosen, nothing shows which copies can be spared.
        RefusalCode::HistoriesDiffer => {
            conflict.members.iter().all(|at| diagnosis.get(Some(*at)).is_some_and(|other| other.is_serving))
        }
        RefusalCode::DataDiffers => diagnosis.find_doubtful_minority().is_some_and(|(found, _)| found.at == member.at),
        _ => false,
    };
    if !is_at_stake {
        return None;
    }

    let mut refused = RecoveryRefusal::Conflict(conflict.clone()).render(&diagnosis, &RecoveryRequest::default());
    if member.view.is_none() && refused.code == RefusalCode::WritesMissing {
        refused.remedy = suggest_for_former_member(name);
    }
    Some(refused)
}

fn refuse_unchecked(name: &str, problem: &str) -> StepRefusal {
    let message = format!(
        "the data of {name} cannot be compared with the quorum, so they may have writes that it lacks: {problem}"
    );
    refusal(
        RefusalCode::CheckFailed,
        message,
        "repair that, or try again later. To archive the data without this check, add `--allow check_failed`",
    )
}

/// Refuses to give a new member the leader's data, because the voters could not be compared. `overriding` says how to
/// do that anyway.
pub fn refuse_uncompared(cause: &str, overriding: &str) -> StepRefusal {
    let message = format!("a new member would copy the leader's data, but the voters cannot be compared: {cause}");
    let remedy = format!(
        "repair that, and repeat the command; voters that the quorum needs are compared by their snapshots, in the state \
         directory. To copy the leader's data unchecked, {overriding}"
    );
    refusal(RefusalCode::CheckFailed, message, remedy)
}

pub(super) fn refuse_unproven_quorum(doubt: String, overriding: &str) -> StepRefusal {
    let remedy = format!(
        "on the member's host, `snapshot diff keys DATA_DIR --live` lists the keys that differ from the cluster's. Unless a \
         key has two values at the same revision, {overriding}; the data are archived"
    );
    refusal(RefusalCode::CheckFailed, doubt, remedy)
}

fn suggest_for_former_member(name: &str) -> String {
    format!(
        "`wal list DATA_DIR` shows its last writes. To archive its data and go on without them, add `writes_missing` to `--allow`; to \
         keep its data instead of the cluster's, run `cluster recover --source {}`",
        quote_argument(name)
    )
}
