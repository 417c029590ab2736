//! Steps on a member's host, carried out by its driver or by the caller's closure.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::run::{Executor, StepEffect};
use crate::change::guard::RefusalCode;
use crate::change::plan::{ChangeAction, MemberSelector};
use crate::change::step_errors::{MemberExited, NoHostDriver, RestartNotSeen};
use crate::change::view::{ClusterView, MemberRole, MemberView};
use crate::error::{Error, Result, SendState};
use crate::event::OperationEvent;
use crate::host::{DataOwner, HostProcessState, MemberDriver, defragment_flag};
use crate::id::MemberId;
use crate::member::{StartConfiguration, check_member_name};
use crate::units::ClosureId;
use crate::value::{Record, Value};
use crate::wait::{WaitStatus, WaitTimedOut, poll_until, sleep};

/// Closures that act on hosts instead of the profile's drivers.
#[derive(Debug, Clone, Copy, Default)]
pub struct HostClosures {
    /// A closure that stops and starts members and archives their data.
    pub host: Option<ClosureId>,
    /// A closure that restarts a member.
    pub restart: Option<ClosureId>,
    /// The time for which a restarted member must serve before the next one is restarted.
    pub settle: Duration,
    /// The version that a restarted member must run.
    pub version: Option<crate::version::VersionSpec>,
}

impl HostClosures {
    /// Returns whether a closure is set.
    pub fn has_closure(&self) -> bool {
        self.host.is_some() || self.restart.is_some()
    }
}

crate::record! {
    /// The member that a closure restarts.
    pub struct RestartTask {
        /// The member's name.
        name: String,
        /// The member's ID, in hex.
        member_id: MemberId,
        /// Its role: leader or follower.
        role: MemberRole,
        /// Its client URLs.
        client_urls: Vec<String>,
        /// Its peer URLs.
        peer_urls: Vec<String>,
        /// Its etcd version.
        version: Option<String>,
    }
}

crate::record! {
    /// A task for a closure on a member's host.
    pub struct HostTask {
        /// The task: stop, set_data_aside or start.
        task: String,
        /// The member's name.
        name: String,
        /// The member's ID, in hex, if it has one.
        member_id: Option<MemberId>,
        /// For start: the start settings of the member, as environment variables.
        start: Option<Value>,
    }
}

impl Executor<'_, '_> {
    /// Runs an action on the host of its member.
    pub(super) async fn run_on_host(&mut self, action: &ChangeAction, view: &ClusterView) -> Result<StepEffect> {
        if let ChangeAction::RestartMember { id, name, defragment } = action {
            let start = Instant::now();
            let effect = self.restart_member(*id, name, *defragment, view).await?;
            return if *defragment { self.await_defragmented_start(*id, start, view).await } else { Ok(effect) };
        }
        let (name, id) = match action {
            ChangeAction::StopMember { id, name } => (name, Some(*id)),
            ChangeAction::SetDataAside { name, id } => (name, *id),
            ChangeAction::StartMember { name, peer_urls } => {
                (name, view.find_by_peer_urls(peer_urls).map(|m| m.member.id))
            }
            other => return Err(Error::internal(format!("{} does not run on a host", other.word()))),
        };
        let start = match action {
            ChangeAction::StartMember { .. } => id.and_then(|id| build_start_config(name, id, view)),
            _ => None,
        };
        if let Some(closure) = self.closures.host {
            let task = match action {
                ChangeAction::StopMember { .. } => "stop",
                ChangeAction::SetDataAside { .. } => "set_data_aside",
                _ => "start",
            };
            let start = start.map(|start| Value::Record(start.to_record()));
            let host_task = HostTask { task: task.to_owned(), name: name.clone(), member_id: id, start };
            let answer = self.ctx.call_closure(closure, &host_task)?;
            return Ok(StepEffect {
                result: Some(answer).filter(|answer| *answer != Value::Null),
                ..StepEffect::default()
            });
        }
        let host = self.require_host(name)?;
        match action {
            ChangeAction::StopMember { .. } => host.stop(self.ctx, self.bound).await?,
            ChangeAction::SetDataAside { .. } => {
                let archived = host.archive_data(self.ctx, None).await?;
                let mut result = Record::new();
                result.insert("data_dir_aside", archived.clone().map_or(Value::Null, Value::from));
                let detail = archived
                    .map_or_else(|| "there was no data".to_owned(), |path| format!("the old data is in {path}"));
                return Ok(StepEffect { detail, result: Some(Value::Record(result)), already: false });
            }
            _ => {
                // A member that has its data reads nothing else. A member that may have none needs the start settings, or it would create
                // its own cluster.
                let stopped =
                    view.hosting.find_host(name).is_none_or(|host| host.view.process != HostProcessState::Running);
                let start =
                    start.filter(|_| stopped && !matches!(view.host_data(name), Some(DataOwner::Member { .. })));
                host.start(self.ctx, start.as_ref(), self.bound).await?;
                let result = start.map(|start| Value::Record(start.to_record()));
                return Ok(StepEffect { result, ..StepEffect::default() });
            }
        }
        Ok(StepEffect::default())
    }

