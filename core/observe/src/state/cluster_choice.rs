//! Decides which cluster a recovery is about, if the hosts have data of several.

use etcdsh_base::error::Result;
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::member::Member;
use etcdsh_storage::restore::NewCluster;

use super::compare::find_failed_voter;
use super::data_copy::DataCopy;
use super::evidence::{ClusterEvidence, MemberEvidence};
use super::gather::{
    EvidenceDepth, GatheredEvidence, RAISED_REVISION, UNKNOWN_CLUSTER, find_owner, gather_for, inspect_hosts,
    read_evidence,
};
use super::rebuilds::{find_successor, is_rebuilt};
use crate::call::context::CallContext;
use crate::hosts::find_driver;
use crate::revision_samples::{descends_from, has_run};
use crate::unreachable_cluster::build_member_view;
use crate::view::{ClusterView, HostObservation, MemberView};

/// A member that an interrupted recovery has begun to replace.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct JoiningMember {
    pub name: String,
    pub peer_urls: Vec<String>,
    pub is_voter: bool,
}

/// Finds out which cluster the hosts have, and gathers all evidence about it. That is the cluster of `source`, if it is given.
/// `pinned` is the `cluster_id` that the operator has set, and `lost` are the members that were declared lost. A member has no name until
/// it has started, so the `joining` members tell the peer URLs that the profile lacks.
///
/// # Errors
/// No member responds and the profile has no hosts, the user may not compare the members, a member fails at each comparison, or the
/// call was interrupted.
pub async fn gather_evidence(
    ctx: &CallContext<'_>,
    choice: (Option<&str>, &[String]),
    pinned: Option<ClusterId>,
    joining: &[JoiningMember],
) -> Result<GatheredEvidence> {
    let mut failed = Vec::new();
    loop {
        let gathered = Box::pin(gather_once(ctx, choice, pinned, joining)).await?;
        let Some((name, error)) = ctx.run_cancellable(find_failed_voter(&gathered)).await? else { return Ok(gathered) };
        if failed.contains(&name) {
            return Err(error.with_help(&format!(
                "{name} has failed twice while the members were compared. Stop it, keep it from restarting, and run `cluster recover` \
                 again, which then checks its disk"
            )));
        }
        ctx.warn(format!(
            "{name} has stopped responding while the members were compared, so they are diagnosed again; etcd crashes when it hashes a \
             corrupt database"
        ));
        failed.push(name);
    }
}

async fn gather_once(
    ctx: &CallContext<'_>,
    (source, lost): (Option<&str>, &[String]),
    pinned: Option<ClusterId>,
    joining: &[JoiningMember],
) -> Result<GatheredEvidence> {
    let (profile, mut hosts) = (ctx.require_cluster()?.profile(), inspect_hosts(ctx, &[]).await?);
    for host in hosts.iter_mut().filter(|host| host.peer_urls.is_none()) {
        host.peer_urls = joining.iter().find(|it| it.name == host.view.name).map(|it| it.peer_urls.clone());
    }
    let claim = |host: &HostObservation| {
        let (name, cluster) = (host.view.name.clone(), find_owner(host)?.cluster);
        Some(ClusterClaim { name, cluster, holds_data: true, members: hosts.len() })
    };
    let first = choose_cluster(ctx, hosts.iter().filter_map(claim).collect(), (source, lost), profile.cluster_id);
    let mut gathered = gather_for(ctx, first, &hosts, source).await?;
    let claim = |member: &MemberEvidence| {
        let stored = member.copy().and_then(|copy| copy.database.as_ref().ok()).filter(|_| !member.is_serving);
        let members = stored.map_or(hosts.len(), |database| database.members.len());
        let members = if member.is_serving { gathered.evidence.view.members.len() } else { members };
        let holds_data = member.copy().is_none_or(|copy| !copy.holds_nothing());
        let by_list = || match_member_list(&gathered.evidence, &stored?.members);
        let cluster = member.owner.map(|owner| owner.cluster).or_else(by_list)?;
        Some(ClusterClaim { name: member.name.clone(), cluster, holds_data, members })
    };
    let chosen = choose_cluster(
        ctx,
        gathered.evidence.members.iter().filter_map(claim).collect(),
        (source, lost),
        profile.cluster_id,
    );
    if chosen != first {
        gathered = gather_for(ctx, chosen, &hosts, source).await?;
    }
    let found = gathered.evidence.view.cluster_id;
    if !is_bootstrapped_alone(ctx, &gathered.evidence, pinned) {
        return Ok(gathered);
    }
    // Unless the operator has chosen its data, it is another cluster than the one of the profile, whose ID no disk has.
    for (member, host) in gathered.evidence.members.iter_mut().zip(&hosts) {
        // The member list of such a cluster may have the default peer URL.
        let of_settings = async { find_driver(ctx, &host.view.name).ok()??.read_peer_urls(ctx).await };
        member.peer_urls =
            host.peer_urls.clone().or(of_settings.await).unwrap_or(std::mem::take(&mut member.peer_urls));
    }
    let id = if source.is_some() { found } else { UNKNOWN_CLUSTER };
    let view = list_hosts_as_members(id, &gathered.evidence, source);
    let all = read_evidence(&ctx.with_cluster(gathered.cluster), view, hosts, EvidenceDepth::Full, source).await?;
    Ok(all.with_doubted(found))
}

