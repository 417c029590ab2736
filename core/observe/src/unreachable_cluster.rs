//! The view of a cluster without a responding member. The members' hosts provide the member list on disk and the state
//! of the processes.

use std::time::Duration;

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::id::{ClusterId, MemberId, UNKNOWN_CLUSTER};
use etcdsh_base::member::{ClusterMembership, Member};
use etcdsh_base::value::to_value;
use etcdsh_base::wait::sleep;
use etcdsh_client::profile::Profile;
use etcdsh_client::rpc::Cluster;
use etcdsh_host::{DataOwner, HostProcessState, MemberDriver, StoredState};
use futures_util::future::LocalBoxFuture;

use crate::call::context::CallContext;
use crate::hosts::observe_hosts;
use crate::members::{ObserveDepth, observe_members};
use crate::replaced_cluster::attach_rebuild_records;
use crate::state::gather::find_owner;
use crate::view::{ClusterView, HostAccess, HostObservation, MemberFailure, MemberView};

/// The error codes that mean that no member responded.
pub const NO_RESPONSE_CODES: [&str; 7] = [
    codes::FORWARD_FAILED,
    codes::UNREACHABLE,
    codes::DNS,
    codes::TIMEOUT,
    codes::HANDSHAKE_TIMEOUT,
    codes::CONNECT_TIMEOUT,
    codes::CONNECTION_LOST,
];

/// Those of them after which a response may still have come.
pub(crate) const TIMEOUT_CODES: [&str; 3] = [codes::TIMEOUT, codes::HANDSHAKE_TIMEOUT, codes::CONNECT_TIMEOUT];

/// The time after which other members are tried too, while the endpoints in the profile may still respond.
const FAILOVER_DELAY: Duration = Duration::from_secs(2);

/// Returns whether an error means that no member responded.
pub fn is_no_response(error: &Error) -> bool {
    NO_RESPONSE_CODES.contains(&error.code())
}

/// Says what to do if no member responds because a StatefulSet is scaled to zero.
pub fn suggest_replicas(cluster: &Cluster) -> Option<String> {
    let layout = cluster.profile().layout().filter(|layout| layout.replicas == 0)?;
    Some(format!("{}: {}", layout.describe_replicas(), layout.suggest_scaling_back()))
}

/// Lists the errors about containers that Docker does not have, or that are no longer at their endpoints.
pub async fn list_missing_containers(ctx: &CallContext<'_>, profile: &Profile) -> Vec<Error> {
    if profile.list_containers().is_empty() {
        return Vec::new();
    }

    let hosts = MemberDriver::list_in_profile(profile, ctx.caller_dirs()).unwrap_or_default();
    let states = join_all(hosts.iter().map(|host| host.process_state(ctx)));
    let states = tokio::time::timeout(profile.limits.for_request(), states).await.unwrap_or_default();
    states.into_iter().filter_map(Result::err).filter(|error| error.code() == codes::HOST_NOT_FOUND).collect()
}

/// Adds the command that starts stopped members to the help of such an error.
pub async fn advise_start(ctx: &CallContext<'_>, error: Error) -> Error {
    if is_no_response(&error)
        && let Some(advice) = ctx.cluster.as_ref().and_then(|cluster| suggest_replicas(cluster))
    {
        return error.with_help(&advice);
    }

    if is_no_response(&error)
        && let Some(cluster) = &ctx.cluster
        && let Some(missing) = list_missing_containers(ctx, cluster.profile()).await.into_iter().next()
    {
        return error.without_own_help().with_help(&format!("{missing}; {}", missing.help().unwrap_or_default()));
    }

    let has_hosts = ctx.cluster.as_ref().is_some_and(|cluster| cluster.profile().can_control_hosts());
    // After a timeout, the members may well be running.
    let may_be_stopped = is_no_response(&error) && error.code() != codes::TIMEOUT;
    if has_hosts && may_be_stopped && !ctx.hosts.warnings.contains(codes::CHANGE_UNDER_WAY) {
        error.with_help("`health` shows the state of each member, and `cluster recover` brings them back")
    } else {
        error
    }
}

