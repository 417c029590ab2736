//! Deletes one backup or a whole history on request. The location alone decides what is safe, so no cluster is needed.

use etcdsh_observe::file_source::fetch::{fetch_file, hash_file};
use etcdsh_storage::format::encryption::Recipients;

use super::prelude::*;
use crate::catalog::{BackupCatalog, BackupHistory};
use crate::directory::{BackupDirError, BackupJob};
use crate::identity::HistoryId;
use crate::metadata::{BackupFile, InvalidBackup, file_name, has_backup_name, metadata_path};
use crate::retention::{delete_backups, list_unlocked};
use crate::target::BackupTarget;

/// Files of one directory, the oldest first.
pub(crate) struct FileGroup {
    pub(crate) directory: Location,
    pub(crate) names: Vec<String>,
}

#[derive(Default)]
pub struct DeletionPlan {
    /// The newest first.
    pub backups: Vec<BackupFile>,
    pub invalid: Option<InvalidBackup>,
    /// The renamed backups of the history, which stay.
    pub kept: Vec<PathBuf>,
    /// The number of files of the change log.
    pub log_files: usize,
    pub refusal: Option<Error>,
    history: Option<HistoryId>,
    /// These are deleted before the backups.
    groups: Vec<FileGroup>,
}

pub struct BackupDeleter<'d> {
    pub repository: &'d BackupRepository,
    pub catalog: &'d BackupCatalog,
    /// True if writes that nothing else may have are given up.
    pub allows_loss: bool,
}

