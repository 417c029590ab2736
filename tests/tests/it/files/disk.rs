//! `snapshot save` on disks that are full or fail.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use etcdsh_tests::fake_etcd::wire::SnapshotMessage;
use etcdsh_tests::fake_etcd::{AnswerStep, FakeEtcd, send_step, snapshot_messages};
use etcdsh_tests::{ProgramOutput, TestCaller, find_program, wait_until};
use tokio::sync::Notify;

use etcdsh_tests::failures::file_names;

/// Saves a snapshot, and prints the error.
const SCRIPT: &str = r#"
    try {
        etcd.snapshot_save("out/backup.db");
        print("no failure");
    } catch (e) {
        print(e.code);
        print(`${e.message} ${e.causes}`);
        print(e.hint);
    }
"#;

/// Returns a server with a snapshot of six pieces of 32 kB, which waits after the first.
fn snapshot_server_with_pause() -> (FakeEtcd, Arc<Notify>) {
    const PIECE: usize = 32 * 1024;
    let server = FakeEtcd::new();
    let go_on = Arc::new(Notify::new());
    let piece =
        |remaining: usize| SnapshotMessage { remaining: remaining as u64, blob: vec![7; PIECE], ..Default::default() };
    let mut steps: Vec<AnswerStep> = (0..6).rev().map(|left| send_step(&piece(left * PIECE))).collect();
    let sha = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &[7; 6 * PIECE]);
    steps.push(send_step(&SnapshotMessage { blob: sha.as_ref().to_vec(), ..Default::default() }));
    steps.insert(1, AnswerStep::Hold(Arc::clone(&go_on)));
    server.set_answer("Snapshot", steps);
    (server, go_on)
}

fn etcdsh_command(server: &FakeEtcd) -> Vec<String> {
    let words = [
        find_program("etcdsh").to_str().unwrap(),
        "--endpoints",
        &format!("http://127.0.0.1:{}", server.port),
        "eval",
        SCRIPT,
    ]
    .map(str::to_owned);
    words.into()
}

fn create_output_dir(caller: &TestCaller) -> std::path::PathBuf {
    let out = caller.home().join("out");
    std::fs::create_dir(&out).unwrap();
    out
}

#[test]
fn a_full_disk_leaves_no_file() {
    // The file system is mounted in a namespace that ends with the process.
    etcdsh_tests::require_mounts();
    let caller = TestCaller::new();
    create_output_dir(&caller);
    let (server, go_on) = snapshot_server_with_pause();
    let fill = r#"
        mount -t tmpfs -o size=512k none out || exit 90
        "$@" & saving=$!
        until ls out/*.part >/dev/null 2>&1 && [ -s out/*.part ]; do kill -0 $saving || exit 91; done
        head -c 600000 /dev/zero > out/fill 2>/dev/null
        echo full > full
        wait $saving
        ls -A out
    "#;
    let mut command = caller.test_home().command("unshare".into());
    command.args(["-rm", "sh", "-c", fill, "sh"]).args(etcdsh_command(&server));
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let full = caller.home().join("full");
    wait_until("the disk is full", || if full.exists() { Ok(()) } else { Err("it is not".to_owned()) });
    go_on.notify_one();
    let output = ProgramOutput::wait_with_timeout(child, std::time::Duration::from_secs(120));
    check_error(&output.stdout, "disk_full", "No space left on device (os error 28)");
    // Only the file that fills the disk is left.
    assert_eq!(output.stdout.lines().skip(3).collect::<Vec<_>>(), ["fill"], "{output:?}");
}

#[test]
fn a_file_size_limit_leaves_no_file() {
    let caller = TestCaller::new();
    let out = create_output_dir(&caller);
    let (server, go_on) = snapshot_server_with_pause();
    go_on.notify_one();
    let mut command = caller.test_home().command("sh".into());
    // The limit is in blocks of 512 bytes. Without the trap the system would kill the process.
    command.args(["-c", "trap '' XFSZ; ulimit -f 128; exec \"$@\"", "sh"]).args(etcdsh_command(&server));
    let output = ProgramOutput::run(&mut command);
    assert_eq!(file_names(&out), [""; 0], "{output:?}");
    check_error(&output.stdout, "disk_full", "File too large (os error 27)");
}

#[test]
fn failed_flushes_and_renames_are_errors() {
    let caller = TestCaller::new();
    let out = create_output_dir(&caller);
    let server = FakeEtcd::new();
    server.set_answer("Snapshot", snapshot_messages().iter().map(send_step));
    let run = |fault: &str| {
        let mut command = caller.test_home().command(etcdsh_tests::find_strace());
        let log = caller.home().join("strace.log");
        command.args(["-f", "-qq", "-o", log.to_str().unwrap(), "-e", "trace=fsync,renameat2,linkat", "-e"]);
        let output = ProgramOutput::run(command.arg(format!("inject={fault}")).args(etcdsh_command(&server)));
        assert!(has_injected_fault(&log), "the fault did not fire: {output:?}");
        output.stdout
    };
    let unsaved = check_error(&run("fsync:error=EIO:when=1"), "file_failed", "Input/output error (os error 5)");
    let unnamed = check_error(&run("renameat2:error=EXDEV"), "file_failed", "Invalid cross-device link (os error 18)");
    assert_eq!(file_names(&out), [""; 0]);
    // The directory is flushed last, so the file is complete. Only a power failure could remove it.
    let complete = check_error(&run("fsync:error=EIO:when=2"), "file_failed", "Input/output error (os error 5)");
    assert_eq!(file_names(&out), ["backup.db"]);
    assert!(unsaved == unnamed && complete != unsaved, "the remedies do not tell whether the file exists: {complete}");
    // A mounted bucket supports neither renameat2 nor hard links.
    std::fs::remove_file(out.join("backup.db")).unwrap();
    let output = run("renameat2,linkat:error=EINVAL");
    assert_eq!(file_names(&out), ["backup.db"], "{output}");
    // Some network shares cannot flush a directory. That is not an error.
    std::fs::remove_file(out.join("backup.db")).unwrap();
    let output = run("fsync:error=EINVAL:when=2");
    assert!(!output.contains("file_failed") && file_names(&out) == ["backup.db"], "{output}");
}

/// Checks that a script printed an error with this code, which names the file and the reason of the system. Returns its
/// remedy.
fn check_error(printed: &str, code: &str, reason: &str) -> String {
    let mut lines = printed.lines();
    let [first, message, remedy] = [(); 3].map(|()| lines.next().unwrap_or_default());
    assert!(first == code && message.contains("out/backup.db") && message.contains(reason), "{printed}");
    remedy.to_owned()
}

fn has_injected_fault(log: &Path) -> bool {
    std::fs::read_to_string(log).unwrap().contains("(INJECTED)")
}
