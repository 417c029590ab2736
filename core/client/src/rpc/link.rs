//! gRPC channel to one endpoint. It connects on first use, and again after the connection is lost.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use http::{HeaderValue, Uri, header};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::body::Body;
use tower::{BoxError, Service};

use super::body::{FilteredBody, remove_unsafe_headers};
use super::connection_monitor::{ConnectionMonitor, MonitoredStream};
use super::dial::EndpointDialer;
use super::error::RpcError;
use super::single_flight::SingleFlight;
use super::token::EndpointToken;
use crate::endpoint::Endpoint;

/// etcd closes connections with pings more often than every 5 s, even during a long call such as a defragmentation.
const PING_EVERY: Duration = Duration::from_secs(10);
const PING_ANSWERED_WITHIN: Duration = Duration::from_secs(6);
/// Maximum idle time before a new connection is made. Firewalls and load balancers silently drop idle connections after some
/// minutes, and etcd allows no pings without a call. During a call, ping responses keep the connection active.
const IDLE_FOR: Duration = Duration::from_secs(60);
/// HTTP/2 flow control windows, large enough for large responses at full speed.
const STREAM_WINDOW: u32 = 8 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// HTTP/2 connection on which the server has responded.
#[derive(Clone)]
pub(super) struct Http2Connection {
    pub(super) requests: SendRequest<Body>,
    pub(super) monitor: Arc<ConnectionMonitor>,
}

/// Channel to one endpoint.
pub(super) struct EndpointChannel {
    endpoint: Endpoint,
    origin: Uri,
    dialer: Arc<EndpointDialer>,
    token: Arc<EndpointToken>,
    current: Mutex<Option<Http2Connection>>,
    connecting: SingleFlight<RpcError>,
}

impl EndpointChannel {
    pub(super) fn new(
        endpoint: Endpoint,
        dialer: Arc<EndpointDialer>,
        token: Arc<EndpointToken>,
    ) -> Result<Self, RpcError> {
        // A Unix socket has no host; gRPC uses localhost.
        let origin = match endpoint.socket_path() {
            Some(_) => "http://localhost".to_owned(),
            None => endpoint.to_string(),
        };
        let origin = origin.parse().map_err(|_| RpcError::invalid_response(&endpoint, "is not a URL"))?;
        Ok(EndpointChannel {
            endpoint,
            origin,
            dialer,
            token,
            current: Mutex::default(),
            connecting: SingleFlight::default(),
        })
    }

    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the scheme, host and port of requests.
    pub(super) fn origin(&self) -> &Uri {
        &self.origin
    }

    pub(super) fn dialer(&self) -> &Arc<EndpointDialer> {
        &self.dialer
    }

    /// Returns the open connection, unless it has been idle for too long.
    pub(super) fn reusable_connection(&self, now: Instant) -> Option<Http2Connection> {
        let current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        current.clone().filter(|open| !open.requests.is_closed() && open.monitor.idle_time(now) < IDLE_FOR)
    }

    /// Returns the open connection, or connects. A connection is open once the server has sent its first HTTP/2 frame, so a port
    /// that is silent or uses another protocol is detected before a request is sent.
    pub(super) async fn connect(&self) -> Result<Http2Connection, RpcError> {
        // The future of a TLS handshake is large. Without the box it would be part of every call's future, and a change with many
        // calls would overflow the stack of a plugin's thread.
        let make = Box::pin(async {
            let connection = self.dialer.connect(&self.endpoint).await?;
            *self.current.lock().unwrap_or_else(PoisonError::into_inner) = Some(connection.clone());
            Ok(connection)
        });
        self.connecting.get_or_make(|| self.reusable_connection(Instant::now()), make).await
    }

    /// Makes further calls use a new connection. Open calls continue.
    pub(super) fn close_connection(&self) {
        *self.current.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Drops a connection that no longer responds. Calls on it may continue, and new calls use another one.
    pub(super) fn drop_connection(&self, connection: &Http2Connection) {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.as_ref().is_some_and(|current| Arc::ptr_eq(&current.monitor, &connection.monitor)) {
            *current = None;
        }
    }
}

/// Starts HTTP/2 on a connected stream.
pub(super) async fn http2_handshake<S>(
    stream: S,
    monitor: Arc<ConnectionMonitor>,
) -> Result<Http2Connection, hyper::Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (requests, connection) = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_ANSWERED_WITHIN)
        .keep_alive_while_idle(false)
        .handshake(TokioIo::new(MonitoredStream::new(stream, Arc::clone(&monitor))))
        .await?;
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "connection ended");
        }
    });
    Ok(Http2Connection { requests, monitor })
}

/// Service that sends the requests of etcd-client and of `raw` over an [`EndpointChannel`].
#[derive(Clone)]
pub(super) struct ChannelService(pub(super) Arc<EndpointChannel>);

impl Service<http::Request<Body>> for ChannelService {
    type Response = http::Response<Body>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let link = Arc::clone(&self.0);
        Box::pin(async move {
            let path = request.uri().path_and_query().cloned();
            let authenticates = path.as_ref().is_some_and(|path| path == "/etcdserverpb.Auth/Authenticate");
            let mut uri = link.origin.clone().into_parts();
            uri.path_and_query = path;
            *request.uri_mut() = Uri::from_parts(uri)?;
            let headers = request.headers_mut();
            headers.insert(header::USER_AGENT, HeaderValue::from_static(concat!("etcdsh/", env!("CARGO_PKG_VERSION"))));
            let token = link.token.token_header();
            if let Some(token) = token.filter(|_| !authenticates) {
                headers.insert("token", token);
            }
            let mut connection = link.connect().await?;
            let mut response = connection.requests.send_request(request).await?;
            remove_unsafe_headers(response.headers_mut());
            Ok(response.map(|body| Body::new(FilteredBody(body))))
        })
    }
}
