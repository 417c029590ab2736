//! Certificates of the members, of the caller, and of their authorities.

use super::super::code::FindingCode;
use super::super::facts::ClusterFacts;
use super::super::finding::{ClusterFinding, RefusedPlans};
use crate::change::guard::RefusalCode;
use crate::change::view::MemberView;
use crate::endpoint::Endpoint;
use crate::releases::ReleaseSeverity;
use crate::releases::ReleaseSeverity::{Error, Warning};
use crate::rpc::{CertificateFacts, PresentedCertificates};
use crate::units::{ElapsedTime, UtcTimestamp, escape_word, format_minutes};

const DAY: i64 = 86_400_000_000_000;

pub(super) fn check_certificates(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (member, known) in facts.each_member() {
        if let Some(Ok(presented)) = &known.client_port {
            found.extend(check_client_dates(facts, presented).map(|f| f.for_member(member)));
            found.extend(check_client_name(facts, member, presented).map(|f| f.for_member(member)));
        }
        if let Some(presented) = known.peer_certificates() {
            found.extend(check_peer_dates(facts, presented).map(|f| f.for_member(member)));
            found.extend(check_peer_name(member, presented).map(|f| f.for_member(member)));
        }
    }
    found.extend(check_own_certificate(facts));
    check_authorities(facts, found);
}

/// Checks the certificates of endpoints that this machine refuses, so that nothing else can be asked.
pub(crate) fn check_endpoints(presented: &[(Endpoint, PresentedCertificates)]) -> Vec<ClusterFinding> {
    let judge = |(endpoint, presented): &(Endpoint, PresentedCertificates)| {
        let leaf = presented.chain.first()?;
        let (severity, end) = judge_validity(leaf, UtcTimestamp::now())?;
        let message = format!("the certificate of {endpoint} {end}");
        let finding = ClusterFinding::new(severity, FindingCode::ServerCertExpiring, message, RENEW_SERVER);
        Some(add_end(finding, leaf))
    };
    presented.iter().filter_map(judge).collect()
}

const RENEW_SERVER: &str =
    "put the renewed certificate in the place of the old one: etcd reads it at the next connection";

/// Returns how severe the end of a certificate is, and a description. Certificates with a short life are renewed shortly before their end.
fn judge_validity(certificate: &CertificateFacts, now: UtcTimestamp) -> Option<(ReleaseSeverity, String)> {
    let (from, until) = (certificate.not_before.0, certificate.not_after.0);
    let (lifetime, left) = (until.saturating_sub(from), until.saturating_sub(now.0));
    let (error, warning) = if lifetime < 90 * DAY { (lifetime / 20, lifetime * 3 / 20) } else { (7 * DAY, 30 * DAY) };
    if now.0 < from {
        return Some((Error, format!("is not valid before {}", format_minutes(from))));
    }
    if left <= 0 {
        return Some((Error, format!("has expired on {}", format_minutes(until))));
    }
    let severity = if left <= error {
        Error
    } else if left <= warning {
        Warning
    } else {
        return None;
    };
    Some((severity, format!("ends in {}, on {}", ElapsedTime(left).to_words(), format_minutes(until))))
}

fn add_end(finding: ClusterFinding, certificate: &CertificateFacts) -> ClusterFinding {
    let subject = escape_word(&certificate.subject);
    finding
        .with_evidence("not_after", crate::value::Value::Time(certificate.not_after.0))
        .with_evidence("subject", subject)
}

fn check_client_dates(facts: &ClusterFacts, presented: &PresentedCertificates) -> Option<ClusterFinding> {
    let leaf = presented.chain.first()?;
    let (severity, end) = judge_validity(leaf, facts.now)?;
    let message = format!("the certificate of its client port {end}");
    Some(add_end(ClusterFinding::new(severity, FindingCode::ServerCertExpiring, message, RENEW_SERVER), leaf))
}

fn check_peer_dates(facts: &ClusterFacts, presented: &PresentedCertificates) -> Option<ClusterFinding> {
    let leaf = presented.chain.first()?;
    let (severity, end) = judge_validity(leaf, facts.now)?;
    let message = format!("the certificate of its peer port {end}");
    let remedy = "renew the file in its --peer-cert-file, and restart no member before that: open links go on, but new ones are refused";
    let finding = add_end(ClusterFinding::new(severity, FindingCode::PeerCertExpiring, message, remedy), leaf);
    let is_valid = (leaf.not_before..=leaf.not_after).contains(&facts.now);
    Some(if is_valid { finding } else { finding.refuse_plans(RefusalCode::PeerCertExpired, RefusedPlans::NewLinks) })
}

