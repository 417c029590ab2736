//! Only progress keeps a writer in place, and a running writer disturbs neither etcd nor other jobs.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use etcdsh_tests::s3::{S3Fault, S3Proxy, S3Server};
use etcdsh_tests::{ProgramOutput, wait_until, wait_until_within};
use rustix::process::Signal;

use super::fixtures::*;

const IS_STANDBY: &str = "is a standby";
const AS_ROOT: &str = "--user root:password";

#[test]
#[ignore = "slow"]
fn woken_writer_changes_no_time_of_its_standby_and_takes_over_again() {
    let member = SingleMember::start();
    let server = S3Server::start();
    let [host, second_host, reader] = [(); 3].map(|()| BackupHost::for_bucket(&member, &server));
    member.put("/k", "base");
    let first = host.start_follow("");
    let second = second_host.spawn_follow("");
    second.wait_for(IS_STANDBY, 1);
    let unsent = member.put("/k", "unsent");
    first.send_signal(Signal::STOP);
    let missed = member.put("/k", "missed");
    second.wait_for("following", 1);
    let wanted = member.put("/k", "wanted");
    let time = reader.wait_until_stored(&wanted);
    let after = member.put("/k", "after");

    first.send_signal(Signal::CONT);
    first.wait_for(IS_STANDBY, 1);
    second.stop();
    let last = member.put("/k", "last");
    reader.wait_until_stored(&last);
    first.stop();
    for host in [&host, &reader] {
        assert_eq!(host.read_keys(&format!("--at {time}")), wanted.keys);
        [&unsent, &missed, &after, &last].into_iter().for_each(|state| host.check_revision(state));
    }
    assert_eq!(reader.list_snapshots().len(), 1);
}

#[test]
fn standby_replaces_a_writer_that_has_lost_its_login() {
    let member = SingleMember::start();
    member.enable_auth();
    let [host, second_host, unprivileged] =
        ["backup", "root", "reader"].map(|it| BackupHost::for_dir(&member).with_user(it));
    // No start without a base snapshot succeeds, although the first one leaves a position behind.
    for _ in 0..2 {
        let output = unprivileged.run("backup follow --duration 1s");
        assert_eq!(output.status.code(), Some(1), "{output:?}");
    }
    let _first = host.start_follow("");
    let second = second_host.spawn_follow("");
    second.wait_for(IS_STANDBY, 1);
    member.run_etcdctl(&format!("user delete backup {AS_ROOT}"));
    second.wait_for("following", 1);
    member.run_etcdctl(&format!("put /k new {AS_ROOT}"));
    second_host.wait_until_stored(&parse_state(&member.run_etcdctl(&format!("get /k -w json {AS_ROOT}"))));
}

/// Returns the number of finished calls for each method and gRPC code.
fn count_calls(member: &SingleMember) -> BTreeMap<(String, String), u64> {
    let mut stream = std::net::TcpStream::connect(member.config.client_url.trim_start_matches("http://")).unwrap();
    let mut metrics = String::new();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").and_then(|()| stream.read_to_string(&mut metrics)).unwrap();
    let parse = |line: &str| {
        let label = |name| line.split(&format!("{name}=\"")).nth(1).unwrap().split('"').next().unwrap().to_owned();
        ((label("grpc_method"), label("grpc_code")), line.rsplit(' ').next().unwrap().parse().unwrap())
    };
    metrics.lines().filter(|line| line.starts_with("grpc_server_handled_total{")).map(parse).collect()
}

#[rstest::rstest]
fn running_writer_raises_no_counter_of_the_alert_for_failed_requests(#[values(false, true)] has_users: bool) {
    /// The codes in etcd's alert `etcdHighNumberOfFailedGRPCRequests`.
    const ALERT_CODES: &str =
        "Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded";
    let member = SingleMember::start();
    let mut host = BackupHost::for_dir(&member);
    let mut login = "--debug=false";
    if has_users {
        member.enable_auth();
        (host, login) = (host.with_user("backup"), AS_ROOT);
    }
    let count_failures = || {
        let mut calls = count_calls(&member);
        assert!(!calls.is_empty());
        calls.retain(|(method, code), count| {
            *count > 0 && ALERT_CODES.split('|').any(|it| it == code)
                || has_users && method == "Authenticate" && code != "OK" && *count > 0
        });
        calls
    };
    let before = count_failures();
    let process = host.start_follow("--base-every 11s");
    let lease = member.run_etcdctl(&format!("lease grant 600 {login}"));
    member.run_etcdctl(&format!("put /k v --lease {} {login}", lease.split(' ').nth(1).unwrap()));
    process.wait_for(BASE_SAVED, 2);
    assert_eq!(count_failures(), before);
}

