//! Which cause gets the blame if several signs meet, and loads that deserve none.

use std::time::Duration;

use etcdsh_base::units::KeyBytes;
use etcdsh_host::logs::summary::{DiskStall, LogSummary, LoggedElection, PeerDisconnect, SlowRequests};
use etcdsh_host::ports::client_traffic::ClientTraffic;
use etcdsh_host::process::load::ProcessLoad;

use super::*;
use crate::diagnosis::cause::{CauseKind, find_main_cause};
use crate::diagnosis::checks::count_recent_elections;
use crate::diagnosis::facts::host_load::HostLoad;
use crate::write_sample::{PrefixWrites, WriteCounts, WriteSample};

const RANGES: &str = "grpc_server_handled_total{grpc_method=\"Range\"}";
const LOGINS: &str = "grpc_server_handled_total{grpc_method=\"Authenticate\"}";
const CPU: &str = "process_cpu_seconds_total";
const SENT: &str = "etcd_network_client_grpc_sent_bytes_total";
const SLOW: &str = "etcd_server_slow_apply_total";
const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";
const KEYS: &str = "etcd_debugging_mvcc_keys_total";

/// Lets counters of the second member grow from 0 within the sample of 4 s.
fn grow(facts: &mut ClusterFacts, counters: &[(&str, f64)]) {
    let first: Vec<_> = counters.iter().map(|(name, _)| (*name, 0.0)).collect();
    set_metrics(facts, &first, counters);
}

fn hold(facts: &mut ClusterFacts, gauges: &[(&str, f64)]) {
    set_metrics(facts, gauges, gauges);
}

fn delay_syncs(facts: &mut ClusterFacts, percent: f64) {
    let up_to_256 = ("etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.256\"}", 100.0 - percent);
    grow(facts, &[count_writes(100.0 - percent, 100.0, 100.0), vec![up_to_256, (RANGES, 100.0)]].concat());
}

fn delay_pings(facts: &mut ClusterFacts) {
    facts.members[1].pings = vec![0.02, 0.09, 0.05, 0.11, 0.08, 0.03];
}

fn set_process(facts: &mut ClusterFacts, process: ProcessLoad) {
    facts.members[1].host_load = Some(HostLoad { process: Ok(process), ..HostLoad::unknown("") });
}

fn throttle(facts: &mut ClusterFacts, share: f64) {
    set_process(facts, ProcessLoad { cpu_limit: Some(0.5), throttled_share: Some(share), ..ProcessLoad::default() });
}

fn crowd_host(facts: &mut ClusterFacts) {
    grow(facts, &[(SLOW, 20.0), (RANGES, 100.0)]);
    set_process(facts, ProcessLoad { cpu_wait: Some(0.7), ..ProcessLoad::default() });
    facts.members[1].pings = vec![0.002; 6];
}

/// Logs a stall of 3 s and an election, by their ages in seconds.
fn log_stall(facts: &mut ClusterFacts, stall_age: i64, election_age: i64, is_transfer: bool) {
    let ago = |seconds: i64| UtcTimestamp(now().0 - seconds * 1_000_000_000);
    let log = LogSummary {
        stalls: vec![DiskStall { time: ago(stall_age), took: Duration::from_secs(3) }],
        elections: vec![LoggedElection {
            time: ago(election_age),
            term: 5,
            leader: MemberId(1),
            is_transfer,
            is_at_start: false,
        }],
        has_info_lines: true,
        ..LogSummary::default()
    };
    facts.members[1].host_load = Some(HostLoad { log: Ok(log), ..HostLoad::unknown("") });
}

/// Writes the same value to each key several times.
fn rewrite(facts: &mut ClusterFacts, keys: u64, times: u64, size: u64) {
    let writes = keys * times;
    let rewrites = writes - keys;
    let counts = WriteCounts {
        writes,
        rewrites,
        compared: rewrites,
        unchanged: rewrites,
        bytes: writes * size,
        ..WriteCounts::default()
    };
    let prefix = KeyBytes(b"/a`defrag`\n/".to_vec());
    let prefixes = vec![PrefixWrites { prefix, counts, busiest_writes: times, ..PrefixWrites::default() }];
    facts.writes = Some(Ok(WriteSample { window: facts.window, total: counts, prefixes, ..WriteSample::default() }));
}

