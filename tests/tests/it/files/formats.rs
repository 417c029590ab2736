//! Compares the readers of etcd's files with etcd's own tools and servers.

use std::path::Path;
use std::process::Command;

use etcdsh_core::error::ErrorInfo;
use etcdsh_core::format::bolt::BoltFile;
use etcdsh_core::format::check::check_file;
use etcdsh_core::format::hashkv::compute_hashkv;
use etcdsh_core::format::snapshot_stats::read_snapshot_stats;
use etcdsh_core::format::wal;
use etcdsh_tests::{TestCluster, run_command, with_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use crate::files::offline::save_snapshot;

/// Starts one member with keys, leases, users, large values and deletions, and returns its newest revision.
pub(crate) fn start_with_revisions(version: &str) -> (TestCluster, i64) {
    let cluster = TestCluster::start(version, with_tls(1));
    for round in 0..3 {
        cluster.put_each((0..20).map(|key| (format!("k/{key:03}"), format!("value {round}"))));
        cluster.run_etcdctl(&["del", &format!("k/00{round}")]);
    }
    cluster.run_etcdctl_with_input(&["put", "large"], &"x".repeat(200_000)).unwrap();
    let granted = cluster.run_etcdctl(&["lease", "grant", "3600"]);
    let lease = granted.split_whitespace().nth(1).unwrap();
    cluster.run_etcdctl(&["put", "leased", "v", "--lease", lease]);
    cluster.run_etcdctl(&["role", "add", "ops"]);
    cluster.run_etcdctl(&["role", "grant-permission", "ops", "readwrite", "a", "b"]);
    cluster.run_etcdctl(&["user", "add", "bob:secret"]);
    cluster.run_etcdctl(&["user", "grant-role", "bob", "ops"]);
    let revision = hashkv_answer(&cluster, 0)["header"]["revision"].as_i64().unwrap();
    (cluster, revision)
}

fn hashkv_answer(cluster: &TestCluster, revision: i64) -> Json {
    let printed = cluster.run_etcdctl(&["endpoint", "hashkv", "--rev", &revision.to_string(), "-w", "json"]);
    serde_json::from_str::<Json>(&printed).unwrap()[0]["HashKV"].clone()
}

/// Returns the output of etcd's own `snapshot status`, which is part of etcdctl in 3.4.
pub(crate) fn etcdutl_status(cluster: &TestCluster, file: &Path) -> Option<Json> {
    let tool = if cluster.tools.version.starts_with("3.4") { "etcdctl" } else { "etcdutl" };
    let mut tool = Command::new(cluster.tools.program(tool));
    tool.env("ETCDCTL_API", "3").args(["snapshot", "status", "-w", "json"]).arg(file);
    run_command(&mut tool, "").ok().map(|printed| serde_json::from_str(&printed).unwrap())
}

#[rstest]
fn counts_and_hashes_match_those_of_etcd(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let (cluster, revision) = start_with_revisions(version);
    let compacted = revision / 2;
    let before = (save_snapshot(&cluster, "before.db"), vec![0, revision - 1, revision - 3, compacted]);
    let hashes = |revisions: &[i64]| revisions.iter().map(|at| (*at, hashkv_answer(&cluster, *at))).collect::<Vec<_>>();
    let hashes_before = hashes(&before.1);
    cluster.run_etcdctl(&["compact", &compacted.to_string(), "--physical"]);
    let after = (save_snapshot(&cluster, "after.db"), vec![0, revision - 1, compacted + 3, compacted + 1]);
    let hashes_after = hashes(&after.1);

    for ((path, _), server_hashes) in [(before, hashes_before), (after, hashes_after)] {
        let theirs = etcdutl_status(&cluster, &path).unwrap();
        let bytes = std::fs::read(&path).unwrap();
        let image = BoltFile::open(&path).unwrap();
        let (ours, records) = read_snapshot_stats(&image).unwrap();
        let counted = if matches!(version, "3.4" | "3.5") { ours.rows } else { ours.keys };
        let ours = json!([ours.hash, ours.revision, counted, ours.size]);
        assert_eq!(ours, json!([theirs["hash"], theirs["revision"], theirs["totalKey"], theirs["totalSize"]]));
        assert_eq!((records.users.len(), records.roles.len(), records.leases), (1, 1, 1));
        let checked = check_file(&image).unwrap();
        assert!(checked.findings.is_empty(), "{:?}", checked.findings);
        for (at, theirs) in server_hashes {
            let ours = compute_hashkv(&image, Some(at).filter(|at| *at > 0), None).unwrap();
            assert_eq!(json!(ours.hash), theirs["hash"], "{at}: {ours:?} {theirs}");
            assert_eq!(theirs["compact_revision"].as_i64(), Some(ours.compacted.unwrap_or(-1)));
        }
        drop(image);
        assert!(std::fs::read(&path).unwrap() == bytes, "reading changed the file");
    }
    let image = BoltFile::open(&cluster.home().join("after.db")).unwrap();
    let code = |at| compute_hashkv(&image, Some(at), None).unwrap_err().code();
    assert_eq!((code(compacted - 1), code(revision + 1)), ("compacted", "future_revision"));
}

#[rstest]
fn a_flipped_bit_is_detected(#[values("3.5", "3.6", "3.7")] version: &str) {
    let (cluster, _) = start_with_revisions(version);
    let path = save_snapshot(&cluster, "flipped.db");
    let mut bytes = std::fs::read(&path).unwrap();
    let value = bytes.windows(100).position(|window| window == [b'x'; 100]).unwrap();
    bytes[value] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    assert!(etcdutl_status(&cluster, &path).is_some());
    let image = BoltFile::open(&path).unwrap();
    assert_eq!(read_snapshot_stats(&image).unwrap_err().code(), "sha256_mismatch");
    assert!(!check_file(&image).unwrap().is_valid());
}

#[rstest]
fn the_wal_of_a_killed_member_is_read(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let (cluster, _) = start_with_revisions(version);
    let member = cluster.sandbox.members().unwrap().remove(0);
    let printed = cluster.run_etcdctl(&["endpoint", "status", "-w", "json"]);
    let status = serde_json::from_str::<Json>(&printed).unwrap()[0]["Status"].clone();
    assert_eq!(BoltFile::open(&member.data_dir().join("member/snap/db")).unwrap_err().code(), "file_in_use");
    cluster.kill(&[member.name()]);

    let log = wal::summarize_wal(&member.data_dir().join("member/wal")).unwrap();
    let broken = log.read_error.as_ref().map(ErrorInfo::code);
    assert!(matches!(broken, None | Some("log_torn")), "{:?}", log.read_error);
    let metadata = log.metadata.unwrap();
    assert_eq!(json!(metadata.member.0), status["header"]["member_id"]);
    assert_eq!(json!(metadata.cluster.0), status["header"]["cluster_id"]);
    assert!(log.last >= status["raftIndex"].as_u64(), "{log:?}");
    let image = BoltFile::open(&member.data_dir().join("member/snap/db")).unwrap();
    let checked = check_file(&image).unwrap();
    assert!(checked.is_valid(), "{:?}", checked.findings);
    // The commit index is not compared. It is not flushed from 3.6 on, so a killed member may have applied more.
    assert!(checked.records.applied.consistent_index <= log.last);
}
