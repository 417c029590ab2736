//! TLS files of a profile.

use rstest::rstest;

use super::*;

/// Error in the files of a profile.
struct FileError {
    argument: String,
    code: String,
    message: String,
}

/// Writes valid files, applies a change to them, and returns the error.
fn file_error(change: impl FnOnce(&TempDir, &mut TlsSettings)) -> Option<FileError> {
    let directory = TempDir::new().unwrap();
    let authority = TestCa::new("the authority");
    let client = authority.sign(&params("client", &["client"]));
    let mut tls = TlsSettings {
        cacert: Some(write(&directory, "ca.crt", &authority.pem)),
        cert: Some(write(&directory, "client.crt", &client.pem)),
        key: Some(write(&directory, "client.key", client.key.serialize_pem())),
        ..TlsSettings::default()
    };
    change(&directory, &mut tls);
    let error = Cluster::new(profile("https://127.0.0.1:1", tls)).err()?;
    Some(FileError {
        argument: error.argument_name().unwrap_or_default().to_owned(),
        code: error.code().to_owned(),
        message: replace_dir(&error.to_single_line(), &directory),
    })
}

/// Checks the setting and the code of an error, and the names and numbers in its message.
fn check_error(error: Option<FileError>, argument: &str, code: &str, facts: &[&str]) {
    let error = error.expect("the files are invalid");
    assert_eq!((error.argument.as_str(), error.code.as_str()), (argument, code), "{}", error.message);
    assert!(facts.iter().all(|fact| error.message.contains(fact)), "{}", error.message);
}

#[test]
fn valid_files_are_accepted() {
    assert!(file_error(|_, _| {}).is_none());
}

#[rstest]
#[case("", "PEM")]
#[case("garbage", "PEM")]
#[case("-----BEGIN CERTIFICATE-----\n!!!\n-----END CERTIFICATE-----\n", "PEM")]
#[case("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", "number 1")]
#[case("-----BEGIN EC PRIVATE KEY-----\nAAAA\n-----END EC PRIVATE KEY-----\n", "no certificate")]
fn invalid_cacert_is_an_error(#[case] text: &str, #[case] fact: &str) {
    let error = file_error(|directory, tls| tls.cacert = Some(write(directory, "bad", text)));
    check_error(error, "cacert", "tls_bad_file", &["DIR/bad", fact]);
}

#[test]
fn invalid_certificate_in_a_bundle_is_numbered() {
    let good = TestCa::new("the authority").pem;
    let bad = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let error = file_error(|directory, tls| tls.cacert = Some(write(directory, "bad", format!("{good}{bad}"))));
    check_error(error, "cacert", "tls_bad_file", &["DIR/bad", "number 2"]);
}

#[test]
fn cacert_in_der_is_detected() {
    let der = TestCa::new("the authority").der;
    let error = file_error(|directory, tls| tls.cacert = Some(write(directory, "ca.der", &der)));
    check_error(error, "cacert", "tls_bad_file", &["DIR/ca.der", "DER"]);
}

#[test]
fn pkcs12_file_is_detected() {
    let start = [0x30, 0x82, 1, 2, 2, 1, 3, 0x30];
    let error = file_error(|directory, tls| tls.cacert = Some(write(directory, "client.pfx", start)));
    check_error(error, "cacert", "tls_bad_file", &["DIR/client.pfx", "PKCS #12"]);
}

#[test]
fn missing_cacert_is_an_error() {
    let error = file_error(|directory, tls| tls.cacert = Some(directory.path().join("none")));
    check_error(error, "cacert", "tls_bad_file", &["DIR/none", "No such file or directory"]);
}

#[test]
fn oversized_cacert_is_an_error() {
    let large = vec![b'x'; (1 << 20) + 1];
    let error = file_error(|directory, tls| tls.cacert = Some(write(directory, "large", &large)));
    check_error(error, "cacert", "tls_bad_file", &["DIR/large", "1 MiB"]);
}

#[test]
fn expired_ca_is_an_error_only_without_a_valid_one() {
    let old = TestCa::with(expired(params("old", &[]))).pem;
    let new = TestCa::new("new").pem;
    let both = format!("{old}{new}");
    let error = file_error(|directory, tls| tls.cacert = Some(write(directory, "old", &old)));
    check_error(error, "cacert", "tls_file_expired", &["DIR/old", "2021-01-01T00:00:00Z"]);
    assert!(file_error(|directory, tls| tls.cacert = Some(write(directory, "both", &both))).is_none());
}

#[test]
fn mismatched_key_names_both_files() {
    let other = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
    let error = file_error(|directory, tls| tls.key = Some(write(directory, "other.key", &other)));
    check_error(error, "key", "tls_key_mismatch", &["DIR/other.key", "DIR/client.crt"]);
}

