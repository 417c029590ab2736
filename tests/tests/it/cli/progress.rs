//! Progress of long operations: on a terminal, as JSON events, and without a terminal.

use std::process::Command;
use std::time::Duration;

use etcdsh_tests::{ProgramOutput, TestCluster, TestHome, without_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use crate::fixtures::terminal::TestTerminal;

/// The sequence that erases a line.
const ERASE: &str = "\r\x1b[2K";
/// The width of a narrow terminal, in which a progress line does not fit.
const COLUMNS: u16 = 40;

/// Returns a cluster of two stopped members. A restart of one of them times out.
fn start_without_quorum() -> TestCluster {
    let cluster = TestCluster::start("3.6", without_tls(2));
    cluster.kill(&["infra1", "infra2"]);
    cluster
}

/// Returns a command that restarts infra1, waits for four seconds, and fails.
fn restart_command(cluster: &TestCluster, front_end: &str, flags: &[&str]) -> Command {
    call_command(
        cluster,
        front_end,
        flags,
        "etcd.sandbox_restart(\"infra1\", #{ wait: \"4s\" })",
        "etcd sandbox restart infra1 --wait 4sec",
    )
}

/// Returns a command that runs a call in Rhai or in Nushell.
fn call_command(home: &TestHome, front_end: &str, flags: &[&str], rhai: &str, nushell: &str) -> Command {
    if front_end == "nu" {
        return home.nu_command("nu_plugin_etcd", nushell);
    }
    let mut command = home.etcdsh_command();
    match front_end {
        "eval" => command.args(["--profile", "sandbox", "eval"]).args(flags).arg(rhai),
        "run" => {
            home.write_file("script.rhai", rhai);
            command.args(["--profile", "sandbox", "run", "--allow", "all"]).args(flags).arg("script.rhai")
        }
        _ => unreachable!("unknown front end"),
    };
    command
}

/// Returns the progress lines, in the order in which they were written. Lines that stay end with a line break.
fn list_progress_lines(written: &str) -> Vec<&str> {
    written.split(ERASE).skip(1).filter(|line| !line.trim().is_empty() && !line.contains('\n')).collect()
}

/// The beginning of the warning that one of the two members runs.
const WARNING: &str = "warning: 1 of 2 ";

/// Returns the beginning of a progress line up to its first comma, which does not change while the operation waits.
fn take_beginning(line: &str) -> String {
    line.split_inclusive(',').next().unwrap_or_default().to_owned()
}

#[rstest]
fn terminal_shows_one_progress_line(#[values("eval", "run", "nu")] front_end: &str) {
    let cluster = start_without_quorum();
    let mut terminal = TestTerminal::start(&restart_command(&cluster, front_end, &[]), 60, COLUMNS);
    let written =
        terminal.wait_until_output("the line is written again", |written| written.matches(ERASE).count() >= 3);
    let begins = take_beginning(list_progress_lines(&written).first().expect("a progress line"));
    // The line is updated in place, and does not wrap.
    let screen = terminal.read_screen();
    assert!(screen.lines().filter(|line| line.starts_with(&begins)).count() <= 1, "{screen}");
    assert_ne!(terminal.wait_for_exit(), 0);
    let written = terminal.read_output();
    let lines = list_progress_lines(&written);
    let waited: Vec<_> = lines.iter().filter(|line| line.contains("1 of 2 members")).collect();
    assert!(waited.len() >= 2, "{lines:?}");
    // The rest of the width is for `^C`. A blank at the end of the line is invisible.
    let room = usize::from(COLUMNS) - 3;
    assert!(waited.iter().rev().skip(1).all(|line| (room - 1..=room).contains(&line.chars().count())), "{waited:?}");
    // The progress line is erased at the end; the warning and the error stay.
    let screen = terminal.read_screen();
    // The error quotes what was awaited, but not at the beginning of a line.
    assert!(!screen.lines().any(|line| line.starts_with(&begins)), "{screen}");
    assert!(screen.contains(WARNING) && screen.contains("wait_timeout"), "{screen}");
}

#[test]
fn terminals_without_colour_or_erasing_are_supported() {
    let cluster = start_without_quorum();
    let mut command = restart_command(&cluster, "eval", &[]);
    command.env("NO_COLOR", "1");
    let mut plain = TestTerminal::start(&command, 24, 120);
    assert_ne!(plain.wait_for_exit(), 0);
    let written = plain.read_output();
    let lines = list_progress_lines(&written);
    assert!(lines.len() >= 2, "{written:?}");
    let begins = take_beginning(lines[0]);
    let controls = written.matches("\x1b[").count();
    assert_eq!(controls, written.matches(ERASE).count(), "there are no other control sequences: {written:?}");

    command.env("TERM", "dumb");
    let mut dumb = TestTerminal::start(&command, 24, 120);
    assert_ne!(dumb.wait_for_exit(), 0);
    let written = dumb.read_output();
    assert!(written.contains(WARNING) && !written.contains('\x1b'), "{written:?}");
    assert!(!written.contains(&begins), "{written:?}");
}

#[test]
fn shell_shows_steps_as_progress_and_erases_it() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let leader = cluster.wait_for_leader();
    let mut command = cluster.etcdsh_command();
    command.args(["--profile", "sandbox"]);
    let shell = TestTerminal::start(&command, 40, 120);
    shell.wait_for_text("sandbox>");
    shell.type_in(&format!("etcd.member_remove(\"{leader}\", #{{ allow: \"member_healthy\" }}).ok\r"));
    let screen = shell.wait_for_text("\ntrue");
    let written = shell.read_output();
    let at = |text: &str| written.find(text).unwrap_or_else(|| panic!("{text:?} is not shown: {written:?}"));
    assert!(at("step 1 of 2: make infra") < at(&format!("step 2 of 2: remove {leader}")), "{written:?}");
    assert!(!screen.contains("step "), "{screen}");
    // The progress line stands while the operation waits, and the prompt replaces it.
    let rest: Vec<_> = ["infra1", "infra2", "infra3"].into_iter().filter(|name| *name != leader).collect();
    cluster.kill(&rest);
    let before = list_progress_lines(&shell.read_output()).len();
    shell.type_in(&format!("etcd.sandbox_restart(\"{}\", #{{ wait: \"4s\" }})\r", rest[0]));
    shell.wait_until_output("a progress line is shown", |written| {
        list_progress_lines(written).iter().skip(before).any(|line| line.contains(rest[0]))
    });
    let screen = shell.wait_for_text("wait_timeout");
    let written = shell.read_output();
    let last = list_progress_lines(&written).last().map(|line| take_beginning(line)).expect("a progress line");
    assert!(!screen.contains(&last), "{screen}");
}

