//! The traffic of a member's clients, from two readings of the kernel's counters for each connection. A connection
//! that is closed before the second reading is not seen.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use etcdsh_base::caller::CallerContext;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::Result;
use etcdsh_client::rpc::own_ports::OwnPorts;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::HostError;
use crate::logs::line::escape_name;
use crate::machine::HostMachine;
use crate::process::load::MeasuredProcess;

const ANY_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The connections to a member from one address, or from one program on its host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientTraffic {
    pub address: String,
    /// The name of a client on the member's host.
    pub process: Option<String>,
    pub connections: u32,
    /// Bytes from the member to the client.
    pub sent_per_second: u64,
    pub received_per_second: u64,
}

impl ClientTraffic {
    /// Returns words for a message, such as `127.0.0.1 (kube-apiserver)`.
    pub fn label(&self) -> String {
        match &self.process {
            Some(process) => format!("{} ({process})", self.address),
            None => self.address.clone(),
        }
    }

    /// Returns what clients are ranked by.
    pub fn weight(&self) -> (u64, u32) {
        (self.sent_per_second.saturating_add(self.received_per_second), self.connections)
    }
}

/// The first reading.
#[derive(Debug)]
pub struct TrafficMeter {
    machine: HostMachine,
    /// The member's process, if it has a network of its own, as in a container.
    network_pid: Option<String>,
    listeners: Vec<SocketAddr>,
    first: SocketTable,
    time: Instant,
}

impl TrafficMeter {
    /// The ports of `client_urls` are used if the settings of the process cannot be read.
    pub async fn start(ctx: &CallerContext<'_>, measured: &MeasuredProcess, client_urls: &[String]) -> Result<Self> {
        let MeasuredProcess { machine, process } = measured;
        let not_found = |what: &str| HostError::NotFound { what: what.to_owned(), place: machine.machine_name() };
        let listeners = list_listeners(process.settings.get("listen-client-urls"), client_urls);
        if listeners.is_empty() {
            return Err(not_found("a TCP port for clients").into());
        }

        let network = format!("/proc/{}/ns/net", process.pid);
        let networks = machine.run_query(ctx, &["readlink", "--", "/proc/self/ns/net", &network]).await?;
        let has_own_network = !networks.stdout_text().lines().all_equal();
        let mut meter = TrafficMeter {
            machine: machine.with_long_output(),
            network_pid: has_own_network.then(|| process.pid.clone()),
            listeners,
            first: SocketTable::new(),
            time: Instant::now(),
        };

        // The rules of sudo may lack ss, which needs root only for the names of processes.
        let mut first = meter.read_sockets(ctx, "-tin").await;
        if first.is_err() && machine.sudo && !has_own_network {
            meter.machine.sudo = false;
            first = meter.read_sockets(ctx, "-tin").await;
        }
        meter.first = first?;
        meter.time = Instant::now();

        // The member has at least its connection to itself, for requests in JSON, or that of this call.
        let mut accepted = meter.first.iter().filter(|((local, _), _)| is_accepted(*local, &meter.listeners));
        if !accepted.any(|(_, socket)| socket.received > 0) {
            return Err(not_found("a client connection with byte counters").into());
        }
        Ok(meter)
    }

    /// Takes the second reading, and returns the clients, the heaviest first.
    pub async fn finish(&self, ctx: &CallerContext<'_>) -> Result<Vec<ClientTraffic>> {
        let own = OwnPorts::start();
        let mut second = self.read_sockets(ctx, "-tinp").await?;
        let window = self.time.elapsed();

        let own = own.finish();
        second.retain(|(local, peer), _| !own.contains(&(peer.port(), local.port())));
        Ok(measure_traffic(&self.listeners, &self.first, &second, window))
    }

