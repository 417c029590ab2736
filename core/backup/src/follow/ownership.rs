//! Decides which change log a process writes, and when it may. Only progress keeps a writer in place: one that records
//! nothing writes no entries, and is replaced.

use tokio::task::block_in_place;

use super::settings::FollowSettings;
use crate::identity::{HistoryId, LiveHistory, find_live_log, match_log};
use crate::log::ChangeLog;
use crate::log::manifest::{LogChain, LogManifest, ManifestEntry, read_newest};
use crate::log::recent::{MAX_RECENT_REVISIONS, RecentEvents, TipMatch};
use crate::log::spool::{ChainPosition, SegmentSpool};
use crate::log::writer::{LogWriter, SendMode};
use crate::metadata::BackupFile;
use crate::prelude::*;

pub(super) enum ClaimOutcome {
    /// The spool is at the end of the log, or begins a new chain.
    Claimed(Box<LogWriter>),
    /// Another process writes the cluster's log.
    Busy(HistoryId),
    /// The first base snapshot will show which history the cluster has.
    NoLog,
}

pub(super) struct LogClaimer {
    pub(super) repository: BackupRepository,
    /// The last entry of each log, and the time at which it was first seen here.
    seen: BTreeMap<HistoryId, ((u64, UtcTimestamp), UtcTimestamp)>,
    /// True if another process has taken over. If it has the same ID, it runs in a copy of this state directory.
    pub(super) was_replaced: bool,
    /// The history that the last base snapshot continued.
    identified: Option<HistoryId>,
}

impl LogClaimer {
    pub(super) fn new(repository: &BackupRepository) -> Self {
        LogClaimer { repository: repository.clone(), seen: BTreeMap::new(), was_replaced: false, identified: None }
    }

    /// Returns true if a log has no writer that makes progress. The lock of a spool shows that an earlier process with
    /// its ID has ended.
    pub(super) async fn is_free(&mut self, entry: &ManifestEntry, id: &str) -> Result<bool> {
        let is_active = entry
            .manifest
            .writer
            .as_ref()
            .is_some_and(|writer| !writer.is_stopped && (writer.id != id || self.was_replaced));
        if !is_active {
            return Ok(true);
        }

        let history = entry.manifest.history_id;
        let state = (entry.number, entry.modified);
        let now = self.repository.now();
        let since = match self.seen.get(&history) {
            Some((known, since)) if *known == state => *since,
            Some(_) => now,
            // Both times are from the clock of the location, so the clock of the other host does not matter.
            None => UtcTimestamp(now.0 - (self.repository.files.read_clock().await?.0 - entry.modified.0).max(0)),
        };
        self.seen.insert(history, (state, since));
        Ok(now.0 - since.0 > self.repository.location.takeover_timeout())
    }

    /// Returns true if the writer of a log is known to make progress. It takes two requests.
    pub(super) async fn is_still_busy(&mut self, history: HistoryId, id: &str) -> Result<bool> {
        match read_newest(&self.repository, history).await?.entry {
            Some(entry) => Ok(!self.is_free(&entry, id).await?),
            None => Ok(false),
        }
    }

    async fn claim(
        &mut self,
        mut entry: ManifestEntry,
        spool: &SegmentSpool,
        settings: &FollowSettings,
    ) -> Result<LogWriter> {
        settings.record_in(&mut entry.manifest);
        let writer = LogWriter::claim(&self.repository, entry, &spool.id).await?;
        self.was_replaced = false;
        Ok(writer)
    }

    /// Claims the log whose last chain a spool had recorded up to a position. It needs no cluster. Returns none if
    /// another process has continued that log.
    pub(super) async fn resume(
        &mut self,
        spool: &SegmentSpool,
        position: &ChainPosition,
        settings: &FollowSettings,
    ) -> Result<Option<LogWriter>> {
        let logs = self.read_logs(position.id.cluster_id, settings).await?;
        let is_own =
            |log: &&ChangeLog| log.manifest.chains.last().is_some_and(|chain| is_continued(chain, spool, position));
        let Some(log) = logs.iter().find(is_own) else { return Ok(None) };
        if !self.is_free(&log.to_entry(), &spool.id).await? {
            return Ok(None);
        }

        let mut entry = log.to_entry();
        let is_closed = close_before_base(&mut entry.manifest, spool, Some(position));
        let writer = self.claim(entry, spool, settings).await?;
        if is_closed {
            writer.release().await?;
            return Ok(None);
        }
        Ok(Some(writer))
    }

    /// Lists the logs of the location, after a check that this process may write there.
    async fn read_logs(&self, cluster_id: ClusterId, settings: &FollowSettings) -> Result<Vec<ChangeLog>> {
        if !settings.must_check_plaintext() {
            return Ok(self.repository.list_logs().await?.logs);
        }
        let catalog = self.repository.read_catalog_if_any().await?;
        catalog.check_plaintext(cluster_id)?;
        Ok(catalog.logs.logs)
    }

