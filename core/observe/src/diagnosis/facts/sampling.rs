//! Takes two samples of all members in parallel. An unresponsive member delays only the first one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::Result;
use etcdsh_base::event::OperationEvent;
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::units::UtcTimestamp;
use etcdsh_base::wait::sleep_cancellable;
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::{Cluster, ReadConsistency};
use futures_util::future::{join, join_all};

use super::gather::{ask_auth, read_flags};
use super::hosts::{add_host_facts, add_process_facts, ask_hosts_of_unreached, read_host};
use super::metrics_source::{MetricsSource, has_own_metrics};
use super::ports::{client_port, read_peer_port, read_port};
use super::{BackupFacts, ClusterFacts, MemberFacts, certificates, forwarding, supervisors};
use crate::call::context::CallContext;
use crate::diagnosis::samples::{ClusterCounters, read_doctor_samples};
use crate::revision_samples::{find_last_sample, list_terms};
use crate::unreachable_cluster::observe_with_hosts;
use crate::view::{ClusterView, MemberFailure, MemberVerdict, MemberView};
use crate::{ObserveDepth, observe_cluster};

/// Time limit of the second sample. A member that does not respond by then is known from the first one.
const SECOND_SAMPLE_TIMEOUT: DefaultLimit = DefaultLimit::from_millis(500);

/// Gathers all facts. The backups are read between the two samples, so that none is newer than the second.
///
/// # Errors
/// No member responds, or the call was interrupted.
pub async fn sample_cluster(
    ctx: &CallContext<'_>,
    sample: Duration,
    read_backups: impl AsyncFnOnce(&ClusterView) -> BackupFacts,
    diagnose: impl AsyncFnOnce(&mut ClusterView) -> Result<()>,
) -> Result<ClusterFacts> {
    let start = Instant::now();
    let cluster = ctx.require_cluster()?;
    let seeds = join_all(cluster.seed_endpoints().iter().map(|endpoint| ask_seed(cluster, endpoint)));
    let (view, seeds) = join(observe_with_hosts(ctx, ObserveDepth::Reads), seeds).await;
    let mut view = view?;
    ask_hosts_of_unreached(ctx, &mut view).await?;

    let backups = read_backups(&view).await;
    let last_seen_revision = find_last_sample(ctx.caller_dirs(), view.cluster_id);

    // The diagnosis runs during the first sample, which borrows the view. So it works on a copy.
    let first_metrics = Instant::now();
    let firsts = join_all(view.members.iter().map(|member| take_first_sample(ctx, cluster, &view, member)));
    let mut diagnosed = view.clone();
    let ((mut samplings, is_auth_enabled), added) =
        join(join(firsts, ask_auth(cluster, &view)), diagnose(&mut diagnosed)).await;
    added?;
    view.diagnosis = diagnosed.diagnosis;
    view.diagnosis_failure = diagnosed.diagnosis_failure;

    let what = "the second sample is due".to_owned();
    let status = "members are sampled twice to rule out transient problems".to_owned();
    ctx.send_event(&OperationEvent::Waiting { what, status, elapsed: start.elapsed().into() });
    sleep_cancellable(ctx, (start + sample).saturating_duration_since(Instant::now())).await?;

    let second = Arc::new(cluster.with_timeout(cluster.limits().explicit_or(SECOND_SAMPLE_TIMEOUT)));
    let window = first_metrics.elapsed();
    let again = join_all(view.members.iter().zip(&mut samplings).map(async |(member, sampling)| {
        take_second_sample(ctx, &second, member, sampling).await;
        // A member that hangs delays both this probe and the second sample, so they run concurrently.
        sampling.facts.peer_port = read_peer_port(cluster, &view, member, &sampling.facts).await;
    }));
    let forwarded = Box::pin(forwarding::list_one_way_followers(cluster, &view));
    let (later, _, one_way_followers) =
        futures_util::join!(observe_cluster(&second, ObserveDepth::Reads), again, forwarded);
    let later = later.ok().filter(|later| later.cluster_id == view.cluster_id);

    let profile = cluster.profile();
    let now = UtcTimestamp::now();
    let newest = later.as_ref().unwrap_or(&view);
    Ok(ClusterFacts {
        window,
        members: samplings.into_iter().map(|sampling| sampling.facts).collect(),
        now,
        is_auth_enabled,
        earlier_runs: read_doctor_samples(ctx.caller_dirs(), view.cluster_id, newest_counters(newest, now)),
        own_elections: Vec::new(),
        terms: list_terms(ctx.caller_dirs(), newest),
        one_way_followers,
        backups,
        last_seen_revision,
        leftovers: Box::pin(etcdsh_host::list_leftovers(ctx, profile)).await.unwrap_or_default(),
        endpoints: seeds.into_iter().map(|(endpoint, answer)| (endpoint, find_seed_failure(&view, answer))).collect(),
        later,
        ..ClusterFacts::from_profile(profile, &view)
    })
}

