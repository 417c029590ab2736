//! The slow work of a follower: it saves and folds bases, compares hashes, joins segments, and deletes what has expired.
//!
//! Each pass decides from a listing, and each step leaves the address valid. So a pass can end anywhere, and the next one repairs what
//! is missing. A base is saved while the watch runs: a large one takes longer than the cluster keeps its history.

use std::collections::{BTreeSet, HashMap};

use serde::{Deserialize, Serialize};

use super::super::chain::{
    CHAIN_FOLDER, CHAIN_FORMAT, ChainBase, ChainEnd, ChainId, ChainListing, ChainRoute, MAX_NOTES_SIZE, SegmentName,
    StoredSegment, hash_note, list_protected_bases, parse_stored, shorten_hash,
};
use super::super::folder::{BackupFile, BackupFolderError, BackupMetadata, read_backups};
use super::super::retention::{RetentionRules, apply_rules};
use super::super::target::{BackupTarget, CheckedSnapshot, create_work_file, read_in_little_memory};
use super::sender::SMALL_FILE;
use super::watcher::{FollowShared, IDLE_SEAL_AGE, MILLISECOND, RepeatedFailure, build_probe, read_clock};
use crate::codes;
use crate::format::changes::{PastCompaction, PastLimit, PastStore};
use crate::format::encryption::Recipients;
use crate::location::Location;
use crate::ops::prelude::*;
use crate::wait::{MAX_PAUSE, sleep};

/// The longest time between two listings.
const LISTING_INTERVAL: Duration = Duration::from_secs(60);
/// The interval in which users, roles and members are compared with those of the base.
const ACCESS_INTERVAL: Duration = Duration::from_secs(10);
/// The time for which a run with `--duration` goes on, if it has no base at its end.
const FIRST_BASE_WAIT: Duration = Duration::from_secs(10);
/// The pause after a snapshot or a hash, as a multiple of its duration. It bounds the load on the cluster.
const PAUSE_FACTOR: u32 = 10;
/// The shortest time between two bases that stand in for a hash.
const KEYLESS_BASE_AGE: ElapsedTime = ElapsedTime(3_600_000 * MILLISECOND);
/// The size of the segments after a base from which they are folded early, if they are also larger than the base.
const FOLD_SIZE: u64 = 256 << 20;
/// The limits of a joined segment.
const MAX_JOINED_SIZE: u64 = 256 << 20;
const MAX_JOINED_PARTS: usize = 2000;
const HASH_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy)]
pub(super) struct KeeperRules {
    pub(super) backups: RetentionRules,
    pub(super) keep_changes: ElapsedTime,
    pub(super) fold_every: ElapsedTime,
    pub(super) join_every: ElapsedTime,
}

/// The content of the file that marks a base.
#[derive(Serialize, Deserialize)]
struct BaseMarker {
    form: u32,
    /// A hash of what no event reports: users, roles and members.
    access: Option<String>,
}

enum HashOutcome {
    Equal,
    Different,
    /// The cluster cannot hash this revision, usually because it was compacted.
    Unknown,
}

pub(super) struct ChainKeeper<'k> {
    ctx: &'k CallContext<'k>,
    shared: &'k FollowShared,
    location: &'k Location,
    folder: Location,
    recipients: &'k Recipients,
    rules: KeeperRules,
    end: Option<Instant>,
    /// The chain that had a base in the last pass, and the time of that pass.
    last_pass: Option<(ChainId, Instant)>,
    /// The last known state of users, roles and members, and the time at which it was asked for.
    access: Option<String>,
    access_asked: Option<Instant>,
    next_base: Instant,
    next_check: Instant,
    /// The last warning of a problem that the next base ends.
    warning: String,
}

impl<'k> ChainKeeper<'k> {
    pub(super) fn new(
        ctx: &'k CallContext<'k>,
        shared: &'k FollowShared,
        location: &'k Location,
        recipients: &'k Recipients,
        rules: KeeperRules,
        end: Option<Instant>,
    ) -> Self {
        let (folder, next_base, next_check) = (location.join(CHAIN_FOLDER), Instant::now(), Instant::now());
        let (last_pass, access, access_asked) = (None, None, None);
        ChainKeeper {
            ctx,
            shared,
            location,
            folder,
            recipients,
            rules,
            end,
            last_pass,
            access,
            access_asked,
            next_base,
            next_check,
            warning: String::new(),
        }
    }

