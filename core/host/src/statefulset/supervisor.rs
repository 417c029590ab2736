//! What the status of a pod says about its kubelet and its restarts.

use std::time::{Duration, UNIX_EPOCH};

use etcdsh_client::kubectl::Kubectl;
use serde_json::Value as Json;

use super::EtcdPod;
use super::objects::{get_text, get_value};
use crate::machine::READ_LOG_LINES;
use crate::process::supervisor::{
    ExitTimes, PodReadiness, ProcessEnding, ProcessExit, SupervisorKind, SupervisorReport, parse_time,
};

/// The default of a probe's `periodSeconds`.
const DEFAULT_PROBE_PERIOD: u64 = 10;
/// The time in which a kubelet reports the result of a probe.
const STATUS_DELAY: Duration = Duration::from_secs(10);

impl EtcdPod {
    /// Returns the age of its container, if that is running.
    pub(crate) fn uptime(&self) -> Option<Duration> {
        let start = parse_time(get_text(self.container_status(), "/state/running/startedAt"))?;
        Some(UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(start))
    }

    pub(crate) async fn read_supervisor(&self, kubectl: &Kubectl) -> SupervisorReport {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let status = self.container_status();
        let uptime = self.uptime();

        let mut report = SupervisorReport {
            kind: SupervisorKind::Kubelet,
            is_running: self.unavailability().is_none().then_some(true),
            restarts: get_value(status, "/restartCount").as_u64(),
            uptime,
            readiness: Some(self.assess_readiness(uptime)),
            problem: self.describe_problem(),
            ..SupervisorReport::default()
        };
        if uptime.is_some() && !report.may_be_looping() {
            return report;
        }
        let Some((ending, times)) = self.find_last_ending(now) else { return report };

        let tail = format!("--tail={READ_LOG_LINES}");
        let previous = format!("--previous={}", uptime.is_some());
        let log = kubectl.run(&["logs", self.name(), "--container", self.container_name(), &tail, &previous], "").await;
        let lines: Vec<_> = log.unwrap_or_default().lines().map(strip_ansi_escapes::strip_str).collect();

        report.last_exit = Some(ProcessExit::new(ending, Some(times), &lines));
        report
    }

    fn assess_readiness(&self, uptime: Option<Duration>) -> PodReadiness {
        if self.is_ready() {
            return PodReadiness::Ready;
        }

        let probes = ["startupProbe", "readinessProbe"].into_iter().filter_map(|name| self.container.get(name));
        let delay = STATUS_DELAY + probes.map(compute_probe_delay).sum::<Duration>();
        match delay.checked_sub(uptime.unwrap_or_default()) {
            Some(left) => PodReadiness::Delayed(left),
            None => PodReadiness::NotReady,
        }
    }

    /// Returns how the last container has ended, unless a hold, a new image or a reboot has ended it.
    pub(super) fn find_last_ending(&self, now: Duration) -> Option<(ProcessEnding, ExitTimes)> {
        if self.held_image().is_some() || self.pull_failure().is_some() {
            return None;
        }

        let status = self.container_status();
        let ended = status.pointer("/state/terminated").or(status.pointer("/lastState/terminated"))?;
        let ending = match get_text(ended, "/reason") {
            "OOMKilled" => ProcessEnding::OutOfMemory,
            "Error" | "Completed" => ProcessEnding::from_exit_code(get_value(ended, "/exitCode").as_i64()?),
            // The container has had no process, or its runtime has lost it in a reboot.
            _ => return None,
        };

        let start = parse_time(get_text(ended, "/startedAt"))?;
        let end = parse_time(get_text(ended, "/finishedAt"))?;
        Some((ending, ExitTimes::new(start, end, now)))
    }
}

/// Returns the longest time until a probe passes for a healthy etcd. Its first attempt may come before etcd serves.
fn compute_probe_delay(probe: &Json) -> Duration {
    let initial = get_value(probe, "/initialDelaySeconds").as_u64().unwrap_or(0);
    let period = get_value(probe, "/periodSeconds").as_u64().unwrap_or(DEFAULT_PROBE_PERIOD);
    let successes = get_value(probe, "/successThreshold").as_u64().unwrap_or(1);
    Duration::from_secs(initial + period * (successes + 1))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    #[rstest]
    #[case("True", 70, PodReadiness::Ready)]
    #[case("False", 20, PodReadiness::Delayed(Duration::from_secs(70)))]
    #[case("False", 91, PodReadiness::NotReady)]
    fn pod_is_overdue_only_after_the_delay_of_its_probe(
        #[case] ready: &str,
        #[case] uptime: u64,
        #[case] expected: PodReadiness,
    ) {
        let pod = EtcdPod::new(json!({
            "spec": { "containers": [{ "name": "etcd", "readinessProbe": { "initialDelaySeconds": 60 } }] },
            "status": { "conditions": [{ "type": "Ready", "status": ready }] },
        }));

        assert_eq!(pod.assess_readiness(Some(Duration::from_secs(uptime))), expected);
    }
}
