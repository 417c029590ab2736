//! Observation of a cluster. No other core module asks members about their health. All members are asked at once, so
//! one that does not respond delays no other.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::id::{MemberId, Revision};
use etcdsh_base::member::{ClusterMembership, Member};
use etcdsh_base::wait::sleep;
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::{Alarm, AlarmKind, Cluster, Node, ReadConsistency, StatusResponse, StrayServer};
use futures_util::future::{join, join_all};
use itertools::Itertools;

use crate::call::context::CallContext;
use crate::diagnosis::evidence::add_peer_evidence;
use crate::diagnosis::metrics::MemberMetrics;
use crate::prediction::predict_members;
use crate::view::{ClusterView, DataComparison, MemberFailure, MemberResponse, MemberView, PeerEvidence};

/// The time for two leaders to confirm their member lists.
const SECOND_QUORUM_TIME: DefaultLimit = DefaultLimit::from_secs(1);

/// The amount of data to request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObserveDepth {
    /// The status of each member.
    Status,
    /// The status, and whether each member serves reads.
    Reads,
}

/// Observes a cluster.
///
/// The serializable member list arrives at once and names the members to ask. A quorum confirms the list at the same
/// time. So a lost quorum or a frozen member never takes longer than one time limit. Members from the previous
/// observation are asked without waiting for the list.
///
/// If another cluster runs in place of a member, for example after a restore of that member alone, only that member
/// fails.
///
/// # Errors
/// No endpoint responded, or the endpoints lead to several clusters and it is unclear which one is meant.
pub async fn observe_cluster(cluster: &Arc<Cluster>, depth: ObserveDepth) -> Result<ClusterView> {
    let (view, answers) = observe_current(cluster, depth).await?;
    let is_elsewhere =
        |answer: &EndpointResponse| answer.status.as_ref().is_err_and(|error| error.code == codes::CLUSTER_MISMATCH);
    if !answers.iter().any(is_elsewhere) {
        return Ok(view);
    }

    let answered = answers.iter().filter(|answer| answer.status.is_ok() || is_elsewhere(answer));
    let answered: Vec<Endpoint> = answered.map(|answer| answer.endpoint.clone()).collect();
    let others = cluster.select_cluster(&answered, cluster.call_deadline()).await?;
    let is_meant = cluster.cluster_id() == Some(view.cluster_id);
    let mut view = if is_meant { view } else { observe_current(cluster, depth).await?.0 };

    view.replaced_endpoints = others.replaced;
    for stray in others.strays {
        let member =
            view.members.iter_mut().find(|listed| listed.member.id == stray.member && listed.known_status().is_none());
        if let Some(member) = member {
            mark_stray(member, stray);
        }
    }
    Ok(view)
}

/// Observes the cluster of a call, or its recording.
///
/// # Errors
/// As for [`observe_cluster`].
pub async fn observe_members(ctx: &CallContext<'_>, depth: ObserveDepth) -> Result<ClusterView> {
    let real = match ctx.replay() {
        Some(replay) => replay.observe_members()?,
        None => observe_cluster(ctx.require_cluster()?, depth).await?,
    };
    Ok(predict_members(ctx, real))
}

/// Observes a cluster. If the endpoints lead only to learners or gRPC proxies, the members behind them are observed,
/// without their names.
///
/// # Errors
/// As for [`observe_cluster`].
pub async fn observe_servers(ctx: &CallContext<'_>, depth: ObserveDepth) -> Result<ClusterView> {
    let unlisted = match observe_members(ctx, depth).await {
        Err(error) if matches!(error.code(), codes::NOT_FOR_LEARNERS | codes::GRPC_PROXY) => error,
        observed => return observed,
    };

    let cluster = ctx.require_cluster()?;
    let deadline = cluster.call_deadline();
    let asked =
        cluster.seed_endpoints().iter().map(|endpoint| ask_endpoint(cluster, endpoint.clone(), depth, false, deadline));

    let mut members: Vec<MemberView> = Vec::new();
    for answer in join_all(asked).await {
        let Ok(status) = &answer.status else { continue };
        // Several proxies may lead to the same member.
        if members.iter().any(|member| member.member.id == status.member_id) {
            continue;
        }
        let member = Member {
            id: status.member_id,
            name: String::new(),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            is_learner: status.is_learner,
        };
        members.push(answer.to_member_view(member));
    }

    let Some(cluster_id) = members.first().and_then(MemberView::known_status).map(|status| status.cluster_id) else {
        return Err(unlisted);
    };
    Ok(ClusterView::unconfirmed(cluster_id, members))
}

