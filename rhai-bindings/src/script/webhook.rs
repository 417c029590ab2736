//! The function `webhook`: one POST request to a URL that the caller of the script allows. The path and the query of a
//! URL are often its secret, so no message shows them.

use std::fmt;

use etcdsh_core::args::{BadArgument, Kind, Typed};
use etcdsh_core::error::{CallInterrupted, ErrorInfo, Result, SendState};
use etcdsh_core::transport::{RequestFailure, send_single_request};
use etcdsh_core::units::{ElapsedTime, escape_word};
use etcdsh_core::value::{Record, Value};
use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, TRANSFER_ENCODING};
use http::{HeaderName, HeaderValue, Request, StatusCode, Uri};

use crate::render::json_value::SerializedValue;
use crate::render::language::CommandLanguage;
use crate::script::session::ScriptSession;

/// Limit for the body of a request. A longer response is truncated to this length.
const MAX_BODY: usize = 1 << 20;

/// An argument of any type. It is taken from the record of the call.
#[derive(Debug, Clone, serde::Deserialize)]
pub struct AnyValue(serde::de::IgnoredAny);

impl Typed for AnyValue {
    const KIND: Kind = Kind::Map;
}

etcdsh_core::args! {
    /// Arguments of `webhook`.
    pub struct WebhookArgs(
        /// URL, beginning with https:// or http://.
        url: String,
        /// Request body of at most 1 MiB. A string is sent unchanged, and other values are sent as JSON.
        body: AnyValue,
    ) {
        /// Additional headers, such as Authorization.
        headers: Option<AnyValue>,
        /// Time limit.
        timeout: ElapsedTime = "10s",
        /// Print what would be sent instead of sending it. Defaults to true in a dry run of the script.
        dry_run: bool,
    }
}

etcdsh_core::record! {
    /// Response to a webhook.
    pub struct WebhookResult {
        /// HTTP status.
        status: i64,
        /// The first MiB of the response body, as a string.
        body: String,
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "webhook_failed")]
enum WebhookError {
    #[error("cannot connect to {origin}: {reason}")]
    #[info(sent = SendState::Never, retryable)]
    #[help("check the URL; with https, the server certificate must be signed by a system CA or a CA in SSL_CERT_FILE")]
    Unreachable { origin: String, reason: String },
    #[error("{origin} did not respond to the webhook: {reason}")]
    #[info(sent = SendState::Maybe)]
    #[help("the server may have received the webhook; pass `timeout` to wait longer")]
    NoResponse { origin: String, reason: String },
    #[error("{origin} responded to the webhook with status {status}")]
    #[info(sent = SendState::Answered, retryable = status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS)]
    #[help(if status.is_redirection(), "redirects are not followed; pass the final URL")]
    #[help("check the URL, the headers and the body")]
    Refused { origin: String, status: StatusCode },
}

/// The URL of a webhook, or an allowed URL prefix. It is shown without its path.
#[derive(Clone, PartialEq, Eq)]
pub struct WebhookUrl {
    is_https: bool,
    host: String,
    port: u16,
    /// Path and query.
    target: String,
}

impl WebhookUrl {
    /// Parses a URL. Surrounding whitespace is ignored, because it often comes from a file.
    ///
    /// # Errors
    /// The string is not an https or http URL.
    pub fn parse(text: &str) -> Result<Self, BadArgument> {
        let invalid = |problem: &str| BadArgument::invalid("url", problem, "use the form https://HOST/PATH");
        let uri: Uri = text.trim().parse().map_err(|_| invalid("is not a valid URL"))?;
        let (Some(scheme @ ("https" | "http")), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err(invalid("does not begin with https:// or http://"));
        };
        if authority.as_str().contains('@') {
            return Err(BadArgument::invalid(
                "url",
                "contains a user name or a password",
                "pass credentials in the Authorization header",
            ));
        }

        let is_https = scheme == "https";
        let port = match authority.port_u16() {
            Some(port) => port,
            None if authority.as_str() != authority.host() => return Err(invalid("has an invalid port")),
            None if is_https => 443,
            None => 80,
        };
        if authority.host().is_empty() || authority.host().contains('*') {
            return Err(invalid("has an empty host or a wildcard"));
        }

        let target = match uri.query() {
            Some(query) => format!("{}?{query}", uri.path()),
            None => uri.path().to_owned(),
        };
        Ok(WebhookUrl { is_https, host: authority.host().to_ascii_lowercase(), port, target })
    }

    /// Parses the value of `--allow webhook=…`. Without a scheme, it is https.
    ///
    /// # Errors
    /// It is neither a host nor a URL.
    pub fn parse_capability(text: &str) -> Result<Self, BadArgument> {
        if text.contains("://") { Self::parse(text) } else { Self::parse(&format!("https://{text}")) }
    }

