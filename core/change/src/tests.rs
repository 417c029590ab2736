//! Tests of single guard cases: a step that is already done, one that only needs time, and peer URLs that disconnect a
//! member.

mod evidence;
pub(crate) mod exhaustive;

use etcdsh_base::error::ErrorInfo;
use etcdsh_base::id::MemberId;
use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view, build_voters};
use etcdsh_observe::refusal::{MAX_LAG, RefusalCode};
use etcdsh_observe::view::{ClusterView, MemberView};
use rstest::rstest;

use crate::actions::{
    AddMember, CancelDowngrade, PromoteMember, ProveWrite, RemoveMember, UpdatePeerUrls, find_reason_to_skip,
    predict_after,
};
use crate::plan::guard::{approve_after_catch_up, approve_plan, check_action};
use crate::{ChangeAction, ChangePlan};

/// Three healthy voters, and further members.
fn three_and(others: impl IntoIterator<Item = MemberView>) -> ClusterView {
    build_view(build_voters(3).into_iter().chain(others).collect())
}

fn add(name: &str, urls: &[&str], learner: bool) -> ChangeAction {
    let peer_urls = urls.iter().map(|url| (*url).to_owned()).collect();
    ChangeAction::from(AddMember { name: name.to_owned(), peer_urls, learner })
}

fn update(id: u64, url: &str) -> ChangeAction {
    UpdatePeerUrls { id: MemberId(id), peer_urls: vec![url.to_owned()] }.into()
}

fn codes(action: &ChangeAction, view: &ClusterView) -> Vec<&'static str> {
    check_action(action, view).into_iter().map(|refusal| refusal.code.word()).collect()
}

const NINTH: &str = "http://10.0.0.9:2380";

#[rstest]
#[case::the_same_again(add("infra9", &[NINTH], true), (TestMemberState::Unstarted, true), &[])]
#[case::a_slash_more(add("infra9", &["http://10.0.0.9:2380/"], true), (TestMemberState::Unstarted, true), &[])]
#[case::the_same_voter(add("infra9", &[NINTH], false), (TestMemberState::Unstarted, false), &[])]
#[case::another_kind(add("infra9", &[NINTH], false), (TestMemberState::Unstarted, true), &["peer_url_in_use", "server_would_refuse"])]
#[case::a_voter_for_a_learner(add("infra9", &[NINTH], true), (TestMemberState::Unstarted, false), &[])]
#[case::one_url_more(
    add("infra9", &[NINTH, "http://10.0.0.8:2380"], true), (TestMemberState::Unstarted, true),
    &["peer_url_in_use", "server_would_refuse"]
)]
#[case::one_that_runs(
    add("infra8", &[NINTH], true), (TestMemberState::Healthy, true), &["peer_url_in_use", "server_would_refuse"]
)]
#[case::one_that_is_down(add("infra8", &[NINTH], false), (TestMemberState::Down, false), &["peer_url_in_use", "server_would_refuse"])]
#[case::a_name_that_is_taken(add("infra1", &[NINTH], true), (TestMemberState::Unstarted, true), &["name_in_use"])]
fn a_member_is_added_once(
    #[case] action: ChangeAction,
    #[case] there: (TestMemberState, bool),
    #[case] expected: &[&str],
) {
    let (state, learner) = there;
    let view = three_and([build_member(9, state, learner, Some(1), 0)]);
    let found = codes(&action, &view);
    assert_eq!(found, expected);
    let again = found.is_empty() || expected == ["name_in_use"];
    let kind = if learner { "learner" } else { "voter" };
    let names_member = find_reason_to_skip(&view, &action).map(|detail| detail.starts_with(&format!("{kind} 9 ")));
    assert_eq!(names_member, again.then_some(true));
    // An existing member is not added twice.
    assert_eq!(predict_after(&view, &action).members.len(), if again { 4 } else { 5 });
    // A member list without confirmation by a quorum proves nothing.
    assert_eq!(find_reason_to_skip(&ClusterView { confirmed: false, ..view }, &action), None);
}

/// The second voter was added but never started, so there is no quorum. Adding it again returns the start settings.
#[test]
fn action_without_effect_needs_no_quorum() {
    let mut view = three_and([build_member(9, TestMemberState::Unstarted, false, None, 0)]);
    view.members.drain(..2);
    view.members[0] = build_member(3, TestMemberState::Cut, false, None, 0);
    view.confirmed = false;
    let third = "http://10.0.0.3:2380";
    let nothing = [
        add("infra9", &[NINTH], true),
        add("infra9", &[NINTH], false),
        update(3, third),
        ChangeAction::from(RemoveMember { id: MemberId(7) }),
        ChangeAction::from(PromoteMember { who: MemberId(3).into() }),
        ChangeAction::from(CancelDowngrade),
    ];
    for action in nothing {
        assert_eq!(codes(&action, &view), [""; 0], "{action:?}");
        assert!(find_reason_to_skip(&view, &action).is_some(), "{action:?}");
    }
    for action in [add("infra8", &["http://10.0.0.8:2380"], true), update(9, third), ChangeAction::from(ProveWrite)] {
        assert_eq!(codes(&action, &view)[0], "no_quorum", "{action:?}");
    }
}

