//! A bucket in S3 or S3-compatible object storage. Only this file uses `object_store`, whose interface changes often.
//!
//! Every request is idempotent, so each is retried after any network failure. Each body is signed with its SHA-256, so
//! a server that accepts it has verified its content.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use chrono::{DateTime, Utc};
use futures_util::StreamExt;
use http::HeaderMap;
use http_body_util::BodyExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsAuthorizer, AwsCredential, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path as Key;
use object_store::{
    Attribute, Attributes, BackoffConfig, ClientOptions, CredentialProvider, Error as S3Error, GetOptions, GetRange,
    ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, RetryConfig,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;

use super::aws_settings::{AccessKeys, AwsProfile, BucketAccess, Credentials};
use super::transport::{Transport, describe_causes, has_cause, list_causes};
use super::{Listing, LocationError, StoredFile, file_name, report_broken_upload};
use crate::caller_dirs::split_bucket_url;
use crate::error::{Error, ErrorInfo, Result};
use crate::file::{ABANDONED_AFTER, random_suffix};
use crate::profile::SecretText;
use crate::rpc::HttpsSetup;
use crate::units::{UtcTimestamp, escape_text};

/// The number of retries of a request. They take 5 to 15 seconds.
const RETRIES: usize = 6;
/// The number of consecutive attempts without progress after which the server is considered unreachable.
const MAX_TIMEOUTS: u32 = 3;
/// The size of the parts of an upload: the minimum that S3 allows.
const PART_SIZE: usize = 5 << 20;
const MAX_PARTS: usize = 10_000;
/// The number of parts in memory, each being filled or sent.
const PARTS_IN_MEMORY: usize = 2;
/// The time for removing an upload that has failed.
const ABORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The name of the metadata by which an upload recognizes its own object.
const UPLOAD_MARK: &str = "etcdsh-upload";
const CHECKSUM_HEADER: &str = "x-amz-checksum-sha256";

/// Returns true for a prefix that leaves room for the names of files: keys have at most 1,024 bytes.
pub(super) fn is_valid_key(prefix: &str) -> bool {
    prefix.len() <= 900 && Key::parse(prefix).is_ok()
}

fn to_key(address: &Path) -> Result<Key> {
    let key = split_bucket_url(address).and_then(|(_, _, key)| Key::parse(key).ok());
    key.ok_or_else(|| Error::internal("an object has an invalid name"))
}

fn to_timestamp(time: DateTime<Utc>) -> UtcTimestamp {
    UtcTimestamp(time.timestamp_nanos_opt().unwrap_or(i64::MAX))
}

pub(super) struct Bucket {
    store: AmazonS3,
    link: S3Link,
    url: String,
    region: String,
    /// Strings that must not appear in any message, even if the server echoes them.
    secrets: Vec<SecretText>,
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url)
    }
}

/// An object, as a HEAD request shows it.
pub(super) struct FoundObject {
    pub(super) file: StoredFile,
    pub(super) is_locked: bool,
    mark: Option<String>,
}

impl Bucket {
    pub(super) fn open(name: &str, access: BucketAccess) -> Result<Self> {
        let BucketAccess { url, region, credentials, cacert, proxies, encryption, .. } = access;
        let transport = Transport::new(HttpsSetup::new(cacert)?, proxies, access.timeout);
        let link =
            S3Link(Arc::new(LinkState { transport, last_response: Mutex::default(), timeouts: AtomicU32::new(0) }));
        let backoff =
            BackoffConfig { init_backoff: Duration::from_millis(300), max_backoff: Duration::from_secs(5), base: 3. };
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(name)
            .with_region(&region)
            // The URL has the name of the bucket already.
            .with_endpoint(&url)
            .with_virtual_hosted_style_request(true)
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig { backoff, max_retries: RETRIES, retry_timeout: Duration::MAX })
            .with_http_connector(link.clone());
        if access.sends_checksum_header {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        let mut settings: Vec<_> =
            encryption.iter().map(|(name, value)| (*name, value.expose_secret().to_owned())).collect();
        let mut secrets = Vec::new();
        match credentials {
            Credentials::Service(own) => settings.extend(own),
            Credentials::Keys(keys, profile) => {
                secrets.extend([keys.id.clone(), keys.secret.clone()].into_iter().chain(keys.token.clone()));
                builder = builder.with_credentials(Arc::new(KeyProvider { keys, profile }));
            }
        }
        for (name, value) in settings {
            builder = builder.with_config(name.parse().map_err(Error::internal)?, value);
        }
        Ok(Bucket { store: builder.build().map_err(Error::internal)?, link, url, region, secrets })
    }

