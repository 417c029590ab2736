//! Creates the data dirs of a whole cluster, and installs them on its members' hosts.
//!
//! The steps: create all data dirs on this machine, and copy them beside the old ones; stop all members; check that their peer URLs are
//! free; rename the old data dirs and install the new ones; start and compare all members. No member is stopped before all copies are
//! complete. An interrupted restore leaves each member with its old data (in place or renamed) or with the new ones.
//!
//! There is no journal. The IDs in restored data follow from the token and the peer URLs. So a run with the same token recognizes restored
//! members and does the rest, from any machine.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::join_all;

use super::checks::connect_any_cluster;
use super::checks::{RestoreIncomplete, RestoreRefusal};
use super::checks::{SnapshotBasis, check_newer_data};
use super::checks::{
    check_host_can_restore, check_no_quorum_running, check_same_cluster, inspect_hosts, list_clusters_on_disk,
};
use super::plan::{check_peer_urls_free, list_members};
use crate::caller_dirs::CallerDirs;
use crate::change::hash::{DataConsistency, compare_members};
use crate::change::hosts::MemberExited;
use crate::change::{ClusterView, ObserveDepth, observe_cluster, revision_samples};
use crate::context::CallContext;
use crate::error::{Error, Result};
use crate::event::OperationEvent;
use crate::file::{FileWriteError, LOST_AND_FOUND, StagingDir, sync_folder};
use crate::format::bolt::BoltFile;
use crate::format::storage_error::{StorageError, StorageFileError};
use crate::host::{DataOwner, HostProcessState, MemberDriver, StagedData};
use crate::id::{ClusterId, MemberId, Revision};
use crate::member::Member;
use crate::offline;
use crate::ops::snapshot::drill::{ClusterCheck, check_equal};
use crate::restore::{RestoreSpec, check_free_space, restore_data_dir};
use crate::units::quote_argument;
use crate::wait::{WaitStatus, WaitTimedOut, poll_until};

/// The base name of the staging dir inside an existing folder.
const STAGING_NAME: &str = "members";

/// A member of the new cluster.
#[derive(Debug)]
pub(super) struct RestoreTarget {
    pub(super) member: MemberId,
    pub(super) cluster: ClusterId,
    pub(super) peer_urls: Vec<String>,
    pub(super) host: Option<MemberDriver>,
    pub(super) spec: RestoreSpec,
    /// The version of its etcd, if it responded.
    pub(super) etcd: Option<String>,
    pub(super) outcome: Option<&'static str>,
    /// The new path of its old data, once they are renamed.
    pub(super) renamed_data: OnceLock<String>,
}

impl RestoreTarget {
    /// Returns the path of its final data dir.
    pub(super) fn final_data_dir(&self) -> String {
        let hosts = self.host.as_ref().map(MemberDriver::data_dir);
        hosts.unwrap_or_else(|| self.spec.data_dir.to_string_lossy().into_owned())
    }

    pub(super) fn require_host(&self) -> Result<&MemberDriver> {
        self.host
            .as_ref()
            .filter(|host| host.is_known())
            .ok_or_else(|| RestoreRefusal::NoHostDriver { member: self.spec.name.clone() }.into())
    }

    /// Returns true if the data is those of this restore.
    fn has_restored_data(&self, data: &DataOwner) -> bool {
        *data == DataOwner::Member { member: self.member, cluster: self.cluster }
    }
}

