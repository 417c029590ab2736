//! Observation of the keys that a change is about to write or delete, and the refusals for Kubernetes keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use etcdsh_base::args::BadArgument;
use etcdsh_base::codes;
use etcdsh_base::concurrent::try_join_all;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::id::Revision;
use etcdsh_base::units::{KeyBytes, quote_argument};
use etcdsh_client::rpc::{Cluster, KeyValue, Node, RangePage, RangeQuery, ReadConsistency, find_reader, prefix_end};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::keys::{
    KeySelection, KubernetesUse, NAMED_KEYS, ObservedKeys, PARALLEL_READS, ValueSource, read_listed_keys,
    read_stored_key,
};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_storage::format::schema::KeyAccess;
use etcdsh_storage::kube::kind_names::{is_built_in_resource, name_of_resource};
use etcdsh_storage::kube::storage_key::{
    BOOTSTRAP_PREFIX, COMPACTION_KEY, KNOWN_PREFIXES, KUBE_SYSTEM_KEY, KubernetesKey, ObjectKey, SERVER_RESOURCES,
    prefix_of_kube_system,
};
use etcdsh_storage::kube::stored_value::StoredValue;

use crate::engine::lock::LOCK_KEY;
use crate::simulate::predicted_steps::predict_keys;

/// The beginnings of values that Kubernetes writes: protobuf, and encrypted data. Its keys can have any prefix.
const KUBERNETES_VALUES: [&[u8]; 2] = [b"k8s\0", b"k8s:enc:"];
/// The most parts that a storage prefix of Kubernetes is expected to have.
const MAX_PREFIX_PARTS: usize = 4;
/// The page size of the search for Kubernetes keys. One read is enough for a flat keyspace.
const SEARCH_PAGE: i64 = 20;
/// The number of directories below a prefix that are searched for Kubernetes.
const MAX_DIRECTORIES: usize = 20;

/// Returns the selection for the arguments `key` and `prefix`, of which exactly one is needed.
///
/// # Errors
/// Both or none are given, or one is empty.
pub fn select_keys(key: Option<KeyBytes>, prefix: Option<KeyBytes>) -> Result<KeySelection> {
    let reject = |argument, problem, help| Err(BadArgument::invalid(argument, problem, help).into());
    match (key, prefix) {
        (Some(_), Some(_)) => reject("prefix", "cannot be combined with a key", "pass either a key or a prefix"),
        (None, None) => reject("key", "is missing", "pass a key, or `--prefix`"),
        (Some(key), None) if key.0.is_empty() => reject("key", "is empty", "pass a key, or `--prefix`"),
        (None, Some(prefix)) if prefix.0.is_empty() => {
            reject("prefix", "is empty, which would select every key", "pass a prefix that is not empty")
        }
        (Some(key), None) => Ok(KeySelection::Key(key)),
        (None, Some(prefix)) => Ok(KeySelection::Prefix(prefix)),
    }
}

