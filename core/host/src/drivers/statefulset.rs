//! The host driver for the pods of a StatefulSet. It stops a member by holding its pod, and reaches its volume through
//! an access pod. It never edits the StatefulSet, deletes a claim, or forces the deletion of a pod.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use etcdsh_base::caller::CallerContext;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::error::{CallInterrupted, Result};
use etcdsh_base::wait::{WaitStatus, poll_until, sleep};
use etcdsh_client::profile::{MemberPod, StatefulSetHosts};

use crate::data::dirs::{ArchivedData, MemberDirs, StagedData};
use crate::driver::StopAndStart;
use crate::error::with_state_left;
use crate::machine::{CommandOutput, EtcdProcess, HostMachine, READ_LOG_LINES, UserProgram, split_path};
use crate::process::supervisor::SupervisorReport;
use crate::settings::EtcdSettings;
use crate::settings::files::{FixedSettings, SettingSources};
use crate::statefulset::obstacles::SetObstacle;
use crate::statefulset::readiness::HOLD_REQUESTS;
use crate::statefulset::session::{READ_INTERVAL, SetSession};
use crate::statefulset::{EtcdPod, SetObjects, bitnami};
use crate::tls_files::{TlsOwner, TlsSource};
use crate::{
    DATA_KEPT, DataOwner, DiskAccess, EtcdProgram, EtcdRunner, HostError, HostProcessState, HostWork, JoinMethod,
    KeptSettings, MemberLocation, MemberSite, ProcessControl, SafetyGuards, StartConfiguration, StartProgress,
    wait_until_stable,
};

/// The longest time for which a kubelet delays the start of a container that has failed.
const MAX_BACK_OFF: Duration = Duration::from_secs(300);
/// The time after which such a pod is deleted instead, because a new one starts at once.
const BACK_OFF_PATIENCE: Duration = Duration::from_secs(5);
const RESTART_REQUESTS: [&str; 2] = ["delete pods", "get pods/log"];
const SHARED_SETTINGS: &str = "all pods get their settings from the StatefulSet, which etcdsh does not edit";

#[derive(Debug)]
pub(crate) struct PodDriver {
    site: MemberSite,
    hosts: StatefulSetHosts,
    member: MemberPod,
    /// The directories in the access pod.
    dirs: OnceLock<MemberDirs>,
}

#[async_trait(?Send)]
impl MemberLocation for PodDriver {
    fn site(&self) -> &MemberSite {
        &self.site
    }

    async fn resolve_dirs(&self, ctx: &CallerContext<'_>) -> Result<&MemberDirs> {
        if !self.may_mount(ctx).await? {
            return Err(HostError::DiskNotRead { pod: self.member.pod.clone() }.into());
        }
        Ok(self.open_volume(ctx).await?.0)
    }
}

#[async_trait(?Send)]
impl StopAndStart for PodDriver {
    async fn stop(&self, ctx: &CallerContext<'_>, timeout: Duration) -> Result<()> {
        ctx.hosts.open_disks.insert(&self.site.member);
        // The access pod proves that the node has the image.
        let (dirs, image_id) = self.open_volume(ctx).await?;

        let pod = self.read_pod(ctx, Duration::ZERO).await?;
        if !pod.is_stopped() {
            self.check_can_stop(ctx, &pod)?;
            self.patch(ctx, &pod, &pod.build_hold(&self.hosts.access_image, &image_id), true).await?;
        }
        self.confirm_hold(ctx, &pod, timeout).await?;

        if dirs.read_owner(ctx).await? == DataOwner::None {
            self.archive_data(ctx, None).await?;
        } else if pod.is_bitnami() {
            bitnami::link_data(dirs, &pod).await?;
        }
        Ok(())
    }

    async fn start(&self, ctx: &CallerContext<'_>, with: Option<&StartConfiguration>, timeout: Duration) -> Result<()> {
        if with.is_some() {
            return Err(self.site.ignored_error(SHARED_SETTINGS.to_owned(), "run `cluster recover`"));
        }

        let pod = self.read_pod(ctx, Duration::ZERO).await?;
        if pod.held_image().is_some() {
            self.release(ctx, &pod).await?;
        } else if pod.container_id().is_some() {
            return Ok(());
        }
        self.wait_for_start(ctx, &pod, timeout).await
    }

