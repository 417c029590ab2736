//! `snapshot diff` and `snapshot diff keys`: the differences between two snapshots, or a snapshot and the cluster.

#[cfg(test)]
mod tests;

use etcdsh_base::codes;
use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_base::error::CallInterrupted;
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::diff::{
    self, DiffOptions, DiffResult, DifferenceCounter, DifferenceCounts, DifferenceSummary, KeyComparer, KeyDifference,
    compare_stores,
};
use etcdsh_storage::format::mvcc::{self, StoreRevisionRange};
use etcdsh_storage::format::storage_error::{self, StorageError, StorageErrorKind};
use etcdsh_storage::format::store::open_store;
use etcdsh_storage::format::view::{KeyQuery, KeyView, StoredKey};
use tokio::sync::mpsc;

use crate::ops::keys::build_prefix_query;
use crate::ops::prelude::*;
use crate::ops::usage::build_grouping;

args! {
    /// Parameters of `snapshot diff`.
    pub struct Args(
        /// The first side: a snapshot, or the data directory of a stopped member.
        a: PathBuf,
        /// The second side. Omit it to compare with the cluster (`--live`), or with another revision of the first file
        /// (`--revision-b`).
        b: Option<PathBuf>,
    ) {
        /// Compare the first file with the cluster.
        live: bool,
        /// Compare only keys with this prefix.
        prefix: Option<KeyBytes>,
        /// The revision of the first side; the newest by default.
        revision_a: Option<i64>,
        /// The revision of the second side; the newest by default.
        revision_b: Option<i64>,
        /// The number of key components by which `snapshot diff` groups its counts; 0 for a single total.
        depth: i64 = 2,
        /// The separator between key components.
        separator: String = "/",
    }
}

record! {
    /// The differences under one prefix.
    pub struct PrefixDiff {
        /// The prefix; null for the row that sums up all prefixes after the first 100000.
        prefix: Option<KeyBytes>,
        /// The number of keys that exist only on the second side.
        added: i64,
        /// The number of keys that exist only on the first side.
        removed: i64,
        /// The number of keys with different values.
        changed: i64,
        /// The number of keys with the same value, but a different revision or lease.
        touched: i64,
        /// The size of these keys and their values on the first side.
        size_a: ByteSize,
        /// The size of these keys and their values on the second side.
        size_b: ByteSize,
    }
}

record! {
    /// A summary of the differences.
    pub struct DiffReport {
        /// True if no key differs.
        same: bool,
        /// The compared revision of the first side.
        revision_a: Revision,
        /// The compared revision of the second side; null for a cluster without keys.
        revision_b: Option<Revision>,
        /// The compacted revision of the first side.
        compact_revision_a: Option<Revision>,
        /// The compacted revision of the second side; null for a cluster.
        compact_revision_b: Option<Revision>,
        /// The first revision at which the histories of the files differ, or an upper bound if that revision is already
        /// compacted. Null if they do not differ, and for a cluster.
        diverged_revision: Option<Revision>,
        /// The number of keys that exist only on the second side.
        added: i64,
        /// The number of keys that exist only on the first side.
        removed: i64,
        /// The number of keys with different values.
        changed: i64,
        /// The number of keys with the same value, but a different revision or lease.
        touched: i64,
        /// The same counts for each prefix with differences.
        prefixes: Vec<PrefixDiff>,
    }
}

pub(crate) struct SnapshotDiff;

