//! `cert issue` and `member put-file`, with their undo, and peer URLs in `setting set`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use etcdsh_core::rpc::CertificateFacts;
use etcdsh_tests::certs::{CertAuthority, CertValidity, set_expiry};
use etcdsh_tests::{ProgramOutput, get_column, get_row, with_tls, without_tls};
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}

fn read_mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

fn undo(fleet: &HostedCluster, report: &Json) -> etcdsh_core::Result<Json> {
    fleet.call("change undo", json!({ "id": report["change_id"] }))
}

#[test]
fn files_are_written_together_and_put_back() {
    let fleet = HostedCluster::start("3.6", without_tls(1), HostKind::Unit);
    let home = fleet.cluster.home();
    for (path, text) in [("a.conf", "new"), ("b.key", "-----BEGIN PRIVATE KEY-----"), ("real/a.conf", "old")] {
        fleet.cluster.write_file(path, text);
    }
    let (old, new) = (home.join("real/a.conf"), home.join("host/b.key"));
    std::fs::create_dir(home.join("host")).unwrap();
    std::os::unix::fs::symlink(&old, home.join("host/a.conf")).unwrap();
    std::fs::set_permissions(&old, PermissionsExt::from_mode(0o440)).unwrap();

    let to = format!("{}/host/", home.display());
    let put = |files: Json, dry_run: bool| {
        fleet.call("member put-file", json!({ "member": "infra1", "files": files, "to": [to], "dry_run": dry_run }))
    };
    assert_eq!(put(json!(["a.conf", "missing"]), false).unwrap_err().code(), "file_unreadable");
    assert_eq!(put(json!(["a.conf", "b.key"]), true).unwrap()["would_change"], true);
    assert!(read(&old) == "old" && !new.exists());

    let report = put(json!(["a.conf", "b.key"]), false).unwrap();
    assert_eq!((&*read(&old), read_mode(&old), read_mode(&new)), ("new", 0o440, 0o600));
    assert!(!read(Path::new(report["journal"].as_str().unwrap())).contains("PRIVATE"));
    assert_eq!(put(json!(["a.conf", "b.key"]), false).unwrap()["changed"], false);

    std::fs::write(&new, "edited").unwrap();
    assert_eq!(undo(&fleet, &report).unwrap_err().code(), "disk_changed");
    std::fs::copy(home.join("b.key"), &new).unwrap();
    undo(&fleet, &report).unwrap();
    assert!(read(&old) == "old" && !new.exists());
}

#[test]
fn members_get_new_keys_only_from_a_ca_that_all_trust() {
    let fleet = HostedCluster::start("3.6", with_tls(3), HostKind::Unit);
    let home = fleet.cluster.home();
    let certs = fleet.cluster.sandbox.directory().join("certs");
    let ca_key = certs.with_file_name("ca/ca.key");
    let (key, processes) = (certs.join("infra2.key"), fleet.process_ids());
    let before = read(&key);

    let foreign = fleet.call("cert issue", json!({ "ca": "other", "create_ca": true })).unwrap_err();
    assert!(foreign.code() == "cert_invalid" && !home.join("other").exists(), "{foreign:?}");
    let half = json!({ "member": "infra2", "files": [certs.join("infra1.crt")], "to": [certs.join("infra2.crt")] });
    assert_eq!(fleet.call("member put-file", half).unwrap_err().code(), "cert_invalid");
    assert_eq!(fleet.call("cert issue", json!({})).unwrap()["changed"], false);

    let report = fleet.call("cert issue", json!({ "force": true, "ca_key": ca_key, "add_san": ["db.test"] })).unwrap();
    assert_ne!(read(&key), before);
    assert!(fleet.call("cert list", json!({})).unwrap().to_string().contains("db.test"));
    fleet.cluster.run_etcdctl_on("infra2", &["get", "k"]);

    undo(&fleet, &report).unwrap();
    assert_eq!((read(&key), fleet.process_ids()), (before, processes));

    for name in ["a.test", "b.test"] {
        fleet.call("cert issue", json!({ "members": ["infra2"], "dir": certs, "add_san": [name] })).unwrap();
    }
    let names = CertificateFacts::parse_pem(&read(&certs.join("infra2.crt"))).remove(0).names;
    assert!(names.ends_with(&["a.test".into(), "b.test".into()]), "{names:?}");
}

#[test]
fn change_is_refused_only_for_a_fault_that_it_adds() {
    let fleet = HostedCluster::start("3.6", with_tls(3), HostKind::Unit);
    let certs = fleet.cluster.sandbox.directory().join("certs");
    let (ca, own) = (certs.with_file_name("ca/ca.crt"), certs.join("infra2.crt"));
    let with_key = read(&ca) + &read(&ca.with_extension("key"));
    let expired = set_expiry(&(read(&own) + &with_key), -60);
    let put = |to: &Path, value: &str| json!({ "member": "infra2", "to": [to], "value": value });
    let set = |setting: &str| json!({ "settings": [setting], "allow": ["setting_not_tuning"] });

    for (operation, args, cause) in [
        ("member put-file", put(&own, &expired), "is valid only from"),
        ("member put-file", put(&own, &(read(&own).trim_end().to_owned() + &read(&ca))), "no certificate"),
        ("member put-file", put(&ca, &with_key), "is no certificate"),
        ("setting set", set("peer-cert-allowed-cn=other"), "lacks the common name"),
        ("setting set", set("peer-crl-file=/none"), "does not exist"),
        ("member update", json!({ "member": "infra2", "peer_urls": ["https://127.0.0.9:1"] }), "for the name"),
    ] {
        let error = fleet.call(operation, args).unwrap_err();
        assert!(error.code() == "cert_invalid" && error.to_string().contains(cause), "{error:?}");
    }

    std::fs::write(&own, &expired).unwrap();
    assert_eq!(fleet.call("member put-file", put(&own, &(expired + &read(&ca)))).unwrap()["changed"], true);
    fleet.call("cert issue", json!({})).unwrap();
    fleet.cluster.run_etcdctl_on("infra2", &["get", "k"]);
}

