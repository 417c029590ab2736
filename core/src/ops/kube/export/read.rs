//! Reads the values of one namespace at one revision, and keeps no others.

use etcdsh_client::rpc::name_revision_argument;
use etcdsh_storage::format::view::select_keys;
use etcdsh_storage::kube::claims::find_claim_of;
use etcdsh_storage::kube::export::{NAMESPACES, VOLUMES};
use etcdsh_storage::kube::object::read_object;
use etcdsh_storage::kube::storage_key::{KubernetesKey, ObjectKey, prefix_of_kube_system};
use etcdsh_storage::kube::stored_value::StoredValue;

use crate::ops::kube::get::VersionedValue;
use crate::ops::kube::{ObjectScope, ScopeRequest};
use crate::ops::prelude::*;

pub(super) struct StoredNamespace {
    name: String,
    /// The storage prefixes; at least one.
    pub(super) prefixes: Vec<String>,
    values: BTreeMap<Vec<u8>, VersionedValue>,
}

impl StoredNamespace {
    pub(super) async fn read(ctx: &CallContext<'_>, request: ScopeRequest, name: &str) -> Result<Self> {
        let name = name.to_owned();
        match ctx.read_source()? {
            ReadSource::Cluster(cluster) => {
                Self::read_cluster(cluster, request, name).await.map_err(name_revision_argument)
            }
            ReadSource::File(path) => {
                file_source::create_from_file(ctx, "db", path, move |image| Self::read_file(image, &request, name))
                    .await
            }
        }
    }

    /// The same pass finds the storage prefix.
    fn read_file(image: &BoltFile, request: &ScopeRequest, name: String) -> Result<Self> {
        let values = select_keys(image, request.file_revision(), |pair| {
            Some((select_value(&name, pair.key, pair.value)?, pair.modified))
        })?;

        let prefixes = match &request.prefix {
            Some(prefix) => vec![prefix.clone()],
            None => values.keys().filter_map(|key| prefix_of_kube_system(key)).map(str::to_owned).collect(),
        };
        Ok(StoredNamespace { name, prefixes: request.choose_scope(prefixes, &[])?.prefixes, values })
    }

    /// Only the first key of each resource, and the volumes, are read outside the namespace.
    async fn read_cluster(cluster: &Arc<Cluster>, mut request: ScopeRequest, name: String) -> Result<Self> {
        let prefixes = request.find_in_cluster(cluster).await?.prefixes;
        let mut stored = StoredNamespace { name: name.clone(), prefixes: prefixes.clone(), values: BTreeMap::new() };

        for prefix in prefixes {
            let query = request.build_key_query(format!("{prefix}/{NAMESPACES}/{name}").into_bytes());
            request.revision = read_keys(cluster, query, None, &mut stored).await?.0;

            for found in request.list_resources(cluster, &prefix, usize::MAX).await? {
                let namespace = (found.resource != VOLUMES).then_some(name.as_str());
                let scope = ObjectScope { prefixes: vec![prefix.clone()], resource: Some(found.resource) };
                for query in scope.build_queries(namespace, &request) {
                    read_keys(cluster, query, None, &mut stored).await?;
                }
            }
        }
        Ok(stored)
    }

    /// Parses the key of the namespace, of an object in it, or of a volume.
    pub(super) fn parse_key<'k>(&self, key: &'k [u8]) -> Option<ObjectKey<'k>> {
        let parsed = self.prefixes.iter().find_map(|prefix| KubernetesKey::parse_below(prefix, key));
        let Some(KubernetesKey::Object(object)) = parsed else { return None };

        let is_own = match (object.namespace, object.resource) {
            (Some(namespace), _) => namespace == self.name,
            (None, NAMESPACES) => object.name == self.name,
            (None, resource) => resource == VOLUMES,
        };
        is_own.then_some(object)
    }

    pub(super) fn iter_values(&self) -> impl Iterator<Item = (ObjectKey<'_>, &VersionedValue)> {
        self.values.iter().filter_map(|(key, value)| Some((self.parse_key(key)?, value)))
    }
}

impl KeySink for StoredNamespace {
    async fn accept_keys(&mut self, items: Vec<KeyValue>) -> Result<()> {
        for item in items {
            if let Some(value) = select_value(&self.name, &item.key, &item.value) {
                self.values.insert(item.key, (value, item.mod_revision.0));
            }
        }
        Ok(())
    }
}

/// Returns what the export may need of a key below any storage prefix. Events are only counted.
fn select_value(namespace: &str, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let mut parts = key.rsplit(|byte| *byte == b'/');
    let (name, parent) = parts.next().zip(parts.next())?;

    let is_needed = if parent == namespace.as_bytes() {
        true
    } else if parent == NAMESPACES.as_bytes() {
        name == namespace.as_bytes() || name == b"kube-system"
    } else {
        let is_of_other = |volume: &Record| find_claim_of(volume).is_some_and(|(other, _)| other != namespace);
        parent == VOLUMES.as_bytes() && !read_object(value, 0).is_ok_and(|volume| is_of_other(&volume.fields))
    };

    is_needed.then(|| match StoredValue::parse(value) {
        StoredValue::Protobuf { api_version: "v1", kind: "Event", .. } => Vec::new(),
        _ => value.to_vec(),
    })
}
