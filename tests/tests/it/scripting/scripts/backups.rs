//! The scripts that save backups, test them, and restore a cluster.

use std::path::{Path, PathBuf};
use std::process::Command;

use etcdsh_tests::{ETCD_VERSIONS, TestCluster, run_command, run_on_versions, select_versions, with_tls, without_tls};
use rstest::rstest;
use serde_json::json;

use super::{output_text, run_script, write_shell_script};
use crate::backup::point_in_time::PastUser;
use crate::backup::run_and_list::run_backup;
use crate::front_ends::parity::names_operation;

/// Returns the snapshots in a directory.
fn list_snapshots(directory: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    files.filter(|path| path.extension().is_some_and(|end| end == "db")).collect()
}

/// Returns the existing directories that a text names.
fn named_dirs(text: &str) -> Vec<&str> {
    let words = text.split(|c: char| c.is_whitespace() || c == '"');
    words.filter(|word| word.starts_with('/') && Path::new(word).is_dir()).collect()
}

/// Writes a script that reports the version of the real etcd, and otherwise logs `no_disk_space` and exits.
fn write_failing_etcd(cluster: &TestCluster) -> PathBuf {
    let etcd = cluster.tools.program("etcd");
    let version = format!("[ \"$1\" = --version ] && exec '{}' --version", etcd.display());
    write_shell_script(cluster, "failing-etcd", &format!("{version}\necho no_disk_space\nexit 1"))
}

#[rstest]
fn scripts_fail_after_a_loss_of_data(#[values("nu", "rhai")] language: &str) {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directory = cluster.home().join("backups");
    let check = |script: &str, code: i32| {
        let output = run_script(&cluster, &format!("{script}.{language}"), false, &[directory.to_str().unwrap()]);
        assert_eq!(output.status.code(), Some(code), "{}", output_text(&output));
    };

    check("backup", 0);
    cluster.run_etcdctl(&["put", "a", "1"]);
    check("backup", 0);
    let newest = cluster.call("backup list", json!({ "folder": directory })).unwrap()[0]["path"].clone();
    let newest = Path::new(newest.as_str().unwrap());
    let content = std::fs::read(newest).unwrap();
    std::fs::write(newest, "").unwrap();
    check("drill", 4);

    std::fs::write(newest, content).unwrap();
    cluster.kill(&["infra1"]);
    cluster.wipe("infra1");
    cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
    check("backup", 3);
}

#[rstest]
fn backup_and_drill_scripts_save_and_test_a_snapshot(#[values("nu", "rhai")] language: &str) {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| {
        check_backup_and_drill_scripts(setup.version, language)
    });
}

