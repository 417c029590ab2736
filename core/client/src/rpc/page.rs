//! Pages that members serve over HTTP, such as their metrics.

use std::time::Instant;

use http::{Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::time::timeout_at;
use tonic::body::Body;

use super::error::RpcError;
use super::node::Node;
use crate::error::Result;

/// Maximum size of a page. Metrics have about 200 KB.
const MAX_PAGE_SIZE: usize = 16 << 20;

/// A page of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpPage {
    pub text: String,
    /// Time at which the server responded, by its own clock, in whole seconds since 1970, if it sent a date.
    pub server_time: Option<i64>,
}

impl HttpPage {
    /// Parses a response to a request in HTTP/1.0, whose body has no chunks.
    pub fn parse_response(response: &str) -> Self {
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        let date = head.lines().find_map(|line| line.strip_prefix("Date: "));
        HttpPage { text: body.to_owned(), server_time: date.and_then(parse_date) }
    }
}

impl Node {
    /// Reads a page, such as `/metrics`. No user is sent with the request.
    pub async fn read_http_page(&self, path: &'static str, deadline: Instant) -> Result<HttpPage> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let page = timeout_at(deadline.into(), self.fetch_page(path))
            .await
            .unwrap_or_else(|_| Err(RpcError::unanswered(self.endpoint(), path, timeout)));
        Ok(page?)
    }

    async fn fetch_page(&self, path: &'static str) -> Result<HttpPage, RpcError> {
        let invalid = |problem: String| self.invalid_response(format!("{path}: {problem}"));
        let response = if self.endpoint().uses_tls() {
            // gRPC needs HTTP/2, and with TLS etcd serves its pages over the same connection.
            let mut connection = self.link.connect().await?;
            let request = self.page_request(path, true).map_err(|error| invalid(error.to_string()))?;
            connection.requests.send_request(request).await
        } else {
            // Without TLS etcd serves them over HTTP/1.1 only.
            let failed = |failure| RpcError::never_sent(self.endpoint(), failure);
            let (stream, _) = self.link.dialer.open_socket(self.endpoint()).await.map_err(failed)?;
            let opened = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
            let (mut requests, connection) = opened.map_err(|error| invalid(error.to_string()))?;
            tokio::spawn(connection);
            let request = self.page_request(path, false).map_err(|error| invalid(error.to_string()))?;
            requests.send_request(request).await
        };

        let response = response.map_err(|error| invalid(error.to_string()))?;
        if response.status() != StatusCode::OK {
            return Err(invalid(format!("the server has no such page ({})", response.status())));
        }

        let server_time = response.headers().get(header::DATE).and_then(|date| date.to_str().ok()).and_then(parse_date);
        let text = read_body(response.into_body()).await.map_err(invalid)?;
        Ok(HttpPage { text, server_time })
    }

    fn page_request(&self, path: &'static str, is_http2: bool) -> Result<Request<Body>, http::Error> {
        let mut uri = self.link.origin.clone().into_parts();
        let host = uri.authority.as_ref().map(ToString::to_string).unwrap_or_default();
        uri.path_and_query = Some(path.parse()?);
        let uri = Uri::from_parts(uri)?;

        let request = Request::builder().method(Method::GET);
        // HTTP/1.1 names the host in a header, and HTTP/2 in the URL.
        let request = if is_http2 { request.uri(uri) } else { request.uri(path).header(header::HOST, host) };
        request.body(Body::empty())
    }
}

async fn read_body(body: Incoming) -> Result<String, String> {
    let body = Limited::new(body, MAX_PAGE_SIZE).collect().await.map_err(|error| error.to_string())?;
    String::from_utf8(body.to_bytes().to_vec()).map_err(|_| "the page is not text".to_owned())
}

/// Parses the date of an HTTP header, such as `Sun, 20 Dec 2026 21:24:54 GMT`.
fn parse_date(text: &str) -> Option<i64> {
    chrono::DateTime::parse_from_rfc2822(&text.replace("GMT", "+0000")).ok().map(|date| date.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date_of_a_header_is_parsed() {
        assert_eq!(parse_date("Sun, 20 Dec 2026 21:24:54 GMT"), Some(1_797_801_894));
        assert_eq!(parse_date("yesterday"), None);
    }
}
