//! Watch: key events from a revision on, in order.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::proto::{PbEvent, PbResponseHeader, PbWatchResponse};
use etcd_client::{ConnectOptions, Error as EtcdError, WatchFilterType, WatchOptions, WatchStream};
use futures_util::future::BoxFuture;

use super::call::{CallKind, MAX_RESPONSE, ResponseStream};
use super::error::{RpcError, RpcFailure};
use super::keys::{KeyValue, RangeQuery, to_key_value};
use super::message_splitter::{SplitLevel, SplittingService};
use super::node::{Node, ReadConsistency, create_client};
use super::rights::ignore_denial;
use crate::codes;
use crate::error::{Error, Result, SendState};
use crate::id::{ClusterId, Revision};
use crate::version::Version;
use crate::wait;

/// Versions from which a server responds to a progress request only after the watch has caught up. Older ones respond
/// at once with the newest revision, while older events are still to come (etcd issue 15220).
const WATCH_PROGRESS_SINCE: [Version; 2] = [Version::new(3, 4, 25), Version::new(3, 5, 8)];
/// Time without an event after which a watch would end. Lost connections are found by the pings of HTTP/2.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);
/// First key of the store, and end of an unlimited range.
const ZERO_KEY: [u8; 1] = [0];

impl Node {
    /// Returns true if the server is known to report the progress of a watch correctly. A gRPC proxy does not pass the
    /// request on.
    pub async fn supports_watch_progress(&self, deadline: Instant) -> Result<bool> {
        let Some(status) = ignore_denial(self.member_status(deadline).await)? else { return Ok(false) };
        let is_new = Version::parse(&status.version).is_some_and(|version| version.has_backport(&WATCH_PROGRESS_SINCE));
        Ok(is_new && !self.is_grpc_proxy(deadline).await)
    }

    async fn is_grpc_proxy(&self, deadline: Instant) -> bool {
        let listed = self.list_members(ReadConsistency::Serializable, deadline).await;
        listed.is_err_and(|error| error.code() == codes::GRPC_PROXY)
    }

    /// Watches a server that may not report its progress, in a way that still reveals the end of the history. Every
    /// revision has an event for some key, so `all` keys are watched. If the user may not read them all, the stream has
    /// only the keys from `key` to `end`, and determines its progress itself.
    pub async fn watch_without_progress(
        self: &Arc<Self>,
        all: WatchScope<'_>,
        (key, end): (&[u8], &[u8]),
        from: Revision,
        idle: Duration,
    ) -> Result<KeyChangeStream> {
        match self.watch_changes(all, from, idle).await {
            Err(error)
                if error.code() == codes::PERMISSION_DENIED && !self.is_grpc_proxy(Instant::now() + idle).await => {}
            stream => return stream,
        }

        let own = if end.is_empty() { WatchScope::Key(key) } else { WatchScope::Range { key, end } };
        let marker = RoundMarker { key: key.to_vec(), ..RoundMarker::default() };
        Ok(KeyChangeStream { marker: Some(marker), ..self.watch_changes(own, from, idle).await? })
    }

    /// Watches a key, or all keys, from a revision on, until the stream is dropped. Each response, including the first,
    /// must arrive within `idle`.
    ///
    /// # Errors
    /// The first response timed out, or the server refused.
    pub async fn watch_changes(
        self: &Arc<Self>,
        scope: WatchScope<'_>,
        from: Revision,
        idle: Duration,
    ) -> Result<KeyChangeStream> {
        let options = WatchOptions::new().with_start_revision(from.0);
        // A server splits the events of one revision in quadratic time: 100,000 deletions keep it busy for minutes. So
        // only watches that get few events per revision, or large values, ask for parts.
        let (key, options) = match scope {
            WatchScope::Key(key) => (key, options.with_fragment()),
            WatchScope::All => (&ZERO_KEY[..], options.with_range(ZERO_KEY).with_fragment()),
            WatchScope::Deletions { key, end } => {
                let options = options.with_filters([WatchFilterType::NoPut]);
                (key, if end.is_empty() { options } else { options.with_range(end) })
            }
            WatchScope::Range { key, end } => (key, options.with_range(end)),
        };
        self.open_watch(ConnectOptions::new(), key, &options, from, idle, idle).await
    }

