//! The runbook scripts in both languages, first with `--dry-run`, and then for real.

use std::path::PathBuf;
use std::process::{Command, Output};

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{
    ETCD_VERSIONS, TEST_HOST_CODES, TestCluster, find_nu, find_program, run_on_versions, select_versions,
    shared_runner, with_tls,
};
use rstest::rstest;
use serde_json::json;

mod backups;
mod exit_codes;
mod kubernetes;
mod refusals;
mod safety;
mod sequences;
mod upgrade;

/// Runs a script of the directory `scripts` in Nushell or Rhai, according to its name.
fn run_script(cluster: &TestCluster, name: &str, dry: bool, args: &[&str]) -> Output {
    let path = format!("{}/../scripts/{name}", env!("CARGO_MANIFEST_DIR"));
    let mut command: Command;
    if name.ends_with(".nu") {
        command = cluster.command(find_nu());
        let plugin = format!("[{}]", find_program("nu_plugin_etcd").display());
        command.args(["-n", "--no-std-lib", "--plugins", &plugin]);
    } else {
        command = cluster.etcdsh_command();
        // The script gets the permissions in its first line, and no others.
        let text = std::fs::read_to_string(&path).unwrap();
        let options = text.lines().next().and_then(|line| line.strip_prefix("#!/usr/bin/env -S etcdsh ")).unwrap();
        command.args(options.split(' '));
    }
    command.arg(&path).args(dry.then_some("--dry-run")).args(args);
    command.env("ETCDSH_ETCD_DIR", cluster.tools.search_path());
    command.env("ETCDSH_PROFILE", "sandbox").output().unwrap()
}

fn output_text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Writes an executable shell script to the home of the cluster's user.
fn write_shell_script(cluster: &TestCluster, name: &str, script: &str) -> PathBuf {
    let path = cluster.home().join(name);
    write_program(&path, &format!("#!/bin/sh\n{script}\n"));
    path
}

#[rstest]
fn doctor_script_exits_with_the_gravest_finding(#[values("doctor.nu", "doctor.rhai")] name: &str) {
    let cluster = TestCluster::start("3.6", with_tls(3));
    // The first two depend on the release.
    let ignore = &format!("version_faulty,upgrade_blocked,{}", TEST_HOST_CODES.join(","));
    let output = run_script(&cluster, name, false, &["--ignore", ignore]);
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("[not_checked]") && printed.ends_with("nothing is wrong\n"), "{}", output_text(&output));

    shared_runner().block_on(cluster.sandbox.member("infra2").unwrap().kill()).unwrap();
    // A profile that cannot be used does not stop the check of the others.
    let output = run_script(&cluster, name, false, &["--ignore", ignore, "unknown", "sandbox"]);
    assert_eq!(output.status.code(), Some(4), "{}", output_text(&output));
    assert!(output_text(&output).contains("error sandbox/infra2 "), "{}", output_text(&output));
}

/// Checks that a dry run has printed every step of the plan with its reason, which a real run does not print.
fn check_plan_is_printed(report: &serde_json::Value, printed: &str) {
    let plan = report["plan"].as_array().unwrap();
    assert!(!plan.is_empty(), "{report}");
    for step in plan {
        assert!(printed.contains(step["step"].as_str().unwrap()), "{step}: {printed}");
        // Commands in backticks differ between the languages, numbers may change, and Nushell wraps the text between
        // words.
        let texts = step["reason"].as_str().unwrap().split('`').step_by(2).flat_map(str::split_whitespace);
        let mut words = texts.filter(|word| word.chars().all(char::is_alphabetic));
        assert!(words.all(|word| printed.contains(word)), "{step}: {printed}");
    }
}

#[rstest]
fn health_script_prints_a_line_for_each_member(#[values("health.nu", "health.rhai")] name: &str) {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let rows = cluster.call("health", json!({})).unwrap();
    let healthy = |row: &serde_json::Value| {
        let id = row["member_id"].as_str().unwrap();
        let url = row["endpoint"].as_str().unwrap();
        format!("member {id} is healthy: got healthy result from {url}\n")
    };
    let lines: Vec<String> = rows.as_array().unwrap().iter().map(healthy).collect();
    let output = run_script(&cluster, name, false, &[]);
    assert_eq!(output_text(&output), lines.concat() + "cluster is healthy\n");
    assert_eq!(output.status.code(), Some(0));

    shared_runner().block_on(cluster.sandbox.member("infra2").unwrap().kill()).unwrap();
    let output = run_script(&cluster, name, false, &[]);
    let row = rows.as_array().unwrap().iter().find(|row| row["name"] == "infra2").unwrap();
    let id = row["member_id"].as_str().unwrap();
    let url = row["endpoint"].as_str().unwrap();
    let expected_line = format!("member {id} is unreachable: [{url}] are all unreachable\n");
    assert!(output_text(&output).contains(&expected_line), "{}", output_text(&output));
    assert!(output_text(&output).ends_with("cluster is degraded\n"), "{}", output_text(&output));
    assert_eq!(output.status.code(), Some(1));
}