/// Reads the number of the selected keys and the first of them. Also returns the first key with its value.
///
/// # Errors
/// The cluster cannot be read, or a key is the lock of changes.
pub async fn observe_keys(ctx: &CallContext<'_>, keys: &KeySelection) -> Result<(ObservedKeys, Option<KeyValue>)> {
    let cluster = ctx.require_cluster()?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    let search = KubernetesSearch { cluster, node: &node };
    let page = match node.read_range(&build_first_query(keys), cluster.call_deadline()).await {
        Ok(page) => page,
        Err(error) => {
            let (key, end) = keys.to_range();
            let error = node.explain_denial(error, KeyAccess::ReadWrite, &key, &end).await;
            let reason = "read permission is also required, because a change reads the keys before it overwrites them";
            return Err(if error.code() == codes::PERMISSION_DENIED { error.with_help(reason) } else { error });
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
        mod_revision: if is_key { items.first().map(|item| item.mod_revision) } else { None },
        kubernetes: by_name.max(items.iter().find_map(|item| find_use_by_value(&item.value))),
    };
    let observed = predict_keys(ctx, &node, keys, observed).await?;
    Ok((observed, items.into_iter().next()))
}

/// Reads a list of keys, and returns those that exist, each with the revision of its last change.
///
/// # Errors
/// The cluster cannot be read, or a key is the lock of changes.
pub async fn observe_list(
    ctx: &CallContext<'_>,
    listed: &[KeyBytes],
) -> Result<(ObservedKeys, BTreeMap<KeyBytes, Revision>)> {
    let cluster = ctx.require_cluster()?;
    let keys = KeySelection::List(listed.to_vec());
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    check_not_locked(cluster, &node, &keys).await?;
    let revision = match listed {
        [] => Revision(0),
        _ => node.read_range(&keys.to_probe(Revision(0)), cluster.call_deadline()).await?.revision,
    };

    let mut existing = BTreeMap::new();
    let mut kubernetes = None;
    for part in listed.chunks(PARALLEL_READS) {
        for KeyValue { key, value, mod_revision, .. } in read_listed_keys(cluster, &node, part, revision, false).await?
        {
            kubernetes = kubernetes.or(find_kubernetes_use(&key)).or(find_use_by_value(&value));
            existing.insert(KeyBytes(key), mod_revision);
        }
    }

    let search = KubernetesSearch { cluster, node: &node };
    if !search.find_prefixes_of(existing.keys().map(|key| &key.0[..]), 1).await?.is_empty() {
        kubernetes = Some(KubernetesUse::Object);
    }

    let count = i64::try_from(existing.len()).unwrap_or(i64::MAX);
    let first = existing.keys().take(NAMED_KEYS).cloned().collect();
    Ok((ObservedKeys { revision, count, first, mod_revision: None, kubernetes }, existing))
}

/// Returns the query for one key with its value, or for the first names of a prefix.
fn build_first_query(keys: &KeySelection) -> RangeQuery {
    RangeQuery { limit: SEARCH_PAGE, ..keys.to_query(Revision(0), !matches!(keys, KeySelection::Key(_))) }
}

/// Returns whether Kubernetes wrote a value.
pub fn is_kubernetes_value(value: &[u8]) -> bool {
    KUBERNETES_VALUES.iter().any(|start| value.starts_with(start))
}

/// Returns the use by Kubernetes that a value shows.
pub fn find_use_by_value(value: &[u8]) -> Option<KubernetesUse> {
    if !is_kubernetes_value(value) {
        return None;
    }

    match StoredValue::parse(value) {
        StoredValue::Encrypted { .. } => Some(KubernetesUse::Encrypted),
        _ => Some(KubernetesUse::Object),
    }
}

/// Refines how Kubernetes uses a key, based on its older value.
///
/// # Errors
/// The source cannot be read.
pub async fn add_older_use(
    ctx: &CallContext<'_>,
    keys: &KeySelection,
    source: &ValueSource,
    known: Option<KubernetesUse>,
) -> Result<Option<KubernetesUse>> {
    if known.is_none() || !matches!(keys, KeySelection::Key(_)) {
        return Ok(known);
    }

    let Some(old) = read_stored_key(ctx, keys, source).await? else { return Ok(known) };
    Ok(known.max(find_use_by_value(&old.value)))
}

/// Returns the storage prefixes of the API servers that use a cluster.
///
/// # Errors
/// The cluster cannot be read.
pub async fn find_storage_prefixes(cluster: &Arc<Cluster>) -> Result<BTreeSet<Vec<u8>>> {
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    let search = KubernetesSearch { cluster, node: &node };
    let Some(page) = search.read_first_keys(b"/").await? else { return Ok(BTreeSet::new()) };
    let mut found = search.find_prefixes_below(b"/", &page).await?;

    for prefix in KNOWN_PREFIXES {
        // An etcd for single resources has no namespaces, and other applications have a registry too.
        let directory = format!("{prefix}/").into_bytes();
        let is_object = |item: &KeyValue| {
            ObjectKey::parse_below(prefix, &item.key).is_some_and(|key| is_built_in_resource(key.resource))
        };
        if search.read_first_keys(&directory).await?.is_some_and(|page| page.items.iter().any(is_object)) {
            found.insert(prefix.into());
        }
        found.extend(search.find_prefixes_of([&directory[..]], 1).await?);
    }
    Ok(found)
}

/// Refines the use of several Kubernetes keys that are to be deleted, if all of them are events.
///
/// # Errors
/// The cluster cannot be read.
pub async fn mark_events(ctx: &CallContext<'_>, keys: &KeySelection, observed: &mut ObservedKeys) -> Result<()> {
    if observed.kubernetes.is_none() || matches!(keys, KeySelection::Key(_)) {
        return Ok(());
    }

    let cluster = ctx.require_cluster()?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    let found = KubernetesSearch { cluster, node: &node }.find_prefixes_of([keys.first_key()], 1).await?;
    for prefix in found.into_iter().chain(KNOWN_PREFIXES.map(Vec::from)) {
        let events = [prefix.as_slice(), b"/events/"].concat();
        if keys.list_ranges().iter().all(|(start, _)| start.starts_with(&events)) {
            observed.kubernetes = Some(KubernetesUse::Events);
        }
    }
    Ok(())
}

/// Finds Kubernetes keys by their names. An API server can have any storage prefix, and several can share a cluster.
/// Keys that the user may not read count as missing.
struct KubernetesSearch<'s> {
    cluster: &'s Cluster,
    node: &'s Node,
}

