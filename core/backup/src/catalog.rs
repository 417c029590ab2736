//! The snapshots and change logs of a location, grouped into histories, and the newest state that they can restore.

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_observe::call::data_source::name_point_in_time;
use etcdsh_observe::revision_samples::find_first_revision;
use etcdsh_observe::state::lineage::MIN_REVISION_BUMP;
use etcdsh_storage::format::changes::PastLimit;

use super::prelude::*;
use crate::identity::{BackupLineage, ClusterOrigin, HistoryId};
use crate::log::spool::list_spool_paths;
use crate::log::{ChangeLog, ChangeLogs, RecoveryRoute};
use crate::metadata::{
    BackupFile, BackupFileName, SnapshotListing, file_name, has_backup_name, metadata_path, to_timestamp,
};

pub struct BackupCatalog {
    pub location: BackupLocation,
    pub snapshots: SnapshotListing,
    pub logs: ChangeLogs,
}

/// The backups of one cluster, for as long as its revisions follow each other.
pub struct BackupHistory<'c> {
    pub id: HistoryId,
    pub(crate) cluster_id: ClusterId,
    /// The valid snapshots, the newest first.
    pub(crate) backups: Vec<&'c BackupFile>,
    pub(crate) log: Option<&'c ChangeLog>,
}

impl BackupFile {
    pub fn history_id(&self) -> HistoryId {
        self.metadata.lineage.as_ref().map_or(HistoryId(self.metadata.cluster_id), |lineage| lineage.history_id)
    }

    pub(crate) fn origin(&self) -> ClusterOrigin {
        self.metadata.lineage.as_ref().map(|lineage| lineage.origin.clone()).unwrap_or_default()
    }

    /// Returns true if it can be read without a key or a download.
    pub(crate) fn is_plain_file(&self) -> bool {
        !self.metadata.is_encrypted() && !BackupLocation::of_file(&self.path).is_bucket()
    }

    /// Returns true if both may be of the same cluster, also from before and after a loss of its data.
    pub fn is_related_to(&self, other: &BackupFile) -> bool {
        let has_origin = match (&self.metadata.lineage, &other.metadata.lineage) {
            (Some(own), Some(other)) => own.origin.is_same(&other.origin),
            _ => true,
        };
        let may_be_same = has_origin || self.history_id() == other.history_id();
        self.metadata.cluster_id == other.metadata.cluster_id && may_be_same
    }

    /// Returns true if both have the same snapshot. A renamed backup never expires, so its copy needs its name too.
    pub(crate) fn is_copy_of(&self, original: &BackupFile) -> bool {
        let identify = |BackupFile { metadata, .. }: &BackupFile| {
            (metadata.cluster_id, metadata.time, metadata.snapshot_sha256().clone())
        };
        let has_name = || metadata_path(&self.path).file_name() == metadata_path(&original.path).file_name();
        identify(self) == identify(original) && (has_backup_name(&original.path) || has_name())
    }
}

