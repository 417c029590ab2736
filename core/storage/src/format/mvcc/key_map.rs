//! A map from keys to small values, which takes 10 bytes and the value for each key, however long the key is.
//!
//! Keys are stored as 80-bit fingerprints, which differ in each read. With ten million keys, two of them collide in one
//! of 24 billion reads. The entries are one sorted list, into which changes are merged in batches. Unlike a hash table,
//! the list has no free entries, needs no second copy to grow, and does not slow down when it outgrows the CPU's
//! caches.

use std::hash::{BuildHasher, Hasher, RandomState};

use crate::format::bolt::BoltFile;

const MIN_BATCH_SIZE: usize = 16 << 10;
/// A batch grows with the list, so that each change pays for moving at most this many entries.
const ENTRIES_PER_CHANGE: usize = 20;
/// The fewest bytes that a key takes in a file.
const MIN_ROW_BYTES: u64 = 40;
/// The allocator gives a list of this many entries a mapping of its own, which grows without a copy.
const MAX_RESERVED_ENTRIES: usize = 4 << 20;

#[derive(Clone, Copy, Default)]
#[repr(C, packed)]
struct KeyMapEntry<T> {
    high: u64,
    low: u16,
    value: T,
}

impl<T> KeyMapEntry<T> {
    fn fingerprint(&self) -> u128 {
        u128::from(self.high) << 64 | u128::from(self.low)
    }
}

#[derive(Default)]
pub(in crate::format) struct KeyMap<T> {
    hasher: RandomState,
    /// Changes that are not in the list yet. `None` removes a key.
    pending: Vec<KeyMapEntry<Option<T>>>,
    entries: Vec<KeyMapEntry<T>>,
}

impl<T: Copy + Default> KeyMap<T> {
    /// Creates an empty map for the keys of a file. The reserved entries take no memory until they are used.
    pub(in crate::format) fn for_file(image: &BoltFile) -> Self {
        let rows = usize::try_from(image.active_meta().data_length() / MIN_ROW_BYTES).unwrap_or(usize::MAX);
        KeyMap { entries: Vec::with_capacity(rows.min(MAX_RESERVED_ENTRIES)), ..KeyMap::default() }
    }

    /// Sets the value of a key. `None` removes the key.
    pub(in crate::format) fn set_value(&mut self, key: &[u8], value: Option<T>) {
        if value.is_none() && self.pending.is_empty() && self.entries.is_empty() {
            return;
        }

        let mut hasher = self.hasher.build_hasher();
        hasher.write(key);
        let high = hasher.finish();
        hasher.write_u8(0);
        let [first, second, ..] = hasher.finish().to_le_bytes();

        self.pending.push(KeyMapEntry { high, low: u16::from_le_bytes([first, second]), value });
        if self.pending.len() >= MIN_BATCH_SIZE.max(self.entries.len() / ENTRIES_PER_CHANGE) {
            self.merge_changes();
        }
    }

    /// Merges from the end, so that the list is changed in place. The stable sort keeps the order of changes to the
    /// same key.
    fn merge_changes(&mut self) {
        let KeyMap { pending, entries, .. } = self;
        pending.sort_by_key(KeyMapEntry::fingerprint);

        // The unused entries between those that are still to be merged and those that are done.
        let mut gap = entries.len()..entries.len() + pending.len();
        entries.resize(gap.end, KeyMapEntry::default());

        let changes = pending.chunk_by(|one, other| one.fingerprint() == other.fingerprint());
        for change in changes.rev().filter_map(<[_]>::last) {
            let before = entries.get(..gap.start).unwrap_or_default();
            let found = before.iter().rposition(|entry| entry.fingerprint() <= change.fingerprint());
            let is_known =
                found.and_then(|at| before.get(at)).is_some_and(|entry| entry.fingerprint() == change.fingerprint());

            // Greater entries move behind the gap, and the old entry of this key becomes a part of it.
            let greater = found.map_or(0, |at| at + 1)..gap.start;
            gap = greater.start - usize::from(is_known)..gap.end - greater.len();
            entries.copy_within(greater, gap.end);

            if let Some(value) = change.value
                && let Some(entry) = entries.get_mut(gap.end - 1)
            {
                *entry = KeyMapEntry { high: change.high, low: change.low, value };
                gap.end -= 1;
            }
        }

        entries.drain(gap);
        pending.clear();
    }

    pub(in crate::format) fn count_keys(&mut self) -> u64 {
        self.merge_changes();
        self.entries.len() as u64
    }

    pub(in crate::format) fn iter_values(&mut self) -> impl Iterator<Item = T> {
        self.merge_changes();
        self.entries.iter().map(|entry| entry.value)
    }

    pub(in crate::format) fn into_sorted_values(mut self) -> impl Iterator<Item = T>
    where
        T: Ord,
    {
        self.merge_changes();
        self.entries.sort_unstable_by_key(|entry| entry.value);
        self.entries.into_iter().map(|entry| entry.value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::fixtures::NumberGenerator;

    #[test]
    fn map_behaves_like_the_standard_one() {
        let mut rng = NumberGenerator::new(0x7AB1E);
        for (keys, steps, steps_per_count) in [(1, 200, 2), (50, 3000, 20), (30_000, 50_000, usize::MAX)] {
            let mut map = KeyMap::default();
            let mut model = HashMap::new();
            for step in 0..steps {
                let key = rng.next_below(keys).to_string();
                let value = (rng.next_below(3) > 0).then_some(step);
                map.set_value(key.as_bytes(), value);
                model.insert(key, value);
                if rng.next_below(steps_per_count) == 0 {
                    assert_eq!(map.count_keys(), model.values().flatten().count() as u64);
                }
            }
            let mut expected: Vec<u32> = model.into_values().flatten().collect();
            expected.sort_unstable();
            assert!(map.into_sorted_values().eq(expected), "{keys}");
        }
    }
}
