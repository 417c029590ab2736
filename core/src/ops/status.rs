//! The operations that show the state of the members: `status`, `health` and `quorum`.

use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::severity::Severity;
use etcdsh_base::units::ShareOfWhole;
use etcdsh_base::value::to_value;
use etcdsh_base::wait::{WaitStatus, poll_until};
use etcdsh_change::engine::lock::{LockHolder, find_host_holder, find_key_holder};
use etcdsh_change::recovery::observe_and_diagnose;
use etcdsh_change::report::{QuorumReport, QuorumVerdict};
use etcdsh_client::rpc::AlarmKind;
use etcdsh_observe::diagnosis::checks::run_checks;
use etcdsh_observe::diagnosis::facts::links::BrokenLinks;
use etcdsh_observe::diagnosis::facts::{
    ClusterFacts, MemberFacts, add_process_facts, add_quotas, ask_hosts_of_unreached, gather_ports, list_full_members,
};
use etcdsh_observe::diagnosis::finding::ClusterFinding;
use etcdsh_observe::diagnosis::{assess_with_findings, describe_failure, describe_problem, has_known_remedy};
use etcdsh_observe::members::{compare_statuses, parse_alarm};
use etcdsh_observe::observe_servers;
use etcdsh_observe::prediction::assume_started;
use etcdsh_observe::ready_pods::report_unready_pods;
use etcdsh_observe::state::{MemberState, RECOVER_ADVICE};
use etcdsh_observe::unreachable_cluster::{add_known_rows, is_no_response, observe_with_hosts, prove_lost_quorum};
use etcdsh_observe::view::{MemberRole, MemberVerdict, shorten_failure};
use futures_util::future::join;

use super::change::running::{defer_repairs, find_change_on_hosts, show_running_change};
use super::change::unfinished::warn_of_unfinished;
use super::prelude::*;
use super::verdicts::{add_profile_step, describe_cluster, explain_health};

record! {
    /// The status that a member reports.
    pub struct StatusRow {
        /// Member name; null until the first start.
        name: Option<String>,
        /// Role: leader, follower, learner, unstarted or unknown.
        role: MemberRole,
        /// Reason why the member did not respond, or an error that the member reports.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        error: Option<String>,
        /// Number of Raft entries that the member has yet to apply, compared with the newest entry of any member.
        lag: Option<i64>,
        /// Size of the database file.
        db_size: Option<ByteSize>,
        /// Fraction of the quota that the database file uses, from 0 to 1; null if the quota is unknown.
        quota_usage: Option<ShareOfWhole>,
        /// Part of the database file that is not in use. It is reused for new data, or released by `defrag`.
        db_free: Option<ByteSize>,
        /// Version of etcd.
        version: Option<String>,
        /// Active alarms of the member: nospace, corrupt.
        alarms: Vec<AlarmKind>,
        /// The current revision of the member's data.
        revision: Option<Revision>,
        /// Response time.
        latency: Option<ElapsedTime>,
        /// Part of the database file in use.
        db_in_use: Option<ByteSize>,
        /// Database quota, beyond which writes are refused; null if there is none, or if it is unknown.
        db_quota: Option<ByteSize>,
        /// Storage version; reported by etcd 3.6 and later.
        storage_version: Option<String>,
        /// Raft term.
        raft_term: Option<i64>,
        /// Last committed Raft index that the member knows.
        raft_index: Option<i64>,
        /// Last Raft index that the member has applied.
        raft_applied_index: Option<i64>,
        /// Endpoint that was queried.
        endpoint: Option<Endpoint>,
        /// Member ID in hex.
        member_id: MemberId,
    }
}

args! {
    pub struct StatusArgs() {
        /// On a terminal, show the result again every second, until Ctrl-C.
        watch: bool,
    }
}

pub(crate) struct StatusOperation;

