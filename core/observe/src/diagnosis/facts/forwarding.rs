//! Followers that cannot connect to the leader. Raft works if either of two members can connect to the other, and their
//! metrics then show a link. But a follower forwards lease requests over a connection of its own, so these fail.

use etcdsh_base::concurrent::join_all;
use etcdsh_base::id::{LeaseId, MemberId};
use etcdsh_base::units::{UtcTimestamp, escape_word};
use etcdsh_client::rpc::{Cluster, ReadConsistency};
use futures_util::future::join;

use super::PORT_TIMEOUT;
use crate::call::context::CallContext;
use crate::hosts::find_driver;
use crate::view::{ClusterView, MemberView};

/// No lease has this ID, but only the leader may say so. The request needs no permission, and does not count as failed.
const UNUSED_LEASE: LeaseId = LeaseId(0);
/// An election can fail one request.
const ATTEMPTS: usize = 2;

/// Lists the followers that serve, but cannot forward a request to the leader.
pub async fn list_one_way_followers(cluster: &Cluster, view: &ClusterView) -> Vec<MemberId> {
    let Some(leader) = view.leader() else { return Vec::new() };
    let mut suspects = view.list_serving_voters();
    suspects.retain(|voter| voter.member.id != leader.member.id);

    for _ in 0..ATTEMPTS {
        if suspects.is_empty() {
            break;
        }

        let probes = join_all(suspects.iter().map(|follower| fails_only_for_leases(cluster, follower)));
        let (failures, is_leader_busy) = join(probes, fails_only_for_leases(cluster, leader)).await;
        if is_leader_busy {
            return Vec::new();
        }
        suspects =
            suspects.into_iter().zip(failures).filter_map(|(follower, fails)| fails.then_some(follower)).collect();
    }

    suspects.iter().map(|follower| follower.member.id).collect()
}

/// A linearizable read at the same time shows that the member, the leader and the way from this host are fast enough.
async fn fails_only_for_leases(cluster: &Cluster, member: &MemberView) -> bool {
    let Some(endpoint) = &member.endpoint else { return false };
    let Ok(node) = cluster.node(endpoint) else { return false };

    let deadline = cluster.quick_deadline(PORT_TIMEOUT);
    let (lease, read) =
        join(node.has_lease(UNUSED_LEASE, deadline), node.probe_read(ReadConsistency::Linearizable, deadline)).await;
    read.is_ok() && lease.is_err_and(|error| error.is_retryable())
}

/// The error about its peers in the log of a member.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PeerError {
    pub description: String,
    pub remedy: String,
}

/// Returns none if the member has logged no such error, or its log cannot be read in time.
pub async fn read_peer_error(ctx: &CallContext<'_>, view: &ClusterView, member: &MemberView) -> Option<PeerError> {
    let driver = find_driver(ctx, &member.member.name).ok()??;
    let log = tokio::time::timeout(ctx.limits().for_request(), driver.read_recent_log(ctx)).await.ok()?.ok()?;

    let silent = view.members.iter().filter(|other| other.known_status().is_none());
    let error = log.find_peer_error(&silent.map(|other| other.member.id).collect::<Vec<_>>())?;
    Some(PeerError { description: error.describe(Some(UtcTimestamp::now())), remedy: error.remedy()?.to_owned() })
}

/// Returns the message and the remedy for a follower that cannot connect to the leader.
pub fn explain_one_way_link(
    follower: &MemberView,
    leader: &MemberView,
    logged: Option<&PeerError>,
) -> (String, String) {
    let name = follower.member.display_name();
    let urls = escape_word(&leader.member.peer_urls.join(","));

    let message = format!(
        "{name} cannot connect to the leader {}, so leases that clients renew through {name} expire",
        leader.member.display_name()
    );
    if let Some(PeerError { description, remedy }) = logged {
        return (format!("{message}; {description}"), format!("make sure that {name} can reach {urls}: {remedy}"));
    }

    let remedy = format!(
        "make sure that {name} can resolve and reach {urls}: check DNS, the firewall, proxy variables and the peer certificates; \
         its log shows the cause"
    );
    (message, remedy)
}