/// Marks a member whose endpoint belongs to another cluster, and adds a remedy.
fn mark_stray(view: &mut MemberView, StrayServer { endpoint, cluster_id, .. }: StrayServer) {
    // Either cluster may be the one to keep: these members may have been left out of a rebuild.
    let message = format!(
        "{endpoint} belongs to another cluster, {cluster_id}, for example because only this member was restored"
    );
    let help = "run `cluster recover --dry-run`, which shows what each cluster holds, and how to join them".to_owned();
    view.status = Some(Err(MemberFailure {
        code: codes::CLUSTER_MISMATCH,
        message,
        help: Some(help),
        sent: SendState::Answered,
    }));
    view.endpoint = Some(endpoint);
    view.evidence = PeerEvidence::None;
    view.serializable = None;
    view.linearizable = None;
}

/// Observes the cluster of the last request, and also returns all responses.
async fn observe_current(cluster: &Arc<Cluster>, depth: ObserveDepth) -> Result<(ClusterView, Vec<EndpointResponse>)> {
    let deadline = cluster.call_deadline();
    let remembered = cluster.known_members();
    let quick = async {
        if remembered.is_empty() {
            let list = cluster.list_members(ReadConsistency::Serializable, deadline).await?;
            let answers = ask_all(cluster, &list.members, depth, deadline).await;
            return Ok::<_, etcdsh_base::Error>((list, answers));
        }

        let list = cluster.list_members(ReadConsistency::Serializable, deadline);
        let (list, mut answers) = join(list, ask_all(cluster, &remembered, depth, deadline)).await;
        let list = list?;
        // A former member that hangs may have used up the time.
        ask_changed_members(cluster, &remembered, &list, &mut answers, depth, cluster.call_deadline()).await;
        Ok((list, answers))
    };
    let (quick, confirmed) = join(quick, cluster.list_members(ReadConsistency::Linearizable, deadline)).await;
    let (mut list, mut answers) = quick?;

    // If all endpoints lead to isolated members, the other members may have a quorum. They are known only now.
    let is_other_member = |answer: &EndpointResponse| {
        !cluster.seed_endpoints().contains(&answer.endpoint)
            && answer.status.as_ref().is_ok_and(|status| status.leader.is_some())
    };
    let confirmed = match confirmed {
        Err(_) if answers.iter().any(is_other_member) => {
            cluster.list_members(ReadConsistency::Linearizable, cluster.call_deadline()).await
        }
        confirmed => confirmed,
    };

    let is_confirmed = confirmed.is_ok();
    if let Ok(newer) = confirmed {
        ask_changed_members(cluster, &list.members, &newer, &mut answers, depth, cluster.call_deadline()).await;
        list = newer;
    }

    check_one_process_per_id(cluster, &answers).await?;
    check_one_quorum(cluster, &answers).await?;

    let members = select_responses(cluster, &list.members, &answers);
    let mut view = ClusterView { confirmed: is_confirmed, ..ClusterView::unconfirmed(list.cluster_id, members) };
    add_peer_evidence(cluster, &mut view).await;
    Ok((view, answers))
}

