//! Follows the changes of keys through failures of members.
//!
//! A watch is bound to one member. If that member fails, another watch starts at the first change that was not delivered. A member
//! that has been away serves old data for a moment, so a linearizable read comes first: the watch only ever moves forward.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use super::WatchRow;
use super::error::WatchError;
use super::position::WatchPosition;
use crate::error::{Error, Result};
use crate::format::schema::KeyAccess;
use crate::id::{ClusterId, Revision};
use crate::rpc::{Cluster, KeyChangeStream, Node, RangeQuery, ReadConsistency, WatchEvent, WatchQuery};
use crate::stream::PageSender;
use crate::wait::{MAX_PAUSE, sleep};

/// Interval in which an idle watch asks up to which revision it has seen everything. Otherwise a compaction of revisions without changes
/// of these keys would look like a gap.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Time after which a watch counts as established.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Limits of a watch.
pub(super) struct WatchLimits {
    /// Number of changes.
    pub(super) changes: Option<usize>,
    /// Time until its end.
    pub(super) duration: Option<Duration>,
    /// Time without a member that serves.
    pub(super) outage: Duration,
}

/// Reader of the changes.
pub(super) struct ChangeReader {
    cluster: Arc<Cluster>,
    cluster_id: ClusterId,
    node: Arc<Node>,
    query: WatchQuery,
    position: WatchPosition,
    remaining: Option<usize>,
    until: Option<Instant>,
    outage: Duration,
    pages: PageSender<WatchRow>,
}

impl ChangeReader {
    /// Determines the first revision: the given one, or the one after the newest.
    pub(super) async fn open(
        cluster: Arc<Cluster>,
        query: WatchQuery,
        revision: Option<Revision>,
        limits: WatchLimits,
        pages: PageSender<WatchRow>,
    ) -> Result<Self> {
        let (node, newest) = find_member(&cluster, &query).await?;
        let next = Revision(newest.0.saturating_add(1));
        let first = revision.unwrap_or(next);
        if first > next {
            return Err(WatchError::FutureRevision { given: first, newest }.into());
        }
        let cluster_id =
            cluster.cluster_id().ok_or_else(|| Error::internal("a member responded without a cluster ID"))?;
        Ok(ChangeReader {
            cluster,
            cluster_id,
            node,
            query,
            position: WatchPosition::before(first),
            remaining: limits.changes,
            until: limits.duration.and_then(|duration| Instant::now().checked_add(duration)),
            outage: limits.outage,
            pages,
        })
    }

    /// Sends all changes until a limit is reached.
    pub(super) async fn read_all(mut self) -> Result<()> {
        let mut stream = self.start_stream().await?;
        // The caller may now change keys, and will see these changes.
        self.pages.send_page(Vec::new()).await?;
        let mut failing_since = None;
        loop {
            let began = Instant::now();
            let error = match self.read_stream(&mut stream).await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            if began.elapsed() > STABLE_AFTER {
                failing_since = None;
            }
            let since = *failing_since.get_or_insert_with(Instant::now);
            match self.restart_stream(error, since).await? {
                Some(restarted) => stream = restarted,
                None => return Ok(()),
            }
        }
    }

