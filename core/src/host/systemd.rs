//! The host driver for members that run as systemd units, on this machine or over ssh.

mod container;
mod start_config;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use super::error::with_state_left;
use super::files::{EtcdProcess, MemberDirs};
use super::runner::HostMachine;
use super::{DataOwner, HostError, HostProcessState, READ_LOG_LINES, SHOWN_LOG_LINES, StagedData, StartConfiguration};
use crate::context::CallContext;
use crate::error::Result;
use crate::sandbox::end_of_log;
use crate::wait::{WaitStatus, poll_until};
use start_config::effective_config;

/// The time for which a started process must keep running.
const STABLE_TIME: Duration = Duration::from_secs(1);
/// The time that a process may take to end after its unit has stopped.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// The unit properties that are read.
const UNIT_PROPERTIES: &str = "LoadState,ActiveState,SubState,MainPID,Job,ExecStart,Environment,EnvironmentFiles,InvocationID,BindPaths,BindReadOnlyPaths,TriggeredBy,NeedDaemonReload,RefuseManualStart,RefuseManualStop,Result,ExecMainStatus";
/// The command that makes systemd read changed units.
pub(super) const DAEMON_RELOAD: [&str; 3] = ["systemctl", "--no-ask-password", "daemon-reload"];

/// The host driver of one systemd unit.
#[derive(Debug, Clone)]
pub(super) struct SystemdDriver {
    pub(super) member: String,
    pub(super) machine: HostMachine,
    pub(super) unit: String,
    /// The environment file for the start configuration. Without it, a file next to the drop-in is used.
    pub(super) env_file: Option<String>,
    /// The folder for the drop-in.
    pub(super) drop_ins: Option<String>,
    /// The log file, if the log is not in the journal.
    pub(super) log: Option<String>,
    pub(super) dirs: MemberDirs,
}

/// The properties of a unit, as `systemctl show` prints them.
pub(super) struct UnitState {
    fields: Vec<(String, String)>,
}

impl UnitState {
    fn property_values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.fields.iter().filter(move |(field, _)| field == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn get(&self, name: &'static str) -> &str {
        self.property_values(name).next().unwrap_or_default()
    }

    fn main_pid(&self) -> &str {
        Some(self.get("MainPID")).filter(|pid| *pid != "0").unwrap_or_default()
    }

    /// Returns the state of the process. A unit with a queued job counts as running: it may start at any time.
    fn process_state(&self) -> HostProcessState {
        let is_queued = !["", "0"].contains(&self.get("Job"));
        match self.get("ActiveState") {
            "inactive" | "failed" if self.main_pid().is_empty() && !is_queued => HostProcessState::Stopped,
            "" => HostProcessState::Unknown,
            _ => HostProcessState::Running,
        }
    }

    fn describe_state(&self) -> String {
        format!("{} ({})", self.get("ActiveState"), self.get("SubState"))
    }

    /// Returns the words of the command line in `ExecStart`.
    pub(super) fn command_line(&self) -> Vec<&str> {
        let argv = self.get("ExecStart").split_once("argv[]=").map(|(_, rest)| rest).unwrap_or_default();
        argv.split_once(" ; ").map_or(argv, |(argv, _)| argv).split_whitespace().collect()
    }

    /// Returns the environment files in reading order.
    fn env_files(&self) -> Vec<&str> {
        self.property_values("EnvironmentFiles").filter_map(|file| file.split(" (").next()).collect()
    }

    /// Returns the bind mounts of the unit: the host path and the path that the process sees.
    fn bind_paths(&self) -> impl Iterator<Item = (&str, &str)> {
        let bound = self
            .property_values("BindPaths")
            .chain(self.property_values("BindReadOnlyPaths"))
            .flat_map(str::split_whitespace);
        bound
            .filter_map(|bound| bound.trim_start_matches('-').split_once(':'))
            .map(|(from, to)| (from, to.split(':').next().unwrap_or_default()))
    }
}

impl SystemdDriver {
    pub(super) fn describe_driver(&self) -> String {
        format!("the systemd unit {} on {}", self.unit, self.machine.machine_name())
    }

