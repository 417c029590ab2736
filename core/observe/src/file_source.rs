//! Runs operations on a file instead of a cluster. The work has its own thread, because it waits for a disk. The caller
//! receives progress, and stops the work by dropping its future.

pub mod fetch;
#[cfg(test)]
mod tests;

use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::SystemTime;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::concurrent::{BoxedOutput, spawn_blocking, unbox_output};
use etcdsh_base::error::{Error, ErrorInfo, Result};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::memory::TMPFS_MAGIC;
use etcdsh_base::report::Row;
use etcdsh_base::stream::RowStream;
use etcdsh_base::units::{ByteSize, quote_argument};
use etcdsh_base::wait::{self, PROGRESS_INTERVAL};
use etcdsh_client::rpc::name_revision_argument;
use etcdsh_storage::format::archive::{ArchiveKind, DatabaseFile};
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::encryption::Identities;
use etcdsh_storage::format::read_ahead::ReadControl;
use etcdsh_storage::format::snapshot_stats::read_applied_state;
use etcdsh_storage::format::storage_error::{self, FileLocation, StorageError, StorageFileError};
use etcdsh_storage::format::store::{open_store, open_unchecked};
use etcdsh_storage::format::wal;
use futures_util::future::LocalBoxFuture;

use crate::call::context::CallContext;
pub use crate::file_source::fetch::fetch_file;

/// The paths of the database in a data directory, and in its directory `member`.
const DATABASE_PATHS: [&str; 2] = ["member/snap/db", "snap/db"];

/// The name of a database that a leader sent, after the index of its last entry.
const RECEIVED_SUFFIX: &str = ".snap.db";

/// Finds the database: the file itself, or the one in a data directory. For a member's own database, it is the one that
/// etcd would start with.
///
/// # Errors
/// The directory is not a data directory, or cannot be read.
pub fn find_database(path: &Path) -> Result<PathBuf> {
    if !path.is_dir() {
        return Ok(find_received_database(path).unwrap_or_else(|| path.to_owned()));
    }

    for inside in DATABASE_PATHS.iter().map(|inside| path.join(inside)) {
        match inside.metadata() {
            Ok(_) => return Ok(find_received_database(&inside).unwrap_or(inside)),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
            Err(error) => {
                return Err(StorageError::new(FileLocation::for_file(&inside), StorageFileError::Read(error)).into());
            }
        }
    }
    Err(DatabaseNotFound { path: path.to_owned(), snapshot: find_snapshots(path).next() }.into())
}

/// Finds a database that a leader sent, if the member was killed before it replaced its own. etcd replaces it at the
/// next start. The WAL must have the snapshot, if the WAL is at its default path.
fn find_received_database(database: &Path) -> Option<PathBuf> {
    if !database.ends_with("db") {
        return None;
    }

    let directory = database.parent()?;
    let index = |name: &str| u64::from_str_radix(name.strip_suffix(RECEIVED_SUFFIX)?, 16).ok();
    let files = directory.read_dir().ok()?.flatten().map(|file| file.path());
    let received = files.filter_map(|file| Some((index(file.file_name()?.to_str()?)?, file)));
    let (newest, file) = received.max()?;

    let own = read_applied_state(&open_store(&database, Arc::default()).ok()?).ok()?.consistent_index.unwrap_or(0);
    let log = find_wal(database).and_then(|wal| wal::summarize_wal(&wal).ok());
    let is_known = log.is_none_or(|log| log.valid_snapshot().is_some_and(|snapshot| snapshot.index == newest));
    (newest > own && is_known).then_some(file)
}

/// Finds the WAL that belongs to a database, if both are at their default paths.
pub fn find_wal(database: &Path) -> Option<PathBuf> {
    let database = database.canonicalize().ok()?;
    let wal = database.parent()?.with_file_name("wal");
    let is_own = database.ends_with("snap/db") || database.to_str().is_some_and(|name| name.ends_with(RECEIVED_SUFFIX));
    (is_own && wal.is_dir()).then_some(wal)
}

