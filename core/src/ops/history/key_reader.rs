//! Reads the history of one key from a running cluster.

use std::collections::VecDeque;
use std::sync::OnceLock;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::stream::PageSender;
use etcdsh_base::wait::MAX_PAUSE;
use etcdsh_client::rpc::{KeyChange, WatchEvent, WatchScope};

use super::{CompactedDuringRead, HistoryRow, HistorySender, RowBuffer};
use crate::ops::prelude::*;

/// First revision of a store that was never compacted.
const FIRST_REVISION: Revision = Revision(1);
/// Limit for reading versions one by one. Each read is cheap for the server, but costs a round trip.
const MAX_SINGLE_READS: usize = 100;

/// Event that marks the end of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HistoryEnd {
    /// The event at this revision, which produced the current version of the key.
    Change(Revision),
    /// A progress notification up to this revision.
    Progress(Revision),
    /// An event of any key at this revision. Every revision has one, but all keys must be watched for it.
    AnyChange(Revision),
}

/// The order of the events of one key. One transaction can put a key and then delete it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct EventPosition {
    revision: Revision,
    is_deletion: bool,
}

/// Reads the history of a key in a running cluster.
///
/// Reads do not return deletions, so a watch from the first revision on collects the events. If the store is compacted,
/// the server returns the compacted revision, and the watch starts again from there. It ends at the last event of the
/// key, which a linearizable read determines first. If that read finds no key, the watch ends when the server reports
/// its progress.
pub(super) struct HistoryReader {
    cluster: Arc<Cluster>,
    node: Arc<Node>,
    key: Vec<u8>,
    /// Newest revision to read.
    revision: Revision,
    end: HistoryEnd,
    /// Last event that was read. A watch that starts again may repeat it.
    last_read: EventPosition,
    newest: RowBuffer,
    pages: HistorySender,
}

impl HistoryReader {
    pub(super) async fn open(
        cluster: Arc<Cluster>,
        dirs: &CallerDirs,
        key: Vec<u8>,
        newest: RowBuffer,
        pages: PageSender<HistoryRow>,
    ) -> Result<Self> {
        let node = find_reader(&cluster, ReadConsistency::Linearizable).await?;
        let now = node.read_range(&build_version_query(&key, 0), cluster.call_deadline()).await?;
        let revision = now.revision;
        let end = match now.items.first() {
            Some(item) => HistoryEnd::Change(item.mod_revision),
            None => HistoryEnd::Progress(revision),
        };

        let pages = HistorySender::new(&cluster, dirs, revision, pages);
        let last_read = EventPosition { revision: Revision(0), is_deletion: false };
        let mut reader = HistoryReader { cluster, node, key, revision, end, last_read, newest, pages };
        reader.choose_history_end().await?;
        Ok(reader)
    }

    /// Waits for an event of any key instead if the server sends no progress notifications.
    async fn choose_history_end(&mut self) -> Result<()> {
        if let HistoryEnd::Progress(last) = self.end
            && !self.node.supports_watch_progress(self.cluster.call_deadline()).await?
        {
            self.end = HistoryEnd::AnyChange(last);
        }
        Ok(())
    }

    /// Reads the newest versions one by one, if the limit is low and the key has enough versions. Returns true if that
    /// was sufficient.
    async fn read_single_versions(&mut self) -> Result<bool> {
        let (HistoryEnd::Change(_), Some(limit @ 1..=MAX_SINGLE_READS)) = (self.end, self.newest.limit) else {
            return Ok(false);
        };

        let mut at = self.revision;
        let mut rows = VecDeque::new();
        while rows.len() < limit {
            let query = build_version_query(&self.key, at.0);
            let item = match self.node.read_range(&query, self.cluster.call_deadline()).await {
                Ok(page) => page.items.into_iter().next(),
                // The previous version was the oldest one that the compaction kept.
                Err(error) if error.code() == codes::COMPACTED && !rows.is_empty() => break,
                Err(error) => return Err(map_compacted_error(error)),
            };
            let Some(item) = item else { return Ok(false) };

            // Reads do not return events before the creation of the key.
            let needs_earlier_events = item.version <= 1 && rows.len() + 1 < limit;
            if item.mod_revision > at || needs_earlier_events {
                return Ok(false);
            }

            at = Revision(item.mod_revision.0 - 1);
            rows.push_front(HistoryRow::from_put(item));
        }

        self.newest.rows = rows;
        Ok(true)
    }