impl KubernetesSearch<'_> {
    /// Below a short prefix such as `/`, Kubernetes keys may follow many others.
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

        let prefixes = self.find_prefixes_below(start, first).await?;
        Ok(if prefixes.is_empty() { None } else { Some(KubernetesUse::Object) })
    }

    async fn read_first_keys(&self, prefix: &[u8]) -> Result<Option<RangePage>> {
        let query = build_first_query(&KeySelection::Prefix(KeyBytes(prefix.to_vec())));
        self.node.read_if_permitted(&query, self.cluster.call_deadline()).await
    }

    /// Finds the storage prefixes in the first directories below a prefix, whose first keys are known.
    async fn find_prefixes_below(&self, prefix: &[u8], first: &RangePage) -> Result<BTreeSet<Vec<u8>>> {
        let mut items = first.items.clone();
        let mut directories = BTreeSet::new();
        while first.more
            && let Some(last) = items.last().map(|item| item.key.clone())
        {
            directories.extend(items.iter().map(|item| find_directory(prefix, &item.key).to_vec()));
            if directories.len() >= MAX_DIRECTORIES {
                break;
            }

            let next = self.read_after_directory(prefix, &last).await?;
            if next.is_empty() {
                break;
            }
            items.extend(next);
        }

        self.find_prefixes_of(items.iter().map(|item| &item.key[..]), prefix.len()).await
    }

    /// Reads the first keys below a prefix that come after the directory of the key `last`.
    async fn read_after_directory(&self, prefix: &[u8], last: &[u8]) -> Result<Vec<KeyValue>> {
        let directory = find_directory(prefix, last);
        let mut query = build_first_query(&KeySelection::Prefix(KeyBytes(prefix.to_vec())));
        query.key = if directory.len() < last.len() { prefix_end(directory) } else { [directory, &[0]].concat() };

        // Before 3.7 a server counts the whole range of each read. So the next directory is looked for nearby first:
        // where the last byte of its name is one higher, then the first one.
        let starts = [directory.len() - 1, prefix.len() + 1].into_iter().filter_map(|length| directory.get(..length));
        let near = starts.map(|start| prefix_end(&prefix_end(start))).filter(|end| end.starts_with(prefix));
        for end in near.chain([prefix_end(prefix)]) {
            if end <= query.key {
                continue;
            }

            query.end = end;
            let page = self.node.read_range(&query, self.cluster.call_deadline()).await?;
            if !page.items.is_empty() {
                return Ok(page.items);
            }
        }
        Ok(Vec::new())
    }

    /// Finds the storage prefixes of keys: beginnings of at least `shortest` bytes below which there is the namespace
    /// `kube-system`.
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

        let check = async |prefix: &&[u8]| -> Result<Option<Vec<u8>>> {
            let landmark = KeySelection::Key(KeyBytes([prefix, KUBE_SYSTEM_KEY.as_bytes()].concat()));
            let page =
                self.node.read_if_permitted(&landmark.to_probe(Revision(0)), self.cluster.call_deadline()).await?;
            let exists = page.is_some_and(|page| page.count > 0);
            Ok(if exists { Some(prefix.to_vec()) } else { None })
        };

        let mut found = BTreeSet::new();
        for part in Vec::from_iter(beginnings).chunks(PARALLEL_READS) {
            found.extend(try_join_all(part.iter().map(&check)).await?.into_iter().flatten());
        }
        Ok(found)
    }
}

