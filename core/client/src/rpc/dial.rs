//! Connecting to an endpoint, until the server has sent its first HTTP/2 frame. No request is sent before, so a call that fails
//! here was never sent.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

use super::connection_monitor::ConnectionMonitor;
use super::error::{RpcError, RpcFailure};
use super::link::{Http2Connection, http2_handshake};
use super::probe::{self, find_tls_error, is_settings_frame};
use super::tls::{TlsRefusal, TlsSetup};
use crate::endpoint::Endpoint;

/// TCP or Unix socket connection.
pub(super) type SocketStream = Either<TcpStream, UnixStream>;

/// Connects to endpoints with the profile's timeout and TLS settings.
pub(super) struct EndpointDialer {
    bound: Duration,
    tls: TlsSetup,
}

impl EndpointDialer {
    pub(super) fn new(bound: Duration, tls: TlsSetup) -> Self {
        EndpointDialer { bound, tls }
    }

    /// Connects to an endpoint.
    pub(super) async fn connect(&self, endpoint: &Endpoint) -> Result<Http2Connection, RpcError> {
        let attempt = ConnectAttempt { dialer: self, endpoint, until: Instant::now() + self.bound };
        let mut done = attempt.run().await;
        if matches!(done, Err(RpcFailure::ConnectionLost { .. })) {
            // A load balancer may have picked a member that is down. The next attempt can reach another one.
            done = attempt.run().await;
        }
        match &done {
            Ok(_) => tracing::debug!(%endpoint, "connected"),
            Err(failure) => tracing::debug!(%endpoint, %failure, "not connected"),
        }
        done.map_err(|failure| RpcError::never_sent(endpoint, failure))
    }
}

impl EndpointDialer {
    /// Opens a connection without a protocol, and returns it with the time until which a handshake may take.
    pub(super) async fn open_socket(&self, endpoint: &Endpoint) -> Result<(SocketStream, Instant), RpcFailure> {
        let attempt = ConnectAttempt { dialer: self, endpoint, until: Instant::now() + self.bound };
        Ok((attempt.open_socket().await?, attempt.until))
    }

    /// Returns the time limit for connecting.
    pub(super) fn bound(&self) -> Duration {
        self.bound
    }
}

/// One connection attempt.
struct ConnectAttempt<'a> {
    dialer: &'a EndpointDialer,
    endpoint: &'a Endpoint,
    until: Instant,
}

