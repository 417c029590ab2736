//! `import`, conditional writes, `lease grant`, `lock` and `cert list`, checked with etcdctl.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use etcdsh_core::event::OperationEvent;
use etcdsh_tests::{ProgramOutput, TestCluster, find_program, get_column, json_to_record, wait_until, with_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

fn etcdsh(cluster: &TestCluster, args: &[&str]) -> Command {
    let mut command = cluster.command(find_program("etcdsh"));
    command.env("ETCDSH_PROFILE", "sandbox").args(args);
    command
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

#[rstest]
fn pipe_copies_a_prefix_and_undo_reverts_it(#[values("3.4", "3.6")] version: &str) {
    let from = TestCluster::start("3.6", with_tls(1));
    let to = TestCluster::start(version, with_tls(1));
    from.call("import", json!({ "rows": build_rows(0..300, "new") })).unwrap();
    let binary = "etcd.put(\"/app/\".to_blob() + blob(1, 255), blob(3, 254)); etcd.put(\"/app/empty\", \"\")";
    assert!(ProgramOutput::run(&mut etcdsh(&from, &["eval", binary])).status.success());
    to.call("import", json!({ "rows": build_rows(298..303, "old") })).unwrap();
    let before = read_pairs(&to, "/");
    let copy = |options: &[&str]| {
        let mut keys =
            etcdsh(&from, &["keys", "--prefix", "/app/", "-o", "jsonl"]).stdout(Stdio::piped()).spawn().unwrap();
        let mut import = etcdsh(&to, &["import", "-", "--prefix", "/app/", "--prune"]);
        let output = ProgramOutput::run(import.args(options).stdin(keys.stdout.take().unwrap()));
        assert!(keys.wait().unwrap().success());
        output
    };
    for options in [&[][..], &["--expect", "2"], &["--expect", "3", "--dry-run"]] {
        let output = copy(options);
        assert_eq!((output.status.success(), read_pairs(&to, "/")), (options.len() == 3, before.clone()), "{output:?}");
    }
    let output = copy(&["--expect", "3"]);
    assert_eq!((read_pairs(&to, "/").len(), read_pairs(&to, "/")), (302, read_pairs(&from, "/")), "{output:?}");

    to.run_etcdctl(&["put", "/app/0", "of another client"]);
    let changed = read_pairs(&to, "/app/0");
    to.call("change undo", json!({ "id": to.call("change list", json!({})).unwrap()[0]["id"] })).unwrap();
    assert_eq!(read_pairs(&to, "/"), [changed, before].concat());
}

#[test]
fn import_checks_the_whole_input_first() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let first = "{\"key\":\"/a/1\",\"value\":\"v\"}\n";
    let inputs = [
        ("{\"key\":\"/a/2\",\"value\":null}", "no value"),
        ("{\"key\":\"/a/2\",\"value\":\"v\",\"lease\":\"1f\"}", "--without-lease"),
        ("{\"key\":\"/a/2\",\"val", "line 2"),
        (first, "twice"),
        ("{\"key\":\"/registry/pods/default/web\",\"value\":\"v\"}", "Kubernetes"),
    ];
    for (last, expected) in inputs {
        cluster.write_file("rows.jsonl", &format!("{first}{last}"));
        let output = ProgramOutput::run(&mut etcdsh(&cluster, &["import", "rows.jsonl"]));
        assert!(!output.status.success() && output.stderr.contains(expected), "{output:?}");
        assert_eq!(read_pairs(&cluster, "/"), []);
    }
    let text = format!("\u{feff}{first}\n").replace('\n', "\r\n");
    for (to, bytes) in
        [("/b/", text.clone().into_bytes()), ("/c/", text.encode_utf16().flat_map(u16::to_le_bytes).collect())]
    {
        std::fs::write(cluster.home().join("rows.jsonl"), bytes).unwrap();
        cluster.call("import", json!({ "file": "rows.jsonl", "prefix": "/a/", "to_prefix": to })).unwrap();
        assert_eq!(cluster.run_etcdctl(&["get", &format!("{to}1"), "--print-value-only"]), "v\n");
    }
}

#[test]
fn writes_depend_on_the_revision_that_was_read() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let put =
        |revision: &Json| cluster.call("put", json!({ "key": "/app/1", "value": "own", "mod_revision": revision }));
    put(&json!(0)).unwrap();
    cluster.run_etcdctl(&["put", "/app/2", "v"]);
    let read = || cluster.call("keys", json!({ "prefix": "/app/" })).unwrap();
    let rows = read();
    cluster.run_etcdctl(&["put", "/app/1", "of another client"]);
    let before = read_pairs(&cluster, "/");
    let old = &rows[0]["mod_revision"];
    let delete = |args| cluster.call("delete", args);
    for refused in [
        put(&json!(0)),
        put(old),
        delete(json!({ "key": "/app/1", "mod_revision": old })),
        delete(json!({ "rows": rows })),
    ] {
        assert_eq!(refused.unwrap_err().code(), "keys_changed");
    }
    assert_eq!(delete(json!({ "prefix": "/typo/", "expect": 2 })).unwrap_err().code(), "unexpected_count");
    assert_eq!(read_pairs(&cluster, "/"), before);
    put(&read()[0]["mod_revision"]).unwrap();
    let output =
        cluster.run_nu("etcd delete --profile sandbox --rows (etcd keys --profile sandbox --prefix /app/ | collect)");
    assert_eq!(read_pairs(&cluster, "/"), [], "{output:?}");
}

