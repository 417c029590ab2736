//! Calls to etcd over gRPC. Only this module uses etcd-client, tonic and protobuf.
//!
//! A [`Cluster`] has one [`Node`] for each endpoint, and tries them in order for a read. A request of a node (`node`,
//! `keys`, `watch`, `snapshot`, `writer`) passes through `call`, which gets a token (`auth`) and a connection
//! (`connection`, `dial`, `tls`), and decides whether it may be sent again. `error` classifies its failure.

mod access;
mod auth;
mod call;
mod certificates;
mod cluster_choice;
mod connection;
mod dial;
mod error;
mod event_stream;
mod keys;
mod leader_check;
mod member_cache;
mod message_splitter;
mod node;
pub mod own_ports;
mod page;
mod page_size;
mod renewal;
mod rights;
mod server_report;
mod snapshot;
#[cfg(test)]
mod tests;
mod tls;
mod tls_failure;
mod tls_verifier;
mod transaction;
mod watch;
mod writer;

use std::any::Any;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::TryFutureExt;
use futures_util::future::{BoxFuture, join};
use futures_util::stream::FuturesUnordered;
use itertools::Itertools;
use parking_lot::Mutex;
use tokio::time::timeout_at;

use crate::codes;
use crate::concurrent::{BoxedOutput, unbox_output};
use crate::endpoint::Endpoint;
use crate::error::{Error, ErrorInfo, Result, SendState};
use crate::id::{ClusterId, MemberId};
use crate::member::{ClusterMembership, Member};
use crate::profile::{DefaultLimit, Profile, TimeLimits};
use auth::SharedToken;
use cluster_choice::ClusterIdentity;
use dial::EndpointDialer;
use error::RpcError;
use member_cache::{build_path, read_cache, update_cache};
pub(crate) use tls::HttpsSetup;
use tls::{TlsSetup, check_endpoint, check_secret};

pub use crate::format::schema::{Alarm, AlarmKind};
pub use access::PARALLEL_REQUESTS;
pub use certificates::{CertificateFacts, PresentedCertificates, TlsFileError};
pub use cluster_choice::{StrayServer, SuccessorLookup, UnselectedServers};
pub use event_stream::{EncodedEvent, EventBatch, EventStream};
pub use keys::{
    KeySink, KeyValue, NO_RANGE_END, RangePage, RangeQuery, find_reader, list_next_level, name_revision_argument,
    prefix_end, read_keys, read_member_keys,
};
pub use leader_check::LeaderCheck;
pub use node::{LiveLease, NO_QUOTA, Node, ReadConsistency, StatusResponse, StoreHash};
pub use page::HttpPage;
pub use rights::{covers_range, find_certificate_user, ignore_denial};
pub use server_report::ServerReport;
pub use snapshot::{SnapshotChunk, SnapshotStream};
pub use transaction::{ComparedField, ComparisonOperator, KeyComparison, KeyTransaction, TransactionOutcome};
pub use watch::{KeyChange, KeyChangeStream, WatchEvent, WatchQuery, WatchScope};
pub use writer::{AccessChange, ClusterWriter, CreatedKeys, KeyEdit, LeaseLock, LeaseLockHolder, SandboxClient};

/// Delay after which a read is also sent to the next endpoint.
const HEDGE_DELAY: Duration = Duration::from_millis(250);

/// Returns the last member list that any process has read through the endpoints of a profile.
pub fn read_remembered_members(state: &Path, profile: &Profile) -> Option<ClusterMembership> {
    read_cache(&build_path(state, profile))
}

/// Returns true for the failure of a request as such, whose help knows nothing of the work that it was part of.
pub fn is_request_error(error: &Error) -> bool {
    error.downcast_ref::<RpcError>().is_some() || error.downcast_ref::<AllEndpointsFailed>().is_some()
}

/// Client for one cluster.
pub struct Cluster {
    context: Arc<ClusterContext>,
    timeout: Duration,
    /// See [`Cluster::for_keys`].
    is_for_keys: bool,
}

/// State shared by all connections to a cluster.
struct ClusterContext {
    profile: Profile,
    dialer: Arc<EndpointDialer>,
    token: Arc<SharedToken>,
    identity: Arc<ClusterIdentity>,
    nodes: Mutex<HashMap<Endpoint, Arc<Node>>>,
    /// Members in the latest member list.
    members: Mutex<Vec<Member>>,
    /// File that keeps the member list for later processes.
    cache: Mutex<Option<PathBuf>>,
    successors: Mutex<Option<SuccessorLookup>>,
    was_rejected: Arc<AtomicBool>,
}

