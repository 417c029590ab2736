//! The part of a history that `backup follow` has stored: beyond the compaction, and with times.
//!
//! For a running cluster, the history in etcd is read as usual and merged with the change log by revision, so the
//! result contains the events of both.

use std::collections::VecDeque;

use etcdsh_backup::catalog::BackupCatalog;
use etcdsh_backup::check::SNAPSHOT_CORRUPTION_CODES;
use etcdsh_backup::log::segment::FetchedSegments;
use etcdsh_backup::log::{ChangeLog, RecoveryRoute};
use etcdsh_base::codes;
use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_base::error::CallInterrupted;
use etcdsh_base::stream::PageSender;
use etcdsh_base::units::format_seconds;
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::mvcc::{MvccRevision, RowKey};
use etcdsh_storage::format::read_ahead::ReadControl;
use etcdsh_storage::format::store::open_store;
use etcdsh_storage::format::view::{KeyView, read_key_history};
use tokio::sync::mpsc;

use super::{EventFilter, HistoryRow, HistorySender, KeyChangeKind, PAGE_BYTES, RowBuffer};
use crate::ops::prelude::*;

/// If the last stored event is at most this old, `backup follow` may still be running.
const MAX_BACKUP_LAG_NS: i64 = 60_000_000_000;

/// Revisions that follow each other, with the times of the first and the last.
#[derive(Clone, Copy)]
struct RevisionSpan {
    cluster_id: ClusterId,
    from: UtcTimestamp,
    to: UtcTimestamp,
    first_revision: Revision,
    last_revision: Revision,
}

impl RevisionSpan {
    fn new(route: &RecoveryRoute) -> Self {
        RevisionSpan {
            cluster_id: route.cluster_id,
            from: route.base.time,
            to: route.time,
            first_revision: route.base.revision,
            last_revision: route.revision,
        }
    }
}

/// The files of a span.
struct HistorySpan {
    span: RevisionSpan,
    /// Its oldest base snapshot, for the versions of a single key before the segments, and for the leases of deleted
    /// keys.
    base: Option<DatabaseFile>,
    segments: FetchedSegments,
    /// True if the current cluster continues this span. A span from before a restore may reuse the same revisions.
    is_current: bool,
}

/// Rows of one span.
struct StoredPage {
    /// As in [`HistorySpan`].
    is_current: bool,
    rows: Vec<HistoryRow>,
}

/// The stored events that a call needs.
pub(super) struct StoredHistory {
    filter: EventFilter,
    /// Oldest first.
    spans: Vec<HistorySpan>,
    /// The revision from which the segments have all events since the time of the filter.
    pub(super) start: Option<Revision>,
}

impl StoredHistory {
    /// Fetches the segments of the filter's time. With a limit, it goes back only until they have enough events.
    pub(super) async fn fetch(
        ctx: &CallContext<'_>,
        catalog: &BackupCatalog,
        routes: &[RecoveryRoute],
        filter: &EventFilter,
        limit: Option<usize>,
    ) -> Result<Self> {
        let since = filter.since.unwrap_or(UtcTimestamp(i64::MIN));
        let until = filter.until.unwrap_or(UtcTimestamp(i64::MAX));
        let last_revision = filter.last_revision.unwrap_or(Revision(i64::MAX));
        let all: Vec<_> = routes.iter().map(RevisionSpan::new).collect();

        let mut history = StoredHistory { filter: filter.clone(), spans: Vec::new(), start: None };
        let mut missing_rows = limit;
        let mut is_current = true;
        let mut later_span: Option<&RevisionSpan> = None;
        for (span, route) in all.iter().zip(routes).rev() {
            // If revisions repeat, the cluster was restored, and continues neither this span nor an older one.
            if later_span.is_some_and(|later| later.first_revision < span.last_revision) {
                is_current = false;
            }
            later_span = Some(span);

            let is_outside_filter = span.from > until || span.to < since || span.first_revision > last_revision;
            if is_outside_filter || missing_rows == Some(0) {
                continue;
            }

            let mut needed = route.segments.clone();
            needed.retain(|segment| {
                segment.range.to >= since && segment.range.from <= until && segment.range.after_revision < last_revision
            });
            if span.from <= since && is_current {
                let after = needed.first().map_or(span.last_revision, |segment| segment.range.after_revision);
                history.start = Some(Revision(after.max(span.first_revision).0.saturating_add(1)));
            }

            // With a limit, go back one segment at a time until there are enough rows.
            let mut skipped = 0;
            if let Some(missing) = &mut missing_rows {
                skipped = needed.len();
                for segment in needed.chunks(1).rev() {
                    let found = history.count_rows(*span, FetchedSegments::fetch(ctx, segment).await?).await?;
                    skipped -= 1;
                    *missing = missing.saturating_sub(found);
                    if *missing == 0 {
                        break;
                    }
                }
            }
            let segments = FetchedSegments::fetch(ctx, needed.get(skipped..).unwrap_or_default()).await?;

            // Without a cluster, only the base snapshot tells whether a deleted key had a lease.
            let explains_deletions = filter.deletions_only && ctx.file.is_some() && !segments.files.is_empty();
            let needs_base = matches!(filter.keys, KeySelection::Key(_)) || explains_deletions;
            let mut base = None;
            if needs_base && span.from > since && missing_rows != Some(0) {
                catalog.warn_of_gap(ctx, route);
                base = Some(file_source::locate_database(ctx, "db", &route.base_path).await?);
            }

            // A missing decryption key is reported before the first row.
            if let Some(file) = segments.files.first() {
                file.open()?;
            }
            history.spans.insert(0, HistorySpan { span: *span, base, segments, is_current });
        }

        if missing_rows != Some(0) {
            for message in list_gaps(&all, since, until) {
                ctx.send_event(&OperationEvent::Warning { message });
            }
        }
        Ok(history)
    }

