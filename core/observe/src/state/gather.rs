//! Gathers the evidence: it asks all members and hosts at the same time, and reads the disks of the members that do not serve.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{CallInterrupted, Error, Result};
use etcdsh_base::file::StagingDir;
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::member::{ClusterMembership, Member};
use etcdsh_base::version::Version;
use etcdsh_base::wait::{MAX_PAUSE, sleep_cancellable};
use etcdsh_client::profile::Profile;
use etcdsh_client::rpc::{AlarmKind, Cluster};
use etcdsh_host::{CopiedPart, DataOwner, DiskCopy, HostProcessState, MemberDriver};
use etcdsh_storage::format::wal::{RaftLog, WalMetadata};
use futures_util::future::join_all;

use super::compare::{compare_all, drop_replaced_entries, mark_other_histories};
use super::data_copy::{DataCopy, DatabaseFacts};
use super::evidence::{ClusterEvidence, MemberEvidence, ProcessFact, is_tls_failure};
use super::host_endpoints::complete_profile;
use super::member_lists::{choose_member_list, infer_other_owners, list_members_of};
use super::read_copy::read_log;
use super::read_host::read_host;
use super::rebuilds::{find_revision_at_creation, find_successor};
use crate::call::context::CallContext;
use crate::diagnosis::facts::{PeerPort, probe_peer_url};
use crate::hosts::{find_driver, observe_hosts_except};
use crate::members::{ObserveDepth, observe_cluster};
use crate::revision_samples::descends_from;
use crate::unreachable_cluster::{build_member_view, find_other_members, is_no_response};
use crate::view::{ClusterView, HostAccess, HostObservation, MemberVerdict, MemberView, same_urls};

/// The ID of a cluster of which no disk is left.
pub const UNKNOWN_CLUSTER: ClusterId = ClusterId(0);
/// A cluster above this revision was restored, and not bootstrapped.
pub const RAISED_REVISION: i64 = 1_000_000_000;
/// The time for which running members may be electing a leader.
const ELECTION_TIME: Duration = Duration::from_secs(4);
/// The least time that a quick look gives the hosts to respond, and the time for their disks.
const QUICK_TIME: Duration = Duration::from_secs(5);
const QUICK_READ_TIME: Duration = Duration::from_secs(15);

/// How much is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EvidenceDepth {
    /// Small disks, and hashes only if something shows that they differ.
    Quick,
    Full,
}

/// The evidence, with the local copies of the disks that were read.
pub struct GatheredEvidence {
    pub evidence: ClusterEvidence,
    /// A connection that accepts only this cluster.
    pub cluster: Arc<Cluster>,
    /// For each member.
    pub files: Vec<DiskCopy>,
    /// A cluster that may have been bootstrapped by mistake, so that all hosts count as members.
    pub doubted: Option<ClusterId>,
    _staging: Option<StagingDir>,
}

impl GatheredEvidence {
    pub(super) fn with_doubted(self, cluster: ClusterId) -> Self {
        Self { doubted: Some(cluster), ..self }
    }
}

pub(super) fn find_owner(host: &HostObservation) -> Option<WalMetadata> {
    if let DataOwner::Member { member, cluster } = host.view.data {
        Some(WalMetadata { member, cluster })
    } else {
        None
    }
}

pub(super) async fn inspect_hosts(ctx: &CallContext<'_>, except: &[&str]) -> Result<Vec<HostObservation>> {
    let drivers = MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())?;
    let names: Vec<_> = drivers.iter().map(|host| host.member_name().to_owned()).collect();
    let observed = ctx.run_cancellable(observe_hosts_except(ctx, &names, except)).await?;
    Ok(if let HostAccess::Drivers(hosts) = observed { hosts } else { Vec::new() })
}

/// Lists the clusters that were last seen at the endpoints, or have data on the hosts of the profile that respond in time, except some.
///
/// # Errors
/// The call was interrupted.
pub async fn list_other_clusters(ctx: &CallContext<'_>, except: &[&str]) -> Result<Vec<ClusterId>> {
    let cluster = ctx.require_cluster()?;
    let hosts = tokio::time::timeout(QUICK_TIME, inspect_hosts(ctx, except)).await.unwrap_or(Ok(Vec::new()))?;
    let on_disk = hosts.iter().filter_map(find_owner).map(|owner| owner.cluster);
    Ok(on_disk.chain(cluster.remembered_members().map(|list| list.cluster_id)).collect())
}

