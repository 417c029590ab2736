//! The members of a sandbox.

use std::path::PathBuf;
use std::time::Duration;

use super::process::ProcessCondition;
use super::session::LockedSandbox;
use super::state::{self, SandboxState, data_dir, log_path};
use super::{Sandbox, log};
use crate::error::Result;
use crate::wait::WaitStatus;

crate::choice! {
    /// The state of a member's process.
    pub enum ProcessState {
        /// The process runs.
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

crate::record! {
    /// A member of a sandbox.
    pub struct MemberRow {
        /// The sandbox's name.
        sandbox: String,
        /// The member's name.
        name: String,
        /// The state of its process.
        state: ProcessState,
        /// The process ID; null if it does not run.
        pid: Option<i64>,
        /// The last exit code, if known; 128 plus the signal's number after a signal.
        exit_code: Option<i64>,
        /// The client URL.
        client_url: String,
        /// The advertised peer URL.
        peer_url: String,
        /// The etcd version.
        version: String,
        /// The data dir.
        data_dir: PathBuf,
        /// The log file.
        log: PathBuf,
        /// The log line that tells why it exited, or else the last line; null while it runs.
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
}

impl MemberHandle {
    pub(super) fn new(sandbox: &Sandbox, state: &SandboxState, member: &state::StoredMember) -> Self {
        MemberHandle {
            sandbox: sandbox.clone(),
            name: member.name.clone(),
            client_url: state.client_url(member),
            peer_url: state.peer_url(member),
        }
    }

    /// Returns the member's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the client URL.
    pub fn client_url(&self) -> &str {
        &self.client_url
    }

    /// Returns the advertised peer URL.
    pub fn peer_url(&self) -> &str {
        &self.peer_url
    }

    /// Returns the path of the data dir.
    pub fn data_dir(&self) -> PathBuf {
        data_dir(&self.sandbox.folder, &self.name)
    }

    /// Returns the path of the log file.
    pub fn log_path(&self) -> PathBuf {
        log_path(&self.sandbox.folder, &self.name)
    }

    /// Returns the last lines of the log.
    pub fn last_lines(&self, count: usize) -> Vec<String> {
        let lines = log::read_log_lines(&self.log_path(), 0);
        lines.iter().skip(lines.len().saturating_sub(count)).cloned().collect()
    }

    /// Returns the last lines that its last process has logged.
    pub(crate) fn read_log(&self) -> Result<Vec<String>> {
        let state = self.sandbox.load_state()?;
        let from = self.sandbox.find_member(&state, &self.name)?.log_from;
        Ok(log::read_log_lines(&self.log_path(), from))
    }

    /// Returns the current state of the member.
    ///
    /// # Errors
    /// The sandbox or the member no longer exists.
    pub fn to_row(&self) -> Result<MemberRow> {
        let state = self.sandbox.load_state()?;
        let member = self.sandbox.find_member(&state, &self.name)?;
        let condition = member.condition();
        let up = member.is_up();
        let last = || log::last_messages(&log::read_log_lines(&self.log_path(), member.log_from), 1).pop();
        Ok(MemberRow {
            sandbox: self.sandbox.name.clone(),
            name: self.name.clone(),
            state: condition.into(),
            pid: member.process.as_ref().filter(|_| up).map(|process| process.pid.into()),
            exit_code: match condition {
                Some(ProcessCondition::Ended(code)) => code,
                _ => member.exit_code,
            },
            client_url: self.client_url.clone(),
            peer_url: self.peer_url.clone(),
            version: member.etcd.version.clone(),
            data_dir: self.data_dir(),
            log: self.log_path(),
            last_log: if up { None } else { last() },
        })
    }

    /// Kills the member's process with SIGKILL.
    ///
    /// # Errors
    /// The process could not be killed.
    pub async fn kill(&self) -> Result<MemberRow> {
        let name = [self.name.clone()];
        self.change_member(async |session| session.kill_members(&name).await).await
    }

    /// Suspends the member's process. It keeps its connections and does not respond.
    ///
    /// # Errors
    /// The member does not run.
    pub async fn pause(&self) -> Result<MemberRow> {
        self.change_member(async |session| session.pause_member(&self.name).await).await
    }

    /// Resumes the member's process.
    ///
    /// # Errors
    /// The member is not paused.
    pub async fn resume(&self) -> Result<MemberRow> {
        self.change_member(async |session| session.resume_member(&self.name).await).await
    }

    /// Stops the member with SIGTERM, and with SIGKILL if that takes too long. Its data stays.
    ///
    /// # Errors
    /// The process could not be stopped.
    pub async fn stop(&self) -> Result<MemberRow> {
        let name = [self.name.clone()];
        self.change_member(async |session| session.stop_members(&name).await).await
    }

    /// Restarts the member with the same flags, and waits until it serves, unless `wait` is zero.
    ///
    /// # Errors
    /// The process exited, or did not serve in time.
    pub async fn restart(&self, wait: Duration) -> Result<MemberRow> {
        self.sandbox.restart(Some(&self.name), wait).await?;
        self.to_row()
    }

    /// Archives the data dir, so that the member starts empty. Returns the new path, or none if there was no data. Nothing is
    /// deleted.
    ///
    /// # Errors
    /// The member runs.
    pub async fn archive_data(&self) -> Result<Option<PathBuf>> {
        let session = self.sandbox.lock_and_load().await?;
        Ok(session.archive_data_dir(&self.name)?)
    }

    /// Waits until the process has exited, and returns the exit code if it is known.
    ///
    /// # Errors
    /// The process still runs when the bound passes.
    pub async fn wait_exit(&self, bound: Duration) -> Result<Option<i64>> {
        // The sandbox is not locked during the wait, so that another command can stop the process.
        let look = async || {
            let state = self.sandbox.load_state()?;
            let up = self.sandbox.find_member(&state, &self.name)?.is_up();
            Ok(if up { WaitStatus::NotYet("it is still running".to_owned()) } else { WaitStatus::Ready(()) })
        };
        self.sandbox.wait_until(&format!("{} has exited", self.name), bound, look).await?;
        let name = [self.name.clone()];
        Ok(self.change_member(async |session| session.wait_ended(&name, Duration::ZERO).await).await?.exit_code)
    }

    async fn change_member(&self, change: impl AsyncFnOnce(&mut LockedSandbox<'_>) -> Result<()>) -> Result<MemberRow> {
        let mut session = self.sandbox.lock_and_load().await?;
        change(&mut session).await?;
        self.to_row()
    }
}
