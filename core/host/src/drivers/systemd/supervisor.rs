//! What systemd reports about a unit. Its properties describe only the newest process, so earlier ones come from the
//! journal.

use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::masking::mask_secrets;
use serde::Deserialize;

use super::{SystemdDriver, UnitState};
use crate::ProcessControl;
use crate::machine::HostMachine;
use crate::process::quote_log_line;
use crate::process::supervisor::{ExitTimes, ProcessEnding, ProcessExit, SupervisorKind, SupervisorReport};

const PROPERTIES: &str = "LoadState,ActiveState,SubState,Type,MainPID,InvocationID,NRestarts,Result,ExecMainCode,ExecMainStatus,ExecStartPre,\
                          UnitFileState,WantedBy,RequiredBy,BoundBy,TriggeredBy";
/// systemd writes about seven entries for each process.
const JOURNAL_ENTRIES: &str = "40";
/// The ID of the journal's message that a unit has ended without a failure.
const UNIT_SUCCEEDED: &str = "7ad2d189f7e94e70a38c781354912448";

/// A message of systemd about a unit.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "SCREAMING_SNAKE_CASE")]
struct UnitEvent {
    #[serde(rename = "__REALTIME_TIMESTAMP")]
    microseconds: String,
    invocation_id: String,
    message_id: String,
    exit_code: String,
    exit_status: String,
    unit_result: String,
}

impl UnitEvent {
    fn parse_time(&self) -> Option<Duration> {
        self.microseconds.parse().ok().map(Duration::from_micros)
    }

    fn is_end(&self) -> bool {
        !self.unit_result.is_empty() || self.message_id == UNIT_SUCCEEDED
    }
}

/// The last messages about a unit, the oldest first.
#[derive(Default)]
struct UnitHistory {
    events: Vec<UnitEvent>,
    now: Duration,
}

impl UnitHistory {
    fn list_events(&self, invocation: &str) -> impl Iterator<Item = &UnitEvent> {
        self.events.iter().filter(move |event| event.invocation_id == invocation)
    }

    fn find_start(&self, invocation: &str) -> Option<Duration> {
        self.list_events(invocation).next()?.parse_time()
    }

    fn find_times(&self, invocation: &str) -> Option<ExitTimes> {
        let end = self.list_events(invocation).find(|event| event.is_end())?;
        Some(ExitTimes::new(self.find_start(invocation)?, end.parse_time()?, self.now))
    }

    /// Finds the last invocation that has ended.
    fn last_ending(&self) -> Option<(&str, ProcessEnding)> {
        let end = self.events.iter().rfind(|event| event.is_end())?;
        let exit = self.list_events(&end.invocation_id).find(|event| !event.exit_code.is_empty()).unwrap_or(end);
        Some((&end.invocation_id, parse_ending(&end.unit_result, &exit.exit_code, &exit.exit_status)))
    }
}

/// The journal has `code` as a word, and the properties have it as a number; see waitid(2).
fn parse_ending(result: &str, code: &str, status: &str) -> ProcessEnding {
    match (result, code, status.parse()) {
        ("resources", ..) => ProcessEnding::NotStarted,
        ("oom-kill", ..) => ProcessEnding::OutOfMemory,
        ("timeout" | "watchdog", ..) => ProcessEnding::Timeout,
        (_, "exited" | "1", Ok(status)) => ProcessEnding::from_exit_code(status),
        (_, "killed" | "dumped" | "2" | "3", Ok(signal)) => ProcessEnding::Signal(signal),
        // A command before etcd has failed.
        ("exit-code", ..) => ProcessEnding::Exited(None),
        _ => ProcessEnding::Unknown,
    }
}

impl UnitState {
    /// Reads the properties that a report needs. Returns none if the unit does not exist.
    pub(crate) async fn read_for_report(
        ctx: &CallerContext<'_>,
        machine: &HostMachine,
        unit: &str,
    ) -> Result<Option<Self>> {
        let words = ["systemctl", "--no-pager", "show", "-p", PROPERTIES, "--", unit];
        let state = UnitState::parse(&machine.read_output(ctx, &words).await?);
        if matches!(state.get("LoadState"), "not-found" | "") {
            return Ok(None);
        }
        Ok(Some(state))
    }

