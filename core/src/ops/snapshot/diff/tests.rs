//! Errors of each side, and incomplete responses from a cluster.

use std::path::Path;

use etcdsh_storage::fixtures::{ModelStore, NumberGenerator, write_temp_database};

use super::*;

fn build_options(revision_a: Option<i64>, revision_b: Option<i64>) -> DiffOptions {
    DiffOptions { revision_a, revision_b, prefix: Vec::new(), grouping: build_grouping(0, "/".to_owned()).unwrap() }
}

#[test]
fn errors_name_their_side() {
    let model = ModelStore::random(&mut NumberGenerator::new(0x51DE), 5, 20).compact(9);
    let a = write_temp_database(&model.to_file());
    let b = write_temp_database(&model.to_file());
    let image = BoltFile::open(&a.path).unwrap();
    let fails = |b: &Path, revision_a, revision_b| {
        compare_files(&image, &DatabaseFile::from(&b), &build_options(revision_a, revision_b), |_| true)
            .map(drop)
            .unwrap_err()
    };
    let text = write_temp_database(b"no database");
    let errors = [
        fails(&a.path, Some(8), Some(9)),
        fails(&a.path, Some(9), Some(99)),
        fails(&b.path, Some(99), Some(9)),
        fails(&b.path, None, Some(8)),
        fails(&text.path, None, None),
    ];
    let errors_by_side = errors.map(|error| format!("{} ({})", error.code(), error.argument_name().unwrap()));
    let expected = [
        "compacted (revision_a)",
        "future_revision (revision_b)",
        "future_revision (revision_a)",
        "compacted (revision_b)",
        "not_a_database (b)",
    ];
    assert_eq!(errors_by_side, expected);
}

#[test]
fn incomplete_key_list_is_no_difference() {
    let model = ModelStore::random(&mut NumberGenerator::new(0xB0FF), 8, 40);
    let file = write_temp_database(&model.to_file());
    let lives = model.keys_at(i64::MAX).len() as u64;
    assert!(lives > 1);
    for (ends, removed) in [(true, lives), (false, 0)] {
        let (sender, items) = mpsc::channel(1);
        if ends {
            sender.try_send(None).unwrap();
        }
        drop(sender);
        let image = BoltFile::open(&file.path).unwrap();
        let diffed = merge_sides(&image, &build_options(None, None), items, DiscardDifferences).unwrap();
        assert_eq!(diffed.summary.total.removed, removed);
    }
}
