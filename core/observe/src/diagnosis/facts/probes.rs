//! Small requests whose timing tells the causes of a slow cluster apart, and the sample of its writes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::wait::sleep;
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::{Cluster, Node, ReadConsistency};
use futures_util::future::join;
use tokio::time::timeout_at;

use super::{Fact, MemberFacts, SampleFocus, to_integer};
use crate::diagnosis::metrics::{LEASES_GRANTED, LEASES_REVOKED, MemberMetrics};
use crate::view::{ClusterView, MemberView, to_i64};
use crate::write_sample::{WriteSample, WriteScope, sample_writes};

const PINGS: u32 = 12;
const QUORUM_ROUNDS: usize = 8;
/// A delay of the quorum that needs no further round.
const PROMPT_QUORUM: Duration = Duration::from_millis(5);
/// Time limit of the probes that follow the second sample.
const PROBE_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(2);
/// Number of leases from which listing them would burden the member.
const MAX_LISTED_LEASES: i64 = 100_000;
/// Growth of the database in bytes per second from which `doctor` looks at the writes.
const NOTABLE_GROWTH: f64 = 20e3;
/// The longest time for which `doctor` watches.
const MAX_WATCH_TIME: Duration = Duration::from_secs(5);

fn find_serving_node(cluster: &Cluster, member: &MemberView) -> Option<Arc<Node>> {
    if !member.is_serving() {
        return None;
    }
    cluster.node(member.endpoint.as_ref()?).ok()
}

/// Times requests for the local member list, which needs neither the disk nor another member. Returns seconds.
pub(super) async fn ping_member(cluster: &Cluster, member: &MemberView, until: Instant) -> Vec<f64> {
    let mut times = Vec::new();
    let Some(node) = find_serving_node(cluster, member) else { return times };
    let start = Instant::now();
    let slot = until.saturating_duration_since(start) / PINGS;

    for number in 0..PINGS {
        // At even intervals, all requests could meet the same phase of a cgroup's period.
        let offset = slot.mul_f64((f64::from(number * number) * 0.618).fract() / 2.0);
        sleep((start + slot * number + offset).saturating_duration_since(Instant::now())).await;

        let sent = Instant::now();
        let request = node.list_unchecked_members(cluster.call_deadline());
        let has_responded = matches!(timeout_at(until.into(), request).await, Ok(Ok(_)));
        // A very slow member gets few requests, so one that it keeps waiting counts too.
        if has_responded || sent.elapsed() > slot {
            times.push(sent.elapsed().as_secs_f64());
        }
        if !has_responded {
            break;
        }
    }
    times
}

/// Measures how much longer the leader takes for a linearizable read than for a serializable one. The fastest read of
/// each kind counts, so that brief delays do not.
pub(super) async fn measure_quorum_delay(cluster: &Cluster, view: &ClusterView) -> Option<Duration> {
    if view.voters().count() < 2 {
        return None;
    }

    let node = find_serving_node(cluster, view.leader()?)?;
    let deadline = cluster.quick_deadline(PROBE_TIMEOUT);
    let time_read = async |consistency| {
        let sent = Instant::now();
        node.probe_read(consistency, deadline).await.ok()?;
        Some(sent.elapsed())
    };

    let mut fastest_local = Duration::MAX;
    let mut fastest_confirmed = Duration::MAX;
    for round in 0..QUORUM_ROUNDS {
        let reads = join(time_read(ReadConsistency::Serializable), time_read(ReadConsistency::Linearizable)).await;
        let (local, confirmed) = match reads {
            (Some(local), Some(confirmed)) => (local, confirmed),
            _ if round < 2 => return None,
            _ => break,
        };

        fastest_local = fastest_local.min(local);
        fastest_confirmed = fastest_confirmed.min(confirmed);
        if round > 0 && fastest_confirmed < fastest_local + PROMPT_QUORUM {
            break;
        }
    }
    Some(fastest_confirmed.saturating_sub(fastest_local))
}

/// Counts the leases. The metrics give only a lower bound, because they omit those from before a member's start.
pub(super) async fn count_leases(cluster: &Cluster, view: &ClusterView, members: &[MemberFacts]) -> Option<i64> {
    let count_remaining = |metrics: &MemberMetrics| {
        Some(to_integer(metrics.value(LEASES_GRANTED)? - metrics.value(LEASES_REVOKED)?).max(0))
    };
    let lower_bound = members.iter().filter_map(MemberFacts::newest_metrics).filter_map(count_remaining).max();

    if lower_bound.is_none_or(|count| count < MAX_LISTED_LEASES)
        && let Some(node) = view.voters().find_map(|voter| find_serving_node(cluster, voter))
        && let Ok(leases) = node.lease_ids(cluster.quick_deadline(PROBE_TIMEOUT)).await
    {
        return Some(to_i64(leases.len()));
    }
    lower_bound
}

/// Samples the writes. A check of the cluster's health does so only if the database grows fast.
pub(super) async fn watch_writes(
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    focus: SampleFocus,
    mut until: Instant,
) -> Option<Fact<WriteSample>> {
    if focus == SampleFocus::Health {
        timeout_at(until.into(), wait_for_growth(cluster, view, until)).await.ok()??;
        until = until.min(Instant::now() + MAX_WATCH_TIME);
    }

    let sample = sample_writes(cluster, view, &WriteScope::default(), until).await;
    Some(sample.map_err(|error| error.to_single_line()))
}

/// Returns none unless the database grows fast in the first half of the time.
async fn wait_for_growth(cluster: &Cluster, view: &ClusterView, until: Instant) -> Option<()> {
    let leader = view.leader()?;
    let node = find_serving_node(cluster, leader)?;
    let before = leader.known_status()?.db_in_use;
    let start = Instant::now();

    for _ in 0..2 {
        sleep(until.saturating_duration_since(start) / 4).await;
        let status = cluster.ask_status(&node, cluster.call_deadline()).await.ok()?;
        if status.db_in_use - before >= to_integer(NOTABLE_GROWTH * start.elapsed().as_secs_f64()) {
            return Some(());
        }
    }
    None
}
