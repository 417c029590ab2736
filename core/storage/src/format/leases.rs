//! Leases of a store, with the number of existing keys that are attached to each.
//!
//! Memory: 32 bytes for each lease, for up to a million leases at a time. The file is read again for each further million.
//! [`BoundedKeyMap`] takes the memory for the keys that have a lease.

use super::bolt::{BoltFile, PageSet, TreeWalk};
use super::mvcc::{BoundedKeyMap, for_each_row};
use super::read_ahead::{ReadGate, run_with_read_ahead};
use super::schema::LeaseRecord;
use super::storage_error::{Result, StorageError};

/// Number of leases that are held in memory at a time.
const MAX_LEASES_IN_MEMORY: usize = 1 << 20;

/// A lease with the number of its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseKeyCount {
    pub lease: LeaseRecord,
    /// Number of existing keys that are attached to it.
    pub keys: u64,
}

/// Totals of all leases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LeaseTotals {
    /// Number of leases.
    pub leases: u64,
    /// Number of existing keys that are attached to one of them.
    pub keys: u64,
    /// Number of existing keys whose lease does not exist. etcd never creates such keys, and they never expire.
    pub orphaned_keys: u64,
}

/// Passes the leases of a file to `take` in the order of their IDs, in batches, until `take` returns `false`. The totals then cover the
/// leases that were passed on, without orphaned keys.
///
/// # Errors
/// The file is corrupt, or it changed while it was read.
pub fn read_leases(image: &BoltFile, take: impl FnMut(Vec<LeaseKeyCount>) -> bool) -> Result<LeaseTotals> {
    read_leases_with(image, MAX_LEASES_IN_MEMORY, || BoundedKeyMap::for_file(image), take)
}

fn read_leases_with(
    image: &BoltFile,
    most: usize,
    keys: impl Fn() -> BoundedKeyMap<i64>,
    mut take: impl FnMut(Vec<LeaseKeyCount>) -> bool,
) -> Result<LeaseTotals> {
    let mut all = LeaseTotals::default();
    let mut from = Some(0);
    while let Some(first) = from {
        let (mut part, next) = read_lease_batch(image, first, most)?;
        let leased_keys = count_lease_keys(image, &mut part, keys(), first == 0)?;
        image.check_unchanged()?;
        all.leases += part.len() as u64;
        all.keys += part.iter().map(|usage| usage.keys).sum::<u64>();
        if next.is_none() {
            all.orphaned_keys = leased_keys.saturating_sub(all.keys);
        }
        let continues = part.is_empty() || take(part);
        from = next.filter(|_| continues);
    }
    Ok(all)
}

/// Reads leases, beginning with an ID, and returns the ID with which the next batch begins.
fn read_lease_batch(image: &BoltFile, first: u64, most: usize) -> Result<(Vec<LeaseKeyCount>, Option<u64>)> {
    let mut part = Vec::new();
    let Some(bucket) = image.find_bucket(LeaseRecord::BUCKET)? else { return Ok((part, None)) };
    let mut visited = PageSet::new(image.active_meta().pages);
    let mut walk = TreeWalk::new(image, &bucket, &mut visited, None);
    while let Some(row) = walk.next_row()? {
        let location = |cause| StorageError::new(image.row_location(LeaseRecord::BUCKET, &row), cause);
        let lease = LeaseRecord::parse(row.key, row.value).map_err(location)?;
        if lease.id.0 < first {
            continue;
        }
        if part.len() == most {
            return Ok((part, Some(lease.id.0)));
        }
        part.push(LeaseKeyCount { lease, keys: 0 });
    }
    Ok((part, None))
}

/// Counts the existing keys that have a lease, in total and for each of some leases.
fn count_lease_keys(
    image: &BoltFile,
    leases: &mut [LeaseKeyCount],
    mut keys: BoundedKeyMap<i64>,
    is_first: bool,
) -> Result<u64> {
    let pass = |keys: &mut BoundedKeyMap<i64>, gate: Option<&ReadGate>| {
        for_each_row(image, gate, |_, change, pair| {
            if change.is_tombstone || pair.lease == 0 {
                keys.remove(pair.key);
            } else {
                keys.insert(pair.key, pair.lease);
            }
            true
        })
    };
    if is_first {
        run_with_read_ahead(image, |gate| pass(&mut keys, Some(gate)))?;
    } else {
        pass(&mut keys, None)?;
    }
    let mut leased_keys = 0;
    loop {
        leased_keys += keys.count_keys();
        for lease in keys.iter_values() {
            // The file sorts IDs as unsigned numbers.
            let found = leases.binary_search_by_key(&lease.cast_unsigned(), |usage| usage.lease.id.0);
            if let Some(usage) = found.ok().and_then(|at| leases.get_mut(at)) {
                usage.keys += 1;
            }
        }
        if !keys.select_next_partition() {
            return Ok(leased_keys);
        }
        pass(&mut keys, None)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorInfo;
    use crate::fixtures::{ModelStore, for_each_corrupt_copy};
    use crate::fixtures::{NumberGenerator, write_temp_database};
    use crate::id::LeaseId;

    #[test]
    fn leases_have_the_keys_of_the_model() {
        let mut rng = NumberGenerator::new(0x1EA5E);
        for (number, transactions) in [(1, 2), (30, 100), (200, 300)] {
            let model = ModelStore::random(&mut rng, number, transactions);
            let file = write_temp_database(&model.to_file());
            let image = BoltFile::open(&file.path).unwrap();
            let live = model.keys_at(i64::MAX);
            let count_keys = |id: i64| live.values().filter(|item| item.lease == id).count() as u64;
            let expected: Vec<_> =
                (1..=5).map(|id: i64| (LeaseId(id.cast_unsigned()), 60, id, count_keys(id))).collect();
            let keys = expected.iter().map(|lease| lease.3).sum();
            let all = LeaseTotals { leases: 5, keys, orphaned_keys: count_keys(6) + count_keys(7) };
            for (most, room) in [(1, 64), (2, 256), (MAX_LEASES_IN_MEMORY, 1 << 20)] {
                let mut found = Vec::new();
                let take = |part: Vec<LeaseKeyCount>| {
                    assert!(part.len() <= most);
                    found.extend(
                        part.iter().map(|LeaseKeyCount { lease, keys }| (lease.id, lease.ttl, lease.remaining, *keys)),
                    );
                    true
                };
                let totals = read_leases_with(&image, most, || BoundedKeyMap::with_room(0, room), take).unwrap();
                assert_eq!((totals, found), (all, expected.clone()), "{most} {room}");
            }
        }
    }

    #[test]
    fn file_without_leases_and_interrupted_read() {
        let file = write_temp_database(&crate::format::bolt::fixture::database_file(&[("key", vec![])]));
        let image = BoltFile::open(&file.path).unwrap();
        assert_eq!(read_leases(&image, |_| panic!("there is none")).unwrap(), LeaseTotals::default());
        image.read_control().stop_reading();
        assert_eq!(read_leases(&image, |_| true).unwrap_err().code(), "interrupted");
    }

    #[test]
    fn corrupt_files_do_not_panic() {
        for_each_corrupt_copy(&ModelStore::random(&mut NumberGenerator::new(5), 30, 60).to_file(), 0xF3, |image| {
            let _ = read_leases(image, |_| true);
        });
    }
}
