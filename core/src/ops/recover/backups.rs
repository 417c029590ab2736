//! The backup that a recovery could restore, and whether it continues the best copy on a disk.
//!
//! A backup replaces the disks by itself only if nothing is lost with them. A higher revision does not show that: after
//! an earlier restore, a disk at revision 80 and a backup at revision 100 may share only the revisions up to 50. So the
//! two are compared at a revision that both have, which shows the same history, another history, or nothing.
//!
//! A backup is *named* if it was passed with `--backup`, and *preferred* if `--allow writes_missing` was passed too. It
//! is *foreign* if it has none of this cluster's members. The first row that applies decides:
//!
//! | the backup | its history | recorded in [`BackupCopy`] | the planner |
//! | --- | --- | --- | --- |
//! | is foreign, and not named | | nothing; [`ForeignBackup`] | goes on with the disks, if one has a copy |
//! | is the only valid database with data | not compared | the later writes in any WAL | restores it |
//! | is preferred, and has writes that the disks lack | any | `is_chosen`, unless there is a `--source` | restores it |
//! | has no higher revision than the best disk | any | nothing | does not use it |
//! | has a higher one | another | nothing | refuses until the operator chooses a side |
//! | has a higher one, and is preferred | the same, or unknown | `continues_best` | restores it |
//! | has a higher one | unknown | `doubt` | refuses, unless there is a `--source` |
//! | has a higher one, but the disk has other writes, or was restored | the same | `doubt`, from [`find_doubt`] | the same |
//! | has a higher one | the same | `continues_best` | restores it |
//!
//! The last three rows matter only if the backup is also ahead of the WALs. Otherwise the disks have its writes.
//!
//! The backups with writes that the disks lack are listed in `request.history.missing`, which causes the refusal in the
//! fifth row. Those of a backup location are already there, from their metadata. A named snapshot may have no metadata,
//! so it is added here once the comparison shows another history, unless it is foreign.

use etcdsh_backup::hints::warn_of_losses;
use etcdsh_backup::point_in_time::open_newest;
use etcdsh_change::recovery::planner::{BackupCopy, KnownState, NewData, RecoveryPlan, RecoveryRequest, ReplacedData};
use etcdsh_host::MemberDriver;
use etcdsh_observe::state::cluster_choice::JoiningMember;
use etcdsh_observe::state::compare_with_member;
use etcdsh_observe::state::data_copy::DatabaseFacts;
use etcdsh_observe::state::read_copy::read_database;
use etcdsh_observe::state::states::ClusterDiagnosis;
use etcdsh_observe::view::same_urls;
use etcdsh_storage::restore::NewCluster;

use super::disk_writes::find_doubt;
use super::known_history::BackupListing;
use super::later_writes::add_later_writes;
use super::round::RoundInput;
use crate::ops::prelude::*;
use crate::ops::snapshot::restore::archive::fetch_archive;
use crate::ops::snapshot::restore::wal::WalReplay;

/// Opens a snapshot, the newest state of a location, or a member's files with their WAL, and checks it.
async fn open_backup(ctx: &CallContext<'_>, path: &Path, allows_loss: bool) -> Result<(PathBuf, DatabaseFacts)> {
    let file = open_newest(ctx, path).await?;
    Box::pin(fetch_archive(ctx, &file)).await?;
    file_source::read_file(ctx, "backup", &file, |_| Ok(())).await?;

    let hosts = MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())?;
    Box::pin(WalReplay { path: &file, hosts: &hosts, allows_loss }.apply(ctx)).await?;
    match read_database(ctx, &file).await? {
        Ok(facts) => Ok((file, facts)),
        Err(problem) => Err(BackupCorrupt { path: file, problem }.into()),
    }
}

/// Opens the snapshot that an interrupted run was installing.
pub(super) async fn open_installed(
    ctx: &CallContext<'_>,
    path: &Path,
    replaced: ReplacedData,
    allows_loss: bool,
) -> Result<BackupCopy> {
    let (file, facts) = open_backup(ctx, path, allows_loss).await?;
    Ok(BackupCopy {
        continues_best: true,
        installed_over: Some(replaced),
        ..BackupCopy::new(file, facts.revision, facts.applied)
    })
}

/// Where the path of a backup comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BackupNamedBy {
    Argument,
    Profile,
}