fn check_backup_and_drill_scripts(version: &str, language: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    cluster.run_etcdctl(&["put", "a", "1"]);
    let quorum = cluster.call("quorum", json!({})).unwrap();
    let directory = cluster.home().join("backups");
    let backup = format!("backup.{language}");
    let drill = format!("drill.{language}");
    let words = [directory.to_str().unwrap()];
    let run_and_read = |name: &str, dry: bool, args: &[&str]| {
        let output = run_script(&cluster, name, dry, args);
        assert!(output.status.success(), "{}", output_text(&output));
        output_text(&output)
    };

    run_and_read(&backup, true, &words);
    assert!(!directory.exists());

    let first = run_and_read(&backup, false, &words);
    let [path] = list_snapshots(&directory).try_into().unwrap();
    let begins = format!("{}-2", quorum["cluster_id"].as_str().unwrap());
    assert!(path.file_name().unwrap().to_str().unwrap().starts_with(&begins), "{}", path.display());
    let sum = run_command(Command::new("sha256sum").arg(&path), "").unwrap();
    let expected = [path.to_str().unwrap(), sum.split(' ').next().unwrap()];
    assert!(expected.iter().all(|part| first.contains(part)), "{first}: {expected:?}");
    assert!(first.lines().any(|line| line.ends_with(": 1")), "the backups are counted: {first}");

    // With these rules only the newest backup is kept.
    let only = ["--keep-last=1", "--keep-hourly=0", "--keep-daily=0", "--keep-weekly=0", "--keep-monthly=0"];
    let args = [&words[..], &only[..]].concat();
    let dry = run_and_read(&backup, true, &args);
    assert!(dry.contains(path.to_str().unwrap()), "{dry}");
    assert_eq!(list_snapshots(&directory), std::slice::from_ref(&path));
    let second = run_and_read(&backup, false, &args);
    assert!(second.contains(path.to_str().unwrap()), "{second}");
    let [path] = list_snapshots(&directory).try_into().unwrap();

    let dry = run_and_read(&drill, true, &words);
    assert!(dry.contains(path.to_str().unwrap()) && !dry.contains("ok hash"), "{dry}");
    let done = run_and_read(&drill, false, &words);
    assert!(done.contains("ok hash"), "{done}");
    // The output names the cause, because the test cluster and its logs are removed.
    let failing_etcd = write_failing_etcd(&cluster);
    let failed = run_script(&cluster, &drill, false, &[words[0], "--etcd", failing_etcd.to_str().unwrap()]);
    let text = output_text(&failed);
    assert!(failed.status.code() == Some(1) && text.contains("no_disk_space"), "{text}");
    let sandboxes = cluster.call("sandbox list", json!({})).unwrap();
    assert!(!sandboxes.to_string().contains("drill-"), "{sandboxes}");

    // A corrupt backup and a missing one fail. The backup of another cluster in the same directory is tested all the
    // same.
    let id = quorum["cluster_id"].as_str().unwrap();
    let name = path.file_name().unwrap().to_str().unwrap();
    let other = path.with_file_name(name.replace(id, "abc"));
    std::fs::copy(&path, &other).unwrap();
    let note = std::fs::read_to_string(path.with_extension("json")).unwrap().replace(id, "abc");
    let mut note: serde_json::Value = serde_json::from_str(&note).unwrap();
    note["lineage"]["history_id"] = json!("abc");
    std::fs::write(other.with_extension("json"), note.to_string()).unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    for directory in [words[0], "/none/such", cluster.home().to_str().unwrap()] {
        let output = run_script(&cluster, &drill, false, &[directory]);
        assert_eq!(output.status.code(), Some(1), "{}", output_text(&output));
        assert!(output_text(&output).contains(directory), "{}", output_text(&output));
        let has_other_backup = directory == words[0];
        assert_eq!(output_text(&output).contains("ok hash"), has_other_backup, "{}", output_text(&output));
    }
}

#[rstest]
#[case("nu", "3.6")]
#[case("rhai", "3.4")]
#[ignore = "slow"]
fn restore_cluster_script_restores_a_lost_cluster(#[case] language: &str, #[case] usual: &str) {
    run_on_versions(select_versions(usual, ETCD_VERSIONS), |setup| restore_lost_cluster(setup.version, language));
}

