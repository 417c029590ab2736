//! The host driver for members that run as static pods. A kubelet runs the manifests in its manifests folder, so a member is
//! stopped by moving its manifest out, and started by moving it back. After a crash, the manifest's location is the only state.
//!
//! A kubelet that has reached no API server since its start stops no pod, and starts no changed manifest. Then the driver ends etcd
//! itself, and restarts the kubelet.

mod mounts;
mod paths;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::environment::{find_config_file_problem, set_in_config_file};
use super::error::with_state_left;
use super::files::{
    EtcdProcess, MemberDirs, TIMESTAMP_FORMAT, list_dir, list_processes, read_config_file, read_text, replace_file,
    sync_paths,
};
use super::runner::HostMachine;
use super::{
    DataOwner, HostError, HostProcessState, READ_LOG_LINES, SHOWN_LOG_LINES, StagedData, StartConfiguration, flags,
    manifest,
};
use crate::context::CallContext;
use crate::error::Result;
use crate::event::OperationEvent;
use crate::sandbox::end_of_log;
use crate::wait::{WaitStatus, WaitTimedOut, poll_until};
use mounts::EtcdMounts;
use paths::config_file_path;

/// The time for which a started process must keep running.
const STABLE_TIME: Duration = Duration::from_secs(1);
/// The time that a kubelet gets to stop or start a pod, after it must have noticed the manifest.
const KUBELET_DELAY: Duration = Duration::from_secs(3);
/// The time that etcd gets to end after SIGTERM, as from a kubelet.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// The command that restarts the kubelet. Its pods keep running.
pub(super) const RESTART_KUBELET: [&str; 6] =
    ["systemctl", "--no-ask-password", "--no-block", "restart", "--", "kubelet.service"];
/// The folder next to the manifests folder for manifests of stopped members.
const PARKED: &str = "etcdsh-parked";
/// The folder where kubelets keep pod logs.
const POD_LOGS: &str = "/var/log/pods";

/// The host driver of one static pod.
#[derive(Debug, Clone)]
pub(super) struct StaticPodDriver {
    member: String,
    pub(super) machine: HostMachine,
    pub(super) manifest: String,
    /// The longest time until the kubelet notices a moved manifest (`fileCheckFrequency`).
    file_check: Duration,
    /// The log file, if it is not in the kubelet's folder.
    log: Option<String>,
    /// The data dir and WAL dir in the profile.
    profile_dirs: MemberDirs,
    /// The data dir and WAL dir on the machine, once the manifest was read.
    dirs: Arc<OnceLock<MemberDirs>>,
}

/// The state of the pod.
struct PodState {
    /// The manifest is in the kubelet's folder.
    placed: bool,
    /// A manifest is in the folder for stopped members.
    parked: bool,
    /// etcd's process.
    process: Option<EtcdProcess>,
}

impl PodState {
    /// Returns the state of the process. It is running as long as the kubelet has the manifest and may start the pod.
    fn process_state(&self) -> HostProcessState {
        if self.placed || self.process.is_some() { HostProcessState::Running } else { HostProcessState::Stopped }
    }
}

impl StaticPodDriver {
    pub(super) fn new(
        member: String,
        machine: HostMachine,
        manifest: String,
        file_check: Duration,
        log: Option<String>,
        profile_dirs: MemberDirs,
    ) -> Self {
        StaticPodDriver { member, machine, manifest, file_check, log, profile_dirs, dirs: Arc::default() }
    }

    pub(super) fn describe_driver(&self) -> String {
        format!("the static pod {} on {}", self.manifest, self.machine.machine_name())
    }

    pub(super) async fn inspect_member(&self, ctx: &CallContext<'_>) -> Result<(HostProcessState, DataOwner)> {
        let process = self.read_pod_state(ctx).await?.process_state();
        Ok((process, self.resolve_dirs(ctx).await?.read_owner(ctx, &self.machine).await?))
    }

    /// Reads the version from the tag of the image.
    pub(super) async fn etcd_version(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        Ok(manifest::image_version(&self.read_manifest(ctx).await?).map(str::to_owned))
    }

    pub(super) async fn process_id(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        Ok(self.read_pod_state(ctx).await?.process.map(|found| found.pid))
    }

    pub(super) async fn configured_name(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        Ok(self.read_etcd_config(ctx, &self.read_manifest(ctx).await?).await.name)
    }