    async fn count_rows(&self, span: RevisionSpan, segments: FetchedSegments) -> Result<usize> {
        let span = HistorySpan { span, base: None, segments, is_current: true };
        let filter = self.filter.clone();
        let stopping = file_source::StopOnDrop::default();
        let control = stopping.read_control();

        let count_matches = move || {
            let mut count = 0;
            span.read_segments(&filter.keys, &control, &mut |row| {
                let is_shown_kind = !filter.deletions_only || row.change == KeyChangeKind::Delete;
                if filter.has_time(&row) && is_shown_kind {
                    count += 1;
                }
            })?;
            Ok(count)
        };
        spawn_blocking(count_matches).await?
    }

    /// Returns the last revision of the segments.
    pub(super) fn last_revision(&self) -> Option<Revision> {
        self.spans.last().map(|last| last.span.last_revision)
    }

    /// Sends the stored events, merged with those of the cluster. `newest` applies the limit, and decodes objects.
    pub(super) async fn send_rows(
        self,
        live: Option<RowStream<HistoryRow>>,
        newest: RowBuffer,
        pages: HistoryOutput,
    ) -> Result<()> {
        let (sender, mut stored) = mpsc::channel(2);
        let stopping = file_source::StopOnDrop::default();
        let filter = self.filter.clone();
        let control = stopping.read_control();
        let reading = spawn_blocking(move || self.read_pages(&control, &sender));

        let mut merged = MergedHistory { live, waiting: VecDeque::new(), filter, newest, pages };
        while let Some(StoredPage { is_current, rows }) = stored.recv().await {
            for row in rows {
                let row = if is_current { merged.match_with_live(row).await? } else { row };
                merged.add_row(row).await?;
            }
        }
        reading.await?.map_err(add_skip_advice)?;

        while let Some(row) = merged.take_live_if(|_| true).await? {
            merged.add_row(row).await?;
        }
        merged.pages.send_page(merged.newest.into_rows()).await
    }

    /// Reads the rows span by span.
    fn read_pages(&self, control: &Arc<ReadControl>, pages: &mpsc::Sender<StoredPage>) -> Result<()> {
        let mut rows = RowBuffer { hides_puts: self.filter.deletions_only, ..RowBuffer::new(None, false) };
        let mut before = None::<&HistorySpan>;
        for span in &self.spans {
            let send_page = |rows| pages.blocking_send(StoredPage { is_current: span.is_current, rows });
            // A base snapshot repeats the history of the previous span, unless the cluster was restored to older data.
            let known = before.map(|before| before.span.last_revision).filter(|last| *last <= span.span.first_revision);
            let mut add = |row: HistoryRow| {
                if known.is_none_or(|known| row.revision > known) {
                    rows.push(row);
                }
                if rows.bytes >= PAGE_BYTES && send_page(rows.take_sendable()).is_err() {
                    control.stop_reading();
                }
            };

            span.read_base(&self.filter.keys, control, &mut add)?;
            span.read_segments(&self.filter.keys, control, &mut add)?;
            send_page(rows.take_sendable()).map_err(|_| CallInterrupted)?;
            before = Some(span);
        }
        Ok(())
    }
}