impl Operation for StatusOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "status",
        summary: "Show each member's version, database size and Raft state.",
        details: "To find out whether something is wrong, prefer `health` and `doctor`.\n\n\
                  Members that do not respond are listed first, with an error.\n\n\
                  If the endpoints reach only a learner or a gRPC proxy, only the member behind them is listed, \
                  without a name.",
        multi_cluster: on_multiple_clusters(ClusterPace::Concurrent, &[]),
        search: &["etcdctl", "endpoint", "raft", "leader", "dbsize", "lag", "version", "revision"],
        examples: &[example!("Show the status of every member")],
        shows_prediction: true,
        ..READS
    };
    type Args = StatusArgs;
    type Report = Vec<StatusRow>;

    async fn run(ctx: &CallContext<'_>, _args: StatusArgs) -> Result<Vec<StatusRow>> {
        let view = match observe_servers(ctx, ObserveDepth::Status).await {
            Ok(view) => view,
            Err(error) => {
                ctx.show(describe_silence(ctx));
                return Err(add_known_rows(ctx, error, |view, member| build_status_row(view, member, None)));
            }
        };

        let mut facts = ClusterFacts::from_view(&view);
        add_quotas(ctx, &mut facts).await;

        let build_row = |(member, known)| {
            build_status_row(&view, member, facts.size_and_quota(member, known).map(|(_, quota)| quota))
        };
        let mut rows: Vec<_> = facts.each_member().map(build_row).collect();
        rows.sort_by_key(|row| row.error.is_none());
        Ok(rows)
    }

    fn build_screen(report: &Self::Report, cluster: &str) -> Option<ResultScreen> {
        let responding = report.iter().filter(|row| row.version.is_some()).count();
        let leader =
            if report.iter().any(|row| row.role == MemberRole::Leader) { "" } else { ", and none is the leader" };
        let answer = format!("{responding} of {} members of {cluster} respond{leader}.", report.len());
        Some(ResultScreen::new(answer).with_part(ScreenPart::Columns(&[])))
    }
}

fn build_status_row(view: &ClusterView, member: &MemberView, quota: Option<i64>) -> StatusRow {
    let status = member.known_status();
    let reported_error = status.and_then(|status| status.errors.iter().find(|text| parse_alarm(text).is_none()));
    let error = match describe_failure(view, member) {
        Some(why) => Some(shorten_failure(member, &why)),
        None => reported_error.map(|text| escape_word(text)),
    };

    StatusRow {
        member_id: member.member.id,
        name: member.member.has_started().then(|| member.member.display_name()),
        role: view.member_role(member),
        endpoint: member.endpoint.clone(),
        version: status.map(|status| escape_word(&status.version)),
        storage_version: status.and_then(|status| status.storage_version.as_deref()).map(escape_word),
        db_size: status.map(|status| ByteSize(status.db_size)),
        db_in_use: status.map(|status| ByteSize(status.db_in_use)),
        db_free: status.map(|status| ByteSize((status.db_size - status.db_in_use).max(0))),
        db_quota: quota.map(ByteSize),
        quota_usage: status.and_then(|status| ShareOfWhole::of(status.db_size, quota?)),
        revision: status.map(|status| status.revision),
        raft_term: status.map(|status| status.raft_term),
        raft_index: status.map(|status| status.raft_index),
        raft_applied_index: status.map(|status| status.raft_applied_index),
        lag: view.member_lag(member),
        alarms: view.list_member_alarms(member),
        latency: member.latency.map(ElapsedTime::from),
        error,
    }
}

record! {
    /// The health of a member.
    pub struct HealthRow {
        /// Member name; null until the first start.
        name: Option<String>,
        /// Role: leader, follower, learner, unstarted or unknown.
        role: MemberRole,
        /// Verdict: healthy, degraded, unresponsive, down, unstarted or not_reached.
        #[role(Verdict)]
        verdict: MemberVerdict,
        /// State from all evidence, including the member's process, log and disk: healthy, lagging, waiting, frozen,
        /// stopped, unstarted, no_data, stale_data, corrupt_database, corrupt_wal, diverged, other_cluster, removed,
        /// cannot_start, disk_full or unknown.
        #[role(Detail)]
        state: MemberState,
        /// Problem that was found; null if there is none.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        error: Option<String>,
        /// Slowest response time.
        latency: Option<ElapsedTime>,
        /// Active alarms of the member: nospace, corrupt.
        alarms: Vec<AlarmKind>,
        /// Endpoint that was queried.
        endpoint: Option<Endpoint>,
        /// Member ID in hex.
        member_id: MemberId,
        /// True if the member responded.
        #[role(Detail)]
        reachable: bool,
        /// True if the member serves serializable reads.
        #[role(Detail)]
        serializable: bool,
        /// True if the member serves linearizable reads; always false for a learner.
        #[role(Detail)]
        linearizable: bool,
        /// The next step for the whole cluster, in the first row; otherwise null.
        #[role(Detail)]
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        next: Option<String>,
    }
}

