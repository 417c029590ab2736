//! Recordings of real clusters, and their replays.

use std::os::unix::fs::PermissionsExt;

use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::pages::work_tree_root;
use etcdsh_tests::{ETCD_VERSIONS, ProgramOutput, TEST_HOST_CODES, TestCluster, TestHome, run_on_versions};
use serde_json::Value as Json;

/// Further findings about a busy test host. Two runs of `doctor` may differ in them, and in the numbers of their
/// messages.
const LOAD_CODES: [&str; 2] = ["not_checked", "proposals_failing"];

/// Removes the sizes from a plan of `defrag`. They change in an idle cluster too, because each list of alarms is a
/// commit.
fn hide_free_space(plan: &str) -> String {
    let Some((before, rest)) = plan.split_once(" are free") else { return plan.to_owned() };
    format!("{}{rest}", before.rsplit_once("; ").unwrap().0)
}

/// Returns the findings without the next step, which only `doctor` chooses.
fn list_findings(rows: &Json) -> Vec<Json> {
    let mut rows = rows.as_array().unwrap().clone();
    for row in &mut rows {
        row["next"] = Json::Null;
    }
    rows
}

/// Records the cluster, and compares the replay of commands with their real results.
fn compare_replay(cluster: &TestCluster, lines: &[String]) {
    let version = &cluster.tools.version;
    let run_live = |line: &str| {
        let output = cluster.run_etcdsh(&format!("{line} --profile sandbox -o json"));
        // The commands that a replay prints name no profile.
        ProgramOutput { stdout: output.stdout.replace(" --profile sandbox", ""), ..output }
    };
    let run_replayed = |line: &str| cluster.run_etcdsh(&format!("{line} --replay r.json -o json"));

    let recorded = list_findings(&run_live("record r.json --sample 500ms --backups backups").parse_json()["findings"]);
    assert_eq!(list_findings(&run_replayed("doctor --all --fail-on never").parse_json()), recorded, "{version}");

    let list_stable = |mut rows: Vec<Json>| {
        rows.retain(|row| !LOAD_CODES.iter().chain(&TEST_HOST_CODES).any(|code| row["code"] == *code));
        rows
    };
    let real = list_findings(&run_live("doctor --all --sample 500ms --backups backups --fail-on never").parse_json());
    assert_eq!(list_stable(real), list_stable(recorded), "{version}");

    for line in lines {
        let (real, replayed) = (run_live(line), run_replayed(line));
        assert!(real.stdout.starts_with(['{', '[']), "{version} {line}: {}", real.stderr);
        assert_eq!(
            (real.status.code(), hide_free_space(&real.stdout)),
            (replayed.status.code(), hide_free_space(&replayed.stdout.replace("the recording", "sandbox"))),
            "{version} {line}: {}",
            replayed.stderr
        );
    }
}

#[test]
#[ignore = "slow"]
fn replayed_doctor_and_dry_runs_equal_the_real_ones() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let mut options = setup.options;
        options.flags.push("--initial-cluster-token=token-of-the-test".to_owned());
        // An election between two commands would change their plans.
        let cluster = TestCluster::start(setup.version, options);
        cluster.wait_for_storage_version();
        cluster.run_etcdctl(&["put", "/app/db/password", "value-of-the-test"]);
        assert_eq!(cluster.run_etcdsh("backup run backups --profile sandbox").status.code(), Some(0));
        let [one, other] = <[String; 2]>::try_from(cluster.list_followers()).unwrap();
        let lines = [
            format!("member replace {one} --dry-run"),
            format!("member remove {other} --dry-run"),
            "member add infra4 --peer-urls https://127.0.0.1:1 --dry-run".to_owned(),
            "rolling-restart --dry-run".to_owned(),
            format!("defrag --members {other} --dry-run"),
            "role add reader --dry-run".to_owned(),
            format!("can restart {other}"),
            "quorum".to_owned(),
            "member list".to_owned(),
            "backup list backups".to_owned(),
        ];
        compare_replay(&cluster, &lines);
        cluster.kill(&[&one]);
        compare_replay(&cluster, &lines);
        let file = cluster.home().join("r.json");
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let text = std::fs::read_to_string(file).unwrap();
        assert!(text.contains("\"form\": 1") && text.contains("initial-cluster-token"));
        assert!(!text.contains("of-the-test") && !text.contains("PRIVATE KEY") && !text.contains("db/password"));
    });
}

