use std::collections::BTreeMap;

use super::*;
use crate::error::ErrorInfo;
use crate::fixtures::{ModelStore, for_each_corrupt_copy};
use crate::fixtures::{NumberGenerator, write_temp_database};
use crate::format::mvcc::MvccRevision;
use crate::format::view::StoredKey;

const ROOMS: [(usize, usize); 4] = [(0, 1), (64, 700), (4096, 3000), (CANDIDATE_BYTES, KEY_BYTES)];

/// Returns the differences between two models.
fn expected_differences(a: &ModelStore, b: &ModelStore, asked: &DiffOptions) -> Vec<KeyDifference> {
    let keys = |model: &ModelStore, revision: Option<i64>| -> BTreeMap<Vec<u8>, StoredKey> {
        let mut keys = model.keys_at(revision.unwrap_or(i64::MAX));
        keys.retain(|key, _| key.starts_with(&asked.prefix));
        keys
    };
    let mut a = keys(a, asked.revision_a);
    let mut b = keys(b, asked.revision_b);
    let mut all: Vec<_> = a.keys().chain(b.keys()).cloned().collect();
    all.sort();
    all.dedup();
    let difference = |key: Vec<u8>| {
        let a = a.remove(&key);
        let b = b.remove(&key);
        let kind = match (&a, &b) {
            (None, _) => DifferenceKind::Added,
            (_, None) => DifferenceKind::Removed,
            (Some(a), Some(b)) if a == b => return None,
            (Some(a), Some(b)) if a.value != b.value => DifferenceKind::Changed,
            _ => DifferenceKind::Touched,
        };
        Some(KeyDifference { kind, a, b })
    };
    all.into_iter().filter_map(difference).collect()
}

/// Compares two models by their files with different memory limits, and returns the result.
fn compare_models(a: &ModelStore, b: &ModelStore, asked: &DiffOptions) -> DiffResult {
    let files = [write_temp_database(&a.to_file()), write_temp_database(&b.to_file())];
    let images = files.each_ref().map(|file| BoltFile::open(&file.path).unwrap());
    let all = ROOMS.map(|(candidate_bytes, key_bytes)| {
        let mut found = Vec::new();
        let result = compare_stores_with(&images[0], &images[1], asked, candidate_bytes, key_bytes, |difference| {
            found.push(difference);
            true
        });
        let result = result.unwrap();
        assert!(found == expected_differences(a, b, asked), "({candidate_bytes}, {key_bytes})");
        let mut summary = DifferenceCounter::new(asked.grouping.clone());
        found.iter().for_each(|difference| summary.add_difference(difference));
        assert_eq!(result.summary, summary.finish());
        let total = result.summary.total;
        assert_eq!(found.len() as u64, total.added + total.removed + total.changed + total.touched);
        result
    });
    assert!(all.iter().all(|result| result == &all[0]));
    all.into_iter().next().unwrap()
}

#[test]
fn stores_with_a_common_history() {
    let mut rng = NumberGenerator::new(0xD1FF);
    for (keys, before, after) in [(1, 2, 1), (40, 100, 0), (40, 100, 20), (200, 200, 3)] {
        let a = ModelStore::random(&mut rng, keys, before);
        let mut b = a.clone();
        b.add_transactions(&mut rng, keys, after);
        let more = (b.changes.len() - a.changes.len()) as u64;
        let result = compare_models(&a, &b, &DiffOptions::default());
        let alone = UnmatchedRows { rows: more, compacted: 0 };
        let history = HistoryComparison { common: a.changes.len() as u64, b: alone, ..HistoryComparison::default() };
        assert_eq!((result.history, result.b.newest_revision()), (history, b.newest_revision()));
        // In the other direction, and compacted.
        let result = compare_models(&b, &a, &DiffOptions::default()).history;
        assert_eq!(result, HistoryComparison { a: alone, b: UnmatchedRows::default(), ..history });
        let compacted = b.compact(a.newest_revision().max(2));
        let result = compare_models(&a, &compacted, &DiffOptions::default()).history;
        assert_eq!((result.diverged, result.a.rows), (None, result.a.compacted));
        assert_eq!(result.common + result.a.rows, a.changes.len() as u64);
    }
}

#[test]
fn histories_that_diverge() {
    let mut rng = NumberGenerator::new(0xD1F0);
    for _ in 0..10 {
        let common = ModelStore::random(&mut rng, 40, 60);
        let mut a = common.clone();
        let mut b = common.clone();
        a.add_transactions(&mut rng, 40, 15);
        b.add_transactions(&mut rng, 40, 25);
        let parts = a.changes.iter().zip(&b.changes).find(|(a, b)| a != b).unwrap();
        let first = Some(parts.0.rev.min(parts.1.rev));
        assert_eq!(compare_models(&a, &b, &DiffOptions::default()).history.diverged, first);
        assert_eq!(compare_models(&b.compact(20), &a, &DiffOptions::default()).history.diverged, first);
        let asked = DiffOptions { prefix: b"b/".to_vec(), ..DiffOptions::default() };
        assert_eq!(compare_models(&a, &b, &asked).history.diverged, first);
        // Up to the common revision, nothing diverges.
        let revision_a = Some(common.newest_revision() - 3);
        let revision_b = Some(common.newest_revision());
        let asked = DiffOptions { revision_a, revision_b, ..DiffOptions::default() };
        assert_eq!(compare_models(&a, &b, &asked).history.diverged, None);
    }
}

