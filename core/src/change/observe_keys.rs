//! Observation of the keys that a change is about to write or delete.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::try_join_all;

use crate::args::BadArgument;
use crate::change::guard::{KubernetesUse, find_kubernetes_use, find_use_below};
use crate::change::key_selection::{KeySelection, ObservedKeys};
use crate::change::stored_keys::{PARALLEL_READS, ValueSource, read_listed_keys, read_stored_key};
use crate::context::CallContext;
use crate::error::Result;
use crate::format::schema::KeyAccess;
use crate::id::Revision;
use crate::kube::kind_names::is_built_in_resource;
use crate::kube::storage_key::{KNOWN_PREFIXES, KUBE_SYSTEM_KEY, ObjectKey};
use crate::kube::stored_value::StoredValue;
use crate::rpc::{Cluster, KeyValue, Node, RangePage, RangeQuery, ReadConsistency, find_reader, prefix_end};
use crate::units::KeyBytes;

/// The number of keys that a plan names.
pub(crate) const NAMED_KEYS: usize = 5;
/// The key of the lock of changes.
const LOCK_KEY: &[u8] = b"etcdsh/change";
/// The beginnings of values that Kubernetes writes: protobuf, and encrypted data. Its keys can have any prefix.
const KUBERNETES_VALUES: [&[u8]; 2] = [b"k8s\0", b"k8s:enc:"];
/// The most parts that a storage prefix of Kubernetes is expected to have.
const MAX_PREFIX_PARTS: usize = 4;
/// The number of keys in a read of the search for Kubernetes. One read is enough for keys without folders.
const SEARCH_PAGE: i64 = 20;
/// The number of folders below a prefix that are searched for Kubernetes.
const MAX_FOLDERS: usize = 20;

/// Returns the selection for the arguments `key` and `prefix`, of which exactly one is needed.
///
/// # Errors
/// Both or none are given, or one is empty.
pub(crate) fn select_keys(key: Option<KeyBytes>, prefix: Option<KeyBytes>) -> Result<KeySelection> {
    let invalid = |argument, problem, help| Err(BadArgument::invalid(argument, problem, help).into());
    match (key, prefix) {
        (Some(_), Some(_)) => invalid("prefix", "cannot be combined with a key", "pass only one of them"),
        (None, None) => invalid("key", "is missing", "pass a key, or `--prefix`"),
        (Some(key), None) if key.0.is_empty() => invalid("key", "is empty", "pass a key, or `--prefix`"),
        (None, Some(prefix)) if prefix.0.is_empty() => {
            invalid("prefix", "is empty, which would select every key", "pass the beginning of the keys")
        }
        (Some(key), None) => Ok(KeySelection::Key(key)),
        (None, Some(prefix)) => Ok(KeySelection::Prefix(prefix)),
    }
}

/// Reads the number of the selected keys and the first of them. Also returns the first key with its value.
///
/// # Errors
/// The cluster cannot be read, or a key is the lock of changes.
pub(crate) async fn observe_keys(
    ctx: &CallContext<'_>,
    keys: &KeySelection,
) -> Result<(ObservedKeys, Option<KeyValue>)> {
    let cluster = ctx.require_cluster()?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    let search = KubernetesSearch { cluster, node: &node };
    let page = match node.read_range(&build_first_query(keys), cluster.call_deadline()).await {
        Ok(page) => page,
        Err(error) => {
            let (key, end) = keys.to_range();
            let error = node.explain_denial(error, KeyAccess::ReadWrite, &key, &end).await;
            let reason = "a change also reads its keys, so that it overwrites nothing unseen";
            return Err(if error.code() == "permission_denied" { error.with_help(reason) } else { error });
        }
    };
    check_not_locked(cluster, &node, keys).await?;
    let first: Vec<_> = page.items.iter().take(NAMED_KEYS).map(|item| KeyBytes(item.key.clone())).collect();
    let by_name = search.find_use(keys, &page).await?;
    let is_key = matches!(keys, KeySelection::Key(_));
    let items =
        if is_key { page.items } else { read_listed_keys(cluster, &node, &first, page.revision, false).await? };
    let observed = ObservedKeys {
        revision: page.revision,
        count: page.count,
        first,
        mod_revision: items.first().filter(|_| is_key).map(|item| item.mod_revision),
        kubernetes: by_name.max(items.iter().find_map(|item| find_use_by_value(&item.value))),
    };
    Ok((observed, items.into_iter().next()))
}

