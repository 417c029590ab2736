//! Filter for response headers and trailers that would make tonic panic.

use std::pin::Pin;
use std::task::{Context, Poll};

use http::HeaderMap;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};

/// etcd never sends this header. tonic panics if it is not valid base64.
const DETAILS: &str = "grpc-status-details-bin";

/// Removes headers that could make tonic panic.
pub(super) fn remove_unsafe_headers(headers: &mut HeaderMap) {
    headers.remove(DETAILS);
}

/// Response body with filtered trailers.
pub(super) struct FilteredBody(pub(super) Incoming);

impl Body for FilteredBody {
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
