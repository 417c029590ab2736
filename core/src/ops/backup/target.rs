//! Adds a backup to a folder or a store, from a cluster or from a local file, plain or encrypted.
//!
//! A check needs the whole plain snapshot in a file. Unless that file is the backup itself, it has no name, so that no kill leaves it
//! behind. The upload follows the file while it grows, and is completed after the check.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};

use aws_lc_rs::digest::{Context as Digest, SHA256};
use chrono::{DateTime, Utc};
use futures_util::future::{join, try_join};

use super::bucket::file_name;
use super::folder::{
    BackupFile, BackupFileName, BackupFolderError, BackupFolderLock, BackupMetadata, PendingBackup, choose_tagged_name,
    is_gone, note_path,
};
use crate::change::actions::save_snapshot::save_from_member;
use crate::codes;
use crate::file::{FileWriteError, NewFile, io_error_code, random_suffix, to_hex};
use crate::format::archive::DatabaseFile;
use crate::format::check::check_file;
use crate::format::encryption::{Recipients, is_key};
use crate::format::history_digest::HistoryDigest;
use crate::location::{Location, Upload};
use crate::ops::prelude::*;

/// The bytes that are read and passed on at a time.
const CHUNK_SIZE: usize = 256 << 10;
/// The longest pause before a growing file is read again.
const GROWTH_PAUSE: Duration = Duration::from_millis(5);

/// Returns the given keys, or those of the profile.
///
/// # Errors
/// A key is invalid, or its file cannot be read.
pub(crate) fn choose_recipients(ctx: &CallContext<'_>, given: &[String]) -> Result<Recipients> {
    let keys = if given.is_empty() { &ctx.require_settings()?.encrypt_to } else { given };
    let resolve = |key: &String| {
        if is_key(key) { key.clone() } else { ctx.caller_dirs().cwd.join(key).to_string_lossy().into_owned() }
    };
    Recipients::parse(&keys.iter().map(resolve).collect::<Vec<_>>()).map_err(|error| error.for_argument("encrypt_to"))
}

/// Creates a file in the state folder that has no name. It ends with its last handle.
///
/// # Errors
/// The state folder cannot be written.
pub(crate) fn create_unnamed_file(ctx: &CallContext<'_>) -> Result<File> {
    let folder = &ctx.caller_dirs().state;
    let path = folder.join(format!(".backup.tmp-{}", random_suffix()));
    let create = || {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        std::fs::remove_file(&path).map(|()| file)
    };
    create().map_err(|error| explain_work_file(ctx, FileWriteError::from_io("write to", folder, error).into()))
}

/// Explains why the state folder is used, if writing to it failed.
fn explain_work_file(ctx: &CallContext<'_>, source: Error) -> Error {
    match source.code() {
        codes::DISK_FULL | codes::FILE_FAILED => {
            WorkFileFailed { folder: ctx.caller_dirs().state.clone(), source }.into()
        }
        _ => source,
    }
}

/// Returns a path by which this process opens a file again, also one without a name.
pub(crate) fn find_handle_path(file: &File) -> PathBuf {
    Path::new(if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" }).join(file.as_raw_fd().to_string())
}

/// Creates the file for a plain snapshot, and opens it. Without /proc it needs a name, and a later call removes it after a kill.
pub(super) fn create_work_file(ctx: &CallContext<'_>) -> Result<(DatabaseFile, File)> {
    let (unnamed, state) = (create_unnamed_file(ctx)?, &ctx.caller_dirs().state);
    let work = match find_handle_path(&unnamed) {
        path if path.exists() => DatabaseFile::from_copy(state, path, unnamed),
        _ => DatabaseFile::create_temporary(state, &state.join("unpacked"), false)?,
    };
    let file = OpenOptions::new().read(true).write(true).open(work.data_path());
    Ok((work, file.map_err(|source| FileWriteError::from_io("write to", state, source))?))
}

/// Reads a snapshot beside an upload or a watch, which need memory too.
pub(super) async fn read_in_little_memory<T: Send + 'static>(
    ctx: &CallContext<'_>,
    path: &Path,
    work: impl FnOnce(&BoltFile) -> Result<T> + Send + 'static,
) -> Result<T> {
    let work = |image: &BoltFile| {
        image.read_control().save_memory();
        work(image)
    };
    file_source::create_from_file(ctx, "folder", path, work).await
}

