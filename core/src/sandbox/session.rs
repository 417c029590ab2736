//! Locks a sandbox and changes its processes. Every change is saved at once, so that after an interrupted command the next one
//! finds all processes.

use std::path::PathBuf;
use std::time::Duration;

use rustix::process::Signal;

use super::Sandbox;
use super::error::{SandboxError, io_error, members_were, with_state_left};
use super::files::{open_log, rename_path};
use super::process::{ProcessCondition, ProcessHandle};
use super::state::{SandboxLock, SandboxState, StoredMember, data_dir, log_path};
use crate::error::Result;
use crate::wait::{WaitStatus, WaitTimedOut};

/// The time to wait for another command's lock.
const LOCK_BOUND: Duration = Duration::from_secs(15);
/// The time that a member may take to stop after SIGTERM.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The time that the system may take to kill, suspend or resume a process.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(20);

/// A locked sandbox.
pub(super) struct LockedSandbox<'a> {
    pub(super) sandbox: &'a Sandbox,
    pub(super) state: SandboxState,
    _lock: SandboxLock,
}

impl Sandbox {
    /// Locks the sandbox, and waits for other commands.
    pub(super) async fn acquire_lock(&self) -> Result<SandboxLock> {
        let take = async || {
            Ok(match SandboxLock::try_acquire(&self.folder)? {
                Some(lock) => WaitStatus::Ready(lock),
                None => WaitStatus::NotYet("another command is changing it".to_owned()),
            })
        };
        let result = self.wait_until("the sandbox is free", LOCK_BOUND, take).await;
        result.map_err(|error| match error.code() {
            WaitTimedOut::CODE => SandboxError::Busy { name: self.name.clone() }.into(),
            _ => error,
        })
    }

    /// Locks an existing sandbox and loads its state.
    pub(super) async fn lock_and_load(&self) -> Result<LockedSandbox<'_>> {
        // The lock file is in the parent folder, which may not exist. Then the better error is that there is no such sandbox.
        self.load_state()?;
        LockedSandbox::new(self, self.acquire_lock().await?)
    }
}

impl<'a> LockedSandbox<'a> {
    pub(super) fn new(sandbox: &'a Sandbox, lock: SandboxLock) -> Result<Self> {
        Ok(LockedSandbox { sandbox, state: sandbox.load_state()?, _lock: lock })
    }

    pub(super) fn save_state(&self) -> Result<(), SandboxError> {
        self.state.save(&self.sandbox.folder)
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
        let folder = &self.sandbox.folder;
        let member = self.member(name)?;
        let log = open_log(&log_path(folder, name))?;
        let log_from = log.metadata().map_err(io_error("read the size of the log"))?.len();
        let mut flags = self.state.etcd_flags(folder, member);
        flags.extend_from_slice(more);
        let (program, detached) = (member.etcd.path.clone(), self.state.detached);
        let record = |process| {
            self.update_member(name, |member| {
                (member.process, member.exit_code, member.log_from) = (Some(process), None, log_from)
            })
        };
        ProcessHandle::spawn(&program, &flags, &log, detached, record).map(drop)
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

    /// Suspends a running member.
    pub(super) async fn pause_member(&mut self, name: &str) -> Result<()> {
        self.check_condition(
            name,
            ProcessCondition::Running,
            "only a running member can be paused; see `sandbox list`",
        )?;
        self.signal_members(&[name.to_owned()], Signal::STOP)?;
        self.wait_condition(name, "the member is paused", ProcessCondition::Paused).await
    }

    /// Resumes a paused member.
    pub(super) async fn resume_member(&mut self, name: &str) -> Result<()> {
        self.check_condition(name, ProcessCondition::Paused, "only a paused member can be resumed")?;
        self.signal_members(&[name.to_owned()], Signal::CONT)?;
        self.wait_condition(name, "the member is running", ProcessCondition::Running).await
    }

    /// Checks that a member does not run, so that its files can be changed.
    pub(super) fn check_stopped(&self, name: &str) -> Result<(), SandboxError> {
        let member = self.member(name)?;
        if member.is_up() {
            let help = "stop it first, with `sandbox stop` or `sandbox kill`";
            return Err(SandboxError::WrongMemberState {
                member: name.to_owned(),
                state: condition_word(member.condition()),
                help,
            });
        }
        Ok(())
    }

    /// Archives a member's data dir under a new name, and returns it, or none if there was no data dir.
    pub(super) fn archive_data_dir(&self, name: &str) -> Result<Option<PathBuf>, SandboxError> {
        self.check_stopped(name)?;
        let dir = data_dir(&self.sandbox.folder, name);
        if !dir.exists() {
            return Ok(None);
        }
        let stamp = chrono::Utc::now().format("%Y%m%dT%H%M%S%.6f");
        let aside = dir.with_file_name(format!("{name}.data.aside-{stamp}"));
        rename_path(&dir, &aside)?;
        Ok(Some(aside))
    }

    fn check_condition(&self, name: &str, wanted: ProcessCondition, help: &'static str) -> Result<(), SandboxError> {
        let condition = self.member(name)?.condition();
        if condition == Some(wanted) {
            return Ok(());
        }
        Err(SandboxError::WrongMemberState { member: name.to_owned(), state: condition_word(condition), help })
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
    pub(super) async fn wait_ended(&mut self, names: &[String], bound: Duration) -> Result<()> {
        let look = async || {
            let up = self.state.members.iter().filter(|member| names.contains(&member.name) && member.is_up());
            let up: Vec<_> = up.map(|member| member.name.clone()).collect();
            Ok(if up.is_empty() {
                WaitStatus::Ready(())
            } else {
                WaitStatus::NotYet(format!("still running: {}", up.join(", ")))
            })
        };
        self.sandbox.wait_until(&format!("{} stopped", names.join(", ")), bound, look).await?;
        Ok(self.save_exit_codes(names)?)
    }

    /// Saves the exit codes of those members that have ended.
    pub(super) fn save_exit_codes(&mut self, names: &[String]) -> Result<(), SandboxError> {
        names.iter().try_for_each(|name| self.update_member(name, StoredMember::save_exit_code))
    }

    async fn wait_condition(&self, name: &str, what: &str, wanted: ProcessCondition) -> Result<()> {
        let look = async || {
            let condition = self.member(name)?.condition();
            Ok(if condition == Some(wanted) {
                WaitStatus::Ready(())
            } else {
                WaitStatus::NotYet(format!("it is {}", condition_word(condition)))
            })
        };
        self.sandbox.wait_until(what, SIGNAL_TIMEOUT, look).await
    }
}

fn condition_word(condition: Option<ProcessCondition>) -> &'static str {
    super::member::ProcessState::from(condition).word()
}