    /// Reads the whole history. After an interruption, another member continues, unless there was no progress since the
    /// last one.
    pub(super) async fn read_all(mut self, found_compaction: &OnceLock<Revision>) -> Result<()> {
        if self.read_single_versions().await? {
            return self.pages.send_page(self.newest.into_rows()).await;
        }

        let mut from = FIRST_REVISION;
        let mut failed_at = None;
        loop {
            match self.read_changes(&mut from).await {
                Ok(None) => return self.pages.send_page(self.newest.into_rows()).await,
                // The first watch finds the compacted revision this way.
                Ok(Some(compacted)) if from == FIRST_REVISION && compacted <= self.revision => {
                    found_compaction.get_or_init(|| compacted);
                    if !self.read_compacted_version(compacted).await? {
                        return self.pages.send_page(self.newest.into_rows()).await;
                    }
                    from = compacted;
                }
                Ok(Some(_)) => return Err(CompactedDuringRead.into()),
                Err(error) if error.is_retryable() && failed_at != Some(from) => {
                    failed_at = Some(from);
                    self.node = find_reader(&self.cluster, ReadConsistency::Linearizable).await?;
                    self.choose_history_end().await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads the version that the compaction kept. Returns true if more events follow.
    async fn read_compacted_version(&mut self, compacted: Revision) -> Result<bool> {
        let query = build_version_query(&self.key, compacted.0);
        let kept = self.node.read_range(&query, self.cluster.call_deadline()).await.map_err(map_compacted_error)?;

        let is_last = match self.end {
            HistoryEnd::Change(last) | HistoryEnd::AnyChange(last) => last <= compacted,
            // There may be a deletion at the compacted revision itself.
            HistoryEnd::Progress(_) => false,
        };

        // An event at the compacted revision itself is part of the events that follow.
        if let Some(item) = kept.items.into_iter().next()
            && (is_last || item.mod_revision < compacted)
        {
            self.newest.push(HistoryRow::from_put(item));
        }
        Ok(!is_last)
    }

    /// Reads the events from a revision on and advances it. Returns the compacted revision if the events are no longer
    /// available.
    async fn read_changes(&mut self, from: &mut Revision) -> Result<Option<Revision>> {
        let idle = self.cluster.limits().for_request();
        let mut watch = match self.end {
            HistoryEnd::AnyChange(_) => {
                self.node.watch_without_progress(WatchScope::All, (&self.key, &[]), *from, idle).await?
            }
            _ => self.node.watch_changes(WatchScope::Key(&self.key), *from, idle).await?,
        };
        let progress_end = match self.end {
            HistoryEnd::Progress(last) => Some(last),
            HistoryEnd::AnyChange(last) if watch.finds_progress() => Some(last),
            _ => None,
        };

        loop {
            match watch.next(progress_end.map(|_| MAX_PAUSE)).await? {
                WatchEvent::Compacted(compacted) => return Ok(Some(compacted)),
                WatchEvent::Progress(reached) if progress_end.is_some_and(|last| reached >= last) => {
                    return Ok(None);
                }
                WatchEvent::Progress(_) => {}
                WatchEvent::Changes { changes, whole } => {
                    let upto = changes.last().map_or(*from, |change| change.revision);
                    self.keep_events(changes).await?;
                    *from = if whole { Revision(upto.0.saturating_add(1)) } else { upto };

                    match self.end {
                        HistoryEnd::Change(last) if upto >= last && self.last_read.revision < last => {
                            return Err(watch.missing_change(last));
                        }
                        HistoryEnd::Change(last) | HistoryEnd::AnyChange(last) if whole && upto >= last => {
                            return Ok(None);
                        }
                        HistoryEnd::Progress(last) if upto > last => return Ok(None),
                        _ => {}
                    }
                }
            }
        }
    }

    /// Keeps the new events of this key, up to the newest revision to read.
    async fn keep_events(&mut self, changes: Vec<KeyChange>) -> Result<()> {
        for change in changes {
            let position = EventPosition { revision: change.revision, is_deletion: change.put.is_none() };
            if change.key == self.key && change.revision <= self.revision && position > self.last_read {
                self.last_read = position;
                self.newest.push(HistoryRow::from_change(change));
            }
        }

        let page = self.newest.take_sendable();
        if page.is_empty() { Ok(()) } else { self.pages.send_page(page).await }
    }
}

/// Replaces the error `compacted` by one that names a compaction during the read.
fn map_compacted_error(error: Error) -> Error {
    if error.code() == codes::COMPACTED { CompactedDuringRead.into() } else { error }
}

/// Returns the query for a key at a revision, or at the newest if it is 0. Only the newest revision needs a
/// linearizable read.
fn build_version_query(key: &[u8], revision: i64) -> RangeQuery {
    RangeQuery {
        key: key.to_vec(),
        end: Vec::new(),
        revision,
        limit: 1,
        keys_only: revision == 0,
        count_only: false,
        consistency: if revision == 0 { ReadConsistency::Linearizable } else { ReadConsistency::Serializable },
    }
}
