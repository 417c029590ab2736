//! `data-dir repair` on damaged copies of a killed member.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use etcdsh_core::error::Result;
use etcdsh_core::format::bolt::{BoltFile, PageSet, TreeWalk};
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{
    ETCD_VERSIONS, MemberConfig, ProgramOutput, RestoredCluster, TestCluster, find_program, is_full_run, run_command,
    run_on_versions, select_versions, without_tls,
};
use serde_json::{Value as Json, json};

const DATABASE: &str = "member/snap/db";
const WAL: &str = "member/wal/0000000000000000-0000000000000000.wal";
const ROOT: &str = "--user=root:secret";
const GET_ALL: [&str; 4] = ["get", "", "--prefix", "--write-out=json"];
const ROUNDS: usize = 12;
const KEYS_PER_ROUND: usize = 5;

/// The only member of a cluster with users and leases. Its home has the snapshots `middle.db` and `last.db`.
struct KilledMember {
    cluster: TestCluster,
    /// Its last response to [`GET_ALL`].
    served: Json,
}

impl KilledMember {
    fn new(version: &str) -> Self {
        let flags = ["--snapshot-count=5", "--bcrypt-cost=4"].map(str::to_owned).to_vec();
        let options = SandboxOptions { members: 1, tls: false, flags, ..SandboxOptions::default() };
        let cluster = TestCluster::start(version, options);
        let run = |line: &str| cluster.run_etcdctl(&line.split(' ').collect::<Vec<_>>());
        run("user add root:secret");
        run("user grant-role root root");
        for round in 0..ROUNDS {
            let puts: String =
                (0..KEYS_PER_ROUND).map(|key| format!("put /{round}/{key} value-{round}-{key}-{:0300}\n", 0)).collect();
            cluster.run_etcdctl_with_input(&["txn"], &format!("\n{puts}\n\n")).unwrap();
            if round == 2 || round == 8 {
                let lease = run("lease grant 3600");
                run(&format!("put /leased/{round} x --lease {}", lease.split(' ').nth(1).unwrap()));
                run(&format!("del /{round}/0"));
            }
            if round == 6 {
                run(&format!("snapshot save {}/middle.db", cluster.home().display()));
            }
        }
        run("user add bob:secret");
        run("auth enable");
        run(&format!("{ROOT} put /guarded x"));
        run(&format!("{ROOT} auth disable"));
        run("put /last last-value");
        let served = serde_json::from_str(&cluster.run_etcdctl(&GET_ALL)).unwrap();
        run(&format!("snapshot save {}/last.db", cluster.home().display()));
        cluster.kill(&["infra1"]);
        open(&cluster.member("infra1").data_dir().join(WAL)).set_len(1 << 17).unwrap();
        KilledMember { cluster, served }
    }

    fn locate(&self, name: &str) -> PathBuf {
        self.cluster.home().join(name)
    }

    /// Replaces the directory that is repaired by an undamaged copy.
    fn copy_files(&self) -> PathBuf {
        let from = self.cluster.member("infra1").data_dir().to_owned();
        let to = self.locate("m1.etcd");
        drop(std::fs::remove_dir_all(&to));
        std::fs::create_dir_all(to.join("member/wal")).unwrap();
        std::fs::copy(from.join(WAL), to.join(WAL)).unwrap();
        run_command(Command::new("cp").arg("-r").arg(from.join("member/snap")).arg(to.join("member")), "").unwrap();
        to
    }

    /// Does the same, with the database of `middle.db`.
    fn copy_with_old_database(&self) -> PathBuf {
        let directory = self.copy_files();
        let length = std::fs::copy(self.locate("middle.db"), directory.join(DATABASE)).unwrap();
        open(&directory.join(DATABASE)).set_len(length - 32).unwrap();
        directory
    }

    fn repair(&self, mut args: Json) -> Result<Json> {
        args["dir"] = json!(self.locate("m1.etcd"));
        args["etcd"] = json!(self.cluster.tools.program("etcd"));
        self.cluster.call("data-dir repair", args)
    }

