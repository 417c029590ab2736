//! Detects endpoints that have the same cluster ID, but are not one cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::id::MemberId;
use etcdsh_base::member::Member;
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::{Cluster, ReadConsistency};
use futures_util::future::{join, join_all};
use itertools::Itertools;

use super::EndpointResponse;
use crate::diagnosis::metrics::MemberMetrics;

/// The time for two leaders to confirm their member lists.
const SECOND_QUORUM_TIME: DefaultLimit = DefaultLimit::from_secs(1);

/// What tells two etcd processes with the same member ID apart.
struct ProcessIdentity {
    id: MemberId,
    endpoint: Endpoint,
    /// In seconds since 1970.
    start_time: f64,
    /// Its client URLs in its own member list.
    client_urls: Option<Vec<String>>,
}

impl ProcessIdentity {
    async fn read(cluster: &Arc<Cluster>, id: MemberId, endpoint: &Endpoint) -> Option<Self> {
        let node = cluster.node(endpoint).ok()?;
        let pages = cluster.page_node(endpoint).ok()?;
        let deadline = cluster.call_deadline();
        let (list, page) = join(
            node.list_members(ReadConsistency::Serializable, deadline),
            pages.read_http_page("/metrics", deadline),
        )
        .await;

        // A load balancer may send each request to another member.
        let metrics = MemberMetrics::parse(&page.ok()?.text);
        if metrics.samples("etcd_server_id").first()?.label("server_id").parse() != Ok(id) {
            return None;
        }

        let start_time = metrics.value("process_start_time_seconds")?;
        let listed = list.ok().and_then(|list| list.members.into_iter().find(|member| member.id == id));
        let client_urls = listed.map(|member| member.client_urls);
        Some(ProcessIdentity { id, endpoint: endpoint.clone(), start_time, client_urls })
    }

    fn differs_from(&self, other: &ProcessIdentity) -> bool {
        // Linux derives the start time from the boot time in whole seconds, which moves with the clock.
        let distance = (other.start_time - self.start_time).abs();
        let is_same_start = distance < 0.005 || (distance - 1.0).abs() < 0.005;
        let has_other_urls =
            self.client_urls.is_some() && other.client_urls.is_some() && self.client_urls != other.client_urls;
        !is_same_start || has_other_urls
    }
}

/// Checks that the given endpoints that respond as one member are one process. Members that have each bootstrapped a
/// cluster with the same settings have the same IDs.
pub(super) async fn check_one_process_per_id(
    cluster: &Arc<Cluster>,
    answers: &[EndpointResponse],
) -> Result<(), SharedMemberId> {
    let mut given = Vec::new();
    for answer in answers {
        if let Ok(status) = &answer.status
            && cluster.seed_endpoints().contains(&answer.endpoint)
        {
            given.push((status.member_id, &answer.endpoint));
        }
    }

    let shared = given.iter().filter(|(id, _)| given.iter().filter(|(other, _)| id == other).count() > 1);
    let reads = shared.map(|(id, endpoint)| ProcessIdentity::read(cluster, *id, endpoint));
    let processes: Vec<_> = join_all(reads).await.into_iter().flatten().collect();

    for process in &processes {
        let same_id = || processes.iter().filter(|other| other.id == process.id);
        if same_id().any(|other| process.differs_from(other)) {
            let endpoints = same_id().map(|other| other.endpoint.to_string()).join(", ");
            return Err(SharedMemberId { id: process.id, endpoints });
        }
    }
    Ok(())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("separate etcd processes have the same member ID, {id}, so they are not one cluster: {endpoints}")]
#[info(code = "cluster_mismatch")]
#[help(
    "each one was probably first started on its own, with the same settings, and has its own data. With `hosts` from `profile init`, \
     run `cluster recover --dry-run`, which shows what each one holds, and how to join them"
)]
pub(super) struct SharedMemberId {
    id: MemberId,
    endpoints: String,
}

/// Checks that members with different leaders are only in an election. Otherwise each side confirms a member list of
/// its own.
pub(super) async fn check_one_quorum(cluster: &Arc<Cluster>, answers: &[EndpointResponse]) -> Result<(), TwoQuorums> {
    // For each leader, one endpoint that follows it.
    let mut sides = BTreeMap::new();
    for answer in answers {
        if let Ok(status) = &answer.status
            && let Some(leader) = status.leader
        {
            sides.insert(leader, &answer.endpoint);
        }
    }
    if sides.len() < 2 {
        return Ok(());
    }

    // A leader that is cut off confirms nothing, and must not delay the observation for long.
    let deadline = cluster.quick_deadline(SECOND_QUORUM_TIME);
    let read_list = async |endpoint: &Endpoint| {
        Some(cluster.node(endpoint).ok()?.list_members(ReadConsistency::Linearizable, deadline).await.ok()?.members)
    };

    let pairs = sides.iter().flat_map(|one| sides.iter().map(move |other| (one, other)));
    let found = pairs.filter(|(one, other)| one != other).map(async |((_, one), (leader, other))| {
        let has_leader = |members: &Vec<Member>| members.iter().any(|member| member.id == *leader);
        // In this order, a leader that was just removed is in neither list.
        let first = read_list(one).await.filter(|members| !has_leader(members))?;
        let second = read_list(other).await.filter(has_leader)?;
        let describe = |endpoint: &Endpoint, members: Vec<Member>| {
            format!("{endpoint} lists {}", members.iter().map(Member::command_name).join(", "))
        };
        Some(TwoQuorums { one: describe(one, first), other: describe(other, second) })
    });

    match join_all(found).await.into_iter().flatten().next() {
        Some(quorums) => Err(quorums),
        None => Ok(()),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("two clusters with the same ID are serving, each with its own leader: {one}; {other}")]
#[info(code = "cluster_mismatch")]
#[help(
    "a member has probably started on a disk from before the cluster grew; stop the side with the outdated list. With `hosts` from `profile init`, \
     run `cluster recover --dry-run`, which shows what each side holds, and how to join them"
)]
pub(super) struct TwoQuorums {
    one: String,
    other: String,
}
