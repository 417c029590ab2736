//! Client for a cluster, with one connection per endpoint.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::join;
use tokio::time::timeout_at;

use super::dial::EndpointDialer;
use super::error::{CLUSTER_MISMATCH, RpcError, RpcFailure};
use super::failover::{AllEndpointsFailed, is_user_error, try_in_order};
use super::identity::ClusterIdentity;
use super::member_note;
use super::node::Node;
use super::tls::{TlsSetup, check_endpoint};
use super::token::SharedToken;
use super::types::ReadConsistency;
use crate::endpoint::Endpoint;
use crate::error::{Error, Result, SendState};
use crate::id::{ClusterId, MemberId};
use crate::member::{ClusterMembership, Member};
use crate::profile::Profile;

/// Delay after which a read is also sent to the next endpoint.
pub(super) const HEDGE: Duration = Duration::from_millis(250);

/// Client for one cluster.
pub struct Cluster {
    context: Arc<ClusterContext>,
    /// Timeout of a call.
    timeout: Duration,
    /// See [`Cluster::for_keys`].
    pub(super) is_for_keys: bool,
}

/// State shared by all connections to a cluster.
pub(super) struct ClusterContext {
    pub(super) profile: Profile,
    pub(super) dialer: Arc<EndpointDialer>,
    pub(super) token: Arc<SharedToken>,
    pub(super) identity: Arc<ClusterIdentity>,
    nodes: Mutex<HashMap<Endpoint, Arc<Node>>>,
    /// Members in the latest member list.
    members: Mutex<Vec<Member>>,
    /// File that keeps the member list for later processes.
    note: Mutex<Option<PathBuf>>,
}

impl Cluster {
    /// Creates a client and checks the profile and its files, without connecting.
    ///
    /// # Errors
    /// A TLS file or an endpoint cannot be used.
    pub fn new(profile: Profile) -> Result<Self> {
        profile.check_password()?;
        let tls = TlsSetup::new(&profile.tls)?;
        for endpoint in &profile.endpoints {
            check_endpoint(endpoint, &profile)?;
        }
        let timeout = profile.timeout;
        let context = ClusterContext {
            dialer: Arc::new(EndpointDialer::new(profile.connect_timeout, tls)),
            identity: Arc::new(ClusterIdentity::new(profile.cluster_id)),
            token: Arc::new(SharedToken::new(profile.user.clone(), profile.token.as_ref())),
            nodes: Mutex::default(),
            members: Mutex::default(),
            note: Mutex::default(),
            profile,
        };
        Ok(Cluster { context: Arc::new(context), timeout, is_for_keys: false })
    }