    fn warn_once(&mut self, message: String) {
        if self.warning != message {
            self.warning.clone_from(&message);
            self.shared.warn(message);
        }
    }

    /// Works until the end of the run. Only a first start fails, if it cannot save its base for a reason that does not pass.
    pub(super) async fn keep_chains(&mut self, is_first: bool) -> Result<()> {
        let (mut failure, mut pause, mut retry) = (RepeatedFailure::default(), Duration::ZERO, Instant::now());
        loop {
            let chain = self.shared.lock_state().chain;
            let lacks_base = chain.is_some() && chain != self.last_pass.map(|(id, _)| id);
            if self.has_ended(lacks_base || is_first && chain.is_none()) {
                return Ok(());
            }
            if let Some(id) = chain.filter(|_| Instant::now() >= retry)
                && self.is_pass_due(id).await
            {
                let Err(error) = self.run_pass(id).await else {
                    (pause, _) = (Duration::ZERO, failure.clear());
                    continue;
                };
                if is_first && self.last_pass.is_none() && !error.is_retryable() && error.code() != codes::NO_QUORUM {
                    return Err(error);
                }
                failure.report(self.shared, "the work on the backups is tried again later", &error);
                // Each attempt with a damaged cluster leaves a damaged backup.
                let least = Duration::from_secs(if error.code() == codes::BACKUP_UNSOUND { 3600 } else { 1 });
                pause = (pause * 2).min(LISTING_INTERVAL).max(least);
                retry = Instant::now() + pause;
            }
            sleep(MAX_PAUSE).await;
        }
    }

    fn has_ended(&self, lacks_base: bool) -> bool {
        let wait = if lacks_base { FIRST_BASE_WAIT } else { Duration::ZERO };
        self.end.is_some_and(|end| Instant::now() >= end + wait)
    }

    async fn is_pass_due(&mut self, id: ChainId) -> bool {
        let before = self.access.clone();
        if self.access_asked.is_none_or(|asked| asked.elapsed() >= ACCESS_INTERVAL) {
            self.update_access().await;
        }
        let Some((_, last)) = self.last_pass.filter(|(known, _)| *known == id) else { return true };
        let KeeperRules { keep_changes, fold_every, join_every, .. } = self.rules;
        let interval = LISTING_INTERVAL.min(keep_changes.min(fold_every).min(join_every).to_duration() / 2);
        let must_check = self.shared.lock_state().unchecked.is_some() && Instant::now() >= self.next_check;
        must_check || self.access != before || last.elapsed() >= interval
    }

    async fn run_pass(&mut self, id: ChainId) -> Result<()> {
        let listing = ChainListing::read(self.location).await?;
        let base = listing.bases.iter().rfind(|base| base.id == id);
        let Some(route) = base.and_then(|base| listing.find_route_from(base, PastLimit::End)) else {
            return self.save_base(id, "the start of the changes").await;
        };
        if let Some(end) = listing.find_end(id) {
            self.shared.lock_state().rejected = Some(end.id);
            sleep(MAX_PAUSE).await;
            return Ok(());
        }
        if is_cut_off(&listing, &route.base) {
            self.warn_once("there is a gap, and a new base is saved: a segment is missing".to_owned());
            return self.save_base(id, "a segment is missing").await;
        }
        let marker = self.folder.read(&route.base.marker_file(), MAX_NOTES_SIZE).await?.unwrap_or_default();
        let access =
            parse_stored::<BaseMarker>(&String::from_utf8_lossy(&marker)).ok().and_then(|marker| marker.access);
        if self.access.is_some() && self.access != access {
            return self.save_base(id, "users, roles or members have changed").await;
        }
        self.last_pass = Some((id, Instant::now()));
        // A failure of one must not keep the other from freeing space.
        let folded = self.check_and_fold(&route, access).await;
        self.delete_expired(&listing, id).await?;
        self.join_segments(id.cluster_id).await.and(folded)
    }

    /// Reads the state of users, roles and members. It keeps the old one if the cluster does not answer.
    async fn update_access(&mut self) {
        let watched = self.shared.lock_state().watched;
        self.access = read_access(&self.shared.cluster, watched).await.ok().or(self.access.take());
        self.access_asked = Some(Instant::now());
    }

