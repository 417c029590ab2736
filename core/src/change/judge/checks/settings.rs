//! Settings of the members' processes, and the protection of their ports.

use std::collections::BTreeMap;

use super::super::code::FindingCode;
use super::super::facts::{ClusterFacts, MemberFacts, to_integer};
use super::super::finding::{ClusterFinding, RefusedPlans};
use super::super::visit::FSYNC;
use super::network::slowest_peer;
use crate::change::guard::{MAX_LAG, RefusalCode};
use crate::change::view::MemberView;
use crate::endpoint::Endpoint;
use crate::releases::ReleaseSeverity;
use crate::releases::ReleaseSeverity::{Error, Info, Warning};
use crate::units::{ByteSize, escape_word};

pub(super) fn check_settings(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_differences(facts, found);
    for (member, known) in facts.each_member() {
        let checks = [
            check_fsync(facts, member, known),
            check_new_cluster(known),
            check_sizes(facts, member, known),
            check_election_timeout(facts, known),
            check_client_port(facts, member, known),
            check_encryption(member),
        ];
        found.extend(checks.into_iter().flatten().map(|finding| finding.for_member(member)));
    }
}

/// Settings that all members should share, with their default, which may depend on the version.
const SHARED_SETTINGS: [(&str, &str, ReleaseSeverity); 6] = [
    ("heartbeat-interval", "100", Warning),
    ("election-timeout", "1000", Warning),
    ("auto-compaction-mode", "periodic", Info),
    ("auto-compaction-retention", "0", Info),
    ("max-request-bytes", "1572864", Info),
    ("snapshot-count", "", Info),
];

fn check_differences(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (name, default, severity) in SHARED_SETTINGS {
        // A flag that is missing on the command line may be set by a variable or a file, so such a member is not compared.
        let value = |known: &MemberFacts| match known.setting(&[name]) {
            Some(value) => Some(value.to_owned()),
            None => (known.knows_all_settings && !default.is_empty()).then(|| default.to_owned()),
        };
        let values = facts.each_member().filter_map(|(m, known)| Some((value(known)?, m.member.display_name())));
        found.extend(describe_difference(&format!("--{name}"), values, severity));
    }
    let quotas = facts.each_member().filter_map(|(member, known)| {
        let (_, quota) = facts.size_and_quota(member, known)?;
        Some((ByteSize(quota).to_string(), member.member.display_name()))
    });
    found.extend(describe_difference("--quota-backend-bytes", quotas, Warning));
}

fn describe_difference(
    name: &str,
    values: impl Iterator<Item = (String, String)>,
    severity: ReleaseSeverity,
) -> Option<ClusterFinding> {
    let mut by_value: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (value, member) in values {
        by_value.entry(value).or_default().push(member);
    }
    (by_value.len() > 1).then(|| {
        let groups: Vec<_> = by_value
            .iter()
            .map(|(value, members)| format!("{} on {}", escape_word(value), members.join(", ")))
            .collect();
        let message = format!("the members have different values for {name}: {}", groups.join("; "));
        let remedy = "start all members with the same value, one at a time with `rolling-restart`";
        ClusterFinding::new(severity, FindingCode::SettingsDiffer, message, remedy).with_evidence("setting", name)
    })
}

fn check_fsync(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let message = if known.has_switch(&["unsafe-no-fsync"]) {
        "it runs with --unsafe-no-fsync: a power cut destroys its data".to_owned()
    } else {
        // Under load, one flush carries many entries. A member that catches up may have flushed them before the first look.
        let (first, later) = known.both_metrics()?;
        let flushes = later.histogram(FSYNC)?.since(&first.histogram(FSYNC)?).count();
        let applied = known.growth("etcd_server_proposals_applied_total")?;
        let was_behind = facts.view.member_lag(member).is_none_or(|lag| lag > MAX_LAG);
        if was_behind || applied < 100.0 || flushes > 0.0 {
            return None;
        }
        let applied = to_integer(applied);
        format!(
            "it never flushed its WAL for {applied} entries, as with --unsafe-no-fsync: a power cut destroys its data"
        )
    };
    let remedy = "start it without --unsafe-no-fsync, one member at a time with `rolling-restart`";
    Some(ClusterFinding::new(Error, FindingCode::FsyncOff, message, remedy))
}

