//! Finds the host of a member that the member list does not name. etcd has no name for a member before its first start,
//! and none after its removal.

use etcdsh_base::codes;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_base::member::{Member, MemberRef};
use etcdsh_host::{DataOwner, MemberDriver};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hosts::{find_driver, find_join_urls, observe_hosts};
use etcdsh_observe::local_history::runs::list_maintenance_runs;
use etcdsh_observe::prediction::{find_real_view, list_awaited};
use etcdsh_observe::view::{ClusterView, HostAccess, MemberView, same_urls};
use serde::Deserialize;

use crate::actions::ChangeAction;

/// Finds the name of a member that has never started: the one with which it was added, or else that of the host with
/// its peer URLs.
///
/// # Errors
/// The host settings in the profile are invalid.
pub async fn name_unstarted(ctx: &CallContext<'_>, view: &ClusterView, member: &Member) -> Result<Option<String>> {
    for (name, peer_urls) in list_awaited(ctx).into_iter().chain(list_additions(ctx, view)) {
        if same_urls(&peer_urls, &member.peer_urls) && !is_listed(view, &name) {
            return Ok(Some(name));
        }
    }

    for host in list_spare_hosts(ctx, view)? {
        if find_join_urls(ctx, view, &host).await.is_some_and(|urls| same_urls(&urls, &member.peer_urls)) {
            return Ok(Some(host.member_name().to_owned()));
        }
    }
    Ok(None)
}

/// Finds the member that will have this name once it has started.
///
/// # Errors
/// The host settings in the profile are invalid.
pub async fn find_unstarted<'v>(
    ctx: &CallContext<'_>,
    view: &'v ClusterView,
    name: &str,
) -> Result<Option<&'v MemberView>> {
    for listed in view.members.iter().filter(|listed| !listed.member.has_started()) {
        if name_unstarted(ctx, view, &listed.member).await?.as_deref() == Some(name) {
            return Ok(Some(listed));
        }
    }
    Ok(None)
}

/// Observes the host of a member, which may be unstarted or removed, and returns its name. The host of an unstarted
/// member gets that member's peer URLs, by which a plan finds it.
///
/// # Errors
/// There is neither such a member nor such a host.
pub async fn observe_host_of(ctx: &CallContext<'_>, view: &mut ClusterView, wanted: &MemberRef) -> Result<String> {
    let name = find_host_name(ctx, view, wanted).await?;

    if view.hosting.find_host(&name).is_none()
        && let HostAccess::Drivers(mut hosts) = observe_hosts(ctx, std::slice::from_ref(&name)).await?
    {
        if let HostAccess::Drivers(others) = &mut view.hosting {
            hosts.append(others);
        }
        view.hosting = HostAccess::Drivers(hosts);
    }

    let peer_urls = match find_unstarted(ctx, view, &name).await? {
        Some(unstarted) => Some(unstarted.member.peer_urls.clone()),
        None => find_interrupted_addition(ctx, &name),
    };
    if peer_urls.is_some()
        && let HostAccess::Drivers(hosts) = &mut view.hosting
        && let Some(host) = hosts.iter_mut().find(|host| host.view.name == name)
    {
        host.peer_urls = peer_urls;
    }
    Ok(name)
}

pub async fn find_host_name(ctx: &CallContext<'_>, view: &ClusterView, wanted: &MemberRef) -> Result<String> {
    let unknown = match view.select_member(wanted) {
        Ok(listed) if listed.member.has_started() => return Ok(listed.member.name.clone()),
        Ok(listed) => {
            let name = name_unstarted(ctx, view, &listed.member).await?;
            return name
                .ok_or_else(|| crate::plan::hosts::NoHostDriver { member: listed.member.display_name() }.into());
        }
        Err(error) if error.code() == codes::MEMBER_NOT_FOUND => error,
        Err(error) => return Err(error),
    };

    let text = wanted.0.trim();
    let is_host = match ctx.replay() {
        Some(_) => view.hosting.find_host(text).is_some(),
        None => find_driver(ctx, text)?.is_some_and(|host| host.is_known()),
    };
    if is_host || find_unstarted(ctx, view, text).await?.is_some() {
        return Ok(text.to_owned());
    }

    let Ok(id) = text.parse() else { return Err(unknown) };
    name_removed(ctx, view, id).await?.ok_or(unknown)
}

/// Finds the name of a removed member, unless its replacement has that name now.
async fn name_removed(ctx: &CallContext<'_>, view: &ClusterView, id: MemberId) -> Result<Option<String>> {
    let mut former: Vec<Member> = match ctx.replay() {
        Some(replay) => replay.lock().former.iter().map(|(former, _)| former.member.clone()).collect(),
        None => ctx.require_cluster()?.list_members_ever_seen(&ctx.caller_dirs().state, view.cluster_id),
    };
    if let Some(real) = find_real_view(ctx, view) {
        former.extend(real.members.into_iter().map(|listed| listed.member));
    }
    former.retain(|member| member.id == id && member.has_started() && !is_listed(view, &member.name));
    if let Some(member) = former.pop() {
        return Ok(Some(member.name));
    }

    let own_data = DataOwner::Member { member: id, cluster: view.cluster_id };
    for host in list_spare_hosts(ctx, view)? {
        if host.read_owner(ctx).await.is_ok_and(|owner| owner == own_data) {
            return Ok(Some(host.member_name().to_owned()));
        }
    }
    Ok(None)
}

/// Lists the names and peer URLs with which members were added from this host, newest first.
fn list_additions(ctx: &CallContext<'_>, view: &ClusterView) -> Vec<(String, Vec<String>)> {
    if let Some(replay) = ctx.replay() {
        return replay.lock().added.iter().rev().cloned().collect();
    }

    let runs = list_maintenance_runs(ctx.caller_dirs()).into_iter().filter(|run| run.cluster_id == view.cluster_id);
    runs.flat_map(|run| run.steps).filter_map(|step| read_addition(&step.action)).collect()
}

/// Returns the peer URLs with which the resumed run was going to add a member.
fn find_interrupted_addition(ctx: &CallContext<'_>, name: &str) -> Option<Vec<String>> {
    let mut additions = ctx.resume_state()?.planned.iter().filter_map(read_addition);
    additions.find(|(added, _)| added == name).map(|(_, peer_urls)| peer_urls)
}

fn read_addition(step: &serde_json::Value) -> Option<(String, Vec<String>)> {
    match ChangeAction::deserialize(step) {
        Ok(ChangeAction::AddMember(added)) => Some((added.name, added.peer_urls)),
        _ => None,
    }
}

/// Lists the hosts of the profile whose names are not in the member list.
fn list_spare_hosts(ctx: &CallContext<'_>, view: &ClusterView) -> Result<Vec<MemberDriver>> {
    let Some(cluster) = &ctx.cluster else { return Ok(Vec::new()) };

    let mut hosts = MemberDriver::list_in_profile(cluster.profile(), ctx.caller_dirs())?;
    hosts.retain(|host| !is_listed(view, host.member_name()));
    Ok(hosts)
}

fn is_listed(view: &ClusterView, name: &str) -> bool {
    view.members.iter().any(|listed| listed.member.name == name)
}
