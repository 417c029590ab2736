//! The host driver for members that run as static pods. A kubelet runs the manifests in its manifests directory, so a
//! member is stopped by moving its manifest out, and started by moving it back. After a crash, the manifest's location
//! is the only state.
//!
//! A kubelet that has reached no API server since its start stops no pod, and starts no changed manifest. Then the
//! driver ends etcd itself, and restarts the kubelet.

mod copies;
mod logs;
mod manifest_text;
mod pod_manifest;
mod start;
mod supervisor;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::event::OperationEvent;
use etcdsh_base::wait::{WaitStatus, WaitTimedOut, poll_until};

use crate::data::dirs::{ArchivedData, MemberDirs};
use crate::driver::StopAndStart;
use crate::error::with_state_left;
use crate::machine::{EtcdProcess, current_timestamp};
use crate::process::supervisor::SupervisorReport;
use crate::settings::files::text::{FileFormat, SettingsFile};
use crate::settings::files::{FixedSettings, SettingSources};
use crate::settings::manifest::Manifest;
use crate::settings::{CONFIG_FILE, DEFRAGMENT_THRESHOLD, EtcdSettings, join_only_variable, set_in_config_file};
use crate::tls_files::TlsSource;
use crate::{
    DiskAccess, EtcdRunner, HostError, HostProcessState, HostWork, JoinMethod, KeptSettings, MemberLocation,
    MemberSite, ProcessControl, START_IGNORED, SafetyGuards, StagedData, StartConfiguration, StartObstacle,
};
use manifest_text::{
    extend_startup_probe, find_manifest_problem, image_version, parse_settings, set_flag, set_start_flags,
};
pub(crate) use pod_manifest::EtcdMounts;

/// The time that a kubelet gets to stop or start a pod, after it must have noticed the manifest.
const KUBELET_DELAY: Duration = Duration::from_secs(3);
/// The time that etcd gets to end after SIGTERM, as from a kubelet.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// The command that restarts the kubelet. Its pods keep running.
const RESTART_KUBELET: [&str; 6] = ["systemctl", "--no-ask-password", "--no-block", "restart", "--", "kubelet.service"];
/// The directory next to the manifests directory for manifests of stopped members.
pub(crate) const PARKED: &str = "etcdsh-parked";
/// The directory where kubelets keep pod logs.
const POD_LOGS: &str = "/var/log/pods";
/// The largest database that a new member receives without a longer startup probe. In kubeadm's four minutes, it needs
/// 0.4 MB/s.
const SMALL_DATABASE: u64 = 100_000_000;

#[derive(Debug)]
pub(crate) struct StaticPodDriver {
    pub(crate) site: MemberSite,
    pub(crate) manifest: String,
    /// The longest time until the kubelet notices a moved manifest (`fileCheckFrequency`).
    pub(crate) file_check: Duration,
    /// The data directory and WAL directory on the host, once the manifest was read.
    pub(crate) dirs: OnceLock<MemberDirs>,
    /// True if the kubelet has not stopped the pod at the last stop.
    pub(crate) has_outlived_manifest: AtomicBool,
}

/// Where the member's manifest is. At least one of the places has it.
struct ManifestPlaces {
    /// The manifest is in the kubelet's directory.
    placed: bool,
    /// A manifest is in the directory for stopped members.
    parked: bool,
}

struct PodState {
    /// See [`ManifestPlaces`].
    placed: bool,
    parked: bool,
    process: Option<EtcdProcess>,
}

impl PodState {
    /// Returns the state of the process. It is running as long as the kubelet has the manifest and may start the pod.
    fn process_state(&self) -> HostProcessState {
        if self.placed || self.process.is_some() { HostProcessState::Running } else { HostProcessState::Stopped }
    }
}

#[async_trait(?Send)]
impl MemberLocation for StaticPodDriver {
    fn site(&self) -> &MemberSite {
        &self.site
    }

    fn known_dirs(&self) -> &MemberDirs {
        self.dirs.get().unwrap_or(&self.site.dirs)
    }

