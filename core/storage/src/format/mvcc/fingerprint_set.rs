//! A set of keys with a size limit, stored as fingerprints. Two keys can have the same fingerprint, so the set suits only purposes for
//! which a surplus key does no harm.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;

use super::fingerprint_table::FingerprintTable;

/// A set of keys.
#[derive(Debug)]
pub struct FingerprintSet {
    hasher: RandomState,
    table: FingerprintTable<()>,
    room: usize,
}

impl FingerprintSet {
    /// Creates an empty set that may take so many bytes.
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

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_contains_keys_up_to_its_size_limit() {
        let mut prints = FingerprintSet::new(1 << 10);
        let count = (0..1000_u32).take_while(|number| prints.insert(&number.to_be_bytes())).count();
        assert_eq!((count, prints.len(), prints.is_empty()), (112, 112, false));
        let inside = (0..1000_u32).filter(|number| prints.contains(&number.to_be_bytes())).count();
        assert!(inside == 112 && prints.insert(&7_u32.to_be_bytes()) && !prints.insert(b"another"));
    }
}