args! {
    pub struct HealthArgs() {
        /// Wait up to this long until every member is healthy, and fail otherwise.
        wait: Option<ElapsedTime>,
        /// On a terminal, show the result again every second, until Ctrl-C.
        watch: bool,
    }
}

pub(crate) struct HealthOperation;

impl Operation for HealthOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "health",
        summary: "Check whether each member responds and serves reads.",
        details: "A voter is healthy if it serves linearizable reads, has a leader, has no alarm and is below its \
                  quota. A learner is healthy if it serves serializable reads. While an alarm of a removed member is \
                  active, no member is healthy.\n\n\
                  Members that are not healthy are listed first. Such a member is degraded if it still responds, \
                  unresponsive if it does not respond in time, and down if no process is listening. It is unstarted if \
                  it was added but has never run, and not_reached if it is unreachable only from this host, for \
                  example when you connect through a forwarded port.\n\n\
                  All members are queried in parallel, so hanging members delay the result by only one timeout. On an \
                  etcd node, or with `hosts` in the profile, the logs of members that are down are searched for the \
                  cause.\n\n\
                  For a closer examination, run `doctor`. `quorum` returns one verdict for the cluster as a whole.",
        multi_cluster: on_multiple_clusters(ClusterPace::Concurrent, &[]),
        search: &[
            "etcdctl",
            "endpoint",
            "check",
            "alive",
            "sick",
            "broken",
            "healthy",
            "unhealthy",
            "down",
            "ping",
            "unreachable",
        ],
        examines_hosts: true,
        read_only_hosts: HostReading::OnFault,
        examples: &[
            example!("Check every member"),
            example!("Wait for a restarted member", wait = "1min"),
            example!("Check multiple clusters at once", profiles = "prod-*"),
        ],
        shows_prediction: true,
        ..READS
    };
    type Args = HealthArgs;
    type Report = Vec<HealthRow>;

    async fn run(ctx: &CallContext<'_>, args: HealthArgs) -> Result<Vec<HealthRow>> {
        match args.wait {
            Some(limit) => Box::pin(wait_until_healthy(ctx, limit)).await,
            None => Self::check_members(ctx).await,
        }
    }
}

impl HealthOperation {
    async fn check_members(ctx: &CallContext<'_>) -> Result<Vec<HealthRow>> {
        let observe = async { complete_view(ctx, observe_with_hosts(ctx, ObserveDepth::Reads).await?).await };
        let read_lock = Box::pin(find_key_holder(ctx, ReadConsistency::Serializable));
        let (observed, in_cluster) = join(observe_and_diagnose(ctx, observe), read_lock).await;
        let view = match observed {
            Ok(view) => view,
            Err(error) => {
                show_silence(ctx, &error).await;
                return Err(add_known_rows(ctx, error, |view, member| {
                    build_health_row(view, member, &run_checks(&ClusterFacts::from_view(view)), None)
                }));
            }
        };
        warn_of_set_faults(ctx, &view);
        Box::pin(report_unready_pods(ctx, &view)).await;

        // Without a quorum, the key of a dead holder cannot expire.
        let in_cluster = in_cluster.filter(|holder| view.accepts_writes() || holder.is_running() == Some(true));
        let on_hosts = async { if in_cluster.is_some() { None } else { find_change_on_hosts(ctx, &view).await } };
        let (facts, on_hosts) = join(gather_causes(ctx, &view), on_hosts).await;
        let running = in_cluster.or(on_hosts);

        let facts = facts?;
        let findings = run_checks(&facts);
        let mut screen = add_profile_step(ctx, Some(&facts), explain_health(&ctx.name_source(), &facts, &findings));

        let line = running.as_ref().map(|holder| show_running_change(ctx, holder, &mut screen));
        if line.is_none() {
            warn_of_unfinished(ctx, &view, &mut screen);
        }
        let next = screen.next.clone();
        ctx.show(screen);
        if let Some(line) = line {
            ctx.inform(line);
        }

        let mut rows: Vec<_> = facts
            .each_member()
            .map(|(member, known)| build_health_row(&view, member, &findings, Some(known)))
            .collect();
        rows.sort_by_key(|row| row.verdict == MemberVerdict::Healthy);
        if let Some(first) = rows.first_mut() {
            first.next = next;
        }
        if let Some(holder) = running.filter(LockHolder::takes_members_down) {
            for row in rows.iter_mut().filter(|row| row.verdict != MemberVerdict::Healthy) {
                row.error = row.error.take().map(|problem| defer_repairs(problem, &view, row.member_id, &holder));
            }
        } else if !view.has_quorum() {
            remove_repeated_remedy(&mut rows, &view.suggest_recovery(None));
            remove_repeated_remedy(&mut rows, RECOVER_ADVICE);
        }
        Ok(rows)
    }
}

