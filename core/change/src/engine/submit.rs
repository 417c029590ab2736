//! The only way into the executor. Every plan passes the guards of the quorum, the confirmation, the lock and the
//! journal. The guards of [`GeneralGuard`] apply too, unless [`EXEMPTIONS`] says otherwise.

use std::time::Duration;

use etcdsh_base::error::{Error, Result};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::facts::ClusterFacts;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::replaced_cluster::check_not_replaced;
use etcdsh_observe::view::ClusterView;
use futures_util::future::LocalBoxFuture;

use super::lock::find_running_change;
use super::{ClusterChanged, confirm_plan, execute_plan};
use crate::actions::check_clients::add_client_checks;
use crate::actions::find_reason_to_skip;
use crate::actions::restore_cluster::ClusterRestore;
use crate::gate::data_checks::open_disks_for_starts;
use crate::plan::guard::{ApprovedPlan, approve_after_catch_up};
use crate::plan::hosts::check_hosts_ready;
use crate::plan::refusals::add_refusals;
use crate::plan::tls_changes::refuse_added_faults;
use crate::simulate::dry_run::{complete_dry_run, report_awaiting_catch_up};
use crate::simulate::predicted_steps::record_files;
use crate::simulate::preview::warn_of_running_change;
use crate::{ChangeOptions, ChangePlan, ChangeReport, HostClosures, PasswordRequest};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanKind {
    /// A change of a cluster that responds, or of its settings.
    Ordinary,
    /// It writes files on hosts, and may restart members so that they load a CA.
    Files,
    /// It starts or stops members while none responds.
    HostsOnly,
    /// A round of `cluster recover` that keeps the cluster.
    Recovery,
    /// A round of `cluster recover` that builds a new cluster.
    Rebuild,
    Restore,
    /// It runs a program of the user.
    Program,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GeneralGuard {
    /// The cluster is that of the resumed run, and no restore has replaced it.
    Identity,
    /// No finding shows that a start or a stop would become an outage.
    Findings,
    /// The findings of TLS, among those.
    TlsFindings,
    /// The plan adds no fault to the TLS connections.
    AddedTlsFaults,
    /// The hosts are the right ones, and the steps can be done there.
    Hosts,
    /// After each restart, the clients are checked, and the checks of the plan are repeated.
    Rechecks,
    /// A dry run reads what the real run would wait for, and later steps of a script see its effect on the members.
    Preview,
}

/// The guards that do not apply to some kinds of plans, each with the reason.
const EXEMPTIONS: &[(GeneralGuard, &[PlanKind], &str)] = {
    use GeneralGuard::{AddedTlsFaults, Findings, Hosts, Identity, Preview, Rechecks, TlsFindings};
    use PlanKind::{Files, HostsOnly, Program, Rebuild, Recovery, Restore};
    &[
        (Identity, &[Recovery, Rebuild], "a recovery examines both clusters, and chooses one"),
        (Identity, &[Restore], "a restore replaces whichever cluster its hosts have"),
        (Identity, &[Program], "a program must run on a host in any state, which is not observed"),
        (Findings, &[Rebuild, Restore], "the findings are about a cluster that ends"),
        (TlsFindings, &[Files], "they are about the old files, so the planner checks the restarts with the new ones"),
        (AddedTlsFaults, &[Recovery, Rebuild, Restore], "they change URLs only to those that the members have now"),
        (Hosts, &[Restore], "a restore checks its hosts before it has a plan"),
        (Hosts, &[Program], "nothing is known of what a program needs"),
        (Rechecks, &[Files], "the fault that the plan repairs lasts until its last restart"),
        (Rechecks, &[HostsOnly, Recovery, Rebuild, Restore], "they end an outage, and must not stop halfway"),
        (Preview, &[Files, HostsOnly, Recovery, Rebuild, Restore, Program], "it needs a cluster that responds"),
    ]
};

impl PlanKind {
    fn has_guard(self, guard: GeneralGuard) -> bool {
        !EXEMPTIONS.iter().any(|(exempt, kinds, _)| *exempt == guard && kinds.contains(&self))
    }
}

/// A function that gets a plan with all its refusals.
pub type CheckedPlanFn<'f> = &'f dyn Fn(&ChangePlan) -> Result<()>;

/// What a plan is submitted with.
pub struct PlanSubmission<'s> {
    pub kind: PlanKind,
    pub options: &'s ChangeOptions,
    pub closures: HostClosures,
    pub password: Option<PasswordRequest>,
    /// The cluster that the plan builds.
    pub restore: Option<&'s ClusterRestore>,
    /// The members' TLS files, if the planner has read them.
    pub tls_files: Option<&'s ClusterFacts>,
    /// Runs between the checks and the approval.
    pub after_checks: Option<CheckedPlanFn<'s>>,
}

impl<'s> PlanSubmission<'s> {
    pub fn new(kind: PlanKind, options: &'s ChangeOptions) -> Self {
        let closures = HostClosures::default();
        PlanSubmission { kind, options, closures, password: None, restore: None, tls_files: None, after_checks: None }
    }
}

