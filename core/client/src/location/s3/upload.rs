//! Multipart uploads, and the removal of abandoned ones.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chrono::{DateTime, Utc};
use http::Method;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path as Key;
use object_store::{Attribute, Attributes, Error as S3Error, PutMultipartOptions, PutOptions, PutPayload};
use serde::Deserialize;
use tokio::task::JoinSet;

use super::error::{S3Action, S3Problem, is_not_implemented};
use super::xml::list_elements;
use super::{Bucket, UPLOAD_MARK, encode, encode_key, is_valid_key, to_key, to_prefix, to_timestamp};
use crate::error::{Error, Result};
use crate::file::{ABANDONED_AFTER, random_suffix};
use crate::location::{file_name, report_broken_upload};
use crate::units::UtcTimestamp;

/// The smallest part that S3 allows.
const MIN_PART_SIZE: usize = 5 << 20;
/// S3 allows 5 GiB, but two parts must fit in memory.
const MAX_PART_SIZE: usize = 1 << 30;
const MAX_PARTS: usize = 10_000;
/// The number of parts that have the same size. R2 accepts no others, so parts grow only when few numbers are left.
const EQUAL_PARTS: usize = 9_000;
/// The number of later parts after which their size doubles.
const PARTS_PER_DOUBLING: usize = 100;
/// The number of parts in memory, each being filled or sent.
const PARTS_IN_MEMORY: usize = 2;
/// The time for removing an upload that has failed.
const ABORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns a part size with which an object of about this size has equal parts.
fn choose_base_part_size(expected_size: u64) -> usize {
    // Encryption adds a little, and the estimate may be low.
    let size = expected_size.saturating_add(expected_size / 16).div_ceil(EQUAL_PARTS as u64).next_multiple_of(1 << 20);
    usize::try_from(size).unwrap_or(MAX_PART_SIZE).clamp(MIN_PART_SIZE, MAX_PART_SIZE)
}

fn choose_part_size(base_size: usize, index: usize) -> usize {
    let doublings = index.checked_sub(EQUAL_PARTS).map_or(0, |late| late / PARTS_PER_DOUBLING + 1);
    base_size.saturating_mul(1 << doublings.min(16)).min(MAX_PART_SIZE)
}

/// An object that is sent in parts. A small one is sent with one request at the end.
pub(in crate::location) struct BucketUpload {
    bucket: Arc<Bucket>,
    path: PathBuf,
    mark: String,
    id: Option<String>,
    sends_checksums: bool,
    base_part_size: usize,
    buffer: Vec<u8>,
    size: u64,
    sending: JoinSet<Result<(usize, PartId, PutPayload)>>,
    sent: Vec<(usize, PartId)>,
    /// A write has failed, or was dropped halfway.
    is_broken: bool,
}

impl BucketUpload {
    pub(in crate::location) fn new(bucket: Arc<Bucket>, path: PathBuf) -> Self {
        BucketUpload {
            sends_checksums: bucket.features.part_checksums.load(Ordering::Relaxed),
            bucket,
            path,
            mark: random_suffix(),
            id: None,
            base_part_size: MIN_PART_SIZE,
            buffer: Vec::new(),
            size: 0,
            sending: JoinSet::new(),
            sent: Vec::new(),
            is_broken: false,
        }
    }

    pub(in crate::location) fn set_expected_size(&mut self, size: u64) {
        if self.id.is_none() {
            self.base_part_size = choose_base_part_size(size).max(self.base_part_size);
        }
    }

    /// Returns the index of the part that is being filled.
    fn next_part(&self) -> usize {
        self.sent.len() + self.sending.len()
    }

    fn list_attributes(&self) -> Attributes {
        [(Attribute::Metadata(UPLOAD_MARK.into()), self.mark.clone())].into_iter().collect()
    }

    pub(in crate::location) async fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        if self.is_broken {
            return Err(report_broken_upload());
        }

        // It stays broken unless this write reaches its end.
        self.is_broken = true;
        self.size += bytes.len() as u64;
        while !bytes.is_empty() {
            let room = choose_part_size(self.base_part_size, self.next_part()).saturating_sub(self.buffer.len());
            if room == 0 {
                self.send_part().await?;
                continue;
            }
            let (now, later) = bytes.split_at(bytes.len().min(room));
            self.buffer.reserve_exact(room);
            self.buffer.extend_from_slice(now);
            bytes = later;
        }

