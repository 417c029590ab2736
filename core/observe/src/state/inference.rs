//! Turns the facts into evidence: chooses the member list, and matches the hosts with it. Everything here is pure.

use std::collections::BTreeMap;

use etcdsh_base::id::MemberId;
use etcdsh_base::member::Member;
use etcdsh_base::version::Version;
use etcdsh_host::{ComparedMember, compare_addresses, merge_obstacles};
use etcdsh_storage::format::wal::RaftLog;

use super::data_copy::{DataCopy, DatabaseFacts};
use super::evidence::{ClusterEvidence, MemberEvidence, ProcessFact};
use super::facts::{HostFacts, RecoveryFacts};
use super::gather::find_owner;
use super::histories::infer_histories;
use super::member_lists::{choose_member_list, infer_other_owners, list_members_of};
use super::small_cluster::find_intended_cluster;
use crate::unreachable_cluster::build_member_view;
use crate::view::{ClusterView, HostAccess, HostObservation, MemberView, same_urls};

/// Infers the evidence about the cluster as it is. `source` is the member whose data the operator has chosen.
pub fn infer_observed(facts: &RecoveryFacts, source: Option<&str>) -> ClusterEvidence {
    let readings = facts.hosts.iter().map(|host| host.reading.clone()).collect();
    let mut evidence = infer_histories(facts, match_hosts(facts, facts.view.clone(), readings, source));
    let responded = facts.view.members.iter().map(|listed| &listed.member);
    evidence.add_unlisted_members(facts.profile.last_members.iter().chain(responded).cloned().collect());
    evidence
}

/// Infers the evidence about the cluster that a recovery has to end with. That is another one if a member has
/// bootstrapped itself.
pub fn infer_intended(facts: &RecoveryFacts, source: Option<&str>) -> ClusterEvidence {
    let observed = infer_observed(facts, source);
    let Some(intended) = find_intended_cluster(facts, &observed, source) else { return observed };

    let mut readings = Vec::new();
    for host in &facts.hosts {
        // What it serves is not that cluster, so it counts as a process with a member list of its own.
        let mut reading = MemberEvidence { is_serving: false, ..host.reading.clone() };
        if host.reading.is_serving
            && let Ok(Some(DataCopy { database: Ok(database), .. })) = &mut reading.disk
        {
            database.members = facts.view.members.iter().map(|listed| listed.member.clone()).collect();
        }
        reading.is_other_bootstrap = intended.other_bootstrap_hosts.contains(&reading.name);
        readings.push(reading);
    }

    let evidence =
        ClusterEvidence { doubted: Some(intended.doubted), ..match_hosts(facts, intended.view, readings, source) };
    infer_histories(facts, evidence)
}

/// Gives each host its member, and adds the members without a host. `members` has the reading of each host.
fn match_hosts(
    facts: &RecoveryFacts,
    mut view: ClusterView,
    mut members: Vec<MemberEvidence>,
    source: Option<&str>,
) -> ClusterEvidence {
    let mut hosts: Vec<_> = facts.hosts.iter().map(|host| host.observed.clone()).collect();
    add_configured_urls(&mut hosts, &facts.hosts, &view);
    infer_other_owners(&mut members, &view);
    if !view.confirmed {
        view = list_stored_members(facts, &members, &hosts, source);
        add_configured_urls(&mut hosts, &facts.hosts, &view);
        rename_by_peer_urls(&mut view, &hosts);
    }

    for ((member, host), read) in members.iter_mut().zip(&hosts).zip(&facts.hosts) {
        member.view = find_member(&view.members, host).cloned();
        member.is_superseded = is_superseded(facts, &view, member);
        if let Some(own) = &member.view {
            member.peer_urls.clone_from(&own.member.peer_urls);
            member.new_peer_urls = find_new_peer_urls(read, &own.member);
            if let Some(port) = facts.peer_ports.get(&own.member.id) {
                member.peer_port = Some(port.clone());
            }
        }
    }

    for listed in &view.members {
        if !members.iter().any(|known| known.view.as_ref().is_some_and(|own| own.member.id == listed.member.id)) {
            members.push(describe_without_host(facts, &view, listed));
        }
    }

    add_disk_problems(facts, &mut members);
    add_address_obstacles(&view, &mut members);
    let comparisons = index_comparisons(facts, &members);

    view.hosting = if hosts.is_empty() { HostAccess::None } else { HostAccess::Drivers(hosts) };
    let mut evidence = ClusterEvidence {
        view,
        members,
        comparisons,
        comparison_failure: facts.probes.failure.clone(),
        lineage: facts.lineage.clone(),
        layout: facts.profile.layout.clone(),
        setup: facts.profile.setup.clone(),
        doubted: None,
    };
    evidence.mark_own_quorums();
    evidence
}