/// Creates the data dirs of all members in one folder, which gets its name when all of them are complete.
pub(super) async fn create_data_dirs(
    ctx: &CallContext<'_>,
    source: RestoreSource<'_>,
    targets: &mut [RestoreTarget],
    folder: &Path,
    size: u64,
    dry_run: bool,
) -> Result<()> {
    // An existing folder is not replaced: it may be a mount point or a link.
    let exists = folder.symlink_metadata().is_ok();
    let place = if exists { folder.join(STAGING_NAME) } else { folder.to_owned() };
    let not_empty = || RestoreRefusal::FolderNotEmpty { path: folder.to_owned() };
    if exists && !folder.is_dir() {
        return Err(not_empty().into());
    }
    let staged = StagingDir::create_beside(&place).map_err(|error| error.for_argument("data_dirs"))?;
    if exists && !is_empty_folder(folder, staged.path()) {
        return Err(not_empty().into());
    }
    check_free_space(staged.path(), targets.len(), size).map_err(|error| error.for_argument("data_dirs"))?;
    if dry_run {
        return Ok(());
    }
    source.create_data_dirs(ctx, targets.iter().map(|target| &target.spec), staged.path()).await?;
    let failed = |source| Error::from(FileWriteError::from_io("rename", folder, source)).for_argument("data_dirs");
    if exists {
        for target in &*targets {
            std::fs::rename(data_dir_in(staged.path(), &target.spec), data_dir_in(folder, &target.spec))
                .map_err(failed)?;
        }
    } else {
        std::fs::rename(staged.path(), folder).map_err(failed)?;
    }
    let parent = place.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    sync_folder(parent).map_err(failed)?;
    for target in targets {
        target.outcome = Some("made");
    }
    Ok(())
}

/// Returns true if a folder contains only the staging dir and lost+found.
fn is_empty_folder(folder: &Path, own: &Path) -> bool {
    let entries = std::fs::read_dir(folder).map(|entries| entries.flatten().map(|entry| entry.path()));
    entries.is_ok_and(|mut paths| paths.all(|path| path == own || path.ends_with(LOST_AND_FOUND)))
}

/// Replaces the cluster of the profile on its hosts, and returns the checks of the new cluster.
pub(super) async fn restore_on_hosts(
    ctx: &CallContext<'_>,
    source: RestoreSource<'_>,
    targets: &mut [RestoreTarget],
    revision: Revision,
    options: HostRestoreOptions<'_>,
) -> Result<Vec<ClusterCheck>> {
    let HostRestoreOptions {
        patience,
        answers_allowed,
        unknown_state,
        old,
        snapshot,
        data,
        size,
        dry_run,
        check_replaceable,
        is_related,
        basis,
        record_restore,
    } = options;
    let _lock = lock_restores(ctx)?;
    let known = [old.map(list_members).unwrap_or_default(), snapshot.to_vec()].concat();
    let before = inspect_hosts(ctx, targets, &known).await?;
    let fresh: Vec<bool> =
        targets.iter().zip(&before).map(|(target, view)| !target.has_restored_data(&view.data)).collect();
    if let Some(reason) = unknown_state {
        // The endpoints may belong to another cluster than the hosts.
        let old_view = old.filter(|old| list_clusters_on_disk(&before).contains(&old.cluster_id));
        check_no_quorum_running(ctx, targets, &fresh, old_view, snapshot, reason).await?;
    }
    check_same_cluster(&before, &fresh, is_related)?;
    let lost: Vec<&str> =
        targets.iter().zip(&fresh).filter(|(_, f)| **f).map(|(target, _)| &*target.spec.name).collect();
    let id = targets.first().map_or(ClusterId(0), |target| target.cluster);
    let is_running = old.is_some_and(|old| old.cluster_id == id);
    if !lost.is_empty() && (is_running || revision_samples::has_run(ctx.caller_dirs(), id)) {
        return Err(RestoreRefusal::RestoredClusterHasRun { cluster_id: id, lost: lost.join(", ") }.into());
    }
    check_newer_data(ctx, targets, &fresh, old, basis).await?;
    let remaining = || targets.iter().zip(&fresh).filter(|(_, fresh)| **fresh).map(|(target, _)| target);
    run_in_parallel(remaining(), async |target| check_host_can_restore(ctx, target, data, size).await).await?;
    let staged = create_staging_dir(ctx.caller_dirs(), remaining().count(), size)?;
    if dry_run {
        return Ok(Vec::new());
    }
    let token = targets.first().map(|target| target.spec.initial_cluster_token.clone()).unwrap_or_default();
    // The token is reported first: a killed process cannot report it later.
    report_step(
        ctx,
        1,
        &format!(
            "create the data dirs; the restore can be resumed with `--initial-cluster-token {}`",
            quote_argument(&token)
        ),
    );
    source.create_data_dirs(ctx, remaining().map(|target| &target.spec), staged.path()).await?;
    let copies = copy_to_hosts(ctx, targets, &fresh, staged.path()).await?;
    drop(staged);
    let replaced = async {
        // The old cluster may have recovered in the meantime.
        match ctx.run_cancellable(observe_cluster(ctx.require_cluster()?, ObserveDepth::Reads)).await {
            Ok(view) if view.cluster_id != id => check_replaceable(&view)?,
            _ => ctx.check_cancelled()?,
        }
        record_restore(&list_clusters_on_disk(&before))?;
        replace_data_dirs(ctx, targets, &copies, patience, answers_allowed)
            .await
            .map_err(|source| explain_resume(targets, source))
    };
    let replaced = replaced.await;
    if replaced.is_err() {
        remove_copies(copies.iter().flatten()).await;
    }
    replaced?;
    for (target, fresh) in targets.iter_mut().zip(&fresh) {
        target.outcome = Some(if *fresh { "restored" } else { "already" });
    }
    let add_resume_help = |source| explain_resume(targets, source);
    ctx.check_cancelled().map_err(add_resume_help)?;
    let failed = |source| {
        add_resume_help(FileWriteError::from_io("write to", &ctx.caller_dirs().state.join("beacons"), source).into())
    };
    revision_samples::record_cluster_start(ctx.caller_dirs(), id).map_err(failed)?;
    report_step(ctx, 5, "start all members");
    let started =
        run_in_parallel(targets.iter(), async |target| target.require_host()?.start(ctx, None, patience).await).await;
    started.map_err(add_resume_help)?;
    report_step(ctx, 6, "compare all members");
    compare_new_cluster(ctx, targets, revision, patience).await.map_err(add_resume_help)
}

