//! Backups of a cluster that lost its data, and backups that are corrupt.

use std::cell::RefCell;

use etcdsh_core::error::SendState;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_core::units::{UtcTimestamp, format_rfc3339};
use etcdsh_tests::fake_etcd::wire::SnapshotMessage;
use etcdsh_tests::fake_etcd::{AnswerStep, FakeEtcd, send_step, snapshot_messages};
use etcdsh_tests::s3::{S3Proxy, S3Server};
use etcdsh_tests::{
    TestCaller, TestCluster, get_column, json_to_record, value_to_json as shown, wait_until, without_tls,
};
use h2::Reason;
use serde_json::{Value as Json, json};

use crate::backup::run_and_list::{list_backups, run_backup};
use crate::files::offline::{save_snapshot, start_with_data};
use etcdsh_tests::failures::{error_text, file_names, test_profile};
use etcdsh_tests::fake_etcd::server_url;

/// Calls an operation, and returns its answer and its warnings.
fn call_with_warnings(cluster: &TestCluster, name: &str, args: Json) -> (Json, Vec<String>) {
    let warnings = RefCell::new(Vec::new());
    let events = |event: &OperationEvent| {
        if let OperationEvent::Warning { message } = event {
            warnings.borrow_mut().push(message.clone());
        }
    };
    let answer = cluster.caller.call_for_value_with_events(&cluster.profile(), name, json_to_record(args), &events);
    (shown(&answer.unwrap_or_else(|error| panic!("{}", error_text(&error)))), warnings.into_inner())
}

/// Checks that the only warning names this backup, its revision, and the lower revision of the newest one.
fn check_warning(warnings: &[String], old: &Json, newest: &Json) {
    let [warning] = warnings else { panic!("{warnings:?}") };
    let data = [
        old["path"].as_str().unwrap().to_owned(),
        format!("has revision {},", old["revision"]),
        format!("has only {}:", newest["revision"]),
    ];
    assert!(data.iter().all(|part| warning.contains(part)), "{data:?}: {warning}");
}

#[test]
fn the_last_backup_before_a_data_loss_is_kept() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directory = cluster.home().join("backups");
    (0..20).for_each(|key| drop(cluster.run_etcdctl(&["put", &format!("/k/{key}"), "v"])));
    let rules = || json!({ "folder": directory, "keep_last": 1, "keep_daily": 7 });
    let good = run_backup(&cluster, &directory, rules())["saved"].clone();
    cluster.kill(&["infra1"]);
    cluster.wipe("infra1");
    cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
    wait_until("it serves", || cluster.call("quorum", json!({})).map_err(|error| error_text(&error)));
    let mut dry = rules();
    dry["dry_run"] = json!(true);
    let (report, warnings) = call_with_warnings(&cluster, "backup run", dry);
    assert_eq!((&report["removed"], &report["kept"], warnings.len()), (&json!([]), &json!([good]), 1), "{report}");
    let mut last = Json::Null;
    for run in 0..3 {
        let (report, warnings) = call_with_warnings(&cluster, "backup run", rules());
        let saved = &report["saved"];
        assert_eq!(saved["cluster_id"], good["cluster_id"]);
        assert_eq!(report["kept"], json!([saved, good]), "{run}: {report}");
        check_warning(&warnings, &good, saved);
        last = saved.clone();
    }
    // `backup list` warns too.
    let (rows, warnings) =
        call_with_warnings(&cluster, "backup list", json!({ "folder": directory, "at": last["time"] }));
    assert_eq!(rows, json!([last]));
    check_warning(&warnings, &good, &last);
    // The cluster reaches a higher revision with another history, as another cluster with the same ID would.
    (0..25).for_each(|key| drop(cluster.run_etcdctl(&["put", &format!("/k/{key}"), "new"])));
    let (report, warnings) = call_with_warnings(&cluster, "backup run", rules());
    assert_eq!((&report["removed"], &report["kept"]), (&json!([last]), &json!([report["saved"], good])), "{report}");
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    // The backup is valid, so there is nothing to verify.
    assert!(warning.contains(good["path"].as_str().unwrap()) && !warning.contains("snapshot verify"), "{warning}");
}

