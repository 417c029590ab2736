//! A hash table from fingerprints to facts with a given size. Each row of the store costs one lookup, which takes most of the time. The
//! standard table accesses memory twice for each lookup.
//!
//! Entries are ordered by fingerprint. Each is at the position that corresponds to its share of 2^64, or in the next free one. At least one
//! entry is always free. Fingerprints and facts are in separate lists, so that small facts need no padding.

/// Marks a free entry. No fingerprint is zero.
const FREE: u64 = 0;
/// One of so many entries stays free. With fewer free entries, lookups take long.
const ENTRIES_PER_FREE_ENTRY: usize = 8;

/// A hash table from fingerprints to facts.
#[derive(Debug)]
pub(super) struct FingerprintTable<T> {
    prints: Vec<u64>,
    facts: Vec<T>,
    used: usize,
}

impl<T: Copy + Default> FingerprintTable<T> {
    /// Size of an entry in bytes.
    const ENTRY_SIZE: usize = size_of::<u64>() + size_of::<T>();

    /// Creates a table with room for so many fingerprints.
    pub(super) fn with_key_capacity(keys: usize) -> Self {
        Self::with_entries(
            (keys / (ENTRIES_PER_FREE_ENTRY - 1)).saturating_add(1).saturating_mul(ENTRIES_PER_FREE_ENTRY),
        )
    }

    fn with_entries(places: usize) -> Self {
        FingerprintTable { prints: vec![FREE; places], facts: vec![T::default(); places], used: 0 }
    }

    /// Returns the number of fingerprints that fit into so many bytes.
    pub(super) fn key_capacity(bytes: usize) -> usize {
        (bytes / Self::ENTRY_SIZE).saturating_sub(ENTRIES_PER_FREE_ENTRY) / ENTRIES_PER_FREE_ENTRY
            * (ENTRIES_PER_FREE_ENTRY - 1)
    }

    pub(super) fn len(&self) -> usize {
        self.used
    }

    /// Returns whether the table has no room for another fingerprint.
    pub(super) fn is_full(&self) -> bool {
        self.used >= self.prints.len() / ENTRIES_PER_FREE_ENTRY * (ENTRIES_PER_FREE_ENTRY - 1)
    }

    /// Returns the size of the table in bytes.
    pub(super) fn size_in_bytes(&self) -> usize {
        self.prints.len() * Self::ENTRY_SIZE
    }

    /// Sets the fact of a fingerprint. The table must not be full.
    pub(super) fn insert(&mut self, print: u64, fact: T) {
        let print = print.max(1);
        let at = self.find_position(print);
        self.used += usize::from(self.fingerprint_at(at) != print);
        self.set_entry(at, print, fact);
    }

    /// Returns whether the table contains a fingerprint.
    pub(super) fn contains(&self, print: u64) -> bool {
        let print = print.max(1);
        self.fingerprint_at(self.find_position(print)) == print
    }

    /// Removes a fingerprint, and moves up the entries behind it, so that they are still found.
    pub(super) fn remove(&mut self, print: u64) {
        let print = print.max(1);
        let mut hole = self.find_position(print);
        if self.fingerprint_at(hole) != print {
            return;
        }
        let mut next = self.next_position(hole);
        while self.fingerprint_at(next) != FREE {
            // An entry moves into the hole unless its home position is behind the hole too.
            let print = self.fingerprint_at(next);
            if self.distance(self.home_position(print), next) >= self.distance(hole, next) {
                self.set_entry(hole, print, self.facts.get(next).copied().unwrap_or_default());
                hole = next;
            }
            next = self.next_position(next);
        }
        self.set_entry(hole, FREE, T::default());
        self.used -= 1;
    }

    /// Removes all fingerprints for which `keeps` returns `false`.
    pub(super) fn retain(&mut self, keeps: impl Fn(u64) -> bool) {
        let kept: Vec<(u64, T)> = self.iter().filter(|(print, _)| keeps(*print)).collect();
        self.clear();
        for (print, fact) in kept {
            self.insert(print, fact);
        }
    }

    /// Doubles the size of the table.
    pub(super) fn grow(&mut self) {
        let mut larger = Self::with_entries(self.prints.len() * 2);
        for (print, fact) in self.iter() {
            larger.insert(print, fact);
        }
        *self = larger;
    }

    pub(super) fn clear(&mut self) {
        self.prints.fill(FREE);
        self.used = 0;
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, T)> {
        self.prints.iter().copied().zip(self.facts.iter().copied()).filter(|(print, _)| *print != FREE)
    }

    /// Returns the position that a fingerprint should have.
    fn home_position(&self, print: u64) -> usize {
        let share = u128::from(print) * self.prints.len() as u128;
        usize::try_from(share >> u64::BITS).unwrap_or(0)
    }

    /// Returns the next position. The first one follows the last one.
    fn next_position(&self, at: usize) -> usize {
        if at + 1 < self.prints.len() { at + 1 } else { 0 }
    }

    /// Returns the distance from one position forward to another.
    fn distance(&self, from: usize, at: usize) -> usize {
        if at >= from { at - from } else { at + self.prints.len() - from }
    }

    fn fingerprint_at(&self, at: usize) -> u64 {
        self.prints.get(at).copied().unwrap_or(FREE)
    }

    /// Returns the position of a fingerprint, or the free one that it would get.
    fn find_position(&self, print: u64) -> usize {
        let mut at = self.home_position(print);
        while self.fingerprint_at(at) != FREE && self.fingerprint_at(at) != print {
            at = self.next_position(at);
        }
        at
    }

    fn set_entry(&mut self, at: usize, print: u64, fact: T) {
        if let (Some(place), Some(known)) = (self.prints.get_mut(at), self.facts.get_mut(at)) {
            (*place, *known) = (print, fact);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::fixtures::NumberGenerator;

    #[test]
    fn table_behaves_like_the_standard_one() {
        let mut dice = NumberGenerator::new(0x7AB1E);
        for range in [10, 60, 2000] {
            let (mut table, mut model) = (FingerprintTable::with_key_capacity(0), HashMap::new());
            for step in 0..6_000_u64 {
                // There are few different high bits. So many fingerprints have the same home position, and some wrap around.
                let print = (dice.next_below(range) as u64 % 13 + 3) << 60 | (dice.next_below(range) as u64) << 20 | 7;
                if dice.next_below(3) == 0 {
                    table.remove(print);
                    model.remove(&print);
                } else {
                    if table.is_full() {
                        table.grow();
                    }
                    table.insert(print, step);
                    model.insert(print, step);
                }
                assert_eq!(table.len(), model.len());
                assert!(step % 500 > 0 || table.iter().collect::<HashMap<_, _>>() == model);
            }
            let odd = |print: u64| print >> 20 & 1 == 1;
            table.retain(odd);
            model.retain(|print, _| odd(*print));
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
}
