//! Decides when a call without configuration uses the etcd of this host.
//!
//! That etcd replaces a default endpoint that has never worked. Otherwise the call stays with that endpoint, which may
//! be a forwarded port, and gets the TLS files and the host of the local etcd only if that is the member behind it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::member::Member;
use etcdsh_base::units::escape_word;
use etcdsh_client::profile::{HostOrigin, Profile, ReadOnlyHosts};
use etcdsh_client::rpc::{Cluster, read_remembered_members};
use etcdsh_host::discovery::{FoundEtcd, NodeEtcds, is_enabled, list_routable};
use etcdsh_host::platform::CREATE_MISSING;
use etcdsh_host::with_container_lookup;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::call::data_source::DataSource;
use etcdsh_observe::call::spec::{HostReading, OperationSpec};
use etcdsh_observe::unreachable_cluster::is_no_response;

use super::{OperationCall, OperationRunner};

/// The time for which further calls of a script or shell reuse what was found.
const REUSE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("`{operation}` can change a cluster, so it does not use the etcd on this host without a profile")]
#[info(code = "profile_required", sent = SendState::Never)]
#[help("write a profile for that etcd with `profile init`, or name another cluster with `--profile` or `--endpoints`")]
struct ProfileRequired {
    operation: &'static str,
}

#[derive(Clone)]
pub(super) struct LocalEtcd {
    profile: Profile,
    notice: String,
    found_at: Instant,
}

impl OperationRunner {
    /// Returns the settings for the etcd of this host, if the call is to use them.
    pub(super) fn find_local_etcd(&self, call: &OperationCall<'_>) -> Result<Option<Profile>> {
        let Some(DataSource::Cluster(profile)) = &call.source else { return Ok(None) };
        let spec = &call.entry.spec;
        if !profile.allows_discovery
            || self.replay.is_some()
            || !spec.uses_discovery(&call.args)
            || !is_enabled(call.dirs)
        {
            return Ok(None);
        }

        let default = self.get_or_connect(profile.clone())?;
        let recent = self.local_etcd.lock().clone().filter(|last| last.found_at.elapsed() < REUSE_TIME);
        let ctx = CallContext::without_cluster(call.dirs, call.events, &call.cancel);
        let found = self.block_on(ctx.run_cancellable(Box::pin(discover_etcd(&ctx, spec, &default, recent))))?;
        self.local_etcd.lock().clone_from(&found);
        let Some(LocalEtcd { profile: local, notice, .. }) = found else { return Ok(None) };

        // A script is told once. A typed command, which has an input, is told each time.
        if self.is_new_warning(&notice) || call.input.is_some() {
            ctx.send_event(&OperationEvent::Notice { message: notice });
        }
        let Profile { endpoints, tls, read_only_hosts, .. } = local;
        Ok(Some(Profile { endpoints, tls, read_only_hosts, assumed: false, ..profile.clone() }))
    }
}

async fn discover_etcd(
    ctx: &CallContext<'_>,
    spec: &OperationSpec,
    default: &Cluster,
    recent: Option<LocalEtcd>,
) -> Result<Option<LocalEtcd>> {
    let Some(endpoint) = default.seed_endpoints().first() else { return Ok(None) };
    let members = match list_default_members(ctx, default, endpoint).await {
        Ok(members) => members,
        Err(error) if is_no_response(&error) || matches!(error.code(), codes::PLAIN_TO_TLS_PORT | codes::NOT_ETCD) => {
            if recent.is_some() && !spec.changes_cluster() {
                return Ok(recent);
            }
            return replace_default(ctx, spec, default).await;
        }
        Err(_) => return Ok(None),
    };

    let needs_any_etcd = needs_local_facts(spec, default, endpoint, &members).await;
    if !needs_any_etcd && !may_need_containers(ctx, spec, &members) {
        return Ok(None);
    }
    if recent.as_ref().is_some_and(|recent| recent.profile.endpoints == default.seed_endpoints()) {
        return Ok(recent);
    }

    // The default endpoint also works for a user who may not read etcd's files.
    match complete_default(ctx, default, endpoint, &members, needs_any_etcd).await {
        Err(error) if spec.read_only_hosts != HostReading::Never => {
            ctx.warn(format!("{error}; {}", error.help().unwrap_or_default()));
            Ok(None)
        }
        completed => Ok(completed.unwrap_or_default()),
    }
}

