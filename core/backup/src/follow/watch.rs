//! Watches a cluster, and passes its events to the recorder. It waits for nothing else, so that the watch is never held
//! up.
//!
//! Each connection starts at the last known revision, not at the next one: a server loses events of the revision at
//! which it was compacted without an error. And each reads the last known revisions again, to see that the cluster
//! still has the same history.

use etcdsh_base::id::MemberId;
use etcdsh_base::units::format_rfc3339;
use etcdsh_base::wait::sleep;
use etcdsh_client::rpc::{Cluster, EventBatch, EventStream, Node};
use etcdsh_observe::call::context::CancelToken;
use etcdsh_observe::replaced_cluster::check_not_replaced;
use etcdsh_observe::snapshot::choose_member;
use etcdsh_observe::{ObserveDepth, observe_cluster};
use etcdsh_storage::format::changes::LeaseLookup;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::task::block_in_place;

use super::continuity::{begin_chain, compare_events, describe_compaction, find_restore};
use super::recorder::ChangeRecorder;
use super::state::{FollowShared, PendingCheck, RepeatedFailure};
use crate::identity::{EventReader, LiveCluster, LiveHistory, build_probe, convert_event};
use crate::log::manifest::ChainPoint;
use crate::log::proof::RevisionProbe;
use crate::log::recent::TipMatch;
use crate::log::spool::{ChainPosition, SegmentSpool};
use crate::prelude::*;

/// The pause between two probes.
const PROBE_PAUSE: Duration = Duration::from_millis(500);
const TICK: Duration = Duration::from_millis(100);
/// The time for which a member that is behind may send nothing: before its first event, and later.
const FIRST_SILENCE: Duration = Duration::from_secs(10);
const LATER_SILENCE: Duration = Duration::from_secs(3);
/// The time for the first search for another member. The next one has the whole timeout.
const FAILOVER_TIME: Duration = Duration::from_secs(1);
/// The time for which a stopped watch waits for the last events.
const STOP_WAIT: Duration = Duration::from_secs(3);
/// The difference between the clock and the time that has passed, from which times in a chain would be wrong.
const MAX_CLOCK_JUMP: i64 = 10 * SECOND;
const CLOCK_JUMPED: &str = "the clock of this host has jumped";
/// The size of unsent segments at which no more are written. The disk may be that of a member.
const MAX_UNSENT: ByteSize = ByteSize(1_000_000_000);
const MAX_LEASE_LOOKUPS: usize = 16;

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

/// Records events until it is stopped, through all failures.
pub(super) async fn record_changes(shared: Arc<FollowShared>, spool: Arc<SegmentSpool>, stop: CancelToken) {
    let mut failure = RepeatedFailure::default();
    let mut is_hurried = false;
    loop {
        let ended = watch_once(&shared, &spool, &stop, is_hurried, &mut failure).await;
        // A member that hangs must not delay the next connection, but a slow network needs the whole timeout.
        let was_watching = shared.lock_state().watched.take().is_some();
        is_hurried = was_watching || !is_hurried;

        let ended = match ended {
            Ok(WatchEnd::Stopped) => Ok(()),
            Ok(WatchEnd::Reconnect(reason)) => {
                shared.inform(format!("restarting the watch: {reason}"));
                Ok(())
            }
            Ok(WatchEnd::Gap(reason)) => block_in_place(|| end_chain(&shared, &spool, &reason)),
            Err(error) => Err(error),
        };
        if let Err(error) = &ended {
            failure.report(&shared, "no events are recorded until this is resolved", error);
        }

        let pause = Duration::from_millis(match &ended {
            Ok(()) => 50,
            // Each new watch makes the member read all that is missing.
            Err(error) if matches!(error.code(), codes::DISK_FULL | codes::FILE_FAILED) => 3_000,
            Err(_) => 300,
        });
        // A stop between two attempts says nothing about the failure.
        if was_watching || ended.is_err() {
            let is_lasting = |error: &Error| !error.is_retryable() && error.code() != codes::NO_QUORUM;
            shared.lock_state().lasting_failure = ended.err().filter(is_lasting);
        }

        if stop.run_until_cancelled(sleep(pause)).await.is_none() {
            return;
        }
    }
}

/// Returns the last time that a spool has a record or a proof of.
fn read_last_time(spool: &SegmentSpool, position: &ChainPosition) -> UtcTimestamp {
    match spool.find_proof(position.id.chain) {
        Some(proof) => proof.probe.time.max(position.time),
        None => position.time,
    }
}

