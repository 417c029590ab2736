//! Reads of keys: one page, one read in parts, and a reader of many keys that another member can continue.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use etcd_client::proto::{PbKeyValue, PbRangeResponse};
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};

use super::Cluster;
use super::call::{CallKind, MAX_RESPONSE, RangeRequest, RangeStreamResponse, ResponseStream};
use super::error::RpcError;
use super::message_splitter::SplitLevel;
use super::node::{Node, ReadConsistency};
use super::page_size::PageSize;
use super::rights::ignore_denial;
use crate::codes;
use crate::error::{Error, ErrorInfo, Result, SendState};
use crate::format::schema::KeyAccess;
use crate::format::view::{KeyQuery, StoredKey};
use crate::id::{LeaseId, Revision};

const RANGE_PATH: &str = "/etcdserverpb.KV/Range";
const EMPTY_PAGE: &str = "the page is empty, but indicates that more keys follow";

/// Key with its value and metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    pub key: Vec<u8>,
    /// Value; empty if only keys were requested.
    pub value: Vec<u8>,
    /// Revision of the key's creation.
    pub create_revision: Revision,
    /// Revision of the last change.
    pub mod_revision: Revision,
    /// Number of changes since the creation.
    pub version: i64,
    pub lease: Option<LeaseId>,
}

/// Parameters of a range read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeQuery {
    pub key: Vec<u8>,
    /// End of the range, exclusive: empty for a single key, one zero byte for no end.
    pub end: Vec<u8>,
    /// Revision; 0 for the newest.
    pub revision: i64,
    /// Maximum number of keys; 0 for all.
    pub limit: i64,
    /// Return keys without values.
    pub keys_only: bool,
    /// Return only the number of keys.
    pub count_only: bool,
    pub consistency: ReadConsistency,
}

/// Page of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangePage {
    /// Revision of the store at the time of the read.
    pub revision: Revision,
    /// Keys, in order.
    pub items: Vec<KeyValue>,
    /// The range has more keys.
    pub more: bool,
    /// Number of keys in the whole range.
    pub count: i64,
}

impl Node {
    /// Reads a page of keys.
    pub fn read_range<'a>(&'a self, query: &'a RangeQuery, deadline: Instant) -> BoxFuture<'a, Result<RangePage>> {
        Box::pin(async move {
            match self.ask_range(query, deadline).await {
                Err(error) => Err(self.explain_denial(error, KeyAccess::Read, &query.key, &query.end).await),
                page => page,
            }
        })
    }

    /// Reads a page that the caller can do without. Returns none if the user may not read it.
    pub async fn read_if_permitted(&self, query: &RangeQuery, deadline: Instant) -> Result<Option<RangePage>> {
        ignore_denial(self.ask_range(query, deadline).await)
    }

    /// Returns whether a write of this size would exceed the member's `--max-request-bytes`. No request reports that
    /// setting, but the server's limit for any message is 512 KiB above it, so a padded read shows it.
    pub async fn is_too_large(&self, size: usize, deadline: Instant) -> bool {
        /// A `RangeRequest`. The server keeps only the last key, so the padding never reaches its log.
        #[derive(Clone, PartialEq, prost::Message)]
        struct PaddedRange {
            #[prost(bytes = "vec", repeated, tag = "1")]
            keys: Vec<Vec<u8>>,
        }

        let request = PaddedRange { keys: vec![vec![0; size + (512 << 10)], vec![0]] };
        let answer = self.send_raw_read::<_, PbRangeResponse>(RANGE_PATH, request, MAX_RESPONSE, deadline).await;
        answer.is_err_and(|error| Error::from(error).code() == codes::TOO_LARGE)
    }