/// Returns a key up to its first slash after a prefix, or all of it.
fn find_directory<'k>(prefix: &[u8], key: &'k [u8]) -> &'k [u8] {
    let length = key.iter().skip(prefix.len()).position(|byte| *byte == b'/');
    length.and_then(|length| key.get(..=prefix.len() + length)).unwrap_or(key)
}

/// Checks that the keys do not include the lock of a change in progress.
async fn check_not_locked(cluster: &Arc<Cluster>, node: &Node, keys: &KeySelection) -> Result<()> {
    if !keys.contains(LOCK_KEY.as_bytes()) {
        return Ok(());
    }

    let lock = KeySelection::Key(KeyBytes(LOCK_KEY.into())).to_query(Revision(0), true);
    if matches!(keys, KeySelection::Key(_)) || node.read_range(&lock, cluster.call_deadline()).await?.count > 0 {
        let argument = if matches!(keys, KeySelection::Prefix(_)) { "prefix" } else { "key" };
        let help = "the lock key is deleted when the running change ends; `change list` shows the changes started \
             from this host";
        return Err(BadArgument::invalid(argument, "includes the lock of a change in progress", help).into());
    }
    Ok(())
}

/// Returns the use of a key, or of all keys with this beginning, by Kubernetes.
pub fn find_kubernetes_use(key: &[u8]) -> Option<KubernetesUse> {
    let is_bootstrap = key.starts_with(BOOTSTRAP_PREFIX) || BOOTSTRAP_PREFIX.strip_suffix(b"/") == Some(key);
    if key == COMPACTION_KEY || is_bootstrap {
        return Some(KubernetesUse::Internal);
    }

    let known = KNOWN_PREFIXES.iter().find_map(|prefix| find_use_below(prefix.as_bytes(), key));
    known.or_else(|| prefix_of_kube_system(key).map(|_| KubernetesUse::Object))
}

/// Returns the use of a key below a storage prefix, or none for any other key.
pub fn find_use_below(prefix: &[u8], key: &[u8]) -> Option<KubernetesUse> {
    let rest = key.strip_prefix(prefix)?.strip_prefix(b"/")?;
    let part = rest.split(|byte| *byte == b'/').next().unwrap_or_default();
    let is_internal = SERVER_RESOURCES.iter().any(|resource| resource.as_bytes() == part);
    Some(if is_internal { KubernetesUse::Internal } else { KubernetesUse::Object })
}

/// The maximum number of keys that can be deleted without `--expect`.
const MAX_WITHOUT_EXPECT: i64 = 10;
/// The remedy for a write to a Kubernetes object.
const API_SERVER_HELP: &str = "change Kubernetes objects through the API server, with kubectl apply or kubectl \
     delete. The API server validates objects and serves them from a cache, which a direct write to etcd can make \
     stale";

/// Returns how to change an object through the API server or, with the arguments that select an older state, how to
/// create it again.
fn suggest_api_server(keys: &KeySelection, old_state: Option<&str>) -> String {
    let Some(old_state) = old_state else { return API_SERVER_HELP.to_owned() };
    let parsed = match keys {
        KeySelection::Key(key) => KubernetesKey::parse(&key.0),
        _ => None,
    };
    let object = match parsed {
        Some(KubernetesKey::Object(ObjectKey { resource, namespace, name })) => {
            let namespace = namespace.map(|namespace| format!(" --namespace {}", quote_argument(namespace)));
            format!("{} {}{}", name_of_resource(resource), quote_argument(name), namespace.unwrap_or_default())
        }
        _ => "KIND NAME --namespace NAMESPACE".to_owned(),
    };
    format!(
        "recreate the object through the Kubernetes API server: `kube get {object} --manifest {old_state}` prints it \
         as JSON for `kubectl create -f -`"
    )
}

