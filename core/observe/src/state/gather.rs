//! Finds and observes the cluster that a check or a recovery is about, and has its facts read.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{CallInterrupted, Error, ErrorInfo, Result};
use etcdsh_base::file::StagingDir;
use etcdsh_base::id::{ClusterId, UNKNOWN_CLUSTER};
use etcdsh_base::member::ClusterMembership;
use etcdsh_base::units::ElapsedTime;
use etcdsh_base::wait::{MAX_PAUSE, sleep_cancellable};
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::{AlarmKind, Cluster};
use etcdsh_host::{DataOwner, DiskCopy, HostProcessState, MemberDriver};
use etcdsh_storage::format::wal::WalMetadata;

use super::cluster_choice::{JoiningMember, choose_cluster, guess_cluster};
use super::compare::find_failed_voter;
use super::evidence::{ClusterEvidence, is_tls_failure};
use super::facts::{ProfileFacts, RecoveryFacts};
use super::host_endpoints::complete_profile;
use super::inference::infer_intended;
use super::read_facts::{FactReader, read_profile_facts};
use super::read_host::QUICK_COPY_TIME;
use super::rebuilds::read_lineage;
use super::small_cluster::has_few_hosts;
use super::states::DataChoice;
use crate::call::context::CallContext;
use crate::diagnosis::facts::{PeerPort, probe_peer_url};
use crate::hash::{MemberHasher, NeededMember};
use crate::hosts::{describe_late_host, describe_unknown_host, observe_host, observe_hosts_within};
use crate::members::{ObserveDepth, observe_cluster};
use crate::unreachable_cluster::{find_other_members, is_no_response};
use crate::view::{ClusterView, HostAccess, HostObservation, MemberView};

/// The time for which running members may be electing a leader.
pub(crate) const ELECTION_TIME: Duration = Duration::from_secs(4);
/// The time that a quick look gives the hosts to respond.
const QUICK_TIME: DefaultLimit = DefaultLimit::from_secs(5);

/// How much is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EvidenceDepth {
    /// Small disks, and hashes only if something shows that they differ.
    Quick,
    Full,
    /// Like `Full`, but stopped members are compared only with the leader if that is enough for their start. The caller
    /// compares all members afterwards.
    BeforeStart,
    /// Like `Full`, but the serving members have just been compared.
    Compared,
    /// Only the hosts, because the cluster rejects the login. The databases of running members are not copied.
    LockedOut,
}

/// The evidence, with the local copies of the disks that were read.
pub struct GatheredEvidence {
    pub facts: RecoveryFacts,
    pub evidence: ClusterEvidence,
    /// A connection that accepts only this cluster.
    pub cluster: Arc<Cluster>,
    /// For each member.
    pub files: Vec<DiskCopy>,
    /// It has the snapshots of the serving members that were compared on this host.
    pub hasher: MemberHasher,
    /// True if the serving members were not compared with each other. No step but a start may rest on such evidence.
    pub is_leader_only: bool,
    /// A message for each host that has not responded in time.
    pub late_hosts: Vec<String>,
    pub(super) _staging: Option<StagingDir>,
}

pub(crate) fn find_owner(host: &HostObservation) -> Option<WalMetadata> {
    if let DataOwner::Member { member, cluster } = host.view.data {
        Some(WalMetadata { member, cluster })
    } else {
        None
    }
}

pub(super) async fn inspect_hosts(
    ctx: &CallContext<'_>,
    except: &[&str],
    limit: Duration,
) -> Result<Vec<HostObservation>> {
    let drivers = MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())?;
    let names: Vec<_> = drivers.iter().map(|host| host.member_name().to_owned()).collect();
    let observed = ctx.run_cancellable(observe_hosts_within(ctx, &names, except, limit)).await?;
    Ok(if let HostAccess::Drivers(hosts) = observed { hosts } else { Vec::new() })
}

/// Lists the clusters that were last seen at the endpoints, or have data on the hosts of the profile that respond in
/// time, except some.
///
/// # Errors
/// The call was interrupted.
pub async fn list_other_clusters(ctx: &CallContext<'_>, except: &[&str]) -> Result<Vec<ClusterId>> {
    let cluster = ctx.require_cluster()?;
    let hosts = inspect_hosts(ctx, except, cluster.limits().at_least(QUICK_TIME)).await?;
    let on_disk = hosts.iter().filter_map(find_owner).map(|owner| owner.cluster);
    Ok(on_disk.chain(cluster.remembered_members().map(|list| list.cluster_id)).collect())
}