/// A local file with the note that describes it.
pub(crate) struct CheckedSnapshot {
    pub(crate) note: BackupMetadata,
    path: PathBuf,
    /// The backup whose name its copies take, as far as they can.
    pub(super) origin: Option<PathBuf>,
    _work: Option<DatabaseFile>,
}

impl CheckedSnapshot {
    /// Checks a snapshot. Its time, cluster and member are those of `origin`.
    ///
    /// # Errors
    /// The file cannot be read. Damage is no error: the note says it.
    pub(crate) async fn check(ctx: &CallContext<'_>, path: &Path, origin: BackupMetadata) -> Result<Self> {
        let checked = read_in_little_memory(ctx, path, |image| Ok(check_file(image)?)).await?;
        let size = path.metadata().map_err(|source| BackupFolderError::from_io("read", path, source))?.len();
        let (revision, hash, total_keys) = match &checked.stats {
            // The rows of the last deletions may be compacted. A revision that is too low would look like lost data.
            Some(stats) => (Revision(checked.span.newest_revision()), stats.hash, stats.keys),
            None => (origin.revision, 0, 0),
        };
        let note = BackupMetadata {
            version: escape_word(checked.records.applied.detect_storage_version()),
            revision,
            raft_index: checked.records.applied.consistent_index,
            size: ByteSize::new(size).0,
            hash,
            total_keys,
            verified: checked.is_valid() && checked.stats.is_some(),
            sha256: checked.file_sha256,
            plain_sha256: None,
            history: None,
            ..origin
        };
        Ok(CheckedSnapshot { note, path: path.to_owned(), origin: None, _work: None })
    }

    /// Takes an existing backup, with its bytes in a local file. They are held against the note while they are sent.
    pub(super) fn from_backup(backup: &BackupFile, path: &Path) -> Self {
        let (note, origin) = (backup.note.clone(), Some(backup.path.clone()));
        CheckedSnapshot { note, path: path.to_owned(), origin, _work: None }
    }

    /// Returns the path of the local file, which is valid as long as this value.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

/// A folder or a store that takes backups of one cluster.
pub(crate) struct BackupTarget {
    pub(super) address: PathBuf,
    pub(super) location: Location,
    /// None for a store.
    pub(super) lock: Option<BackupFolderLock>,
    cluster_id: ClusterId,
    recipients: Recipients,
}

/// The name of a backup that is being added.
enum ReservedName {
    /// In a folder, where the snapshot gets its name last.
    Pending(PendingBackup),
    /// The final name. The note follows it.
    Final(String),
}

impl BackupTarget {
    /// Opens an address. A folder is created and locked, and what killed runs have left in it is removed.
    ///
    /// # Errors
    /// The address is invalid, the folder cannot be written, or another run uses it.
    pub(crate) fn open(
        ctx: &CallContext<'_>,
        address: &Path,
        cluster_id: ClusterId,
        recipients: &Recipients,
    ) -> Result<Self> {
        crate::allocator::return_freed_memory();
        let location = ctx.open_location(address)?;
        let lock = if location.is_remote() { None } else { Some(lock_dir(ctx, address, cluster_id)?) };
        Ok(BackupTarget { address: address.to_owned(), location, lock, cluster_id, recipients: recipients.clone() })
    }

    /// Returns the lock, if later runs can read the backups here in place.
    fn find_plain_dir(&self) -> Option<&BackupFolderLock> {
        self.lock.as_ref().filter(|_| self.recipients.is_empty())
    }