/// The hashes in the metadata cannot tell this from a member that has not finished the compaction.
#[test]
fn a_compacted_backup_is_kept_if_the_same_keys_were_written_again() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directory = cluster.home().join("backups");
    let write =
        |count, value| (0..count).for_each(|at| drop(cluster.run_etcdctl(&["put", &format!("/k/{}", at % 2), value])));
    let save = || call_with_warnings(&cluster, "backup run", json!({ "folder": directory, "keep_last": 1 })).0;
    write(8, "old");
    let first = save();
    cluster.run_etcdctl(&["compact", "--physical", "7"]);
    let compacted = save();
    assert_eq!(compacted["removed"], json!([first["saved"]]), "{compacted}");
    cluster.kill(&["infra1"]);
    cluster.wipe("infra1");
    cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
    cluster.wait_for_leader();
    write(10, "new");
    let report = save();
    assert_eq!(report["kept"], json!([report["saved"], compacted["saved"]]), "{report}");
    assert_eq!(report["verdict"], "warning", "{report}");
}

#[test]
fn a_corrupt_backup_is_kept_with_a_warning() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directory = cluster.home().join("backups");
    cluster.run_etcdctl(&["put", "/k", "value 2"]);
    let old = run_backup(&cluster, &directory, json!({}))["saved"]["path"].as_str().unwrap().to_owned();
    let mut bytes = std::fs::read(&old).unwrap();
    let value = bytes.windows(7).position(|window| window == b"value 2").unwrap();
    bytes[value] ^= 1;
    std::fs::write(&old, &bytes).unwrap();
    let (report, warnings) = call_with_warnings(&cluster, "backup run", json!({ "folder": directory, "keep_last": 1 }));
    assert_eq!((&report["removed"], &report["kept"][1]["path"]), (&json!([]), &json!(old)), "{report}");
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(warning.contains(&old) && warning.contains("snapshot verify"), "{warning}");
}

#[test]
fn the_time_of_a_backup_is_not_before_its_data() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directory = cluster.home().join("backups");
    cluster.run_etcdctl(&["put", "/k", "bad"]);
    let written = format_rfc3339(UtcTimestamp::now().0);
    run_backup(&cluster, &directory, json!({}));
    assert_eq!(list_backups(&cluster, &directory, json!({ "at": written })), json!([]));
}

#[test]
fn an_interrupted_backup_leaves_no_file() {
    let server = FakeEtcd::new();
    let caller = TestCaller::new();
    let pieces = snapshot_messages();
    server.set_answer(
        "Snapshot",
        pieces.iter().take(2).map(send_step).chain([AnswerStep::Reset(Reason::INTERNAL_ERROR)]),
    );
    let directory = caller.home().join("backups");
    let error =
        caller.call(&test_profile(&caller, &server_url(&server), &[]), "backup run", json!({ "folder": directory }));
    let error = error.unwrap_err();
    assert_eq!((error.send_state(), error.outcome_text()), (Some(SendState::Maybe), None), "{}", error_text(&error));
    assert_eq!(file_names(&directory).iter().filter(|name| !name.ends_with(".lock")).count(), 0);
}

/// Returns the steps that send a database with its SHA-256.
fn send_database(data: &[u8]) -> Vec<AnswerStep> {
    let sum = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, data);
    [data, sum.as_ref()].map(|blob| send_step(&SnapshotMessage { blob: blob.to_vec(), ..Default::default() })).into()
}

