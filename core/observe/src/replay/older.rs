//! Older recordings have some facts only as sentences. The words here are those of the versions that wrote them, so
//! they stay as they are when a message is reworded.

use etcdsh_host::OutageKind;

use crate::diagnosis::facts::ClusterFacts;
use crate::state::ReasonBasis;

/// Derives the fields that a recording lacks.
pub(super) fn add_missing_facts(facts: &mut ClusterFacts) {
    for known in &mut facts.members {
        if known.outage_kind.is_none() {
            known.outage_kind = known.outage.as_deref().map(parse_outage);
        }
    }

    for view in std::iter::once(&mut facts.view).chain(&mut facts.later) {
        let Some(diagnosis) = &mut view.diagnosis else { continue };
        for advice in &mut diagnosis.members {
            if advice.basis.is_none() {
                advice.basis = parse_basis(&advice.reason);
            }
        }
    }
}

fn parse_outage(explanation: &str) -> OutageKind {
    if explanation.starts_with("its last start failed") {
        OutageKind::FailedStart
    } else if explanation.starts_with("the data") {
        OutageKind::LostData
    } else if explanation.starts_with("peer certificates are rejected") {
        OutageKind::RejectedCertificate
    } else {
        let error = explanation.split_once(": ").map_or(explanation, |(_, error)| error);
        OutageKind::Unexplained(error.to_owned())
    }
}

fn parse_basis(reason: &str) -> Option<ReasonBasis> {
    if reason.contains("its database and its WAL were not verified") {
        Some(ReasonBasis::DiskSummary)
    } else if reason.contains("it has no pod, because") {
        Some(ReasonBasis::ScaledAway)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::diagnosis::facts::MemberFacts;
    use crate::replay::Recording;
    use crate::state::MemberAdvice;

    /// Loads a stored recording, in which the first member has these fields in its diagnosis and in its facts.
    fn load(mut advice: Json, known: &Json) -> (MemberAdvice, MemberFacts) {
        let stored = include_str!("../../../../tests/replay/three.json");
        let mut recording: Json = serde_json::from_str(stored).unwrap();
        let member = &mut recording["facts"]["members"][0];
        member.as_object_mut().unwrap().extend(known.as_object().unwrap().clone());

        advice["id"] = member["id"].clone();
        advice["was_serving"] = json!(false);
        advice["remedy"] = json!("");
        recording["facts"]["view"]["diagnosis"] = json!({"members": [advice], "remedy": "", "is_down": false});

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), recording.to_string()).unwrap();
        let mut facts = Recording::read(file.path()).unwrap().facts;
        (facts.view.diagnosis.unwrap().members.remove(0), facts.members.remove(0))
    }

    #[rstest]
    #[case("stopped", "it is stopped at revision 7; its database and its WAL were not verified", true, true)]
    #[case("stopped", "it is stopped, and its data is intact", true, false)]
    #[case("unknown", "it has no pod, because the StatefulSet has 0 replicas; its disk was not read", true, false)]
    #[case("unknown", "its disk was not read", false, false)]
    #[case("healthy", "", false, false)]
    fn old_reason_keeps_its_meaning(
        #[case] state: &str,
        #[case] reason: &str,
        #[case] names_cause: bool,
        #[case] is_unverified: bool,
    ) {
        let (advice, _) = load(json!({"state": state, "reason": reason}), &json!({}));

        assert_eq!(advice.names_cause(), names_cause);
        assert_eq!(advice.is_unverified(), is_unverified);
    }

    #[rstest]
    #[case("its last start failed: its disk is full (no space left on device)", OutageKind::FailedStart)]
    #[case("the data directory is an outdated copy", OutageKind::LostData)]
    #[case("the database is older than the Raft snapshot", OutageKind::LostData)]
    #[case("peer certificates are rejected (tls: bad certificate)", OutageKind::RejectedCertificate)]
    #[case("last error in the member's log: panic: x", OutageKind::Unexplained("panic: x".to_owned()))]
    fn old_outage_gets_its_kind(#[case] outage: &str, #[case] kind: OutageKind) {
        let (_, known) = load(json!({"state": "stopped", "reason": ""}), &json!({"outage": outage}));

        assert_eq!(known.outage_kind, Some(kind));
    }

    #[test]
    fn recorded_facts_decide_whatever_the_wording() {
        let (advice, known) = load(
            json!({"state": "stopped", "reason": "reworded", "basis": "disk_summary"}),
            &json!({"outage": "other words", "outage_kind": "lost_data"}),
        );

        assert!(advice.is_unverified());
        assert_eq!(known.outage_beyond(Some(&advice)), None);
        assert_eq!(known.outage_beyond(None).unwrap(), "other words");
    }
}
