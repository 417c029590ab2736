//! A kill and a fault at every request of a backup to a store, and of a restore from it. Each request meets one kill
//! and one fault in turn, or all of them with `cargo xtask test --full`.

use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Stdio};
use std::time::Duration;

use etcdsh_tests::s3::{S3Fault, SECRET_KEY};
use etcdsh_tests::{ProgramOutput, is_full_run, wait_until_within};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

use crate::backup::bucket_backups::{BucketSetup, HOURS, hash_file, metadata_of, path_of};

/// A fault, and whether all later requests have it too.
#[derive(Debug, Clone, Copy)]
struct FaultCase {
    fault: S3Fault,
    lasts: bool,
}

impl FaultCase {
    fn is_kill(self) -> bool {
        matches!(self.fault, S3Fault::HoldBefore | S3Fault::HoldAfter)
    }

    /// Returns true if a repeated request gets past the fault.
    fn is_transient(self) -> bool {
        let is_final = matches!(self.fault, S3Fault::Refuse(403) | S3Fault::FlipRequest | S3Fault::FlipAnswer);
        !self.lasts && !is_final && !self.is_kill()
    }

    /// Runs a command with this fault from a request on.
    fn run(self, setup: &BucketSetup, number: usize, line: &str) -> ProgramOutput {
        let is_hit = move |seen: usize| seen == number || self.lasts && seen > number;
        setup.proxy.set_rule(move |request| is_hit(request.number).then_some(self.fault));
        let output = setup.proxy.run_until_held(&mut setup.command(line));
        let case = format!("{self:?} at {:?}: {output:?}", setup.proxy.requests().get(number - 1));
        assert!(setup.proxy.fired_count() > 0 && !format!("{output:?}").contains(SECRET_KEY), "{case}");
        assert_eq!(output.status.signal() == Some(9), self.is_kill(), "{case}");
        assert!(output.status.success() || !self.is_transient(), "{case}");
        assert!(matches!(output.status.code(), None | Some(0 | 1)) && !output.stderr.contains("internal"), "{case}");
        setup.proxy.clear();
        output
    }
}

fn list_cases(number: usize) -> Vec<FaultCase> {
    use S3Fault::*;
    let once = |fault| FaultCase { fault, lasts: false };
    let kills = [HoldBefore, HoldAfter].map(once);
    let mut faults = [CutBefore, CutAfter, Double, CutRequest, RefuseAfter(503), CutAnswer, Refuse(403), Refuse(503)]
        .map(once)
        .to_vec();
    faults.extend([Delay(Duration::from_millis(300)), FlipRequest, FlipAnswer].map(once));
    faults.push(FaultCase { fault: Refuse(403), lasts: true });
    if !is_full_run() {
        return vec![kills[number % kills.len()], faults[number % faults.len()]];
    }
    // The store does all that it is asked, and no answer arrives any more.
    kills.into_iter().chain(faults).chain([FaultCase { fault: CutAfter, lasts: true }]).collect()
}

/// Writes values of about a megabyte.
fn put_megabytes(setup: &BucketSetup, count: usize) {
    let value = "plain-text-marker ".repeat(58_000);
    for number in 0..count {
        setup
            .cluster
            .run_etcdctl_with_input(&["put", &format!("/large/{number}"), "--command-timeout=60s"], &value)
            .unwrap();
    }
}

/// Returns the backups that have a metadata file, after checking each against it in the files of the server.
fn list_whole_backups(setup: &BucketSetup, address: &str) -> Vec<String> {
    let all: Vec<_> = setup.server.list_names(address).iter().map(|name| format!("{address}/{name}")).collect();
    let check = |note: &String| {
        let text: Json = serde_json::from_slice(&std::fs::read(setup.server.path_of(note)).unwrap()).unwrap();
        let file =
            all.iter().find(|file| *file != note && metadata_of(file) == *note).unwrap_or_else(|| panic!("{all:?}"));
        assert_eq!(json!(hash_file(&setup.server.path_of(file))), text["sha256"], "{file}");
        file.clone()
    };
    all.iter().filter(|name| name.ends_with(".json")).map(check).collect()
}

