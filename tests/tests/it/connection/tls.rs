//! TLS errors of certificate files and connections, with a real etcd.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use etcdsh_core::profile::{Profile, TlsSettings};
use etcdsh_tests::certs::{CertAuthority, CertFiles, CertValidity, write_file};
use etcdsh_tests::ports::StubServer;
use etcdsh_tests::{SharedCluster, TestCaller, TestCluster, run_command, with_tls};
use serde_json::json;

use etcdsh_tests::failures::{
    CaseTable, choose_profile, error_fields, error_text, expect_error, expect_snapshot_error, test_profile,
};

/// The last day of expired certificates.
const EXPIRY: &str = "2020-12-31";
/// The first day of certificates that are not valid yet.
const BEGINNING: &str = "2090-01-01";

fn path_text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of cases and their results")]
fn invalid_tls_files_are_refused_without_a_connection() {
    let caller = TestCaller::new();
    let home = caller.home();
    let file = |name: &str, content: &str| write_file(home, name, content);
    let good = CertAuthority::new(home, "good", CertValidity::Current);
    let ca = good.write_cacert();
    let client = good.issue_client("client", CertValidity::Current);
    let other = good.issue_client("other", CertValidity::Current);
    let pem = std::fs::read_to_string(&ca).unwrap();
    let corrupt = file("damaged.crt", &pem.replacen("\nM", "\nX", 1));
    let der = home.join("der.crt");
    let status = std::process::Command::new(etcdsh_tests::find_tool("openssl"))
        .args(["x509", "-in", path_text(&ca), "-outform", "der", "-out", path_text(&der)])
        .status();
    assert!(status.unwrap().success());
    let encrypted = home.join("encrypted.key");
    let status = std::process::Command::new(etcdsh_tests::find_tool("openssl"))
        .args([
            "pkey",
            "-in",
            path_text(&client.key),
            "-aes256",
            "-passout",
            "pass:canary-8f3a",
            "-out",
            path_text(&encrypted),
        ])
        .status();
    assert!(status.unwrap().success());
    let expired = good.issue_client("expired", CertValidity::Expired);
    let future = good.issue_client("future", CertValidity::NotYetValid);
    let old = CertAuthority::new(home, "old", CertValidity::Expired).write_cacert();
    let with = |files: &CertFiles| vec![("cert", files.cert.clone()), ("key", files.key.clone())];
    let cases: Vec<(&str, Vec<(&str, PathBuf)>)> = vec![
        ("no such file", vec![("cacert", home.join("missing.crt"))]),
        ("a directory", vec![("cacert", home.to_owned())]),
        ("an empty authority", vec![("cacert", file("empty.crt", ""))]),
        ("a garbage authority", vec![("cacert", file("garbage.crt", "\u{1b}[2Jnot a certificate\0\u{7}"))]),
        ("a damaged authority", vec![("cacert", corrupt)]),
        ("an authority in DER", vec![("cacert", der)]),
        ("a key in place of the authority", vec![("cacert", client.key.clone())]),
        ("an authority that has expired", vec![("cacert", old)]),
        ("a certificate without its key", vec![("cert", client.cert.clone())]),
        ("a key without its certificate", vec![("key", client.key.clone())]),
        ("a foreign key", vec![("cert", client.cert.clone()), ("key", other.key)]),
        ("an encrypted key", vec![("cert", client.cert.clone()), ("key", encrypted)]),
        ("a garbage key", vec![("cert", client.cert.clone()), ("key", file("garbage.key", "canary-8f3a"))]),
        ("a certificate in place of the key", vec![("cert", client.cert.clone()), ("key", client.cert.clone())]),
        ("a client that has expired", with(&expired)),
        ("a client of the future", with(&future)),
        ("a pin that is none", vec![("tls_pin", "12:34".into())]),
        ("a name that is none", vec![("server_name", "not a name".into())]),
    ];
    let port = StubServer::start_unresponsive();
    let endpoint = format!("https://127.0.0.1:{}", port.port);
    // The data that these errors have besides the path of their file.
    let details = [
        ("no such file", "No such file or directory"),
        ("a directory", "Is a directory"),
        ("an authority in DER", "openssl x509 -inform der"),
        ("an authority that has expired", EXPIRY),
        ("a certificate without its key", "--key"),
        ("a key without its certificate", "--cert"),
        ("a foreign key", "good-client.crt"),
        ("an encrypted key", "openssl pkey"),
        ("a client that has expired", EXPIRY),
        ("a client of the future", BEGINNING),
        ("a pin that is none", "openssl x509 -in FILE -noout -fingerprint -sha256"),
    ];
    let mut table = CaseTable::default();
    let mut explanations = BTreeSet::new();
    for (case, flags) in &cases {
        let flags: Vec<(&str, &str)> = flags.iter().map(|(name, path)| (*name, path_text(path))).collect();
        let profile = test_profile(&caller, &endpoint, &flags);
        let error = expect_error(&caller, &profile, "status", json!({}));
        let message = error_text(&error);
        let (argument, value) = *flags.iter().find(|(name, _)| error.argument_name() == Some(*name)).unwrap();
        assert!(argument == "tls_pin" || message.contains(value), "{case}: {message}");
        assert!(details.iter().all(|(of, detail)| of != case || message.contains(detail)), "{case}: {message}");
        explanations.insert(flags.iter().fold(message, |message, (_, value)| message.replace(value, "FILE")));
        table.add_text(case, &error_fields(&error));
    }
    // An empty file and garbage are the same mistake. Every other one has its own explanation.
    assert_eq!(explanations.len(), cases.len() - 1, "{explanations:#?}");
    let pin = "00".repeat(32);
    for (case, endpoint, flag) in [
        ("a pin for a plain endpoint", format!("http://127.0.0.1:{}", port.port), Some(("tls_pin", pin.as_str()))),
        // This address counts as another machine and leads to this one, so the server would notice a connection.
        ("a password for a plain endpoint", format!("http://0.0.0.0:{}", port.port), None),
    ] {
        let profile = test_profile(&caller, &endpoint, flag.as_slice());
        let error = expect_error(&caller, &profile, "status", json!({}));
        let names_tls_endpoint = error.help().unwrap().contains(&endpoint.replacen("http", "https", 1));
        assert!(flag.is_none() || names_tls_endpoint, "{}", error_text(&error));
        table.add_text(case, &error_fields(&error));
    }
    assert_eq!(port.accepted_count(), 0, "there was a connection");
    insta::assert_snapshot!(table, @"
    no such file
      tls_bad_file, argument cacert
    a directory
      tls_bad_file, argument cacert
    an empty authority
      tls_bad_file, argument cacert
    a garbage authority
      tls_bad_file, argument cacert
    a damaged authority
      tls_bad_file, argument cacert
    an authority in DER
      tls_bad_file, argument cacert
    a key in place of the authority
      tls_bad_file, argument cacert
    an authority that has expired
      tls_file_expired, argument cacert
    a certificate without its key
      tls_bad_file, argument cert
    a key without its certificate
      tls_bad_file, argument key
    a foreign key
      tls_key_mismatch, argument key
    an encrypted key
      tls_key_encrypted, argument key
    a garbage key
      tls_bad_file, argument key
    a certificate in place of the key
      tls_bad_file, argument key
    a client that has expired
      tls_file_expired, argument cert
    a client of the future
      tls_file_expired, argument cert
    a pin that is none
      invalid_config, argument tls_pin
    a name that is none
      invalid_config, argument server_name
    a pin for a plain endpoint
      plain_endpoint, argument endpoints
    a password for a plain endpoint
      plaintext_credentials, argument endpoints
    ");
}

#[test]
fn unresponsive_tls_port_times_out() {
    let caller = TestCaller::new();
    let port = StubServer::start_unresponsive();
    let profile = choose_profile(&caller, &format!("https://127.0.0.1:{}", port.port), true);
    let error = expect_error(&caller, &profile, "member list", json!({}));
    assert!(port.accepted_count() > 0);
    assert_eq!(error_fields(&error), "handshake_timeout, sent never", "{}", error_text(&error));
    // At a port without TLS, the error names HTTP/2.
    assert!(error.to_string().contains("TLS"), "{}", error_text(&error));
}

/// A TLS cluster of one member with a replaceable server certificate. etcd reads the file for every connection.
struct TlsServer {
    cluster: TestCluster,
    authority: CertAuthority,
}

impl TlsServer {
    fn start() -> Self {
        let cluster = TestCluster::start("3.6", with_tls(1));
        let authority = CertAuthority::new(cluster.home(), "test", CertValidity::Current);
        TlsServer { cluster, authority }
    }

    /// Replaces the server certificate, and returns the matching TLS settings.
    fn replace_certificate(&self, names: &[&str], good: CertValidity) -> TlsSettings {
        let files = self.authority.issue_server("server", names, good);
        let directory = self.cluster.sandbox.directory().join("certs");
        for (from, to) in [(files.cert, "infra1.crt"), (files.key, "infra1.key")] {
            std::fs::copy(from, directory.join(to)).unwrap();
        }
        TlsSettings { cacert: Some(self.authority.write_cacert()), ..self.cluster.profile().tls }
    }

    /// Returns a profile with these TLS settings.
    fn make_profile(&self, tls: TlsSettings) -> Profile {
        Profile { tls, ..test_profile(&self.cluster.caller, &self.cluster.profile().endpoints[0].to_string(), &[]) }
    }
}

#[test]
fn rejected_certificates_have_their_own_codes() {
    let server = TlsServer::start();
    let TlsServer { cluster, authority } = &server;
    let caller = &cluster.caller;
    let right = cluster.profile().tls;
    let foreign = authority.issue_client("client", CertValidity::Current);
    let port = cluster.profile().endpoints[0].port();
    let mut table = CaseTable::default();
    // The error names this data.
    let mut row = |case: &str, profile: Profile, data: &[&str]| {
        let error = expect_error(caller, &profile, "member list", json!({}));
        let message = error_text(&error);
        assert!(data.iter().all(|part| message.contains(part)), "{case}: {message}");
        table.add_text(case, &error_fields(&error));
        expect_snapshot_error(caller, &profile);
        message
    };

    let issuer = "CN=etcdsh sandbox";
    let wrong = TlsSettings { cacert: Some(authority.write_cacert()), ..right.clone() };
    row("the wrong authority", server.make_profile(wrong), &[issuer, path_text(&authority.write_cacert())]);
    let system = server.make_profile(TlsSettings { cacert: None, ..right.clone() });
    row("the system's authorities", system, &[issuer, "--cacert"]);
    let other_pin = TlsSettings { pin: Some("00".repeat(32)), ..right.clone() };
    let message = row("another pin", server.make_profile(other_pin), &[]);
    // The error has the SHA-256 of the server's certificate, which is the right pin.
    let mut words = message.split(|c: char| !c.is_ascii_hexdigit());
    let pin = words.find(|word| word.len() == 64).unwrap_or_else(|| panic!("{message}")).to_owned();
    let pinned = TlsSettings { pin: Some(pin), ..right.clone() };
    cluster.call_with_profile(&server.make_profile(pinned), "member list", json!({})).unwrap();
    let renamed = TlsSettings { server_name: Some("etcd.example".into()), ..right.clone() };
    row("another server name", server.make_profile(renamed), &["etcd.example", "localhost", "infra1"]);
    let anonymous = server.make_profile(TlsSettings { cert: None, key: None, ..right.clone() });
    row("no client certificate", anonymous, &["--cert", "--key"]);
    let by_others = TlsSettings { cert: Some(foreign.cert), key: Some(foreign.key), ..right.clone() };
    row("a client certificate of another authority", server.make_profile(by_others), &["--trusted-ca-file"]);
    let [plain, secure] = ["http", "https"].map(|scheme| format!("{scheme}://127.0.0.1:{port}"));
    row("http to a TLS port", test_profile(caller, &plain, &[]), &[secure.as_str(), "--cacert"]);
    cluster.call_with_profile(&server.make_profile(right), "member list", json!({})).unwrap();

    row(
        "the server's certificate has expired",
        server.make_profile(server.replace_certificate(&["127.0.0.1"], CertValidity::Expired)),
        &[EXPIRY],
    );
    row(
        "the server's certificate is of the future",
        server.make_profile(server.replace_certificate(&["127.0.0.1"], CertValidity::NotYetValid)),
        &[BEGINNING],
    );
    row(
        "the server's certificate has other names",
        server.make_profile(server.replace_certificate(&["192.0.2.7", "etcd.example"], CertValidity::Current)),
        &["192.0.2.7", "etcd.example"],
    );
    row(
        "the server's certificate has no name",
        server.make_profile(server.replace_certificate(&[], CertValidity::Current)),
        &[],
    );
    let good = server.replace_certificate(&["127.0.0.1"], CertValidity::Current);
    cluster.call_with_profile(&server.make_profile(good), "member list", json!({})).unwrap();
    insta::assert_snapshot!(table, @"
    the wrong authority
      tls_unknown_authority, sent never
    the system's authorities
      tls_unknown_authority, sent never
    another pin
      tls_pin, sent never
    another server name
      tls_name, sent never
    no client certificate
      tls_client_certificate_required, sent never
    a client certificate of another authority
      tls_client_certificate_rejected, sent never
    http to a TLS port
      plain_to_tls_port, sent never
    the server's certificate has expired
      tls_expired, sent never
    the server's certificate is of the future
      tls_expired, sent never
    the server's certificate has other names
      tls_name, sent never
    the server's certificate has no name
      tls_name, sent never
    ");
}

#[test]
fn self_signed_certificate_is_its_own_ca() {
    let server = TlsServer::start();
    let directory = server.cluster.sandbox.directory().join("certs");
    let cert = directory.join("infra1.crt");
    let key = directory.join("infra1.key");
    let shows = |name: &str| {
        let name = format!("subjectAltName={name}");
        let mut openssl = std::process::Command::new(etcdsh_tests::find_tool("openssl"));
        openssl.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=etcd", "-addext", &name]);
        run_command(openssl.args(["-keyout", path_text(&key), "-out", path_text(&cert)]), "").unwrap();
        TlsSettings { cacert: Some(cert.clone()), ..server.cluster.profile().tls }
    };
    let list_members =
        |tls: TlsSettings| server.cluster.call_with_profile(&server.make_profile(tls), "member list", json!({}));
    list_members(shows("IP:127.0.0.1")).unwrap();
    assert_eq!(list_members(shows("DNS:etcd.example")).unwrap_err().code(), "tls_name");
}

#[test]
fn tls_to_a_plain_port_suggests_http() {
    let cluster = SharedCluster::join(false);
    let port = cluster.profile().endpoints[0].port();
    let profile = test_profile(&cluster.caller, &format!("https://127.0.0.1:{port}"), &[]);
    expect_snapshot_error(&cluster.caller, &profile);
    let error = expect_error(&cluster.caller, &profile, "member list", json!({}));
    assert_eq!(error_fields(&error), "tls_to_plain_port, sent never", "{}", error_text(&error));
    assert!(error.help().unwrap().contains(&format!("http://127.0.0.1:{port}")), "{}", error_text(&error));
}
