//! The prefixes under which a write is counted.

use etcdsh_storage::format::prefix::KeyGrouping;
use etcdsh_storage::kube::kind_names::is_built_in_resource;
use etcdsh_storage::kube::storage_key::{KNOWN_PREFIXES, OPENSHIFT_PREFIX, ObjectKey};
use etcdsh_storage::kube::stored_value::StoredValue;

use super::WriteScope;

pub(super) struct WriteGrouping {
    wanted: KeyGrouping,
    coarse: KeyGrouping,
    groups_objects: bool,
    /// The storage prefix of an API server that has an unusual one.
    storage_prefix: Option<String>,
}

/// A prefix of a key, and what all Kubernetes objects below it share.
#[derive(Clone, Copy, Default)]
pub(super) struct WriteGroup<'k> {
    pub(super) prefix: &'k [u8],
    pub(super) resource: Option<&'k str>,
    pub(super) namespace: Option<&'k str>,
}

impl WriteGrouping {
    pub(super) fn new(scope: &WriteScope) -> Self {
        let wanted = scope.grouping.clone();
        let depth = if wanted.below.is_empty() { wanted.depth.min(1) } else { 0 };
        let coarse = KeyGrouping { depth, ..wanted.clone() };
        WriteGrouping { wanted, coarse, groups_objects: scope.groups_objects, storage_prefix: None }
    }

    /// Recognizes another storage prefix by an object of a built-in kind.
    pub(super) fn learn_storage_prefix(&mut self, key: &[u8], value: &[u8]) {
        let is_object = matches!(StoredValue::parse(value), StoredValue::Protobuf { .. });
        if !is_object || self.storage_prefix.is_some() || self.find_object(key).is_some() {
            return;
        }

        let text = String::from_utf8_lossy(key);
        let mut prefixes = text.match_indices('/').filter_map(|(end, _)| text.get(..end));
        let fits = |prefix: &&str| {
            ObjectKey::parse_below(prefix, key).is_some_and(|object| is_built_in_resource(object.resource))
        };
        self.storage_prefix = prefixes.find(fits).map(str::to_owned);
    }

    pub(super) fn find_object<'k>(&self, key: &'k [u8]) -> Option<ObjectKey<'k>> {
        let known = KNOWN_PREFIXES.iter().find_map(|prefix| ObjectKey::parse_below(prefix, key));
        let object = known.or_else(|| ObjectKey::parse_below(self.storage_prefix.as_deref()?, key))?;

        // Other applications use /registry too.
        let is_custom = object.resource.contains('.') || key.starts_with(OPENSHIFT_PREFIX.as_bytes());
        if is_custom || is_built_in_resource(object.resource) { Some(object) } else { None }
    }

    /// Returns the group of a key, and the wider one that takes its writes if that group is too small to be listed.
    pub(super) fn find_groups<'k>(&self, key: &'k [u8]) -> [WriteGroup<'k>; 2] {
        let object = if self.groups_objects { self.find_object(key) } else { None };
        let Some(ObjectKey { resource, namespace, name }) = object else {
            let prefixes = [self.wanted.prefix_of(key), self.coarse.prefix_of(key)];
            return prefixes.map(|prefix| WriteGroup { prefix, ..WriteGroup::default() });
        };

        let name_start = key.len() - name.len();
        let resource_end = name_start - namespace.map_or(0, |namespace| namespace.len() + 1);
        let resource = Some(resource);
        [
            WriteGroup { prefix: key.get(..name_start).unwrap_or_default(), resource, namespace },
            WriteGroup { prefix: key.get(..resource_end).unwrap_or_default(), resource, namespace: None },
        ]
    }
}