    /// The profile may have the host path or the container path of each directory.
    async fn resolve_dirs(&self, ctx: &CallerContext<'_>) -> Result<&MemberDirs> {
        if let Some(dirs) = self.dirs.get() {
            return Ok(dirs);
        }

        let (inside, mounts) = self.read_container(ctx, &self.read_manifest(ctx).await?).await;
        let locate = |profile: &String, flag: &str| {
            if inside.find_dir(flag) == Some(profile)
                && let Some(on_host) = mounts.host_path(profile)
            {
                return on_host;
            }
            profile.clone()
        };

        let MemberDirs { machine, data, wal, .. } = &self.site.dirs;
        let data = locate(data, "data-dir");
        let wal = match wal {
            Some(wal) => Some(locate(wal, "wal-dir")),
            None => find_wal_volume(&inside, &mounts, &data),
        };

        let inside = inside.find_dir("data-dir").map(str::to_owned);
        Ok(self.dirs.get_or_init(|| MemberDirs { machine: machine.clone(), data, wal, inside, archives: None }))
    }
}

#[async_trait(?Send)]
impl StopAndStart for StaticPodDriver {
    async fn stop(&self, ctx: &CallerContext<'_>, timeout: Duration) -> Result<()> {
        let pod = self.read_pod_state(ctx).await?;
        let parked = self.parked_path();
        if pod.placed {
            let (directory, _) = split_path(&parked);
            self.site.machine.run_action(&["mkdir", "-p", "--", directory]).await?;
            if pod.parked {
                // The manifest was recreated since the last stop. The older one is kept.
                self.move_manifest(ctx, &parked, &format!("{parked}.older-{}", current_timestamp())).await?;
            }
            self.move_manifest(ctx, &self.manifest, &parked).await?;
        }

        // The kubelet stops a process that has run for a while once it notices the moved manifest. In a crash loop the
        // process ends by itself, and the kubelet could start it again until it has noticed.
        let is_steady = pod.process.is_some_and(|process| process.age > self.file_check);
        let time_to_notice = if pod.placed && !is_steady { self.file_check } else { Duration::ZERO };

        let left = || format!("the manifest was moved to {parked}, so the kubelet will stop the pod");
        let what = format!("{} has stopped", self.site.about);
        match self.wait_until_gone(ctx, &what, timeout, time_to_notice).await {
            Err(source) if source.code() == WaitTimedOut::CODE => {
                // Without a working kubelet the member keeps serving, but it would stop permanently once the kubelet is
                // back.
                self.move_manifest(ctx, &parked, &self.manifest).await?;
                let left = format!(
                    "a stop of {} was requested, but the kubelet did not react and the manifest was moved back",
                    self.site.about
                );
                Err(etcdsh_base::Error::from(HostError::StillPending { left, source })
                    .with_help("check that the kubelet is running on that host"))
            }
            ended => ended.map_err(with_state_left(left)),
        }
    }

    async fn start(&self, ctx: &CallerContext<'_>, with: Option<&StartConfiguration>, timeout: Duration) -> Result<()> {
        let pod = self.read_pod_state(ctx).await?;
        if pod.process.is_none() {
            self.check_kubelet(ctx).await?;
        }

        if let Some(with) = with {
            if pod.process_state() != HostProcessState::Stopped {
                return Err(self.site.running_error(START_IGNORED));
            }
            self.write_variables(ctx, &with.to_variables()).await?;
        }

        let logged = self.read_log_time(ctx).await?;
        if !pod.placed {
            self.move_manifest(ctx, &self.parked_path(), &self.manifest).await?;
        }

        let left = || "the manifest is in place, so the kubelet will start the pod".to_owned();
        match self.wait_for_start(ctx, logged, timeout).await.map_err(with_state_left(left)) {
            Err(error) if error.code() == WaitTimedOut::CODE => Err(error.with_help(
                "`journalctl -u kubelet` on that host shows why the pod does not start; a kubelet that has reached no API server needs a restart",
            )),
            started => started,
        }
    }

