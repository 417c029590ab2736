//! `import`, conditional writes, `lease grant`, `lock` and `cert list`, checked with etcdctl.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use etcdsh_core::event::OperationEvent;
use etcdsh_tests::{ProgramOutput, TestCluster, get_column, json_to_record, wait_until, with_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

/// The limit for a holder of a lock to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(120);

fn command_for_sandbox(cluster: &TestCluster, args: &[&str]) -> Command {
    let mut command = cluster.etcdsh_command();
    command.env("ETCDSH_PROFILE", "sandbox").args(args);
    command
}

fn run_on_sandbox(cluster: &TestCluster, args: &[&str]) -> ProgramOutput {
    ProgramOutput::run(&mut command_for_sandbox(cluster, args))
}

fn spawn(mut command: Command) -> Child {
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Returns the keys with a prefix and their values, in base64.
fn read_pairs(cluster: &TestCluster, prefix: &str) -> Vec<(Json, Json)> {
    let answer: Json = serde_json::from_str(&cluster.run_etcdctl(&["get", "--prefix", prefix, "-w", "json"])).unwrap();
    answer["kvs"].as_array().into_iter().flatten().map(|pair| (pair["key"].clone(), pair["value"].clone())).collect()
}

fn build_rows(keys: impl IntoIterator<Item = usize>, value: &str) -> Json {
    keys.into_iter().map(|number| json!({ "key": format!("/app/{number}"), "value": value })).collect()
}

/// Returns the arguments that name the newest run of a change.
fn name_newest_run(cluster: &TestCluster) -> Json {
    let runs = cluster.call("change list", json!({})).unwrap();
    json!({ "id": runs[0]["id"] })
}

/// Pipes the keys below `/app/` of one cluster into `import --prune` on another, and returns the output of the import.
fn copy_prefix(from: &TestCluster, to: &TestCluster, options: &[&str]) -> ProgramOutput {
    let mut export = command_for_sandbox(from, &["keys", "--prefix", "/app/", "-o", "jsonl"]);
    let mut export = export.stdout(Stdio::piped()).spawn().unwrap();

    let mut import = command_for_sandbox(to, &["import", "-", "--prefix", "/app/", "--prune"]);
    let output = ProgramOutput::run(import.args(options).stdin(export.stdout.take().unwrap()));

    assert!(export.wait().unwrap().success());
    output
}

#[rstest]
fn pipe_copies_a_prefix_and_undo_reverts_it(#[values("3.4", "3.6")] version: &str) {
    // The source has 302 keys: 0 to 299, one that is not text, and one with an empty value.
    let from = TestCluster::start("3.6", with_tls(1));
    from.call("import", json!({ "rows": build_rows(0..300, "new") })).unwrap();
    let put_odd_keys = "etcd.put(\"/app/\".to_blob() + blob(1, 255), blob(3, 254)); etcd.put(\"/app/empty\", \"\")";
    assert!(run_on_sandbox(&from, &["eval", put_odd_keys]).status.success());

    // The copy overwrites 298 and 299, and has to delete the three keys 300 to 302.
    let to = TestCluster::start(version, with_tls(1));
    to.call("import", json!({ "rows": build_rows(298..303, "old") })).unwrap();
    let before = read_pairs(&to, "/");

    let without_count = copy_prefix(&from, &to, &[]);
    assert!(!without_count.status.success(), "{without_count:?}");
    assert_eq!(read_pairs(&to, "/"), before, "{without_count:?}");

    let wrong_count = copy_prefix(&from, &to, &["--expect", "2"]);
    assert!(!wrong_count.status.success(), "{wrong_count:?}");
    assert_eq!(read_pairs(&to, "/"), before, "{wrong_count:?}");

    let dry_run = copy_prefix(&from, &to, &["--expect", "3", "--dry-run"]);
    assert!(dry_run.status.success(), "{dry_run:?}");
    assert_eq!(read_pairs(&to, "/"), before, "{dry_run:?}");

    let copied = copy_prefix(&from, &to, &["--expect", "3"]);
    let after = read_pairs(&to, "/");
    assert_eq!(after.len(), 302, "{copied:?}");
    assert_eq!(after, read_pairs(&from, "/"), "{copied:?}");

    // The undo keeps a key that another client has written since.
    to.run_etcdctl(&["put", "/app/0", "of another client"]);
    let written_since = read_pairs(&to, "/app/0");
    assert_eq!(to.call("change undo", name_newest_run(&to)).unwrap_err().code(), "partly_done");
    assert_eq!(read_pairs(&to, "/"), [written_since, before].concat());
}

#[test]
fn import_checks_the_whole_input_first() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let valid_row = "{\"key\":\"/a/1\",\"value\":\"v\"}\n";

    let invalid_rows = [
        ("{\"key\":\"/a/2\",\"value\":null}", "no value"),
        ("{\"key\":\"/a/2\",\"value\":\"v\",\"lease\":\"1f\"}", "--without-lease"),
        ("{\"key\":\"/a/2\",\"val", "line 2"),
        (valid_row, "twice"),
        ("{\"key\":\"/registry/pods/default/web\",\"value\":\"v\"}", "Kubernetes"),
    ];
    for (second_row, expected_error) in invalid_rows {
        cluster.write_file("rows.jsonl", &format!("{valid_row}{second_row}"));
        let output = run_on_sandbox(&cluster, &["import", "rows.jsonl"]);

        assert!(!output.status.success(), "{output:?}");
        assert!(output.stderr.contains(expected_error), "{output:?}");
        assert_eq!(read_pairs(&cluster, "/"), []);
    }

    // A file from Windows is valid, with its byte order mark, its line ends and a blank line.
    let text = format!("\u{feff}{valid_row}\n").replace('\n', "\r\n");
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let utf8 = text.into_bytes();
    for (to_prefix, bytes) in [("/b/", utf8), ("/c/", utf16)] {
        std::fs::write(cluster.home().join("rows.jsonl"), bytes).unwrap();
        cluster.call("import", json!({ "file": "rows.jsonl", "prefix": "/a/", "to_prefix": to_prefix })).unwrap();

        assert_eq!(cluster.run_etcdctl(&["get", &format!("{to_prefix}1"), "--print-value-only"]), "v\n");
    }
}

#[test]
fn writes_depend_on_the_revision_that_was_read() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let put_at =
        |revision: &Json| cluster.call("put", json!({ "key": "/app/1", "value": "own", "mod_revision": revision }));
    let delete = |args: Json| cluster.call("delete", args);
    let read_rows = || cluster.call("keys", json!({ "prefix": "/app/" })).unwrap();

    // Revision 0 stands for a key that does not exist.
    let absent = json!(0);
    put_at(&absent).unwrap();
    cluster.run_etcdctl(&["put", "/app/2", "v"]);

    let outdated_rows = read_rows();
    let outdated = &outdated_rows[0]["mod_revision"];
    cluster.run_etcdctl(&["put", "/app/1", "of another client"]);
    let before = read_pairs(&cluster, "/");

    assert_eq!(put_at(&absent).unwrap_err().code(), "keys_changed");
    assert_eq!(put_at(outdated).unwrap_err().code(), "keys_changed");
    assert_eq!(delete(json!({ "key": "/app/1", "mod_revision": outdated })).unwrap_err().code(), "keys_changed");
    assert_eq!(delete(json!({ "rows": outdated_rows })).unwrap_err().code(), "keys_changed");
    assert_eq!(delete(json!({ "prefix": "/typo/", "expect": 2 })).unwrap_err().code(), "unexpected_count");
    assert_eq!(read_pairs(&cluster, "/"), before);

    // With the current revisions, both writes succeed.
    put_at(&read_rows()[0]["mod_revision"]).unwrap();
    let output =
        cluster.run_nu("etcd delete --profile sandbox --rows (etcd keys --profile sandbox --prefix /app/ | collect)");
    assert_eq!(read_pairs(&cluster, "/"), [], "{output:?}");
}

