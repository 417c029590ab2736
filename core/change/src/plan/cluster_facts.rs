//! The facts of `doctor`, with those that only a plan or a journal knows.

use std::time::Duration;

use etcdsh_base::error::Result;
use etcdsh_base::value::{Value, parse_time};
use etcdsh_host::HostLeftover;
use etcdsh_host::statefulset::check_readiness;
use etcdsh_observe::ClusterView;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::facts::{BackupFacts, ClusterFacts, SampleFocus, sample_cluster};
use etcdsh_observe::local_history::runs::{StepRecord, list_maintenance_runs};

use crate::ChangeAction;
use crate::recovery::add_diagnosis;
use crate::unfinished::read_unfinished;

/// Gathers all facts.
///
/// # Errors
/// No member responds, or the call was interrupted.
pub async fn gather_facts(
    ctx: &CallContext<'_>,
    sample: Duration,
    focus: SampleFocus,
    read_backups: impl AsyncFnOnce(&ClusterView) -> BackupFacts,
) -> Result<ClusterFacts> {
    let diagnose = async |view: &mut ClusterView| Box::pin(add_diagnosis(ctx, view)).await;
    let mut facts = Box::pin(sample_cluster(ctx, sample, focus, read_backups, diagnose)).await?;
    if focus == SampleFocus::Health {
        facts.readiness = Box::pin(check_readiness(ctx, ctx.require_cluster()?.profile())).await;
        for change in read_unfinished(ctx, &facts.view) {
            let remedy = change.suggest_ending(&facts.view);
            facts.leftovers.push(HostLeftover { message: change.describe(), remedy });
        }
    }
    Ok(ClusterFacts { own_elections: list_own_elections(ctx.caller_dirs(), &facts.view), ..facts })
}

/// Lists the times at which changes from this host stopped a member or moved the leadership.
fn list_own_elections(dirs: &etcdsh_base::caller_dirs::CallerDirs, view: &ClusterView) -> Vec<i64> {
    let is_disturbing = |step: &StepRecord| {
        serde_json::from_value::<ChangeAction>(step.action.clone())
            .is_ok_and(|action| action.traits().may_change_leader())
    };

    let runs = list_maintenance_runs(dirs).into_iter().filter(|run| run.cluster_id == view.cluster_id);
    let steps = runs.flat_map(|run| run.steps).filter(is_disturbing);
    steps.filter_map(|step| parse_time(&Value::Text(step.time))).collect()
}
