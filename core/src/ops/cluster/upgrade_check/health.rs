//! The findings about a cluster, weighed for a change of its version, in which each member goes down once.

use super::ReleaseSeverity::{Error, Warning};
use super::VersionFinding;
use crate::change::judge::FindingCode as Code;
use crate::change::judge::checks::run_checks;
use crate::change::judge::facts::ClusterFacts;
use crate::change::judge::finding::ClusterFinding;

/// Returns the findings about single members and the ways to them.
pub(crate) fn check_members(facts: &ClusterFacts) -> Vec<VersionFinding> {
    let weigh = |found: ClusterFinding| {
        let (severity, code) = match found.code {
            Code::MEMBER_UNHEALTHY | Code::MEMBER_UNSTARTED | Code::LEARNER_PENDING | Code::MEMBER_NOT_REACHED => {
                (Error, found.code)
            }
            Code::DATA_DIFFERS | Code::MEMBER_WAITING => (Error, Code::MEMBER_UNHEALTHY),
            code if found.refusal.is_some() && facts.members.len() > 1 => (found.severity, code),
            Code::MEMBER_LAGGING | Code::HOST_UNREADABLE => (Warning, found.code),
            _ => return None,
        };
        Some(VersionFinding { severity, code: code.to_string(), ..convert_finding(found) })
    };
    run_checks(facts).into_iter().filter_map(weigh).collect()
}

/// Adds the findings about quorum, alarms, downgrades and storage versions.
pub(super) fn check_cluster(facts: &ClusterFacts, findings: &mut Vec<VersionFinding>) {
    if facts.view.voters().count() == 1 {
        let message = "while the only voter restarts, the cluster does not answer";
        let remedy = "plan for the interruption, or add members before the upgrade";
        findings.push(VersionFinding::new(Warning, "no_tolerance", message, remedy));
    }
    let mut all = run_checks(facts);
    all.sort_by_key(|found| found.code);
    for (code, found) in all.into_iter().map(|found| (found.code, convert_finding(found))) {
        match code {
            Code::NO_QUORUM | Code::NO_TOLERANCE | Code::ALARM_RAISED => findings.push(found),
            Code::ORPHAN_ALARM => findings.push(VersionFinding { code: Code::ALARM_RAISED.to_string(), ..found }),
            Code::DOWNGRADE_IN_PROGRESS => {
                let members = facts.view.members.iter();
                let affected = members.filter(|m| m.known_status().is_some_and(|s| s.downgrade_target.is_some()));
                findings.extend(affected.map(|m| VersionFinding { severity: Error, ..found.clone() }.for_member(m)));
            }
            Code::UPGRADE_UNFINISHED => {
                let message = format!("the last upgrade is not finished: {}", found.message);
                let behind = VersionFinding::new(Warning, "storage_version_behind", message, found.remedy);
                findings.push(VersionFinding { member: found.member, ..behind });
            }
            _ => {}
        }
    }
}

fn convert_finding(found: ClusterFinding) -> VersionFinding {
    let member = found.member.or_else(|| found.member_id.map(|id| id.to_string()));
    VersionFinding { member, ..VersionFinding::new(found.severity, found.code.word(), found.message, found.remedy) }
}
