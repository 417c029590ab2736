//! Leaves replacements and new clusters to k3s and RKE2, which write the settings of etcd and manage its members
//! themselves.

use etcdsh_host::platform::Platform;

use super::{Planner, RecoveryPlan};
use crate::plan::own_procedure::replaces_member;
use crate::recovery::refusal::RecoveryRefusal;

impl<'d> Planner<'d> {
    /// This applies to the plan of any rule. Its refusal lists the platform's steps for the same result.
    pub(super) fn leave_to_platform(&self, plan: &RecoveryPlan<'d>) -> Option<RecoveryPlan<'d>> {
        let Platform::Rancher(product) = self.diagnosis.evidence.setup.platform else { return None };
        let changes_data = plan.new_cluster.is_some() || plan.steps.iter().any(|step| replaces_member(&step.action));
        if !changes_data || self.request.allows_untested {
            return None;
        }

        let members = self.select(|member| {
            let is_replaced = plan.steps.iter().any(|step| step.action.host_name() == Some(&member.name));
            is_replaced || member.view.is_some() && member.state.can_start()
        });
        let data = plan.new_cluster.as_ref().map(|(data, _)| data.clone());
        Some(RecoveryRefusal::OwnProcedure { product, members, data }.into())
    }
}