    pub(super) async fn check_preflight(&self, ctx: &CallContext<'_>) -> Result<()> {
        let text = self.read_manifest(ctx).await?;
        self.check_start_config(ctx, &text).await?;
        self.check_movable(ctx, &text).await?;
        self.check_no_duplicate_manifest(ctx).await?;
        self.resolve_dirs(ctx).await?.check_movable(ctx, &self.machine).await
    }

    pub(super) async fn check_profile_dirs(&self, ctx: &CallContext<'_>) -> Result<()> {
        self.check_no_duplicate_manifest(ctx).await?;
        let text = self.read_manifest(ctx).await?;
        self.check_mounts(ctx, &text).await?;
        let config = self.read_etcd_config(ctx, &text).await;
        if config.data_dir.is_none() {
            let what = format!("a line with --data-dir in the manifest {}", self.manifest);
            let missing = HostError::NotFound { what, place: self.machine.machine_name() };
            return Err(
                crate::Error::from(missing).with_help("add the flag: the member's process is found by its data dir")
            );
        }
        Ok(self.resolve_dirs(ctx).await?.check_config(&self.member, &self.describe_driver(), config)?)
    }

    /// Checks that there is no copy of the manifest in its folder. A kubelet reads every file there and would run the copy as soon as the
    /// manifest is moved. With an empty data dir and `--initial-cluster-state=new`, that would start a new cluster.
    async fn check_no_duplicate_manifest(&self, ctx: &CallContext<'_>) -> Result<()> {
        let (folder, own) = split_path(&self.manifest);
        let there = list_dir(ctx, &self.machine, folder).await??.unwrap_or_default();
        let own_dir = &self.resolve_dirs(ctx).await?.data;
        for name in there.iter().filter(|name| *name != own && !name.starts_with('.')) {
            let path = format!("{folder}/{name}");
            // Something unreadable, such as a folder, is not a manifest.
            let text = self.machine.run_query(ctx, &["cat", "--", &path]).await?.stdout_text();
            if self.read_etcd_config(ctx, &text).await.data_dir.is_some_and(|dir| dir.trim_end_matches('/') == own_dir)
            {
                let (member, by) = (self.member.clone(), self.describe_driver());
                return Err(HostError::DuplicateManifest { member, by, path }.into());
            }
        }
        Ok(())
    }

    /// Reads the manifest, in the kubelet's folder or in the one for stopped members.
    pub(super) async fn read_manifest(&self, ctx: &CallContext<'_>) -> Result<String> {
        let (is_placed, _) = self.find_manifests(ctx).await?;
        let path = if is_placed { self.manifest.clone() } else { self.parked_path() };
        read_text(ctx, &self.machine, &path).await
    }

    pub(super) async fn stop(&self, ctx: &CallContext<'_>, bound: Duration) -> Result<()> {
        let pod = self.read_pod_state(ctx).await?;
        let parked = self.parked_path();
        if pod.placed {
            let (folder, _) = split_path(&parked);
            self.machine.run_action(&["mkdir", "-p", "--", folder]).await?;
            if pod.parked {
                // The manifest was recreated since the last stop. The older one is kept.
                self.move_manifest(ctx, &parked, &format!("{parked}.older-{}", current_timestamp())).await?;
            }
            self.move_manifest(ctx, &self.manifest, &parked).await?;
        }
        // The kubelet stops a process that has run for a while once it notices the moved manifest. In a crash loop the process ends
        // by itself, and the kubelet could start it again until it has noticed.
        let steady = pod.process.is_some_and(|process| process.age > self.file_check);
        let noticed = if pod.placed && !steady { self.file_check } else { Duration::ZERO };
        let (dirs, mut away_since) = (self.resolve_dirs(ctx).await?, None);
        let (moved, overdue) = (Instant::now(), self.file_check + KUBELET_DELAY);
        let mut signals = [(overdue, "TERM"), (overdue + GRACE_PERIOD, "KILL")].into_iter().peekable();
        let ended = async || {
            Ok(match dirs.find_process(ctx, &self.machine).await? {
                Some(EtcdProcess { pid, .. }) => {
                    away_since = None;
                    if let Some((_, signal)) = signals.next_if(|(after, _)| moved.elapsed() >= *after) {
                        self.end_process(ctx, &pid, signal).await?;
                    }
                    WaitStatus::NotYet(format!("process {pid} is still running"))
                }
                None if away_since.get_or_insert_with(Instant::now).elapsed() >= noticed => WaitStatus::Ready(()),
                None => WaitStatus::NotYet("the kubelet may not have noticed the moved manifest yet".to_owned()),
            })
        };
        let left = || format!("the manifest was moved to {parked}, so the kubelet stops the pod");
        match poll_until(ctx, &format!("{} has stopped", self.describe_driver()), bound + overdue + noticed, ended)
            .await
        {
            Err(source) if source.code() == WaitTimedOut::CODE => {
                // Without a working kubelet the member keeps serving, but it would stop for good once the kubelet is back.
                self.move_manifest(ctx, &parked, &self.manifest).await?;
                let left = format!(
                    "a stop of {} was requested, but the kubelet did not react and the manifest was moved back",
                    self.describe_driver()
                );
                Err(crate::Error::from(HostError::StillPending { left, source })
                    .with_help("check that the kubelet is running there"))
            }
            ended => ended.map_err(with_state_left(left)),
        }
    }

