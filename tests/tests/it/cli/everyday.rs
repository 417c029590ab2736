//! `ls`, `edit`, leases, waiting, the default profile, and changes that are repeated or tried first.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{TestCluster, TestHome, find_nu, find_program, without_tls};
use rstest::rstest;
use serde_json::json;

use super::words::run;
use crate::fixtures::terminal::TestTerminal;

fn read_value(cluster: &TestCluster, key: &str) -> String {
    cluster.run_etcdctl(&["get", key, "--print-value-only"])
}

#[test]
fn ls_counts_one_level_of_a_cluster_or_a_snapshot() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let keys = ["/a", "/a-b", "/a/", "/a//x", "/a/1", "/a/b/1", "/a/b/c/2", "top"];
    let puts: String = keys.iter().map(|key| format!("put {key} v\n")).collect();
    cluster.run_etcdctl_with_input(&["txn"], &format!("\n{puts}\n\n")).unwrap();
    cluster.call("snapshot save", json!({ "path": "s.db" })).unwrap();
    for source in ["", "--db s.db"] {
        for (prefix, expected) in
            [("", "/ 7 top 1"), ("/", "/a 1 /a-b 1 /a/ 5"), ("/a/", "/a/ 1 /a// 1 /a/1 1 /a/b/ 2"), ("x", "")]
        {
            let line = format!("etcdsh ls {prefix} {source} --columns key,keys -o raw | xargs");
            assert_eq!(run(&cluster, 0, &line).stdout.trim(), expected, "{line}");
        }
    }
}

#[test]
fn edit_keeps_the_lease_and_after_a_conflict_the_text() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let edit = |code, editor: &str, command: &str| {
        cluster.write_file("editor", editor);
        run(&cluster, code, &format!("VISUAL= EDITOR='sh editor' etcdsh {command}"))
    };
    let put = run(&cluster, 0, "etcdsh put /k old --ttl 600 -o json").parse_json();
    let report = edit(0, "test $(stat -c %a $1) = 600 && echo hidden > $1", "edit /k -o json").parse_json();
    assert!(report["changed"] == true && !report.to_string().contains("hidden"), "{report}");
    let lease = cluster.run_etcdctl(&["lease", "timetolive", "--keys", put["lease_id"].as_str().unwrap()]);
    assert!(lease.contains("TTL(600s)") && lease.contains("[/k]"), "{lease}");
    assert_eq!(edit(0, "true", "edit /k -o json").parse_json()["plan"], json!([]));
    let preview = edit(0, "echo x > $1", "edit /k --dry-run -o json").parse_json();
    assert_eq!(preview["diff"], "--- /k\n+++ /k\n@@ -1 +1 @@\n-hidden\n+x\n");
    edit(1, "echo x > $1; false", "edit /k");
    edit(1, "true > $1", "edit /k");
    cluster.write_file("edit.rhai", "etcd.edit(\"/k\");");
    assert!(edit(1, "echo x > $1", "run --allow write edit.rhai").stderr.contains("--allow exec"));
    assert_eq!(read_value(&cluster, "/k"), "hidden\n");

    let conflict = edit(1, "echo mine > $1; etcdsh put /k {} -q", "edit /k").stderr;
    let kept = conflict.split_whitespace().find(|word| word.ends_with(".txt")).unwrap();
    assert_eq!([std::fs::read_to_string(kept).unwrap(), read_value(&cluster, "/k")], ["mine", "{}\n"]);
    run(&cluster, 0, r#"etcdsh edit /k --merge '{"a":"hidden"}'"#);
    run(&cluster, 1, "grep -r hidden state --exclude-dir sandbox");
}

#[rstest]
fn editor_gets_the_terminal(#[values("cli", "repl", "nu -e", "nu -c")] front_end: &str) {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "/k", "old"]);
    cluster.write_file("editor", "echo editing; read line; echo $line > $1");
    let mut command = cluster.command(if front_end.starts_with("nu") { find_nu() } else { find_program("etcdsh") });
    command.env("ETCDSH_PROFILE", "sandbox").env("VISUAL", "sh editor");
    let plugins = format!("[{}]", find_program("nu_plugin_etcd").display());
    match front_end {
        "cli" => command.args(["edit", "/k"]),
        "repl" => &mut command,
        _ => command.args(["-n", "--plugins", &plugins, &front_end[3..], "etcd edit /k | get diff | print"]),
    };
    let terminal = TestTerminal::start(&command, 50, 100);
    if front_end == "repl" {
        terminal.wait_for_text("sandbox");
        terminal.type_in("edit /k\r");
    }
    terminal.wait_for_text("editing");
    terminal.type_in("typed\r");
    terminal.wait_until_output("the diff is shown", |output| output.contains("+typed"));
    assert_eq!(read_value(&cluster, "/k"), "typed\n");
}