    /// The flag stays in the manifest: the kubelet would restart the pod once more if it was removed.
    async fn restart_defragmented(&self, ctx: &CallerContext<'_>, flag: &str, timeout: Duration) -> Result<()> {
        self.stop(ctx, timeout).await?;

        let add_flag = |old: &str| {
            // etcd opens its ports only after the defragmentation, and kubeadm's probe would kill it after four
            // minutes.
            let patient = extend_startup_probe(old);
            if parse_settings(old).is_on(flag) { patient } else { set_flag(&patient, flag, DEFRAGMENT_THRESHOLD) }
        };
        self.site.machine.edit_file(ctx, &self.parked_path(), add_flag).await?;

        self.start(ctx, None, timeout).await
    }

    fn restarts_on_edit(&self) -> bool {
        true
    }

    /// The kubelet would run a copy in its directory.
    async fn locate_setting_file(&self, ctx: &CallerContext<'_>, path: &str) -> Result<(String, String)> {
        if path != self.manifest {
            return Ok((path.to_owned(), path.to_owned()));
        }
        Ok((self.locate_manifest(ctx).await?, self.parked_path()))
    }
}

#[async_trait(?Send)]
impl ProcessControl for StaticPodDriver {
    fn join_method(&self) -> JoinMethod {
        JoinMethod::Settings
    }

    async fn process_state(&self, ctx: &CallerContext<'_>) -> Result<HostProcessState> {
        Ok(self.read_pod_state(ctx).await?.process_state())
    }

    /// The probe cannot be set back without another restart of the pod, so it is extended only if that is needed.
    async fn allow_time_to_join(&self, ctx: &CallerContext<'_>, db_size: Option<u64>) -> Result<()> {
        if db_size.is_some_and(|size| size <= SMALL_DATABASE) {
            return Ok(());
        }

        let parked = self.parked_path();
        let old = self.site.machine.read_text(ctx, &parked).await?;
        let new = extend_startup_probe(&old);
        if new != old {
            self.site.machine.replace_file(&parked, Some(&old), &new).await?;
            let message = format!(
                "the startup probe of {} now allows a day for copying the database; you can lower its failureThreshold \
                 afterwards, which restarts the pod",
                self.site.about
            );
            ctx.send_event(&OperationEvent::Warning { message });
        }
        Ok(())
    }

    async fn find_tls_source(&self, ctx: &CallerContext<'_>) -> Result<TlsSource> {
        let (settings, mounts) = self.read_container(ctx, &self.read_manifest(ctx).await?).await;
        Ok(TlsSource::Files { settings, mounts: mounts.into_paths() })
    }

    async fn read_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        Ok(self.read_host_settings(ctx, &self.read_manifest(ctx).await?).await)
    }

    async fn list_setting_sources(&self, ctx: &CallerContext<'_>) -> Result<SettingSources> {
        let machine = &self.site.machine;
        let mut manifest =
            SettingsFile::read(ctx, machine, &self.locate_manifest(ctx).await?, FileFormat::Manifest).await?;
        manifest.path.clone_from(&self.manifest);

        let config_file = self.read_container(ctx, &manifest.text).await.0.config_file;
        if config_file.iter().chain([&self.manifest]).any(|path| path.contains("/rke2/")) {
            return Ok(SettingSources::fixed(FixedSettings::Rke2));
        }
        let words = Manifest::parse(&manifest.text).map(|manifest| manifest.words()).unwrap_or_default();
        let fixed_by = words.iter().any(|word| word.contains(" --")).then_some(FixedSettings::Script);

        let mut files = vec![manifest];
        if let Some(path) = config_file {
            files.push(SettingsFile::read(ctx, machine, &path, FileFormat::Config).await?);
        }
        Ok(SettingSources { files, fixed_by, ..SettingSources::default() })
    }

    async fn find_configured_user(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        // The kubelet would create the directory for root, too.
        let manifest = self.read_manifest(ctx).await?;
        let is_root = manifest.contains("DirectoryOrCreate") && !manifest.contains("runAsUser");
        Ok(is_root.then(|| "0".to_owned()))
    }

    async fn read_log_history(&self, ctx: &CallerContext<'_>, count: usize) -> Result<String> {
        self.read_container_logs(ctx, count).await
    }

    async fn read_log(&self, ctx: &CallerContext<'_>) -> Result<Vec<String>> {
        let Some(file) = self.find_log_file(ctx).await? else { return Ok(Vec::new()) };
        self.read_log_file(ctx, &file).await
    }

    async fn read_supervisor(&self, ctx: &CallerContext<'_>) -> Result<SupervisorReport> {
        self.read_report(ctx).await
    }

    async fn list_driver_obstacles(&self, ctx: &CallerContext<'_>) -> Result<Vec<StartObstacle>> {
        self.list_copy_obstacles(ctx).await
    }

    async fn find_parked_manifest(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        let is_placed = self.find_manifests(ctx).await?.placed;
        Ok(if is_placed { None } else { Some(self.parked_path()) })
    }
}