    /// Saves and checks a snapshot of the cluster, and adds it. A damaged one is kept only in a folder, without encryption.
    ///
    /// # Errors
    /// The snapshot cannot be saved or stored, or the call was interrupted.
    pub(crate) async fn save_from_cluster(
        &self,
        ctx: &CallContext<'_>,
        view: &ClusterView,
        member: Option<&MemberRef>,
    ) -> Result<(BackupFile, CheckedSnapshot)> {
        let (backup, snapshot) = match self.find_plain_dir() {
            Some(lock) => ctx.run_cancellable(save_in_place(ctx, view, member, lock)).await?,
            None => self.save_and_send(ctx, view, member).await?,
        };
        super::record_dir(ctx.caller_dirs(), self.cluster_id, &self.address);
        let origin = Some(backup.path.clone());
        Ok((backup, CheckedSnapshot { origin, ..snapshot }))
    }

    async fn save_and_send(
        &self,
        ctx: &CallContext<'_>,
        view: &ClusterView,
        member: Option<&MemberRef>,
    ) -> Result<(BackupFile, CheckedSnapshot)> {
        let (work, file) = create_work_file(ctx)?;
        let (path, (finished, is_finished)) = (work.data_path().to_owned(), std::sync::mpsc::channel());
        let save = async {
            let new = NewFile::for_unnamed(&file, &ctx.caller_dirs().state)?;
            let origin =
                receive_snapshot(ctx, view, new, member).await.map_err(|error| explain_work_file(ctx, error))?;
            let _ = finished.send(());
            let (checked, history) = join(CheckedSnapshot::check(ctx, &path, origin), read_history(ctx, &path)).await;
            match checked?.note {
                note if note.verified => Ok(BackupMetadata { history: Some(history?), ..note }),
                note => Err(BackupTargetError::SnapshotCorrupt { member: note.member }.into()),
            }
        };
        let name = self.reserve_name(Utc::now(), None, !self.recipients.is_empty())?;
        let (backup, note) = self.send(ctx, name, (&path, is_finished), &self.recipients, save).await?;
        Ok((backup, CheckedSnapshot { note, path, origin: None, _work: Some(work) }))
    }

    /// Adds a local file as a backup. One that is encrypted already stays as it is.
    ///
    /// # Errors
    /// The file is damaged or differs from its note, it cannot be stored, or the call was interrupted.
    pub(crate) async fn add_snapshot(&self, ctx: &CallContext<'_>, snapshot: &CheckedSnapshot) -> Result<BackupFile> {
        let CheckedSnapshot { note, path, origin, .. } = snapshot;
        if !note.verified {
            return Err(BackupTargetError::SnapshotCorrupt { member: note.member.clone() }.into());
        }
        let no_keys = Recipients::default();
        let recipients = if note.is_encrypted() { &no_keys } else { &self.recipients };
        let origin = origin.as_deref().map(file_name);
        let name = self.reserve_name(note.time, origin.as_deref(), note.is_encrypted() || !recipients.is_empty())?;
        if let ReservedName::Final(name) = &name
            && BackupFileName::parse(name).is_none()
        {
            ctx.run_cancellable(self.check_name_is_free(name)).await?;
        }
        let (finished, is_finished): (Sender<()>, _) = std::sync::mpsc::channel();
        let describe = async {
            let _ = finished.send(());
            let lacks_history = note.history.is_none() && !note.is_encrypted() && self.find_plain_dir().is_none();
            // A file that cannot be read is reported by its SHA-256.
            let history = if lacks_history { read_history(ctx, path).await.ok() } else { note.history.clone() };
            Ok(BackupMetadata { history, ..note.clone() })
        };
        let (backup, _) = self.send(ctx, name, (path, is_finished), recipients, describe).await?;
        super::record_dir(ctx.caller_dirs(), self.cluster_id, &self.address);
        Ok(backup)
    }

