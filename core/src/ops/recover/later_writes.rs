//! The writes that only the WAL beside a corrupt database has, and whether a backup can get them.

use crate::backup::point_in_time::read_catalog_of;
use crate::change::recovery::planner::BackupCopy;
use crate::data_source::split_point_in_time;
use crate::format::bolt::BoltFile;
use crate::format::mvcc::for_each_row;
use crate::format::proto::MessageWriter;
use crate::format::wal::read_store_requests;
use crate::observe::state::data_copy::{DataCopy, DatabaseFacts};
use crate::observe::state::gather::{GatheredEvidence, read_database};
use crate::observe::state::states::{ClusterDiagnosis, DiagnosedMember};
use crate::ops::prelude::*;

/// Names the member whose WAL is applied to a backup, or else one whose writes would be lost. A state from a change log has the Raft
/// index of its base snapshot, so the newest state is replaced by that snapshot and the WAL.
///
/// # Errors
/// A file cannot be read.
pub(super) async fn add_later_writes(
    ctx: &CallContext<'_>,
    backup: &mut BackupCopy,
    (facts, is_newest): (DatabaseFacts, bool),
    (gathered, diagnosis): (&GatheredEvidence, &ClusterDiagnosis<'_>),
) -> Result<()> {
    let of_state = split_point_in_time(&backup.file).map(|(base, _)| base);
    let (file, facts) = match of_state.clone().filter(|_| is_newest) {
        Some(base) => read_database(ctx, &base).await?.map_or((None, facts), |facts| (Some(base), facts)),
        None => (of_state.is_none().then(|| backup.file.clone()), facts),
    };
    let logged = usize::try_from(backup.revision.0 - facts.revision.0).unwrap_or(0);
    let (ids, applied): (Vec<_>, _) = (facts.members.iter().map(|member| member.id).collect(), facts.applied);
    let base = DataCopy::of_snapshot(facts);
    // A restored cluster has other IDs, and counts its entries from 1 again.
    let is_own = |member: &DiagnosedMember<'_>| member.owner.is_some_and(|owner| ids.contains(&owner.member));
    let has_more = |(member, copy): &(&DiagnosedMember<'_>, &DataCopy)| match is_own(member) {
        // Each revision in the change log has taken one write.
        true if copy.continues(&base) => copy.count_writes_after(&base) > logged,
        is_own => copy.log.list_writes().next().is_some_and(|last| !is_own || last > applied),
    };
    let later = diagnosis.members.iter().filter_map(|member| Some((member, member.copy?))).filter(has_more);
    let Some((member, copy)) =
        later.max_by_key(|(member, copy)| (is_own(member) && copy.continues(&base), copy.position()))
    else {
        return Ok(());
    };
    let wal = gathered.files.get(member.at).and_then(|files| files.wal.as_deref());
    let obstacle = match file.zip(wal) {
        _ if !is_own(member) => "the cluster was restored or rebuilt since that backup",
        _ if !copy.continues(&base) => "that WAL does not reach back to the backup",
        None => "a state from a change log has no Raft index",
        // The copy that the WAL is applied to would be the decrypted backup on a disk.
        Some((file, _))
            if file_source::read_file(ctx, "backup", &file, |image| Ok(image.database_file().is_secret())).await? =>
        {
            "the backup is encrypted"
        }
        Some((file, wal)) if may_be_built(ctx, &file, (wal, base.find_replay_start())).await? => {
            "the backup seems to have some of them already, as a file from a change log has; pass its base snapshot as `--backup`"
        }
        Some((file, _)) => {
            (backup.file, backup.later_log) = (file, Some(member.name.clone()));
            return Ok(());
        }
    };
    backup.dropped_log = Some((member.name.clone(), obstacle.to_owned()));
    Ok(())
}

/// Returns true if the last put in a snapshot is also among the requests after its Raft index. `backup extract` and earlier versions of
/// `backup follow` write such files, with no sign of it. Applying a write twice would shift all later revisions.
async fn may_be_built(ctx: &CallContext<'_>, file: &Path, (wal, after): (&Path, u64)) -> Result<bool> {
    let wal = wal.to_owned();
    let search = move |image: &BoltFile| {
        let mut last = None;
        for_each_row(image, None, |_, _, pair| {
            if pair.created != 0 {
                last = Some((pair.key.to_vec(), pair.value.to_vec()));
            }
            true
        })?;
        let Some((key, value)) = last else { return Ok(false) };
        let put = MessageWriter::default().with_bytes(1, &key);
        let put = if value.is_empty() { put } else { put.with_bytes(2, &value) }.into_bytes();
        Ok(read_store_requests(&wal, after)?.iter().any(|request| request.windows(put.len()).any(|part| part == put)))
    };
    if !file_source::read_file(ctx, "backup", file, search).await? {
        return Ok(false);
    }
    // A client may also have repeated its put. Only snapshots that come from a cluster have a lineage.
    let backups = read_catalog_of(ctx, file).await.map(|(catalog, _)| catalog.snapshots.backups).unwrap_or_default();
    Ok(!backups.iter().any(|backup| backup.path == file && backup.metadata.lineage.is_some()))
}