/// Lists the members that were seen at the default endpoint, or else asks it.
async fn list_default_members(ctx: &CallContext<'_>, default: &Cluster, endpoint: &Endpoint) -> Result<Vec<Member>> {
    if let Some(remembered) = read_remembered_members(&ctx.caller_dirs().state, default.profile()) {
        return Ok(remembered.members);
    }
    // A script stays with its cluster when a forwarded port drops.
    if default.cluster_id().is_some() {
        return Ok(default.known_members());
    }

    // This waits as long as the call itself would, so that a slow default endpoint is still used.
    Ok(default.node(endpoint)?.list_unchecked_members(default.call_deadline()).await?.members)
}

/// Returns true if a call that stays with the default endpoint needs more than that. A search takes longer than most
/// calls.
async fn needs_local_facts(spec: &OperationSpec, default: &Cluster, endpoint: &Endpoint, members: &[Member]) -> bool {
    if spec.changes_cluster() {
        return false;
    }
    if members.iter().flat_map(|member| &member.client_urls).any(|url| url.starts_with("https://")) {
        return true;
    }

    match spec.read_only_hosts {
        HostReading::Never => false,
        HostReading::Always => true,
        // It has first run with etcd's defaults, and may have been meant for a cluster since.
        HostReading::OnFault if matches!(members, [only] if has_default_peer_url(only)) => true,
        HostReading::OnFault => {
            let Ok(node) = default.node(endpoint) else { return false };
            node.list_unchecked_members(Instant::now() + default.limits().for_probe()).await.is_err()
        }
    }
}

fn has_default_peer_url(member: &Member) -> bool {
    list_routable(&member.peer_urls).next().is_none() && list_routable(&member.client_urls).next().is_some()
}

/// Returns true if a check may reach the other members only through Docker, because of the URLs that they advertise.
fn may_need_containers(ctx: &CallContext<'_>, spec: &OperationSpec, members: &[Member]) -> bool {
    let has_public_url =
        |member: &Member| list_routable(&member.client_urls).any(|url| url.host().contains(['.', ':']));
    let has_docker = || ctx.caller_dirs().programs.iter().any(|directory| directory.join("docker").is_file());

    let is_check = spec.read_only_hosts != HostReading::Never;
    is_check && members.len() > 1 && !members.iter().all(has_public_url) && has_docker()
}

/// Finds the etcd behind the default endpoint. Without `needs_any_etcd`, only a container counts.
async fn complete_default(
    ctx: &CallContext<'_>,
    default: &Cluster,
    endpoint: &Endpoint,
    members: &[Member],
    needs_any_etcd: bool,
) -> Result<Option<LocalEtcd>> {
    let Some(node) = examine_this_host(ctx, default).await? else { return Ok(None) };
    let Some(etcd) = node.etcds.iter().find(|etcd| etcd.is_member_at(endpoint, members)) else { return Ok(None) };
    let local = if etcd.container_name().is_some() {
        describe_containers(ctx, default, &node, etcd, Some(endpoint)).await?
    } else if needs_any_etcd {
        describe_etcd(ctx, default, etcd, endpoint.clone()).await?
    } else {
        return Ok(None);
    };

    // An expired certificate must not keep the call from an endpoint that needs none.
    Cluster::new(local.profile.clone())?;
    Ok(Some(local))
}

/// Finds the etcd that takes the place of the default endpoint.
async fn replace_default(ctx: &CallContext<'_>, spec: &OperationSpec, default: &Cluster) -> Result<Option<LocalEtcd>> {
    let Some(node) = examine_this_host(ctx, default).await? else { return Ok(None) };
    if node.is_empty() {
        if let Some(problem) = node.docker_problem() {
            ctx.warn(format!("{problem}; {}", Error::from(problem.clone()).help().unwrap_or_default()));
        }
        return Ok(None);
    }
    if spec.changes_cluster() {
        return Err(ProfileRequired { operation: spec.name }.into());
    }

    let etcd = node.choose(None)?;
    let mut local = if etcd.container_name().is_some() {
        describe_containers(ctx, default, &node, etcd, None).await?
    } else {
        let endpoint = etcd.choose_endpoint(ctx).await?.ok_or_else(|| etcd.explain_missing_endpoint())?;
        describe_etcd(ctx, default, etcd, endpoint).await?
    };

    if !etcd.has_private_peers()
        && let Ok(cluster) = Cluster::new(with_container_lookup(local.profile.clone(), ctx.caller_dirs()))
        && cluster.probe_seeds().await.is_err()
    {
        let members = match etcd.read_stored(ctx).await {
            // A member that has never reached the others has not stored their client URLs.
            Some((_, stored)) if stored.members.iter().any(|member| !member.client_urls.is_empty()) => stored.members,
            _ => etcd.initial_members(),
        };
        let containers = node.list_cluster_of(etcd);
        let is_container =
            |member: &&Member| containers.iter().any(|own| own.container_name().is_some() && own.name() == member.name);
        let others = members.iter().filter(|member| !is_container(member));
        let others = others.filter_map(|member| list_routable(&member.client_urls).next());
        local.profile.endpoints.extend(others.filter(|other| !cluster.seed_endpoints().contains(other)));
    }
    Ok(Some(local))
}