pub(super) async fn gather_for(
    ctx: &CallContext<'_>,
    id: Option<ClusterId>,
    hosts: &[HostObservation],
    source: Option<&str>,
) -> Result<GatheredEvidence> {
    // Other commands cache the member list under the profile as it is, without this ID.
    let of_profile = ctx.require_cluster()?;
    let cluster = Arc::new(Cluster::new(ctx.run_cancellable(Box::pin(complete_profile(ctx, id, hosts))).await?)?);
    let (ctx, start) = (&ctx.with_cluster(Arc::clone(&cluster)), Instant::now());
    ctx.run_cancellable(find_other_members(ctx)).await?;
    let has_data = |host: &&HostObservation| find_owner(host).map(|owner| owner.cluster) == id;
    let running = hosts.iter().filter(has_data).filter(|host| host.view.process == HostProcessState::Running).count();
    let observed = loop {
        let observed = ctx.run_cancellable(observe_cluster(&cluster, ObserveDepth::Reads)).await;
        let serving = observed.iter().flat_map(|view| &view.members).filter(|member| member.is_serving()).count();
        let is_electing = running * 2 > hosts.len() && serving < running;
        if !is_electing || start.elapsed() > ELECTION_TIME {
            break observed;
        }
        sleep_cancellable(ctx, MAX_PAUSE).await?;
    };
    let may_serve = running * 2 > hosts.iter().filter(has_data).count();
    let view = match observed {
        Err(error)
            if hosts.is_empty() && cluster.remembered_members().is_none() || error.code() == CallInterrupted::CODE =>
        {
            return Err(error);
        }
        // Only a quorum checks a password.
        Err(error) if error.code() == codes::UNAUTHENTICATED && may_serve => return Err(error),
        Err(error)
            if (may_serve && !is_no_response(&error) || error.code() == codes::GRPC_PROXY)
                && let Some(error) = find_endpoint_error(&cluster, may_serve).await =>
        {
            return Err(error);
        }
        Ok(view) if may_serve || hosts.is_empty() => view.require_access()?,
        Ok(view) => view,
        Err(_) => {
            let remembered = cluster.remembered_members().map(|list| list.cluster_id);
            ClusterView::without_members(id.or(remembered).unwrap_or(UNKNOWN_CLUSTER))
        }
    };
    let seen = list_seen_members(of_profile, &view).chain(view.members.iter().map(|it| it.member.clone())).collect();
    let mut gathered = read_evidence(ctx, view, hosts.to_vec(), EvidenceDepth::Full, source).await?;
    gathered.evidence.add_unlisted_members(seen);
    gathered.files.resize_with(gathered.evidence.members.len(), DiskCopy::default);
    Ok(gathered)
}

/// Lists the members that this host has last seen in the cluster of a view.
fn list_seen_members(cluster: &Cluster, view: &ClusterView) -> impl Iterator<Item = Member> + use<> {
    let list = cluster.remembered_members().filter(|list| list.cluster_id == view.cluster_id);
    list.into_iter().flat_map(|list| list.members)
}

/// Finds an error of the endpoints that would hide a quorum: TLS fails at one, or none is a voter. A gRPC proxy also hides the quorum that
/// a recovery brings back. The error of all endpoints together has only one of their codes.
async fn find_endpoint_error(cluster: &Cluster, may_serve: bool) -> Option<Error> {
    let answers = ask_endpoints(cluster, std::iter::empty()).await;
    let is_no_voter =
        |code| code == codes::GRPC_PROXY || may_serve && [codes::NOT_ETCD, codes::NOT_FOR_LEARNERS].contains(&code);
    let has_no_voter = answers.iter().all(|(_, answer)| answer.as_ref().is_err_and(|error| is_no_voter(error.code())));
    let mut errors = answers.into_iter().filter_map(|(_, answer)| answer.err());
    errors.find(|error| has_no_voter || may_serve && is_tls_failure(error.code()))
}

