//! Reads the reports of the members' supervisors.

use etcdsh_host::SupervisorReport;
use tokio::time::timeout;

use super::Fact;
use super::hosts::choose_host_timeout;
use crate::call::context::CallContext;
use crate::hosts::{describe_late_host, find_driver};
use crate::view::{ClusterView, MemberView};

/// Returns none if the member has no host that could be asked.
pub async fn read_supervisor(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    member: &MemberView,
) -> Option<Fact<SupervisorReport>> {
    if !member.member.has_started() || view.is_host_unresponsive(member) {
        return None;
    }

    let driver = find_driver(ctx, &member.member.name).ok()??;
    let limit = ctx.limits().at_least(choose_host_timeout(view, member));
    Some(match timeout(limit, driver.read_supervisor(ctx)).await {
        Ok(report) => report.map_err(|error| error.to_single_line()),
        Err(_) => Err(describe_late_host(limit)),
    })
}