/// Gathers the facts that may explain why members are not healthy.
async fn gather_causes(ctx: &CallContext<'_>, view: &ClusterView) -> Result<ClusterFacts> {
    // Causes are only investigated if something is wrong. An unresponsive member would cost another timeout.
    let has_verdict =
        |verdict| view.members.iter().any(|member| !member.is_serving() && view.assess_member(member) == verdict);
    let mut facts = if has_verdict(MemberVerdict::Degraded) && !has_verdict(MemberVerdict::Unresponsive) {
        gather_ports(ctx, view).await?
    } else {
        ClusterFacts::from_view(view)
    };
    add_quotas(ctx, &mut facts).await;

    let hosts = view.members.iter().zip(&mut facts.members);
    join_all(hosts.map(|(member, known)| add_process_facts(ctx, view, member, known))).await;
    Ok(facts)
}

/// Pods and claims without a member have no row. A second cluster is the answer itself.
fn warn_of_set_faults(ctx: &CallContext<'_>, view: &ClusterView) {
    if !view.has_second_cluster() {
        for fault in view.list_set_faults() {
            ctx.warn(fault.describe());
        }
    }
}

/// Returns the screen for a cluster that an earlier call has seen. The error follows it, with the cause for each
/// endpoint.
fn describe_silence(ctx: &CallContext<'_>) -> ResultScreen {
    let answer = format!("No member of {} responds to this host: its reads and writes fail.", ctx.name_source());
    ResultScreen::new(answer)
        .with_lines(["If all are down, run `cluster recover --dry-run` before you start any.".to_owned()])
}

/// Shows that screen, without its advice if a change has stopped the members.
async fn show_silence(ctx: &CallContext<'_>, error: &Error) {
    let mut screen = describe_silence(ctx);
    if is_no_response(error)
        && let Some(holder) = Box::pin(find_host_holder(ctx, None)).await
    {
        screen.parts.clear();
        ctx.inform(show_running_change(ctx, &holder, &mut screen));
    }
    ctx.show(screen);
}

/// Returns the rows once all are healthy. A script must not go on after a timeout, so that is an error, which has the
/// rows too.
async fn wait_until_healthy(ctx: &CallContext<'_>, limit: ElapsedTime) -> Result<Vec<HealthRow>> {
    let polling =
        poll_until(ctx, "all members are healthy", limit.to_duration(), async || match poll_health(ctx).await {
            Err(error) if is_no_response(&error) || error.is_retryable() => {
                Ok(WaitStatus::NotYet(error.to_single_line()))
            }
            status => status,
        });
    if ctx.replay().is_none()
        && let Ok(Ok(rows)) = tokio::time::timeout(limit.to_duration(), polling).await
    {
        return Ok(rows);
    }

    // A recording does not change while we wait, so the end of the wait is predicted.
    if ctx.replay().is_some()
        && let Ok(mut view) = observe_members(ctx, ObserveDepth::Reads).await
    {
        assume_started(ctx, &mut view, |_| true);
    }

    // However the wait has failed, this check reports the cause.
    let rows = HealthOperation::check_members(ctx).await?;
    let names = list_unhealthy(&rows);
    if names.is_empty() {
        return Ok(rows);
    }

    let error = Error::from(StillUnhealthy { limit, names });
    // The exit code comes from the rows, unless it would be that of success.
    let has_failure = rows.iter().any(|row| !matches!(row.verdict, MemberVerdict::Healthy | MemberVerdict::NotReached));
    let rows = to_value(&rows).ok();
    Err(if has_failure { error.with_refused_plan(rows) } else { error.with_rows(rows) })
}

