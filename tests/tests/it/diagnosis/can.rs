//! `can` for each kind of member: unstarted, learner, healthy, stopped and suspended.

use std::time::Duration;

use etcdsh_core::profile::Profile;
use etcdsh_tests::{ETCD_VERSIONS, TestCluster, get_column, get_row, run_on_versions, select_versions, with_tls};
use serde_json::{Value as Json, json};

/// Asks about a change. Returns whether it is allowed, whether the server accepts it, and the codes of the refusals.
fn change_verdict(cluster: &TestCluster, profile: &Profile, action: &str, member: &Json) -> (bool, bool, Vec<String>) {
    let can = cluster.call_with_profile(profile, "can", json!({ "action": action, "member": member })).unwrap();
    let codes =
        get_column(&can["refusals"], "code").into_iter().map(|code| code.as_str().unwrap().to_owned()).collect();
    (can["allowed"].as_bool().unwrap(), can["server_accepts"].as_bool().unwrap(), codes)
}

#[test]
#[ignore = "slow"]
fn can_knows_each_kind_of_member() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup| check_each_kind_of_member(setup.version));
}

fn check_each_kind_of_member(version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let cluster = &cluster;
    let all = cluster.profile();
    let leader = cluster.wait_for_leader();
    let [first, second] = <[String; 2]>::try_from(cluster.list_followers()).unwrap();
    let is = |action: &str, member: &Json, allowed: bool, server: bool, codes: &[&str]| {
        let expected = (allowed, server, codes.iter().map(|code| (*code).to_owned()).collect());
        assert_eq!(change_verdict(cluster, &all, action, member), expected, "{action} {member}");
    };
    let peer_url = json!(cluster.find_free_peer_url());
    is("add", &peer_url, true, true, &[]);
    is("add", &json!(cluster.member(&first).peer_url()), false, false, &["peer_url_in_use", "server_would_refuse"]);
    is("add", &json!("http://127.0.0.1:9"), false, true, &["peer_scheme_differs"]);

    // An unstarted learner is found by its ID and its peer URL.
    let added = cluster.call("member add", json!({ "name": "infra4", "peer_urls": [peer_url] })).unwrap();
    let id = &added["member_id"];
    for learner in [id, &peer_url] {
        is("promote", learner, false, false, &["learner_lagging", "server_would_refuse"]);
        is("remove", learner, true, true, &[]);
        is("move_leader", learner, false, false, &["bad_transferee", "server_would_refuse"]);
        is("restart", learner, true, true, &[]);
    }
    // The member exists already, so the change is allowed, but the server would not add it again.
    is("add", &peer_url, true, false, &[]);

    // A running learner is found by its name and its client URL too.
    let start = &added["start"]["ETCD_INITIAL_CLUSTER"];
    let joined = cluster.join("infra4", start);
    for learner in [id, &peer_url, &joined["client_url"], &json!("infra4")] {
        is("promote", learner, true, true, &[]);
        is("remove", learner, true, true, &[]);
        is("move_leader", learner, false, false, &["bad_transferee", "server_would_refuse"]);
    }
    check_member_names(cluster, &first);
    let voter = |action: &str| {
        let args = json!({ "action": action, "member": first });
        cluster.call("can", args).unwrap_err().code()
    };
    assert_eq!(voter("promote"), "invalid_argument");
    is("remove", &json!(first), true, true, &[]);
    is("move_leader", &json!(first), true, true, &[]);
    cluster.call("member remove", json!({ "member": "infra4" })).unwrap();

    // One voter is suspended, and then killed. No other voter can be removed or restarted meanwhile.
    let short = all.clone().with_timeout(Duration::from_secs(5));
    cluster.pause(&first);
    check_verdicts_with_one_down(cluster, &short, [&leader, &first, &second]);
    cluster.resume(&first);
    cluster.kill(&[&first]);
    check_verdicts_with_one_down(cluster, &all, [&leader, &first, &second]);
}

/// Finds a member by its name, its ID, and each of its URLs.
fn check_member_names(cluster: &TestCluster, name: &str) {
    let members = cluster.call("member list", json!({})).unwrap();
    let member = get_row(&members, name);
    let text = |value: &Json| value.as_str().unwrap().to_owned();
    let id = text(&member["member_id"]);
    let peer = cluster.member(name);
    let client = text(&member["client_urls"][0]);
    let whole = format!("{name} ({id})");
    let more = [format!("0x{id}"), id.to_uppercase(), format!("{client}/")];
    for given in [name.to_owned(), id, peer.peer_url().to_owned(), client].into_iter().chain(more) {
        let can = cluster.call("can", json!({ "action": "restart", "member": given })).unwrap();
        assert_eq!(can["member"], whole, "{given}");
    }
}

fn check_verdicts_with_one_down(cluster: &TestCluster, profile: &Profile, [leader, away, other]: [&str; 3]) {
    let is = |action: &str, member: &str, allowed: bool, server: bool, codes: &[&str]| {
        let expected = (allowed, server, codes.iter().map(|code| (*code).to_owned()).collect());
        assert_eq!(change_verdict(cluster, profile, action, &json!(member)), expected, "{action} {member}");
    };
    is("remove", away, true, true, &[]);
    is("restart", away, true, true, &[]);
    is("move_leader", away, false, false, &["bad_transferee", "server_would_refuse"]);
    is("remove", other, false, false, &["quorum_at_risk", "server_would_refuse"]);
    is("restart", leader, false, true, &["others_unhealthy", "quorum_at_risk"]);
    is("add", &cluster.find_free_peer_url(), false, false, &["server_would_refuse"]);
    let members = cluster.call_with_profile(profile, "member list", json!({})).unwrap();
    let is_leader = [leader, away, other].map(|name| &get_row(&members, name)["is_leader"]);
    assert_eq!(is_leader, [&json!(true), &json!(false), &json!(false)], "{members}");
    assert_eq!(get_column(&members, "status"), ["started"; 3]);
    assert_eq!(cluster.call_with_profile(profile, "alarm list", json!({})).unwrap(), json!([]));
}
