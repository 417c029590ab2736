//! Keeps the Service of a StatefulSet supplied with endpoints. A restarted member may serve a minute before its pod is
//! Ready, and no client reaches it until then.

use std::collections::BTreeMap;
use std::time::Duration;

use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_base::wait::{WaitStatus, WaitTimedOut, poll_until, sleep_cancellable};
use etcdsh_host::PodReadiness;
use etcdsh_observe::ready_pods::read_pod_readiness;
use etcdsh_observe::refusal::{RefusalCode, refusal};
use etcdsh_observe::view::{ClusterView, MemberView};

use crate::ChangeAction;
use crate::engine::Executor;
use crate::plan::guard::PlanRefused;

const READ_PAUSE: Duration = Duration::from_secs(2);

/// For each member, whether its pod has been Ready during the run. A pod is missing while its probe has not decided.
#[derive(Default)]
pub(super) struct PodHistory(BTreeMap<MemberId, bool>);

impl PodHistory {
    /// Records the state of a pod, which is none if it cannot be read. Returns whether a stop has to wait for it.
    fn must_await(&mut self, id: MemberId, now: Option<PodReadiness>) -> bool {
        match now {
            Some(PodReadiness::Ready) => {
                self.0.insert(id, true);
                false
            }
            Some(PodReadiness::NotReady) => *self.0.entry(id).or_insert(false),
            // An earlier command, or an interrupted run, may just have restarted it.
            Some(PodReadiness::Delayed(_)) => self.0.get(&id) != Some(&false),
            None => self.0.get(&id) == Some(&true),
        }
    }
}

impl Executor<'_> {
    /// Waits until the other pods are Ready, if the action stops a serving member.
    pub(crate) async fn await_ready_pods(&self, action: &ChangeAction) -> Result<()> {
        let operation = self.plan().operation;
        let is_maintenance = RefusalCode::PodNotReady.declaration().is_overridable_on(operation);
        if !is_maintenance || !action.traits().stops_process || self.allows(RefusalCode::PodNotReady) {
            return Ok(());
        }

        let view = &self.last_view.borrow().clone();
        let Some(stopped) = action.target_member().filter(|id| view.get(*id).is_some_and(MemberView::is_serving))
        else {
            return Ok(());
        };
        let Some((mut awaited, delay)) = self.find_awaited_pod(view, stopped).await else { return Ok(()) };

        let check = async || {
            sleep_cancellable(self.ctx, READ_PAUSE).await?;
            let Some((name, _)) = self.find_awaited_pod(view, stopped).await else { return Ok(WaitStatus::Ready(())) };
            awaited = name;
            Ok(WaitStatus::NotYet(format!("the pod of {awaited} is not Ready")))
        };
        let waited = poll_until(self.ctx, "clients reach the other members", self.timeout + delay, check).await;
        if !waited.as_ref().is_err_and(|error| error.code() == WaitTimedOut::CODE) {
            return waited;
        }

        let message = format!("the pod of {awaited} has not become Ready, so the Service sends it no clients");
        let remedy = "`kubectl describe pod` shows why its readiness probe fails";
        Err(PlanRefused { operation, refusals: vec![refusal(RefusalCode::PodNotReady, message, remedy)] }.into())
    }

    /// Returns the name of the awaited member whose probe needs the longest time, and that time.
    async fn find_awaited_pod(&self, view: &ClusterView, stopped: MemberId) -> Option<(String, Duration)> {
        let mut awaited = Vec::new();
        for (MemberView { member, .. }, readiness) in read_pod_readiness(self.ctx, view).await {
            let must_await = self.gate.pods.borrow_mut().must_await(member.id, readiness);
            if must_await && member.id != stopped {
                let delay = if let Some(PodReadiness::Delayed(left)) = readiness { left } else { Duration::ZERO };
                awaited.push((member.display_name(), delay));
            }
        }
        awaited.into_iter().max_by_key(|(_, delay)| *delay)
    }
}

#[cfg(test)]
mod tests {
    use PodReadiness::{NotReady, Ready};
    use rstest::rstest;

    use super::*;

    const DELAYED: PodReadiness = PodReadiness::Delayed(Duration::from_secs(60));

    #[rstest]
    #[case::ready_again(Ready, Some(Ready), false)]
    #[case::restarted(Ready, Some(DELAYED), true)]
    #[case::broken_by_the_restart(Ready, Some(NotReady), true)]
    #[case::unreadable(Ready, None, true)]
    #[case::never_ready(NotReady, Some(DELAYED), false)]
    #[case::restarted_before_the_run(DELAYED, Some(DELAYED), true)]
    #[case::not_known_to_get_ready(DELAYED, Some(NotReady), false)]
    fn stop_waits_for_pods_that_were_ready(
        #[case] before: PodReadiness,
        #[case] now: Option<PodReadiness>,
        #[case] waits: bool,
    ) {
        let mut history = PodHistory::default();
        history.must_await(MemberId(1), Some(before));

        assert_eq!(history.must_await(MemberId(1), now), waits);
    }
}
