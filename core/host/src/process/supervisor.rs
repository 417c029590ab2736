//! What the supervisor of a member reports, and when that is a restart loop. Everything here is pure.

use std::time::Duration;

use chrono::{Offset, Utc};
use etcdsh_base::units::{ByteSize, ElapsedTime, UtcTimestamp};
use serde::{Deserialize, Serialize};

use crate::logs::errors::find_decisive_error;
use crate::logs::last_messages::{find_exit_message, has_stop_message, last_messages};
use crate::logs::signatures::START_MESSAGES;
use crate::logs::signatures::SignatureKind;
use crate::logs::signatures::{READY_MESSAGES, matches_any};
use crate::machine::READ_LOG_LINES;
use crate::platform::{ComposeService, ContainerStorage};
use crate::process::{find_exit_cause, quote_log_line};

/// The fewest restarts that are a loop.
const LOOP_RESTARTS: u64 = 3;
/// A process that has run for this long is no part of a loop. A kubelet ends its back-off after the same time.
pub(crate) const STEADY_TIME: Duration = Duration::from_secs(600);
/// A loop is over once a process has run for twice as long as the last one, plus this time.
const LOOP_MARGIN: Duration = Duration::from_secs(60);

const SIGKILL: i64 = 9;
pub(crate) const SIGTERM: i64 = 15;

/// etcd's two loggers repeat these messages until a started member has found a quorum.
const WAITING_MESSAGES: [&str; 2] = ["failed to publish local member", "publish error"];

/// The program that starts a member's etcd again after it has ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SupervisorKind {
    Systemd,
    Kubelet,
    Docker,
    #[default]
    Unknown,
}

/// What a driver knows of a member's supervisor. A fact that it cannot tell is none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SupervisorReport {
    pub kind: SupervisorKind,
    /// The systemd unit of etcd, or of its kubelet.
    pub unit: Option<String>,
    /// The name of its Docker container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<ComposeService>,
    /// True for a container that Compose has not created.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_without_compose: bool,
    #[serde(skip_serializing_if = "ContainerStorage::is_unknown")]
    pub storage: ContainerStorage,
    /// The path on the host of the configuration file that is mounted into that container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config_file: Option<String>,
    /// The memory limit of that container, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<i64>,
    /// Whether the supervisor itself is running.
    pub is_running: Option<bool>,
    pub starts_at_boot: Option<bool>,
    /// The supervisor's own count. That of a kubelet includes deliberate restarts.
    pub restarts: Option<u64>,
    /// The age of the current process.
    pub uptime: Option<Duration>,
    /// None after a deliberate stop, restart or reboot. Beside a running process, it is read only if that may be in a
    /// loop.
    pub last_exit: Option<ProcessExit>,
    /// What keeps etcd from running, according to the status of its pod or container.
    pub problem: Option<String>,
    /// Why the supervisor does not count a running etcd as healthy, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub doubt: Option<(String, String)>,
    /// Present for the pod of a StatefulSet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub readiness: Option<PodReadiness>,
}

/// Whether a Service sends clients to a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PodReadiness {
    Ready,
    /// Its probes may need this much more time, even if they all pass.
    Delayed(Duration),
    NotReady,
}

/// The way in which a process has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessEnding {
    /// It has exited by itself, with this code if that is known.
    Exited(Option<i64>),
    Signal(i64),
    OutOfMemory,
    /// It has exceeded a time limit of its supervisor.
    Timeout,
    /// Its supervisor could not set it up.
    NotStarted,
    Unknown,
}

/// The end of a process that no operator has asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessExit {
    pub ending: ProcessEnding,
    pub times: Option<ExitTimes>,
    /// The fatal line of its log, or else the last one. It is escaped.
    pub last_line: Option<String>,
    /// The error with which it has ended, and its cause if that is known. It is escaped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// The repair of that error, if its cause is on the host or in the settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<String>,
    /// True if it is shown to have ended before it served.
    pub is_failed_start: bool,
    /// True if its log has an [`ExitCause`](crate::ExitCause).
    pub has_known_cause: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitTimes {
    pub lifetime: Duration,
    /// The time since the end of the process.
    pub elapsed: Duration,
}

