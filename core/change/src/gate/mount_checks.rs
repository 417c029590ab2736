//! Keeps a member from using or getting data on the mount point of its disk. The disk may have newer ones, and would
//! hide the others once it is mounted.

use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::units::escape_word;
use etcdsh_host::{MemberDriver, UnmountedDisk};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::state::evidence::MemberEvidence;

/// A member whose disk is not mounted.
pub(crate) struct UnmountedMember<'m> {
    name: &'m str,
    disk: &'m UnmountedDisk,
    /// True if its etcd has started on the mount point.
    has_process: bool,
}

impl<'m> UnmountedMember<'m> {
    pub(crate) fn find(member: &'m MemberEvidence) -> Option<Self> {
        let has_process = member.may_run() && member.copy().is_some();
        Some(UnmountedMember { name: &member.name, disk: member.unmounted_disk()?, has_process })
    }

    pub(crate) fn describe(&self) -> String {
        format!("on {}, {}", escape_word(self.name), self.disk.describe())
    }

    pub(crate) fn suggest_mount(&self) -> String {
        // That process would write its next files between those on the disk.
        let first = if self.has_process { "stop etcd, and " } else { "" };
        format!("on {}, {first}run `{}`", escape_word(self.name), self.disk.command)
    }

    /// Refuses a start, a replacement or a restore.
    pub(crate) fn refuse(&self) -> StepRefusal {
        let remedy = format!("{}. Only if that disk is lost, add `--allow disk_not_mounted`", self.suggest_mount());
        refusal(RefusalCode::DiskNotMounted, self.describe(), remedy)
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{message}")]
#[info(code = "disk_not_mounted", member, sent = SendState::Never)]
#[help("{remedy}")]
struct DiskNotMounted {
    member: String,
    message: String,
    remedy: String,
}

/// Checks that a member has all its disks, whatever its directories contain.
///
/// # Errors
/// A disk is not mounted, or the host cannot be queried.
pub(super) async fn check_mounted(ctx: &CallContext<'_>, host: &MemberDriver, allow: &[RefusalCode]) -> Result<()> {
    let Some(disk) = host.find_unmounted_disk(ctx).await? else { return Ok(()) };
    let member = UnmountedMember { name: host.member_name(), disk: &disk, has_process: false };

    if disk.is_noauto || allow.contains(&RefusalCode::DiskNotMounted) {
        ctx.warn(format!("{}; a later mount would hide the data that are written there now", member.describe()));
        return Ok(());
    }

    let StepRefusal { message, remedy, .. } = member.refuse();
    Err(DiskNotMounted { member: host.member_name().to_owned(), message, remedy }.into())
}

/// Checks whether an unmounted disk is the reason why no host has a member list. Nothing can start then, so there is
/// no override.
pub(crate) async fn explain_by_mounts(ctx: &CallContext<'_>) -> Result<()> {
    let Some(cluster) = &ctx.cluster else { return Ok(()) };
    let hosts = MemberDriver::list_in_profile(cluster.profile(), ctx.caller_dirs())?;

    for (host, found) in hosts.iter().zip(join_all(hosts.iter().map(|host| host.find_unmounted_disk(ctx))).await) {
        let Ok(Some(disk @ UnmountedDisk { is_noauto: false, .. })) = found else { continue };
        let member = UnmountedMember { name: host.member_name(), disk: &disk, has_process: false };
        let remedy = format!("{}. If that disk is lost, run `cluster recover --dry-run`", member.suggest_mount());
        return Err(DiskNotMounted { member: host.member_name().to_owned(), message: member.describe(), remedy }.into());
    }
    Ok(())
}
