//! Reads the state of a stopped member from its disk: the newest revision, the member list, and the writes that only
//! its WAL has.
//!
//! The database may be large and on another host, so only the pages that are needed are copied.

use std::collections::BTreeSet;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use etcdsh_base::caller::CallerContext;
use etcdsh_base::codes;
use etcdsh_base::error::Result;
use etcdsh_base::file::{FileWriteError, StagingDir};
use etcdsh_base::id::{MemberId, Revision};
use etcdsh_base::member::Member;
use etcdsh_base::units::UtcTimestamp;
use etcdsh_storage::format::bolt::{BoltFile, PageSet, RightmostPath, TreeWalk};
use etcdsh_storage::format::mvcc::{self, RowKey, StoreRevisionRange};
use etcdsh_storage::format::schema::ClusterRecords;
use etcdsh_storage::format::storage_error::{self, StorageError};
use etcdsh_storage::format::wal;

use crate::data::dirs::MemberDirs;
use crate::inspect::{list_numbered_files, list_segments_after};
use crate::machine::HostMachine;
use crate::{HostError, MemberDriver};

/// The size of the blocks in which a file is copied. The first block has both meta pages of a database.
const BLOCK_SIZE: u64 = 128 << 10;
/// The most blocks that one command copies: a command may print at most 1 MiB.
const MAX_BLOCKS: usize = 7;
/// The most bytes that one command copies.
const MAX_BYTES: u64 = 7 * BLOCK_SIZE;
/// The longest page with its overflow pages that is copied.
const LONGEST_PAGE: u64 = 64 << 20;
/// The offset of the number of overflow pages in a page.
const OVERFLOW_AT: u64 = 12;

/// The state of a member on its disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredState {
    /// The newest revision in the database.
    pub revision: Revision,
    /// The Raft index of the last entry that was applied to the database.
    pub applied_index: u64,
    pub auth_revision: Option<u64>,
    /// The members as of that entry. Names may be missing: older versions do not store them.
    pub members: Vec<Member>,
    pub removed: Vec<MemberId>,
}

/// What the names of a member's files and a few pages of its database show, at any size.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DiskSummary {
    /// The newest revision in the database. The error is its corruption.
    pub revision: Result<Revision, String>,
    /// True if the database has the entries up to the newest Raft snapshot.
    pub reaches_snapshot: bool,
    pub has_wal: bool,
}

impl MemberDirs {
    pub(crate) async fn read_stored_state(&self, ctx: &CallerContext<'_>) -> Result<StoredState> {
        let staged = StagingDir::create_beside(&ctx.caller_dirs().state.join("stored"))?;
        let from = format!("{}/member/snap/db", self.data);
        let mut copy = PartialCopy::new(ctx, &self.machine, from, staged.path().join("db")).await?;
        copy.read_database(ctx, read_state).await
    }
}

impl MemberDriver {
    /// Reads the state of the member from its disk. The member should be stopped.
    ///
    /// # Errors
    /// The host cannot be queried, or the database is missing or corrupt.
    pub async fn read_stored_state(&self, ctx: &CallerContext<'_>) -> Result<StoredState> {
        self.resolve_dirs(ctx).await?.read_stored_state(ctx).await
    }

    /// Reads the size of the member's database from its disk, as etcd compares it with the quota.
    ///
    /// # Errors
    /// The host cannot be queried, or the database is missing or corrupt.
    pub async fn read_allocated_size(&self, ctx: &CallerContext<'_>) -> Result<u64> {
        let dirs = self.resolve_dirs(ctx).await?;
        let staged = StagingDir::create_beside(&ctx.caller_dirs().state.join("stored"))?;
        let from = format!("{}/member/snap/db", dirs.data);
        let mut copy = PartialCopy::new(ctx, &dirs.machine, from, staged.path().join("db")).await?;

        let measure = |image: &BoltFile| {
            let meta = image.active_meta();
            Ok(meta.pages.saturating_mul(u64::from(meta.page_size)))
        };
        copy.read_database(ctx, measure).await
    }