#[rstest]
#[case("-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n")]
#[case(
    "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA\n-----END RSA PRIVATE KEY-----\n"
)]
fn encrypted_key_is_an_error(#[case] text: &str) {
    let error = file_error(|directory, tls| tls.key = Some(write(directory, "bad.key", text)));
    check_error(error, "key", "tls_key_encrypted", &["DIR/bad.key"]);
}

#[test]
fn key_file_without_a_key_is_an_error() {
    let certificate = TestCa::new("the authority").pem;
    let error = file_error(|directory, tls| tls.key = Some(write(directory, "bad.key", &certificate)));
    check_error(error, "key", "tls_bad_file", &["DIR/bad.key", "no private key"]);
}

#[test]
fn invalid_key_is_an_error() {
    let text = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n";
    let error = file_error(|directory, tls| tls.key = Some(write(directory, "bad.key", text)));
    check_error(error, "key", "tls_bad_file", &["DIR/bad.key", "failed to parse private key"]);
}

#[test]
fn certificate_and_key_require_each_other() {
    check_error(file_error(|_, tls| tls.key = None), "cert", "tls_bad_file", &["DIR/client.crt", "setting key"]);
    check_error(file_error(|_, tls| tls.cert = None), "key", "tls_bad_file", &["DIR/client.key", "setting cert"]);
}

#[test]
fn client_certificate_outside_its_validity_period_shows_the_date() {
    let error = |params: CertificateParams| {
        file_error(|directory, tls| {
            let client = TestCa::new("the authority").sign(&params);
            tls.cert = Some(write(directory, "client.crt", &client.pem));
            tls.key = Some(write(directory, "client.key", client.key.serialize_pem()));
        })
    };
    let old = error(expired(params("client", &[])));
    let new = error(not_yet_valid(params("client", &[])));
    check_error(old, "cert", "tls_file_expired", &["DIR/client.crt", "2021-01-01T00:00:00Z"]);
    check_error(new, "cert", "tls_file_expired", &["DIR/client.crt", "2222-01-01T00:00:00Z"]);
}

#[test]
fn pin_must_be_a_sha256() {
    check_error(file_error(|_, tls| tls.pin = Some("00".to_owned())), "tls_pin", "invalid_config", &[]);
    assert!(file_error(|_, tls| tls.pin = Some("00".repeat(32))).is_none());
}

#[test]
fn invalid_server_name_is_an_error() {
    let error = file_error(|_, tls| tls.server_name = Some("not a name".to_owned()));
    check_error(error, "server_name", "invalid_config", &["\"not a name\""]);
}

#[test]
fn plain_endpoint_ignores_files_but_refuses_a_pin() {
    let directory = TempDir::new().unwrap();
    let cacert = Some(write(&directory, "ca.crt", TestCa::new("the authority").pem));
    assert!(Cluster::new(profile("http://0.0.0.0:1", TlsSettings { cacert, ..TlsSettings::default() })).is_ok());
    let tls = TlsSettings { pin: Some("00".repeat(32)), server_name: Some("a".to_owned()), ..TlsSettings::default() };
    let error = Cluster::new(profile("http://127.0.0.1:1", tls)).err().unwrap();
    assert_eq!(error.code(), "plain_endpoint");
    assert!(error.to_string().contains("server_name, tls_pin"), "{error}");
    assert!(error.help().unwrap().contains("https://127.0.0.1:1"), "{error:?}");
}

#[rstest]
#[case("http://127.0.0.1:1", None)]
#[case("http://localhost:1", None)]
#[case("https://0.0.0.0:1", None)]
#[case("unix:///run/etcd.sock", None)]
#[case("http://0.0.0.0:1", Some("plaintext_credentials"))]
fn password_requires_tls_to_remote_hosts(#[case] endpoint: &str, #[case] code: Option<&str>) {
    let password = crate::profile::SecretText::new("hunter2".to_owned());
    let user = Some(crate::profile::UserCredentials { name: "root".to_owned(), password });
    let profile = Profile { user, ..profile(endpoint, TlsSettings::default()) };
    assert!(Cluster::new(Profile { allow_plaintext_credentials: true, ..profile.clone() }).is_ok());
    let token = Some(crate::profile::SecretText::new("hunter2".to_owned()));
    let of_token = Cluster::new(Profile { user: None, token, ..profile.clone() });
    assert_eq!(of_token.err().as_ref().map(crate::Error::code), code);
    let cluster = Cluster::new(profile);
    let error = cluster.err();
    assert_eq!(error.as_ref().map(crate::Error::code), code);
    assert!(!format!("{error:?}").contains("hunter2"));
}
