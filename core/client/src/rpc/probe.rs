//! Protocol detection after a connection was closed without a message.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, timeout_at};

use super::dial::SocketStream;
use crate::endpoint::Endpoint;

/// Short timeout, because the result only improves the error message.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// HTTP/2 client preface with empty SETTINGS.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Returns true if the server responds to a TLS handshake.
pub(super) async fn is_tls_server(endpoint: &Endpoint, until: Instant) -> bool {
    let handshake = async {
        let stream = connect_socket(endpoint).await.ok()?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        // Without trusted CAs, the handshake stops at the server's certificate, and no data is sent.
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .ok()?
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let name = ServerName::try_from(endpoint.host().to_owned()).ok()?;
        let error = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await.err()?;
        find_tls_error(&error).map(|error| !matches!(error, rustls::Error::InvalidMessage(_)))
    };
    probe_within(until, handshake).await.flatten().unwrap_or(false)
}

/// Returns true if the server responds to HTTP without TLS.
pub(super) async fn is_plain_http_server(endpoint: &Endpoint, until: Instant) -> bool {
    let greeting = async {
        let mut stream = connect_socket(endpoint).await?;
        stream.write_all(PREFACE).await?;
        let mut answer = [0; 9];
        stream.read_exact(&mut answer).await?;
        io::Result::Ok(is_settings_frame(&answer) || answer.starts_with(b"HTTP/"))
    };
    matches!(probe_within(until, greeting).await, Some(Ok(true)))
}

/// Returns true if the bytes start a SETTINGS frame, the first frame of every HTTP/2 server.
pub(super) fn is_settings_frame(head: &[u8]) -> bool {
    // Three bytes for the length, which is small, then the type.
    matches!(head, [0, _, _, 4, ..])
}

/// Returns the rustls error inside an I/O error.
pub(super) fn find_tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref().and_then(|inner| inner.downcast_ref())
}

async fn connect_socket(endpoint: &Endpoint) -> io::Result<SocketStream> {
    match endpoint.socket_path() {
        Some(path) => UnixStream::connect(path).await.map(SocketStream::Right),
        None => TcpStream::connect((endpoint.host(), endpoint.port())).await.map(SocketStream::Left),
    }
}

async fn probe_within<T>(until: Instant, work: impl Future<Output = T>) -> Option<T> {
    timeout_at(until.min(Instant::now() + PROBE_TIMEOUT), work).await.ok()
}
