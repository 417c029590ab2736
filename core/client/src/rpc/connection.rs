//! HTTP/2 connection to one endpoint. It is made on first use, and again after it is lost. A monitor records the I/O
//! errors that the layers above do not report.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Uri, header};
use hyper::body::{Bytes, Frame, Incoming, SizeHint};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tonic::body::Body;
use tower::{BoxError, Service};

use super::auth::EndpointToken;
use super::dial::EndpointDialer;
use super::error::RpcError;
use crate::endpoint::Endpoint;
use crate::profile::{DefaultLimit, TimeLimits};

/// etcd closes connections with pings more often than every 5 s, even during a long call such as a defragmentation.
const PING_EVERY: Duration = Duration::from_secs(10);
const PING_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(6);
/// Maximum idle time before a new connection is made. Firewalls and load balancers silently drop idle connections after
/// some minutes, and etcd allows no pings without a call. During a call, ping responses keep the connection active.
const IDLE_FOR: Duration = Duration::from_secs(60);
/// HTTP/2 flow control windows. A slow reader has that of its stream in memory, and a stream gets at most that much in
/// a round trip.
const STREAM_WINDOW: u32 = 2 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// HTTP/2 connection on which the server has responded.
#[derive(Clone)]
pub(super) struct Http2Connection {
    pub(super) requests: SendRequest<Body>,
    pub(super) monitor: Arc<ConnectionMonitor>,
}

pub(super) struct EndpointChannel {
    pub(super) endpoint: Endpoint,
    /// Scheme, host and port of requests.
    pub(super) origin: Uri,
    pub(super) dialer: Arc<EndpointDialer>,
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
        let origin =
            origin.parse().map_err(|_| RpcError::invalid_response(&endpoint, "the endpoint is not a valid URL"))?;

        Ok(EndpointChannel {
            endpoint,
            origin,
            dialer,
            token,
            current: Mutex::default(),
            connecting: SingleFlight::default(),
        })
    }

    /// Returns the open connection, unless it has been idle for too long.
    pub(super) fn reusable_connection(&self, now: Instant) -> Option<Http2Connection> {
        let current = self.current.lock();
        current.clone().filter(|open| !open.requests.is_closed() && open.monitor.idle_time(now) < IDLE_FOR)
    }

    /// Returns the open connection, or connects. A connection is open once the server has sent its first HTTP/2 frame,
    /// so a port that does not respond or uses another protocol is detected before a request is sent.
    pub(super) fn connect(&self) -> BoxFuture<'_, Result<Http2Connection, RpcError>> {
        Box::pin(async move {
            // The future of a TLS handshake is large. Without the box it would be part of every call's future, and a change
            // with many calls would overflow the stack of a plugin's thread.
            let make = Box::pin(async {
                let connection = self.dialer.connect(&self.endpoint).await?;
                *self.current.lock() = Some(connection.clone());
                Ok(connection)
            });
            self.connecting.get_or_make(|| self.reusable_connection(Instant::now()), make).await
        })
    }

    /// Makes further calls use a new connection. Open calls continue.
    pub(super) fn close_connection(&self) {
        *self.current.lock() = None;
    }

    /// Drops a connection that no longer responds. Calls on it may continue, and new calls use another one.
    pub(super) fn drop_connection(&self, connection: &Http2Connection) {
        let mut current = self.current.lock();
        if current.as_ref().is_some_and(|current| Arc::ptr_eq(&current.monitor, &connection.monitor)) {
            *current = None;
        }
    }
}

/// Starts HTTP/2 on a connected stream.
pub(super) async fn http2_handshake<S>(
    stream: S,
    monitor: Arc<ConnectionMonitor>,
    limits: TimeLimits,
) -> Result<Http2Connection, hyper::Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (requests, connection) = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(limits.at_least(PING_TIMEOUT))
        .keep_alive_while_idle(false)
        // Late responses to cancelled calls count toward this limit, at which the connection would end all other calls.
        .max_local_error_reset_streams(None)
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
            if !authenticates && let Some(token) = link.token.token_header() {
                headers.insert("token", token);
            }

            let mut connection = link.connect().await?;
            let mut response = connection.requests.send_request(request).await?;
            remove_unsafe_headers(response.headers_mut());
            Ok(response.map(|body| Body::new(FilteredBody(body))))
        })
    }
}

/// etcd never sends this header. tonic panics if it is not valid base64.
const DETAILS: &str = "grpc-status-details-bin";

/// Removes headers that could make tonic panic.
fn remove_unsafe_headers(headers: &mut HeaderMap) {
    headers.remove(DETAILS);
}

/// Response body with filtered trailers.
struct FilteredBody(pub(super) Incoming);

