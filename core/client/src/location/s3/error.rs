//! Converts the errors of the library and the responses of the server to errors with a code and a remedy.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use itertools::Itertools;
use object_store::Error as S3Error;
use object_store::client::HttpError;

use super::Bucket;
use super::xml::find_text;
use crate::error::{Error, ErrorInfo};
use crate::location::credential_choice::{KeyOrigin, KeySourceFailed};
use crate::location::key_program::hide_secrets;
use crate::login_program::summarize_error_output;
use crate::profile::SecretText;
use crate::transport::{describe_causes, has_cause, list_causes};
use crate::units::escape_text;

/// The text that the library puts before the status of a response. The type of that error is private.
pub(super) const STATUS_PREFIX: &str = "non-2xx status code: ";

/// The purpose of a request.
#[derive(Debug, Clone, Copy)]
pub(super) enum S3Action {
    List,
    ListVersions,
    ReadClock,
    Read,
    Download,
    Write,
    Delete,
    ListUploads,
    ListParts,
    AbortUpload,
}

impl S3Action {
    fn verb(self) -> &'static str {
        match self {
            S3Action::List => "list",
            S3Action::ListVersions => "list the object versions of",
            S3Action::ReadClock => "read the server time for",
            S3Action::Read => "read",
            S3Action::Download => "download",
            S3Action::Write => "write",
            S3Action::Delete => "delete",
            S3Action::ListUploads | S3Action::ListParts => "list the unfinished uploads of",
            S3Action::AbortUpload => "remove the unfinished upload",
        }
    }

    fn permission(self) -> &'static str {
        match self {
            S3Action::List | S3Action::ReadClock => "s3:ListBucket",
            S3Action::ListVersions => "s3:ListBucketVersions",
            // Without the second one, S3 answers 403 instead of 404 for a missing object.
            S3Action::Read => "s3:GetObject (and s3:ListBucket if the object does not exist)",
            S3Action::Download => "s3:GetObject",
            S3Action::Write => "s3:PutObject",
            S3Action::Delete => "s3:DeleteObject",
            S3Action::ListUploads => "s3:ListBucketMultipartUploads",
            S3Action::ListParts => "s3:ListMultipartUploadParts",
            S3Action::AbortUpload => "s3:AbortMultipartUpload",
        }
    }
}

impl Bucket {
    /// Converts an error of the library. Its own text is never shown: it has the whole response, which may repeat the
    /// session token.
    pub(super) fn explain(&self, action: S3Action, path: &Path, error: &S3Error) -> Error {
        self.report(action, path, self.classify_error(action, error))
    }

    pub(super) fn classify_error(&self, action: S3Action, error: &S3Error) -> S3Problem {
        if let Some(failure) = list_causes(error).find_map(|cause| cause.downcast_ref::<KeySourceFailed>()) {
            return S3Problem::NoKeys(failure.clone());
        }
        if let Some(cause) = list_causes(error).find_map(|cause| cause.downcast_ref::<HttpError>()) {
            let reason = self.sanitize(describe_causes(cause));
            return if has_cause(cause, ErrorKind::InvalidData) {
                S3Problem::Tls(reason)
            } else {
                S3Problem::Unreachable(reason)
            };
        }

        let text = error.to_string();
        let status = find_status(error);
        let code = find_text(&text, "Code");
        match code.as_deref() {
            Some("RequestTimeTooSkewed") => return S3Problem::Clock,
            Some("NoSuchBucket") => return S3Problem::BucketMissing,
            Some("InvalidObjectState") => return S3Problem::Archived,
            _ => {}
        }

        let parts = [code.clone().or_else(|| find_status_line(error)), find_text(&text, "Message")];
        let response = self.sanitize(parts.into_iter().flatten().join(": "));
        if is_lock_refusal(error) {
            return S3Problem::Locked(response);
        }
        if is_not_implemented(error) {
            return S3Problem::NotImplemented(response);
        }
        if is_temporary(status.unwrap_or(200), &text) {
            return S3Problem::Unreachable(response);
        }
        if matches!(status, None | Some(301 | 307 | 400))
            && let Some(region) = find_text(&text, "Region").or_else(|| self.link.region())
            && region != self.region
        {
            return S3Problem::Region(self.sanitize(region));
        }

        match (code.as_deref(), status) {
            (Some("AccessDenied"), _) => {
                // A denial by KMS has the same code, and names the permission at the end of a long message.
                let kms_permission =
                    ["kms:GenerateDataKey", "kms:Decrypt"].into_iter().find(|name| text.contains(name));
                S3Problem::PermissionMissing { permission: kms_permission.unwrap_or(action.permission()), response }
            }
            (_, Some(401 | 403)) | (Some("ExpiredToken" | "InvalidToken"), _) => {
                S3Problem::Denied { origin: self.keys.origin.clone(), response }
            }
            (None, None) => S3Problem::Failed(self.sanitize(describe_causes(error))),
            _ => S3Problem::Failed(response),
        }
    }

    /// Hides the secrets in a text from the server, and shortens and escapes it.
    fn sanitize(&self, mut text: String) -> String {
        for secret in self.keys.list_secrets() {
            text = text.replace(secret.expose_secret(), "***");
        }
        escape_text(&text.chars().take(200).collect::<String>())
    }

    pub(super) fn report(&self, action: S3Action, path: &Path, source: S3Problem) -> Error {
        // The bucket is not at fault.
        if let S3Problem::NoKeys(failure) = source {
            return failure.into();
        }
        S3RequestFailed { action: action.verb(), path: path.to_owned(), url: self.url.clone(), source }.into()
    }
}