/// Finds the other members before a call, if the endpoints in the profile are unreachable: the members cached by an
/// earlier run, or else those listed on the members' disks. If none responds, the call itself reports the failure of
/// its endpoints.
pub fn find_other_members<'a>(ctx: &'a CallContext<'_>) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let Some(cluster) = &ctx.cluster else { return Ok(()) };
        cluster.remember_in(&ctx.caller_dirs().state);
        attach_rebuild_records(cluster, ctx.caller_dirs());
        if !cluster.known_members().is_empty() {
            return Ok(());
        }

        let cached =
            cluster.remembered_members().filter(|list| !cluster.list_further_endpoints(&list.members).is_empty());
        let hosts = MemberDriver::list_in_profile(cluster.profile(), ctx.caller_dirs());
        let has_more_hosts = hosts.is_ok_and(|hosts| hosts.len() > cluster.seed_endpoints().len());
        if cached.is_none() && !has_more_hosts {
            return Ok(());
        }

        let scout = async {
            sleep(FAILOVER_DELAY).await;
            // The requests of one client share a login, which may be the one that hangs.
            let client = Cluster::new_after_expiry(cluster.profile().clone())?;
            reach_other_member(&ctx.with_cluster(client.into()), cached.as_ref(), has_more_hosts).await
        };
        let problem = tokio::select! {
            biased;
            probed = cluster.probe_seeds() => match probed {
                Err(error) if needs_other_member(&error) => error.to_single_line(),
                _ => return Ok(()),
            },
            reached = Box::pin(scout) => match reached? {
                Some(_) => "no endpoint has responded yet".to_owned(),
                None => return Ok(()),
            },
        };

        if let Some(endpoint) = reach_other_member(ctx, cached.as_ref(), has_more_hosts).await? {
            let message = format!("{problem}; connected through another member at {endpoint} instead");
            ctx.warn(message);
        }
        Ok(())
    })
}

/// A rejected certificate or password is a response, and may come from another cluster.
fn needs_other_member(error: &Error) -> bool {
    is_no_response(error) || matches!(error.code(), codes::NOT_FOR_LEARNERS | codes::NO_LEADER)
}

async fn reach_other_member(
    ctx: &CallContext<'_>,
    cached: Option<&ClusterMembership>,
    has_more_hosts: bool,
) -> Result<Option<Endpoint>> {
    let cluster = ctx.require_cluster()?;
    let mut reached = match cached {
        Some(list) => cluster.reach_through(list.cluster_id, &list.members).await,
        None => None,
    };

    if reached.is_none()
        && has_more_hosts
        && let Some(view) = view_of_hosts(ctx).await?
    {
        let members: Vec<_> = view.members.into_iter().map(|view| view.member).collect();
        reached = cluster.reach_through(view.cluster_id, &members).await;
    }
    Ok(reached)
}

/// Observes a cluster. If no member responds, the view is built from the members' hosts.
///
/// # Errors
/// No member responds, and no host can be read.
pub async fn observe_with_hosts(ctx: &CallContext<'_>, depth: ObserveDepth) -> Result<ClusterView> {
    let error = match observe_members(ctx, depth).await {
        Err(error) if is_no_response(&error) => error,
        observed => return observed,
    };
    let Some(mut view) = read_view(ctx, true).await? else { return Err(error) };

    mark_unseen(&mut view, &error);
    Ok(view)
}

/// Returns the view of the members' hosts, if it proves that a cluster that has failed with this error has no quorum.
///
/// # Errors
/// The given error, if enough voters may be running. They may serve other clients, although none responds to this host.
pub async fn prove_lost_quorum(ctx: &CallContext<'_>, error: Error) -> Result<ClusterView> {
    let Some(mut view) = view_of_hosts(ctx).await? else { return Err(error) };
    mark_unseen(&mut view, &error);

    let may_run = view.voters().filter(|voter| voter.has_failed_with(&[codes::TIMEOUT])).count();
    if has_running_quorum(&view) || may_run >= view.quorum_size() {
        return Err(error);
    }
    Ok(view)
}

