//! Host drivers: they stop and start a member's process, and archive its data dir. etcd has no API for that, so the profile
//! configures a driver for each member under `hosts`.
//!
//! A driver does not decide whether an action is safe; `change` does. It returns when the action has taken effect. No driver
//! ever deletes data.

mod data_owner;
mod defragmenting_start;
mod env_file;
mod environment;
mod error;
mod exit_reason;
mod files;
mod flags;
mod inspect;
mod machine_facts;
mod manifest;
mod rehearsal;
mod runner;
mod sandbox;
mod staged_data;
mod static_pod;
mod stored_state;
mod systemd;

use std::path::Path;
use std::time::Duration;

pub(crate) use data_owner::read_wal_owner;
pub(crate) use defragmenting_start::defragment_flag;
pub use error::HostError;
pub(crate) use inspect::{StartSetting, parse_command_line};
pub(crate) use machine_facts::{DiskFacts, MachineFacts};
pub(crate) use rehearsal::HostWork;
pub use staged_data::StagedData;
pub use stored_state::StoredState;

use crate::caller_dirs::CallerDirs;
use crate::context::CallContext;
use crate::error::Result;
use crate::id::{ClusterId, MemberId};
use crate::member::StartConfiguration;
use crate::profile::{HostsConfig, ProcessManager, Profile};
use crate::sandbox::{Sandbox, end_of_log};
use files::MemberDirs;
use runner::HostMachine;

/// The number of log lines that an error shows.
const SHOWN_LOG_LINES: usize = 20;
/// The number of log lines that are read: a long stack trace may follow the line that names the cause.
const READ_LOG_LINES: &str = "400";

/// The state of a member's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostProcessState {
    /// It runs, or may start by itself at any time. It need not respond.
    Running,
    /// It does not run.
    Stopped,
    /// The host could not tell.
    Unknown,
}

/// The owner of the data in a member's data dir.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataOwner {
    /// The data dir is empty: the member would start as a new one.
    None,
    /// A member. Its ID may already be removed from the cluster.
    Member {
        /// The member ID.
        member: MemberId,
        /// The cluster ID.
        cluster: ClusterId,
    },
    /// The owner could not be read, for this reason.
    Unknown(String),
}

/// A member's process and data, as its host reports them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostView {
    /// The member's name in the profile.
    pub name: String,
    /// The state of its process.
    pub process: HostProcessState,
    /// The owner of its data.
    pub data: DataOwner,
    /// The name that etcd is configured with, if the data has no known owner.
    pub configured_name: Option<String>,
}

/// The host driver of one member.
#[derive(Debug, Clone)]
pub struct MemberDriver {
    member: String,
    /// The peer URLs in the profile.
    peer_urls: Option<Vec<String>>,
    driver: HostDriver,
}

#[derive(Debug, Clone)]
enum HostDriver {
    Sandbox(sandbox::SandboxDriver),
    Systemd(systemd::SystemdDriver),
    StaticPod(static_pod::StaticPodDriver),
}

impl MemberDriver {
    /// Finds the driver of a member by name. Returns none if the profile does not configure this member.
    ///
    /// # Errors
    /// The profile names a sandbox that does not exist.
    pub fn find_in_profile(profile: &Profile, places: &CallerDirs, member: &str) -> Result<Option<MemberDriver>> {
        let member = member.to_owned();
        let host = match &profile.hosts {
            None => return Ok(None),
            Some(HostsConfig::Sandbox { name }) => {
                let driver = HostDriver::Sandbox(sandbox::SandboxDriver::new(places, name, &member)?);
                return Ok(Some(MemberDriver { member, peer_urls: None, driver }));
            }
            Some(HostsConfig::Members(members)) => members.get(&member),
        };
        let Some(host) = host.cloned() else { return Ok(None) };
        let mut machine = HostMachine::new(places, host.host.as_deref());
        machine.sudo = host.sudo;
        let (log, dirs) = (host.log, MemberDirs { data: host.data_dir, wal: host.wal_dir, inside: None });
        let driver = match host.runs {
            ProcessManager::Unit { unit, env_file, drop_ins } => {
                let member = member.clone();
                HostDriver::Systemd(systemd::SystemdDriver { member, machine, unit, env_file, drop_ins, log, dirs })
            }
            ProcessManager::Manifest { path: manifest, file_check } => {
                let member = member.clone();
                HostDriver::StaticPod(static_pod::StaticPodDriver::new(
                    member, machine, manifest, file_check, log, dirs,
                ))
            }
        };
        Ok(Some(MemberDriver { member, peer_urls: host.peer_urls, driver }))
    }

