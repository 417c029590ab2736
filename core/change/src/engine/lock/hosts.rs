//! The part of the change lock that is on the members' hosts. A call takes it with its first run, and keeps it to its
//! end, so that no other change comes between the rounds of a recovery.

use std::time::Duration;

use etcdsh_base::error::{Error, Result};
use etcdsh_base::units::escape_word;
use etcdsh_base::wait::sleep_cancellable;
use etcdsh_client::profile::HostsConfig;
use etcdsh_client::rpc::ReadConsistency;
use etcdsh_host::{HostLocks, HostProcessState, LockSurvey};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::view::{ClusterView, HostAccess};

use super::{LockAttempt, LockHolder, LockRequest, find_key_holder, wait_for_lock, warn_of_override};
use crate::engine::shared_lock::is_inside_run;

/// The pause before the hosts are asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The record has to fit into a symbolic link.
const MAX_LABEL_CHARS: usize = 100;

fn has_ended(record: &str) -> bool {
    LockHolder::parse(record.as_bytes()).is_running() == Some(false)
}

/// Returns the ID of the run in whose name the call holds the hosts.
pub(in crate::engine) fn find_own_run(ctx: &CallContext<'_>) -> Option<String> {
    HostLocks::find(ctx).map(|locks| LockHolder::parse(locks.record.as_bytes()).run)
}

/// Returns the holder of the hosts, unless it is known to have ended, or the call has or shares its lock. With a view,
/// it does not wait for a host that is powered off.
pub async fn find_host_holder(ctx: &CallContext<'_>, view: Option<&ClusterView>) -> Option<LockHolder> {
    if HostLocks::find(ctx).is_some() {
        return None;
    }

    let left_out = view.into_iter().flat_map(ClusterView::list_dispensable_members);
    let left_out: Vec<&str> = left_out.map(|listed| listed.member.name.as_str()).collect();

    let survey = Box::pin(LockSurvey::for_check(ctx, ctx.require_settings().ok()?, has_ended, &left_out));
    let records = ctx.cancel_token().run_until_cancelled(survey).await?.holders;
    let mut holders = records.iter().map(|record| LockHolder::parse(record.as_bytes()));
    holders.find(|holder| holder.is_running() != Some(false) && !is_inside_run(ctx, &holder.run))
}

/// Locks the hosts, unless the call or the run around it has done that. Returns the holder that prevents it.
pub(in crate::engine) async fn try_lock_hosts(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    request: &LockRequest<'_>,
) -> Result<Option<LockHolder>> {
    let profile = ctx.require_cluster()?.profile();
    if !profile.can_control_hosts() || HostLocks::find(ctx).is_some() {
        return Ok(None);
    }

    let failed = match &view.hosting {
        HostAccess::Drivers(hosts) if profile.statefulset().is_none() => {
            hosts.iter().filter(|host| host.view.process == HostProcessState::Unknown).count()
        }
        _ => 0,
    };
    let survey = async { Ok(Box::pin(LockSurvey::for_change(ctx, profile, has_ended, failed)).await) };
    let survey = ctx.run_cancellable(survey).await?;

    let mut holders: Vec<_> = survey.holders.iter().map(|record| LockHolder::parse(record.as_bytes())).collect();
    if holders.iter().any(|holder| is_inside_run(ctx, &holder.run)) {
        return Ok(None);
    }
    match holders.pop() {
        Some(holder) if request.ignores_holder => warn_of_override(ctx, &holder),
        Some(holder) => return Ok(Some(holder)),
        None => {}
    }

    let label = request.label.map(|label| label.chars().take(MAX_LABEL_CHARS).collect());
    let own = LockHolder { label, ..LockHolder::from_request(request) };
    let record = serde_json::to_string(&own).map_err(Error::internal)?;
    let other = Box::pin(survey.lock_all(ctx, record, request.ignores_holder)).await.err();
    Ok(other.map(|record| LockHolder::parse(record.as_bytes())))
}

/// Locks the hosts. Unless the cluster `is_writable`, this waits for no other change: there may be no cluster to check
/// the plan against afterwards.
///
/// # Errors
/// Another change holds the lock.
pub(in crate::engine) async fn lock_hosts(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    request: &LockRequest<'_>,
    is_writable: bool,
) -> Result<()> {
    if !ctx.require_cluster()?.profile().can_control_hosts() {
        return Ok(());
    }

    let mut has_asked_hosts = false;
    let attempt = async || {
        // The holder of the key must find its host free after a reboot.
        if is_writable
            && !request.ignores_holder
            && let Some(holder) = find_key_holder(ctx, ReadConsistency::Linearizable).await
        {
            return Ok(LockAttempt::Held(holder));
        }

        if std::mem::replace(&mut has_asked_hosts, true) {
            sleep_cancellable(ctx, RETRY_INTERVAL).await?;
        }
        let holder = try_lock_hosts(ctx, view, request).await?;
        Ok(holder.map_or(LockAttempt::Acquired(()), LockAttempt::Held))
    };
    wait_for_lock(ctx, request, is_writable, attempt).await.map(drop)
}

/// Warns if the lock has a gap, given the reason why etcd does not hold it.
pub(in crate::engine) fn warn_of_unlocked_hosts(ctx: &CallContext<'_>, view: &ClusterView, obstacle: &str) {
    let mut problems = HostLocks::find(ctx).map(|locks| locks.problems.clone()).unwrap_or_default();
    match ctx.cluster.as_ref().and_then(|cluster| cluster.profile().hosts.as_ref()) {
        None => problems.push("the profile has no hosts to lock".to_owned()),
        Some(HostsConfig::Members(hosts)) => {
            let started = view.members.iter().map(|listed| &listed.member).filter(|member| member.has_started());
            for member in started.filter(|member| !hosts.contains_key(&member.name)) {
                problems.push(format!("the profile lacks the host of {}", escape_word(&member.name)));
            }
        }
        Some(_) => {}
    }

    if !problems.is_empty() {
        let problems = problems.join("; ");
        ctx.warn_once(format!("another operator could run a conflicting change: {obstacle}, and {problems}"));
    }
}
