//! The operation `kube usage`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::scope::{ObjectScope, ScopeRequest};
use crate::format::prefix::KeyGrouping;
use crate::format::usage::{ClusterUsageCounter, KeyUsage, LargeKey, PrefixUsage, StoreUsage, measure_usage};
use crate::kube::kind_names::name_of_resource;
use crate::kube::storage_key::ObjectKey;
use crate::offline;
use crate::ops::prelude::*;
use crate::ops::usage::{UsageSum, to_signed};
use crate::rpc::read_keys;
use crate::units::{ByteSize, escape_word};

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
    pub struct Args() {
        /// Group by kind or by namespace; by default by both.
        by: Option<ObjectGrouping>,
        /// Storage prefix: the API server's `--etcd-prefix`. By default, it is found.
        prefix: Option<String>,
    }
}

record! {
    /// Disk usage of a group of Kubernetes objects.
    pub struct KubernetesUsageRow {
        /// Kind, or the full name of a custom resource; null with `--by namespace`.
        kind: Option<String>,
        /// Namespace; null with `--by kind`, and for objects of the whole cluster.
        namespace: Option<String>,
        /// Number of objects.
        objects: i64,
        /// Size of their newest revisions, including the metadata that etcd stores with each.
        size: ByteSize,
        /// Number of older revisions and deletions, which a compaction can remove; null for a cluster.
        old_revisions: Option<i64>,
        /// Size of the older revisions and deletions; null for a cluster.
        old_size: Option<ByteSize>,
        /// Largest object, or one of several: its name, after the kind and namespace that the row does not have.
        largest_name: Option<String>,
        /// Size of the largest object.
        largest_size: Option<ByteSize>,
    }
}

pub struct KubeUsage;

impl Operation for KubeUsage {
    const CARD: OperationCard = OperationCard {
        name: "kube usage",
        summary: "Show disk usage by Kubernetes kind and namespace.",
        details: "The largest group comes first. Only keys are needed to group the objects, so encrypted ones count \
                  too. Data that API servers keep for themselves are listed by the name in their keys, such as \
                  `masterleases`. For a cluster, all keys and values are read. A cluster does not return older \
                  revisions, so their columns are filled only for a file, passed as `--db`.",
        search: &["kubernetes", "k8s", "space", "size", "disk", "biggest", "quota", "events", "namespace"],
        target: OperationTarget::ClusterOrFile,
        examples: &[
            example!("Show what fills the database"),
            example!("Show the disk usage by kind in a snapshot", by = "kind", db = "backup.db"),
        ],
        ..READS
    };
    type Args = Args;
    type Report = Vec<KubernetesUsageRow>;

