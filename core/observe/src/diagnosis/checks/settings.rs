//! The members' settings, the protection of their ports, and their versions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::severity::Severity::{self, Error, Info, Warning};
use etcdsh_base::units::{ByteSize, escape_word};
use etcdsh_base::value::Value;
use etcdsh_base::version::Version;
use etcdsh_host::releases::{AccessControl, FIRST_WITH_STORAGE_VERSION, RELEASE_BUGS, ReleaseBug, find_end_of_support};
use etcdsh_host::{SettingEdit, SettingProblem};
use itertools::Itertools;

use crate::diagnosis::facts::{ClusterFacts, MemberFacts, to_integer};
use crate::diagnosis::finding::{ClusterFinding, FindingCode, RefusedPlans, finding_codes};
use crate::diagnosis::samples::FSYNC;
use crate::diagnosis::setting_remedy::{MAX_QUOTA, format_size, suggest_setting_repair, suggest_settings};
use crate::refusal::{MAX_LAG, RefusalCode};
use crate::state::MemberState;
use crate::view::MemberView;

finding_codes! {
    130 FORCE_NEW_CLUSTER,
    150 FSYNC_OFF,
    155 SETTING_INVALID,
    460 VERSION_FAULTY,
    470 VERSION_UNSUPPORTED,
    480 VERSIONS_DIFFER,
    490 DOWNGRADE_IN_PROGRESS,
    500 UPGRADE_UNFINISHED,
    510 UPGRADE_BLOCKED,
    545 SETTING_IGNORED,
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
            check_new_cluster(facts, member, known),
            check_low_values(facts, known),
            check_sizes(facts, member, known),
            check_client_port(facts, member, known),
            check_encryption(member),
        ];
        found.extend(checks.into_iter().flatten().map(|finding| finding.for_member(member)));

        // After a failed start, the member's own finding quotes etcd's error, and has the remedy.
        if facts.view.member_state(member) != MemberState::CannotStart {
            found.extend(
                known.setting_problems.iter().map(|problem| describe_problem(facts, problem).for_member(member)),
            );
        }
    }
}

fn describe_problem(facts: &ClusterFacts, found: &SettingProblem) -> ClusterFinding {
    let problem = &found.problem;
    let remedy = suggest_setting_repair(facts, found);
    let finding = if found.is_fatal {
        let message = format!("the member would not start again, because {problem}");
        ClusterFinding::new(Error, FindingCode::SETTING_INVALID, message, remedy)
    } else {
        ClusterFinding::new(Warning, FindingCode::SETTING_IGNORED, problem, remedy)
    };
    finding.with_evidence("setting", found.name.as_str())
}

/// Settings that all members should share, with their default, which may depend on the version.
const SHARED_SETTINGS: [(&str, &str, Severity); 7] = [
    ("heartbeat-interval", "100", Warning),
    ("election-timeout", "1000", Warning),
    ("auto-compaction-mode", "periodic", Info),
    ("auto-compaction-retention", "0", Info),
    ("max-request-bytes", "1572864", Info),
    ("snapshot-count", "", Info),
    (QUOTA, "", Warning),
];
const QUOTA: &str = "quota-backend-bytes";

/// Settings whose values must fit each other.
const PAIRS: [[&str; 2]; 2] =
    [["heartbeat-interval", "election-timeout"], ["auto-compaction-retention", "auto-compaction-mode"]];

fn check_differences(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (name, _, severity) in SHARED_SETTINGS {
        found.extend(describe_difference(facts, name, severity));
    }
}

/// Returns the value of a shared setting. A flag that is missing on the command line may be set by a variable or a
/// file, so such a member is not compared.
fn find_shared_value(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts, name: &str) -> Option<String> {
    if name == QUOTA {
        return facts.size_and_quota(member, known).map(|(_, quota)| ByteSize(quota).to_string());
    }

    let (_, default, _) = SHARED_SETTINGS.into_iter().find(|(shared, ..)| *shared == name)?;
    match known.setting(&[name]) {
        Some(value) => Some(value.to_owned()),
        None if known.knows_all_settings && !default.is_empty() => Some(default.to_owned()),
        None => None,
    }
}

