//! What the endpoints show where the profile has no hosts, or these cannot be read.

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::Result;
use etcdsh_base::member::ClusterMembership;
use etcdsh_client::rpc::Cluster;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::state::evidence::{ClusterEvidence, MemberEvidence, ProcessFact, is_tls_failure};
use etcdsh_observe::state::gather::{GatheredEvidence, ask_endpoints, probe_peer};
use etcdsh_observe::view::{ClusterView, quorum_of};
use futures_util::future::join;
use itertools::Itertools;

use super::planner::{LoneMember, RecoveryRequest};
use super::refusal::RecoveryRefusal;

/// Finds out whether a cluster may not be that of the profile, because most endpoints are not shown to belong to it.
pub async fn find_lone_member(ctx: &CallContext<'_>, evidence: &ClusterEvidence) -> Option<LoneMember> {
    let view = &evidence.view;
    let cluster = ctx.require_cluster().ok()?;

    let has_hosts = evidence.members.iter().any(|member| member.has_host);
    // The planner names the cluster that has replaced a stopped one.
    let is_replaced = evidence.lineage.find_successor(view.cluster_id).is_some_and(|(_, has_run)| has_run);
    let is_left_to_planner = is_replaced && !view.has_quorum();
    let is_one_among_endpoints = view.members.len() == 1 && cluster.profile().endpoints.len() >= 2;
    if has_hosts || !is_one_among_endpoints || is_left_to_planner {
        return None;
    }

    let mut unknown = Vec::new();
    for (url, answer) in ask_endpoints(cluster, view.members.iter()).await {
        if !answer.is_ok_and(|list| list.cluster_id == view.cluster_id) {
            unknown.push(url);
        }
    }
    if unknown.len() < 2 {
        return None;
    }

    let is_rebuilt = evidence.lineage.is_rebuilt(view.cluster_id) && !is_replaced;
    Some(LoneMember { other_endpoints: unknown, is_rebuilt })
}

impl LoneMember {
    pub(super) fn describe(&self, view: &ClusterView) -> String {
        let cause = if self.is_rebuilt {
            "a rebuild has left them out, or it ran with --force-new-cluster"
        } else {
            "it may have started a cluster of its own"
        };
        let name = view.join_names(|_| true);
        let urls = self.other_endpoints.join(" and ");
        format!("{name} knows no other member, so {cause}; the profile also has {urls}")
    }
}

/// Asks the endpoints at which no member has responded for their cluster.
async fn ask_other_endpoints(
    cluster: &Cluster,
    evidence: &ClusterEvidence,
) -> Vec<(String, Result<ClusterMembership>)> {
    ask_endpoints(cluster, evidence.view.members.iter().filter(|member| member.known_status().is_some())).await
}

/// Returns true if a cluster is not the diagnosed one, and could go on serving although a recovery stops the hosts that
/// it can read.
fn is_unexplained(evidence: &ClusterEvidence, other: &ClusterMembership, lost: &[String]) -> bool {
    if other.cluster_id == evidence.view.cluster_id {
        return false;
    }

    let has_its_data = |host: &MemberEvidence| host.owner.is_some_and(|owner| owner.cluster == other.cluster_id);
    let hosts: Vec<_> =
        evidence.members.iter().filter(|host| has_its_data(host) && !lost.contains(&host.name)).collect();
    let seen: Vec<_> = hosts.iter().filter_map(|host| host.owner).map(|owner| owner.member).collect();

    let voters: Vec<_> = other.members.iter().filter(|member| !member.is_learner).collect();
    let unseen = voters.iter().filter(|voter| !seen.contains(&voter.id)).count();
    unseen >= quorum_of(voters.len()) || !hosts.iter().any(|host| host.may_run())
}

/// Refuses to bring up a quorum while another cluster serves that it cannot stop, or while something responds that may
/// be a lost member.
pub async fn refuse_other_servers(
    ctx: &CallContext<'_>,
    gathered: &GatheredEvidence,
    request: &RecoveryRequest,
) -> Option<RecoveryRefusal<'static>> {
    let evidence = &gathered.evidence;
    let has_lost = !request.left_out.is_empty();
    let has_hosts = evidence.members.iter().any(|member| member.has_host);
    if evidence.view.has_quorum() || (!has_lost && !has_hosts) {
        return None;
    }

    // A member that waits for a quorum responds only there.
    let probe = async |(name, urls): (&String, &Vec<String>)| {
        probe_peer(ctx, urls).await?.ok().map(|()| format!("the peer port of {name} responds at {}", urls.join(",")))
    };
    // A host does not show a process that was started by hand.
    let has_process = |host: &&MemberEvidence| !matches!(host.process, ProcessFact::Unknown | ProcessFact::Stopped);
    let unseen = request
        .left_out
        .iter()
        .filter(|(name, _)| evidence.members.iter().filter(has_process).all(|host| host.name != **name));

    let (answers, ports) = join(ask_other_endpoints(&gathered.cluster, evidence), join_all(unseen.map(probe))).await;

    let has_unread_host = evidence.members.iter().any(|member| member.disk.is_err());
    // A rebuild stops these voters, and with them the quorum that rejects a lost password.
    let running = evidence.members.iter().filter(|member| member.is_voter() && member.process == ProcessFact::Running);
    let is_rejection_expected = request.resets_root_password && running.count() >= evidence.view.quorum_size();

    let mut signs = Vec::new();
    for (url, answer) in answers {
        match answer {
            Ok(list) => {
                if is_unexplained(evidence, &list, &request.lost) {
                    signs.push(format!("{url} serves cluster {}", list.cluster_id));
                }
            }
            Err(error) => {
                // Only a quorum checks a password. The other errors can come from a member that waits for one.
                let shows_quorum = error.code() == codes::UNAUTHENTICATED && !is_rejection_expected;
                let shows_process =
                    shows_quorum || is_tls_failure(error.code()) || error.code() == codes::PERMISSION_DENIED;
                let may_be_unread_quorum = shows_quorum && has_unread_host;
                let may_be_lost_member = shows_process && has_lost;
                if may_be_unread_quorum || may_be_lost_member {
                    signs.push(error.to_single_line());
                }
            }
        }
    }
    signs.extend(ports.into_iter().flatten());

    if signs.is_empty() { None } else { Some(RecoveryRefusal::OtherServers(signs)) }
}

/// Warns of the endpoints that serve another cluster from a host that cannot be read, as lost members do when they
/// return.
pub async fn warn_of_other_servers(ctx: &CallContext<'_>, evidence: &ClusterEvidence) -> Option<String> {
    let hosts = || evidence.members.iter().filter(|member| member.has_host);
    let has_unseen_lost = hosts().next().is_none() && evidence.lineage.is_rebuilt(evidence.view.cluster_id);
    if !has_unseen_lost && hosts().all(|member| member.disk.is_ok()) {
        return None;
    }

    let asked = ask_other_endpoints(ctx.require_cluster().ok()?, evidence).await.into_iter();
    let others = asked.filter(|(_, answer)| answer.as_ref().is_ok_and(|list| is_unexplained(evidence, list, &[])));
    let urls = others.map(|(url, _)| url).join(" and ");
    if urls.is_empty() {
        return None;
    }

    Some(format!(
        "another cluster is serving at {urls}, and may have writes of its own: stop etcd there, or make those hosts readable and run \
         `cluster recover`"
    ))
}
