//! Waits for the shutdowns that hosts have scheduled. Their members look healthy until then, so the guards would let
//! another member go down at the same time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::id::MemberId;
use etcdsh_base::units::{UtcTimestamp, escape_word, format_seconds};
use etcdsh_base::wait::{MAX_PAUSE, WaitStatus, WaitTimedOut, poll_until, sleep_cancellable};
use etcdsh_host::{BootPhase, MemberDriver};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::ClusterView;

use super::Executor;

const SHUTDOWN_REMEDY: &str = "wait until the host is back, or cancel its shutdown there with shutdown -c";
/// The time beyond `--wait` that a member has to come back from its restart, or to be repaired.
const RESTART_MARGIN: Duration = Duration::from_secs(3600);
/// Allows for a host whose clock is ahead.
const CLOCK_MARGIN: Duration = Duration::from_secs(60);

/// What a shutdown means for a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownTiming {
    /// The restart waits until the host is back.
    Imminent,
    /// It is too far away to wait for, and too near to ignore.
    Blocking,
    Distant,
}

impl ShutdownTiming {
    fn of_phase(phase: BootPhase, now: UtcTimestamp, wait: Duration) -> Self {
        let BootPhase::ShutdownAt(time) = phase else { return Self::Imminent };
        let remaining = Duration::from_nanos(u64::try_from(time.0.saturating_sub(now.0)).unwrap_or(0));

        if remaining > wait + RESTART_MARGIN {
            Self::Distant
        } else if remaining > wait + CLOCK_MARGIN {
            Self::Blocking
        } else {
            Self::Imminent
        }
    }
}

/// Reads a fact from the host of each member, and returns it with the member's name.
pub(crate) async fn read_from_hosts<T>(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    read: impl AsyncFn(&MemberDriver) -> T,
) -> Vec<(String, T)> {
    let mut hosts = Vec::new();
    for member in &view.members {
        // ssh would hang on a host that is powered off.
        if !view.is_host_unresponsive(member)
            && let Ok(Some(host)) = find_driver(ctx, &member.member.name)
            && host.reaches_host()
        {
            hosts.push(host);
        }
    }

    join_all(hosts.iter().map(async |host| (host.member_name().to_owned(), read(host).await))).await
}

async fn read_phases(ctx: &CallContext<'_>, view: &ClusterView) -> Vec<(String, Option<BootPhase>)> {
    read_from_hosts(ctx, view, async |host| host.read_boot_phase(ctx).await).await
}

fn describe_shutdown(member: &str, phase: BootPhase) -> Option<String> {
    let member = escape_word(member);
    match phase {
        BootPhase::ShutdownAt(time) => Some(format!("the host of {member} shuts down at {}", format_seconds(time.0))),
        BootPhase::LoginClosed => Some(format!("the host of {member} shuts down within five minutes")),
        BootPhase::Stopping => Some(format!("the host of {member} is shutting down")),
        BootPhase::Starting | BootPhase::Running => None,
    }
}

/// Returns a refusal for each host that will go down, and what that means for a restart with this `--wait`.
pub async fn list_shutdowns(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    wait: Duration,
) -> Vec<(StepRefusal, ShutdownTiming)> {
    let mut shutdowns = Vec::new();
    for (member, phase) in read_phases(ctx, view).await {
        if let Some(phase) = phase
            && let Some(message) = describe_shutdown(&member, phase)
        {
            let timing = ShutdownTiming::of_phase(phase, UtcTimestamp::now(), wait);
            shutdowns.push((refusal(RefusalCode::ShutdownScheduled, message, SHUTDOWN_REMEDY), timing));
        }
    }
    shutdowns
}

