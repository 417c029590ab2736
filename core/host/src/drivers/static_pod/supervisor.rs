//! What a node shows of its kubelet and of a static pod's restarts. The API server may be down, so the facts come from
//! the process table and from the pod's logs, which the kubelet names after the restart count.

use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::units::quote_argument;

use super::{StaticPodDriver, split_path};
use crate::drivers::systemd::UnitState;
use crate::process::supervisor::{ExitTimes, ProcessEnding, ProcessExit, SupervisorKind, SupervisorReport, parse_time};
use crate::{DataOwner, DiskAccess, HostError, ProcessControl};

impl StaticPodDriver {
    pub(super) async fn read_report(&self, ctx: &CallerContext<'_>) -> Result<SupervisorReport> {
        let (mut report, process, log) =
            tokio::try_join!(self.read_kubelet(ctx), self.find_process(ctx), self.find_log_file(ctx))?;
        report.uptime = process.map(|process| process.age);

        let Some(log) = log else { return Ok(report) };
        let (directory, name) = split_path(&log);
        let Ok(restarts) = name.trim_end_matches(".log").parse::<u64>() else { return Ok(report) };
        report.restarts = Some(restarts);

        if report.uptime.is_none() {
            report.last_exit = self.read_exit(ctx, &log).await;
        } else if report.may_be_looping() {
            report.last_exit = self.read_exit(ctx, &format!("{directory}/{}.log", restarts.saturating_sub(1))).await;
        }
        Ok(report)
    }

    /// Fails if no kubelet runs that could start the pod.
    pub(super) async fn check_kubelet(&self, ctx: &CallerContext<'_>) -> Result<()> {
        if self.is_kubelet_running(ctx).await? {
            return Ok(());
        }
        let report = self.read_kubelet(ctx).await?;
        if !report.is_down() {
            return Ok(());
        }

        let mut repair = report.suggest_start();
        let pod = self.read_pod_state(ctx).await?;
        if pod.placed && pod.process.is_none() && !matches!(self.read_owner(ctx).await?, DataOwner::Member { .. }) {
            repair = format!("{}. Then {repair}", self.suggest_parking());
        }

        let member = self.site.member.clone();
        Err(HostError::NoKubelet { member, place: self.site.machine.machine_name(), repair }.into())
    }

    fn suggest_parking(&self) -> String {
        let directory = quote_argument(split_path(&self.parked_path()).0);
        format!(
            "first run `mkdir -p {directory} && mv -b {} {directory}`, because etcd could bootstrap a new cluster \
             without its data",
            quote_argument(&self.manifest)
        )
    }

    async fn read_kubelet(&self, ctx: &CallerContext<'_>) -> Result<SupervisorReport> {
        let mut report = SupervisorReport { kind: SupervisorKind::Kubelet, ..SupervisorReport::default() };

        // A user who cannot see process 1 would not see a kubelet either.
        let is_running = self.is_kubelet_running(ctx).await?;
        if is_running || self.read_time_since_boot(ctx).await.is_some() {
            report.is_running = Some(is_running);
        }

        // RKE2 runs its kubelet itself.
        let unit = if self.manifest.contains("/rke2/") { "rke2-server.service" } else { "kubelet.service" };
        if let Ok(Some(state)) = UnitState::read_for_report(ctx, &self.site.machine, unit).await {
            report.unit = Some(unit.to_owned());
            report.starts_at_boot = state.starts_at_boot();
        }
        Ok(report)
    }

    /// Reads how the process of a log has ended. Returns none if the node has booted since its start, or the manifest
    /// was moved or edited, because that is a deliberate restart.
    async fn read_exit(&self, ctx: &CallerContext<'_>, log: &str) -> Option<ProcessExit> {
        let machine = &self.site.machine;
        let (head, placed, end) = tokio::join!(
            machine.read_head(ctx, log),
            self.read_file_time(ctx, &self.manifest, "%C@"),
            self.read_file_time(ctx, log, "%T@"),
        );
        let start = head.ok()?.split(' ').next().and_then(parse_time).or(end)?;
        if start < placed? {
            return None;
        }

        let now = machine.read_clock(ctx).await.ok()?;
        let (since_boot, lines) = tokio::join!(self.read_time_since_boot(ctx), self.read_log_file(ctx, log));
        if now.saturating_sub(start).as_secs() > since_boot?.as_secs() {
            return None;
        }
        Some(ProcessExit::new(ProcessEnding::Unknown, Some(ExitTimes::new(start, end?, now)), &lines.ok()?))
    }

    /// Reads a time of a file, which `format` selects in the syntax of `find -printf`.
    async fn read_file_time(&self, ctx: &CallerContext<'_>, path: &str, format: &str) -> Option<Duration> {
        let seconds = self.site.machine.read_output(ctx, &["find", path, "-printf", format]).await.ok()?;
        Duration::try_from_secs_f64(seconds.parse().ok()?).ok()
    }

    /// Reads the age of process 1. If the node is a container, the uptime of the kernel is that of another host.
    async fn read_time_since_boot(&self, ctx: &CallerContext<'_>) -> Option<Duration> {
        let seconds = self.site.machine.read_output(ctx, &["ps", "-p", "1", "-o", "etimes="]).await.ok()?;
        seconds.trim().parse().ok().map(Duration::from_secs)
    }
}
