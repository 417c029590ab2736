//! `watch` on real clusters, through restarts of their members, and in all front ends.

use std::collections::HashMap;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use etcdsh_core::catalogue::find_entry;
use etcdsh_core::data_source::DataSource;
use etcdsh_core::error::Result;
use etcdsh_core::frontend::blocking::OperationCall;
use etcdsh_core::profile::Profile;
use etcdsh_core::report::OperationOutput;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_core::stream::ValueStream;
use etcdsh_tests::load::{LoadWriter, WriteLog, WriteRecord};
use etcdsh_tests::{
    ETCD_VERSIONS, ProgramOutput, TestCluster, VersionSetup, get_column, is_full_run, json_to_record, run_on_versions,
    shared_runner, value_to_json, wait_until_within, with_tls, without_tls,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

use etcdsh_tests::failures::error_text;

/// The writes per second during the restarts.
const RATE: u32 = 1_000;
/// The duration of the load. `cargo xtask test --full` takes the long one.
const LOAD: [Duration; 2] = [Duration::from_secs(8), Duration::from_secs(60)];
/// The last key, after which a reader stops.
const END: &str = "load/end";

/// Starts a watch. It returns once the watch sees all further changes.
fn start_watch(cluster: &TestCluster, profile: Profile, args: Json) -> Result<ValueStream> {
    let answer = shared_runner().run_call(OperationCall {
        source: Some(DataSource::Cluster(profile)),
        ..OperationCall::new(find_entry("watch").unwrap(), json_to_record(args), &cluster.dirs)
    })?;
    match answer {
        OperationOutput::Stream(rows) => Ok(rows),
        OperationOutput::Value(value) => panic!("{value:?}"),
    }
}

/// Reads the rows up to the last key in the background.
fn read_until_end(rows: ValueStream) -> JoinHandle<Vec<Json>> {
    std::thread::spawn(move || {
        let rows = rows.map(|row| value_to_json(&row.unwrap_or_else(|error| panic!("{}", error_text(&error)))));
        rows.take_while(|row| row["key"] != END).collect()
    })
}

/// Checks that each write is there once and in order. Each put of a key increases its version by one, so no change is
/// missing, not even a write without an answer.
fn check_changes(rows: &[Json], log: &WriteLog) {
    let mut last = 0;
    let mut versions = HashMap::new();
    let mut revisions = HashMap::new();
    for row in rows {
        let revision = row["revision"].as_i64().unwrap();
        let version = row["version"].as_i64().unwrap();
        assert!(revision > last, "revision {revision} follows {last}");
        last = revision;
        let before = versions.insert(row["key"].as_str().unwrap(), version).unwrap_or_default();
        assert_eq!(version, before + 1, "{row}");
        assert!(revisions.insert(row["value"].as_str().unwrap(), revision).is_none(), "{row} is there twice");
    }
    for write in log.acknowledged_writes() {
        assert_eq!(revisions.get(write.value.as_str()).copied(), WriteRecord::revision(write), "{write:?}");
    }
}

/// The task: 1,000 writes a second for a minute, and two restarts of the member that serves the watch.
#[test]
fn watch_under_load_has_every_change_once_through_restarts() {
    // One version after the other, because each writer needs the whole machine.
    for version in ETCD_VERSIONS {
        run_on_versions(&[version], check_watch_under_load);
    }
}

fn check_watch_under_load(setup: VersionSetup) {
    let cluster = TestCluster::start(setup.version, setup.options);
    // The watch prefers the first endpoint that serves.
    let profile = cluster.profile_of_members(&["infra1", "infra2", "infra3"]);
    let reader = read_until_end(start_watch(&cluster, profile, json!({ "prefix": "load/" })).unwrap());
    let writer = LoadWriter::start(&cluster, RATE);
    let start = Instant::now();
    let duration = LOAD[usize::from(is_full_run())];
    for (number, member) in ["infra1", "infra2"].into_iter().enumerate() {
        let at = duration / 3 * u32::try_from(number + 1).unwrap();
        wait_until_within(duration, "the time of the restart", || {
            if start.elapsed() >= at { Ok(()) } else { Err(String::new()) }
        });
        cluster.kill(&[member]);
        cluster.call("sandbox restart", json!({ "member": member })).unwrap();
        writer.wait_for_writes();
    }
    wait_until_within(
        duration * 2,
        "the end",
        || {
            if start.elapsed() >= duration { Ok(()) } else { Err(String::new()) }
        },
    );
    let log = writer.stop();
    cluster.run_etcdctl(&["put", END, ""]);
    let rows = reader.join().unwrap();
    eprintln!(
        "etcd {}: {} changes in {:?}, {:.0} acknowledged writes a second, longest pause {:?}",
        setup.version,
        rows.len(),
        start.elapsed(),
        log.rate(),
        log.longest_gap()
    );
    check_changes(&rows, &log);
}

/// The only member is away for a while, so the watch waits for it.
#[test]
fn watch_returns_changes_of_keys_prefixes_and_revisions() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { members: 1, ..setup.options });
        let watch = |args: Json| start_watch(&cluster, cluster.profile(), args);
        let read = |args: Json| -> Vec<Json> { watch(args).unwrap().map(|row| value_to_json(&row.unwrap())).collect() };
        let mut key = watch(json!({ "key": "/a", "limit": 3, "previous": true })).unwrap();
        cluster.run_etcdctl(&["put", "/a", "one"]);
        cluster.run_etcdctl(&["put", "/ab", "other"]);
        let first = value_to_json(&key.next().unwrap().unwrap());
        assert_eq!((&first["revision"], &first["value"], &first["previous"]), (&json!(2), &json!("one"), &json!(null)));
        // Between two changes, the member restarts. The watch misses nothing.
        cluster.kill(&["infra1"]);
        cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
        cluster.run_etcdctl(&["put", "/a", "two"]);
        cluster.run_etcdctl(&["del", "/a"]);
        let rest: Vec<Json> = key.map(|row| value_to_json(&row.unwrap())).collect();
        assert_eq!(get_column(&json!(rest), "change"), ["put", "delete"]);
        assert_eq!(get_column(&json!(rest), "previous"), ["one", "two"]);
        assert_eq!(get_column(&json!(rest), "value"), [&json!("two"), &json!(null)]);

        // All changes of a transaction have one revision.
        cluster.put_hundred("x");
        let from_start = read(json!({ "prefix": "", "revision": 2, "limit": 104 }));
        let revisions = get_column(&json!(from_start), "revision").into_iter().cloned().collect::<Vec<_>>();
        assert_eq!((revisions.len(), &revisions[..5]), (104, &[2, 3, 4, 5, 6].map(Json::from)[..]));
        assert!(revisions[4..].iter().all(|revision| *revision == 6));
        assert_eq!(read(json!({ "key": "/none", "duration": "300ms" })), [Json::Null; 0]);
        assert_eq!(read(json!({ "key": "/none", "limit": 0 })), [Json::Null; 0]);

        // What was compacted is an error, and never a gap.
        cluster.run_etcdctl(&["put", "/a", "three"]);
        cluster.run_etcdctl(&["compact", "5"]);
        for (revision, code) in [(2, "compacted"), (5, "compacted"), (99, "future_revision")] {
            let error = watch(json!({ "key": "/a", "revision": revision })).unwrap_err();
            assert_eq!(error.code(), code, "{}", error_text(&error));
        }
        assert_eq!(read(json!({ "key": "/a", "revision": 6, "limit": 1 }))[0]["value"], "three");
    });
}

