//! Reading operations while members are killed or frozen.

use std::time::{Duration, Instant};

use etcdsh_core::profile::Profile;
use etcdsh_tests::{
    ETCD_VERSIONS, TestCluster, get_column, get_row, run_on_versions, select_versions, wait_until, with_tls,
};
use serde_json::{Value as Json, json};

use super::{call_and_check_columns, call_operation, list_names};

/// Calls an operation that may wait for a whole timeout, and checks that it does not wait for a second one.
fn call_within_timeout(cluster: &TestCluster, profile: &Profile, name: &str) -> Json {
    let bound = profile.limits.for_request() * 2;
    let mut took = Duration::ZERO;
    // A busy machine makes a measurement longer, and never shorter.
    for _ in 0..3 {
        let start = Instant::now();
        let answer = call_and_check_columns(cluster, profile, name);
        took = start.elapsed();
        if took < bound {
            return answer;
        }
    }
    panic!("{name} took {took:?}, three times more than {bound:?}");
}

/// Checks whether an error names a duration, as a timeout does.
fn names_duration(error: &Json) -> bool {
    let mut words = error.as_str().unwrap_or_default().split([' ', ';', ':']);
    words.any(|word| word.ends_with('s') && word.trim_end_matches(char::is_alphabetic).parse::<f64>().is_ok())
}

#[test]
fn killed_members_are_down_and_cost_the_quorum_by_the_clock() {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| check_killed_members(setup.version));
}

fn check_killed_members(version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let [dead, other] = <[String; 2]>::try_from(cluster.list_followers()).unwrap();
    let leader = cluster.wait_for_leader();
    cluster.kill(&[&dead]);
    // The stopped member is the first endpoint, which causes no delay.
    let profile = cluster.profile_of_members(&[&dead, &other]);
    let start = Instant::now();
    call_and_check_columns(&cluster, &Profile { hosts: None, ..profile.clone() }, "health");
    assert!(start.elapsed() < profile.limits.for_connecting(), "{:?}", start.elapsed());
    let health = call_and_check_columns(&cluster, &profile, "health");
    assert_eq!((list_names(&health).len(), list_names(&health)[0]), (3, dead.as_str()));
    let dead_row = get_row(&health, &dead);
    assert_eq!(
        (&dead_row["verdict"], &dead_row["role"], &dead_row["latency"]),
        (&json!("down"), &json!("unknown"), &Json::Null)
    );
    assert_eq!(["reachable", "serializable", "linearizable"].map(|column| &dead_row[column]), [&json!(false); 3]);
    assert_eq!(dead_row["endpoint"], cluster.member(&dead).client_url());
    assert!(dead_row["error"].as_str().unwrap().contains("Connection refused"), "{dead_row}");
    for name in [&leader, &other] {
        assert_eq!(get_row(&health, name)["verdict"], "healthy", "{health}");
    }
    let status = call_operation(&cluster, "status");
    let dead_row = get_row(&status, &dead);
    let unknown =
        ["version", "db_size", "db_in_use", "raft_term", "raft_index", "raft_applied_index", "lag", "latency"];
    assert_eq!(unknown.map(|column| &dead_row[column]), [&Json::Null; 8]);
    assert!(dead_row["error"].as_str().unwrap().contains("Connection refused"), "{dead_row}");
    let quorum = call_operation(&cluster, "quorum");
    let facts = ["healthy", "verdict", "voters", "healthy_voters", "quorum", "tolerance", "leader", "down"];
    let expected = json!([false, "degraded", 3, 2, 2, 0, leader, [dead]]);
    assert_eq!(json!(facts.map(|column| &quorum[column])), expected);
    let members = call_operation(&cluster, "member list");
    assert_eq!(get_column(&members, "status"), ["started"; 3]);
    assert!(cluster.observe().unwrap().confirmed);

    cluster.kill(&[&other]);
    // Reading the disks may take longer than the timeout.
    let profile = Profile { hosts: None, ..cluster.profile() }.with_timeout(Duration::from_secs(2));
    // The last member stays leader until it notices the loss of the others.
    let quorum = wait_until("there is no leader", || match call_within_timeout(&cluster, &profile, "quorum") {
        quorum if quorum["leader"].is_null() => Ok(quorum),
        quorum => Err(quorum.to_string()),
    });
    assert_eq!(quorum["waiting"], json!([leader]));
    let expected = json!([false, "no_quorum", 3, 0, 2, -1, null, [dead, other]]);
    assert_eq!(json!(facts.map(|column| &quorum[column])), expected);
    assert!(quorum["revision"].as_i64().unwrap() >= 1, "{quorum}");
    let health = call_within_timeout(&cluster, &profile, "health");
    let left = get_row(&health, &leader);
    let reads = ["reachable", "serializable", "linearizable"].map(|column| &left[column]);
    assert_eq!((&left["verdict"], reads), (&json!("degraded"), [&json!(true), &json!(true), &json!(false)]));
    assert!(left["error"].is_string(), "{left}");
    let status = call_within_timeout(&cluster, &profile, "status");
    assert_eq!(get_row(&status, &leader)["version"], cluster.tools.version.as_str());
    // The list is from the last member alone, and not confirmed by a quorum.
    let members = call_within_timeout(&cluster, &profile, "member list");
    assert_eq!(
        (list_names(&members), get_column(&members, "is_leader")),
        (vec!["infra1", "infra2", "infra3"], vec![&json!(false); 3])
    );
    assert!(!cluster.observe_with_profile(&profile).unwrap().confirmed);
    let error = cluster.call_with_profile(&profile, "member remove", json!({ "member": dead })).unwrap_err();
    assert_eq!(error.code(), "no_quorum", "{error:?}");
}

