//! The smallest keys of a range that fit into a given amount of memory.
//!
//! Keys are collected, and merged into the sorted ones in batches. To look up each key separately would take several times as long, because
//! nearly every comparison would wait for memory.

use super::StoredKey;
use crate::format::bolt::BoltRow;
use crate::format::mvcc::StoredKeyValue;

/// Size limit of a batch, which otherwise takes an eighth of the budget.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// Size limit of a run of sorted keys, which otherwise takes a 64th of the budget.
const MAX_RUN_BYTES: usize = 256 << 10;
/// Offset that marks a tombstone.
const TOMBSTONE_OFFSET: u64 = 0;

/// Returns the memory that a key takes.
pub(super) fn key_memory(key: &[u8]) -> usize {
    key.len().saturating_add(size_of::<KeyEntry>())
}

/// The newest row of a key: the location of its value, and its metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct NewestRow {
    pub(super) offset: u64,
    pub(super) length: u32,
    pub(super) version: i64,
    pub(super) created: i64,
    pub(super) modified: i64,
    pub(super) lease: i64,
}

impl NewestRow {
    pub(super) fn new(row: &BoltRow<'_>, pair: &StoredKeyValue<'_>) -> Self {
        let StoredKeyValue { version, created, modified, lease, .. } = *pair;
        let length = u32::try_from(row.value.len()).unwrap_or(u32::MAX);
        NewestRow { offset: row.offset, length, version, created, modified, lease }
    }

    /// Returns the key with its metadata, still without a value.
    pub(super) fn to_stored_key(self, key: &[u8]) -> StoredKey {
        let NewestRow { version, created, modified, lease, .. } = self;
        StoredKey { key: key.to_vec(), value: None, version, created, modified, lease }
    }

    /// Returns whether a value has the same metadata.
    pub(super) fn matches(&self, pair: &StoredKeyValue<'_>) -> bool {
        let other = (pair.version, pair.created, pair.modified, pair.lease);
        (self.version, self.created, self.modified, self.lease) == other
    }
}

/// A key in a run: the location of its name, and its newest row.
#[derive(Debug, Clone, Copy)]
struct KeyEntry {
    start: u32,
    length: u32,
    newest: NewestRow,
}

/// A run of keys with their names.
#[derive(Debug, Default)]
struct SortedRun {
    names: Vec<u8>,
    entries: Vec<KeyEntry>,
}

impl SortedRun {
    fn size_in_bytes(&self) -> usize {
        self.names.len() + self.entries.len() * size_of::<KeyEntry>()
    }

    fn push(&mut self, key: &[u8], newest: NewestRow) {
        let number = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        self.entries.push(KeyEntry { start: number(self.names.len()), length: number(key.len()), newest });
        self.names.extend_from_slice(key);
    }

    /// Sorts the keys. The last entry of each key replaces the others.
    fn sort(&mut self) {
        let SortedRun { names, entries } = self;
        entries.sort_unstable_by(|one, other| {
            one.name_in(names).cmp(other.name_in(names)).then(one.start.cmp(&other.start))
        });
        entries.dedup_by(|later, earlier| {
            let is_same = later.name_in(names) == earlier.name_in(names);
            if is_same {
                *earlier = *later;
            }
            is_same
        });
    }
}

impl KeyEntry {
    fn name_in<'n>(&self, names: &'n [u8]) -> &'n [u8] {
        let start = self.start as usize;
        names.get(start..start.saturating_add(self.length as usize)).unwrap_or_default()
    }
}

/// The smallest keys of a range.
pub(super) struct SmallestKeys {
    /// Keys that were not merged into the sorted ones yet.
    batch: SortedRun,
    sorted: SortedKeys,
    from: Vec<u8>,
    end: Option<Vec<u8>>,
    /// True if the memory limit determined the end, so that more keys can follow.
    is_truncated: bool,
    most: usize,
    budget: usize,
}

impl SmallestKeys {
    pub(super) fn new(from: Vec<u8>, end: Option<Vec<u8>>, most: usize, budget: usize) -> Self {
        let (batch, sorted) = (SortedRun::default(), SortedKeys::default());
        SmallestKeys { batch, sorted, from, end, is_truncated: false, most, budget }
    }