    /// A new pod needs no access image, and gets the current template.
    async fn restart(&self, ctx: &CallerContext<'_>, timeout: Duration) -> Result<()> {
        let pod = self.read_pod(ctx, Duration::ZERO).await?;
        if pod.held_image().is_some() || pod.container_id().is_none() {
            self.start(ctx, None, timeout).await?;
            return self.wait_for_final_start(ctx, timeout).await;
        }
        pod.check_can_restart(self.has_peers())?;

        let check_order = async || {
            let awaited = self.read_objects(ctx).await?.find_awaited_pod(pod.name());
            Ok(match awaited {
                Some(name) => WaitStatus::NotYet(format!("{name} is not ready")),
                None => WaitStatus::Ready(()),
            })
        };
        poll_until(ctx, &format!("Kubernetes would create {} again", pod.name()), timeout, check_order).await?;

        self.delete_pod(ctx, &pod).await?;
        self.wait_for_start(ctx, &pod, timeout).await?;
        self.wait_for_final_start(ctx, timeout).await
    }

    async fn restart_defragmented(&self, ctx: &CallerContext<'_>, flag: &str, timeout: Duration) -> Result<()> {
        match self.find_setting_problem(ctx, flag).await? {
            Some(why) => Err(self.site.setting_error(why, flag)),
            None => self.restart(ctx, timeout).await,
        }
    }
}

#[async_trait(?Send)]
impl ProcessControl for PodDriver {
    async fn find_tls_source(&self, _: &CallerContext<'_>) -> Result<TlsSource> {
        Ok(TlsSource::Platform(TlsOwner::Secret))
    }

    fn join_method(&self) -> JoinMethod {
        JoinMethod::Wal
    }

    fn stops_by_name(&self) -> bool {
        true
    }

    async fn process_state(&self, ctx: &CallerContext<'_>) -> Result<HostProcessState> {
        let is_stopped = self.read_pod(ctx, READ_INTERVAL).await?.is_stopped();
        Ok(if is_stopped { HostProcessState::Stopped } else { HostProcessState::Running })
    }

    async fn wait_for_final_start(&self, ctx: &CallerContext<'_>, timeout: Duration) -> Result<()> {
        let check_log = async || {
            let pod = self.read_pod(ctx, READ_INTERVAL).await?;
            if !self.is_in_setup(&pod).await {
                return Ok(WaitStatus::Ready(()));
            }
            sleep(2 * READ_INTERVAL).await;
            Ok(WaitStatus::NotYet(pod.describe_problem().unwrap_or_else(|| "it may still stop etcd again".to_owned())))
        };

        let what = format!("the start script of {} has finished", self.site.about);
        poll_until(ctx, &what, timeout + bitnami::SETUP_TIME, check_log).await
    }

    async fn adds_root_at_start(&self, ctx: &CallerContext<'_>) -> Result<bool> {
        Ok(self.read_objects(ctx).await?.predict_pod(&self.member.pod).adds_root_at_start())
    }

    /// The ID of the container stands for that of the process.
    async fn find_process(&self, ctx: &CallerContext<'_>) -> Result<Option<EtcdProcess>> {
        let pod = self.read_pod(ctx, READ_INTERVAL).await?;
        Ok(pod.container_id().map(|id| EtcdProcess {
            pid: id.to_owned(),
            age: pod.uptime().unwrap_or_default(),
            settings: pod.settings.clone(),
        }))
    }

    async fn check_stopped(&self, ctx: &CallerContext<'_>) -> Result<()> {
        if self.read_pod(ctx, Duration::ZERO).await?.is_stopped() {
            Ok(())
        } else {
            Err(self.site.running_error(DATA_KEPT))
        }
    }

