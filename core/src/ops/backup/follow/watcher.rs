//! Records the changes of a cluster on the local disk. It waits for nothing else, so that the watch is never held up.
//!
//! Each connection starts at the last known revision, not at the next one. A server loses events of the revision at which it was compacted
//! without an error. And the repeated revision shows whether the cluster still has the same history.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{BufWriter, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::block_in_place;

use super::super::chain::{ChainEnd, ChainId, FollowerPause};
use super::spool::{ChainPosition, EventDigest, SpoolFolder};
use crate::change::actions::save_snapshot::choose_member;
use crate::codes;
use crate::context::CancelToken;
use crate::format::changes::{ChangeEvent, ChangeWriter, LeaseLookup};
use crate::ops::prelude::*;
use crate::profile::Profile;
use crate::rpc::{EncodedEvent, EventBatch, EventStream};
use crate::wait::sleep;

/// The interval in which the open segment is flushed to the disk.
const SYNC_INTERVAL: Duration = Duration::from_millis(400);
/// The age and the size at which a segment with changes is sealed.
const SEAL_AGE: Duration = Duration::from_secs(5);
const SEAL_SIZE: u64 = 4 << 20;
/// The age at which a segment without changes is sealed.
pub(super) const IDLE_SEAL_AGE: Duration = Duration::from_secs(3600);
/// The pause between two linearizable reads.
const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// The time for which a member that is behind may send nothing: before its first event, and later.
const FIRST_SILENCE: Duration = Duration::from_secs(10);
const LATER_SILENCE: Duration = Duration::from_secs(3);
/// The time that a stopped follower waits for the last changes.
const STOP_WAIT: Duration = Duration::from_secs(3);
/// The difference between the clock and the time that has passed, from which times in a chain would be wrong.
const MAX_CLOCK_JUMP: i64 = 10_000 * MILLISECOND;
pub(super) const MILLISECOND: i64 = 1_000_000;
/// The size of unsent segments at which no more are written. The disk may be that of a member.
const MAX_UNSENT: ByteSize = ByteSize(1_000_000_000);
const MAX_KNOWN_LEASES: usize = 50_000;
const MAX_LEASE_QUESTIONS: usize = 16;

/// The state that the parts of a follower share.
#[derive(Default)]
pub(super) struct FollowState {
    /// The chain that is being recorded.
    pub(super) chain: Option<ChainId>,
    /// The chain is known to be that of the cluster up to this time.
    pub(super) confirmed: Option<UtcTimestamp>,
    pub(super) watched: Option<MemberId>,
    /// The first connection whose hash was not compared yet, and the revision that the cluster had at the last one.
    pub(super) unchecked: Option<(ChainEnd, Revision)>,
    /// A chain whose hash differs from the cluster's.
    pub(super) rejected: Option<ChainId>,
    pub(super) unsent: ByteSize,
    pub(super) revisions: i64,
    pub(super) bases: i64,
    pub(super) gaps: i64,
}

pub(super) struct FollowShared {
    pub(super) cluster: Arc<Cluster>,
    pub(super) spool: SpoolFolder,
    pub(super) recipients: Vec<String>,
    pub(super) max_lag: i64,
    pub(super) events: UnboundedSender<OperationEvent>,
    pub(super) state: Mutex<FollowState>,
}

impl FollowShared {
    pub(super) fn lock_state(&self) -> MutexGuard<'_, FollowState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn warn(&self, message: String) {
        let _ = self.events.send(OperationEvent::Warning { message });
    }

    pub(super) fn inform(&self, message: String) {
        let _ = self.events.send(OperationEvent::Summary { message });
    }
}

