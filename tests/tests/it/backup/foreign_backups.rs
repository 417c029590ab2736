//! Files that are no snapshots, and snapshots of other tools.

use std::path::Path;
use std::process::Command;

use etcdsh_tests::{TestCluster, run_command, without_tls};
use serde_json::{Value as Json, json};

use crate::cli::words::run;
use crate::files::offline::save_snapshot;
use etcdsh_tests::failures::error_text;

#[test]
fn v2_backup_is_refused_and_the_snapshot_in_it_is_suggested() {
    let cluster = TestCluster::start("3.4", without_tls(1));
    cluster.run_etcdctl(&["put", "a", "1"]);
    // Kubespray's layout: a v2 backup of the data directory, and a snapshot beside it.
    let directory = cluster.home().join("etcd-backup");
    let snapshot = save_snapshot(&cluster, "etcd-backup-snapshot.db");
    let member = cluster.sandbox.members().unwrap().remove(0);
    let mut backup = Command::new(cluster.tools.program("etcdctl"));
    backup.env("ETCDCTL_API", "2").arg("backup").arg("--data-dir").arg(member.data_dir());
    run_command(backup.arg("--backup-dir").arg(&directory), "").unwrap();
    let beside = directory.join("snapshot.db");
    std::fs::rename(snapshot, &beside).unwrap();

    let verified = cluster.call("snapshot verify", json!({ "file": directory })).unwrap();
    let missing = verified["findings"].as_array().unwrap().iter().find(|row| row["code"] == "store_missing").unwrap();
    assert!(missing["remedy"].as_str().unwrap().contains(beside.to_str().unwrap()), "{verified}");
    let made = cluster.home().join("made");
    let file = json!({ "file": directory, "skip_hash_check": true, "data_dir": made });
    for (name, args) in [
        ("snapshot status", json!({ "file": directory })),
        ("snapshot drill", json!({ "file": directory })),
        ("snapshot restore", file),
        ("snapshot restore plan", json!({ "file": directory, "skip_hash_check": true, "data_dirs": made })),
    ] {
        let error = cluster.call(name, args).unwrap_err();
        assert_eq!(
            (error.code(), error.argument_name()),
            ("store_missing", Some("file")),
            "{name}: {}",
            error_text(&error)
        );
        assert!(error.help().unwrap().contains(beside.to_str().unwrap()), "{name}: {}", error_text(&error));
    }
    assert!(!made.exists());
    let status = cluster.call("snapshot status", json!({ "file": beside })).unwrap();
    assert_eq!(status["total_keys"], 1, "{status}");
}

#[test]
fn backup_list_can_include_snapshots_of_other_tools() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "a", "1"]);
    let directory = cluster.home().join("backups");
    std::fs::create_dir_all(directory.join("2026-11-27T03:00:00Z-000001")).unwrap();
    let list = |args: Json| {
        let mut args = args;
        args["folder"] = json!(directory);
        cluster.call("backup list", args).unwrap()
    };
    // The names that OpenShift, k3s and kops use.
    for name in
        ["snapshot_2026-11-27_030000.db", "etcd-snapshot-node1-1764212400", "2026-11-27T03:00:00Z-000001/etcd.backup"]
    {
        cluster.run_etcdctl(&["snapshot", "save", directory.join(name).to_str().unwrap()]);
    }
    assert_eq!(list(json!({})), json!([]));
    let others = list(json!({ "others": true }));
    let others = others.as_array().unwrap();
    assert_eq!(others.len(), 3, "{others:?}");
    for row in others {
        assert!(row["revision"] == 2 && row["verified"] == false && row["cluster_id"].is_null(), "{row}");
    }
    let checked = list(json!({ "others": true, "check": true }));
    assert!(
        checked.as_array().unwrap().iter().all(|row| row["verified"] == true && row["error"].is_null()),
        "{checked}"
    );
    // A backup of `backup run` is listed in both cases.
    cluster.call("backup run", json!({ "folder": directory })).unwrap();
    assert_eq!(list(json!({ "others": true })).as_array().unwrap().len(), 4);
    assert_eq!(list(json!({})).as_array().unwrap().len(), 1);
}

#[test]
fn save_and_verify_return_the_same_sha256() {
    let cluster = TestCluster::start("3.5", without_tls(1));
    let path = cluster.home().join("backup.db");
    let saved = cluster.call("snapshot save", json!({ "path": path })).unwrap();
    let verified = cluster.call("snapshot verify", json!({ "file": path })).unwrap();
    for column in ["file_sha256", "data_sha256"] {
        assert_eq!(saved[column], verified[column], "{column}");
    }
    let sum = run_command(Command::new("sha256sum").arg(&path), "").unwrap();
    assert_eq!(sum.split(' ').next(), saved["file_sha256"].as_str());
}

