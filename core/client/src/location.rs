//! A backup location: a directory, or a prefix in a bucket. Both support the same few operations, and files are written
//! atomically.
//!
//! `directory.rs` has the file system calls. The module `s3` contains everything specific to S3 and its library.
//! `aws_settings.rs` finds the endpoint, and `credential_choice.rs` the source of the credentials.

mod aws_settings;
mod credential_choice;
mod directory;
mod key_program;
mod s3;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::caller_dirs::{CallerDirs, split_bucket_url};
use crate::codes;
use crate::concurrent::spawn_blocking;
use crate::error::{Error, ErrorInfo, Result};
use crate::file::{NewFile, PartFileGuard, io_error_code, is_abandoned, is_random_suffix, random_suffix};
use crate::profile::{Profile, find_object_storage_settings};
use crate::units::UtcTimestamp;
use directory::{
    create_directory, find_file, finish_exclusively, has_hard_links, list_directory, read_start, unless_missing,
};
use s3::{Bucket, BucketUpload, MAX_DELETED_KEYS};

/// The beginning of the name of a temporary file that tests what a location supports.
const PROBE_PREFIX: &str = ".etcdsh-probe-";

/// A function that tests use to refuse or delay requests. It gets the kind of request (`list`, `find`, `read`, `write`
/// or `delete`) and its path.
#[doc(hidden)]
pub type RequestHook = Arc<dyn Fn(&'static str, &Path) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// A directory, or a prefix in a bucket.
#[derive(Clone)]
pub struct Location {
    address: PathBuf,
    bucket: Option<Arc<Bucket>>,
    hook: Option<RequestHook>,
}

impl std::fmt::Debug for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Location").field("address", &self.address).field("bucket", &self.bucket).finish()
    }
}

/// A file in a location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredFile {
    pub name: String,
    pub size: u64,
    /// The time of its last change, by the clock of the location.
    pub modified: UtcTimestamp,
    /// A string that changes with its content.
    pub version: String,
    /// The object is in a cold storage class. Reading it fails with `object_archived` unless it has been restored.
    pub is_archived: bool,
}

/// The files and directories directly in a location, sorted by name.
#[derive(Debug, Default)]
pub struct Listing {
    pub files: Vec<StoredFile>,
    pub directories: Vec<String>,
}

impl Location {
    /// Finds the settings for an address. It sends no request.
    ///
    /// # Errors
    /// The address or its settings are invalid, or there are no credentials.
    pub fn open(address: &Path, profile: Option<&Profile>, dirs: &CallerDirs) -> Result<Self> {
        let Some((scheme, bucket, prefix)) = split_bucket_url(address) else {
            return Ok(Location { address: address.to_owned(), bucket: None, hook: None });
        };

        let invalid = |problem| Err(LocationError::InvalidAddress { problem }.into());
        if scheme != "s3" {
            return invalid("has an unsupported scheme; only S3-compatible object storage is supported");
        }
        if bucket.is_empty() || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) {
            return invalid("has no valid bucket name");
        }
        if !s3::is_valid_key(prefix) {
            return invalid(
                "has a prefix with more than 900 bytes, a control character, or a segment that is empty, . or ..",
            );
        }