/// Converts the error of a service that issues keys. The library's text may quote a response with keys.
pub(super) fn explain_service_error(origin: &KeyOrigin, error: &S3Error, secrets: &[SecretText]) -> KeySourceFailed {
    let text = error.to_string();
    let connection_error = list_causes(error).find_map(|cause| cause.downcast_ref::<HttpError>());
    let problem = match (connection_error, find_status_line(error)) {
        (Some(cause), _) => describe_causes(cause),
        (None, Some(status)) => {
            [Some(status), find_code(error), find_text(&text, "Message")].into_iter().flatten().join(": ")
        }
        (None, None) => "the response has no valid credentials".to_owned(),
    };

    let mut failure = origin.fail(summarize_error_output(&hide_secrets(&problem, secrets)));
    failure.is_temporary =
        connection_error.is_some() || find_status(error).is_some_and(|status| is_temporary(status, &text));
    failure
}

/// How strongly a response suggests that the keys have expired or were revoked.
#[derive(Debug, Clone, Copy)]
pub(super) enum KeyRejection {
    Likely,
    Possible,
}

pub(super) fn find_rejection(status: u16, body: &str) -> Option<KeyRejection> {
    match (status, find_text(body, "Code").as_deref()) {
        (403, Some("AccessDenied")) => Some(KeyRejection::Possible),
        // The response to a HEAD request has no code.
        (401 | 403, _) | (400, None | Some("ExpiredToken" | "InvalidToken" | "TokenRefreshRequired")) => {
            Some(KeyRejection::Likely)
        }
        _ => None,
    }
}

/// Returns the status of an error response, such as `403 Forbidden`.
fn find_status_line(error: &S3Error) -> Option<String> {
    Some(error.to_string().split_once(STATUS_PREFIX)?.1.split(':').next()?.to_owned())
}

pub(super) fn find_status(error: &S3Error) -> Option<u16> {
    find_status_line(error)?.get(..3)?.parse().ok()
}

fn find_code(error: &S3Error) -> Option<String> {
    find_text(&error.to_string(), "Code")
}

pub(super) fn is_key_missing(error: &S3Error) -> bool {
    find_status(error) == Some(404) && find_code(error).as_deref() != Some("NoSuchBucket")
}

pub(super) fn is_not_implemented(error: &S3Error) -> bool {
    find_status(error) == Some(501) || find_code(error).as_deref() == Some("NotImplemented")
}

/// Returns true if the server refused to delete or replace an object because of a lock.
pub(super) fn is_lock_refusal(error: &S3Error) -> bool {
    mentions_lock(&error.to_string())
}

/// Google and R2 have their own codes. AWS and MinIO use general codes, so only the message tells.
fn mentions_lock(body: &str) -> bool {
    const CODES: [&str; 4] =
        ["RetentionPolicyNotMet", "ObjectUnderActiveHold", "ObjectLockedByBucketPolicy", "ObjectLocked"];
    const PHRASES: [&str; 4] = ["protected by object lock", "worm protected", "retention policy", "object is locked"];
    let message = find_text(body, "Message").unwrap_or_default().to_lowercase();
    find_text(body, "Code").is_some_and(|code| CODES.contains(&&*code))
        || PHRASES.iter().any(|phrase| message.contains(phrase))
}

/// Returns true if the same request may succeed later.
pub(super) fn is_temporary(status: u16, body: &str) -> bool {
    let s3_code = find_text(body, "Code").unwrap_or_default();
    match status {
        // Completing an upload can fail after the status was sent. A bulk deletion has errors for single keys.
        200 => !body.contains("<DeleteResult") && matches!(&*s3_code, "InternalError" | "SlowDown"),
        400 => s3_code == "RequestTimeout",
        409 => !mentions_lock(body),
        408 | 429 => true,
        501 => false,
        _ => status >= 500 && s3_code != "NotImplemented",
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
pub(super) enum S3Problem {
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
    #[error("the object storage denied the request with the credentials from {origin}: {response}")]
    #[info(code = "store_denied")]
    #[help(
        "check that the credentials are correct, have not expired, and have permissions for this bucket; the bucket \
         may also require server-side encryption (the sse setting)"
    )]
    Denied { origin: KeyOrigin, response: String },
    #[error(transparent)]
    #[info(code = "store_credentials_missing")]
    NoKeys(KeySourceFailed),
    #[error("the object storage denied the request, which needs the permission {permission}: {response}")]
    #[info(code = "store_denied")]
    #[help(
        "grant {permission} on this bucket to the credentials; the bucket may also require server-side encryption (the \
         sse setting)"
    )]
    PermissionMissing { permission: &'static str, response: String },
    #[error("the object is protected by a lock or retention rule of the bucket: {0}")]
    #[info(code = "object_locked")]
    #[help("the object can be deleted or replaced after its retention period expires or its hold is removed")]
    Locked(String),
    #[error("the object is archived in cold storage")]
    #[info(code = "object_archived")]
    #[help(
        "restore the object from cold storage, for example with aws s3api restore-object, and try again when the \
         restore has finished"
    )]
    Archived,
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
    #[error("the upload exceeds the limit of 10,000 parts")]
    #[info(code = "store_failed")]
    #[help("save the backup to a directory, or make the database smaller with `compact` and `defrag`")]
    TooLarge,
    #[error("the object storage does not support the request: {0}")]
    #[info(code = "store_failed")]
    #[help("check that the endpoint is an S3 API, and that the server supports the sse settings in the [store] table")]
    NotImplemented(String),
    #[error("the object storage sent an invalid response: {0}")]
    #[info(code = "store_failed")]
    #[help("check that the endpoint is an S3 API and not a web console, and try again")]
    InvalidResponse(&'static str),
    #[error("the object storage request failed: {0}")]
    #[info(code = "store_failed")]
    #[help(
        "try again; if the server does not support checksum headers, set skip_checksum_header = true in the [store] \
         table"
    )]
    Failed(String),
}
