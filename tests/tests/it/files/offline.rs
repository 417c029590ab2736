//! Operations on snapshots and data directories. They return the same as on the cluster that the file is from.

use std::path::{Path, PathBuf};

use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{
    ETCD_VERSIONS, ProgramOutput, TestCluster, get_column as cells, json_to_record, run_on_versions, without_tls,
};
use serde_json::{Value as Json, json};

use etcdsh_tests::failures::{error_fields, error_text};

/// Starts one member with keys, a lease, a user and a role.
pub(crate) fn start_with_data(version: &str, options: SandboxOptions) -> TestCluster {
    let cluster = TestCluster::start(version, SandboxOptions { members: 1, ..options });
    write_test_data(&cluster);
    cluster
}

/// Writes keys with a history, a lease, a user and a role.
pub(crate) fn write_test_data(cluster: &TestCluster) {
    for round in 0..3 {
        cluster.put_each((0..20).map(|key| (format!("/k/{key:02}/x"), format!("value {round}"))));
        cluster.run_etcdctl(&["del", &format!("/k/{round:02}/x")]);
    }
    cluster.run_etcdctl(&["put", "/k/big", "a longer value than the others have"]);
    let granted = cluster.run_etcdctl(&["lease", "grant", "3600"]);
    let lease = granted.split_whitespace().nth(1).unwrap();
    cluster.run_etcdctl(&["put", "/leased/a", "v", "--lease", lease]);
    cluster.run_etcdctl(&["role", "add", "ops"]);
    cluster.run_etcdctl(&["role", "grant-permission", "ops", "readwrite", "/k/", "--prefix=true"]);
    cluster.run_etcdctl(&["role", "grant-permission", "ops", "read", "a", "c"]);
    cluster.run_etcdctl(&["role", "add", "root"]);
    cluster.run_etcdctl(&["user", "add", "bob:secret"]);
    cluster.run_etcdctl(&["user", "grant-role", "bob", "ops"]);
}

/// Returns a column as text.
fn text_column(table: &Json, name: &str) -> Vec<String> {
    cells(table, name).into_iter().map(|cell| cell.as_str().unwrap_or_default().to_owned()).collect()
}

pub(crate) fn save_snapshot(cluster: &TestCluster, name: &str) -> PathBuf {
    let path = cluster.home().join(name);
    cluster.call("snapshot save", json!({ "path": path })).unwrap();
    path
}

/// Sets the columns to null that only a file has, or only a cluster.
fn without_columns(mut rows: Json, columns: &[&str]) -> Json {
    for row in rows.as_array_mut().unwrap() {
        for column in columns {
            row[*column] = Json::Null;
        }
    }
    rows
}

#[test]
fn operations_return_the_same_on_a_snapshot() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let cluster = start_with_data(setup.version, setup.options);
        let file = save_snapshot(&cluster, "whole.db");
        let caller = &cluster.caller;
        let both = |name: &str, args: Json| {
            let live =
                cluster.call(name, args.clone()).unwrap_or_else(|error| panic!("{name}: {}", error_text(&error)));
            let at_rest =
                caller.call_on_file(&file, name, args).unwrap_or_else(|error| panic!("{name}: {}", error_text(&error)));
            (live, at_rest)
        };
        for (name, args, ignored) in [
            ("keys", json!({}), &[][..]),
            ("keys", json!({ "prefix": "/k/1", "limit": 3, "keys_only": true }), &[]),
            ("keys", json!({ "from": "/k/05", "revision": 30 }), &[]),
            ("keys", json!({ "prefix": "/nothing" }), &[]),
            ("alarm list", json!({}), &[]),
            ("member list", json!({}), &["is_leader", "reachable", "role", "version"]),
            ("role list", json!({}), &[]),
            ("user list", json!({}), &["has_password"]),
            ("lease list", json!({}), &["remaining"]),
            ("usage", json!({ "depth": 1 }), &["old_revisions", "old_size", "tombstones", "revisions_per_key"]),
            ("usage", json!({ "prefix": "/k/1" }), &["old_revisions", "old_size", "tombstones", "revisions_per_key"]),
            ("usage", json!({ "depth": 0 }), &["old_revisions", "old_size", "tombstones", "revisions_per_key"]),
        ] {
            let (live, at_rest) = both(name, args.clone());
            assert_eq!(without_columns(live, ignored), without_columns(at_rest, ignored), "{name} {args}");
        }
        for args in
            [json!({ "key": "/k/07/x" }), json!({ "key": "/k/07/x", "revision": 20 }), json!({ "key": "/k/02/x" })]
        {
            let (live, at_rest) = both("get", args.clone());
            assert_eq!(live, at_rest, "{args}");
        }
        let (live, at_rest) = both("hash", json!({}));
        let hash_fields =
            |report: &Json| ["hash", "compact_revision"].map(|column| report["members"][0][column].clone());
        assert_eq!((hash_fields(&live), &live["revision"]), (hash_fields(&at_rest), &at_rest["revision"]), "{at_rest}");
        for name in ["keys", "get", "hash"] {
            let args =
                if name == "get" { json!({ "key": "x", "revision": 9999 }) } else { json!({ "revision": 9999 }) };
            let error = caller.call_on_file(&file, name, args).unwrap_err();
            assert_eq!(
                (error.code(), error.argument_name()),
                ("future_revision", Some("revision")),
                "{}",
                error_text(&error)
            );
        }
        check_verify(&cluster, &file);
        check_diff(&cluster, &file);
        check_data_dir(&cluster);
    });
}

