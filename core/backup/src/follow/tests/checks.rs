//! What must hold for a location after each step.

use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::changes::{PastCompaction, PastLimit};
use etcdsh_storage::format::view::{KeyQuery, KeyView, StoredKey};

use super::cluster::SharedSite;
use super::host::{ModelHost, ModelJournal, format_time};
use super::steps::Dice;
use crate::catalog::BackupCatalog;
use crate::identity::HistoryId;
use crate::log::{ChangeLog, RecoveryRoute};
use crate::metadata::BackupFile;
use crate::point_in_time::write_route;
use crate::prelude::*;
use crate::selection::StateQuery;

pub(super) const KEEP_CHANGES: i64 = 30 * SECOND;
pub(super) const KEEP_BASES: i64 = 2;

type OfferedSpans = BTreeMap<HistoryId, Vec<(UtcTimestamp, UtcTimestamp)>>;

pub(super) struct LocationChecker {
    host: ModelHost,
    sites: [SharedSite; 2],
    dice: Dice,
    /// The site that each history was first seen with.
    owners: BTreeMap<HistoryId, usize>,
    /// The revision that each time has returned.
    answers: BTreeMap<(HistoryId, UtcTimestamp), i64>,
    /// The result of each route that was read. Its files never change.
    restored: BTreeMap<String, (i64, Vec<StoredKey>)>,
    /// The times and the snapshots of the last check, as far as they have to stay.
    offered: OfferedSpans,
    backups: Vec<BackupFile>,
    pub(super) is_damaged: bool,
    /// The histories that `backup delete` has removed.
    deleted: BTreeSet<HistoryId>,
    /// The time at which each site was first seen with encrypted data.
    encrypted: BTreeMap<usize, UtcTimestamp>,
}

fn find_site(backup: &BackupFile) -> usize {
    backup.metadata.member.parse().unwrap()
}

impl LocationChecker {
    pub(super) fn new(location: &Path, sites: &[SharedSite; 2], journal: &Arc<ModelJournal>, seed: u64) -> Self {
        std::fs::create_dir(location).unwrap();
        let host = ModelHost::new(location, "reader", journal);
        let sites = sites.clone();
        let dice = Dice::new(seed);
        let (owners, answers, restored, offered, backups, encrypted) = Default::default();
        LocationChecker {
            host,
            sites,
            dice,
            owners,
            answers,
            restored,
            offered,
            backups,
            is_damaged: false,
            deleted: BTreeSet::new(),
            encrypted,
        }
    }

    pub(super) fn has_encrypted(&self, site: usize) -> bool {
        self.encrypted.contains_key(&site)
    }

    pub(super) fn offers_time_after(&self, site: usize, time: UtcTimestamp) -> bool {
        let of_site = self.offered.iter().filter(|(history, _)| self.owners.get(history) == Some(&site));
        of_site.flat_map(|(_, spans)| spans).any(|(_, to)| *to > time)
    }

    /// Allows for the times that a deleted segment takes with it.
    pub(super) fn accept_damage(&mut self) {
        self.offered.clear();
        self.is_damaged = true;
    }

    /// Allows `backup run` to delete the ordinary backups of its own history that `--keep-last` does not keep.
    pub(super) fn accept_retention(&mut self, newest: &BackupFile, keep_last: i64) {
        let mut count = 1;
        self.backups.retain(|backup| {
            let is_counted = !backup.metadata.is_base && backup.history_id() == newest.history_id();
            count += i64::from(is_counted);
            !is_counted || count <= keep_last
        });
    }

    /// Allows for what `backup delete` has removed, which must not be the last backup of its site.
    pub(super) fn accept_deletion(&mut self, chosen: &BackupFile, is_history: bool, allows_loss: bool) {
        let history = chosen.history_id();
        self.backups.retain(|it| if is_history { it.history_id() != history } else { it.path != chosen.path });
        let mut left = self.backups.iter().filter(|it| find_site(it) == find_site(chosen));
        // Only a restore gives a cluster another ID.
        let replaces =
            |it: &BackupFile| it.history_id() == history || it.metadata.cluster_id != chosen.metadata.cluster_id;
        assert!(
            left.any(|it| it.metadata.time >= chosen.metadata.time && (allows_loss || replaces(it))),
            "nothing replaces it"
        );
        if is_history {
            self.offered.remove(&history);
            self.deleted.insert(history);
        }
    }

    /// Expects the answers of another location, and after a complete copy all of its times.
    pub(super) fn expect_copy_of(&mut self, source: &LocationChecker, is_complete: bool) {
        self.answers.extend(&source.answers);
        self.is_damaged |= source.is_damaged;
        for (history, spans) in source.offered.iter().filter(|_| is_complete) {
            self.offered.entry(*history).or_default().extend(spans);
        }
    }