/// The help for a WAL with entries that its database lacks.
pub const UNAPPLIED_HELP: &str = "a restore with etcdutl loses these requests; etcdsh's restores apply them, and \
    `data-dir repair DATA_DIR` writes a snapshot that has them. Never start this member beside members that have lost \
    their data";

/// Returns the help for a data directory with corrupt files.
pub fn suggest_repair(directory: &Path) -> String {
    format!(
        "run `data-dir repair {}`, or `member replace` if other members have a quorum",
        quote_argument(&directory.to_string_lossy())
    )
}

/// Describes a WAL with entries that its database lacks. etcd does not immediately record an entry that changed
/// nothing, such as a transaction whose comparison failed.
pub fn describe_unapplied(count: usize) -> String {
    format!(
        "the WAL has {count} write requests that are not applied to the database, though they may not change any data"
    )
}

/// Warns if the file is a member's own database, and its WAL has more entries. Errors are ignored here, because the
/// operation itself reports them.
pub async fn warn_of_unapplied(ctx: &CallContext<'_>, file: &Path) {
    let path = file.to_owned();
    let description = spawn_blocking(move || {
        let database = find_database(&path).ok()?;
        let wal = find_wal(&database)?;
        let applied = read_applied_state(&open_store(&database, Arc::default()).ok()?).ok()?;
        let count = wal::count_unapplied_writes(&wal, applied.consistent_index.unwrap_or(0)).ok()?;
        (count > 0).then(|| describe_unapplied(count))
    });

    if let Ok(Some(problem)) = description.await {
        ctx.send_event(&OperationEvent::Warning {
            message: format!("{}: {problem}; {}", file.display(), UNAPPLIED_HELP),
        });
    }
}

/// Stops the reading of a file when it is dropped.
#[derive(Default)]
pub struct StopOnDrop(Arc<ReadControl>);

impl StopOnDrop {
    /// Creates the control of a file with the settings of a call.
    fn new(ctx: &CallContext<'_>) -> Self {
        let skip_hash_check = ctx.file.as_ref().is_some_and(|file| file.skip_hash_check);
        StopOnDrop(Arc::new(ReadControl::new(skip_hash_check, skip_hash_check)))
    }

    /// Returns the control that is stopped.
    pub fn read_control(&self) -> Arc<ReadControl> {
        Arc::clone(&self.0)
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop_reading();
    }
}

/// Reads a file, and reports the progress. `argument` is the name of the argument with its path.
///
/// # Errors
/// The file cannot be read, or `work` failed.
pub async fn read_file<T: Send + 'static>(
    ctx: &CallContext<'_>,
    argument: &'static str,
    path: &Path,
    work: impl FnOnce(&BoltFile) -> storage_error::Result<T> + Send + 'static,
) -> Result<T> {
    create_from_file(ctx, argument, path, move |image| Ok(work(image)?)).await
}

/// Like [`read_file`], for work that creates files. Ctrl-C stops it, and the call returns after they were removed.
///
/// # Errors
/// The file cannot be read, or `work` failed.
pub async fn create_from_file<T: Send + 'static>(
    ctx: &CallContext<'_>,
    argument: &'static str,
    path: &Path,
    work: impl FnOnce(&BoltFile) -> Result<T> + Send + 'static,
) -> Result<T> {
    open_and_run(ctx, argument, path, open_store, work).await
}

/// Like [`read_file`], for a check that reports errors in the file. It accepts any bbolt database.
///
/// # Errors
/// The file cannot be read, or `work` failed.
pub async fn inspect_file<T: Send + 'static>(
    ctx: &CallContext<'_>,
    argument: &'static str,
    path: &Path,
    work: impl FnOnce(&BoltFile) -> storage_error::Result<T> + Send + 'static,
) -> Result<T> {
    open_and_run(ctx, argument, path, open_unchecked, move |image| Ok(work(image)?)).await
}