    /// Reports whether a URL is this one or below it.
    pub fn covers(&self, url: &WebhookUrl) -> bool {
        if (self.is_https, &self.host, self.port) != (url.is_https, &url.host, url.port) {
            return false;
        }

        let prefix = self.target.trim_end_matches('/');
        let Some(rest) = url.target.strip_prefix(prefix) else { return false };
        let is_at_boundary = rest.is_empty() || rest.starts_with(['/', '?']);

        // A server may read two dots as a step out of the allowed path.
        let path = rest.split('?').next().unwrap_or_default().to_ascii_lowercase().replace("%2e", ".");
        let may_leave_prefix = !prefix.is_empty() && path.contains("..");

        is_at_boundary && !may_leave_prefix
    }

    fn authority(&self) -> String {
        let default_port = if self.is_https { 443 } else { 80 };
        if self.port == default_port { self.host.clone() } else { format!("{}:{}", self.host, self.port) }
    }
}

impl fmt::Display for WebhookUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_https { "https" } else { "http" }, self.authority())
    }
}

impl fmt::Debug for WebhookUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns a line of a script for an error report. In a line with a webhook, URLs and the strings in the call are
/// masked.
pub(crate) fn hide_secrets(line: String) -> String {
    let Some(call) = line.find("webhook(") else { return line };

    let mut shown = String::new();
    let mut is_quoted = false;
    let mut is_hidden = false;
    for (at, character) in line.char_indices() {
        if matches!(character, '"' | '`') && !line.get(..at).is_some_and(|before| before.ends_with('\\')) {
            // A string in the call may be a header, or a part of the URL. Before the call, only URLs are hidden.
            is_quoted = !is_quoted;
            is_hidden = is_quoted && at > call;
            shown.push(character);
            continue;
        }

        is_hidden |= is_quoted && shown.ends_with("://");
        shown.push(if is_hidden { '*' } else { character });
    }
    shown
}

/// Sends a webhook, and waits for the response.
///
/// # Errors
/// The server cannot be reached or refuses it, or Ctrl-C was pressed.
pub(crate) async fn send_webhook(
    session: &ScriptSession,
    url: &WebhookUrl,
    request: WebhookRequest,
    limit: ElapsedTime,
) -> Result<WebhookResult> {
    let stop = session.interrupt.stop_token();
    let response = tokio::select! {
        response = send_single_request(request, limit, MAX_BODY) => response,
        () = stop.cancelled() => return Err(CallInterrupted.into()),
    };

    let origin = url.to_string();
    let error = match response {
        Ok((status, body)) if status.is_success() => {
            let body = String::from_utf8_lossy(&body).into_owned();
            return Ok(WebhookResult { status: status.as_u16().into(), body });
        }
        // The response body is omitted, because many servers repeat the path in it.
        Ok((status, _)) => WebhookError::Refused { origin, status },
        Err(RequestFailure::NotConnected { reason }) => {
            WebhookError::Unreachable { origin, reason: escape_word(&reason) }
        }
        Err(RequestFailure::NoResponse { reason }) => WebhookError::NoResponse { origin, reason },
    };
    Err(error.into())
}

type WebhookRequest = Request<Vec<u8>>;

/// Builds the request from the arguments of a call.
pub(crate) fn build_request(url: &WebhookUrl, args: &Record) -> Result<WebhookRequest, BadArgument> {
    let (content_type, body) = match args.get("body").cloned().unwrap_or_default() {
        Value::Text(text) if is_json_document(&text) => ("application/json", text.into_bytes()),
        Value::Text(text) => ("text/plain; charset=utf-8", text.into_bytes()),
        Value::Blob(bytes) => ("application/octet-stream", bytes),
        data => {
            ("application/json", serde_json::to_vec(&SerializedValue(&data, CommandLanguage::Rhai)).unwrap_or_default())
        }
    };
    if body.len() > MAX_BODY {
        return Err(BadArgument::invalid("body", "is larger than 1 MiB", "send a smaller body, such as a summary"));
    }

    let request = Request::post(format!("{url}{}", url.target))
        .header(HOST, url.authority())
        .header(CONTENT_TYPE, content_type)
        .header(CONTENT_LENGTH, body.len())
        .header(CONNECTION, "close")
        .body(body);
    let mut request =
        request.map_err(|_| BadArgument::invalid("url", "is not a valid URL", "use the form https://HOST/PATH"))?;

    let invalid = |problem: String| BadArgument::invalid("headers", problem, "pass a map of single-line strings");
    let headers = match args.get("headers") {
        None | Some(Value::Null) => return Ok(request),
        Some(Value::Record(headers)) => headers,
        Some(_) => return Err(invalid("is not a map".to_owned())),
    };

    for (name, value) in headers.iter() {
        let value = value.as_text().and_then(|text| HeaderValue::from_str(text.trim()).ok());
        // The first would name another server than the allowed one, and the others would change where the request ends.
        let header =
            HeaderName::try_from(name).ok().filter(|name| ![HOST, CONTENT_LENGTH, TRANSFER_ENCODING].contains(name));
        let (Some(header), Some(value)) = (header, value) else {
            return Err(invalid(format!("contains the header {name:?}, which cannot be sent")));
        };
        request.headers_mut().insert(header, value);
    }
    Ok(request)
}

fn is_json_document(text: &str) -> bool {
    text.trim_start().starts_with(['{', '[']) && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}
