//! Repeats the checks of a plan after a restart. A bad setting shows only once a member runs with it, and that member
//! can still be healthy, because it connects to the others.

use std::time::Instant;

use etcdsh_base::error::Result;
use etcdsh_base::wait::{MAX_PAUSE, sleep_cancellable};
use etcdsh_observe::diagnosis::facts::gather_ports;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::ClusterView;

use crate::engine::Executor;
use crate::plan::guard::PlanRefused;
use crate::plan::hosts::check_hosts_ready;
use crate::plan::refusals::{add_refusals, refuse_by_findings};
use crate::{ChangePlan, PlanStep};

impl Executor<'_> {
    /// Checks the plan from the step with this number on, if that stops another member.
    pub(super) async fn recheck_before(&self, step: &PlanStep, number: usize) -> Result<()> {
        let mut remaining: Vec<_> = self.plan().steps.iter().skip(number - 1).cloned().collect();
        remaining.retain(|step| self.find_earlier_completion(&step.action).is_none());
        if !remaining.iter().any(|step| step.action.traits().stops_process) {
            return Ok(());
        }
        self.needs_recheck.set(false);

        let start = Instant::now();
        loop {
            let view = self.wait_until_allowed(step).await?;
            let refusals = self.list_refusals(&view, remaining.clone()).await?;
            if refusals.is_empty() {
                return Ok(());
            }

            let may_be_connecting = refusals.iter().all(|refusal| refusal.code == RefusalCode::PeerLinkDown);
            if !may_be_connecting || start.elapsed() >= self.settle_timeout() {
                return Err(PlanRefused { operation: self.plan().operation, refusals }.into());
            }
            sleep_cancellable(self.ctx, MAX_PAUSE).await?;
        }
    }

    async fn list_refusals(&self, view: &ClusterView, steps: Vec<PlanStep>) -> Result<Vec<StepRefusal>> {
        // The first check has sent the same warnings.
        let ctx = &self.ctx.for_part().with_events(&|_| {});
        let mut plan = ChangePlan { steps, ..ChangePlan::new(self.plan().operation, view) };
        ctx.run_cancellable(add_refusals(ctx, view, &mut plan, false)).await?;

        if !self.closures.has_closure() {
            // The later hosts are checked in their turn.
            plan.steps.retain(|step| step.action.traits().stops_process);
            plan.steps.truncate(1);
            check_hosts_ready(ctx, view, &mut plan, self.approved.allowed_codes()).await?;
        }

        plan.refusals.retain(|refusal| !self.allows(refusal.code));
        Ok(plan.refusals)
    }

    /// Warns of what would refuse the same restarts now. No member is left to protect, so the run has succeeded.
    pub(super) async fn warn_after_last_restart(&self) {
        let view = self.last_view.borrow().clone();
        let Ok(facts) = self.ctx.run_cancellable(gather_ports(self.ctx, &view)).await else { return };

        for refusal in refuse_by_findings(&facts, self.plan()) {
            if !self.allows(refusal.code) {
                self.ctx.warn(format!("{}; {}", refusal.message, refusal.remedy));
            }
        }
    }
}
