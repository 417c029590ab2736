//! The backup that a recovery could restore, and whether it continues the best copy on a disk.

use etcdsh_backup::hints::warn_of_losses;
use etcdsh_backup::point_in_time::open_newest;
use etcdsh_backup::{BackupLocation, BackupRepository};
use etcdsh_base::codes;
use etcdsh_change::recovery::planner::{BackupCopy, NewData, RecoveryPlan, ReplacedData};
use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_observe::state::compare_with_member;
use etcdsh_observe::state::data_copy::DatabaseFacts;
use etcdsh_observe::state::gather::GatheredEvidence;
use etcdsh_observe::state::read_copy::read_database;
use etcdsh_observe::state::states::ClusterDiagnosis;

use super::disk_writes::find_doubt;
use super::later_writes::add_later_writes;
use crate::ops::prelude::*;

/// Opens a snapshot, or the newest state of a location, and checks it.
async fn open_backup(ctx: &CallContext<'_>, path: &Path) -> Result<(PathBuf, DatabaseFacts)> {
    let file = open_newest(ctx, path).await?;
    file_source::read_file(ctx, "backup", &file, |_| Ok(())).await?;
    match read_database(ctx, &file).await? {
        Ok(facts) => Ok((file, facts)),
        Err(problem) => Err(BackupCorrupt { path: file, problem }.into()),
    }
}

/// Opens the snapshot that an interrupted run was installing.
pub(super) async fn open_installed(ctx: &CallContext<'_>, path: &Path, replaced: ReplacedData) -> Result<BackupCopy> {
    let (file, facts) = open_backup(ctx, path).await?;
    Ok(BackupCopy {
        file,
        revision: facts.revision,
        index: facts.applied,
        is_named: false,
        continues_best: true,
        doubt: None,
        installed_over: Some(replaced),
        later_log: None,
        dropped_log: None,
        needs_decrypting: false,
    })
}

/// Finds a backup that may have more than the disks. That of the profile is not considered while a quorum serves data.
///
/// # Errors
/// The backup is needed or was named, and cannot be read.
pub(super) async fn find_backup(
    ctx: &CallContext<'_>,
    (args, allows_missing): (&super::Args, bool),
    gathered: &GatheredEvidence,
    diagnosis: &ClusterDiagnosis<'_>,
) -> Result<Option<BackupCopy>> {
    let (named, is_serving) = (args.backup.as_deref(), gathered.evidence.view.accepts_writes());
    let best = diagnosis.get(diagnosis.best).filter(|best| best.copy.is_some_and(|copy| !copy.holds_nothing()));
    let is_empty = diagnosis.best.is_some() && best.is_none();
    let is_needed = if is_empty { args.source.is_none() } else { !is_serving };
    let of_profile = ctx.require_settings()?.backups.clone().filter(|_| is_needed);
    let Some(path) = named.map(Path::to_owned).or(of_profile) else { return Ok(None) };
    let own = best.and_then(|best| Some((best, best.copy?.database.as_ref().ok()?)));
    let needs_log = own.is_none() || diagnosis.find_orphaned_log().is_some();
    let compare = async {
        let own_revision =
            own.filter(|_| !needs_log).map(|(_, own)| own.revision).or(is_serving.then_some(Revision(1)));
        if named.is_none() && !has_revision_above(ctx, &path, own_revision).await? {
            return Ok(None);
        }
        let (file, facts) = open_backup(ctx, &path).await?;
        let is_foreign = !is_of_cluster(&facts, diagnosis);
        if named.is_none() && is_foreign {
            return Err(ForeignBackup { path: file }.into());
        }
        let (mut continues_best, mut doubt) = (false, None);
        if let Some((best, own)) = own.filter(|(_, own)| facts.revision > own.revision) {
            let is_same = compare_with_member(ctx, (&file, &facts), gathered, best.at).await;
            doubt = match is_same {
                _ if named.is_some() && allows_missing => None,
                Some(true) => find_doubt(ctx, (&file, &facts), own, (gathered, diagnosis)).await?,
                Some(false) => None,
                None if is_foreign => Some("it has none of these members, so it may be of another cluster"),
                None => Some("a compaction has left nothing to compare"),
            };
            continues_best = is_same != Some(false) && doubt.is_none();
        }
        let mut backup = BackupCopy {
            file,
            revision: facts.revision,
            index: facts.applied,
            is_named: named.is_some(),
            continues_best,
            doubt: doubt.map(str::to_owned),
            installed_over: None,
            later_log: None,
            dropped_log: None,
            needs_decrypting: false,
        };
        if own.is_none() || needs_log && continues_best {
            add_later_writes(ctx, &mut backup, (facts, split_point_in_time(&path).is_none()), (gathered, diagnosis))
                .await?;
        }
        Ok::<_, Error>(Some(backup))
    };
    match compare.await {
        // A storage service that is down too must not keep the members from starting.
        Err(error) if named.is_none() && diagnosis.best.is_some() && ctx.check_cancelled().is_ok() => {
            ctx.warn(format!(
                "the backups in {} are not compared with the disks: {}; {}`backup list` shows whether one is newer",
                path.display(),
                error.to_single_line(),
                if [codes::IDENTITY_MISSING, codes::IDENTITY_WRONG].contains(&error.code()) {
                    error.help_before("; ")
                } else {
                    String::new()
                }
            ));
            Ok(None)
        }
        found => found.map_err(|error| error.with_renamed_argument("file", "backup")),
    }
}

