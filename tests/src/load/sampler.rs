//! Probes every member ten times a second with the requests of a normal client.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use etcd_client::GetOptions;
use etcdsh_core::profile::Profile;
use tokio::time::{MissedTickBehavior, timeout};

use super::client::{CallFailure, ClientPool, with_time_limit};
use super::metrics::MetricsReader;
use super::samples::{AvailabilityReport, MemberProbe, ProbeResult};
use crate::background::BackgroundTask;
use crate::cluster::TestCluster;
use crate::wait::wait_until;

/// The interval between two probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit for an answer. After it, the member counts as unavailable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for the last answers when the sampler stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The key to read. It does not exist, because only the answer matters.
const PROBE_KEY: &str = "load";

/// A running sampler. It stops when it is dropped.
pub struct AvailabilitySampler {
    shared: Arc<SamplerState>,
    ended: mpsc::Receiver<()>,
    _work: BackgroundTask,
}

/// The state that all tasks of a sampler share.
struct SamplerState {
    clients: ClientPool,
    metrics: MetricsReader,
    /// The endpoints for listing the members.
    seeds: Vec<String>,
    start: Instant,
    stop: AtomicBool,
    members: Mutex<HashMap<u64, ListedMember>>,
    probes: Mutex<Vec<MemberProbe>>,
}

/// A member in the last member list.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ListedMember {
    name: String,
    url: Option<String>,
    voter: bool,
}

/// The request that a task sends.
#[derive(Debug, Clone, Copy)]
enum ProbeRequest {
    /// Status and a serializable read.
    Serializable,
    /// A linearizable read.
    Linearizable,
    /// The metric for defragmentation.
    Metrics,
}

impl AvailabilitySampler {
    /// Starts to probe all members of a cluster, including those that join later. Returns after the first answer of
    /// each member.
    ///
    /// # Panics
    /// The cluster does not respond.
    pub fn start(cluster: &TestCluster) -> Self {
        AvailabilitySampler::start_with_profile(&cluster.profile())
    }

    /// Does the same with other connection settings.
    ///
    /// # Panics
    /// The cluster does not respond.
    pub fn start_with_profile(profile: &Profile) -> Self {
        let shared = Arc::new(SamplerState {
            clients: ClientPool::from_profile(profile),
            metrics: MetricsReader::from_profile(profile),
            seeds: profile.endpoints.iter().map(ToString::to_string).collect(),
            start: Instant::now(),
            stop: AtomicBool::new(false),
            members: Mutex::default(),
            probes: Mutex::default(),
        });
        // Every task has a clone of the sender, so the channel closes when the last task ends.
        let (sender, ended) = mpsc::channel();
        let work = BackgroundTask::spawn(follow_members(Arc::clone(&shared), sender));
        let sampler = AvailabilitySampler { shared, ended, _work: work };
        wait_until("every member has answered", || {
            let members = lock(&sampler.shared.members);
            let probes = lock(&sampler.shared.probes);
            let has_answered = |id: &u64| {
                probes.iter().any(|probe| probe.member == *id && matches!(probe.result, ProbeResult::Serves { .. }))
            };
            let all = !members.is_empty() && members.keys().all(has_answered);
            if all { Ok(()) } else { Err(format!("{} probes of {members:?}", probes.len())) }
        });
        sampler
    }

