//! The predicted effect of actions on a cluster, and the check whether an action is already done. All of it is pure. The guards judge the
//! prediction.

use crate::change::access::lease::LeaseView;
use crate::change::plan::ChangeAction;
use crate::change::space::find_skip_reason;
use crate::change::view::{ClusterView, HostAccess, MemberFailure, MemberVerdict, MemberView, PeerEvidence, same_urls};
use crate::host::{DataOwner, HostProcessState, HostView};
use crate::id::MemberId;
use crate::member::Member;
use crate::rpc::StatusResponse;

impl ClusterView {
    /// Returns why an action has nothing to do, if so. This needs a member list that a quorum confirmed. Without a quorum, the last known
    /// list is enough for actions that need one, because nothing can change it.
    pub fn find_reason_to_skip(&self, action: &ChangeAction) -> Option<String> {
        let reason = match action {
            ChangeAction::AddMember { peer_urls, learner, .. } => {
                let member = &self.find_unstarted(peer_urls, *learner)?.member;
                let kind = if member.is_learner { "learner" } else { "voter" };
                format!("{kind} {} with these peer URLs is already added, but has not started", member.id)
            }
            ChangeAction::RemoveMember { id } if self.get(*id).is_none() => "it is not a member".to_owned(),
            ChangeAction::PromoteMember { who } if !who.find_member(self)?.member.is_learner => {
                "it is already a voter".to_owned()
            }
            ChangeAction::UpdatePeerUrls { id, peer_urls }
                if same_urls(&self.get(*id)?.member.peer_urls, peer_urls) =>
            {
                "it already has these peer URLs".to_owned()
            }
            ChangeAction::MoveLeader { to, .. } if self.find_leader()?.member.id == *to => {
                "it is already the leader".to_owned()
            }
            ChangeAction::MoveLeader { from: Some(from), .. } if self.find_leader()?.member.id != *from => {
                format!("{} is the leader", self.find_leader()?.member.display_name())
            }
            ChangeAction::StopMember { name, .. } if self.process_state(name) == Some(HostProcessState::Stopped) => {
                "its process is not running".to_owned()
            }
            ChangeAction::SetDataAside { name, .. } if self.host_data(name) == Some(&DataOwner::None) => {
                "it has no data".to_owned()
            }
            ChangeAction::StartMember { peer_urls, .. } => {
                let member = self.find_by_peer_urls(peer_urls)?;
                if !member.member.has_started() || member.known_status().is_none() {
                    return None;
                }
                "it is already running".to_owned()
            }
            ChangeAction::Defragment { id, only_if_free: true } => find_skip_reason(self.get(*id)?)?,
            ChangeAction::DisarmAlarm { id, kind } if !self.has_alarm(*id, *kind) => {
                "the alarm is not active".to_owned()
            }
            ChangeAction::CancelDowngrade if self.downgrade_target().is_none() => {
                "no downgrade is in progress".to_owned()
            }
            ChangeAction::EnableDowngrade { version } if self.downgrade_target() == Some(version.as_str()) => {
                format!("a downgrade to {version} is already in progress")
            }
            ChangeAction::DeleteKeys { .. } | ChangeAction::RestoreKeys { .. }
                if self.inputs.keys.as_ref().is_some_and(|keys| keys.count == 0) =>
            {
                "there are no such keys".to_owned()
            }
            ChangeAction::RevokeLease { id } => {
                let lease = self.inputs.lease.as_ref().filter(|lease| lease.id == *id && lease.keys.is_none());
                lease.map(|_| "it does not exist".to_owned())?
            }
            ChangeAction::Access(change) => self.inputs.access.as_ref()?.find_reason_to_skip(change)?,
            _ => return None,
        };
        let is_settled = action.needs_agreement() && self.healthy_voters() < self.quorum_size();
        (self.confirmed || is_settled).then_some(reason)
    }

    /// Returns the target version of a downgrade in progress, if members report it.
    pub fn downgrade_target(&self) -> Option<&str> {
        let targets =
            self.members.iter().filter_map(MemberView::known_status).filter_map(|s| s.downgrade_target.as_deref());
        // Some servers report the version with its patch number.
        targets.map(|version| version.strip_suffix(".0").filter(|v| v.contains('.')).unwrap_or(version)).next()
    }

