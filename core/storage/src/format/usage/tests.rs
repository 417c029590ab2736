use std::collections::BTreeMap;

use super::*;
use crate::error::ErrorInfo;
use crate::fixtures::{ModelStore, for_each_corrupt_copy};
use crate::fixtures::{NumberGenerator, write_temp_database};
use crate::format::mvcc::MvccRevision;

/// Usage and size of the largest key, by prefix.
type ExpectedUsage = BTreeMap<Vec<u8>, (KeyUsage, u64)>;

fn expected_usage(model: &ModelStore, grouping: &KeyGrouping) -> ExpectedUsage {
    let mut prefixes = ExpectedUsage::new();
    let mut newest = BTreeMap::new();
    for change in &model.changes {
        let (key, value) = change.encode_row();
        let size = (key.len() + value.len()) as u64;
        let (usage, _) = prefixes.entry(grouping.prefix_of(&change.item.key).to_vec()).or_default();
        usage.rows += 1;
        usage.tombstones += u64::from(change.is_tombstone());
        usage.old_rows += 1;
        usage.old_bytes += size;
        newest.insert(change.item.key.clone(), (change, size));
    }
    for (key, (change, size)) in newest {
        let (usage, largest) = prefixes.get_mut(grouping.prefix_of(&key)).unwrap();
        usage.keys += 1;
        if !change.is_tombstone() {
            usage.old_rows -= 1;
            usage.old_bytes -= size;
            usage.live_keys += 1;
            usage.live_bytes += size;
            usage.leased_keys += u64::from(change.item.lease != 0);
            *largest = size.max(*largest);
        }
    }
    prefixes
}

#[test]
fn usage_is_that_of_the_model() {
    let mut rng = NumberGenerator::new(0x05A6E);
    for (number, transactions) in [(1, 2), (40, 200), (200, 300)] {
        let model = ModelStore::random(&mut rng, number, transactions);
        let file = write_temp_database(&model.to_file());
        let image = BoltFile::open(&file.path).unwrap();
        let grouping = KeyGrouping { depth: 1 + rng.next_below(2), ..KeyGrouping::default() };
        let prefixes = expected_usage(&model, &grouping);
        let groups = PrefixGroups::new(grouping.clone());
        let found = measure_usage_with(&image, groups).unwrap();
        let actual = found.prefixes.iter().map(|prefix| {
            let largest = prefix.largest.as_ref().map_or(0, |big| big.size);
            (prefix.prefix.clone(), (prefix.usage, largest))
        });
        assert_eq!(actual.collect::<ExpectedUsage>(), prefixes);
        assert_eq!(found.rest, None);
        for (big, prefix) in found.prefixes.iter().filter_map(|prefix| Some((prefix.largest.as_ref()?, prefix))) {
            let key = big.key.clone().unwrap();
            assert!(key.starts_with(&prefix.prefix) && model.keys_at(i64::MAX).contains_key(&key));
        }
    }
}

#[test]
fn prefixes_beyond_the_limit_are_counted_together() {
    let mut model = ModelStore::default();
    for number in 0..20 {
        let rev = MvccRevision { main: 2 + number, sub: 0 };
        model.change_key(rev, format!("p{}/k", number % 10).as_bytes(), Some(vec![b'x'; 10]), 0);
    }
    let file = write_temp_database(&model.to_file());
    let image = BoltFile::open(&file.path).unwrap();
    let grouping = KeyGrouping { depth: 1, ..KeyGrouping::default() };
    let groups = PrefixGroups::with_max_prefixes(grouping.clone(), 3);
    let found = measure_usage_with(&image, groups).unwrap();
    let rest = found.rest.unwrap();
    assert_eq!((found.prefixes.len(), rest.usage.live_keys, rest.usage.old_rows), (3, 7, 7));
}

#[test]
fn long_names_are_read_up_to_the_size_limit() {
    let mut model = ModelStore::default();
    let long = vec![b'k'; 10_000];
    model.change_key(MvccRevision { main: 2, sub: 0 }, &long, Some(vec![]), 0);
    let file = write_temp_database(&model.to_file());
    let image = BoltFile::open(&file.path).unwrap();
    let found = measure_usage(&image, KeyGrouping::default()).unwrap().prefixes.remove(0).largest.unwrap();
    assert_eq!(found.key, Some(long));
    let mut names = KeyNameReader::new(&image);
    let at = std::fs::read(&file.path).unwrap().windows(9).position(|window| window == [b'k'; 9]).unwrap();
    let spot = ValueLocation { size: u32::try_from(found.size).unwrap(), offset: at as u64 - 3 };
    let kept = (0..2000).map_while(|_| names.read_key(spot).unwrap().key).count();
    assert_eq!(kept, (16 << 20) / 10_000);
    image.read_control().stop_reading();
    assert_eq!(names.read_key(spot).unwrap_err().code(), "interrupted");
    assert_eq!(measure_usage(&image, KeyGrouping::default()).unwrap_err().code(), "interrupted");
}

#[test]
fn empty_store_uses_no_space() {
    let file = write_temp_database(&ModelStore::default().to_file());
    assert_eq!(
        measure_usage(&BoltFile::open(&file.path).unwrap(), KeyGrouping::default()).unwrap(),
        StoreUsage { free_bytes: Some(0), ..StoreUsage::default() }
    );
}

#[test]
fn corrupt_files_do_not_panic() {
    for_each_corrupt_copy(&ModelStore::random(&mut NumberGenerator::new(5), 30, 60).to_file(), 0xF2, |image| {
        let _ = measure_usage(image, KeyGrouping::default());
    });
}
