//! Restarts a member's process, and checks that it goes down and comes back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::id::MemberId;
use etcdsh_base::units::escape_word;
use etcdsh_base::value::Value;
use etcdsh_base::wait::{WaitStatus, WaitTimedOut, poll_until, sleep};
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::{AlarmKind, Cluster};
use etcdsh_host::{HostProcessState, MemberDriver, SettingChange, defragment_flag};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::refusal::{MAX_OTHERS_LAG, RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::{ClusterView, MemberVerdict, MemberView};
use serde::{Deserialize, Serialize};

use crate::actions::checks::MemberHasAlarm;
use crate::actions::defragment::{check_room_to_defragment, measure_freed_space};
use crate::actions::downgrade::{DowngradeStage, derive_progress};
use crate::actions::{Action, ActionTraits, DefragmentMember, MemberDowntime};
use crate::engine::{RunningStep, StepEffect, describe_wait};
use crate::gate::host_checks::{PlannedStart, check_startable};
use crate::gate::wait::StartWait;
use crate::plan::guard::{check_others_available, check_version_skew};
use crate::plan::hosts::{
    ClosureCall, HostClosures, NoHostDriver, RestartTask, check_data_present, check_host_identity,
};

/// The field of a step's result that says that the member was not seen going down.
pub(crate) const NOT_RESTARTED: &str = "not_restarted";
/// The time in which a member must go down after its process has exited. It also applies if the closure may skip the
/// restart.
const DOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit of each request that watches for the downtime.
const STATUS_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(1);
/// The time for which a busy member may miss that limit while it runs.
const BUSY_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartMember {
    pub id: MemberId,
    pub name: String,
    /// Set to defragment its database at the start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub defragment: bool,
}

#[async_trait(?Send)]
impl Action for RestartMember {
    fn traits(&self) -> ActionTraits {
        ActionTraits {
            leaves_no_trace: true,
            stops_process: true,
            starts_process: true,
            needs_log_entries: true,
            downtime: MemberDowntime::Temporary,
            quorum_risk: ("the restart", None),
            ..ActionTraits::LOCKED
        }
    }

    fn target_member(&self) -> Option<MemberId> {
        Some(self.id)
    }

    fn host_name(&self) -> Option<&str> {
        Some(&self.name)
    }

    async fn check_host(&self, ctx: &CallContext<'_>, view: &ClusterView, allow: &[RefusalCode]) -> Result<()> {
        let Some(host) = find_driver(ctx, &self.name)? else { return Ok(()) };

        let is_serving = view.get(self.id).is_some_and(MemberView::is_serving);
        let defragment_flag = self.find_defragment_flag(view);
        let version = view.get(self.id).and_then(MemberView::etcd_version);
        let start = PlannedStart::Restart { is_serving, version, defragment_flag };
        check_startable(ctx, &host, start, allow).await?;

        if defragment_flag.is_some() {
            check_room_to_defragment(ctx, view, self.id, allow).await?;
        }
        Ok(())
    }

    fn predict(&self, view: &mut ClusterView) {
        // The step ends only when the member is back, and the next one checks the cluster again.
        if view.inputs.taken_down == Some(self.id) || self.is_stopped(view) {
            view.mark_serving(self.id);
        }
    }

    fn simulate(&self, view: &mut ClusterView) {
        if !view.get(self.id).is_some_and(MemberView::is_serving) {
            view.mark_serving(self.id);
        } else if view.healthy_voters() > 1 {
            view.replace_leader(self.id);
        }

        for host in view.hosts_mut().filter(|host| host.name == self.name) {
            host.process = HostProcessState::Running;
        }
        if self.defragment {
            DefragmentMember::new(self.id).simulate(view);
        }
    }

    /// If the member serves, the stopped host may belong to another one.
    fn only_starts(&self, view: &ClusterView) -> bool {
        let Some(member) = view.get(self.id) else { return false };
        match view.process_state(&self.name) {
            Some(process) => process == HostProcessState::Stopped && !member.is_serving(),
            // Without a driver, a closed port is the only evidence. While no member is healthy, a needless restart is
            // harmless.
            None => !view.confirmed && view.healthy_voters() == 0 && view.assess_member(member) == MemberVerdict::Down,
        }
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        if !self.only_starts(view) {
            check_others_available(view, self.id, refusals);
            check_version_skew(view, refusals);
            if view.get(self.id).is_some_and(MemberView::is_serving) {
                check_downgrade_ready(view, refusals);
            }
        }

        check_host_identity(view, self.id, &self.name, refusals);
        check_data_present(view, view.get(self.id), &self.name, refusals);
    }

    fn find_closure(&self, closures: HostClosures, view: &ClusterView) -> Option<ClosureCall> {
        ClosureCall::new(closures.restart?, &self.build_task(view)?)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let start = Instant::now();
        if !self.restart(step, None).await? {
            let detail = "no downtime of the member was observed".to_owned();
            return Ok(StepEffect::with_fields(detail, [(NOT_RESTARTED, Value::Bool(true))]));
        }
        if !self.defragment {
            return Ok(StepEffect::with_detail("the member went down"));
        }

        let assess = |view: &ClusterView| {
            if view.get(self.id).is_some_and(MemberView::is_serving) {
                return Ok(WaitStatus::Ready(()));
            }
            Ok(WaitStatus::NotYet("the member is defragmenting its database".to_owned()))
        };
        step.await_started(StartWait::for_step(step, step.copy_timeout()), assess).await?;

        let mut effect = measure_freed_space(step, self.id, start.elapsed()).await;
        if let Some(Value::Record(result)) = &mut effect.result {
            // The time includes the restart, so it says nothing about the speed of the disk.
            result.remove("stalled");
        }
        Ok(effect)
    }

    /// The member must follow the leader for the whole settle time. If too few members run for a quorum, it only has to
    /// run.
    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        let settle = step.closures.settle;
        let mut serving_since = None;
        let assess = |view: &ClusterView| {
            if let Some(alarm) = view.alarms.iter().find(|alarm| alarm.kind == AlarmKind::Corrupt)
                && !step.allows(RefusalCode::CorruptAlarm)
            {
                // The alarm does not clear by itself, and no other member may go down while data differ.
                return Err(MemberHasAlarm { member: view.member_label(alarm.member_id), alarm: alarm.kind }.into());
            }

            let member = view.get(self.id);
            let too_few = view.has_too_few_running();
            let serves = member.is_some_and(|member| is_back(view, member));
            if !serves {
                serving_since = None;
            } else if serving_since.is_none() {
                serving_since = Some(Instant::now());
            }

            let left = serving_since.map(|since: Instant| settle.saturating_sub(since.elapsed()));
            if left == Some(Duration::ZERO) && (view.confirmed || too_few) {
                return Ok(WaitStatus::Ready(()));
            }

            Ok(WaitStatus::NotYet(match left {
                Some(left) if !left.is_zero() => {
                    format!("{} is back; {} s to settle", escape_word(&self.name), left.as_secs() + 1)
                }
                _ => describe_wait(view, member, ""),
            }))
        };
        step.await_started(StartWait::for_step(step, step.timeout + settle), assess).await
    }

    fn check_outcome(&self, step: &RunningStep<'_>) -> Result<()> {
        if let Some(expected) = step.closures.version
            && let Some(member) = step.last_view.borrow().get(self.id)
            && let Some(found) = member.etcd_version()
        {
            let compared = if expected.exact { found } else { found.first_of_minor() };
            if compared != expected.version {
                return Err(VersionUnexpected { member: member.member.display_name(), found, expected }.into());
            }
        }
        Ok(())
    }
}

