//! Execution of calls: authenticate, connect, send and wait, all within one deadline.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::Error as EtcdError;
use tokio::time::timeout_at;
use tracing::Instrument;

use super::auth::is_token_rejected;
use super::classify::classify_error;
use super::entry::CallLogEntry;
use super::error::{RpcError, RpcFailure};
use super::link::Http2Connection;
use super::node::Node;
use crate::error::SendState;

/// Decides whether a call may be sent twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CallKind {
    /// Reads only. It is sent once more if the connection is lost.
    Read,
    /// Changes the cluster. It is sent again only if the server reports that it was not applied.
    Change,
}

impl Node {
    /// Runs a call until its response or its deadline.
    pub(super) async fn call<T, F>(
        &self,
        method: &'static str,
        kind: CallKind,
        deadline: Instant,
        once: impl Fn() -> F,
    ) -> Result<T, RpcError>
    where
        F: Future<Output = Result<T, EtcdError>>,
    {
        Ok(self.open_stream(method, kind, deadline, once).await?.0)
    }

    /// Runs a streaming call until its first response.
    pub(super) async fn open_stream<T, F>(
        &self,
        method: &'static str,
        kind: CallKind,
        deadline: Instant,
        once: impl Fn() -> F,
    ) -> Result<(T, OpenStream), RpcError>
    where
        F: Future<Output = Result<T, EtcdError>>,
    {
        let bound = deadline.saturating_duration_since(Instant::now());
        let mut entry = CallLogEntry::start_entry(method, self);
        let _open = self.note_open_call();
        // Connecting and authenticating make this future large, so it is boxed instead of becoming part of every caller's future.
        let done = Box::pin(self.call_with_retries(method, kind, deadline, bound, once)).instrument(entry.span()).await;
        entry.set_outcome(&done);
        done.map(|(answer, connection)| (answer, OpenStream { connection, entry }))
    }

    async fn call_with_retries<T, F>(
        &self,
        method: &'static str,
        kind: CallKind,
        deadline: Instant,
        bound: Duration,
        once: impl Fn() -> F,
    ) -> Result<(T, Http2Connection), RpcError>
    where
        F: Future<Output = Result<T, EtcdError>>,
    {
        let (mut repeated, mut renewed) = (false, 0);
        loop {
            let token = self.prepare_within(deadline, bound, "a token", self.ensure_token(deadline)).await;
            let generation = token.map_err(|error| error.into_authentication_failure(self.endpoint()))?;
            let connection = self.connect_within(deadline, bound).await?;
            let error = match self.call_once(method, deadline, bound, &connection, once()).await {
                Ok(answer) => return Ok((answer, connection)),
                Err(error) => error,
            };
            // Servers drop tokens when they restart or when users change. A call with a rejected token was not applied, so even
            // a change may be sent again: first with a token from another endpoint, then with one from this endpoint.
            if renewed < 2 && is_token_rejected(&error) && self.token.mark_rejected(generation) {
                renewed += 1;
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

    pub(super) async fn connect_within(&self, deadline: Instant, bound: Duration) -> Result<Http2Connection, RpcError> {
        self.prepare_within(deadline, bound, "the connection", self.link.connect()).await
    }

    /// Runs a step that precedes the call, within its deadline.
    async fn prepare_within<T>(
        &self,
        deadline: Instant,
        bound: Duration,
        waiting_for: &str,
        work: impl Future<Output = Result<T, RpcError>>,
    ) -> Result<T, RpcError> {
        let done = timeout_at(deadline.into(), work).await.unwrap_or_else(|_| {
            let failure = RpcFailure::Timeout { waiting_for: waiting_for.to_owned(), bound };
            Err(RpcError::never_sent(self.endpoint(), failure))
        });
        done.map_err(RpcError::before_sending)
    }

    pub(super) async fn call_once<T>(
        &self,
        method: &'static str,
        deadline: Instant,
        bound: Duration,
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
                let failure = RpcFailure::Timeout { waiting_for: format!("the answer to {method}"), bound };
                Err(RpcError::new(self.endpoint(), SendState::Maybe, failure))
            }
        }
    }
}

/// Streaming call after its first response. The log entry is written when it ends.
pub(super) struct OpenStream {
    connection: Http2Connection,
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
        let done = match tokio::time::timeout(self.idle, next).instrument(entry.span()).await {
            Ok(done) => done.map_err(|error| classify_error(self.node.endpoint(), error, &connection.monitor)),
            Err(_) => {
                self.node.link.drop_connection(connection);
                let failure = RpcFailure::Timeout { waiting_for: self.waiting_for.to_owned(), bound: self.idle };
                Err(RpcError::new(self.node.endpoint(), SendState::Maybe, failure))
            }
        };
        entry.set_outcome(&done);
        done
    }
}
