//! Observation of the members' hosts.

use etcdsh_base::error::Result;
use etcdsh_host::{DataOwner, HostProcessState, HostView, MemberDriver};
use futures_util::future::join_all;

use crate::call::context::CallContext;
use crate::view::{HostAccess, HostObservation};

pub fn find_driver(ctx: &CallContext<'_>, name: &str) -> Result<Option<MemberDriver>> {
    MemberDriver::find_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs(), name)
}

/// Observes the hosts of these members, if the profile configures them.
///
/// # Errors
/// The host settings in the profile are invalid. A host that does not respond is part of the result, not an error.
pub async fn observe_hosts(ctx: &CallContext<'_>, names: &[String]) -> Result<HostAccess> {
    observe_hosts_except(ctx, names, &[]).await
}

/// Like [`observe_hosts`], but leaves the state of the `unresponsive` hosts unknown.
pub async fn observe_hosts_except(
    ctx: &CallContext<'_>,
    names: &[String],
    unresponsive: &[&str],
) -> Result<HostAccess> {
    if let Some(replay) = ctx.replay() {
        return Ok(replay.observe_hosts(names));
    }
    let profile = ctx.require_cluster()?.profile();
    let mut observations = Vec::new();
    for name in names {
        if let Some(host) = MemberDriver::find_in_profile(profile, ctx.caller_dirs(), name)? {
            observations.push(observe_host(ctx, name.clone(), host, unresponsive.contains(&name.as_str())));
        }
    }
    Ok(if observations.is_empty() { HostAccess::None } else { HostAccess::Drivers(join_all(observations).await) })
}

async fn observe_host(
    ctx: &CallContext<'_>,
    name: String,
    host: MemberDriver,
    is_unresponsive: bool,
) -> HostObservation {
    let view = match is_unresponsive {
        true => Err("the member's host does not respond".to_owned()),
        false => host.inspect_member(ctx).await.map_err(|error| error.to_single_line()),
    };
    let view = view.unwrap_or_else(|why| HostView {
        name,
        process: HostProcessState::Unknown,
        data: DataOwner::Unknown(why),
        configured_name: None,
    });
    HostObservation { view, peer_urls: host.peer_urls(), about: host.describe_driver() }
}
