//! A map from keys to small values in bounded memory. Keys are stored as 64-bit fingerprints. If there are too many
//! keys, the map holds one partition of them, and the file is read again for each further partition.
//!
//! Changes are collected in batches and applied in the order of the table. For a table of this size, that is faster than random access.
//!
//! With ten million keys, a fingerprint collision occurs in one of 370,000 reads. The fingerprints differ in each read.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;

use crate::format::bolt::BoltFile;

/// Size limit of the table in bytes. With empty values, it holds three million keys.
const MAX_TABLE_BYTES: usize = 28 << 20;
/// The same limit for a reader that saves memory. With empty values, it holds 570,000 keys.
const SMALL_TABLE_BYTES: usize = 5 << 20;
/// Typical number of bytes in a file for each key.
const BYTES_PER_KEY: u64 = 512;
/// Number of changes that are collected before they are applied.
const BATCH_SIZE: usize = 32 << 10;
/// No file is large enough for a store that needs more partitions.
const MAX_PARTITION_BITS: u32 = 20;

/// A partition of all keys: those whose fingerprints have the same lowest bits. The table is ordered by the highest
/// bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FingerprintPartition {
    bits: u32,
    number: u64,
}

impl FingerprintPartition {
    fn contains(self, fingerprint: u64) -> bool {
        fingerprint & ((1 << self.bits) - 1) == self.number
    }

    /// Splits the partition into two.
    fn split(self) -> (Self, Self) {
        let bits = self.bits + 1;
        (
            FingerprintPartition { bits, number: self.number },
            FingerprintPartition { bits, number: self.number | 1 << self.bits },
        )
    }
}

fn choose_room(image: &BoltFile) -> usize {
    if image.read_control().saves_memory() { SMALL_TABLE_BYTES } else { MAX_TABLE_BYTES }
}

/// A map from keys to values in bounded memory.
#[derive(Debug)]
pub struct BoundedKeyMap<T> {
    hasher: RandomState,
    /// Changes that are not in the table yet. `None` removes a key.
    pending: Vec<(u64, Option<T>)>,
    known: FingerprintTable<T>,
    partition: FingerprintPartition,
    later: Vec<FingerprintPartition>,
    room: usize,
}

impl<T: Copy + Default> BoundedKeyMap<T> {
    /// Creates an empty map with room for the expected number of keys in a file. A table that grows needs half as much memory again
    /// while it is copied.
    pub fn for_file(image: &BoltFile) -> Self {
        let expected = usize::try_from(image.active_meta().data_length() / BYTES_PER_KEY).unwrap_or(usize::MAX);
        let room = choose_room(image);
        let most = FingerprintTable::<T>::key_capacity(room);
        // A small table that could grow at most once is allocated at its full size from the start.
        let takes_all = image.read_control().saves_memory() && expected > most / 4;
        Self::with_room(if takes_all { most } else { expected.min(most) }, room)
    }

    /// Creates an empty map for a subset of keys that is small in most files.
    pub(crate) fn for_some_keys(image: &BoltFile) -> Self {
        Self::with_room(0, choose_room(image))
    }

    pub(in crate::format) fn with_room(keys: usize, room: usize) -> Self {
        let (known, partition) =
            (FingerprintTable::with_key_capacity(keys), FingerprintPartition { bits: 0, number: 0 });
        BoundedKeyMap { hasher: RandomState::new(), pending: Vec::new(), known, partition, later: Vec::new(), room }
    }

    /// Sets the value of a key. A key of another partition is ignored.
    pub fn insert(&mut self, key: &[u8], value: T) {
        self.add_change(key, || Some(value));
    }

    /// Sets the value of a key, and computes it only if the key belongs to the current partition.
    pub(crate) fn insert_with(&mut self, key: &[u8], value: impl FnOnce() -> T) {
        self.add_change(key, || Some(value()));
    }

    pub fn remove(&mut self, key: &[u8]) {
        self.add_change(key, || None);
    }

    fn add_change(&mut self, key: &[u8], value: impl FnOnce() -> Option<T>) {
        let fingerprint = self.hasher.hash_one(key);
        if self.partition.contains(fingerprint) {
            self.pending.push((fingerprint, value()));
        }
        if self.pending.len() >= BATCH_SIZE {
            self.apply_changes();
        }
    }