impl HistorySpan {
    fn read_base(
        &self,
        keys: &KeySelection,
        control: &Arc<ReadControl>,
        add: &mut dyn FnMut(HistoryRow),
    ) -> Result<()> {
        let Some(base) = self.base.clone() else { return Ok(()) };
        let image = open_store(base, Arc::clone(control))?;

        if !matches!(keys, KeySelection::Key(_)) {
            for item in KeyView::new(&image, keys.to_query(Revision(0), false).to_file_query(None))?.into_keys() {
                let item = item?;
                if keys.contains(&item.key) {
                    add(HistoryRow { value: None, ..HistoryRow::from_put(item.into()) });
                }
            }
            return Ok(());
        }

        Ok(read_key_history(&image, keys.first_key(), |change, pair| {
            add(HistoryRow::from_file(change, &pair));
            true
        })?)
    }

    fn read_segments(&self, keys: &KeySelection, control: &ReadControl, add: &mut dyn FnMut(HistoryRow)) -> Result<()> {
        let revisions = self.span.first_revision.0.saturating_add(1)..=self.span.last_revision.0;
        for file in &self.segments.files {
            let mut reader = file.open()?;
            while let Some(record) = reader.next_record()? {
                if control.is_stopped() {
                    return Err(CallInterrupted.into());
                }

                let Some(main) = record.revision.filter(|revision| revisions.contains(revision)) else { continue };
                for event in record.events() {
                    let pair = event.parse();
                    if keys.contains(pair.key) {
                        let change = RowKey { rev: MvccRevision { main, sub: 0 }, is_tombstone: event.is_deletion };
                        add(HistoryRow { time: Some(record.time), ..HistoryRow::from_file(change, &pair) });
                    }
                }
            }
        }
        Ok(())
    }
}

/// A history reads all files of its period, so one that is corrupt or has an earlier key would hide all later events.
pub(super) fn add_skip_advice(error: Error) -> Error {
    let of_segments = [codes::SEGMENT_DAMAGED, codes::IDENTITY_WRONG, codes::OBJECT_ARCHIVED];
    if of_segments.iter().chain(SNAPSHOT_CORRUPTION_CODES).any(|code| *code == error.code()) {
        return error.with_help("to read only the files after this one, pass a later time as `--since`");
    }
    error
}

/// Lists the routes through the change logs of a location, or of the one with a base snapshot. It warns where they end,
/// because later events cannot be read without the cluster.
///
/// # Errors
/// The location has several histories that no restore connects.
pub(super) fn list_location_routes(
    ctx: &CallContext<'_>,
    catalog: &BackupCatalog,
    base: Option<&str>,
    filter: &EventFilter,
) -> Result<Vec<RecoveryRoute>> {
    let is_wanted = |log: &&ChangeLog| base.is_none_or(|name| log.has_base_named(name));
    let mut by_log: Vec<_> = catalog.logs.logs.iter().filter(is_wanted).map(ChangeLog::list_whole_routes).collect();
    by_log.sort_by_key(|routes| routes.first().map(|first| first.base.time));
    let routes = by_log.concat();

    let is_mixed = routes
        .iter()
        .zip(routes.iter().skip(1))
        .any(|(old, new)| old.history_id != new.history_id && new.base.time < old.time);
    let mut read_histories: Vec<_> = routes.iter().filter(|route| overlaps_period(route, filter)).collect();
    read_histories.dedup_by_key(|route| route.history_id);
    if is_mixed || read_histories.len() > 1 {
        // This fails unless a restore connects the histories.
        catalog.find_newest(ctx)?;
    }

    let Some(last) = routes.last() else { return Ok(routes) };
    if let [.., _, newest] = read_histories.as_slice() {
        ctx.warn(format!(
            "events before {} are from an earlier history, which a restore has replaced",
            format_seconds(newest.base.time.0)
        ));
    }
    if base.is_none() {
        catalog.warn_of_later_history(ctx, read_histories.last().map_or(last.history_id, |route| route.history_id));
    }

    warn_of_early_end(ctx, catalog, last, filter);
    for problem in catalog.logs.logs.iter().filter(is_wanted).flat_map(ChangeLog::list_missing) {
        ctx.warn(problem);
    }
    Ok(routes)
}

fn overlaps_period(route: &RecoveryRoute, filter: &EventFilter) -> bool {
    filter.since.is_none_or(|since| route.time >= since) && filter.until.is_none_or(|until| route.base.time <= until)
}