    pub(super) async fn check_contents(&mut self) {
        let catalog = self.host.repository.read_catalog().await.unwrap();
        let now = self.host.journal.now();
        assert_eq!((&catalog.logs.problems, &catalog.snapshots.invalid), (&Vec::new(), &Vec::new()));
        let offered: OfferedSpans =
            catalog.logs.logs.iter().map(|log| (log.manifest.history_id, log.summarize(now).spans)).collect();
        self.check_snapshots(&catalog);
        self.check_kept_times(&offered);
        self.check_encryption(&catalog);
        for log in &catalog.logs.logs {
            let history = log.manifest.history_id;
            // A writer that has not noticed the restore yet writes its manifest once more.
            self.is_damaged |= self.deleted.contains(&history) && !log.list_missing().is_empty();
            assert!(self.is_damaged || log.list_missing().is_empty(), "{:?}", log.list_missing());
            if let Some(end) = log.find_route(PastLimit::End, None) {
                let is_proven = offered[&history].iter().any(|(from, to)| (from..=to).contains(&&end.dated));
                assert!(
                    is_proven || end.dated == end.base.time,
                    "the newest state is dated {}",
                    format_time(end.dated)
                );
            }
            if self.offered.get(&history) != offered.get(&history) {
                self.check_samples(&catalog, log, &offered[&history]).await;
            }
        }
        self.offered = offered;
    }

    /// Checks that no history mixes clusters, and that no snapshot is gone that a rule keeps.
    fn check_snapshots(&mut self, catalog: &BackupCatalog) {
        let backups = &catalog.snapshots.backups;
        for backup in backups {
            let owner = *self.owners.entry(backup.history_id()).or_insert(find_site(backup));
            assert_eq!(owner, find_site(backup), "{} is in the history of another cluster", backup.path.display());
        }
        for gone in self.backups.iter().filter(|old| backups.iter().all(|backup| backup.path != old.path)) {
            let newer =
                catalog.list_bases(gone.history_id()).into_iter().filter(|it| it.metadata.time > gone.metadata.time);
            let is_expired = gone.metadata.is_base && i64::try_from(newer.count()).unwrap() >= KEEP_BASES;
            assert!(is_expired, "{} was deleted", gone.path.display());
        }
        self.backups.clone_from(backups);
    }

    fn check_kept_times(&self, offered: &OfferedSpans) {
        let horizon = UtcTimestamp(self.host.journal.now().0 - KEEP_CHANGES);
        for (history, spans) in &self.offered {
            for (from, to) in spans.iter().map(|(from, to)| (horizon.max(*from), *to)).filter(|(from, to)| from <= to) {
                let is_kept = offered.get(history).into_iter().flatten().any(|span| span.0 <= from && to <= span.1);
                assert!(is_kept, "history {history} has lost times from {} to {}", format_time(from), format_time(to));
            }
        }
    }

    /// Checks that no plain file has data from after the first encrypted one of its site.
    fn check_encryption(&mut self, catalog: &BackupCatalog) {
        let snapshots = catalog.snapshots.backups.iter();
        let mut files: Vec<_> =
            snapshots.map(|it| (find_site(it), it.path.display().to_string(), it.metadata.timestamp())).collect();
        for route in catalog.logs.logs.iter().flat_map(ChangeLog::list_whole_routes) {
            let site = self.owners[&route.history_id];
            files.extend(route.segments.iter().map(|segment| (site, segment.file.name.clone(), segment.range.to)));
        }
        for (site, name, time) in files {
            if name.ends_with(".age") {
                self.encrypted.entry(site).or_insert(self.host.journal.now());
            } else {
                assert!(self.encrypted.get(&site).is_none_or(|since| time <= *since), "{name} is not encrypted");
            }
        }
    }

    /// Reads the last time, another time, a time that was read before, and a revision.
    async fn check_samples(
        &mut self,
        catalog: &BackupCatalog,
        log: &ChangeLog,
        spans: &[(UtcTimestamp, UtcTimestamp)],
    ) {
        let (history, Some((_, last))) = (log.manifest.history_id, spans.last()) else { return };
        let (from, to) = self.dice.pick(spans);
        let inside = UtcTimestamp(self.dice.roll_between(from.0 / MILLISECOND, to.0 / MILLISECOND) * MILLISECOND);
        let is_offered = |time: &UtcTimestamp| spans.iter().any(|(from, to)| (from..=to).contains(&time));
        let known = self.answers.keys().filter(|(of, _)| *of == history).map(|(_, time)| *time).filter(is_offered);
        let known: Vec<_> = known.chain([from]).collect();
        for time in [*last, inside, self.dice.pick(&known)] {
            self.check_time(catalog, history, time).await;
        }
        let route = self.dice.pick(&log.list_whole_routes());
        let revision = self.dice.roll_between(route.base.revision.0, route.revision.0);
        self.check_revision(catalog, &route, revision).await;
    }

