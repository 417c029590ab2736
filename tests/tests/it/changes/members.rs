//! Membership and leadership changes on real clusters.

mod leadership;

use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcdsh_core::endpoint::Endpoint;
use etcdsh_core::error::Error;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::observe::refusal::MAX_LAG;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::proxy::{FaultDirection, FaultEffect, FaultProxy, FaultRepeat, FaultTrigger};
use etcdsh_tests::{
    ETCD_VERSIONS, TestCluster, get_column, json_to_record, run_on_versions, select_versions, shared_runner,
    wait_until, with_tls, without_tls,
};
use rstest::rstest;
use serde_json::{Value as Json, json};

fn call(cluster: &TestCluster, name: &str, args: Json) -> Json {
    cluster.call(name, args).unwrap()
}

fn expect_error(cluster: &TestCluster, name: &str, args: Json) -> Error {
    cluster.call(name, args).unwrap_err()
}

/// Returns the members and the quorum, which a refused change must not alter.
fn read_state(cluster: &TestCluster) -> (Json, Json) {
    (call(cluster, "member list", json!({})), call(cluster, "quorum", json!({})))
}

/// Returns each step with its outcome.
fn list_outcomes(report: &Json) -> Vec<(&str, &str)> {
    let steps = report["steps"].as_array().unwrap().iter();
    steps.map(|step| (step["step"].as_str().unwrap(), step["outcome"].as_str().unwrap())).collect()
}

fn list_refusal_codes(report: &Json) -> Vec<&str> {
    get_column(&report["refusals"], "code").into_iter().map(|code| code.as_str().unwrap()).collect()
}

/// An etcd that starts with the settings in the report of `member add` and its listen URLs alone.
struct JoiningMember(Child);

impl JoiningMember {
    fn start(cluster: &TestCluster, start: &Json, client_url: &str) -> Self {
        let mut etcd = Command::new(cluster.tools.program("etcd"));
        etcd.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        for (variable, value) in start.as_object().unwrap() {
            etcd.env(variable, value.as_str().unwrap());
        }
        etcd.arg("--data-dir").arg(cluster.dirs.state.join("newcomer"));
        etcd.arg("--listen-peer-urls").arg(start["ETCD_INITIAL_ADVERTISE_PEER_URLS"].as_str().unwrap());
        etcd.args(["--listen-client-urls", client_url, "--advertise-client-urls", client_url]);
        JoiningMember(etcd.spawn().unwrap())
    }
}

impl Drop for JoiningMember {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).unwrap();
    }
}

/// A second voter was added and never started, which cost the quorum. Starting it restores the quorum.
#[test]
#[ignore = "slow"]
fn member_add_without_quorum_returns_start_settings_again() {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, without_tls(1));
        let peer = cluster.find_free_peer_url();
        cluster.run_etcdctl(&["member", "add", "infra2", "--peer-urls", &peer]);
        wait_until("the quorum is lost", || match call(&cluster, "quorum", json!({})) {
            quorum if quorum["verdict"] == "no_quorum" => Ok(()),
            quorum => Err(quorum.to_string()),
        });
        let another =
            expect_error(&cluster, "member add", json!({ "name": "x", "peer_urls": [cluster.find_free_peer_url()] }));
        assert_eq!(another.code(), "no_quorum", "{another:?}");
        let again = call(&cluster, "member add", json!({ "name": "infra2", "peer_urls": [peer] }));
        assert_eq!(list_outcomes(&again), [("add_member", "already")], "{again}");
        let initial_cluster = again["start"]["ETCD_INITIAL_CLUSTER"].as_str().unwrap();
        shared_runner()
            .block_on(cluster.sandbox.join_member("infra2", initial_cluster, Duration::from_secs(60)))
            .unwrap();
        wait_until("there is a quorum again", || match call(&cluster, "quorum", json!({})) {
            quorum if quorum["verdict"] == "healthy" => Ok(()),
            quorum => Err(quorum.to_string()),
        });
    });
}

/// Nothing is sent, because a server would connect to such a URL.
#[test]
fn remote_member_is_refused_while_peers_use_localhost() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let add = |url: &str| json!({ "name": "infra2", "peer_urls": [url], "dry_run": true });
    let refused = call(&cluster, "member add", add("http://0.0.0.0:2380"));
    assert_eq!(list_refusal_codes(&refused), ["peer_url_local"]);
    assert!(refused["refusals"][0]["remedy"].as_str().unwrap().contains("member update"), "{refused}");
    // Members on the same machine reach each other.
    assert_eq!(call(&cluster, "member add", add(&cluster.find_free_peer_url()))["ok"], true);
}

