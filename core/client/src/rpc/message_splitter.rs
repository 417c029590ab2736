//! Splits large responses into small messages as they arrive. A page of keys is one message, and tonic would return it
//! only when it is complete. Any part of a protobuf message that ends between two fields is a valid message too, so
//! other code needs no change. A message that only wraps another one in its first field is split inside that field, and
//! each part is wrapped again. Data that cannot be split passes unchanged, and the decoder reports any error.

use std::pin::Pin;
use std::task::{Context, Poll};

use http::HeaderMap;
use hyper::body::{Bytes, Frame};
use tonic::body::Body;
use tower::Service;

/// Approximate size of a part.
const PART_SIZE: usize = 512 << 10;
/// Size of the gRPC message prefix: a compression flag and the length.
const PREFIX_SIZE: usize = 5;

/// Protobuf key of a message in the first field.
const WRAPPED: u8 = 0x0a;
/// The field `fragment` of a watch response, with the value true.
const FRAGMENT: [u8; 2] = [0x38, 1];

/// Message level that is split.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum SplitLevel {
    /// The message itself.
    #[default]
    Outside,
    /// The message in its first field.
    Inside,
    /// A watch response. All parts but the last are marked as fragments, as if the server had split it.
    Changes,
}

/// Service that splits the messages in its responses.
#[derive(Clone)]
pub(super) struct SplittingService<S>(pub(super) S, pub(super) SplitLevel);

impl<S> Service<http::Request<Body>> for SplittingService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let answer = self.0.call(request);
        let splitter = MessageSplitter { cut: self.1, ..MessageSplitter::default() };
        let parts = |body| SplitBody { body, splitter, trailers: None, ended: false };
        Box::pin(async move { Ok(answer.await?.map(|body| Body::new(parts(body)))) })
    }
}

/// Response body with split messages.
struct SplitBody {
    body: Body,
    splitter: MessageSplitter,
    trailers: Option<HeaderMap>,
    ended: bool,
}

impl hyper::body::Body for SplitBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        loop {
            if let Some(part) = self.splitter.next_part(PART_SIZE) {
                return Poll::Ready(Some(Ok(Frame::data(part))));
            }
            if self.ended {
                let rest = self.splitter.take_rest().map(Frame::data);
                return Poll::Ready(rest.or_else(|| self.trailers.take().map(Frame::trailers)).map(Ok));
            }

            match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(None) => self.ended = true,
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => self.splitter.push_data(&data),
                    Err(frame) => {
                        self.trailers = frame.into_trailers().ok();
                        self.ended = true;
                    }
                },
            }
        }
    }
}

/// Splits messages into parts.
#[derive(Default)]
struct MessageSplitter {
    cut: SplitLevel,
    /// Received data that was not returned yet.
    buffer: Vec<u8>,
    /// Number of leading bytes already returned. They are removed only on `push`, because that moves all others.
    returned: usize,
    /// Number of bytes after those that are complete fields.
    scanned: usize,
    /// Remaining bytes of the current message.
    left: Option<usize>,
    /// The current message was unwrapped.
    wrapped: bool,
    /// The server itself marked the current message as a fragment.
    is_fragment: bool,
    /// Splitting has stopped, because the data cannot be split.
    raw: bool,
}

impl MessageSplitter {
    fn push_data(&mut self, data: &[u8]) {
        self.buffer.drain(..self.returned);
        self.returned = 0;
        self.buffer.extend_from_slice(data);
    }

    fn pending_data(&self) -> &[u8] {
        self.buffer.get(self.returned..).unwrap_or_default()
    }

    /// Returns a part, once the wanted size or the end of a message has arrived.
    fn next_part(&mut self, wanted: usize) -> Option<Bytes> {
        if self.raw {
            return self.take_bytes(self.pending_data().len(), false);
        }

        let left = match self.left {
            Some(left) => left,
            None => self.begin_message()?,
        };
        while self.scanned < left.min(wanted) {
            let field = self.pending_data().get(self.scanned..).unwrap_or_default();
            let is_fragment = field.starts_with(&FRAGMENT);
            match read_field_header(field) {
                ProtobufField::Sized(head, body) if head + body <= left - self.scanned => {
                    self.is_fragment |= is_fragment;
                    self.scanned += head + body;
                }
                ProtobufField::Incomplete => break,
                // The decoder reports the error.
                ProtobufField::Sized(..) | ProtobufField::Invalid => {
                    self.raw = true;
                    return self.take_bytes(self.pending_data().len(), true);
                }
            }
        }

        // The last field may be incomplete.
        let whole = self.scanned;
        let is_part_full = whole >= left.min(wanted);
        if !is_part_full || whole > self.pending_data().len() {
            return None;
        }

        let part = self.take_bytes(whole, true);
        self.scanned = 0;
        self.left = if whole < left { Some(left - whole) } else { None };
        part
    }