    async fn read_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        Ok(self.read_objects(ctx).await?.predict_pod(&self.member.pod).settings)
    }

    async fn list_setting_sources(&self, _: &CallerContext<'_>) -> Result<SettingSources> {
        Ok(SettingSources::fixed(FixedSettings::StatefulSet))
    }

    async fn find_configured_user(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        let dirs = self.resolve_dirs(ctx).await?;
        let user = dirs.machine.read_output(ctx, &["id", "-u"]).await?;
        Ok(Some(user.trim().to_owned()))
    }

    async fn read_log_history(&self, ctx: &CallerContext<'_>, count: usize) -> Result<String> {
        self.read_pod(ctx, READ_INTERVAL).await?.read_log_history(&self.hosts.kubectl, count).await
    }

    async fn read_log(&self, ctx: &CallerContext<'_>) -> Result<Vec<String>> {
        let pod = self.read_pod(ctx, READ_INTERVAL).await?;
        if pod.is_stopped() || !pod.has_log() {
            return Ok(Vec::new());
        }

        let log = self.read_container_log(&pod, &format!("--tail={READ_LOG_LINES}")).await?;
        Ok(log.lines().map(strip_ansi_escapes::strip_str).collect())
    }

    /// A member that does not run has no container, so an access pod with its volume takes that place.
    async fn run_program(&self, ctx: &CallerContext<'_>, program: UserProgram<'_>) -> Result<CommandOutput> {
        let pod = self.read_pod(ctx, READ_INTERVAL).await?;
        if pod.container_id().is_some() {
            return program.run_in_container(ctx, &self.hosts.kubectl, pod.name(), pod.container_name()).await;
        }

        let (dirs, _) = self.open_volume(ctx).await?;
        program.run_on_host(ctx, &dirs.machine).await
    }

    async fn read_supervisor(&self, ctx: &CallerContext<'_>) -> Result<SupervisorReport> {
        let pod = self.read_pod(ctx, READ_INTERVAL).await?;
        let mut report = pod.read_supervisor(&self.hosts.kubectl).await;

        if report.problem.is_none() && !pod.is_ready() && self.is_in_setup(&pod).await {
            report.problem = Some(format!("the start script of the pod {} has not started etcd", pod.name()));
        }
        Ok(report)
    }
}

#[async_trait(?Send)]
impl DiskAccess for PodDriver {
    async fn read_owner(&self, ctx: &CallerContext<'_>) -> Result<DataOwner> {
        match self.resolve_dirs(ctx).await {
            Err(error) if error.code() == codes::DISK_NOT_READ => Ok(DataOwner::Unknown(error.to_string())),
            dirs => dirs?.read_owner(ctx).await,
        }
    }

    /// The pod may be deleted at any time, so the guard file also stands between the old data and the new.
    async fn archive_data(&self, ctx: &CallerContext<'_>, new: Option<&StagedData>) -> Result<Option<ArchivedData>> {
        let dirs = self.resolve_dirs(ctx).await?;
        self.check_stopped(ctx).await?;

        let archived = dirs.replace_by_guard(ctx).await?;
        if self.read_pod(ctx, Duration::ZERO).await?.is_bitnami() {
            bitnami::archive_notes(dirs).await?;
        }

        if new.is_some() {
            dirs.archive_data(ctx, new).await?;
            self.check_stopped(ctx).await?;
        }
        Ok(archived)
    }
}

#[async_trait(?Send)]
impl EtcdRunner for PodDriver {
    async fn etcd_version(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        Ok(self.read_objects(ctx).await?.predict_pod(&self.member.pod).etcd_version())
    }

    async fn find_own_program(&self, ctx: &CallerContext<'_>) -> Result<Option<EtcdProgram>> {
        let pod = self.read_pod(ctx, READ_INTERVAL).await?;
        let dirs = self.resolve_dirs(ctx).await?;
        Ok(Some(EtcdProgram::in_image(pod, dirs)))
    }
}

#[async_trait(?Send)]
impl SafetyGuards for PodDriver {
    /// A pod without a node does not keep the others from being recovered.
    async fn check_recoverable(&self, ctx: &CallerContext<'_>) -> Result<()> {
        let pod = self.check_set(ctx).await?;
        self.session(ctx)?.check_permitted(&HOLD_REQUESTS).await?;
        if pod.unavailability().is_some() {
            return Ok(());
        }

        if self.may_mount(ctx).await? {
            self.open_volume(ctx).await?;
        } else if pod.container_id().is_none() {
            self.check_access(ctx, &pod).await?;
        }
        Ok(())
    }

    async fn check_unit_loaded(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.check_set(ctx).await.map(drop)
    }

    async fn check_profile_dirs(&self, ctx: &CallerContext<'_>) -> Result<()> {
        let pod = self.check_set(ctx).await?;
        self.check_can_stop(ctx, &pod)?;
        self.site.check_settings(&self.site.dirs, &pod.settings)
    }

    /// A join WAL needs no settings.
    async fn check_start_config(&self, ctx: &CallerContext<'_>, _: Option<&StartConfiguration>) -> Result<()> {
        self.check_profile_dirs(ctx).await
    }

