//! DNS discovery of endpoints from SRV records, as in etcdctl.

use std::cmp::Reverse;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, Question, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use super::{DnsDiscovery, Profile};
use crate::endpoint::Endpoint;
use crate::error::{ErrorInfo, Result, SendState};

/// System configuration with the DNS servers.
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// Queries per server; UDP packets can get lost.
const ROUNDS: u32 = 2;
/// Maximum size of a UDP response.
const MAX_RESPONSE_SIZE: usize = 1 << 16;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("DNS discovery found no endpoints for {domain:?}")]
#[info(code = "dns", argument = "discovery_srv", sent = SendState::Never)]
#[help(
    "create SRV records for _etcd-client-ssl{suffix}._tcp.{domain} or _etcd-client{suffix}._tcp.{domain}, or pass `--endpoints`"
)]
struct DiscoveryError {
    domain: String,
    /// Suffix of the service names.
    suffix: String,
    source: io::Error,
}

/// SRV record. Its ordering is the order in which endpoints are tried.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ServiceRecord {
    priority: u16,
    weight: Reverse<u16>,
    host: String,
    port: u16,
}

/// Resolves the endpoints of a profile with DNS discovery.
///
/// # Errors
/// No such records exist, no DNS server responded, or the profile requires TLS and no endpoint has it.
pub async fn discover_endpoints(mut profile: Profile) -> Result<Profile> {
    let Some(discovery) = profile.discovery.take() else { return Ok(profile) };

    let servers = discovery.server.map_or_else(system_servers, |server| vec![server]);
    let suffix = discovery.service_name.as_ref().map(|name| format!("-{name}")).unwrap_or_default();
    let ask = |service: &str| {
        let name = format!("_{service}{suffix}._tcp.{}", discovery.domain.trim_end_matches('.'));
        look_up_records(&servers, name, profile.limits.for_connecting())
    };
    let (with_tls, without) = tokio::join!(ask("etcd-client-ssl"), ask("etcd-client"));

    let (endpoints, reason) = merge_lookups(&discovery, with_tls, without);
    if !endpoints.is_empty() {
        tracing::debug!(domain = discovery.domain, ?endpoints, "discovered");
        profile.endpoints = endpoints;
        if !discovery.insecure {
            // As in etcdctl: if DNS is not trusted, certificates must be valid for the domain.
            profile.tls.server_name.get_or_insert(discovery.domain);
        }
    } else if profile.endpoints.is_empty() {
        return Err(DiscoveryError { domain: discovery.domain, suffix, source: reason }.into());
    }
    Ok(profile)
}

/// Merges the endpoints of both lookups. The error applies only if there are none.
fn merge_lookups(
    discovery: &DnsDiscovery,
    with_tls: io::Result<Vec<ServiceRecord>>,
    without: io::Result<Vec<ServiceRecord>>,
) -> (Vec<Endpoint>, io::Error) {
    let mut reason = io::Error::new(io::ErrorKind::NotFound, "no SRV records found");
    let mut endpoints = Vec::new();
    for (tls, found) in [(true, with_tls), (false, without)] {
        match found {
            Ok(records) if !tls && !discovery.insecure && !records.is_empty() => {
                reason = io::Error::other(
                    "none of the discovered endpoints uses TLS, and ETCDCTL_INSECURE_DISCOVERY is off",
                );
            }
            Ok(mut records) => {
                records.sort();
                let endpoint =
                    |record: &ServiceRecord| Endpoint::parse(&format!("{}:{}", record.host, record.port), tls);
                endpoints.extend(records.iter().filter_map(|record| endpoint(record).ok()));
            }
            Err(error) => reason = error,
        }
    }
    (endpoints, reason)
}

fn system_servers() -> Vec<SocketAddr> {
    let text = std::fs::read(RESOLV_CONF).unwrap_or_default();
    let (config, _) = resolv_conf::Config::parse_with_errors(&text);
    let address = |ip: resolv_conf::ScopedIp| SocketAddr::new(ip.into(), 53);
    config.get_nameservers_or_local().into_iter().map(address).collect()
}

