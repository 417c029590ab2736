//! The operation `history`.

mod range;
mod watch;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use self::range::{ChangeFilter, stream_changes};
use self::watch::HistoryReader;
use crate::args::{Kind, Typed};
use crate::caller_dirs::CallerDirs;
use crate::change::keys::KeySelection;
use crate::change::observe_keys::select_keys;
use crate::change::revision_samples::list_revision_times;
use crate::error::ErrorInfo;
use crate::format::bolt::BoltFile;
use crate::format::leases::{LeaseKeyCount, read_leases};
use crate::format::mvcc;
use crate::format::view::read_key_history;
use crate::id::{LeaseId, Revision};
use crate::kube::object::read_object;
use crate::offline;
use crate::ops::keys::check_limit;
use crate::ops::prelude::*;
use crate::rpc::{Cluster, KeyValue, Node};
use crate::stream::{PageSender, RowStream};
use crate::units::{ByteSize, KeyBytes, UtcTimestamp};
use crate::value::Record;

/// Approximate size in bytes of a page of rows from a file.
const PAGE_BYTES: usize = 1 << 20;
/// Approximate size in bytes of a row without its value.
const ROW_OVERHEAD: usize = 256;

/// Number of keys whose last lease is kept, to explain their deletion.
const MAX_KNOWN_KEYS: usize = 100_000;

args! {
    pub struct Args(
        /// Key to read.
        key: Option<KeyBytes>,
    ) {
        /// Maximum number of versions: the newest, which stay in memory until all are read.
        limit: Option<i64>,
        /// Show values as Kubernetes objects, as `kube get` does. Other values stay as they are. Fields that are newer than this
        /// program are left out.
        object: bool,
        /// Prefix of the keys to read.
        prefix: Option<KeyBytes>,
        /// Show deletions only.
        deleted: bool,
        /// Show changes since this time, or since a duration before now, such as 1hr. It uses the revisions that this machine recorded.
        since: Option<UtcTimestamp>,
    }
}

choice! {
    /// Type of a change to a key.
    pub enum KeyChangeKind {
        /// The key was created, or its value or lease was changed.
        Put = "put",
        /// The key was deleted, or its lease expired.
        Delete = "delete",
    }
}

choice! {
    /// Cause of a deletion.
    pub enum DeletionCause {
        /// A client deleted the key: it had no lease, or the lease still exists.
        Client = "client",
        /// Its lease has expired or was revoked. etcd does not store whether a client deleted the key before that.
        LeaseEnded = "lease_ended",
    }
}

record! {
    /// A change of the key.
    pub struct HistoryRow {
        /// Revision of the change.
        revision: Revision,
        /// Changed key.
        key: KeyBytes,
        /// Type of the change: put or delete. A delete has no version, value, lease or size.
        change: KeyChangeKind,
        /// Version of the key: 1 after its creation, and one more for each change.
        version: Option<i64>,
        /// Revision at which the key was created.
        create_revision: Option<Revision>,
        /// Value: text, or bytes if it is not printable text; with `--object`, a Kubernetes object.
        value: Option<HistoryValue>,
        /// Lease ID in hex; null if there was none.
        lease: Option<LeaseId>,
        /// Size of key and value.
        size: Option<ByteSize>,
        /// Cause of a delete: lease_ended if the key had a lease that is gone now, else client. Null if its put was not read.
        cause: Option<DeletionCause>,
        /// Lease that the deleted key had.
        #[role(Detail)]
        previous_lease: Option<LeaseId>,
        /// Last time before a delete at which this machine recorded the cluster's revision. etcd stores no times.
        deleted_after: Option<UtcTimestamp>,
        /// First such time after the delete.
        deleted_before: Option<UtcTimestamp>,
    }
}

/// Value of a version.
#[derive(Debug, Clone, serde::Serialize)]
#[serde(untagged)]
pub enum HistoryValue {
    /// The value as it is stored.
    Bytes(KeyBytes),
    /// The Kubernetes object in the value.
    Object(Record),
}

impl Typed for HistoryValue {
    const KIND: Kind = Kind::KeyBytes;
}

