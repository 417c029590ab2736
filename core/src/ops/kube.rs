//! Kubernetes objects, from a cluster or a file. Only `kube repair` writes. This file finds the objects of a store: the
//! storage prefix, and the resource of a kind.

pub(crate) mod export;
pub(crate) mod get;
pub(crate) mod list;
pub(crate) mod repair;
mod search;

use std::collections::BTreeSet;
use std::sync::Arc;

use etcdsh_base::args::BadArgument;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_client::rpc::{
    Cluster, KeySink, KeyValue, RangeQuery, ReadConsistency, find_reader, ignore_denial, name_revision_argument,
    prefix_end, read_keys,
};
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::mvcc::StoredKeyValue;
use etcdsh_storage::format::view::select_keys;
use etcdsh_storage::kube::kind_names::{
    CustomResource, DEFINITION_RESOURCE, find_built_in_resource, find_openshift_resource, suggest_kind,
};
use etcdsh_storage::kube::storage_key::{
    DEFAULT_PREFIX, KNOWN_PREFIXES, KUBE_SYSTEM_KEY, KubernetesKey, OPENSHIFT_PREFIX, ObjectKey, normalize_prefix,
    plural_of_kind, prefix_of_kube_system,
};

use super::keys::{build_prefix_query, check_revision};

/// The maximum number of resources that are discovered from keys. A cluster with many custom resources has a few
/// hundred.
const MAX_RESOURCES: usize = 2_000;

/// Resources that often have a separate etcd cluster, set with the API server's `--etcd-servers-overrides`.
const SEPARATE_RESOURCES: [&str; 2] = ["events", "leases"];

/// The arguments that select objects.
#[derive(Debug, Clone)]
pub(super) struct ScopeRequest {
    /// Name of a kind.
    kind: Option<String>,
    /// Storage prefix.
    prefix: Option<String>,
    /// Revision, or 0 for the newest.
    pub(super) revision: i64,
    /// Serializable if the data of one member is enough.
    pub(super) consistency: ReadConsistency,
}

/// The keys of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ObjectScope {
    /// Storage prefixes.
    pub(super) prefixes: Vec<String>,
    /// Resource as in keys; none for all.
    pub(super) resource: Option<String>,
}

impl ScopeRequest {
    pub(super) fn new(
        kind: Option<String>,
        prefix: Option<String>,
        revision: Option<i64>,
        serializable: bool,
    ) -> Result<Self> {
        let consistency = if serializable { ReadConsistency::Serializable } else { ReadConsistency::Linearizable };
        let prefix = prefix.map(|prefix| normalize_prefix(&prefix));
        Ok(ScopeRequest { kind, prefix, revision: check_revision(revision)?, consistency })
    }

    fn file_revision(&self) -> Option<i64> {
        Some(self.revision).filter(|revision| *revision > 0)
    }

    /// Returns whether the kind can only be found in the definitions of custom resources.
    fn needs_definitions(&self) -> bool {
        self.kind.as_deref().is_some_and(|kind| find_built_in_resource(kind).is_none())
    }

    /// Returns whether a kind has no definition. API servers of other projects, and newer ones, have kinds that only
    /// their keys show.
    fn lacks_definition(&self, definitions: &[CustomResource]) -> bool {
        let is_missing = |kind: &str| !definitions.iter().any(|definition| definition.has_name(kind));
        self.needs_definitions() && self.kind.as_deref().is_some_and(is_missing)
    }