/// Finds out which cluster the hosts have, and gathers all evidence about it. That is the cluster of the source, if
/// there is one. `pinned` is the `cluster_id` that the operator has set. A member has no name until it has started, so
/// the `joining` members tell the peer URLs that the profile lacks.
///
/// # Errors
/// No member responds and the profile has no hosts, the user may not compare the members, a member fails at each
/// comparison, or the call was interrupted.
pub async fn gather_evidence(
    ctx: &CallContext<'_>,
    choice: DataChoice<'_>,
    pinned: Option<ClusterId>,
    joining: &[JoiningMember],
    depth: EvidenceDepth,
) -> Result<GatheredEvidence> {
    let mut failed = Vec::new();
    loop {
        let gathered = Box::pin(gather_once(ctx, choice, pinned, joining, depth)).await?;
        let Some((name, error)) = ctx.run_cancellable(find_failed_voter(&gathered)).await? else { return Ok(gathered) };

        if failed.contains(&name) {
            return Err(error.with_help(&format!(
                "{name} has failed twice while the members were compared. Stop it, keep it from restarting, and run `cluster recover` \
                 again, which then checks its disk"
            )));
        }
        ctx.warn(format!(
            "{name} has stopped responding while the members were compared, so they are diagnosed again; etcd crashes when it hashes a \
             corrupt database"
        ));
        failed.push(name);
    }
}

async fn gather_once(
    ctx: &CallContext<'_>,
    choice: DataChoice<'_>,
    pinned: Option<ClusterId>,
    joining: &[JoiningMember],
    depth: EvidenceDepth,
) -> Result<GatheredEvidence> {
    let mut hosts = inspect_hosts(ctx, &[], Duration::MAX).await?;
    for host in hosts.iter_mut().filter(|host| host.peer_urls.is_none()) {
        host.peer_urls =
            joining.iter().find(|member| member.name == host.view.name).map(|member| member.peer_urls.clone());
    }

    let gather_for = async |id| {
        let cluster = Cluster::new(ctx.run_cancellable(Box::pin(complete_profile(ctx, id, &hosts))).await?)?;
        let connected = ctx.with_cluster(Arc::new(cluster));
        let view = if depth == EvidenceDepth::LockedOut {
            ClusterView::without_members(id.unwrap_or(UNKNOWN_CLUSTER))
        } else {
            Box::pin(observe_after_election(&connected, &hosts)).await?
        };
        // Other commands cache the member list under the profile as it is, without this ID.
        let profile = ProfileFacts { pinned, ..read_profile_facts(ctx, view.cluster_id)? };
        let hasher = MemberHasher::new(NeededMember::UseSnapshot);
        let reader = FactReader { ctx: &connected, depth, source: choice.source, hasher };
        Box::pin(reader.read(view, &hosts, profile)).await
    };

    // The first choice is a guess from the owners of the disks. Their contents may then point to another cluster.
    let preferred = ctx.require_cluster()?.profile().cluster_id;
    let lineage =
        read_lineage(ctx.caller_dirs(), hosts.iter().filter_map(find_owner).map(|owner| owner.cluster).collect());
    let first = guess_cluster(&hosts, &lineage, choice, preferred);
    let mut gathered = gather_for(first).await?;

    let chosen = choose_cluster(&gathered.evidence, choice, preferred);
    if chosen != first {
        drop(gathered);
        gathered = gather_for(chosen).await?;
    }

    gathered.evidence = infer_intended(&gathered.facts, choice.source);
    Ok(gathered)
}