impl RestartMember {
    pub fn new(id: MemberId, name: impl Into<String>) -> Self {
        RestartMember { id, name: name.into(), defragment: false }
    }

    /// Returns whether the member has no process. Without a driver, a closed port shows that.
    pub fn is_stopped(&self, view: &ClusterView) -> bool {
        let is_down = view.get(self.id).is_some_and(|member| view.assess_member(member) == MemberVerdict::Down);
        self.only_starts(view) || (is_down && view.process_state(&self.name).is_none())
    }

    /// Returns the record that closures get.
    pub(super) fn build_task(&self, view: &ClusterView) -> Option<RestartTask> {
        let member = view.get(self.id)?;
        Some(RestartTask {
            name: member.member.display_name(),
            member_id: self.id,
            role: view.member_role(member),
            client_urls: member.member.client_urls.clone(),
            peer_urls: member.member.peer_urls.clone(),
            version: member.known_status().map(|status| escape_word(&status.version)),
        })
    }

    pub(super) fn watch_downtime(&self, step: &RunningStep<'_>) -> Result<DowntimeWatcher> {
        let member = step.view.get(self.id).ok_or_else(|| NoHostDriver { member: self.name.clone() })?;
        DowntimeWatcher::start(step.cluster, member)
    }

    fn find_defragment_flag(&self, view: &ClusterView) -> Option<&'static str> {
        if self.defragment { defragment_flag(view.get(self.id)?.etcd_version()?) } else { None }
    }

    /// Restarts the member, after an edit of its settings if there is one. Returns whether it was seen going down. If
    /// not, that has to be allowed.
    pub(super) async fn restart(&self, step: &RunningStep<'_>, edit: Option<&SettingChange>) -> Result<bool> {
        let member = step.view.get(self.id).ok_or_else(|| NoHostDriver { member: self.name.clone() })?;
        let downtime = DowntimeWatcher::start(step.cluster, member)?;
        let node = member.endpoint.as_ref().map(|endpoint| step.cluster.node(endpoint)).transpose()?;
        let connection = node.map(|node| node.watch_connection());
        // Such a member can be up again before the watcher's first request, and has no connection to lose.
        let was_down = step.view.assess_member(member) == MemberVerdict::Down;

        let is_allowed = step.allows(RefusalCode::NotRestarted);
        let (host, timeout) = match step.call_closure(self)? {
            Some(_) => {
                if member.is_serving() {
                    step.await_shutdowns().await?;
                }

                // The closure may only request a restart, so the restart can continue after it returns. If the closure
                // fails, the change stops, because the member may be in any state. A member that goes down later could
                // be down together with the next one.
                (None, if is_allowed { step.closures.settle.max(DOWN_TIMEOUT) } else { step.timeout })
            }
            None => {
                let gate = step.open_gate(&self.name)?;
                match edit {
                    Some(change) => gate.restart_with_settings(change).await?,
                    None => gate.restart(self.find_defragment_flag(step.view)).await?,
                }

                // The driver has already seen the process exit.
                (Some(gate.host.describe_driver()), DOWN_TIMEOUT.max(step.cluster.limits().at_least(STATUS_TIMEOUT)))
            }
        };

        let waited = poll_until(step.ctx, "the member is down", timeout.min(step.timeout), async || {
            // A quick restart can fall between two requests. A closed connection counts only if a process has exited
            // too.
            let was_cut = host.is_some() && connection.as_ref().is_some_and(|has_ended| has_ended());
            Ok(if was_down || was_cut || downtime.went_down.load(Ordering::Relaxed) {
                WaitStatus::Ready(())
            } else {
                WaitStatus::NotYet("the member still responds".to_owned())
            })
        });

        match waited.await {
            Ok(()) => Ok(true),
            Err(error) if error.code() != WaitTimedOut::CODE => Err(error),
            Err(_) if is_allowed => Ok(false),
            Err(source) => Err(RestartNotSeen { member: member.member.display_name(), host, source }.into()),
        }
    }
}

