//! A test of every action in every cluster of one to five voters, with and without a learner, in every state of health.
//! An action that the guards approve never costs the quorum. The quorum is calculated a second time here, so that an
//! error in the view shows.

use etcdsh_base::id::MemberId;
use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view, build_voters};
use etcdsh_observe::view::ClusterView;
use etcdsh_storage::fixtures::choose_model_stride;
use rstest::rstest;

use crate::ChangeAction;
use crate::actions::{MoveLeader, PromoteMember, RemoveMember, StopMember, find_reason_to_skip, predict_after};
use crate::plan::guard::check_action;

/// What the tests without servers need from each action. It is independent of the prediction and the guards, which it
/// checks.
pub(crate) trait ActionSamples: Sized {
    /// Returns the instances that are worth trying in a cluster.
    fn list_samples(view: &ClusterView) -> Vec<Self>;

    fn voter_effect(&self, _voters: usize) -> VoterEffect {
        VoterEffect::None
    }
}

/// The lasting effect of an action on the voters.
pub(crate) enum VoterEffect {
    None,
    AddsUnstarted,
    Removes(MemberId),
    Promotes(MemberId),
    TakesDown(MemberId),
}

/// Delegates [`ActionSamples`] to the listed actions.
macro_rules! list_samples {
    ($($variant:ident($action:ident),)*) => {
        impl ActionSamples for ChangeAction {
            fn list_samples(view: &ClusterView) -> Vec<Self> {
                [$($action::list_samples(view).into_iter().map(Self::from).collect::<Vec<_>>(),)*].concat()
            }

            fn voter_effect(&self, voters: usize) -> VoterEffect {
                match self { $(Self::$variant(action) => action.voter_effect(voters),)* }
            }

        }
    };
}
pub(crate) use list_samples;

const STATES: [TestMemberState; 4] =
    [TestMemberState::Healthy, TestMemberState::Cut, TestMemberState::Down, TestMemberState::Unstarted];

/// Calls `check` with every cluster of `voters` voters; the learner, if any, has the ID 9.
fn every_cluster(voters: u32, mut check: impl FnMut(&ClusterView, &[TestMemberState])) {
    let stride = if voters > 3 { choose_model_stride() } else { 1 };
    for code in (0..4_usize.pow(voters)).step_by(stride) {
        let states: Vec<TestMemberState> = (0..voters).map(|at| STATES[code / 4_usize.pow(at) % 4]).collect();
        let leaders = states.iter().zip(1..).filter(|(s, _)| **s == TestMemberState::Healthy).map(|(_, id)| Some(id));
        for leader in leaders.chain([None]) {
            for learner in [
                None,
                Some((TestMemberState::Healthy, 0)),
                Some((TestMemberState::Healthy, 500)),
                Some((TestMemberState::Unstarted, 0)),
            ] {
                let mut members: Vec<_> =
                    states.iter().zip(1..).map(|(state, id)| build_member(id, *state, false, leader, 0)).collect();
                members.extend(learner.map(|(state, lag)| build_member(9, state, true, leader, lag)));
                check(&ClusterView { confirmed: leader.is_some(), ..build_view(members) }, &states);
            }
        }
    }
}

fn stop_action(id: MemberId) -> ChangeAction {
    ChangeAction::from(StopMember { id, name: String::new() })
}

/// Counts the voters, and the healthy ones, after an action, from the states alone.
fn count_voters_after(states: &[TestMemberState], action: &ChangeAction, knows_leader: bool) -> (usize, usize) {
    let healthy = |s: &TestMemberState| *s == TestMemberState::Healthy && knows_leader;
    let mut voters = states.len();
    let mut alive = states.iter().filter(|s| healthy(s)).count();
    let is_healthy = |id: &MemberId| usize::try_from(id.0 - 1).ok().and_then(|at| states.get(at)).is_some_and(healthy);
    let votes = |id: &MemberId| id.0 <= states.len() as u64;
    match action.voter_effect(states.len()) {
        VoterEffect::AddsUnstarted => voters += 1,
        VoterEffect::Removes(id) if votes(&id) => {
            voters -= 1;
            alive -= usize::from(is_healthy(&id));
        }
        VoterEffect::Promotes(id) if !votes(&id) => {
            voters += 1;
            alive += 1;
        }
        VoterEffect::TakesDown(id) => alive -= usize::from(is_healthy(&id)),
        _ => {}
    }
    (voters, alive)
}

