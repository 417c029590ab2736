//! What the endpoints show where the profile has no hosts, or these cannot be read.

use etcdsh_base::codes;
use etcdsh_base::error::Result;
use etcdsh_base::member::ClusterMembership;
use etcdsh_client::rpc::Cluster;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::state::evidence::{ClusterEvidence, MemberEvidence, ProcessFact, is_tls_failure};
use etcdsh_observe::state::gather::{GatheredEvidence, ask_endpoints, probe_peer};
use etcdsh_observe::view::{ClusterView, quorum_of};
use futures_util::future::{join, join_all};

use super::planner::{LoneMember, RecoveryRequest};
use super::refusal::RecoveryRefusal;

/// Finds out whether a cluster may not be that of the profile, because most endpoints are not shown to belong to it.
pub async fn find_lone_member(ctx: &CallContext<'_>, evidence: &ClusterEvidence) -> Option<LoneMember> {
    let view = &evidence.view;
    let cluster = ctx.require_cluster().ok()?;
    let has_hosts = evidence.members.iter().any(|member| member.has_host);
    // The planner names the cluster that has replaced a stopped one.
    let is_replaced = evidence.lineage.find_successor(view.cluster_id).is_some_and(|(_, has_run)| has_run);
    if has_hosts
        || view.members.len() != 1
        || cluster.profile().endpoints.len() < 2
        || is_replaced && !view.has_quorum()
    {
        return None;
    }
    let asked = ask_endpoints(cluster, view.members.iter()).await.into_iter();
    let unknown: Vec<_> = asked
        .filter(|(_, list)| !list.as_ref().is_ok_and(|it| it.cluster_id == view.cluster_id))
        .map(|(url, _)| url)
        .collect();
    let is_rebuilt = evidence.lineage.is_rebuilt(view.cluster_id) && !is_replaced;
    (unknown.len() > 1).then_some(LoneMember { other_endpoints: unknown, is_rebuilt })
}

impl LoneMember {
    pub(super) fn describe(&self, view: &ClusterView) -> String {
        let cause = match self.is_rebuilt {
            true => "a rebuild has left them out, or it ran with --force-new-cluster",
            false => "it may have started a cluster of its own",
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

/// Returns true if a cluster is not the diagnosed one, and could go on serving although a recovery stops the hosts that it can read.
fn is_unexplained(evidence: &ClusterEvidence, other: &ClusterMembership, lost: &[String]) -> bool {
    let has_data =
        |it: &&MemberEvidence| it.owner.is_some_and(|it| it.cluster == other.cluster_id) && !lost.contains(&it.name);
    let hosts = || evidence.members.iter().filter(has_data);
    let voters: Vec<_> = other.members.iter().filter(|member| !member.is_learner).collect();
    let unseen = voters.iter().filter(|voter| hosts().all(|host| host.owner.is_some_and(|it| it.member != voter.id)));
    other.cluster_id != evidence.view.cluster_id
        && (unseen.count() >= quorum_of(voters.len()) || !hosts().any(MemberEvidence::may_run))
}

/// Refuses to bring up a quorum while another cluster serves that it cannot stop, or while something responds that may be a lost member.
pub async fn refuse_other_servers(
    ctx: &CallContext<'_>,
    gathered: &GatheredEvidence,
    request: &RecoveryRequest,
) -> Option<RecoveryRefusal<'static>> {
    let evidence = &gathered.evidence;
    let has_lost = !request.left_out.is_empty();
    if evidence.view.has_quorum() || !has_lost && evidence.members.iter().all(|member| !member.has_host) {
        return None;
    }
    let has_unread_host = evidence.members.iter().any(|member| member.disk.is_err());
    let describe = |(url, answer): (String, Result<ClusterMembership>)| match answer {
        Ok(list) => {
            is_unexplained(evidence, &list, &request.lost).then(|| format!("{url} serves cluster {}", list.cluster_id))
        }
        // Only a quorum checks a password. The other errors can come from a member that waits for one.
        Err(error) => (error.code() == codes::UNAUTHENTICATED && (has_lost || has_unread_host)
            || has_lost && (is_tls_failure(error.code()) || error.code() == codes::PERMISSION_DENIED))
            .then(|| error.to_single_line()),
    };
    // A member that waits for a quorum responds only there.
    let probe = async |(name, urls): (&String, &Vec<String>)| {
        probe_peer(ctx, urls).await?.ok().map(|()| format!("the peer port of {name} responds at {}", urls.join(",")))
    };
    // A host does not show a process that was started by hand.
    let has_process = |it: &&MemberEvidence| !matches!(it.process, ProcessFact::Unknown | ProcessFact::Stopped);
    let unseen = request
        .left_out
        .iter()
        .filter(|(name, _)| evidence.members.iter().filter(has_process).all(|it| it.name != **name));
    let (answers, ports) = join(ask_other_endpoints(&gathered.cluster, evidence), join_all(unseen.map(probe))).await;
    let signs: Vec<_> = answers.into_iter().map(describe).chain(ports).flatten().collect();
    (!signs.is_empty()).then_some(RecoveryRefusal::OtherServers(signs))
}

/// Warns of the endpoints that serve another cluster from a host that cannot be read, as lost members do when they return.
pub async fn warn_of_other_servers(ctx: &CallContext<'_>, evidence: &ClusterEvidence) -> Option<String> {
    let hosts = || evidence.members.iter().filter(|member| member.has_host);
    let has_unseen_lost = hosts().next().is_none() && evidence.lineage.is_rebuilt(evidence.view.cluster_id);
    if !has_unseen_lost && hosts().all(|member| member.disk.is_ok()) {
        return None;
    }
    let asked = ask_other_endpoints(ctx.require_cluster().ok()?, evidence).await.into_iter();
    let others = asked.filter(|(_, answer)| answer.as_ref().is_ok_and(|list| is_unexplained(evidence, list, &[])));
    let urls = others.map(|(url, _)| url).collect::<Vec<_>>().join(" and ");
    (!urls.is_empty()).then(|| {
        format!(
            "another cluster is serving at {urls}, and may have writes of its own: stop etcd there, or make those hosts readable and run \
             `cluster recover`"
        )
    })
}
