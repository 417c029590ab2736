//! The blocks of `etcd with` and of the locks: their connection, their dry run, and their values.

use etcdsh_tests::{TestCluster, find_program, without_tls};
use rstest::rstest;
use serde_json::json;

/// Runs a block as a dry run on the sandbox, and returns its result.
fn run_dry(cluster: &TestCluster, block: &str) -> serde_json::Value {
    cluster.run_nu(&format!("etcd with -P sandbox --dry-run {{ {block} }} | to json")).parse_json()
}

#[test]
fn steps_of_a_dry_run_see_those_before_them() {
    let cluster = TestCluster::start("3.6", without_tls(3));

    let access = "etcd role add app; etcd user add app --no-password; etcd user grant app app | select ok executed";
    assert_eq!(run_dry(&cluster, access), json!({ "ok": true, "executed": false }));

    cluster.run_etcdctl(&["role", "add", "root"]);
    let grant = cluster.run_nu("etcd role grant root --access read --prefix / -P sandbox | get changed | to json");
    assert_eq!(grant.parse_json(), false);

    let leave = "etcd member stop infra3; etcd member remove infra3; [(etcd member archive infra3).ok (etcd member list | length)]";
    assert_eq!(run_dry(&cluster, leave), json!([true, 2]));
    assert_eq!(run_dry(&cluster, "etcd member remove infra3 --dry-run; etcd member list | length"), 3);

    cluster.run_etcdctl(&["put", "k", "v"]);
    let files = "etcd snapshot save a.db; (etcd snapshot status a.db).revision";
    assert_eq!(run_dry(&cluster, files), 2);
    assert!(!cluster.home().join("a.db").exists());

    assert_eq!(cluster.run_etcdctl(&["role", "list"]), "root\n");
    cluster.wait_until_healthy(3);
}

#[test]
fn dry_run_predicts_backups() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let prune = "etcd backup run b; etcd backup list b | skip 1 | each { etcd backup delete $in.path }; etcd backup list b --check | length";
    assert_eq!(run_dry(&cluster, prune), 1);
    assert!(!cluster.home().join("b").exists());

    let verify = "etcd with -P sandbox --dry-run { etcd backup run b; etcd backup list b | etcd snapshot verify }";
    assert!(format!("{:?}", cluster.catch_nu_error(verify)).contains("saves no backup"));

    let saved = cluster.call("backup run", json!({ "folder": "b" })).unwrap()["saved"]["path"].take();
    assert_eq!(run_dry(&cluster, prune), 1);
    assert!(std::path::Path::new(saved.as_str().unwrap()).exists());
}

#[test]
fn nothing_in_the_block_ends_the_dry_run() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.write_file("s.rhai", r#"etcd.put("/e", "1", #{ dry_run: false }); write_file("written", "1");"#);
    let etcdsh = find_program("etcdsh");

    let attempts = [
        "etcd put /a 1 --dry-run=false".to_owned(),
        "etcd with --dry-run=false { etcd put /b 1 }".to_owned(),
        "with-env { ETCDSH_DRY_RUN: '0' } { etcd put /c 1 }".to_owned(),
        format!("null | ^{} put /d 1", etcdsh.display()),
        format!("^{} run --allow all s.rhai", etcdsh.display()),
        format!(
            "^$nu.current-exe -n --plugins '[{}]' -c 'etcd put /f 1 | ignore'",
            find_program("nu_plugin_etcd").display()
        ),
        "try { etcd sandbox stop } catch {|error| $error.details.code | save refused }".to_owned(),
    ];
    let script = format!(
        "etcd with -P sandbox --dry-run {{ {} }}; etcd put -P sandbox /after $\"($env.ETCDSH_DRY_RUN? | describe)\"",
        attempts.join("; ")
    );
    let output = cluster.run_nu(&script);

    assert!(output.status.success(), "{output:?}");
    assert_eq!(cluster.run_etcdctl(&["get", "--prefix", "/"]), "/after\nnothing\n");
    assert_eq!(std::fs::read_to_string(cluster.home().join("refused")).unwrap(), "etcd::dry_run_ignored");
    assert!(!cluster.home().join("written").exists());
}

#[test]
fn change_fails_once_the_prediction_is_lost() {
    let cluster = TestCluster::start("3.6", without_tls(1));

    let restarted = cluster.run_nu("etcd with -P sandbox --dry-run { plugin stop etcd; etcd put /a 1 }");
    let escaped = "let kept = etcd with --dry-run { $env | select ETCDSH_BLOCK ETCDSH_PREDICTION }; with-env $kept { etcd put -P sandbox /a 1 }";

    assert!(!restarted.status.success(), "{restarted:?}");
    assert_eq!(cluster.catch_nu_error(escaped).code, "etcd::dry_run_ignored");
    assert_eq!(cluster.run_etcdctl(&["get", "/a"]), "");
}

