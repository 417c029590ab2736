//! The new cluster of `cluster recover`. It is built like that of a restore, after the planner has made the checks on the data.

use etcdsh_backup::hints::find_backup;
use etcdsh_base::args::{Args as _, complete_args};
use etcdsh_base::file::random_suffix;
use etcdsh_change::actions::restore_cluster::{ClusterRestore, RECOVERY_TOKEN, RestoreProgress};
use etcdsh_change::hosts::run_on_all;
use etcdsh_host::HostWork;

use super::hosts::create_staging_dir;
use super::plan::{Args, build_members};
use super::revision::recommend_for_snapshot;
use crate::ops::prelude::*;
use crate::ops::snapshot::drill::find_target_version;

/// What a new cluster is built from.
pub(crate) struct RecoveredData<'d> {
    /// The snapshot. It may not exist yet.
    pub(crate) file: &'d Path,
    pub(crate) revision: Revision,
    pub(crate) size: u64,
    /// True for a copy of a member's database, which has been checked like a disk.
    pub(crate) lacks_checksum: bool,
    /// The name of each member, with each of its peer URLs.
    pub(crate) initial_cluster: Vec<(String, String)>,
    /// The clusters that have data on the hosts.
    pub(crate) replaces: Vec<ClusterId>,
}

/// Describes the new cluster, and checks that the hosts can receive its data.
///
/// # Errors
/// A member is invalid, or a host or this one has no room or cannot be changed.
pub(crate) async fn prepare_cluster(
    ctx: &CallContext<'_>,
    data: RecoveredData<'_>,
    old: &ClusterView,
) -> Result<ClusterRestore> {
    let RecoveredData { file, revision, size, lacks_checksum, initial_cluster, replaces } = data;
    // The alarms name members that no longer exist. A full database raises NOSPACE again.
    let given = [("file", Value::from(&*file.to_string_lossy())), ("scrub_alarms", true.into())];
    let given = given.into_iter().chain([("skip_hash_check", lacks_checksum.into())]).collect();
    let args = Args::read(complete_args(&[Args::PARAMS], given, &|path| PathBuf::from(path))?)?;
    let backup = find_backup(ctx, file).await;
    let origins = replaces.iter().map(ClusterId::to_string).collect::<Vec<_>>();
    let mut sources: Vec<_> = backup.iter().map(|backup| backup.cluster_id.to_string()).collect();
    sources.extend(origins);
    let bump = recommend_for_snapshot(ctx, backup, revision, &sources, Some(old)).by;
    let token = format!("{RECOVERY_TOKEN}{}", random_suffix());
    let (cluster_id, mut members) = build_members(ctx, &args, &initial_cluster, &token, bump)?;
    let versions = run_on_all(&members, async |member| {
        let host = member.require_host()?;
        host.check_unit_loaded(ctx).await?;
        host.check_profile_dirs(ctx).await?;
        host.check_can_receive_data(ctx, size).await?;
        host.precheck_work(ctx, HostWork::Restore).await?;
        host.etcd_version(ctx).await
    });
    let mut versions: Vec<_> = versions.await?.into_iter().flatten().collect();
    versions.sort_by_key(|version| Version::parse(version));
    // In the middle of an upgrade, the data must stay readable for the oldest member.
    let target = versions.first().zip(versions.last()).and_then(|(oldest, newest)| find_target_version(oldest, newest));
    members.iter_mut().for_each(|member| member.spec.target_version = target);
    let dirs = match file.exists()
        || etcdsh_base::caller_dirs::is_bucket_url(file)
        || ctx.find_point_in_time(file).is_some()
    {
        true => file_source::choose_dirs_for_copies(ctx, &file_source::locate_database(ctx, "backup", file).await?)?,
        false => ctx.caller_dirs().clone(),
    };
    let progress = RestoreProgress::default();
    progress.staging.replace(Some(create_staging_dir(&dirs, members.len(), size)?));
    let file = file.to_owned();
    let first = revision.into();
    let new = ClusterRestore {
        file,
        sha256: None,
        token,
        cluster_id,
        revision: first,
        members,
        origins: sources,
        replaces,
        progress,
    };
    new.set_snapshot_revision(revision)?;
    Ok(new)
}