    /// Saves a snapshot of the cluster as a base.
    async fn save_base(&mut self, id: ChainId, reason: &str) -> Result<()> {
        if Instant::now() < self.next_base {
            sleep(Duration::from_secs(1)).await;
            return Ok(());
        }
        self.update_access().await;
        let (start, unchecked) = (Instant::now(), self.shared.lock_state().unchecked);
        let view = observe_members(self.ctx, ObserveDepth::Reads).await?.require_access()?;
        if view.cluster_id != id.cluster_id {
            sleep(MAX_PAUSE).await;
            return Ok(());
        }
        let target = BackupTarget::open(self.ctx, self.location.address(), id.cluster_id, self.recipients)?;
        let (backup, snapshot) = target.save_from_cluster(self.ctx, &view, None).await?;
        self.next_base = Instant::now() + (start.elapsed() * PAUSE_FACTOR).saturating_sub(ACCESS_INTERVAL);
        if !backup.note.verified {
            return Err(BackupFolderError::SnapshotCorrupt { path: backup.path }.into());
        }
        // The snapshot has the history of the chain only if the watch still follows that chain after it.
        let saved = read_clock();
        loop {
            let (chain, confirmed) = {
                let state = self.shared.lock_state();
                (state.chain, state.confirmed)
            };
            if chain != Some(id) || confirmed < Some(saved) && self.has_ended(true) {
                return Ok(());
            }
            if confirmed >= Some(saved) {
                break;
            }
            sleep(MAX_PAUSE).await;
        }
        self.add_base(id, &target, (&backup, &snapshot), self.access.clone()).await?;
        self.shared.lock_state().unchecked.take_if(|now| Some(*now) == unchecked);
        let (path, revision) = (backup.path.display(), backup.note.revision);
        self.shared.inform(format!("saved the base {path} at revision {revision}: {reason}"));
        Ok(())
    }

    /// Marks a backup as a base of a chain, and deletes the backups that have expired.
    async fn add_base(
        &mut self,
        id: ChainId,
        target: &BackupTarget,
        (backup, snapshot): (&BackupFile, &CheckedSnapshot),
        access: Option<String>,
    ) -> Result<()> {
        let nanoseconds = backup.note.time.timestamp_nanos_opt().unwrap_or_default();
        let base = ChainBase {
            id,
            time: UtcTimestamp((nanoseconds + MILLISECOND - 1) / MILLISECOND * MILLISECOND),
            revision: backup.note.revision,
            size: backup.note.size.unsigned_abs(),
            backup: backup.path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        };
        let marker = serde_json::to_string(&BaseMarker { form: CHAIN_FORMAT, access }).map_err(Error::internal)?;
        self.folder.replace(&base.marker_file(), (marker + "\n").into_bytes()).await?;
        self.shared.lock_state().bases += 1;
        self.warning.clear();
        self.last_pass = Some((id, Instant::now()));
        let protected = list_protected_bases(self.location).await?;
        apply_rules(self.ctx, target, (backup, snapshot), self.rules.backups, &protected).await.map(drop)
    }

