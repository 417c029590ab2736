//! The slow work of `backup follow`: it saves base snapshots, compares hashes, merges segments, and deletes what has
//! expired.
//!
//! Each pass decides from the manifest and a listing, and each step leaves the location valid. So a pass can end
//! anywhere, and the next one repairs what is missing. A base snapshot is saved while the watch runs: a large one takes
//! longer than the cluster keeps its history.

use etcdsh_base::wait::{MAX_PAUSE, sleep};
use etcdsh_observe::replaced_cluster::check_not_replaced;
use etcdsh_observe::snapshot::describe_differing;
use etcdsh_observe::{ObserveDepth, observe_members};
use etcdsh_storage::format::changes::PastLimit;

use super::cluster_state::{ClusterState, read_cluster_state};
use super::expiry::{clean_location, clean_log};
use super::hash_check::{HashOutcome, compare_hash};
use super::ownership::LogClaimer;
use super::settings::FollowSettings;
use super::state::{FollowShared, RepeatedFailure};
use super::watch::read_clock;
use crate::comparison::SnapshotSource;
use crate::directory::{BackupDirError, BackupJob};
use crate::identity::{EventReader, HistoryFinder, LiveCluster, LiveHistory};
use crate::log::cleanup::DEFAULT_KEEP_CHANGES;
use crate::log::manifest::{BaseSnapshot, BaseState, ChainPoint};
use crate::log::sealed::ChainId;
use crate::log::spool::SegmentSpool;
use crate::log::writer::{LogWriter, SendMode};
use crate::log::{ChangeLog, ChangeLogError, RecoveryRoute};
use crate::metadata::BackupFile;
use crate::prelude::*;
use crate::target::BackupTarget;

/// The longest time between two passes in a directory, and in a bucket, which charges for requests.
const PASS_INTERVALS: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(300)];
/// The longest time between two readings of all metadata files.
const CATALOG_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// The interval in which users, roles, members, alarms and the version are compared with those of the base snapshot.
const STATE_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between two base snapshots for changed users or roles.
const ACCESS_BASE_INTERVAL: Duration = Duration::from_secs(3600);
/// The time for which a run with `--duration` goes on, if it has no base snapshot at its end.
const FIRST_BASE_WAIT: Duration = Duration::from_secs(10);
/// The time for which a new snapshot waits until the watch has caught up with it.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(120);
/// The pause after a snapshot or a hash, as a multiple of its duration. It bounds the load on the cluster.
const PAUSE_FACTOR: u32 = 10;
/// The size of the segments after a base snapshot from which the next one is saved early, if they are also larger than
/// it.
const MAX_SEGMENTS_SIZE: u64 = 256 << 20;

/// Why a base snapshot is saved.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BaseReason {
    FirstBase,
    MissingFile,
    CorruptLog,
    UnknownState,
    RecipientsChanged,
    ClusterChanged,
    AccessChanged,
    Age,
    LargeSegments,
}

impl std::fmt::Display for BaseReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::FirstBase => "the change log begins with it",
            Self::MissingFile => "a segment or base snapshot is missing",
            Self::CorruptLog => "the last one cannot be continued",
            Self::UnknownState => "the last one has no record of the members, the users and the recipients",
            Self::RecipientsChanged => "the recipients have changed",
            Self::ClusterChanged => "the members, the alarms or the etcd version have changed",
            Self::AccessChanged => "users or roles have changed",
            Self::Age => "the last one is older than `--base-every`",
            Self::LargeSegments => "the segments have become larger than the last one",
        })
    }
}

fn describe_suspension(difference: &str) -> String {
    format!("nothing is deleted, because {difference}")
}

/// The last pass that found or saved a base snapshot.
struct LastPass {
    chain: ChainId,
    base: BaseSnapshot,
    time: Instant,
}

