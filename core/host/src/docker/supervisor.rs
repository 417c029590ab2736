//! What Docker says about the restarts of a container, and its log.

use std::time::{Duration, UNIX_EPOCH};

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::masking::mask_secrets;
use serde_json::Value as Json;

use super::Container;
use crate::machine::{HostMachine, READ_LOG_LINES};
use crate::process::quote_log_line;
use crate::process::supervisor::{ExitTimes, ProcessEnding, ProcessExit, SupervisorKind, SupervisorReport, parse_time};
use crate::statefulset::objects::{get_list, get_text, get_value};

/// Half of Docker's shortest pause before a restart. The last lines of a process may be stamped after its end.
const LOG_DELAY: Duration = Duration::from_millis(50);

/// Returns the host's time since 1970.
async fn read_now(ctx: &CallerContext<'_>, machine: &HostMachine) -> Result<Duration> {
    if machine.is_local() { Ok(UNIX_EPOCH.elapsed().unwrap_or_default()) } else { machine.read_clock(ctx).await }
}

fn format_time(time: Duration) -> String {
    format!("{}.{:09}", time.as_secs(), time.subsec_nanos())
}

impl Container {
    pub(crate) fn restart_count(&self) -> Option<u64> {
        get_value(&self.0, "/RestartCount").as_u64()
    }

    fn find_uptime(&self, now: Duration) -> Option<Duration> {
        self.pid()?;
        Some(now.saturating_sub(parse_time(self.text("/State/StartedAt"))?))
    }

    pub(crate) async fn read_uptime(&self, ctx: &CallerContext<'_>, machine: &HostMachine) -> Result<Duration> {
        Ok(self.find_uptime(read_now(ctx, machine).await?).unwrap_or_default())
    }