impl RoundInput<'_> {
    /// Adds the backup that was named, or that of the profile if it may have more than the disks. While a quorum serves
    /// data, only the metadata of the latter are read.
    ///
    /// # Errors
    /// The backup was named, or no disk has a valid database, and it cannot be read.
    pub(super) async fn add_backup(
        &self,
        named: Option<&Path>,
        listing: &BackupListing,
        request: &mut RecoveryRequest,
    ) -> Result<()> {
        let rename = |error: Error| error.with_renamed_argument("file", "backup");
        if let Some(path) = named {
            return self.compare_backup(path, BackupNamedBy::Argument, request).await.map_err(rename);
        }

        let Some(path) = &self.ctx.require_settings()?.backups else { return Ok(()) };
        let is_serving = self.gathered.evidence.view.accepts_writes();
        let has_disk_copy = self.diagnosis.best.is_some() || self.diagnosis.conflict.is_some();

        // Opening a backup may mean a long download, so its metadata must first show a revision above this one. With
        // none, any backup is of interest: no disk has data, or a WAL has writes that only a backup could take.
        // A cluster that serves without data has revision 1.
        let revision_to_exceed = match self.best_database() {
            Some(_) if is_serving => return Ok(()),
            None if self.diagnosis.best.is_some() && request.source.is_some() => return Ok(()),
            Some(own) if self.diagnosis.find_orphaned_log().is_none() => Some(own.revision),
            _ => is_serving.then_some(Revision(1)),
        };

        // A backup that was given up is still better than no data.
        let takes_any = self.best_database().is_none() && (self.diagnosis.best.is_none() || request.allows_serving);
        let is_ahead = listing.states.iter().any(|state| {
            let is_given_up = state.is_given_up || self.is_given_up(state.time);
            Some(state.revision) > revision_to_exceed && (takes_any || !is_given_up)
        });
        let may_hide_only_copy = listing.problem.is_some() && !has_disk_copy;
        if !is_ahead && !may_hide_only_copy {
            return Ok(());
        }

        match self.compare_backup(path, BackupNamedBy::Profile, request).await {
            // The metadata decide then whether the recovery may go on without it.
            Err(error) if has_disk_copy && self.ctx.check_cancelled().is_ok() => {
                self.ctx.warn(format!(
                    "the backups in {} are not compared with the disks: {}",
                    path.display(),
                    error.to_single_line()
                ));
                Ok(())
            }
            compared => compared.map_err(rename),
        }
    }

    fn best_database(&self) -> Option<&DatabaseFacts> {
        self.diagnosis.best_with_data()?.copy?.database.as_ref().ok()
    }

    /// Opens a backup, compares it with the best disk, and adds it to the request.
    async fn compare_backup(&self, path: &Path, named_by: BackupNamedBy, request: &mut RecoveryRequest) -> Result<()> {
        let is_named = named_by == BackupNamedBy::Argument;
        let RoundInput { ctx, gathered, diagnosis, .. } = *self;
        let (file, facts) = open_backup(ctx, path, request.allows_dropped_log).await?;
        let is_foreign = !is_of_cluster(&facts, diagnosis);
        if !is_named && is_foreign {
            return Err(ForeignBackup { path: file }.into());
        }

        let mut backup = BackupCopy { is_named, ..BackupCopy::new(file.clone(), facts.revision, facts.applied) };
        let is_preferred = is_named && request.allows_dropped_log;
        let own = self.best_database();
        let mut is_missing_state = request
            .history
            .missing
            .iter()
            .filter_map(|state| state.file.as_deref())
            .any(|known| known == path || known == file);

        if let Some(best) = diagnosis.best
            && let Some(own) = own
            && (facts.revision > own.revision || is_preferred)
        {
            let has_same_history = compare_with_member(ctx, (&file, &facts), gathered, best).await;
            let doubt = if is_preferred {
                None
            } else {
                match has_same_history {
                    Some(true) => find_doubt(self, &file, &facts, own).await?,
                    Some(false) => None,
                    None if is_foreign => Some("it has none of these members, so it may be of another cluster"),
                    None => Some("a compaction has left nothing to compare"),
                }
            };
            backup.doubt = doubt.map(str::to_owned);
            backup.continues_best = facts.revision > own.revision && has_same_history != Some(false) && doubt.is_none();

            // Without this entry, the recovery would go on with the disks, and not mention the writes that only this
            // snapshot has.
            if has_same_history == Some(false) && is_named && !is_foreign && !is_missing_state {
                request.history.missing.push(KnownState {
                    file: Some(file),
                    revision: facts.revision,
                    needs_identity: false,
                });
                is_missing_state = true;
            }
        }

        backup.is_chosen = is_preferred && is_missing_state && request.source.is_none();
        if own.is_none() || backup.is_chosen {
            self.adopt_members(&facts, request);
        }

        // A member whose database is lost may still have later writes in its WAL, which can be applied to the backup.
        let may_take_orphaned_log = backup.continues_best && diagnosis.find_orphaned_log().is_some();
        if own.is_none() || may_take_orphaned_log {
            add_later_writes(self, path, &mut backup, facts).await?;
        }

        request.backup = Some(backup);
        Ok(())
    }

    /// Corrects the members by those of the backup that is restored, where no disk has a later list of its history.
    fn adopt_members(&self, backup: &DatabaseFacts, request: &mut RecoveryRequest) {
        let evidence = &self.gathered.evidence;
        let profile = &self.gathered.facts.profile;
        let listed: Vec<_> = evidence.view.members.iter().map(|view| view.member.clone()).collect();
        let mut copies = self.diagnosis.members.iter().filter_map(|member| member.copy);
        let is_bootstrapped = NewCluster::compute_id(&listed) == evidence.view.cluster_id
            && copies.all(|copy| copy.list_removed().is_empty() && !copy.is_raised())
            && !evidence.lineage.is_rebuilt(evidence.view.cluster_id);

        let mut matched = 0;
        let mut spare = Vec::new();
        for host in evidence.members.iter().filter(|member| member.has_host) {
            let in_backup = backup
                .members
                .iter()
                .find(|stored| stored.name == host.name || same_urls(&stored.peer_urls, &host.peer_urls));
            match in_backup {
                Some(stored) if host.view.is_none() && is_bootstrapped && !stored.is_learner => {
                    request.joining.push(JoiningMember {
                        name: host.name.clone(),
                        peer_urls: stored.peer_urls.clone(),
                        is_voter: true,
                    });
                }
                Some(_) => matched += 1,
                None => {
                    let is_known_member = profile
                        .all_members
                        .iter()
                        .any(|known| known.name == host.name && !backup.removed.contains(&known.id));
                    if host.disk == Ok(None) && !is_known_member {
                        spare.push(host.name.clone());
                    }
                }
            }
        }

        // A host with an endpoint has joined after the backup, unless its member was removed before.
        if self.diagnosis.best.is_none() && matched > 0 && matched + backup.removed.len() >= profile.endpoints {
            request.spare_hosts = spare;
        }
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

    let Some(best) = diagnosis.get(diagnosis.best) else { return };
    let Some(Ok(own)) = best.copy.map(|copy| &copy.database) else { return };
    if !plan.refusals.is_empty() {
        return;
    }

    let name = &best.name;
    let reason = if backup.revision > own.revision && !backup.continues_best {
        format!("is not shown to continue revision {} of {name}", own.revision)
    } else if backup.is_named {
        format!("is not ahead of {name}")
    } else {
        return;
    };

    let file = backup.file.display();
    let revision = backup.revision;
    ctx.warn(format!("{file} (revision {revision}) {reason}, so it is not used; `restore cluster` restores it"));
}

/// Returns true if a backup has one of the members: by its ID or a peer URL, or by its name if no URL is known.
fn is_of_cluster(backup: &DatabaseFacts, diagnosis: &ClusterDiagnosis<'_>) -> bool {
    diagnosis.members.iter().any(|own| {
        backup.members.iter().any(|stored| {
            let has_id = own.owner.is_some_and(|owner| owner.member == stored.id);
            let has_url = stored.peer_urls.iter().any(|url| own.peer_urls.contains(url));
            let has_only_name = own.peer_urls.is_empty() && stored.name == own.name;
            has_id || has_url || has_only_name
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

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("snapshot {} is corrupt: {problem}", path.display())]
#[info(code = "snapshot_unsound", argument = "backup")]
#[help("pass another one with `--backup`; `backup list --check` shows which backups are valid")]
struct BackupCorrupt {
    path: PathBuf,
    problem: String,
}
