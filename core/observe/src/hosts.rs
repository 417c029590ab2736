//! Observation of the members' hosts.

use std::time::Duration;

use etcdsh_base::codes;
use etcdsh_base::error::Result;
use etcdsh_base::units::ElapsedTime;
use etcdsh_host::{DataOwner, HostProcessState, HostView, JoinMethod, MemberDriver};
use futures_util::future::{join, join_all};

use crate::call::context::CallContext;
use crate::prediction::predict_hosts;
use crate::serving_pods::open_unless_serving;
use crate::view::{HostAccess, HostObservation};

pub fn find_driver(ctx: &CallContext<'_>, name: &str) -> Result<Option<MemberDriver>> {
    MemberDriver::find_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs(), name)
}

/// Observes the hosts of these members, if the profile configures them.
///
/// # Errors
/// The host settings in the profile are invalid. A host that does not respond is part of the result, not an error.
pub async fn observe_hosts(ctx: &CallContext<'_>, names: &[String]) -> Result<HostAccess> {
    observe_hosts_except(ctx, names, &[]).await
}

/// Like [`observe_hosts`], but leaves the state of the `unresponsive` hosts unknown.
pub async fn observe_hosts_except(
    ctx: &CallContext<'_>,
    names: &[String],
    unresponsive: &[&str],
) -> Result<HostAccess> {
    let real = observe_hosts_within(ctx, names, unresponsive, Duration::MAX).await?;
    Ok(predict_hosts(ctx, real))
}

/// Like [`observe_hosts_except`], with a time limit for each host. The state of a late one is unknown.
pub(crate) async fn observe_hosts_within(
    ctx: &CallContext<'_>,
    names: &[String],
    unresponsive: &[&str],
    limit: Duration,
) -> Result<HostAccess> {
    if let Some(replay) = ctx.replay() {
        return Ok(replay.observe_hosts(names));
    }

    let profile = ctx.require_cluster()?.profile();
    let mut observations = Vec::new();
    for name in names {
        if let Some(host) = MemberDriver::find_in_profile(profile, ctx.caller_dirs(), name)? {
            observations
                .push(async move { observe_host(ctx, &host, unresponsive.contains(&name.as_str()), limit).await });
        }
    }
    Ok(if observations.is_empty() { HostAccess::None } else { HostAccess::Drivers(join_all(observations).await) })
}

pub(crate) async fn observe_host(
    ctx: &CallContext<'_>,
    host: &MemberDriver,
    is_unresponsive: bool,
    limit: Duration,
) -> HostObservation {
    if is_unresponsive {
        return describe_unknown_host(host, "the member's host does not respond".to_owned());
    }

    let inspect = async {
        let serving = open_unless_serving(ctx, host).await;
        host.inspect_member(ctx).await.map(|view| HostView { data: serving.unwrap_or(view.data), ..view })
    };
    match tokio::time::timeout(limit, join(inspect, host.choose_join_method(ctx))).await {
        // A restart needs no access to the settings, and a replacement reads them again in its checks.
        Ok((Ok(view), method)) => describe_host(host, view, method.unwrap_or(host.join_method())),
        Ok((Err(error), _)) => HostObservation {
            lacks_etcd: error.code() == codes::HOST_NOT_FOUND,
            ..describe_unknown_host(host, error.to_single_line())
        },
        Err(_) => describe_unknown_host(host, describe_late_host(limit)),
    }
}

pub(crate) fn describe_late_host(limit: Duration) -> String {
    format!("the query of the member's host timed out after {}", ElapsedTime::from(limit))
}

pub(crate) fn describe_unknown_host(host: &MemberDriver, why: String) -> HostObservation {
    let name = host.member_name().to_owned();
    let view =
        HostView { name, process: HostProcessState::Unknown, data: DataOwner::Unknown(why), configured_name: None };
    describe_host(host, view, host.join_method())
}

fn describe_host(host: &MemberDriver, view: HostView, method: JoinMethod) -> HostObservation {
    let joins_by_wal = method == JoinMethod::Wal;
    HostObservation {
        view,
        peer_urls: host.peer_urls(),
        about: host.describe_driver(),
        joins_by_wal,
        lacks_etcd: false,
    }
}