impl Operation for SnapshotDiff {
    const SPEC: OperationSpec = OperationSpec {
        name: "snapshot diff",
        summary: "Compare two snapshots, or a snapshot with the cluster.",
        details: "The command counts the differences by key prefix. For two files, the result also includes the first \
                  revision at which their histories differ. To list the keys, run `snapshot diff keys`.\n\n\
                  Memory use does not depend on the size of the files. If many keys differ, they are sorted in an \
                  encrypted temporary file in TMPDIR.",
        search: &["compare", "changes", "divergence", "backup", "difference"],
        target: OperationTarget::ClusterIf(&["live"]),
        read_at: &["a", "b"],
        reads_backup: true,
        row_noun: "differences",
        examples: &[
            example!("Compare two snapshots", a = "monday.db", b = "tuesday.db"),
            example!("Count the changes in the cluster since a snapshot", a = "backup.db", live = true),
        ],
        value_names: &[("a", "FILE-A"), ("b", "FILE-B"), ("revision_a", "REVISION"), ("revision_b", "REVISION")],
        ..READS
    };
    type Args = Args;
    type Report = DiffReport;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<DiffReport> {
        let options = args.parse_query()?;
        let other = args.choose_target()?;
        args.warn_of_logs(ctx).await;

        match other {
            DiffTarget::File(b) => {
                let b = file_source::locate_database(ctx, "b", &b).await?;
                let diffed =
                    file_source::create_from_file(ctx, "a", &args.a, move |a| compare_files(a, &b, &options, |_| true))
                        .await?;
                Ok(build_report(&args, &diffed))
            }
            DiffTarget::Cluster => {
                let cluster = Arc::clone(ctx.require_cluster()?);
                let a = file_source::locate_database(ctx, "a", &args.a).await?;
                let (diffed, revision) = compare_with_cluster(cluster, a, options, DiscardDifferences).await?;
                Ok(DiffReport { revision_b: revision, diverged_revision: None, ..build_report(&args, &diffed) })
            }
        }
    }
}

/// The second side of a comparison.
enum DiffTarget {
    File(PathBuf),
    Cluster,
}

impl Args {
    fn parse_query(&self) -> Result<DiffOptions> {
        let revision = |value: Option<i64>, name: &str| match value {
            Some(revision) if revision < 1 => {
                Err(BadArgument::invalid(name, "must be 1 or more", "omit the argument to use the newest revision"))
            }
            value => Ok(value),
        };
        Ok(DiffOptions {
            revision_a: revision(self.revision_a, "revision_a")?,
            revision_b: revision(self.revision_b, "revision_b")?,
            prefix: self.prefix.as_ref().map(|prefix| prefix.0.clone()).unwrap_or_default(),
            grouping: build_grouping(self.depth, self.separator.clone())?,
        })
    }

    /// Warns if a member's WAL has entries that its database lacks.
    async fn warn_of_logs(&self, ctx: &CallContext<'_>) {
        file_source::warn_of_unapplied(ctx, &self.a).await;
        if let Some(b) = &self.b {
            file_source::warn_of_unapplied(ctx, b).await;
        }
    }

    fn choose_target(&self) -> Result<DiffTarget> {
        if let Some(b) = &self.b {
            if self.live {
                let help = "pass either a second file or `--live`";
                return Err(BadArgument::invalid("b", "cannot be combined with `--live`", help).into());
            }
            return Ok(DiffTarget::File(b.clone()));
        }
        if self.live {
            return Ok(DiffTarget::Cluster);
        }

        // Two revisions of one file.
        if self.revision_a.is_some() || self.revision_b.is_some() {
            return Ok(DiffTarget::File(self.a.clone()));
        }

        let help = "pass a second file, `--live` to compare with the cluster, or `--revision-a` or \
                    `--revision-b` to compare two revisions of one file";
        Err(BadArgument::invalid("b", "is missing", help).into())
    }
}

pub(super) trait DifferenceSink: Send {
    /// Adds a difference. Returns false to stop the comparison.
    fn add_difference(&mut self, difference: KeyDifference) -> bool;

    fn finish(&mut self);
}

/// Discards the differences, which are only counted.
pub(super) struct DiscardDifferences;

impl DifferenceSink for DiscardDifferences {
    fn add_difference(&mut self, _: KeyDifference) -> bool {
        true
    }

    fn finish(&mut self) {}
}

