//! Compares the data that a recovery would keep with what the cluster is known to have had. No backup is opened for
//! that.

use etcdsh_backup::BackupLocation;
use etcdsh_backup::last_states::{LastState, list_last_states};
use etcdsh_backup::point_in_time::is_backup_location;
use etcdsh_backup::status::read_backup_facts;
use etcdsh_change::recovery::planner::{KnownHistory, KnownState};
use etcdsh_client::profile::DefaultLimit;
use etcdsh_observe::diagnosis::checks::list_lost_backups;
use etcdsh_observe::diagnosis::facts::ClusterFacts;
use etcdsh_observe::revision_samples::find_last_sample;
use etcdsh_observe::state::lineage::MIN_REVISION_BUMP;
use etcdsh_storage::format::history_digest::HistoryMatch;

use super::round::RoundInput;
use crate::ops::prelude::*;

/// The time for which a recovery beside a quorum waits for a location.
const LISTING_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(10);

/// The metadata of the backups in the locations of a recovery.
#[derive(Default)]
pub(super) struct BackupListing {
    pub(super) states: Vec<LastState>,
    /// The error of a location that cannot be read.
    pub(super) problem: Option<String>,
}

impl RoundInput<'_> {
    /// Returns the cluster whose backups count. Only a member list that has served has the client URLs.
    fn backed_up_cluster(&self) -> ClusterView {
        let evidence = &self.gathered.evidence;
        let observed = &self.gathered.facts.view;
        let view = if observed.members.is_empty() { &evidence.view } else { observed };
        ClusterView { cluster_id: observed.cluster_id, ..view.clone() }
    }

    /// Returns true if the operator has kept the data of the members instead of a backup of this time.
    pub(super) fn is_given_up(&self, time: UtcTimestamp) -> bool {
        self.gathered.evidence.lineage.was_kept_since(self.gathered.facts.view.cluster_id, time)
    }

    /// Lists the backups of the profile, and those of `--backup` if it names a location.
    pub(super) async fn list_backups(&self, named: Option<&Path>) -> Result<BackupListing> {
        let ctx = self.ctx;
        let mut paths = Vec::from_iter(ctx.require_settings()?.backups.as_deref());
        if let Some(named) = named
            && !paths.contains(&named)
            && is_backup_location(ctx, named).await.unwrap_or(false)
        {
            paths.push(named);
        }

        let view = self.backed_up_cluster();
        let revision = self.diagnosis.estimate_revision().unwrap_or(Revision(i64::MAX));
        let limit = if view.accepts_writes() && self.diagnosis.best_with_data().is_some() {
            ctx.limits().at_least(LISTING_TIMEOUT)
        } else {
            Duration::MAX
        };

        let mut listing = BackupListing::default();
        for path in paths {
            match tokio::time::timeout(limit, list_last_states(ctx, path, &view, revision)).await {
                Ok(Ok(states)) => listing.states.extend(states),
                Ok(Err(error)) => listing.problem = Some(error.to_single_line()),
                Err(_) => listing.problem = Some(format!("{} does not respond in time", path.display())),
            }
        }
        ctx.check_cancelled()?;
        Ok(listing)
    }

    /// Finds the states that data at a revision lack.
    pub(super) async fn compare_history(&self, listing: &BackupListing, revision: Revision) -> Result<KnownHistory> {
        let is_serving = self.gathered.evidence.view.accepts_writes();
        let has_key = self.ctx.load_identities().is_ok_and(|keys| !keys.is_empty());
        let describe = |state: &LastState| KnownState {
            file: Some(state.file.clone()),
            revision: state.revision,
            needs_identity: state.is_encrypted && !has_key,
        };

        // A serving cluster has gone on since it was observed, and so has its change log.
        let own = listing.states.iter().filter(|state| {
            state.is_of_cluster && !self.is_given_up(state.time) && !(is_serving && state.time > self.observed_at)
        });
        let highest = own.clone().max_by_key(|state| state.revision).map(describe);
        let mut history = KnownHistory { missing: Vec::new(), highest, problem: listing.problem.clone() };

        for state in own {
            let is_missing = if state.revision > revision { Ok(true) } else { self.contradicts(state).await };
            match is_missing {
                Ok(true) => history.missing.push(describe(state)),
                Ok(false) => {}
                Err(error) => history.problem = Some(error.to_single_line()),
            }
        }

        if is_serving && history.missing.is_empty() {
            history.missing = self.list_losses_of_doctor(listing, has_key).await?;
        }
        // After a rebuild, a wiped member bootstraps the replaced cluster again. Its ID does not show the revisions of
        // the newer one.
        if is_serving
            && history.missing.is_empty()
            && self.is_first
            && self.interrupted.is_none()
            && let Some(revision) =
                self.gathered.evidence.find_successor_of_serving().and_then(|successor| successor.revision)
        {
            history.missing.push(KnownState { file: None, revision, needs_identity: false });
        }

        history.missing.sort_by_key(|state| std::cmp::Reverse(state.revision));
        history.missing.dedup();
        self.ctx.check_cancelled()?;
        Ok(history)
    }

    /// Returns true if the best copy has passed the revision of a backup with other writes, as a wiped cluster does in
    /// time.
    async fn contradicts(&self, state: &LastState) -> Result<bool> {
        let Some((digest, revision)) = state.digest.clone() else { return Ok(false) };
        let Some(best) = self.diagnosis.get(self.diagnosis.best) else { return Ok(false) };
        let Some(copy) = best.copy else { return Ok(false) };
        let Ok(own) = &copy.database else { return Ok(false) };

        let was_restored_since = copy.is_raised() && own.revision.0 - revision.0 >= MIN_REVISION_BUMP;
        if own.revision < revision || was_restored_since || !self.is_first {
            return Ok(false);
        }

        // The leader has every write of the quorum, and its snapshot is already here.
        let member =
            if self.gathered.is_leader_only { self.gathered.evidence.view.leader() } else { best.view.as_ref() };
        let path = match (self.gathered.files.get(best.at).and_then(|files| files.database.clone()), member) {
            (Some(path), _) => path,
            (None, Some(view)) if best.is_serving => {
                let snapshot = self.gathered.hasher.load_snapshot(self.ctx, view).await?;
                // The result names the corruption.
                if snapshot.facts.is_err() {
                    return Ok(false);
                }
                snapshot.path.clone()
            }
            _ => return Ok(false),
        };

        let compared = file_source::read_file(self.ctx, "db", &path, move |image| digest.compare_with(image)).await?;
        Ok(compared == HistoryMatch::Differs)
    }

    /// Lists the states for which `doctor` reports `revision_lost`.
    async fn list_losses_of_doctor(&self, listing: &BackupListing, has_key: bool) -> Result<Vec<KnownState>> {
        let view = &self.gathered.evidence.view;
        let mut facts = ClusterFacts { now: self.observed_at, ..ClusterFacts::from_view(view) };
        if let Some(path) = &self.ctx.require_settings()?.backups
            && listing.problem.is_none()
        {
            facts.backups = read_backup_facts(self.ctx, &BackupLocation::parse(path), view).await;
        }

        let needs_identity = !has_key && listing.states.iter().any(|state| state.is_encrypted);
        let mut lost = Vec::new();
        for backup in list_lost_backups(&facts).into_iter().filter(|backup| !self.is_given_up(backup.time)) {
            lost.push(KnownState { file: Some(backup.path.clone().into()), revision: backup.revision, needs_identity });
        }

        if lost.is_empty()
            && let Some((time, revision)) = find_last_sample(self.ctx.caller_dirs(), view.cluster_id)
            && view.newest_revision() < Some(revision)
            && time <= self.observed_at
            && !self.is_given_up(time)
        {
            lost.push(KnownState { file: None, revision, needs_identity: false });
        }
        Ok(lost)
    }
}
