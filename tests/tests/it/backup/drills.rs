//! `snapshot drill` with real etcd: the restored cluster is checked, and nothing of it is left.

use std::path::{Path, PathBuf};

use etcdsh_core::context::CancelToken;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{
    CrashOutcome, ETCD_VERSIONS, TestCluster, find_etcd, json_to_record, run_on_versions, wait_until, without_tls,
};
use serde_json::{Value as Json, json};

use crate::files::offline::{save_snapshot, start_with_data};
use etcdsh_tests::failures::{error_fields, error_text, file_names};

/// The checks of a drill with comparable hashes.
const CHECKS: [&str; 7] = ["healthy", "hash", "keys", "users", "roles", "leases", "write"];

/// Adds all etcd versions to the user's directories.
fn with_all_versions(mut cluster: TestCluster) -> TestCluster {
    let all = cluster.tools.search_path();
    cluster.caller.dirs.etcd.extend(std::env::split_paths(&all));
    cluster
}

fn start_plain_member(version: &str) -> TestCluster {
    with_all_versions(TestCluster::start(version, without_tls(1)))
}

/// Returns a column.
fn owned_column(rows: &Json, name: &str) -> Vec<Json> {
    etcdsh_tests::get_column(rows, name).into_iter().cloned().collect()
}

/// Checks that no drill left a cluster.
fn check_nothing_left(cluster: &TestCluster) {
    let left = file_names(&cluster.caller.dirs.sandbox_dir());
    assert!(left.iter().all(|name| ["sandbox", ".sandbox.lock"].contains(&name.as_str())), "{left:?}");
}

fn run_drill(cluster: &TestCluster, args: Json) -> Json {
    let report = cluster.call("snapshot drill", args).unwrap_or_else(|error| panic!("{}", error_text(&error)));
    check_nothing_left(cluster);
    report
}

/// Runs a drill that has to succeed, and returns its checks.
fn run_successful_drill(cluster: &TestCluster, args: Json) -> Vec<Json> {
    let report = run_drill(cluster, args);
    assert_eq!(report["ok"], true, "{report}");
    assert!(report["recovery"].as_i64() > Some(0) && report["took"].as_i64() >= report["recovery"].as_i64());
    owned_column(&report["checks"], "check")
}

#[test]
fn a_drill_succeeds_with_each_version() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let cluster = with_all_versions(start_with_data(setup.version, setup.options));
        // The drill chooses its etcd by the storage version.
        cluster.wait_for_storage_version();
        let file = save_snapshot(&cluster, "drill.db");
        let members = if setup.version == "3.6" { 3 } else { 1 };
        let report = run_drill(&cluster, json!({ "file": file, "members": members }));
        assert_eq!((&report["ok"], &report["target_version"]), (&json!(true), &Json::Null), "{report}");
        assert!(report["etcd"].as_str().unwrap().starts_with(setup.version), "{report}");
        assert_eq!(owned_column(&report["checks"], "check"), CHECKS);
        let expected = owned_column(&report["checks"], "expected");
        let of_filled = ["21", "1", "2", "1"].map(|count| json!(count));
        if setup.version == "3.6" {
            assert_eq!(expected[2..6], of_filled, "{report}");
        }
        // The restored cluster has authentication.
        if setup.version == "3.6" {
            cluster.run_etcdctl(&["user", "add", "root:secret"]);
            cluster.run_etcdctl(&["user", "grant-role", "root", "root"]);
            cluster.run_etcdctl(&["auth", "enable"]);
            let args = ["--user", "root:secret", "snapshot", "save"];
            let file = cluster.home().join("auth.db");
            cluster.run_etcdctl(&[&args[..], &[file.to_str().unwrap()]].concat());
            assert_eq!(run_successful_drill(&cluster, json!({ "file": file })), CHECKS);
            cluster.run_etcdctl(&["--user", "root:secret", "auth", "disable"]);
        }
        // This compaction removes the newest revision in some versions.
        cluster.run_etcdctl(&["del", "/k/big"]);
        let revision = cluster.observe().unwrap().newest_revision().unwrap().to_string();
        cluster.run_etcdctl(&["compact", &revision]);
        let checks = run_successful_drill(&cluster, json!({ "file": save_snapshot(&cluster, "edge.db") }));
        assert!([json!("hash"), json!("contents")].contains(&checks[1]), "{checks:?}");
    });
}

