//! `cluster recover` on the model cluster, all of whose disks have the same writes, and the journals of restores.

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::Result;
use etcdsh_base::id::{ClusterId, MemberId, Revision};
use etcdsh_base::value::Record;
use etcdsh_change::actions::restore_cluster::RestoreStep;
use etcdsh_change::engine::journal::JournalEntry;
use etcdsh_change::recovery::planner::{RecoveryRequest, plan_recovery};
use etcdsh_change::unfinished::list_unfinished;
use etcdsh_change::{ChangePlan, PlanStep};
use etcdsh_host::{DataOwner, HostProcessState};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::fixtures::CLUSTER_ID;
use etcdsh_observe::local_history::runs::{RunState, find_run};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::state::data_copy::{DataCopy, DatabaseFacts};
use etcdsh_observe::state::evidence::{ClusterEvidence, MemberEvidence, ProcessFact};
use etcdsh_observe::state::states::ClusterDiagnosis;
use etcdsh_observe::view::{ClusterView, HostAccess, HostObservation, MemberView};
use etcdsh_storage::format::wal::{LogEntry, RaftLog, WalMetadata};
use itertools::Itertools;

use super::cases::{CrashCase, REPLACE_WITHOUT_DATA};
use super::model_cluster::{ModelCluster, ModelHostAccess};
use super::{CrashPoint, ModelRun, SHAPES, create_dirs};
use crate::ops::recover::interrupted::list_joining;
use crate::tests::views::url;

pub(super) const RECOVER: CrashCase =
    CrashCase { operation: "cluster recover", plan: plan_round, args: Record::new, ..REPLACE_WITHOUT_DATA };

fn plan_round(
    view: &mut ClusterView,
    _: Record,
    resumed: Option<&ResumeState>,
    dirs: &CallerDirs,
) -> Result<(ChangePlan, Vec<RefusalCode>)> {
    let evidence = build_evidence(view);
    let joining = list_joining(resumed, &list_unfinished(dirs, view, &[]));
    let request = RecoveryRequest { joining, ..RecoveryRequest::default() };
    let diagnosis = ClusterDiagnosis::new(&evidence, request.data_choice());
    let recovery = plan_recovery(&diagnosis, &request);
    assert!(recovery.refusals.is_empty() && recovery.new_cluster.is_none(), "{recovery:?}");

    let mut plan = ChangePlan { steps: recovery.steps, ..ChangePlan::new("cluster recover", view) };
    plan.choose_snapshot_files(false, None, dirs)?;
    Ok((plan, Vec::new()))
}

fn build_evidence(view: &ClusterView) -> ClusterEvidence {
    let HostAccess::Drivers(hosts) = &view.hosting else { panic!("a recovery needs hosts") };
    let members: Vec<_> = hosts.iter().map(|host| describe_host(view, host)).collect();
    let with_data: Vec<_> = members.iter().positions(|member| member.owner.is_some()).collect();
    ClusterEvidence {
        view: view.clone(),
        comparisons: with_data.into_iter().array_combinations().map(|[one, other]| ((one, other), true)).collect(),
        comparison_failure: None,
        members,
        lineage: Default::default(),
        layout: None,
        setup: Default::default(),
        doubted: None,
    }
}

fn describe_host(view: &ClusterView, host: &HostObservation) -> MemberEvidence {
    let peer_urls = vec![url(host.view.name.trim_start_matches("infra").parse().unwrap())];
    let listed = view.find_by_peer_urls(&peer_urls);
    let owner = match host.view.data {
        DataOwner::Member { member, cluster } => Some(WalMetadata { member, cluster }),
        _ => None,
    };
    let runs = host.view.process == HostProcessState::Running;

    MemberEvidence {
        peer_urls,
        has_host: true,
        is_serving: listed.is_some_and(MemberView::is_serving),
        process: if runs { ProcessFact::Running } else { ProcessFact::Stopped },
        owner,
        disk: Ok(owner.map(build_copy)),
        ..MemberEvidence::without_host(host.view.name.clone(), listed)
    }
}

fn build_copy(owner: WalMetadata) -> DataCopy {
    let database = DatabaseFacts {
        revision: Revision(100),
        compacted: None,
        applied: 2,
        term: Some(2),
        keys: Some(1),
        is_unused: false,
        members: Vec::new(),
        removed: Vec::new(),
        version: None,
    };
    let entries = vec![LogEntry { term: 2, checksum: 1, is_write: true }; 2];
    DataCopy::new(Ok(database), RaftLog { owner: Some(owner), entries, last_term: 2, commit: 2, ..RaftLog::default() })
}

/// Returns the lines of the journal of a restore.
fn build_restore_journal(view: &ClusterView, old: ClusterId, new: ClusterId) -> Vec<String> {
    let all = || view.members.iter().map(|listed| listed.member.name.clone()).collect();
    let actions = [
        RestoreStep::CopyDataDirs { members: all() },
        RestoreStep::StopMembers { members: all() },
        RestoreStep::InstallDataDirs { members: all(), replaces: vec![old] },
        RestoreStep::StartMembers { members: all() },
    ];
    let steps = actions.map(|action| PlanStep { action: action.into(), reason: String::new() }).into();
    let plan = ChangePlan { cluster_id: new, steps, ..ChangePlan::new("restore cluster", view) };

    let mut entries = vec![JournalEntry::Plan { plan: &plan, allow: &[], resumes: None, selection: None }];
    for (number, step) in (1..).zip(&plan.steps) {
        entries.push(JournalEntry::Intent { number, step });
        entries.push(JournalEntry::Outcome { number, step, outcome: "done", detail: "", result: &None });
    }
    entries.push(JournalEntry::End { ok: true, code: None });
    entries.into_iter().map(|entry| entry.into_line().unwrap()).collect()
}

#[test]
fn crashed_restore_is_shown_until_its_members_start_and_is_open_until_another_one() {
    let (_home, dirs) = create_dirs();
    let sound = ModelCluster::new(SHAPES[0], ModelHostAccess::Drivers);
    let mut stopped = sound.clone();
    (1..=3).for_each(|id| stopped.kill_member(MemberId(id), &format!("infra{id}")));
    let is_shown = |cluster: &ModelCluster| !list_unfinished(&dirs, &cluster.observe(), &[]).is_empty();

    let lines = build_restore_journal(&sound.observe(), CLUSTER_ID, ClusterId(2));
    for count in 1..lines.len() {
        let point = CrashPoint { journals: vec![lines[..count].concat()], ..CrashPoint::new(stopped.clone()) };
        point.write_state(&dirs);
        // These are the lines from the intent of the stop to that of the start.
        assert_eq!((is_shown(&stopped), is_shown(&sound)), ((4..=8).contains(&count), false), "{count}");

        // An outage after a recovery has another cause.
        let mut point = ModelRun::execute(&RECOVER, point, Record::new(), None, &dirs).unwrap().current;
        point.write_state(&dirs);
        assert!(!is_shown(&stopped), "{count}");

        for (replaced, state) in [(ClusterId(9), RunState::Interrupted), (CLUSTER_ID, RunState::Superseded)] {
            point.journals.push(build_restore_journal(&sound.observe(), replaced, ClusterId(3)).concat());
            point.write_state(&dirs);
            assert_eq!(find_run(&dirs.state, "1").unwrap().state, state, "{count}");
        }
    }
}