#[test]
fn granted_lease_takes_keys_and_certificates_are_listed() {
    let cluster = TestCluster::start("3.6", with_tls(1));

    let granted = cluster.call("lease grant", json!({ "ttl": "10min" })).unwrap();
    let id = granted["lease_id"].as_str().unwrap();
    cluster.call("put", json!({ "key": "/k", "value": "v", "lease": id })).unwrap();
    let lease = cluster.run_etcdctl(&["lease", "timetolive", "--keys", id]);
    assert!(lease.contains("TTL(600s)"), "{lease}");
    assert!(lease.contains("[/k]"), "{lease}");

    // A key that is imported without its lease outlives that lease.
    let leased_row = json!({ "key": "/k", "value": "v", "lease": id });
    cluster.call("import", json!({ "rows": [leased_row], "without_lease": true })).unwrap();
    cluster.run_etcdctl(&["lease", "revoke", id]);
    assert_eq!(read_pairs(&cluster, "/k").len(), 1);

    let rows = cluster.call("cert list", json!({})).unwrap();
    let rows_of_member = get_column(&rows, "member").iter().filter(|member| **member == "infra1").count();
    assert_eq!(rows_of_member, 2, "{rows:#}");
    assert!(rows.as_array().unwrap().iter().all(|row| row["expires"].is_string()), "{rows:#}");

    // etcd reads the file for each connection, and presents all certificates in it.
    let path = cluster.sandbox.directory().join("certs/infra1.crt");
    let other = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
    std::fs::write(&path, std::fs::read_to_string(&path).unwrap() + &other).unwrap();
    let with_chain = cluster.call("cert list", json!({})).unwrap();
    assert_eq!(with_chain.as_array().unwrap().len(), rows.as_array().unwrap().len() + 1, "{with_chain:#}");
}