impl ConnectAttempt<'_> {
    async fn open_socket(&self) -> Result<SocketStream, RpcFailure> {
        Ok(match self.endpoint.socket_path() {
            Some(path) => SocketStream::Right(self.connect_unix(path).await?),
            None => SocketStream::Left(self.connect_tcp(&self.resolve_host().await?).await?),
        })
    }

    async fn run(&self) -> Result<Http2Connection, RpcFailure> {
        let stream = self.open_socket().await?;
        let monitor = Arc::new(ConnectionMonitor::default());
        if self.endpoint.uses_tls() {
            self.connect_tls(stream, monitor).await
        } else {
            self.connect_plain(stream, monitor).await
        }
    }

    /// Waits for the server's side of a handshake, until the connect timeout.
    async fn handshake_within<T>(
        &self,
        waiting_for: &'static str,
        work: impl Future<Output = T>,
    ) -> Result<T, RpcFailure> {
        let timed_out = |_| RpcFailure::HandshakeTimeout { waiting_for, bound: self.dialer.bound };
        timeout_at(self.until, work).await.map_err(timed_out)
    }

    async fn resolve_host(&self) -> Result<Vec<SocketAddr>, RpcFailure> {
        let (host, port) = (self.endpoint.host(), self.endpoint.port());
        let waiting_for = "the DNS lookup";
        let timed_out = |_| RpcFailure::ConnectTimeout { waiting_for, bound: self.dialer.bound };
        let found = timeout_at(self.until, tokio::net::lookup_host((host, port))).await.map_err(timed_out)?;
        let found = found.map(Iterator::collect).and_then(|addresses: Vec<_>| match addresses.is_empty() {
            true => Err(io::ErrorKind::NotFound.into()),
            false => Ok(addresses),
        });
        found.map_err(|source| RpcFailure::Dns { host: host.to_owned(), source: source.into() })
    }

    async fn connect_tcp(&self, addresses: &[SocketAddr]) -> Result<TcpStream, RpcFailure> {
        let mut failure = RpcFailure::ConnectTimeout { waiting_for: "the connection", bound: self.dialer.bound };
        for (tried, address) in addresses.iter().enumerate() {
            // An unreachable address must leave time for the others.
            let now = Instant::now();
            let left = u32::try_from(addresses.len() - tried).unwrap_or(u32::MAX);
            let share = now + self.until.saturating_duration_since(now) / left;
            match timeout_at(share, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => {
                    // Small requests are sent without delay. If this fails, they are only slower.
                    let _ = stream.set_nodelay(true);
                    return Ok(stream);
                }
                Ok(Err(source)) => failure = RpcFailure::Unreachable { source: source.into() },
                Err(_) => {}
            }
        }
        Err(failure)
    }

    async fn connect_unix(&self, path: &Path) -> Result<UnixStream, RpcFailure> {
        let timed_out = |_| RpcFailure::ConnectTimeout { waiting_for: "the connection", bound: self.dialer.bound };
        let connected = timeout_at(self.until, UnixStream::connect(path)).await.map_err(timed_out)?;
        connected.map_err(|source| RpcFailure::Unreachable { source: source.into() })
    }

    async fn connect_plain(
        &self,
        stream: SocketStream,
        monitor: Arc<ConnectionMonitor>,
    ) -> Result<Http2Connection, RpcFailure> {
        let (connection, head) = self.start_http2(stream, monitor).await?;
        match head {
            Ok(head) if is_settings_frame(&head) => Ok(connection),
            // A TLS alert, or the response of Go's HTTPS server to plain HTTP.
            Ok(head) if head.starts_with(&[0x15, 3]) || contains_bytes(&head, b"HTTPS server") => {
                Err(RpcFailure::PlainToTlsPort { endpoint: self.endpoint.clone() })
            }
            Ok(head) => Err(not_etcd_failure(&head)),
            Err(_) if probe::is_tls_server(self.endpoint, self.until).await => {
                Err(RpcFailure::PlainToTlsPort { endpoint: self.endpoint.clone() })
            }
            Err(source) => Err(RpcFailure::ConnectionLost { during: "before HTTP/2 began", source }),
        }
    }

    async fn connect_tls(
        &self,
        stream: SocketStream,
        monitor: Arc<ConnectionMonitor>,
    ) -> Result<Http2Connection, RpcFailure> {
        let setup = &self.dialer.tls;
        let asked = Arc::new(AtomicBool::new(false));
        let handshake = |why: String| RpcFailure::Tls(TlsRefusal::Handshake { why });
        let config = setup.connection_config(&asked).map_err(|error| handshake(error.to_string()))?;
        let name = setup.server_name(self.endpoint);
        let name = name.ok_or_else(|| handshake(format!("{:?} is not a valid host name", self.endpoint.host())))?;
        let connecting = TlsConnector::from(Arc::new(config)).connect(name, stream);
        let stream = match self.handshake_within("the TLS handshake", connecting).await? {
            Ok(stream) => stream,
            Err(error) => return Err(self.explain_refusal(error.into(), &asked, "during the TLS handshake").await),
        };
        if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return Err(RpcFailure::NotEtcd { answered: "TLS without HTTP/2".to_owned() });
        }
        // With TLS 1.3, the server verifies the client certificate after the client has finished the handshake.
        let (connection, head) = self.start_http2(stream, monitor).await?;
        match head {
            Ok(head) if is_settings_frame(&head) => Ok(connection),
            Ok(head) => Err(not_etcd_failure(&head)),
            Err(end) => Err(self.explain_refusal(end, &asked, "before HTTP/2 began").await),
        }
    }

    /// Determines why the server closed the connection.
    async fn explain_refusal(&self, end: Arc<io::Error>, asked: &AtomicBool, during: &'static str) -> RpcFailure {
        let (asked, has_certificate) = (asked.load(Ordering::Relaxed), self.dialer.tls.has_identity());
        match find_tls_error(&end) {
            Some(rustls::Error::InvalidMessage(_)) => RpcFailure::TlsToPlainPort { endpoint: self.endpoint.clone() },
            Some(error) => RpcFailure::Tls(TlsRefusal::from_rustls(error, asked, has_certificate)),
            None if asked && has_certificate => RpcFailure::Tls(TlsRefusal::ClientCertificateRejected { said: None }),
            None if asked => RpcFailure::Tls(TlsRefusal::ClientCertificateRequired),
            None if probe::is_plain_http_server(self.endpoint, self.until).await => {
                RpcFailure::TlsToPlainPort { endpoint: self.endpoint.clone() }
            }
            None => RpcFailure::ConnectionLost { during, source: end },
        }
    }

    /// Starts HTTP/2. Returns the first bytes from the server, or the error that ended the connection before.
    async fn start_http2<S>(
        &self,
        stream: S,
        monitor: Arc<ConnectionMonitor>,
    ) -> Result<(Http2Connection, Result<Vec<u8>, Arc<io::Error>>), RpcFailure>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let connection = http2_handshake(stream, Arc::clone(&monitor)).await.map_err(|error| {
            let source = monitor.end_error().unwrap_or_else(|| io::Error::other(error.to_string()).into());
            RpcFailure::ConnectionLost { during: "before HTTP/2 began", source }
        })?;
        let head = self.handshake_within("HTTP/2 to begin", monitor.first_bytes()).await?;
        Ok((connection, head))
    }
}

fn contains_bytes(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

fn not_etcd_failure(head: &[u8]) -> RpcFailure {
    let text = String::from_utf8_lossy(head);
    RpcFailure::NotEtcd { answered: text.lines().next().unwrap_or_default().to_owned() }
}
