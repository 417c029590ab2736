//! The operations `get` and `keys`, and the checks of arguments that all reads of keys share.

use etcdsh_base::stream::PageSender;
use etcdsh_client::rpc::{NO_RANGE_END, name_revision_argument, prefix_end};
use etcdsh_storage::format::view::{self, KeyQuery, KeyView, StoredKey};

use super::prelude::*;

args! {
    pub struct GetArgs(
        /// Key to read.
        key: KeyBytes,
    ) {
        /// Revision to read; by default the newest.
        revision: Option<i64>,
        /// Use a serializable read from a single member. This works without quorum, but may return stale data.
        serializable: bool,
        /// Read the data as of this time; a duration such as 10min means that long ago. The time is resolved with the
        /// change log of `backup follow`, or else with the revisions recorded on this host.
        at: Option<UtcTimestamp>,
    }
}

pub(crate) struct GetOperation;

impl Operation for GetOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "get",
        summary: "Read a key.",
        details: "If the key does not exist, the result is null rather than an error. Keys and values that are not \
                  printable text are shown as bytes.",
        search: &["etcdctl", "read", "value", "fetch", "show"],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        row_noun: "key",
        examples: &[
            example!("Read a key", key = "/config/limit"),
            example!("Read a key at an older revision", key = "/config/limit", revision = 42),
            example!("Read a key from a snapshot", key = "/config/limit", db = "backup.db"),
        ],
        ..READS
    };
    type Args = GetArgs;
    type Report = Option<KeyValueRow>;

    async fn run(
        ctx: &CallContext<'_>,
        GetArgs { key, revision, serializable, at }: GetArgs,
    ) -> Result<Option<KeyValueRow>> {
        let selection = KeySelection::Key(key.clone());
        let query = RangeQuery {
            key: check_key(key)?,
            end: Vec::new(),
            revision: check_revision(resolve_revision(ctx, revision, at, &selection).await?)?,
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
                    file_source::read_file(ctx, "db", path, move |image| KeyView::new(image, file_query)?.next_page())
                        .await?;
                let item = page.unwrap_or_default().into_iter().next();
                return Ok(item.map(|item| KeyValueRow::new(item.into(), false)));
            }
        };

        let node = find_reader(cluster, query.consistency).await?;
        let page = node.read_range(&query, cluster.call_deadline()).await.map_err(name_revision_argument)?;
        if page.items.is_empty() && query.key.ends_with(b"/") {
            let label = selection.label();
            let message =
                format!("no key found for {label}; `keys {}` lists the keys below it", selection.to_arguments());
            ctx.send_event(&OperationEvent::Summary { message });
        }
        Ok(page.items.into_iter().next().map(|item| KeyValueRow::new(item, false)))
    }
}

args! {
    pub struct KeysArgs(
        /// Same as `--prefix`.
        under: Option<KeyBytes>,
    ) {
        /// List only keys with this prefix.
        prefix: Option<KeyBytes>,
        /// Key to start from.
        from: Option<KeyBytes>,
        /// Maximum number of keys.
        limit: Option<i64>,
        /// Revision to read; by default the newest.
        revision: Option<i64>,
        /// Read only the keys. Values and sizes are then null.
        keys_only: bool,
        /// Use a serializable read from a single member. This works without quorum, but may return stale data.
        serializable: bool,
        /// Read the data as of this time; a duration such as 10min means that long ago. The time is resolved with the
        /// change log of `backup follow`, or else with the revisions recorded on this host.
        at: Option<UtcTimestamp>,
    }
}

record! {
    /// A key and its value.
    pub struct KeyValueRow {
        /// Key: a string, or bytes if it is not printable text.
        key: KeyBytes,
        /// Value: a string, or bytes if it is not printable text.
        value: Option<ValueBytes>,
        /// Size of key and value.
        size: Option<ByteSize>,
        /// Version of the key: 1 when it is created, incremented by each write.
        version: i64,
        /// Revision at which the key was last modified.
        mod_revision: Revision,
        /// Revision at which the key was created.
        create_revision: Revision,
        /// ID of the attached lease, in hex. etcd 3.7 does not report it with `--keys-only`.
        lease: Option<LeaseId>,
    }
}

