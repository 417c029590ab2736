//! The steps by hand that repair members beside a quorum.

use std::cmp::Reverse;

use etcdsh_base::units::quote_argument;
use etcdsh_client::rpc::AlarmKind;
use etcdsh_host::platform::{Platform, rancher};
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::facts::ClusterSetup;
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};
use etcdsh_observe::view::{ClusterView, PeerEvidence};

use super::quorum::{describe_force_flag, describe_foreign_disk};
use crate::actions::{ChangeAction, StopMember, predict_after};
use crate::plan::guard::check_quorum_kept;
use crate::recovery::host_advice::HostProblem;
use crate::recovery::misplaced;
use crate::recovery::planner::Members;

/// Returns true if a member may need a start or new data, and only the operator can act on its host.
pub(in crate::recovery) fn needs_steps_by_hand(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> bool {
    let Some(own) = &member.view else { return false };
    let may_be_down = member.state == MemberState::Unknown && own.evidence == PeerEvidence::None;

    (may_be_down || member.state.needs_new_data())
        && HostProblem::find(diagnosis, member).is_some_and(HostProblem::allows_login)
        && member.access_failure().is_none()
        && misplaced::suggest_for_pair(diagnosis, member).is_none()
}

/// Lists the steps for some members. All leave before the first one joins: etcd adds no member while a voter is down,
/// and a new member could copy the data of one that differs.
pub(super) fn list_member_steps(diagnosis: &ClusterDiagnosis<'_>, members: Members<'_>) -> Vec<String> {
    if members.is_empty() {
        return Vec::new();
    }

    let setup = &diagnosis.evidence.setup;
    let (members, needed) = split_by_quorum_guard(&diagnosis.evidence.view, members);
    let (mut intact, others): (Members<'_>, Members<'_>) =
        members.into_iter().partition(|member| member.state.can_start());

    let mut steps = Vec::from_iter(describe_force_flag(setup.platform));
    intact.sort_by_key(|member| Reverse(member.copy.map(DataCopy::position)));
    for member in intact {
        let start = if member.may_run() { Platform::describe_restart } else { Platform::describe_start };
        steps.push(format!("on {}, {}", member.name, setup.describe_for(&member.name, start)));
    }

    for member in &others {
        steps.extend(list_checks(diagnosis, member));
    }
    if !others.is_empty() {
        steps.extend(list_replacements(diagnosis, &others));
    }

    for member in needed {
        steps.push(format!(
            "leave {} running, because the quorum needs its vote. When the other voters are healthy, run `cluster recover --dry-run`",
            member.name
        ));
    }
    steps
}

/// Splits members into those that may all be stopped, and those whose stop the guard would refuse in a plan.
fn split_by_quorum_guard<'d>(view: &ClusterView, members: Members<'d>) -> (Members<'d>, Members<'d>) {
    // The steps run on the hosts, where it does not matter whom this host reaches.
    let mut predicted = view.clone();
    for member in view.members.iter().filter(|member| member.evidence == PeerEvidence::Linked) {
        if let Some(serving) = view.voters().find(|voter| voter.is_serving())
            && let Some(linked) = predicted.get_mut(member.member.id)
        {
            linked.status.clone_from(&serving.status);
            linked.linearizable = Some(Ok(()));
        }
    }

    members.into_iter().partition(|member| {
        let Some(own) = member.view.as_ref().and_then(|own| predicted.get(own.member.id)) else { return true };
        if !own.is_serving() || !view.accepts_writes() {
            return true;
        }

        let stop = ChangeAction::from(StopMember { id: own.member.id, name: member.name.clone() });
        let mut refusals = Vec::new();
        check_quorum_kept(&stop, &predicted, &mut refusals);
        if refusals.is_empty() {
            predicted = predict_after(&predicted, &stop);
        }
        refusals.is_empty()
    })
}

