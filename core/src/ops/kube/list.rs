//! The operations `kube list` and `kube usage`.

use std::cmp::Reverse;

use etcdsh_base::error::CallInterrupted;
use etcdsh_base::stream::PageSender;
use etcdsh_client::rpc::name_revision_argument;
use etcdsh_storage::format::prefix::KeyGrouping;
use etcdsh_storage::format::usage::{ClusterUsageCounter, KeyUsage, LargeKey, PrefixUsage, StoreUsage, measure_usage};
use etcdsh_storage::format::view;
use etcdsh_storage::kube::kind_names::name_of_resource;
use etcdsh_storage::kube::storage_key::{KubernetesKey, ObjectKey};
use etcdsh_storage::kube::stored_value::{
    ObjectMetadata, StoredValue, convert_alternate_encoding, describe_storage_format, find_encryption_key,
};

use super::{ObjectScope, ScopeRequest};
use crate::ops::keys::check_limit;
use crate::ops::prelude::*;
use crate::ops::usage::{UsageSum, to_signed};

args! {
    pub struct KubeListArgs(
        /// Kind, such as `Deployment`, `deployments`, `deploy` or `databases.example.com`; by default all.
        kind: Option<String>,
    ) {
        /// List only objects in this namespace.
        namespace: Option<String>,
        /// List only objects with this name.
        name: Option<String>,
        /// Maximum number of objects.
        limit: Option<i64>,
        /// Storage prefix: the API server's `--etcd-prefix`. By default, it is detected.
        prefix: Option<String>,
        /// Revision to read; by default the newest.
        revision: Option<i64>,
        /// Read the data as of this time; a duration such as 10min means that long ago. The time is resolved with the
        /// change log of `backup follow`, or else with the revisions recorded on this host.
        at: Option<UtcTimestamp>,
        /// Use a serializable read from a single member. This works without quorum, but may return stale data.
        serializable: bool,
    }
}

record! {
    /// A Kubernetes object without its content.
    pub struct KubernetesObjectRow {
        /// Kind. If the value cannot be decoded, the kind, namespace and name are taken from the key.
        kind: String,
        /// Namespace; null for cluster-scoped objects.
        namespace: Option<String>,
        /// Name.
        name: String,
        /// Size of key and value.
        size: ByteSize,
        /// Creation time.
        created: Option<UtcTimestamp>,
        /// Deletion time, if the deletion waits for finalizers. For a pod, the end of its grace period.
        deleting: Option<UtcTimestamp>,
        /// Finalizers that must be removed before the object is deleted.
        finalizers: Vec<String>,
        /// Kind and name of the controlling owner, or else of the first owner.
        owner: Option<String>,
        /// UIDs of all owners.
        owner_uids: Vec<String>,
        /// UID of the object.
        uid: Option<String>,
        /// Labels.
        labels: Value,
        /// API version as stored.
        api_version: Option<String>,
        /// Format of the value: `protobuf`, `json`, `yaml`, `base64`, `cbor`, `encrypted:` with the provider, or
        /// `unreadable`. API servers cannot list a kind while one of its objects is unreadable.
        stored: String,
        /// Name of the key or KMS plugin that encrypted the object.
        encryption_key: Option<String>,
        /// Revision at which the object was last modified.
        mod_revision: Revision,
        /// ID of the attached lease, in hex. Kubernetes Events have a lease.
        lease: Option<LeaseId>,
        /// Key in etcd, for use with `history`.
        key: KeyBytes,
    }
}

