//! Connects to the client and peer ports of members, and reads their certificates.

use std::sync::Arc;

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::units::escape_text;
use etcdsh_client::rpc::{Cluster, PresentedCertificates};
use tokio::time::timeout;

use super::{Fact, MemberFacts, PORT_TIMEOUT, UNRESPONSIVE_PORT_TIMEOUT};
use crate::unreachable_cluster::NO_RESPONSE_CODES;
use crate::view::{ClusterView, MemberFailure, MemberView};

/// The result of connecting to a peer URL.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerPort {
    /// A server with TLS, as the URL says.
    Tls(PresentedCertificates),
    /// A server without TLS, as the URL says.
    Plain,
    /// A server with the other scheme, so this is its URL.
    OtherScheme(Endpoint),
    /// Nothing is listening at the URL, but a server responds at this other address of the member.
    Moved(Endpoint),
    Failed(MemberFailure),
}

/// Reads the certificates of the endpoints in the settings, for a cluster whose members cannot be queried.
pub async fn read_endpoints(cluster: &Cluster) -> Vec<(Endpoint, PresentedCertificates)> {
    let reads = cluster.seed_endpoints().iter().filter(|endpoint| endpoint.uses_tls());
    let reads = reads.map(async |endpoint| Some((endpoint.clone(), cluster.read_certificates(endpoint).await.ok()?)));
    join_all(reads).await.into_iter().flatten().collect()
}

fn parse_tls_url(url: &str) -> Option<Endpoint> {
    Endpoint::parse(url, false).ok().filter(Endpoint::uses_tls)
}

/// Returns the endpoint whose certificate clients see.
pub fn client_port(cluster: &Cluster, member: &MemberView) -> Option<Endpoint> {
    let is_seed = |endpoint: &&Endpoint| cluster.seed_endpoints().contains(endpoint);
    let used = member.endpoint.as_ref().filter(is_seed).filter(|endpoint| endpoint.uses_tls()).cloned();
    used.or_else(|| member.member.client_urls.iter().find_map(|url| parse_tls_url(url)))
}

pub(super) async fn read_port(
    cluster: &Arc<Cluster>,
    endpoint: Option<Endpoint>,
) -> Option<Fact<PresentedCertificates>> {
    let read = cluster.read_certificates(&endpoint?).await;
    Some(read.map_err(|error| escape_text(&error.to_single_line())))
}

/// Connects to a peer URL once.
pub async fn probe_peer_url(cluster: &Cluster, url: &Endpoint, is_unresponsive: bool) -> PeerPort {
    let limit = cluster.limits().at_least(if is_unresponsive { UNRESPONSIVE_PORT_TIMEOUT } else { PORT_TIMEOUT });
    let Ok(handshake) = timeout(limit, cluster.read_certificates(url)).await else {
        let message = format!("{url} did not respond in time");
        return PeerPort::Failed(MemberFailure::without_request(codes::TIMEOUT, &message));
    };

    // The handshake shows whether the port uses TLS, whatever the URL says.
    match handshake {
        Ok(presented) if url.uses_tls() => PeerPort::Tls(presented),
        Ok(_) => PeerPort::OtherScheme(url.with_tls(true)),
        Err(error) if error.code() != codes::TLS_TO_PLAIN_PORT => PeerPort::Failed(error.into()),
        Err(_) if url.uses_tls() => PeerPort::OtherScheme(url.with_tls(false)),
        Err(_) => PeerPort::Plain,
    }
}

/// Parses the peer URLs that mean the same here as on their member's host.
pub fn parse_peer_urls(member: &MemberView, urls: &[impl AsRef<str>]) -> Vec<Endpoint> {
    let is_here = member.endpoint.as_ref().is_some_and(Endpoint::is_loopback);
    let urls = urls.iter().filter_map(|url| Endpoint::parse(url.as_ref(), false).ok());
    urls.filter(|url| url.socket_path().is_none() && (is_here || !url.is_loopback())).collect()
}

/// Returns the best result among the peer URLs of a member, because other members try them all.
pub(super) async fn read_peer_port(
    cluster: &Cluster,
    view: &ClusterView,
    member: &MemberView,
    known: &MemberFacts,
) -> Option<PeerPort> {
    let urls = parse_peer_urls(member, &member.member.peer_urls);
    let is_unresponsive = matches!(member.status.as_ref()?, Err(failure) if NO_RESPONSE_CODES.contains(&failure.code));
    let answers = join_all(urls.iter().map(|url| probe_peer_url(cluster, url, is_unresponsive))).await;
    let best = answers.into_iter().min_by_key(|port| match port {
        PeerPort::Tls(_) | PeerPort::Plain | PeerPort::Moved(_) => 0,
        PeerPort::OtherScheme(_) => 1,
        PeerPort::Failed(_) => 2,
    })?;

    if matches!(best, PeerPort::Failed(_))
        && let Some(other) = find_other_address(view, member, known, urls.first()?)
        && matches!(probe_peer_url(cluster, &other, false).await, PeerPort::Tls(_) | PeerPort::Plain)
    {
        return Some(PeerPort::Moved(other));
    }
    Some(best)
}

/// Returns the peer URL in a member's settings, if the member list lacks it. For the only member, the host of its
/// client URL will do.
fn find_other_address(
    view: &ClusterView,
    member: &MemberView,
    known: &MemberFacts,
    listed: &Endpoint,
) -> Option<Endpoint> {
    let text = match known.setting(&["initial-advertise-peer-urls"]) {
        Some(urls) => urls.split(',').next()?.to_owned(),
        None => {
            if view.members.len() != 1 || !member.is_reached_directly() {
                return None;
            }
            let client = member.endpoint.as_ref()?;
            // A name may resolve for members only.
            listed.host().parse::<std::net::IpAddr>().ok()?;
            listed.to_string().replacen(listed.host(), client.host(), 1)
        }
    };

    let other = parse_peer_urls(member, &[text]).pop().filter(|other| listed.is_loopback() || !other.is_loopback())?;
    let is_listed = view.members.iter().any(|peer| parse_peer_urls(member, &peer.member.peer_urls).contains(&other));
    if is_listed { None } else { Some(other) }
}
