//! The host driver for a Docker container. All that it knows besides the name comes from Docker, so a container may be
//! recreated between calls. It never creates, edits or removes one.
//!
//! Compose and a restart of the daemon start stopped containers. So a member without data has the guard file, and a new
//! member gets a join WAL.

use std::sync::OnceLock;
use std::time::Duration;

use async_trait::async_trait;
use etcdsh_base::caller::CallerContext;
use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::wait::{WaitStatus, poll_until};

use crate::data::dirs::{ArchivedData, MemberDirs, StagedData, create_missing_dir};
use crate::docker::obstacles::ContainerObstacle;
use crate::docker::readings::STATE_AGE;
use crate::docker::{Container, inspect_container};
use crate::driver::StopAndStart;
use crate::error::with_state_left;
use crate::machine::{EtcdProcess, READ_LOG_LINES};
use crate::process::supervisor::SupervisorReport;
use crate::releases::{SettingOrigin, parse_image_version};
use crate::settings::files::{FixedSettings, SettingSources};
use crate::settings::{EtcdSettings, PEER_URLS};
use crate::tls_files::TlsSource;
use crate::{
    DataOwner, DiskAccess, EtcdProgram, EtcdRunner, HostError, HostProcessState, HostWork, JoinMethod, KeptSettings,
    MemberLocation, MemberSite, ProcessControl, SafetyGuards, StartConfiguration, StartObstacle, StartProgress,
    StartSetting, wait_until_stable,
};

const FIXED_SETTINGS: &str = "a container gets its settings when it is created";

#[derive(Debug)]
pub(crate) struct DockerDriver {
    site: MemberSite,
    container: String,
    /// The member's `endpoint` in the profile.
    endpoint: Option<Endpoint>,
    /// The container as it was first read, with its settings. Its state is read anew.
    definition: OnceLock<(Container, EtcdSettings)>,
    dirs: OnceLock<MemberDirs>,
}

#[async_trait(?Send)]
impl MemberLocation for DockerDriver {
    fn site(&self) -> &MemberSite {
        &self.site
    }

    fn peer_urls(&self) -> Option<Vec<String>> {
        self.site.peer_urls.clone().or_else(|| {
            let (_, settings) = self.definition.get()?;
            Some(settings.literal_value(PEER_URLS)?.split(',').map(str::to_owned).collect())
        })
    }

    fn known_dirs(&self) -> &MemberDirs {
        self.dirs.get().unwrap_or(&self.site.dirs)
    }

    async fn resolve_dirs(&self, ctx: &CallerContext<'_>) -> Result<&MemberDirs> {
        if let Some(dirs) = self.dirs.get() {
            return Ok(dirs);
        }

        let dirs = Box::pin(self.locate_dirs(ctx)).await?;
        Ok(self.dirs.get_or_init(|| dirs))
    }
}

#[async_trait(?Send)]
impl StopAndStart for DockerDriver {
    async fn stop(&self, ctx: &CallerContext<'_>, timeout: Duration) -> Result<()> {
        if !self.is_running(ctx).await? {
            return Ok(());
        }

        self.check_can_change(ctx).await?;
        self.run_docker("stop", timeout).await?;

        let about = &self.site.about;
        let check_stopped = async || {
            let is_running = self.is_running(ctx).await?;
            Ok(if is_running { WaitStatus::NotYet("Docker still runs it".to_owned()) } else { WaitStatus::Ready(()) })
        };
        let stopped = poll_until(ctx, &format!("{about} has stopped"), timeout, check_stopped).await;
        stopped.map_err(with_state_left(|| format!("Docker is stopping {about}")))
    }

    async fn start(&self, ctx: &CallerContext<'_>, with: Option<&StartConfiguration>, timeout: Duration) -> Result<()> {
        if with.is_some() {
            return Err(self.site.ignored_error(FIXED_SETTINGS.to_owned(), "run `cluster recover`"));
        }
        if self.is_running(ctx).await? {
            return Ok(());
        }

        self.check_can_change(ctx).await?;
        if !matches!(self.read_owner(ctx).await?, DataOwner::Member { .. }) {
            return Err(HostError::StartWithoutWal { member: self.site.member.clone() }.into());
        }
        self.run_docker("start", timeout).await?;
        self.wait_for_start(ctx, timeout).await
    }