    /// Returns none for a unit that is not enabled itself, but that another one may start.
    pub(crate) fn starts_at_boot(&self) -> Option<bool> {
        let dependents = ["WantedBy", "RequiredBy", "BoundBy", "TriggeredBy"];
        let has_dependents = dependents.into_iter().any(|property| !self.get(property).is_empty());

        match self.get("UnitFileState") {
            "enabled" => Some(true),
            "enabled-runtime" => Some(false),
            "disabled" | "linked" if !has_dependents => Some(false),
            _ => None,
        }
    }
}

impl SystemdDriver {
    pub(super) async fn read_report(&self, ctx: &CallerContext<'_>) -> Result<SupervisorReport> {
        let Some(state) = UnitState::read_for_report(ctx, &self.site.machine, &self.unit).await? else {
            return Ok(SupervisorReport::default());
        };
        let mut report = SupervisorReport {
            kind: SupervisorKind::Systemd,
            unit: Some(self.unit.clone()),
            is_running: Some(true),
            starts_at_boot: state.starts_at_boot(),
            // Only automatic restarts count, and a deliberate one sets the count back.
            restarts: state.get("NRestarts").parse().ok(),
            ..SupervisorReport::default()
        };
        if state.get("ActiveState") == "inactive" {
            return Ok(report);
        }

        let mut history = UnitHistory::default();
        if report.may_be_looping() {
            history = self.read_history(ctx).await.unwrap_or_default();
        }

        let invocation = state.get("InvocationID");
        if state.main_pid().is_empty() {
            let ending = parse_ending(state.get("Result"), state.get("ExecMainCode"), state.get("ExecMainStatus"));
            // By now, systemd may have started the next process.
            let log = match self.site.log {
                Some(_) => self.read_log(ctx).await,
                None => self.read_journal(ctx, invocation).await,
            };

            let mut exit = ProcessExit::new(ending, history.find_times(invocation), &log.unwrap_or_default());
            if let Some(command) = state.find_failed_command() {
                let command = quote_log_line(&mask_secrets(command));
                report.problem = Some(format!("{command} has failed before etcd was started"));
                exit.repair = Some(format!("repair or remove ExecStartPre={command} in its unit"));
            }
            report.last_exit = Some(exit);
            return Ok(report);
        }

        if [state.get("ActiveState"), state.get("SubState"), state.get("Type")] == ["activating", "start", "notify"] {
            let doubt = format!("{} is still activating, so systemd will stop it at its time limit", self.unit);
            let remedy = "let a shell in ExecStart `exec` etcd, or set NotifyAccess=all in the unit, and restart it";
            report.doubt = Some((doubt, remedy.to_owned()));
        }

        let Some(start) = history.find_start(invocation) else { return Ok(report) };
        report.uptime = Some(history.now.saturating_sub(start));
        if report.may_be_looping()
            && let Some((previous, ending)) = history.last_ending()
        {
            let log = self.read_journal(ctx, previous).await.unwrap_or_default();
            report.last_exit = Some(ProcessExit::new(ending, history.find_times(previous), &log));
        }
        Ok(report)
    }

    async fn read_history(&self, ctx: &CallerContext<'_>) -> Result<UnitHistory> {
        let machine = &self.site.machine;
        let unit = format!("UNIT={}", self.unit);
        let words = ["journalctl", "--no-pager", "-q", "-o", "json", "-n", JOURNAL_ENTRIES, "_PID=1", &unit];
        let (text, now) = tokio::try_join!(machine.read_output(ctx, &words), machine.read_clock(ctx))?;

        let events = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        Ok(UnitHistory { events, now })
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("UnitFileState=enabled\nWantedBy=multi-user.target", Some(true))]
    #[case("UnitFileState=enabled-runtime\nWantedBy=multi-user.target", Some(false))]
    #[case("UnitFileState=disabled\nWantedBy=", Some(false))]
    #[case("UnitFileState=disabled\nRequiredBy=patroni.service", None)]
    #[case("UnitFileState=generated", None)]
    fn start_at_boot_is_unknown_if_another_unit_decides(#[case] properties: &str, #[case] expected: Option<bool>) {
        assert_eq!(UnitState::parse(properties).starts_at_boot(), expected);
    }
}