pub(super) struct Housekeeper<'k> {
    ctx: &'k CallContext<'k>,
    shared: &'k FollowShared,
    pub(super) claimer: LogClaimer,
    end: Option<Instant>,
    /// True while this run does not know of a base snapshot. Wrong settings end it then.
    pub(super) is_unproven: bool,
    last_pass: Option<LastPass>,
    /// True once the peculiarities of the location were reported.
    knows_location: bool,
    state: Option<(ClusterId, ClusterState)>,
    state_read: Option<Instant>,
    next_base: Instant,
    next_access_base: Instant,
    next_check: Instant,
    next_catalog: Instant,
    /// The last warning of a problem that the next base snapshot ends.
    warning: String,
    cleanup_failure: RepeatedFailure,
    /// The difference between the members that the last base snapshot has shown.
    difference: Option<String>,
}

impl<'k> Housekeeper<'k> {
    pub(super) fn new(
        ctx: &'k CallContext<'k>,
        shared: &'k FollowShared,
        repository: &BackupRepository,
        end: Option<Instant>,
    ) -> Self {
        let now = Instant::now();
        Housekeeper {
            ctx,
            shared,
            claimer: LogClaimer::new(repository),
            end,
            is_unproven: true,
            last_pass: None,
            knows_location: false,
            state: None,
            state_read: None,
            next_base: now,
            next_access_base: now,
            next_check: now,
            next_catalog: now,
            warning: String::new(),
            cleanup_failure: RepeatedFailure::default(),
            difference: None,
        }
    }

    fn warn_once(&mut self, message: String) {
        if self.warning != message {
            self.warning.clone_from(&message);
            self.shared.warn(message);
        }
    }

    /// Works until the end of the run.
    ///
    /// # Errors
    /// Another writer has taken over, or the first base snapshot fails for a reason that does not pass.
    pub(super) async fn run(&mut self, spool: &SegmentSpool) -> Result<()> {
        let mut failure = RepeatedFailure::default();
        let mut pause = Duration::ZERO;
        let mut retry = Instant::now();
        self.last_pass = None;

        loop {
            let (chain, is_starting) = {
                let state = self.shared.lock_state();
                (state.chain, state.lacks_base || state.last_failure.is_none())
            };
            let lacks_base = match chain {
                Some(_) => chain != self.last_pass.as_ref().map(|pass| pass.chain),
                None => self.is_unproven || is_starting,
            };
            if self.has_ended(lacks_base) {
                return Ok(());
            }

            if let Some(id) = chain
                && Instant::now() >= retry
                && self.is_pass_due(id).await
            {
                match self.run_pass(spool, id).await {
                    Ok(()) => {
                        pause = Duration::ZERO;
                        failure.clear();
                    }
                    Err(error) if matches!(error.code(), codes::WRITER_REPLACED | codes::ENCRYPTION_REQUIRED) => {
                        return Err(error);
                    }
                    Err(error) if self.is_unproven && !error.is_retryable() && error.code() != codes::NO_QUORUM => {
                        return Err(error);
                    }
                    Err(error) => {
                        failure.report(self.shared, "maintenance of the backups failed and will be retried", &error);
                        // Each attempt with a corrupt cluster leaves a corrupt backup.
                        let least = Duration::from_secs(if error.code() == codes::BACKUP_UNSOUND { 3600 } else { 1 });
                        pause = (pause * 2).min(self.longest_pause()).max(least);
                        retry = Instant::now() + pause;
                    }
                }
            }
            sleep(MAX_PAUSE).await;
        }
    }

    fn has_ended(&self, lacks_base: bool) -> bool {
        let wait = if lacks_base { FIRST_BASE_WAIT } else { Duration::ZERO };
        self.end.is_some_and(|end| Instant::now() >= end + wait)
    }

    fn longest_pause(&self) -> Duration {
        let [directory, bucket] = PASS_INTERVALS;
        if self.claimer.repository.location.is_bucket() && self.last_pass.is_some() { bucket } else { directory }
    }

    /// Returns half of the shortest period in the settings.
    fn shortest_interval(&self) -> Duration {
        let settings = self.shared.settings();
        let shortest = settings.base_every.min(settings.merge_every);
        settings.keep_changes.map_or(shortest, |keep| keep.min(shortest)).to_duration() / 2
    }