/// Adds the token that resumes the restore, and the paths of the renamed data, to an error.
fn explain_resume(targets: &[RestoreTarget], source: Error) -> Error {
    let token = targets.first().map(|target| target.spec.initial_cluster_token.clone()).unwrap_or_default();
    RestoreIncomplete {
        token,
        renamed_data: targets.iter().filter_map(|target| target.renamed_data.get().cloned()).collect(),
        source,
    }
    .into()
}

/// Options and context of a restore on hosts.
pub(super) struct HostRestoreOptions<'h> {
    /// The timeout of each step.
    pub(super) patience: Duration,
    /// Allows peer URLs that are in use.
    pub(super) answers_allowed: bool,
    /// The reason why the old cluster's state is unknown, if it might still serve.
    pub(super) unknown_state: Option<Error>,
    /// The cluster that responds. It may already be the new one.
    pub(super) old: Option<&'h ClusterView>,
    /// The members in the snapshot.
    pub(super) snapshot: &'h [Member],
    /// The etcd version that the data is for.
    pub(super) data: &'h str,
    /// The size of the database in bytes.
    pub(super) size: u64,
    /// Run the checks only.
    pub(super) dry_run: bool,
    /// Checks that a cluster may be replaced.
    pub(super) check_replaceable: &'h dyn Fn(&ClusterView) -> Result<(), RestoreRefusal>,
    /// Returns true if the data of a member may come from the snapshot's cluster.
    pub(super) is_related: &'h dyn Fn(MemberId, ClusterId) -> bool,
    /// The snapshot that newer data is compared with.
    pub(super) basis: &'h SnapshotBasis,
    /// Records the new cluster and the clusters that it replaces, before it serves clients.
    pub(super) record_restore: &'h dyn Fn(&[ClusterId]) -> Result<()>,
}

/// Locks restores on hosts for this machine. Nothing excludes restores from other machines.
fn lock_restores(ctx: &CallContext<'_>) -> Result<File> {
    let path = ctx.caller_dirs().state.join("restore.lock");
    let opened = || {
        DirBuilder::new().recursive(true).mode(0o700).create(&ctx.caller_dirs().state)?;
        OpenOptions::new().create(true).append(true).mode(0o600).open(&path)
    };
    let file = opened().map_err(|source| FileWriteError::from_io("open", &path, source))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(RestoreRefusal::RestoreInProgress.into()),
        // Some file systems do not support locks.
        _ => Ok(file),
    }
}

