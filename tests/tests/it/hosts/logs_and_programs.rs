//! `member logs`, `member exec` and `metrics`.

use etcdsh_tests::machines::RealMachines;
use etcdsh_tests::{ProgramOutput, TestCluster, find_program, get_column, get_row, run_on_versions, without_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};

/// A program whose output shows whether a word was split or expanded.
const WORDS: [&str; 6] = ["printf", "%s|", "a, b", "$HOME;'*", "", "--dry-run"];
const PRINTED: &str = "a, b|$HOME;'*||--dry-run|";

#[track_caller]
fn find_line<'r>(rows: &'r Json, member: &str, text: &str) -> &'r Json {
    let is_wanted = |row: &&Json| row["member"] == member && row["message"].as_str().unwrap().contains(text);
    rows.as_array().unwrap().iter().find(is_wanted).unwrap_or_else(|| panic!("{member} has no {text:?} in {rows:#}"))
}

#[test]
fn logs_metrics_and_programs_need_no_quorum() {
    run_on_versions(&["3.4", "3.7"], |setup| {
        let cluster = TestCluster::start(setup.version, setup.options);
        let members = cluster.call("member list", json!({})).unwrap();
        let leaders = cluster.call("metrics", json!({ "pattern": "server*has_leader" })).unwrap();
        assert_eq!(json!(get_column(&leaders, "value")), json!([1.0, 1.0, 1.0]));

        cluster.kill(&["infra2", "infra3"]);
        let ids = cluster.call("metrics", json!({ "pattern": "etcd_server_id" })).unwrap();
        assert_eq!(get_row(&ids, "etcd_server_id")["labels"]["server_id"], members[0]["member_id"]);
        assert!(get_row(&ids, "")["error"].is_string(), "{ids}");

        cluster.kill(&["infra1"]);
        let merged = cluster.call("member logs", json!({ "since": "1hr" })).unwrap();
        for member in ["infra1", "infra2", "infra3"] {
            assert_eq!(find_line(&merged, member, "published local member")["level"], "info");
        }
        assert_eq!(cluster.call("member logs", json!({ "since": "2100-01-01T00:00:00Z" })).unwrap(), json!([]));

        let last = cluster.call("member logs", json!({ "member": members[1], "lines": 3 })).unwrap();
        assert_eq!(get_column(&last, "member"), ["infra2"; 3]);
        check_programs(&cluster);
    });
}

fn check_programs(cluster: &TestCluster) {
    let run = |mut args: Json| {
        args["member"] = json!("infra2");
        cluster.call("member exec", args)
    };

    let words = ["sh", "-c", "printf 'sec%s' ret; echo failed >&2; exit 3"];
    assert_eq!(run(json!({ "words": words })).unwrap_err().code(), "command_failed");
    assert_eq!(run(json!({ "words": words, "dry_run": true })).unwrap()["changed"], false);
    assert_eq!(run(json!({ "words": ["sleep", 600], "wait": "100ms" })).unwrap_err().code(), "command_timeout");

    let report = run(json!({ "words": words, "no_check": true })).unwrap();
    let result = ["status", "success", "stdout", "stderr"].map(|column| &report[column]);
    assert_eq!(json!(result), json!([3, false, "secret", "failed\n"]));

    let journal = cluster.call("change show", json!({ "id": report["change_id"] })).unwrap().to_string();
    assert!(journal.contains("exit 3") && !journal.contains("secret"), "{journal}");
}

#[rstest]
#[case::pods(HostKind::RemotePod)]
#[ignore = "slow"]
#[case::scripts(HostKind::RemoteScript)]
fn stopped_member_is_reached_over_ssh(#[case] kind: HostKind) {
    let fleet = HostedCluster::start("3.6", without_tls(3), kind);
    fleet.call("member restart", json!({ "member": "infra2" })).unwrap();
    fleet.call("member stop", json!({ "member": "infra2" })).unwrap();

    let rows = fleet.call("member logs", json!({ "member": "infra2", "since": "1hr" })).unwrap();
    assert_eq!(find_line(&rows, "infra2", "shutting down")["level"], "info");

    let mut command = fleet.cluster.etcdsh_command();
    command.args(["member", "exec", "infra2", "--profile", "prod", "-o", "raw", "--"]).args(WORDS);
    assert_eq!(ProgramOutput::run(&mut command).stdout, PRINTED);

    let words = json!(WORDS);
    assert_eq!(fleet.run_rhai(&format!("etcd.member_exec(\"infra2\", {words})"))["stdout"], PRINTED);
    assert_eq!(fleet.run_nu(&format!("etcd member exec -P prod infra2 {words}"))["stdout"], PRINTED);
    assert_eq!(fleet.run_nu("etcd member exec -P prod infra2 [echo -x 007 true]")["stdout"], "-x 007 true\n");

    check_input(&fleet);
}