    async fn ask_range(&self, query: &RangeQuery, deadline: Instant) -> Result<RangePage> {
        let answer = self.send_raw_read(RANGE_PATH, build_request(query), MAX_RESPONSE, deadline).await?;
        let PbRangeResponse { header, kvs, more, count } = answer;
        let revision = self.read_revision(header)?;
        let count = self.check_not_negative("number of keys", count)?;
        let items: Vec<_> = kvs.into_iter().map(to_key_value).collect();

        // A reader that continues after a page without progress would never finish.
        if more && items.is_empty() && query.limit != 0 {
            return Err(self.invalid_response(EMPTY_PAGE).into());
        }
        self.check_key_order(&query.key, &items)?;
        Ok(RangePage { revision, items, more, count })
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
    async fn read_range_parts(
        self: &Arc<Self>,
        query: &RangeQuery,
        mode: RangeMode,
        idle: Duration,
    ) -> Result<RangeParts> {
        let ask = || async {
            let request = build_request(query);
            let mut parts: RangeMessages = match mode {
                RangeMode::Page => self.stream_in_parts(RANGE_PATH, request, SplitLevel::Outside).await?.boxed(),
                RangeMode::Stream => {
                    let answers =
                        self.stream_in_parts("/etcdserverpb.KV/RangeStream", request, SplitLevel::Inside).await?;
                    answers.map_ok(|answer: RangeStreamResponse| answer.range_response.unwrap_or_default()).boxed()
                }
            };
            let first = parts.try_next().await?;
            Ok((parts, first))
        };

        let method = if mode == RangeMode::Page { "Range" } else { "RangeStream" };
        let opened = self.open_call(method, CallKind::Read, Instant::now() + idle, ask).await;
        let ((parts, first), connection) = match opened {
            Ok(opened) => opened,
            Err(error) => return Err(self.explain_denial(error.into(), KeyAccess::Read, &query.key, &query.end).await),
        };

        let incoming = ResponseStream::new(self, connection, "the next keys", idle);
        let from = query.key.clone();
        Ok(RangeParts { incoming, mode, parts, first, revision: None, from, more: false, empty: true })
    }
}

/// Names the argument `revision` in errors about the requested revision.
pub fn name_revision_argument(error: Error) -> Error {
    match error.code() {
        codes::COMPACTED | codes::FUTURE_REVISION => error.for_argument("revision"),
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

fn build_request(query: &RangeQuery) -> RangeRequest {
    RangeRequest {
        // Servers refuse an empty key; a single zero byte selects the first key.
        key: if query.key.is_empty() { vec![0] } else { query.key.clone() },
        range_end: query.end.clone(),
        limit: query.limit,
        revision: query.revision,
        serializable: query.consistency == ReadConsistency::Serializable,
        keys_only: query.keys_only,
        count_only: query.count_only,
    }
}

/// Call that reads the keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RangeMode {
    /// `Range`: one response, which the server builds in memory. It includes the number of keys in the whole range.
    Page,
    /// `RangeStream`, from 3.7 on: the server sends keys as it reads them, without a count.
    Stream,
}

type RangeMessages = BoxStream<'static, Result<PbRangeResponse, tonic::Status>>;

/// Keys of one read, in parts.
struct RangeParts {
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
    async fn next(&mut self) -> Result<Option<RangePart>> {
        let part = match self.first.take() {
            Some(first) => Some(first),
            None => self.incoming.next_message(async { Ok(self.parts.try_next().await?) }).await?,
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

        let needs_header = self.revision.is_none() && self.mode == RangeMode::Page;
        if needs_header || part.header.is_some() {
            self.revision = Some(node.read_revision(part.header)?);
        }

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
struct RangePart {
    /// Revision of the read, once known.
    revision: Option<Revision>,
    /// Keys in this part.
    items: Vec<KeyValue>,
    /// There are more keys than the limit.
    more: bool,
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

// Reader for many keys of a cluster. It uses pages, or a stream if the server supports it. After an interruption,
// another member continues.

/// Range end that means "no end" in etcd.
pub const NO_RANGE_END: &[u8] = &[0];

/// Returns the first key after all keys with a prefix: the prefix with its last byte below 0xff raised by one.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return end;
        }
    }
    NO_RANGE_END.to_vec()
}

/// Returns the first member that serves a small test read. A page can take long, so it is requested from one member
/// only.
pub async fn find_reader(cluster: &Arc<Cluster>, consistency: ReadConsistency) -> Result<Arc<Node>> {
    let deadline = cluster.call_deadline();
    // The endpoints that were asked, less those that have refused as learners.
    let voters = &AtomicUsize::new(0);
    let serves = |node: Arc<Node>| async move {
        voters.fetch_add(1, Ordering::Relaxed);
        let probed = node.probe_read(consistency, deadline).await;
        if probed.as_ref().is_err_and(|error| error.code() == codes::NOT_FOR_LEARNERS) {
            voters.fetch_sub(1, Ordering::Relaxed);
        }
        probed.map(|()| node)
    };

    match cluster.read_any(deadline, serves).await {
        Err(source) if source.code() == codes::NOT_FOR_LEARNERS && voters.load(Ordering::Relaxed) > 0 => {
            Err(NoVoterServes { source }.into())
        }
        found => found,
    }
}

/// The refusal of a learner is not the cause if voters have failed too.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("no voter with a quorum has responded")]
#[info(code = "no_quorum", sent = source.send_state(), retryable)]
#[help("`health` shows which members are down; `get KEY --serializable` needs no quorum, but may return stale data")]
struct NoVoterServes {
    source: Error,
}

/// Returns the keys that begin with a prefix, each up to its next slash, for completion.
/// No page is requested after `last_page`. The flag is true if keys may be missing.
pub fn list_next_level<'a>(
    cluster: &'a Cluster,
    begun: &'a [u8],
    last_page: Instant,
    deadline: Instant,
) -> BoxFuture<'a, (Vec<Vec<u8>>, bool)> {
    Box::pin(async move {
        let consistency = ReadConsistency::Serializable;
        let key = begun.max(&[0]).to_vec();
        let end = prefix_end(begun);
        let mut query =
            RangeQuery { key, end, revision: 0, limit: 200, keys_only: true, count_only: false, consistency };

        let mut found: Vec<Vec<u8>> = Vec::new();
        while let Ok(page) =
            cluster.read_any(deadline, async |node: Arc<Node>| node.read_range(&query, deadline).await).await
        {
            for KeyValue { mut key, .. } in page.items {
                let slash = key.iter().skip(begun.len()).position(|byte| *byte == b'/');
                key.truncate(slash.map_or(key.len(), |at| begun.len() + at + 1));
                // The next page begins after this level.
                query.key = if slash.is_some() { prefix_end(&key) } else { [key.as_slice(), &[0]].concat() };
                found.push(key);
            }
            found.dedup();
            if !page.more || Instant::now() >= last_page {
                return (found, page.more);
            }
        }
        (found, true)
    })
}

/// Destination of the keys that are read.
pub trait KeySink: Send {
    /// Accepts the next keys.
    fn accept_keys(&mut self, items: Vec<KeyValue>) -> impl Future<Output = Result<()>> + Send;
}

/// Reads keys at one revision, with a stream if the server supports it. Returns the revision.
///
/// # Errors
/// No member serves the read, or no member can continue it.
pub async fn read_keys(
    cluster: &Arc<Cluster>,
    query: RangeQuery,
    limit: Option<i64>,
    sink: &mut impl KeySink,
) -> Result<Revision> {
    let node = find_reader(cluster, query.consistency).await?;
    KeyReader { remaining: limit, ..KeyReader::new(cluster, node, query) }.read_all(sink).await
}

/// Reads keys like [`read_keys`], but only from one member.
///
/// # Errors
/// The member does not serve the read.
pub async fn read_member_keys(
    cluster: &Arc<Cluster>,
    node: Arc<Node>,
    query: RangeQuery,
    sink: &mut impl KeySink,
) -> Result<Revision> {
    KeyReader { is_pinned: true, ..KeyReader::new(cluster, node, query) }.read_all(sink).await
}

struct KeyReader {
    cluster: Arc<Cluster>,
    node: Arc<Node>,
    query: RangeQuery,
    remaining: Option<i64>,
    page_size: PageSize,
    /// False if the server does not support streams.
    streams: bool,
    /// True if no other member may continue the read.
    is_pinned: bool,
}

impl KeyReader {
    fn new(cluster: &Arc<Cluster>, node: Arc<Node>, query: RangeQuery) -> Self {
        let page_size = PageSize::new(query.keys_only, cluster.limits().for_request());
        Self { cluster: Arc::clone(cluster), node, query, remaining: None, page_size, streams: true, is_pinned: false }
    }

