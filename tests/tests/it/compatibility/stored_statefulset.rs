//! `tests/stored/8aea351b/statefulset/` has the profile that `profile init --statefulset` wrote for three pods with TLS
//! and a password, and the journal of a `put` with that profile. A stand-in for kubectl served the recorded objects
//! `tls-auth-ordered`, with other ports.

use base64::prelude::{BASE64_STANDARD, Engine};
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{TestCaller, TestCluster, get_column};
use serde_json::json;

use super::stored_files::{copy_dir, find_stored};

const PODS: [&str; 3] = ["etcd-0", "etcd-1", "etcd-2"];

fn name_host(pod: &str) -> String {
    format!("{pod}.etcd.t1.svc.cluster.local")
}

fn copy_stored_home() -> TestCaller {
    let user = TestCaller::new();
    copy_dir(&find_stored("8aea351b", "statefulset/config"), &user.dirs.config);
    copy_dir(&find_stored("8aea351b", "statefulset/state"), &user.dirs.state);
    user
}

/// Writes a kubectl that has the credentials of a cluster as Secrets, and forwards each pod to its only member.
fn write_kubectl(user: &TestCaller, cluster: &TestCluster) {
    let profile = cluster.profile();
    let port = profile.endpoints[0].port();
    let password = BASE64_STANDARD.encode(profile.user.as_ref().unwrap().password.expose_secret());
    let encode = |name: &str| BASE64_STANDARD.encode(std::fs::read(cluster.sandbox.directory().join(name)).unwrap());
    let tls = json!({ "ca.crt": encode("ca/ca.crt"), "tls.crt": encode("certs/client.crt"), "tls.key": encode("certs/client.key") });
    let secrets = json!({ "items": [
        { "metadata": { "name": "etcd-member" }, "data": tls },
        { "metadata": { "name": "etcd-root" }, "data": { "password": password } },
    ] });

    let script = format!(
        r#"#!/bin/sh
[ "$KUBECONFIG $1 $2" = "/home/operator/.kube/config --context=prod --namespace=t1" ] || exit 1
case "$*" in
*" secrets etcd-member etcd-root") echo '{secrets}' ;;
*" port-forward "*" pod/etcd-"[012]" :12379") echo "Forwarding from 127.0.0.1:{port} -> 12379"; exec sleep 600 ;;
*) exit 1 ;;
esac
"#
    );
    let bin = user.test_home().bin();
    std::fs::create_dir_all(&bin).unwrap();
    write_program(&bin.join("kubectl"), &script);
}

#[test]
fn statefulset_profile_of_8aea351b_has_the_same_meaning() {
    let profile = copy_stored_home().profile(&[]).unwrap();
    let set = profile.statefulset().unwrap();
    assert_eq!(set.access_image, "registry.example/debian:12-slim");
    assert_eq!((set.members.len(), profile.endpoints.len()), (3, 3));

    for (pod, endpoint) in PODS.into_iter().zip(&profile.endpoints) {
        let member = &set.members[pod];
        assert_eq!(set.find_pod(endpoint), Some(pod));
        assert_eq!(member.pod, pod);
        assert_eq!(member.data_dir.as_deref(), Some("/data"));
        assert_eq!(member.wal_dir.as_deref(), Some("/data/wal"));
        assert_eq!(member.peer_urls, Some(vec![format!("https://{}:12380", name_host(pod))]));
    }
}

#[test]
fn statefulset_profile_of_8aea351b_reaches_its_pods_and_its_journals() {
    let options = SandboxOptions { members: 1, auth: true, ..SandboxOptions::default() };
    let cluster = TestCluster::start("3.6", options);
    cluster.call("cert renew", json!({ "add_san": PODS.map(name_host) })).unwrap();
    cluster.run_etcdctl(&["put", "/key", "v"]);

    let user = copy_stored_home();
    write_kubectl(&user, &cluster);
    let profile = user.profile(&[("timeout", "60s"), ("connect_timeout", "60s")]).unwrap();
    user.call(&profile, "delete", json!({ "key": "/key" })).unwrap();
    assert_eq!(cluster.run_etcdctl(&["get", "/key"]), "");

    // With another hash in the name of its state directory, a recovery would miss the earlier records.
    assert_eq!(std::fs::read_dir(user.dirs.state.join("statefulsets")).unwrap().count(), 1);
    let runs = user.call(&profile, "change list", json!({})).unwrap();
    assert_eq!(get_column(&runs, "state"), ["done"; 2], "{runs}");
}
