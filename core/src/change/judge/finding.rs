//! Findings, and their rows in `doctor`: one row for each cause, the gravest first.

use super::code::FindingCode;
use crate::change::guard::RefusalCode;
use crate::change::view::MemberView;
use crate::id::MemberId;
use crate::record;
use crate::releases::ReleaseSeverity;
use crate::value::{Record, Value};

record! {
    /// A finding.
    pub struct DoctorRow {
        /// Severity: error, warning or info.
        #[role(Verdict)]
        severity: ReleaseSeverity,
        /// Affected member; null if it concerns the whole cluster.
        member: Option<String>,
        /// What was found, with its numbers.
        #[serde(serialize_with = "crate::value::serialize_message")]
        message: String,
        /// What to do.
        #[serde(serialize_with = "crate::value::serialize_message")]
        remedy: String,
        /// Stable code, for `--ignore` and for scripts.
        code: FindingCode,
        /// The numbers of the message, as values.
        #[role(Detail)]
        evidence: Value,
        /// Source of the rule, as a URL.
        #[role(Detail)]
        source: Option<String>,
    }
}

/// A finding before it is shown.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ClusterFinding {
    pub(crate) severity: ReleaseSeverity,
    pub(crate) code: FindingCode,
    /// The member; none if it concerns the whole cluster.
    pub(crate) member: Option<String>,
    /// A sentence about the member, which begins with `it`, or one about the cluster.
    pub(crate) message: String,
    pub(crate) remedy: String,
    pub(crate) evidence: Record,
    pub(crate) source: Option<&'static str>,
    /// The ID of the member, or of the removed member whose alarm this is.
    pub(crate) member_id: Option<MemberId>,
    /// The code with which it refuses the plans that would turn it into an outage, and these plans.
    pub(crate) refusal: Option<(RefusalCode, RefusedPlans)>,
}

/// The plans that a finding about a member refuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusedPlans {
    /// Those that restart it.
    OwnRestart,
    /// Those that add a member.
    Joins,
    /// Those that restart or add any member, which then needs new links.
    NewLinks,
}

impl ClusterFinding {
    pub(crate) fn new(
        severity: ReleaseSeverity,
        code: FindingCode,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let (message, remedy, evidence) = (message.into(), remedy.into(), Record::new());
        ClusterFinding {
            severity,
            code,
            member: None,
            message,
            remedy,
            evidence,
            source: None,
            member_id: None,
            refusal: None,
        }
    }

    pub(crate) fn for_member(mut self, member: &MemberView) -> Self {
        self.member = Some(member.member.display_name());
        self.member_id = Some(member.member.id);
        self
    }

    pub(crate) fn refuse_plans(self, code: RefusalCode, plans: RefusedPlans) -> Self {
        ClusterFinding { refusal: Some((code, plans)), ..self }
    }

    pub(crate) fn with_evidence(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.evidence.insert(name, value);
        self
    }

    fn into_row(self) -> DoctorRow {
        DoctorRow {
            severity: self.severity,
            member: self.member,
            message: self.message,
            remedy: self.remedy,
            code: self.code,
            evidence: Value::Record(self.evidence),
            source: self.source.map(str::to_owned),
        }
    }
}

/// Sorts the findings, the gravest first, and joins those that all members share.
pub(crate) fn build_rows(findings: Vec<ClusterFinding>, members: usize) -> Vec<DoctorRow> {
    let mut joined: Vec<ClusterFinding> = Vec::new();
    for finding in &findings {
        let is_same = |other: &&ClusterFinding| {
            (other.code, other.severity, &other.remedy) == (finding.code, finding.severity, &finding.remedy)
                && other.member.is_some()
        };
        let alike: Vec<&ClusterFinding> = findings.iter().filter(is_same).collect();
        if finding.member.is_none() || members < 2 || alike.len() < members {
            joined.push(finding.clone());
        } else if alike.first().is_some_and(|first| std::ptr::eq(*first, finding)) {
            joined.push(join_findings(finding, &alike));
        }
    }
    joined.sort_by(|a, b| (a.severity, a.code, &a.member).cmp(&(b.severity, b.code, &b.member)));
    joined.into_iter().map(ClusterFinding::into_row).collect()
}

fn join_findings(first: &ClusterFinding, alike: &[&ClusterFinding]) -> ClusterFinding {
    let member = first.member.as_deref().unwrap_or_default();
    let message = if alike.iter().all(|other| other.message == first.message) {
        format!("all {} members: {}", alike.len(), first.message)
    } else {
        format!("all {} members; {member} for example: {}", alike.len(), first.message)
    };
    let evidence =
        alike.iter().filter_map(|other| Some((other.member.clone()?, Value::Record(other.evidence.clone()))));
    ClusterFinding { member: None, message, evidence: evidence.collect(), ..first.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finding_of_all_members_is_one_row() {
        let of = |member: &str, severity, message: &str| ClusterFinding {
            member: Some(member.to_owned()),
            ..ClusterFinding::new(severity, FindingCode::TrafficUnencrypted, message, "use TLS")
        };
        let (warning, error) = (ReleaseSeverity::Warning, ReleaseSeverity::Error);
        let rows = |findings: Vec<ClusterFinding>| {
            let rows = build_rows(findings, 2).into_iter().map(|row| (row.severity, row.member, row.message));
            rows.collect::<Vec<_>>()
        };
        let same = rows(vec![of("a", warning, "it has no TLS"), of("b", warning, "it has no TLS")]);
        assert_eq!(same, [(warning, None, "all 2 members: it has no TLS".to_owned())]);
        let apart = rows(vec![of("a", warning, "x"), of("b", error, "y")]);
        assert_eq!(apart.iter().map(|row| row.1.as_deref()).collect::<Vec<_>>(), [Some("b"), Some("a")]);
    }
}