    async fn is_pass_due(&mut self, id: ChainId) -> bool {
        if self.state_read.is_none_or(|read| read.elapsed() >= STATE_INTERVAL) {
            self.update_state(id.cluster_id).await;
        }

        let (now, is_recording, unchecked) = {
            let state = self.shared.lock_state();
            (Instant::now(), state.is_recording(), state.unchecked)
        };
        let can_save = is_recording && now >= self.next_base;
        let Some(last) = self.last_pass.as_ref().filter(|pass| pass.chain == id) else { return can_save };
        if last.time.elapsed() >= self.longest_pause().min(self.shortest_interval()) {
            return true;
        }
        if can_save && self.find_outdated(&last.base).is_some() {
            return true;
        }

        // A pending comparison of hashes is due once its events have been sent.
        let Some(check) = unchecked else { return false };
        if now < self.next_check {
            return false;
        }
        let Some(writer) = self.shared.writer() else { return false };
        writer.last_entry().await.manifest.find_chain(id.chain).is_some_and(|chain| chain.revision >= check.needed)
    }

    /// Reads the state of the cluster. It keeps the old one if the cluster does not respond.
    async fn update_state(&mut self, id: ClusterId) {
        let watched = self.shared.lock_state().watched;
        self.state = match read_cluster_state(&self.shared.cluster, id, watched).await {
            Ok(state) => Some((id, state)),
            Err(_) => self.state.take().filter(|(known, _)| *known == id),
        };
        self.state_read = Some(Instant::now());
    }

    /// Returns the reason why a base snapshot needs a successor.
    fn find_outdated(&self, base: &BaseSnapshot) -> Option<BaseReason> {
        let settings = self.shared.settings();
        let state = self.state.as_ref().map(|(_, state)| state);
        if state.is_some() && base.state.cluster.is_empty() {
            Some(BaseReason::UnknownState)
        } else if base.state.recipients != settings.hash_recipients() {
            Some(BaseReason::RecipientsChanged)
        } else if read_clock().0 - base.time.0 >= settings.base_every.0 {
            Some(BaseReason::Age)
        } else if state.is_some_and(|state| state.cluster != base.state.cluster) {
            Some(BaseReason::ClusterChanged)
        } else if state.is_some_and(|state| state.access != base.state.access)
            && Instant::now() >= self.next_access_base
        {
            Some(BaseReason::AccessChanged)
        } else {
            None
        }
    }

    async fn run_pass(&mut self, spool: &SegmentSpool, id: ChainId) -> Result<()> {
        let log = match self.shared.writer() {
            Some(writer) => Some((writer.read_log().await?, writer)),
            None => None,
        };
        let Some((log, writer)) = log.filter(|(log, _)| log.manifest.find_chain(id.chain).is_some()) else {
            self.shared.lock_state().lacks_base = true;
            return self.save_base(spool, id, BaseReason::FirstBase).await;
        };
        self.shared.lock_state().lacks_base = false;

        if self.shared.settings().must_check_plaintext() && log.ends_with_encrypted_snapshot() {
            writer.repository.read_catalog().await?.check_plaintext(id.cluster_id)?;
        }
        if !self.knows_location {
            self.knows_location = true;
            self.describe_location(&writer, &log).await?;
        }

        let settings = self.shared.settings();
        let origin = self.state.as_ref().map(|(_, state)| state.origin.clone());
        writer
            .commit(|manifest| {
                settings.record_in(manifest);
                if let Some(origin) = origin {
                    manifest.origin = origin;
                }
            })
            .await?;

        // A base snapshot that cannot be saved must not keep the expiry from freeing space.
        let base_kept = self.keep_base_current(spool, &writer, &log, id).await;
        if let Some(difference) = self.compare_members().await {
            self.warn_once(describe_suspension(&difference));
            return base_kept;
        }

        self.clean_up(&writer, spool, log, &settings).await?;
        base_kept
    }