    /// Reads both ends of the connections: that of a local client has its name.
    async fn read_sockets(&self, ctx: &CallerContext<'_>, options: &str) -> Result<SocketTable> {
        let ports = self.listeners.iter().map(SocketAddr::port).unique();
        let filter = format!("( {} )", ports.map(|port| format!("sport = :{port} or dport = :{port}")).join(" or "));

        let mut words = match &self.network_pid {
            Some(pid) => vec!["nsenter", "-t", pid.as_str(), "-n", "ss"],
            None => vec!["ss"],
        };
        let program = words.clone();
        words.extend([options, "state", "established", &filter]);

        let done = self.machine.run_query(ctx, &words).await?;
        Ok(parse_sockets(&self.machine.require_success(&program, done)?.stdout_text()))
    }
}

/// Sockets by their local address and that of their peer.
type SocketTable = BTreeMap<(SocketAddr, SocketAddr), SocketCounters>;

#[derive(Debug, Default)]
struct SocketCounters {
    sent: u64,
    received: u64,
    /// The name and the ID of its process.
    owner: Option<(String, String)>,
}

/// Members on one host may differ only in the address that they listen on. An advertised one may not be the host's.
pub(super) fn list_listeners(listen_urls: Option<&str>, client_urls: &[String]) -> Vec<SocketAddr> {
    let advertised = client_urls.join(",");
    let mut listeners = Vec::new();

    for url in listen_urls.unwrap_or(&advertised).split(',') {
        if let Ok(endpoint) = Endpoint::parse(url.trim(), false)
            && endpoint.socket_path().is_none()
        {
            let address = if listen_urls.is_some() { parse_ip(endpoint.host()) } else { None };
            listeners.push(SocketAddr::new(address.unwrap_or(ANY_ADDRESS), endpoint.port()));
        }
    }
    listeners
}

pub(super) fn is_accepted(local: SocketAddr, listeners: &[SocketAddr]) -> bool {
    listeners
        .iter()
        .any(|listener| *listener == local || (listener.ip().is_unspecified() && listener.port() == local.port()))
}

/// Parses the output of ss, in which an indented line with the counters follows each socket. Zeros are omitted.
fn parse_sockets(output: &str) -> SocketTable {
    let mut sockets = SocketTable::new();
    let mut current = None;

    for line in output.lines() {
        if !line.starts_with([' ', '\t']) {
            current = line.split_whitespace().filter_map(parse_address).next_tuple::<(_, _)>();
        }
        let Some(ends) = current else { continue };
        let socket = sockets.entry(ends).or_default();

        if let Some((_, users)) = line.split_once("users:((\"")
            && let Some((name, rest)) = users.split_once("\",")
        {
            socket.owner = Some((escape_name(name), rest.split(',').next().unwrap_or_default().to_owned()));
        }
        for (name, number) in line.split_whitespace().filter_map(|word| word.split_once(':')) {
            match name {
                "bytes_acked" => socket.sent = number.parse().unwrap_or(0),
                "bytes_received" => socket.received = number.parse().unwrap_or(0),
                _ => {}
            }
        }
    }
    sockets
}

fn parse_address(word: &str) -> Option<SocketAddr> {
    let (host, port) = word.rsplit_once(':')?;
    Some(SocketAddr::new(parse_ip(host)?, port.parse().ok()?))
}

/// Accepts brackets and the name of an interface, as in `[fe80::1]%eth0`.
fn parse_ip(host: &str) -> Option<IpAddr> {
    let address: IpAddr = host.split('%').next()?.trim_matches(['[', ']']).parse().ok()?;
    Some(address.to_canonical())
}