#[test]
fn a_drill_converts_the_data_for_another_version() {
    run_on_versions(&["3.4", "3.7"], |setup| {
        let cluster = with_all_versions(start_with_data(setup.version, without_tls(3)));
        if setup.version == "3.7" {
            cluster.wait_for_storage_version();
        }
        let file = save_snapshot(&cluster, "other.db");
        let newer = setup.version == "3.7";
        for (version, target) in [("3.4", "3.5.0"), ("3.5", "3.5.0"), ("3.6", "3.6.0"), ("3.7", "")] {
            if version == setup.version || etcdsh_tests::unless_skipped(|| find_etcd(version)).is_none() {
                continue;
            }
            let report = run_drill(&cluster, json!({ "file": file, "etcd": version }));
            assert_eq!(report["ok"], true, "{report}");
            assert!(report["etcd"].as_str().unwrap().starts_with(version), "{report}");
            let target = if newer { json!(target) } else { Json::Null };
            assert_eq!(report["target_version"], target, "{report}");
        }
    });
}

#[test]
fn a_drill_accepts_restored_and_stopped_data_dirs() {
    let cluster = start_plain_member("3.6");
    cluster.put_each((0..30).map(|number| (format!("/k/{number:02}"), "v".to_owned())));
    // The lease expires before the drill.
    let granted = cluster.run_etcdctl(&["lease", "grant", "1"]);
    cluster.run_etcdctl(&["put", "/leased", "v", "--lease", granted.split_whitespace().nth(1).unwrap()]);
    let file = save_snapshot(&cluster, "backup.db");
    assert_eq!(run_successful_drill(&cluster, json!({ "file": file })), CHECKS);
    let data_dir = cluster.home().join("bumped");
    let args = json!({
        "file": file, "name": "a", "initial_cluster": ["a=http://127.0.0.1:1"], "initial_advertise_peer_urls": ["http://127.0.0.1:1"],
        "data_dir": data_dir, "bump_revision": 1000, "mark_compacted": true,
    });
    cluster.call("snapshot restore", args).unwrap_or_else(|error| panic!("{}", error_text(&error)));
    let report = run_drill(&cluster, json!({ "file": data_dir }));
    assert_eq!((&report["ok"], report["revision"].as_i64() > Some(1000)), (&json!(true), true), "{report}");
    // A data directory without keys.
    let empty = start_plain_member("3.6");
    let data_dir = empty.sandbox.directory().join("infra1.data");
    empty.call("sandbox stop", json!({ "keep": true })).unwrap();
    assert_eq!(run_successful_drill(&empty, json!({ "file": data_dir }))[0], "healthy");
}