/// Runs work that opens its files itself, with a control that Ctrl-C stops. The progress is shown for the file `shown`.
///
/// # Errors
/// `work` failed.
pub async fn run_on_files<T: Send + 'static>(
    ctx: &CallContext<'_>,
    shown: &Path,
    work: impl FnOnce(Arc<ReadControl>) -> Result<T> + Send + 'static,
) -> Result<T> {
    let control = Arc::<ReadControl>::default();
    let own = Arc::clone(&control);
    let task = spawn_blocking(move || work(own));
    report_progress(ctx, &DatabaseFile::from(&shown), &control, task).await?
}

/// Opens a database file.
type OpenFn = fn(DatabaseFile, Arc<ReadControl>) -> storage_error::Result<BoltFile>;

/// Work on a file. Its types are hidden, so that opening the file and reporting the progress are compiled once.
type FileWork = Box<dyn FnOnce(&BoltFile) -> Result<BoxedOutput> + Send>;

async fn open_and_run<T: Send + 'static>(
    ctx: &CallContext<'_>,
    argument: &'static str,
    named_path: &Path,
    open: OpenFn,
    work: impl FnOnce(&BoltFile) -> Result<T> + Send + 'static,
) -> Result<T> {
    let work: FileWork = Box::new(move |image| Ok(Box::new(work(image)?)));
    unbox_output(run_file_work(ctx, argument, named_path, open, work).await?)
}

fn run_file_work<'a>(
    ctx: &'a CallContext<'_>,
    argument: &'static str,
    named_path: &'a Path,
    open: OpenFn,
    work: FileWork,
) -> LocalBoxFuture<'a, Result<BoxedOutput>> {
    Box::pin(async move {
        let file = locate_database(ctx, argument, named_path).await?;
        let stopping = StopOnDrop::new(ctx);
        let control = stopping.read_control();
        let shown = file.clone();
        let named_path = named_path.to_owned();

        let open_file = move || open(file, control).map_err(|problem| suggest_snapshot(&named_path, problem.into()));
        let task = spawn_blocking(move || work(&open_file()?));
        let result = report_progress(ctx, &shown, &stopping.0, task).await?;
        result.map_err(|error| add_argument(argument, error))
    })
}

/// Finds the database for an argument. It fetches an object, adds the keys to an encrypted file, and unpacks a
/// compressed one.
///
/// # Errors
/// The directory is not a data directory; the object cannot be fetched; no key matches; the archive is corrupt or too
/// large; or the disk is full.
pub fn locate_database<'a>(
    ctx: &'a CallContext<'_>,
    argument: &'static str,
    named_path: &'a Path,
) -> LocalBoxFuture<'a, Result<DatabaseFile>> {
    Box::pin(async move {
        if let Some(database) = ctx.unpacked.find_file(named_path) {
            return Ok(database);
        }

        let path = find_database(named_path).map_err(|error| error.for_argument(argument))?;
        let name_argument = |error: Error| add_argument(argument, error.with_renamed_argument("path", argument));
        let mut file = Box::pin(fetch_file(ctx, &path)).await.map_err(name_argument)?;

        if file.is_wrapped() {
            let identities = if file.needs_key() { ctx.load_identities()? } else { Identities::default() };
            let directory = ctx.caller_dirs().state.join("unpacked");
            let stopping = StopOnDrop::default();
            let wrapped = file.clone();
            let control = stopping.read_control();
            let unpacking = spawn_blocking(move || wrapped.unwrap_content(&identities, &directory, &control));
            let unpacked = report_progress(ctx, &file, &stopping.0, unpacking).await?;
            file = unpacked.map_err(name_argument)?;
        }

        if file.data_path() != path {
            ctx.unpacked.add_file(file.clone());
        }
        Ok(file)
    })
}