    /// Merges segments, and deletes what has expired. A failure is only reported, unless the writer was replaced.
    async fn clean_up(
        &mut self,
        writer: &LogWriter,
        spool: &SegmentSpool,
        log: ChangeLog,
        settings: &FollowSettings,
    ) -> Result<()> {
        let log_cleaned = clean_log(self.ctx, writer, spool, log, settings).await;
        let has_released_bases = matches!(log_cleaned, Ok(true));

        let mut location_cleaned = Ok(());
        if has_released_bases || Instant::now() >= self.next_catalog {
            let interval = match settings.keep_changes {
                Some(keep) => CATALOG_INTERVAL.min(keep.to_duration() / 2),
                None => CATALOG_INTERVAL,
            };
            self.next_catalog = Instant::now() + interval;
            location_cleaned = clean_location(self.ctx, writer, spool, &mut self.claimer, settings).await;
        }

        // Missing permission to delete must not delay the next base snapshot.
        match log_cleaned.and(location_cleaned) {
            Err(error) if error.code() == codes::WRITER_REPLACED => return Err(error),
            Err(error) => {
                self.cleanup_failure.report(self.shared, "merging or deleting failed and will be retried", &error)
            }
            Ok(()) => _ = self.cleanup_failure.clear(),
        }
        Ok(())
    }

    /// Describes the members whose data differ. The older backups may be the only right ones then.
    async fn compare_members(&self) -> Option<String> {
        if self.difference.is_some() {
            return self.difference.clone();
        }
        if !self.shared.lock_state().is_recording() {
            return None;
        }
        describe_differing(self.ctx, &observe_members(self.ctx, ObserveDepth::Status).await.ok()?).await
    }

    /// Reports where the location differs from what the user may expect.
    async fn describe_location(&self, writer: &LogWriter, log: &ChangeLog) -> Result<()> {
        let location = &writer.repository.location;
        let given = self.shared.settings().keep_changes;
        let keep = log.manifest.choose_keep_changes(given);
        if given.is_none() && keep != DEFAULT_KEEP_CHANGES {
            self.shared.inform(format!(
                "the recovery window stays at {}, as in an earlier run; to shorten it, pass `--keep-changes`",
                keep.to_words()
            ));
        }

        if !writer.is_exclusive().await? {
            self.shared.warn(format!(
                "{location} does not support conditional writes; run only one `backup follow` for this cluster there"
            ));
        }
        Ok(())
    }

    /// Checks the newest base snapshot of a chain and its segments, and saves a new one if that is due.
    async fn keep_base_current(
        &mut self,
        spool: &SegmentSpool,
        writer: &LogWriter,
        log: &ChangeLog,
        id: ChainId,
    ) -> Result<()> {
        let Some(chain) = log.manifest.find_chain(id.chain).filter(|chain| !chain.is_closed) else {
            self.shared.lock_state().rejected = Some(id);
            return Ok(());
        };

        let route = log.find_chain_route(chain, PastLimit::End);
        let Some(route) = route.filter(|route| route.revision >= chain.revision) else {
            self.last_pass = None;
            let problem = BaseReason::MissingFile;
            self.warn_once(format!("the change log has a gap, and a new base snapshot follows: {problem}"));
            return self.save_base(spool, id, problem).await;
        };
        self.last_pass = Some(LastPass { chain: id, base: route.base.clone(), time: Instant::now() });
        self.is_unproven = false;

        let size: u64 = route.segments.iter().skip(1).map(|segment| segment.file.size).sum();
        let is_large = size > MAX_SEGMENTS_SIZE.max(route.base.size);
        let mut outdated = self.find_outdated(&route.base);
        if outdated.is_none() && is_large {
            outdated = Some(BaseReason::LargeSegments);
        }

        let can_save = self.shared.lock_state().is_recording() && Instant::now() >= self.next_base;
        let is_base_due = outdated.is_some() && can_save;
        let checked = self.check_hash(writer, &route, id, is_base_due).await;
        // A base snapshot that is due is saved even if the comparison has failed.
        let reason = match checked {
            Ok(Some(reason)) => Some(reason),
            Ok(None) | Err(_) => outdated,
        };
        if let Some(reason) = reason
            && self.shared.lock_state().rejected != Some(id)
        {
            self.save_base(spool, id, reason).await?;
        }
        checked.map(drop)
    }

