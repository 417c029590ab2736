//! Reads the database and the WAL of a member, and checks that they belong together.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::path::{Path, PathBuf};

use etcdsh_base::codes;
use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_base::error::{CallInterrupted, Result};
use etcdsh_base::file::SavedFileInfo;
use etcdsh_base::id::{MemberId, Revision};
use etcdsh_base::severity::Severity;
use etcdsh_base::version::Version;
use etcdsh_host::DiskCopy;
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::check::{FileCheckReport, check_contents, check_saved_file};
use etcdsh_storage::format::hashkv::{FileHashKv, compute_hashkv};
use etcdsh_storage::format::mvcc::for_each_row;
use etcdsh_storage::format::snap::SnapFile;
use etcdsh_storage::format::v2::V2Store;
use etcdsh_storage::format::wal::{RaftLog, find_applied_lease_change, list_puts, may_put, read_store_requests};
use futures_util::future::{LocalBoxFuture, join};

use super::data_copy::{DataCopy, DatabaseFacts};
use crate::call::context::CallContext;
use crate::file_source::read_file;

/// The number of last writes of a WAL that are searched in a database, or the reverse. Any of the former may have
/// failed.
const COMPARED_WRITES: usize = 100;

pub(super) async fn read_log(directory: Option<PathBuf>) -> Result<RaftLog> {
    let Some(directory) = directory else {
        return Ok(RaftLog::missing());
    };
    Ok(spawn_blocking(move || RaftLog::read(&directory)).await??)
}

/// Checks a database. The inner error is its corruption.
///
/// # Errors
/// The file cannot be read.
pub async fn read_database(ctx: &CallContext<'_>, path: &Path) -> Result<Result<DatabaseFacts, String>> {
    describe_database(path, read_file(ctx, "file", path, check_contents).await)
}

/// Like [`read_database`], for a snapshot that this call has saved.
pub(crate) async fn read_saved_database(
    ctx: &CallContext<'_>,
    path: &Path,
    saved: SavedFileInfo,
) -> Result<Result<DatabaseFacts, String>> {
    describe_database(path, read_file(ctx, "file", path, move |image| check_saved_file(image, &saved)).await)
}

/// Computes the HashKV of a database that this call has checked, without computing its SHA-256 again.
pub(crate) async fn hash_checked_database(
    ctx: &CallContext<'_>,
    path: &Path,
    revision: Revision,
    compacted: Option<Revision>,
) -> Result<FileHashKv> {
    let hash = move |image: &BoltFile| {
        image.mark_hash_verified();
        compute_hashkv(image, Some(revision.0), compacted.map(|compacted| compacted.0))
    };
    read_file(ctx, "revision", path, hash).await
}

fn describe_database(path: &Path, checked: Result<FileCheckReport>) -> Result<Result<DatabaseFacts, String>> {
    let checked = match checked {
        Err(error)
            if error.is_retryable()
                || [codes::FILE_UNREADABLE, codes::DISK_FULL, CallInterrupted::CODE].contains(&error.code()) =>
        {
            return Err(error);
        }
        // The message would name the local copy.
        Err(error) => return Ok(Err(error.to_single_line().replace(&*path.to_string_lossy(), "member/snap/db"))),
        Ok(checked) => checked,
    };
    if let Some(found) = checked.findings.iter().find(|finding| finding.severity == Severity::Error) {
        return Ok(Err(found.problem.error_kind().to_string()));
    }

    let records = checked.records;
    let revision = checked.span.newest_revision();
    let version = records.cluster_version.as_deref().and_then(Version::parse);
    // etcd 3.4 never updates the term that a restore or a later version has stored.
    let has_term = version.is_some_and(|version| version >= Version::new(3, 5, 0));
    Ok(Ok(DatabaseFacts {
        revision: Revision(revision),
        compacted: checked.span.compacted_revision().map(Revision),
        applied: records.applied.consistent_index.unwrap_or(0),
        term: records.applied.term.filter(|term| has_term && *term > 0),
        keys: Some(checked.stats.keys),
        is_unused: revision <= 1 && records.users.is_empty() && records.roles.is_empty() && records.leases == 0,
        version,
        removed: records.removed,
        members: records.members,
    }))
}

