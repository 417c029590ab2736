//! `snapshot save` on real clusters.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use etcdsh_core::error::Error;
use etcdsh_tests::{ETCD_VERSIONS, TestCluster, get_row, run_command, run_on_versions, select_versions, with_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};
use std::time::Duration;

use crate::files::formats::etcdutl_status;

fn save_snapshot(cluster: &TestCluster, args: Json) -> Result<Json, Error> {
    cluster.call("snapshot save", args)
}

/// Returns the names in a directory, including hidden files.
fn list_names(directory: &Path) -> Vec<String> {
    let names = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

fn sha256sum(file: &Path) -> String {
    let printed = run_command(Command::new("sha256sum").arg(file), "").unwrap();
    printed.split_whitespace().next().unwrap().to_owned()
}

#[rstest]
fn saved_snapshot_is_valid_for_etcdutl(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    cluster.wait_for_storage_version();
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("a.db");
    let value = "x".repeat(1 << 20);
    for n in 0..3 {
        cluster.run_etcdctl_with_input(&["put", &format!("big/{n}")], &value).unwrap();
    }
    let saved = save_snapshot(&cluster, json!({ "path": path })).unwrap();
    let file = std::fs::metadata(&path).unwrap();
    assert_eq!(list_names(home.path()), ["a.db"]);
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
    assert_eq!(
        json!([saved["path"], saved["size"], saved["file_sha256"]]),
        json!([path, file.len(), sha256sum(&path)])
    );
    let theirs = etcdutl_status(&cluster, &path).unwrap();
    assert_eq!((&saved["revision"], &theirs["revision"]), (&json!(4), &json!(4)), "{theirs}");
    assert!(theirs["totalKey"].as_i64().unwrap() >= 3, "{theirs}");
    let has_version = matches!(version, "3.6" | "3.7");
    assert_eq!(saved["version"], if has_version { format!("{version}.0") } else { cluster.tools.version.clone() });
    assert_eq!(
        theirs["version"].as_str().unwrap_or_default(),
        if has_version { saved["version"].as_str().unwrap() } else { "" }
    );

    // The snapshot is from a follower unless `member` names another member.
    let members = cluster.call("member list", json!({})).unwrap();
    let from = get_row(&members, saved["member"].as_str().unwrap());
    assert_eq!((&from["is_leader"], &from["member_id"]), (&json!(false), &saved["member_id"]));
    let leader = cluster.wait_for_leader();
    let named = save_snapshot(&cluster, json!({ "path": home.path().join("b.db"), "member": leader })).unwrap();
    assert_eq!(named["member"], leader);
    // A relative path starts in the current directory of the caller.
    let relative = save_snapshot(&cluster, json!({ "path": "c.db" })).unwrap();
    assert_eq!(relative["path"], json!(cluster.dirs.absolute_path("c.db")));

    // An existing file is replaced only with `force`.
    cluster.run_etcdctl(&["put", "one", "more"]);
    let error = save_snapshot(&cluster, json!({ "path": path })).unwrap_err();
    assert_eq!((error.code(), error.argument_name()), ("file_exists", Some("path")), "{error:?}");
    assert_eq!(sha256sum(&path), saved["file_sha256"]);
    let forced = save_snapshot(&cluster, json!({ "path": path, "force": true })).unwrap();
    assert_eq!((forced["revision"].as_i64(), forced["file_sha256"].as_str()), (Some(5), Some(&*sha256sum(&path))));
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(etcdutl_status(&cluster, &path).unwrap()["revision"], 5);
    assert_eq!(list_names(home.path()), ["a.db", "b.db"]);
}

#[test]
fn failed_snapshot_leaves_no_file() {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| check_failed_snapshot(setup.version));
}

fn check_failed_snapshot(version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("a.db");
    let fails = |args: Json| {
        let error = save_snapshot(&cluster, args).unwrap_err();
        assert_eq!(list_names(home.path()), [""; 0], "{error:?}");
        (error.code(), error.argument_name().map(str::to_owned))
    };
    let of = |code, argument: &str| (code, Some(argument.to_owned()));
    assert_eq!(fails(json!({ "path": home.path().join("missing/a.db") })), of("file_failed", "path"));
    assert_eq!(fails(json!({ "path": path, "member": "infra9" })), of("member_not_found", "member"));
    let [dead, frozen] = <[String; 2]>::try_from(cluster.list_followers()).unwrap();
    let leader = cluster.wait_for_leader();
    cluster.kill(&[&dead]);
    assert_eq!(fails(json!({ "path": path, "member": dead })), of("member_unfit", "member"));
    // The other follower is used.
    let other = home.path().join("b.db");
    assert_eq!(save_snapshot(&cluster, json!({ "path": other })).unwrap()["member"], frozen);
    std::fs::remove_file(other).unwrap();

    // Without a quorum no member is known to be up to date, so the member has to be named.
    cluster.kill(&[&frozen]);
    let profile = cluster.profile().with_timeout(Duration::from_secs(5));
    let error = cluster.call_with_profile(&profile, "snapshot save", json!({ "path": path })).unwrap_err();
    assert_eq!((error.code(), list_names(home.path())), ("no_quorum", vec![]), "{error:?}");
    let saved =
        cluster.call_with_profile(&profile, "snapshot save", json!({ "path": path, "member": leader })).unwrap();
    assert_eq!((&saved["member"], saved["file_sha256"].as_str()), (&json!(leader), Some(&*sha256sum(&path))));
    assert_eq!(list_names(home.path()), ["a.db"]);
}