fn check_input(fleet: &HostedCluster) {
    let run = |line: &str| {
        let mut command = fleet.cluster.command("/bin/sh".into());
        let script = format!(r#"on() {{ "$0" member exec infra2 -P prod -o raw "$@"; }}; {line}"#);
        ProgramOutput::run(command.args(["-c", &script]).arg(find_program("etcdsh")))
    };
    fleet.cluster.write_file("lines", "a\nb\n");

    // This input never ends.
    assert_eq!(run("yes | on --stdin -- head -n 2").stdout, "y\ny\n");
    let unread = run("{ on -- cat || cat; } < lines");
    assert!(unread.stdout == "a\nb\n" && unread.stderr.contains("/dev/null"), "{unread:?}");
    // The last pipe stays open and empty.
    for line in ["echo a | on -- touch started", "mkfifo late; on -- touch started <> late"] {
        let refused = run(line);
        assert!(!refused.status.success() && refused.stderr.contains("--stdin"), "{refused:?}");
    }
    let ended = "true | on -- echo a; on -- echo b < /dev/null; { cat > /dev/null; on -- echo c; } < lines";
    assert_eq!(run(ended).stdout, "a\nb\nc\n");
    assert!(run(r"printf '\377\0\r' > bytes; on --stdin -- cat < bytes | cmp - bytes").status.success());
    assert!(run("on --file . -- cat").stderr.contains("file_unreadable"));

    let script =
        r#"[#{ value: "v" }, #{ file: "lines" }].map(|input| etcd.member_exec("infra2", ["cat"], input).stdout)"#;
    assert_eq!(fleet.run_rhai(script), json!(["v", "a\nb\n"]));
    assert_eq!(fleet.run_nu("open --raw lines | etcd member exec -P prod infra2 [cat] --stdin")["stdout"], "a\nb\n");

    let exec = "etcd member exec -P prod infra2 [cat]";
    let loops = format!("([a] | each {{ {exec} }}) ++ ([b] | each {{|item| {exec} }}) | get stdout");
    assert_eq!(fleet.run_nu(&loops), json!(["", ""]));
    let piped = fleet.cluster.run_nu(&format!("[a] | each {{|item| 'text' | {exec} }}"));
    assert!(!piped.status.success() && piped.stderr.contains("--stdin"), "{piped:?}");
}

#[test]
#[ignore = "slow"]
fn program_with_endless_output_is_stopped() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    for line in ["yes", "yes >&2"] {
        let stopped = cluster.call("member exec", json!({ "member": "infra1", "words": ["sh", "-c", line] }));
        assert_eq!(stopped.unwrap_err().code(), "host_failed");
    }
}

#[test]
#[ignore = "slow"]
fn machines_show_their_journal_and_run_long_programs() {
    let machines = RealMachines::boot("3.6");
    machines.wait_for_one_cluster();
    let members = machines.read_result("member list");
    let name = members[2]["name"].as_str().unwrap();
    machines.run_shell(3, "systemctl stop etcd");
    machines.cut_power(2);

    let output = machines.run_etcdsh("member logs --since 1hr");
    assert!(output.stderr.contains(members[1]["name"].as_str().unwrap()), "{}", output.stderr);
    let rows = output.parse_json();
    assert_eq!(find_line(&rows, name, "shutting down")["fields"]["signal"], "terminated");
    assert_eq!(find_line(&rows, name, "Stopped")["level"], "info");

    let run = |words: &[&str]| {
        let mut command = machines.etcdsh_command();
        ProgramOutput::run(command.args(["member", "exec", name, "-o", "json", "--no-check", "--"]).args(words))
            .parse_json()
    };
    assert_eq!(run(&WORDS)["stdout"], PRINTED);
    assert_eq!(run(&["id", "-u"])["stdout"], "0\n");

    // It exceeds the time and the output of etcdsh's own commands, and has the exit code of a failed ssh.
    let long = run(&["sh", "-c", "sleep 35; seq 500000; exit 255"]);
    assert_eq!(long["status"], 255);
    assert!(long["stdout"].as_str().unwrap().ends_with("\n500000\n"));
}
