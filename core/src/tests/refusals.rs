//! Refusals with codes of their own, each in the state that causes it.

use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::units::ByteSize;
use etcdsh_change::actions::check_space::refuse_full_database;
use etcdsh_change::actions::{
    AddMember, ArchiveData, DefragmentMember, EnableDowngrade, RemoveMember, RestartMember, StartMember, StopMember,
};
use etcdsh_change::plan::guard::{approve_plan, check_action};
use etcdsh_change::{ChangeAction, ChangePlan, ClusterChange};
use etcdsh_client::rpc::{Alarm, AlarmKind};
use etcdsh_host::{DataOwner, HostProcessState};
use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view, build_voters};
use etcdsh_observe::refusal::StepRefusal;
use etcdsh_observe::view::{ClusterView, HostAccess, HostObservation, MemberView};

use super::views::{args, data_of, host, readded_member, step_words, url, view, with_second_member};
use crate::ops::member::replace::{Args, MemberReplace};
use crate::ops::member::{self, MemberRemove};
use crate::ops::space::{Args as Space, SpaceRecover};

fn healthy() -> Vec<MemberView> {
    build_voters(3)
}

fn format_refusals(refusals: &[StepRefusal]) -> String {
    let lines = refusals.iter().map(|r| format!("{}: {}\n  remedy: {}\n", r.code.word(), r.message, r.remedy));
    lines.collect()
}

fn with_alarm(mut view: ClusterView, id: u64, kind: AlarmKind) -> ClusterView {
    view.alarms = vec![Alarm { member_id: MemberId(id), kind }];
    view
}