    /// Applies the collected changes to the table. The stable sort keeps the order of changes to the same key.
    fn apply_changes(&mut self) {
        let mut changes = std::mem::take(&mut self.pending);
        changes.sort_by_key(|(fingerprint, _)| *fingerprint);
        for (fingerprint, value) in changes.drain(..) {
            while self.partition.contains(fingerprint) && self.known.is_full() {
                self.make_room();
            }
            match value {
                _ if !self.partition.contains(fingerprint) => {}
                Some(value) => self.known.insert(fingerprint, value),
                None => self.known.remove(fingerprint),
            }
        }
        self.pending = changes;
    }

    fn make_room(&mut self) {
        if self.known.size_in_bytes() * 2 <= self.room || self.partition.bits == MAX_PARTITION_BITS {
            return self.known.grow();
        }
        let (now, later) = self.partition.split();
        self.partition = now;
        self.later.push(later);
        self.known.retain(|fingerprint| now.contains(fingerprint));
    }

    /// Returns the number of keys in this partition.
    pub fn count_keys(&mut self) -> u64 {
        self.apply_changes();
        self.known.len() as u64
    }

    /// Returns the values of the keys in this partition.
    pub(crate) fn iter_values(&mut self) -> impl Iterator<Item = T> {
        self.apply_changes();
        self.known.iter().map(|(_, value)| value)
    }

    /// Clears the map and selects the next partition. Returns `false` after the last one. The file has to be read again
    /// for each partition.
    pub(crate) fn select_next_partition(&mut self) -> bool {
        self.pending.clear();
        self.known.clear();
        self.later.pop().is_some_and(|partition| {
            self.partition = partition;
            true
        })
    }
}

// A hash table from fingerprints to values with a given size. Each row of the store costs one lookup, which takes most
// of the time. The standard table accesses memory twice for each lookup.
//
// Entries are ordered by fingerprint. Each is at the position that corresponds to its fraction of 2^64, or in the next
// free one. At least one entry is always free. Fingerprints and values are in separate lists, so that small values need
// no padding.

/// Marks a free entry. No fingerprint is zero.
const FREE: u64 = 0;
/// One in this many entries stays free. With fewer free entries, lookups become slow.
const ENTRIES_PER_FREE_ENTRY: usize = 8;

/// A hash table from fingerprints to values.
#[derive(Debug)]
struct FingerprintTable<T> {
    fingerprints: Vec<u64>,
    values: Vec<T>,
    used: usize,
}

impl<T: Copy + Default> FingerprintTable<T> {
    /// Size of an entry in bytes.
    const ENTRY_SIZE: usize = size_of::<u64>() + size_of::<T>();

    /// Creates a table with room for this many fingerprints.
    fn with_key_capacity(keys: usize) -> Self {
        Self::with_entries(
            (keys / (ENTRIES_PER_FREE_ENTRY - 1)).saturating_add(1).saturating_mul(ENTRIES_PER_FREE_ENTRY),
        )
    }

    fn with_entries(entries: usize) -> Self {
        FingerprintTable { fingerprints: vec![FREE; entries], values: vec![T::default(); entries], used: 0 }
    }

    /// Returns the number of fingerprints that fit into this many bytes.
    fn key_capacity(bytes: usize) -> usize {
        (bytes / Self::ENTRY_SIZE).saturating_sub(ENTRIES_PER_FREE_ENTRY) / ENTRIES_PER_FREE_ENTRY
            * (ENTRIES_PER_FREE_ENTRY - 1)
    }

    pub(super) fn len(&self) -> usize {
        self.used
    }

    /// Returns whether the table has no room for another fingerprint.
    pub(super) fn is_full(&self) -> bool {
        self.used >= self.fingerprints.len() / ENTRIES_PER_FREE_ENTRY * (ENTRIES_PER_FREE_ENTRY - 1)
    }

    /// Returns the size of the table in bytes.
    pub(super) fn size_in_bytes(&self) -> usize {
        self.fingerprints.len() * Self::ENTRY_SIZE
    }