async fn read_own_database(ctx: &CallContext<'_>, files: &DiskCopy) -> Result<Result<DatabaseFacts, String>> {
    match &files.database {
        Some(path) if DatabaseFile::from(path).is_wrapped() => {
            Ok(Err("it is compressed or encrypted, so etcd cannot open it until it is unpacked".to_owned()))
        }
        Some(path) => read_database(ctx, path).await,
        None => Ok(Err("the file is missing".to_owned())),
    }
}

/// Reads the copy of a member's disk. Returns none if it has no data.
pub(super) fn read_copy<'a>(
    ctx: &'a CallContext<'_>,
    files: &'a DiskCopy,
) -> LocalBoxFuture<'a, Result<Option<DataCopy>>> {
    Box::pin(async move {
        if files.database.is_none() && files.wal.is_none() {
            return Ok(None);
        }

        let (log, database) = join(read_log(files.wal.clone()), read_own_database(ctx, files)).await;
        let mut log = log?;
        let mut database = database?;

        // A join WAL with which etcd has not started yet.
        if files.database.is_none() && log.owner.is_some() && log.problem.is_none() && log.last_index() == 0 {
            return Ok(None);
        }

        if let Some(snapshot) = files.snapshot.as_deref().and_then(|path| SnapFile::read(path).ok())
            && let Ok(store) = V2Store::parse(&snapshot.store)
        {
            let stored = (store.user_nodes + store.auth_nodes > 0).then_some(snapshot.index);
            log.v2_write = log.v2_write.filter(|index| *index > snapshot.index).or(stored);
        }

        // etcd creates the database before it learns that it cannot join, and may exit before that has a bucket for keys.
        // On a full disk, it has not even a byte.
        if let (Some(path), None) = (&files.database, &files.wal) {
            let has_no_store =
                read_file(ctx, "file", path, |_| Ok(())).await.is_err_and(|error| error.code() == codes::STORE_MISSING);
            let is_empty = std::fs::metadata(path).is_ok_and(|file| file.len() == 0);
            if has_no_store || is_empty || database.as_ref().is_ok_and(|database| database.is_unused) {
                return Ok(None);
            }
        }

        // etcd also creates one in place of a missing database, before it learns that the WAL is not enough.
        let is_log_partial = log.start > 0 || log.is_restored;
        if is_log_partial && database.as_ref().is_ok_and(|facts| facts.is_unused && facts.applied == 0) {
            database = Err("the file is empty, and the WAL has only the later writes".to_owned());
        }

        if database.as_ref().is_ok_and(|facts| is_of_other_cluster(facts, &log)) {
            database = Err("it belongs to another cluster than the WAL".to_owned());
        }

        let mut copy = DataCopy::new(database, log);
        raise_commit_index(ctx, files, &mut copy).await?;
        check_database_ahead_of_log(ctx, files, &mut copy).await?;
        Ok(Some(copy))
    })
}

/// Returns true if a database has none of the members that a WAL names. The owner alone would not tell: a member that
/// has just joined does not have itself in its database yet.
fn is_of_other_cluster(database: &DatabaseFacts, log: &RaftLog) -> bool {
    let Some(owner) = &log.owner else { return false };
    if log.changes.is_empty() || database.members.is_empty() {
        return false;
    }

    let has_member = |id: MemberId| database.members.iter().any(|member| member.id == id);
    !has_member(owner.member) && !log.changes.iter().any(|(_, change)| has_member(change.member))
}

