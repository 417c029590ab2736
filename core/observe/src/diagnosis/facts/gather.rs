//! Gathers the facts that need no second sample, for a cluster that is already observed.

use std::sync::Arc;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::Result;
use etcdsh_client::rpc::{Cluster, Node};
use etcdsh_host::{StartSetting, parse_command_line};
use futures_util::future::join;

use super::hosts::{add_host_facts, read_host};
use super::metrics_source::MetricsSource;
use super::ports::read_peer_port;
use super::{ClusterFacts, Fact, PORT_TIMEOUT, certificates};
use crate::call::context::CallContext;
use crate::prediction::is_only_predicted;
use crate::view::{ClusterView, MemberView};

/// Gathers what decides whether members find each other after a start: their flags, their peer ports and their TLS
/// files.
pub async fn gather_ports(ctx: &CallContext<'_>, view: &ClusterView) -> Result<ClusterFacts> {
    if let Some(replay) = ctx.replay() {
        return Ok(replay.gather_facts(view));
    }

    let cluster = ctx.require_cluster()?;
    let mut facts = ClusterFacts::from_call(ctx, view)?;
    let samplings = view.members.iter().zip(&mut facts.members).map(async |(member, known)| {
        if is_only_predicted(ctx, member.member.id) {
            return;
        }
        if member.known_status().is_some() {
            known.settings = read_flags(cluster, member).await;
        }
        (known.peer_port, known.tls) =
            join(read_peer_port(cluster, view, member, known), certificates::read_restart_files(ctx, view, member))
                .await;
    });
    join_all(samplings).await;
    Ok(facts)
}

/// Gathers what [`gather_ports`] does, and the facts from the configured hosts.
pub async fn gather_ports_and_hosts(ctx: &CallContext<'_>, view: &ClusterView) -> Result<ClusterFacts> {
    let cluster = ctx.require_cluster()?;
    let hosts = join_all(view.members.iter().map(|member| read_host(ctx, cluster, view, member)));
    let (facts, hosts) = join(gather_ports(ctx, view), hosts).await;

    let mut facts = facts?;
    for (known, host) in facts.members.iter_mut().zip(hosts) {
        add_host_facts(known, host);
    }
    add_quotas(ctx, &mut facts).await;
    Ok(ClusterFacts { is_auth_enabled: ask_auth(cluster, view).await, ..facts })
}

/// Gathers the settings that the client ports show: the flags and the quota of each member.
pub async fn gather_flags(ctx: &CallContext<'_>, view: &ClusterView) -> Result<ClusterFacts> {
    let cluster = ctx.require_cluster()?;
    let mut facts = ClusterFacts::from_view(view);
    let reads = view.members.iter().zip(&mut facts.members).map(async |(member, known)| {
        if member.known_status().is_some() {
            known.settings = read_flags(cluster, member).await;
        }
    });
    join_all(reads).await;

    add_quotas(ctx, &mut facts).await;
    Ok(facts)
}

/// Gathers what a remedy needs to name a setting and its place, for a command that has no other facts.
pub async fn gather_for_setting_remedies(ctx: &CallContext<'_>, view: &ClusterView) -> ClusterFacts {
    let mut facts = ClusterFacts::from_view(view);
    if let Some(cluster) = &ctx.cluster {
        facts = ClusterFacts::from_profile(cluster.profile(), view);
        let hosts = join_all(view.members.iter().map(|member| read_host(ctx, cluster, view, member))).await;
        for (known, host) in facts.members.iter_mut().zip(hosts) {
            add_host_facts(known, host);
        }
    }

    add_quotas(ctx, &mut facts).await;
    facts
}

/// Asks whether authentication is enabled, which requires a quorum.
pub(super) async fn ask_auth(cluster: &Arc<Cluster>, view: &ClusterView) -> Option<bool> {
    let ask = |node: Arc<Node>| {
        let deadline = cluster.call_deadline();
        async move { node.is_auth_enabled(deadline).await }
    };
    if view.accepts_writes() { cluster.read_any(cluster.call_deadline(), ask).await.ok() } else { None }
}

/// Adds the metrics of the members that report their quota only there, as before 3.6.
pub async fn add_quotas(ctx: &CallContext<'_>, facts: &mut ClusterFacts) {
    if let Some(replay) = ctx.replay() {
        *facts = replay.gather_facts(&facts.view);
    }

    let Some(cluster) = &ctx.cluster else { return };
    let limit = cluster.limits().explicit_or(PORT_TIMEOUT);
    let reads = facts.view.members.iter().zip(&mut facts.members).map(async |(member, known)| {
        let lacks_quota = member.known_status().is_some_and(|status| status.db_quota.is_none());
        if lacks_quota {
            known.metrics[0] = MetricsSource::open(ctx, member, limit).await.map(|(_, reading)| reading.metrics);
        }
    });
    join_all(reads).await;
}

/// Lists the members whose database has reached its quota, by name.
pub async fn list_full_members(ctx: &CallContext<'_>, view: &ClusterView) -> Vec<String> {
    let mut facts = ClusterFacts::from_view(view);
    add_quotas(ctx, &mut facts).await;

    let mut names = Vec::new();
    for (member, known) in facts.each_member() {
        if facts.size_and_quota(member, known).is_some_and(|(size, quota)| size >= quota) {
            names.push(member.member.display_name());
        }
    }
    names
}

/// Reads the flags of a member's process. etcd does not document this page, so it may be missing.
pub(super) async fn read_flags(cluster: &Arc<Cluster>, member: &MemberView) -> Fact<Vec<StartSetting>> {
    #[derive(serde::Deserialize)]
    struct DebugVariables {
        cmdline: Vec<String>,
    }

    let endpoint = member.endpoint.as_ref().ok_or("the member has no client URL")?;
    let node = cluster.page_node(endpoint).map_err(|error| error.to_single_line())?;
    let page =
        node.read_http_page("/debug/vars", cluster.call_deadline()).await.map_err(|error| error.to_single_line())?;
    let variables: DebugVariables = serde_json::from_str(&page.text).map_err(|error| error.to_string())?;
    let flags = parse_command_line(variables.cmdline.join("\0").as_bytes());

    let is_other = flags.iter().rfind(|flag| flag.name == "name").is_some_and(|name| name.value != member.member.name);
    if is_other { Err(format!("{endpoint} returns the flags of another member")) } else { Ok(flags) }
}
