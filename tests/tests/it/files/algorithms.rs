//! Compares the keys, leases and differences that core reads from snapshots with the answers of their servers.

use std::collections::BTreeMap;

use etcdsh_core::format::bolt::BoltFile;
use etcdsh_core::format::diff::{DiffOptions, DifferenceKind, compare_stores};
use etcdsh_core::format::leases::read_leases;
use etcdsh_core::format::prefix::KeyGrouping;
use etcdsh_core::format::snapshot_stats::read_snapshot_stats;
use etcdsh_core::format::usage::measure_usage;
use etcdsh_core::format::view::{KeyQuery, StoredKey, read_key_history, read_keys};
use etcdsh_tests::{TestCluster, with_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use crate::data::keys::decode_base64;

fn etcdctl_json(cluster: &TestCluster, args: &[&str]) -> Json {
    serde_json::from_str(&cluster.run_etcdctl(&[args, &["-w", "json"]].concat())).unwrap()
}

/// Returns the keys below a prefix at a revision, as the server has them.
fn server_items(cluster: &TestCluster, prefix: &str, revision: i64) -> Vec<StoredKey> {
    let answer = etcdctl_json(cluster, &["get", prefix, "--prefix", "--rev", &revision.to_string()]);
    let number = |row: &Json, name: &str| row[name].as_i64().unwrap_or(0);
    let item = |row: &Json| StoredKey {
        key: decode_base64(&row["key"]),
        value: Some(decode_base64(&row["value"])),
        version: number(row, "version"),
        created: number(row, "create_revision"),
        modified: number(row, "mod_revision"),
        lease: number(row, "lease"),
    };
    answer["kvs"].as_array().map(|rows| rows.iter().map(item).collect()).unwrap_or_default()
}

fn snapshot_items(image: &BoltFile, prefix: &str, revision: Option<i64>) -> Vec<StoredKey> {
    let mut items = Vec::new();
    read_keys(image, KeyQuery { revision, ..KeyQuery::with_prefix(prefix.as_bytes()) }, |page| {
        items.extend(page);
        true
    })
    .unwrap();
    items
}

fn write_keys(cluster: &TestCluster, round: i32) {
    cluster.put_each((0..15).map(|key| (format!("k/{key:03}"), format!("value {}", round * (key % 4)))));
    cluster.run_etcdctl(&["del", &format!("k/00{round}")]);
    cluster
        .run_etcdctl_with_input(&["txn"], &format!("\n\nput /r/{round} one\nput /r/z{round} two\ndel k/010\n\n\n"))
        .unwrap();
}

fn open_saved_snapshot(cluster: &TestCluster, name: &str) -> BoltFile {
    let path = cluster.home().join(name);
    cluster.call("snapshot save", json!({ "path": path })).unwrap();
    BoltFile::open(&path).unwrap()
}

fn newest_revision(cluster: &TestCluster) -> i64 {
    etcdctl_json(cluster, &["get", "nothing"])["header"]["revision"].as_i64().unwrap()
}

#[rstest]
fn a_snapshot_has_the_keys_of_its_server(#[values("3.4", "3.6", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, with_tls(1));
    let granted = cluster.run_etcdctl(&["lease", "grant", "3600"]);
    let lease = granted.split_whitespace().nth(1).unwrap();
    write_keys(&cluster, 0);
    cluster.run_etcdctl(&["put", "leased", "v", "--lease", lease]);
    cluster.run_etcdctl_with_input(&["put", "large"], &"x".repeat(200_000)).unwrap();
    write_keys(&cluster, 1);
    let middle = newest_revision(&cluster);
    let before = open_saved_snapshot(&cluster, "before.db");
    write_keys(&cluster, 2);
    let last = newest_revision(&cluster);
    cluster.run_etcdctl(&["compact", &(middle / 2).to_string(), "--physical"]);
    let after = open_saved_snapshot(&cluster, "after.db");

    for revision in [middle / 2, middle - 7, middle, last - 1, last] {
        for prefix in ["", "k/", "/r/z", "none"] {
            let theirs = server_items(&cluster, prefix, revision);
            assert!(snapshot_items(&after, prefix, Some(revision)) == theirs, "{revision} {prefix}");
            assert!(
                revision > middle || snapshot_items(&before, prefix, Some(revision)) == theirs,
                "{revision} {prefix}"
            );
        }
    }
    let all = snapshot_items(&after, "", None);
    let used = measure_usage(&after, KeyGrouping { depth: 0, ..KeyGrouping::default() }).unwrap().prefixes.remove(0);
    let (figures, _) = read_snapshot_stats(&after).unwrap();
    assert_eq!((used.usage.live_keys, used.usage.rows), (figures.keys, figures.changes));
    assert_eq!((used.usage.live_keys, used.usage.leased_keys), (all.len() as u64, 1));
    assert_eq!(used.largest.unwrap().key.as_deref(), Some(&b"large"[..]));
    let mut versions = Vec::new();
    read_key_history(&before, b"k/001", |change, pair| {
        versions.push((change.is_tombstone, pair.version));
        true
    })
    .unwrap();
    assert_eq!(versions, [(false, 1), (false, 2), (true, 0)]);

    let mut bound = Vec::new();
    let summary = read_leases(&after, |part| {
        bound.extend(part);
        true
    });
    let live = etcdctl_json(&cluster, &["lease", "timetolive", lease, "--keys"]);
    assert_eq!((summary.unwrap().orphaned_keys, bound.len(), bound[0].keys), (0, 1, 1));
    assert_eq!(json!([bound[0].lease.id.0, bound[0].lease.ttl]), json!([live["id"], live["granted-ttl"]]));
    check_differences(&cluster, [&before, &after], [middle, last]);
}

fn check_differences(cluster: &TestCluster, files: [&BoltFile; 2], revisions: [i64; 2]) {
    let keys = |revision| server_items(cluster, "", revision).into_iter().map(|item| (item.key.clone(), item));
    let (a, b): (BTreeMap<_, _>, BTreeMap<_, _>) = (keys(revisions[0]).collect(), keys(revisions[1]).collect());
    let mut found = Vec::new();
    let summary = compare_stores(files[0], files[1], &DiffOptions::default(), |difference| {
        found.push(difference);
        true
    });
    assert_eq!(summary.unwrap().history.diverged, None);
    let kinds = [DifferenceKind::Added, DifferenceKind::Removed, DifferenceKind::Changed, DifferenceKind::Touched];
    assert!(kinds.iter().all(|kind| found.iter().any(|difference| difference.kind == *kind)));
    for difference in &found {
        assert_eq!(
            (a.get(difference.key_name()), b.get(difference.key_name())),
            (difference.a.as_ref(), difference.b.as_ref())
        );
    }
    let differ =
        a.keys().chain(b.keys()).filter(|key| a.get(*key) != b.get(*key)).collect::<std::collections::BTreeSet<_>>();
    assert!(differ.into_iter().map(Vec::as_slice).eq(found.iter().map(|difference| difference.key_name())));
}