/// Adds what the comparison of the members' settings shows. Its corrected lines replace the general remedies.
fn add_address_obstacles(view: &ClusterView, members: &mut [MemberEvidence]) {
    let find_exit = |member: &MemberEvidence| {
        // Without data and a quorum, no recovery tries the start again.
        let earlier = member.details.earlier_cause.filter(|_| !view.confirmed && member.disk == Ok(None));
        earlier.or(member.details.obstacles.first().and_then(|obstacle| obstacle.cause))
    };

    let mut listed: Vec<_> = members.iter_mut().filter(|member| member.view.is_some()).collect();
    let compared = listed.iter().map(|member| ComparedMember {
        name: &member.name,
        peer_urls: &member.peer_urls,
        addresses: member.details.addresses.as_ref(),
        has_wal: member.disk != Ok(None),
        is_running: member.process == ProcessFact::Running,
        exit: find_exit(member),
    });
    let found = compare_addresses(&compared.collect::<Vec<_>>(), view.confirmed);

    for (member, corrections) in listed.iter_mut().zip(found) {
        member.details.obstacles = merge_obstacles(std::mem::take(&mut member.details.obstacles), corrections);
    }
}

/// Adds the problems that were found only when the members' data were compared.
fn add_disk_problems(facts: &RecoveryFacts, members: &mut [MemberEvidence]) {
    for member in members {
        if let Some(Err(problem)) = facts.probes.lacking_put.get(&member.name) {
            member.disk = Err(problem.clone());
        }
        if let Some(problem) = facts.probes.corrupt.get(&member.name)
            && let Some(copy) = member.copy()
        {
            member.disk = Ok(Some(DataCopy::new(Err(problem.clone()), copy.log.clone())));
        }
    }
}

/// Returns whether each compared pair of members has the same data, by their positions, the lower one first.
fn index_comparisons(facts: &RecoveryFacts, members: &[MemberEvidence]) -> BTreeMap<(usize, usize), bool> {
    let mut comparisons = BTreeMap::new();
    for (a, one) in members.iter().enumerate() {
        for (b, other) in members.iter().enumerate().skip(a + 1) {
            if let Some(is_same) = facts.probes.is_same(&one.name, &other.name) {
                comparisons.insert((a, b), is_same);
            }
        }
    }
    comparisons
}

/// Returns the peer URLs of a host, if its member is listed with others. Settings with the listed ones show that the
/// profile is outdated.
fn find_new_peer_urls(host: &HostFacts, listed: &Member) -> Option<Vec<String>> {
    let is_listed = |urls: &Vec<String>| same_urls(urls, &listed.peer_urls);
    if host.configured_urls.as_ref().is_some_and(is_listed) {
        return None;
    }
    host.observed.peer_urls.iter().chain(&host.configured_urls).find(|urls| !is_listed(urls)).cloned()
}

/// Returns true if the name of a host does not tell its member, and the profile has no peer URLs for it.
pub(super) fn needs_configured_urls(view: &ClusterView, host: &HostObservation) -> bool {
    host.peer_urls.is_none() && find_member(&view.members, host).is_none_or(|listed| view.shares_name(&listed.member))
}

fn add_configured_urls(hosts: &mut [HostObservation], facts: &[HostFacts], view: &ClusterView) {
    for (host, facts) in hosts.iter_mut().zip(facts) {
        if needs_configured_urls(view, host) {
            host.peer_urls.clone_from(&facts.configured_urls);
        }
    }
}

/// Returns true if a host has data of a cluster that this one has replaced.
fn is_superseded(facts: &RecoveryFacts, view: &ClusterView, host: &MemberEvidence) -> bool {
    let Some(old) = host.find_other_cluster(view.cluster_id).filter(|old| *old != view.cluster_id) else {
        return false;
    };

    // Without a record of the rebuild, a host that was left out still lists the others as its peers.
    let is_peer = |old: &Member| view.members.iter().any(|listed| same_urls(&listed.member.peer_urls, &old.peer_urls));
    let was_left_out = host.view.is_none() && host.copy().is_some_and(|copy| list_members_of(copy).iter().any(is_peer));
    let is_given_up = facts.lineage.find_successor(old).is_some_and(|(new, _)| new.cluster == view.cluster_id);
    was_left_out || is_given_up || facts.lineage.descends_from(view.cluster_id, old)
}

fn describe_without_host(facts: &RecoveryFacts, view: &ClusterView, member: &MemberView) -> MemberEvidence {
    // `--lost` and `--source` must mean one member.
    let name =
        if view.shares_name(&member.member) { member.member.id.to_string() } else { member.member.command_name() };
    let known = MemberEvidence::without_host(name, Some(member));
    if is_in_quorum(view, member) {
        return MemberEvidence { is_serving: true, disk: describe_status(member), ..known };
    }
    MemberEvidence { peer_port: facts.peer_ports.get(&member.member.id).cloned(), ..known }
}