    /// Compares the hash after a new connection and before a fold, and folds if that is due.
    async fn check_and_fold(&mut self, route: &ChainRoute, access: Option<String>) -> Result<()> {
        let (base, unchecked) = (&route.base, self.shared.lock_state().unchecked);
        let PastLimit::Time(time) = route.limit else { return Ok(()) };
        let revision = route.segments.last().map_or(base.revision, |last| last.name.last_revision);
        let size: u64 = route.segments.iter().skip(1).map(|segment| segment.name.size).sum();
        let age = ElapsedTime(time.0 - base.time.0);
        let must_fold = age >= self.rules.fold_every || size > FOLD_SIZE.max(base.size);
        if !must_fold && (unchecked.is_none() || Instant::now() < self.next_check) {
            return Ok(());
        }
        self.next_check = Instant::now() + Duration::from_secs(1);
        if unchecked.is_some_and(|(_, needed)| revision < needed) {
            return Ok(());
        }
        let (start, is_old) = (Instant::now(), must_fold || age >= KEYLESS_BASE_AGE);
        let outcome = match self.compare_hash(route, revision).await {
            Err(error) if matches!(error.code(), codes::IDENTITY_MISSING | codes::IDENTITY_WRONG) => {
                self.next_check = Instant::now() + LISTING_INTERVAL;
                return if is_old {
                    self.save_base(base.id, "without a key, nothing can be folded").await
                } else {
                    Ok(())
                };
            }
            Err(error) if is_corruption(&error) => {
                self.warn_once(format!("the changes since {} are damaged: {}", base.backup, error.to_single_line()));
                return self.save_base(base.id, "the last one cannot be continued").await;
            }
            outcome => outcome?,
        };
        self.next_check = Instant::now() + (start.elapsed() * PAUSE_FACTOR).max(Duration::from_secs(1));
        match outcome {
            HashOutcome::Different => {
                let at_base = ChainEnd { id: base.id, time: base.time, revision: base.revision };
                return self.reject_chain(unchecked.map_or(at_base, |(end, _)| end)).await;
            }
            HashOutcome::Equal => {
                self.shared.lock_state().unchecked.take_if(|now| Some(*now) == unchecked);
                self.shared.inform(format!("the hash at revision {revision} equals the cluster's"));
            }
            HashOutcome::Unknown if unchecked.is_none() => {}
            HashOutcome::Unknown if is_old => return self.save_base(base.id, "the hash cannot be compared").await,
            HashOutcome::Unknown => self.next_check = self.next_check.max(Instant::now() + ACCESS_INTERVAL),
        }
        if must_fold { self.fold_route(route, (time, revision), access).await } else { Ok(()) }
    }

    /// Compares the hash of the stored changes with that of the cluster. A difference counts if all members that answer have it.
    async fn compare_hash(&self, route: &ChainRoute, revision: Revision) -> Result<HashOutcome> {
        let is_encrypted = route.base.backup.ends_with(".age") || route.segments.iter().any(|it| it.name.encrypted);
        if is_encrypted && self.ctx.load_identities()?.is_empty() {
            return Err(KeyMissing.into());
        }
        let Ok(view) = observe_members(self.ctx, ObserveDepth::Reads).await else { return Ok(HashOutcome::Unknown) };
        let leader = view.find_leader().map(|leader| leader.member.id);
        let mut voters = view.list_serving_voters();
        voters.retain(|_| view.cluster_id == route.cluster_id);
        voters.sort_by_key(|voter| Some(voter.member.id) == leader);
        let mut outcome = HashOutcome::Unknown;
        for endpoint in voters.iter().filter_map(|voter| voter.endpoint.as_ref()) {
            let node = self.shared.cluster.node(endpoint)?;
            let Ok(Some((live, compacted))) = read_hash(&self.shared.cluster, &node, revision).await else { continue };
            let segments = route.fetch_segments(self.ctx).await?;
            let compute = move |base: &BoltFile| {
                PastStore { base, segments: &segments.files, until: PastLimit::Revision(revision.0) }
                    .compute_hashkv(compacted)
            };
            let own = read_in_little_memory(self.ctx, &route.base_address, compute).await?;
            match (own.compacted == compacted, own.hash == live) {
                (true, true) => return Ok(HashOutcome::Equal),
                (true, false) => outcome = HashOutcome::Different,
                (false, _) => {}
            }
        }
        Ok(outcome)
    }

    async fn reject_chain(&self, end: ChainEnd) -> Result<()> {
        // The cluster may have been restored during the comparison. The watch has then ended the chain at the right place.
        sleep(Duration::from_secs(2)).await;
        let is_current = {
            let state = self.shared.lock_state();
            state.chain == Some(end.id) && state.watched.is_some()
        };
        if is_current {
            self.folder.replace(&end.marker_file(), Vec::new()).await?;
            self.shared.warn(format!("the changes after revision {} do not count: the hash differs", end.revision));
            self.shared.lock_state().rejected = Some(end.id);
        }
        Ok(())
    }

