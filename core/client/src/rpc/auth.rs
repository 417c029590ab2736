//! Authentication: the user's token, and which endpoint accepts which one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::HeaderValue;
use parking_lot::RwLock;
use tracing::Instrument;

use super::call::CallLogEntry;
use super::connection::SingleFlight;
use super::error::{RpcError, RpcFailure};
use super::node::Node;
use super::{is_user_error, rank_error_code, try_in_order};
use crate::codes;
use crate::error::ErrorInfo;
use crate::profile::{SecretText, UserCredentials};
use crate::wait::sleep;

/// Delay before the next endpoint is tried. Servers check passwords slowly on purpose, so it is longer than for other
/// calls.
const LOGIN_HEDGE_DELAY: Duration = Duration::from_secs(1);
/// Retry interval while there is no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl Node {
    /// Gets a token if there is none, and returns its generation. Any endpoint can issue one, but this endpoint may
    /// accept only its own.
    pub(super) async fn ensure_token(&self, deadline: Instant) -> Result<u64, RpcError> {
        // The future is large, and is rarely needed.
        let authenticate = Box::pin(self.authenticate(deadline));
        self.token.ensure_token(authenticate).await.map_err(|failed| self.select_error(&failed))
    }

    /// Requests a token from one endpoint after another.
    async fn authenticate(&self, deadline: Instant) -> Result<Option<HeaderValue>, Vec<RpcError>> {
        let Some(user) = &self.token.user() else { return Ok(None) };
        let Some(cluster) = self.cluster.upgrade() else {
            return self.request_token(user, deadline).await.map_err(|error| vec![error]);
        };

        let mut endpoints = cluster.known_endpoints();
        if !endpoints.contains(self.endpoint()) {
            endpoints.push(self.endpoint().clone());
        }
        if self.token.has_rejected_token() {
            endpoints.sort_by_key(|endpoint| endpoint != self.endpoint());
        }

        loop {
            let nodes = endpoints.iter().filter_map(|endpoint| cluster.node(endpoint).ok()).map(Ok);
            let ask = |node: std::sync::Arc<Node>| async move { node.request_token(user, deadline).await };
            let is_final = |error: &RpcError| {
                is_user_error(&cluster.profile, error.code())
                    || error.code() == codes::UNAUTHENTICATED && self.token.has_rejected_token()
            };
            let failed =
                match try_in_order(nodes.collect::<Vec<_>>().into_iter(), LOGIN_HEDGE_DELAY, ask, is_final).await {
                    Ok(token) => return Ok(token),
                    Err(failed) => failed,
                };

            // Authentication goes through raft, so it fails during an election, but only temporarily.
            let has_no_leader = self.select_error(&failed).code() == codes::NO_LEADER;
            if !has_no_leader || Instant::now() + RETRY_INTERVAL >= deadline {
                return Err(failed);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Replaces a rejected token with one of this endpoint, even if others would answer sooner. A member that lags
    /// behind may reject their newest tokens too (etcd-io/etcd#18437). After a failure, any endpoint is asked as usual.
    pub(super) async fn request_own_token(&self, rejected: u64, deadline: Instant) {
        if let Some(user) = &self.token.user()
            && let Ok(Some(own)) = self.request_token(user, deadline).await
        {
            self.token.replace_with_own(rejected, own);
        }
    }

    /// Ends only if this endpoint cannot answer a call with the token, after it has got one of its own or has refused
    /// the password.
    ///
    /// A simple token ends with the raft index at which it was issued, and a member waits until it has applied that
    /// index (etcd's server/auth/simple_token.go). Within one cluster, a later login has a higher index. A member of a
    /// restored cluster has a lower one, and would look unresponsive.
    pub(super) async fn replace_foreign_token(&self, generation: u64, deadline: Instant) -> Result<(), RpcError> {
        if let Some(user) = &self.token.user()
            && let Some(index) = self.token.unproven_index()
        {
            sleep(LOGIN_HEDGE_DELAY.min(deadline.saturating_duration_since(Instant::now()) / 3)).await;
            match self.request_token(user, deadline).await {
                Ok(Some(own)) if parse_token_index(&own).is_some_and(|own| own < index) => {
                    self.token.replace_with_own(generation, own);
                    return Ok(());
                }
                Ok(_) => self.token.mark_proven(generation),
                Err(error) if error.code() == codes::UNAUTHENTICATED => return Err(error),
                Err(_) => {}
            }
        }
        std::future::pending().await
    }

    /// Selects the most specific error of an attempt. Among equally specific ones it is this endpoint's own: calls to
    /// several endpoints share the attempt, and would otherwise all report the same endpoint.
    fn select_error(&self, failed: &[RpcError]) -> RpcError {
        let own = Some(self.endpoint().to_string());
        let most_specific = failed.iter().min_by_key(|error| (rank_error_code(error.code()), error.endpoint() != own));
        most_specific.cloned().unwrap_or_else(|| self.invalid_response("no endpoint can issue a token"))
    }

    /// Returns true if a user can log in with a password.
    ///
    /// # Errors
    /// The call failed or timed out, or authentication is not enabled.
    pub async fn can_log_in(&self, user: &UserCredentials, deadline: Instant) -> Result<bool, crate::Error> {
        match self.request_token(user, deadline).await {
            Ok(Some(_)) => Ok(true),
            Ok(None) => Err(self.invalid_response("authentication is not enabled").into()),
            Err(error) if error.code() == codes::UNAUTHENTICATED => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns true if a user gets a JWT, and false for a simple token.
    ///
    /// # Errors
    /// The login failed, or authentication is not enabled.
    pub async fn issues_jwt(&self, user: &UserCredentials, deadline: Instant) -> Result<bool, crate::Error> {
        match self.request_token(user, deadline).await? {
            Some(token) => Ok(parse_token_index(&token).is_none()),
            None => Err(self.invalid_response("authentication is not enabled").into()),
        }
    }

    /// Returns whether a user was added without a password. Only the refusal of a login tells, while authentication is
    /// enabled.
    pub async fn lacks_password(&self, name: &str, deadline: Instant) -> bool {
        let user = UserCredentials { name: name.to_owned(), password: SecretText::new(String::new()) };
        self.request_token(&user, deadline).await.is_err_and(|error| error.to_string().contains("no password user"))
    }

    async fn request_token(&self, user: &UserCredentials, deadline: Instant) -> Result<Option<HeaderValue>, RpcError> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let mut entry = CallLogEntry::start_entry("Authenticate", self);
        let ask = async {
            let connection = self.connect_within(deadline, timeout).await?;
            let mut auth = self.client.auth_client();
            let password = user.password.expose_secret();
            let call = auth.authenticate(user.name.clone(), password.to_owned());
            self.call_once("Authenticate", deadline, timeout, &connection, call).await
        };
        let done = ask.instrument(entry.span.clone()).await;
        entry.set_outcome(&done);

        match done {
            Ok(answer) => {
                let token = HeaderValue::from_str(answer.token());
                let mut token = token.map_err(|_| self.invalid_response("the token is not a valid header value"))?;
                token.set_sensitive(true);
                Ok(Some(token))
            }
            // Without authentication, calls need no token.
            Err(error) if error.code() == codes::AUTH_NOT_ENABLED => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns true if the server rejected the token, not the user.
pub(super) fn is_token_rejected(error: &RpcError) -> bool {
    matches!(error.failure(), RpcFailure::ServerError { answer, .. } if answer.about_token)
}

/// Returns the raft index of a simple token; none for a JWT.
fn parse_token_index(token: &HeaderValue) -> Option<u64> {
    token.to_str().ok()?.split_once('.')?.1.parse().ok()
}

// Tokens of the user. Issuing one takes a server about 0.3 s, so all endpoints try an existing one first. Not every
// endpoint accepts it: members drop tokens when they restart, and in a cluster with 3.4 and 3.5 each version accepts
// only its own.

/// Newest token, shared by all connections to a cluster.
pub(super) struct SharedToken {
    user: Arc<RwLock<Option<Arc<UserCredentials>>>>,
    /// Token from the settings, used instead of a user. It cannot be renewed.
    fixed: Option<HeaderValue>,
    newest: RwLock<NewestToken>,
    asking: SingleFlight<Vec<RpcError>>,
}

#[derive(Default)]
struct NewestToken {
    token: AuthToken,
    /// Tokens up to this generation are no longer used.
    given_up: u64,
}

/// Token, or no header if authentication is disabled. Generations start at 1, so the default means that none was
/// requested yet.
#[derive(Clone, Default)]
struct AuthToken {
    generation: u64,
    header: Option<HeaderValue>,
}

impl SharedToken {
    pub(super) fn new(user: Option<UserCredentials>, fixed: Option<&SecretText>) -> Self {
        // The profile has checked that the token is a valid header value.
        let mut fixed = fixed.and_then(|token| HeaderValue::from_str(token.expose_secret()).ok());
        if let Some(token) = &mut fixed {
            token.set_sensitive(true);
        }
        SharedToken {
            user: Arc::new(RwLock::new(user.map(Arc::new))),
            fixed,
            newest: RwLock::default(),
            asking: SingleFlight::default(),
        }
    }

    /// Returns one without a token, whose user is replaced together with this one's.
    pub(super) fn share_user(&self) -> Self {
        SharedToken { user: Arc::clone(&self.user), fixed: self.fixed.clone(), ..SharedToken::new(None, None) }
    }

    pub(super) fn replace_user(&self, user: Option<UserCredentials>) {
        *self.user.write() = user.map(Arc::new);
    }

    /// Drops all tokens. The next call authenticates again.
    pub(super) fn drop_tokens(&self) {
        let mut newest = self.newest.write();
        newest.given_up = newest.token.generation;
    }

    /// Drops the tokens that servers have issued, but remembers if authentication is disabled. Asking again would count
    /// as a failed request in etcd's metrics, and a server rejects a call once it needs a token.
    pub(super) fn drop_issued_tokens(&self) {
        let mut newest = self.newest.write();
        let AuthToken { generation, ref header } = newest.token;
        let last_issued = if header.is_some() { generation } else { generation.saturating_sub(1) };
        newest.given_up = newest.given_up.max(last_issued);
    }

    fn replace_token(&self, header: Option<HeaderValue>) {
        let mut newest = self.newest.write();
        newest.token = AuthToken { generation: newest.token.generation + 1, header };
    }
}

/// Token that one endpoint accepts.
pub(super) struct EndpointToken {
    shared: Arc<SharedToken>,
    state: RwLock<EndpointState>,
}

#[derive(Default)]
struct EndpointState {
    token: AuthToken,
    /// The endpoint rejects tokens up to this generation.
    refused: u64,
    /// The generation of a token that a login has shown to be from this endpoint's cluster. A response does not: some
    /// calls ignore tokens.
    proven: u64,
}

impl EndpointToken {
    pub(super) fn new(shared: &Arc<SharedToken>) -> Self {
        EndpointToken { shared: Arc::clone(shared), state: RwLock::default() }
    }

    pub(super) fn user(&self) -> Option<Arc<UserCredentials>> {
        self.shared.user.read().clone()
    }

    /// Returns the value of the token header.
    pub(super) fn token_header(&self) -> Option<HeaderValue> {
        if self.shared.fixed.is_some() {
            return self.shared.fixed.clone();
        }
        self.user()?;
        self.state.read().token.header.clone()
    }

    /// Gets a token if there is none, and returns its generation. The endpoints share an attempt, and the errors of all
    /// servers that it asked.
    pub(super) async fn ensure_token(
        &self,
        authenticate: impl Future<Output = Result<Option<HeaderValue>, Vec<RpcError>>>,
    ) -> Result<u64, Vec<RpcError>> {
        if self.user().is_none() {
            return Ok(0);
        }

        let make = async {
            self.shared.replace_token(authenticate.await?);
            Ok(self.choose_token().unwrap_or_default())
        };
        self.shared.asking.get_or_make(|| self.choose_token(), make).await
    }

    /// Records that the endpoint rejected a token. Returns true if another one can be requested.
    pub(super) fn mark_rejected(&self, generation: u64) -> bool {
        let mut state = self.state.write();
        state.refused = state.refused.max(generation);
        self.user().is_some()
    }

    fn mark_proven(&self, generation: u64) {
        self.state.write().proven = generation;
    }

    /// Returns the raft index of the endpoint's token, unless it is known to be from the endpoint's cluster.
    fn unproven_index(&self) -> Option<u64> {
        let state = self.state.read();
        if state.proven == state.token.generation {
            return None;
        }
        parse_token_index(state.token.header.as_ref()?)
    }

    fn replace_with_own(&self, generation: u64, own: HeaderValue) {
        self.mark_rejected(generation);
        self.shared.replace_token(Some(own));
        self.choose_token();
    }

    /// Returns true if the endpoint has rejected a token. It may reject other endpoints' tokens too.
    fn has_rejected_token(&self) -> bool {
        self.state.read().refused > 0
    }

    /// Keeps the endpoint's token while it is accepted, otherwise uses the newest. Returns `None` if that was rejected
    /// too.
    fn choose_token(&self) -> Option<u64> {
        let mut state = self.state.write();
        let newest = self.shared.newest.read();
        let last_unusable = state.refused.max(newest.given_up);
        if state.token.generation <= last_unusable {
            state.token = newest.token.clone();
        }
        if state.token.generation > last_unusable { Some(state.token.generation) } else { None }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
mod tests {
    use super::*;

    // Tokens of the user. Issuing one takes a server about 0.3 s, so all endpoints try an existing one first. Not every
    // endpoint accepts it: members drop tokens when they restart, and in a cluster with 3.4 and 3.5 each version
    // accepts only its own.

    fn shared() -> Arc<SharedToken> {
        let user = UserCredentials { name: "root".to_owned(), password: SecretText::new("pw".to_owned()) };
        Arc::new(SharedToken::new(Some(user), None))
    }

    async fn answer(text: &'static str) -> Result<Option<HeaderValue>, Vec<RpcError>> {
        Ok(Some(HeaderValue::from_static(text)))
    }

    async fn unasked() -> Result<Option<HeaderValue>, Vec<RpcError>> {
        panic!("a token was requested")
    }

    #[tokio::test]
    async fn only_an_unproven_simple_token_may_be_foreign() {
        let token = EndpointToken::new(&shared());
        let first = token.ensure_token(answer("abc.57")).await.unwrap();
        assert_eq!(token.unproven_index(), Some(57));
        token.replace_with_own(first, HeaderValue::from_static("def.6"));
        let second = token.ensure_token(unasked()).await.unwrap();
        assert_eq!(token.unproven_index(), Some(6));
        token.mark_proven(second);
        assert_eq!((token.unproven_index(), parse_token_index(&HeaderValue::from_static("a.1.2"))), (None, None));
    }

    #[tokio::test]
    async fn no_token_is_requested_without_a_user() {
        let token = EndpointToken::new(&Arc::new(SharedToken::new(None, None)));
        token.ensure_token(unasked()).await.unwrap();
        assert_eq!(token.token_header(), None);
        assert!(!token.mark_rejected(0));
    }

    #[tokio::test]
    async fn rejected_token_is_replaced_once_for_all_endpoints() {
        let shared = shared();
        let [one, other] = [(); 2].map(|()| EndpointToken::new(&shared));
        let first = one.ensure_token(answer("a")).await.unwrap();
        assert_eq!(other.ensure_token(unasked()).await.unwrap(), first);
        assert!(one.mark_rejected(first) && one.has_rejected_token());
        let second = one.ensure_token(answer("b")).await.unwrap();
        // A second call that failed with the first token uses the new one, and so does the other endpoint.
        assert!(one.mark_rejected(first) && other.mark_rejected(first));
        for token in [&one, &other] {
            assert_eq!(token.ensure_token(unasked()).await.unwrap(), second);
            assert_eq!(token.token_header().unwrap(), "b");
        }
    }

    /// Members of 3.4 and 3.5 in one cluster behave this way.
    #[tokio::test]
    async fn each_endpoint_keeps_its_accepted_token() {
        let shared = shared();
        let [old, new] = [(); 2].map(|()| EndpointToken::new(&shared));
        let first = old.ensure_token(answer("old")).await.unwrap();
        assert_eq!(new.ensure_token(unasked()).await.unwrap(), first);
        new.mark_rejected(first);
        let second = new.ensure_token(answer("new")).await.unwrap();
        assert_eq!(
            (old.ensure_token(unasked()).await.unwrap(), new.ensure_token(unasked()).await.unwrap()),
            (first, second)
        );
        assert_eq!(
            (old.token_header().unwrap(), new.token_header().unwrap()),
            ("old".parse().unwrap(), "new".parse().unwrap())
        );
        shared.drop_tokens();
        assert!(old.ensure_token(answer("again")).await.unwrap() > second);
        assert_eq!(old.token_header().unwrap(), "again");
    }

    #[tokio::test]
    async fn disabled_authentication_is_remembered_until_a_rejection() {
        let token = EndpointToken::new(&shared());
        let none = token.ensure_token(async { Ok(None) }).await.unwrap();
        assert_eq!(token.token_header(), None);
        token.shared.drop_issued_tokens();
        assert_eq!(token.ensure_token(unasked()).await.unwrap(), none);
        assert!(token.mark_rejected(none));
        token.ensure_token(answer("a")).await.unwrap();
        assert_eq!(token.token_header().unwrap(), "a");
        token.shared.drop_issued_tokens();
        token.ensure_token(answer("b")).await.unwrap();
        assert_eq!(token.token_header().unwrap(), "b");
    }
}