    /// Repairs the copy, and checks that the result has every row that the report does not call missing.
    fn repair_and_compare(&self, what: &str) -> Json {
        let report = self.repair(json!({})).unwrap_or_else(|error| {
            assert_eq!(error.code(), "writes_missing", "{what}: {error:?}");
            let report =
                self.repair(json!({ "allow": ["writes_missing"] })).unwrap_or_else(|error| panic!("{what}: {error:?}"));
            assert_eq!(report["complete"], false, "{what}: {report}");
            report
        });
        let path = Path::new(report["path"].as_str().unwrap());
        let verified = self.cluster.call("snapshot verify", json!({ "file": path })).unwrap();
        assert_eq!(verified["ok"], true, "{what}: {verified}");
        if report["complete"] == true {
            assert_eq!(verified["members"], json!(["infra1"]), "{what}");
            let describe = |file: &Path| {
                let users = self.cluster.caller.call_on_file(file, "user list", json!({})).unwrap();
                (["key", "lease", "auth"].map(|bucket| read_rows(file, bucket)), users)
            };
            assert!(describe(path) == describe(&self.locate("last.db")), "{what}: {report}");
        }
        let kept = read_rows(path, "key");
        let list_keys = |file: &Path| self.cluster.caller.call_on_file(file, "keys", json!({})).unwrap();
        for key in list_keys(&self.locate("last.db")).as_array().unwrap() {
            let revision = key["mod_revision"].as_i64().unwrap();
            let is_reported = |range: &Json| {
                (range["first"].as_i64().unwrap()..=range["last"].as_i64().unwrap_or(i64::MAX)).contains(&revision)
            };
            let is_kept = kept.iter().any(|row| {
                row.starts_with(&revision.to_be_bytes()) && !find_all(row, key["key"].as_str().unwrap()).is_empty()
            });
            assert!(
                is_kept || report["missing_revisions"].as_array().unwrap().iter().any(is_reported),
                "{what}: {key} {report}"
            );
        }
        report
    }

    /// Starts etcd on the repaired copy, and returns its response to [`GET_ALL`].
    fn start_repaired(&self, has_wal_dir: bool) -> Json {
        let started = RestoredCluster::start(
            &MemberConfig::for_members(1, self.cluster.home(), has_wal_dir),
            &self.cluster.tools,
        );
        let served = serde_json::from_str(&started.run_etcdctl(&GET_ALL).unwrap()).unwrap();
        let members = started.run_etcdctl(&["member", "list"]).unwrap();
        assert!(members.contains(&self.cluster.member("infra1").peer_url().to_string()), "{members}");
        assert_eq!(started.run_etcdctl(&["user", "list"]).unwrap(), "bob\nroot\n");
        assert!(started.run_etcdctl(&["lease", "list"]).unwrap().starts_with("found 2 leases"));
        started.run_etcdctl(&["put", "/after", "x"]).unwrap();
        served
    }
}

fn open(path: &Path) -> File {
    File::options().write(true).open(path).unwrap()
}

fn read_rows(file: &Path, name: &str) -> Vec<Vec<u8>> {
    let image = BoltFile::open(file).unwrap();
    let bucket = image.read_buckets().unwrap().into_iter().find(|it| *it.name == *name.as_bytes()).unwrap();
    let mut visited = PageSet::new(image.active_meta().pages);
    let mut walk = TreeWalk::new(&image, &bucket, &mut visited, None);
    std::iter::from_fn(|| walk.next_row().unwrap().map(|row| [row.key, row.value].concat())).collect()
}

fn find_all(bytes: &[u8], text: &str) -> Vec<usize> {
    (0..bytes.len().min(1 << 20)).filter(|at| bytes[*at..].starts_with(text.as_bytes())).collect()
}

fn zero_page(directory: &Path, page: u64) {
    let size = BoltFile::open(&directory.join(DATABASE)).unwrap().active_meta().page_size;
    open(&directory.join(DATABASE)).write_all_at(&vec![0; size as usize], page * u64::from(size)).unwrap();
}