/// Checks that the given endpoints that respond as one member are one process. Members that have each bootstrapped a
/// cluster with the same settings have the same IDs.
async fn check_one_process_per_id(cluster: &Arc<Cluster>, answers: &[EndpointResponse]) -> Result<(), SharedMemberId> {
    let given = answers.iter().filter(|answer| cluster.seed_endpoints().contains(&answer.endpoint));
    let given: Vec<_> =
        given.filter_map(|answer| Some((answer.status.as_ref().ok()?.member_id, &answer.endpoint))).collect();
    let shared = given.iter().filter(|(id, _)| given.iter().filter(|(other, _)| id == other).count() > 1);

    let identify = shared.map(async |(id, endpoint)| {
        let node = cluster.node(endpoint).ok()?;
        let pages = cluster.page_node(endpoint).ok()?;
        let deadline = cluster.call_deadline();
        let (list, page) = join(
            node.list_members(ReadConsistency::Serializable, deadline),
            pages.read_http_page("/metrics", deadline),
        )
        .await;

        // A load balancer may send each request to another member.
        let metrics = MemberMetrics::parse(&page.ok()?.text);
        if metrics.samples("etcd_server_id").first()?.label("server_id").parse() != Ok(*id) {
            return None;
        }
        let own = list.ok().and_then(|list| list.members.into_iter().find(|member| member.id == *id));
        Some((*id, *endpoint, metrics.value("process_start_time_seconds")?, own.map(|member| member.client_urls)))
    });

    let found: Vec<_> = join_all(identify).await.into_iter().flatten().collect();
    for (id, _, start, urls) in &found {
        let same_id = || found.iter().filter(|(other, ..)| other == id);
        // Linux derives the start time from the boot time in whole seconds, which moves with the clock.
        let is_same_start = |other: f64| [0.0, 1.0].iter().any(|step| ((other - start).abs() - step).abs() < 0.005);
        let has_other_urls = |other: &Option<Vec<String>>| other.is_some() && urls.is_some() && other != urls;
        if same_id().any(|(.., other_start, other_urls)| !is_same_start(*other_start) || has_other_urls(other_urls)) {
            let endpoints = same_id().map(|(_, endpoint, ..)| endpoint.to_string()).join(", ");
            return Err(SharedMemberId { id: *id, endpoints });
        }
    }
    Ok(())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("separate etcd processes have the same member ID, {id}, so they are not one cluster: {endpoints}")]
#[info(code = "cluster_mismatch")]
#[help(
    "each one was probably first started on its own, with the same settings, and has its own data. With `hosts` from `profile init`, \
     `cluster recover --dry-run` shows what each one holds, and how to join them"
)]
struct SharedMemberId {
    id: MemberId,
    endpoints: String,
}

/// Checks that members with different leaders are only in an election. Otherwise each side confirms a member list of
/// its own.
async fn check_one_quorum(cluster: &Arc<Cluster>, answers: &[EndpointResponse]) -> Result<(), TwoQuorums> {
    let sides = answers.iter().filter_map(|answer| Some((answer.status.as_ref().ok()?.leader?, &answer.endpoint)));
    let sides: BTreeMap<_, _> = sides.collect();
    if sides.len() < 2 {
        return Ok(());
    }

    // A leader that is cut off confirms nothing, and must not delay the observation for long.
    let deadline = cluster.quick_deadline(SECOND_QUORUM_TIME);
    let read_list = async |endpoint: &Endpoint| {
        Some(cluster.node(endpoint).ok()?.list_members(ReadConsistency::Linearizable, deadline).await.ok()?.members)
    };

    let pairs = sides.iter().flat_map(|one| sides.iter().map(move |other| (one, other)));
    let found = pairs.filter(|(one, other)| one != other).map(async |((_, one), (leader, other))| {
        let has_leader = |members: &Vec<Member>| members.iter().any(|member| member.id == *leader);
        // In this order, a leader that was just removed is in neither list.
        let first = read_list(one).await.filter(|members| !has_leader(members))?;
        let second = read_list(other).await.filter(has_leader)?;
        let describe = |endpoint: &Endpoint, members: Vec<Member>| {
            format!("{endpoint} lists {}", members.iter().map(Member::command_name).join(", "))
        };
        Some(TwoQuorums { one: describe(one, first), other: describe(other, second) })
    });

    match join_all(found).await.into_iter().flatten().next() {
        Some(quorums) => Err(quorums),
        None => Ok(()),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("two clusters with the same ID are serving, each with its own leader: {one}; {other}")]
#[info(code = "cluster_mismatch")]
#[help(
    "a member has probably started on a disk from before the cluster grew; stop the side with the outdated list. With `hosts` from \
     `profile init`, `cluster recover --dry-run` shows what each side holds, and how to join them"
)]
struct TwoQuorums {
    one: String,
    other: String,
}

