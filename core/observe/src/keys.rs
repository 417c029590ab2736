//! The keys that a change writes, deletes or restores: their selection, their older values, and their history. Reads of
//! many keys use constant memory.

mod scan;

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use etcdsh_base::codes;
use etcdsh_base::error::{CallInterrupted, Result};
use etcdsh_base::id::{LeaseId, Revision};
use etcdsh_base::units::{KeyBytes, escape_word, printable_text, quote_argument};
use etcdsh_client::rpc::{
    Cluster, KeySink, KeyValue, Node, RangeQuery, ReadConsistency, find_reader, prefix_end, read_keys,
};
use futures_util::future::join;
use futures_util::{StreamExt, TryStreamExt};
use itertools::Itertools;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

pub use self::scan::{ChangeSink, DeletedKeys, DeletionSummary, FirstChange, KeyScan};
use crate::call::context::CallContext;

/// The number of keys that a plan names.
pub const NAMED_KEYS: usize = 5;

/// A key, all keys with a prefix, or a list of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeySelection {
    Key(KeyBytes),
    /// All keys that begin with these bytes. Only a read may have none, and selects all keys then.
    Prefix(KeyBytes),
    /// These keys, sorted and each once.
    List(Vec<KeyBytes>),
}

impl KeySelection {
    /// Returns the first key, and the end of the range, which is empty for one key. The range of a list has other keys
    /// too.
    pub fn to_range(&self) -> (Vec<u8>, Vec<u8>) {
        match self {
            KeySelection::Key(key) => (key.0.clone(), Vec::new()),
            // etcd has no empty key.
            KeySelection::Prefix(prefix) if prefix.0.is_empty() => (vec![0], prefix_end(&[])),
            KeySelection::Prefix(prefix) => (prefix.0.clone(), prefix_end(&prefix.0)),
            KeySelection::List(keys) => {
                (self.first_key().to_vec(), keys.last().map(|last| [&last.0[..], &[0]].concat()).unwrap_or_default())
            }
        }
    }

    /// Returns ranges with exactly the selected keys.
    pub fn list_ranges(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        match self {
            KeySelection::List(keys) => keys.iter().map(|key| (key.0.clone(), Vec::new())).collect(),
            _ => vec![self.to_range()],
        }
    }

    /// Returns the lowest key that can be selected. A user who may read the selection may read it.
    pub fn first_key(&self) -> &[u8] {
        match self {
            KeySelection::Key(key) | KeySelection::Prefix(key) => &key.0,
            KeySelection::List(keys) => keys.first().map_or(&[], |key| &key.0),
        }
    }

    /// Returns whether a key is selected.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeySelection::Key(only) => only.0 == key,
            KeySelection::Prefix(prefix) => key.starts_with(&prefix.0),
            KeySelection::List(keys) => keys.binary_search_by(|listed| listed.0.as_slice().cmp(key)).is_ok(),
        }
    }

    /// Returns the cheapest query for the newest revision, or for whether an older one is readable.
    pub fn to_probe(&self, revision: Revision) -> RangeQuery {
        RangeQuery { end: Vec::new(), count_only: true, ..self.to_query(revision, true) }
    }

    /// Returns the query for the keys at a revision, or at the newest if it is 0.
    pub fn to_query(&self, revision: Revision, keys_only: bool) -> RangeQuery {
        let (key, end) = self.to_range();
        let consistency = ReadConsistency::Linearizable;
        RangeQuery { key, end, revision: revision.0, limit: 0, keys_only, count_only: false, consistency }
    }

    /// Returns the key or the prefix for messages.
    pub fn label(&self) -> String {
        match self {
            KeySelection::Key(key) => label_key(&key.0),
            KeySelection::Prefix(prefix) => format!("{}*", label_key(&prefix.0)),
            KeySelection::List(_) => format!("the list {}, …", label_key(self.first_key())),
        }
    }

    /// Returns the arguments that select the keys in a command.
    pub fn to_arguments(&self) -> String {
        let quote = |key: &KeyBytes| match printable_text(&key.0) {
            Some(text) => quote_argument(text),
            None => "…".to_owned(),
        };
        match self {
            KeySelection::Key(key) => quote(key),
            KeySelection::Prefix(prefix) => format!("--prefix {}", quote(prefix)),
            KeySelection::List(_) => "KEY".to_owned(),
        }
    }
}

