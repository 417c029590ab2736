//! Local test clusters of real etcd processes: for experiments, for practicing a runbook, and for tests.
//!
//! The state of a sandbox is kept in its directory. So any later command finds its members, and the processes can
//! outlive the command that started them. Callers use [`Sandbox`] and its members.

mod breakage;
mod ephemeral;
mod error;
mod ports;
mod process;
mod session;
mod start;
mod state;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use etcdsh_base::args::{BadArgument, Kind, Typed};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::{CallInterrupted, Result, find_similar_name};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::wait::WaitingCall;
use etcdsh_client::profile::is_valid_sandbox_name;
use serde::Deserialize;
use tokio::sync::mpsc::UnboundedSender;
use tokio_util::sync::CancellationToken;

use crate::local::etcd::find_etcd;
use session::LockedSandbox;
use state::SandboxState;

pub use breakage::Breakage;
pub use ephemeral::EphemeralSandbox;
pub use error::SandboxError;
pub use ports::PortPool;
pub use session::{MemberHandle, MemberRow, ProcessState};

const DEFAULT_NAME: &str = "sandbox";

/// A local test cluster. This is a handle: the cluster keeps running when it is dropped.
#[derive(Debug, Clone)]
pub struct Sandbox {
    name: String,
    directory: PathBuf,
    dirs: CallerDirs,
    cancel: CancellationToken,
    /// Receives progress events, if a call listens.
    events: Option<UnboundedSender<OperationEvent>>,
}

impl Sandbox {
    /// Returns a handle to a sandbox, which need not exist.
    pub fn with_name(dirs: &CallerDirs, name: &str) -> Result<Self> {
        if !is_valid_sandbox_name(name) {
            let problem = format!("is {name:?}, which is not a valid directory name");
            return Err(BadArgument::invalid("name", problem, "use letters, digits, '-', '_' and '.'").into());
        }

        let directory = dirs.sandbox_dir().join(name);
        Ok(Sandbox {
            name: name.to_owned(),
            directory,
            dirs: dirs.clone(),
            cancel: CancellationToken::new(),
            events: None,
        })
    }

    /// Opens an existing sandbox.
    pub fn open(dirs: &CallerDirs, name: &str) -> Result<Self> {
        let sandbox = Sandbox::with_name(dirs, name)?;
        sandbox.load_state()?;
        Ok(sandbox)
    }