    /// Sends a signal to an etcd that has outlived its manifest. Without a kubelet it is left alone: nobody would start it again.
    async fn end_process(&self, ctx: &CallContext<'_>, pid: &str, signal: &str) -> Result<()> {
        if self.is_kubelet_running(ctx).await? {
            let outcome = match self.machine.run_action(&["kill", "-s", signal, pid]).await {
                Ok(_) => format!("etcd got SIG{signal}"),
                Err(error) => error.to_string(),
            };
            let message = format!(
                "the kubelet has not stopped {}, as when it reaches no API server; {outcome}",
                self.describe_driver()
            );
            ctx.send_event(&OperationEvent::Warning { message });
        }
        Ok(())
    }

    /// Restarts a kubelet that runs but has not started the pod.
    async fn restart_kubelet(&self, ctx: &CallContext<'_>) -> Result<()> {
        if self.is_kubelet_running(ctx).await? {
            // RKE2 runs its kubelet itself, and a unit of that name would be a second one.
            let is_unit =
                self.machine.read_output(ctx, &["systemctl", "is-active", "--", "kubelet.service"]).await.is_ok();
            let is_restarted = is_unit && self.machine.run_action(&RESTART_KUBELET).await.is_ok();
            let outcome = if is_restarted { "it was restarted" } else { "restart the kubelet there" };
            let message = format!(
                "the kubelet has not started {}, as when it reaches no API server; {outcome}",
                self.describe_driver()
            );
            ctx.send_event(&OperationEvent::Warning { message });
        }
        Ok(())
    }

    pub(super) async fn is_kubelet_running(&self, ctx: &CallContext<'_>) -> Result<bool> {
        Ok(!list_processes(ctx, &self.machine, "kubelet,kubelite,hyperkube").await?.is_empty())
    }

    /// Returns the path of etcd's config file, if it has one.
    pub(super) async fn locate_config_file(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        let text = self.read_manifest(ctx).await?;
        Ok(config_file_path(&text, &EtcdMounts::parse_manifest(&text).unwrap_or_default()))
    }

    /// Writes variables of a start configuration into the parked manifest, or into its config file.
    async fn write_variables(&self, ctx: &CallContext<'_>, variables: &[(&str, String)]) -> Result<()> {
        let parked = self.parked_path();
        let text = read_text(ctx, &self.machine, &parked).await?;
        self.check_start_config(ctx, &text).await?;
        let mut new = manifest::extend_startup_probe(&text);
        if let Some(file) = self.locate_config_file(ctx).await? {
            let old = read_text(ctx, &self.machine, &file).await?;
            replace_file(&self.machine, &file, Some(&old), &set_in_config_file(&old, variables)).await?;
        } else {
            new = manifest::set_start_flags(&new, variables);
        }
        // A kubelet does not read this folder, so the backup may stay next to the manifest.
        Ok(replace_file(&self.machine, &parked, Some(&text), &new).await?)
    }

