//! The report of a dry run.

use etcdsh_base::error::Result;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::ClusterView;

use super::pending_steps::PendingSteps;
use super::predicted_steps::record_plan;
use super::preview::add_preview;
use super::rejected_writes::{WriteRejection, predict_rejections};
use crate::actions::predict_after;
use crate::plan::guard::{approve_after_catch_up, approve_plan};
use crate::report::QuorumReport;
use crate::{ChangeAction, ChangeOptions, ChangePlan, ChangeReport, PasswordRequest};

/// Adds the checks and the predictions that only a dry run needs, and reports it.
pub(crate) async fn complete_dry_run(
    ctx: &CallContext<'_>,
    mut plan: ChangePlan,
    view: &ClusterView,
    options: &ChangeOptions,
    password: Option<PasswordRequest>,
) -> Result<ChangeReport> {
    let rejections = ctx.run_cancellable(predict_rejections(ctx, view, &plan)).await?;
    if !ctx.is_predicted_step() {
        plan.refusals.extend(rejections.iter().map(WriteRejection::to_refusal));
    }
    Box::pin(add_preview(ctx, view, &mut plan, options.wait.to_duration())).await;

    // The dry run of a script has not written its files.
    if let Some(request @ PasswordRequest { file: Some(_), .. }) = password
        && !ctx.predicts_result
        && ctx.replay().is_none()
        && !plan.steps.is_empty()
    {
        request.read(ctx)?;
    }

    let start = plan.actions().find_map(|action| match action {
        ChangeAction::AddMember(add) if ctx.predicts_result => add.predict_start(&predict_view(&plan, view)),
        _ => None,
    });
    let pending = Box::pin(PendingSteps::read(ctx, &plan, view)).await;
    let report = pending.put_into(report_awaiting_catch_up(ctx, &plan, view, &options.allow), view);
    // The real run gets this error from etcd, after its own checks have passed.
    if report.ok
        && ctx.is_predicted_step()
        && let Some(rejection) = rejections.into_iter().next()
    {
        return Err(rejection.into());
    }

    let member_id = if report.ok { record_plan(ctx, &plan, view)? } else { None };
    Ok(ChangeReport { start, member_id, diff: plan.diff, ..report })
}

/// Builds the report of a dry run: the plan, its refusals, and the predicted quorum.
pub fn report_dry_run(plan: ChangePlan, view: &ClusterView, allow: &[RefusalCode]) -> ChangeReport {
    let report = PendingSteps::find(&plan, view).put_into(ChangeReport::new(&plan, view, None), view);
    let after = predict_view(&plan, view);
    let refusals = approve_plan(plan, view, allow).err().map(|refused| refused.refusals).unwrap_or_default();
    ChangeReport { ok: refusals.is_empty(), refusals, after: QuorumReport::from_view(&after), ..report }
}

/// Builds the report of a dry run whose real run waits for members that lag. A step of a script is not refused for them.
pub(crate) fn report_awaiting_catch_up(
    ctx: &CallContext<'_>,
    plan: &ChangePlan,
    view: &ClusterView,
    allow: &[RefusalCode],
) -> ChangeReport {
    let report = report_dry_run(plan.clone(), view, allow);
    if !report.ok && ctx.is_predicted_step() && approve_after_catch_up(plan.clone(), view, allow).is_ok() {
        return ChangeReport { ok: true, refusals: Vec::new(), ..report };
    }
    report
}

fn predict_view(plan: &ChangePlan, view: &ClusterView) -> ClusterView {
    plan.steps.iter().fold(view.clone(), |predicted, step| predict_after(&predicted, &step.action))
}
