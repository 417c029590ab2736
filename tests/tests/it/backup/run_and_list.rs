//! `backup run` and `backup list`: retention, search by time, and runs that are killed, concurrent, or fail.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{
    ETCD_VERSIONS, ProgramOutput, TestCluster, json_to_record, run_command, run_on_versions, select_versions, with_tls,
    without_tls,
};
use serde_json::{Value as Json, json};

use crate::files::offline::{save_snapshot, start_with_data};
use etcdsh_tests::failures::{CaseTable, error_text, file_names};

pub(crate) fn run_backup(cluster: &TestCluster, directory: &Path, args: Json) -> Json {
    let mut given = json!({ "folder": directory });
    given.as_object_mut().unwrap().extend(args.as_object().unwrap().clone());
    cluster.call("backup run", given).unwrap_or_else(|error| panic!("{}", error_text(&error)))
}

pub(crate) fn list_backups(cluster: &TestCluster, directory: &Path, args: Json) -> Json {
    let mut given = json!({ "folder": directory });
    given.as_object_mut().unwrap().extend(args.as_object().unwrap().clone());
    cluster.call("backup list", given).unwrap_or_else(|error| panic!("{}", error_text(&error)))
}

/// Returns a column.
fn owned_column(rows: &Json, name: &str) -> Vec<Json> {
    etcdsh_tests::get_column(rows, name).into_iter().cloned().collect()
}

fn backup_path(row: &Json) -> PathBuf {
    row["path"].as_str().unwrap().into()
}

#[test]
fn backups_are_saved_and_expired_by_the_rules() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup| {
        let cluster = start_with_data(setup.version, setup.options);
        let directory = cluster.home().join("made/backups");
        let first = run_backup(&cluster, &directory, json!({}));
        let saved = &first["saved"];
        let verified = cluster.call("snapshot verify", json!({ "file": saved["path"], "live": true })).unwrap();
        for column in ["revision", "hash", "total_keys", "version"] {
            assert_eq!(saved[column], verified[column], "{column}: {saved}");
        }
        assert!(saved["verified"] == true && saved["raft_index"].as_i64() > Some(10), "{saved}");
        assert_eq!((&first["kept"], &first["removed"]), (&json!([saved]), &json!([])));
        check_metadata_file(saved);
        // The second backup may be of the same second.
        cluster.run_etcdctl(&["put", "/k/new", "v"]);
        let dry = run_backup(&cluster, &directory, json!({ "keep_last": 1, "dry_run": true }));
        assert_eq!((&dry["saved"], &dry["removed"], &dry["kept"]), (&Json::Null, &json!([saved]), &json!([])), "{dry}");
        let second = run_backup(&cluster, &directory, json!({ "keep_last": 1 }));
        assert_eq!((&second["removed"], &second["kept"]), (&json!([saved]), &json!([second["saved"]])), "{second}");
        assert!(second["saved"]["revision"].as_i64() > saved["revision"].as_i64(), "{second}");
        assert_eq!(list_backups(&cluster, &directory, json!({})), json!([second["saved"]]));
        assert_eq!(
            list_backups(&cluster, &directory, json!({ "at": second["saved"]["time"] })),
            json!([second["saved"]])
        );
        assert_eq!(list_backups(&cluster, &directory, json!({ "at": "2020-01-01T00:00:00Z" })), json!([]));
        // The directory has no other files, and a dry run adds none.
        let files = file_names(&directory);
        assert_eq!(files.iter().filter(|name| !name.ends_with(".lock")).count(), 2, "{files:?}");
        let dry = run_backup(&cluster, &directory, json!({ "keep_daily": 1, "dry_run": true }));
        assert_eq!(file_names(&directory), files, "{dry}");
        // A compaction may remove the last change. The revision of the backup stays the same.
        cluster.run_etcdctl(&["del", "/k/new"]);
        let deleted = run_backup(&cluster, &directory, json!({}))["saved"]["revision"].clone();
        cluster.run_etcdctl(&["compact", "--physical", &deleted.to_string()]);
        let compacted = run_backup(&cluster, &directory, json!({}));
        assert_eq!(compacted["saved"]["revision"], deleted, "{compacted}");
    });
}