/// Counts a lease change in the tail of the WAL as committed, if a database without a term has applied it.
async fn raise_commit_index(ctx: &CallContext<'_>, files: &DiskCopy, copy: &mut DataCopy) -> Result<()> {
    if let Ok(facts) = &copy.database
        && let Some(path) = files.database.as_deref()
        && let Some(wal) = files.wal.clone()
        && facts.term.is_none()
        && copy.log.problem.is_none()
        && copy.log.list_writes().next() > Some(copy.committed())
    {
        let after = facts.applied;
        let applied = read_file(ctx, "file", path, move |image| find_applied_lease_change(&wal, after, image)).await?;
        copy.log.commit = copy.log.commit.max(applied.unwrap_or(0));
    }
    Ok(())
}

/// Checks that a database that is ahead of its WAL has the last writes of that WAL. Otherwise the database is marked as
/// unusable, or the WAL as another history.
async fn check_database_ahead_of_log(ctx: &CallContext<'_>, files: &DiskCopy, copy: &mut DataCopy) -> Result<()> {
    if let Ok(facts) = &copy.database
        && let Some(path) = files.database.as_deref()
        && let Some(wal) = files.wal.as_deref()
        && facts.applied > copy.log.last_index()
        && copy.log.problem.is_none()
        && let Some(first) = copy.log.list_writes().take(COMPARED_WRITES).last()
    {
        // A cluster that is restored or bootstrapped again counts its entries from 1, and may have the same IDs.
        let PutCounts { found, missing } = count_puts_in_database(ctx, path, wal, first).await?;
        let log_alone = DataCopy::new(
            Err("it is ahead of the WAL, but lacks its writes; it may be a backup from before them".to_owned()),
            copy.log.clone(),
        );
        if found == 0 && missing > 0 && facts.compacted.is_none() {
            *copy = log_alone;
        } else if copy.log.is_restored && (found == 0 || missing > 0) {
            // A compaction may have removed them, so the operator decides.
            copy.later_log = Some(Box::new(DataCopy { is_other_history: true, ..log_alone }));
        }
    }
    Ok(())
}

struct PutCounts {
    found: usize,
    missing: usize,
}

/// Counts the puts of a WAL, from an entry on, that a database has and that it lacks.
async fn count_puts_in_database(ctx: &CallContext<'_>, path: &Path, wal: &Path, first: u64) -> Result<PutCounts> {
    let wal = wal.to_owned();
    let count = move |image: &BoltFile| {
        let requests = read_store_requests(&wal, first - 1)?;
        let puts = requests.iter().flat_map(|request| list_puts(request));
        let puts: HashMap<_, _> = puts.map(|put| (put, Cell::new(false))).collect();

        for_each_row(image, None, |_, _, pair| {
            if let Some(is_found) = puts.get(&(pair.key, pair.value)) {
                is_found.set(true);
            }
            true
        })?;

        let found = puts.values().filter(|is_found| is_found.get()).count();
        Ok(PutCounts { found, missing: puts.len() - found })
    };
    read_file(ctx, "file", path, count).await
}

/// Returns true if one of the last puts of a database is shown to be missing in a copy, whose WAL is in `wal`.
pub(super) async fn has_unlogged_put(ctx: &CallContext<'_>, path: &Path, wal: &Path, copy: &DataCopy) -> Result<bool> {
    let wal = wal.to_owned();
    let has_database = copy.database.is_ok();
    let (after, revision, count) = match &copy.database {
        Ok(database) => (database.applied, database.revision.0, COMPARED_WRITES),
        // Without a database, only the newest put is known to be in the WAL, if that has any.
        Err(_) => (copy.log.start, 0, 1),
    };

    let search = move |image: &BoltFile| {
        let requests = read_store_requests(&wal, after)?;
        let mut last = VecDeque::new();
        for_each_row(image, None, |_, row, pair| {
            if row.rev.main > revision && !row.is_tombstone {
                last.truncate(count - 1);
                last.push_front((pair.key.to_vec(), pair.value.to_vec()));
            }
            true
        })?;

        let can_tell = has_database || requests.iter().any(|request| list_puts(request).next().is_some());
        Ok(can_tell && last.iter().any(|(key, value)| !requests.iter().any(|request| may_put(request, key, value))))
    };
    read_file(ctx, "file", path, search).await
}