fn describe_difference(facts: &ClusterFacts, name: &str, severity: Severity) -> Option<ClusterFinding> {
    let mut by_value: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (member, known) in facts.each_member() {
        if let Some(value) = find_shared_value(facts, member, known, name) {
            by_value.entry(value).or_default().push(member.member.display_name());
        }
    }
    if by_value.len() <= 1 {
        return None;
    }

    let groups: Vec<_> =
        by_value.iter().map(|(value, members)| format!("{} on {}", escape_word(value), members.join(", "))).collect();
    let message = format!("the members have different values for --{name}: {}", groups.join("; "));
    let remedy = if name == QUOTA { suggest_largest_quota(facts) } else { suggest_common_value(facts, name) }?;
    let finding = ClusterFinding::new(severity, FindingCode::SETTINGS_DIFFER, message, remedy);
    Some(finding.with_evidence("setting", format!("--{name}")))
}

/// A smaller quota could stop all writes.
fn suggest_largest_quota(facts: &ClusterFacts) -> Option<String> {
    let find_quota = |(member, known)| Some((member, facts.size_and_quota(member, known)?.1));
    let quotas: Vec<(&MemberView, i64)> = facts.each_member().filter_map(find_quota).collect();
    let largest = quotas.iter().map(|(_, quota)| *quota).max()?;

    let smaller: Vec<_> = quotas.iter().filter(|(_, quota)| *quota < largest).map(|(member, _)| *member).collect();
    Some(suggest_settings(facts, &smaller, &[(QUOTA, Some(&format_size(largest)))]))
}

/// Suggests the value of most members, or else the largest. Both settings of a pair come from the same member.
fn suggest_common_value(facts: &ClusterFacts, name: &str) -> Option<String> {
    let alone = [name];
    let names = PAIRS.iter().find(|pair| pair.contains(&name)).map_or(&alone[..], |pair| &pair[..]);

    let mut members = Vec::new();
    for (member, known) in facts.each_member() {
        if find_shared_value(facts, member, known, name).is_some() {
            let values: Vec<_> = names.iter().map(|name| find_shared_value(facts, member, known, name)).collect();
            members.push((member, values));
        }
    }

    let (_, common) = members.iter().max_by_key(|(_, values)| {
        let count = members.iter().filter(|(_, others)| others == values).count();
        let numbers: Vec<_> = values.iter().flatten().map(|value| value.parse::<i64>().ok()).collect();
        (count, numbers)
    })?;
    let others: Vec<_> = members.iter().filter(|(_, values)| values != common).map(|(member, _)| *member).collect();

    let mut edits = Vec::new();
    for (at, (name, value)) in names.iter().zip(common).enumerate() {
        if value.is_some() && members.iter().any(|(_, values)| values.get(at) != Some(value)) {
            edits.push((*name, value.as_deref()));
        }
    }
    Some(suggest_settings(facts, &others, &edits))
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

    let remedy = suggest_settings(facts, &[member], &[("unsafe-no-fsync", None)]);
    Some(ClusterFinding::new(Error, FindingCode::FSYNC_OFF, message, remedy))
}

fn check_new_cluster(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    if !known.has_switch(&["force-new-cluster"]) {
        return None;
    }

    let message =
        "the member runs with --force-new-cluster; at its next start, it will form a new single-member cluster";
    let removal = suggest_settings(facts, &[member], &[("force-new-cluster", None)]);
    let remedy = format!("before any other restart, {removal}; this finding remains until the member has restarted");
    let finding = ClusterFinding::new(Error, FindingCode::FORCE_NEW_CLUSTER, message, remedy);
    Some(finding.refuse_plans(RefusalCode::ForceNewCluster, RefusedPlans::OwnRestart))
}

