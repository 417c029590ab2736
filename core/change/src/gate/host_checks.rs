//! Checks that a host can start its member, before anything is stopped.

use etcdsh_base::error::Result;
use etcdsh_base::version::Version;
use etcdsh_host::{HostWork, MemberDriver};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_storage::restore::WAL_SIZE;
use futures_util::future::LocalBoxFuture;

use super::mount_checks::check_mounted;

/// The way in which a plan starts a member.
#[derive(Clone, Copy)]
pub enum PlannedStart {
    WithData,
    Restart {
        is_serving: bool,
        /// The version that runs now.
        version: Option<Version>,
        defragment_flag: Option<&'static str>,
    },
    /// A restart after an edit. The plan checks the new settings, in place of those that the files have now.
    NewSettings {
        is_serving: bool,
        unsets_force_new_cluster: bool,
    },
    /// The size of the database is none if the member has received it already.
    Join {
        db_size: Option<u64>,
    },
    Restore {
        is_serving: bool,
        db_size: u64,
    },
}

/// Checks the disks, the unit, the directories, etcd's access to them, and the commands that a start needs.
///
/// # Errors
/// The start would fail, or would use other data than the profile names.
pub fn check_startable<'a>(
    ctx: &'a CallContext<'_>,
    host: &'a MemberDriver,
    start: PlannedStart,
    allow: &'a [RefusalCode],
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let is_serving = match start {
            PlannedStart::Restart { is_serving, .. }
            | PlannedStart::NewSettings { is_serving, .. }
            | PlannedStart::Restore { is_serving, .. } => is_serving,
            PlannedStart::WithData | PlannedStart::Join { .. } => false,
        };
        if !is_serving {
            check_mounted(ctx, host, allow).await?;
        }

        // The checks after this one would use the old settings.
        if !allow.contains(&RefusalCode::UnitChanged) {
            host.check_unit_loaded(ctx).await?;
        }
        match start {
            PlannedStart::Join { .. } => host.check_preflight(ctx, None).await?,
            // That check would refuse the setting that the edit removes.
            PlannedStart::NewSettings { unsets_force_new_cluster: true, .. } => {}
            _ => host.check_profile_dirs(ctx).await?,
        }

        // The start of a stopped member with its own data takes nothing down, and shows etcd's own error.
        let keeps_data = !matches!(start, PlannedStart::Join { .. } | PlannedStart::Restore { .. });
        if is_serving || !keeps_data {
            host.check_data_access(ctx, keeps_data).await?;
        }

        // A member may serve although it rejects this login, so a restore asks its host.
        let is_running = is_serving || matches!(start, PlannedStart::Restore { .. }) && host.is_running(ctx).await?;
        let checks_next_start = is_running && !allow.contains(&RefusalCode::SettingInvalid);
        if checks_next_start {
            host.check_start_files(ctx).await?;
        }

        match start {
            PlannedStart::WithData => host.precheck_work(ctx, HostWork::Start).await,
            PlannedStart::Restart { version, defragment_flag, .. } => {
                if checks_next_start {
                    host.check_setting_values(ctx, version, is_serving).await?;
                }
                if !allow.contains(&RefusalCode::DataMissing) {
                    host.check_database_not_deleted(ctx).await?;
                }

                let Some(flag) = defragment_flag else { return host.precheck_work(ctx, HostWork::Restart).await };
                host.check_defragmenting_start(ctx, flag).await?;
                host.precheck_work(ctx, HostWork::RestartWithSetting).await
            }
            PlannedStart::NewSettings { .. } => {
                if !allow.contains(&RefusalCode::DataMissing) {
                    host.check_database_not_deleted(ctx).await?;
                }
                host.precheck_work(ctx, HostWork::Restart).await
            }
            PlannedStart::Join { db_size } => {
                if let Some(size) = db_size
                    && !allow.contains(&RefusalCode::DiskFull)
                    && !host.is_disk_skipped(ctx).await
                {
                    // etcd keeps a second WAL file ready.
                    host.check_free_space(ctx, size, 2 * WAL_SIZE).await?;
                }
                host.precheck_work(ctx, HostWork::Replace).await
            }
            PlannedStart::Restore { db_size, .. } => {
                if checks_next_start {
                    let version = host.etcd_version(ctx).await?.as_deref().and_then(Version::parse);
                    host.check_setting_values(ctx, version, is_serving).await?;
                }
                host.check_can_receive_data(ctx, db_size).await?;
                host.precheck_work(ctx, HostWork::Restore).await
            }
        }
    })
}