/// Asks each endpoint of the profile for its cluster, except those of some members.
pub async fn ask_endpoints(
    cluster: &Cluster,
    except: impl Iterator<Item = &MemberView>,
) -> Vec<(String, Result<ClusterMembership>)> {
    let except: Vec<_> = except.filter_map(|member| member.endpoint.as_ref()).collect();
    let others = cluster.profile().endpoints.iter().filter(|url| !except.contains(url));
    let ask = async |url| cluster.node(url)?.list_unchecked_members(cluster.call_deadline()).await;
    join_all(others.map(async |url| (url.to_string(), ask(url).await))).await
}

/// Gathers the evidence about an observed cluster; none if that takes longer than a call may. Nothing is read if all members serve.
pub async fn gather_quickly(ctx: &CallContext<'_>, view: &ClusterView) -> Option<ClusterEvidence> {
    let profile = ctx.cluster.as_ref()?.profile();
    // A member that has started a cluster of its own lists only itself.
    let is_alone = view.members.len() == 1
        && MemberDriver::list_in_profile(profile, ctx.caller_dirs()).is_ok_and(|hosts| hosts.len() > 2);
    let is_fine = view.members.iter().all(|member| member.is_serving() || view.is_not_reached(member))
        && !may_differ(view)
        && !is_alone;
    // ssh would hang on a host that is powered off.
    let off = view.members.iter().filter(|member| view.is_host_unresponsive(member));
    let off: Vec<_> = off.map(|member| member.member.name.as_str()).collect();
    let hosts = match is_fine {
        true => Vec::new(),
        false => tokio::time::timeout(profile.timeout.max(QUICK_TIME), inspect_hosts(ctx, &off)).await.ok()?.ok()?,
    };
    let read = Box::pin(read_evidence(ctx, view.clone(), hosts, EvidenceDepth::Quick, None));
    // A check must work with a state directory that is full or read-only.
    let mut evidence = tokio::time::timeout(profile.timeout.max(QUICK_READ_TIME), read).await.ok()?.ok()?.evidence;
    evidence.add_unlisted_members(list_seen_members(ctx.cluster.as_ref()?, view).collect());
    Some(evidence)
}

/// Gathers all evidence about an observed cluster.
///
/// # Errors
/// The state directory cannot hold the copies of the disks, or the call was interrupted.
pub async fn gather_about(ctx: &CallContext<'_>, view: &ClusterView) -> Result<ClusterEvidence> {
    let hosts = inspect_hosts(ctx, &[]).await?;
    Ok(Box::pin(read_evidence(ctx, view.clone(), hosts, EvidenceDepth::Full, None)).await?.evidence)
}

/// Observes a cluster with a short time limit, once the observation of a call is overdue. Returns none if the profile has no hosts.
pub async fn observe_briefly(ctx: &CallContext<'_>) -> Option<ClusterView> {
    let profile = ctx.cluster.as_ref()?.profile();
    profile.hosts.as_ref().filter(|_| ctx.replay().is_none())?;
    let timeout = profile.timeout.min(profile.connect_timeout) / 4;
    sleep_cancellable(ctx, timeout).await.ok()?;
    // Only a connection that times out before its call shows that a host is powered off.
    let cluster = Cluster::new(Profile { timeout, connect_timeout: timeout / 2, ..profile.clone() }).ok()?;
    observe_cluster(&Arc::new(cluster), ObserveDepth::Reads).await.ok()
}

/// Returns true if two observations lead to the same evidence.
pub fn has_same_faults(one: &ClusterView, other: &ClusterView) -> bool {
    let describe = |view: &ClusterView| {
        let members = view
            .members
            .iter()
            .map(|it| (it.member.clone(), view.assess_member(it), it.is_serving(), view.is_host_unresponsive(it)));
        (view.cluster_id, view.confirmed, view.alarms.clone(), may_differ(view), members.collect::<Vec<_>>())
    };
    describe(one) == describe(other)
}

fn may_differ(view: &ClusterView) -> bool {
    view.inputs.comparison.is_some() || view.alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt)
}

