//! The operation `quorum`.

use crate::change::judge::facts::ask_hosts_of_unreached;
use crate::change::observe::compare_statuses;
use crate::change::report::{QuorumReport, QuorumVerdict};
use crate::change::unreachable_cluster::{has_running_quorum, is_no_answer, view_of_hosts};
use crate::ops::prelude::*;

pub struct QuorumOperation;

impl Operation for QuorumOperation {
    const CARD: OperationCard = OperationCard {
        name: "quorum",
        summary: "Show whether the cluster has quorum and how many failures it tolerates.",
        details: "The verdict is healthy if all members are healthy, and degraded if some are not. It is no_quorum \
                  if no voter serves a linearizable read. A voter that serves one proves that there is a quorum, \
                  even if this machine reaches no other. Members with a link to it count as healthy then. A member \
                  that was added but has not started counts as a missing voter, unless it is a learner.",
        search: &["etcdctl", "majority", "tolerance", "raft", "voters"],
        examples: &[example!("Check the quorum")],
        ..READS
    };
    type Args = NoArgs;
    type Report = QuorumReport;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<QuorumReport> {
        let cluster = ctx.require_cluster()?;
        let mut view = match observe_cluster(cluster, ObserveDepth::Reads).await {
            Err(error) if is_no_answer(&error) => {
                view_of_hosts(ctx).await?.filter(|view| !has_running_quorum(view)).ok_or(error)?
            }
            observed => observed?,
        };
        ask_hosts_of_unreached(ctx, &mut view).await?;
        view.inputs.comparison = compare_statuses(cluster, &view).await;
        Ok(correct_verdict(QuorumReport::from_view(&view.require_access()?)))
    }
}

/// Corrects the verdict if a voter is healthy: it proves a quorum, even if this machine cannot reach the other members.
fn correct_verdict(counted: QuorumReport) -> QuorumReport {
    let is_there = counted.healthy_voters > 0 && counted.verdict == QuorumVerdict::NoQuorum;
    if is_there { QuorumReport { verdict: QuorumVerdict::Degraded, ..counted } } else { counted }
}
