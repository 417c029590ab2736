//! The changes of all keys with a prefix, or since a time, in a running cluster.

use std::path::Path;
use std::sync::Arc;

use super::{HistoryRow, HistorySender, RowBuffer};
use crate::change::keys::{ChangeSink, KeyScan, KeySelection};
use crate::change::revision_samples::{find_time_of, resolve_time};
use crate::change::{ClusterView, ObserveDepth, observe_cluster};
use crate::context::CallContext;
use crate::error::Result;
use crate::event::OperationEvent;
use crate::id::Revision;
use crate::ops::backup::known::suggest_backup_before;
use crate::rpc::{Cluster, KeyChange, RangeQuery, ReadConsistency, find_reader};
use crate::stream::RowStream;
use crate::units::{UtcTimestamp, format_minutes, quote_argument};

/// The changes to show.
pub(super) struct ChangeFilter {
    pub(super) keys: KeySelection,
    pub(super) deletions_only: bool,
    pub(super) since: Option<UtcTimestamp>,
}

/// Streams the changes. If older ones are compacted, a warning says from when on the result is complete.
pub(super) async fn stream_changes(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    filter: ChangeFilter,
    newest: RowBuffer,
) -> Result<RowStream<HistoryRow>> {
    let view = observe_cluster(&cluster.for_keys(), ObserveDepth::Status).await?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    let now = RangeQuery { limit: 1, ..filter.keys.to_query(Revision(0), true) };
    let now = node.read_range(&now, cluster.call_deadline()).await?.revision;
    let from = filter.since.map_or(Ok(Revision(1)), |since| find_start(ctx, &view, since))?;
    let compacted = node
        .compacted_revision(filter.keys.first_key(), cluster.call_deadline())
        .await?
        .filter(|compacted| *compacted > from);
    if let Some(compacted) = compacted {
        ctx.send_event(&warn_compacted(ctx, &view, &filter, compacted));
    }
    let scan = KeyScan::new(cluster, &filter.keys, compacted.unwrap_or(from), now);
    // The puts of one key are few, and tell the causes of its deletions.
    let skips_puts = filter.deletions_only && matches!(filter.keys, KeySelection::Prefix(_));
    let scan = if skips_puts { scan.with_deletions_only() } else { scan };
    let (cluster, dirs) = (Arc::clone(cluster), ctx.caller_dirs().clone());
    ctx.stream_rows(move |pages| async move {
        let mut rows = HistoryPages { newest, pages: HistorySender::new(&cluster, &dirs, now, pages) };
        scan.read_changes(&mut rows).await?;
        rows.pages.send_page(rows.newest.into_rows()).await
    })
    .await
}

/// Returns the first revision after a time. If that is unknown, all stored changes are shown.
fn find_start(ctx: &CallContext<'_>, view: &ClusterView, since: UtcTimestamp) -> Result<Revision> {
    match resolve_time(ctx, view, "since", since) {
        Ok(recorded) => Ok(Revision(recorded.revision.0 + 1)),
        Err(error) if error.code() == "time_unknown" => {
            let message = format!("all stored changes are shown: {error}");
            ctx.send_event(&OperationEvent::Warning { message });
            Ok(Revision(1))
        }
        Err(error) => Err(error),
    }
}

fn warn_compacted(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    filter: &ChangeFilter,
    compacted: Revision,
) -> OperationEvent {
    let time = find_time_of(ctx.caller_dirs(), view.cluster_id, compacted);
    let before = filter.since.or(time).unwrap_or(UtcTimestamp::now());
    let backup = suggest_backup_before(ctx, view.cluster_id, before);
    OperationEvent::Warning { message: describe_compacted(&filter.keys, compacted, time, backup.as_deref()) }
}

fn describe_compacted(
    keys: &KeySelection,
    compacted: Revision,
    time: Option<UtcTimestamp>,
    backup: Option<&Path>,
) -> String {
    let time = time.map(|time| format!(", {}", format_minutes(time.0))).unwrap_or_default();
    let file = backup.map_or_else(|| "FILE".to_owned(), |path| quote_argument(&path.to_string_lossy()));
    let prefix = match keys {
        KeySelection::Key(key) => KeySelection::Prefix(key.clone()),
        _ => keys.clone(),
    };
    format!(
        "the result is complete from revision {compacted} on{time}; older changes are compacted. To find keys that are gone, compare \
         with a backup: `snapshot diff keys {file} --live {}`",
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::extract_data;
    use crate::units::KeyBytes;

    #[test]
    fn compacted_history_names_the_backup_to_compare_with() {
        let keys = KeySelection::Prefix(KeyBytes(b"/app/".to_vec()));
        let known = describe_compacted(&keys, Revision(70), Some(UtcTimestamp(0)), Some("/b/a.db".as_ref()));
        assert_eq!(extract_data(&known), "00:00 1970-01-01 70 `snapshot diff keys /b/a.db --live --prefix /app/`");
        let unknown = describe_compacted(&keys, Revision(70), None, None);
        assert_eq!(extract_data(&unknown), "70 `snapshot diff keys FILE --live --prefix /app/`");
    }
}
