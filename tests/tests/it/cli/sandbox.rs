//! Local test clusters.

use etcdsh_core::sandbox::Sandbox;
use etcdsh_tests::{TestCluster, with_tls, without_tls};
use rstest::rstest;
use serde_json::{Value, json};

#[rstest]
fn wiped_member_and_new_member_join(#[values("3.4", "3.6")] version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let call = |name: &str, args: Value| cluster.call(name, args).unwrap();
    let infra2 = call("sandbox break", json!({"member": "infra2", "how": "stale-data"}));
    assert_eq!((&infra2["state"], &infra2["exit_code"]), (&json!("exited"), &json!(2)), "{infra2}");

    // The steps that the help of `sandbox break` lists.
    call("member remove", json!({"member": "infra2"}));
    call("member archive", json!({"member": "infra2"}));
    let free = etcdsh_tests::find_free_port();
    for (name, url) in [("infra2", infra2["peer_url"].clone()), ("infra4", json!(format!("https://127.0.0.1:{free}")))]
    {
        let added = call("member add", json!({"name": name, "peer_urls": [url], "wait": "1min"}));
        let summary = added["summary"].as_str().unwrap();
        assert!(summary.contains("learner") && summary.contains(&format!("`member promote {name}`")), "{summary}");
        call("member start", json!({"member": name}));
        let joined = cluster.member(name).to_row().unwrap();
        assert_eq!((joined.state.word(), json!(joined.peer_url)), ("running", url));
        call("member promote", json!({"member": added["member_id"]}));
    }
    let health = call("health", json!({}));
    let rows = health.as_array().unwrap();
    assert!(rows.len() == 4 && rows.iter().all(|row| row["verdict"] == "healthy"), "{health}");
    assert_eq!(cluster.profile().endpoints.len(), 4);
}

#[test]
fn sandbox_outlives_the_command_that_started_it() {
    let options = without_tls(1);
    let cluster = TestCluster::start("3.6", options);
    let etcd = cluster.tools.program("etcd");
    let script = format!(
        "etcd.sandbox_start(#{{ name: \"other\", members: 1, etcd: {etcd:?} }});
         etcd.sandbox_break(\"infra1\", #{{ how: \"frozen\", name: \"other\" }});"
    );
    let output = cluster.etcdsh_command().arg("eval").arg(script).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let _guard = Sandbox::open(&cluster.dirs, "other").unwrap().into_guard();
    let call = |name: &str, args: Value| cluster.call(name, args).unwrap();
    assert_eq!(call("sandbox list", json!({"name": "other"}))[0]["state"], "paused");
    assert_eq!(call("sandbox resume", json!({"member": "infra1", "name": "other"}))["state"], "running");
    let profile = Sandbox::open(&cluster.dirs, "other").unwrap().profile().unwrap();
    assert_eq!(cluster.call_with_profile(&profile, "health", json!({})).unwrap()[0]["verdict"], "healthy");
    assert_eq!(call("sandbox list", json!({})).as_array().unwrap().len(), 2);
    assert_eq!(call("sandbox stop", json!({"name": "other"}))[0]["state"], "stopped");
    assert_eq!(call("sandbox stop", json!({"name": "other"})), json!([]));
}

#[rstest]
fn members_run_with_wrong_data(#[values("3.4", "3.6")] version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let break_member =
        |name: &str, how: &str| cluster.call("sandbox break", json!({"member": name, "how": how})).unwrap();
    assert_eq!(break_member("infra2", "changed-value")["state"], "running");
    cluster.wait_until_serving(&["infra1", "infra2", "infra3"]);
    let hash = cluster.call("hash", json!({})).unwrap();
    assert_eq!(hash["minority"], json!(["infra2"]), "{hash:#}");
    let read = |name| cluster.run_etcdctl_on(name, &["get", "etcdsh-sandbox/0", "--print-value-only"]);
    assert_eq!(read("infra2"), read("infra1").replacen('w', "y", 1));

    cluster.kill(&["infra1"]);
    assert_eq!(break_member("infra3", "own-cluster")["state"], "running");
    assert_eq!(cluster.run_etcdctl_on("infra3", &["member", "list"]).lines().count(), 1);
    assert_eq!(read("infra3"), "");
    let refused = cluster.call("sandbox break", json!({"member": "infra2", "how": "wiped"})).unwrap_err();
    assert_eq!(refused.code(), "no_quorum", "{refused:?}");
}

#[rstest]
fn members_are_broken_without_a_quorum(#[values("3.4", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let break_member = |name: &str, how: &str, leave_stopped: bool| {
        cluster.call("sandbox break", json!({"member": name, "how": how, "leave_stopped": leave_stopped}))
    };
    let state_after = |name, how, leave_stopped| break_member(name, how, leave_stopped).unwrap()["state"].clone();
    cluster.run_etcdctl(&["put", "key", "value"]);
    let followers = cluster.list_followers();
    let first = followers[0].as_str();
    let second = followers[1].as_str();
    let last = &cluster.wait_for_leader();
    assert_eq!(break_member(first, "killed", false).unwrap()["exit_code"], 137);
    assert_eq!(break_member(second, "stale-data", false).unwrap_err().code(), "no_quorum");
    assert_eq!(state_after(second, "stale-data", true), "stopped");
    assert_eq!(break_member(last, "stale-data", true).unwrap_err().code(), "no_quorum");

    let before = cluster.member(last).to_row().unwrap().pid;
    let restarted = break_member(last, "restarted", false).unwrap();
    assert!(restarted["state"] == "running" && restarted["pid"] != json!(before), "{restarted}");
    cluster.use_default_timeouts();
    assert_eq!(state_after(last, "frozen", false), "paused");
    assert_eq!(state_after(last, "changed-value", true), "stopped");
    let count_keys = |name: &str| {
        let status = cluster.call("snapshot status", json!({"file": cluster.member(name).data_dir()}));
        status.map(|status| status["total_keys"].as_i64().unwrap())
    };
    assert_eq!((count_keys(last).unwrap(), count_keys(second).unwrap()), (101, 1));

    let exited = break_member(first, "bad-wal", false).unwrap();
    assert!(exited["state"] == "exited" && exited["last_log"].as_str().unwrap().contains("crc mismatch"), "{exited}");
    assert_eq!(state_after(last, "bad-disk", true), "stopped");
    assert_eq!(count_keys(last).unwrap_err().code(), "not_a_database");
    assert_eq!(state_after(second, "wiped", true), "stopped");
    assert!(!cluster.member(second).data_dir().exists());
}
