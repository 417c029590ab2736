//! Finds the host of a member for commands that work without the cluster.

use etcdsh_base::id::UNKNOWN_CLUSTER;
use etcdsh_change::plan::member_hosts::find_host_name;
use etcdsh_host::MemberDriver;
use etcdsh_observe::unreachable_cluster::observe_with_hosts;

use crate::ops::prelude::*;

/// Returns all hosts of the profile, of which there is at least one.
pub(crate) fn list_hosts(ctx: &CallContext<'_>) -> Result<Vec<MemberDriver>> {
    let hosts = MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())?;
    if hosts.is_empty() {
        return Err(HostNotConfigured { member: "any member".to_owned() }.into());
    }
    Ok(hosts)
}

/// A name in the profile needs no member list, so it also finds a member that was removed, or not added yet.
pub(super) async fn select_host(ctx: &CallContext<'_>, wanted: &MemberRef) -> Result<MemberDriver> {
    let hosts = list_hosts(ctx)?;
    let find_by_name = |name: &str| hosts.iter().find(|host| host.member_name() == name).cloned();
    if let Some(host) = find_by_name(&wanted.0) {
        return Ok(host);
    }

    let view = ctx.run_cancellable(observe_with_hosts(ctx, ObserveDepth::Status)).await?;
    let name = find_host_name(ctx, &view, wanted).await?;
    find_by_name(&name).ok_or_else(|| HostNotConfigured { member: escape_word(&name) }.into())
}

/// Returns a cluster that was not observed, as far as a journal needs it.
pub(crate) fn describe_unobserved(cluster: &Cluster) -> ClusterView {
    let cluster_id = cluster.cluster_id().or_else(|| Some(cluster.remembered_members()?.cluster_id));
    ClusterView::without_members(cluster_id.unwrap_or(UNKNOWN_CLUSTER))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the profile has no host for {member} that this command can use")]
#[info(code = "no_host", sent = SendState::Never)]
#[help("write `hosts` with `profile init`, and select that profile with `--profile`")]
pub(super) struct HostNotConfigured {
    pub(super) member: String,
}
