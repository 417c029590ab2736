//! The operation `history`.

mod key_leases;
mod key_reader;
mod segments;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::OnceLock;

use etcdsh_backup::hints::{EarlierBackups, find_earlier_backups};
use etcdsh_backup::log::RecoveryRoute;
use etcdsh_backup::point_in_time::{
    find_profile_log, is_location, read_catalog_of, refuse_parent_location, warn_not_read,
};
use etcdsh_backup::selection::RestoreLimitError;
use etcdsh_base::args::{Kind, Typed};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::stream::PageSender;
use etcdsh_base::units::format_minutes;
use etcdsh_change::plan::keys::select_keys;
use etcdsh_client::rpc::KeyChange;
use etcdsh_observe::call::data_source::{DbFile, split_point_in_time};
use etcdsh_observe::keys::{ChangeSink, KeyScan};
use etcdsh_observe::revision_samples::{find_time_of, list_revision_times, resolve_time};
use etcdsh_storage::format::changes::PastLimit;
use etcdsh_storage::format::leases::{LeaseKeyCount, read_leases};
use etcdsh_storage::format::mvcc;
use etcdsh_storage::format::snapshot_stats::read_applied_state;
use etcdsh_storage::format::view::read_key_history;
use etcdsh_storage::kube::object::read_object;

use self::key_reader::HistoryReader;
use self::segments::{HistoryOutput, StoredHistory, add_skip_advice, list_location_routes};
use super::keys::check_limit;
use super::prelude::*;

/// Approximate size in bytes of a page of rows from a file.
const PAGE_BYTES: usize = 1 << 20;
/// Approximate size in bytes of a row without its value.
const ROW_OVERHEAD: usize = 256;

args! {
    pub struct Args(
        /// Key to read.
        key: Option<KeyBytes>,
    ) {
        /// Show only this number of the newest versions. They are held in memory until the whole history has been read.
        limit: Option<i64>,
        /// Decode Kubernetes objects, as `kube get` does; other values are shown unchanged. Fields that this version of
        /// etcdsh does not know are omitted.
        object: bool,
        /// Prefix of the keys to read.
        prefix: Option<KeyBytes>,
        /// Show deletions only.
        deleted: bool,
        /// Show events since this time; a duration such as 1hr means that long ago. The time is resolved with the
        /// change log of `backup follow`, or else with the revisions recorded on this host.
        since: Option<UtcTimestamp>,
        /// Show events up to this time. Requires the change log of `backup follow`.
        at: Option<UtcTimestamp>,
        /// Show events up to this revision. Requires the change log of `backup follow`.
        revision: Option<i64>,
    }
}

choice! {
    /// Type of an event.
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
        /// The key's lease has expired or was revoked. etcd does not record whether a client deleted the key before
        /// that.
        LeaseEnded = "lease_ended",
    }
}

record! {
    /// An event in the history of a key.
    pub struct HistoryRow {
        /// Revision of the event.
        revision: Revision,
        /// Affected key.
        key: KeyBytes,
        /// Event type: put or delete. A delete has no version, value, lease or size.
        change: KeyChangeKind,
        /// Time at which `backup follow` received the event; null if the event is not in a change log.
        #[role(Exact)]
        time: Option<UtcTimestamp>,
        /// Version of the key: 1 when it is created, incremented by each write.
        version: Option<i64>,
        /// Revision at which the key was created.
        create_revision: Option<Revision>,
        /// Value: a string, or bytes if it is not printable text; with `--object`, a Kubernetes object.
        value: Option<HistoryValue>,
        /// Lease ID in hex; null if there was none.
        lease: Option<LeaseId>,
        /// Size of key and value.
        size: Option<ByteSize>,
        /// Cause of a delete: lease_ended if the key's lease no longer exists, otherwise client. Null if the preceding
        /// put was not read.
        cause: Option<DeletionCause>,
        /// Lease that the deleted key was attached to.
        #[role(Detail)]
        previous_lease: Option<LeaseId>,
        /// Lower bound for the time of a delete, from the revisions recorded on this host. etcd itself stores no times.
        deleted_after: Option<UtcTimestamp>,
        /// Upper bound for the time of a delete, from the revisions recorded on this host.
        deleted_before: Option<UtcTimestamp>,
    }
}

