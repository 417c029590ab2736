//! Reads of keys, in pages or as a stream.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::GetOptions;
use etcd_client::proto::{PbKeyValue, PbRangeResponse};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};

use super::call::{CallKind, ResponseStream};
use super::error::RpcError;
use super::message_splitter::SplitLevel;
use super::node::Node;
use super::raw::{self, RangeStreamResponse};
use super::rights::ignore_denial;
use super::types::{KeyValue, RangePage, RangeQuery, ReadConsistency};
use crate::error::{Error, Result};
use crate::format::schema::KeyAccess;
use crate::format::view::{KeyQuery, StoredKey};
use crate::id::{LeaseId, Revision};

/// Maximum response size, as in etcdctl. tonic's default of 4 MiB is less than one page.
pub(super) const LARGEST_ANSWER: usize = 2 << 30;

const EMPTY_PAGE: &str = "it announces more keys but contains none";

impl Node {
    /// Reads a page of keys.
    ///
    /// # Errors
    /// The call failed or timed out.
    pub async fn read_range(&self, query: &RangeQuery, deadline: Instant) -> Result<RangePage> {
        match self.ask_range(query, deadline).await {
            Err(error) => Err(self.explain_denial(error, KeyAccess::Read, &query.key, &query.end).await),
            page => page,
        }
    }

    /// Reads a page that the caller can do without. Returns none if the user may not read it.
    pub async fn read_if_permitted(&self, query: &RangeQuery, deadline: Instant) -> Result<Option<RangePage>> {
        ignore_denial(self.ask_range(query, deadline).await)
    }

    async fn ask_range(&self, query: &RangeQuery, deadline: Instant) -> Result<RangePage> {
        let ask = || {
            let mut kv = self.client.kv_client().max_decoding_message_size(LARGEST_ANSWER);
            let (key, options) = range_request(query);
            async move { kv.get(key, Some(options)).await }
        };
        let answer = self.call("Range", CallKind::Read, deadline, ask).await?.0;
        let page = self.read_page(answer)?;
        self.check_progress(query, &page)?;
        Ok(page)
    }

    /// Checks that a page makes progress. Otherwise a reader that continues after it would never finish.
    fn check_progress(&self, query: &RangeQuery, page: &RangePage) -> Result<(), RpcError> {
        if page.more && page.items.is_empty() && query.limit != 0 {
            return Err(self.invalid_response(EMPTY_PAGE));
        }
        self.check_key_order(&query.key, &page.items)
    }

    fn check_key_order(&self, from: &[u8], items: &[KeyValue]) -> Result<(), RpcError> {
        let ordered = items.is_sorted_by(|a, b| a.key < b.key);
        if !ordered || items.first().is_some_and(|first| first.key.as_slice() < from) {
            return Err(self.invalid_response("the keys are not in order"));
        }
        Ok(())
    }

    /// Reads many keys and returns them in parts as they arrive.
    ///
    /// # Errors
    /// The first response timed out, or the server refused; `unsupported` for a stream before 3.7.
    pub async fn read_range_parts(
        self: &Arc<Self>,
        query: &RangeQuery,
        mode: RangeMode,
        idle: Duration,
    ) -> Result<RangeParts> {
        let ask = || async move {
            let request = raw_range_request(query);
            let mut parts: RangeMessages = match mode {
                RangeMode::Page => {
                    let path = "/etcdserverpb.KV/Range";
                    raw::call_in_parts(self.channel_service(), path, request, SplitLevel::Outside, LARGEST_ANSWER)
                        .await?
                        .boxed()
                }
                RangeMode::Stream => {
                    let path = "/etcdserverpb.KV/RangeStream";
                    let answers =
                        raw::call_in_parts(self.channel_service(), path, request, SplitLevel::Inside, LARGEST_ANSWER)
                            .await?;
                    let inner = |answer: RangeStreamResponse| answer.range_response.unwrap_or_default();
                    answers.map_ok(inner).boxed()
                }
            };
            let first = parts.try_next().await?;
            Ok((parts, first))
        };
        let method = match mode {
            RangeMode::Page => "Range",
            RangeMode::Stream => "RangeStream",
        };
        let ((parts, first), connection) = match self
            .open_stream(method, CallKind::Read, Instant::now() + idle, ask)
            .await
        {
            Ok(opened) => opened,
            Err(error) => return Err(self.explain_denial(error.into(), KeyAccess::Read, &query.key, &query.end).await),
        };
        let incoming = ResponseStream::new(self, connection, "the next keys", idle);
        let from = query.key.clone();
        Ok(RangeParts { incoming, mode, parts, first, revision: None, from, more: false, empty: true })
    }

    fn read_page(&self, answer: PbRangeResponse) -> Result<RangePage, RpcError> {
        let header = self.check_header(answer.header)?;
        let revision = Revision(self.check_not_negative("revision", header.revision)?);
        let count = self.check_not_negative("number of keys", answer.count)?;
        Ok(RangePage { revision, items: answer.kvs.into_iter().map(to_key_value).collect(), more: answer.more, count })
    }
}

/// Names the argument `revision` in errors about the requested revision.
pub fn name_revision_argument(error: Error) -> Error {
    match error.code() {
        "compacted" | "future_revision" => error.for_argument("revision"),
        _ => error,
    }
}

