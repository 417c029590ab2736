//! Which history a cluster or a snapshot has. A cluster ID does not tell: clusters with the same peer URLs share one,
//! and a cluster keeps its ID when it starts again with empty or old data directories.
//!
//! The data decide where they can: the rows of a snapshot against the digest of an earlier one, and the cluster's
//! recent events against those of a change log. A compaction can remove both. Then the client URLs of the members
//! decide.

use async_trait::async_trait;
use aws_lc_rs::digest::{SHA256, digest};
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::file::to_hex;
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::{Cluster, EncodedEvent, EventBatch, Node, RangeQuery, ReadConsistency};
use etcdsh_observe::ClusterView;
use etcdsh_observe::file_source::read_file;
use etcdsh_observe::hash::can_spare;
use etcdsh_observe::snapshot::list_suspects;
use etcdsh_observe::state::lineage::MIN_REVISION_BUMP;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::changes::ChangeEvent;
use etcdsh_storage::format::hashkv::compute_hashkv;
use etcdsh_storage::format::history_digest::{HistoryDigest, HistoryMatch};
use etcdsh_storage::format::snapshot_stats::{read_applied_state, read_revision_range};
use futures_util::future::LocalBoxFuture;

use super::prelude::*;
use crate::catalog::{BackupCatalog, BackupHistory, list_recorded_sources};
use crate::log::recent::{MAX_RECENT_REVISIONS, QUICK_WINDOW, RecentEvents, ReplayedEvents, TipMatch};
use crate::log::{ChangeLog, time_text};
use crate::metadata::BackupFile;

/// The number of revisions that a cluster may be ahead of a log for its events to be read again. The server loads all
/// of them.
const MAX_REPLAY_DISTANCE: i64 = 20_000;
const REPLAY_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(10);
/// The time for the events of a revision that a compaction may have removed completely, besides a round trip. Silence
/// is a normal result, so a long timeout would always be used up.
const COMPACTED_SILENCE: Duration = Duration::from_secs(1);
/// The number of a history's backups in which the source of a restored cluster is searched.
const MAX_RESTORE_SOURCES: usize = 8;

/// The ID of a history. Backups of earlier versions have none, and count for the history with the ID of their cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HistoryId(pub ClusterId);

impl HistoryId {
    pub(crate) fn derive(text: &str) -> Self {
        HistoryId(compute_short_hash(text).parse().unwrap_or(ClusterId(0)))
    }

    /// Jobs of different releases must choose the same ID, so the `Debug` output of these types must not change.
    fn derive_next(cluster_id: ClusterId, origin: &ClusterOrigin, known: &[HistoryId]) -> Self {
        HistoryId::derive(&format!("{cluster_id} {origin:?} {known:?}"))
    }
}

impl std::fmt::Display for HistoryId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// Returns 16 hex digits of the SHA-256 of a text.
pub(crate) fn compute_short_hash(text: impl AsRef<[u8]>) -> String {
    to_hex(digest(&SHA256, text.as_ref()).as_ref().get(..8).unwrap_or_default())
}

/// Where a cluster runs, as hashes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterOrigin {
    /// The client URLs of the members. Empty if they are unknown.
    pub(crate) urls: Vec<String>,
    /// The name of the host that saved the backup, if the URLs are the same on every host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) host: Option<String>,
}

impl ClusterOrigin {
    pub fn of_view(view: &ClusterView) -> Self {
        let urls: BTreeSet<&String> = view.members.iter().flat_map(|member| &member.member.client_urls).collect();
        let is_local = |url: &&String| {
            url.contains("://0.0.0.0") || Endpoint::parse(url, false).is_ok_and(|endpoint| endpoint.is_loopback())
        };
        let host = if urls.iter().all(is_local) {
            Some(compute_short_hash(rustix::system::uname().nodename().to_bytes()))
        } else {
            None
        };
        ClusterOrigin { urls: urls.into_iter().map(compute_short_hash).collect(), host }
    }

    /// Returns true if the two have a client URL in common, or one is unknown.
    pub(crate) fn shares_urls(&self, other: &ClusterOrigin) -> bool {
        self.urls.is_empty() || other.urls.is_empty() || self.urls.iter().any(|url| other.urls.contains(url))
    }

    pub(crate) fn is_known_same(&self, other: &ClusterOrigin) -> bool {
        !self.urls.is_empty() && !other.urls.is_empty() && self.is_same(other)
    }

    pub(crate) fn has_endpoint(&self, endpoints: &[Endpoint]) -> bool {
        endpoints.iter().any(|endpoint| self.urls.contains(&compute_short_hash(endpoint.to_string())))
    }

