//! Refusals of changes, and errors of changes that stopped early.

use std::path::Path;

use etcdsh_base::error::{CallInterrupted, Error, SendState};
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::member::MemberRef;
use etcdsh_base::test_errors::{format_errors, summarize_errors};
use etcdsh_change::actions::{AddMember, MoveLeader, PromoteMember, RemoveMember, StopMember, UpdatePeerUrls};
use etcdsh_change::engine::journal::RunJournal;
use etcdsh_change::engine::{AlreadyResumed, ClusterChanged, NoHealthyVoter, OutcomeUnknown};
use etcdsh_change::plan::guard::check_action;
use etcdsh_change::report::ChangeStopped;
use etcdsh_change::{ChangeAction, ClusterChange};
use etcdsh_client::rpc::{Alarm, AlarmKind};
use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view};
use etcdsh_observe::view::{ClusterView, DataComparison, MemberView};

use crate::ops::leader::{Args as Move, LeaderMove};
use crate::ops::member;

fn voters(states: &[TestMemberState]) -> ClusterView {
    let members = states.iter().zip(1..).map(|(state, id)| build_member(id, *state, false, Some(1), 0)).collect();
    build_view(members)
}

fn add_member_view(mut view: ClusterView, other: MemberView) -> ClusterView {
    view.members.push(other);
    view
}

fn add_alarm(mut view: ClusterView, kind: AlarmKind) -> ClusterView {
    view.alarms.push(Alarm { member_id: MemberId(2), kind });
    view
}

fn add(name: &str, url: &str, learner: bool) -> ChangeAction {
    AddMember { name: name.to_owned(), peer_urls: vec![url.to_owned()], learner }.into()
}