#[test]
fn a_backup_is_whole_or_absent_after_a_fault_at_any_request() {
    let setup = BucketSetup::start();
    let server = &setup.server;
    let key = setup.create_key("key.txt");
    let old = setup.save("s3://bucket/first");
    // The upload has two parts. The number of free pages would depend on the timing of the commits.
    put_megabytes(&setup, 6);
    setup.cluster.run_etcdctl(&["defrag", "--command-timeout=60s"]);
    let address = "s3://bucket/prod";
    let line = format!("backup run {address} --keep-last 1 --encrypt-to {key}");
    let copy = old.replace("/first/", "/prod/");
    let cli_line = "backup run s3://bucket/prod --keep-last 1";
    let reset = || {
        for name in server.list_names(address) {
            server.request("DELETE", &format!("/bucket/prod/{name}"), &[], b"");
        }
        for (from, to) in [(old.clone(), copy.clone()), (metadata_of(&old), metadata_of(&copy))] {
            server.put_object(&to, &std::fs::read(server.path_of(from)).unwrap());
        }
    };
    reset();
    setup.proxy.clear();
    setup.call(&line);
    let requests = setup.proxy.requests();
    assert_eq!(requests.iter().filter(|request| request.target.contains("partNumber=")).count(), 2, "{requests:?}");
    for number in 1..=requests.len() {
        for case in list_cases(number) {
            reset();
            // Encryption changes no request, and takes long in a debug build.
            let output = case.run(&setup, number, if is_full_run() { &line } else { cli_line });
            let whole = list_whole_backups(&setup, address);
            let context = format!("{case:?} at {:?}: {whole:?}, {output:?}", requests[number - 1]);
            assert!(!whole.is_empty(), "{context}");
            if output.status.success() {
                assert!(whole.contains(&path_of(&output.parse_json()["saved"])), "{context}");
                assert!(whole.len() == 1 || !case.is_transient(), "{context}");
            }
        }
    }
    // Killed between the snapshot and its metadata file. Leftovers stay for an hour, in case their run is still active.
    setup.proxy.set_rule(|request| {
        (request.method == "PUT" && request.target.ends_with(".json")).then_some(S3Fault::HoldBefore)
    });
    setup.proxy.run_until_held(&mut setup.command(&line));
    setup.proxy.clear();
    let uploads = server.count_uploads("bucket");
    setup.call(&line);
    assert!(uploads > 0 && server.count_uploads("bucket") == uploads && server.list_names(address).len() > 2);
    assert_eq!(setup.call(&format!("backup list {address}")).as_array().unwrap().len(), 1);
    server.make_older(address, HOURS);
    setup.call(&line);
    assert_eq!((server.count_uploads("bucket"), server.list_names(address).len()), (0, 2));
    assert_eq!((setup.find_text("plain-text-marker"), setup.find_text(SECRET_KEY)), (String::new(), String::new()));
}

#[test]
fn a_restore_is_right_or_fails_after_a_fault_at_any_request() {
    let setup = BucketSetup::start();
    let home = setup.cluster.home();
    let file = setup.save("s3://bucket/prod");
    let line = format!("snapshot restore plan {file} --initial-cluster a=http://127.0.0.1:2380 --data-dirs restored");
    let read_restored =
        || setup.cluster.caller.call_on_file(&home.join("restored/a.etcd"), "get", json!({ "key": "/counter" }));
    let remove = |directory: &str| drop(std::fs::remove_dir_all(home.join(directory)));
    setup.proxy.clear();
    setup.call(&line);
    let requests = setup.proxy.requests();
    let expected = read_restored().unwrap();
    for number in 1..=requests.len() {
        for case in list_cases(number) {
            ["restored", "state/etcdsh/fetched"].into_iter().for_each(remove);
            let output = case.run(&setup, number, &line);
            let context = format!("{case:?} at {:?}: {output:?}", requests[number - 1]);
            if !output.status.success() {
                assert!(!home.join("restored/a.etcd").exists(), "{context}");
                // Nothing that it has left is in the way.
                assert!(setup.run(&line).status.success(), "{context}");
            }
            assert_eq!(read_restored().unwrap(), expected, "{context}");
        }
    }
    assert_eq!(list_whole_backups(&setup, "s3://bucket/prod"), [file]);
}

