//! The operation `get`.

use crate::change::revision_samples::resolve_revision;
use crate::format::view::{KeyQuery, KeyView};
use crate::offline;
use crate::ops::keys::{KeyRow, check_key, check_revision};
use crate::ops::prelude::*;
use crate::rpc::{RangeQuery, ReadConsistency, find_reader, name_revision_argument};
use crate::units::{KeyBytes, UtcTimestamp};

args! {
    pub struct Args(
        /// Key to read.
        key: KeyBytes,
    ) {
        /// Revision to read; by default the newest.
        revision: Option<i64>,
        /// Read from one member only. This needs no quorum, but can miss the newest writes.
        serializable: bool,
        /// Time to read at, or a duration before now, such as 10min. It uses the revisions that this machine recorded.
        at: Option<UtcTimestamp>,
    }
}

pub struct GetOperation;

impl Operation for GetOperation {
    const CARD: OperationCard = OperationCard {
        name: "get",
        summary: "Read a key.",
        details: "A missing key is not an error: the result is null. Keys and values that are not printable text are \
                  shown as bytes.",
        search: &["etcdctl", "read", "value", "fetch"],
        target: OperationTarget::ClusterOrFile,
        examples: &[
            example!("Read a key", key = "/config/limit"),
            example!("Read a key at an older revision", key = "/config/limit", revision = 42),
            example!("Read a key from a snapshot", key = "/config/limit", db = "backup.db"),
        ],
        ..READS
    };
    type Args = Args;
    type Report = Option<KeyRow>;

    async fn run(ctx: &CallContext<'_>, Args { key, revision, serializable, at }: Args) -> Result<Option<KeyRow>> {
        let query = RangeQuery {
            key: check_key(key)?,
            end: Vec::new(),
            revision: check_revision(resolve_revision(ctx, revision, at).await?)?,
            limit: 1,
            keys_only: false,
            count_only: false,
            consistency: if serializable { ReadConsistency::Serializable } else { ReadConsistency::Linearizable },
        };
        let cluster = match ctx.read_source()? {
            ReadSource::Cluster(cluster) => cluster,
            ReadSource::File(path) => {
                let file_query =
                    KeyQuery { end: Some([query.key.as_slice(), &[0]].concat()), ..query.to_file_query(Some(1)) };
                let page =
                    offline::read_file(ctx, "db", path, move |image| KeyView::new(image, file_query)?.next_page())
                        .await?;
                return Ok(page.unwrap_or_default().into_iter().next().map(|item| KeyRow::new(item.into(), false)));
            }
        };
        let page = find_reader(cluster, query.consistency).await?.read_range(&query, cluster.call_deadline()).await;
        let page = page.map_err(name_revision_argument)?;
        Ok(page.items.into_iter().next().map(|item| KeyRow::new(item, false)))
    }
}