/// Makes the full check only if all members seem healthy, because it examines the hosts of the others.
async fn poll_health(ctx: &CallContext<'_>) -> Result<WaitStatus<Vec<HealthRow>>> {
    let keep_screen = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Screen(_)) {
            ctx.send_event(event);
        }
    };
    let quiet = ctx.for_part().with_events(&keep_screen);

    let mut view = observe_members(&quiet, ObserveDepth::Reads).await?.require_access()?;
    assume_started(ctx, &mut view, |_| true);
    let mut rows: Vec<_> = view.members.iter().map(|member| build_health_row(&view, member, &[], None)).collect();
    if list_unhealthy(&rows).is_empty() {
        rows = HealthOperation::check_members(&quiet).await?;
    }

    let names = list_unhealthy(&rows).join(", ");
    Ok(if names.is_empty() { WaitStatus::Ready(rows) } else { WaitStatus::NotYet(format!("waiting for {names}")) })
}

fn list_unhealthy(rows: &[HealthRow]) -> Vec<String> {
    let unhealthy = rows.iter().filter(|row| row.verdict != MemberVerdict::Healthy);
    unhealthy.map(|row| row.name.clone().unwrap_or_else(|| row.member_id.to_string())).collect()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} did not become healthy within {}", names.join(", "), limit.to_words())]
#[info(code = "wait_timeout", retryable)]
struct StillUnhealthy {
    limit: ElapsedTime,
    names: Vec<String>,
}

/// One recovery repairs all members, so only the first row describes it.
fn remove_repeated_remedy(rows: &mut [HealthRow], remedy: &str) {
    let end = format!("; {remedy}");
    for error in rows.iter_mut().filter_map(|row| row.error.as_mut()).filter(|error| error.ends_with(&end)).skip(1) {
        error.truncate(error.len() - end.len());
    }
}

/// Adds what the hosts know of members that were not reached, and whether the statuses show different data.
async fn complete_view(ctx: &CallContext<'_>, mut view: ClusterView) -> Result<ClusterView> {
    ask_hosts_of_unreached(ctx, &mut view).await?;
    view.inputs.comparison = compare_statuses(ctx, &view).await;
    Ok(view)
}

fn build_health_row(
    view: &ClusterView,
    member: &MemberView,
    findings: &[ClusterFinding],
    known: Option<&MemberFacts>,
) -> HealthRow {
    HealthRow {
        state: view.member_state(member),
        member_id: member.member.id,
        name: member.member.has_started().then(|| member.member.display_name()),
        role: view.member_role(member),
        endpoint: member.endpoint.clone(),
        verdict: assess_with_findings(view, member, findings),
        reachable: member.known_status().is_some(),
        serializable: matches!(member.serializable, Some(Ok(()))),
        linearizable: matches!(member.linearizable, Some(Ok(()))),
        alarms: view.list_member_alarms(member),
        latency: member.latency.map(ElapsedTime::from),
        error: describe_health_error(view, member, findings, known),
        next: None,
    }
}

/// Joins what is known of a member's problem: the symptom, the diagnosed reason, what its host shows, and the remedy.
fn describe_health_error(
    view: &ClusterView,
    member: &MemberView,
    findings: &[ClusterFinding],
    known: Option<&MemberFacts>,
) -> Option<String> {
    let problem = describe_problem(view, member, findings).map(|why| shorten_failure(member, &why));
    let mut reason = None;
    let mut remedy = None;
    let mut diagnosed = None;

    if let Some(found) = view.find_diagnosis(member)
        && !found.state.is_serving()
        && !view.is_not_reached(member)
    {
        let is_conclusive = found.state != MemberState::Unknown || found.names_cause();
        // A finding has its own remedy, and the manual steps are too long for a cell.
        let has_own_remedy = problem.is_some() && has_known_remedy(view, member, findings);
        // Beside a quorum, a stopped member needs no explanation, and its row fits on one line.
        let is_plain_stop = found.state == MemberState::Stopped
            && view.has_quorum()
            && !found.is_unverified()
            && !found.has_supervisor_problem;

        if is_conclusive && !has_own_remedy && !is_plain_stop {
            reason = Some(found.reason.clone());
            remedy = Some(found.remedy.clone());
        } else if found.is_unverified() || found.state.is_blocked() {
            reason = Some(found.reason.clone());
        }
        diagnosed = Some(found);
    }

    // Slow hosts leave no time for a diagnosis.
    if view.diagnosis.is_none() && !member.is_serving() && !view.is_not_reached(member) {
        reason = view.diagnosis_failure.clone();
        remedy = Some(view.suggest_recovery(None));
    }

    let outage = known.and_then(|known| known.outage_beyond(diagnosed)).cloned();
    [problem, reason, outage, remedy].into_iter().flatten().reduce(|all, next| format!("{all}; {next}"))
}