/// Checks the JSON file beside a backup.
fn check_metadata_file(saved: &Json) {
    let path = backup_path(saved);
    let note: Json = serde_json::from_slice(&std::fs::read(path.with_extension("json")).unwrap()).unwrap();
    for column in ["time", "revision", "raft_index", "cluster_id", "member_id", "member", "etcd", "hash", "size"] {
        assert_eq!(note[column], saved[column], "{column}: {note}");
    }
    assert_eq!((&note["form"], &note["verified"]), (&json!(1), &json!(true)));
    let sum = run_command(Command::new("sha256sum").arg(&path), "").unwrap();
    for stated in [&saved["file_sha256"], &note["sha256"]] {
        assert_eq!(sum.split(' ').next(), stated.as_str());
    }
}

#[test]
fn a_killed_run_leaves_no_corrupt_backup_and_no_lock() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directory = cluster.home().join("backups");
    let log = cluster.home().join("strace.log");
    let args = json!({ "folder": directory, "keep_last": 2 });
    // A check of an empty location would fail.
    run_backup(&cluster, &directory, json!({}));
    let mut killed = 0;
    for calls in ["fsync", "?rename,?renameat", "renameat2", "?unlink,?unlinkat"] {
        // strace counts the calls of each thread.
        for when in 1..20 {
            cluster.run_etcdctl(&["put", "/k", &format!("{calls} {when}")]);
            let run = cluster.crash_command("sandbox", &[], None, "backup run", &args);
            let mut command = cluster.command(etcdsh_tests::find_strace());
            command.args(["-f", "-qq", "-o", log.to_str().unwrap(), "-e", &format!("trace={calls}"), "-e"]);
            command
                .arg(format!("inject={calls}:signal=SIGKILL:when={when}"))
                .arg(run.get_program())
                .args(run.get_args());
            for (name, value) in run.get_envs() {
                value.map(|value| command.env(name, value));
            }
            let output = ProgramOutput::run(&mut command);
            let rows = list_backups(&cluster, &directory, json!({ "check": true }));
            assert!(owned_column(&rows, "error").iter().all(|error| error.is_null()), "{calls} {when}: {rows}");
            assert!(owned_column(&rows, "verified").iter().all(|verified| *verified == true), "{rows}");
            if output.status.success() {
                assert!(when > 1, "no {calls} was seen: {output:?}");
                break;
            }
            assert_eq!(output.status.signal(), Some(9), "{output:?}");
            killed += 1;
            // The next run succeeds, and removes what is left.
            let report = run_backup(&cluster, &directory, json!({ "keep_last": 2 }));
            assert_eq!(report["kept"][0], report["saved"], "{calls} {when}: {report}");
            let names = file_names(&directory);
            let backups = report["kept"].as_array().unwrap().len();
            assert_eq!(names.len(), 2 * backups + 1, "{calls} {when}: {names:?}");
        }
    }
    assert!(killed >= 8, "{killed}");
}

#[test]
fn concurrent_runs_save_a_backup_or_report_the_other_run() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directory = cluster.home().join("backups");
    let args = || json!({ "folder": directory, "keep_last": 9 });
    let ended: Vec<_> = std::thread::scope(|scope| {
        let runs: Vec<_> = (0..4).map(|_| scope.spawn(|| cluster.call("backup run", args()))).collect();
        runs.into_iter().map(|run| run.join().unwrap()).collect()
    });
    let made = ended.iter().filter(|ended| ended.is_ok()).count();
    for error in ended.iter().filter_map(|ended| ended.as_ref().err()) {
        assert_eq!(
            (error.code(), error.argument_name()),
            ("backup_in_progress", Some("folder")),
            "{}",
            error_text(error)
        );
    }
    assert!(made >= 1);
    assert_eq!(list_backups(&cluster, &directory, json!({ "check": true })).as_array().unwrap().len(), made);
}

#[test]
fn clusters_in_one_directory_keep_each_others_backups() {
    let one = TestCluster::start("3.6", without_tls(1));
    let other = TestCluster::start("3.5", without_tls(1));
    let directory = one.home().join("backups");
    let first = run_backup(&one, &directory, json!({ "keep_last": 1 }));
    let theirs = run_backup(&other, &directory, json!({ "keep_last": 1 }));
    let second = run_backup(&one, &directory, json!({ "keep_last": 1 }));
    assert_eq!(second["removed"], json!([first["saved"]]));
    let rows = list_backups(&one, &directory, json!({}));
    assert_eq!(rows.as_array().unwrap().len(), 2, "{rows}");
    assert!([&second, &theirs].iter().all(|report| rows.as_array().unwrap().contains(&report["saved"])), "{rows}");
    // `--at` returns one backup of each cluster.
    assert_eq!(list_backups(&one, &directory, json!({ "at": "2100-01-01T00:00:00Z" })), rows);
}

