//! The verdicts of unresponsive members, and findings that refuse plans.

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::id::MemberId;
use etcdsh_host::{DataOwner, HostProcessState, HostView};
use etcdsh_observe::diagnosis::evidence::weigh_links;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, PeerPort};
use etcdsh_observe::fixtures::facts::{Fault, fail_with, healthy, presented, set_flag};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::{HostAccess, HostObservation, MemberVerdict};
use rstest::rstest;

use crate::actions::{AddMember, ProveWrite, RemoveMember, RestartMember, StopMember};
use crate::plan::guard::check_action;
use crate::plan::refusals::refuse_by_findings;
use crate::{ChangeAction, ChangePlan};

/// infra1 responds at its own URL.
#[rstest]
#[case::forwarded_port(["dns", "dns"], Some(vec![1, 2, 3]), "not_reached not_reached", 3)]
#[case::one_url_for_all(["wrong_member", "wrong_member"], Some(vec![1, 2, 3]), "not_reached not_reached", 3)]
#[case::dead_behind_the_port(["dns", "dns"], Some(vec![1, 2]), "not_reached down", 2)]
#[case::dead_behind_one_url(["wrong_member", "wrong_member"], Some(vec![1, 2]), "not_reached down", 2)]
#[case::no_metrics(["connect_timeout", "dns"], None, "not_reached not_reached", 2)]
#[case::links_of_a_cut_member(["dns", "dns"], Some(vec![]), "not_reached not_reached", 2)]
#[case::dead(["", "unreachable"], Some(vec![1, 2]), "healthy down", 2)]
#[case::dead_without_metrics(["", "unreachable"], None, "healthy down", 2)]
#[case::hangs(["", "handshake_timeout"], Some(vec![1, 2, 3]), "healthy unresponsive", 2)]
#[case::refused_certificates(["tls_expired", "tls_expired"], Some(vec![1, 2, 3]), "degraded degraded", 3)]
fn unresponsive_members_are_assessed(
    #[case] failures: [&'static str; 2],
    #[case] links: Option<Vec<u64>>,
    #[case] verdicts: &str,
    #[case] working: usize,
) {
    let mut facts = healthy();
    (2..).zip(failures).filter(|(_, code)| !code.is_empty()).for_each(|(id, code)| fail_with(&mut facts, id, code));
    let mut view = facts.view;
    view.members[0].endpoint = Endpoint::parse(&view.members[0].member.client_urls[0], false).ok();
    weigh_links(&mut view, links.map(|ids| ids.into_iter().map(MemberId).collect::<Vec<_>>()).as_deref());
    let found = [1, 2].map(|at| view.assess_member(&view.members[at]).word()).join(" ");
    assert_eq!((found.as_str(), view.working_voters()), (verdicts, working));
    assert!(check_action(&ChangeAction::from(ProveWrite), &view).is_empty());
    assert!(!check_action(&ChangeAction::from(RestartMember::new(MemberId(1), "infra1")), &view).is_empty());
}

#[test]
fn process_state_takes_precedence_and_evidence_needs_a_quorum() {
    let mut facts = healthy();
    (2..=3).for_each(|id| fail_with(&mut facts, id, "unreachable"));
    let mut view = facts.view;
    weigh_links(&mut view, None);
    let host = HostView {
        name: "infra3".to_owned(),
        process: HostProcessState::Stopped,
        data: DataOwner::None,
        configured_name: None,
    };
    view.hosting = HostAccess::Drivers(vec![HostObservation {
        view: host,
        peer_urls: None,
        about: String::new(),
        joins_by_wal: false,
        lacks_etcd: false,
    }]);
    assert_eq!(
        [1, 2].map(|at| view.assess_member(&view.members[at])),
        [MemberVerdict::NotReached, MemberVerdict::Down]
    );
    (view.confirmed, view.members[0].linearizable) = (false, None);
    weigh_links(&mut view, None);
    assert_eq!(view.assess_member(&view.members[1]), MemberVerdict::Down);
    let stop = ChangeAction::from(StopMember { id: MemberId(1), name: "infra1".to_owned() });
    let refused: Vec<_> = check_action(&stop, &view).iter().map(|refusal| refusal.code).collect();
    assert_eq!(refused, [RefusalCode::NoQuorum, RefusalCode::LastVoter]);
}

/// The plans: restart infra1, restart infra2, replace infra2 in place, and elsewhere.
#[rstest]
#[case::expires_soon([false; 4], |f: &mut ClusterFacts| f.members[1].peer_port = Some(PeerPort::Tls(presented("10.0.0.2", 2))))]
#[case::expired([true, true, true, false], |f: &mut ClusterFacts| f.members[1].peer_port = Some(PeerPort::Tls(presented("10.0.0.2", -1))))]
#[case::other_name([true, true, true, false], |f: &mut ClusterFacts| f.members[1].peer_port = Some(PeerPort::Tls(presented("a.b", 99))))]
#[case::new_cluster([false, true, false, false], |f: &mut ClusterFacts| set_flag(f, "force-new-cluster", ""))]
fn finding_refuses_the_plans_that_it_breaks(#[case] expected: [bool; 4], #[case] fault: Fault) {
    let mut facts = healthy();
    fault(&mut facts);
    let plan = |action| ChangePlan::new("test", &facts.view).with_step(action, "");
    let replace = |host| {
        let add = ChangeAction::from(AddMember {
            name: "new".to_owned(),
            peer_urls: vec![format!("https://10.0.0.{host}:2380")],
            learner: true,
        });
        plan(ChangeAction::from(RemoveMember { id: MemberId(2) })).with_step(add, "")
    };
    let restart = |id| plan(ChangeAction::from(RestartMember::new(MemberId(id), "")));
    assert_eq!(
        [restart(1), restart(2), replace(2), replace(4)].map(|plan| !refuse_by_findings(&facts, &plan).is_empty()),
        expected
    );
}
