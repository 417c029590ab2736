//! Adds a backup to a directory or a bucket, from a cluster or from a local file, and compresses or encrypts it.
//!
//! A check needs the whole plain snapshot in a file. Unless that file is the backup itself, it has no name, so that no
//! kill leaves it behind; for an encrypted base snapshot it is in memory, if it fits. The upload follows the file while
//! it grows, and is completed after the check.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};

use chrono::{DateTime, Utc};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::file::{FileWriteError, NewFile, SavedFileInfo, io_error_code, random_suffix};
use etcdsh_base::member::MemberRef;
use etcdsh_base::units::escape_word;
use etcdsh_observe::file_source::fetch::strip_snapshot_end;
use etcdsh_observe::snapshot::save_from_member;
use etcdsh_observe::{ClusterView, file_source};
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::check::{check_file, check_saved_file};
use etcdsh_storage::format::encryption::{Recipients, is_key};
use etcdsh_storage::format::history_digest::HistoryDigest;
use etcdsh_storage::format::snapshot_stats::{read_applied_state, read_revision_range};
use futures_util::future::{join3, try_join};

use super::prelude::*;
use crate::directory::{BackupDirError, BackupDirLock, BackupJob, PendingBackup, is_gone};
use crate::hints::record_location;
use crate::identity::HistoryFinder;
use crate::metadata::{
    BackupFile, BackupFileName, BackupMetadata, choose_snapshot_end, choose_tagged_name, file_name, metadata_path,
};
use crate::upload::{FileSum, GrowingFile, SnapshotEncoding, send_chunks};

/// Returns the given keys, or those of the profile.
///
/// # Errors
/// A key is invalid, or its file cannot be read.
pub fn choose_recipients(ctx: &CallContext<'_>, given: &[String]) -> Result<Recipients> {
    parse_recipients(ctx, if given.is_empty() { &ctx.require_settings()?.encrypt_to } else { given })
}

pub(crate) fn parse_recipients(ctx: &CallContext<'_>, keys: &[String]) -> Result<Recipients> {
    let resolve = |key: &String| {
        if is_key(key) { key.clone() } else { ctx.caller_dirs().cwd.join(key).to_string_lossy().into_owned() }
    };
    Recipients::parse(&keys.iter().map(resolve).collect::<Vec<_>>()).map_err(|error| error.for_argument("encrypt_to"))
}

