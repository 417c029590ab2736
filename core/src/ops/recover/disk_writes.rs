//! Whether a backup has the writes of a disk that the hash of its keys does not show: those that are only in its WAL,
//! and its users. After a rollback, the backups of the abandoned history continue the disk's keys too, and neither
//! terms nor revisions tell that.

use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_observe::state::data_copy::DatabaseFacts;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::mvcc::for_each_row;
use etcdsh_storage::format::schema::ClusterRecords;
use etcdsh_storage::format::storage_error;
use etcdsh_storage::format::wal::{may_put, read_store_requests, request_name};

use super::later_writes::SnapshotSigns;
use super::round::RoundInput;
use crate::ops::prelude::*;

/// Returns why a backup that continues the keys of the best database may still not continue its disk.
///
/// # Errors
/// A file cannot be read.
pub(super) async fn find_doubt(
    round: &RoundInput<'_>,
    file: &Path,
    backup: &DatabaseFacts,
    own: &DatabaseFacts,
) -> Result<Option<&'static str>> {
    let RoundInput { ctx, gathered, diagnosis, .. } = *round;
    let Some(member) = diagnosis.choose_log() else { return Ok(None) };
    let Some(copy) = member.copy else { return Ok(None) };
    let log = &copy.log;
    let database = diagnosis.best.and_then(|best| gathered.files.get(best)?.database.as_deref());

    // A WAL that does not continue its database is compared with the backup on its own.
    let mut wal = None;
    let mut last_write = None;
    if copy.later_log.is_none() {
        wal = gathered.files.get(member.at).and_then(|files| files.wal.as_deref());
        last_write = log.list_writes().next().and_then(|index| log.get(index));
    }

    let is_in_backup = |id| backup.members.iter().any(|member| member.id == id);
    let mut is_restored = !own.members.is_empty() && !own.members.iter().any(|member| is_in_backup(member.id));
    // A restore may keep the IDs. It begins a new WAL, which lacks the last put of the database until there is another
    // one.
    if let Some(database) = database
        && let Some(wal) = wal
        && log.start == 0
        && log.last_index() >= own.applied
    {
        let signs = file_source::read_file(ctx, "db", database, SnapshotSigns::read).await?;
        let places = signs.find_last_put(wal, 0, own.applied)?;
        is_restored |= signs.last_put.is_some() && !places.is_up_to_index;
    }
    if is_restored {
        return Ok(Some("a restore may have rolled back its later writes on purpose"));
    }

    // A state from a change log has the term of its base snapshot.
    let has_own_term = split_point_in_time(file).is_none();
    let is_of_earlier_term = match (backup.term, last_write) {
        (Some(term), Some(write)) => has_own_term && term < write.term,
        _ => false,
    };
    if is_of_earlier_term || !has_disk_writes(ctx, file, own, database, wal).await? {
        return Ok(Some("it may lack the last writes or users of that disk"));
    }
    Ok(None)
}

/// Returns whether a backup lacks nothing of a database and a WAL, or else has only changes that the WAL has too.
///
/// # Errors
/// A file cannot be read.
async fn has_disk_writes(
    ctx: &CallContext<'_>,
    backup: &Path,
    own: &DatabaseFacts,
    database: Option<&Path>,
    wal: Option<&Path>,
) -> Result<bool> {
    let requests = match wal {
        Some(wal) => read_store_requests(wal, own.applied)?,
        None => Vec::new(),
    };
    let is_auth_change = |name: &str| name.starts_with("auth_user") || name.starts_with("auth_role");
    let auth_changes = requests.iter().filter(|request| is_auth_change(request_name(request))).count() as u64;

    let after = own.revision;
    let read =
        move |image: &BoltFile| Ok((match_requests(image, after, &requests)?, ClusterRecords::read_unchecked(image)?));
    let (matched, backup_records) = file_source::read_file(ctx, "backup", backup, read).await?;
    if matched.is_within_wal {
        return Ok(true);
    }
    if !matched.reaches_wal_end {
        return Ok(false);
    }

    // Changes of users and roles leave no rows, but raise the auth revision.
    let Some(database) = database else { return Ok(true) };
    let disk_records = file_source::read_file(ctx, "db", database, ClusterRecords::read_unchecked).await?;
    let auth_revision = |records: &ClusterRecords| records.auth_revision.unwrap_or(0).max(1);
    Ok(auth_revision(&backup_records) >= auth_revision(&disk_records) + auth_changes)
}

/// How the later changes of a backup compare with the requests in a WAL.
struct MatchedRequests {
    /// The backup has later changes, and the WAL has the request behind each.
    is_within_wal: bool,
    /// No request that may change a key follows the last one that was matched.
    reaches_wal_end: bool,
}

/// Finds the request behind each change of a backup after a revision.
fn match_requests(image: &BoltFile, after: Revision, requests: &[Vec<u8>]) -> storage_error::Result<MatchedRequests> {
    let mut next_request = 0;
    let mut matched_revision = after.0;
    let mut has_all = true;
    for_each_row(image, None, |_, change, pair| {
        if change.rev.main <= after.0 {
            return true;
        }

        let is_cause = |request: &Vec<u8>| {
            if change.is_tombstone {
                matches!(request_name(request), "delete_range" | "txn" | "lease_revoke")
            } else {
                may_put(request, pair.key, pair.value)
            }
        };
        // All changes of a revision come from one request.
        let first = next_request - usize::from(change.rev.main == matched_revision);
        match requests.iter().skip(first).position(is_cause) {
            Some(skipped) => {
                next_request = first + skipped + 1;
                matched_revision = change.rev.main;
            }
            None => has_all = false,
        }
        has_all
    })?;

    let may_change_key = |request: &Vec<u8>| matches!(request_name(request), "put" | "delete_range" | "txn");
    Ok(MatchedRequests {
        is_within_wal: has_all && next_request > 0,
        reaches_wal_end: !requests.iter().skip(next_request).any(may_change_key),
    })
}

#[cfg(test)]
mod tests {
    use etcdsh_storage::fixtures::{ModelStore, NumberGenerator, write_temp_database};
    use etcdsh_storage::format::proto::MessageWriter;

    use super::*;

    /// The fields of a deletion are a key and the end of a range, so its bytes can equal those of a put.
    #[test]
    fn deletion_is_not_taken_for_a_put() {
        let file = write_temp_database(&ModelStore::random(&mut NumberGenerator::new(1), 5, 10).to_file());
        let image = BoltFile::open(&file.path).unwrap();
        for (field, is_put) in [(4, true), (5, false)] {
            let mut requests = Vec::new();
            for_each_row(&image, None, |_, row, pair| {
                let fields = MessageWriter::default().with_bytes(1, pair.key).with_bytes(2, pair.value).into_bytes();
                requests.push(
                    MessageWriter::default().with_bytes(if row.is_tombstone { 5 } else { field }, &fields).into_bytes(),
                );
                true
            })
            .unwrap();
            assert_eq!(match_requests(&image, Revision(0), &requests).unwrap().is_within_wal, is_put);
        }
    }
}