    pub(super) async fn inspect_member(&self, ctx: &CallContext<'_>) -> Result<(HostProcessState, DataOwner)> {
        let process = match self.read_unit_state(ctx).await?.process_state() {
            // etcd may have been started without the unit.
            HostProcessState::Stopped if self.dirs.find_process(ctx, &self.machine).await?.is_some() => {
                HostProcessState::Running
            }
            process => process,
        };
        Ok((process, self.dirs.read_owner(ctx, &self.machine).await?))
    }

    /// Runs `etcd --version`, but only if the unit starts etcd itself. A script named etcd might start a member instead of printing the
    /// version.
    pub(super) async fn etcd_version(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        let state = self.read_unit_state(ctx).await?;
        let Some(program) = state.command_line().first().copied().filter(|program| program.ends_with("/etcd")) else {
            return Ok(None);
        };
        if !self.read_start_script(ctx, &[program]).await?.is_empty() {
            return Ok(None);
        }
        let done = self.machine.run_query(ctx, &[program, "--version"]).await?;
        Ok(parse_version(&done.stdout_text()))
    }

    pub(super) async fn process_id(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        match self.read_unit_state(ctx).await?.main_pid() {
            "" => Ok(self.dirs.find_process(ctx, &self.machine).await?.map(|found| found.pid)),
            pid => Ok(Some(pid.to_owned())),
        }
    }

    pub(super) async fn configured_name(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        let state = self.read_unit_state(ctx).await?;
        Ok(effective_config(&state, &self.read_environments(ctx, &state).await).name)
    }

    pub(super) async fn check_preflight(&self, ctx: &CallContext<'_>, with: Option<&StartConfiguration>) -> Result<()> {
        let state = self.read_unit_state(ctx).await?;
        self.check_start_config(ctx, &state, with).await?;
        self.check_no_active_trigger(ctx).await?;
        self.dirs.check_movable(ctx, &self.machine).await
    }

    /// Checks that no path, timer or socket unit would start the unit again after a stop.
    pub(super) async fn check_no_active_trigger(&self, ctx: &CallContext<'_>) -> Result<()> {
        for trigger in self.read_unit_state(ctx).await?.get("TriggeredBy").split_whitespace() {
            if self.machine.run_query(ctx, &["systemctl", "is-active", "--", trigger]).await?.code == 0 {
                let (member, by, trigger) = (self.member.clone(), self.describe_driver(), trigger.to_owned());
                return Err(HostError::ActiveTrigger { member, by, trigger }.into());
            }
        }
        Ok(())
    }

    pub(super) async fn check_profile_dirs(&self, ctx: &CallContext<'_>) -> Result<()> {
        let state = self.read_unit_state(ctx).await?;
        let config = effective_config(&state, &self.read_environments(ctx, &state).await);
        Ok(self.dirs.check_config(&self.member, &self.describe_driver(), config)?)
    }

    pub(super) async fn stop(&self, ctx: &CallContext<'_>, bound: Duration) -> Result<()> {
        // A process without the unit, or one that outlives it (`KillMode=process`), is an error before the member is removed.
        if !self.is_unit_running(ctx).await? {
            return Ok(());
        }
        self.run_systemctl(&["--no-block", "stop"]).await?;
        let ended = async || {
            let state = self.read_unit_state(ctx).await?;
            Ok(if state.process_state() == HostProcessState::Stopped {
                WaitStatus::Ready(())
            } else {
                WaitStatus::NotYet(state.describe_state())
            })
        };
        let left = || format!("a stop of {} was requested", self.describe_driver());
        poll_until(ctx, &format!("{} has stopped", self.describe_driver()), bound, ended)
            .await
            .map_err(with_state_left(left))?;
        let gone = async || {
            let found = self.dirs.find_process(ctx, &self.machine).await?;
            Ok(found.map_or(WaitStatus::Ready(()), |found| {
                WaitStatus::NotYet(format!("process {} is still running", found.pid))
            }))
        };
        // A container may end shortly after the client that started it. A process that stays is reported below.
        let _ =
            poll_until(ctx, &format!("the process of {} has stopped", self.describe_driver()), LINGER_TIMEOUT, gone)
                .await;
        self.is_unit_running(ctx).await.map(drop)
    }