fn measure_traffic(
    listeners: &[SocketAddr],
    first: &SocketTable,
    second: &SocketTable,
    window: Duration,
) -> Vec<ClientTraffic> {
    let mut clients: BTreeMap<_, Vec<(u64, u64)>> = BTreeMap::new();

    for (&(local, peer), socket) in second {
        let owner = second.get(&(peer, local)).and_then(|other_end| other_end.owner.as_ref());
        let name = owner.map(|(name, _)| name.as_str());
        // etcd passes requests in JSON on to itself. A program that embeds etcd is a real client of it.
        let is_gateway = name == Some("etcd") && owner == socket.owner.as_ref();
        if is_gateway || !is_accepted(local, listeners) {
            continue;
        }

        // All bytes of a new connection belong to the sample. It may have the ports of an earlier one.
        let growth = match first.get(&(local, peer)) {
            Some(old) if old.sent <= socket.sent && old.received <= socket.received => {
                (socket.sent - old.sent, socket.received - old.received)
            }
            _ => (socket.sent, socket.received),
        };
        clients.entry((peer.ip(), name)).or_default().push(growth);
    }

    let to_rate = |bytes: u128| u64::try_from(bytes * 1000 / window.as_millis().max(1)).unwrap_or(u64::MAX);
    let traffic = clients.into_iter().map(|((address, name), connections)| ClientTraffic {
        address: address.to_string(),
        process: name.map(str::to_owned),
        connections: u32::try_from(connections.len()).unwrap_or(u32::MAX),
        sent_per_second: to_rate(connections.iter().map(|(sent, _)| u128::from(*sent)).sum()),
        received_per_second: to_rate(connections.iter().map(|(_, received)| u128::from(*received)).sum()),
    });
    traffic.sorted_by_key(|client| Reverse(client.weight())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the addresses and the owner of each socket, and its sent bytes. It has received a tenth of them.
    fn build_table(sockets: &[(&str, u64)]) -> SocketTable {
        let mut output = "Recv-Q Send-Q Local Address:Port Peer Address:Port Process\n".to_owned();
        for (ends, sent) in sockets {
            output += &format!("0  0  {ends}\n\t cubic rto:204 bytes_acked:{sent} bytes_received:{}\n", sent / 10);
        }
        parse_sockets(&output)
    }

    fn measure(urls: &str, first: &[(&str, u64)], second: &[(&str, u64)]) -> Vec<String> {
        let listeners = list_listeners(Some(urls), &[]);
        let clients = measure_traffic(&listeners, &build_table(first), &build_table(second), Duration::from_secs(2));
        let describe = |client: &ClientTraffic| {
            format!(
                "{} {} {} {}",
                client.label(),
                client.connections,
                client.sent_per_second,
                client.received_per_second
            )
        };
        clients.iter().map(describe).collect()
    }

    #[test]
    fn only_the_bytes_of_the_sample_count() {
        let kept = "[::ffff:10.0.0.1]:2379 [::ffff:10.0.4.17]:5001";
        let reused = "[fe80::1]%eth0:2379 [fe80::2]:5002";
        let first = [(kept, 900_000), (reused, 900_000), ("10.0.0.1:2379 10.0.4.99:5003", 900_000)];
        let second = [(kept, 902_000), (reused, 200), ("10.0.0.1:2379 10.0.4.17:5004", 4000)];
        assert_eq!(measure("http://0.0.0.0:2379", &first, &second), ["10.0.4.17 2 3000 300", "fe80::2 1 100 10"]);
    }

    #[test]
    fn local_clients_are_named_without_the_gateway_and_other_members() {
        let second = [
            (r#"127.0.0.1:2379 127.0.0.1:5001 users:(("etcd",pid=7,fd=8))"#, 200),
            (r#"127.0.0.1:5001 127.0.0.1:2379 users:(("my app",pid=9,fd=3))"#, 20),
            (r#"127.0.0.1:2379 127.0.0.1:5002 users:(("etcd",pid=7,fd=9))"#, 200),
            (r#"127.0.0.1:5002 127.0.0.1:2379 users:(("etcd",pid=7,fd=10))"#, 20),
            ("127.0.0.2:2379 127.0.0.1:5003", 200),
        ];
        assert_eq!(measure("https://127.0.0.1:2379", &[], &second), ["127.0.0.1 (my app) 1 100 10"]);
    }
}