/// Waits until this many clients hold the lock `/l` or wait for it.
fn wait_for_lock_keys(cluster: &TestCluster, expected: usize) {
    wait_until("the lock has its keys", || {
        let count = read_pairs(cluster, "/l/").len();
        if count == expected { Ok(()) } else { Err(format!("{count} keys")) }
    });
}

/// Returns a script that runs until a file exists, prints its lock's key, and exits with 7. If another such script is
/// running, it exits with 9 at once.
fn hold_until(file: &str) -> String {
    let wait = format!("for n in $(seq 1200); do [ -e {file} ] || sleep 0.1; done");
    format!("mkdir held || exit 9; {wait}; rmdir held; echo $ETCD_LOCK_KEY; exit 7")
}

#[rstest]
fn lock_excludes_etcdctl_and_passes_on_the_exit_code(#[values("3.4", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, with_tls(1));
    let mut etcdctl = cluster.etcdctl_for_profile(&cluster.profile());
    etcdctl.current_dir(cluster.home()).args(["lock", "/l", "--", "sh", "-c", &hold_until("first")]);
    let first_holder = spawn(etcdctl);
    wait_for_lock_keys(&cluster, 1);

    let impatient = run_on_sandbox(&cluster, &["lock", "/l", "--wait", "1s", "--", "touch", "ran"]);
    assert_eq!(impatient.status.code(), Some(1), "{impatient:?}");
    assert!(!cluster.home().join("ran").exists(), "{impatient:?}");

    let script = hold_until("second");
    let second_holder =
        spawn(command_for_sandbox(&cluster, &["lock", "/l", "--ttl", "60s", "--", "sh", "-c", &script]));
    wait_for_lock_keys(&cluster, 2);

    cluster.write_file("first", "");
    let of_etcdctl = ProgramOutput::wait_with_timeout(first_holder, EXIT_TIMEOUT);
    assert!(of_etcdctl.stdout.starts_with("/l/"), "{of_etcdctl:?}");

    cluster.write_file("second", "");
    let of_etcdsh = ProgramOutput::wait_with_timeout(second_holder, EXIT_TIMEOUT);
    assert!(of_etcdsh.stdout.starts_with("/l/"), "{of_etcdsh:?}");
    assert_eq!(of_etcdsh.status.code(), Some(7), "{of_etcdsh:?}");

    wait_for_lock_keys(&cluster, 0);
}