/// Asks the members that are new or changed in the newer list.
async fn ask_changed_members(
    cluster: &Arc<Cluster>,
    asked: &[Member],
    newer: &ClusterMembership,
    answers: &mut Vec<EndpointResponse>,
    depth: ObserveDepth,
    deadline: Instant,
) {
    let missing: Vec<Member> = newer.members.iter().filter(|member| !asked.contains(member)).cloned().collect();
    if missing.is_empty() {
        return;
    }

    let more = ask_all(cluster, &missing, depth, deadline).await;
    answers.retain(|old| more.iter().all(|new| new.endpoint != old.endpoint));
    answers.extend(more);
}

/// Asks all endpoints at once. A given endpoint may lead to a member that advertises another address, for example
/// through a forwarded port.
async fn ask_all(
    cluster: &Arc<Cluster>,
    members: &[Member],
    depth: ObserveDepth,
    deadline: Instant,
) -> Vec<EndpointResponse> {
    let advertised: Vec<Vec<Endpoint>> = members.iter().map(|member| client_endpoints(cluster, member)).collect();
    let mut everywhere: Vec<Endpoint> = advertised.iter().flatten().chain(cluster.seed_endpoints()).cloned().collect();
    everywhere.sort();
    everywhere.dedup();

    let asked = everywhere.into_iter().map(|endpoint| {
        let learner = members.iter().zip(&advertised).any(|(member, own)| member.is_learner && own.contains(&endpoint));
        ask_endpoint(cluster, endpoint, depth, learner, deadline)
    });
    join_all(asked).await
}

/// Returns the client endpoints of a member, those given by the user first.
fn client_endpoints(cluster: &Cluster, member: &Member) -> Vec<Endpoint> {
    let tls = cluster.profile().tls.is_set();
    let mut endpoints: Vec<_> = member.client_urls.iter().filter_map(|url| Endpoint::parse(url, tls).ok()).collect();
    endpoints.sort_by_key(|endpoint| !cluster.seed_endpoints().contains(endpoint));
    endpoints.dedup();
    endpoints
}

fn select_responses(cluster: &Cluster, members: &[Member], answers: &[EndpointResponse]) -> Vec<MemberView> {
    let advertised: Vec<Vec<Endpoint>> = members.iter().map(|member| client_endpoints(cluster, member)).collect();
    members.iter().zip(&advertised).map(|(member, own)| select_response(member, own, &advertised, answers)).collect()
}

