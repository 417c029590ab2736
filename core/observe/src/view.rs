//! The state of a cluster at one point in time, without connections. All methods are pure, and so is the prediction of
//! a step's effect. Unknown values count as bad.

mod hosts;
mod member;
mod predict;

use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::id::{ClusterId, MemberId, Revision};
use etcdsh_base::member::{ClusterMembership, Member, MemberRef};
use etcdsh_base::version::Version;
use etcdsh_client::rpc::{Alarm, AlarmKind, StatusResponse};
use etcdsh_host::{DataOwner, HostProcessState};
use itertools::Itertools;

pub use self::hosts::{HostAccess, HostObservation};
pub use self::member::{
    MemberFailure, MemberResponse, MemberRole, MemberVerdict, MemberView, PeerEvidence, shorten_failure,
};
use crate::inputs::PlanInputs;
use crate::members::collect_alarms;
use crate::state::ClusterAdvice;

/// The observed state of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ClusterView {
    pub cluster_id: ClusterId,
    /// Set if a quorum confirmed the member list. Otherwise it is the list of one member, which may be old.
    pub confirmed: bool,
    /// All members, sorted by name, those without a name last.
    pub members: Vec<MemberView>,
    /// The endpoints outside this cluster at which one that it has replaced is running.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced_endpoints: Vec<Endpoint>,
    /// The active alarms that members report.
    pub alarms: Vec<Alarm>,
    /// The access to the members' hosts, and their observed state.
    pub hosting: HostAccess,
    /// The state of each member and the way back to health, if the members were diagnosed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diagnosis: Option<ClusterAdvice>,
    /// Why a check has no diagnosis, such as a timeout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diagnosis_failure: Option<String>,
    /// Further inputs for the plan of one change.
    #[serde(skip)]
    pub inputs: PlanInputs,
}

/// The result of comparing the members' data.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DataComparison {
    /// The members with different data than the majority.
    pub differing: Vec<MemberId>,
    /// The result, or the reason for a missing one.
    pub reason: String,
    /// Members differ, and no majority agrees.
    #[serde(default)]
    pub is_undecided: bool,
    /// Why voters that serve were not compared. A recording lacks it, because a change has more ways to compare them.
    #[serde(skip)]
    pub failure: Option<String>,
}

impl ClusterView {
    /// Returns the view of a cluster of which nothing is known.
    pub fn without_members(cluster_id: ClusterId) -> Self {
        Self::unconfirmed(cluster_id, Vec::new())
    }

    /// Returns the view of members without hosts, whose list no quorum has confirmed.
    pub fn unconfirmed(cluster_id: ClusterId, mut members: Vec<MemberView>) -> Self {
        members.sort_by(|a, b| a.member.compare_by_name(&b.member));
        let alarms = collect_alarms(&members);
        ClusterView {
            cluster_id,
            confirmed: false,
            members,
            alarms,
            hosting: HostAccess::None,
            replaced_endpoints: Vec::new(),
            diagnosis: None,
            diagnosis_failure: None,
            inputs: PlanInputs::default(),
        }
    }

