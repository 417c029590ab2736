//! `put`, `delete`, `undelete`, `change undo` and the times of `history`, on real clusters.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_core::units::{UtcTimestamp, format_rfc3339};
use etcdsh_core::value::{Record, Value};
use etcdsh_tests::load::LoadWriter;
use etcdsh_tests::{
    ETCD_VERSIONS, TestCluster, get_column, json_to_record, run_on_versions, select_versions, wait_until, without_tls,
};
use serde_json::{Value as Json, json};

use etcdsh_tests::failures::error_text;

fn run(cluster: &TestCluster, name: &str, args: Json) -> Json {
    let report = cluster.call(name, args.clone());
    report.unwrap_or_else(|error| panic!("{name} {args}: {} {:?}", error_text(&error), error.partial_report()))
}

/// Returns the code of an expected error.
fn fail(cluster: &TestCluster, name: &str, args: Json) -> &'static str {
    match cluster.call(name, args.clone()) {
        Ok(report) => panic!("{name} {args} succeeded: {report}"),
        Err(error) => error.code(),
    }
}

/// Returns the report of a change that has to leave out a part of its job.
fn run_partly(cluster: &TestCluster, name: &str, args: Json) -> Json {
    let error = cluster.call(name, args).unwrap_err();
    assert_eq!(error.code(), "partly_done", "{error}");
    json!(error.partial_report())
}

/// Returns the ID of the run that made a report.
pub(crate) fn run_id(report: &Json) -> String {
    let journal = std::path::PathBuf::from(report["journal"].as_str().unwrap());
    journal.file_stem().unwrap().to_string_lossy().into_owned()
}

/// Returns the keys with a prefix and their values.
fn read_keys(cluster: &TestCluster, prefix: &str) -> BTreeMap<String, Json> {
    let rows = run(cluster, "keys", json!({ "prefix": prefix }));
    let pair = |row: &Json| (row["key"].as_str().unwrap().to_owned(), row["value"].clone());
    rows.as_array().unwrap().iter().map(pair).collect()
}

pub(crate) fn put_many(cluster: &TestCluster, prefix: &str, count: usize) {
    for first in (0..count).step_by(100) {
        let puts = (first..count.min(first + 100)).map(|number| format!("put {prefix}{number:05} v{number}\n"));
        cluster.run_etcdctl_with_input(&["txn"], &format!("\n{}\n\n", puts.collect::<String>())).unwrap();
    }
}

#[test]
fn keys_are_written_deleted_and_restored() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { members: 1, ..setup.options });
        check_put(&cluster);
        check_delete_and_undelete(&cluster);
        check_leases(&cluster);
        check_kubernetes_keys(&cluster);
        check_other_kubernetes_prefix(&cluster);
        check_compaction(&cluster);
    });
}

fn check_put(cluster: &TestCluster) {
    let created = run(cluster, "put", json!({ "key": "/a", "value": "secret-one" }));
    let replaced = run(cluster, "put", json!({ "key": "/a", "value": "secret-two" }));
    assert_eq!(run(cluster, "get", json!({ "key": "/a" }))["value"], "secret-two");
    run(cluster, "change undo", json!({ "id": run_id(&replaced) }));
    assert_eq!(run(cluster, "get", json!({ "key": "/a" }))["value"], "secret-one");
    // The key was changed since the first run.
    assert_eq!(fail(cluster, "change undo", json!({ "id": run_id(&created) })), "keys_changed");
    let other = run(cluster, "put", json!({ "key": "/new", "value": "" }));
    assert_eq!(run(cluster, "get", json!({ "key": "/new" }))["value"], "");
    run(cluster, "change undo", json!({ "id": run_id(&other) }));
    assert_eq!(run(cluster, "get", json!({ "key": "/new" })), Json::Null);

    // Bytes, from an argument and from a file.
    let bytes = vec![0_u8, 0xff, b'\n', 0x80];
    let mut args = Record::new();
    args.insert("key", Value::Blob(vec![b'/', 0xfe]));
    args.insert("value", Value::Blob(bytes.clone()));
    cluster.call_for_value(&cluster.profile(), "put", args).unwrap();
    std::fs::write(cluster.home().join("value.bin"), &bytes).unwrap();
    run(cluster, "put", json!({ "key": "/file", "file": "value.bin" }));
    assert_eq!(run(cluster, "get", json!({ "key": "/file" }))["value"], json!(bytes));
    std::fs::write(cluster.home().join("large.bin"), vec![0; 2 << 20]).unwrap();
    for wrong in [
        json!({ "key": "/a" }),
        json!({ "key": "/a", "value": "1", "file": "value.bin" }),
        json!({ "key": "/a", "file": "large.bin" }),
        json!({ "key": "/a", "stdin": true }),
        json!({ "key": "/a", "value": "1", "lease": "1234" }),
    ] {
        assert_eq!(fail(cluster, "put", wrong), "invalid_argument");
    }
    // No value is in a journal.
    for file in std::fs::read_dir(cluster.dirs.state.join("changes")).unwrap().flatten() {
        assert!(!std::fs::read_to_string(file.path()).unwrap().contains("secret-"), "{:?}", file.path());
    }
}