#[test]
fn lost_cluster_ends_the_watch() {
    let options = without_tls(1);
    let cluster = TestCluster::start("3.6", options);
    let mut rows = start_watch(&cluster, cluster.profile(), json!({ "prefix": "", "wait": "2s" })).unwrap();
    cluster.run_etcdctl(&["put", "/a", "1"]);
    assert!(rows.next().unwrap().is_ok());
    cluster.kill(&["infra1"]);
    let start = Instant::now();
    let error = rows.next().unwrap().unwrap_err();
    // It waited for the member, and says how to continue.
    assert!(start.elapsed() >= Duration::from_secs(1), "{:?}", start.elapsed());
    assert!(error.help().unwrap().contains("--revision 3"), "{}", error_text(&error));
    assert!(rows.next().is_none());

    // A new cluster in its place has other data, even if it has the same ID.
    cluster.call("sandbox restart", json!({})).unwrap();
    let mut rows = start_watch(&cluster, cluster.profile(), json!({ "prefix": "" })).unwrap();
    cluster.run_etcdctl(&["put", "/a", "2"]);
    assert!(rows.next().unwrap().is_ok());
    cluster.kill(&["infra1"]);
    cluster.wipe("infra1");
    cluster.call("sandbox restart", json!({})).unwrap();
    let error = rows.next().unwrap().unwrap_err();
    assert!(["revision_lost", "cluster_mismatch"].contains(&error.code()), "{}", error_text(&error));
}

#[test]
fn front_ends_show_each_change_at_once() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    for args in [&["watch", "/a"][..], &["watch", "/a", "-o", "jsonl"], &["watch", "/a", "-o", "csv"]] {
        let mut command = cluster.etcdsh_command();
        command.env("ETCDSH_PROFILE", "sandbox").args(args).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        // The program does not say when its watch has begun, so the key changes until a line arrives.
        let (sender, received) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let line = lines.find_map(|line| line.ok().filter(|line| line.contains("a value")));
            let _ = sender.send(line);
            lines.for_each(drop);
        });
        wait_until_within(Duration::from_secs(30), "a change is shown", || {
            cluster.run_etcdctl(&["put", "/a", "a value"]);
            let line = received.recv_timeout(Duration::from_millis(500)).map_err(|error| error.to_string());
            line.map(|line| assert!(line.is_some()))
        });
        kill_process(Pid::from_child(&child), Signal::INT).unwrap();
        let output = ProgramOutput::wait_with_timeout(child, Duration::from_secs(60));
        assert_eq!((output.status.code(), output.stderr.as_str()), (Some(130), ""), "{args:?}");
    }
    for revision in [2, 3] {
        let nu = format!("etcd watch /a --revision {revision} --limit 1 --profile sandbox | to json");
        let nu = cluster.run_nu(&nu).parse_json();
        assert_eq!(nu[0]["revision"], revision, "{nu}");
        let script = format!("etcd.watch(\"/a\", #{{ revision: {revision}, limit: 1 }}).to_array()");
        let mut rhai = cluster.etcdsh_command();
        let rhai = rhai.env("ETCDSH_PROFILE", "sandbox").args(["eval", "-o", "json", &script]);
        assert_eq!(ProgramOutput::run(rhai).parse_json()[0]["revision"], revision);
    }
}
