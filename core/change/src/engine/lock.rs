//! The lock for changes that affect members. Only one such change runs at a time, from any host. The lock is a key in
//! the cluster, on a lease that its holder keeps alive, and a lock on each of the members' hosts, which also works
//! while etcd accepts no writes. It separates operators, but the cluster is still checked again before each step.

mod endpoints;
pub(super) mod hosts;
mod local;
mod maintenance;
mod restore;

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::id::{LeaseId, Revision};
use etcdsh_base::message::to_prose;
use etcdsh_base::units::{ElapsedTime, KeyBytes, UtcTimestamp};
use etcdsh_base::wait::{WaitStatus, WaitTimedOut, poll_until, sleep};
use etcdsh_client::rpc::{Cluster, Node, ReadConsistency};
use etcdsh_host::{ProcessCondition, ProcessHandle};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::keys::KeySelection;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::ClusterView;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use crate::engine::NoHealthyVoter;
use crate::engine::shared_lock::is_inside_run;

pub(super) use endpoints::LockEndpoints;
pub use hosts::find_host_holder;
pub use local::LocalLock;
pub use maintenance::MaintenanceLock;

pub const LOCK_KEY: &str = "etcdsh/change";
/// The lifetime of the lock after its holder has died.
const LOCK_TTL: Duration = Duration::from_secs(30);
/// The delay before another attempt to release the lock.
const RELEASE_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The interval between renewals of the lease.
const RENEW_INTERVAL: Duration = Duration::from_secs(8);
/// The interval between writes while a member starts.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// A cluster that is full, has corrupt data or has tiny limits accepts no writes, but must still be repairable.
const REJECTED_WRITES: [&str; 4] = [codes::NOSPACE, codes::CORRUPT, codes::TOO_LARGE, codes::PERMISSION_DENIED];

const OVERRIDE_ADVICE: &str = "the lock of a killed run ends within a minute; only if that change hangs and cannot be \
                               ended, add `--allow change_under_way`";

/// The runs of this process that could not revoke their lease when they ended. A cluster that rejects writes keeps their
/// key, and a shell or a plugin lives on.
static UNRELEASED_RUNS: Mutex<Vec<LockHolder>> = Mutex::new(Vec::new());

/// The holder of the lock, as stored in the key and on the hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockHolder {
    run: String,
    operation: String,
    machine: String,
    /// The boot id and process namespace, which make the process id unique. Other hosts and containers may have the
    /// same name.
    #[serde(default)]
    place: String,
    process: Option<ProcessHandle>,
    label: Option<String>,
    /// The time of the request, in nanoseconds since 1970.
    since: Option<i64>,
    /// Earlier versions do not say, so they count as taking members down.
    #[serde(default)]
    keeps_members_up: bool,
}

/// The run that asks for the lock.
pub struct LockRequest<'r> {
    pub run: &'r str,
    pub operation: &'r str,
    /// The user's name for a procedure.
    pub label: Option<&'r str>,
    pub takes_members_down: bool,
    /// Set if the run fails for a user who may not write the key.
    pub needs_write_permission: bool,
    /// Set by `--allow change_under_way`.
    pub ignores_holder: bool,
    pub timeout: Duration,
}

impl LockHolder {
    fn from_request(request: &LockRequest<'_>) -> Self {
        LockHolder {
            run: request.run.to_owned(),
            operation: request.operation.to_owned(),
            machine: read_hostname(),
            place: read_process_scope(),
            process: Some(ProcessHandle::current()),
            label: request.label.map(str::to_owned),
            since: Some(UtcTimestamp::now().0),
            keeps_members_up: !request.takes_members_down,
        }
    }

    /// A record that cannot be read stands for an unknown run.
    fn parse(record: &[u8]) -> Self {
        serde_json::from_slice(record).unwrap_or_default()
    }

    pub fn describe_holder(&self) -> String {
        let mut text = match &self.label {
            None if self.run.is_empty() => "an unknown run".to_owned(),
            Some(label) => format!("\"{}\" on {}", to_prose(label), self.machine),
            None => format!("{}, run {} on {}", self.operation, self.run, self.machine),
        };
        if let Some(since) = self.since {
            let age = ElapsedTime(UtcTimestamp::now().0.saturating_sub(since).max(0));
            text = format!("{text}, for {}", age.to_words());
        }
        etcdsh_base::units::escape_word(&text)
    }

    pub fn takes_members_down(&self) -> bool {
        !self.keeps_members_up
    }

    pub fn to_refusal(&self) -> StepRefusal {
        let error = Error::from(ChangeInProgress { holder: self.describe_holder() });
        refusal(RefusalCode::ChangeUnderWay, error.to_string(), error.help().unwrap_or_default())
    }