#[rstest]
#[case::some_slow_syncs(CauseKind::UnevenDisk, |f: &mut ClusterFacts| delay_syncs(f, 20.0))]
#[case::throttling_delays_syncs(CauseKind::CpuLimit, |f: &mut ClusterFacts| {
    delay_syncs(f, 20.0);
    throttle(f, 0.9);
})]
#[case::pod_at_its_limit(CauseKind::CpuLimit, |f: &mut ClusterFacts| {
    grow(f, &[("process_cpu_seconds_total", 0.38)]);
    f.cpu_limits.insert(f.view.members[1].member.name.clone(), 100);
})]
#[case::pauses_delay_syncs(CauseKind::CpuShortage, |f: &mut ClusterFacts| {
    delay_syncs(f, 20.0);
    delay_pings(f);
})]
#[case::pauses_cannot_delay_all_syncs(CauseKind::SlowDisk, |f: &mut ClusterFacts| {
    delay_syncs(f, 100.0);
    delay_pings(f);
})]
#[case::busy_host_without_pauses(CauseKind::SlowRequests, |f: &mut ClusterFacts| crowd_host(f))]
#[case::busy_host_with_pauses(CauseKind::CpuShortage, |f: &mut ClusterFacts| {
    crowd_host(f);
    delay_pings(f);
})]
#[case::near_the_memory_limit(CauseKind::Memory, |f: &mut ClusterFacts| {
    hold(f, &[("process_resident_memory_bytes", 1e9)]);
    set_process(f, ProcessLoad { memory_limit: Some(1 << 30), ..ProcessLoad::default() });
})]
#[case::reads_use_up_the_limit(CauseKind::LargeReads, |f: &mut ClusterFacts| {
    grow(f, &[(SENT, 240e6), (RANGES, 12.0)]);
    throttle(f, 0.9);
})]
#[case::logins(CauseKind::CostlyRequests, |f: &mut ClusterFacts| grow(f, &[(LOGINS, 10.0), (CPU, 1.3)]))]
#[case::logins_under_a_limit(CauseKind::CpuLimit, |f: &mut ClusterFacts| {
    grow(f, &[(LOGINS, 24.0), (CPU, 2.0)]);
    throttle(f, 0.9);
})]
#[case::slow_requests_alone(CauseKind::SlowRequests, |f: &mut ClusterFacts| grow(f, &[(SLOW, 20.0), (RANGES, 100.0)]))]
#[case::election_in_a_stall(CauseKind::StallsWithElections, |f: &mut ClusterFacts| log_stall(f, 60, 61, false))]
#[case::election_at_another_time(CauseKind::Stalls, |f: &mut ClusterFacts| log_stall(f, 60, 200, false))]
#[case::transfer_in_a_stall(CauseKind::Stalls, |f: &mut ClusterFacts| log_stall(f, 60, 61, true))]
#[case::stall_of_last_night(CauseKind::EarlierStalls, |f: &mut ClusterFacts| log_stall(f, 36_000, 36_001, false))]
#[case::slow_quorum(CauseKind::PeerLatency, |f: &mut ClusterFacts| f.quorum_delay = Some(Duration::from_millis(62)))]
#[case::growing_watchers(CauseKind::Leak, |f: &mut ClusterFacts| set_metrics(f, &[(WATCHERS, 12e3)], &[(WATCHERS, 13e3)]))]
fn main_cause_is_chosen(#[case] kind: CauseKind, #[case] fault: Fault) {
    let mut facts = healthy();
    fault(&mut facts);

    let found = run_checks(&facts);
    assert_eq!(find_main_cause(&found).map(|(_, cause)| cause.kind), Some(kind), "{found:#?}");
    let blames_disk = found.iter().any(|finding| finding.code == FindingCode::DISK_SLOW);
    assert_eq!(blames_disk, matches!(kind, CauseKind::SlowDisk | CauseKind::UnevenDisk));
}

