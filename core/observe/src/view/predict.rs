//! The changes of a view from which actions make their predictions.

use etcdsh_base::codes;
use etcdsh_base::id::MemberId;
use etcdsh_client::rpc::StatusResponse;
use etcdsh_host::HostView;

use super::{ClusterView, HostAccess, MemberFailure, MemberView, PeerEvidence};

impl ClusterView {
    pub fn get_mut(&mut self, id: MemberId) -> Option<&mut MemberView> {
        self.members.iter_mut().find(|member| member.member.id == id)
    }

    pub fn statuses_mut(&mut self) -> impl Iterator<Item = &mut StatusResponse> {
        self.members.iter_mut().filter_map(|member| member.status.as_mut()?.as_mut().ok())
    }

    pub fn hosts_mut(&mut self) -> impl Iterator<Item = &mut HostView> {
        let hosts = if let HostAccess::Drivers(hosts) = &mut self.hosting { hosts.as_mut_slice() } else { &mut [] };
        hosts.iter_mut().map(|host| &mut host.view)
    }

    /// Returns the cluster after all responding members have caught up.
    #[must_use]
    pub fn predict_caught_up(&self) -> ClusterView {
        let mut next = self.clone();
        let newest = self.statuses().map(|status| status.raft_index).max();
        for status in next.statuses_mut() {
            status.raft_applied_index = newest.unwrap_or_default();
        }
        next
    }

    /// Returns the cluster while a member is down.
    #[must_use]
    pub fn predict_without(&self, id: MemberId) -> ClusterView {
        let mut next = self.clone();
        if let Some(member) = next.get_mut(id) {
            let gone = MemberFailure::without_request(codes::UNREACHABLE, "the member is stopped");
            member.serializable = Some(Err(gone.clone()));
            member.linearizable = Some(Err(gone.clone()));
            member.status = Some(Err(gone));
            member.evidence = PeerEvidence::None;
        }
        next.replace_leader(id);
        next
    }

    /// Marks a member as serving, with the status of the leader.
    pub fn mark_serving(&mut self, id: MemberId) {
        if let Some(leader) = self.leader().and_then(MemberView::known_status).cloned()
            && let Some(member) = self.get_mut(id)
        {
            member.status = Some(Ok(StatusResponse { member_id: id, is_learner: member.member.is_learner, ..leader }));
            member.serializable = Some(Ok(()));
            member.linearizable = if member.member.is_learner { None } else { Some(Ok(())) };
        }
    }

    /// Replaces a leader that is down. The remaining voters elect another one if they have a quorum, but which one is
    /// unknown.
    pub fn replace_leader(&mut self, id: MemberId) {
        let next =
            self.voters().find(|member| member.member.id != id && member.is_serving()).map(|member| member.member.id);
        for status in self.statuses_mut().filter(|status| status.leader == Some(id)) {
            status.leader = next;
        }
    }
}
