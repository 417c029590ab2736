//! The findings of all checks. For `doctor`: their codes, one row for each cause, and the conditions of remedies.

use std::cmp::Reverse;
use std::fmt;

use etcdsh_base::args::{Kind, Typed};
use etcdsh_base::codes::ErrorCode;
use etcdsh_base::id::MemberId;
use etcdsh_base::message::split_at_code;
use etcdsh_base::record;
use etcdsh_base::severity::Severity;
use etcdsh_base::value::{Record, Value};
use etcdsh_client::rpc::AlarmKind;

use super::cause::{CauseKind, SlowdownCause};
use super::checks::SUBJECTS;
use crate::refusal::RefusalCode;
use crate::state::RECOVER_ADVICE;
use crate::view::{ClusterView, MemberView};

/// Code of a finding. Among findings of equal severity, those with a lower rank are listed first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FindingCode {
    pub(super) rank: u16,
    pub(super) word: &'static str,
}

/// Lists the declared codes that the checks of a subject report, each with its rank.
macro_rules! finding_codes {
    ($($rank:literal $name:ident,)*) => {
        impl FindingCode {
            $(pub const $name: FindingCode = FindingCode { rank: $rank, word: etcdsh_base::codes::$name };)*
        }
        pub(super) const CODES: &[FindingCode] = &[$(FindingCode::$name),*];
    };
}
pub(super) use finding_codes;

/// The codes of all subjects. Operation specs are constants, so the codes are concatenated at compile time.
#[expect(clippy::indexing_slicing, reason = "a wrong index fails the build")]
const WORDS: ([&str; 256], usize) = {
    let mut words = [""; 256];
    let mut count = 0;
    let mut subjects = SUBJECTS;
    while let [subject, further @ ..] = subjects {
        let mut codes = *subject;
        while let [code, rest @ ..] = codes {
            words[count] = code.word;
            count += 1;
            codes = rest;
        }
        subjects = further;
    }
    (words, count)
};

impl FindingCode {
    pub fn list_all() -> impl Iterator<Item = FindingCode> {
        SUBJECTS.iter().copied().flatten().copied()
    }

    pub const fn word(self) -> &'static str {
        self.word
    }
}

const ALL_WORDS: &[&str] = WORDS.0.split_at(WORDS.1).0;

impl Typed for FindingCode {
    const KIND: Kind = Kind::Choice(ALL_WORDS);
}

impl fmt::Display for FindingCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word)
    }
}

impl fmt::Debug for FindingCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word)
    }
}

impl serde::Serialize for FindingCode {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.word)
    }
}

impl<'de> serde::Deserialize<'de> for FindingCode {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let word = String::deserialize(deserializer)?;
        let found = FindingCode::list_all().find(|code| code.word == word);
        found.ok_or_else(|| serde::de::Error::unknown_variant(&word, ALL_WORDS))
    }
}

record! {
    /// A finding.
    pub struct DoctorRow {
        /// Severity: error, warning or info.
        #[role(Verdict)]
        severity: Severity,
        /// Affected member; null if the finding concerns the whole cluster.
        member: Option<String>,
        /// Description of the problem.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        message: String,
        /// Recommended action.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        remedy: String,
        /// Stable code, for `--ignore` and for scripts.
        code: FindingCode,
        /// The figures in the message, as structured values.
        #[role(Detail)]
        evidence: Value,
        /// URL of the source that the check is based on.
        #[role(Detail)]
        source: Option<String>,
        /// The next step for the whole cluster, in the first row; otherwise null.
        #[role(Detail)]
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        next: Option<String>,
    }
}

/// A finding of `doctor`, whose codes are a fixed set with ranks.
pub type ClusterFinding = Finding<FindingCode>;

/// What a check of a cluster, a version or a file has found. Each operation converts it to its own columns.
#[derive(Debug, Clone, PartialEq)]
pub struct Finding<Code = &'static str> {
    pub severity: Severity,
    pub code: Code,
    /// The member; none if the finding concerns the whole cluster.
    pub member: Option<String>,
    /// The position in a file; empty if there is none.
    pub position: String,
    /// A sentence about the member or the cluster. It omits the member's name, so that equal findings can be merged.
    pub message: String,
    /// What to do; empty if there is nothing.
    pub remedy: String,
    pub evidence: Record,
    pub source: Option<&'static str>,
    /// The ID of the member, or of the removed member whose alarm this is.
    pub member_id: Option<MemberId>,
    /// The refusal code, and the plans that are refused because they would turn this problem into an outage.
    pub refusal: Option<(RefusalCode, RefusedPlans)>,
    /// What could not be checked, in a word or two.
    pub unchecked: Option<&'static str>,
    /// Set if the finding can explain why the cluster is slow.
    pub cause: Option<SlowdownCause>,
}