    /// Watches keys from a revision on, without an idle timeout. The watch fails if the member loses its leader,
    /// because it would otherwise receive no events while the other members continue.
    ///
    /// # Errors
    /// The server did not confirm the watch within `timeout`, or refused it.
    pub async fn follow_changes(
        self: &Arc<Self>,
        query: &WatchQuery,
        from: Revision,
        timeout: Duration,
    ) -> Result<KeyChangeStream> {
        let mut options = WatchOptions::new().with_start_revision(from.0).with_progress_notify();
        if !query.end.is_empty() {
            options = options.with_range(query.end.clone());
        }
        if query.previous {
            options = options.with_prev_key();
        }

        let connect = ConnectOptions::new().with_require_leader(true);
        let stream = self.open_watch(connect, &query.key, &options, from, timeout, FOREVER).await?;
        Ok(KeyChangeStream { endless: true, ..stream })
    }

    /// Opens a watch. `timeout` is for its confirmation, and `idle` for each further response. A transaction can cause
    /// millions of events, which arrive in one message, so messages are split while they arrive.
    async fn open_watch(
        self: &Arc<Self>,
        connect: ConnectOptions,
        key: &[u8],
        options: &WatchOptions,
        from: Revision,
        timeout: Duration,
        idle: Duration,
    ) -> Result<KeyChangeStream> {
        let client = create_client(SplittingService(self.channel_service(), SplitLevel::Changes), Some(connect))?;
        let ask = || async {
            let mut watches = client.watch_client().max_decoding_message_size(MAX_RESPONSE);
            let mut stream = watches.watch(key, Some(options.clone())).await?;
            require_response(&mut stream).await.map(|first| (stream, first))
        };
        let ((stream, first), opened) = self.open_call("Watch", CallKind::Read, Instant::now() + timeout, ask).await?;

        let incoming = ResponseStream::new(self, opened, "the next watch events", idle);
        let cluster_id = ClusterId(first.header.as_ref().map_or(0, |header| header.cluster_id));
        let start_revision = Revision(first.header.as_ref().map_or(0, |header| header.revision.max(0)));
        // The response that confirms the watch has no events.
        let first = if first.created && !first.canceled { None } else { Some(first) };
        Ok(KeyChangeStream {
            incoming,
            stream,
            first,
            from: from.0,
            cluster_id,
            start_revision,
            endless: false,
            is_within: false,
            marker: None,
        })
    }
}

/// Reads a response of a watch that must not end without one.
async fn require_response(stream: &mut WatchStream) -> Result<PbWatchResponse, EtcdError> {
    let answer = read_response(stream, None).await?;
    answer.ok_or_else(|| EtcdError::WatchError("the watch ended without a response".to_owned()))
}

/// Returns an error if the server cancelled the watch, except after a compaction. It reports this in a normal response.
fn check_cancelled(answer: PbWatchResponse) -> Result<PbWatchResponse, EtcdError> {
    if answer.canceled && answer.compact_revision == 0 {
        return Err(EtcdError::GRpcStatus(tonic::Status::unknown(answer.cancel_reason)));
    }
    Ok(answer)
}

/// Keys to watch.
#[derive(Debug, Clone, Copy)]
pub enum WatchScope<'k> {
    /// A single key.
    Key(&'k [u8]),
    /// All keys.
    All,
    /// All keys from `key` up to `end`, as in a [`RangeQuery`].
    Range { key: &'k [u8], end: &'k [u8] },
    /// Deletions only, of a range as in `Range`, or of one key if the end is empty.
    Deletions { key: &'k [u8], end: &'k [u8] },
}

/// Keys to follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchQuery {
    /// Key, or first key of a range.
    pub key: Vec<u8>,
    /// End of the range, exclusive: empty for a single key, one zero byte for no end.
    pub end: Vec<u8>,
    /// Return the key as it was before each event.
    pub previous: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyChange {
    pub revision: Revision,
    pub key: Vec<u8>,
    /// New value; `None` if the key was deleted.
    pub put: Option<KeyValue>,
    /// Key before the event, if it was requested and existed.
    pub previous: Option<KeyValue>,
}

