//! Findings about members that respond late, wrongly or not at all.

use etcdsh_base::endpoint::Endpoint;

use super::*;
use crate::view::MemberFailure;

#[rstest]
#[case("unreachable", "is down")]
#[case("handshake_timeout", "is unresponsive")]
fn unresponsive_member_has_no_open_port(#[case] failure: &'static str, #[case] verdict: &str) {
    let mut facts = ClusterFacts { is_auth_enabled: Some(false), ..healthy() };
    fail_with(&mut facts, 3, failure);
    assert_eq!(codes(&facts), [(Error, FindingCode::MEMBER_UNHEALTHY), (Warning, FindingCode::NO_TOLERANCE)]);
    assert!(run_checks(&facts).iter().any(|it| it.message.contains(verdict) && it.remedy.contains("`cluster recover")));
}

#[test]
fn foreign_cluster_is_an_error() {
    let mut facts = healthy();
    let failure = MemberFailure::without_request("cluster_mismatch", "");
    facts.endpoints = vec![(Endpoint::parse("10.0.0.4:2379", false).unwrap(), Some(failure))];
    assert_eq!(codes(&facts), [(Error, FindingCode::FOREIGN_CLUSTER)]);
    change_member(&mut facts, 3, |m| *m = build_member(3, TestMemberState::Unstarted, true, None, 0));
    fail_with(&mut facts, 3, "cluster_mismatch");
    assert!(codes(&facts).contains(&(Error, FindingCode::MEMBER_UNHEALTHY)));
}

#[rstest]
#[case::few_probes(20.0, None, false)]
#[case::fast_since_the_last_run(100.0, Some((19.5, 90.0)), false)]
#[case::slow_since_the_last_run(100.0, Some((17.0, 90.0)), true)]
fn slow_network_needs_many_and_recent_probes(
    #[case] count: f64,
    #[case] previous: Option<(f64, f64)>,
    #[case] is_slow: bool,
) {
    let mut facts = healthy();
    let [sum, number] =
        ["sum", "count"].map(|part| format!("etcd_network_peer_round_trip_time_seconds_{part}{{To=\"3\"}}"));
    set_metrics(&mut facts, &[], &[(&sum, 20.0), (&number, count)]);
    add_earlier_run(&mut facts, 1, 40 << 20);
    let before = facts.earlier_runs[0].members.get_mut("2").unwrap();
    before.started = Some((NOW - 864_000) as f64);
    before.round_trips.extend(previous.map(|probes| ("3".to_owned(), probes)));
    assert_eq!(codes(&facts).contains(&(Warning, FindingCode::PEER_SLOW)), is_slow);
}
