//! Healthy voters that are not connected to each other. The cluster serves as long as one voter is connected to a
//! quorum, but it tolerates fewer failures than the number of healthy voters suggests.

use std::time::Duration;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_base::wait::sleep_cancellable;

use super::PORT_TIMEOUT;
use super::metrics_source::MetricsSource;
use crate::call::context::CallContext;
use crate::diagnosis::metrics::MemberMetrics;
use crate::prediction::is_only_predicted;
use crate::view::{ClusterView, MemberView, to_i64};

/// Time in which two running members connect. They dial each other every 100 ms.
const RECONNECT_TIME: Duration = Duration::from_secs(1);

/// Pairs of voters of which neither has a link to the other.
#[derive(Debug, Clone, Default)]
pub struct BrokenLinks(pub Vec<(MemberId, MemberId)>);

impl BrokenLinks {
    /// Reads the links of the healthy voters, twice if one is missing. A link is not broken if the metrics of an end
    /// are unknown.
    ///
    /// # Errors
    /// The call was interrupted.
    pub async fn read(ctx: &CallContext<'_>, view: &ClusterView) -> Result<Self> {
        // Two voters that serve are connected, directly or through an unreachable leader.
        if view.healthy_voters() < 3 {
            return Ok(BrokenLinks::default());
        }

        if let Some(replay) = ctx.replay() {
            let facts = replay.gather_facts(view);
            let voters = facts.each_member().filter(|(member, _)| is_healthy_voter(member));
            let metrics = voters.filter_map(|(_, known)| Some((known.id, known.newest_metrics()?.clone())));
            return Ok(BrokenLinks::find(view, &metrics.collect::<Vec<_>>()));
        }

        let mut broken = BrokenLinks::sample(ctx, view).await;
        if !broken.0.is_empty() {
            sleep_cancellable(ctx, RECONNECT_TIME).await?;
            let later = BrokenLinks::sample(ctx, view).await;
            broken.0.retain(|pair| later.0.contains(pair));
        }
        Ok(broken)
    }

    async fn sample(ctx: &CallContext<'_>, view: &ClusterView) -> Self {
        let limit = ctx.limits().explicit_or(PORT_TIMEOUT);
        let reads = view.members.iter().filter(|member| is_healthy_voter(member)).map(async |member| {
            if is_only_predicted(ctx, member.member.id) {
                return None;
            }
            let (_, reading) = MetricsSource::open(ctx, member, limit).await.ok()?;
            Some((member.member.id, reading.metrics))
        });
        BrokenLinks::find(view, &join_all(reads).await.into_iter().flatten().collect::<Vec<_>>())
    }

    fn find(view: &ClusterView, voters: &[(MemberId, MemberMetrics)]) -> Self {
        let mut broken = Vec::new();
        for (one, own_metrics) in voters {
            for (other, other_metrics) in voters {
                let is_missing = one < other && !own_metrics.has_link(*other) && !other_metrics.has_link(*one);
                if is_missing && !is_link_in_use(view, *one, *other) {
                    broken.push((*one, *other));
                }
            }
        }
        BrokenLinks(broken)
    }

    pub fn contains(&self, one: MemberId, other: MemberId) -> bool {
        self.0.contains(&(one, other)) || self.0.contains(&(other, one))
    }

    /// Lowers a tolerance that was counted from the voters to the number of failures after which a voter is still
    /// connected to a quorum. The result is negative if none is connected to a quorum now.
    pub fn limit_tolerance(&self, view: &ClusterView, counted: i64) -> i64 {
        if self.0.is_empty() {
            return counted;
        }

        let works = |voter: &&MemberView| voter.is_serving() || view.is_not_reached(voter);
        let voters: Vec<_> = view.voters().filter(works).map(|voter| voter.member.id).collect();
        let is_fatal = |failures: &usize| self.can_lose_quorum(&voters, 0, *failures, view.quorum_size());
        let fewest = (0..=voters.len()).take_while(|failures| to_i64(*failures) <= counted).find(is_fatal);
        fewest.map_or(counted, |failures| to_i64(failures) - 1)
    }

    /// Returns whether this number of failures, among the voters from the index `first` on, can leave no voter
    /// connected to a quorum.
    fn can_lose_quorum(&self, voters: &[MemberId], first: usize, failures: usize, quorum: usize) -> bool {
        if failures == 0 {
            return voters.iter().all(|a| voters.iter().filter(|b| !self.contains(*a, **b)).count() < quorum);
        }

        (first..voters.len()).any(|failed| {
            let mut left = voters.to_vec();
            left.remove(failed);
            self.can_lose_quorum(&left, failed, failures - 1, quorum)
        })
    }
}

/// Returns true for the link between the leader and a follower that serves, whose reads have just passed over it. The
/// metrics can deny such a link for good, if a request to a former address of the peer fails after the connection is
/// made.
pub(crate) fn is_link_in_use(view: &ClusterView, one: MemberId, other: MemberId) -> bool {
    let ends = [one, other];
    let has_leader = view.leader().is_some_and(|leader| ends.contains(&leader.member.id));
    has_leader && ends.into_iter().all(|id| view.get(id).is_some_and(is_healthy_voter))
}

fn is_healthy_voter(member: &MemberView) -> bool {
    member.is_serving() && !member.member.is_learner
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{build_view, build_voters};

    #[rstest::rstest]
    #[case(3, &[], 1)]
    #[case(3, &[(1, 2)], 0)]
    #[case(3, &[(1, 2), (1, 3), (2, 3)], -1)]
    #[case(5, &[(1, 2)], 2)]
    #[case(5, &[(1, 2), (1, 3)], 1)]
    #[case(5, &[(1, 2), (1, 3), (1, 4), (2, 3), (2, 4), (3, 4)], 0)]
    fn broken_links_lower_the_tolerance(#[case] voters: u64, #[case] broken: &[(u64, u64)], #[case] expected: i64) {
        let links = BrokenLinks(broken.iter().map(|(a, b)| (MemberId(*a), MemberId(*b))).collect());
        let counted = i64::try_from(voters / 2).unwrap();
        assert_eq!(links.limit_tolerance(&build_view(build_voters(voters)), counted), expected);
    }
}