impl ExitTimes {
    /// The arguments are times since 1970.
    pub(crate) fn new(start: Duration, end: Duration, now: Duration) -> Self {
        ExitTimes { lifetime: end.saturating_sub(start), elapsed: now.saturating_sub(end) }
    }
}

/// Parses a time in the format of RFC 3339, as the time since 1970.
pub(crate) fn parse_time(text: &str) -> Option<Duration> {
    let time = chrono::DateTime::parse_from_rfc3339(text).ok()?;
    u64::try_from(time.timestamp_micros()).ok().map(Duration::from_micros)
}

impl ProcessEnding {
    /// Shells and container runtimes report a signal as 128 plus its number.
    pub(crate) fn from_exit_code(code: i64) -> Self {
        if (129..160).contains(&code) { Self::Signal(code - 128) } else { Self::Exited(Some(code)) }
    }

    fn describe(self) -> String {
        match self {
            Self::Exited(Some(code)) => format!("exited with code {code}"),
            Self::Exited(None) => "exited with an error".to_owned(),
            Self::Signal(SIGTERM) => "was stopped by SIGTERM".to_owned(),
            Self::Signal(SIGKILL) => "was killed by SIGKILL".to_owned(),
            Self::Signal(number) => format!("was killed by signal {number}"),
            Self::OutOfMemory => "was killed for lack of memory".to_owned(),
            Self::Timeout => "was stopped at a time limit".to_owned(),
            Self::NotStarted => "lacked a resource for its start".to_owned(),
            Self::Unknown => "ended for an unknown reason".to_owned(),
        }
    }
}

impl ProcessExit {
    /// Completes what the supervisor says with the end of the process's log.
    pub fn new(reported: ProcessEnding, times: Option<ExitTimes>, log: &[String]) -> Self {
        let ending = match reported {
            // As the first process of a container, etcd exits with 0 after the signal.
            ProcessEnding::Unknown | ProcessEnding::Exited(Some(0)) if has_stop_message(log) => {
                ProcessEnding::Signal(SIGTERM)
            }
            ProcessEnding::Unknown if find_exit_message(log).is_some() => ProcessEnding::Exited(None),
            _ => reported,
        };

        let messages = last_messages(log, log.len());
        let last_line = messages.iter().rfind(|message| !message.trim().is_empty());

        // What a process has logged before it was killed is not the reason for that.
        let has_exited = matches!(ending, ProcessEnding::Exited(_));
        let error = find_decisive_error(log, Utc.fix())
            .filter(|error| has_exited && (error.is_exit || error.signature.is_none()));
        let signature = error.as_ref().and_then(|error| error.signature);

        // etcd rejects its settings before it logs its start, so the lines before that are those of another process.
        let cause = find_exit_cause(log).map(|(cause, _)| cause);
        let prevents_start = has_exited && cause == Some(crate::ExitCause::Settings);

        ProcessExit {
            ending,
            times,
            last_line: last_line.map(|line| quote_log_line(line)),
            last_error: error.map(|error| error.describe(Some(UtcTimestamp::now()))),
            repair: signature.filter(|found| found.kind == SignatureKind::Exit).map(|found| found.remedy.to_owned()),
            is_failed_start: prevents_start || is_failed_start(ending, log),
            has_known_cause: cause.is_some(),
        }
    }

    /// Returns true if the process has ended by itself, so that the cause may be in the member's files.
    pub fn is_crash(&self) -> bool {
        matches!(self.ending, ProcessEnding::Exited(_))
    }

    pub fn was_killed(&self) -> bool {
        matches!(self.ending, ProcessEnding::OutOfMemory | ProcessEnding::Signal(_) | ProcessEnding::Timeout)
    }