/// Waits until a command has succeeded, and checks that it needed at most 64 MB, and 24 bytes for each key.
pub(super) fn check_memory_until_exit(child: &mut Child, keys: usize) {
    // A debug build has far more code. It counts as the 32 MB that a release build uses.
    let (field, code) = if cfg!(debug_assertions) { ("RssAnon:", 32_000_000) } else { ("VmHWM:", 0) };
    let mut peak: Option<usize> = None;
    while child.try_wait().unwrap().is_none() {
        let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
        let kilobytes = status.lines().find_map(|line| line.strip_prefix(field)?.trim().strip_suffix(" kB"));
        peak = peak.max(kilobytes.map(|number| number.parse().unwrap()));
        std::thread::park_timeout(Duration::from_millis(10));
    }
    assert!(child.wait().unwrap().success());
    let bytes = peak.unwrap() * 1024 + code;
    assert!(bytes <= 64_000_000 + 24 * keys, "{bytes} bytes for {keys} keys");
}

fn start_command(setup: &BucketSetup, line: &str) -> Child {
    setup.command(line).env_remove("ETCDSH_LOG").stdout(Stdio::null()).spawn().unwrap()
}

/// They write a million keys of 300 bytes, or a tenth of them in a debug build.
const TRANSACTIONS: usize = if cfg!(debug_assertions) { 800 } else { 8_000 };

fn start_with_many_keys() -> BucketSetup {
    let setup = BucketSetup::start();
    put_small_keys(&setup, 0..TRANSACTIONS);
    setup
}

/// Writes 125 keys in each of these transactions.
fn put_small_keys(setup: &BucketSetup, transactions: std::ops::Range<usize>) {
    let list_keys = |number: usize| {
        let directory = transactions.start + number;
        (0..125).map(|key| (format!("/small/{directory}/{key}"), format!("{:0300}", directory * key))).collect()
    };
    setup.cluster.put_together(list_keys, |written| written < transactions.len());
}

#[test]
#[ignore = "slow"]
fn saving_to_a_slow_or_fast_bucket_needs_bounded_memory() {
    let setup = start_with_many_keys();
    let encrypt = format!(" --encrypt-to {}", setup.create_key("key.txt"));
    for (name, rate, flags) in [("slow", 10_000_000, ""), ("encrypted", 10_000_000, &encrypt), ("fast", 0, "")] {
        let address = format!("s3://bucket/{name}");
        setup.proxy.limit_upload(rate);
        let mut child = start_command(&setup, &format!("backup run {address}{flags}"));
        check_memory_until_exit(&mut child, TRANSACTIONS * 125);
        assert_eq!(list_whole_backups(&setup, &address).len(), 1);
    }
}

#[test]
#[ignore = "slow"]
fn continuous_backup_of_many_keys_needs_bounded_memory_by_the_clock() {
    let setup = start_with_many_keys();
    setup.cluster.run_etcdctl(&["compact", "500"]);
    let line = "backup follow s3://bucket/a --base-every 10s --merge-every 10s --keep-changes 10s --keep-last 1";
    // The duration ends the process only if the test fails.
    let mut child = start_command(&setup, &format!("{line} --duration 6min"));
    let id = Pid::from_child(&child);
    let wait_for_base = |revision: usize| {
        wait_until_within(Duration::from_secs(300), "a base snapshot is saved", || {
            let output = setup.run("backup list s3://bucket/a");
            let bases: Vec<Json> = serde_json::from_str(&output.stdout).unwrap_or_default();
            let is_saved = bases.iter().any(|base| base["revision"].as_u64() > u64::try_from(revision).ok());
            if is_saved { Ok(()) } else { Err(format!("{output:?}")) }
        });
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            wait_for_base(0);
            put_small_keys(&setup, TRANSACTIONS..TRANSACTIONS * 3 / 2);
            wait_for_base(TRANSACTIONS * 5 / 4);
            kill_process(id, Signal::TERM).unwrap();
        });
        check_memory_until_exit(&mut child, TRANSACTIONS * 3 / 2 * 125);
    });
}