/// Reports a failure that is tried again: at once, and then once a minute.
#[derive(Default)]
pub(super) struct RepeatedFailure(Option<(Instant, &'static str)>);

impl RepeatedFailure {
    pub(super) fn report(&mut self, shared: &FollowShared, effect: &str, error: &Error) {
        if self.0.is_none_or(|(time, code)| code != error.code() || time.elapsed() > Duration::from_secs(60)) {
            self.0 = Some((Instant::now(), error.code()));
            shared.warn(format!("{effect}: {}", error.to_single_line()));
        }
    }

    /// Returns true if there was a failure.
    pub(super) fn clear(&mut self) -> bool {
        self.0.take().is_some()
    }
}

/// Returns the time in whole milliseconds, as names have it.
pub(super) fn read_clock() -> UtcTimestamp {
    UtcTimestamp(UtcTimestamp::now().0 / MILLISECOND * MILLISECOND)
}

enum WatchEnd {
    Stopped,
    /// Another connection continues the chain.
    Reconnect(String),
    /// The chain cannot be continued.
    Gap(String),
}

/// Records changes until it is stopped, through all failures.
pub(super) async fn record_changes(shared: Arc<FollowShared>, stop: CancelToken) {
    let (mut failure, mut is_hurried) = (RepeatedFailure::default(), false);
    loop {
        let ended = watch_once(&shared, &stop, is_hurried, &mut failure).await;
        // A member that hangs must not delay the next connection, but a slow network needs the whole timeout.
        is_hurried = !is_hurried || shared.lock_state().watched.is_some();
        shared.lock_state().watched = None;
        let ended = ended.and_then(|end| match end {
            WatchEnd::Stopped => Ok(()),
            WatchEnd::Reconnect(reason) => {
                shared.inform(format!("the watch starts again: {reason}"));
                Ok(())
            }
            WatchEnd::Gap(reason) => block_in_place(|| end_chain(&shared, &reason)),
        });
        if let Err(error) = &ended {
            failure.report(&shared, "no changes are recorded until this is over", error);
        }
        let pause = Duration::from_millis(match &ended {
            Ok(()) => 50,
            // Each new watch makes the member read all that is missing.
            Err(error) if matches!(error.code(), codes::DISK_FULL | codes::FILE_FAILED) => 3_000,
            Err(_) => 300,
        });
        if stop.run_until_cancelled(sleep(pause)).await.is_none() {
            return;
        }
    }
}

fn end_chain(shared: &FollowShared, reason: &str) -> Result<()> {
    let Some(last) = shared.spool.recover()? else { return Ok(()) };
    shared.spool.remove_position()?;
    let mut state = shared.lock_state();
    (state.chain, state.confirmed, state.unchecked, state.gaps) = (None, None, None, state.gaps + 1);
    let (time, revision) = (crate::units::format_rfc3339(last.time.0), last.revision);
    shared.warn(format!("there is a gap after revision {revision} at {time}, and a new base is saved: {reason}"));
    Ok(())
}

async fn watch_once(
    shared: &FollowShared,
    stop: &CancelToken,
    is_hurried: bool,
    failure: &mut RepeatedFailure,
) -> Result<WatchEnd> {
    let position = block_in_place(|| shared.spool.recover())?;
    check_unsent(shared)?;
    let Some(source) = stop.run_until_cancelled(WatchSource::find(shared, is_hurried)).await.transpose()? else {
        return Ok(WatchEnd::Stopped);
    };
    if let Some(reason) = position.as_ref().and_then(|position| source.find_gap(shared, position)) {
        return Ok(WatchEnd::Gap(reason));
    }
    let from = position.as_ref().map_or(source.revision, |position| position.revision);
    let stream = source.node.watch_events(from, shared.cluster.call_deadline()).await?;
    if stream.cluster_id() != source.cluster_id {
        return Ok(WatchEnd::Reconnect("the member belongs to another cluster now".to_owned()));
    }
    let position = block_in_place(|| source.prepare_position(shared, position))?;
    failure.clear();
    shared.inform(format!("following {} from revision {from}", source.name));
    let mut recorder = ChangeRecorder::start(shared, &source, position)?;
    let end = recorder.record_stream(stream, stop).await;
    let flushed = block_in_place(|| recorder.flush_segment());
    let end = end?;
    flushed.map(|()| end)
}

fn check_unsent(shared: &FollowShared) -> Result<()> {
    let unsent = shared.lock_state().unsent;
    if unsent < MAX_UNSENT {
        return Ok(());
    }
    Err(shared.spool.explain(std::io::Error::other(format!("{unsent} already wait to be sent"))))
}

/// The member to watch, and other connections for questions.
struct WatchSource {
    cluster_id: ClusterId,
    member: MemberId,
    name: String,
    node: Arc<Node>,
    questions: Cluster,
    /// The revision of a linearizable read.
    revision: Revision,
}

impl WatchSource {
    async fn find(shared: &FollowShared, is_hurried: bool) -> Result<Self> {
        let profile = shared.cluster.profile();
        let timeout = if is_hurried { profile.timeout.min(Duration::from_secs(1)) } else { profile.timeout };
        let view = observe_cluster(&Arc::new(shared.cluster.with_timeout(timeout)), ObserveDepth::Reads).await?;
        let view = view.require_access()?;
        let (chosen, _) = choose_member(&view, None, None)?;
        let endpoint = chosen.endpoint.as_ref().ok_or_else(|| Error::internal("a serving member has no endpoint"))?;
        let leader = view.find_leader().map(|leader| leader.member.id);
        let mut voters = view.list_serving_voters();
        voters.sort_by_key(|voter| (Some(voter.member.id) != leader, voter.member.id == chosen.member.id));
        let endpoints = voters.iter().filter_map(|voter| voter.endpoint.clone()).collect();
        let questions = Cluster::new(Profile { endpoints, cluster_id: Some(view.cluster_id), ..profile.clone() })?;
        Ok(WatchSource {
            cluster_id: view.cluster_id,
            member: chosen.member.id,
            name: chosen.member.display_name(),
            node: shared.cluster.node(endpoint)?,
            revision: read_revision(&questions).await?,
            questions,
        })
    }

    /// Returns the reason why the cluster does not continue a chain.
    fn find_gap(&self, shared: &FollowShared, position: &ChainPosition) -> Option<String> {
        if position.id.cluster_id != self.cluster_id {
            Some(format!("the endpoints lead to cluster {} now, as after a restore", self.cluster_id))
        } else if self.revision < position.revision {
            Some(format!("the cluster has only revision {}: it was restored, or has lost data", self.revision))
        } else if position.time.0 - read_clock().0 > MAX_CLOCK_JUMP {
            Some(CLOCK_JUMPED.to_owned())
        } else {
            find_common_gap(shared, position, self.revision.0 - position.revision.0)
        }
    }

    /// Begins a chain, or notes how one is resumed.
    fn prepare_position(&self, shared: &FollowShared, known: Option<ChainPosition>) -> Result<ChainPosition> {
        let (now, recipients) = (read_clock(), shared.recipients.clone());
        let Some(known) = known else {
            let first = ChainPosition { recipients, ..ChainPosition::start_chain(self.cluster_id, self.revision, now) };
            return shared.spool.seal_segment(&first, now);
        };
        let has_paused = self.revision > known.revision && now.0 - known.time.0 > 3_000 * MILLISECOND;
        let pause = has_paused.then_some(FollowerPause { from: known.time, to: now });
        let position = ChainPosition { recipients, pause, ..known };
        shared.spool.write_position(&position)?;
        let mut state = shared.lock_state();
        let here = ChainEnd { id: position.id, time: position.time, revision: position.revision };
        state.unchecked = Some((state.unchecked.map_or(here, |(first, _)| first), self.revision));
        Ok(position)
    }
}

const CLOCK_JUMPED: &str = "the clock of this machine has jumped";

/// Returns a reason to end a chain that applies before and during a watch.
fn find_common_gap(shared: &FollowShared, position: &ChainPosition, lag: i64) -> Option<String> {
    if shared.lock_state().rejected == Some(position.id) {
        return Some("the hash of the changes differs from the cluster's".to_owned());
    }
    (lag > shared.max_lag).then(|| format!("catching up with {lag} revisions would slow the cluster down"))
}

/// Builds a linearizable read that returns no data.
pub(super) fn build_probe() -> RangeQuery {
    let consistency = ReadConsistency::Linearizable;
    RangeQuery { key: vec![0], end: Vec::new(), revision: 0, limit: 1, keys_only: true, count_only: true, consistency }
}

async fn read_revision(cluster: &Cluster) -> Result<Revision> {
    let deadline = cluster.call_deadline();
    let ask = |node: Arc<Node>| async move { Ok(node.read_range(&build_probe(), deadline).await?.revision) };
    cluster.read_any(deadline, ask).await
}

/// A revision that the cluster had at a time or later.
#[derive(Clone, Copy)]
struct ProbeAnswer {
    time: UtcTimestamp,
    asked: Instant,
    revision: Revision,
}

async fn probe_after(cluster: &Cluster, pause: Duration) -> Result<ProbeAnswer> {
    sleep(pause).await;
    let (time, asked) = (read_clock(), Instant::now());
    Ok(ProbeAnswer { time, asked, revision: read_revision(cluster).await? })
}

/// Asks for the TTL of a lease until the cluster answers.
async fn ask_lease(cluster: &Cluster, (id, revision): (LeaseId, Revision)) -> LeaseLookup {
    loop {
        let deadline = cluster.call_deadline();
        let ask = |node: Arc<Node>| async move { node.read_granted_ttl(id, deadline).await };
        match cluster.read_any(deadline, ask).await {
            Ok(ttl) => return LeaseLookup { id: id.0.cast_signed(), ttl, revision: revision.0 },
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

/// Decides for which puts the cluster is asked about the lease. An ID can come back with another TTL, but only after all its keys have
/// left it. So an answer holds as long as one key stays.
#[derive(Default)]
struct KnownLeases {
    /// The revision of the question about each lease, and the TTL once it is known.
    answers: HashMap<i64, (i64, Option<i64>)>,
    /// The lease of each key that stands for one, by the hash of the key.
    witnesses: HashMap<u64, i64>,
    hasher: RandomState,
    questions: VecDeque<(LeaseId, Revision)>,
}

impl KnownLeases {
    /// Notes a change of a key, and returns the answer that applies to it, if that is known. A deletion has the lease 0.
    fn add_change(&mut self, key: &[u8], lease: i64, revision: i64) -> Option<LeaseLookup> {
        let key = self.hasher.hash_one(key);
        if let Some(left) = self.witnesses.get(&key).copied().filter(|known| *known != lease) {
            self.witnesses.remove(&key);
            self.answers.remove(&left);
        }
        if lease == 0 {
            return None;
        }
        if let Some((revision, ttl)) = self.answers.get(&lease) {
            return ttl.map(|ttl| LeaseLookup { id: lease, ttl, revision: *revision });
        }
        if self.answers.len() >= MAX_KNOWN_LEASES {
            self.answers.clear();
            self.witnesses.clear();
        }
        self.answers.insert(lease, (revision, None));
        self.witnesses.insert(key, lease);
        self.questions.push_back((LeaseId(lease.cast_unsigned()), Revision(revision)));
        None
    }

    fn add_answer(&mut self, answer: LeaseLookup) {
        if let Some((_, ttl)) = self.answers.get_mut(&answer.id).filter(|(revision, _)| *revision == answer.revision) {
            *ttl = Some(answer.ttl);
        }
    }
}

/// Writes the events of one connection.
struct ChangeRecorder<'r> {
    shared: &'r FollowShared,
    source: &'r WatchSource,
    sealed: ChainPosition,
    writer: ChangeWriter<BufWriter<File>>,
    /// The last revision that was written, and whether more of its events follow.
    revision: Revision,
    is_within: bool,
    /// The events of the sealed revision, while the server repeats them.
    repeated: Option<EventDigest>,
    has_events: bool,
    /// All changes that arrived up to this time are written.
    time: UtcTimestamp,
    /// The last reading of the clock.
    clock: (UtcTimestamp, Instant),
    /// The oldest probe whose revision has not arrived, and the revision of the newest.
    awaited: Option<ProbeAnswer>,
    newest: Revision,
    /// The last time at which the member sent events or was not behind.
    heard: Instant,
    /// The start of the last probe whose revision has arrived.
    caught_up: Option<Instant>,
    /// The time of the first record of the open segment.
    opened: Option<Instant>,
    synced: (Instant, u64),
    leases: KnownLeases,
}

impl<'r> ChangeRecorder<'r> {
    fn start(shared: &'r FollowShared, source: &'r WatchSource, sealed: ChainPosition) -> Result<Self> {
        let (writer, now) = (shared.spool.create_segment(&sealed)?, Instant::now());
        let mut state = shared.lock_state();
        (state.chain, state.watched) = (Some(sealed.id), Some(source.member));
        Ok(ChangeRecorder {
            shared,
            source,
            writer,
            revision: sealed.revision,
            is_within: false,
            repeated: None,
            has_events: false,
            time: sealed.time,
            clock: (read_clock(), now),
            awaited: None,
            newest: source.revision,
            heard: now,
            caught_up: None,
            opened: None,
            synced: (now, 0),
            leases: KnownLeases { questions: sealed.open_leases.iter().copied().collect(), ..KnownLeases::default() },
            sealed,
        })
    }

    async fn record_stream(&mut self, mut stream: EventStream, stop: &CancelToken) -> Result<WatchEnd> {
        let cluster = &self.source.questions;
        let (mut probe, mut answers) = (Box::pin(probe_after(cluster, PROBE_PAUSE)), FuturesUnordered::new());
        let (mut tick, mut stopped) = (Box::pin(sleep(SYNC_INTERVAL / 4)), None::<Instant>);
        loop {
            let free = MAX_LEASE_QUESTIONS.saturating_sub(answers.len()).min(self.leases.questions.len());
            answers.extend(self.leases.questions.drain(..free).map(|question| ask_lease(cluster, question)));
            let has_all = answers.is_empty() && self.caught_up >= stopped;
            if stopped.is_some_and(|since| has_all || since.elapsed() > STOP_WAIT) {
                return Ok(WatchEnd::Stopped);
            }
            let end = tokio::select! {
                batch = stream.next() => self.add_batch(batch?).await?,
                Some(answer) = answers.next() => self.add_lease(answer).map(|()| None)?,
                answer = &mut probe => {
                    probe = Box::pin(probe_after(cluster, PROBE_PAUSE));
                    self.add_probe(answer?)?
                }
                () = &mut tick => {
                    tick = Box::pin(sleep(SYNC_INTERVAL / 4));
                    self.check_member()?
                }
                () = stop.cancelled(), if stopped.is_none() => {
                    (stopped, probe) = (Some(Instant::now()), Box::pin(probe_after(cluster, Duration::ZERO)));
                    None
                }
            };
            if let Some(end) = end {
                return Ok(end);
            }
            self.save_if_due()?;
        }
    }

    /// Reads the clock; none if it has jumped. Times in a chain never decrease.
    fn read_steady_clock(&mut self) -> Option<UtcTimestamp> {
        let (before, since) = std::mem::replace(&mut self.clock, (read_clock(), Instant::now()));
        let expected = before.0.saturating_add(ElapsedTime::from(since.elapsed()).0);
        let is_steady = (self.clock.0.0 - expected).abs().max(self.time.0 - self.clock.0.0) <= MAX_CLOCK_JUMP;
        is_steady.then_some(self.clock.0)
    }

    async fn add_batch(&mut self, batch: EventBatch) -> Result<Option<WatchEnd>> {
        let (events, whole) = match batch {
            EventBatch::Compacted(compacted) if compacted > self.revision => {
                let reason = format!("the cluster was compacted to revision {compacted}, or restored");
                return Ok(Some(WatchEnd::Gap(reason)));
            }
            EventBatch::Compacted(_) => return Ok(Some(WatchEnd::Reconnect("the member cancelled it".to_owned()))),
            EventBatch::Events { events, .. } if events.is_empty() && !self.is_within && self.repeated.is_none() => {
                return Ok(None);
            }
            EventBatch::Events { events, whole } => (events, whole),
        };
        let Some(now) = self.read_steady_clock() else { return Ok(Some(WatchEnd::Gap(CLOCK_JUMPED.to_owned()))) };
        // The state at a confirmed time is final, so a later change needs a later time.
        let is_final = self.opened.is_none() && !self.is_within;
        let time = now.max(UtcTimestamp(self.time.0 + if is_final { MILLISECOND } else { 0 }));
        for EncodedEvent { kind, kv } in &events {
            if let Some(end) = self.add_event(time, ChangeEvent { is_deletion: *kind == 1, kv }).await? {
                return Ok(Some(end));
            }
        }
        if whole {
            if let Some(end) = self.compare_repeated().await? {
                return Ok(Some(end));
            }
            self.writer.end_revision().map_err(|source| self.shared.spool.explain(source))?;
            (self.is_within, self.has_events) = (false, true);
        }
        self.heard = Instant::now();
        self.confirm_probe().map(|()| None)
    }

    async fn add_event(&mut self, time: UtcTimestamp, event: ChangeEvent<'_>) -> Result<Option<WatchEnd>> {
        let pair = event.parse();
        let revision = Revision(pair.modified);
        if revision == self.sealed.revision && !self.has_events {
            self.repeated.get_or_insert_with(EventDigest::new).add_event(event);
            return Ok(None);
        }
        if let Some(end) = self.compare_repeated().await? {
            return Ok(Some(end));
        }
        if revision.0 == self.revision.0 + 1 {
            (self.revision, self.is_within, self.has_events) = (revision, true, true);
            self.shared.lock_state().revisions += 1;
        } else if revision > self.revision {
            let reason = format!("the member sent revision {revision} after revision {}", self.revision);
            return Ok(Some(if self.has_events { WatchEnd::Reconnect(reason) } else { WatchEnd::Gap(reason) }));
        } else if revision < self.revision || !self.is_within {
            // etcd 3.4 repeats revisions after it has received a raft snapshot.
            return Ok(None);
        }
        (self.time, self.opened) = (time, self.opened.or_else(|| Some(Instant::now())));
        let known = self.leases.add_change(pair.key, pair.lease, revision.0);
        let written = self.writer.write_event(time, revision.0, event);
        let written = written.and_then(|()| known.map_or(Ok(()), |answer| self.writer.write_lease(time, answer)));
        written.map(|()| None).map_err(|source| self.shared.spool.explain(source))
    }

    /// Compares the revision that the server has repeated with the sealed one.
    async fn compare_repeated(&mut self) -> Result<Option<WatchEnd>> {
        let Some(found) = self.repeated.take().map(EventDigest::finish) else { return Ok(None) };
        let Some(expected) = &self.sealed.last_events else {
            self.sealed.last_events = Some(found);
            return block_in_place(|| self.shared.spool.write_position(&self.sealed)).map(|()| None);
        };
        if *expected == found {
            return Ok(None);
        }
        // A compaction at this revision has removed some of its events. The hash is compared later.
        let compacted = self.source.node.compacted_revision(&[0], self.shared.cluster.call_deadline()).await?;
        let reason = format!("revision {} has other changes now: the cluster was restored", self.sealed.revision);
        Ok((compacted < Some(self.sealed.revision)).then_some(WatchEnd::Gap(reason)))
    }

    fn add_lease(&mut self, answer: LeaseLookup) -> Result<()> {
        self.leases.add_answer(answer);
        self.opened.get_or_insert_with(Instant::now);
        self.writer.write_lease(self.time, answer).map_err(|source| self.shared.spool.explain(source))
    }

    fn add_probe(&mut self, answer: ProbeAnswer) -> Result<Option<WatchEnd>> {
        if answer.revision < self.newest {
            return Ok(Some(WatchEnd::Reconnect("the revision of the cluster has decreased".to_owned())));
        }
        if self.read_steady_clock().is_none() {
            return Ok(Some(WatchEnd::Gap(CLOCK_JUMPED.to_owned())));
        }
        if self.awaited.is_none() {
            self.heard = Instant::now();
        }
        (self.newest, self.awaited) = (answer.revision, self.awaited.or(Some(answer)));
        self.confirm_probe().map(|()| None)
    }

    /// Advances the time if the revision of a probe has arrived. Progress messages are not used, because in etcd 3.4 they run ahead.
    fn confirm_probe(&mut self) -> Result<()> {
        let is_whole = !self.is_within && self.repeated.is_none();
        let Some(probe) = self.awaited.take_if(|probe| is_whole && probe.revision <= self.revision) else {
            return Ok(());
        };
        (self.time, self.caught_up) = (self.time.max(probe.time), Some(probe.asked));
        self.shared.lock_state().confirmed = Some(probe.time);
        if self.opened.is_some() {
            return self.writer.write_mark(self.time).map_err(|source| self.shared.spool.explain(source));
        }
        block_in_place(|| self.shared.spool.write_head(&self.sealed, self.time))
    }

    fn check_member(&self) -> Result<Option<WatchEnd>> {
        check_unsent(self.shared)?;
        if let Some(reason) = find_common_gap(self.shared, &self.sealed, self.newest.0 - self.revision.0) {
            return Ok(Some(WatchEnd::Gap(reason)));
        }
        let limit = if self.has_events { LATER_SILENCE } else { FIRST_SILENCE };
        let is_unresponsive = self.awaited.is_some() && self.heard.elapsed() > limit;
        Ok(is_unresponsive.then(|| WatchEnd::Reconnect(format!("{} is behind, and sends nothing", self.source.name))))
    }

    fn flush_segment(&mut self) -> Result<()> {
        let length = self.writer.complete_length();
        if self.synced.1 != length {
            let file = self.writer.get_mut();
            let flushed = file.flush().and_then(|()| file.get_ref().sync_data());
            flushed.map_err(|source| self.shared.spool.explain(source))?;
            self.synced = (Instant::now(), length);
        }
        Ok(())
    }

    fn save_if_due(&mut self) -> Result<()> {
        let length = self.writer.complete_length();
        let is_old = self.opened.is_some_and(|opened| opened.elapsed() >= SEAL_AGE)
            || ElapsedTime(self.time.0 - self.sealed.time.0).to_duration() >= IDLE_SEAL_AGE;
        if !self.is_within && (is_old || length >= SEAL_SIZE) {
            return block_in_place(|| {
                self.flush_segment()?;
                self.sealed = self.shared.spool.seal_segment(&self.sealed, self.time)?;
                self.writer = self.shared.spool.create_segment(&self.sealed)?;
                (self.opened, self.synced.1) = (None, 0);
                Ok(())
            });
        }
        if self.synced.1 != length && self.synced.0.elapsed() >= SYNC_INTERVAL {
            block_in_place(|| self.flush_segment())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_is_asked_again_after_its_key_has_left() {
        let mut leases = KnownLeases::default();
        let answer = LeaseLookup { id: 77, ttl: 5, revision: 2 };
        assert_eq!([leases.add_change(b"a", 77, 2), leases.add_change(b"b", 77, 3)], [None, None]);
        leases.add_answer(answer);
        assert_eq!([leases.add_change(b"b", 0, 4), leases.add_change(b"a", 77, 5)], [None, Some(answer)]);
        assert_eq!([leases.add_change(b"a", 0, 6), leases.add_change(b"a", 77, 7)], [None, None]);
        // An answer to the old question may come late.
        leases.add_answer(answer);
        assert_eq!(leases.add_change(b"c", 77, 8), None);
        assert_eq!(leases.questions, [(LeaseId(77), Revision(2)), (LeaseId(77), Revision(7))]);
    }
}
