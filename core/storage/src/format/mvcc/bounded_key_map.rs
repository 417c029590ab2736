//! A map from keys to facts in bounded memory. Keys are stored as 64-bit fingerprints. If there are too many keys, the map holds a share of
//! them, and the file is read again for each further share.
//!
//! Changes are collected in batches and applied in the order of the table. For a table of this size, that is faster than random access.
//!
//! With ten million keys, two share a fingerprint in one of 370,000 reads. The fingerprints differ in each read.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;

use super::fingerprint_table::FingerprintTable;

/// Size limit of the table in bytes. Without facts, it holds three million keys.
const MAX_TABLE_BYTES: usize = 28 << 20;
/// Typical number of bytes in a file for each key.
const BYTES_PER_KEY: u64 = 512;
/// Number of changes that are collected before they are applied.
const BATCH_SIZE: usize = 64 << 10;
/// No file is large enough for a store that needs more shares.
const MAX_SHARE_BITS: u32 = 20;

/// A share of all keys: those whose fingerprints have the same lowest bits. The table is ordered by the highest bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FingerprintShare {
    bits: u32,
    number: u64,
}

impl FingerprintShare {
    fn contains(self, print: u64) -> bool {
        print & ((1 << self.bits) - 1) == self.number
    }

    /// Splits the share into two.
    fn split(self) -> (Self, Self) {
        let bits = self.bits + 1;
        (
            FingerprintShare { bits, number: self.number },
            FingerprintShare { bits, number: self.number | 1 << self.bits },
        )
    }
}

/// A map from keys to facts in bounded memory.
#[derive(Debug)]
pub struct BoundedKeyMap<T> {
    hasher: RandomState,
    /// Changes that are not in the table yet. `None` removes a key.
    pending: Vec<(u64, Option<T>)>,
    known: FingerprintTable<T>,
    share: FingerprintShare,
    later: Vec<FingerprintShare>,
    room: usize,
}

impl<T: Copy + Default> BoundedKeyMap<T> {
    /// Creates an empty map with room for the expected number of keys in a file of so many bytes. A table that grows needs half as much
    /// memory again while it is copied.
    pub fn new(bytes: u64) -> Self {
        let most = FingerprintTable::<T>::key_capacity(MAX_TABLE_BYTES);
        Self::with_room(usize::try_from(bytes / BYTES_PER_KEY).unwrap_or(most).min(most), MAX_TABLE_BYTES)
    }

    pub(in crate::format) fn with_room(keys: usize, room: usize) -> Self {
        let (known, share) = (FingerprintTable::with_key_capacity(keys), FingerprintShare { bits: 0, number: 0 });
        BoundedKeyMap { hasher: RandomState::new(), pending: Vec::new(), known, share, later: Vec::new(), room }
    }

    /// Sets the fact of a key. A key of another share is ignored.
    pub fn insert(&mut self, key: &[u8], fact: T) {
        self.add_change(key, || Some(fact));
    }

    /// Sets the fact of a key, and computes it only if the key belongs to the current share.
    pub fn insert_with(&mut self, key: &[u8], fact: impl FnOnce() -> T) {
        self.add_change(key, || Some(fact()));
    }

    /// Removes a key.
    pub fn remove(&mut self, key: &[u8]) {
        self.add_change(key, || None);
    }

    fn add_change(&mut self, key: &[u8], fact: impl FnOnce() -> Option<T>) {
        let print = self.hasher.hash_one(key);
        if self.share.contains(print) {
            self.pending.push((print, fact()));
        }
        if self.pending.len() >= BATCH_SIZE {
            self.apply_changes();
        }
    }

    /// Applies the collected changes to the table. The stable sort keeps the order of changes to the same key.
    fn apply_changes(&mut self) {
        let mut changes = std::mem::take(&mut self.pending);
        changes.sort_by_key(|(print, _)| *print);
        for (print, fact) in changes.drain(..) {
            while self.share.contains(print) && self.known.is_full() {
                self.make_room();
            }
            match fact {
                _ if !self.share.contains(print) => {}
                Some(fact) => self.known.insert(print, fact),
                None => self.known.remove(print),
            }
        }
        self.pending = changes;
    }

    fn make_room(&mut self) {
        if self.known.size_in_bytes() * 2 <= self.room || self.share.bits == MAX_SHARE_BITS {
            return self.known.grow();
        }
        let (now, later) = self.share.split();
        self.share = now;
        self.later.push(later);
        self.known.retain(|print| now.contains(print));
    }

    /// Returns the number of keys in this share.
    pub fn count_keys(&mut self) -> u64 {
        self.apply_changes();
        self.known.len() as u64
    }

    /// Returns the facts of the keys in this share.
    pub fn iter_facts(&mut self) -> impl Iterator<Item = T> {
        self.apply_changes();
        self.known.iter().map(|(_, fact)| fact)
    }

    /// Clears the map and selects the next share. Returns `false` after the last one. The file has to be read again for each share.
    pub fn select_next_share(&mut self) -> bool {
        self.pending.clear();
        self.known.clear();
        self.later.pop().is_some_and(|share| {
            self.share = share;
            true
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_counted_once_with_any_number_of_shares() {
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
                assert!(keys.iter_facts().all(|number| number >= 1000) && keys.known.size_in_bytes() <= room);
                count += keys.count_keys();
                readings += 1;
                if !keys.select_next_share() {
                    break;
                }
            }
            assert_eq!(count, 2000, "{room}");
            assert!(if room == 1 << 20 { readings == 1 } else { readings > 3000 * 16 / room }, "{readings}");
        }
    }

    #[test]
    fn last_change_of_a_key_wins() {
        let mut keys = BoundedKeyMap::new(1000);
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
        assert_eq!(keys.iter_facts().filter(|round| *round == 2).count(), 26_666);
    }
}
