//! Clusters that are slow, keep electing or keep growing, each for one known cause. Most follow a public report.

use std::net::{Ipv4Addr, TcpListener};
use std::process::{Child, Command};
use std::time::Duration;

use etcdsh_core::endpoint::Endpoint;
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};

use crate::cluster::{TestCluster, add_flags, without_tls};
use crate::cpu_limit::LimitedCgroup;
use crate::load::TrafficClient;
use crate::ports::find_free_port;
use crate::programs::{find_etcd, find_strace};
use crate::proxy::{FaultDirection, FaultEffect, FaultProxy, FaultRepeat, FaultTrigger};
use crate::skip::skip;
use crate::wait::wait_until;

/// The address from which the large reads come, and the keys that they read.
pub const READER_ADDRESS: &str = "127.0.0.77";
pub const LISTED_PREFIX: &str = "/app/pods/";
/// The prefix of the keys that are rewritten unchanged.
pub const HOT_PREFIX: &str = "/apisix/routes/";

const MEMBERS: [&str; 3] = ["infra1", "infra2", "infra3"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlowCause {
    /// The leader's disk has stalled four times for 2.9 s, and is fast again (etcd-io/etcd#13587).
    DiskStalls,
    /// Three clients each list 20 MB per second (etcd-io/etcd#12457).
    LargeReads,
    /// Four keys are rewritten unchanged, and the quota is five minutes away (apache/apisix#10264).
    HotKeys,
    /// A client has 15,000 watchers (etcd-io/etcd#13122).
    LeakedWatchers,
    /// The member may use 5 % of a CPU (alibaba/GraphScope#153).
    CpuLimit,
    /// A round trip between members takes 62 ms (etcd-io/etcd#12232).
    PeerLatency,
    /// There are 20,000 leases without keys.
    LeakedLeases,
    /// There is no fault, but writes, reads, watchers and leases.
    BusyButSound,
}

impl SlowCause {
    pub const ALL: [SlowCause; 8] = [
        SlowCause::DiskStalls,
        SlowCause::LargeReads,
        SlowCause::HotKeys,
        SlowCause::LeakedWatchers,
        SlowCause::CpuLimit,
        SlowCause::PeerLatency,
        SlowCause::LeakedLeases,
        SlowCause::BusyButSound,
    ];

    pub fn name(self) -> &'static str {
        match self {
            SlowCause::DiskStalls => "disk_stalls",
            SlowCause::LargeReads => "large_reads",
            SlowCause::HotKeys => "hot_keys",
            SlowCause::LeakedWatchers => "leaked_watchers",
            SlowCause::CpuLimit => "cpu_limit",
            SlowCause::PeerLatency => "peer_latency",
            SlowCause::LeakedLeases => "leaked_leases",
            SlowCause::BusyButSound => "busy_but_sound",
        }
    }
}

/// A cluster with its fault and its load, which last until it is dropped.
pub struct SlowCluster {
    clients: Vec<TrafficClient>,
    proxies: Vec<FaultProxy>,
    cgroup: Option<LimitedCgroup>,
    /// The members that have the fault.
    pub members: Vec<String>,
    pub cluster: TestCluster,
}

impl SlowCluster {
    /// Starts a cluster of a minor version, and returns when the fault has taken effect.
    pub fn start(minor: &str, cause: SlowCause) -> Self {
        match cause {
            SlowCause::DiskStalls => start_with_disk_stalls(minor),
            SlowCause::LargeReads => start_with_large_reads(minor),
            SlowCause::HotKeys => start_with_hot_keys(minor),
            SlowCause::LeakedWatchers => start_with_leak(minor, |client| client.open_watchers("/app/jobs/", 15_000)),
            SlowCause::CpuLimit => start_with_cpu_limit(minor),
            SlowCause::PeerLatency => start_with_peer_latency(minor),
            SlowCause::LeakedLeases => start_with_leak(minor, |client| client.grant_leases(20_000)),
            SlowCause::BusyButSound => start_busy(minor),
        }
    }

