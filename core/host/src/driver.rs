//! What a host driver provides, as one trait for each job.

use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::member::StartConfiguration;

use crate::data::dirs::{ArchivedData, MemberDirs, StagedData};
use crate::data::etcd_user::choose_data_owner;
use crate::machine::{CommandOutput, EtcdProcess, UserProgram};
use crate::process::supervisor::SupervisorReport;
use crate::settings::EtcdSettings;
use crate::settings::files::SettingSources;
use crate::settings::start_files::StartFile;
use crate::tls_files::TlsSource;
use crate::{
    BootChange, DATA_KEPT, DataOwner, EtcdProgram, HostProcessState, HostWork, JoinMethod, KeptSettings, MemberSite,
    StartObstacle, find_owner_of_missing_dir,
};

/// The way in which one member is run.
pub trait HostDriver: ProcessControl + DiskAccess + EtcdRunner + SafetyGuards {}

impl<T: ProcessControl + DiskAccess + EtcdRunner + SafetyGuards> HostDriver for T {}

/// Where a member and its directories are.
#[async_trait(?Send)]
pub trait MemberLocation: Debug + Send + Sync {
    fn site(&self) -> &MemberSite;

    /// Returns whether the host has this member. Only a sandbox can get a new one.
    fn is_known(&self) -> bool {
        true
    }

    /// Returns whether the host is known to have `/proc`, and the options of `stat` on Linux.
    fn has_linux_tools(&self) -> bool {
        true
    }

    /// Returns the directories on the host in which Kubernetes may keep certificates for this cluster.
    fn kubernetes_dirs(&self) -> &'static [&'static str] {
        &["/etc/kubernetes/pki", "/etc/kubernetes/ssl", "/var/lib/kubernetes"]
    }

    /// Returns the member's peer URLs, if they are configured. They are needed once it is no longer in the member list.
    fn peer_urls(&self) -> Option<Vec<String>> {
        self.site().peer_urls.clone()
    }

    /// Returns the member's directories as far as they are known without asking the host.
    fn known_dirs(&self) -> &MemberDirs {
        &self.site().dirs
    }

    /// Returns the member's directories as paths on its host. Fails with `disk_not_read` if this call may not reach
    /// them.
    async fn resolve_dirs(&self, _: &CallerContext<'_>) -> Result<&MemberDirs> {
        Ok(self.known_dirs())
    }
}

/// Observes a member's process. The defaults work on any Linux host: they find the process by its data directory.
#[async_trait(?Send)]
pub trait ProcessControl: MemberLocation {
    async fn process_state(&self, ctx: &CallerContext<'_>) -> Result<HostProcessState>;

    /// Waits until a start script will not stop etcd again. That may take a quorum, and the member's promotion.
    async fn wait_for_final_start(&self, _: &CallerContext<'_>, _timeout: Duration) -> Result<()> {
        Ok(())
    }

    /// Returns whether a start script adds the user root while authentication is disabled, and fails if it exists.
    async fn adds_root_at_start(&self, _: &CallerContext<'_>) -> Result<bool> {
        Ok(false)
    }

    /// Returns whether `start` can pass a start configuration. If not, a new member gets a join WAL through
    /// [`DiskAccess`].
    fn join_method(&self) -> JoinMethod;

    /// Returns the method that a change uses, which may also depend on the member's settings.
    async fn choose_join_method(&self, _: &CallerContext<'_>) -> Result<JoinMethod> {
        Ok(self.join_method())
    }

    /// Returns whether `stop` finds the member by its name, so that it can stop no other one.
    fn stops_by_name(&self) -> bool {
        false
    }

    /// Keeps the process manager from killing a new member while it receives a database of this size. The member is
    /// still stopped.
    async fn allow_time_to_join(&self, _: &CallerContext<'_>, _db_size: Option<u64>) -> Result<()> {
        Ok(())
    }

    async fn find_process(&self, ctx: &CallerContext<'_>) -> Result<Option<EtcdProcess>> {
        self.resolve_dirs(ctx).await?.find_process(ctx).await
    }

    /// Returns the process ID of the member, or none if it does not run.
    async fn process_id(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        Ok(self.find_process(ctx).await?.map(|process| process.pid))
    }

    /// Returns whether the process runs or may start. A process that the driver cannot stop is an error.
    async fn is_running(&self, ctx: &CallerContext<'_>) -> Result<bool> {
        Ok(self.process_state(ctx).await? != HostProcessState::Stopped)
    }

    /// Checks that the process is stopped, before its data is touched.
    async fn check_stopped(&self, ctx: &CallerContext<'_>) -> Result<()> {
        if self.is_running(ctx).await? { Err(self.site().running_error(DATA_KEPT)) } else { Ok(()) }
    }

    /// Returns the settings that etcd would start with, as far as they are known. Directories are paths on the host.
    async fn read_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        Ok(self.find_process(ctx).await?.map(|process| process.settings).unwrap_or_default())
    }