impl KubernetesObjectRow {
    fn new(item: KeyValue, object: &ObjectKey<'_>) -> Self {
        let value = StoredValue::parse(&item.value);
        let (metadata, stored) = match ObjectMetadata::read(&value) {
            Some(metadata) => (Some(metadata), value.format_name().into_owned()),
            None => match convert_alternate_encoding(&item.value) {
                Some((name, usual)) => (ObjectMetadata::read(&StoredValue::parse(&usual)), name.to_owned()),
                None => (None, describe_storage_format(&item.value)),
            },
        };
        let metadata = metadata.unwrap_or_else(|| ObjectMetadata {
            kind: name_of_resource(object.resource),
            namespace: object.namespace.unwrap_or_default().to_owned(),
            name: object.name.to_owned(),
            ..ObjectMetadata::default()
        });

        let owner = metadata.find_owner().map(|owner| clean_word(format!("{}/{}", owner.kind, owner.name)));
        let clean_optional = |text: String| Some(clean_word(text)).filter(|text| !text.is_empty());
        let labels: Record =
            metadata.labels.into_iter().map(|(name, value)| (clean_word(name), clean_word(value).into())).collect();
        KubernetesObjectRow {
            kind: clean_word(metadata.kind),
            namespace: clean_optional(metadata.namespace),
            name: clean_word(metadata.name),
            size: ByteSize::new(item.key.len() as u64 + item.value.len() as u64),
            created: metadata.created,
            deleting: metadata.deleting,
            finalizers: metadata.finalizers.into_iter().map(clean_word).collect(),
            owner,
            owner_uids: metadata.owners.into_iter().map(|owner| clean_word(owner.uid)).collect(),
            uid: clean_optional(metadata.uid),
            labels: Value::Record(labels),
            api_version: clean_optional(metadata.api_version),
            stored,
            encryption_key: find_encryption_key(&item.value).map(escape_word),
            mod_revision: item.mod_revision,
            lease: item.lease,
            key: KeyBytes(item.key),
        }
    }
}

/// Escapes control characters, which only corrupt objects have.
fn clean_word(word: String) -> String {
    if word.bytes().all(|byte| matches!(byte, b' '..=b'~')) { word } else { escape_line(&word) }
}

pub(crate) struct KubeList;

impl Operation for KubeList {
    const SPEC: OperationSpec = OperationSpec {
        name: "kube list",
        summary: "List Kubernetes objects with their size and metadata.",
        details: "The rows are streamed, and never include the content of an object, such as the data of a Secret. \
                  Encrypted objects are listed with the kind, namespace and name taken from their etcd key.\n\n\
                  If the API server uses `--etcd-servers-overrides`, Events may be stored in a different etcd cluster.",
        search: &[
            "kubernetes",
            "kubectl",
            "k8s",
            "objects",
            "resources",
            "finalizers",
            "orphans",
            "stuck",
            "namespace",
            "pods",
            "terminating",
        ],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        row_noun: "objects",
        examples: &[
            example!("List all objects"),
            example!("List the deployments in a namespace", kind = "deployments", namespace = "prod"),
            example!("List the secrets in a snapshot", kind = "secrets", db = "backup.db"),
        ],
        ..READS
    };
    type Args = KubeListArgs;
    type Report = RowStream<KubernetesObjectRow>;

    async fn run(ctx: &CallContext<'_>, args: KubeListArgs) -> Result<RowStream<KubernetesObjectRow>> {
        let limit = check_limit(args.limit)?;
        let recorded = find_recorded_revision(ctx, args.revision, args.at).await?;
        let revision = args.revision.or(recorded.map(|recorded| recorded.revision.0));
        let request = ScopeRequest::new(args.kind, args.prefix, revision, args.serializable)?;
        let left = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let build_filter = move |scope| ObjectFilter { scope, namespace: args.namespace, name: args.name, left };

        let source = ctx.read_source()?;
        if limit == Some(0) {
            return ctx.stream_rows(async move |_| Ok(())).await;
        }

        match source {
            ReadSource::File(path) => {
                file_source::stream_rows(ctx, "db", path, move |image, send_page| {
                    let mut filter = build_filter(request.find_in_file(image)?);
                    for query in filter.scope.build_queries(filter.namespace.as_deref(), &request) {
                        if filter.left > 0 {
                            view::read_keys(image, query.to_file_query(None), |page| {
                                let rows = filter.select_rows(page.into_iter().map(KeyValue::from));
                                if !rows.is_empty() && !send_page(rows) {
                                    return false;
                                }
                                filter.left > 0
                            })?;
                        }
                    }
                    Ok(())
                })
                .await
            }
            ReadSource::Cluster(cluster) => {
                let filter = build_filter(request.find_in_cluster(cluster).await?);
                if let Some(recorded) = recorded {
                    for query in filter.scope.build_queries(filter.namespace.as_deref(), &request) {
                        let keys = KeySelection::Prefix(KeyBytes(query.key));
                        recorded.require_exact(ctx, &keys, &|key| filter.select_object(key).is_some()).await?;
                    }
                }

                let cluster = Arc::clone(cluster);
                ctx.stream_rows(move |pages| async move {
                    read_rows(&cluster, &request, ObjectRowSink { pages, filter }).await
                })
                .await
            }
        }
    }
}

