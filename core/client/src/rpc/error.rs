//! Errors of calls to etcd.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::endpoint::Endpoint;
use crate::error::{ErrorInfo, SendState};
use crate::id::ClusterId;

use super::server_errors::KnownServerError;
use super::tls::TlsRefusal;

/// Failed call, with its endpoint and whether it was sent.
#[derive(Debug, Clone, ErrorInfo)]
#[info(
    code = _0.failure.code(), endpoint = _0.endpoint.to_string(), sent = _0.sent,
    retryable = _0.failure.is_retryable()
)]
#[help(_0.failure.help())]
pub struct RpcError(Arc<RpcErrorDetails>);

#[derive(Debug)]
struct RpcErrorDetails {
    endpoint: Endpoint,
    sent: SendState,
    failure: RpcFailure,
}

/// Cause of a failed call.
#[derive(Debug, thiserror::Error, ErrorInfo)]
pub enum RpcFailure {
    #[error("cannot resolve the host name {host:?}")]
    #[info(code = "dns")]
    #[help("check the spelling, and that this machine can resolve the name")]
    Dns { host: String, source: Arc<io::Error> },
    #[error("cannot connect")]
    #[info(code = "unreachable", retryable)]
    #[help("check the address and the port, and that etcd runs there")]
    Unreachable { source: Arc<io::Error> },
    #[error("not connected within {:?}; waited for {waiting_for}", round_timeout(*bound))]
    #[info(code = "connect_timeout", retryable)]
    #[help("check that the host is up and that no firewall blocks the port")]
    ConnectTimeout { waiting_for: &'static str, bound: Duration },
    #[error("connected, but the server did not respond within {:?}; waited for {waiting_for}", round_timeout(*bound))]
    #[info(code = "handshake_timeout", retryable)]
    #[help(
        "etcd does not respond before it has reached a quorum: check that the other members run, and that each member's peer \
         certificate is valid for its own address, not for that of the machine it was copied from; see the members' logs. \
         Otherwise the process may be suspended, or not etcd"
    )]
    HandshakeTimeout { waiting_for: &'static str, bound: Duration },
    #[error("no answer within {:?}; waited for {waiting_for}", round_timeout(*bound))]
    #[info(code = "timeout", retryable)]
    #[help("`health` shows which members respond; a slow one may need a longer `--timeout`")]
    Timeout { waiting_for: String, bound: Duration },
    #[error("cannot authenticate the user: {why}")]
    #[info(code = "timeout", retryable)]
    #[help(
        "etcd needs a quorum to authenticate users: start the members that are down, for example with `systemctl start etcd` on \
         their machines, or with `sandbox restart`"
    )]
    Authentication { why: String },
    #[error("the server requires TLS, but the endpoint uses http")]
    #[info(code = "plain_to_tls_port")]
    #[help("use {}, and pass `--cacert`", endpoint.with_tls(true))]
    PlainToTlsPort { endpoint: Endpoint },
    #[error("the server does not use TLS, but the endpoint uses https")]
    #[info(code = "tls_to_plain_port")]
    #[help("use {} if the cluster has no TLS", endpoint.with_tls(false))]
    TlsToPlainPort { endpoint: Endpoint },
    /// The TLS handshake failed, for example because of a certificate.
    #[error("{0}")]
    #[info(code = _0.code())]
    #[help(_0.help())]
    Tls(TlsRefusal),
    #[error("the connection was lost {during}")]
    #[info(code = "connection_lost", retryable)]
    #[help("try again; if it happens again, see the member's log")]
    ConnectionLost { during: &'static str, source: Arc<io::Error> },
    #[error("the server is not etcd; it responded with {answered:?}")]
    #[info(code = "not_etcd")]
    #[help("pass the members' client URLs; the default client port is 2379")]
    NotEtcd { answered: String },
    #[error("this is a gRPC proxy, which does not list the members of the cluster")]
    #[info(code = "grpc_proxy")]
    #[help(
        "pass the client URLs of the members; through the proxy, only `status`, `snapshot save` and reads of keys work"
    )]
    GrpcProxy,
    /// The server returned an error.
    #[error("{message}")]
    #[info(code = answer.code, retryable = answer.retryable)]
    #[help(answer.help.map(str::to_owned))]
    ServerError { answer: &'static KnownServerError, message: String },
    #[error("invalid response from the server: {0}")]
    #[info(code = "protocol")]
    #[help("try another endpoint; this member, or a proxy in front of it, returns invalid responses")]
    InvalidResponse(String),
    #[error("cluster ID is {found}, but {known} has {expected}")]
    #[info(code = CLUSTER_MISMATCH)]
    #[help(
        if known == PROFILE_SOURCE,
        "a restored or recreated cluster has a new ID: if it is the right cluster, update cluster_id in the profile, or remove it there"
    )]
    #[help(
        "pass endpoints of one cluster only, or select one with `--cluster-id`. If a member runs as its own cluster, replace it \
         with `member replace --allow data_in_use`"
    )]
    ClusterMismatch { found: ClusterId, known: String, expected: ClusterId },
}