fn end_chain(shared: &FollowShared, spool: &SegmentSpool, reason: &str) -> Result<()> {
    let Some(last) = spool.recover()? else { return Ok(()) };
    spool.remove_position()?;

    let mut state = shared.lock_state();
    state.forget_chain();
    state.gaps += 1;
    state.lacks_base = true;

    let time = format_rfc3339(read_last_time(spool, &last).0);
    let revision = last.revision;
    shared.warn(format!(
        "the change log has a gap after revision {revision} at {time}, and a new base snapshot follows: {reason}"
    ));
    Ok(())
}

/// Connects to a member, and records its events until that watch ends.
async fn watch_once(
    shared: &FollowShared,
    spool: &Arc<SegmentSpool>,
    stop: &CancelToken,
    is_hurried: bool,
    failure: &mut RepeatedFailure,
) -> Result<WatchEnd> {
    let known = block_in_place(|| spool.recover())?;
    if let Err(error) = check_unsent(shared, spool) {
        // A chain without a base snapshot is not sent, and gets none while nothing is recorded.
        if let Some(position) = known
            && shared.lock_state().lacks_base
        {
            spool.discard_chain(position.id.chain)?;
        }
        return Err(error);
    }

    let Some(connected) = stop.run_until_cancelled(connect(shared, spool, known, is_hurried)).await.transpose()? else {
        return Ok(WatchEnd::Stopped);
    };
    let StartedWatch { source, stream, position } = match connected {
        Ok(connected) => connected,
        Err(end) => return Ok(end),
    };

    shared.inform(format!("following {} from revision {}", source.name, position.revision));
    let mut recorder = ChangeRecorder::start(spool, position)?;
    recorder.set_recipients(&shared.settings().keys)?;
    recorder.add_probe(source.probe);
    let now = Instant::now();
    let clock = (read_clock(), now);
    let newest = source.probe.revision;
    let mut watch =
        RunningWatch { shared, spool, source: &source, recorder, clock, newest, heard: now, has_events: false };
    {
        let mut state = shared.lock_state();
        state.chain = Some(watch.recorder.sealed.id);
        state.watched = Some(source.member);
    }

    let end = watch.record_stream(stream, stop).await;
    let flushed = block_in_place(|| watch.recorder.flush(read_clock()));
    if watch.recorder.confirmed.is_some() {
        failure.clear();
    }
    let end = end?;
    flushed?;
    Ok(end)
}

struct StartedWatch {
    source: WatchSource,
    stream: EventStream,
    position: ChainPosition,
}

/// Starts a watch that continues the known chain, or begins a new one. The inner error says why a cluster that responds
/// cannot be watched from that position.
async fn connect(
    shared: &FollowShared,
    spool: &SegmentSpool,
    known: Option<ChainPosition>,
    is_hurried: bool,
) -> Result<Result<StartedWatch, WatchEnd>> {
    let source = WatchSource::find(shared, is_hurried).await?;
    if let Some(position) = &known
        && let Some(reason) = source.find_gap(shared, position)
    {
        return Ok(Err(WatchEnd::Gap(reason)));
    }

    let from = known.as_ref().map_or(source.probe.revision, |position| position.revision);
    let stream = source.node.watch_events(from, shared.cluster.call_deadline()).await?;
    if stream.cluster_id() != source.live.cluster_id() {
        return Ok(Err(WatchEnd::Reconnect("the member now belongs to another cluster".to_owned())));
    }

    // The watch is started first, so it breaks if the member is replaced after the comparison.
    let Some(position) = known else {
        let position = begin_chain(spool, &source.live, source.probe).await?;
        return Ok(Ok(StartedWatch { source, stream, position }));
    };

    let can_decrypt = shared.settings().can_decrypt;
    let is_required = match compare_events(&source.live, &position, can_decrypt).await? {
        Ok(found) => found == TipMatch::Unknown,
        Err(reason) => return Ok(Err(WatchEnd::Gap(reason))),
    };

    let since = ChainPoint { time: read_last_time(spool, &position), ..position.to_point() };
    let mut state = shared.lock_state();
    let new = PendingCheck { since, needed: source.probe.revision, is_required };
    state.unchecked = Some(state.unchecked.map_or(new, |old| old.extend_to(new)));
    Ok(Ok(StartedWatch { source, stream, position }))
}

fn check_unsent(shared: &FollowShared, spool: &SegmentSpool) -> Result<()> {
    let unsent = shared.lock_state().unsent;
    if unsent < MAX_UNSENT {
        return Ok(());
    }
    Err(spool.explain(std::io::Error::other(format!("{unsent} of events are already waiting to be sent"))))
}

/// The member to watch, and other connections for probes and lease lookups.
struct WatchSource {
    live: LiveCluster,
    member: MemberId,
    name: String,
    node: Arc<Node>,
    others: Cluster,
    probe: RevisionProbe,
}