#[test]
fn a_drill_rejects_the_same_files_as_a_restore() {
    let cluster = start_plain_member("3.6");
    cluster.run_etcdctl(&["put", "/k", "v"]);
    let file = save_snapshot(&cluster, "backup.db");
    let whole = std::fs::read(&file).unwrap();
    let report = run_drill(&cluster, json!({ "file": file }));
    let verified = cluster.call("snapshot verify", json!({ "file": file })).unwrap();
    assert_eq!(
        (&report["data_sha256"], report["data_sha256"].is_string()),
        (&verified["data_sha256"], true),
        "{report}"
    );
    // The file has a byte less, and then a byte more.
    for bytes in [whole[..whole.len() - 1].to_vec(), [&whole[..], b"\n"].concat()] {
        std::fs::write(&file, &bytes).unwrap();
        let spec = json!({ "file": file, "data_dir": cluster.home().join("new"), "allow": ["member_answers"] });
        let refused = [("snapshot drill", json!({ "file": file })), ("snapshot restore", spec.clone())]
            .map(|(name, args)| error_text(&cluster.call(name, args).unwrap_err()));
        assert!(refused[0].starts_with("length_odd: ") && refused[0] == refused[1], "{refused:?}");
        let error = cluster.caller.call_on_file(&file, "keys", json!({})).unwrap_err();
        assert_eq!((error.code(), error.argument_name()), ("length_odd", Some("db")), "{}", error_text(&error));
        let verified = cluster.call("snapshot verify", json!({ "file": file })).unwrap();
        let codes = owned_column(&verified["findings"], "code");
        assert_eq!((&verified["verdict"], codes), (&json!("damaged"), vec![json!("length_odd")]), "{verified}");
        let skipping = json!({ "skip_hash_check": true });
        let spec = spec.as_object().unwrap().clone().into_iter().chain(skipping.as_object().unwrap().clone());
        cluster.call("snapshot restore", Json::Object(spec.collect())).unwrap();
        std::fs::remove_dir_all(cluster.home().join("new")).unwrap();
    }
    check_nothing_left(&cluster);
    // Without a SHA-256 the file may be the database of a member.
    std::fs::write(&file, &whole[..whole.len() - 32]).unwrap();
    let warnings = std::cell::RefCell::new(Vec::new());
    let events = |event: &OperationEvent| {
        if let OperationEvent::Warning { message } = event {
            warnings.borrow_mut().push(message.clone());
        }
    };
    let args = json_to_record(json!({ "file": file }));
    let report =
        cluster.caller.call_for_value_with_events(&cluster.profile(), "snapshot drill", args, &events).unwrap();
    let report = etcdsh_tests::value_to_json(&report);
    assert_eq!((&report["ok"], &report["data_sha256"]), (&json!(true), &Json::Null), "{report}");
    let warnings = warnings.into_inner();
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(warning.contains(file.to_str().unwrap()) && warning.contains("--skip-hash-check"), "{warning}");
}

#[test]
fn a_drill_of_a_full_database_succeeds() {
    let flags = vec!["--quota-backend-bytes=2097152".to_owned()];
    let options = SandboxOptions { members: 1, tls: false, flags, ..SandboxOptions::default() };
    let cluster = with_all_versions(TestCluster::start("3.6", options));
    let put = |round: usize| cluster.run_etcdctl_with_input(&["put", "big"], &round.to_string().repeat(1 << 18));
    assert!((10..60).any(|round| put(round).is_err()));
    assert!(cluster.call("alarm list", json!({})).unwrap().to_string().contains("nospace"));
    assert_eq!(run_successful_drill(&cluster, json!({ "file": save_snapshot(&cluster, "full.db") })), CHECKS);
}