impl KeyValueRow {
    /// Creates a row from a stored key.
    pub(crate) fn new(item: KeyValue, keys_only: bool) -> Self {
        let size = ByteSize::new(item.key.len() as u64 + item.value.len() as u64);
        KeyValueRow {
            key: KeyBytes(item.key),
            value: if keys_only { None } else { Some(ValueBytes(item.value)) },
            version: item.version,
            create_revision: item.create_revision,
            mod_revision: item.mod_revision,
            lease: item.lease,
            size: if keys_only { None } else { Some(size) },
        }
    }
}

pub(crate) struct KeysOperation;

impl Operation for KeysOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "keys",
        summary: "List keys and their values.",
        details: "Keys are streamed in order as they are read, so memory use stays low for any number of keys.\n\n\
                  All keys are read at the same revision as the first page. If that revision is compacted during a \
                  long read, the command fails.\n\n\
                  With `--db`, the keys must be sorted first. Several hundred thousand keys or more are sorted in an \
                  encrypted temporary file in TMPDIR.",
        search: &["etcdctl", "range", "scan", "prefix", "dump", "list", "export", "search", "find", "count"],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        row_noun: "keys",
        examples: &[
            example!("List the keys with a prefix, without values", prefix = "/registry/pods/", keys_only = true),
            example!("List ten keys, starting at a specific key", from = "/registry/", limit = 10),
            example!("List the keys with a prefix in a snapshot", prefix = "/registry/pods/", db = "backup.db"),
        ],
        value_names: &[("under", "PREFIX")],
        ..READS
    };
    type Args = KeysArgs;
    type Report = RowStream<KeyValueRow>;

    async fn run(ctx: &CallContext<'_>, args: KeysArgs) -> Result<RowStream<KeyValueRow>> {
        if args.under.is_some() && args.prefix.is_some() {
            return Err(BadArgument::invalid("prefix", "is given twice", "pass one prefix").into());
        }
        let mut args = KeysArgs { prefix: args.prefix.or(args.under), under: None, ..args };

        if let Some(recorded) = find_recorded_revision(ctx, args.revision, args.at).await? {
            let keys = KeySelection::Prefix(args.prefix.clone().unwrap_or_default());
            let from = args.from.clone().unwrap_or_default().0;
            args.revision = Some(recorded.require_exact(ctx, &keys, &|key| *key >= *from).await?.0);
        }

        let limit = check_limit(args.limit)?;
        let mut query = build_query(&args)?;
        if limit == Some(0) {
            query = None;
        }

        match (ctx.read_source()?, query) {
            (_, None) => ctx.stream_rows(async move |_| Ok(())).await,
            (ReadSource::File(path), Some(query)) => {
                let file_query = query.to_file_query(limit);
                file_source::stream_rows(ctx, "db", path, move |image, send_page| {
                    let keys_only = file_query.keys_only;
                    let build_row = |item: StoredKey| KeyValueRow::new(item.into(), keys_only);
                    view::read_keys(image, file_query, |page| send_page(page.into_iter().map(build_row).collect()))?;
                    Ok(())
                })
                .await
            }
            (ReadSource::Cluster(cluster), Some(query)) => {
                let cluster = Arc::clone(cluster);
                ctx.stream_rows(move |pages| async move {
                    let mut rows = KeyRowSink { pages, keys_only: query.keys_only };
                    read_keys(&cluster, query, limit, &mut rows).await.map(drop).map_err(name_revision_argument)
                })
                .await
            }
        }
    }
}

/// Checks that a given key is not empty.
pub(crate) fn check_key(key: KeyBytes) -> Result<Vec<u8>> {
    if key.0.is_empty() {
        let help = "pass a key, or list all keys with `keys`";
        return Err(BadArgument::invalid("key", "is empty", help).into());
    }
    Ok(key.0)
}

