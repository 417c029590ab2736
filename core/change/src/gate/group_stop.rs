//! Stops several members at once, and starts them again if the run turns back.

use std::time::Duration;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::Result;
use etcdsh_base::wait::sleep;
use etcdsh_client::profile::DefaultLimit;
use etcdsh_host::DataOwner;
use etcdsh_observe::call::context::CallContext;

use super::MemberGate;
use crate::engine::RunningStep;
use crate::plan::hosts::run_on_all;

/// The timeout of a connection to a client port.
const CONNECT_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(1);
/// The time for which a member may shut down when all members stop. etcd commits its database every 100 ms.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);
const PORT_CHECK_PAUSE: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopScope {
    SomeMembers,
    WholeCluster,
}

impl RunningStep<'_> {
    /// Stops the members of the step, and kills the frozen ones.
    pub(crate) async fn stop_together(&self, scope: StopScope, frozen: &[String]) -> Result<()> {
        let names = self.action.stopped_members();
        let gates: Vec<_> = names.into_iter().map(|name| self.open_gate(name)).collect::<Result<_>>()?;

        // Members without a WAL come first. They fail to start only while another member tells them that their cluster
        // exists, and could otherwise bootstrap it again.
        let owners = join_all(gates.iter().map(|gate| gate.host.read_owner(self.ctx))).await;
        let (with_wal, without): (Vec<_>, Vec<_>) =
            gates.iter().zip(owners).partition(|(_, owner)| matches!(owner, Ok(DataOwner::Member { .. })));

        if scope == StopScope::WholeCluster {
            join_all(with_wal.iter().map(|(gate, _)| gate.note_if_running())).await;
        }

        for group in [without, with_wal] {
            run_on_all(group, async |(gate, _)| gate.fence(scope, frozen).await).await?;
        }

        if let Some(restore) = self.restore {
            restore.mark_wals(self.ctx).await;
        }
        Ok(())
    }

    /// Starts the members again that were running when the run stopped the whole cluster. The error of the run names
    /// those that stay down.
    pub(super) async fn start_served(&self) {
        let ctx = &self.ctx.without_cancellation();
        let start = async |name: &String| self.open_gate(name)?.switch.start(ctx, None, self.timeout).await;

        if let Err(error) = run_on_all(&self.gate.served.take(), start).await {
            ctx.warn(format!("cannot start a member with its old data: {}", error.to_single_line()));
        }
    }
}

impl MemberGate<'_> {
    async fn note_if_running(&self) {
        if self.host.process_id(self.step.ctx).await.is_ok_and(|pid| pid.is_some()) {
            self.step.gate.served.borrow_mut().insert(self.host.member_name().to_owned());
        }
    }

    async fn fence(&self, scope: StopScope, frozen: &[String]) -> Result<()> {
        let is_frozen = frozen.iter().any(|name| name == self.host.member_name());
        let stop = self.begin_stop()?.fence(self.step.ctx, is_frozen, self.step.timeout);
        if scope == StopScope::WholeCluster { self.shorten_stop(stop).await } else { stop.await }?;

        self.record_stop(true);
        Ok(())
    }

    /// Awaits the stop of a member while all others stop too. etcd would wait seven seconds for its watchers to leave,
    /// and the leader as long for a successor. It closes its client port before both. That shows that its process
    /// manager is stopping it, and will not start it again, so it is killed then.
    async fn shorten_stop(&self, stop: impl Future<Output = Result<()>>) -> Result<()> {
        let ctx = self.step.ctx;
        let mut responding = self.step.view.members.iter().filter(|listed| listed.known_status().is_some());
        let member = responding.find(|listed| listed.member.name == self.host.member_name());
        let Some(endpoint) = member.and_then(|member| member.endpoint.as_ref()) else {
            return stop.await;
        };
        if endpoint.socket_path().is_some() || is_port_closed(ctx, endpoint).await {
            return stop.await;
        }

        let kill = async {
            while !is_port_closed(ctx, endpoint).await {
                sleep(PORT_CHECK_PAUSE).await;
            }
            sleep(SHUTDOWN_GRACE).await;
            self.switch.cut_shutdown_short(ctx).await;
        };

        let mut stop = std::pin::pin!(stop);
        tokio::select! {
            stopped = &mut stop => stopped,
            () = kill => stop.await,
        }
    }
}

async fn is_port_closed(ctx: &CallContext<'_>, endpoint: &Endpoint) -> bool {
    let connection = tokio::net::TcpStream::connect((endpoint.host().to_owned(), endpoint.port()));
    let Ok(Err(error)) = tokio::time::timeout(ctx.limits().at_least(CONNECT_TIMEOUT), connection).await else {
        return false;
    };
    error.kind() == std::io::ErrorKind::ConnectionRefused
}