    fn describe(&self) -> String {
        let ending = self.ending.describe();
        match self.times {
            // A process that was killed without a trace may have outlived its last log line.
            Some(times) if times.lifetime.as_secs() > 0 && self.ending != ProcessEnding::Unknown => {
                format!("the last process {ending} after {}", ElapsedTime::from(times.lifetime).to_words())
            }
            _ => format!("the last process {ending}"),
        }
    }
}

fn is_failed_start(ending: ProcessEnding, log: &[String]) -> bool {
    for line in log.iter().rev() {
        if matches_any(line, &READY_MESSAGES) {
            return false;
        }
        if START_MESSAGES.iter().chain(&WAITING_MESSAGES).any(|message| line.contains(message)) {
            return true;
        }
    }

    // A start script or a wrong flag ends the process before etcd logs its start.
    let is_whole_log = READ_LOG_LINES.parse().is_ok_and(|limit: usize| log.len() < limit);
    is_whole_log && matches!(ending, ProcessEnding::Exited(_) | ProcessEnding::NotStarted)
}

impl SupervisorReport {
    pub fn is_down(&self) -> bool {
        self.is_running == Some(false)
    }

    /// Returns false if the count and the uptime rule out a loop, whatever the last exit was.
    pub(crate) fn may_be_looping(&self) -> bool {
        self.restarts >= Some(LOOP_RESTARTS) && self.uptime.unwrap_or_default() < 2 * STEADY_TIME + LOOP_MARGIN
    }

    /// Returns the last exit if the member is in a restart loop.
    pub fn restart_loop(&self) -> Option<&ProcessExit> {
        let exit = self.last_exit.as_ref()?;
        let times = exit.times?;
        if self.is_down() || !self.may_be_looping() {
            return None;
        }

        let uptime = self.uptime.unwrap_or_default();
        let pause = times.elapsed.saturating_sub(uptime);
        let is_rapid = times.lifetime < STEADY_TIME && pause < STEADY_TIME;
        (is_rapid && uptime < 2 * times.lifetime + LOOP_MARGIN).then_some(exit)
    }

    /// Returns true for a loop whose processes serve before they end. Any other loop is over once the member serves.
    pub fn loops_after_serving(&self) -> bool {
        self.restart_loop().is_some_and(|exit| !exit.is_failed_start)
    }

    /// Returns the last exit if it explains why the member is down, and no [`ExitCause`](crate::ExitCause) does.
    pub fn failure(&self) -> Option<&ProcessExit> {
        let exit = self.last_exit.as_ref()?;
        if exit.has_known_cause {
            return None;
        }

        let may_be_deliberate = matches!(exit.ending, ProcessEnding::Signal(SIGTERM) | ProcessEnding::Unknown);
        let has_failed = self.uptime.is_none() && !may_be_deliberate;
        (has_failed || self.restart_loop().is_some()).then_some(exit)
    }

    /// Describes what the supervisor shows to be wrong with a member that does not serve.
    pub fn describe_problem(&self) -> Option<String> {
        if self.is_down() {
            return Some(format!("{} is not running on its host, so nothing starts etcd", self.supervisor_name()));
        }

        let Some(exit) = self.failure() else { return self.problem.clone() };
        match &self.problem {
            Some(problem) if exit.is_crash() || exit.ending == ProcessEnding::OutOfMemory => {
                Some(add_quote(problem, exit))
            }
            _ => self.describe_loop().or_else(|| Some(add_quote(&self.describe_exit(exit), exit))),
        }
    }

    pub fn describe_loop(&self) -> Option<String> {
        let exit = self.restart_loop()?;
        let text = format!(
            "etcd is in a restart loop: {} counts {} restarts, and {}",
            self.supervisor_name(),
            self.restarts?,
            self.describe_exit(exit)
        );
        Some(add_quote(&text, exit))
    }

