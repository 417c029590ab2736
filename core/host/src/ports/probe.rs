//! Connects to a port from a member's host. Peer ports are often open only to the members, so a test from here would
//! prove nothing.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_client::profile::{DefaultLimit, TimeLimits};

use crate::MemberDriver;

/// Longer than the three seconds after which Linux reports an unused address in its own network.
const CONNECT_TIME: DefaultLimit = DefaultLimit::from_secs(5);
/// Connects to the host `$0` at the port `$1`, and sends nothing.
const CONNECT_SCRIPT: &str = r#"LC_ALL=C; exec 2>&1; : <>"/dev/tcp/$0/$1""#;
/// The exit code of `timeout` after it has ended its command.
const TIMED_OUT: i32 = 124;

/// The result of a connection attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortReach {
    Open,
    /// Nothing is listening, or a firewall pretends that.
    Refused,
    TimedOut,
    /// The name does not resolve, or there is no route.
    Unroutable,
    /// The host cannot run the test.
    Unknown,
}

impl MemberDriver {
    pub async fn probe_port(&self, ctx: &CallerContext<'_>, url: &Endpoint, limits: TimeLimits) -> PortReach {
        let mut machine = self.site().machine.clone();
        if machine.is_pod() || url.socket_path().is_some() {
            return PortReach::Unknown;
        }
        machine.sudo = false;

        let seconds = limits.at_least(CONNECT_TIME).as_secs().to_string();
        let port = url.port().to_string();
        let words = ["timeout", &seconds, "bash", "-c", CONNECT_SCRIPT, url.host(), &port];
        let Ok(done) = machine.run_query(ctx, &words).await else { return PortReach::Unknown };

        match done.code {
            0 => PortReach::Open,
            1 if done.stdout_text().contains("Connection refused") => PortReach::Refused,
            1 => PortReach::Unroutable,
            TIMED_OUT => PortReach::TimedOut,
            _ => PortReach::Unknown,
        }
    }
}
