//! Waits for the shutdowns that hosts have scheduled. Their members look healthy until then, so the guards would let
//! another member go down at the same time.

use std::collections::BTreeSet;
use std::time::Instant;

use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::units::{escape_word, format_seconds};
use etcdsh_base::wait::{MAX_PAUSE, WaitStatus, WaitTimedOut, poll_until, sleep_cancellable};
use etcdsh_host::{BootPhase, HostBoot};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::ClusterView;
use futures_util::future::join_all;

use super::Executor;

const SHUTDOWN_REMEDY: &str = "wait until the host is back, or cancel its shutdown there with shutdown -c";

/// Reads the boots of the members' hosts. That of a host which cannot be read is none.
pub(crate) async fn read_boots(ctx: &CallContext<'_>, view: &ClusterView) -> Vec<(String, Option<HostBoot>)> {
    let mut reads = Vec::new();
    for member in &view.members {
        // ssh would hang on a host that is powered off.
        if !view.is_host_unresponsive(member)
            && let Ok(Some(host)) = find_driver(ctx, &member.member.name)
            && host.reaches_host()
        {
            reads.push(async move { (host.member_name().to_owned(), host.read_boot(ctx).await.ok()) });
        }
    }
    join_all(reads).await
}

fn describe_shutdown(member: &str, boot: &HostBoot) -> Option<String> {
    let member = escape_word(member);
    match boot.phase {
        BootPhase::ShutdownAt(time) => Some(format!("the host of {member} shuts down at {}", format_seconds(time.0))),
        BootPhase::Stopping => Some(format!("the host of {member} is shutting down")),
        BootPhase::Starting | BootPhase::Running => None,
    }
}

/// Returns a refusal for each host that is about to go down.
pub async fn list_shutdowns(ctx: &CallContext<'_>, view: &ClusterView) -> Vec<StepRefusal> {
    let mut refusals = Vec::new();
    for (member, boot) in read_boots(ctx, view).await {
        if let Some(message) = boot.and_then(|boot| describe_shutdown(&member, &boot)) {
            refusals.push(refusal(RefusalCode::ShutdownScheduled, message, SHUTDOWN_REMEDY));
        }
    }
    refusals
}

impl Executor<'_> {
    /// Waits until no host has a shutdown scheduled, and the members of those that had one are back.
    pub(crate) async fn await_shutdowns(&self) -> Result<()> {
        if self.allows(RefusalCode::ShutdownScheduled) {
            return Ok(());
        }

        let view = self.last_view.borrow().clone();
        let start = Instant::now();
        let mut awaited = BTreeSet::new();
        let mut status = String::new();
        let check = async || {
            let boots = read_boots(self.ctx, &view).await;
            self.ctx.check_cancelled()?;
            let pending = match self.find_pending_host(&boots, &mut awaited) {
                Some(pending) => Some(pending),
                None => self.find_absent_member(&awaited).await,
            };
            let Some(pending) = pending else { return Ok(WaitStatus::Ready(())) };

            let mut phases = boots.iter().filter_map(|(_, boot)| Some(boot.as_ref()?.phase));
            if start.elapsed() > self.timeout + super::CONNECTION_SETTLE_TIME.min(self.timeout)
                && phases.any(|phase| matches!(phase, BootPhase::ShutdownAt(_)))
            {
                return Err(ShutdownPending { status: pending }.into());
            }

            status.clone_from(&pending);
            sleep_cancellable(self.ctx, 5 * MAX_PAUSE).await?;
            Ok(WaitStatus::NotYet(pending))
        };

        let waited = poll_until(self.ctx, "no host is going down", self.timeout + self.boot_timeout(), check).await;
        if !awaited.is_empty() {
            self.has_applied_step.set(true);
        }
        match waited {
            Err(error) if error.code() == WaitTimedOut::CODE => Err(ShutdownPending { status }.into()),
            waited => waited,
        }
    }

    /// Describes a host that is going down or is down, and adds the members of all such hosts to `awaited`.
    fn find_pending_host(
        &self,
        boots: &[(String, Option<HostBoot>)],
        awaited: &mut BTreeSet<String>,
    ) -> Option<String> {
        let mut readable = self.readable_hosts.borrow_mut();
        let mut pending = None;

        for (member, boot) in boots {
            if let Some(boot) = boot {
                readable.insert(member.clone());
                let Some(shutdown) = describe_shutdown(member, boot) else { continue };
                pending = Some(shutdown);
            } else {
                // A closure may have scheduled a shutdown, and in its last five minutes only root can log in.
                let may_be_closed = self.closures.calls_user_code() && readable.contains(member);
                if !may_be_closed && !awaited.contains(member) {
                    continue;
                }
                pending = Some(format!("the host of {} accepts no login", escape_word(member)));
            }
            awaited.insert(member.clone());
        }
        pending
    }

    async fn find_absent_member(&self, awaited: &BTreeSet<String>) -> Option<String> {
        if awaited.is_empty() {
            return None;
        }

        let view = match self.observe_members().await {
            Ok(view) => view,
            Err(error) => return Some(error.to_single_line()),
        };
        let absent =
            view.members.iter().find(|listed| awaited.contains(&listed.member.name) && !listed.is_serving())?;
        Some(format!("{} is not back from the shutdown of its host", absent.member.display_name()))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("no further member is stopped, because {status}")]
#[info(code = "shutdown_scheduled")]
#[help("{SHUTDOWN_REMEDY}; a longer `--wait` awaits it")]
struct ShutdownPending {
    status: String,
}
