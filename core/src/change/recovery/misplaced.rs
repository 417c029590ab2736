//! Advice for hosts whose data belong to a member that is listed under another name. The data directory was copied or swapped, `hosts` in
//! the profile is wrong, or `--name` has changed.

use crate::observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};
use crate::observe::view::MemberView;

/// Returns the member whose data a host has, if that is not the member of its name.
fn find_other_owner<'d>(diagnosis: &ClusterDiagnosis<'d>, host: &DiagnosedMember<'_>) -> Option<&'d MemberView> {
    let owner = diagnosis.evidence.view.get(host.owner.filter(|_| host.state == MemberState::Unknown)?.member)?;
    host.view.as_ref().is_none_or(|own| own.member.id != owner.member.id).then_some(owner)
}

/// Says what to do if a host has such data.
pub(super) fn suggest_for_host(diagnosis: &ClusterDiagnosis<'_>, host: &DiagnosedMember<'_>) -> Option<String> {
    let (name, view) = (&host.name, &diagnosis.evidence.view);
    find_other_owner(diagnosis, host)?;
    if diagnosis.evidence.is_misnamed(host) {
        return Some(format!(
            "{name} has the right data and peer URLs, so only a name is wrong. Give `--name` on that host and its entry under `hosts` in \
             the profile one name that no other member has. Then restart its etcd by hand, and run `cluster recover`"
        ));
    }
    let placed =
        || diagnosis.members.iter().filter(|it| it.view.is_some() && find_other_owner(diagnosis, it).is_none());
    let only = diagnosis.members.iter().find_map(|it| {
        let (owner, own) = (find_other_owner(diagnosis, it)?, it.valid_copy()?);
        let is_covered = placed().filter_map(DiagnosedMember::valid_copy).any(|copy| copy.covers_tail(own));
        (!is_covered && !diagnosis.evidence.is_misnamed(it)).then_some((&it.name, owner.member.peer_urls.join(",")))
    });
    let moves = match only {
        Some((only, urls)) => format!(
            "The data directory on {only} may have the only copy of some writes, so move it to the host with the peer URLs {urls}. Move \
             a copied one aside on the other hosts, and a swapped one back"
        ),
        None => "Move a copied data directory aside, and a swapped one back".to_owned(),
    };
    let names = match view.members.iter().any(|it| view.shares_name(&it.member)) {
        true => {
            ", restart etcd by hand on each host that has its own data, which corrects the names in the member list"
        }
        false => "",
    };
    Some(format!(
        "check `--name` on {name}, and its entry under `hosts` in the profile. If those are right, stop etcd on each host with the data of \
         another member. Such a process votes in place of that member, so the cluster may lose its quorum meanwhile. {moves}{names}, and \
         then run `cluster recover`"
    ))
}

/// Says what to do if such a host may be the reason why another member is waiting, or is not found.
pub(super) fn suggest_for_others(diagnosis: &ClusterDiagnosis<'_>) -> Option<String> {
    diagnosis.members.iter().find_map(|host| {
        let owner = find_other_owner(diagnosis, host)?.member.id;
        let is_original = |it: &DiagnosedMember<'_>| {
            it.owner == host.owner && it.view.as_ref().is_some_and(|own| own.member.id == owner)
        };
        let is_spare = !host.may_run() && diagnosis.members.iter().any(is_original);
        let remedy = suggest_for_host(diagnosis, host).filter(|_| !is_spare)?;
        Some(format!("the cause may be on {} ({}): {remedy}", host.name, host.reason))
    })
}