/// Reports timeouts and limits that are far too low, as after a wrong unit.
fn check_low_values(facts: &ClusterFacts, known: &MemberFacts) -> Option<ClusterFinding> {
    let low = list_low_values(known);
    if low.is_empty() {
        return None;
    }

    let values = low.iter().map(|(name, value)| format!("--{name}={}", escape_word(value))).join(" and ");
    let message = format!("the member runs with {values}; etcd counts milliseconds and bytes, so writes can fail");

    // The default of one timeout does not fit a low value of the other.
    let with_partner = |name| PAIRS.into_iter().find(|pair| pair.contains(&name)).map_or(vec![name], Vec::from);
    let removals: Vec<_> =
        low.iter().flat_map(|(name, _)| with_partner(*name)).unique().map(|name| (name, None)).collect();

    // Without a quorum, the members that are down may have the same values.
    let has_quorum = facts.view.has_quorum();
    let affected = facts.each_member().filter(|(_, other)| !has_quorum || list_low_values(other) == low);
    let mut remedy = suggest_settings(facts, &affected.map(|(member, _)| member).collect_vec(), &removals);
    if !has_quorum && facts.has_hosts {
        remedy += "; without a quorum, add `--allow no_quorum`";
    }
    Some(ClusterFinding::new(Warning, FindingCode::SETTINGS_UNFIT, message, remedy))
}

fn list_low_values(known: &MemberFacts) -> Vec<(&'static str, &str)> {
    let names = SHARED_SETTINGS.into_iter().map(|(name, ..)| name);
    let values = names.filter_map(|name| Some((name, known.setting(&[name])?)));
    values.filter(|(name, value)| SettingEdit::new(name, Some(value)).find_missed_minimum().is_some()).collect()
}

/// Largest request that etcd recommends.
const MAX_REQUEST: i64 = 10 << 20;

fn check_sizes(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let quota = facts.size_and_quota(member, known).map(|(_, quota)| quota).filter(|quota| *quota > MAX_QUOTA);
    let request = known.setting(&["max-request-bytes"]).and_then(|text| text.parse::<i64>().ok());
    let (message, name, limit) = match (quota, request.filter(|size| *size > MAX_REQUEST)) {
        (Some(quota), _) => (format!("the database quota is {}", ByteSize(quota)), QUOTA, MAX_QUOTA),
        (None, Some(size)) => {
            (format!("the maximum request size is {}", ByteSize(size)), "max-request-bytes", MAX_REQUEST)
        }
        (None, None) => return None,
    };

    let message = format!("{message}; etcd recommends at most {}", ByteSize(limit));
    let lower = suggest_settings(facts, &[], &[(name, Some(&format_size(limit)))]);
    let remedy = if name == QUOTA && facts.view.statuses().any(|status| status.db_size >= limit / 4 * 3) {
        format!("store large data outside etcd; once the database is well below {}, {lower}", ByteSize(limit))
    } else {
        format!("store large data outside etcd, and then {lower}")
    };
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
    let remedy = if url.starts_with("http:") {
        "enable authentication, or change to https and require client certificates".to_owned()
    } else {
        let edits = [("client-cert-auth", Some("true")), ("trusted-ca-file", Some("CA_FILE"))];
        let requirement = suggest_settings(facts, &[], &edits);
        format!("enable authentication, or give all clients certificates from a CA_FILE, and then {requirement}")
    };
    Some(ClusterFinding::new(Warning, FindingCode::CLIENT_PORT_OPEN, message, remedy))
}

fn check_encryption(member: &MemberView) -> Option<ClusterFinding> {
    let urls: Vec<String> = member.member.client_urls.iter().chain(&member.member.peer_urls).cloned().collect();
    let url = remote_url(&urls, |endpoint| !endpoint.uses_tls())?;
    let message =
        format!("the member uses {} without TLS, so others on the network can read the data", escape_word(url));
    let remedy = "turn on TLS with the runbook enable-tls; see docs/guides/https.md";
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
