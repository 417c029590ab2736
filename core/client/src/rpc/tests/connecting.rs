//! Failed connections: each cause has its own error, and the call is marked as not sent.

#![expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]

use rstest::rstest;

use super::*;
use crate::error::{Error, SendState};

/// Requests the status, and returns the error after checking its endpoint.
async fn refused(scheme: &str, port: u16, tls: TlsSettings) -> Error {
    let error = request_status(scheme, port, tls).await.unwrap_err();
    assert_eq!(error.endpoint(), Some(format!("{scheme}://127.0.0.1:{port}")));
    error
}

/// Checks that the call was not sent, and returns the error code.
fn unsent_code(error: &Error) -> String {
    assert_eq!(error.send_state(), Some(SendState::Never), "{error:?}");
    error.code().to_owned()
}

#[tokio::test]
async fn closed_port_is_unreachable() {
    let (port, _socket) = reserve_closed_port();
    let error = refused("http", port, TlsSettings::default()).await;
    assert!(error.is_retryable());
    assert_eq!(unsent_code(&error), "unreachable");
}

#[rstest]
#[case("http", "HTTP/2")]
#[case("https", "TLS")]
#[tokio::test]
async fn unresponsive_server_is_a_handshake_timeout(#[case] scheme: &str, #[case] step: &str) {
    let port = start_server(|mut stream| async move { drop(stream.read_to_end(&mut Vec::new()).await) }).await;
    // A pin spares the system's CAs, whose loading could use up the time.
    let tls = TlsSettings { pin: (scheme == "https").then(|| "00".repeat(32)), ..TlsSettings::default() };
    let profile = profile(&format!("{scheme}://127.0.0.1:{port}"), tls);
    let cluster = Cluster::new(profile.with_connect_timeout(Duration::from_secs(3))).unwrap();
    let node = cluster.node(&cluster.seed_endpoints()[0]).unwrap();
    let error = node.member_status(cluster.call_deadline()).await.unwrap_err();
    assert_eq!(unsent_code(&error), "handshake_timeout");
    assert!(error.to_string().contains("3s") && error.to_string().contains(step), "{error}");
}

#[tokio::test]
async fn call_without_response_may_have_been_sent() {
    let port = start_server(send_settings).await;
    let cluster = Cluster::new(profile(&format!("http://127.0.0.1:{port}"), TlsSettings::default())).unwrap();
    let node = cluster.node(&cluster.seed_endpoints()[0]).unwrap();
    node.link.connect().await.unwrap();
    let error = node.member_status(Instant::now() + Duration::from_secs(3)).await.unwrap_err();
    assert_eq!((error.code(), error.send_state(), error.is_retryable()), ("timeout", Some(SendState::Maybe), true));
    assert!(error.to_string().contains("Status"), "{error}");
}

#[tokio::test]
async fn idle_connection_is_replaced() {
    let port = start_server(send_settings).await;
    let cluster = Cluster::new(profile(&format!("http://127.0.0.1:{port}"), TlsSettings::default())).unwrap();
    let node = cluster.node(&cluster.seed_endpoints()[0]).unwrap();
    let before = Instant::now();
    node.link.connect().await.unwrap();

    let times = [before, before + Duration::from_secs(30), Instant::now() + Duration::from_secs(61)];
    assert_eq!(times.map(|time| node.link.reusable_connection(time).is_some()), [true, true, false]);
}