impl BackupHistory<'_> {
    fn lineage(&self) -> Option<&BackupLineage> {
        self.backups.iter().find_map(|backup| backup.metadata.lineage.as_ref())
    }

    pub(crate) fn origin(&self) -> ClusterOrigin {
        let of_snapshot = self.lineage().map(|lineage| &lineage.origin);
        let Some(log) = self.log else { return of_snapshot.cloned().unwrap_or_default() };
        let of_log = &log.manifest.origin;
        let Some(of_snapshot) = of_snapshot else { return of_log.clone() };

        // The cluster may have moved since its last snapshot.
        let has_moved = !of_log.shares_urls(of_snapshot) && log.manifest.last_time() == self.last_time();
        if has_moved { of_log.clone() } else { of_snapshot.clone() }
    }

    pub(crate) fn list_restore_sources(&self) -> Vec<HistoryId> {
        self.lineage().map(|lineage| lineage.restored_from.clone()).unwrap_or_default()
    }

    pub(crate) fn first_time(&self) -> UtcTimestamp {
        let times = self.backups.iter().map(|backup| backup.metadata.timestamp());
        times.chain(self.lineage().map(|lineage| lineage.since)).min().unwrap_or(UtcTimestamp(0))
    }

    pub(crate) fn last_time(&self) -> Option<UtcTimestamp> {
        let of_backups = self.backups.first().map(|backup| backup.metadata.timestamp());
        of_backups.max(self.log.and_then(|log| log.manifest.last_time()))
    }

    pub(crate) fn highest_revision(&self) -> Option<Revision> {
        let chains = self.log.iter().flat_map(|log| &log.manifest.chains).map(|chain| chain.revision);
        self.backups.iter().map(|backup| backup.metadata.revision).chain(chains).max()
    }

    /// Returns true if a revision is so far ahead that it comes from a restore with a revision bump, not from writes.
    pub(crate) fn is_bumped_to(&self, (time, revision): (UtcTimestamp, Revision)) -> bool {
        const MAX_REVISIONS_PER_SECOND: i64 = 100_000;
        let Some(highest) = self.highest_revision() else { return false };
        let Some(last) = self.last_time() else { return false };

        let possible = ((time.0 - last.0) / SECOND).saturating_mul(MAX_REVISIONS_PER_SECOND);
        revision.0 - highest.0 >= possible.clamp(MIN_REVISION_BUMP, 500 * MIN_REVISION_BUMP)
    }

    /// Returns the first time at which the highest revision is known to have existed.
    fn last_write(&self) -> Option<UtcTimestamp> {
        let backups = self.backups.iter().map(|backup| (backup.metadata.revision, backup.metadata.timestamp()));
        let chains = self.log.iter().flat_map(|log| &log.manifest.chains).map(|chain| (chain.revision, chain.time));
        backups.chain(chains).max_by_key(|(revision, time)| (*revision, -time.0)).map(|(_, time)| time)
    }

    /// Returns true if it has had no write since another history began, and no sign of life either, or none for a day.
    pub(crate) fn has_ended_before(&self, new: &BackupHistory<'_>) -> bool {
        let start = Some(new.first_time());
        let last = self.last_time();
        let day_later = last.map(|last| UtcTimestamp(last.0.saturating_add(24 * HOUR)));
        let is_silent = last < start || day_later < new.last_time();
        self.last_write() < start && is_silent
    }

    /// Lists the candidates for the newest state: one, unless the revision went back between backups that were not
    /// compared.
    fn list_newest_routes(&self) -> Vec<RecoveryRoute> {
        let mut routes: Vec<_> = self.backups.iter().map(|backup| RecoveryRoute::for_snapshot(backup)).collect();
        routes.extend(self.log.iter().flat_map(|log| log.list_last_routes()));

        // For the same revision, the later snapshot has the later users and roles.
        let highest =
            routes.iter().max_by_key(|route| (route.revision, route.base.time, route.segments.len())).cloned();
        let latest = routes.into_iter().max_by_key(|route| route.time);
        let (Some(highest), Some(latest)) = (highest, latest) else { return Vec::new() };

        // A job that may only write to a location compares nothing, and each of its backups is the first one for it.
        let were_compared =
            self.find_since(&highest).is_some() && self.find_since(&latest).is_some_and(|since| since <= highest.time);
        let is_reset = latest.revision < highest.revision && !were_compared;
        if is_reset { vec![highest, latest] } else { vec![highest] }
    }

    /// Returns the start of the history, as the base snapshot of a route has recorded it.
    fn find_since(&self, route: &RecoveryRoute) -> Option<UtcTimestamp> {
        let base = self.backups.iter().find(|backup| backup.path == route.base_path)?;
        base.metadata.lineage.as_ref().map(|lineage| lineage.since)
    }
}

/// A history that has ended, and one that was restored after it.
struct HistoryRestore {
    old: HistoryId,
    new: HistoryId,
    /// True if both have the same client URLs.
    is_in_place: bool,
}