#[rstest]
#[case::small_share_of_slow_requests(|f: &mut ClusterFacts| grow(f, &[(SLOW, 20.0), (RANGES, 8000.0)]))]
#[case::many_small_reads(|f: &mut ClusterFacts| grow(f, &[(SENT, 240e6), (RANGES, 60e3)]))]
#[case::own_logins(|f: &mut ClusterFacts| grow(f, &[(LOGINS, 3.0), (CPU, 2.4)]))]
#[case::logins_beside_other_work(|f: &mut ClusterFacts| grow(f, &[(LOGINS, 6.0), (RANGES, 20e3), (CPU, 4.0)]))]
#[case::one_list(|f: &mut ClusterFacts| grow(f, &[(SENT, 45e6), (RANGES, 1.0)]))]
#[case::backup(|f: &mut ClusterFacts| {
    grow(f, &[(SENT, 400e6), (RANGES, 3.0), ("grpc_server_msg_sent_total{grpc_method=\"Snapshot\"}", 12_200.0)]);
})]
#[case::events_for_many_watchers(|f: &mut ClusterFacts| {
    let puts = [("etcd_mvcc_put_total", 40.0), ("etcd_debugging_mvcc_total_put_size_in_bytes", 200e3)];
    grow(f, &[(SENT, 400e6), (RANGES, 3.0), ("etcd_debugging_mvcc_events_total", 80e3), puts[0], puts[1]]);
})]
#[case::jitter_on_the_way_to_a_member(|f: &mut ClusterFacts| {
    delay_syncs(f, 0.0);
    delay_pings(f);
})]
#[case::occasional_throttling(|f: &mut ClusterFacts| throttle(f, 0.25))]
#[case::stall_of_long_ago(|f: &mut ClusterFacts| log_stall(f, 90_000, 90_001, false))]
#[case::undated_stalls(|f: &mut ClusterFacts| {
    let second = ("etcd_disk_wal_fsync_duration_seconds_bucket{le=\"1.024\"}", 1000.0);
    hold(f, &[count_writes(1000.0, 1000.0, 1004.0), vec![second]].concat());
})]
#[case::heartbeats_of_patroni(|f: &mut ClusterFacts| rewrite(f, 4, 8, 500))]
#[case::node_leases_of_kubernetes(|f: &mut ClusterFacts| rewrite(f, 2000, 2, 600))]
#[case::writes_to_many_keys(|f: &mut ClusterFacts| rewrite(f, 200, 20, 1000))]
#[case::watchers_and_leases_of_many_keys(|f: &mut ClusterFacts| {
    hold(f, &[(WATCHERS, 12e3), (KEYS, 90e3)]);
    f.leases = Some(12_000);
})]
fn ordinary_load_is_no_warning(#[case] load: Fault) {
    let mut facts = healthy();
    load(&mut facts);

    let found = codes(&facts);
    assert!(found.iter().all(|(severity, _)| *severity == Info), "{found:?}");
}

#[rstest]
#[case::few_requests(2.2, 16.0, 0.05, CauseKind::CostlyRequests, true)]
#[case::among_many_cheap_ones(2.2, 2000.0, 0.05, CauseKind::CostlyRequests, true)]
#[case::waiting_for_raft(2.2, 16.0, 0.9, CauseKind::CostlyRequests, false)]
#[case::waiting_for_a_cpu(0.3, 16.0, 0.05, CauseKind::CpuShortage, false)]
fn only_costly_reads_rank_before_a_busy_host(
    #[case] cpu_seconds: f64,
    #[case] ranges: f64,
    #[case] raft_wait: f64,
    #[case] kind: CauseKind,
    #[case] is_named: bool,
) {
    let mut facts = healthy();
    crowd_host(&mut facts);
    delay_pings(&mut facts);
    grow(&mut facts, &[(SLOW, 12.0), (RANGES, ranges), (CPU, cpu_seconds)]);
    let pages = SlowRequests {
        operation: "range".to_owned(),
        prefix: Some("/items/".to_owned()),
        client: Some("10.0.0.9".to_owned()),
        count: 60,
        total_time: Duration::from_secs(50),
        raft_wait: Some(raft_wait),
        last: Some(now()),
        ..SlowRequests::default()
    };
    facts.members[1].host_load.as_mut().unwrap().log =
        Ok(LogSummary { requests: vec![pages], ..LogSummary::default() });

    let found = run_checks(&facts);
    let (_, cause) = find_main_cause(&found).unwrap();
    assert_eq!(cause.kind, kind);
    assert_eq!(["/items/", "10.0.0.9"].map(|word| cause.summary.contains(word)), [is_named; 2]);
}

