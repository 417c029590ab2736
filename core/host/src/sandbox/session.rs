//! The members of a sandbox, and changes of their processes under its lock. Every change is saved at once, so that
//! after an interrupted command the next one finds all processes.

use std::path::PathBuf;
use std::time::Duration;

use etcdsh_base::error::Result;
use etcdsh_base::wait::{WaitStatus, WaitTimedOut, poll_until};
use rustix::process::Signal;

use super::Sandbox;
use super::error::{SandboxError, io_error, members_were, with_state_left};
use super::process;
use super::state::{self, SandboxLock, SandboxState, StoredMember, data_dir, log_path, open_log, rename_path};
use crate::local::process::{ProcessCondition, ProcessHandle};
use crate::logs::last_messages::last_messages;

/// The time to wait for another command's lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(15);
/// The time that a member may take to stop after SIGTERM.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The time that the system may take to kill, suspend or resume a process.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct LockedSandbox<'a> {
    pub(super) sandbox: &'a Sandbox,
    pub(super) state: SandboxState,
    _lock: SandboxLock,
}

impl Sandbox {
    /// Locks the sandbox, and waits for other commands.
    pub(super) async fn acquire_lock(&self) -> Result<SandboxLock> {
        let try_lock = async || {
            Ok(match SandboxLock::try_acquire(&self.directory)? {
                Some(lock) => WaitStatus::Ready(lock),
                None => WaitStatus::NotYet("another command is changing the sandbox".to_owned()),
            })
        };

        let result = poll_until(self, "the sandbox is unlocked", LOCK_TIMEOUT, try_lock).await;
        result.map_err(|error| match error.code() {
            WaitTimedOut::CODE => SandboxError::Busy { name: self.name.clone() }.into(),
            _ => error,
        })
    }

    /// Locks an existing sandbox and loads its state.
    pub(super) async fn lock_and_load(&self) -> Result<LockedSandbox<'_>> {
        // The lock file is in the parent directory, which may not exist. Then the better error is that there is no such
        // sandbox.
        self.load_state()?;
        LockedSandbox::new(self, self.acquire_lock().await?)
    }
}

impl<'a> LockedSandbox<'a> {
    pub(super) fn new(sandbox: &'a Sandbox, lock: SandboxLock) -> Result<Self> {
        Ok(LockedSandbox { sandbox, state: sandbox.load_state()?, _lock: lock })
    }

    pub(super) fn save_state(&self) -> Result<(), SandboxError> {
        self.state.save(&self.sandbox.directory)
    }

    pub(super) fn member_names(&self) -> Vec<String> {
        self.state.members.iter().map(|member| member.name.clone()).collect()
    }

    pub(super) fn member(&self, name: &str) -> Result<&StoredMember, SandboxError> {
        self.sandbox.find_member(&self.state, name)
    }