        let settings = find_object_storage_settings(address, profile, dirs)?;
        let access = aws_settings::resolve_access(&settings, bucket, dirs);
        dirs.variables.check_reads()?;
        let opened = Bucket::open(bucket, access?)?;
        let address = format!("s3://{bucket}/{prefix}").trim_end_matches('/').into();
        Ok(Location { address, bucket: Some(Arc::new(opened)), hook: None })
    }

    /// Makes this location, and those derived from it, await a hook before each request. An upload does so when it is
    /// finished.
    #[doc(hidden)]
    #[must_use]
    pub fn with_request_hook(self, hook: RequestHook) -> Location {
        Location { hook: Some(hook), ..self }
    }

    async fn run_hook(&self, kind: &'static str, path: &Path) -> Result<()> {
        match &self.hook {
            Some(hook) => hook(kind, path).await,
            None => Ok(()),
        }
    }

    fn with_address(&self, address: PathBuf) -> Location {
        Location { address, bucket: self.bucket.clone(), hook: self.hook.clone() }
    }

    /// Returns the path of the directory, or the object storage URL.
    pub fn address(&self) -> &Path {
        &self.address
    }

    /// Returns true for object storage.
    pub fn is_remote(&self) -> bool {
        self.bucket.is_some()
    }

    /// Returns a location within this one.
    #[must_use]
    pub fn join(&self, name: &str) -> Location {
        self.with_address(self.address.join(name))
    }

    /// Returns the location above this one, unless it is a whole bucket.
    pub fn parent(&self) -> Option<Location> {
        let is_top = split_bucket_url(&self.address).is_some_and(|(_, _, key)| key.is_empty());
        if is_top {
            return None;
        }
        Some(self.with_address(self.address.parent()?.to_owned()))
    }

    /// Lists the location. One that does not exist is empty, but a missing bucket is an error.
    /// Names that no path can address, such as keys with `//` or a control character, are skipped.
    pub async fn list(&self) -> Result<Listing> {
        self.list_range(None, usize::MAX).await
    }

    /// Returns the first `limit` files whose names sort after `after`, in name order; fewer only if there are no more.
    /// In a bucket, a limit up to 1,000 takes one request, unless directories or skipped keys are in that range.
    pub async fn list_after(&self, after: Option<&str>, limit: usize) -> Result<Vec<StoredFile>> {
        Ok(self.list_range(after, limit).await?.files)
    }

    async fn list_range(&self, after: Option<&str>, limit: usize) -> Result<Listing> {
        self.run_hook("list", &self.address).await?;
        if let Some(bucket) = &self.bucket {
            return bucket.list(&self.address, after, limit).await;
        }

        let after = after.map(str::to_owned);
        on_disk("read", self.address.clone(), move |path| list_directory(path, after.as_deref(), limit)).await
    }

    /// Counts the object versions that delete markers hide, at any depth, with one request that covers 1,000 entries.
    /// Returns 0 for a directory, and if the request is denied or not supported.
    pub async fn count_deleted_versions(&self) -> Result<usize> {
        let Some(bucket) = &self.bucket else { return Ok(0) };
        self.run_hook("list", &self.address).await?;
        bucket.count_deleted_versions(&self.address).await
    }

    /// Returns the time of the clock that timestamps the files: the storage server's, to the second, or the local one.
    pub async fn read_clock(&self) -> Result<UtcTimestamp> {
        match &self.bucket {
            Some(bucket) => bucket.read_clock(&self.address).await,
            None => Ok(UtcTimestamp::now()),
        }
    }

    /// Looks a file up.
    pub async fn find(&self, name: &str) -> Result<Option<StoredFile>> {
        let path = self.address.join(name);
        self.run_hook("find", &path).await?;
        match &self.bucket {
            Some(bucket) => Ok(bucket.find(&path).await?.map(|found| found.file)),
            None => on_disk("read", path, find_file).await,
        }
    }

    /// Returns true if a retention period or a legal hold protects the file.
    pub async fn is_locked(&self, name: &str) -> Result<bool> {
        let Some(bucket) = &self.bucket else { return Ok(false) };
        let path = self.address.join(name);
        self.run_hook("find", &path).await?;
        Ok(bucket.find(&path).await?.is_some_and(|found| found.is_locked))
    }

    /// Reads a small file. One with more than `max_size` bytes is an error.
    pub async fn read(&self, name: &str, max_size: u64) -> Result<Option<Vec<u8>>> {
        let path = self.address.join(name);
        self.run_hook("read", &path).await?;

        let bytes = match &self.bucket {
            Some(bucket) => bucket.read(&path, max_size).await?,
            None => on_disk("read", path.clone(), move |path| read_start(path, max_size.saturating_add(1))).await?,
        };
        match bytes {
            Some(bytes) if bytes.len() as u64 > max_size => Err(LocationError::TooLarge { path, max_size }.into()),
            bytes => Ok(bytes),
        }
    }

    /// Appends a file of any size to `output`, and reports the number of bytes so far.
    pub async fn download(&self, name: &str, output: &mut File, progress: &(dyn Fn(u64) + Sync)) -> Result<()> {
        let path = self.address.join(name);
        self.run_hook("read", &path).await?;

        let copy =
            output.try_clone().map_err(|source| LocationError::Io { action: "copy", path: path.clone(), source })?;
        let Some(bucket) = &self.bucket else {
            progress(on_disk("copy", path, move |path| std::io::copy(&mut File::open(path)?, &mut &copy)).await?);
            return Ok(());
        };
        bucket.download(&path, copy, progress).await
    }

    /// Returns true if [`Location::create`] is exclusive even among concurrent writers. For a bucket, the first call
    /// writes and deletes a probe object, since some servers ignore `If-None-Match`; `create` then looks the name up
    /// first. A directory needs hard links.
    pub async fn has_conditional_create(&self) -> Result<bool> {
        match &self.bucket {
            Some(bucket) => bucket.has_conditional_create(&self.address).await,
            None => on_disk("write to", self.address.clone(), has_hard_links).await,
        }
    }

    /// Writes a small file if none of that name exists. Returns true if these bytes are there now. After an error they
    /// may be.
    pub async fn create(&self, name: &str, bytes: impl Into<Vec<u8>>) -> Result<bool> {
        let bytes = bytes.into();
        let path = self.address.join(name);
        self.run_hook("write", &path).await?;

        let is_written = match &self.bucket {
            Some(bucket) => bucket.create(&path, bytes.clone()).await?,
            None => match self.write_file(name, bytes.clone(), false).await {
                Err(error) if error.code() == codes::FILE_EXISTS => false,
                Err(error) => return Err(error),
                Ok(()) => true,
            },
        };
        if is_written {
            return Ok(true);
        }

        // A repeated request finds the file that its first copy wrote.
        match self.read(name, bytes.len() as u64).await {
            Ok(found) => Ok(found == Some(bytes)),
            Err(error) if [codes::TOO_LARGE, codes::OBJECT_ARCHIVED].contains(&error.code()) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Writes a small file in one step, over an existing one.
    pub async fn replace(&self, name: &str, bytes: impl Into<Vec<u8>>) -> Result<()> {
        let path = self.address.join(name);
        self.run_hook("write", &path).await?;
        match &self.bucket {
            Some(bucket) => bucket.replace(&path, bytes.into()).await,
            None => self.write_file(name, bytes.into(), true).await,
        }
    }

    async fn write_file(&self, name: &str, bytes: Vec<u8>, replaces: bool) -> Result<()> {
        let mut file = self.start_file(name, replaces).await?;
        run_blocking(move || {
            file.write(&bytes)?;
            if replaces { file.finish() } else { finish_exclusively(file) }
        })
        .await
    }

    async fn start_file(&self, name: &str, replaces: bool) -> Result<NewFile> {
        on_disk("create", self.address.clone(), create_directory).await?;
        let path = self.address.join(name);
        run_blocking(move || NewFile::create(&path, replaces)).await
    }

    /// Starts a file of any size, which appears when it is finished. It replaces one of the same name.
    pub async fn start_upload(&self, name: &str) -> Result<Upload> {
        let target = match &self.bucket {
            Some(bucket) => UploadTarget::Bucket(BucketUpload::new(Arc::clone(bucket), self.address.join(name))),
            None => {
                let file = Box::new(self.start_file(name, true).await?);
                UploadTarget::Directory { _guard: file.part_file_guard(), file: Some(file), size: 0 }
            }
        };
        Ok(Upload { target, destination: self.join(name) })
    }

    /// Deletes a file, unless it is locked. A missing file is no error.
    pub async fn delete(&self, name: &str) -> Result<()> {
        self.delete_all(&[name.to_owned()]).await
    }

    /// Deletes files that were written in this order, with one request for 1,000 objects. Missing files are no error.
    ///
    /// # Errors
    /// If the last file is locked, the error is `object_locked` and nothing is deleted. The others are not checked,
    /// since their retention ends earlier. After any other error, some of the files may be deleted.
    pub async fn delete_all(&self, names: &[String]) -> Result<()> {
        let Some(last) = names.last() else { return Ok(()) };
        // A bucket with locks would accept the request, and hide the object behind a marker.
        if self.is_locked(last).await? {
            return Err(LocationError::Locked { path: self.address.join(last) }.into());
        }

        for batch in names.chunks(MAX_DELETED_KEYS) {
            let mut paths: Vec<_> = batch.iter().map(|name| self.address.join(name)).collect();
            if let Some(bucket) = &self.bucket
                && let [first, _, ..] = paths.as_slice()
            {
                self.run_hook("delete", first).await?;
                paths = bucket.delete_in_bulk(paths).await?;
            }
            for path in paths {
                self.run_hook("delete", &path).await?;
                match &self.bucket {
                    Some(bucket) => bucket.delete(&path).await?,
                    None => {
                        on_disk("remove", path, |path| unless_missing(std::fs::remove_file(path)).map(drop)).await?
                    }
                }
            }
        }
        Ok(())
    }

    /// Removes unfinished uploads that made no progress for an hour, and returns their names.
    pub async fn clear_stale_uploads(&self, is_ours: &(dyn Fn(&str) -> bool + Sync)) -> Result<Vec<String>> {
        if let Some(bucket) = &self.bucket {
            self.run_hook("list", &self.address).await?;
            return bucket.clear_stale_uploads(&self.address, is_ours).await;
        }

        let mut cleared = Vec::new();
        for part in self.list().await?.files {
            let Some((name, suffix)) = part.name.strip_suffix(".part").and_then(|stem| stem.rsplit_once('.')) else {
                continue;
            };
            if is_random_suffix(suffix) && is_ours(name) && is_abandoned(&self.address.join(&part.name)) {
                self.delete(&part.name).await?;
                cleared.push(name.to_owned());
            }
        }
        Ok(cleared)
    }
}

/// A file that is being written. If it is dropped unfinished, it never appears.
pub struct Upload {
    target: UploadTarget,
    destination: Location,
}

enum UploadTarget {
    Directory { file: Option<Box<NewFile>>, size: u64, _guard: PartFileGuard },
    Bucket(BucketUpload),
}

impl Upload {
    /// Announces the approximate size, before the first write. Beyond 43 GiB, this keeps the parts small and of equal
    /// size, which Cloudflare R2 requires.
    pub fn set_expected_size(&mut self, size: u64) {
        if let UploadTarget::Bucket(upload) = &mut self.target {
            upload.set_expected_size(size);
        }
    }

    /// Adds bytes. It waits while the location is behind. After an error the upload cannot be finished.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        match &mut self.target {
            UploadTarget::Bucket(upload) => upload.write(bytes).await,
            UploadTarget::Directory { file, size, .. } => {
                let mut open = file.take().ok_or_else(report_broken_upload)?;
                let bytes = bytes.to_vec();
                *size += bytes.len() as u64;
                *file = Some(run_blocking(move || open.write(&bytes).map(|()| open)).await?);
                Ok(())
            }
        }
    }

    /// Makes the file appear, and returns its size once the location has confirmed all of it.
    pub async fn finish(self) -> Result<u64> {
        if let Err(error) = self.destination.run_hook("write", &self.destination.address).await {
            self.abort().await;
            return Err(error);
        }

        match self.target {
            UploadTarget::Bucket(upload) => upload.finish().await,
            UploadTarget::Directory { file, size, _guard } => {
                let mut file = file.ok_or_else(report_broken_upload)?;
                run_blocking(move || file.finish().map(|()| size)).await
            }
        }
    }

    /// Removes what was sent so far. If the server does not respond in time, a later run removes it.
    pub async fn abort(self) {
        if let UploadTarget::Bucket(mut upload) = self.target {
            upload.abort().await;
        }
    }
}