fn check_delete_and_undelete(cluster: &TestCluster) {
    put_many(cluster, "/app/", 300);
    let before = read_keys(cluster, "/app/");
    let dry = run(cluster, "delete", json!({ "prefix": "/app/", "dry_run": true }));
    assert!(dry["plan"][0]["reason"].as_str().unwrap().starts_with("300 keys: /app/00000, /app/00001"), "{dry}");
    assert_eq!(fail(cluster, "delete", json!({ "prefix": "/app/" })), "unexpected_count");
    assert_eq!(fail(cluster, "delete", json!({ "prefix": "/app/", "expect": 299 })), "unexpected_count");
    let deleted = run(cluster, "delete", json!({ "prefix": "/app/", "expect": 300 }));
    assert!(read_keys(cluster, "/app/").is_empty());

    // A key that another client writes, or writes and deletes, stays as it is.
    cluster.run_etcdctl(&["put", "/app/00007", "newer"]);
    cluster.run_etcdctl(&["put", "/app/00008", "newer"]);
    cluster.run_etcdctl(&["del", "/app/00008"]);
    let report = run_partly(cluster, "change undo", json!({ "id": run_id(&deleted) }));
    assert_eq!(report["steps"][0]["result"]["keys"], 298, "{report}");
    let mut expected = before.clone();
    expected.insert("/app/00007".to_owned(), json!("newer"));
    expected.remove("/app/00008");
    assert_eq!(read_keys(cluster, "/app/"), expected);

    run(cluster, "undelete", json!({ "key": "/app/00008" }));
    assert_eq!(run(cluster, "get", json!({ "key": "/app/00008" }))["value"], "newer");
    let again = run(cluster, "undelete", json!({ "key": "/app/00008" }));
    assert_eq!((again["plan"].as_array().unwrap().len(), &again["ok"]), (0, &json!(true)), "{again}");

    // The last deletion of a prefix comes back without a revision, and older ones with one.
    cluster.run_etcdctl(&["del", "/app/00001"]);
    let revision = run(cluster, "quorum", json!({}))["revision"].as_i64().unwrap();
    cluster.run_etcdctl(&["del", "--prefix", "/app/0001"]);
    run_partly(cluster, "undelete", json!({ "prefix": "/app/" }));
    assert_eq!(read_keys(cluster, "/app/").len(), 299);
    run(cluster, "undelete", json!({ "prefix": "/app/", "revision": revision - 1 }));
    assert_eq!(read_keys(cluster, "/app/").len(), 300);
    assert_eq!(fail(cluster, "undelete", json!({ "key": "/never" })), "nothing_deleted");
    assert_eq!(fail(cluster, "undelete", json!({ "key": "/never", "revision": revision })), "key_not_found");

    let deletions = run(cluster, "history", json!({ "prefix": "/app/0001", "deleted": true }));
    assert_eq!(deletions.as_array().unwrap().len(), 20, "{deletions}");
    assert!(get_column(&deletions, "change").iter().all(|change| *change == "delete"));
    let puts = run(cluster, "history", json!({ "prefix": "/app/00007" }));
    assert_eq!(get_column(&puts, "change"), ["put", "delete", "put"]);
}

