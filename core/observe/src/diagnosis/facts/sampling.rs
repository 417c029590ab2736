//! Takes two samples of all members in parallel. An unresponsive member delays only the first one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::Result;
use etcdsh_base::event::OperationEvent;
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::units::UtcTimestamp;
use etcdsh_base::wait::sleep_cancellable;
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::{Cluster, ReadConsistency};
use futures_util::future::join;

use super::gather::{ask_auth, read_flags};
use super::host_load::HostLoadSampling;
use super::hosts::{add_host_facts, add_process_facts, ask_hosts_of_unreached, read_host};
use super::metrics_source::{MetricsSource, has_own_metrics};
use super::ports::{client_port, read_peer_port, read_port};
use super::{BackupFacts, ClusterFacts, Fact, MemberFacts, certificates, forwarding, probes, supervisors};
use crate::call::context::CallContext;
use crate::diagnosis::checks::count_stalls_ever;
use crate::diagnosis::samples::{ClusterCounters, read_doctor_samples};
use crate::revision_samples::{find_last_sample, list_terms};
use crate::unreachable_cluster::observe_with_hosts;
use crate::view::{ClusterView, MemberFailure, MemberVerdict, MemberView};
use crate::write_sample::WriteSample;
use crate::{ObserveDepth, observe_cluster};

/// Time limit of the second sample. A member that does not respond by then is known from the first one.
const SECOND_SAMPLE_TIMEOUT: DefaultLimit = DefaultLimit::from_millis(500);

/// What a sample is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SampleFocus {
    /// All checks. The writes are watched only if the database grows fast.
    Health,
    /// The load. The writes are always watched, and the TLS files of healthy members are not read.
    Load,
}