async fn read_rows(cluster: &Arc<Cluster>, request: &ScopeRequest, mut sink: ObjectRowSink) -> Result<()> {
    // All queries read the revision of the first one.
    let mut revision = request.revision;
    for mut query in sink.filter.scope.build_queries(sink.filter.namespace.as_deref(), request) {
        query.revision = revision;
        match read_keys(cluster, query, None, &mut sink).await {
            Ok(read) => revision = read.0,
            // The sink ends the read with an error at the limit.
            Err(_) if sink.filter.left == 0 => break,
            Err(error) => return Err(name_revision_argument(error)),
        }
    }
    Ok(())
}

/// Selects the objects of a request among the keys that are read for it.
struct ObjectFilter {
    scope: ObjectScope,
    namespace: Option<String>,
    name: Option<String>,
    /// Number of objects that are still wanted.
    left: usize,
}

impl ObjectFilter {
    fn select_rows(&mut self, items: impl Iterator<Item = KeyValue>) -> Vec<KubernetesObjectRow> {
        let rows: Vec<_> = items.filter_map(|item| self.build_row(item)).take(self.left).collect();
        self.left -= rows.len();
        rows
    }

    fn build_row(&self, item: KeyValue) -> Option<KubernetesObjectRow> {
        let key = item.key.clone();
        Some(KubernetesObjectRow::new(item, &self.select_object(&key)?))
    }

    fn select_object<'k>(&self, key: &'k [u8]) -> Option<ObjectKey<'k>> {
        let parsed = self.scope.prefixes.iter().find_map(|prefix| KubernetesKey::parse_below(prefix, key));
        let Some(KubernetesKey::Object(object)) = parsed else { return None };

        let is_wanted = |wanted: &Option<String>, found| wanted.is_none() || wanted.as_deref() == found;
        let is_selected = is_wanted(&self.namespace, object.namespace) && is_wanted(&self.name, Some(object.name));
        is_selected.then_some(object)
    }
}

struct ObjectRowSink {
    pages: PageSender<KubernetesObjectRow>,
    filter: ObjectFilter,
}

impl KeySink for ObjectRowSink {
    async fn accept_keys(&mut self, items: Vec<KeyValue>) -> Result<()> {
        let rows = self.filter.select_rows(items.into_iter());
        if !rows.is_empty() {
            self.pages.send_page(rows).await?;
        }
        // An error ends the read.
        if self.filter.left == 0 { Err(CallInterrupted.into()) } else { Ok(()) }
    }
}

choice! {
    /// What the objects are grouped by.
    pub enum ObjectGrouping {
        /// One row for each kind.
        Kind = "kind",
        /// One row for each namespace.
        Namespace = "namespace",
    }
}

args! {
    pub struct KubeUsageArgs() {
        /// Group by kind or by namespace; by default by both.
        by: Option<ObjectGrouping>,
        /// Storage prefix: the API server's `--etcd-prefix`. By default, it is detected.
        prefix: Option<String>,
    }
}

