//! Checks of the members' machines for a plan, before anything is stopped.

use futures_util::future::join_all;

use super::guard::{RefusalCode, StepRefusal};
use super::plan::{ChangeAction, ChangePlan};
use super::view::{ClusterView, HostAccess, MemberView};
use crate::context::CallContext;
use crate::error::{Error, Result};
use crate::event::OperationEvent;
use crate::host::{DataOwner, HostWork, MemberDriver, defragment_flag};
use crate::id::MemberId;
use crate::restore::WAL_SIZE;

/// The advice for a lost machine.
const LOST_MACHINE_ADVICE: &str = "if that machine is lost, replace the member on another one: `member replace MEMBER --name NEW_NAME --peer-urls URL`";

/// Checks that the profile names the right hosts, and that the steps can be done there. Refusals are added to the plan.
///
/// # Errors
/// A step would fail on a machine, whatever the user allows.
pub(crate) async fn check_hosts_ready(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    plan: &mut ChangePlan,
    allow: &[RefusalCode],
) -> Result<()> {
    if view.hosting == HostAccess::Closure {
        return Ok(());
    }
    // A compaction changes how much a defragmentation copies, so the steps after it check for themselves.
    let steps = plan.steps.iter().take_while(|step| !matches!(step.action, ChangeAction::Compact { .. }));
    // Each check runs to its end, and so removes its scratch files.
    for checked in join_all(steps.map(|step| check_host(ctx, view, &step.action, allow))).await {
        let Err(error) = checked else { continue };
        let refusal =
            to_refusal(&error).filter(|found| [RefusalCode::DiskFull, RefusalCode::UnitChanged].contains(&found.code));
        plan.objections.push(refusal.ok_or_else(|| error.mark_not_sent())?);
    }
    Ok(())
}

/// Returns the error of a host as a refusal.
pub(crate) fn to_refusal(error: &Error) -> Option<StepRefusal> {
    let code = RefusalCode::ALL.iter().copied().find(|code| code.word() == error.code())?;
    Some(StepRefusal { code, message: error.to_single_line(), remedy: error.help().unwrap_or_default() })
}

fn find_driver(ctx: &CallContext<'_>, name: &str) -> Result<Option<MemberDriver>> {
    MemberDriver::find_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs(), name)
}

async fn check_host(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    action: &ChangeAction,
    allow: &[RefusalCode],
) -> Result<()> {
    let (name, work) = match action {
        ChangeAction::StartMember { name, .. } => (name, HostWork::Replace),
        ChangeAction::RestartMember { name, defragment: true, .. } => (name, HostWork::RestartWithSetting),
        ChangeAction::RestartMember { name, .. } => (name, HostWork::Restart),
        // The guards decide whether a process in an unknown state may be skipped.
        ChangeAction::StopMember { name, .. } if view.hosting.knows_process(name) => (name, HostWork::Stop),
        ChangeAction::Defragment { id, .. } if view.find_reason_to_skip(action).is_none() => {
            return check_room_to_defragment(ctx, view, *id, allow).await;
        }
        _ => return Ok(()),
    };
    let Some(host) = find_driver(ctx, name)? else { return Ok(()) };
    let checked = async {
        // This comes first, because the other checks would judge the old settings.
        if !allow.contains(&RefusalCode::UnitChanged) && work != HostWork::Stop {
            host.check_unit_loaded(ctx).await?;
        }
        if let ChangeAction::StartMember { peer_urls, .. } = action {
            host.check_preflight(ctx, None).await?;
            if !allow.contains(&RefusalCode::DiskFull) && !has_joined(view, name, peer_urls) {
                // A new member gets the leader's whole file, and etcd keeps a second WAL file ready.
                let size = view.find_leader().and_then(MemberView::known_status).map_or(0, |status| status.db_size);
                host.check_free_space(ctx, size.unsigned_abs(), 2 * WAL_SIZE).await?;
            }
        } else {
            host.check_profile_dirs(ctx).await?;
        }
        if let ChangeAction::RestartMember { id, defragment: true, .. } = action
            && let Some(flag) = view.get(*id).and_then(MemberView::etcd_version).and_then(defragment_flag)
        {
            host.check_defragmenting_start(ctx, flag).await?;
            check_room_to_defragment(ctx, view, *id, allow).await?;
        }
        host.rehearse_work(ctx, work).await
    };
    checked.await.map_err(|error| match (work, error.code()) {
        (HostWork::Replace, "host_unreachable") => error.with_help(LOST_MACHINE_ADVICE),
        _ => error,
    })
}

/// Tells whether the data on a host are those of the learner that an interrupted replacement added.
fn has_joined(view: &ClusterView, name: &str, peer_urls: &[String]) -> bool {
    let learner = view.find_by_peer_urls(peer_urls).filter(|m| m.member.is_learner).map(|m| m.member.id);
    matches!(view.host_data(name), Some(DataOwner::Member { member, .. }) if learner == Some(*member))
}

/// Checks that a member's disk has room for the copy of its database. A defragmentation needs no host, so one that cannot be asked is only
/// a warning.
pub(super) async fn check_room_to_defragment(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    id: MemberId,
    allow: &[RefusalCode],
) -> Result<()> {
    let Some(member) = view.get(id).filter(|_| !allow.contains(&RefusalCode::DiskFull)) else { return Ok(()) };
    let (Some(status), Ok(Some(host))) = (member.known_status(), find_driver(ctx, &member.member.name)) else {
        return Ok(());
    };
    match host.check_free_space(ctx, status.db_in_use.unsigned_abs(), 0).await {
        Err(error) if error.code() != RefusalCode::DiskFull.word() => {
            ctx.check_cancelled()?;
            let message = format!("the free space of {} is unknown: {error}", member.member.display_name());
            ctx.send_event(&OperationEvent::Warning { message });
            Ok(())
        }
        checked => checked,
    }
}