    async fn restart_defragmented(&self, ctx: &CallerContext<'_>, flag: &str, timeout: Duration) -> Result<()> {
        match self.find_setting_problem(ctx, flag).await? {
            Some(why) => Err(self.site.setting_error(why, flag)),
            None => self.restart(ctx, timeout).await,
        }
    }
}

#[async_trait(?Send)]
impl ProcessControl for DockerDriver {
    fn join_method(&self) -> JoinMethod {
        JoinMethod::Wal
    }

    fn stops_by_name(&self) -> bool {
        true
    }

    async fn adds_root_at_start(&self, ctx: &CallerContext<'_>) -> Result<bool> {
        Ok(self.read_container(ctx).await?.adds_root_at_start())
    }

    async fn process_state(&self, ctx: &CallerContext<'_>) -> Result<HostProcessState> {
        let is_running = self.read_container(ctx).await?.is_running();
        Ok(if is_running { HostProcessState::Running } else { HostProcessState::Stopped })
    }

    async fn is_running(&self, ctx: &CallerContext<'_>) -> Result<bool> {
        Ok(self.read_container_within(ctx, Duration::ZERO).await?.is_running())
    }

    /// Another container may use the same volume.
    async fn check_stopped(&self, ctx: &CallerContext<'_>) -> Result<()> {
        if self.is_running(ctx).await? {
            return Err(self.site.running_error(crate::DATA_KEPT));
        }

        match self.resolve_dirs(ctx).await?.find_process(ctx).await? {
            Some(process) => Err(self.site.stray_process_error(&process.pid, &self.site.about)),
            None => Ok(()),
        }
    }

    async fn find_process(&self, ctx: &CallerContext<'_>) -> Result<Option<EtcdProcess>> {
        let machine = &self.site.machine;
        let container = self.read_container(ctx).await?;
        let Some(pid) = container.pid() else { return Ok(None) };

        let age = container.read_uptime(ctx, machine).await?;
        let (_, settings) = self.read_definition(ctx).await?;
        let mut process = EtcdProcess { pid: pid.to_string(), age, settings: settings.clone() };

        // The ID would be that of some other process here.
        if self.dirs.get().is_none() && !container.has_local_daemon(ctx, machine).await? {
            process.pid = format!("{pid} of {}", self.container);
        } else if !container.starts_etcd_directly() {
            return self.find_child(ctx, &container, process).await;
        }
        Ok(Some(process))
    }

    /// The name and the directories have the values that etcd uses, also where those are its defaults.
    async fn read_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        let (_, settings) = self.read_definition(ctx).await?;
        let mut settings = settings.clone();
        settings.all.retain(|setting| !["data-dir", "wal-dir"].contains(&setting.name.as_str()));

        let dirs = self.find_reachable_dirs(ctx).await?.ok();
        let has_default_name = settings.get("name").is_none() && !settings.has_wrapper;
        let known = [
            ("name", has_default_name.then(|| "default".to_owned())),
            ("data-dir", dirs.map(|dirs| dirs.data.clone())),
            ("wal-dir", dirs.and_then(|dirs| dirs.wal.clone())),
        ];