/// Starts HTTP/2, and reads until the headers of a call have arrived.
pub(super) async fn until_headers(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> std::io::Result<()> {
    stream.write_all(b"\0\0\0\x04\0\0\0\0\0").await?;
    stream.flush().await?;
    stream.read_exact(&mut [0; 24]).await?;
    loop {
        let mut frame = [0; 9];
        stream.read_exact(&mut frame).await?;
        let [_, high, low, kind, ..] = frame;
        stream.read_exact(&mut vec![0; usize::from(u16::from_be_bytes([high, low]))]).await?;
        if kind == 1 {
            return Ok(());
        }
    }
}

#[tokio::test]
async fn connection_closed_before_the_response_is_lost() {
    let port = start_server(|mut stream| async move { drop(until_headers(&mut stream).await) }).await;
    let error = refused("http", port, TlsSettings::default()).await;
    assert_eq!(
        (error.code(), error.send_state(), error.is_retryable()),
        ("connection_lost", Some(SendState::Maybe), true)
    );
}

#[rstest]
#[case(b"HTTP/1.1 400 Bad Request\r\n\r\n", "not_etcd", "\"HTTP/1.1 400 Bad Request\"")]
#[case(b"SSH-2.0-OpenSSH_9.2\r\n", "not_etcd", "\"SSH-2.0-OpenSSH_9.2\"")]
#[case(b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n", "plain_to_tls_port", "")]
#[case(b"\x15\x03\x01\x00\x02\x02\x46", "plain_to_tls_port", "")]
#[tokio::test]
async fn other_protocols_are_detected(#[case] greeting: &'static [u8], #[case] code: &str, #[case] quoted: &str) {
    let port = start_server(move |mut stream| async move {
        let _ = stream.write_all(greeting).await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
    })
    .await;
    let error = refused("http", port, TlsSettings::default()).await;
    assert_eq!(unsent_code(&error), code);
    assert!(error.to_string().contains(quoted), "{error}");
}

#[tokio::test]
async fn port_that_closes_at_once_is_a_lost_connection() {
    let port = start_server(|stream| async move { drop(stream) }).await;
    for scheme in ["http", "https"] {
        let error = refused(scheme, port, TlsSettings::default()).await;
        assert_eq!((error.code(), error.send_state()), ("connection_lost", Some(SendState::Never)));
    }
}

#[tokio::test]
async fn wrong_scheme_is_detected() {
    let server = TestCa::new("the authority").sign(&params("server", &["127.0.0.1"]));
    let port = serve_tls(&server, None).await;
    let error = refused("http", port, TlsSettings::default()).await;
    assert_eq!(unsent_code(&error), "plain_to_tls_port");

    // etcd's plain port closes the connection when it gets a TLS handshake.
    let plain = start_server(|mut stream| async move {
        let mut first = [0; 3];
        if stream.read_exact(&mut first).await.is_ok() && &first == b"PRI" {
            send_settings(stream).await;
        } else {
            // Unread data would turn the close into a reset.
            let _ = stream.read(&mut [0; 4096]).await;
        }
    })
    .await;
    let error = refused("https", plain, TlsSettings::default()).await;
    assert_eq!(unsent_code(&error), "tls_to_plain_port");
}

/// Starts a server with a certificate, and returns the code and message for a client that trusts a CA.
async fn certificate_error(authority: &TestCa, server: &Certificate) -> (String, String) {
    let directory = TempDir::new().unwrap();
    let tls = TlsSettings { cacert: Some(write(&directory, "ca.crt", &authority.pem)), ..TlsSettings::default() };
    let port = serve_tls(server, None).await;
    let error = refused("https", port, tls).await;
    (unsent_code(&error), replace_dir(&error.to_string(), &directory))
}

#[tokio::test]
async fn unknown_ca_is_named() {
    let server = TestCa::new("other").sign(&params("server", &["127.0.0.1"]));
    let (code, unknown) = certificate_error(&TestCa::new("the authority"), &server).await;
    assert_eq!(code, "tls_unknown_authority");
    assert!(unknown.contains("CN=other") && unknown.contains("DIR/ca.crt"), "{unknown}");
    // A CA with the same name but another key has its own message.
    let (code, same_name) = certificate_error(&TestCa::new("other"), &server).await;
    assert_eq!(code, "tls_unknown_authority");
    assert!(same_name.contains("CN=other") && same_name.contains("DIR/ca.crt"), "{same_name}");
    let without_port = |text: &str| text.split_once(": ").map(|(_, message)| message.to_owned());
    assert_ne!(without_port(&unknown), without_port(&same_name));
}

#[tokio::test]
async fn certificate_outside_its_validity_period_shows_the_date() {
    let authority = TestCa::new("the authority");
    let server = authority.sign(&expired(params("server", &["127.0.0.1"])));
    let (code, message) = certificate_error(&authority, &server).await;
    assert_eq!(code, "tls_expired");
    assert!(message.contains("2021-01-01T00:00:00Z"), "{message}");
    let server = authority.sign(&not_yet_valid(params("server", &["127.0.0.1"])));
    let (code, message) = certificate_error(&authority, &server).await;
    assert_eq!(code, "tls_expired");
    assert!(message.contains("2222-01-01T00:00:00Z"), "{message}");
}

#[tokio::test]
async fn certificate_for_other_names_lists_them() {
    let authority = TestCa::new("the authority");
    let named = authority.sign(&params("server", &["example.com", "10.0.0.1", "::1"]));
    let (code, message) = certificate_error(&authority, &named).await;
    assert_eq!(code, "tls_name");
    assert!(message.contains("example.com, 10.0.0.1, ::1"), "{message}");
    let (code, _) = certificate_error(&authority, &authority.sign(&params("server", &[]))).await;
    assert_eq!(code, "tls_name");
}

/// Checks that the connection succeeds: the call is then sent, and gets no response.
async fn accepted(port: u16, tls: TlsSettings) {
    let error = refused("https", port, tls).await;
    assert_eq!((error.code(), error.send_state()), ("connection_lost", Some(SendState::Maybe)), "{error:?}");
}

#[tokio::test]
async fn server_is_accepted_by_ca_and_server_name() {
    let directory = TempDir::new().unwrap();
    let authority = TestCa::new("the authority");
    let ca = write(&directory, "ca.crt", &authority.pem);
    let server = authority.sign(&params("server", &["127.0.0.1"]));
    accepted(serve_tls(&server, None).await, TlsSettings { cacert: Some(ca.clone()), ..TlsSettings::default() }).await;

    let named = serve_tls(&authority.sign(&params("server", &["example.com"])), None).await;
    let tls = TlsSettings { cacert: Some(ca), server_name: Some("example.com".to_owned()), ..TlsSettings::default() };
    accepted(named, tls).await;
}

#[tokio::test]
async fn ca_certificate_as_server_certificate_needs_its_pin() {
    // etcd's --auto-tls generates such certificates. The CA certificate in the file has the same name and key, but is
    // another one.
    let directory = TempDir::new().unwrap();
    let own = TestCa::with(params("self", &["127.0.0.1"]));
    let mut listed = params("self", &[]);
    listed.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let listed = listed.self_signed(own.issuer.key()).unwrap().pem();
    let key = PrivateKeyDer::try_from(own.issuer.key().serialize_der()).unwrap();
    let port = serve_tls_with(own.der.clone(), key, None).await;
    let error = refused(
        "https",
        port,
        TlsSettings { cacert: Some(write(&directory, "ca.crt", listed)), ..TlsSettings::default() },
    )
    .await;
    assert_eq!(unsent_code(&error), "tls_certificate");
    let help = error.help().unwrap();
    let (_, pin) = help.split_once("--tls-pin ").unwrap();
    let pin = pin.trim_end_matches('`');
    accepted(port, TlsSettings { pin: Some(pin.to_owned()), ..TlsSettings::default() }).await;

    let error = refused("https", port, TlsSettings { pin: Some("00".repeat(32)), ..TlsSettings::default() }).await;
    assert_eq!(error.code(), "tls_pin");
    assert!(error.to_string().contains(pin), "{error}");
}

#[rstest]
#[case(params("self", &["127.0.0.1"]), "connection_lost")]
#[case(params("self", &["example.com"]), "tls_name")]
#[case(expired(params("self", &["127.0.0.1"])), "tls_file_expired")]
#[tokio::test]
async fn server_certificate_in_cacert_file_is_accepted(#[case] params: CertificateParams, #[case] code: &str) {
    let directory = TempDir::new().unwrap();
    let own = TestCa::with(params);
    let key = PrivateKeyDer::try_from(own.issuer.key().serialize_der()).unwrap();
    let port = serve_tls_with(own.der.clone(), key, None).await;
    // With a second, valid CA in the file, an expired one is not an error of the file.
    let cacert = Some(write(&directory, "ca.crt", &own.pem));
    assert_eq!(
        request_status("https", port, TlsSettings { cacert, ..TlsSettings::default() }).await.unwrap_err().code(),
        code
    );
    let both = format!("{}{}", own.pem, TestCa::new("other").pem);
    let code = if code == "tls_file_expired" { "tls_expired" } else { code };
    let cacert = Some(write(&directory, "both.crt", both));
    assert_eq!(
        request_status("https", port, TlsSettings { cacert, ..TlsSettings::default() }).await.unwrap_err().code(),
        code
    );
}

#[tokio::test]
async fn server_requires_a_client_certificate() {
    let directory = TempDir::new().unwrap();
    let authority = TestCa::new("the authority");
    let server = authority.sign(&params("server", &["127.0.0.1"]));
    let port = serve_tls(&server, Some(&authority)).await;
    let tls = |client: Option<&Certificate>| TlsSettings {
        cacert: Some(write(&directory, "ca.crt", &authority.pem)),
        cert: client.map(|client| write(&directory, "client.crt", &client.pem)),
        key: client.map(|client| write(&directory, "client.key", client.key.serialize_pem())),
        ..TlsSettings::default()
    };
    let error = refused("https", port, tls(None)).await;
    assert_eq!(unsent_code(&error), "tls_client_certificate_required");
    let foreign = TestCa::new("foreign").sign(&params("client", &[]));
    let error = refused("https", port, tls(Some(&foreign))).await;
    assert_eq!(unsent_code(&error), "tls_client_certificate_rejected");
    accepted(port, tls(Some(&authority.sign(&params("client", &[]))))).await;
}
