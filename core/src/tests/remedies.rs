//! The remedies of refusals, carried out on a cluster without servers: every change meets every pair of faults.

use std::collections::BTreeSet;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::id::MemberId;
use etcdsh_change::ChangeAction;
use etcdsh_change::actions::{CancelDowngrade, StopMember, predict_after};
use etcdsh_change::plan::guard::approve_after_catch_up;
use etcdsh_client::rpc::{Alarm, AlarmKind, StatusResponse};
use etcdsh_host::{DataOwner, HostProcessState};
use etcdsh_observe::call::spec::OperationEffect;
use etcdsh_observe::fixtures::{TestMemberState, build_member, build_voters};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::{MemberFailure, MemberView};
use etcdsh_observe::{ClusterView, HostAccess};

use super::crash_points::cases::plan_from_record;
use super::views::{data_of, host, view};
use crate::frontend::text_commands::TextCommand;
use crate::ops;

/// The refusals whose remedy is not carried out here, by reason.
const NOT_CARRIED_OUT: [(&str, &str); 8] = [
    (
        "they belong to recoveries, whose overrides change/recovery/tests.rs carries out",
        "data_differs histories_differ writes_missing member_unknown no_copy backup_encrypted v2_data check_failed addresses_changed",
    ),
    (
        "they belong to restores, which tests/it/restore has",
        "member_answers cluster_serves other_cluster newer_data leader_differs platform_untested",
    ),
    (
        "they need real hosts, which tests/it/hosts has",
        "disk_full unit_changed host_unreachable host_failed host_not_found host_start_configuration host_data_dir host_copy host_triggered \
         host_supervisor_down setting_invalid shutdown_scheduled no_start_at_boot own_host host_shared disk_not_mounted \
         setting_not_tuning setting_refused client_rejected",
    ),
    (
        "they come from findings, which tests/it/diagnosis/remedies.rs has",
        "peer_url_unreachable peer_cert_expired cert_name_mismatch force_new_cluster member_not_reached peer_scheme_differs \
         upgrade_blocked peer_link_down cert_invalid",
    ),
    (
        "it says what to look at, wait for or pass, and has no command that changes something",
        "last_voter learner_lagging bad_transferee peer_url_in_use name_in_use update_promotes_learner stale_plan no_snapshot \
         member_healthy others_lagging known_corruption data_in_use not_serving not_restarted process_runs process_unknown no_host \
         change_under_way",
    ),
    (
        "they need pods, which the tests of StatefulSets have",
        "claims_remain selinux_relabel runtime_untested pod_not_ready",
    ),
    ("the user has to choose a member or an address", "peer_url_local not_a_member not_a_voter"),
    (
        "they need keys, leases or users, which this cluster lacks",
        "kubernetes_access kubernetes_key unexpected_count lease_in_use own_access last_root login_unverified",
    ),
];

const CHANGES: [&str; 11] = [
    "rolling-restart",
    "rolling-restart --members infra2",
    "rolling-restart --members infra1",
    "defrag",
    "alarm disarm",
    "space recover",
    "member remove infra1",
    "member replace infra1",
    "member replace infra2",
    "member add new --peer-urls http://10.0.0.8:2380",
    "member add new --voter --peer-urls http://10.0.0.8:2380",
];

type ModelFault = fn(&mut ClusterView, u64);

const FAULTS: [(&str, ModelFault); 8] = [
    ("none", |_, _| {}),
    ("stopped", stop_member),
    ("no data", |view, id| {
        stop_member(view, id);
        set_host(view, id, HostProcessState::Stopped, DataOwner::None);
    }),
    ("corrupt", |view, id| view.alarms.push(Alarm { member_id: MemberId(id), kind: AlarmKind::Corrupt })),
    ("full", |view, id| {
        view.alarms.push(Alarm { member_id: MemberId(id), kind: AlarmKind::NoSpace });
        edit_statuses(view, |status| status.db_size = 100);
    }),
    ("learner", |view, _| add_learner(view, TestMemberState::Healthy)),
    ("lost learner", |view, _| add_learner(view, TestMemberState::Unstarted)),
    ("downgrade", |view, _| edit_statuses(view, |status| status.downgrade_target = Some("3.5.0".to_owned()))),
];

fn stop_member(view: &mut ClusterView, id: u64) {
    *view = predict_after(view, &ChangeAction::from(StopMember { id: MemberId(id), name: format!("infra{id}") }));
}

fn set_host(view: &mut ClusterView, id: u64, process: HostProcessState, data: DataOwner) {
    let HostAccess::Drivers(hosts) = &mut view.hosting else { unreachable!() };
    hosts.retain(|host| host.view.name != format!("infra{id}"));
    hosts.push(host(id, process, data));
}

fn add_learner(view: &mut ClusterView, state: TestMemberState) {
    view.members.retain(|m| !m.member.is_learner);
    view.members.push(build_member(9, state, true, Some(1), 0));
    set_host(view, 9, HostProcessState::Running, data_of(9));
}

fn edit_statuses(view: &mut ClusterView, edit: impl FnMut(&mut StatusResponse)) {
    view.members.iter_mut().filter_map(|m| m.status.as_mut()?.as_mut().ok()).for_each(edit);
}