#[rstest]
fn approved_step_never_costs_the_quorum(#[values(1, 2, 3, 4, 5)] voters: u32) {
    let mut checked = 0;
    let mut approved = 0;
    every_cluster(voters, |view, states| {
        for action in ChangeAction::list_samples(view) {
            checked += 1;
            // A start, and an action with nothing to do, are approved without a quorum too.
            if action.only_starts(view)
                || !check_action(&action, view).is_empty()
                || (!view.has_quorum() && find_reason_to_skip(view, &action).is_some())
            {
                continue;
            }
            approved += 1;
            let (left, alive) = count_voters_after(states, &action, view.leader().is_some());
            assert!(left > 0 && alive > left / 2, "{action:?} in {states:?} leaves {alive} of {left}");
            // The quorum does not depend on it, but a restart brings back a voter that is down.
            let restarts = |id| action.as_restart().is_some_and(|restart| restart.id == MemberId(id));
            let returning = (1..).zip(states).filter(|(id, state)| restarts(*id) && **state == TestMemberState::Down);
            let alive = alive + returning.count();
            let next = predict_after(view, &action);
            assert_eq!((next.voters().count(), next.healthy_voters()), (left, alive), "{action:?} in {states:?}");
            // An approved action is also accepted by the server, unless it is not sent.
            if find_reason_to_skip(view, &action).is_none() {
                assert_eq!(action.check_accepted(view), Ok(()), "{action:?} in {states:?}");
            }
        }
    });
    // The test must cover approved and refused actions.
    assert!(approved > 0 && approved < checked, "{approved} of {checked} approved");
}

#[rstest]
fn healthy_cluster_allows_daily_operations(#[values(3, 4, 5)] voters: u64) {
    let mut members = build_voters(voters);
    members.push(build_member(9, TestMemberState::Healthy, true, Some(1), 0));
    let view = build_view(members);
    let id = MemberId(2);
    for action in [
        ChangeAction::from(RemoveMember { id }),
        stop_action(id),
        ChangeAction::from(MoveLeader { to: id, from: None }),
        ChangeAction::from(PromoteMember { who: MemberId(9).into() }),
        ChangeAction::from(RemoveMember { id: MemberId(9) }),
    ] {
        assert!(check_action(&action, &view).is_empty(), "{action:?}: {:?}", check_action(&action, &view));
    }
}

#[test]
fn every_action_survives_the_journal() {
    for action in ChangeAction::list_samples(&build_view(build_voters(1))) {
        let stored = serde_json::to_value(&action).unwrap();
        assert_eq!(stored["action"], action.word());
        assert_eq!(serde_json::from_value::<ChangeAction>(stored).unwrap(), action);
    }
}

#[test]
fn every_action_has_its_words() {
    for action in ChangeAction::list_samples(&build_view(build_voters(1))) {
        assert!(crate::report::step_words::find_words(action.word()).is_some(), "{}", action.word());
    }
}

/// Released versions wrote these. A resumed run compares them with its own steps.
#[test]
fn released_actions_keep_their_json() {
    let released = r#"{"action":"save_snapshot","path":null,"except":"b"}
        {"action":"add_member","name":"a","peer_urls":["u"],"learner":true}
        {"action":"remove_member","id":"b"}
        {"action":"promote_member","who":{"at":{"name":"a","peer_urls":["u"]}}}
        {"action":"update_peer_urls","id":"b","peer_urls":["u"]}
        {"action":"move_leader","to":"b","from":null}
        {"action":"stop_member","id":"b","name":"a"}
        {"action":"set_data_aside","name":"a","id":null}
        {"action":"start_member","name":"a","peer_urls":["u"]}
        {"action":"restart_member","id":"b","name":"a"}
        {"action":"restart_member","id":"b","name":"a","defragment":true}
        {"action":"defragment","id":"b"}
        {"action":"defragment","id":"b","only_if_free":true}
        {"action":"compact","revision":5,"physical":false}
        {"action":"disarm_alarm","id":"b","kind":"nospace"}
        {"action":"prove_write"}
        {"action":"compare_hashes","all":false}
        {"action":"await_healthy","who":{"id":"b"}}
        {"action":"check_space","quota":null}
        {"action":"enable_downgrade","version":"3.5"}
        {"action":"cancel_downgrade"}
        {"action":"put_key","key":"/a","unchanged":0,"revision":9}
        {"action":"delete_keys","keys":{"prefix":"/a"},"revision":9}
        {"action":"restore_keys","keys":{"key":"/a"},"source":{"revision":5},"since":9,"count":1}
        {"action":"check_object","key":"/a","kind":"Pod"}
        {"action":"revoke_lease","id":"0000000000000007"}
        {"action":"add_user","user":"ann","no_password":false}
        {"action":"enable_auth"}"#;
    for line in released.lines().map(str::trim) {
        let action: ChangeAction = serde_json::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        assert_eq!(serde_json::to_string(&action).unwrap(), line);
    }
}

#[test]
fn stopped_member_can_be_removed_while_the_others_keep_quorum() {
    let mut view = build_view(build_voters(3));
    view.members[1] = build_member(2, TestMemberState::Down, false, Some(1), 0);
    assert!(check_action(&ChangeAction::from(RemoveMember { id: MemberId(2) }), &view).is_empty());
    let refusals = check_action(&ChangeAction::from(RemoveMember { id: MemberId(3) }), &view);
    assert_eq!(refusals[0].code.word(), "quorum_at_risk");
    assert_eq!(refusals[0].message, "removing the member would leave 1 of 2 voters healthy, but a quorum requires 2");
}
