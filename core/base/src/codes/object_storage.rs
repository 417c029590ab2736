//! The codes for object storage.

use super::declare_codes;

declare_codes! {
    "Object storage";

    BUCKET_NOT_FOUND = "bucket_not_found" {
        meaning: "The bucket does not exist.",
        remedy: "Create the bucket, or correct its name.",
    }
    OBJECT_ARCHIVED = "object_archived" {
        meaning: "The object is in cold storage.",
        remedy: "Restore it, for example with `aws s3api restore-object`, and try again when that has finished.",
    }
    OBJECT_LOCKED = "object_locked" {
        meaning: "An object lock or a retention rule protects the object.",
        remedy: "Try again after its retention period or its legal hold has ended.",
    }
    OBJECT_NOT_FOUND = "object_not_found" {
        meaning: "There is no object or backup at this URL.",
        remedy: "Check the URL with `backup list`. If the command needs a single snapshot, `backup extract` writes one \
            from a location.",
    }
    STORE_CREDENTIALS_MISSING = "store_credentials_missing" {
        meaning: "No usable credentials for the object storage were found, or their source has failed.",
        remedy: "Repair the source that the message names, or log in again. If there is none, set AWS_ACCESS_KEY_ID \
            and AWS_SECRET_ACCESS_KEY, or `credentials` in the `[store]` table.",
    }
    STORE_DENIED = "store_denied" {
        meaning: "The object storage has denied the request.",
        remedy: "Check the credentials, their permissions and the clock of this host. The bucket may also require the \
            setting `sse`.",
    }
    STORE_FAILED = "store_failed" {
        meaning: "The object storage has failed the request, does not support it, or has sent an invalid response.",
        remedy: "Check that the endpoint is an S3 API that supports the settings in the `[store]` table, and try \
            again.",
    }
    STORE_REGION = "store_region" {
        meaning: "The bucket is in another region.",
        remedy: "Set AWS_REGION, or `region` in the `[store]` table, to the region in the message.",
    }
    STORE_TLS = "store_tls" {
        meaning: "The TLS connection to the object storage has failed.",
        remedy: "For a private CA, set AWS_CA_BUNDLE, or `cacert` in the `[store]` table. For a server without TLS, \
            use http.",
    }
    STORE_UNREACHABLE = "store_unreachable" {
        meaning: "The object storage is unavailable.",
        remedy: "Check the endpoint and the network, and try again. For a provider other than AWS, set \
            AWS_ENDPOINT_URL.",
    }
}