#[test]
fn renamed_backups_and_links_are_kept_and_not_counted() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directory = cluster.home().join("backups");
    let made = [(); 3].map(|()| backup_path(&run_backup(&cluster, &directory, json!({}))["saved"]));
    for end in ["db", "json"] {
        std::fs::rename(made[0].with_extension(end), directory.join(format!("before-upgrade.{end}"))).unwrap();
        let target = made[2].with_extension(end);
        std::os::unix::fs::symlink(target.file_name().unwrap(), directory.join(format!("latest.{end}"))).unwrap();
    }
    let report = run_backup(&cluster, &directory, json!({ "keep_last": 2 }));
    assert_eq!(owned_column(&report["removed"], "path"), [json!(made[1])], "{report}");
    let kept = [backup_path(&report["saved"]), made[2].clone(), directory.join("before-upgrade.db")];
    assert_eq!(owned_column(&report["kept"], "path"), kept.map(|path| json!(path)), "{report}");
    assert!(directory.join("latest.db").exists());
}

#[test]
fn corrupt_backups_are_listed_with_an_error_and_kept() {
    let cluster = start_with_data("3.6", SandboxOptions::default());
    let directory = cluster.home().join("backups");
    let path = backup_path(&run_backup(&cluster, &directory, json!({}))["saved"]);
    let good = std::fs::read(&path).unwrap();
    let mut bytes = good.clone();
    let value = bytes.windows(7).position(|window| window == b"value 2").unwrap();
    bytes[value] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    let errors = |args: Json| owned_column(&list_backups(&cluster, &directory, args), "error");
    assert_eq!(errors(json!({})), [Json::Null]);
    let error = errors(json!({ "check": true })).remove(0);
    assert!(error.as_str().unwrap().contains("snapshot verify"), "{error}");
    // A truncated file is recognized by its size. It is not counted, and kept.
    std::fs::write(&path, &good[..good.len() / 2]).unwrap();
    let error = errors(json!({})).remove(0);
    let text = error.as_str().unwrap();
    let sizes = format!("has {} bytes, but the metadata file says {}", good.len() / 2, good.len());
    assert!(text.contains(&sizes), "{text}");
    let report = run_backup(&cluster, &directory, json!({ "keep_last": 1 }));
    assert_eq!((&report["removed"], owned_column(&report["kept"], "error")), (&json!([]), vec![Json::Null, error]));
    // A valid backup with the metadata file of another one.
    std::fs::write(&path, &good).unwrap();
    let newest = backup_path(&report["saved"]);
    std::fs::rename(newest.with_extension("json"), path.with_extension("json")).unwrap();
    let text = std::fs::read_to_string(path.with_extension("json")).unwrap();
    std::fs::write(path.with_extension("json"), text.replace("\"total_keys\": ", "\"total_keys\": 1")).unwrap();
    let rows = list_backups(&cluster, &directory, json!({ "check": true }));
    let problems = owned_column(&rows, "error");
    let [Json::String(other_metadata), Json::String(no_metadata)] = &problems[..] else { panic!("{rows}") };
    assert_ne!(other_metadata, no_metadata);
    // `--at` does not return them, but warns.
    let warnings = std::cell::RefCell::new(Vec::new());
    let events = |event: &OperationEvent| {
        if let OperationEvent::Warning { message } = event {
            warnings.borrow_mut().push(message.clone());
        }
    };
    let args = json_to_record(json!({ "folder": directory, "at": "2100-01-01T00:00:00Z" }));
    cluster.caller.call_for_value_with_events(&cluster.profile(), "backup list", args, &events).unwrap();
    let warnings = warnings.into_inner();
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(warning.contains(newest.to_str().unwrap()) && warning.contains(no_metadata), "{warning}");
    // A backup that another run removes during the check is not corrupt.
    let events = |_: &OperationEvent| drop(std::fs::remove_file(&path));
    let args = json_to_record(json!({ "folder": directory, "check": true }));
    let rows = cluster.caller.call_for_value_with_events(&cluster.profile(), "backup list", args, &events).unwrap();
    assert_eq!(owned_column(&etcdsh_tests::value_to_json(&rows), "path"), [json!(newest)]);
}

