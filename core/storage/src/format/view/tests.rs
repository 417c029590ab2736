use super::*;
use crate::error::ErrorInfo;
use crate::fixtures::row_key;
use crate::fixtures::{ModelChange, ModelStore, for_each_corrupt_copy};
use crate::fixtures::{NumberGenerator, write_temp_database};
use crate::format::bolt::fixture;
use crate::format::mvcc::{MvccRevision, RowError};
use crate::format::storage_error::StorageErrorKind;

fn read_all(image: &BoltFile, wanted: &KeyQuery, budget: usize) -> Result<(Vec<StoredKey>, bool)> {
    let mut view = KeyView::with_filter(image, wanted.clone(), None, budget)?;
    let mut items = Vec::new();
    while let Some(page) = view.next_page()? {
        items.extend(page);
    }
    Ok((items, view.has_more()?))
}

#[test]
fn view_equals_the_model_at_every_revision_with_any_budget() {
    let mut rng = NumberGenerator::new(0x71E3);
    for (keys, transactions, compact) in [(1, 3, false), (40, 200, false), (40, 200, true), (300, 150, true)] {
        let mut model = ModelStore::random(&mut rng, keys, transactions);
        let newest = model.newest_revision();
        if compact {
            model = model.compact(newest / 3);
        }
        let file = write_temp_database(&model.to_file());
        let image = BoltFile::open(&file.path).unwrap();
        let lowest = model.compacted.unwrap_or(1);
        for budget in [1, 500, 3000, SORT_BYTES] {
            for revision in [lowest, (lowest + newest) / 2, newest] {
                let expected: Vec<_> = model.keys_at(revision).into_values().collect();
                let wanted = KeyQuery { revision: Some(revision), ..KeyQuery::default() };
                assert!(read_all(&image, &wanted, budget).unwrap() == (expected.clone(), false), "{budget}");
                let unlimited = KeyQuery { revision: None, ..wanted };
                assert!(revision != newest || read_all(&image, &unlimited, budget).unwrap().0 == expected);
            }
        }
    }
}

#[test]
fn ranges_limits_and_keys_only() {
    let mut rng = NumberGenerator::new(0x11E7);
    let model = ModelStore::random(&mut rng, 60, 200);
    let file = write_temp_database(&model.to_file());
    let image = BoltFile::open(&file.path).unwrap();
    let live: Vec<_> = model.keys_at(i64::MAX).into_values().collect();
    let mut bounds: Vec<_> = live.iter().step_by(7).map(|item| item.key.clone()).collect();
    bounds.extend([vec![], b"b/".to_vec(), b"c".to_vec()]);
    for start in &bounds {
        for end in bounds.iter().map(Some).chain([None]) {
            let inside = |item: &&StoredKey| item.key >= *start && end.is_none_or(|end| item.key < *end);
            let inside: Vec<StoredKey> = live.iter().filter(inside).cloned().collect();
            let limit = rng.next_below(inside.len() + 2);
            let start = start.clone();
            let end = end.cloned();
            let limit_wanted = Some(limit as u64);
            let wanted = KeyQuery { revision: None, start, end, limit: limit_wanted, keys_only: true };
            let keys = inside.iter().take(limit).map(|item| StoredKey { value: None, ..item.clone() }).collect();
            let budget = [1, 2000, SORT_BYTES][rng.next_below(3)];
            assert!(read_all(&image, &wanted, budget).unwrap() == (keys, limit < inside.len()), "{wanted:?}");
        }
    }
}

#[test]
fn view_with_a_key_filter() {
    let model = ModelStore::random(&mut NumberGenerator::new(0x0417), 60, 200);
    let file = write_temp_database(&model.to_file());
    let image = BoltFile::open(&file.path).unwrap();
    let live: Vec<_> = model.keys_at(i64::MAX).into_values().collect();
    let only = |key: &[u8]| live.iter().step_by(3).any(|item| item.key == key);
    let view = KeyView::with_filter(&image, KeyQuery::default(), Some(&only), SORT_BYTES).unwrap();
    let found: Vec<_> = view.into_keys().collect::<Result<_>>().unwrap();
    assert_eq!(found, live.iter().step_by(3).cloned().collect::<Vec<_>>());
}

