//! The keys of a snapshot that have a lease, compared with the store that it replaces. Locks and leader elections
//! consist of such keys.
//!
//! Memory: about 50 bytes for each of them, however long it is.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};

use super::bolt::BoltFile;
use super::leases::for_each_lease;
use super::mvcc::{StoredKeyValue, for_each_row};
use super::storage_error::Result;

/// The keys below further prefixes are counted under the empty one.
const MAX_PREFIXES: usize = 100;
const NAMED_KEYS: usize = 3;
/// Patroni's default namespace.
const PATRONI_PREFIX: &[u8] = b"/service/";

/// Hashes of the value and the lease of a key.
struct KeyContents {
    restored: u64,
    current: Option<u64>,
}

/// The values of a leader key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderNames {
    pub restored: Vec<u8>,
    pub current: Option<Vec<u8>>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct PrefixChanges {
    /// The number of keys that the current store lacks.
    pub revived: i64,
    /// The number of keys that have another value or lease there.
    pub changed: i64,
    pub first_keys: BTreeSet<Vec<u8>>,
}

#[derive(Default)]
pub struct LeasedKeys {
    hasher: RandomState,
    keys: HashMap<u64, KeyContents>,
    /// The leader keys of Patroni.
    pub leaders: BTreeMap<Vec<u8>, LeaderNames>,
    /// The prefixes with the key `initialize`, which each cluster of Patroni has.
    scopes: BTreeSet<Vec<u8>>,
}

impl LeasedKeys {
    /// Reads the leased keys of a snapshot. Without a lease, no key is read.
    ///
    /// # Errors
    /// The file is corrupt.
    pub fn read(snapshot: &BoltFile) -> Result<Self> {
        let mut leased = LeasedKeys::default();
        let has_no_lease = for_each_lease(snapshot, |_| Ok(false))?;
        if !has_no_lease {
            for_each_row(snapshot, None, |_, _, pair| {
                leased.add_restored(&pair);
                true
            })?;
        }

        leased.keep_patroni_leaders();
        Ok(leased)
    }

    /// A tombstone has no lease.
    fn add_restored(&mut self, pair: &StoredKeyValue<'_>) {
        if let Some(scope) = pair.key.strip_suffix(b"/initialize") {
            self.scopes.insert(scope.to_vec());
        }

        let key = self.hasher.hash_one(pair.key);
        if pair.lease == 0 {
            self.keys.remove(&key);
            self.leaders.remove(pair.key);
            return;
        }

        self.keys.insert(key, KeyContents { restored: self.hasher.hash_one((pair.value, pair.lease)), current: None });
        if pair.key.ends_with(b"/leader") {
            self.leaders.insert(pair.key.to_vec(), LeaderNames { restored: pair.value.to_vec(), current: None });
        }
    }

    fn keep_patroni_leaders(&mut self) {
        let is_scope = |scope: &[u8]| {
            self.scopes.contains(scope) || (scope.starts_with(PATRONI_PREFIX) && !scope.ends_with(b"/members"))
        };
        self.leaders.retain(|key, _| key.strip_suffix(b"/leader").is_some_and(is_scope));
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Looks the keys up in the current store.
    ///
    /// # Errors
    /// The file is corrupt.
    pub fn compare_with(mut self, current: &BoltFile) -> Result<Self> {
        for_each_row(current, None, |_, change, pair| {
            self.add_current(&pair, !change.is_tombstone);
            true
        })?;
        Ok(self)
    }

    fn add_current(&mut self, pair: &StoredKeyValue<'_>, exists: bool) {
        if let Some(contents) = self.keys.get_mut(&self.hasher.hash_one(pair.key)) {
            contents.current = exists.then(|| self.hasher.hash_one((pair.value, pair.lease)));
        }
        if let Some(names) = self.leaders.get_mut(pair.key) {
            names.current = exists.then(|| pair.value.to_vec());
        }
    }

    /// Adds a put that only the WAL of the current store has. Its condition may have failed, so it never confirms a
    /// leader.
    pub fn add_pending(&mut self, key: &[u8], value: &[u8]) {
        if self.leaders.get(key).is_some_and(|names| names.restored != value) {
            self.add_current(&StoredKeyValue { key, value, ..StoredKeyValue::default() }, true);
        }
    }

    /// Groups the keys that differ by their prefix. Their names are read from the snapshot again.
    ///
    /// # Errors
    /// The file is corrupt.
    pub fn group_changes(mut self, snapshot: &BoltFile) -> Result<BTreeMap<Vec<u8>, PrefixChanges>> {
        self.keys.retain(|_, contents| contents.current != Some(contents.restored));

        let mut groups = BTreeMap::<Vec<u8>, PrefixChanges>::new();
        for_each_row(snapshot, None, |_, _, pair| {
            if let Some(contents) = self.keys.remove(&self.hasher.hash_one(pair.key)) {
                let prefix = find_prefix(pair.key);
                let has_room = groups.len() < MAX_PREFIXES || groups.contains_key(prefix);
                let group = groups.entry(if has_room { prefix.to_vec() } else { Vec::new() }).or_default();

                if contents.current.is_some() {
                    group.changed += 1;
                } else {
                    group.revived += 1;
                }
                group.first_keys.insert(pair.key.to_vec());
                if group.first_keys.len() > NAMED_KEYS {
                    group.first_keys.pop_last();
                }
            }
            !self.keys.is_empty()
        })?;
        Ok(groups)
    }
}

/// Returns up to two levels of a key, without its last one.
fn find_prefix(key: &[u8]) -> &[u8] {
    let slashes = key.iter().enumerate().skip(1).filter(|(_, byte)| **byte == b'/');
    let Some((last_slash, _)) = slashes.take(2).last() else { return key };
    key.get(..=last_slash).unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, lease: i64) -> StoredKeyValue<'_> {
        StoredKeyValue { key: key.as_bytes(), value: b"a", lease, ..StoredKeyValue::default() }
    }

    #[test]
    fn patroni_is_recognized_by_its_namespace_or_its_keys() {
        let mut leased = LeasedKeys::default();
        for key in
            ["/service/x/leader", "/service/x/members/leader", "/service/gone/leader", "/db/y/leader", "/app/leader"]
        {
            leased.add_restored(&put(key, 7));
        }
        for key in ["/db/y/initialize", "/service/x/optime/leader", "/service/gone/leader"] {
            leased.add_restored(&put(key, 0));
        }
        leased.keep_patroni_leaders();
        assert_eq!(Vec::from_iter(leased.leaders.into_keys()), [&b"/db/y/leader"[..], b"/service/x/leader"]);
    }

    #[test]
    fn put_in_a_wal_can_only_contradict_the_snapshot() {
        let mut leased = LeasedKeys::default();
        leased.add_restored(&put("/leader", 7));
        for (value, expected) in [(b"a", None), (b"b", Some(b"b".to_vec())), (b"a", Some(b"b".to_vec()))] {
            leased.add_pending(b"/leader", value);
            assert_eq!(leased.leaders[&b"/leader"[..]].current, expected);
        }
    }

    #[test]
    fn prefix_has_at_most_two_levels() {
        for (key, prefix) in [("/registry/events/ns/x", "/registry/events/"), ("job/694d", "job/"), ("/lock", "/lock")]
        {
            assert_eq!(find_prefix(key.as_bytes()), prefix.as_bytes());
        }
    }
}
