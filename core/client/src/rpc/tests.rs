//! Shared parts of the RPC tests: generated certificates, and small servers on 127.0.0.1.

mod answering;
mod connecting;
mod error_codes;
mod files;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::*;
use super::{Cluster, StatusResponse};
use crate::endpoint::Endpoint;
use crate::error::Result;
use crate::profile::{Profile, TlsSettings};

/// Longer than any delay on a busy machine. A test that waits for a timeout sets its own.
const TIMEOUT: Duration = Duration::from_secs(600);

/// CA that signs certificates for the tests.
struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    der: CertificateDer<'static>,
}

/// Certificate with its key.
struct Certificate {
    pem: String,
    key: KeyPair,
    der: CertificateDer<'static>,
}

impl TestCa {
    fn new(name: &str) -> Self {
        TestCa::with(params(name, &[]))
    }

    fn with(mut params: CertificateParams) -> Self {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let pem = certificate.pem();
        let der = certificate.der().clone();
        TestCa { issuer: Issuer::new(params, key), pem, der }
    }

    fn sign(&self, params: &CertificateParams) -> Certificate {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        Certificate { pem: certificate.pem(), der: certificate.der().clone(), key }
    }
}

fn params(name: &str, names: &[&str]) -> CertificateParams {
    let mut params = CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>()).unwrap();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    params
}

fn expired(mut params: CertificateParams) -> CertificateParams {
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(2021, 1, 1);
    params
}

fn not_yet_valid(mut params: CertificateParams) -> CertificateParams {
    params.not_before = rcgen::date_time_ymd(2222, 1, 1);
    params.not_after = rcgen::date_time_ymd(2223, 1, 1);
    params
}

fn write(directory: &TempDir, name: &str, text: impl AsRef<[u8]>) -> PathBuf {
    let path = directory.path().join(name);
    std::fs::write(&path, text).unwrap();
    path
}

fn profile(endpoint: &str, tls: TlsSettings) -> Profile {
    Profile {
        endpoints: vec![Endpoint::parse(endpoint, false).unwrap()],
        tls,
        limits: TimeLimits::new(Some(TIMEOUT), Some(TIMEOUT)),
        ..Profile::default()
    }
}

/// Requests the status of a server at a port.
async fn request_status(scheme: &str, port: u16, tls: TlsSettings) -> Result<StatusResponse> {
    let cluster = Cluster::new(profile(&format!("{scheme}://127.0.0.1:{port}"), tls))?;
    let node = cluster.node(&cluster.seed_endpoints()[0])?;
    node.member_status(Instant::now() + TIMEOUT).await
}

/// Returns a port that refuses connections, and the socket that keeps other tests from getting it.
fn reserve_closed_port() -> (u16, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    (socket.local_addr().unwrap().port(), socket)
}

/// Starts a server that runs `each` for every connection, and returns its port.
async fn start_server<F>(each: impl Fn(TcpStream) -> F + Send + 'static) -> u16
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(each(stream));
        }
    });
    port
}

/// Sends the SETTINGS frame of an HTTP/2 server, and nothing more.
async fn send_settings(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let _ = stream.write_all(b"\0\0\0\x04\0\0\0\0\0").await;
    let _ = stream.flush().await;
    let _ = stream.read_to_end(&mut Vec::new()).await;
}

/// Starts a TLS server that closes the connection when a call arrives. With `clients`, it requires client certificates
/// from that CA.
async fn serve_tls(certificate: &Certificate, clients: Option<&TestCa>) -> u16 {
    let key = PrivateKeyDer::try_from(certificate.key.serialize_der()).unwrap();
    serve_tls_with(certificate.der.clone(), key, clients).await
}

async fn serve_tls_with(
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
    clients: Option<&TestCa>,
) -> u16 {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
    let builder = match clients {
        Some(authority) => {
            let mut roots = RootCertStore::empty();
            roots.add(authority.der.clone()).unwrap();
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
            builder.unwrap().with_client_cert_verifier(verifier)
        }
        None => builder.unwrap().with_no_client_auth(),
    };
    let mut config = builder.with_single_cert(vec![certificate], key).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    start_server(move |stream| {
        let accepting = acceptor.accept(stream);
        async move {
            if let Ok(mut stream) = accepting.await {
                drop(connecting::until_headers(&mut stream).await);
            }
        }
    })
    .await
}

/// Replaces the temporary directory, which differs in every run.
fn replace_dir(text: &str, directory: &TempDir) -> String {
    text.replace(&directory.path().display().to_string(), "DIR")
}

/// Queries mock endpoints that respond after some time, or never.
async fn ask(
    answers: &[(Option<u64>, Result<u32, &'static str>)],
    asked: &Mutex<Vec<usize>>,
) -> Result<u32, Vec<&'static str>> {
    let one = |index: usize| async move {
        asked.lock().push(index);
        let (after, answer) = &answers[index];
        match after {
            Some(0) => {}
            Some(after) => crate::wait::sleep(Duration::from_millis(*after)).await,
            None => std::future::pending().await,
        }
        *answer
    };
    try_in_order((0..answers.len()).map(Ok), Duration::from_millis(30), one, |error| *error == "enough").await
}

#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
#[tokio::test(start_paused = true)]
async fn first_success_stops_the_search() {
    let asked = Mutex::default();
    assert_eq!(ask(&[(Some(0), Ok(1)), (Some(0), Ok(2))], &asked).await, Ok(1));
    assert_eq!(*asked.lock(), [0]);
}

#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
#[tokio::test(start_paused = true)]
async fn next_endpoint_is_tried_after_failure_or_delay() {
    let asked = Mutex::default();
    let start = tokio::time::Instant::now();
    assert_eq!(ask(&[(None, Ok(1)), (Some(0), Err("dead")), (Some(0), Ok(3))], &asked).await, Ok(3));
    assert_eq!(*asked.lock(), [0, 1, 2]);
    assert_eq!(start.elapsed(), Duration::from_millis(30));
}

#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
#[tokio::test(start_paused = true)]
async fn slow_response_still_counts() {
    let asked = Mutex::default();
    assert_eq!(ask(&[(Some(60), Ok(1)), (None, Ok(2))], &asked).await, Ok(1));
}

#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
#[tokio::test(start_paused = true)]
async fn failures_are_collected_until_a_user_error() {
    let asked = Mutex::default();
    assert_eq!(ask(&[(Some(0), Err("a")), (Some(0), Err("b"))], &asked).await, Err(vec!["a", "b"]));
    assert_eq!(ask(&[(Some(0), Err("enough")), (Some(0), Ok(2))], &asked).await, Err(vec!["enough"]));
    assert_eq!(ask(&[], &asked).await, Err(vec![]));
}

#[test]
fn specific_errors_rank_first() {
    let mut codes = ["dns", "timeout", "tls_expired", "unauthenticated", "unreachable"];
    codes.sort_by_key(|code| rank_error_code(code));
    assert_eq!(codes, ["unauthenticated", "tls_expired", "timeout", "unreachable", "dns"]);
}
