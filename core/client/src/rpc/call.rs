//! The one way to send a request: authenticate, connect, send and wait, all within one deadline, with one entry in the
//! log.

use std::any::Any;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::Error as EtcdError;
use etcd_client::proto::{PbRangeResponse, PbResponseHeader};
use futures_util::future::{BoxFuture, Either, pending, select};
use futures_util::{FutureExt, TryFutureExt};
use http::uri::PathAndQuery;
use tokio::time::timeout_at;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;
use tracing::{Instrument, Span};

use super::auth::is_token_rejected;
use super::connection::Http2Connection;
use super::error::classify_error;
use super::error::{RpcError, RpcFailure};
use super::message_splitter::{SplitLevel, SplittingService};
use super::node::Node;
use crate::concurrent::BoxedOutput;
use crate::error::ErrorInfo;

/// Decides whether a call may be sent twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CallKind {
    /// Reads only. It is sent once more if the connection is lost.
    Read,
    /// Changes the cluster. It is sent again only if the server reports that it was not applied.
    Change,
}

/// One attempt of a call. Its response has no type, so that all calls share the machine code of retries, tokens and connections.
type SendOnce<'a> = dyn Fn() -> BoxFuture<'a, Result<BoxedOutput, EtcdError>> + Sync + 'a;

/// The response to one attempt of a call.
pub(super) trait Attempt<T>: Future<Output = Result<T, EtcdError>> + Send {}

impl<T, F: Future<Output = Result<T, EtcdError>> + Send> Attempt<T> for F {}

impl Node {
    /// Makes a call that only reads. `send` makes one attempt: `|| async { client.kv_client().get(key, None).await }`.
    pub(super) async fn send_read<T: Any + Send, F: Attempt<T>>(
        &self,
        method: &'static str,
        deadline: Instant,
        send: impl Fn() -> F + Sync,
    ) -> Result<T, RpcError> {
        Ok(self.open_call(method, CallKind::Read, deadline, send).await?.0)
    }

    /// Makes a call that changes the cluster.
    pub(super) async fn send_change<T: Any + Send, F: Attempt<T>>(
        &self,
        method: &'static str,
        deadline: Instant,
        send: impl Fn() -> F + Sync,
    ) -> Result<T, RpcError> {
        Ok(self.open_call(method, CallKind::Change, deadline, send).await?.0)
    }

    /// Runs a call until its first response or its deadline.
    pub(super) async fn open_call<T: Any + Send, F: Attempt<T>>(
        &self,
        method: &'static str,
        kind: CallKind,
        deadline: Instant,
        send: impl Fn() -> F + Sync,
    ) -> Result<(T, OpenStream), RpcError> {
        let send = || send().map_ok(|answer| Box::new(answer) as BoxedOutput).boxed();
        let (answer, opened) = self.run_call(method, kind, deadline, &send).await?;
        let answer =
            answer.downcast().map_err(|_| self.invalid_response("the response type does not match the request"))?;
        Ok((*answer, opened))
    }