/// Runs `snapshot verify` on a valid file and a corrupt one, alone and compared with the cluster and another file.
fn check_verify(cluster: &TestCluster, file: &Path) {
    let verify = |args: Json| cluster.call("snapshot verify", args).unwrap();
    let valid = verify(json!({ "file": file, "live": true }));
    assert_eq!(
        (&valid["verdict"], text_column(&valid["findings"], "code").concat().as_str()),
        (&json!("sound"), "same_history"),
        "{valid}"
    );
    let status = cluster.call("snapshot status", json!({ "file": file })).unwrap();
    for column in ["hash", "revision", "total_keys", "size", "version"] {
        assert_eq!(valid[column], status[column], "{column}");
    }
    cluster.run_etcdctl(&["put", "/k/new", "v"]);
    cluster.run_etcdctl(&["compact", "40"]);
    let newer = save_snapshot(cluster, "newer.db");
    let codes = |report: &Json| text_column(&report["findings"], "code").join(" ");
    let outdated = verify(json!({ "file": file, "live": true, "against": newer }));
    assert_eq!((&outdated["verdict"], codes(&outdated).as_str()), (&json!("sound"), "behind behind"), "{outdated}");
    let ahead = verify(json!({ "file": newer, "against": file }));
    assert_eq!((&ahead["verdict"], codes(&ahead).as_str()), (&json!("usable"), "ahead"), "{ahead}");
    let mut bytes = std::fs::read(file).unwrap();
    let value = bytes.windows(7).position(|window| window == b"value 2").unwrap();
    bytes[value] ^= 1;
    let flipped = cluster.home().join("flipped.db");
    std::fs::write(&flipped, bytes).unwrap();
    let corrupt = verify(json!({ "file": flipped, "live": true }));
    let expected = "sha256_mismatch not_compared";
    assert_eq!((&corrupt["ok"], codes(&corrupt).as_str()), (&json!(false), expected), "{corrupt}");
    let error = cluster.call("snapshot status", json!({ "file": flipped })).unwrap_err();
    assert_eq!((error.code(), error.argument_name()), ("sha256_mismatch", Some("file")), "{}", error_text(&error));
    for args in [json!({ "a": file, "b": flipped }), json!({ "a": flipped, "live": true })] {
        let error = cluster.call("snapshot diff", args.clone()).unwrap_err();
        let side = if args["live"] == true { "a" } else { "b" };
        assert_eq!((error.code(), error.argument_name()), ("sha256_mismatch", Some(side)), "{}", error_text(&error));
    }
    check_corrupt_file(cluster, &flipped);
}

/// Reads a corrupt file, which works with `--skip-hash-check` only.
fn check_corrupt_file(cluster: &TestCluster, flipped: &Path) {
    let error = cluster.caller.call_on_file(flipped, "keys", json!({})).unwrap_err();
    assert_eq!((error.code(), error.argument_name()), ("sha256_mismatch", Some("db")), "{}", error_text(&error));
    let flipped = flipped.display();
    let nu = |flags: &str| cluster.run_nu(&format!("etcd keys --db {flipped} {flags} --prefix /k/ | length"));
    assert!(nu("").stderr.contains("sha256_mismatch"));
    let read = nu("--skip-hash-check");
    assert_eq!(read.stdout.trim(), "20", "{}", read.stderr);
    let rhai = |flags: &[&str], script: String| {
        let mut command = cluster.etcdsh_command();
        ProgramOutput::run(command.arg("eval").args(flags).arg(script))
    };
    let keys = "keys(#{ prefix: \"/k/\" }).to_array().len()";
    assert!(rhai(&[], format!("open_db(\"{flipped}\").{keys}")).stderr.contains("sha256_mismatch"));
    assert_eq!(rhai(&[], format!("open_db(\"{flipped}\", #{{ skip_hash_check: true }}).{keys}")).stdout.trim(), "20");
    assert_eq!(rhai(&["--db", &flipped.to_string(), "--skip-hash-check"], format!("etcd.{keys}")).stdout.trim(), "20");
}

