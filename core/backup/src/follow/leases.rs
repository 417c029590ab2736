//! The TTLs of leases, which no event has.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};

use etcdsh_base::id::{LeaseId, Revision};
use etcdsh_storage::format::changes::LeaseLookup;

const MAX_KNOWN_LEASES: usize = 50_000;

/// Decides for which puts the lease is looked up. An ID can be granted again with another TTL, but only after all its
/// keys have left it. So a TTL stays valid as long as one key stays.
#[derive(Default)]
pub(super) struct KnownLeases {
    /// The revision of the lookup of each lease, and the TTL once it is known.
    answers: HashMap<i64, (i64, Option<i64>)>,
    /// The lease of each key that stands for one, by the hash of the key.
    witnesses: HashMap<u64, i64>,
    hasher: RandomState,
    pub(super) lookups: VecDeque<(LeaseId, Revision)>,
}

impl KnownLeases {
    /// Records a change of a key, and returns the lookup that applies to it, if that is known. A deletion has the
    /// lease 0.
    pub(super) fn add_change(&mut self, key: &[u8], lease: i64, revision: i64) -> Option<LeaseLookup> {
        let key = self.hasher.hash_one(key);
        if let Some(&left) = self.witnesses.get(&key)
            && left != lease
        {
            self.witnesses.remove(&key);
            self.answers.remove(&left);
        }

        if lease == 0 {
            return None;
        }
        if let Some((revision, ttl)) = self.answers.get(&lease) {
            return ttl.map(|ttl| LeaseLookup { id: lease, ttl, revision: *revision });
        }

        if self.answers.len() >= MAX_KNOWN_LEASES {
            self.answers.clear();
            self.witnesses.clear();
        }
        self.answers.insert(lease, (revision, None));
        self.witnesses.insert(key, lease);
        self.lookups.push_back((LeaseId(lease.cast_unsigned()), Revision(revision)));
        None
    }

    pub(super) fn add_answer(&mut self, answer: LeaseLookup) {
        if let Some((revision, ttl)) = self.answers.get_mut(&answer.id)
            && *revision == answer.revision
        {
            *ttl = Some(answer.ttl);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_is_asked_again_after_its_key_has_left() {
        let mut leases = KnownLeases::default();
        let answer = LeaseLookup { id: 77, ttl: 5, revision: 2 };
        assert_eq!([leases.add_change(b"a", 77, 2), leases.add_change(b"b", 77, 3)], [None, None]);
        leases.add_answer(answer);
        assert_eq!([leases.add_change(b"b", 0, 4), leases.add_change(b"a", 77, 5)], [None, Some(answer)]);
        assert_eq!([leases.add_change(b"a", 0, 6), leases.add_change(b"a", 77, 7)], [None, None]);
        // The result of the old lookup may come late.
        leases.add_answer(answer);
        assert_eq!(leases.add_change(b"c", 77, 8), None);
        assert_eq!(leases.lookups, [(LeaseId(77), Revision(2)), (LeaseId(77), Revision(7))]);
    }
}
