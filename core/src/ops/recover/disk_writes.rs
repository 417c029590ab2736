//! Whether a backup has the writes of a disk that the hash of its keys does not show: those that are only in its WAL, and its users.
//! After a rollback, the backups of the abandoned history continue the disk's keys too, and neither terms nor revisions tell that.

use crate::format::bolt::BoltFile;
use crate::format::mvcc::for_each_row;
use crate::format::proto::MessageWriter;
use crate::format::schema::ClusterRecords;
use crate::format::storage_error;
use crate::format::wal::{read_store_requests, request_name};
use crate::observe::state::data_copy::DatabaseFacts;
use crate::ops::prelude::*;

/// Returns whether a backup lacks nothing of a database and a WAL, or else has only changes that the WAL has too.
///
/// # Errors
/// A file cannot be read.
pub(super) async fn has_disk_writes(
    ctx: &CallContext<'_>,
    backup: &Path,
    (own, database): (&DatabaseFacts, Option<&Path>),
    wal: Option<&Path>,
) -> Result<bool> {
    let requests = wal.map(|wal| read_store_requests(wal, own.applied)).transpose()?.unwrap_or_default();
    let is_auth_change = |name: &str| name.starts_with("auth_user") || name.starts_with("auth_role");
    let auth_changes = requests.iter().filter(|request| is_auth_change(request_name(request))).count() as u64;
    let after = own.revision;
    let read =
        move |image: &BoltFile| Ok((match_requests(image, after, &requests)?, ClusterRecords::read_unchecked(image)?));
    let ((is_older, is_complete), theirs) = file_source::read_file(ctx, "backup", backup, read).await?;
    let Some(database) = database.filter(|_| is_complete && !is_older) else { return Ok(is_older || is_complete) };
    let ours = file_source::read_file(ctx, "db", database, ClusterRecords::read_unchecked).await?;
    let [needed, reached] = [&ours, &theirs].map(|records| records.auth_revision.unwrap_or(0).max(1));
    Ok(reached >= needed + auth_changes)
}

/// Finds the request behind each change of a backup after a revision. Returns whether each has one, and whether no request that may
/// change a key remains.
fn match_requests(image: &BoltFile, after: Revision, requests: &[Vec<u8>]) -> storage_error::Result<(bool, bool)> {
    let (mut next, mut revision, mut has_all) = (0, after.0, true);
    for_each_row(image, None, |_, change, pair| {
        if change.rev.main <= after.0 {
            return true;
        }
        let put = MessageWriter::default().with_bytes(1, pair.key);
        let put = if pair.value.is_empty() { put } else { put.with_bytes(2, pair.value) }.into_bytes();
        let is_cause = |request: &Vec<u8>| match change.is_tombstone {
            true => matches!(request_name(request), "delete_range" | "txn" | "lease_revoke"),
            false => request.windows(put.len()).any(|part| part == put),
        };
        // All changes of a revision come from one request.
        let first = next - usize::from(change.rev.main == revision);
        match requests.iter().skip(first).position(is_cause) {
            Some(skipped) => (next, revision) = (first + skipped + 1, change.rev.main),
            None => has_all = false,
        }
        has_all
    })?;
    let may_change_key = |request: &Vec<u8>| matches!(request_name(request), "put" | "delete_range" | "txn");
    Ok((has_all && next > 0, !requests.iter().skip(next).any(may_change_key)))
}