/// The plans that a finding about a member refuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedPlans {
    /// Plans that restart this member.
    OwnRestart,
    /// Plans that restart this member, even if it is the only one, or add a member on its host.
    OwnStart,
    /// Plans that add a member.
    Joins,
    /// Plans that restart or add any member, which then has to open new peer connections.
    NewLinks,
}

/// Creates a finding with any declared code.
pub fn new_finding(
    severity: Severity,
    code: ErrorCode,
    message: impl Into<String>,
    remedy: impl Into<String>,
) -> Finding {
    Finding::new(severity, code.word, message, remedy)
}

impl<Code> Finding<Code> {
    pub fn new(severity: Severity, code: Code, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Finding {
            severity,
            code,
            member: None,
            position: String::new(),
            message: message.into(),
            remedy: remedy.into(),
            evidence: Record::new(),
            source: None,
            member_id: None,
            refusal: None,
            unchecked: None,
            cause: None,
        }
    }

    pub(crate) fn for_member(mut self, member: &MemberView) -> Self {
        self.member = Some(member.member.display_name());
        self.member_id = Some(member.member.id);
        self
    }

    pub(crate) fn refuse_plans(self, code: RefusalCode, plans: RefusedPlans) -> Self {
        Finding { refusal: Some((code, plans)), ..self }
    }

    pub(crate) fn with_evidence(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.evidence.insert(name, value);
        self
    }

    pub(crate) fn with_cause(self, kind: CauseKind, summary: String) -> Self {
        Finding { cause: Some(SlowdownCause { kind, summary }), ..self }
    }

    pub(crate) fn with_source(self, source: &'static str) -> Self {
        Finding { source: Some(source), ..self }
    }
}

impl ClusterFinding {
    /// Returns true if another finding reports the same problem for a member, possibly with other figures.
    fn is_like(&self, other: &ClusterFinding) -> bool {
        (other.code, other.severity, &other.remedy) == (self.code, self.severity, &self.remedy)
            && other.member.is_some()
            && other.evidence.get("state") == self.evidence.get("state")
    }

    pub fn into_row(self) -> DoctorRow {
        DoctorRow {
            severity: self.severity,
            member: self.member,
            message: self.message,
            remedy: self.remedy,
            code: self.code,
            evidence: Value::Record(self.evidence),
            source: self.source.map(str::to_owned),
            next: None,
        }
    }
}

/// Sorts the findings, the most severe first, and merges those that all members share.
pub fn build_rows(findings: Vec<ClusterFinding>, members: usize) -> Vec<DoctorRow> {
    let mut merged: Vec<ClusterFinding> = Vec::new();
    for finding in &findings {
        let alike: Vec<&ClusterFinding> = findings.iter().filter(|other| finding.is_like(other)).collect();

        // The version of a member that is down is not known.
        let is_same_version = [FindingCode::VERSION_FAULTY, FindingCode::VERSION_UNSUPPORTED].contains(&finding.code)
            && alike.iter().all(|other| other.message == finding.message);
        let is_shared = alike.len() >= members || is_same_version;
        if finding.member.is_none() || members < 2 || alike.len() < 2 || !is_shared {
            merged.push(finding.clone());
        } else if alike.first().is_some_and(|first| std::ptr::eq(*first, finding)) {
            // The first finding of a group stands for all of it.
            merged.push(merge_findings(finding, &alike, members));
        }
    }

    merged.sort_by(|a, b| (Reverse(a.severity), a.code, &a.member).cmp(&(Reverse(b.severity), b.code, &b.member)));
    shorten_repeated_recovery(&mut merged);
    merged.into_iter().map(ClusterFinding::into_row).collect()
}

/// One recovery repairs the whole cluster, so only its first finding describes it.
fn shorten_repeated_recovery(findings: &mut [ClusterFinding]) {
    let mut described: Vec<(String, FindingCode)> = Vec::new();
    for finding in findings.iter_mut().filter(|finding| finding.remedy.contains("`cluster recover")) {
        let is_general = finding.remedy == RECOVER_ADVICE;
        let earlier = described
            .iter()
            .find(|(remedy, code)| *remedy == finding.remedy || (is_general && *code == FindingCode::NO_QUORUM));
        if let Some((_, code)) = earlier {
            finding.remedy = format!("see {code} above for `cluster recover`");
        } else if finding.member.is_none() {
            described.push((finding.remedy.clone(), finding.code));
        }
    }
}

fn merge_findings(first: &ClusterFinding, alike: &[&ClusterFinding], members: usize) -> ClusterFinding {
    let member = first.member.as_deref().unwrap_or_default();
    let message = if alike.len() < members {
        let names: Vec<_> = alike.iter().filter_map(|other| other.member.as_deref()).collect();
        format!("{}: {}", names.join(", "), first.message)
    } else if alike.iter().all(|other| other.message == first.message) {
        format!("all {} members: {}", alike.len(), first.message)
    } else {
        format!("all {} members, for example {member}: {}", alike.len(), first.message)
    };

    let evidence =
        alike.iter().filter_map(|other| Some((other.member.clone()?, Value::Record(other.evidence.clone()))));
    ClusterFinding { member: None, message, evidence: evidence.collect(), ..first.clone() }
}

