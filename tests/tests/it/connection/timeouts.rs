//! Each wait for a server that hangs ends at its timeout, and none ends before a timeout that the user has set.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::profile::{Profile, TimeLimits};
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_core::spec::{OperationEffect, OperationTarget};
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::failures::{expect_error, test_profile};
use etcdsh_tests::fake_etcd::wire::WatchMessage;
use etcdsh_tests::fake_etcd::{AnswerStep, FakeEtcd, send_step, server_url, snapshot_messages};
use etcdsh_tests::ports::{BlackHole, StubServer};
use etcdsh_tests::proxy::{FaultDirection, FaultEffect, FaultRepeat, FaultTrigger};
use etcdsh_tests::{TestCaller, TestCluster, get_row, json_to_record, value_to_json, with_tls};
use rstest::rstest;
use serde_json::{Value, json};

use crate::fixtures::proxied_cluster::ProxiedCluster;

const LONG_TIMEOUT: Duration = Duration::from_secs(600);

/// Checks that a call fails with a code at most a tenth after the expected time. A host can be late now and then, but a
/// timeout that does not work fails every attempt.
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
    let unresponsive = StubServer::start_unresponsive();
    let hole = BlackHole::new();
    let connect_timeout = Duration::from_secs(1);
    for (scheme, port, code) in [
        ("http", unresponsive.port, "handshake_timeout"),
        ("https", unresponsive.port, "handshake_timeout"),
        ("http", hole.port, "connect_timeout"),
    ] {
        let profile =
            test_profile(&caller, &format!("{scheme}://127.0.0.1:{port}"), &[]).with_connect_timeout(connect_timeout);
        check_failure_time(&caller, &profile, ("member list", json!({})), code, connect_timeout);
    }
}

#[test]
fn requests_end_at_their_timeout_by_the_clock() {
    let caller = TestCaller::new();
    let server = FakeEtcd::new();
    let timeout = Duration::from_millis(1500);
    let profile = test_profile(&caller, &server_url(&server), &[]).with_timeout(timeout);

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
    let caller = TestCaller::new();
    let server = StubServer::start_closing_unless_tls();
    let timeout = Duration::from_secs(5);
    let profile = test_profile(&caller, &format!("http://127.0.0.1:{}", server.port), &[]).with_timeout(timeout);
    check_failure_time(&caller, &profile, ("member list", json!({})), "connection_lost", timeout / 2);
}

/// Returns the error code of a call, if it fails, and the text of its result and its warnings.
fn call_with_warnings(
    caller: &TestCaller,
    profile: &Profile,
    name: &str,
    args: Value,
) -> (Option<&'static str>, String) {
    let warnings = RefCell::new(Vec::new());
    let collect = |event: &OperationEvent| {
        if let OperationEvent::Warning { message } = event {
            warnings.borrow_mut().push(message.clone());
        }
    };

    match caller.call_for_value_with_events(profile, name, json_to_record(args), &collect) {
        Ok(value) => (None, format!("{} {:?}", value_to_json(&value), warnings.take())),
        Err(error) => (Some(error.code()), format!("{} {:?}", error.to_single_line(), warnings.take())),
    }
}

/// Returns true if an operation can read a cluster without changing it, and ends by itself.
pub(crate) fn can_only_read(entry: &CatalogueEntry) -> bool {
    let spec = &entry.spec;
    let uses_cluster = spec.target != OperationTarget::Nothing && !spec.name.starts_with("profile ");
    let ends = !spec.runs_until_stopped && !["watch", "edit"].contains(&spec.name);

    uses_cluster && ends && (spec.effect == OperationEffect::Reads || entry.has_dry_run())
}

pub(crate) fn choose_arguments(cluster: &TestCluster, entry: &CatalogueEntry) -> Value {
    let mut args = json!({});
    for param in entry.all_params() {
        args[param.name] = match param.name {
            "dry_run" => json!(true),
            "sample" => json!("500ms"),
            "keep" if entry.spec.name == "compact" => json!(1),
            "peer_urls" => json!([cluster.find_free_peer_url()]),
            "key" | "value" | "folder" if param.positional => json!("a"),
            _ if !param.required => continue,
            "member" => json!("infra1"),
            "action" => json!("restart"),
            "access" => json!("read"),
            "version" => json!("3.5"),
            "settings" => json!("max-wals=7"),
            "names" => json!("max-wals"),
            "ttl" => json!("1min"),
            "file" | "file_a" => json!(cluster.home().join("backup.db")),
            _ => json!("a"),
        };
    }
    args
}