    /// Names the holder in a warning, unless the call has done that.
    pub fn warn_once(&self, ctx: &CallContext<'_>, beginning: &str) {
        if !ctx.hosts.warnings.contains(codes::CHANGE_UNDER_WAY) {
            ctx.hosts.warnings.insert(codes::CHANGE_UNDER_WAY);
            ctx.warn(format!("{beginning}{}", self.to_refusal().message));
        }
    }

    /// Returns the error that refuses this operation.
    pub fn refuse(&self, operation: &str) -> Error {
        let error = Error::from(ChangeInProgress { holder: self.describe_holder() });
        if RefusalCode::ChangeUnderWay.declaration().is_override_offered_on(operation) {
            return error.with_help(OVERRIDE_ADVICE);
        }
        error
    }

    /// Returns whether the holder still runs. This is only known for processes on this host.
    pub fn is_running(&self) -> Option<bool> {
        if self.machine != read_hostname() || self.place != read_process_scope() {
            return None;
        }
        let has_ended = matches!(self.process.as_ref()?.condition(), ProcessCondition::Ended(_));
        Some(!has_ended && !UNRELEASED_RUNS.lock().contains(self))
    }
}

fn read_hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the boot id and process namespace of this process.
fn read_process_scope() -> String {
    let boot = etcdsh_host::read_own_boot_id().unwrap_or_default();
    let processes = std::fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    format!("{boot} {}", processes.display())
}

/// A lock that is held until it is released or its holder dies.
pub(crate) struct ChangeLock {
    holder: LockHolder,
    voters: LockEndpoints,
    lease: Option<LeaseId>,
    renewing: Option<JoinHandle<()>>,
    /// The error with which the cluster has refused to write the key.
    pub(super) rejection: Option<String>,
}

impl ChangeLock {
    /// # Errors
    /// Another change still holds the lock, or the cluster did not respond.
    pub(crate) async fn acquire(ctx: &CallContext<'_>, view: &ClusterView, request: &LockRequest<'_>) -> Result<Self> {
        let holder = LockHolder::from_request(request);
        let value = serde_json::to_vec(&holder).map_err(Error::internal)?;
        let voters = LockEndpoints::from_view(ctx, view)?;

        let mut rejection = None;
        let mut tries = 0;
        let attempt = async || {
            tries += 1;
            match ctx.run_cancellable(try_acquire(&voters, tries - 1, &value)).await {
                // A user without write permission lacks the root role. Later requests would fail too, while a
                // member is down.
                Err(error) if error.code() == codes::PERMISSION_DENIED && request.needs_write_permission => {
                    Err(MissingRootRole { source: error }.into())
                }
                Err(error) if REJECTED_WRITES.contains(&error.code()) => {
                    rejection = Some(error.to_single_line());
                    Ok(LockAttempt::Acquired(None))
                }
                Err(error) if error.is_retryable() => Ok(LockAttempt::Failed(error.to_single_line())),
                attempt => attempt,
            }
        };
        let lease = wait_for_lock(ctx, request, true, attempt).await?.flatten();

        let mut lock = ChangeLock::keep_alive(holder, voters, lease);
        lock.rejection = rejection;
        Ok(lock)
    }

    fn keep_alive(holder: LockHolder, voters: LockEndpoints, lease: Option<LeaseId>) -> Self {
        let renewing = lease.map(|lease| tokio::spawn(renew_lease(voters.clone(), lease)));
        ChangeLock { holder, voters, lease, renewing, rejection: None }
    }

    /// Returns false if the cluster refused to write it, or its holder is ignored.
    pub(super) fn is_held(&self) -> bool {
        self.lease.is_some()
    }

    /// Releases the lock. If no endpoint responds, as during an election, a background task retries until the lease has
    /// expired. This process may live on, so others would take it for an active holder.
    pub(crate) async fn release(mut self) {
        let Some(lease) = self.lease.take() else { return };
        if revoke_lease(&self.voters, lease).await {
            return;
        }

        UNRELEASED_RUNS.lock().push(self.holder.clone());
        let voters = self.voters.clone();
        let end = Instant::now() + LOCK_TTL;
        tokio::spawn(async move {
            while Instant::now() < end && !revoke_lease(&voters, lease).await {
                sleep(RELEASE_RETRY_DELAY).await;
            }
        });
    }
}

impl Drop for ChangeLock {
    fn drop(&mut self) {
        if let Some(renewing) = &self.renewing {
            renewing.abort();
        }
    }
}

pub(super) async fn revoke_lease(voters: &LockEndpoints, lease: LeaseId) -> bool {
    let revoke =
        |node: Arc<Node>| async move { node.lease_lock().revoke_lease(lease, voters.request_deadline()).await };
    voters.ask_any(revoke).await.is_some()
}