    /// Makes a new base of the old one and its changes. It drops the history that the cluster has compacted.
    async fn fold_route(
        &mut self,
        route: &ChainRoute,
        (time, revision): (UtcTimestamp, Revision),
        access: Option<String>,
    ) -> Result<()> {
        let (cluster, id) = (&self.shared.cluster, route.base.id);
        let deadline = cluster.call_deadline();
        let ask = |node: Arc<Node>| async move { node.compacted_revision(&[0], deadline).await };
        let compacted = cluster.read_any(deadline, ask).await.ok().flatten();
        let compaction = compacted.map_or(PastCompaction::Keep, |at| PastCompaction::At(at.min(revision).0));
        let backups = read_backups(self.ctx, self.location.address()).await?.backups;
        let Some(old) = backups.into_iter().find(|backup| backup.path == route.base_address) else {
            return self.save_base(id, "the note of the last one is missing").await;
        };
        let (segments, (work, file)) = (route.fetch_segments(self.ctx).await?, create_work_file(self.ctx)?);
        let shown = self.ctx.caller_dirs().state.clone();
        let write = move |base: &BoltFile| {
            let store = PastStore { base, segments: &segments.files, until: PastLimit::Revision(revision.0) };
            store.write_snapshot(&file, &shown, compaction)
        };
        read_in_little_memory(self.ctx, &route.base_address, write).await?;
        let origin = BackupMetadata { time: chrono::DateTime::from_timestamp_nanos(time.0), ..old.note };
        let snapshot = CheckedSnapshot::check(self.ctx, work.data_path(), origin).await?;
        if !snapshot.note.verified || snapshot.note.revision != revision {
            return self.save_base(id, "the folded one failed its check").await;
        }
        let target = BackupTarget::open(self.ctx, self.location.address(), id.cluster_id, self.recipients)?;
        let backup = target.add_snapshot(self.ctx, &snapshot).await?;
        self.shared.inform(format!("folded the changes up to revision {revision} into {}", backup.path.display()));
        self.add_base(id, &target, (&backup, &snapshot), access).await
    }

    /// Deletes the files that no kept second needs. Markers go first, so that no gap appears.
    async fn delete_expired(&self, listing: &ChainListing, current: ChainId) -> Result<()> {
        for name in list_expired(listing, current, self.rules, read_clock()) {
            match self.folder.delete(&name).await {
                Err(error) if error.code() == codes::OBJECT_LOCKED => break,
                deleted => deleted?,
            }
        }
        Ok(())
    }

    /// Joins the segments of each past period.
    async fn join_segments(&self, cluster_id: ClusterId) -> Result<()> {
        let mut listing = ChainListing::read(self.location).await?;
        listing.segments.retain(|segment| segment.name.id.cluster_id == cluster_id);
        let (covered, rest) = self.split_covered(listing.segments).await?;
        self.delete_segments(&covered).await?;
        let mut joined = Ok(());
        for run in list_runs(&rest, self.rules.join_every, read_clock()) {
            let Some(first) = run.first() else { continue };
            if self.has_ended(false) || self.folder.is_locked(&first.name.data_file()).await? {
                break;
            }
            joined = joined.and(self.join_run(&run).await);
        }
        self.folder.clear_stale_uploads(&|name| SegmentName::parse(name).is_some()).await?;
        joined
    }

    /// Separates the parts that a killed join has left from the other segments.
    async fn split_covered(&self, all: Vec<StoredSegment>) -> Result<(Vec<StoredSegment>, Vec<StoredSegment>)> {
        let mut covered = BTreeSet::new();
        for whole in &all {
            let is_within = |part: &&SegmentName| {
                let name = &whole.name;
                part.id == name.id && part.size < name.size && name.from <= part.from && part.to <= name.to
            };
            let parts: Vec<&SegmentName> = all.iter().map(|segment| &segment.name).filter(is_within).collect();
            if parts.is_empty() {
                continue;
            }
            let Ok(notes) = whole.read_notes().await else { continue };
            let hashes: BTreeSet<String> =
                notes.iter().map(|(_, line)| shorten_hash(&hash_note(line)).into()).collect();
            let is_part = |part: &&SegmentName| {
                hashes.contains(&part.hash) && (hashes.contains(&part.previous) || part.previous == whole.name.previous)
            };
            covered.extend(parts.into_iter().filter(is_part).map(SegmentName::data_file));
        }
        Ok(all.into_iter().partition(|segment| covered.contains(&segment.name.data_file())))
    }