/// Selects the response of a member: the one with its ID, or else the error of one of its own endpoints.
fn select_response(
    member: &Member,
    own: &[Endpoint],
    advertised: &[Vec<Endpoint>],
    answers: &[EndpointResponse],
) -> MemberView {
    let is_from_member =
        |answer: &&EndpointResponse| answer.status.as_ref().is_ok_and(|status| status.member_id == member.id);
    let is_own_endpoint = |answer: &&EndpointResponse| own.contains(&answer.endpoint);
    // Several members may advertise the same address, such as 127.0.0.1, which can lead to any of them.
    let is_shared = |endpoint: &Endpoint| advertised.iter().filter(|all| all.contains(endpoint)).count() > 1;
    let at_own = || own.iter().filter_map(|endpoint| answers.iter().find(|answer| answer.endpoint == *endpoint));

    let selected = answers
        .iter()
        .filter(is_from_member)
        .find(is_own_endpoint)
        .or_else(|| answers.iter().find(is_from_member))
        .or_else(|| at_own().min_by_key(|answer| (answer.status.is_ok(), is_shared(&answer.endpoint))));

    let Some(answer) = selected else {
        let message = if member.client_urls.is_empty() {
            "the member has not published a client URL: it is still starting, or was never started"
        } else {
            "the member advertises no usable client URL"
        };
        let unasked = || Err(MemberFailure::without_request(codes::NO_CLIENT_URL, message));
        return MemberView { status: member.has_started().then(unasked), ..MemberView::unasked(member.clone()) };
    };

    let mut view = answer.to_member_view(member.clone());
    if let Some(other) = view.known_status().map(|status| status.member_id).filter(|id| *id != member.id) {
        let message = format!("{} responds as member {other}, not {}", answer.endpoint, member.id);
        view.status =
            Some(Err(MemberFailure { code: codes::WRONG_MEMBER, message, help: None, sent: SendState::Answered }));
        view.serializable = None;
        view.linearizable = None;
    }
    view
}

/// The responses of one endpoint.
struct EndpointResponse {
    endpoint: Endpoint,
    status: MemberResponse<StatusResponse>,
    serializable: Option<MemberResponse<()>>,
    linearizable: Option<MemberResponse<()>>,
    latency: Option<Duration>,
}

impl EndpointResponse {
    /// Builds the view of a member from these responses.
    fn to_member_view(&self, member: Member) -> MemberView {
        MemberView {
            endpoint: Some(self.endpoint.clone()),
            status: Some(self.status.clone()),
            serializable: self.serializable.clone(),
            // A learner serves no linearizable reads, so their failure means nothing.
            linearizable: if member.is_learner { None } else { self.linearizable.clone() },
            latency: self.latency,
            evidence: PeerEvidence::None,
            member,
        }
    }
}

async fn ask_endpoint(
    cluster: &Arc<Cluster>,
    endpoint: Endpoint,
    depth: ObserveDepth,
    learner: bool,
    deadline: Instant,
) -> EndpointResponse {
    let node = match cluster.node(&endpoint) {
        Ok(node) => node,
        Err(error) => {
            let status = Err(error.into());
            return EndpointResponse { endpoint, status, serializable: None, linearizable: None, latency: None };
        }
    };

    let start = Instant::now();
    let reads = async {
        match depth {
            ObserveDepth::Status => (None, None),
            ObserveDepth::Reads => probe_reads(&node, learner, deadline).await,
        }
    };
    let (status, (serializable, linearizable)) = join(cluster.ask_status(&node, deadline), reads).await;
    let latency = status.is_ok().then(|| start.elapsed());
    EndpointResponse { endpoint, status: status.map_err(MemberFailure::from), serializable, linearizable, latency }
}

/// Checks whether a member serves serializable and linearizable reads.
async fn probe_reads(
    node: &Node,
    learner: bool,
    deadline: Instant,
) -> (Option<MemberResponse<()>>, Option<MemberResponse<()>>) {
    let ask =
        |consistency| async move { Some(probe_read(node, consistency, deadline).await.map_err(MemberFailure::from)) };
    if learner {
        return (ask(ReadConsistency::Serializable).await, None);
    }

    let mut confirmed = pin!(ask(ReadConsistency::Linearizable));
    match tokio::time::timeout(USUAL_READ_TIME, &mut confirmed).await {
        // A member that serves linearizable reads also serves serializable ones. So three members handle 8 requests,
        // not 13, and their work is most of what a check costs.
        Ok(Some(Ok(()))) => (Some(Ok(())), Some(Ok(()))),
        Ok(failed) => (ask(ReadConsistency::Serializable).await, failed),
        Err(_) => join(ask(ReadConsistency::Serializable), confirmed).await,
    }
}

