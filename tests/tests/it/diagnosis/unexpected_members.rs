//! Members and endpoints that do not match the member list: wrongly restored members, learners, proxies and shared
//! addresses.

use std::collections::BTreeMap;
use std::time::Duration;

use etcdsh_core::endpoint::Endpoint;
use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_tests::proxy::FaultProxy;
use etcdsh_tests::{
    ETCD_VERSIONS, TestCluster, get_column, get_row, run_command, run_on_versions, select_versions, shared_runner,
    wait_until, without_tls,
};
use serde_json::{Value as Json, json};

use etcdsh_tests::failures::error_text;

/// Restores a member as a cluster of one, which is the default of `etcdctl snapshot restore`, and starts it.
fn restore_alone(cluster: &TestCluster, name: &str) {
    let member = cluster.member(name);
    let snapshot = cluster.home().join("before.db");
    cluster.call("snapshot save", json!({ "path": snapshot })).unwrap();
    cluster.kill(&[name]);
    shared_runner().block_on(member.archive_data()).unwrap();
    let initial_cluster = [format!("{name}={}", member.peer_url())];
    let args =
        json!({ "file": snapshot, "name": name, "initial_cluster": initial_cluster, "data_dir": member.data_dir() });
    cluster.call("snapshot restore", args).unwrap();
    shared_runner().block_on(member.restart(Duration::ZERO)).unwrap();
    wait_until("the member serves as a separate cluster", || {
        // While it starts, the hosts would lead to the other members.
        let alone = Profile { hosts: None, ..cluster.profile_of_members(&[name]) };
        let list = cluster.call_with_profile(&alone, "quorum", json!({}));
        let list = list.map_err(|error| error_text(&error))?;
        if list["voters"] == 1 && list["healthy"] == true { Ok(()) } else { Err(list.to_string()) }
    });
}

#[test]
#[ignore = "slow"]
fn member_restored_alone_is_degraded_and_can_be_replaced() {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { auth: false, tls: false, ..setup.options });
        cluster.wait_until_healthy(3);
        cluster.run_etcdctl(&["put", "color", "old"]);
        restore_alone(&cluster, "infra1");
        // The member may have led.
        let others = cluster.profile_of_members(&["infra2"]);
        wait_until("the others take writes", || {
            run_command(cluster.etcdctl_for_profile(&others).args(["put", "color", "new"]), "")
        });
        let rows = crate::diagnosis::doctor::examine_quickly(&cluster);
        let foreign = crate::diagnosis::doctor::find(&rows, "member_unhealthy");
        assert!(
            foreign["severity"] == "error" && foreign["remedy"].to_string().contains("`cluster recover"),
            "{foreign}"
        );
        // The result does not depend on the endpoints or their order.
        for seeds in [&["infra1", "infra2", "infra3"] as &[&str], &["infra3", "infra2", "infra1"], &["infra2"]] {
            let profile = cluster.profile_of_members(seeds);
            let call = |name: &str, args: Json| {
                let answer = cluster.call_with_profile(&profile, name, args);
                answer.unwrap_or_else(|error| panic!("{name} by {seeds:?}: {}", error_text(&error)))
            };
            assert_eq!(call("get", json!({ "key": "color" }))["value"], "new", "{seeds:?}");
            let health = call("health", json!({}));
            assert_eq!(get_column(&health, "verdict"), ["degraded", "healthy", "healthy"], "{health}");
            let error = get_row(&health, "infra1")["error"].as_str().unwrap();
            assert!(error.contains("`cluster recover"), "{error}");
            let quorum = call("quorum", json!({}));
            assert_eq!(
                json!([quorum["verdict"], quorum["voters"], quorum["healthy_voters"], quorum["down"]]),
                json!(["degraded", 3, 2, ["infra1"]])
            );
            for name in ["status", "member list"] {
                assert_eq!(get_column(&call(name, json!({})), "name"), ["infra1", "infra2", "infra3"]);
            }
            let hash = call("hash", json!({}));
            assert_eq!((get_column(&hash["members"], "name").len(), &hash["minority"]), (3, &json!([])), "{hash}");
            let can = call("can", json!({ "action": "restart", "member": "infra2" }));
            assert_eq!(can["allowed"], false, "{can}");
        }
        let replaced = cluster.call("member replace", json!({ "member": "infra1", "allow": ["data_in_use"] }));
        let replaced = replaced.unwrap_or_else(|error| panic!("{} {:?}", error_text(&error), error.partial_report()));
        assert_eq!(replaced["ok"], true, "{replaced}");
        cluster.wait_until_healthy(3);
    });
}

