//! What the status of a pod says about its kubelet and its restarts.

use std::time::{Duration, UNIX_EPOCH};

use etcdsh_client::kubectl::Kubectl;

use super::EtcdPod;
use super::objects::{get_text, get_value};
use crate::machine::READ_LOG_LINES;
use crate::supervisor::{ExitTimes, ProcessEnding, ProcessExit, SupervisorKind, SupervisorReport, parse_time};

impl EtcdPod {
    pub(crate) async fn read_supervisor(&self, kubectl: &Kubectl) -> SupervisorReport {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let status = self.container_status();
        let start = parse_time(get_text(status, "/state/running/startedAt"));

        let mut report = SupervisorReport {
            kind: SupervisorKind::Kubelet,
            is_running: self.unavailability().is_none().then_some(true),
            restarts: get_value(status, "/restartCount").as_u64(),
            uptime: start.map(|start| now.saturating_sub(start)),
            problem: self.describe_problem(),
            ..SupervisorReport::default()
        };
        if start.is_some() && !report.may_be_looping() {
            return report;
        }
        let Some((ending, times)) = self.find_last_ending(now) else { return report };

        let tail = format!("--tail={READ_LOG_LINES}");
        let previous = format!("--previous={}", start.is_some());
        let log = kubectl.run(&["logs", self.name(), "--container", self.container_name(), &tail, &previous], "").await;
        let lines: Vec<_> = log.unwrap_or_default().lines().map(strip_ansi_escapes::strip_str).collect();

        report.last_exit = Some(ProcessExit::new(ending, Some(times), &lines));
        report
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