#[rstest]
#[case::nushell("recover-member.nu")]
#[ignore = "slow"]
#[case::rhai("recover-member.rhai")]
fn recover_member_script_replaces_a_member_with_stale_data(#[case] name: &str) {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| check_recover_member_script(setup.version, name));
}

fn check_recover_member_script(version: &str, name: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let broken = cluster.call("sandbox break", json!({"member": "infra2", "how": "stale-data"})).unwrap();
    assert_eq!(broken["exit_code"], 2, "{broken}");
    assert!(broken["last_log"].as_str().unwrap().contains("is out of range"), "{broken}");
    let before = cluster.call("member list", json!({})).unwrap();

    let output = run_script(&cluster, name, true, &["infra2"]);
    assert!(output.status.success(), "{}", output_text(&output));
    let dry = cluster.call("member replace", json!({ "member": "infra2", "dry_run": true })).unwrap();
    check_plan_is_printed(&dry, &output_text(&output));
    assert_eq!(cluster.call("member list", json!({})).unwrap(), before);

    let output = run_script(&cluster, name, false, &["infra2"]);
    assert!(output.status.success() && output_text(&output).contains("infra2"), "{}", output_text(&output));
    let quorum = cluster.call("quorum", json!({})).unwrap();
    assert_eq!((&quorum["verdict"], &quorum["voters"]), (&json!("healthy"), &json!(3)), "{quorum}");
    // The member also has the writes since it was broken.
    let keys = cluster.run_etcdctl_on("infra2", &["get", "--prefix", "etcdsh-sandbox/", "--keys-only"]);
    assert_eq!(keys.lines().filter(|line| !line.is_empty()).count(), 100, "{keys}");

    // There is nothing left to recover.
    let output = run_script(&cluster, name, false, &["infra2"]);
    assert!(!output.status.success() && output_text(&output).contains("member_healthy"), "{}", output_text(&output));
}

/// Returns each member with its process id.
fn list_process_ids(cluster: &TestCluster) -> Vec<(String, i64)> {
    let rows = cluster.call("sandbox list", json!({})).unwrap();
    let process = |row: &serde_json::Value| (row["name"].as_str().unwrap().to_owned(), row["pid"].as_i64().unwrap());
    rows.as_array().unwrap().iter().map(process).collect()
}

/// Returns the members with a new process id.
fn list_restarted(cluster: &TestCluster, before: &[(String, i64)]) -> Vec<String> {
    list_process_ids(cluster).into_iter().filter(|now| !before.contains(now)).map(|(name, _)| name).collect()
}

#[rstest]
fn rolling_restart_script_restarts_all_members(#[values("rolling-restart.nu", "rolling-restart.rhai")] name: &str) {
    run_on_versions(select_versions("3.5", &["3.5", "3.6"]), |setup| check_rolling_restart_script(setup.version, name));
}

fn check_rolling_restart_script(version: &str, name: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let before = list_process_ids(&cluster);
    let leader = cluster.wait_for_leader();

    let output = run_script(&cluster, name, true, &[]);
    let printed = output_text(&output);
    assert!(output.status.success(), "{printed}");
    check_plan_is_printed(&cluster.call("rolling-restart", json!({ "dry_run": true })).unwrap(), &printed);
    assert_eq!(printed.matches("restart_member").count(), 3, "{printed}");
    assert_eq!((list_restarted(&cluster, &before), cluster.wait_for_leader()), (vec![], leader));

    let output = run_script(&cluster, name, false, &["--settle=1sec"]);
    let printed = output_text(&output);
    assert!(output.status.success() && printed.contains("healthy"), "{printed}");
    assert_eq!(list_restarted(&cluster, &before), ["infra1", "infra2", "infra3"]);
    assert_eq!(cluster.call("quorum", json!({})).unwrap()["verdict"], "healthy");
}