/// Warns of what a backup lacks if the plan restores it, and otherwise says why it does not.
pub(super) async fn explain_choice(
    ctx: &CallContext<'_>,
    backup: &BackupCopy,
    diagnosis: &ClusterDiagnosis<'_>,
    plan: &RecoveryPlan<'_>,
) {
    if let Some((NewData::Backup(_), _)) = plan.new_cluster {
        if backup.later_log.is_none() && backup.installed_over.is_none() {
            warn_of_losses(ctx, &backup.file).await;
        }
        return;
    }
    let Some((name, Ok(own))) = diagnosis.get(diagnosis.best).and_then(|it| Some((&it.name, &it.copy?.database)))
    else {
        return;
    };
    let reason = match backup.revision > own.revision && !backup.continues_best {
        _ if !plan.refusals.is_empty() => return,
        true => format!("is not shown to continue revision {} of {name}", own.revision),
        false if backup.is_named => format!("is not ahead of {name}"),
        false => return,
    };
    let (file, revision) = (backup.file.display(), backup.revision);
    ctx.warn(format!("{file} (revision {revision}) {reason}, so it is not used; `restore cluster` restores it"));
}

/// Returns true if a backup has one of the members: by its ID or a peer URL, or by its name if no URL is known.
fn is_of_cluster(backup: &DatabaseFacts, diagnosis: &ClusterDiagnosis<'_>) -> bool {
    diagnosis.members.iter().any(|own| {
        backup.members.iter().any(|stored| {
            own.owner.is_some_and(|owner| owner.member == stored.id)
                || stored.peer_urls.iter().any(|url| own.peer_urls.contains(url))
                || own.peer_urls.is_empty() && stored.name == own.name
        })
    })
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the backup {} has none of these members, so it may be of another cluster", path.display())]
#[info(code = "other_cluster", sent = SendState::Never)]
#[help("check `backups` in the profile. To restore that backup anyway, pass it with `--backup`")]
struct ForeignBackup {
    path: PathBuf,
}

/// Returns true if a location has a backup above a revision, by its metadata alone.
async fn has_revision_above(ctx: &CallContext<'_>, path: &Path, revision: Option<Revision>) -> Result<bool> {
    let repository = BackupRepository::open(ctx, &BackupLocation::parse(path))?;
    let catalog = match ctx.run_cancellable(repository.read_catalog_if_any()).await? {
        catalog if catalog.logs.logs.is_empty() => catalog,
        _ => ctx.run_cancellable(repository.read_catalog_with_unsent(ctx)).await?,
    };
    let newest = catalog.list_histories().into_iter().filter_map(|history| catalog.find_newest_of(history.id));
    Ok(newest.map(|route| route.revision).max() > revision)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("snapshot {} is corrupt: {problem}", path.display())]
#[info(code = "snapshot_unsound", argument = "backup")]
#[help("pass another one with `--backup`; `backup list --check` shows which backups are valid")]
struct BackupCorrupt {
    path: PathBuf,
    problem: String,
}