/// The usual limit of a linearizable read. After that, a serializable read is tried too.
const USUAL_READ_TIME: Duration = Duration::from_millis(100);

/// Sends a read to a member. During an election members refuse reads for about a second. This is not a failure, so the
/// read is repeated within the time limit.
async fn probe_read(node: &Node, consistency: ReadConsistency, deadline: Instant) -> Result<()> {
    loop {
        match node.probe_read(consistency, deadline).await {
            Err(error) if error.code() == codes::NO_LEADER && Instant::now() + LEADER_RETRY_DELAY < deadline => {
                sleep(LEADER_RETRY_DELAY).await;
            }
            answer => return answer,
        }
    }
}

/// The delay before a member without a leader is asked again.
const LEADER_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Collects the alarms from the errors in the members' status, for example
/// `memberID:10501334649042878790 alarm:NOSPACE`. The alarm RPC would return the same, but every call is a raft
/// proposal. That is a write, which an observation should not cause, and which fails without a quorum.
pub(crate) fn collect_alarms(views: &[MemberView]) -> Vec<Alarm> {
    let errors = views.iter().filter_map(MemberView::known_status).flat_map(|status| &status.errors);
    let mut alarms: Vec<Alarm> = errors.filter_map(|text| parse_alarm(text)).collect();
    alarms.sort_by_key(|alarm| (alarm.member_id, alarm.kind));
    alarms.dedup();
    alarms
}

pub fn parse_alarm(text: &str) -> Option<Alarm> {
    // The text comes from a protobuf text printer, which varies its white space and omits a zero id.
    let find_after = |label: &str| text.split_once(label).map(|(_, rest)| rest.trim_start());
    let word =
        |rest: &str| rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default().to_owned();

    let kind = match word(find_after("alarm:")?).as_str() {
        "NOSPACE" => AlarmKind::NoSpace,
        "CORRUPT" => AlarmKind::Corrupt,
        _ => AlarmKind::Unknown,
    };
    let member_id = match find_after("memberID:") {
        Some(rest) => word(rest).parse().ok()?,
        None => 0,
    };
    Some(Alarm { member_id: MemberId(member_id), kind })
}

/// Time between two samples of the members' revisions.
const SECOND_SAMPLE_DELAY: Duration = Duration::from_millis(200);

/// Compares the members' data, as far as their status shows it. A second sample is taken only if the first one shows a
/// difference.
pub async fn compare_statuses(ctx: &CallContext<'_>, view: &ClusterView) -> Option<DataComparison> {
    find_different_data(view)?;

    let later = if let Some(replay) = ctx.replay() {
        replay.lock().facts.newest_view().clone()
    } else {
        sleep(SECOND_SAMPLE_DELAY).await;
        match observe_members(ctx, ObserveDepth::Status).await {
            Ok(later) => later,
            Err(error) => {
                ctx.warn(format!(
                    "the members' data may differ, but a second sample failed: {}",
                    error.to_single_line()
                ));
                return None;
            }
        }
    };

    let differing = find_lasting_difference(view, &later);
    if differing.is_empty() {
        return None;
    }
    let reason = "the member's data differs from that of the other members; run `hash` to compare the data, and \
         `doctor` for details"
        .to_owned();
    Some(DataComparison { differing, reason, is_undecided: false })
}

/// Returns the members that have applied the same entry but differ in their revision. A single sample may catch a
/// member between two steps, so a second sample has to confirm the difference.
pub(crate) fn find_different_data(view: &ClusterView) -> Option<Vec<(MemberId, Revision)>> {
    let known: Vec<_> = view.statuses().filter(|status| !status.is_bare()).collect();
    let group = known.iter().find_map(|status| {
        let alike: Vec<_> =
            known.iter().filter(|other| other.raft_applied_index == status.raft_applied_index).collect();
        alike.iter().any(|other| other.revision != status.revision).then_some(alike)
    })?;
    Some(group.into_iter().map(|status| (status.member_id, status.revision)).collect())
}