impl Cluster {
    /// Creates a client and checks the profile and its files, without connecting.
    ///
    /// # Errors
    /// A TLS file or an endpoint cannot be used.
    pub fn new(profile: Profile) -> Result<Self> {
        profile.check_password()?;
        Self::with_tls(TlsSetup::new(&profile.tls)?, profile)
    }

    /// Like [`Cluster::new`], but accepts a certificate or CA that has expired. That is not used until its file is
    /// renewed.
    ///
    /// # Errors
    /// An endpoint cannot be used, or a TLS file has another fault.
    pub fn new_after_expiry(profile: Profile) -> Result<Self> {
        profile.check_password()?;
        Self::with_tls(TlsSetup::read(&profile.tls, true)?, profile)
    }

    /// Returns the error that [`Cluster::new_after_expiry`] has left out.
    ///
    /// # Errors
    /// A TLS file of the profile has expired.
    pub fn check_not_expired(&self) -> Result<()> {
        let tls = &self.profile().tls;
        if [&tls.cacert, &tls.cert, &tls.key].into_iter().flatten().all(|path| tls.can_read_again(path)) {
            TlsSetup::new(tls)?;
        }
        Ok(())
    }

    /// Returns a client with its own connections to some members. The two renew their credentials together.
    ///
    /// # Errors
    /// An endpoint cannot be used.
    pub fn with_endpoints(&self, endpoints: Vec<Endpoint>, cluster_id: ClusterId) -> Result<Self> {
        let ClusterContext { profile, dialer, token, was_rejected, .. } = &*self.context;
        let profile = Profile { endpoints, cluster_id: Some(cluster_id), ..profile.clone() };
        Self::assemble(profile, Arc::clone(&dialer.tls), token.share_user(), Arc::clone(was_rejected))
    }

    fn with_tls(tls: TlsSetup, profile: Profile) -> Result<Self> {
        let token = SharedToken::new(profile.user.clone(), profile.token.as_ref());
        Self::assemble(profile, Arc::new(tls), token, Arc::default())
    }

    fn assemble(
        profile: Profile,
        tls: Arc<TlsSetup>,
        token: SharedToken,
        was_rejected: Arc<AtomicBool>,
    ) -> Result<Self> {
        for endpoint in &profile.endpoints {
            check_endpoint(endpoint, &profile)?;
        }

        let timeout = profile.limits.for_request();
        let context = ClusterContext {
            dialer: Arc::new(EndpointDialer::new(&profile, tls)),
            identity: Arc::new(ClusterIdentity::new(profile.cluster_id)),
            token: Arc::new(token),
            nodes: Mutex::default(),
            members: Mutex::default(),
            cache: Mutex::default(),
            successors: Mutex::default(),
            was_rejected,
            profile,
        };
        Ok(Cluster { context: Arc::new(context), timeout, is_for_keys: false })
    }