#[test]
fn broken_json_is_written_only_after_a_confirmation() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "/k", "\u{feff}{\"a\":\"\u{200f}\",\"b\":1}"]);
    run(&cluster, 0, r#"etcdsh edit /k --merge '{"b":2}'"#);
    let valid = "\u{feff}{\"a\":\"\u{200f}\",\"b\":2}";
    cluster.write_file("editor", "echo , >> $1");

    let mut command = cluster.etcdsh_command();
    command.env("ETCDSH_PROFILE", "sandbox").env("VISUAL", "sh editor").args(["edit", "/k"]);
    for (answer, shown, end) in [("\r", "not_confirmed", "\n"), ("y\r", "Wrote", ",\n")] {
        let terminal = TestTerminal::start(&command, 50, 100);
        terminal.wait_for_text("[y/N]");
        terminal.type_in(answer);
        terminal.wait_for_text(shown);
        assert_eq!(read_value(&cluster, "/k"), format!("{valid}{end}"));
    }

    cluster.run_etcdctl(&["put", "/k", valid]);
    assert!(run(&cluster, 1, "VISUAL='sh editor' etcdsh edit /k").stderr.contains("not_confirmed"));
    let output = run(&cluster, 0, "VISUAL='sh editor' etcdsh edit /k --yes");
    assert!(output.stderr.contains("JSON") && !output.stdout.contains('\u{200f}'), "{output:?}");
    assert_eq!(read_value(&cluster, "/k"), format!("{valid},\n"));
}

#[test]
fn import_shows_a_diff_and_refuses_stale_or_ambiguous_rows() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "/a", "one\r\n"]);
    run(&cluster, 0, "etcdsh keys -o jsonl | sed s/one/two/ > rows.json");
    let diff = run(&cluster, 0, "etcdsh import rows.json -n -o json").parse_json()["diff"].take();
    assert_eq!(diff, "--- /a\n+++ /a\n@@ -1 +1 @@\n-one\\r\n+two\\r\n");
    assert!(run(&cluster, 0, "etcdsh import rows.json --if-unchanged -o json").parse_json()["diff"].is_null());
    cluster.run_etcdctl(&["put", "/a", "other"]);
    let dump: serde_json::Value = serde_json::from_str(&cluster.run_etcdctl(&["get", "/a", "-w", "json"])).unwrap();
    cluster.write_file("kvs.json", &dump["kvs"].to_string());
    cluster.write_file("keys.json", &cluster.run_etcdctl(&["get", "/a", "--keys-only", "-w", "json"]));
    for (words, code) in
        [("rows.json --if-unchanged", "keys_changed"), ("kvs.json", "invalid_row"), ("keys.json", "invalid_row")]
    {
        assert!(run(&cluster, 1, &format!("etcdsh import {words}")).stderr.contains(code), "{words}");
    }
    assert_eq!(cluster.run_etcdctl(&["get", "", "--prefix"]), "/a\nother\n");
}

#[rstest]
fn dry_run_names_what_etcd_would_reject(#[values("3.4", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, SandboxOptions { members: 1, auth: true, ..SandboxOptions::default() });
    for (size, is_accepted) in [(1_573_000, false), (1_572_700, true)] {
        let rows = json!([{ "key": "/a", "value": "" }, { "key": "/big", "value": "x".repeat(size) }]);
        let report = cluster.call("import", json!({ "rows": rows, "dry_run": true })).unwrap();
        assert_eq!(report["ok"], is_accepted, "{report}");
        assert_eq!(report["refusals"].to_string().contains("/big"), !is_accepted);
        let error = cluster.call("import", json!({ "rows": rows })).err();
        assert_eq!(error.map(|error| error.to_single_line().contains("/big")), (!is_accepted).then_some(true));
    }
    run(&cluster, 1, "etcdsh user add ann --new-password-file absent -n");
    for line in [
        "user add ann:pw",
        "role add r",
        "role grant-permission r read / --prefix",
        "role grant-permission r write /own",
        "user grant-role ann r",
    ] {
        cluster.run_etcdctl(&line.split(' ').collect::<Vec<_>>());
    }
    run(&cluster, 0, "etcdsh put /own v -n --user ann:pw");
    assert!(run(&cluster, 4, "etcdsh delete /a -n --user ann:pw -o json").stdout.contains("may not write /a"));
}