/// Queries the DNS servers in turn until one responds.
async fn look_up_records(servers: &[SocketAddr], name: String, timeout: Duration) -> io::Result<Vec<ServiceRecord>> {
    let attempts = ROUNDS * u32::try_from(servers.len()).unwrap_or(u32::MAX).max(1);
    let mut last_error = io::Error::new(io::ErrorKind::TimedOut, "no DNS server responded");
    for server in servers.iter().cycle().take(servers.len() * ROUNDS as usize) {
        match tokio::time::timeout(timeout / attempts, query_server(*server, &name)).await {
            Ok(Ok(records)) => return Ok(records),
            Ok(Err(error)) => last_error = error,
            Err(_) => {}
        }
    }
    Err(last_error)
}

async fn query_server(server: SocketAddr, name: &str) -> io::Result<Vec<ServiceRecord>> {
    let number = u16::try_from(crate::random::random_number() & 0xffff).unwrap_or_default();
    let mut query = Packet::new_query(number);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let question = Name::new(name).map_err(invalid)?;
    query.questions.push(Question::new(question, QTYPE::TYPE(TYPE::SRV), CLASS::IN.into(), false));
    let query = query.build_bytes_vec().map_err(invalid)?;

    let any: SocketAddr =
        if server.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (std::net::Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(&query).await?;

    let mut answer = vec![0; MAX_RESPONSE_SIZE];
    loop {
        let length = socket.recv(&mut answer).await?;
        let bytes = answer.get(..length).unwrap_or_default();
        // Skip late responses to other queries.
        let Ok(packet) = Packet::parse(bytes) else { continue };
        if packet.id() != number {
            continue;
        }
        if packet.has_flags(PacketFlag::TRUNCATION) {
            break;
        }
        return read_records(&packet);
    }

    // The response was too large for UDP.
    let mut stream = TcpStream::connect(server).await?;
    stream.write_u16(u16::try_from(query.len()).unwrap_or_default()).await?;
    stream.write_all(&query).await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    read_records(&Packet::parse(&answer).map_err(invalid)?)
}

fn read_records(packet: &Packet<'_>) -> io::Result<Vec<ServiceRecord>> {
    use simple_dns::RCODE;
    if !matches!(packet.rcode(), RCODE::NoError | RCODE::NameError) {
        return Err(io::Error::other(format!("the DNS server responded with {:?}", packet.rcode())));
    }

    let records = packet.answers.iter().filter_map(|answer| match &answer.rdata {
        RData::SRV(record) => Some(ServiceRecord {
            priority: record.priority,
            weight: Reverse(record.weight),
            host: record.target.to_string().trim_end_matches('.').to_owned(),
            port: record.port,
        }),
        _ => None,
    });
    // The root domain as target means that the service does not exist.
    Ok(records.filter(|record| !record.host.is_empty()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(priority: u16, weight: u16, host: &str) -> ServiceRecord {
        ServiceRecord { priority, weight: Reverse(weight), host: host.to_owned(), port: 2379 }
    }

    fn chosen(insecure: bool, with_tls: &[&str], without: &[&str]) -> (Vec<String>, String) {
        let discovery = DnsDiscovery { domain: "a.test".to_owned(), service_name: None, insecure, server: None };
        let records = |hosts: &[&str]| Ok(hosts.iter().map(|host| record(0, 0, host)).collect());
        let (endpoints, reason) = merge_lookups(&discovery, records(with_tls), records(without));
        (endpoints.iter().map(ToString::to_string).collect(), reason.to_string())
    }

    #[test]
    fn tls_endpoints_come_first_and_others_need_insecure_discovery() {
        assert_eq!(chosen(true, &["b", "a"], &["c"]).0, ["https://a:2379", "https://b:2379", "http://c:2379"]);
        assert_eq!(chosen(false, &["a"], &["c"]).0, ["https://a:2379"]);
        let (endpoints, reason) = chosen(false, &[], &["c"]);
        assert!(endpoints.is_empty() && reason.contains("ETCDCTL_INSECURE_DISCOVERY"), "{reason}");
    }

    #[test]
    fn records_are_ordered_by_priority_and_weight() {
        let mut records = [record(2, 9, "last"), record(1, 1, "second"), record(1, 5, "first")];
        records.sort();
        assert_eq!(records.each_ref().map(|record| record.host.as_str()), ["first", "second", "last"]);
    }
}
