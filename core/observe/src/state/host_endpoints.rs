//! The endpoints of a recovery. Those of the profile may lead only to members that are gone, outdated or another
//! cluster.

use std::time::Instant;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::Result;
use etcdsh_base::id::ClusterId;
use etcdsh_client::profile::Profile;
use etcdsh_client::rpc::Cluster;
use etcdsh_host::HostProcessState;

use super::gather::find_owner;
use crate::call::context::CallContext;
use crate::hosts::find_driver;
use crate::unreachable_cluster::view_of_hosts;
use crate::view::HostObservation;

/// Returns the profile for the cluster with this ID. If it has fewer endpoints than hosts, the client URLs of the hosts
/// are added.
pub(super) async fn complete_profile(
    ctx: &CallContext<'_>,
    id: Option<ClusterId>,
    hosts: &[HostObservation],
) -> Result<Profile> {
    let given = ctx.require_cluster()?;
    let mut profile = Profile { cluster_id: id, chosen_cluster: id, ..given.profile().clone() };
    for endpoint in hosts.iter().filter_map(|host| given.profile().find_pod_endpoint(&host.view.name)) {
        if !profile.endpoints.contains(&endpoint) {
            profile.endpoints.push(endpoint);
        }
    }

    if hosts.len() <= profile.endpoints.len() || leads_elsewhere(given, hosts).await {
        return Ok(profile);
    }

    let read_urls = async |host: &HostObservation| {
        let is_own =
            host.view.process == HostProcessState::Running && find_owner(host).map(|owner| owner.cluster) == id;
        let driver = find_driver(ctx, &host.view.name).ok()??;
        if !is_own {
            return None;
        }
        driver.read_urls(ctx, "advertise-client-urls").await
    };
    let mut urls = join_all(hosts.iter().map(read_urls)).await;

    // For the other hosts, the member lists on the disks and in the cache have the URLs.
    if urls.contains(&None) {
        let pinned = ctx.with_cluster(Cluster::new(profile.clone())?.into());
        let stored =
            view_of_hosts(&pinned).await?.into_iter().flat_map(|view| view.members).map(|listed| listed.member);
        let cached = given.remembered_members().filter(|list| id.is_none_or(|id| id == list.cluster_id));
        let members: Vec<_> = stored.chain(cached.into_iter().flat_map(|list| list.members)).collect();
        for (host, urls) in hosts.iter().zip(&mut urls).filter(|(_, urls)| urls.is_none()) {
            *urls =
                members.iter().find(|member| member.name == host.view.name).map(|member| member.client_urls.clone());
        }
    }

    for url in urls.into_iter().flatten().flatten() {
        if let Ok(endpoint) = Endpoint::parse(&url, profile.tls.is_set())
            && !profile.endpoints.contains(&endpoint)
            && given.node(&endpoint).is_ok()
        {
            profile.endpoints.push(endpoint);
        }
    }
    Ok(profile)
}

/// Returns true if an endpoint serves a cluster that no host has. The hosts of the profile may then be the wrong ones.
async fn leads_elsewhere(cluster: &Cluster, hosts: &[HostObservation]) -> bool {
    let deadline = Instant::now() + cluster.limits().for_probe();
    let ask = async |url| cluster.node(url).ok()?.list_unchecked_members(deadline).await.ok();
    let mut lists = join_all(cluster.seed_endpoints().iter().map(ask)).await.into_iter().flatten();
    lists.any(|list| hosts.iter().filter_map(find_owner).all(|owner| owner.cluster != list.cluster_id))
}