    /// Sends the changes of one stream. It returns if a limit is reached.
    async fn read_stream(&mut self, stream: &mut KeyChangeStream) -> Result<()> {
        // Some versions report their status only to root. Without the answer, the server reports its progress every ten minutes.
        let asks = self.node.supports_watch_progress(self.cluster.call_deadline()).await.unwrap_or(false);
        let ask_every = asks.then_some(PROGRESS_INTERVAL);
        while self.remaining != Some(0) {
            let event = match self.until {
                None => stream.next(ask_every).await?,
                Some(until) => match timeout_at(until.into(), stream.next(ask_every)).await {
                    Ok(event) => event?,
                    Err(_) => return Ok(()),
                },
            };
            match event {
                WatchEvent::Progress(reached) => self.position.accept_progress(reached),
                WatchEvent::Compacted(compacted) => {
                    let next = self.position.revision();
                    return Err(WatchError::Compacted { next, compacted: Some(compacted) }.into());
                }
                WatchEvent::Changes { changes, whole } => {
                    let mut new = self.position.accept_changes(changes, whole);
                    new.truncate(self.remaining.unwrap_or(usize::MAX));
                    self.remaining = self.remaining.map(|remaining| remaining - new.len());
                    if !new.is_empty() {
                        self.pages.send_page(new.into_iter().map(WatchRow::from).collect()).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Starts a stream at the position, on the member that was found last.
    async fn start_stream(&mut self) -> Result<KeyChangeStream> {
        let next = self.position.revision();
        self.check_not_compacted(next).await?;
        self.position.begin_stream();
        let stream = self.node.follow_changes(&self.query, next, self.cluster.profile().timeout).await?;
        if stream.cluster_id() != self.cluster_id {
            return Err(WatchError::OtherCluster { expected: self.cluster_id, found: stream.cluster_id() }.into());
        }
        Ok(stream)
    }

    /// Checks that the revision before the next one is readable. A server accepts a watch from the compacted revision itself, but some
    /// versions have removed the deletions at that revision.
    async fn check_not_compacted(&self, next: Revision) -> Result<()> {
        let query = RangeQuery { revision: next.0 - 1, ..build_probe(&self.query, ReadConsistency::Serializable) };
        if query.revision < 1 {
            return Ok(());
        }
        match self.node.read_range(&query, self.cluster.call_deadline()).await {
            Err(error) if error.code() == "compacted" => {
                let compacted =
                    self.node.compacted_revision(&query.key, self.cluster.call_deadline()).await.ok().flatten();
                Err(WatchError::Compacted { next, compacted }.into())
            }
            // This member may not have reached the revision yet. Then it has not compacted it either.
            Err(error) if error.code() == "future_revision" => Ok(()),
            answer => answer.map(drop),
        }
    }

    /// Starts a stream on any member that serves, as soon as there is one. Returns nothing if the watch has reached its end meanwhile.
    async fn restart_stream(&mut self, mut error: Error, since: Instant) -> Result<Option<KeyChangeStream>> {
        loop {
            if !is_passing(&error) {
                return Err(error);
            }
            if self.until.is_some_and(|until| until <= Instant::now()) {
                return Ok(None);
            }
            if since.elapsed() >= self.outage {
                return Err(WatchError::Interrupted { next: self.position.revision(), source: error }.into());
            }
            error = match self.find_and_start().await {
                Ok(stream) => return Ok(Some(stream)),
                Err(error) => error,
            };
            sleep(MAX_PAUSE).await;
        }
    }

    async fn find_and_start(&mut self) -> Result<KeyChangeStream> {
        let (node, newest) = find_member(&self.cluster, &self.query).await?;
        let found = self.cluster.cluster_id().unwrap_or(self.cluster_id);
        if found != self.cluster_id {
            return Err(WatchError::OtherCluster { expected: self.cluster_id, found }.into());
        }
        let seen = Revision(self.position.revision().0 - 1);
        if newest < seen {
            return Err(WatchError::WentBack { newest, seen }.into());
        }
        self.node = node;
        self.start_stream().await
    }
}

/// Returns whether an error passes by itself. Members that restart have forgotten the user's token, and some then deny the permission
/// instead of asking for another one.
fn is_passing(error: &Error) -> bool {
    error.is_retryable() || matches!(error.code(), "not_leader" | "unauthenticated" | "permission_denied")
}

/// Finds a member that serves linearizable reads, and returns the newest revision.
async fn find_member(cluster: &Arc<Cluster>, query: &WatchQuery) -> Result<(Arc<Node>, Revision)> {
    let deadline = cluster.call_deadline();
    let probe = build_probe(query, ReadConsistency::Linearizable);
    let ask = |node: Arc<Node>| {
        let probe = &probe;
        async move {
            match node.read_range(probe, deadline).await {
                Ok(page) => Ok((node, page.revision)),
                Err(error) => Err(node.explain_denial(error, KeyAccess::Read, &query.key, &query.end).await),
            }
        }
    };
    cluster.read_any(deadline, ask).await
}

/// Builds a small read of the first key. A user who may watch a range may read its keys.
fn build_probe(query: &WatchQuery, consistency: ReadConsistency) -> RangeQuery {
    RangeQuery {
        key: query.key.clone(),
        end: Vec::new(),
        revision: 0,
        limit: 1,
        keys_only: true,
        count_only: true,
        consistency,
    }
}