    /// Starts a cluster and waits until all its members are healthy.
    ///
    /// # Errors
    /// The name is in use, no etcd was found, or a member exited. No process is left running then.
    pub async fn start(dirs: &CallerDirs, name: &str, options: SandboxOptions) -> Result<Self> {
        let sandbox = Sandbox::with_name(dirs, name)?;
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
    pub fn list_names(dirs: &CallerDirs) -> Vec<String> {
        let entries = std::fs::read_dir(dirs.sandbox_dir()).into_iter().flatten().flatten();
        let with_state = entries.filter(|entry| entry.path().join(state::STATE_FILE).is_file());
        let mut names: Vec<_> = with_state.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    /// Returns the version of the etcd that a sandbox would run with this option.
    pub fn version_of(dirs: &CallerDirs, etcd: Option<&str>) -> Result<String> {
        Ok(find_etcd(etcd, dirs)?.version)
    }

    /// Returns the sandbox's name, which is also the name of its profile.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the path of a member's data directory, which need not exist.
    pub(crate) fn data_dir_of(&self, member: &str) -> PathBuf {
        state::data_dir(&self.directory, member)
    }

    pub fn members(&self) -> Result<Vec<MemberHandle>> {
        let state = self.load_state()?;
        Ok(state.members.iter().map(|member| MemberHandle::new(self, &state, member)).collect())
    }

    pub fn member(&self, name: &str) -> Result<MemberHandle> {
        let state = self.load_state()?;
        Ok(MemberHandle::new(self, &state, self.find_member(&state, name)?))
    }

    /// Returns the state of all members.
    pub fn member_rows(&self) -> Result<Vec<MemberRow>> {
        self.members()?.iter().map(MemberHandle::to_row).collect()
    }

    /// Stops all members, and deletes the sandbox's directory unless `keep` is set. Does nothing if the sandbox does
    /// not exist.
    ///
    /// # Errors
    /// A process could not be stopped, or a file could not be deleted.
    pub async fn stop(&self, keep: bool) -> Result<Vec<MemberRow>> {
        if !self.directory.exists() {
            return Ok(Vec::new());
        }

        let lock = self.acquire_lock().await?;
        if SandboxState::load(&self.directory)?.is_none() {
            state::delete_path(&self.directory)?;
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
            state::delete_path(&self.directory)?;
        }
        Ok(rows)
    }

    /// Restarts a member, or all members, with the same flags. Waits until they are healthy, unless `wait` is zero.
    ///
    /// # Errors
    /// A member exited, or did not become healthy in time. It is left in that state.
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

    /// Starts the members that have exited, but not those that were stopped. A supervisor calls this at intervals, so
    /// from now on the host driver expects such members to start again.
    pub async fn restart_exited(&self) -> Result<()> {
        let mut session = self.lock_and_load().await?;
        if !session.state.supervised {
            session.state.supervised = true;
            session.save_state()?;
        }

        for name in session.member_names() {
            if ProcessState::from(session.member(&name)?.condition()) == ProcessState::Exited {
                session.save_exit_codes(std::slice::from_ref(&name))?;
                session.spawn_member(&name)?;
            }
        }
        Ok(())
    }

    pub(crate) fn is_supervised(&self) -> Result<bool> {
        Ok(self.load_state()?.supervised)
    }

    /// Sets the etcd for the next start of one member, or of all.
    pub async fn set_etcd(&self, member: Option<&str>, wanted: &str) -> Result<()> {
        let program = find_etcd(Some(wanted), &self.dirs)?;
        let mut session = self.lock_and_load().await?;

        let names = match member {
            Some(name) => vec![name.to_owned()],
            None => session.member_names(),
        };
        for name in names {
            session.update_member(&name, |member| member.etcd = program.clone())?;
        }
        Ok(())
    }

    /// Sets the timeout in the sandbox's profile, or restores the default.
    pub async fn set_timeout(&self, timeout: Option<Duration>) -> Result<()> {
        let mut session = self.lock_and_load().await?;
        session.state.timeout = timeout;
        session.save_state()?;
        self.write_profile(&session.state)
    }

    /// Takes a stopped member out of the sandbox and its profile. Its files stay.
    pub async fn forget_member(&self, name: &str) -> Result<()> {
        let mut session = self.lock_and_load().await?;
        session.state.members.retain(|member| member.name != name);
        session.save_state()?;
        self.write_profile(&session.state)
    }

    /// Wraps the cluster in a guard that kills its processes when it is dropped.
    pub fn into_guard(self) -> SandboxGuard {
        SandboxGuard(self)
    }

    fn load_state(&self) -> Result<SandboxState, SandboxError> {
        SandboxState::load(&self.directory)?.ok_or_else(|| SandboxError::NotFound {
            name: self.name.clone(),
            known: Sandbox::list_names(&self.dirs).join(", "),
        })
    }

    fn find_member<'s>(&self, state: &'s SandboxState, name: &str) -> Result<&'s state::StoredMember, SandboxError> {
        let names: Vec<&str> = state.members.iter().map(|member| member.name.as_str()).collect();
        state.find_member(name).ok_or_else(|| SandboxError::MemberNotFound {
            sandbox: self.name.clone(),
            member: name.to_owned(),
            suggestion: find_similar_name(name, &names),
            known: names.join(", "),
        })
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

/// Writes data into each member's data directory before its first start.
#[derive(Clone)]
pub struct DataSeed(pub Arc<SeedFn>);

/// The function that writes the data, called once for each member.
pub type SeedFn = dyn Fn(&SeedTarget) -> Result<()> + Send + Sync;

impl std::fmt::Debug for DataSeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DataSeed")
    }
}