#[test]
fn changed_users_cause_one_base_snapshot_and_a_cleared_alarm_another() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let set_alarm = |action| {
        etcdsh_tests::shared_runner().block_on(async {
            let mut client = etcd_client::Client::connect([&member.config.client_url], None).await.unwrap();
            let mut options = etcd_client::AlarmOptions::new();
            options.with_member(client.member_list().await.unwrap().members()[0].id());
            client.alarm(action, etcd_client::AlarmType::Nospace, Some(options)).await.unwrap();
        });
    };
    let count_alarms = || host.run_json(&format!("alarm list --db {}", host.location)).as_array().unwrap().len();
    set_alarm(etcd_client::AlarmAction::Activate);
    let process = host.start_follow("");
    assert_eq!(count_alarms(), 1);
    set_alarm(etcd_client::AlarmAction::Deactivate);
    process.wait_for(BASE_SAVED, 2);
    assert_eq!(count_alarms(), 0);

    member.run_etcdctl("lease grant 3600");
    member.run_etcdctl("user add first --no-password");
    process.wait_for(BASE_SAVED, 3);
    member.run_etcdctl("user add second --no-password");
    // Users are compared every 10 seconds.
    let_seconds_pass(12);
    member.put("/k", "v");
    assert_eq!(process.stop().matches(BASE_SAVED).count(), 3);
    let plan = host.run_json(&format!("snapshot restore plan {}", host.location));
    let restored = host.run(&format!("snapshot restore {} --data-dir restored", host.location));
    for text in [plan["advice"].to_string(), restored.stderr] {
        assert!(
            ["(first)", "a user who was removed", "leases without keys"].iter().all(|it| text.contains(it)),
            "{text}"
        );
    }
}

#[test]
fn stalled_writer_blocks_no_backup_and_a_deleted_state_directory_is_created_again() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let process = host.start_follow("--base-every 1s");
    process.send_signal(Signal::STOP);
    host.save_backup("--keep-last 1");
    std::fs::remove_dir_all(host.home.caller_dirs().state.join("follow")).unwrap();
    let state = member.put("/k", "v");
    process.send_signal(Signal::CONT);
    process.wait_for("is created again", 1);
    host.save_backup("--keep-last 1");
    host.wait_until_stored(&member.put("/later", "v"));
    process.stop();
    host.check_revision(&state);
}

#[test]
fn backup_that_overlaps_a_newer_base_snapshot_is_no_loss_of_data() {
    let member = SingleMember::start();
    let server = S3Server::start();
    let proxy = S3Proxy::start(&server);
    let host = BackupHost::for_bucket(&member, &server);
    let slow = BackupHost::for_bucket(&member, &server).with_variables(proxy.variables());
    let (release, released) = std::sync::mpsc::channel::<()>();
    proxy.set_rule(move |request| (request.method == "PUT").then(|| released.recv()).and(None::<S3Fault>));
    member.put("/k", "older");
    let output = std::thread::scope(|scope| {
        let run = scope.spawn(|| ProgramOutput::run(&mut slow.command("backup run --keep-last 1")));
        let release = release;
        wait_until("the upload is held", || {
            proxy.requests().into_iter().find(|it| it.method == "PUT").ok_or_else(String::new)
        });
        member.put("/k", "newer");
        host.start_follow("").stop();
        drop(release);
        wait_until_within(LONG_WAIT, "the backup ends", || run.is_finished().then_some(()).ok_or_else(String::new));
        run.join().unwrap()
    });
    assert!(output.status.success(), "{output:?}");
    assert_eq!(host.find_finding("revision_lost"), None);
    assert_eq!(host.read_keys(""), member.read_state().keys);
}
