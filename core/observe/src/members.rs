//! Observation of a cluster. No other core module asks members about their health. All members are asked at once, so
//! one that does not respond delays no other.

mod revisions;
mod split_cluster;

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Result, SendState};
use etcdsh_base::id::MemberId;
use etcdsh_base::member::{ClusterMembership, Member};
use etcdsh_base::wait::sleep;
use etcdsh_client::rpc::{Alarm, AlarmKind, Cluster, Node, ReadConsistency, StatusResponse, StrayServer};
use futures_util::future::{join, join_all};

pub use self::revisions::compare_statuses;
pub(crate) use self::revisions::{find_different_data, find_lasting_difference};
use self::split_cluster::{check_one_process_per_id, check_one_quorum};
use crate::call::context::CallContext;
use crate::diagnosis::evidence::add_peer_evidence;
use crate::prediction::predict_members;
use crate::view::{ClusterView, MemberFailure, MemberResponse, MemberView, PeerEvidence};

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
    let (view, answers) = Box::pin(observe_current(cluster, depth)).await?;
    let is_elsewhere =
        |answer: &EndpointResponse| answer.status.as_ref().is_err_and(|error| error.code == codes::CLUSTER_MISMATCH);
    if !answers.iter().any(is_elsewhere) {
        return Ok(view);
    }

    let answered = answers.iter().filter(|answer| answer.status.is_ok() || is_elsewhere(answer));
    let answered: Vec<Endpoint> = answered.map(|answer| answer.endpoint.clone()).collect();
    let others = cluster.select_cluster(&answered, cluster.call_deadline()).await?;
    let is_meant = cluster.cluster_id() == Some(view.cluster_id);
    let mut view = if is_meant { view } else { Box::pin(observe_current(cluster, depth)).await?.0 };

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
    let quick = list_and_ask(cluster, &remembered, depth, deadline);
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

/// Reads the serializable member list, and asks its members. Remembered members are asked without waiting for it.
async fn list_and_ask(
    cluster: &Arc<Cluster>,
    remembered: &[Member],
    depth: ObserveDepth,
    deadline: Instant,
) -> Result<(ClusterMembership, Vec<EndpointResponse>)> {
    if remembered.is_empty() {
        let list = cluster.list_members(ReadConsistency::Serializable, deadline).await?;
        let answers = ask_all(cluster, &list.members, depth, deadline).await;
        return Ok((list, answers));
    }

    let list = cluster.list_members(ReadConsistency::Serializable, deadline);
    let (list, mut answers) = join(list, ask_all(cluster, remembered, depth, deadline)).await;
    let list = list?;
    // A former member that hangs may have used up the time.
    ask_changed_members(cluster, remembered, &list, &mut answers, depth, cluster.call_deadline()).await;
    Ok((list, answers))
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

/// Returns the client endpoints of a member, those given by the user first, and then those with TLS.
fn client_endpoints(cluster: &Cluster, member: &Member) -> Vec<Endpoint> {
    let mut endpoints = cluster.profile().list_member_endpoints(member);

    // Some charts advertise only a Service, which leads to no particular pod.
    if !endpoints.is_empty()
        && !endpoints.iter().any(|endpoint| cluster.profile().has_route(endpoint))
        && let Some(own) = cluster.profile().find_pod_endpoint(&member.name)
    {
        return vec![own];
    }

    endpoints.sort_by_key(|endpoint| (!cluster.seed_endpoints().contains(endpoint), !endpoint.uses_tls()));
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
    // Several members may advertise the same address, such as 127.0.0.1, which can lead to any of them.
    let is_shared = |endpoint: &Endpoint| advertised.iter().filter(|all| all.contains(endpoint)).count() > 1;
    let at_own = || own.iter().filter_map(|endpoint| answers.iter().find(|answer| answer.endpoint == *endpoint));

    let selected = at_own()
        .find(is_from_member)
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

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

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
}
