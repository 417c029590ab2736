//! Endpoints and peer URLs. An address is good if somebody answers there.

use super::super::code::FindingCode;
use super::super::facts::{ClusterFacts, MemberFacts, PeerPort};
use super::super::finding::{ClusterFinding, RefusedPlans};
use crate::change::guard::RefusalCode;
use crate::change::offline::NO_ANSWER_CODES;
use crate::change::view::MemberView;
use crate::endpoint::Endpoint;
use crate::releases::ReleaseSeverity::{Error, Info, Warning};
use crate::rpc::CLUSTER_MISMATCH;
use crate::units::escape_word;

/// The peer URL of a member that was given none.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

pub(super) fn check_addresses(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_own_endpoints(facts, found);
    found.extend(check_reach(facts));
    for (member, known) in facts.each_member() {
        found.extend(check_peer_port(facts, member, known).map(|finding| finding.for_member(member)));
    }
}

/// Judges a cluster of which nobody answers. That says something about its quorum only if all members were asked.
pub(crate) fn judge_silence(why: &str, has_asked_all: bool) -> ClusterFinding {
    if has_asked_all {
        let remedy = "start the members; `profile show` names the endpoints that were asked";
        return ClusterFinding::new(Error, FindingCode::NoQuorum, format!("no member answers: {why}"), remedy);
    }
    let message = format!("the endpoint does not answer, which says nothing about other members: {why}");
    let remedy = "check that etcd runs there, and pass the client URLs of all members with `--endpoints`";
    ClusterFinding::new(Error, FindingCode::EndpointUnreachable, message, remedy)
}

fn check_own_endpoints(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let has_good_one = facts.endpoints.iter().any(|(_, failure)| failure.is_none());
    let has_answer = facts.view.members.iter().any(|member| member.known_status().is_some());
    for (endpoint, failure) in &facts.endpoints {
        let Some(failure) = failure else { continue };
        // A member that fails has a finding of its own.
        let owner = facts.view.members.iter().find(|member| member.endpoint.as_ref() == Some(endpoint));
        let is_told =
            owner.is_some_and(|m| m.known_status().is_some() || (has_good_one && !facts.view.is_not_reached(m)));
        if failure.code == CLUSTER_MISMATCH && owner.is_none() {
            let message = format!("what clients write to {endpoint} is not in this cluster: {}", failure.message);
            let remedy = "stop etcd there, or take the endpoint from all clients; `change list` shows whether a replacement was interrupted";
            found.push(ClusterFinding::new(Error, FindingCode::ForeignCluster, message, remedy));
        } else if NO_ANSWER_CODES.contains(&failure.code) && has_answer && !is_told {
            let message = format!("an endpoint of these settings does not answer: {}", failure.message);
            let remedy = "name the client URLs of all members as endpoints; `member list` shows them";
            let finding = ClusterFinding::new(Warning, FindingCode::EndpointUnreachable, message, remedy);
            found.push(finding.with_evidence("endpoint", endpoint.to_string()));
        }
    }
}

/// The advice for members that this machine does not reach.
pub(crate) const REACH_ALL: &str = "to check or change members, pass an address of each with `--endpoints`, or use a machine that reaches their client URLs";

fn check_reach(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let names = facts.view.list_not_reached().join(", ");
    // Where most members answer at their own URLs, clients expect that of all.
    let direct = facts.view.voters().filter(|member| member.is_reached_directly()).count();
    let severity = if direct >= facts.view.quorum_size() { Warning } else { Info };
    let message = format!("not reached from here: {names}; the cluster has a quorum");
    (!names.is_empty()).then(|| ClusterFinding::new(severity, FindingCode::MemberNotReached, message, REACH_ALL))
}

fn check_peer_port(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let (name, listed) = (member.member.command_name(), escape_word(&member.member.peer_urls.join(",")));
    let (severity, url) = match known.peer_port.as_ref()? {
        PeerPort::OtherScheme(url) => {
            let scheme = if url.uses_tls() { "https" } else { "http" };
            let message =
                format!("it advertises {listed}, but its peer port speaks {scheme}: after a restart nobody reaches it");
            let remedy = if facts.view.accepts_writes() {
                format!(
                    "advertise what it speaks, with `member update {name} --peer-urls {url}{}`",
                    allow_scheme(facts, member, url)
                )
            } else {
                format!("start it with --listen-peer-urls for {listed}")
            };
            let finding = ClusterFinding::new(Error, FindingCode::PeerSchemeDiffers, message, remedy);
            return Some(finding.refuse_plans(RefusalCode::PeerSchemeDiffers, RefusedPlans::NewLinks));
        }
        PeerPort::Moved(url) => (Error, format!("{url}{}", allow_scheme(facts, member, url))),
        PeerPort::Failed(failure) if failure.code == "unreachable" && should_answer(facts, member, known) => {
            (Warning, "URL".to_owned())
        }
        _ => return None,
    };
    let message = format!("it runs, but nobody answers at its peer URL {listed}, which new members would get");
    let remedy = format!("advertise the address at which it listens, with `member update {name} --peer-urls {url}`");
    let finding = ClusterFinding::new(severity, FindingCode::PeerUrlUnreachable, message, remedy);
    Some(finding.refuse_plans(RefusalCode::PeerUrlUnreachable, RefusedPlans::Joins))
}

/// Returns whether a peer port should be open to this machine. Often only members may connect to it.
fn should_answer(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> bool {
    let listed = member.member.peer_urls.join(",");
    let is_meant = listed == DEFAULT_PEER_URL || known.setting(&["initial-advertise-peer-urls"]) == Some(&listed);
    let is_open = |other: &MemberFacts| matches!(other.peer_port, Some(PeerPort::Tls(_) | PeerPort::Plain));
    member.is_reached_directly() && (facts.members.iter().any(is_open) || (facts.members.len() == 1 && !is_meant))
}

/// Returns the option that `member update` needs for the first peer URL with a scheme.
fn allow_scheme(facts: &ClusterFacts, member: &MemberView, url: &Endpoint) -> &'static str {
    let others = facts.view.members.iter().filter(|other| other.member.id != member.member.id);
    let is_used =
        others.flat_map(|other| &other.member.peer_urls).any(|other| other.starts_with("https") == url.uses_tls());
    if is_used || facts.members.len() == 1 { "" } else { " --allow peer_scheme_differs" }
}