/// Compares a file with the cluster, with another file, and with itself at another revision.
fn check_diff(cluster: &TestCluster, file: &Path) {
    cluster.run_etcdctl(&["put", "/k/03/x", "other"]);
    cluster.run_etcdctl(&["put", "/k/04/x", "value 2"]);
    cluster.run_etcdctl(&["del", "/k/05/x"]);
    let newest = save_snapshot(cluster, "newest.db");
    let expected = [("/k/03/x", "changed"), ("/k/04/x", "touched"), ("/k/05/x", "removed"), ("/k/new", "added")];
    for args in [json!({ "a": file, "live": true }), json!({ "a": file, "b": newest })] {
        let keys = cluster.call("snapshot diff keys", args.clone()).unwrap();
        let names = text_column(&keys, "key");
        let kinds = text_column(&keys, "kind");
        let found: Vec<_> = names.iter().map(String::as_str).zip(kinds.iter().map(String::as_str)).collect();
        assert_eq!(found, expected, "{keys}");
        let report = cluster.call("snapshot diff", args).unwrap();
        let counts = ["added", "removed", "changed", "touched"].map(|kind| report[kind].as_i64().unwrap());
        assert_eq!(
            (counts, &report["same"], &report["diverged_revision"]),
            ([1, 1, 1, 1], &json!(false), &Json::Null),
            "{report}"
        );
        assert_eq!(text_column(&report["prefixes"], "prefix").len(), 4, "{report}");
    }
    let below = cluster.call("snapshot diff keys", json!({ "a": file, "b": newest, "prefix": "/k/03" })).unwrap();
    assert_eq!(
        (text_column(&below, "value_a").concat(), text_column(&below, "value_b").concat()),
        ("value 2".to_owned(), "other".to_owned())
    );
    let same = cluster.call("snapshot diff", json!({ "a": newest, "live": true })).unwrap();
    assert_eq!((&same["same"], &same["revision_a"]), (&json!(true), &same["revision_b"]), "{same}");
    let itself = cluster.call("snapshot diff", json!({ "a": newest, "revision_a": 45 })).unwrap();
    assert_eq!(itself["revision_b"], same["revision_b"], "{itself}");
}

/// Reads the data directory and the WAL of a member, which works after the member has stopped.
fn check_data_dir(cluster: &TestCluster) {
    let member = cluster.sandbox.members().unwrap().remove(0);
    let directory = member.data_dir();
    let error = cluster.caller.call_on_file(&directory, "keys", json!({})).unwrap_err();
    assert_eq!((error.code(), error.argument_name()), ("file_in_use", Some("db")), "{}", error_text(&error));
    let keys = cluster.call("keys", json!({})).unwrap();
    let ids = cluster.call("member list", json!({})).unwrap();
    // etcd refuses to add a member twice when that is in its log already.
    let again = format!("--peer-urls={}", ids[0]["peer_urls"][0].as_str().unwrap());
    assert!(
        cluster.run_etcdctl_with_input(&["member", "add", "again", &again], "").unwrap_err().contains("already exists")
    );
    cluster.kill(&[member.name()]);
    // The newest entries are in the WAL. The database may lack them.
    let at_rest = cluster.caller.call_on_file(&directory, "keys", json!({ "prefix": "/k/1" })).unwrap();
    assert_eq!(at_rest.as_array().unwrap().len(), 10, "{keys} {at_rest}");
    let verified = cluster.call("snapshot verify", json!({ "file": directory })).unwrap();
    assert_eq!((&verified["ok"], &verified["verdict"]), (&json!(true), &json!("usable")), "{verified}");
    let codes = text_column(&verified["findings"], "code");
    assert!(
        codes.iter().all(|code| ["sha256_missing", "log_torn", "compaction_unfinished"].contains(&code.as_str())),
        "{verified}"
    );
    let wal = std::fs::read_dir(directory.join("member/wal")).unwrap().map(|file| file.unwrap().path());
    let wal = wal.filter(|path| path.extension().is_some_and(|end| end == "wal")).max().unwrap();
    let [is_file, is_missing] = [&wal, &directory.join("nothere")].map(|path| {
        let error = cluster.call("wal list", json!({ "folder": path })).unwrap_err();
        assert_eq!(error_fields(&error), "not_a_folder, argument folder", "{}", error_text(&error));
        let message = error.to_string();
        let problem = message.strip_prefix(path.to_str().unwrap()).unwrap_or_else(|| panic!("{message}"));
        problem.to_owned()
    });
    assert_ne!(is_file, is_missing, "a file and a missing directory have different messages");
    let log = cluster.call("wal list", json!({ "folder": directory })).unwrap();
    assert_eq!(log["member_id"], ids[0]["member_id"], "{log}");
    assert!(text_column(&log["entries"], "kind").contains(&"put".to_owned()) && log["first_index"] == 1, "{log}");
    std::fs::write(&wal, b"").unwrap();
    let log = cluster.call("wal list", json!({ "folder": directory })).unwrap();
    let place = (&log["broken"]["code"], &log["broken"]["offset"]);
    assert_eq!(place, (&json!("log_damaged"), &json!(0)), "{log}");
}