    /// Returns a client with the same connections and another timeout.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Cluster { context: Arc::clone(&self.context), timeout, ..*self }
    }

    /// Returns a client with the same connections for work on keys, which continues if the user may not see the
    /// members' status.
    pub fn for_keys(&self) -> Arc<Self> {
        Arc::new(Cluster { is_for_keys: true, ..self.with_timeout(self.timeout) })
    }

    /// Drops the user's token, because the cluster that issued it is replaced. The next call authenticates again.
    pub fn drop_token(&self) {
        self.context.token.drop_tokens();
    }

    /// Makes further calls use new connections. Open calls continue, and tokens are kept.
    pub fn close_connections(&self) {
        for node in self.list_nodes() {
            node.link.close_connection();
        }
    }

    /// Returns the members, or else the endpoints, whose response a call has awaited for this long.
    pub fn list_late_members(&self, span: Duration) -> Vec<String> {
        let late = self.list_nodes().into_iter().filter(|node| node.is_late(span));
        late.map(|node| node.member_label().unwrap_or_else(|| node.endpoint().to_address())).collect()
    }

    fn list_nodes(&self) -> Vec<Arc<Node>> {
        self.context.nodes.lock().values().cloned().collect()
    }

    /// Returns the connection settings.
    pub fn profile(&self) -> &Profile {
        &self.context.profile
    }

    pub fn limits(&self) -> TimeLimits {
        self.context.profile.limits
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

    /// Returns the deadline of a call that starts now, and has a default limit of its own.
    pub fn quick_deadline(&self, default: DefaultLimit) -> Instant {
        Instant::now() + self.timeout.min(self.limits().explicit_or(default))
    }

    /// Returns the client for an endpoint. Later calls return the same one.
    ///
    /// # Errors
    /// The profile's settings do not allow this endpoint.
    pub fn node(&self, endpoint: &Endpoint) -> Result<Arc<Node>> {
        self.context.node(endpoint)
    }

    /// Checks that the new password of a user may be sent to an endpoint, by the rule for a login.
    ///
    /// # Errors
    /// Others on the network could read it.
    pub fn check_new_password(&self, endpoint: &Endpoint) -> Result<()> {
        let checked = check_secret(endpoint, self.profile(), "the new password".to_owned());
        checked.map_err(|refused| Error::from(refused).mark_not_sent())
    }

    /// Returns a client for the HTTP pages of an endpoint. They need no credentials, so an endpoint without TLS is
    /// allowed.
    pub fn page_node(&self, endpoint: &Endpoint) -> Result<Arc<Node>> {
        self.node(endpoint).or_else(|_| Ok(Arc::new(Node::new(endpoint.clone(), &self.context)?)))
    }

    /// Returns the members in the latest member list; empty before the first one.
    pub fn known_members(&self) -> Vec<Member> {
        self.context.members.lock().clone()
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

    /// Caches all further member lists in a state directory.
    pub fn remember_in(&self, state: &Path) {
        let path = build_path(state, self.profile());
        *self.context.cache.lock() = Some(path);
    }

    /// Returns the last member list that any process has read through the endpoints in the profile.
    pub fn remembered_members(&self) -> Option<ClusterMembership> {
        read_cache(self.context.cache.lock().as_ref()?)
    }

    /// Lists all members that a cluster has been seen with through the endpoints in the profile, with or without its
    /// `cluster_id`.
    pub fn list_members_ever_seen(&self, state: &Path, cluster: ClusterId) -> Vec<Member> {
        let paths = [None, Some(cluster)]
            .map(|cluster_id| build_path(state, &Profile { cluster_id, ..self.profile().clone() }));
        paths.iter().flat_map(|path| member_cache::read_all_members(path, cluster)).collect()
    }

    fn accept_members(&self, list: &ClusterMembership) {
        self.context.members.lock().clone_from(&list.members);
        if let Some(path) = &*self.context.cache.lock() {
            update_cache(path, self.profile(), list);
        }
    }

    /// Returns the client endpoints of members, except those in the profile.
    pub fn list_further_endpoints(&self, members: &[Member]) -> Vec<Endpoint> {
        let advertised = members.iter().flat_map(|member| self.context.advertised_endpoints(member));
        advertised.filter(|endpoint| !self.seed_endpoints().contains(endpoint)).collect()
    }

    /// Asks the endpoints in the profile for their members, briefly. Their response overrides the cached list.
    ///
    /// # Errors
    /// No endpoint has listed the members in time.
    pub async fn probe_seeds(&self) -> Result<()> {
        let deadline = Instant::now() + self.limits().for_probe();
        let ask = |node: Arc<Node>| box_response(async move { node.list_unchecked_members(deadline).await });
        let list = self.try_endpoints(self.seed_endpoints(), deadline, &ask).await;
        let list: ClusterMembership = unbox_output(list.map_err(AllEndpointsFailed::combine_errors)?)?;

        // Several endpoints may lead to several clusters. The call itself selects one.
        if let [only] = self.seed_endpoints() {
            self.context.identity.check_cluster_id(only, list.cluster_id)?;
            self.accept_members(&list);
        }
        Ok(())
    }

    /// Asks the members of an earlier list. If one responds for the same cluster, calls use its members, and its
    /// endpoint is returned.
    pub async fn reach_through(&self, cluster_id: ClusterId, members: &[Member]) -> Option<Endpoint> {
        let deadline = self.call_deadline();
        let ask = |node: Arc<Node>| async move {
            let list = node.list_unchecked_members(deadline).await?;
            ClusterIdentity::new(Some(cluster_id)).check_cluster_id(node.endpoint(), list.cluster_id)?;
            Ok((node.endpoint().clone(), list))
        };
        let endpoints = self.list_further_endpoints(members);
        let response = self.try_endpoints(&endpoints, deadline, &|node| box_response(ask(node))).await.ok()?;
        let (endpoint, list): (Endpoint, ClusterMembership) = unbox_output(response).ok()?;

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
        A: Fn(Arc<Node>) -> F + Sync,
        F: Future<Output = Result<T>> + Send,
        T: Any + Send,
    {
        unbox_output(self.ask_any(deadline, &|node| box_response(ask(node))).await?)
    }

    fn ask_any<'a>(&'a self, deadline: Instant, ask: &'a AskNode<'_>) -> BoxFuture<'a, Result<BoxedOutput>> {
        Box::pin(async move {
            let endpoints = self.context.known_endpoints();
            let is_selected = || self.cluster_id().is_some() && self.find_current_successor().is_none();
            if self.seed_endpoints().len() < 2 || is_selected() {
                return self.ask_in_order(&endpoints, deadline, ask).await;
            }

            // The first endpoint may belong to a member that runs as its own cluster. Its response must be discarded.
            let (has_switched, answer) =
                join(self.switch_by_first_responses(deadline), self.ask_in_order(&endpoints, deadline, ask)).await;
            match has_switched {
                Ok(true) => self.ask_in_order(&endpoints, deadline, ask).await,
                Ok(false) => answer,
                Err(error) => answer.and(Err(error)),
            }
        })
    }

    /// Sends a read to the endpoints in order until one succeeds. The next endpoint is tried after a failure, or after
    /// 250 ms without a response. Only reads may use it, because several endpoints may receive the request.
    ///
    /// # Errors
    /// All endpoints failed. The error lists each cause.
    pub async fn read_first<T, F, A>(&self, endpoints: &[Endpoint], deadline: Instant, ask: A) -> Result<T>
    where
        A: Fn(Arc<Node>) -> F + Sync,
        F: Future<Output = Result<T>> + Send,
        T: Any + Send,
    {
        unbox_output(self.ask_in_order(endpoints, deadline, &|node| box_response(ask(node))).await?)
    }

    fn ask_in_order<'a>(
        &'a self,
        endpoints: &'a [Endpoint],
        deadline: Instant,
        ask: &'a AskNode<'_>,
    ) -> BoxFuture<'a, Result<BoxedOutput>> {
        Box::pin(async move {
            let before = self.cluster_id();
            let failed = match self.try_endpoints(endpoints, deadline, ask).await {
                Ok(found) => return Ok(found),
                Err(failed) => failed,
            };

            // The cluster behind these endpoints may have been replaced.
            if failed.iter().any(|error| error.code() == codes::CLUSTER_MISMATCH)
                && self.select_cluster(endpoints, deadline).await.is_ok()
                && self.cluster_id() != before
            {
                return self.try_endpoints(endpoints, deadline, ask).await.map_err(AllEndpointsFailed::combine_errors);
            }
            Err(AllEndpointsFailed::combine_errors(failed))
        })
    }

    async fn try_endpoints(
        &self,
        endpoints: &[Endpoint],
        deadline: Instant,
        ask: &AskNode<'_>,
    ) -> Result<BoxedOutput, Vec<Error>> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let ask = |node: Arc<Node>| {
            let endpoint = node.endpoint().clone();
            let answer = timeout_at(deadline.into(), ask(node));
            // Calls within `ask` have their own deadlines. This one limits everything else that it does.
            async move {
                answer
                    .await
                    .unwrap_or_else(|_| Err(RpcError::unanswered(&endpoint, "the complete response", timeout).into()))
            }
        };

        let nodes: Vec<_> = endpoints.iter().map(|endpoint| self.node(endpoint)).collect();
        let is_final = |error: &Error| is_user_error(self.profile(), error.code());

        let answer = try_in_order(nodes.into_iter(), HEDGE_DELAY, ask, is_final).await;
        // A cluster that was restored since it accepted a token would never respond; see `replace_foreign_token`.
        if let Err(failed) = &answer
            && failed.iter().any(|error| error.code() == codes::TIMEOUT)
        {
            self.context.token.drop_issued_tokens();
        }
        answer
    }
}

