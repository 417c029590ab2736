//! What API servers store and accept beyond the usual case.

use etcdsh_tests::{TestCluster, without_tls};
use serde_json::{Value as Json, json};

use crate::data::edits::put_many;
use crate::data::kube::{encode_field, encode_object, put_value};
use crate::data::rights::CliUser;

#[test]
fn rare_stores_and_values_are_understood() {
    let cluster = &TestCluster::start("3.6", without_tls(1));
    let user = &CliUser(cluster, "");
    put_value(cluster, "/registry/events/a/e", &encode_object("v1", "Event", &[(1, "e")], b""));
    user.run("snapshot save events.db");
    for line in ["kube list events", "kube list", "kube list events --db events.db", "kube usage"] {
        assert_eq!(user.read_column(line, "kind"), json!(["Event"]), "{line}");
    }
    // Without TLS, no user helps an API server.
    for name in ["root", "kube-apiserver"] {
        user.run(&format!("user add {name} --no-password"));
        user.run(&format!("user grant {name} root"));
    }
    user.fail("auth enable --allow login_unverified", "kubernetes_access");
    check_stored_forms(user);
    check_encrypted(user);
    check_manifests(user);
    check_other_manifests(user);
    check_search(user);
    cluster.run_etcdctl(&["del", "--prefix", "/"]);
    put_value(cluster, "/kubernetes.io/namespaces/kube-system", b"x");
    for (kind, path) in [
        ("oauthclients", "oauth/clients"),
        ("OAuthAccessToken", "oauth/accesstokens"),
        ("oauthauthorizetokens", "oauth/authorizetokens"),
        ("oauthclientauthorizations.oauth.openshift.io", "oauth/clientauthorizations"),
        ("identities", "useridentities"),
    ] {
        let key = format!("/openshift.io/{path}/a");
        put_value(cluster, &key, b"x");
        assert_eq!(user.read_column(&format!("kube list {kind}"), "key"), json!([key]));
    }
    assert_eq!(user.read_column("kube usage --by namespace", "namespace"), json!([null]));
}