#[test]
fn replay_changes_nothing_although_the_cluster_is_in_reach() {
    let cluster = TestCluster::start("3.6", SandboxOptions { auth: true, ..SandboxOptions::default() });
    std::fs::write(cluster.home().join("notes.txt"), "mine").unwrap();
    assert_eq!(cluster.run_etcdsh("record notes.txt --profile sandbox").status.code(), Some(2));
    assert_eq!(cluster.run_etcdsh("record r.json --sample 500ms --profile sandbox").status.code(), Some(0));
    let recording = std::fs::read_to_string(cluster.home().join("r.json")).unwrap();
    assert!(!recording.contains(cluster.profile().user.unwrap().password.expose_secret()));
    let script = r#"
        let prod = connect("sandbox");
        prod.member_remove("infra3", #{ allow: ["member_healthy"] });
        prod.user_add("ann", #{ no_password: true });
        assert_eq(etcd.member_list().len(), 2);
        assert_throws("not_recorded", || etcd.sandbox_stop());
        assert_throws("not_recorded", || etcd.put("a", "1"));
        assert_throws("not_recorded", || connect(#{ endpoints: [etcd.member_list()[0].client_urls[0]] }).health());"#;
    std::fs::write(cluster.home().join("s.rhai"), script).unwrap();
    let output = cluster.run_etcdsh("run --replay r.json --allow all s.rhai");
    assert_eq!(output.status.code(), Some(0), "{}", output.stderr);
    assert_eq!(cluster.observe().unwrap().healthy_voters(), 3);
    assert!(!cluster.dirs.state.join("changes").exists());
    assert_eq!(std::fs::read_to_string(cluster.home().join("r.json")).unwrap(), recording);
}

#[test]
fn each_test_gets_a_new_sandbox() {
    let etcd = etcdsh_tests::find_etcd("3.6");
    let home = TestHome::new();
    let script = r#"
        fn test_writes() { etcd.put("a", "1"); assume_down("infra3"); assert_eq(etcd.quorum().down, ["infra3"]); }
        fn test_starts_empty() {
            assert_eq([etcd.get("a"), etcd.quorum().down], [(), []]);
            assert_throws("not_allowed", || etcd.snapshot_save("x.db"));
            assert_throws("no_recording", || assume_no_quorum());
        }"#;
    home.write_file("a_test.rhai", script);
    std::fs::create_dir(home.path().join("tmp")).unwrap();
    let mut command = home.etcdsh_command();
    command.current_dir(home.path()).env("TMPDIR", home.path().join("tmp"));
    let output = ProgramOutput::run(command.args(["test", "--sandbox", "--etcd"]).arg(etcd.program("etcd")));
    assert!(output.stdout.contains("2 passed; 0 failed"), "{}{}", output.stdout, output.stderr);
    assert_eq!(std::fs::read_dir(home.path().join("tmp")).unwrap().count(), 0);
    assert!(!home.caller_dirs().state.exists());
}

const PROGRAMS_ON_HOSTS: &str = r#"
    assert(etcd.member_exec("infra1", ["touch", "TRACE"]).success);
    etcd.member_exec("infra1", ["true"], #{ dry_run: true });
    assert_eq(effects(), [#{ "function": "member_exec", member: "infra1", words: ["touch", "TRACE"] }]);

    assume_answer("member_exec", #{ status: 3, stdout: "inactive" });
    let result = etcd.member_exec("infra1", ["true"], #{ no_check: true });
    assert_eq([result.success, result.stdout], [false, "inactive"]);
    assume_answer("member_exec", #{ success: false });
    assert_throws("command_failed", || etcd.member_exec("infra1", ["true"]));

    assert_throws("not_recorded", || etcd.profile_init(#{ ssh: ["new.invalid"] }));
    let new_host = #{ start: true, ssh: "new.invalid", peer_urls: ["https://127.0.0.1:1"] };"#;

#[test]
fn tests_reach_no_host_and_no_profile() {
    let etcd = etcdsh_tests::find_etcd("3.6").program("etcd").display().to_string();
    let home = TestHome::new();
    let trace = home.path().join("trace").display().to_string();
    home.write_file("prod.json", &read_sample());
    home.write_file("ssh", &format!("#!/bin/sh\ntouch {trace}"));
    std::fs::set_permissions(home.path().join("ssh"), PermissionsExt::from_mode(0o700)).unwrap();

    let on_sandbox = r#"assert_throws("invalid_argument", || etcd.member_add("infra4", new_host));"#;
    let on_recording = r#"
        etcd.rolling_restart(#{ reboot: true });
        etcd.member_add("infra4", new_host);
        etcd.member_remove("infra2", #{ retire: true });"#;
    for (options, steps) in
        [(vec!["--sandbox", "--etcd", &etcd], on_sandbox), (vec!["--replay", "prod.json"], on_recording)]
    {
        let programs = PROGRAMS_ON_HOSTS.replace("TRACE", &trace);
        home.write_file("a_test.rhai", &format!("fn test_hosts() {{ {programs} {steps} }}"));

        let mut command = home.etcdsh_command();
        command.current_dir(home.path()).env("PATH", format!("{}:/usr/bin:/bin", home.path().display()));
        let output = ProgramOutput::run(command.arg("test").args(options));
        assert!(output.stdout.contains("1 passed; 0 failed"), "{output:?}");
        assert!(!home.path().join("trace").exists());
    }
}

/// A recording of form 1: three members of a sandbox, with one backup. It must stay readable.
fn read_sample() -> String {
    std::fs::read_to_string(work_tree_root().join("tests/replay/three.json")).unwrap()
}

/// Returns the exit code and all output of a command in a home with the sample.
fn run_at_home(home: &TestHome, words: &[&str]) -> (i32, String) {
    home.write_file("prod.json", &read_sample());
    let output = ProgramOutput::run(home.etcdsh_command().current_dir(home.path()).args(words));
    (output.status.code().unwrap(), output.stdout + &output.stderr)
}

#[test]
fn tests_on_a_recording_pass() {
    let home = TestHome::new();
    let root = work_tree_root();
    let page = std::fs::read_to_string(root.join("docs/guides/testing.md")).unwrap();
    home.write_file("care_test.rhai", page.split("```rhai").nth(1).unwrap().split("```").next().unwrap());
    let directory = root.join("tests/replay");
    let (code, shown) =
        run_at_home(&home, &["test", "--replay", "prod.json", "care_test.rhai", directory.to_str().unwrap()]);
    assert!(code == 0 && shown.contains("care_test.rhai::test_") && shown.contains("faults.rhai::test_"), "{shown}");
    assert_eq!(run_at_home(&home, &["check", "care_test.rhai"]), (0, "No mistakes found in 1 script\n".to_owned()));
    assert!(!home.caller_dirs().state.exists());
}

#[test]
fn failed_test_shows_its_line_and_its_output() {
    let home = TestHome::new();
    let script = "fn test_sum() {\n    print(\"adding\");\n    assert_eq(1 + 1, 3);\n}\nfn test_exit() { exit(0); }\n\
                  fn test_cluster() { etcd.health(); }\nfn test_good() { assert(true); }\nthrow \"the top level has run\";";
    home.write_file("a.rhai", script);
    let (code, shown) = run_at_home(&home, &["test"]);
    let parts = [
        "a.rhai::test_sum ... FAILED",
        "adding",
        "a.rhai:3",
        "expected 3, found 2",
        "no_recording",
        "1 passed; 3 failed",
    ];
    assert!(code == 1 && parts.iter().all(|part| shown.contains(part)), "{shown}");
    let (code, shown) = run_at_home(&home, &["test", "a.rhai", "--filter", "good"]);
    assert!(code == 0 && shown.contains("1 passed; 0 failed; 3 filtered out"), "{shown}");
    for wrong in
        [["test", "--filter", "none"], ["test", "--endpoints", "127.0.0.1:1"], ["test", "a.rhai", "missing.rhai"]]
    {
        assert_eq!(run_at_home(&home, &wrong).0, 2, "{wrong:?}");
    }
}

#[test]
fn recording_is_read_as_people_save_it_or_refused_with_the_cause() {
    let home = TestHome::new();
    let sample = read_sample();
    let replay = |bytes: &[u8]| {
        std::fs::write(home.path().join("r.json"), bytes).unwrap();
        run_at_home(&home, &["quorum", "--replay", "r.json", "-o", "json"])
    };
    let clean = replay(sample.as_bytes());
    assert_eq!(clean.0, 0, "{}", clean.1);
    let windows = format!("\u{feff}{}", sample.replace('\n', "\r\n"));
    assert_eq!(replay(windows.as_bytes()), clean);
    assert_eq!(replay(&windows.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()), clean);
    let cases = [
        (sample[..sample.len() / 2].to_owned(), "EOF"),
        (sample.replacen("\"form\": 1", "\"form\": 2", 1), "format version 2"),
        ("{}".to_owned(), "`form`"),
        (" ".repeat(33 << 20), "32 MiB"),
    ];
    for (text, cause) in cases {
        let (code, shown) = replay(text.as_bytes());
        assert!(code == 2 && shown.contains("recording_invalid") && shown.contains(cause.trim_matches('`')), "{shown}");
    }
    let rows = home.run_nu("cd $env.HOME; etcd health --replay prod.json | get verdict | to json").parse_json();
    assert_eq!(rows, serde_json::json!(["healthy", "healthy", "healthy"]));
}

#[test]
fn no_example_of_any_operation_leaves_a_file_in_a_replay() {
    let home = TestHome::new();
    let mut script = String::new();
    for entry in CATALOGUE {
        for example in entry.spec.examples {
            use etcdsh_core::spec::ExampleValue;
            let format_argument = |(name, value): &(&str, ExampleValue)| match value {
                ExampleValue::Text(text) => format!("{name:?}: {text:?}"),
                ExampleValue::Int(number) => format!("{name:?}: {number}"),
                ExampleValue::On => format!("{name:?}: true"),
                ExampleValue::List(texts) => format!("{name:?}: {texts:?}"),
                ExampleValue::Closure
                | ExampleValue::HostClosure
                | ExampleValue::RestartClosure
                | ExampleValue::PatchClosure => {
                    format!("{name:?}: |task| print(\"closure has run\")")
                }
            };
            let name = entry.spec.to_identifier();
            let args = example.args.iter().map(format_argument).collect::<Vec<_>>();
            script += &format!(
                "try {{ etcd.{name}(#{{ {} }}); print(\"{name} ok\"); }} catch (e) {{ print(`{name} ${{e.code}}`); }}\n",
                args.join(", ")
            );
        }
    }
    home.write_file("all.rhai", &script);
    home.write_file("prod.json", "");
    let list_files = || etcdsh_tests::failures::file_names(home.path());
    let before = list_files();
    let (code, shown) = run_at_home(&home, &["run", "--replay", "prod.json", "--allow", "all", "all.rhai"]);
    assert!(code == 0 && !shown.contains(" internal") && shown.contains("closure has run"), "{shown}");
    assert!(
        ["rolling_restart ok", "sandbox_start not_recorded", "snapshot_save not_recorded"]
            .iter()
            .all(|line| shown.contains(line)),
        "{shown}"
    );
    assert_eq!(list_files(), before);
}
