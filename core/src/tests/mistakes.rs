//! Typical mistakes of operators, and the refusals that prevent damage. These tests need no cluster.

use etcdsh_base::error::{Error, Result};
use etcdsh_base::id::MemberId;
use etcdsh_base::test_errors::{format_errors, summarize_errors};
use etcdsh_base::units::{ByteSize, ElapsedTime};
use etcdsh_change::actions::{RemoveMember, StopMember};
use etcdsh_change::plan::guard::{approve_plan, check_action};
use etcdsh_change::{ChangeAction, ClusterChange};
use etcdsh_host::{DataOwner, HostProcessState};
use etcdsh_observe::fixtures::{TestMemberState, build_member};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::ClusterView;

use super::views::{args, data_of, host, url, with_second_member};
use crate::ops::compact::{self, CompactOperation};
use crate::ops::member::replace::{Args, MemberReplace};
use crate::ops::rolling_restart::{self, RollingRestart};
use crate::ops::space::{self, SpaceRecover};

fn replace_error(view: &ClusterView, args: Args) -> Result<()> {
    let plan = MemberReplace::plan(view, args.into())?;
    approve_plan(plan, view, &[]).map(drop).map_err(Error::from)
}

fn three_members() -> ClusterView {
    with_second_member(
        Some(build_member(2, TestMemberState::Healthy, false, Some(1), 0)),
        host(2, HostProcessState::Running, data_of(2)),
    )
}

