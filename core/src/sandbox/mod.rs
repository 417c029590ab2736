//! Local test clusters of real etcd processes: to try something, to rehearse a runbook, and for tests.
//!
//! The state of a sandbox is kept in its folder. So any later command finds its members, and the processes can outlive the
//! command that started them. Callers use [`Sandbox`] and its members. `session` locks a sandbox and changes its processes. `start`
//! and `breakage` start a cluster and corrupt a member. `host` starts and stops members for the host driver. The other modules
//! are their parts.

mod breakage;
mod ca;
mod ephemeral;
mod error;
mod etcd;
mod files;
mod guard;
mod host;
mod join;
mod log;
mod member;
mod names;
mod options;
mod ports;
pub(crate) mod process;
mod profile;
mod ready;
mod session;
mod start;
mod state;

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;
use tokio_util::sync::CancellationToken;

pub use breakage::Breakage;
pub(crate) use ephemeral::EphemeralSandbox;
pub use error::SandboxError;
pub use guard::SandboxGuard;
pub(crate) use log::{find_last_error, last_messages as end_of_log};
pub use member::{MemberHandle, MemberRow, ProcessState};
pub use names::{SandboxMemberName, SandboxName};
pub use options::{DataSeed, MemberOptions, SandboxOptions, SeedFn, SeedTarget};

use crate::args::BadArgument;
use crate::caller_dirs::CallerDirs;
use crate::error::{CallInterrupted, Result, find_similar_name};
use crate::event::OperationEvent;
use crate::profile::is_valid_sandbox_name;
use crate::wait::{WaitStatus, WaitingCall, poll_until};
use session::LockedSandbox;
use state::SandboxState;

/// The default name of a sandbox.
pub const DEFAULT_NAME: &str = "sandbox";

/// A local test cluster. This is a handle: the cluster keeps running when it is dropped.
#[derive(Debug, Clone)]
pub struct Sandbox {
    name: String,
    folder: PathBuf,
    places: CallerDirs,
    cancel: CancellationToken,
    /// Receives progress events, if a call listens.
    events: Option<UnboundedSender<OperationEvent>>,
}

impl Sandbox {
    /// Returns a handle to a sandbox, which need not exist.
    ///
    /// # Errors
    /// The name cannot be the name of a folder.
    pub fn with_name(places: &CallerDirs, name: &str) -> Result<Self> {
        if !is_valid_sandbox_name(name) {
            let problem = format!("is {name:?}, which cannot be the name of a folder");
            return Err(BadArgument::invalid("name", problem, "use letters, digits, '-', '_' and '.'").into());
        }
        let folder = places.sandbox_dir().join(name);
        Ok(Sandbox {
            name: name.to_owned(),
            folder,
            places: places.clone(),
            cancel: CancellationToken::new(),
            events: None,
        })
    }

    /// Opens an existing sandbox.
    ///
    /// # Errors
    /// There is no sandbox with this name.
    pub fn open(places: &CallerDirs, name: &str) -> Result<Self> {
        let sandbox = Sandbox::with_name(places, name)?;
        sandbox.load_state()?;
        Ok(sandbox)
    }

    /// Starts a cluster and waits until all its members serve.
    ///
    /// # Errors
    /// The name is in use, no etcd was found, or a member exited. No process is left running then.
    pub async fn start(places: &CallerDirs, name: &str, options: SandboxOptions) -> Result<Self> {
        let sandbox = Sandbox::with_name(places, name)?;
        sandbox.start_cluster(&options).await?;
        Ok(sandbox)
    }

    /// Cancels waits when this token is cancelled.
    #[must_use]
    pub fn with_cancellation(mut self, cancel: &CancellationToken) -> Self {
        self.cancel = cancel.clone();
        self
    }

    /// Sends progress events to this channel.
    #[must_use]
    pub fn with_events(mut self, events: UnboundedSender<OperationEvent>) -> Self {
        self.events = Some(events);
        self
    }