/// Observes the cluster of a connection, and waits a little if its members may be electing a leader.
async fn observe_after_election(ctx: &CallContext<'_>, hosts: &[HostObservation]) -> Result<ClusterView> {
    let cluster = ctx.require_cluster()?;
    let id = cluster.profile().cluster_id;
    let start = Instant::now();
    ctx.run_cancellable(find_other_members(ctx)).await?;

    let has_data = |host: &&HostObservation| find_owner(host).map(|owner| owner.cluster) == id;
    let running = hosts.iter().filter(has_data).filter(|host| host.view.process == HostProcessState::Running).count();
    let mut was_minority = false;
    let observed = loop {
        let observed = ctx.run_cancellable(observe_cluster(cluster, ObserveDepth::Reads)).await;
        let serving = observed.iter().flat_map(|view| &view.members).filter(|member| member.is_serving()).count();
        let is_electing = running * 2 > hosts.len() && serving < running;

        // Only a quorum serves. If a minority does, the others were asked during the election, and such a read can hang.
        let is_minority = serving > 0 && serving * 2 <= hosts.len();
        let has_just_elected = is_minority && !was_minority;
        if !is_electing || (start.elapsed() > ELECTION_TIME && !has_just_elected) {
            break observed;
        }

        was_minority = is_minority;
        sleep_cancellable(ctx, MAX_PAUSE).await?;
    };

    let may_serve = running * 2 > hosts.iter().filter(has_data).count();
    let error = match observed {
        Ok(view) if may_serve || hosts.is_empty() => return view.require_access(),
        Ok(view) => return Ok(view),
        Err(error) => error,
    };

    let knows_no_member = hosts.is_empty() && cluster.remembered_members().is_none();
    if knows_no_member || error.code() == CallInterrupted::CODE {
        return Err(error);
    }
    // Only a quorum checks a password.
    if error.code() == codes::UNAUTHENTICATED && may_serve {
        return Err(error);
    }
    let may_be_rejected = may_serve && !is_no_response(&error);
    let may_hide_quorum = may_be_rejected || error.code() == codes::GRPC_PROXY;
    if may_hide_quorum && let Some(cause) = find_endpoint_error(cluster, may_serve).await {
        return Err(cause);
    }

    let remembered = cluster.remembered_members().map(|list| list.cluster_id);
    Ok(ClusterView::without_members(id.or(remembered).unwrap_or(UNKNOWN_CLUSTER)))
}

