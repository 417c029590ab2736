//! Predicted answers of a server, compared with the answers of real servers.

use std::time::{Duration, Instant};

use etcdsh_core::change::ChangeAction;
use etcdsh_core::change::actions::MemberSelector;
use etcdsh_core::change::actions::{AddMember, MoveLeader, PromoteMember, RemoveMember, UpdatePeerUrls};
use etcdsh_core::id::MemberId;
use etcdsh_core::observe::ClusterView;
use etcdsh_core::observe::view::MemberView;
use etcdsh_core::profile::Profile;
use etcdsh_tests::{
    ETCD_VERSIONS, TestCluster, VersionSetup, run_command, run_on_versions, wait_until, with_tls, without_tls,
};
use serde_json::json;

/// The limit for refusals that are temporary.
const TEMPORARY_REFUSALS: Duration = Duration::from_secs(20);

/// Sends an action to the server, and checks that the answer is as predicted. Returns whether the server accepted it.
fn check_prediction(cluster: &TestCluster, action: &ChangeAction) -> bool {
    let start = Instant::now();
    loop {
        let view = cluster.observe().unwrap();
        let predicted = action.check_accepted(&view).map_err(|rejection| rejection.to_string());
        let answered = send_action(cluster, action, &view);
        match (&predicted, &answered) {
            (Ok(()), Ok(_)) => return true,
            (Ok(()), Err(error)) if is_temporary(action, error) && start.elapsed() < TEMPORARY_REFUSALS => {}
            (Err(predicted), Err(answered)) if answered.contains(predicted) => return false,
            // The timeout of the server or that of etcdctl ends the call.
            (Err(predicted), Err(answered))
                if predicted.contains("timed out") && answered.contains("deadline exceeded") =>
            {
                return false;
            }
            _ => panic!("{action:?}: predicted {predicted:?}, answered {answered:?}; {}", describe_state(&view)),
        }
    }
}

/// Checks whether a refusal is temporary. A server counts a connection only after five seconds, and reuses the ID of a
/// member that was removed in the same second.
fn is_temporary(action: &ChangeAction, error: &str) -> bool {
    error.contains("unhealthy cluster")
        || (matches!(action, ChangeAction::AddMember(_)) && error.contains("member not found"))
}