/// Runs the operations at once, with only `timeout` set. Returns their names, each with its error code and its signs of
/// a timeout.
fn run_all_reads(proxied: &ProxiedCluster, timeout: Duration) -> Vec<(&'static str, Vec<&'static str>)> {
    let run = |number: u64, entry: &CatalogueEntry| {
        // Calls with different settings share no connection.
        let limits = TimeLimits::new(Some(timeout + Duration::from_secs(number)), None);
        let profile = Profile { limits, user: None, ..proxied.profile() };
        let name = entry.spec.name;
        let args = choose_arguments(&proxied.cluster, entry);

        let (code, text) = call_with_warnings(&TestCaller::new(), &profile, name, args);
        let mut signs = vec!["timed out", "did not respond", "did not complete", "unresponsive", "no_quorum"];
        signs.retain(|sign| text.contains(sign));
        signs.extend(code);
        (name, signs)
    };

    std::thread::scope(|scope| {
        let mut calls = Vec::new();
        for (number, entry) in (0..).zip(CATALOGUE).filter(|(_, entry)| can_only_read(entry)) {
            calls.push(scope.spawn(move || run(number, entry)));
        }
        calls.into_iter().map(|call| call.join().unwrap()).collect()
    })
}

#[rstest]
fn long_timeout_gets_every_read_and_dry_run_through_a_slow_tunnel(#[values(false, true)] tls: bool) {
    let proxied = ProxiedCluster::start(tls);
    proxied.cluster.run_etcdctl(&["put", "a", "1"]);
    proxied.cluster.wait_for_storage_version();
    proxied.cluster.call("snapshot save", json!({"path": "backup.db"})).unwrap();

    let expected = run_all_reads(&proxied, LONG_TIMEOUT);
    assert!(expected.contains(&("doctor", vec![])) && expected.contains(&("cluster recover", vec![])), "{expected:?}");

    let latency = FaultEffect::Delay(Duration::from_millis(600));
    proxied.proxy.delay_connections(Duration::from_secs(4));
    proxied.proxy.arm_fault(FaultRepeat::Always, FaultDirection::ToServer, FaultTrigger::AfterBytes(0), latency);

    assert_eq!(run_all_reads(&proxied, LONG_TIMEOUT * 2), expected);
    assert!(proxied.proxy.fired_count() > 0);
}

#[test]
fn frozen_endpoint_is_left_before_a_long_timeout() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let frozen = cluster.list_followers().remove(0);
    let profile =
        Profile { limits: TimeLimits::new(Some(LONG_TIMEOUT), None), ..cluster.profile_of_members(&[&frozen]) };
    cluster.run_etcdctl(&["put", "a", "1"]);
    cluster.call_with_profile(&profile, "member list", json!({})).unwrap();
    cluster.pause(&frozen);

    // Other settings get a new client, which knows the members only from the state directory.
    let profile = profile.with_timeout(LONG_TIMEOUT * 2);
    let (code, text) = call_with_warnings(&cluster.caller, &profile, "get", json!({"key": "a"}));
    assert!(code.is_none() && text.contains("no endpoint has responded yet"), "{text}");
}

#[test]
fn late_diagnosis_is_shown_as_timed_out() {
    let mut cluster = TestCluster::start("3.6", with_tls(3));
    let dead = cluster.list_followers().remove(0);
    cluster.kill(&[&dead]);

    // The disk of the member hangs.
    let programs = cluster.home().join("hanging");
    std::fs::create_dir(&programs).unwrap();
    write_program(&programs.join("stat"), "#!/bin/sh\nexec sleep 600\n");
    cluster.caller.dirs.programs.insert(0, programs);

    let profile = cluster.profile().with_timeout(Duration::from_secs(10));
    let call = |name| cluster.call_with_profile(&profile, name, json!({})).unwrap();
    let is_late = |text: &str| text.contains("not diagnosed") && text.contains("timed out after 15s");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let health = call("health");
            let row = get_row(&health, &dead);
            assert!(row["state"] == "unknown" && is_late(&row["error"].to_string()), "{row}");
        });
        scope.spawn(|| {
            let findings = call("doctor");
            let mut rows = findings.as_array().unwrap().iter();
            assert!(rows.any(|row| row["code"] == "not_checked" && is_late(&row.to_string())), "{findings}");
        });

        let (_, text) = call_with_warnings(&cluster.caller, &profile, "quorum", json!({}));
        assert!(is_late(&text), "{text}");
    });
}