#[test]
fn put_against_deletion_and_missing_change_diverge() {
    let rev = |main, sub| MvccRevision { main, sub };
    let mut a = ModelStore::default();
    a.change_key(rev(2, 0), b"k", Some(b"1".to_vec()), 0);
    let mut b = a.clone();
    a.change_key(rev(3, 0), b"k", Some(b"2".to_vec()), 0);
    b.change_key(rev(3, 0), b"k", None, 0);
    assert_eq!(compare_models(&a, &b, &DiffOptions::default()).history.diverged, Some(rev(3, 0)));
    let mut c = a.clone();
    c.change_key(rev(3, 1), b"l", Some(b"2".to_vec()), 0);
    assert_eq!(compare_models(&a, &c, &DiffOptions::default()).history.diverged, Some(rev(3, 1)));
    assert_eq!(compare_models(&c, &a, &DiffOptions::default()).history.diverged, Some(rev(3, 1)));
}

#[test]
fn compacted_stores_differ_only_after_diverging() {
    let rev = |main| MvccRevision { main, sub: 0 };
    let mut a = ModelStore::default();
    a.change_key(rev(2), b"k", Some(b"1".to_vec()), 0);
    let mut b = a.clone();
    a.change_key(rev(3), b"k", Some(b"2".to_vec()), 0);
    b.change_key(rev(3), b"k", None, 0);
    for model in [&mut a, &mut b] {
        model.change_key(rev(4), b"l", Some(b"3".to_vec()), 0);
    }
    let diverged = |a: &ModelStore, b: &ModelStore| compare_models(a, b, &DiffOptions::default()).history.diverged;
    assert_eq!(
        (diverged(&a.compact(4), &b.compact(4)), diverged(&b.compact(4), &a.compact(4))),
        (Some(rev(4)), Some(rev(4)))
    );
    // If one store is compacted further, it shows no more.
    let mut further = a.clone();
    further.change_key(rev(5), b"m", Some(b"4".to_vec()), 0);
    further.change_key(rev(6), b"m", Some(b"5".to_vec()), 0);
    assert_eq!(diverged(&b.compact(4), &further.compact(6)), Some(rev(4)));
    // Rows that only one store has compacted prove nothing.
    assert_eq!(diverged(&a, &b.compact(4)), None);
    // Both stores had the row, and only one changed it later. At the row's own revision, they were the same.
    let mut c = a.clone();
    let mut d = a;
    c.change_key(rev(5), b"k", Some(b"4".to_vec()), 0);
    d.change_key(rev(5), b"l", Some(b"4".to_vec()), 0);
    for model in [&mut c, &mut d] {
        model.change_key(rev(6), b"m", Some(b"5".to_vec()), 0);
    }
    assert_eq!(diverged(&c.compact(6), &d.compact(6)), Some(rev(5)));
}

#[test]
fn unrelated_stores() {
    let mut rng = NumberGenerator::new(0xD1F1);
    let a = ModelStore::random(&mut rng, 50, 200);
    let b = ModelStore::random(&mut rng, 300, 100);
    assert!(compare_models(&a, &b, &DiffOptions::default()).history.diverged.is_some());
    assert_eq!(compare_models(&ModelStore::default(), &b, &DiffOptions::default()).history.diverged, None);
}

#[test]
fn two_revisions_of_one_file() {
    let model = ModelStore::random(&mut NumberGenerator::new(0xD1F2), 40, 100).compact(30);
    let file = write_temp_database(&model.to_file());
    let image = BoltFile::open(&file.path).unwrap();
    for (one, other) in [(30, 60), (60, 30), (50, 51), (70, 70)] {
        let asked = DiffOptions { revision_a: Some(one), revision_b: Some(other), ..DiffOptions::default() };
        let mut found = Vec::new();
        let result = compare_stores(&image, &image, &asked, |difference| {
            found.push(difference);
            true
        });
        assert_eq!(result.unwrap().history.diverged, None);
        assert!(found == expected_differences(&model, &model, &asked));
    }
    let code = |asked: DiffOptions| compare_stores(&image, &image, &asked, |_| true).unwrap_err().code();
    assert_eq!(code(DiffOptions { revision_a: Some(29), ..DiffOptions::default() }), "compacted");
    assert_eq!(code(DiffOptions { revision_b: Some(999), ..DiffOptions::default() }), "future_revision");
    image.read_control().stop_reading();
    assert_eq!(code(DiffOptions::default()), "interrupted");
}

#[test]
fn differences_end_when_the_caller_stops() {
    let mut rng = NumberGenerator::new(0xD1F4);
    let files = [20, 40].map(|keys| write_temp_database(&ModelStore::random(&mut rng, keys, 100).to_file()));
    let [a, b] = files.each_ref().map(|file| BoltFile::open(&file.path).unwrap());
    for limit in 1..30 {
        let mut count = 0;
        let result = compare_stores(&a, &b, &DiffOptions::default(), |_| {
            count += 1;
            count < limit
        });
        let total = result.unwrap().summary.total;
        assert!(count <= limit && total.added + total.removed + total.changed + total.touched == count);
    }
}

#[test]
fn corrupt_files_do_not_panic() {
    let mut rng = NumberGenerator::new(0xD1F3);
    let mut model = ModelStore::random(&mut rng, 30, 60);
    let file = write_temp_database(&model.to_file());
    let other = BoltFile::open(&file.path).unwrap();
    model.add_transactions(&mut rng, 30, 5);
    for_each_corrupt_copy(&model.to_file(), 0xF4, |image| {
        let _ = compare_stores(&other, image, &DiffOptions::default(), |_| true);
        let _ = compare_stores_with(image, &other, &DiffOptions::default(), 0, 900, |_| true);
    });
}