#[async_trait(?Send)]
impl DiskAccess for StaticPodDriver {
    async fn archive_data(&self, ctx: &CallerContext<'_>, new: Option<&StagedData>) -> Result<Option<ArchivedData>> {
        self.check_stopped(ctx).await?;
        if new.is_none() {
            // The manifest may be moved back manually while the data directory is empty.
            self.write_variables(ctx, &join_only_variable()).await?;
        }
        self.resolve_dirs(ctx).await?.archive_data(ctx, new).await
    }
}

#[async_trait(?Send)]
impl EtcdRunner for StaticPodDriver {
    async fn etcd_version(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        Ok(image_version(&self.read_manifest(ctx).await?))
    }
}

#[async_trait(?Send)]
impl SafetyGuards for StaticPodDriver {
    /// The steps of the plan check all that they need.
    async fn check_recoverable(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }

    /// The kubelet reads the manifest by itself.
    async fn check_unit_loaded(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }

    async fn check_profile_dirs(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.check_stays_stopped(ctx).await?;
        let text = self.read_manifest(ctx).await?;
        self.check_mounts(ctx, &text).await?;

        let settings = self.read_host_settings(ctx, &text).await;
        if settings.find_dir("data-dir").is_none() {
            let what = format!("a line with --data-dir in the manifest {}", self.manifest);
            let missing = HostError::NotFound { what, place: self.site.machine.machine_name() };
            return Err(etcdsh_base::Error::from(missing).with_help(
                "add --data-dir to the manifest; etcdsh identifies the member's process by its data directory",
            ));
        }
        self.site.check_settings(self.resolve_dirs(ctx).await?, &settings)
    }

    /// Also checks that the pod can start after its data directories were archived.
    async fn check_start_config(&self, ctx: &CallerContext<'_>, _: Option<&StartConfiguration>) -> Result<()> {
        let text = self.read_manifest(ctx).await?;
        self.check_editable(ctx, &text).await?;

        let dirs = self.resolve_dirs(ctx).await?;
        let mounts = EtcdMounts::parse_manifest(&text).unwrap_or_default();
        let moved = [Some(dirs.member_dir()), dirs.wal.clone()];
        let Some(directory) = moved.into_iter().flatten().find(|directory| mounts.is_required(directory)) else {
            return Ok(());
        };
        let why = format!(
            "the manifest has `type: Directory` for {directory}, but that directory is archived before the member starts"
        );
        Err(self.site.ignored_error(why, "change the volume to `type: DirectoryOrCreate`"))
    }

    /// Checks that there is no copy of the manifest in its directory. A kubelet reads every file there and would run
    /// the copy as soon as the manifest is moved. With an empty data directory and `--initial-cluster-state=new`, that
    /// would start a new cluster.
    async fn check_stays_stopped(&self, ctx: &CallerContext<'_>) -> Result<()> {
        let Some((path, _)) = self.list_copies(ctx).await?.into_iter().next() else { return Ok(()) };
        Err(HostError::DuplicateManifest { member: self.site.member.clone(), by: self.site.about.clone(), path }.into())
    }