fn check_stored_forms(user: &CliUser<'_>) {
    let key = "/registry/configmaps/default/a";
    for (value, stored) in [
        ("# by hand\r\napiVersion: v1\r\nkind: X\r\nkind: ConfigMap\r\n---\r\nother: 1", "yaml"),
        ("{apiVersion: v1, kind: ConfigMap}", "yaml"),
        ("eyJhcGlWZXJzaW9uIjoidjEi\nLCJraW5kIjoiQ29uZmlnTWFwIn0=\n", "base64"),
        ("azhzAAoPCgJ2MRIJQ29uZmlnTWFw", "base64"),
        (r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"labels":7}}"#, "json"),
    ] {
        put_value(user.0, key, value.as_bytes());
        assert_eq!(user.read_column("kube list cm", "stored"), json!([stored]), "{value}");
        assert_eq!(user.run("kube get cm a")["kind"], "ConfigMap");
        user.fail(&format!("kube repair {key}"), "object_readable");
    }
    for value in ["b29wcw==", "kind: ConfigMap", "apiVersion: v1\nkind: [", r#"{"apiVersion":"v1","kind":"ConfigMap""#]
    {
        put_value(user.0, key, value.as_bytes());
        assert_eq!(user.read_column("kube list cm", "stored"), json!(["unreadable"]), "{value}");
    }
    put_value(user.0, key, br#"{"n":100000000000000000000}"#);
    assert_eq!(user.type_line("kube get cm a").stdout.trim(), r#"{"n":100000000000000000000}"#);
    assert_eq!(user.run("kube list ip"), json!([]));
    for (version, kind, resource) in [
        ("certificates.k8s.io/v1beta1", "PodCertificateRequest", "podcertificaterequests"),
        ("networking.k8s.io/v1alpha1", "ClusterCIDR", "clustercidrs"),
        ("resource.k8s.io/v1alpha1", "ResourceClaim", "resourceclaims"),
        ("resource.k8s.io/v1alpha2", "ResourceClaim", "resourceclaims"),
        ("scheduling.k8s.io/v1alpha1", "Workload", "workloads"),
        ("scheduling.k8s.io/v1alpha2", "Workload", "workloads"),
    ] {
        put_value(
            user.0,
            &format!("/registry/{resource}/a"),
            &encode_object(version, kind, &[], &encode_field(2, b"")),
        );
        let object = user.run(&format!("kube get {kind} a"));
        assert!(object["spec"].is_object() && object["spec"].get("pkixPublicKey").is_none(), "{object}");
    }
}

fn check_encrypted(user: &CliUser<'_>) {
    let key = "/registry/secrets/default/a";
    put_value(user.0, key, b"k8s:enc:aescbc:v1:key1:\xff:");
    put_value(user.0, "/registry/secrets/default/b", b"k8s:enc:kms:v2:vault:\xff");
    user.run("snapshot save secrets.db");
    for (delete, restore) in [
        (("kube get secret a", "object_encrypted"), ("kube get secret a --db secrets.db", "object_encrypted")),
        ((&format!("kube repair {key}"), "object_readable"), (&format!("undelete {key}"), "kubernetes_key")),
        (
            (&format!("delete {key}"), "kubernetes_key"),
            (&format!("undelete {key} --snapshot secrets.db"), "kubernetes_key"),
        ),
    ] {
        user.follow(&user.fail(delete.0, delete.1));
        user.follow(&user.fail(restore.0, restore.1));
        assert_eq!(user.read_column("kube list secrets", "encryption_key"), json!(["key1", "vault"]));
    }
}

/// Stores an object, and returns its manifest and the warnings.
fn read_manifest(user: &CliUser<'_>, version: &str, kind: &str, mut object: Json) -> (Json, String) {
    (object["apiVersion"], object["kind"]) = (version.into(), kind.into());
    let key = format!("/registry/{}/m", etcdsh_core::kube::storage_key::resource_of_kind(kind));
    put_value(user.0, &key, object.to_string().as_bytes());
    let output = user.type_line(&format!("kube get {kind} m --manifest"));
    (output.parse_json(), output.stderr)
}

fn check_manifests(user: &CliUser<'_>) {
    let annotations =
        json!({ "pv.kubernetes.io/bind-completed": "yes", "pv.kubernetes.io/bound-by-controller": "yes", "own": "1" });
    let metadata = json!({ "annotations": annotations });
    let left = json!({ "annotations": { "own": "1" } });
    let read_claim = || {
        read_manifest(
            user,
            "v1",
            "PersistentVolumeClaim",
            json!({ "metadata": metadata, "spec": { "volumeName": "m" } }),
        )
    };
    let (claim, warning) = read_claim();
    assert_eq!((&claim["metadata"], &claim["spec"]["volumeName"]), (&left, &json!("m")));
    assert!(warning.contains("volume m does not exist"), "{warning}");
    assert_eq!(read_manifest(user, "v1", "PersistentVolume", json!({ "metadata": metadata })).0["metadata"], left);
    assert!(read_claim().1.contains("Released"));

    let token = json!({
        "type": "kubernetes.io/service-account-token", "data": { "token": "b2xk", "namespace": "YQ==" },
        "metadata": { "annotations": { "kubernetes.io/service-account.uid": "u", "own": "1" } },
    });
    let (secret, _) = read_manifest(user, "v1", "Secret", token);
    assert_eq!((&secret["metadata"], &secret["data"]), (&left, &json!({ "namespace": "YQ==" })));
    assert_eq!(read_manifest(user, "v1", "Secret", json!({ "data": { "token": "b2xk" } })).0["data"]["token"], "b2xk");
    let pod = json!({ "spec": { "containers": [], "ephemeralContainers": [{}], "priority": 0 } });
    assert_eq!(read_manifest(user, "v1", "Pod", pod).0["spec"], json!({ "containers": [] }));
}

fn check_other_manifests(user: &CliUser<'_>) {
    let ports = [1, 2, 3].map(|port| json!({ "port": port, "nodePort": 30_000 + port }));
    let service = json!({
        "metadata": {
            "annotations": { "kubectl.kubernetes.io/last-applied-configuration": json!({ "spec": { "ports": [ports[1]] } }).to_string() },
            "managedFields": [{ "fieldsV1": { "f:spec": { "f:ports": { r#"k:{"port":3,"protocol":"TCP"}"#: { "f:nodePort": {} } } } } }],
        },
        "spec": { "clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7"], "healthCheckNodePort": 30_009, "ports": ports },
    });
    let (manifest, warning) = read_manifest(user, "v1", "Service", service.clone());
    assert_eq!(manifest["spec"], json!({ "ports": [{ "port": 1 }, ports[1], ports[2]] }));
    assert!(warning.contains("10.96.0.7") && warning.contains("30001"), "{warning}");
    assert_eq!(read_manifest(user, "example.com/v1", "Service", service.clone()).0["spec"], service["spec"]);
    let headless = json!({ "clusterIP": "None", "clusterIPs": ["None"] });
    assert_eq!(read_manifest(user, "v1", "Service", json!({ "spec": headless })).0["spec"], headless);

    let schema = json!({ "openAPIV3Schema": { "properties": { "spec": { "type": "object" } } } });
    let old = json!({ "spec": { "preserveUnknownFields": true, "version": "v1", "validation": schema } });
    let (definition, _) = read_manifest(user, "apiextensions.k8s.io/v1beta1", "CustomResourceDefinition", old);
    let mut open = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    open["properties"] = json!({ "spec": open });
    assert_eq!(definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"], open);
    assert_eq!(definition["spec"].get("preserveUnknownFields"), None);
    for kind in ["Ingress", "IngressClass"] {
        assert!(read_manifest(user, "networking.k8s.io/v1beta1", kind, json!({})).1.contains("kubectl convert"));
        assert_eq!(read_manifest(user, "networking.k8s.io/v1", kind, json!({})).1, "");
    }
}

/// A storage prefix is found behind large directories with near and far names, and in a list.
fn check_search(user: &CliUser<'_>) {
    for directory in ["a08", "a09", "a10", "b", "x", "x-y", "y/apis"] {
        put_many(user.0, &format!("/t/{directory}/"), 30);
    }
    user.run("delete --prefix /t/ --expect 210 --dry-run");
    for directory in ["a09", "a10", "b", "x", "x-y", "y"] {
        let landmark = format!("/t/{directory}/namespaces/kube-system");
        put_value(user.0, &landmark, b"x");
        user.fail("delete --prefix /t/ --expect 211", "kubernetes_key");
        user.0.run_etcdctl(&["del", &landmark]);
    }
    put_value(user.0, "/t/b/namespaces/kube-system", b"x");
    user.fail("delete --keys /t/a08/00001 --keys /t/b/00001 --allow kubernetes_key", "kubernetes_key");
}