    /// Sets the value of a fingerprint. The table must not be full.
    pub(super) fn insert(&mut self, fingerprint: u64, value: T) {
        let fingerprint = fingerprint.max(1);
        let at = self.find_position(fingerprint);
        self.used += usize::from(self.fingerprint_at(at) != fingerprint);
        self.set_entry(at, fingerprint, value);
    }

    /// Returns whether the table contains a fingerprint.
    pub(super) fn contains(&self, fingerprint: u64) -> bool {
        let fingerprint = fingerprint.max(1);
        self.fingerprint_at(self.find_position(fingerprint)) == fingerprint
    }

    /// Removes a fingerprint, and moves up the entries behind it, so that they are still found.
    pub(super) fn remove(&mut self, fingerprint: u64) {
        let fingerprint = fingerprint.max(1);
        let mut hole = self.find_position(fingerprint);
        if self.fingerprint_at(hole) != fingerprint {
            return;
        }
        let mut next = self.next_position(hole);
        while self.fingerprint_at(next) != FREE {
            // An entry moves into the hole unless its home position is behind the hole too.
            let fingerprint = self.fingerprint_at(next);
            if self.distance(self.home_position(fingerprint), next) >= self.distance(hole, next) {
                self.set_entry(hole, fingerprint, self.values.get(next).copied().unwrap_or_default());
                hole = next;
            }
            next = self.next_position(next);
        }
        self.set_entry(hole, FREE, T::default());
        self.used -= 1;
    }

    /// Removes all fingerprints for which `keeps` returns `false`.
    pub(super) fn retain(&mut self, keeps: impl Fn(u64) -> bool) {
        for at in 0..self.fingerprints.len() {
            // A removal moves later entries up, but none to a position that was already passed.
            while self.fingerprint_at(at) != FREE && !keeps(self.fingerprint_at(at)) {
                self.remove(self.fingerprint_at(at));
            }
        }
    }

    /// Doubles the size of the table.
    pub(super) fn grow(&mut self) {
        let mut larger = Self::with_entries(self.fingerprints.len() * 2);
        for (fingerprint, value) in self.iter() {
            larger.insert(fingerprint, value);
        }
        *self = larger;
    }

    pub(super) fn clear(&mut self) {
        self.fingerprints.fill(FREE);
        self.used = 0;
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, T)> {
        self.fingerprints
            .iter()
            .copied()
            .zip(self.values.iter().copied())
            .filter(|(fingerprint, _)| *fingerprint != FREE)
    }

    /// Returns the position that a fingerprint should have.
    fn home_position(&self, fingerprint: u64) -> usize {
        let scaled = u128::from(fingerprint) * self.fingerprints.len() as u128;
        usize::try_from(scaled >> u64::BITS).unwrap_or(0)
    }

    /// Returns the next position. The first one follows the last one.
    fn next_position(&self, at: usize) -> usize {
        if at + 1 < self.fingerprints.len() { at + 1 } else { 0 }
    }

    /// Returns the distance from one position forward to another.
    fn distance(&self, from: usize, at: usize) -> usize {
        if at >= from { at - from } else { at + self.fingerprints.len() - from }
    }

    fn fingerprint_at(&self, at: usize) -> u64 {
        self.fingerprints.get(at).copied().unwrap_or(FREE)
    }

    /// Returns the position of a fingerprint, or the free one that it would get.
    fn find_position(&self, fingerprint: u64) -> usize {
        let mut at = self.home_position(fingerprint);
        while self.fingerprint_at(at) != FREE && self.fingerprint_at(at) != fingerprint {
            at = self.next_position(at);
        }
        at
    }

    fn set_entry(&mut self, at: usize, fingerprint: u64, value: T) {
        if let (Some(slot), Some(known)) = (self.fingerprints.get_mut(at), self.values.get_mut(at)) {
            (*slot, *known) = (fingerprint, value);
        }
    }
}

// A set of keys with a size limit, stored as fingerprints. Two keys can have the same fingerprint, so the set suits only purposes for
// which a surplus key does no harm.

/// A set of keys.
#[derive(Debug)]
pub struct FingerprintSet {
    hasher: RandomState,
    table: FingerprintTable<()>,
    room: usize,
}

impl FingerprintSet {
    /// Creates an empty set that may take this many bytes.
    pub fn new(room: usize) -> Self {
        FingerprintSet { hasher: RandomState::new(), table: FingerprintTable::with_key_capacity(0), room }
    }

