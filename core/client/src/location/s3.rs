//! A bucket in S3 or S3-compatible object storage. Only this module uses `object_store`, whose interface changes often.
//!
//! Every request is idempotent, so each is retried after any network failure. Each body is signed with its SHA-256, so
//! a server that accepts it has verified its content.

mod delete;
mod error;
mod keys;
mod link;
mod listing;
mod upload;
mod xml;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chrono::{DateTime, Utc};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Method};
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsAuthorizer, Checksum};
use object_store::client::{HttpRequestBody, HttpService};
use object_store::path::Path as Key;
use object_store::{
    Attribute, Error as S3Error, GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload,
    RetryConfig,
};
use parking_lot::{Mutex, MutexGuard};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::io::AsyncWriteExt;

use super::aws_settings::BucketAccess;
use super::{LocationError, StoredFile, choose_probe_name, file_name};
use crate::caller_dirs::split_bucket_url;
use crate::error::{Error, Result};
use crate::rpc::HttpsSetup;
use crate::transport::Transport;
use crate::units::UtcTimestamp;
pub(super) use delete::MAX_DELETED_KEYS;
use error::{S3Action, S3Problem, STATUS_PREFIX, find_status, is_lock_refusal, is_not_implemented};
use keys::KeyProvider;
use link::{MIN_ATTEMPTS, RequestSigner, S3Link};
pub(super) use upload::BucketUpload;

/// The name of the metadata by which an upload recognizes its own object.
const UPLOAD_MARK: &str = "etcdsh-upload";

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

/// Returns the string that the keys below an address begin with.
fn to_prefix(address: &Path) -> Result<String> {
    let key = to_key(address)?.to_string();
    Ok(if key.is_empty() { key } else { key + "/" })
}

/// Returns true for a storage class whose objects must be restored before they can be read.
fn is_archive_class(class: &str) -> bool {
    matches!(class, "GLACIER" | "DEEP_ARCHIVE")
}

