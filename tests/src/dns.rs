//! A DNS server on loopback with given SRV records.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

use crate::background::{BackgroundTask, block_on};

/// The DNS server. It stops when it is dropped.
pub struct DnsServer {
    /// The address of the server, for UDP and TCP.
    pub address: SocketAddr,
    _running: BackgroundTask,
}

/// SRV targets by name, as host and port.
type SrvRecords = Vec<(String, Vec<(String, u16)>)>;

impl DnsServer {
    /// Starts a server. With `truncates`, it returns complete answers over TCP only.
    pub fn start(records: SrvRecords, truncates: bool) -> Self {
        let records = Arc::new(records);
        let (udp, tcp) = block_on(async {
            loop {
                let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
                // The same number may be in use for UDP.
                if let Ok(udp) = UdpSocket::bind(tcp.local_addr().expect("an address")).await {
                    return (udp, tcp);
                }
            }
        });
        let address = tcp.local_addr().expect("an address");
        let over_udp = {
            let records = Arc::clone(&records);
            async move {
                let mut query = [0; 512];
                while let Ok((length, from)) = udp.recv_from(&mut query).await {
                    let _ = udp.send_to(&build_response(&query[..length], &records, truncates), from).await;
                }
            }
        };
        let over_tcp = async move {
            while let Ok((mut stream, _)) = tcp.accept().await {
                let mut query = vec![0; usize::from(stream.read_u16().await.unwrap_or_default())];
                if stream.read_exact(&mut query).await.is_ok() {
                    let answer = build_response(&query, &records, false);
                    let _ = stream.write_u16(u16::try_from(answer.len()).expect("a short answer")).await;
                    let _ = stream.write_all(&answer).await;
                }
            }
        };
        let running = BackgroundTask::spawn(async move {
            tokio::join!(over_udp, over_tcp);
        });
        DnsServer { address, _running: running }
    }
}

fn build_response(query: &[u8], records: &SrvRecords, truncated: bool) -> Vec<u8> {
    let query = Packet::parse(query).expect("a query");
    let question = query.questions[0].qname.clone();
    let mut answer = Packet::new_reply(query.id());
    answer.questions.clone_from(&query.questions);
    let known = records.iter().find(|(name, _)| *name == question.to_string());
    match known {
        None => *answer.rcode_mut() = RCODE::NameError,
        Some(_) if truncated => answer.set_flags(PacketFlag::TRUNCATION),
        Some((_, targets)) => {
            for (host, port) in targets {
                let target = Name::new(host).expect("a host name");
                let record = RData::SRV(SRV { priority: 0, weight: 0, port: *port, target });
                answer.answers.push(ResourceRecord::new(question.clone(), CLASS::IN, 60, record));
            }
        }
    }
    answer.build_bytes_vec().expect("an answer")
}
