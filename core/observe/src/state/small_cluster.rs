//! Tells a cluster that is small on purpose from one that a member has bootstrapped after it lost its data. Everything here is pure.

use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::member::Member;
use etcdsh_storage::restore::NewCluster;

use super::data_copy::DataCopy;
use super::evidence::{ClusterEvidence, MemberEvidence};
use super::facts::RecoveryFacts;
use super::gather::{RAISED_REVISION, UNKNOWN_CLUSTER};
use crate::unreachable_cluster::build_member_view;
use crate::view::{ClusterView, MemberView};

/// Returns true if the members that have started are at most half of the profile's hosts.
pub(super) fn has_few_hosts(view: &ClusterView, hosts: usize) -> bool {
    hosts > 1 && view.members.iter().filter(|it| it.member.has_started()).count() * 2 <= hosts
}

/// Returns the cluster that the operator had, if the observed one may have been bootstrapped by mistake.
pub(super) fn find_intended_cluster(
    facts: &RecoveryFacts,
    observed: &ClusterEvidence,
    source: Option<&str>,
) -> Option<ClusterView> {
    if !is_bootstrapped_alone(facts, observed) {
        return None;
    }
    let mut evidence = observed.clone();
    for (member, host) in evidence.members.iter_mut().zip(&facts.hosts) {
        // The member list of such a cluster may have the default peer URL.
        member.peer_urls =
            host.observed.peer_urls.clone().or(host.configured_urls.clone()).unwrap_or(member.peer_urls.clone());
    }
    // Unless the operator has chosen its data, it is another cluster than the one of the profile, whose ID no disk has.
    let id = if source.is_some() { observed.view.cluster_id } else { UNKNOWN_CLUSTER };
    Some(list_hosts_as_members(id, &evidence, source))
}

/// Returns true if the cluster has only a few of the hosts of the profile, and no other host was ever a part of it or it holds nothing.
/// One that holds nothing may have most of the hosts, if another one may have data.
pub fn is_bootstrapped_alone(facts: &RecoveryFacts, evidence: &ClusterEvidence) -> bool {
    let (endpoints, pinned) = (facts.profile.endpoints, facts.profile.pinned);
    let (view, hosts) = (&evidence.view, evidence.members.iter().filter(|member| member.has_host).count());
    let is_former =
        |it: &MemberEvidence| it.owner.is_some_and(|it| it.cluster == view.cluster_id && view.get(it.member).is_none());
    // A rebuild without some lost members leaves such a cluster too, and raises its revision.
    let is_raised = |it: &MemberEvidence| {
        let copy = it.copy().filter(|_| it.view.is_some());
        copy.is_some_and(|copy| {
            copy.database.as_ref().map_or(copy.log.is_restored, |it| it.revision.0 > RAISED_REVISION)
        })
    };
    let has_shrunk = |it: &MemberEvidence| it.view.is_some() && it.copy().is_some_and(DataCopy::has_removed_member);
    let members: Vec<_> = view.members.iter().map(|it| it.member.clone()).collect();
    // etcd derives the ID of a cluster from its first members.
    let had_others = NewCluster::compute_id(&members) != view.cluster_id || evidence.members.iter().any(has_shrunk);
    let mut others = evidence.members.iter().filter(|it| it.view.is_none());
    let is_doubtful = if evidence.is_unused() {
        // A join script may have added members to it.
        let may_hold_data = |it: &MemberEvidence| it.disk.is_err() || it.copy().is_some_and(|it| !it.holds_nothing());
        members.iter().filter(|it| it.has_started()).count() * 2 < hosts
            || others.any(|it| it.has_host && may_hold_data(it))
    } else {
        // A cluster that is in use may have spare hosts, which are empty and have no endpoints.
        let size = if others.all(|it| matches!(it.disk, Ok(None))) { hosts.min(endpoints) } else { hosts };
        !had_others && members.len() * 2 < size
    };
    is_doubtful
        && !evidence.members.iter().any(|member| is_former(member) || is_raised(member))
        && pinned != Some(view.cluster_id)
        && !facts.lineage.is_rebuilt(view.cluster_id)
}

/// Returns a cluster that has all hosts as its members. Of several hosts with one ID, the source keeps it.
fn list_hosts_as_members(cluster_id: ClusterId, evidence: &ClusterEvidence, source: Option<&str>) -> ClusterView {
    let databases = evidence.members.iter().filter_map(|member| member.copy()?.database.as_ref().ok());
    let stored: Vec<_> = databases.flat_map(|database| &database.members).collect();
    let mut members: Vec<MemberView> = Vec::new();
    let mut hosts: Vec<_> = evidence.members.iter().filter(|member| member.has_host).collect();
    hosts.sort_by_key(|host| Some(&*host.name) != source);
    for (number, host) in (1..).zip(hosts) {
        let id = host.owner.map(|owner| owner.member).filter(|id| members.iter().all(|known| known.member.id != *id));
        let known = stored.iter().find(|member| member.name == host.name).filter(|_| host.peer_urls.is_empty());
        let (name, peer_urls) = (host.name.clone(), known.map_or(&host.peer_urls, |member| &member.peer_urls).clone());
        let member =
            Member { id: id.unwrap_or(MemberId(number)), name, peer_urls, client_urls: Vec::new(), is_learner: false };
        members.push(build_member_view(member, &[], false));
    }
    // No list on a disk takes the place of this one.
    ClusterView { confirmed: true, ..ClusterView::unconfirmed(cluster_id, members) }
}