/// Checks that a given limit is not negative.
pub(crate) fn check_limit(limit: Option<i64>) -> Result<Option<i64>> {
    match limit {
        Some(limit) if limit < 0 => Err(BadArgument::invalid("limit", "is negative", "use 0 or more").into()),
        limit => Ok(limit),
    }
}

/// Checks a given revision. Returns 0 for the newest.
pub(crate) fn check_revision(revision: Option<i64>) -> Result<i64> {
    match revision {
        None => Ok(0),
        Some(revision) if revision > 0 => Ok(revision),
        Some(_) => {
            Err(BadArgument::invalid("revision", "must be 1 or more", "omit `--revision` to read the newest revision")
                .into())
        }
    }
}

/// Returns the query for all keys with a prefix, at a revision, or at the newest if it is 0.
pub(crate) fn build_prefix_query(prefix: &[u8], revision: i64) -> RangeQuery {
    let key = if prefix.is_empty() { vec![0] } else { prefix.to_vec() };
    let consistency = ReadConsistency::Linearizable;
    RangeQuery { key, end: prefix_end(prefix), revision, limit: 0, keys_only: false, count_only: false, consistency }
}

/// Returns the query for the arguments, or nothing if the range is empty.
fn build_query(args: &KeysArgs) -> Result<Option<RangeQuery>> {
    let prefix = args.prefix.as_ref().map(|prefix| prefix.0.as_slice()).unwrap_or_default();
    let from = args.from.as_ref().map(|from| from.0.as_slice()).unwrap_or_default();
    let end = prefix_end(prefix);

    let mut key = prefix.max(from).to_vec();
    if end != NO_RANGE_END && key >= end {
        return Ok(None);
    }
    if key.is_empty() {
        // This is the smallest possible key, because etcd has no empty key.
        key.push(0);
    }

    Ok(Some(RangeQuery {
        key,
        end,
        revision: check_revision(args.revision)?,
        limit: 0,
        keys_only: args.keys_only,
        count_only: false,
        consistency: if args.serializable { ReadConsistency::Serializable } else { ReadConsistency::Linearizable },
    }))
}

struct KeyRowSink {
    pages: PageSender<KeyValueRow>,
    keys_only: bool,
}

impl KeySink for KeyRowSink {
    async fn accept_keys(&mut self, items: Vec<KeyValue>) -> Result<()> {
        let keys_only = self.keys_only;
        self.pages.send_page(items.into_iter().map(|item| KeyValueRow::new(item, keys_only)).collect()).await
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn key_bytes(text: Option<&[u8]>) -> Option<KeyBytes> {
        text.map(|bytes| KeyBytes(bytes.to_vec()))
    }

    #[rstest]
    #[case(None, None, Some((&[0][..], &[0][..])))]
    #[case(Some(&b"/a"[..]), None, Some((&b"/a"[..], &b"/b"[..])))]
    #[case(Some(&b"/a"[..]), Some(&b"/a/x"[..]), Some((&b"/a/x"[..], &b"/b"[..])))]
    #[case(Some(&b"/b"[..]), Some(&b"/a"[..]), Some((&b"/b"[..], &b"/c"[..])))]
    #[case(Some(&b"/a"[..]), Some(&b"/b"[..]), None)]
    #[case(None, Some(&b"/b"[..]), Some((&b"/b"[..], &[0][..])))]
    #[case(Some(&[0x61, 0xff][..]), None, Some((&[0x61, 0xff][..], &[0x62][..])))]
    #[case(Some(&[0xff, 0xff][..]), None, Some((&[0xff, 0xff][..], &[0][..])))]
    fn range_is_the_intersection_of_prefix_and_from(
        #[case] prefix: Option<&[u8]>,
        #[case] from: Option<&[u8]>,
        #[case] range: Option<(&[u8], &[u8])>,
    ) {
        let args = KeysArgs {
            under: None,
            prefix: key_bytes(prefix),
            from: key_bytes(from),
            limit: None,
            revision: None,
            keys_only: false,
            serializable: false,
            at: None,
        };
        let query = build_query(&args).unwrap();
        assert_eq!(query.as_ref().map(|q| (q.key.as_slice(), q.end.as_slice())), range);
    }
}