/// Reports the next step.
fn report_step(ctx: &CallContext<'_>, number: usize, step: &str) {
    ctx.send_event(&OperationEvent::Step { number, of: 6, step: step.to_owned() });
}

/// Runs a task for all items in parallel. It waits for all of them, so that a failure interrupts no other task.
pub(super) async fn run_in_parallel<S, T>(
    items: impl Iterator<Item = S>,
    work: impl AsyncFn(S) -> Result<T>,
) -> Result<Vec<T>> {
    join_all(items.map(|item| work(item))).await.into_iter().collect()
}

/// Copies the new data to all hosts that lack them. After a failure, all copies are removed.
async fn copy_to_hosts(
    ctx: &CallContext<'_>,
    targets: &[RestoreTarget],
    fresh: &[bool],
    staged: &Path,
) -> Result<Vec<Option<StagedData>>> {
    report_step(ctx, 2, "copy the data dirs to the members' machines");
    let copy =
        async |target: &RestoreTarget| target.require_host()?.stage_data(ctx, &data_dir_in(staged, &target.spec)).await;
    let copies = targets.iter().zip(fresh).map(async |(target, fresh)| match fresh {
        true => copy(target).await.map(Some),
        false => Ok(None),
    });
    let copies = join_all(copies).await;
    if copies.iter().any(Result::is_err) {
        remove_copies(copies.iter().flatten().flatten()).await;
    }
    copies.into_iter().collect()
}

async fn remove_copies(copies: impl Iterator<Item = &StagedData>) {
    join_all(copies.map(StagedData::delete_staged)).await;
}

/// Stops all members that get new data, and replaces their data dirs.
async fn replace_data_dirs(
    ctx: &CallContext<'_>,
    targets: &[RestoreTarget],
    copies: &[Option<StagedData>],
    patience: Duration,
    answers_allowed: bool,
) -> Result<()> {
    let remaining = || targets.iter().zip(copies).filter(|(_, copied)| copied.is_some()).map(|(target, _)| target);
    run_in_parallel(remaining(), async |target| guard_member(ctx, target.require_host()?).await).await?;
    report_step(ctx, 3, "stop the members");
    run_in_parallel(remaining(), async |target| target.require_host()?.stop(ctx, patience).await).await?;
    if copies.iter().all(Option::is_some) && !answers_allowed {
        check_peer_urls_free(targets).await?;
    }
    report_step(ctx, 4, "rename the old data dirs, and install the new ones");
    run_in_parallel(targets.iter().zip(copies), async |(target, copied)| {
        let Some(copied) = copied else { return Ok(()) };
        ctx.check_cancelled()?;
        // Ctrl-C must not leave a member without data.
        if let Some(renamed) = target.require_host()?.archive_data(&ctx.without_cancellation(), Some(copied)).await? {
            target.renamed_data.get_or_init(|| renamed);
        }
        Ok(copied.move_into_place().await?)
    })
    .await?;
    run_in_parallel(targets.iter(), async |target| target.require_host()?.remove_restore_guard(ctx).await)
        .await
        .map(drop)
}

/// Keeps a member from starting without data. A user who may not write units can still restore.
async fn guard_member(ctx: &CallContext<'_>, host: &MemberDriver) -> Result<()> {
    match host.set_restore_guard().await {
        Err(error) if !error.is_retryable() => {
            let message = format!(
                "do not reboot or start {} until the restore has finished, because nothing keeps it from starting without data: {error}",
                host.member_name()
            );
            ctx.send_event(&OperationEvent::Warning { message });
            Ok(())
        }
        guarded => guarded,
    }
}

/// Returns true if all members have joined, even if some cannot be reached from here, as behind a load balancer. A member publishes its
/// client URLs when it joins, which takes a quorum.
fn have_joined(view: &ClusterView) -> bool {
    view.healthy_voters() > 0 && view.members.iter().all(|member| !member.member.client_urls.is_empty())
}

