//! The operation `watch`.

mod error;
mod position;
mod reader;

use std::sync::Arc;

use self::reader::{ChangeReader, WatchLimits};
use crate::change::revision_samples::resolve_revision;
use crate::id::{LeaseId, Revision};
use crate::ops::history::KeyChangeKind;
use crate::ops::keys::{check_key, check_limit};
use crate::ops::prelude::*;
use crate::rpc::{KeyChange, WatchQuery, prefix_end};
use crate::stream::RowStream;
use crate::units::{ElapsedTime, KeyBytes, UtcTimestamp};

args! {
    pub struct Args(
        /// Key to watch.
        key: Option<KeyBytes>,
    ) {
        /// Watch all keys with this prefix instead. An empty prefix means all keys.
        prefix: Option<KeyBytes>,
        /// First revision to return; by default the next one.
        revision: Option<i64>,
        /// Return the changes since this time, or since a duration before now, such as 10min. It uses the revisions that this machine
        /// recorded.
        at: Option<UtcTimestamp>,
        /// End after this number of changes.
        limit: Option<i64>,
        /// End after this time.
        duration: Option<ElapsedTime>,
        /// Also return the value before each change.
        previous: bool,
        /// Time to wait for a member that serves, if the connection is lost.
        wait: ElapsedTime = "1min",
    }
}

record! {
    /// A change of a key.
    pub struct WatchRow {
        /// Revision of the change. All changes of a transaction have the same.
        revision: Revision,
        /// Type of the change: put or delete.
        change: KeyChangeKind,
        /// Key: text, or bytes if it is not printable text.
        key: KeyBytes,
        /// New value: text, or bytes if it is not printable text. Null for a delete, as are the following columns.
        value: Option<KeyBytes>,
        /// Version of the key: 1 after its creation, and one more for each change.
        #[role(Detail)]
        version: Option<i64>,
        /// Revision at which the key was created.
        #[role(Detail)]
        create_revision: Option<Revision>,
        /// ID of the attached lease, in hex; null if there is none.
        #[role(Detail)]
        lease: Option<LeaseId>,
        /// Value before the change. Null if it was not requested, if the key did not exist, or if its old value is compacted.
        previous: Option<KeyBytes>,
    }
}

impl From<KeyChange> for WatchRow {
    fn from(KeyChange { revision, key, put, previous }: KeyChange) -> Self {
        let change = if put.is_some() { KeyChangeKind::Put } else { KeyChangeKind::Delete };
        let (key, previous) = (KeyBytes(key), previous.map(|previous| KeyBytes(previous.value)));
        let (version, create_revision) =
            (put.as_ref().map(|put| put.version), put.as_ref().map(|put| put.create_revision));
        let lease = put.as_ref().and_then(|put| put.lease);
        let value = put.map(|put| KeyBytes(put.value));
        WatchRow { revision, change, key, value, version, create_revision, lease, previous }
    }
}

pub struct WatchOperation;

impl Operation for WatchOperation {
    const CARD: OperationCard = OperationCard {
        name: "watch",
        summary: "Watch a key or a prefix, and return each change at once.",
        details: "Each change is returned once and in order, also if members restart or fail meanwhile: the watch then \
                  continues on another member. It ends with Ctrl-C, after `--limit` changes, or after `--duration`. If \
                  changes were compacted before they could be read, or if the endpoints lead to another cluster, it ends \
                  with an error. The error names the revision from which a new watch misses nothing.",
        search: &["etcdctl", "follow", "tail", "events", "changes", "subscribe"],
        examples: &[
            example!("Watch a key", key = "/config/limit"),
            example!("Watch all keys with a prefix, from a revision on", prefix = "/config/", revision = 123_456),
            example!("Wait for the next change of a key", key = "/config/limit", limit = 1),
        ],
        ..READS
    };
    type Args = Args;
    type Report = RowStream<WatchRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<RowStream<WatchRow>> {
        let limits = WatchLimits {
            changes: check_limit(args.limit)?.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX)),
            duration: args.duration.map(|duration| duration.to_duration()),
            outage: args.wait.to_duration(),
        };
        let (query, given) = (build_query(&args)?, check_first_revision(args.revision)?);
        let revision = resolve_revision(ctx, args.revision, args.at).await?;
        let revision = given.or(revision.map(|reached| Revision(reached + 1)));
        let cluster = Arc::clone(ctx.require_cluster()?);
        ctx.stream_live_rows(move |pages| async move {
            ChangeReader::open(cluster, query, revision, limits, pages).await?.read_all().await
        })
        .await
    }
}

fn check_first_revision(revision: Option<i64>) -> Result<Option<Revision>> {
    match revision {
        Some(revision) if revision < 1 => {
            let help = "omit it to watch from now on";
            Err(BadArgument::invalid("revision", "must be 1 or more", help).into())
        }
        revision => Ok(revision.map(Revision)),
    }
}

fn build_query(args: &Args) -> Result<WatchQuery> {
    let previous = args.previous;
    match (args.key.clone(), &args.prefix) {
        (Some(key), None) => Ok(WatchQuery { key: check_key(key)?, end: Vec::new(), previous }),
        (None, Some(KeyBytes(prefix))) => {
            // The smallest possible key, because etcd has no empty key.
            let key = if prefix.is_empty() { vec![0] } else { prefix.clone() };
            Ok(WatchQuery { key, end: prefix_end(prefix), previous })
        }
        (None, None) => {
            let help = "pass a key, or `--prefix`; an empty prefix means all keys";
            Err(BadArgument::invalid("key", "is missing", help).into())
        }
        (Some(_), Some(_)) => {
            Err(BadArgument::invalid("prefix", "is combined with a key", "pass either a key or `--prefix`").into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::from_record;
    use crate::tests::summarize_errors;
    use crate::value::{Record, Value};

    fn query(key: Option<&str>, prefix: Option<&str>) -> Result<WatchQuery> {
        let mut given: Record = [("previous", Value::Bool(false)), ("wait", Value::from("1min"))].into_iter().collect();
        for (name, text) in [("key", key), ("prefix", prefix)] {
            given.insert(name, text.map_or(Value::Null, Value::from));
        }
        for name in ["revision", "at", "limit", "duration"] {
            given.insert(name, Value::Null);
        }
        build_query(&from_record(given)?)
    }

    #[test]
    fn key_or_prefix_selects_the_keys() {
        let range = |query: WatchQuery| (query.key, query.end);
        assert_eq!(range(query(Some("/a"), None).unwrap()), (b"/a".to_vec(), vec![]));
        assert_eq!(range(query(None, Some("/a/")).unwrap()), (b"/a/".to_vec(), b"/a0".to_vec()));
        assert_eq!(range(query(None, Some("")).unwrap()), (vec![0], vec![0]));
        let errors = [
            query(None, None).unwrap_err(),
            query(Some("a"), Some("a")).unwrap_err(),
            query(Some(""), None).unwrap_err(),
            check_first_revision(Some(0)).unwrap_err(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @r"
        invalid_argument (key):
          help: `--prefix`
        invalid_argument (prefix):
          help: `--prefix`
        invalid_argument (key):
          help: `keys`
        invalid_argument (revision): 1
          help:
        ");
    }
}