#[test]
fn late_disk_of_a_removed_member_hides_no_forced_cluster() {
    let forced = MemberOptions { flags: vec!["--force-new-cluster".to_owned()], ..MemberOptions::default() };
    let only = [("infra1".to_owned(), forced)].into();
    let mut cluster = TestCluster::start("3.6", SandboxOptions { only, ..with_tls(2) });

    // The next start of infra1 would record the same removal.
    let members = cluster.call("member list", json!({})).unwrap();
    cluster.remove_with_etcdctl(get_row(&members, "infra2")["member_id"].as_str().unwrap());
    cluster.wait_until_serving(&["infra1"]);

    let programs = cluster.home().join("hanging");
    std::fs::create_dir(&programs).unwrap();
    let stat = "#!/bin/sh\ncase $* in *infra2*) exec sleep 600 ;; esac\ncommand -p stat \"$@\"\n";
    write_program(&programs.join("stat"), stat);
    cluster.caller.dirs.programs.insert(0, programs);

    let profile = cluster.profile().with_timeout(Duration::from_secs(10));
    let (_, text) = call_with_warnings(&cluster.caller, &profile, "health", json!({}));
    assert!(text.contains("it has force-new-cluster, which has removed infra2"), "{text}");
    assert!(text.contains("infra2 was not diagnosed") && text.contains("timed out after 15s"), "{text}");
}

/// Returns a profile in which infra1 runs on this host, and a shell line stands in for ssh to the others.
fn profile_with_ssh(cluster: &TestCluster, ssh: &str) -> Profile {
    std::fs::create_dir(cluster.bin()).unwrap();
    write_program(&cluster.bin().join("ssh"), &format!("#!/bin/sh\n{ssh}\n"));
    cluster.write_config(&format!(
        "[profiles.p]\nendpoints = [{:?}]\n\
         [profiles.p.hosts]\ndriver = 'command'\nstart = 'true'\nstop = 'true'\nstate = 'true'\ndata_dir = {:?}\n\
         members = {{ infra1 = {{}}, infra2 = {{ host = 'two.test' }}, infra3 = {{ host = 'three.test' }} }}\n",
        cluster.member("infra1").client_url(),
        cluster.member("infra1").data_dir(),
    ));

    Profile { hosts: cluster.caller.profile(&[("profile", "p")]).unwrap().hosts, ..cluster.profile() }
}

#[test]
fn late_host_is_shown_as_timed_out() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let profile = profile_with_ssh(&cluster, "exec sleep 600").with_timeout(Duration::from_secs(10));
    cluster.kill_and_wait_for_others("infra3");

    let (_, text) = call_with_warnings(&cluster.caller, &profile, "health", json!({}));
    assert!(text.contains("infra3 was not diagnosed") && text.contains("timed out after 10s"), "{text}");
}

#[test]
fn timeouts_and_unreadable_hosts_prove_no_lost_quorum() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let profile = profile_with_ssh(&cluster, "exit 255").with_timeout(Duration::from_secs(1));
    // This commits the member list to each database.
    cluster.run_etcdctl(&["defrag"]);
    for name in ["infra1", "infra2", "infra3"] {
        cluster.pause(name);
    }

    let (code, text) = call_with_warnings(&cluster.caller, &profile, "quorum", json!({}));
    assert_eq!(code, Some("timeout"), "{text}");

    cluster.kill(&["infra1", "infra2", "infra3"]);
    let refused = cluster.call_with_profile(&profile.with_timeout(LONG_TIMEOUT), "quorum", json!({}));
    assert_eq!(refused.unwrap()["verdict"], "no_quorum");
}