/// Reads a list of keys, and returns those that exist.
///
/// # Errors
/// The cluster cannot be read, or a key is the lock of changes.
pub(crate) async fn observe_list(ctx: &CallContext<'_>, listed: &[KeyBytes]) -> Result<(ObservedKeys, Vec<KeyBytes>)> {
    let (cluster, keys) = (ctx.require_cluster()?, KeySelection::List(listed.to_vec()));
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    check_not_locked(cluster, &node, &keys).await?;
    let revision = match listed {
        [] => Revision(0),
        _ => node.read_range(&keys.to_probe(Revision(0)), cluster.call_deadline()).await?.revision,
    };
    let (mut existing, mut kubernetes) = (Vec::new(), None);
    for part in listed.chunks(PARALLEL_READS) {
        for KeyValue { key, value, .. } in read_listed_keys(cluster, &node, part, revision, false).await? {
            kubernetes = kubernetes.or(find_kubernetes_use(&key)).or(find_use_by_value(&value));
            existing.push(KeyBytes(key));
        }
    }
    let search = KubernetesSearch { cluster, node: &node };
    if !search.find_prefixes_of(existing.iter().map(|key| &key.0[..]), 1).await?.is_empty() {
        kubernetes = Some(KubernetesUse::Object);
    }
    let (count, first) =
        (i64::try_from(existing.len()).unwrap_or(i64::MAX), existing.iter().take(NAMED_KEYS).cloned().collect());
    Ok((ObservedKeys { revision, count, first, mod_revision: None, kubernetes }, existing))
}

/// Returns the query for one key with its value, or for the first names of a prefix.
fn build_first_query(keys: &KeySelection) -> RangeQuery {
    RangeQuery { limit: SEARCH_PAGE, ..keys.to_query(Revision(0), !matches!(keys, KeySelection::Key(_))) }
}

/// Returns whether Kubernetes wrote a value.
pub(crate) fn is_kubernetes_value(value: &[u8]) -> bool {
    KUBERNETES_VALUES.iter().any(|start| value.starts_with(start))
}

/// Returns the use by Kubernetes that a value shows.
fn find_use_by_value(value: &[u8]) -> Option<KubernetesUse> {
    is_kubernetes_value(value).then(|| match StoredValue::parse(value) {
        StoredValue::Encrypted { .. } => KubernetesUse::Encrypted,
        _ => KubernetesUse::Object,
    })
}

/// Completes the use of one key by Kubernetes with what its older value shows.
///
/// # Errors
/// The source cannot be read.
pub(crate) async fn add_older_use(
    ctx: &CallContext<'_>,
    keys: &KeySelection,
    source: &ValueSource,
    known: Option<KubernetesUse>,
) -> Result<Option<KubernetesUse>> {
    let (KeySelection::Key(_), Some(_)) = (keys, known) else { return Ok(known) };
    Ok(known.max(read_stored_key(ctx, keys, source).await?.and_then(|old| find_use_by_value(&old.value))))
}

/// Returns the storage prefixes of the API servers that use a cluster.
///
/// # Errors
/// The cluster cannot be read.
pub(crate) async fn find_storage_prefixes(cluster: &Arc<Cluster>) -> Result<BTreeSet<Vec<u8>>> {
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    let search = KubernetesSearch { cluster, node: &node };
    let Some(page) = search.read_first_keys(b"/").await? else { return Ok(BTreeSet::new()) };
    let mut found = search.find_prefixes_below(b"/", &page).await?;
    for prefix in KNOWN_PREFIXES {
        // An etcd for single resources has no namespaces, and other programs have a registry too.
        let folder = format!("{prefix}/").into_bytes();
        let is_object = |item: &KeyValue| {
            ObjectKey::parse_below(prefix, &item.key).is_some_and(|key| is_built_in_resource(key.resource))
        };
        if search.read_first_keys(&folder).await?.is_some_and(|page| page.items.iter().any(is_object)) {
            found.insert(prefix.into());
        }
        found.extend(search.find_prefixes_of([&folder[..]], 1).await?);
    }
    Ok(found)
}

/// Finds keys of Kubernetes by their names. An API server can have any storage prefix, and several can share a cluster. Keys that the
/// user may not read count as missing.
struct KubernetesSearch<'s> {
    cluster: &'s Cluster,
    node: &'s Node,
}