    pub(crate) fn is_same(&self, other: &ClusterOrigin) -> bool {
        let may_share_host = self.host.is_none() || other.host.is_none() || self.host == other.host;
        self.shares_urls(other) && may_share_host
    }
}

/// The history of a backup, as its metadata file has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupLineage {
    pub history_id: HistoryId,
    /// The time of the first backup of this history.
    #[serde(with = "time_text")]
    pub since: UtcTimestamp,
    /// The time of the backup before it in its first location, in nanoseconds. It shows a fork without the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<i64>,
    /// The histories that the cluster was restored from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restored_from: Vec<HistoryId>,
    pub origin: ClusterOrigin,
}

/// What a running cluster can tell about its history.
#[async_trait]
pub trait LiveHistory: Sync {
    fn cluster_id(&self) -> ClusterId;

    fn origin(&self) -> &ClusterOrigin;

    /// Reads the current revision with a linearizable read.
    async fn read_revision(&self) -> Result<Revision>;

    /// Reads the events of up to `count` revisions that end with `last`. A compaction leaves fewer, and so does a
    /// quorum at risk.
    async fn replay_events(&self, last: Revision, count: usize) -> Result<ReplayedEvents>;
}

/// Who reads past events. etcd then reads all pages since their revision, and exits at a corrupt one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventReader {
    /// A check or a dry run.
    Check,
    /// A command that saves or opens a backup, and can also tell its history by a digest or by its URLs.
    Backup,
    /// `backup follow`, whose own watch reads all later revisions in any case.
    Recorder,
}

/// A running cluster.
pub struct LiveCluster {
    cluster: Arc<Cluster>,
    view: ClusterView,
    reader: EventReader,
    origin: ClusterOrigin,
    /// A member that was healthy, so that no request waits for one that is down.
    healthy: Option<Endpoint>,
}

impl LiveCluster {
    pub fn new(cluster: &Arc<Cluster>, view: &ClusterView, reader: EventReader) -> Self {
        let suspects = list_suspects(view);
        let mut voters = view.list_serving_voters();
        voters.sort_by_key(|voter| suspects.contains(&voter.member.id));
        let healthy = voters.into_iter().find_map(|voter| voter.endpoint.clone());

        LiveCluster {
            cluster: Arc::clone(cluster),
            view: view.clone(),
            reader,
            origin: ClusterOrigin::of_view(view),
            healthy,
        }
    }

    /// Sends all requests to one member.
    pub(crate) fn with_member(self, endpoint: &Endpoint) -> Self {
        LiveCluster { healthy: Some(endpoint.clone()), ..self }
    }

    /// Returns how many of some revisions may be read. A cluster of one never has a member to spare, so its backups
    /// have no other way.
    async fn limit_revisions(&self, count: usize) -> usize {
        if let Some(member) = self.view.members.iter().find(|member| member.endpoint == self.healthy)
            && can_spare(&self.cluster, &self.view, member).await
        {
            return count;
        }

        match self.reader {
            EventReader::Backup | EventReader::Recorder if self.view.voters().count() == 1 => count,
            EventReader::Recorder => 1,
            EventReader::Backup | EventReader::Check => 0,
        }
    }

    fn choose_node(&self) -> Result<Arc<Node>> {
        self.cluster.node(self.healthy.as_ref().ok_or(NoHealthyMember)?)
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("no member can serve linearizable reads")]
#[info(code = "no_quorum", retryable)]
#[help("`health` shows the state of the members")]
struct NoHealthyMember;

/// Builds a linearizable read that returns no data.
pub(crate) fn build_probe() -> RangeQuery {
    let consistency = ReadConsistency::Linearizable;
    RangeQuery { key: vec![0], end: Vec::new(), revision: 0, limit: 1, keys_only: true, count_only: true, consistency }
}

#[async_trait]
impl LiveHistory for LiveCluster {
    fn cluster_id(&self) -> ClusterId {
        self.view.cluster_id
    }

    fn origin(&self) -> &ClusterOrigin {
        &self.origin
    }

    async fn read_revision(&self) -> Result<Revision> {
        Ok(self.choose_node()?.read_range(&build_probe(), self.cluster.call_deadline()).await?.revision)
    }