/// Returns by how many revisions members differ from others that have applied the same entry.
fn list_offsets(view: &ClusterView) -> Vec<(MemberId, i64)> {
    let group = find_different_data(view).unwrap_or_default();
    let mut offsets = Vec::new();
    for (id, revision) in &group {
        for (_, other) in &group {
            if revision != other {
                offsets.push((*id, revision.0 - other.0));
            }
        }
    }
    offsets
}

/// Returns the members that differ from the majority, or all if there is none. Both samples must agree on the member,
/// and on the number of revisions: it stays the same, unless the members were only read between two steps.
pub(crate) fn find_lasting_difference(first: &ClusterView, later: &ClusterView) -> Vec<MemberId> {
    let list_minority = |view: &ClusterView| -> Vec<MemberId> {
        let group = find_different_data(view).unwrap_or_default();
        let count = |revision: Revision| group.iter().filter(|(_, other)| *other == revision).count();
        let is_minority = |(_, revision): &&(MemberId, Revision)| count(*revision) * 2 <= group.len();
        group.iter().filter(is_minority).map(|(id, _)| *id).collect()
    };

    let before = list_minority(first);
    let offsets = list_offsets(first);
    let is_lasting = |id: &MemberId| {
        before.contains(id) && list_offsets(later).iter().any(|now| now.0 == *id && offsets.contains(now))
    };
    list_minority(later).into_iter().filter(is_lasting).collect()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::fixtures::{build_view, build_voters};

    #[test]
    fn member_without_a_client_url_is_starting() {
        let member =
            Member { id: MemberId(1), name: "a".into(), peer_urls: vec![], client_urls: vec![], is_learner: false };
        assert!(select_response(&member, &[], &[], &[]).first_failure().unwrap().message.contains("still starting"));
    }

    #[rstest]
    #[case("memberID:10501334649042878790 alarm:NOSPACE ", Some((10_501_334_649_042_878_790, AlarmKind::NoSpace)))]
    #[case("memberID:7  alarm:CORRUPT", Some((7, AlarmKind::Corrupt)))]
    #[case("alarm:CORRUPT", Some((0, AlarmKind::Corrupt)))]
    #[case("memberID:7 alarm:9", Some((7, AlarmKind::Unknown)))]
    #[case("etcdserver: no leader", None)]
    #[case("memberID:x alarm:NOSPACE", None)]
    fn alarms_are_read_from_status(#[case] text: &str, #[case] expected: Option<(u64, AlarmKind)>) {
        assert_eq!(parse_alarm(text).map(|alarm| (alarm.member_id.0, alarm.kind)), expected);
    }

    fn view(states: [(i64, i64); 3]) -> ClusterView {
        let mut voters = build_voters(3);
        for (voter, (index, revision)) in voters.iter_mut().zip(states) {
            if let Some(Ok(status)) = &mut voter.status {
                (status.raft_applied_index, status.revision) = (index, Revision(revision));
            }
        }
        build_view(voters)
    }

    #[test]
    fn members_at_the_same_entry_have_the_same_revision() {
        assert_eq!(find_different_data(&view([(10, 3), (10, 3), (9, 2)])), None);
        let differing = view([(10, 2), (10, 3), (10, 3)]);
        assert_eq!(find_different_data(&differing).unwrap().len(), 3);
        assert_eq!(find_lasting_difference(&differing, &view([(12, 3), (12, 4), (12, 4)])), [MemberId(1)]);
        assert_eq!(find_lasting_difference(&differing, &view([(12, 4), (12, 4), (12, 4)])), []);
        assert_eq!(find_lasting_difference(&differing, &view([(12, 4), (12, 5), (11, 4)])).len(), 1);
        // Under load, both samples may catch the same member between two steps.
        assert_eq!(find_lasting_difference(&differing, &view([(12, 6), (12, 5), (12, 5)])), []);
        assert_eq!(find_lasting_difference(&differing, &view([(12, 2), (12, 5), (12, 5)])), []);
    }
}