    /// Compares the hash after a new connection, and before the next base snapshot. Returns a reason to save one.
    async fn check_hash(
        &mut self,
        writer: &LogWriter,
        route: &RecoveryRoute,
        id: ChainId,
        is_base_due: bool,
    ) -> Result<Option<BaseReason>> {
        let pending = self.shared.lock_state().unchecked;
        let is_covered = pending.is_some_and(|check| route.revision >= check.needed);
        let is_pending_due = is_covered && Instant::now() >= self.next_check;
        let is_last_chance = is_base_due && !route.segments.is_empty();
        if !is_pending_due && !is_last_chance {
            return Ok(None);
        }

        let start = Instant::now();
        self.next_check = start + STATE_INTERVAL;
        // A context keeps the files that it has unpacked.
        let outcome = compare_hash(&self.ctx.for_part(), route).await?;
        let pause = if matches!(outcome, HashOutcome::Unknown) { STATE_INTERVAL } else { Duration::from_secs(1) };
        self.next_check = Instant::now() + (start.elapsed() * PAUSE_FACTOR).max(pause);

        let required = pending.filter(|check| check.is_required && is_covered);
        let at_base = ChainPoint { chain: id.chain, time: route.base.time, revision: route.base.revision };
        let end_check = || {
            let mut state = self.shared.lock_state();
            // A connection that was made during the comparison still needs its own.
            if is_covered && state.unchecked == pending {
                state.unchecked = None;
            }
        };

        // Events are discarded if the hash differs, or if a required comparison cannot be made.
        let (end, problem) = match (outcome, required) {
            (HashOutcome::Equal, _) => {
                end_check();
                self.shared.inform(format!("the hash at revision {} matches the cluster's", route.revision));
                return Ok(None);
            }
            (HashOutcome::Different, _) => {
                (pending.map_or(at_base, |check| check.since), "the hash differs from the cluster's")
            }
            // On an idle cluster, the next write makes the comparison possible.
            (HashOutcome::Unknown, Some(check)) if route.revision == check.since.revision || !is_base_due => {
                return Ok(None);
            }
            (HashOutcome::Unknown | HashOutcome::Unreadable | HashOutcome::Corrupt(_), Some(check)) => {
                (check.since, "they cannot be compared with the cluster")
            }
            (HashOutcome::Unknown | HashOutcome::Unreadable, None) => {
                end_check();
                return Ok(None);
            }
            (HashOutcome::Corrupt(error), None) => {
                self.warn_once(format!(
                    "the change log since {} is corrupt: {}",
                    route.base.file,
                    error.to_single_line()
                ));
                return Ok(Some(BaseReason::CorruptLog));
            }
        };

        self.reject_chain(writer, id, end, problem).await?;
        Ok(None)
    }

    /// Discards the events of a chain after a point, and makes the watch begin a new chain.
    async fn reject_chain(&self, writer: &LogWriter, id: ChainId, end: ChainPoint, problem: &str) -> Result<()> {
        // The cluster may have been restored during the comparison. The watch has then ended the chain at the right
        // place.
        sleep(Duration::from_secs(2)).await;
        let is_current = {
            let state = self.shared.lock_state();
            state.chain == Some(id) && state.watched.is_some()
        };
        if is_current {
            writer
                .commit(|manifest| {
                    if let Some(chain) = manifest.find_chain_mut(id.chain) {
                        chain.close_at(end);
                    }
                })
                .await?;
            self.shared.warn(format!("the events after revision {} are discarded: {problem}", end.revision));
            self.shared.lock_state().rejected = Some(id);
        }
        Ok(())
    }

    /// Saves a snapshot of the cluster, and adds it to a chain.
    async fn save_base(&mut self, spool: &SegmentSpool, id: ChainId, reason: BaseReason) -> Result<()> {
        if Instant::now() < self.next_base || !self.shared.lock_state().is_recording() {
            return Ok(());
        }

        self.shared.lock_state().is_saving_base = true;
        let saved = self.save_and_add(spool, id).await;
        self.shared.lock_state().is_saving_base = false;
        let Some((backup, base)) = saved? else { return Ok(()) };

        if reason == BaseReason::AccessChanged {
            self.next_access_base = Instant::now() + ACCESS_BASE_INTERVAL;
        }
        self.last_pass = Some(LastPass { chain: id, base, time: Instant::now() });
        self.is_unproven = false;
        self.next_catalog = Instant::now();
        self.warning.clear();
        if let Some(difference) = &self.difference {
            self.warn_once(describe_suspension(difference));
        }

        let mut state = self.shared.lock_state();
        state.bases += 1;
        state.lacks_base = false;
        let path = backup.path.display();
        let revision = backup.metadata.revision;
        self.shared.inform(format!("saved the base snapshot {path} at revision {revision}: {reason}"));
        Ok(())
    }