/// Warns if the last route ends before the events that the filter asks for.
fn warn_of_early_end(ctx: &CallContext<'_>, catalog: &BackupCatalog, last: &RecoveryRoute, filter: &EventFilter) {
    let later_snapshot = catalog.find_newest_of(last.history_id).filter(|newest| newest.revision > last.revision);
    let ends_early = if let Some(wanted) = filter.last_revision {
        last.revision < wanted
    } else if let Some(until) = filter.until {
        last.time < until
    } else {
        last.time.0 < UtcTimestamp::now().0.saturating_sub(MAX_BACKUP_LAG_NS) || later_snapshot.is_some()
    };
    if !ends_early {
        return;
    }

    let time = format_seconds(last.time.0);
    let revision = last.revision;
    let snapshot = match later_snapshot {
        Some(route) => format!(". The snapshot {} has revision {}", route.base_path.display(), route.revision),
        None => String::new(),
    };
    ctx.warn(format!("the change log ends at {time}, with revision {revision}; later events are missing{snapshot}"));
}

/// Describes the gaps in the change log between two times.
fn list_gaps(spans: &[RevisionSpan], since: UtcTimestamp, until: UtcTimestamp) -> Vec<String> {
    let show = |time: UtcTimestamp| format_seconds(time.0);
    let mut gaps = Vec::new();

    if let Some(first) = spans.first()
        && first.from > since
    {
        gaps.push(format!(
            "the change log begins at {}, after revision {}; older events may be missing",
            show(first.from),
            first.first_revision
        ));
    }

    for (old, new) in spans.iter().zip(spans.iter().skip(1)) {
        let is_continued = old.cluster_id == new.cluster_id && old.last_revision == new.first_revision;
        if !is_continued && new.from >= since && old.to <= until {
            gaps.push(format!(
                "the change log has a gap from {} to {}: revision {} is followed by a base snapshot at revision {}",
                show(old.to),
                show(new.from),
                old.last_revision,
                new.first_revision
            ));
        }
    }
    gaps
}

/// The receiver of the rows. A cluster also tells whether the lease of a deleted key has expired.
pub(super) enum HistoryOutput {
    Cluster(HistorySender),
    File(PageSender<HistoryRow>),
}

impl HistoryOutput {
    async fn send_page(&self, page: Vec<HistoryRow>) -> Result<()> {
        match self {
            HistoryOutput::Cluster(sender) => sender.send_page(page).await,
            HistoryOutput::File(sender) => sender.send_page(page).await,
        }
    }
}

struct MergedHistory {
    live: Option<RowStream<HistoryRow>>,
    /// Rows of the cluster that were not passed on yet.
    waiting: VecDeque<HistoryRow>,
    filter: EventFilter,
    newest: RowBuffer,
    pages: HistoryOutput,
}

impl MergedHistory {
    async fn take_live_if(&mut self, is_wanted: impl Fn(&HistoryRow) -> bool) -> Result<Option<HistoryRow>> {
        while self.waiting.is_empty()
            && let Some(live) = &mut self.live
        {
            match live.next_page().await? {
                Some(page) => self.waiting = page.into(),
                None => self.live = None,
            }
        }
        Ok(if self.waiting.front().is_some_and(is_wanted) { self.waiting.pop_front() } else { None })
    }

    /// Passes on the cluster's rows before a stored one, and drops the cluster's copy of it.
    async fn match_with_live(&mut self, stored: HistoryRow) -> Result<HistoryRow> {
        while let Some(row) = self.take_live_if(|row| row.revision < stored.revision).await? {
            self.add_row(row).await?;
        }

        let is_same =
            |row: &HistoryRow| (row.revision, &row.key, row.change) == (stored.revision, &stored.key, stored.change);
        Ok(match self.take_live_if(is_same).await? {
            Some(live) if stored.cause.is_none() && stored.previous_lease.is_none() => {
                HistoryRow { cause: live.cause, previous_lease: live.previous_lease, ..stored }
            }
            _ => stored,
        })
    }

    async fn add_row(&mut self, row: HistoryRow) -> Result<()> {
        if self.filter.has_time(&row) {
            self.newest.keep_row(row);
        }

        let page = if self.newest.bytes >= PAGE_BYTES { self.newest.take_sendable() } else { Vec::new() };
        if page.is_empty() { Ok(()) } else { self.pages.send_page(page).await }
    }
}