    /// Writes the data and the notes of segments one after the other. Their bytes stay the same, so all hashes still hold.
    async fn join_run(&self, run: &[StoredSegment]) -> Result<()> {
        let mut names = run.iter().map(|segment| &segment.name);
        let Some(name) = names.next().cloned().map(|first| names.fold(first, SegmentName::join_with)) else {
            return Ok(());
        };
        let mut lines = String::new();
        for segment in run {
            segment.read_notes().await?.iter().for_each(|(_, line)| lines.extend([line.as_str(), "\n"]));
        }
        if lines.len() as u64 > MAX_NOTES_SIZE {
            return Ok(());
        }
        // An earlier attempt may have left the data without its notes.
        self.folder.delete(&name.data_file()).await?;
        let mut upload = self.folder.start_upload(&name.data_file()).await?;
        for part in run.iter().map(|segment| &segment.name) {
            let read = self.folder.read(&part.data_file(), part.size).await;
            let written = match &read {
                Ok(Some(bytes)) if bytes.len() as u64 == part.size => upload.write(bytes).await.map(|()| true),
                _ => read.map(|_| false),
            };
            if !matches!(written, Ok(true)) {
                upload.abort().await;
                return written.map(drop);
            }
        }
        upload.finish().await?;
        self.folder.replace(&name.note_file(), lines.into_bytes()).await?;
        self.delete_segments(run).await
    }

    async fn delete_segments(&self, segments: &[StoredSegment]) -> Result<()> {
        for segment in segments {
            self.folder.delete(&segment.name.data_file()).await?;
            self.folder.delete(&segment.name.note_file()).await?;
        }
        Ok(())
    }
}

/// Returns true if the last segment that was sent is after a base, but no path leads there.
fn is_cut_off(listing: &ChainListing, base: &ChainBase) -> bool {
    let Some(head) = listing.heads.iter().find(|head| head.id == base.id) else { return false };
    let is_last = |name: &SegmentName| name.hash == shorten_hash(&head.hash) && name.after_revision > base.revision;
    let reached = listing.reach_segments(base);
    let mut last = listing.segments.iter().enumerate().filter(|(_, segment)| is_last(&segment.name)).peekable();
    last.peek().is_some() && !last.any(|(at, _)| reached.contains_key(&at))
}

const CORRUPTION_CODES: &[&str] = &[
    codes::CHAIN_BROKEN,
    codes::SEGMENT_DAMAGED,
    codes::SEGMENT_MISSING,
    codes::SNAPSHOT_CORRUPT,
    codes::CORRUPT,
    codes::ARCHIVE_DAMAGED,
    codes::ENCRYPTION_DAMAGED,
    codes::FREELIST_DAMAGED,
    codes::META_DAMAGED,
    codes::PAGE_DAMAGED,
    codes::PROTOBUF_DAMAGED,
    codes::RECORD_DAMAGED,
    codes::ROW_DAMAGED,
];

fn is_corruption(error: &Error) -> bool {
    CORRUPTION_CODES.contains(&error.code())
}

/// Returns a member's hash at a revision and its compacted revision, if that hash follows from the history alone.
async fn read_hash(cluster: &Cluster, node: &Node, revision: Revision) -> Result<Option<(u32, Option<i64>)>> {
    let compacted = node.compacted_revision(&[0], cluster.call_deadline()).await?;
    // At the compacted revision a member repeats an older hash. Without any key, it hashes whatever its compaction has left.
    if compacted >= Some(revision) {
        return Ok(None);
    }
    let all = RangeQuery { end: vec![0], revision: revision.0, ..build_probe() };
    if compacted.is_some() && node.read_range(&all, cluster.call_deadline()).await?.count == 0 {
        return Ok(None);
    }
    let live = node.hash_store(revision, Instant::now() + HASH_TIMEOUT).await?;
    Ok((live.compact_revision == compacted).then_some((live.hash, compacted.map(|compacted| compacted.0))))
}

