//! The operation `kube list`.

use std::sync::Arc;

use super::scope::{ObjectScope, ScopeRequest};
use crate::change::revision_samples::resolve_revision;
use crate::error::CallInterrupted;
use crate::format::view;
use crate::id::{LeaseId, Revision};
use crate::kube::kind_names::name_of_resource;
use crate::kube::storage_key::{KubernetesKey, ObjectKey};
use crate::kube::stored_value::{
    ObjectMetadata, StoredValue, convert_rare_form, find_encryption_key, name_stored_form,
};
use crate::offline;
use crate::ops::keys::check_limit;
use crate::ops::prelude::*;
use crate::rpc::{Cluster, KeySink, KeyValue, name_revision_argument, read_keys};
use crate::stream::{PageSender, RowStream};
use crate::units::{ByteSize, KeyBytes, UtcTimestamp, escape_word};
use crate::value::{Record, Value};

args! {
    pub struct Args(
        /// Kind, such as `Deployment`, `deployments`, `deploy` or `databases.example.com`; by default all.
        kind: Option<String>,
    ) {
        /// Namespace.
        namespace: Option<String>,
        /// Name of the objects.
        name: Option<String>,
        /// Maximum number of objects.
        limit: Option<i64>,
        /// Storage prefix: the API server's `--etcd-prefix`. By default, it is found.
        prefix: Option<String>,
        /// Revision to read; by default the newest.
        revision: Option<i64>,
        /// Time to read at, or a duration before now, such as 10min. It uses the revisions that this machine recorded.
        at: Option<UtcTimestamp>,
        /// Read from one member only. This needs no quorum, but can miss the newest writes.
        serializable: bool,
    }
}

record! {
    /// A Kubernetes object without its content.
    pub struct KubernetesObjectRow {
        /// Kind. If the value is not readable, kind, namespace and name are from the key.
        kind: String,
        /// Namespace; null for objects of the whole cluster.
        namespace: Option<String>,
        /// Name.
        name: String,
        /// Size of key and value.
        size: ByteSize,
        /// Creation time.
        created: Option<UtcTimestamp>,
        /// Deletion time, if the deletion waits for finalizers. For a pod, the end of its grace period.
        deleting: Option<UtcTimestamp>,
        /// Names of what must be done before the object is deleted.
        finalizers: Vec<String>,
        /// Kind and name of the owner that manages the object, or of the first one.
        owner: Option<String>,
        /// Unique IDs of all owners.
        owner_uids: Vec<String>,
        /// Unique ID.
        uid: Option<String>,
        /// Labels.
        labels: Value,
        /// API version as stored.
        api_version: Option<String>,
        /// Format of the value: `protobuf`, `json`, `yaml`, `base64`, `cbor`, `encrypted:` with the provider, or `unreadable`.
        /// API servers cannot list a kind while one of its objects is unreadable.
        stored: String,
        /// Name of the key or KMS plugin that has encrypted the object.
        encryption_key: Option<String>,
        /// Revision at which the object was last changed.
        mod_revision: Revision,
        /// ID of the attached lease, in hex. Events have one.
        lease: Option<LeaseId>,
        /// Key, for `history`.
        key: KeyBytes,
    }
}

impl KubernetesObjectRow {
    fn new(item: KeyValue, object: &ObjectKey<'_>) -> Self {
        let value = StoredValue::parse(&item.value);
        let (metadata, stored) = match ObjectMetadata::read(&value) {
            Some(metadata) => (Some(metadata), value.format_name().into_owned()),
            None => match convert_rare_form(&item.value) {
                Some((name, usual)) => (ObjectMetadata::read(&StoredValue::parse(&usual)), name.to_owned()),
                None => (None, name_stored_form(&item.value)),
            },
        };
        let metadata = metadata.unwrap_or_else(|| ObjectMetadata {
            kind: name_of_resource(object.resource),
            namespace: object.namespace.unwrap_or_default().to_owned(),
            name: object.name.to_owned(),
            ..ObjectMetadata::default()
        });
        let owner = metadata.find_owner().map(|owner| clean_word(format!("{}/{}", owner.kind, owner.name)));
        let optional = |text: String| Some(clean_word(text)).filter(|text| !text.is_empty());
        let labels: Record =
            metadata.labels.into_iter().map(|(name, value)| (clean_word(name), clean_word(value).into())).collect();
        KubernetesObjectRow {
            kind: clean_word(metadata.kind),
            namespace: optional(metadata.namespace),
            name: clean_word(metadata.name),
            size: ByteSize::new(item.key.len() as u64 + item.value.len() as u64),
            created: metadata.created,
            deleting: metadata.deleting,
            finalizers: metadata.finalizers.into_iter().map(clean_word).collect(),
            owner,
            owner_uids: metadata.owners.into_iter().map(|owner| clean_word(owner.uid)).collect(),
            uid: optional(metadata.uid),
            labels: Value::Record(labels),
            api_version: optional(metadata.api_version),
            stored,
            encryption_key: find_encryption_key(&item.value).map(escape_word),
            mod_revision: item.mod_revision,
            lease: item.lease,
            key: KeyBytes(item.key),
        }
    }
}