impl HistoryRow {
    fn from_put(item: KeyValue) -> Self {
        HistoryRow {
            change: KeyChangeKind::Put,
            version: Some(item.version),
            create_revision: Some(item.create_revision),
            size: Some(ByteSize::new(item.key.len() as u64 + item.value.len() as u64)),
            value: Some(HistoryValue::Bytes(KeyBytes(item.value))),
            lease: item.lease,
            ..HistoryRow::from_deletion(item.key, item.mod_revision)
        }
    }

    fn from_deletion(key: Vec<u8>, revision: Revision) -> Self {
        let (change, key) = (KeyChangeKind::Delete, KeyBytes(key));
        HistoryRow {
            revision,
            key,
            change,
            version: None,
            create_revision: None,
            value: None,
            lease: None,
            size: None,
            cause: None,
            previous_lease: None,
            deleted_after: None,
            deleted_before: None,
        }
    }

    fn from_file(change: mvcc::RowKey, pair: &mvcc::StoredKeyValue<'_>) -> Self {
        if change.is_tombstone {
            return HistoryRow::from_deletion(pair.key.to_vec(), Revision(change.rev.main));
        }
        HistoryRow::from_put(KeyValue {
            key: pair.key.to_vec(),
            value: pair.value.to_vec(),
            create_revision: Revision(pair.created),
            mod_revision: Revision(pair.modified),
            version: pair.version,
            lease: Some(LeaseId(pair.lease.cast_unsigned())).filter(|lease| lease.0 != 0),
        })
    }

    fn memory_size(&self) -> usize {
        let Some(HistoryValue::Bytes(value)) = &self.value else { return self.key.0.len() + ROW_OVERHEAD };
        self.key.0.len() + value.0.len() + ROW_OVERHEAD
    }

    /// Decodes the value, if it is a readable Kubernetes object.
    fn with_object(mut self) -> Self {
        if let Some(HistoryValue::Bytes(value)) = &self.value
            && let Ok(mut object) = read_object(&value.0, self.revision.0)
        {
            object.remove_managed_fields();
            self.value = Some(HistoryValue::Object(object.fields));
        }
        self
    }
}

pub struct HistoryOperation;

impl Operation for HistoryOperation {
    const CARD: OperationCard = OperationCard {
        name: "history",
        summary: "Show all stored versions of a key, including deletions.",
        details: "With `--prefix`, it shows the changes of all keys with that prefix, in order. If older changes are \
                  compacted, a warning says from when on the result is complete, and how to find the other missing \
                  keys with a backup. The oldest version comes first. After a compaction, only the last version before the compacted \
                  revision remains, if the key existed then. To find the changes of a key, a server scans the \
                  changes of all keys, and starts again after every 1000 that it finds. It blocks writes meanwhile. \
                  If the store has very many changes, read a snapshot or pass `--limit`. With a limit of up to 100, \
                  the versions of an existing key are read one by one, which costs the server little. For a deleted \
                  key, servers before 3.4.25 or 3.5.8 must send the changes of all keys, if the user may read them.",
        search: &["etcdctl", "watch", "versions", "revisions", "audit", "who changed", "undelete"],
        target: OperationTarget::ClusterOrFile,
        examples: &[
            example!("Read the history of a key", key = "/config/limit"),
            example!(
                "Show what was deleted below a prefix in the last hour",
                prefix = "/config/",
                deleted = true,
                since = "1hr"
            ),
            example!("Read the last five versions of a key", key = "/config/limit", limit = 5),
            example!("Read the history of a key from a snapshot", key = "/config/limit", db = "backup.db"),
            example!("Show what changed in a Kubernetes object", key = "/registry/deployments/prod/web", object = true),
        ],
        ..READS
    };
    type Args = Args;
    type Report = RowStream<HistoryRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<RowStream<HistoryRow>> {
        let limit = check_limit(args.limit)?;
        let mut newest = RowBuffer { hides_puts: args.deleted, ..RowBuffer::new(limit, args.object) };
        let keys = select_keys(args.key, args.prefix)?;
        let key = match keys {
            KeySelection::Key(key) if !args.deleted && args.since.is_none() => key.0,
            keys => {
                let ReadSource::Cluster(cluster) = ctx.read_source()? else {
                    let help = "pass only a key; `snapshot diff keys FILE --live` lists the keys that are missing in the cluster";
                    return Err(BadArgument::invalid("db", "has the history of single keys only", help).into());
                };
                let filter = ChangeFilter { keys, deletions_only: args.deleted, since: args.since };
                return stream_changes(ctx, cluster, filter, newest).await;
            }
        };
        match ctx.read_source()? {
            _ if limit == Some(0) => ctx.stream_rows(async move |_| Ok(())).await,
            ReadSource::File(path) => {
                offline::stream_rows(ctx, "db", path, move |image, send_page| {
                    let (mut wanted, mut live) = (true, None);
                    let mut send_page = |mut page: Vec<HistoryRow>| {
                        for row in &mut page {
                            let Some(lease) = row.previous_lease else { continue };
                            let live = live.get_or_insert_with(|| list_stored_leases(image));
                            row.cause = live.as_ref().map(|live| DeletionCause::of_leased_key(live.contains(&lease)));
                        }
                        send_page(page)
                    };
                    read_key_history(image, &key, |change, pair| {
                        newest.push(HistoryRow::from_file(change, &pair));
                        if newest.bytes >= PAGE_BYTES {
                            let page = newest.take_sendable();
                            wanted = page.is_empty() || send_page(page);
                        }
                        wanted
                    })?;
                    if wanted {
                        send_page(newest.into_rows());
                    }
                    Ok(())
                })
                .await
            }
            ReadSource::Cluster(cluster) => {
                let (cluster, dirs) = (Arc::clone(cluster), ctx.caller_dirs().clone());
                ctx.stream_rows(move |pages| async move {
                    HistoryReader::open(cluster, &dirs, key, newest, pages).await?.read_all().await
                })
                .await
            }
        }
    }
}

