//! Writes at a steady rate over several connections, and switches endpoints after an error, like a good client.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use etcdsh_core::profile::Profile;
use tokio::time::MissedTickBehavior;

use super::client::{CallFailure, ClientPool, with_time_limit};
use crate::background::BackgroundTask;
use crate::cluster::TestCluster;
use crate::wait::wait_until;

/// The minimum number of acknowledged writes per second for a valid run.
pub const FLOOR: f64 = 200.0;

/// The number of concurrent writes.
const WORKERS: u32 = 64;
/// The number of connections to each endpoint.
const CONNECTIONS: usize = 4;
/// The number of keys of each worker. Each key has only one worker, so its writes have an order.
const KEYS_PER_WORKER: u64 = 2;
/// The time limit for an answer. Requests that were forwarded to a leader that died get no answer, so users see this
/// delay too.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for the last answers when the writer stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The server acknowledged the write.
    Ok { revision: i64 },
    /// The write was certainly not applied, for this reason.
    Fail(String),
    /// The write may be applied now or later. The reason says why this is unknown.
    Maybe(String),
}

/// A write. Failed writes are never repeated: the next write has a new value.
#[derive(Debug, Clone)]
pub struct WriteRecord {
    /// The key. Writes of the same key never overlap.
    pub key: String,
    /// The value, which is unique.
    pub value: String,
    /// The client URL of the member.
    pub url: String,
    /// The time of the request, since the start of the writer.
    pub invoked: Duration,
    /// The time of the answer, since the start of the writer.
    pub returned: Duration,
    pub outcome: WriteOutcome,
}

impl WriteRecord {
    /// Returns the revision, if the write was acknowledged.
    pub fn revision(&self) -> Option<i64> {
        match self.outcome {
            WriteOutcome::Ok { revision } => Some(revision),
            _ => None,
        }
    }
}

/// All writes of a writer, in the order in which they were sent.
#[derive(Debug, Clone)]
pub struct WriteLog {
    /// The prefix of all keys, which is unique to the writer.
    pub prefix: String,
    pub writes: Vec<WriteRecord>,
    /// The time from which writes were acknowledged, since the start of the writer.
    pub begun: Duration,
    /// The time when the writer was stopped, since its start.
    pub ended: Duration,
    /// The alarms before the first write.
    pub alarms: String,
}

impl WriteLog {
    pub fn acknowledged_writes(&self) -> impl Iterator<Item = &WriteRecord> {
        self.writes.iter().filter(|write| write.revision().is_some())
    }

    /// Returns the acknowledged writes per second over the whole run.
    pub fn rate(&self) -> f64 {
        let count =
            self.acknowledged_writes().filter(|write| (self.begun..self.ended).contains(&write.returned)).count();
        let count = u32::try_from(count).expect("a test has no billions of writes");
        f64::from(count) / (self.ended - self.begun).as_secs_f64()
    }

    /// Returns the longest time without an acknowledged write.
    pub fn longest_gap(&self) -> Duration {
        let mut moments = vec![self.begun, self.ended];
        let within = |moment: &Duration| (self.begun..self.ended).contains(moment);
        moments.extend(self.acknowledged_writes().map(|write| write.returned).filter(within));
        moments.sort();
        moments.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// Asserts that there was enough load for a valid run.
    ///
    /// # Panics
    /// The rate was below the minimum.
    pub fn assert_enough_load(&self) {
        let rate = self.rate();
        assert!(rate >= FLOOR, "{rate:.0} acknowledged writes per second are too few for a valid run");
    }
}

/// A running writer. It stops when it is dropped.
pub struct LoadWriter {
    shared: Arc<WriterState>,
    logs: mpsc::Receiver<Vec<WriteRecord>>,
    prefix: String,
    alarms: String,
    begun: Duration,
    /// The number of writes that were acknowledged before `begun`.
    before: usize,
    _workers: Vec<BackgroundTask>,
}

struct WriterState {
    clients: ClientPool,
    urls: Vec<String>,
    start: Instant,
    stop: AtomicBool,
    acknowledged: AtomicUsize,
}

impl LoadWriter {
    /// Starts to write to a cluster with its own profile. Returns when writes are acknowledged.
    ///
    /// # Panics
    /// The cluster accepts no writes.
    pub fn start(cluster: &TestCluster, per_second: u32) -> Self {
        LoadWriter::start_with_profile(cluster, &cluster.profile(), per_second)
    }