    /// Reads the prefix of a message, and of the message that it wraps.
    fn begin_message(&mut self) -> Option<usize> {
        let ([compressed, length @ ..], after) = self.pending_data().split_first_chunk::<PREFIX_SIZE>()?;
        let size = if *compressed == 0 { usize::try_from(u32::from_be_bytes(*length)).ok() } else { None };

        // Sizes of the wrapper and of its content.
        let inside = match (self.cut, size, after.first()) {
            (SplitLevel::Outside | SplitLevel::Changes, size, _) => size.map(|size| (0, size)),
            (SplitLevel::Inside, Some(0), _) => Some((0, 0)),
            (SplitLevel::Inside, Some(size), Some(&WRAPPED)) => match read_field_header(after) {
                ProtobufField::Sized(head, body) if head + body == size => Some((head, body)),
                ProtobufField::Incomplete => return None,
                ProtobufField::Sized(..) | ProtobufField::Invalid => None,
            },
            (SplitLevel::Inside, Some(_), None) => return None,
            (SplitLevel::Inside, ..) => None,
        };

        self.raw = inside.is_none();
        let (head, left) = inside?;
        self.wrapped = head > 0;
        self.is_fragment = false;
        self.returned += PREFIX_SIZE + head;
        self.left = Some(left);
        self.left
    }

    /// Returns the next `size` bytes, with a prefix if requested. In raw mode the prefix announces the whole rest of
    /// the message.
    fn take_bytes(&mut self, size: usize, prefixed: bool) -> Option<Bytes> {
        let bytes = self.pending_data().get(..size)?;
        if bytes.is_empty() && !prefixed {
            return None;
        }

        let is_continued = self.is_fragment || self.left.is_some_and(|left| size < left);
        let is_marked = self.cut == SplitLevel::Changes && !self.raw && is_continued;
        let mark = if is_marked { &FRAGMENT[..] } else { &[] };

        let mut part = Vec::with_capacity(2 * PREFIX_SIZE + 1 + size + mark.len());
        if prefixed {
            let length = if self.raw { self.left.unwrap_or_default() } else { size + mark.len() };
            part.resize(PREFIX_SIZE, 0);
            if self.wrapped {
                part.push(WRAPPED);
                // Writing to a `Vec` cannot fail.
                let _ = prost::encode_length_delimiter(length, &mut part);
            }
            let length = u32::try_from(part.len() - PREFIX_SIZE + length).unwrap_or(u32::MAX);
            part.splice(1..PREFIX_SIZE, length.to_be_bytes());
        }

        part.extend_from_slice(bytes);
        part.extend_from_slice(mark);
        self.returned += size;
        Some(part.into())
    }

    /// Returns the remaining data after the end of the input.
    fn take_rest(&mut self) -> Option<Bytes> {
        let unfinished = !self.raw && self.left.is_some();
        self.raw = true;
        let rest = self.take_bytes(self.pending_data().len(), unfinished);
        self.left = None;
        rest
    }
}

/// Protobuf field at the start of a buffer.
enum ProtobufField {
    /// Sizes of the field's header and content. The content may be incomplete.
    Sized(usize, usize),
    /// The field's header is incomplete.
    Incomplete,
    Invalid,
}

/// Reads the header of the field at the start of a buffer.
fn read_field_header(bytes: &[u8]) -> ProtobufField {
    let (key, key_size) = match read_varint(bytes) {
        Ok(Some(read)) => read,
        Ok(None) => return ProtobufField::Incomplete,
        Err(()) => return ProtobufField::Invalid,
    };

    let after = read_varint(bytes.get(key_size..).unwrap_or_default());
    // The low bits are the wire type: 0 is a varint, 1 has 64 bits, 2 has a length, and 5 has 32 bits.
    let (head, body) = match (key & 7, after) {
        (0 | 2, Ok(None)) => return ProtobufField::Incomplete,
        (0, Ok(Some((_, size)))) => (key_size, Ok(size)),
        (1, _) => (key_size, Ok(8)),
        (2, Ok(Some((length, size)))) => (key_size + size, usize::try_from(length)),
        (5, _) => (key_size, Ok(4)),
        _ => return ProtobufField::Invalid,
    };
    match body {
        // The sum of both sizes must not overflow.
        Ok(body) if head.checked_add(body).is_some() => ProtobufField::Sized(head, body),
        _ => ProtobufField::Invalid,
    }
}

/// Reads a varint and its size in bytes; `None` if it is incomplete.
fn read_varint(bytes: &[u8]) -> Result<Option<(u64, usize)>, ()> {
    let mut number = 0;
    for (at, byte) in bytes.iter().enumerate().take(10) {
        number |= u64::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return Ok(Some((number, at + 1)));
        }
    }
    if bytes.len() < 10 { Ok(None) } else { Err(()) }
}

#[cfg(test)]
mod tests;
