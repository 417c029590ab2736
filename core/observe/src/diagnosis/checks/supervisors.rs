//! Checks of the programs that start etcd: restart loops, a missing kubelet, pods that are not Ready, and the start at boot.

use etcdsh_base::severity::Severity::{Error, Info, Warning};
use etcdsh_host::{PodReadiness, SupervisorReport};

use super::describe_problems;
use crate::diagnosis::facts::ClusterFacts;
use crate::diagnosis::finding::{ClusterFinding, FindingCode, finding_codes};
use crate::view::MemberView;

finding_codes! {
    72 RESTART_LOOP,
    73 SUPERVISOR_UNHEALTHY,
    142 SUPERVISOR_DOWN,
    143 POD_NOT_READY,
    295 NO_START_AT_BOOT,
}

pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (member, known) in facts.each_member() {
        let Some(Ok(report)) = &known.supervisor else { continue };

        let pod = report.readiness.and_then(|readiness| check_pod_ready(member, readiness));
        let findings = [
            check_loop(member, report),
            check_doubt(member, report),
            check_running(member, report),
            pod,
            check_boot(report),
        ];
        found.extend(findings.into_iter().flatten().map(|finding| finding.for_member(member)));
    }

    let serving: Vec<_> = facts.each_member().filter(|(member, _)| member.is_serving()).collect();
    if let Some(missing) = describe_problems(&serving, |known| known.supervisor.as_ref()?.as_ref().err()) {
        let message = format!("restarts and the start at boot were not checked for {missing}");
        let remedy = "check the access to the host; a slow one needs a longer `--timeout`";
        let finding = ClusterFinding::new(Info, FindingCode::NOT_CHECKED, message, remedy);
        found.push(ClusterFinding { unchecked: Some("restarts"), ..finding });
    }
}

/// A member whose starts fail is unhealthy, and that finding has the cause. It omits the loop if the cause is a known
/// one, although Docker shows such a container as running.
fn check_loop(member: &MemberView, report: &SupervisorReport) -> Option<ClusterFinding> {
    let is_container_down = report.container.is_some() && !member.is_serving();
    let remedy = if is_container_down && report.restart_loop()?.has_known_cause {
        "repair the member; that also ends the loop".to_owned()
    } else if report.loops_after_serving() {
        report.suggest_for_loop()
    } else {
        return None;
    };

    let finding = ClusterFinding::new(Error, FindingCode::RESTART_LOOP, report.describe_loop()?, remedy);
    Some(finding.with_evidence("restarts", i64::try_from(report.restarts?).ok()?))
}

/// The doubt is right about a member that does not serve, and a loop has its own finding.
fn check_doubt(member: &MemberView, report: &SupervisorReport) -> Option<ClusterFinding> {
    let (doubt, _) = report.doubt.as_ref().filter(|_| member.is_serving() && !report.loops_after_serving())?;
    Some(ClusterFinding::new(
        Error,
        FindingCode::SUPERVISOR_UNHEALTHY,
        format!("etcd serves, but {doubt}"),
        report.suggest_for_doubt()?,
    ))
}

/// For a member that is down, only the recovery knows whether a start is safe.
fn check_running(member: &MemberView, report: &SupervisorReport) -> Option<ClusterFinding> {
    if !report.is_down() || !member.is_serving() {
        return None;
    }

    let message = "the kubelet is not running, so nothing would start etcd again";
    let remedy = format!("on the member's host, {}", report.suggest_start());
    Some(ClusterFinding::new(Error, FindingCode::SUPERVISOR_DOWN, message, remedy))
}

/// Reports a member that serves, but that no client of the Service reaches.
pub fn check_pod_ready(member: &MemberView, readiness: PodReadiness) -> Option<ClusterFinding> {
    // The usual probes fail for every learner.
    if !member.is_serving() || member.member.is_learner {
        return None;
    }

    match readiness {
        PodReadiness::Ready => None,
        PodReadiness::Delayed(left) => {
            let message = "its pod is not Ready yet, so the Service sends it no clients";
            let remedy = format!("wait up to {} s for its readiness probe", left.as_secs() + 1);
            Some(ClusterFinding::new(Info, FindingCode::POD_NOT_READY, message, remedy))
        }
        PodReadiness::NotReady => {
            let message = "etcd serves, but its pod is not Ready, so the Service sends it no clients";
            let remedy = "`kubectl describe pod` shows why its readiness probe fails";
            Some(ClusterFinding::new(Warning, FindingCode::POD_NOT_READY, message, remedy))
        }
    }
}

fn check_boot(report: &SupervisorReport) -> Option<ClusterFinding> {
    // The remedy for a supervisor that is down also enables it.
    if report.is_down() {
        return None;
    }

    let problem = report.find_boot_problem()?;
    let message = format!("{}, so etcd does not start after a reboot", problem.cause);
    let remedy = format!("{} on the member's host", problem.repair);
    Some(ClusterFinding::new(Warning, FindingCode::NO_START_AT_BOOT, message, remedy))
}