/// Appends a precondition to each command in a remedy that would currently be refused because of another fault.
pub fn add_conditions(view: &ClusterView, remedy: &str) -> String {
    let mut completed = String::new();
    let mut rest = remedy;
    while let Some((before, command, after)) = split_at_code(rest) {
        completed.extend([before, "`", command, "`"]);
        rest = after;

        let Some(condition) = find_condition(view, command) else { continue };
        let suffix = format!(" (once {condition})");
        // A refusal may come from a finding, whose remedy already has the condition.
        if !after.starts_with(&suffix) {
            completed.push_str(&suffix);
        }
    }
    completed + rest
}

/// Returns the first precondition of a command that the cluster does not meet.
fn find_condition(view: &ClusterView, command: &str) -> Option<&'static str> {
    let is_command = |names: &[&str]| names.iter().any(|name| command.starts_with(name));
    // The voters that the command does not name.
    let list_others =
        || view.voters().filter(|member| !command.split(' ').any(|word| word == member.member.command_name()));
    let is_full =
        |member: &MemberView| member.size_and_quota(None).is_some_and(|(size, quota)| is_nearly_full(size, quota));

    let stops_each = is_command(&["defrag", "space recover"]) || command == "rolling-restart";
    let replaces = is_command(&["member replace "]);
    let removes = is_command(&["member remove "]);
    let affects_members = stops_each || replaces || removes || is_command(&["member promote ", "member update "]);
    let needs_others = (replaces || is_command(&["member update "])) && view.voters().count() > 2;

    let needs_quorum = affects_members || is_command(&["alarm disarm", "compact", "downgrade cancel"]);
    if needs_quorum && !view.accepts_writes() {
        return Some("there is a quorum");
    }
    if affects_members && view.downgrade_target().is_some() {
        return Some("the downgrade has ended");
    }

    if stops_each && !view.voters().all(MemberView::is_serving) {
        return Some("all voters are healthy and reachable");
    }
    if needs_others && list_others().filter(|voter| voter.is_serving()).count() < view.quorum_size() {
        return Some("the other voters are healthy and reachable");
    }

    let is_other_corrupt = list_others().any(|voter| view.has_alarm(voter.member.id, AlarmKind::Corrupt));
    if (stops_each || replaces || removes) && !command.contains("MEMBER") && is_other_corrupt {
        return Some("the corrupt member is replaced");
    }

    let replaces_voter = replaces && list_others().count() < view.voters().count();
    if replaces_voter && view.learners().next().is_some() {
        return Some("the cluster has no learners");
    }
    if is_command(&["space recover"]) && view.learners().any(is_full) {
        return Some("the cluster has no learners");
    }
    None
}

/// Returns true from 90 % of the quota on, where the next writes may exceed it.
pub fn is_nearly_full(size: i64, quota: i64) -> bool {
    size.saturating_mul(10) >= quota.saturating_mul(9)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_and_version_are_described_once() {
        let build = |code, member: Option<&str>, remedy: &str| ClusterFinding {
            member: member.map(str::to_owned),
            ..ClusterFinding::new(Severity::Error, code, "x", remedy)
        };
        let findings = vec![
            build(FindingCode::NO_QUORUM, None, "run `cluster recover`"),
            build(FindingCode::MEMBER_UNHEALTHY, Some("c"), "run `cluster recover`"),
            build(FindingCode::VERSION_FAULTY, Some("a"), "upgrade"),
            build(FindingCode::VERSION_FAULTY, Some("b"), "upgrade"),
        ];
        let rows = build_rows(findings, 3);
        assert!(rows.len() == 3 && rows[1].remedy.contains("no_quorum") && rows[2].message == "a, b: x");
    }

    #[test]
    fn finding_of_all_members_is_one_row() {
        let build_finding = |member: &str, severity, message: &str| ClusterFinding {
            member: Some(member.to_owned()),
            ..ClusterFinding::new(severity, FindingCode::TRAFFIC_UNENCRYPTED, message, "use TLS")
        };
        let warning = Severity::Warning;
        let error = Severity::Error;
        let rows = |findings: Vec<ClusterFinding>| {
            let rows = build_rows(findings, 2).into_iter().map(|row| (row.severity, row.member, row.message));
            rows.collect::<Vec<_>>()
        };
        let same =
            rows(vec![build_finding("a", warning, "TLS is disabled"), build_finding("b", warning, "TLS is disabled")]);
        assert_eq!(same, [(warning, None, "all 2 members: TLS is disabled".to_owned())]);
        let apart = rows(vec![build_finding("a", warning, "x"), build_finding("b", error, "y")]);
        assert_eq!(apart.iter().map(|row| row.1.as_deref()).collect::<Vec<_>>(), [Some("b"), Some("a")]);
    }
}