    /// Reads its log with options of `docker logs`, which passes on both outputs of the container.
    pub(crate) async fn read_log(
        &self,
        ctx: &CallerContext<'_>,
        machine: &HostMachine,
        options: &[&str],
    ) -> Result<String> {
        let command = ["env", "sh", "-c", r#""$@" 2>&1"#, "sh", "docker", "logs"];
        let words = [&command[..], options, &[self.id()]].concat();
        let mut done = machine.with_long_output().run_query(ctx, &words).await?;

        if done.code != 0 {
            done.stderr = done.stdout_text();
            return Err(machine.command_error(&["docker", "logs", self.name()], &done).into());
        }
        Ok(strip_ansi_escapes::strip_str(done.stdout_text().replace('\t', " ")))
    }

    pub(crate) async fn read_supervisor(
        &self,
        ctx: &CallerContext<'_>,
        machine: &HostMachine,
    ) -> Result<SupervisorReport> {
        let now = read_now(ctx, machine).await?;
        let mut report = self.build_report(now);
        if report.uptime.is_some() && !report.may_be_looping() {
            return Ok(report);
        }
        let Some(end) = parse_time(self.text("/State/FinishedAt")) else { return Ok(report) };

        let filter = format!("--filter=container={}", self.id());
        let until = format!("--until={}", format_time(now.max(end) + LOG_DELAY));
        let words = ["docker", "events", "--format={{json .}}", "--since=1", &until, &filter];
        let events = machine.with_long_output().run_query(ctx, &words).await?.stdout_text();
        let Some((ending, times)) = self.find_last_ending(&events, now) else { return Ok(report) };

        let until = format!("--until={}", format_time(end + LOG_DELAY));
        let log = self.read_log(ctx, machine, &["--tail", READ_LOG_LINES, &until]).await.unwrap_or_default();
        let lines: Vec<_> = log.lines().map(str::to_owned).collect();

        report.last_exit = Some(ProcessExit::new(ending, Some(times), &lines));
        Ok(report)
    }

    /// Builds the report without the last exit. A container that has stopped is in no loop, whatever its count is.
    pub(super) fn build_report(&self, now: Duration) -> SupervisorReport {
        let name = self.name();
        let problem = match self.text("/State/Error") {
            _ if self.is_set("/State/Paused") => Some(format!("its container is paused; run `docker unpause {name}`")),
            error if error.is_empty() || self.pid().is_some() => None,
            error => Some(format!("Docker cannot start its container: {}", quote_log_line(error))),
        };

        SupervisorReport {
            kind: SupervisorKind::Docker,
            container: Some(name.to_owned()),
            is_running: Some(true),
            starts_at_boot: Some(["always", "unless-stopped"].contains(&self.text("/HostConfig/RestartPolicy/Name"))),
            restarts: self.restart_count().filter(|_| self.is_running()),
            uptime: self.find_uptime(now),
            memory_limit: get_value(&self.0, "/HostConfig/Memory").as_i64().filter(|limit| *limit > 0),
            service: self.find_service(),
            is_without_compose: !self.is_of_compose(),
            problem,
            doubt: self.describe_failing_check(),
            ..SupervisorReport::default()
        }
    }

    fn describe_failing_check(&self) -> Option<(String, String)> {
        // Podman has another field before 4.
        let health = ["/State/Health", "/State/Healthcheck"].map(|field| get_value(&self.0, field));
        let health = health.into_iter().find(|health| get_text(health, "/Status") == "unhealthy")?;
        self.pid()?;

        let words: Vec<_> = self.list_texts("/Config/Healthcheck/Test").collect();
        let quote = |text: &str| quote_log_line(&mask_secrets(text.trim()));
        let output = get_list(health, "/Log").last().map_or("", |last| get_text(last, "/Output"));
        let output = output.lines().last().map(|line| format!(": {}", quote(line))).unwrap_or_default();

        let doubt = format!("the health check of its container fails ({}{output})", quote(&words.join(" ")));
        // etcd's own image has neither a shell nor curl.
        let remedy =
            r#"use a health check such as `["CMD", "etcdctl", "endpoint", "health"]`, with the TLS options if any"#;
        Some((doubt, remedy.to_owned()))
    }

    /// Returns how the last process has ended, unless `docker stop` or Docker itself has ended it. A new process
    /// replaces the exit in the container's state, so only the recent events still have it then.
    pub(super) fn find_last_ending(&self, events: &str, now: Duration) -> Option<(ProcessEnding, ExitTimes)> {
        let end = parse_time(self.text("/State/FinishedAt"))?;
        let events: Vec<Json> = events.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let is_action = |event: &Json, action: &str| get_text(event, "/Action") == action;

        // The events from the start of the last process that has ended.
        let mut runs = events.chunk_by(|_, next| !is_action(next, "start")).rev();
        let run = runs.find(|run| run.iter().any(|event| is_action(event, "die"))).unwrap_or_default();
        let find_event = |action: &str| run.iter().find(|event| is_action(event, action));

        let (code, start) = if self.pid().is_none() {
            (get_value(&self.0, "/State/ExitCode").as_i64(), parse_time(self.text("/State/StartedAt")))
        } else {
            let code = find_event("die").and_then(|event| get_text(event, "/Actor/Attributes/exitCode").parse().ok());
            let start = find_event("start").and_then(|event| get_value(event, "/timeNano").as_u64());
            (code, start.map(Duration::from_nanos))
        };

        // Docker sets the code 255 for a process that it has lost in a reboot.
        let is_deliberate = find_event("kill").is_some() && find_event("stop").is_some();
        if is_deliberate || (code == Some(255) && run.is_empty()) || !self.text("/State/Error").is_empty() {
            return None;
        }

        let ending = if self.is_set("/State/OOMKilled") || find_event("oom").is_some() {
            ProcessEnding::OutOfMemory
        } else {
            code.map_or(ProcessEnding::Unknown, ProcessEnding::from_exit_code)
        };
        Some((ending, ExitTimes::new(start.unwrap_or(end), end, now)))
    }
}