#[test]
fn verify_recognizes_a_snapshot_of_another_cluster() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let options = || without_tls(1);
        let one = TestCluster::start(setup.version, options());
        let other = TestCluster::start(setup.version, options());
        for round in 0..5 {
            one.run_etcdctl(&["put", "/k", &format!("one {round}")]);
            other.run_etcdctl(&["put", "/k", &format!("other {round}")]);
        }
        let result_fields = |report: &Json| {
            (report["ok"] == true, report["verdict"].clone(), text_column(&report["findings"], "code").join(" "))
        };
        let ours = save_snapshot(&one, "ours.db");
        let theirs = save_snapshot(&other, "theirs.db");
        for args in [json!({ "file": theirs, "live": true }), json!({ "file": theirs, "against": ours })] {
            let report = one.call("snapshot verify", args).unwrap();
            assert_eq!(result_fields(&report), (false, json!("other"), "other_cluster".to_owned()), "{report}");
        }
        // Right after a compaction to the newest revision, members return a hash for the previous compaction.
        one.run_etcdctl(&["compact", &one.observe().unwrap().newest_revision().unwrap().to_string()]);
        let edge = save_snapshot(&one, "edge.db");
        let report = one.call("snapshot verify", json!({ "file": edge, "live": true })).unwrap();
        assert_eq!(report["ok"], true, "{report}");
        let finding =
            report["findings"].as_array().unwrap().iter().find(|finding| finding["code"] == "not_comparable").unwrap();
        let common = format!("revision is {},", report["revision"]);
        assert!(finding["message"].as_str().unwrap().contains(&common), "{report}");
        assert_eq!(finding["severity"], "info", "{report}");
        // A snapshot of another cluster is recognized without comparable hashes too.
        for args in [json!({ "file": theirs, "live": true }), json!({ "file": theirs, "against": edge })] {
            let report = one.call("snapshot verify", args).unwrap();
            assert_eq!(result_fields(&report), (false, json!("other"), "other_cluster".to_owned()), "{report}");
        }
        // Without an answer of the cluster the file is verified, but `ok` is false.
        one.kill(&["infra1"]);
        let report = one.call("snapshot verify", json!({ "file": ours, "live": true })).unwrap();
        assert_eq!(result_fields(&report), (false, json!("usable"), "not_comparable".to_owned()), "{report}");
        let error = one.call("snapshot verify", json!({ "file": ours, "against": "/no/such.db" })).unwrap_err();
        assert_eq!(
            (error.code(), error.argument_name()),
            ("file_unreadable", Some("against")),
            "{}",
            error_text(&error)
        );
    });
}