#[rstest]
#[ignore = "slow"]
fn failing_reboot_command_stops_the_script(#[values("rolling-restart.nu", "rolling-restart.rhai")] name: &str) {
    run_on_versions(select_versions("3.6", &["3.5", "3.6"]), |setup| check_failing_reboot_command(setup.version, name));
}

fn check_failing_reboot_command(version: &str, name: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let before = list_process_ids(&cluster);
    let reboot = |command: &str, dry: bool| {
        let members = "--members=infra3,,infra1,";
        if name.ends_with(".nu") {
            run_script(&cluster, name, dry, &[members, "--settle=1sec", &format!("--reboot={command}")])
        } else {
            let words = command.split(' ');
            run_script(&cluster, name, dry, &[members, "--settle=1sec"].into_iter().chain(words).collect::<Vec<_>>())
        }
    };

    let output = reboot("false {name}", true);
    assert!(output.status.success(), "{}", output_text(&output));
    // A lone comma selects no member.
    let output = run_script(&cluster, name, true, &["--members=,"]);
    assert!(!output.status.success() && output_text(&output).contains("invalid_argument"), "{}", output_text(&output));
    // The error has the exit code and the output of the command.
    let failing = write_shell_script(&cluster, "failing-reboot", "echo no_permission >&2\nexit 123");
    let output = reboot(&format!("{} {{name}}", failing.display()), false);
    let printed = output_text(&output);
    assert!(
        !output.status.success() && ["123:", "no_permission"].iter().all(|part| printed.contains(part)),
        "{printed}"
    );
    assert_eq!(list_restarted(&cluster, &before), [""; 0]);

    let again = format!("{} eval --output=json etcd.sandbox_restart(\"{{name}}\")", find_program("etcdsh").display());
    let output = reboot(&again, false);
    let printed = output_text(&output);
    assert!(output.status.success() && printed.contains("healthy"), "{printed}");
    assert_eq!(list_restarted(&cluster, &before), ["infra1", "infra3"]);
}

#[rstest]
fn nospace_script_frees_space(#[values("nospace.nu", "nospace.rhai")] name: &str) {
    run_on_versions(select_versions("3.5", &["3.5", "3.6"]), |setup| check_nospace_script(setup.version, name));
}

fn check_nospace_script(version: &str, name: &str) {
    let flags = vec!["--quota-backend-bytes=16777216".to_owned()];
    let cluster = TestCluster::start(version, SandboxOptions { flags, ..SandboxOptions::default() });
    let put = |round: usize| cluster.run_etcdctl_with_input(&["put", "big/one"], &round.to_string().repeat(1 << 19));
    let rounds = (10..60).take_while(|round| put(*round).is_ok()).count();
    assert!((3..40).contains(&rounds), "{rounds} values fit");
    let alarms = || cluster.call("alarm list", json!({})).unwrap();
    let raised = alarms();
    assert!(raised.to_string().contains("nospace"), "{raised}");
    for health in ["health.nu", "health.rhai"] {
        let output = run_script(&cluster, health, false, &[]);
        let printed = output_text(&output);
        assert_eq!(output.status.code(), Some(1), "{printed}");
        assert!(printed.contains("is unhealthy: got unhealthy result from"), "{printed}");
        assert!(printed.ends_with("cluster is degraded\n"), "{printed}");
    }

    let output = run_script(&cluster, name, true, &["--quota=16MiB"]);
    let printed = output_text(&output);
    assert!(output.status.success(), "{printed}");
    let dry = cluster.call("space recover", json!({ "quota": "16MiB", "dry_run": true })).unwrap();
    check_plan_is_printed(&dry, &printed);
    for part in ["nospace", "big/", "compact", "defragment", "disarm_alarm", "prove_write"] {
        assert!(printed.contains(part), "{part}: {printed}");
    }
    assert!(put(7).unwrap_err().contains("database space exceeded"));
    let newest = || cluster.run_etcdctl(&["get", "big/one", "--print-value-only"]);
    let before = newest();

    let output = run_script(&cluster, name, false, &[]);
    let printed = output_text(&output);
    assert!(output.status.success(), "{printed}");
    assert!(!printed.contains("conflicting change"), "the hosts hold the lock during the alarm: {printed}");
    assert_eq!(alarms(), json!([]));
    // The newest value is kept, and there is room for more.
    assert!(before.len() > 1 << 20 && newest() == before, "{} bytes were {}", newest().len(), before.len());
    assert_eq!((10..15).filter(|round| put(*round).is_ok()).count(), 5);
}