    /// Finds the keys in a cluster.
    ///
    /// # Errors
    /// There are no Kubernetes objects, or the kind is unknown.
    async fn find_in_cluster(&self, cluster: &Arc<Cluster>) -> Result<ObjectScope> {
        let (prefixes, denied) = match &self.prefix {
            Some(prefix) => (vec![prefix.clone()], Vec::new()),
            None => self.find_prefixes(cluster).await.map_err(name_revision_argument)?,
        };

        let mut definitions = Vec::new();
        if self.needs_definitions() {
            definitions = self.read_definitions(cluster, &prefixes).await?;
        }
        if self.lacks_definition(&definitions) {
            for prefix in &prefixes {
                definitions.extend(self.list_resources(cluster, prefix, MAX_RESOURCES).await?);
            }
        }

        let mut scope = self.choose_scope(prefixes.clone(), &definitions)?;
        scope.prefixes.retain(|prefix| prefixes.contains(prefix) || !denied.contains(&prefix.as_str()));
        Ok(scope)
    }

    /// Reads the definitions of custom resources.
    async fn read_definitions(&self, cluster: &Arc<Cluster>, prefixes: &[String]) -> Result<Vec<CustomResource>> {
        let full_name = self.kind.as_deref().and_then(|kind| kind.split_once('.'));
        let mut definitions = DefinitionSink(Vec::new());
        for prefix in prefixes {
            let mut query = build_prefix_query(format!("{prefix}/{DEFINITION_RESOURCE}/").as_bytes(), self.revision);
            query.consistency = self.consistency;
            let read = read_keys(cluster, query, None, &mut definitions).await.map_err(name_revision_argument);

            // The full name of a custom resource determines its keys without a definition.
            if let Some((plural, group)) = full_name {
                if ignore_denial(read)?.is_none() {
                    definitions.0.push(CustomResource::from_key(&format!("{group}/{plural}")));
                }
            } else {
                read?;
            }
        }
        Ok(definitions.0)
    }

    /// Returns the known storage prefixes that have objects, and those of which the user may not read everything.
    async fn find_prefixes(&self, cluster: &Arc<Cluster>) -> Result<(Vec<String>, Vec<&'static str>)> {
        let node = find_reader(cluster, self.consistency).await?;
        let mut found = Vec::new();
        let mut denied = Vec::new();

        for resource in [None].into_iter().chain(self.list_separate_resources().into_iter().map(Some)) {
            for prefix in KNOWN_PREFIXES {
                let query = match resource {
                    None => self.build_key_query(format!("{prefix}{KUBE_SYSTEM_KEY}").into_bytes()),
                    Some(resource) => build_prefix_query(format!("{prefix}/{resource}/").as_bytes(), self.revision),
                };
                let query = RangeQuery { limit: 1, keys_only: true, consistency: self.consistency, ..query };
                match node.read_if_permitted(&query, cluster.call_deadline()).await? {
                    Some(page) if page.items.is_empty() => {}
                    Some(_) => found.push(prefix.to_owned()),
                    None => denied.push(prefix),
                }
            }
            if !found.is_empty() {
                return Ok((found, denied));
            }
        }

        // The user may have access to one namespace only. If not, the later read reports the missing permission.
        if denied.contains(&DEFAULT_PREFIX) {
            found.push(DEFAULT_PREFIX.to_owned());
        }
        Ok((found, denied))
    }