async fn examine_this_host(ctx: &CallContext<'_>, default: &Cluster) -> Result<Option<NodeEtcds>> {
    match NodeEtcds::examine_with_containers(ctx, None, default.limits()).await {
        // An image with only etcdsh has no programs with which to look.
        Err(error) if error.code() == codes::PROGRAM_NOT_FOUND => Ok(None),
        node => node.map(Some),
    }
}

async fn describe_etcd(
    ctx: &CallContext<'_>,
    default: &Cluster,
    etcd: &FoundEtcd,
    endpoint: Endpoint,
) -> Result<LocalEtcd> {
    let tls = etcd.find_client_files(ctx, &default.profile().tls).await?.into_settings();
    let cert = tls.cert.as_ref().map(|cert| format!(" with {}", cert.display())).unwrap_or_default();
    let notice = format!("using the local etcd {}{cert}", etcd.describe_at(&endpoint));

    let read_only_hosts = etcd.describe_read_only_host(ctx).await?;
    let profile = Profile { endpoints: vec![endpoint], tls, read_only_hosts, ..default.profile().clone() };
    Ok(LocalEtcd { profile, notice, found_at: Instant::now() })
}

/// Describes all containers of the cluster of `first`, which keeps the default endpoint if that is given.
async fn describe_containers(
    ctx: &CallContext<'_>,
    default: &Cluster,
    node: &NodeEtcds,
    first: &FoundEtcd,
    default_endpoint: Option<&Endpoint>,
) -> Result<LocalEtcd> {
    let containers = node.list_cluster_of(first);
    let mut endpoints = Vec::new();
    let mut members = BTreeMap::new();
    for etcd in &containers {
        let endpoint = match default_endpoint {
            Some(endpoint) if etcd.starter == first.starter => Some(endpoint.clone()),
            _ => etcd.choose_endpoint(ctx).await?,
        };
        if let Some(host) = etcd.describe_container_host(ctx, endpoint.as_ref()).await? {
            members.insert(etcd.find_member_name(ctx).await, host);
        }
        endpoints.extend(endpoint);
    }
    if endpoints.is_empty() {
        return Err(first.explain_missing_endpoint().into());
    }
    // Docker lists containers in the order of their creation, and the first endpoint names the cluster in reports.
    endpoints.sort_by_key(|endpoint| (Some(endpoint) != default_endpoint, endpoint.clone()));
    warn_of_removed_containers(ctx, &containers).await;

    let tls = first.find_client_files(ctx, &default.profile().tls).await?.into_settings();
    let cert = tls.cert.as_ref().map(|cert| format!(" with {}", cert.display())).unwrap_or_default();
    let mut names: Vec<_> = containers.iter().filter_map(|etcd| etcd.container_name()).map(escape_word).collect();
    names.sort();
    let noun = if names.len() == 1 { "container" } else { "containers" };
    let notice = format!("using the local etcd in the {noun} {}{cert}", names.join(", "));

    let hosts = ReadOnlyHosts { origin: HostOrigin::Discovery, members, initial_members: first.initial_members() };
    let profile = Profile { endpoints, tls, read_only_hosts: Some(hosts), ..default.profile().clone() };
    Ok(LocalEtcd { profile, notice, found_at: Instant::now() })
}

/// Names the members without a container, if all should be on this host.
async fn warn_of_removed_containers(ctx: &CallContext<'_>, containers: &[&FoundEtcd]) {
    let Some(first) = containers.first().filter(|first| first.has_private_peers()) else { return };
    let lacks_container = |member: &Member| containers.iter().all(|etcd| etcd.name() != member.name);
    if !first.initial_members().iter().any(lacks_container) {
        return;
    }

    // The settings may still have a member that was removed from the cluster.
    let Some((_, stored)) = first.read_stored(ctx).await else { return };
    for member in stored.members.iter().filter(|member| member.has_started() && lacks_container(member)) {
        ctx.warn(format!(
            "{} has no container on this host; if that was removed, create it again, for example with {CREATE_MISSING}",
            member.display_name()
        ));
    }
}
