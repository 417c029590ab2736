//! Classification of failed calls. The gRPC code is considered last, because servers use it inconsistently.

use std::error::Error as StdError;
use std::io;
use std::sync::Arc;

use etcd_client::Error as EtcdError;
use tonic::Status;

use super::connection_monitor::ConnectionMonitor;
use super::error::{RpcError, RpcFailure};
use super::server_errors;
use crate::endpoint::Endpoint;
use crate::error::SendState;
use crate::units::escape_word;

/// Converts an error of etcd-client into an [`RpcError`].
pub(super) fn classify_error(endpoint: &Endpoint, error: EtcdError, monitor: &ConnectionMonitor) -> RpcError {
    match error {
        EtcdError::GRpcStatus(status) => classify_status(endpoint, &status, monitor),
        other => RpcError::invalid_response(endpoint, other.to_string()),
    }
}

fn classify_status(endpoint: &Endpoint, status: &Status, monitor: &ConnectionMonitor) -> RpcError {
    if let Some(own) = find_source::<RpcError>(status) {
        return own.clone();
    }
    // A status from the server has no source; one created by the client has.
    if let Some(source) = status.source() {
        let source = monitor.end_error().unwrap_or_else(|| Arc::new(io::Error::other(innermost_message(source))));
        return RpcError::new(
            endpoint,
            SendState::Maybe,
            RpcFailure::ConnectionLost { during: "before the answer", source },
        );
    }
    let answer = server_errors::find_server_error(status);
    // The message is untrusted, so it must not imitate other output lines.
    let message = escape_word(status.message());
    match answer.code {
        "not_etcd" => return RpcError::new(endpoint, SendState::Answered, RpcFailure::NotEtcd { answered: message }),
        "protocol" => return RpcError::invalid_response(endpoint, message),
        _ => {}
    }
    let sent = if answer.maybe_done { SendState::Maybe } else { SendState::Answered };
    RpcError::new(endpoint, sent, RpcFailure::ServerError { answer, message })
}

fn find_source<T: StdError + 'static>(status: &Status) -> Option<&T> {
    let mut next = status.source();
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref::<T>() {
            return Some(found);
        }
        next = error.source();
    }
    None
}