    fn describe_exit(&self, exit: &ProcessExit) -> String {
        match self.memory_limit.filter(|_| exit.ending == ProcessEnding::OutOfMemory) {
            Some(limit) => format!("{}, with a mem_limit of {}", exit.describe(), ByteSize(limit)),
            None => exit.describe(),
        }
    }
}

fn add_quote(text: &str, exit: &ProcessExit) -> String {
    match (&exit.last_error, &exit.last_line) {
        (Some(error), _) => format!("{text}; its last error: {error}"),
        (None, Some(line)) => format!("{text} (last log line: {line})"),
        (None, None) => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    const START: &str = "starting an etcd server";
    const STOP: &str = "received signal; shutting down";

    fn build_report(restarts: u64, lifetime: u64, elapsed: u64, uptime: Option<u64>, log: &[&str]) -> SupervisorReport {
        let times = ExitTimes { lifetime: Duration::from_secs(lifetime), elapsed: Duration::from_secs(elapsed) };
        let log: Vec<_> = log.iter().map(ToString::to_string).collect();
        SupervisorReport {
            restarts: Some(restarts),
            uptime: uptime.map(Duration::from_secs),
            last_exit: Some(ProcessExit::new(ProcessEnding::Unknown, Some(times), &log)),
            ..SupervisorReport::default()
        }
    }

    #[rstest]
    #[case::in_back_off(17, 30, 290, None, true)]
    #[case::serving_again(3, 240, 500, Some(200), true)]
    #[case::few_restarts(2, 30, 5, Some(1), false)]
    #[case::one_exit_after_a_day(17, 86_400, 5, Some(1), false)]
    #[case::repaired(17, 30, 130, Some(125), false)]
    #[case::not_started_again(17, 30, 3600, None, false)]
    fn loop_needs_short_and_recent_processes(
        #[case] restarts: u64,
        #[case] lifetime: u64,
        #[case] elapsed: u64,
        #[case] uptime: Option<u64>,
        #[case] is_loop: bool,
    ) {
        let report = build_report(restarts, lifetime, elapsed, uptime, &[START, READY_MESSAGES[0], STOP]);
        assert_eq!(report.loops_after_serving(), is_loop);
        assert_eq!(report.describe_problem().is_some_and(|text| text.contains("SIGTERM")), is_loop);
    }

    #[rstest]
    #[case::crash(&[START, "panic: a"])]
    #[case::wrong_flag(&["flag provided but not defined: -a"])]
    #[case::no_quorum(&["failed to publish local member to cluster through raft", STOP])]
    fn loop_of_failed_starts_is_over_once_the_member_serves(#[case] log: &[&str]) {
        let report = build_report(9, 90, 5, Some(2), log);
        assert!(report.restart_loop().is_some());
        assert!(!report.loops_after_serving());
    }

    #[test]
    fn error_of_a_start_script_is_quoted_instead_of_its_last_line() {
        let log = ["Error: the script has failed", "Stopping etcd", "Terminated"].map(str::to_owned);
        let last_exit = Some(ProcessExit::new(ProcessEnding::from_exit_code(1), None, &log));

        let text = SupervisorReport { last_exit, ..SupervisorReport::default() }.describe_problem().unwrap();
        assert!(text.contains("the script has failed") && !text.contains("Terminated"), "{text}");
    }

    #[test]
    fn unknown_last_line_is_quoted_as_text() {
        let log = ["bad member ID arg \x1b[2J `member remove a`".to_owned(), String::new()];
        let report = SupervisorReport {
            last_exit: Some(ProcessExit::new(ProcessEnding::from_exit_code(128), None, &log)),
            ..SupervisorReport::default()
        };

        let text = report.describe_problem().unwrap();
        assert!(text.contains("code 128") && text.contains("bad member ID arg"), "{text}");
        assert!(!text.contains(['\x1b', '`']), "{text}");
    }
}