/// The members connect from 127.0.0.1, which their certificates lack. One direction is enough for a link, so only the
/// second member loses a peer.
#[test]
fn peer_url_that_breaks_a_link_is_taken_back() {
    let fleet = HostedCluster::start_with_env_files("3.6", 3);
    let home = fleet.cluster.home();
    let ca = CertAuthority::new(home, "ca", CertValidity::Current);
    let files = ca.issue_member("peer", &["127.0.0.11", "127.0.0.12"], CertValidity::Current);
    let set = |settings: Vec<String>, members: Json| {
        let args = json!({ "settings": settings, "members": members, "allow": ["setting_not_tuning"], "settle": "0s" });
        fleet.call("setting set", args)
    };

    let paths = [("cert", files.cert), ("key", files.key), ("trusted-ca", ca.write_cacert())];
    let settings = paths.iter().map(|(name, path)| format!("peer-{name}-file={}", path.display())).collect();
    set(settings, json!(["infra1", "infra2", "infra3"])).unwrap();
    fleet.call("leader move", json!({ "member": "infra3" })).unwrap();
    let switch = |name: &str| {
        let url = fleet.peer_url(name).replace("http://127.0.0.1", &format!("https://127.0.0.1{}", &name[5..]));
        set(vec![format!("listen-peer-urls={url}"), format!("initial-advertise-peer-urls={url}")], json!([name]))
    };
    switch("infra1").unwrap();

    let error = switch("infra2").unwrap_err();

    assert_eq!(error.code(), "peer_link_down", "{error:?}");
    let members = fleet.call("member list", json!({})).unwrap();
    assert_eq!(get_row(&members, "infra2")["peer_urls"], json!([fleet.peer_url("infra2")]), "{error:?}");
    fleet.kill("infra3");
    etcdsh_tests::wait_until("the other two accept a write", || {
        fleet.call("put", json!({ "key": "k", "value": "v" })).map_err(|error| error.to_string())
    });
}

#[test]
fn client_gets_a_certificate_without_a_cluster_and_no_ca_is_overwritten() {
    let home = etcdsh_tests::TestHome::new();
    let issue = |more: &str| home.run_etcdsh(&format!("cert issue -e 127.0.0.1:1 -o json --ca pki {more}"));

    assert!(issue("--client app").stderr.contains("--create-ca"));
    assert_eq!(issue("--client app --create-ca").parse_json()["changed"], true);
    assert_eq!(issue("--client app --create-ca").parse_json()["changed"], false);
    assert_eq!(read_mode(&home.path().join("pki/ca.key")), 0o600);

    let verify = "verify -x509_strict -purpose sslclient -CAfile pki/ca.crt app.crt";
    let verified = ProgramOutput::run(home.command("openssl".into()).args(verify.split(' ')));
    assert!(verified.status.success(), "{verified:?}");

    let read_leaf = || CertificateFacts::parse_pem(&read(&home.path().join("app.crt"))).remove(0);
    std::fs::set_permissions(home.path().join("app.key"), PermissionsExt::from_mode(0o644)).unwrap();
    for (options, changes) in
        [("--no-common-name", true), ("--no-common-name", false), ("--valid-for 2d", true), ("--valid-for 2d", false)]
    {
        assert_eq!(issue(&format!("--client app {options}")).parse_json()["changed"], changes, "{options}");
        assert_eq!(read_leaf().common_name().is_none(), options == "--no-common-name");
    }
    assert_eq!(read_mode(&home.path().join("app.key")), 0o600);

    assert!(issue("--client ca --out pki --force").stderr.contains("never overwritten"));
    std::fs::remove_file(home.path().join("pki/ca.crt")).unwrap();
    assert!(issue("--client app --create-ca").stderr.contains("but its key does"));
}

#[test]
fn peer_url_changes_in_the_settings_the_member_list_and_the_profile() {
    let fleet = HostedCluster::start_with_env_files("3.6", 3);
    let new = fleet.cluster.find_free_peer_url();
    let template = new.replace("127.0.0.1", "{address}");
    let set = |settings: Vec<String>| {
        let args =
            json!({ "settings": settings, "members": ["infra2"], "allow": ["setting_not_tuning"], "settle": "0s" });
        fleet.call("setting set", args)
    };
    let both = |url: &str| vec![format!("listen-peer-urls={url}"), format!("initial-advertise-peer-urls={url}")];
    let check_urls = |url: &str| {
        assert_eq!(get_row(&fleet.call("member list", json!({})).unwrap(), "infra2")["peer_urls"], json!([url]));
        assert_eq!(fleet.profile().list_peer_urls()["infra2"], [url]);
    };

    assert_eq!(set(vec![format!("listen-peer-urls={new}")]).unwrap_err().code(), "setting_invalid");
    assert_eq!(set(both(&new.replace("http", "https"))).unwrap_err().code(), "setting_invalid");

    let report = set(both(&template)).unwrap();
    assert!(get_column(&report["steps"], "step").ends_with(&[&json!("adopt_peer_urls"), &json!("record_peer_urls")]));
    check_urls(&new);
    assert_eq!(set(both(&template)).unwrap()["changed"], false);

    undo(&fleet, &report).unwrap();
    check_urls(fleet.peer_url("infra2"));
}
