//! A watch of all keys that returns each event as the server encoded it, for backups.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::Error as EtcdError;
use etcd_client::proto::PbResponseHeader;
use futures_util::{StreamExt, stream};
use http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic_prost::ProstCodec;

use super::call::{CallKind, MAX_RESPONSE, ResponseStream};
use super::error::{RpcError, RpcFailure};
use super::message_splitter::{SplitLevel, SplittingService};
use super::node::Node;
use crate::error::{Result, SendState};
use crate::id::{ClusterId, Revision};

/// `WatchRequest` with the fields in use.
#[derive(Clone, PartialEq, prost::Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create_request: Option<WatchCreateRequest>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WatchCreateRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    start_revision: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct EncodedWatchResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<PbResponseHeader>,
    #[prost(bool, tag = "4")]
    canceled: bool,
    #[prost(int64, tag = "5")]
    compact_revision: i64,
    #[prost(string, tag = "6")]
    cancel_reason: String,
    #[prost(bool, tag = "7")]
    fragment: bool,
    #[prost(message, repeated, tag = "11")]
    events: Vec<EncodedEvent>,
}

/// An event whose key and value are not decoded.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EncodedEvent {
    /// 0 for a put, 1 for a deletion.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(bytes = "vec", tag = "2")]
    pub kv: Vec<u8>,
}

pub enum EventBatch {
    /// Events in order. `whole` says that the last revision is complete.
    Events { events: Vec<EncodedEvent>, whole: bool },
    /// The store was compacted to this revision. The watch has ended.
    Compacted(Revision),
}

pub struct EventStream {
    incoming: ResponseStream,
    stream: tonic::Streaming<EncodedWatchResponse>,
    first: Option<EncodedWatchResponse>,
    cluster_id: ClusterId,
}

impl Node {
    /// Watches all keys from a revision on. The watch fails if the member loses its leader.
    ///
    /// It does not ask the server for fragments, because the server splits in quadratic time. Large responses are split
    /// here instead, while they arrive.
    ///
    /// # Errors
    /// The server did not confirm the watch in time, or refused it.
    pub async fn watch_events(self: &Arc<Self>, from: Revision, deadline: Instant) -> Result<EventStream> {
        let create = WatchCreateRequest { key: vec![0], range_end: vec![0], start_revision: from.0.max(1) };
        let ask = || async {
            let service = SplittingService(self.channel_service(), SplitLevel::Changes);
            let mut grpc = Grpc::new(service).max_decoding_message_size(MAX_RESPONSE);
            let requests = stream::iter([WatchRequest { create_request: Some(create.clone()) }]);
            let mut request = tonic::Request::new(requests.chain(stream::pending()));
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));

            let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
            let mut stream = grpc.streaming(request, path, ProstCodec::default()).await?.into_inner();
            let first = read_response(&mut stream).await?;
            let first = first.ok_or_else(|| EtcdError::WatchError("the watch ended without a response".to_owned()))?;
            Ok((stream, first))
        };

        let ((stream, first), opened) = self.open_call("Watch", CallKind::Read, deadline, ask).await?;
        let cluster_id = ClusterId(self.check_header(first.header)?.cluster_id);
        let incoming = ResponseStream::new(self, opened, "the next watch events", Duration::from_secs(u32::MAX.into()));
        Ok(EventStream { incoming, stream, first: Some(first), cluster_id })
    }
}

async fn read_response(
    stream: &mut tonic::Streaming<EncodedWatchResponse>,
) -> Result<Option<EncodedWatchResponse>, EtcdError> {
    match stream.message().await? {
        Some(answer) if answer.canceled && answer.compact_revision == 0 => {
            Err(tonic::Status::unknown(answer.cancel_reason).into())
        }
        answer => Ok(answer),
    }
}

impl EventStream {
    /// Returns the cluster that confirmed the watch.
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster_id
    }

    /// Waits for the next events. Nothing is lost if the wait is dropped.
    ///
    /// # Errors
    /// The connection was lost, the member lost its leader, or the response is invalid.
    pub async fn next(&mut self) -> Result<EventBatch> {
        let answer = match self.first.take() {
            Some(first) => Some(first),
            None => self.incoming.next_message(read_response(&mut self.stream)).await?,
        };
        let node = &self.incoming.node;
        let Some(answer) = answer else {
            let source = Arc::new(std::io::ErrorKind::UnexpectedEof.into());
            let failure = RpcFailure::ConnectionLost { during: "during the watch", source };
            return Err(RpcError::new(node.endpoint(), SendState::Maybe, failure).into());
        };

        if answer.canceled {
            return Ok(EventBatch::Compacted(Revision(answer.compact_revision)));
        }
        if answer.events.iter().any(|event| !matches!(event.kind, 0 | 1)) {
            return Err(node.invalid_response("a watch event is neither a put nor a delete").into());
        }
        Ok(EventBatch::Events { events: answer.events, whole: !answer.fragment })
    }
}
