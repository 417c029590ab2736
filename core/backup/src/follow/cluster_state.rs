//! What a snapshot has and no event reports. A change of it calls for a new base snapshot.
//!
//! It is read every few seconds, so no request here may be one that is meant to fail: etcd's standard alerts count
//! those.

use etcdsh_base::id::MemberId;
use etcdsh_base::version::Version;
use etcdsh_client::rpc::{Cluster, Node};
use etcdsh_observe::{ClusterView, ObserveDepth, observe_cluster};

use crate::identity::{ClusterOrigin, compute_short_hash};
use crate::prelude::*;

const AUTH_REVISION_METRIC: &str = "etcd_debugging_auth_revision ";
const CLUSTER_VERSION_METRIC: &str = "etcd_cluster_version{";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ClusterState {
    /// A hash of the members, the alarms and the etcd version.
    pub(super) cluster: String,
    /// A hash of the users and roles.
    pub(super) access: String,
    pub(super) origin: ClusterOrigin,
}

/// Reads the state from a member other than the watched one, if there is one.
pub(super) async fn read_cluster_state(
    cluster: &Arc<Cluster>,
    id: ClusterId,
    watched: Option<MemberId>,
) -> Result<ClusterState> {
    let view = observe_cluster(cluster, ObserveDepth::Reads).await?;
    let source = view.list_serving_voters().into_iter().min_by_key(|voter| Some(voter.member.id) == watched);
    let endpoint = match source.and_then(|source| source.endpoint.as_ref()) {
        Some(endpoint) if view.confirmed && view.cluster_id == id => endpoint,
        _ => return Err(Error::internal("no member of the cluster is healthy")),
    };
    let node = cluster.node(endpoint)?;
    let page = match node.read_http_page("/metrics", cluster.call_deadline()).await {
        Err(error) if error.is_retryable() => return Err(error),
        page => page.map(|page| page.text).unwrap_or_default(),
    };

    let members: Vec<_> = view
        .members
        .iter()
        .map(|observed| (observed.member.id, &observed.member.peer_urls, observed.member.is_learner))
        .collect();
    let alarms: BTreeSet<_> = view.alarms.iter().map(|alarm| format!("{alarm:?}")).collect();
    let version = match page.lines().find(|line| line.starts_with(CLUSTER_VERSION_METRIC) && line.ends_with(" 1")) {
        Some(line) => line.to_owned(),
        None => format!("{:?}", view.oldest_version().map(|version| (version.major, version.minor))),
    };

    Ok(ClusterState {
        cluster: compute_short_hash(format!("{members:?} {alarms:?} {version}")),
        access: compute_short_hash(describe_access(cluster, &view, &node, &page).await?),
        origin: ClusterOrigin::of_view(&view),
    })
}

/// Describes the users and roles by their revision. Only if etcd does not tell it, they are listed, which misses a new
/// password.
async fn describe_access(cluster: &Cluster, view: &ClusterView, node: &Node, metrics: &str) -> Result<String> {
    let is_modern = |version: Version| (version.major, version.minor) >= (3, 5);
    // `AuthStatus` crashes members of 3.4, so every member must be known to be newer.
    let is_safe = view.members.iter().all(|member| member.etcd_version().is_some_and(is_modern))
        && view.downgrade_target().is_none();
    let revision = metrics.lines().find_map(|line| line.strip_prefix(AUTH_REVISION_METRIC));
    // Only `AuthStatus` shows that authentication was enabled. It is a raft proposal, so a cluster that never had a
    // user is spared it.
    if is_safe && revision != Some("1") {
        return Ok(format!("{:?}", node.read_auth_status(cluster.call_deadline()).await?));
    }
    if let Some(revision) = revision {
        return Ok(revision.to_owned());
    }

    let mut text = String::new();
    for user in node.user_names(cluster.call_deadline()).await? {
        text += &format!("{:?}", (&user, node.user_roles(&user, cluster.call_deadline()).await?));
    }
    for role in node.role_names(cluster.call_deadline()).await? {
        text += &format!("{:?}", node.role_permissions(&role, cluster.call_deadline()).await?);
    }
    Ok(text)
}