    pub(super) async fn start(
        &self,
        ctx: &CallContext<'_>,
        with: Option<&StartConfiguration>,
        bound: Duration,
    ) -> Result<()> {
        let (pod, parked) = (self.read_pod_state(ctx).await?, self.parked_path());
        if let Some(with) = with {
            if pod.process_state() != HostProcessState::Stopped {
                return Err(self.running_error("so it would ignore its start settings").into());
            }
            self.write_variables(ctx, &with.to_variables()).await?;
        }
        if !pod.placed {
            self.move_manifest(ctx, &parked, &self.manifest).await?;
        }
        let left = || "the manifest is in place, so the kubelet starts the pod".to_owned();
        self.wait_until_stable(ctx, bound).await.map_err(with_state_left(left)).map_err(|error| match error.code() {
            WaitTimedOut::CODE => {
                error.with_help("restart the kubelet there: one that reaches no API server starts no changed manifest")
            }
            _ => error,
        })
    }

    /// Waits until the same process has kept running for a second, or fails if it exits.
    async fn wait_until_stable(&self, ctx: &CallContext<'_>, bound: Duration) -> Result<()> {
        let mut first: Option<(String, Instant)> = None;
        let (what, dirs) = (format!("{} stays running", self.describe_driver()), self.resolve_dirs(ctx).await?);
        let overdue = self.file_check + KUBELET_DELAY;
        let mut placed = Some(Instant::now());
        let ended = poll_until(ctx, &what, bound + overdue, async || {
            let found = dirs.find_process(ctx, &self.machine).await?;
            if found.is_none() && first.is_none() && placed.take_if(|placed| placed.elapsed() >= overdue).is_some() {
                self.restart_kubelet(ctx).await?;
            }
            Ok(match (found.map(|found| found.pid), &first) {
                (pid, Some((known, _))) if pid.as_ref() != Some(known) => WaitStatus::Ready(true),
                (_, Some((_, since))) if since.elapsed() >= STABLE_TIME => WaitStatus::Ready(false),
                (Some(pid), None) => {
                    first = Some((pid, Instant::now()));
                    WaitStatus::NotYet("it is running".to_owned())
                }
                (_, Some(_)) => WaitStatus::NotYet("it is running".to_owned()),
                (None, None) => WaitStatus::NotYet("the kubelet has not started it yet".to_owned()),
            })
        });
        if !ended.await? {
            return Ok(());
        }
        let lines = end_of_log(&self.read_log(ctx).await.unwrap_or_default(), SHOWN_LOG_LINES);
        Err(HostError::ExitedAfterStart { member: self.member.clone(), by: self.describe_driver(), lines }.into())
    }

    pub(super) async fn archive_data(&self, ctx: &CallContext<'_>, new: Option<&StagedData>) -> Result<Option<String>> {
        if self.read_pod_state(ctx).await?.process_state() != HostProcessState::Stopped {
            return Err(self.running_error("so its data dir was not changed").into());
        }
        if new.is_none() {
            // Somebody may put the manifest back while the data dir is empty.
            self.write_variables(ctx, &flags::join_only_variable()).await?;
        }
        self.resolve_dirs(ctx).await?.archive_data(ctx, &self.machine, new).await
    }

    pub(super) async fn read_log(&self, ctx: &CallContext<'_>) -> Result<Vec<String>> {
        let Some(file) = self.find_log_file(ctx).await? else { return Ok(Vec::new()) };
        let text = self.machine.read_output(ctx, &["tail", "-n", READ_LOG_LINES, "--", &file]).await?;
        Ok(text.lines().map(|line| strip_log_prefix(line).to_owned()).collect())
    }

    /// Finds the newest log of a container named etcd in a pod whose name begins with `etcd-`.
    async fn find_log_file(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        if let Some(file) = &self.log {
            return Ok(Some(file.clone()));
        }
        let words = ["find", POD_LOGS, "-path", "*_etcd-*/etcd/*.log", "-printf", "%T@ %p\n"];
        let found = self.machine.run_query(ctx, &words).await?.stdout_text();
        let found = found.lines().filter_map(|line| line.split_once(' '));
        let newest = found.max_by(|(a, _), (b, _)| parse_number(a).total_cmp(&parse_number(b)));
        Ok(newest.map(|(_, path)| path.to_owned()))
    }

    async fn read_pod_state(&self, ctx: &CallContext<'_>) -> Result<PodState> {
        let (placed, parked) = self.find_manifests(ctx).await?;
        Ok(PodState { placed, parked, process: self.resolve_dirs(ctx).await?.find_process(ctx, &self.machine).await? })
    }

