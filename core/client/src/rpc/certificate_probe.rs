//! Reading the certificates of a port without logging in: the handshake ends once the server has sent them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConnection;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{timeout, timeout_at};

use super::cluster::Cluster;
use super::dial::SocketStream;
use super::error::{RpcError, RpcFailure};
use super::probe::find_tls_error;
use super::tls::{CertificateFacts, CertificateRecorder, parse_server_name};
use crate::endpoint::Endpoint;
use crate::error::Result;

/// Certificates that a server presents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PresentedCertificates {
    /// The server's certificate, and those of its authorities that it sends.
    pub chain: Vec<CertificateFacts>,
    /// True if the server asks for a client certificate.
    pub asks_for_certificate: bool,
}

impl Cluster {
    /// Reads the certificates of a client or peer port. The server sees a connection that ends during the handshake.
    ///
    /// # Errors
    /// The port does not answer in time, or not with TLS.
    pub async fn read_certificates(&self, endpoint: &Endpoint) -> Result<PresentedCertificates> {
        let dialer = &self.context().dialer;
        let failed = |failure| RpcError::never_sent(endpoint, failure);
        let (stream, until) = dialer.open_socket(endpoint).await.map_err(failed)?;
        let bound = dialer.bound();
        let timed_out = |_| failed(RpcFailure::HandshakeTimeout { waiting_for: "the TLS handshake", bound });
        let read = timeout_at(until, read_chain(endpoint, stream)).await.map_err(timed_out)?;
        let lost = |source: io::Error| match find_tls_error(&source) {
            Some(rustls::Error::InvalidMessage(_)) => failed(RpcFailure::TlsToPlainPort { endpoint: endpoint.clone() }),
            _ => failed(RpcFailure::ConnectionLost { during: "during the TLS handshake", source: source.into() }),
        };
        Ok(read.map_err(lost)?)
    }
}

/// Ends a connection without a reset, which servers would log: the server closes it too, and everything that it sent is read.
async fn end_quietly(mut stream: SocketStream) {
    let rest = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    // The certificates are known already, so a server that does not close is left alone.
    let _ = timeout(END_TIMEOUT, rest).await;
}

/// Time for the server to close its side.
const END_TIMEOUT: Duration = Duration::from_millis(100);

async fn read_chain(endpoint: &Endpoint, mut stream: SocketStream) -> io::Result<PresentedCertificates> {
    let recorder = Arc::new(CertificateRecorder::default());
    let config = recorder.connection_config().map_err(io::Error::other)?;
    let name = parse_server_name(endpoint.host()).ok_or_else(|| io::Error::other("the host name is invalid"))?;
    let mut client = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    let mut received = vec![0; 16 << 10];
    loop {
        while client.wants_write() {
            let mut message = Vec::new();
            client.write_tls(&mut message)?;
            stream.write_all(&message).await?;
        }
        let length = stream.read(&mut received).await?;
        let mut rest = received.get(..length).unwrap_or_default();
        if rest.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        while !rest.is_empty() {
            client.read_tls(&mut rest)?;
            let step = client.process_new_packets();
            // The recorder fails on purpose. The alert about that is never written, because servers would log it.
            if let Some(chain) = recorder.take_chain() {
                end_quietly(stream).await;
                return Ok(PresentedCertificates { chain, asks_for_certificate: recorder.was_asked() });
            }
            step.map_err(io::Error::other)?;
        }
    }
}
