//! Monitoring of a connection's bytes. It records the I/O error, which the layers above do not report.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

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
}

impl ConnectionMonitor {
    /// Returns the number of bytes received so far.
    pub(super) fn received_bytes(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Returns the time since the last received byte.
    pub(super) fn idle_time(&self, now: Instant) -> Duration {
        let last_read = *self.last_read.lock().unwrap_or_else(PoisonError::into_inner);
        last_read.map_or(Duration::ZERO, |last_read| now.duration_since(last_read))
    }

    /// Returns the error that ended the connection; `UnexpectedEof` if the server closed it.
    pub(super) fn end_error(&self) -> Option<Arc<io::Error>> {
        self.end.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits for the first bytes from the server, or for the end.
    pub(super) async fn first_bytes(&self) -> Result<Vec<u8>, Arc<io::Error>> {
        loop {
            let changed = self.changed.notified();
            let head = self.head.lock().unwrap_or_else(PoisonError::into_inner).clone();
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
        *self.last_read.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        let before = self.received.fetch_add(u64::try_from(bytes.len()).unwrap_or(u64::MAX), Ordering::Relaxed);
        if before == 0 {
            let head = bytes.get(..HEAD_SIZE).unwrap_or(bytes).to_vec();
            *self.head.lock().unwrap_or_else(PoisonError::into_inner) = head;
            self.changed.notify_waiters();
        }
    }

    fn record_end(&self, error: io::Error) {
        self.end.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| Arc::new(error));
        self.changed.notify_waiters();
    }
}

/// Stream that records its reads and failures in a [`ConnectionMonitor`].
pub(super) struct MonitoredStream<S> {
    stream: S,
    monitor: Arc<ConnectionMonitor>,
    /// Error of a failed write, until it is returned.
    failed: Option<io::Error>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> MonitoredStream<S> {
    pub(super) fn new(stream: S, monitor: Arc<ConnectionMonitor>) -> Self {
        MonitoredStream { stream, monitor, failed: None }
    }

    fn check_write<T>(&mut self, cx: &mut Context<'_>, done: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        match done {
            Poll::Ready(Err(error)) => {
                self.failed = Some(error);
                self.read_final_error(cx).map(Err)
            }
            other => other,
        }
    }

    /// Reads the data that the server sent before the write failed. A TLS server that rejects the client certificate sends an
    /// alert and closes the connection. The client may notice this first on a write, and the unread alert is more useful than
    /// "broken pipe". The server has closed the connection, so this read does not wait long.
    fn read_final_error(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let mut scratch = [0; HEAD_SIZE];
        let last_result = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut ReadBuf::new(&mut scratch)));
        let failed = self.failed.take().unwrap_or_else(|| io::ErrorKind::BrokenPipe.into());
        let error = last_result.err().unwrap_or(failed);
        let copy = io::Error::new(error.kind(), error.to_string());
        self.monitor.record_end(error);
        Poll::Ready(copy)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for MonitoredStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if buf.remaining() == 0 {
            // A read into an empty buffer returns 0 bytes, which must not count as the end of the stream.
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        match Pin::new(&mut self.stream).poll_read(cx, buf) {
            Poll::Ready(Ok(())) => {
                self.monitor.record_read(buf.filled().get(before..).unwrap_or_default());
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(error)) => {
                let copy = io::Error::new(error.kind(), error.to_string());
                self.monitor.record_end(error);
                Poll::Ready(Err(copy))
            }
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for MonitoredStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.failed.is_some() {
            return self.read_final_error(cx).map(Err);
        }
        let done = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.check_write(cx, done)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.failed.is_some() {
            return self.read_final_error(cx).map(Err);
        }
        let done = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.check_write(cx, done)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.failed.is_some() {
            return self.read_final_error(cx).map(Err);
        }
        let done = Pin::new(&mut self.stream).poll_flush(cx);
        self.check_write(cx, done)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