/// Asks a configured endpoint for its cluster ID.
async fn ask_seed(cluster: &Cluster, endpoint: &Endpoint) -> (Endpoint, Result<ClusterId>) {
    let ask = async { Ok(cluster.node(endpoint)?.list_unchecked_members(cluster.call_deadline()).await?.cluster_id) };
    (endpoint.clone(), ask.await)
}

fn find_seed_failure(view: &ClusterView, answer: Result<ClusterId>) -> Option<MemberFailure> {
    match answer {
        Ok(id) if id == view.cluster_id => None,
        Ok(id) => Some(MemberFailure::without_request(
            codes::CLUSTER_MISMATCH,
            &format!("the endpoint belongs to another cluster, {id}"),
        )),
        Err(error) => Some(error.into()),
    }
}

/// Returns the time, and the newest revision and term of any member.
fn newest_counters(view: &ClusterView, now: UtcTimestamp) -> ClusterCounters {
    ClusterCounters {
        time: now.0,
        revision: view.newest_revision().map_or(0, |revision| revision.0),
        term: view.statuses().map(|status| status.raft_term).max().unwrap_or(0),
    }
}

/// The state of a member between the two samples.
struct MemberSampling {
    facts: MemberFacts,
    /// Set if its metrics were read.
    source: Option<MetricsSource>,
}

async fn take_first_sample(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    member: &MemberView,
) -> MemberSampling {
    // A member that hangs has already timed out once.
    let is_asked = matches!(view.assess_member(member), MemberVerdict::Healthy | MemberVerdict::Degraded);
    let port = read_port(cluster, if is_asked { client_port(cluster, member) } else { None });
    let host = read_host(ctx, cluster, view, member);
    let supervisor = supervisors::read_supervisor(ctx, view, member);
    let tls = certificates::read_tls_files(ctx, view, member);
    let (client_port, host, supervisor, tls, sampling) =
        futures_util::join!(port, host, supervisor, tls, start_sampling(ctx, cluster, member));

    let MemberSampling { mut facts, source } = sampling;
    facts.tls = tls;
    facts.supervisor = supervisor;
    facts.client_port = client_port;
    facts.has_metrics_address = has_own_metrics(cluster, member);
    add_host_facts(&mut facts, host);
    if !matches!(facts.machine, Some(Err(_))) {
        add_process_facts(ctx, view, member, &mut facts).await;
    }
    MemberSampling { facts, source }
}

/// Reads what a member reports about itself: its metrics, its flags and its member list.
async fn start_sampling(ctx: &CallContext<'_>, cluster: &Arc<Cluster>, member: &MemberView) -> MemberSampling {
    let mut facts = MemberFacts::unknown(member.member.id, "the member does not respond");
    if member.known_status().is_none() && !has_own_metrics(cluster, member) {
        return MemberSampling { facts, source: None };
    }

    let (opened, settings, list) = futures_util::join!(
        MetricsSource::open(ctx, member, cluster.limits().for_request()),
        read_flags(cluster, member),
        read_list(cluster, member),
    );

    let mut source = None;
    let metrics = match opened {
        Ok((found, reading)) => {
            source = Some(found);
            facts.clock_offset = reading.clock_offset;
            Ok(reading.metrics)
        }
        Err(why) => Err(why),
    };
    facts.metrics = [metrics, Err("no second sample was taken".to_owned())];
    facts.settings = settings;
    facts.lists = [list, None];
    MemberSampling { facts, source }
}

async fn take_second_sample(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    member: &MemberView,
    sampling: &mut MemberSampling,
) {
    let Some(source) = &sampling.source else { return };
    let limit = cluster.limits().explicit_or(SECOND_SAMPLE_TIMEOUT);
    let (metrics, list) = join(source.read(ctx, member, limit), read_list(cluster, member)).await;

    // The offset lies in the ranges of both samples.
    if let Ok(reading) = &metrics
        && let Some((low, high)) = reading.clock_offset
    {
        let (first_low, first_high) = sampling.facts.clock_offset.unwrap_or((low, high));
        sampling.facts.clock_offset = Some((first_low.max(low), first_high.min(high)));
    }

    sampling.facts.metrics[1] = metrics.map(|reading| reading.metrics);
    sampling.facts.lists[1] = list;
}

async fn read_list(cluster: &Arc<Cluster>, member: &MemberView) -> Option<Vec<MemberId>> {
    let node = cluster.node(member.endpoint.as_ref()?).ok()?;
    let list = node.list_members(ReadConsistency::Serializable, cluster.call_deadline()).await.ok()?;
    Some(list.members.iter().map(|member| member.id).collect())
}
