//! A client that runs for days: it picks up renewed certificates, and causes no failed requests in etcd's metrics.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_core::profile::{Profile, SecretText, TlsSettings, UserCredentials};
use etcdsh_core::rpc::{Cluster, Node};
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::certs::{CertAuthority, CertValidity};
use etcdsh_tests::with_tls;
use etcdsh_tests::{TestCluster, record_rpc_calls, shared_runner, wait_until};

/// Reads the status, and returns `ok` or the code of the error.
fn read_status(client: &Cluster, deadline: Instant) -> &'static str {
    let ask = |node: Arc<Node>| async move { node.member_status(deadline).await };
    shared_runner().block_on(client.read_any(deadline, ask)).map_or_else(|error| error.code(), |_| "ok")
}

fn copy(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    std::fs::write(to, std::fs::read(from).unwrap()).unwrap();
}

#[test]
fn new_connection_uses_renewed_files_and_ignores_incomplete_ones() {
    let cluster = TestCluster::start("3.6", SandboxOptions { tls: true, auth: false, ..with_tls(1) });
    let home = cluster.home();
    let valid = cluster.profile().tls;
    let other = CertAuthority::new(home, "other", CertValidity::Current);
    let cacert = other.write_cacert();
    let files = other.issue_client("client", CertValidity::Current);
    let next = other.issue_client("next", CertValidity::Current);
    let tls = TlsSettings {
        cacert: Some(cacert.clone()),
        cert: Some(files.cert.clone()),
        key: Some(files.key.clone()),
        ..TlsSettings::default()
    };
    let client = Cluster::new(Profile { tls, ..cluster.profile() }).unwrap();
    let reconnect = || {
        client.close_connections();
        read_status(&client, client.call_deadline())
    };
    assert_eq!(reconnect(), "tls_unknown_authority");
    copy(valid.cacert.unwrap(), &cacert);
    let rejected = reconnect();
    assert!(!["ok", "tls_unknown_authority"].contains(&rejected), "{rejected}");
    copy(valid.cert.unwrap(), &files.cert);
    copy(valid.key.unwrap(), &files.key);
    assert_eq!(reconnect(), "ok");

    // The next renewal, step by step.
    std::fs::write(&cacert, "-----BEGIN CERTIFICATE-----\nMII").unwrap();
    copy(&next.cert, &files.cert);
    assert_eq!(reconnect(), "ok");
    std::fs::write(&files.key, "").unwrap();
    assert_eq!(reconnect(), "ok");
    std::fs::remove_file(&files.key).unwrap();
    assert_eq!(reconnect(), "ok");
    copy(&next.key, &files.key);
    assert_eq!(reconnect(), rejected);
}

#[test]
fn watched_connection_ends_with_a_restart_and_not_with_a_late_response() {
    for (version, tls) in [("3.5", true), ("3.6", false)] {
        let cluster = TestCluster::start(version, SandboxOptions { tls, auth: false, ..with_tls(1) });
        let client = Cluster::new(cluster.profile()).unwrap();
        assert_eq!(read_status(&client, client.call_deadline()), "ok");
        let has_ended = client.node(&client.profile().endpoints[0]).unwrap().watch_connection();
        cluster.pause("infra1");
        assert_eq!(read_status(&client, Instant::now() + Duration::from_millis(300)), "timeout");
        cluster.resume("infra1");
        assert_eq!(read_status(&client, client.call_deadline()), "ok");
        assert!(!has_ended());
        cluster.call("sandbox break", serde_json::json!({ "member": "infra1", "how": "restarted" })).unwrap();
        wait_until("the connection has ended", || has_ended().then_some(()).ok_or_else(String::new));
    }
}

#[test]
fn user_of_a_cluster_without_authentication_logs_in_once() {
    let cluster = TestCluster::start("3.6", SandboxOptions { tls: false, auth: false, ..with_tls(1) });
    let user = UserCredentials { name: "ann".to_owned(), password: SecretText::new("word".to_owned()) };
    let client = Cluster::new(Profile { user: Some(user), ..cluster.profile() }).unwrap();
    let ((), calls) = record_rpc_calls(cluster.member("infra1").client_url(), || {
        assert_eq!(read_status(&client, client.call_deadline()), "ok");
        cluster.pause("infra1");
        assert_eq!(read_status(&client, Instant::now() + Duration::from_millis(300)), "timeout");
        cluster.resume("infra1");
        client.close_connections();
        assert_eq!(read_status(&client, client.call_deadline()), "ok");
    });
    assert_eq!(calls.iter().filter(|method| *method == "Authenticate").count(), 1, "{calls:?}");
}

#[test]
fn auth_status_has_the_revision_of_users_and_roles() {
    for (minor, has_auth) in [("3.5", false), ("3.6", true)] {
        let cluster = TestCluster::start(minor, SandboxOptions { tls: false, auth: has_auth, ..with_tls(1) });
        let client = Cluster::new(cluster.profile()).unwrap();
        let node = client.node(&client.seed_endpoints()[0]).unwrap();
        let read = || shared_runner().block_on(node.read_auth_status(client.call_deadline())).unwrap();
        let (is_enabled, revision) = read();
        cluster.run_etcdctl(&["role", "add", "reader"]);
        assert_eq!((is_enabled, read()), (has_auth, (has_auth, revision + 1)));
    }
}
