//! Whether a backup has the writes of a disk that the hash of its keys does not show: those that are only in its WAL, and its users.
//! After a rollback, the backups of the abandoned history continue the disk's keys too, and neither terms nor revisions tell that.

use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_observe::state::data_copy::DatabaseFacts;
use etcdsh_observe::state::gather::GatheredEvidence;
use etcdsh_observe::state::states::ClusterDiagnosis;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::mvcc::for_each_row;
use etcdsh_storage::format::schema::ClusterRecords;
use etcdsh_storage::format::storage_error;
use etcdsh_storage::format::wal::{may_put, read_store_requests, request_name};

use super::later_writes::SnapshotSigns;
use crate::ops::prelude::*;

/// Returns why a backup that continues the keys of the best database may still not continue its disk.
///
/// # Errors
/// A file cannot be read.
pub(super) async fn find_doubt(
    ctx: &CallContext<'_>,
    (file, backup): (&Path, &DatabaseFacts),
    own: &DatabaseFacts,
    (gathered, diagnosis): (&GatheredEvidence, &ClusterDiagnosis<'_>),
) -> Result<Option<&'static str>> {
    let Some((at, copy)) = diagnosis.choose_log().and_then(|it| Some((it.at, it.copy?))) else { return Ok(None) };
    // A WAL that does not continue its database is compared with the backup on its own.
    let log = &copy.log;
    let is_continued = copy.later_log.is_none();
    let database = diagnosis.best.and_then(|best| gathered.files.get(best)?.database.as_deref());
    let wal = gathered.files.get(at).and_then(|files| files.wal.as_deref()).filter(|_| is_continued);
    let is_known = |id| backup.members.iter().any(|member| member.id == id);
    let mut is_restored = !own.members.is_empty() && !own.members.iter().any(|member| is_known(member.id));
    // A restore may keep the IDs. It begins a new WAL, which lacks the last put of the database until there is another one.
    if let Some((database, wal)) = database.zip(wal).filter(|_| log.start == 0 && log.last_index() >= own.applied) {
        let signs = file_source::read_file(ctx, "db", database, SnapshotSigns::read).await?;
        is_restored |= signs.last_put.is_some() && !signs.find_last_put(wal, (0, own.applied))?.0;
    }
    if is_restored {
        return Ok(Some("a restore may have rolled back its later writes on purpose"));
    }
    // A state from a change log has the term of its base snapshot.
    let term = backup.term.filter(|_| split_point_in_time(file).is_none());
    let last_write = log.list_writes().next().and_then(|index| log.get(index)).filter(|_| is_continued);
    let has_writes = term.zip(last_write).is_none_or(|(term, write)| term >= write.term)
        && has_disk_writes(ctx, file, (own, database), wal).await?;
    Ok((!has_writes).then_some("it may lack the last writes or users of that disk"))
}

/// Returns whether a backup lacks nothing of a database and a WAL, or else has only changes that the WAL has too.
///
/// # Errors
/// A file cannot be read.
async fn has_disk_writes(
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
    let mut next = 0;
    let mut revision = after.0;
    let mut has_all = true;
    for_each_row(image, None, |_, change, pair| {
        if change.rev.main <= after.0 {
            return true;
        }
        let is_cause = |request: &Vec<u8>| match change.is_tombstone {
            true => matches!(request_name(request), "delete_range" | "txn" | "lease_revoke"),
            false => may_put(request, pair.key, pair.value),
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
            assert_eq!(match_requests(&image, Revision(0), &requests).unwrap().0, is_put);
        }
    }
}