fn zero_pages_with(directory: &Path, text: &str) {
    let size = BoltFile::open(&directory.join(DATABASE)).unwrap().active_meta().page_size;
    for at in find_all(&std::fs::read(directory.join(DATABASE)).unwrap(), text) {
        zero_page(directory, at as u64 / u64::from(size));
    }
}

/// Breaks an early entry, so that the WAL alone is not enough, as after etcd has purged its first file.
fn break_first_write(directory: &Path) {
    let at = find_all(&std::fs::read(directory.join(WAL)).unwrap(), "value-0-0")[0];
    open(&directory.join(WAL)).write_all_at(b"X", at as u64).unwrap();
}

/// Lists the records of a WAL file, without their frames.
fn list_records(wal: &[u8]) -> Vec<Range<usize>> {
    let mut records = Vec::new();
    let mut at = 0;
    while let length @ 1.. = u32::from_le_bytes(wal[at..at + 4].try_into().unwrap()) as usize {
        records.push(at + 8..at + 8 + length);
        at += 8 + length.next_multiple_of(8);
    }
    records
}

#[expect(clippy::disallowed_methods, reason = "a test is a front end")]
fn choose_sample<T: Hash>(mut cases: Vec<T>) -> Vec<T> {
    let seed = std::env::var("ETCDSH_REPAIR_SEED").unwrap_or_default();
    cases.sort_by_key(|case| {
        let mut hasher = DefaultHasher::new();
        (&seed, case).hash(&mut hasher);
        hasher.finish()
    });
    cases.truncate(if is_full_run() { usize::MAX } else { 8 });
    cases
}

#[test]
fn each_zeroed_page_is_repaired_or_reported() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup| {
        let member = KilledMember::new(setup.version);
        let pages = BoltFile::open(&member.copy_files().join(DATABASE)).unwrap().active_meta().pages;
        for page in choose_sample((0..pages).collect()) {
            let directory = member.copy_files();
            zero_page(&directory, page);
            assert_eq!(member.repair_and_compare(&format!("page {page}"))["complete"], true, "page {page}");
            break_first_write(&directory);
            let report = member.repair_and_compare(&format!("page {page} without the first write"));
            // A page has at most 12 of these keys.
            assert!(
                report["total_keys"].as_u64().unwrap() + 12 >= (ROUNDS * KEYS_PER_ROUND) as u64,
                "page {page}: {report}"
            );
        }
    });
}

#[test]
fn each_broken_wal_record_is_repaired_or_reported() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| {
        let member = KilledMember::new(setup.version);
        let wal = std::fs::read(member.copy_files().join(WAL)).unwrap();
        let records = list_records(&wal);
        for number in choose_sample((0..records.len()).collect()) {
            // The checksum itself, or the data that it covers.
            let at = if number % 3 == 0 { records[number].start + 3 } else { records[number].end - 1 };
            let repair = |directory: PathBuf| {
                open(&directory.join(WAL)).write_all_at(&[wal[at] ^ 1], at as u64).unwrap();
                let report = member.repair_and_compare(&format!("record {number}"));
                assert!(report["damage"].to_string().contains(".wal, byte"), "record {number}: {report}");
                report["complete"] == true
            };
            assert!(repair(member.copy_files()) || at > find_all(&wal, "last-value")[0], "record {number}");
            assert!(repair(member.copy_with_old_database()) || at > find_all(&wal, "value-6-0")[0], "record {number}");
        }
    });
}

#[test]
fn etcd_starts_with_the_installed_result() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let member = KilledMember::new(setup.version);
        let old = std::fs::read(member.copy_with_old_database().join(DATABASE)).unwrap();
        let report = member.repair(json!({ "in_place": true })).unwrap();
        assert!(std::fs::read(Path::new(report["data_dir_aside"].as_str().unwrap()).join("snap/db")).unwrap() == old);
        let served = member.start_repaired(false);
        for field in ["/kvs", "/header/cluster_id", "/header/member_id", "/header/revision"] {
            assert_eq!(served.pointer(field), member.served.pointer(field), "{field}");
        }

        let directory = member.copy_files();
        zero_pages_with(&directory, "value-4-2");
        break_first_write(&directory);
        std::fs::rename(directory.join("member/wal"), member.locate("m1.wal")).unwrap();
        let args = json!({ "in_place": true, "wal_dir": member.locate("m1.wal"), "allow": ["writes_missing"] });
        let report = member.repair(args).unwrap();
        let served = member.start_repaired(true);
        assert_ne!(served["header"]["cluster_id"], member.served["header"]["cluster_id"]);
        assert!(served["header"]["revision"].as_i64() > Some(1_000_000_000), "{report}");
        assert_eq!([&served["count"], &served["header"]["revision"]], [&report["total_keys"], &report["revision"]]);
    });
}

