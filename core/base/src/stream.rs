//! Streams for long results. A producer sends pages through a small bounded channel, so memory use stays constant. A
//! front end reads them as a plain iterator. The end is an explicit message: a channel that closes without it is an
//! error, never a short result.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::error::{CallInterrupted, Error, Result};
use crate::value::{Value, to_value};

/// Pages between producer and reader: one being read, one ready.
const PAGES_AHEAD: usize = 2;

enum StreamMessage<T> {
    Page(Vec<T>),
    End(Result<()>),
}

/// A stream of typed rows. Dropping it stops the producer.
pub struct RowStream<T> {
    first: Option<StreamMessage<T>>,
    messages: mpsc::Receiver<StreamMessage<T>>,
    kind: StreamKind,
    _stop: DropGuard,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamKind {
    /// The rows exist already, and are sent as fast as they are read.
    Stored,
    /// The rows arrive when something happens. Each is shown at once, and Ctrl-C is the usual end.
    Live,
}

/// Sending end of a stream, for its producer.
pub struct PageSender<T>(mpsc::Sender<StreamMessage<T>>);

impl<T> PageSender<T> {
    /// Sends a page, and waits if the reader is behind.
    ///
    /// # Errors
    /// The reader is gone, and the producer should return.
    pub async fn send_page(&self, page: Vec<T>) -> Result<()> {
        self.0.send(StreamMessage::Page(page)).await.map_err(|_| CallInterrupted.into())
    }

    /// Sends a page from a thread that may block. Returns false if the reader is gone.
    pub fn send_page_blocking(&self, page: Vec<T>) -> bool {
        self.0.blocking_send(StreamMessage::Page(page)).is_ok()
    }
}

impl<T: Send + 'static> RowStream<T> {
    /// Starts a producer in the background, and waits for its first page, so that an early failure is an ordinary
    /// error.
    pub async fn start_producer<P, F>(cancel: &CancellationToken, kind: StreamKind, produce: P) -> Result<Self>
    where
        P: FnOnce(PageSender<T>) -> F,
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let (sender, mut messages) = mpsc::channel(PAGES_AHEAD);
        let cancel = cancel.child_token();
        let stop = cancel.clone().drop_guard();

        // With boxed futures, all streams share one kind of task.
        let work = produce(PageSender(sender.clone())).boxed();
        let task = async move {
            let end = tokio::select! {
                biased;
                () = cancel.cancelled() => match kind {
                    StreamKind::Stored => Err(CallInterrupted.into()),
                    StreamKind::Live => Ok(()),
                },
                end = AssertUnwindSafe(work).catch_unwind() => end.unwrap_or_else(|panic| Err(panic_error(&*panic))),
            };
            // The reader may be gone, and then needs no end message.
            let _ = sender.send(StreamMessage::End(end)).await;
        };
        tokio::spawn(task.boxed());

        match messages.recv().await {
            Some(StreamMessage::End(Err(error))) => Err(error),
            None => Err(missing_end_error()),
            first => Ok(RowStream { first, messages, kind, _stop: stop }),
        }
    }
}

impl<T> RowStream<T> {
    /// Returns the next page, or `None` at the end, for a producer that passes rows on.
    ///
    /// # Errors
    /// The producer of this stream failed.
    pub async fn next_page(&mut self) -> Result<Option<Vec<T>>> {
        let message = match self.first.take() {
            Some(first) => first,
            None => self.messages.recv().await.ok_or_else(missing_end_error)?,
        };
        match message {
            StreamMessage::Page(rows) => Ok(Some(rows)),
            StreamMessage::End(end) => end.map(|()| None),
        }
    }
}

impl<T: Serialize + Send + 'static> RowStream<T> {
    /// Converts the typed rows to values.
    pub(crate) fn into_value_stream(self) -> ValueStream {
        let is_live = self.kind == StreamKind::Live;
        let mut whole = self;
        let pages = std::iter::from_fn(move || {
            // This borrow makes the closure capture the whole struct. With single fields, `_stop` would be dropped at
            // once and would stop the producer.
            let rows = &mut whole;
            match rows.first.take().or_else(|| rows.messages.blocking_recv()) {
                Some(StreamMessage::Page(rows)) => Some(Ok(to_page_values(rows))),
                Some(StreamMessage::End(Ok(()))) => None,
                Some(StreamMessage::End(Err(error))) => Some(Err(error)),
                None => Some(Err(missing_end_error())),
            }
        });

        ValueStream { pages: Box::new(pages), ready: Box::new(std::iter::empty()), done: false, is_live }
    }
}