    pub(super) async fn list(&self, address: &Path) -> Result<Listing> {
        let prefix = to_key(address)?;
        let listed = retry_truncated_response(|| self.store.list_with_delimiter(Some(&prefix))).await;
        let listed = listed.map_err(|error| self.explain("list", address, &error))?;
        // Some tools create an empty object for a directory.
        let files =
            listed.objects.iter().filter(|meta| meta.location != prefix).map(|meta| self.describe_file(meta)).collect();
        let directories = listed.common_prefixes.iter().filter_map(|key| Some(key.filename()?.to_owned())).collect();
        Ok(Listing { files, directories })
    }

    pub(super) async fn read_clock(&self, address: &Path) -> Result<UtcTimestamp> {
        if self.link.read_clock().is_none() {
            self.list(&address.join("clock")).await?;
        }
        let unknown = || {
            self.report(
                "read the server time for",
                address,
                S3Problem::Failed("the response has no Date header".to_owned()),
            )
        };
        self.link.read_clock().map(to_timestamp).ok_or_else(unknown)
    }

    pub(super) async fn find(&self, path: &Path) -> Result<Option<FoundObject>> {
        let found = match self.store.get_opts(&to_key(path)?, GetOptions { head: true, ..GetOptions::default() }).await
        {
            Err(S3Error::NotFound { .. }) => return Ok(None),
            // A HEAD response has no body that explains the error, but a GET response does.
            Err(error) if find_status(&error).is_some_and(|status| status.starts_with('4')) => {
                let detailed = self.store.get(&to_key(path)?).await.err().filter(|again| find_status(again).is_some());
                return Err(self.explain("read", path, &detailed.unwrap_or(error)));
            }
            found => found.map_err(|error| self.explain("read", path, &error))?,
        };
        let header = |name: &str| found.extensions.get::<HeaderMap>()?.get(name)?.to_str().ok();
        let has_ended = |until: &str| {
            let now = self.link.read_clock().unwrap_or_else(Utc::now);
            DateTime::parse_from_rfc3339(until).is_ok_and(|until| until < now)
        };
        let is_locked = header("x-amz-object-lock-legal-hold") == Some("ON")
            || header("x-amz-object-lock-retain-until-date").is_some_and(|until| !has_ended(until));
        let mark = found.attributes.get(&Attribute::Metadata(UPLOAD_MARK.into())).map(|mark| mark.to_string());
        Ok(Some(FoundObject { file: self.describe_file(&found.meta), is_locked, mark }))
    }

    fn describe_file(&self, meta: &ObjectMeta) -> StoredFile {
        // A listing has fractions of a second, and the header of an object has none.
        let tag = meta.e_tag.as_deref().unwrap_or_default().trim_matches('"');
        let version = format!("{} {tag} {}", self.url, meta.last_modified.timestamp());
        let name = meta.location.filename().unwrap_or_default().to_owned();
        StoredFile { name, size: meta.size, modified: to_timestamp(meta.last_modified), version }
    }

