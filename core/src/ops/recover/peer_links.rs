//! Faults of the network between the members, which a recovery reports but cannot repair.

use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_host::{MemberDriver, PortReach};
use etcdsh_observe::diagnosis::facts::forwarding::{explain_one_way_link, list_one_way_followers, read_peer_error};
use etcdsh_observe::state::MemberState;

use super::round::RoundInput;
use crate::ops::prelude::*;

/// Describes the followers that cannot connect to the leader.
pub(super) async fn describe_one_way_links(input: &RoundInput<'_>) -> Vec<String> {
    let evidence = &input.gathered.evidence;
    let Some(leader) = evidence.view.leader() else { return Vec::new() };
    // An outdated peer URL has its own advice.
    if evidence.members.iter().any(|member| member.name == leader.member.name && member.new_peer_urls.is_some()) {
        return Vec::new();
    }

    let followers = list_one_way_followers(&input.gathered.cluster, &evidence.view).await;
    let mut lines = Vec::new();
    for follower in followers.iter().filter_map(|id| evidence.view.get(*id)) {
        let logged = read_peer_error(input.ctx, &evidence.view, follower).await;
        let (message, remedy) = explain_one_way_link(follower, leader, logged.as_ref());
        lines.push(format!("{message}; {remedy}"));
    }
    lines
}

/// Warns of the peer URLs of a new cluster to which its other hosts cannot connect. Each URL comes with the name of its
/// member.
pub(super) async fn warn_of_blocked_ports(input: &RoundInput<'_>, initial_cluster: &[(String, String)]) -> Result<()> {
    let ctx = input.ctx;
    let mut hosts = MemberDriver::list_in_profile(ctx.require_settings()?, ctx.caller_dirs())?;
    hosts.retain(|host| initial_cluster.iter().any(|(name, _)| name == host.member_name()));
    if hosts.len() < 2 {
        return Ok(());
    }

    let probes = initial_cluster.iter().map(|(name, url)| describe_blocked_port(input, &hosts, name, url));
    let blocked: Vec<_> = join_all(probes).await.into_iter().flatten().collect();
    if !blocked.is_empty() {
        ctx.warn(format!(
            "the new cluster may get no quorum, because {}. Check the firewall, DNS and --listen-peer-urls first",
            blocked.join("; ")
        ));
    }
    ctx.check_cancelled()
}

async fn describe_blocked_port(
    input: &RoundInput<'_>,
    hosts: &[MemberDriver],
    name: &str,
    url: &str,
) -> Option<String> {
    let ctx = input.ctx;
    let url = Endpoint::parse(url, false).ok()?;
    let probes = hosts.iter().map(async |host| (host.member_name(), host.probe_port(ctx, &url, ctx.limits()).await));
    let results = join_all(probes).await;

    let member = input.diagnosis.members.iter().find(|member| member.name == name)?;
    let is_running = member.is_serving || member.state == MemberState::Waiting;
    let blocked = list_blocked_hosts(name, is_running, &results);
    if blocked.is_empty() {
        return None;
    }
    Some(format!("{} cannot connect to the peer port of {} at {url}", blocked.join(" and "), escape_word(name)))
}

/// Lists the other hosts whose result shows that they could not connect to a member even after its start.
fn list_blocked_hosts(member: &str, is_running: bool, results: &[(&str, PortReach)]) -> Vec<String> {
    // An address that no host can reach may exist only for containers.
    let is_host_address = results.iter().any(|(_, reach)| matches!(reach, PortReach::Open | PortReach::Refused));

    let mut blocked = Vec::new();
    for (host, reach) in results.iter().filter(|(host, _)| *host != member) {
        let is_blocked = match reach {
            PortReach::TimedOut => true,
            PortReach::Refused => is_running,
            PortReach::Unroutable => is_host_address,
            PortReach::Open | PortReach::Unknown => false,
        };
        if is_blocked {
            blocked.push(escape_word(host));
        }
    }
    blocked
}

#[cfg(test)]
mod tests {
    use super::PortReach::{Open, Refused, TimedOut, Unknown, Unroutable};
    use super::*;

    #[rstest::rstest]
    #[case::stopped(false, Refused, Refused, false)]
    #[case::dropped(false, Refused, TimedOut, true)]
    #[case::rejected(true, Open, Refused, true)]
    #[case::prohibited(false, Refused, Unroutable, true)]
    #[case::container_name(true, Unroutable, Unroutable, false)]
    #[case::no_bash(true, Open, Unknown, false)]
    fn closed_port_is_told_from_a_blocked_one(
        #[case] is_running: bool,
        #[case] own: PortReach,
        #[case] other: PortReach,
        #[case] is_blocked: bool,
    ) {
        assert_eq!(list_blocked_hosts("m1", is_running, &[("m1", own), ("m2", other)]) == ["m2"], is_blocked);
    }
}
