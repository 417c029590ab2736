//! Reader for many keys of a cluster. It uses pages, or a stream if the server supports it. After an interruption, another member
//! continues.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::cluster::Cluster;
use super::node::Node;
use super::range::RangeMode;
use super::types::{KeyValue, RangeQuery, ReadConsistency};
use crate::error::Result;
use crate::id::Revision;

/// Number of keys in the first page, which is small so that the first row appears at once.
const FIRST_PAGE: i64 = 500;
/// Target size of a page. For every page, the server counts the rest of the range, which takes 80 to 100 ms for a million keys. Pages are
/// therefore large. They are processed while they arrive, so only the server holds a whole page in memory.
const PAGE_BYTES: i64 = 64 << 20;
/// Maximum number of keys in a page. Later values may be larger than the previous ones, and the server holds a whole page of them in
/// memory.
const PAGE_KEYS: i64 = 150_000;
/// Maximum number of keys in a page without values.
const PAGE_BARE_KEYS: i64 = 500_000;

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

/// Returns the first member that serves a small test read. A page can take long, so it is requested from one member only.
pub async fn find_reader(cluster: &Arc<Cluster>, consistency: ReadConsistency) -> Result<Arc<Node>> {
    let deadline = cluster.call_deadline();
    let serves = |node: Arc<Node>| async move { node.probe_read(consistency, deadline).await.map(|()| node) };
    cluster.read_any(deadline, serves).await
}

/// Returns the keys that begin with a text, each up to its next slash, for completion.
/// No page is requested after `last_page`. The flag is true if keys may be missing.
pub async fn list_next_level(
    cluster: &Cluster,
    begun: &[u8],
    last_page: Instant,
    deadline: Instant,
) -> (Vec<Vec<u8>>, bool) {
    let consistency = ReadConsistency::Serializable;
    let (key, end) = (begun.max(&[0]).to_vec(), prefix_end(begun));
    let mut query = RangeQuery { key, end, revision: 0, limit: 200, keys_only: true, count_only: false, consistency };
    let mut found: Vec<Vec<u8>> = Vec::new();
    while let Ok(page) =
        cluster.read_any(deadline, async |node: Arc<Node>| node.read_range(&query, deadline).await).await
    {
        for KeyValue { mut key, .. } in page.items {
            let slash = key.iter().skip(begun.len()).position(|byte| *byte == b'/');
            key.truncate(slash.map_or(key.len(), |at| begun.len() + at + 1));
            // The next page begins behind this level.
            query.key = if slash.is_some() { prefix_end(&key) } else { [key.as_slice(), &[0]].concat() };
            found.push(key);
        }
        found.dedup();
        if !page.more || Instant::now() >= last_page {
            return (found, page.more);
        }
    }
    (found, true)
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
    let (cluster, node) = (Arc::clone(cluster), find_reader(cluster, query.consistency).await?);
    let read = KeyReader { cluster, node, query, remaining: limit, page_size: FIRST_PAGE, streams: true };
    read.read_all(sink).await
}

struct KeyReader {
    cluster: Arc<Cluster>,
    node: Arc<Node>,
    query: RangeQuery,
    remaining: Option<i64>,
    page_size: i64,
    /// False if the server does not support streams.
    streams: bool,
}

impl KeyReader {
    /// Reads a first page, which determines the revision, and then the rest, with a stream if the server supports it. After an
    /// interruption, another member continues after the last key, at the same revision.
    async fn read_all(mut self, sink: &mut impl KeySink) -> Result<Revision> {
        let mut failed_at = None;
        loop {
            let mode = if self.streams && self.query.revision > 0 { RangeMode::Stream } else { RangeMode::Page };
            match self.read_part(mode, sink).await {
                Ok(true) => {}
                Ok(false) => return Ok(Revision(self.query.revision)),
                Err(error) if mode == RangeMode::Stream && error.code() == "unsupported" => self.streams = false,
                Err(error) if error.is_retryable() && self.query.revision > 0 => {
                    // If even a small page fails twice at the same key, further attempts are useless.
                    let again = failed_at.replace(self.query.key.clone()).as_ref() == Some(&self.query.key);
                    if again && self.page_size <= FIRST_PAGE {
                        return Err(error);
                    }
                    self.page_size = self.page_size.min(FIRST_PAGE);
                    self.node = find_reader(&self.cluster, self.query.consistency).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads one page, or the rest as a stream. Returns true if more keys follow.
    async fn read_part(&mut self, mode: RangeMode, sink: &mut impl KeySink) -> Result<bool> {
        let most = match mode {
            RangeMode::Page => Some(self.page_size),
            RangeMode::Stream => None,
        };
        self.query.limit = match (self.remaining, most) {
            // An answer can be interrupted after its last key. A limit of 0 would mean no limit to the server.
            (Some(left), _) if left <= 0 => return Ok(false),
            (Some(left), Some(most)) => left.min(most),
            (left, most) => left.or(most).unwrap_or(0),
        };
        let start = Instant::now();
        let timeout = self.cluster.profile().timeout;
        let mut parts = self.node.read_range_parts(&self.query, mode, timeout).await?;
        let waited = start.elapsed();
        let (mut count, mut bytes, mut more) = (0, 0, false);
        while let Some(part) = parts.next().await? {
            if let (0, Some(revision)) = (self.query.revision, part.revision) {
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
            let each = i64::try_from(bytes).unwrap_or(i64::MAX) / count.max(1);
            let most = if self.query.keys_only { PAGE_BARE_KEYS } else { PAGE_KEYS };
            let most = most.min(next_page_size(self.page_size, waited, timeout));
            self.page_size = (PAGE_BYTES / each.max(1)).min(most).max(1);
        }
        Ok(more)
    }
}

/// Returns the number of keys for the next page, from the time that the server took for this one. The server must finish within the
/// timeout, even under more load. Pages grow step by step, because the first keys may be smaller than the others.
fn next_page_size(page: i64, took: Duration, timeout: Duration) -> i64 {
    let times = (timeout.as_millis() / 4 / took.as_millis().max(1)).min(8);
    match i64::try_from(times) {
        Ok(times @ 1..) => page.saturating_mul(times),
        _ => (page / 2).max(FIRST_PAGE.min(page)),
    }
}

/// Approximate size of a key in an answer, without its own bytes and those of its value.
const KEY_OVERHEAD: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case(500, 90, 4000)]
    #[case(4000, 300, 16_000)]
    #[case(32_000, 700, 32_000)]
    #[case(500_000, 2000, 250_000)]
    #[case(600, 4000, 500)]
    #[case(500, 4000, 500)]
    // Large values make a page smaller than the first one.
    #[case(64, 4000, 64)]
    fn pages_grow_while_the_server_is_fast(#[case] page: i64, #[case] took: u64, #[case] next: i64) {
        assert_eq!(next_page_size(page, Duration::from_millis(took), Duration::from_secs(5)), next);
    }
}