    /// Returns the names of all sandboxes, sorted.
    pub fn list_names(places: &CallerDirs) -> Vec<String> {
        let entries = std::fs::read_dir(places.sandbox_dir()).into_iter().flatten().flatten();
        let with_state = entries.filter(|entry| entry.path().join(state::STATE_FILE).is_file());
        let mut names: Vec<_> = with_state.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    /// Returns the version of the etcd that a sandbox would run with this option.
    ///
    /// # Errors
    /// The etcd was not found.
    pub(crate) fn version_of(places: &CallerDirs, etcd: Option<&str>) -> Result<String> {
        Ok(etcd::find_etcd(etcd, places)?.version)
    }

    /// Returns the sandbox's name, which is also the name of its profile.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the sandbox's folder.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the path of a member's data dir, which need not exist.
    pub fn data_dir_of(&self, member: &str) -> PathBuf {
        state::data_dir(&self.folder, member)
    }

    /// Returns the sandbox's members.
    ///
    /// # Errors
    /// The sandbox does not exist.
    pub fn members(&self) -> Result<Vec<MemberHandle>> {
        let state = self.load_state()?;
        Ok(state.members.iter().map(|member| MemberHandle::new(self, &state, member)).collect())
    }

    /// Returns the member with this name.
    ///
    /// # Errors
    /// The sandbox or the member does not exist.
    pub fn member(&self, name: &str) -> Result<MemberHandle> {
        let state = self.load_state()?;
        Ok(MemberHandle::new(self, &state, self.find_member(&state, name)?))
    }

    /// Returns the state of all members.
    ///
    /// # Errors
    /// The sandbox does not exist.
    pub fn member_rows(&self) -> Result<Vec<MemberRow>> {
        self.members()?.iter().map(MemberHandle::to_row).collect()
    }

    /// Stops all members, and deletes the sandbox's folder unless `keep` is set. Does nothing if the sandbox does not exist.
    ///
    /// # Errors
    /// A process could not be stopped, or a file could not be deleted.
    pub async fn stop(&self, keep: bool) -> Result<Vec<MemberRow>> {
        if !self.folder.exists() {
            return Ok(Vec::new());
        }
        let lock = self.acquire_lock().await?;
        if SandboxState::load(&self.folder)?.is_none() {
            files::delete_path(&self.folder)?;
            return Ok(Vec::new());
        }
        let mut session = LockedSandbox::new(self, lock)?;
        let names = session.member_names();
        if !keep {
            // A graceful stop takes seconds once the quorum is lost, and only protects data that is deleted next.
            session.kill_members(&names).await?;
        }
        session.stop_members(&names).await?;
        let rows = self.member_rows()?;
        if !keep {
            files::delete_path(&self.folder)?;
        }
        Ok(rows)
    }

    /// Restarts a member, or all members, with the same flags. Waits until they serve, unless `wait` is zero.
    ///
    /// # Errors
    /// A member exited, or did not serve in time. It is left in that state.
    pub async fn restart(&self, member: Option<&str>, wait: Duration) -> Result<Vec<MemberRow>> {
        let names = {
            let mut session = self.lock_and_load().await?;
            let names = match member {
                Some(name) => vec![session.member(name)?.name.clone()],
                None => session.member_names(),
            };
            session.stop_members(&names).await?;
            for name in &names {
                session.spawn_member(name)?;
            }
            names
        };
        self.wait_started(&names, wait).await?;
        names.iter().map(|name| self.member(name)?.to_row()).collect()
    }

    /// Sets the etcd for the next start of one member, or of all.
    pub(crate) async fn set_etcd(&self, member: Option<&str>, wanted: &str) -> Result<()> {
        let program = etcd::find_etcd(Some(wanted), &self.places)?;
        let mut session = self.lock_and_load().await?;
        for name in member.map_or_else(|| session.member_names(), |name| vec![name.to_owned()]) {
            session.update_member(&name, |member| member.etcd = program.clone())?;
        }
        Ok(())
    }

    /// Wraps the cluster in a guard that kills its processes when it is dropped.
    pub fn into_guard(self) -> SandboxGuard {
        SandboxGuard::new(self)
    }

    fn load_state(&self) -> Result<SandboxState, SandboxError> {
        SandboxState::load(&self.folder)?.ok_or_else(|| SandboxError::NotFound {
            name: self.name.clone(),
            known: Sandbox::list_names(&self.places).join(", "),
        })
    }

    fn find_member<'s>(&self, state: &'s SandboxState, name: &str) -> Result<&'s state::StoredMember, SandboxError> {
        let names: Vec<&str> = state.members.iter().map(|member| member.name.as_str()).collect();
        state.members.iter().find(|member| member.name == name).ok_or_else(|| SandboxError::MemberNotFound {
            sandbox: self.name.clone(),
            member: name.to_owned(),
            suggestion: find_similar_name(name, &names),
            known: names.join(", "),
        })
    }

    /// Waits until a condition holds, and reports progress.
    async fn wait_until<T>(
        &self,
        what: &str,
        bound: Duration,
        look: impl AsyncFnMut() -> Result<WaitStatus<T>>,
    ) -> Result<T> {
        poll_until(self, what, bound, look).await
    }

    /// Runs work that Ctrl-C may cancel at any time.
    async fn unless_cancelled<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            () = self.cancel.cancelled() => Err(CallInterrupted.into()),
            done = work => done,
        }
    }
}

impl WaitingCall for Sandbox {
    fn cancel_token(&self) -> &CancellationToken {
        &self.cancel
    }

    fn send_event(&self, event: &OperationEvent) {
        if let Some(events) = &self.events {
            // The receiver is gone if the call has ended.
            let _ = events.send(event.clone());
        }
    }
}

#[cfg(test)]
mod tests;