/// Compares two files. Cancelling the read of the first file also cancels that of the second.
fn compare_files(
    a: &BoltFile,
    b: &DatabaseFile,
    options: &DiffOptions,
    take: impl FnMut(KeyDifference) -> bool,
) -> Result<DiffResult> {
    let add_argument = |problem: StorageError| {
        let is_b = match problem.error_kind() {
            // Both sides are the same file, so the revision tells them apart.
            StorageErrorKind::Row(
                mvcc::RowError::FutureRevision { asked: revision, .. }
                | mvcc::RowError::Compacted { asked: revision, .. },
            ) if a.path() == b.path() => options.revision_b == Some(*revision),
            _ => a.path() != b.path() && problem.file_location().file.as_deref() == Some(b.path()),
        };
        name_argument(if is_b { "b" } else { "a" }, problem.into())
    };

    open_store(b.clone(), Arc::clone(a.read_control()))
        .and_then(|b| compare_stores(a, &b, options, take))
        .map_err(add_argument)
}

/// Adds the argument to an error of one side: the side itself, or its revision.
fn name_argument(side: &str, error: Error) -> Error {
    match error.code() {
        codes::COMPACTED | codes::FUTURE_REVISION => error.for_argument(format!("revision_{side}")),
        _ => error.for_argument(side),
    }
}

/// Sends the cluster's keys to the thread that compares them. `None` marks the end. Without that mark the cluster could
/// not be read completely, and missing keys are not differences.
struct KeySender(mpsc::Sender<Option<Vec<KeyValue>>>);

impl KeySender {
    async fn send(&self, items: Option<Vec<KeyValue>>) -> Result<()> {
        // A closed channel means that the thread has failed. Its error is read later.
        self.0.send(items).await.map_err(|_| CallInterrupted.into())
    }
}

impl KeySink for KeySender {
    async fn accept_keys(&mut self, items: Vec<KeyValue>) -> Result<()> {
        self.send(Some(items)).await
    }
}

/// Compares a file with a cluster. Returns the differences and the cluster's revision.
pub(super) async fn compare_with_cluster(
    cluster: Arc<Cluster>,
    file: DatabaseFile,
    options: DiffOptions,
    list: impl DifferenceSink + 'static,
) -> Result<(DiffResult, Option<Revision>)> {
    let query = build_prefix_query(&options.prefix, options.revision_b.unwrap_or(0));
    let (sender, items) = mpsc::channel(2);
    let stopping = file_source::StopOnDrop::default();
    let control = stopping.read_control();
    let thread = spawn_blocking(move || merge_sides(&open_store(file, control)?, &options, items, list));

    let mut to_thread = KeySender(sender);
    let read = match read_keys(&cluster, query, None, &mut to_thread).await {
        Ok(revision) => to_thread.send(None).await.map(|()| revision),
        Err(error) => Err(error),
    };
    drop(to_thread);

    let merged = thread.await?;
    let diffed = merged.map_err(|problem| name_argument("a", problem.into()))?;
    let revision = read.map_err(|error| match error.code() {
        // Other errors of the cluster do not belong to an argument.
        codes::COMPACTED | codes::FUTURE_REVISION => name_argument("b", error),
        _ => error,
    })?;
    Ok((diffed, Some(revision).filter(|revision| revision.0 > 0)))
}

