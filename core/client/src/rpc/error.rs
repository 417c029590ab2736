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
#[derive(Debug, Clone)]
pub struct RpcError(Arc<RpcErrorDetails>);

#[derive(Debug)]
struct RpcErrorDetails {
    endpoint: Endpoint,
    sent: SendState,
    failure: RpcFailure,
}

/// Cause of a failed call.
#[derive(Debug, thiserror::Error)]
pub enum RpcFailure {
    /// The host name cannot be resolved.
    #[error("cannot resolve the host name {host:?}")]
    Dns {
        /// Host name.
        host: String,
        /// Error of the resolver.
        source: Arc<io::Error>,
    },
    /// The connection was refused or the network is unreachable.
    #[error("cannot connect")]
    Unreachable {
        /// Error of the operating system.
        source: Arc<io::Error>,
    },
    /// Connecting timed out.
    #[error("not connected within {:?}; waited for {waiting_for}", round_timeout(*bound))]
    ConnectTimeout {
        /// Pending step.
        waiting_for: &'static str,
        /// Timeout.
        bound: Duration,
    },
    /// The server accepted the connection but did not respond.
    #[error("connected, but the server did not respond within {:?}; waited for {waiting_for}", round_timeout(*bound))]
    HandshakeTimeout {
        /// Pending step.
        waiting_for: &'static str,
        /// Timeout.
        bound: Duration,
    },
    /// The response timed out.
    #[error("no answer within {:?}; waited for {waiting_for}", round_timeout(*bound))]
    Timeout {
        /// Pending step.
        waiting_for: String,
        /// Timeout.
        bound: Duration,
    },
    /// Authentication timed out or found no leader.
    #[error("cannot authenticate the user: {why}")]
    Authentication {
        /// Failure of the authentication call.
        why: String,
    },
    /// The server requires TLS.
    #[error("the server requires TLS, but the endpoint uses http")]
    PlainToTlsPort,
    /// The server does not use TLS.
    #[error("the server does not use TLS, but the endpoint uses https")]
    TlsToPlainPort,
    /// The TLS handshake failed, for example because of a certificate.
    #[error("{0}")]
    Tls(TlsRefusal),
    /// The connection was lost.
    #[error("the connection was lost {during}")]
    ConnectionLost {
        /// Phase of the call.
        during: &'static str,
        /// Error that ended the connection.
        source: Arc<io::Error>,
    },
    /// The server is not etcd.
    #[error("the server is not etcd; it responded with {answered:?}")]
    NotEtcd {
        /// First line of its response.
        answered: String,
    },
    /// The endpoint is etcd's gRPC proxy, which does not list the members.
    #[error("this is a gRPC proxy, which does not list the members of the cluster")]
    GrpcProxy,
    /// The server returned an error.
    #[error("{message}")]
    ServerError {
        /// Matching entry in the table of server errors.
        answer: &'static KnownServerError,
        /// Message of the server.
        message: String,
    },
    /// The server's response is invalid.
    #[error("invalid response from the server: {0}")]
    InvalidResponse(String),
    /// The endpoint belongs to another cluster than expected.
    #[error("cluster ID is {found}, but {known} has {expected}")]
    ClusterMismatch {
        /// Cluster ID of this endpoint.
        found: ClusterId,
        /// Source of the expected ID: an endpoint or the profile.
        known: String,
        /// Expected cluster ID.
        expected: ClusterId,
    },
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

impl ErrorInfo for RpcError {
    fn code(&self) -> &'static str {
        match self.failure() {
            RpcFailure::Dns { .. } => "dns",
            RpcFailure::Unreachable { .. } => "unreachable",
            RpcFailure::ConnectTimeout { .. } => "connect_timeout",
            RpcFailure::HandshakeTimeout { .. } => "handshake_timeout",
            RpcFailure::Timeout { .. } | RpcFailure::Authentication { .. } => "timeout",
            RpcFailure::PlainToTlsPort => "plain_to_tls_port",
            RpcFailure::TlsToPlainPort => "tls_to_plain_port",
            RpcFailure::Tls(refusal) => refusal.code(),
            RpcFailure::ConnectionLost { .. } => "connection_lost",
            RpcFailure::NotEtcd { .. } => "not_etcd",
            RpcFailure::GrpcProxy => "grpc_proxy",
            RpcFailure::ServerError { answer, .. } => answer.code,
            RpcFailure::InvalidResponse(_) => "protocol",
            RpcFailure::ClusterMismatch { .. } => CLUSTER_MISMATCH,
        }
    }

    fn help(&self) -> Option<String> {
        let with_tls = |tls| self.0.endpoint.with_tls(tls);
        let help = match self.failure() {
            RpcFailure::ServerError { answer, .. } => return answer.help.map(str::to_owned),
            RpcFailure::Tls(refusal) => return refusal.help(),
            RpcFailure::PlainToTlsPort => return Some(format!("use {}, and pass `--cacert`", with_tls(true))),
            RpcFailure::TlsToPlainPort => return Some(format!("use {} if the cluster has no TLS", with_tls(false))),
            RpcFailure::Dns { .. } => "check the spelling, and that this machine can resolve the name",
            RpcFailure::Unreachable { .. } => "check the address and the port, and that etcd runs there",
            RpcFailure::ConnectTimeout { .. } => "check that the host is up and that no firewall blocks the port",
            RpcFailure::HandshakeTimeout { .. } => {
                "etcd does not respond before it has reached a quorum: check that the other members run, and that each member's \
                 peer certificate is valid for its own address, not for that of the machine it was copied from; see the members' logs. \
                 Otherwise the process may be suspended, or not etcd"
            }
            RpcFailure::Timeout { .. } => {
                "`health` shows which members respond; a slow one may need a longer `--timeout`"
            }
            RpcFailure::Authentication { .. } => {
                "etcd needs a quorum to authenticate users: start the members that are down, for example with \
                 `systemctl start etcd` on their machines, or with `sandbox restart`"
            }
            RpcFailure::ConnectionLost { .. } => "try again; if it happens again, see the member's log",
            RpcFailure::InvalidResponse(_) => {
                "try another endpoint; this member, or a proxy in front of it, returns invalid responses"
            }
            RpcFailure::NotEtcd { .. } => "pass the members' client URLs; the default client port is 2379",
            RpcFailure::GrpcProxy => {
                "pass the client URLs of the members; through the proxy, only `status`, `snapshot save` and reads of keys work"
            }
            RpcFailure::ClusterMismatch { known, .. } if known == PROFILE_SOURCE => {
                "a restored or recreated cluster has a new ID: if it is the right cluster, update cluster_id in the profile, \
                 or remove it there"
            }
            RpcFailure::ClusterMismatch { .. } => {
                "pass endpoints of one cluster only, or select one with `--cluster-id`. If a member runs as its own cluster, \
                 replace it with `member replace --allow data_in_use`"
            }
        };
        Some(help.to_owned())
    }

    fn send_state(&self) -> Option<SendState> {
        Some(self.0.sent)
    }

    fn is_retryable(&self) -> bool {
        match self.failure() {
            RpcFailure::ServerError { answer, .. } => answer.retryable,
            RpcFailure::Unreachable { .. }
            | RpcFailure::ConnectTimeout { .. }
            | RpcFailure::HandshakeTimeout { .. }
            | RpcFailure::Timeout { .. }
            | RpcFailure::Authentication { .. }
            | RpcFailure::ConnectionLost { .. } => true,
            _ => false,
        }
    }

    fn endpoint(&self) -> Option<String> {
        Some(self.0.endpoint.to_string())
    }
}