    /// Adds a key. Returns `false` if there is no room for it.
    pub fn insert(&mut self, key: &[u8]) -> bool {
        if self.table.is_full() {
            if self.table.size_in_bytes() * 2 > self.room {
                return self.contains(key);
            }
            self.table.grow();
        }
        self.table.insert(self.hasher.hash_one(key), ());
        true
    }

    /// Returns whether the set contains a key.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.table.contains(self.hasher.hash_one(key))
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::fixtures::NumberGenerator;

    #[test]
    fn keys_are_counted_once_with_any_number_of_partitions() {
        for room in [1 << 7, 1 << 10, 1 << 13, 1 << 20] {
            let mut keys = BoundedKeyMap::with_room(0, room);
            let (mut count, mut readings) = (0, 0);
            loop {
                for number in 0..3000_u32 {
                    keys.insert(&number.to_be_bytes(), number);
                }
                for number in 0..1000_u32 {
                    keys.remove(&number.to_be_bytes());
                }
                assert!(keys.iter_values().all(|number| number >= 1000) && keys.known.size_in_bytes() <= room);
                count += keys.count_keys();
                readings += 1;
                if !keys.select_next_partition() {
                    break;
                }
            }
            assert_eq!(count, 2000, "{room}");
            assert!(if room == 1 << 20 { readings == 1 } else { readings > 3000 * 16 / room }, "{readings}");
        }
    }

    #[test]
    fn last_change_of_a_key_wins() {
        let mut keys = BoundedKeyMap::with_room(0, MAX_TABLE_BYTES);
        for round in 0..3_u64 {
            for number in 0..40_000_u32 {
                keys.insert(&number.to_be_bytes(), round);
                if number % 3 == 0 {
                    keys.remove(&number.to_be_bytes());
                }
            }
        }
        keys.insert(&0_u32.to_be_bytes(), 7);
        assert_eq!(keys.count_keys(), 26_667);
        assert_eq!(keys.iter_values().filter(|round| *round == 2).count(), 26_666);
    }

    #[test]
    fn table_behaves_like_the_standard_one() {
        let mut rng = NumberGenerator::new(0x7AB1E);
        for range in [10, 60, 2000] {
            let (mut table, mut model) = (FingerprintTable::with_key_capacity(0), HashMap::new());
            for step in 0..6_000_u64 {
                // There are few different high bits. So many fingerprints have the same home position, and some wrap around.
                let fingerprint =
                    (rng.next_below(range) as u64 % 13 + 3) << 60 | (rng.next_below(range) as u64) << 20 | 7;
                if rng.next_below(3) == 0 {
                    table.remove(fingerprint);
                    model.remove(&fingerprint);
                } else {
                    if table.is_full() {
                        table.grow();
                    }
                    table.insert(fingerprint, step);
                    model.insert(fingerprint, step);
                }
                assert_eq!(table.len(), model.len());
                assert!(step % 500 > 0 || table.iter().collect::<HashMap<_, _>>() == model);
            }
            let odd = |fingerprint: u64| fingerprint >> 20 & 1 == 1;
            table.retain(odd);
            model.retain(|fingerprint, _| odd(*fingerprint));
            assert_eq!(table.iter().collect::<HashMap<_, _>>(), model);
        }
    }

    #[test]
    fn zero_is_a_valid_fingerprint() {
        let mut table = FingerprintTable::with_key_capacity(3);
        table.insert(0, 'a');
        table.insert(0, 'b');
        assert_eq!(table.iter().collect::<Vec<_>>(), [(1, 'b')]);
        table.remove(0);
        assert_eq!(table.len(), 0);
    }

    #[test]
    fn set_contains_keys_up_to_its_size_limit() {
        let mut fingerprints = FingerprintSet::new(1 << 10);
        let count = (0..1000_u32).take_while(|number| fingerprints.insert(&number.to_be_bytes())).count();
        assert_eq!((count, fingerprints.len(), fingerprints.is_empty()), (112, 112, false));
        let inside = (0..1000_u32).filter(|number| fingerprints.contains(&number.to_be_bytes())).count();
        assert!(inside == 112 && fingerprints.insert(&7_u32.to_be_bytes()) && !fingerprints.insert(b"another"));
    }
}