/// Maximum number of characters of a key in a message.
const MAX_LABEL: usize = 80;

/// Returns a key for messages: its text, or hex digits if it is not printable. A long key is cut.
pub fn label_key(key: &[u8]) -> String {
    // A backtick would begin a command.
    let text = match printable_text(key) {
        Some(text) => escape_word(text),
        None => format!("0x{}", etcdsh_base::file::to_hex(key.get(..MAX_LABEL).unwrap_or(key))),
    };
    match text.char_indices().nth(MAX_LABEL) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text,
    }
}

/// The affected keys, as they were when the change was planned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedKeys {
    /// Revision at which they were read.
    pub revision: Revision,
    /// Number of keys to change.
    pub count: i64,
    pub first: Vec<KeyBytes>,
    /// Revision of the last change, if it is one key that exists.
    pub mod_revision: Option<Revision>,
    /// The use by Kubernetes, if a key has one.
    pub kubernetes: Option<KubernetesUse>,
}

impl ObservedKeys {
    /// Describes the number of keys and the first of them.
    pub fn describe(&self) -> String {
        let names = self.first.iter().map(|key| label_key(&key.0)).join(", ");
        match usize::try_from(self.count) {
            Ok(1) => format!("1 key: {names}"),
            Ok(count) if count > self.first.len() => format!("{count} keys: {names}, …"),
            _ => format!("{} keys: {names}", self.count),
        }
    }
}

/// The value that a change writes. It has no `Serialize`, and its `Debug` hides it: a value may be a secret, and no
/// journal holds one.
#[derive(Clone, PartialEq, Eq)]
pub struct NewValue {
    pub value: Arc<[u8]>,
    pub lease: Option<LeaseId>,
}

impl std::fmt::Debug for NewValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NewValue({} bytes)", self.value.len())
    }
}

pub fn format_key_count(count: i64) -> String {
    if count == 1 { "1 key".to_owned() } else { format!("{count} keys") }
}

/// Number of pages that are buffered between the reader and its consumer.
const PAGES_AHEAD: usize = 2;
/// Number of single keys that are read at the same time.
pub const PARALLEL_READS: usize = 64;
/// Number of keys that are looked up at once.
const LOOKUP_KEYS: usize = 5_000;

/// The source of older values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ValueSource {
    /// etcd's history, at a revision.
    Revision(Revision),
    Snapshot(PathBuf),
}

impl ValueSource {
    /// Returns the arguments with which `kube get` reads this state.
    pub fn to_arguments(&self) -> String {
        match self {
            ValueSource::Revision(revision) => format!("--revision {revision}"),
            ValueSource::Snapshot(path) => format!("--db {}", quote_argument(&path.to_string_lossy())),
        }
    }
}

struct PageQueue(mpsc::Sender<Vec<KeyValue>>);

impl KeySink for PageQueue {
    async fn accept_keys(&mut self, items: Vec<KeyValue>) -> Result<()> {
        self.0.send(items).await.map_err(|_| CallInterrupted.into())
    }
}

/// Reads the selected keys from a source, in order, and passes them to `accept` page by page. It returns only after
/// `accept` has returned, so that no write is dropped halfway.
///
/// # Errors
/// `accept` failed, or the source cannot be read to its end.
pub async fn read_stored_keys(
    ctx: &CallContext<'_>,
    keys: &KeySelection,
    source: &ValueSource,
    keys_only: bool,
    mut accept: impl AsyncFnMut(Vec<KeyValue>) -> Result<()>,
) -> Result<()> {
    let (sender, mut pages) = mpsc::channel::<Vec<KeyValue>>(PAGES_AHEAD);
    let produce = send_stored_keys(ctx, keys, source, keys_only, sender);
    let consume = async move {
        while let Some(mut page) = pages.recv().await {
            page.retain(|item| keys.contains(&item.key));
            accept(page).await?;
        }
        Ok(())
    };

    let (produced, consumed) = join(produce, consume).await;
    // A consumer that fails closes the channel, which can fail the producer too. So its error comes first.
    consumed.and(produced)
}

