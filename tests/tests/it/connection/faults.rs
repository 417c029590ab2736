//! Connections that break, stall, or lead to another server.

use std::time::Duration;

use etcdsh_core::event::OperationEvent;
use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::ports::{BlackHole, StubServer};
use etcdsh_tests::proxy::{FaultDirection, FaultEffect, FaultRepeat, FaultTrigger};
use etcdsh_tests::{TestCaller, TestCluster, find_free_port, get_column, json_to_record, without_tls};
use rstest::rstest;
use serde_json::{Value, json};

use crate::fixtures::proxied_cluster::ProxiedCluster;
use etcdsh_tests::failures::{
    CaseTable, choose_profile, error_fields, error_text, expect_error, expect_snapshot_error, file_names, test_profile,
};

#[test]
fn each_unusable_endpoint_gets_its_own_error_code() {
    let caller = TestCaller::new();
    let unresponsive = StubServer::start_unresponsive();
    let hole = BlackHole::new();
    let web = StubServer::start_replying("HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n");
    let ssh = StubServer::start_replying("SSH-2.0-OpenSSH_9.2\r\n");
    let cases = [
        ("a closed port", format!("http://127.0.0.1:{}", find_free_port()), "Connection refused"),
        ("an unresponsive port", format!("http://127.0.0.1:{}", unresponsive.port), "HTTP/2"),
        ("a black hole", format!("http://127.0.0.1:{}", hole.port), ""),
        ("an unknown name", "https://name.invalid:2379".to_owned(), "name.invalid"),
        ("a web server", format!("http://127.0.0.1:{}", web.port), "HTTP/1.1 400 Bad Request"),
        ("another server", format!("http://127.0.0.1:{}", ssh.port), "SSH-2.0-OpenSSH_9.2"),
    ];
    let mut table = CaseTable::default();
    for (case, endpoint, data) in cases {
        let profile = choose_profile(
            &caller,
            &endpoint,
            ["an unresponsive port", "a black hole", "an unknown name"].contains(&case),
        );
        table.add_error(case, &expect_error(&caller, &profile, "member list", json!({})), data);
        expect_snapshot_error(&caller, &profile);
    }
    for port in [&unresponsive, &web, &ssh] {
        assert!(port.accepted_count() > 0, "no connection to port {}", port.port);
    }
    insta::assert_snapshot!(table, @"
    a closed port: unreachable, sent never
    an unresponsive port: handshake_timeout, sent never
    a black hole: connect_timeout, sent never
    an unknown name: dns, sent never
    a web server: not_etcd, sent never
    another server: not_etcd, sent never, like a web server
    ");
}

#[test]
fn endpoints_of_two_clusters_are_rejected_before_any_change() {
    let one = || TestCluster::start("3.6", without_tls(1));
    let first = one();
    let second = one();
    let caller = &first.caller;
    let ids: Vec<Value> =
        [&first, &second].map(|cluster| cluster.call("quorum", json!({})).unwrap()["cluster_id"].clone()).to_vec();
    let endpoints = format!("{},{}", first.profile().endpoints[0], second.profile().endpoints[0]);
    let mixed = test_profile(caller, &endpoints, &[]);
    let pinned = |cluster: &TestCluster, id: &Value| {
        test_profile(caller, &cluster.profile().endpoints[0].to_string(), &[("cluster_id", id.as_str().unwrap())])
    };
    let add = json!({"name": "infra9", "peer_urls": ["http://127.0.0.1:9"]});
    let mut table = CaseTable::default();
    let mut row = |case: &str, profile: &Profile, name: &str, args: &Value, remedy: &str| {
        let error = expect_error(caller, profile, name, args.clone());
        assert!(ids.iter().all(|id| error.to_string().contains(id.as_str().unwrap())), "{case}: {error}");
        table.add_error(case, &error, remedy);
    };
    for (name, args) in [("status", json!({})), ("member list", json!({})), ("member add", add.clone())] {
        row(name, &mixed, name, &args, "`cluster recover --endpoints ");
    }
    row("another cluster_id", &pinned(&second, &ids[0]), "member add", &add, "cluster_id");
    for cluster in [&first, &second] {
        let members = cluster.call("member list", json!({})).unwrap();
        assert_eq!(members.as_array().unwrap().len(), 1, "{members}");
    }
    assert_eq!(caller.call(&pinned(&first, &ids[0]), "quorum", json!({})).unwrap()["cluster_id"], ids[0]);
    insta::assert_snapshot!(table, @"
    status: cluster_mismatch, sent maybe
    member list: cluster_mismatch, sent maybe, like status
    member add: cluster_mismatch, sent never, like status
    another cluster_id: cluster_mismatch, sent never
    ");
}

#[rstest]
fn keys_are_complete_after_a_broken_connection(#[values("3.6", "3.7")] version: &str) {
    let proxied = ProxiedCluster::start_version(version, false);
    proxied.fill(20);
    let ProxiedCluster { cluster, proxy } = &proxied;
    let through = test_profile(&cluster.caller, &format!("http://127.0.0.1:{}", proxy.port), &[]);
    let read = || cluster.call_with_profile(&through, "keys", json!({})).unwrap();
    let whole = read();
    assert_eq!(get_column(&whole, "key").len(), 20);
    for what in [FaultEffect::Cut, FaultEffect::Reset] {
        let before = proxy.fired_count();
        proxy.arm_fault(FaultRepeat::Once, FaultDirection::ToClient, FaultTrigger::AfterBytes(9 << 20), what);
        assert!(read() == whole, "{what:?}: not the same keys");
        assert_eq!(proxy.fired_count(), before + 1, "{what:?}: the fault did not fire");
    }
}

#[test]
fn a_snapshot_with_a_broken_connection_leaves_no_file() {
    let ProxiedCluster { cluster, proxy } = &{
        let proxied = ProxiedCluster::start(false);
        proxied.fill(20);
        proxied
    };
    let caller = &cluster.caller;
    let url = format!("http://127.0.0.1:{}", proxy.port);
    let megabytes = |count: u64| FaultTrigger::AfterBytes(count << 20);
    let cases = [
        ("cut", FaultRepeat::Once, FaultEffect::Cut, megabytes(5), ""),
        // A snapshot that has not begun is requested again, so the connection has to break twice.
        ("cut in the first piece", FaultRepeat::Always, FaultEffect::Cut, FaultTrigger::AfterBytes(20_000), ""),
        ("reset", FaultRepeat::Once, FaultEffect::Reset, megabytes(5), ""),
        ("closed by the server", FaultRepeat::Once, FaultEffect::HalfClose, megabytes(5), ""),
        ("stalled", FaultRepeat::Once, FaultEffect::Stall, megabytes(5), "--idle"),
        ("lost", FaultRepeat::Once, FaultEffect::BlackHole, megabytes(5), "--idle"),
        ("a bit flipped", FaultRepeat::Once, FaultEffect::Flip, megabytes(5), "SHA-256"),
    ];
    let mut table = CaseTable::default();
    for (number, (case, times, what, when, data)) in cases.into_iter().enumerate() {
        let before = proxy.fired_count();
        proxy.arm_fault(times, FaultDirection::ToClient, when, what);
        let hangs = matches!(what, FaultEffect::Stall | FaultEffect::BlackHole);
        let through = choose_profile(caller, &url, hangs);
        // Another timeout prevents the reuse of a connection from the previous case.
        let timeout = through.limits.for_request() + Duration::from_millis(number as u64);
        let profile = through.with_timeout(timeout);
        table.add_error(case, &expect_snapshot_error(caller, &profile), data);
        assert!(proxy.fired_count() > before, "{case}: the fault did not fire");
    }
    proxy.disarm_fault();
    let path = cluster.home().join("good.db");
    cluster
        .call_with_profile(&test_profile(caller, &url, &[]), "snapshot save", json!({"path": path.to_str()}))
        .unwrap();
    assert!(file_names(cluster.home()).contains(&"good.db".to_owned()));
    insta::assert_snapshot!(table, @"
    cut: snapshot_cut, sent maybe
    cut in the first piece: connection_lost, sent maybe
    reset: snapshot_cut, sent maybe, like cut
    closed by the server: snapshot_cut, sent maybe, like cut
    stalled: snapshot_stalled, sent maybe
    lost: snapshot_stalled, sent maybe, like stalled
    a bit flipped: snapshot_corrupt
    ");
}

#[test]
fn reads_are_repeated_after_a_broken_connection_and_changes_are_not() {
    let proxied = ProxiedCluster::start(false);
    let ProxiedCluster { cluster, proxy } = &proxied;
    let caller = &cluster.caller;
    let through = proxied.profile();
    let before = cluster.call_with_profile(&through, "member list", json!({})).unwrap();
    for what in [FaultEffect::Cut, FaultEffect::Reset, FaultEffect::HalfClose] {
        proxy.arm_fault(FaultRepeat::Once, FaultDirection::ToClient, FaultTrigger::AfterBytes(0), what);
        assert_eq!(cluster.call_with_profile(&through, "member list", json!({})).unwrap(), before, "{what:?}");
    }
    assert_eq!(proxy.fired_count(), 3);

    // The request is applied and its answer is lost. A read shows that it was applied.
    let url = "http://127.0.0.1:9";
    let connections = proxy.connection_count();
    proxy.arm_fault(
        FaultRepeat::Once,
        FaultDirection::ToClient,
        FaultTrigger::OnPattern(url.as_bytes().to_vec()),
        FaultEffect::Reset,
    );
    let add = json!({"name": "infra9", "peer_urls": [url], "wait": "5s"});
    let report = cluster.call_with_profile(&through, "member add", add.clone()).unwrap();
    assert_eq!(proxy.fired_count(), 4, "the answer was not lost: {report}");
    assert!(proxy.connection_count() > connections, "the connection was not broken");
    assert_eq!((&report["ok"], &report["steps"][0]["outcome"]), (&json!(true), &json!("done")), "{report}");
    assert_eq!(report["start"]["ETCD_NAME"], "infra9", "{report}");
    let members = cluster.call("member list", json!({})).unwrap();
    let added: Vec<_> = members.as_array().unwrap().iter().filter(|m| m["peer_urls"] == json!([url])).collect();
    assert_eq!(added.len(), 1, "{members}");
    assert_eq!(report["member_id"], added[0]["member_id"]);

    // The request itself is lost. No read shows it, and it is not sent again.
    let removed = added[0]["member_id"].as_str().unwrap();
    cluster.call_with_profile(&through, "member remove", json!({"member": removed})).unwrap();
    proxy.arm_fault(
        FaultRepeat::Once,
        FaultDirection::ToServer,
        FaultTrigger::OnPattern(url.as_bytes().to_vec()),
        FaultEffect::Cut,
    );
    let add = json!({"name": "infra9", "peer_urls": [url], "wait": "1s"});
    let error = expect_error(caller, &through, "member add", add);
    assert_eq!(proxy.fired_count(), 5, "the request was not lost");
    let members = cluster.call("member list", json!({})).unwrap();
    assert_eq!(members.as_array().unwrap().len(), 1, "{members}");
    assert_eq!(error_fields(&error), "outcome_unknown, sent maybe");
    assert!(error.help().unwrap().contains("member list"), "{}", error_text(&error));
}

#[test]
fn a_lost_leader_between_two_steps_stops_the_change() {
    let cluster = TestCluster::start("3.6", SandboxOptions::default());
    let leader = cluster.wait_for_leader();
    let profile = cluster.profile();
    let plan =
        cluster.call("member remove", json!({"member": leader, "dry_run": true, "allow": ["member_healthy"]})).unwrap();
    let next = plan["plan"][0]["target"].as_str().unwrap().split(' ').next().unwrap().to_owned();
    let pid = cluster.member(&next).to_row().unwrap().pid.unwrap();
    let pid = rustix::process::Pid::from_raw(pid.try_into().unwrap()).unwrap();
    let kill = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Step { number: 2, .. }) {
            rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
        }
    };
    let args = json_to_record(json!({"member": leader, "wait": "3s", "allow": ["member_healthy"]}));
    let error = cluster.caller.call_for_value_with_events(&profile, "member remove", args, &kill).unwrap_err();
    let report = etcdsh_tests::value_to_json(&error.partial_report().unwrap());
    let outcomes: Vec<_> = get_column(&report["steps"], "outcome");
    assert_eq!(outcomes, ["done", "failed"], "{report}");
    let members = cluster.call("member list", json!({})).unwrap();
    assert_eq!(members.as_array().unwrap().len(), 3, "{members}");
    // The change waits for the cluster to be stable after each step. The error says why it is not, what to do, and how
    // to resume.
    assert_eq!(error.code(), "wait_timeout");
    assert!(error.cause_messages().join("\n").contains("1 of 2 voters"), "{}", error_text(&error));
    let help = error.help().unwrap();
    assert!(["`cluster recover --dry-run`", "`change resume "].iter().all(|command| help.contains(command)), "{help}");
}
