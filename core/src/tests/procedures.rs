//! Plans of long changes, from every state in which they can start or resume. These tests need no cluster.

use etcdsh_base::error::{Error, ErrorInfo};
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::member::MemberRef;
use etcdsh_base::test_errors::format_errors;
use etcdsh_base::units::ElapsedTime;
use etcdsh_change::actions::{
    ArchiveData, DefragmentMember, DisarmAlarm, EnableDowngrade, MemberSelector, PromoteMember, RestartMember,
    StartMember,
};
use etcdsh_change::plan::guard::{approve_plan, check_action};
use etcdsh_change::{ChangeAction, ClusterChange};
use etcdsh_client::rpc::{Alarm, AlarmKind};
use etcdsh_host::{DataOwner, HostProcessState};
use etcdsh_observe::fixtures::{TestMemberState, build_member, build_voters};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::{ClusterView, HostAccess, HostObservation, MemberView};

use super::views::{args, data_of, host, readded_member, step_words, url, view, with_second_member};
use crate::ops::member::replace::{Args, MemberReplace};
use crate::ops::member::start::MemberStart;
use crate::ops::member::target::MemberStepArgs;
use crate::ops::rolling_restart::{self, RollingRestart};

fn plan_words(view: &ClusterView, args: Args) -> String {
    MemberReplace::plan(view, args.into()).map_or_else(|error| error.code().to_owned(), |plan| step_words(&plan))
}

const FINISH: &str = "compare_hashes await_healthy";

#[test]
fn stopped_member_is_removed_before_its_replacement_is_added() {
    let view = with_second_member(
        Some(build_member(2, TestMemberState::Down, false, Some(1), 0)),
        host(2, HostProcessState::Stopped, data_of(2)),
    );
    let all = format!(
        "save_snapshot stop_member remove_member set_data_aside add_member start_member promote_member {FINISH}"
    );
    assert_eq!(plan_words(&view, args("infra2")), all);
    let plan = MemberReplace::plan(&view, args("infra2").into()).unwrap();
    assert!(approve_plan(plan.clone(), &view, &[]).is_ok());
    // A resumed run needs these arguments once the member is removed from the list.
    let again = |name: &str| plan.resume_args.get(name).cloned();
    assert_eq!(again("member").unwrap().as_text(), Some("2"));
    assert_eq!(again("name").unwrap().as_text(), Some("infra2"));
}