#[test]
fn frozen_member_delays_a_call_by_one_timeout_by_the_clock() {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| check_frozen_member(setup.version));
}

fn check_frozen_member(version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let [frozen, other] = <[String; 2]>::try_from(cluster.list_followers()).unwrap();
    let leader = cluster.wait_for_leader();
    let timeout = Duration::from_secs(2);
    // The first profile has open connections; the second has new ones, with the frozen member as its first endpoint.
    let warm = cluster.profile().with_timeout(timeout);
    let first = cluster.profile_of_members(&[&frozen, &leader]).with_timeout(timeout);
    call_and_check_columns(&cluster, &warm, "health");
    cluster.pause(&frozen);
    for profile in [&warm, &first] {
        for name in ["health", "status", "quorum"] {
            let answer = call_within_timeout(&cluster, profile, name);
            if name == "quorum" {
                let facts = ["verdict", "healthy_voters", "tolerance", "leader", "down"].map(|column| &answer[column]);
                assert_eq!(json!(facts), json!(["degraded", 2, 0, leader, [frozen]]));
                continue;
            }
            let mut names = ["infra1", "infra2", "infra3"];
            names.sort_by_key(|name| **name != frozen);
            assert_eq!(list_names(&answer), names);
            let ill = get_row(&answer, &frozen);
            assert!(names_duration(&ill["error"]), "{ill}");
            assert_eq!((&ill["role"], &ill["latency"]), (&json!("unknown"), &Json::Null));
            if name == "health" {
                assert_eq!(ill["verdict"], "unresponsive", "{ill}");
                assert_eq!(
                    (&get_row(&answer, &leader)["verdict"], &get_row(&answer, &other)["verdict"]),
                    (&json!("healthy"), &json!("healthy"))
                );
            }
        }
    }
    cluster.resume(&frozen);
    wait_until("the member is healthy again", || match call_operation(&cluster, "quorum") {
        quorum if quorum["verdict"] == "healthy" => Ok(()),
        quorum => Err(quorum.to_string()),
    });

    // The others elect a new leader during the call.
    let leader = cluster.wait_for_leader();
    cluster.pause(&leader);
    let health = call_within_timeout(&cluster, &cluster.profile_of_members(&[&leader, &other]), "health");
    assert_eq!(get_row(&health, &leader)["verdict"], "unresponsive", "{health}");
    let well = health.as_array().unwrap().iter().filter(|row| row["verdict"] == "healthy").count();
    assert_eq!(well, 2, "{health}");
    let quorum = call_within_timeout(&cluster, &warm, "quorum");
    assert_eq!((&quorum["verdict"], &quorum["down"]), (&json!("degraded"), &json!([leader])));
    assert_ne!(quorum["leader"], leader.as_str());
    cluster.resume(&leader);
}
