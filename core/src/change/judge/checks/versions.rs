//! Versions: faults, support, and what stands in the way of the next upgrade.

use super::super::code::FindingCode;
use super::super::facts::ClusterFacts;
use super::super::finding::ClusterFinding;
use crate::change::view::MemberView;
use crate::releases::ReleaseSeverity;
use crate::releases::release_bugs::RELEASE_BUGS;
use crate::releases::support::find_end_of_support;
use crate::releases::upgrade_steps::FIRST_WITH_STORAGE_VERSION;
use crate::units::escape_word;
use crate::version::Version;

pub(super) fn check_versions(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for member in &facts.view.members {
        let Some(version) = member.etcd_version() else { continue };
        let is_affected = |bug: &&crate::releases::release_bugs::ReleaseBug| {
            bug.affects_release(version) && (!bug.needs_auth || facts.is_auth_enabled != Some(false))
        };
        let bugs: Vec<_> = RELEASE_BUGS.iter().filter(is_affected).collect();
        found.extend(describe_bugs(version, &bugs).map(|finding| finding.for_member(member)));
        found.extend(check_support(version).map(|finding| finding.for_member(member)));
        found.extend(check_storage(member, version).map(|finding| finding.for_member(member)));
    }
    found.extend(check_differences(facts));
    found.extend(check_downgrade(facts));
    found.extend(check_next_upgrade(facts));
}

/// Describes the faults of a release in one finding, because one upgrade removes them all.
fn describe_bugs(
    version: Version,
    bugs: &[&'static crate::releases::release_bugs::ReleaseBug],
) -> Option<ClusterFinding> {
    let repairable: Vec<_> = bugs.iter().filter(|bug| bug.severity != ReleaseSeverity::Info).collect();
    let gravest = repairable.iter().min_by_key(|bug| bug.severity)?;
    let more = match repairable.len() - 1 {
        0 => String::new(),
        1 => "; and one more fault".to_owned(),
        more => format!("; and {more} more faults"),
    };
    let message = format!("it runs {version}, in which {}{more}", gravest.description);
    let target = repairable.iter().filter_map(|bug| bug.first_fix_for(version)).max();
    let remedy = match target {
        Some(target) => format!("upgrade it to {target} or a later release of the same minor version"),
        None => "upgrade the cluster to the next minor version; `cluster upgrade-check VERSION` shows what it needs"
            .to_owned(),
    };
    let codes: Vec<crate::value::Value> = repairable.iter().map(|bug| bug.code.into()).collect();
    let finding = ClusterFinding::new(gravest.severity, FindingCode::VersionFaulty, message, remedy);
    let finding = finding.with_evidence("faults", crate::value::Value::List(codes));
    Some(ClusterFinding { source: Some(gravest.source), ..finding })
}

fn check_support(version: Version) -> Option<ClusterFinding> {
    let end = find_end_of_support(version)?;
    let message =
        format!("it runs {version}; etcd {}.{} gets no more repairs since {}", version.major, version.minor, end.since);
    let remedy = format!("plan the upgrade with `cluster upgrade-check {}.{}`", version.major, version.minor + 1);
    let finding = ClusterFinding::new(ReleaseSeverity::Warning, FindingCode::VersionUnsupported, message, remedy);
    Some(ClusterFinding { source: Some(end.source), ..finding })
}

fn check_differences(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let versions = || facts.view.members.iter().filter_map(|m| Some((m.etcd_version()?, m.member.display_name())));
    let (oldest, newest) = (versions().min()?, versions().max()?);
    if oldest.0 == newest.0 {
        return None;
    }
    let is_minor = oldest.0.first_of_minor() != newest.0.first_of_minor();
    let severity = if is_minor { ReleaseSeverity::Warning } else { ReleaseSeverity::Info };
    let message = format!("{} runs {}, and {} runs {}", oldest.1, oldest.0, newest.1, newest.0);
    let remedy = if is_minor {
        format!("finish the upgrade; `cluster upgrade-check {}.{}` shows what it needs", newest.0.major, newest.0.minor)
    } else {
        "upgrade the other members to the same release".to_owned()
    };
    Some(ClusterFinding::new(severity, FindingCode::VersionsDiffer, message, remedy))
}

fn check_downgrade(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let message = format!("a downgrade to {} is not finished", escape_word(facts.view.downgrade_target()?));
    let remedy = "`downgrade status` shows what is left; finish it, or cancel it with `downgrade cancel`";
    Some(ClusterFinding::new(ReleaseSeverity::Warning, FindingCode::DowngradeInProgress, message, remedy))
}

/// Checks the storage version. During a downgrade it is meant to be older.
fn check_storage(member: &MemberView, version: Version) -> Option<ClusterFinding> {
    let status = member.known_status().filter(|status| status.downgrade_target.is_none())?;
    let storage = status.storage_version.as_deref().and_then(Version::parse);
    let is_behind = storage.is_none_or(|storage| storage.first_of_minor() < version.first_of_minor());
    (is_behind && version >= FIRST_WITH_STORAGE_VERSION).then(|| {
        let message = format!("it runs {version}, but its data does not have that format yet");
        let remedy = "wait: it changes with the next raft snapshot, when all members run the new version";
        ClusterFinding::new(ReleaseSeverity::Info, FindingCode::UpgradeUnfinished, message, remedy)
    })
}

/// Names what prevents the next upgrade, unless other findings do.
fn check_next_upgrade(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let oldest = facts.view.oldest_version()?;
    let next = Version::new(oldest.major, oldest.minor + 1, 0);
    let (count, first) = (facts.upgrade_obstacles.len(), facts.upgrade_obstacles.first()?);
    let message =
        format!("findings that prevent an upgrade to {}.{}: {count}. The first: {}", next.major, next.minor, first);
    let remedy = format!("`cluster upgrade-check {}.{}` shows all", next.major, next.minor);
    Some(ClusterFinding::new(ReleaseSeverity::Info, FindingCode::UpgradeBlocked, message, remedy))
}
