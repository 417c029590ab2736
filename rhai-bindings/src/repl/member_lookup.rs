//! Member names for completion. A separate thread requests them, so that typing never waits for the network. A late
//! result is used by the next completion.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak, mpsc};
use std::time::{Duration, Instant};

use etcdsh_core::blocking::OperationCall;
use etcdsh_core::catalogue::find_entry;
use etcdsh_core::context::refuse_secret;
use etcdsh_core::report::OperationOutput;
use etcdsh_core::value::{Record, Value};

use crate::cluster::Cluster;

/// Lifetime of a member list.
const MEMBER_LIST_TTL: Duration = Duration::from_secs(3);
/// Time limit for a completion to wait for the member list. The editor takes keys meanwhile.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);

/// A name and its description.
pub(super) type DescribedName = (String, String);

/// Member lists by the variable that holds the cluster.
pub(super) struct MemberLookup {
    known: Mutex<HashMap<String, Arc<Mutex<MemberNames>>>>,
    requests: mpsc::Sender<(Weak<Mutex<MemberNames>>, Cluster)>,
}

#[derive(Default)]
struct MemberNames {
    names: Vec<DescribedName>,
    requested_at: Option<Instant>,
    loaded_at: Option<Instant>,
}

/// Result of a lookup.
pub(super) enum LookupResult {
    /// The member names.
    Names(Vec<DescribedName>),
    /// The member list is still loading.
    Pending,
}

impl MemberLookup {
    /// Starts the thread.
    ///
    /// # Errors
    /// The thread could not be started.
    pub(super) fn start_thread() -> std::io::Result<Self> {
        let (requests, receiver) = mpsc::channel::<(Weak<Mutex<MemberNames>>, Cluster)>();
        let serve = move || {
            for (known, cluster) in receiver {
                // The variable may hold another cluster now.
                if known.strong_count() == 0 {
                    continue;
                }
                // If the cluster does not respond, nothing is suggested. The user sees the error when the line runs.
                let names = fetch_members(&cluster).unwrap_or_default();
                if let Some(known) = known.upgrade() {
                    *lock_value(&known) = MemberNames { names, requested_at: None, loaded_at: Some(Instant::now()) };
                }
            }
        };
        std::thread::Builder::new().name("completion".to_owned()).spawn(serve)?;
        Ok(MemberLookup { known: Mutex::default(), requests })
    }

    /// Returns the members of a cluster, or requests them.
    pub(super) fn get_or_request(&self, variable: &str, cluster: &Cluster) -> LookupResult {
        let shared = Arc::clone(lock_value(&self.known).entry(variable.to_owned()).or_default());
        let mut known = lock_value(&shared);
        let fresh = known.loaded_at.is_some_and(|at| at.elapsed() < MEMBER_LIST_TTL);
        match known.requested_at {
            _ if fresh => LookupResult::Names(known.names.clone()),
            Some(time) if time.elapsed() < COMPLETION_TIMEOUT => LookupResult::Pending,
            Some(_) => LookupResult::Names(known.names.clone()),
            None => {
                known.requested_at = Some(Instant::now());
                // The receiver lives as long as this sender.
                let _ = self.requests.send((Arc::downgrade(&shared), cluster.clone()));
                LookupResult::Pending
            }
        }
    }

    /// Reports whether a recent request is still open.
    pub(super) fn is_waiting(&self) -> bool {
        lock_value(&self.known)
            .values()
            .any(|known| lock_value(known).requested_at.is_some_and(|time| time.elapsed() < COMPLETION_TIMEOUT))
    }

    /// Clears all member lists. After an evaluation, variables may hold other clusters, and clusters may have other
    /// members.
    pub(super) fn clear_cache(&self) {
        lock_value(&self.known).clear();
    }
}

fn lock_value<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

fn fetch_members(cluster: &Cluster) -> Option<Vec<DescribedName>> {
    let session = cluster.session();
    let answer = session.driver().ok()?.run_call(OperationCall {
        entry: find_entry("member list")?,
        args: Record::new(),
        subject: Some(cluster.resolve_subject().ok()?),
        places: &session.setup.places,
        hooks: &[],
        events: &|_| {},
        input: None,
        output: None,
        secrets: &refuse_secret,
        // This does not use the token of the evaluation, because it runs in the background.
        cancel: Default::default(),
    });
    let Ok(OperationOutput::Value(Value::List(rows))) = answer else { return None };
    Some(rows.iter().filter_map(Value::as_record).filter_map(describe_member).collect())
}

fn describe_member(row: &Record) -> Option<DescribedName> {
    let text = |column| row.get(column).and_then(Value::as_text).map(str::to_owned);
    let (id, status) = (text("member_id")?, text("status").unwrap_or_default());
    Some(match text("name") {
        Some(name) => (name, format!("{id} {status}")),
        None => (id, status),
    })
}