/// Returns what can be done with an encrypted object, or with its older state. No manifest can be made of it.
pub fn suggest_for_encrypted(keys: &KeySelection, old_state: Option<&str>) -> String {
    let key = keys.to_arguments();
    match old_state.map(|state| state.replacen("--db", "--snapshot", 1)) {
        Some(state) => format!(
            "if the object was deleted and the API servers still have its encryption key, restore it unchanged with \
             `undelete {key} {state} --allow kubernetes_key`"
        ),
        None => format!(
            "use kubectl. If the object's encryption key is lost, kubectl cannot delete it; in that case, run \
             `delete {key} --allow kubernetes_key`"
        ),
    }
}

/// Refuses to change a Kubernetes object, or to restore it from an older state, which `kube get` finds with these
/// arguments. The refusal can be overridden for one key at a time, and for events.
///
/// # Errors
/// There are several keys, or only Kubernetes itself may change the key. Nothing overrides that.
pub fn refuse_kubernetes_key(
    keys: &KeySelection,
    observed: &ObservedKeys,
    old_state: Option<String>,
) -> Result<Option<StepRefusal>> {
    match (keys, observed.kubernetes) {
        (_, None) => Ok(None),
        (KeySelection::Key(_), Some(KubernetesUse::Object)) => {
            let message = format!("{} is a Kubernetes object", keys.label());
            let remedy = suggest_api_server(keys, old_state.as_deref());
            Ok(Some(refusal(RefusalCode::KubernetesKey, message, remedy)))
        }
        (KeySelection::Key(_), Some(KubernetesUse::Encrypted)) => {
            let message = format!("{} is an encrypted Kubernetes object", keys.label());
            let remedy = suggest_for_encrypted(keys, old_state.as_deref());
            Ok(Some(refusal(RefusalCode::KubernetesKey, message, remedy)))
        }
        (_, Some(KubernetesUse::Events)) => {
            let message = format!("{} selects Kubernetes events", keys.label());
            let remedy = "if the API server works, delete them with kubectl; a purge in etcd cannot be undone";
            Ok(Some(refusal(RefusalCode::KubernetesKey, message, remedy)))
        }
        (_, Some(kind)) => Err(KubernetesKeysRefused { keys: keys.clone(), kind, old_state }.into()),
    }
}

/// Refuses to restore a Kubernetes object, which its value shows: the keys of an API server can have any prefix.
///
/// # Errors
/// There are several keys, or the refusal is not overridden.
pub(crate) fn refuse_kubernetes_value(keys: &KeySelection, old_state: String, allowed: &[RefusalCode]) -> Result<()> {
    if matches!(keys, KeySelection::Key(_)) && allowed.contains(&RefusalCode::KubernetesKey) {
        return Ok(());
    }
    Err(KubernetesKeysRefused { keys: keys.clone(), kind: KubernetesUse::Object, old_state: Some(old_state) }.into())
}

/// Refuses to delete more than a few keys, unless the user passed their number.
pub fn refuse_unexpected_count(observed: &ObservedKeys, expected: Option<i64>) -> Option<StepRefusal> {
    let count = observed.count;
    let (message, remedy) = match expected {
        Some(expected) if expected == count => return None,
        None if count <= MAX_WITHOUT_EXPECT => return None,
        Some(expected) if count == 0 => (
            format!("there are no keys to delete; the expected count is {expected}"),
            "check the keys; if none may match, pass `--expect 0`".to_owned(),
        ),
        Some(expected) => (
            format!("the command would delete {}; the expected count is {expected}", observed.describe()),
            format!("check the keys; to delete all of them, pass `--expect {count}`"),
        ),
        None => (
            format!("the command would delete {}", observed.describe()),
            format!("to confirm that all these keys should be deleted, pass `--expect {count}`"),
        ),
    };
    Some(refusal(RefusalCode::UnexpectedCount, message, remedy))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} {}", keys.label(), self.problem())]