/// Returns true if a member serves under the leader that most serving members follow. One that has made itself a cluster has its own.
fn is_in_quorum(view: &ClusterView, member: &MemberView) -> bool {
    let find_leader = |it: &MemberView| it.known_status().filter(|_| it.is_serving()).and_then(|status| status.leader);
    let count = |of: &MemberView| view.members.iter().filter(|it| find_leader(it) == find_leader(of)).count();
    let most = view.members.iter().filter(|it| it.is_serving()).map(count).max();
    view.accepts_writes() && member.is_serving() && Some(count(member)) == most
}

/// Finds the member of a host: by its name, by its data, or by its peer URLs.
fn find_member<'v>(members: &'v [MemberView], host: &HostObservation) -> Option<&'v MemberView> {
    let unnamed = || members.iter().filter(|it| !it.member.has_started());
    let has_data = |it: &&MemberView| find_owner(host).is_some_and(|owner| owner.member == it.member.id);
    let has_urls = |it: &&MemberView| host.has_peer_urls(&it.member);
    let named = members.iter().filter(|it| it.member.name == host.view.name);
    let by_name = named.max_by_key(|it| (has_urls(it), has_data(it)));
    by_name.or_else(|| unnamed().find(has_data)).or_else(|| unnamed().find(has_urls))
}

/// Gives members the names of the hosts with their peer URLs, if the list has no name for those hosts. Without a quorum, no restart could
/// correct a name. Beside one, it would lead to a replacement, in which a wrong `--name` can take the identity of another member.
fn rename_by_peer_urls(view: &mut ClusterView, hosts: &[HostObservation]) {
    for host in hosts.iter().filter(|host| find_member(&view.members, host).is_none()).collect::<Vec<_>>() {
        let has_data = |it: &Member| find_owner(host).is_some_and(|owner| owner.member == it.id);
        let has_own_host = |it: &Member| hosts.iter().any(|other| other.view.name == it.name);
        let is_misnamed = |it: &Member| view.shares_name(it) || has_data(it) && !has_own_host(it);
        let at = view.members.iter().position(|it| host.has_peer_urls(&it.member) && is_misnamed(&it.member));
        if let Some(own) = at.and_then(|at| view.members.get_mut(at)) {
            own.member.name.clone_from(&host.view.name);
        }
    }
}