    /// Sends what a spool that is not recording has left, to each log that has no other writer. It needs no cluster.
    pub(super) async fn deliver(&mut self, spool: &SegmentSpool, settings: &FollowSettings) -> Result<()> {
        block_in_place(|| spool.recover())?;
        for log in self.repository.list_logs().await?.logs {
            let is_own_id = log.manifest.writer.as_ref().is_some_and(|writer| writer.id == spool.id);
            if self.was_replaced && is_own_id && !self.is_free(&log.to_entry(), &spool.id).await? {
                for chain in &log.manifest.chains {
                    spool.discard_chain(chain.id)?;
                }
            }

            if spool.has_unsent_for(&log.manifest)? && self.is_free(&log.to_entry(), &spool.id).await? {
                let writer = LogWriter::claim(&self.repository, log.to_entry(), &spool.id).await?;
                writer.send_spool(spool, &settings.recipients, SendMode::Stop).await?;
            }
        }
        Ok(())
    }

    /// Finds the log of a cluster, and takes it over if it is free. The spool must not be recording.
    pub(super) async fn take_over(
        &mut self,
        spool: &SegmentSpool,
        live: &dyn LiveHistory,
        settings: &FollowSettings,
    ) -> Result<ClaimOutcome> {
        let logs = self.read_logs(live.cluster_id(), settings).await?;
        let position = spool.read_position()?;

        let identified = logs.iter().find(|log| Some(log.manifest.history_id) == self.identified);
        let mut found = None;
        if let Some(log) = find_live_log(live, logs.iter()).await.map(|(log, _)| log).or(identified) {
            if !self.is_free(&log.to_entry(), &spool.id).await? {
                return Ok(ClaimOutcome::Busy(log.manifest.history_id));
            }
            let (tip, recent) = match_log(live, log, MAX_RECENT_REVISIONS).await?;
            // Events that were not compared must not vouch for the cluster later.
            let recent = if tip == TipMatch::Verified { recent } else { RecentEvents::default() };
            if tip != TipMatch::Differs {
                found = Some((log.to_entry(), recent));
            }
        }
        let Some((mut entry, recent)) = found else {
            if let Some(position) = position
                && logs.iter().any(|log| log.manifest.find_chain(position.id.chain).is_some())
            {
                spool.remove_position()?;
            }
            return Ok(ClaimOutcome::NoLog);
        };

        close_before_base(&mut entry.manifest, spool, position.as_ref());
        let mut adopted = None;
        match entry.manifest.chains.last_mut().filter(|chain| !chain.is_closed) {
            Some(chain) if position.as_ref().is_some_and(|position| is_continued(chain, spool, position)) => {}
            Some(chain) => {
                spool.remove_position()?;
                spool.discard_chain(chain.id)?;
                chain.recorder = Some(spool.id.clone());
                let proven = chain.proven.last().map_or(UtcTimestamp(0), |span| span.to);
                adopted = Some((ChainPosition::after_chain(live.cluster_id(), chain, recent), proven));
            }
            None => spool.remove_position()?,
        }

        let writer = self.claim(entry, spool, settings).await?;
        if let Some((position, proven)) = adopted {
            spool.start_at(&position, proven)?;
        }
        Ok(ClaimOutcome::Claimed(Box::new(writer)))
    }

    /// Claims the log of the history that a new base snapshot continues or begins. Returns none if another process
    /// writes it.
    pub(super) async fn claim_history(
        &mut self,
        base: &BackupFile,
        spool: &SegmentSpool,
        settings: &FollowSettings,
    ) -> Result<Option<LogWriter>> {
        let history = base.history_id();
        self.identified = Some(history);

        let logs = self.repository.list_logs().await?.logs;
        let entry = match logs.iter().find(|log| log.manifest.history_id == history) {
            Some(log) => log.to_entry(),
            None => {
                let mut newest = read_newest(&self.repository, history).await?;
                if newest.entry.is_none()
                    && let Some(problem) = newest.problems.pop()
                {
                    return Err(problem);
                }

                let mut manifest = LogManifest::new(history, base.metadata.cluster_id);
                // A restore must not shorten the recovery window.
                let is_earlier = |old: &&LogManifest| {
                    let Some(lineage) = &base.metadata.lineage else { return false };
                    lineage.restored_from.contains(&old.history_id) || lineage.origin.is_same(&old.origin)
                };
                let earlier = logs.iter().map(|log| &log.manifest).filter(is_earlier);
                manifest.keep_seconds = earlier.max_by_key(|old| old.last_time()).and_then(|old| old.keep_seconds);
                newest.entry.unwrap_or(ManifestEntry { number: 0, modified: UtcTimestamp(0), manifest })
            }
        };

        if self.is_free(&entry, &spool.id).await? {
            self.claim(entry, spool, settings).await.map(Some)
        } else {
            Ok(None)
        }
    }
}

/// Closes the last chain if a spool would continue it from before the revision of a base snapshot. Only the events up
/// to there can be compared, so the cluster may have been restored to a state between the two. Returns true if the
/// chain is closed.
fn close_before_base(manifest: &mut LogManifest, spool: &SegmentSpool, position: Option<&ChainPosition>) -> bool {
    let Some(chain) = manifest.chains.last_mut() else { return false };
    let reached = match position {
        Some(position) if is_continued(chain, spool, position) => position.revision,
        _ => chain.revision,
    };
    chain.is_closed |= chain.bases.iter().any(|base| base.revision > reached);
    chain.is_closed
}

/// Returns true if a spool has recorded a chain, and all that the manifest has of it.
fn is_continued(chain: &LogChain, spool: &SegmentSpool, position: &ChainPosition) -> bool {
    chain.id == position.id.chain
        && chain.is_open_to(&spool.id)
        && (position.revision, position.time) >= (chain.revision, chain.time)
}