    /// Chooses the name of a new backup, or of a copy of the file `origin`.
    fn reserve_name(&self, time: DateTime<Utc>, origin: Option<&str>, is_encrypted: bool) -> Result<ReservedName> {
        let parsed = origin.and_then(BackupFileName::parse);
        let end = if is_encrypted { "db.age" } else { "db" };
        if let (Some(renamed), None) = (origin, parsed) {
            let stem = renamed.trim_end_matches(".age").trim_end_matches(".db");
            return Ok(ReservedName::Final(format!("{stem}.{end}")));
        }
        let time = parsed.map_or(time, |name| name.time);
        // The same name must always mean the same bytes, and each encryption gives other ones.
        let is_free = |name: &&str| self.lock.is_none() || is_gone(&note_path(&self.address.join(name)));
        let same = origin.filter(|_| parsed.is_some_and(|name| name.is_tagged && name.end == end)).filter(is_free);
        let name = same.map_or_else(|| choose_tagged_name(self.cluster_id, time, end), str::to_owned);
        Ok(match &self.lock {
            None => ReservedName::Final(name),
            Some(lock) if is_encrypted => ReservedName::Pending(lock.start_named_backup(&name)?),
            Some(lock) => ReservedName::Pending(lock.start_backup(time)?),
        })
    }

    async fn check_name_is_free(&self, name: &str) -> Result<()> {
        for name in [name.to_owned(), file_name(&note_path(name.as_ref()))] {
            if self.location.find(&name).await?.is_some() {
                return Err(BackupTargetError::NameTaken { path: self.address.join(name) }.into());
            }
        }
        Ok(())
    }

    /// Sends a file while `describe` makes its note, and then commits both. Returns the backup, and the note of the local file.
    async fn send(
        &self,
        ctx: &CallContext<'_>,
        name: ReservedName,
        (path, is_finished): (&Path, Receiver<()>),
        recipients: &Recipients,
        describe: impl Future<Output = Result<BackupMetadata>>,
    ) -> Result<(BackupFile, BackupMetadata)> {
        let file = File::open(path).map_err(|source| BackupFolderError::from_io("read", path, source))?;
        let upload_name = match &name {
            ReservedName::Pending(pending) => file_name(pending.snapshot_path()),
            ReservedName::Final(name) => name.clone(),
        };
        let mut upload = ctx.run_cancellable(self.location.start_upload(&upload_name)).await?;
        let (is_described, source) = (std::cell::Cell::new(false), GrowingFile { file, is_finished });
        let describe = async { describe.await.inspect(|_| is_described.set(true)) };
        let sending = send_chunks(ctx, source, recipients.clone(), &mut upload, &is_described);
        let sent = ctx.run_cancellable(try_join(describe, sending)).await.and_then(|(note, sums)| {
            if sums.read == note.sha256 { Ok((note, sums)) } else { Err(BackupTargetError::Changed.into()) }
        });
        let (local, sums) = match sent {
            Ok(sent) => sent,
            Err(error) => {
                upload.abort().await;
                return Err(error);
            }
        };
        let size = ByteSize::new(ctx.run_cancellable(upload.finish()).await?).0;
        let note = match sums.encrypted {
            Some(sha256) => BackupMetadata { size, sha256, plain_sha256: Some(sums.read), ..local.clone() },
            None => BackupMetadata { size, ..local.clone() },
        };
        let backup = match (name, &self.lock) {
            (ReservedName::Pending(pending), Some(lock)) => pending.commit(lock, note)?,
            _ => ctx.run_cancellable(self.write_note(&upload_name, note)).await?,
        };
        Ok((backup, local))
    }