/// Compares both sides in key order.
fn merge_sides(
    image: &BoltFile,
    options: &DiffOptions,
    mut items: mpsc::Receiver<Option<Vec<KeyValue>>>,
    mut list: impl DifferenceSink,
) -> storage_error::Result<DiffResult> {
    let mut view =
        KeyView::new(image, KeyQuery { revision: options.revision_a, ..KeyQuery::with_prefix(&options.prefix) })?;
    // The file's revisions are known after its first page is read.
    let first = view.next_page()?.unwrap_or_default();
    let a = view.revision_range();
    let mut merge = KeyComparer::new(first.into_iter().map(Ok).chain(view.into_keys()));

    let mut summary = DifferenceCounter::new(options.grouping.clone());
    let mut add = |difference: KeyDifference| {
        summary.add_difference(&difference);
        list.add_difference(difference)
    };

    let mut continues = true;
    while continues && let Some(page) = items.blocking_recv() {
        let Some(page) = page else {
            merge.finish(&mut add)?;
            break;
        };
        for item in page {
            continues = continues && merge.add_key(StoredKey::from(item), &mut add)?;
        }
    }

    list.finish();
    Ok(DiffResult { a, b: StoreRevisionRange::default(), history: Default::default(), summary: summary.finish() })
}

fn build_report(args: &Args, DiffResult { a, b, history, summary }: &DiffResult) -> DiffReport {
    let DifferenceSummary { total, prefixes, rest } = summary;
    let prefixes = prefixes.iter().map(|(prefix, counts)| build_prefix_row(Some(prefix), counts));
    DiffReport {
        same: *total == DifferenceCounts::default(),
        revision_a: Revision(args.revision_a.unwrap_or_else(|| a.newest_revision())),
        revision_b: Some(Revision(args.revision_b.unwrap_or_else(|| b.newest_revision()))),
        compact_revision_a: a.compacted_revision().map(Revision),
        compact_revision_b: b.compacted_revision().map(Revision),
        diverged_revision: history.diverged.map(|rev| Revision(rev.main)),
        added: to_count(total.added),
        removed: to_count(total.removed),
        changed: to_count(total.changed),
        touched: to_count(total.touched),
        prefixes: prefixes.chain(rest.iter().map(|counts| build_prefix_row(None, counts))).collect(),
    }
}