/// Sends the pages of a source to a channel. Those of a snapshot may also have the keys between those of a list.
async fn send_stored_keys(
    ctx: &CallContext<'_>,
    keys: &KeySelection,
    source: &ValueSource,
    keys_only: bool,
    sender: mpsc::Sender<Vec<KeyValue>>,
) -> Result<()> {
    match (source, keys) {
        (ValueSource::Revision(revision), KeySelection::List(listed)) => {
            let cluster = ctx.require_cluster()?;
            let mut queue = PageQueue(sender);
            let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
            for part in listed.chunks(PARALLEL_READS) {
                queue.accept_keys(read_listed_keys(cluster, &node, part, *revision, keys_only).await?).await?;
            }
            Ok(())
        }
        (ValueSource::Revision(revision), _) => {
            let query = keys.to_query(*revision, keys_only);
            read_keys(ctx.require_cluster()?, query, None, &mut PageQueue(sender)).await.map(drop)
        }
        (ValueSource::Snapshot(path), _) => {
            let mut query = keys.to_query(Revision(0), keys_only);
            if query.end.is_empty() {
                query.end = [query.key.as_slice(), &[0]].concat();
            }
            let query = query.to_file_query(None);
            crate::file_source::read_file(ctx, "snapshot", path, move |image| {
                let send = |page: Vec<etcdsh_storage::format::view::StoredKey>| {
                    sender.blocking_send(page.into_iter().map(KeyValue::from).collect()).is_ok()
                };
                etcdsh_storage::format::view::read_keys(image, query, send).map(drop)
            })
            .await
        }
    }
}

/// Reads keys one by one, because those between them may be many, or denied to the user. The member must have reached
/// the revision.
pub async fn read_listed_keys(
    cluster: &Cluster,
    node: &Node,
    keys: &[KeyBytes],
    revision: Revision,
    keys_only: bool,
) -> Result<Vec<KeyValue>> {
    let read = async |key: &KeyBytes| {
        let query = KeySelection::Key(key.clone()).to_query(revision, keys_only);
        let consistency = if revision.0 > 0 { ReadConsistency::Serializable } else { query.consistency };
        node.read_range(&RangeQuery { consistency, ..query }, cluster.call_deadline()).await.map(|page| page.items)
    };
    futures_util::stream::iter(keys).map(read).buffered(PARALLEL_READS).try_concat().await
}

/// The keys of a source that do not exist now.
#[derive(Debug, Default)]
pub struct MissingKeys {
    pub count: i64,
    pub first: Vec<Vec<u8>>,
    /// The number of keys in the source that exist.
    pub existing: i64,
}

/// Counts the selected keys of a source that do not exist now. `check` gets every key of the source.
///
/// # Errors
/// The source or the cluster cannot be read.
pub async fn count_missing_keys(
    ctx: &CallContext<'_>,
    keys: &KeySelection,
    source: &ValueSource,
    named: usize,
    mut check: impl FnMut(&[u8]),
) -> Result<MissingKeys> {
    let cluster = ctx.require_cluster()?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;

    let mut missing = MissingKeys::default();
    let mut batch = Vec::new();
    read_stored_keys(ctx, keys, source, true, async |page| {
        for item in page {
            check(&item.key);
            batch.push(item.key);
            if batch.len() >= LOOKUP_KEYS {
                missing.add_batch(std::mem::take(&mut batch), keys, cluster, &node, named).await?;
            }
        }
        Ok(())
    })
    .await?;
    missing.add_batch(batch, keys, cluster, &node, named).await?;
    Ok(missing)
}