#[rstest]
fn lost_lock_stops_the_command_and_its_children(#[values("cli", "rhai", "nu")] front_end: &str) {
    let cluster = TestCluster::start("3.6", with_tls(1));
    // The job starts a child that ignores SIGTERM, and writes the child's process ID to `pid`.
    cluster.write_file(
        "job",
        "(trap '' TERM; exec sleep 300 >/dev/null 2>&1) & echo $! > pid.new; mv pid.new pid; wait; touch ended",
    );

    let rhai = "try { etcd.lock(\"/l\", || run([\"sh\", \"job\"])) } catch (error) { print(error.code); exit(1) }";
    let nu = "etcd lock /l --profile sandbox { ^sh job; touch ended }";
    let (command, expected_error) = match front_end {
        "cli" => (command_for_sandbox(&cluster, &["lock", "/l", "sh", "job"]), "the lock is lost"),
        "rhai" => (command_for_sandbox(&cluster, &["eval", rhai]), "lock_lost"),
        _ => (cluster.nu_command("nu_plugin_etcd", nu), "the lock is lost"),
    };
    let holder = spawn(command);
    let child_pid = wait_until("the job runs", || {
        std::fs::read_to_string(cluster.home().join("pid")).map_err(|error| error.to_string())
    });

    cluster.run_etcdctl(&["del", "--prefix", "/l/"]);
    let output = ProgramOutput::wait_with_timeout(holder, EXIT_TIMEOUT);
    assert!(!output.status.success(), "{output:?}");
    assert!(format!("{output:?}").contains(expected_error), "{output:?}");

    let command_line = std::fs::read(format!("/proc/{}/cmdline", child_pid.trim())).unwrap_or_default();
    assert!(command_line.is_empty(), "the child of the job is still running");
    assert!(!cluster.home().join("ended").exists(), "the job went on without its lock");
}

#[rstest]
fn killed_holder_of_a_lock_ends_its_command(#[values("cli", "rhai", "nu")] front_end: &str) {
    let cluster = TestCluster::start("3.6", with_tls(1));
    cluster
        .write_file("job", "(trap '' TERM; exec sleep 300 >/dev/null 2>&1) & echo $! > pid.new; mv pid.new pid; wait");

    let mut holder = spawn(match front_end {
        "cli" => command_for_sandbox(&cluster, &["lock", "/l", "sh", "job"]),
        "rhai" => command_for_sandbox(&cluster, &["eval", r#"etcd.lock("/l", || run(["sh", "job"]))"#]),
        _ => cluster.nu_command("nu_plugin_etcd", "etcd lock /l --profile sandbox { ^sh -c 'sleep 1; exec sh job' }"),
    });
    let child_pid = wait_until("the job runs", || {
        std::fs::read_to_string(cluster.home().join("pid")).map_err(|error| error.to_string())
    });

    holder.kill().unwrap();
    holder.wait().unwrap();
    wait_until("the child of the job has ended", || {
        let command_line = std::fs::read(format!("/proc/{}/cmdline", child_pid.trim())).unwrap_or_default();
        command_line.is_empty().then_some(()).ok_or_else(String::new)
    });
}

#[test]
fn undo_of_a_stopped_import_leaves_the_keys_that_it_did_not_write() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    cluster.call("import", json!({ "rows": build_rows(100..400, "old") })).unwrap();

    // The import plans to overwrite 299 keys and to prune /app/399. Another client deletes that key first.
    let delete_pruned_key = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Intent { .. }) {
            cluster.run_etcdctl(&["del", "/app/399"]);
        }
    };
    let args =
        json_to_record(json!({ "rows": build_rows(100..399, "new"), "prefix": "/app/", "prune": true, "expect": 1 }));
    let stopped = cluster.caller.call_for_value_with_events(&cluster.profile(), "import", args, &delete_pruned_key);
    assert_eq!(stopped.unwrap_err().code(), "keys_changed");

    let run = name_newest_run(&cluster);
    assert_eq!(cluster.call("change resume", run.clone()).unwrap_err().code(), "not_resumable");

    // The 299 keys have their old values, and /app/399 stays deleted.
    cluster.call("change undo", run).unwrap();
    assert_eq!(cluster.run_etcdctl(&["get", "--prefix", "/app/", "--print-value-only"]), "old\n".repeat(299));
}

#[test]
fn lock_with_a_long_timeout_outlasts_two_members_that_hang_by_the_clock() {
    let cluster = TestCluster::start("3.6", with_tls(5));
    cluster.call("leader move", json!({ "member": "infra1" })).unwrap();
    cluster.write_file("job", "touch started; sleep 13");

    let holder = spawn(command_for_sandbox(&cluster, &["lock", "--ttl=15s", "--timeout=30s", "/l", "sh", "job"]));
    wait_until("the job runs", || cluster.home().join("started").metadata().map_err(|error| error.to_string()));
    cluster.pause("infra1");
    cluster.pause("infra2");

    let output = ProgramOutput::wait_with_timeout(holder, EXIT_TIMEOUT);
    assert!(output.status.success(), "{output:?}");
}
