//! Calls that etcd-client lacks, or does not support in the required way.

use etcd_client::proto::PbRangeResponse;
use http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use super::link::ChannelService;
use super::message_splitter::{SplitLevel, SplittingService};

/// Maximum response size for lists of members or roles.
const MAX_SMALL_RESPONSE: usize = 4 << 20;

/// `MemberListRequest`; etcd-client's always leaves `linearizable` unset.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MemberListRequest {
    #[prost(bool, tag = "1")]
    pub(super) linearizable: bool,
}

/// `AuthRoleGetRequest`, which etcd-client does not export.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RoleGetRequest {
    #[prost(string, tag = "1")]
    pub(super) role: String,
}

/// `LeaseLeasesRequest`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct LeaseLeasesRequest {}

/// `LeaseTimeToLiveRequest`.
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

/// Makes a call with a small response.
pub(super) async fn call_unary<Q, R>(
    to: ChannelService,
    path: &'static str,
    request: Q,
) -> Result<R, etcd_client::Error>
where
    Q: prost::Message + Send + Sync + 'static,
    R: prost::Message + Default + Send + Sync + 'static,
{
    call_unary_with_limit(MAX_SMALL_RESPONSE, to, path, request).await
}

/// Makes a call with a maximum response size.
pub(super) async fn call_unary_with_limit<Q, R>(
    largest: usize,
    to: ChannelService,
    path: &'static str,
    request: Q,
) -> Result<R, etcd_client::Error>
where
    Q: prost::Message + Send + Sync + 'static,
    R: prost::Message + Default + Send + Sync + 'static,
{
    let codec = ProstCodec::<Q, R>::default();
    let mut grpc = Grpc::new(to).max_decoding_message_size(largest);
    Ok(grpc.unary(tonic::Request::new(request), PathAndQuery::from_static(path), codec).await?.into_inner())
}

/// Makes a call with large responses, and returns them in parts as they arrive.
pub(super) async fn call_in_parts<Q, R>(
    to: ChannelService,
    path: &'static str,
    request: Q,
    cut: SplitLevel,
    largest: usize,
) -> Result<tonic::Streaming<R>, etcd_client::Error>
where
    Q: prost::Message + Send + Sync + 'static,
    R: prost::Message + Default + Send + Sync + 'static,
{
    let codec = ProstCodec::<Q, R>::default();
    let mut grpc = Grpc::new(SplittingService(to, cut)).max_decoding_message_size(largest);
    let request = tonic::Request::new(request);
    Ok(grpc.server_streaming(request, PathAndQuery::from_static(path), codec).await?.into_inner())
}