/// A read of one member. Its types are hidden, so that the failover is compiled once.
type AskNode<'a> = dyn Fn(Arc<Node>) -> BoxFuture<'a, Result<BoxedOutput>> + Sync + 'a;

fn box_response<'a, T: Any + Send>(
    response: impl Future<Output = Result<T>> + Send + 'a,
) -> BoxFuture<'a, Result<BoxedOutput>> {
    Box::pin(response.map_ok(|response| Box::new(response) as BoxedOutput))
}

impl ClusterContext {
    /// Returns all known endpoints in the order in which they are tried.
    fn known_endpoints(&self) -> Vec<Endpoint> {
        let mut known = self.profile.endpoints.clone();
        let members = self.members.lock();
        let listed = members.iter().flat_map(|member| self.advertised_endpoints(member));
        known.extend(listed.filter(|endpoint| !self.profile.endpoints.contains(endpoint)));
        known
    }

    /// Returns the client endpoints that a member advertises.
    fn advertised_endpoints<'m>(&'m self, member: &'m Member) -> impl Iterator<Item = Endpoint> + use<'m> {
        self.profile.list_member_endpoints(member).into_iter().filter(|endpoint| self.profile.has_route(endpoint))
    }

    /// Returns the name and ID of a member, found by ID or otherwise by endpoint.
    fn find_member_label(&self, id: Option<MemberId>, endpoint: &Endpoint) -> Option<String> {
        let members = self.members.lock();
        let meant = |member: &&Member| match id {
            Some(id) => member.id == id,
            None => self.advertised_endpoints(member).any(|known| known == *endpoint),
        };
        members.iter().find(meant).map(Member::display_name_with_id)
    }