fn restore_lost_cluster(version: &str, language: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    cluster.run_etcdctl(&["put", "kept", "1"]);
    let directory = cluster.home().join("backups");
    cluster.call("backup run", json!({ "folder": directory })).unwrap();
    cluster.run_etcdctl(&["put", "lost", "1"]);
    let name = format!("restore-cluster.{language}");
    let run_and_read = |dry: bool, args: &[&str]| {
        let output = run_script(&cluster, &name, dry, args);
        (output.status.code(), output_text(&output))
    };
    let directory = directory.to_str().unwrap();
    // A cluster that serves is not replaced.
    for dry in [true, false] {
        let (code, refused) = run_and_read(dry, &[directory]);
        assert!(code == Some(1) && refused.contains("cluster_serves"), "{refused}");
    }
    cluster.kill(&["infra1", "infra3"]);
    // The data directories are intact, so starting the members loses nothing.
    let (code, refused) = run_and_read(true, &[directory]);
    assert!(code == Some(1) && names_operation(&refused, "cluster recover"), "{refused}");
    let allow = ["--allow", "newer_data"];
    let run_and_read = |dry: bool, args: &[&str]| run_and_read(dry, &[args, &allow[..]].concat());
    let list_members = || cluster.call("sandbox list", json!({})).unwrap();
    let before = list_members();
    let (code, dry) =
        run_and_read(true, &[directory, "--scrub-alarms", "--target-version", &version.replace("3.4", "3.5")]);
    let mut urls = ["infra1", "infra2", "infra3"].map(|name| cluster.member(name).peer_url().to_owned()).into_iter();
    assert!(code == Some(0) && urls.all(|url| dry.contains(&url)), "{dry}");
    // The third machine is lost.
    let left = ["infra1", "infra2"].map(|name| format!("{name}={}", cluster.member(name).peer_url())).join(",");
    let (code, fewer) = run_and_read(true, &[directory, "--initial-cluster", &left, "--bump-revision", "77"]);
    let has_third = fewer.lines().any(|line| line.starts_with("infra3"));
    assert!(code == Some(0) && fewer.contains("bumped by 77\n") && !has_third, "{fewer}");
    assert_eq!(list_members(), before, "a dry run changes no member");
    let (code, done) = run_and_read(false, &[directory]);
    // etcd 3.4 has no comparable hash right after a restore.
    let hash = done.lines().find(|line| line.contains(" hash: ")).unwrap_or_else(|| panic!("{done}"));
    assert_eq!((code, hash.starts_with("ok ")), (Some(0), version != "3.4"), "{done}");
    // The running member had newer data than the backup. The advice names their directory, and the option that accepts
    // it.
    let is_advice = |line: &&str| line.contains("infra2") && line.replace('-', "_").contains("skip_hash_check");
    let advice = done.lines().find(is_advice).unwrap_or_else(|| panic!("{done}"));
    assert!(!named_dirs(advice).is_empty(), "{advice}");
    let restored = done.lines().filter(|line| line.contains("restored") && !named_dirs(line).is_empty());
    assert_eq!(restored.count(), 3, "{done}");
    let get = |key: &str| cluster.run_etcdctl(&["get", key, "--print-value-only"]);
    assert_eq!((get("kept").trim(), get("lost").trim()), ("1", ""));
    let (code, none) = run_and_read(false, &[directory, "--at", "2020-01-01T00:00:00Z"]);
    assert!(code == Some(1) && none.contains(" 2020-"), "{none}");
    // The new cluster has another ID, so the directory has backups of two clusters. It has replaced the old one.
    let old = cluster.call("backup list", json!({ "folder": directory })).unwrap()[0].clone();
    let new = cluster.call("backup run", json!({ "folder": directory })).unwrap()["saved"].clone();
    let dry_run = json!({ "file": directory, "dry_run": true, "allow": ["cluster_serves"] });
    assert_eq!(cluster.call("restore cluster", dry_run).unwrap()["path"], new["path"]);
    let select = |row: &serde_json::Value| vec![format!("--cluster={}", row["cluster_id"].as_str().unwrap())];
    for (options, row) in [(Vec::new(), &new), (select(&new), &new), (select(&old), &old)] {
        let mut args = vec![directory, "--allow", "cluster_serves"];
        args.extend(options.iter().map(String::as_str));
        let output = run_script(&cluster, &name, true, &args);
        let text = output_text(&output);
        assert!(output.status.success() && text.lines().any(|line| row["path"] == line), "{text}");
    }
    // If an older backup has a higher revision than the newest one, the user has to name the file.
    let newest = cluster.call("backup run", json!({ "folder": directory })).unwrap()["saved"]["path"].clone();
    let path = PathBuf::from(new["path"].as_str().unwrap());
    let note = std::fs::read_to_string(path.with_extension("json")).unwrap();
    // Such backups were never compared, so they do not have the same start.
    let note = note.replace("\"revision\": ", "\"revision\": 9").replace("\"lineage\"", "\"unknown\"");
    std::fs::write(path.with_extension("json"), note).unwrap();
    let (code, doubt) = run_and_read(true, &[directory, "--cluster", new["cluster_id"].as_str().unwrap()]);
    let has_both = doubt.contains(path.to_str().unwrap()) && doubt.contains(newest.as_str().unwrap());
    assert!(code == Some(1) && has_both && !doubt.contains("cluster_serves"), "{doubt}");
}