/// Error code for an endpoint of another cluster.
pub const CLUSTER_MISMATCH: &str = "cluster_mismatch";

/// Source of an expected cluster ID that comes from the settings.
pub(super) const PROFILE_SOURCE: &str = "the profile";

/// Rounds a timeout up to 10 ms. It is the remaining time of a call, so further digits have no meaning.
fn round_timeout(bound: Duration) -> Duration {
    let step = Duration::from_millis(10);
    let steps = bound.as_nanos().div_ceil(step.as_nanos());
    step.saturating_mul(u32::try_from(steps).unwrap_or(u32::MAX))
}

impl RpcError {
    pub(super) fn new(endpoint: &Endpoint, sent: SendState, failure: RpcFailure) -> Self {
        RpcError(Arc::new(RpcErrorDetails { endpoint: endpoint.clone(), sent, failure }))
    }

    pub(super) fn never_sent(endpoint: &Endpoint, failure: RpcFailure) -> Self {
        RpcError::new(endpoint, SendState::Never, failure)
    }

    /// Creates an error for an invalid response, which does not show whether the call was applied.
    pub(super) fn invalid_response(endpoint: &Endpoint, problem: impl Into<String>) -> Self {
        RpcError::new(endpoint, SendState::Maybe, RpcFailure::InvalidResponse(problem.into()))
    }

    /// Marks a failure in a step before the call: the call itself was never sent.
    pub(super) fn before_sending(self) -> Self {
        if self.0.sent != SendState::Maybe {
            return self;
        }
        let RpcErrorDetails { endpoint, failure, .. } = &*self.0;
        match failure {
            RpcFailure::Timeout { waiting_for, bound } => {
                let failure = RpcFailure::Timeout { waiting_for: waiting_for.clone(), bound: *bound };
                RpcError::never_sent(endpoint, failure)
            }
            RpcFailure::ConnectionLost { during, source } => {
                RpcError::never_sent(endpoint, RpcFailure::ConnectionLost { during, source: Arc::clone(source) })
            }
            _ => self,
        }
    }

    /// Converts a timeout or a missing leader into an authentication failure of the endpoint that needed the token. Another one may have
    /// been asked for it.
    pub(super) fn into_authentication_failure(self, endpoint: &Endpoint) -> Self {
        let waited = matches!(self.failure(), RpcFailure::Timeout { .. } | RpcFailure::ServerError { .. })
            && ["timeout", "no_leader"].contains(&self.code());
        let failure = || RpcFailure::Authentication { why: self.failure().to_string() };
        if waited { RpcError::never_sent(endpoint, failure()) } else { self }
    }

    /// Returns the cause.
    pub fn failure(&self) -> &RpcFailure {
        &self.0.failure
    }
}

impl fmt::Display for RpcError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.0.endpoint, self.0.failure)
    }
}

impl std::error::Error for RpcError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        // `Display` includes the failure, so the chain continues with its source.
        self.0.failure.source()
    }
}
