//! The number of voters, their machines, and their URLs.

use std::collections::BTreeMap;

use super::super::code::FindingCode;
use super::super::facts::ClusterFacts;
use super::super::finding::ClusterFinding;
use crate::change::view::MemberView;
use crate::endpoint::Endpoint;
use crate::releases::ReleaseSeverity::{Info, Warning};
use crate::units::escape_word;

pub(super) fn check_topology(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    found.extend(check_number_of_voters(facts));
    found.extend(check_machines(facts));
    for (member, _) in facts.each_member() {
        found.extend(check_urls(facts, member).map(|finding| finding.for_member(member)));
    }
}

fn check_number_of_voters(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let voters = facts.view.voters().count();
    let message = match voters {
        0..=2 => return None,
        8.. => format!("{voters} voters make every write slow; 5 bear two failures, and 7 bear three"),
        _ if voters.is_multiple_of(2) => format!("{voters} voters bear no more failures than {}", voters - 1),
        _ => return None,
    };
    let remedy = "add a voter with `member add`, or remove one with `member remove MEMBER`";
    Some(ClusterFinding::new(Info, FindingCode::EvenVoters, message, remedy))
}

fn parse_url(url: impl AsRef<str>) -> Option<Endpoint> {
    Endpoint::parse(url.as_ref(), false).ok()
}

/// Checks that no machine has a quorum of the voters. Test clusters on one machine use its local address, and are meant so.
fn check_machines(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let mut machines: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for voter in facts.view.voters() {
        let endpoint = voter.member.peer_urls.iter().find_map(parse_url).filter(|endpoint| !endpoint.is_loopback());
        if let Some(endpoint) = endpoint {
            machines.entry(endpoint.host().to_owned()).or_default().push(voter.member.display_name());
        }
    }
    let is_critical = |voters: &Vec<String>| voters.len() > 1 && voters.len() >= facts.view.quorum_size();
    let (host, voters) = machines.into_iter().find(|(_, voters)| is_critical(voters))?;
    let host = escape_word(&host);
    let message =
        format!("{} have the address {host}: if that machine fails, nothing can be written", voters.join(", "));
    let remedy = "move voters to other machines with `member replace MEMBER --name NEW_NAME --peer-urls URL`";
    Some(ClusterFinding::new(Warning, FindingCode::VotersOnOneHost, message, remedy).with_evidence("host", host))
}

/// Returns whether a URL only works on its own machine.
fn is_only_local(endpoint: &Endpoint) -> bool {
    endpoint.is_loopback() || is_unspecified(endpoint)
}

/// Returns whether a URL has an address that is only good for listening.
fn is_unspecified(endpoint: &Endpoint) -> bool {
    matches!(endpoint.host(), "0.0.0.0" | "::" | "[::]")
}

fn check_urls(facts: &ClusterFacts, member: &MemberView) -> Option<ClusterFinding> {
    let name = member.member.command_name();
    let others = facts.view.members.iter().filter(|other| other.member.id != member.member.id);
    let mut other_urls = others.flat_map(|other| &other.member.peer_urls).filter_map(parse_url);
    let has_remote_peer = other_urls.any(|endpoint| !is_only_local(&endpoint));
    let local = |urls: &[String], has_remote: bool| {
        urls.iter().filter_map(parse_url).find(|url| is_unspecified(url) || (has_remote && url.is_loopback()))
    };
    if let Some(url) = local(&member.member.peer_urls, has_remote_peer) {
        let message = format!("it advertises the peer URL {url}, which other members cannot reach");
        let remedy = format!("correct it with `member update {name} --peer-urls URL`");
        return Some(ClusterFinding::new(Warning, FindingCode::UrlOnlyLocal, message, remedy));
    }
    // Another address led here, so clients on other machines exist.
    let came_from_afar = member.endpoint.as_ref().is_some_and(|endpoint| !is_only_local(endpoint));
    let url = local(&member.member.client_urls, came_from_afar || has_remote_peer)?;
    let message = format!("it advertises the client URL {url}, which clients on other machines cannot reach");
    let remedy = "correct its --advertise-client-urls, and restart it";
    Some(ClusterFinding::new(Warning, FindingCode::UrlOnlyLocal, message, remedy))
}
