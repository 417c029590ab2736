//! The two halves of a repair, which `data-dir repair` and `cluster recover` share: finding a database that the WAL
//! continues, and letting etcd apply the WAL to it.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcdsh_base::error::{Error, Result};
use etcdsh_base::file::StagingDir;
use etcdsh_host::{DiskCopy, EtcdProgram};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::file_source::{create_from_file, run_on_files};
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::repair::{ClusterIdentity, DiskSurvey, RepairMethod, ReplayDir, SavedDatabase};
use etcdsh_storage::format::schema::ClusterRecords;
use etcdsh_storage::format::snap::SnapFile;
use etcdsh_storage::format::wal::WalScan;
use futures_util::future::LocalBoxFuture;

/// The time that etcd gets for a small database and a short WAL, unless the call has a limit for its steps.
pub const APPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// The slowest rates at which etcd is expected to load a database and to apply requests, per second.
const BYTES_PER_SECOND: u64 = 4 << 20;
const REQUESTS_PER_SECOND: u64 = 500;

/// A valid database, and the entries of the WAL that complete it.
#[derive(Debug, Clone)]
pub struct CompleteBase {
    pub method: RepairMethod,
    pub database: PathBuf,
    pub indexes: RangeInclusive<u64>,
    /// The members and the version after those entries. An empty database has neither.
    pub identity: ClusterIdentity,
    /// The highest revision in the damaged database. A result below it lacks writes.
    pub seen_revision: i64,
    /// The number of writes among the entries.
    pub writes: u64,
    /// True if the WAL has lost its end, so that later entries may have existed.
    pub is_truncated: bool,
}

/// Finds a valid database that the WAL of a disk continues without a gap. Unless that is the disk's own, it is written
/// to the directory `scratch`. No etcd is started.
///
/// # Errors
/// A file cannot be read or written.
pub async fn find_complete_base(
    ctx: &CallContext<'_>,
    files: &DiskCopy,
    scratch: &Path,
) -> Result<Option<CompleteBase>> {
    Ok(survey_disk(ctx, files, scratch).await?.ok())
}

/// Like [`find_complete_base`], but returns the damage if there is no such database.
///
/// # Errors
/// A file cannot be read or written.
pub async fn survey_disk(
    ctx: &CallContext<'_>,
    files: &DiskCopy,
    scratch: &Path,
) -> Result<Result<CompleteBase, Vec<String>>> {
    let database = files.database.clone();
    let snapshot = files.snapshot.as_deref().and_then(|path| SnapFile::read(path).ok());
    let wal = files.wal.clone();
    let directory = scratch.to_owned();

    run_on_files(ctx, files.database.as_deref().unwrap_or(scratch), move |control| {
        let mut survey = DiskSurvey::read(database.as_deref(), snapshot, wal.as_deref(), &control)?;
        let Some(base) = survey.find_complete_base(None, &directory)? else { return Ok(Err(survey.damage)) };
        Ok(Ok(CompleteBase {
            method: base.method,
            writes: survey.count_later_writes(&base)?,
            is_truncated: survey.wal.is_truncated,
            identity: survey.find_identity(&base)?,
            indexes: base.after + 1..=survey.wal.end,
            database: base.database,
            seen_revision: survey.seen_revision,
        }))
    })
    .await
}

/// What a snapshot is made of.
pub struct SnapshotParts<'p> {
    /// A valid database or a backup.
    pub base: &'p Path,
    /// True if the base may be moved, which saves a copy.
    pub is_temporary: bool,
    /// None if the base has all writes.
    pub later: Option<LaterEntries<'p>>,
    /// The members and the Raft index that the snapshot gets; by default those that follow from the base and the
    /// entries.
    pub identity: Option<ClusterIdentity>,
}

/// The entries of a WAL that etcd applies. Unreadable ones are skipped.
pub struct LaterEntries<'p> {
    pub wal: &'p Path,
    pub indexes: RangeInclusive<u64>,
    /// The binaries to try, in order.
    pub programs: Vec<EtcdProgram>,
    /// The time limit for a small database.
    pub timeout: Duration,
}

/// Saves a database, with the later writes of a WAL, as a verified snapshot.
///
/// # Errors
/// A file cannot be read or written, or etcd failed.
pub fn save_with_later_entries<'a>(
    ctx: &'a CallContext<'_>,
    parts: SnapshotParts<'a>,
    file: &'a Path,
) -> LocalBoxFuture<'a, Result<SavedDatabase>> {
    Box::pin(async move {
        let SnapshotParts { base, is_temporary, later, mut identity } = parts;
        // With the same name in each run, the next one removes what a killed one has left.
        let staging = StagingDir::create_beside(&file.with_file_name("rebuilt"))?;

        let directory = staging.path().to_owned();
        let entries = later.as_ref().map(|later| (later.wal.to_owned(), later.indexes.clone()));
        let prepare = move |image: &BoltFile| {
            let replay = ReplayDir::create(&directory, image, is_temporary)?;
            let mut seconds = image.file_length() / BYTES_PER_SECOND;
            if let Some((wal, indexes)) = entries {
                let mut scan = WalScan::read(&wal, image.read_control())?;
                scan.end = *indexes.end();
                if identity.is_none() {
                    identity = Some(ClusterIdentity::find(&ClusterRecords::read_unchecked(image)?, None, &scan)?);
                }
                seconds += replay.write_requests(&scan, &indexes)? / REQUESTS_PER_SECOND;
            }
            Ok((replay, identity, Duration::from_secs(seconds)))
        };
        let (replay, identity, more_time) = create_from_file(ctx, "source", base, prepare).await?;

        if let Some(later) = later {
            let mut applied = Err(Error::internal("there is no etcd to apply the WAL"));
            for program in &later.programs {
                applied = program.apply_log(ctx, staging.path(), later.timeout + more_time).await;
                if applied.is_ok() {
                    break;
                }
            }
            applied?;
            replay.confirm_applied()?;
        }

        let to = file.to_owned();
        run_on_files(ctx, &replay.database(), move |control| replay.save_snapshot(identity.as_ref(), &to, control))
            .await
    })
}