/// Returns true if a restarted member follows the leader, or just runs while too few do for a quorum.
fn is_back(view: &ClusterView, member: &MemberView) -> bool {
    if member.is_serving() && view.member_lag(member).is_some_and(|lag| lag <= MAX_OTHERS_LAG) {
        return true;
    }
    view.has_too_few_running() && view.assess_member(member) != MemberVerdict::Down
}

/// Watches whether a member goes down.
pub(super) struct DowntimeWatcher {
    went_down: Arc<AtomicBool>,
    /// Dropping it ends the watch.
    _task: tokio::task::JoinSet<()>,
}

impl DowntimeWatcher {
    fn start(cluster: &Cluster, member: &MemberView) -> Result<Self> {
        let went_down = Arc::new(AtomicBool::new(false));
        let mut task = tokio::task::JoinSet::new();
        if let Some(endpoint) = &member.endpoint {
            let node = cluster.node(endpoint)?;
            let flag = Arc::clone(&went_down);
            let limit = cluster.limits().at_least(STATUS_TIMEOUT);
            task.spawn(async move {
                let mut responded = Instant::now();
                loop {
                    match node.member_status(Instant::now() + limit).await {
                        Err(error) if error.code() == codes::TIMEOUT && responded.elapsed() < BUSY_TIME => {}
                        Err(error) if error.send_state() != Some(SendState::Answered) => break,
                        _ => responded = Instant::now(),
                    }
                    sleep(Duration::from_millis(20)).await;
                }
                flag.store(true, Ordering::Relaxed);
            });
        }
        Ok(DowntimeWatcher { went_down, _task: task })
    }