/// Returns the first host in these URLs that a certificate is not valid for.
fn find_other_name(urls: &[String], certificate: &CertificateFacts) -> Option<String> {
    let hosts = urls.iter().filter_map(|url| Endpoint::parse(url, false).ok()).filter(Endpoint::uses_tls);
    hosts.map(|endpoint| endpoint.host().to_owned()).find(|host| !certificate.is_valid_for(host))
}

fn describe_names(certificate: &CertificateFacts) -> String {
    let names: Vec<String> = certificate.names.iter().map(|name| escape_word(name)).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

fn check_client_name(
    facts: &ClusterFacts,
    member: &MemberView,
    presented: &PresentedCertificates,
) -> Option<ClusterFinding> {
    // Behind a balancer, the certificate may be that of another member.
    let is_own = member.is_reached_directly() || facts.view.list_not_reached().is_empty();
    let leaf = presented.chain.first().filter(|_| is_own && !facts.has_server_name)?;
    let host = find_other_name(&member.member.client_urls, leaf)?;
    let message = format!(
        "clients expect {}, but the certificate of its client port is for {}",
        escape_word(&host),
        describe_names(leaf)
    );
    let remedy = "issue a certificate with that name, or correct --advertise-client-urls";
    Some(ClusterFinding::new(Warning, FindingCode::CertNameMismatch, message, remedy).with_evidence("expected", host))
}

fn check_peer_name(member: &MemberView, presented: &PresentedCertificates) -> Option<ClusterFinding> {
    let leaf = presented.chain.first()?;
    let host = find_other_name(&member.member.peer_urls, leaf)?;
    let message = format!(
        "other members expect {}, but the certificate of its peer port is for {}; the next restart breaks the links",
        escape_word(&host),
        describe_names(leaf)
    );
    let remedy = format!(
        "issue a certificate with that name, or correct the URL with `member update {} --peer-urls URL`",
        member.member.command_name()
    );
    let finding = ClusterFinding::new(Error, FindingCode::CertNameMismatch, message, remedy);
    Some(finding.with_evidence("expected", host).refuse_plans(RefusalCode::CertNameMismatch, RefusedPlans::NewLinks))
}

fn check_own_certificate(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let own = facts.own_certificates.first()?;
    let (severity, end) = judge_validity(own, facts.now)?;
    let message = format!("the client certificate of these settings {end}");
    let remedy = "renew the file that `profile show` names as cert";
    Some(add_end(ClusterFinding::new(severity, FindingCode::ClientCertExpiring, message, remedy), own))
}

/// Checks the authorities that signed a certificate that was seen. A bundle may have old ones that nobody needs.
fn check_authorities(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let ports = facts
        .members
        .iter()
        .flat_map(|member| [member.client_port.iter().flatten().next(), member.peer_certificates()]);
    let chains: Vec<&[CertificateFacts]> = ports.flatten().map(|presented| presented.chain.as_slice()).collect();
    let issuers: Vec<&str> = chains.iter().flat_map(|chain| chain.iter()).map(|c| c.issuer.as_str()).collect();
    let sent = chains.iter().flat_map(|chain| chain.iter().skip(1));
    let mut seen: Vec<&str> = Vec::new();
    for authority in sent.chain(&facts.authorities).filter(|authority| issuers.contains(&authority.subject.as_str())) {
        let left = authority.not_after.0.saturating_sub(facts.now.0);
        // The same authority may have been renewed under its name.
        let is_renewed = facts.authorities.iter().any(|other| {
            other.subject == authority.subject && other.not_after.0.saturating_sub(facts.now.0) > 365 * DAY
        });
        if left > 365 * DAY || is_renewed || seen.contains(&authority.subject.as_str()) {
            continue;
        }
        seen.push(&authority.subject);
        let severity = if left <= 30 * DAY { Error } else { Warning };
        let (subject, end) = (escape_word(&authority.subject), format_minutes(authority.not_after.0));
        let message = format!("the authority {subject}, which signed certificates in use, ends on {end}");
        let remedy = "add the new authority to the trusted file of every member, then run `rolling-restart`: etcd reads this file only at its start";
        found.push(add_end(ClusterFinding::new(severity, FindingCode::AuthorityExpiring, message, remedy), authority));
    }
}