    /// Returns a client with the same connections and another timeout.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Cluster { context: Arc::clone(&self.context), timeout, ..*self }
    }

    /// Returns a client with the same connections for work on keys, which goes on if the user may not see the members' status.
    pub fn for_keys(&self) -> Arc<Self> {
        Arc::new(Cluster { is_for_keys: true, ..self.with_timeout(self.timeout) })
    }

    /// Drops the user's token, because the cluster that issued it is replaced. The next call authenticates again.
    pub fn drop_token(&self) {
        self.context.token.drop_tokens();
    }

    /// Makes further calls use new connections. Open calls continue, and tokens are kept.
    pub fn close_connections(&self) {
        self.list_nodes().iter().for_each(|node| node.link.close_connection());
    }

    /// Returns the members, or else the endpoints, whose response a call has awaited for this long.
    pub fn list_late_members(&self, span: Duration) -> Vec<String> {
        let late = self.list_nodes().into_iter().filter(|node| node.is_late(span));
        late.map(|node| node.member_label().unwrap_or_else(|| node.endpoint().to_address())).collect()
    }

    fn list_nodes(&self) -> Vec<Arc<Node>> {
        self.context.nodes.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Returns the connection settings.
    pub fn profile(&self) -> &Profile {
        &self.context.profile
    }

    pub(super) fn context(&self) -> &Arc<ClusterContext> {
        &self.context
    }

    /// Returns the cluster ID, once a server has responded.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.context.identity.current_cluster().map(|known| known.id)
    }

    /// Returns the endpoints in the profile.
    pub fn seed_endpoints(&self) -> &[Endpoint] {
        &self.context.profile.endpoints
    }

    /// Returns the deadline of a call that starts now.
    pub fn call_deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Returns the client for an endpoint. Later calls return the same one.
    ///
    /// # Errors
    /// The profile's settings do not allow this endpoint.
    pub fn node(&self, endpoint: &Endpoint) -> Result<Arc<Node>> {
        self.context.node(endpoint)
    }

    /// Returns a client for the pages of an endpoint, which need no user. So it may be one that no user is sent to.
    ///
    /// # Errors
    /// The endpoint is invalid.
    pub fn page_node(&self, endpoint: &Endpoint) -> Result<Arc<Node>> {
        self.node(endpoint).or_else(|_| Ok(Arc::new(Node::new(endpoint.clone(), &self.context)?)))
    }

    /// Returns the members in the latest member list; empty before the first one.
    pub fn known_members(&self) -> Vec<Member> {
        self.context.members.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Requests the member list, from the endpoints in the profile first and then from other known members.
    ///
    /// # Errors
    /// No member responded in time.
    pub async fn list_members(&self, consistency: ReadConsistency, deadline: Instant) -> Result<ClusterMembership> {
        let ask = |node: Arc<Node>| self.ask_members(node, consistency, deadline);
        let found = self.read_first(&self.context.known_endpoints(), deadline, ask).await?;
        self.accept_members(&found);
        Ok(found)
    }

    /// Notes all further member lists in a state folder.
    pub fn remember_in(&self, state: &Path) {
        let path = member_note::build_path(state, self.profile());
        *self.context.note.lock().unwrap_or_else(PoisonError::into_inner) = Some(path);
    }

    /// Returns the last member list that any process has read through the endpoints in the profile.
    pub fn remembered_members(&self) -> Option<ClusterMembership> {
        member_note::read_note(self.context.note.lock().unwrap_or_else(PoisonError::into_inner).as_ref()?)
    }

    fn accept_members(&self, list: &ClusterMembership) {
        self.context.members.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&list.members);
        if let Some(path) = &*self.context.note.lock().unwrap_or_else(PoisonError::into_inner) {
            member_note::update_note(path, self.profile(), list);
        }
    }

    /// Returns the client endpoints of members, except those in the profile.
    pub fn list_further_endpoints(&self, members: &[Member]) -> Vec<Endpoint> {
        let advertised = members.iter().flat_map(|member| self.context.advertised_endpoints(member));
        advertised.filter(|endpoint| !self.seed_endpoints().contains(endpoint)).collect()
    }

    /// Asks the endpoints in the profile for their members, briefly. Their answer overrules what is remembered.
    ///
    /// # Errors
    /// No endpoint has listed the members within half the time for connecting.
    pub async fn probe_seeds(&self) -> Result<()> {
        let deadline = Instant::now() + self.timeout.min(self.profile().connect_timeout) / 2;
        let ask = |node: Arc<Node>| async move { node.list_unchecked_members(deadline).await };
        let list = self.try_endpoints(self.seed_endpoints(), deadline, &ask).await;
        let list = list.map_err(AllEndpointsFailed::combine_errors)?;
        // Several endpoints may lead to several clusters. The call itself selects one.
        if let [only] = self.seed_endpoints() {
            self.context.identity.check_cluster_id(only, list.cluster_id)?;
            self.accept_members(&list);
        }
        Ok(())
    }

    /// Asks the members of an earlier list. If one answers for the same cluster, calls use its members, and its endpoint is returned.
    pub async fn reach_through(&self, cluster_id: ClusterId, members: &[Member]) -> Option<Endpoint> {
        let deadline = self.call_deadline();
        let ask = |node: Arc<Node>| async move {
            let list = node.list_unchecked_members(deadline).await?;
            ClusterIdentity::new(Some(cluster_id)).check_cluster_id(node.endpoint(), list.cluster_id)?;
            Ok((node.endpoint().clone(), list))
        };
        let (endpoint, list) = self.try_endpoints(&self.list_further_endpoints(members), deadline, &ask).await.ok()?;
        self.context.identity.check_cluster_id(&endpoint, cluster_id).ok()?;
        self.accept_members(&list);
        Some(endpoint)
    }

    /// Sends a read to the endpoints in the profile, then to other known members, until one succeeds.
    ///
    /// # Errors
    /// All endpoints failed. The error lists each cause.
    pub async fn read_any<T, F, A>(&self, deadline: Instant, ask: A) -> Result<T>
    where
        A: Fn(Arc<Node>) -> F,
        F: Future<Output = Result<T>>,
    {
        let endpoints = self.context.known_endpoints();
        let is_known = self.seed_endpoints().len() < 2 || self.cluster_id().is_some();
        if is_known {
            return self.read_first(&endpoints, deadline, &ask).await;
        }
        // The first endpoint may belong to a member that runs as its own cluster. Its response must be discarded.
        let (is_other, answer) =
            join(self.select_cluster_quickly(deadline), self.read_first(&endpoints, deadline, &ask)).await;
        match is_other {
            Ok(true) => self.read_first(&endpoints, deadline, &ask).await,
            Ok(false) => answer,
            Err(error) => answer.and(Err(error)),
        }
    }

    /// Sends a read to the endpoints in order until one succeeds. The next endpoint is tried after a failure, or after 250 ms
    /// without a response. Only reads may use it, because several endpoints may receive the request.
    ///
    /// # Errors
    /// All endpoints failed. The error lists each cause.
    pub async fn read_first<T, F, A>(&self, endpoints: &[Endpoint], deadline: Instant, ask: A) -> Result<T>
    where
        A: Fn(Arc<Node>) -> F,
        F: Future<Output = Result<T>>,
    {
        let before = self.cluster_id();
        let failed = match self.try_endpoints(endpoints, deadline, &ask).await {
            Ok(found) => return Ok(found),
            Err(failed) => failed,
        };
        // The cluster behind these endpoints may have been replaced.
        if failed.iter().any(|error| error.code() == CLUSTER_MISMATCH)
            && self.select_cluster(endpoints, deadline).await.is_ok()
            && self.cluster_id() != before
        {
            return self.try_endpoints(endpoints, deadline, &ask).await.map_err(AllEndpointsFailed::combine_errors);
        }
        Err(AllEndpointsFailed::combine_errors(failed))
    }

    async fn try_endpoints<T, F, A>(&self, endpoints: &[Endpoint], deadline: Instant, ask: &A) -> Result<T, Vec<Error>>
    where
        A: Fn(Arc<Node>) -> F,
        F: Future<Output = Result<T>>,
    {
        let bound = deadline.saturating_duration_since(Instant::now());
        let ask = |node: Arc<Node>| {
            let endpoint = node.endpoint().clone();
            let answer = timeout_at(deadline.into(), ask(node));
            // Calls within `ask` have their own deadlines. This one limits everything else that it does.
            async move {
                answer.await.unwrap_or_else(|_| {
                    let failure = RpcFailure::Timeout { waiting_for: "the complete response".to_owned(), bound };
                    Err(RpcError::new(&endpoint, SendState::Maybe, failure).into())
                })
            }
        };
        let nodes: Vec<_> = endpoints.iter().map(|endpoint| self.node(endpoint)).collect();
        let enough = |error: &Error| is_user_error(error.code());
        try_in_order(nodes.into_iter(), HEDGE, ask, enough).await.inspect_err(|failed| {
            // A token contains the raft index at which it was issued, and a member waits until it has applied that index (etcd's
            // server/auth/simple_token.go). A cluster restored since then would never respond.
            if failed.iter().any(|error| error.code() == "timeout") {
                self.context.token.drop_tokens();
            }
        })
    }
}

