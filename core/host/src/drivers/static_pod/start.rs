//! The wait for a kubelet to start a pod, and the one restart of a kubelet that does not.
//!
//! | the kubelet | starts a changed manifest | so |
//! | --- | --- | --- |
//! | is cut off: it has reached no API server since its start | never | it is restarted after seconds |
//! | waits for an API server that has lost its etcd | when its requests time out | it gets [`KUBELET_TIME`] |
//!
//! A restart does not speed up the second kind: on a node with ordinary pods, a new kubelet waits two minutes for that
//! API server before it starts anything.

use std::sync::atomic::Ordering;
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::wait::{WaitStatus, WaitTimedOut, poll_until};

use super::{KUBELET_DELAY, RESTART_KUBELET, StaticPodDriver};
use crate::logs::last_messages::find_exit_message;
use crate::{ProcessControl, StartProgress, wait_until_stable};

/// The longest time that a cut-off kubelet gets to start a pod. It watches its directory, so it normally needs 2 s.
const USUAL_START: Duration = Duration::from_secs(10);
/// The time that any other kubelet gets, and that each gets after its restart.
const KUBELET_TIME: Duration = Duration::from_secs(180);
const READ_KUBELET_LOG: [&str; 5] =
    ["journalctl", "--no-pager", "--unit=kubelet.service", "--lines=1000", "--output=cat"];

impl StaticPodDriver {
    /// Waits until the pod runs and keeps running. `logged` is the time of its log from before the start.
    pub(super) async fn wait_for_start(
        &self,
        ctx: &CallerContext<'_>,
        logged: Option<f64>,
        timeout: Duration,
    ) -> Result<()> {
        let has_started_within = async |limit: Duration| match self.wait_for_process(ctx, logged, limit).await {
            Err(error) if error.code() == WaitTimedOut::CODE => Ok(false),
            waited => waited.map(|()| true),
        };

        let usual = USUAL_START.min(self.file_check + KUBELET_DELAY);
        let mut has_started = has_started_within(usual).await?;
        if !has_started && !self.is_cut_off(ctx).await? {
            has_started = has_started_within(KUBELET_TIME.saturating_sub(usual)).await?;
        }
        if !has_started {
            self.restart_kubelet(ctx).await?;
            self.wait_for_process(ctx, logged, timeout.max(KUBELET_TIME)).await?;
        }

        let read_progress =
            async || Ok(self.process_id(ctx).await?.map_or(StartProgress::Exited, StartProgress::Running));
        wait_until_stable(self, ctx, timeout + usual, read_progress).await
    }

    /// Waits until etcd runs, or has logged an exit: one that rejects a setting ends before it is ever seen.
    async fn wait_for_process(&self, ctx: &CallerContext<'_>, logged: Option<f64>, limit: Duration) -> Result<()> {
        let check = async || {
            if self.find_process(ctx).await?.is_some() {
                return Ok(WaitStatus::Ready(()));
            }

            let is_log_new = self.read_log_time(ctx).await? > logged;
            if is_log_new && find_exit_message(&self.read_log(ctx).await.unwrap_or_default()).is_some() {
                return Ok(WaitStatus::Ready(()));
            }
            Ok(WaitStatus::NotYet("the kubelet has not started the pod yet, which can take minutes".to_owned()))
        };
        poll_until(ctx, &format!("{} has started", self.site.about), limit, check).await
    }

    /// Reads when the pod's log was last written. Returns none if it has no log.
    pub(super) async fn read_log_time(&self, ctx: &CallerContext<'_>) -> Result<Option<f64>> {
        let Some(file) = self.find_log_file(ctx).await? else { return Ok(None) };
        let found = self.site.machine.run_query(ctx, &["find", "-H", &file, "-printf", "%T@"]).await?;
        Ok(found.stdout_text().parse().ok())
    }

    /// If the kubelet's log does not tell, a pod that it has not stopped does.
    async fn is_cut_off(&self, ctx: &CallerContext<'_>) -> Result<bool> {
        let log = self.site.machine.with_long_output().read_output(ctx, &READ_KUBELET_LOG).await.unwrap_or_default();
        ctx.check_cancelled()?;
        Ok(is_unregistered(&log).unwrap_or(self.has_outlived_manifest.load(Ordering::Relaxed)))
    }

    async fn restart_kubelet(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.check_kubelet(ctx).await?;

        // RKE2 runs its kubelet itself, and a unit of that name would be a second one.
        let machine = &self.site.machine;
        let is_unit = machine.read_output(ctx, &["systemctl", "is-active", "--", "kubelet.service"]).await.is_ok();
        let is_restarted = is_unit && machine.run_action(&RESTART_KUBELET).await.is_ok();

        let outcome = if is_restarted {
            "the kubelet was restarted, and may need three minutes"
        } else {
            "restart the kubelet on that host"
        };
        ctx.warn(format!(
            "the kubelet has not started {}, possibly because it cannot reach an API server; {outcome}",
            self.site.about
        ));
        Ok(())
    }
}

/// A kubelet registers its node once after its start, and logs an attempt every few seconds until that succeeds.
/// Returns none if the log has neither.
fn is_unregistered(log: &str) -> Option<bool> {
    let last = log.lines().rfind(|line| line.contains(" to register node") || line.contains(" registered node"))?;
    Some(!last.contains("Successfully"))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    const ATTEMPT: &str = r#"kubelet_node_status.go:75] "Attempting to register node" node="node1""#;
    const FAILURE: &str = r#"kubelet_node_status.go:107] "Unable to register node with API server" err="refused""#;
    const SUCCESS: &str = r#"kubelet_node_status.go:78] "Successfully registered node" node="node1""#;
    const LOST: &str = r#"kubelet_node_status.go:486] "Error updating node status, will retry" err="timeout""#;

    #[rstest]
    #[case(&[ATTEMPT, FAILURE], Some(true))]
    #[case(&[ATTEMPT, SUCCESS, ATTEMPT], Some(true))]
    #[case(&[FAILURE, ATTEMPT, SUCCESS, LOST], Some(false))]
    #[case(&[LOST], None)]
    fn last_registration_shows_a_cut_off_kubelet(#[case] lines: &[&str], #[case] expected: Option<bool>) {
        assert_eq!(is_unregistered(&lines.join("\n")), expected);
    }
}