/// Refuses to stop a serving voter while the host of another member has a shutdown scheduled. Even a distant one
/// counts, because nothing tells how long the voter stays stopped.
pub(crate) async fn check_no_other_shutdown(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    stopped: MemberId,
) -> Result<()> {
    let is_serving_voter = view.voters().any(|voter| voter.member.id == stopped && voter.is_serving());
    if !is_serving_voter {
        return Ok(());
    }

    let mut others = view.clone();
    others.members.retain(|listed| listed.member.id != stopped);
    match list_shutdowns(ctx, &others, Duration::ZERO).await.pop() {
        Some((shutdown, _)) => Err(OtherShutdown(shutdown.message).into()),
        None => Ok(()),
    }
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
            let phases = self.read_relevant_phases(&view).await;
            self.ctx.check_cancelled()?;
            let pending = match self.find_pending_host(&phases, &mut awaited) {
                Some(pending) => Some(pending),
                None => self.find_absent_member(&awaited).await,
            };
            let Some(pending) = pending else { return Ok(WaitStatus::Ready(())) };

            let is_overdue = start.elapsed() > self.timeout + super::CONNECTION_SETTLE_TIME.min(self.timeout);
            let mut scheduled =
                phases.iter().filter_map(|(_, phase)| *phase).filter(|phase| matches!(phase, BootPhase::ShutdownAt(_)));
            if scheduled.any(|phase| is_overdue || self.assess_timing(phase) != ShutdownTiming::Imminent) {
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

    fn assess_timing(&self, phase: BootPhase) -> ShutdownTiming {
        ShutdownTiming::of_phase(phase, UtcTimestamp::now(), self.timeout)
    }

    /// Omits the distant shutdowns from before the run. A hook that schedules one would do so on every host.
    async fn read_relevant_phases(&self, view: &ClusterView) -> Vec<(String, Option<BootPhase>)> {
        let mut phases = read_phases(self.ctx, view).await;

        let mut readable = self.readable_hosts.borrow_mut();
        phases.retain(|(member, phase)| {
            let Some(phase) = *phase else { return true };
            let first = *readable.entry(member.clone()).or_insert(phase);
            phase != first || self.assess_timing(phase) != ShutdownTiming::Distant
        });
        phases
    }

    /// Describes a host that is going down or is down, and adds the members of all such hosts to `awaited`.
    fn find_pending_host(
        &self,
        phases: &[(String, Option<BootPhase>)],
        awaited: &mut BTreeSet<String>,
    ) -> Option<String> {
        let readable = self.readable_hosts.borrow();
        let mut pending = None;

        for (member, phase) in phases {
            if let Some(phase) = *phase {
                let Some(shutdown) = describe_shutdown(member, phase) else { continue };
                pending = Some(shutdown);
            } else {
                // A closure may have scheduled a shutdown, and ssh does not always say why a login fails.
                let may_be_closed = self.closures.calls_user_code() && readable.contains_key(member);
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
#[error("{0}")]
#[info(code = "shutdown_scheduled", sent = SendState::Never)]
#[help("{SHUTDOWN_REMEDY}")]
struct OtherShutdown(String);

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("no further member is stopped, because {status}")]
#[info(code = "shutdown_scheduled")]
#[help("{SHUTDOWN_REMEDY}; a longer `--wait` awaits it")]
struct ShutdownPending {
    status: String,
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(-5, 1, ShutdownTiming::Imminent)]
    #[case(1, 1, ShutdownTiming::Imminent)]
    #[case(30, 1, ShutdownTiming::Blocking)]
    #[case(30, 30, ShutdownTiming::Imminent)]
    #[case(90, 45, ShutdownTiming::Blocking)]
    #[case(600, 1, ShutdownTiming::Distant)]
    fn timing_depends_on_the_wait(#[case] minutes: i64, #[case] wait: u64, #[case] timing: ShutdownTiming) {
        let phase = BootPhase::ShutdownAt(UtcTimestamp(minutes * 60_000_000_000));
        assert_eq!(ShutdownTiming::of_phase(phase, UtcTimestamp(0), Duration::from_secs(wait * 60)), timing);
    }
}