    fn node(self: &Arc<Self>, endpoint: &Endpoint) -> Result<Arc<Node>> {
        let mut nodes = self.nodes.lock();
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

/// Tries the next endpoint after a failure, or after `step` without a response. `is_final` detects an error that every
/// other endpoint would return too.
pub async fn try_in_order<N, T, E, F>(
    nodes: impl Iterator<Item = Result<N, E>>,
    step: Duration,
    ask: impl Fn(N) -> F,
    is_final: impl Fn(&E) -> bool,
) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut nodes = nodes.peekable();
    let mut asked = FuturesUnordered::new();
    let mut failed = Vec::new();
    loop {
        match nodes.next() {
            Some(Ok(node)) => asked.push(ask(node)),
            Some(Err(error)) => {
                failed.push(error);
                continue;
            }
            None if asked.is_empty() => return Err(failed),
            None => {}
        }

        let answer = match nodes.peek() {
            Some(_) => tokio::time::timeout(step, asked.next()).await.unwrap_or_default(),
            None => asked.next().await,
        };
        match answer {
            None => {}
            Some(Ok(found)) => return Ok(found),
            Some(Err(error)) if is_final(&error) => return Err(vec![error]),
            Some(Err(error)) => failed.push(error),
        }
    }
}

/// Returns true if the error depends on the user, not on the endpoint. If the cluster ID is set, some endpoints may
/// belong to another cluster, with another password.
fn is_user_error(profile: &Profile, code: &str) -> bool {
    match code {
        codes::PERMISSION_DENIED => true,
        codes::UNAUTHENTICATED => profile.cluster_id.is_none(),
        _ => false,
    }
}

/// Most specific error codes, first to last. Codes in neither list rank between the two.
const SPECIFIC_CODES: &[&str] = &[
    codes::UNAUTHENTICATED,
    codes::CLUSTER_MISMATCH,
    codes::PERMISSION_DENIED,
    codes::PLAINTEXT_CREDENTIALS,
    codes::PLAIN_ENDPOINT,
    codes::PLAIN_TO_TLS_PORT,
    codes::TLS_TO_PLAIN_PORT,
    codes::NOT_ETCD,
];
/// Least specific error codes, first to last. Any host that is down causes them.
const UNSPECIFIC_CODES: &[&str] = &[
    codes::NO_LEADER,
    codes::TIMEOUT,
    codes::HANDSHAKE_TIMEOUT,
    codes::CONNECT_TIMEOUT,
    codes::CONNECTION_LOST,
    codes::UNREACHABLE,
    codes::DNS,
];

/// Returns the rank of an error code; lower ranks are more specific.
fn rank_error_code(code: &str) -> usize {
    let position = |list: &[&str]| list.iter().position(|known| *known == code);
    if let Some(rank) = position(SPECIFIC_CODES) {
        return rank;
    }

    let unnamed = SPECIFIC_CODES.len();
    match position(UNSPECIFIC_CODES) {
        Some(rank) => unnamed + 1 + rank,
        None => unnamed,
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("all {} endpoints failed: {}", .0.len(), .0.iter().map(Error::to_single_line).join("; "))]
#[info(
    code = _0.first().map_or("unreachable", Error::code), sent = self.furthest_send_state(),
    retryable = _0.iter().any(Error::is_retryable)
)]
#[help(_0.first().and_then(Error::help))]
struct AllEndpointsFailed(Vec<Error>);

impl AllEndpointsFailed {
    /// Combines the errors of all endpoints, the most specific one first.
    fn combine_errors(mut failed: Vec<Error>) -> Error {
        failed.sort_by_key(|error| rank_error_code(error.code()));
        match failed.len() {
            0 => Error::internal("no endpoints to try"),
            1 => failed.remove(0),
            _ => AllEndpointsFailed(failed).into(),
        }
    }

    fn furthest_send_state(&self) -> SendState {
        let has_state = |state: &SendState| self.0.iter().any(|error| error.send_state() == Some(*state));
        [SendState::Answered, SendState::Maybe].into_iter().find(has_state).unwrap_or(SendState::Never)
    }
}