pub(super) async fn read_evidence(
    ctx: &CallContext<'_>,
    mut view: ClusterView,
    mut hosts: Vec<HostObservation>,
    depth: EvidenceDepth,
    source: Option<&str>,
) -> Result<GatheredEvidence> {
    let staging =
        (!hosts.is_empty()).then(|| StagingDir::create_beside(&ctx.caller_dirs().state.join("stored"))).transpose()?;
    let directory = |at: usize| staging.as_ref().map(|staging| staging.path().join(at.to_string())).unwrap_or_default();
    join_all(hosts.iter_mut().map(|host| add_peer_urls(ctx, &view, host))).await;
    let read = hosts.iter().enumerate().map(async |(at, host)| {
        let member = find_member(&view.members, host);
        match member.filter(|member| is_in_quorum(&view, member)) {
            Some(member) => Ok((describe_serving(host, member), DiskCopy::default())),
            None => read_host(ctx, host, member, (depth, &directory(at))).await,
        }
    });
    let (mut members, mut files): (Vec<_>, Vec<_>) = join_all(read).await.into_iter().collect::<Result<_>>()?;
    infer_other_owners(&mut members, &view);
    if !view.confirmed {
        view = list_stored_members(ctx, view, (&members, &hosts), source)?;
        join_all(hosts.iter_mut().map(|host| add_peer_urls(ctx, &view, host))).await;
        rename_by_peer_urls(&mut view, &hosts);
    }
    view.hosting = if hosts.is_empty() { HostAccess::None } else { HostAccess::Drivers(hosts.clone()) };
    for (member, host) in members.iter_mut().zip(&hosts) {
        member.view = find_member(&view.members, host).cloned();
        // Without a record of the rebuild, a host that was left out still lists the others as its peers.
        let is_peer = |old: &Member| view.members.iter().any(|it| same_urls(&it.member.peer_urls, &old.peer_urls));
        let was_left_out =
            member.view.is_none() && member.copy().is_some_and(|it| list_members_of(it).iter().any(is_peer));
        member.is_superseded = member.find_other_cluster(view.cluster_id).is_some_and(|old| {
            let is_given_up =
                find_successor(ctx.caller_dirs(), old).is_some_and(|(new, _)| new.cluster == view.cluster_id);
            was_left_out || is_given_up || descends_from(ctx.caller_dirs(), view.cluster_id, old)
        });
        member.peer_urls = member.view.as_ref().map_or(&member.peer_urls, |view| &view.member.peer_urls).clone();
    }
    let has_host = |it: &MemberView| {
        members.iter().any(|known| known.view.as_ref().is_some_and(|own| own.member.id == it.member.id))
    };
    let others = view.members.iter().filter(|member| !has_host(member));
    members.extend(join_all(others.map(|member| describe_without_host(ctx, &view, member, depth))).await);
    files.resize_with(members.len(), DiskCopy::default);
    let first_revision = find_revision_at_creation(ctx.caller_dirs(), view.cluster_id);
    let mut evidence = ClusterEvidence { view, members, comparisons: BTreeMap::new(), first_revision };
    evidence.mark_own_quorums();
    let databases: Vec<_> = files.iter().map(|copy| copy.database.clone()).collect();
    if depth == EvidenceDepth::Full || may_differ(&evidence.view) || databases.iter().any(Option::is_some) {
        evidence.comparisons = ctx.run_cancellable(compare_all(ctx, &evidence, &databases, depth)).await?;
    }
    mark_other_histories(ctx, &mut evidence, &databases).await;
    // The logs of serving members are read last, so that they have whatever another disk had.
    let has_other_copy = evidence.members.iter().any(|member| !member.is_serving && member.copy().is_some());
    if depth == EvidenceDepth::Full || has_other_copy || evidence.comparisons.values().any(|is_same| !is_same) {
        let serving =
            evidence.members.iter_mut().enumerate().filter(|(_, member)| member.is_serving && member.has_host);
        join_all(serving.map(async |(at, member)| add_serving_log(ctx, member, &directory(at)).await)).await;
    }
    evidence.commit_writes_of_two_sides();
    drop_replaced_entries(ctx, &mut evidence, &files).await;
    evidence.mark_restored_histories();
    ctx.check_cancelled()?;
    Ok(GatheredEvidence {
        evidence,
        cluster: Arc::clone(ctx.require_cluster()?),
        files,
        doubted: None,
        _staging: staging,
    })
}

/// Reads the peer URLs of a host from its settings, if its name does not tell them.
async fn add_peer_urls(ctx: &CallContext<'_>, view: &ClusterView, host: &mut HostObservation) {
    if host.peer_urls.is_none()
        && host.view.process != HostProcessState::Unknown
        && find_member(&view.members, host).is_none_or(|it| view.shares_name(&it.member))
        && let Ok(Some(driver)) = find_driver(ctx, &host.view.name)
    {
        host.peer_urls = driver.read_peer_urls(ctx).await;
    }
}

/// Describes the data of a serving member by its status.
fn describe_status(member: &MemberView) -> Result<Option<DataCopy>, String> {
    let status = member.known_status().filter(|status| !status.is_bare()).ok_or("the user may not read its status")?;
    let (term, index) = (status.raft_term.unsigned_abs(), status.raft_index.unsigned_abs());
    let database = DatabaseFacts {
        revision: status.revision,
        compacted: None,
        applied: index,
        term: None,
        keys: None,
        // Only its log can show that it has no users and leases either.
        is_unused: false,
        members: Vec::new(),
        has_removed: false,
        version: Version::parse(&status.version),
    };
    let log = RaftLog { start: index, last_term: term, commit: index, ..RaftLog::default() };
    Ok(Some(DataCopy::new(Ok(database), log)))
}

fn describe_serving(host: &HostObservation, member: &MemberView) -> MemberEvidence {
    let status = member.known_status();
    MemberEvidence {
        has_host: true,
        is_serving: true,
        process: ProcessFact::Running,
        owner: status.map(|status| WalMetadata { member: status.member_id, cluster: status.cluster_id }),
        disk: describe_status(member),
        ..MemberEvidence::without_host(host.view.name.clone(), Some(member))
    }
}

