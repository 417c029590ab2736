//! The members' settings, the protection of their ports, and their versions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::severity::Severity::{self, Error, Info, Warning};
use etcdsh_base::units::{ByteSize, escape_word};
use etcdsh_base::value::Value;
use etcdsh_base::version::Version;
use etcdsh_host::releases::{AccessControl, FIRST_WITH_STORAGE_VERSION, RELEASE_BUGS, ReleaseBug, find_end_of_support};

use crate::diagnosis::facts::{ClusterFacts, MemberFacts, to_integer};
use crate::diagnosis::finding::{ClusterFinding, FindingCode, RefusedPlans, finding_codes};
use crate::diagnosis::samples::FSYNC;
use crate::refusal::{MAX_LAG, RefusalCode};
use crate::view::MemberView;

finding_codes! {
    130 FORCE_NEW_CLUSTER,
    150 FSYNC_OFF,
    460 VERSION_FAULTY,
    470 VERSION_UNSUPPORTED,
    480 VERSIONS_DIFFER,
    490 DOWNGRADE_IN_PROGRESS,
    500 UPGRADE_UNFINISHED,
    510 UPGRADE_BLOCKED,
    550 SETTINGS_DIFFER,
    560 SETTINGS_UNFIT,
    570 CLIENT_PORT_OPEN,
    580 TRAFFIC_UNENCRYPTED,
}

pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_versions(facts, found);
    check_settings(facts, found);
}

fn check_settings(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_differences(facts, found);
    for (member, known) in facts.each_member() {
        let checks = [
            check_fsync(facts, member, known),
            check_new_cluster(known),
            check_sizes(facts, member, known),
            check_client_port(facts, member, known),
            check_encryption(member),
        ];
        found.extend(checks.into_iter().flatten().map(|finding| finding.for_member(member)));
    }
}

/// Settings that all members should share, with their default, which may depend on the version.
const SHARED_SETTINGS: [(&str, &str, Severity); 6] = [
    ("heartbeat-interval", "100", Warning),
    ("election-timeout", "1000", Warning),
    ("auto-compaction-mode", "periodic", Info),
    ("auto-compaction-retention", "0", Info),
    ("max-request-bytes", "1572864", Info),
    ("snapshot-count", "", Info),
];

fn check_differences(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (name, default, severity) in SHARED_SETTINGS {
        // A flag that is missing on the command line may be set by a variable or a file, so such a member is not
        // compared.
        let find_value = |known: &MemberFacts| match known.setting(&[name]) {
            Some(value) => Some(value.to_owned()),
            None if known.knows_all_settings && !default.is_empty() => Some(default.to_owned()),
            None => None,
        };
        let values =
            facts.each_member().filter_map(|(member, known)| Some((find_value(known)?, member.member.display_name())));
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
    severity: Severity,
) -> Option<ClusterFinding> {
    let mut by_value: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (value, member) in values {
        by_value.entry(value).or_default().push(member);
    }
    if by_value.len() <= 1 {
        return None;
    }

    let groups: Vec<_> =
        by_value.iter().map(|(value, members)| format!("{} on {}", escape_word(value), members.join(", "))).collect();
    let message = format!("the members have different values for {name}: {}", groups.join("; "));
    let remedy = "start all members with the same value, one at a time with `rolling-restart`";
    Some(ClusterFinding::new(severity, FindingCode::SETTINGS_DIFFER, message, remedy).with_evidence("setting", name))
}

fn check_fsync(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let message = if known.has_switch(&["unsafe-no-fsync"]) {
        "the member runs with --unsafe-no-fsync; a power failure can destroy its data".to_owned()
    } else {
        // Under load, one flush carries many entries. A member that catches up may have flushed them before the first
        // sample.
        let (first, later) = known.both_metrics()?;
        let flushes = later.histogram(FSYNC)?.since(&first.histogram(FSYNC)?).count();
        let applied = known.growth("etcd_server_proposals_applied_total")?;
        let was_behind = facts.view.member_lag(member).is_none_or(|lag| lag > MAX_LAG);
        if was_behind || applied < 100.0 || flushes > 0.0 {
            return None;
        }

        let applied = to_integer(applied);
        format!(
            "the member applied {applied} entries without syncing its WAL, which suggests --unsafe-no-fsync; a power failure can destroy its data"
        )
    };

    let remedy = "remove --unsafe-no-fsync, and restart one member at a time with `rolling-restart`";
    Some(ClusterFinding::new(Error, FindingCode::FSYNC_OFF, message, remedy))
}

fn check_new_cluster(known: &MemberFacts) -> Option<ClusterFinding> {
    if !known.has_switch(&["force-new-cluster"]) {
        return None;
    }

    let message =
        "the member runs with --force-new-cluster; at its next start, it will form a new single-member cluster";
    let remedy = "remove --force-new-cluster before the member restarts; this finding remains until that restart";
    let finding = ClusterFinding::new(Error, FindingCode::FORCE_NEW_CLUSTER, message, remedy);
    Some(finding.refuse_plans(RefusalCode::ForceNewCluster, RefusedPlans::OwnRestart))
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
            format!("the database quota is {}; etcd recommends at most {}", ByteSize(quota), ByteSize(MAX_QUOTA))
        }
        (None, Some(size)) => {
            format!("the maximum request size is {}; etcd recommends at most {}", ByteSize(size), ByteSize(MAX_REQUEST))
        }
        (None, None) => return None,
    };

    let remedy = "store large data outside etcd, and lower the setting to the recommended maximum";
    Some(ClusterFinding::new(Info, FindingCode::SETTINGS_UNFIT, message, remedy))
}