/// Lists the histories that a cluster was restored from, as this host has recorded it. That record has only cluster
/// IDs, so it decides among several histories with one ID only by their URLs. A cluster below its first revision has
/// lost the restored data.
pub(crate) fn list_recorded_sources(
    dirs: &CallerDirs,
    histories: &[&BackupHistory<'_>],
    cluster_id: ClusterId,
    origin: &ClusterOrigin,
    revision: Revision,
) -> Vec<HistoryId> {
    let mut sources = Vec::new();
    for old in histories.iter().filter(|old| old.cluster_id != cluster_id) {
        let first = find_first_revision(dirs, vec![old.cluster_id.to_string()], cluster_id);
        if first.is_none_or(|first| first > revision) {
            continue;
        }

        let has_unique_id = histories.iter().all(|other| other.id == old.id || other.cluster_id != old.cluster_id);
        if old.origin().is_known_same(origin) || has_unique_id {
            sources.push(old.id);
        }
    }
    sources
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsentEvents {
    All,
    /// Those of a writer that has stopped, or has not been able to send them in time.
    Overdue,
}

impl BackupCatalog {
    pub fn empty(location: &BackupLocation) -> Self {
        BackupCatalog { location: location.clone(), snapshots: SnapshotListing::default(), logs: ChangeLogs::default() }
    }

    pub fn list_histories(&self) -> Vec<BackupHistory<'_>> {
        let mut histories = BTreeMap::new();
        for log in &self.logs.logs {
            let id = log.manifest.history_id;
            let cluster_id = log.manifest.cluster_id;
            histories.insert(id, BackupHistory { id, cluster_id, backups: Vec::new(), log: Some(log) });
        }

        for backup in self.snapshots.backups.iter().filter(|backup| backup.metadata.verified) {
            let id = backup.history_id();
            let cluster_id = backup.metadata.cluster_id;
            let history =
                histories.entry(id).or_insert(BackupHistory { id, cluster_id, backups: Vec::new(), log: None });
            history.backups.push(backup);
        }
        histories.into_values().collect()
    }

    /// Lists the histories that have ended, each with the one that a restore has put in its place.
    fn list_restores(&self, dirs: &CallerDirs) -> Vec<HistoryRestore> {
        let histories = self.list_histories();
        let mut restores = Vec::new();
        let given_up = self.list_given_up();
        for new in histories.iter().filter(|history| !given_up.contains(&history.id)) {
            let mut sources = new.list_restore_sources();
            // A later history with the same cluster ID has lost the restored data.
            let is_first_with_id = histories
                .iter()
                .all(|other| other.cluster_id != new.cluster_id || other.first_time() >= new.first_time());
            if is_first_with_id && let Some(lowest) = new.backups.iter().map(|backup| backup.metadata.revision).min() {
                let all: Vec<_> = histories.iter().collect();
                sources.extend(list_recorded_sources(dirs, &all, new.cluster_id, &new.origin(), lowest));
            }
            if sources.is_empty() {
                continue;
            }

            for old in histories.iter().filter(|old| old.id != new.id && old.has_ended_before(new)) {
                // Whatever ran at the same URLs before a restored cluster is gone, such as an empty cluster or an
                // earlier attempt.
                let is_in_place = old.origin().is_known_same(&new.origin());
                if is_in_place || sources.contains(&old.id) {
                    restores.push(HistoryRestore { old: old.id, new: new.id, is_in_place });
                }
            }
        }
        restores
    }

    /// Lists the histories that one has replaced, directly or through others. The flag is true if it has taken over
    /// their URLs. Otherwise it may be a clone, and they may still run.
    pub(crate) fn list_replaced_by(&self, dirs: &CallerDirs, id: HistoryId) -> BTreeMap<HistoryId, bool> {
        let restores = self.list_restores(dirs);
        let mut found: BTreeMap<HistoryId, bool> = BTreeMap::new();
        let mut unvisited = vec![(id, true)];
        while let Some((next, is_in_place)) = unvisited.pop() {
            for restore in restores.iter().filter(|restore| restore.new == next && restore.old != id) {
                let is_in_place = is_in_place && restore.is_in_place;
                // A history is visited again only if it now turns out to be replaced in place.
                if found.get(&restore.old).is_none_or(|was_in_place| is_in_place && !was_in_place) {
                    found.insert(restore.old, is_in_place);
                    unvisited.push((restore.old, is_in_place));
                }
            }
        }
        found
    }

    /// Lists the histories that a restore has replaced at their own URLs, if their successor can be restored, and those
    /// that were given up. No remedy names them.
    pub(crate) fn list_superseded(&self, dirs: &CallerDirs) -> BTreeSet<HistoryId> {
        let restores = self.list_restores(dirs).into_iter();
        restores
            .filter(|restore| restore.is_in_place && self.find_newest_of(restore.new).is_some())
            .map(|restore| restore.old)
            .chain(self.list_given_up())
            .collect()
    }

    /// Returns the newest history with the origin of a planned backup, unless the revision went back. It compares no
    /// data.
    pub fn guess_history(&self, planned: &BackupFile) -> Option<HistoryId> {
        let is_earlier = |backup: &&BackupFile| backup.metadata.verified && backup.is_related_to(planned);
        let last = self.snapshots.backups.iter().find(is_earlier);
        last.filter(|last| last.metadata.revision <= planned.metadata.revision).map(BackupFile::history_id)
    }

    /// Continues the change logs with the events that writers on this host have not sent. Returns true if there are
    /// some.
    pub async fn add_unsent(&mut self, ctx: &CallContext<'_>, which: UnsentEvents) -> bool {
        let list_ends = |logs: &[ChangeLog]| -> Vec<_> {
            logs.iter().flat_map(ChangeLog::list_last_routes).map(|route| route.revision).collect()
        };
        let before = list_ends(&self.logs.logs);
        for path in list_spool_paths(ctx.caller_dirs(), &self.location) {
            for log in &mut self.logs.logs {
                if let Err(error) = log.add_unsent(ctx, &path, which).await {
                    ctx.warn(format!("the unsent events on this host cannot be used: {}", error.to_single_line()));
                    break;
                }
            }
        }

        list_ends(&self.logs.logs) != before
    }

    pub fn find_log(&self, id: HistoryId) -> Option<&ChangeLog> {
        self.logs.logs.iter().find(|log| log.manifest.history_id == id)
    }

    /// Lists the base snapshots that `backup follow` saved for a history, the newest first.
    pub(crate) fn list_bases(&self, id: HistoryId) -> Vec<BackupFile> {
        let is_own = |backup: &&BackupFile| {
            backup.metadata.is_base && backup.history_id() == id && has_backup_name(&backup.path)
        };
        self.snapshots.backups.iter().filter(is_own).cloned().collect()
    }

    /// Finds the newest state that the location can restore. Returns none if it has no backup.
    ///
    /// # Errors
    /// The location has several histories that no restore connects.
    pub fn find_newest(&self, ctx: &CallContext<'_>) -> Result<Option<RecoveryRoute>> {
        let histories = self.list_histories();
        let restores = self.list_restores(ctx.caller_dirs());

        // A cluster that the settings still name was cloned rather than replaced.
        let settings = ctx.require_settings().ok().filter(|profile| !profile.assumed);
        let is_named = |history: &BackupHistory<'_>| {
            settings.is_some_and(|profile| history.origin().has_endpoint(&profile.endpoints))
        };
        let is_replaced = |history: &&BackupHistory<'_>| {
            let mut of_history = restores.iter().filter(|restore| restore.old == history.id);
            of_history.any(|restore| restore.is_in_place || !is_named(history))
        };
        let mut routes: Vec<_> = histories
            .iter()
            .filter(|history| !is_replaced(history))
            .flat_map(BackupHistory::list_newest_routes)
            .collect();

        // A history that was given up counts only if there is no other.
        let given_up = self.list_given_up();
        if routes.iter().any(|route| !given_up.contains(&route.history_id)) {
            routes.retain(|route| !given_up.contains(&route.history_id));
        }

        if routes.len() > 1 {
            let problem = "has several histories, and none has replaced the others".to_owned();
            return Err(SeveralHistories::new(self, problem, &routes).into());
        }
        let Some(route) = routes.pop() else { return Ok(None) };

        if let Some(message) = self.describe_move(route.history_id) {
            ctx.warn(message);
        }
        self.warn_of_possible_clone(ctx, &route);
        Ok(Some(route))
    }

    /// Names the last state of each cluster at other URLs from which the cluster of a route was restored.
    fn warn_of_possible_clone(&self, ctx: &CallContext<'_>, route: &RecoveryRoute) {
        for (history, is_in_place) in self.list_replaced_by(ctx.caller_dirs(), route.history_id) {
            if is_in_place {
                continue;
            }
            let Some(source) = self.find_newest_of(history) else { continue };
            ctx.warn(format!(
                "this is the state of cluster {}, which was restored from a backup of cluster {}. If it is only a clone, pass {} for \
                 the last state of the original",
                route.cluster_id,
                source.cluster_id,
                quote_argument(&source.to_name().to_string_lossy())
            ));
        }
    }

    /// Finds the newest state of the history that a backup belongs to.
    pub fn find_newest_of(&self, id: HistoryId) -> Option<RecoveryRoute> {
        self.list_histories().into_iter().find(|history| history.id == id)?.list_newest_routes().into_iter().next()
    }

    /// Lists the candidates for the newest state of each history, the latest first.
    pub fn list_newest_states(&self) -> Vec<RecoveryRoute> {
        let mut routes: Vec<_> = self.list_histories().iter().flat_map(BackupHistory::list_newest_routes).collect();
        routes.sort_by_key(|route| std::cmp::Reverse(route.dated));
        routes
    }

    /// Lists the valid snapshots and the ends of the change logs, the latest first.
    pub fn list_states(&self) -> Vec<RecoveryRoute> {
        let ends = self.logs.logs.iter().flat_map(ChangeLog::list_last_routes).filter(|route| !route.is_snapshot());
        let snapshots = self.snapshots.backups.iter().filter(|backup| backup.metadata.verified);

        let mut routes: Vec<_> = ends.chain(snapshots.map(RecoveryRoute::for_snapshot)).collect();
        routes.sort_by_key(|route| std::cmp::Reverse(route.dated));
        routes
    }

    /// Describes what is newer than a state and cannot be used.
    pub fn list_omissions(&self, route: &RecoveryRoute) -> Vec<String> {
        let mut omissions = self.logs.problems.clone();
        if let Some(log) = self.find_log(route.history_id) {
            omissions.extend(log.list_unused());
            if let Some(tip) = log.manifest.chains.last()
                && tip.revision > route.revision
            {
                omissions.push(format!(
                    "the change log had reached revision {}, but revisions after {} cannot be restored because a segment or base \
                     snapshot is missing",
                    tip.revision, route.revision
                ));
            }
        }

        let corrupt = self.snapshots.backups.iter().filter(|backup| !backup.metadata.verified);
        let corrupt = corrupt.map(|backup| (&backup.path, "the snapshot was already corrupt when it was saved"));
        for (path, problem) in
            self.snapshots.invalid.iter().map(|invalid| (&invalid.path, &*invalid.problem)).chain(corrupt)
        {
            if BackupFileName::from_path(path).is_some_and(|name| to_timestamp(name.time).0 + SECOND > route.time.0) {
                omissions.push(format!("the newer backup {} is not used: {problem}", path.display()));
            }
        }
        omissions
    }

    /// Warns that a history is not the last one in the location.
    pub fn warn_of_later_history(&self, ctx: &CallContext<'_>, id: HistoryId) {
        let histories = self.list_histories();
        let Some(own) = histories.iter().find(|history| history.id == id) else { return };

        let later = histories.iter().filter(|history| history.id != id && history.last_time() > own.last_time());
        for route in later.filter_map(|history| self.find_newest_of(history.id)) {
            ctx.warn(format!(
                "this is read from an earlier history of cluster {}; for the later one of cluster {}, pass {}",
                own.cluster_id,
                route.cluster_id,
                quote_argument(&route.to_name().to_string_lossy())
            ));
        }
    }

    /// Lists the file names of the snapshots that change logs need, or may be about to register.
    pub(crate) fn list_protected(&self, now: UtcTimestamp) -> BTreeSet<String> {
        let chains = self.logs.logs.iter().flat_map(|log| &log.manifest.chains);
        let mut protected: BTreeSet<_> = chains.flat_map(|chain| &chain.bases).map(|base| base.file.clone()).collect();
        protected.extend(self.logs.markers.iter().map(|marker| marker.base.file.clone()));

        for backup in self.snapshots.backups.iter().filter(|backup| backup.metadata.is_base) {
            let log = self.find_log(backup.history_id());
            let registered = log
                .iter()
                .flat_map(|log| &log.manifest.chains)
                .flat_map(|chain| &chain.bases)
                .map(|base| base.time)
                .max();
            let time = backup.metadata.timestamp();
            let is_unknown = log.is_none() && !self.logs.problems.is_empty();
            let may_get_registered = Some(time) > registered && now.0 - time.0 < HOUR;
            if is_unknown || may_get_registered {
                protected.insert(file_name(&backup.path));
            }
        }
        protected
    }

    /// Lists the file names of the base snapshots that the retention rules of a `backup follow` keep.
    pub(crate) fn list_retained_bases(&self, now: UtcTimestamp) -> BTreeSet<String> {
        let mut retained = BTreeSet::new();
        for manifest in self.logs.logs.iter().map(|log| &log.manifest).filter(|manifest| manifest.keep_bases.is_set()) {
            let bases = self.list_bases(manifest.history_id);
            let expired = manifest.keep_bases.select_expired(&bases, now);
            retained.extend(bases.iter().filter(|base| !expired.contains(base)).map(|base| file_name(&base.path)));
        }
        retained
    }

    /// Refuses to add unencrypted data after encrypted data. A restored cluster has a new ID, so a cluster without
    /// backups here follows all others.
    ///
    /// # Errors
    /// A history has encrypted data, and no unencrypted snapshot of the same cluster follows it.
    pub fn check_plaintext(&self, cluster_id: ClusterId) -> Result<()> {
        let histories = self.list_histories();
        let has_own = histories.iter().any(|history| history.cluster_id == cluster_id);
        let relevant: Vec<_> =
            histories.iter().filter(|history| history.cluster_id == cluster_id || !has_own).collect();

        for history in &relevant {
            let of_backups = history.backups.iter().find(|backup| backup.metadata.is_encrypted());
            let of_log = history.log.filter(|log| log.manifest.is_encrypted).and_then(|log| log.manifest.last_time());
            let encrypted = of_backups.map(|backup| backup.metadata.timestamp()).max(of_log);

            let origin = history.origin();
            let successors = relevant.iter().filter(|other| !has_own || other.origin().is_same(&origin));
            let plain =
                successors.filter_map(|other| other.backups.iter().find(|backup| !backup.metadata.is_encrypted()));
            if encrypted > plain.map(|backup| backup.metadata.timestamp()).max() {
                return Err(PlaintextRefused { location: self.location.clone() }.into());
            }
        }

        Ok(())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the newest backups in {location} are encrypted, but this one would not be")]
#[info(code = "encryption_required", argument = "encrypt_to", sent = SendState::Never)]
#[help(
    "pass the public key with `--encrypt-to`, or set `encrypt_to` in the profile; to store unencrypted data there on purpose, pass \
     `--allow-plaintext`"
)]
pub(crate) struct PlaintextRefused {
    pub(crate) location: BackupLocation,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{location} {problem}")]
#[info(code = "history_ambiguous", sent = SendState::Never)]
#[help("pass one of these in place of the location: {}", choices.join("; or "))]
pub(crate) struct SeveralHistories {
    location: BackupLocation,
    problem: String,
    choices: Vec<String>,
}

impl SeveralHistories {
    pub(crate) fn new(catalog: &BackupCatalog, problem: String, routes: &[RecoveryRoute]) -> Self {
        let describe = |route: &RecoveryRoute| {
            let name = quote_argument(&route.to_name().to_string_lossy());
            let gap = catalog.mark_gap(route);
            match route.limit {
                PastLimit::Time(_) => format!("{name} (cluster {}{gap})", route.cluster_id),
                _ => format!(
                    "{name} (cluster {}, revision {}, {}{gap})",
                    route.cluster_id,
                    route.revision,
                    format_seconds(route.dated.0)
                ),
            }
        };
        SeveralHistories { location: catalog.location.clone(), problem, choices: routes.iter().map(describe).collect() }
    }
}

impl RecoveryRoute {
    /// Returns a name that always means this state: the snapshot, or the base snapshot with a time or revision.
    pub fn to_name(&self) -> PathBuf {
        if self.is_snapshot() { self.base_path.clone() } else { name_point_in_time(&self.base_path, self.limit) }
    }
}