        self.is_broken = false;
        Ok(())
    }

    async fn send_part(&mut self) -> Result<()> {
        let bucket = Arc::clone(&self.bucket);
        let path = self.path.clone();
        let key = to_key(&self.path)?;
        let payload = PutPayload::from(std::mem::take(&mut self.buffer));

        let Some(id) = self.id.clone() else {
            let mut part = self.send_first_part(&key, payload.clone()).await;
            // R2 accepts the checksum header on a whole object, but not on a part.
            if self.sends_checksums && part.as_ref().is_err_and(is_not_implemented) {
                bucket.features.part_checksums.store(false, Ordering::Relaxed);
                self.sends_checksums = false;
                self.abort().await;
                part = self.send_first_part(&key, payload.clone()).await;
            }
            self.record_part(0, part.map_err(|error| bucket.explain(S3Action::Write, &path, &error))?, payload);
            return Ok(());
        };

        let number = self.next_part();
        if number >= MAX_PARTS {
            return Err(bucket.report(S3Action::Write, &path, S3Problem::TooLarge));
        }
        let sends_checksums = self.sends_checksums;
        self.sending.spawn(async move {
            let part = bucket.choose_store(sends_checksums).put_part(&key, &id, number, payload.clone()).await;
            Ok((number, part.map_err(|error| bucket.explain(S3Action::Write, &path, &error))?, payload))
        });
        self.wait_for_parts(PARTS_IN_MEMORY - 1).await
    }

    /// Creates the upload and sends its first part, whose response shows whether the server accepts checksums.
    async fn send_first_part(&mut self, key: &Key, payload: PutPayload) -> Result<PartId, S3Error> {
        let options = PutMultipartOptions { attributes: self.list_attributes(), ..PutMultipartOptions::default() };
        let store = self.bucket.choose_store(self.sends_checksums);
        let id = self.id.insert(store.create_multipart_opts(key, options).await?);
        store.put_part(key, id, 0, payload).await
    }

    fn record_part(&mut self, number: usize, part: PartId, payload: PutPayload) {
        self.sent.push((number, part));
        // The next part takes its buffer. The allocator would keep several freed ones.
        let bytes = payload.into_iter().next();
        self.buffer = bytes.map(Vec::from).unwrap_or_default();
        self.buffer.clear();
    }

    async fn wait_for_parts(&mut self, left: usize) -> Result<()> {
        while self.sending.len() > left {
            let Some(joined) = self.sending.join_next().await else { break };
            let (number, part, payload) = joined.map_err(Error::internal)??;
            self.record_part(number, part, payload);
        }
        Ok(())
    }

    pub(in crate::location) async fn finish(mut self) -> Result<u64> {
        if let Err(error) = self.complete_object().await {
            self.abort().await;
            return Err(error);
        }
        Ok(self.size)
    }

    async fn complete_object(&mut self) -> Result<()> {
        if self.is_broken {
            return Err(report_broken_upload());
        }

        let bucket = Arc::clone(&self.bucket);
        let key = to_key(&self.path)?;
        let answer = match self.id.clone() {
            None => {
                let options = PutOptions { attributes: self.list_attributes(), ..PutOptions::default() };
                bucket.put(&key, std::mem::take(&mut self.buffer).into(), options).await
            }
            Some(id) => {
                self.send_part().await?;
                self.wait_for_parts(0).await?;
                self.sent.sort_by_key(|(number, _)| *number);
                let parts: Vec<_> = self.sent.drain(..).map(|(_, part)| part).collect();
                bucket.choose_store(self.sends_checksums).complete_multipart(&key, &id, parts).await.map(drop)
            }
        };

        // Check the object rather than the response: a retry fails if the first attempt already completed the upload.
        let answer = answer.map_err(|error| bucket.explain(S3Action::Write, &self.path, &error));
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
        Err(bucket.report(S3Action::Write, &self.path, S3Problem::Failed(problem)))
    }

    pub(in crate::location) async fn abort(&mut self) {
        self.sending.shutdown().await;
        if let Some(id) = self.id.take()
            && let Ok(key) = to_key(&self.path)
        {
            let _ = tokio::time::timeout(ABORT_TIMEOUT, self.bucket.store.abort_multipart(&key, &id)).await;
        }
    }
}