/// Lists what has to be ruled out before the data of a member are given up.
fn list_checks(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> Vec<String> {
    let setup = &diagnosis.evidence.setup;
    let host = &member.name;
    match member.state {
        MemberState::Diverged => vec![format!(
            "here, run `hash --keys`, and stop if only {host} has keys that you need: the others may have lost their data"
        )],
        MemberState::Unknown => vec![
            format!(
                "on {host}, {}. If etcd serves clients there, it is only unreachable from here: skip all steps for \
                 {host}. If it is not running, run `snapshot verify DATA_DIR` and `wal list DATA_DIR`",
                setup.describe_for(host, Platform::describe_reading_log)
            ),
            format!(
                "if that revision is above the one that `quorum` shows, or the other members may have lost their data, stop here: \
                 neither start nor replace {host}, and copy its directory. Only `cluster recover` with `hosts` compares the disks"
            ),
            format!(
                "if the data of {host} is missing, corrupt or at revision 0, or its disk {}, never start it on that disk, which could \
                 shut the other members down; go on with its other steps",
                describe_foreign_disk(diagnosis)
            ),
            format!(
                "otherwise, on {host}, {}, and skip its other steps unless the log shows that it is outdated",
                setup.describe_for(host, Platform::describe_restart)
            ),
        ],
        _ => Vec::new(),
    }
}

fn list_replacements(diagnosis: &ClusterDiagnosis<'_>, members: &[&DiagnosedMember<'_>]) -> Vec<String> {
    let view = &diagnosis.evidence.view;
    let setup = &diagnosis.evidence.setup;
    let mut steps = Vec::new();

    let not_reached = view.list_not_reached().join(" and ");
    if !not_reached.is_empty() {
        steps.push(format!(
            "leave {not_reached} running. The commands below must reach all running members: pass a URL for each with `--endpoints`, \
             such as its published port, or use a host that reaches their client URLs"
        ));
    } else if !view.has_quorum() {
        steps.push("go on only when `quorum` shows that the cluster has one".to_owned());
    }

    for member in members {
        let stop = format!("on {}, {}", member.name, setup.describe_for(&member.name, Platform::describe_stop));
        if let Platform::Rancher(product) = setup.platform {
            steps.push(format!("on {}, {}", member.name, rancher::describe_join_settings(product)));
            steps.push(stop);
        } else {
            steps.push(format!(
                "{stop} and `mv DATA_DIR/member DATA_DIR/member.old`; keep that, as it may have writes of its own"
            ));
        }
    }

    // The alarm can name a member whose data are right.
    let has_alarm = view.alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt);
    let allow = if has_alarm { " --allow corrupt_alarm" } else { "" };
    for member in members.iter().filter(|member| member.view.is_some()) {
        steps.push(format!("here, run `member remove {}{allow}`", quote_argument(&member.name)));
    }
    if view.voters().count() > members.iter().filter(|member| member.is_voter()).count() + 1 {
        steps.push(
            "here, run `hash`, and stop if the members differ, because a new member copies the leader's data"
                .to_owned(),
        );
    }

    for member in members {
        steps.extend(list_join_steps(setup, member));
    }
    if has_alarm {
        steps.push(
            "here, run `cluster recover`, which disarms the CORRUPT alarm if the members have the same data".to_owned(),
        );
    }
    steps
}

fn list_join_steps(setup: &ClusterSetup, member: &DiagnosedMember<'_>) -> Vec<String> {
    let start = format!("on {}, {}", member.name, setup.describe_for(&member.name, Platform::describe_join));
    if let Platform::Rancher(_) = setup.platform {
        return vec![start];
    }

    let name = if member.is_unstarted() { "NAME".to_owned() } else { quote_argument(&member.name) };
    let urls = quote_argument(&member.details.join_urls.as_ref().unwrap_or(&member.peer_urls).join(","));
    let mut steps = vec![format!("here, run `member add {name} --peer-urls {urls}`"), start];
    if member.is_voter() {
        steps.push(format!("here, run `member promote {name}`, again if it is still catching up"));
    }
    steps
}

#[cfg(test)]
mod tests {
    use etcdsh_base::id::MemberId;
    use etcdsh_observe::fixtures::{CLUSTER_ID, build_voters};
    use etcdsh_observe::state::facts::RecoveryFacts;
    use etcdsh_observe::state::inference::infer_observed;
    use etcdsh_observe::state::states::DataChoice;

    use super::*;

    #[rstest::rstest]
    #[case::down(PeerEvidence::None, 0)]
    #[case::unseen(PeerEvidence::Possible, 0)]
    #[case::connected(PeerEvidence::Linked, 1)]
    fn steps_stop_no_voter_that_the_quorum_needs(#[case] third: PeerEvidence, #[case] expected: usize) {
        let mut view = ClusterView::unconfirmed(CLUSTER_ID, build_voters(3)).predict_without(MemberId(3));
        view.confirmed = true;
        view.get_mut(MemberId(3)).unwrap().evidence = third;
        let facts = RecoveryFacts {
            view,
            hosts: Vec::new(),
            profile: Default::default(),
            lineage: Default::default(),
            peer_ports: Default::default(),
            probes: Default::default(),
        };
        let evidence = infer_observed(&facts, None);
        let diagnosis = ClusterDiagnosis::new(&evidence, DataChoice::default());

        let (stopped, _) = split_by_quorum_guard(&evidence.view, diagnosis.members.iter().take(2).collect());
        assert_eq!(stopped.len(), expected);
    }
}
