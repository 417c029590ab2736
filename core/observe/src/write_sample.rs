//! Which keys are written now. `watcher` receives the events, `grouping` finds their prefixes, and `counter` adds them
//! up. No value is kept.

mod counter;
mod grouping;
mod ranges;
#[cfg(test)]
mod tests;
mod watcher;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::concurrent::try_join_all;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_base::units::KeyBytes;
use etcdsh_client::rpc::{Cluster, Node, ReadConsistency, find_reader};
use etcdsh_storage::format::prefix::KeyGrouping;
use etcdsh_storage::format::schema::KeyAccess;
use serde::{Deserialize, Serialize};

use self::counter::WriteCounter;
use self::ranges::WatchedRange;
use self::watcher::RangeWatcher;
use crate::view::{ClusterView, MemberRole};

/// The keys to watch, and how they are grouped.
#[derive(Debug, Clone)]
pub struct WriteScope {
    pub grouping: KeyGrouping,
    /// True if Kubernetes objects are grouped by kind instead, or by namespace within one kind.
    pub groups_objects: bool,
    /// True if many small prefixes are summed up under their first component.
    pub folds_small: bool,
    /// The number of prefixes to list by their writes. As many are listed by their bytes.
    pub limit: usize,
}

impl Default for WriteScope {
    fn default() -> Self {
        WriteScope { grouping: KeyGrouping::default(), groups_objects: true, folds_small: true, limit: 10 }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WriteSample {
    /// The time that the counts cover.
    pub window: Duration,
    /// The member that was watched.
    pub member: Option<MemberId>,
    /// True if the user may read only some keys, so that other writes are missing.
    pub is_partial: bool,
    /// True if the watch has paused, and the counts are scaled up by the revisions that it missed.
    pub is_estimate: bool,
    pub total: WriteCounts,
    /// The most written first. A write counts only for the longest of these prefixes.
    pub prefixes: Vec<PrefixWrites>,
    /// The most written first.
    pub keys: Vec<KeyWrites>,
}

impl WriteSample {
    /// Converts a count to a rate per second.
    pub fn rate(&self, count: u64) -> f64 {
        if self.window.is_zero() { 0.0 } else { count as f64 / self.window.as_secs_f64() }
    }

    /// Returns the writes that belong to none of the listed prefixes.
    pub fn unlisted(&self) -> WriteCounts {
        self.prefixes.iter().fold(self.total, |rest, listed| rest.combine(listed.counts, u64::saturating_sub))
    }

    /// Leaves only prefixes, as a recording requires.
    pub fn remove_keys(&mut self) {
        self.keys.clear();
        for prefix in &mut self.prefixes {
            prefix.busiest_key = None;
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WriteCounts {
    /// Puts and deletions.
    pub writes: u64,
    pub deletes: u64,
    /// Puts of a key that did not exist.
    pub creates: u64,
    /// Puts with a lease.
    pub leased: u64,
    /// Puts of a key that was written earlier in the sample.
    pub rewrites: u64,
    /// Puts whose previous value is known: it was seen, or the key did not exist.
    pub compared: u64,
    /// Those of them that left the value as it was.
    pub unchanged: u64,
    /// The size of the keys and values.
    pub bytes: u64,
}

impl WriteCounts {
    pub fn unchanged_share(&self) -> Option<f64> {
        if self.compared == 0 { None } else { Some((self.unchanged as f64 / self.compared as f64).min(1.0)) }
    }

    fn combine(self, other: Self, operation: impl Fn(u64, u64) -> u64) -> Self {
        WriteCounts {
            writes: operation(self.writes, other.writes),
            deletes: operation(self.deletes, other.deletes),
            creates: operation(self.creates, other.creates),
            leased: operation(self.leased, other.leased),
            rewrites: operation(self.rewrites, other.rewrites),
            compared: operation(self.compared, other.compared),
            unchanged: operation(self.unchanged, other.unchanged),
            bytes: operation(self.bytes, other.bytes),
        }
    }

    fn map(self, operation: impl Fn(u64) -> u64) -> Self {
        self.combine(self, |count, _| operation(count))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrefixWrites {
    pub prefix: KeyBytes,
    pub counts: WriteCounts,
    /// None if several keys were written, each only once.
    pub busiest_key: Option<KeyBytes>,
    pub busiest_writes: u64,
    /// For Kubernetes objects: their kind, the namespace with most writes, and the manager that wrote last.
    pub kind: Option<String>,
    pub namespace: Option<String>,
    pub manager: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyWrites {
    pub key: KeyBytes,
    pub counts: WriteCounts,
    pub manager: Option<String>,
}

/// Counts the writes from now until a time, but for at least half a second.
///
/// # Errors
/// No member could be watched, or the user may read none of the keys.
pub async fn sample_writes(
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    scope: &WriteScope,
    until: Instant,
) -> Result<WriteSample> {
    /// A member that is this many entries behind the leader does not show the current writes.
    const MAX_LAG: i64 = 1000;

    let mut voters = view.list_serving_voters();
    voters.sort_by_key(|voter| (view.member_lag(voter) > Some(MAX_LAG), view.member_role(voter) == MemberRole::Leader));

    // If the first member stops, the second one begins a new sample.
    let mut failure = None;
    for voter in voters.into_iter().take(2) {
        let Some(endpoint) = &voter.endpoint else { continue };
        match sample_node(cluster, &cluster.node(endpoint)?, scope, until).await {
            Ok(sample) => return Ok(WriteSample { member: Some(voter.member.id), ..sample }),
            Err(error) => failure = Some(error),
        }
    }

    match failure {
        Some(error) => Err(error),
        None => sample_node(cluster, &find_reader(cluster, ReadConsistency::Linearizable).await?, scope, until).await,
    }
}

async fn sample_node(cluster: &Cluster, node: &Arc<Node>, scope: &WriteScope, until: Instant) -> Result<WriteSample> {
    let wanted = WatchedRange::of_prefix(&scope.grouping.below);
    let denial = match sample_ranges(cluster, node, std::slice::from_ref(&wanted), scope, until).await {
        Err(error) if error.code() == codes::PERMISSION_DENIED => error,
        sample => return sample,
    };

    let permissions = node.read_own_permissions(cluster.call_deadline()).await.unwrap_or_default();
    let readable = wanted.list_readable_parts(&permissions);
    if readable.is_empty() {
        return Err(node.explain_denial(denial, KeyAccess::Read, &wanted.key, &wanted.end).await);
    }

    let sample = sample_ranges(cluster, node, &readable, scope, until).await?;
    Ok(WriteSample { is_partial: true, ..sample })
}

async fn sample_ranges(
    cluster: &Cluster,
    node: &Arc<Node>,
    ranges: &[WatchedRange],
    scope: &WriteScope,
    until: Instant,
) -> Result<WriteSample> {
    let counter = RefCell::new(WriteCounter::new(scope));
    let timeout = cluster.limits().for_request();
    let watchers = ranges.iter().map(|range| RangeWatcher { node, range, timeout, counter: &counter });
    let outcomes = try_join_all(watchers.map(|watcher| watcher.count_until(until, ranges.len()))).await?;

    Ok(WriteSample {
        window: outcomes.iter().map(|outcome| outcome.window).max().unwrap_or_default(),
        is_estimate: outcomes.iter().any(|outcome| outcome.has_paused),
        ..counter.into_inner().finish()
    })
}
