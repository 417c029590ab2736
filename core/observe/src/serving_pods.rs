//! Asks the pods of a StatefulSet what their disks would tell. A second mount can lock etcd out of its volume, so that
//! of a pod that serves any cluster is left alone until a plan stops it.

use std::time::Instant;

use etcdsh_base::codes;
use etcdsh_base::error::Result;
use etcdsh_base::wait::{MAX_PAUSE, sleep_cancellable};
use etcdsh_client::profile::Profile;
use etcdsh_client::rpc::{Cluster, ServerReport};
use etcdsh_host::{DataOwner, HostProcessState, MemberDriver};
use etcdsh_storage::format::wal::{RaftLog, WalMetadata};

use crate::call::context::CallContext;
use crate::state::data_copy::{DataCopy, DatabaseFacts};
use crate::state::evidence::{MemberEvidence, ProcessFact};
use crate::state::gather::ELECTION_TIME;
use crate::unreachable_cluster::is_no_response;
use crate::view::{ClusterView, HostObservation, MemberView};

/// Lets a change reach the volume of a pod, unless that serves. Returns the owner of its data if it does.
pub async fn open_unless_serving(ctx: &CallContext<'_>, host: &MemberDriver) -> Option<DataOwner> {
    if !ctx.hosts.may_create() {
        return None;
    }

    let report = ask_serving_pod(ctx, host.member_name()).await?;
    Some(DataOwner::Member { member: report.member_id, cluster: report.membership.cluster_id })
}

/// Describes a pod outside the quorum by its responses, if it serves under another leader. Otherwise its disk has to be
/// read.
pub(crate) async fn read_rival_pod(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    host: &HostObservation,
    member: Option<&MemberView>,
) -> Option<MemberEvidence> {
    let name = &host.view.name;
    if host.view.process != HostProcessState::Running {
        return None;
    }
    if let Some(member) = member.filter(|member| !member.has_failed_with(&[codes::CLUSTER_MISMATCH])) {
        if member.known_status().is_some() && !member.is_serving() {
            ctx.hosts.open_disks.insert(name);
        }
        if !ctx.hosts.may_create() {
            return None;
        }
    }

    let report = ask_serving_pod(ctx, name).await?;
    let follows_quorum = report.membership.cluster_id == view.cluster_id
        && view.leader().map(|leader| leader.member.id) == report.leader;
    if follows_quorum {
        return None;
    }

    let mut known = MemberEvidence::without_host(name.clone(), member);
    if member.is_none() {
        known.peer_urls = host.peer_urls.clone().unwrap_or_default();
    }
    known.has_host = true;
    known.process = ProcessFact::Running;
    known.owner = Some(WalMetadata { member: report.member_id, cluster: report.membership.cluster_id });
    known.details.has_other_leader = true;
    known.disk = Ok(Some(describe_data(report)));
    Some(known)
}

/// A plan that takes such data for empty reads them again, after it has stopped the pod.
fn describe_data(report: ServerReport) -> DataCopy {
    let log = RaftLog { start: report.index, last_term: report.term, commit: report.index, ..RaftLog::default() };
    let database = DatabaseFacts {
        revision: report.revision,
        compacted: None,
        applied: report.index,
        term: None,
        keys: None,
        is_unused: report.revision.0 <= 1,
        members: report.membership.members,
        removed: Vec::new(),
        version: None,
    };
    DataCopy::new(Ok(database), log)
}

/// Returns the report of a pod that has a leader, unless its volume is open. That of a pod without a leader is open
/// from now on.
async fn ask_serving_pod(ctx: &CallContext<'_>, name: &str) -> Option<ServerReport> {
    let cluster = ctx.require_cluster().ok()?;
    cluster.profile().statefulset()?;
    if ctx.hosts.open_disks.contains(name) {
        return None;
    }

    // An election or one lost request does not show that it has stopped serving.
    let start = Instant::now();
    let mut asked = Box::pin(ask_pod(cluster, name)).await;
    while ctx.hosts.may_create() && may_be_transient(&asked) {
        let is_last = start.elapsed() > ELECTION_TIME;
        sleep_cancellable(ctx, MAX_PAUSE).await.ok()?;
        asked = Box::pin(ask_pod(cluster, name)).await;
        if is_last {
            break;
        }
    }

    match asked {
        Ok(Some(report)) if report.leader.is_some() => return Some(report),
        Ok(_) => {}
        Err(error) if error.code() == codes::NO_LEADER => {}
        Err(error) if is_no_response(&error) && error.code() != codes::FORWARD_FAILED => {}
        // It may serve other clients.
        Err(_) => return None,
    }

    if ctx.hosts.may_create() {
        ctx.hosts.open_disks.insert(name);
    }
    None
}

fn may_be_transient(asked: &Result<Option<ServerReport>>) -> bool {
    match asked {
        Ok(report) => report.as_ref().is_some_and(|report| report.leader.is_none()),
        Err(error) => error.code() == codes::NO_LEADER || is_no_response(error) && error.code() != codes::UNREACHABLE,
    }
}

async fn ask_pod(cluster: &Cluster, name: &str) -> Result<Option<ServerReport>> {
    let Some(endpoint) = cluster.profile().find_pod_endpoint(name) else { return Ok(None) };
    cluster.profile().open_forward(&endpoint).await;

    match cluster.node(&endpoint)?.read_unchecked_report(cluster.call_deadline()).await {
        // Another cluster needs a login of its own.
        Err(error) if !is_no_response(&error) && cluster.profile().user.is_some() => {
            let profile = Profile { endpoints: vec![endpoint.clone()], cluster_id: None, ..cluster.profile().clone() };
            let own = Cluster::new(profile)?;
            own.node(&endpoint)?.read_unchecked_report(own.call_deadline()).await.map(Some)
        }
        asked => asked.map(Some),
    }
}
