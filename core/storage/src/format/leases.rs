//! Leases of a store, with the number of existing keys that are attached to each.
//!
//! Memory: up to 24 bytes for each key that has a lease.

use super::bolt::{BoltFile, PageSet, TreeWalk};
use super::mvcc::{KeyMap, for_each_row};
use super::read_ahead::run_with_read_ahead;
use super::schema::LeaseRecord;
use super::storage_error::{Result, StorageError};

/// Number of leases that are passed on at a time.
const LEASES_PER_BATCH: usize = 1 << 12;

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

/// Passes the leases of a file to `take` in the order of their IDs, in batches, until `take` returns `false`. The
/// totals then cover the leases that were passed on, without orphaned keys.
///
/// # Errors
/// The file is corrupt, or it changed while it was read.
pub fn read_leases(image: &BoltFile, take: impl FnMut(Vec<LeaseKeyCount>) -> bool) -> Result<LeaseTotals> {
    read_leases_with(image, LEASES_PER_BATCH, take)
}

fn read_leases_with(
    image: &BoltFile,
    batch_size: usize,
    mut take: impl FnMut(Vec<LeaseKeyCount>) -> bool,
) -> Result<LeaseTotals> {
    // A corrupt record is reported before the first batch.
    for_each_lease(image, |_| Ok(true))?;

    let mut keys = KeyMap::for_file(image);
    run_with_read_ahead(image, |gate| {
        for_each_row(image, Some(gate), |_, change, pair| {
            let is_leased = !change.is_tombstone && pair.lease != 0;
            // The file sorts IDs as unsigned numbers.
            keys.set_value(pair.key, is_leased.then_some(pair.lease.cast_unsigned()));
            true
        })
    })?;
    let leased_keys = keys.count_keys();
    let mut ids = keys.into_sorted_values().peekable();

    let mut totals = LeaseTotals::default();
    let mut batch = Vec::new();
    let mut send = |batch: Vec<_>| -> Result<bool> {
        image.check_unchanged()?;
        Ok(batch.is_empty() || take(batch))
    };
    let is_complete = for_each_lease(image, |lease| {
        if batch.len() == batch_size && !send(std::mem::take(&mut batch))? {
            return Ok(false);
        }

        let mut attached_keys = 0;
        while let Some(id) = ids.next_if(|id| *id <= lease.id.0) {
            if id == lease.id.0 {
                attached_keys += 1;
            }
        }
        totals.leases += 1;
        totals.keys += attached_keys;
        batch.push(LeaseKeyCount { lease, keys: attached_keys });
        Ok(true)
    })?;

    if is_complete {
        totals.orphaned_keys = leased_keys - totals.keys;
        send(batch)?;
    }
    Ok(totals)
}

/// Passes the leases to `take` until it returns `false`. Returns whether it reached the end.
pub(super) fn for_each_lease(image: &BoltFile, mut take: impl FnMut(LeaseRecord) -> Result<bool>) -> Result<bool> {
    let Some(bucket) = image.find_bucket(LeaseRecord::BUCKET)? else { return Ok(true) };
    let mut visited = PageSet::new(image.active_meta().pages);
    let mut walk = TreeWalk::new(image, &bucket, &mut visited, None);
    while let Some(row) = walk.next_row()? {
        let lease = LeaseRecord::parse(row.key, row.value)
            .map_err(|cause| StorageError::new(image.row_location(LeaseRecord::BUCKET, &row), cause))?;
        if !take(lease)? {
            return Ok(false);
        }
    }
    Ok(true)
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
            for most in [1, 2, LEASES_PER_BATCH] {
                let mut found = Vec::new();
                let take = |part: Vec<LeaseKeyCount>| {
                    assert!(part.len() <= most);
                    found.extend(
                        part.iter().map(|LeaseKeyCount { lease, keys }| (lease.id, lease.ttl, lease.remaining, *keys)),
                    );
                    true
                };
                let totals = read_leases_with(&image, most, take).unwrap();
                assert_eq!((totals, found), (all, expected.clone()), "{most}");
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
