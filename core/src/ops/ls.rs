//! The operation `ls`.

use etcdsh_base::stream::PageSender;
use etcdsh_client::rpc::name_revision_argument;
use etcdsh_storage::format::view;

use super::keys::{build_prefix_query, check_revision};
use super::prelude::*;

args! {
    pub struct Args(
        /// Prefix of the keys, such as /config/; by default all keys.
        prefix: Option<KeyBytes>,
    ) {
        /// Revision to read; by default the newest.
        revision: Option<i64>,
        /// Use a serializable read from a single member. This works without quorum, but may return stale data.
        serializable: bool,
        /// Read the data as of this time; a duration such as 10min means that long ago.
        at: Option<UtcTimestamp>,
    }
}

record! {
    /// A key, or the keys that are the same up to a slash.
    pub struct LevelRow {
        /// The key, or the prefix up to and including the slash.
        key: KeyBytes,
        /// Number of keys with the prefix, at any depth; 1 for a key.
        keys: i64,
        /// True for a prefix, false for a key.
        #[role(Detail)]
        is_prefix: bool,
    }
}

pub(crate) struct LsOperation;

impl Operation for LsOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "ls",
        summary: "List one level of keys, with a count for each prefix.",
        details: "Keys are grouped up to the first slash after the prefix. So /app lists /app/ and /apple, and /app/ \
                  lists what is below it. No values are read; `usage` shows their sizes.",
        search: &["directory", "browse", "tree", "dir", "folder", "explore"],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        raw_column: Some("key"),
        row_noun: "keys",
        examples: &[
            example!("List the first level", prefix = "/"),
            example!("List a level of a snapshot", prefix = "/registry/", db = "backup.db"),
        ],
        ..READS
    };
    type Args = Args;
    type Report = RowStream<LevelRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<RowStream<LevelRow>> {
        let prefix = args.prefix.unwrap_or_default().0;
        let keys = KeySelection::Prefix(KeyBytes(prefix.clone()));
        let revision = check_revision(resolve_revision(ctx, args.revision, args.at, &keys).await?)?;
        let consistency = if args.serializable { ReadConsistency::Serializable } else { ReadConsistency::Linearizable };
        let query = RangeQuery { keys_only: true, consistency, ..build_prefix_query(&prefix, revision) };

        let mut level = KeyLevel { prefix_length: prefix.len(), last: None };
        match ctx.read_source()? {
            ReadSource::File(path) => {
                file_source::stream_rows(ctx, "db", path, move |image, send_page| {
                    view::read_keys(image, query.to_file_query(None), |page| {
                        let rows = level.add_keys(page.into_iter().map(|item| item.key));
                        rows.is_empty() || send_page(rows)
                    })?;
                    send_page(Vec::from_iter(level.last));
                    Ok(())
                })
                .await
            }
            ReadSource::Cluster(cluster) => {
                let cluster = Arc::clone(cluster);
                ctx.stream_rows(move |pages| async move {
                    let mut sink = LevelSink { level, pages };
                    read_keys(&cluster, query, None, &mut sink).await.map_err(name_revision_argument)?;
                    sink.pages.send_page(Vec::from_iter(sink.level.last)).await
                })
                .await
            }
        }
    }
}

/// Groups sorted keys.
struct KeyLevel {
    prefix_length: usize,
    /// The row to which the next key may still belong.
    last: Option<LevelRow>,
}

impl KeyLevel {
    /// Returns the rows that are complete.
    fn add_keys(&mut self, keys: impl Iterator<Item = Vec<u8>>) -> Vec<LevelRow> {
        let mut rows = Vec::new();
        for mut key in keys {
            if let Some(last) = &mut self.last
                && last.is_prefix
                && key.starts_with(&last.key.0)
            {
                last.keys += 1;
                continue;
            }

            let slash = key.iter().skip(self.prefix_length).position(|byte| *byte == b'/');
            if let Some(offset) = slash {
                key.truncate(self.prefix_length + offset + 1);
            }
            let row = LevelRow { key: KeyBytes(key), keys: 1, is_prefix: slash.is_some() };
            if let Some(complete) = self.last.replace(row) {
                rows.push(complete);
            }
        }
        rows
    }
}

struct LevelSink {
    level: KeyLevel,
    pages: PageSender<LevelRow>,
}

impl KeySink for LevelSink {
    async fn accept_keys(&mut self, items: Vec<KeyValue>) -> Result<()> {
        let rows = self.level.add_keys(items.into_iter().map(|item| item.key));
        if rows.is_empty() { Ok(()) } else { self.pages.send_page(rows).await }
    }
}