/// Returns the other change that holds the key or the hosts.
pub async fn find_running_change(ctx: &CallContext<'_>, view: &ClusterView) -> Option<LockHolder> {
    if view.accepts_writes()
        && let Some(holder) = find_key_holder(ctx, ReadConsistency::Linearizable).await
    {
        return Some(holder);
    }
    find_host_holder(ctx, Some(view)).await
}

/// Returns the holder of the key, unless it is known to have ended, or the call shares its lock.
pub async fn find_key_holder(ctx: &CallContext<'_>, consistency: ReadConsistency) -> Option<LockHolder> {
    let cluster = ctx.cluster.as_ref()?;
    let mut query = KeySelection::Key(KeyBytes(LOCK_KEY.into())).to_query(Revision(0), false);
    query.consistency = consistency;

    let query = &query;
    let deadline = cluster.call_deadline();
    let read = |node: Arc<Node>| async move { node.read_range(query, deadline).await };
    let page = ctx.run_cancellable(cluster.read_any(deadline, read)).await.ok()?;

    parse_live_holder(&page.items.first()?.value).filter(|holder| !is_inside_run(ctx, &holder.run))
}

/// Returns whether a quorum shows that the run with this ID no longer holds the lock.
pub(super) async fn is_lock_lost(ctx: &CallContext<'_>, view: &ClusterView, run: &str) -> bool {
    let Ok(voters) = &LockEndpoints::from_view(ctx, view) else { return false };
    let query = &KeySelection::Key(KeyBytes(LOCK_KEY.into())).to_query(Revision(0), false);
    let read =
        |node: Arc<Node>| async move { ctx.run_cancellable(node.read_range(query, voters.request_deadline())).await };
    let Some(page) = voters.ask_any(read).await else { return false };

    let holder = page.items.first().and_then(|item| parse_live_holder(&item.value));
    holder.is_none_or(|holder| holder.run != run)
}

fn parse_live_holder(value: &[u8]) -> Option<LockHolder> {
    serde_json::from_slice::<LockHolder>(value).ok().filter(|holder| holder.is_running() != Some(false))
}

enum LockAttempt<T> {
    Acquired(T),
    Held(LockHolder),
    /// Another attempt may succeed after this failure.
    Failed(String),
}

/// Repeats an attempt as long as a step may take, and at least until the lease of a dead holder on another host has
/// expired. Without `may_wait`, it waits only for the lock of a holder that is known to have ended. Returns none if the
/// holder is ignored.
async fn wait_for_lock<T>(
    ctx: &CallContext<'_>,
    request: &LockRequest<'_>,
    may_wait: bool,
    mut attempt: impl AsyncFnMut() -> Result<LockAttempt<T>>,
) -> Result<Option<T>> {
    let start = Instant::now();
    let mut last_holder = None;
    let check = async || {
        let holder = match attempt().await? {
            LockAttempt::Acquired(lock) => return Ok(WaitStatus::Ready(Some(lock))),
            LockAttempt::Failed(why) => return Ok(WaitStatus::NotYet(why)),
            LockAttempt::Held(holder) => holder,
        };

        match holder.is_running() {
            Some(false) => {}
            _ if request.ignores_holder => {
                warn_of_override(ctx, &holder);
                return Ok(WaitStatus::Ready(None));
            }
            _ if !may_wait => return Err(holder.refuse(request.operation)),
            // A holder that is known to run will not lose the lock.
            Some(true) if start.elapsed() >= request.timeout => return Err(holder.refuse(request.operation)),
            _ => {}
        }
        Ok(WaitStatus::NotYet(last_holder.insert(holder).describe_holder()))
    };

    let limit = request.timeout.max(LOCK_TTL + RENEW_INTERVAL);
    let waited = poll_until(ctx, "no other change is in progress", limit, check).await;
    waited.map_err(|error| match (error.code(), last_holder) {
        (WaitTimedOut::CODE, Some(holder)) => holder.refuse(request.operation),
        _ => error,
    })
}

fn warn_of_override(ctx: &CallContext<'_>, holder: &LockHolder) {
    holder.warn_once(ctx, "continuing although ");
}

/// An attempt to write the key. A run may go on without its lease.
type KeyAttempt = LockAttempt<Option<LeaseId>>;

async fn try_acquire(voters: &LockEndpoints, tries: usize, value: &[u8]) -> Result<KeyAttempt> {
    let mut last = None;
    for node in voters.nodes_for_attempt(tries) {
        match try_acquire_at(&voters.cluster, &node, value).await {
            // Only a request that was never sent may go to another endpoint at once.
            Err(error) if error.send_state() == Some(SendState::Never) => last = Some(error),
            other => return other,
        }
    }
    Err(last.unwrap_or_else(|| NoHealthyVoter.into()))
}

