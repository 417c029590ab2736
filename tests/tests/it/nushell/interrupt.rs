//! Ctrl-C and parallel calls in Nushell. The server never answers, so no call ends by itself.

use std::process::{Child, Stdio};
use std::time::Duration;

use etcd_client::AlarmType;
use etcdsh_core::error::{CallInterrupted, Error};
use etcdsh_tests::{ProgramOutput, SharedCluster, TestCluster, TestHome, UnresponsiveServer, wait_until, with_tls};
use rstest::rstest;
use rustix::process::{Pid, Signal, kill_process};

/// The limit for a call to end after Ctrl-C: one second, and one more for Nushell to exit on a slow host.
const SOON: Duration = Duration::from_secs(2);

fn spawn_nu(home: &TestHome, plugin: &str, script: &str) -> Child {
    let mut command = home.nu_command(plugin, script);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn send_ctrl_c(child: &Child) {
    kill_process(Pid::from_child(child), Signal::INT).unwrap();
}

#[rstest]
#[case("etcd member list")]
#[case("etcd health")]
#[case("etcd keys")]
#[case("etcd member remove infra1")]
fn ctrl_c_ends_call_to_frozen_cluster_by_the_clock(#[case] command: &str) {
    let home = TestHome::new();
    let unresponsive = UnresponsiveServer::new();
    let call = format!("{command} --endpoints {} --timeout 5min --connect-timeout 5min", unresponsive.endpoint);
    let child = spawn_nu(&home, "nu_plugin_etcd", &format!("{call} | to json"));
    unresponsive.wait_for_client();
    send_ctrl_c(&child);
    let output = ProgramOutput::wait_with_timeout(child, SOON);
    assert!(!output.status.success(), "{output:?}");
    assert!(output.stderr.contains("interrupt"), "{output:?}");
    let unsent = Error::from(CallInterrupted).mark_not_sent().mark_as_change().outcome_text().unwrap();
    assert_eq!(output.stderr.contains(&unsent), command.contains("remove"), "{output:?}");
}

#[test]
fn ctrl_c_ends_hanging_stream_by_the_clock() {
    let home = TestHome::new();
    // The file appears before the stream hangs, so rows were passed on.
    let mark = home.path().join("seen");
    let script = "etcd count 5000 --hang | each {|row| if $row.number == 4000 { 'x' | save seen }; $row } | length";
    let child = spawn_nu(&home, "nu_plugin_probe", script);
    wait_until("the stream passes rows on", || mark.exists().then_some(()).ok_or_else(String::new));
    send_ctrl_c(&child);
    let output = ProgramOutput::wait_with_timeout(child, SOON);
    assert!(!output.stdout.contains("5000"), "{output:?}");
}

#[test]
fn ctrl_c_after_the_change_reports_its_result_by_the_clock() {
    let home = TestHome::new();
    let marker = home.path().join("begun");
    let child = spawn_nu(&home, "nu_plugin_probe", "etcd finish begun");
    wait_until("the change has begun", || marker.exists().then_some(()).ok_or_else(String::new));
    send_ctrl_c(&child);
    let output = ProgramOutput::wait_with_timeout(child, SOON);
    assert!(!output.status.success(), "{output:?}");
    // The script is printed too, so the name of the operation counts in the message only, which is the first line.
    assert!(output.stderr.lines().next().is_some_and(|message| message.contains(" finish ")), "{output:?}");
    for part in ["etcd::interrupted", "number: 42"] {
        assert!(output.stderr.contains(part), "{part}: {output:?}");
    }
}

#[test]
fn ctrl_c_during_a_change_reports_its_steps_by_the_clock() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    // Every read of the cluster waits for the frozen member, so the effect of the step is not seen in time.
    cluster.pause(&cluster.list_followers()[0]);
    let child = spawn_nu(&cluster, "nu_plugin_etcd", "etcd leader move --profile sandbox --timeout 2sec");
    let journals = cluster.dirs.state.join("changes");
    wait_until("the step has begun", || {
        let journal = std::fs::read_dir(&journals).into_iter().flatten().flatten().next();
        let text = journal.map(|file| std::fs::read_to_string(file.path()).unwrap()).unwrap_or_default();
        if text.contains(r#""entry":"intent""#) { Ok(()) } else { Err(text) }
    });
    send_ctrl_c(&child);
    let output = ProgramOutput::wait_with_timeout(child, SOON);
    assert!(!output.status.success(), "{output:?}");
    // The message counts the steps, and the step has its outcome and what ended the wait for its effect.
    for parts in [["leader move", " 0 of 1 "], ["move_leader infra", "unseen"], ["move_leader infra", "interrupted"]] {
        let has_parts = |line: &str| parts.iter().all(|part| line.contains(part));
        assert!(output.stderr.lines().any(has_parts), "{parts:?}: {output:?}");
    }
    for part in ["etcd::interrupted", "journal: "] {
        assert!(output.stderr.contains(part), "{part}: {output:?}");
    }
}

#[test]
fn calls_run_in_parallel() {
    let home = TestHome::new();
    let servers: Vec<_> = (0..4).map(|_| UnresponsiveServer::new()).collect();
    let endpoints: Vec<_> = servers.iter().map(|server| server.endpoint.as_str()).collect();
    let call = "etcd member list --endpoints $endpoint --timeout 5min --connect-timeout 5min";
    let script = format!("[{}] | par-each --threads 4 {{|endpoint| {call} }}", endpoints.join(" "));
    let child = spawn_nu(&home, "nu_plugin_etcd", &script);
    // Sequential calls would not connect to the second server before the first call has ended.
    servers.iter().for_each(UnresponsiveServer::wait_for_client);
    send_ctrl_c(&child);
    ProgramOutput::wait_with_timeout(child, Duration::from_secs(60));
}

/// Without Nushell the change cannot be followed or interrupted.
#[test]
fn change_stops_at_a_safe_point_when_nushell_is_killed() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let mut child =
        spawn_nu(&cluster, "nu_plugin_etcd", "etcd rolling-restart --profile sandbox --settle 2min --wait 5min");
    let state = || cluster.call("change list", serde_json::json!({})).unwrap()[0].clone();
    wait_until("a member is being restarted", || match state() {
        run if run["state"] == "running" && run["steps"].as_i64() > Some(1) => Ok(()),
        run => Err(run.to_string()),
    });
    kill_process(Pid::from_child(&child), Signal::KILL).unwrap();
    child.wait().unwrap();
    wait_until("the run has stopped", || match state() {
        run if run["state"] == "stopped" => Ok(()),
        run => Err(run.to_string()),
    });
    cluster.wait_until_healthy(3);
}

#[test]
fn empty_list_of_members_is_refused() {
    let cluster = SharedCluster::join(true);
    let caught = cluster.catch_nu_error(
        "etcd rolling-restart --profile sandbox --dry-run --members (etcd health --profile sandbox | where verdict == down | get name)",
    );
    assert_eq!(caught.code, "etcd::invalid_argument", "{caught:?}");
    assert!(caught.details["msg"].as_str().unwrap().contains("members"), "{caught:?}");
    assert!(caught.details["help"].as_str().unwrap().contains("etcd member list"), "{caught:?}");
}

#[test]
fn warnings_are_shown_without_a_terminal() {
    let cluster = TestCluster::start("3.6", etcdsh_tests::without_tls(3));
    cluster.raise_alarm(AlarmType::Nospace, "infra2");

    // Neither etcd nor a host can hold the lock.
    let url = cluster.member("infra1").client_url().to_string();
    let output = cluster.run_nu(&format!("etcd defrag --endpoints [{url}] | get ok"));
    assert!(output.status.success() && output.stdout.contains("true"), "{output:?}");
    let has_warning = output.stderr.lines().any(|line| line.starts_with("warning") && line.contains("NOSPACE"));
    assert!(has_warning, "{output:?}");
}
