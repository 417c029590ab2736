//! Keeps all calls with one cluster, and selects the intended one if the endpoints belong to several.
//!
//! A member that was restored alone, or that lost its data, runs as its own cluster at its old address. The intended
//! cluster still lists that member, while the stray server lists only itself. After a rebuild that has left members out
//! it is the reverse, so the record of that rebuild decides first.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use etcd_client::proto::{PbMemberListResponse, PbResponseHeader};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join, join_all};
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};

use super::error::{ClusterIdSource, RpcError, RpcFailure};
use super::node::{Node, read_member};
use super::{Cluster, HEDGE_DELAY};
use crate::endpoint::Endpoint;
use crate::error::{Result, SendState};
use crate::id::{ClusterId, MemberId, Revision};
use crate::member::Member;

/// Time for which a response proves that its cluster still runs.
const RECENT_RESPONSE_AGE: Duration = Duration::from_secs(10);

/// Returns the cluster that has replaced one, given its ID and, if known, its revision. The records belong to a higher
/// layer.
pub type SuccessorLookup = Box<dyn Fn(ClusterId, Option<Revision>) -> Option<ClusterId> + Send>;

/// ID of the cluster in use: the one in the profile, otherwise that of the first response. `Cluster::select_cluster`
/// can change it later.
pub(super) struct ClusterIdentity {
    /// The cluster ID in the profile.
    pub(super) pinned: Option<ClusterId>,
    current: Mutex<Option<KnownCluster>>,
}

/// Cluster ID, with the endpoint that reported it and the time of the last response.
#[derive(Clone)]
pub(super) struct KnownCluster {
    pub(super) id: ClusterId,
    pub(super) endpoint: Endpoint,
    answered: Instant,
    /// The revision in the last response that had one.
    revision: Option<Revision>,
}

impl KnownCluster {
    fn new(id: ClusterId, endpoint: &Endpoint) -> Self {
        KnownCluster { id, endpoint: endpoint.clone(), answered: Instant::now(), revision: None }
    }

    /// Returns true if the cluster responded recently.
    pub(super) fn is_recent(&self) -> bool {
        self.answered.elapsed() < RECENT_RESPONSE_AGE
    }
}

impl ClusterIdentity {
    pub(super) fn new(pinned: Option<ClusterId>) -> Self {
        ClusterIdentity { pinned, current: Mutex::default() }
    }

    /// Returns the cluster in use, once a server has responded.
    pub(super) fn current_cluster(&self) -> Option<KnownCluster> {
        self.lock_current().clone()
    }

    /// Switches to the cluster of this endpoint.
    pub(super) fn switch_to(&self, id: ClusterId, endpoint: &Endpoint) {
        *self.lock_current() = Some(KnownCluster::new(id, endpoint));
    }

    /// Stores the revision of a response from the cluster in use. A member list has the revision 0.
    pub(super) fn store_revision(&self, revision: i64) {
        if revision > 0
            && let Some(known) = &mut *self.lock_current()
        {
            known.revision = Some(Revision(revision));
        }
    }

    fn lock_current(&self) -> MutexGuard<'_, Option<KnownCluster>> {
        self.current.lock()
    }

    /// Checks the cluster ID of a response.
    pub(super) fn check_cluster_id(&self, endpoint: &Endpoint, found: ClusterId) -> Result<(), RpcError> {
        let mismatch = |known, expected| Err(RpcError::cluster_mismatch(endpoint, found, known, expected));
        if let Some(pinned) = self.pinned
            && pinned != found
        {
            return mismatch(ClusterIdSource::Profile, pinned);
        }

        let mut current = self.lock_current();
        match &mut *current {
            Some(known) if known.id == found => known.answered = Instant::now(),
            Some(known) => return mismatch(ClusterIdSource::Endpoint(known.endpoint.clone()), known.id),
            None => *current = Some(KnownCluster::new(found, endpoint)),
        }
        Ok(())
    }
}

impl RpcError {
    pub(super) fn cluster_mismatch(
        endpoint: &Endpoint,
        found: ClusterId,
        known: ClusterIdSource,
        expected: ClusterId,
    ) -> Self {
        RpcError::new(endpoint, SendState::Maybe, RpcFailure::ClusterMismatch { found, known, expected })
    }
}

/// Server of another cluster at the address of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StrayServer {
    /// Member expected at that address.
    pub member: MemberId,
    pub endpoint: Endpoint,
    pub cluster_id: ClusterId,
}