async fn try_acquire_at(cluster: &Cluster, node: &Node, value: &[u8]) -> Result<KeyAttempt> {
    let lease_lock = node.lease_lock();
    let deadline = || cluster.call_deadline();
    let lease = lease_lock.grant_lease(LOCK_TTL, deadline()).await?;
    let acquired = lease_lock.try_acquire(LOCK_KEY, value, lease, deadline()).await;
    let holder = match acquired {
        Ok(None) => return Ok(LockAttempt::Acquired(Some(lease))),
        Ok(Some(holder)) => Ok(holder),
        Err(error) => Err(error),
    };

    // If the response was lost, the key may be ours. It expires with its lease.
    let _ = lease_lock.revoke_lease(lease, deadline()).await;
    let holder = holder?;

    let lock_holder = LockHolder::parse(&holder.value);
    if lock_holder.is_running() == Some(false) {
        lease_lock.delete_stale_lock(LOCK_KEY, &holder, deadline()).await?;
    }
    Ok(LockAttempt::Held(lock_holder))
}

/// Renews the lease until the task is aborted. An endpoint that does not respond is skipped.
async fn renew_lease(voters: LockEndpoints, lease: LeaseId) {
    let voters = &voters;
    let renew =
        |node: Arc<Node>| async move { node.lease_lock().renew_lease(lease, voters.renewal_deadline(LOCK_TTL)).await };

    loop {
        sleep(RENEW_INTERVAL).await;
        voters.ask_any(renew).await;
    }
}

/// Adds an entry to the raft log each second while a member starts. From 3.6 on, a member that has received a snapshot
/// refuses its own registration until it has applied another entry, and an idle cluster has none.
pub(crate) async fn write_while<T>(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    wait: impl Future<Output = Result<T>>,
) -> Result<T> {
    let voters = &LockEndpoints::from_view(ctx, view)?;
    let append =
        |node: Arc<Node>| async move { node.lease_lock().append_entry(LOCK_KEY, voters.request_deadline()).await };
    let write = async {
        loop {
            sleep(WRITE_INTERVAL).await;
            voters.ask_any(append).await;
        }
    };

    tokio::select! {
        done = Box::pin(wait) => done,
        never = write => never,
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the current user is not permitted to change the cluster, so no member was stopped")]
#[info(code = "permission_denied", sent = SendState::Never)]
#[help("connect as a user that has the root role")]
struct MissingRootRole {
    source: Error,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("another change is in progress: {holder}")]
#[info(code = "change_under_way", sent = SendState::Never, retryable)]
#[help("wait until the other change has finished; `change list` shows it on the host where it is running")]
struct ChangeInProgress {
    holder: String,
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::summarize_errors;

    use super::*;

    fn build_holder(process: ProcessHandle) -> LockHolder {
        let text = |text: &str| text.to_owned();
        let run = text("20261126T031500Z-defrag-87b8");
        let operation = text("defrag");
        LockHolder {
            run,
            operation,
            machine: read_hostname(),
            place: read_process_scope(),
            process: Some(process),
            label: None,
            since: None,
            keeps_members_up: false,
        }
    }

    #[test]
    fn holder_is_gone_when_its_process_has_ended() {
        let here = build_holder(ProcessHandle::current());
        let elsewhere = LockHolder { machine: "another".to_owned(), ..here.clone() };
        let contained = LockHolder { place: "of the same name".to_owned(), ..here.clone() };
        // The same process id, but another start time.
        let ended = serde_json::to_value(&here).unwrap();
        let mut ended: serde_json::Value = ended;
        ended["process"]["started"] = "another time".into();
        let ended: LockHolder = serde_json::from_value(ended).unwrap();
        assert_eq!(
            [&here, &elsewhere, &contained, &ended].map(LockHolder::is_running),
            [Some(true), None, None, Some(false)]
        );
    }

    #[test]
    fn unreadable_record_is_a_running_change() {
        let holder = LockHolder::parse(b"");
        assert_eq!((holder.is_running(), holder.takes_members_down()), (None, true));
    }

    #[test]
    fn lock_errors_name_holder_and_role() {
        let holder =
            LockHolder { machine: "bastion".to_owned(), ..build_holder(ProcessHandle::current()) }.describe_holder();
        let rights = MissingRootRole { source: Error::internal("no claim") };
        assert!(holder.contains("defrag") && holder.contains("bastion"));
        insta::assert_snapshot!(summarize_errors([ChangeInProgress { holder }.into(), rights.into()]), @"
        change_under_way: 20261126T031500Z-defrag-87b8
          help: `change list`
        permission_denied:
          because:
          help:
        ");
    }
}
