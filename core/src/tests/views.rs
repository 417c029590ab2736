//! Clusters with access to the hosts of their members, and the arguments of a replacement, for tests of plans.

use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::member::MemberRef;
use etcdsh_change::ChangePlan;
use etcdsh_host::{DataOwner, HostProcessState, HostView};
use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view, build_voters};
use etcdsh_observe::view::{ClusterView, HostAccess, HostObservation, MemberView};

use crate::ops::member::replace::Args;

pub(super) fn url(id: u64) -> String {
    format!("http://10.0.0.{id}:2380")
}

pub(crate) fn host(id: u64, process: HostProcessState, data: DataOwner) -> HostObservation {
    let view = HostView { name: format!("infra{id}"), process, data, configured_name: Some(format!("infra{id}")) };
    HostObservation {
        view,
        peer_urls: Some(vec![url(id)]),
        about: "a host".to_owned(),
        joins_by_wal: false,
        lacks_etcd: false,
    }
}

pub(crate) fn data_of(member: u64) -> DataOwner {
    DataOwner::Member { member: MemberId(member), cluster: ClusterId(1) }
}

pub(crate) fn view(members: Vec<MemberView>, hosts: Vec<HostObservation>) -> ClusterView {
    let hosting = if hosts.is_empty() { HostAccess::None } else { HostAccess::Drivers(hosts) };
    ClusterView { hosting, ..build_view(members) }
}

/// Two healthy voters, and the given second member.
pub(super) fn with_second_member(second: Option<MemberView>, host_of_it: HostObservation) -> ClusterView {
    let mut members = build_voters(3);
    members.remove(1);
    members.extend(second);
    view(
        members,
        vec![
            host(1, HostProcessState::Running, data_of(1)),
            host_of_it,
            host(3, HostProcessState::Running, data_of(3)),
        ],
    )
}

/// A member with the peer URLs of infra2, added again under a new ID.
pub(super) fn readded_member(id: u64, state: TestMemberState, learner: bool) -> MemberView {
    let mut view = build_member(id, state, learner, Some(1), 0);
    view.member.peer_urls = vec![url(2)];
    if !view.member.name.is_empty() {
        view.member.name = "infra2".to_owned();
    }
    view
}

pub(super) fn args(member: &str) -> Args {
    Args {
        member: MemberRef(member.to_owned()),
        name: None,
        peer_urls: vec![],
        snapshot: None,
        allow_plaintext: false,
        host: None,
        retire: false,
    }
}

pub(super) fn step_words(plan: &ChangePlan) -> String {
    plan.steps.iter().map(|step| step.action.word()).collect::<Vec<_>>().join(" ")
}