    /// Starts a cluster in which each member has a harmless client, which must not get the blame.
    fn start_with_bystanders(minor: &str, mut options: SandboxOptions) -> Self {
        // A sandbox logs JSON, but the default of 3.4 is text.
        if find_etcd(minor).minor() == "3.4" {
            options = add_flags(options, &["--logger=capnslog"]);
        }
        let members: Vec<String> = MEMBERS[..options.members].iter().map(ToString::to_string).collect();
        let cluster = TestCluster::start(minor, options);

        let mut clients = Vec::new();
        for name in &members {
            let mut client = TrafficClient::connect(cluster.member(name).client_url());
            client.keep_writing(5, &format!("/app/status/{name}-"), 100, build_small_value);
            client.keep_listing(2, "/app/settings/");
            clients.push(client);
        }
        SlowCluster { clients, proxies: Vec::new(), cgroup: None, members, cluster }
    }

    fn add_client(&mut self, member: &str) -> &mut TrafficClient {
        self.clients.push(TrafficClient::connect(self.cluster.member(member).client_url()));
        self.clients.last_mut().expect("the new client")
    }

    fn find_pid(&self, member: &str) -> i64 {
        self.cluster.member(member).to_row().expect("a member").pid.expect("the member runs")
    }

    fn count_log_lines(&self, member: &str, is_counted: impl Fn(&str) -> bool) -> usize {
        let log = std::fs::read(self.cluster.member(member).log_path()).expect("a log");
        String::from_utf8_lossy(&log).lines().filter(|line| is_counted(line)).count()
    }
}

fn build_small_value(number: usize) -> String {
    format!("{number:0200}")
}

fn start_with_disk_stalls(minor: &str) -> SlowCluster {
    // These are etcd's defaults. With those of the tests, the leader would survive.
    let options = add_flags(without_tls(3), &["--heartbeat-interval=100", "--election-timeout=1000"]);
    let mut slow = SlowCluster::start_with_bystanders(minor, options);

    slow.members.clear();
    for _ in 0..4 {
        let leader = slow.cluster.wait_for_leader();
        stall_disk(&slow, &leader);
        slow.cluster.wait_until_serving(&MEMBERS);
        if !slow.members.contains(&leader) {
            slow.members.push(leader);
        }
    }

    // A request that was sent to a former leader must not time out during the test's sample.
    for client in &slow.clients {
        client.wait_for_responses(20);
    }
    slow
}

/// A strace that lets its process go on drop.
struct AttachedTracer(Child);

impl Drop for AttachedTracer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Delays the syncs of a member until it has logged one of them as slow.
fn stall_disk(slow: &SlowCluster, member: &str) {
    let is_stall = |line: &str| line.contains("slow fdatasync") || line.contains("wal: sync duration of");
    let before = slow.count_log_lines(member, is_stall);

    // The other clients may still wait for the former leader.
    let mut client = TrafficClient::connect(slow.cluster.member(member).client_url());
    client.keep_writing(10, "/app/events/", 100, build_small_value);

    let mut strace = Command::new(find_strace());
    strace.args([
        "-f",
        "-qq",
        "-o",
        "/dev/null",
        "-e",
        "trace=fdatasync",
        "-e",
        "inject=fdatasync:delay_enter=2900000",
    ]);
    strace.arg("-p").arg(slow.find_pid(member).to_string());
    let mut tracer = AttachedTracer(strace.spawn().expect("strace"));

    wait_until("the disk has stalled", || {
        if tracer.0.try_wait().expect("a child process").is_some() {
            skip("strace cannot attach to a running process here");
        }
        if slow.count_log_lines(member, is_stall) > before { Ok(()) } else { Err("no stall is logged".to_owned()) }
    });
}

fn start_with_large_reads(minor: &str) -> SlowCluster {
    let address: Ipv4Addr = READER_ADDRESS.parse().expect("an address");
    if TcpListener::bind((address, 0)).is_err() {
        skip("this host has only one loopback address");
    }

    let mut slow = SlowCluster::start_with_bystanders(minor, without_tls(1));
    let member = slow.cluster.member("infra1");
    let mut writer = TrafficClient::connect(member.client_url());
    writer.fill(LISTED_PREFIX, 20_000, 1000);

    let proxy = FaultProxy::start_to(Endpoint::parse(member.client_url(), false).expect("a URL").port());
    proxy.connect_from(address);
    let mut readers = Vec::new();
    for _ in 0..3 {
        let mut reader = TrafficClient::connect(&format!("http://127.0.0.1:{}", proxy.port));
        reader.keep_listing(1, LISTED_PREFIX);
        readers.push(reader);
    }

    // A fast host needs more keys until etcd logs the reads as slow.
    let is_slow_list =
        |line: &str| ["took too long", "read-only", LISTED_PREFIX].iter().all(|text| line.contains(text));
    let mut round = 0;
    wait_until("the reads are slow", || {
        readers[0].wait_for_responses(3);
        if slow.count_log_lines("infra1", is_slow_list) >= 3 {
            return Ok(());
        }
        round += 1;
        writer.fill(&format!("{LISTED_PREFIX}{round}-"), 20_000, 10);
        Err("too few are logged".to_owned())
    });

    slow.clients.extend(readers);
    slow.proxies.push(proxy);
    slow
}

