//! What only a dry run reads: the settings that restarts would change, and what the real run would wait for.

use std::time::Duration;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::units::escape_word;
use etcdsh_client::rpc::ReadConsistency;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::view::{ClusterView, HostAccess, MemberView};
use futures_util::future::join3;

use crate::engine::lock::{find_key_holder, find_running_change};
use crate::engine::shutdowns::{ShutdownTiming, list_shutdowns};
use crate::{ChangeAction, ChangePlan, PlanStep};

pub(crate) async fn add_preview(ctx: &CallContext<'_>, view: &ClusterView, plan: &mut ChangePlan, wait: Duration) {
    let stops_member =
        plan.actions().filter_map(|action| view.get(action.as_restart()?.id)).any(MemberView::is_serving);
    let shutdowns = async { if stops_member { list_shutdowns(ctx, view, wait).await } else { Vec::new() } };

    // A change of keys must not need the hosts.
    let needs_lock = plan.has_step(|traits| traits.needs_lock);
    let running = async {
        if needs_lock {
            warn_of_running_change(ctx, view).await;
        } else if view.accepts_writes()
            && let Some(holder) = find_key_holder(ctx, ReadConsistency::Linearizable).await
        {
            holder.warn_once(ctx, "");
        }
    };

    let settings = join_all(plan.steps.iter_mut().map(|step| add_setting_changes(ctx, view, step)));
    let ((), shutdowns, _) = join3(running, shutdowns, settings).await;

    for (shutdown, timing) in shutdowns {
        match timing {
            ShutdownTiming::Imminent => {
                ctx.warn(format!("{}; until then, no member would be restarted", shutdown.message))
            }
            ShutdownTiming::Blocking => plan.refusals.push(shutdown),
            ShutdownTiming::Distant => {}
        }
    }
}

/// Names the change that holds the lock. A dry run shows the cluster in the middle of it.
pub async fn warn_of_running_change(ctx: &CallContext<'_>, view: &ClusterView) {
    if let Some(running) = Box::pin(find_running_change(ctx, view)).await {
        running.warn_once(ctx, "");
    }
}

async fn add_setting_changes(ctx: &CallContext<'_>, view: &ClusterView, step: &mut PlanStep) {
    let Some(restart) = step.action.as_restart() else { return };
    let edited = if let ChangeAction::Settings(settings) = &step.action { &settings.edit().values[..] } else { &[] };
    let Ok(Some(host)) = find_driver(ctx, &restart.name) else { return };
    if view.hosting == HostAccess::Closure {
        return;
    }

    let running = view.get(restart.id).and_then(MemberView::etcd_version);
    // The files do not yet have the values that the step writes.
    let is_kept = |change: &String| !edited.iter().any(|value| change.split(' ').next() == Some(value.name.as_str()));
    let listed = host.list_setting_changes(ctx, running).await;
    let changes = match listed.map(|changes| changes.into_iter().filter(is_kept).collect::<Vec<_>>()) {
        Ok(changes) if changes.is_empty() => return,
        Ok(changes) => format!("{} gets {}", restart.name, changes.join(", ")),
        Err(_) => format!("the settings of {} cannot be compared", restart.name),
    };
    step.reason = format!("{}; {}", step.reason, escape_word(&changes));
}