    /// Does the same with another profile.
    ///
    /// # Panics
    /// The cluster accepts no writes.
    pub fn start_with_profile(cluster: &TestCluster, profile: &Profile, per_second: u32) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let prefix = format!("load/{}-{}/", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let alarms = cluster.run_etcdctl(&["alarm", "list"]);
        let shared = Arc::new(WriterState {
            clients: ClientPool::from_profile(profile),
            urls: profile.endpoints.iter().map(ToString::to_string).collect(),
            start: Instant::now(),
            stop: AtomicBool::new(false),
            acknowledged: AtomicUsize::new(0),
        });
        let (sender, logs) = mpsc::channel();
        let worker = |number: u32| {
            let prefix = format!("{prefix}{number}/");
            let shared = Arc::clone(&shared);
            let sender = sender.clone();
            let every = Duration::from_secs(1) * WORKERS / per_second.max(1);
            BackgroundTask::spawn(async move {
                let number = usize::try_from(number).expect("a few workers");
                let at = number / CONNECTIONS;
                let connection = number % CONNECTIONS;
                let mut worker = WriteWorker { prefix, at, connection, shared, writes: Vec::new() };
                worker.write_until_stopped(every).await;
                // This fails if the writer was dropped.
                let _ = sender.send(worker.writes);
            })
        };
        let workers = (0..WORKERS).map(worker).collect();
        let (begun, before) = Default::default();
        let mut writer = LoadWriter { shared, logs, prefix, alarms, begun, before, _workers: workers };
        writer.wait_for_writes();
        writer.before = writer.shared.acknowledged.load(Ordering::Relaxed);
        writer.begun = writer.shared.start.elapsed();
        writer
    }

    /// Waits until more writes are acknowledged. Call it before a fault, so that there is load, and after it, so that
    /// the fault is over.
    ///
    /// # Panics
    /// The cluster accepts no writes.
    pub fn wait_for_writes(&self) {
        let acknowledged = || self.shared.acknowledged.load(Ordering::Relaxed);
        let before = acknowledged();
        wait_until("writes are acknowledged", || {
            let more = acknowledged() - before;
            if more >= 100 { Ok(()) } else { Err(format!("{more} more writes")) }
        });
    }

    /// Returns the acknowledged writes per second so far.
    pub fn rate(&self) -> f64 {
        let more = self.shared.acknowledged.load(Ordering::Relaxed) - self.before;
        let span = self.shared.start.elapsed() - self.begun;
        f64::from(u32::try_from(more).expect("a test has no billions of writes")) / span.as_secs_f64()
    }

    /// Stops the writer, and returns its writes.
    ///
    /// # Panics
    /// A last answer is missing.
    pub fn stop(self) -> WriteLog {
        let ended = self.shared.start.elapsed();
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut writes = Vec::new();
        for _ in 0..WORKERS {
            writes.append(&mut self.logs.recv_timeout(STOP_TIMEOUT).expect("every worker ends"));
        }
        writes.sort_by_key(|write| write.invoked);
        WriteLog { prefix: self.prefix, writes, begun: self.begun, ended, alarms: self.alarms }
    }
}

/// A worker, which sends one write after the other.
struct WriteWorker {
    prefix: String,
    /// The index of the current endpoint.
    at: usize,
    connection: usize,
    shared: Arc<WriterState>,
    writes: Vec<WriteRecord>,
}

impl WriteWorker {
    async fn write_until_stopped(&mut self, every: Duration) {
        let mut ticks = tokio::time::interval(every);
        // Writes that were delayed by a fault are sent at once afterwards, as users do.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let mut sequence = 0_u64;
        let mut failed = 0;
        while !self.shared.stop.load(Ordering::Relaxed) {
            // After an error, try the other endpoints without a delay.
            if failed % self.shared.urls.len() == 0 {
                ticks.tick().await;
            }
            let done = self.write_once(sequence).await;
            failed = if done { 0 } else { failed + 1 };
            sequence += 1;
        }
    }

    /// Sends one write, and returns whether it was acknowledged.
    async fn write_once(&mut self, sequence: u64) -> bool {
        let key = format!("{}{}", self.prefix, sequence % KEYS_PER_WORKER);
        let value = format!("{}{sequence}", self.prefix);
        let url = self.shared.urls[self.at % self.shared.urls.len()].clone();
        let invoked = self.shared.start.elapsed();
        let outcome = match self.put_key(&url, &key, &value).await {
            Ok(revision) => WriteOutcome::Ok { revision },
            Err(CallFailure { not_applied: true, message, .. }) => WriteOutcome::Fail(message),
            Err(CallFailure { message, .. }) => WriteOutcome::Maybe(message),
        };
        let returned = self.shared.start.elapsed();
        let done = matches!(outcome, WriteOutcome::Ok { .. });
        self.writes.push(WriteRecord { key, value, url, invoked, returned, outcome });
        if done {
            self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        } else {
            self.at += 1;
        }
        done
    }

    async fn put_key(&self, url: &str, key: &str, value: &str) -> Result<i64, CallFailure> {
        let mut client = self.shared.clients.get_client(self.connection, url).await?;
        let answer = with_time_limit(ANSWER_TIMEOUT, client.put(key, value, None)).await?;
        Ok(answer.header().expect("every answer has a header").revision())
    }
}