/// The servers that do not belong to the selected cluster.
#[derive(Debug, Default)]
pub struct UnselectedServers {
    pub strays: Vec<StrayServer>,
    /// The further endpoints at which a cluster runs that the selected one has replaced.
    pub replaced: Vec<Endpoint>,
}

/// Identity of a server, with the members of its cluster.
#[derive(Debug, Clone)]
struct ServerIdentity {
    endpoint: Endpoint,
    cluster_id: ClusterId,
    member_id: MemberId,
    has_leader: bool,
    /// The cluster that has replaced its own.
    successor: Option<ClusterId>,
    /// Empty if the server does not list members, for example as a learner.
    members: Vec<Member>,
}

impl Cluster {
    /// Makes further calls prefer a cluster to those that it has replaced.
    pub fn set_successor_lookup(&self, lookup: SuccessorLookup) {
        *self.context.successors.lock() = Some(lookup);
    }

    /// Returns the cluster that has replaced one, unless the call has chosen the replaced one.
    pub fn find_successor(&self, id: ClusterId, revision: Option<Revision>) -> Option<ClusterId> {
        if self.profile().chosen_cluster == Some(id) {
            return None;
        }

        let lookup = self.context.successors.lock();
        lookup.as_ref()?(id, revision)
    }

    /// Does the same for the cluster in use.
    pub fn find_current_successor(&self) -> Option<ClusterId> {
        let known = self.context.identity.current_cluster()?;
        self.find_successor(known.id, known.revision)
    }

    /// Asks all endpoints, and switches to the intended cluster for all further calls.
    ///
    /// # Errors
    /// `cluster_mismatch` if the intended cluster cannot be determined.
    pub fn select_cluster<'a>(
        &'a self,
        endpoints: &'a [Endpoint],
        deadline: Instant,
    ) -> BoxFuture<'a, Result<UnselectedServers>> {
        Box::pin(async move {
            let nodes = endpoints.iter().filter_map(|endpoint| self.node(endpoint).ok());
            let asked = nodes.map(|node| async move { node.identity_of_server(self, deadline).await });
            let servers: Vec<ServerIdentity> = join_all(asked).await.into_iter().flatten().collect();
            let selected = self.switch_to_intended(endpoints, &servers)?;

            let mut others = UnselectedServers::default();
            for server in servers.iter().filter(|server| server.cluster_id != selected.cluster_id) {
                let endpoint = server.endpoint.clone();
                if let Some(member) = selected.find_displaced(server) {
                    others.strays.push(StrayServer { member: member.id, endpoint, cluster_id: server.cluster_id });
                } else if server.successor == Some(selected.cluster_id) {
                    others.replaced.push(endpoint);
                }
            }
            Ok(others)
        })
    }

    /// Switches to the cluster that the first responses of the profile's endpoints show to be the intended one. Returns
    /// true if another one was used before.
    ///
    /// # Errors
    /// `cluster_mismatch` if the intended cluster cannot be determined.
    pub(super) async fn switch_by_first_responses(&self, deadline: Instant) -> Result<bool> {
        let seeds = self.seed_endpoints();
        let nodes = seeds.iter().filter_map(|endpoint| self.node(endpoint).ok());
        let mut asked: FuturesUnordered<_> =
            nodes.map(|node| async move { node.identity_of_server(self, deadline).await }).collect();

        let mut servers: Vec<ServerIdentity> = Vec::new();
        while !is_conclusive(seeds, &servers) {
            // A replaced cluster is the last resort, so any other is worth the whole timeout. Once there is one, an
            // endpoint that is down must not delay the call.
            let has_candidate = servers.iter().any(|server| server.successor.is_none());
            let next = if has_candidate { next_within(HEDGE_DELAY, asked.next()).await } else { asked.next().await };

            let Some(response) = next else {
                // All requests have ended, or the others are too slow.
                break;
            };
            if let Some(server) = response {
                servers.push(server);
            }
        }
        if servers.is_empty() {
            return Ok(false);
        }

        let before = self.cluster_id();
        let intended = self.switch_to_intended(seeds, &servers)?.cluster_id;
        Ok(before.is_some_and(|before| before != intended))
    }

    /// Switches to the intended cluster, and returns its server with the most complete member list.
    fn switch_to_intended<'s>(
        &self,
        endpoints: &[Endpoint],
        servers: &'s [ServerIdentity],
    ) -> Result<&'s ServerIdentity> {
        let identity = &self.context.identity;
        let intended = identity.pinned.or_else(|| self.choose_unpinned(servers));
        let of_intended = servers.iter().filter(|server| Some(server.cluster_id) == intended);
        let Some(selected) = of_intended.max_by_key(|server| (server.has_leader, server.members.len())) else {
            return Err(mismatch_error(servers));
        };

        self.check_switch(selected, endpoints, servers)?;
        identity.switch_to(selected.cluster_id, &selected.endpoint);
        Ok(selected)
    }

    /// Refuses to leave a cluster that responded recently, if the selected server may only be a stray one.
    fn check_switch(
        &self,
        selected: &ServerIdentity,
        endpoints: &[Endpoint],
        servers: &[ServerIdentity],
    ) -> Result<()> {
        let Some(current) = self.context.identity.current_cluster() else { return Ok(()) };
        if current.id == selected.cluster_id || !current.is_recent() {
            return Ok(());
        }
        if self.find_successor(current.id, current.revision) == Some(selected.cluster_id) {
            return Ok(());
        }

        // The current cluster may still run at an unresponsive endpoint, unless the selected one has a member there.
        let has_responded = |endpoint: &Endpoint| servers.iter().any(|server| server.endpoint == *endpoint);
        if endpoints.iter().all(|endpoint| has_responded(endpoint) || selected.has_address(endpoint)) {
            return Ok(());
        }

        let source = ClusterIdSource::Endpoint(current.endpoint);
        Err(RpcError::cluster_mismatch(&selected.endpoint, selected.cluster_id, source, current.id).into())
    }

    /// Returns the intended cluster of a profile without a cluster ID.
    fn choose_unpinned(&self, servers: &[ServerIdentity]) -> Option<ClusterId> {
        let at_seeds: Vec<_> =
            servers.iter().filter(|server| self.seed_endpoints().contains(&server.endpoint)).cloned().collect();

        // The record of a rebuild comes first, because the member lists would favour the cluster that it has replaced.
        if let Some(successor) = choose_successor(&at_seeds) {
            return Some(successor);
        }

        // Otherwise it is the cluster whose member list accounts for all other servers.
        if let Some(cluster_id) = choose_cluster(servers) {
            return Some(cluster_id);
        }

        // Known members may belong to a cluster that the endpoints reached only briefly, so in the end the profile's
        // endpoints decide alone.
        choose_cluster(&at_seeds)
    }
}