    /// Checks that the process which a driver has ended was that of the member.
    pub(super) async fn confirm_stop(&self, step: &RunningStep<'_>, host: &MemberDriver) -> Result<()> {
        let check = async || {
            if self.went_down.load(Ordering::Relaxed) {
                return Ok(WaitStatus::Ready(()));
            }
            Ok(WaitStatus::NotYet("the member still responds".to_owned()))
        };

        let timeout = DOWN_TIMEOUT + step.cluster.limits().at_least(STATUS_TIMEOUT);
        let waited = poll_until(&step.ctx.without_cancellation(), "the member is down", timeout, check).await;
        let member = host.member_name().to_owned();
        waited.map_err(|source| RestartNotSeen { member, host: Some(host.describe_driver()), source }.into())
    }
}

/// Checks that the data is ready for the older version, because a restart during a downgrade may start it.
fn check_downgrade_ready(view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
    let progress = derive_progress(view);
    if progress.stage == DowngradeStage::Preparing {
        let remedy = "wait until `downgrade status` shows that the downgrade is ready";
        refusals.push(refusal(RefusalCode::VersionSkew, progress.reason, remedy));
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} finished, but {member} does not appear to have restarted", self.restarted_by())]
#[info(code = RefusalCode::NotRestarted.word(), member)]
#[help(if host.is_some(), "the host driver restarted a different process; correct `hosts` in the profile. `health` \
     shows the state of the members")]
#[help(
    "check that the closure restarts the member that is passed to it. If the restart is delayed, as with a reboot, \
     pass a longer `--wait`. To restart only the members that need it, skip the others with `--before`"
)]
pub struct RestartNotSeen {
    pub member: String,
    /// The driver of its host; none if a closure restarted it.
    pub host: Option<String>,
    pub source: Error,
}

impl RestartNotSeen {
    fn restarted_by(&self) -> String {
        self.host.as_ref().map_or_else(|| "the closure".to_owned(), |host| format!("the restart through {host}"))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} runs etcd {found} after its restart, not {expected}")]
#[info(code = "unexpected_version", member)]
#[help("make the unit, manifest, container or script of {member} start etcd {expected}")]
struct VersionUnexpected {
    pub(crate) member: String,
    pub(crate) found: etcdsh_base::version::Version,
    pub(crate) expected: etcdsh_base::version::VersionSpec,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for RestartMember {
        fn list_samples(view: &ClusterView) -> Vec<Self> {
            view.members.iter().map(|m| RestartMember::new(m.member.id, "")).collect()
        }
    }
}