pub(super) fn to_key_value(pair: PbKeyValue) -> KeyValue {
    KeyValue {
        key: pair.key,
        value: pair.value,
        create_revision: Revision(pair.create_revision),
        mod_revision: Revision(pair.mod_revision),
        version: pair.version,
        // Lease IDs are signed in protobuf, and the same bits in hex elsewhere.
        lease: Some(LeaseId(pair.lease.cast_unsigned())).filter(|lease| lease.0 != 0),
    }
}

fn range_request(query: &RangeQuery) -> (Vec<u8>, GetOptions) {
    let mut options = GetOptions::new().with_limit(query.limit).with_revision(query.revision);
    if !query.end.is_empty() {
        options = options.with_range(query.end.clone());
    }
    if query.keys_only {
        options = options.with_keys_only();
    }
    if query.count_only {
        options = options.with_count_only();
    }
    if query.consistency == ReadConsistency::Serializable {
        options = options.with_serializable();
    }
    (first_key(query), options)
}

fn raw_range_request(query: &RangeQuery) -> raw::RangeRequest {
    raw::RangeRequest {
        key: first_key(query),
        range_end: query.end.clone(),
        limit: query.limit,
        revision: query.revision,
        serializable: query.consistency == ReadConsistency::Serializable,
        keys_only: query.keys_only,
        count_only: query.count_only,
    }
}

/// Returns the first key to read. Servers refuse an empty key; a single zero byte selects the first key.
fn first_key(query: &RangeQuery) -> Vec<u8> {
    if query.key.is_empty() { vec![0] } else { query.key.clone() }
}

/// Call that reads the keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RangeMode {
    /// `Range`: one response, which the server builds in memory. It includes the number of keys in the whole range.
    Page,
    /// `RangeStream`, from 3.7 on: the server sends keys as it reads them, without a count.
    Stream,
}

type RangeMessages = BoxStream<'static, Result<PbRangeResponse, tonic::Status>>;

/// Keys of one read, in parts.
pub struct RangeParts {
    incoming: ResponseStream,
    mode: RangeMode,
    parts: RangeMessages,
    first: Option<PbRangeResponse>,
    /// Revision in the header. The header comes first in a page and last in a stream.
    revision: Option<Revision>,
    /// Lower bound of the keys still to come.
    from: Vec<u8>,
    more: bool,
    empty: bool,
}

impl RangeParts {
    /// Waits for the next part; `None` is the end. `more` is final only in the last part.
    ///
    /// # Errors
    /// The next part timed out, the connection was lost, or the response is invalid.
    pub async fn next(&mut self) -> Result<Option<RangePart>> {
        let part = match self.first.take() {
            Some(first) => Some(first),
            None => {
                let parts = &mut self.parts;
                self.incoming.next_message(async { Ok(parts.try_next().await?) }).await?
            }
        };
        let node = &self.incoming.node;
        let Some(part) = part else {
            return match (self.revision, self.mode) {
                // A stream without a header was truncated.
                (None, RangeMode::Stream) => Err(node.invalid_response("the stream ended before its last keys").into()),
                (None, RangeMode::Page) => Err(node.invalid_response("the header is missing").into()),
                (Some(_), _) if self.more && self.empty => Err(node.invalid_response(EMPTY_PAGE).into()),
                (Some(_), _) => Ok(None),
            };
        };
        self.revision = match (self.revision, part.header, self.mode) {
            (known @ Some(_), None, _) | (known @ None, None, RangeMode::Stream) => known,
            (_, header, _) => Some(Revision(node.check_not_negative("revision", node.check_header(header)?.revision)?)),
        };
        node.check_not_negative("number of keys", part.count)?;
        let items: Vec<_> = part.kvs.into_iter().map(to_key_value).collect();
        node.check_key_order(&self.from, &items)?;
        self.more |= part.more;
        if let Some(last) = items.last() {
            self.empty = false;
            self.from.clone_from(&last.key);
            self.from.push(0);
        }
        // A message can be split right after `more`, so the value is kept for the last part.
        Ok(Some(RangePart { revision: self.revision, items, more: self.more }))
    }
}

/// Part of the keys of one read.
#[derive(Debug)]
pub struct RangePart {
    /// Revision of the read, once known.
    pub revision: Option<Revision>,
    /// Keys in this part.
    pub items: Vec<KeyValue>,
    /// There are more keys than the limit.
    pub more: bool,
}

impl RangeQuery {
    /// Converts the query for a database file.
    pub fn to_file_query(&self, limit: Option<i64>) -> KeyQuery {
        KeyQuery {
            revision: Some(self.revision).filter(|revision| *revision > 0),
            start: self.key.clone(),
            end: Some(self.end.clone()).filter(|end| end != super::NO_RANGE_END),
            limit: limit.and_then(|limit| limit.try_into().ok()),
            keys_only: self.keys_only,
        }
    }
}

impl From<KeyValue> for StoredKey {
    fn from(pair: KeyValue) -> Self {
        StoredKey {
            key: pair.key,
            value: Some(pair.value),
            version: pair.version,
            created: pair.create_revision.0,
            modified: pair.mod_revision.0,
            lease: pair.lease.map_or(0, |lease| lease.0.cast_signed()),
        }
    }
}

impl From<StoredKey> for KeyValue {
    fn from(item: StoredKey) -> Self {
        KeyValue {
            key: item.key,
            value: item.value.unwrap_or_default(),
            create_revision: Revision(item.created),
            mod_revision: Revision(item.modified),
            version: item.version,
            lease: Some(LeaseId(item.lease.cast_unsigned())).filter(|lease| lease.0 != 0),
        }
    }
}