fn report_broken_upload() -> Error {
    Error::internal("an upload was continued after it had failed")
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    spawn_blocking(work).await?
}

/// Works on a path in another thread, since a network share may hang.
async fn on_disk<T: Send + 'static>(
    action: &'static str,
    path: PathBuf,
    work: impl FnOnce(&Path) -> std::io::Result<T> + Send + 'static,
) -> Result<T> {
    run_blocking(move || work(&path).map_err(|source| LocationError::Io { action, path, source }.into())).await
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn choose_probe_name() -> String {
    format!("{PROBE_PREFIX}{}", random_suffix())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum LocationError {
    /// The URL is not shown, since it may contain a password.
    #[error("the object storage URL {problem}")]
    #[info(code = "invalid_argument")]
    #[help(
        "use the form s3://BUCKET/PREFIX; set the server in AWS_ENDPOINT_URL, and the credentials in AWS_ACCESS_KEY_ID \
         and AWS_SECRET_ACCESS_KEY"
    )]
    InvalidAddress { problem: &'static str },
    #[error("cannot {action} {}", path.display())]
    #[info(code = io_error_code(source))]
    #[help(if io_error_code(source) == codes::DISK_FULL, "free some disk space, and try again")]
    #[help("choose a directory that you can read and write")]
    Io { action: &'static str, path: PathBuf, source: std::io::Error },
    #[error("{} exceeds the limit of {max_size} bytes for this type of file", path.display())]
    #[info(code = "too_large")]
    #[help("etcdsh did not write this file; move it out of the backup location")]
    TooLarge { path: PathBuf, max_size: u64 },
    #[error("{} is protected by an object lock", path.display())]
    #[info(code = "object_locked")]
    #[help("the object can be deleted after its retention period expires or its legal hold is removed")]
    Locked { path: PathBuf },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn files_of_a_directory_appear_whole_and_once() {
        let home = tempfile::tempdir().unwrap();
        let top = Location::open(home.path(), None, &CallerDirs::from_env("/".into(), |_| None)).unwrap();
        let directory = top.join("new");
        assert!(directory.list().await.unwrap().files.is_empty());
        let created =
            [directory.create("a", "one").await, directory.create("a", "two!").await, directory.create("a", "1").await];
        assert_eq!(created.map(Result::unwrap), [true, false, false]);
        assert!(directory.create("a", "one").await.unwrap());
        let mut upload = directory.start_upload("b").await.unwrap();
        upload.write(b"large").await.unwrap();
        assert_eq!(directory.find("b").await.unwrap(), None);
        assert_eq!(upload.finish().await.unwrap(), 5);
        directory.start_upload("c").await.unwrap().abort().await;
        assert_eq!(directory.read("b", 4).await.unwrap_err().code(), "too_large");
        for _ in 0..2 {
            directory.delete("a").await.unwrap();
        }
        assert!(directory.join("b").list().await.unwrap().files.is_empty());
        let names: Vec<_> = directory.list().await.unwrap().files.into_iter().map(|file| file.name).collect();
        assert_eq!((names, top.list().await.unwrap().directories), (vec!["b".to_owned()], vec!["new".to_owned()]));
    }

    #[test]
    fn invalid_addresses_are_refused_without_being_shown() {
        let dirs = CallerDirs::from_env("/nowhere".into(), |_| None);
        for address in ["s3://", "s3://id:SECRET@bucket/a", "s3://host:9000/a", "s3://b/../a", "s3://b/a//b", "gs://b"]
        {
            let error = Location::open(address.as_ref(), None, &dirs).unwrap_err();
            assert_eq!(error.code(), "invalid_argument", "{address}");
            assert!(!format!("{error:?}").contains("SECRET"));
        }
    }
}