    /// Tells whether the manifest is in the kubelet's folder, and whether one is in the folder for stopped members.
    pub(super) async fn find_manifests(&self, ctx: &CallContext<'_>) -> Result<(bool, bool)> {
        let there = async |path: &str| -> Result<bool> {
            let (folder, name) = split_path(path);
            Ok(list_dir(ctx, &self.machine, folder)
                .await??
                .is_some_and(|names| names.iter().any(|known| known == name)))
        };
        let (placed, parked) = (there(&self.manifest).await?, there(&self.parked_path()).await?);
        if !placed && !parked {
            let what = format!("the manifest {}", self.manifest);
            let missing = HostError::NotFound { what, place: self.machine.machine_name() };
            return Err(crate::Error::from(missing).with_help(
                "if you moved the manifest by hand, move it back, or into the folder etcdsh-parked next to its own",
            ));
        }
        Ok((placed, parked))
    }

    fn running_error(&self, consequence: &'static str) -> HostError {
        HostError::ProcessRunning { member: self.member.clone(), by: self.describe_driver(), consequence }
    }

    /// Checks that a start configuration can be written into the manifest, or into its config file.
    async fn check_start_config(&self, ctx: &CallContext<'_>, text: &str) -> Result<()> {
        self.check_mounts(ctx, text).await?;
        let config = self.read_etcd_config(ctx, text).await;
        let unfit = match config_file_path(text, &EtcdMounts::parse_manifest(text).unwrap_or_default()) {
            Some(file) => {
                find_config_file_problem(&file, &read_config_file(ctx, &self.machine, &file).await, &self.member)
            }
            None => manifest::find_manifest_problem(text)
                .map(|why| (why, "write etcd's flags into the manifest as kubeadm does, one per line")),
        };
        let link = self.machine.run_query(ctx, &["readlink", "--", &self.manifest]).await?.stdout_text();
        let is_relative = !link.is_empty() && !link.starts_with('/');
        let link_problem = is_relative.then(|| {
            let why =
                format!("its manifest is a relative link to {}, which breaks in the folder {PARKED}", link.trim_end());
            (why, "use an absolute path in the link")
        });
        if let Some((why, help)) = link_problem.or(unfit) {
            let (member, by) = (self.member.clone(), self.describe_driver());
            return Err(HostError::StartConfigIgnored { member, by, why, help: help.to_owned() }.into());
        }
        Ok(self.resolve_dirs(ctx).await?.check_config(&self.member, &self.describe_driver(), config)?)
    }

    /// Moves a manifest and checks that it was moved.
    async fn move_manifest(&self, ctx: &CallContext<'_>, from: &str, to: &str) -> Result<()> {
        let done = self.machine.run_action(&["mv", "-n", "-T", "--", from, to]).await?;
        if list_dir(ctx, &self.machine, from).await??.is_some() {
            let (path, place) = (from.to_owned(), self.machine.machine_name());
            return Err(HostError::MoveFailed { path, place, said: done.stderr }.into());
        }
        // A power cut must not bring the manifest back to an empty data dir.
        Ok(sync_paths(&self.machine, &[split_path(from).0, split_path(to).0]).await?)
    }

    pub(super) fn parked_path(&self) -> String {
        let (folder, name) = split_path(&self.manifest);
        format!("{}/{PARKED}/{name}", split_path(folder).0)
    }
}

fn split_path(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

fn current_timestamp() -> String {
    chrono::Utc::now().format(TIMESTAMP_FORMAT).to_string()
}

fn parse_number(text: &str) -> f64 {
    text.parse().unwrap_or_default()
}

/// Removes the prefix that the container runtime adds to each log line: time, stream, and `F` or `P` for a full or partial line.
fn strip_log_prefix(line: &str) -> &str {
    let rest = || {
        let (_, rest) = line.split_once(' ')?;
        let (stream, rest) = rest.split_once(' ')?;
        let (_, rest) = rest.split_once(' ')?;
        matches!(stream, "stdout" | "stderr").then_some(rest)
    };
    rest().unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("2026-01-02T03:04:05.678Z stderr F {\"msg\":\"a b\"}", "{\"msg\":\"a b\"}")]
    #[case("{\"msg\":\"a b\"}", "{\"msg\":\"a b\"}")]
    #[case("panic: tocommit(9) is out of range", "panic: tocommit(9) is out of range")]
    fn runtime_prefix_is_removed_from_log_lines(#[case] line: &str, #[case] expected: &str) {
        assert_eq!(strip_log_prefix(line), expected);
    }
}
