//! The writes that only the WAL beside a corrupt database has, and whether a backup can get them.

use etcdsh_change::recovery::planner::BackupCopy;
use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_observe::state::data_copy::{DataCopy, DatabaseFacts};
use etcdsh_observe::state::gather::GatheredEvidence;
use etcdsh_observe::state::read_copy::read_database;
use etcdsh_observe::state::states::ClusterDiagnosis;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::changes::is_extracted;
use etcdsh_storage::format::mvcc::for_each_row;
use etcdsh_storage::format::storage_error;
use etcdsh_storage::format::wal::{may_put, read_store_requests};

use crate::ops::prelude::*;

/// Names the member whose WAL is applied to a backup, or else one whose writes would be lost. A state from a change log
/// has the Raft index of its base snapshot, so the newest state is replaced by that snapshot and the WAL.
///
/// # Errors
/// A file cannot be read.
pub(super) async fn add_later_writes(
    ctx: &CallContext<'_>,
    backup: &mut BackupCopy,
    (facts, is_newest): (DatabaseFacts, bool),
    (gathered, diagnosis): (&GatheredEvidence, &ClusterDiagnosis<'_>),
) -> Result<()> {
    let (file, facts) = match split_point_in_time(&backup.file) {
        None => (Some(backup.file.clone()), facts),
        Some((base, _)) if is_newest => match read_database(ctx, &base).await? {
            Ok(base_facts) => (Some(base), base_facts),
            Err(_) => (None, facts),
        },
        Some(_) => (None, facts),
    };

    let logged = usize::try_from(backup.revision.0 - facts.revision.0).unwrap_or(0);
    let ids: Vec<_> = facts.members.iter().map(|member| member.id).collect();
    let base = DataCopy::of_snapshot(facts);
    let base_index = base.position().1;
    let signs = match &file {
        Some(file) => file_source::read_file(ctx, "backup", file, SnapshotSigns::read).await?,
        None => SnapshotSigns { is_built: true, is_encrypted: false, last_put: None },
    };

    let mut later = Vec::new();
    for member in &diagnosis.members {
        let Some(copy) = member.log_copy() else { continue };
        let Some(last_write) = copy.log.list_writes().next() else { continue };
        let Some(wal) = gathered.files.get(member.at).and_then(|files| files.wal.as_deref()) else { continue };
        let (is_before, is_after) = signs.find_last_put(wal, (copy.log.start, base_index))?;

        // A restored cluster counts its entries from 1 again, and may have the same IDs. A complete WAL shows that.
        let is_complete = copy.log.start == 0;
        let has_other_start =
            is_complete && !signs.is_built && !is_before && copy.log.list_writes().any(|index| index <= base_index);
        let has_other_id = member.owner.is_none_or(|owner| !ids.contains(&owner.member));
        let obstacle = if has_other_id {
            Some("the cluster was restored or rebuilt since that backup")
        } else if signs.is_built || (is_after && !is_before) {
            Some("a state from a change log has no Raft index of its own; pass its base snapshot as `--backup`")
        } else if has_other_start && signs.last_put.is_some() {
            Some("that WAL lacks the last write of the backup, so the cluster may have been restored since")
        } else if !copy.continues(&base) {
            Some("that WAL does not reach back to the backup")
        } else {
            None
        };

        let is_foreign = has_other_start || has_other_id;
        // Each revision in the change log has taken one write.
        let has_more =
            if copy.continues(&base) { copy.count_writes_after(&base) > logged } else { last_write > base_index };
        if has_more || (is_foreign && obstacle.is_some()) {
            later.push(LaterLog { member: &member.name, copy, obstacle });
        }
    }

    let applied = later.iter().filter(|log| log.obstacle.is_none()).max_by_key(|log| log.copy.position());
    let uncovered = later.iter().filter(|log| applied.is_none_or(|applied| !applied.copy.covers(log.copy)));
    let dropped = uncovered.filter_map(|log| Some((log.copy.position(), log.member, log.obstacle?))).max();
    backup.dropped_log = dropped.map(|(_, member, obstacle)| (member.to_owned(), obstacle.to_owned()));

    if let Some(applied) = applied
        && let Some(file) = file
    {
        backup.file = file;
        backup.later_log = Some(applied.member.to_owned());
        backup.needs_decrypting = signs.is_encrypted;
    }
    Ok(())
}

/// A WAL that may have writes that a backup lacks.
struct LaterLog<'l> {
    member: &'l str,
    copy: &'l DataCopy,
    /// Why it cannot be applied to the backup.
    obstacle: Option<&'static str>,
}

/// What shows whether a WAL continues a snapshot. Its Raft index alone does not.
pub(super) struct SnapshotSigns {
    is_built: bool,
    is_encrypted: bool,
    /// The key and value of its newest put.
    pub(super) last_put: Option<(Vec<u8>, Vec<u8>)>,
}

impl SnapshotSigns {
    pub(super) fn read(image: &BoltFile) -> storage_error::Result<Self> {
        let mut last_put = None;
        for_each_row(image, None, |_, _, pair| {
            if pair.created != 0 {
                last_put = Some((pair.key.to_vec(), pair.value.to_vec()));
            }
            true
        })?;
        Ok(SnapshotSigns { is_built: is_extracted(image), is_encrypted: image.database_file().is_secret(), last_put })
    }

    /// Returns whether a WAL has that put between its start and an index, and whether it has it after that index.
    /// Earlier versions did not mark the files that they built from a change log, whose last put comes only after their
    /// index.
    pub(super) fn find_last_put(&self, wal: &Path, (start, index): (u64, u64)) -> Result<(bool, bool)> {
        let Some((key, value)) = &self.last_put else { return Ok((false, false)) };
        let count_after = |index| {
            let has_put = |request: &&Vec<u8>| may_put(request, key, value);
            read_store_requests(wal, index).map(|requests| requests.iter().filter(has_put).count())
        };
        let all = count_after(start)?;
        let after = count_after(start.max(index))?;
        Ok((all > after, after > 0))
    }
}