/// Escapes control characters, which only damaged objects have.
fn clean_word(word: String) -> String {
    if word.bytes().all(|byte| matches!(byte, b' '..=b'~')) { word } else { escape_word(&word) }
}

pub struct KubeList;

impl Operation for KubeList {
    const CARD: OperationCard = OperationCard {
        name: "kube list",
        summary: "List Kubernetes objects with their size and metadata, as a stream.",
        details: "The rows never have the content of an object, such as the data of a secret. Encrypted objects are \
                  listed too, with what their key tells. Events may be in another etcd, if the API server has \
                  `--etcd-servers-overrides`.",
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
        ],
        target: OperationTarget::ClusterOrFile,
        examples: &[
            example!("List all objects"),
            example!("List the deployments of a namespace", kind = "deployments", namespace = "prod"),
            example!("List the secrets in a snapshot", kind = "secrets", db = "backup.db"),
        ],
        ..READS
    };
    type Args = Args;
    type Report = RowStream<KubernetesObjectRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<RowStream<KubernetesObjectRow>> {
        let limit = check_limit(args.limit)?;
        let revision = resolve_revision(ctx, args.revision, args.at).await?;
        let request = ScopeRequest::new(args.kind, args.prefix, revision, args.serializable)?;
        let (namespace, name) = (args.namespace, args.name);
        let left = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let filter = move |scope| ObjectFilter { scope, namespace, name, left };
        match ctx.read_source()? {
            _ if limit == Some(0) => ctx.stream_rows(async move |_| Ok(())).await,
            ReadSource::File(path) => {
                offline::stream_rows(ctx, "db", path, move |image, send_page| {
                    let mut filter = filter(request.find_in_file(image)?);
                    for query in filter.scope.build_queries(filter.namespace.as_deref(), &request) {
                        if filter.left > 0 {
                            view::read_keys(image, query.to_file_query(None), |page| {
                                let rows = filter.select_rows(page.into_iter().map(KeyValue::from));
                                (rows.is_empty() || send_page(rows)) && filter.left > 0
                            })?;
                        }
                    }
                    Ok(())
                })
                .await
            }
            ReadSource::Cluster(cluster) => {
                let cluster = Arc::clone(cluster);
                ctx.stream_rows(move |pages| async move {
                    let filter = filter(request.find_in_cluster(&cluster).await?);
                    read_rows(&cluster, &request, ObjectRowSink { pages, filter }).await
                })
                .await
            }
        }
    }
}

async fn read_rows(cluster: &Arc<Cluster>, request: &ScopeRequest, mut sink: ObjectRowSink) -> Result<()> {
    let mut revision = request.revision;
    for mut query in sink.filter.scope.build_queries(sink.filter.namespace.as_deref(), request) {
        query.revision = revision;
        match read_keys(cluster, query, None, &mut sink).await {
            Ok(read) => revision = read.0,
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
        let parsed = self.scope.prefixes.iter().find_map(|prefix| KubernetesKey::parse_below(prefix, &key));
        let Some(KubernetesKey::Object(object)) = parsed else { return None };
        let is_wanted = |wanted: &Option<String>, found| wanted.is_none() || wanted.as_deref() == found;
        let is_selected = is_wanted(&self.namespace, object.namespace) && is_wanted(&self.name, Some(object.name));
        is_selected.then(|| KubernetesObjectRow::new(item, &object))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::proto::MessageWriter;
    use etcdsh_storage::fixtures::protobuf_value;

    fn item(key: &str, value: Vec<u8>) -> KeyValue {
        let (create_revision, mod_revision) = (Revision(2), Revision(3));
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
}