    pub(super) async fn start(
        &self,
        ctx: &CallContext<'_>,
        with: Option<&StartConfiguration>,
        bound: Duration,
    ) -> Result<()> {
        let state = self.read_unit_state(ctx).await?;
        let stopped = state.process_state() == HostProcessState::Stopped;
        match with {
            Some(_) if !stopped => return Err(self.running_error("so it would ignore its start settings").into()),
            Some(with) => {
                self.check_start_config(ctx, &state, Some(with)).await?;
                self.write_start_config(ctx, with).await?;
            }
            None if !stopped => return Ok(()),
            None => {}
        }
        // systemd refuses to start a unit that has reached its start limit. For other units this may fail.
        let _ = self.run_systemctl(&["reset-failed"]).await;
        self.run_systemctl(&["--no-block", "start"]).await?;
        let left = || format!("a start of {} was requested", self.describe_driver());
        self.wait_until_stable(ctx, bound, state.get("InvocationID")).await.map_err(with_state_left(left))
    }

    /// Restarts the unit in one job. A stop also stops the units that require this one, and only a restart job starts them again.
    pub(super) async fn restart(&self, ctx: &CallContext<'_>, bound: Duration) -> Result<()> {
        let old = self.read_unit_state(ctx).await?;
        if old.process_state() == HostProcessState::Stopped {
            return self.start(ctx, None, bound).await;
        }
        let _ = self.run_systemctl(&["reset-failed"]).await;
        self.run_systemctl(&["--no-block", "restart"]).await?;
        let ended = async || {
            let state = self.read_unit_state(ctx).await?;
            // A unit that was waiting for its automatic restart had no process, so its invocation is compared too.
            let same = state.main_pid() == old.main_pid() && state.get("InvocationID") == old.get("InvocationID");
            Ok(if same { WaitStatus::NotYet(state.describe_state()) } else { WaitStatus::Ready(()) })
        };
        let left = || format!("a restart of {} was requested", self.describe_driver());
        poll_until(ctx, &format!("{} has stopped", self.describe_driver()), bound, ended)
            .await
            .map_err(with_state_left(left))?;
        self.wait_until_stable(ctx, bound, old.get("InvocationID")).await.map_err(with_state_left(left))
    }

    /// Waits until the same process has kept running for a second, or fails if it exits. Each start of the unit has a new invocation
    /// ID; `before` is the old one.
    async fn wait_until_stable(&self, ctx: &CallContext<'_>, bound: Duration, before: &str) -> Result<()> {
        let mut first: Option<(String, Instant)> = None;
        let what = format!("{} stays running", self.describe_driver());
        let ended = poll_until(ctx, &what, bound.max(STABLE_TIME), async || {
            let state = self.read_unit_state(ctx).await?;
            let over = state.get("InvocationID") != before || state.get("ActiveState") == "failed";
            let (pid, dead) = (state.main_pid().to_owned(), over && state.process_state() == HostProcessState::Stopped);
            let again = state.get("SubState").starts_with("auto-restart");
            Ok(match &first {
                Some((known, _)) if *known != pid => WaitStatus::Ready(true),
                Some((_, since)) if since.elapsed() >= STABLE_TIME => WaitStatus::Ready(false),
                None if dead || again => WaitStatus::Ready(true),
                None if !pid.is_empty() => {
                    first = Some((pid, Instant::now()));
                    WaitStatus::NotYet(state.describe_state())
                }
                _ => WaitStatus::NotYet(state.describe_state()),
            })
        });
        if !ended.await? {
            return Ok(());
        }
        let lines = end_of_log(&self.read_log(ctx).await.unwrap_or_default(), SHOWN_LOG_LINES);
        Err(HostError::ExitedAfterStart { member: self.member.clone(), by: self.describe_driver(), lines }.into())
    }