    async fn check_stays_stopped(&self, ctx: &CallerContext<'_>) -> Result<()> {
        let pod = self.read_pod(ctx, READ_INTERVAL).await?;
        if let Err(obstacle) = pod.check_runtime()
            && !obstacle.is_overridden(ctx)
        {
            return Err(obstacle.into());
        }

        self.check_recoverable(ctx).await?;
        self.check_access(ctx, &pod).await?;
        match self.session(ctx)?.try_hold(&pod).await? {
            Some(obstacle) => Err(obstacle.into()),
            None => Ok(()),
        }
    }

    async fn find_setting_problem(&self, ctx: &CallerContext<'_>, flag: &str) -> Result<Option<String>> {
        if self.read_settings(ctx).await?.is_on(flag) {
            return Ok(None);
        }
        Ok(Some(SHARED_SETTINGS.to_owned()))
    }

    async fn precheck_commands(&self, ctx: &CallerContext<'_>, work: HostWork) -> Result<()> {
        let pod = self.check_set(ctx).await?;
        let is_restart = matches!(work, HostWork::Restart | HostWork::RestartWithSetting);
        pod.check_can_restart(is_restart && self.has_peers() && pod.container_id().is_some())?;

        self.session(ctx)?.check_permitted(if is_restart { &RESTART_REQUESTS } else { &HOLD_REQUESTS }).await?;

        // A release reads the volume first.
        if pod.held_image().is_some() {
            self.check_access(ctx, &pod).await?;
        }
        Ok(())
    }

    /// `stop` and `archive_data` set the guard file.
    async fn set_join_guard(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.session(ctx)?.joining.insert(&self.member.pod);
        Ok(())
    }

    /// Data have taken the place of that file, and a pod gets no start settings.
    async fn remove_start_settings(&self, _: &CallerContext<'_>) -> Result<Option<KeptSettings>> {
        Ok(None)
    }

    /// It is the same file.
    async fn set_restore_guard(&self) -> Result<()> {
        Ok(())
    }

    /// This comes before any member of a restore is released, so it fails if one has got away.
    async fn remove_restore_guard(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.read_pod(ctx, READ_INTERVAL).await.map(drop)
    }
}

impl PodDriver {
    pub(crate) fn new(dirs: &CallerDirs, hosts: &StatefulSetHosts, name: &str) -> Option<Self> {
        let member = hosts.members.get(name)?.clone();
        let machine = HostMachine::for_pod(dirs, &member.pod, None, hosts.kubectl.limits);
        let data = member.data_dir.clone().unwrap_or_default();
        let site = MemberSite {
            member: name.to_owned(),
            about: format!("the pod {}/{}", hosts.kubectl.namespace, member.pod),
            dirs: MemberDirs {
                machine: machine.clone(),
                data,
                wal: member.wal_dir.clone(),
                inside: None,
                archives: None,
            },
            machine,
            log: None,
            peer_urls: member.peer_urls.clone(),
        };
        Some(PodDriver { site, hosts: hosts.clone(), member, dirs: OnceLock::new() })
    }

    fn session(&self, ctx: &CallerContext<'_>) -> Result<Arc<SetSession>> {
        SetSession::of(ctx, &self.hosts)
    }

    async fn read_objects(&self, ctx: &CallerContext<'_>) -> Result<Arc<SetObjects>> {
        ctx.run_cancellable(self.session(ctx)?.read(READ_INTERVAL)).await
    }

    /// Reads the pod. If it has a node, that must report its state.
    async fn read_pod(&self, ctx: &CallerContext<'_>, age: Duration) -> Result<EtcdPod> {
        let session = self.session(ctx)?;
        let objects = ctx.run_cancellable(session.read(age)).await?;
        session.check_still_held(&objects, &self.member.pod)?;

        let pod = self.require_pod(&objects)?;
        if pod.has_node()
            && let Some(why) = pod.unavailability()
        {
            return Err(HostError::PodUnavailable { pod: self.member.pod.clone(), why }.into());
        }
        Ok(pod.clone())
    }

    /// Checks the StatefulSet, and returns the member's pod.
    async fn check_set(&self, ctx: &CallerContext<'_>) -> Result<EtcdPod> {
        let objects = self.read_objects(ctx).await?;
        objects.check_set(&self.hosts.list_replicas().map(|(_, member)| member).collect::<Vec<_>>())?;
        Ok(self.require_pod(&objects)?.clone())
    }

