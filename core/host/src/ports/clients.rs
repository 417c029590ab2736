//! The addresses of a member's clients: those that are connected, and those that it rejects.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::units::UtcTimestamp;
use etcdsh_client::rpc::own_ports::list_dialed_ports;

use super::client_traffic::{is_accepted, list_listeners};
use crate::MemberDriver;
use crate::logs::line::LogLine;

/// The errors that a removed listener or CA causes. A probe that only opens the port causes others, such as EOF.
const REJECTIONS: [&str; 3] =
    ["does not look like a TLS handshake", "signed by unknown authority", "didn't provide a certificate"];
/// The state LISTEN in `/proc/net/tcp`.
const LISTENING: &str = "0A";

impl MemberDriver {
    /// Lists the addresses with a connection to a client port, or with one that has just been closed.
    pub async fn list_client_addresses(
        &self,
        ctx: &CallerContext<'_>,
        client_urls: &[String],
    ) -> Result<BTreeSet<IpAddr>> {
        let Some(process) = self.find_process(ctx).await? else { return Ok(BTreeSet::new()) };
        let mut listeners = list_listeners(process.settings.get("listen-client-urls"), client_urls);
        listeners.extend(list_listeners(process.settings.get("listen-client-http-urls"), &[]));

        let [tcp, tcp6] = ["tcp", "tcp6"].map(|table| format!("/proc/{}/net/{table}", process.pid));
        let machine = self.site().machine.with_long_output();
        let tables = machine.run_query(ctx, &["cat", "--", &tcp, &tcp6]).await?.stdout_text();

        let sockets = tables.lines().filter_map(parse_socket);
        Ok(sockets.filter(|(local, _)| is_accepted(*local, &listeners)).map(|(_, remote)| remote.ip()).collect())
    }

    /// Lists the addresses whose handshakes have failed after a time of the log's own clock. This process does not count:
    /// it tries every URL in the member list, also a plain one that has just been closed.
    pub async fn list_rejected_clients(
        &self,
        ctx: &CallerContext<'_>,
        since: UtcTimestamp,
    ) -> Result<BTreeSet<IpAddr>> {
        let log = self.read_log_back_to(ctx, since).await?;
        let own_ports = list_dialed_ports();

        let rejected = log.parse_lines().filter(|line| line.time > Some(since)).filter_map(|line| find_rejected(&line));
        Ok(rejected
            .filter(|client| !own_ports.contains(&client.port()))
            .map(|client| client.ip().to_canonical())
            .collect())
    }
}

/// Returns the local and the remote address of a connection.
fn parse_socket(line: &str) -> Option<(SocketAddr, SocketAddr)> {
    let [_, local, remote, state] = line.split_whitespace().take(4).collect::<Vec<_>>()[..] else { return None };
    if state == LISTENING { None } else { parse_hex_address(local).zip(parse_hex_address(remote)) }
}

/// An address consists of words of 32 bits, which are little-endian on all platforms that etcd fully supports.
fn parse_hex_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;
    let words = (0..host.len()).step_by(8).map(|at| u32::from_str_radix(host.get(at..at + 8)?, 16).ok());
    let bytes: Vec<u8> = words.collect::<Option<Vec<_>>>()?.into_iter().flat_map(u32::to_le_bytes).collect();

    let address = match <[u8; 4]>::try_from(bytes) {
        Ok(short) => IpAddr::from(short),
        Err(long) => IpAddr::from(<[u8; 16]>::try_from(long).ok()?),
    };
    Some(SocketAddr::new(address.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

fn find_rejected(line: &LogLine) -> Option<SocketAddr> {
    let LogLine { message, fields, .. } = line;
    let error = fields.get_text("error").unwrap_or(message);
    let is_of_client = message.contains("rejected connection") && !message.contains("peer endpoint");
    if !is_of_client || !REJECTIONS.iter().any(|text| error.contains(text)) {
        return None;
    }

    // etcd 3.4 quotes the address in the message.
    let address = fields.get_text("remote-addr").or_else(|| message.split('"').nth(1))?;
    address.parse().ok()
}

#[cfg(test)]
mod tests {
    use chrono::{Offset, Utc};
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::ipv4("0: 0100000A:094B 0700000A:C350 01 0:0", Some("10.0.0.7:50000"))]
    #[case::mapped(
        "0: 0000000000000000FFFF00000100000A:094B 0000000000000000FFFF00000700000A:C350 06",
        Some("10.0.0.7:50000")
    )]
    #[case::listener("0: 0100000A:094B 00000000:0000 0A 0:0", None)]
    #[case::header("sl local_address rem_address st", None)]
    fn sockets_have_their_remote_address(#[case] line: &str, #[case] expected: Option<&str>) {
        assert_eq!(parse_socket(line).map(|(_, remote)| remote.to_string()).as_deref(), expected);
    }

    #[rstest]
    #[case::plain(
        "rejected connection on client endpoint",
        "tls: first record does not look like a TLS handshake",
        true
    )]
    #[case::old_ca("rejected connection", "x509: certificate signed by unknown authority", true)]
    #[case::probe("rejected connection on client endpoint", "EOF", false)]
    #[case::peer("rejected connection on peer endpoint", "x509: certificate signed by unknown authority", false)]
    fn only_failed_handshakes_of_clients_count(#[case] message: &str, #[case] error: &str, #[case] counts: bool) {
        let json = format!(r#"{{"level":"warn","msg":"{message}","remote-addr":"10.0.0.7:1","error":"{error}"}}"#);
        let text = format!(r#"2027-01-01 00:00:00.000000 I | embed: {message} from "10.0.0.7:1" (error "{error}")"#);

        for line in [json, text] {
            assert_eq!(
                find_rejected(&LogLine::parse(&line, Utc.fix())),
                counts.then(|| ([10, 0, 0, 7], 1).into()),
                "{line}"
            );
        }
    }
}
