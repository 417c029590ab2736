//! What a plan gives up or leaves behind.

use etcdsh_base::units::quote_argument;
use etcdsh_observe::state::coverage::DiscardPurpose;
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};
use itertools::Itertools;

use super::advice::{describe_holdings, explain_old_addresses, join_empty_disks};
use super::command::{format_rejoin, format_source};
use super::planner::{RecoveryPlan, RecoveryRequest, list_moved_voters};
use super::refusal::RecoveryRefusal;
use crate::actions::restore_cluster::suggest_way_back;

/// Says that a start completes a restore, if the members have its data and have never served them. The disks show that
/// on any host, and whatever has become of the run.
pub fn warn_of_unstarted_restore(diagnosis: &ClusterDiagnosis<'_>) -> Option<String> {
    let best = diagnosis.get(diagnosis.best)?.copy?;
    if !best.is_newly_restored() || diagnosis.evidence.view.has_quorum() {
        return None;
    }

    Some(format!(
        "a restore has installed its data, but has not started the members, so their start completes that restore. \
         Later writes are only in the archived data, which `doctor` lists; {}",
        suggest_way_back("ARCHIVE")
    ))
}

/// Names the unreadable hosts that the member list lacks.
pub fn warn_of_unread_hosts(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Option<String> {
    let unread =
        diagnosis.members.iter().filter(|host| host.is_unread_outsider() && !request.left_out.contains_key(&host.name));
    let names = unread.map(|member| &*member.name).join(" and ");
    if names.is_empty() {
        return None;
    }

    if diagnosis.evidence.view.has_quorum() {
        Some(format!(
            "the member list lacks {names}, which cannot be read, so any data there were not compared with those of the cluster. Repair \
             the access, or correct `hosts` in the profile"
        ))
    } else {
        Some(format!(
            "the member list on the disks lacks {names}, which cannot be read. If these disks are older copies, newer data may be there; \
             otherwise correct `hosts` in the profile"
        ))
    }
}

/// Warns before a new cluster is built without the data of those voters.
pub fn warn_of_empty_disks(diagnosis: &ClusterDiagnosis<'_>, plan: &RecoveryPlan<'_>) -> Option<String> {
    let names = match plan.new_cluster {
        Some(_) => join_empty_disks(diagnosis)?,
        None => return None,
    };
    Some(format!(
        "data of this cluster are missing on {names}. If a volume is only not mounted there, it may have later writes, which are kept \
         only if it is mounted before the recovery. Once the new cluster exists, never start etcd on that volume"
    ))
}

/// Warns of the hosts that are no members, but could form a quorum of their own, unless the operator has chosen that
/// one.
pub fn warn_of_former_members(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Option<String> {
    let source = request.source.as_deref();
    let former = diagnosis
        .members
        .iter()
        .filter(|host| host.has_own_quorum && host.view.is_none() && !request.rejoin.contains(&host.name));
    let names: Vec<_> = former.map(|host| &*host.name).collect();
    if names.is_empty() || source.is_some_and(|source| names.contains(&source)) {
        return None;
    }

    let names = names.join(" and ");
    Some(format!("never start {names} on the old data, which could form a second cluster"))
}

/// Warns of the writes that the choice of a source gives up.
pub fn warn_of_given_up(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Option<String> {
    let source = request.source.as_ref()?;
    if diagnosis.given_up.is_empty() {
        return None;
    }

    let held = describe_holdings(diagnosis.given_up.iter().filter_map(|at| diagnosis.members.get(*at)));
    Some(format!("this recovery gives up the writes that {source} lacks: {held}"))
}

/// Warns if a quorum is started without the last writes of a WAL. They look like those of a leader that has lost its
/// quorum.
pub fn warn_of_dropped_tail(diagnosis: &ClusterDiagnosis<'_>, plan: &RecoveryPlan<'_>) -> Option<String> {
    let is_started = plan.new_cluster.is_none() && !plan.steps.is_empty() && !diagnosis.evidence.view.has_quorum();
    let log = diagnosis.choose_log()?;
    if !is_started || !log.state.needs_new_data() {
        return None;
    }

    let kept = diagnosis.members.iter().filter(|member| member.is_voter() && member.state.can_run());
    if let Some(tail) = log.copy
        && kept.filter_map(|member| member.copy).any(|own| own.may_replace(tail, DiscardPurpose::Start))
    {
        return None;
    }

    Some(format!(
        "this recovery gives up the last writes in the WAL of {}, which no member with usable data has. They were acknowledged only if \
         one of those has gone back to an older disk. Until a member is started, you can keep them: stop that one, and move its data \
         directory aside, so that the cluster is rebuilt",
        log.name
    ))
}

/// Warns if acknowledged writes may have been only in the lost end of a WAL. A quorum of whole WALs has them all.
pub fn warn_of_truncated_logs(diagnosis: &ClusterDiagnosis<'_>, plan: &RecoveryPlan<'_>) -> Option<String> {
    let mut truncated = Vec::new();
    let mut whole = 0;
    for voter in diagnosis.members.iter().filter(|member| member.is_voter()) {
        let Some(copy) = voter.log_copy() else { continue };
        let is_intact = !copy.log.is_truncated && copy.log.problem.is_none();
        if voter.is_serving || is_intact {
            whole += 1;
        } else if copy.log.is_truncated {
            truncated.push(voter.name.as_str());
        }
    }

    if plan.steps.is_empty() || truncated.is_empty() || whole >= diagnosis.evidence.view.quorum_size() {
        return None;
    }
    Some(format!(
        "the recovered data may lack acknowledged writes, because the WAL of {} is truncated inside a record, as after an \
         interrupted copy or a repair of the file system",
        truncated.join(" and ")
    ))
}

/// Warns that a recovery goes back to the data from before a rebuild or a restore.
pub fn warn_of_return(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Option<String> {
    let (successor, has_run) = request.successor.as_ref()?;
    let best = diagnosis.get(diagnosis.best)?.copy?;
    if !has_run || successor.precedes(best) {
        return None;
    }

    let what = if successor.is_unfinished_return {
        "to which an unfinished recovery had begun to go back, and any writes that it has received since"
    } else {
        "which had replaced this one, and its writes. If the revision goes back, restart clients that cache data"
    };
    Some(format!("this recovery gives up cluster {}, {what}", successor.cluster))
}

/// Warns of the hosts that are no members, and have data of another cluster. Only the operator knows which cluster is
/// the real one.
pub fn warn_of_other_clusters(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Vec<String> {
    if request.source.is_some() {
        return Vec::new();
    }

    let others = diagnosis.members.iter().filter(|host| host.view.is_none() && is_rival(host));
    let warn = |host: &DiagnosedMember<'_>| {
        format!(
            "{}, and is not a member. If that is the real cluster, do not let {} join, but run {}",
            describe_holdings([host].into_iter()),
            host.name,
            format_source(request, host)
        )
    };
    others.map(warn).collect()
}

/// Returns true if a host has data of another cluster, which this one has not replaced.
fn is_rival(host: &DiagnosedMember<'_>) -> bool {
    host.state == MemberState::OtherCluster && !host.is_superseded && !host.copy().is_some_and(DataCopy::holds_nothing)
}

/// Names the hosts of the profile that stay outside the cluster, with the command that takes them in.
pub fn describe_outsiders(
    diagnosis: &ClusterDiagnosis<'_>,
    plan: &RecoveryPlan<'_>,
    request: &RecoveryRequest,
) -> Option<String> {
    let mut hosts = Vec::new();
    for host in
        diagnosis.members.iter().filter(|host| host.has_host && host.view.is_none() && host.state.needs_new_data())
    {
        let joins = request.joining.iter().any(|joining| joining.name == host.name)
            || plan.steps.iter().any(|step| step.action.host_name() == Some(&host.name));
        // Another cluster may be the real one, and has its own warning.
        if !joins && !is_rival(host) && !plan.left_alone.contains(&host.at) {
            hosts.push(host);
        }
    }
    if hosts.is_empty() {
        return None;
    }

    let names: Vec<_> = hosts.iter().map(|host| &*host.name).collect();
    let which = if hosts.iter().all(|host| host.owner.is_some()) {
        "whose members were removed"
    } else {
        "that are no members"
    };
    let danger = if hosts.iter().any(|host| host.is_superseded) {
        ". Until then, keep etcd from starting there, also at boot: it could serve the replaced cluster again"
    } else {
        ""
    };

    Some(format!(
        "the profile has hosts {which}: {}. To archive their data and let them join, run {}{danger}",
        names.join(", "),
        format_rejoin(diagnosis, &hosts)
    ))
}

/// Warns before stopped members are started that will probably not find each other.
pub fn warn_of_new_addresses(
    diagnosis: &ClusterDiagnosis<'_>,
    plan: &RecoveryPlan<'_>,
    request: &RecoveryRequest,
) -> Option<String> {
    if plan.new_cluster.is_some() {
        return None;
    }

    let moved = list_moved_voters(diagnosis);
    if moved.is_empty() {
        // Without steps, the advice on the members says this.
        return if plan.steps.is_empty() { None } else { explain_old_addresses(diagnosis, request) };
    }

    let text = RecoveryRefusal::AddressesChanged(moved).render(diagnosis, request);
    Some(format!("{}. If the old ones no longer work, {}", text.message, text.remedy))
}

/// Names the backups whose writes the operator gives up by keeping the data of the members.
pub fn warn_of_unused_backups(request: &RecoveryRequest) -> Option<String> {
    let files: Vec<_> =
        request.history.missing.iter().filter_map(|state| Some(state.file.as_ref()?.to_string_lossy())).collect();
    if files.is_empty() || !request.accepts_missing_writes() {
        return None;
    }
    Some(format!("this recovery gives up the writes that only these backups have: {}", files.join(", ")))
}

/// Names the serving members that are listed with other peer URLs than their hosts have.
pub fn warn_of_old_peer_urls(diagnosis: &ClusterDiagnosis<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    for member in diagnosis.members.iter().filter(|member| member.is_serving) {
        if let Some(urls) = &member.new_peer_urls {
            lines.push(format!(
                "{} is listed with the peer URLs {}. If its host has moved, run `member update {} --peer-urls {}`",
                member.name,
                member.peer_urls.join(","),
                quote_argument(&member.name),
                quote_argument(&urls.join(","))
            ));
        }
    }
    lines
}