#[rstest]
fn max_learners_of_the_server_is_respected(#[values("3.6", "3.7")] version: &str) {
    let flags = vec!["--max-learners=2".to_owned()];
    let cluster = TestCluster::start(version, SandboxOptions { tls: false, flags, ..SandboxOptions::default() });
    let add =
        |name: &str| cluster.call("member add", json!({ "name": name, "peer_urls": [cluster.find_free_peer_url()] }));
    for name in ["infra4", "infra5"] {
        assert_eq!(list_outcomes(&add(name).unwrap()), [("add_member", "done")]);
    }
    assert_eq!(add("infra6").unwrap_err().code(), "server_would_refuse");
}

#[test]
fn member_joins_with_reported_start_settings() {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| check_joining_member(setup.version));
}

fn check_joining_member(version: &str) {
    let cluster = TestCluster::start(version, without_tls(3));
    let (cluster, peer) = (&cluster, cluster.find_free_peer_url());
    let client_url = cluster.find_free_peer_url();
    let add = |more: Json| {
        let mut args = json!({ "name": "infra4", "peer_urls": [peer] });
        args.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        args
    };
    let before = read_state(cluster);
    let dry_run_report = call(cluster, "member add", add(json!({ "dry_run": true })));
    assert_eq!(
        json!([dry_run_report["executed"], dry_run_report["ok"], dry_run_report["journal"]]),
        json!([false, true, null])
    );
    let planned = ["number", "step", "target"].map(|name| get_column(&dry_run_report["plan"], name));
    assert_eq!(json!(planned), json!([[1], ["add_member"], ["infra4"]]));
    assert!(dry_run_report["plan"][0]["reason"].as_str().unwrap().contains("learner"), "{dry_run_report}");
    assert_eq!((&dry_run_report["steps"], &dry_run_report["start"]), (&json!([]), &Json::Null));
    assert_eq!((&dry_run_report["before"]["learners"], &dry_run_report["after"]["learners"]), (&json!(0), &json!(1)));
    assert_eq!(read_state(cluster), before);

    // A server refuses changes right after its start; the operation waits.
    let added = call(cluster, "member add", add(json!({})));
    assert_eq!(
        (&added["executed"], &added["ok"], list_outcomes(&added)),
        (&json!(true), &json!(true), vec![("add_member", "done")])
    );
    let url = |name: &str| cluster.member(name).peer_url().to_owned();
    let start = json!({
        "ETCD_NAME": "infra4",
        "ETCD_INITIAL_CLUSTER":
            format!("infra1={},infra2={},infra3={},infra4={peer}", url("infra1"), url("infra2"), url("infra3")),
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": peer,
        "ETCD_INITIAL_CLUSTER_STATE": "existing",
    });
    assert_eq!(added["start"], start);
    check_journal(&added, &["plan", "intent", "outcome", "end"]);
    let again = call(cluster, "member add", add(json!({})));
    assert_eq!(list_outcomes(&again), [("add_member", "already")]);
    assert_eq!((&again["start"], &again["member_id"]), (&start, &added["member_id"]));
    check_journal(&again, &["plan", "outcome", "end"]);
    assert_eq!(call(cluster, "member list", json!({})).as_array().unwrap().len(), 4);

    let second =
        expect_error(cluster, "member add", json!({ "name": "infra5", "peer_urls": [cluster.find_free_peer_url()] }));
    assert_eq!(second.code(), "server_would_refuse", "{second:?}");
    let early = expect_error(cluster, "member promote", json!({ "member": added["member_id"], "wait": "1s" }));
    assert_eq!(early.code(), "learner_lagging", "{early:?}");

    let newcomer = JoiningMember::start(cluster, &start, &client_url);
    wait_until("it has joined", || match call(cluster, "health", json!({})) {
        health if health.as_array().unwrap().iter().all(|row| row["verdict"] == "healthy") => Ok(()),
        health => Err(health.to_string()),
    });
    let promoted = call(cluster, "member promote", json!({ "member": "infra4" }));
    assert_eq!(list_outcomes(&promoted), [("promote_member", "done")]);
    assert_eq!(json!([promoted["after"]["voters"], promoted["after"]["healthy_voters"]]), json!([4, 4]));
    let votes = expect_error(cluster, "member promote", json!({ "member": "infra4" }));
    assert_eq!((votes.code(), votes.argument_name()), ("invalid_argument", Some("member")));
    // Right after a change, the server refuses the next one until its connections have settled.
    let next = json!({ "name": "infra5", "peer_urls": [cluster.find_free_peer_url()] });
    assert_eq!(list_outcomes(&call(cluster, "member add", next)), [("add_member", "done")]);

    drop(newcomer);
    check_ambiguous_name(cluster, start, &client_url);
}