    /// Keeps the machine of a new member from founding a cluster. This comes before all steps: its data dir may be empty already.
    pub(super) async fn set_join_guard(&self) -> Result<()> {
        for step in self.plan().steps.iter().filter(|_| !self.closures.has_closure()) {
            if let ChangeAction::StartMember { name, .. } = &step.action {
                self.require_host(name)?.set_join_guard(self.ctx).await?;
            }
        }
        Ok(())
    }

    /// Removes that guard when the new member is healthy, also one of an interrupted run. One that stays does no harm.
    pub(super) async fn remove_join_guard(&self) -> Result<()> {
        for step in self.plan().steps.iter().filter(|_| !self.closures.has_closure()) {
            if let ChangeAction::AwaitHealthy { who: MemberSelector::At { name, .. } } = &step.action
                && let Err(error) = self.require_host(name)?.remove_join_guard(self.ctx).await
            {
                let message =
                    format!("the drop-in ~etcdsh-until-joined.conf is no longer needed, and may have stayed: {error}");
                self.ctx.send_event(&OperationEvent::Warning { message });
            }
        }
        Ok(())
    }

    fn require_host(&self, name: &str) -> Result<MemberDriver> {
        let driver = MemberDriver::find_in_profile(self.cluster.profile(), self.ctx.caller_dirs(), name)?;
        driver.ok_or_else(|| NoHostDriver { member: name.to_owned() }.into())
    }

    /// Restarts a member, and checks that it goes down meanwhile.
    async fn restart_member(
        &mut self,
        id: MemberId,
        name: &str,
        defragment: bool,
        view: &ClusterView,
    ) -> Result<StepEffect> {
        let Some(member) = view.get(id) else { return Err(NoHostDriver { member: name.to_owned() }.into()) };
        let downtime = self.watch_downtime(member)?;
        let host = match self.closures.restart {
            Some(closure) => {
                let record = RestartTask {
                    name: member.member.display_name(),
                    member_id: id,
                    role: view.member_role(member),
                    client_urls: member.member.client_urls.clone(),
                    peer_urls: member.member.peer_urls.clone(),
                    version: member.known_status().map(|status| crate::units::escape_word(&status.version)),
                };
                // The closure may only request a restart, so the restart can continue after it returns. If the closure fails, the change
                // stops, because the member may be in any state.
                self.ctx.call_closure(closure, &record)?;
                None
            }
            None => {
                let flag = member.etcd_version().and_then(defragment_flag).filter(|_| defragment);
                self.restart_by_driver(name, flag).await?;
                Some(self.require_host(name)?.describe_driver())
            }
        };
        let check_down = || {
            Ok(if downtime.has_gone_down() {
                WaitStatus::Ready(())
            } else {
                WaitStatus::NotYet("it still responds".to_owned())
            })
        };
        let allowed = self.approved.allowed_codes().contains(&RefusalCode::NotRestarted);
        let timeout = match host {
            // The driver has already seen the process exit.
            Some(_) => DOWN_TIMEOUT.min(self.bound),
            None if allowed => self.closures.settle.max(DOWN_TIMEOUT).min(self.bound),
            // A member that goes down later could be down together with the next one.
            None => self.bound,
        };
        let waited = poll_until(self.ctx, "the member is down", timeout, async || check_down()).await;
        let detail = match waited {
            Ok(()) => "the member went down",
            Err(error) if error.code() == WaitTimedOut::CODE && allowed => "the member was not seen going down",
            Err(source) if source.code() == WaitTimedOut::CODE => {
                return Err(RestartNotSeen { member: member.member.display_name(), host, source }.into());
            }
            Err(error) => return Err(error),
        };
        Ok(StepEffect { detail: detail.to_owned(), ..StepEffect::default() })
    }

    /// Restarts a member by its driver. Ctrl-C must not leave it stopped, so the restart is always finished.
    async fn restart_by_driver(&self, name: &str, defragment_flag: Option<&str>) -> Result<()> {
        let (host, uncancelled) = (self.require_host(name)?, self.ctx.without_cancellation());
        let mut work = std::pin::pin!(async {
            match defragment_flag {
                Some(flag) => host.restart_defragmented(&uncancelled, flag, self.bound).await,
                None => host.restart(&uncancelled, self.bound).await,
            }
        });
        tokio::select! {
            biased;
            done = &mut work => return done,
            () = self.ctx.cancel_token().cancelled() => {}
        }
        let message = format!("interrupted; the restart of {} is finished first", crate::units::escape_word(name));
        self.ctx.send_event(&OperationEvent::Warning { message });
        work.await
    }

    /// Waits until a restarted member has defragmented its database and serves, and reports the freed space.
    async fn await_defragmented_start(&self, id: MemberId, start: Instant, before: &ClusterView) -> Result<StepEffect> {
        let action = ChangeAction::defragment(id);
        poll_until(self.ctx, "the member has defragmented its database", self.copy_timeout(), async || {
            let view = self.observe_for_action(&action).await;
            Ok(match view.as_ref().map(|view| view.get(id).is_some_and(MemberView::is_serving)) {
                Ok(true) => WaitStatus::Ready(()),
                _ => WaitStatus::NotYet("it does not serve yet; the other members do".to_owned()),
            })
        })
        .await?;
        let mut effect = self.measure_freed_space(id, before, start.elapsed()).await;
        if let Some(Value::Record(result)) = &mut effect.result {
            // The time includes the restart, so it says nothing about the speed of the disk.
            result.remove("stalled");
        }
        Ok(effect)
    }