/// Replaces a member list that no quorum has confirmed by the newest one on a disk, or else by the last one that was
/// seen. Without any, the hosts are the members.
fn list_stored_members(
    facts: &RecoveryFacts,
    read: &[MemberEvidence],
    hosts: &[HostObservation],
    source: Option<&str>,
) -> ClusterView {
    let view = &facts.view;
    let members = match choose_member_list(read, view.cluster_id, source) {
        Some(members) => members,
        None if !view.members.is_empty() => return view.clone(),
        None if facts.profile.last_members.is_empty() => list_remaining_hosts(facts, read, hosts),
        None => facts.profile.last_members.clone(),
    };

    let mut views = Vec::new();
    for member in members {
        let responded = view.get(member.id).cloned();
        views.push(responded.unwrap_or_else(|| describe_stored_member(facts, hosts, member)));
    }
    ClusterView { inputs: view.inputs.clone(), ..ClusterView::unconfirmed(view.cluster_id, views) }
}

pub(super) fn describe_stored_member(
    facts: &RecoveryFacts,
    hosts: &[HostObservation],
    mut member: Member,
) -> MemberView {
    // Older versions do not store the name of an added member.
    if !member.has_started()
        && let Some(host) = hosts.iter().find(|host| find_owner(host).is_some_and(|owner| owner.member == member.id))
    {
        member.name.clone_from(&host.view.name);
    }
    build_member_view(member, hosts, facts.profile.is_tls)
}

/// Lists the hosts as members, except those that a rebuild has left out.
fn list_remaining_hosts(facts: &RecoveryFacts, read: &[MemberEvidence], hosts: &[HostObservation]) -> Vec<Member> {
    let mut members = Vec::new();
    for ((number, host), reading) in (1..).zip(hosts).zip(read) {
        let successor = reading.owner.and_then(|owner| facts.lineage.find_successor(owner.cluster));
        if successor
            .is_some_and(|(new, _)| new.cluster == facts.view.cluster_id && !new.members.contains(&host.view.name))
        {
            continue;
        }

        members.push(Member {
            id: find_owner(host).map_or(MemberId(number), |owner| owner.member),
            name: host.view.name.clone(),
            peer_urls: host.peer_urls.clone().unwrap_or_default(),
            client_urls: Vec::new(),
            is_learner: false,
        });
    }
    members
}

/// Returns true if a member serves under the leader that most serving members follow. One that has made itself a
/// cluster has its own.
pub(super) fn is_in_quorum(view: &ClusterView, member: &MemberView) -> bool {
    let leader_of = |other: &MemberView| if other.is_serving() { other.known_status()?.leader } else { None };
    let count = |of: &MemberView| view.members.iter().filter(|other| leader_of(other) == leader_of(of)).count();
    let most = view.members.iter().filter(|other| other.is_serving()).map(count).max();
    view.accepts_writes() && member.is_serving() && Some(count(member)) == most
}

/// Finds the member of a host: by its name, by its data, or by its peer URLs.
pub(super) fn find_member<'v>(members: &'v [MemberView], host: &HostObservation) -> Option<&'v MemberView> {
    let unnamed = || members.iter().filter(|listed| !listed.member.has_started());
    let has_data = |listed: &&MemberView| find_owner(host).is_some_and(|owner| owner.member == listed.member.id);
    let has_urls = |listed: &&MemberView| host.has_peer_urls(&listed.member);

    let named = members.iter().filter(|listed| listed.member.name == host.view.name);
    let by_name = named.max_by_key(|listed| (has_urls(listed), has_data(listed)));
    by_name.or_else(|| unnamed().find(has_data)).or_else(|| unnamed().find(has_urls))
}

/// Gives members the names of the hosts with their peer URLs, if the list has no name for those hosts. Without a
/// quorum, no restart could correct a name. Beside one, it would lead to a replacement, in which a wrong `--name` can
/// take the identity of another member.
fn rename_by_peer_urls(view: &mut ClusterView, hosts: &[HostObservation]) {
    for host in hosts.iter().filter(|host| find_member(&view.members, host).is_none()).collect::<Vec<_>>() {
        let has_data = |member: &Member| find_owner(host).is_some_and(|owner| owner.member == member.id);
        let has_own_host = |member: &Member| hosts.iter().any(|other| other.view.name == member.name);
        let belongs_here = |member: &Member| has_data(member) && !has_own_host(member);
        let is_misnamed = |member: &Member| view.shares_name(member) || belongs_here(member);

        let at =
            view.members.iter().position(|listed| host.has_peer_urls(&listed.member) && is_misnamed(&listed.member));
        if let Some(own) = at.and_then(|at| view.members.get_mut(at)) {
            own.member.name.clone_from(&host.view.name);
        }
    }
}

/// Describes the data of a serving member by its status.
pub(super) fn describe_status(member: &MemberView) -> Result<Option<DataCopy>, String> {
    let status = member.known_status().filter(|status| !status.is_bare()).ok_or("the user may not read its status")?;
    let term = status.raft_term.unsigned_abs();
    let index = status.raft_index.unsigned_abs();

    let database = DatabaseFacts {
        revision: status.revision,
        compacted: None,
        applied: index,
        term: None,
        keys: None,
        // Only its log can show that it has no users and leases either.
        is_unused: false,
        members: Vec::new(),
        removed: Vec::new(),
        version: Version::parse(&status.version),
    };
    let log = RaftLog { start: index, last_term: term, commit: index, ..RaftLog::default() };
    Ok(Some(DataCopy::new(Ok(database), log)))
}