async fn describe_without_host(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    member: &MemberView,
    depth: EvidenceDepth,
) -> MemberEvidence {
    // `--lost` and `--source` must mean one member.
    let name =
        if view.shares_name(&member.member) { member.member.id.to_string() } else { member.member.command_name() };
    let known = MemberEvidence::without_host(name, Some(member));
    match is_in_quorum(view, member) {
        true => MemberEvidence { is_serving: true, disk: describe_status(member), ..known },
        false if view.is_not_reached(member) => known,
        // A member that hangs would cost a check another timeout.
        false if depth == EvidenceDepth::Quick && view.assess_member(member) == MemberVerdict::Unresponsive => known,
        false => MemberEvidence { peer_port: probe_peer(ctx, &known.peer_urls).await, ..known },
    }
}

pub async fn probe_peer(ctx: &CallContext<'_>, urls: &[String]) -> Option<Result<(), String>> {
    let url = Endpoint::parse(urls.first()?, false).ok()?;
    Some(match probe_peer_url(ctx.require_cluster().ok()?, &url, true).await {
        PeerPort::Failed(failure) => Err(failure.message),
        PeerPort::OtherScheme(actual) => Err(format!("{url} accepts connections only as {actual}")),
        _ => Ok(()),
    })
}

async fn add_serving_log(ctx: &CallContext<'_>, member: &mut MemberEvidence, directory: &Path) {
    let read = async {
        let copy = find_driver(ctx, &member.name).ok()??.copy_disk(ctx, CopiedPart::LogEnd, directory).await.ok()?;
        read_log(copy.wal).await.ok().filter(|log| log.problem.is_none() && log.owner == member.owner)
    };
    if let Some(log) = read.await
        && let Ok(Some(DataCopy { database: Ok(database), log: own, .. })) = &mut member.disk
        && (log.start..=log.last_index()).contains(&database.applied)
    {
        database.is_unused = database.revision.0 <= 1 && log.start == 0;
        *own = log;
    }
}

/// Replaces a member list that no quorum has confirmed by the newest one on a disk. Without any, the hosts are the members.
fn list_stored_members(
    ctx: &CallContext<'_>,
    view: ClusterView,
    (read, hosts): (&[MemberEvidence], &[HostObservation]),
    source: Option<&str>,
) -> Result<ClusterView> {
    let cluster = ctx.require_cluster()?;
    let remembered: Vec<_> = list_seen_members(cluster, &view).collect();
    let is_left_out = |host: &HostObservation| {
        let owner = read.iter().find(|it| it.name == host.view.name).and_then(|it| it.owner);
        let successor = owner.and_then(|owner| find_successor(ctx.caller_dirs(), owner.cluster));
        successor.is_some_and(|(new, _)| new.cluster == view.cluster_id && !new.members.contains(&host.view.name))
    };
    let of_hosts = (1..).zip(hosts).filter(|(_, host)| !is_left_out(host)).map(|(number, host)| Member {
        id: find_owner(host).map_or(MemberId(number), |owner| owner.member),
        name: host.view.name.clone(),
        peer_urls: host.peer_urls.clone().unwrap_or_default(),
        client_urls: Vec::new(),
        is_learner: false,
    });
    let members = match choose_member_list(read, view.cluster_id, source) {
        Some(members) => members,
        None if !view.members.is_empty() => return Ok(view),
        None if remembered.is_empty() => of_hosts.collect(),
        None => remembered,
    };
    let build = |mut member: Member| {
        // Older versions do not store the name of an added member.
        let has_own_data = |host: &&HostObservation| find_owner(host).is_some_and(|owner| owner.member == member.id);
        if let Some(host) = hosts.iter().find(has_own_data).filter(|_| !member.has_started()) {
            member.name.clone_from(&host.view.name);
        }
        view.get(member.id).cloned().unwrap_or_else(|| build_member_view(member, hosts, cluster.profile().tls.is_set()))
    };
    Ok(ClusterView {
        inputs: view.inputs.clone(),
        ..ClusterView::unconfirmed(view.cluster_id, members.into_iter().map(build).collect())
    })
}