#[test]
fn a_failed_drill_leaves_nothing() {
    let cluster = start_plain_member("3.6");
    for round in 0..20 {
        cluster.run_etcdctl(&["put", "/k", &format!("value {round}")]);
    }
    let file = save_snapshot(&cluster, "good.db");
    let corrupt = cluster.home().join("damaged.db");
    let mut bytes = std::fs::read(&file).unwrap();
    let value = bytes.windows(7).position(|window| window == b"value 2").unwrap();
    bytes[value] ^= 1;
    std::fs::write(&corrupt, bytes).unwrap();
    let ends = write_fake_etcd(&cluster, "ends", "echo this etcd does not like it: $*; exit 3");
    let failed = |args: Json| {
        let error = cluster.call("snapshot drill", args).unwrap_err();
        check_nothing_left(&cluster);
        error
    };
    for (args, fields, data) in [
        (json!({ "file": "/none.db", "etcd": "2.3" }), "etcd_not_found, argument etcd", "2.3"),
        (json!({ "file": "/none.db", "etcd": "" }), "invalid_argument, argument etcd", "3.6"),
        (json!({ "file": "/none.db", "members": -1 }), "invalid_argument, argument members", "9"),
        (json!({ "file": "/none.db", "wait": "0sec" }), "invalid_argument, argument wait", "0"),
        (json!({ "file": "/none.db" }), "file_unreadable, argument file", "/none.db"),
        (json!({ "file": file, "etcd": "/bin/true" }), "etcd_unusable, argument etcd", "/bin/true"),
    ] {
        let error = failed(args);
        assert_eq!(error_fields(&error), fields, "{}", error_text(&error));
        assert!(error.help().is_some() && error_text(&error).contains(data), "{}", error_text(&error));
    }
    assert_eq!(failed(json!({ "file": corrupt })).code(), "sha256_mismatch");
    let ended = error_text(&failed(json!({ "file": file, "etcd": ends })));
    assert!(ended.starts_with("drill_failed: ") && ended.contains("3.6.99"), "{ended}");
    assert!(["infra1", "exit code 3", "this etcd does not like it"].iter().all(|part| ended.contains(part)), "{ended}");
    // The snapshot may be larger than etcd's default quota, and the drill writes a key.
    assert!(ended.contains("--quota-backend-bytes=-1"), "{ended}");
    let hangs = write_fake_etcd(&cluster, "hangs", "exec sleep 60");
    let late = error_text(&failed(json!({ "file": file, "etcd": hangs, "wait": "2s" })));
    assert!(late.starts_with("drill_failed: ") && late.contains("infra1") && !late.contains("exit code"), "{late}");
    assert!(!is_running(&cluster, "hangs"));
}

/// Writes a script that prints a version as etcd does. It saves its process id.
fn write_fake_etcd(cluster: &TestCluster, name: &str, does: &str) -> PathBuf {
    let path = cluster.home().join(name);
    let version = "[ \"$1\" = --version ] && echo 'etcd Version: 3.6.99' && exit 0";
    write_program(&path, &format!("#!/bin/sh\n{version}\necho $$ > {}.pid\n{does}\n", path.display()));
    path
}

/// Checks whether the script is running.
fn is_running(cluster: &TestCluster, name: &str) -> bool {
    let pid = std::fs::read_to_string(cluster.home().join(format!("{name}.pid"))).unwrap();
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid.trim()).join("stat")).unwrap_or_default();
    stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with('Z'))
}

#[test]
fn ctrl_c_leaves_nothing() {
    let cluster = start_plain_member("3.6");
    cluster.run_etcdctl(&["put", "/k", "v"]);
    let file = save_snapshot(&cluster, "backup.db");
    let hangs = write_fake_etcd(&cluster, "hangs", "exec sleep 60");
    let cancel = CancelToken::new();
    let events = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Waiting { .. }) && is_running(&cluster, "hangs") {
            cancel.cancel();
        }
    };
    let args = json_to_record(json!({ "file": file, "etcd": hangs.to_str().unwrap(), "members": 2 }));
    let ended = cluster.caller.call_for_value_with_closures(
        &cluster.profile(),
        "snapshot drill",
        args,
        &events,
        &[],
        cancel.clone(),
    );
    let error = ended.unwrap_err();
    assert_eq!(error.code(), "interrupted", "{}", error_text(&error));
    check_nothing_left(&cluster);
    assert!(!is_running(&cluster, "hangs"));
    // Cancel before the start, during the copy of the data, and during the checks.
    let sandboxes = cluster.caller.dirs.sandbox_dir();
    let seen = |what: &dyn Fn(&Path) -> bool| {
        let all = std::fs::read_dir(&sandboxes).unwrap().flatten().map(|entry| entry.path());
        all.into_iter().any(|path| path.file_name().unwrap().to_string_lossy().starts_with("drill") && what(&path))
    };
    let log = |path: &Path| std::fs::read_to_string(path.join("logs/infra1.log")).unwrap_or_default();
    let points: [&(dyn Fn() -> bool + Sync); 3] =
        [&|| true, &|| seen(&|path| path.join("infra1.data").exists()), &|| {
            seen(&|path| log(path).contains("serving client traffic"))
        }];
    for point in points {
        let cancel = CancelToken::new();
        let profile = cluster.profile();
        let caller = &cluster.caller;
        let args = json_to_record(json!({ "file": file }));
        let ended = std::thread::scope(|scope| {
            let given = cancel.clone();
            let drill = scope.spawn(move || {
                caller.call_for_value_with_closures(&profile, "snapshot drill", args, &|_| {}, &[], given)
            });
            wait_until("the drill is there", || {
                if point() || drill.is_finished() { Ok(()) } else { Err("it is not".to_owned()) }
            });
            cancel.cancel();
            drill.join().unwrap()
        });
        if let Err(error) = ended {
            assert_eq!(error.code(), "interrupted", "{}", error_text(&error));
        }
        check_nothing_left(&cluster);
    }
}