#[test]
fn limit_is_reached_although_the_smallest_keys_are_deleted_later() {
    let mut model = ModelStore::default();
    let changes = (0..3000).map(|number| (number, 1)).chain((0..2000).skip(2).map(|number| (number, 0)));
    for (main, (number, version)) in (2..).zip(changes) {
        let key = format!("{number:04}").into_bytes();
        let item = StoredKey { key, value: Some(vec![]), version, created: main, modified: main, lease: -1 };
        model.changes.push(ModelChange { rev: MvccRevision { main, sub: 0 }, item });
    }
    let file = write_temp_database(&model.to_file());
    let image = BoltFile::open(&file.path).unwrap();
    let wanted = KeyQuery { limit: Some(5), ..KeyQuery::default() };
    let expected = model.keys_at(i64::MAX).into_values().take(5).collect();
    assert_eq!(read_all(&image, &wanted, 100_000).unwrap(), (expected, true));
}

#[test]
fn pages_have_a_size_limit() {
    let mut model = ModelStore::default();
    for number in 0..9 {
        let rev = MvccRevision { main: 2 + number, sub: 0 };
        model.change_key(rev, format!("k{}", 9 - number).as_bytes(), Some(vec![b'x'; 1 << 18]), 0);
    }
    let file = write_temp_database(&model.to_file());
    let image = BoltFile::open(&file.path).unwrap();
    let mut pages = Vec::new();
    let (span, more) = read_keys(&image, KeyQuery::default(), |page| {
        pages.push(page.len());
        true
    })
    .unwrap();
    assert_eq!((pages, span.newest_revision(), more), (vec![4, 4, 1], 10, false));
    assert!(read_keys(&image, KeyQuery::default(), |_| false).unwrap().1);
}

#[test]
fn compacted_and_future_revisions_are_refused() {
    let model = ModelStore::random(&mut NumberGenerator::new(3), 10, 20).compact(9);
    let file = write_temp_database(&model.to_file());
    let image = BoltFile::open(&file.path).unwrap();
    let refused = |revision, limit| {
        let wanted = KeyQuery { revision: Some(revision), limit, ..KeyQuery::default() };
        match read_keys(&image, wanted, |_| true).unwrap_err().into_error_kind() {
            StorageErrorKind::Row(cause) => cause,
            other => panic!("{other}"),
        }
    };
    assert_eq!(refused(8, None), RowError::Compacted { asked: 8, compacted: 9 });
    let future = RowError::FutureRevision { asked: 99, newest: model.newest_revision() };
    assert_eq!([refused(99, None), refused(99, Some(0))], [future.clone(), future]);
}

#[test]
fn bump_row_is_ignored_and_inline_bucket_is_read() {
    let mut model = ModelStore::default();
    model.change_key(MvccRevision { main: 2, sub: 0 }, b"a", Some(b"1".to_vec()), 7);
    let mut buckets = vec![("key", vec![model.changes[0].encode_row()])];
    buckets[0].1.push((row_key(1000, 0, false), vec![]));
    let file = write_temp_database(&fixture::with_hash(fixture::database_file(&buckets)));
    let image = BoltFile::open(&file.path).unwrap();
    assert_eq!(
        read_all(&image, &KeyQuery::default(), SORT_BYTES).unwrap(),
        (vec![model.changes[0].item.clone()], false)
    );
}

/// Returns the rows of a key as the file contains them.
fn history(image: &BoltFile, key: &[u8], budget: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    read_key_history_with(image, key, budget, |change, pair| {
        let row = row_key(change.rev.main, change.rev.sub, change.is_tombstone);
        rows.push((row, crate::fixtures::row_value(&pair)));
        true
    })
    .unwrap();
    rows
}

#[test]
fn history_has_all_rows_with_any_budget() {
    let model = ModelStore::random(&mut NumberGenerator::new(0x415), 10, 100);
    let file = write_temp_database(&model.to_file());
    let image = BoltFile::open(&file.path).unwrap();
    for key in [&model.changes[0].item.key, &b"none".to_vec()] {
        let expected: Vec<_> =
            model.changes.iter().filter(|change| change.item.key == *key).map(ModelChange::encode_row).collect();
        for budget in [0, 1, 500, 1 << 20] {
            assert_eq!(history(&image, key, budget), expected, "{budget}");
        }
    }
    for (budget, most) in [(1, 1), (1, 2), (300, 3), (1 << 20, 2)] {
        let mut count = 0;
        read_key_history_with(&image, &model.changes[0].item.key, budget, |_, _| {
            count += 1;
            count < most
        })
        .unwrap();
        assert_eq!(count, most);
    }
}