pub(crate) struct QuorumOperation;

impl Operation for QuorumOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "quorum",
        summary: "Show whether there is a quorum, and the failure tolerance.",
        details: "To see which members have a problem and why, prefer `health` and `doctor`.\n\n\
                  The verdict is healthy if all members are healthy, degraded if some are not, and no_quorum if no \
                  voter serves a linearizable read.\n\n\
                  If one voter serves a linearizable read, the cluster has quorum, even if this host cannot reach the \
                  other members. In that case, the members connected to that voter count as healthy.\n\n\
                  A member that was added but has not started counts as a missing voter, unless it is a learner.",
        multi_cluster: on_multiple_clusters(ClusterPace::Concurrent, &[]),
        search: &["etcdctl", "majority", "tolerance", "raft", "voters"],
        examines_hosts: true,
        examples: &[example!("Check the quorum")],
        shows_prediction: true,
        ..READS
    };
    type Args = NoArgs;
    type Report = QuorumReport;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<QuorumReport> {
        let observe = async {
            let view = match observe_members(ctx, ObserveDepth::Reads).await {
                Err(error) if is_no_response(&error) => prove_lost_quorum(ctx, error).await?,
                observed => observed?,
            };
            complete_view(ctx, view).await
        };
        let view = observe_and_diagnose(ctx, observe).await?.require_access()?;
        warn_of_set_faults(ctx, &view);

        let mut report = correct_verdict(QuorumReport::from_view(&view));
        if view.has_second_cluster() {
            report.healthy = false;
            report.verdict = QuorumVerdict::Degraded;
        }
        if report.healthy {
            let full = list_full_members(ctx, &view).await;
            if !full.is_empty() {
                report.healthy = false;
                report.verdict = QuorumVerdict::Degraded;
                report.severity = Some(Severity::Error);
                report.reason = Some(format!("over the quota: {}", full.join(", ")));
            }
        }
        report.tolerance = BrokenLinks::read(ctx, &view).await?.limit_tolerance(&view, report.tolerance);

        let next = if report.healthy { None } else { Some("`health` shows the causes".to_owned()) };
        let screen = ResultScreen::new(describe_cluster(&ctx.name_source(), &view, &report));
        ctx.show(screen.with_lines(report.reason.clone()).with_next(next));
        Ok(report)
    }
}

/// Corrects the verdict if a voter is healthy: that proves a quorum, even if this host cannot reach the other members.
fn correct_verdict(counted: QuorumReport) -> QuorumReport {
    let has_quorum = counted.healthy_voters > 0 && counted.verdict == QuorumVerdict::NoQuorum;
    if has_quorum { QuorumReport { verdict: QuorumVerdict::Degraded, ..counted } } else { counted }
}

#[cfg(test)]
mod tests {
    use etcdsh_client::rpc::Alarm;
    use etcdsh_observe::fixtures::{build_view, build_voters};

    use super::*;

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
        let healthy = (MemberVerdict::Healthy, None);
        let full = (MemberVerdict::Degraded, Some([true, false]));
        assert_eq!(verdicts(&view(2)), (vec![healthy, full, healthy], QuorumVerdict::Degraded));
        let blocked = (MemberVerdict::Degraded, Some([true, true]));
        assert_eq!(verdicts(&view(0xd)), (vec![blocked; 3], QuorumVerdict::Degraded));
    }
}