impl DeletionCause {
    fn of_leased_key(has_lease: bool) -> Self {
        if has_lease { DeletionCause::Client } else { DeletionCause::LeaseEnded }
    }
}

/// Returns the leases of a file; none if they are damaged, which does not affect the history itself.
fn list_stored_leases(image: &BoltFile) -> Option<HashSet<LeaseId>> {
    let mut live = HashSet::new();
    let add = |part: Vec<LeaseKeyCount>| {
        live.extend(part.iter().map(|counted| counted.lease.id));
        true
    };
    read_leases(image, add).ok().map(|_| live)
}

/// Sends the rows of a cluster, with the causes and times of their deletions.
struct HistorySender {
    cluster: Arc<Cluster>,
    times: Vec<(Revision, UtcTimestamp)>,
    pages: PageSender<HistoryRow>,
}

impl HistorySender {
    fn new(cluster: &Arc<Cluster>, dirs: &CallerDirs, newest: Revision, pages: PageSender<HistoryRow>) -> Self {
        let times = cluster.cluster_id().map(|id| list_revision_times(dirs, id, newest)).unwrap_or_default();
        HistorySender { cluster: Arc::clone(cluster), times, pages }
    }

    async fn send_page(&self, mut rows: Vec<HistoryRow>) -> Result<()> {
        let mut causes = HashMap::new();
        for row in &mut rows {
            if row.change == KeyChangeKind::Delete {
                let (earlier, later) = self.times.split_at(self.times.partition_point(|(at, _)| *at < row.revision));
                [row.deleted_after, row.deleted_before] =
                    [earlier.last(), later.first()].map(|known| known.map(|(_, time)| *time));
            }
            let Some(lease) = row.previous_lease else { continue };
            if let Entry::Vacant(entry) = causes.entry(lease) {
                let deadline = self.cluster.call_deadline();
                let ask = move |node: Arc<Node>| async move { node.has_lease(lease, deadline).await };
                entry.insert(DeletionCause::of_leased_key(self.cluster.read_any(deadline, ask).await?));
            }
            row.cause = causes.get(&lease).copied();
        }
        self.pages.send_page(rows).await
    }
}

