//! A kill and a fault at every request of a backup to a store, and of a restore from it. Each request meets one kill and one fault in
//! turn, or all of them with `cargo xtask test --full`.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::{Duration, Instant};

use etcdsh_tests::s3::{S3Fault, SECRET_KEY};
use etcdsh_tests::{ProgramOutput, is_full_run, run_command};
use serde_json::{Value as Json, json};

use crate::store_backups::{HOURS, StoreSetup, hash_file, note_of, path_of};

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
    fn run(self, setup: &StoreSetup, number: usize, line: &str) -> ProgramOutput {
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
fn put_megabytes(setup: &StoreSetup, count: usize) {
    let value = "plain-text-marker ".repeat(58_000);
    for number in 0..count {
        setup
            .cluster
            .run_etcdctl_with_input(&["put", &format!("/large/{number}"), "--command-timeout=60s"], &value)
            .unwrap();
    }
}

/// Returns the backups that have a note, after checking each against it in the files of the server.
fn list_whole_backups(setup: &StoreSetup, address: &str) -> Vec<String> {
    let all: Vec<_> = setup.server.list_names(address).iter().map(|name| format!("{address}/{name}")).collect();
    let check = |note: &String| {
        let text: Json = serde_json::from_slice(&std::fs::read(setup.server.path_of(note)).unwrap()).unwrap();
        let file = all.iter().find(|file| *file != note && note_of(file) == *note).unwrap_or_else(|| panic!("{all:?}"));
        assert_eq!(json!(hash_file(&setup.server.path_of(file))), text["sha256"], "{file}");
        file.clone()
    };
    all.iter().filter(|name| name.ends_with(".json")).map(check).collect()
}

#[test]
fn a_backup_is_whole_or_absent_after_a_fault_at_any_request() {
    let setup = StoreSetup::start();
    let (server, key) = (&setup.server, setup.create_key("key.txt"));
    let old = setup.save("s3://bucket/first");
    // The upload has two parts.
    put_megabytes(&setup, 9);
    let address = "s3://bucket/prod";
    let (line, copy) =
        (format!("backup run {address} --keep-last 1 --encrypt-to {key}"), old.replace("/first/", "/prod/"));
    let plain_line = "backup run s3://bucket/prod --keep-last 1";
    let reset = || {
        for name in server.list_names(address) {
            server.request("DELETE", &format!("/bucket/prod/{name}"), &[], b"");
        }
        for (from, to) in [(old.clone(), copy.clone()), (note_of(&old), note_of(&copy))] {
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
            let output = case.run(&setup, number, if is_full_run() { &line } else { plain_line });
            let whole = list_whole_backups(&setup, address);
            let context = format!("{case:?} at {:?}: {whole:?}, {output:?}", requests[number - 1]);
            assert!(!whole.is_empty(), "{context}");
            if output.status.success() {
                assert!(whole.contains(&path_of(&output.parse_json()["saved"])), "{context}");
                assert!(whole.len() == 1 || !case.is_transient(), "{context}");
            }
        }
    }
    // Killed between the snapshot and its note. Leftovers stay for an hour, in case that their run lives.
    setup.proxy.set_rule(|request| request.target.ends_with(".json").then_some(S3Fault::HoldBefore));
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
    let setup = StoreSetup::start();
    let (home, file) = (setup.cluster.home(), setup.save("s3://bucket/prod"));
    let line = format!("snapshot restore plan {file} --initial-cluster a=http://127.0.0.1:2380 --data-dirs restored");
    let read_restored =
        || setup.cluster.caller.call_on_file(&home.join("restored/a.etcd"), "get", json!({ "key": "/counter" }));
    let remove = |folder: &str| drop(std::fs::remove_dir_all(home.join(folder)));
    setup.proxy.clear();
    setup.call(&line);
    let (requests, expected) = (setup.proxy.requests(), read_restored().unwrap());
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

/// Runs a command, and returns its seconds and its largest memory in MB.
fn measure(command: &mut Command) -> (f64, f64) {
    // The code of a debug build alone takes 50 MB.
    let field = if cfg!(debug_assertions) { "RssAnon:" } else { "VmHWM:" };
    let (start, mut memory) = (Instant::now(), 0.0);
    let mut child = command.env_remove("ETCDSH_LOG").stdout(std::process::Stdio::null()).spawn().unwrap();
    while child.try_wait().unwrap().is_none() {
        let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
        let peak = status.lines().find_map(|line| line.strip_prefix(field)?.trim().strip_suffix(" kB")?.parse().ok());
        memory = peak.map_or(memory, |kilobytes: f64| (kilobytes * 1024.0 / 1e6).max(memory));
        std::thread::park_timeout(Duration::from_millis(5));
    }
    assert!(child.wait().unwrap().success(), "{command:?}");
    (start.elapsed().as_secs_f64(), memory)
}

/// The snapshot alone is a backup to a folder, and the upload alone a copy of that backup.
#[test]
#[ignore = "takes minutes, and needs a quiet machine"]
fn saving_to_a_store_takes_as_long_as_its_slower_half_by_the_clock() {
    let setup = StoreSetup::start();
    let usual = if cfg!(debug_assertions) { 100 } else { 500 };
    put_megabytes(
        &setup,
        std::env::var_os("ETCDSH_TEST_MEGABYTES").map_or(usual, |text| text.to_str().unwrap().parse().unwrap()),
    );
    let (key, mut misses) = (setup.create_key("key.txt"), Vec::new());
    for (rate, flags) in
        [(50, String::new()), (50, format!(" --encrypt-to {key}")), (200, String::new()), (0, String::new())]
    {
        setup.proxy.limit_upload(rate * 1_000_000);
        let lines =
            ["run local".to_owned(), format!("copy local s3://bucket/a{flags}"), format!("run s3://bucket/b{flags}")];
        let [snapshot, upload, (both, memory)] =
            lines.map(|line| measure(&mut setup.command(&format!("backup {line}"))));
        let ratio = both / snapshot.0.max(upload.0);
        let result = format!(
            "limit {rate} MB/s, encrypted {}: snapshot {:.2} s, upload {:.2} s, both {both:.2} s = {ratio:.2} times, {memory:.0} MB",
            !flags.is_empty(),
            snapshot.0,
            upload.0
        );
        eprintln!("{result}");
        // Without a limit, etcd, the store and etcdsh wait for the same processors.
        misses.extend((memory >= 64.0 || rate > 0 && ratio > 1.15 && !cfg!(debug_assertions)).then_some(result));
        let folders = ["s3://bucket/a", "s3://bucket/b"].map(|address| setup.server.path_of(address));
        run_command(Command::new("rm").arg("-r").args(folders).arg(setup.cluster.home().join("local")), "").unwrap();
    }
    if cfg!(debug_assertions) {
        eprintln!("NOT TESTED: the times, which need a release build");
    }
    assert_eq!(misses, [""; 0]);
}
