//! Clusters whose members are all stopped. Their data is kept, and `rolling-restart` starts them.

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{
    ETCD_VERSIONS, TestCluster, get_column, get_row, run_on_versions, select_versions, wait_until, without_tls,
};
use serde_json::json;

use super::blocking_host::BlockingHost;
use super::hosted_cluster::HostedCluster;

/// Stops all members with their host drivers.
fn stop_all_members(fleet: &HostedCluster) {
    std::thread::scope(|scope| {
        for name in fleet.member_names() {
            let host = BlockingHost::new(&fleet.profile(), &fleet.cluster.dirs, name).unwrap();
            scope.spawn(move || host.stop().unwrap());
        }
    });
}

#[test]
#[ignore = "slow"]
fn stopped_members_are_started_and_not_replaced_by_an_older_snapshot() {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| {
        let fleet = HostedCluster::start_for_version(&setup, 1);
        fleet.cluster.run_etcdctl(&["put", "k", "old"]);
        let file = fleet.cluster.home().join("backup.db");
        fleet.call("snapshot save", json!({ "path": file })).unwrap();
        (0..5).for_each(|round| drop(fleet.cluster.run_etcdctl(&["put", "k", &round.to_string()])));
        stop_all_members(&fleet);

        for dry_run in [true, false] {
            let args = json!({ "file": file, "dry_run": dry_run });
            let error = fleet.call("restore cluster", args).unwrap_err();
            assert_eq!((error.code(), error.argument_name()), ("newer_data", Some("file")), "{error:?}");
        }
        let args = json!({ "file": file, "dry_run": true, "allow": ["newer_data"] });
        assert_eq!(fleet.call("restore cluster", args).unwrap()["executed"], false);

        let health = fleet.call("health", json!({})).unwrap();
        assert_eq!(
            get_column(&health, "name"),
            ["infra1", "infra2", "infra3"].map(|name| json!(name)).iter().collect::<Vec<_>>()
        );
        assert!(get_column(&health, "verdict").iter().all(|verdict| **verdict == "down"), "{health}");
        let quorum = fleet.call("quorum", json!({})).unwrap();
        assert_eq!((&quorum["verdict"], &quorum["voters"]), (&json!("no_quorum"), &json!(3)), "{quorum}");
        let error = fleet.call("member list", json!({})).unwrap_err();
        assert!(error.help().is_some_and(|help| help.contains("`cluster recover`")), "{error:?}");

        let dry = fleet.call("rolling-restart", json!({ "dry_run": true })).unwrap();
        assert_eq!(
            (&dry["ok"], get_column(&dry["plan"], "step").len(), fleet.process_ids().len()),
            (&json!(true), 3, 0),
            "{dry}"
        );
        let started = fleet.call("rolling-restart", json!({})).unwrap();
        assert_eq!((&started["ok"], &started["after"]["verdict"]), (&json!(true), &json!("healthy")), "{started}");
        assert_eq!(fleet.cluster.run_etcdctl(&["get", "k", "--print-value-only"]), "4\n");
    });
}

/// A killed member has its last writes in the WAL. Its database may lack them.
#[test]
fn writes_of_a_killed_member_are_newer_too() {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { members: 1, ..setup.options });
        cluster.run_etcdctl(&["put", "k", "old"]);
        let file = cluster.home().join("backup.db");
        cluster.call("snapshot save", json!({ "path": file })).unwrap();
        let args = json!({ "file": file, "dry_run": true });
        cluster.kill(&["infra1"]);
        cluster.call("restore cluster", args.clone()).unwrap();
        cluster.call("rolling-restart", json!({})).unwrap();
        cluster.run_etcdctl(&["put", "k", "new"]);
        cluster.kill(&["infra1"]);
        let error = cluster.call("restore cluster", args).unwrap_err();
        assert_eq!(error.code(), "newer_data", "{error:?}");
        cluster.call("rolling-restart", json!({ "members": ["infra1"] })).unwrap();
        assert_eq!(cluster.run_etcdctl(&["get", "k", "--print-value-only"]), "new\n");
    });
}

#[test]
fn member_without_its_data_is_not_started() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.put_on_all_members("k", "v");
    cluster.kill(&["infra1", "infra2", "infra3"]);
    cluster.wipe("infra3");
    let error = cluster.call("rolling-restart", json!({ "members": ["infra3"] })).unwrap_err();
    assert_eq!(error.code(), "data_missing", "{error:?}");
    // No member is started while a restore holds the lock of this host.
    let lock = std::fs::File::create(cluster.caller.dirs.state.join("restore.lock")).unwrap();
    lock.lock().unwrap();
    assert_eq!(cluster.call("rolling-restart", json!({})).unwrap_err().code(), "restore_in_progress");
    lock.unlock().unwrap();
    // The others are a quorum without it.
    let started = cluster.call("rolling-restart", json!({})).unwrap();
    assert_eq!((&started["ok"], get_column(&started["steps"], "step").len()), (&json!(true), 2), "{started}");
    let id = cluster.call("change list", json!({})).unwrap()[0]["id"].take();
    let run = cluster.call("change show", json!({ "id": id })).unwrap();
    assert_eq!(get_column(&run["steps"], "step"), ["start_member"; 2], "{run}");
    assert_eq!(get_column(&run["steps"], "outcome"), ["done"; 2], "{run}");
    let health = cluster.call("health", json!({})).unwrap();
    assert_eq!(["infra1", "infra3"].map(|name| &get_row(&health, name)["verdict"]), ["healthy", "down"], "{health}");
}

/// Copies of one machine's certificates on the others prevent a quorum. Only the logs of the members show the reason.
#[test]
fn health_names_rejected_peer_certificates() {
    run_on_versions(select_versions("3.6", &["3.4", "3.6"]), |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { tls: true, ..setup.options });
        let all = ["infra1", "infra2", "infra3"];
        cluster.kill(&all);
        // Peers reject a client certificate of a server.
        let certs = cluster.member("infra1").data_dir().with_file_name("certs");
        for (name, kind) in all.iter().flat_map(|name| [(name, "crt"), (name, "key")]) {
            std::fs::copy(certs.join(format!("client.{kind}")), certs.join(format!("{name}.{kind}"))).unwrap();
        }
        cluster.call("sandbox restart", json!({ "wait": "0s" })).unwrap();
        wait_until("infra1 has logged a rejected peer", || {
            let log = std::fs::read_to_string(cluster.sandbox.directory().join("logs/infra1.log")).unwrap();
            if log.contains("bad certificate") || log.contains("x509: ") { Ok(()) } else { Err(log) }
        });
        let health = cluster.call("health", json!({})).unwrap();
        let infra1 = get_row(&health, "infra1");
        assert!(infra1["error"].to_string().contains("certificate") && infra1["verdict"] != "healthy", "{health:#}");
    });
}
