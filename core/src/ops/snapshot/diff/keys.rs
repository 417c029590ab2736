//! `snapshot diff keys`: lists the keys that differ.

use std::sync::Arc;

use super::{Args, DiffTarget, DifferenceSink, compare_files, compare_with_cluster};
use crate::format::diff::{self, KeyDifference};
use crate::format::view::StoredKey;
use crate::id::{LeaseId, Revision};
use crate::offline;
use crate::ops::prelude::*;
use crate::stream::RowStream;
use crate::units::{ByteSize, KeyBytes};

/// The number of rows per page.
const PAGE: usize = 256;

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
        /// The key, as text or bytes.
        key: KeyBytes,
        /// The difference: added, removed, changed or touched.
        kind: KeyDiffKind,
        /// Its mod revision on the first side.
        revision_a: Option<Revision>,
        /// Its mod revision on the second side.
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
        value_a: Option<KeyBytes>,
        /// The value on the second side.
        value_b: Option<KeyBytes>,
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
            value_a: a.and_then(|item| item.value).map(KeyBytes),
            value_b: b.and_then(|item| item.value).map(KeyBytes),
        }
    }
}

pub struct SnapshotDiffKeys;

impl Operation for SnapshotDiffKeys {
    const CARD: OperationCard = OperationCard {
        name: "snapshot diff keys",
        summary: "List the keys that differ.",
        details: "Compares two snapshots, or a snapshot with the cluster. Keys are listed in order, with their revisions and values on \
                  both sides. A key that was written again with the same value is `touched`.",
        search: &["compare", "changes", "divergence", "backup"],
        target: OperationTarget::ClusterIf(&["live"]),
        examples: &[
            example!("List the changes between two snapshots", a = "monday.db", b = "tuesday.db"),
            example!(
                "List the changes below a prefix since a revision, in one snapshot",
                a = "backup.db",
                revision_a = 1200,
                prefix = "/config/"
            ),
        ],
        ..READS
    };
    type Args = Args;
    type Report = RowStream<KeyDiffRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<RowStream<KeyDiffRow>> {
        let (options, other) = (args.parse_query()?, args.choose_target()?);
        args.warn_of_logs(ctx).await;
        match other {
            DiffTarget::File(b) => {
                let b = offline::locate_database(ctx, "b", &b).await?;
                offline::stream_rows(ctx, "a", &args.a, move |a, take| {
                    let mut list = PagedKeyDiffs { page: Vec::new(), take };
                    compare_files(a, &b, &options, |difference| list.add_difference(difference))?;
                    list.finish();
                    Ok(())
                })
                .await
            }
            DiffTarget::Cluster => {
                let (cluster, a) =
                    (Arc::clone(ctx.require_cluster()?), offline::locate_database(ctx, "a", &args.a).await?);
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
        self.page.len() < PAGE || (self.take)(std::mem::take(&mut self.page))
    }

    fn finish(&mut self) {
        (self.take)(std::mem::take(&mut self.page));
    }
}
