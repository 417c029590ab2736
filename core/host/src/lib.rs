//! Host drivers: they stop and start a member's process, and archive its data directory. etcd has no API for that, so
//! the profile configures a driver for each member under `hosts`.
//!
//! A driver implements the traits of [`HostDriver`]. [`MemberDriver`] adds what is the same for all of them. A driver
//! does not decide whether an action is safe; `change` does. It returns when the action has taken effect. No driver
//! ever deletes data.
//!
//! This crate is internal to etcdsh: its Rust API may change in any version.

#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "stdout carries the plugin protocol; only front ends print"
)]

mod data;
pub mod discovery;
mod docker;
mod driver;
mod drivers;
mod error;
mod inspect;
mod local;
mod lock;
pub mod logs;
mod machine;
mod obstacles;
pub mod platform;
pub mod ports;
pub mod process;
pub mod releases;
pub mod sandbox;
mod settings;
pub mod statefulset;
pub mod tls_files;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub use data::dirs::ArchivedData;
pub use data::dirs::StagedData;
pub use data::dirs::mounts::UnmountedDisk;
pub use data::dirs::put_back::WalChecksum;
pub use data::dirs::read_wal_owner;
pub use data::disk_copy::{CopiedPart, DiskCopy};
pub use data::etcd_user::{format_chown, guess_local_user};
pub use data::stored_state::{DiskSummary, StoredState};
pub use data::wal_tail::EtcdProgram;
pub use docker::with_container_lookup;
pub use driver::{DiskAccess, EtcdRunner, HostDriver, MemberLocation, ProcessControl, SafetyGuards, StopAndStart};
pub use drivers::sandbox::forget_sandbox_member;
pub use error::HostError;
pub use etcdsh_client::profile::JoinMethod;
pub use inspect::{DiskFacts, MachineFacts, OutageKind};
pub use local::etcd::LocalEtcdError;
pub use local::process::{ProcessCondition, ProcessHandle};
pub use lock::{HostLocks, LockSurvey};
pub use logs::last_run::RecentLog;
pub use logs::signatures::ExitCause;
pub use machine::boot::{BootPhase, HostBoot, read_own_boot_id};
pub use machine::{CommandOutput, ProgramInput, UserProgram};
pub use obstacles::addresses::{ComparedMember, MemberAddresses, compare_addresses};
pub use obstacles::{FailedStart, StartObstacle, StartVerdict, correct_listeners, merge_obstacles};
pub use ports::metrics::MetricsRoute;
pub use ports::probe::PortReach;
pub use process::supervisor::{ExitTimes, PodReadiness, ProcessEnding, ProcessExit, SupervisorKind, SupervisorReport};
pub use process::switch::ProcessSwitch;
pub use settings::addresses::AddressSetting;
pub use settings::cleanup::KeptSettings;
pub use settings::command_line::parse_command_line;
pub use settings::files::text::{EnvDialect, FileFormat};
pub use settings::files::{
    EditPlan, FixedSettings, SettingChange, SettingEdit, SettingFiles, SettingPlace, suggest_setting_commands,
};
pub use settings::known::{
    KNOWN_SETTINGS, KnownSetting, NumberUnit, QUOTA_SETTING, SettingKind, find_exact_setting, find_known_setting,
    find_similar_setting, is_same_setting, mask_setting_value, parse_setting_name,
};
pub use settings::next_start::{MemberSettings, is_applied_by_restart};
pub use settings::preparation::{HostIdentity, HostPreparation, NewFile};
pub use settings::validation::SettingProblem;
pub use settings::values::{
    convert_setting_value, is_same_value, normalize_setting_value, parse_feature_gates, resolve_quota,
};
pub use settings::{EtcdSettings, StartSetting, defragment_flag, variable_for_flag};
pub use statefulset::prepare_with_hosts;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::member::StartConfiguration;
use etcdsh_base::wait::{WaitStatus, poll_until};
use etcdsh_client::profile::{HostsConfig, ProcessManager, Profile};