impl Bucket {
    /// Checks up to 1,000 uploads, and leaves further ones to the next run.
    pub(in crate::location) async fn clear_stale_uploads(
        &self,
        address: &Path,
        is_ours: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Vec<String>> {
        let prefix = to_prefix(address)?;
        let listed = self.send_request(Method::GET, &format!("?uploads=&prefix={}", encode(&prefix))).await;
        let listed = listed.map_err(|error| self.explain(S3Action::ListUploads, address, &error))?;
        let now = self.read_clock(address).await?;

        let mut cleared = Vec::new();
        for upload in list_elements(&listed, "Upload").into_iter().filter_map(read_upload) {
            let Some(name) = upload.key.strip_prefix(&prefix) else { continue };
            if !is_stale(upload.initiated, now) || name.contains('/') || !is_valid_key(name) || !is_ours(name) {
                continue;
            }

            let path = address.join(name);
            let key = to_key(&path)?;
            if !self.has_recent_part(&path, &key, &upload.upload_id, now).await? {
                match self.store.abort_multipart(&key, &upload.upload_id).await {
                    Ok(()) | Err(S3Error::NotFound { .. }) => cleared.push(name.to_owned()),
                    Err(error) => return Err(self.explain(S3Action::AbortUpload, &path, &error)),
                }
            }
        }
        Ok(cleared)
    }

    async fn has_recent_part(&self, path: &Path, key: &Key, upload_id: &str, now: UtcTimestamp) -> Result<bool> {
        let mut after = 0;
        loop {
            let query = format!("{}?uploadId={}&part-number-marker={after}", encode_key(key), encode(upload_id));
            let parts = self.list_parts(path, &query).await?;
            if parts.part.iter().any(|part| !is_stale(part.last_modified, now)) {
                return Ok(true);
            }

            match parts.part.last() {
                Some(last) if parts.is_truncated && last.part_number > after => after = last.part_number,
                _ => return Ok(false),
            }
        }
    }

    async fn list_parts(&self, path: &Path, query: &str) -> Result<PartList> {
        let listed = self.send_request(Method::GET, query).await;
        let listed = listed.map_err(|error| self.explain(S3Action::ListParts, path, &error))?;
        let invalid =
            |_| self.report(S3Action::ListParts, path, S3Problem::InvalidResponse("expected a list of parts"));
        quick_xml::de::from_str(&listed).map_err(invalid)
    }
}

fn is_stale(time: DateTime<Utc>, now: UtcTimestamp) -> bool {
    let age = now.0.saturating_sub(to_timestamp(time).0);
    u64::try_from(age).is_ok_and(|age| Duration::from_nanos(age) > ABANDONED_AFTER)
}

/// Parses one entry, so that an invalid key affects no other.
fn read_upload(entry: &str) -> Option<ListedUpload> {
    quick_xml::de::from_str(&format!("<Upload>{entry}</Upload>")).ok()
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

#[cfg(test)]
mod tests {
    use super::*;

    fn sum_parts(base_size: usize, count: usize) -> u64 {
        (0..count).map(|index| choose_part_size(base_size, index) as u64).sum()
    }

    #[test]
    fn parts_of_an_unknown_size_stay_small_and_then_grow() {
        assert_eq!(choose_part_size(MIN_PART_SIZE, EQUAL_PARTS - 1), MIN_PART_SIZE);
        assert!(sum_parts(MIN_PART_SIZE, EQUAL_PARTS) > 43 << 30);
        assert!(sum_parts(MIN_PART_SIZE, MAX_PARTS) > 450 << 30);
    }

    #[test]
    fn parts_of_an_expected_size_are_equal() {
        assert_eq!([0, 8 << 30, 100 << 30].map(choose_base_part_size), [5 << 20, 5 << 20, 13 << 20]);
        for size in [44 << 30, 100 << 30, 5 << 40] {
            assert!(sum_parts(choose_base_part_size(size), EQUAL_PARTS) > size + size / 20);
        }
        assert_eq!(choose_base_part_size(u64::MAX), MAX_PART_SIZE);
    }
}