/// Gathers all facts. The backups are read between the two samples, so that none is newer than the second.
///
/// # Errors
/// No member responds, or the call was interrupted.
pub async fn sample_cluster(
    ctx: &CallContext<'_>,
    sample: Duration,
    focus: SampleFocus,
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
    let firsts = join_all(view.members.iter().map(|member| take_first_sample(ctx, cluster, &view, member, focus)));
    let mut diagnosed = view.clone();
    let ((mut samplings, is_auth_enabled), added) =
        join(join(firsts, ask_auth(cluster, &view)), diagnose(&mut diagnosed)).await;
    added?;
    view.diagnosis = diagnosed.diagnosis;
    view.diagnosis_failure = diagnosed.diagnosis_failure;

    let what = "the second sample is due".to_owned();
    let status = "members are sampled twice to rule out transient problems".to_owned();
    ctx.send_event(&OperationEvent::Waiting { what, status, elapsed: start.elapsed().into() });
    let mut until = start + sample;
    // A slow cluster uses up the time with its first sample, but needs its rates most.
    if view.members.iter().all(MemberView::is_serving) {
        until = until.max(Instant::now() + sample / 2);
    }
    let writes = ctx.run_cancellable(Box::pin(observe_until(ctx, &view, &mut samplings, focus, until))).await?;

    let second = Arc::new(cluster.with_timeout(cluster.limits().explicit_or(SECOND_SAMPLE_TIMEOUT)));
    let window = first_metrics.elapsed();
    let again = join_all(view.members.iter().zip(&mut samplings).map(async |(member, sampling)| {
        let host = sampling.host.take();
        let load = async { Some(Box::pin(host.as_ref()?.finish(ctx)).await) };
        let ((), mut load) = join(take_second_sample(ctx, &second, member, sampling), load).await;
        if let (Some(host), Some(load)) = (&host, &mut load)
            && count_stalls_ever(&sampling.facts) > Some(0)
        {
            Box::pin(host.add_earlier_stalls(ctx, load)).await;
        }
        sampling.facts.host_load = load;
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
    let mut members: Vec<_> = samplings.into_iter().map(|sampling| sampling.facts).collect();
    Box::pin(add_peer_errors(ctx, &view, &one_way_followers, &mut members)).await;
    // These requests come last, so that they do not count as load.
    let (quorum_delay, leases) =
        Box::pin(join(probes::measure_quorum_delay(cluster, &view), probes::count_leases(cluster, &view, &members)))
            .await;

    Ok(ClusterFacts {
        window,
        writes,
        quorum_delay,
        leases,
        members,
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

/// Reads the logs of the serving members that cannot connect to another one that responds.
async fn add_peer_errors(ctx: &CallContext<'_>, view: &ClusterView, one_way: &[MemberId], members: &mut [MemberFacts]) {
    let reads = view.members.iter().zip(members).map(async |(member, known)| {
        let Some(metrics) = known.newest_metrics() else { return };
        let mut others =
            view.members.iter().filter(|other| other.member.id != known.id && other.known_status().is_some());
        let lacks_link = one_way.contains(&known.id) || others.any(|other| !metrics.has_link(other.member.id));
        if member.is_serving() && lacks_link {
            known.peer_error = forwarding::read_peer_error(ctx, view, member).await;
        }
    });
    join_all(reads).await;
}

/// Pings the members and watches the writes until the second sample is due.
async fn observe_until(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    samplings: &mut [MemberSampling],
    focus: SampleFocus,
    until: Instant,
) -> Result<Option<Fact<WriteSample>>> {
    let cluster = ctx.require_cluster()?;
    let pings = join_all(view.members.iter().zip(samplings).map(async |(member, sampling)| {
        sampling.facts.pings = probes::ping_member(cluster, member, until).await;
    }));
    let (writes, _) = join(probes::watch_writes(cluster, view, focus, until), pings).await;

    sleep_cancellable(ctx, until.saturating_duration_since(Instant::now())).await?;
    Ok(writes)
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
    /// Where and when its metrics were read.
    source: Option<(MetricsSource, Instant)>,
    host: Option<HostLoadSampling>,
}

async fn take_first_sample(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    member: &MemberView,
    focus: SampleFocus,
) -> MemberSampling {
    // A member that hangs has already timed out once.
    let is_asked = matches!(view.assess_member(member), MemberVerdict::Healthy | MemberVerdict::Degraded);
    let port = read_port(cluster, if is_asked { client_port(cluster, member) } else { None });
    let host = read_host(ctx, cluster, view, member);
    let supervisor = supervisors::read_supervisor(ctx, view, member);
    let tls = async {
        match focus {
            SampleFocus::Health => certificates::read_tls_files(ctx, view, member).await,
            SampleFocus::Load => None,
        }
    };
    let load = Box::pin(HostLoadSampling::start(ctx, view, member));
    let (client_port, host, supervisor, tls, load, sampling) =
        futures_util::join!(port, host, supervisor, tls, load, start_sampling(ctx, cluster, member));

    let MemberSampling { mut facts, source, .. } = sampling;
    facts.tls = tls;
    facts.supervisor = supervisor;
    facts.client_port = client_port;
    facts.has_metrics_address = has_own_metrics(cluster, member);
    add_host_facts(&mut facts, host);
    if !matches!(facts.machine, Some(Err(_))) {
        add_process_facts(ctx, view, member, &mut facts).await;
    }
    MemberSampling { facts, source, host: load }
}

/// Reads what a member reports about itself: its metrics, its flags and its member list.
async fn start_sampling(ctx: &CallContext<'_>, cluster: &Arc<Cluster>, member: &MemberView) -> MemberSampling {
    let mut facts = MemberFacts::unknown(member.member.id, "the member does not respond");
    if member.known_status().is_none() && !has_own_metrics(cluster, member) {
        return MemberSampling { facts, source: None, host: None };
    }

    let (opened, settings, list) = futures_util::join!(
        MetricsSource::open(ctx, member, cluster.limits().for_request()),
        read_flags(cluster, member),
        read_list(cluster, member),
    );

    let mut source = None;
    let metrics = match opened {
        Ok((found, reading)) => {
            source = Some((found, reading.received_at));
            facts.clock_offset = reading.clock_offset;
            Ok(reading.metrics)
        }
        Err(why) => Err(why),
    };
    facts.metrics = [metrics, Err("no second sample was taken".to_owned())];
    facts.settings = settings;
    facts.lists = [list, None];
    MemberSampling { facts, source, host: None }
}

async fn take_second_sample(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    member: &MemberView,
    sampling: &mut MemberSampling,
) {
    let Some((source, first_read_at)) = &sampling.source else { return };
    // A member that is short of CPU time needs the full time limit for its metrics.
    let read = source.read(ctx, member, ctx.limits().for_request());
    let (metrics, list) = join(read, read_list(cluster, member)).await;
    sampling.facts.window = metrics.as_ref().ok().map(|reading| reading.received_at.duration_since(*first_read_at));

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