/// All members advertise the same address first, as with 127.0.0.1. It leads to only one of them.
#[test]
fn stopped_member_behind_a_shared_address_is_down() {
    let shared = FaultProxy::new();
    let mut own: Vec<FaultProxy> = (0..3).map(|_| FaultProxy::new()).collect();
    let only: BTreeMap<String, MemberOptions> = own
        .iter()
        .enumerate()
        .map(|(number, proxy)| {
            let urls = format!("http://127.0.0.1:{},http://127.0.0.1:{}", shared.port, proxy.port);
            let options = MemberOptions { advertise_client_url: Some(urls), ..MemberOptions::default() };
            (format!("infra{}", number + 1), options)
        })
        .collect();
    let cluster = TestCluster::start("3.6", SandboxOptions { tls: false, only, ..SandboxOptions::default() });
    for (endpoint, proxy) in cluster.profile().endpoints.iter().zip(&own) {
        proxy.set_target(endpoint.port());
    }
    shared.set_target(cluster.profile().endpoints[0].port());
    cluster.wait_until_healthy(3);
    cluster.kill(&["infra2"]);
    let stopped_port = own.remove(1).port;
    let endpoint = Endpoint::parse(&format!("127.0.0.1:{}", shared.port), false).unwrap();
    let profile = Profile { endpoints: vec![endpoint], ..cluster.profile() };
    // If infra2 was the leader, the others elect a new one first.
    wait_until("another member leads", || match cluster.wait_for_leader() {
        leader if leader == "infra2" => Err(leader),
        _ => Ok(()),
    });
    let health = cluster.call_with_profile(&profile, "health", json!({})).unwrap();
    // What is wrong comes first.
    assert_eq!(get_column(&health, "verdict"), ["down", "healthy", "healthy"], "{health}");
    let stopped = get_row(&health, "infra2");
    assert_eq!(stopped["endpoint"], format!("http://127.0.0.1:{stopped_port}"), "{health}");
    // The error of any other URL than the endpoint would begin with that URL.
    assert!(stopped["error"].as_str().unwrap().starts_with("cannot connect: "), "{health}");
}

/// In a cluster of 3.4 and 3.5, a token is valid only on members of the version that issued it.
#[test]
fn login_works_with_mixed_versions() {
    let other = etcdsh_tests::find_etcd("3.5").program("etcd").to_string_lossy().into_owned();
    let only = MemberOptions { etcd: Some(other), ..MemberOptions::default() };
    let only = BTreeMap::from([("infra3".to_owned(), only)]);
    let cluster =
        TestCluster::start("3.4", SandboxOptions { tls: false, auth: true, only, ..SandboxOptions::default() });
    for seeds in [&["infra1", "infra2", "infra3"] as &[&str], &["infra3", "infra1"], &["infra3"], &["infra1"]] {
        wait_until("every member is healthy", || {
            let health = cluster.call_with_profile(&cluster.profile_of_members(seeds), "health", json!({}));
            let health = health.map_err(|error| error_text(&error))?;
            let all = get_column(&health, "verdict").iter().all(|verdict| **verdict == "healthy");
            if all { Ok(()) } else { Err(health.to_string()) }
        });
    }
    let can = cluster.call("can", json!({ "action": "restart", "member": "infra2" })).unwrap();
    assert_eq!(can["allowed"], true, "{can}");
}

/// Unlike later versions, 3.4 lists its members and their status without a login.
#[test]
fn missing_login_is_no_lost_quorum() {
    let cluster = TestCluster::start("3.4", SandboxOptions { tls: false, auth: true, ..SandboxOptions::default() });
    let call = |name| cluster.call_with_profile(&Profile { user: None, ..cluster.profile() }, name, json!({}));
    assert_eq!(call("cluster recover").unwrap_err().code(), "unauthenticated");
    let health = call("health").unwrap();
    assert_eq!(get_column(&health, "state"), ["unknown"; 3], "{health:#}");
    let findings = call("doctor").unwrap().to_string();
    assert!(findings.contains("--user") && !findings.contains("cannot accept writes"), "{findings}");
}

/// A learner is the only endpoint. Operations that it supports succeed, and the others name the reason.
#[test]
fn learner_as_endpoint_supports_some_operations() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { auth: false, tls: false, ..setup.options });
        cluster.wait_until_healthy(3);
        cluster.run_etcdctl(&["put", "color", "blue"]);
        let add = json!({ "name": "infra4", "peer_urls": [cluster.find_free_peer_url()] });
        let added = cluster.call("member add", add).unwrap();
        let initial_cluster = &added["start"]["ETCD_INITIAL_CLUSTER"];
        cluster.join("infra4", initial_cluster);
        let profile = Profile { hosts: None, ..cluster.profile_of_members(&["infra4"]) };
        let call = |name: &str, args: Json| cluster.call_with_profile(&profile, name, args);
        wait_until("the learner has the key", || {
            let found =
                call("get", json!({ "key": "color", "serializable": true })).map_err(|error| error_text(&error))?;
            if found["value"] == "blue" { Ok(()) } else { Err(found.to_string()) }
        });
        let status = call("status", json!({})).unwrap();
        assert_eq!(get_column(&status, "role"), ["learner"], "{status}");
        assert_eq!(status[0]["member_id"], added["member_id"]);
        let saved = call("snapshot save", json!({ "path": cluster.home().join("learner.db") }));
        // A learner of 3.4 sends no snapshot before 3.4.28.
        let saved = saved.map(|saved| saved["member_id"].clone()).map_err(|error| error.code());
        let expected = if setup.version == "3.4" { Err("not_for_learners") } else { Ok(added["member_id"].clone()) };
        assert_eq!(saved, expected);
        for (name, args) in [
            ("get", json!({ "key": "color" })),
            ("health", json!({})),
            ("quorum", json!({})),
            ("hash", json!({})),
            ("member remove", json!({ "member": "infra1" })),
        ] {
            let error = call(name, args).unwrap_err();
            assert_eq!(error.code(), "not_for_learners", "{name}: {}", error_text(&error));
            assert!(error.help().unwrap().contains("voter"), "{name}: {}", error_text(&error));
        }

        let with_voter = cluster.profile_of_members(&["infra4", "infra1"]);
        cluster.kill(&["infra1", "infra2", "infra3"]);
        let error = cluster.call_with_profile(&with_voter, "get", json!({ "key": "color" })).unwrap_err();
        assert_eq!(error.code(), "no_quorum", "{}", error_text(&error));
    });
}

