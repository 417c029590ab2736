//! The writes that only the WAL beside a corrupt database has, and whether a backup can get them.

use etcdsh_change::recovery::planner::BackupCopy;
use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_observe::state::data_copy::{DataCopy, DatabaseFacts};
use etcdsh_observe::state::read_copy::read_database;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::changes::is_extracted;
use etcdsh_storage::format::mvcc::for_each_row;
use etcdsh_storage::format::storage_error;
use etcdsh_storage::format::wal::{may_put, read_store_requests};

use super::round::RoundInput;
use crate::ops::prelude::*;

/// Names the member whose WAL is applied to a backup, or else one whose writes would be lost. `requested` is the path
/// from which the backup was opened.
///
/// # Errors
/// A file cannot be read.
pub(super) async fn add_later_writes(
    round: &RoundInput<'_>,
    requested: &Path,
    backup: &mut BackupCopy,
    facts: DatabaseFacts,
) -> Result<()> {
    let base = ReplayBase::choose(round.ctx, requested, backup, facts).await?;
    let logs = list_later_logs(round, &base)?;

    let applied = logs.iter().filter(|log| log.obstacle.is_none()).max_by_key(|log| log.copy.position());
    backup.dropped_log = find_dropped_log(&logs, applied);

    if let Some(applied) = applied
        && let Some(file) = base.file
    {
        backup.file = file;
        backup.later_log = Some(applied.member.to_owned());
        backup.needs_decrypting = base.signs.is_encrypted;
    }
    Ok(())
}

/// Lists the WALs that may have writes that the backup lacks.
fn list_later_logs<'l>(round: &'l RoundInput<'_>, base: &ReplayBase) -> Result<Vec<LaterLog<'l>>> {
    let mut logs = Vec::new();
    for member in &round.diagnosis.members {
        let Some(copy) = member.log_copy() else { continue };
        let Some(last_write) = copy.log.list_writes().next() else { continue };
        let Some(wal) = round.gathered.files.get(member.at).and_then(|files| files.wal.as_deref()) else { continue };

        let last_put = base.signs.find_last_put(wal, copy.log.start, base.index)?;
        let has_other_id = member.owner.is_none_or(|owner| !base.member_ids.contains(&owner.member));
        let obstacle = if has_other_id {
            Some("the cluster was restored or rebuilt since that backup")
        } else {
            base.find_obstacle(copy, last_put)
        };

        // The indexes of another history cannot be compared with those of the backup, so any of its writes may be new.
        let is_other_history = obstacle.is_some() && (has_other_id || base.has_other_start(copy, last_put));
        if base.lacks_writes_of(copy, last_write) || is_other_history {
            logs.push(LaterLog { member: &member.name, copy, obstacle });
        }
    }
    Ok(logs)
}