#[test]
fn an_upload_begins_with_the_snapshot_and_ends_only_after_its_check() {
    let etcd = FakeEtcd::new();
    let store = S3Server::start();
    let mut caller = TestCaller::new();
    let proxy = S3Proxy::start(&store);
    let rest = std::sync::Arc::new(tokio::sync::Notify::new());
    let variables = proxy.variables();
    let read = move |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.clone());
    caller.dirs = caller.dirs.clone().with_variables(read);
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "/k", "value 2"]);
    let mut data = std::fs::read(save_snapshot(&cluster, "good.db")).unwrap();
    data.truncate(data.len() - 32);
    // Each value gets a length beyond the end of its row. The SHA-256 is right.
    let dirs: Vec<_> = (1..data.len() - 7).filter(|at| &data[*at..at + 7] == b"value 2").collect();
    dirs.iter().for_each(|at| data[at - 1] = 100);
    data.resize(10 << 20, 0);
    let sum = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &data);
    let send = |blob: &[u8], left: u64| {
        send_step(&SnapshotMessage { blob: blob.to_vec(), remaining: left << 20, ..Default::default() })
    };
    let mut steps: Vec<_> = data.chunks(1 << 20).zip((0..10).rev()).map(|(blob, left)| send(blob, left)).collect();
    steps.extend([AnswerStep::Hold(rest.clone()), send(sum.as_ref(), 0)]);
    etcd.set_answer("Snapshot", steps);
    // The snapshot ends only when a part of it is on its way.
    proxy.set_rule(move |request| request.target.contains("partNumber=").then(|| rest.notify_one()).and(None));
    let profile = test_profile(&caller, &server_url(&etcd), &[]);
    let error = caller.call(&profile, "backup run", json!({ "folder": "s3://bucket/prod" })).unwrap_err();
    assert_eq!(error.code(), "backup_unsound", "{}", error_text(&error));
    assert_eq!((store.list_names("s3://bucket/prod").len(), store.count_uploads("bucket")), (0, 0));
}

#[test]
fn corrupt_snapshots_replace_no_valid_backup_and_do_not_accumulate() {
    let server = FakeEtcd::new();
    let caller = TestCaller::new();
    let directory = caller.home().join("backups");
    let mut data = std::fs::read(save_snapshot(&start_with_data("3.6", SandboxOptions::default()), "good.db")).unwrap();
    data.truncate(data.len() - 32);
    let profile = test_profile(&caller, &server_url(&server), &[]);
    let back_up = |rules: Json| {
        let mut args = json!({ "folder": directory });
        args.as_object_mut().unwrap().extend(rules.as_object().unwrap().clone());
        caller.call(&profile, "backup run", args)
    };
    server.set_answer("Snapshot", send_database(&data));
    let valid = [(); 2].map(|()| back_up(json!({})).unwrap()["saved"].clone());
    // Each value gets a length beyond the end of its row.
    let dirs: Vec<_> = (1..data.len() - 7).filter(|at| &data[*at..at + 7] == b"value 2").collect();
    dirs.iter().for_each(|at| data[at - 1] = 100);
    server.set_answer("Snapshot", send_database(&data));
    for run in 0..4 {
        let error = back_up(json!({ "keep_last": 2 })).unwrap_err();
        assert_eq!(error.code(), "backup_unsound", "{run}: {}", error_text(&error));
        let snapshots = file_names(&directory).iter().filter(|name| name.ends_with(".db")).count();
        assert_eq!(snapshots, 3, "{run}: {:?}", file_names(&directory));
    }
    let rows = caller.call(&profile, "backup list", json!({ "folder": directory })).unwrap();
    assert_eq!(get_column(&rows, "verified"), [false, true, true], "{rows}");
    // `--at` returns the last valid backup before that time.
    let warnings = RefCell::new(Vec::new());
    let events = |event: &OperationEvent| {
        if let OperationEvent::Warning { message } = event {
            warnings.borrow_mut().push(message.clone());
        }
    };
    let args = json_to_record(json!({ "folder": directory, "at": format_rfc3339(UtcTimestamp::now().0) }));
    let found = shown(&caller.call_for_value_with_events(&profile, "backup list", args, &events).unwrap());
    assert_eq!(found, json!([valid[1]]));
    let warnings = warnings.into_inner();
    assert!(matches!(&warnings[..], [only] if only.contains(rows[0]["path"].as_str().unwrap())), "{warnings:?}");
}
