//! Sends the requests of the library, retries them, and records the response details that the library does not expose.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use chrono::{DateTime, Utc};
use http::Method;
use http_body_util::BodyExt;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, Error as S3Error};
use parking_lot::{Mutex, MutexGuard};

use super::error::{KeyRejection, find_rejection, is_temporary};
use super::keys::KeyProvider;
use crate::random::random_number;
use crate::transport::{Transport, has_cause};
use crate::wait::sleep;

/// How long a request is retried after its first failure, if the server responds with a temporary error.
const SERVER_RETRY_TIME: Duration = Duration::from_secs(20);
/// The same if the connection fails. It is shorter, because a wrong endpoint is the likeliest cause.
const NETWORK_RETRY_TIME: Duration = Duration::from_secs(10);
/// The number of attempts that a request gets even if each takes longer than those times.
pub(super) const MIN_ATTEMPTS: u32 = 3;
/// The number of consecutive attempts without progress after which the server is considered unreachable.
const MAX_TIMEOUTS: u32 = 3;
const FIRST_PAUSE: Duration = Duration::from_millis(300);
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// A missing permission is the usual cause of a denial, so keys that are newer than this are not renewed for one.
const MIN_DENIED_AGE: Duration = Duration::from_secs(10);
const CHECKSUM_HEADER: &str = "x-amz-checksum-sha256";

#[derive(Clone)]
pub(super) struct S3Link(Arc<LinkState>);

struct LinkState {
    transport: Arc<Transport>,
    /// None on the link to a service that issues keys.
    signer: Option<RequestSigner>,
    last_response: Mutex<Option<ResponseDetails>>,
    /// The number of requests in a row that ran into the timeout.
    timeouts: AtomicU32,
}

/// Signs a request again after its keys were rejected.
pub(super) struct RequestSigner {
    pub(super) keys: Arc<KeyProvider>,
    pub(super) region: String,
}

impl RequestSigner {
    fn sign_again(&self, request: &mut HttpRequest, keys: &AwsCredential) -> Option<()> {
        // The library does not hash a body that has several chunks.
        let hash = request.headers().get("x-amz-content-sha256")?.to_str().ok()?;
        let read_byte = |index: usize| u8::from_str_radix(hash.get(index * 2..index * 2 + 2)?, 16).ok();
        let digest: Vec<u8> = (0..32).map(read_byte).collect::<Option<_>>()?;

        request.headers_mut().remove("x-amz-security-token");
        AwsAuthorizer::new(keys, "s3", &self.region).try_authorize(request, Some(&digest)).ok()
    }
}

struct ResponseDetails {
    received: Instant,
    date: Option<DateTime<Utc>>,
    region: Option<String>,
}

impl std::fmt::Debug for S3Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("S3Link")
    }
}

impl S3Link {
    pub(super) fn new(transport: Arc<Transport>, signer: Option<RequestSigner>) -> Self {
        S3Link(Arc::new(LinkState { transport, signer, last_response: Mutex::default(), timeouts: AtomicU32::new(0) }))
    }

