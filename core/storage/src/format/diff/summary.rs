//! Number of differing keys, in total and by prefix.

use super::key_comparison::{DifferenceKind, KeyDifference};
use crate::format::prefix::{KeyGrouping, PrefixGroups};
use crate::format::view::StoredKey;

/// Number and size of the differing keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DifferenceCounts {
    /// Keys that only the second store has.
    pub added: u64,
    /// Keys that only the first store has.
    pub removed: u64,
    /// Keys with different values.
    pub changed: u64,
    /// Keys with the same value, but different revisions or leases.
    pub touched: u64,
    /// Size of their names and values in the first store, in bytes.
    pub bytes_a: u64,
    /// Size of their names and values in the second store, in bytes.
    pub bytes_b: u64,
}

impl DifferenceCounts {
    fn add_difference(&mut self, difference: &KeyDifference) {
        match difference.kind {
            DifferenceKind::Added => self.added += 1,
            DifferenceKind::Removed => self.removed += 1,
            DifferenceKind::Changed => self.changed += 1,
            DifferenceKind::Touched => self.touched += 1,
        }
        self.bytes_a += size_in_bytes(difference.a.as_ref());
        self.bytes_b += size_in_bytes(difference.b.as_ref());
    }
}

fn size_in_bytes(item: Option<&StoredKey>) -> u64 {
    item.map_or(0, |item| (item.key.len() + item.value.as_ref().map_or(0, Vec::len)) as u64)
}

/// Counts differences.
#[derive(Debug)]
pub struct DifferenceCounter {
    total: DifferenceCounts,
    groups: PrefixGroups<DifferenceCounts>,
}

/// Numbers of differences.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DifferenceSummary {
    /// All differences.
    pub total: DifferenceCounts,
    /// Differences by prefix, in order. Prefixes without differences are left out.
    pub folders: Vec<(Vec<u8>, DifferenceCounts)>,
    /// Differences of all other prefixes, if there are more than can be counted separately.
    pub rest: Option<DifferenceCounts>,
}

impl DifferenceCounter {
    /// Starts without differences.
    pub fn new(grouping: KeyGrouping) -> Self {
        DifferenceCounter { total: DifferenceCounts::default(), groups: PrefixGroups::new(grouping) }
    }

    /// Adds a difference.
    pub fn add_difference(&mut self, difference: &KeyDifference) {
        self.total.add_difference(difference);
        let number = self.groups.entry_number(difference.key_name());
        if let Some(counts) = self.groups.entry_mut(number) {
            counts.add_difference(difference);
        }
    }

    /// Returns the numbers.
    pub fn finish(self) -> DifferenceSummary {
        let (folders, rest) = self.groups.into_entries();
        DifferenceSummary {
            total: self.total,
            folders,
            rest: Some(rest).filter(|rest| *rest != DifferenceCounts::default()),
        }
    }
}