impl ClusterContext {
    /// Returns all known endpoints in the order in which they are tried.
    pub(super) fn known_endpoints(&self) -> Vec<Endpoint> {
        let mut known = self.profile.endpoints.clone();
        let members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        let listed = members.iter().flat_map(|member| self.advertised_endpoints(member));
        known.extend(listed.filter(|endpoint| !self.profile.endpoints.contains(endpoint)));
        known
    }

    /// Returns the client endpoints that a member advertises.
    fn advertised_endpoints<'m>(&self, member: &'m Member) -> impl Iterator<Item = Endpoint> + use<'m> {
        let tls = self.profile.tls.is_set();
        member.client_urls.iter().filter_map(move |url| Endpoint::parse(url, tls).ok())
    }

    /// Returns the name and ID of a member, found by ID or otherwise by endpoint.
    pub(super) fn find_member_label(&self, id: Option<MemberId>, endpoint: &Endpoint) -> Option<String> {
        let members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        let meant = |member: &&Member| match id {
            Some(id) => member.id == id,
            None => self.advertised_endpoints(member).any(|known| known == *endpoint),
        };
        members.iter().find(meant).map(Member::display_name_with_id)
    }

    pub(super) fn node(self: &Arc<Self>, endpoint: &Endpoint) -> Result<Arc<Node>> {
        let mut nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(node) = nodes.get(endpoint) {
            return Ok(Arc::clone(node));
        }
        // A member may advertise an endpoint that the profile's password or certificates must not be used with.
        check_endpoint(endpoint, &self.profile)?;
        let node = Arc::new(Node::new(endpoint.clone(), self)?);
        nodes.insert(endpoint.clone(), Arc::clone(&node));
        Ok(node)
    }
}