    async fn replay_events(&self, last: Revision, count: usize) -> Result<ReplayedEvents> {
        let node = self.choose_node()?;
        let compacted = node.compacted_revision(&[0], self.cluster.call_deadline()).await?;
        let mut replayed = ReplayedEvents::new(last, self.limit_revisions(count).await, compacted);
        let Some(first) = replayed.first_revision() else { return Ok(replayed) };

        let asked = Instant::now();
        let mut stream = node.watch_events(first, self.cluster.call_deadline()).await?;
        let timeout = if compacted == Some(last) {
            asked.elapsed() + COMPACTED_SILENCE
        } else {
            self.cluster.limits().at_least(REPLAY_TIMEOUT)
        };

        while let Ok(batch) = tokio::time::timeout(timeout, stream.next()).await {
            let EventBatch::Events { events, whole } = batch? else { break };
            for event in &events {
                replayed.add_event(convert_event(event));
            }
            if replayed.end_batch(whole) {
                break;
            }
        }
        Ok(replayed)
    }
}

pub(crate) fn convert_event(event: &EncodedEvent) -> ChangeEvent<'_> {
    ChangeEvent { is_deletion: event.kind == 1, kv: &event.kv }
}

/// Compares a cluster with the end of a change log. Returns the cluster's recent events too, if they were read.
///
/// # Errors
/// The cluster does not respond, or the user may not read all keys.
pub(crate) async fn match_log(
    live: &dyn LiveHistory,
    log: &ChangeLog,
    count: usize,
) -> Result<(TipMatch, RecentEvents)> {
    if log.manifest.cluster_id != live.cluster_id() {
        return Ok((TipMatch::Differs, RecentEvents::default()));
    }
    let Some(tip) = log.manifest.chains.last() else { return Ok((TipMatch::Unknown, RecentEvents::default())) };

    // The revision is read after the manifest, so it is never lower for the same history.
    let distance = live.read_revision().await?.0 - tip.revision.0;
    if distance < 0 {
        return Ok((TipMatch::Differs, RecentEvents::default()));
    }
    if distance > MAX_REPLAY_DISTANCE {
        return Ok((TipMatch::Unknown, RecentEvents::default()));
    }

    let count = if live.origin().is_same(&log.manifest.origin) { count } else { MAX_RECENT_REVISIONS };
    let replayed = live.replay_events(tip.revision, count).await?;
    Ok((replayed.match_windows(&tip.recent), replayed.into_recent()))
}

/// Finds the change log that a running cluster continues, with the evidence for it.
pub(crate) async fn find_live_log<'l>(
    live: &dyn LiveHistory,
    logs: impl Iterator<Item = &'l ChangeLog>,
) -> Option<(&'l ChangeLog, TipMatch)> {
    let mut logs: Vec<_> = logs.filter(|log| log.manifest.cluster_id == live.cluster_id()).collect();
    logs.sort_by_key(|log| std::cmp::Reverse(log.manifest.last_time()));

    let mut likely = None;
    for log in logs {
        match match_log(live, log, QUICK_WINDOW).await.map_or(TipMatch::Unknown, |(found, _)| found) {
            TipMatch::Verified => return Some((log, TipMatch::Verified)),
            TipMatch::Unknown if live.origin().is_same(&log.manifest.origin) => likely = likely.or(Some(log)),
            TipMatch::Unknown | TipMatch::Differs => {}
        }
    }
    likely.map(|log| (log, TipMatch::Unknown))
}

/// Compares a new snapshot with an earlier backup. Returns none if that has no digest, and cannot be read cheaply.
///
/// # Errors
/// A file cannot be read.
pub(crate) fn compare_with_backup<'a>(
    ctx: &'a CallContext<'_>,
    snapshot: &'a Path,
    old: &'a BackupFile,
) -> LocalBoxFuture<'a, Result<Option<HistoryMatch>>> {
    Box::pin(async move {
        let digest = match old.metadata.history.clone() {
            Some(digest) => digest,
            None if old.is_plain_file() => {
                ctx.run_cancellable(read_file(ctx, "folder", &old.path, HistoryDigest::read)).await?
            }
            None => return Ok(None),
        };
        let found = read_file(ctx, "folder", snapshot, move |new| digest.compare_with(new)).await?;
        refine_match(ctx, snapshot, old, found).await.map(Some)
    })
}

/// Looks for a difference that the digest of an earlier backup has not shown.
///
/// # Errors
/// A file cannot be read.
pub(crate) async fn refine_match(
    ctx: &CallContext<'_>,
    snapshot: &Path,
    old: &BackupFile,
    found: HistoryMatch,
) -> Result<HistoryMatch> {
    let is_undecided = !matches!(found, HistoryMatch::Differs | HistoryMatch::SameRows);
    // etcd hashes a store without keys by other rules.
    let can_hash = old.is_plain_file() && old.metadata.total_keys > 0;
    let differs = is_undecided && can_hash && ctx.run_cancellable(has_other_keys(ctx, snapshot, old)).await?;
    Ok(if differs { HistoryMatch::Differs } else { found })
}

