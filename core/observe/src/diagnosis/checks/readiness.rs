//! What would keep etcdsh from repairing a cluster.

use etcdsh_base::severity::Severity::{Info, Warning};

use crate::diagnosis::facts::{ClusterFacts, has_refused_certificate};
use crate::diagnosis::finding::{ClusterFinding, FindingCode, finding_codes};
use crate::state::SetFaultKind;
use crate::view::MemberView;

finding_codes! {
    455 REPAIR_BLOCKED,
}

pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    check_drivers(facts, found);
    check_statefulset(facts, found);
}

/// A container that etcdsh cannot drive may have been chosen on purpose.
fn check_drivers(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (member, known) in facts.each_member() {
        for obstacle in &known.obstacles {
            let severity = if known.container().is_some() && !obstacle.edits_container { Info } else { Warning };
            let report = known.supervisor_report().cloned().unwrap_or_default();
            let repair = report.describe_repair(std::slice::from_ref(obstacle)).unwrap_or_default();

            let remedy = format!("on {}, {repair}", member.member.display_name());
            let finding = ClusterFinding::new(severity, FindingCode::REPAIR_BLOCKED, &obstacle.problem, remedy);
            found.push(finding.for_member(member));
        }
    }
}

fn check_statefulset(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let Some(readiness) = &facts.readiness else { return };

    // One missed response calls for no repair.
    let is_down = |member: &MemberView| !member.is_serving() && !has_refused_certificate(member);
    let stays_down = |member: &MemberView| is_down(member) && facts.find_later(member.member.id).is_none_or(is_down);
    let has_outsiders = facts.view.list_set_faults().iter().any(|fault| fault.kind == SetFaultKind::OutsidePods);
    let may_need_repair = has_outsiders || facts.view.members.iter().any(stays_down);

    let severity = if may_need_repair { Warning } else { Info };
    for obstacle in &readiness.obstacles {
        found.push(ClusterFinding::new(severity, FindingCode::REPAIR_BLOCKED, &obstacle.message, &obstacle.remedy));
    }

    if let Some(why) = &readiness.unchecked {
        let message = format!("whether a repair would work was not checked: {why}");
        let remedy = "make sure that kubectl works, and run the command again";
        let finding = ClusterFinding::new(Info, FindingCode::NOT_CHECKED, message, remedy);
        found.push(ClusterFinding { unchecked: Some("repairs"), ..finding });
    }
}