    fn lock_last_response(&self) -> MutexGuard<'_, Option<ResponseDetails>> {
        self.0.last_response.lock()
    }

    /// Returns the server's time, if it has responded within the last minute.
    pub(super) fn server_time(&self) -> Option<DateTime<Utc>> {
        let (date, age) = self.lock_last_response().as_ref().map(|facts| (facts.date, facts.received.elapsed()))?;
        if age.as_secs() >= 60 {
            return None;
        }
        Some(date? + age)
    }

    /// Returns the region of the bucket, if the last response named it.
    pub(super) fn region(&self) -> Option<String> {
        self.lock_last_response().as_ref()?.region.clone()
    }

    async fn send_with_retries(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut first_failure = None;
        let mut pause = FIRST_PAUSE;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let outcome = self.send_once(request.clone()).await;
            let failing_for = first_failure.get_or_insert_with(Instant::now).elapsed();
            let time_left = match self.choose_retry_time(&outcome) {
                Some(limit) if failing_for < limit || attempts < MIN_ATTEMPTS => limit.saturating_sub(failing_for),
                _ => return outcome.map(|(response, _)| response),
            };

            // Clients that failed together should not retry together.
            let percent = 50 + u32::try_from(random_number() % 51).unwrap_or_default();
            sleep((pause * percent / 100).min(time_left)).await;
            pause = MAX_PAUSE.min(pause * 2);
        }
    }

    /// Makes one attempt. Returns the response, and whether it reports a temporary error.
    async fn send_once(&self, request: HttpRequest) -> Result<(HttpResponse, bool), HttpError> {
        let checksum = request.headers().get(CHECKSUM_HEADER).cloned();
        let reads_object = request.method() == Method::GET && request.uri().query().is_none();
        let response = self.0.transport.send(request).await.map_err(|error| {
            let is_tls_failure = error.is_connect() && has_cause(&error, ErrorKind::InvalidData);
            HttpError::new(if is_tls_failure { HttpErrorKind::Unknown } else { HttpErrorKind::Request }, error)
        });
        let (mut head, body) = response?.into_parts();
        if let Some(sent) = checksum
            && let Some(confirmed) = head.headers.get(CHECKSUM_HEADER)
            && sent != confirmed
        {
            return Err(HttpError::new_boxed(
                HttpErrorKind::Request,
                "the server returned a different checksum than the one sent".into(),
            ));
        }

        let header = |name: &str| head.headers.get(name)?.to_str().ok();
        let date = header("date").and_then(|date| Some(DateTime::parse_from_rfc2822(date).ok()?.to_utc()));
        let region = header("x-amz-bucket-region").map(str::to_owned);
        *self.lock_last_response() = Some(ResponseDetails { received: Instant::now(), date, region });

        head.extensions.insert(head.headers.clone());
        let body = HttpResponseBody::new(body.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error)));
        if reads_object && head.status.is_success() {
            return Ok((HttpResponse::from_parts(head, body), false));
        }

        let body = body.bytes().await?;
        let text = String::from_utf8_lossy(&body);
        if let Some(rejection) = find_rejection(head.status.as_u16(), &text) {
            head.extensions.insert(rejection);
        }

        let is_temporary = is_temporary(head.status.as_u16(), &text);
        Ok((HttpResponse::from_parts(head, body.into()), is_temporary))
    }

    /// Returns how long to retry after the outcome of an attempt, or `None` if it is final.
    fn choose_retry_time(&self, outcome: &Result<(HttpResponse, bool), HttpError>) -> Option<Duration> {
        match outcome {
            Ok((_, is_temporary)) => {
                self.0.timeouts.store(0, Ordering::Relaxed);
                if *is_temporary { Some(SERVER_RETRY_TIME) } else { None }
            }
            Err(error) if error.kind() == HttpErrorKind::Unknown => None,
            Err(error) if has_cause(error, ErrorKind::TimedOut) => {
                let timeouts = self.0.timeouts.fetch_add(1, Ordering::Relaxed).saturating_add(1);
                if timeouts < MAX_TIMEOUTS { Some(NETWORK_RETRY_TIME) } else { None }
            }
            Err(_) => Some(NETWORK_RETRY_TIME),
        }
    }
}

impl HttpConnector for S3Link {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient, S3Error> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for S3Link {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let sent = Instant::now();
        let response = self.send_with_retries(&request).await?;
        let Some(signer) = &self.0.signer else { return Ok(response) };

        let rejection = response.extensions().get::<KeyRejection>().copied();
        let renewed = match rejection {
            None => None,
            Some(KeyRejection::Possible) => {
                signer.keys.replace_rejected(sent, MIN_DENIED_AGE).await.unwrap_or_default()
            }
            Some(KeyRejection::Likely) => {
                let renewed = signer.keys.replace_rejected(sent, Duration::ZERO).await;
                renewed.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?
            }
        };
        if let Some(keys) = renewed
            && signer.sign_again(&mut request, &keys).is_some()
        {
            return self.send_with_retries(&request).await;
        }
        Ok(response)
    }
}