/// Waits until all members of the new cluster serve, and compares them.
async fn compare_new_cluster(
    ctx: &CallContext<'_>,
    targets: &[RestoreTarget],
    revision: Revision,
    patience: Duration,
) -> Result<Vec<ClusterCheck>> {
    let id = targets.first().map_or(ClusterId(0), |target| target.cluster);
    // Cached tokens of the old cluster are no longer valid, for later calls too.
    ctx.require_cluster()?.drop_token();
    let cluster = connect_any_cluster(ctx)?;
    let (all, mut reached) = (targets.len(), None);
    let check_members = async || {
        for target in targets {
            let host = target.require_host()?;
            if host.inspect_member(ctx).await?.process == HostProcessState::Stopped {
                let log = host.last_log(ctx).await.unwrap_or_default();
                return Err(MemberExited { member: target.spec.name.clone(), host: host.describe_driver(), log }.into());
            }
        }
        Ok(match observe_cluster(&cluster, ObserveDepth::Reads).await {
            Ok(view) if view.cluster_id == id && view.healthy_voters() == all => WaitStatus::Ready(view),
            Ok(view) => {
                let status = format!("{} of {all} members serve, cluster {}", view.healthy_voters(), view.cluster_id);
                reached = Some(view).filter(|view| view.cluster_id == id && have_joined(view));
                WaitStatus::NotYet(status)
            }
            // Waiting does not change the user's permissions.
            Err(error) if ["unauthenticated", "permission_denied"].contains(&error.code()) => {
                return Err(
                    error.with_help("the restored cluster has the users and passwords from the time of the snapshot")
                );
            }
            Err(error) => WaitStatus::NotYet(error.to_single_line()),
        })
    };
    let result = poll_until(ctx, "all members of the new cluster serve", patience, check_members).await;
    let view = result.or_else(|error| match (error.code(), reached) {
        (WaitTimedOut::CODE, Some(reached)) => Ok(reached),
        (WaitTimedOut::CODE, None) => Err(error.with_help(
            "check the members' logs. If the members are on new machines, list them with `--initial-cluster`, and pass their `--endpoints`",
        )),
        _ => Err(error),
    })?;
    let mut members = check_equal("members", all, view.members.len());
    if view.healthy_voters() < all {
        members.ok = members.ok.filter(|ok| !ok);
        members.found = format!("{}, of which {} can be reached from here", members.found, view.healthy_voters());
    }
    let mut checks = vec![
        check_equal("cluster_id", id, view.cluster_id),
        members,
        ClusterCheck {
            check: "revision".to_owned(),
            ok: Some(view.newest_revision() >= Some(revision)),
            expected: format!("{revision} or newer"),
            found: view.newest_revision().map_or_else(|| "unknown".to_owned(), |revision| revision.to_string()),
        },
    ];
    let alarms: Vec<_> = view.alarms.iter().map(|alarm| format!("{} of {}", alarm.kind, alarm.member_id)).collect();
    checks.push(ClusterCheck {
        check: "alarms".to_owned(),
        ok: Some(alarms.is_empty()),
        expected: "none".to_owned(),
        found: if alarms.is_empty() { "none".to_owned() } else { alarms.join(", ") },
    });
    let report = compare_members(ctx, &cluster, &view, None, patience).await?;
    checks.push(ClusterCheck {
        check: "hash".to_owned(),
        // etcd 3.4 has no hash for the compacted revision, which is the current one after a revision bump.
        ok: (report.verdict != DataConsistency::NotComparable).then_some(report.verdict == DataConsistency::Consistent),
        expected: DataConsistency::Consistent.to_string(),
        found: format!("{}: {}", report.verdict, report.reason),
    });
    Ok(checks)
}

/// The snapshot that data dirs are created from.
#[derive(Debug, Clone, Copy)]
pub(super) struct RestoreSource<'s> {
    pub(super) file: &'s Path,
    /// The SHA-256 of the checked data, in hex.
    pub(super) sha256: &'s str,
}