fn check_leases(cluster: &TestCluster) {
    let grant = || {
        let granted = cluster.run_etcdctl(&["lease", "grant", "600"]);
        granted.split_whitespace().nth(1).unwrap().to_owned()
    };
    let kept = grant();
    let gone = grant();
    run(cluster, "put", json!({ "key": "/lease/kept", "value": "1", "lease": kept }));
    cluster.run_etcdctl(&["put", "/lease/gone", "1", "--lease", &gone]);
    run(cluster, "delete", json!({ "prefix": "/lease/" }));
    cluster.run_etcdctl(&["lease", "revoke", &gone]);
    let report = run_partly(cluster, "undelete", json!({ "prefix": "/lease/" }));
    let result = &report["steps"][0]["result"];
    assert_eq!((&result["keys"], &result["expired"]), (&json!(1), &json!(1)), "{report}");
    assert_eq!(run(cluster, "get", json!({ "key": "/lease/kept" }))["lease"], json!(kept));
    run(cluster, "undelete", json!({ "prefix": "/lease/", "without_lease": true }));
    assert_eq!(run(cluster, "get", json!({ "key": "/lease/gone" }))["lease"], Json::Null);
}

/// Several Kubernetes clusters can share an etcd, each with a storage prefix of its own. The first keys of each are
/// JSON.
fn check_other_kubernetes_prefix(cluster: &TestCluster) {
    let definition = "/tenant/1/apiextensions.k8s.io/customresourcedefinitions/databases.example.com";
    for key in [definition, "/tenant/1/namespaces/kube-system", "/tenant/1/ranges/serviceips"] {
        cluster.run_etcdctl(&["put", key, "{}"]);
    }
    let allow = json!(["kubernetes_key", "unexpected_count"]);
    for prefix in ["/tenant/1/", "/tenant/1/apiextensions.k8s.io/", "/tenant/", "/tena", "/"] {
        assert_eq!(fail(cluster, "delete", json!({ "prefix": prefix, "allow": allow })), "kubernetes_key", "{prefix}");
    }
    assert_eq!(fail(cluster, "put", json!({ "key": "/tenant/1/example.com/a/b", "value": "1" })), "kubernetes_key");
    let internal = json!({ "key": "/tenant/1/ranges/serviceips", "allow": allow });
    assert_eq!(fail(cluster, "delete", internal), "kubernetes_key");
    run(cluster, "delete", json!({ "key": definition, "allow": allow }));
    cluster.run_etcdctl(&["del", "--prefix", "/tenant/1/"]);
    assert_eq!(fail(cluster, "undelete", json!({ "prefix": "/tenant/", "allow": allow })), "kubernetes_key");
    run(cluster, "put", json!({ "key": "/tenant/2/a", "value": "1" }));
    run(cluster, "delete", json!({ "prefix": "/tenant/" }));
}

fn check_kubernetes_keys(cluster: &TestCluster) {
    for key in ["/registry/pods/a/b", "/registry/ranges/serviceips"] {
        cluster.run_etcdctl(&["put", key, "x"]);
        assert_eq!(fail(cluster, "put", json!({ "key": key, "value": "1" })), "kubernetes_key");
        assert_eq!(fail(cluster, "delete", json!({ "key": key })), "kubernetes_key");
    }
    let allow = json!(["kubernetes_key"]);
    for prefix in ["/", "/registry/", "/registry/pods/a"] {
        let args = json!({ "prefix": prefix, "allow": ["kubernetes_key", "unexpected_count"] });
        assert_eq!(fail(cluster, "delete", args), "kubernetes_key", "{prefix}");
    }
    let internal = json!({ "key": "/registry/ranges/serviceips", "allow": allow });
    assert_eq!(fail(cluster, "delete", internal), "kubernetes_key");
    let report = run(cluster, "delete", json!({ "key": "/registry/pods/a/b", "allow": allow }));
    assert_eq!(fail(cluster, "change undo", json!({ "id": run_id(&report) })), "kubernetes_key");
    assert!(report["summary"].as_str().unwrap().contains("allow"), "the remedy works: {report}");
    cluster.run_etcdctl(&["del", "--prefix", "/registry/"]);
}

