//! Keeps snapshots away from a member whose database was deleted, if its release can crash when it is asked for one.

use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_base::member::MemberRef;
use etcdsh_host::HostError;
use etcdsh_host::releases::can_send_deleted_database;

use crate::call::context::CallContext;
use crate::hosts::find_driver;
use crate::snapshot::choose_member;
use crate::view::{ClusterView, MemberView};

/// Checks that the host of a member does not show a deleted database.
///
/// # Errors
/// It does. The help depends on the release that the member runs.
pub async fn check_database_exists(ctx: &CallContext<'_>, member: &MemberView) -> Result<()> {
    if let Ok(Some(host)) = find_driver(ctx, &member.member.name)
        && host.has_deleted_database(ctx).await
    {
        let version = member.etcd_version();
        return Err(HostError::DatabaseDeleted { member: member.member.command_name(), version }.into());
    }
    Ok(())
}

/// Checks that a member survives the request for a snapshot. Every such request follows this check.
pub(crate) async fn check_can_send(ctx: &CallContext<'_>, member: &MemberView) -> Result<()> {
    if can_send_deleted_database(member.etcd_version()) {
        return Ok(());
    }
    Box::pin(check_database_exists(ctx, member)).await
}

/// Like [`choose_member`], but skips the members that must not be asked for a snapshot.
///
/// # Errors
/// No member fits, or the wanted one does not respond.
pub async fn choose_sender<'v>(
    ctx: &CallContext<'_>,
    view: &'v ClusterView,
    wanted: Option<&MemberRef>,
    except: Option<MemberId>,
) -> Result<&'v MemberView> {
    let mut chosen = choose_member(view, wanted, except)?;
    if wanted.is_some() {
        return Ok(chosen);
    }

    let mut others = view.clone();
    while let Err(error) = check_can_send(ctx, chosen).await {
        others = others.predict_without(chosen.member.id);
        let next = choose_member(&others, None, except).ok().and_then(|next| view.get(next.member.id));
        chosen = next.ok_or(error)?;
    }
    Ok(chosen)
}