fn innermost_message(error: &(dyn StdError + 'static)) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorInfo;
    use rstest::rstest;
    use tonic::Code;

    fn classified(status: Status) -> RpcError {
        let endpoint = Endpoint::parse("10.0.0.1:2379", false).unwrap();
        classify_error(&endpoint, status.into(), &ConnectionMonitor::default())
    }

    /// Exact messages of servers from 3.4 to 3.7.
    #[rstest]
    #[case(Code::InvalidArgument, "etcdserver: user name is empty", "unauthenticated", "answered", false)]
    #[case(Code::Unknown, "auth: user name is empty", "unauthenticated", "answered", false)]
    #[case(Code::Unauthenticated, "etcdserver: invalid auth token", "unauthenticated", "answered", false)]
    #[case(Code::InvalidArgument, "etcdserver: revision of auth store is old", "unauthenticated", "answered", false)]
    #[case(
        Code::InvalidArgument,
        "etcdserver: authentication failed, invalid user ID or password",
        "unauthenticated",
        "answered",
        false
    )]
    #[case(Code::PermissionDenied, "etcdserver: permission denied", "permission_denied", "answered", false)]
    #[case(Code::Unknown, "auth: user not found", "unauthenticated", "answered", false)]
    #[case(Code::Unknown, "auth: permission denied", "permission_denied", "answered", false)]
    #[case(
        Code::FailedPrecondition,
        "etcdserver: authentication is not enabled",
        "auth_not_enabled",
        "answered",
        false
    )]
    #[case(Code::Unavailable, "etcdserver: no leader", "no_leader", "maybe", true)]
    #[case(Code::Unavailable, "etcdserver: leader changed", "no_leader", "maybe", true)]
    #[case(Code::Unknown, "raft proposal dropped", "no_leader", "answered", true)]
    #[case(Code::FailedPrecondition, "etcdserver: not leader", "not_leader", "answered", false)]
    #[case(Code::Unavailable, "etcdserver: request timed out", "timeout", "maybe", true)]
    #[case(
        Code::Unavailable,
        "etcdserver: request timed out, possibly due to previous leader failure",
        "timeout",
        "maybe",
        true
    )]
    #[case(Code::Unavailable, "etcdserver: server stopped", "server_stopped", "maybe", true)]
    #[case(Code::Unavailable, "etcdserver: unhealthy cluster", "unhealthy_cluster", "answered", true)]
    #[case(Code::NotFound, "etcdserver: member not found", "member_not_found", "answered", false)]
    #[case(Code::FailedPrecondition, "etcdserver: Peer URLs already exists", "peer_url_exists", "answered", false)]
    #[case(
        Code::FailedPrecondition,
        "etcdserver: re-configuration failed due to not enough started members",
        "not_enough_started_members",
        "answered",
        true
    )]
    #[case(
        Code::FailedPrecondition,
        "etcdserver: can only promote a learner member which is in sync with leader",
        "learner_not_ready",
        "answered",
        true
    )]
    #[case(
        Code::FailedPrecondition,
        "etcdserver: can only promote a learner member",
        "not_a_learner",
        "answered",
        false
    )]
    #[case(
        Code::FailedPrecondition,
        "etcdserver: too many learner members in cluster",
        "too_many_learners",
        "answered",
        false
    )]
    #[case(Code::FailedPrecondition, "etcdserver: bad leader transferee", "bad_leader_transferee", "answered", false)]
    #[case(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded", "nospace", "answered", false)]
    #[case(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted", "compacted", "answered", false)]
    #[case(
        Code::OutOfRange,
        "etcdserver: mvcc: required revision is a future revision",
        "future_revision",
        "answered",
        false
    )]
    #[case(
        Code::Unimplemented,
        "unknown method RangeStream for service etcdserverpb.KV",
        "unsupported",
        "answered",
        false
    )]
    #[case(Code::Unimplemented, "unknown service etcdserverpb.KV", "not_etcd", "answered", false)]
    #[case(
        Code::Unavailable,
        "grpc-status header missing, mapped from HTTP status code 502",
        "not_etcd",
        "answered",
        false
    )]
    #[case(
        Code::OutOfRange,
        "Error, decoded message length too large: found 5 bytes, the limit is: 4 bytes",
        "too_large",
        "maybe",
        false
    )]
    #[case(Code::Internal, "failed to decode Protobuf message: invalid tag", "protocol", "maybe", false)]
    #[case(Code::Unavailable, "something new", "server", "maybe", true)]
    #[case(Code::Internal, "something new", "server", "answered", false)]
    fn server_messages_have_codes(
        #[case] code: Code,
        #[case] message: &str,
        #[case] expected: &str,
        #[case] sent: &str,
        #[case] retryable: bool,
    ) {
        let error = classified(Status::new(code, message));
        assert_eq!((error.code(), error.is_retryable()), (expected, retryable));
        assert_eq!(error.send_state().map(SendState::as_str), Some(sent));
        let text = error.to_string();
        assert!(text.starts_with("http://10.0.0.1:2379: ") && text.contains(message), "{text}");
    }

    #[test]
    fn wrapped_rpc_error_is_preserved() {
        let endpoint = Endpoint::parse("10.0.0.1:2379", false).unwrap();
        let own = RpcError::never_sent(&endpoint, RpcFailure::PlainToTlsPort { endpoint: endpoint.clone() });
        let error = classified(Status::from_error(Box::new(own)));
        assert_eq!((error.code(), error.send_state()), ("plain_to_tls_port", Some(SendState::Never)));
    }

    #[test]
    fn transport_failure_is_connection_lost() {
        let reset = io::Error::new(io::ErrorKind::ConnectionReset, "reset");
        let error = classified(Status::from_error(Box::new(reset)));
        assert_eq!((error.code(), error.send_state()), ("connection_lost", Some(SendState::Maybe)));
        assert!(crate::Error::from(error).to_single_line().ends_with(": reset"));
    }
}
