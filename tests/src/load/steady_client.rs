//! A client that writes a few new keys per second through each endpoint, whatever cluster responds there.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use etcdsh_core::profile::Profile;

use super::client::{ClientPool, with_time_limit};
use crate::background::BackgroundTask;
use crate::wait::wait_until;

const PAUSE: Duration = Duration::from_millis(400);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of attempts that outlasts an election.
const ATTEMPTS: usize = 6;

/// The put of a key that no other put has.
#[derive(Debug, Clone)]
pub struct SentPut {
    pub key: String,
    pub url: String,
    /// The ID of the member that has acknowledged it.
    pub acknowledged_by: Option<u64>,
}

#[derive(Clone, Default)]
struct SentPuts(Arc<Mutex<Vec<SentPut>>>);

impl SentPuts {
    fn lock(&self) -> MutexGuard<'_, Vec<SentPut>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The client stops when it is dropped. The default has no endpoints.
#[derive(Default)]
pub struct SteadyClient {
    urls: Vec<String>,
    puts: SentPuts,
    writers: Vec<BackgroundTask>,
}

impl SteadyClient {
    /// Starts to write through the endpoints of a profile.
    pub fn start(profile: &Profile) -> Self {
        let mut client = SteadyClient::default();
        for url in profile.endpoints.iter().map(ToString::to_string) {
            let writer = keep_writing(ClientPool::from_profile(profile), url.clone(), client.puts.clone());
            client.writers.push(BackgroundTask::spawn(writer));
            client.urls.push(url);
        }
        client
    }

    /// Returns all puts so far, in the order in which they were sent.
    pub fn list_puts(&self) -> Vec<SentPut> {
        self.puts.lock().clone()
    }

    /// Waits until each endpoint has acknowledged a new put, or has failed to several times.
    pub fn wait_for_each_endpoint(&self) {
        let earlier = self.puts.lock().len();
        for url in &self.urls {
            wait_until("the client has tried each endpoint", || {
                let puts: Vec<_> = self.list_puts().into_iter().skip(earlier).filter(|put| put.url == *url).collect();
                let is_done = puts.len() > ATTEMPTS || puts.iter().any(|put| put.acknowledged_by.is_some());
                if is_done { Ok(()) } else { Err(format!("{puts:?}")) }
            });
        }
    }

    /// Sends no further puts.
    pub fn stop(&mut self) {
        self.writers.clear();
    }
}

async fn keep_writing(clients: ClientPool, url: String, puts: SentPuts) {
    let mut client = clients.get_client(0, &url).await.expect("a client");
    loop {
        let (number, key) = {
            let mut puts = puts.lock();
            let key = format!("/client/{:05}", puts.len());
            puts.push(SentPut { key: key.clone(), url: url.clone(), acknowledged_by: None });
            (puts.len() - 1, key)
        };
        if let Ok(response) = with_time_limit(ANSWER_TIMEOUT, client.put(key, "v", None)).await {
            puts.lock()[number].acknowledged_by = response.header().map(etcd_client::ResponseHeader::member_id);
        }
        tokio::time::sleep(PAUSE).await;
    }
}
