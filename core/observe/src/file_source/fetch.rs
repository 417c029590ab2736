//! Local copies of objects in object storage. A database needs random access, so it is downloaded whole and unmodified:
//! an encrypted one stays encrypted. Later calls reuse the copy while the object is unchanged.

use std::fs::{DirBuilder, File, FileTimes, OpenOptions};
use std::io::{Read, Seek};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest::{Context as Digest, SHA256, digest};
use etcdsh_base::caller_dirs::split_bucket_url;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::file::{FileWriteError, check_free_space, random_suffix, to_hex};
use etcdsh_base::units::{ByteSize, quote_argument};
use etcdsh_base::wait::{self, PROGRESS_INTERVAL};
use etcdsh_client::location::{Location, StoredFile};
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::data_file::MIN_FREE_SPACE;

use crate::call::context::CallContext;

/// The time after its last use for which a copy is kept.
const MAX_AGE: Duration = Duration::from_secs(24 * 3600);
/// The size of all copies above which the least recently used are removed.
const MAX_TOTAL_SIZE: u64 = 4 << 30;

/// Returns a file with the bytes of a path or an object. A copy is not removed before the result is dropped.
///
/// # Errors
/// The object does not exist or cannot be fetched, or the disk is full.
pub async fn fetch_file(ctx: &CallContext<'_>, address: &Path) -> Result<DatabaseFile> {
    let Some((_, _, key)) = split_bucket_url(address) else { return Ok(DatabaseFile::from(&address)) };
    let whole = ctx.open_location(address)?;
    let (Some(directory), Some(name)) = (whole.parent(), key.trim_end_matches('/').rsplit('/').next()) else {
        return Err(report_missing(&whole).await?.into());
    };

    match ctx.run_cancellable(directory.find(name)).await? {
        Some(object) => fetch_object(ctx, &directory, &object).await,
        None => Err(ctx.run_cancellable(report_missing(&whole)).await?.into()),
    }
}

/// Like [`fetch_file`], for a file that a location has listed.
///
/// # Errors
/// The object cannot be fetched, or the disk is full.
pub async fn fetch_object(ctx: &CallContext<'_>, location: &Location, object: &StoredFile) -> Result<DatabaseFile> {
    let address = location.address().join(&object.name);
    let directory = ctx.caller_dirs().state.join("fetched");
    if !location.is_remote() {
        return Ok(DatabaseFile::from(&address));
    }

    let identity = format!("{} {} {}", address.display(), object.size, object.version);
    let path = directory.join(to_hex(digest(&SHA256, identity.as_bytes()).as_ref()));
    if let Some(file) = open_cached_copy(ctx, &path) {
        return Ok(DatabaseFile::from_copy(&address, path, file));
    }

    let failed = |source| FileWriteError::from_io("write to", &directory, source);
    DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(failed)?;
    remove_old_copies(&directory, MAX_TOTAL_SIZE.saturating_sub(object.size));
    let part = PartFile(directory.join(format!("{}.part", random_suffix())));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part.0).map_err(failed)?;
    let _ = file.lock_shared();

    let needed = object.size.saturating_add(MIN_FREE_SPACE.min(object.size));
    if check_free_space(&file, &directory, needed).is_err() {
        remove_old_copies(&directory, 0);
        let help = "objects are downloaded to this cache directory; free up space, or replace it with a symbolic \
                    link to another disk";
        check_free_space(&file, &directory, needed).map_err(|error| error.with_help(help))?;
    }

    ctx.run_cancellable(download(ctx, location, object, &mut file)).await?;
    // Corruption in transit would persist in the copy, and make a valid backup look corrupt.
    let differs = || ctx.run_cancellable(async { Ok(differs_from_metadata(location, &object.name, &part.0).await) });
    let mut is_corrupt = differs().await?;
    if is_corrupt {
        file.set_len(0).and_then(|()| file.rewind()).map_err(failed)?;
        ctx.run_cancellable(download(ctx, location, object, &mut file)).await?;
        is_corrupt = differs().await?;
    }

    file.sync_all().and_then(|()| std::fs::rename(&part.0, &path)).map_err(failed)?;
    let copy = DatabaseFile::from_copy(&address, path, file);
    if is_corrupt {
        copy.mark_corrupt();
    }
    Ok(copy)
}

/// Opens and locks a copy that is new enough for the call, and marks it as used.
fn open_cached_copy(ctx: &CallContext<'_>, path: &Path) -> Option<File> {
    let file = File::open(path).ok()?;
    let modified = file.metadata().ok()?.modified().ok()?;
    if ctx.fetched_after.get().is_some_and(|earliest| modified < *earliest) {
        return None;
    }

    // The lock keeps other calls from removing the copy. They may have done so just before.
    if file.lock_shared().is_ok() && !path.exists() {
        return None;
    }

    let _ = file.set_times(FileTimes::new().set_accessed(SystemTime::now()));
    Some(file)
}

/// The extensions of the snapshot of a backup. None begins with an earlier one.
pub const SNAPSHOT_ENDS: [&str; 4] = ["db.zst.age", "db.zst", "db.age", "db"];

/// Returns the part of a name that the snapshot of a backup shares with its metadata file.
pub fn strip_snapshot_end(name: &str) -> Option<&str> {
    SNAPSHOT_ENDS.iter().find_map(|end| name.strip_suffix(end)?.strip_suffix('.'))
}