/// Lets the running voters serve if they are a quorum, and otherwise none.
fn settle_quorum(view: &mut ClusterView) {
    edit_statuses(view, |status| status.db_quota = Some(100));
    view.confirmed = view.voters().filter_map(MemberView::known_status).count() >= view.quorum_size();
    let read = if view.confirmed { Ok(()) } else { Err(MemberFailure::without_request("no_leader", "")) };
    view.members.iter_mut().for_each(|m| m.linearizable = Some(read.clone()));
}

/// Carries out a command, and returns the cluster after it.
fn run_command(before: &ClusterView, line: &str) -> Result<ClusterView, Vec<StepRefusal>> {
    let command = TextCommand::parse(line).unwrap();
    let plan = match command.entry.unwrap().spec.name {
        "rolling-restart" => plan_from_record::<ops::rolling_restart::RollingRestart>,
        "defrag" => plan_from_record::<ops::defrag::DefragOperation>,
        "alarm disarm" => plan_from_record::<ops::alarm::AlarmDisarm>,
        "space recover" => plan_from_record::<ops::space::SpaceRecover>,
        "member add" => plan_from_record::<ops::member::MemberAdd>,
        "member promote" => plan_from_record::<ops::member::MemberPromote>,
        "member remove" => plan_from_record::<ops::member::MemberRemove>,
        "member replace" => plan_from_record::<ops::member::replace::MemberReplace>,
        "downgrade cancel" => plan_from_record::<ops::downgrade::DowngradeCancel>,
        other => panic!("add {other} to this list"),
    };
    let given = command.arguments.into_iter().map(|argument| (argument.param.name, argument.value)).collect();
    let mut view = before.clone();
    let dirs = CallerDirs::from_env("/nonexistent".into(), |_| None);
    let (plan, allow) = plan(&mut view, given, None, &dirs).unwrap_or_else(|error| panic!("{line}: {error:?}"));
    for step in &approve_after_catch_up(plan, &view, &allow).map_err(|refused| refused.refusals)?.plan().steps {
        // A restart is predicted to bring back only the member that an interrupted run took down.
        view.inputs.taken_down = step.action.target_member();
        view = predict_after(&view, &step.action);
        if step.action == ChangeAction::from(CancelDowngrade) {
            edit_statuses(&mut view, |status| status.downgrade_target = None);
        }
    }
    settle_quorum(&mut view);
    Ok(view)
}

/// Returns the commands in a remedy that change the cluster, and need neither a choice of the user nor another repair
/// first.
fn list_commands(remedy: &str) -> Vec<&str> {
    let is_whole = |line: &&str| {
        let Some(TextCommand { entry: Some(entry), arguments }) = TextCommand::parse(line) else { return false };
        let lacks_member = entry.spec.name.starts_with("member ") && arguments.is_empty();
        entry.spec.effect != OperationEffect::Reads
            && !lacks_member
            && !line.contains(char::is_uppercase)
            && !remedy.contains(&format!("{line}` (once "))
    };
    remedy.split('`').skip(1).step_by(2).filter(is_whole).collect()
}

fn count_faults(view: &ClusterView) -> usize {
    let members = view.members.iter().filter(|m| !m.is_serving() || m.member.is_learner);
    members.count() + view.alarms.len() + usize::from(view.downgrade_target().is_some())
}

#[test]
fn remedy_of_a_refusal_is_approved_and_helps() {
    let mut carried_out = BTreeSet::new();
    let mut by_recovery = BTreeSet::new();
    let mut wrong = BTreeSet::new();
    let pairs = FAULTS.iter().flat_map(|first| FAULTS.iter().map(move |second| (first, second)));
    for (voters, (first, second)) in pairs.flat_map(|pair| [(3, pair), (5, pair)]) {
        let hosts = (1..=voters).map(|id| host(id, HostProcessState::Running, data_of(id))).collect();
        let mut before = view(build_voters(voters), hosts);
        first.1(&mut before, 2);
        second.1(&mut before, 3);
        settle_quorum(&mut before);
        for refusal in CHANGES.iter().filter_map(|line| run_command(&before, line).err()).flatten() {
            for line in list_commands(&refusal.remedy) {
                // This cluster has no disks. The model of recoveries has them.
                if line.starts_with("cluster recover") {
                    by_recovery.insert(refusal.code);
                    continue;
                }
                carried_out.insert(refusal.code);
                let problem = match run_command(&before, line) {
                    Err(refusals) => refusals[0].code.word(),
                    Ok(after) if after.failure_tolerance() < before.failure_tolerance() => "worse",
                    Ok(after) if count_faults(&after) >= count_faults(&before) => "no better",
                    Ok(_) => continue,
                };
                wrong.insert(format!(
                    "{}: `{line}` is {problem} with {voters} voters, {} and {}",
                    refusal.code, first.0, second.0
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    for code in RefusalCode::ALL {
        let is_listed = NOT_CARRIED_OUT.iter().any(|(_, codes)| codes.split(' ').any(|word| word == code.word()));
        assert_ne!(carried_out.contains(code) || by_recovery.contains(code) && !is_listed, is_listed, "{code}");
    }
}