    /// Reads both ends of each span of time, and the last revision of each chain.
    pub(super) async fn check_all_ends(&mut self) {
        let catalog = self.host.repository.read_catalog().await.unwrap();
        for (history, spans) in self.offered.clone() {
            for time in spans.into_iter().flat_map(<[_; 2]>::from) {
                self.check_time(&catalog, history, time).await;
            }
        }
        for route in catalog.logs.logs.iter().flat_map(ChangeLog::list_whole_routes) {
            self.check_revision(&catalog, &route, route.revision.0).await;
        }
    }

    /// Checks that the location without a time is refused, or means the only history that was recorded after a time.
    pub(super) async fn check_newest_state(&self, since: UtcTimestamp) {
        let catalog = self.host.repository.read_catalog().await.unwrap();
        let Ok(newest) = catalog.find_newest(&self.host.build_context()) else { return };
        for (history, spans) in &self.offered {
            let is_current = spans.iter().any(|(_, to)| *to > since);
            assert!(!is_current || newest.as_ref().unwrap().history_id == *history, "history {history} is left out");
        }
    }

    /// Reads the last time that a spool adds on its own host. It is not final: another writer may still take over.
    pub(super) async fn check_unsent(&mut self, spool: &Path) {
        let mut catalog = self.host.repository.read_catalog().await.unwrap();
        for log in &mut catalog.logs.logs {
            log.add_unsent(&self.host.build_context(), spool, crate::catalog::UnsentEvents::All).await.unwrap();
        }
        for log in &catalog.logs.logs {
            if let Some((_, last)) = log.summarize(self.host.journal.now()).spans.last() {
                self.read_time(&catalog, log.manifest.history_id, *last).await;
            }
        }
    }

    async fn check_time(&mut self, catalog: &BackupCatalog, history: HistoryId, time: UtcTimestamp) {
        let revision = self.read_time(catalog, history, time).await;
        let first = *self.answers.entry((history, time)).or_insert(revision);
        assert_eq!(first, revision, "history {history} has changed its answer for {}", format_time(time));
    }

    /// Compares the state at a time with that of the cluster, and returns its revision.
    async fn read_time(&mut self, catalog: &BackupCatalog, history: HistoryId, time: UtcTimestamp) -> i64 {
        let query = StateQuery { limit: PastLimit::Time(time), base: None, history: Some(history), takes_later: false };
        let (revision, keys) = self.restore_state(catalog, &query).await;
        let is_right = self.sites[self.owners[&history]].lock().had_at_time(time, revision, &keys);
        assert!(is_right, "history {history} has wrong data at {}: revision {revision}", format_time(time));
        revision
    }

    async fn check_revision(&mut self, catalog: &BackupCatalog, route: &RecoveryRoute, revision: i64) {
        let limit = PastLimit::Revision(revision);
        let history = route.history_id;
        let query = StateQuery { limit, base: Some(&route.base.file), history: Some(history), takes_later: false };
        let (found, keys) = self.restore_state(catalog, &query).await;
        let is_right = found == revision && self.sites[self.owners[&history]].lock().had_at_revision(revision, &keys);
        assert!(is_right, "history {history} has wrong data at revision {revision}");
    }

    /// Returns the revision and the keys that a restore gives.
    async fn restore_state(&mut self, catalog: &BackupCatalog, query: &StateQuery<'_>) -> (i64, Vec<StoredKey>) {
        let ctx = self.host.build_context();
        let path = self.host.dirs.cwd.join("restored.db");
        let route = catalog.select_state(&ctx, query).unwrap();
        let segments: Vec<_> = route.segments.iter().map(|segment| &segment.file.name).collect();
        let name = format!("{} {segments:?} {:?}", route.base.file, route.limit);
        if !self.restored.contains_key(&name) {
            std::fs::write(&path, "").unwrap();
            let (snapshot, _) = write_route(&ctx, &route, &(&path).into(), PastCompaction::Keep, false).await.unwrap();
            let image = BoltFile::open(&path).unwrap();
            let keys = KeyView::new(&image, KeyQuery::default()).unwrap().into_keys().map(|key| key.unwrap()).collect();
            self.restored.insert(name.clone(), (snapshot.revision, keys));
        }
        self.restored[&name].clone()
    }
}
