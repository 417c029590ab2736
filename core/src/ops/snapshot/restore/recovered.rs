//! The new cluster of `cluster recover`. It is built like that of a restore, after the planner has made the checks on
//! the data.

use etcdsh_backup::hints::find_backup;
use etcdsh_base::args::{Args as _, complete_args};
use etcdsh_base::file::random_suffix;
use etcdsh_change::actions::restore_cluster::{ClusterRestore, RECOVERY_TOKEN, RestoreProgress};
use etcdsh_change::gate::host_checks::{PlannedStart, check_startable};
use etcdsh_change::plan::hosts::run_on_all;
use etcdsh_change::plan::root_password::RESET_ROOT_PASSWORD;
use etcdsh_observe::refusal::RefusalCode;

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
    pub(crate) resets_root_password: bool,
}

/// Describes the new cluster, and checks that the hosts can receive its data.
///
/// # Errors
/// A member is invalid, or a host or this one has no room or cannot be changed.
pub(crate) async fn prepare_cluster(
    ctx: &CallContext<'_>,
    data: RecoveredData<'_>,
    old: &ClusterView,
    allow: &[RefusalCode],
) -> Result<ClusterRestore> {
    let RecoveredData { file, revision, size, lacks_checksum, initial_cluster, replaces, resets_root_password } = data;

    // The alarms name members that no longer exist. A full database raises NOSPACE again.
    let mut given = Record::new();
    given.insert("file", &*file.to_string_lossy());
    given.insert("scrub_alarms", true);
    given.insert("skip_hash_check", lacks_checksum);
    given.insert(RESET_ROOT_PASSWORD, resets_root_password);
    let args = Args::read(complete_args(&[Args::PARAMS], given, &|path| PathBuf::from(path))?)?;

    let backup = find_backup(ctx, file).await;
    let mut origins: Vec<_> = backup.iter().map(|backup| backup.cluster_id.to_string()).collect();
    origins.extend(replaces.iter().map(ClusterId::to_string));
    let bump = recommend_for_snapshot(ctx, backup, revision, &origins, Some(old)).by;
    let token = format!("{RECOVERY_TOKEN}{}", random_suffix());
    let (cluster_id, mut members) = build_members(ctx, &args, &initial_cluster, &token, bump)?;

    let checks = run_on_all(&members, async |member| {
        let host = member.require_host()?;
        let is_serving = old.members.iter().any(|view| view.member.name == host.member_name() && view.is_serving());
        check_startable(ctx, host, PlannedStart::Restore { is_serving, db_size: size }, allow).await?;
        host.etcd_version(ctx).await
    });
    let mut versions: Vec<_> = checks.await?.into_iter().flatten().collect();
    versions.sort_by_key(|version| Version::parse(version));

    // In the middle of an upgrade, the data must stay readable for the oldest member.
    let target = match (versions.first(), versions.last()) {
        (Some(oldest), Some(newest)) => find_target_version(oldest, newest),
        _ => None,
    };
    for member in &mut members {
        member.spec.target_version = target;
    }

    let exists =
        file.exists() || etcdsh_base::caller_dirs::is_bucket_url(file) || ctx.find_point_in_time(file).is_some();
    let dirs = if exists {
        file_source::choose_dirs_for_copies(ctx, &file_source::locate_database(ctx, "backup", file).await?)?
    } else {
        ctx.caller_dirs().clone()
    };
    let progress = RestoreProgress::default();
    progress.staging.replace(Some(create_staging_dir(&dirs, members.len(), size)?));

    let new = ClusterRestore {
        file: file.to_owned(),
        sha256: None,
        token,
        cluster_id,
        revision: revision.into(),
        members,
        origins,
        replaces,
        progress,
    };
    new.set_snapshot_revision(revision)?;
    Ok(new)
}