#[test]
fn gzip_snapshots_are_supported() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "a", "1"]);
    let plain = save_snapshot(&cluster, "backup.db");
    run_command(Command::new("gzip").arg("--keep").arg(&plain), "").unwrap();
    let packed = plain.with_extension("db.gz");
    let status = |file: &Path| {
        let mut status = cluster.call("snapshot status", json!({ "file": file })).unwrap();
        status["path"] = Json::Null;
        status
    };
    assert_eq!(status(&packed), status(&plain));
    let keys = |file: &Path| cluster.caller.call_on_file(file, "keys", json!({})).unwrap();
    assert_eq!(keys(&packed), keys(&plain));
    let same = cluster.call("snapshot diff", json!({ "a": packed, "b": plain })).unwrap();
    let lives = cluster.call("snapshot diff", json!({ "a": packed, "live": true })).unwrap();
    assert_eq!((&same["same"], &lives["same"]), (&json!(true), &json!(true)), "{same} {lives}");
    let made = cluster.home().join("made");
    cluster.call("snapshot restore", json!({ "file": packed, "data_dir": made })).unwrap();
    let plan = cluster.call("snapshot restore plan", json!({ "file": packed })).unwrap();
    assert!(plan["members"][0]["command"].as_str().unwrap().starts_with("etcdsh"), "{plan}");
    let etcd = cluster.tools.program("etcd");
    let drilled = cluster.call("snapshot drill", json!({ "file": packed, "etcd": etcd })).unwrap();
    assert_eq!(drilled["ok"], true, "{drilled}");
    let directory = cluster.caller.dirs.state.join("unpacked");
    assert_eq!(std::fs::read_dir(directory).unwrap().count(), 0);
    run_command(Command::new("tar").arg("-cf").arg(plain.with_extension("tar")).arg(&plain), "").unwrap();
    let error = cluster.call("snapshot status", json!({ "file": plain.with_extension("tar") })).unwrap_err();
    assert_eq!((error.code(), error.argument_name()), ("archive", Some("file")), "{}", error_text(&error));
}

#[test]
fn restore_names_only_newer_delta_snapshots() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let full = "Full-00000000-00000005-1764212400";
    save_snapshot(&cluster, full);

    for (delta, is_named) in
        [("Incr-00000002-00000005-1764212300", false), ("Incr-00000006-00000077-1764212700.gz", true)]
    {
        cluster.write_file(delta, "[]");
        for line in [format!("plan {full}"), format!("{full} --data-dir {is_named} --allow member_answers")] {
            let shown = run(&cluster, 0, &format!("etcdsh snapshot restore {line} 2>&1")).stdout;
            assert_eq!(shown.contains("Incr-*"), is_named, "{shown}");
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
fn unpacking_stays_within_the_memory_limit() {
    let zstd = etcdsh_tests::find_tool("zstd").display().to_string();
    let cluster = TestCluster::start("3.6", without_tls(1));
    save_snapshot(&cluster, "s.db");
    run(&cluster, 0, &format!("cat s.db | {zstd} --long=31 > long.zst && etcdsh snapshot verify long.zst"));
    run(&cluster, 0, &format!("{zstd} s.db && head -c 300M /dev/zero | cat s.db - | {zstd} > large.zst"));

    let tmpfs = tempfile::tempdir_in("/dev/shm").unwrap();
    let verify = format!("ulimit -d 200000; XDG_STATE_HOME={} etcdsh snapshot verify", tmpfs.path().display());
    run(&cluster, 0, &format!("{verify} s.db.zst"));
    for file in ["long.zst", "large.zst"] {
        let refused = run(&cluster, 1, &format!("{verify} {file}"));
        assert!(refused.stderr.contains("too_large"), "{refused:?}");
    }
}

#[test]
fn doctor_counts_valid_snapshots_of_other_tools_as_backups() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "a", "VALUE"]);
    std::fs::create_dir(cluster.home().join("snapshots")).unwrap();
    let read_backup_time = || {
        let output = cluster.run_etcdsh("--profile sandbox doctor --backups snapshots --sample 500ms -o prometheus");
        let line = output.stdout.lines().find(|line| !line.starts_with('#') && line.contains("backup_last_success"));
        let time: f64 = line.unwrap_or_else(|| panic!("{output:?}")).rsplit(' ').next().unwrap().parse().unwrap();
        assert_eq!(output.stdout.contains("backup_old"), time == 0.0, "{output:?}");
        time
    };

    // Neither a corrupt snapshot nor one of another cluster counts.
    let locate = |name: &str| cluster.home().join("snapshots").join(name);
    let other = TestCluster::start("3.6", without_tls(1));
    other.run_etcdctl(&["snapshot", "save", locate("etcd-snapshot-other-1764212400").to_str().unwrap()]);
    let own = std::fs::read(save_snapshot(&cluster, "own.db")).unwrap();
    let mut corrupt = own.clone();
    corrupt[memchr::memmem::find(&own, b"VALUE").unwrap()] ^= 1;
    std::fs::write(locate("etcd-snapshot-node1-1764212400"), corrupt).unwrap();
    assert!(read_backup_time() == 0.0);

    std::fs::write(locate("etcd-snapshot-node1-1764255600"), own).unwrap();
    assert!(read_backup_time() > 0.0);
}
