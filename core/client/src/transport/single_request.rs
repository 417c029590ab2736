//! One request with a time limit, as for a webhook. It trusts the system's CAs, uses no proxy, and is never repeated.

use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::client::legacy::connect::capture_connection;
use hyper_util::client::proxy::matcher::Matcher;
use object_store::client::HttpRequestBody;

use super::{Transport, describe_causes};
use crate::rpc::HttpsSetup;
use crate::units::ElapsedTime;

/// A request without a response. The reason never has the path of the URL.
#[derive(Debug)]
pub enum RequestFailure {
    NotConnected {
        reason: String,
    },
    /// The server may have received the request.
    NoResponse {
        reason: String,
    },
}

/// Sends a request, and returns the status and the first `max_body` bytes of the response.
///
/// # Errors
/// The server cannot be reached, or does not respond in time.
pub fn send_single_request(
    request: Request<Vec<u8>>,
    limit: ElapsedTime,
    max_body: usize,
) -> BoxFuture<'static, Result<(StatusCode, Vec<u8>), RequestFailure>> {
    Box::pin(async move {
        let tls =
            HttpsSetup::new(None).map_err(|error| RequestFailure::NotConnected { reason: error.to_single_line() })?;
        let no_proxies = Matcher::builder().build_lossy();
        // The time limit must end first, or a response that stalls would pass for a truncated one.
        let idle_timeout = limit.to_duration() + Duration::from_secs(60);
        let transport = Transport::new(tls, no_proxies, idle_timeout);

        let mut request = request.map(HttpRequestBody::from);
        let connection = capture_connection(&mut request);
        let exchange = async {
            let response = transport.send(request).await.map_err(|error| describe_causes(&error))?;
            Ok((response.status(), read_start(response.into_body(), max_body).await))
        };
        let reason = match tokio::time::timeout(limit.to_duration(), exchange).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(reason)) => reason,
            Err(_) => format!("the time limit of {} was exceeded", limit.to_words()),
        };

        if connection.connection_metadata().is_some() {
            Err(RequestFailure::NoResponse { reason })
        } else {
            Err(RequestFailure::NotConnected { reason })
        }
    })
}

/// The status says whether the request has arrived, so a body that is truncated is not an error.
async fn read_start(mut body: Incoming, length: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while bytes.len() < length
        && let Some(Ok(frame)) = body.frame().await
    {
        bytes.extend(frame.into_data().unwrap_or_default());
    }
    bytes.truncate(length);
    bytes
}