#[test]
fn replace_refuses_wrong_names_and_peer_urls() {
    let mut view = three_members();
    let etcdsh_observe::view::HostAccess::Drivers(hosts) = &mut view.hosting else { unreachable!() };
    hosts.push(host(4, HostProcessState::Stopped, data_of(0xdead)));
    let to = |name: &str, urls: &[u64]| Args {
        name: Some(name.to_owned()),
        peer_urls: urls.iter().map(|id| url(*id)).collect(),
        ..args("infra3")
    };
    let moved_twice = args("infra4");
    let mistyped = Args { member: etcdsh_base::member::MemberRef("infr2".to_owned()), ..to("infra4", &[4]) };
    let errors = [
        replace_error(&view, to("infra4", &[1])).unwrap_err(),
        replace_error(&view, Args { name: None, ..to("", &[1]) }).unwrap_err(),
        replace_error(&view, moved_twice).unwrap_err(),
        replace_error(&view, mistyped).unwrap_err(),
        replace_error(&view, to("", &[4])).unwrap_err(),
        replace_error(&view, to("a,b=c", &[4])).unwrap_err(),
        replace_error(&view, to("../../evil", &[4])).unwrap_err(),
        replace_error(&view, to("-x", &[4])).unwrap_err(),
    ];
    insta::assert_snapshot!(format_errors(errors), @r#"
    invalid_argument (peer_urls): the argument peer_urls conflicts with the peer URLs of infra1 (1)
      help: use peer URLs that no other member has
    invalid_argument (peer_urls): the argument peer_urls conflicts with the peer URLs of infra1 (1)
      help: use peer URLs that no other member has
    not_a_member: member replace was refused: infra4 is not a member; adding it would result in 4 voters, which tolerate no more failures than 3
      help: check the name with `member list`. To resume an interrupted replacement, use `change resume`. To add a member, use `member add`. To override, pass `--allow not_a_member`
    not_a_member: member replace was refused: infr2 is not a member; adding it would result in 4 voters, which tolerate no more failures than 3
      help: check the name with `member list`. To resume an interrupted replacement, use `change resume`. To add a member, use `member add`. To override, pass `--allow not_a_member`
    invalid_argument (name): the argument name cannot be ""
      help: use a name such as infra4, without spaces, commas, equals signs, quotes or slashes
    invalid_argument (name): the argument name cannot be "a,b=c"
      help: use a name such as infra4, without spaces, commas, equals signs, quotes or slashes
    invalid_argument (name): the argument name cannot be "../../evil"
      help: use a name such as infra4, without spaces, commas, equals signs, quotes or slashes
    invalid_argument (name): the argument name cannot be "-x"
      help: use a name such as infra4, without spaces, commas, equals signs, quotes or slashes
    "#);
    // Two members have the same name, and neither is gone.
    let mut twins = three_members();
    twins.members.iter_mut().filter(|m| m.member.id == MemberId(3)).for_each(|m| m.member.name = "infra2".to_owned());
    let ambiguous = replace_error(&twins, args("infra2")).unwrap_err();
    // The replacement of an unstarted learner would be a voter, but no voter is missing.
    let mut waits = three_members();
    waits.members.push(build_member(4, TestMemberState::Unstarted, true, Some(1), 0));
    let etcdsh_observe::view::HostAccess::Drivers(hosts) = &mut waits.hosting else { unreachable!() };
    hosts.push(host(4, HostProcessState::Stopped, DataOwner::None));
    let mut grows = args("4");
    grows.name = Some("infra4".to_owned());
    let grows = replace_error(&waits, grows).unwrap_err();
    insta::assert_snapshot!(format_errors([ambiguous, grows]), @r#"
    member_ambiguous (member): several members are named "infra2": infra2 (3), infra2 (2)
      help: use the ID of the member
    not_a_voter: member replace was refused: 4 is a learner, but its replacement would be a voter; that would result in 4 voters, which tolerate no more failures than 3
      help: to replace the learner with another learner, use `member remove` and `member add`. To make the learner a voter, use `member promote`. To override, pass `--allow not_a_voter`
    "#);
    // If a member is missing, it may be the named one.
    let gone = with_second_member(None, host(2, HostProcessState::Stopped, data_of(2)));
    assert!(replace_error(&gone, args("infra2")).is_ok());
}

#[test]
fn another_members_process_is_not_stopped() {
    let view = three_members();
    let stop = |id: u64| ChangeAction::from(StopMember { id: MemberId(id), name: "infra2".to_owned() });
    assert!(check_action(&stop(2), &view).is_empty());
    let refusals = check_action(&stop(9), &view).into_iter().map(|refusal| {
        Error::from(etcdsh_change::plan::guard::PlanRefused { operation: "member replace", refusals: vec![refusal] })
    });
    insta::assert_snapshot!(format_errors(refusals), @"
    data_in_use: member replace was refused: the host of infra2 runs the member infra2 (2), not 9
      help: correct the host and directories in the profile; if the member was replaced in the meantime, run the command again. To override, pass `--allow data_in_use`
    ");
    // Old data of another member belongs to no current member.
    let old = with_second_member(
        Some(build_member(2, TestMemberState::Down, false, Some(1), 0)),
        host(2, HostProcessState::Stopped, data_of(0xdead)),
    );
    assert!(check_action(&stop(2), &old).is_empty());
    let none = with_second_member(
        Some(build_member(2, TestMemberState::Down, false, Some(1), 0)),
        host(2, HostProcessState::Stopped, DataOwner::None),
    );
    assert!(check_action(&stop(2), &none).is_empty());
}

#[test]
fn missing_quorum_is_explained() {
    let remove = ChangeAction::from(RemoveMember { id: MemberId(2) });
    let refused = |view: &ClusterView| {
        let refusals =
            check_action(&remove, view).into_iter().filter(|refusal| refusal.code == RefusalCode::NoQuorum).collect();
        Error::from(etcdsh_change::plan::guard::PlanRefused { operation: "member remove", refusals })
    };
    let unconfirmed = ClusterView { confirmed: false, ..three_members() };
    let mut down = with_second_member(
        Some(build_member(2, TestMemberState::Down, false, Some(1), 0)),
        host(2, HostProcessState::Stopped, data_of(2)),
    );
    down.members.retain(|m| m.member.id != MemberId(3));
    let mut cut = three_members();
    cut.members = (1..=3).map(|id| build_member(id, TestMemberState::Cut, false, None, 0)).collect();
    insta::assert_snapshot!(format_errors([refused(&unconfirmed), refused(&down), refused(&cut)]), @"
    no_quorum: member remove was refused: 3 of 3 voters are healthy, but no quorum confirmed the member list in time
      help: run the command again; if it is still refused, check `quorum`. To override, pass `--allow no_quorum`
    no_quorum: member remove was refused: 1 of 2 voters are healthy; a change requires a quorum of 2
      help: if infra2 can be reached through other endpoints, pass those with `--endpoints`; otherwise run `cluster recover --dry-run`, which diagnoses all members and shows the way back. To override, pass `--allow no_quorum`
    no_quorum: member remove was refused: 0 of 3 voters are healthy; a change requires a quorum of 2
      help: run `cluster recover --dry-run`, which diagnoses all members and shows the way back. To override, pass `--allow no_quorum`
    ");
}

/// Two of three members have lost their data. One refusal is enough, and its remedy is a restore.
#[test]
fn replace_without_quorum_suggests_recovery() {
    let mut lost = with_second_member(
        Some(build_member(2, TestMemberState::Down, false, None, 0)),
        host(2, HostProcessState::Stopped, DataOwner::None),
    );
    lost.confirmed = false;
    for (at, id, state) in [(0, 1, TestMemberState::Cut), (1, 3, TestMemberState::Down)] {
        lost.members[at] = build_member(id, state, false, None, 0);
    }
    let refused = replace_error(&lost, args("infra2")).unwrap_err();
    insta::assert_snapshot!(format_errors([refused]), @"
    no_quorum: member replace was refused: 0 of 3 voters are healthy; a change requires a quorum of 2
      help: run `cluster recover --dry-run`, which diagnoses all members and shows the way back. To override, pass `--allow no_quorum`
    ");
}

/// Stopped members can be started by name without a quorum, for example after a reboot.
#[test]
fn stopped_member_is_started_without_quorum() {
    let down = |id, process| (build_member(id, TestMemberState::Down, false, None, 0), host(id, process, data_of(id)));
    let restart = |[second, third]: [HostProcessState; 2], members: &[&str]| {
        let one = down(2, second);
        let two = down(3, third);
        let mut view = with_second_member(Some(one.0), one.1);
        let etcdsh_observe::view::HostAccess::Drivers(hosts) = &mut view.hosting else { unreachable!() };
        hosts[2] = two.1;
        (view.members[0], view.members[1]) = (build_member(1, TestMemberState::Cut, false, None, 0), two.0);
        view.confirmed = false;
        let members = members.iter().map(|name| etcdsh_base::member::MemberRef((*name).to_owned())).collect();
        let args = rolling_restart::Args {
            allow_empty: false,
            if_changed: false,
            restart: None,
            members: Some(members),
            settle: ElapsedTime(0),
            expect_version: None,
            before: None,
            while_stopped: None,
            after: None,
            reboot: false,
        };
        let plan = RollingRestart::plan(&view, args).unwrap();
        let reason = plan.steps[0].reason.clone();
        let consent = [RefusalCode::NoQuorum];
        let agreed = approve_plan(plan.clone(), &view, &consent).map_err(|refused| refused.refusals[0].code);
        assert_eq!(agreed.map(drop), Ok(()), "what the remedy says is enough");
        approve_plan(plan, &view, &[]).map(|_| reason).map_err(|refused| {
            let StepRefusal { code, remedy, .. } = &refused.refusals[0];
            (*code, remedy.split('`').nth(1).unwrap_or_default().to_owned())
        })
    };
    let stopped = HostProcessState::Stopped;
    let running = HostProcessState::Running;
    let unknown = HostProcessState::Unknown;
    let refused = || Err((RefusalCode::NoQuorum, "cluster recover --dry-run".to_owned()));
    let reason = "the member is stopped, so it only needs to be started".to_owned();
    assert_eq!(restart([stopped, stopped], &["infra2", "infra3"]), Ok(reason.clone()));
    assert_eq!(restart([stopped, stopped], &["infra3"]), Ok(reason));
    // A running member would go down, and one in an unknown state might.
    assert_eq!(restart([stopped, stopped], &["infra2", "infra1"]), refused());
    assert_eq!(restart([running, stopped], &["infra2"]), refused());
    assert_eq!(restart([unknown, stopped], &["infra2"]), refused());
    assert_eq!(restart([running, running], &["infra2", "infra3"]), refused());
}

#[test]
fn interrupted_restart_is_finished_first() {
    let down = || {
        with_second_member(
            Some(build_member(2, TestMemberState::Down, false, Some(1), 0)),
            host(2, HostProcessState::Stopped, data_of(2)),
        )
    };
    let restart = |view: &ClusterView| {
        let args = rolling_restart::Args {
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
        let plan = RollingRestart::plan(view, args).unwrap();
        let first = plan.steps[0].action.target_member().unwrap().0;
        approve_plan(plan, view, &[]).map(|_| first)
    };
    assert_eq!(restart(&down()).unwrap(), 2);
    let mut view = down();
    view.inputs.taken_down = Some(MemberId(2));
    assert_eq!(restart(&view).unwrap(), 2);
    // Another interrupted restart does not excuse this member.
    view.inputs.taken_down = Some(MemberId(3));
    assert!(restart(&view).is_err());
}

#[test]
fn invalid_numbers_are_refused() {
    let view = three_members();
    let recover = |keep, revision, quota: i64| {
        let args = space::Args {
            keep,
            quota: Some(ByteSize(quota)),
            snapshot: None,
            allow_plaintext: false,
            revision,
            at: None,
        };
        SpaceRecover::plan(&view, args.into()).map(drop).unwrap_err()
    };
    let compact = |revision| {
        let args = compact::Args { revision: Some(revision), keep: None, age: None, physical: false, at: None };
        CompactOperation::plan(&view, args).map(drop).unwrap_err()
    };
    let no_members = rolling_restart::Args {
        allow_empty: false,
        if_changed: false,
        restart: None,
        members: Some(Vec::new()),
        settle: ElapsedTime(0),
        expect_version: None,
        before: None,
        while_stopped: None,
        after: None,
        reboot: false,
    };
    let errors = [
        recover(-1, None, 1),
        recover(0, Some(1_000_000), 1),
        recover(0, Some(0), 1),
        recover(0, None, 0),
        compact(0),
        compact(-5),
        RollingRestart::plan(&view, no_members).map(drop).unwrap_err(),
    ];
    insta::assert_snapshot!(format_errors(errors), @"
    invalid_argument (keep): the argument keep is negative
      help: use 0 or more
    invalid_argument (revision): the argument revision is 1000000, but the newest revision is 1
      help: use a revision that the cluster has reached
    invalid_argument (revision): the argument revision is 0, but revisions start at 1
      help: pass the oldest revision to keep
    invalid_argument (quota): the argument quota must be greater than 0
      help: use the value of --quota-backend-bytes, which is 2 GiB by default
    invalid_argument (revision): the argument revision is 0, but revisions start at 1
      help: pass the oldest revision to keep
    invalid_argument (revision): the argument revision is -5, but revisions start at 1
      help: pass the oldest revision to keep
    invalid_argument (members): the argument members includes no member that has started
      help: run `member list` to see which members have started
    ");
}

#[test]
fn stale_plan_and_alarms_have_codes() {
    use etcdsh_change::actions::checks::MemberHasAlarm;
    use etcdsh_change::plan::guard::PlanRefused;
    use etcdsh_client::rpc::AlarmKind;
    let alarmed = |alarm| MemberHasAlarm { member: "infra2".to_owned(), alarm };
    let errors: [Error; 3] = [
        PlanRefused::stale_plan("member replace").into(),
        alarmed(AlarmKind::NoSpace).into(),
        alarmed(AlarmKind::Corrupt).into(),
    ];
    insta::assert_snapshot!(summarize_errors(errors), @"
    stale_plan:
      help: `--allow stale_plan`
    member_alarmed: infra2
      help: `space recover`
    member_alarmed: infra2
      help: `cluster recover --dry-run` `hash`
    ");
}