#[test]
fn block_shares_a_login_and_passes_on_its_input_and_its_errors() {
    let cluster = TestCluster::start("3.6", etcdsh_tests::add_flags(without_tls(1), &["--bcrypt-cost=4"]));
    cluster.run_etcdctl(&["user", "add", "root:secret"]);
    cluster.run_etcdctl(&["auth", "enable"]);
    cluster.write_file("root.pw", "secret\n");
    let with = "etcd with -P sandbox --user root --password-file root.pw";

    let output = cluster.run_nu(&format!("42 | {with} {{ etcd put /n; cd /; etcd get /n | get value }} | to json"));
    assert_eq!(output.parse_json(), "42");

    assert_eq!(cluster.catch_nu_error(&format!("{with} {{ etcd lease revoke 1 }}")).code, "etcd::lease_not_found");
    assert_eq!(cluster.catch_nu_error(&format!("{with} {{ }}; etcd get -P sandbox /n")).code, "etcd::unauthenticated");
}

/// Each has the input of a block, the block, and what is done with its result.
const COMPARED_BLOCKS: &[(&str, &str, &str)] = &[
    ("null", "1..3", "to nuon"),
    ("null", "let last = 3; 1..$last | each {|n| $'/k($n)' }", "to nuon"),
    ("1..<4", "each {|n| $n * 2 }", "to nuon"),
    ("null", "{path: $.a.0?, all: [0.5..2.5 1kB 2sec 0x[ff] null ('a*' | into glob)]}", "to nuon"),
    ("$.a.b", "let path = $in; {a: {b: 7}} | get $path", "to nuon"),
    ("null", "let n = 5; {|| $n + 1 }", "do $in"),
    ("{|| 8 }", "do $in", "to nuon"),
    ("'2026-01-01T00:00:00+02:00' | into datetime", "$in", "to nuon"),
    ("0x[00 ff]", "$in", "to nuon"),
    ("^printf text", "str upcase", "to nuon"),
    ("null", "ignore", "to nuon"),
    ("null", "error make {msg: failed}", "to nuon"),
    ("null", "^false", "to nuon"),
    ("null", "[1] | each { error make {msg: failed} } | str join", "to nuon"),
    ("[1] | each { error make {msg: failed} } | str join", "str upcase", "to nuon"),
];

#[test]
fn blocks_pass_values_as_do_does() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let run_all = |call: &dyn Fn(&str) -> String| {
        let to_item = |(input, block, reader): &(&str, &str, &str)| {
            format!("(try {{ {input} | {} | {reader} }} catch {{ 'failed' }})\n", call(block))
        };
        let items: String = COMPARED_BLOCKS.iter().map(to_item).collect();
        cluster.run_nu(&format!("$env.ETCDSH_PROFILE = 'sandbox'; [{items}] | to json")).parse_json()
    };

    let expected = run_all(&|block| format!("do -c {{|| {block} }} | collect {{|result| $result }}"));

    assert_eq!(expected.as_array().unwrap().iter().filter(|result| *result == "failed").count(), 4, "{expected}");
    assert_eq!(run_all(&|block| format!("etcd with {{|| {block} }}")), expected);
    assert_eq!(run_all(&|block| format!("etcd lock /l {{|| {block} }} | get result")), expected);
    assert_eq!(run_all(&|block| format!("etcd change lock work {{|| {block} }} | get result")), expected);
}

#[test]
fn stream_of_a_block_stays_a_stream_and_ends_at_its_error() {
    let cluster = TestCluster::start("3.6", without_tls(1));

    let endless = cluster.run_nu("etcd with -P sandbox { 1.. | each {|n| $n } } | first 3 | to json");
    assert_eq!(endless.parse_json(), json!([1, 2, 3]));
    assert_eq!(run_dry(&cluster, "[a b] | each {|key| (etcd put $key 1).executed }"), json!([false, false]));

    let failing = "[a b c] | each {|key| if $key == b { error make {msg: failed} }; etcd put $key 1 }";
    let output = cluster.run_nu(&format!("etcd with -P sandbox {{ {failing} }} | length; print reached"));
    assert!(!output.status.success() && !output.stdout.contains("reached"), "{output:?}");
    assert_eq!(cluster.run_etcdctl(&["get", "", "--prefix"]), "a\n1\n");
}

#[rstest]
#[case("with", "exit 0")]
#[case("with", "[1] | each { exit 0 }")]
#[case("with", "[1] | each { exit 0 } | str join")]
#[case("lock /l", "exit 0")]
#[case("change lock work", "exit 0")]
fn exit_in_a_block_ends_the_script(#[case] command: &str, #[case] block: &str) {
    let cluster = TestCluster::start("3.6", without_tls(1));

    let output =
        cluster.run_nu(&format!("try {{ etcd {command} -P sandbox {{ {block} }} | save out }}; print reached"));

    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert_eq!(cluster.run_etcdctl(&["get", "", "--prefix"]), "", "the lock is free");
}

#[test]
fn dry_run_fails_as_the_real_run_and_invents_no_output() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let catch = |call: &str| run_dry(&cluster, &format!("try {{ {call} }} catch {{|error| $error.details.code }}"));

    assert_eq!(catch("etcd member remove infra1"), "etcd::last_voter");
    assert_eq!(catch("etcd member remove infra1 --dry-run | get ok"), false);

    assert_eq!(catch("(etcd member exec infra1 [touch touched]).success"), "etcd::missing_dry_run");
    assert_eq!(catch("(etcd member exec infra1 [echo read] --read-only).stdout"), "read\n");
    let skipped = run_dry(&cluster, "[1] | each { etcd member exec infra1 [touch touched] }");
    assert!(skipped[0]["would_change"] == true && skipped[0].get("stdout").is_none(), "{skipped}");
    assert!(!cluster.home().join("touched").exists());
}