    /// Writes the note of a stored snapshot. After an error the note may be there, so the snapshot stays.
    async fn write_note(&self, name: &str, note: BackupMetadata) -> Result<BackupFile> {
        let (path, text) = (self.address.join(name), note.to_text().map_err(Error::internal)?);
        if !self.location.create(&file_name(&note_path(&path)), text.into_bytes()).await? {
            return Err(BackupTargetError::NameTaken { path: note_path(&path) }.into());
        }
        // Stores date an object by the start of its upload. So another run may have taken a slow one for abandoned.
        match self.location.find(name).await? {
            Some(stored) if ByteSize::new(stored.size).0 == note.size => Ok(BackupFile { path, note }),
            _ => Err(BackupTargetError::Vanished { path }.into()),
        }
    }
}

/// Locks a folder, and removes what killed runs have left.
fn lock_dir(ctx: &CallContext<'_>, folder: &Path, cluster_id: ClusterId) -> Result<BackupFolderLock> {
    let lock = BackupFolderLock::acquire(folder, cluster_id)?;
    let warn = |message: String| ctx.send_event(&OperationEvent::Warning { message });
    if !lock.is_locked() {
        warn(format!(
            "{} cannot be locked: do not start another `backup run` for it at the same time",
            folder.display()
        ));
    }
    for (name, removed) in lock.remove_leftovers()? {
        warn(match removed {
            Ok(()) => format!("removed {name}, left by a killed run"),
            Err(error) => format!("could not remove {name}, left by a killed run: {}", error.to_single_line()),
        });
    }
    Ok(lock)
}

/// Saves and checks a snapshot in the folder that keeps it.
async fn save_in_place(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    member: Option<&MemberRef>,
    lock: &BackupFolderLock,
) -> Result<(BackupFile, CheckedSnapshot)> {
    let pending = lock.start_backup(Utc::now())?;
    let origin = async { receive_snapshot(ctx, view, NewFile::create(pending.snapshot_path(), false)?, member).await };
    let origin = origin.await.map_err(|error| error.with_renamed_argument("path", "folder"))?;
    let snapshot = CheckedSnapshot::check(ctx, pending.snapshot_path(), origin).await?;
    let backup = pending.commit(lock, snapshot.note.clone())?;
    let path = backup.path.clone();
    Ok((backup, CheckedSnapshot { path, ..snapshot }))
}

/// Saves a snapshot to a file, and returns a note with its time and origin.
async fn receive_snapshot(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    file: NewFile,
    member: Option<&MemberRef>,
) -> Result<BackupMetadata> {
    let saved = save_from_member(ctx, view, file, member).await?;
    let etcd = view.get(saved.member_id).and_then(|member| member.known_status()).map(|status| status.version.clone());
    Ok(BackupMetadata {
        member_id: saved.member_id,
        member: saved.member,
        etcd: escape_word(&etcd.unwrap_or_default()),
        revision: saved.revision,
        // The snapshot may have writes from after the request. A restore to a point in time must not include later data.
        ..BackupMetadata::for_planned_backup(view.cluster_id, Utc::now())
    })
}

async fn read_history(ctx: &CallContext<'_>, path: &Path) -> Result<HistoryDigest> {
    file_source::read_file(ctx, "folder", path, HistoryDigest::read).await
}

/// A file that may still be written. A message says that it is complete, and a closed channel that it never will be.
struct GrowingFile {
    file: File,
    is_finished: Receiver<()>,
}

impl GrowingFile {
    /// Copies the whole file, and returns its SHA-256.
    fn copy_to(&self, output: &mut impl Write) -> io::Result<String> {
        let (mut chunk, mut offset, mut is_whole) = (vec![0; CHUNK_SIZE], 0, false);
        let mut sum = Digest::new(&SHA256);
        loop {
            let length = self.file.read_at(&mut chunk, offset)?;
            match chunk.get(..length).unwrap_or_default() {
                [] if is_whole => return Ok(to_hex(sum.finish().as_ref())),
                [] => match self.is_finished.recv_timeout(GROWTH_PAUSE) {
                    Err(RecvTimeoutError::Disconnected) => return Err(io::ErrorKind::UnexpectedEof.into()),
                    waited => is_whole = waited.is_ok(),
                },
                bytes => {
                    sum.update(bytes);
                    output.write_all(bytes)?;
                    offset += length as u64;
                }
            }
        }
    }
}

/// Passes bytes from a thread to an upload, and hashes them if they are encrypted.
struct ChunkSender {
    chunks: tokio::sync::mpsc::Sender<Vec<u8>>,
    sum: Option<Digest>,
}

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.sum.iter_mut().for_each(|sum| sum.update(bytes));
        self.chunks.blocking_send(bytes.to_vec()).map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The SHA-256 of a file, and of its encrypted form, in hex.
struct SentSums {
    read: String,
    encrypted: Option<String>,
}

fn encode_file(source: &GrowingFile, recipients: &Recipients, mut output: ChunkSender) -> Result<SentSums> {
    let failed = BackupTargetError::Unreadable;
    if recipients.is_empty() {
        return Ok(SentSums { read: source.copy_to(&mut output).map_err(failed)?, encrypted: None });
    }
    output.sum = Some(Digest::new(&SHA256));
    let mut writer = recipients.encrypt(BufWriter::with_capacity(CHUNK_SIZE, &mut output)).map_err(failed)?;
    let read = source.copy_to(&mut writer).map_err(failed)?;
    writer.finish().and_then(|mut rest| rest.flush()).map_err(failed)?;
    Ok(SentSums { read, encrypted: output.sum.map(|sum| to_hex(sum.finish().as_ref())) })
}

/// Writes a file to an upload. Its progress is shown when `is_alone` is set: before that, the snapshot and its check have the line.
async fn send_chunks(
    ctx: &CallContext<'_>,
    source: GrowingFile,
    recipients: Recipients,
    upload: &mut Upload,
    is_alone: &std::cell::Cell<bool>,
) -> Result<SentSums> {
    let file = source.file.try_clone().map_err(BackupTargetError::Unreadable)?;
    let (chunks, mut received) = tokio::sync::mpsc::channel(2);
    let reader =
        tokio::task::spawn_blocking(move || encode_file(&source, &recipients, ChunkSender { chunks, sum: None }));
    let (mut done, mut reported) = (0, Instant::now());
    while let Some(chunk) = received.recv().await {
        upload.write(&chunk).await?;
        done += chunk.len() as u64;
        if is_alone.get() && reported.elapsed() >= file_source::PROGRESS_INTERVAL {
            let total = file.metadata().ok().map(|meta| ByteSize::new(meta.len().max(done)));
            ctx.send_event(&OperationEvent::Progress { what: "upload".to_owned(), done: ByteSize::new(done), total });
            reported = Instant::now();
        }
    }
    reader.await.map_err(Error::internal)?
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot keep the snapshot in {} while it is checked and sent", folder.display())]
#[info(code = source.code())]
#[help(
    "no backup was saved. Make room there for one snapshot, or set XDG_STATE_HOME to a writable folder on a larger disk"
)]
struct WorkFileFailed {
    folder: PathBuf,
    source: Error,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
pub(super) enum BackupTargetError {
    #[error("the snapshot of {member} is damaged, so it was not stored, and no backup was deleted")]
    #[info(code = "backup_unsound")]
    #[help("save a backup from another member with `--member`, and compare the members with `hash`")]
    SnapshotCorrupt { member: String },
    #[error("the file does not have the SHA-256 of its note")]
    #[info(code = "backup_changed")]
    #[help("it was not copied; `backup list --check` shows which backups are damaged")]
    Changed,
    #[error("cannot read the local snapshot")]
    #[info(code = io_error_code(_0))]
    #[help("no backup was saved; check the disk of this machine")]
    Unreadable(#[source] io::Error),
    #[error("{} already exists, and is not part of this backup", path.display())]
    #[info(code = "file_exists")]
    #[help("rename or delete that file, and run the command again")]
    NameTaken { path: PathBuf },
    #[error("{} was deleted or replaced while it was saved", path.display())]
    #[info(code = "backup_changed", retryable)]
    #[help("run the command again, and check what else deletes there, such as another job or a rule of the bucket")]
    Vanished { path: PathBuf },
}
