//! Adds a backup to a directory or a bucket, from a cluster or from a local file, and compresses or encrypts it.
//!
//! A check needs the whole plain snapshot in a file. Unless that file is the backup itself, it has no name, so that no
//! kill leaves it behind; for an encrypted base snapshot it is in memory, if it fits. The upload follows the file while
//! it grows, and is completed after the check.

use std::fs::File;
use std::io;

use chrono::{DateTime, Utc};
use etcdsh_base::file::{NewFile, SavedFileInfo, io_error_code};
use etcdsh_base::units::escape_word;
use etcdsh_observe::file_source;
use etcdsh_observe::file_source::fetch::strip_snapshot_end;
use etcdsh_observe::snapshot::form::parse_recipients;
use etcdsh_observe::snapshot::save_from_member;
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::check::{check_file, check_saved_file};
use etcdsh_storage::format::encryption::Recipients;
use etcdsh_storage::format::history_digest::HistoryDigest;
use etcdsh_storage::format::snapshot_stats::{read_applied_state, read_revision_range};
use futures_util::future::{join3, try_join};

use super::prelude::*;
use crate::comparison::SnapshotSource;
use crate::directory::{BackupDirError, BackupDirLock, BackupJob, PendingBackup, is_gone};
use crate::hints::record_location;
use crate::identity::HistoryFinder;
use crate::leftovers::UploadRecord;
use crate::metadata::{
    BackupFile, BackupFileName, BackupMetadata, choose_snapshot_end, choose_tagged_name, file_name, metadata_path,
};
use crate::upload::{FileSum, GrowingFile, SnapshotEncoding, send_chunks};
use crate::work_file::{create_work_file, explain_work_file, fits_in_memory};

/// Returns the given keys, or those of the profile.
///
/// # Errors
/// A key is invalid, or its file cannot be read.
pub fn choose_recipients(ctx: &CallContext<'_>, given: &[String]) -> Result<Recipients> {
    parse_recipients(ctx, if given.is_empty() { &ctx.require_settings()?.encrypt_to } else { given })
}

/// A local file with the metadata that describes it.
pub struct CheckedSnapshot {
    pub metadata: BackupMetadata,
    path: PathBuf,
    /// The backup whose name its copies take, as far as they can.
    backup_path: Option<PathBuf>,
    /// Keeps a temporary file at `path` alive.
    _work: Option<DatabaseFile>,
}