/// A member before its first start.
#[derive(Debug, Clone)]
pub struct SeedTarget {
    pub name: String,
    /// The name and peer URL of every member.
    pub initial_cluster: Vec<(String, String)>,
    pub token: String,
    pub peer_url: String,
    /// The member's data directory, which does not exist yet.
    pub data_dir: PathBuf,
}

#[derive(Debug, Clone)]
pub struct SandboxOptions {
    /// The number of members, from 1 to 9. They are named `infra1`, `infra2` and so on.
    pub members: usize,
    /// The etcd to run: a path, or a version such as `3.5`. The default is the newest 3.6, or else the newest version.
    pub etcd: Option<String>,
    /// Use TLS for clients and peers, with client certificates and a CA of the sandbox.
    pub tls: bool,
    /// Enable authentication. The sandbox's profile then has the user `root`.
    pub auth: bool,
    /// Additional etcd flags for all members.
    pub flags: Vec<String>,
    /// The environment variables of all members. They inherit none.
    pub environment: Vec<(String, String)>,
    /// Options for single members, by name.
    pub only: BTreeMap<String, MemberOptions>,
    /// Start the processes in their own session. Tests do not, because Linux divides the CPU between sessions, and
    /// their many members would leave little for etcdsh.
    pub detached: bool,
    /// The time that the members may take to become healthy.
    pub wait: Duration,
    /// The timeout in the sandbox's profile, if it is not the default.
    pub timeout: Option<Duration>,
    /// The source of the members' ports.
    pub ports: &'static PortPool,
    /// Data for the members before their first start. Without it they start empty.
    pub seed: Option<DataSeed>,
}

/// Options for a single member of a new sandbox.
#[derive(Debug, Clone, Default)]
pub struct MemberOptions {
    /// The etcd to run, if it is not that of the other members.
    pub etcd: Option<String>,
    /// Additional etcd flags.
    pub flags: Vec<String>,
    /// The advertised client URL, for a proxy in front of the member.
    pub advertise_client_url: Option<String>,
    /// The advertised peer URL, for a proxy in front of the member.
    pub advertise_peer_url: Option<String>,
}

impl Default for SandboxOptions {
    fn default() -> Self {
        SandboxOptions {
            members: 3,
            etcd: None,
            tls: true,
            auth: false,
            flags: Vec::new(),
            environment: Vec::new(),
            only: BTreeMap::new(),
            detached: true,
            wait: Duration::from_secs(60),
            timeout: None,
            ports: &ports::SANDBOX_PORTS,
            seed: None,
        }
    }
}

/// The name of a sandbox as an argument. With this type and the next, the shells can complete the names.
#[derive(Debug, Clone, Deserialize)]
pub struct SandboxName(String);

#[derive(Debug, Clone, Deserialize)]
pub struct SandboxMemberName(String);

impl Typed for SandboxName {
    const KIND: Kind = Kind::Sandbox;
}

impl Typed for SandboxMemberName {
    const KIND: Kind = Kind::SandboxMember;
}

impl Deref for SandboxName {
    type Target = String;

    fn deref(&self) -> &String {
        &self.0
    }
}

impl Deref for SandboxMemberName {
    type Target = String;

    fn deref(&self) -> &String {
        &self.0
    }
}

/// Kills the processes of a sandbox when it is dropped. The sandbox's directory stays for inspection.
#[derive(Debug)]
pub struct SandboxGuard(Sandbox);

impl Deref for SandboxGuard {
    type Target = Sandbox;

    fn deref(&self) -> &Sandbox {
        &self.0
    }
}

impl Drop for SandboxGuard {
    fn drop(&mut self) {
        self.0.kill_now();
    }
}

impl Sandbox {
    /// Kills all processes without waiting, for use in `drop`.
    fn kill_now(&self) {
        let members = self.load_state().map(|state| state.members).unwrap_or_default();
        for process in members.iter().filter_map(|member| member.process.as_ref()) {
            process.kill_now();
        }
    }
}