/// Value of a version.
#[derive(Debug, Clone, serde::Serialize)]
#[serde(untagged)]
pub(crate) enum HistoryValue {
    /// The value as it is stored.
    Bytes(ValueBytes),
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
            value: Some(HistoryValue::Bytes(ValueBytes(item.value))),
            lease: item.lease,
            ..HistoryRow::from_deletion(item.key, item.mod_revision)
        }
    }

    fn from_deletion(key: Vec<u8>, revision: Revision) -> Self {
        HistoryRow {
            revision,
            key: KeyBytes(key),
            change: KeyChangeKind::Delete,
            time: None,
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

    fn from_change(change: KeyChange) -> Self {
        match change.put {
            Some(item) => HistoryRow::from_put(item),
            None => HistoryRow::from_deletion(change.key, change.revision),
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
            lease: if pair.lease == 0 { None } else { Some(LeaseId(pair.lease.cast_unsigned())) },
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

pub(crate) struct HistoryOperation;

impl Operation for HistoryOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "history",
        summary: "Show all stored versions of a key, including deletions.",
        details: "Versions are listed oldest first. With `--prefix`, the command lists the events of all keys with \
                  that prefix, in revision order.\n\n\
                  A compaction keeps only the last version before the compacted revision, and only if the key \
                  existed at that point. If older events have been compacted, a warning states the revision from \
                  which the result is complete, and how to find missing keys in a backup. Versions that are read \
                  one by one, as described below, have no such warning.\n\n\
                  If `backup follow` writes to the profile's `backups` location, or to the location given in \
                  `--db`, the history extends beyond the compaction and includes times. The whole change log is \
                  read unless you pass `--since` or `--limit`.\n\n\
                  To find the events of a key, etcd scans the events of all keys, restarts the scan after every \
                  1,000 matches, and blocks writes while it scans. If the history is very large, read a snapshot or \
                  pass `--limit`. With a limit of up to 100, the versions of an existing key are read one by one, \
                  which puts little load on the server. For a deleted key, etcd versions before 3.4.25 or 3.5.8 \
                  must send the events of all keys, if the user may read them.",
        search: &["etcdctl", "watch", "versions", "revisions", "audit", "undelete", "changed", "previous", "old"],
        target: OperationTarget::ClusterOrFile,
        row_noun: "events",
        examples: &[
            example!("Read the history of a key", key = "/config/limit"),
            example!(
                "Show what was deleted under a prefix in the last hour",
                prefix = "/config/",
                deleted = true,
                since = "1hr"
            ),
            example!("Read the last five versions of a key", key = "/config/limit", limit = 5),
            example!("Read the history of a key from a snapshot", key = "/config/limit", db = "backup.db"),
            example!(
                "Show what was deleted and when, from a continuous backup",
                prefix = "/config/",
                deleted = true,
                db = "/backup/etcd"
            ),
            example!("Show what changed in a Kubernetes object", key = "/registry/deployments/prod/web", object = true),
        ],
        ..READS
    };
    type Args = Args;
    type Report = RowStream<HistoryRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<RowStream<HistoryRow>> {
        let newest = RowBuffer { hides_puts: args.deleted, ..RowBuffer::new(check_limit(args.limit)?, args.object) };
        let keys = select_keys(args.key, args.prefix)?;
        let last_revision = args.revision.map(Revision);
        let mut filter =
            EventFilter { keys, deletions_only: args.deleted, since: args.since, until: args.at, last_revision };

        if let Some(file) = &ctx.file {
            let (path, limit) = split_point_in_time(&file.path).unwrap_or((file.path.clone(), PastLimit::End));
            match limit {
                PastLimit::Time(time) => filter.until = filter.until.or(Some(time)),
                PastLimit::Revision(revision) => {
                    filter.last_revision = filter.last_revision.or(Some(Revision(revision)))
                }
                PastLimit::End => {}
            }
            if is_location(&path) || limit != PastLimit::End {
                return read_location(ctx, &path, filter, newest).await;
            }
        } else if let Some((catalog, history)) = find_profile_log(ctx).await {
            let routes = catalog.find_log(history).map(|log| log.list_whole_routes()).unwrap_or_default();
            match StoredHistory::fetch(ctx, &catalog, &routes, &filter, newest.limit).await.map_err(add_skip_advice) {
                Ok(stored) => return merge_histories(ctx, stored, filter, newest).await,
                Err(error) if filter.end_argument().is_some() => return Err(error),
                Err(error) => warn_not_read(ctx, &catalog.location, &error.to_single_line()),
            }
        }

        if let Some(argument) = filter.end_argument() {
            let help = "pass the backup location of `backup follow` as `--db`, or set `backups` in the profile";
            return Err(BadArgument::invalid(argument, "requires a continuous backup", help).into());
        }
        read_history(ctx, filter, newest, None).await
    }
}

/// Lists the last changes of a key in the change log that leads to a state, in order. A deletion has no value.
pub(crate) async fn list_key_changes(
    ctx: &CallContext<'_>,
    state: &RecoveryRoute,
    key: KeyBytes,
    limit: Option<i64>,
) -> Result<Vec<(Revision, Option<Vec<u8>>)>> {
    let last_revision = Some(state.revision);
    let filter =
        EventFilter { keys: KeySelection::Key(key), deletions_only: false, since: None, until: None, last_revision };

    let mut rows = read_location(ctx, &state.base_path, filter, RowBuffer::new(limit, false)).await?;
    let mut changes = Vec::new();
    while let Some(page) = rows.next_page().await? {
        changes.extend(page.into_iter().map(|row| match row.value {
            Some(HistoryValue::Bytes(value)) => (row.revision, Some(value.0)),
            _ => (row.revision, None),
        }));
    }
    changes.sort_by_key(|(revision, _)| *revision);
    Ok(changes)
}

/// Streams the history in a backup location: that of its change logs, or else of its newest snapshot.
async fn read_location(
    ctx: &CallContext<'_>,
    path: &Path,
    filter: EventFilter,
    newest: RowBuffer,
) -> Result<RowStream<HistoryRow>> {
    let (catalog, base) = read_catalog_of(ctx, path).await?;
    if catalog.list_histories().is_empty() {
        refuse_parent_location(ctx, &catalog).await?;
    }

    let routes = list_location_routes(ctx, &catalog, base.as_deref(), &filter)?;
    if !routes.is_empty() {
        let stored =
            StoredHistory::fetch(ctx, &catalog, &routes, &filter, newest.limit).await.map_err(add_skip_advice)?;
        return ctx.stream_rows(|pages| stored.send_rows(None, newest, HistoryOutput::File(pages))).await;
    }

    if let Some(argument) = filter.end_argument() {
        return Err(
            RestoreLimitError::NotFollowed { location: catalog.location, argument, problem: String::new() }.into()
        );
    }

    let Some(route) = catalog.find_newest(ctx)? else {
        return read_history(ctx, filter, newest, None).await;
    };
    catalog.warn_of_gap(ctx, &route);
    ctx.inform(format!("reading {}: revision {}", route.base_path.display(), route.revision));
    read_history(&ctx.with_file(DbFile { path: route.base_path, skip_hash_check: false }), filter, newest, None).await
}

/// Streams the stored events together with those of the cluster.
async fn merge_histories(
    ctx: &CallContext<'_>,
    stored: StoredHistory,
    filter: EventFilter,
    newest: RowBuffer,
) -> Result<RowStream<HistoryRow>> {
    let cluster = Arc::clone(ctx.require_cluster()?);
    let node = find_reader(&cluster, ReadConsistency::Linearizable).await?;
    // This read also checks that the user may read the keys.
    let query = RangeQuery { limit: 1, ..filter.keys.to_query(Revision(0), true) };
    let now = node.read_range(&query, cluster.call_deadline()).await?.revision;

    let live = if filter.end_argument().is_none() {
        let compacted = node.compacted_revision(filter.keys.first_key(), cluster.call_deadline()).await?;
        if let Some(last) = stored.last_revision()
            && let Some(compacted) = compacted
            && compacted.0 - 1 > last.0
        {
            let message = format!(
                "the change log ends at revision {last}, and the cluster is compacted up to revision {compacted}, \
                 so the events in between are missing; `backup list` shows when the continuous backup stopped"
            );
            ctx.send_event(&OperationEvent::Warning { message });
        }

        let rows = RowBuffer { limit: newest.limit, hides_puts: newest.hides_puts, ..RowBuffer::new(None, false) };
        Some(read_history(ctx, filter, rows, Some(&stored)).await?)
    } else {
        None
    };

    let dirs = ctx.caller_dirs();
    let output = |pages| HistoryOutput::Cluster(HistorySender::new(&cluster, dirs, now, pages));
    ctx.stream_rows(|pages| stored.send_rows(live, newest, output(pages))).await
}

/// Streams the history that the cluster or file has.
async fn read_history(
    ctx: &CallContext<'_>,
    filter: EventFilter,
    newest: RowBuffer,
    stored: Option<&StoredHistory>,
) -> Result<RowStream<HistoryRow>> {
    let key = match &filter.keys {
        KeySelection::Key(key) if !filter.deletions_only && filter.since.is_none() => key.0.clone(),
        _ => {
            let ReadSource::Cluster(cluster) = ctx.read_source()? else {
                let help = "pass a key without filters; to list the keys that are missing from the cluster, run \
                     `snapshot diff keys FILE --live`";
                return Err(BadArgument::invalid("db", "supports only the history of a single key", help).into());
            };
            return stream_events(ctx, cluster, filter, newest, stored).await;
        }
    };

    let source = ctx.read_source()?;
    if newest.limit == Some(0) {
        return ctx.stream_rows(async move |_| Ok(())).await;
    }

    match source {
        ReadSource::File(path) => read_file_history(ctx, path, key, newest).await,
        ReadSource::Cluster(cluster) => {
            let compacted = Arc::new(OnceLock::new());
            let read_cluster = Arc::clone(cluster);
            let dirs = ctx.caller_dirs().clone();
            let found = Arc::clone(&compacted);
            let read = move |pages| async move {
                HistoryReader::open(read_cluster, &dirs, key, newest, pages).await?.read_all(&found).await
            };

            // This waits for the first page, and the reader finds a compaction before that.
            let rows = ctx.stream_rows(read).await?;
            if stored.and_then(StoredHistory::last_revision).is_none()
                && let Some(compacted) = compacted.get()
                && let Some(cluster_id) = cluster.cluster_id()
            {
                ctx.send_event(&warn_compacted(ctx, cluster_id, &filter, *compacted).await);
            }
            Ok(rows)
        }
    }
}

/// Streams the history of one key in a file.
async fn read_file_history(
    ctx: &CallContext<'_>,
    path: &Path,
    key: Vec<u8>,
    mut newest: RowBuffer,
) -> Result<RowStream<HistoryRow>> {
    warn_of_compacted_file(ctx, path).await?;

    file_source::stream_rows(ctx, "db", path, move |image, send_page| {
        // The leases are read only once a deletion needs them.
        let mut stored_leases = None;
        let mut send_with_causes = |mut page: Vec<HistoryRow>| {
            for row in &mut page {
                let Some(lease) = row.previous_lease else { continue };
                let leases = stored_leases.get_or_insert_with(|| list_stored_leases(image));
                row.cause = leases.as_ref().map(|leases| DeletionCause::of_leased_key(leases.contains(&lease)));
            }
            send_page(page)
        };

        let mut wants_more = true;
        read_key_history(image, &key, |change, pair| {
            newest.push(HistoryRow::from_file(change, &pair));
            if newest.bytes >= PAGE_BYTES {
                let page = newest.take_sendable();
                wants_more = page.is_empty() || send_with_causes(page);
            }
            wants_more
        })?;

        if wants_more {
            send_with_causes(newest.into_rows());
        }
        Ok(())
    })
    .await
}

/// Warns if a file has no events before a compaction. The read of the history reports a corrupt file.
async fn warn_of_compacted_file(ctx: &CallContext<'_>, path: &Path) -> Result<()> {
    let state = file_source::read_file(ctx, "db", path, |image| Ok(read_applied_state(image).ok())).await?;
    if let Some(state) = state
        && let Some(compacted) = state.compacted_range().compacted_revision()
        && compacted > 1
    {
        ctx.warn(format!(
            "the result is complete only from revision {compacted}, because older events have been compacted; an older backup \
             may have them"
        ));
    }
    Ok(())
}

impl DeletionCause {
    fn of_leased_key(has_lease: bool) -> Self {
        if has_lease { DeletionCause::Client } else { DeletionCause::LeaseEnded }
    }
}

/// Returns the leases of a file; none if they are corrupt, which does not affect the history itself.
fn list_stored_leases(image: &BoltFile) -> Option<HashSet<LeaseId>> {
    let mut live = HashSet::new();
    let add = |part: Vec<LeaseKeyCount>| {
        live.extend(part.iter().map(|counted| counted.lease.id));
        true
    };
    read_leases(image, add).ok()?;
    Some(live)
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
                row.deleted_after = earlier.last().map(|(_, time)| *time);
                row.deleted_before = later.first().map(|(_, time)| *time);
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
    leases: key_leases::KeyLeases,
}

impl RowBuffer {
    fn new(limit: Option<i64>, shows_objects: bool) -> Self {
        let limit = limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX));
        RowBuffer {
            limit,
            rows: VecDeque::new(),
            bytes: 0,
            shows_objects,
            hides_puts: false,
            leases: key_leases::KeyLeases::default(),
        }
    }

    fn push(&mut self, mut row: HistoryRow) {
        match row.change {
            KeyChangeKind::Delete => self.leases.explain_deletion(&mut row),
            KeyChangeKind::Put => {
                self.leases.add_put(&row.key.0, row.lease);
                if self.hides_puts {
                    return;
                }
            }
        }
        self.keep_row(row);
    }

    /// Keeps a row whose cause is known as far as it can be.
    fn keep_row(&mut self, row: HistoryRow) {
        self.bytes += row.memory_size();
        self.rows.push_back(row);
        if self.limit.is_some_and(|limit| self.rows.len() > limit) {
            self.rows.pop_front();
        }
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
#[error("the history was compacted while it was being read")]
#[info(code = "compacted", retryable)]
#[help("run the command again to read the remaining versions")]
struct CompactedDuringRead;

/// The events to show.
#[derive(Clone)]
struct EventFilter {
    keys: KeySelection,
    deletions_only: bool,
    since: Option<UtcTimestamp>,
    until: Option<UtcTimestamp>,
    last_revision: Option<Revision>,
}

impl EventFilter {
    /// Returns the argument that ends the history before the present, if there is one.
    fn end_argument(&self) -> Option<&'static str> {
        if self.until.is_some() {
            Some("at")
        } else if self.last_revision.is_some() {
            Some("revision")
        } else {
            None
        }
    }

    /// Returns false if a row is known to be outside the range.
    fn has_time(&self, row: &HistoryRow) -> bool {
        if self.last_revision.is_some_and(|last| row.revision > last) {
            return false;
        }

        let Some(time) = row.time else { return true };
        self.since.is_none_or(|since| time >= since) && self.until.is_none_or(|until| time <= until)
    }
}

/// Streams the events. If older ones are compacted, a warning states the revision from which the result is complete.
async fn stream_events(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    filter: EventFilter,
    newest: RowBuffer,
    stored: Option<&StoredHistory>,
) -> Result<RowStream<HistoryRow>> {
    let view = observe_cluster(&cluster.for_keys(), ObserveDepth::Status).await?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    let query = RangeQuery { limit: 1, ..filter.keys.to_query(Revision(0), true) };
    let now = node.read_range(&query, cluster.call_deadline()).await?.revision;

    let from = match (stored.and_then(|stored| stored.start), filter.since) {
        (Some(start), _) => start,
        (None, Some(since)) => find_start(ctx, &view, since)?,
        (None, None) => Revision(1),
    };
    let compacted = node
        .compacted_revision(filter.keys.first_key(), cluster.call_deadline())
        .await?
        .filter(|compacted| *compacted > from);
    if let Some(compacted) = compacted
        && stored.and_then(StoredHistory::last_revision).is_none()
    {
        ctx.send_event(&warn_compacted(ctx, view.cluster_id, &filter, compacted).await);
    }

    let mut scan = KeyScan::new(cluster, &filter.keys, compacted.unwrap_or(from), now);
    // A single key has few puts, and they reveal the causes of its deletions.
    if filter.deletions_only && matches!(filter.keys, KeySelection::Prefix(_)) {
        scan = scan.with_deletions_only();
    }

    let cluster = Arc::clone(cluster);
    let dirs = ctx.caller_dirs().clone();
    ctx.stream_rows(move |pages| async move {
        let mut rows = HistoryPages { newest, pages: HistorySender::new(&cluster, &dirs, now, pages) };
        scan.read_changes(&mut rows).await?;
        rows.pages.send_page(rows.newest.into_rows()).await
    })
    .await
}

/// Returns the first revision after a time. If that is unknown, all stored events are shown.
fn find_start(ctx: &CallContext<'_>, view: &ClusterView, since: UtcTimestamp) -> Result<Revision> {
    match resolve_time(ctx, view, "since", since) {
        Ok(recorded) => Ok(Revision(recorded.revision.0 + 1)),
        Err(error) if error.code() == codes::TIME_UNKNOWN => {
            let message = format!("showing all stored events: {error}");
            ctx.send_event(&OperationEvent::Warning { message });
            Ok(Revision(1))
        }
        Err(error) => Err(error),
    }
}

async fn warn_compacted(
    ctx: &CallContext<'_>,
    cluster_id: ClusterId,
    filter: &EventFilter,
    compacted: Revision,
) -> OperationEvent {
    let time = find_time_of(ctx.caller_dirs(), cluster_id, compacted);
    let backups = find_earlier_backups(ctx, cluster_id, Revision(compacted.0 - 1), filter.since).await;
    OperationEvent::Warning { message: describe_compacted(&filter.keys, compacted, time, &backups) }
}

fn describe_compacted(
    keys: &KeySelection,
    compacted: Revision,
    time: Option<UtcTimestamp>,
    backups: &EarlierBackups,
) -> String {
    let time = time.map(|time| format!(" ({})", format_minutes(time.0))).unwrap_or_default();
    let from_log = match &backups.log {
        Some(location) => {
            format!(" `history {} --db {}` reads the change log.", keys.to_arguments(), location.to_argument())
        }
        None => String::new(),
    };
    let file = backups.quote_state();
    let prefix = match keys {
        KeySelection::Key(key) => KeySelection::Prefix(key.clone()),
        _ => keys.clone(),
    };
    let selection = prefix.to_arguments();

    format!(
        "the result is complete only from revision {compacted}{time}, because older events have been compacted.{from_log} To \
         find deleted keys, compare the cluster with a backup: `snapshot diff keys {file} --live {selection}`. Keys that were deleted \
         before that backup are only in an older one"
    )
}

struct HistoryPages {
    newest: RowBuffer,
    pages: HistorySender,
}

impl ChangeSink for HistoryPages {
    async fn accept_changes(&mut self, changes: Vec<KeyChange>) -> Result<()> {
        for change in changes {
            self.newest.push(HistoryRow::from_change(change));
        }

        let page = self.newest.take_sendable();
        if page.is_empty() { Ok(()) } else { self.pages.send_page(page).await }
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::extract_data;

    use super::*;

    #[test]
    fn compaction_during_the_read_can_be_retried() {
        assert_eq!((CompactedDuringRead.code(), CompactedDuringRead.is_retryable()), ("compacted", true));
        assert!(CompactedDuringRead.help().is_some());
    }

    #[test]
    fn deletions_are_explained_after_any_number_of_keys() {
        let put = |key: u32, lease| {
            let key = key.to_be_bytes().into();
            let revision = Revision(2);
            let item = KeyValue {
                key,
                value: Vec::new(),
                create_revision: revision,
                mod_revision: revision,
                version: 1,
                lease,
            };
            HistoryRow::from_put(item)
        };
        let mut rows = RowBuffer { hides_puts: true, ..RowBuffer::new(None, false) };
        let lease = Some(LeaseId(7));
        (3..110_000).for_each(|key| rows.push(put(key, None)));
        [(0, lease), (0, None), (1, None), (1, lease)].into_iter().for_each(|(key, lease)| rows.push(put(key, lease)));
        for key in [0, 1, 2, 0] {
            rows.push(HistoryRow { change: KeyChangeKind::Delete, ..put(key, None) });
        }
        let found: Vec<_> = rows.into_rows().iter().map(|row| (row.cause.is_some(), row.previous_lease)).collect();
        assert_eq!(found, [(true, None), (false, lease), (false, None), (false, None)]);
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

    #[test]
    fn compacted_history_names_the_backup_to_compare_with() {
        let keys = KeySelection::Prefix(KeyBytes(b"/app/".to_vec()));
        let backups = EarlierBackups { state: Some("/b/a.db".into()), log: None };
        let known = describe_compacted(&keys, Revision(70), Some(UtcTimestamp(0)), &backups);
        assert_eq!(extract_data(&known), "00:00 1970-01-01 70 `snapshot diff keys /b/a.db --live --prefix /app/`");
        let unknown = describe_compacted(&keys, Revision(70), None, &EarlierBackups::default());
        assert_eq!(extract_data(&unknown), "70 `snapshot diff keys FILE --live --prefix /app/`");
    }
}
