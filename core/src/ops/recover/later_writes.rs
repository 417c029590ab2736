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
    let (ids, base): (Vec<_>, _) =
        (facts.members.iter().map(|member| member.id).collect(), DataCopy::of_snapshot(facts));
    let signs = match &file {
        Some(file) => file_source::read_file(ctx, "backup", file, SnapshotSigns::read).await?,
        None => SnapshotSigns { is_built: true, is_encrypted: false, last_put: None },
    };
    let mut later = Vec::new();
    for (member, copy) in diagnosis.members.iter().filter_map(|member| Some((member, member.log_copy()?))) {
        let (Some(last), Some(wal)) =
            (copy.log.list_writes().next(), gathered.files.get(member.at).and_then(|it| it.wal.as_deref()))
        else {
            continue;
        };
        let (is_before, is_after) = signs.find_last_put(wal, (copy.log.start, base.position().1))?;
        // A restored cluster counts its entries from 1 again, and may have the same IDs. A complete WAL shows that.
        let is_complete = copy.log.start == 0;
        let has_other_start = is_complete
            && !signs.is_built
            && !is_before
            && copy.log.list_writes().any(|index| index <= base.position().1);
        let obstacle = match () {
            () if member.owner.is_none_or(|owner| !ids.contains(&owner.member)) => {
                Some("the cluster was restored or rebuilt since that backup")
            }
            () if signs.is_built || is_after && !is_before => {
                Some("a state from a change log has no Raft index of its own; pass its base snapshot as `--backup`")
            }
            () if has_other_start && signs.last_put.is_some() => {
                Some("that WAL lacks the last write of the backup, so the cluster may have been restored since")
            }
            () => (!copy.continues(&base)).then_some("that WAL does not reach back to the backup"),
        };
        let is_foreign = has_other_start || member.owner.is_none_or(|owner| !ids.contains(&owner.member));
        // Each revision in the change log has taken one write.
        let has_more =
            if copy.continues(&base) { copy.count_writes_after(&base) > logged } else { last > base.position().1 };
        later.extend((has_more || is_foreign && obstacle.is_some()).then_some((obstacle, copy, &member.name)));
    }
    let applied = later.iter().filter(|(obstacle, ..)| obstacle.is_none()).max_by_key(|(_, copy, _)| copy.position());
    let dropped = later.iter().filter(|(_, copy, _)| applied.is_none_or(|(_, applied, _)| !applied.covers(copy)));
    let dropped =
        dropped.filter_map(|(obstacle, copy, name)| Some((copy.position(), (*name).clone(), (*obstacle)?))).max();
    backup.dropped_log = dropped.map(|(_, name, obstacle)| (name, obstacle.to_owned()));
    if let Some(((.., name), file)) = applied.zip(file) {
        (backup.file, backup.later_log, backup.needs_decrypting) = (file, Some((*name).clone()), signs.is_encrypted);
    }
    Ok(())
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

    /// Returns whether a WAL has that put between its start and an index, and whether it has it after that index. Earlier versions did
    /// not mark the files that they built from a change log, whose last put comes only after their index.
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