    async fn find_setting_problem(&self, ctx: &CallerContext<'_>, flag: &str) -> Result<Option<String>> {
        let text = self.read_manifest(ctx).await?;
        let flags = parse_settings(&text);
        if flags.is_on(flag) {
            return Ok(None);
        }
        if flags.get(CONFIG_FILE).is_some() {
            return Ok(Some("etcd uses a config file, which makes it ignore flags".to_owned()));
        }
        Ok(find_manifest_problem(&text))
    }

    async fn precheck_commands(&self, ctx: &CallerContext<'_>, work: HostWork) -> Result<()> {
        if work != HostWork::Stop {
            self.check_kubelet(ctx).await?;
        }

        let machine = &self.site.machine;
        let parked = self.parked_path();
        let park = async |from: &str| {
            let rename = async |to: &str| {
                machine.run_action(&["mv", "-n", "-T", "--", from, &format!("{to}/a")]).await?;
                Ok(())
            };
            machine.run_in_scratch(ctx, split_path(&parked).0, rename).await
        };
        // A kubelet ignores names that begin with a dot.
        machine.run_in_scratch(ctx, split_path(&self.manifest).0, park).await?;

        if matches!(work, HostWork::Replace | HostWork::RestartWithSetting) {
            let config_file = self.read_settings(ctx).await?.config_file;
            machine.precheck_edit(ctx, &parked).await?;
            if let Some(file) = &config_file {
                machine.precheck_edit(ctx, file).await?;
            }
        }

        // Only a kubelet without an API server needs these two, and there is no way to tell in advance.
        let may_signal = match self.process_id(ctx).await? {
            Some(pid) => machine.run_action(&["kill", "-s", "0", &pid]).await.map(drop).map_err(Into::into),
            None => Ok(()),
        };
        let may_restart = machine.check_sudo_rule(ctx, &RESTART_KUBELET).await;
        if let Err(error) = may_signal.and(may_restart) {
            let message = format!("the change will fail if the kubelet cannot reach an API server: {error}");
            ctx.send_event(&OperationEvent::Warning { message });
        }
        Ok(())
    }

    /// The manifest stays parked while there is no data, and `archive_data` makes it join.
    async fn set_join_guard(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }

    /// The kubelet would restart the pod if its manifest changed.
    async fn remove_start_settings(&self, _: &CallerContext<'_>) -> Result<Option<KeptSettings>> {
        Ok(None)
    }

    /// The manifest stays parked, also after a reboot.
    async fn set_restore_guard(&self) -> Result<()> {
        Ok(())
    }

    async fn remove_restore_guard(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }
}

impl StaticPodDriver {
    async fn read_pod_state(&self, ctx: &CallerContext<'_>) -> Result<PodState> {
        let ManifestPlaces { placed, parked } = self.find_manifests(ctx).await?;
        Ok(PodState { placed, parked, process: self.find_process(ctx).await? })
    }

    async fn find_manifests(&self, ctx: &CallerContext<'_>) -> Result<ManifestPlaces> {
        let placed = self.has_file(ctx, &self.manifest).await?;
        let parked = self.has_file(ctx, &self.parked_path()).await?;

        if !placed && !parked {
            let what = format!("the manifest {}", self.manifest);
            let missing = HostError::NotFound { what, place: self.site.machine.machine_name() };
            return Err(etcdsh_base::Error::from(missing).with_help(
                "if you moved the manifest manually, move it back, or into the directory etcdsh-parked next to the manifest directory",
            ));
        }
        Ok(ManifestPlaces { placed, parked })
    }

    async fn has_file(&self, ctx: &CallerContext<'_>, path: &str) -> Result<bool> {
        let (directory, name) = split_path(path);
        let names = self.site.machine.list_dir(ctx, directory).await??.unwrap_or_default();
        Ok(names.iter().any(|known| known == name))
    }

    fn parked_path(&self) -> String {
        let (directory, name) = split_path(&self.manifest);
        format!("{}/{PARKED}/{name}", split_path(directory).0)
    }

    /// Reads the manifest, in the kubelet's directory or in the one for stopped members.
    async fn read_manifest(&self, ctx: &CallerContext<'_>) -> Result<String> {
        self.site.machine.read_text(ctx, &self.locate_manifest(ctx).await?).await
    }