fn describe_state(view: &ClusterView) -> String {
    let one = |m: &MemberView| {
        format!("{} {} {}", name_or_url(&m.member), view.member_role(m).word(), view.assess_member(m).word())
    };
    view.members.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// Sends an action with etcdctl to the leader, or to any member that responds.
fn send_action(cluster: &TestCluster, action: &ChangeAction, view: &ClusterView) -> Result<String, String> {
    let answering = || view.members.iter().find(|m| m.known_status().is_some()).unwrap();
    let endpoint =
        view.leader().filter(|m| m.known_status().is_some()).unwrap_or_else(answering).endpoint.clone().unwrap();
    let mut etcdctl = cluster.etcdctl_for_profile(&Profile { endpoints: vec![endpoint], ..cluster.profile() });
    etcdctl.arg("--command-timeout=3s");
    let hex = |id: &MemberId| id.to_string();
    match action {
        ChangeAction::AddMember(AddMember { name, peer_urls, learner }) => {
            etcdctl.args(["member", "add", name, "--peer-urls", &peer_urls.join(",")]);
            etcdctl.args(learner.then_some("--learner"))
        }
        ChangeAction::RemoveMember(RemoveMember { id }) => etcdctl.args(["member", "remove", &hex(id)]),
        ChangeAction::PromoteMember(PromoteMember { who: MemberSelector::Id(id) }) => {
            etcdctl.args(["member", "promote", &hex(id)])
        }
        ChangeAction::UpdatePeerUrls(UpdatePeerUrls { id, peer_urls }) => {
            etcdctl.args(["member", "update", &hex(id), "--peer-urls", &peer_urls.join(",")])
        }
        ChangeAction::MoveLeader(MoveLeader { to, .. }) => etcdctl.args(["move-leader", &hex(to)]),
        _ => panic!("this action is not sent to a server"),
    };
    run_command(&mut etcdctl, "")
}

fn add_member(peer_url: &str, learner: bool) -> ChangeAction {
    AddMember { name: "new".to_owned(), peer_urls: vec![peer_url.to_owned()], learner }.into()
}

fn add_learner(peer_url: &str) -> ChangeAction {
    add_member(peer_url, true)
}

fn add_voter(peer_url: &str) -> ChangeAction {
    add_member(peer_url, false)
}

/// Returns the ID of a member by its name or its peer URL.
fn find_member_id(cluster: &TestCluster, member: &str) -> MemberId {
    let view = cluster.observe().unwrap();
    let named = |m: &&_| name_or_url(m) == member;
    view.members.iter().map(|m| &m.member).find(named).unwrap_or_else(|| panic!("no {member}")).id
}

fn name_or_url(member: &etcdsh_core::member::Member) -> &str {
    if member.has_started() { &member.name } else { member.peer_urls.first().map_or("", String::as_str) }
}

fn remove_member(cluster: &TestCluster, member: &str) -> bool {
    check_prediction(cluster, &ChangeAction::from(RemoveMember { id: find_member_id(cluster, member) }))
}

fn promote_member(cluster: &TestCluster, member: &str) -> bool {
    check_prediction(cluster, &ChangeAction::from(PromoteMember { who: find_member_id(cluster, member).into() }))
}

fn move_leader(cluster: &TestCluster, member: &str) -> bool {
    check_prediction(cluster, &ChangeAction::from(MoveLeader { to: find_member_id(cluster, member), from: None }))
}

fn update_peer_url(cluster: &TestCluster, member: &str, peer_url: &str) -> bool {
    let action = ChangeAction::from(UpdatePeerUrls {
        id: find_member_id(cluster, member),
        peer_urls: vec![peer_url.to_owned()],
    });
    check_prediction(cluster, &action)
}

/// Kills a member, and waits until the leader has noticed.
fn kill_member(cluster: &TestCluster, member: &str) {
    let log = cluster.member(&cluster.wait_for_leader()).log_path();
    let peer_field = format!("\"peer-id\":\"{}\"", find_member_id(cluster, member));
    let noticed = || {
        let lines = std::fs::read_to_string(&log).unwrap();
        lines.lines().filter(|line| line.contains("peer became inactive") && line.contains(&peer_field)).count()
    };
    let before = noticed();
    cluster.kill(&[member]);
    wait_until("the leader has noticed", || {
        if noticed() > before { Ok(()) } else { Err("no line in its log".to_owned()) }
    });
}

#[test]
#[ignore = "slow"]
fn answers_to_three_members_are_predicted() {
    run_on_versions(ETCD_VERSIONS, |setup: VersionSetup| check_three_members(setup.version));
}

fn check_three_members(version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let (cluster, new, newer) = (&cluster, cluster.find_free_peer_url(), cluster.find_free_peer_url());
    let [follower, other] = <[String; 2]>::try_from(cluster.list_followers()).unwrap();
    let by_quorum = version != "3.4";

    // All are up.
    assert!(check_prediction(cluster, &add_learner(&new)));
    assert!(!check_prediction(cluster, &add_learner(&newer)));
    assert!(!promote_member(cluster, &new) && !move_leader(cluster, &new));
    assert!(remove_member(cluster, &new));
    assert!(check_prediction(cluster, &add_voter(&new)));
    assert_eq!(check_prediction(cluster, &add_learner(&newer)), by_quorum);
    assert_eq!(by_quorum, by_quorum && remove_member(cluster, &newer));
    assert!(!promote_member(cluster, &new));
    assert!(update_peer_url(cluster, &new, &newer));
    assert!(remove_member(cluster, &newer));
    assert!(!check_prediction(cluster, &add_voter(cluster.member("infra1").peer_url())));
    assert!(!update_peer_url(cluster, "infra1", cluster.member("infra2").peer_url()));
    assert!(update_peer_url(cluster, "infra1", cluster.member("infra1").peer_url()));
    assert!(!promote_member(cluster, &follower));
    assert!(!check_prediction(cluster, &ChangeAction::from(RemoveMember { id: MemberId(0x1234) })));
    assert!(!check_prediction(cluster, &ChangeAction::from(MoveLeader { to: MemberId(0x1234), from: None })));
    let leader = cluster.wait_for_leader();
    assert!(move_leader(cluster, &leader) && move_leader(cluster, &follower) && move_leader(cluster, &leader));

    // A learner runs, and becomes the fourth voter.
    let added = cluster.call("member add", json!({ "name": "infra4", "peer_urls": [new] })).unwrap();
    let start = &added["start"]["ETCD_INITIAL_CLUSTER"];
    cluster.join("infra4", start);
    assert!(!check_prediction(cluster, &add_learner(&newer)) && !move_leader(cluster, "infra4"));
    assert!(promote_member(cluster, "infra4") && !promote_member(cluster, "infra4"));
    assert!(remove_member(cluster, "infra4"));

    // One is down.
    kill_member(cluster, &follower);
    assert!(!check_prediction(cluster, &add_learner(&newer)) && !check_prediction(cluster, &add_voter(&newer)));
    assert!(!remove_member(cluster, &other) && !move_leader(cluster, &follower) && !promote_member(cluster, &follower));
    assert!(remove_member(cluster, &follower));

    check_two_members(cluster, &other);
}

fn check_two_members(cluster: &TestCluster, follower: &str) {
    let new = cluster.find_free_peer_url();
    let newer = cluster.find_free_peer_url();
    assert!(check_prediction(cluster, &add_learner(&new)) && remove_member(cluster, &new));
    // The third never starts.
    assert!(check_prediction(cluster, &add_voter(&new)));
    assert!(!check_prediction(cluster, &add_voter(&newer)) && !check_prediction(cluster, &add_learner(&newer)));
    assert!(!remove_member(cluster, follower) && !move_leader(cluster, &new) && !promote_member(cluster, &new));
    assert!(remove_member(cluster, &new));
    assert!(remove_member(cluster, follower));

    // One member is left.
    let last = cluster.wait_for_leader();
    assert!(!remove_member(cluster, &last) && !promote_member(cluster, &last) && move_leader(cluster, &last));
    assert!(check_prediction(cluster, &add_learner(&new)) && remove_member(cluster, &new));
    // The second member never starts, so the quorum is lost for good.
    assert!(check_prediction(cluster, &add_voter(&new)));
    let lost = || if cluster.observe().is_ok_and(|view| view.leader().is_none()) { Ok(()) } else { Err(String::new()) };
    wait_until("there is no leader", lost);
    assert!(
        !check_prediction(cluster, &add_voter(&newer))
            && !check_prediction(cluster, &add_learner(&newer))
            && !remove_member(cluster, &new)
    );
}

#[test]
fn answers_after_quorum_loss_are_predicted() {
    run_on_versions(ETCD_VERSIONS, |setup: VersionSetup| check_two_members_with_one_down(setup.version));
}

fn check_two_members_with_one_down(version: &str) {
    let cluster = TestCluster::start(version, without_tls(2));
    let (cluster, follower, new) = (&cluster, cluster.list_followers().remove(0), cluster.find_free_peer_url());
    // Its connections are old enough to count.
    assert!(check_prediction(cluster, &add_learner(&new)) && remove_member(cluster, &new));
    cluster.use_default_timeouts();
    kill_member(cluster, &follower);
    let lost = || if cluster.observe().is_ok_and(|view| view.leader().is_none()) { Ok(()) } else { Err(String::new()) };
    wait_until("there is no leader", lost);
    assert!(
        !check_prediction(cluster, &add_learner(&new))
            && !check_prediction(cluster, &add_voter(&new))
            && !remove_member(cluster, &follower)
    );
}