    /// Returns the drivers of all members in the profile, or in its sandbox.
    pub(crate) fn list_in_profile(profile: &Profile, places: &CallerDirs) -> Result<Vec<MemberDriver>> {
        let names: Vec<String> = match &profile.hosts {
            None => Vec::new(),
            Some(HostsConfig::Sandbox { name }) => {
                Sandbox::open(places, name)?.members()?.iter().map(|member| member.name().to_owned()).collect()
            }
            Some(HostsConfig::Members(members)) => members.keys().cloned().collect(),
        };
        names.iter().filter_map(|name| MemberDriver::find_in_profile(profile, places, name).transpose()).collect()
    }

    /// Returns the member's name.
    pub fn member_name(&self) -> &str {
        &self.member
    }

    /// Tells whether the host has this member. A sandbox can get a new one; other drivers have exactly those in the profile.
    pub fn is_known(&self) -> bool {
        match &self.driver {
            HostDriver::Sandbox(driver) => driver.peer_urls().is_some(),
            _ => true,
        }
    }

    /// Returns the member's peer URLs, if the sandbox or the profile has them. They are needed once the member is no longer in
    /// the member list.
    pub fn peer_urls(&self) -> Option<Vec<String>> {
        match &self.driver {
            HostDriver::Sandbox(driver) => driver.peer_urls(),
            _ => self.peer_urls.clone(),
        }
    }

    /// Describes the driver in words, such as `the systemd unit etcd.service on 10.0.0.1`.
    pub fn describe_driver(&self) -> String {
        match &self.driver {
            HostDriver::Sandbox(driver) => driver.describe_driver(),
            HostDriver::Systemd(driver) => driver.describe_driver(),
            HostDriver::StaticPod(driver) => driver.describe_driver(),
        }
    }

    /// Returns the name of the machine for messages.
    pub(crate) fn machine_name(&self) -> String {
        match &self.driver {
            HostDriver::Sandbox(_) => HostMachine::HERE.to_owned(),
            HostDriver::Systemd(driver) => driver.machine.machine_name(),
            HostDriver::StaticPod(driver) => driver.machine.machine_name(),
        }
    }

    /// Reads the state of the member's process and the owner of its data.
    ///
    /// # Errors
    /// The host cannot be queried.
    pub async fn inspect_member(&self, ctx: &CallContext<'_>) -> Result<HostView> {
        let (process, data) = match &self.driver {
            HostDriver::Sandbox(driver) => driver.inspect_member()?,
            HostDriver::Systemd(driver) => driver.inspect_member(ctx).await?,
            HostDriver::StaticPod(driver) => driver.inspect_member(ctx).await?,
        };
        let called = if matches!(data, DataOwner::Member { .. }) { None } else { self.configured_name(ctx).await? };
        Ok(HostView { name: self.member.clone(), process, data, configured_name: called })
    }

    /// Returns the `--name` that the member's process has, or will start with, if the host tells.
    pub(crate) async fn configured_name(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        match &self.driver {
            HostDriver::Sandbox(_) => Ok(Some(self.member.clone())),
            HostDriver::Systemd(driver) => driver.configured_name(ctx).await,
            HostDriver::StaticPod(driver) => driver.configured_name(ctx).await,
        }
    }

    /// Returns the process ID of the member, or none if it does not run.
    ///
    /// # Errors
    /// The host cannot be queried.
    pub async fn process_id(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        match &self.driver {
            HostDriver::Sandbox(driver) => driver.process_id(),
            HostDriver::Systemd(driver) => driver.process_id(ctx).await,
            HostDriver::StaticPod(driver) => driver.process_id(ctx).await,
        }
    }

    /// Returns the member's etcd version, if the host can tell without starting the member.
    ///
    /// # Errors
    /// The host cannot be queried.
    pub async fn etcd_version(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        match &self.driver {
            HostDriver::Sandbox(driver) => driver.etcd_version(),
            HostDriver::Systemd(driver) => driver.etcd_version(ctx).await,
            HostDriver::StaticPod(driver) => driver.etcd_version(ctx).await,
        }
    }