    pub(super) fn update_member(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut StoredMember),
    ) -> Result<(), SandboxError> {
        self.member(name)?;
        if let Some(member) = self.state.members.iter_mut().find(|member| member.name == name) {
            change(member);
        }
        self.save_state()
    }

    /// Starts the process of a stopped member.
    pub(super) fn spawn_member(&mut self, name: &str) -> Result<(), SandboxError> {
        self.spawn_member_with(name, &[])
    }

    /// Starts the process of a stopped member, with further flags for this start.
    pub(super) fn spawn_member_with(&mut self, name: &str, more: &[String]) -> Result<(), SandboxError> {
        let directory = &self.sandbox.directory;
        let member = self.member(name)?;
        let log = open_log(&log_path(directory, name))?;
        let log_from = log.metadata().map_err(io_error("read the size of the log"))?.len();

        let mut flags = self.state.etcd_flags(directory, member);
        flags.extend_from_slice(more);
        let program = member.etcd.path.clone();
        let environment = self.state.environment.clone();
        let detached = self.state.detached;

        let record = |process| {
            self.update_member(name, |member| {
                member.process = Some(process);
                member.exit_code = None;
                member.log_from = log_from;
            })
        };
        ProcessHandle::spawn(&program, &flags, &environment, &log, detached, record).map(drop)
    }

    /// Stops members with SIGTERM, and with SIGKILL if that takes too long.
    pub(super) async fn stop_members(&mut self, names: &[String]) -> Result<()> {
        self.stop_within(names, STOP_GRACE_PERIOD).await
    }

    /// Stops members with SIGTERM, and with SIGKILL after the grace period.
    pub(super) async fn stop_within(&mut self, names: &[String], grace: Duration) -> Result<()> {
        self.signal_members(names, Signal::TERM)?;
        // A suspended process handles SIGTERM only after it is resumed.
        self.signal_members(names, Signal::CONT)?;

        let left = || format!("{} asked to stop; check the state with `sandbox list`", members_were(names));
        match self.wait_ended(names, grace).await {
            Err(error) if error.code() == WaitTimedOut::CODE => self.kill_members(names).await?,
            other => other.map_err(with_state_left(left))?,
        }

        for name in names {
            self.update_member(name, |member| member.process = None)?;
        }
        Ok(())
    }

    /// Kills members with SIGKILL.
    pub(super) async fn kill_members(&mut self, names: &[String]) -> Result<()> {
        self.signal_members(names, Signal::KILL)?;
        self.wait_ended(names, SIGNAL_TIMEOUT).await
    }

    /// Suspends a running member, or resumes a paused one.
    pub(super) async fn set_paused(&self, name: &str, is_paused: bool) -> Result<()> {
        use ProcessState::{Paused, Running};
        let (from, signal, to, help) = if is_paused {
            (Running, Signal::STOP, Paused, "only a running member can be paused; see `sandbox list`")
        } else {
            (Paused, Signal::CONT, Running, "only a paused member can be resumed")
        };
        self.check_state(name, &[from], help)?;
        self.signal_members(&[name.to_owned()], signal)?;

        let check = async || {
            let state = ProcessState::from(self.member(name)?.condition());
            Ok(if state == to { WaitStatus::Ready(()) } else { WaitStatus::NotYet(format!("the process is {state}")) })
        };
        poll_until(self.sandbox, &format!("the member is {to}"), SIGNAL_TIMEOUT, check).await
    }

    fn check_state(&self, name: &str, allowed: &[ProcessState], help: &'static str) -> Result<(), SandboxError> {
        let state = ProcessState::from(self.member(name)?.condition());
        if !allowed.contains(&state) {
            return Err(SandboxError::WrongMemberState { member: name.to_owned(), state: state.word(), help });
        }
        Ok(())
    }

    /// Checks that a member does not run, so that its files can be changed.
    pub(super) fn check_stopped(&self, name: &str) -> Result<(), SandboxError> {
        let help = "stop the member first with `sandbox stop`";
        self.check_state(name, &[ProcessState::Exited, ProcessState::Stopped], help)
    }

    /// Archives a member's data directory under a new name, and returns it, or none if there was no data directory.
    pub(super) fn archive_data_dir(&self, name: &str) -> Result<Option<PathBuf>, SandboxError> {
        self.check_stopped(name)?;
        let dir = data_dir(&self.sandbox.directory, name);
        if !dir.exists() {
            return Ok(None);
        }

        let stamp = chrono::Utc::now().format("%Y%m%dT%H%M%S%.6f");
        let archive = dir.with_file_name(format!("{name}.data.aside-{stamp}"));
        rename_path(&dir, &archive)?;
        Ok(Some(archive))
    }

    fn signal_members(&self, names: &[String], signal: Signal) -> Result<(), SandboxError> {
        for name in names {
            if let Some(process) = &self.member(name)?.process {
                process.send_signal(signal)?;
            }
        }
        Ok(())
    }

    /// Waits until the processes of members have ended, and saves their exit codes.
    pub(super) async fn wait_ended(&mut self, names: &[String], timeout: Duration) -> Result<()> {
        let check = async || {
            let up = self.state.members.iter().filter(|member| names.contains(&member.name) && member.is_up());
            let up: Vec<_> = up.map(|member| member.name.clone()).collect();
            Ok(if up.is_empty() {
                WaitStatus::Ready(())
            } else {
                WaitStatus::NotYet(format!("still running: {}", up.join(", ")))
            })
        };

        poll_until(self.sandbox, &format!("etcd has stopped on {}", names.join(", ")), timeout, check).await?;
        Ok(self.save_exit_codes(names)?)
    }

    /// Saves the exit codes of those members that have ended.
    pub(super) fn save_exit_codes(&mut self, names: &[String]) -> Result<(), SandboxError> {
        names.iter().try_for_each(|name| self.update_member(name, StoredMember::save_exit_code))
    }
}

etcdsh_base::choice! {
    /// The state of a member's process.
    pub enum ProcessState {
        /// The process is running.
        Running = "running",
        /// The process is suspended.
        Paused = "paused",
        /// The process exited or was killed.
        Exited = "exited",
        /// The member was stopped on purpose, for example with `sandbox stop`.
        Stopped = "stopped",
    }
}

impl From<Option<ProcessCondition>> for ProcessState {
    fn from(condition: Option<ProcessCondition>) -> Self {
        match condition {
            Some(ProcessCondition::Running) => ProcessState::Running,
            Some(ProcessCondition::Paused) => ProcessState::Paused,
            Some(ProcessCondition::Ended(_)) => ProcessState::Exited,
            None => ProcessState::Stopped,
        }
    }
}

