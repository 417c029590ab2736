//! The ranges of keys that a user may watch.

use etcdsh_client::rpc::{NO_RANGE_END, prefix_end};
use etcdsh_storage::format::schema::{KeyAccess, PermissionRecord};

/// Each range needs a watch of its own.
const MAX_RANGES: usize = 64;
const FIRST_KEY: &[u8] = &[0];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatchedRange {
    pub(super) key: Vec<u8>,
    /// Exclusive; one zero byte for no end.
    pub(super) end: Vec<u8>,
}

impl WatchedRange {
    pub(super) fn of_prefix(prefix: &[u8]) -> Self {
        WatchedRange { key: prefix.max(FIRST_KEY).to_vec(), end: prefix_end(prefix) }
    }

    pub(super) fn has_all_keys(&self) -> bool {
        self.key == FIRST_KEY && self.end == NO_RANGE_END
    }

    /// Returns the parts that the permissions allow to read. They do not overlap, so no write counts twice.
    pub(super) fn list_readable_parts(&self, permissions: &[PermissionRecord]) -> Vec<WatchedRange> {
        let mut parts = Vec::new();
        for permission in permissions.iter().filter(|permission| permission.access != KeyAccess::Write) {
            let mut end = permission.range_end.clone();
            if end.is_empty() {
                end = [permission.key.as_slice(), FIRST_KEY].concat();
            }
            if rank_end(&end) > rank_end(&self.end) {
                end.clone_from(&self.end);
            }

            let key = permission.key.as_slice().max(self.key.as_slice()).to_vec();
            if end == NO_RANGE_END || key < end {
                parts.push(WatchedRange { key, end });
            }
        }
        parts.sort();

        let mut merged: Vec<WatchedRange> = Vec::new();
        for part in parts {
            match merged.last_mut() {
                Some(last) if rank_end(&part.end) <= rank_end(&last.end) => {}
                Some(last) if part.key <= last.end => last.end = part.end,
                _ => merged.push(part),
            }
        }
        merged.truncate(MAX_RANGES);
        merged
    }
}

/// Sorts an open end after all others.
fn rank_end(end: &[u8]) -> (bool, &[u8]) {
    (end == NO_RANGE_END, end)
}