    /// Checks, before anything is stopped, that the member can be replaced on its host: etcd would use a new start
    /// configuration, and the old data can be renamed. The configuration need not be known yet.
    ///
    /// # Errors
    /// Settings on the host override the start configuration; the data cannot be renamed; or the host cannot be queried.
    pub async fn check_preflight(&self, ctx: &CallContext<'_>, with: Option<&StartConfiguration>) -> Result<()> {
        match &self.driver {
            HostDriver::Sandbox(_) => Ok(()),
            HostDriver::Systemd(driver) => driver.check_preflight(ctx, with).await,
            HostDriver::StaticPod(driver) => driver.check_preflight(ctx).await,
        }
    }

    /// Checks that the profile has the same data dir and WAL dir as the process. The process and its data are found by them.
    ///
    /// # Errors
    /// They differ, or the host cannot be queried.
    pub async fn check_profile_dirs(&self, ctx: &CallContext<'_>) -> Result<()> {
        match &self.driver {
            HostDriver::Sandbox(_) => Ok(()),
            HostDriver::Systemd(driver) => driver.check_profile_dirs(ctx).await,
            HostDriver::StaticPod(driver) => driver.check_profile_dirs(ctx).await,
        }
    }

    /// Stops the member's process and waits until it has ended. Does nothing if it does not run.
    ///
    /// # Errors
    /// The host cannot be queried, or the process still runs when the bound passes.
    pub async fn stop(&self, ctx: &CallContext<'_>, bound: Duration) -> Result<()> {
        match &self.driver {
            HostDriver::Sandbox(driver) => driver.stop(ctx, bound).await,
            HostDriver::Systemd(driver) => driver.stop(ctx, bound).await,
            HostDriver::StaticPod(driver) => driver.stop(ctx, bound).await,
        }
    }

    /// Writes the start configuration, if there is one, and starts the member's process. Returns when the process runs; it may
    /// not serve yet. Without a configuration, does nothing if the process already runs.
    ///
    /// # Errors
    /// The host cannot be queried; the process exited right after its start; or it already runs, and would ignore the
    /// configuration.
    pub async fn start(&self, ctx: &CallContext<'_>, with: Option<&StartConfiguration>, bound: Duration) -> Result<()> {
        match &self.driver {
            HostDriver::Sandbox(driver) => driver.start(ctx, with, bound).await,
            HostDriver::Systemd(driver) => driver.start(ctx, with, bound).await,
            HostDriver::StaticPod(driver) => driver.start(ctx, with, bound).await,
        }
    }

    /// Restarts the member's process with the same settings, or starts it if it does not run.
    ///
    /// # Errors
    /// Those of [`Self::stop`] and [`Self::start`].
    pub async fn restart(&self, ctx: &CallContext<'_>, bound: Duration) -> Result<()> {
        if let HostDriver::Systemd(driver) = &self.driver {
            return driver.restart(ctx, bound).await;
        }
        self.stop(ctx, bound).await?;
        self.start(ctx, None, bound).await
    }

    /// Returns the driver of a unit. Only a unit starts by itself after it was stopped: a parked manifest stays parked.
    fn as_unit(&self) -> Option<&systemd::SystemdDriver> {
        if let HostDriver::Systemd(driver) = &self.driver { Some(driver) } else { None }
    }

    /// Makes sure that a start without data can only join a cluster, also after a reboot.
    pub(crate) async fn set_join_guard(&self, ctx: &CallContext<'_>) -> Result<()> {
        let Some(unit) = self.as_unit() else { return Ok(()) };
        unit.set_join_guard(ctx).await
    }

    /// Removes that guard, once the member has joined.
    pub(crate) async fn remove_join_guard(&self, ctx: &CallContext<'_>) -> Result<()> {
        let Some(unit) = self.as_unit() else { return Ok(()) };
        unit.remove_join_guard(ctx).await
    }

    /// Makes sure that the member does not start between its old data and the restored ones, also after a reboot.
    pub(crate) async fn set_restore_guard(&self) -> Result<()> {
        let Some(unit) = self.as_unit() else { return Ok(()) };
        unit.set_restore_guard().await
    }

    /// Removes that guard, once the restored data are in place.
    pub(crate) async fn remove_restore_guard(&self, ctx: &CallContext<'_>) -> Result<()> {
        let Some(unit) = self.as_unit() else { return Ok(()) };
        unit.remove_restore_guard(ctx).await
    }

    /// Checks that systemd has loaded the unit as its files have it.
    pub(crate) async fn check_unit_loaded(&self, ctx: &CallContext<'_>) -> Result<()> {
        let Some(unit) = self.as_unit() else { return Ok(()) };
        let is_changed = unit.read_unit_state(ctx).await?.get("NeedDaemonReload") == "yes";
        if is_changed { Err(HostError::UnitChanged { by: self.describe_driver() }.into()) } else { Ok(()) }
    }