#[test]
#[ignore = "slow"]
fn wal_entries_that_the_database_lacks_are_reported() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        // The member writes its database only when it stops in order.
        let flags = vec!["--backend-batch-interval=1h".to_owned()];
        let options = SandboxOptions { members: 1, tls: false, flags, ..SandboxOptions::default() };
        let cluster = TestCluster::start(setup.version, options);
        let file = save_snapshot(&cluster, "before.db");
        for round in 0..3 {
            cluster.run_etcdctl(&["put", "/k", &round.to_string()]);
        }
        cluster.kill(&["infra1"]);
        let directory = cluster.member("infra1").data_dir();
        let warned = |name: &str, args: Json| {
            let warnings = std::cell::RefCell::new(Vec::new());
            let events = |event: &OperationEvent| {
                if let OperationEvent::Warning { message } = event {
                    warnings.borrow_mut().push(message.clone());
                }
            };
            cluster.caller.call_for_value_with_events(&cluster.profile(), name, json_to_record(args), &events).unwrap();
            warnings.into_inner().iter().any(|message| message.contains(" 3 "))
        };
        let restored = |file: &Path, name: &str| {
            let new = cluster.home().join(name);
            json!({ "file": file, "data_dir": new, "skip_hash_check": true, "allow": ["member_answers"] })
        };
        let codes = |file: &Path| {
            let report = cluster.call("snapshot verify", json!({ "file": file })).unwrap();
            text_column(&report["findings"], "code").contains(&"log_ahead".to_owned())
        };
        let db = directory.join("member/snap/db");
        assert!(codes(&directory) && codes(&db) && !codes(&file));
        let warns_of = |file: &Path| warned("snapshot status", json!({ "file": file }));
        assert!(warns_of(&directory) && warns_of(&db) && !warns_of(&file));
        let peer_url = cluster.find_free_peer_url();
        for (source, name, revision) in [(&directory, "a", 4), (&db, "b", 4), (&file, "c", 1)] {
            let options = format!("--skip-hash-check --data-dir {name} --initial-advertise-peer-urls {peer_url}");
            let restored = cluster.run_beside_etcd(&format!("snapshot restore {} {options}", source.display()));
            assert_eq!(restored.parse_json()["revision"], revision);
        }
        // The report has a SHA-256 only if it was checked.
        let sum = |args: Json| cluster.call("snapshot restore", args).unwrap()["data_sha256"].clone();
        assert!(sum(restored(&file, "d")).is_null());
        let checked = json!({ "file": file, "data_dir": cluster.home().join("e"), "allow": ["member_answers"] });
        assert!(sum(checked).is_string());
        // Start and stop the member once, as the finding advises.
        cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
        cluster.call("sandbox stop", json!({ "keep": true })).unwrap();
        assert!(!codes(&directory));
    });
}

#[test]
fn nushell_and_rhai_read_snapshots() {
    let cluster = start_with_data("3.6", SandboxOptions::default());
    let file = save_snapshot(&cluster, "b.db");
    let errors = [
        json!({ "a": file }),
        json!({ "a": file, "b": file, "live": true }),
        json!({ "a": file, "b": file, "revision_a": 0 }),
        json!({ "a": file, "b": file, "depth": -1 }),
        json!({ "a": file, "b": file, "separator": "" }),
    ]
    .map(|args| cluster.call("snapshot diff", args).unwrap_err());
    let arguments = ["b", "b", "revision_a", "depth", "separator"];
    assert_eq!(
        errors.each_ref().map(error_fields),
        arguments.map(|argument| format!("invalid_argument, argument {argument}"))
    );
    // The second file is missing in the first call, and one too many in the second.
    let names_live = errors.each_ref().map(|error| error.to_string().contains("--live"));
    assert_eq!(names_live, [false, true, false, false, false], "{errors:?}");
    let file = file.display();
    let nu = |pipeline: String| cluster.run_nu(&format!("{pipeline} | to json --raw")).parse_json();
    let keys = nu(format!("etcd keys --db {file} --prefix /k/ | get key"));
    assert_eq!(keys.as_array().unwrap().len(), 20, "{keys}");
    assert_eq!(nu(format!("etcd snapshot verify {file} | get verdict")), "sound");
    let rhai = |flags: &[&str], expression: &str| {
        let mut command = cluster.etcdsh_command();
        ProgramOutput::run(command.args(["eval", "-o", "json"]).args(flags).arg(expression)).parse_json()
    };
    let expression = format!(
        "let db = open_db(\"{file}\"); [db.keys(#{{prefix: \"/k/\"}}).to_array().len(), db.user_list()[0].name, db.to_string()]"
    );
    assert_eq!(rhai(&[], &expression), json!([20, "bob", format!("file {file}")]));
    let ambient = rhai(&["--db", &file.to_string()], "etcd.get(\"/k/07/x\").value");
    assert_eq!(ambient, "value 2");
}