    fn watch_downtime(&self, member: &MemberView) -> Result<DowntimeWatcher> {
        let went_down = Arc::new(AtomicBool::new(false));
        let Some(endpoint) = &member.endpoint else { return Ok(DowntimeWatcher { went_down, watcher: None }) };
        let (node, flag) = (self.cluster.node(endpoint)?, Arc::clone(&went_down));
        let watcher = tokio::spawn(async move {
            let mut late = 0;
            loop {
                match node.member_status(Instant::now() + Duration::from_secs(1)).await {
                    Err(error) if error.code() == "timeout" && late < LATE_RESPONSES => late += 1,
                    Err(error) if error.send_state() != Some(SendState::Answered) => {
                        flag.store(true, Ordering::Relaxed);
                        return;
                    }
                    _ => late = 0,
                }
                sleep(Duration::from_millis(20)).await;
            }
        });
        Ok(DowntimeWatcher { went_down, watcher: Some(watcher) })
    }

    /// Fails if the process of the expected member has exited, with the end of its log.
    pub(super) async fn check_still_running(&self, action: &ChangeAction) -> Result<()> {
        let name = match action {
            ChangeAction::StartMember { name, .. } | ChangeAction::RestartMember { name, .. }
                if !self.closures.has_closure() =>
            {
                name
            }
            _ => return Ok(()),
        };
        let Ok(host) = self.require_host(name) else { return Ok(()) };
        let is_stopped =
            matches!(host.inspect_member(self.ctx).await, Ok(view) if view.process == HostProcessState::Stopped);
        if !is_stopped {
            return Ok(());
        }
        let log = host.last_log(self.ctx).await.unwrap_or_default();
        Err(MemberExited { member: name.clone(), host: host.describe_driver(), log }.into())
    }
}

/// The time in which a member must go down after its process has exited. It also applies if the closure may skip the restart.
const DOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of responses in a row that a busy member may miss while it runs.
const LATE_RESPONSES: u32 = 2;

/// Watches whether a member goes down.
struct DowntimeWatcher {
    went_down: Arc<AtomicBool>,
    watcher: Option<tokio::task::JoinHandle<()>>,
}

impl DowntimeWatcher {
    fn has_gone_down(&self) -> bool {
        self.went_down.load(Ordering::Relaxed)
    }
}

impl Drop for DowntimeWatcher {
    fn drop(&mut self) {
        if let Some(watcher) = &self.watcher {
            watcher.abort();
        }
    }
}

/// Returns the start settings of an added member. etcd compares the initial cluster with the membership list, so every member must be in it
/// with all its peer URLs, the added one under its new name. The other names must only be unique. A member that has never started has no
/// name, two may share one, and a name may contain separators. In these cases the ID replaces the name.
pub(super) fn build_start_config(name: &str, id: MemberId, view: &ClusterView) -> Option<StartConfiguration> {
    let added = view.get(id)?;
    let is_duplicate = |m: &MemberView| {
        let mut others = view.members.iter().filter(|other| other.member.id != m.member.id);
        m.member.name == name || others.any(|other| other.member.name == m.member.name)
    };
    let entries = view.members.iter().flat_map(|m| {
        let name = match check_member_name(m.member.name.clone()) {
            _ if m.member.id == id => name.to_owned(),
            Ok(name) if !is_duplicate(m) => name,
            _ => m.member.id.to_string(),
        };
        m.member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    let (name, peer_urls) = (name.to_owned(), added.member.peer_urls.clone());
    Some(StartConfiguration { name, initial_cluster: entries.collect::<Vec<_>>().join(","), peer_urls })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::exhaustive::{TestMemberState, build_member, build_view};

    #[test]
    fn duplicate_or_invalid_names_are_replaced_by_ids() {
        let names = ["infra1", "infra1", "old,x=y", "infra4", "", "fünf"];
        let members = names.iter().zip(1..).map(|(name, id)| {
            let state = if name.is_empty() { TestMemberState::Unstarted } else { TestMemberState::Healthy };
            let mut view = build_member(id, state, false, Some(1), 0);
            (*name).clone_into(&mut view.member.name);
            view
        });
        let view = build_view(members.collect());
        let cluster = |name: &str, id: u64| build_start_config(name, MemberId(id), &view).unwrap().initial_cluster;
        insta::assert_snapshot!(cluster("infra5", 5).replace(',', "\n"), @"
        1=http://10.0.0.1:2380
        2=http://10.0.0.2:2380
        3=http://10.0.0.3:2380
        infra4=http://10.0.0.4:2380
        infra5=http://10.0.0.5:2380
        fünf=http://10.0.0.6:2380
        ");
        assert!(cluster("infra4", 5).contains(",4=") && cluster("infra4", 5).contains(",infra4="));
    }
}