impl BackupDeleter<'_> {
    /// Plans to delete the backup with a file name.
    ///
    /// # Errors
    /// There is no such backup, or the location cannot be read.
    pub async fn plan_backup(&self, ctx: &CallContext<'_>, name: &str) -> Result<DeletionPlan> {
        let snapshots = &self.catalog.snapshots;
        if let Some(backup) = snapshots.backups.iter().find(|backup| file_name(&backup.path) == name) {
            let refusal = self.refuse_backup(ctx, backup).await?.map(Error::from);
            let plan = DeletionPlan { backups: vec![backup.clone()], refusal, ..DeletionPlan::default() };
            return self.check_locks(plan).await;
        }

        let invalid = snapshots.invalid.iter().find(|invalid| file_name(&invalid.path) == name);
        let invalid = invalid.ok_or_else(|| self.report_missing(format!("backup {}", quote_argument(name))))?;
        let metadata = metadata_path(&invalid.path);
        let mut names = vec![name.to_owned()];
        // A copy that a user has unpacked shares the metadata file with its original.
        if metadata != invalid.path && snapshots.backups.iter().all(|backup| metadata_path(&backup.path) != metadata) {
            names.insert(0, file_name(&metadata));
        }

        let groups = vec![FileGroup { directory: self.repository.files.clone(), names }];
        let refusal = self.refuse_invalid(invalid).map(Error::from);
        self.check_locks(DeletionPlan { invalid: Some(invalid.clone()), groups, refusal, ..DeletionPlan::default() })
            .await
    }

    /// Plans to delete the backups and the change log of a history.
    ///
    /// # Errors
    /// There is no such history, or the location cannot be read.
    pub async fn plan_history(&self, ctx: &CallContext<'_>, id: HistoryId) -> Result<DeletionPlan> {
        let history = self.find_history(id).ok_or_else(|| self.report_missing(format!("history {id}")))?;

        let mut plan = DeletionPlan { history: Some(id), ..DeletionPlan::default() };
        for backup in self.catalog.snapshots.backups.iter().filter(|backup| backup.history_id() == id) {
            if has_backup_name(&backup.path) {
                plan.backups.push(backup.clone());
            } else {
                plan.kept.push(backup.path.clone());
            }
        }

        plan.groups = self.repository.list_log_files(&self.catalog.logs, id, &plan.backups).await?;
        plan.log_files = plan.groups.iter().map(|group| group.names.len()).sum();
        plan.refusal = self.refuse_history(ctx, &history).await?.map(Error::from);
        self.check_locks(plan).await
    }

    fn find_history(&self, id: HistoryId) -> Option<BackupHistory<'_>> {
        self.catalog.list_histories().into_iter().find(|history| history.id == id)
    }

    fn report_missing(&self, what: String) -> DeletionRefusal {
        DeletionRefusal::NotFound { what, location: self.repository.location.clone() }
    }

    fn is_base_needed(&self, path: &Path) -> bool {
        self.catalog.list_protected(self.repository.now()).contains(&file_name(path))
    }

    /// Returns true unless another history of the same cluster has a later backup that is intact.
    async fn is_current(&self, ctx: &CallContext<'_>, history: &BackupHistory<'_>) -> Result<bool> {
        let given_up = self.catalog.list_given_up();
        for other in self.catalog.list_histories() {
            let is_related =
                history.ran_at(other.cluster_id, &other.origin()) || other.list_restore_sources().contains(&history.id);
            let is_later = given_up.contains(&history.id) || other.last_time() > history.last_time();
            if is_related
                && is_later
                && !given_up.contains(&other.id)
                && self.find_newest_intact(ctx, &other).await?.is_some()
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads backups until one has its hash. Those that lack revisions, or have a time in the future, come last.
    async fn find_newest_intact<'c>(
        &self,
        ctx: &CallContext<'_>,
        history: &BackupHistory<'c>,
    ) -> Result<Option<&'c BackupFile>> {
        let latest = UtcTimestamp(self.repository.now().0 + 60 * SECOND);
        let mut backups = history.backups.clone();
        backups.sort_by_key(|backup| (backup.metadata.lacks_revisions, backup.metadata.timestamp() > latest));

        for backup in backups {
            if is_intact(ctx, backup).await? {
                return Ok(Some(backup));
            }
        }
        Ok(None)
    }

    async fn refuse_backup(&self, ctx: &CallContext<'_>, backup: &BackupFile) -> Result<Option<DeletionRefusal>> {
        let Some(history) = self.find_history(backup.history_id()) else { return Ok(None) };
        if !backup.metadata.verified || !is_intact(ctx, backup).await? {
            return Ok(None);
        }

        let path = backup.path.clone();
        if self.is_base_needed(&path) {
            return Ok(Some(DeletionRefusal::BaseNeeded { path }));
        }
        if !self.is_current(ctx, &history).await? {
            return Ok(self.refuse_lost(ctx, history.id));
        }

        let newest = self.find_newest_intact(ctx, &history).await?.unwrap_or(backup);
        if newest.path == path {
            return Ok(Some(DeletionRefusal::NewestBackup { path }));
        }
        if backup.metadata.revision > newest.metadata.revision {
            return Ok(self.refuse_loss(&path));
        }
        Ok(None)
    }

    /// An invalid backup may lack only its metadata, or be archived.
    fn refuse_invalid(&self, invalid: &InvalidBackup) -> Option<DeletionRefusal> {
        if self.is_base_needed(&invalid.path) {
            return Some(DeletionRefusal::BaseNeeded { path: invalid.path.clone() });
        }

        let mut valid = self.catalog.snapshots.backups.iter().filter(|backup| backup.metadata.verified);
        let has_valid = valid.any(|backup| Some(backup.metadata.cluster_id) == invalid.cluster_id);
        let lacks_metadata = !invalid.has_both_files && invalid.path.extension().is_none_or(|end| end != "json");
        if has_valid && !invalid.is_archived && !lacks_metadata { None } else { self.refuse_loss(&invalid.path) }
    }

    async fn refuse_history(
        &self,
        ctx: &CallContext<'_>,
        history: &BackupHistory<'_>,
    ) -> Result<Option<DeletionRefusal>> {
        if self.is_current(ctx, history).await? {
            return Ok(Some(DeletionRefusal::CurrentHistory { id: history.id }));
        }

        for log in self.catalog.logs.logs.iter().filter(|log| log.manifest.history_id != history.id) {
            if let Some(base) = history.backups.iter().find(|backup| log.has_base_named(&file_name(&backup.path))) {
                return Ok(Some(DeletionRefusal::BaseNeeded { path: base.path.clone() }));
            }
        }
        Ok(self.refuse_lost(ctx, history.id))
    }

    /// An earlier history is the real one, unless a restore has replaced it or the operator has given it up.
    fn refuse_lost(&self, ctx: &CallContext<'_>, id: HistoryId) -> Option<DeletionRefusal> {
        if self.catalog.list_superseded(ctx.caller_dirs()).contains(&id) {
            return None;
        }
        self.refuse_loss(&self.catalog.find_newest_of(id)?.to_name())
    }

    fn refuse_loss(&self, state: &Path) -> Option<DeletionRefusal> {
        if self.allows_loss {
            return None;
        }
        Some(DeletionRefusal::MayHaveLostWrites { name: quote_argument(&state.to_string_lossy()) })
    }

    /// Refuses a plan that an object lock would stop halfway.
    async fn check_locks(&self, mut plan: DeletionPlan) -> Result<DeletionPlan> {
        let mut is_locked = list_unlocked(self.repository, &plan.backups).await?.len() < plan.backups.len();
        for group in &plan.groups {
            if let Some(newest) = group.names.last() {
                is_locked |= group.directory.is_locked(newest).await?;
            }
        }

        if is_locked && plan.refusal.is_none() {
            plan.refusal = Some(FilesLocked.into());
        }
        Ok(plan)
    }

    /// Carries out a plan. The newest backup is the last to go, so that an interrupted deletion can be repeated.
    ///
    /// # Errors
    /// The plan is refused, or a file cannot be deleted.
    pub async fn delete(&self, ctx: &CallContext<'_>, plan: DeletionPlan) -> Result<()> {
        if let Some(refusal) = plan.refusal {
            return Err(refusal);
        }

        let target = match plan.backups.first() {
            Some(backup) => {
                let cluster_id = backup.metadata.cluster_id;
                Some(BackupTarget::open(ctx, self.repository, cluster_id, &Recipients::default(), BackupJob::Snapshot)?)
            }
            None => None,
        };
        for group in &plan.groups {
            ctx.run_cancellable(group.directory.delete_all(&group.names)).await?;
        }
        if let Some(target) = &target
            && delete_backups(ctx, target, &plan.backups, |_| {}).await? > 0
        {
            return Err(FilesLocked.into());
        }

        let Some(history) = plan.history else { return Ok(()) };
        self.repository.remove_log_dirs(history);
        if plan.kept.is_empty() {
            for marker in self.catalog.snapshots.accepted.iter().filter(|marker| marker.history == history) {
                // It may be locked for longer than the backups, and does no harm without them.
                let _ = self.repository.files.delete(&marker.to_name()).await;
            }
        }
        Ok(())
    }
}

