//! The operation `health`.

use futures_util::future::join_all;

use crate::change::judge::checks::run_checks;
use crate::change::judge::facts::{ClusterFacts, add_process_facts, add_quotas, ask_hosts_of_unreached, gather_ports};
use crate::change::judge::finding::ClusterFinding;
use crate::change::judge::{describe_problem, judge_with_findings};
use crate::change::observe::compare_statuses;
use crate::change::unreachable_cluster::{add_known_rows, observe_with_hosts};
use crate::change::view::{ClusterView, MemberRole, MemberVerdict, MemberView};
use crate::endpoint::Endpoint;
use crate::id::MemberId;
use crate::ops::prelude::*;
use crate::rpc::AlarmKind;
use crate::units::ElapsedTime;

record! {
    /// The health of a member. The important columns come first, because Nushell hides the last columns of a wide table.
    pub struct HealthRow {
        /// Member name; null until the first start.
        name: Option<String>,
        /// Role: leader, follower, learner, unstarted or unknown.
        role: MemberRole,
        /// Verdict: healthy, degraded, unresponsive, down, unstarted or not_reached.
        #[role(Verdict)]
        verdict: MemberVerdict,
        /// Problem that was found; null if there is none.
        #[serde(serialize_with = "crate::value::serialize_message")]
        error: Option<String>,
        /// Duration of the slowest answer.
        latency: Option<ElapsedTime>,
        /// Active alarms of the member: nospace, corrupt.
        alarms: Vec<AlarmKind>,
        /// Endpoint that was queried.
        endpoint: Option<Endpoint>,
        /// Member ID in hex.
        member_id: MemberId,
        /// True if the member answered.
        #[role(Detail)]
        reachable: bool,
        /// True if the member serves serializable reads.
        #[role(Detail)]
        serializable: bool,
        /// True if the member serves linearizable reads; learners serve none.
        #[role(Detail)]
        linearizable: bool,
    }
}

pub struct HealthOperation;

impl Operation for HealthOperation {
    const CARD: OperationCard = OperationCard {
        name: "health",
        summary: "Check whether each member responds and serves reads.",
        details: "A voter is healthy if it serves linearizable reads, has a leader and has no alarm. A learner is \
                  healthy if it serves serializable reads. While an alarm of a removed member is active, no member \
                  is healthy. Degraded members answer, but are not healthy. Unresponsive members do not answer in \
                  time. Members that are down have no listening process. Unstarted members were added but never ran. \
                  A member is not_reached if only this machine cannot connect to it, as behind a forwarded port. \
                  Members that are not healthy are listed first. All members are queried in parallel, so members that \
                  hang cost one timeout in total. If the \
                  profile configures `hosts`, the logs of members that are down are read for the reason. `quorum` \
                  shows what the result means for the cluster.",
        search: &["etcdctl", "endpoint", "check", "alive", "sick", "broken"],
        examples: &[example!("Check every member")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<HealthRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<HealthRow>> {
        let cluster = ctx.require_cluster()?;
        let observed = observe_with_hosts(ctx, ObserveDepth::Reads).await;
        let mut view = observed.map_err(|error| {
            add_known_rows(cluster, error, |view, member| {
                build_health_row(view, member, &run_checks(&ClusterFacts::from_view(view)), None)
            })
        })?;
        ask_hosts_of_unreached(ctx, &mut view).await?;
        view.inputs.comparison = compare_statuses(cluster, &view).await;
        // Causes are only looked for if something is wrong. A member that hangs would cost its time again.
        let has = |verdict| view.members.iter().any(|m| !m.is_serving() && view.judge_member(m) == verdict);
        let mut facts = if has(MemberVerdict::Degraded) && !has(MemberVerdict::Unresponsive) {
            gather_ports(cluster, &view).await
        } else {
            ClusterFacts::from_view(&view)
        };
        if !view.alarms.is_empty() {
            add_quotas(cluster, &mut facts).await;
        }
        let hosts = view.members.iter().zip(&mut facts.members);
        join_all(hosts.map(|(member, known)| add_process_facts(ctx, &view, member, known))).await;
        let findings = run_checks(&facts);
        let mut rows: Vec<_> = facts
            .each_member()
            .map(|(member, known)| build_health_row(&view, member, &findings, known.outage.clone()))
            .collect();
        rows.sort_by_key(|row| row.verdict == MemberVerdict::Healthy);
        Ok(rows)
    }
}

fn build_health_row(
    view: &ClusterView,
    member: &MemberView,
    findings: &[ClusterFinding],
    why: Option<String>,
) -> HealthRow {
    HealthRow {
        member_id: member.member.id,
        name: member.member.has_started().then(|| member.member.display_name()),
        role: view.member_role(member),
        endpoint: member.endpoint.clone(),
        verdict: judge_with_findings(view, member, findings),
        reachable: member.known_status().is_some(),
        serializable: matches!(member.serializable, Some(Ok(()))),
        linearizable: matches!(member.linearizable, Some(Ok(()))),
        alarms: view.list_member_alarms(member),
        latency: member.latency.map(ElapsedTime::from),
        error: match (describe_problem(view, member, findings), why) {
            (Some(problem), Some(why)) => Some(format!("{problem}; {why}")),
            (problem, why) => problem.or(why),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::exhaustive::{build_view, build_voters};
    use crate::change::report::{QuorumReport, QuorumVerdict};
    use crate::id::MemberId;
    use crate::rpc::{Alarm, AlarmKind};

    /// An alarm of a removed member still blocks writes in the cluster.
    #[test]
    fn alarm_of_a_removed_member_degrades_all_members() {
        let view = |about: u64| ClusterView {
            alarms: vec![Alarm { member_id: MemberId(about), kind: AlarmKind::NoSpace }],
            ..build_view(build_voters(3))
        };
        let verdicts = |view: &ClusterView| {
            let rows = view
                .members
                .iter()
                .map(|m| build_health_row(view, m, &run_checks(&ClusterFacts::from_view(view)), None));
            // Only the alarm of a removed member needs a command of its own.
            let causes = ["NOSPACE", "`alarm disarm d --kind nospace --quota SIZE`"];
            let members: Vec<_> = rows
                .map(|row| (row.verdict, row.error.map(|error| causes.map(|cause| error.contains(cause)))))
                .collect();
            (members, QuorumReport::from_view(view).verdict)
        };
        let (healthy, full) = ((MemberVerdict::Healthy, None), (MemberVerdict::Degraded, Some([true, false])));
        assert_eq!(verdicts(&view(2)), (vec![healthy, full, healthy], QuorumVerdict::Degraded));
        let blocked = (MemberVerdict::Degraded, Some([true, true]));
        assert_eq!(verdicts(&view(0xd)), (vec![blocked; 3], QuorumVerdict::Degraded));
    }
}