record! {
    /// Disk usage of a group of Kubernetes objects.
    pub struct KubernetesUsageRow {
        /// Kind, or the full name of a custom resource; null with `--by namespace`.
        kind: Option<String>,
        /// Namespace; null with `--by kind`, and for cluster-scoped objects.
        namespace: Option<String>,
        /// Number of objects.
        objects: i64,
        /// Size of the current versions of the objects, including the metadata that etcd stores with each.
        size: ByteSize,
        /// Number of older revisions and deletions, which a compaction can remove; null without `--db`.
        old_revisions: Option<i64>,
        /// Size of the older revisions and deletions; null without `--db`.
        old_size: Option<ByteSize>,
        /// Name of the largest object, prefixed with its kind or namespace if the row is not grouped by them.
        largest_name: Option<String>,
        /// Size of the largest object.
        largest_size: Option<ByteSize>,
    }
}

pub(crate) struct KubeUsage;

impl Operation for KubeUsage {
    const SPEC: OperationSpec = OperationSpec {
        name: "kube usage",
        summary: "Show which Kubernetes kinds and namespaces take space.",
        details: "The largest group is listed first. Objects are grouped by their keys, so encrypted objects are \
                  included. Internal data of the API server is listed under the name in its keys, such as \
                  `masterleases`.\n\n\
                  On a running cluster, the command reads all keys and values. The columns for older revisions are \
                  filled only with `--db`, because a running cluster does not return those revisions.",
        search: &["kubernetes", "k8s", "space", "size", "disk", "biggest", "quota", "events", "namespace", "largest"],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        row_noun: "objects",
        examples: &[
            example!("Show what fills the database"),
            example!("Show the disk usage by kind in a snapshot", by = "kind", db = "backup.db"),
        ],
        ..READS
    };
    type Args = KubeUsageArgs;
    type Report = Vec<KubernetesUsageRow>;

    async fn run(
        ctx: &CallContext<'_>,
        KubeUsageArgs { by, prefix }: KubeUsageArgs,
    ) -> Result<Vec<KubernetesUsageRow>> {
        let request = ScopeRequest::new(None, prefix, None, false)?;
        let (scope, usage, is_file) = match ctx.read_source()? {
            ReadSource::File(path) => {
                let measure = move |image: &_| {
                    let scope = request.find_in_file(image)?;
                    let usage = measure_usage(image, group_by_dir(&scope))?;
                    Ok((scope, usage))
                };
                let (scope, usage) = file_source::create_from_file(ctx, "db", path, measure).await?;
                (scope, usage, true)
            }
            ReadSource::Cluster(cluster) => {
                let scope = request.find_in_cluster(cluster).await?;
                let mut sum = UsageSum(ClusterUsageCounter::new(group_by_dir(&scope)));
                for query in scope.build_queries(None, &request) {
                    read_keys(cluster, query, None, &mut sum).await?;
                }
                (scope, sum.0.finish(), false)
            }
        };

        let mut groups = BTreeMap::<GroupName, GroupUsage>::new();
        for directory in &usage.prefixes {
            if let Some(name) = name_group(&scope, directory, by) {
                groups.entry(name).or_default().add(directory);
            }
        }
        add_remaining(&mut groups, &usage);

        let mut rows: Vec<_> =
            groups.into_iter().map(|(name, usage)| build_row(&scope, name, usage, is_file)).collect();
        rows.sort_by_key(|row| Reverse(row.size.0.saturating_add(row.old_size.map_or(0, |size| size.0))));
        Ok(rows)
    }
}

/// Groups keys by everything before the last slash: the resource and the namespace.
fn group_by_dir(scope: &ObjectScope) -> KeyGrouping {
    let below = match scope.prefixes.as_slice() {
        [only] => format!("{only}/").into_bytes(),
        _ => Vec::new(),
    };
    KeyGrouping { separator: b"/".to_vec(), depth: usize::MAX, below }
}

/// What the objects of a group have in common.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct GroupName {
    kind: Option<String>,
    namespace: Option<String>,
}

#[derive(Default)]
struct GroupUsage {
    usage: KeyUsage,
    largest: Option<LargeKey>,
}