    /// Reads a first page, which determines the revision, and then the rest, with a stream if the server supports it.
    /// After an interruption, another member continues after the last key, at the same revision.
    async fn read_all(mut self, sink: &mut impl KeySink) -> Result<Revision> {
        let mut failed_at = None;
        loop {
            let mode = if self.streams && self.query.revision > 0 { RangeMode::Stream } else { RangeMode::Page };
            match self.read_part(mode, sink).await {
                Ok(true) => {}
                Ok(false) => return Ok(Revision(self.query.revision)),
                Err(error) if mode == RangeMode::Stream && error.code() == codes::UNSUPPORTED => self.streams = false,
                Err(error) if error.is_retryable() && self.query.revision > 0 => {
                    // If even a small page fails twice at the same key, further attempts are useless.
                    let has_failed_here = failed_at.as_ref() == Some(&self.query.key);
                    let was_large = self.page_size.shrink();
                    if has_failed_here && !was_large {
                        return Err(error);
                    }
                    failed_at = Some(self.query.key.clone());

                    if !self.is_pinned {
                        let find = || find_reader(&self.cluster, self.query.consistency);
                        self.node = match find().await {
                            // If the leader has died, the reads that have waited for the election fail with "leader
                            // changed".
                            Err(error) if error.code() == codes::NO_LEADER => find().await?,
                            found => found?,
                        };
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads one page, or the rest as a stream. Returns true if more keys follow.
    async fn read_part(&mut self, mode: RangeMode, sink: &mut impl KeySink) -> Result<bool> {
        // A response can be interrupted after its last key. A limit of 0 would mean no limit to the server.
        if self.remaining.is_some_and(|left| left <= 0) {
            return Ok(false);
        }
        self.query.limit = match mode {
            RangeMode::Page => self.page_size.keys.min(self.remaining.unwrap_or(i64::MAX)),
            RangeMode::Stream => self.remaining.unwrap_or(0),
        };

        let start = Instant::now();
        let timeout = self.cluster.limits().for_request();
        let mut parts = self.node.read_range_parts(&self.query, mode, timeout).await?;
        let waited = start.elapsed();

        let mut count = 0;
        let mut bytes = 0;
        let mut more = false;
        while let Some(part) = parts.next().await? {
            if self.query.revision == 0
                && let Some(revision) = part.revision
            {
                self.query.revision = revision.0;
            }
            more = part.more && mode == RangeMode::Page;

            let Some(last) = part.items.last() else { continue };
            self.query.key.clone_from(&last.key);
            self.query.key.push(0);
            let received = i64::try_from(part.items.len()).unwrap_or(i64::MAX);
            if let Some(left) = &mut self.remaining {
                *left = left.saturating_sub(received);
            }

            count += received;
            bytes += part.items.iter().map(|item| item.key.len() + item.value.len() + KEY_OVERHEAD).sum::<usize>();
            sink.accept_keys(part.items).await?;
        }

        if mode == RangeMode::Page {
            self.page_size.adapt(waited, i64::try_from(bytes).unwrap_or(i64::MAX) / count.max(1));
        }
        Ok(more)
    }
}

/// Approximate size of a key in a response, without its own bytes and those of its value.
const KEY_OVERHEAD: usize = 20;
