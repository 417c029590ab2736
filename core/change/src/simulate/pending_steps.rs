//! The steps that a dry run shows: those that are not satisfied yet. A real run keeps all steps, and decides about each
//! when its turn comes, because the cluster may change until then.

use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::view::{ClusterView, MemberView};

use crate::actions::{ChangeAction, MemberDowntime, find_reason_to_skip, predict_after};
use crate::plan::resume::find_completion;
use crate::report::{ChangeReport, PlannedStep, build_plan_table};
use crate::{ChangePlan, PlanStep};

#[derive(Default)]
pub struct PendingSteps {
    steps: Vec<PlanStep>,
    /// Why the last of the other steps is satisfied.
    done_reason: Option<String>,
}

impl PendingSteps {
    /// Omits the steps that are satisfied now, and still are after the steps before them.
    pub fn find(plan: &ChangePlan, view: &ClusterView) -> Self {
        let mut pending = Self::default();
        let mut predicted = view.clone();

        for step in &plan.steps {
            match find_reason_to_skip(view, &step.action).and(find_reason_to_skip(&predicted, &step.action)) {
                Some(reason) => pending.done_reason = Some(reason),
                None => pending.steps.push(step.clone()),
            }
            predicted = predict_after(&predicted, &step.action);
        }
        pending
    }

    /// Also omits the steps whose effect the view does not show.
    pub(crate) async fn read(ctx: &CallContext<'_>, plan: &ChangePlan, view: &ClusterView) -> Self {
        let mut pending = Self::find(plan, view);
        if ctx.replay().is_some() || !view.confirmed {
            return pending;
        }

        for step in std::mem::take(&mut pending.steps) {
            match read_done_reason(ctx, &step.action, view).await {
                Some(reason) => pending.done_reason = Some(reason),
                None => pending.steps.push(step),
            }
        }
        pending
    }

    pub fn to_table(&self, view: &ClusterView) -> Vec<PlannedStep> {
        build_plan_table(&self.steps, view)
    }

    pub(crate) fn put_into(self, report: ChangeReport, view: &ClusterView) -> ChangeReport {
        let would_change = self.steps.iter().any(|step| !step.action.traits().is_read_only);
        ChangeReport { plan: self.to_table(view), would_change, done_reason: self.done_reason, ..report }
    }
}

async fn read_done_reason(ctx: &CallContext<'_>, action: &ChangeAction, view: &ClusterView) -> Option<String> {
    // A resumed run repeats a step whose member has not come back.
    let is_serving = action.target_member().and_then(|id| view.get(id)).is_some_and(MemberView::is_serving);
    if let Some(reason) = ctx.resume_state().and_then(|state| find_completion(state, action))
        && (is_serving || action.traits().downtime != MemberDowntime::Temporary)
    {
        return Some(reason);
    }
    action.read_done_reason(ctx, view).await
}