        let origin = if settings.config_file.is_some() { SettingOrigin::File } else { SettingOrigin::Flag };
        for (name, value) in known {
            settings.all.extend(value.map(|value| StartSetting { name: name.to_owned(), value, origin }));
        }
        Ok(settings)
    }

    /// They are written as in the container's definition. A mounted config file has its path on the host.
    async fn predict_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        let (container, settings) = self.read_definition(ctx).await?;
        let on_host = settings.config_file.as_ref().and_then(|file| container.file_view().map_path(file));
        Ok(EtcdSettings { config_file: on_host.or(settings.config_file.clone()), ..settings.clone() })
    }

    async fn list_setting_sources(&self, ctx: &CallerContext<'_>) -> Result<SettingSources> {
        let (container, settings) = self.read_definition(ctx).await?;
        let is_service = container.is_of_compose();
        let sources = SettingSources::fixed(if is_service { FixedSettings::Compose } else { FixedSettings::Container });
        Ok(SettingSources { storage: container.find_storage(settings), ..sources })
    }

    async fn find_tls_source(&self, ctx: &CallerContext<'_>) -> Result<TlsSource> {
        let (container, settings) = self.read_definition(ctx).await?;
        let in_file =
            settings.config_file.as_ref().and_then(|_| EtcdSettings::parse_config_file(&settings.config_text));
        Ok(TlsSource::Files { settings: in_file.unwrap_or(settings.clone()), mounts: container.file_view().mounts })
    }

    async fn find_configured_user(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        let (container, _) = self.read_definition(ctx).await?;
        if container.maps_users(ctx, &self.site.machine).await? {
            return Ok(None);
        }
        Ok(container.user().map(str::to_owned))
    }

    async fn read_log(&self, ctx: &CallerContext<'_>) -> Result<Vec<String>> {
        let log = self.read_log_history(ctx, READ_LOG_LINES.parse().unwrap_or_default()).await?;
        Ok(log.lines().map(str::to_owned).collect())
    }

    async fn read_log_history(&self, ctx: &CallerContext<'_>, count: usize) -> Result<String> {
        if let Some(file) = &self.site.log {
            return self.site.read_file_end(ctx, file, count).await;
        }
        self.read_container(ctx).await?.read_log(ctx, &self.site.machine, &["--tail", &count.to_string()]).await
    }

    async fn read_supervisor(&self, ctx: &CallerContext<'_>) -> Result<SupervisorReport> {
        let mut report = self.read_container(ctx).await?.read_supervisor(ctx, &self.site.machine).await?;
        if let Ok((container, settings)) = self.read_definition(ctx).await {
            report.storage = container.find_storage(settings);
            report.config_file = settings.config_file.as_ref().and_then(|file| container.file_view().map_path(file));
        }
        Ok(report)
    }

    async fn list_driver_obstacles(&self, ctx: &CallerContext<'_>) -> Result<Vec<StartObstacle>> {
        let (container, _) = self.read_definition(ctx).await?;
        let found = container.find_lifecycle_obstacle(ctx, &self.site.machine).await?;
        Ok(found.into_iter().map(ContainerObstacle::into_start_obstacle).collect())
    }

    async fn uses_host_network(&self, ctx: &CallerContext<'_>) -> bool {
        self.read_definition(ctx).await.is_ok_and(|(container, _)| container.uses_host_network())
    }
}

#[async_trait(?Send)]
impl DiskAccess for DockerDriver {
    async fn read_owner(&self, ctx: &CallerContext<'_>) -> Result<DataOwner> {
        match self.find_reachable_dirs(ctx).await? {
            Ok(dirs) => dirs.read_owner(ctx).await,
            Err(obstacle) => Ok(DataOwner::Unknown(obstacle.to_string())),
        }
    }

    async fn archive_data(&self, ctx: &CallerContext<'_>, new: Option<&StagedData>) -> Result<Option<ArchivedData>> {
        self.check_stopped(ctx).await?;
        create_missing_dir(self, ctx).await?;
        self.resolve_dirs(ctx).await?.archive_or_guard(ctx, new).await
    }
}

#[async_trait(?Send)]
impl EtcdRunner for DockerDriver {
    async fn etcd_version(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        let (container, _) = self.read_definition(ctx).await?;
        Ok(parse_image_version(container.image()))
    }

    async fn find_own_program(&self, ctx: &CallerContext<'_>) -> Result<Option<EtcdProgram>> {
        let container = self.read_container(ctx).await?;
        Ok(Some(EtcdProgram::in_container(container, self.resolve_dirs(ctx).await?)))
    }
}