async fn next_within<T>(timeout: Duration, next: impl Future<Output = Option<T>>) -> Option<T> {
    tokio::time::timeout(timeout, next).await.ok().flatten()
}

/// Returns true if further responses cannot change the selection: a server with a leader accounts for every endpoint.
fn is_conclusive(endpoints: &[Endpoint], servers: &[ServerIdentity]) -> bool {
    let mut candidates = servers.iter().filter(|server| server.has_leader && server.successor.is_none());
    candidates.any(|candidate| endpoints.iter().all(|endpoint| candidate.accounts_for(endpoint, servers)))
}

/// Chooses among the other servers, if some belong to a cluster whose successor responds too.
fn choose_successor(servers: &[ServerIdentity]) -> Option<ClusterId> {
    let mut remaining = servers.to_vec();
    remaining.retain(|server| servers.iter().all(|other| server.successor != Some(other.cluster_id)));

    if remaining.len() < servers.len() { choose_cluster(&remaining) } else { None }
}

/// Returns the only cluster whose members account for all servers of other clusters. Clusters with a leader come first.
fn choose_cluster(servers: &[ServerIdentity]) -> Option<ClusterId> {
    let complete = || servers.iter().filter(|server| server.lists_all_strays(servers));

    let with_leader: BTreeSet<_> =
        complete().filter(|server| server.has_leader).map(|server| server.cluster_id).collect();
    let all: BTreeSet<_> = complete().map(|server| server.cluster_id).collect();
    let candidates = if with_leader.is_empty() { all } else { with_leader };
    if candidates.len() == 1 { candidates.first().copied() } else { None }
}

fn mismatch_error(servers: &[ServerIdentity]) -> crate::Error {
    let Some(first) = servers.first() else { return crate::Error::internal("no server reported its cluster ID") };
    let other = servers.iter().find(|server| server.cluster_id != first.cluster_id).unwrap_or(first);
    RpcError::cluster_mismatch(
        &other.endpoint,
        other.cluster_id,
        ClusterIdSource::Endpoint(first.endpoint.clone()),
        first.cluster_id,
    )
    .into()
}

impl ServerIdentity {
    fn has_address(&self, endpoint: &Endpoint) -> bool {
        self.members.iter().flat_map(member_endpoints).any(|address| address == *endpoint)
    }

