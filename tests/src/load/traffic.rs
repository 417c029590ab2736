//! Requests whose only purpose is to load a member. Nothing checks their results.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use etcd_client::{Client, Error, GetOptions, Txn, TxnOp};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::background::{BackgroundTask, block_on};
use crate::wait::wait_until;

/// The number of requests that are sent together. That spares the member a sync for each.
const BATCH: usize = 100;

/// One connection to a member without TLS. Its requests and watchers end when it is dropped.
pub(crate) struct TrafficClient {
    client: Client,
    responses: Arc<AtomicUsize>,
    tasks: Vec<BackgroundTask>,
}

impl TrafficClient {
    pub(crate) fn connect(url: &str) -> Self {
        let client = block_on(Client::connect([url], None)).expect("a client");
        TrafficClient { client, responses: Arc::default(), tasks: Vec::new() }
    }

    /// Writes keys once, with values of `size` bytes.
    pub(crate) fn fill(&mut self, prefix: &str, keys: usize, size: usize) {
        for first in (0..keys).step_by(BATCH) {
            let numbers = first..keys.min(first + BATCH);
            let puts = numbers.map(|number| TxnOp::put(format!("{prefix}{number}"), vec![b'x'; size], None));
            block_on(self.client.txn(Txn::new().and_then(puts.collect::<Vec<_>>()))).expect("the keys are written");
        }
    }

    /// Grants leases that outlast the test.
    pub(crate) fn grant_leases(&self, count: usize) {
        block_on(async {
            for first in (0..count).step_by(BATCH) {
                let mut grants = JoinSet::new();
                for _ in first..count.min(first + BATCH) {
                    let mut client = self.client.lease_client();
                    grants.spawn(async move { client.grant(86_400, None).await.expect("a lease") });
                }
                grants.join_all().await;
            }
        });
    }

    /// Opens a watcher for each of some keys, all on one stream.
    pub(crate) fn open_watchers(&mut self, prefix: &str, count: usize) {
        let stream = block_on(self.client.watch(format!("{prefix}0"), None)).expect("a watch stream");
        let (mut requests, mut responses) = stream.split();

        let confirmed = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&confirmed);
        self.tasks.push(BackgroundTask::spawn(async move {
            while let Ok(Some(response)) = responses.message().await {
                counter.fetch_add(usize::from(response.created()), Ordering::Relaxed);
            }
        }));

        let prefix = prefix.to_owned();
        self.tasks.push(BackgroundTask::spawn(async move {
            for number in 1..count {
                requests.watch(format!("{prefix}{number}"), None).await.expect("a watcher");
            }
            // The stream ends with its sender.
            std::future::pending::<()>().await;
        }));
        wait_for_count("the watchers exist", &confirmed, count);
    }

    /// Keeps writing some keys in turn. `build_value` gets the number of the write.
    pub(crate) fn keep_writing(
        &mut self,
        per_second: u32,
        prefix: &str,
        keys: usize,
        build_value: fn(usize) -> String,
    ) {
        let prefix = prefix.to_owned();
        self.repeat(per_second, move |mut client, number| {
            let key = format!("{prefix}{}", number % keys);
            async move { client.put(key, build_value(number), None).await.map(drop) }
        });
    }

    /// Keeps reading all keys with a prefix, each time in one request.
    pub(crate) fn keep_listing(&mut self, per_second: u32, prefix: &'static str) {
        self.repeat(per_second, move |client, _| async move {
            let mut unlimited = client.kv_client().max_decoding_message_size(usize::MAX);
            unlimited.get(prefix, Some(GetOptions::new().with_prefix())).await.map(drop)
        });
    }

    /// Waits until this many more of the repeated requests have succeeded.
    pub(crate) fn wait_for_responses(&self, count: usize) {
        let before = self.responses.load(Ordering::Relaxed);
        wait_for_count("the member responds to the load", &self.responses, before + count);
    }

    fn repeat<F>(&mut self, per_second: u32, send: impl Fn(Client, usize) -> F + Send + 'static)
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let client = self.client.clone();
        let responses = Arc::clone(&self.responses);

        self.tasks.push(BackgroundTask::spawn(async move {
            let mut ticks = tokio::time::interval(Duration::from_secs(1) / per_second);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            for number in 0..usize::MAX {
                ticks.tick().await;
                let request = send(client.clone(), number);
                if request.await.is_ok() {
                    responses.fetch_add(1, Ordering::Relaxed);
                }
            }
        }));
    }
}

fn wait_for_count(condition: &str, counter: &AtomicUsize, wanted: usize) {
    wait_until(condition, || {
        let count = counter.load(Ordering::Relaxed);
        if count >= wanted { Ok(()) } else { Err(format!("{count} of {wanted}")) }
    });
}
