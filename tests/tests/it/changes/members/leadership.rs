//! Changes of the leader and of peer URLs.

use etcdsh_tests::{ETCD_VERSIONS, TestCluster, get_row, run_on_versions, select_versions, with_tls};
use serde_json::{Value as Json, json};

use super::{call, expect_error, list_outcomes};

#[test]
fn leadership_moves_to_healthy_voters_only() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| check_leadership_transfer(setup.version));
}

fn check_leadership_transfer(version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let (cluster, first) = (&cluster, cluster.wait_for_leader());
    let dry_run_report = call(cluster, "leader move", json!({ "dry_run": true }));
    assert_eq!(json!([dry_run_report["executed"], dry_run_report["plan"][0]["step"]]), json!([false, "move_leader"]));
    assert_eq!(cluster.wait_for_leader(), first);

    let moved = call(cluster, "leader move", json!({}));
    let second = moved["after"]["leader"].as_str().unwrap();
    assert_eq!((list_outcomes(&moved), cluster.wait_for_leader().as_str()), (vec![("move_leader", "done")], second));
    assert_ne!(second, first);
    let back = call(cluster, "leader move", json!({ "member": first }));
    assert_eq!((list_outcomes(&back), cluster.wait_for_leader()), (vec![("move_leader", "done")], first.clone()));
    let again = call(cluster, "leader move", json!({ "member": first }));
    assert_eq!(list_outcomes(&again), [("move_leader", "already")]);

    check_peer_url_updates(cluster);

    let added = call(cluster, "member add", json!({ "name": "infra4", "peer_urls": [cluster.find_free_peer_url()] }));
    let refusal = |member: &Json| expect_error(cluster, "leader move", json!({ "member": member }));
    let learner = refusal(&added["member_id"]);
    assert!(learner.code() == "bad_transferee" && learner.to_string().contains("learner"), "{learner:?}");
    let dead = cluster.list_followers().remove(0);
    cluster.kill(&[&dead]);
    assert_eq!(refusal(&json!(dead)).code(), "bad_transferee");
    assert_eq!(cluster.wait_for_leader(), first);
}

/// Adds a second peer URL to a member, and removes it again.
fn check_peer_url_updates(cluster: &TestCluster) {
    let own = cluster.member("infra2").peer_url().to_owned();
    let update = |urls: &[&str]| json!({ "member": "infra2", "peer_urls": urls });
    let urls = || {
        let members = call(cluster, "member list", json!({}));
        let mut urls = get_row(&members, "infra2")["peer_urls"].as_array().unwrap().clone();
        urls.sort_by_key(Json::to_string);
        urls
    };
    let more = cluster.find_free_peer_url();
    let done = call(cluster, "member update", update(&[&own, &more]));
    assert_eq!(list_outcomes(&done), [("update_peer_urls", "done")]);
    let mut expected = [json!(own), json!(more)];
    expected.sort_by_key(Json::to_string);
    assert_eq!(urls(), expected);
    assert_eq!(
        list_outcomes(&call(cluster, "member update", update(&[&more, &own]))),
        [("update_peer_urls", "already")]
    );
    call(cluster, "member update", update(&[&own]));
    assert_eq!(urls(), [json!(own)]);
    let taken = expect_error(cluster, "member update", update(&[cluster.member("infra1").peer_url()]));
    assert_eq!(taken.code(), "peer_url_in_use", "{taken:?}");
    let plain =
        expect_error(cluster, "member update", update(&[&cluster.find_free_peer_url().replace("https:", "http:")]));
    assert_eq!(plain.code(), "peer_scheme_differs", "{plain:?}");
    let none = expect_error(cluster, "member update", json!({ "member": "infra2" }));
    assert_eq!((none.code(), none.argument_name()), ("invalid_argument", Some("peer_urls")));
}
