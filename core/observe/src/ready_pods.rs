//! Reads whether the pods of a StatefulSet are Ready. The clients of its Service reach only those that are.

use etcdsh_base::concurrent::join_all;
use etcdsh_base::severity::Severity;
use etcdsh_host::PodReadiness;

use crate::call::context::CallContext;
use crate::diagnosis::checks::check_pod_ready;
use crate::diagnosis::facts::supervisors::read_supervisor;
use crate::view::{ClusterView, MemberView};

/// Returns the serving voters of a StatefulSet, each with its readiness unless its pod cannot be read.
pub async fn read_pod_readiness<'v>(
    ctx: &CallContext<'_>,
    view: &'v ClusterView,
) -> Vec<(&'v MemberView, Option<PodReadiness>)> {
    if ctx.cluster.as_ref().is_none_or(|cluster| cluster.profile().statefulset().is_none()) {
        return Vec::new();
    }

    let read = async |voter: &'v MemberView| match read_supervisor(ctx, view, voter).await {
        Some(Ok(report)) => (voter, report.readiness),
        _ => (voter, None),
    };
    join_all(view.voters().filter(|voter| voter.is_serving()).map(read)).await
}

/// Names the members that serve, but whose pods are not Ready.
pub async fn report_unready_pods(ctx: &CallContext<'_>, view: &ClusterView) {
    for (member, readiness) in read_pod_readiness(ctx, view).await {
        let Some(found) = readiness.and_then(|readiness| check_pod_ready(member, readiness)) else { continue };

        let line = format!("{}: {}; {}", member.member.display_name(), found.message, found.remedy);
        if found.severity == Severity::Info { ctx.notify(line) } else { ctx.warn(line) }
    }
}