    /// Returns those settings without the files with which etcdsh overrides them.
    async fn read_own_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        self.read_settings(ctx).await
    }

    /// Returns the settings of the next start for people and for the validation. Unlike the guards of a start, these
    /// can use what is only probable.
    async fn predict_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        self.read_settings(ctx).await
    }

    /// Reads the files in which those settings can be edited.
    async fn list_setting_sources(&self, ctx: &CallerContext<'_>) -> Result<SettingSources>;

    /// Returns where the member's certificates come from.
    async fn find_tls_source(&self, ctx: &CallerContext<'_>) -> Result<TlsSource> {
        Ok(TlsSource::Files { settings: self.read_settings(ctx).await?, mounts: Vec::new() })
    }

    /// Returns the user that the member's definition gives etcd, in the syntax of `chown`. It is one source of
    /// `find_etcd_user`.
    async fn find_configured_user(&self, _: &CallerContext<'_>) -> Result<Option<String>> {
        Ok(None)
    }

    /// Returns the groups that the definition adds to those of that user, with commas between them.
    async fn list_further_groups(&self, _: &CallerContext<'_>) -> Result<String> {
        Ok(String::new())
    }

    /// Returns the end of the log of the member's last process.
    async fn read_log(&self, ctx: &CallerContext<'_>) -> Result<Vec<String>> {
        let Some(file) = &self.site().log else { return Ok(Vec::new()) };
        self.site().machine.read_last_lines(ctx, file).await
    }

    /// Returns at least the last `count` lines that the log has, also of earlier processes, in a format of `LogLine`.
    async fn read_log_history(&self, ctx: &CallerContext<'_>, count: usize) -> Result<String>;

    /// Runs a program of the user where the member runs. Any exit code is a result.
    async fn run_program(&self, ctx: &CallerContext<'_>, program: UserProgram<'_>) -> Result<CommandOutput> {
        program.run_on_host(ctx, &self.site().machine).await
    }

    /// Reads what the member's supervisor reports. What the driver cannot tell stays unknown.
    async fn read_supervisor(&self, ctx: &CallerContext<'_>) -> Result<SupervisorReport>;

    /// Lists the obstacles that only this kind of supervisor has, including those for which the driver refuses a start.
    async fn list_driver_obstacles(&self, _: &CallerContext<'_>) -> Result<Vec<StartObstacle>> {
        Ok(Vec::new())
    }

    /// Returns whether etcd has the addresses and the ports of its host.
    async fn uses_host_network(&self, _: &CallerContext<'_>) -> bool {
        true
    }

    /// Sets whether the member starts when its host boots.
    async fn set_start_at_boot(&self, _: &CallerContext<'_>, _starts: bool) -> Result<BootChange> {
        Ok(BootChange::NotManaged)
    }

    /// Returns whether that would change anything.
    async fn would_set_start_at_boot(&self, _: &CallerContext<'_>, _starts: bool) -> Result<bool> {
        Ok(false)
    }

    /// Checks the permission for that.
    async fn precheck_start_at_boot(&self, _: &CallerContext<'_>, _starts: bool) -> Result<()> {
        Ok(())
    }

    /// Checks the settings that a new member needs beyond its start settings, as far as they can be read.
    async fn check_lasting_settings(&self, _: &CallerContext<'_>, _has_remote_peers: bool) -> Result<()> {
        Ok(())
    }

    /// Returns the path of the member's manifest if it is parked. A kubelet without an API server keeps the pod running
    /// for now.
    async fn find_parked_manifest(&self, _: &CallerContext<'_>) -> Result<Option<String>> {
        Ok(None)
    }
}

/// Stops and starts a member's process. Other crates reach it only through a [`ProcessSwitch`](crate::ProcessSwitch).
#[async_trait(?Send)]
pub trait StopAndStart: HostDriver {
    /// Stops the process and waits until it has ended. Does nothing if it does not run.
    async fn stop(&self, ctx: &CallerContext<'_>, timeout: Duration) -> Result<()>;

    /// Starts the process, and returns when it runs; it may not be ready yet. A process that is already running is an
    /// error only with a start configuration, which it would ignore.
    async fn start(&self, ctx: &CallerContext<'_>, with: Option<&StartConfiguration>, timeout: Duration) -> Result<()>;

    /// Restarts the process with the same settings, or starts it if it does not run.
    async fn restart(&self, ctx: &CallerContext<'_>, timeout: Duration) -> Result<()> {
        self.stop(ctx, timeout).await?;
        self.start(ctx, None, timeout).await
    }

    /// Restarts the process with this flag of `defragment_flag`.
    async fn restart_defragmented(&self, ctx: &CallerContext<'_>, flag: &str, timeout: Duration) -> Result<()>;

    /// Returns whether an edit of the settings would restart the process, so that it has to be stopped first.
    fn restarts_on_edit(&self) -> bool {
        false
    }

    /// Returns where a file with settings is now, and the path beside which its copies belong.
    async fn locate_setting_file(&self, _: &CallerContext<'_>, path: &str) -> Result<(String, String)> {
        Ok((path.to_owned(), path.to_owned()))
    }
}

/// Reads and replaces a member's data.
#[async_trait(?Send)]
pub trait DiskAccess: ProcessControl {
    /// Returns whether the driver creates the member's directories, and cleans up their archives. Their layout and
    /// permissions then need no check.
    fn manages_dirs(&self) -> bool {
        false
    }

    async fn read_owner(&self, ctx: &CallerContext<'_>) -> Result<DataOwner> {
        self.resolve_dirs(ctx).await?.read_owner(ctx).await
    }

    /// Copies a data directory from this host next to the member's own, which may be in use meanwhile. No partial copy
    /// is left. The copy may share its files with the source, which must only be deleted afterwards.
    async fn stage_data(&self, ctx: &CallerContext<'_>, source: &Path) -> Result<StagedData> {
        let dirs = self.resolve_dirs(ctx).await?;
        if let Some(owner) = find_owner_of_missing_dir(self, ctx).await? {
            dirs.create_data_dir(&owner).await?;
        }
        let owner = choose_data_owner(self, ctx).await?;
        dirs.stage_data(ctx, owner.as_deref(), source).await
    }

    /// Archives the data directory and WAL directory under new names, and returns these, or none if there was no data.
    /// New data gets the old names in the same command, so that the member is never left without data.
    async fn archive_data(&self, ctx: &CallerContext<'_>, new: Option<&StagedData>) -> Result<Option<ArchivedData>> {
        self.check_stopped(ctx).await?;
        self.resolve_dirs(ctx).await?.archive_data(ctx, new).await
    }
}

/// Finds an etcd that can run on a copy of a member's data.
#[async_trait(?Send)]
pub trait EtcdRunner: ProcessControl {
    /// Returns the member's etcd version, if the host can tell without starting the member.
    async fn etcd_version(&self, _: &CallerContext<'_>) -> Result<Option<String>> {
        Ok(None)
    }

    /// Lists the files on the host that the next start is known to need.
    async fn list_start_files(&self, _: &CallerContext<'_>) -> Result<Vec<StartFile>> {
        Ok(Vec::new())
    }

    /// Returns the member's etcd if it is no file on its host.
    async fn find_own_program(&self, _: &CallerContext<'_>) -> Result<Option<EtcdProgram>> {
        Ok(None)
    }

    /// Lists the paths on the host that may be the member's etcd binary.
    async fn list_programs(&self, ctx: &CallerContext<'_>) -> Result<Vec<String>> {
        self.list_running_programs(ctx).await
    }

    /// Lists the binary of the member's process, if it has one.
    async fn list_running_programs(&self, ctx: &CallerContext<'_>) -> Result<Vec<String>> {
        let Some(pid) = self.process_id(ctx).await? else { return Ok(Vec::new()) };
        let done = self.site().machine.run_query(ctx, &["readlink", "-e", "--", &format!("/proc/{pid}/exe")]).await?;
        Ok(done.stdout_text().lines().map(str::to_owned).collect())
    }
}

/// The checks before anything is stopped, and what keeps an etcd without data from bootstrapping a new cluster. None
/// has a default: a driver that does not need one says why.
#[async_trait(?Send)]
pub trait SafetyGuards: MemberLocation {
    /// Checks that the platform lets etcdsh recover this member. It is called before a plan is made.
    async fn check_recoverable(&self, ctx: &CallerContext<'_>) -> Result<()>;

    /// Checks that the process manager has loaded the member's files as they are now.
    async fn check_unit_loaded(&self, ctx: &CallerContext<'_>) -> Result<()>;

    /// Checks that the profile has the same data directory and WAL directory as the process. The process and its data
    /// are found by them.
    async fn check_profile_dirs(&self, ctx: &CallerContext<'_>) -> Result<()>;

    /// Checks that etcd would use a start configuration, which need not be known yet.
    async fn check_start_config(&self, ctx: &CallerContext<'_>, with: Option<&StartConfiguration>) -> Result<()>;

    /// Checks that nothing would start the process again after a stop.
    async fn check_stays_stopped(&self, ctx: &CallerContext<'_>) -> Result<()>;

    /// Returns why one more flag would not reach etcd; none if it does, or if etcd has it already.
    async fn find_setting_problem(&self, ctx: &CallerContext<'_>, flag: &str) -> Result<Option<String>>;

    /// Tries the commands that the driver needs for some work, with the same user, prefix and options. Commands on
    /// files run in a scratch directory.
    async fn precheck_commands(&self, ctx: &CallerContext<'_>, work: HostWork) -> Result<()>;

    /// Makes sure that a start without data can only join a cluster.
    async fn set_join_guard(&self, ctx: &CallerContext<'_>) -> Result<()>;

    /// Takes back that guard and the settings of earlier starts, without a restart. The member must have a WAL. Returns
    /// what this call has made permanent instead.
    async fn remove_start_settings(&self, ctx: &CallerContext<'_>) -> Result<Option<KeptSettings>>;

    /// Makes sure that the member does not start between its old data and the restored data.
    async fn set_restore_guard(&self) -> Result<()>;

    /// Removes that guard, once the restored data is in place.
    async fn remove_restore_guard(&self, ctx: &CallerContext<'_>) -> Result<()>;
}
