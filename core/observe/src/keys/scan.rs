//! Scans the history of keys with a watch.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use etcdsh_base::codes;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::id::Revision;
use etcdsh_base::wait::MAX_PAUSE;
use etcdsh_client::rpc::{
    Cluster, KeyChange, NO_RANGE_END, Node, ReadConsistency, WatchEvent, WatchScope, find_reader,
};

use super::KeySelection;

/// The time to wait for the next events, as a multiple of the request timeout. A server first reads up to a thousand
/// revisions.
const SCAN_TIMEOUTS: u32 = 6;

pub trait ChangeSink: Send {
    fn accept_changes(&mut self, changes: Vec<KeyChange>) -> impl Future<Output = Result<()>> + Send;
}

/// A scan of the key history.
pub struct KeyScan {
    cluster: Arc<Cluster>,
    keys: KeySelection,
    deletions_only: bool,
    /// The revision to continue from, and the number of its events that were passed on.
    from: Revision,
    passed: usize,
    /// The number of events that another member sends again after an interruption.
    repeated: usize,
    /// The last revision to read.
    upto: Revision,
}

impl KeyScan {
    /// Creates a scan of the selected keys, from one revision to another, inclusive.
    pub fn new(cluster: &Arc<Cluster>, keys: &KeySelection, from: Revision, upto: Revision) -> Self {
        let keys = keys.clone();
        KeyScan { cluster: Arc::clone(cluster), keys, deletions_only: false, from, passed: 0, repeated: 0, upto }
    }

    /// Restricts the scan to deletions.
    pub fn with_deletions_only(self) -> Self {
        KeyScan { deletions_only: true, ..self }
    }

    /// Reads the events. After an interruption, another member continues.
    ///
    /// # Errors
    /// No member can continue, or the history was compacted meanwhile.
    pub async fn read_changes(mut self, sink: &mut impl ChangeSink) -> Result<()> {
        let mut failed_at = None;
        while self.from <= self.upto {
            let node = find_reader(&self.cluster, ReadConsistency::Linearizable).await?;
            match self.read_from_member(&node, sink).await {
                Ok(()) => break,
                // A second failure at the same revision ends the scan.
                Err(error) if error.is_retryable() && failed_at != Some(self.from) => failed_at = Some(self.from),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn read_from_member(&mut self, node: &Arc<Node>, sink: &mut impl ChangeSink) -> Result<()> {
        let reports_progress = node.supports_watch_progress(self.cluster.call_deadline()).await?;
        let (key, end) = self.keys.to_range();
        let scope = if self.deletions_only {
            WatchScope::Deletions { key: &key, end: &end }
        } else if end.is_empty() {
            WatchScope::Key(&key)
        } else {
            WatchScope::Range { key: &key, end: &end }
        };

        self.repeated = self.passed;
        let idle = self.cluster.limits().for_request() * SCAN_TIMEOUTS;
        let mut watch = if reports_progress {
            node.watch_changes(scope, self.from, idle).await?
        } else {
            let all = WatchScope::Range { key: NO_RANGE_END, end: NO_RANGE_END };
            node.watch_without_progress(all, (&key, &end), self.from, idle).await?
        };

        let reports_progress = reports_progress || watch.finds_progress();
        loop {
            match watch.next(reports_progress.then_some(MAX_PAUSE)).await? {
                WatchEvent::Compacted(_) => return Err(CompactedDuringScan.into()),
                WatchEvent::Progress(reached) if reports_progress && reached >= self.upto => return Ok(()),
                WatchEvent::Progress(_) => {}
                WatchEvent::Changes { changes, whole } => {
                    let last = changes.last().map_or(self.from, |change| change.revision);
                    let wanted = self.select_changes(changes, whole);
                    if !wanted.is_empty() {
                        sink.accept_changes(wanted).await?;
                    }
                    if last > self.upto || (whole && last == self.upto) {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Returns the events to pass on, and advances the scan.
    fn select_changes(&mut self, changes: Vec<KeyChange>, whole: bool) -> Vec<KeyChange> {
        let mut wanted = Vec::new();
        for change in changes {
            if change.revision > self.from {
                self.advance_to(change.revision);
            }

            let is_selected = self.keys.contains(&change.key) && change.revision <= self.upto;
            let is_unwanted_put = self.deletions_only && change.put.is_some();
            if !is_selected || is_unwanted_put {
                continue;
            }
            if self.repeated > 0 {
                self.repeated -= 1;
                continue;
            }
            self.passed += 1;
            wanted.push(change);
        }

        if whole {
            self.advance_to(Revision(self.from.0.saturating_add(1)));
        }
        wanted
    }

    fn advance_to(&mut self, revision: Revision) {
        self.from = revision;
        self.passed = 0;
        self.repeated = 0;
    }
}

/// The deletions of some scans.
#[derive(Debug, Default)]
pub struct DeletionSummary {
    /// The first and the last revision with a deletion.
    pub revisions: Option<(Revision, Revision)>,
}

impl ChangeSink for DeletionSummary {
    async fn accept_changes(&mut self, changes: Vec<KeyChange>) -> Result<()> {
        for KeyChange { revision, .. } in changes {
            let (first, last) = self.revisions.unwrap_or((revision, revision));
            self.revisions = Some((first.min(revision), last.max(revision)));
        }
        Ok(())
    }
}

/// The keys that were deleted, by their hashes, so that millions of them fit into memory.
#[derive(Default)]
pub struct DeletedKeys {
    hashes: HashSet<u64>,
    hasher: RandomState,
}

impl DeletedKeys {
    /// Adds the deletions from one revision to another. A list is divided until the user may read the range of each
    /// part.
    pub async fn scan_keys(
        &mut self,
        cluster: &Arc<Cluster>,
        keys: &KeySelection,
        from: Revision,
        upto: Revision,
    ) -> Result<()> {
        let mut parts = vec![keys.clone()];
        while let Some(part) = parts.pop() {
            let scanned = KeyScan::new(cluster, &part, from, upto).with_deletions_only().read_changes(self).await;
            match (scanned, part) {
                (Err(error), KeySelection::List(mut keys))
                    if error.code() == codes::PERMISSION_DENIED && keys.len() > 1 =>
                {
                    parts.extend([keys.split_off(keys.len() / 2), keys].map(KeySelection::List));
                }
                (done, _) => done?,
            }
        }
        Ok(())
    }

    /// Returns whether a key was deleted. Two different keys have the same hash about once in 10^19 pairs.
    pub fn contains(&self, key: &[u8]) -> bool {
        !self.hashes.is_empty() && self.hashes.contains(&self.hasher.hash_one(key))
    }
}

impl ChangeSink for DeletedKeys {
    async fn accept_changes(&mut self, changes: Vec<KeyChange>) -> Result<()> {
        self.hashes.extend(changes.iter().map(|change| self.hasher.hash_one(change.key.as_slice())));
        Ok(())
    }
}

/// The first change of a key.
#[derive(Default)]
pub struct FirstChange(pub Option<KeyChange>);

impl ChangeSink for FirstChange {
    async fn accept_changes(&mut self, changes: Vec<KeyChange>) -> Result<()> {
        self.0 = self.0.take().or_else(|| changes.into_iter().next());
        Ok(())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the history was compacted while it was being read")]
#[info(code = "compacted", retryable)]
#[help("run the command again to read the remaining history")]
struct CompactedDuringScan;