fn update(id: u64, url: &str) -> ChangeAction {
    UpdatePeerUrls { id: MemberId(id), peer_urls: vec![url.to_owned()] }.into()
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of cases and their results")]
fn guards_refuse_dangerous_actions() {
    use TestMemberState::{Cut, Down, Healthy};
    let three = || voters(&[Healthy, Healthy, Healthy]);
    let two = || voters(&[Healthy, Healthy, Down]);
    let learner = |state, lag| add_member_view(three(), build_member(9, state, true, Some(1), lag));
    let remove = |id| ChangeAction::from(RemoveMember { id: MemberId(id) });
    let promote = ChangeAction::from(PromoteMember { who: MemberId(9).into() });
    let to = |id| ChangeAction::from(MoveLeader { to: MemberId(id), from: None });
    let stop = |id| ChangeAction::from(StopMember { id: MemberId(id), name: String::new() });
    let mut behind = three();
    behind.members[1] = build_member(2, Healthy, false, Some(1), 500);
    let mut old = learner(Healthy, 0);
    if let Some(Ok(status)) = &mut old.members[3].status {
        status.version = "3.5.12".to_owned();
    }
    let mut differing = three();
    differing.inputs.comparison = Some(DataComparison { differing: vec![MemberId(2)], ..DataComparison::default() });
    let free = "http://10.0.0.7:2380";
    let cases = [
        (voters(&[Healthy, Down, Down]), remove(2)),
        (voters(&[Healthy]), remove(1)),
        (two(), add("infra7", free, false)),
        (two(), remove(2)),
        (two(), stop(2)),
        (two(), update(2, free)),
        (add_member_view(two(), build_member(9, Down, true, Some(1), 0)), promote.clone()),
        (three(), add("infra2", free, true)),
        (three(), add("infra7", "http://10.0.0.2:2380", true)),
        (three(), add("infra7", "https://10.0.0.7:2380", true)),
        (add_alarm(three(), AlarmKind::Corrupt), remove(3)),
        (learner(Healthy, 500), promote.clone()),
        (learner(Down, 0), promote),
        (old, update(9, free)),
        (learner(Healthy, 0), to(9)),
        (voters(&[Healthy, Cut, Healthy]), to(2)),
        (behind, to(2)),
        (add_alarm(three(), AlarmKind::Corrupt), to(2)),
        (differing, to(2)),
    ];
    let mut text = String::new();
    for (view, action) in cases {
        text.push_str(&format!("{} {}\n", action.word(), action.target_label(&view)));
        for refusal in check_action(&action, &view) {
            text.push_str(&format!("  {}: {}\n    remedy: {}\n", refusal.code.word(), refusal.message, refusal.remedy));
        }
    }
    insta::assert_snapshot!(text, @r#"
    remove_member infra2 (2)
      no_quorum: 1 of 3 voters are healthy; a change requires a quorum of 2
        remedy: if infra2, infra3 can be reached through other endpoints, pass those with `--endpoints`; otherwise run `cluster recover --dry-run`, which diagnoses all members and shows the way back
      server_would_refuse: etcd would reject the request: etcdserver: request timed out
        remedy: check `health` and `member list`
    remove_member infra1 (1)
      last_voter: the member is the only voter, and a cluster cannot run without voters
        remedy: to shut down the cluster, stop the etcd process and keep its data directory
      server_would_refuse: etcd would reject the request: etcdserver: re-configuration failed due to not enough started members
        remedy: check `health` and `member list`
    add_member infra7
      quorum_at_risk: adding a voter would leave 2 of 4 voters healthy, but a quorum requires 3
        remedy: repair or remove any voter that is down; then add the member as a learner, start it, and promote it when it has caught up
      server_would_refuse: etcd would reject the request: etcdserver: unhealthy cluster
        remedy: make the other voters healthy first: run `cluster recover --dry-run`, which diagnoses all members and shows the way back
    remove_member infra2 (2)
      quorum_at_risk: removing the member would leave 1 of 2 voters healthy, but a quorum requires 2
        remedy: make the other voters healthy first: run `cluster recover --dry-run`, which diagnoses all members and shows the way back
      server_would_refuse: etcd would reject the request: etcdserver: unhealthy cluster
        remedy: make the other voters healthy first: run `cluster recover --dry-run`, which diagnoses all members and shows the way back
    stop_member infra2 (2)
      quorum_at_risk: stopping the member would leave 1 of 3 voters healthy, but a quorum requires 2
        remedy: make the other voters healthy first: run `cluster recover --dry-run`, which diagnoses all members and shows the way back
    update_peer_urls infra2 (2)
      quorum_at_risk: a mistake in the new peer URLs would leave 1 of 3 voters healthy, but a quorum requires 2
        remedy: make the other voters healthy first: run `cluster recover --dry-run`, which diagnoses all members and shows the way back
    promote_member infra9 (9)
      learner_lagging: the learner does not respond, so its lag is unknown
        remedy: start the learner; its first start needs an empty data directory, or etcd ignores the settings to join
      quorum_at_risk: promoting the learner would leave 2 of 4 voters healthy, but a quorum requires 3
        remedy: make the other voters healthy first: run `cluster recover --dry-run`, which diagnoses all members and shows the way back
      server_would_refuse: etcd would reject the request: etcdserver: can only promote a learner member which is in sync with leader
        remedy: check `health` and `member list`
    add_member infra2
      name_in_use: the name "infra2" is already used by infra2 (2)
        remedy: choose another name, or remove the old member first
    add_member infra7
      peer_url_in_use: peer URL http://10.0.0.2:2380 is already used by infra2
        remedy: use another URL, or remove infra2 first
      server_would_refuse: etcd would reject the request: etcdserver: Peer URLs already exists
        remedy: check `health` and `member list`
    add_member infra7
      peer_scheme_differs: all other peer URLs use http, but https://10.0.0.7:2380 does not
        remedy: use an http URL; to change the scheme of all members, see 'From http to https' in docs/guides/https.md
    remove_member infra3 (3)
      corrupt_alarm: infra2 (2) has a CORRUPT alarm, and the cluster would need that member for its quorum
        remedy: run `cluster recover`, which finds the member that differs from the majority by its hash; the alarm may name another one
    promote_member infra9 (9)
      learner_lagging: the learner is 500 log entries behind; at most 100 are allowed for a promotion
        remedy: wait until the learner has caught up; `status` shows its lag
      server_would_refuse: etcd would reject the request: etcdserver: can only promote a learner member which is in sync with leader
        remedy: check `health` and `member list`
    promote_member infra9 (9)
      learner_lagging: the learner does not respond, so its lag is unknown
        remedy: start the learner; its first start needs an empty data directory, or etcd ignores the settings to join
      server_would_refuse: etcd would reject the request: etcdserver: can only promote a learner member which is in sync with leader
        remedy: check `health` and `member list`
    update_peer_urls infra9 (9)
      update_promotes_learner: etcd 3.5.12 turns a learner into a voter when its peer URLs are updated
        remedy: remove the learner and add it with its new URLs, or upgrade etcd first
    move_leader infra9 (9)
      bad_transferee: the target member is a learner and cannot become the leader
        remedy: choose a healthy follower that has caught up, or omit the member to have one chosen automatically
      server_would_refuse: etcd would reject the request: etcdserver: bad leader transferee
        remedy: check `health` and `member list`
    move_leader infra2 (2)
      bad_transferee: the target member does not serve linearizable reads
        remedy: choose a healthy follower that has caught up, or omit the member to have one chosen automatically
    move_leader infra2 (2)
      bad_transferee: the target member is 500 log entries behind
        remedy: choose a healthy follower that has caught up, or omit the member to have one chosen automatically
    move_leader infra2 (2)
      bad_transferee: the target member has an active alarm
        remedy: run `alarm list` to see the alarm
    move_leader infra2 (2)
      bad_transferee: the target member's data differs from the majority
        remedy: choose a healthy follower that has caught up, or omit the member to have one chosen automatically
    "#);
}

#[test]
fn invalid_arguments_of_changes() {
    let alone = voters(&[TestMemberState::Healthy]);
    let wanted = |name: &str| MemberRef(name.to_owned());
    let urls = |urls: &[&str]| urls.iter().map(|url| (*url).to_owned()).collect::<Vec<_>>();
    let added = |name: &str, given: &[&str]| {
        let args = member::MemberAddArgs {
            name: name.to_owned(),
            peer_urls: urls(given),
            voter: false,
            if_missing: false,
            start: false,
            ssh: None,
            like: None,
            ca_key: None,
        };
        member::MemberAdd::plan(&alone, args.into()).map(drop).unwrap_err()
    };
    let errors = [
        LeaderMove::plan(&alone, Move { member: None }).map(drop).unwrap_err(),
        member::MemberPromote::plan(
            &alone,
            member::MemberPromoteArgs { member: wanted("infra1"), if_missing: false, if_exists: false },
        )
        .map(drop)
        .unwrap_err(),
        member::MemberUpdate::plan(&alone, member::MemberUpdateArgs { member: wanted("infra1"), peer_urls: urls(&[]) })
            .map(drop)
            .unwrap_err(),
        added("infra 4", &["http://a:1"]),
        added("infra4", &["a:2380"]),
        added("infra4", &["ftp://a:1"]),
        added("infra4", &["http://a"]),
    ];
    insta::assert_snapshot!(format_errors(errors), @r#"
    invalid_argument (member): the argument member is missing, and there is no healthy follower to choose
      help: run `health` to see which voters serve linearizable reads
    invalid_argument (member): the argument member refers to infra1, which is already a voter
      help: run `member list` to find the learners, or pass `--if-missing` to accept a voter
    invalid_argument (peer_urls): the argument peer_urls is empty
      help: use URLs such as https://host:2380, with scheme and port
    invalid_argument (name): the argument name cannot be "infra 4"
      help: use a name such as infra4, without spaces, commas, equals signs, quotes or slashes
    invalid_argument (peer_urls): the argument peer_urls contains "a:2380", which has no scheme
      help: use URLs such as https://host:2380, with scheme and port
    invalid_argument (peer_urls): the argument peer_urls contains "ftp://a:1", which has the unsupported scheme "ftp"
      help: use URLs such as https://host:2380, with scheme and port
    invalid_argument (peer_urls): the argument peer_urls contains "http://a", which is not of the form scheme://host:port
      help: use URLs such as https://host:2380, with scheme and port
    "#);
}

#[test]
fn stopped_changes_name_cause_and_next_command() {
    let stopped = |source: Error| ChangeStopped {
        operation: "member remove".to_owned(),
        done: 1,
        of: 2,
        by_closure: false,
        profile: None,
        report: None,
        source,
    };
    let lost = etcdsh_observe::view::MemberFailure {
        code: "connection_lost",
        message: "http://10.0.0.1:2379: the connection was lost before the response".to_owned(),
        help: None,
        sent: SendState::Maybe,
    };
    let errors: [Error; 5] = [
        stopped(CallInterrupted.into()).into(),
        stopped(OutcomeUnknown { step: "remove_member", writes_keys: false, source: lost.into() }.into()).into(),
        stopped(ClusterChanged { planned: ClusterId(0xa), found: ClusterId(0xb) }.into()).into(),
        AlreadyResumed {
            run: "20261126T031500Z-defrag-1111".to_owned(),
            by: "20261126T031700Z-defrag-2222".to_owned(),
        }
        .into(),
        stopped(NoHealthyVoter.into()).into(),
    ];
    let outcomes: Vec<_> = [SendState::Never, SendState::Maybe, SendState::Answered]
        .map(|sent| {
            Error::from(etcdsh_observe::view::MemberFailure { code: "x", message: "x".to_owned(), help: None, sent })
        })
        .map(|error| error.at_endpoint("http://10.0.0.1:2379").mark_as_change().outcome_text())
        .into_iter()
        .flatten()
        .collect();
    insta::assert_snapshot!(format!("{}{}", format_errors(errors), outcomes.join("\n")), @"
    interrupted: member remove stopped with 1 of 2 steps finished
      because: interrupted
      help: run the command again to create a plan from the current state of the cluster
    outcome_unknown: member remove stopped with 1 of 2 steps finished
      because: the response to remove_member was lost, and the step does not seem to have been applied
      because: http://10.0.0.1:2379: the connection was lost before the response
      help: the request may still be applied; check `status` and `member list` before you run the command again
    cluster_mismatch: member remove stopped with 1 of 2 steps finished
      because: the plan is for cluster a, but the endpoints now belong to cluster b
      help: check the endpoints; the other cluster was not changed
    already_resumed: run 20261126T031500Z-defrag-1111 was already resumed by run 20261126T031700Z-defrag-2222
      help: `change show 20261126T031700Z-defrag-2222` shows the steps of the later run; if that run did not finish, run `change resume 20261126T031700Z-defrag-2222`
    no_quorum: member remove stopped with 1 of 2 steps finished
      because: no healthy voter is available
      help: restart the voters first; `health` shows which ones are down
    the request was not sent, so it was not applied
    the request was sent but got no response, so it may have been applied
    ");
}

#[test]
fn journal_cannot_be_created() {
    let error = RunJournal::create(Path::new("/dev/null"), "member remove").map(drop).unwrap_err();
    insta::assert_snapshot!(summarize_errors([error]), @"
    journal_failed: /dev/null/changes
      because: 20
      help:
    ");
}

#[test]
fn errors_of_steps_have_codes() {
    use etcdsh_change::actions::check_space::SpaceNotFreed;
    use etcdsh_change::actions::checks::DataMayDiffer;
    use etcdsh_change::actions::restart_member::RestartNotSeen;
    use etcdsh_change::actions::save_snapshot::{SnapshotFailed, SnapshotFileExists};
    use etcdsh_change::actions::start_member::StartNotSeen;
    use etcdsh_change::plan::hosts::{MemberExited, NoHostDriver};
    let full = || etcdsh_observe::view::MemberFailure {
        code: "wait_timeout",
        message: "waited 5s until every database is below nine tenths of its quota".to_owned(),
        help: None,
        sent: SendState::Answered,
    };
    let log = vec!["tocommit(74) is out of range [lastIndex(0)]".to_owned()];
    let ended = |log: Vec<String>| MemberExited { member: "infra2".to_owned(), host: "the sandbox".to_owned(), log };
    let errors: [Error; 10] = [
        RestartNotSeen {
            member: "infra2".to_owned(),
            host: Some("the systemd unit etcd on 10.0.0.1".to_owned()),
            source: full().into(),
        }
        .into(),
        StartNotSeen { member: "infra2".to_owned(), source: full().into() }.into(),
        SnapshotFileExists { path: "/backup.db".into() }.into(),
        RestartNotSeen { member: "infra2".to_owned(), host: None, source: full().into() }.into(),
        NoHostDriver { member: "infra2".to_owned() }.into(),
        ended(log).into(),
        ended(vec![]).into(),
        DataMayDiffer { reason: "divergent: 1 of 3 voters differs from the others".to_owned() }.into(),
        SpaceNotFreed { remedy: "delete keys below /registry/events/".to_owned(), source: full().into() }.into(),
        SnapshotFailed { source: NoHealthyVoter.into() }.into(),
    ];
    insta::assert_snapshot!(summarize_errors(errors), @"
    not_restarted: 10.0.0.1 infra2
      because: 5s
      help: `health` `hosts`
    not_started: infra2
      because: 5s
      help:
    file_exists (snapshot): /backup.db
      help:
    not_restarted: infra2
      because: 5s
      help: `--before` `--wait`
    no_host: infra2
      help: `--profile` `hosts` `profile init` docs/guides/members.md
    member_ended: 0 74 infra2
      help:
    member_ended: infra2
      help:
    data_differ: 1 3
      help: `cluster recover --dry-run` `hash`
    space_not_free:
      because: 5s
      help: /registry/events/
    no_snapshot:
      because:
      help: `--allow no_snapshot` `health`
    ");
}