#[rstest]
#[ignore = "slow"]
fn restore_cluster_script_skips_corrupt_backups_and_accepts_an_old_data_dir(#[values("nu", "rhai")] language: &str) {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let directory = cluster.home().join("backups");
    let back_up = || run_backup(&cluster, &directory, json!({}))["saved"]["path"].as_str().unwrap().to_owned();
    cluster.run_etcdctl(&["put", "kept", "1"]);
    let older = back_up();
    cluster.run_etcdctl(&["put", "lost", "1"]);
    let newest = back_up();
    let mut bytes = std::fs::read(&newest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&newest, bytes).unwrap();
    let run_and_read = |dry: bool, args: &[&str]| {
        let output = run_script(&cluster, &format!("restore-cluster.{language}"), dry, args);
        assert!(output.status.success(), "{}", output_text(&output));
        output_text(&output)
    };
    let dry = run_and_read(true, &[directory.to_str().unwrap(), "--allow", "cluster_serves", "--at", "2100-01-01"]);
    // The older backup is chosen, and a warning names the corrupt one.
    let is_chosen = |path: &str| dry.lines().any(|line| line.starts_with(path));
    assert!(is_chosen(&older) && !is_chosen(&newest) && dry.contains(&newest), "{dry}");
    // The name of a snapshot does not matter.
    let copy = cluster.home().join("copy");
    std::fs::copy(&older, &copy).unwrap();
    let done = run_and_read(false, &[copy.to_str().unwrap(), "--allow", "cluster_serves"]);
    let get = |key: &str| cluster.run_etcdctl(&["get", key, "--print-value-only"]);
    assert_eq!((get("kept").trim(), get("lost").trim()), ("1", ""));
    let aside = *named_dirs(&done).first().unwrap_or_else(|| panic!("{done}"));
    run_and_read(false, &[aside, "--skip-hash-check", "--allow", "cluster_serves, member_answers"]);
    assert_eq!((get("kept").trim(), get("lost").trim()), ("1", "1"));
}

#[rstest]
fn scripts_accept_a_snapshot_of_another_tool_by_name(#[values("nu", "rhai")] language: &str) {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "a", "1"]);
    let directory = cluster.home().join("openshift");
    std::fs::create_dir(&directory).unwrap();
    let snapshot = directory.join("snapshot_2026-11-27_030000.db");
    let snapshot = snapshot.to_str().unwrap();
    cluster.run_etcdctl(&["snapshot", "save", snapshot]);
    for name in ["drill", "restore-cluster"] {
        let refused = run_script(&cluster, &format!("{name}.{language}"), true, &[directory.to_str().unwrap()]);
        assert_eq!(
            (refused.status.code(), output_text(&refused).contains(snapshot)),
            (Some(1), true),
            "{}",
            output_text(&refused)
        );
    }
    let done = run_script(&cluster, &format!("drill.{language}"), false, &[snapshot]);
    assert!(done.status.success(), "{}", output_text(&done));
}

/// Returns a cluster whose backup location has an ordinary backup, a base snapshot and two later writes, with the
/// revision and the time of the first of these writes.
fn record_change_log() -> (TestCluster, i64, String) {
    let cluster = TestCluster::start("3.6", without_tls(1));
    run_backup(&cluster, &cluster.home().join("backups"), json!({}));
    let user = PastUser { cluster: &cluster, variables: Vec::new() };
    let follow = user.follow("backups", "");
    let put = |value: &str| {
        let object =
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "app" }, "data": { "a": value } });
        cluster.run_etcdctl(&["put", "/registry/configmaps/default/app", &object.to_string()]);
    };
    put("first");
    let revision = user.read_revision();
    let time = user.wait_for_revision("backups", revision);
    put("second");
    user.stop_follower("backups", follow);
    (cluster, revision, time)
}