#[rstest]
#[case::a_new_member_that_is_local(&[], add("infra9", &["http://localhost:2380"], true), &["peer_url_local"])]
#[case::one_that_was_local_before(&[1], add("infra9", &[NINTH], true), &["peer_url_local"])]
#[case::all_on_one_host(&[1, 2, 3], add("infra9", &["http://127.0.0.1:9"], true), &[])]
#[case::an_update_to_a_local_one(&[], update(2, "http://[::1]:2380"), &["peer_url_local"])]
#[case::an_update_away_from_one(&[1, 2, 3], update(2, "http://10.0.0.2:2380"), &[])]
fn local_peer_urls_are_refused_across_hosts(
    #[case] local: &[u64],
    #[case] action: ChangeAction,
    #[case] expected: &[&str],
) {
    let mut view = three_and([]);
    for member in view.members.iter_mut().filter(|m| local.contains(&m.member.id.0)) {
        member.member.peer_urls = vec![format!("http://localhost:{}", member.member.id.0)];
    }
    assert_eq!(codes(&action, &view), expected);
}

#[rstest]
#[case::its_own(update(2, "http://10.0.0.2:2380"), &[])]
#[case::a_free_one(update(2, "http://10.0.0.5:2380"), &[])]
#[case::that_of_another(update(2, "http://10.0.0.1:2380"), &["peer_url_in_use", "server_would_refuse"])]
#[case::another_scheme(update(2, "https://10.0.0.2:2380"), &["peer_scheme_differs"])]
fn peer_url_that_disconnects_the_member_is_refused(#[case] action: ChangeAction, #[case] expected: &[&str]) {
    assert_eq!(codes(&action, &three_and([])), expected);
}

#[test]
fn cluster_can_move_to_tls_member_by_member() {
    let mut view = three_and([]);
    view.members[0].member.peer_urls = vec!["https://10.0.0.1:2380".to_owned()];
    assert_eq!(codes(&update(2, "https://10.0.0.2:2380"), &view), [""; 0]);
    assert_eq!(codes(&update(1, "http://10.0.0.1:2380"), &view), [""; 0]);
    // The other two use the same scheme, so this member would be the only one with another.
    assert_eq!(codes(&update(1, "https://10.0.0.5:2380"), &view), ["peer_scheme_differs"]);
}

#[rstest]
#[case::in_time(TestMemberState::Healthy, MAX_LAG, [true, true])]
#[case::a_little_behind(TestMemberState::Healthy, MAX_LAG + 1, [false, true])]
#[case::further_than_the_server_allows(TestMemberState::Healthy, 900, [false, true])]
#[case::not_responding(TestMemberState::Down, 0, [false, false])]
#[case::never_started(TestMemberState::Unstarted, 0, [false, false])]
fn lag_is_temporary(#[case] state: TestMemberState, #[case] lag: i64, #[case] good: [bool; 2]) {
    let view = three_and([build_member(9, state, true, Some(1), lag)]);
    let plan = || ChangePlan::new("member promote", &view).with_step(PromoteMember { who: MemberId(9).into() }, "");
    let code =
        |approved: Result<_, crate::plan::guard::PlanRefused>| approved.map(drop).map_err(|refused| refused.code());
    let expected = |good: bool| if good { Ok(()) } else { Err("learner_lagging") };
    assert_eq!(code(approve_plan(plan(), &view, &[])), expected(good[0]));
    assert_eq!(code(approve_after_catch_up(plan(), &view, &[])), expected(good[1]));
}

#[test]
fn permanent_refusals_are_returned_at_once_with_all_others() {
    let mut view = three_and([build_member(9, TestMemberState::Healthy, true, Some(1), 500)]);
    view.members[1] = build_member(2, TestMemberState::Down, false, Some(1), 0);
    view.members[2] = build_member(3, TestMemberState::Cut, false, Some(1), 0);
    let plan = ChangePlan::new("member promote", &view).with_step(PromoteMember { who: MemberId(9).into() }, "");
    let refused = approve_after_catch_up(plan, &view, &[]).unwrap_err();
    let codes: Vec<_> = refused.refusals.iter().map(|refusal| refusal.code.word()).collect();
    assert_eq!(codes, ["no_quorum", "learner_lagging"]);
    // Refusals that follow from the missing quorum appear once it is allowed.
    let plan = ChangePlan::new("member promote", &view).with_step(PromoteMember { who: MemberId(9).into() }, "");
    let refused = approve_after_catch_up(plan, &view, &[RefusalCode::NoQuorum]).unwrap_err();
    assert_eq!(refused.refusals.last().map(|refusal| refusal.code), Some(RefusalCode::ServerWouldRefuse));
}

#[rstest]
#[case::all_ask_for_another_user(&[true, true, true], false)]
#[case::one_does_and_the_others_are_down(&[true, false, false], false)]
#[case::all_are_down(&[false, false, false], true)]
fn view_without_permission_does_not_prove_a_lost_quorum(
    #[case] asks: &[bool],
    #[case] admitted: bool,
    #[values("unauthenticated", "permission_denied")] refusal: &'static str,
) {
    use etcdsh_observe::view::MemberFailure;
    let mut view = three_and([]);
    for (member, asks) in view.members.iter_mut().zip(asks) {
        let (code, message) = if *asks { (refusal, "another user is needed") } else { ("timeout", "no response") };
        member.linearizable = Some(Err(MemberFailure::without_request(code, message)));
    }
    let one_serves = ClusterView { members: [view.clone().members, three_and([]).members].concat(), ..view.clone() };
    assert_eq!(one_serves.clone().require_access().unwrap(), one_serves);
    assert_eq!(
        view.require_access().map(drop).map_err(|error| error.code()),
        if admitted { Ok(()) } else { Err(refusal) }
    );
}