fn to_count(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn build_prefix_row(prefix: Option<&Vec<u8>>, counts: &DifferenceCounts) -> PrefixDiff {
    PrefixDiff {
        prefix: prefix.cloned().map(KeyBytes),
        added: to_count(counts.added),
        removed: to_count(counts.removed),
        changed: to_count(counts.changed),
        touched: to_count(counts.touched),
        size_a: ByteSize::new(counts.bytes_a),
        size_b: ByteSize::new(counts.bytes_b),
    }
}

const ROWS_PER_PAGE: usize = 256;

choice! {
    /// The kinds of difference.
    pub enum KeyDiffKind {
        /// The key exists only on the second side.
        Added = "added",
        /// The key exists only on the first side.
        Removed = "removed",
        /// The value differs.
        Changed = "changed",
        /// The value is the same, but the revision or lease differs.
        Touched = "touched",
    }
}

record! {
    /// A key that differs.
    pub struct KeyDiffRow {
        /// The key, as a string or bytes.
        key: KeyBytes,
        /// The difference: added, removed, changed or touched.
        kind: KeyDiffKind,
        /// The key's mod revision on the first side.
        revision_a: Option<Revision>,
        /// The key's mod revision on the second side.
        revision_b: Option<Revision>,
        /// The size of key and value on the first side.
        size_a: Option<ByteSize>,
        /// The size of key and value on the second side.
        size_b: Option<ByteSize>,
        /// The lease on the first side, in hex.
        lease_a: Option<LeaseId>,
        /// The lease on the second side, in hex.
        lease_b: Option<LeaseId>,
        /// The value on the first side.
        value_a: Option<ValueBytes>,
        /// The value on the second side.
        value_b: Option<ValueBytes>,
    }
}

impl From<KeyDifference> for KeyDiffRow {
    fn from(difference: KeyDifference) -> Self {
        let kind = match difference.kind {
            diff::DifferenceKind::Added => KeyDiffKind::Added,
            diff::DifferenceKind::Removed => KeyDiffKind::Removed,
            diff::DifferenceKind::Changed => KeyDiffKind::Changed,
            diff::DifferenceKind::Touched => KeyDiffKind::Touched,
        };

        let key = KeyBytes(difference.key_name().to_vec());
        let revision = |item: &Option<StoredKey>| item.as_ref().map(|item| Revision(item.modified));
        let size = |item: &Option<StoredKey>| {
            item.as_ref().map(|item| ByteSize::new((item.key.len() + item.value.as_ref().map_or(0, Vec::len)) as u64))
        };
        let lease = |item: &Option<StoredKey>| {
            item.as_ref().map(|item| LeaseId(item.lease.cast_unsigned())).filter(|lease| lease.0 != 0)
        };

        let KeyDifference { a, b, .. } = difference;
        KeyDiffRow {
            key,
            kind,
            revision_a: revision(&a),
            revision_b: revision(&b),
            size_a: size(&a),
            size_b: size(&b),
            lease_a: lease(&a),
            lease_b: lease(&b),
            value_a: a.and_then(|item| item.value).map(ValueBytes),
            value_b: b.and_then(|item| item.value).map(ValueBytes),
        }
    }
}

pub(crate) struct SnapshotDiffKeys;

impl Operation for SnapshotDiffKeys {
    const SPEC: OperationSpec = OperationSpec {
        name: "snapshot diff keys",
        summary: "List the keys that differ from a snapshot.",
        details: "The command compares two snapshots, or a snapshot with the cluster. Keys are listed in order, with \
                  their revisions and values on both sides.\n\n\
                  A key that was rewritten with the same value is reported as `touched`.",
        search: &["compare", "changes", "divergence", "backup", "changed"],
        target: OperationTarget::ClusterIf(&["live"]),
        read_at: &["a", "b"],
        reads_backup: true,
        examples: &[
            example!("List the changes between two snapshots", a = "monday.db", b = "tuesday.db"),
            example!(
                "List the changes under a prefix since a revision, in one snapshot",
                a = "backup.db",
                revision_a = 1200,
                prefix = "/config/"
            ),
        ],
        value_names: &[("a", "FILE-A"), ("b", "FILE-B"), ("revision_a", "REVISION"), ("revision_b", "REVISION")],
        ..READS
    };
    type Args = Args;
    type Report = RowStream<KeyDiffRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<RowStream<KeyDiffRow>> {
        let options = args.parse_query()?;
        let other = args.choose_target()?;
        args.warn_of_logs(ctx).await;

        match other {
            DiffTarget::File(b) => {
                let b = file_source::locate_database(ctx, "b", &b).await?;
                file_source::stream_rows(ctx, "a", &args.a, move |a, take| {
                    let mut list = PagedKeyDiffs { page: Vec::new(), take };
                    compare_files(a, &b, &options, |difference| list.add_difference(difference))?;
                    list.finish();
                    Ok(())
                })
                .await
            }
            DiffTarget::Cluster => {
                let cluster = Arc::clone(ctx.require_cluster()?);
                let a = file_source::locate_database(ctx, "a", &args.a).await?;
                ctx.stream_rows(move |pages| async move {
                    let list = PagedKeyDiffs { page: Vec::new(), take: move |page| pages.send_page_blocking(page) };
                    compare_with_cluster(cluster, a, options, list).await.map(drop)
                })
                .await
            }
        }
    }
}

/// Collects rows, and passes them on page by page.
struct PagedKeyDiffs<F> {
    page: Vec<KeyDiffRow>,
    take: F,
}

impl<F: FnMut(Vec<KeyDiffRow>) -> bool + Send> DifferenceSink for PagedKeyDiffs<F> {
    fn add_difference(&mut self, difference: KeyDifference) -> bool {
        self.page.push(difference.into());
        if self.page.len() < ROWS_PER_PAGE {
            return true;
        }
        (self.take)(std::mem::take(&mut self.page))
    }

    fn finish(&mut self) {
        (self.take)(std::mem::take(&mut self.page));
    }
}