/// Returns the caller's directories for work with copies of a file. For an encrypted file, the state directory is on a
/// tmpfs.
///
/// # Errors
/// This host has no such directory.
pub fn choose_dirs_for_copies(ctx: &CallContext<'_>, file: &DatabaseFile) -> Result<CallerDirs> {
    let dirs = ctx.caller_dirs().clone();
    if !file.is_secret() {
        return Ok(dirs);
    }

    let user = rustix::process::geteuid().as_raw();
    let prepare = |parent: PathBuf| {
        let disk = rustix::fs::statfs(&parent).ok().filter(|disk| i128::from(disk.f_type) == TMPFS_MAGIC)?;
        let directory = parent.join(format!("etcdsh-{user}"));
        let _ = std::fs::DirBuilder::new().mode(0o700).create(&directory);
        // Any user can create that name first.
        let meta = directory.symlink_metadata().ok()?;
        let is_private = meta.is_dir() && meta.uid() == user && meta.mode() & 0o077 == 0;
        is_private.then_some((disk.f_bavail, directory))
    };

    let runtime = dirs.variables.read("XDG_RUNTIME_DIR").map(PathBuf::from);
    let largest = runtime.into_iter().chain(["/dev/shm".into()]).filter_map(prepare).max();
    let (_, state) = largest.ok_or_else(|| TmpfsMissing { path: file.path().to_owned() })?;
    Ok(CallerDirs { state, ..dirs })
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} is encrypted, and no in-memory file system is available for its decrypted copies", path.display())]
#[info(code = "no_memory_folder")]
#[help("mount a tmpfs at /dev/shm, or set XDG_RUNTIME_DIR to a directory on a tmpfs")]
struct TmpfsMissing {
    path: PathBuf,
}

/// Reports the progress of reading a file until `work` is done, and stops the reading on Ctrl-C.
async fn report_progress<T>(
    ctx: &CallContext<'_>,
    file: &DatabaseFile,
    control: &ReadControl,
    work: impl Future<Output = T>,
) -> T {
    let path = file.path();
    let what = format!("reading {}", file_name(path));
    let total = file.data_path().metadata().map_or(0, |meta| meta.len());

    let mut work = pin!(work);
    loop {
        tokio::select! {
            biased;
            done = &mut work => {
                if control.has_skipped_corruption() {
                    ctx.send_event(&OperationEvent::Warning { message: describe_skipped(path) });
                }
                return done;
            }
            () = ctx.cancel_token().cancelled(), if !control.is_stopped() => control.stop_reading(),
            () = wait::sleep(PROGRESS_INTERVAL) => {
                let done = ByteSize::new(control.bytes_read().min(total));
                ctx.send_event(&OperationEvent::Progress { what: what.clone(), done, total: Some(ByteSize::new(total)) });
            }
        }
    }
}

/// Describes a corrupt file of which some parts were skipped.
fn describe_skipped(path: &Path) -> String {
    format!(
        "{} is corrupt, and its unreadable parts were skipped; `snapshot verify` shows where they are",
        path.display()
    )
}

/// Adds the name of the argument to an error, unless the error has one or concerns the requested revision.
fn add_argument(argument: &'static str, error: Error) -> Error {
    match error.argument_name() {
        Some(_) => error,
        None => name_revision_argument(error).for_argument(argument),
    }
}

/// Receives rows while a file is read, and returns whether more are needed.
pub type RowHandler<'t, T> = &'t mut (dyn FnMut(Vec<T>) -> bool + Send);