fn remote_url(urls: &[String], is_searched: impl Fn(&Endpoint) -> bool) -> Option<&String> {
    let is_remote =
        |endpoint: Endpoint| !endpoint.is_loopback() && endpoint.socket_path().is_none() && is_searched(&endpoint);
    urls.iter().find(|url| Endpoint::parse(url, false).is_ok_and(is_remote))
}

fn check_client_port(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    if facts.is_auth_enabled != Some(false) {
        return None;
    }

    let url = remote_url(&member.member.client_urls, |_| true)?;
    let asks_for_certificate = match &known.client_port {
        Some(Ok(presented)) => presented.asks_for_certificate,
        // Without TLS the server cannot ask for a certificate.
        None if member.known_status().is_some() && url.starts_with("http:") => false,
        _ => return None,
    };
    if asks_for_certificate {
        return None;
    }

    let message = format!(
        "anyone who can reach {} can read and change all data: the member requires neither authentication nor a client certificate",
        escape_word(url)
    );
    let remedy = "start the member with --client-cert-auth and --trusted-ca-file, or enable authentication";
    Some(ClusterFinding::new(Warning, FindingCode::CLIENT_PORT_OPEN, message, remedy))
}

fn check_encryption(member: &MemberView) -> Option<ClusterFinding> {
    let urls: Vec<String> = member.member.client_urls.iter().chain(&member.member.peer_urls).cloned().collect();
    let url = remote_url(&urls, |endpoint| !endpoint.uses_tls())?;
    let message =
        format!("the member uses {} without TLS, so others on the network can read the data", escape_word(url));
    let remedy = "enable TLS listeners on all members first, then change their URLs; see \"From http to https\" in docs/guides/changes.md";
    Some(ClusterFinding::new(Warning, FindingCode::TRAFFIC_UNENCRYPTED, message, remedy))
}

fn check_versions(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (member, known) in facts.each_member() {
        let Some(version) = member.etcd_version() else { continue };
        let bugs = RELEASE_BUGS.iter().filter(|bug| bug.affects_release(version));
        let bugs: Vec<_> = bugs.filter_map(|bug| Some((rate_bug(facts, known, bug)?, bug))).collect();
        let findings = [describe_bugs(version, &bugs), check_support(version), check_storage(member, version)];
        found.extend(findings.into_iter().flatten().map(|finding| finding.for_member(member)));
    }

    found.extend(check_mixed_versions(facts));
    found.extend(check_downgrade(facts));
    found.extend(check_next_upgrade(facts));
}

/// Returns the severity of a bug in a running member; none if it is not worth naming. Nearly every release has a bug
/// with a rare trigger, so a warning about those would hide the others.
fn rate_bug(facts: &ClusterFacts, known: &MemberFacts, bug: &ReleaseBug) -> Option<Severity> {
    if bug.needs_auth && facts.is_auth_enabled == Some(false) {
        return None;
    }

    let has_setting = |name| known.setting(&[name]).is_some_and(|value| !value.is_empty());
    match (bug.bypasses, bug.severity) {
        (_, Error) => Some(Error),
        (Some(AccessControl::Permissions), _) => Some(Warning),
        (Some(AccessControl::RevocationList), _) => {
            (has_setting("client-crl-file") && has_setting("listen-client-http-urls")).then_some(Warning)
        }
        (None, Warning) => Some(Info),
        (None, Info) => None,
    }
}

