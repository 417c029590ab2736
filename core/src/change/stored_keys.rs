//! Reading of older keys, from etcd's history or from a snapshot, in constant memory.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::join;
use futures_util::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::change::key_selection::KeySelection;
use crate::context::CallContext;
use crate::error::{CallInterrupted, Result};
use crate::format::view;
use crate::id::Revision;
use crate::offline;
use crate::rpc::{Cluster, KeySink, KeyValue, Node, RangeQuery, ReadConsistency, find_reader, read_keys};
use crate::units::{KeyBytes, quote_argument};

/// Pages between the reader and its user.
const PAGES_AHEAD: usize = 2;
/// Number of single keys that are read at the same time.
pub(crate) const PARALLEL_READS: usize = 64;
/// Number of keys that are looked up at once.
const LOOKUP_KEYS: usize = 5_000;

/// The place of older values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ValueSource {
    /// etcd's history, at a revision.
    Revision(Revision),
    /// A snapshot.
    Snapshot(PathBuf),
}

impl ValueSource {
    /// Returns the arguments with which `kube get` reads this state.
    pub(crate) fn to_arguments(&self) -> String {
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

/// Reads the selected keys from a source, in order, and passes them to `accept` page by page. It returns only after `accept` has
/// returned, so that no write is dropped halfway.
///
/// # Errors
/// `accept` failed, or the source cannot be read to its end.
pub(crate) async fn read_stored_keys(
    ctx: &CallContext<'_>,
    keys: &KeySelection,
    source: &ValueSource,
    keys_only: bool,
    mut accept: impl AsyncFnMut(Vec<KeyValue>) -> Result<()>,
) -> Result<()> {
    let (sender, mut pages) = mpsc::channel::<Vec<KeyValue>>(PAGES_AHEAD);
    let produce = async move {
        match (source, keys) {
            (ValueSource::Revision(revision), KeySelection::List(listed)) => {
                let (cluster, mut queue) = (ctx.require_cluster()?, PageQueue(sender));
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
                offline::read_file(ctx, "snapshot", path, move |image| {
                    let send = |page: Vec<view::StoredKey>| {
                        sender.blocking_send(page.into_iter().map(KeyValue::from).collect()).is_ok()
                    };
                    view::read_keys(image, query, send).map(drop)
                })
                .await
            }
        }
    };
    let consume = async move {
        while let Some(mut page) = pages.recv().await {
            page.retain(|item| keys.contains(&item.key));
            accept(page).await?;
        }
        Ok(())
    };
    let (produced, consumed) = join(produce, consume).await;
    consumed.and(produced)
}

/// Reads keys one by one, because those between them may be many, or denied to the user. The member must have reached the revision.
pub(crate) async fn read_listed_keys(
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
pub(crate) struct MissingKeys {
    /// Their number.
    pub(crate) count: i64,
    /// The first of them.
    pub(crate) first: Vec<Vec<u8>>,
    /// The number of keys in the source that exist.
    pub(crate) existing: i64,
}

/// Counts the selected keys of a source that do not exist now. `check` gets every key of the source.
///
/// # Errors
/// The source or the cluster cannot be read.
pub(crate) async fn count_missing_keys(
    ctx: &CallContext<'_>,
    keys: &KeySelection,
    source: &ValueSource,
    named: usize,
    mut check: impl FnMut(&[u8]),
) -> Result<MissingKeys> {
    let cluster = ctx.require_cluster()?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    let (mut missing, mut batch) = (MissingKeys::default(), Vec::new());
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
        let Some(last) = page.items.last().filter(|_| page.more) else {
            existing.extend(page.items.into_iter().map(|item| item.key));
            break;
        };
        query.key = [last.key.as_slice(), &[0]].concat();
        existing.extend(page.items.into_iter().map(|item| item.key));
    }
    // The range may have many more keys than the source.
    existing.retain(|key| sorted.binary_search(key).is_ok());
    Ok(existing)
}

/// Reads one key from a source.
///
/// # Errors
/// The source cannot be read.
pub(crate) async fn read_stored_key(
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
pub(crate) async fn is_revision_readable(cluster: &Arc<Cluster>, keys: &KeySelection, at: Revision) -> Result<bool> {
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    match node.read_range(&keys.to_probe(at), cluster.call_deadline()).await {
        Ok(_) => Ok(true),
        Err(error) if error.code() == "compacted" => Ok(false),
        Err(error) => Err(error),
    }
}
