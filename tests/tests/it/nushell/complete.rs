//! Completion in the real Nushell.

use std::time::{Duration, Instant};

use etcdsh_tests::{ProgramOutput, SharedCluster, TestCluster, TestHome, UnresponsiveServer, find_program, with_tls};
use rstest::rstest;
use serde_json::{Value, json};

/// Returns the suggestions for an incomplete line.
fn complete_line(home: &TestHome, before: &str, line: &str) -> Vec<Value> {
    let script = format!("{before}\n'{line}' | commandline complete --detailed | to json --raw");
    home.run_nu(&script).parse_json().as_array().unwrap().clone()
}

fn list_values(offered: &[Value]) -> Vec<&str> {
    offered.iter().map(|suggestion| suggestion["value"].as_str().unwrap()).collect()
}

#[test]
fn members_complete_by_name_and_id_by_the_clock() {
    let cluster = SharedCluster::join(true);
    let list = cluster.caller.call(&cluster.profile(), "member list", json!({})).unwrap();
    let id = list[0]["member_id"].as_str().unwrap();
    let home = &cluster;
    let all = complete_line(home, "", "etcd member remove --profile sandbox ");
    let names = list_values(&all);
    for member in list.as_array().unwrap() {
        assert!(names.contains(&member["name"].as_str().unwrap()), "{names:?}");
        assert!(names.contains(&member["member_id"].as_str().unwrap()), "{names:?}");
    }
    let name = list[0]["name"].as_str().unwrap();
    let of_name = all.iter().find(|suggestion| suggestion["value"] == name).unwrap();
    assert_eq!(of_name["description"], id);
    assert_eq!(
        list_values(&complete_line(home, "$env.ETCDSH_PROFILE = 'sandbox'", "etcd member remove infra2")),
        ["infra2"]
    );
    let positional = complete_line(home, "$env.ETCDSH_PROFILE = 'sandbox'", "etcd can restart inf");
    assert_eq!(list_values(&positional), ["infra1", "infra2", "infra3"]);
}

#[test]
fn keys_users_and_items_of_lists_complete_by_the_clock() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    for key in ["/app/a", "/app/b/c", "/other"] {
        cluster.run_etcdctl(&["put", key, "x"]);
    }
    cluster.run_etcdctl(&["user", "add", "ann", "--no-password"]);
    let external = format!("$env.PATH ++= ['{}']\n{}", find_program("etcdsh").parent().unwrap().display(), {
        ProgramOutput::run(cluster.etcdsh_command().args(["completion", "nushell"])).stdout
    });
    let cases: [(&str, &[&str]); 10] = [
        ("etcd get /a", &["/app/"]),
        ("etcd keys -p /app/", &["/app/a", "/app/b/"]),
        ("etcd put /k /a", &[]),
        ("etcd delete --keys [/other /a", &["[/other /app/"]),
        ("etcd user delete ", &["ann"]),
        ("etcd defrag --members [infra1, infra", &["[infra1, infra2", "[infra1, infra3"]),
        ("etcd put a b --allow ", &["kubernetes_key", "no_quorum", "no_snapshot", "server_would_refuse"]),
        ("etcd member remove a --allow [last_voter qu", &["[last_voter quorum_at_risk"]),
        ("etcdsh member rem", &["remove"]),
        ("etcdsh member remove infra2", &["infra2"]),
    ];
    for (line, expected) in cases {
        let offered = complete_line(&cluster, &format!("$env.ETCDSH_PROFILE = 'sandbox'\n{external}"), line);
        assert_eq!(list_values(&offered), expected, "{line}");
    }
}

#[test]
fn sandboxes_and_their_members_complete() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let home: &TestHome = &cluster;
    let members = complete_line(home, "", "etcd sandbox resume inf");
    assert_eq!(list_values(&members), ["infra1", "infra2", "infra3"]);
    assert_eq!(members[0]["description"], "running");
    assert_eq!(list_values(&complete_line(home, "", "etcd sandbox stop --name ")), ["sandbox"]);
    assert_eq!(list_values(&complete_line(home, "", "etcd sandbox resume --name nope ")), Vec::<&str>::new());
}