/// Returns a hash of users, roles and members. The revision of users and roles is read from the metrics, because `AuthStatus` crashes
/// members of 3.4. Only without that metric they are compared one by one, which misses a new password.
async fn read_access(cluster: &Arc<Cluster>, watched: Option<MemberId>) -> Result<String> {
    let view = observe_cluster(cluster, ObserveDepth::Reads).await?;
    let source = view.list_serving_voters().into_iter().min_by_key(|voter| Some(voter.member.id) == watched);
    let endpoint = source.and_then(|source| source.endpoint.as_ref()).filter(|_| view.confirmed);
    let node = cluster.node(endpoint.ok_or_else(|| Error::internal("no member serves"))?)?;
    let members = view.members.iter().map(|view| (view.member.id, &view.member.peer_urls, view.member.is_learner));
    let is_enabled = node.is_auth_enabled(cluster.call_deadline()).await?;
    let mut text = format!("{:?} {is_enabled}", members.collect::<Vec<_>>());
    let page = match node.read_http_page("/metrics", cluster.call_deadline()).await {
        Err(error) if error.is_retryable() => return Err(error),
        page => page.map(|page| page.text).unwrap_or_default(),
    };
    if let Some(line) = page.lines().find(|line| line.starts_with("etcd_debugging_auth_revision ")) {
        return Ok(hash_note(&(text + line)));
    }
    for user in node.user_names(cluster.call_deadline()).await? {
        text += &format!("{:?}", (&user, node.user_roles(&user, cluster.call_deadline()).await?));
    }
    for role in node.role_names(cluster.call_deadline()).await? {
        text += &format!("{:?}", node.role_permissions(&role, cluster.call_deadline()).await?);
    }
    Ok(hash_note(&text))
}

/// Returns the time before which changes have expired. Only times with segments count, so a wrong clock or a long pause deletes nothing.
fn find_horizon(listing: &ChainListing, cluster_id: ClusterId, rules: KeeperRules, now: UtcTimestamp) -> Option<i64> {
    let longest = rules.join_every.0.saturating_add(ElapsedTime::from(IDLE_SEAL_AGE).0);
    let (mut left, mut counted) = (rules.keep_changes.0, now.0);
    let names = listing.segments.iter().rev().map(|segment| &segment.name);
    for name in names.filter(|name| name.id.cluster_id == cluster_id) {
        let to = listing.find_last_time(name).0.min(counted);
        let length = (to - name.from.0).clamp(0, longest);
        if length >= left {
            return Some(to - left);
        }
        (left, counted) = (left - length, counted.min(name.from.0));
    }
    None
}

/// Lists the expired files of a cluster's chains, in the order in which they can be deleted.
fn list_expired(listing: &ChainListing, current: ChainId, rules: KeeperRules, now: UtcTimestamp) -> Vec<String> {
    let Some(horizon) = find_horizon(listing, current.cluster_id, rules, now) else { return Vec::new() };
    let is_old = |id: ChainId, time: UtcTimestamp| id.cluster_id == current.cluster_id && time.0 <= horizon;
    let names = || listing.segments.iter().map(|segment| &segment.name);
    let mut alive: BTreeSet<ChainId> = names().filter(|name| !is_old(name.id, name.to)).map(|name| name.id).collect();
    alive.insert(current);
    // Each chain keeps the newest base that is old enough to serve the horizon.
    let old_bases = listing.bases.iter().filter(|base| is_old(base.id, base.time));
    let kept: BTreeMap<ChainId, &ChainBase> =
        old_bases.clone().filter(|base| alive.contains(&base.id)).map(|base| (base.id, base)).collect();
    let lost = listing.lost_bases.iter().filter(|base| is_old(base.id, base.time));
    let markers = old_bases.filter(|base| kept.get(&base.id) != Some(base)).chain(lost);
    // A base has the revision of its start and the time of its end. So a young one may need old segments too.
    let young = listing.bases.iter().filter(|base| !is_old(base.id, base.time));
    let staying: Vec<&ChainBase> = kept.values().copied().chain(young).collect();
    let is_needed = |name: &SegmentName| {
        let continues = |base: &&ChainBase| name.last_revision > base.revision || name.to >= base.time;
        !is_old(name.id, name.to)
            || listing.find_last_time(name).0 > horizon
            || staying.iter().filter(|base| base.id == name.id).any(continues)
    };
    let mut files: Vec<String> = markers.map(ChainBase::marker_file).collect();
    files.extend(names().filter(|name| !is_needed(name)).flat_map(|name| [name.data_file(), name.note_file()]));
    let is_rest = |file: &String| SegmentName::parse(file).is_some_and(|name| !is_needed(&name));
    files.extend(listing.incomplete.iter().map(|file| file.name.clone()).filter(is_rest));
    let ends = listing.ends.iter().filter(|end| is_old(end.id, end.time) && !alive.contains(&end.id));
    files.extend(ends.map(ChainEnd::marker_file));
    files
}

