//! Access to the members' hosts, through their drivers or the caller's closures, and the checks that all actions on a
//! host share.

use std::time::Duration;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::id::MemberId;
use etcdsh_base::masking::mask_value;
use etcdsh_base::member::MemberRef;
use etcdsh_base::units::{ClosureId, escape_word};
use etcdsh_base::value::Value;
use etcdsh_client::profile::{HostsConfig, ProcessManager};
use etcdsh_host::{DataOwner, HostProcessState, HostView, MemberDriver};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::call::script::SimulatedPrograms;
use etcdsh_observe::hosts::{add_join_urls, find_driver, observe_hosts_except};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::{ClusterView, HostAccess, MemberRole, MemberView};

use crate::ChangePlan;
use crate::actions::ChangeAction;
use crate::actions::restart_hook::HookClosures;
use crate::engine::StepEffect;
use crate::gate::data_checks::check_started_data;

/// The errors of a host's checks that refuse a plan, so that a dry run lists them with it.
const HOST_REFUSALS: [RefusalCode; 8] = [
    RefusalCode::ShutdownScheduled,
    RefusalCode::DiskFull,
    RefusalCode::UnitChanged,
    RefusalCode::DataMissing,
    RefusalCode::SettingInvalid,
    RefusalCode::OwnHost,
    RefusalCode::HostShared,
    RefusalCode::NoStartAtBoot,
];

/// Returns the last line of a recovery or a restore, if the members are static pods.
pub fn advise_on_kubernetes(ctx: &CallContext<'_>) -> Option<String> {
    let Some(HostsConfig::Members(hosts)) = &ctx.cluster.as_ref()?.profile().hosts else { return None };
    let advice =
        "Kubernetes recovers later than etcd: an API server can return errors or outdated objects for some minutes";
    let has_static_pods = hosts.values().any(|host| matches!(host.runs, ProcessManager::Manifest { .. }));
    if has_static_pods { Some(advice.to_owned()) } else { None }
}

/// Closures that act on hosts instead of the profile's drivers.
#[derive(Debug, Clone, Copy, Default)]
pub struct HostClosures {
    /// A closure that stops and starts members and archives their data.
    pub host: Option<ClosureId>,
    /// A closure that restarts a member.
    pub restart: Option<ClosureId>,
    /// The closures that run around a restart. They replace no driver.
    pub hooks: HookClosures,
    /// The time for which a restarted member must serve before the next one is restarted.
    pub settle: Duration,
    /// The version that a restarted member must run.
    pub version: Option<etcdsh_base::version::VersionSpec>,
}

impl HostClosures {
    pub(crate) fn calls_user_code(&self) -> bool {
        self.has_closure() || !self.hooks.is_empty()
    }

    /// Returns whether a closure replaces the drivers.
    pub(crate) fn has_closure(&self) -> bool {
        self.host.is_some() || self.restart.is_some()
    }
}

etcdsh_base::record! {
    /// The member that a closure restarts.
    pub struct RestartTask {
        /// The member's name.
        name: String,
        /// The member's ID, in hex.
        member_id: MemberId,
        /// The member's role: leader or follower.
        role: MemberRole,
        /// The member's client URLs.
        client_urls: Vec<String>,
        /// The member's peer URLs.
        peer_urls: Vec<String>,
        /// The member's etcd version.
        version: Option<String>,
    }
}

etcdsh_base::record! {
    /// A task for a closure on a member's host.
    pub struct HostTask {
        /// The task: stop, set_data_aside or start.
        task: String,
        /// The member's name.
        name: String,
        /// The member's ID, in hex, if it has one.
        member_id: Option<MemberId>,
        /// The start settings of the member, as environment variables; empty unless the task is start.
        start: Value,
    }
}

/// A closure of the caller, with the record that it gets.
pub struct ClosureCall(ClosureId, Value);

impl ClosureCall {
    pub(crate) fn new(closure: ClosureId, task: &impl serde::Serialize) -> Option<Self> {
        Some(ClosureCall(closure, etcdsh_base::value::to_value(task).ok()?))
    }

    pub(crate) fn for_host(
        closures: HostClosures,
        task: &str,
        name: &str,
        member_id: Option<MemberId>,
        start: Option<Value>,
    ) -> Option<Self> {
        let start = start.unwrap_or_else(|| Value::Record(Default::default()));
        Self::new(closures.host?, &HostTask { task: task.to_owned(), name: name.to_owned(), member_id, start })
    }

    /// Calls the closure. Returns nothing if its programs were only simulated: in a test, the sandbox's host driver
    /// then does the task.
    pub(crate) fn call(self, ctx: &CallContext<'_>) -> Result<Option<StepEffect>> {
        let count_simulated = || ctx.simulated_runs.map(SimulatedPrograms::run_count);
        let before = count_simulated();
        let answer = ctx.call_closure(self.0, &self.1)?;
        if count_simulated() != before {
            return Ok(None);
        }

        let result = if answer == Value::Null { None } else { Some(mask_value("", answer)) };
        Ok(Some(StepEffect { result, ..StepEffect::default() }))
    }
}