/// A member starts under another member's name. The name alone is ambiguous from then on.
fn check_ambiguous_name(cluster: &TestCluster, mut start: Json, client_url: &str) {
    start["ETCD_NAME"] = json!("infra1");
    let _newcomer = JoiningMember::start(cluster, &start, client_url);
    let twins = wait_until("two members have one name", || {
        let members = call(cluster, "member list", json!({}));
        let twins: Vec<Json> = members
            .as_array()
            .unwrap()
            .iter()
            .filter(|m| m["name"] == "infra1")
            .map(|m| m["member_id"].clone())
            .collect();
        if twins.len() == 2 { Ok(twins) } else { Err(members.to_string()) }
    });
    let error = expect_error(cluster, "can", json!({ "action": "restart", "member": "infra1" }));
    assert_eq!((error.code(), error.argument_name()), ("member_ambiguous", Some("member")));
    for id in &twins {
        assert!(error.to_string().contains(&format!("infra1 ({})", id.as_str().unwrap())), "{error}");
        let one = call(cluster, "can", json!({ "action": "restart", "member": id }));
        assert_eq!(one["member"], format!("infra1 ({})", id.as_str().unwrap()));
    }
    let error = expect_error(cluster, "member remove", json!({ "member": "infra9" }));
    assert_eq!((error.code(), error.argument_name()), ("member_not_found", Some("member")));
    for id in get_column(&call(cluster, "member list", json!({})), "member_id") {
        assert!(error.to_string().contains(id.as_str().unwrap()), "{error}");
    }
}

/// Checks that the journal of a run is private and has these entries.
fn check_journal(report: &Json, entries: &[&str]) {
    let path = report["journal"].as_str().unwrap();
    assert_eq!(std::fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
    let text = std::fs::read_to_string(path).unwrap();
    let lines: Vec<Json> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.iter().map(|line| line["entry"].as_str().unwrap()).collect::<Vec<_>>(), entries);
    assert!(lines.iter().all(|line| line["time"].is_string()));
    let plan = &lines[0]["plan"];
    assert_eq!((&plan["operation"], &plan["cluster_id"]), (&report["operation"], &report["cluster_id"]));
    assert_eq!(lines.last().unwrap()["ok"], report["ok"]);
}

#[rstest]
fn promote_waits_for_lagging_learner(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let options = without_tls(1);
    let cluster = TestCluster::start(version, options);
    // The learner fetches the log through a proxy.
    let proxy = FaultProxy::start_to(Endpoint::parse(cluster.member("infra1").peer_url(), false).unwrap().port());
    let url = format!("http://127.0.0.1:{}", proxy.port);
    // No other member uses the peer URL of the only voter yet, so nothing is at risk.
    call(&cluster, "member update", json!({ "member": "infra1", "peer_urls": [url] }));
    let added = call(&cluster, "member add", json!({ "name": "infra4", "peer_urls": [cluster.find_free_peer_url()] }));
    let start = &added["start"]["ETCD_INITIAL_CLUSTER"];
    cluster.join("infra4", start);

    proxy.arm_fault(FaultRepeat::Always, FaultDirection::ToClient, FaultTrigger::AfterBytes(0), FaultEffect::Stall);
    let connection = shared_runner().get_or_connect(cluster.profile_of_members(&["infra1"])).unwrap();
    let leader = connection.node(&connection.seed_endpoints()[0]).unwrap();
    for _ in 0..2 * MAX_LAG {
        // There are no alarms, but each answer adds an entry to the log.
        shared_runner().block_on(leader.list_alarms(connection.call_deadline())).unwrap();
    }
    assert!(proxy.fired_count() > 0, "the learner still receives the log");
    let can = call(&cluster, "can", json!({ "action": "promote", "member": "infra4" }));
    assert_eq!(list_refusal_codes(&can), ["learner_lagging", "server_would_refuse"], "{can}");
    let dry_run_report = call(&cluster, "member promote", json!({ "member": "infra4", "dry_run": true }));
    assert_eq!((&dry_run_report["ok"], list_refusal_codes(&dry_run_report)), (&json!(false), list_refusal_codes(&can)));
    let limit = format!("at most {MAX_LAG} ");
    assert!(dry_run_report["refusals"][0]["message"].as_str().unwrap().contains(&limit), "{dry_run_report}");
    let error = expect_error(&cluster, "member promote", json!({ "member": "infra4", "wait": "1s" }));
    assert_eq!(error.code(), "wait_timeout", "{error:?}");
    assert!(error.to_single_line().contains(&limit), "{error:?}");
    let report = etcdsh_tests::value_to_json(&error.partial_report().unwrap());
    assert_eq!(list_outcomes(&report), [("promote_member", "failed")]);
    check_journal(&report, &["plan", "outcome", "end"]);
    assert_eq!(call(&cluster, "quorum", json!({}))["learners"], 1);

    // The learner catches up as soon as the operation reports that it waits.
    let has_waited = AtomicBool::new(false);
    let on_event = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Waiting { status, .. } if status.contains(&limit)) {
            has_waited.store(true, Ordering::SeqCst);
            proxy.disarm_fault();
            proxy.close_connections();
        }
    };
    let args = json_to_record(json!({ "member": "infra4" }));
    let report =
        cluster.caller.call_for_value_with_events(&cluster.profile(), "member promote", args, &on_event).unwrap();
    let report = etcdsh_tests::value_to_json(&report);
    assert!(has_waited.load(Ordering::SeqCst), "it did not wait: {report}");
    assert_eq!(list_outcomes(&report), [("promote_member", "done")]);
    assert_eq!(json!([report["after"]["voters"], report["after"]["healthy_voters"]]), json!([2, 2]));
}

