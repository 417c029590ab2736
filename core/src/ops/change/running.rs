//! What checks say of a change that is running. Its members may be down on purpose, so they advise no repair.

use etcdsh_base::codes;
use etcdsh_change::engine::lock::{LockHolder, find_host_holder};
use etcdsh_observe::state::RECOVER_ADVICE;

use crate::ops::prelude::*;

const WAIT_ADVICE: &str = "wait until that change has finished, before you repair anything";

/// Reads the hosts' lock, if a member has a fault that a change could explain.
pub(crate) async fn find_change_on_hosts(ctx: &CallContext<'_>, view: &ClusterView) -> Option<LockHolder> {
    let is_healthy = view.alarms.is_empty() && view.members.iter().all(MemberView::is_serving);
    if is_healthy { None } else { Box::pin(find_host_holder(ctx, Some(view))).await }
}

/// Names the change on a screen, and replaces the next step. Returns the added line.
pub(crate) fn show_running_change(ctx: &CallContext<'_>, holder: &LockHolder, screen: &mut ResultScreen) -> String {
    let line = format!("A change is in progress: {}.", holder.describe_holder());
    screen.parts.insert(0, ScreenPart::Line(line.clone()));

    if holder.takes_members_down() && screen.next.is_some() {
        screen.next = Some(WAIT_ADVICE.to_owned());
    }
    ctx.hosts.warnings.insert(codes::CHANGE_UNDER_WAY);
    line
}

/// Names the change in the description of a member's problem, in place of the repair.
pub(crate) fn defer_repairs(mut problem: String, view: &ClusterView, id: MemberId, holder: &LockHolder) -> String {
    let repairs = [view.suggest_recovery(Some(id)), view.suggest_recovery(None), RECOVER_ADVICE.to_owned()];
    for repair in repairs.iter().filter(|repair| !repair.is_empty()) {
        problem = problem.replace(&format!("; {repair}"), "");
    }
    format!("{problem}; a change is in progress: {}", holder.describe_holder())
}