#[derive(Debug)]
pub enum WatchEvent {
    /// Events, in order. Those of one revision can arrive in several parts; `whole` says that the last revision is
    /// complete.
    Changes { changes: Vec<KeyChange>, whole: bool },
    /// All events up to this revision have arrived.
    Progress(Revision),
    /// The store was compacted to this revision, so the next events are lost. The watch has ended.
    Compacted(Revision),
}

/// Finds out when a watch has caught up. A server sends old events in rounds, for up to 512 watches at once, and begins
/// each round by ending the watches of compacted revisions. Two such ends without an event between them enclose a round
/// with nothing left to send.
#[derive(Default)]
struct RoundMarker {
    key: Vec<u8>,
    /// A marking watch has not ended yet.
    is_open: bool,
    /// The header of the first marking watch. The server had this revision before all counted rounds.
    header: Option<PbResponseHeader>,
    /// Rounds that began since the last event.
    quiet_rounds: u8,
    /// The server refuses marking watches. Only releases that report their progress do.
    is_refused: bool,
}

impl RoundMarker {
    /// A store that was never compacted counts as compacted at -1.
    const ALWAYS_COMPACTED: i64 = -2;

    /// Returns the next response of the watch itself, or one with its progress.
    async fn read_response(&mut self, stream: &mut WatchStream) -> Result<Option<PbWatchResponse>, EtcdError> {
        while !self.is_refused {
            if self.quiet_rounds >= 2 {
                self.quiet_rounds = 0;
                return Ok(Some(PbWatchResponse { header: self.header.take(), ..PbWatchResponse::default() }));
            }
            if !self.is_open {
                self.is_open = true;
                let options = WatchOptions::new().with_start_revision(Self::ALWAYS_COMPACTED);
                stream.watch(self.key.clone(), Some(options)).await?;
            }

            let Some(answer) = stream.message().await?.map(|message| message.0) else { return Ok(None) };
            if answer.created && !answer.canceled {
                self.header = self.header.or(answer.header);
            } else if answer.created && answer.cancel_reason.contains("compacted") {
                self.is_refused = true;
            } else if !answer.created && answer.canceled && answer.watch_id > 0 {
                // A marking watch has ended. The watch itself is the first of its stream, with the ID 0.
                self.is_open = false;
                self.quiet_rounds += 1;
            } else {
                self.quiet_rounds = 0;
                return check_cancelled(answer).map(Some);
            }
        }
        read_response(stream, Some(wait::MAX_PAUSE)).await
    }
}

/// Waits for the next response, and meanwhile requests the progress in an interval.
async fn read_response(
    stream: &mut WatchStream,
    ask_every: Option<Duration>,
) -> Result<Option<PbWatchResponse>, EtcdError> {
    loop {
        tokio::select! {
            biased;
            message = stream.message() => return message?.map(|message| check_cancelled(message.0)).transpose(),
            // A server that has not caught up ignores the request.
            () = wait::sleep(ask_every.unwrap_or_default()), if ask_every.is_some() => {}
        }
        stream.request_progress().await?;
    }
}

/// Stream of watch events.
pub struct KeyChangeStream {
    incoming: ResponseStream,
    stream: WatchStream,
    first: Option<PbWatchResponse>,
    /// Lower bound of the revisions still to come.
    from: i64,
    cluster_id: ClusterId,
    start_revision: Revision,
    /// The server ends the stream only when it stops.
    endless: bool,
    /// More parts of the last response follow. They have no header.
    is_within: bool,
    marker: Option<RoundMarker>,
}