    /// Connecting and authenticating make this future large, so it is boxed instead of becoming part of every caller's
    /// future.
    fn run_call<'a, 'r: 'a>(
        &'a self,
        method: &'static str,
        kind: CallKind,
        deadline: Instant,
        send: &'a SendOnce<'r>,
    ) -> BoxFuture<'a, Result<(BoxedOutput, OpenStream), RpcError>> {
        Box::pin(async move {
            let timeout = deadline.saturating_duration_since(Instant::now());
            let mut entry = CallLogEntry::start_entry(method, self);
            let _open = self.track_open_call();
            let done =
                self.call_with_retries(method, kind, deadline, timeout, send).instrument(entry.span.clone()).await;
            entry.set_outcome(&done);
            if let Err(error) = &done {
                self.note_rejection(error);
            }
            done.map(|(answer, connection)| (answer, OpenStream { connection, entry }))
        })
    }

    async fn call_with_retries(
        &self,
        method: &'static str,
        kind: CallKind,
        deadline: Instant,
        timeout: Duration,
        send: &SendOnce<'_>,
    ) -> Result<(BoxedOutput, Http2Connection), RpcError> {
        if timeout.is_zero() {
            return Err(RpcError::never_sent(self.endpoint(), RpcFailure::NoTimeLeft));
        }

        let mut repeated = false;
        let mut renewed = 0;
        loop {
            let token = self.prepare_within(deadline, timeout, "a token", self.ensure_token(deadline)).await;
            let generation = token.map_err(|error| error.into_authentication_failure(self.endpoint()))?;
            let connection = self.connect_within(deadline, timeout).await?;

            let done = {
                let call = pin!(self.call_once(method, deadline, timeout, &connection, send()));
                // A change that is only slow must not be sent twice.
                let replaced = match kind {
                    CallKind::Read if self.token.user().is_some() => {
                        self.replace_foreign_token(generation, deadline).boxed().left_future()
                    }
                    _ => pending().right_future(),
                };
                match select(call, replaced).await {
                    Either::Left((done, _)) => done,
                    Either::Right((Ok(()), _)) => continue,
                    Either::Right((Err(error), _)) => return Err(error.into_authentication_failure(self.endpoint())),
                }
            };
            let error = match done {
                Ok(answer) => return Ok((answer, connection)),
                Err(error) => error,
            };

            // Servers drop tokens when they restart or when users change. A call with a rejected token was not applied,
            // so even a change may be sent again: first with a token from another endpoint, then with one from this
            // endpoint.
            if renewed < 2 && is_token_rejected(&error) && self.token.mark_rejected(generation) {
                renewed += 1;
                if renewed == 2 {
                    self.request_own_token(generation, deadline).await;
                }
                continue;
            }

            let lost = matches!(error.failure(), RpcFailure::ConnectionLost { .. });
            if lost {
                // hyper may notice the closed connection only later.
                self.link.drop_connection(&connection);
            }
            if repeated || !lost || kind == CallKind::Change {
                return Err(error);
            }
            repeated = true;
        }
    }

    pub(super) async fn connect_within(
        &self,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<Http2Connection, RpcError> {
        self.prepare_within(deadline, timeout, "the connection", self.link.connect()).await
    }

    /// Runs a step that precedes the call, within its deadline.
    async fn prepare_within<T>(
        &self,
        deadline: Instant,
        timeout: Duration,
        waiting_for: &str,
        work: impl Future<Output = Result<T, RpcError>>,
    ) -> Result<T, RpcError> {
        let done = timeout_at(deadline.into(), work).await.unwrap_or_else(|_| {
            let failure = RpcFailure::Timeout { waiting_for: waiting_for.to_owned(), timeout };
            Err(RpcError::never_sent(self.endpoint(), failure))
        });
        done.map_err(RpcError::before_sending)
    }

    pub(super) async fn call_once<T>(
        &self,
        method: &'static str,
        deadline: Instant,
        timeout: Duration,
        connection: &Http2Connection,
        call: impl Future<Output = Result<T, EtcdError>>,
    ) -> Result<T, RpcError> {
        let before = connection.monitor.received_bytes();
        match timeout_at(deadline.into(), call).await {
            Ok(done) => done.map_err(|error| classify_error(self.endpoint(), error, &connection.monitor)),
            Err(_) => {
                if connection.monitor.received_bytes() == before {
                    self.link.drop_connection(connection);
                }
                Err(RpcError::unanswered(self.endpoint(), format!("the response to {method}"), timeout))
            }
        }
    }
}

/// Streaming call after its first response. The log entry is written when it ends.
pub(super) struct OpenStream {
    pub(super) connection: Http2Connection,
    entry: CallLogEntry,
}

/// Response stream with a timeout for each message.
pub(super) struct ResponseStream {
    pub(super) node: Arc<Node>,
    opened: OpenStream,
    waiting_for: &'static str,
    idle: Duration,
}

impl ResponseStream {
    pub(super) fn new(node: &Arc<Node>, opened: OpenStream, waiting_for: &'static str, idle: Duration) -> Self {
        ResponseStream { node: Arc::clone(node), opened, waiting_for, idle }
    }

    /// Waits for the next message of the stream.
    pub(super) async fn next_message<T>(
        &mut self,
        next: impl Future<Output = Result<Option<T>, EtcdError>>,
    ) -> Result<Option<T>, RpcError> {
        let OpenStream { connection, entry } = &mut self.opened;
        let done = match tokio::time::timeout(self.idle, next).instrument(entry.span.clone()).await {
            Ok(done) => done.map_err(|error| classify_error(self.node.endpoint(), error, &connection.monitor)),
            Err(_) => {
                self.node.link.drop_connection(connection);
                Err(RpcError::unanswered(self.node.endpoint(), self.waiting_for, self.idle))
            }
        };
        entry.set_outcome(&done);
        done
    }
}