#[async_trait(?Send)]
impl SafetyGuards for DockerDriver {
    /// A container that cannot be read does not keep the others from being recovered.
    async fn check_recoverable(&self, ctx: &CallerContext<'_>) -> Result<()> {
        match self.check_can_change(ctx).await {
            Err(error) if !is_limit(&error) => ctx.check_cancelled(),
            checked => checked,
        }
    }

    /// Docker starts a container as it was created, whatever its Compose file says now.
    async fn check_unit_loaded(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }

    /// Only a start script can make the process use other directories than the container's settings show.
    async fn check_profile_dirs(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.check_can_change(ctx).await?;
        let dirs = self.resolve_dirs(ctx).await?;

        let (container, settings) = self.read_definition(ctx).await?;
        let running = self.find_process(ctx).await?.map(|process| process.settings);
        let mut settings = running.unwrap_or(settings.clone());
        for setting in &mut settings.all {
            if ["data-dir", "wal-dir"].contains(&setting.name.as_str()) && setting.value.starts_with('/') {
                setting.value = container.locate_dir(ctx, &self.site.machine, &setting.value).await?;
            }
        }
        self.site.check_settings(dirs, &settings)
    }

    /// A join WAL needs no settings.
    async fn check_start_config(&self, ctx: &CallerContext<'_>, _: Option<&StartConfiguration>) -> Result<()> {
        self.check_profile_dirs(ctx).await
    }

    /// No restart policy applies after `docker stop`.
    async fn check_stays_stopped(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.check_can_change(ctx).await
    }

    async fn find_setting_problem(&self, ctx: &CallerContext<'_>, flag: &str) -> Result<Option<String>> {
        let (_, settings) = self.read_definition(ctx).await?;
        Ok((!settings.is_on(flag)).then(|| FIXED_SETTINGS.to_owned()))
    }

    /// A user who may read a container may also stop and start it. A start also reads its WAL.
    async fn precheck_commands(&self, ctx: &CallerContext<'_>, _: HostWork) -> Result<()> {
        self.check_can_change(ctx).await?;

        let dirs = self.resolve_dirs(ctx).await?;
        dirs.machine.list_dir(ctx, &dirs.wal_dir()).await??;
        dirs.find_process(ctx).await.map(drop)
    }

    async fn set_join_guard(&self, ctx: &CallerContext<'_>) -> Result<()> {
        create_missing_dir(self, ctx).await?;
        self.resolve_dirs(ctx).await?.guard_if_empty(ctx).await
    }

    /// Data have taken the place of the guard file, and a container gets no start settings.
    async fn remove_start_settings(&self, _: &CallerContext<'_>) -> Result<Option<KeptSettings>> {
        Ok(None)
    }

    /// One command swaps the old data for the new.
    async fn set_restore_guard(&self) -> Result<()> {
        Ok(())
    }

    async fn remove_restore_guard(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }
}

/// Returns true for an error about the way in which a container is set up.
fn is_limit(error: &Error) -> bool {
    [codes::HOST_UNSUPPORTED, codes::HOST_DATA_DIR].contains(&error.code())
}

impl DockerDriver {
    pub(crate) fn new(site: MemberSite, container: String, endpoint: Option<Endpoint>) -> Self {
        DockerDriver { site, container, endpoint, definition: OnceLock::new(), dirs: OnceLock::new() }
    }

    async fn read_container(&self, ctx: &CallerContext<'_>) -> Result<Container> {
        self.read_container_within(ctx, STATE_AGE).await
    }

    async fn read_container_within(&self, ctx: &CallerContext<'_>, age: Duration) -> Result<Container> {
        let machine = &self.site.machine;
        let Some(container) = inspect_container(ctx, machine, &self.container, age).await? else {
            let name = self.container.clone();
            return Err(ContainerObstacle::Missing { name, place: machine.machine_name() }.into());
        };

        if let Some(endpoint) = &self.endpoint {
            container.check_endpoint(endpoint, machine)?;
        }
        Ok(container)
    }

