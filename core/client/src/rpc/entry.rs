//! Log entries of calls, with method, endpoint, duration and outcome. Every call has one entry, even if it is cancelled. The
//! entry of a stream is written when it ends.

use std::time::Instant;

use tracing::Span;

use super::error::RpcError;
use super::node::Node;
use crate::error::ErrorInfo;

/// Log entry of one call, written on drop.
pub(super) struct CallLogEntry {
    span: Span,
    started: Instant,
    outcome: &'static str,
}

impl CallLogEntry {
    /// Starts the entry of a call. The member is known from its last response or from the member list.
    pub(super) fn start_entry(method: &'static str, node: &Node) -> Self {
        let span = tracing::debug_span!("rpc", method, endpoint = %node.endpoint(), member = node.member_label());
        CallLogEntry { span, started: Instant::now(), outcome: "given_up" }
    }

    /// Returns the span to run the call in.
    pub(super) fn span(&self) -> Span {
        self.span.clone()
    }

    /// Records the outcome.
    pub(super) fn set_outcome<T>(&mut self, done: &Result<T, RpcError>) {
        self.outcome = done.as_ref().err().map_or("ok", ErrorInfo::code);
    }
}

impl Drop for CallLogEntry {
    fn drop(&mut self) {
        tracing::debug!(parent: &self.span, took = ?self.started.elapsed(), outcome = self.outcome, "rpc");
    }
}