    /// Returns whether an action only starts a member and takes none down. If the member serves, the host may belong to another one.
    pub(crate) fn only_starts(&self, action: &ChangeAction) -> bool {
        match action {
            ChangeAction::StartMember { .. } => true,
            ChangeAction::RestartMember { id, name, .. } => {
                self.get(*id).is_some_and(|m| match self.process_state(name) {
                    Some(process) => process == HostProcessState::Stopped && !m.is_serving(),
                    // Without a driver, a closed port has to do. While nobody serves, a restart by mistake costs nothing.
                    None => {
                        !self.confirmed && self.healthy_voters() == 0 && self.judge_member(m) == MemberVerdict::Down
                    }
                })
            }
            _ => false,
        }
    }

    pub(crate) fn process_state(&self, name: &str) -> Option<HostProcessState> {
        self.hosting.find_host(name).map(|host| host.view.process)
    }

    pub(crate) fn host_data(&self, name: &str) -> Option<&DataOwner> {
        self.hosting.find_host(name).map(|host| &host.view.data)
    }

    /// Returns the predicted cluster after all responding members have caught up.
    #[must_use]
    pub fn predict_caught_up(&self) -> ClusterView {
        let mut next = self.clone();
        let newest = self.newest_log_index();
        for member in &mut next.members {
            if let (Some(Ok(status)), Some(newest)) = (&mut member.status, newest) {
                status.raft_applied_index = newest;
            }
        }
        next
    }

    fn newest_log_index(&self) -> Option<i64> {
        self.members.iter().filter_map(MemberView::known_status).map(|status| status.raft_index).max()
    }

    /// Returns the predicted cluster after an action. The prediction is pessimistic: a new member counts as not started, a stopped one as
    /// down, and one with new peer URLs as unreachable if there are other voters. A started member counts as caught up, because its
    /// promotion waits for that.
    #[must_use]
    pub fn predict_after(&self, action: &ChangeAction) -> ClusterView {
        let mut next = self.clone();
        if self.find_reason_to_skip(action).is_some() {
            return next;
        }
        match action {
            ChangeAction::AddMember { peer_urls, learner, .. } => next.members.push(MemberView {
                member: Member {
                    // No real id is zero; the server assigns one.
                    id: MemberId(0),
                    name: String::new(),
                    peer_urls: peer_urls.clone(),
                    client_urls: Vec::new(),
                    is_learner: *learner,
                },
                endpoint: None,
                status: None,
                serializable: None,
                linearizable: None,
                latency: None,
                evidence: PeerEvidence::None,
            }),
            ChangeAction::RemoveMember { id } => {
                next.members.retain(|m| m.member.id != *id);
                next.replace_leader(*id);
            }
            ChangeAction::PromoteMember { who } => {
                if let Some(id) = who.find_member(self).map(|m| m.member.id) {
                    next.update_member(id, |m| {
                        m.member.is_learner = false;
                        m.linearizable = m.serializable.clone();
                    });
                }
            }
            ChangeAction::UpdatePeerUrls { id, peer_urls } => {
                // No other voter needs the peer URLs of the only voter.
                let matters = self.voters().any(|voter| voter.member.id != *id);
                next.update_member(*id, |m| {
                    m.member.peer_urls.clone_from(peer_urls);
                    if matters {
                        let failure =
                            MemberFailure::without_request("unreachable", "its peer URLs are about to change");
                        m.linearizable = Some(Err(failure));
                    }
                });
            }
            ChangeAction::MoveLeader { to, .. } => {
                for status in next.members.iter_mut().filter_map(|m| m.status.as_mut()?.as_mut().ok()) {
                    status.leader = Some(*to);
                }
            }
            ChangeAction::StopMember { id, name } => {
                next = next.predict_without(*id);
                next.update_host(name, |host| host.process = HostProcessState::Stopped);
                // During a rename the host knows the member by both names.
                next.update_hosts_with_data(*id, |host| host.process = HostProcessState::Stopped);
            }
            ChangeAction::SetDataAside { name, .. } => next.update_host(name, |host| host.data = DataOwner::None),
            ChangeAction::StartMember { name, peer_urls } => next.start_member(name, peer_urls),
            // This restart finishes one that was interrupted, so it brings the member back.
            ChangeAction::RestartMember { id, .. } if self.inputs.taken_down == Some(*id) => next.mark_serving(*id),
            ChangeAction::DisarmAlarm { id, kind } => next.alarms.retain(|a| a.member_id != *id || a.kind != *kind),
            ChangeAction::DeleteKeys { .. } | ChangeAction::RestoreKeys { .. } => {
                next.inputs.keys.iter_mut().for_each(|keys| keys.count = 0);
            }
            ChangeAction::RevokeLease { id } => next.inputs.lease = Some(LeaseView { id: *id, keys: None }),
            ChangeAction::Access(change) => next.inputs.access.iter_mut().for_each(|access| access.apply(change)),
            // Temporary effects do not change the result; the guards check them separately.
            _ => {}
        }
        next
    }

