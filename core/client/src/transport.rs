//! HTTP for object storage and webhooks: TLS, proxies, and an idle timeout. A request may take any time while it makes
//! progress.

mod single_request;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::Uri;
use http::header::{HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::body::Incoming;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::client::legacy::{Client, Error as ClientError};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioExecutor, TokioIo};
use object_store::client::HttpRequestBody;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};
use tower::Service;

use crate::rpc::HttpsSetup;
pub use single_request::{RequestFailure, send_single_request};

type BoxedError = Box<dyn std::error::Error + Send + Sync>;

/// Network buffers may hold this much of a request, and hide its progress.
const MAX_BUFFERED: usize = 8 << 20;
/// The slowest link on which draining those buffers is not mistaken for a stall, in bytes per second.
const MIN_SPEED: u32 = 128 << 10;

/// Sends requests over connections that it keeps open.
pub(crate) struct Transport {
    client: Client<Connector, HttpRequestBody>,
    proxies: Arc<Matcher>,
}

impl Transport {
    pub(crate) fn new(tls: HttpsSetup, proxies: Matcher, timeout: Duration) -> Self {
        let proxies = Arc::new(proxies);
        let connector = Connector { tls: Arc::new(tls), proxies: Arc::clone(&proxies), timeout };
        Transport {
            client: Client::builder(TokioExecutor::new()).pool_idle_timeout(timeout / 2).build(connector),
            proxies,
        }
    }

    pub(crate) async fn send(
        &self,
        mut request: http::Request<HttpRequestBody>,
    ) -> Result<http::Response<Incoming>, ClientError> {
        // Within a tunnel, the password of the proxy would reach the storage server.
        if request.uri().scheme_str() == Some("http")
            && let Some(proxy) = self.proxies.intercept(request.uri())
            && let Some(password) = proxy.basic_auth()
        {
            request.headers_mut().insert(PROXY_AUTHORIZATION, password.clone());
        }

        let user_agent = HeaderValue::from_static(concat!("etcdsh/", env!("CARGO_PKG_VERSION")));
        request.headers_mut().entry(USER_AGENT).or_insert(user_agent);
        self.client.request(request).await
    }
}

#[derive(Clone)]
struct Connector {
    tls: Arc<HttpsSetup>,
    proxies: Arc<Matcher>,
    timeout: Duration,
}

impl Connector {
    async fn connect(&self, uri: Uri) -> Result<WatchedStream, BoxedError> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);

        let uses_tls = uri.scheme_str() == Some("https");
        let proxy = self.proxies.intercept(&uri);
        let of_proxy = |error: BoxedError| {
            let host = proxy.as_ref().and_then(|proxy| proxy.uri().host()).unwrap_or_default();
            BoxedError::from(format!("the proxy {host} failed: {}", describe_causes(&*error)))
        };
        let stream = match &proxy {
            None => tcp.call(uri.clone()).await?,
            Some(proxy) if proxy.uri().scheme_str() != Some("http") => {
                return Err(of_proxy("only http:// proxies are supported".into()));
            }
            Some(proxy) if uses_tls => {
                let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
                if let Some(password) = proxy.basic_auth() {
                    tunnel = tunnel.with_auth(password.clone());
                }
                tunnel.call(uri.clone()).await.map_err(|error| of_proxy(error.into()))?
            }
            Some(proxy) => tcp.call(proxy.uri().clone()).await.map_err(|error| of_proxy(error.into()))?,
        };

        let stream: Box<dyn Stream> = if uses_tls {
            let name = ServerName::try_from(uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned())?;
            Box::new(self.tls.connect(name, stream.into_inner()).await?)
        } else {
            Box::new(stream.into_inner())
        };

        let deadline = Box::pin(tokio::time::sleep_until(Instant::now() + self.timeout));
        Ok(WatchedStream {
            stream,
            is_proxied: proxy.is_some() && !uses_tls,
            timeout: self.timeout,
            deadline,
            unanswered: 0,
        })
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<WatchedStream>;
    type Error = BoxedError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxedError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxedError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let stream = tokio::time::timeout(this.timeout, this.connect(uri)).await;
            stream.map_err(|_| create_timeout_error(this.timeout))?.map(TokioIo::new)
        })
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection that fails if no byte moves in either direction.
struct WatchedStream {
    stream: Box<dyn Stream>,
    is_proxied: bool,
    timeout: Duration,
    deadline: Pin<Box<Sleep>>,
    /// The bytes written since the last read.
    unanswered: usize,
}

impl WatchedStream {
    fn watch<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            let buffered = u32::try_from(self.unanswered.min(MAX_BUFFERED)).unwrap_or(u32::MAX);
            let draining = Duration::from_secs(u64::from(buffered / MIN_SPEED)).min(self.timeout * 2);
            self.deadline.as_mut().reset(Instant::now() + self.timeout + draining);
            return polled;
        }

        ready!(self.deadline.as_mut().poll(cx));
        Poll::Ready(Err(create_timeout_error(self.timeout)))
    }
}

impl AsyncRead for WatchedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if polled.is_ready() {
            self.unanswered = 0;
        }
        self.watch(cx, polled)
    }
}

impl AsyncWrite for WatchedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.as_mut().poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        if let Poll::Ready(Ok(written)) = polled {
            self.unanswered = self.unanswered.saturating_add(written);
        }
        self.watch(cx, polled)
    }

    /// Otherwise hyper would copy each body into a buffer of its own.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Connection for WatchedStream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxied)
    }
}

fn create_timeout_error(timeout: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no progress for {timeout:?}"))
}

/// Returns an error and its causes.
pub(crate) fn list_causes<'e>(
    error: &'e (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'e (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| error.source())
}

/// Returns the innermost cause, since the others only name the layers of the libraries.
pub(crate) fn describe_causes(error: &(dyn std::error::Error + 'static)) -> String {
    list_causes(error).last().map(ToString::to_string).unwrap_or_default()
}

/// Returns true if a request failed for this kind of reason.
pub(crate) fn has_cause(error: &(dyn std::error::Error + 'static), kind: io::ErrorKind) -> bool {
    list_causes(error).any(|cause| cause.downcast_ref::<io::Error>().is_some_and(|cause| cause.kind() == kind))
}
