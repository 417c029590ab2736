//! The operation `watch`.

use etcdsh_base::codes;
use etcdsh_base::stream::PageSender;
use etcdsh_base::wait::{MAX_PAUSE, sleep};
use etcdsh_client::rpc::{KeyChange, KeyChangeStream, WatchEvent, WatchQuery, prefix_end};
use etcdsh_storage::format::schema::KeyAccess;
use tokio::time::timeout_at;

use super::history::KeyChangeKind;
use super::keys::{check_key, check_limit};
use super::prelude::*;

args! {
    pub struct Args(
        /// Key to watch.
        key: Option<KeyBytes>,
    ) {
        /// Watch all keys with this prefix instead. An empty prefix matches all keys.
        prefix: Option<KeyBytes>,
        /// First revision to return; by default the next one.
        revision: Option<i64>,
        /// Return events since this time; a duration such as 10min means that long ago. The time is resolved with the
        /// revisions recorded on this host.
        at: Option<UtcTimestamp>,
        /// Stop after this number of events.
        limit: Option<i64>,
        /// Stop after this duration.
        duration: Option<ElapsedTime>,
        /// Also return the previous value with each event.
        previous: bool,
        /// Time to wait for a healthy member if the connection is lost.
        wait: ElapsedTime = "1min",
    }
}

record! {
    /// A watch event.
    pub struct WatchRow {
        /// Revision of the event. All events of a transaction have the same revision.
        revision: Revision,
        /// Event type: put or delete.
        change: KeyChangeKind,
        /// Key: a string, or bytes if it is not printable text.
        key: KeyBytes,
        /// New value: a string, or bytes if it is not printable text. Null for a delete, as are the following columns.
        value: Option<ValueBytes>,
        /// Version of the key: 1 when it is created, incremented by each write.
        #[role(Detail)]
        version: Option<i64>,
        /// Revision at which the key was created.
        #[role(Detail)]
        create_revision: Option<Revision>,
        /// ID of the attached lease, in hex; null if there is none.
        #[role(Detail)]
        lease: Option<LeaseId>,
        /// Previous value. Null if it was not requested, if the key did not exist, or if the value has been compacted.
        previous: Option<ValueBytes>,
    }
}

impl From<KeyChange> for WatchRow {
    fn from(KeyChange { revision, key, put, previous }: KeyChange) -> Self {
        WatchRow {
            revision,
            change: if put.is_some() { KeyChangeKind::Put } else { KeyChangeKind::Delete },
            key: KeyBytes(key),
            version: put.as_ref().map(|put| put.version),
            create_revision: put.as_ref().map(|put| put.create_revision),
            lease: put.as_ref().and_then(|put| put.lease),
            value: put.map(|put| ValueBytes(put.value)),
            previous: previous.map(|previous| ValueBytes(previous.value)),
        }
    }
}

pub(crate) struct WatchOperation;

impl Operation for WatchOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "watch",
        summary: "Watch a key or a prefix, and stream its events.",
        details: "Each event is returned exactly once and in order. If a member restarts or fails, the watch \
                  continues on another member. The watch stops on Ctrl-C, after `--limit` events, or after \
                  `--duration`.\n\n\
                  The watch fails if events are compacted before they can be read, or if the endpoints now belong \
                  to a different cluster. The error names the revision from which a new watch can continue without \
                  a gap.",
        search: &["etcdctl", "follow", "tail", "events", "changes", "subscribe", "live"],
        examples: &[
            example!("Watch a key", key = "/config/limit"),
            example!("Watch all keys with a prefix, starting at a revision", prefix = "/config/", revision = 123_456),
            example!("Wait for the next event on a key", key = "/config/limit", limit = 1),
        ],
        ..READS
    };
    type Args = Args;
    type Report = RowStream<WatchRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<RowStream<WatchRow>> {
        let limits = WatchLimits {
            changes: check_limit(args.limit)?.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX)),
            duration: args.duration.map(|duration| duration.to_duration()),
            outage: args.wait.to_duration(),
        };
        let query = build_query(&args)?;

        let given = check_first_revision(args.revision)?;
        // An earlier start loses no event.
        let recorded = find_recorded_revision(ctx, args.revision, args.at).await?;
        let revision = given.or(recorded.map(|reached| Revision(reached.revision.0 + 1)));

        let cluster = Arc::clone(ctx.require_cluster()?);
        ctx.stream_live_rows(move |pages| async move {
            WatchReader::open(cluster, query, revision, limits, pages).await?.read_all().await
        })
        .await
    }
}