etcdsh_base::record! {
    /// A member of a sandbox.
    pub struct MemberRow {
        /// The sandbox's name.
        sandbox: String,
        /// The member's name.
        name: String,
        /// The state of the member's process.
        state: ProcessState,
        /// The process ID; null if the member is not running.
        pid: Option<i64>,
        /// The last exit code, if known; 128 plus the signal number if a signal killed the process.
        exit_code: Option<i64>,
        /// The client URL.
        client_url: String,
        /// The advertised peer URL.
        peer_url: String,
        /// The etcd version.
        version: String,
        /// The data directory.
        data_dir: PathBuf,
        /// The log file.
        log: PathBuf,
        /// The log line with the cause of the exit, or else the last line; null while the member is running.
        last_log: Option<String>,
    }
}

/// A handle to a member of a sandbox. Its URLs and paths do not change as long as the member exists.
#[derive(Debug, Clone)]
pub struct MemberHandle {
    sandbox: Sandbox,
    name: String,
    client_url: String,
    peer_url: String,
    etcd: PathBuf,
}

impl MemberHandle {
    pub(super) fn new(sandbox: &Sandbox, state: &SandboxState, member: &state::StoredMember) -> Self {
        MemberHandle {
            sandbox: sandbox.clone(),
            name: member.name.clone(),
            client_url: state.client_url(member),
            peer_url: state.peer_url(member),
            etcd: member.etcd.path.clone(),
        }
    }

    pub(crate) fn etcd_path(&self) -> &std::path::Path {
        &self.etcd
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn client_url(&self) -> &str {
        &self.client_url
    }

    /// Returns the advertised peer URL.
    pub fn peer_url(&self) -> &str {
        &self.peer_url
    }

    pub fn data_dir(&self) -> PathBuf {
        data_dir(&self.sandbox.directory, &self.name)
    }

    pub fn log_path(&self) -> PathBuf {
        log_path(&self.sandbox.directory, &self.name)
    }

    /// Returns the last lines that its last process has logged.
    pub(crate) fn read_log(&self) -> Result<Vec<String>> {
        let state = self.sandbox.load_state()?;
        let from = self.sandbox.find_member(&state, &self.name)?.log_from;
        Ok(process::read_log_lines(&self.log_path(), from))
    }

    /// Returns the current state of the member.
    pub fn to_row(&self) -> Result<MemberRow> {
        let state = self.sandbox.load_state()?;
        let member = self.sandbox.find_member(&state, &self.name)?;

        let mut pid = None;
        let mut last_log = None;
        if member.is_up() {
            pid = member.process.as_ref().map(|process| process.pid.into());
        } else {
            last_log = last_messages(&process::read_log_lines(&self.log_path(), member.log_from), 1).pop();
        }

        Ok(MemberRow {
            sandbox: self.sandbox.name.clone(),
            name: self.name.clone(),
            state: member.condition().into(),
            pid,
            exit_code: member.read_exit_code(),
            client_url: self.client_url.clone(),
            peer_url: self.peer_url.clone(),
            version: member.etcd.version.clone(),
            data_dir: self.data_dir(),
            log: self.log_path(),
            last_log,
        })
    }

    /// Kills the member's process with SIGKILL.
    pub async fn kill(&self) -> Result<MemberRow> {
        let name = [self.name.clone()];
        self.change_member(async |session| session.kill_members(&name).await).await
    }

    /// Suspends the member's process. It keeps its connections and does not respond.
    ///
    /// # Errors
    /// The member does not run.
    pub async fn pause(&self) -> Result<MemberRow> {
        self.change_member(async |session| session.set_paused(&self.name, true).await).await
    }

    /// Resumes the member's process.
    ///
    /// # Errors
    /// The member is not paused.
    pub async fn resume(&self) -> Result<MemberRow> {
        self.change_member(async |session| session.set_paused(&self.name, false).await).await
    }

    /// Stops the member with SIGTERM, and with SIGKILL if that takes too long. Its data stays.
    pub async fn stop(&self) -> Result<MemberRow> {
        let name = [self.name.clone()];
        self.change_member(async |session| session.stop_members(&name).await).await
    }

    /// Restarts the member with the same flags, and waits until it is healthy, unless `wait` is zero.
    ///
    /// # Errors
    /// The process exited, or did not become healthy in time.
    pub async fn restart(&self, wait: Duration) -> Result<MemberRow> {
        self.sandbox.restart(Some(&self.name), wait).await?;
        self.to_row()
    }

    /// Archives the data directory, so that the member starts empty. Returns the new path, or none if there was no
    /// data. Nothing is deleted.
    ///
    /// # Errors
    /// The member runs.
    pub async fn archive_data(&self) -> Result<Option<PathBuf>> {
        let session = self.sandbox.lock_and_load().await?;
        Ok(session.archive_data_dir(&self.name)?)
    }

    async fn change_member(&self, change: impl AsyncFnOnce(&mut LockedSandbox<'_>) -> Result<()>) -> Result<MemberRow> {
        let mut session = self.sandbox.lock_and_load().await?;
        change(&mut session).await?;
        self.to_row()
    }
}