    async fn run(ctx: &CallContext<'_>, Args { by, prefix }: Args) -> Result<Vec<KubernetesUsageRow>> {
        let request = ScopeRequest::new(None, prefix, None, false)?;
        let (scope, usage, is_file) = match ctx.read_source()? {
            ReadSource::File(path) => {
                let measure = move |image: &_| {
                    let scope = request.find_in_file(image)?;
                    let usage = measure_usage(image, group_by_folder(&scope))?;
                    Ok((scope, usage))
                };
                let (scope, usage) = offline::create_from_file(ctx, "db", path, measure).await?;
                (scope, usage, true)
            }
            ReadSource::Cluster(cluster) => {
                let scope = request.find_in_cluster(cluster).await?;
                let mut sum = UsageSum(ClusterUsageCounter::new(group_by_folder(&scope)));
                for query in scope.build_queries(None, &request) {
                    read_keys(cluster, query, None, &mut sum).await?;
                }
                (scope, sum.0.finish(), false)
            }
        };
        let mut groups = BTreeMap::<GroupName, GroupUsage>::new();
        for folder in &usage.folders {
            if let Some(name) = name_group(&scope, folder, by) {
                groups.entry(name).or_default().add(folder);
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
fn group_by_folder(scope: &ObjectScope) -> KeyGrouping {
    let below = match scope.prefixes.as_slice() {
        [only] => format!("{only}/").into_bytes(),
        _ => Vec::new(),
    };
    KeyGrouping { separator: b"/".to_vec(), depth: usize::MAX, below }
}

/// Kind and namespace of a group.
type GroupName = (Option<String>, Option<String>);

#[derive(Default)]
struct GroupUsage {
    usage: KeyUsage,
    largest: Option<LargeKey>,
}

impl GroupUsage {
    fn add(&mut self, folder: &PrefixUsage) {
        let (sum, more) = (&mut self.usage, &folder.usage);
        sum.live_keys += more.live_keys;
        sum.live_bytes += more.live_bytes;
        sum.old_rows += more.old_rows;
        sum.old_bytes += more.old_bytes;
        let size = |largest: &Option<LargeKey>| largest.as_ref().map(|largest| largest.size);
        if size(&folder.largest) > size(&self.largest) {
            self.largest.clone_from(&folder.largest);
        }
    }
}

/// Returns the group of a folder, or none if it has no objects.
fn name_group(scope: &ObjectScope, folder: &PrefixUsage, by: Option<ObjectGrouping>) -> Option<GroupName> {
    let key = [&folder.prefix[..], b"x"].concat();
    let object = scope.prefixes.iter().find_map(|prefix| ObjectKey::parse_below(prefix, &key))?;
    let kind = || escape_word(&name_of_resource(object.resource));
    let namespace = || object.namespace.map(escape_word);
    Some(match by {
        None => (Some(kind()), namespace()),
        Some(ObjectGrouping::Kind) => (Some(kind()), None),
        Some(ObjectGrouping::Namespace) => (None, namespace()),
    })
}

/// Adds the keys beyond the number of folders that are counted separately.
fn add_remaining(groups: &mut BTreeMap<GroupName, GroupUsage>, usage: &StoreUsage) {
    if let Some(rest) = &usage.rest {
        groups.entry((None, None)).or_default().add(rest);
    }
}

fn build_row(
    scope: &ObjectScope,
    (kind, namespace): GroupName,
    GroupUsage { usage, largest }: GroupUsage,
    is_file: bool,
) -> KubernetesUsageRow {
    let largest_size = largest.as_ref().map(|largest| ByteSize::new(largest.size));
    let key = largest.and_then(|largest| largest.key).unwrap_or_default();
    let object = scope.prefixes.iter().find_map(|prefix| ObjectKey::parse_below(prefix, &key));
    let largest_name = object.map(|object| {
        let shown_kind = kind.is_none().then(|| name_of_resource(object.resource));
        let shown_namespace = object.namespace.filter(|_| namespace.is_none()).map(str::to_owned);
        let parts: Vec<_> = shown_kind.into_iter().chain(shown_namespace).chain([object.name.to_owned()]).collect();
        escape_word(&parts.join("/"))
    });
    KubernetesUsageRow {
        kind,
        namespace,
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
    use super::*;

    fn folder(prefix: &str, key: &str, size: u64) -> PrefixUsage {
        let usage = KeyUsage { live_keys: 1, live_bytes: size, old_rows: 2, old_bytes: 3, ..KeyUsage::default() };
        let largest = Some(LargeKey { key: Some(format!("{prefix}{key}").into_bytes()), size });
        PrefixUsage { prefix: prefix.into(), usage, largest }
    }

    #[test]
    fn folders_are_added_up_by_kind_or_namespace() {
        let scope = ObjectScope { prefixes: vec!["/registry".to_owned()], resource: None };
        let folders = [
            folder("/registry/pods/a/", "x", 10),
            folder("/registry/pods/b/", "y", 20),
            folder("/registry/services/specs/a/", "z", 5),
            folder("/registry/example.com/databases/a/", "d", 7),
            folder("/registry/minions/", "n1", 9),
            folder("/registry/masterleases/", "10.0.0.1", 1),
            folder("/other/", "k", 1000),
        ];
        let list = |by| {
            let mut groups = BTreeMap::<GroupName, GroupUsage>::new();
            for folder in &folders {
                if let Some(name) = name_group(&scope, folder, by) {
                    groups.entry(name).or_default().add(folder);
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