use crate::logs::last_messages::{find_exit_message, last_messages};
use data::dirs::MemberDirs;
use data::etcd_user::choose_data_owner;
use machine::HostMachine;
use settings::{DEFRAGMENT_THRESHOLD, PEER_URLS};
use statefulset::session::SetSession;

/// The number of log lines that an error shows.
const SHOWN_LOG_LINES: usize = 20;
/// The time for which a started process must keep running.
const STABLE_TIME: Duration = Duration::from_secs(1);

/// The state of a member's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostProcessState {
    /// It runs, or may start by itself at any time. It need not respond.
    Running,
    Stopped,
    /// The host could not tell.
    Unknown,
}

/// The owner of the data in a member's data directory.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataOwner {
    /// The data directory is empty: the member would start as a new one.
    None,
    /// A member. Its ID may already be removed from the cluster.
    Member { member: MemberId, cluster: ClusterId },
    /// The owner could not be read, for this reason.
    Unknown(String),
}

/// A member's process and data, as its host reports them.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct HostView {
    /// The member's name in the profile.
    pub name: String,
    pub process: HostProcessState,
    pub data: DataOwner,
    /// The name that etcd is configured with, if the data has no known owner.
    pub configured_name: Option<String>,
}

/// The work of a change on one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostWork {
    Stop,
    /// A start with the data that the member has.
    Start,
    Restart,
    /// A restart with one more setting.
    RestartWithSetting,
    /// The data is archived, and a new member starts.
    Replace,
    /// The data is replaced.
    Restore,
}

/// The result of setting whether a member starts at boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootChange {
    Made,
    NotNeeded,
    /// Something other than the driver decides that.
    NotManaged,
    /// The member is not meant to outlast a reboot.
    NotApplicable,
}

/// The host driver of one member, whichever the profile names.
#[derive(Debug, Clone)]
pub struct MemberDriver(Arc<dyn StopAndStart>);