    /// Returns the predicted cluster while a member is down.
    #[must_use]
    pub fn predict_without(&self, id: MemberId) -> ClusterView {
        let mut next = self.clone();
        next.update_member(id, |m| {
            let gone = MemberFailure::without_request("unreachable", "it is stopped");
            m.status = Some(Err(gone.clone()));
            m.serializable = Some(Err(gone.clone()));
            m.linearizable = Some(Err(gone));
            m.evidence = PeerEvidence::None;
        });
        next.replace_leader(id);
        next
    }

    fn start_member(&mut self, name: &str, peer_urls: &[String]) {
        let Some(member) = self.find_by_peer_urls(peer_urls) else { return };
        let (id, cluster) = (member.member.id, self.cluster_id);
        self.mark_serving(id);
        self.update_member(id, |m| name.clone_into(&mut m.member.name));
        self.update_host(name, |host| {
            (host.process, host.data) = (HostProcessState::Running, DataOwner::Member { member: id, cluster })
        });
    }

    /// Marks a member as serving, with the status of the leader.
    fn mark_serving(&mut self, id: MemberId) {
        let Some(leader_status) = self.find_leader().and_then(MemberView::known_status).cloned() else { return };
        self.update_member(id, |m| {
            m.status = Some(Ok(StatusResponse { member_id: id, is_learner: m.member.is_learner, ..leader_status }));
            m.serializable = Some(Ok(()));
            m.linearizable = (!m.member.is_learner).then_some(Ok(()));
        });
    }

    fn update_host(&mut self, name: &str, change: impl FnOnce(&mut HostView)) {
        if let HostAccess::Drivers(hosts) = &mut self.hosting
            && let Some(host) = hosts.iter_mut().find(|host| host.view.name == name)
        {
            change(&mut host.view);
        }
    }

    fn update_hosts_with_data(&mut self, id: MemberId, change: impl Fn(&mut HostView)) {
        if let HostAccess::Drivers(hosts) = &mut self.hosting {
            let views = hosts.iter_mut().map(|host| &mut host.view);
            views.filter(|host| matches!(host.data, DataOwner::Member { member, .. } if member == id)).for_each(change);
        }
    }

    fn update_member(&mut self, id: MemberId, change: impl FnOnce(&mut MemberView)) {
        if let Some(view) = self.members.iter_mut().find(|m| m.member.id == id) {
            change(view);
        }
    }

    /// Replaces a leader that is down. The remaining voters elect another one if they have a quorum, but which one is unknown.
    fn replace_leader(&mut self, id: MemberId) {
        let led = |status: &StatusResponse| status.leader == Some(id);
        if !self.members.iter().filter_map(MemberView::known_status).any(led) {
            return;
        }
        let next = self.voters().find(|m| m.member.id != id && m.is_serving()).map(|m| m.member.id);
        for status in self.members.iter_mut().filter_map(|m| m.status.as_mut()?.as_mut().ok()) {
            if status.leader == Some(id) {
                status.leader = next;
            }
        }
    }
}