    fn require_pod<'o>(&self, objects: &'o SetObjects) -> Result<&'o EtcdPod, SetObstacle> {
        let member = &self.site.member;
        if let Some(layout) = self.hosts.layout()
            && layout.is_scaled_away(member)
            && objects.find_pod(&self.member.pod).is_none()
        {
            let remedy = layout.suggest_scaling_back();
            return Err(SetObstacle::ScaledAway {
                replicas: layout.describe_replicas(),
                member: member.clone(),
                remedy,
            });
        }
        objects.require_pod(&self.member.pod)
    }

    /// The only member of a cluster cannot be removed.
    fn has_peers(&self) -> bool {
        self.hosts.list_replicas().count() > 1
    }

    fn check_can_stop(&self, ctx: &CallerContext<'_>, pod: &EtcdPod) -> Result<(), SetObstacle> {
        // A hook runs only in a running container.
        let runs_hook = pod.container_id().is_some();
        pod.check_can_restart(runs_hook && self.has_peers() && ctx.hosts.removable.contains(&self.site.member))
    }

    /// Returns false for a pod that may be serving, and that the plan does not stop. A second mount can lock etcd out
    /// of its volume.
    async fn may_mount(&self, ctx: &CallerContext<'_>) -> Result<bool> {
        if !ctx.hosts.may_create() {
            return Ok(false);
        }

        let member = &self.site.member;
        if self.read_pod(ctx, READ_INTERVAL).await?.container_id().is_none() {
            ctx.hosts.open_disks.insert(member);
        }
        Ok(ctx.hosts.open_disks.contains(member))
    }

    /// Checks that the pod can have an access pod, beside those of the members that are down or that the plan stops.
    async fn check_access(&self, ctx: &CallerContext<'_>, pod: &EtcdPod) -> Result<()> {
        let objects = self.read_objects(ctx).await?;
        objects.check_can_hold(pod)?;
        // A real run starts them before it stops a member.
        if ctx.hosts.may_create() {
            return Ok(());
        }

        let mut pods = Vec::new();
        for (name, member) in self.hosts.list_replicas() {
            let Some(other) = objects.find_pod(&member.pod) else { continue };
            if other.name() == pod.name() || other.container_id().is_none() || ctx.hosts.open_disks.contains(name) {
                pods.push(other);
            }
        }
        ctx.run_cancellable(Box::pin(self.session(ctx)?.check_access(ctx, &objects, pods))).await
    }

    /// Waits until the kubelet has carried out a hold, or else takes it back. Data are touched only after this.
    async fn confirm_hold(&self, ctx: &CallerContext<'_>, pod: &EtcdPod, timeout: Duration) -> Result<()> {
        let about = &self.site.about;
        let what = format!("{about} has stopped");
        let has_backed_off = Cell::new(pod.is_backing_off());
        let check_stopped = async || {
            let now = self.read_pod(ctx, READ_INTERVAL).await?;
            if now.is_backing_off() {
                has_backed_off.set(true);
            }
            if now.is_stopped() {
                return Ok(WaitStatus::Ready(()));
            }
            Ok(WaitStatus::NotYet("its kubelet has not confirmed that yet".to_owned()))
        };
        let has_timed_out =
            |waited: &Result<()>| waited.as_ref().is_err_and(|error| error.code() == codes::WAIT_TIMEOUT);

        let mut waited = poll_until(ctx, &what, timeout + pod.grace_period(), &check_stopped).await;
        if has_timed_out(&waited) && has_backed_off.get() {
            waited = poll_until(ctx, &what, MAX_BACK_OFF, &check_stopped).await;
        }

        // An interrupted change can be resumed.
        let has_failed = waited.as_ref().is_err_and(|error| error.code() != CallInterrupted::CODE);
        if has_failed && !pod.is_stopped() {
            let released = self.patch(ctx, pod, &pod.build_release(), false).await;
            if released.is_ok() && has_timed_out(&waited) {
                let describe = self.hosts.kubectl.suggest(&format!("describe pod {}", pod.name()));
                return Err(HostError::HoldUnconfirmed { pod: pod.name().to_owned(), describe }.into());
            }
        }
        waited.map_err(with_state_left(|| format!("{about} is held")))
    }

    /// Returns the directories in the access pod, and the ID of its image.
    async fn open_volume(&self, ctx: &CallerContext<'_>) -> Result<(&MemberDirs, String)> {
        let pod = self.read_pod(ctx, READ_INTERVAL).await?;
        if let Some(why) = pod.unavailability() {
            return Err(HostError::PodUnavailable { pod: self.member.pod.clone(), why }.into());
        }
        pod.check_volumes(&self.member)?;
        self.read_objects(ctx).await?.check_can_hold(&pod)?;

        let (machine, image_id) = self.session(ctx)?.open_access(ctx, &pod).await?;
        let archives = pod.is_bitnami().then(|| split_path(&self.site.dirs.data).0.to_owned());
        let dirs = self.dirs.get_or_init(|| MemberDirs { machine, archives, ..self.site.dirs.clone() });
        Ok((dirs, image_id))
    }

    async fn patch(
        &self,
        ctx: &CallerContext<'_>,
        pod: &EtcdPod,
        patch: &serde_json::Value,
        holds: bool,
    ) -> Result<()> {
        self.session(ctx)?.change_pod(pod, &["patch", "pod", pod.name(), "--patch", &patch.to_string()], holds).await
    }

    /// Without a WAL, etcd would bootstrap a cluster.
    async fn release(&self, ctx: &CallerContext<'_>, pod: &EtcdPod) -> Result<()> {
        let (dirs, _) = self.open_volume(ctx).await?;
        if !matches!(dirs.read_owner(ctx).await?, DataOwner::Member { .. }) {
            return Err(HostError::StartWithoutWal { member: self.site.member.clone() }.into());
        }

        if pod.is_bitnami() {
            bitnami::unlink_data(dirs, pod).await?;
        }
        self.patch(ctx, pod, &pod.build_release(), false).await
    }

    async fn delete_pod(&self, ctx: &CallerContext<'_>, pod: &EtcdPod) -> Result<()> {
        let session = self.session(ctx)?;
        session.close_access(ctx, pod).await?;
        session.change_pod(pod, &["delete", "--wait=false", "pod", pod.name()], false).await
    }

    async fn read_container_log(&self, pod: &EtcdPod, part: &str) -> Result<String> {
        Ok(self.hosts.kubectl.run(&["logs", pod.name(), "--container", pod.container_name(), part], "").await?)
    }

    async fn is_in_setup(&self, pod: &EtcdPod) -> bool {
        if !pod.is_bitnami() {
            return false;
        }

        let log = self.read_container_log(pod, "--limit-bytes=1000000").await;
        !log.is_ok_and(|log| bitnami::has_finished_setup(&log))
    }

    /// Waits until an etcd keeps running that has started since the pod was read as `before`.
    async fn wait_for_start(&self, ctx: &CallerContext<'_>, before: &EtcdPod, timeout: Duration) -> Result<()> {
        // The container may start just before its pod is deleted, and its hook would find the quorum that this change
        // has restored.
        let has_new_member = self.session(ctx)?.joining.contains(before.name());
        let may_delete = before.check_can_restart(self.has_peers() && !has_new_member).is_ok();

        let start = Instant::now();
        let read_progress = async || {
            let objects = self.read_objects(ctx).await?;
            let Some(pod) = objects.find_pod(before.name()) else {
                return Ok(StartProgress::Waiting("Kubernetes has not created the pod yet".to_owned()));
            };

            if pod.has_started_since(before) {
                return Ok(match pod.container_id() {
                    Some(id) => StartProgress::Running(id.to_owned()),
                    None => StartProgress::Exited,
                });
            }
            if start.elapsed() > timeout
                && let Some(why) = pod.pull_failure()
            {
                return Err(HostError::PodUnavailable { pod: self.member.pod.clone(), why }.into());
            }

            if !pod.is_backing_off() {
                return Ok(StartProgress::Waiting(
                    pod.describe_problem().unwrap_or_else(|| "etcd has not started yet".to_owned()),
                ));
            }
            if may_delete && start.elapsed() > BACK_OFF_PATIENCE && objects.comes_back_unchanged(pod) {
                self.delete_pod(ctx, pod).await?;
            }
            Ok(StartProgress::Waiting("after earlier failures, the kubelet waits for up to five minutes".to_owned()))
        };

        let started = wait_until_stable(self, ctx, timeout + MAX_BACK_OFF, read_progress).await;
        started.map_err(with_state_left(|| format!("Kubernetes is starting {}", self.site.about)))
    }
}