fn start_with_hot_keys(minor: &str) -> SlowCluster {
    const SIZE: usize = 20_000;
    let options = add_flags(without_tls(1), &["--quota-backend-bytes=268435456"]);
    let mut slow = SlowCluster::start_with_bystanders(minor, options);

    // These keys take more space than the current values of the hot ones.
    let client = slow.add_client("infra1");
    client.fill("/app/static/", 90, 10_000);

    // This is the history that half a minute of the load leaves.
    for _ in 0..300 {
        client.fill(HOT_PREFIX, 4, SIZE);
    }
    for _ in 0..4 {
        client.keep_writing(10, HOT_PREFIX, 4, |_| "x".repeat(SIZE));
    }
    client.wait_for_responses(20);
    slow
}

fn start_with_leak(minor: &str, leak: fn(&mut TrafficClient)) -> SlowCluster {
    let mut slow = SlowCluster::start_with_bystanders(minor, without_tls(1));
    leak(slow.add_client("infra1"));
    slow
}

fn start_with_cpu_limit(minor: &str) -> SlowCluster {
    let mut slow = SlowCluster::start_with_bystanders(minor, without_tls(1));
    let cgroup = LimitedCgroup::create(slow.find_pid("infra1"), 5);

    // Each writer waits for its response, so together they use up the limit on any host.
    let client = slow.add_client("infra1");
    for writer in 0..32 {
        client.keep_writing(50, &format!("/app/tasks/{writer}-"), 1000, build_small_value);
    }

    cgroup.wait_for_throttling(30);
    slow.cgroup = Some(cgroup);
    slow
}

fn start_with_peer_latency(minor: &str) -> SlowCluster {
    let start_delay = |port: u16, direction: FaultDirection| {
        let proxy = FaultProxy::start_to(port);
        let delay = FaultEffect::Delay(Duration::from_millis(31));
        proxy.arm_fault(FaultRepeat::Always, direction, FaultTrigger::AfterBytes(0), delay);
        proxy
    };

    let mut options = without_tls(3);
    let mut proxies = Vec::new();
    for name in MEMBERS {
        // A proxy has one fault, so each direction needs its own.
        let port = find_free_port();
        let inner = start_delay(port, FaultDirection::ToClient);
        let outer = start_delay(inner.port, FaultDirection::ToServer);

        let flags = vec![format!("--listen-peer-urls=http://127.0.0.1:{port}")];
        let advertise_peer_url = Some(format!("http://127.0.0.1:{}", outer.port));
        options.only.insert(name.to_owned(), MemberOptions { flags, advertise_peer_url, ..MemberOptions::default() });
        proxies.extend([inner, outer]);
    }

    let mut slow = SlowCluster::start_with_bystanders(minor, options);
    slow.proxies = proxies;
    slow.clients[0].wait_for_responses(20);
    slow
}

fn start_busy(minor: &str) -> SlowCluster {
    let options = add_flags(without_tls(3), &["--auto-compaction-retention=5m"]);
    let mut slow = SlowCluster::start_with_bystanders(minor, options);
    slow.members.clear();

    let client = slow.add_client("infra1");
    client.fill("/app/settings/", 50, 500);
    client.fill("/app/tasks/", 2000, 200);
    client.grant_leases(200);
    client.open_watchers("/app/tasks/", 2000);

    client.keep_writing(50, "/app/tasks/", 2000, build_small_value);
    client.keep_writing(30, "/app/events/", usize::MAX, build_small_value);
    client.keep_writing(10, "/app/heartbeats/", 20, build_small_value);
    client.keep_listing(20, "/app/settings/");
    client.wait_for_responses(200);
    slow
}
