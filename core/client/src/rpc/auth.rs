//! Authentication: requests the user's token.

use std::time::{Duration, Instant};

use http::HeaderValue;
use tracing::Instrument;

use super::entry::CallLogEntry;
use super::error::{RpcError, RpcFailure};
use super::failover::{is_user_error, rank_error_code, try_in_order};
use super::node::Node;
use crate::error::ErrorInfo;
use crate::profile::{SecretText, UserCredentials};
use crate::wait::sleep;

/// Delay before the next endpoint is tried. Servers check passwords slowly on purpose, so it is longer than for other calls.
const HEDGE_DELAY: Duration = Duration::from_secs(1);
/// Retry interval while there is no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl Node {
    /// Gets a token if there is none, and returns its generation. Any endpoint can issue one, but this endpoint may accept only its own.
    pub(super) async fn ensure_token(&self, deadline: Instant) -> Result<u64, RpcError> {
        let authenticate = async {
            let Some(user) = self.token.user() else { return Ok(None) };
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
                let enough = |error: &RpcError| is_user_error(error.code());
                let failed = match try_in_order(nodes.collect::<Vec<_>>().into_iter(), HEDGE_DELAY, ask, enough).await {
                    Ok(token) => return Ok(token),
                    Err(failed) => failed,
                };
                // Authentication goes through raft, so it fails during an election. That passes.
                let has_no_leader = self.select_error(&failed).code() == "no_leader";
                if !has_no_leader || Instant::now() + RETRY_INTERVAL >= deadline {
                    return Err(failed);
                }
                sleep(RETRY_INTERVAL).await;
            }
        };
        // The future is large, and is rarely needed.
        self.token.ensure_token(Box::pin(authenticate)).await.map_err(|failed| self.select_error(&failed))
    }

    /// Selects the most specific error of an attempt. Among equally specific ones it is this endpoint's own: calls to several endpoints share
    /// the attempt, and would otherwise all report the same endpoint.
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
            Err(error) if error.code() == "unauthenticated" => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether a user was added without a password. Only the refusal of a login tells, while authentication is enabled.
    pub async fn lacks_password(&self, name: &str, deadline: Instant) -> bool {
        let user = UserCredentials { name: name.to_owned(), password: SecretText::new(String::new()) };
        self.request_token(&user, deadline).await.is_err_and(|error| error.to_string().contains("no password user"))
    }

    async fn request_token(&self, user: &UserCredentials, deadline: Instant) -> Result<Option<HeaderValue>, RpcError> {
        let bound = deadline.saturating_duration_since(Instant::now());
        let mut entry = CallLogEntry::start_entry("Authenticate", self);
        let ask = async {
            let connection = self.connect_within(deadline, bound).await?;
            let call = async {
                let mut auth = self.client.auth_client();
                auth.authenticate(user.name.clone(), user.password.expose_secret().to_owned()).await
            };
            self.call_once("Authenticate", deadline, bound, &connection, call).await
        };
        let done = ask.instrument(entry.span()).await;
        entry.set_outcome(&done);
        match done {
            Ok(answer) => {
                let token = HeaderValue::from_str(answer.token());
                let mut token = token.map_err(|_| self.invalid_response("the token is not a valid header value"))?;
                token.set_sensitive(true);
                Ok(Some(token))
            }
            // Without authentication, calls need no token.
            Err(error) if error.code() == "auth_not_enabled" => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns true if the server rejected the token, not the user.
pub(super) fn is_token_rejected(error: &RpcError) -> bool {
    match error.failure() {
        RpcFailure::ServerError { answer, .. } => answer.about_token,
        _ => false,
    }
}
