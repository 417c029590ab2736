//! The wait after a start. It ends early if a process exits or keeps restarting, or if the cluster rejects the login.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::wait::{WaitStatus, WaitTimedOut, poll_until};
use etcdsh_client::rpc::Cluster;
use etcdsh_host::{HostProcessState, MemberDriver};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::members::{ObserveDepth, observe_cluster};
use etcdsh_observe::view::ClusterView;

use crate::engine::{Executor, RunningStep, describe_health};
use crate::plan::hosts::{MemberExited, run_on_all};

/// The interval between checks of the hosts.
const HOST_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time after which a rejection is not due to a token from before the start.
const REJECTION_TIME: Duration = Duration::from_secs(2);

/// The members that a wait is about, and its limits.
pub(crate) struct StartWait<'w> {
    pub(crate) members: Vec<&'w str>,
    /// Completes "waiting until".
    pub(crate) goal: String,
    pub(crate) timeout: Duration,
    /// The connection to a new cluster, in place of that of the run.
    pub(crate) new_cluster: Option<&'w Arc<Cluster>>,
    /// The number of exits that a supervisor may repair, as when an address is not ready at boot.
    pub(crate) tolerated_exits: usize,
    /// Selects further failures of an observation that end the wait.
    pub(crate) is_final: fn(&Error) -> bool,
}

impl<'w> StartWait<'w> {
    pub(crate) fn new(members: impl IntoIterator<Item = &'w str>, timeout: Duration) -> Self {
        let members = members.into_iter().collect();
        let goal = "the started members are healthy".to_owned();
        StartWait { members, goal, timeout, new_cluster: None, tolerated_exits: 1, is_final: |_| false }
    }

    /// For the one member of a step, in a cluster that has responded before.
    pub(crate) fn for_step(step: &RunningStep<'w>, timeout: Duration) -> Self {
        StartWait {
            goal: format!("the cluster confirms the {} step", step.action.word()),
            is_final: |error| error.code() == codes::CLUSTER_MISMATCH,
            ..Self::new(step.action.host_name(), timeout)
        }
    }
}

impl Executor<'_> {
    /// Observes the cluster until `assess` reports that it is ready, keeps that view, and describes its health.
    pub(crate) async fn await_started(
        &self,
        wait: StartWait<'_>,
        mut assess: impl FnMut(&ClusterView) -> Result<WaitStatus<()>>,
    ) -> Result<String> {
        let ctx = self.ctx;
        let cluster = wait.new_cluster.unwrap_or(self.cluster);
        let mut processes = self.watch_processes(&wait.members)?;
        let mut last_host_check: Option<Instant> = None;
        let mut rejected_since = None;

        let check = async || {
            if last_host_check.is_none_or(|last| last.elapsed() >= HOST_CHECK_INTERVAL) {
                run_on_all(&mut processes, async |process| process.check(ctx, wait.tolerated_exits).await).await?;
                last_host_check = Some(Instant::now());
            }

            let failure = match ctx.run_cancellable(observe_cluster(cluster, ObserveDepth::Reads)).await {
                Ok(view) => {
                    let WaitStatus::NotYet(status) = assess(&view)? else { return Ok(WaitStatus::Ready(view)) };
                    let Err(rejection) = view.require_access() else {
                        rejected_since = None;
                        return Ok(WaitStatus::NotYet(status));
                    };
                    rejection
                }
                Err(error) => error,
            };
            ctx.check_cancelled()?;

            let is_final = if is_rejected_login(&failure) {
                rejected_since.get_or_insert_with(Instant::now).elapsed() >= REJECTION_TIME.min(wait.timeout / 2)
            } else {
                (wait.is_final)(&failure)
            };
            if is_final { Err(failure) } else { Ok(WaitStatus::NotYet(failure.to_single_line())) }
        };

        let waited = poll_until(ctx, &wait.goal, wait.timeout, check).await;
        if waited.as_ref().is_err_and(|error| error.code() == WaitTimedOut::CODE)
            && let Some(ended) = processes.iter().find(|process| process.exits > 0)
        {
            return Err(ended.explain_exit(ctx).await);
        }

        let view = waited?;
        let health = describe_health(&view);
        self.keep_view(view);
        Ok(health)
    }

    fn watch_processes(&self, members: &[&str]) -> Result<Vec<WatchedProcess>> {
        // A closure replaces the drivers.
        if self.closures.has_closure() {
            return Ok(Vec::new());
        }

        let mut processes = Vec::new();
        for name in members {
            if let Some(host) = find_driver(self.ctx, name)? {
                processes.push(WatchedProcess { host, pid: None, is_checked: false, exits: 0 });
            }
        }
        Ok(processes)
    }
}

pub(crate) fn is_rejected_login(error: &Error) -> bool {
    [codes::UNAUTHENTICATED, codes::PERMISSION_DENIED].contains(&error.code())
}

/// The process of a started member. Under a supervisor, only another process ID shows that it has exited.
struct WatchedProcess {
    host: MemberDriver,
    pid: Option<String>,
    is_checked: bool,
    exits: usize,
}

impl WatchedProcess {
    async fn check(&mut self, ctx: &CallContext<'_>, tolerated_exits: usize) -> Result<()> {
        // A host that does not respond shows no exit.
        let Ok(pid) = self.host.process_id(ctx).await else { return Ok(()) };

        // The start has seen a process, so one that is missing at the first check has exited too.
        let has_exited = if self.is_checked { self.pid.is_some() && pid != self.pid } else { pid.is_none() };
        self.exits += usize::from(has_exited);
        self.is_checked = true;
        self.pid = pid;

        let is_stopped =
            self.pid.is_none() && matches!(self.host.process_state(ctx).await, Ok(HostProcessState::Stopped));
        if is_stopped || self.exits > tolerated_exits {
            return Err(self.explain_exit(ctx).await);
        }
        Ok(())
    }

    async fn explain_exit(&self, ctx: &CallContext<'_>) -> Error {
        let log = self.host.last_log(ctx).await.unwrap_or_default();
        MemberExited { member: self.host.member_name().to_owned(), host: self.host.describe_driver(), log }.into()
    }
}