// Log entries of calls, with method, endpoint, duration and outcome. Every call has one entry, even if it is cancelled.
// The entry of a stream is written when it ends.

/// Log entry of one call, written on drop.
pub(super) struct CallLogEntry {
    pub(super) span: Span,
    started: Instant,
    outcome: &'static str,
}

impl CallLogEntry {
    /// Starts the entry of a call. The member is known from its last response or from the member list.
    pub(super) fn start_entry(method: &'static str, node: &Node) -> Self {
        let span = tracing::debug_span!("rpc", method, endpoint = %node.endpoint(), member = node.member_label());
        CallLogEntry { span, started: Instant::now(), outcome: "given_up" }
    }

    /// Records the outcome.
    pub(super) fn set_outcome<T>(&mut self, done: &Result<T, RpcError>) {
        self.outcome = match done {
            Ok(_) => "ok",
            Err(error) => error.code(),
        };
    }
}

impl Drop for CallLogEntry {
    fn drop(&mut self) {
        tracing::debug!(parent: &self.span, took = ?self.started.elapsed(), outcome = self.outcome, "rpc");
    }
}

/// Maximum response size for lists of members or roles.
pub(super) const MAX_SMALL_RESPONSE: usize = 4 << 20;
/// Maximum response size, as in etcdctl. tonic's default of 4 MiB is less than one page.
pub(super) const MAX_RESPONSE: usize = 2 << 30;

/// `MemberListRequest`; etcd-client's always leaves `linearizable` unset.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MemberListRequest {
    #[prost(bool, tag = "1")]
    pub(super) linearizable: bool,
}

/// `AuthStatusResponse`, which etcd-client does not export.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct AuthStatusResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<PbResponseHeader>,
    #[prost(bool, tag = "2")]
    pub(super) enabled: bool,
    #[prost(uint64, tag = "3")]
    pub(super) auth_revision: u64,
}

/// `AuthRoleGetRequest`, which etcd-client does not export.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RoleGetRequest {
    #[prost(string, tag = "1")]
    pub(super) role: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct LeaseTimeToLiveRequest {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(bool, tag = "2")]
    pub(super) keys: bool,
}

/// `RangeRequest` with the fields in use. etcd-client does not export its own.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub(super) limit: i64,
    #[prost(int64, tag = "4")]
    pub(super) revision: i64,
    #[prost(bool, tag = "7")]
    pub(super) serializable: bool,
    #[prost(bool, tag = "8")]
    pub(super) keys_only: bool,
    #[prost(bool, tag = "9")]
    pub(super) count_only: bool,
}

/// `RangeStreamResponse`, which etcd-client does not export.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RangeStreamResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) range_response: Option<PbRangeResponse>,
}

impl Node {
    /// Sends a read without etcd-client, which limits responses to 4 MiB and omits some fields. `path` ends with the
    /// method.
    pub(super) async fn send_raw_read<Q, R>(
        &self,
        path: &'static str,
        request: Q,
        limit: usize,
        deadline: Instant,
    ) -> Result<R, RpcError>
    where
        Q: prost::Message + Clone + 'static,
        R: prost::Message + Default + 'static,
    {
        let send = || async {
            let mut grpc = Grpc::new(self.channel_service()).max_decoding_message_size(limit);
            let request = tonic::Request::new(request.clone());
            let path = PathAndQuery::from_static(path);
            Ok(grpc.unary(request, path, ProstCodec::<Q, R>::default()).await?.into_inner())
        };
        self.send_read(path.rsplit('/').next().unwrap_or(path), deadline, send).await
    }

    /// Starts a read with large responses, and returns them in parts as they arrive.
    pub(super) async fn stream_in_parts<R>(
        &self,
        path: &'static str,
        request: RangeRequest,
        level: SplitLevel,
    ) -> Result<tonic::Streaming<R>, tonic::Status>
    where
        R: prost::Message + Default + 'static,
    {
        let mut grpc =
            Grpc::new(SplittingService(self.channel_service(), level)).max_decoding_message_size(MAX_RESPONSE);
        let request = tonic::Request::new(request);
        let path = PathAndQuery::from_static(path);
        Ok(grpc.server_streaming(request, path, ProstCodec::default()).await?.into_inner())
    }
}
