//! Breakdown of the database space into current values, older revisions that a compaction removes, and free pages.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::change::actions::check_space::suggest_remedy;
use crate::change::view::ClusterView;
use crate::context::CallContext;
use crate::error::{CallInterrupted, Result};
use crate::format::prefix::KeyGrouping;
use crate::rpc::{KeyValue, Node, RangeQuery, ReadConsistency};
use crate::units::{ByteSize, printable_text};

/// Target size of a page of keys and values. The server builds each page in memory.
const PAGE_BYTES: usize = 4 << 20;
/// Number of keys in the first page, because their size is not known yet.
const FIRST_LIMIT: i64 = 4;
/// Minimum size of a row without its key and value: page element (16), revision (17), and tags, lengths and numbers of the record
/// (15; bbolt `internal/common/page.go`, etcd `server/storage/mvcc/revision.go`, `api/mvccpb/kv.proto`).
const ROW_OVERHEAD: usize = 48;
/// Limit for the size of all reads, to spare a cluster that is in trouble.
const MAX_READ_BYTES: usize = 256 << 20;
/// Time limit for all reads.
const MAX_READ_TIME: Duration = Duration::from_secs(20);

/// Breakdown of the space in the largest database.
pub(crate) struct SpaceBreakdown {
    /// Description for the user.
    pub(crate) description: String,
    /// Minimum size of the current values in a database, if all keys were read.
    pub(crate) current_size: Option<i64>,
    /// Remedy if the current values alone fill the quota.
    pub(crate) remedy: String,
}

/// Size of the keys that were read.
#[derive(Default)]
struct KeyScan {
    live: usize,
    keys: u64,
    prefixes: BTreeMap<String, usize>,
    whole: bool,
    failed: Option<String>,
}

/// Analyzes the space of the largest database, from the status of its member and a limited read of the current keys. Read errors do not
/// stop the recovery.
///
/// # Errors
/// Ctrl-C was pressed.
pub(crate) async fn analyze_space(ctx: &CallContext<'_>, view: &ClusterView) -> Result<Option<SpaceBreakdown>> {
    let serving = view.members.iter().filter(|m| m.is_serving() && !m.member.is_learner);
    let Some(member) = serving.max_by_key(|m| m.known_status().map(|status| status.db_size)) else { return Ok(None) };
    let (Some(status), Some(endpoint)) = (member.known_status(), &member.endpoint) else { return Ok(None) };
    let read = scan_keys(ctx, &*ctx.require_cluster()?.node(endpoint)?).await?;
    Ok(Some(describe_space(read, status.db_size, status.db_in_use, &member.member.display_name())))
}

fn describe_space(read: KeyScan, size: i64, used: i64, label: &str) -> SpaceBreakdown {
    let free = ByteSize((size - used).max(0));
    let most = read.prefixes.iter().max_by_key(|(_, size)| **size).filter(|(prefix, _)| !prefix.is_empty());
    let remedy = suggest_remedy(most.map(|(prefix, size)| (prefix.as_str(), to_bytes(*size))));
    let most = most.map(|(prefix, size)| format!(", most of it with the prefix {prefix:?} ({})", to_bytes(*size)));
    let stored =
        read.live.saturating_add(ROW_OVERHEAD.saturating_mul(usize::try_from(read.keys).unwrap_or(usize::MAX)));
    let (part, rest) = match read.failed {
        _ if read.whole => ("All", "The rest is older revisions".to_owned()),
        Some(error) => ("The first", format!("The other keys could not be read: {error}")),
        None => ("The first", "The other keys were not read".to_owned()),
    };
    let description = format!(
        "{label} has a database of {}, and {free} of it are free. {part} {} keys take at least {}, including {} of data{}. {rest}",
        ByteSize(size),
        read.keys,
        to_bytes(stored),
        to_bytes(read.live),
        most.unwrap_or_default(),
    );
    SpaceBreakdown { description, current_size: read.whole.then(|| i64::try_from(stored).unwrap_or(i64::MAX)), remedy }
}

async fn scan_keys(ctx: &CallContext<'_>, node: &Node) -> Result<KeyScan> {
    let (mut read, mut from, mut limit) = (KeyScan::default(), vec![0], FIRST_LIMIT);
    let end = Instant::now() + MAX_READ_TIME;
    while read.live < MAX_READ_BYTES && Instant::now() < end {
        let query = RangeQuery {
            key: from.clone(),
            end: vec![0],
            revision: 0,
            limit,
            keys_only: false,
            count_only: false,
            // A serializable read loads only this member, and the result need not be exact.
            consistency: ReadConsistency::Serializable,
        };
        let page = match ctx.run_cancellable(node.read_range(&query, ctx.require_cluster()?.call_deadline())).await {
            Ok(page) => page,
            Err(error) if error.code() == CallInterrupted::CODE => return Err(error),
            Err(error) => {
                read.failed = Some(error.to_single_line());
                break;
            }
        };
        let mut page_size = 0;
        for item in &page.items {
            let size = item.key.len() + item.value.len();
            page_size += size;
            *read.prefixes.entry(prefix_of_key(item)).or_default() += size;
        }
        read.live += page_size;
        read.keys += u64::try_from(page.items.len()).unwrap_or_default();
        let Some(last) = page.items.last().filter(|_| page.more) else {
            read.whole = true;
            break;
        };
        from = [last.key.as_slice(), &[0]].concat();
        limit = next_limit(limit, page_size);
    }
    Ok(read)
}

/// Returns the number of keys for the next page. It fills the page if the keys keep their size. It grows at most fourfold, because they
/// may be larger.
fn next_limit(limit: i64, page_size: usize) -> i64 {
    let fitting = limit.saturating_mul(i64::try_from(PAGE_BYTES).unwrap_or(i64::MAX))
        / i64::try_from(page_size.max(1)).unwrap_or(i64::MAX);
    fitting.clamp(1, limit.saturating_mul(4)).min(1_000)
}

fn to_bytes(size: usize) -> ByteSize {
    ByteSize::new(u64::try_from(size).unwrap_or(u64::MAX))
}

/// Returns the prefix of a key: its first two parts between slashes, or else the part before the last slash.
fn prefix_of_key(item: &KeyValue) -> String {
    printable_text(KeyGrouping::default().prefix_of(&item.key)).map_or_else(|| "(binary)".to_owned(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::{KeyScan, describe_space, next_limit};

    #[test]
    fn row_overhead_counts_as_used_space() {
        let read = |whole| KeyScan { live: 4_700_000, keys: 290_306, whole, ..KeyScan::default() };
        let (all, part) = (
            describe_space(read(true), 20_000_000, 19_500_000, "infra1"),
            describe_space(read(false), 20_000_000, 19_500_000, "infra1"),
        );
        assert_eq!((all.current_size, part.current_size), (Some(4_700_000 + 48 * 290_306), None));
        assert_ne!(all.description, part.description);
        for text in [all.description, part.description] {
            assert!(
                ["20.0 MB", "500.0 kB", "290306", "4.7 MB", "18.6 MB"].iter().all(|part| text.contains(part)),
                "{text}"
            );
        }
    }

    #[test]
    fn pages_grow_while_keys_are_small_and_shrink_at_once() {
        assert_eq!((next_limit(4, 100), next_limit(600, 6_000)), (16, 1_000));
        assert_eq!((next_limit(4, 6 << 20), next_limit(1_000, 1_000 << 20)), (2, 4));
        assert_eq!((next_limit(1, 64 << 20), next_limit(1_000, 0)), (1, 1_000));
    }
}
