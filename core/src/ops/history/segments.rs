//! The part of a history that `backup follow` has stored: beyond the compaction, and with times.
//!
//! For a running cluster, the history in etcd is read as usual and merged with the change log by revision, so the
//! result contains the events of both.

use std::collections::VecDeque;

use tokio::sync::mpsc;

use super::{EventFilter, HistoryRow, HistorySender, KeyChangeKind, PAGE_BYTES, RowBuffer};
use crate::error::CallInterrupted;
use crate::format::archive::DatabaseFile;
use crate::format::changes::SegmentFile;
use crate::format::mvcc::{MvccRevision, RowKey};
use crate::format::read_ahead::ReadControl;
use crate::format::store::open_store;
use crate::format::view::read_key_history;
use crate::ops::backup::chain::{ChainListing, FetchedSegments, RestorableSpan, fetch_stored_segments};
use crate::ops::prelude::*;
use crate::stream::PageSender;
use crate::units::format_seconds;

/// If the last stored event is at most this old, `backup follow` may still be running.
const MAX_BACKUP_LAG_NS: i64 = 60_000_000_000;

/// The files of a span without a gap.
struct HistorySpan {
    span: RestorableSpan,
    /// Its oldest base snapshot, for the versions of a single key before the segments.
    base: Option<DatabaseFile>,
    segments: FetchedSegments,
    /// True if the current cluster continues this span. A span from before a restore may reuse the same revisions.
    is_current: bool,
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
        (chains, cluster): (&ChainListing, Option<ClusterId>),
        filter: &EventFilter,
        limit: Option<usize>,
    ) -> Result<Self> {
        let (since, until) =
            (filter.since.unwrap_or(UtcTimestamp(i64::MIN)), filter.until.unwrap_or(UtcTimestamp(i64::MAX)));
        let all: Vec<_> = chains.spans.iter().filter(|span| cluster.is_none_or(|id| id == span.cluster_id)).collect();
        let mut history = StoredHistory { filter: filter.clone(), spans: Vec::new(), start: None };
        let (mut missing, mut is_current, mut next) = (limit, true, None::<&RestorableSpan>);
        for span in all.iter().rev() {
            is_current &= next.replace(span).is_none_or(|next| next.first_revision >= span.last_revision);
            let route = chains.find_whole_route(span).filter(|_| span.from <= until && span.to >= since);
            let Some(route) = route.filter(|_| missing != Some(0)) else { continue };
            let mut needed = route.segments;
            let reached = needed.last().map_or(span.first_revision, |last| last.name.last_revision);
            if reached < span.last_revision {
                let message = format!(
                    "a segment of the change log is missing, so the events after revision {reached} cannot be read"
                );
                ctx.send_event(&OperationEvent::Warning { message });
            }
            needed.retain(|segment| segment.name.to >= since && segment.name.from <= until);
            if span.from <= since && is_current {
                let after = needed.first().map_or(span.last_revision, |segment| segment.name.after_revision);
                history.start = Some(Revision(after.max(span.first_revision).0.saturating_add(1)));
            }
            let mut first = if missing.is_some() { needed.len() } else { 0 };
            while let (Some(wanted @ 1..), Some(segment)) =
                (missing, first.checked_sub(1).and_then(|at| needed.get(at..first)))
            {
                let found = history.count_rows(**span, fetch_stored_segments(ctx, segment).await?).await?;
                (missing, first) = (Some(wanted.saturating_sub(found)), first - 1);
            }
            let segments = fetch_stored_segments(ctx, needed.get(first..).unwrap_or_default()).await?;
            let needs_base = matches!(filter.keys, KeySelection::Key(_)) && span.from > since && missing != Some(0);
            let base = match needs_base {
                true => Some(file_source::locate_database(ctx, "db", &route.base_address).await?),
                false => None,
            };
            // A missing decryption key is reported before the first row.
            segments.files.first().map(SegmentFile::open).transpose()?;
            history.spans.insert(0, HistorySpan { span: **span, base, segments, is_current });
        }
        if missing != Some(0) {
            list_gaps(&all, since, until)
                .into_iter()
                .for_each(|message| ctx.send_event(&OperationEvent::Warning { message }));
        }
        Ok(history)
    }

    async fn count_rows(&self, span: RestorableSpan, segments: FetchedSegments) -> Result<usize> {
        let (span, filter) = (HistorySpan { span, base: None, segments, is_current: true }, self.filter.clone());
        let stopping = file_source::StopOnDrop::default();
        let control = stopping.read_control();
        let count = move || {
            let mut count = 0;
            span.read_segments(&filter.keys, &control, &mut |row| {
                count += usize::from(
                    filter.has_time(&row) && (!filter.deletions_only || row.change == KeyChangeKind::Delete),
                );
            })?;
            Ok(count)
        };
        tokio::task::spawn_blocking(count).await.map_err(Error::internal)?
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
        let (stopping, filter) = (file_source::StopOnDrop::default(), self.filter.clone());
        let control = stopping.read_control();
        let reading = tokio::task::spawn_blocking(move || self.read_pages(&control, &sender));
        let mut merged = MergedHistory { live, waiting: VecDeque::new(), filter, newest, pages };
        while let Some((is_current, page)) = stored.recv().await {
            for row in page {
                let row = if is_current { merged.match_with_live(row).await? } else { row };
                merged.add_row(row).await?;
            }
        }
        reading.await.map_err(Error::internal)??;
        while let Some(row) = merged.take_live_if(|_| true).await? {
            merged.add_row(row).await?;
        }
        merged.pages.send_page(merged.newest.into_rows()).await
    }

    /// Reads the rows span by span. A page is sent with the `is_current` of its span.
    fn read_pages(&self, control: &Arc<ReadControl>, pages: &mpsc::Sender<(bool, Vec<HistoryRow>)>) -> Result<()> {
        let mut rows = RowBuffer { hides_puts: self.filter.deletions_only, ..RowBuffer::new(None, false) };
        let mut before = None::<&HistorySpan>;
        for span in &self.spans {
            // A base snapshot repeats the history of the previous span, unless the cluster was restored to older data.
            let known = before.map(|before| before.span.last_revision).filter(|last| *last <= span.span.first_revision);
            let mut add = |row: HistoryRow| {
                if known.is_none_or(|known| row.revision > known) {
                    rows.push(row);
                }
                if rows.bytes >= PAGE_BYTES && pages.blocking_send((span.is_current, rows.take_sendable())).is_err() {
                    control.stop_reading();
                }
            };
            span.read_base(&self.filter.keys, control, &mut add)?;
            span.read_segments(&self.filter.keys, control, &mut add)?;
            pages.blocking_send((span.is_current, rows.take_sendable())).map_err(|_| CallInterrupted)?;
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
        Ok(read_key_history(&open_store(base, Arc::clone(control))?, keys.first_key(), |change, pair| {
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
                for (event, pair) in record.events().map(|event| (event, event.parse())) {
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

/// Checks that a backup location holds a single history, and warns where it ends, because later events cannot be read
/// without the cluster.
///
/// # Errors
/// The location has overlapping change logs of several clusters.
pub(super) fn check_dir_spans(ctx: &CallContext<'_>, spans: &[RestorableSpan], filter: &EventFilter) -> Result<()> {
    let overlaps = |span: &RestorableSpan| {
        spans.iter().any(|other| other.cluster_id != span.cluster_id && (other.from..other.to).contains(&span.from))
    };
    if spans.iter().any(overlaps) {
        let help = "omit `--db`, and use the profile of one cluster with `backups` set to this location";
        return Err(BadArgument::invalid("db", "contains the change logs of several clusters", help).into());
    }
    let wanted = filter.until.unwrap_or(UtcTimestamp(UtcTimestamp::now().0.saturating_sub(MAX_BACKUP_LAG_NS)));
    if let Some(end) = spans.iter().map(|span| span.to).max().filter(|end| *end < wanted) {
        let message = format!("the change log ends at {}; later events are missing", format_seconds(end.0));
        ctx.send_event(&OperationEvent::Warning { message });
    }
    Ok(())
}

/// Describes the gaps in the change log between two times.
fn list_gaps(spans: &[&RestorableSpan], since: UtcTimestamp, until: UtcTimestamp) -> Vec<String> {
    let show = |time: UtcTimestamp| format_seconds(time.0);
    let start = spans.first().filter(|first| first.from > since).map(|first| {
        format!(
            "the change log begins at {}, after revision {}; older events may be missing",
            show(first.from),
            first.first_revision
        )
    });
    let pairs = spans.iter().zip(spans.iter().skip(1)).filter(|(old, new)| new.from >= since && old.to <= until);
    let gaps = pairs.filter(|(old, new)| (old.cluster_id, old.last_revision) != (new.cluster_id, new.first_revision));
    let gaps = gaps.map(|(old, new)| {
        format!(
            "the change log has a gap from {} to {}: revision {} is followed by a base snapshot at revision {}",
            show(old.to),
            show(new.from),
            old.last_revision,
            new.first_revision
        )
    });
    start.into_iter().chain(gaps).collect()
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
        while let Some(live) = self.live.as_mut().filter(|_| self.waiting.is_empty()) {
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