#[test]
fn a_drill_removes_what_a_killed_one_left() {
    let cluster = start_plain_member("3.6");
    cluster.run_etcdctl(&["put", "/k", "v"]);
    let file = save_snapshot(&cluster, "backup.db");
    let hangs = write_fake_etcd(&cluster, "hangs", "exec sleep 60");
    let args = json!({ "file": file, "etcd": hangs });
    assert_eq!(
        cluster.run_until_crash("sandbox", &["waiting"], Some(1), "snapshot drill", &args),
        CrashOutcome::Crashed
    );
    wait_until("its etcd runs", || if is_running(&cluster, "hangs") { Ok(()) } else { Err("it does not".to_owned()) });
    let warnings = std::cell::RefCell::new(Vec::new());
    let events = |event: &OperationEvent| {
        if let OperationEvent::Warning { message } = event {
            warnings.borrow_mut().push(message.clone());
        }
    };
    cluster
        .caller
        .call_for_value_with_events(
            &cluster.profile(),
            "snapshot drill",
            json_to_record(json!({ "file": file })),
            &events,
        )
        .unwrap();
    let warnings = warnings.into_inner();
    assert!(matches!(&warnings[..], [only] if only.contains("drill-")), "{warnings:?}");
    check_nothing_left(&cluster);
    assert!(!is_running(&cluster, "hangs"));
}

#[test]
fn a_drill_on_a_full_disk_leaves_nothing() {
    let mount = "mount -t tmpfs -o size=1m none";
    etcdsh_tests::require_mounts();
    let cluster = start_plain_member("3.6");
    let file = save_snapshot(&cluster, "backup.db");
    let sandboxes = cluster.caller.dirs.sandbox_dir();
    let drill = cluster.crash_command(
        "sandbox",
        &[],
        None,
        "snapshot drill",
        &json!({ "file": file, "etcd": cluster.tools.program("etcd") }),
    );
    let mut command = cluster.command("unshare".into());
    let script = format!("{mount} {0} || exit 90; shift; \"$@\"; ls -A {0}", sandboxes.display());
    command.args(["-rm", "sh", "-c", &script, "sh", "x"]).arg(drill.get_program());
    // The profile is that of a sandbox, which lies below the directory that is covered now; the drill needs none.
    command.args(drill.get_args().skip(2));
    for (name, value) in drill.get_envs() {
        value.map(|value| command.env(name, value));
    }
    let output = etcdsh_tests::ProgramOutput::run(&mut command);
    let error: Json =
        serde_json::from_str(output.stdout.lines().next().unwrap_or_default()).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(error["error"]["code"], "disk_full", "{output:?}");
    assert_eq!(output.stdout.lines().count(), 1, "a file is left: {output:?}");
}