#[test]
fn granted_lease_takes_keys_and_certificates_are_listed() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let id = cluster.call("lease grant", json!({ "ttl": "10min" })).unwrap()["lease_id"].take();
    cluster.call("put", json!({ "key": "/k", "value": "v", "lease": id })).unwrap();
    let lease = cluster.run_etcdctl(&["lease", "timetolive", "--keys", id.as_str().unwrap()]);
    assert!(lease.contains("TTL(600s)") && lease.contains("[/k]"), "{lease}");
    cluster
        .call("import", json!({ "rows": [{ "key": "/k", "value": "v", "lease": id }], "without_lease": true }))
        .unwrap();
    cluster.run_etcdctl(&["lease", "revoke", id.as_str().unwrap()]);
    assert_eq!(read_pairs(&cluster, "/k").len(), 1);

    let rows = cluster.call("cert list", json!({})).unwrap();
    assert_eq!(get_column(&rows, "member").iter().filter(|member| **member == "infra1").count(), 2, "{rows:#}");
    assert!(rows.as_array().unwrap().iter().all(|row| row["expires"].is_string()), "{rows:#}");
    // etcd reads the file for each connection, and presents all certificates in it.
    let path = cluster.sandbox.directory().join("certs/infra1.crt");
    let other = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
    std::fs::write(&path, std::fs::read_to_string(&path).unwrap() + &other).unwrap();
    let with_chain = cluster.call("cert list", json!({})).unwrap();
    assert_eq!(with_chain.as_array().unwrap().len(), rows.as_array().unwrap().len() + 1, "{with_chain:#}");
}

#[rstest]
fn lock_excludes_etcdctl_and_passes_on_the_exit_code(#[values("3.4", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, with_tls(1));
    let wait_for_keys = |count| {
        wait_until("the lock has its keys", || {
            (read_pairs(&cluster, "/l/").len() == count).then_some(()).ok_or(String::new())
        })
    };
    // Each holder waits for a file, and fails if the other one holds the lock too.
    let hold = |name| {
        format!(
            "mkdir held || exit 9; for n in $(seq 1200); do [ -e {name} ] || sleep 0.1; done; rmdir held; echo $ETCD_LOCK_KEY; exit 7"
        )
    };
    let mut etcdctl = cluster.etcdctl_for_profile(&cluster.profile());
    etcdctl.current_dir(cluster.home()).args(["lock", "/l", "--", "sh", "-c", &hold("first")]);
    let first = spawn(etcdctl);
    wait_for_keys(1);
    let late = ProgramOutput::run(&mut etcdsh(&cluster, &["lock", "/l", "--wait", "1s", "--", "touch", "ran"]));
    assert!(late.status.code() == Some(1) && !cluster.home().join("ran").exists(), "{late:?}");
    let second = spawn(etcdsh(&cluster, &["lock", "/l", "--ttl", "60s", "--", "sh", "-c", &hold("second")]));
    wait_for_keys(2);
    for (name, holder) in [("first", first), ("second", second)] {
        cluster.write_file(name, "");
        let output = ProgramOutput::wait_with_timeout(holder, Duration::from_secs(120));
        assert!(output.stdout.starts_with("/l/") && (name == "first" || output.status.code() == Some(7)), "{output:?}");
    }
    wait_for_keys(0);
}