impl WatchSource {
    async fn find(shared: &FollowShared, is_hurried: bool) -> Result<Self> {
        let profile = shared.cluster.profile();
        let timeout =
            if is_hurried { profile.limits.for_request().min(FAILOVER_TIME) } else { profile.limits.for_request() };
        let view = observe_cluster(&Arc::new(shared.cluster.with_timeout(timeout)), ObserveDepth::Reads).await?;
        let view = view.require_access()?;
        check_not_replaced(&shared.cluster, &view)?;
        let chosen = choose_member(&view, None, None)?;
        let endpoint = chosen.endpoint.as_ref().ok_or_else(|| Error::internal("a healthy member has no endpoint"))?;

        // Probes go to the leader first, and otherwise to the watched member last.
        let leader = view.leader().map(|leader| leader.member.id);
        let mut voters = view.list_serving_voters();
        voters.sort_by_key(|voter| (Some(voter.member.id) != leader, voter.member.id == chosen.member.id));
        let endpoints = voters.iter().filter_map(|voter| voter.endpoint.clone()).collect();
        let others = shared.cluster.with_endpoints(endpoints, view.cluster_id)?;

        Ok(WatchSource {
            live: LiveCluster::new(&shared.cluster, &view, EventReader::Recorder).with_member(endpoint),
            member: chosen.member.id,
            name: chosen.member.display_name(),
            node: shared.cluster.node(endpoint)?,
            probe: probe_after(&others, Duration::ZERO).await?,
            others,
        })
    }

    /// Returns the reason why the cluster does not continue a chain.
    fn find_gap(&self, shared: &FollowShared, position: &ChainPosition) -> Option<String> {
        let cluster_id = self.live.cluster_id();
        let revision = self.probe.revision;
        if let Some(reason) = find_restore(position, cluster_id, revision) {
            Some(reason)
        } else if position.time.0 - read_clock().0 > MAX_CLOCK_JUMP {
            Some(CLOCK_JUMPED.to_owned())
        } else {
            find_common_gap(shared, position, revision.0 - position.revision.0)
        }
    }
}

/// Returns a reason to end a chain that applies before and during a watch.
fn find_common_gap(shared: &FollowShared, position: &ChainPosition, lag: i64) -> Option<String> {
    if shared.lock_state().rejected == Some(position.id) {
        return Some("the recorded events do not match the cluster's hash".to_owned());
    }
    if lag > shared.max_lag {
        return Some(format!("catching up with {lag} revisions would slow down the cluster"));
    }
    None
}

async fn probe_after(cluster: &Cluster, pause: Duration) -> Result<RevisionProbe> {
    sleep(pause).await;
    // An event of this millisecond may be committed after the read.
    let time = UtcTimestamp(read_clock().0 - MILLISECOND);
    let deadline = cluster.call_deadline();
    let read = |node: Arc<Node>| async move { Ok(node.read_range(&build_probe(), deadline).await?.revision) };
    Ok(RevisionProbe { time, revision: cluster.read_any(deadline, read).await? })
}