impl MissingKeys {
    async fn add_batch(
        &mut self,
        batch: Vec<Vec<u8>>,
        keys: &KeySelection,
        cluster: &Cluster,
        node: &Node,
        named: usize,
    ) -> Result<()> {
        let existing = if let KeySelection::Prefix(_) = keys {
            find_existing_keys(cluster, node, &batch).await?
        } else {
            let listed: Vec<_> = batch.iter().cloned().map(KeyBytes).collect();
            read_listed_keys(cluster, node, &listed, Revision(0), true)
                .await?
                .into_iter()
                .map(|item| item.key)
                .collect()
        };

        for key in batch {
            if existing.contains(&key) {
                self.existing += 1;
                continue;
            }
            self.count += 1;
            if self.first.len() < named {
                self.first.push(key);
            }
        }
        Ok(())
    }
}

/// Returns those of the sorted keys that exist now.
async fn find_existing_keys(cluster: &Cluster, node: &Node, sorted: &[Vec<u8>]) -> Result<HashSet<Vec<u8>>> {
    let (Some(first), Some(last)) = (sorted.first(), sorted.last()) else { return Ok(HashSet::new()) };
    let mut query = RangeQuery {
        key: first.clone(),
        end: [last.as_slice(), &[0]].concat(),
        revision: 0,
        limit: i64::try_from(LOOKUP_KEYS).unwrap_or(i64::MAX),
        keys_only: true,
        count_only: false,
        consistency: ReadConsistency::Linearizable,
    };

    let mut existing = HashSet::new();
    loop {
        let page = node.read_range(&query, cluster.call_deadline()).await?;
        let next_key = match page.items.last() {
            Some(last) if page.more => Some([last.key.as_slice(), &[0]].concat()),
            _ => None,
        };
        existing.extend(page.items.into_iter().map(|item| item.key));

        let Some(next_key) = next_key else { break };
        query.key = next_key;
    }

    // The range may have many more keys than the source.
    existing.retain(|key| sorted.binary_search(key).is_ok());
    Ok(existing)
}

/// Reads one key from a source.
///
/// # Errors
/// The source cannot be read.
pub async fn read_stored_key(
    ctx: &CallContext<'_>,
    keys: &KeySelection,
    source: &ValueSource,
) -> Result<Option<KeyValue>> {
    let mut found = None;
    read_stored_keys(ctx, keys, source, false, async |page| {
        found = found.take().or_else(|| page.into_iter().next());
        Ok(())
    })
    .await?;
    Ok(found)
}

/// Returns whether etcd still has its state at a revision.
///
/// # Errors
/// No member responds.
pub async fn is_revision_readable(cluster: &Arc<Cluster>, keys: &KeySelection, at: Revision) -> Result<bool> {
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    match node.read_range(&keys.to_probe(at), cluster.call_deadline()).await {
        Ok(_) => Ok(true),
        Err(error) if error.code() == codes::COMPACTED => Ok(false),
        Err(error) => Err(error),
    }
}

/// The use of a key by Kubernetes. If two apply, the later variant takes precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KubernetesUse {
    /// Events, and no other keys. They expire anyway, so they may be deleted together.
    Events,
    /// An object of the API server.
    Object,
    /// An object that the API server has encrypted.
    Encrypted,
    /// Data that only Kubernetes itself may change, such as allocated addresses and ports.
    Internal,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selections_survive_the_journal() {
        for key in [&b"/a"[..], b"/a\xff\x00", b"[1]"] {
            let key = KeyBytes(key.to_vec());
            for selection in [KeySelection::Key(key.clone()), KeySelection::Prefix(key.clone())] {
                let text = serde_json::to_string(&selection).unwrap();
                assert_eq!(serde_json::from_str::<KeySelection>(&text).unwrap(), selection, "{text}");
            }
        }
    }

    #[test]
    fn keys_in_messages_are_short_and_harmless() {
        assert_eq!(label_key(b"/a`health`\n"), "/a\\u{60}health\\u{60}\\n");
        assert_eq!(label_key(&[0xff, 0]), "0xff00");
        assert_eq!(label_key(&[b'x'; 500]).chars().count(), MAX_LABEL + 1);
        let value = NewValue { value: b"secret"[..].into(), lease: None };
        assert_eq!(format!("{value:?}"), "NewValue(6 bytes)");
    }
}