    async fn read_definition(&self, ctx: &CallerContext<'_>) -> Result<&(Container, EtcdSettings)> {
        if let Some(definition) = self.definition.get() {
            return Ok(definition);
        }

        let container = self.read_container(ctx).await?;
        let settings = Box::pin(container.read_settings(ctx, &self.site.machine)).await?;
        Ok(self.definition.get_or_init(|| (container, settings)))
    }

    async fn locate_dirs(&self, ctx: &CallerContext<'_>) -> Result<MemberDirs> {
        let machine = &self.site.machine;
        let name = self.container.clone();
        let (container, settings) = self.read_definition(ctx).await?;
        if !container.has_local_daemon(ctx, machine).await? {
            return Err(ContainerObstacle::RemoteDaemon { name, place: machine.machine_name() }.into());
        }

        // The profile names the directories only if a start script hides them.
        let inside = match container.find_data_dir(settings) {
            Err(_) if !self.site.dirs.data.is_empty() => return Ok(self.site.dirs.clone()),
            found => found?,
        };
        let data = container.locate_dir(ctx, machine, &inside).await?;

        let view = container.file_view();
        let is_in_data = |path: &str, part: &str| view.map_path(path) == view.map_path(&inside).map(|data| data + part);
        if !is_in_data(&format!("{inside}/member/snap"), "/member/snap") {
            let volume = "a mount inside its data directory".to_owned();
            return Err(ContainerObstacle::ForeignVolume { name, volume }.into());
        }

        let wal = settings.get("wal-dir").map_or_else(|| format!("{inside}/member/wal"), str::to_owned);
        let wal =
            if is_in_data(&wal, "/member/wal") { None } else { Some(container.locate_dir(ctx, machine, &wal).await?) };
        Ok(MemberDirs { data, wal, ..self.site.dirs.clone() })
    }

    /// The inner error is a limit of the container, which does not keep it from being checked.
    async fn find_reachable_dirs(&self, ctx: &CallerContext<'_>) -> Result<Result<&MemberDirs>> {
        match self.resolve_dirs(ctx).await {
            Err(error) if !is_limit(&error) => Err(error),
            found => Ok(found),
        }
    }

    /// Checks that the member's data can be reached, and outlast a stop and a start.
    async fn check_can_change(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.resolve_dirs(ctx).await?;
        let container = self.read_container(ctx).await?;
        Box::pin(container.find_lifecycle_obstacle(ctx, &self.site.machine)).await?.map_or(Ok(()), |it| Err(it.into()))
    }

    /// Finds the etcd that the first process of the container has started. Its settings are those that it really has,
    /// if they may be read.
    async fn find_child(
        &self,
        ctx: &CallerContext<'_>,
        container: &Container,
        first: EtcdProcess,
    ) -> Result<Option<EtcdProcess>> {
        let machine = &self.site.machine;
        let Some(pid) = container.read_etcd_pid(ctx, machine).await? else { return Ok(None) };

        let read = machine.read_processes(ctx, vec![(pid.clone(), first.age)]).await?;
        let process = read.into_iter().find(|process| !process.settings.hides_variables);
        Ok(Some(process.unwrap_or(EtcdProcess { pid, ..first })))
    }

    async fn run_docker(&self, verb: &str, timeout: Duration) -> Result<()> {
        self.site.machine.with_timeout(timeout).run_action(&["docker", verb, "--", &self.container]).await?;
        Ok(())
    }

    async fn wait_for_start(&self, ctx: &CallerContext<'_>, timeout: Duration) -> Result<()> {
        // `docker start` sets the count of restarts to zero.
        let read_progress = async || {
            let container = self.read_container_within(ctx, Duration::ZERO).await?;
            if container.pid().is_none() || container.restart_count() > Some(0) {
                return Ok(StartProgress::Exited);
            }

            Ok(match self.find_process(ctx).await? {
                Some(process) => StartProgress::Running(process.pid),
                None => StartProgress::Waiting("its start script has not started etcd yet".to_owned()),
            })
        };

        let started = wait_until_stable(self, ctx, timeout, read_progress).await;
        started.map_err(with_state_left(|| format!("Docker has started {}", self.site.about)))
    }
}