#[test]
fn methods_are_tried_in_order() {
    let member = KilledMember::new("3.7");
    let directory = member.copy_files();
    let database = directory.join(DATABASE);
    zero_page(&directory, BoltFile::open(&database).unwrap().active_meta().root);
    let damaged = std::fs::read(&database).unwrap();
    assert_eq!(member.repair_and_compare("root page")["method"], "previous_transaction");
    assert!(std::fs::read(&database).unwrap() == damaged);
    open(&database).set_len(10_000).unwrap();
    assert_eq!(member.repair_and_compare("truncated")["method"], "wal");
    std::fs::remove_file(&database).unwrap();
    break_first_write(&directory);
    etcdsh_tests::run_command(member.cluster.command(etcdsh_tests::find_tool("zstd")).arg("middle.db"), "").unwrap();
    for backup in ["middle.db", "middle.db.zst"] {
        let report = member.repair(json!({ "backup": member.locate(backup) })).unwrap();
        assert_eq!(report["method"], "backup");
        assert!(
            read_rows(Path::new(report["path"].as_str().unwrap()), "key")
                == read_rows(&member.locate("last.db"), "key")
        );
    }
    let error = member.repair(json!({ "in_place": true, "allow": ["writes_missing"] })).unwrap_err();
    assert_eq!(error.code(), "record_damaged");

    // A reused page can leave a valid tree whose rows are newer than its Raft index.
    let old_index =
        read_rows(&member.locate("middle.db"), "meta").into_iter().find(|row| row.starts_with(b"consistent_index"));
    for at in find_all(&std::fs::read(member.copy_files().join(DATABASE)).unwrap(), "consistent_index") {
        open(&database).write_all_at(old_index.as_ref().unwrap(), at as u64).unwrap();
    }
    assert_eq!(member.repair_and_compare("newer rows")["method"], "wal");

    // Zeros are the end of the WAL only if no record follows them.
    let wal = member.copy_with_old_database().join(WAL);
    let bytes = std::fs::read(&wal).unwrap();
    let records = list_records(&bytes);
    open(&wal)
        .write_all_at(&[64, 0, 0, 0, 0, 0, 0, 0], records.last().unwrap().end.next_multiple_of(8) as u64)
        .unwrap();
    assert_eq!(member.repair_and_compare("torn end")["complete"], true);
    let lost = records.iter().find(|record| record.contains(&find_all(&bytes, "value-9-0")[0])).unwrap();
    open(&wal).write_all_at(&[0; 512], lost.start as u64 - 8).unwrap();
    assert_eq!(member.repair_and_compare("zeroed sector")["complete"], false);

    // A file that ends inside a record has lost more than an unfinished write.
    std::fs::write(&wal, &bytes[..lost.start + 100]).unwrap();
    std::fs::remove_dir_all(directory.join("member/snap")).unwrap();
    std::fs::create_dir(directory.join("member/snap")).unwrap();
    std::fs::write(&database, "").unwrap();
    let report = member.repair_and_compare("truncated WAL");
    assert_eq!((&report["complete"], &report["method"]), (&json!(false), &json!("wal")));
    assert_eq!(report["missing_revisions"][0]["first"], report["revision"].as_i64().unwrap() + 1);
}