    /// Returns the resources that show the storage prefix where there are no namespaces.
    fn list_separate_resources(&self) -> Vec<&'static str> {
        self.kind.as_deref().and_then(find_built_in_resource).into_iter().chain(SEPARATE_RESOURCES).collect()
    }

    /// Lists the resources that have objects, by the first key of each.
    async fn list_resources(&self, cluster: &Arc<Cluster>, prefix: &str, limit: usize) -> Result<Vec<CustomResource>> {
        let node = find_reader(cluster, self.consistency).await?;
        let query = build_prefix_query(format!("{prefix}/").as_bytes(), self.revision);
        let mut query = RangeQuery { limit: 1, keys_only: true, consistency: self.consistency, ..query };

        let mut resources = Vec::new();
        for _ in 0..limit {
            let page = node.read_range(&query, cluster.call_deadline()).await.map_err(name_revision_argument)?;
            let Some(KeyValue { key, .. }) = page.items.into_iter().next() else { break };
            query.key = match KubernetesKey::parse_below(prefix, &key) {
                Some(KubernetesKey::Object(object)) => {
                    resources.push(CustomResource::from_key(object.resource));
                    prefix_end(format!("{prefix}/{}/", object.resource).as_bytes())
                }
                _ => [&key[..], &[0]].concat(),
            };
        }
        Ok(resources)
    }

    /// Finds the keys in a file. It is read once, unless the prefix and the kind are known.
    ///
    /// # Errors
    /// As in a cluster, or the file is corrupt.
    fn find_in_file(&self, image: &BoltFile) -> Result<ObjectScope> {
        if let Some(prefix) = &self.prefix
            && !self.needs_definitions()
        {
            return self.choose_scope(vec![prefix.clone()], &[]);
        }

        let mut definitions = Vec::new();
        let found = select_keys(image, self.file_revision(), |pair| self.select_hint(pair))?;
        let mut prefixes: Vec<String> = self.prefix.iter().cloned().collect();
        for hint in found.into_values() {
            match hint {
                ScopeHint::Prefix(prefix) if self.prefix.is_none() => prefixes.push(prefix),
                ScopeHint::Prefix(_) => {}
                ScopeHint::Definition(definition) => definitions.push(definition),
            }
        }

        if prefixes.is_empty() {
            prefixes = self.find_separate_prefixes(image)?;
        }
        if self.lacks_definition(&definitions) {
            definitions.extend(self.list_resources_in_file(image, &prefixes)?);
        }
        self.choose_scope(prefixes, &definitions)
    }

    /// Finds the storage prefixes in a file that has no namespaces.
    fn find_separate_prefixes(&self, image: &BoltFile) -> Result<Vec<String>> {
        let resources = self.list_separate_resources();
        let mut found = BTreeSet::new();
        select_keys(image, self.file_revision(), |pair| {
            let has_key = |prefix: &&str| {
                ObjectKey::parse_below(prefix, pair.key).is_some_and(|key| resources.contains(&key.resource))
            };
            if let Some(prefix) = KNOWN_PREFIXES.into_iter().find(has_key) {
                found.insert(prefix);
            }
            None::<()>
        })?;
        Ok(found.into_iter().map(str::to_owned).collect())
    }

    /// Lists the resources that have objects in a file.
    fn list_resources_in_file(&self, image: &BoltFile, prefixes: &[String]) -> Result<Vec<CustomResource>> {
        let mut resources = BTreeSet::new();
        select_keys(image, self.file_revision(), |pair| {
            let object = prefixes.iter().find_map(|prefix| KubernetesKey::parse_below(prefix, pair.key));
            if let Some(KubernetesKey::Object(object)) = object
                && !resources.contains(object.resource)
            {
                resources.insert(object.resource.to_owned());
            }
            None::<()>
        })?;
        Ok(resources.iter().map(|resource| CustomResource::from_key(resource)).collect())
    }

    fn select_hint(&self, pair: &StoredKeyValue<'_>) -> Option<ScopeHint> {
        if let Some(prefix) = prefix_of_kube_system(pair.key) {
            return Some(ScopeHint::Prefix(prefix.to_owned()));
        }
        if self.needs_definitions() && has_definition(pair.key) {
            return CustomResource::from_definition(pair.value).map(ScopeHint::Definition);
        }
        None
    }

    fn choose_scope(&self, mut prefixes: Vec<String>, definitions: &[CustomResource]) -> Result<ObjectScope> {
        let Some(first) = prefixes.first() else { return Err(NoKubernetesObjects.into()) };
        // OpenShift has kinds of its own below a second prefix, without namespaces.
        let is_openshift = self.prefix.is_none() && first != DEFAULT_PREFIX && KNOWN_PREFIXES.contains(&first.as_str());
        if is_openshift && first != OPENSHIFT_PREFIX {
            prefixes.push(OPENSHIFT_PREFIX.to_owned());
        }

        let has_openshift_kinds = prefixes.iter().any(|prefix| prefix == OPENSHIFT_PREFIX);
        let resource =
            self.kind.as_deref().map(|kind| find_resource(kind, definitions, has_openshift_kinds)).transpose()?;
        Ok(ObjectScope { prefixes, resource })
    }

    fn build_key_query(&self, key: Vec<u8>) -> RangeQuery {
        RangeQuery {
            key,
            end: Vec::new(),
            revision: self.revision,
            limit: 1,
            keys_only: false,
            count_only: false,
            consistency: self.consistency,
        }
    }
}

