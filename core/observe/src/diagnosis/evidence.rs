//! Decides whether a member that does not respond is down, or only unreachable from this host.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::id::MemberId;
use etcdsh_base::wait::{MAX_PAUSE, sleep};
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::Cluster;
use etcdsh_host::HostProcessState;

use super::metrics::MemberMetrics;
use crate::state::MemberState;
use crate::unreachable_cluster::NO_RESPONSE_CODES;
use crate::view::{ClusterView, MemberFailure, MemberView, PeerEvidence};

/// Failures of a request that never got to its member. A member that hangs accepts the connection.
const NO_ROUTE_CODES: [&str; 5] =
    [codes::FORWARD_FAILED, codes::UNREACHABLE, codes::DNS, codes::CONNECT_TIMEOUT, codes::WRONG_MEMBER];
/// Time in which members notice that a process has ended. They dial it again every 100 ms.
const LINK_LOSS_DELAY: Duration = Duration::from_millis(300);
/// Time in which a running member responds to a heartbeat from the leader.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(1);
/// Time limit for reading the peer connections (links) from the metrics.
const LINKS_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(2);

impl MemberView {
    /// Returns whether the member has responded at a URL that it advertises.
    pub(crate) fn is_reached_directly(&self) -> bool {
        let mut advertised = self.member.client_urls.iter().filter_map(|url| Endpoint::parse(url, false).ok());
        self.known_status().is_some() && advertised.any(|url| Some(&url) == self.endpoint.as_ref())
    }

    /// Returns whether the member's status is unknown because of a failure with one of these codes.
    pub fn has_failed_with(&self, codes: &[&str]) -> bool {
        matches!(&self.status, Some(Err(failure)) if codes.contains(&failure.code))
    }
}

impl ClusterView {
    /// Returns the evidence that an unresponsive member is running. The process state on its host takes precedence over
    /// the other members.
    fn find_evidence(&self, member: &MemberView) -> PeerEvidence {
        let is_stopped = self.process_state(&member.member.name) == Some(HostProcessState::Stopped);
        if is_stopped || member.known_status().is_some() { PeerEvidence::None } else { member.evidence }
    }

    /// Returns whether a member does not respond, although nothing shows that it has failed.
    pub fn is_not_reached(&self, member: &MemberView) -> bool {
        self.find_evidence(member) != PeerEvidence::None
            && (member.has_failed_with(&NO_ROUTE_CODES) || member.has_failed_with(&NO_RESPONSE_CODES))
    }

    /// Returns whether a member's host neither accepts nor refuses connections, as after a power failure. ssh would
    /// only time out.
    pub fn is_host_unresponsive(&self, member: &MemberView) -> bool {
        let no_route = std::io::Error::from(rustix::io::Errno::HOSTUNREACH).to_string();
        let is_unresponsive =
            |failure: &MemberFailure| failure.code == codes::CONNECT_TIMEOUT || failure.message.contains(&no_route);
        member.first_failure().is_some_and(is_unresponsive) && !self.is_not_reached(member)
    }

    /// Returns the members with such hosts, if the others have a quorum. Most calls can do without those hosts.
    pub fn list_dispensable_members(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| self.has_quorum() && self.is_host_unresponsive(member))
    }

    /// Returns the names of the members that are unreachable from this host.
    pub fn list_not_reached(&self) -> Vec<String> {
        self.members
            .iter()
            .filter(|member| self.is_not_reached(member))
            .map(|member| member.member.display_name())
            .collect()
    }

    /// Returns the number of voters that are known to work, whether or not this host reaches them.
    pub fn working_voters(&self) -> usize {
        let count = |evidence| self.voters().filter(|member| self.find_evidence(member) == evidence).count();
        let known = self.healthy_voters() + count(PeerEvidence::Linked);

        // Voters that only may run count as far as the quorum needs them.
        let needed = self.quorum_size().min(known + count(PeerEvidence::Possible));
        known.max(needed)
    }

    /// Returns whether the cluster has a quorum, even if this host reaches fewer voters than that.
    pub fn accepts_writes(&self) -> bool {
        self.confirmed && self.working_voters() >= self.quorum_size()
    }

    /// Returns whether a member is running with its data, and is only waiting for the others to form a quorum.
    pub fn is_waiting_for_quorum(&self, member: &MemberView) -> bool {
        let is_waiting =
            |other: &MemberView| other.known_status().is_some() || self.member_state(other) == MemberState::Waiting;
        is_waiting(member)
            && self.healthy_voters() == 0
            && self.voters().filter(|other| is_waiting(other)).count() < self.quorum_size()
    }
}