/// Returns true if the object is a backup, and the SHA-256 in its metadata file differs from that of the copy.
async fn differs_from_metadata(location: &Location, name: &str, copy: &Path) -> bool {
    let Some(stem) = strip_snapshot_end(name) else { return false };
    let Ok(Some(metadata)) = location.read(&format!("{stem}.json"), 1 << 16).await else { return false };
    let metadata: serde_json::Value = serde_json::from_slice(&metadata).unwrap_or_default();
    let Some(expected) = metadata.get("sha256").and_then(|sum| sum.as_str()) else { return false };
    hash_file(copy).await.is_ok_and(|sum| sum != expected)
}

/// Computes the SHA-256 of a file, in hex.
pub async fn hash_file(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let (sender, result) = tokio::sync::oneshot::channel();

    tokio::task::spawn_blocking(move || {
        let mut sum = Digest::new(&SHA256);
        let mut chunk = vec![0; 1 << 20];
        // A caller that drops its future closes the channel, which ends the reading.
        let end = loop {
            match file.read(&mut chunk) {
                Ok(length @ 1..) if !sender.is_closed() => sum.update(chunk.get(..length).unwrap_or_default()),
                end => break end,
            }
        };
        sender.send(end.map(|_| to_hex(sum.finish().as_ref())))
    });
    result.await.map_err(std::io::Error::other)?
}

async fn download(ctx: &CallContext<'_>, location: &Location, object: &StoredFile, file: &mut File) -> Result<()> {
    let done = AtomicU64::new(0);
    let what = format!("downloading {}", object.name);
    let record = |bytes| done.store(bytes, Ordering::Relaxed);
    let mut work = pin!(location.download(&object.name, file, &record));

    loop {
        tokio::select! {
            biased;
            result = &mut work => return result,
            () = wait::sleep(PROGRESS_INTERVAL) => {
                let done = ByteSize::new(done.load(Ordering::Relaxed));
                let total = Some(ByteSize::new(object.size));
                ctx.send_event(&OperationEvent::Progress { what: what.clone(), done, total });
            }
        }
    }
}

/// An unfinished copy, which is removed when it is dropped.
struct PartFile(PathBuf);

impl Drop for PartFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Removes copies that are not in use: old ones, unfinished ones, and those beyond a total size.
fn remove_old_copies(directory: &Path, max_total: u64) {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut copies: Vec<_> = entries.filter_map(|entry| Some((entry.metadata().ok()?, entry.path()))).collect();
    copies.sort_by_key(|(meta, _)| std::cmp::Reverse(meta.accessed().ok()));

    let mut total = 0_u64;
    for (meta, path) in copies {
        total = total.saturating_add(meta.len());
        let is_old = meta.accessed().is_ok_and(|time| time.elapsed().is_ok_and(|age| age > MAX_AGE));
        let is_part = path.extension().is_some();
        // An empty part may not have its lock yet.
        let is_unwanted = meta.len() > 0 && (total > max_total || is_part);
        if (is_old || is_unwanted)
            && let Ok(file) = File::open(&path)
            && file.try_lock().is_ok()
        {
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Explains a URL that names no object. It may be a prefix with backups.
async fn report_missing(location: &Location) -> Result<ObjectNotFound> {
    let files = location.list().await?.files;
    let is_backup = |file: &&StoredFile| {
        let stem = strip_snapshot_end(&file.name);
        stem.is_some_and(|stem| {
            files.iter().any(|metadata| metadata.name.starts_with(stem) && metadata.name.ends_with(".json"))
        })
    };

    let newest = files.iter().filter(is_backup).max_by_key(|file| (file.modified, &file.name));
    let path = location.address().to_owned();
    Ok(ObjectNotFound { newest: newest.map(|file| path.join(&file.name)), path })
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the object {} does not exist", path.display())]
#[info(code = "object_not_found")]
#[help(if let Some(newest) = newest, "the URL is a backup location, and this command needs a single snapshot. `backup extract {} FILE` writes the newest state, which may be newer than the last snapshot, {}", quote_argument(&path.to_string_lossy()), newest.display())]
#[help("`backup list` shows the backups under a prefix")]
struct ObjectNotFound {
    path: PathBuf,
    newest: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_removed_by_age_and_size_unless_they_are_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let create = |name: &str, hours: u64| {
            std::fs::write(directory.path().join(name), [0; 10]).unwrap();
            let file = File::open(directory.path().join(name)).unwrap();
            file.set_times(FileTimes::new().set_accessed(SystemTime::now() - Duration::from_secs(hours * 3600)))
                .unwrap();
            file
        };
        let names = [("new", 0), ("recent", 1), ("killed.part", 2), ("beyond", 3), ("old", 30), ("used", 40)];
        let files = names.map(|(name, hours)| create(name, hours));
        files[5].lock_shared().unwrap();
        let left = |max_total| {
            remove_old_copies(directory.path(), max_total);
            names.iter().map(|(name, _)| *name).filter(|name| directory.path().join(name).exists()).collect::<Vec<_>>()
        };
        assert_eq!(left(1000), ["new", "recent", "beyond", "used"]);
        assert_eq!(left(20), ["new", "recent", "used"]);
    }
}