    /// Returns true if this server's cluster lists an endpoint, or has responded there.
    fn accounts_for(&self, endpoint: &Endpoint, servers: &[ServerIdentity]) -> bool {
        let mut of_cluster = servers.iter().filter(|server| server.cluster_id == self.cluster_id);
        self.has_address(endpoint) || of_cluster.any(|server| server.endpoint == *endpoint)
    }

    /// Returns true if each server of another cluster runs at the address of one of this server's members.
    fn lists_all_strays(&self, servers: &[ServerIdentity]) -> bool {
        let mut others = servers.iter().filter(|other| other.cluster_id != self.cluster_id);
        others.all(|other| self.find_displaced(other).is_some())
    }

    /// Returns the member whose address is used by a server of another cluster.
    fn find_displaced(&self, other: &ServerIdentity) -> Option<&Member> {
        let mut addresses: Vec<Endpoint> =
            other.members.iter().filter(|member| member.id == other.member_id).flat_map(member_endpoints).collect();
        // Many servers advertise localhost. That identifies a member only if the server runs on this host.
        addresses.retain(|address| !address.is_loopback() || other.endpoint.is_loopback());
        addresses.push(other.endpoint.clone());
        self.members.iter().find(|member| member_endpoints(member).any(|address| addresses.contains(&address)))
    }
}

/// Returns the client and peer endpoints of a member.
fn member_endpoints(member: &Member) -> impl Iterator<Item = Endpoint> {
    member.client_urls.iter().chain(&member.peer_urls).filter_map(|url| Endpoint::parse(url, false).ok())
}