/// Creates a file that has no name. It is removed with its last handle.
pub(crate) fn create_unnamed_file_in(directory: &Path) -> io::Result<File> {
    let path = directory.join(format!(".backup.tmp-{}", random_suffix()));
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

/// Creates a file without a name in the state directory.
///
/// # Errors
/// The state directory cannot be written.
pub(crate) fn create_unnamed_file(dirs: &CallerDirs) -> Result<File> {
    Ok(create_unnamed_file_in(&dirs.state).map_err(|error| FileWriteError::from_io("write to", &dirs.state, error))?)
}

/// Explains why the state directory is used, if writing to it failed.
fn explain_work_file(ctx: &CallContext<'_>, source: Error) -> Error {
    match source.code() {
        codes::DISK_FULL | codes::FILE_FAILED => {
            WorkFileFailed { directory: ctx.caller_dirs().state.clone(), source }.into()
        }
        _ => source,
    }
}

/// Creates the file for a plain snapshot, and opens it. Without /proc it needs a name, and a later call removes it
/// after a kill.
pub(crate) fn create_work_file(ctx: &CallContext<'_>, in_memory: bool) -> Result<(DatabaseFile, File)> {
    let state = &ctx.caller_dirs().state;
    let work = if in_memory {
        DatabaseFile::create_in_memory(state)?
    } else {
        let unnamed = create_unnamed_file(ctx.caller_dirs()).map_err(|error| explain_work_file(ctx, error))?;
        let handles = Path::new(if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" });
        let path = handles.join(unnamed.as_raw_fd().to_string());
        if path.exists() {
            DatabaseFile::from_copy(state, path, unnamed)
        } else {
            DatabaseFile::create_temporary(state, &state.join("unpacked"), false)?
        }
    };

    let file = OpenOptions::new().read(true).write(true).open(work.data_path());
    Ok((work, file.map_err(|source| FileWriteError::from_io("write to", state, source))?))
}

/// Returns true if a file takes at most a quarter of the memory that the host has available, and of each limit of this
/// process's control groups. The host may be that of a member.
fn fits_in_memory(size: i64) -> bool {
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let memory = read("/proc/meminfo".as_ref());
    let available = memory
        .lines()
        .find_map(|line| line.strip_prefix("MemAvailable:")?.trim().strip_suffix(" kB")?.parse::<i64>().ok());

    let Some(kilobytes) = available else { return false };

    let mut limit = kilobytes.saturating_mul(1024);
    let groups = read("/proc/self/cgroup".as_ref());
    let own_groups = groups.lines().filter_map(|line| line.splitn(3, ':').nth(2));
    for group in own_groups.flat_map(|group| Path::new(group).ancestors()) {
        let v2_file = format!("/sys/fs/cgroup{}/memory.max", group.display());
        let v1_file = format!("/sys/fs/cgroup/memory{}/memory.limit_in_bytes", group.display());
        for file in [v2_file, v1_file] {
            if let Ok(bytes) = read(file.as_ref()).trim().parse::<i64>() {
                limit = limit.min(bytes);
            }
        }
    }
    size <= limit / 4
}

/// A local file with the metadata that describes it.
pub struct CheckedSnapshot {
    pub metadata: BackupMetadata,
    path: PathBuf,
    /// The backup whose name its copies take, as far as they can.
    origin: Option<PathBuf>,
    _work: Option<DatabaseFile>,
}

impl CheckedSnapshot {
    /// Checks a new snapshot, and finds its history. Its time, cluster and member are those of `origin`.
    ///
    /// # Errors
    /// The file cannot be read. Corruption is no error: the metadata records it.
    pub(crate) async fn check(
        ctx: &CallContext<'_>,
        path: &Path,
        written: Option<SavedFileInfo>,
        origin: BackupMetadata,
        finder: &HistoryFinder<'_>,
    ) -> Result<Self> {
        let identify = async {
            let read =
                |image: &BoltFile| Ok(read_revision_range(image, &read_applied_state(image)?)?.newest_revision());
            let revision = file_source::read_file(ctx, "folder", path, read).await.map_or(origin.revision, Revision);
            finder.identify_snapshot(ctx, path, (origin.timestamp(), revision)).await
        };
        let check = file_source::read_file(ctx, "folder", path, move |image| match &written {
            Some(written) => check_saved_file(image, written),
            None => check_file(image),
        });
        let (checked, history, lineage) = join3(check, read_history(ctx, path), identify).await;
        let checked = checked?;
        let size = path.metadata().map_err(|source| BackupDirError::from_io("read", path, source))?.len();

        let lost_revisions = checked.describe_lost_revisions(&origin.member);
        let lacks_revisions = lost_revisions.is_some();
        if let Some(warning) = lost_revisions {
            ctx.warn(warning);
        }
        if let Some(product) = checked.stats.rancher {
            ctx.notify(product.describe_token());
        }

        let verified = checked.is_valid();
        let metadata = BackupMetadata {
            version: escape_word(checked.records.applied.detect_storage_version()),
            // The rows of the last deletions may be compacted. A revision that is too low would look like lost data.
            revision: Revision(checked.span.newest_revision()),
            raft_index: checked.records.applied.consistent_index,
            size: ByteSize::new(size).0,
            hash: checked.stats.hash,
            total_keys: checked.stats.keys,
            verified,
            lacks_revisions,
            sha256: checked.file_sha256,
            plain_sha256: None,
            history: if verified { Some(history?) } else { None },
            lineage: if verified { Some(lineage) } else { None },
            ..origin
        };
        Ok(CheckedSnapshot { metadata, path: path.to_owned(), origin: None, _work: None })
    }

    /// Takes an existing backup, with its bytes in a local file. They are compared with the metadata while they are
    /// sent.
    pub(crate) fn from_backup(backup: &BackupFile, path: &Path) -> Self {
        let metadata = backup.metadata.clone();
        let origin = Some(backup.path.clone());
        CheckedSnapshot { metadata, path: path.to_owned(), origin, _work: None }
    }

    /// Lets its copy get a name of its own, because another copy may have the original one.
    pub(crate) fn drop_name(&mut self) {
        self.origin = None;
    }

    /// Returns the path of the local file, which is valid as long as this value.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// A cluster, and the member to read a snapshot from.
pub type SnapshotSource<'s> = (&'s ClusterView, Option<&'s MemberRef>);

/// A repository that takes backups of one cluster.
pub struct BackupTarget<'t> {
    pub(crate) repository: &'t BackupRepository,
    /// None for a bucket.
    pub(crate) lock: Option<BackupDirLock>,
    cluster_id: ClusterId,
    encoding: SnapshotEncoding,
    job: BackupJob,
}

/// The name of a backup that is being added.
enum ReservedName {
    /// In a directory, where the snapshot gets its name last.
    Pending(PendingBackup),
    /// The final name. The metadata file follows it.
    Final(String),
}

impl<'t> BackupTarget<'t> {
    /// Prepares a repository. A directory is created and locked, and what killed runs have left in it is removed.
    ///
    /// # Errors
    /// The directory cannot be written, or another run uses it.
    pub fn open(
        ctx: &CallContext<'_>,
        repository: &'t BackupRepository,
        cluster_id: ClusterId,
        recipients: &Recipients,
        job: BackupJob,
    ) -> Result<Self> {
        etcdsh_base::allocator::return_freed_memory();
        let lock = match &repository.location {
            BackupLocation::Directory(path) => Some(lock_dir(ctx, path, cluster_id, job)?),
            BackupLocation::Bucket(_) => None,
        };
        let encoding = SnapshotEncoding { compresses: false, recipients: recipients.clone() };
        Ok(BackupTarget { repository, lock, cluster_id, encoding, job })
    }

    #[must_use]
    pub fn with_compression(mut self, compresses: bool) -> Self {
        self.encoding.compresses = compresses;
        self
    }

    /// Saves and checks a snapshot of the cluster, and adds it. A corrupt one is kept only in a directory, as a plain
    /// file.
    ///
    /// # Errors
    /// The snapshot cannot be saved or stored, or the call was interrupted.
    pub async fn save_from_cluster(
        &self,
        ctx: &CallContext<'_>,
        source: SnapshotSource<'_>,
        finder: &HistoryFinder<'_>,
    ) -> Result<(BackupFile, CheckedSnapshot)> {
        let (backup, snapshot) = match &self.lock {
            Some(lock) if !self.encoding.changes_bytes() => {
                ctx.run_cancellable(self.save_in_place(ctx, source, finder, lock)).await?
            }
            _ => self.save_and_send(ctx, source, finder).await?,
        };

        record_location(ctx.caller_dirs(), self.cluster_id, &self.repository.location);
        let origin = Some(backup.path.clone());
        Ok((backup, CheckedSnapshot { origin, ..snapshot }))
    }

    /// Saves and checks a snapshot in the directory that keeps it.
    async fn save_in_place(
        &self,
        ctx: &CallContext<'_>,
        source: SnapshotSource<'_>,
        finder: &HistoryFinder<'_>,
        lock: &BackupDirLock,
    ) -> Result<(BackupFile, CheckedSnapshot)> {
        let pending = lock.start_backup(Utc::now())?;
        let receive =
            async { self.receive_snapshot(ctx, source, NewFile::create(pending.snapshot_path(), false)?).await };
        let (origin, written) = receive.await.map_err(|error| error.with_renamed_argument("path", "folder"))?;

        let snapshot = CheckedSnapshot::check(ctx, pending.snapshot_path(), Some(written), origin, finder).await?;
        let backup = pending.commit(lock, snapshot.metadata.clone())?;
        let path = backup.path.clone();
        Ok((backup, CheckedSnapshot { path, ..snapshot }))
    }

    async fn save_and_send(
        &self,
        ctx: &CallContext<'_>,
        source: SnapshotSource<'_>,
        finder: &HistoryFinder<'_>,
    ) -> Result<(BackupFile, CheckedSnapshot)> {
        let size = source.0.statuses().map(|status| status.db_size).max().unwrap_or(0);
        let is_secret = self.job == BackupJob::ChangeLog && self.encoding.encrypts();
        let (work, file) = create_work_file(ctx, is_secret && fits_in_memory(size))?;
        let path = work.data_path().to_owned();

        let (finished, is_finished) = std::sync::mpsc::channel();
        let save = async {
            let new = NewFile::for_unnamed(&file, &ctx.caller_dirs().state)?;
            let (origin, written) =
                self.receive_snapshot(ctx, source, new).await.map_err(|error| explain_work_file(ctx, error))?;
            let _ = finished.send(());
            let sum = FileSum::Crc(written.crc);
            let metadata = CheckedSnapshot::check(ctx, &path, Some(written), origin, finder).await?.metadata;
            if !metadata.verified {
                return Err(BackupTargetError::SnapshotCorrupt { member: metadata.member }.into());
            }
            Ok((metadata, sum))
        };

        let end = choose_snapshot_end(self.encoding.compresses, self.encoding.encrypts());
        let name = self.reserve_name(Utc::now(), None, end)?;
        let growing = GrowingFile { file: open_file(&path)?, size, is_finished, is_new: true };
        let (backup, metadata) = self.send(ctx, name, growing, &self.encoding, save).await?;
        Ok((backup, CheckedSnapshot { metadata, path, origin: None, _work: Some(work) }))
    }

    /// Saves a snapshot to a file, and returns metadata with its times and its origin.
    async fn receive_snapshot(
        &self,
        ctx: &CallContext<'_>,
        (view, member): SnapshotSource<'_>,
        file: NewFile,
    ) -> Result<(BackupMetadata, SavedFileInfo)> {
        let started = UtcTimestamp::now();
        let (saved, written) = save_from_member(ctx, view, file, member).await?;

        let etcd =
            view.get(saved.member_id).and_then(|member| member.known_status()).map(|status| status.version.clone());
        let origin = BackupMetadata {
            member_id: saved.member_id,
            member: saved.member,
            members: view.members.iter().map(|member| member.member.clone()).collect(),
            etcd: escape_word(&etcd.unwrap_or_default()),
            revision: saved.revision,
            started: Some(started),
            is_base: self.job == BackupJob::ChangeLog,
            // The snapshot may have writes from after the request. A restore to a point in time must not include later
            // data.
            ..BackupMetadata::for_planned_backup(view.cluster_id, Utc::now())
        };
        Ok((origin, written))
    }

    /// Adds a local file as a backup. One that is encrypted already stays as it is.
    ///
    /// # Errors
    /// The file is corrupt or differs from its metadata, it cannot be stored, or the call was interrupted.
    pub async fn add_snapshot(&self, ctx: &CallContext<'_>, snapshot: &CheckedSnapshot) -> Result<BackupFile> {
        let CheckedSnapshot { metadata, path, origin, .. } = snapshot;
        if !metadata.verified {
            return Err(BackupTargetError::SnapshotCorrupt { member: metadata.member.clone() }.into());
        }

        let mut encoding = if metadata.is_encrypted() { SnapshotEncoding::default() } else { self.encoding.clone() };
        encoding.compresses &= !metadata.is_compressed();
        let end = choose_snapshot_end(
            metadata.is_compressed() || encoding.compresses,
            metadata.is_encrypted() || encoding.encrypts(),
        );
        let origin = origin.as_deref().map(file_name);
        let name = self.reserve_name(metadata.time, origin.as_deref(), end)?;
        if let ReservedName::Final(name) = &name
            && BackupFileName::parse(name).is_none()
        {
            ctx.run_cancellable(self.check_name_is_free(name)).await?;
        }

        let (finished, is_finished) = std::sync::mpsc::channel();
        let describe = async {
            let _ = finished.send(());
            // A file that cannot be read is reported by its SHA-256.
            let history = if metadata.history.is_none() && !metadata.is_encrypted() {
                read_history(ctx, path).await.ok()
            } else {
                metadata.history.clone()
            };
            Ok((BackupMetadata { history, ..metadata.clone() }, FileSum::Sha256(metadata.sha256.clone())))
        };
        let source = GrowingFile { file: open_file(path)?, size: metadata.size, is_finished, is_new: false };
        let (backup, _) = self.send(ctx, name, source, &encoding, describe).await?;

        record_location(ctx.caller_dirs(), self.cluster_id, &self.repository.location);
        Ok(backup)
    }

    fn build_path(&self, name: &str) -> PathBuf {
        self.repository.location.path().join(name)
    }

    /// Chooses the name of a new backup, or of a copy of the file `origin`.
    fn reserve_name(&self, time: DateTime<Utc>, origin: Option<&str>, end: &str) -> Result<ReservedName> {
        let parsed = origin.and_then(BackupFileName::parse);
        if let Some(renamed) = origin
            && parsed.is_none()
        {
            let stem = strip_snapshot_end(renamed).unwrap_or(renamed);
            return Ok(ReservedName::Final(format!("{stem}.{end}")));
        }

        let time = parsed.map_or(time, |name| name.time);
        // The same name must always mean the same bytes, and each encryption gives other ones.
        let can_share_name = parsed.is_some_and(|name| name.is_tagged && name.end == end);
        let is_free = |name: &str| self.lock.is_none() || is_gone(&metadata_path(&self.build_path(name)));
        let name = match origin {
            Some(origin) if can_share_name && is_free(origin) => origin.to_owned(),
            _ => choose_tagged_name(self.cluster_id, time, end),
        };

        Ok(match &self.lock {
            None => ReservedName::Final(name),
            Some(lock) if end != "db" => ReservedName::Pending(lock.start_named_backup(&name)?),
            Some(lock) => ReservedName::Pending(lock.start_backup(time)?),
        })
    }

    async fn check_name_is_free(&self, name: &str) -> Result<()> {
        for name in [name.to_owned(), file_name(&metadata_path(name.as_ref()))] {
            if self.repository.files.find(&name).await?.is_some() {
                return Err(BackupTargetError::NameTaken { path: self.build_path(&name) }.into());
            }
        }
        Ok(())
    }

    /// Sends a file while `describe` makes its metadata and its checksum, and then commits both. Returns the backup,
    /// and the metadata of the local file.
    async fn send(
        &self,
        ctx: &CallContext<'_>,
        name: ReservedName,
        source: GrowingFile,
        encoding: &SnapshotEncoding,
        describe: impl Future<Output = Result<(BackupMetadata, FileSum)>>,
    ) -> Result<(BackupFile, BackupMetadata)> {
        let upload_name = match &name {
            ReservedName::Pending(pending) => file_name(pending.snapshot_path()),
            ReservedName::Final(name) => name.clone(),
        };
        let mut upload = ctx.run_cancellable(self.repository.files.start_upload(&upload_name)).await?;
        upload.set_expected_size(source.size.unsigned_abs());

        let is_described = std::cell::Cell::new(false);
        let describe = async { describe.await.inspect(|_| is_described.set(true)) };
        let sending = send_chunks(ctx, source, encoding.clone(), &mut upload, &is_described);
        let sent = ctx.run_cancellable(try_join(describe, sending)).await;
        let (local, sums) = match sent {
            Ok(((metadata, expected), sums)) if sums.read == expected => (metadata, sums),
            Ok(_) => {
                upload.abort().await;
                return Err(BackupTargetError::Changed.into());
            }
            Err(error) => {
                upload.abort().await;
                return Err(error);
            }
        };

        let size = ByteSize::new(ctx.run_cancellable(upload.finish()).await?).0;
        let mut metadata =
            BackupMetadata { size, sha256: sums.encoded.unwrap_or_else(|| local.sha256.clone()), ..local.clone() };
        if encoding.compresses {
            metadata.uncompressed_sha256 = Some(local.sha256.clone());
        }
        if encoding.encrypts() {
            metadata.plain_sha256 = Some(local.snapshot_sha256().clone());
        }

        let backup = match (name, &self.lock) {
            (ReservedName::Pending(pending), Some(lock)) => pending.commit(lock, metadata)?,
            _ => ctx.run_cancellable(self.write_metadata(&upload_name, metadata)).await?,
        };
        Ok((backup, local))
    }

    /// Writes the metadata file of a stored snapshot. After an error that file may exist, so the snapshot stays.
    async fn write_metadata(&self, name: &str, metadata: BackupMetadata) -> Result<BackupFile> {
        let files = &self.repository.files;
        let path = self.build_path(name);
        let text = metadata.to_text().map_err(Error::internal)?;
        if !files.create(&file_name(&metadata_path(&path)), text.into_bytes()).await? {
            return Err(BackupTargetError::NameTaken { path: metadata_path(&path) }.into());
        }

        // An object has the time at which its upload began. So another run may have taken a slow one for abandoned.
        match files.find(name).await? {
            Some(stored) if ByteSize::new(stored.size).0 == metadata.size => Ok(BackupFile { path, metadata }),
            _ => Err(BackupTargetError::Vanished { path }.into()),
        }
    }
}

fn open_file(path: &Path) -> Result<File, BackupDirError> {
    File::open(path).map_err(|source| BackupDirError::from_io("read", path, source))
}

/// Locks a directory, and removes what killed runs have left.
fn lock_dir(ctx: &CallContext<'_>, directory: &Path, cluster_id: ClusterId, job: BackupJob) -> Result<BackupDirLock> {
    let lock = BackupDirLock::acquire(directory, cluster_id, job)?;
    if !lock.is_locked() {
        ctx.warn(format!(
            "continuing without a lock on {}: the file system has no locks, or a stalled run holds it. Do not start another backup there \
             at the same time",
            directory.display()
        ));
    }

    for (name, removed) in lock.remove_leftovers()? {
        ctx.warn(match removed {
            Ok(()) => format!("removed {name}, left by a killed run"),
            Err(error) => format!("could not remove {name}, left by a killed run: {}", error.to_single_line()),
        });
    }
    Ok(lock)
}

async fn read_history(ctx: &CallContext<'_>, path: &Path) -> Result<HistoryDigest> {
    file_source::read_file(ctx, "folder", path, HistoryDigest::read).await
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot store the snapshot in {} while it is checked and uploaded", directory.display())]
#[info(code = source.code())]
#[help(
    "no backup was saved; free enough space there for one snapshot, or set XDG_STATE_HOME to a writable directory on a larger disk"
)]
struct WorkFileFailed {
    directory: PathBuf,
    source: Error,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
pub(crate) enum BackupTargetError {
    #[error("the snapshot of {member} is corrupt, so it was not stored, and no backup was deleted")]
    #[info(code = "backup_unsound")]
    #[help("save a backup from another member with `--member`, and run `cluster recover --dry-run`")]
    SnapshotCorrupt { member: String },
    #[error("the file does not match the SHA-256 in its metadata file")]
    #[info(code = "backup_changed")]
    #[help("it was not copied; `backup list --check` shows which backups are corrupt")]
    Changed,
    #[error("cannot read the local snapshot")]
    #[info(code = io_error_code(_0))]
    #[help("no backup was saved; check the disk of this host")]
    Unreadable(#[source] io::Error),
    #[error("{} already exists, and is not part of this backup", path.display())]
    #[info(code = "file_exists")]
    #[help("rename or delete that file, and run the command again")]
    NameTaken { path: PathBuf },
    #[error("{} was deleted or replaced while it was saved", path.display())]
    #[info(code = "backup_changed", retryable)]
    #[help("run the command again, and check what else deletes files there, such as another job or a lifecycle rule")]
    Vanished { path: PathBuf },
}
