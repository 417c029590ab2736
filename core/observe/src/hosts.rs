//! Observation of the members' hosts.

use std::time::Duration;

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::Result;
use etcdsh_base::member::Member;
use etcdsh_base::units::ElapsedTime;
use etcdsh_host::{DataOwner, HostProcessState, HostView, JoinMethod, MemberDriver};
use futures_util::future::join;

use crate::call::context::CallContext;
use crate::prediction::predict_hosts;
use crate::serving_pods::open_unless_serving;
use crate::view::{ClusterView, HostAccess, HostObservation};

pub fn find_driver(ctx: &CallContext<'_>, name: &str) -> Result<Option<MemberDriver>> {
    MemberDriver::find_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs(), name)
}

/// Returns the peer URLs with which the member on a host has joined, or will join.
pub async fn find_join_urls(ctx: &CallContext<'_>, view: &ClusterView, host: &MemberDriver) -> Option<Vec<String>> {
    // A member that was added with those of the profile has no name until it starts.
    if let Some(urls) = host.peer_urls()
        && view.find_by_peer_urls(&urls).is_some()
    {
        return Some(urls);
    }

    let listed = view.members.iter().find(|listed| listed.member.name == host.member_name());
    let chosen = host.choose_join_urls(ctx, listed.map(|listed| listed.member.peer_urls.as_slice())).await?;

    // The settings may be a copy of another member's.
    if is_taken(view, host.member_name(), &chosen) { host.peer_urls().or(Some(chosen)) } else { Some(chosen) }
}

/// Returns the peer URLs for the successor of a listed member on a host, if it cannot join at the listed ones.
pub async fn find_successor_urls(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    host: &HostView,
    old: &Member,
) -> Option<Vec<String>> {
    // If the profile names the wrong host, its settings say nothing about this member.
    let has_other_data = matches!(host.data, DataOwner::Member { member, .. } if member != old.id);
    if has_other_data || host.process == HostProcessState::Unknown {
        return None;
    }

    let driver = find_driver(ctx, &host.name).ok()??;
    let chosen = Box::pin(driver.choose_join_urls(ctx, Some(&old.peer_urls))).await?;
    view.find_by_peer_urls(&chosen).is_none().then_some(chosen)
}

fn is_taken(view: &ClusterView, name: &str, peer_urls: &[String]) -> bool {
    view.find_by_peer_urls(peer_urls).is_some_and(|listed| listed.member.has_started() && listed.member.name != name)
}

/// Gives a host that the member list does not name the peer URLs of [`find_join_urls`], in place of the profile's.
pub async fn add_join_urls(ctx: &CallContext<'_>, view: &ClusterView, host: &mut HostObservation) {
    let is_listed = view.members.iter().any(|listed| listed.member.name == host.view.name);
    if is_listed || host.view.process == HostProcessState::Unknown {
        return;
    }

    if let Ok(Some(driver)) = find_driver(ctx, &host.view.name)
        && let Some(urls) = Box::pin(find_join_urls(ctx, view, &driver)).await
        && !is_taken(view, &host.view.name, &urls)
    {
        host.peer_urls = Some(urls);
    }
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
