//! The changes of keys from one revision to another, in order and in constant memory.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use crate::change::key_selection::KeySelection;
use crate::error::{ErrorInfo, Result};
use crate::id::Revision;
use crate::rpc::{Cluster, KeyChange, NO_RANGE_END, Node, ReadConsistency, WatchEvent, WatchScope, find_reader};
use crate::wait::MAX_PAUSE;

/// The time to wait for the next changes, in timeouts of a call. A server first reads up to a thousand revisions.
const SCAN_TIMEOUTS: u32 = 6;

/// Destination of the changes.
pub(crate) trait ChangeSink: Send {
    /// Accepts the next changes.
    fn accept_changes(&mut self, changes: Vec<KeyChange>) -> impl Future<Output = Result<()>> + Send;
}

/// A scan of the key history.
pub(crate) struct KeyScan {
    cluster: Arc<Cluster>,
    keys: KeySelection,
    deletions_only: bool,
    /// The revision to continue from, and the number of its changes that were passed on.
    from: Revision,
    passed: usize,
    /// The number of changes that another member sends again after an interruption.
    repeated: usize,
    /// The last revision to read.
    upto: Revision,
}

impl KeyScan {
    /// Creates a scan of the selected keys, from one revision to another, with both.
    pub(crate) fn new(cluster: &Arc<Cluster>, keys: &KeySelection, from: Revision, upto: Revision) -> Self {
        let keys = keys.clone();
        KeyScan { cluster: Arc::clone(cluster), keys, deletions_only: false, from, passed: 0, repeated: 0, upto }
    }

    /// Leaves out everything but deletions.
    pub(crate) fn with_deletions_only(self) -> Self {
        KeyScan { deletions_only: true, ..self }
    }

    /// Reads the changes. After an interruption, another member continues.
    ///
    /// # Errors
    /// No member can continue, or the history was compacted meanwhile.
    pub(crate) async fn read_changes(mut self, sink: &mut impl ChangeSink) -> Result<()> {
        let mut failed_at = None;
        while self.from <= self.upto {
            let node = find_reader(&self.cluster, ReadConsistency::Linearizable).await?;
            match self.read_from_member(&node, sink).await {
                Ok(()) => break,
                Err(error) if error.is_retryable() && failed_at.replace(self.from) != Some(self.from) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn read_from_member(&mut self, node: &Arc<Node>, sink: &mut impl ChangeSink) -> Result<()> {
        let reports_progress = node.supports_watch_progress(self.cluster.call_deadline()).await?;
        let (key, end) = self.keys.to_range();
        let scope = match (self.deletions_only, end.is_empty()) {
            (true, _) => WatchScope::Deletions { key: &key, end: &end },
            (false, true) => WatchScope::Key(&key),
            (false, false) => WatchScope::Range { key: &key, end: &end },
        };
        self.repeated = self.passed;
        let idle = self.cluster.profile().timeout * SCAN_TIMEOUTS;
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

    /// Returns the changes to pass on, and advances the scan.
    fn select_changes(&mut self, changes: Vec<KeyChange>, whole: bool) -> Vec<KeyChange> {
        let mut wanted = Vec::new();
        for change in changes {
            if change.revision > self.from {
                (self.from, self.passed, self.repeated) = (change.revision, 0, 0);
            }
            let is_wanted = self.keys.contains(&change.key) && change.revision <= self.upto;
            if !is_wanted || (self.deletions_only && change.put.is_some()) {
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
            (self.from, self.passed, self.repeated) = (Revision(self.from.0.saturating_add(1)), 0, 0);
        }
        wanted
    }
}

/// The deletions of some scans.
#[derive(Debug, Default)]
pub(crate) struct DeletionSummary {
    /// The first and the last revision with a deletion.
    pub(crate) revisions: Option<(Revision, Revision)>,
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
pub(crate) struct DeletedKeys {
    hashes: HashSet<u64>,
    hasher: RandomState,
}

impl DeletedKeys {
    /// Adds the deletions from one revision to another. A list is divided until the user may read the range of each part.
    pub(crate) async fn scan_keys(
        &mut self,
        cluster: &Arc<Cluster>,
        keys: &KeySelection,
        from: Revision,
        upto: Revision,
    ) -> Result<()> {
        let mut parts = vec![keys.clone()];
        while let Some(part) = parts.pop() {
            match (KeyScan::new(cluster, &part, from, upto).with_deletions_only().read_changes(self).await, part) {
                (Err(error), KeySelection::List(mut keys)) if error.code() == "permission_denied" && keys.len() > 1 => {
                    parts.extend([keys.split_off(keys.len() / 2), keys].map(KeySelection::List));
                }
                (done, _) => done?,
            }
        }
        Ok(())
    }

    /// Returns whether a key was deleted. Two different keys have the same hash about once in 10^19 pairs.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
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
pub(crate) struct FirstChange(pub(crate) Option<KeyChange>);

impl ChangeSink for FirstChange {
    async fn accept_changes(&mut self, changes: Vec<KeyChange>) -> Result<()> {
        self.0 = self.0.take().or_else(|| changes.into_iter().next());
        Ok(())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the store was compacted while its history was read")]
#[info(code = "compacted", retryable)]
#[help("run the command again to read the remaining history")]
struct CompactedDuringScan;