#[test]
fn members_are_removed_while_quorum_remains() {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| check_member_removal(setup.version));
}

fn check_member_removal(version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let [dead, other] = <[String; 2]>::try_from(cluster.list_followers()).unwrap();
    let (cluster, leader) = (&cluster, cluster.wait_for_leader());
    cluster.kill(&[&dead]);
    let before = read_state(cluster);

    // One of three is down, so no other can be removed.
    let error = expect_error(cluster, "member remove", json!({ "member": other }));
    assert_eq!(error.code(), "quorum_at_risk");
    let dry_run_report = call(cluster, "member remove", json!({ "member": other, "dry_run": true }));
    assert_eq!(
        (&dry_run_report["ok"], list_refusal_codes(&dry_run_report)),
        (&json!(false), vec!["quorum_at_risk", "server_would_refuse"])
    );
    let message = dry_run_report["refusals"][0]["message"].as_str().unwrap();
    assert!(message.contains("1 of 2 voters") && error.to_string().contains(message), "{error}");
    let can = call(cluster, "can", json!({ "action": "remove", "member": other }));
    assert_eq!(json!([can["allowed"], can["server_accepts"], can["tolerance_after"]]), json!([false, false, -1]));
    let allowed = |codes: &[&str]| {
        let args = json!({ "member": other, "allow": codes, "wait": "1s" });
        expect_error(cluster, "member remove", args)
    };
    assert_eq!(allowed(&["quorum_at_risk"]).code(), "server_would_refuse");
    assert_eq!(allowed(&["server_would_refuse"]).code(), "quorum_at_risk");
    let unknown = allowed(&["quorum_at_rsk"]);
    assert_eq!((unknown.code(), unknown.argument_name()), ("invalid_argument", Some("allow")));
    assert!(unknown.help().unwrap().contains("quorum_at_risk"), "{:?}", unknown.help());
    // With both allowed the server is asked, and refuses as predicted.
    let error = allowed(&["quorum_at_risk", "server_would_refuse"]);
    assert_eq!(error.code(), "unhealthy_cluster", "{error:?}");
    let report = etcdsh_tests::value_to_json(&error.partial_report().unwrap());
    assert_eq!((&report["ok"], list_outcomes(&report)), (&json!(false), vec![("remove_member", "failed")]));
    check_journal(&report, &["plan", "intent", "outcome", "end"]);
    // Only the members are compared: taking and releasing the lock are writes.
    assert_eq!(read_state(cluster).0, before.0);

    let removed = call(cluster, "member remove", json!({ "member": dead }));
    assert_eq!(list_outcomes(&removed), [("remove_member", "done")]);
    let numbers = |quorum: &Json| json!([quorum["verdict"], quorum["voters"], quorum["healthy_voters"]]);
    assert_eq!(numbers(&removed["before"]), json!(["degraded", 3, 2]));
    assert_eq!(numbers(&removed["after"]), json!(["healthy", 2, 2]));

    // Leadership is transferred before the leader is removed.
    let leader = if cluster.wait_for_leader() == leader { leader } else { other.clone() };
    let removed = call(cluster, "member remove", json!({ "member": leader, "allow": ["member_healthy"] }));
    assert_eq!(list_outcomes(&removed), [("move_leader", "done"), ("remove_member", "done")]);
    check_journal(&removed, &["plan", "intent", "outcome", "intent", "outcome", "end"]);
    let last = call(cluster, "member list", json!({}));
    assert_eq!(get_column(&last, "is_leader"), [true], "{last}");
    let error = expect_error(cluster, "member remove", json!({ "member": last[0]["name"] }));
    assert_eq!(error.code(), "last_voter", "{error:?}");
}