#[info(code = RefusalCode::KubernetesKey.word(), sent = SendState::Never)]
#[help(if let KeySelection::List(_) = keys, "remove the Kubernetes keys from the list, and {}", suggest_api_server(keys, old_state.as_deref()))]
#[help(if old_state.is_none() && matches!(keys, KeySelection::Prefix(prefix) if prefix.0.ends_with(b"/events")), "to select only events, end the prefix with a slash")]
#[help(if let KeySelection::Prefix(_) = keys, "use a longer prefix that excludes the Kubernetes keys, or {}", suggest_api_server(keys, old_state.as_deref()))]
#[help(if let KubernetesUse::Internal = kind, "Kubernetes writes this key itself; restart the API server if the key seems wrong")]
#[help(suggest_api_server(keys, old_state.as_deref()))]
struct KubernetesKeysRefused {
    keys: KeySelection,
    kind: KubernetesUse,
    old_state: Option<String>,
}

impl KubernetesKeysRefused {
    fn problem(&self) -> &'static str {
        match (&self.keys, self.kind) {
            (KeySelection::Key(_), KubernetesUse::Internal) => {
                "is an internal Kubernetes key that only Kubernetes may change"
            }
            (KeySelection::Key(_), _) => "is a Kubernetes object",
            _ => "includes Kubernetes keys",
        }
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::error::Error;
    use etcdsh_base::id::Revision;
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_base::units::KeyBytes;
    use rstest::rstest;

    use super::*;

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

    #[rstest]
    #[case("/registry/pods/default/web", Some(KubernetesUse::Object))]
    #[case("/registry/apps.example.org/widgets/a", Some(KubernetesUse::Object))]
    #[case("/kubernetes.io/secrets/default/a", Some(KubernetesUse::Object))]
    #[case("/registry/ranges/serviceips", Some(KubernetesUse::Internal))]
    #[case("/registry/masterleases/10.0.0.1", Some(KubernetesUse::Internal))]
    #[case("/registry/peerserverleases/a", Some(KubernetesUse::Internal))]
    #[case("compact_rev_key", Some(KubernetesUse::Internal))]
    #[case("/bootstrap/abc", Some(KubernetesUse::Internal))]
    #[case("/tenant-1/namespaces/kube-system", Some(KubernetesUse::Object))]
    #[case("/registry-mirror/a", None)]
    #[case("/app/registry/a", None)]
    fn kubernetes_keys_are_recognized(#[case] key: &str, #[case] expected: Option<KubernetesUse>) {
        assert_eq!(find_kubernetes_use(key.as_bytes()), expected);
    }

    fn observe(count: i64, kubernetes: Option<KubernetesUse>) -> ObservedKeys {
        let first = (1..=count.min(3)).map(|number| KeyBytes(format!("/app/{number}").into_bytes())).collect();
        ObservedKeys { revision: Revision(9), count, first, mod_revision: None, kubernetes }
    }

    #[test]
    fn large_deletion_needs_an_expected_count() {
        let refused = |count, expected| refuse_unexpected_count(&observe(count, None), expected).map(|r| r.remedy);
        assert_eq!([refused(10, None), refused(11, Some(11)), refused(0, None)], [None, None, None]);
        assert!(refused(11, None).unwrap().contains("`--expect 11`"));
        assert!(refused(2, Some(3)).unwrap().contains("`--expect 2`"));
    }

    #[test]
    fn override_is_for_one_object_only() {
        let key = KeySelection::Key(KeyBytes(b"/registry/pods/a/b".to_vec()));
        let prefix = KeySelection::Prefix(KeyBytes(b"/registry/pods/".to_vec()));
        let refuse = |keys: &KeySelection, kind| refuse_kubernetes_key(keys, &observe(1, kind), None);
        assert!(refuse(&key, None).unwrap().is_none());
        let code = refuse(&key, Some(KubernetesUse::Object)).unwrap().map(|refusal| refusal.code);
        assert_eq!(code, Some(RefusalCode::KubernetesKey));
        let errors: [Error; 3] = [
            refuse(&prefix, Some(KubernetesUse::Object)).unwrap_err(),
            refuse(&key, Some(KubernetesUse::Internal)).unwrap_err(),
            refuse_kubernetes_value(&key, "--revision 7".to_owned(), &[]).unwrap_err(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @"
        kubernetes_key: /registry/pods/*
          help:
        kubernetes_key: /registry/pods/a/b
          help:
        kubernetes_key: /registry/pods/a/b
          help: `kube get Pod b --namespace a --manifest --revision 7` `kubectl create -f -`
        ");
    }
}