impl crate::engine::RunningStep<'_> {
    /// Lets the caller's closure perform an action. Returns nothing if the host driver has to do that.
    pub(crate) fn call_closure(&self, action: &impl crate::actions::Action) -> Result<Option<StepEffect>> {
        let Some(closure) = action.find_closure(self.closures, self.view) else { return Ok(None) };
        self.lock.share(|| closure.call(self.ctx))
    }
}

pub(crate) fn require_driver(ctx: &CallContext<'_>, name: &str) -> Result<MemberDriver> {
    find_driver(ctx, name)?.ok_or_else(|| NoHostDriver { member: name.to_owned() }.into())
}

/// Runs work for all hosts at the same time. It waits for all of them, so that a failure on one interrupts nothing on
/// the others.
pub async fn run_on_all<H, T>(
    hosts: impl IntoIterator<Item = H>,
    work: impl AsyncFn(H) -> Result<T>,
) -> Result<Vec<T>> {
    join_all(hosts.into_iter().map(|host| work(host))).await.into_iter().collect()
}

/// Observes the hosts of all named members and of these further ones.
pub async fn observe_member_hosts(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    closures: HostClosures,
    names: &[String],
) -> Result<HostAccess> {
    if closures.has_closure() {
        return Ok(HostAccess::Closure);
    }

    let members = view.members.iter().map(|listed| &listed.member.name).filter(|name| !name.is_empty());
    let mut all: Vec<String> = members.chain(names).cloned().collect();
    all.sort();
    all.dedup();

    // ssh would hang on a host that is powered off, so such a host is contacted only if its member is named or needed
    // for a quorum.
    let is_named = |listed: &MemberView| {
        names.iter().any(|name| {
            view.select_member(&MemberRef(name.clone())).is_ok_and(|named| named.member.id == listed.member.id)
        })
    };
    let left_out = view.list_dispensable_members().filter(|listed| !is_named(listed));
    let unresponsive: Vec<&str> = left_out.map(|listed| listed.member.name.as_str()).collect();

    let observe = async {
        let mut hosting = observe_hosts_except(ctx, &all, &unresponsive).await?;
        if let HostAccess::Drivers(hosts) = &mut hosting {
            join_all(hosts.iter_mut().map(|host| add_join_urls(ctx, view, host))).await;
        }
        Ok(hosting)
    };
    ctx.run_cancellable(observe).await
}

/// Checks that the profile names the right hosts, and that the steps can be done there. Refusals are added to the plan.
///
/// # Errors
/// A step would fail on a host, whatever the user allows.
pub async fn check_hosts_ready(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    plan: &mut ChangePlan,
    allow: &[RefusalCode],
) -> Result<()> {
    if view.hosting == HostAccess::Closure {
        return Ok(());
    }

    crate::plan::stops::announce_stops(ctx, view, plan, allow);
    plan.refusals.extend(crate::plan::own_procedure::refuse_replacement(ctx, plan));
    let removal = Box::pin(crate::plan::own_procedure::refuse_running_removal(ctx, view, plan)).await;
    plan.refusals.extend(removal);
    ctx.run_cancellable(Box::pin(check_started_data(ctx, view, plan, allow))).await.map_err(Error::mark_not_sent)?;

    // A compaction changes how much a defragmentation copies, so the steps after it check for themselves.
    let actions = plan.actions().take_while(|action| !action.traits().frees_space);

    // The step that gives a host its settings also has the checks of the steps that would judge the old ones.
    let prepares_host = plan.actions().any(|action| matches!(action, ChangeAction::PrepareHost(_)));
    let actions = actions.filter(|action| {
        !prepares_host || !matches!(action, ChangeAction::StartMember(_) | ChangeAction::EnableAtBoot(_))
    });

    let check = async |action: &ChangeAction| match ctx.replay() {
        Some(replay) => crate::simulate::replay::check_host(replay, view, action, allow),
        None => action.check_host(ctx, view, allow).await,
    };

    // Each check runs to its end, and so removes its scratch files.
    for checked in join_all(actions.map(check)).await {
        let Err(error) = checked else { continue };
        // A check that has failed in spite of its override cannot be overridden.
        let is_final = |code| [RefusalCode::OwnHost, RefusalCode::HostShared].contains(&code) && allow.contains(&code);
        match to_refusal(&error) {
            // The other refusals of that member only follow from this one.
            Some(refusal) if refusal.code == RefusalCode::DiskNotMounted => plan.refusals.insert(0, refusal),
            Some(refusal) if HOST_REFUSALS.contains(&refusal.code) && !is_final(refusal.code) => {
                plan.refusals.push(refusal)
            }
            _ => return Err(error.mark_not_sent()),
        }
    }
    Ok(())
}