/// Writes the journals of a finished and of an interrupted run, and returns their IDs.
pub(crate) fn write_journals(home: &TestHome) -> [&'static str; 2] {
    let names = ["20261126T031500Z-defrag-1111", "20261126T031500Z-defrag-2222"];
    let plan = json!({"operation": "defrag", "cluster_id": "a", "steps": []});
    let plan_entry =
        json!({"time": "2026-11-26T03:15:00Z", "entry": "plan", "plan": plan, "allow": [], "resumes": null});
    let ended = json!({"time": "2026-11-26T03:15:01Z", "entry": "end", "ok": true});
    for (name, text) in names.iter().zip([format!("{plan_entry}\n{ended}\n"), format!("{plan_entry}\n")]) {
        home.write_file(&format!("state/etcdsh/changes/{name}.jsonl"), &text);
    }
    names
}

#[test]
fn change_resume_completes_interrupted_runs_only() {
    let home = TestHome::new();
    let [over, open] = write_journals(&home);
    let all = complete_line(&home, "", "etcd change show 2026");
    assert_eq!(list_values(&all), [over, open]);
    assert_eq!(all[1]["description"], "interrupted");
    assert_eq!(list_values(&complete_line(&home, "", "etcd change resume 2026")), [open]);
}

#[test]
fn profiles_complete_from_every_source() {
    let home = TestHome::new();
    home.write_file("config/etcdsh/config.toml", "[profiles.filed]\nendpoints = [\"a:1\"]\n");
    home.write_file("state/etcdsh/sandbox/tried/profile.toml", "endpoints = [\"a:1\"]\n");
    let config = "$env.config.plugins.etcd = {profiles: {mine: {endpoints: [a:1]}}}";
    assert_eq!(list_values(&complete_line(&home, config, "etcd health --profile ")), ["filed", "mine", "tried"]);
    assert_eq!(list_values(&complete_line(&home, config, "etcd health --profile=fi")), ["filed"]);
}

#[rstest]
#[case("etcd member remove infra1 --allow quor", &["quorum_at_risk"])]
#[case("etcd member add infra4 --allow=name", &["name_in_use"])]
#[case("etcd can mo", &["move_leader"])]
#[case("etcd sandbox break infra1 --how s", &["stale-data"])]
fn choices_complete(#[case] line: &str, #[case] expected: &[&str]) {
    assert_eq!(list_values(&complete_line(&TestHome::new(), "", line)), expected);
}

#[test]
fn files_complete_for_paths_only() {
    let home = TestHome::new();
    home.write_file("ca.pem", "");
    assert_eq!(list_values(&complete_line(&home, "", "etcd health --cacert c")), ["ca.pem"]);
    assert_eq!(list_values(&complete_line(&home, "", "etcd health --user ")), Vec::<&str>::new());
    assert_eq!(list_values(&complete_line(&home, "", "etcd health --endpoints ")), Vec::<&str>::new());
}

#[test]
fn completion_does_not_wait_for_frozen_cluster_by_the_clock() {
    let home = TestHome::new();
    let unresponsive = UnresponsiveServer::new();
    let line = format!("etcd member remove --endpoints {} ", unresponsive.endpoint);
    let begin = Instant::now();
    assert_eq!(list_values(&complete_line(&home, "", &line)), Vec::<&str>::new());
    unresponsive.wait_for_client();
    // Completion gives up after half a second; the rest is for Nushell and the plugin to start on a busy machine.
    assert!(begin.elapsed() < Duration::from_secs(2), "{:?}", begin.elapsed());
}

#[test]
fn members_of_another_cluster_do_not_complete() {
    let unresponsive = UnresponsiveServer::new();
    let before = format!("let x = '{}'; $env.ETCDCTL_ENDPOINTS = $x", unresponsive.endpoint);
    assert_eq!(
        list_values(&complete_line(&TestHome::new(), &before, "etcd member remove --endpoints $x ")),
        Vec::<&str>::new()
    );
}