/// A key that determines how the other keys are interpreted.
enum ScopeHint {
    Prefix(String),
    Definition(CustomResource),
}

/// Returns whether a key is that of a custom resource definition, below any prefix.
fn has_definition(key: &[u8]) -> bool {
    let Ok(key) = std::str::from_utf8(key) else { return false };
    let Some((parent, _)) = key.rsplit_once('/') else { return false };
    parent.strip_suffix(DEFINITION_RESOURCE).is_some_and(|prefix| prefix.ends_with('/'))
}

fn find_resource(kind: &str, definitions: &[CustomResource], is_openshift: bool) -> Result<String> {
    if let Some(resource) = find_built_in_resource(kind) {
        return Ok(resource.to_owned());
    }
    if is_openshift && let Some(resource) = find_openshift_resource(kind) {
        return Ok(resource.to_owned());
    }

    let mut matching = definitions.iter().filter(|definition| definition.has_name(kind));
    if let Some(first) = matching.next() {
        if let Some(other) = matching.find(|other| first.resource != other.resource) {
            let help = format!("add the API group: `{}` or `{}`", first.full_name, other.full_name);
            return Err(BadArgument::invalid("kind", "matches several custom resources", help).into());
        }
        return Ok(first.resource.clone());
    }

    // Only API servers of OpenShift know the names of these kinds.
    if is_openshift && !kind.is_empty() {
        let word = kind.split('.').next().unwrap_or_default().to_ascii_lowercase();
        return Ok(if word.ends_with('s') { word } else { plural_of_kind(&word) });
    }

    let help = match suggest_kind(kind, definitions) {
        Some(near) => format!("did you mean {near}?"),
        None => "use a kind such as `deployments`, or `databases.example.com` for a custom resource".to_owned(),
    };
    Err(BadArgument::invalid("kind", "does not match any resource type in this cluster", help).into())
}

impl ObjectScope {
    /// Returns the queries for all objects of a namespace or of all, in the order of keys.
    fn build_queries(&self, namespace: Option<&str>, request: &ScopeRequest) -> Vec<RangeQuery> {
        let path = match (&self.resource, namespace) {
            (Some(resource), Some(namespace)) => format!("{resource}/{namespace}/"),
            (Some(resource), None) => format!("{resource}/"),
            (None, _) => String::new(),
        };
        let query = |prefix: &String| RangeQuery {
            consistency: request.consistency,
            ..build_prefix_query(format!("{prefix}/{path}").as_bytes(), request.revision)
        };
        self.prefixes.iter().map(query).collect()
    }

    /// Returns the keys that one object can have. Cluster-scoped objects have no namespace, even if one is given.
    fn list_object_keys(&self, namespace: Option<&str>, name: &str) -> Vec<Vec<u8>> {
        let resource = self.resource.as_deref().unwrap_or_default();
        let in_namespace = Some(namespace.unwrap_or(DEFAULT_NAMESPACE));
        let keys = |prefix: &String| {
            [in_namespace, None].map(|namespace| ObjectKey { resource, namespace, name }.to_key(prefix))
        };
        self.prefixes.iter().flat_map(keys).collect()
    }
}

/// Namespace of kubectl if none is given.
const DEFAULT_NAMESPACE: &str = "default";

struct DefinitionSink(Vec<CustomResource>);