/// Rows of one page. Each row is converted only when it is read, because its value needs several times the memory.
type PageValues = Box<dyn ExactSizeIterator<Item = Result<Value>> + Send>;

fn to_page_values<T: Serialize + Send + 'static>(rows: Vec<T>) -> PageValues {
    Box::new(rows.into_iter().map(|row| to_value(&row).map_err(Error::internal)))
}

/// A stream of values. It ends after an error.
pub struct ValueStream {
    pages: Box<dyn Iterator<Item = Result<PageValues>> + Send>,
    ready: PageValues,
    done: bool,
    is_live: bool,
}

impl ValueStream {
    /// Returns true if the rows arrive when something happens, so that each must be shown at once.
    pub fn is_live(&self) -> bool {
        self.is_live
    }

    /// Returns the number of rows that can be read without waiting.
    pub fn ready_rows(&self) -> usize {
        self.ready.len()
    }

    /// Changes the error that ends the stream.
    #[must_use]
    pub fn map_error(self, change: impl Fn(Error) -> Error + Send + 'static) -> Self {
        ValueStream { pages: Box::new(self.pages.map(move |page| page.map_err(&change))), ..self }
    }
}

impl Iterator for ValueStream {
    type Item = Result<Value>;

    fn next(&mut self) -> Option<Result<Value>> {
        while !self.done {
            if let Some(row) = self.ready.next() {
                self.done = row.is_err();
                return Some(row);
            }

            // The front end may read on a thread of the runtime, for example in a closure.
            match tokio::task::block_in_place(|| self.pages.next()) {
                Some(Ok(page)) => self.ready = page,
                Some(Err(error)) => {
                    self.done = true;
                    return Some(Err(error));
                }
                None => self.done = true,
            }
        }
        None
    }
}

impl std::fmt::Debug for ValueStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Stream")
    }
}

fn missing_end_error() -> Error {
    Error::internal("a stream ended without its end message")
}

/// Converts a caught panic to an error, because a panic in one call must not end the others.
pub fn panic_error(panic: &(dyn std::any::Any + Send)) -> Error {
    if let Some(message) = panic.downcast_ref::<&str>() {
        Error::internal(message)
    } else if let Some(message) = panic.downcast_ref::<String>() {
        Error::internal(message)
    } else {
        Error::internal("a panic without a message")
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "these tests have their own runtime")]
mod tests {
    use super::*;
    use tokio::runtime::Runtime;

    #[derive(serde::Serialize)]
    struct Numbered {
        number: i64,
    }

    /// Returns a stream with pages of one row each and the given end.
    fn stream(driver: &Runtime, pages: i64, end: Result<()>) -> ValueStream {
        let cancel = CancellationToken::new();
        let rows = RowStream::start_producer(&cancel, StreamKind::Stored, move |to| async move {
            for number in 1..=pages {
                to.send_page(vec![Numbered { number }]).await?;
            }
            end
        });
        driver.block_on(rows).unwrap().into_value_stream()
    }

    #[test]
    fn pages_arrive_in_order() {
        let driver = Runtime::new().unwrap();
        let rows = stream(&driver, 50, Ok(())).collect::<Result<Vec<_>>>().unwrap();
        let numbers: Vec<_> = rows.iter().filter_map(|row| row.as_record()?.get("number").cloned()).collect();
        assert_eq!(numbers, (1..=50).map(Value::Int).collect::<Vec<_>>());
    }

    #[test]
    fn stream_ends_after_an_error() {
        let driver = Runtime::new().unwrap();
        let mut rows: Vec<_> = stream(&driver, 50, Err(Error::internal("torn"))).collect();
        assert_eq!(rows.len(), 51);
        assert_eq!(rows.pop().unwrap().unwrap_err().code(), "internal");
    }

    #[test]
    fn dropped_reader_stops_the_producer() {
        let driver = Runtime::new().unwrap();
        let (sender, gone) = std::sync::mpsc::channel();
        let cancel = CancellationToken::new();
        let rows = RowStream::start_producer(&cancel, StreamKind::Stored, move |to| async move {
            // Dropped together with the producer.
            let _sender = sender;
            to.send_page(vec![Numbered { number: 1 }]).await?;
            std::future::pending().await
        });
        let mut rows = driver.block_on(rows).unwrap().into_value_stream();
        assert!(rows.next().unwrap().is_ok());
        drop(rows);
        let end: std::result::Result<(), _> = gone.recv_timeout(std::time::Duration::from_secs(600));
        assert_eq!(end, Err(std::sync::mpsc::RecvTimeoutError::Disconnected));
    }
}