#[test]
fn backups_with_a_future_time_are_kept_with_a_warning() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directory = cluster.home().join("backups");
    let path = backup_path(&run_backup(&cluster, &directory, json!({}))["saved"]);
    let note = std::fs::read_to_string(path.with_extension("json")).unwrap();
    let time = note.lines().find(|line| line.contains("\"time\"")).unwrap();
    std::fs::write(path.with_extension("json"), note.replace(time, "  \"time\": \"2101-01-01T00:00:00Z\",")).unwrap();
    let warnings = std::cell::RefCell::new(Vec::new());
    let events = |event: &OperationEvent| {
        if let OperationEvent::Warning { message } = event {
            warnings.borrow_mut().push(message.clone());
        }
    };
    let args = json_to_record(json!({ "folder": directory, "keep_last": 1 }));
    let report = cluster.caller.call_for_value_with_events(&cluster.profile(), "backup run", args, &events).unwrap();
    let report = etcdsh_tests::value_to_json(&report);
    assert_eq!((&report["removed"], report["kept"].as_array().unwrap().len()), (&json!([]), 2), "{report}");
    assert_eq!(report["kept"][1], report["saved"]);
    let mut messages = vec![warnings.take()];
    // It is listed last, so the first row is a backup with a correct time.
    let rows = list_backups(&cluster, &directory, json!({ "check": true }));
    assert_eq!(owned_column(&rows, "path"), [report["saved"]["path"].clone(), json!(path)], "{rows}");
    assert!(rows[0]["error"].is_null() && rows[1]["error"].is_string(), "{rows}");
    for (args, count) in [(json!({}), 2), (json!({ "at": "2102-01-01T00:00:00Z" }), 1)] {
        let mut given = json!({ "folder": directory });
        given.as_object_mut().unwrap().extend(args.as_object().unwrap().clone());
        let rows = cluster
            .caller
            .call_for_value_with_events(&cluster.profile(), "backup list", json_to_record(given), &events)
            .unwrap();
        let rows = etcdsh_tests::value_to_json(&rows);
        assert_eq!((rows[0]["path"].clone(), rows.as_array().unwrap().len()), (report["saved"]["path"].clone(), count));
        messages.push(warnings.take());
    }
    // Each command says what it does with such backups.
    let different: BTreeSet<&Vec<String>> = messages.iter().collect();
    assert!(different.len() == 3 && messages.iter().all(|one| one.len() == 1), "{messages:?}");
}

#[test]
fn other_files_with_the_name_of_a_backup_are_listed_last() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directory = cluster.home().join("backups");
    let saved = run_backup(&cluster, &directory, json!({}))["saved"].clone();
    let named =
        |time: &str, end: &str| directory.join(format!("{}-{time}.{end}", saved["cluster_id"].as_str().unwrap()));
    std::fs::create_dir(named("20200101T000000Z", "db")).unwrap();
    std::os::unix::fs::symlink("/no/such.db", named("20200102T000000Z", "db")).unwrap();
    run_command(Command::new("mkfifo").arg(named("20200103T000000Z", "db")), "").unwrap();
    std::fs::copy(backup_path(&saved).with_extension("json"), named("20200104T000000Z", "json")).unwrap();
    let before = file_names(&directory);
    let rows = list_backups(&cluster, &directory, json!({}));
    assert_eq!(rows[0], saved);
    // Each of them has its own error.
    let errors = owned_column(&rows, "error");
    let errors: BTreeSet<&str> = errors[1..].iter().map(|error| error.as_str().unwrap()).collect();
    assert_eq!((errors.len(), rows.as_array().unwrap().len()), (4, 5), "{rows}");
    // They are kept, and do not prevent a backup.
    let report = run_backup(&cluster, &directory, json!({ "keep_last": 1 }));
    assert_eq!(report["removed"], json!([saved]));
    let left = file_names(&directory);
    assert!(before.iter().filter(|name| name.contains("-2020")).all(|name| left.contains(name)), "{left:?}");
}