impl Node {
    /// Returns the identity of a server of any cluster, or `None` if it reports none.
    async fn identity_of_server(&self, cluster: &Cluster, deadline: Instant) -> Option<ServerIdentity> {
        let (status, list) = join(self.request_status(deadline), self.request_members(false, deadline)).await;
        let status = status.ok();
        let has_leader = status.as_ref().is_some_and(|status| status.leader != 0);
        let revision = status.as_ref().and_then(|status| Some(Revision(status.header.as_ref()?.revision)));

        // A list without a header is not from a member: a gRPC proxy generates its own.
        let (header, members) = match list {
            Ok(PbMemberListResponse { header: Some(header), members }) => (Some(header), members),
            _ => (None, Vec::new()),
        };
        let PbResponseHeader { cluster_id, member_id, .. } = header.or_else(|| status?.header)?;

        Some(ServerIdentity {
            endpoint: self.endpoint().clone(),
            cluster_id: ClusterId(cluster_id),
            member_id: MemberId(member_id),
            has_leader,
            successor: cluster.find_successor(ClusterId(cluster_id), revision),
            members: members.into_iter().map(read_member).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::error::ErrorInfo;

    fn at(port: u16) -> Endpoint {
        Endpoint::parse(&format!("127.0.0.1:{port}"), false).unwrap()
    }

    #[test]
    fn endpoints_of_two_clusters_are_detected() {
        let identity = ClusterIdentity::new(None);
        identity.check_cluster_id(&at(1), ClusterId(0xa)).unwrap();
        identity.check_cluster_id(&at(2), ClusterId(0xa)).unwrap();
        let error = identity.check_cluster_id(&at(3), ClusterId(0xb)).unwrap_err();
        assert_eq!(error.code(), "cluster_mismatch");
        assert!(
            ["http://127.0.0.1:3", "http://127.0.0.1:1"].iter().all(|url| error.to_string().contains(url)),
            "{error}"
        );
        // The other cluster stays refused, even at the first endpoint, until it is selected.
        identity.check_cluster_id(&at(3), ClusterId(0xb)).unwrap_err();
        identity.check_cluster_id(&at(1), ClusterId(0xb)).unwrap_err();
        identity.switch_to(ClusterId(0xb), &at(3));
        identity.check_cluster_id(&at(1), ClusterId(0xb)).unwrap();
        identity.check_cluster_id(&at(2), ClusterId(0xa)).unwrap_err();
    }

    #[test]
    fn cluster_id_in_profile_applies_to_all_endpoints() {
        let error = ClusterIdentity::new(Some(ClusterId(0xa))).check_cluster_id(&at(1), ClusterId(0xb)).unwrap_err();
        assert_eq!(error.code(), "cluster_mismatch");
    }

    /// A server of a cluster with members at these ports, itself the first that is named.
    fn server(cluster: u64, at: u16, has_leader: bool, ports: &[u16]) -> ServerIdentity {
        let url = |port: u16| format!("http://10.0.0.1:{port}");
        let member = |port: &u16| Member {
            id: MemberId(u64::from(*port)),
            name: format!("m{port}"),
            peer_urls: vec![url(port + 1000)],
            client_urls: vec![url(*port)],
            is_learner: false,
        };
        ServerIdentity {
            endpoint: Endpoint::parse(&url(at), false).unwrap(),
            cluster_id: ClusterId(cluster),
            member_id: MemberId(u64::from(at)),
            has_leader,
            successor: None,
            members: ports.iter().map(member).collect(),
        }
    }

    #[rstest]
    #[case::one_cluster(&[server(1, 1, true, &[1, 2, 3]), server(1, 2, true, &[1, 2, 3])], Some(1))]
    #[case::a_stray(&[server(2, 1, true, &[1]), server(1, 2, true, &[1, 2, 3]), server(1, 3, true, &[1, 2, 3])], Some(1))]
    #[case::a_stray_and_one_member(&[server(2, 1, true, &[1]), server(1, 2, false, &[1, 2, 3])], Some(1))]
    #[case::a_stray_with_the_whole_list(&[server(2, 1, false, &[1, 2, 3]), server(1, 2, true, &[1, 2, 3])], Some(1))]
    #[case::a_member_without_its_cluster(&[server(1, 1, false, &[1, 2, 3]), server(2, 2, true, &[1, 2, 3])], Some(2))]
    #[case::two_clusters(&[server(1, 1, true, &[1]), server(2, 2, true, &[2])], None)]
    #[case::two_large_clusters(&[server(1, 1, true, &[1, 2, 3]), server(2, 4, true, &[4, 5, 6])], None)]
    #[case::a_stray_and_a_foreign_server(
        &[server(2, 1, true, &[1]), server(1, 2, true, &[1, 2, 3]), server(3, 9, true, &[9])],
        None
    )]
    #[case::two_strays_only(&[server(1, 1, false, &[1, 2]), server(2, 2, false, &[1, 2])], None)]
    #[case::no_servers(&[], None)]
    fn intended_cluster_accounts_for_all_stray_servers(
        #[case] servers: &[ServerIdentity],
        #[case] expected: Option<u64>,
    ) {
        assert_eq!(choose_cluster(servers).map(|id| id.0), expected);
        let reversed: Vec<_> = servers.iter().rev().cloned().collect();
        assert_eq!(choose_cluster(&reversed).map(|id| id.0), expected);
    }

    #[test]
    fn successor_is_preferred_although_the_replaced_cluster_lists_it() {
        let old = ServerIdentity { successor: Some(ClusterId(2)), ..server(1, 1, true, &[1, 2, 3]) };
        let new = server(2, 3, false, &[3]);
        assert_eq!(choose_successor(&[old.clone(), new.clone()]), Some(ClusterId(2)));
        assert!(!is_conclusive(&[old.endpoint.clone(), new.endpoint.clone()], std::slice::from_ref(&old)));

        let unrelated = server(9, 3, true, &[3]);
        assert_eq!(choose_successor(&[old.clone(), unrelated]), None);

        // During a return to the old cluster, each has replaced the other.
        let given_up = ServerIdentity { successor: Some(ClusterId(1)), ..new };
        assert_eq!(choose_successor(&[old, given_up]), None);
    }

    /// If members are reached by other names than they advertise, the addresses that the stray server advertises
    /// identify it.
    #[test]
    fn stray_server_is_identified_by_advertised_addresses() {
        let at = |server: ServerIdentity, url: &str| ServerIdentity {
            endpoint: Endpoint::parse(url, false).unwrap(),
            ..server
        };
        let stray = at(server(2, 1, true, &[1]), "etcd-1.example.com");
        let member = at(server(1, 2, true, &[1, 2, 3]), "etcd-2.example.com");
        assert_eq!(choose_cluster(&[stray.clone(), member.clone()]), Some(ClusterId(1)));
        assert_eq!(member.find_displaced(&stray).map(|member| member.id), Some(MemberId(1)));
        // Two servers that advertise localhost are not the same member.
        let local = |mut server: ServerIdentity| {
            server.members.iter_mut().for_each(|member| member.peer_urls = vec!["http://localhost:2380".to_owned()]);
            server
        };
        assert_eq!(local(member).find_displaced(&local(at(server(3, 9, true, &[9]), "10.0.0.9"))), None);
    }
}
