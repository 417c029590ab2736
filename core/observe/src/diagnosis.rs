//! Diagnosis of a cluster. `facts` gathers the data, and the pure functions in `checks` turn it into findings. Commands
//! differ only in how many facts they gather, and in how they show the findings: `doctor` as rows, changes as
//! `refusals`, `health` as the verdicts here.

pub mod cause;
pub mod checks;
pub mod evidence;
pub mod facts;
pub mod finding;
pub mod member_load;
pub mod metrics;
pub mod samples;
pub mod saved_logs;
pub mod setting_remedy;
#[cfg(test)]
mod tests;

pub use finding::{DoctorRow, FindingCode};

use etcdsh_base::value::Value;

use crate::state::{MemberState, RECOVER_ADVICE};
use crate::view::{ClusterView, MemberVerdict, MemberView, PeerEvidence};
use finding::ClusterFinding;

/// Returns the verdict of a member, taking cluster-wide alarms and data differences into account.
fn assess_in_cluster(view: &ClusterView, member: &MemberView) -> MemberVerdict {
    // An alarm of a removed member blocks the whole cluster.
    let is_affected = view.orphaned_alarms().next().is_some()
        || view.has_second_cluster()
        || view.has_different_data(member.member.id)
        || view.member_state(member) == MemberState::Diverged
        || !view.list_member_alarms(member).is_empty();

    match view.assess_member(member) {
        MemberVerdict::Healthy | MemberVerdict::NotReached if is_affected => MemberVerdict::Degraded,
        verdict => verdict,
    }
}

/// Returns true for a finding about a database that has reached its quota. The next write fails, also without an alarm.
pub fn is_over_quota(found: &ClusterFinding) -> bool {
    let figures = (found.evidence.get("db_size"), found.evidence.get("quota"));
    found.code == FindingCode::DB_NEAR_QUOTA
        && matches!(figures, (Some(Value::Size(size)), Some(Value::Size(quota))) if size >= quota)
}

/// Returns the verdict of a member, also taking its quota and its host into account: a member whose manifest is parked
/// may be stopped at any time.
pub fn assess_with_findings(view: &ClusterView, member: &MemberView, findings: &[ClusterFinding]) -> MemberVerdict {
    let degrades = |found: &ClusterFinding| {
        (found.code == FindingCode::MANIFEST_PARKED || is_over_quota(found))
            && found.member_id == Some(member.member.id)
    };

    match assess_in_cluster(view, member) {
        MemberVerdict::Healthy if findings.iter().any(degrades) || describe_wrong_cluster(view, member).is_some() => {
            MemberVerdict::Degraded
        }
        verdict => verdict,
    }
}

/// Describes a member that serves, but not the cluster whose data the other hosts have or serve.
pub fn describe_wrong_cluster(view: &ClusterView, member: &MemberView) -> Option<String> {
    if member.is_serving() && !view.replaced_endpoints.is_empty() {
        let endpoints: Vec<_> = view.replaced_endpoints.iter().map(ToString::to_string).collect();
        return Some(format!(
            "it serves the new cluster, but the replaced one is running at {}",
            endpoints.join(" and ")
        ));
    }

    let found = view.find_diagnosis(member).filter(|found| found.was_serving)?;
    matches!(found.state, MemberState::OtherCluster | MemberState::Removed).then(|| found.reason.clone())
}

/// Describes the failed request to a member, and any evidence that the member is running nevertheless.
pub fn describe_failure(view: &ClusterView, member: &MemberView) -> Option<String> {
    let why = &member.first_failure()?.message;
    if !view.is_not_reached(member) {
        return Some(why.clone());
    }

    if member.evidence == PeerEvidence::Linked {
        Some(format!("unreachable from this host, but connected to the quorum: {why}"))
    } else {
        Some(format!("unreachable from this host, but the cluster has a quorum: {why}"))
    }
}

/// Describes why a member is not healthy: its failure, and the causes with their remedies.
pub fn describe_problem(view: &ClusterView, member: &MemberView, findings: &[ClusterFinding]) -> Option<String> {
    if assess_with_findings(view, member, findings) == MemberVerdict::Healthy {
        return None;
    }

    let causes = list_causes(member, findings).into_iter().map(|found| format!("{}; {}", found.message, found.remedy));
    let wrong = describe_wrong_cluster(view, member).map(|reason| format!("{reason}; {RECOVER_ADVICE}"));
    let parts: Vec<_> = describe_failure(view, member).into_iter().chain(wrong).chain(causes).collect();
    Some(if parts.is_empty() { "the member has no leader".to_owned() } else { parts.join("; ") })
}

/// Returns whether [`describe_problem`] includes a remedy.
pub fn has_known_remedy(view: &ClusterView, member: &MemberView, findings: &[ClusterFinding]) -> bool {
    describe_wrong_cluster(view, member).is_some() || !list_causes(member, findings).is_empty()
}

/// Lists the findings that explain why a member is not healthy.
pub fn list_causes<'f>(member: &MemberView, findings: &'f [ClusterFinding]) -> Vec<&'f ClusterFinding> {
    const CAUSES: [FindingCode; 5] = [
        FindingCode::ALARM_RAISED,
        FindingCode::DATA_DIFFERS,
        FindingCode::MANIFEST_PARKED,
        FindingCode::MEMBER_UNSTARTED,
        FindingCode::MEMBER_WAITING,
    ];

    // An alarm names the quota itself.
    let has_alarm = findings
        .iter()
        .any(|found| found.code == FindingCode::ALARM_RAISED && found.member_id == Some(member.member.id));
    let is_cause = |found: &&ClusterFinding| {
        let explains = found.refusal.is_some() || CAUSES.contains(&found.code) || (is_over_quota(found) && !has_alarm);
        let affects_all = [FindingCode::ORPHAN_ALARM, FindingCode::SECOND_CLUSTER].contains(&found.code);
        (affects_all && member.is_serving()) || (explains && found.member_id == Some(member.member.id))
    };
    findings.iter().filter(is_cause).collect()
}