    /// Reads the summary of a member's disk.
    ///
    /// # Errors
    /// The host cannot be queried.
    pub async fn read_disk_summary(&self, ctx: &CallerContext<'_>) -> Result<DiskSummary> {
        let dirs = self.resolve_dirs(ctx).await?;
        let snap = format!("{}/snap", dirs.member_dir());
        let names = dirs.machine.list_dir(ctx, &snap).await??.unwrap_or_default();

        let stored = if names.iter().any(|name| name == "db") {
            match dirs.read_stored_state(ctx).await {
                Err(error) if error.code() == codes::HOST_DATA_DIR => Err(error.to_single_line()),
                stored => Ok(stored?),
            }
        } else {
            Err("its database is missing".to_owned())
        };

        let snapshot_index = names.iter().filter_map(|name| wal::parse_name(name, ".snap")).max().unwrap_or_default().1;
        Ok(DiskSummary {
            reaches_snapshot: stored.as_ref().is_ok_and(|stored| stored.applied_index >= snapshot_index),
            revision: stored.map(|stored| stored.revision),
            has_wal: !list_numbered_files(ctx, &dirs.machine, &dirs.wal_dir(), ".wal").await?.is_empty(),
        })
    }

    /// Lists the writes in the member's WAL that its database lacks, as [`wal::list_unapplied_writes`] does. After a
    /// kill, the last writes are only in the WAL.
    ///
    /// # Errors
    /// The host cannot be queried, or the WAL is missing.
    pub async fn list_pending_writes(
        &self,
        ctx: &CallerContext<'_>,
        applied_index: u64,
        keys: &[&str],
    ) -> Result<Vec<bool>> {
        let staged = self.copy_wal_after(ctx, applied_index).await?;
        Ok(wal::list_unapplied_writes(staged.path(), applied_index, keys)?)
    }

    /// Copies the WAL files that have the entries after an index, and at least the last one.
    ///
    /// # Errors
    /// The host cannot be queried.
    pub async fn copy_wal_after(&self, ctx: &CallerContext<'_>, index: u64) -> Result<StagingDir> {
        let dirs = self.resolve_dirs(ctx).await?;
        let machine = &dirs.machine;
        let directory = dirs.wal_dir();

        let staged = StagingDir::create_beside(&ctx.caller_dirs().state.join("stored"))?;
        for name in list_segments_after(ctx, machine, &directory, index).await? {
            let from = format!("{directory}/{name}");
            PartialCopy::new(ctx, machine, from, staged.path().join(name)).await?.load_until_zeros(ctx).await?;
        }
        Ok(staged)
    }

    /// Returns the seconds since the member last wrote its WAL, by the clock of its host; none if that is unknown.
    pub async fn read_wal_age(&self, ctx: &CallerContext<'_>) -> Option<i64> {
        let dirs = self.resolve_dirs(ctx).await.ok()?;
        let (_, last) = list_numbered_files(ctx, &dirs.machine, &dirs.wal_dir(), ".wal").await.ok()?.pop()?;
        let path = format!("{}/{last}", dirs.wal_dir());

        let written = dirs.machine.read_output(ctx, &["stat", "-L", "-c", "%Y", "--", &path]).await.ok()?;
        let now = dirs.machine.read_output(ctx, &["date", "+%s"]).await.ok()?;
        now.trim().parse::<i64>().ok()?.checked_sub(written.trim().parse().ok()?)
    }

    /// Lists the archives of the member's data with the times at which they were made, oldest first.
    ///
    /// # Errors
    /// The host cannot be queried.
    pub async fn list_archive_times(&self, ctx: &CallerContext<'_>) -> Result<Vec<(UtcTimestamp, String)>> {
        let dirs = self.resolve_dirs(ctx).await?;
        let archived = if self.manages_dirs() { dirs.data.clone() } else { dirs.member_dir() };
        let (parent, name) = crate::machine::split_path(&archived);
        let directory = dirs.archives.as_deref().unwrap_or(parent).trim_end_matches('/');

        let parse = |file: &String| {
            let stamp = file.strip_prefix(name)?.strip_prefix(".aside-")?;
            let time = chrono::NaiveDateTime::parse_from_str(stamp, "%Y%m%dT%H%M%S%.f").ok()?;
            Some((UtcTimestamp(time.and_utc().timestamp_nanos_opt()?), format!("{directory}/{file}")))
        };
        let files = dirs.machine.list_dir(ctx, directory).await??.unwrap_or_default();
        let mut archives: Vec<_> = files.iter().filter_map(parse).collect();
        archives.sort();
        Ok(archives)
    }
}