/// After a compaction, only a snapshot has the old values.
fn check_compaction(cluster: &TestCluster) {
    put_many(cluster, "/old/", 20);
    let plain = run(cluster, "put", json!({ "key": "/old/00001", "value": "changed" }));
    let deleted = run(cluster, "delete", json!({ "prefix": "/old/", "expect": 20, "snapshot_first": true }));
    cluster.run_etcdctl(&["put", "/after", "1"]);
    run(cluster, "compact", json!({ "keep": 0 }));
    assert_eq!(fail(cluster, "undelete", json!({ "prefix": "/old/" })), "nothing_deleted");
    assert_eq!(fail(cluster, "change undo", json!({ "id": run_id(&plain) })), "compacted");
    run(cluster, "change undo", json!({ "id": run_id(&deleted) }));
    let restored = read_keys(cluster, "/old/");
    assert_eq!((restored.len(), &restored["/old/00001"]), (20, &json!("changed")));

    // A snapshot restores what is missing, and a warning tells where the history begins.
    run(cluster, "snapshot save", json!({ "path": "all.db" }));
    cluster.run_etcdctl(&["del", "--prefix", "/old/0000"]);
    run(cluster, "undelete", json!({ "prefix": "/old/", "snapshot": "all.db" }));
    assert_eq!(read_keys(cluster, "/old/"), restored);
    let warnings = std::cell::RefCell::new(Vec::new());
    let events = |event: &OperationEvent| {
        if let OperationEvent::Warning { message } = event {
            warnings.borrow_mut().push(message.clone());
        }
    };
    let args = json_to_record(json!({ "prefix": "/old/", "deleted": true, "since": "1d" }));
    let rows = cluster.caller.call_for_value_with_events(&cluster.profile(), "history", args, &events).unwrap();
    assert_eq!(rows.as_list().unwrap().len(), 10);
    let warnings = warnings.into_inner().join("\n");
    assert!(warnings.contains("`snapshot diff keys /") && warnings.contains("--live --prefix /old/`"), "{warnings}");
}

/// The last deletions are found behind many writes of other keys, and together if they came one by one.
#[test]
fn old_deletions_are_found() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { members: 1, ..setup.options });
        put_many(&cluster, "/app/", 300);
        for key in ["/app/00001", "/app/00002"] {
            cluster.run_etcdctl(&["del", key]);
        }
        let before = run(&cluster, "quorum", json!({}))["revision"].as_i64().unwrap();
        let writer = LoadWriter::start(&cluster, 1_000);
        wait_until("there are 500 newer revisions", || {
            let now = run(&cluster, "quorum", json!({}))["revision"].as_i64().unwrap();
            if now > before + 500 { Ok(()) } else { Err(format!("{now}")) }
        });
        writer.stop();
        let partly = cluster.run_etcdsh("undelete --prefix /app/ --profile sandbox");
        assert_eq!(read_keys(&cluster, "/app/").len(), 299);
        let oldest = format!("`--revision {}`", before - 2);
        assert!(partly.status.code() == Some(3) && partly.stderr.contains(&oldest), "{oldest}: {partly:?}");
        run(&cluster, "undelete", json!({ "prefix": "/app/", "revision": before - 2 }));
        assert_eq!(read_keys(&cluster, "/app/").len(), 300);
    });
}

#[test]
fn deletion_in_several_transactions_is_reverted_whole() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    put_many(&cluster, "/app/", 301);
    cluster.run_etcdctl(&["del", "/app/00300"]);
    let before = read_keys(&cluster, "/app/");

    let deleted = run(&cluster, "delete", json!({ "keys": Vec::from_iter(before.keys()), "expect": 300 }));
    run(&cluster, "undelete", json!({ "prefix": "/app/" }));
    assert_eq!(read_keys(&cluster, "/app/"), before);

    // Keys that have their old values again leave nothing to undo, unlike one with another value.
    assert_eq!(run(&cluster, "change undo", json!({ "id": run_id(&deleted) }))["changed"], false);
    cluster.run_etcdctl(&["put", "/app/00007", "newer"]);
    run_partly(&cluster, "change undo", json!({ "id": run_id(&deleted) }));
}