impl GroupUsage {
    fn add(&mut self, directory: &PrefixUsage) {
        let sum = &mut self.usage;
        let more = &directory.usage;
        sum.live_keys += more.live_keys;
        sum.live_bytes += more.live_bytes;
        sum.old_rows += more.old_rows;
        sum.old_bytes += more.old_bytes;

        let size = |largest: &Option<LargeKey>| largest.as_ref().map(|largest| largest.size);
        if size(&directory.largest) > size(&self.largest) {
            self.largest.clone_from(&directory.largest);
        }
    }
}

/// Returns the group of a key prefix, or none if it has no objects.
fn name_group(scope: &ObjectScope, directory: &PrefixUsage, by: Option<ObjectGrouping>) -> Option<GroupName> {
    // Any name turns the prefix into the key of an object.
    let key = [&directory.prefix[..], b"x"].concat();
    let object = scope.prefixes.iter().find_map(|prefix| ObjectKey::parse_below(prefix, &key))?;
    let kind = || escape_word(&name_of_resource(object.resource));
    let namespace = || object.namespace.map(escape_word);
    Some(match by {
        None => GroupName { kind: Some(kind()), namespace: namespace() },
        Some(ObjectGrouping::Kind) => GroupName { kind: Some(kind()), namespace: None },
        Some(ObjectGrouping::Namespace) => GroupName { kind: None, namespace: namespace() },
    })
}

/// Adds the keys beyond the number of prefixes that are counted separately.
fn add_remaining(groups: &mut BTreeMap<GroupName, GroupUsage>, usage: &StoreUsage) {
    if let Some(rest) = &usage.rest {
        groups.entry(GroupName::default()).or_default().add(rest);
    }
}

/// Names an object with its kind and its namespace, unless its group has them in its name.
fn name_within_group(object: &ObjectKey<'_>, group: &GroupName) -> String {
    let mut parts = Vec::new();
    if group.kind.is_none() {
        parts.push(name_of_resource(object.resource));
    }
    if group.namespace.is_none()
        && let Some(namespace) = object.namespace
    {
        parts.push(namespace.to_owned());
    }
    parts.push(object.name.to_owned());
    escape_word(&parts.join("/"))
}

