//! The operation `history`.

mod key_leases;
mod segments;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::OnceLock;

use etcdsh_backup::hints::{EarlierBackups, find_earlier_backups};
use etcdsh_backup::point_in_time::{
    find_profile_log, is_location, read_catalog_of, refuse_parent_location, warn_not_read,
};
use etcdsh_backup::selection::RestoreLimitError;
use etcdsh_base::args::{Kind, Typed};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::stream::PageSender;
use etcdsh_base::units::format_minutes;
use etcdsh_base::wait::MAX_PAUSE;
use etcdsh_change::observe_keys::select_keys;
use etcdsh_client::rpc::{KeyChange, WatchEvent, WatchScope};
use etcdsh_observe::call::data_source::{DbFile, split_point_in_time};
use etcdsh_observe::keys::{ChangeSink, KeyScan};
use etcdsh_observe::revision_samples::{find_time_of, list_revision_times, resolve_time};
use etcdsh_storage::format::changes::PastLimit;
use etcdsh_storage::format::leases::{LeaseKeyCount, read_leases};
use etcdsh_storage::format::mvcc;
use etcdsh_storage::format::snapshot_stats::read_applied_state;
use etcdsh_storage::format::view::read_key_history;
use etcdsh_storage::kube::object::read_object;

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
        let change = KeyChangeKind::Delete;
        let key = KeyBytes(key);
        HistoryRow {
            revision,
            key,
            change,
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
        search: &["etcdctl", "watch", "versions", "revisions", "audit", "who changed", "undelete"],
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
                Err(error) if filter.find_limit().is_some() => return Err(error),
                Err(error) => warn_not_read(ctx, &catalog.location, &error.to_single_line()),
            }
        }
        if let Some(argument) = filter.find_limit() {
            let help = "pass the backup location of `backup follow` as `--db`, or set `backups` in the profile";
            return Err(BadArgument::invalid(argument, "requires a continuous backup", help).into());
        }
        read_history(ctx, filter, newest, None).await
    }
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
    if let Some(argument) = filter.find_limit() {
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
    let now = RangeQuery { limit: 1, ..filter.keys.to_query(Revision(0), true) };
    let now = node.read_range(&now, cluster.call_deadline()).await?.revision;
    let live = if filter.find_limit().is_none() {
        let compacted = node.compacted_revision(filter.keys.first_key(), cluster.call_deadline()).await?;
        if let Some((last, compacted)) =
            stored.last_revision().zip(compacted).filter(|(last, compacted)| compacted.0 - 1 > last.0)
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
    mut newest: RowBuffer,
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
    match ctx.read_source()? {
        _ if newest.limit == Some(0) => ctx.stream_rows(async move |_| Ok(())).await,
        ReadSource::File(path) => {
            warn_of_compacted_file(ctx, path).await?;
            file_source::stream_rows(ctx, "db", path, move |image, send_page| {
                let mut wanted = true;
                let mut live = None;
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
            let compacted = Arc::new(OnceLock::new());
            let source = Arc::clone(cluster);
            let dirs = ctx.caller_dirs().clone();
            let found = Arc::clone(&compacted);
            let read = move |pages| async move {
                HistoryReader::open(source, &dirs, key, newest, pages).await?.read_all(&found).await
            };
            // This waits for the first page, and the reader finds a compaction before that.
            let rows = ctx.stream_rows(read).await?;
            if stored.and_then(StoredHistory::last_revision).is_none()
                && let Some((compacted, cluster_id)) = compacted.get().zip(cluster.cluster_id())
            {
                ctx.send_event(&warn_compacted(ctx, cluster_id, &filter, *compacted).await);
            }
            Ok(rows)
        }
    }
}

/// Warns if a file has no events before a compaction. The read of the history reports a corrupt file.
async fn warn_of_compacted_file(ctx: &CallContext<'_>, path: &Path) -> Result<()> {
    let state = file_source::read_file(ctx, "db", path, |image| Ok(read_applied_state(image).ok())).await?;
    if let Some(compacted) = state.and_then(|state| state.compacted_range().compacted_revision()).filter(|it| *it > 1) {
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
    fn find_limit(&self) -> Option<&'static str> {
        self.until.map(|_| "at").or(self.last_revision.map(|_| "revision"))
    }

    /// Returns false if a row is known to be outside the range.
    fn has_time(&self, row: &HistoryRow) -> bool {
        self.last_revision.is_none_or(|last| row.revision <= last)
            && row.time.is_none_or(|time| {
                self.since.is_none_or(|since| time >= since) && self.until.is_none_or(|until| time <= until)
            })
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
    let now = RangeQuery { limit: 1, ..filter.keys.to_query(Revision(0), true) };
    let now = node.read_range(&now, cluster.call_deadline()).await?.revision;
    let from = match (stored.and_then(|stored| stored.start), filter.since) {
        (Some(start), _) => start,
        (None, Some(since)) => find_start(ctx, &view, since)?,
        (None, None) => Revision(1),
    };
    let compacted = node
        .compacted_revision(filter.keys.first_key(), cluster.call_deadline())
        .await?
        .filter(|compacted| *compacted > from);
    if let Some(compacted) = compacted.filter(|_| stored.and_then(StoredHistory::last_revision).is_none()) {
        ctx.send_event(&warn_compacted(ctx, view.cluster_id, &filter, compacted).await);
    }
    let scan = KeyScan::new(cluster, &filter.keys, compacted.unwrap_or(from), now);
    // A single key has few puts, and they reveal the causes of its deletions.
    let skips_puts = filter.deletions_only && matches!(filter.keys, KeySelection::Prefix(_));
    let scan = if skips_puts { scan.with_deletions_only() } else { scan };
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
    let from_log = backups.log.as_ref().map(|location| {
        format!(" `history {} --db {}` reads the change log.", keys.to_arguments(), location.to_argument())
    });
    let file = backups.quote_state();
    let from_log = from_log.unwrap_or_default();
    let prefix = match keys {
        KeySelection::Key(key) => KeySelection::Prefix(key.clone()),
        _ => keys.clone(),
    };
    format!(
        "the result is complete only from revision {compacted}{time}, because older events have been compacted.{from_log} To \
         find deleted keys, compare the cluster with a backup: `snapshot diff keys {file} --live {}`. Keys that were deleted \
         before that backup are only in an older one",
        prefix.to_arguments()
    )
}

struct HistoryPages {
    newest: RowBuffer,
    pages: HistorySender,
}

impl ChangeSink for HistoryPages {
    async fn accept_changes(&mut self, changes: Vec<KeyChange>) -> Result<()> {
        for KeyChange { revision, key, put, .. } in changes {
            self.newest.push(put.map_or_else(|| HistoryRow::from_deletion(key, revision), HistoryRow::from_put));
        }
        let page = self.newest.take_sendable();
        if page.is_empty() { Ok(()) } else { self.pages.send_page(page).await }
    }
}

/// First revision of a store that was never compacted.
const FIRST_REVISION: Revision = Revision(1);
/// Limit for reading versions one by one. Each read is cheap for the server, but costs a round trip.
const MAX_SINGLE_READS: usize = 100;

/// Event that marks the end of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HistoryEnd {
    /// The event at this revision, which produced the current version of the key.
    Change(Revision),
    /// A progress notification up to this revision.
    Progress(Revision),
    /// An event of any key at this revision. Every revision has one, but all keys must be watched for it.
    AnyChange(Revision),
}

/// Reads the history of a key in a running cluster.
///
/// Reads do not return deletions, so a watch from the first revision on collects the events. If the store is compacted,
/// the server returns the compacted revision, and the watch starts again from there. It ends at the last event of the
/// key, which a linearizable read determines first. If that read finds no key, the watch ends when the server reports
/// its progress.
struct HistoryReader {
    cluster: Arc<Cluster>,
    node: Arc<Node>,
    key: Vec<u8>,
    /// Newest revision to read.
    revision: Revision,
    end: HistoryEnd,
    /// Last event that was read, and whether it was a deletion. One transaction can put a key and then delete it.
    last: (Revision, bool),
    newest: RowBuffer,
    pages: HistorySender,
}

impl HistoryReader {
    async fn open(
        cluster: Arc<Cluster>,
        dirs: &CallerDirs,
        key: Vec<u8>,
        newest: RowBuffer,
        pages: PageSender<HistoryRow>,
    ) -> Result<Self> {
        let node = find_reader(&cluster, ReadConsistency::Linearizable).await?;
        let now = node.read_range(&build_version_query(&key, 0), cluster.call_deadline()).await?;
        let revision = now.revision;
        let last = (Revision(0), false);
        let end =
            now.items.first().map_or(HistoryEnd::Progress(revision), |item| HistoryEnd::Change(item.mod_revision));
        let pages = HistorySender::new(&cluster, dirs, revision, pages);
        let mut reading = HistoryReader { cluster, node, key, revision, end, last, newest, pages };
        reading.choose_history_end().await?;
        Ok(reading)
    }

    /// Waits for an event of any key instead if the server sends no progress notifications.
    async fn choose_history_end(&mut self) -> Result<()> {
        if let HistoryEnd::Progress(last) = self.end
            && !self.node.supports_watch_progress(self.cluster.call_deadline()).await?
        {
            self.end = HistoryEnd::AnyChange(last);
        }
        Ok(())
    }

    /// Reads the newest versions one by one, if the limit is low and the key has enough versions. Returns true if that was sufficient.
    async fn read_single_versions(&mut self) -> Result<bool> {
        let (HistoryEnd::Change(_), Some(most @ 1..=MAX_SINGLE_READS)) = (self.end, self.newest.limit) else {
            return Ok(false);
        };
        let mut at = self.revision;
        let mut rows = VecDeque::new();
        while rows.len() < most {
            let item =
                match self.node.read_range(&build_version_query(&self.key, at.0), self.cluster.call_deadline()).await {
                    Ok(page) => page.items.into_iter().next(),
                    // The previous version was the oldest one that the compaction kept.
                    Err(error) if error.code() == codes::COMPACTED && !rows.is_empty() => break,
                    Err(error) => return Err(map_compacted_error(error)),
                };
            match item {
                Some(item) if item.mod_revision <= at && (item.version > 1 || rows.len() + 1 == most) => {
                    at = Revision(item.mod_revision.0 - 1);
                    rows.push_front(HistoryRow::from_put(item));
                }
                // Reads do not return events before the creation of the key.
                _ => return Ok(false),
            }
        }
        self.newest.rows = rows;
        Ok(true)
    }

    /// Reads the whole history. After an interruption, another member continues, unless there was no progress since the last one.
    async fn read_all(mut self, found_compaction: &OnceLock<Revision>) -> Result<()> {
        if self.read_single_versions().await? {
            return self.pages.send_page(self.newest.into_rows()).await;
        }
        let mut from = FIRST_REVISION;
        let mut failed_at = None;
        loop {
            match self.read_changes(&mut from).await {
                Ok(None) => return self.pages.send_page(self.newest.into_rows()).await,
                // The first watch finds the compacted revision this way.
                Ok(Some(compacted)) if from == FIRST_REVISION && compacted <= self.revision => {
                    found_compaction.get_or_init(|| compacted);
                    if !self.read_compacted_version(compacted).await? {
                        return self.pages.send_page(self.newest.into_rows()).await;
                    }
                    from = compacted;
                }
                Ok(Some(_)) => return Err(CompactedDuringRead.into()),
                Err(error) if error.is_retryable() && failed_at.replace(from) != Some(from) => {
                    self.node = find_reader(&self.cluster, ReadConsistency::Linearizable).await?;
                    self.choose_history_end().await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads the version that the compaction kept. Returns true if more events follow.
    async fn read_compacted_version(&mut self, compacted: Revision) -> Result<bool> {
        let left =
            self.node.read_range(&build_version_query(&self.key, compacted.0), self.cluster.call_deadline()).await;
        let left = left.map_err(map_compacted_error)?;
        let is_last = match self.end {
            HistoryEnd::Change(last) | HistoryEnd::AnyChange(last) => last <= compacted,
            // There may be a deletion at the compacted revision itself.
            HistoryEnd::Progress(_) => false,
        };
        // An event at the compacted revision itself is part of the events that follow.
        let item = left.items.into_iter().next().filter(|item| is_last || item.mod_revision < compacted);
        item.map(HistoryRow::from_put).into_iter().for_each(|row| self.newest.push(row));
        Ok(!is_last)
    }

    /// Reads the events from a revision on and advances it. Returns the compacted revision if the events are no longer
    /// available.
    async fn read_changes(&mut self, from: &mut Revision) -> Result<Option<Revision>> {
        let idle = self.cluster.limits().for_request();
        let mut progress_end = if let HistoryEnd::Progress(last) = self.end { Some(last) } else { None };
        let mut changes = match self.end {
            HistoryEnd::AnyChange(last) => {
                let changes = self.node.watch_without_progress(WatchScope::All, (&self.key, &[]), *from, idle).await?;
                progress_end = changes.finds_progress().then_some(last);
                changes
            }
            _ => self.node.watch_changes(WatchScope::Key(&self.key), *from, idle).await?,
        };
        loop {
            match changes.next(progress_end.map(|_| MAX_PAUSE)).await? {
                WatchEvent::Compacted(compacted) => return Ok(Some(compacted)),
                WatchEvent::Progress(reached) if progress_end.is_some_and(|last| reached >= last) => {
                    return Ok(None);
                }
                WatchEvent::Progress(_) => {}
                WatchEvent::Changes { changes: some, whole } => {
                    let upto = some.last().map_or(*from, |change| change.revision);
                    self.keep_events(some).await?;
                    *from = if whole { Revision(upto.0.saturating_add(1)) } else { upto };
                    match self.end {
                        HistoryEnd::Change(last) if upto >= last && self.last.0 < last => {
                            return Err(changes.missing_change(last));
                        }
                        HistoryEnd::Change(last) | HistoryEnd::AnyChange(last) if whole && upto >= last => {
                            return Ok(None);
                        }
                        HistoryEnd::Progress(last) if upto > last => return Ok(None),
                        _ => {}
                    }
                }
            }
        }
    }

    /// Keeps the new events of this key, up to the newest revision to read.
    async fn keep_events(&mut self, changes: Vec<KeyChange>) -> Result<()> {
        for KeyChange { revision, key, put, .. } in changes {
            let this = (revision, put.is_none());
            if key == self.key && revision <= self.revision && this > self.last {
                self.last = this;
                self.newest.push(put.map_or_else(|| HistoryRow::from_deletion(key, revision), HistoryRow::from_put));
            }
        }
        let page = self.newest.take_sendable();
        if page.is_empty() { Ok(()) } else { self.pages.send_page(page).await }
    }
}

/// Replaces the error `compacted` by one that names a compaction during the read.
fn map_compacted_error(error: Error) -> Error {
    if error.code() == codes::COMPACTED { CompactedDuringRead.into() } else { error }
}

/// Returns the query for a key at a revision, or at the newest if it is 0. Only the newest revision needs a linearizable read.
fn build_version_query(key: &[u8], revision: i64) -> RangeQuery {
    RangeQuery {
        key: key.to_vec(),
        end: Vec::new(),
        revision,
        limit: 1,
        keys_only: revision == 0,
        count_only: false,
        consistency: if revision == 0 { ReadConsistency::Linearizable } else { ReadConsistency::Serializable },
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
