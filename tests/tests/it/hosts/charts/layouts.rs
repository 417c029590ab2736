//! `profile init` finds the settings and the certificates, or names the flag that it needs.

use std::path::Path;

use etcdsh_tests::TestHome;
use etcdsh_tests::certs::CertValidity::Current;
use etcdsh_tests::certs::{CertAuthority, CertFiles};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::{StandInSet, build_container, build_secret, check_contains, refer_to_field};

const TLS: &str = "--listen-client-urls=https://0.0.0.0:2379 --cert-file=/pki/server.pem \
                   --key-file=/pki/server-key.pem --trusted-ca-file=/pki/clients.crt";

/// Checks that `profile init` writes a profile with these texts, with which a backup can be saved.
#[track_caller]
fn check_profile(set: &StandInSet, flags: &str, texts: &[&str]) {
    assert_eq!(set.init_profile(flags)["ok"], true);
    check_contains(&set.read_config(), texts);
    assert!(set.run_etcdsh("snapshot save saved.db").status.success());
    std::fs::remove_file(set.home.path().join("saved.db")).unwrap();
}

/// Checks that `profile init` fails and names a flag. Returns the flag with its value.
#[track_caller]
fn find_named_flag(set: &StandInSet, given: &str, flag: &str) -> String {
    let report = set.init_profile(given);
    assert_eq!(report["ok"], false);
    report["summary"].as_str().unwrap().split('`').find(|part| part.starts_with(flag)).unwrap().to_owned()
}

fn start_with_tls(home: TestHome, server: &CertFiles, clients: &CertAuthority) -> StandInSet {
    let format_flag = |name: &str, file: &Path| format!("--{name}={}", file.display());
    let tls = [
        format_flag("cert-file", &server.cert),
        format_flag("key-file", &server.key),
        format_flag("trusted-ca-file", &clients.write_cacert()),
        "--client-cert-auth".to_owned(),
    ];

    let own = clients.issue_client("etcdctl", Current);
    let client =
        [format_flag("cert", &own.cert), format_flag("key", &own.key), "--insecure-skip-tls-verify".to_owned()];
    StandInSet::start(home, 1, &tls, &client)
}

fn build_pod_secret(server: &CertFiles, clients: &CertAuthority, more: &[(&str, &Path)]) -> Json {
    let trusted = clients.write_cacert();
    let files = [("server.pem", &*server.cert), ("server-key.pem", &*server.key), ("clients.crt", &*trusted)];
    build_secret("certs", &[&files[..], more].concat())
}