/// After a timeout, only its host could show that a member is down.
fn mark_unseen(view: &mut ClusterView, error: &Error) {
    for member in &mut view.members {
        let host = view.hosting.find_host(&member.member.name);
        if TIMEOUT_CODES.contains(&error.code())
            && host.is_none_or(|host| host.view.process == HostProcessState::Unknown)
            && let Some(Err(failure)) = &mut member.status
        {
            failure.code = codes::TIMEOUT;
        }
    }
}

/// If no member responds, adds a row to the error for each member that an earlier run cached.
pub fn add_known_rows<R: serde::Serialize>(
    ctx: &CallContext<'_>,
    error: Error,
    build_row: impl Fn(&ClusterView, &MemberView) -> R,
) -> Error {
    let Some(view) = view_of_earlier_run(ctx, &error) else { return error };
    error.with_rows(to_value(&view.members.iter().map(|member| build_row(&view, member)).collect::<Vec<_>>()).ok())
}

/// Builds a view from the members that an earlier run cached, if the error is that none responds.
pub(crate) fn view_of_earlier_run(ctx: &CallContext<'_>, error: &Error) -> Option<ClusterView> {
    let cluster = ctx.cluster.as_ref()?;
    let list = cluster.remembered_members()?;
    if !is_no_response(error) {
        return None;
    }

    let failure =
        MemberFailure::without_request(error.code(), "no member responds; this member is known from an earlier run");
    let to_failed_view = |member: Member| MemberView {
        status: member.has_started().then(|| Err(failure.clone())),
        ..build_member_view(member, &[], cluster.profile().tls.is_set())
    };
    Some(ClusterView::unconfirmed(list.cluster_id, list.members.into_iter().map(to_failed_view).collect()))
}

/// Builds a view from the members' hosts: the newest member list on their disks, and the state of their processes.
///
/// # Errors
/// The host settings in the profile are invalid.
pub async fn view_of_hosts(ctx: &CallContext<'_>) -> Result<Option<ClusterView>> {
    read_view(ctx, false).await
}

/// Without a member list on any disk, a diagnosis `may_assume` one. A change must not.
pub(crate) async fn read_view(ctx: &CallContext<'_>, may_assume: bool) -> Result<Option<ClusterView>> {
    if let Some(replay) = ctx.replay() {
        return Ok(replay.view_of_hosts());
    }

    let profile = ctx.require_cluster()?.profile();
    let drivers = MemberDriver::list_in_profile(profile, ctx.caller_dirs())?;
    let names: Vec<String> = drivers.iter().map(|host| host.member_name().to_owned()).collect();
    let HostAccess::Drivers(hosts) = observe_hosts(ctx, &names).await? else { return Ok(None) };

    let cached = if may_assume { ctx.require_cluster()?.remembered_members() } else { None };
    let successor = find_successor_on_hosts(ctx.require_cluster()?, &hosts);
    let cluster_id = profile.cluster_id.or(successor).or_else(|| most_common_cluster(&hosts));
    let cluster_id = cluster_id.or(cached.as_ref().map(|list| list.cluster_id)).unwrap_or(UNKNOWN_CLUSTER);

    let has_own_data =
        |host: &HostObservation| matches!(host.view.data, DataOwner::Member { cluster, .. } if cluster == cluster_id);
    let reads =
        drivers.iter().zip(&hosts).filter(|(_, host)| has_own_data(host)).map(|(host, _)| host.read_stored_state(ctx));
    // A start that fails can leave an empty database.
    let stored = join_all(reads).await.into_iter().flatten().filter(|state| !state.members.is_empty());
    let members = match stored.max_by_key(|state| state.applied_index) {
        Some(newest) => name_members(newest, &hosts),
        None if !may_assume || hosts.iter().all(|host| host.view.process == HostProcessState::Unknown) => {
            return Ok(None);
        }
        None => match cached {
            Some(list) if list.cluster_id == cluster_id => list.members,
            _ => assume_members(profile, &hosts),
        },
    };

    let mut members: Vec<_> =
        members.into_iter().map(|member| build_member_view(member, &hosts, profile.tls.is_set())).collect();
    join_all(members.iter_mut().map(|member| mark_crash_loop(ctx, &drivers, member))).await;
    Ok(Some(ClusterView { hosting: HostAccess::Drivers(hosts), ..ClusterView::unconfirmed(cluster_id, members) }))
}

