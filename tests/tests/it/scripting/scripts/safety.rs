//! What makes a script safe in production: its dry run, its cleanup, its limits, and tests that reach its risky step.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use etcdsh_tests::{ProgramOutput, TestCluster, TestHome, find_program, wait_until, with_tls};
use rstest::rstest;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

/// Runs a test file of the runbook scripts. Each of the edits must then make it fail.
fn check_runbook_tests(cluster: &TestCluster, args: &[&str], edits: &[(&str, &str, &str)]) {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts");
    let run = || {
        let mut command = cluster.etcdsh_command();
        ProgramOutput::run(command.arg("test").args(args).env("ETCDSH_ETCD_DIR", cluster.tools.search_path()))
    };
    assert!(Command::new("cp").arg("-R").arg(&scripts).arg(cluster.home()).status().unwrap().success());
    let output = run();
    assert!(output.status.success(), "{}{}", output.stdout, output.stderr);
    for (name, old, new) in edits {
        let text = std::fs::read_to_string(scripts.join(name)).unwrap();
        let path = format!("scripts/{name}");
        cluster.write_file(&path, &text.replace(old, new));
        assert_eq!(run().status.code(), Some(1), "{name} without {old}");
        cluster.write_file(&path, &text);
    }
}

#[test]
#[ignore = "slow"]
fn tests_on_a_recording_notice_a_broken_step() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.call("record", json!({ "path": "three.json" })).unwrap();
    let edits = [
        ("patch-nodes.rhai", "member.name, params.reboot", "member.nam, params.reboot"),
        ("patch-nodes.rhai", "defer(|| if cordoned != ()", "defer(|| if false"),
        ("patch-nodes.rhai", "etcd.rolling_restart(restart);", "patch.call(#{ name: name });"),
        ("migrate-cluster.rhai", "etcd.member_promote", "//"),
        ("migrate-cluster.rhai", "steps::change_host(name,", "//"),
    ];
    check_runbook_tests(&cluster, &["--replay", "three.json", "scripts/tests/hosts_test.rhai"], &edits);

    let test = "fn test_two() { assume_cluster(\"b\"); connect(\"b\").member_remove(\"infra1\", #{ allow: \"member_healthy\" }); assume_cluster(\"c\", \"three.json\");
                assert_eq([etcd, connect(\"b\"), connect(\"c\")].map(|it| it.member_list().len()), [3, 2, 3]); }";
    cluster.write_file("two.rhai", test);
    let output = cluster.run_etcdsh("test --replay three.json two.rhai");
    assert!(output.status.success(), "{output:?}");
}

#[rstest]
#[case(&["scripts/tests/keys_test.rhai"], &[("sync-prefix.rhai", "prefix: params.prefix, without", "dry_run: true, prefix: params.prefix, without")])]
#[case(&["scripts/tests/hosts_test.rhai", "--filter", "each_node"], &[])]
#[case(&["scripts/tests/hosts_test.rhai", "--filter", "new_host"], &[])]
fn tests_on_a_sandbox_reach_the_main_step(#[case] args: &[&str], #[case] edits: &[(&str, &str, &str)]) {
    let options = etcdsh_core::sandbox::SandboxOptions { members: 1, ..Default::default() };
    check_runbook_tests(&TestCluster::start("3.6", options), &[&["--sandbox"], args].concat(), edits);
}

#[test]
fn dry_run_changes_no_key_and_quiet_hides_the_steps() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.run_etcdctl(&["put", "/victim", "1"]);
    let script = "options(#{ dry_run: false }); etcd.lock(\"/l\", || print(etcd.delete(\"/victim\").executed));";
    cluster.write_file("s.rhai", script);
    let run = |more: &[&str]| {
        ProgramOutput::run(
            cluster
                .etcdsh_command()
                .args(["run", "--quiet", "--profile", "sandbox", "--allow", "write", "s.rhai"])
                .args(more),
        )
    };
    assert_eq!((&*run(&["--dry-run"]).stdout, &*cluster.run_etcdctl(&["get", "/victim"])), ("false\n", "/victim\n1\n"));
    let later =
        "options(#{ dry_run: false }); etcd.put(\"/k\", \"v\", #{ lease: etcd.lease_grant(\"1min\").lease_id });
                 etcd.delete(#{ prefix: \"/\", expect: 7 });";
    cluster.write_file("s.rhai", later);
    let output = run(&["--dry-run"]);
    assert!(
        output.status.code() == Some(1)
            && ["was not checked", "unexpected_count"].iter().all(|text| output.stderr.contains(text)),
        "{output:?}"
    );
    assert_eq!(output.stderr.matches("was not checked").count(), 1, "{output:?}");
    cluster.write_file("s.rhai", script);
    let output = run(&[]);
    assert_eq!((&*output.stdout, &*output.stderr, &*cluster.run_etcdctl(&["get", "/victim"])), ("true\n", "", ""));
}

#[rstest]
fn cleanup_runs_after_a_signal_unless_another_one_follows(
    #[values(Signal::INT, Signal::TERM)] signal: Signal,
    #[values(false, true)] is_repeated: bool,
) {
    let home = TestHome::new();
    let wait = if is_repeated { "sleep(300)" } else { "" };
    let script = format!(
        "defer(|| print(\"last\")); defer(|| {{ write_file(\"cleaning\", \"\"); {wait} }}); write_file(\"running\", \"\"); sleep(300);"
    );
    home.write_file("s.rhai", &script);
    let mut child = home
        .etcdsh_command()
        .args(["run", "--allow", "files", "s.rhai"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    for file in ["running", "cleaning"].into_iter().take(1 + usize::from(is_repeated)) {
        wait_until("the script has come that far", || {
            home.path().join(file).metadata().map_err(|error| error.to_string())
        });
        kill_process(Pid::from_child(&child), signal).unwrap();
    }
    // `timeout` sends its signal twice, so only a later one counts.
    if is_repeated {
        wait_until("the script has ended", || {
            kill_process(Pid::from_child(&child), signal).unwrap();
            child.try_wait().unwrap().ok_or_else(String::new)
        });
    }
    let output = ProgramOutput::wait_with_timeout(child, Duration::from_secs(60));
    assert_eq!(
        (output.status.code(), output.stdout == "last\n"),
        (Some(128 + signal.as_raw()), !is_repeated),
        "{output:?}"
    );
}

#[rstest]
#[case("let s = \"x\"; loop { s += s; }", "memory")]
#[case("let a = [1]; loop { a += a; }", "memory")]
#[case("run([\"cat\", \"/dev/zero\"])", "its output exceeds")]
#[case("etcd.health()", "16 MiB")]
fn limits_end_with_an_error_and_no_abort(#[case] script: &str, #[case] expected: &str) {
    let home = TestHome::new();
    home.write_file("config/etcdsh/config.toml", &"#\n".repeat(9 << 20));
    let mut command = home.command("sh".into());
    let output = ProgramOutput::run(
        command.args(["-c", "ulimit -v 4000000; exec \"$0\" eval \"$1\""]).arg(find_program("etcdsh")).arg(script),
    );
    assert!(matches!(output.status.code(), Some(1 | 2)) && output.stderr.contains(expected), "{output:?}");
}

#[test]
fn check_takes_a_directory_and_docs_a_name() {
    let home = TestHome::new();
    home.write_file("all/sub/a.rhai", "let n = 1; print(\"${n}\");");
    let findings = home.run_etcdsh("check all -o json").parse_json();
    assert_eq!(etcdsh_tests::get_column(&findings, "code"), ["wrong_quotes"]);
    let page = home.run_etcdsh("docs defer").stdout;
    assert!(page.contains("SIGTERM") && page.lines().count() < 40, "{page}");
}

#[test]
fn fraction_is_a_default_and_a_no_break_space_is_named() {
    let home = TestHome::new();
    home.write_file("s.rhai", "print(options(#{ share: 0.2 }).share);");
    assert_eq!(home.run_etcdsh("run s.rhai").stdout, "0.2\n");
    home.write_file("config/etcdsh/config.toml", "[profiles.a]\n\u{a0}endpoints = []\n");
    let output = home.run_etcdsh("profile list");
    assert!(output.stderr.contains("U+00A0"), "{output:?}");
}