#[test]
fn settings_come_from_variables_annotations_and_config_maps() {
    let set = StandInSet::start(TestHome::new(), 1, &[], &[]);
    let peer_urls = r#"peer_urls = ["http://etcd-0.peers:2380"]"#;
    let pod = refer_to_field("POD", "metadata.name");
    let name = json!({ "name": "ETCD_NAME", "value": "$(POD)" });
    let peer = json!({ "name": "ETCD_INITIAL_ADVERTISE_PEER_URLS", "value": "http://$(POD).peers:2380" });

    // Bitnami's chart, which those of APISIX and Milvus include, has only variables.
    set.write_set(json!({ "env": [pod, name, peer, { "name": "ETCD_DATA_DIR", "value": "/bitnami/etcd/data" }] }));
    check_profile(&set, "", &[peer_urls, r#"data_dir = "/bitnami/etcd/data""#]);

    // The manifest on etcd.io takes its Service from an annotation.
    let mut container = build_container("--initial-advertise-peer-urls=http://$(POD).$(SERVICE):2380");
    container["env"] = json!([pod, refer_to_field("SERVICE", "metadata.annotations['service']")]);
    set.write_set(container);
    check_profile(&set, "", &[peer_urls]);

    // Karmada's chart has the peer URLs only in the initial cluster.
    set.write_set(build_container("--initial-cluster etcd-0=http://etcd-0.peers:2380,etcd-01=http://other:2380"));
    check_profile(&set, "", &[peer_urls]);

    // groundhog2k's chart has the common variables in a ConfigMap.
    set.write_set(json!({ "env": [pod, name, peer], "envFrom": [{ "configMapRef": { "name": "common" } }] }));
    check_contains(&set.init_profile("").to_string(), &["data_dir"]);
    set.write_objects(
        "configmaps",
        json!([{ "metadata": { "name": "common" }, "data": { "ETCD_DATA_DIR": "/data/etcd" } }]),
    );
    check_profile(&set, "", &[peer_urls, r#"data_dir = "/data/etcd""#]);
}

/// As in vcluster's chart, ca.crt is another CA.
#[rstest]
#[case::cloudpirates(
    "$(POD).peers.db.svc.cluster.local",
    "*.peers.db.svc.cluster.local",
    "//etcd-0.peers.db.svc.cluster.local:"
)]
#[case::vcluster("$(POD).peers.db", "etcd-0.peers.db", "//etcd-0.peers.db:")]
#[case::karmada("client.db.svc.example.test", "*.peers.db.svc.example.test", "//etcd-0.peers.db.svc.example.test:")]
#[case::only_a_service("$(POD).peers", "client.db.svc", r#"server_name = "client.db.svc""#)]
fn name_and_ca_fit_the_certificate(#[case] advertised: &str, #[case] covered: &str, #[case] expected: &str) {
    let home = TestHome::new();
    let authority = CertAuthority::new(home.path(), "etcd", Current);
    let other = CertAuthority::new(home.path(), "kubernetes", Current).write_cacert();
    let server = authority.issue_member("server", &["localhost", "*.db.svc", covered], Current);

    let set = start_with_tls(home, &server, &authority);
    set.write_set(build_container(&format!("{TLS} --advertise-client-urls=https://{advertised}:2379")));
    set.write_objects("secrets", json!([build_pod_secret(&server, &authority, &[("ca.crt", &other)])]));

    check_profile(&set, "", &[expected, "certs/clients.crt", "certs/server.pem"]);
}

#[test]
fn servers_and_clients_have_different_cas() {
    let home = TestHome::new();
    let servers = CertAuthority::new(home.path(), "servers", Current);
    let clients = CertAuthority::new(home.path(), "clients", Current);
    let server = servers.issue_server("server", &["*.peers.db.svc"], Current);
    let probe = clients.issue_client("probe", Current);
    let set = start_with_tls(home, &server, &clients);
    set.write_set(build_container(TLS));

    set.write_objects("secrets", json!([build_pod_secret(&server, &clients, &[])]));
    find_named_flag(&set, "", "--tls-secret");

    let signer = servers.write_cacert();
    let more = [("signer.pem", &*signer), ("probe.crt", &*probe.cert), ("probe.key", &*probe.key)];
    set.write_objects("secrets", json!([build_pod_secret(&server, &clients, &more)]));
    check_profile(&set, "", &["certs/signer.pem", "certs/probe.key"]);
}

/// As in Kamaji's chart, only root has permissions, and the pods do not have its certificate.
#[test]
fn certificate_without_permissions_needs_that_of_root() {
    let home = TestHome::new();
    let authority = CertAuthority::new(home.path(), "etcd", Current);
    let server = authority.issue_member("server", &["*.peers.db.svc"], Current);
    let root = authority.issue_client("root", Current);
    let set = start_with_tls(home, &server, &authority);
    for line in ["user add root --no-password", "auth enable"] {
        set.run_etcdctl(line).unwrap();
    }
    set.write_set(build_container(TLS));

    let of_pods = build_pod_secret(&server, &authority, &[]);
    set.write_objects("secrets", json!([of_pods]));
    find_named_flag(&set, "", "--tls-secret");

    set.write_objects(
        "secrets",
        json!([of_pods, build_secret("admin", &[("tls.crt", &root.cert), ("tls.key", &root.key)])]),
    );
    check_profile(&set, "--tls-secret admin", &["admin/tls.key"]);
}

#[test]
fn missing_password_is_named() {
    let set = StandInSet::start(TestHome::new(), 1, &[], &[]);
    for line in ["user add root:secret", "auth enable"] {
        set.run_etcdctl(line).unwrap();
    }
    set.write_set(build_container(""));

    find_named_flag(&set, "", "--password-secret");
}

#[test]
fn each_pod_with_auto_tls_gets_a_pin() {
    let set =
        StandInSet::start(TestHome::new(), 2, &["--auto-tls".to_owned()], &["--insecure-skip-tls-verify".to_owned()]);
    set.write_set(build_container("--auto-tls --listen-client-urls=https://0.0.0.0:2379"));

    let flag = find_named_flag(&set, "", "--tls-pin");
    let (only_first, _) = flag.split_once(',').unwrap();
    assert_eq!(find_named_flag(&set, only_first, "--tls-pin"), flag);
    check_profile(&set, &flag, &["tls_pin"]);
}
