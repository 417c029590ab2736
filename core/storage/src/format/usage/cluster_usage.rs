//! Disk usage of a live cluster's keys, which arrive one by one in their current version.

use super::{KeyUsage, LargeKey, PrefixUsage, StoreUsage};
use crate::format::mvcc::StoredKeyValue;
use crate::format::prefix::{KeyGrouping, PrefixGroups};

/// Length of a row's key, unless the row is a tombstone.
const PUT_KEY_LENGTH: u64 = 17;

/// Adds up the keys of a live cluster. Older revisions are unknown.
pub struct ClusterUsageCounter(PrefixGroups<(KeyUsage, Option<LargeKey>)>);

impl ClusterUsageCounter {
    /// Starts without keys.
    pub fn new(grouping: KeyGrouping) -> Self {
        ClusterUsageCounter(PrefixGroups::new(grouping))
    }

    /// Adds a key.
    pub fn add_key(&mut self, pair: &StoredKeyValue<'_>) {
        let size = PUT_KEY_LENGTH + pair.encoded_length();
        let number = self.0.entry_number(pair.key);
        let Some((usage, largest)) = self.0.entry_mut(number) else { return };
        usage.live_keys += 1;
        usage.live_bytes += size;
        usage.leased_keys += u64::from(pair.lease != 0);
        if largest.as_ref().is_none_or(|largest| largest.size < size) {
            *largest = Some(LargeKey { key: Some(pair.key.to_vec()), size });
        }
    }

    /// Returns the totals.
    pub fn finish(self) -> StoreUsage {
        let folder = |prefix, (usage, largest)| PrefixUsage { prefix, usage, largest };
        let (folders, rest) = self.0.into_entries();
        let folders: Vec<PrefixUsage> = folders.into_iter().map(|(prefix, sum)| folder(prefix, sum)).collect();
        let rest = Some(folder(Vec::new(), rest)).filter(|rest| rest.usage.live_keys > 0);
        StoreUsage { folders, rest }
    }
}