    /// Checks that the member's disks have room for this many more bytes of a database and of a WAL.
    pub(crate) async fn check_free_space(&self, ctx: &CallContext<'_>, size: u64, wal_size: u64) -> Result<()> {
        let machine = self.member_machine(ctx.caller_dirs());
        match self.resolve_dirs(ctx).await?.check_free_space(ctx, &machine, size, wal_size).await {
            // A sandbox also runs where `stat` has other options, as on macOS.
            Err(error) if error.code() != "disk_full" && matches!(self.driver, HostDriver::Sandbox(_)) => Ok(()),
            checked => checked,
        }
    }

    /// Archives the member's data dir and WAL dir under new names, and returns these, or none if there was no data. Nothing is
    /// deleted. New data gets the old names in the same command, so that the member is never left without data.
    ///
    /// # Errors
    /// The process runs, or may run; or the host cannot be queried.
    pub async fn archive_data(&self, ctx: &CallContext<'_>, new: Option<&StagedData>) -> Result<Option<String>> {
        match &self.driver {
            HostDriver::Sandbox(driver) => driver.archive_data(ctx).await,
            HostDriver::Systemd(driver) => driver.archive_data(ctx, new).await,
            HostDriver::StaticPod(driver) => driver.archive_data(ctx, new).await,
        }
    }

    /// Checks that the member's data can be replaced by a database of this size.
    ///
    /// # Errors
    /// There is no data dir to take the owner from, not enough space, or a process that the driver cannot stop; or the host cannot be
    /// queried.
    pub async fn check_can_receive_data(&self, ctx: &CallContext<'_>, size: u64) -> Result<()> {
        match &self.driver {
            HostDriver::Sandbox(_) => Ok(()),
            HostDriver::Systemd(driver) => {
                driver.is_unit_running(ctx).await?;
                driver.check_no_active_trigger(ctx).await?;
                driver.dirs.check_can_receive_data(ctx, &driver.machine, size).await
            }
            HostDriver::StaticPod(driver) => {
                driver.resolve_dirs(ctx).await?.check_can_receive_data(ctx, &driver.machine, size).await
            }
        }
    }

    /// Copies a data dir from this machine next to the member's own, which may be in use meanwhile. The WAL is copied next to the
    /// member's WAL dir. The copies get the owner of the data dir.
    ///
    /// # Errors
    /// There is not enough space, or the host cannot be queried. No partial copy is left then.
    pub async fn stage_data(&self, ctx: &CallContext<'_>, source: &Path) -> Result<StagedData> {
        match &self.driver {
            HostDriver::Sandbox(driver) => driver.stage_data(ctx, source).await,
            HostDriver::Systemd(driver) => driver.dirs.stage_data(ctx, &driver.machine, source).await,
            HostDriver::StaticPod(driver) => {
                driver.resolve_dirs(ctx).await?.stage_data(ctx, &driver.machine, source).await
            }
        }
    }

    /// Returns the member's data dir on its machine.
    pub fn data_dir(&self) -> String {
        match &self.driver {
            HostDriver::Sandbox(driver) => driver.data_dir(),
            HostDriver::Systemd(driver) => driver.dirs.data.clone(),
            HostDriver::StaticPod(driver) => driver.known_dirs().data.clone(),
        }
    }

    /// Returns the member's WAL dir on its machine, if it is outside the data dir.
    pub fn wal_dir(&self) -> Option<String> {
        match &self.driver {
            HostDriver::Sandbox(_) => None,
            HostDriver::Systemd(driver) => driver.dirs.wal.clone(),
            HostDriver::StaticPod(driver) => driver.known_dirs().wal.clone(),
        }
    }

    /// Returns the last lines of the member's log, up to the one that names why it exited.
    ///
    /// # Errors
    /// The host cannot be queried.
    pub async fn last_log(&self, ctx: &CallContext<'_>) -> Result<Vec<String>> {
        Ok(end_of_log(&self.read_log(ctx).await?, SHOWN_LOG_LINES))
    }

    async fn read_log(&self, ctx: &CallContext<'_>) -> Result<Vec<String>> {
        match &self.driver {
            HostDriver::Sandbox(driver) => driver.read_log(),
            HostDriver::Systemd(driver) => driver.read_log(ctx).await,
            HostDriver::StaticPod(driver) => driver.read_log(ctx).await,
        }
    }
}
