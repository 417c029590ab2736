//! Disarms an alarm.

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_client::rpc::AlarmKind;
use etcdsh_observe::view::ClusterView;
use serde::{Deserialize, Serialize};

use crate::PlanStep;
use crate::actions::{Action, ActionTraits};
use crate::engine::{RunningStep, StepEffect};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisarmAlarm {
    pub id: MemberId,
    pub kind: AlarmKind,
}

#[async_trait(?Send)]
impl Action for DisarmAlarm {
    fn traits(&self) -> ActionTraits {
        ActionTraits::AGREED
    }

    fn target_member(&self) -> Option<MemberId> {
        Some(self.id)
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        if view.has_alarm(self.id, self.kind) { None } else { Some("the alarm is not active".to_owned()) }
    }

    fn predict(&self, view: &mut ClusterView) {
        view.alarms.retain(|alarm| alarm.member_id != self.id || alarm.kind != self.kind);
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let voters = step.view.list_serving_voters();
        step.send_to(&voters, async |writer, deadline| writer.disarm_alarm(self.id, self.kind, deadline).await).await?;
        Ok(StepEffect::default())
    }
}

/// Returns the steps that disarm the alarms of removed members, and of the member that the plan removes. They follow
/// the removal directly: a run without the journal may find nothing else to do afterwards, and would leave the alarms.
pub fn plan_disarming(view: &ClusterView, removed: Option<MemberId>) -> impl Iterator<Item = PlanStep> {
    // ID 0 means that etcd could not name the member, so the alarm may concern a member that stays.
    let is_removed = move |id: MemberId| id != MemberId(0) && (view.get(id).is_none() || removed == Some(id));
    view.alarms.iter().filter(move |alarm| is_removed(alarm.member_id)).map(|alarm| PlanStep {
        action: DisarmAlarm { id: alarm.member_id, kind: alarm.kind }.into(),
        reason: "etcd keeps the alarms of removed members".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for DisarmAlarm {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![DisarmAlarm { id: MemberId(1), kind: AlarmKind::NoSpace }]
        }
    }
}