    async fn save_and_add(&mut self, spool: &SegmentSpool, id: ChainId) -> Result<Option<(BackupFile, BaseSnapshot)>> {
        self.update_state(id.cluster_id).await;
        let settings = self.shared.settings();
        let repository = self.claimer.repository.clone();
        let (cluster, access) = self.state.clone().map(|(_, state)| (state.cluster, state.access)).unwrap_or_default();

        let view = observe_members(self.ctx, ObserveDepth::Reads).await?.require_access()?;
        check_not_replaced(&self.shared.cluster, &view)?;
        if view.cluster_id != id.cluster_id {
            return Ok(None);
        }

        let catalog = repository.read_catalog_if_any().await?;
        let live = LiveCluster::new(&self.shared.cluster, &view, EventReader::Recorder);
        settings.check_plaintext(&catalog, id.cluster_id)?;
        let recorded = catalog.logs.logs.iter().find(|log| log.manifest.find_chain(id.chain).is_some());
        let finder =
            HistoryFinder { catalog: &catalog, live: &live, recorded: recorded.map(|log| log.manifest.history_id) };

        let start = Instant::now();
        let source = SnapshotSource::new(&view, None);
        let (backup, _) =
            BackupTarget::open(self.ctx, &repository, id.cluster_id, &settings.recipients, BackupJob::ChangeLog)?
                .with_compression(settings.compress)
                .save_from_cluster(&self.ctx.for_part(), &source, &finder)
                .await?;
        self.difference = source.difference().map(str::to_owned);
        self.next_base = Instant::now() + (start.elapsed() * PAUSE_FACTOR).saturating_sub(STATE_INTERVAL);
        if !backup.metadata.verified {
            return Err(BackupDirError::SnapshotCorrupt { path: backup.path }.into());
        }
        if !self.wait_for_confirmation(id).await {
            return Ok(None);
        }

        let base = BaseSnapshot::new(&backup, BaseState { cluster, access, recipients: settings.hash_recipients() });
        let writer = self.choose_writer(spool, &backup).await?;
        writer.register_base(spool, (id, &base), live.origin(), &settings.recipients).await?;
        Ok(Some((backup, base)))
    }

    /// A snapshot has the history of a chain only if the watch still follows that chain after it. Returns true if it
    /// does.
    async fn wait_for_confirmation(&self, id: ChainId) -> bool {
        let saved = UtcTimestamp(read_clock().0 + MILLISECOND);
        let start = Instant::now();
        loop {
            let (chain, confirmed) = {
                let state = self.shared.lock_state();
                (state.chain, state.confirmed)
            };
            if chain != Some(id) {
                return false;
            }
            if confirmed >= Some(saved) {
                return true;
            }
            if self.has_ended(true) || start.elapsed() > CONFIRMATION_WAIT {
                return false;
            }
            sleep(MAX_PAUSE).await;
        }
    }

    /// Returns the writer for the history of a base snapshot. After a restore, that is another log than before.
    async fn choose_writer(&mut self, spool: &SegmentSpool, backup: &BackupFile) -> Result<Arc<LogWriter>> {
        let settings = self.shared.settings();
        let history = backup.history_id();
        if let Some(writer) = self.shared.writer() {
            if writer.history_id == history {
                return Ok(writer);
            }

            self.shared.lock_state().writer = None;
            if let Err(error) = writer.send_spool(spool, &settings.recipients, SendMode::Stop).await
                && error.code() != codes::WRITER_REPLACED
            {
                self.shared.lock_state().writer = Some(writer);
                return Err(error);
            }
        }

        let claimed = self.claimer.claim_history(backup, spool, &settings).await?;
        let path = self.claimer.repository.location.path().to_owned();
        let writer = Arc::new(claimed.ok_or(ChangeLogError::Replaced { path })?);
        self.shared.lock_state().writer = Some(Arc::clone(&writer));
        Ok(writer)
    }
}