impl RestoreSource<'_> {
    /// Creates data dirs in parallel, each under its own name. The file is read once per member, so its hash is compared each time: members
    /// would differ if the file were replaced in between.
    pub(super) async fn create_data_dirs(
        self,
        ctx: &CallContext<'_>,
        specs: impl Iterator<Item = &RestoreSpec>,
        folder: &Path,
    ) -> Result<()> {
        let make = async |spec: &RestoreSpec| {
            let spec = RestoreSpec { data_dir: data_dir_in(folder, spec), ..spec.clone() };
            let checked = self.sha256.to_owned();
            let make = move |image: &BoltFile| match restore_data_dir(image, &spec)?.sha256 == checked {
                true => Ok(()),
                false => Err(StorageError::new(image.file_location(), StorageFileError::Changed).into()),
            };
            offline::create_from_file(ctx, "file", self.file, make).await
        };
        run_in_parallel(specs, make).await.map(drop)
    }
}

/// Returns the path of a member's data dir in a folder.
pub(super) fn data_dir_in(folder: &Path, spec: &RestoreSpec) -> PathBuf {
    folder.join(spec.data_dir.file_name().unwrap_or_default())
}

/// Creates a staging dir for a restore on hosts, with enough space for all members.
pub(super) fn create_staging_dir(places: &CallerDirs, members: usize, size: u64) -> Result<StagingDir> {
    let folder = places.state.join("restore");
    let staged = StagingDir::create_beside(&folder.join("made"))?;
    let has_room = check_free_space(&folder, members, size).map_err(|error| {
        error
            .for_argument("hosts")
            .with_help("all data dirs are created in that folder first. It may be a link to a folder on another disk")
    });
    has_room.map(|()| staged)
}

#[cfg(test)]
mod tests {
    use etcdsh_storage::fixtures::{default_spec, small_snapshot};

    use super::*;
    use crate::blocking::OperationRunner;
    use crate::context::CancelToken;

    #[test]
    fn a_disk_of_its_own_is_an_empty_folder() {
        let disk = tempfile::tempdir().unwrap();
        let own = disk.path().join("own");
        for (name, empty) in [("own", true), (LOST_AND_FOUND, true), ("other", false)] {
            std::fs::create_dir(disk.path().join(name)).unwrap();
            assert_eq!(is_empty_folder(disk.path(), &own), empty, "{name}");
        }
    }

    #[test]
    fn replaced_snapshot_is_refused() {
        let (checked, newer) = (small_snapshot(100), small_snapshot(200));
        let home = tempfile::tempdir().unwrap();
        let places = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let image = BoltFile::open(&checked.path).unwrap();
        let sha256 = restore_data_dir(&image, &default_spec(&home.path().join("first"))).unwrap().sha256;
        let create_data_dir = |name: &str| {
            let (source, spec) =
                (RestoreSource { file: &checked.path, sha256: &sha256 }, default_spec(&home.path().join(name)));
            let ctx = CallContext::without_cluster(&places, &|_| {}, &CancelToken::new());
            OperationRunner::new().unwrap().block_on(source.create_data_dirs(&ctx, [&spec].into_iter(), home.path()))
        };
        create_data_dir("second").unwrap();
        std::fs::rename(&newer.path, &checked.path).unwrap();
        let error = create_data_dir("third").unwrap_err();
        assert_eq!((error.code(), error.argument_name()), ("file_changed", Some("file")), "{error}");
    }

    #[test]
    fn staging_dir_may_be_on_another_disk() {
        let home = tempfile::tempdir().unwrap();
        let places = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let disk = home.path().join("disk");
        std::fs::create_dir_all(&places.state).unwrap();
        std::fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink(&disk, places.state.join("restore")).unwrap();
        let staged = create_staging_dir(&places, 3, 1).unwrap();
        assert_eq!(std::fs::read_dir(&disk).unwrap().count(), 1);
        drop(staged);
        let Err(error) = create_staging_dir(&places, 3, u64::MAX) else { panic!("there is room") };
        assert_eq!(std::fs::read_dir(&disk).unwrap().count(), 0);
        assert_eq!((error.code(), error.argument_name()), ("disk_full", Some("hosts")));
        assert!(error.help().unwrap().contains(" link "), "{error:?}");
    }
}