    pub(super) fn is_in_range(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end) && key >= self.from.as_slice()
    }

    /// Sets the newest row of a key.
    pub(super) fn insert(&mut self, key: &[u8], newest: NewestRow) {
        self.batch.push(key, newest);
        if self.batch.size_in_bytes() > MAX_BATCH_BYTES.min(self.budget / 8) {
            self.merge_batch();
        }
    }

    /// Marks a key as deleted.
    pub(super) fn remove(&mut self, key: &[u8]) {
        self.insert(key, NewestRow { offset: TOMBSTONE_OFFSET, ..NewestRow::default() });
    }

    /// Merges the batch into the sorted keys, as far as there is room. The next walk reads the remaining keys.
    fn merge_batch(&mut self) {
        let mut batch = std::mem::take(&mut self.batch);
        batch.sort();
        let before = std::mem::take(&mut self.sorted);
        self.merge_sorted(&batch, before);
        batch.names.clear();
        batch.entries.clear();
        self.batch = batch;
    }

    fn merge_sorted(&mut self, batch: &SortedRun, before: SortedKeys) {
        let mut fresh = batch.entries.iter().map(|entry| (entry.name_in(&batch.names), entry.newest)).peekable();
        // Each run is freed as soon as its keys are in the new ones.
        for run in before.runs.into_iter().chain([before.last]) {
            for entry in &run.entries {
                let name = entry.name_in(&run.names);
                while let Some((name, newest)) = fresh.next_if(|(fresh, _)| *fresh < name) {
                    if !self.append(name, newest) {
                        return;
                    }
                }
                let is_replaced = fresh.peek().is_some_and(|(fresh, _)| *fresh == name);
                if !is_replaced && !self.append(name, entry.newest) {
                    return;
                }
            }
        }
        for (name, newest) in fresh {
            if !self.append(name, newest) {
                return;
            }
        }
    }

    /// Appends a key to the sorted ones. Returns `false` if there is no room. At least one key is kept, so that each walk makes progress.
    fn append(&mut self, name: &[u8], newest: NewestRow) -> bool {
        if newest.offset == TOMBSTONE_OFFSET {
            return true;
        }
        let SortedKeys { bytes, count, .. } = self.sorted;
        if count > 0 && (count >= self.most || bytes.saturating_add(key_memory(name)) > self.budget) {
            (self.end, self.is_truncated) = (Some(name.to_vec()), true);
            return false;
        }
        self.sorted.push(name, newest, MAX_RUN_BYTES.min(self.budget / 64));
        true
    }

    /// Returns the keys in order, and the first key of the next walk.
    pub(super) fn finish(mut self) -> (SortedKeysIter, Option<Vec<u8>>) {
        self.merge_batch();
        let SortedKeys { mut runs, last, .. } = self.sorted;
        runs.push(last);
        let found = SortedKeysIter { runs: runs.into_iter(), run: SortedRun::default(), next: 0 };
        (found, self.end.filter(|_| self.is_truncated))
    }
}

/// Sorted keys, in runs that are freed one by one.
#[derive(Debug, Default)]
struct SortedKeys {
    runs: Vec<SortedRun>,
    last: SortedRun,
    bytes: usize,
    count: usize,
}

impl SortedKeys {
    fn push(&mut self, name: &[u8], newest: NewestRow, most: usize) {
        if self.last.size_in_bytes() > most {
            let mut run = std::mem::take(&mut self.last);
            run.names.shrink_to_fit();
            run.entries.shrink_to_fit();
            self.runs.push(run);
        }
        self.last.push(name, newest);
        self.bytes = self.bytes.saturating_add(key_memory(name));
        self.count += 1;
    }
}

/// Iterator over the sorted keys.
#[derive(Debug, Default)]
pub(super) struct SortedKeysIter {
    runs: std::vec::IntoIter<SortedRun>,
    run: SortedRun,
    next: usize,
}

impl SortedKeysIter {
    /// Returns whether another key follows.
    pub(super) fn has_more(&mut self) -> bool {
        while self.next >= self.run.entries.len() {
            let Some(run) = self.runs.next() else { return false };
            (self.run, self.next) = (run, 0);
        }
        true
    }

    /// Returns the next key, with the location of its value.
    pub(super) fn next_key(&mut self) -> Option<(NewestRow, StoredKey)> {
        if !self.has_more() {
            return None;
        }
        let entry = self.run.entries.get(self.next)?;
        self.next += 1;
        Some((entry.newest, entry.newest.to_stored_key(entry.name_in(&self.run.names))))
    }
}