impl KeyChangeStream {
    /// Returns the cluster that confirmed the watch. The stream is one connection, so it stays the same.
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster_id
    }

    /// Returns the revision that the member had when it confirmed the watch.
    pub fn start_revision(&self) -> Revision {
        self.start_revision
    }

    /// Returns whether the stream reports its progress without being asked.
    pub fn finds_progress(&self) -> bool {
        self.marker.is_some()
    }

    /// Waits for the next event. If `ask_every` is given, it requests the progress in this interval until the server
    /// responds.
    ///
    /// # Errors
    /// The next event timed out, the connection was lost, or the response is invalid.
    pub async fn next(&mut self, ask_every: Option<Duration>) -> Result<WatchEvent> {
        let answer = match (self.first.take(), &mut self.marker) {
            (Some(first), _) => Some(first),
            (None, Some(marker)) => self.incoming.next_message(marker.read_response(&mut self.stream)).await?,
            (None, None) => self.incoming.next_message(read_response(&mut self.stream, ask_every)).await?,
        };
        let node = &self.incoming.node;
        let Some(answer) = answer else {
            if !self.endless {
                return Err(node.invalid_response("the watch ended unexpectedly").into());
            }
            let source = Arc::new(std::io::ErrorKind::UnexpectedEof.into());
            let failure = RpcFailure::ConnectionLost { during: "during the watch", source };
            return Err(RpcError::new(node.endpoint(), SendState::Maybe, failure).into());
        };

        let is_part = self.is_within && answer.header.is_none();
        self.is_within = answer.fragment;
        let reached = if is_part { Revision(0) } else { node.read_revision(answer.header)? };
        if answer.canceled {
            let compacted = node.check_not_negative("compacted revision", answer.compact_revision)?;
            return Ok(WatchEvent::Compacted(Revision(compacted)));
        }
        if answer.events.is_empty() {
            return Ok(WatchEvent::Progress(reached));
        }

        let mut changes = Vec::with_capacity(answer.events.len());
        for event in answer.events {
            let change = to_key_change(event)
                .ok_or_else(|| node.invalid_response("a watch event is neither a put nor a delete"))?;
            if change.revision.0 < self.from {
                return Err(node.invalid_response("the watch events are not in order").into());
            }
            self.from = change.revision.0;
            changes.push(change);
        }
        Ok(WatchEvent::Changes { changes, whole: !answer.fragment })
    }

    /// Creates an error for a missing event.
    pub fn missing_change(&self, revision: Revision) -> Error {
        self.incoming.node.invalid_response(format!("the watch event for revision {revision} is missing")).into()
    }
}

fn to_key_change(event: PbEvent) -> Option<KeyChange> {
    let pair = event.kv?;
    let revision = Revision(pair.mod_revision);
    let key = pair.key.clone();
    let previous = event.prev_kv.map(to_key_value);
    match event.r#type {
        0 => Some(KeyChange { revision, key, put: Some(to_key_value(pair)), previous }),
        1 => Some(KeyChange { revision, key, put: None, previous }),
        _ => None,
    }
}

// Compacted revision of the store. No cheap call returns it: `HashKV` does, but it reads the whole store.

impl Node {
    /// Returns the compacted revision; `None` if nothing was compacted. It needs one read and, after a compaction, one
    /// watch. A server cancels a watch on a compacted revision and reports the compacted revision. It checks such
    /// watches every 100 ms, so this takes that long.
    ///
    /// # Errors
    /// `permission_denied` if the user may not read `key`, which need not exist.
    pub fn compacted_revision<'a>(
        &'a self,
        key: &'a [u8],
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<Revision>>> {
        Box::pin(async move {
            let first = RangeQuery {
                key: key.into(),
                end: Vec::new(),
                revision: 1,
                limit: 1,
                keys_only: true,
                count_only: true,
                consistency: ReadConsistency::Serializable,
            };
            match self.read_range(&first, deadline).await {
                Ok(_) => return Ok(None),
                Err(error) if error.code() == codes::COMPACTED => {}
                Err(error) => return Err(error),
            }

            let ask = || async {
                let options = WatchOptions::new().with_start_revision(1);
                let mut watch = self.client.watch_client().watch(key, Some(options)).await?;
                loop {
                    let answer = require_response(&mut watch).await?;
                    if answer.canceled {
                        return Ok(answer);
                    }
                }
            };
            let answer = self.send_read("Watch", deadline, ask).await?;
            self.check_header(answer.header)?;
            Ok(Some(Revision(self.check_not_negative("compacted revision", answer.compact_revision)?)))
        })
    }
}