impl Deref for MemberDriver {
    type Target = dyn HostDriver;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl MemberDriver {
    /// Finds the driver of a member by name. Returns none if the profile does not configure this member.
    ///
    /// # Errors
    /// The profile names a sandbox that does not exist.
    pub fn find_in_profile(profile: &Profile, dirs: &CallerDirs, member: &str) -> Result<Option<MemberDriver>> {
        let members = match &profile.hosts {
            None => return Ok(None),
            Some(HostsConfig::Sandbox { name }) => {
                let driver = drivers::sandbox::SandboxDriver::new(dirs, name, member, profile.limits)?;
                return Ok(Some(MemberDriver(Arc::new(driver))));
            }
            Some(HostsConfig::StatefulSet(set)) => {
                let driver = drivers::statefulset::PodDriver::new(dirs, set, member);
                return Ok(driver.map(|driver| MemberDriver(Arc::new(driver))));
            }
            Some(HostsConfig::Members(members)) => members,
        };
        let Some(host) = members.get(member).cloned() else { return Ok(None) };

        let mut machine = HostMachine::new(dirs, host.host.as_deref(), profile.limits);
        machine.sudo = host.sudo;
        machine.is_read_only = profile.read_only_hosts.is_some();
        let build_site = |runner: String| MemberSite {
            member: member.to_owned(),
            about: format!("{runner} on {}", machine.machine_name()),
            dirs: MemberDirs {
                machine: machine.clone(),
                data: host.data_dir,
                wal: host.wal_dir,
                inside: None,
                archives: None,
            },
            machine,
            log: host.log,
            peer_urls: host.peer_urls,
        };

        let driver: Arc<dyn StopAndStart> = match host.runs {
            ProcessManager::Unit { unit, env_file, drop_ins, join } => {
                let site = build_site(format!("the systemd unit {unit}"));
                Arc::new(drivers::systemd::SystemdDriver { site, unit, env_file, drop_ins, is_k3s: false, join })
            }
            ProcessManager::K3s { unit } => {
                let site = build_site(format!("the systemd unit {unit}"));
                Arc::new(drivers::systemd::SystemdDriver {
                    site,
                    unit,
                    env_file: None,
                    drop_ins: None,
                    is_k3s: true,
                    join: Some(JoinMethod::Settings),
                })
            }
            ProcessManager::Manifest { path: manifest, file_check } => {
                let site = build_site(format!("the static pod {manifest}"));
                Arc::new(drivers::static_pod::StaticPodDriver {
                    site,
                    manifest,
                    file_check,
                    dirs: Default::default(),
                    has_outlived_manifest: Default::default(),
                })
            }
            ProcessManager::Container { name } => {
                let site = build_site(format!("the container {name}"));
                Arc::new(drivers::docker::DockerDriver::new(site, name, host.endpoint))
            }
            ProcessManager::Commands(commands) => {
                let site = build_site(format!("the command {}", commands.start.program()));
                let client_ports = profile.endpoints.iter().map(|endpoint| endpoint.port()).collect();
                let member_names = members.keys().cloned().collect();
                Arc::new(drivers::command::CommandDriver { site, commands, client_ports, member_names })
            }
        };
        Ok(Some(MemberDriver(driver)))
    }

    /// Returns the drivers of all members in the profile, or in its sandbox.
    pub fn list_in_profile(profile: &Profile, dirs: &CallerDirs) -> Result<Vec<MemberDriver>> {
        let names: Vec<String> = match &profile.hosts {
            None => Vec::new(),
            Some(HostsConfig::Sandbox { name }) => drivers::sandbox::list_members(dirs, name)?,
            Some(HostsConfig::StatefulSet(set)) => set.list_replicas().map(|(name, _)| name.clone()).collect(),
            Some(HostsConfig::Members(members)) => members.keys().cloned().collect(),
        };
        names.iter().filter_map(|name| MemberDriver::find_in_profile(profile, dirs, name).transpose()).collect()
    }

    pub fn member_name(&self) -> &str {
        &self.site().member
    }

    /// Describes the driver in words, such as `the systemd unit etcd.service on 10.0.0.1`.
    pub fn describe_driver(&self) -> String {
        self.site().about.clone()
    }

    pub fn machine_name(&self) -> String {
        self.site().machine.machine_name()
    }

    /// Returns the member's data directory on its host. That of a container is empty until its data were read.
    pub fn data_dir(&self) -> String {
        self.known_dirs().data.clone()
    }

    /// Returns the member's WAL directory on its host, if it is outside the data directory.
    pub fn wal_dir(&self) -> Option<String> {
        self.known_dirs().wal.clone()
    }

    /// Reads the state of the member's process and the owner of its data.
    pub async fn inspect_member(&self, ctx: &CallerContext<'_>) -> Result<HostView> {
        let process = self.process_state(ctx).await?;
        let data = self.read_owner(ctx).await?;

        let has_owner = matches!(data, DataOwner::Member { .. });
        let mut configured_name = if has_owner { None } else { self.configured_name(ctx).await? };
        // In a crash loop, there is rarely a process whose name could be read.
        if !has_owner && self.stops_by_name() {
            configured_name.get_or_insert_with(|| self.member_name().to_owned());
        }

        Ok(HostView { name: self.member_name().to_owned(), process, data, configured_name })
    }

    /// Returns the `--name` that the member's process has, or will start with, if it is known.
    pub async fn configured_name(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        Ok(self.read_settings(ctx).await?.literal_value("name").map(str::to_owned))
    }

    /// Returns the peer URLs that the member's process has, or will start with, if they are known.
    pub async fn read_peer_urls(&self, ctx: &CallerContext<'_>) -> Option<Vec<String>> {
        let urls = self.read_urls(ctx, PEER_URLS).await?;

        // A drop-in that an earlier release has left must not hide a new address.
        if let Some(in_profile) = self.peer_urls()
            && in_profile != urls
            && let Ok(own) = self.read_own_settings(ctx).await
            && own.get(PEER_URLS) == Some(in_profile.join(",").as_str())
        {
            return Some(in_profile);
        }
        Some(urls)
    }

    pub async fn read_urls(&self, ctx: &CallerContext<'_>, flag: &str) -> Option<Vec<String>> {
        let settings = self.read_settings(ctx).await.ok()?;
        let urls = settings.literal_value(flag)?;
        Some(urls.split(',').map(str::to_owned).collect())
    }

    /// Returns the last lines of the member's log, up to the one that names why it exited.
    pub async fn last_log(&self, ctx: &CallerContext<'_>) -> Result<Vec<String>> {
        Ok(last_messages(&self.read_log(ctx).await?, SHOWN_LOG_LINES))
    }

    /// Checks that the member can be replaced on its host: etcd would use a new start configuration, and the old data
    /// can be renamed.
    pub async fn check_preflight(&self, ctx: &CallerContext<'_>, with: Option<&StartConfiguration>) -> Result<()> {
        self.check_start_config(ctx, with).await?;
        self.check_can_archive(ctx).await
    }

    /// Checks that the member's data can be replaced by a database of this size.
    pub async fn check_can_receive_data(&self, ctx: &CallerContext<'_>, size: u64) -> Result<()> {
        if self.manages_dirs() {
            return Ok(());
        }

        self.is_running(ctx).await?;
        self.check_can_archive(ctx).await?;
        if self.is_disk_skipped(ctx).await {
            return Ok(());
        }

        let is_created = find_owner_of_missing_dir(&**self, ctx).await?.is_some();
        self.resolve_dirs(ctx).await?.check_can_receive_data(ctx, size, is_created).await
    }

    /// Returns true if this call may not reach the member's disk. It can then change nothing there, and its plan is
    /// provisional.
    pub async fn is_disk_skipped(&self, ctx: &CallerContext<'_>) -> bool {
        let is_skipped = self.resolve_dirs(ctx).await.is_err_and(|error| error.code() == codes::DISK_NOT_READ);
        ctx.hosts.has_skipped_disk.fetch_or(is_skipped, Ordering::Relaxed);
        is_skipped
    }

    async fn check_can_archive(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.check_stays_stopped(ctx).await?;
        if self.manages_dirs() || self.is_disk_skipped(ctx).await {
            Ok(())
        } else {
            self.resolve_dirs(ctx).await?.check_movable(ctx).await
        }
    }

    /// Checks that the member's disks have space for this many more bytes of a database and of a WAL.
    pub async fn check_free_space(&self, ctx: &CallerContext<'_>, size: u64, wal_size: u64) -> Result<()> {
        match self.resolve_dirs(ctx).await?.check_free_space(ctx, size, wal_size).await {
            Err(error) if error.code() != codes::DISK_FULL && !self.has_linux_tools() => Ok(()),
            checked => checked,
        }
    }

    /// Checks that the member can be started with this flag of [`defragment_flag`].
    pub async fn check_defragmenting_start(&self, ctx: &CallerContext<'_>, flag: &str) -> Result<()> {
        match self.find_setting_problem(ctx, flag).await? {
            Some(why) => Err(self.site().setting_error(why, flag)),
            None => Ok(()),
        }
    }

    /// Checks that the member's data can be archived, and that it can be kept from starting.
    pub async fn precheck_retirement(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.check_can_archive(ctx).await?;
        self.precheck_work(ctx, HostWork::Replace).await?;
        self.precheck_start_at_boot(ctx, false).await
    }

    /// Tries the commands for some work, before anything is stopped.
    pub async fn precheck_work(&self, ctx: &CallerContext<'_>, work: HostWork) -> Result<()> {
        self.precheck_commands(ctx, work).await?;
        let archives_data = matches!(work, HostWork::Replace | HostWork::Restore);
        if !archives_data || self.manages_dirs() || self.is_disk_skipped(ctx).await {
            return Ok(());
        }

        let dirs = self.resolve_dirs(ctx).await?;
        dirs.precheck_archive(ctx).await?;
        if work == HostWork::Restore || self.choose_join_method(ctx).await? == JoinMethod::Wal {
            dirs.precheck_staging(ctx, choose_data_owner(&**self, ctx).await?.as_deref()).await?;
        }
        Ok(())
    }
}

/// Something that a killed run has left on the hosts.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct HostLeftover {
    pub message: String,
    pub remedy: String,
}