#[test]
fn usage_error_never_follows_a_change() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    for (code, options) in [(2, "-o raw"), (2, "-o raw --columns steps"), (1, "--output-file absent/file")] {
        run(&cluster, code, &format!("etcdsh put /a v {options}"));
    }
    assert_eq!(read_value(&cluster, "/a"), "");
    assert_eq!(run(&cluster, 0, r#"etcdsh eval -o raw 'etcd.put("/a", "v")'"#).parse_json()["ok"], true);
    let id = run(&cluster, 0, "etcdsh lease grant 600 -o raw").stdout;
    assert!(cluster.run_etcdctl(&["lease", "timetolive", id.trim()]).contains("TTL(600s)"));
}

#[test]
fn changes_with_nothing_to_do_have_no_steps() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    for words in [
        "member remove x --if-exists",
        "member promote infra1 --if-exists",
        "user delete x --if-exists",
        "user revoke x y --if-exists",
        "role delete x --if-exists",
        "role revoke x --all --if-exists",
        "lease revoke 7 --if-exists",
    ] {
        assert_eq!(run(&cluster, 0, &format!("etcdsh {words} -o json")).parse_json()["plan"], json!([]));
    }
    let add = json!({ "name": "infra1", "peer_urls": [cluster.find_free_peer_url()], "if_missing": true });
    assert_eq!(cluster.call("member add", add).unwrap_err().code(), "name_in_use");
    assert_eq!(cluster.call("lease renew", json!({ "lease": "7" })).unwrap_err().code(), "lease_not_found");
}

#[test]
fn health_waits_for_a_cluster_that_is_down() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.kill(&["infra1"]);
    assert!(run(&cluster, 4, "etcdsh health --wait 100ms").stdout.contains("infra1"));
    assert_eq!(cluster.call("health", json!({ "wait": "100ms" })).unwrap_err().code(), "wait_timeout");
    let mut command = cluster.etcdsh_command();
    command.args(["health", "--wait", "2min", "--events", "-P", "sandbox"]);
    let mut waiting = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut events = BufReader::new(waiting.stderr.take().unwrap()).lines();
    assert!(events.any(|line| line.unwrap().contains("waiting")));
    run(&cluster, 0, "etcdsh sandbox restart");
    assert!(waiting.wait().unwrap().success());
}

#[test]
fn profile_use_changes_only_the_default() {
    let home = TestHome::new();
    let path = "config/etcdsh/config.toml";
    let profiles = "[profiles.a]\r\nendpoints = ['a.invalid:1']\r\n";
    for (old, code, new) in [
        ("", 0, "profile = \"a\"\r\n"),
        ("profile = 'gone' # mine\r\n", 0, "profile = \"a\" # mine\r\n"),
        ("endpoints = ['b.invalid:1']\r\n", 1, "endpoints = ['b.invalid:1']\r\n"),
    ] {
        home.write_file(path, &format!("{old}{profiles}"));
        run(&home, code, "etcdsh profile use a");
        run(&home, 1, "etcdsh profile use typo");
        assert_eq!(std::fs::read_to_string(home.path().join(path)).unwrap(), format!("{new}{profiles}"));
    }
}

#[test]
fn script_authors_get_plain_answers() {
    let home = TestHome::new();
    assert!(run(&home, 0, "etcdsh docs cluster_serves").stdout.contains("--allow cluster_serves"));
    assert!(!run(&home, 0, "etcdsh docs parse_json; etcdsh docs parse_int").stdout.contains("Result"));
    assert!(run(&home, 1, "etcdsh eval 'let a = (); !a'").stderr.contains("expected true or false, found ()"));
    let line =
        r#"etcdsh eval -o json '[base64_encode("a"), base64_decode("YQ==\n"), base64_decode("/w==").base64_encode()]'"#;
    assert_eq!(run(&home, 0, line).parse_json(), json!(["YQ==", "a", "/w=="]));
}

#[test]
fn only_a_failed_request_has_an_outcome() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let create = || cluster.call("put", json!({ "key": "/k", "value": "v", "mod_revision": 0 }));
    create().unwrap();
    let refused = create().unwrap_err();
    assert_eq!((refused.code(), refused.outcome_text()), ("keys_changed", None));

    cluster.kill(&["infra1"]);
    assert!(run(&cluster, 1, "etcdsh put /k v").stderr.contains("outcome"));
}

#[test]
fn name_in_backticks_is_not_taken_for_a_command() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["user", "add", "bob", "--no-password"]);
    for (code, command) in
        [(1, "user grant bob"), (0, "role add"), (1, "snapshot verify"), (0, "snapshot save"), (0, "snapshot verify")]
    {
        let shown = run(&cluster, code, &format!("etcdsh {command} '`health`' 2>&1")).stdout;
        assert!(shown.contains("health") && !shown.contains("etcdsh health"), "{shown}");
    }
    assert_eq!(cluster.call("role list", json!({})).unwrap()[0]["name"], "`health`");
}
