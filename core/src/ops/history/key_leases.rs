//! The lease of the last put of each key, which explains its deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};

use etcdsh_base::id::LeaseId;

use super::{DeletionCause, HistoryRow};

/// Keys are kept as hashes in trees, which takes about 16 bytes for a key without a lease.
#[derive(Default)]
pub(super) struct KeyLeases {
    hasher: RandomState,
    with_lease: BTreeMap<u64, LeaseId>,
    without_lease: BTreeSet<u64>,
}

impl KeyLeases {
    pub(super) fn add_put(&mut self, key: &[u8], lease: Option<LeaseId>) {
        let hash = self.hasher.hash_one(key);
        if let Some(lease) = lease {
            self.with_lease.insert(hash, lease);
        } else {
            self.with_lease.remove(&hash);
            self.without_lease.insert(hash);
        }
    }

    /// Forgets the key of a deletion, and explains it if its put was added.
    pub(super) fn explain_deletion(&mut self, row: &mut HistoryRow) {
        let hash = self.hasher.hash_one(row.key.0.as_slice());
        row.previous_lease = self.with_lease.remove(&hash);
        if self.without_lease.remove(&hash) && row.previous_lease.is_none() {
            row.cause = Some(DeletionCause::Client);
        }
    }
}
