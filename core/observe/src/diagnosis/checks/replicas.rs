//! The pods and the claims of a StatefulSet that are outside its cluster. Their remedies come from the planner.

use etcdsh_base::severity::Severity::{Error, Warning};

use crate::diagnosis::facts::ClusterFacts;
use crate::diagnosis::finding::{ClusterFinding, FindingCode, finding_codes};
use crate::state::SetFaultKind;

finding_codes! {
    17 SECOND_CLUSTER,
    77 POD_NOT_MEMBER,
    147 CLAIM_UNUSED,
}

pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for fault in facts.view.list_set_faults() {
        let (severity, code) = match fault.kind {
            SetFaultKind::SecondCluster => (Error, FindingCode::SECOND_CLUSTER),
            SetFaultKind::OutsidePods => (Warning, FindingCode::POD_NOT_MEMBER),
            SetFaultKind::IdleClaims => (Warning, FindingCode::CLAIM_UNUSED),
        };
        found.push(ClusterFinding::new(severity, code, &fault.message, &fault.remedy));
    }
}