/// Returns true if a snapshot still has the revision of an earlier backup, but other keys or values at it. This reads
/// both files, and finds what a compaction hides from a digest.
async fn has_other_keys(ctx: &CallContext<'_>, snapshot: &Path, old: &BackupFile) -> Result<bool> {
    let read_range = |image: &BoltFile| read_revision_range(image, &read_applied_state(image)?);
    if read_file(ctx, "folder", snapshot, read_range).await?.compacted_revision() > Some(old.metadata.revision.0) {
        return Ok(false);
    }

    // An unpacked copy of the backup is freed with this context.
    let part = ctx.for_part();
    let revision = Some(read_file(&part, "folder", &old.path, read_range).await?.newest_revision());
    let hash_keys = move |image: &BoltFile| compute_hashkv(image, revision, revision).map(|hashed| hashed.hash);
    let old_hash = read_file(&part, "folder", &old.path, hash_keys).await?;
    let new_hash = read_file(ctx, "folder", snapshot, hash_keys).await?;
    Ok(old_hash != new_hash)
}

/// Assigns new snapshots of a cluster to the histories of a location.
pub struct HistoryFinder<'f> {
    /// Read before the snapshot was requested.
    pub catalog: &'f BackupCatalog,
    pub live: &'f dyn LiveHistory,
    /// The history whose change log is being recorded from this cluster.
    pub recorded: Option<HistoryId>,
}

impl HistoryFinder<'_> {
    /// Returns the history that a snapshot continues, or else a new one.
    pub(crate) async fn identify_snapshot(
        &self,
        ctx: &CallContext<'_>,
        snapshot: &Path,
        time: UtcTimestamp,
        revision: Revision,
    ) -> BackupLineage {
        let cluster_id = self.live.cluster_id();
        let origin = self.live.origin().clone();
        let histories = self.catalog.list_histories();

        // The likeliest history is tried first: the recorded one, then those at the same URLs, the newest first.
        let mut same_id: Vec<_> = histories.iter().filter(|history| history.cluster_id == cluster_id).collect();
        same_id.sort_by_key(|history| {
            let is_elsewhere = !origin.is_same(&history.origin());
            (Some(history.id) != self.recorded, is_elsewhere, std::cmp::Reverse(history.last_time()))
        });

        for history in &same_id {
            if !history.is_bumped_to((time, revision)) && self.continues(ctx, history, snapshot, revision).await {
                return BackupLineage {
                    history_id: history.id,
                    since: history.first_time(),
                    previous: history.backups.first().map(|backup| backup.metadata.timestamp().0),
                    restored_from: history.list_restore_sources(),
                    origin,
                };
            }
        }

        let all: Vec<_> = histories.iter().collect();
        let restored_from = find_restore_sources(ctx, &all, cluster_id, &origin, snapshot, time, revision).await;

        // Two jobs that meet a new history at the same time choose the same ID.
        let known: Vec<_> =
            same_id.iter().filter(|history| origin.is_same(&history.origin())).map(|history| history.id).collect();
        let mut history_id = HistoryId::derive_next(cluster_id, &origin, &known);
        // A history that began at these URLs may have moved to others.
        while histories.iter().any(|history| history.id == history_id) {
            history_id = HistoryId::derive(&history_id.to_string());
        }

        BackupLineage { history_id, since: time, previous: None, restored_from, origin }
    }

    async fn continues(
        &self,
        ctx: &CallContext<'_>,
        history: &BackupHistory<'_>,
        snapshot: &Path,
        revision: Revision,
    ) -> bool {
        if self.recorded == Some(history.id)
            && let Some(log) = history.log
        {
            // The watch may not have noticed a restore yet.
            return !matches!(match_log(self.live, log, MAX_RECENT_REVISIONS).await, Ok((TipMatch::Differs, _)));
        }
        match_history(ctx, history, self.live, snapshot, revision).await != TipMatch::Differs
    }
}