/// Finds out whether unresponsive members are running. No request is sent if all members respond.
pub(crate) async fn add_peer_evidence(cluster: &Arc<Cluster>, view: &mut ClusterView) {
    if !view.members.iter().any(|member| is_in_doubt(view, member)) {
        return;
    }

    let mut links = read_links(cluster, view).await;
    let is_linked = |member: &MemberView| links.as_ref().is_some_and(|links| links.contains(&member.member.id));
    if !needs_unresponsive_voters(view)
        && view.members.iter().any(|member| is_in_doubt(view, member) && is_linked(member))
    {
        sleep(LINK_LOSS_DELAY).await;
        links = read_links(cluster, view).await;
    }

    weigh_links(view, links.as_deref());
}

/// Returns the voters that prove a quorum: a linearizable request cannot succeed without one.
fn list_witnesses(view: &ClusterView) -> impl Iterator<Item = &MemberView> {
    let has_leader = |member: &MemberView| member.known_status().is_some_and(|status| status.leader.is_some());
    view.voters().filter(move |member| view.confirmed && has_leader(member) && member.first_failure().is_none())
}

/// Returns whether the voters that respond are too few for a quorum.
fn needs_unresponsive_voters(view: &ClusterView) -> bool {
    view.voters().filter_map(MemberView::known_status).count() < view.quorum_size()
}

/// Returns whether a member that does not respond may still be a part of a quorum that others prove.
fn is_in_doubt(view: &ClusterView, member: &MemberView) -> bool {
    let may_vote = matches!(member.status, Some(Err(_))) && needs_unresponsive_voters(view);
    (may_vote || member.has_failed_with(&NO_ROUTE_CODES)) && list_witnesses(view).next().is_some()
}

/// Sets the evidence of unresponsive members, from the links of a member of the quorum if they are known.
pub fn weigh_links(view: &mut ClusterView, links: Option<&[MemberId]>) {
    // Behind a load balancer, the links may be those of a partitioned member.
    let links = links
        .filter(|links| view.voters().filter(|member| links.contains(&member.member.id)).count() >= view.quorum_size());
    let is_indirect = needs_unresponsive_voters(view) || !view.members.iter().any(MemberView::is_reached_directly);

    let weigh = |member: &MemberView| {
        if !is_in_doubt(view, member) {
            return PeerEvidence::None;
        }
        match links {
            Some(links) if links.contains(&member.member.id) => PeerEvidence::Linked,
            None if is_indirect => PeerEvidence::Possible,
            _ => PeerEvidence::None,
        }
    };
    let weighed: Vec<_> = view.members.iter().map(weigh).collect();

    for (member, evidence) in view.members.iter_mut().zip(weighed) {
        member.evidence = evidence;
        // Where all members share one URL, or a forward fails, the lost link alone shows that one is down.
        if member.has_failed_with(&[codes::WRONG_MEMBER, codes::FORWARD_FAILED])
            && links.is_some_and(|links| !links.contains(&member.member.id))
            && let Some(Err(failure)) = &mut member.status
        {
            failure.code = codes::UNREACHABLE;
            failure.message = format!("the member is not connected to the quorum; {}", failure.message);
        }
    }
}

/// Reads both ends of the open links of one member, preferably the leader. A link to a host that lost power stays open
/// for minutes, so a link of the leader counts only if responses to its heartbeats arrive. Followers send each other
/// nothing that their metrics count.
async fn read_links(cluster: &Arc<Cluster>, view: &ClusterView) -> Option<Vec<MemberId>> {
    let leader = view.leader().map(|leader| leader.member.id);
    let witness = list_witnesses(view).min_by_key(|member| Some(member.member.id) != leader)?;
    let node = super::facts::metrics_source::metrics_node(cluster, witness)?;
    let read = async || {
        let deadline = cluster.quick_deadline(LINKS_TIMEOUT);
        Some(MemberMetrics::parse(&node.read_http_page("/metrics", deadline).await.ok()?.text))
    };

    let first = read().await?;
    let start = Instant::now();
    let open = first.samples("etcd_network_active_peers").iter().filter(|link| link.value > 0.0);
    let mut links: Vec<MemberId> =
        open.flat_map(|link| ["Local", "Remote"].map(|end| link.label(end).parse().ok())).flatten().collect();

    // The first entry is a local end, and thus the member that has responded.
    let is_leader = links.first() == leader.as_ref();
    let doubted =
        view.members.iter().filter(|member| is_leader && is_in_doubt(view, member)).map(|member| member.member.id);
    let mut quiet: Vec<_> = doubted.filter(|id| links.contains(id) && Some(*id) != leader).collect();
    while !quiet.is_empty() && start.elapsed() < HEARTBEAT_WAIT {
        sleep(MAX_PAUSE).await;
        let later = read().await?;
        quiet.retain(|id| count_received(&later, *id) == count_received(&first, *id));
    }

    links.retain(|id| !quiet.contains(id));
    Some(links)
}

fn count_received(metrics: &MemberMetrics, from: MemberId) -> Option<f64> {
    let mut senders = metrics.samples("etcd_network_peer_received_bytes_total").iter();
    senders.find(|sender| sender.label("From").parse().ok() == Some(from)).map(|sender| sender.value)
}
