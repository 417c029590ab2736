//! Advice for hosts whose data belong to a member that is listed under another name. The data directory was copied or
//! swapped, `hosts` in the profile is wrong, or `--name` has changed.

use etcdsh_base::units::quote_argument;
use etcdsh_observe::state::coverage::DiscardPurpose;
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};
use etcdsh_observe::view::MemberView;

use super::command::format_source;
use super::planner::RecoveryRequest;

/// Returns the member whose data a host has, if that is not the member of its name.
fn find_other_owner<'d>(diagnosis: &ClusterDiagnosis<'d>, host: &DiagnosedMember<'_>) -> Option<&'d MemberView> {
    if host.state != MemberState::Unknown {
        return None;
    }

    let owner = diagnosis.evidence.view.get(host.owner?.member)?;
    let is_own = host.view.as_ref().is_some_and(|own| own.member.id == owner.member.id);
    if is_own { None } else { Some(owner) }
}

/// Returns true if a host has another member's data, and no member with its own data is shown to have all their writes.
fn has_uncovered_copy(diagnosis: &ClusterDiagnosis<'_>, host: &DiagnosedMember<'_>) -> bool {
    if find_other_owner(diagnosis, host).is_none() || diagnosis.evidence.is_misnamed(host) {
        return false;
    }
    let Some(own) = host.valid_copy() else { return false };

    let placed = diagnosis
        .members
        .iter()
        .filter(|member| member.view.is_some() && find_other_owner(diagnosis, member).is_none());
    !placed.filter_map(DiagnosedMember::valid_copy).any(|copy| copy.may_replace(own, DiscardPurpose::Start))
}

fn format_renaming(host: &str, listed: &MemberView) -> String {
    format!(
        "{host} has the peer URLs of the member {}, so a name is wrong. Give `--name` on that host and its entry under `hosts` in the \
         profile one name that no other member has. If its data are intact, then restart its etcd by hand, and run `cluster recover`. \
         Otherwise stop it, and run `member remove {}` and `member replace {} --peer-urls {} --allow not_a_member,data_in_use`",
        listed.member.display_name_with_id(),
        listed.member.id,
        quote_argument(host),
        quote_argument(&listed.member.peer_urls.join(","))
    )
}

/// Says what to do about a member without a host and a host without a member, if they have the same peer URLs.
pub(super) fn suggest_for_pair(diagnosis: &ClusterDiagnosis<'_>, one: &DiagnosedMember<'_>) -> Option<String> {
    let hosting = &diagnosis.evidence.view.hosting;
    for host in diagnosis.members.iter().filter(|host| host.view.is_none()) {
        let Some(observed) = hosting.find_host(&host.name) else { continue };
        let candidates =
            diagnosis.members.iter().filter(|member| !member.has_host && (one.at == member.at || one.at == host.at));
        let mut views = candidates.filter_map(|member| member.view.as_ref());
        let Some(listed) = views.find(|own| observed.has_peer_urls(&own.member)) else { continue };

        let has_other_data = find_other_owner(diagnosis, host).is_some_and(|owner| owner.member.id != listed.member.id);
        if !has_other_data {
            return Some(format_renaming(&host.name, listed));
        }
    }
    None
}

/// Says what to do if a host has the data of another member.
pub(super) fn suggest_for_host(
    diagnosis: &ClusterDiagnosis<'_>,
    host: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> Option<String> {
    let name = &host.name;
    let view = &diagnosis.evidence.view;
    let owner = find_other_owner(diagnosis, host)?;
    if diagnosis.evidence.is_misnamed(host) {
        return Some(format_renaming(name, owner));
    }

    let uncovered = diagnosis.members.iter().filter(|other| has_uncovered_copy(diagnosis, other));
    let only = uncovered.max_by_key(|other| other.copy.map(DataCopy::position));
    let steps = match only {
        Some(only) => format!(
            "Move swapped data directories back, and run `cluster recover`. If the one on {} is a copy, no other database is shown to \
             have all its writes: leave it there, move other copies aside, and run {}",
            only.name,
            format_source(request, only)
        ),
        None if view.members.iter().any(|own| view.shares_name(&own.member)) => {
            "Move a copied data directory aside, and a swapped one back, restart etcd by hand on each host that has its own data, which \
             corrects the names in the member list, and then run `cluster recover`"
                .to_owned()
        }
        None => "Move a copied data directory aside, and a swapped one back, and then run `cluster recover`".to_owned(),
    };

    Some(format!(
        "check `--name` on {name}, and its entry under `hosts` in the profile. If those are right, stop etcd on each host with the data of \
         another member. Such a process votes in place of that member, so the cluster may lose its quorum meanwhile. {steps}"
    ))
}

/// Says what to do if a host with the data of another member may be the reason why another member is waiting, or is not
/// found.
pub(super) fn suggest_for_others(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Option<String> {
    diagnosis.members.iter().find_map(|host| {
        let owner = find_other_owner(diagnosis, host)?.member.id;
        let is_original = |other: &DiagnosedMember<'_>| {
            other.owner == host.owner && other.view.as_ref().is_some_and(|own| own.member.id == owner)
        };
        let is_spare = !host.may_run() && diagnosis.members.iter().any(is_original);
        if is_spare {
            return None;
        }

        let remedy = suggest_for_host(diagnosis, host, request)?;
        Some(format!("the cause may be on {} ({}): {remedy}", host.name, host.reason))
    })
}
