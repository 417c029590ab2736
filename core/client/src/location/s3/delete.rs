//! Deletes objects. The caller checks object locks first.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use futures_util::{StreamExt, stream};
use http::Method;
use object_store::ObjectStore;

use super::error::{S3Action, S3Problem, is_key_missing};
use super::{Bucket, encode_key, to_key};
use crate::error::Result;

/// The most keys that S3 accepts in one `DeleteObjects` request.
pub(in crate::location) const MAX_DELETED_KEYS: usize = 1_000;

impl Bucket {
    pub(in crate::location) async fn delete(&self, path: &Path) -> Result<()> {
        match self.send_request(Method::DELETE, &encode_key(&to_key(path)?)).await {
            Err(error) if !is_key_missing(&error) => Err(self.explain(S3Action::Delete, path, &error)),
            _ => Ok(()),
        }
    }

    /// Tries to delete up to [`MAX_DELETED_KEYS`] objects with one request. Returns those that are left for single
    /// requests, which also report the reason for each object.
    pub(in crate::location) async fn delete_in_bulk(&self, paths: Vec<PathBuf>) -> Result<Vec<PathBuf>> {
        let [first, _, ..] = paths.as_slice() else { return Ok(paths) };
        if !self.features.bulk_delete.load(Ordering::Relaxed) {
            return Ok(paths);
        }

        let keys = paths.iter().map(|path| to_key(path)).collect::<Result<Vec<_>>>()?;
        let results: Vec<_> = self.store.delete_stream(stream::iter(keys).map(Ok).boxed()).collect().await;
        if results.len() == paths.len() {
            return Ok(paths
                .into_iter()
                .zip(results)
                .filter(|(_, result)| result.is_err())
                .map(|(path, _)| path)
                .collect());
        }

        // The request has failed as a whole.
        let error = results.iter().find_map(|result| result.as_ref().err());
        match error.map(|error| self.classify_error(S3Action::Delete, error)) {
            Some(S3Problem::NotImplemented(_) | S3Problem::Failed(_)) | None => {
                self.features.bulk_delete.store(false, Ordering::Relaxed);
            }
            Some(S3Problem::Denied { .. } | S3Problem::PermissionMissing { .. } | S3Problem::Locked(_)) => {}
            Some(problem) => return Err(self.report(S3Action::Delete, first, problem)),
        }
        Ok(paths)
    }
}