#[rstest]
fn etcdsh_without_a_terminal_shows_only_warnings(#[values("eval", "run")] front_end: &str) {
    let cluster = start_without_quorum();
    let output = ProgramOutput::run(&mut restart_command(&cluster, front_end, &[]));
    assert!(!output.status.success(), "{output:?}");
    let mut lines = output.stderr.lines();
    let starts = [lines.next(), lines.next()].map(|line| line.and_then(|line| line.split(':').next()));
    assert_eq!(starts, [Some("warning"), Some("error")], "{output:?}");
    assert!(output.stderr.starts_with(WARNING), "{output:?}");
    assert!(!output.stderr.contains('\x1b'), "{output:?}");
}

#[test]
fn nushell_without_a_terminal_shows_only_warnings() {
    let cluster = start_without_quorum();
    let script = "try { etcd sandbox restart infra1 --wait 3sec } catch {|e| $e.details.code }";
    let output = cluster.run_nu(script);
    assert_eq!(output.stdout.trim(), "etcd::wait_timeout");
    assert!(output.stderr.starts_with(WARNING) && output.stderr.lines().count() == 1, "{output:?}");
}

#[rstest]
fn events_are_json_lines(#[values("eval", "run")] front_end: &str) {
    let cluster = start_without_quorum();
    let output = ProgramOutput::run(&mut restart_command(&cluster, front_end, &["--events"]));
    // Every line is a JSON object.
    let events: Vec<Json> = output.stderr.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let of = |kind: &str| events.iter().filter(|event| event["event"] == kind).collect::<Vec<_>>();
    assert_eq!(of("warning").len(), 1, "{output:?}");
    assert!(of("warning")[0]["message"].as_str().unwrap().starts_with("1 of 2 "), "{output:?}");
    let waited = of("waiting");
    assert!(waited.len() >= 2, "{output:?}");
    for event in &waited {
        assert!(event["what"].as_str().unwrap().contains("infra1"), "{event}");
        assert!(event["time"].as_str().unwrap().ends_with('Z') && event["status"].is_string(), "{event}");
    }
    let elapsed = |event: &Json| Duration::from_nanos(event["elapsed"].as_u64().unwrap());
    assert!(elapsed(waited[0]) < elapsed(waited[1]), "{waited:?}");
    assert_eq!(events.len(), of("warning").len() + waited.len() + 1, "{output:?}");
    let last = events.last().unwrap();
    let message = events.last().unwrap()["message"].as_str().unwrap();
    assert_eq!((&last["event"], &last["code"]), (&json!("failed"), &json!("wait_timeout")), "{output:?}");
    assert!(message.contains("infra1") && !message.contains(['\x1b', '\n']), "{output:?}");

    // The events are the same on a terminal.
    let mut terminal = TestTerminal::start(&restart_command(&cluster, front_end, &["--events"]), 24, 200);
    assert_ne!(terminal.wait_for_exit(), 0);
    let written = terminal.read_output();
    assert!(!written.contains(ERASE) && written.matches("{\"time\":").count() >= 3, "{written:?}");
}