fn encode(text: &str) -> String {
    const RESERVED: &percent_encoding::AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Returns the part of an object's URL that follows the URL of its bucket.
fn encode_key(key: &Key) -> String {
    key.as_ref().split('/').map(|segment| format!("/{}", encode(segment))).collect()
}

pub(super) struct Bucket {
    store: AmazonS3,
    store_with_checksums: AmazonS3,
    link: S3Link,
    url: String,
    region: String,
    keys: Arc<KeyProvider>,
    features: ServerFeatures,
    /// Held while a probe object is written, so that concurrent callers share its result.
    probing: tokio::sync::Mutex<()>,
}

/// The optional parts of S3 that are in use. Each is given up when the server turns out to lack it.
struct ServerFeatures {
    object_checksums: AtomicBool,
    part_checksums: AtomicBool,
    bulk_delete: AtomicBool,
    /// Whether the server honours `If-None-Match`, if that is known.
    conditional_create: Mutex<Option<bool>>,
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
        let BucketAccess { url, region, origin, credentials, cacert, proxies, encryption, .. } = access;
        let transport = Arc::new(Transport::new(HttpsSetup::new(cacert)?, proxies, access.timeout));
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(name)
            .with_region(&region)
            // The URL has the name of the bucket already.
            .with_endpoint(&url)
            .with_virtual_hosted_style_request(true)
            // The link retries requests, since the library cannot be told which responses are temporary.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_http_connector(S3Link::new(Arc::clone(&transport), None));

        let keys = KeyProvider::open(origin, credentials, builder.clone())?;
        let link = S3Link::new(transport, Some(RequestSigner { keys: Arc::clone(&keys), region: region.clone() }));
        builder = builder.with_http_connector(link.clone()).with_credentials(Arc::<KeyProvider>::clone(&keys));
        for (name, value) in encryption {
            builder = builder.with_config(name.parse().map_err(Error::internal)?, value.expose_secret());
        }

        let store = builder.clone().build().map_err(Error::internal)?;
        let store_with_checksums =
            builder.with_checksum_algorithm(Checksum::SHA256).build().map_err(Error::internal)?;

        let features = ServerFeatures {
            object_checksums: access.sends_checksum_header.into(),
            // Completing an upload with checksums needs the SSE-C key, which the library does not send there.
            part_checksums: (access.sends_checksum_header && !access.has_customer_key).into(),
            bulk_delete: true.into(),
            conditional_create: Mutex::default(),
        };
        let probing = tokio::sync::Mutex::default();
        Ok(Bucket { store, store_with_checksums, link, url, region, keys, features, probing })
    }

    fn choose_store(&self, sends_checksums: bool) -> &AmazonS3 {
        if sends_checksums { &self.store_with_checksums } else { &self.store }
    }

    pub(super) async fn read_clock(&self, address: &Path) -> Result<UtcTimestamp> {
        if self.link.server_time().is_none() {
            self.list(&address.join("clock"), None, 1).await?;
        }

        let unknown = || {
            self.report(S3Action::ReadClock, address, S3Problem::Failed("the response has no Date header".to_owned()))
        };
        self.link.server_time().map(to_timestamp).ok_or_else(unknown)
    }

    pub(super) async fn find(&self, path: &Path) -> Result<Option<FoundObject>> {
        let options = GetOptions { head: true, ..GetOptions::default() };
        let found = match self.store.get_opts(&to_key(path)?, options).await {
            Err(S3Error::NotFound { .. }) => return Ok(None),
            // A HEAD response has no body that explains the error, but a GET response does.
            Err(error) if find_status(&error).is_some_and(|status| (400..500).contains(&status)) => {
                let detailed = self.store.get(&to_key(path)?).await.err().filter(|again| find_status(again).is_some());
                return Err(self.explain(S3Action::Read, path, &detailed.unwrap_or(error)));
            }
            found => found.map_err(|error| self.explain(S3Action::Read, path, &error))?,
        };

        let header = |name: &str| found.extensions.get::<HeaderMap>()?.get(name)?.to_str().ok();
        let has_ended = |until: &str| {
            let now = self.link.server_time().unwrap_or_else(Utc::now);
            DateTime::parse_from_rfc3339(until).is_ok_and(|until| until < now)
        };
        let is_locked = header("x-amz-object-lock-legal-hold") == Some("ON")
            || header("x-amz-object-lock-retain-until-date").is_some_and(|until| !has_ended(until));

        let mark = found.attributes.get(&Attribute::Metadata(UPLOAD_MARK.into())).map(|mark| mark.to_string());
        let file = StoredFile {
            name: file_name(path),
            size: found.meta.size,
            modified: to_timestamp(found.meta.last_modified),
            version: self.format_version(found.meta.e_tag.as_deref(), found.meta.last_modified),
            is_archived: header("x-amz-storage-class").is_some_and(is_archive_class),
        };
        Ok(Some(FoundObject { file, is_locked, mark }))
    }

    fn format_version(&self, e_tag: Option<&str>, modified: DateTime<Utc>) -> String {
        // A listing has fractions of a second, and the header of an object has none.
        format!("{} {} {}", self.url, e_tag.unwrap_or_default().trim_matches('"'), modified.timestamp())
    }

    /// Reads an object. It stops soon after `max_size` bytes.
    pub(super) async fn read(&self, path: &Path, max_size: u64) -> Result<Option<Vec<u8>>> {
        let failed = |error| self.explain(S3Action::Read, path, &error);
        let mut attempts = 0;
        'attempt: loop {
            attempts += 1;
            let mut stream = match self.store.get(&to_key(path)?).await {
                Err(error) if error::is_key_missing(&error) => return Ok(None),
                found => found.map_err(failed)?.into_stream(),
            };

            let mut bytes = Vec::new();
            while let Some(piece) = stream.next().await
                && bytes.len() as u64 <= max_size
            {
                match piece {
                    Err(_) if attempts < MIN_ATTEMPTS => continue 'attempt,
                    piece => bytes.extend_from_slice(&piece.map_err(failed)?),
                }
            }
            return Ok(Some(bytes));
        }
    }

    /// Downloads an object. It resumes after any number of interruptions, as long as each connection makes progress.
    pub(super) async fn download(
        &self,
        path: &Path,
        output: std::fs::File,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<()> {
        let key = to_key(path)?;
        let mut output = tokio::fs::File::from_std(output);
        let failed = |error| self.explain(S3Action::Download, path, &error);
        let not_written = |source| LocationError::Io { action: "write a local copy of", path: path.to_owned(), source };

        let mut done = 0;
        let mut options = GetOptions::default();
        let mut fruitless_attempts = 0;
        loop {
            let found = self.store.get_opts(&key, options.clone()).await.map_err(failed)?;
            let start = done;
            let size = found.meta.size;
            // A resumed download must not continue with an object that has replaced this one.
            options.if_match = found.meta.e_tag.clone();

            let mut stream = found.into_stream();
            let mut failure = None;
            while let Some(piece) = stream.next().await {
                let piece = match piece {
                    Ok(piece) => piece,
                    Err(error) => {
                        failure = Some(error);
                        break;
                    }
                };
                output.write_all(&piece).await.map_err(not_written)?;
                done += piece.len() as u64;
                progress(done);
            }
            if done == size {
                return Ok(output.flush().await.map_err(not_written)?);
            }

            let has_progressed = done > start;
            fruitless_attempts = if has_progressed { 0 } else { fruitless_attempts + 1 };
            if has_progressed && done < size {
                options.range = Some(GetRange::Offset(done));
                continue;
            }
            match failure {
                Some(_) if !has_progressed && fruitless_attempts < MIN_ATTEMPTS => {}
                Some(error) => return Err(failed(error)),
                None => {
                    let problem = S3Problem::Failed(format!("received only {done} of {size} bytes"));
                    return Err(self.report(S3Action::Download, path, problem));
                }
            }
        }
    }

    /// Writes an object, over an existing one.
    pub(super) async fn replace(&self, path: &Path, bytes: Vec<u8>) -> Result<()> {
        let written = self.put(&to_key(path)?, bytes.into(), PutOptions::default()).await;
        written.map_err(|error| self.explain(S3Action::Write, path, &error))
    }

    /// Writes an object without a condition. If the server does not implement the checksum header, it goes on without.
    async fn put(&self, key: &Key, payload: PutPayload, options: PutOptions) -> Result<(), S3Error> {
        if self.features.object_checksums.load(Ordering::Relaxed) {
            match self.store_with_checksums.put_opts(key, payload.clone(), options.clone()).await {
                Err(error) if is_not_implemented(&error) => {}
                written => return written.map(drop),
            }
        }

        self.store.put_opts(key, payload, options).await?;
        if self.features.object_checksums.swap(false, Ordering::Relaxed) {
            // An earlier conditional write may have been refused for its checksum header, and not for its condition.
            *self.lock_conditional_create() = None;
        }
        Ok(())
    }

    /// Writes an object. Returns false if it exists.
    pub(super) async fn create(&self, path: &Path, bytes: Vec<u8>) -> Result<bool> {
        let payload = PutPayload::from(bytes);
        if let Some(is_written) = self.put_if_absent(path, payload.clone()).await? {
            return Ok(is_written);
        }

        if self.find(path).await?.is_some() {
            return Ok(false);
        }
        let written = self.put(&to_key(path)?, payload, PutOptions::default()).await;
        written.map(|()| true).map_err(|error| self.explain(S3Action::Write, path, &error))
    }

    /// Sends a conditional write, and returns whether the object was written. Returns `None` if the server has none.
    async fn put_if_absent(&self, path: &Path, payload: PutPayload) -> Result<Option<bool>> {
        if *self.lock_conditional_create() == Some(false) {
            return Ok(None);
        }

        let store = self.choose_store(self.features.object_checksums.load(Ordering::Relaxed));
        match store.put_opts(&to_key(path)?, payload, PutMode::Create.into()).await {
            Ok(_) => Ok(Some(true)),
            // Only an existing object can be locked. Any other 409 means that a concurrent write is still in progress.
            Err(error) if matches!(find_status(&error), Some(304 | 412)) || is_lock_refusal(&error) => Ok(Some(false)),
            Err(error) if is_not_implemented(&error) => {
                *self.lock_conditional_create() = Some(false);
                Ok(None)
            }
            Err(error) => Err(self.explain(S3Action::Write, path, &error)),
        }
    }

    fn lock_conditional_create(&self) -> MutexGuard<'_, Option<bool>> {
        self.features.conditional_create.lock()
    }

    /// Returns whether the server honours `If-None-Match`. The first call writes a probe object below `address`.
    pub(super) async fn has_conditional_create(&self, address: &Path) -> Result<bool> {
        let _probing = self.probing.lock().await;
        if let Some(known) = *self.lock_conditional_create() {
            return Ok(known);
        }

        let probe = address.join(choose_probe_name());
        self.create(&probe, b"first".to_vec()).await?;
        let second = self.put_if_absent(&probe, "second".into()).await;
        // The credentials may lack the permission to delete, or the bucket may lock every object.
        let _ = self.delete(&probe).await;

        let is_honoured = second? == Some(false);
        *self.lock_conditional_create() = Some(is_honoured);
        Ok(is_honoured)
    }

    /// Sends a request without a body, for which the library has no suitable method. `target` follows the bucket's URL.
    fn send_request<'a>(&'a self, method: Method, target: &'a str) -> BoxFuture<'a, Result<String, S3Error>> {
        Box::pin(async move {
            let failed = |source: Box<dyn std::error::Error + Send + Sync>| S3Error::Generic { store: "S3", source };
            let request = http::Request::builder().method(method).uri(format!("{}{target}", self.url));
            let mut request = request.body(HttpRequestBody::empty()).map_err(|error| failed(error.into()))?;
            let credential = self.store.credentials().get_credential().await?;
            AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut request, None)?;

            let (head, body) = self.link.call(request).await.map_err(|error| failed(error.into()))?.into_parts();
            let body = body.bytes().await.map_err(|error| failed(error.into()))?;
            let body = String::from_utf8_lossy(&body).into_owned();
            if head.status.is_success() {
                return Ok(body);
            }
            Err(failed(format!("{STATUS_PREFIX}{}: {body}", head.status).into()))
        })
    }
}