/// Reads the state from a database.
fn read_state(image: &BoltFile) -> storage_error::Result<StoredState> {
    let mut records = ClusterRecords::default();
    let mut last = None;
    let mut visited_pages = PageSet::new(image.active_meta().pages);

    for bucket in image.read_buckets()? {
        match &*bucket.name {
            mvcc::KEY_BUCKET => {
                let edge = RightmostPath::read_path(image, &bucket)?;
                let key = edge.last_key(image)?.map(RowKey::parse).transpose();
                let locate_flaw = |flaw| StorageError::new(image.file_location().in_bucket(mvcc::KEY_BUCKET), flaw);
                last = key.map_err(locate_flaw)?.map(|change| change.rev);
            }
            b"members" | b"members_removed" | b"meta" | b"auth" => {
                let mut walk = TreeWalk::new(image, &bucket, &mut visited_pages, None);
                while let Some(row) = walk.next_row()? {
                    records.add_bucket_row(image, &bucket.name, &row)?;
                }
            }
            _ => {}
        }
    }

    let span = StoreRevisionRange { last, ..records.applied.compacted_range() };
    Ok(StoredState {
        revision: Revision(span.newest_revision()),
        applied_index: records.applied.consistent_index.unwrap_or(0),
        auth_revision: records.auth_revision,
        members: records.members,
        removed: records.removed,
    })
}

/// A partial local copy of a file on a member's host. It has the blocks that were needed so far.
struct PartialCopy<'m> {
    machine: &'m HostMachine,
    from: String,
    path: PathBuf,
    file: File,
    length: u64,
    copied: BTreeSet<u64>,
}

impl<'m> PartialCopy<'m> {
    async fn new(ctx: &CallerContext<'_>, machine: &'m HostMachine, from: String, path: PathBuf) -> Result<Self> {
        let size = machine.read_output(ctx, &["stat", "-L", "-c", "%s", "--", &from]).await?;
        let length = size.trim().parse().unwrap_or(0);
        let file = create_sparse_file(&path, length)?;
        Ok(PartialCopy { machine, from, path, file, length, copied: BTreeSet::new() })
    }

    /// Reads the file as a database. A missing page reads as zeros and causes an error; it is copied then, and the read
    /// is repeated. A block may end inside a page, and those zeros would pass as data. So the reader gets another file,
    /// with only whole pages.
    async fn read_database<T>(
        &mut self,
        ctx: &CallerContext<'_>,
        read: impl Fn(&BoltFile) -> storage_error::Result<T>,
    ) -> Result<T> {
        self.load_blocks(ctx, 0..BLOCK_SIZE).await?;
        let head = BoltFile::open(&self.path).map_err(|problem| self.corruption_error(&problem))?;
        let page_size = u64::from(head.active_meta().page_size);

        let path = self.path.with_extension("pages");
        let pages = create_sparse_file(&path, self.length)?;
        let mut wanted = 0..2 * page_size;
        let mut present = BTreeSet::new();
        loop {
            let bytes = self.read_range(ctx, wanted.clone()).await?;
            pages.write_all_at(&bytes, wanted.start).map_err(|source| self.io_error(source))?;
            let problem = match BoltFile::open(&path).and_then(|image| read(&image)) {
                Ok(found) => return Ok(found),
                Err(problem) => problem,
            };

            // The problem is real unless it is on a page that has yet to be copied.
            let start = match problem.file_location().page.and_then(|page| page.checked_mul(page_size)) {
                Some(start) if start < self.length && !present.contains(&start) => start,
                _ => return Err(self.corruption_error(&problem).into()),
            };
            present.insert(start);

            let field = self.read_range(ctx, start + OVERFLOW_AT..start + OVERFLOW_AT + 4).await?;
            let overflow = u32::from_le_bytes(field.try_into().unwrap_or_default());

            wanted = start..start + page_size + u64::from(overflow).saturating_mul(page_size).min(LONGEST_PAGE);
        }
    }

    /// Returns the bytes that the file has in a range.
    async fn read_range(&mut self, ctx: &CallerContext<'_>, range: Range<u64>) -> Result<Vec<u8>> {
        self.load_blocks(ctx, range.clone()).await?;
        let mut bytes = vec![0; usize::try_from(range.end.min(self.length).saturating_sub(range.start)).unwrap_or(0)];
        self.file.read_exact_at(&mut bytes, range.start).map_err(|source| self.io_error(source))?;
        Ok(bytes)
    }