/// Returns the member and the obstacle of the newest WAL that can neither be applied, nor is covered by the applied
/// one.
fn find_dropped_log(logs: &[LaterLog<'_>], applied: Option<&LaterLog<'_>>) -> Option<(String, String)> {
    let mut dropped = Vec::new();
    for log in logs {
        let is_covered = applied.is_some_and(|applied| applied.copy.covers(log.copy));
        if !is_covered && let Some(obstacle) = log.obstacle {
            dropped.push((log.copy.position(), log.member, obstacle));
        }
    }

    let (_, member, obstacle) = dropped.into_iter().max()?;
    Some((member.to_owned(), obstacle.to_owned()))
}

/// The snapshot to which a WAL would be applied.
struct ReplayBase {
    /// None if the backup is a state from a change log whose base snapshot cannot take its place.
    file: Option<PathBuf>,
    copy: DataCopy,
    /// Its Raft index.
    index: u64,
    member_ids: Vec<MemberId>,
    /// The number of revisions that the backup has from a change log, on top of this snapshot.
    logged_revisions: usize,
    signs: SnapshotSigns,
}

impl ReplayBase {
    /// A state from a change log has the Raft index of its base snapshot, so the newest state is replaced by that
    /// snapshot and the WAL. A point in time that the user has requested is not replaced.
    async fn choose(
        ctx: &CallContext<'_>,
        requested: &Path,
        backup: &BackupCopy,
        backup_facts: DatabaseFacts,
    ) -> Result<Self> {
        let is_newest = split_point_in_time(requested).is_none();
        let (file, facts) = match split_point_in_time(&backup.file) {
            None => (Some(backup.file.clone()), backup_facts),
            Some((base, _)) if is_newest => match read_database(ctx, &base).await? {
                Ok(base_facts) => (Some(base), base_facts),
                Err(_) => (None, backup_facts),
            },
            Some(_) => (None, backup_facts),
        };

        let logged_revisions = usize::try_from(backup.revision.0 - facts.revision.0).unwrap_or(0);
        let member_ids = facts.members.iter().map(|member| member.id).collect();
        let copy = DataCopy::of_snapshot(facts);
        let (_term, index) = copy.position();

        let signs = match &file {
            Some(file) => file_source::read_file(ctx, "backup", file, SnapshotSigns::read).await?,
            None => SnapshotSigns { is_from_change_log: true, is_encrypted: false, last_put: None },
        };
        Ok(ReplayBase { file, copy, index, member_ids, logged_revisions, signs })
    }

    /// Returns why the WAL of one of the snapshot's members cannot be applied to it.
    fn find_obstacle(&self, disk: &DataCopy, last_put: PutPlaces) -> Option<&'static str> {
        // Earlier versions did not mark the files that they built from a change log. The last put of such a file comes
        // only after its index.
        let is_unmarked_state = last_put.is_after_index && !last_put.is_up_to_index;

        if self.signs.is_from_change_log || is_unmarked_state {
            Some("a state from a change log has no Raft index of its own; pass its base snapshot as `--backup`")
        } else if self.has_other_start(disk, last_put) && self.signs.last_put.is_some() {
            Some("that WAL lacks the last write of the backup, so the cluster may have been restored since")
        } else if !disk.continues(&self.copy) {
            Some("that WAL does not reach back to the backup")
        } else {
            None
        }
    }

    /// Returns true if a complete WAL has writes up to the snapshot's index, but not its last put. That reveals a
    /// restored cluster, which counts its entries from 1 again, and may have the same IDs.
    fn has_other_start(&self, disk: &DataCopy, last_put: PutPlaces) -> bool {
        let is_complete = disk.log.start == 0;
        if !is_complete || self.signs.is_from_change_log || last_put.is_up_to_index {
            return false;
        }
        disk.log.list_writes().any(|index| index <= self.index)
    }

    /// Returns true if a WAL, whose last write has this index, goes beyond the snapshot and its change log.
    fn lacks_writes_of(&self, disk: &DataCopy, last_write: u64) -> bool {
        if disk.continues(&self.copy) {
            // Each revision in the change log has taken one write.
            disk.count_writes_after(&self.copy) > self.logged_revisions
        } else {
            last_write > self.index
        }
    }
}

/// A WAL that may have writes that a backup lacks.
struct LaterLog<'l> {
    member: &'l str,
    copy: &'l DataCopy,
    /// Why it cannot be applied to the backup.
    obstacle: Option<&'static str>,
}

/// Where a WAL has the last put of a snapshot, relative to a Raft index. A put that was repeated can be on both sides.
#[derive(Clone, Copy, Default)]
pub(super) struct PutPlaces {
    pub(super) is_up_to_index: bool,
    is_after_index: bool,
}

/// What shows whether a WAL continues a snapshot. Its Raft index alone does not.
pub(super) struct SnapshotSigns {
    /// True if it was built from a change log, so that its data are newer than its Raft index.
    is_from_change_log: bool,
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
        Ok(SnapshotSigns {
            is_from_change_log: is_extracted(image),
            is_encrypted: image.database_file().is_secret(),
            last_put,
        })
    }

    /// Looks for the newest put in the entries of a WAL after `start`, on both sides of `index`.
    pub(super) fn find_last_put(&self, wal: &Path, start: u64, index: u64) -> Result<PutPlaces> {
        let Some((key, value)) = &self.last_put else { return Ok(PutPlaces::default()) };
        let count_after = |index| {
            let has_put = |request: &&Vec<u8>| may_put(request, key, value);
            read_store_requests(wal, index).map(|requests| requests.iter().filter(has_put).count())
        };

        let all = count_after(start)?;
        let after = count_after(start.max(index))?;
        Ok(PutPlaces { is_up_to_index: all > after, is_after_index: after > 0 })
    }
}