/// Finds an error of the endpoints that would hide a quorum: TLS fails at one, or none is a voter. A gRPC proxy also
/// hides the quorum that a recovery brings back. The error of all endpoints together has only one of their codes.
async fn find_endpoint_error(cluster: &Cluster, may_serve: bool) -> Option<Error> {
    let answers = ask_endpoints(cluster, std::iter::empty()).await;
    let is_no_voter = |code: &str| match code {
        codes::GRPC_PROXY => true,
        codes::NOT_ETCD | codes::NOT_FOR_LEARNERS => may_serve,
        _ => false,
    };
    let has_no_voter = answers.iter().all(|(_, answer)| answer.as_ref().is_err_and(|error| is_no_voter(error.code())));

    let mut errors = answers.into_iter().filter_map(|(_, answer)| answer.err());
    if has_no_voter {
        return errors.next();
    }
    errors.find(|error| may_serve && is_tls_failure(error.code()))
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

/// Gathers the evidence about an observed cluster for a check. No host is read if all members serve, and nothing
/// suggests that they are the wrong cluster.
///
/// # Errors
/// The time limit has passed, the members cannot be compared, or the call was interrupted.
pub async fn gather_quickly(ctx: &CallContext<'_>, view: &ClusterView) -> Result<GatheredEvidence> {
    let profile = ctx.require_cluster()?.profile();
    let drivers = MemberDriver::list_in_profile(profile, ctx.caller_dirs()).unwrap_or_default();
    let is_replaced = || {
        !drivers.is_empty()
            && read_lineage(ctx.caller_dirs(), vec![view.cluster_id]).find_successor(view.cluster_id).is_some()
    };
    let is_suspect = has_few_hosts(view, drivers.len()) || is_replaced();
    let all_serve = view.members.iter().all(|member| member.is_serving() || view.is_not_reached(member));

    let host_limit = profile.limits.for_request().max(profile.limits.at_least(QUICK_TIME));
    let inspect = async |driver: &MemberDriver| {
        // ssh would hang on a host that is powered off.
        let is_off = view
            .members
            .iter()
            .any(|member| member.member.name == driver.member_name() && view.is_host_unresponsive(member));
        tokio::time::timeout(host_limit, observe_host(ctx, driver, is_off, Duration::MAX)).await
    };

    let mut hosts = Vec::new();
    let mut late_hosts = Vec::new();
    // A StatefulSet has no spares.
    let has_outsiders = profile.statefulset().is_some() && drivers.len() > view.members.len();
    if is_suspect || has_outsiders || !all_serve || may_differ(view) {
        let inspected = ctx.run_cancellable(async { Ok(join_all(drivers.iter().map(inspect)).await) }).await?;
        for (driver, host) in drivers.iter().zip(inspected) {
            let why = describe_late_host(host_limit);
            if host.is_err() {
                late_hosts
                    .push(format!("{} was not diagnosed: {why}; pass a longer `--timeout`", driver.member_name()));
            }
            hosts.push(host.unwrap_or_else(|_| describe_unknown_host(driver, why)));
        }
    }

    // Without any evidence, a suspect cluster would pass the check. So the check first does without the hosts that do
    // not serve, whose disks take the time, and only then without all.
    let mut gathered = read_quickly(ctx, view, &hosts).await;
    for keeps_serving in [true, false] {
        let Some(why) = gathered.as_ref().err().filter(|_| is_suspect).map(Error::to_single_line) else { break };

        for (driver, host) in drivers.iter().zip(&mut hosts) {
            let name = driver.member_name();
            let serves = view.members.iter().any(|member| member.member.name == name && member.is_serving());
            if host.view.process != HostProcessState::Unknown && !(keeps_serving && serves) {
                late_hosts.push(format!("{name} was not diagnosed: {why}"));
                *host = describe_unknown_host(driver, why.clone());
            }
        }
        gathered = read_quickly(ctx, view, &hosts).await;
    }
    Ok(GatheredEvidence { late_hosts, ..gathered? })
}

/// Reads the facts for a check, within a time limit.
async fn read_quickly(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    hosts: &[HostObservation],
) -> Result<GatheredEvidence> {
    // A disk or a port that takes all of its own time must leave some for the rest.
    let limit = ctx.require_cluster()?.profile().limits.at_least(QUICK_COPY_TIME) * 3 / 2;

    let reader =
        FactReader { ctx, depth: EvidenceDepth::Quick, source: None, hasher: MemberHasher::new(NeededMember::Skip) };
    let read = Box::pin(reader.read(view.clone(), hosts, read_profile_facts(ctx, view.cluster_id)?));
    tokio::time::timeout(limit, read).await.map_err(|_| DiagnosisTimedOut { limit: limit.into() })?
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("reading the hosts and comparing the data timed out after {limit}")]
#[info(code = "timeout", retryable)]
struct DiagnosisTimedOut {
    limit: ElapsedTime,
}

/// Gathers all evidence about an observed cluster.
///
/// # Errors
/// The state directory cannot hold the copies of the disks, or the call was interrupted.
pub async fn gather_about(ctx: &CallContext<'_>, view: &ClusterView, hasher: MemberHasher) -> Result<ClusterEvidence> {
    let hosts = inspect_hosts(ctx, &[], Duration::MAX).await?;
    let reader = FactReader { ctx, depth: EvidenceDepth::Full, source: None, hasher };
    Ok(Box::pin(reader.read(view.clone(), &hosts, read_profile_facts(ctx, view.cluster_id)?)).await?.evidence)
}

/// Observes a cluster with a short time limit, once the observation of a call is overdue. Returns none if the profile
/// has no hosts. The result is a guess, which counts only if that observation confirms it.
pub async fn observe_briefly(ctx: &CallContext<'_>) -> Option<ClusterView> {
    let profile = ctx.cluster.as_ref()?.profile();
    if profile.hosts.is_none() || ctx.replay().is_some() {
        return None;
    }

    let timeout = profile.limits.for_request().min(profile.limits.for_connecting()) / 4;
    sleep_cancellable(ctx, timeout).await.ok()?;

    // Only a connection that times out before its call shows that a host is powered off.
    let cluster = Cluster::new(profile.clone().with_timeout(timeout).with_connect_timeout(timeout / 2)).ok()?;
    observe_cluster(&Arc::new(cluster), ObserveDepth::Reads).await.ok()
}

/// Returns true if two observations lead to the same evidence.
pub fn has_same_faults(one: &ClusterView, other: &ClusterView) -> bool {
    let describe = |view: &ClusterView| {
        let members = view.members.iter().map(|member| {
            (member.member.clone(), view.assess_member(member), member.is_serving(), view.is_host_unresponsive(member))
        });
        (view.cluster_id, view.confirmed, view.alarms.clone(), may_differ(view), members.collect::<Vec<_>>())
    };
    describe(one) == describe(other)
}

pub(super) fn may_differ(view: &ClusterView) -> bool {
    view.inputs.comparison.is_some() || view.alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt)
}

pub async fn probe_peer(ctx: &CallContext<'_>, urls: &[String]) -> Option<Result<(), String>> {
    let url = Endpoint::parse(urls.first()?, false).ok()?;
    Some(match probe_peer_url(ctx.require_cluster().ok()?, &url, true).await {
        PeerPort::Failed(failure) => Err(failure.message),
        PeerPort::OtherScheme(actual) => Err(format!("{url} accepts connections only as {actual}")),
        _ => Ok(()),
    })
}