#[test]
fn times_select_revisions() {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { members: 1, ..setup.options });
        assert_eq!(fail(&cluster, "get", json!({ "key": "/a", "at": "1hr" })), "time_unknown");
        cluster.run_etcdctl(&["put", "/a", "old"]);
        cluster.run_etcdctl(&["put", "/same", "old"]);
        let id = run(&cluster, "quorum", json!({}))["cluster_id"].as_str().unwrap().to_owned();
        let revision = run(&cluster, "quorum", json!({}))["revision"].as_i64().unwrap();
        // As if a change had recorded the revision two hours ago.
        let file = cluster.dirs.state.join("beacons").join(format!("{id}.txt"));
        let old = format_rfc3339(UtcTimestamp::now().0 - 2 * 3_600_000_000_000);
        std::fs::write(file, format!("{old} {revision}\n")).unwrap();
        cluster.run_etcdctl(&["put", "/a", "new"]);
        cluster.run_etcdctl(&["put", "/b", "1"]);
        assert_eq!(run(&cluster, "get", json!({ "key": "/same", "at": "1hr" }))["value"], "old");
        assert_eq!(run(&cluster, "keys", json!({ "from": "/c", "at": "90min" })).as_array().unwrap().len(), 1);

        // The writes may have come before or after that time.
        let doubt = cluster.call("get", json!({ "key": "/a", "at": "1hr" })).unwrap_err();
        assert!(doubt.to_string().ends_with(&format!(": {} (put /a)", revision + 1)), "{doubt}");
        assert!(doubt.help().unwrap().contains(&format!("`--revision {revision}`")), "{doubt:?}");
        for name in ["keys", "ls", "hash"] {
            assert_eq!(fail(&cluster, name, json!({ "at": "90min" })), "time_unknown", "{name}");
        }
        assert_eq!(fail(&cluster, "get", json!({ "key": "/a", "at": "3hr" })), "time_unknown");
        assert_eq!(fail(&cluster, "get", json!({ "key": "/a", "at": "1hr", "revision": 2 })), "invalid_argument");
        cluster.run_etcdctl(&["del", "/a"]);
        let watched = run(&cluster, "watch", json!({ "prefix": "/", "at": "1hr", "limit": 3 }));
        assert_eq!(get_column(&watched, "change"), ["put", "put", "delete"]);
        assert_eq!(fail(&cluster, "watch", json!({ "key": "/a", "at": "1hr", "revision": 2 })), "invalid_argument");
        let changes = run(&cluster, "history", json!({ "prefix": "/", "since": "1hr" }));
        assert_eq!(get_column(&changes, "change"), ["put", "put", "delete"]);
        assert_eq!(fail(&cluster, "undelete", json!({ "key": "/a", "at": "1hr" })), "time_unknown");

        // The sample of the first read is from before this deletion.
        cluster.run_etcdctl(&["del", "/same"]);
        run(&cluster, "undelete", json!({ "key": "/same", "at": "1hr" }));
        assert_eq!(run(&cluster, "get", json!({ "key": "/same" }))["value"], "old");
    });
}

/// Another client writes all the time. None of its writes is lost, neither by a deletion nor by a restoration.
#[test]
fn writes_of_other_clients_survive() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { members: 1, ..setup.options });
        put_many(&cluster, "/app/", 3_000);
        let is_done = AtomicBool::new(false);
        let written = std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut written = Vec::new();
                while !is_done.load(Ordering::SeqCst) {
                    let key = format!("/app/{:05}", written.len() * 37 % 3_000);
                    cluster.run_etcdctl(&["put", &key, &format!("other{}", written.len())]);
                    written.push(key);
                }
                written
            });
            for _ in 0..5 {
                let count = read_keys(&cluster, "/app/").len();
                match cluster.call("delete", json!({ "prefix": "/app/", "expect": count })) {
                    Ok(deleted) => {
                        // It leaves out the keys that the other client has written since.
                        if let Err(error) = cluster.call("change undo", json!({ "id": run_id(&deleted) })) {
                            assert_eq!(error.code(), "partly_done", "{error:?}");
                        }
                    }
                    Err(error) => assert!(["keys_changed", "unexpected_count"].contains(&error.code()), "{error:?}"),
                }
            }
            is_done.store(true, Ordering::SeqCst);
            writer.join().unwrap()
        });
        let now = read_keys(&cluster, "/app/");
        assert_eq!(now.len(), 3_000);
        let last: BTreeMap<&String, usize> = written.iter().enumerate().map(|(number, key)| (key, number)).collect();
        for (key, number) in last {
            assert_eq!(now[key], json!(format!("other{number}")), "{key}");
        }
    });
}
