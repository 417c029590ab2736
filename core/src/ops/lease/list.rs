//! The operation `lease list`.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::iter;

use crate::format::leases::{LeaseKeyCount, read_leases};
use crate::id::LeaseId;
use crate::offline;
use crate::ops::prelude::*;
use crate::rpc::LiveLease;
use crate::stream::RowStream;
use crate::units::ElapsedTime;

/// Limit for parallel queries, because the leader answers all of them.
const MAX_PARALLEL_QUERIES: usize = 32;
/// Rows per page.
const ROWS_PER_PAGE: usize = 256;

record! {
    /// A lease.
    pub struct LeaseRow {
        /// Lease ID in hex.
        lease_id: LeaseId,
        /// Granted TTL.
        ttl: ElapsedTime,
        /// Remaining TTL. For a file, the value that a leader last stored; null if there is none.
        remaining: Option<ElapsedTime>,
        /// Number of keys that are attached to the lease.
        keys: i64,
    }
}

fn seconds_to_elapsed(count: i64) -> ElapsedTime {
    ElapsedTime(count.saturating_mul(1_000_000_000))
}

impl From<LiveLease> for LeaseRow {
    fn from(lease: LiveLease) -> Self {
        let (lease_id, ttl, keys) =
            (lease.id, seconds_to_elapsed(lease.granted), lease.keys.try_into().unwrap_or(i64::MAX));
        LeaseRow { lease_id, ttl, remaining: Some(seconds_to_elapsed(lease.remaining)), keys }
    }
}

impl From<LeaseKeyCount> for LeaseRow {
    fn from(LeaseKeyCount { lease, keys }: LeaseKeyCount) -> Self {
        let remaining = Some(lease.remaining).filter(|remaining| *remaining > 0).map(seconds_to_elapsed);
        LeaseRow {
            lease_id: lease.id,
            ttl: seconds_to_elapsed(lease.ttl),
            remaining,
            keys: keys.try_into().unwrap_or(i64::MAX),
        }
    }
}

pub struct LeaseList;

impl Operation for LeaseList {
    const CARD: OperationCard = OperationCard {
        name: "lease list",
        summary: "List leases with remaining TTL and key count.",
        details: "A cluster is queried for each lease, and leases that expire meanwhile are left out. A file does \
                  not say when its leases expire, because their time starts again when a member becomes the leader.",
        search: &["etcdctl", "ttl", "timetolive", "expire"],
        target: OperationTarget::ClusterOrFile,
        examples: &[example!("List the leases"), example!("List the leases in a snapshot", db = "backup.db")],
        ..READS
    };
    type Args = NoArgs;
    type Report = RowStream<LeaseRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<RowStream<LeaseRow>> {
        let cluster = match ctx.read_source()? {
            ReadSource::Cluster(cluster) => Arc::clone(cluster),
            ReadSource::File(path) => {
                let read = |image: &_, send_page: offline::RowHandler<'_, LeaseRow>| {
                    read_leases(image, |part| send_page(part.into_iter().map(LeaseRow::from).collect()))?;
                    Ok(())
                };
                return offline::stream_rows(ctx, "db", path, read).await;
            }
        };
        ctx.stream_rows(move |pages| async move {
            let deadline = cluster.call_deadline();
            let node = cluster.read_any(deadline, async |node| node.lease_ids(deadline).await.map(|ids| (node, ids)));
            let (node, mut ids) = node.await?;
            ids.sort();
            let ask = |id| {
                let (node, deadline) = (Arc::clone(&node), cluster.call_deadline());
                async move { node.lease_status(id, deadline).await }
            };
            let mut answers =
                std::pin::pin!(iter(ids).map(ask).buffered(MAX_PARALLEL_QUERIES).ready_chunks(ROWS_PER_PAGE));
            while let Some(part) = answers.next().await {
                let part = part.into_iter().collect::<Result<Vec<Option<LiveLease>>>>()?;
                pages.send_page(part.into_iter().flatten().map(LeaseRow::from).collect()).await?;
            }
            Ok(())
        })
        .await
    }
}