/// Finds the rows of segments that can be joined: they follow each other without a branch, and end in the same past period.
fn list_runs(segments: &[StoredSegment], period: ElapsedTime, now: UtcTimestamp) -> Vec<Vec<StoredSegment>> {
    let mut branches = HashMap::<(u32, &str), usize>::new();
    for name in segments.iter().map(|segment| &segment.name) {
        *branches.entry((name.id.chain, &name.previous)).or_default() += 1;
    }
    let period_of = |time: UtcTimestamp| time.0 / period.0.max(1);
    // The last segment of a period may still be on its way.
    let current = period_of(UtcTimestamp(now.0 - (period.0 / 2).min(30_000 * MILLISECOND)));
    let mut runs: Vec<Vec<StoredSegment>> = Vec::new();
    for segment in segments.iter().filter(|it| period_of(it.name.to) < current && it.name.size <= SMALL_FILE) {
        let name = &segment.name;
        let fits = |run: &&mut Vec<StoredSegment>| {
            let follows = |last: &SegmentName| {
                (last.id, &last.hash, last.encrypted) == (name.id, &name.previous, name.encrypted)
                    && period_of(last.to) == period_of(name.to)
            };
            run.last().is_some_and(|last| follows(&last.name))
                && branches.get(&(name.id.chain, &*name.previous)) == Some(&1)
                && run.len() < MAX_JOINED_PARTS
                && run.iter().map(|part| part.name.size).sum::<u64>() + name.size <= MAX_JOINED_SIZE
        };
        match runs.iter_mut().rfind(fits) {
            Some(run) => run.push(segment.clone()),
            None => runs.push(vec![segment.clone()]),
        }
    }
    runs.retain(|run| run.len() > 1);
    runs
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the changes are encrypted, and this machine has no key")]
#[info(code = "identity_missing")]
struct KeyMissing;

#[cfg(test)]
mod tests {
    use super::super::super::chain::tests::{TestChain, at};
    use super::*;

    fn seconds(count: u64) -> ElapsedTime {
        Duration::from_secs(count).into()
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn expiry_keeps_every_second_of_the_period_whatever_the_clock_says() {
        let chain = TestChain::new((0..=10).map(|step| (step * 10, step + 1)));
        let bases = [(0, 1), (35, 4), (75, 8)].map(|(second, revision)| chain.add_base(second, revision));
        let (backups, hour) = (RetentionRules::default(), seconds(3600));
        let rules = KeeperRules { backups, keep_changes: seconds(50), fold_every: hour, join_every: hour };
        let listing = chain.list().await;
        let expired = |now| list_expired(&listing, bases[0].id, rules, at(now));
        assert_eq!((expired(100_000_000), expired(-5)), (expired(100), Vec::new()));
        assert_eq!((&expired(100)[0], expired(100).len()), (&bases[0].marker_file(), 1 + 2 * 4));
        for file in expired(100) {
            chain.remove(&file);
            assert_eq!(chain.describe().await, "recovery window from 08:00:35 to 08:01:40 UTC, no gaps");
        }
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn changes_from_the_time_of_a_slow_snapshot_stay_with_it() {
        let chain = TestChain::new((0..=10).map(|step| (step * 10, step + 1)));
        let (base, backups, hour) = (chain.add_base(75, 3), RetentionRules::default(), seconds(3600));
        let rules = KeeperRules { backups, keep_changes: seconds(30), fold_every: hour, join_every: hour };
        let expired = list_expired(&chain.list().await, base.id, rules, at(100));
        expired.iter().for_each(|file| chain.remove(file));
        assert_eq!(
            (expired.len(), &*chain.describe().await),
            (2 * 3, "recovery window from 08:01:15 to 08:01:40 UTC, no gaps")
        );
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn only_past_periods_are_joined_and_never_across_a_branch() {
        let chain = TestChain::new((0..=14).map(|step| (step * 10, step + 1)));
        let mut segments = chain.list().await.segments;
        let count = |segments: &[_]| list_runs(segments, seconds(60), at(155)).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(count(&segments), [6, 6]);
        let mut branch = segments[3].clone();
        branch.name.hash = "other".to_owned();
        segments.insert(3, branch);
        assert_eq!(count(&segments), [3, 3, 6]);
    }
}