    pub(super) async fn archive_data(&self, ctx: &CallContext<'_>, new: Option<&StagedData>) -> Result<Option<String>> {
        if self.is_unit_running(ctx).await? {
            return Err(self.running_error("so its data dir was not changed").into());
        }
        self.dirs.archive_data(ctx, &self.machine, new).await
    }

    /// Tells whether the unit runs. It is an error if etcd runs without the unit, because the driver cannot stop it then.
    pub(super) async fn is_unit_running(&self, ctx: &CallContext<'_>) -> Result<bool> {
        if self.read_unit_state(ctx).await?.process_state() != HostProcessState::Stopped {
            return Ok(true);
        }
        let Some(EtcdProcess { pid, .. }) = self.dirs.find_process(ctx, &self.machine).await? else { return Ok(false) };
        let by = format!("process {pid} on {}, not started by the unit {}", self.machine.machine_name(), self.unit);
        Err(HostError::ProcessRunning {
            member: self.member.clone(),
            by,
            consequence: "so its data dir was not changed",
        }
        .into())
    }

    pub(super) async fn read_log(&self, ctx: &CallContext<'_>) -> Result<Vec<String>> {
        let invocation;
        let words = if let Some(file) = &self.log {
            vec!["tail", "-n", READ_LOG_LINES, "--", file]
        } else {
            let state = self.read_unit_state(ctx).await?;
            // Log lines of earlier processes do not tell why this one ended.
            invocation = match state.get("InvocationID") {
                "" => format!("_SYSTEMD_UNIT={}", self.unit),
                id => format!("_SYSTEMD_INVOCATION_ID={id}"),
            };
            vec!["journalctl", "--no-pager", "-q", "-o", "cat", "-n", READ_LOG_LINES, &invocation]
        };
        Ok(self.machine.read_output(ctx, &words).await?.lines().map(str::to_owned).collect())
    }

    pub(super) async fn read_unit_state(&self, ctx: &CallContext<'_>) -> Result<UnitState> {
        let words = ["systemctl", "--no-pager", "show", "-p", UNIT_PROPERTIES, "--", &self.unit];
        let text = self.machine.read_output(ctx, &words).await?;
        let fields = text.lines().filter_map(|line| line.split_once('='));
        let state = UnitState { fields: fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect() };
        if state.get("LoadState") == "masked" {
            return Err(HostError::UnitMasked { unit: self.unit.clone(), place: self.machine.machine_name() }.into());
        }
        if matches!(state.get("LoadState"), "not-found" | "") {
            return Err(HostError::NotFound {
                what: format!("the unit {}", self.unit),
                place: self.machine.machine_name(),
            }
            .into());
        }
        Ok(state)
    }

    pub(super) fn systemctl_command<'w>(&'w self, words: &[&'w str]) -> Vec<&'w str> {
        [&["systemctl", "--no-ask-password"], words, &["--", &self.unit]].concat()
    }

    pub(super) async fn run_systemctl(&self, words: &[&str]) -> Result<(), HostError> {
        self.machine.run_action(&self.systemctl_command(words)).await.map(drop)
    }

    fn running_error(&self, consequence: &'static str) -> HostError {
        HostError::ProcessRunning { member: self.member.clone(), by: self.describe_driver(), consequence }
    }
}

/// Parses the output of `etcd --version`.
fn parse_version(text: &str) -> Option<String> {
    text.lines().find_map(|line| line.strip_prefix("etcd Version: ")).map(|version| version.trim().to_owned())
}