#[rstest]
fn lost_lock_stops_the_command_and_its_children(#[values("cli", "rhai", "nu")] front_end: &str) {
    let cluster = TestCluster::start("3.6", with_tls(1));
    cluster.write_file(
        "job",
        "(trap '' TERM; exec sleep 300 >/dev/null 2>&1) & echo $! > pid.new; mv pid.new pid; wait; touch ended",
    );
    let closure = "try { etcd.lock(\"/l\", || run([\"sh\", \"job\"])) } catch (error) { print(error.code); exit(1) }";
    let (command, expected) = match front_end {
        "cli" => (etcdsh(&cluster, &["lock", "/l", "sh", "job"]), "the lock is lost"),
        "rhai" => (etcdsh(&cluster, &["eval", closure]), "lock_lost"),
        _ => (
            cluster.nu_command("nu_plugin_etcd", "etcd lock /l --profile sandbox { ^sh job; touch ended }"),
            "the lock is lost",
        ),
    };
    let holder = spawn(command);
    let pid = wait_until("the job runs", || {
        std::fs::read_to_string(cluster.home().join("pid")).map_err(|error| error.to_string())
    });
    cluster.run_etcdctl(&["del", "--prefix", "/l/"]);
    let output = ProgramOutput::wait_with_timeout(holder, Duration::from_secs(120));
    assert!(!output.status.success() && format!("{output:?}").contains(expected), "{output:?}");
    let command_line = std::fs::read(format!("/proc/{}/cmdline", pid.trim())).unwrap_or_default();
    assert!(command_line.is_empty() && !cluster.home().join("ended").exists());
}

#[test]
fn undo_of_a_stopped_import_leaves_the_keys_that_it_did_not_write() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    cluster.call("import", json!({ "rows": build_rows(100..400, "old") })).unwrap();
    let delete_last = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Intent { .. }) {
            cluster.run_etcdctl(&["del", "/app/399"]);
        }
    };
    let args =
        json_to_record(json!({ "rows": build_rows(100..399, "new"), "prefix": "/app/", "prune": true, "expect": 1 }));
    let stopped = cluster.caller.call_for_value_with_events(&cluster.profile(), "import", args, &delete_last);
    assert_eq!(stopped.unwrap_err().code(), "keys_changed");
    let run = json!({ "id": cluster.call("change list", json!({})).unwrap()[0]["id"] });
    assert_eq!(cluster.call("change resume", run.clone()).unwrap_err().code(), "not_resumable");
    cluster.call("change undo", run).unwrap();
    assert_eq!(cluster.run_etcdctl(&["get", "--prefix", "/app/", "--print-value-only"]), "old\n".repeat(299));
}

#[test]
fn lock_with_a_long_timeout_outlasts_two_members_that_hang_by_the_clock() {
    let cluster = TestCluster::start("3.6", with_tls(5));
    cluster.call("leader move", json!({ "member": "infra1" })).unwrap();
    cluster.write_file("job", "touch started; sleep 13");

    let holder = spawn(etcdsh(&cluster, &["lock", "--ttl=15s", "--timeout=30s", "/l", "sh", "job"]));
    wait_until("the job runs", || cluster.home().join("started").metadata().map_err(|error| error.to_string()));
    cluster.pause("infra1");
    cluster.pause("infra2");

    let output = ProgramOutput::wait_with_timeout(holder, Duration::from_secs(120));
    assert!(output.status.success(), "{output:?}");
}
