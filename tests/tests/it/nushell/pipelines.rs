//! Input from the pipeline in the real Nushell, and the pipelines of the help and the manual.

use etcdsh_tests::{TestCluster, with_tls};
use serde_json::{Value, json};

const SANDBOX: &str = "$env.ETCDSH_PROFILE = 'sandbox'";

/// Runs pipelines in one Nushell, and compares each result, or the code of its error.
fn check_pipelines(cluster: &TestCluster, cases: &[(&str, Value)]) {
    let to_item = |(line, _): &(&str, _)| format!("(try {{ {line} }} catch {{|error| $error.details.code }})\n");
    let script = format!("{SANDBOX}; [{}] | to json --raw", cases.iter().map(to_item).collect::<String>());
    let results = cluster.run_nu(&script).parse_json();
    let wrong = cases.iter().enumerate().filter(|(index, (_, expected))| results[index] != *expected);
    let wrong: Vec<_> = wrong.map(|(index, (line, _))| format!("{line} => {}", results[index])).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn piped_keys_are_used_or_refused() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let refused = || json!("etcd::invalid_input");
    check_pipelines(
        &cluster,
        &[
            ("[1 10 11 12 13] | each {|n| {key: $'/k/($n)', value: $'v($n)'} } | etcd import | get ok", json!(true)),
            (
                "etcd snapshot save old.db | ignore; etcd keys -p /k/1 | where value == v10 | get key | etcd delete -p /k/1",
                refused(),
            ),
            ("[/k/1] | etcd delete --prefix /k/1", refused()),
            ("[] | etcd delete --prefix /k/1", refused()),
            ("[/k/1] | etcd delete --keys [/k/1 /k/10]", refused()),
            ("open old.db | etcd delete /k/1", refused()),
            ("open old.db | etcd health", refused()),
            ("open old.db | etcd keys --profile sandbox", refused()),
            ("1.. | each { $in } | etcd get /k/1", refused()),
            ("'/k/1' | etcd delete", json!("etcd::invalid_argument")),
            ("[] | etcd delete | get steps", json!([])),
            ("let rows = etcd keys -p /k/; etcd put /k/13 new; $rows | etcd delete", json!("etcd::keys_changed")),
            ("etcd keys -p /k/ | where value == v10 | etcd delete | get ok", json!(true)),
            ("etcd keys -p /k/11 | chunks 100 | each {|rows| etcd delete --keys $rows.key } | get ok", json!([true])),
            ("\"/k/12\\n\" | etcd delete --stdin | get ok", json!(true)),
            ("'x' | etcd put /x | get ok", json!(true)),
            ("let new = {a: null}; '/x' | etcd put /x ($new | get a)", json!("etcd::invalid_argument")),
            ("etcd put /x other --mod-revision (etcd get /none).mod_revision?", json!("etcd::invalid_argument")),
            ("[{name: bob}] | each {|user| etcd user add $user.name --no-password } | get ok", json!([true])),
            ("etcd get /x | update key /w | etcd import; etcd keys /w | length", json!(1)),
            ("etcd get /w | etcd delete | get ok", json!(true)),
            ("etcd lease grant 60 | get ok", json!(true)),
            ("^true | etcd put /x", refused()),
            ("etcd keys -p /x | to json | etcd import | get ok", json!(true)),
            ("try { 0x[] | etcd keys } catch { 'unreadable' }", json!("unreadable")),
            ("[ignored] | each { etcd put /y given } | get ok", json!([true])),
            ("[[/z 1]] | each {|pair| etcd put $pair.0 ($pair.1 | into string) } | get ok", json!([true])),
            ("[0x[2f 78]] | each {|key| etcd get $key } | get value", json!(["x"])),
            ("open old.db | etcd keys -p /k/ | length", json!(5)),
            ("open old.db | collect | etcd keys -p /k/ | length", json!(5)),
            ("etcd compact --keep 1; etcd watch -p / --revision 1 | length", json!("etcd::compacted")),
        ],
    );
    let stored = cluster.run_etcdctl(&["get", "/", "--prefix"]);
    assert_eq!(
        stored.split_whitespace().collect::<Vec<_>>(),
        ["/k/1", "v1", "/k/13", "new", "/x", "x", "/y", "given", "/z", "1"]
    );
}