/// Returns the error of a host as a refusal.
pub fn to_refusal(error: &Error) -> Option<StepRefusal> {
    let code = RefusalCode::ALL.iter().copied().find(|code| code.word() == error.code())?;
    Some(StepRefusal { code, message: error.to_single_line(), remedy: error.help().unwrap_or_default() })
}

/// Checks that the process on a host is the expected member. The data directory identifies it; without data, the name
/// of the process does.
pub(crate) fn check_host_identity(view: &ClusterView, id: MemberId, name: &str, refusals: &mut Vec<StepRefusal>) {
    let Some(host) = view.hosting.find_host(name).map(|host| &host.view) else { return };
    if let Some(foreign) = find_foreign_data(view, host) {
        refusals.push(foreign);
        return;
    }

    let mismatch = match &host.data {
        DataOwner::Member { member, .. } => describe_wrong_owner(view, *member, id, name),
        _ => describe_wrong_process(host, name),
    };
    let Some(message) = mismatch else { return };

    // The code differs from that of a stale plan: a user who allows a stale plan does not mean to stop another member.
    let remedy = "correct the host and directories in the profile; if the member was replaced in the meantime, run \
         the command again";
    refusals.push(refusal(RefusalCode::DataInUse, message, remedy));
}

/// Returns the problem if the data on the host of `name` belong to another current member.
fn describe_wrong_owner(view: &ClusterView, owner: MemberId, expected_id: MemberId, name: &str) -> Option<String> {
    let found = &view.get(owner)?.member;
    // The expected id may be unknown, and is then zero. No real id is zero.
    let expected = if expected_id != MemberId(0) && owner != expected_id {
        expected_id.to_string()
    } else if found.has_started() && found.name != name {
        name.to_owned()
    } else {
        return None;
    };
    Some(format!("the host of {name} runs the member {}, not {expected}", view.member_label(owner)))
}

/// Returns the problem if a process runs that is not shown to have this name.
fn describe_wrong_process(host: &HostView, name: &str) -> Option<String> {
    if host.process != HostProcessState::Running {
        return None;
    }

    match &host.configured_name {
        Some(called) if called == name => None,
        Some(called) => Some(format!("etcd on the host of {name} runs with the member name {}", escape_word(called))),
        None => {
            let why = match &host.data {
                DataOwner::Unknown(why) => why,
                _ => "the data directory in the profile contains no etcd data",
            };
            Some(format!("cannot identify the process on the host of {name}: {why}"))
        }
    }
}

/// Returns a refusal if the host has data of another cluster.
pub(crate) fn find_foreign_data(view: &ClusterView, host: &HostView) -> Option<StepRefusal> {
    let DataOwner::Member { cluster, .. } = &host.data else { return None };
    if *cluster == view.cluster_id {
        return None;
    }

    let message = format!("the data directory of {} belongs to another cluster, {cluster}", host.name);
    let remedy = "check the host, the data directory and the endpoints in the profile. If they are correct, the \
         member has bootstrapped a separate cluster: replacing it with `--allow data_in_use` archives that data";
    Some(refusal(RefusalCode::DataInUse, message, remedy))
}

/// Checks that a started member still has its data. Without it the member cannot rejoin (etcd issues 10254, 20269 and
/// 21178): its log is empty, but the leader continues after the last entry that the member acknowledged.
pub(crate) fn check_data_present(
    view: &ClusterView,
    member: Option<&MemberView>,
    name: &str,
    refusals: &mut Vec<StepRefusal>,
) {
    let Some(member) = member else { return };
    if member.member.has_started() && !member.is_serving() && view.host_data(name) == Some(&DataOwner::None) {
        let label = member.member.display_name();
        let message =
            format!("{label} has started before, but its data directory contains no etcd data, so it cannot rejoin");
        let remedy = "run `cluster recover`, which gives it new data; if the member's data is in another directory, correct \
                      `data_dir` in the profile";
        refusals.push(refusal(RefusalCode::DataMissing, message, remedy));
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("no host driver is configured for {member}")]
#[info(code = "no_host", sent = SendState::Never)]
#[help(
    "write `hosts` with `profile init`, or, for a rolling restart or a replacement, pass a closure that \
     stops and starts the member. The `hosts` of a default profile apply only to its own endpoints; for other \
     endpoints, name the profile with `--profile`. For a host that is no member yet, see docs/guides/members.md"
)]
pub struct NoHostDriver {
    pub member: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} exited during startup ({host}){}", self.last_log_line())]
#[info(code = "member_ended", member)]
#[help("fix the cause shown in the member's log")]
pub struct MemberExited {
    pub member: String,
    pub host: String,
    pub log: Vec<String>,
}

impl MemberExited {
    fn last_log_line(&self) -> String {
        self.log.last().map_or_else(String::new, |line| format!(": {line}"))
    }
}