impl CheckedSnapshot {
    /// Checks a new snapshot, and finds its history. Its time, cluster and member are those of `unchecked`.
    ///
    /// # Errors
    /// The file cannot be read. Corruption is no error: the metadata records it.
    pub(crate) async fn check(
        ctx: &CallContext<'_>,
        path: &Path,
        written: Option<SavedFileInfo>,
        unchecked: BackupMetadata,
        finder: &HistoryFinder<'_>,
    ) -> Result<Self> {
        let identify = async {
            let read =
                |image: &BoltFile| Ok(read_revision_range(image, &read_applied_state(image)?)?.newest_revision());
            let revision = file_source::read_file(ctx, "folder", path, read).await.map_or(unchecked.revision, Revision);
            finder.identify_snapshot(ctx, path, unchecked.timestamp(), revision).await
        };
        let check = file_source::read_file(ctx, "folder", path, move |image| match &written {
            Some(written) => check_saved_file(image, written),
            None => check_file(image),
        });
        let (checked, history, lineage) = join3(check, read_history(ctx, path), identify).await;
        let checked = checked?;
        let size = path.metadata().map_err(|source| BackupDirError::from_io("read", path, source))?.len();

        let lost_revisions = checked.describe_lost_revisions(&unchecked.member);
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
            ..unchecked
        };
        Ok(CheckedSnapshot { metadata, path: path.to_owned(), backup_path: None, _work: None })
    }

    /// Takes an existing backup, with its bytes in a local file. They are compared with the metadata while they are
    /// sent.
    pub(crate) fn from_backup(backup: &BackupFile, path: &Path) -> Self {
        let metadata = backup.metadata.clone();
        let backup_path = Some(backup.path.clone());
        CheckedSnapshot { metadata, path: path.to_owned(), backup_path, _work: None }
    }

    /// Lets its copy get a name of its own, because another copy may have the original one.
    pub(crate) fn drop_name(&mut self) {
        self.backup_path = None;
    }

    /// Returns the path of the local file, which is valid as long as this value.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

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

    /// Saves, checks and compares a snapshot of the cluster, and adds it. A corrupt one is kept only in a directory, as
    /// a plain file.
    ///
    /// # Errors
    /// The snapshot cannot be saved or stored, or the call was interrupted.
    pub async fn save_from_cluster(
        &self,
        ctx: &CallContext<'_>,
        source: &SnapshotSource<'_>,
        finder: &HistoryFinder<'_>,
    ) -> Result<(BackupFile, CheckedSnapshot)> {
        let save = async || match &self.lock {
            Some(lock) if !self.encoding.changes_bytes() => {
                ctx.run_cancellable(self.save_in_place(ctx, source, finder, lock)).await
            }
            _ => self.save_and_send(ctx, source, finder).await,
        };
        let (backup, snapshot) = match Box::pin(save()).await {
            // The source now knows the majority.
            Err(error) if error.code() == codes::DATA_DIFFERS => Box::pin(save()).await?,
            saved => saved?,
        };

        record_location(ctx.caller_dirs(), self.cluster_id, &self.repository.location);
        let backup_path = Some(backup.path.clone());
        Ok((backup, CheckedSnapshot { backup_path, ..snapshot }))
    }

    /// Saves and checks a snapshot in the directory that keeps it.
    async fn save_in_place(
        &self,
        ctx: &CallContext<'_>,
        source: &SnapshotSource<'_>,
        finder: &HistoryFinder<'_>,
        lock: &BackupDirLock,
    ) -> Result<(BackupFile, CheckedSnapshot)> {
        let pending = lock.start_backup(Utc::now())?;
        let receive = async {
            let file = NewFile::create(pending.snapshot_path(), false)?;
            self.receive_snapshot(ctx, source, file).await
        };
        let (unchecked, written) = receive.await.map_err(|error| error.with_renamed_argument("path", "folder"))?;

        let mut snapshot =
            CheckedSnapshot::check(ctx, pending.snapshot_path(), Some(written), unchecked, finder).await?;
        if snapshot.metadata.verified {
            snapshot.metadata.confirmed = source.compare(ctx, pending.snapshot_path(), &snapshot.metadata).await?;
        }

        let backup = pending.commit(lock, snapshot.metadata.clone())?;
        let path = backup.path.clone();
        Ok((backup, CheckedSnapshot { path, ..snapshot }))
    }

    /// Saves and checks a snapshot in a work file, and uploads that file meanwhile.
    async fn save_and_send(
        &self,
        ctx: &CallContext<'_>,
        source: &SnapshotSource<'_>,
        finder: &HistoryFinder<'_>,
    ) -> Result<(BackupFile, CheckedSnapshot)> {
        let size = source.view().statuses().map(|status| status.db_size).max().unwrap_or(0);
        let is_secret = self.job == BackupJob::ChangeLog && self.encoding.encrypts();
        let (work, file) = create_work_file(ctx, is_secret && fits_in_memory(size))?;
        let path = work.data_path().to_owned();

        // `send` runs `save` beside the upload. At the end of the file, the upload waits for more bytes until this
        // channel says that the snapshot is complete.
        let (completion_sender, completion) = std::sync::mpsc::channel();
        let save = async {
            let output = NewFile::for_unnamed(&file, &ctx.caller_dirs().state)?;
            let received = self.receive_snapshot(ctx, source, output).await;
            let (unchecked, written) = received.map_err(|error| explain_work_file(ctx, error))?;
            let _ = completion_sender.send(());

            let sum = FileSum::Crc(written.crc);
            let metadata = CheckedSnapshot::check(ctx, &path, Some(written), unchecked, finder).await?.metadata;
            if !metadata.verified {
                return Err(BackupTargetError::SnapshotCorrupt { member: metadata.member }.into());
            }
            let confirmed = source.compare(ctx, &path, &metadata).await?;
            Ok((BackupMetadata { confirmed, ..metadata }, sum))
        };

        let extension = choose_snapshot_end(self.encoding.compresses, self.encoding.encrypts());
        let name = self.reserve_name(Utc::now(), None, extension)?;
        let growing = GrowingFile { file: open_file(&path)?, size, completion, is_new: true };
        let (backup, metadata) = self.send(ctx, name, growing, &self.encoding, save).await?;
        Ok((backup, CheckedSnapshot { metadata, path, backup_path: None, _work: Some(work) }))
    }

    /// Saves a snapshot to a file, and returns the metadata that are known before its check.
    async fn receive_snapshot(
        &self,
        ctx: &CallContext<'_>,
        source: &SnapshotSource<'_>,
        file: NewFile,
    ) -> Result<(BackupMetadata, SavedFileInfo)> {
        let started = UtcTimestamp::now();
        let view = source.view();
        let (saved, written) = save_from_member(ctx, view, file, source.member()).await?;

        let etcd =
            view.get(saved.member_id).and_then(|member| member.known_status()).map(|status| status.version.clone());
        let unchecked = BackupMetadata {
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
        Ok((unchecked, written))
    }

    /// Adds a local file as a backup. One that is encrypted already stays as it is.
    ///
    /// # Errors
    /// The file is corrupt or differs from its metadata, it cannot be stored, or the call was interrupted.
    pub async fn add_snapshot(&self, ctx: &CallContext<'_>, snapshot: &CheckedSnapshot) -> Result<BackupFile> {
        let CheckedSnapshot { metadata, path, backup_path, .. } = snapshot;
        if !metadata.verified {
            return Err(BackupTargetError::SnapshotCorrupt { member: metadata.member.clone() }.into());
        }

        let mut encoding = if metadata.is_encrypted() { SnapshotEncoding::default() } else { self.encoding.clone() };
        encoding.compresses &= !metadata.is_compressed();

        let extension = choose_snapshot_end(
            metadata.is_compressed() || encoding.compresses,
            metadata.is_encrypted() || encoding.encrypts(),
        );
        let original_name = backup_path.as_deref().map(file_name);
        let name = self.reserve_name(metadata.time, original_name.as_deref(), extension)?;
        // A name that a user has chosen may belong to another file here.
        if let ReservedName::Final(name) = &name
            && BackupFileName::parse(name).is_none()
        {
            ctx.run_cancellable(self.check_name_is_free(name)).await?;
        }

        let (completion_sender, completion) = std::sync::mpsc::channel();
        let describe = async {
            // This file does not grow, so the upload need not wait at its end.
            let _ = completion_sender.send(());

            // A file that cannot be read is reported by its SHA-256.
            let history = if metadata.history.is_none() && !metadata.is_encrypted() {
                read_history(ctx, path).await.ok()
            } else {
                metadata.history.clone()
            };
            Ok((BackupMetadata { history, ..metadata.clone() }, FileSum::Sha256(metadata.sha256.clone())))
        };
        let source = GrowingFile { file: open_file(path)?, size: metadata.size, completion, is_new: false };
        let (backup, _) = self.send(ctx, name, source, &encoding, describe).await?;

        record_location(ctx.caller_dirs(), self.cluster_id, &self.repository.location);
        Ok(backup)
    }

    fn build_path(&self, name: &str) -> PathBuf {
        self.repository.location.path().join(name)
    }

    /// Chooses the name of a new backup, or of a copy of the file `original`.
    fn reserve_name(&self, time: DateTime<Utc>, original: Option<&str>, extension: &str) -> Result<ReservedName> {
        let parsed = original.and_then(BackupFileName::parse);

        // A renamed backup never expires, so its copy needs its name too.
        if let Some(renamed) = original
            && parsed.is_none()
        {
            let stem = strip_snapshot_end(renamed).unwrap_or(renamed);
            return Ok(ReservedName::Final(format!("{stem}.{extension}")));
        }

        // A directory finds a free name for a plain snapshot itself. All others get a tagged name.
        let time = parsed.map_or(time, |name| name.time);
        let is_plain = extension == "db";
        if is_plain && let Some(lock) = &self.lock {
            return Ok(ReservedName::Pending(lock.start_backup(time)?));
        }

        // The same name must always mean the same bytes, and each encryption gives other ones.
        let can_share_name = parsed.is_some_and(|name| name.is_tagged && name.end == extension);
        let is_free = |name: &str| self.lock.is_none() || is_gone(&metadata_path(&self.build_path(name)));
        let name = match original {
            Some(original) if can_share_name && is_free(original) => original.to_owned(),
            _ => choose_tagged_name(self.cluster_id, time, extension),
        };

        match &self.lock {
            Some(lock) => Ok(ReservedName::Pending(lock.start_named_backup(&name)?)),
            None => Ok(ReservedName::Final(name)),
        }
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
        let record = UploadRecord::open(ctx, &self.repository.files);
        if self.repository.location.is_bucket() {
            record.begin(&upload_name);
        }

        let mut upload = ctx.run_cancellable(self.repository.files.start_upload(&upload_name)).await?;
        upload.set_expected_size(source.size.unsigned_abs());

        // `describe` reports its own progress, so the upload shows none until that has ended.
        let shows_progress = std::cell::Cell::new(false);
        let describe = async { describe.await.inspect(|_| shows_progress.set(true)) };
        let sending = send_chunks(ctx, source, encoding.clone(), &mut upload, &shows_progress);
        let sent = ctx.run_cancellable(try_join(describe, sending)).await;

        // The upload is completed only if it has read the very bytes that the metadata describe.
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
            _ => {
                let backup = ctx.run_cancellable(self.write_metadata(&upload_name, metadata)).await?;
                record.end(&upload_name);
                backup
            }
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