/// Runs a script on the backup location, and checks that it succeeds and prints a text.
#[track_caller]
fn check_script(cluster: &TestCluster, name: &str, args: &[&str], expected: &str) {
    let directory = cluster.home().join("backups");
    let mut words = [&[directory.to_str().unwrap()], args].concat();
    if name.starts_with("restore-cluster") {
        words.extend(["--dry-run", "--allow", "cluster_serves"]);
    }
    let output = run_script(cluster, name, false, &words);
    assert!(output.status.success() && output_text(&output).contains(expected), "{args:?}: {}", output_text(&output));
}

#[rstest]
fn scripts_read_the_change_log_up_to_a_time(#[values("nu", "rhai")] language: &str) {
    let (cluster, revision, time) = record_change_log();
    let [restore, drill, object] = ["restore-cluster", "drill", "restore-object"].map(|it| format!("{it}.{language}"));
    let rows = cluster.call("backup list", json!({ "folder": cluster.home().join("backups") })).unwrap();
    let id = rows[0]["cluster_id"].as_str().unwrap();
    let planned = format!("revision {revision}, bumped");
    check_script(&cluster, &restore, &["--at", &time], &planned);
    check_script(&cluster, &restore, &["--at", &time, "--cluster", id], &planned);
    // Only the ordinary backup existed before the change log began.
    let before = rows[1]["time"].as_str().unwrap();
    let path = rows[1]["path"].as_str().unwrap();
    check_script(&cluster, &restore, &["--at", before], path);
    check_script(&cluster, &drill, &["--at", &time], &format!(" at revision {revision}, found"));
    check_script(&cluster, &object, &["configmap", "app", "--at", &time], "first");
}

#[rstest]
#[ignore = "slow"]
fn scripts_read_the_change_log_up_to_a_revision_or_its_end(#[values("nu", "rhai")] language: &str) {
    let (cluster, revision, _) = record_change_log();
    let [restore, drill, object] = ["restore-cluster", "drill", "restore-object"].map(|it| format!("{it}.{language}"));
    let id = cluster.call("quorum", json!({})).unwrap()["cluster_id"].as_str().unwrap().to_owned();
    let number = revision.to_string();
    for (args, expected, value) in [(&["--revision", &number][..], revision, "first"), (&[], revision + 1, "second")] {
        let planned = format!("revision {expected}, bumped");
        check_script(&cluster, &restore, args, &planned);
        check_script(&cluster, &restore, &[args, &["--cluster", &id]].concat(), &planned);
        check_script(&cluster, &drill, args, &format!(" at revision {expected}, found"));
        check_script(&cluster, &object, &[&["configmap", "app"], args].concat(), value);
    }
}

#[rstest]
#[ignore = "slow"]
fn restore_object_finds_the_last_version_and_refuses_two_clusters(#[values("nu", "rhai")] language: &str) {
    let (cluster, _, _) = record_change_log();
    let user = PastUser { cluster: &cluster, variables: Vec::new() };
    let name = format!("restore-object.{language}");
    let directory = cluster.home().join("backups");
    let key = "/registry/configmaps/default/app";
    run_backup(&cluster, &directory, json!({}));
    let follow = user.follow("backups", "");
    let object = cluster.run_etcdctl(&["get", key, "--print-value-only"]).replace("second", "third");
    cluster.run_etcdctl(&["put", key, object.trim()]);
    cluster.run_etcdctl(&["del", key]);
    user.stop_follower("backups", follow);
    check_script(&cluster, &name, &["configmap", "app"], "third");

    let other = TestCluster::start("3.6", without_tls(1));
    other.run_etcdctl(&["put", key, object.trim()]);
    run_backup(&other, &directory, json!({}));
    let refused = run_script(&cluster, &name, false, &[directory.to_str().unwrap(), "configmap", "app"]);
    assert!(refused.stdout.is_empty() && output_text(&refused).contains("histories"), "{}", output_text(&refused));
}