fn check_new_cluster(known: &MemberFacts) -> Option<ClusterFinding> {
    known.has_switch(&["force-new-cluster"]).then(|| {
        let message = "it runs with --force-new-cluster: its next start makes it a cluster of its own";
        let remedy = "remove the flag before anything restarts this member; the running process shows it until then";
        ClusterFinding::new(Error, FindingCode::ForceNewCluster, message, remedy)
            .refuse_plans(RefusalCode::ForceNewCluster, RefusedPlans::OwnRestart)
    })
}

/// Largest quota that etcd recommends.
const MAX_QUOTA: i64 = 8 << 30;
/// Largest request that etcd recommends.
const MAX_REQUEST: i64 = 10 << 20;

fn check_sizes(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let quota = facts.size_and_quota(member, known).map(|(_, quota)| quota).filter(|quota| *quota > MAX_QUOTA);
    let request = known.setting(&["max-request-bytes"]).and_then(|text| text.parse::<i64>().ok());
    let message = match (quota, request.filter(|size| *size > MAX_REQUEST)) {
        (Some(quota), _) => {
            format!("its quota is {}; etcd recommends at most {}", ByteSize(quota), ByteSize(MAX_QUOTA))
        }
        (None, Some(size)) => {
            format!("it takes requests of {}; etcd recommends at most {}", ByteSize(size), ByteSize(MAX_REQUEST))
        }
        (None, None) => return None,
    };
    let remedy = "keep large data elsewhere, and set the recommended value";
    Some(ClusterFinding::new(Info, FindingCode::SettingsUnfit, message, remedy))
}

fn check_election_timeout(facts: &ClusterFacts, known: &MemberFacts) -> Option<ClusterFinding> {
    let timeout: f64 = known.setting(&["election-timeout"])?.parse().ok()?;
    let (round_trip, other) = slowest_peer(facts, known)?;
    // A slow network alone has its own finding.
    (timeout < round_trip * 10.0 && round_trip <= 150.0 && round_trip <= timeout / 10.0).then(|| {
        let message = format!(
            "its election timeout of {timeout} ms is under 10 round trips to {other}, which take {} ms",
            to_integer(round_trip)
        );
        let remedy = "start all members with a larger --election-timeout";
        ClusterFinding::new(Warning, FindingCode::SettingsUnfit, message, remedy)
    })
}

fn remote_url(urls: &[String], is_searched: impl Fn(&Endpoint) -> bool) -> Option<&String> {
    let is_remote =
        |endpoint: Endpoint| !endpoint.is_loopback() && endpoint.socket_path().is_none() && is_searched(&endpoint);
    urls.iter().find(|url| Endpoint::parse(url, false).is_ok_and(is_remote))
}

fn check_client_port(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let url = remote_url(&member.member.client_urls, |_| true).filter(|_| facts.is_auth_enabled == Some(false))?;
    let asks = match &known.client_port {
        Some(Ok(presented)) => presented.asks_for_certificate,
        // Without TLS it cannot ask for a certificate.
        None if member.known_status().is_some() && url.starts_with("http:") => false,
        _ => return None,
    };
    (!asks).then(|| {
        let message = format!(
            "everybody who reaches {} can read and change all data: it asks for neither a user nor a certificate",
            escape_word(url)
        );
        let remedy = "start it with --client-cert-auth and --trusted-ca-file, or enable authentication";
        ClusterFinding::new(Warning, FindingCode::ClientPortOpen, message, remedy)
    })
}

fn check_encryption(member: &MemberView) -> Option<ClusterFinding> {
    let urls: Vec<String> = member.member.client_urls.iter().chain(&member.member.peer_urls).cloned().collect();
    let url = remote_url(&urls, |endpoint| !endpoint.uses_tls())?;
    let message = format!("it uses {} without TLS, so others on the network can read the data", escape_word(url));
    let remedy =
        "let all members listen with TLS first, and change their URLs last: see From http to https in docs/changes.md";
    Some(ClusterFinding::new(Warning, FindingCode::TrafficUnencrypted, message, remedy))
}
