//! Gives `health`, `quorum`, `can` and `doctor` the state of each member, with the remedies from the plan of `cluster recover`.

use std::cell::OnceCell;
use std::pin::pin;

use etcdsh_base::error::Result;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::state::ClusterAdvice;
use etcdsh_observe::state::gather::{gather_quickly, has_same_faults, observe_briefly};
use etcdsh_observe::view::ClusterView;
use futures_util::future::{Either, select};

use super::cluster_advice::advise_on_cluster;
use super::endpoints::find_lone_member;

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
    let (advice, warning) = advise_on_cluster(&gathered.facts, &evidence, lone);
    if let Some(warning) = warning {
        ctx.warn(warning);
    }
    Some(advice)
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