/// etcd's gRPC proxy lists itself instead of the members.
#[test]
#[ignore = "slow"]
fn grpc_proxy_as_endpoint_supports_some_operations() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { auth: false, tls: false, ..setup.options });
        cluster.wait_until_healthy(3);
        cluster.run_etcdctl(&["put", "gone", "1"]);
        cluster.run_etcdctl(&["del", "gone"]);
        cluster.run_etcdctl(&["put", "color", "blue"]);
        let proxy = GrpcProxy::start(&cluster);
        let profile = Profile { hosts: None, ..proxy.profile.clone() };
        let call = |name: &str, args: Json| cluster.call_with_profile(&profile, name, args);
        wait_until("the proxy serves", || {
            let found = call("get", json!({ "key": "color" })).map_err(|error| error_text(&error))?;
            if found["value"] == "blue" { Ok(()) } else { Err(found.to_string()) }
        });
        assert_eq!(get_column(&call("keys", json!({})).unwrap(), "key"), ["color"]);
        let changes = call("history", json!({ "key": "gone" })).unwrap();
        assert_eq!(
            get_column(&changes, "change"),
            ["put", "delete"],
            "a proxy does not report the progress of a watch"
        );
        let status = call("status", json!({})).unwrap();
        assert_eq!(get_column(&status, "version"), [cluster.tools.version.as_str()], "{status}");
        call("snapshot save", json!({ "path": cluster.home().join("proxy.db") })).unwrap();
        for (name, args) in [
            ("health", json!({})),
            ("quorum", json!({})),
            ("member list", json!({})),
            ("hash", json!({})),
            ("member remove", json!({ "member": "infra1" })),
        ] {
            let error = call(name, args).unwrap_err();
            assert_eq!(error.code(), "grpc_proxy", "{name}: {}", error_text(&error));
        }
        let report = cluster.call_with_profile(&proxy.profile, "cluster recover", json!({})).unwrap();
        assert!(report["ok"] == true && report["plan"] == json!([]), "the hosts lead to the members: {report:#}");
    });
}

/// A running gRPC proxy, which is killed on drop.
struct GrpcProxy {
    process: std::process::Child,
    profile: Profile,
}

impl GrpcProxy {
    fn start(cluster: &TestCluster) -> Self {
        let address = cluster.find_free_peer_url().trim_start_matches("http://").to_owned();
        let endpoints: Vec<String> =
            cluster.profile().endpoints.iter().map(|at| format!("{}:{}", at.host(), at.port())).collect();
        let mut command = std::process::Command::new(cluster.tools.program("etcd"));
        command.args(["grpc-proxy", "start", "--endpoints", &endpoints.join(",")]);
        command.args(["--listen-addr", &address, "--advertise-client-url", &address]);
        command.arg("--data-dir").arg(cluster.home().join("proxy"));
        command
            .stdin(std::process::Stdio::null())
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null());
        let process = command.spawn().unwrap();
        let endpoints = vec![Endpoint::parse(&address, false).unwrap()];
        GrpcProxy { process, profile: Profile { endpoints, ..cluster.profile() } }
    }
}

impl Drop for GrpcProxy {
    fn drop(&mut self) {
        self.process.kill().and_then(|()| self.process.wait()).unwrap();
    }
}

/// A member without a quota always has free space.
#[test]
#[ignore = "slow"]
fn disabled_quota_needs_no_space_recovery() {
    run_on_versions(&["3.6", "3.7"], |setup| {
        let flags = vec!["--quota-backend-bytes=-1".to_owned()];
        let cluster = TestCluster::start(
            setup.version,
            SandboxOptions { members: 1, flags, tls: false, ..SandboxOptions::default() },
        );
        let status = cluster.call("status", json!({})).unwrap();
        assert_eq!(status[0]["db_quota"], Json::Null, "{status}");
        let report = cluster.call("space recover", json!({ "dry_run": true })).unwrap();
        assert_eq!((&report["ok"], &report["refusals"]), (&json!(true), &json!([])), "{report}");
    });
    let cluster = TestCluster::start("3.6", without_tls(1));
    assert_eq!(cluster.call("status", json!({})).unwrap()[0]["db_quota"], 2_i64 << 30);
}