#[test]
fn piped_members_and_backups_are_the_target() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let refused = || json!("etcd::invalid_input");
    let restarted = |input: &str| {
        format!(
            "{input} | etcd rolling-restart -n | get plan | where step == restart_member | get target | each {{ split row ' ' | first }} | sort"
        )
    };
    let all = || json!(["infra1", "infra2", "infra3"]);
    check_pipelines(
        &cluster,
        &[
            (&restarted("etcd member list | where name == infra3 | get name"), json!(["infra3"])),
            (&restarted("etcd health | where name != infra3"), json!(["infra1", "infra2"])),
            (&restarted("etcd member list | where name == infra9"), json!([])),
            (&restarted("etcd member list | where name == infra9 | first"), refused()),
            (&restarted("etcd member list | where name == infra9 | get 0?.name"), refused()),
            (&restarted("do { null }"), refused()),
            (
                "def move-to [to?] { etcd leader move $to -n }; {member_id: abc} | move-to",
                json!("etcd::invalid_argument"),
            ),
            (&restarted("null"), all()),
            (&restarted("'infra2'"), json!(["infra2"])),
            (&restarted("{name: infra2}"), json!(["infra2"])),
            (&restarted("'prod'"), refused()),
            (&restarted("{name: prod, range: 1..2}"), refused()),
            (&restarted("{host: infra2}"), refused()),
            (&restarted("'infra9'"), json!("etcd::member_not_found")),
            ("[infra9] | each { try { etcd defrag -n } catch { 'refused' } }", json!(["refused"])),
            (&restarted("[infra9]"), json!("etcd::member_not_found")),
            (&restarted("{name: infra2, member_id: abc}"), json!("etcd::member_not_found")),
            ("[] | etcd defrag | get steps", json!([])),
            ("[infra1] | etcd defrag -n --members [infra1 infra2]", refused()),
            ("[infra1] | etcd defrag -n --members [infra1] | get ok", json!(true)),
            ("[sandbox] | each {|name| etcd defrag -n --profiles $name } | length", json!(1)),
            ("etcd member list | etcd member remove", refused()),
            ("[] | etcd leader move", refused()),
            ("[infra2] | etcd leader move | get after.leader", json!("infra2")),
            (
                "etcd backup run backups; etcd backup list backups | etcd snapshot verify | get verdict",
                json!(["sound"]),
            ),
            ("etcd backup list backups | first | etcd snapshot verify | get verdict", json!("sound")),
            (
                "try { etcd rolling-restart -m [infra1] { etcd leader move -n | get plan.0.reason | error make {msg: $in} } } \
                 catch {|error| $error.msg =~ 'smallest lag' }",
                json!(true),
            ),
            (
                "etcd backup list backups | get path | prepend none.db | etcd snapshot verify | get ok",
                json!([false, true]),
            ),
            ("[] | etcd snapshot verify", refused()),
            ("[a.db b.db] | etcd restore cluster", refused()),
            (
                "try { etcd member add infra1 --peer-urls [https://127.0.0.1:1] } catch {|error| $error.details.inner.code }",
                json!(["etcd::name_in_use"]),
            ),
        ],
    );
    // The hosts name the members of a cluster that is down.
    cluster.kill(&["infra1", "infra2", "infra3"]);
    check_pipelines(&cluster, &[("'sandbox' | etcd rolling-restart -n | get plan | length", json!(3))]);
}

#[test]
fn pipelines_of_the_help_have_their_results() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let script = "scope commands | where category == etcd | get examples | flatten | where example =~ ' \\| |^\\(' and example !~ '{\\|it' | to json";
    let examples = cluster.run_nu(script).parse_json();
    let examples = examples.as_array().unwrap();
    assert!(examples.len() >= 30, "{examples:?}");
    let to_check = |example: &Value| match example["result"].is_null() {
        true => (format!("{} | to json; true", example["example"].as_str().unwrap()), json!(true)),
        false => (example["example"].as_str().unwrap().to_owned(), example["result"].clone()),
    };
    let checks: Vec<_> = examples.iter().map(to_check).collect();
    let etcd = format!("$env.ETCDSH_ETCD_DIR = '{}'; ", cluster.tools.directory.display());
    let checks: Vec<_> = checks.into_iter().map(|(line, result)| (format!("{etcd}{line}"), result)).collect();
    let setup = ("etcd backup run backups; etcd snapshot save backup.db; true", json!(true));
    let cases: Vec<_> =
        [setup].into_iter().chain(checks.iter().map(|(line, result)| (line.as_str(), result.clone()))).collect();
    check_pipelines(&cluster, &cases);
}

#[test]
fn recipes_of_the_manual_run() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let blocks = include_str!("../../../../docs/guides/nushell.md").split("```nushell").skip(1);
    let recipes: String = blocks.map(|block| block.split("```").next().unwrap()).collect();
    let recipes = recipes.replace("^etcdsh", &format!("^{}", etcdsh_tests::find_program("etcdsh").display()));
    let output = cluster.run_nu(&format!("{SANDBOX}\n{recipes}"));
    assert!(output.status.success(), "{output:?}");
    assert_eq!(cluster.run_etcdctl(&["get", "/sessions/", "--prefix"]).trim(), "/sessions/2\nidle");
    assert_eq!(cluster.wait_for_leader(), "infra2");
}
