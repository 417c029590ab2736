//! `etcd with`: one connection for a block, and its dry run.

use etcdsh_tests::{TestCluster, find_program, without_tls};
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

    let leave = "etcd member remove infra3; etcd member stop infra3; [(etcd member archive infra3).ok (etcd member list | length)]";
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
    let escaped = "let kept = etcd with --dry-run { $env | select ETCDSH_PREDICTION }; with-env $kept { etcd put -P sandbox /a 1 }";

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
    assert_eq!(cluster.catch_nu_error(&format!("{with} {{ exit 3 }}")).code, "etcd::closure_failed");
}