/// Describes the known bugs of a release in one finding, because one upgrade fixes them all.
fn describe_bugs(version: Version, relevant: &[(Severity, &'static ReleaseBug)]) -> Option<ClusterFinding> {
    let (severity, most_severe) = *relevant.iter().min_by_key(|(severity, _)| Reverse(*severity))?;
    let more = match relevant.len() - 1 {
        0 => String::new(),
        1 => "; this release has one more known bug".to_owned(),
        more => format!("; this release has {more} more known bugs"),
    };
    let message = format!("the member runs etcd {version}, in which {}{more}", most_severe.description);

    let target = relevant.iter().filter_map(|(_, bug)| bug.first_fix_for(version)).max();
    let remedy = match target {
        Some(target) => format!("upgrade the member to {target} or a later release of the same minor version"),
        None => {
            "upgrade the cluster to the next minor version; `cluster upgrade-check VERSION` shows the prerequisites"
                .to_owned()
        }
    };

    let codes: Vec<Value> = relevant.iter().map(|(_, bug)| bug.code.word.into()).collect();
    let finding = ClusterFinding::new(severity, FindingCode::VERSION_FAULTY, message, remedy);
    let finding = finding.with_evidence("faults", Value::List(codes));
    Some(finding.with_source(most_severe.source))
}

fn check_support(version: Version) -> Option<ClusterFinding> {
    let end = find_end_of_support(version)?;
    let message = format!(
        "the member runs etcd {version}; support for etcd {}.{} ended in {}",
        version.major, version.minor, end.since
    );
    let remedy = format!("plan the upgrade with `cluster upgrade-check {}.{}`", version.major, version.minor + 1);
    let finding = ClusterFinding::new(Warning, FindingCode::VERSION_UNSUPPORTED, message, remedy);
    Some(finding.with_source(end.source))
}

fn check_mixed_versions(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let list_versions =
        || facts.view.members.iter().filter_map(|member| Some((member.etcd_version()?, member.member.display_name())));
    let (oldest, oldest_member) = list_versions().min()?;
    let (newest, newest_member) = list_versions().max()?;
    if oldest == newest {
        return None;
    }

    let is_minor = oldest.first_of_minor() != newest.first_of_minor();
    let severity = if is_minor { Warning } else { Info };
    let message = format!(
        "members run different etcd versions: {} runs {}, and {} runs {}",
        oldest_member, oldest, newest_member, newest
    );
    let remedy = if is_minor {
        format!("finish the upgrade; `cluster upgrade-check {}.{}` shows the prerequisites", newest.major, newest.minor)
    } else {
        "upgrade the other members to the same release".to_owned()
    };
    Some(ClusterFinding::new(severity, FindingCode::VERSIONS_DIFFER, message, remedy))
}

fn check_downgrade(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let message = format!("a downgrade to {} is not finished", escape_word(facts.view.downgrade_target()?));
    let remedy =
        "finish the downgrade (`downgrade status` shows the remaining steps), or cancel it with `downgrade cancel`";
    Some(ClusterFinding::new(Warning, FindingCode::DOWNGRADE_IN_PROGRESS, message, remedy))
}

/// Checks the storage version. During a downgrade it is meant to be older.
fn check_storage(member: &MemberView, version: Version) -> Option<ClusterFinding> {
    let status = member.known_status().filter(|status| status.downgrade_target.is_none())?;
    let storage = status.storage_version.as_deref().and_then(Version::parse);
    let is_behind = storage.is_none_or(|storage| storage.first_of_minor() < version.first_of_minor());
    if !is_behind || version < FIRST_WITH_STORAGE_VERSION {
        return None;
    }

    let message = format!("the member runs etcd {version}, but its storage version has not been upgraded yet");
    let remedy =
        "wait until all members run the new version; the storage version is then upgraded with the next Raft snapshot";
    Some(ClusterFinding::new(Info, FindingCode::UPGRADE_UNFINISHED, message, remedy))
}

/// Names what prevents the next upgrade, unless other findings do.
fn check_next_upgrade(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let oldest = facts.view.oldest_version()?;
    let next = Version::new(oldest.major, oldest.minor + 1, 0);
    let count = facts.upgrade_obstacles.len();
    let first = facts.upgrade_obstacles.first()?;
    let message = format!("an upgrade to {}.{} is blocked (finding 1 of {count}): {}", next.major, next.minor, first);
    let remedy = format!("`cluster upgrade-check {}.{}` lists all blocking findings", next.major, next.minor);
    Some(ClusterFinding::new(Info, FindingCode::UPGRADE_BLOCKED, message, remedy))
}