    async fn locate_manifest(&self, ctx: &CallerContext<'_>) -> Result<String> {
        let is_placed = self.find_manifests(ctx).await?.placed;
        Ok(if is_placed { self.manifest.clone() } else { self.parked_path() })
    }

    /// Moves a manifest and checks that it was moved.
    async fn move_manifest(&self, ctx: &CallerContext<'_>, from: &str, to: &str) -> Result<()> {
        let done = self.site.machine.run_action(&["mv", "-n", "-T", "--", from, to]).await?;
        if self.site.machine.list_dir(ctx, from).await??.is_some() {
            let path = from.to_owned();
            let place = self.site.machine.machine_name();
            return Err(HostError::MoveFailed { path, place, output: done.stderr }.into());
        }

        // A power failure must not bring the manifest back to an empty data directory.
        Ok(self.site.machine.sync_paths(&[split_path(from).0, split_path(to).0]).await?)
    }

    /// Reads etcd's settings with the paths in the container, and the container's mounts.
    async fn read_container(&self, ctx: &CallerContext<'_>, text: &str) -> (EtcdSettings, EtcdMounts) {
        // `check_mounts` refuses an invalid manifest before anything is changed.
        let mut settings = parse_settings(text);
        let mounts = EtcdMounts::parse_manifest(text).unwrap_or_default();
        let config_file =
            settings.get(CONFIG_FILE).map(|file| mounts.host_path(file).unwrap_or_else(|| file.to_owned()));
        settings.read_config_file(ctx, &self.site.machine, config_file).await;
        (settings, mounts)
    }

    /// Reads etcd's settings with the paths on the host.
    async fn read_host_settings(&self, ctx: &CallerContext<'_>, text: &str) -> EtcdSettings {
        let (settings, mounts) = self.read_container(ctx, text).await;
        settings.map_dirs(|dir| mounts.host_path(dir).or_else(|| Some(dir.to_owned())))
    }

    /// Checks that the manifest is valid, and that the member's data is on the host and not only in the container.
    async fn check_mounts(&self, ctx: &CallerContext<'_>, text: &str) -> Result<()> {
        if let Err(why) = EtcdMounts::parse_manifest(text) {
            return Err(self.site.ignored_error(format!("the manifest is invalid: {why}"), "correct the manifest"));
        }

        let (inside, mounts) = self.read_container(ctx, text).await;
        let data_dir = inside.find_dir("data-dir").map(str::to_owned);
        for (setting, dir) in [("data_dir", data_dir), ("wal_dir", container_wal_dir(&inside))] {
            if let Some(dir) = dir
                && mounts.host_path(&dir).is_none()
            {
                let member = self.site.member.clone();
                let by = self.site.about.clone();
                return Err(HostError::DataInContainer { member, by, setting, dir }.into());
            }
        }
        Ok(())
    }

    /// Checks that a start configuration can be written into the manifest, or into its config file, and returns the
    /// path of that file.
    async fn check_editable(&self, ctx: &CallerContext<'_>, text: &str) -> Result<Option<String>> {
        self.check_mounts(ctx, text).await?;
        let site = &self.site;
        let settings = self.read_host_settings(ctx, text).await;

        let link = site.machine.run_query(ctx, &["readlink", "--", &self.manifest]).await?.stdout_text();
        if !link.is_empty() && !link.starts_with('/') {
            let why = format!(
                "the manifest is a relative symbolic link to {}, which would break when moved to {PARKED}",
                link.trim_end()
            );
            return Err(site.ignored_error(why, "use an absolute path in the symbolic link"));
        }

        if let Some((why, help)) = settings.find_start_problem(&site.member) {
            return Err(site.ignored_error(why, help));
        }
        if settings.config_file.is_none()
            && let Some(why) = find_manifest_problem(text)
        {
            return Err(site.ignored_error(why, "write etcd's flags into the manifest as kubeadm does, one per line"));
        }

        site.check_settings(self.resolve_dirs(ctx).await?, &settings)?;
        Ok(settings.config_file)
    }