    /// Reads an object. It stops soon after `max_size` bytes.
    pub(super) async fn read(&self, path: &Path, max_size: u64) -> Result<Option<Vec<u8>>> {
        let failed = |error| self.explain("read", path, &error);
        let mut stream = match self.store.get(&to_key(path)?).await {
            Err(error @ S3Error::NotFound { .. })
                if find_element(&error, "Code").as_deref() != Some("NoSuchBucket") =>
            {
                return Ok(None);
            }
            found => found.map_err(failed)?.into_stream(),
        };
        let mut bytes = Vec::new();
        while let Some(piece) = stream.next().await.filter(|_| bytes.len() as u64 <= max_size) {
            bytes.extend_from_slice(&piece.map_err(failed)?);
        }
        Ok(Some(bytes))
    }

    /// Downloads an object. It resumes after any number of interruptions, as long as each connection makes progress.
    pub(super) async fn download(
        &self,
        path: &Path,
        output: std::fs::File,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<()> {
        let (key, mut output, mut done) = (to_key(path)?, tokio::fs::File::from_std(output), 0);
        let failed = |error| self.explain("download", path, &error);
        let not_written = |source| LocationError::Io { action: "write a local copy of", path: path.to_owned(), source };
        let mut options = GetOptions::default();
        loop {
            let found = self.store.get_opts(&key, options.clone()).await.map_err(failed)?;
            let (start, size) = (done, found.meta.size);
            options.if_match = found.meta.e_tag.clone();
            let (mut stream, mut failure) = (found.into_stream(), None);
            while let Some(piece) = stream.next().await {
                let Ok(piece) = piece.map_err(|error| failure = Some(error)) else { break };
                output.write_all(&piece).await.map_err(not_written)?;
                done += piece.len() as u64;
                progress(done);
            }
            match failure {
                _ if done == size => return Ok(output.flush().await.map_err(not_written)?),
                _ if done > start && done < size => options.range = Some(GetRange::Offset(done)),
                Some(error) => return Err(failed(error)),
                None => {
                    return Err(self.report(
                        "download",
                        path,
                        S3Problem::Failed(format!("received only {done} of {size} bytes")),
                    ));
                }
            }
        }
    }

    /// Writes an object. Returns false if it exists, and is not to be replaced.
    pub(super) async fn put(&self, path: &Path, bytes: Vec<u8>, replaces: bool) -> Result<bool> {
        let (key, payload) = (to_key(path)?, PutPayload::from(bytes));
        let put = |mode: PutMode| self.store.put_opts(&key, payload.clone(), mode.into());
        let written = match put(if replaces { PutMode::Overwrite } else { PutMode::Create }).await {
            Err(S3Error::AlreadyExists { .. }) if !replaces => return Ok(false),
            // Older servers reject conditional writes, so fall back to checking whether the object exists.
            Err(error) if !replaces && find_element(&error, "Code").as_deref() == Some("NotImplemented") => {
                if self.find(path).await?.is_some() {
                    return Ok(false);
                }
                put(PutMode::Overwrite).await
            }
            written => written,
        };
        written.map(|_| true).map_err(|error| self.explain("write", path, &error))
    }

    pub(super) async fn delete(&self, path: &Path) -> Result<()> {
        match self.store.delete(&to_key(path)?).await {
            Ok(()) | Err(S3Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.explain("delete", path, &error)),
        }
    }

    /// Checks up to 1,000 uploads, and leaves further ones to the next run.
    pub(super) async fn clear_stale_uploads(
        &self,
        address: &Path,
        is_ours: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Vec<String>> {
        let prefix =
            Some(to_key(address)?.to_string()).filter(|key| !key.is_empty()).map_or_else(String::new, |key| key + "/");
        let listed: UploadList = self.read_xml(address, &format!("?uploads=&prefix={}", encode(&prefix))).await?;
        let limit = self.read_clock(address).await?;
        let is_stale = |time: DateTime<Utc>| {
            u64::try_from(limit.0.saturating_sub(to_timestamp(time).0))
                .is_ok_and(|age| Duration::from_nanos(age) > ABANDONED_AFTER)
        };
        let mut cleared = Vec::new();
        for upload in listed.upload.iter().filter(|upload| is_stale(upload.initiated)) {
            let Some(name) = upload.key.strip_prefix(&prefix).filter(|it| !it.contains('/') && is_ours(it)) else {
                continue;
            };
            let (path, key) = (address.join(name), upload.key.split('/').map(encode).collect::<Vec<_>>().join("/"));
            let (mut marker, mut has_progress) = (Some(0), false);
            while let Some(after) = marker.filter(|_| !has_progress) {
                let query = format!("/{key}?uploadId={}&part-number-marker={after}", encode(&upload.upload_id));
                let parts: PartList = self.read_xml(&path, &query).await?;
                has_progress = parts.part.iter().any(|part| !is_stale(part.last_modified));
                marker =
                    parts.part.last().map(|part| part.part_number).filter(|last| parts.is_truncated && *last > after);
            }
            if !has_progress {
                match self.store.abort_multipart(&to_key(&path)?, &upload.upload_id).await {
                    Ok(()) | Err(S3Error::NotFound { .. }) => cleared.push(name.to_owned()),
                    Err(error) => return Err(self.explain("remove the unfinished upload", &path, &error)),
                }
            }
        }
        Ok(cleared)
    }

    /// Sends a request that the library lacks.
    async fn read_xml<T: serde::de::DeserializeOwned>(&self, address: &Path, query: &str) -> Result<T> {
        let failed = |source: Box<dyn std::error::Error + Send + Sync>| S3Error::Generic { store: "S3", source };
        let send = || async {
            let request = http::Request::get(format!("{}{query}", self.url)).body(HttpRequestBody::empty());
            let mut request = request.map_err(|error| failed(error.into()))?;
            let credential = self.store.credentials().get_credential().await?;
            AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut request, None)?;
            let (head, body) = self.link.call(request).await.map_err(|error| failed(error.into()))?.into_parts();
            let body = body.bytes().await.map_err(|error| failed(error.into()))?;
            if !head.status.is_success() {
                return Err(failed(
                    format!("{STATUS_PREFIX}{}: {}", head.status, String::from_utf8_lossy(&body)).into(),
                ));
            }
            quick_xml::de::from_reader(&*body).map_err(|error| failed(error.into()))
        };
        retry_truncated_response(send)
            .await
            .map_err(|error| self.explain("list the unfinished uploads of", address, &error))
    }

    /// Converts an error of the library. Its own text is never shown: it has the whole response, which may repeat the
    /// session token.
    fn explain(&self, action: &'static str, path: &Path, error: &S3Error) -> Error {
        let hide =
            |text: String| self.secrets.iter().fold(text, |text, secret| text.replace(secret.expose_secret(), "***"));
        let shorten = |text: String| escape_text(&hide(text).chars().take(200).collect::<String>());
        if let Some(cause) = list_causes(error).find_map(|cause| cause.downcast_ref::<HttpError>()) {
            let problem =
                if has_cause(cause, ErrorKind::InvalidData) { S3Problem::Tls } else { S3Problem::Unreachable };
            return self.report(action, path, problem(shorten(describe_causes(cause))));
        }
        let (status, code) = (find_status(error), find_element(error, "Code"));
        let status = status.as_deref();
        let answer = [code.clone().or(status.map(str::to_owned)), find_element(error, "Message")];
        let answer = shorten(answer.into_iter().flatten().collect::<Vec<_>>().join(": "));
        let region = find_element(error, "Region").or_else(|| self.link.lock_last_response().as_ref()?.region.clone());
        let problem = match (code.as_deref(), status.and_then(|status| status.get(..3)), region) {
            (Some("RequestTimeTooSkewed"), ..) => S3Problem::Clock,
            (Some("NoSuchBucket"), ..) => S3Problem::BucketMissing,
            (_, None | Some("301" | "307" | "400"), Some(region)) if region != self.region => {
                S3Problem::Region(shorten(region))
            }
            (_, Some("401" | "403"), _) | (Some("ExpiredToken" | "InvalidToken"), ..) => S3Problem::Denied(answer),
            (_, Some(status), _) if status.starts_with('5') || status == "429" => S3Problem::Unreachable(answer),
            (None, None, _) => S3Problem::Failed(shorten(describe_causes(error))),
            _ => S3Problem::Failed(answer),
        };
        self.report(action, path, problem)
    }

    fn report(&self, action: &'static str, path: &Path, source: S3Problem) -> Error {
        S3RequestFailed { action, path: path.to_owned(), url: self.url.clone(), source }.into()
    }
}

/// The text that the library puts before the status of a response. The type of that error is private.
const STATUS_PREFIX: &str = "non-2xx status code: ";

/// Returns the status of an error response, such as `403 Forbidden`.
fn find_status(error: &S3Error) -> Option<String> {
    Some(error.to_string().split_once(STATUS_PREFIX)?.1.split(':').next()?.to_owned())
}

/// Returns an element of the XML in an error response.
fn find_element(error: &S3Error, name: &str) -> Option<String> {
    let text = error.to_string();
    Some(text.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0.to_owned())
}

fn encode(text: &str) -> String {
    const RESERVED: &percent_encoding::AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Retries a request whose response body was truncated, which the library does not do.
async fn retry_truncated_response<T, F: Future<Output = Result<T, S3Error>>>(
    send: impl Fn() -> F,
) -> Result<T, S3Error> {
    let is_truncated = |error: &S3Error| {
        let cause = list_causes(error).find_map(|cause| cause.downcast_ref::<HttpError>());
        cause.is_some_and(|cause| cause.kind() == HttpErrorKind::Interrupted)
    };
    for _ in 1..MAX_TIMEOUTS {
        match send().await {
            Err(error) if is_truncated(&error) => {}
            result => return result,
        }
    }
    send().await
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UploadList {
    #[serde(default)]
    upload: Vec<ListedUpload>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedUpload {
    key: String,
    upload_id: String,
    initiated: DateTime<Utc>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PartList {
    #[serde(default)]
    part: Vec<ListedPart>,
    #[serde(default)]
    is_truncated: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedPart {
    part_number: u32,
    last_modified: DateTime<Utc>,
}

/// An object that is sent in parts. A small one is sent with one request at the end.
pub(super) struct BucketUpload {
    bucket: Arc<Bucket>,
    path: PathBuf,
    mark: String,
    id: Option<String>,
    buffer: Vec<u8>,
    size: u64,
    sending: JoinSet<Result<(usize, PartId, PutPayload)>>,
    sent: Vec<(usize, PartId)>,
    /// A write has failed, or was dropped halfway.
    is_broken: bool,
}

impl BucketUpload {
    pub(super) fn new(bucket: Arc<Bucket>, path: PathBuf) -> Self {
        let (mark, buffer, sending, sent) = (random_suffix(), Vec::new(), JoinSet::new(), Vec::new());
        BucketUpload { bucket, path, mark, id: None, buffer, size: 0, sending, sent, is_broken: false }
    }

    fn list_attributes(&self) -> Attributes {
        [(Attribute::Metadata(UPLOAD_MARK.into()), self.mark.clone())].into_iter().collect()
    }

    pub(super) async fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(report_broken_upload());
        }
        self.size += bytes.len() as u64;
        while !bytes.is_empty() {
            if self.buffer.len() == PART_SIZE {
                self.send_part().await?;
            }
            let (now, later) = bytes.split_at(bytes.len().min(PART_SIZE - self.buffer.len()));
            self.buffer.reserve_exact(PART_SIZE - self.buffer.len());
            self.buffer.extend_from_slice(now);
            bytes = later;
        }
        self.is_broken = false;
        Ok(())
    }

    async fn send_part(&mut self) -> Result<()> {
        let (bucket, path, key) = (Arc::clone(&self.bucket), self.path.clone(), to_key(&self.path)?);
        if self.id.is_none() {
            let options = PutMultipartOptions { attributes: self.list_attributes(), ..PutMultipartOptions::default() };
            let id = retry_truncated_response(|| bucket.store.create_multipart_opts(&key, options.clone())).await;
            self.id = Some(id.map_err(|error| bucket.explain("write", &path, &error))?);
        }
        let (id, number) = (self.id.clone().unwrap_or_default(), self.sent.len() + self.sending.len());
        if number >= MAX_PARTS {
            return Err(bucket.report("write", &path, S3Problem::TooLarge));
        }
        let payload = PutPayload::from(std::mem::take(&mut self.buffer));
        self.sending.spawn(async move {
            let part = bucket.store.put_part(&key, &id, number, payload.clone()).await;
            Ok((number, part.map_err(|error| bucket.explain("write", &path, &error))?, payload))
        });
        self.wait_for_parts(PARTS_IN_MEMORY - 1).await
    }

    async fn wait_for_parts(&mut self, left: usize) -> Result<()> {
        while self.sending.len() > left {
            let Some(joined) = self.sending.join_next().await else { break };
            let (number, part, payload) = joined.map_err(Error::internal)??;
            self.sent.push((number, part));
            // The next part takes its buffer. The allocator would keep several freed ones.
            let bytes = payload.into_iter().next();
            self.buffer = bytes.map(Vec::from).unwrap_or_default();
            self.buffer.clear();
        }
        Ok(())
    }

    pub(super) async fn finish(mut self) -> Result<u64> {
        let finished = self.complete_object().await;
        if finished.is_err() {
            self.abort().await;
        }
        finished.map(|()| self.size)
    }

    async fn complete_object(&mut self) -> Result<()> {
        if self.is_broken {
            return Err(report_broken_upload());
        }
        let (bucket, key) = (Arc::clone(&self.bucket), to_key(&self.path)?);
        let answer = match self.id.clone() {
            None => {
                let options = PutOptions { attributes: self.list_attributes(), ..PutOptions::default() };
                bucket.store.put_opts(&key, std::mem::take(&mut self.buffer).into(), options).await
            }
            Some(id) => {
                self.send_part().await?;
                self.wait_for_parts(0).await?;
                self.sent.sort_by_key(|(number, _)| *number);
                let parts: Vec<_> = self.sent.drain(..).map(|(_, part)| part).collect();
                retry_truncated_response(|| bucket.store.complete_multipart(&key, &id, parts.clone())).await
            }
        };
        // Check the object rather than the response: a retry fails if the first attempt already completed the upload.
        let answer = answer.map_err(|error| bucket.explain("write", &self.path, &error));
        let found = match bucket.find(&self.path).await {
            Ok(Some(found)) if found.file.size == self.size && found.mark.as_ref() == Some(&self.mark) => return Ok(()),
            found => answer.and(found)?,
        };
        let size = found.map_or(0, |found| found.file.size);
        let problem = format!(
            "{} bytes were uploaded, but the stored object {} is missing, incomplete or from another upload ({size} bytes)",
            self.size,
            file_name(&self.path)
        );
        Err(bucket.report("write", &self.path, S3Problem::Failed(problem)))
    }

    pub(super) async fn abort(&mut self) {
        self.sending.shutdown().await;
        if let (Some(id), Ok(key)) = (self.id.take(), to_key(&self.path)) {
            let _ = tokio::time::timeout(ABORT_TIMEOUT, self.bucket.store.abort_multipart(&key, &id)).await;
        }
    }
}

#[derive(Debug)]
struct KeyProvider {
    keys: AccessKeys,
    profile: Option<AwsProfile>,
}

#[async_trait::async_trait]
impl CredentialProvider for KeyProvider {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> Result<Arc<AwsCredential>, S3Error> {
        let renewed = self.profile.as_ref().and_then(|profile| profile.read_keys().ok()?);
        let AccessKeys { id, secret, token } = renewed.as_ref().unwrap_or(&self.keys);
        let expose = |text: &SecretText| text.expose_secret().to_owned();
        Ok(Arc::new(AwsCredential {
            key_id: expose(id),
            secret_key: expose(secret),
            token: token.as_ref().map(expose),
        }))
    }
}

/// Sends the requests of the library, and records the response details that the library does not expose.
#[derive(Clone)]
struct S3Link(Arc<LinkState>);

struct LinkState {
    transport: Transport<HttpRequestBody>,
    last_response: Mutex<Option<ResponseDetails>>,
    /// The number of requests in a row that ran into the timeout.
    timeouts: AtomicU32,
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
    fn lock_last_response(&self) -> std::sync::MutexGuard<'_, Option<ResponseDetails>> {
        self.0.last_response.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the server's time, if it has responded within the last minute.
    fn read_clock(&self) -> Option<DateTime<Utc>> {
        let (date, age) = self.lock_last_response().as_ref().map(|facts| (facts.date, facts.received.elapsed()))?;
        date.filter(|_| age.as_secs() < 60).map(|date| date + age)
    }
}

impl HttpConnector for S3Link {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient, S3Error> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for S3Link {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let checksum = request.headers().get(CHECKSUM_HEADER).cloned();
        let (mut head, body) = match self.0.transport.send(request).await {
            Ok(response) => response.into_parts(),
            Err(error) => {
                let is_unresponsive = has_cause(&error, ErrorKind::TimedOut)
                    && self.0.timeouts.fetch_add(1, Ordering::Relaxed) + 1 >= MAX_TIMEOUTS;
                // The library repeats requests with the second kind of error, and gives up with the first.
                let is_final = is_unresponsive || error.is_connect() && has_cause(&error, ErrorKind::InvalidData);
                return Err(HttpError::new(
                    if is_final { HttpErrorKind::Unknown } else { HttpErrorKind::Request },
                    error,
                ));
            }
        };
        self.0.timeouts.store(0, Ordering::Relaxed);
        if checksum.zip(head.headers.get(CHECKSUM_HEADER)).is_some_and(|(sent, confirmed)| sent != confirmed) {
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
        let body = body.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error));
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot {action} {} at {url}", path.display())]
#[info(code = source.code(), retryable = matches!(source, S3Problem::Unreachable(_)))]
#[help(source.help())]
struct S3RequestFailed {
    action: &'static str,
    path: PathBuf,
    url: String,
    source: S3Problem,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum S3Problem {
    #[error("the object storage is unavailable: {0}")]
    #[info(code = "store_unreachable")]
    #[help("check the endpoint and the network, and try again; for a provider other than AWS, set AWS_ENDPOINT_URL")]
    Unreachable(String),
    #[error("the TLS connection to the object storage failed: {0}")]
    #[info(code = "store_tls")]
    #[help(
        "for a private CA, set AWS_CA_BUNDLE, or cacert in the [store] table; for a server without TLS, use an http:// \
         endpoint"
    )]
    Tls(String),
    #[error("the object storage denied the request: {0}")]
    #[info(code = "store_denied")]
    #[help(
        "check that the credentials are correct, have not expired, and have permissions for this bucket; the bucket \
         may also require server-side encryption (the sse setting)"
    )]
    Denied(String),
    #[error("the clock of this host differs too much from the clock of the object storage")]
    #[info(code = "store_denied")]
    #[help("synchronize the clock of this host")]
    Clock,
    #[error("the bucket does not exist")]
    #[info(code = "bucket_not_found")]
    #[help("create the bucket first, or correct its name")]
    BucketMissing,
    #[error("the bucket is in the region {0}")]
    #[info(code = "store_region")]
    #[help("set region = \"{_0}\" in the [store] table, or set AWS_REGION")]
    Region(String),
    #[error("the upload exceeds the limit of 48 GiB")]
    #[info(code = "store_failed")]
    #[help("save the backup to a directory, or make the database smaller with `compact` and `defrag`")]
    TooLarge,
    #[error("the object storage request failed: {0}")]
    #[info(code = "store_failed")]
    #[help(
        "try again; if the server does not support checksum headers, set skip_checksum_header = true in the [store] \
         table"
    )]
    Failed(String),
}
