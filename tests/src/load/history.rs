//! Reads the current keys of the store, and their history since the last compaction.

use std::collections::HashMap;
use std::time::Duration;

use etcd_client::{Client, GetOptions, WatchOptions};

use super::client::{CallFailure, with_time_limit};

/// The time limit for an answer, and for the next message of a watch.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The current state of a key.
#[derive(Debug, Clone)]
pub(super) struct CurrentKey {
    pub(super) value: String,
    pub(super) revision: i64,
    /// The number of writes since the key was created.
    pub(super) version: i64,
}

/// Reads the keys with a prefix, in a linearizable read.
pub(super) async fn read_current_keys(
    client: &mut Client,
    prefix: &str,
) -> Result<HashMap<String, CurrentKey>, CallFailure> {
    let answer = with_time_limit(ANSWER_TIMEOUT, client.get(prefix, Some(GetOptions::new().with_prefix()))).await?;
    let entry = |kv: &etcd_client::KeyValue| {
        let current = CurrentKey { value: to_text(kv.value()), revision: kv.mod_revision(), version: kv.version() };
        (to_text(kv.key()), current)
    };
    Ok(answer.kvs().iter().map(entry).collect())
}

/// The writes, by revision.
pub(super) struct WriteHistory {
    /// The first revision that the history includes.
    pub(super) from: i64,
    /// Key and value by revision.
    pub(super) written: HashMap<i64, (String, String)>,
}

impl WriteHistory {
    pub(super) fn empty() -> Self {
        WriteHistory { from: 0, written: HashMap::new() }
    }
}

/// Reads the writes with a prefix between two revisions. If the first one is compacted, starts at the compaction.
pub(super) async fn read_history(
    client: &mut Client,
    prefix: &str,
    from: i64,
    to: i64,
) -> Result<WriteHistory, CallFailure> {
    let mut history = WriteHistory { from, written: HashMap::new() };
    'again: loop {
        let options = WatchOptions::new().with_prefix().with_start_revision(history.from);
        let mut stream = with_time_limit(ANSWER_TIMEOUT, client.watch(prefix, Some(options))).await?;
        loop {
            let answer =
                with_time_limit(ANSWER_TIMEOUT, stream.message()).await?.ok_or_else(CallFailure::stream_ended)?;
            if answer.compact_revision() > 0 {
                history.from = answer.compact_revision();
                continue 'again;
            }
            for kv in answer.events().iter().filter_map(etcd_client::Event::kv) {
                history.written.insert(kv.mod_revision(), (to_text(kv.key()), to_text(kv.value())));
            }
            if history.written.keys().max().is_some_and(|last| *last >= to) {
                return Ok(history);
            }
        }
    }
}

fn to_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