#[test]
fn process_and_data_must_belong_to_the_member() {
    let restart = ChangeAction::from(RestartMember::new(MemberId(2), "infra2"));
    let start = ChangeAction::from(StartMember { name: "infra2".to_owned(), peer_urls: vec![url(2)] });
    let stopped = |data| {
        with_second_member(
            Some(build_member(2, TestMemberState::Down, false, Some(1), 0)),
            host(2, HostProcessState::Stopped, data),
        )
    };
    let swapped = view(healthy(), vec![host(2, HostProcessState::Running, data_of(3))]);
    let stop = ChangeAction::from(StopMember { id: MemberId(2), name: "infra2".to_owned() });
    let stray = ChangeAction::from(StopMember { id: MemberId(0), name: "infra2".to_owned() });
    let archive = ChangeAction::from(ArchiveData { name: "infra2".to_owned(), id: None, other_cluster: None });
    let unknown = || DataOwner::Unknown("there are files, and none of them is a WAL file".to_owned());
    let calling = |called: Option<&str>, data| {
        let mut seen = host(2, HostProcessState::Running, data);
        seen.view.configured_name = called.map(str::to_owned);
        view(healthy(), vec![seen])
    };
    let foreign = || DataOwner::Member { member: MemberId(2), cluster: ClusterId(7) };
    let cases = [
        // The profile names the hosts of another cluster.
        (view(healthy(), vec![host(2, HostProcessState::Running, foreign())]), &restart),
        (view(healthy(), vec![host(2, HostProcessState::Running, foreign())]), &stop),
        (stopped(foreign()), &restart),
        (with_second_member(None, host(2, HostProcessState::Stopped, foreign())), &start),
        // The profile names the host of another member.
        (swapped, &restart),
        // The data directory does not identify the member, and the process has another name or none.
        (calling(Some("infra3"), unknown()), &restart),
        (calling(None, unknown()), &stop),
        (calling(None, DataOwner::None), &stop),
        // The process has the right name, or belongs to a removed member.
        (calling(Some("infra2"), unknown()), &stop),
        (calling(None, data_of(9)), &stop),
        // The expected member was unknown, and the process belongs to a current member.
        (calling(None, data_of(3)), &stray),
        // The data of a current member is not archived.
        (with_second_member(None, host(2, HostProcessState::Stopped, data_of(3))), &archive),
        // The member has started before, but its data directory contains no etcd data.
        (stopped(DataOwner::None), &restart),
        (stopped(DataOwner::None), &start),
        // The member serves, or has its data, or the state of its data is unknown.
        (view(healthy(), vec![host(2, HostProcessState::Running, DataOwner::None)]), &restart),
        (stopped(data_of(2)), &start),
        (stopped(DataOwner::Unknown("x".to_owned())), &start),
    ];
    let all = cases.map(|(view, action)| format_refusals(&check_action(action, &view))).join("--\n");
    insta::assert_snapshot!(all, @"
    data_in_use: the data directory of infra2 belongs to another cluster, 7
      remedy: check the host, the data directory and the endpoints in the profile. If they are correct, the member has bootstrapped a separate cluster: replacing it with `--allow data_in_use` archives that data
    --
    data_in_use: the data directory of infra2 belongs to another cluster, 7
      remedy: check the host, the data directory and the endpoints in the profile. If they are correct, the member has bootstrapped a separate cluster: replacing it with `--allow data_in_use` archives that data
    --
    data_in_use: the data directory of infra2 belongs to another cluster, 7
      remedy: check the host, the data directory and the endpoints in the profile. If they are correct, the member has bootstrapped a separate cluster: replacing it with `--allow data_in_use` archives that data
    --
    data_in_use: the data directory of infra2 belongs to another cluster, 7
      remedy: check the host, the data directory and the endpoints in the profile. If they are correct, the member has bootstrapped a separate cluster: replacing it with `--allow data_in_use` archives that data
    --
    data_in_use: the host of infra2 runs the member infra3 (3), not 2
      remedy: correct the host and directories in the profile; if the member was replaced in the meantime, run the command again
    --
    data_in_use: etcd on the host of infra2 runs with the member name infra3
      remedy: correct the host and directories in the profile; if the member was replaced in the meantime, run the command again
    --
    data_in_use: cannot identify the process on the host of infra2: there are files, and none of them is a WAL file
      remedy: correct the host and directories in the profile; if the member was replaced in the meantime, run the command again
    --
    data_in_use: cannot identify the process on the host of infra2: the data directory in the profile contains no etcd data
      remedy: correct the host and directories in the profile; if the member was replaced in the meantime, run the command again
    --
    --
    --
    data_in_use: the host of infra2 runs the member infra3 (3), not infra2
      remedy: correct the host and directories in the profile; if the member was replaced in the meantime, run the command again
    --
    data_in_use: the data directory of infra2 belongs to infra3 (3), which is still a member of the cluster
      remedy: correct the host and data directory in the profile; the other member still needs this data
    --
    data_missing: infra2 has started before, but its data directory contains no etcd data, so it cannot rejoin
      remedy: run `cluster recover`, which gives it new data; if the member's data is in another directory, correct `data_dir` in the profile
    --
    data_missing: infra2 has started before, but its data directory contains no etcd data, so it cannot rejoin
      remedy: run `cluster recover`, which gives it new data; if the member's data is in another directory, correct `data_dir` in the profile
    --
    --
    --
    ");
}

#[test]
fn corrupt_alarm_and_downgrade_block_changes() {
    let restart = ChangeAction::from(RestartMember::new(MemberId(2), "infra2"));
    let defragment = ChangeAction::from(DefragmentMember::new(MemberId(2)));
    let mut frozen = healthy();
    frozen[1] = build_member(2, TestMemberState::Down, false, Some(1), 0);
    let mut downgraded = view(healthy(), vec![]);
    if let Some(Ok(status)) = &mut downgraded.members[0].status {
        status.downgrade_target = Some("3.5.0".to_owned());
    }
    let mut ready = downgraded.clone();
    for member in &mut ready.members {
        if let Some(Ok(status)) = &mut member.status {
            status.storage_version = Some("3.5.0".to_owned());
        }
    }
    let corrupt = |id| with_alarm(view(healthy(), vec![]), id, AlarmKind::Corrupt);
    let cases = [
        (corrupt(2), &restart),
        (corrupt(0), &restart),
        (view(frozen.clone(), vec![]), &defragment),
        // The version of one member is unknown.
        (view(frozen, vec![]), &ChangeAction::from(EnableDowngrade { version: "3.5".to_owned() })),
        (downgraded.clone(), &defragment),
        (downgraded.clone(), &ChangeAction::from(RemoveMember { id: MemberId(2) })),
        // A downgrade needs restarts, once the data is ready.
        (downgraded.clone(), &restart),
        (ready, &restart),
    ];
    let all = cases.map(|(view, action)| format_refusals(&check_action(action, &view))).join("--\n");
    insta::assert_snapshot!(all, @"
    corrupt_alarm: infra2 (2) has a CORRUPT alarm, so members have different data
      remedy: run `cluster recover`, which finds the member that differs from the majority by its hash; the alarm may name another one
    --
    corrupt_alarm: an unknown member has a CORRUPT alarm, so members have different data
      remedy: run `cluster recover`, which finds the member that differs from the majority by its hash; the alarm may name another one
    --
    not_serving: infra2 is not serving requests, so it cannot be defragmented
      remedy: make the member healthy first; `health` shows the cause
    --
    others_unhealthy: the version of infra2 is unknown, and all members must be downgraded together
      remedy: make all members healthy first; `health` shows the cause
    --
    version_skew: a downgrade to 3.5 is in progress
      remedy: finish the downgrade, or cancel it with `downgrade cancel`
    --
    version_skew: a downgrade to 3.5 is in progress
      remedy: finish the downgrade, or cancel it with `downgrade cancel`
    --
    version_skew: the data of infra1, infra2, infra3 may not be ready for etcd 3.5 yet; do not restart members with that version until it is
      remedy: wait until `downgrade status` shows that the downgrade is ready
    --
    ");
}

fn refuse_replacement(view: &ClusterView, args: Args) -> String {
    let plan = MemberReplace::plan(view, args.into()).unwrap();
    approve_plan(plan, view, &[]).err().map(|refused| format_refusals(&refused.refusals)).unwrap_or_default()
}

#[test]
fn replace_refuses_learners_unknown_members_and_unknown_processes() {
    let mut standing = healthy();
    standing.push(build_member(4, TestMemberState::Healthy, true, Some(1), 0));
    let learner = view(standing, (1..=4).map(|id| host(id, HostProcessState::Running, data_of(id))).collect());
    // The run stopped before it removed the member, and is resumed after the member has moved.
    let mut moved = view(healthy(), vec![host(9, HostProcessState::Stopped, DataOwner::None)]);
    let by_id = || Args { name: Some("infra9".to_owned()), peer_urls: vec![url(9)], ..args("dead") };
    let not_removed = refuse_replacement(&moved, by_id());
    moved.inputs.removed = vec![MemberId(0xdead)];
    let lost_host =
        HostObservation { ..host(2, HostProcessState::Unknown, DataOwner::Unknown("ssh said no".to_owned())) };
    let mut gone = with_second_member(Some(build_member(2, TestMemberState::Down, false, Some(1), 0)), lost_host);
    let HostAccess::Drivers(hosts) = &mut gone.hosting else { unreachable!() };
    hosts.push(HostObservation { peer_urls: None, ..host(4, HostProcessState::Stopped, DataOwner::None) });
    let elsewhere = Args { name: Some("infra4".to_owned()), peer_urls: vec![url(4)], ..args("infra2") };
    let all = [
        refuse_replacement(&learner, args("infra4")),
        not_removed,
        refuse_replacement(&moved, by_id()),
        refuse_replacement(&gone, elsewhere),
    ];
    insta::assert_snapshot!(all.join("--\n"), @"
    not_a_voter: infra4 (4) is a learner, but its replacement would be a voter; that would result in 4 voters, which tolerate no more failures than 3
      remedy: to replace the learner with another learner, use `member remove` and `member add`. To make the learner a voter, use `member promote`
    --
    not_a_member: dead is not a member; adding it would result in 4 voters, which tolerate no more failures than 3
      remedy: check the name with `member list`. To resume an interrupted replacement, use `change resume`. To add a member, use `member add`
    --
    --
    process_unknown: cannot determine whether the process of infra2 is running: ssh said no
      remedy: make the member's host reachable, or make sure that the process is stopped and pass `--allow process_unknown`
    ");
}

/// The case of etcd issues 10254, 20269 and 21178 in a resumed run, which has the ID of the removed member.
#[test]
fn resumed_replace_removes_a_new_member_without_data() {
    let journalled = || Args { name: Some("infra2".to_owned()), peer_urls: vec![url(2)], ..args("2") };
    let all =
        "save_snapshot stop_member remove_member add_member start_member promote_member compare_hashes await_healthy";
    for learner in [true, false] {
        let lost = with_second_member(
            Some(readded_member(7, TestMemberState::Down, learner)),
            host(2, HostProcessState::Stopped, DataOwner::None),
        );
        assert_eq!(step_words(&MemberReplace::plan(&lost, journalled().into()).unwrap()), all);
        let old = with_second_member(
            Some(readded_member(7, TestMemberState::Down, learner)),
            host(2, HostProcessState::Stopped, data_of(2)),
        );
        let all = all.replace("add_member", "set_data_aside add_member");
        assert_eq!(step_words(&MemberReplace::plan(&old, journalled().into()).unwrap()), all);
        let own = with_second_member(
            Some(readded_member(7, TestMemberState::Down, learner)),
            host(2, HostProcessState::Stopped, data_of(7)),
        );
        assert!(!step_words(&MemberReplace::plan(&own, journalled().into()).unwrap()).contains("remove_member"));
    }
}

#[test]
fn only_member_can_move() {
    let hosts =
        vec![host(1, HostProcessState::Running, data_of(1)), host(4, HostProcessState::Stopped, DataOwner::None)];
    let one = view(vec![build_member(1, TestMemberState::Healthy, false, Some(1), 0)], hosts);
    let moves = Args { name: Some("infra4".to_owned()), peer_urls: vec![url(4)], ..args("infra1") };
    let plan = MemberReplace::plan(&one, moves.into()).unwrap();
    let all =
        "save_snapshot add_member start_member promote_member remove_member stop_member compare_hashes await_healthy";
    assert_eq!(step_words(&plan), all);
    assert_eq!(approve_plan(plan, &one, &[]).map(drop).map_err(|refused| format_refusals(&refused.refusals)), Ok(()));
}

#[test]
fn alarms_are_disarmed_with_their_member() {
    let view = with_alarm(view(healthy(), vec![]), 2, AlarmKind::NoSpace);
    let plan = MemberRemove::plan(
        &view,
        member::MemberRemoveArgs { member: args("infra2").member, if_exists: false, retire: false }.into(),
    )
    .unwrap();
    assert_eq!(step_words(&plan), "remove_member disarm_alarm");
    // An alarm of an unknown member does not end with the removal of another one.
    let zero = with_alarm(
        with_second_member(
            Some(build_member(2, TestMemberState::Down, false, Some(1), 0)),
            host(2, HostProcessState::Stopped, data_of(2)),
        ),
        0,
        AlarmKind::Corrupt,
    );
    assert!(!step_words(&MemberReplace::plan(&zero, args("infra2").into()).unwrap()).contains("disarm_alarm"));
}

/// Three members with these database sizes and quotas.
fn sized(sizes: [Option<(i64, Option<i64>)>; 3]) -> ClusterView {
    let mut members = healthy();
    for (member, size) in members.iter_mut().zip(sizes) {
        match (&mut member.status, size) {
            (Some(Ok(status)), Some((size, quota))) => (status.db_size, status.db_quota) = (size, quota),
            (status, _) => *status = self::build_member(9, TestMemberState::Down, false, None, 0).status,
        }
    }
    view(members, vec![])
}

#[test]
fn unknown_size_or_quota_is_refused() {
    let room = Some((10, Some(100)));
    let cases = [sized([room, room, room]), sized([room, None, room]), sized([room, Some((99, None)), room])];
    let all = cases
        .map(|view| refuse_full_database(&view, None).map_or_else(String::new, |refusal| format_refusals(&[refusal])))
        .join("--\n");
    insta::assert_snapshot!(all, @"
    --
    space_not_free: cannot determine the free database space: no response from infra2
      remedy: bring the members back online first; `health` shows the cause
    --
    space_not_free: cannot determine the free database space: no quota is reported by infra2
      remedy: pass `--quota` with the value of the members' --quota-backend-bytes, which is 2 GiB by default
    ");
    assert!(refuse_full_database(&sized([room, Some((99, None)), room]), Some(1000)).is_none());
}

#[test]
fn space_that_cannot_be_freed_is_refused() {
    let mut values = sized([Some((95, Some(100))); 3]);
    values.inputs.live = Some(91);
    let mut learner = sized([Some((95, Some(100))); 3]);
    learner.members[2].member.is_learner = true;
    let planned = |view: &ClusterView| {
        let plan = SpaceRecover::plan(
            view,
            Space {
                keep: 0,
                quota: None::<ByteSize>,
                snapshot: None,
                allow_plaintext: false,
                revision: None,
                at: None,
            }
            .into(),
        )
        .unwrap();
        approve_plan(plan, view, &[]).err().map(|refused| format_refusals(&refused.refusals)).unwrap_or_default()
    };
    insta::assert_snapshot!([planned(&values), planned(&learner)].join("--\n"), @"
    space_not_free: the current values alone use 91 B of a quota of 100 B
      remedy: delete keys, or on all members, set `--quota-backend-bytes=1048576` in the command that starts etcd, and restart one member at a time; then run the command again
    --
    space_not_free: the database of learner infra3 is full, and etcd does not defragment learners
      remedy: promote the learner first, or remove it and add it again after the recovery
    quorum_at_risk: defragmenting the member would leave 1 of 2 voters healthy, but a quorum requires 2
      remedy: the cluster cannot tolerate any failure; add a voter first, with `member add` and `member promote`
    ");
    values.inputs.live = Some(80);
    assert_eq!(planned(&values), "");
}

#[test]
fn second_learner_is_refused() {
    let mut members = healthy();
    members.push(build_member(4, TestMemberState::Healthy, true, Some(1), 0));
    let add = ChangeAction::from(AddMember { name: "infra5".to_owned(), peer_urls: vec![url(5)], learner: true });
    insta::assert_snapshot!(format_refusals(&check_action(&add, &view(members, vec![]))), @"
    server_would_refuse: etcd would reject the request: etcdserver: too many learner members in cluster
      remedy: promote the existing learner with `member promote infra4`, or remove it with `member remove infra4`; if every member runs with a higher --max-learners (since 3.6), pass `--allow server_would_refuse`
    ");
}

/// The check is in another crate, where `cfg(test)` is off during these tests.
#[test]
#[should_panic(expected = "last_voter lacks lease grant")]
fn refusal_that_completion_lacks_fails_a_test() {
    let view = build_view(build_voters(1));
    let plan = ChangePlan::new("lease grant", &view).with_step(RemoveMember { id: MemberId(1) }, "");
    let _ = approve_plan(plan, &view, &[]);
}