/// Compares a running cluster, of which a snapshot was just saved, with a history. Unless it differs, it counts as
/// continuing that.
pub(crate) async fn match_history(
    ctx: &CallContext<'_>,
    history: &BackupHistory<'_>,
    live: &dyn LiveHistory,
    snapshot: &Path,
    revision: Revision,
) -> TipMatch {
    let tip = match history.log {
        Some(log) => match_log(live, log, MAX_RECENT_REVISIONS).await.map_or(TipMatch::Unknown, |(tip, _)| tip),
        None => TipMatch::Unknown,
    };
    if tip == TipMatch::Differs {
        return TipMatch::Differs;
    }

    // A snapshot from a lagging member has a lower revision than an earlier one, and its cluster does not.
    let highest = history.backups.iter().map(|backup| backup.metadata.revision).max();
    if highest > Some(revision) && live.read_revision().await.is_ok_and(|current| Some(current) < highest) {
        return TipMatch::Differs;
    }

    let comparison = match history.backups.iter().find(|backup| backup.metadata.revision <= revision) {
        Some(old) => compare_with_backup(ctx, snapshot, old).await.ok().flatten(),
        None => None,
    };
    let is_verified_by_log = tip == TipMatch::Verified && comparison != Some(HistoryMatch::Differs);
    let is_verified_by_rows =
        comparison == Some(HistoryMatch::SameRows) && history.log.is_none() && highest <= Some(revision);
    if is_verified_by_log || is_verified_by_rows {
        TipMatch::Verified
    } else if is_same_history(comparison, live.origin(), &history.origin()) {
        TipMatch::Unknown
    } else {
        TipMatch::Differs
    }
}

/// Decides from a comparison of data whether two backups have one history. The weaker it is, the more their origins
/// must agree.
pub(crate) fn is_same_history(comparison: Option<HistoryMatch>, own: &ClusterOrigin, other: &ClusterOrigin) -> bool {
    match comparison {
        Some(HistoryMatch::Differs) => false,
        Some(HistoryMatch::SameRows) => true,
        Some(HistoryMatch::SomeRows | HistoryMatch::SameKeys) => own.shares_urls(other),
        Some(HistoryMatch::NoEvidence) | None => own.is_same(other),
    }
}

/// Finds the histories that a cluster was restored from, by a snapshot that continues none of them.
pub(crate) async fn find_restore_sources(
    ctx: &CallContext<'_>,
    histories: &[&BackupHistory<'_>],
    cluster_id: ClusterId,
    origin: &ClusterOrigin,
    snapshot: &Path,
    time: UtcTimestamp,
    revision: Revision,
) -> Vec<HistoryId> {
    // The record of a restore applies only to the first history of the restored cluster.
    let mut sources = if histories.iter().all(|history| history.cluster_id != cluster_id) {
        list_recorded_sources(ctx.caller_dirs(), histories, cluster_id, origin, revision)
    } else {
        Vec::new()
    };

    for history in histories {
        let is_bumped_in_place = || history.is_bumped_to((time, revision)) && origin.is_same(&history.origin());
        let is_candidate = history.cluster_id != cluster_id || is_bumped_in_place();
        if is_candidate && !sources.contains(&history.id) && is_restore_of(ctx, history, snapshot, revision).await {
            sources.push(history.id);
        }
    }
    sources
}

/// Returns true if a snapshot of a cluster with a new ID or a bumped revision has the data of a history.
async fn is_restore_of(
    ctx: &CallContext<'_>,
    history: &BackupHistory<'_>,
    snapshot: &Path,
    revision: Revision,
) -> bool {
    let is_comparable = |old: &BackupFile| old.metadata.history.is_some() || old.is_plain_file();
    let older = history.backups.iter().filter(|old| old.metadata.revision <= revision && is_comparable(old));

    for old in older.take(MAX_RESTORE_SOURCES) {
        // Unrelated Kubernetes clusters create the same first keys. A revision bump, as restores make it, tells them
        // apart.
        let is_bumped = revision.0 - old.metadata.revision.0 >= MIN_REVISION_BUMP;
        // An application writes the same first keys into an empty cluster, which then looks like a rollback.
        let is_last = history.highest_revision() == Some(old.metadata.revision);
        match compare_with_backup(ctx, snapshot, old).await.ok().flatten() {
            Some(HistoryMatch::SameRows | HistoryMatch::SomeRows) if is_bumped || is_last => return true,
            Some(HistoryMatch::SameKeys) if is_bumped => return true,
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_ids_are_derived_as_in_c63ae7b() {
        let cluster = ClusterId(0x8bbd_f345_13fa_9481);
        let local =
            ClusterOrigin { urls: vec!["7c8c3552c26625bd".to_owned()], host: Some(compute_short_hash("node1")) };
        let first = HistoryId::derive_next(cluster, &local, &[]);
        assert_eq!(first.to_string(), "1cdd7a078157489f");
        assert_eq!(HistoryId::derive_next(cluster, &local, &[first]).to_string(), "8b66cc8c6ffc5b03");
        let remote = ClusterOrigin { host: None, ..local };
        assert_eq!(HistoryId::derive_next(cluster, &remote, &[]).to_string(), "3f4451bd14ac8324");
    }
}