/// Lists what killed runs have left, whether or not its member is still in the cluster.
///
/// # Errors
/// The hosts cannot be queried.
pub async fn list_leftovers(ctx: &CallerContext<'_>, profile: &Profile) -> Result<Vec<HostLeftover>> {
    let Some(set) = profile.statefulset() else { return Ok(Vec::new()) };
    SetSession::of(ctx, set)?.list_leftovers().await
}

/// Deletes what the drivers have created for a call, and releases its locks.
pub async fn end_call(ctx: &CallerContext<'_>, has_succeeded: bool) {
    if let Some(session) = SetSession::find(ctx)
        && let Err(error) = session.end(has_succeeded && ctx.hosts.may_create()).await
    {
        ctx.warn(format!("the access pods were not deleted; `doctor` lists them: {error}"));
    }

    if let Some(locks) = HostLocks::find(ctx) {
        locks.release().await;
    }
}

/// The facts that every driver has of its member.
#[derive(Debug)]
pub struct MemberSite {
    member: String,
    /// The driver in words.
    about: String,
    machine: HostMachine,
    /// The directories as the profile has them.
    dirs: MemberDirs,
    /// The log file, if it is not where the driver expects it.
    log: Option<String>,
    peer_urls: Option<Vec<String>>,
}

/// The consequence of a process that runs when it should not.
const DATA_KEPT: &str = "so its data directory was not changed";
const START_IGNORED: &str = "so it would ignore its start settings";