/// Buffered rows: until a page is full or, with a limit, until all rows were read.
struct RowBuffer {
    limit: Option<usize>,
    rows: VecDeque<HistoryRow>,
    bytes: usize,
    /// True if values are shown as Kubernetes objects. They are decoded last, because they take more memory.
    shows_objects: bool,
    /// True if puts only explain the deletions, and are not shown.
    hides_puts: bool,
    /// Lease of the last put of each key.
    leases: HashMap<Vec<u8>, Option<LeaseId>>,
}

impl RowBuffer {
    fn new(limit: Option<i64>, shows_objects: bool) -> Self {
        let limit = limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX));
        RowBuffer { limit, rows: VecDeque::new(), bytes: 0, shows_objects, hides_puts: false, leases: HashMap::new() }
    }

    fn push(&mut self, mut row: HistoryRow) {
        match (row.change, self.leases.remove(&row.key.0)) {
            (KeyChangeKind::Delete, Some(None)) => row.cause = Some(DeletionCause::Client),
            (KeyChangeKind::Delete, lease) => row.previous_lease = lease.flatten(),
            (KeyChangeKind::Put, _) => {
                if self.leases.len() < MAX_KNOWN_KEYS {
                    self.leases.insert(row.key.0.clone(), row.lease);
                }
                if self.hides_puts {
                    return;
                }
            }
        }
        if self.limit == Some(self.rows.len()) {
            self.rows.pop_front();
        }
        self.bytes += row.memory_size();
        self.rows.push_back(row);
    }

    /// Returns the rows that can be sent. With a limit, newer rows may still replace them.
    fn take_sendable(&mut self) -> Vec<HistoryRow> {
        self.bytes = 0;
        if self.limit.is_none() { self.take_rows() } else { Vec::new() }
    }

    fn into_rows(mut self) -> Vec<HistoryRow> {
        self.take_rows()
    }

    fn take_rows(&mut self) -> Vec<HistoryRow> {
        let shows_objects = self.shows_objects;
        self.rows.drain(..).map(|row| if shows_objects { row.with_object() } else { row }).collect()
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the store was compacted while the history was read")]
#[info(code = "compacted", retryable)]
#[help("run the command again to read the remaining versions")]
struct CompactedDuringRead;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_during_the_read_can_be_retried() {
        assert_eq!((CompactedDuringRead.code(), CompactedDuringRead.is_retryable()), ("compacted", true));
        assert!(CompactedDuringRead.help().is_some());
    }

    #[test]
    fn only_kubernetes_objects_are_decoded() {
        let show = |value: &[u8]| {
            let item = KeyValue {
                key: b"k".to_vec(),
                value: value.to_vec(),
                create_revision: Revision(2),
                mod_revision: Revision(5),
                version: 2,
                lease: None,
            };
            let mut newest = RowBuffer::new(None, true);
            newest.push(HistoryRow::from_put(item));
            serde_json::to_value(newest.into_rows().remove(0)).unwrap()["value"].clone()
        };
        let object = br#"{"apiVersion":"v1","kind":"X","metadata":{"name":"a","managedFields":[{}]}}"#;
        let metadata = serde_json::json!({ "name": "a", "resourceVersion": "5" });
        assert_eq!(show(object), serde_json::json!({ "apiVersion": "v1", "kind": "X", "metadata": metadata }));
        assert_eq!([show(b"plain"), show(b"{}x")], ["plain", "{}x"]);
    }

    #[test]
    fn limit_keeps_the_newest_rows() {
        let read = |limit| {
            let mut newest = RowBuffer::new(limit, false);
            let mut rows = Vec::new();
            for revision in 1..=5 {
                newest.push(HistoryRow::from_deletion(b"/a".to_vec(), Revision(revision)));
                rows.extend(newest.take_sendable());
            }
            rows.extend(newest.into_rows());
            rows.iter().map(|row| row.revision.0).collect::<Vec<_>>()
        };
        assert_eq!([None, Some(9)].map(read), [[1, 2, 3, 4, 5], [1, 2, 3, 4, 5]]);
        assert_eq!([Some(2), Some(1)].map(read), [vec![4, 5], vec![5]]);
    }
}