    pub fn voters(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| !member.member.is_learner)
    }

    pub fn learners(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| member.member.is_learner)
    }

    /// Returns the number of voters that serve linearizable reads. Alarms do not matter, because a member with an alarm
    /// still votes.
    pub fn healthy_voters(&self) -> usize {
        self.voters().filter(|member| member.is_serving()).count()
    }

    /// Returns this view, unless missing permissions hide the members' health. That is the case if a member rejects the
    /// user and no voter serves. A server of 3.4 lists the members for every user, and one of 3.6 before 3.6.12 reports
    /// its status only to root. An existing quorum would then seem lost.
    ///
    /// # Errors
    /// The member's rejection.
    pub fn require_access(self) -> Result<Self> {
        match self.rejection() {
            Some(rejection) => Err(rejection.clone().into()),
            None => Ok(self),
        }
    }

    /// Returns the failure for which [`Self::require_access`] fails.
    pub fn rejection(&self) -> Option<&MemberFailure> {
        if self.healthy_voters() > 0 {
            return None;
        }
        self.members.iter().filter_map(MemberView::first_failure).find(|failure| failure.rejects_user())
    }

    /// Returns the number of voters needed for a quorum.
    pub fn quorum_size(&self) -> usize {
        quorum_of(self.voters().count())
    }

    /// Returns whether enough voters serve and have confirmed the member list.
    pub fn has_quorum(&self) -> bool {
        self.confirmed && self.healthy_voters() >= self.quorum_size()
    }

    /// Returns whether too few voters run for a quorum. A member that is started then does not serve until others run
    /// too.
    pub fn has_too_few_running(&self) -> bool {
        let runs = |member: &&MemberView| {
            !matches!(self.assess_member(member), MemberVerdict::Down | MemberVerdict::Unstarted)
        };
        self.voters().filter(runs).count() < self.quorum_size()
    }

    /// Returns the members that run or respond but do not serve, if they and the serving ones are enough for a quorum.
    /// They may be starting, or have lost their leader. Members that hang are excluded, because the observation already
    /// waited for them.
    pub fn list_starting(&self) -> Vec<String> {
        let is_starting = |member: &&MemberView| !member.is_serving() && self.runs_without_hanging(member);
        if self.voters().filter(|member| member.is_serving() || is_starting(member)).count() < self.quorum_size() {
            return Vec::new();
        }
        self.members.iter().filter(is_starting).map(|member| member.member.display_name()).collect()
    }

    fn runs_without_hanging(&self, member: &MemberView) -> bool {
        if member.known_status().is_some() {
            return true;
        }
        self.process_state(&member.member.name) == Some(HostProcessState::Running)
            && self.assess_member(member) != MemberVerdict::Unresponsive
    }

    /// Returns the number of further voters that may fail; none without a quorum.
    #[cfg(any(test, feature = "fixtures"))]
    pub fn failure_tolerance(&self) -> Option<usize> {
        self.healthy_voters().checked_sub(self.quorum_size())
    }

    /// Returns the member with this ID.
    pub fn get(&self, id: MemberId) -> Option<&MemberView> {
        self.members.iter().find(|member| member.member.id == id)
    }

    /// Returns the member with this name, id or URL.
    ///
    /// # Errors
    /// No member or more than one matches.
    pub fn select_member(&self, wanted: &MemberRef) -> Result<&MemberView> {
        let id = self.to_membership().select_member(wanted)?.id;
        self.get(id).ok_or_else(|| Error::internal("the view lacks a member of its own membership list"))
    }

    /// Returns the ID of the member with this name, ID or URL. The ID of a removed member is accepted while it has an
    /// alarm, because etcd keeps the alarms of removed members.
    ///
    /// # Errors
    /// No member or more than one matches.
    pub fn select_alarm_owner(&self, wanted: &MemberRef) -> Result<MemberId> {
        let error = match self.select_member(wanted) {
            Ok(member) => return Ok(member.member.id),
            Err(error) => error,
        };

        let given = wanted.0.trim().parse::<MemberId>().ok();
        match given.filter(|id| self.alarms.iter().any(|alarm| alarm.member_id == *id)) {
            Some(id) => Ok(id),
            None if error.code() == codes::MEMBER_NOT_FOUND && self.orphaned_alarms().next().is_some() => {
                let help =
                    "if the member was removed and its alarm is still active, pass the ID that `alarm list` shows";
                Err(error.with_help(help))
            }
            None => Err(error),
        }
    }

    /// Returns the member with these peer URLs.
    pub fn find_by_peer_urls(&self, peer_urls: &[String]) -> Option<&MemberView> {
        self.members.iter().find(|member| same_urls(&member.member.peer_urls, peer_urls))
    }

    /// Returns the leader according to the members with the highest term, if it is in the member list.
    pub fn leader(&self) -> Option<&MemberView> {
        let newest = self.statuses().filter(|status| status.leader.is_some());
        let leader = newest.max_by_key(|status| status.raft_term).and_then(|status| status.leader)?;
        self.get(leader)
    }

    pub fn member_role(&self, view: &MemberView) -> MemberRole {
        if !view.member.has_started() && view.known_status().is_none() {
            MemberRole::Unstarted
        } else if view.member.is_learner {
            MemberRole::Learner
        } else if view.known_status().is_none() {
            MemberRole::Unknown
        } else if self.leader().is_some_and(|leader| leader.member.id == view.member.id) {
            MemberRole::Leader
        } else {
            MemberRole::Follower
        }
    }

    /// Returns the health of a member.
    pub fn assess_member(&self, view: &MemberView) -> MemberVerdict {
        if self.is_not_reached(view) { MemberVerdict::NotReached } else { view.assess_with_alarms(&self.alarms) }
    }

    /// Returns the alarms without a current member: the member was removed, or is unknown. They count for the whole
    /// cluster.
    pub fn orphaned_alarms(&self) -> impl Iterator<Item = &Alarm> {
        self.alarms.iter().filter(|alarm| self.get(alarm.member_id).is_none())
    }

    /// Returns the lag of a member in log entries, behind the newest entry that any member knows.
    pub fn member_lag(&self, view: &MemberView) -> Option<i64> {
        let newest = self.statuses().map(|status| status.raft_index).max()?;
        view.known_status().map(|status| (newest - status.raft_applied_index).max(0))
    }

    /// Returns the newest revision of any member.
    pub fn newest_revision(&self) -> Option<Revision> {
        self.statuses().map(|status| status.revision).max()
    }

    /// Returns the newest revision that all voters with a leader have. If none has a leader, all responding voters
    /// count.
    pub fn common_revision(&self) -> Option<Revision> {
        let statuses = || self.voters().filter_map(MemberView::known_status);
        let with_leader = statuses().filter(|status| status.leader.is_some()).map(|status| status.revision).min();
        let lowest = with_leader.or_else(|| statuses().map(|status| status.revision).min());
        lowest.filter(|revision| revision.0 > 0)
    }

    /// Returns the oldest known version of a member.
    pub fn oldest_version(&self) -> Option<Version> {
        self.members.iter().filter_map(MemberView::etcd_version).min()
    }

    /// Returns whether a member has different data than the majority, or an alarm that prevents it from leading.
    /// NOSPACE does not, because it affects the whole cluster.
    pub fn is_unfit_to_lead(&self, id: MemberId) -> bool {
        self.has_different_data(id)
            || self.alarms.iter().any(|alarm| alarm.member_id == id && alarm.kind != AlarmKind::NoSpace)
    }

    /// Returns the healthy voter with the smallest lag, other than the current leader. A member with a NOSPACE alarm
    /// qualifies, because the alarm blocks writes in the whole cluster.
    pub fn choose_transferee(&self) -> Option<&MemberView> {
        let leader = self.leader().map(|member| member.member.id);
        self.voters()
            .filter(|member| Some(member.member.id) != leader && member.is_serving())
            .filter(|member| !self.is_unfit_to_lead(member.member.id))
            .min_by_key(|member| (self.member_lag(member), member.member.id))
    }

    /// Returns whether a comparison found different data on a member than on the majority.
    pub fn has_different_data(&self, id: MemberId) -> bool {
        self.inputs.comparison.as_ref().is_some_and(|comparison| comparison.differing.contains(&id))
    }

    /// Returns the active alarms of a member.
    pub fn list_member_alarms(&self, member: &MemberView) -> Vec<AlarmKind> {
        self.alarms.iter().filter(|alarm| alarm.member_id == member.member.id).map(|alarm| alarm.kind).collect()
    }

    /// Returns whether a member has this alarm.
    pub fn has_alarm(&self, id: MemberId, kind: AlarmKind) -> bool {
        self.alarms.iter().any(|alarm| alarm.member_id == id && alarm.kind == kind)
    }

    pub(crate) fn to_membership(&self) -> ClusterMembership {
        ClusterMembership {
            cluster_id: self.cluster_id,
            members: self.members.iter().map(|view| view.member.clone()).collect(),
            linearizable: self.confirmed,
        }
    }

    /// Returns the member that was added with these peer URLs but has never started. An existing voter also satisfies a
    /// request for a learner, which is only the usual first step. An existing learner does not satisfy a request for a
    /// voter.
    pub fn find_unstarted(&self, peer_urls: &[String], learner: bool) -> Option<&MemberView> {
        let is_waiting = |member: &&MemberView| !member.member.has_started() && (learner || !member.member.is_learner);
        self.members.iter().filter(is_waiting).find(|member| same_urls(&member.member.peer_urls, peer_urls))
    }

    /// Returns the status of each member that reported one.
    pub fn statuses(&self) -> impl Iterator<Item = &StatusResponse> {
        self.members.iter().filter_map(MemberView::known_status)
    }

    /// Returns the voters that serve. The leader comes first, because it knows best which members are connected.
    pub fn list_serving_voters(&self) -> Vec<&MemberView> {
        let leader = self.leader().map(|member| member.member.id);
        let mut voters: Vec<_> = self.voters().filter(|member| member.is_serving()).collect();
        voters.sort_by_key(|member| Some(member.member.id) != leader);
        voters
    }

    /// Returns a member's name and ID for messages.
    pub fn member_label(&self, id: MemberId) -> String {
        self.get(id).map_or_else(|| id.to_string(), |member| member.member.display_name_with_id())
    }

    /// Returns true if another member has the name of one. etcd lists a member under the `--name` of the last process
    /// on its data.
    pub fn shares_name(&self, one: &Member) -> bool {
        one.has_started() && self.members.iter().any(|other| other.member.id != one.id && other.member.name == one.name)
    }

    /// Returns the names of some members for messages.
    pub fn join_names(&self, is_wanted: impl Fn(&MemberView) -> bool) -> String {
        self.members.iter().filter(|member| is_wanted(member)).map(|member| member.member.display_name()).join(", ")
    }

    /// Returns the target version of a downgrade in progress, if members report it.
    pub fn downgrade_target(&self) -> Option<&str> {
        let version = self.statuses().find_map(|status| status.downgrade_target.as_deref())?;
        // Some servers report the version with its patch number.
        Some(version.strip_suffix(".0").filter(|minor| minor.contains('.')).unwrap_or(version))
    }

    pub fn process_state(&self, name: &str) -> Option<HostProcessState> {
        self.hosting.find_host(name).map(|host| host.view.process)
    }

    pub fn host_data(&self, name: &str) -> Option<&DataOwner> {
        self.hosting.find_host(name).map(|host| &host.view.data)
    }
}

/// Returns whether two lists have the same URLs, in any order.
pub fn same_urls(a: &[String], b: &[String]) -> bool {
    let sort_urls = |urls: &[String]| {
        let mut urls: Vec<_> = urls.iter().map(|url| url.trim_end_matches('/').to_owned()).collect();
        urls.sort();
        urls
    };
    sort_urls(a) == sort_urls(b)
}

/// Returns the quorum for a number of voters.
pub fn quorum_of(voters: usize) -> usize {
    voters / 2 + 1
}

pub fn to_i64(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
