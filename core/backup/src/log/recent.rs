//! Hashes of the last revisions of a chain. A watch can read those revisions again, so they show without a private key
//! whether a cluster continues the chain.

use std::collections::VecDeque;

use aws_lc_rs::digest::{Context, SHA256};
use etcdsh_base::file::to_hex;
use etcdsh_storage::format::changes::ChangeEvent;

use crate::identity::compute_short_hash;
use crate::prelude::*;

pub(crate) const MAX_RECENT_REVISIONS: usize = 1024;
/// The number of revisions in a quick comparison. A hash of fewer could confirm a guessed value.
pub(crate) const QUICK_WINDOW: usize = 16;
/// The revision of an empty store, which has no events.
const EMPTY_REVISION: i64 = 1;

/// The hash of the events of one revision.
pub(super) struct EventDigest(Context);

impl EventDigest {
    pub(super) fn new() -> Self {
        EventDigest(Context::new(&SHA256))
    }

    pub(super) fn add_event(&mut self, event: ChangeEvent<'_>) {
        self.0.update(&[u8::from(event.is_deletion)]);
        self.0.update(&(event.kv.len() as u64).to_be_bytes());
        self.0.update(event.kv);
    }

    pub(super) fn finish(self) -> String {
        to_hex(self.0.finish().as_ref().get(..8).unwrap_or_default())
    }
}

/// One hash of the last revisions of a chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecentWindow {
    pub(super) count: usize,
    pub(super) hash: String,
}

/// The hash of each of the last revisions, the oldest first. It stays on the recording host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct RecentEvents(VecDeque<String>);

impl RecentEvents {
    pub(super) fn push(&mut self, hash: String) {
        self.0.push_back(hash);
        if self.0.len() > MAX_RECENT_REVISIONS {
            self.0.pop_front();
        }
    }

    fn compute_window(&self, count: usize) -> Option<RecentWindow> {
        if count == 0 {
            return None;
        }

        let first = self.0.len().checked_sub(count)?;
        let joined: String = self.0.range(first..).map(String::as_str).collect();
        let hash = if count == 1 { joined } else { compute_short_hash(joined) };
        Some(RecentWindow { count, hash })
    }

    /// Lists the hashes for the manifest of a chain that ends with a revision.
    pub(super) fn list_windows(&self, last: Revision, is_encrypted: bool) -> Vec<RecentWindow> {
        let is_whole_store = |count: usize| i64::try_from(count) == Ok(last.0 - EMPTY_REVISION);
        let counts = BTreeSet::from([1, QUICK_WINDOW, self.0.len()]).into_iter();
        let safe = counts.filter(|count| !is_encrypted || *count >= QUICK_WINDOW || is_whole_store(*count));
        safe.filter_map(|count| self.compute_window(count)).collect()
    }
}

/// Whether a cluster continues a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TipMatch {
    Verified,
    /// A compaction has removed what could be compared.
    Unknown,
    Differs,
}

/// The events that a cluster has for the last revisions of a chain.
pub struct ReplayedEvents {
    first: i64,
    last: i64,
    pub(crate) compacted: Option<Revision>,
    hashes: BTreeMap<i64, String>,
    open: Option<(i64, EventDigest)>,
}

impl ReplayedEvents {
    pub(crate) fn new(last: Revision, count: usize, compacted: Option<Revision>) -> Self {
        let first = last.0.saturating_sub(count.try_into().unwrap_or(i64::MAX)).max(EMPTY_REVISION) + 1;
        let first = first.max(compacted.map_or(0, |compacted| compacted.0));
        ReplayedEvents { first, last: last.0, compacted, hashes: BTreeMap::new(), open: None }
    }

    /// Returns the revision at which the watch starts, if there is anything to read.
    pub(crate) fn first_revision(&self) -> Option<Revision> {
        (self.first <= self.last).then_some(Revision(self.first))
    }

    pub(crate) fn add_event(&mut self, event: ChangeEvent<'_>) {
        let revision = event.parse().modified;
        if self.open.as_ref().is_some_and(|(open, _)| *open != revision) {
            self.end_batch(true);
        }
        let (_, digest) = self.open.get_or_insert_with(|| (revision, EventDigest::new()));
        digest.add_event(event);
    }

    /// Ends a response of the watch, which may be a fragment. Returns true if all revisions have arrived.
    pub(crate) fn end_batch(&mut self, is_whole: bool) -> bool {
        if is_whole && let Some((revision, digest)) = self.open.take() {
            self.hashes.insert(revision, digest.finish());
        }
        self.hashes.last_key_value().is_some_and(|(revision, _)| *revision >= self.last)
    }

    fn list_recent(&self) -> RecentEvents {
        let newest_first = (self.first..=self.last).rev().map_while(|revision| self.hashes.get(&revision).cloned());
        let mut hashes: VecDeque<_> = newest_first.collect();
        hashes.make_contiguous().reverse();
        RecentEvents(hashes)
    }

    pub(crate) fn into_recent(self) -> RecentEvents {
        self.list_recent()
    }

    pub(crate) fn match_windows(&self, windows: &[RecentWindow]) -> TipMatch {
        let own = self.list_recent();
        let mut found = TipMatch::Unknown;
        for window in windows {
            let first = Revision(self.last.saturating_sub(window.count.try_into().unwrap_or(i64::MAX)) + 1);
            match own.compute_window(window.count) {
                Some(own) if own == *window => found = TipMatch::Verified,
                // A compaction may have removed some events of its own revision.
                Some(_) if Some(first) > self.compacted => return TipMatch::Differs,
                _ => {}
            }
        }
        found
    }

    /// Compares all revisions that both sides have.
    pub(crate) fn match_events(&self, recent: &RecentEvents) -> TipMatch {
        if self.last <= EMPTY_REVISION {
            return TipMatch::Verified;
        }

        let count = self.list_recent().0.len().min(recent.0.len());
        let windows: Vec<_> =
            [count.saturating_sub(1), count].into_iter().filter_map(|count| recent.compute_window(count)).collect();
        self.match_windows(&windows)
    }
}