impl MemberSite {
    /// Checks that etcd uses these directories, and that it has no `--force-new-cluster`.
    fn check_settings(&self, dirs: &MemberDirs, settings: &EtcdSettings) -> Result<()> {
        let member = self.member.clone();
        let by = self.about.clone();
        if settings.forces_new_cluster() {
            return Err(HostError::ForceNewCluster { member, by }.into());
        }

        let expected = [("data_dir", "data-dir", dirs.data.clone()), ("wal_dir", "wal-dir", dirs.wal_dir())];
        for (setting, flag, profile) in expected {
            if let Some(dir) = settings.find_dir(flag)
                && dir != profile
            {
                return Err(HostError::DirMismatch { member, by, setting, dir: dir.to_owned(), profile }.into());
            }
        }
        Ok(())
    }

    fn running_error(&self, consequence: &'static str) -> Error {
        HostError::ProcessRunning { member: self.member.clone(), by: self.about.clone(), consequence }.into()
    }

    /// Returns the error for an etcd that runs although its process manager says that it is stopped.
    fn stray_process_error(&self, pid: &str, manager: &str) -> Error {
        let by = format!("process {pid} on {}, not started by {manager}", self.machine.machine_name());
        HostError::ProcessRunning { member: self.member.clone(), by, consequence: DATA_KEPT }.into()
    }

    fn ignored_error(&self, why: String, help: &str) -> Error {
        let member = self.member.clone();
        let by = self.about.clone();
        HostError::StartConfigIgnored { member, by, why, help: help.to_owned() }.into()
    }

    fn setting_error(&self, why: String, flag: &str) -> Error {
        let help = format!(
            "set --{flag}={DEFRAGMENT_THRESHOLD} in the member's configuration manually, then run `rolling-restart`; or run `defrag` without `--restart`"
        );
        self.ignored_error(why, &help)
    }
}

/// Returns the owner for a data directory that was deleted as a whole, if etcd's own settings name that directory. A
/// missing parent may be a disk that is not mounted.
async fn find_owner_of_missing_dir(
    driver: &(impl ProcessControl + ?Sized),
    ctx: &CallerContext<'_>,
) -> Result<Option<String>> {
    let MemberDirs { machine, data, .. } = driver.resolve_dirs(ctx).await?;
    let (parent, _) = machine::split_path(data);
    if machine.find_existing(ctx, data).await? != parent {
        return Ok(None);
    }
    if driver.read_settings(ctx).await?.find_dir("data-dir") != Some(data) {
        return Ok(None);
    }
    choose_data_owner(driver, ctx).await
}