#[test]
fn history_is_the_same_during_a_compaction() {
    let whole = ModelStore::random(&mut NumberGenerator::new(0xC0), 12, 200);
    for at in [whole.newest_revision() / 2, whole.newest_revision() - 1, whole.newest_revision()] {
        let unfinished = ModelStore { compacted: Some(at), ..whole.clone() };
        let finished = whole.compact(at);
        let [unfinished, finished] = [unfinished, finished].map(|model| write_temp_database(&model.to_file()));
        let [unfinished, finished] = [&unfinished, &finished].map(|file| BoltFile::open(&file.path).unwrap());
        let keys: std::collections::BTreeSet<_> = whole.changes.iter().map(|change| &change.item.key).collect();
        let mut kept = 0;
        let mut deletions = 0;
        for key in keys {
            let expected = history(&finished, key, 1 << 20);
            for budget in [0, 300, 1 << 20] {
                let mut rows = history(&unfinished, key, budget);
                // Tombstones of the compacted revision itself remain.
                let here = |(row, _): &(Vec<u8>, Vec<u8>)| row.len() == 18 && row[..8] == at.to_be_bytes();
                deletions += rows.extract_if(.., |row| here(row)).count();
                assert_eq!(rows, expected, "{at} {budget}");
            }
            kept += expected.len();
        }
        assert!(kept < whole.changes.len() && deletions <= 9, "{kept} {deletions}");
    }
}

#[test]
fn changed_file_and_interrupted_read() {
    let model = ModelStore::random(&mut NumberGenerator::new(0x57), 40, 100);
    let bytes = model.to_file();
    let file = write_temp_database(&bytes);
    let image = BoltFile::open(&file.path).unwrap();
    let mut view = KeyView::with_filter(&image, KeyQuery::default(), None, SORT_BYTES).unwrap();
    assert!(view.has_more().unwrap());
    file.replace_bytes(&(0..bytes.len()).filter(|at| bytes[*at] == b'/').map(|at| (at, b'_')).collect::<Vec<_>>());
    assert_eq!(view.next_page().unwrap_err().code(), "file_changed");
    let file = write_temp_database(&bytes);
    let image = BoltFile::open(&file.path).unwrap();
    let mut view = KeyView::with_filter(&image, KeyQuery::default(), None, SORT_BYTES).unwrap();
    assert!(view.has_more().unwrap());
    image.read_control().stop_reading();
    assert_eq!(view.next_page().unwrap_err().code(), "interrupted");
    assert_eq!(read_key_history(&image, b"a", |_, _| true).unwrap_err().code(), "interrupted");
}

#[test]
fn verified_file_is_hashed_again_after_a_change() {
    let bytes = fixture::with_hash(ModelStore::random(&mut NumberGenerator::new(0x58), 10, 20).to_file());
    let file = write_temp_database(&bytes);
    std::fs::File::open(&file.path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    let image = BoltFile::open(&file.path).unwrap();
    let read = || read_all(&image, &KeyQuery::default(), SORT_BYTES);
    assert_eq!(read().unwrap(), read().unwrap());
    file.replace_bytes(&[(fixture::PAGE - 1, 1)]);
    assert_eq!(read().unwrap_err().code(), "file_changed");
}

#[test]
fn corrupt_files_do_not_panic() {
    for_each_corrupt_copy(&ModelStore::random(&mut NumberGenerator::new(5), 30, 60).to_file(), 0xF1, |image| {
        let _ = read_all(image, &KeyQuery::default(), 1000);
        let _ = read_key_history(image, b"a/000", |_, _| true);
    });
}

#[test]
fn range_of_keys_with_a_prefix() {
    let end = |prefix: &[u8]| KeyQuery::with_prefix(prefix).end;
    assert_eq!(end(b"a/"), Some(b"a0".to_vec()));
    assert_eq!(end(b"a\xff\xff"), Some(b"b".to_vec()));
    assert_eq!([end(b"\xff"), end(b"")], [None, None]);
}