impl KubernetesSearch<'_> {
    /// A short prefix such as `/` can have keys of Kubernetes after many others.
    async fn find_use(&self, keys: &KeySelection, first: &RangePage) -> Result<Option<KubernetesUse>> {
        let start = keys.first_key();
        let known =
            find_kubernetes_use(start).or_else(|| first.items.iter().find_map(|item| find_kubernetes_use(&item.key)));
        // An API server's prefix always begins with a slash.
        if known.is_some() || !start.starts_with(b"/") {
            return Ok(known);
        }
        if let Some(storage_prefix) = self.find_prefixes_of([start], 1).await?.first() {
            return Ok(find_use_below(storage_prefix, start));
        }
        let KeySelection::Prefix(_) = keys else { return Ok(None) };
        let below = KNOWN_PREFIXES.iter().map(|known| format!("{known}/").into_bytes());
        for longer in below.filter(|longer| longer.starts_with(start)) {
            if self.read_first_keys(&longer).await?.is_some_and(|page| !page.items.is_empty()) {
                return Ok(Some(KubernetesUse::Object));
            }
        }
        Ok(self.find_prefixes_below(start, first).await?.first().map(|_| KubernetesUse::Object))
    }

    async fn read_first_keys(&self, prefix: &[u8]) -> Result<Option<RangePage>> {
        let query = build_first_query(&KeySelection::Prefix(KeyBytes(prefix.to_vec())));
        self.node.read_if_permitted(&query, self.cluster.call_deadline()).await
    }

    /// Finds the storage prefixes in the first folders below a prefix, whose first keys are known.
    async fn find_prefixes_below(&self, prefix: &[u8], first: &RangePage) -> Result<BTreeSet<Vec<u8>>> {
        let mut query = build_first_query(&KeySelection::Prefix(KeyBytes(prefix.to_vec())));
        let (mut items, mut folders) = (first.items.clone(), BTreeSet::new());
        while let Some(last) = items.last().map(|item| item.key.clone()).filter(|_| first.more) {
            folders.extend(items.iter().map(|item| find_folder(prefix, &item.key).to_vec()));
            if folders.len() >= MAX_FOLDERS {
                break;
            }
            let (folder, known) = (find_folder(prefix, &last), items.len());
            query.key = if folder.len() < last.len() { prefix_end(folder) } else { [folder, &[0]].concat() };
            // Before 3.7 a server counts the whole range of each read. So the next folder is looked for nearby first: where the last
            // byte of its name is one higher, then the first one.
            let near = [folder.len() - 1, prefix.len() + 1].into_iter().filter_map(|length| folder.get(..length));
            let near = near.map(|start| prefix_end(&prefix_end(start))).filter(|end| end.starts_with(prefix));
            for end in near.chain([prefix_end(prefix)]) {
                if items.len() == known && end > query.key {
                    query.end = end;
                    items.extend(self.node.read_range(&query, self.cluster.call_deadline()).await?.items);
                }
            }
            if items.len() == known {
                break;
            }
        }
        self.find_prefixes_of(items.iter().map(|item| &item.key[..]), prefix.len()).await
    }

    /// Finds the storage prefixes of keys: beginnings of at least `shortest` bytes below which there is the namespace `kube-system`.
    async fn find_prefixes_of<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k [u8]>,
        shortest: usize,
    ) -> Result<BTreeSet<Vec<u8>>> {
        let mut beginnings = BTreeSet::new();
        for key in keys.into_iter().filter(|key| key.starts_with(b"/")) {
            let slashes = key.iter().enumerate().skip(1).filter(|(_, byte)| **byte == b'/').take(MAX_PREFIX_PARTS);
            beginnings.extend(slashes.filter(|(end, _)| *end >= shortest).filter_map(|(end, _)| key.get(..end)));
        }
        let check = async |prefix: &&[u8]| {
            let landmark = KeySelection::Key(KeyBytes([prefix, KUBE_SYSTEM_KEY.as_bytes()].concat()));
            let page = self.node.read_if_permitted(&landmark.to_probe(Revision(0)), self.cluster.call_deadline()).await;
            page.map(|page| page.filter(|page| page.count > 0).map(|_| prefix.to_vec()))
        };
        let mut found = BTreeSet::new();
        for part in Vec::from_iter(beginnings).chunks(PARALLEL_READS) {
            found.extend(try_join_all(part.iter().map(&check)).await?.into_iter().flatten());
        }
        Ok(found)
    }
}

/// Returns a key up to its first slash after a prefix, or all of it.
fn find_folder<'k>(prefix: &[u8], key: &'k [u8]) -> &'k [u8] {
    let length = key.iter().skip(prefix.len()).position(|byte| *byte == b'/');
    length.and_then(|length| key.get(..=prefix.len() + length)).unwrap_or(key)
}

/// Checks that the keys do not include the lock of a change in progress.
async fn check_not_locked(cluster: &Arc<Cluster>, node: &Node, keys: &KeySelection) -> Result<()> {
    if !keys.contains(LOCK_KEY) {
        return Ok(());
    }
    let lock = KeySelection::Key(KeyBytes(LOCK_KEY.to_vec())).to_query(Revision(0), true);
    if matches!(keys, KeySelection::Key(_)) || node.read_range(&lock, cluster.call_deadline()).await?.count > 0 {
        let argument = if matches!(keys, KeySelection::Prefix(_)) { "prefix" } else { "key" };
        let help = "it disappears when that change ends; `change list` shows the changes of this machine";
        return Err(BadArgument::invalid(argument, "includes the lock of a change in progress", help).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::summarize_errors;

    #[test]
    fn exactly_one_selection_is_needed() {
        let select = |key: Option<&str>, prefix: Option<&str>| {
            let bytes = |text: &str| KeyBytes(text.as_bytes().to_vec());
            select_keys(key.map(bytes), prefix.map(bytes))
        };
        assert_eq!(select(Some("a"), None).unwrap().label(), "a");
        assert_eq!(select(None, Some("/a")).unwrap().label(), "/a*");
        let wrong = [(None, None), (Some("a"), Some("b")), (Some(""), None), (None, Some(""))];
        let errors = wrong.map(|(key, prefix)| select(key, prefix).unwrap_err());
        insta::assert_snapshot!(summarize_errors(errors), @"
        invalid_argument (key):
          help: `--prefix`
        invalid_argument (prefix):
          help:
        invalid_argument (key):
          help: `--prefix`
        invalid_argument (prefix):
          help:
        ");
    }
}