/// The progress of a start.
enum StartProgress {
    /// There is no process yet, for this reason.
    Waiting(String),
    /// The process with this ID runs.
    Running(String),
    Exited,
}

enum StartOutcome {
    Stable,
    Exited,
}

/// Waits until the same process has kept running for a second. If it exits, the error has the end of its log.
async fn wait_until_stable(
    driver: &dyn HostDriver,
    ctx: &CallerContext<'_>,
    timeout: Duration,
    mut read_progress: impl AsyncFnMut() -> Result<StartProgress>,
) -> Result<()> {
    let about = &driver.site().about;
    let mut first_seen: Option<(String, Instant)> = None;
    let check_stable = async || {
        let pid = match read_progress().await? {
            StartProgress::Running(pid) => pid,
            StartProgress::Waiting(status) if first_seen.is_none() => return Ok(WaitStatus::NotYet(status)),
            StartProgress::Waiting(_) | StartProgress::Exited => return Ok(WaitStatus::Ready(StartOutcome::Exited)),
        };

        let (first_pid, since) = first_seen.get_or_insert_with(|| (pid.clone(), Instant::now()));
        if *first_pid != pid {
            return Ok(WaitStatus::Ready(StartOutcome::Exited));
        }
        if since.elapsed() < STABLE_TIME {
            return Ok(WaitStatus::NotYet("the process is running".to_owned()));
        }
        Ok(WaitStatus::Ready(StartOutcome::Stable))
    };

    let what = format!("{about} has started and keeps running");
    let start = Instant::now();
    let timed_out = match poll_until(ctx, &what, timeout.max(STABLE_TIME), check_stable).await {
        Ok(StartOutcome::Stable) => return Ok(()),
        Ok(StartOutcome::Exited) => None,
        Err(error) if error.code() == codes::WAIT_TIMEOUT && first_seen.is_none() => Some(error),
        Err(error) => return Err(error),
    };
    Err(explain_failed_start(driver, ctx, start, timed_out).await)
}

/// Builds the error of a start from the log and the supervisor. `timed_out` is set if no process was ever seen, and is
/// the result unless they show an exit.
async fn explain_failed_start(
    driver: &dyn HostDriver,
    ctx: &CallerContext<'_>,
    start: Instant,
    timed_out: Option<Error>,
) -> Error {
    let log = driver.read_log(ctx).await.unwrap_or_default();
    let obstacle = process::find_exit_cause(&log).and_then(|(cause, _)| cause.find_obstacle());
    let supervisor = driver.read_supervisor(ctx).await.unwrap_or_default();

    // The process of a pod can exit before it is ever seen.
    let exit_times = supervisor.last_exit.as_ref().and_then(|exit| exit.times);
    let has_exited = obstacle.is_some() || exit_times.is_some_and(|times| times.elapsed < start.elapsed());
    if !has_exited && let Some(error) = timed_out {
        return error;
    }

    let mut lines = last_messages(&log, if obstacle.is_some() { 1 } else { SHOWN_LOG_LINES });
    lines.retain(|line| !line.contains("recognized and used environment variable"));

    // The supervisor may have started another process already, whose log does not have the cause yet.
    if find_exit_message(&log).is_none()
        && let Some(exit) = supervisor.last_exit
        && exit.has_known_cause
    {
        lines = Vec::from_iter(exit.last_line);
    }

    let reason = match obstacle {
        Some(obstacle) => Some(format!("{}: {}", obstacle.cause, obstacle.remedy)),
        None => inspect::find_exit_reason(&lines).map(|(_, reason)| reason).or(supervisor.problem),
    };

    let MemberSite { member, about, .. } = driver.site();
    let error = Error::from(HostError::ExitedAfterStart { member: member.clone(), by: about.clone(), lines });
    match reason {
        Some(reason) => error.with_help(&reason),
        None => error,
    }
}