    /// Writes variables of a start configuration into the parked manifest, or into its config file.
    async fn write_variables(&self, ctx: &CallerContext<'_>, variables: &[(&str, String)]) -> Result<()> {
        let machine = &self.site.machine;
        let parked = self.parked_path();
        let text = machine.read_text(ctx, &parked).await?;
        if let Some(file) = self.check_editable(ctx, &text).await? {
            machine.edit_file(ctx, &file, |old| set_in_config_file(old, variables)).await?;
            return Ok(());
        }

        // A kubelet does not read this directory, so the backup may stay next to the manifest.
        Ok(machine.replace_file(&parked, Some(&text), &set_start_flags(&text, variables)).await?)
    }

    /// Waits until there has been no process for `time_to_notice`, after the manifest was moved away. A process that
    /// the kubelet does not stop gets SIGTERM, and later SIGKILL.
    async fn wait_until_gone(
        &self,
        ctx: &CallerContext<'_>,
        what: &str,
        timeout: Duration,
        time_to_notice: Duration,
    ) -> Result<()> {
        self.has_outlived_manifest.store(false, Ordering::Relaxed);
        let mut away_since = None;
        let moved = Instant::now();
        let overdue = self.file_check + KUBELET_DELAY;
        let mut signals = [(overdue, "TERM"), (overdue + GRACE_PERIOD, "KILL")].into_iter().peekable();

        let check_stopped = async || {
            if let Some(EtcdProcess { pid, .. }) = self.find_process(ctx).await? {
                away_since = None;
                if let Some((_, signal)) = signals.next_if(|(after, _)| moved.elapsed() >= *after) {
                    self.has_outlived_manifest.store(true, Ordering::Relaxed);
                    self.end_process(ctx, &pid, signal).await?;
                }
                return Ok(WaitStatus::NotYet(format!("process {pid} is still running")));
            }

            let time_away = away_since.get_or_insert_with(Instant::now).elapsed();
            if time_away < time_to_notice {
                return Ok(WaitStatus::NotYet("the kubelet may not have noticed the moved manifest yet".to_owned()));
            }
            Ok(WaitStatus::Ready(()))
        };
        poll_until(ctx, what, timeout + overdue + time_to_notice, check_stopped).await
    }

    /// Sends a signal to an etcd that has outlived its manifest. Without a kubelet it is left alone, because nothing
    /// would start it again.
    async fn end_process(&self, ctx: &CallerContext<'_>, pid: &str, signal: &str) -> Result<()> {
        if !self.is_kubelet_running(ctx).await? {
            return Ok(());
        }

        let outcome = match self.site.machine.run_action(&["kill", "-s", signal, pid]).await {
            Ok(_) => format!("SIG{signal} was sent to etcd"),
            Err(error) => error.to_string(),
        };
        let message = format!(
            "the kubelet has not stopped {}, possibly because it cannot reach an API server; {outcome}",
            self.site.about
        );
        ctx.send_event(&OperationEvent::Warning { message });
        Ok(())
    }

    async fn is_kubelet_running(&self, ctx: &CallerContext<'_>) -> Result<bool> {
        Ok(!self.site.machine.list_processes(ctx, "kubelet,kubelite,hyperkube").await?.is_empty())
    }
}

/// Returns the WAL directory in the container, if the manifest has a data directory or WAL directory.
fn container_wal_dir(inside: &EtcdSettings) -> Option<String> {
    if let Some(wal) = inside.find_dir("wal-dir") {
        return Some(wal.to_owned());
    }
    Some(format!("{}/member/wal", inside.find_dir("data-dir")?))
}

/// Returns the host path of a volume that is mounted at the default WAL directory, if etcd uses that.
fn find_wal_volume(inside: &EtcdSettings, mounts: &EtcdMounts, data: &str) -> Option<String> {
    if inside.find_dir("wal-dir").is_some() {
        return None;
    }
    mounts.host_path(&container_wal_dir(inside)?).filter(|wal| *wal != format!("{data}/member/wal"))
}

fn split_path(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

fn parse_number(text: &str) -> f64 {
    text.parse().unwrap_or_default()
}

#[cfg(test)]
mod tests;