/// Returns a member for each host, and the others in the settings of a discovered etcd. One without a WAL has its
/// position as its ID.
fn assume_members(profile: &Profile, hosts: &[HostObservation]) -> Vec<Member> {
    let assume = |(number, host): (u64, &HostObservation)| Member {
        id: if let DataOwner::Member { member, .. } = host.view.data { member } else { MemberId(number) },
        name: host.view.name.clone(),
        peer_urls: host.peer_urls.clone().unwrap_or_default(),
        client_urls: Vec::new(),
        is_learner: false,
    };
    let mut members: Vec<_> = (1..).zip(hosts).map(assume).collect();

    for initial in profile.read_only_hosts.iter().flat_map(|hosts| &hosts.initial_members) {
        match members.iter_mut().find(|member| member.name == initial.name) {
            Some(member) => *member = Member { id: member.id, ..initial.clone() },
            None => members.push(Member { id: MemberId(members.len() as u64 + 1), ..initial.clone() }),
        }
    }
    members
}

/// An installed manifest, or a unit between two starts, counts as running. Without a process, its member is down and
/// not unresponsive.
async fn mark_crash_loop(ctx: &CallContext<'_>, drivers: &[MemberDriver], member: &mut MemberView) {
    if member.has_failed_with(&[codes::TIMEOUT])
        && let Some(host) = drivers.iter().find(|host| host.member_name() == member.member.name)
        && let Ok(None) = host.process_id(ctx).await
    {
        let message = format!("{} should be running, but has no process", host.describe_driver());
        member.status = Some(Err(MemberFailure::without_request(codes::UNREACHABLE, &message)));
    }
}

/// Returns whether enough voters run for a quorum. They may serve other clients, although none responds to this host.
pub fn has_running_quorum(view: &ClusterView) -> bool {
    view.voters()
        .filter(|member| is_process_running(view, member) && !member.has_failed_with(&[codes::UNREACHABLE]))
        .count()
        >= view.quorum_size()
}

/// Returns whether a member's process runs, according to its host.
pub fn is_process_running(view: &ClusterView, member: &MemberView) -> bool {
    view.hosting.find_host(&member.member.name).is_some_and(|host| host.view.process == HostProcessState::Running)
}

/// Returns the cluster of most data directories; none if two clusters are equally common.
fn most_common_cluster(hosts: &[HostObservation]) -> Option<ClusterId> {
    let clusters = || {
        hosts.iter().filter_map(|host| match host.view.data {
            DataOwner::Member { cluster, .. } => Some(cluster),
            DataOwner::None | DataOwner::Unknown(_) => None,
        })
    };
    let count = |id: ClusterId| clusters().filter(|cluster| *cluster == id).count();
    let most = clusters().max_by_key(|id| count(*id))?;
    clusters().all(|id| id == most || count(id) < count(most)).then_some(most)
}

/// Finds a cluster on the hosts that has replaced another one there. The lost members may be the majority.
fn find_successor_on_hosts(cluster: &Cluster, hosts: &[HostObservation]) -> Option<ClusterId> {
    let on_disks: Vec<_> = hosts.iter().filter_map(find_owner).map(|owner| owner.cluster).collect();
    on_disks.iter().filter_map(|id| cluster.find_successor(*id, None)).find(|new| on_disks.contains(new))
}

/// Returns the stored members. Older versions do not store the name of an added member, so the host with its data
/// provides it.
fn name_members(stored: StoredState, hosts: &[HostObservation]) -> Vec<Member> {
    let find_name = |member: &Member| {
        let has_own_data =
            |host: &&HostObservation| matches!(host.view.data, DataOwner::Member { member: id, .. } if id == member.id);
        hosts.iter().find(has_own_data).map(|host| host.view.name.clone()).unwrap_or_default()
    };
    let members = stored.members.into_iter();
    members
        .map(|member| if member.has_started() { member } else { Member { name: find_name(&member), ..member } })
        .collect()
}