fn build_row(
    scope: &ObjectScope,
    name: GroupName,
    GroupUsage { usage, largest }: GroupUsage,
    is_file: bool,
) -> KubernetesUsageRow {
    let largest_size = largest.as_ref().map(|largest| ByteSize::new(largest.size));
    let key = largest.and_then(|largest| largest.key).unwrap_or_default();
    let object = scope.prefixes.iter().find_map(|prefix| ObjectKey::parse_below(prefix, &key));
    let largest_name = object.map(|object| name_within_group(&object, &name));

    KubernetesUsageRow {
        kind: name.kind,
        namespace: name.namespace,
        objects: to_signed(usage.live_keys),
        size: ByteSize::new(usage.live_bytes),
        old_revisions: is_file.then(|| to_signed(usage.old_rows)),
        old_size: is_file.then_some(ByteSize::new(usage.old_bytes)),
        largest_name,
        largest_size,
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_storage::fixtures::protobuf_value;
    use etcdsh_storage::format::proto::MessageWriter;

    use super::*;

    fn item(key: &str, value: Vec<u8>) -> KeyValue {
        let create_revision = Revision(2);
        let mod_revision = Revision(3);
        KeyValue { key: key.into(), value, create_revision, mod_revision, version: 1, lease: None }
    }

    fn filter(namespace: Option<&str>, name: Option<&str>, left: usize) -> ObjectFilter {
        let scope = ObjectScope { prefixes: vec!["/registry".to_owned()], resource: None };
        ObjectFilter { scope, namespace: namespace.map(str::to_owned), name: name.map(str::to_owned), left }
    }

    #[test]
    fn rows_have_metadata_but_no_content() {
        let entry = MessageWriter::default().with_bytes(1, b"password").with_bytes(2, b"hunter2").into_bytes();
        let metadata = MessageWriter::default().with_bytes(1, b"x\x1b[2J").with_bytes(3, b"prod").into_bytes();
        let secret = MessageWriter::default().with_bytes(1, &metadata).with_bytes(2, &entry).into_bytes();
        let items = [
            item("/registry/secrets/prod/x", protobuf_value("v1", "Secret", &secret)),
            item("/registry/secrets/prod/y", b"k8s:enc:kms:v2:k:abc".to_vec()),
            item("/registry/minions/n1", b"damaged".to_vec()),
            item("/registry/ranges/serviceips", b"k8s\0".to_vec()),
        ];
        let rows = filter(None, None, 9).select_rows(items.into_iter());
        let text = serde_json::to_string(&rows).unwrap();
        assert!(!text.contains("hunter2") && !text.contains("password"), "{text}");
        let columns = rows.iter().map(|row| format!("{} {:?} {} {}", row.kind, row.namespace, row.name, row.stored));
        assert_eq!(
            columns.collect::<Vec<_>>(),
            [
                r#"Secret Some("prod") x\u{1b}[2J protobuf"#,
                r#"Secret Some("prod") y encrypted:kms"#,
                "Node None n1 unreadable"
            ]
        );
    }

    #[test]
    fn filter_and_limit_select_rows() {
        let items =
            || ["pods/a/x", "pods/b/x", "pods/b/y", "nodes/x"].map(|path| item(&format!("/registry/{path}"), vec![]));
        let count = |namespace, name, left| filter(namespace, name, left).select_rows(items().into_iter()).len();
        assert_eq!(count(None, None, 9), 4);
        assert_eq!(count(Some("b"), None, 9), 2);
        assert_eq!(count(None, Some("x"), 9), 3);
        assert_eq!(count(Some("b"), Some("x"), 9), 1);
        assert_eq!(count(None, None, 2), 2);
    }

    fn directory(prefix: &str, key: &str, size: u64) -> PrefixUsage {
        let usage = KeyUsage { live_keys: 1, live_bytes: size, old_rows: 2, old_bytes: 3, ..KeyUsage::default() };
        let largest = Some(LargeKey { key: Some(format!("{prefix}{key}").into_bytes()), size });
        PrefixUsage { prefix: prefix.into(), usage, largest }
    }

    #[test]
    fn directories_are_added_up_by_kind_or_namespace() {
        let scope = ObjectScope { prefixes: vec!["/registry".to_owned()], resource: None };
        let directories = [
            directory("/registry/pods/a/", "x", 10),
            directory("/registry/pods/b/", "y", 20),
            directory("/registry/services/specs/a/", "z", 5),
            directory("/registry/example.com/databases/a/", "d", 7),
            directory("/registry/minions/", "n1", 9),
            directory("/registry/masterleases/", "10.0.0.1", 1),
            directory("/other/", "k", 1000),
        ];
        let list = |by| {
            let mut groups = BTreeMap::<GroupName, GroupUsage>::new();
            for directory in &directories {
                if let Some(name) = name_group(&scope, directory, by) {
                    groups.entry(name).or_default().add(directory);
                }
            }
            let rows = groups.into_iter().map(|(name, usage)| build_row(&scope, name, usage, true));
            let text = |word: Option<String>| word.unwrap_or_else(|| "-".to_owned());
            let line = |row: KubernetesUsageRow| {
                format!(
                    "{} {} {} {} {}",
                    text(row.kind),
                    text(row.namespace),
                    row.objects,
                    row.size.0,
                    text(row.largest_name)
                )
            };
            rows.map(line).collect::<Vec<_>>()
        };
        assert_eq!(
            list(Some(ObjectGrouping::Kind)),
            [
                "Node - 1 9 n1",
                "Pod - 2 30 b/y",
                "Service - 1 5 a/z",
                "databases.example.com - 1 7 a/d",
                "masterleases - 1 1 10.0.0.1"
            ]
        );
        assert_eq!(list(Some(ObjectGrouping::Namespace)), ["- - 2 10 Node/n1", "- a 3 22 Pod/x", "- b 1 20 Pod/y"]);
        assert_eq!(list(None).len(), 6);
    }
}