impl hyper::body::Body for FilteredBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let mut frame = Pin::new(&mut self.0).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &mut frame
            && let Some(trailers) = frame.trailers_mut()
        {
            remove_unsafe_headers(trailers);
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

/// Number of leading bytes kept to detect the protocol.
const HEAD_SIZE: usize = 256;

/// Observed state of a connection.
#[derive(Default)]
pub(super) struct ConnectionMonitor {
    received: AtomicU64,
    last_read: Mutex<Option<Instant>>,
    head: Mutex<Vec<u8>>,
    end: Mutex<Option<Arc<io::Error>>>,
    changed: Notify,
    /// The size of a snapshot that the server has announced, but could not send. That lasts until its process ends, as
    /// the connection does.
    pub(super) unsent_snapshot: OnceLock<u64>,
}

impl ConnectionMonitor {
    /// Returns the number of bytes received so far.
    pub(super) fn received_bytes(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Returns the time since the last received byte.
    fn idle_time(&self, now: Instant) -> Duration {
        let last_read = *self.last_read.lock();
        last_read.map_or(Duration::ZERO, |last_read| now.duration_since(last_read))
    }

    /// Returns the error that ended the connection; `UnexpectedEof` if the server closed it.
    pub(super) fn end_error(&self) -> Option<Arc<io::Error>> {
        self.end.lock().clone()
    }

    /// Waits for the first bytes from the server, or for the end.
    pub(super) async fn first_bytes(&self) -> Result<Vec<u8>, Arc<io::Error>> {
        loop {
            let changed = self.changed.notified();
            let head = self.head.lock().clone();
            if !head.is_empty() {
                return Ok(head);
            }
            if let Some(end) = self.end_error() {
                return Err(end);
            }
            changed.await;
        }
    }

    fn record_read(&self, bytes: &[u8]) {
        if bytes.is_empty() {
            return self.record_end(io::ErrorKind::UnexpectedEof.into());
        }

        *self.last_read.lock() = Some(Instant::now());
        let before = self.received.fetch_add(u64::try_from(bytes.len()).unwrap_or(u64::MAX), Ordering::Relaxed);
        if before == 0 {
            let head = bytes.get(..HEAD_SIZE).unwrap_or(bytes).to_vec();
            *self.head.lock() = head;
            self.changed.notify_waiters();
        }
    }

    /// Keeps an error, and returns a copy for the layers above.
    fn record_error(&self, error: io::Error) -> io::Error {
        let copy = io::Error::new(error.kind(), error.to_string());
        self.record_end(error);
        copy
    }

    fn record_end(&self, error: io::Error) {
        self.end.lock().get_or_insert_with(|| Arc::new(error));
        self.changed.notify_waiters();
    }
}

/// Stream that records its reads and failures in a [`ConnectionMonitor`].
struct MonitoredStream<S> {
    stream: S,
    monitor: Arc<ConnectionMonitor>,
    /// Error of a failed write, until it is returned.
    failed: Option<io::Error>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> MonitoredStream<S> {
    pub(super) fn new(stream: S, monitor: Arc<ConnectionMonitor>) -> Self {
        MonitoredStream { stream, monitor, failed: None }
    }

    fn poll_writing<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.failed.is_none() {
            match write(Pin::new(&mut self.stream), cx) {
                Poll::Ready(Err(error)) => self.failed = Some(error),
                other => return other,
            }
        }
        self.read_final_error(cx).map(Err)
    }

    /// Reads the data that the server sent before the write failed. A TLS server that rejects the client certificate
    /// sends an alert and closes the connection. The client may notice this first on a write, and the unread alert is
    /// more useful than "broken pipe". The server has closed the connection, so this read does not wait long.
    fn read_final_error(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let mut scratch = [0; HEAD_SIZE];
        let last_result = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut ReadBuf::new(&mut scratch)));
        let failed = self.failed.take().unwrap_or_else(|| io::ErrorKind::BrokenPipe.into());
        let error = last_result.err().unwrap_or(failed);
        Poll::Ready(self.monitor.record_error(error))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for MonitoredStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if buf.remaining() == 0 {
            // A read into an empty buffer returns 0 bytes, which must not count as the end of the stream.
            return Poll::Ready(Ok(()));
        }

        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf)).map_err(|error| self.monitor.record_error(error))?;
        self.monitor.record_read(buf.filled().get(before..).unwrap_or_default());
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for MonitoredStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_writing(cx, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_writing(cx, |stream, cx| stream.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_writing(cx, |stream, cx| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

// One attempt at a time. Callers that wait during an attempt share its result. So ten calls to a dead member cost one
// connect timeout instead of ten, and a wrong password is tried once.

/// Lets one caller at a time create a shared value.
pub(super) struct SingleFlight<E>(tokio::sync::Mutex<Option<(Instant, E)>>);

impl<E> Default for SingleFlight<E> {
    fn default() -> Self {
        SingleFlight(tokio::sync::Mutex::new(None))
    }
}

impl<E: Clone> SingleFlight<E> {
    /// Returns the value from `ready`, or creates it with `make`.
    pub(super) async fn get_or_make<T>(
        &self,
        ready: impl Fn() -> Option<T>,
        make: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        if let Some(found) = ready() {
            return Ok(found);
        }

        let asked = Instant::now();
        let mut last_failure = self.0.lock().await;
        if let Some(found) = ready() {
            return Ok(found);
        }
        if let Some((failed, error)) = &*last_failure
            && *failed > asked
        {
            return Err(error.clone());
        }

        let result = make.await;
        if let Err(error) = &result {
            *last_failure = Some((Instant::now(), error.clone()));
        }
        result
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;

    // One attempt at a time. Callers that wait during an attempt share its result. So ten calls to a dead member cost
    // one connect timeout instead of ten, and a wrong password is tried once.

    #[tokio::test]
    async fn waiting_callers_share_a_failure_and_later_ones_retry() {
        let single = SingleFlight::<u32>::default();
        let attempts = AtomicU32::new(0);
        let attempt = || {
            single.get_or_make(|| None::<()>, async {
                tokio::task::yield_now().await;
                Err(attempts.fetch_add(1, Ordering::Relaxed))
            })
        };
        let together = tokio::join!(attempt(), attempt(), attempt());
        assert_eq!(together, (Err(0), Err(0), Err(0)));
        assert_eq!(attempt().await, Err(1));
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_attempt_allows_the_next() {
        let single = SingleFlight::<()>::default();
        let given_up = single.get_or_make(|| None::<()>, std::future::pending());
        assert!(tokio::time::timeout(std::time::Duration::from_millis(5), given_up).await.is_err());
        assert_eq!(single.get_or_make(|| None, async { Ok(1) }).await, Ok(1));
    }
}