#[test]
fn writes_of_the_wal_are_never_dropped_silently() {
    let member = KilledMember::new("3.7");
    let directory = member.copy_with_old_database();
    let peer = format!("default={}", member.cluster.find_free_peer_url());
    for operation in ["snapshot restore", "snapshot restore plan"] {
        let line = format!("{operation} {} --skip-hash-check --initial-cluster {peer}", directory.display());
        let restored = member.cluster.run_beside_etcd(&line).parse_json();
        assert_eq!(restored["snapshot_revision"], member.served["header"]["revision"]);
    }
    // The only etcd on PATH is a script that would start a container.
    let bin = member.cluster.bin();
    std::fs::create_dir_all(&bin).unwrap();
    std::os::unix::fs::symlink("/usr/bin/head", bin.join("head")).unwrap();
    write_program(&bin.join("etcd"), &format!("#!/bin/sh\n: >{}\n", member.locate("started").display()));
    let mut etcdsh = member.cluster.etcdsh_command();
    let output =
        ProgramOutput::run(etcdsh.env("PATH", &bin).args(["data-dir", "repair", "m1.etcd", "new.db", "-o", "json"]));
    assert!(output.stderr.contains("program_not_found"), "{output:?}");
    for (allow, is_refused) in [("member_answers", true), ("writes_missing", false)] {
        let plan = ["snapshot", "restore", "plan", "m1.etcd", "--skip-hash-check", "--allow", allow];
        let output = ProgramOutput::run(member.cluster.etcdsh_command().env("PATH", &bin).args(plan));
        assert_eq!((!output.status.success(), output.stderr.contains("writes_missing")), (is_refused, is_refused));
    }
    assert!(!member.locate("started").exists() && !member.locate("new.db").exists());
}

#[test]
fn running_member_and_larger_cluster_are_refused() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let directory = cluster.member("infra1").data_dir().to_owned();
    let repair = || cluster.call("data-dir repair", json!({ "dir": directory, "in_place": true })).unwrap_err().code();
    assert_eq!(repair(), "file_in_use");
    std::fs::remove_file(directory.join(DATABASE)).unwrap();
    assert_eq!(repair(), "file_in_use");
    cluster.kill(&["infra1"]);
    assert_eq!(repair(), "not_only_member");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn killed_installation_is_finished_by_the_next_one() {
    let member = KilledMember::new("3.6");
    let wal = member.locate("m1.wal");
    for at in 1.. {
        let directory = member.copy_files();
        drop(std::fs::remove_dir_all(&wal));
        std::fs::rename(directory.join("member/wal"), &wal).unwrap();
        let mut command = member.cluster.command(etcdsh_tests::find_strace());
        command.args([
            "-f",
            "-qq",
            "-o",
            "/dev/null",
            "-e",
            "trace=fsync",
            "-e",
            &format!("inject=fsync:signal=KILL:when={at}"),
        ]);
        command.arg(find_program("etcdsh")).args([
            "data-dir",
            "repair",
            "m1.etcd",
            "--in-place",
            "--wal-dir",
            "m1.wal",
        ]);
        let killed = ProgramOutput::run(&mut command);
        assert_eq!(member.repair(json!({ "in_place": true, "wal_dir": wal })).unwrap()["complete"], true, "{at}");
        assert_eq!(member.start_repaired(true)["kvs"], member.served["kvs"], "{at}");
        if killed.status.code().is_some() {
            assert!(killed.status.success() && at > 10, "{at}: {killed:?}");
            break;
        }
    }
}

#[test]
fn link_to_the_wal_is_kept_or_named() {
    let member = KilledMember::new("3.6");
    for (target, option, is_kept) in [("first", "", false), ("second", "--wal-dir second", true)] {
        let link = member.copy_files().join("member/wal");
        std::fs::rename(&link, member.locate(target)).unwrap();
        std::os::unix::fs::symlink(member.locate(target), &link).unwrap();

        let line = format!("etcdsh data-dir repair m1.etcd --in-place {option}");
        let output = crate::cli::words::run(&member.cluster, 0, &line);
        assert_eq!((link.is_symlink(), output.stderr.contains(target)), (is_kept, !is_kept), "{output:?}");
        assert_eq!(member.start_repaired(false)["kvs"], member.served["kvs"]);
    }
}