/// Looks up the TTL of a lease until the cluster responds.
async fn look_up_lease(cluster: &Cluster, id: LeaseId, revision: Revision) -> LeaseLookup {
    loop {
        let deadline = cluster.call_deadline();
        let read = |node: Arc<Node>| async move { node.read_granted_ttl(id, deadline).await };
        match cluster.read_any(deadline, read).await {
            Ok(ttl) => return LeaseLookup { id: id.0.cast_signed(), ttl, revision: revision.0 },
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

struct RunningWatch<'w> {
    shared: &'w FollowShared,
    spool: &'w SegmentSpool,
    source: &'w WatchSource,
    recorder: ChangeRecorder,
    /// The last reading of the clock.
    clock: (UtcTimestamp, Instant),
    /// The revision of the last probe.
    newest: Revision,
    /// The last time at which the member sent events or was not behind.
    heard: Instant,
    has_events: bool,
}

impl RunningWatch<'_> {
    async fn record_stream(&mut self, mut stream: EventStream, stop: &CancelToken) -> Result<WatchEnd> {
        let cluster = &self.source.others;
        let mut probe = Box::pin(probe_after(cluster, Duration::ZERO));
        let mut lookups = FuturesUnordered::new();
        let mut tick = Box::pin(sleep(TICK));
        let mut stopped = None::<(Instant, UtcTimestamp)>;
        loop {
            let waiting = &mut self.recorder.leases.lookups;
            let free = MAX_LEASE_LOOKUPS.saturating_sub(lookups.len()).min(waiting.len());
            lookups.extend(waiting.drain(..free).map(|(id, revision)| look_up_lease(cluster, id, revision)));

            // After a stop, the watch goes on until a probe confirms that it has all events up to that time.
            if let Some((since, time)) = stopped {
                let is_complete = lookups.is_empty() && self.recorder.confirmed >= Some(time);
                if is_complete || since.elapsed() > STOP_WAIT {
                    return Ok(WatchEnd::Stopped);
                }
            }

            let end = tokio::select! {
                batch = stream.next() => self.add_batch(batch?)?,
                Some(lookup) = lookups.next() => self.recorder.add_lease(lookup, self.clock.0).map(|()| None)?,
                answer = &mut probe => {
                    probe = Box::pin(probe_after(cluster, if stopped.is_some() { TICK } else { PROBE_PAUSE }));
                    self.add_probe(answer?)
                }
                () = &mut tick => {
                    tick = Box::pin(sleep(TICK));
                    self.check_member()?
                }
                () = stop.cancelled(), if stopped.is_none() => {
                    stopped = Some((Instant::now(), read_clock()));
                    probe = Box::pin(probe_after(cluster, Duration::from_millis(2)));
                    None
                }
            };
            if let Some(end) = end {
                return Ok(end);
            }

            let now = read_clock();
            if self.recorder.is_save_due(now) {
                block_in_place(|| self.recorder.save(now))?;
                self.shared.lock_state().confirmed = self.recorder.confirmed;
            }
        }
    }

    /// Reads the clock; none if it has jumped. Times in a chain never decrease.
    fn read_steady_clock(&mut self) -> Option<UtcTimestamp> {
        let (before, since) = std::mem::replace(&mut self.clock, (read_clock(), Instant::now()));
        let now = self.clock.0;
        let expected = before.0.saturating_add(ElapsedTime::from(since.elapsed()).0);
        let jump = (now.0 - expected).abs().max(self.recorder.last_time().0 - now.0);
        if jump > MAX_CLOCK_JUMP { None } else { Some(now) }
    }

    fn add_batch(&mut self, batch: EventBatch) -> Result<Option<WatchEnd>> {
        let before = self.recorder.revision;
        let (events, is_whole) = match batch {
            EventBatch::Compacted(compacted) if compacted > before => {
                return Ok(Some(WatchEnd::Gap(describe_compaction(compacted))));
            }
            EventBatch::Compacted(_) => return Ok(Some(WatchEnd::Reconnect("the member cancelled it".to_owned()))),
            EventBatch::Events { events, whole } => (events, whole),
        };

        let Some(now) = self.read_steady_clock() else { return Ok(Some(WatchEnd::Gap(CLOCK_JUMPED.to_owned()))) };
        let hole = self.recorder.add_batch(events.iter().map(convert_event), is_whole, now)?;
        self.shared.lock_state().revisions += self.recorder.revision.0 - before.0;

        if let Some(hole) = hole {
            let reason =
                format!("the member sent revision {} after revision {}", hole.received, self.recorder.revision);
            let is_first = !self.has_events && self.recorder.revision == before;
            return Ok(Some(if is_first { WatchEnd::Gap(reason) } else { WatchEnd::Reconnect(reason) }));
        }
        if !events.is_empty() {
            self.heard = Instant::now();
            self.has_events |= self.recorder.revision > before;
        }
        Ok(None)
    }

    fn add_probe(&mut self, probe: RevisionProbe) -> Option<WatchEnd> {
        if probe.revision < self.newest {
            return Some(WatchEnd::Reconnect("the revision of the cluster has decreased".to_owned()));
        }
        if self.read_steady_clock().is_none() {
            return Some(WatchEnd::Gap(CLOCK_JUMPED.to_owned()));
        }

        if !self.recorder.is_behind() {
            self.heard = Instant::now();
        }
        self.newest = probe.revision;
        self.recorder.add_probe(probe);
        None
    }

    fn check_member(&mut self) -> Result<Option<WatchEnd>> {
        check_unsent(self.shared, self.spool)?;
        self.recorder.set_recipients(&self.shared.settings().keys)?;

        let lag = self.newest.0 - self.recorder.revision.0;
        if let Some(reason) = find_common_gap(self.shared, &self.recorder.sealed, lag) {
            return Ok(Some(WatchEnd::Gap(reason)));
        }

        let limit = if self.has_events { LATER_SILENCE } else { FIRST_SILENCE };
        if self.recorder.is_behind() && self.heard.elapsed() > limit {
            return Ok(Some(WatchEnd::Reconnect(format!("{} is behind and sends no events", self.source.name))));
        }
        Ok(None)
    }
}