/// A file that cannot be read is an error, because it may be intact.
async fn is_intact(ctx: &CallContext<'_>, backup: &BackupFile) -> Result<bool> {
    if backup.is_planned(ctx) {
        return Ok(true);
    }

    let fetched = fetch_file(ctx, &backup.path).await?;
    let sum =
        hash_file(fetched.data_path()).await.map_err(|source| BackupDirError::from_io("read", &backup.path, source))?;
    Ok(sum == backup.metadata.sha256)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(sent = SendState::Never)]
enum DeletionRefusal {
    #[error("{location} has no {what}")]
    #[info(code = "no_backup")]
    #[help("`backup list {}` shows the path and the history_id of each backup", location.to_argument())]
    NotFound { what: String, location: BackupLocation },
    #[error("{} is the newest valid backup of its cluster", path.display())]
    #[info(code = "backup_needed")]
    #[help("save a newer one with `backup run` first")]
    NewestBackup { path: PathBuf },
    #[error("history {id} has the newest valid backup of its cluster")]
    #[info(code = "backup_needed", argument = "history")]
    #[help(
        "if the cluster has lost data, `doctor` names the state to restore. If it was restored, first save a backup with `backup run`"
    )]
    CurrentHistory { id: HistoryId },
    #[error("a change log needs the base snapshot {}", path.display())]
    #[info(code = "backup_needed")]
    #[help("wait until it leaves the recovery window, or delete an earlier history as a whole with `--history`")]
    BaseNeeded { path: PathBuf },
    #[error("{name} may have writes that the cluster has lost")]
    #[info(code = "writes_missing")]
    #[help(
        "to get them back, see `snapshot restore plan {name}`; to delete them for good, add `--allow writes_missing`"
    )]
    MayHaveLostWrites { name: String },
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("some of the files are protected by an object lock")]
#[info(code = "object_locked")]
#[help("run the command again after their retention period or legal hold has ended")]
struct FilesLocked;