pub(crate) fn build_member_view(member: Member, hosts: &[HostObservation], is_tls: bool) -> MemberView {
    let host = hosts.iter().find(|host| host.view.name == member.name);
    let (code, message) = match host.map(|host| (host.view.process, &host.view.data, &host.about)) {
        Some((HostProcessState::Stopped, DataOwner::None, about)) => {
            (codes::UNREACHABLE, format!("its process is stopped, and it has no data ({about})"))
        }
        Some((HostProcessState::Stopped, _, about)) => {
            (codes::UNREACHABLE, format!("its process is stopped ({about})"))
        }
        Some((HostProcessState::Running, _, about)) => {
            (codes::TIMEOUT, format!("its process is running ({about}) but does not respond"))
        }
        Some((HostProcessState::Unknown, data, about)) => {
            let why = if let DataOwner::Unknown(why) = data { format!(": {why}") } else { String::new() };
            (
                codes::UNREACHABLE,
                format!(
                    "the member does not respond, and the cause could not be determined on its host ({about}){why}"
                ),
            )
        }
        None => (codes::UNREACHABLE, "the member does not respond".to_owned()),
    };

    let endpoint = member.client_urls.iter().find_map(|url| Endpoint::parse(url, is_tls).ok());
    let status = (member.has_started() || host.is_some()).then(|| Err(MemberFailure::without_request(code, &message)));
    MemberView { endpoint, status, ..MemberView::unasked(member) }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::id::Revision;
    use etcdsh_host::HostView;

    use super::*;

    fn host(name: &str, process: HostProcessState, data: DataOwner) -> HostObservation {
        let view = HostView { name: name.to_owned(), process, data, configured_name: None };
        HostObservation {
            view,
            peer_urls: None,
            about: format!("the unit of {name}"),
            joins_by_wal: false,
            lacks_etcd: false,
        }
    }

    fn data(member: u64, cluster: u64) -> DataOwner {
        DataOwner::Member { member: MemberId(member), cluster: ClusterId(cluster) }
    }

    #[test]
    fn cluster_is_the_one_of_most_data_dirs() {
        let choose_cluster = |clusters: &[u64]| {
            let hosts =
                clusters.iter().zip(1..).map(|(cluster, id)| host("a", HostProcessState::Stopped, data(id, *cluster)));
            most_common_cluster(
                &hosts.chain([host("b", HostProcessState::Stopped, DataOwner::None)]).collect::<Vec<_>>(),
            )
        };
        assert_eq!(
            [choose_cluster(&[7, 8, 7]), choose_cluster(&[7]), choose_cluster(&[7, 8]), choose_cluster(&[])],
            [Some(ClusterId(7)), Some(ClusterId(7)), None, None]
        );
    }

    #[test]
    fn member_state_comes_from_its_host() {
        let member = |id, name: &str| Member {
            id: MemberId(id),
            name: name.to_owned(),
            peer_urls: Vec::new(),
            client_urls: vec!["http://10.0.0.1:2379".to_owned()],
            is_learner: false,
        };
        let seen = [
            host("a", HostProcessState::Stopped, data(1, 7)),
            host("b", HostProcessState::Running, data(2, 7)),
            host("c", HostProcessState::Unknown, DataOwner::Unknown("no route".to_owned())),
        ];
        let members = vec![member(1, ""), member(2, "b"), member(3, "c"), member(4, "d")];
        let stored =
            StoredState { revision: Revision(1), applied_index: 1, auth_revision: None, members, removed: Vec::new() };
        let views = name_members(stored, &seen).into_iter().map(|member| build_member_view(member, &seen, false));
        let codes: Vec<_> = views.map(|view| (view.member.name.clone(), view.first_failure().unwrap().code)).collect();
        let expected = [("a", "unreachable"), ("b", "timeout"), ("c", "unreachable"), ("d", "unreachable")];
        assert_eq!(codes, expected.map(|(name, code)| (name.to_owned(), code)));
    }
}