/// All states in which a replacement can be interrupted. It is resumed by name from another host, and with the
/// arguments in the journal.
#[test]
fn remaining_steps_follow_from_member_list_and_data() {
    let journalled = || Args {
        member: MemberRef("2".to_owned()),
        name: Some("infra2".to_owned()),
        peer_urls: vec![url(2)],
        snapshot: None,
        allow_plaintext: false,
        host: None,
        retire: false,
    };
    let rest = |steps: &str| format!("save_snapshot {steps}{}{FINISH}", if steps.is_empty() { "" } else { " " });
    let cases = [
        (
            "removed",
            with_second_member(None, host(2, HostProcessState::Stopped, data_of(2))),
            "set_data_aside add_member start_member promote_member",
        ),
        (
            "data archived",
            with_second_member(None, host(2, HostProcessState::Stopped, DataOwner::None)),
            "add_member start_member promote_member",
        ),
        (
            "added",
            with_second_member(
                Some(readded_member(7, TestMemberState::Unstarted, true)),
                host(2, HostProcessState::Stopped, DataOwner::None),
            ),
            "start_member promote_member",
        ),
        (
            "started, but exited before it published its name",
            with_second_member(
                Some(readded_member(7, TestMemberState::Unstarted, true)),
                host(2, HostProcessState::Stopped, data_of(7)),
            ),
            "start_member promote_member",
        ),
        (
            "added by hand, over old data",
            with_second_member(
                Some(readded_member(7, TestMemberState::Unstarted, true)),
                host(2, HostProcessState::Stopped, data_of(2)),
            ),
            "set_data_aside start_member promote_member",
        ),
        (
            "removed, and started again by its service manager",
            with_second_member(None, host(2, HostProcessState::Running, data_of(2))),
            "stop_member set_data_aside add_member start_member promote_member",
        ),
        (
            "joined",
            with_second_member(
                Some(readded_member(7, TestMemberState::Healthy, true)),
                host(2, HostProcessState::Running, data_of(7)),
            ),
            "promote_member",
        ),
    ];
    for (state, view, left) in cases {
        assert_eq!(plan_words(&view, args("infra2")), rest(left), "{state}, by name");
        assert_eq!(plan_words(&view, journalled()), rest(left), "{state}, by its journal");
    }
    // The journal identifies the new voter; by name it is a healthy member like any other.
    let voted = with_second_member(
        Some(readded_member(7, TestMemberState::Healthy, false)),
        host(2, HostProcessState::Running, data_of(7)),
    );
    assert_eq!(plan_words(&voted, journalled()), rest(""));
    let plan = MemberReplace::plan(&voted, args("infra2").into()).unwrap();
    let refused = approve_plan(plan.clone(), &voted, &[]).unwrap_err();
    assert_eq!(refused.code(), "member_healthy");
    assert!(approve_plan(plan, &voted, &[RefusalCode::MemberHealthy]).is_ok());
    insta::assert_snapshot!(format_errors([Error::from(refused)]), @"
    member_healthy: member replace was refused: infra2 (7) is healthy: its data was not compared with the other members; run `hash` to compare it
      help: run `health` and `hash` to find the member to replace. To override, pass `--allow member_healthy`
    ");
}

#[test]
fn only_a_learner_that_the_plan_adds_gets_a_join_wal() {
    use HostProcessState::{Running, Stopped};
    let join = "add_member write_join_wal ";
    let no_wal = || DataOwner::Unknown("it has no WAL".to_owned());
    let cases = [
        (None, host(2, Stopped, DataOwner::None), join.to_owned()),
        (Some(TestMemberState::Unstarted), host(2, Stopped, data_of(7)), String::new()),
        (Some(TestMemberState::Unstarted), host(2, Stopped, DataOwner::None), format!("remove_member {join}")),
        (
            Some(TestMemberState::Unstarted),
            host(2, Running, DataOwner::None),
            format!("stop_member remove_member {join}"),
        ),
        (
            Some(TestMemberState::Unstarted),
            host(2, Stopped, data_of(2)),
            format!("remove_member set_data_aside {join}"),
        ),
        (Some(TestMemberState::Down), host(2, Stopped, no_wal()), format!("remove_member set_data_aside {join}")),
    ];
    for (state, host, steps) in cases {
        let learner = state.map(|state| readded_member(7, state, true));
        let view = with_second_member(learner, HostObservation { joins_by_wal: true, ..host });
        let plan = MemberReplace::plan(&view, Args { name: Some("infra2".to_owned()), ..args("2") }.into()).unwrap();
        assert_eq!(step_words(&plan), format!("save_snapshot {steps}start_member promote_member {FINISH}"));
        approve_plan(plan, &view, &[]).unwrap();
    }
}

#[test]
fn start_with_a_join_wal_removes_only_the_unstarted_learner_of_its_host() {
    let build_view = |member: MemberView| {
        let empty = host(2, HostProcessState::Stopped, DataOwner::None);
        with_second_member(Some(member), HostObservation { joins_by_wal: true, ..empty })
    };
    let plan_start =
        |view: &ClusterView| MemberStart::plan(view, MemberStepArgs { member: MemberRef("infra2".to_owned()) }.into());

    let mut learner = readded_member(7, TestMemberState::Unstarted, true);
    let view = build_view(learner.clone());
    let plan = plan_start(&view).unwrap();
    let removal = plan.steps[0].clone();
    assert_eq!((removal.action.word(), removal.action.target_member()), ("remove_member", Some(MemberId(7))));

    let approved = approve_plan(plan, &view, &[RefusalCode::StalePlan]).unwrap();
    approved.check_step_again(&removal, &view).unwrap();

    for (state, is_learner) in
        [(TestMemberState::Down, true), (TestMemberState::Down, false), (TestMemberState::Unstarted, false)]
    {
        let changed = build_view(readded_member(7, state, is_learner));
        let refused = approved.check_step_again(&removal, &changed).unwrap_err();
        assert_eq!(Error::from(refused).code(), "stale_plan");
        assert!(!plan_start(&changed).is_ok_and(|plan| step_words(&plan).contains("remove_member")));
    }

    learner.member.peer_urls = vec![url(4)];
    assert_eq!(plan_start(&build_view(learner)).unwrap_err().code(), "member_not_found");
}

/// The case of etcd issues 10254, 20269 and 21178: a member that has joined and lost its data never starts again under
/// its ID.
#[test]
fn new_member_without_data_is_removed_and_added_again() {
    let lost = with_second_member(
        Some(readded_member(7, TestMemberState::Down, true)),
        host(2, HostProcessState::Stopped, DataOwner::None),
    );
    let all = format!("save_snapshot stop_member remove_member add_member start_member promote_member {FINISH}");
    assert_eq!(plan_words(&lost, args("infra2")), all);
    // The data of a current member is never archived.
    let archive =
        ChangeAction::from(ArchiveData { name: "infra2".to_owned(), id: Some(MemberId(7)), other_cluster: None });
    let codes =
        |view: &ClusterView| check_action(&archive, view).into_iter().map(|refusal| refusal.code).collect::<Vec<_>>();
    let started = with_second_member(
        Some(readded_member(7, TestMemberState::Unstarted, true)),
        host(2, HostProcessState::Stopped, data_of(7)),
    );
    assert_eq!(codes(&started), [RefusalCode::DataInUse]);
}

#[test]
fn moving_member_is_removed_after_the_new_one_is_promoted() {
    let mut moving = with_second_member(
        Some(build_member(2, TestMemberState::Healthy, false, Some(1), 0)),
        host(2, HostProcessState::Running, data_of(2)),
    );
    let HostAccess::Drivers(hosts) = &mut moving.hosting else { unreachable!() };
    hosts.push(HostObservation { peer_urls: None, ..host(4, HostProcessState::Stopped, DataOwner::None) });
    let moves = || Args { name: Some("infra4".to_owned()), peer_urls: vec![url(4)], ..args("infra2") };
    let all = format!("save_snapshot add_member start_member promote_member stop_member remove_member {FINISH}");
    assert_eq!(plan_words(&moving, moves()), all);
    // With the same name it must be removed first, because a start configuration cannot have two members with one name.
    let same_name = || Args { name: None, ..moves() };
    let rest = format!("remove_member set_data_aside add_member start_member promote_member {FINISH}");
    assert_eq!(plan_words(&moving, same_name()), format!("save_snapshot stop_member {rest}"));
    let by_closure = ClusterView { hosting: HostAccess::Closure, ..moving.clone() };
    assert_eq!(plan_words(&by_closure, same_name()), format!("save_snapshot stop_member {rest}"));
    // The driver leads to another host, so the old process cannot be stopped.
    let there = with_second_member(
        Some(build_member(2, TestMemberState::Healthy, false, Some(1), 0)),
        host(2, HostProcessState::Stopped, data_of(0xdead)),
    );
    assert_eq!(plan_words(&there, same_name()), format!("save_snapshot {rest}"));
    // A new name on the same host: both names lead to one process.
    let renamed = Args { peer_urls: vec![], ..moves() };
    let HostAccess::Drivers(hosts) = &mut moving.hosting else { unreachable!() };
    hosts.retain(|host| host.view.name != "infra4");
    hosts.push(HostObservation { peer_urls: None, ..host(4, HostProcessState::Running, data_of(2)) });
    assert_eq!(plan_words(&moving, renamed.clone()), format!("save_snapshot stop_member {rest}"));
    let plan = MemberReplace::plan(&moving, renamed.into()).unwrap();
    approve_plan(plan, &moving, &[RefusalCode::MemberHealthy]).unwrap();
    let HostAccess::Drivers(hosts) = &mut moving.hosting else { unreachable!() };
    hosts.retain(|host| host.view.name != "infra4");
    hosts.push(HostObservation { peer_urls: None, ..host(4, HostProcessState::Stopped, DataOwner::None) });
    // The leader transfers leadership before it is removed.
    let leader = Args { name: Some("infra4".to_owned()), peer_urls: vec![url(4)], ..args("infra1") };
    let all =
        format!("save_snapshot add_member start_member promote_member move_leader stop_member remove_member {FINISH}");
    assert_eq!(plan_words(&moving, leader), all);
}

#[test]
fn alarms_of_removed_members_are_disarmed() {
    let mut down = with_second_member(
        Some(build_member(2, TestMemberState::Down, false, Some(1), 0)),
        host(2, HostProcessState::Stopped, data_of(2)),
    );
    down.alarms = vec![
        Alarm { member_id: MemberId(2), kind: AlarmKind::Corrupt },
        Alarm { member_id: MemberId(3), kind: AlarmKind::NoSpace },
        Alarm { member_id: MemberId(0xdead), kind: AlarmKind::NoSpace },
    ];
    let plan = MemberReplace::plan(&down, args("infra2").into()).unwrap();
    let disarmed = plan.steps.iter().filter_map(|step| match step.action {
        ChangeAction::DisarmAlarm(DisarmAlarm { id, kind }) => Some((id.0, kind)),
        _ => None,
    });
    assert_eq!(disarmed.collect::<Vec<_>>(), [(2, AlarmKind::Corrupt), (0xdead, AlarmKind::NoSpace)]);
}

#[test]
fn change_without_host_access_is_refused() {
    let members = vec![
        build_member(1, TestMemberState::Healthy, false, Some(1), 0),
        build_member(2, TestMemberState::Down, false, Some(1), 0),
    ];
    let without_hosts = view(members, vec![]);
    let plan = |args: Args| MemberReplace::plan(&without_hosts, args.into()).map(drop).unwrap_err();
    let restart = rolling_restart::Args {
        allow_empty: false,
        if_changed: false,
        restart: None,
        members: None,
        settle: ElapsedTime(0),
        expect_version: None,
        before: None,
        while_stopped: None,
        after: None,
        reboot: false,
    };
    let wrong = rolling_restart::Args { members: Some(vec![MemberRef("infra9".to_owned())]), ..restart.clone() };
    let mut unstarted = without_hosts.clone();
    unstarted.members.push(build_member(7, TestMemberState::Unstarted, true, Some(1), 0));
    let nameless = MemberReplace::plan(&unstarted, args("7").into()).map(drop).unwrap_err();
    let errors = [
        plan(args("infra2")),
        plan(args("infra5")),
        nameless,
        RollingRestart::plan(&without_hosts, restart.clone()).map(drop).unwrap_err(),
        RollingRestart::plan(&without_hosts, wrong).map(drop).unwrap_err(),
        RollingRestart::plan(&view(vec![build_member(7, TestMemberState::Unstarted, true, None, 0)], vec![]), restart)
            .map(drop)
            .unwrap_err(),
    ];
    insta::assert_snapshot!(format_errors(errors), @r#"
    no_host: no host driver is configured for infra2
      help: write `hosts` with `profile init`, or, for a rolling restart or a replacement, pass a closure that stops and starts the member. The `hosts` of a default profile apply only to its own endpoints; for other endpoints, name the profile with `--profile`. For a host that is no member yet, see docs/guides/members.md
    member_not_found (member): no member is named "infra5"; the members are infra1 (1), infra2 (2)
      help: specify a member by name, hex ID or URL; if an interrupted replacement already removed the member, pass `--name` and `--peer-urls`
    invalid_argument (name): the argument name is required, because 7 has never started and has no name
      help: pass the name of the new member with `--name`
    no_host: no host driver is configured for infra2
      help: write `hosts` with `profile init`, or, for a rolling restart or a replacement, pass a closure that stops and starts the member. The `hosts` of a default profile apply only to its own endpoints; for other endpoints, name the profile with `--profile`. For a host that is no member yet, see docs/guides/members.md
    member_not_found (members): no member is named "infra9"; the members are infra1 (1), infra2 (2)
      help: specify a member by name, hex ID or URL
    invalid_argument (members): the argument members includes no member that has started
      help: run `member list` to see which members have started
    "#);
}

#[test]
fn followers_are_restarted_before_the_leader() {
    let members = (1..=3).map(|id| build_member(id, TestMemberState::Healthy, false, Some(2), 0)).collect();
    let all = view(members, (1..=3).map(|id| host(id, HostProcessState::Running, data_of(id))).collect());
    let restart = || rolling_restart::Args {
        allow_empty: false,
        if_changed: false,
        restart: None,
        members: None,
        settle: ElapsedTime(0),
        expect_version: None,
        before: None,
        while_stopped: None,
        after: None,
        reboot: false,
    };
    let plan = RollingRestart::plan(&all, restart()).unwrap();
    let steps: Vec<String> = plan
        .steps
        .iter()
        .map(|step| format!("{} {}: {}", step.action.word(), step.action.target_label(&all), step.reason))
        .collect();
    insta::assert_snapshot!(steps.join("\n"), @"
    restart_member infra1 (1): the member is a follower, and followers come before the leader
    restart_member infra3 (3): the member is a follower, and followers come before the leader
    move_leader infra1 (1): transfer leadership to the healthy follower with the smallest lag (0 entries) before the leader goes down
    restart_member infra2 (2): the member was the leader at planning time, so it comes last
    ");
    assert!(approve_plan(plan, &all, &[]).is_ok());
    let only = rolling_restart::Args { members: Some(vec![MemberRef("infra3".to_owned())]), ..restart() };
    assert_eq!(step_words(&RollingRestart::plan(&all, only).unwrap()), "restart_member");
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of cases and their results")]
fn guards_refuse_to_take_members_down() {
    let healthy = || build_voters(3);
    let hosts = |data: DataOwner, process: HostProcessState| vec![host(2, process, data)];
    let restart = ChangeAction::from(RestartMember::new(MemberId(2), "infra2"));
    let defragment = ChangeAction::from(DefragmentMember::new(MemberId(2)));
    let archive = ChangeAction::from(ArchiveData { name: "infra2".to_owned(), id: None, other_cluster: None });
    let start = ChangeAction::from(StartMember { name: "infra2".to_owned(), peer_urls: vec![url(2)] });
    let stale = |lag: i64| {
        let mut members = healthy();
        members[2] = build_member(3, TestMemberState::Healthy, false, Some(1), lag);
        members
    };
    let version = |which: usize, text: &str, mut members: Vec<MemberView>| {
        if let Some(Ok(status)) = &mut members[which].status {
            status.version = text.to_owned();
        }
        members
    };
    let mut unhealthy = healthy();
    unhealthy[2] = build_member(3, TestMemberState::Cut, false, Some(1), 0);
    let mut learner = healthy();
    learner[1] = build_member(2, TestMemberState::Healthy, true, Some(1), 0);
    let foreign = DataOwner::Member { member: MemberId(9), cluster: ClusterId(7) };
    let cases = [
        (view(unhealthy, vec![]), restart.clone()),
        (view(stale(1001), vec![]), restart.clone()),
        (view(version(0, "3.4.23", healthy()), vec![]), restart),
        (view(version(1, "3.5.4", healthy()), vec![]), defragment.clone()),
        (view(version(1, "3.6.4", stale(1001)), vec![]), defragment.clone()),
        (view(learner, vec![]), defragment),
        (view(healthy(), hosts(data_of(9), HostProcessState::Running)), archive.clone()),
        (view(healthy(), hosts(foreign.clone(), HostProcessState::Stopped)), archive.clone()),
        (view(healthy(), hosts(data_of(2), HostProcessState::Stopped)), archive.clone()),
        (
            view(healthy(), hosts(DataOwner::Unknown("no WAL file can be read".to_owned()), HostProcessState::Stopped)),
            archive,
        ),
        (
            with_second_member(
                Some(readded_member(7, TestMemberState::Unstarted, true)),
                host(2, HostProcessState::Stopped, data_of(2)),
            ),
            start,
        ),
        (view(healthy(), vec![]), ChangeAction::from(EnableDowngrade { version: "3.4".to_owned() })),
        (
            view(version(0, "3.5.30", healthy()), vec![]),
            ChangeAction::from(EnableDowngrade { version: "3.4".to_owned() }),
        ),
    ];
    let mut text = String::new();
    for (view, action) in cases {
        text.push_str(&format!("{} {}\n", action.word(), action.target_label(&view)));
        for refusal in check_action(&action, &view) {
            text.push_str(&format!("  {}: {}\n    remedy: {}\n", refusal.code.word(), refusal.message, refusal.remedy));
        }
    }
    insta::assert_snapshot!(text, @"
    restart_member infra2 (2)
      others_unhealthy: another voter is unhealthy: infra3
        remedy: make the other voters healthy first; `doctor` shows the cause
      quorum_at_risk: the restart would leave 1 of 3 voters healthy, but a quorum requires 2
        remedy: make the other voters healthy first; `doctor` shows the cause
    restart_member infra2 (2)
      others_lagging: infra3 is 1001 log entries behind; at most 1000 are allowed before another member is taken down
        remedy: wait until the member has caught up; `status` shows its lag
    restart_member infra2 (2)
      version_skew: members run etcd 3.4 and 3.6
        remedy: etcd supports only two adjacent minor versions in a cluster; upgrade the oldest member first
    defragment infra2 (2)
      known_corruption: etcd 3.5.4 can lose entries if it exits during a defragmentation
        remedy: upgrade etcd to 3.5.6 or later first
    defragment infra2 (2)
      others_lagging: infra3 is 1001 log entries behind; at most 1000 are allowed before another member is taken down
        remedy: wait until the member has caught up; `status` shows its lag
      known_corruption: infra3 (3) is catching up, and etcd 3.6.4 can corrupt data received during a defragmentation
        remedy: wait until the member has caught up, or upgrade etcd to 3.5.23 or 3.6.5
    defragment infra2 (2)
      server_would_refuse: etcd would reject the request: etcdserver: rpc not supported for learner
        remedy: promote the learner first, or omit it
    set_data_aside infra2
      process_runs: infra2 is still running and using its data directory
        remedy: run `member stop infra2` first
    set_data_aside infra2
      data_in_use: the data directory of infra2 belongs to another cluster, 7
        remedy: check the host, the data directory and the endpoints in the profile. If they are correct, the member has bootstrapped a separate cluster: replacing it with `--allow data_in_use` archives that data
    set_data_aside infra2
      data_in_use: the data directory of infra2 belongs to infra2 (2), which is still a member of the cluster
        remedy: first remove the member that the data belongs to; a member that has started cannot rejoin without its data
    set_data_aside infra2
      data_in_use: cannot determine which member owns the data directory of infra2: no WAL file can be read
        remedy: check the member's data directory
    start_member infra2
      data_in_use: the data directory of infra2 belongs to member 2 of cluster 1
        remedy: move the existing data out of the data directory first
    enable_downgrade 3.4
      server_would_refuse: etcd 3.6.16 can only be downgraded to 3.5
        remedy: downgrade by one minor version at a time
    enable_downgrade 3.4
      server_would_refuse: downgrades require etcd 3.6 or later, but a member runs 3.5.30
        remedy: restore a snapshot that was saved by the older version; or, if no users are defined, replace the members one at a time with members that run 3.4.32 or later with --next-cluster-version-compatible, as described in https://etcd.io/docs/v3.5/downgrades/downgrade_3_5/
    ");
}

#[test]
fn member_is_found_by_peer_urls_and_labelled_by_name() {
    let who = MemberSelector::At { name: "infra2".to_owned(), peer_urls: vec![url(2)] };
    let seen = with_second_member(
        Some(readded_member(7, TestMemberState::Unstarted, true)),
        host(2, HostProcessState::Stopped, DataOwner::None),
    );
    assert_eq!(who.find_member(&seen).map(|m| m.member.id), Some(MemberId(7)));
    assert_eq!(ChangeAction::from(PromoteMember { who }).target_label(&seen), "infra2");
}