    /// Stops the sampler, and returns its results.
    ///
    /// # Panics
    /// A last answer is missing.
    pub fn stop(self) -> AvailabilityReport {
        let span = self.shared.start.elapsed();
        self.shared.stop.store(true, Ordering::Relaxed);
        let ended = self.ended.recv_timeout(STOP_TIMEOUT);
        assert_eq!(ended, Err(mpsc::RecvTimeoutError::Disconnected), "every task ends");
        AvailabilityReport::from_probes(std::mem::take(&mut *lock(&self.shared.probes)), span)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Updates the member list, and starts tasks for new members.
async fn follow_members(shared: Arc<SamplerState>, alive: mpsc::Sender<()>) {
    let mut ticks = probe_interval();
    let mut at = 0;
    while !shared.stop.load(Ordering::Relaxed) {
        ticks.tick().await;
        let Ok(members) = list_members(&shared, at).await else {
            at += 1;
            continue;
        };
        let before = std::mem::replace(&mut *lock(&shared.members), members.clone());
        for (id, member) in members {
            // A member that was started since the last list has a client URL now.
            if before.get(&id).is_none_or(|known| known.url != member.url) {
                for question in [ProbeRequest::Serializable, ProbeRequest::Linearizable, ProbeRequest::Metrics] {
                    let task = ProbeTask { shared: Arc::clone(&shared), id, member: member.clone(), question };
                    let alive = alive.clone();
                    tokio::spawn(async move {
                        task.run().await;
                        drop(alive);
                    });
                }
            }
        }
    }
}

async fn list_members(shared: &SamplerState, at: usize) -> Result<HashMap<u64, ListedMember>, CallFailure> {
    let mut client = shared.clients.get_client(0, &shared.seeds[at % shared.seeds.len()]).await?;
    let answer = with_time_limit(ANSWER_TIMEOUT, client.member_list()).await?;
    let member = |member: &etcd_client::Member| ListedMember {
        name: member.name().to_owned(),
        url: member.client_urls().first().cloned(),
        voter: !member.is_learner(),
    };
    Ok(answer.members().iter().map(|m| (m.id(), member(m))).collect())
}

fn probe_interval() -> tokio::time::Interval {
    let mut ticks = tokio::time::interval(PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Sends the same request to one member repeatedly.
struct ProbeTask {
    shared: Arc<SamplerState>,
    id: u64,
    member: ListedMember,
    question: ProbeRequest,
}

impl ProbeTask {
    async fn run(self) {
        let mut ticks = probe_interval();
        loop {
            ticks.tick().await;
            let Some(before) = self.current_member() else { return };
            let started = self.shared.start.elapsed();
            let result = self.send_request().await;
            let ended = self.shared.start.elapsed();
            // Ignore the answer of a member that was removed in the meantime.
            let Some(after) = self.current_member() else { return };
            let voter = before.voter && after.voter;
            if matches!(result, ProbeResult::NotReported) {
                return;
            }
            let member = self.id;
            let name = self.member_name();
            lock(&self.shared.probes).push(MemberProbe { member, name, voter, started, ended, result });
        }
    }

    /// Returns the current entry of the member; none if it was removed, has another URL, or the sampler stops.
    fn current_member(&self) -> Option<ListedMember> {
        let known = lock(&self.shared.members).get(&self.id).cloned()?;
        (known.url == self.member.url && !self.shared.stop.load(Ordering::Relaxed)).then_some(known)
    }

    fn member_name(&self) -> String {
        if self.member.name.is_empty() { format!("{:x}", self.id) } else { self.member.name.clone() }
    }

    async fn send_request(&self) -> ProbeResult {
        let Some(url) = &self.member.url else { return self.failure_result(CallFailure::member_not_started()) };
        if let ProbeRequest::Metrics = self.question {
            return match timeout(ANSWER_TIMEOUT, self.shared.metrics.is_defragmenting(url)).await {
                Ok(Ok(Some(inflight))) => ProbeResult::Defragments(inflight),
                Ok(Ok(None)) => ProbeResult::NotReported,
                _ => ProbeResult::Unreadable,
            };
        }
        self.read_key(url).await.unwrap_or_else(|failure| self.failure_result(failure))
    }

    async fn read_key(&self, url: &str) -> Result<ProbeResult, CallFailure> {
        let mut client = self.shared.clients.get_client(0, url).await?;
        if let ProbeRequest::Linearizable = self.question {
            with_time_limit(ANSWER_TIMEOUT, client.get(PROBE_KEY, None)).await?;
            return Ok(ProbeResult::Quorum);
        }
        let status = with_time_limit(ANSWER_TIMEOUT, client.status()).await?;
        with_time_limit(ANSWER_TIMEOUT, client.get(PROBE_KEY, Some(GetOptions::new().with_serializable()))).await?;
        Ok(ProbeResult::Serves { leader: status.leader(), term: status.raft_term() })
    }

    fn failure_result(&self, failure: CallFailure) -> ProbeResult {
        match self.question {
            ProbeRequest::Serializable => ProbeResult::Down { timed_out: failure.timed_out, why: failure.message },
            ProbeRequest::Linearizable | ProbeRequest::Metrics => ProbeResult::Unreadable,
        }
    }
}