/// Checks a plan, and executes it unless it is a dry run.
///
/// # Errors
/// The plan is refused, or a step has failed.
pub fn submit_plan<'a>(
    ctx: &'a CallContext<'_>,
    mut plan: ChangePlan,
    view: &'a ClusterView,
    submission: PlanSubmission<'a>,
) -> LocalBoxFuture<'a, Result<ChangeReport>> {
    Box::pin(async move {
        if submission.password.is_some() && has_work(&plan, view) {
            PasswordRequest::check_endpoints(ctx)?;
        }
        apply_guards(ctx, &mut plan, view, &submission).await?;
        if let Some(after_checks) = submission.after_checks {
            after_checks(&plan)?;
        }
        if submission.options.dry_run {
            return predict_run(ctx, plan, view, submission).await;
        }

        let PlanSubmission { options, closures, password, restore, .. } = submission;
        let approved = approve_for_run(ctx, plan, view, &options.allow).await?;
        if let Some(request) = password
            && ctx.replay().is_none()
            && has_work(approved.plan(), view)
        {
            // Nothing else sets it, so it is empty here.
            let _ = ctx.new_password.set(request.read(ctx)?);
        }

        let timeout = options.wait.to_duration().max(Duration::from_secs(1));
        execute_plan(ctx, approved, view, timeout, closures, restore).await
    })
}

fn has_work(plan: &ChangePlan, view: &ClusterView) -> bool {
    plan.actions().any(|action| find_reason_to_skip(view, action).is_none())
}

/// Checks that a call may change the cluster that it has observed. A planner calls this early if another cluster would
/// lead it to a misleading error.
///
/// # Errors
/// The resumed run was on another cluster, or this one has been replaced.
pub fn check_identity(ctx: &CallContext<'_>, view: &ClusterView) -> Result<()> {
    if let Some(resumed) = ctx.resume_state()
        && resumed.cluster_id != view.cluster_id
    {
        return Err(ClusterChanged { planned: resumed.cluster_id, found: view.cluster_id }.into());
    }
    ctx.cluster.as_ref().map_or(Ok(()), |cluster| check_not_replaced(cluster, view))
}

/// Adds the refusals of the general guards to a plan.
async fn apply_guards(
    ctx: &CallContext<'_>,
    plan: &mut ChangePlan,
    view: &ClusterView,
    PlanSubmission { kind, options, tls_files, .. }: &PlanSubmission<'_>,
) -> Result<()> {
    if kind.has_guard(GeneralGuard::Identity) {
        check_identity(ctx, view)?;
    }

    if kind.has_guard(GeneralGuard::AddedTlsFaults) {
        let added = ctx.run_cancellable(Box::pin(refuse_added_faults(ctx, view, plan, *tls_files))).await;
        plan.refusals.extend(added.map_err(Error::mark_not_sent)?);
    }

    let mut facts = None;
    if kind.has_guard(GeneralGuard::Findings) {
        let mut earlier = std::mem::take(&mut plan.refusals);
        let diagnosed = ctx.run_cancellable(add_refusals(ctx, view, plan, options.dry_run)).await;
        facts = diagnosed.map_err(Error::mark_not_sent)?;

        let of_tls = [RefusalCode::PeerCertExpired, RefusalCode::CertNameMismatch, RefusalCode::CertInvalid];
        plan.refusals.retain(|refusal| kind.has_guard(GeneralGuard::TlsFindings) || !of_tls.contains(&refusal.code));
        earlier.append(&mut plan.refusals);
        plan.refusals = earlier;
    }

    if kind.has_guard(GeneralGuard::Hosts) {
        if !options.dry_run {
            open_disks_for_starts(ctx, view, plan);
        }
        check_hosts_ready(ctx, view, plan, &options.allow).await?;
    }

    plan.repeats_checks = kind.has_guard(GeneralGuard::Rechecks);
    if let Some(facts) = facts.filter(|_| plan.repeats_checks && !options.allow.contains(&RefusalCode::ClientRejected))
    {
        Box::pin(add_client_checks(ctx, &facts, plan)).await;
    }
    Ok(())
}

/// Reports a dry run. A step of a script also fails where its real run would, and shows its effect to the later steps.
async fn predict_run(
    ctx: &CallContext<'_>,
    plan: ChangePlan,
    view: &ClusterView,
    PlanSubmission { kind, options, password, .. }: PlanSubmission<'_>,
) -> Result<ChangeReport> {
    let report = if kind.has_guard(GeneralGuard::Preview) {
        Box::pin(complete_dry_run(ctx, plan.clone(), view, options, password)).await?
    } else {
        warn_of_running_change(ctx, view).await;
        report_awaiting_catch_up(ctx, &plan, view, &options.allow)
    };

    if report.ok && ctx.is_predicted_step() {
        if ctx.confirmation.is_some_and(|confirmation| confirmation.is_impossible()) {
            confirm_plan(ctx, &plan, view)?;
        }
        record_files(ctx, &plan)?;
    }
    Ok(report)
}

async fn approve_for_run(
    ctx: &CallContext<'_>,
    plan: ChangePlan,
    view: &ClusterView,
    allow: &[RefusalCode],
) -> Result<ApprovedPlan> {
    let operation = plan.operation;
    let needs_lock = plan.has_step(|traits| traits.needs_lock) && !allow.contains(&RefusalCode::ChangeUnderWay);

    match approve_after_catch_up(plan, view, allow) {
        // Another change may have taken the member down, so its progress matters more than the refusal.
        Err(refused) if needs_lock && refused.refusals.iter().any(|refusal| refusal.code.is_temporary()) => {
            let running = Box::pin(find_running_change(ctx, view)).await;
            Err(running.map_or_else(|| refused.into(), |holder| holder.refuse(operation)))
        }
        approved => Ok(approved?),
    }
}