/// Returns the cluster that a database without a WAL, and thus without a cluster ID, most likely is of. A member that bootstraps alone
/// keeps its ID, so one common member proves nothing.
fn match_member_list(evidence: &ClusterEvidence, list: &[Member]) -> Option<ClusterId> {
    let count = |others: &[Member]| others.iter().filter(|it| list.iter().any(|own| own.id == it.id)).count();
    let on_disks = evidence.members.iter().filter_map(|member| {
        let stored = member.copy().and_then(|copy| copy.database.as_ref().ok());
        Some((member.owner?.cluster, stored.map_or(0, |database| count(&database.members))))
    });
    let listed: Vec<_> = evidence.view.members.iter().map(|it| it.member.clone()).collect();
    let diagnosed = Some((evidence.view.cluster_id, count(&listed))).filter(|(id, _)| *id != UNKNOWN_CLUSTER);
    // The last of equal ones wins.
    let best = on_disks.chain(diagnosed).max_by_key(|(id, common)| (*id == NewCluster::compute_id(list), *common));
    best.map(|(id, _)| id)
}

/// Returns true if the cluster has only a few of the hosts of the profile, and no other host was ever a part of it or it holds nothing.
/// One that holds nothing may have most of the hosts, if another one may have data.
pub fn is_bootstrapped_alone(ctx: &CallContext<'_>, evidence: &ClusterEvidence, pinned: Option<ClusterId>) -> bool {
    let endpoints = ctx.cluster.as_ref().map_or(0, |cluster| cluster.profile().endpoints.len());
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
        && !is_rebuilt(ctx.caller_dirs(), view.cluster_id)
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

/// The cluster that a host has data of.
struct ClusterClaim {
    name: String,
    cluster: ClusterId,
    holds_data: bool,
    /// The number of members that these data list.
    members: usize,
}

fn choose_cluster(
    ctx: &CallContext<'_>,
    claims: Vec<ClusterClaim>,
    (source, lost): (Option<&str>, &[String]),
    pinned: Option<ClusterId>,
) -> Option<ClusterId> {
    // Members that were declared lost still have the data of the cluster that a rebuild has replaced.
    let is_replaced = |id: &ClusterId| {
        let is_lost = claims.iter().all(|it| it.cluster != *id || lost.contains(&it.name));
        let mut others = claims.iter().map(|it| it.cluster).filter(|other| other != id);
        others
            .any(|other| descends_from(ctx.caller_dirs(), other, *id) && (is_lost || has_run(ctx.caller_dirs(), other)))
    };
    // The operator may have gone back to the old cluster since.
    let is_given_up = |id: &ClusterId| {
        let successor = find_successor(ctx.caller_dirs(), *id);
        successor.is_some_and(|(new, has_run)| has_run && claims.iter().any(|it| it.cluster == new.cluster))
    };
    let rank = |id: &ClusterId| {
        let own = || claims.iter().filter(|claim| claim.cluster == *id);
        let (holding, members) =
            (own().filter(|claim| claim.holds_data).count(), own().map(|claim| claim.members).max());
        (
            own().any(|claim| Some(&*claim.name) == source),
            holding > 0,
            !is_given_up(id),
            !is_replaced(id),
            Some(*id) == pinned,
            members,
            holding,
            own().count(),
        )
    };
    claims.iter().rev().map(|claim| claim.cluster).max_by_key(rank).or(pinned)
}