#[rstest]
#[case::one_member(&[(1, 3), (2, 3), (3, 1), (3, 2)], true)]
#[case::one_link(&[(1, 3), (3, 1)], false)]
#[case::all_members(&[(1, 3), (2, 3), (3, 1), (3, 2), (1, 2), (2, 1)], false)]
fn elections_name_the_member_that_all_others_lose(
    #[case] losses: &[(u64, u64)],
    #[case] is_named: bool,
    #[values(true, false)] has_logs: bool,
) {
    let mut facts = healthy();
    facts.terms = vec![(now().0 - HOUR / 6, 2)];
    change_status(&mut facts, 1, |status| {
        status.raft_term = 8;
        status.version = "3.4.45".to_owned();
    });

    for known in &mut facts.members {
        let mut log = LogSummary::default();
        let mut names = vec!["etcd_server_leader_changes_seen_total".to_owned()];
        for (_, peer) in losses.iter().filter(|(witness, _)| *witness == known.id.0) {
            log.disconnects.extend([PeerDisconnect { time: now(), peer: MemberId(*peer) }; 5]);
            names.push(format!("etcd_network_disconnected_peers_total{{Remote=\"{peer}\"}}"));
        }

        let counters: Vec<_> = names.iter().map(|name| (name.as_str(), 7.0)).collect();
        known.metrics = sample_twice(known.id.0, &counters, &counters);
        if has_logs {
            known.host_load = Some(HostLoad { log: Ok(log), ..HostLoad::unknown("") });
        }
    }

    let found = run_checks(&facts);
    let (finding, cause) = find_main_cause(&found).unwrap();
    assert_eq!(cause.summary.contains(&facts.view.members[2].member.name), is_named);
    assert_eq!(cause.kind == CauseKind::Flapping, is_named && has_logs);
    assert_eq!(finding.remedy.contains("pre-vote=true"), is_named);
    assert_eq!(count_recent_elections(&facts), Some(6));
}

#[rstest]
#[case(true, Some(0))]
#[case(false, None)]
fn only_a_log_with_info_lines_rules_out_elections(#[case] has_info_lines: bool, #[case] expected: Option<i64>) {
    let mut facts = healthy();
    for known in &mut facts.members {
        let counters = [("etcd_server_leader_changes_seen_total", 3.0)];
        known.metrics = sample_twice(known.id.0, &counters, &counters);
        let log = LogSummary { has_info_lines, ..LogSummary::default() };
        known.host_load = Some(HostLoad { log: Ok(log), ..HostLoad::unknown("") });
    }

    assert_eq!(count_recent_elections(&facts), expected);
}

#[test]
fn slow_disks_of_the_followers_are_no_network_latency() {
    let mut facts = healthy();
    facts.quorum_delay = Some(Duration::from_millis(200));
    for known in &mut facts.members[1..] {
        known.metrics = sample_twice(known.id.0, &[], &count_writes(900.0, 920.0, 920.0));
    }
    assert_eq!(codes(&facts), [(Warning, FindingCode::DISK_SLOW)]);
}

#[rstest]
#[case(0.3, true)]
#[case(0.9, false)]
fn long_wait_for_a_cpu_is_no_network_latency(#[case] wait: f64, #[case] is_network_blamed: bool) {
    let mut facts = healthy();
    facts.quorum_delay = Some(Duration::from_millis(200));
    for known in &mut facts.members[1..] {
        let process = ProcessLoad { cpu_wait: Some(wait), ..ProcessLoad::default() };
        known.host_load = Some(HostLoad { process: Ok(process), ..HostLoad::unknown("") });
    }
    assert_eq!(codes(&facts).contains(&(Warning, FindingCode::PEER_SLOW)), is_network_blamed);
}

