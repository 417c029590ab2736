//! Number of existing keys: those whose newest row is not a tombstone. etcdutl reports it as the number of keys since 3.6.

use super::bounded_key_map::BoundedKeyMap;
use super::for_each_row;
use crate::format::bolt::BoltFile;
use crate::format::storage_error::Result;

/// Counts existing keys while rows are read.
#[derive(Debug)]
pub struct ExistingKeyCounter {
    keys: BoundedKeyMap<()>,
}

impl ExistingKeyCounter {
    /// Creates a counter for the keys of a file.
    pub fn new(image: &BoltFile) -> Self {
        ExistingKeyCounter { keys: BoundedKeyMap::new(image.active_meta().data_length()) }
    }

    #[cfg(test)]
    pub(in crate::format) fn with_map(keys: BoundedKeyMap<()>) -> Self {
        ExistingKeyCounter { keys }
    }

    /// Adds a row: the key, and whether the row is a tombstone.
    pub fn add_row(&mut self, key: &[u8], is_tombstone: bool) {
        if is_tombstone {
            self.keys.remove(key);
        } else {
            self.keys.insert(key, ());
        }
    }

    /// Returns the number of existing keys after all rows were read. The file is read again for each further two million keys, which bounds
    /// the memory.
    ///
    /// # Errors
    /// A page or a row is damaged. A caller that has read all rows before has already met that error.
    pub fn finish(mut self, image: &BoltFile) -> Result<u64> {
        let mut count = self.keys.count_keys();
        while self.keys.select_next_share() {
            for_each_row(image, None, |_, change, pair| {
                self.add_row(pair.key, change.is_tombstone);
                true
            })?;
            count += self.keys.count_keys();
        }
        Ok(count)
    }
}