fn check_first_revision(revision: Option<i64>) -> Result<Option<Revision>> {
    match revision {
        Some(revision) if revision < 1 => {
            let help = "omit `--revision` to watch only new events";
            Err(BadArgument::invalid("revision", "must be 1 or more", help).into())
        }
        revision => Ok(revision.map(Revision)),
    }
}

fn build_query(args: &Args) -> Result<WatchQuery> {
    let previous = args.previous;
    match (args.key.clone(), &args.prefix) {
        (Some(key), None) => Ok(WatchQuery { key: check_key(key)?, end: Vec::new(), previous }),
        (None, Some(KeyBytes(prefix))) => {
            // The smallest possible key, because etcd has no empty key.
            let key = if prefix.is_empty() { vec![0] } else { prefix.clone() };
            Ok(WatchQuery { key, end: prefix_end(prefix), previous })
        }
        (None, None) => {
            let help = "pass a key, or `--prefix`; an empty prefix matches all keys";
            Err(BadArgument::invalid("key", "is missing", help).into())
        }
        (Some(_), Some(_)) => {
            Err(BadArgument::invalid("prefix", "cannot be combined with a key", "pass either a key or `--prefix`")
                .into())
        }
    }
}

/// Interval in which an idle watch asks up to which revision it has seen everything. Otherwise a compaction of
/// revisions without events of these keys would look like a gap.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Time after which a watch counts as established.
const STABLE_AFTER: Duration = Duration::from_secs(1);

struct WatchLimits {
    /// Number of events.
    changes: Option<usize>,
    /// Duration of the watch.
    duration: Option<Duration>,
    /// Longest time without a healthy member.
    outage: Duration,
}

