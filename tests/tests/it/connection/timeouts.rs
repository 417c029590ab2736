//! Each wait for a server that hangs ends at its timeout.

use std::time::{Duration, Instant};

use etcdsh_core::profile::Profile;
use etcdsh_tests::TestCaller;
use etcdsh_tests::failures::{expect_error, test_profile};
use etcdsh_tests::fake_etcd::wire::WatchMessage;
use etcdsh_tests::fake_etcd::{AnswerStep, FakeEtcd, send_step, server_url, snapshot_messages};
use etcdsh_tests::ports::{BlackHole, StubServer};
use serde_json::{Value, json};

/// Checks that a call fails with a code at most a tenth after the expected time. A host can be late now and then, but a timeout
/// that does not work fails every attempt.
fn check_failure_time(caller: &TestCaller, profile: &Profile, call: (&str, Value), code: &str, expected: Duration) {
    let mut times = Vec::new();
    while times.len() < 3 {
        let start = Instant::now();
        let error = expect_error(caller, profile, call.0, call.1.clone());
        let time = start.elapsed();
        assert!(error.code() == code && time >= expected, "{call:?} after {time:?}: {error:?}");
        if time <= expected + expected / 10 {
            return;
        }
        times.push(time);
    }
    panic!("{call:?} at {:?} took {times:?} instead of {expected:?}", profile.endpoints);
}

#[test]
fn connections_end_at_their_timeout_by_the_clock() {
    let caller = TestCaller::new();
    let (unresponsive, hole) = (StubServer::start_unresponsive(), BlackHole::new());
    let connect_timeout = Duration::from_secs(1);
    for (scheme, port, code) in [
        ("http", unresponsive.port, "handshake_timeout"),
        ("https", unresponsive.port, "handshake_timeout"),
        ("http", hole.port, "connect_timeout"),
    ] {
        let profile =
            Profile { connect_timeout, ..test_profile(&caller, &format!("{scheme}://127.0.0.1:{port}"), &[]) };
        check_failure_time(&caller, &profile, ("member list", json!({})), code, connect_timeout);
    }
}

#[test]
fn requests_end_at_their_timeout_by_the_clock() {
    let (caller, server) = (TestCaller::new(), FakeEtcd::new());
    let timeout = Duration::from_millis(1500);
    let profile = Profile { timeout, ..test_profile(&caller, &server_url(&server), &[]) };

    server.set_answer("Snapshot", [send_step(&snapshot_messages()[0]), AnswerStep::Silence]);
    let args = json!({"path": caller.home().join("backup.db"), "idle": "2s"});
    check_failure_time(&caller, &profile, ("snapshot save", args), "snapshot_stalled", Duration::from_secs(2));

    let created = WatchMessage { header: Some(server.correct_header()), created: true, ..WatchMessage::default() };
    server.set_answer("Watch", [send_step(&created), AnswerStep::Silence]);
    // A watch that fails is opened a second time.
    check_failure_time(&caller, &profile, ("history", json!({"key": "a"})), "timeout", timeout * 2);

    server.set_answer("MemberList", [AnswerStep::Silence]);
    check_failure_time(&caller, &profile, ("member list", json!({})), "timeout", timeout);
}

/// Each of the two attempts to connect has a probe.
#[test]
fn probe_for_tls_takes_a_quarter_of_the_shorter_timeout_by_the_clock() {
    let (caller, server) = (TestCaller::new(), StubServer::start_closing_unless_tls());
    let timeout = Duration::from_secs(5);
    let profile = Profile { timeout, ..test_profile(&caller, &format!("http://127.0.0.1:{}", server.port), &[]) };
    check_failure_time(&caller, &profile, ("member list", json!({})), "connection_lost", timeout / 2);
}
