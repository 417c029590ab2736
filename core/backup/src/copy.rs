//! Copies snapshots and change logs from one location to another.

use std::collections::btree_map::Entry;

use etcdsh_observe::file_source::fetch::fetch_file;
use etcdsh_storage::format::encryption::Recipients;
use itertools::Itertools;

use super::prelude::*;
use crate::catalog::BackupCatalog;
use crate::directory::BackupJob;
use crate::history_map::HistoryMap;
use crate::identity::HistoryId;
use crate::log::ChangeLog;
use crate::log::copy::LogCopy;
use crate::metadata::{BackupFile, file_name, has_backup_name, metadata_path};
use crate::point_in_time::repeat_if_moved;
use crate::target::{BackupTarget, CheckedSnapshot};

pub struct BackupCopier<'c> {
    pub from: &'c BackupRepository,
    pub to: &'c BackupRepository,
    /// The keys for data that are not encrypted yet.
    pub recipients: &'c Recipients,
    pub histories: &'c HistoryMap,
}

impl BackupCatalog {
    /// Lists the valid snapshots that another location lacks, the newest first. Its name selects the history of a base
    /// snapshot, so two histories with a common past each get their own.
    pub fn list_missing_in(&self, other: &BackupCatalog) -> Vec<BackupFile> {
        let by_time = other.snapshots.backups.iter().into_group_map_by(|copy| copy.metadata.time);
        let is_missing = |backup: &&BackupFile| {
            let is_base =
                self.find_log(backup.history_id()).is_some_and(|log| log.has_base_named(&file_name(&backup.path)));
            let mut copies =
                by_time.get(&backup.metadata.time).into_iter().flatten().filter(|copy| copy.is_copy_of(backup));
            backup.metadata.verified && !copies.any(|copy| !is_base || copy.history_id() == backup.history_id())
        };
        self.snapshots.backups.iter().filter(is_missing).cloned().collect()
    }

    /// Names the backups and manifests that cannot be read here, unless another location has them already.
    pub fn list_unreadable(&self, other: &BackupCatalog) -> Vec<String> {
        let to_name = |path: &Path| file_name(&metadata_path(path));
        let copies: BTreeSet<_> = other.snapshots.backups.iter().map(|backup| to_name(&backup.path)).collect();

        let mut unreadable = Vec::new();
        for invalid in &self.snapshots.invalid {
            if invalid.has_both_files && !copies.contains(&to_name(&invalid.path)) {
                unreadable.push(invalid.path.display().to_string());
            }
        }
        if self.logs.lacks_manifest {
            unreadable.push("the newest manifest of a change log".to_owned());
        }
        unreadable
    }

    /// Returns true if a file that a change log names is missing, or cannot be copied.
    fn has_lost_files_of(&self, log: &ChangeLog) -> bool {
        let is_valid = |name: &str| self.snapshots.backups.iter().any(|backup| file_name(&backup.path) == name);
        let mut bases = log.manifest.chains.iter().flat_map(|chain| &chain.bases);
        !log.list_missing().is_empty() || !bases.all(|base| is_valid(&base.file))
    }
}

impl BackupCopier<'_> {
    /// Copies snapshots that already have the histories of the target. One that has changed is left out, and the first
    /// such failure is returned at the end.
    ///
    /// # Errors
    /// A snapshot was not copied.
    pub async fn copy_snapshots(&self, ctx: &CallContext<'_>, missing: &[BackupFile]) -> Result<Vec<BackupFile>> {
        let mut copied = Vec::new();
        let mut failures = Vec::new();
        // Opening a target reads its whole directory.
        let mut targets = BTreeMap::new();
        for backup in missing {
            let target = match targets.entry(backup.metadata.cluster_id) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    let target = BackupTarget::open(ctx, self.to, *new.key(), self.recipients, BackupJob::Snapshot)?;
                    new.insert(target)
                }
            };
            let copy = async {
                let fetched = fetch_file(ctx, &backup.path).await?;
                let mut snapshot = CheckedSnapshot::from_backup(backup, fetched.data_path());
                if self.histories.is_renamed(backup.history_id()) && has_backup_name(&backup.path) {
                    snapshot.drop_name();
                }
                target.add_snapshot(ctx, &snapshot).await
            };

            match copy.await {
                Ok(copy) => copied.push(copy),
                Err(error) if ctx.cancel_token().is_cancelled() => return Err(error),
                // It has expired meanwhile.
                Err(_) if self.from.is_gone(&backup.path).await => {}
                Err(error)
                    if matches!(error.code(), codes::BACKUP_CHANGED | codes::FILE_EXISTS | codes::OBJECT_ARCHIVED) =>
                {
                    ctx.warn(format!("{} is not copied: {}", backup.path.display(), error.to_single_line()));
                    failures.push((backup.path.clone(), error));
                }
                Err(error) => {
                    failures.insert(0, (backup.path.clone(), error));
                    break;
                }
            }
        }

        match failures.into_iter().next() {
            Some((path, source)) => {
                Err(NotCopied { path, copied: copied.len(), missing: missing.len(), source }.into())
            }
            None => Ok(copied),
        }
    }

    /// Copies what the target lacks of the change log of a history, with its base snapshots. The ID is that in the
    /// target. Returns the number of segments.
    ///
    /// # Errors
    /// A location failed, or the target lacks a file that is corrupt or missing in the source. All other files are
    /// copied then.
    pub async fn copy_log(&self, ctx: &CallContext<'_>, history: HistoryId) -> Result<usize> {
        repeat_if_moved(async || {
            let from = self.histories.apply_to(self.from.read_catalog().await?);
            let mut to = self.to.read_catalog_if_any().await?;
            let Some(log) = from.find_log(history) else { return Ok(0) };

            let mut bases = from.list_missing_in(&to);
            bases.retain(|backup| log.has_base_named(&file_name(&backup.path)));
            let copied = self.copy_snapshots(ctx, &bases).await;
            if !bases.is_empty() {
                to = self.to.read_catalog_if_any().await?;
            }

            let plan = LogCopy::plan(log, &from, &to);
            let problem = ctx.run_cancellable(plan.run(ctx, self.to, self.recipients)).await?.into_iter().next();
            // A failure is reported only after everything else was copied.
            copied?;
            if let Some(problem) = problem {
                return Err(problem);
            }

            if from.has_lost_files_of(log) {
                let lacking = log.list_lacking_in(self.to.read_catalog_if_any().await?.find_log(history));
                if !lacking.is_empty() {
                    let ranges = lacking.iter().map(|(first, last)| format!("{first} to {last}")).join(", ");
                    return Err(LogCopyIncomplete { ranges, from: from.location.clone() }.into());
                }
            }
            Ok(plan.segments.len())
        })
        .await
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot copy {}; {copied} of {missing} missing backups were copied", path.display())]
#[info(code = source.code())]
#[help("{help}a new `backup copy` skips those that were copied", help = source.help_before("; "))]
struct NotCopied {
    path: PathBuf,
    copied: usize,
    missing: usize,
    source: Error,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error(
    "the copy of the change log cannot restore the revisions {ranges}, because {from} has lost a file; all other files were copied"
)]
#[info(code = "backup_changed")]
#[help(
    "`backup list {} --check` names the file; put it back, or this error recurs until that part of the change log expires",
    from.to_argument()
)]
struct LogCopyIncomplete {
    ranges: String,
    from: BackupLocation,
}