/// Streams rows from a file. `argument` is the name of the argument with its path.
///
/// # Errors
/// An error before the first page of rows.
pub async fn stream_rows<T: Row + Send + 'static>(
    ctx: &CallContext<'_>,
    argument: &'static str,
    named_path: &Path,
    work: impl FnOnce(&BoltFile, RowHandler<'_, T>) -> Result<()> + Send + 'static,
) -> Result<RowStream<T>> {
    let file = locate_database(ctx, argument, named_path).await?;
    let stopping = StopOnDrop::new(ctx);
    let control = stopping.read_control();
    let shown = file.clone();
    let named_path = named_path.to_owned();

    let rows = ctx.stream_rows(move |pages| async move {
        let control = stopping.read_control();
        let open_file =
            move || open_store(file, control).map_err(|problem| suggest_snapshot(&named_path, problem.into()));
        let run_work = move || work(&open_file()?, &mut |page| pages.send_page_blocking(page));
        let result = spawn_blocking(run_work).await?;
        result.map_err(|error| add_argument(argument, error))
    });
    report_progress(ctx, &shown, &control, rows).await
}

fn file_name(path: &Path) -> String {
    let has_name = !path.starts_with("/proc/self/fd") && !path.starts_with("/dev/fd");
    match path.file_name() {
        Some(name) if has_name => name.to_string_lossy().into_owned(),
        _ => "the snapshot".to_owned(),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the directory {} contains no etcd database", path.display())]
#[info(code = "no_database")]
#[help(if path.join("changes").is_dir(), "the directory contains a continuous backup: add `--at TIME`, or pass a file that `backup list` shows")]
#[help(if let Some(snapshot) = snapshot, suggest_file(snapshot))]
#[help(if path.join("member/wal").is_dir(), suggest_repair(path))]
#[help("pass a snapshot file, or a data directory that contains member/snap/db")]
struct DatabaseNotFound {
    path: PathBuf,
    /// A snapshot in the directory.
    snapshot: Option<PathBuf>,
}

/// Finds the snapshots in a directory and its direct subdirectories, the newest first. Each file is opened only when it
/// is needed.
pub fn find_snapshots(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let mut files = Vec::new();
    for path in list_files(directory) {
        if path.is_dir() { files.extend(list_files(&path)) } else { files.push(path) }
    }

    files.sort_by_cached_key(|path| std::cmp::Reverse((modified_time(path), path.clone())));
    files.into_iter().filter(|path| is_snapshot(path))
}

/// Lists the files in a directory without symbolic links, such as one to the latest snapshot.
fn list_files(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| !path.is_symlink())
}

/// Returns the modification time of a file.
pub fn modified_time(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|meta| meta.modified()).ok()
}

/// Returns whether a file looks like a snapshot, without reading all of it. A database without a SHA-256 may be the
/// copy of a live one.
fn is_snapshot(path: &Path) -> bool {
    match ArchiveKind::detect_format(path) {
        None if path.to_str().is_some_and(|name| name.ends_with(".age") && !name.ends_with(".pb.gz.age")) => {
            DatabaseFile::from(&path).needs_key()
        }
        Some(kind) => kind.has_database(path),
        None => open_store(&path, Arc::default()).is_ok_and(|image| image.hash_offset().is_some()),
    }
}

/// Suggests the newest snapshot in a directory whose own database is unusable.
pub(crate) fn suggest_snapshot(directory: &Path, source: Error) -> Error {
    if !directory.is_dir() || source.code() == codes::FILE_IN_USE {
        return source;
    }
    match find_snapshots(directory).next() {
        Some(snapshot) => UnusableDataDir { path: directory.to_owned(), snapshot, source }.into(),
        None if source.code() == codes::FILE_UNREADABLE => source,
        None => source.with_help(&suggest_repair(directory)),
    }
}

/// Returns the help to pass a snapshot file instead of its directory.
pub fn suggest_file(snapshot: &Path) -> String {
    format!("pass the snapshot file: {}", snapshot.display())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot use the database in {}", path.display())]
#[info(code = source.code())]
#[help(suggest_file(snapshot))]
struct UnusableDataDir {
    path: PathBuf,
    snapshot: PathBuf,
    source: Error,
}