#[test]
fn a_failed_backup_removes_no_file() {
    let cluster = start_with_data("3.6", SandboxOptions::default());
    let file = save_snapshot(&cluster, "file.db");
    let directory = cluster.home().join("b");
    let link = cluster.home().join("link");
    std::os::unix::fs::symlink("/no/such/folder", &link).unwrap();
    let mut table = CaseTable::default();
    for (case, args, data) in [
        ("a file", json!({ "folder": file }), file.to_str().unwrap()),
        ("a file, dry run", json!({ "folder": file, "dry_run": true }), file.to_str().unwrap()),
        ("a broken link", json!({ "folder": link }), link.to_str().unwrap()),
        ("a broken link, dry run", json!({ "folder": link, "dry_run": true }), link.to_str().unwrap()),
        ("a negative number", json!({ "folder": directory, "keep_last": -1 }), ""),
        ("an unknown member", json!({ "folder": directory, "member": "infra9" }), "infra1"),
    ] {
        table.add_error(case, &cluster.call("backup run", args).unwrap_err(), data);
    }
    insta::assert_snapshot!(table, @"
    a file: not_a_folder, argument folder
    a file, dry run: not_a_folder, argument folder, like a file
    a broken link: not_a_folder, argument folder
    a broken link, dry run: not_a_folder, argument folder, like a broken link
    a negative number: invalid_argument, argument keep_last
    an unknown member: member_not_found, argument member
    ");
    let error = cluster.call("backup list", json!({ "folder": cluster.home().join("none") })).unwrap_err();
    assert_eq!((error.code(), error.argument_name()), ("file_failed", Some("folder")), "{}", error_text(&error));
    let error = cluster.call("backup list", json!({ "folder": file })).unwrap_err();
    assert_eq!((error.code(), error.argument_name()), ("not_a_folder", Some("folder")), "{}", error_text(&error));
    // A dry run does not create the directory.
    let dry = cluster.call("backup run", json!({ "folder": cluster.home().join("new"), "dry_run": true })).unwrap();
    assert_eq!((&dry["kept"], cluster.home().join("new").exists()), (&json!([]), false));
    assert!(file_names(&directory).iter().all(|name| name.ends_with(".lock")), "{:?}", file_names(&directory));
}

#[test]
fn without_a_quorum_a_named_member_is_backed_up() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let directory = cluster.home().join("backups");
    let before = run_backup(&cluster, &directory, json!({ "keep_last": 1 }));
    cluster.kill(&["infra2", "infra3"]);
    let error = cluster.call("backup run", json!({ "folder": directory, "keep_last": 1 })).unwrap_err();
    assert_eq!(error.code(), "no_quorum", "{}", error_text(&error));
    assert_eq!(list_backups(&cluster, &directory, json!({})), before["kept"]);
    let report = run_backup(&cluster, &directory, json!({ "member": "infra1", "keep_last": 2 }));
    assert_eq!((&report["saved"]["member"], report["kept"].as_array().unwrap().len()), (&json!("infra1"), 2));
}

#[test]
fn a_full_disk_leaves_no_partial_backup() {
    etcdsh_tests::require_mounts();
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directory = cluster.home().join("backups");
    let size = run_backup(&cluster, &directory, json!({}))["saved"]["size"].as_u64().unwrap();
    // The first disk has no room for the snapshot, the second none for its metadata file.
    for room in [8, size.div_ceil(4096) * 4] {
        let run =
            cluster.crash_command("sandbox", &[], None, "backup run", &json!({ "folder": directory, "keep_last": 1 }));
        let mut command = cluster.command("unshare".into());
        let script =
            format!("mount -t tmpfs -o size={room}k none {0} || exit 90; \"$@\"; ls -A {0}", directory.display());
        command.args(["-rm", "sh", "-c", &script, "sh"]).arg(run.get_program()).args(run.get_args());
        for (name, value) in run.get_envs() {
            value.map(|value| command.env(name, value));
        }
        let output = ProgramOutput::run(&mut command);
        let mut lines = output.stdout.lines();
        let error: Json = serde_json::from_str(lines.next().unwrap()).unwrap();
        assert_eq!(error["error"]["code"], "disk_full", "{room}: {output:?}");
        assert!(lines.all(|name| name.ends_with(".lock")), "{room}: {output:?}");
    }
}