#[rstest]
fn snapshot_shows_its_progress(#[values("eval", "nu")] front_end: &str) {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let value = "x".repeat(1 << 20);
    for number in 0..20 {
        cluster.run_etcdctl_with_input(&["put", &format!("big/{number}")], &value).unwrap();
    }
    let rhai = "etcd.snapshot_save(\"a.db\").member";
    let nushell = "etcd snapshot save a.db --profile sandbox | get member";
    let mut terminal = TestTerminal::start(&call_command(&cluster, front_end, &[], rhai, nushell), 24, 80);
    assert_eq!(terminal.wait_for_exit(), 0);
    let written = terminal.read_output();
    let line = *list_progress_lines(&written).first().expect("a progress line");
    assert!(line.starts_with("[##") && line.contains("--] snapshot"), "{written:?}");
    // The database is larger than its 20 MB of values, by an amount that differs.
    let numbers: Vec<u32> = line.split(|c: char| !c.is_ascii_digit()).filter_map(|word| word.parse().ok()).collect();
    assert!(matches!(numbers[..], [8, 20..64, ..]), "{written:?}");
    assert_eq!(terminal.read_screen().trim(), "infra1", "{written:?}");

    if front_end == "eval" {
        let mut command = call_command(&cluster, front_end, &["--events"], "etcd.snapshot_save(\"b.db\").member", "");
        let output = ProgramOutput::run(&mut command);
        let first: Json = serde_json::from_str(output.stderr.lines().next().unwrap()).unwrap();
        assert_eq!((&first["event"], &first["what"]), (&json!("progress"), &json!("snapshot")), "{output:?}");
        assert!(
            first["done"].as_u64().unwrap() >= 8 << 20 && first["total"].as_u64() > first["done"].as_u64(),
            "{first}"
        );
    }
}

#[test]
fn output_of_a_closure_has_its_own_line() {
    let home = TestHome::new();
    let script = "etcd ask --hook {|row| print here; $row.number } --times 2 | get answer | to json --raw";
    let mut terminal = TestTerminal::start(&home.nu_command("nu_plugin_probe", script), 24, 80);
    assert_eq!(terminal.wait_for_exit(), 0);
    let screen = terminal.read_screen();
    let lines = screen.lines().map(|line| if line.starts_with("warning") { "warning" } else { line.trim_end() });
    assert_eq!(lines.collect::<Vec<_>>(), ["warning", "here", "warning", "here", "[1,2]"], "{screen}");
}