    /// Copies a WAL file up to the zeros after its last record.
    async fn load_until_zeros(&mut self, ctx: &CallerContext<'_>) -> Result<()> {
        let mut at = 0;
        while self.read_range(ctx, at..at + MAX_BYTES).await?.iter().any(|byte| *byte != 0) {
            at += MAX_BYTES;
        }
        Ok(())
    }

    /// Copies the missing blocks in a range.
    async fn load_blocks(&mut self, ctx: &CallerContext<'_>, range: Range<u64>) -> Result<()> {
        let blocks = range.start / BLOCK_SIZE..range.end.min(self.length).div_ceil(BLOCK_SIZE);
        let missing: Vec<u64> = blocks.filter(|block| !self.copied.contains(block)).collect();

        let from = format!("if={}", self.from);
        let size = format!("bs={BLOCK_SIZE}");
        for run in missing.chunk_by(|block, next| block + 1 == *next).flat_map(|run| run.chunks(MAX_BLOCKS)) {
            let Some(first) = run.first() else { continue };
            let skip = format!("skip={first}");
            let count = format!("count={}", run.len());
            let part = self.machine.read_bytes(ctx, &["dd", &from, &size, &skip, &count]).await?;
            self.file.write_all_at(&part, first * BLOCK_SIZE).map_err(|source| self.io_error(source))?;
            self.copied.extend(run);
        }
        Ok(())
    }

    fn io_error(&self, source: std::io::Error) -> FileWriteError {
        FileWriteError::from_io("write to", &self.path, source)
    }

    /// Returns the error for a corrupt database, with its path on the member's host.
    fn corruption_error(&self, problem: &StorageError) -> HostError {
        let within = problem.file_location().describe_position();
        let why = if within.is_empty() {
            problem.error_kind().to_string()
        } else {
            format!("{within}: {}", problem.error_kind())
        };
        HostError::DatabaseCorrupt { path: self.from.clone(), place: self.machine.machine_name(), why }
    }
}

fn create_sparse_file(path: &Path, length: u64) -> Result<File, FileWriteError> {
    let create_error = |source| FileWriteError::from_io("create", path, source);
    let file = File::options().read(true).write(true).create_new(true).open(path).map_err(create_error)?;
    file.set_len(length).map_err(create_error)?;
    Ok(file)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
mod tests {
    use etcdsh_base::caller_dirs::CallerDirs;
    use etcdsh_storage::fixtures::{ModelStore, small_snapshot, write_temp_database};
    use tokio_util::sync::CancellationToken;

    use super::*;

    /// Reads the newest revision, and returns it with the number of copied blocks.
    async fn read(path: &Path) -> Result<(i64, usize)> {
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let cancel = CancellationToken::new();
        let ctx = CallerContext::new(&dirs, &|_| {}, &cancel);
        let machine = HostMachine::for_test(&dirs, None);
        let from = path.to_str().unwrap().to_owned();
        let mut copy = PartialCopy::new(&ctx, &machine, from, home.path().join("db")).await?;
        let state = copy.read_database(&ctx, read_state).await?;
        Ok((state.revision.0, copy.copied.len()))
    }

    #[tokio::test]
    async fn newest_revision_is_read_from_few_blocks() {
        let made = small_snapshot(50_000);
        let image = BoltFile::open(&made.path).unwrap();
        let (stats, records) = etcdsh_storage::format::snapshot_stats::read_snapshot_stats(&image).unwrap();
        let blocks = image.file_length().div_ceil(BLOCK_SIZE);
        let (revision, copied) = read(&made.path).await.unwrap();
        assert_eq!(revision, stats.revision_range(&records).newest_revision());
        assert!(copied <= 6 && blocks > 12, "{copied} of {blocks}");
    }

    #[tokio::test]
    async fn page_that_spans_several_blocks_is_read_whole() {
        for (count, size) in (1..=4).flat_map(|count| [50_000, 140_000, 300_000].map(|size| (count, size))) {
            let mut store = ModelStore::default();
            for main in 2..count + 2 {
                store.change_key(mvcc::MvccRevision { main, sub: 0 }, b"big", Some(vec![b'v'; size]), 0);
            }
            assert_eq!(read(&write_temp_database(&store.to_file()).path).await.unwrap().0, count + 1, "{size}");
        }
    }

    #[tokio::test]
    async fn corrupt_database_is_an_error() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("db");
        std::fs::write(&path, vec![7; 300_000]).unwrap();
        assert_eq!(read(&path).await.unwrap_err().code(), "host_data_dir");
    }
}