#[test]
fn hot_key_cannot_pose_as_a_command() {
    let mut facts = healthy();
    rewrite(&mut facts, 4, 40, 20_000);

    let found = run_checks(&facts);
    let (finding, cause) = find_main_cause(&found).unwrap();
    assert_eq!(finding.code, FindingCode::KEYS_HOT);
    assert!(
        [&finding.message, &cause.summary].iter().all(|text| text.contains("defrag") && !text.contains(['`', '\n']))
    );
}

/// Lets a local process read a prefix from the second member, which keeps its other facts.
fn read_locally(facts: &mut ClusterFacts, megabytes_per_second: u32, process: Option<&str>, prefix: &str) {
    let rate = megabytes_per_second * 1_000_000;
    grow(facts, &[(SENT, f64::from(rate) * 4.0), (RANGES, 4.0)]);

    let client = ClientTraffic {
        address: "127.0.0.1".to_owned(),
        process: process.map(str::to_owned),
        sent_per_second: rate.into(),
        ..ClientTraffic::default()
    };
    let lists = SlowRequests {
        operation: "range".to_owned(),
        prefix: Some(prefix.to_owned()),
        count: 2,
        largest_response: rate.into(),
        last: Some(now()),
        ..SlowRequests::default()
    };

    let host = facts.members[1].host_load.get_or_insert_with(|| HostLoad::unknown(""));
    host.clients = Ok(vec![client]);
    host.log = Ok(LogSummary { requests: vec![lists], ..LogSummary::default() });
}

#[rstest]
#[case::no_load(|_: &mut ClusterFacts| {}, None)]
#[case::heartbeats(|f: &mut ClusterFacts| rewrite(f, 4, 2, 500), None)]
#[case::writer(|f: &mut ClusterFacts| rewrite(f, 20, 1, 500), Some("5 times/s"))]
#[case::no_dominant_writer(|f: &mut ClusterFacts| {
    rewrite(f, 20, 1, 500);
    let total = &mut f.writes.as_mut().unwrap().as_mut().unwrap().total;
    *total = WriteCounts { writes: 60, bytes: 30_000, ..*total };
}, None)]
#[case::read_outweighs_writer(|f: &mut ClusterFacts| {
    rewrite(f, 20, 1, 500);
    read_locally(f, 4, None, "/items/");
}, Some("127.0.0.1 reads 4.0 MB/s, probably /items/"))]
fn cpu_finding_names_the_dominant_load(#[case] load: Fault, #[case] expected: Option<&str>) {
    let mut facts = healthy();
    throttle(&mut facts, 0.9);
    load(&mut facts);

    let found = run_checks(&facts);
    let (finding, cause) = find_main_cause(&found).unwrap();
    assert_eq!(finding.code, FindingCode::CPU_STARVED);
    for text in [&finding.message, &cause.summary] {
        assert_eq!(text.contains("meanwhile"), expected.is_some(), "{text}");
        assert!(text.contains(expected.unwrap_or_default()) && !text.contains(['`', '\n']), "{text}");
    }
}

#[rstest]
#[case::by_its_process(Some("kube-apiserver"), "/custom/secrets/", true)]
#[case::by_its_keys(None, "/registry/secrets/", true)]
#[case::another_process(Some("etcdctl"), "/registry/secrets/", false)]
#[case::another_application(None, "/registry/shop/", false)]
fn reader_is_recognized_as_the_api_server(#[case] process: Option<&str>, #[case] prefix: &str, #[case] expected: bool) {
    let mut facts = healthy();
    read_locally(&mut facts, 60, process, prefix);

    let found = run_checks(&facts);
    let (finding, cause) = find_main_cause(&found).unwrap();
    assert_eq!(finding.code, FindingCode::READS_LARGE);
    assert_eq!([cause.summary.contains("API server"), finding.remedy.contains("audit log")], [expected; 2]);
}