/// Follows the events of keys through failures of members.
///
/// A watch is bound to one member. If that member fails, another watch starts at the first event that was not
/// delivered. A member that has been away serves old data for a moment, so a linearizable read comes first: the watch
/// only ever moves forward.
struct WatchReader {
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

impl WatchReader {
    /// Determines the first revision: the given one, or the one after the newest.
    async fn open(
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
        Ok(WatchReader {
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

    /// Sends all events until a limit is reached.
    async fn read_all(mut self) -> Result<()> {
        let mut stream = self.start_stream().await?;
        // The caller may now change keys, and will see these events.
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

    /// Sends the events of one stream. It returns if a limit is reached.
    async fn read_stream(&mut self, stream: &mut KeyChangeStream) -> Result<()> {
        // Some versions report their status only to root. Without the status, the server reports its progress every ten
        // minutes.
        let supports_progress = self.node.supports_watch_progress(self.cluster.call_deadline()).await.unwrap_or(false);
        let progress_interval = supports_progress.then_some(PROGRESS_INTERVAL);

        while self.remaining != Some(0) {
            let event = match self.until {
                None => stream.next(progress_interval).await?,
                Some(until) => match timeout_at(until.into(), stream.next(progress_interval)).await {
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
                    if let Some(remaining) = &mut self.remaining {
                        new.truncate(*remaining);
                        *remaining -= new.len();
                    }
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
        let stream = self.node.follow_changes(&self.query, next, self.cluster.limits().for_request()).await?;
        if stream.cluster_id() != self.cluster_id {
            return Err(WatchError::OtherCluster { expected: self.cluster_id, found: stream.cluster_id() }.into());
        }
        Ok(stream)
    }

    /// Checks that the revision before the next one is readable. A server accepts a watch from the compacted revision
    /// itself, but some versions have removed the deletions at that revision.
    async fn check_not_compacted(&self, next: Revision) -> Result<()> {
        let query =
            RangeQuery { revision: (next.0 - 1).max(1), ..build_probe(&self.query, ReadConsistency::Serializable) };
        match self.node.read_range(&query, self.cluster.call_deadline()).await {
            Err(error) if error.code() == codes::COMPACTED => {
                let compacted =
                    self.node.compacted_revision(&query.key, self.cluster.call_deadline()).await.ok().flatten();
                Err(WatchError::Compacted { next, compacted }.into())
            }
            // This member may not have reached the revision yet. Then it has not compacted it either.
            Err(error) if error.code() == codes::FUTURE_REVISION => Ok(()),
            response => response.map(drop),
        }
    }

    /// Starts a stream on any healthy member, as soon as there is one. Returns nothing if the watch has reached its end
    /// meanwhile.
    async fn restart_stream(&mut self, mut error: Error, since: Instant) -> Result<Option<KeyChangeStream>> {
        loop {
            if !is_transient(&error) {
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
            return Err(WatchError::RevisionDecreased { newest, seen }.into());
        }

        self.node = node;
        self.start_stream().await
    }
}

/// Returns whether an error is transient. Members that restart have forgotten the user's token, and some then deny the
/// permission instead of asking for another one.
fn is_transient(error: &Error) -> bool {
    error.is_retryable()
        || matches!(error.code(), codes::NOT_LEADER | codes::UNAUTHENTICATED | codes::PERMISSION_DENIED)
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

// The position up to which all events were delivered. After an interruption, the watch resumes from there.

/// Position in the event stream. A transaction produces many events at one revision, which arrive in parts, so the
/// revision alone is not enough.
#[derive(Debug, Clone, PartialEq, Eq)]
struct WatchPosition {
    /// First revision that is not complete yet.
    revision: Revision,
    /// Number of its events that were delivered.
    delivered: usize,
    /// Number of events that the current stream repeats.
    repeated: usize,
}

impl WatchPosition {
    /// Starts before the events of a revision.
    fn before(revision: Revision) -> Self {
        WatchPosition { revision, delivered: 0, repeated: 0 }
    }

    /// Returns the revision from which the next stream starts.
    fn revision(&self) -> Revision {
        self.revision
    }

    /// Records that a new stream begins. It repeats the events of an incomplete revision. Their order is the same,
    /// because etcd stores it.
    fn begin_stream(&mut self) {
        self.repeated = self.delivered;
    }

    /// Returns the received events that were not delivered before. `whole` says that the last revision is complete.
    fn accept_changes(&mut self, changes: Vec<KeyChange>, whole: bool) -> Vec<KeyChange> {
        let mut new = Vec::with_capacity(changes.len());
        for change in changes {
            if change.revision > self.revision {
                *self = WatchPosition::before(change.revision);
            }
            if self.repeated > 0 {
                self.repeated -= 1;
                continue;
            }
            self.delivered += 1;
            new.push(change);
        }

        if whole {
            self.accept_progress(self.revision);
        }
        new
    }

    /// Records that all events up to a revision have arrived.
    fn accept_progress(&mut self, reached: Revision) {
        if reached >= self.revision {
            *self = WatchPosition::before(Revision(reached.0.saturating_add(1)));
        }
    }
}

/// The watch ended before the user ended it.
#[derive(Debug, thiserror::Error, ErrorInfo)]
enum WatchError {
    #[error("the watch was interrupted and could not be resumed on any member in time")]
    #[info(code = source.code(), endpoint = source.endpoint())]
    #[help(
        "to continue without a gap, watch again with `--revision {next}`{}",
        source.help().map(|help| format!("; {help}")).unwrap_or_default()
    )]
    Interrupted { next: Revision, source: Error },
    #[error("events since revision {next} may be missing, because the history was compacted{}", describe_compacted(*compacted))]
    #[info(code = "compacted")]
    #[help(
        if let Some(compacted) = compacted,
        "read the current keys with `keys`; the oldest revision to watch from is {}", compacted.0 + 1
    )]
    #[help("read the current keys with `keys`, and start a new watch")]
    Compacted { next: Revision, compacted: Option<Revision> },
    #[error("revision {given} does not exist yet: the newest is {newest}")]
    #[info(code = "future_revision", argument = "revision")]
    #[help("the next revision is {}; omit `--revision` to watch only new events", newest.0 + 1)]
    FutureRevision { given: Revision, newest: Revision },
    #[error("the endpoints now belong to a different cluster: {found} instead of {expected}")]
    #[info(code = "cluster_mismatch")]
    #[help("a restored cluster has a new ID: read its keys with `keys`, and start a new watch")]
    OtherCluster { expected: ClusterId, found: ClusterId },
    /// The cluster lost revisions that the watch has returned, for example because it was restored.
    #[error(
        "the cluster is at revision {newest}, but the watch had already reached {seen}: the cluster was restored from older data"
    )]
    #[info(code = "revision_lost")]
    #[help("read the current keys with `keys`, and start a new watch")]
    RevisionDecreased { newest: Revision, seen: Revision },
}

fn describe_compacted(compacted: Option<Revision>) -> String {
    compacted.map_or_else(String::new, |compacted| format!(" to revision {compacted}"))
}

#[cfg(test)]
mod tests {
    use etcdsh_base::args::from_record;
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_base::value::{Record, Value};

    use super::*;

    fn query(key: Option<&str>, prefix: Option<&str>) -> Result<WatchQuery> {
        let mut given: Record = [("previous", Value::Bool(false)), ("wait", Value::from("1min"))].into_iter().collect();
        for (name, text) in [("key", key), ("prefix", prefix)] {
            given.insert(name, text.map_or(Value::Null, Value::from));
        }
        for name in ["revision", "at", "limit", "duration"] {
            given.insert(name, Value::Null);
        }
        build_query(&from_record(given)?)
    }

    #[test]
    fn key_or_prefix_selects_the_keys() {
        let range = |query: WatchQuery| (query.key, query.end);
        assert_eq!(range(query(Some("/a"), None).unwrap()), (b"/a".to_vec(), vec![]));
        assert_eq!(range(query(None, Some("/a/")).unwrap()), (b"/a/".to_vec(), b"/a0".to_vec()));
        assert_eq!(range(query(None, Some("")).unwrap()), (vec![0], vec![0]));
        let errors = [
            query(None, None).unwrap_err(),
            query(Some("a"), Some("a")).unwrap_err(),
            query(Some(""), None).unwrap_err(),
            check_first_revision(Some(0)).unwrap_err(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @r"
        invalid_argument (key):
          help: `--prefix`
        invalid_argument (prefix):
          help: `--prefix`
        invalid_argument (key):
          help: `keys`
        invalid_argument (revision): 1
          help: `--revision`
        ");
    }

    // The position up to which all events were delivered. After an interruption, the watch resumes from there.

    /// Creates an event for each number, as REVISION.INDEX.
    fn make_changes(numbers: &[(i64, u8)]) -> Vec<KeyChange> {
        let change = |(revision, index): &(i64, u8)| KeyChange {
            revision: Revision(*revision),
            key: vec![*index],
            put: None,
            previous: None,
        };
        numbers.iter().map(change).collect()
    }

    fn accept(position: &mut WatchPosition, numbers: &[(i64, u8)], whole: bool) -> Vec<(i64, u8)> {
        let new = position.accept_changes(make_changes(numbers), whole);
        new.iter().map(|change| (change.revision.0, change.key[0])).collect()
    }

    #[test]
    fn interrupted_revision_is_continued_after_its_last_delivered_change() {
        let mut position = WatchPosition::before(Revision(5));
        position.begin_stream();
        assert_eq!(accept(&mut position, &[(5, 0), (7, 0), (7, 1)], false), [(5, 0), (7, 0), (7, 1)]);
        assert_eq!(position.revision(), Revision(7));
        // Two interruptions, the first of them before anything new arrived.
        position.begin_stream();
        assert_eq!(accept(&mut position, &[(7, 0)], false), []);
        position.begin_stream();
        assert_eq!(accept(&mut position, &[(7, 0), (7, 1), (7, 2)], false), [(7, 2)]);
        assert_eq!(accept(&mut position, &[(7, 3)], true), [(7, 3)]);
        assert_eq!(position, WatchPosition::before(Revision(8)));
    }

    #[test]
    fn later_revision_completes_the_one_before() {
        let mut position = WatchPosition::before(Revision(1));
        accept(&mut position, &[(3, 0)], false);
        assert_eq!(accept(&mut position, &[(4, 0)], false), [(4, 0)]);
        position.begin_stream();
        assert_eq!(accept(&mut position, &[(4, 0), (4, 1), (6, 0)], true), [(4, 1), (6, 0)]);
        assert_eq!(position.revision(), Revision(7));
    }

    #[test]
    fn progress_moves_forward_only() {
        let mut position = WatchPosition::before(Revision(5));
        // A member that lags behind reports an older revision.
        position.accept_progress(Revision(3));
        assert_eq!(position.revision(), Revision(5));
        position.accept_progress(Revision(9));
        assert_eq!(position, WatchPosition::before(Revision(10)));
    }

    #[test]
    fn errors_say_from_where_to_watch_again() {
        let revision = Revision;
        let errors: [Error; 6] = [
            WatchError::Interrupted { next: revision(7), source: Error::internal("x") }.into(),
            WatchError::Compacted { next: revision(7), compacted: Some(revision(20)) }.into(),
            WatchError::Compacted { next: revision(7), compacted: None }.into(),
            WatchError::FutureRevision { given: revision(90), newest: revision(20) }.into(),
            WatchError::OtherCluster { expected: ClusterId(0xa1), found: ClusterId(0xb2) }.into(),
            WatchError::RevisionDecreased { newest: revision(5), seen: revision(20) }.into(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @r"
        internal:
          because:
          help: `--revision 7`
        compacted: 20 7
          help: 21 `keys`
        compacted: 7
          help: `keys`
        future_revision (revision): 20 90
          help: 21 `--revision`
        cluster_mismatch: a1 b2
          help: `keys`
        revision_lost: 20 5
          help: `keys`
        ");
    }
}