impl KeySink for DefinitionSink {
    async fn accept_keys(&mut self, items: Vec<KeyValue>) -> Result<()> {
        self.0.extend(items.iter().filter_map(|item| CustomResource::from_definition(&item.value)));
        Ok(())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("no Kubernetes objects were found: no key ends with {KUBE_SYSTEM_KEY}")]
#[info(code = "no_kubernetes")]
#[help("pass the API server's --etcd-prefix as `--prefix`, or choose another cluster with `--profile`")]
struct NoKubernetesObjects;

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::summarize_errors;

    use super::*;

    fn request(kind: Option<&str>, prefix: Option<&str>) -> ScopeRequest {
        ScopeRequest::new(kind.map(str::to_owned), prefix.map(str::to_owned), None, false).unwrap()
    }

    fn custom(group: &str) -> CustomResource {
        let names = r#"{"plural":"databases","singular":"database","kind":"Database"}"#;
        CustomResource::from_definition(format!(r#"{{"spec":{{"group":"{group}","names":{names}}}}}"#).as_bytes())
            .unwrap()
    }

    fn prefixes(list: &[&str]) -> Vec<String> {
        list.iter().map(|prefix| (*prefix).to_owned()).collect()
    }

    #[test]
    fn kind_becomes_a_resource() {
        let custom = [custom("example.com")];
        let resource = |kind: &str, found: &[&str]| {
            request(Some(kind), None).choose_scope(prefixes(found), &custom).unwrap().resource.unwrap()
        };
        assert_eq!(resource("Node", &["/registry"]), "minions");
        assert_eq!(resource("database", &["/registry"]), "example.com/databases");
        assert_eq!(resource("Route", &["/kubernetes.io"]), "routes");
        let scope = request(None, None).choose_scope(prefixes(&["/kubernetes.io"]), &[]).unwrap();
        assert_eq!(scope, ObjectScope { prefixes: prefixes(&["/kubernetes.io", "/openshift.io"]), resource: None });
        let given = request(None, Some("custom/")).choose_scope(prefixes(&["/custom"]), &[]).unwrap();
        assert_eq!(given.prefixes, ["/custom"]);
    }

    #[test]
    fn unknown_and_ambiguous_kinds_are_refused() {
        let found = || prefixes(&["/registry"]);
        let errors = [
            request(Some("deploymnts"), None).choose_scope(found(), &[]).unwrap_err(),
            request(Some("databases"), None).choose_scope(found(), &[custom("a.com"), custom("b.com")]).unwrap_err(),
            request(None, None).choose_scope(Vec::new(), &[]).unwrap_err(),
        ];
        let text = summarize_errors(errors);
        for part in ["invalid_argument (kind)", "`databases.a.com`", "`databases.b.com`", "no_kubernetes", "`--prefix`"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn object_is_found_with_and_without_a_namespace() {
        let scope = ObjectScope { prefixes: prefixes(&["/registry"]), resource: Some("pods".to_owned()) };
        let keys = |namespace| {
            let keys = scope.list_object_keys(namespace, "a").into_iter();
            keys.map(|key| String::from_utf8(key).unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(keys(None), ["/registry/pods/default/a", "/registry/pods/a"]);
        assert_eq!(keys(Some("prod")), ["/registry/pods/prod/a", "/registry/pods/a"]);
        let queries = scope.build_queries(Some("prod"), &request(None, None));
        assert_eq!(
            (&queries[0].key[..], &queries[0].end[..]),
            (&b"/registry/pods/prod/"[..], &b"/registry/pods/prod0"[..])
        );
    }

    #[test]
    fn definition_is_recognized_by_its_key() {
        assert!(has_definition(b"/registry/apiextensions.k8s.io/customresourcedefinitions/databases.example.com"));
        assert!(!has_definition(b"/registry/apiextensions.k8s.io/customresourcedefinitions"));
        assert!(!has_definition(b"/registry/pods/default/a"));
    }
}
