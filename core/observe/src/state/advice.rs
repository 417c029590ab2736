//! The states of the members as a part of the observed cluster, with the remedies that the planner has given them.

use etcdsh_base::id::MemberId;
use etcdsh_host::OutageKind;
use serde::{Deserialize, Serialize};

use super::MemberState;
use crate::view::{ClusterView, MemberView};

/// The state of each member and what to do about it, as `health` and `doctor` show them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterAdvice {
    pub members: Vec<MemberAdvice>,
    /// What to do about the cluster as a whole.
    pub remedy: String,
    /// True if the evidence shows that it serves no client at all.
    pub is_down: bool,
    /// True if that remedy begins on the hosts, and comes before any other.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_host_steps: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set_faults: Vec<SetFault>,
    /// True if the diagnosis has compared the data of the voters that serve.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_compared_data: bool,
}

/// Pods or claims of a StatefulSet that are outside its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetFault {
    pub kind: SetFaultKind,
    pub message: String,
    pub remedy: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SetFaultKind {
    SecondCluster,
    OutsidePods,
    IdleClaims,
}

impl SetFault {
    pub fn describe(&self) -> String {
        format!("{}; {}", self.message, self.remedy)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAdvice {
    pub id: MemberId,
    pub was_serving: bool,
    pub state: MemberState,
    pub reason: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<ReasonBasis>,
    pub remedy: String,
    /// True if its supervisor reports a problem.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_supervisor_problem: bool,
    /// True if too few voters run for a quorum, which explains any error about its peers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_others: bool,
    /// True if `member stop` has stopped it, and `member start` is all that it needs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_start: bool,
}

/// What the reason for a state rests on, in place of the member's verified disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReasonBasis {
    /// A summary of the disk, which verifies neither the database nor the WAL.
    DiskSummary,
    /// The replicas of its StatefulSet, which leave it no pod.
    ScaledAway,
    /// The mounts of its host, which lack its disk.
    Unmounted,
}

impl MemberAdvice {
    /// Returns true if the reason says more than the failure of a request.
    pub fn names_cause(&self) -> bool {
        let is_explained = match self.state {
            MemberState::Healthy => false,
            MemberState::Unknown => matches!(self.basis, Some(ReasonBasis::ScaledAway | ReasonBasis::Unmounted)),
            _ => true,
        };
        is_explained || self.has_supervisor_problem
    }

    pub fn is_unverified(&self) -> bool {
        self.basis == Some(ReasonBasis::DiskSummary)
    }

    /// Returns true if what the member's log shows adds nothing to the reason, or is outdated.
    pub(crate) fn covers_log(&self, outage: &OutageKind) -> bool {
        let is_stopped = self.state == MemberState::Stopped;
        let is_stale = self.state == MemberState::StaleData;
        // Its process has outlived the last one that failed.
        let is_running = self.state == MemberState::Waiting;

        match outage {
            OutageKind::FailedStart => is_stopped || is_running || self.state.is_blocked(),
            // A stopped member has intact data, so the loss is over.
            OutageKind::LostData => is_stopped || is_running || is_stale,
            OutageKind::RejectedCertificate => is_stale,
            OutageKind::PeersMissing => self.awaits_others || !(is_running || self.state == MemberState::Unknown),
            // An error is quoted only once.
            OutageKind::Exit(error) => is_running || self.state.is_blocked() || is_stale || self.reason.contains(error),
            OutageKind::Unexplained(error) => is_stale || self.reason.contains(error),
        }
    }
}

/// The remedy for a cluster whose members were not diagnosed.
pub const RECOVER_ADVICE: &str = "run `cluster recover --dry-run`, which diagnoses all members and shows the way back";

impl ClusterView {
    pub fn list_set_faults(&self) -> &[SetFault] {
        self.diagnosis.as_ref().map_or(&[], |diagnosis| &diagnosis.set_faults)
    }

    pub fn has_second_cluster(&self) -> bool {
        self.list_set_faults().iter().any(|fault| fault.kind == SetFaultKind::SecondCluster)
    }

    /// Returns the diagnosis of a member, unless a step has started or stopped it since.
    pub fn find_diagnosis(&self, member: &MemberView) -> Option<&MemberAdvice> {
        let found = self.diagnosis.as_ref()?.members.iter().find(|advice| advice.id == member.member.id)?;
        (found.was_serving == member.is_serving()).then_some(found)
    }

    pub fn member_state(&self, member: &MemberView) -> MemberState {
        if let Some(found) = self.find_diagnosis(member) {
            return found.state;
        }
        if self.diagnosis.is_some() && member.is_serving() { MemberState::Healthy } else { MemberState::Unknown }
    }

    /// Returns what has to be done on the hosts before any other repair.
    pub fn find_host_steps(&self) -> Option<String> {
        self.diagnosis.as_ref().filter(|found| found.has_host_steps).map(|found| found.remedy.clone())
    }

    /// Returns the next step towards health for a member, or for the cluster.
    pub fn suggest_recovery(&self, id: Option<MemberId>) -> String {
        let remedy = match id {
            Some(id) => self.get(id).and_then(|member| self.find_diagnosis(member)).map(|found| &found.remedy),
            None => self.diagnosis.as_ref().map(|diagnosis| &diagnosis.remedy),
        };
        remedy.map_or(RECOVER_ADVICE, String::as_str).to_owned()
    }
}
