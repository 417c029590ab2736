//! Comparison of the members' data key by key. The voters are read concurrently and in the order of their keys, so only one page of
//! each is in memory. The reads are serializable, which etcd also serves without a quorum and during a CORRUPT alarm.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use futures_util::future::{try_join, try_join_all};
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::{DataConsistency, HashReport};
use crate::context::CallContext;
use crate::error::{Error, ErrorInfo, Result};
use crate::file::to_hex;
use crate::id::Revision;
use crate::observe::view::ClusterView;
use crate::record;
use crate::rpc::{Cluster, KeySink, KeyValue, RangeQuery, ReadConsistency, read_member_keys};
use crate::units::KeyBytes;
use crate::wait::await_response;

record! {
    /// A key that differs between members, as one member has it.
    pub struct DifferingKey {
        /// Key.
        key: KeyBytes,
        /// Member name.
        member: String,
        /// True if the member does not have the key.
        missing: bool,
        /// Revision of the last change of the key; null if it is missing.
        mod_revision: Option<Revision>,
        /// First 16 hex digits of the SHA-256 of the value; null if the key is missing.
        value_hash: Option<String>,
    }
}

/// Adds the keys that differ to a report. They are read at the given revision, or at the newest that all responding voters have.
///
/// # Errors
/// A voter that responded does not serve the read.
pub(crate) async fn compare_keys(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    revision: Option<Revision>,
    report: HashReport,
) -> Result<HashReport> {
    let responding =
        view.voters().filter_map(|m| Some((m.member.display_name(), m.endpoint.as_ref()?, m.known_status()?)));
    let responding: Vec<_> = responding.collect();
    let common = responding.iter().map(|(.., status)| status.revision).min();
    let Some(revision) = revision.or(common).filter(|_| responding.len() > 1) else {
        let reason = format!("{}; no keys were compared, because fewer than two voters respond", report.reason);
        return Ok(HashReport { reason, ..report });
    };
    let (mut reads, mut cursors) = (Vec::new(), Vec::new());
    for (member, endpoint, _) in responding {
        let (node, (sender, pages)) = (cluster.node(endpoint)?, channel(1));
        cursors.push(KeyCursor { member: member.clone(), pages, page: Vec::new().into_iter().peekable() });
        let query = RangeQuery {
            key: vec![0],
            end: vec![0],
            revision: revision.0,
            limit: 0,
            keys_only: false,
            count_only: false,
            consistency: ReadConsistency::Serializable,
        };
        reads.push(async move {
            let read = read_member_keys(cluster, node, query, &mut PageSender(sender)).await;
            read.map_err(|source| Error::from(KeysUnreadable { member, revision, source }))
        });
    }
    let members = cursors.iter().map(|cursor| cursor.member.as_str()).collect::<Vec<_>>().join(", ");
    let compared = try_join(try_join_all(reads), async { Ok(merge_keys(&mut cursors).await) });
    let (_, keys) = await_response(ctx, "all keys are compared", "each member sends all its keys", compared).await?;
    let count = keys.len() / cursors.len();
    Ok(HashReport {
        verdict: if count > 0 { DataConsistency::Divergent } else { report.verdict },
        reason: match (count, report.verdict) {
            (0, DataConsistency::Divergent) => format!(
                "{}; at revision {revision}, {members} have the same keys and values, so the difference is in older or newer \
                 revisions, or in leases",
                report.reason
            ),
            _ => format!("{}; keys that differ between {members} at revision {revision}: {count}", report.reason),
        },
        keys: Some(keys),
        ..report
    })
}

/// Compares the keys if the hashes of the responding voters say nothing, as after a compaction to the newest revision. A repair must not
/// take that for agreement. The report changes only if keys differ.
pub(crate) async fn decide_by_keys(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    report: HashReport,
) -> HashReport {
    let voters = || view.voters().filter(|voter| voter.known_status().is_some());
    let rows = report.members.iter().filter(|row| voters().any(|voter| Some(voter.member.id) == row.member_id));
    let hashes: BTreeSet<_> = rows.map(|row| row.hash.filter(|_| row.comparable)).collect();
    if report.verdict != DataConsistency::NotComparable || hashes.len() == 1 && !hashes.contains(&None) {
        return report;
    }
    let unexplained = HashReport { reason: "the hashes cannot be compared".to_owned(), ..report.clone() };
    match compare_keys(ctx, cluster, view, None, unexplained).await {
        Ok(by_keys) if by_keys.verdict == DataConsistency::Divergent => {
            let names: Vec<_> = voters().map(|voter| voter.member.display_name()).collect();
            let (majority, minority): (Vec<_>, _) = names.iter().cloned().partition(|one| {
                names.iter().filter(|other| by_keys.has_same_keys(one, other) == Some(true)).count()
                    >= view.quorum_size()
            });
            HashReport { minority: if majority.is_empty() { Vec::new() } else { minority }, ..by_keys }
        }
        Ok(_) => report,
        Err(error) => {
            ctx.warn(format!("the members are not shown to have the same data: {}", error.to_single_line()));
            report
        }
    }
}

impl HashReport {
    /// Returns whether two members agree on all keys that differ; none if one of them is not among those rows.
    pub(crate) fn has_same_keys(&self, one: &str, other: &str) -> Option<bool> {
        let [own, others] = [one, other].map(|name| {
            let rows = self.keys.iter().flatten().filter(|row| row.member == name);
            rows.map(|row| (row.mod_revision, &row.value_hash)).collect::<Vec<_>>()
        });
        (!own.is_empty() && !others.is_empty()).then(|| own == others)
    }
}

/// Advances through the keys of all members at once, and returns a row for each member where they differ.
async fn merge_keys(cursors: &mut [KeyCursor]) -> Vec<DifferingKey> {
    let mut rows = Vec::new();
    loop {
        for cursor in cursors.iter_mut() {
            while cursor.page.peek().is_none()
                && let Some(page) = cursor.pages.recv().await
            {
                cursor.page = page.into_iter().peekable();
            }
        }
        let Some(key) = cursors.iter_mut().filter_map(|cursor| Some(&cursor.page.peek()?.key)).min().cloned() else {
            return rows;
        };
        let items: Vec<_> = cursors.iter_mut().map(|cursor| cursor.page.next_if(|item| item.key == key)).collect();
        let mut contents = items.iter().map(|item| item.as_ref().map(|item| (item.mod_revision, &item.value)));
        let first = contents.next();
        if contents.all(|other| Some(other) == first) {
            continue;
        }
        rows.extend(cursors.iter().zip(items).map(|(cursor, item)| DifferingKey {
            key: KeyBytes(key.clone()),
            member: cursor.member.clone(),
            missing: item.is_none(),
            mod_revision: item.as_ref().map(|item| item.mod_revision),
            value_hash: item.map(|item| to_hex(digest(&SHA256, &item.value).as_ref()).chars().take(16).collect()),
        }));
    }
}

/// The keys of a member that were not compared yet.
struct KeyCursor {
    member: String,
    page: Peekable<std::vec::IntoIter<KeyValue>>,
    pages: Receiver<Vec<KeyValue>>,
}

struct PageSender(Sender<Vec<KeyValue>>);

impl KeySink for PageSender {
    async fn accept_keys(&mut self, items: Vec<KeyValue>) -> Result<()> {
        self.0.send(items).await.map_err(|_| Error::internal("the comparison ended before the read"))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot compare the keys, because {member} does not serve them at revision {revision}")]
#[info(code = source.code(), member, retryable = source.is_retryable())]
#[help(
    "to compare members that do not serve reads, stop them, and pass two of their data directories to `snapshot diff`"
)]
struct KeysUnreadable {
    member: String,
    revision: Revision,
    source: Error,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the cursor of a member from pages of keys, each with its revision.
    fn build_cursor(member: &str, all: &[&[(&str, i64)]]) -> KeyCursor {
        let (sender, pages) = channel(all.len());
        let build_item = |(key, revision): &(&str, i64)| KeyValue {
            key: key.as_bytes().to_vec(),
            value: Vec::new(),
            create_revision: Revision(1),
            mod_revision: Revision(*revision),
            version: 1,
            lease: None,
        };
        all.iter().for_each(|page| sender.try_send(page.iter().map(build_item).collect()).unwrap());
        KeyCursor { member: member.to_owned(), page: Vec::new().into_iter().peekable(), pages }
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn missing_and_changed_keys_are_found_across_pages() {
        let one = build_cursor("one", &[&[("a", 2), ("b", 3)], &[], &[("c", 4), ("d", 5)]]);
        let two = build_cursor("two", &[&[("b", 3)], &[("c", 9), ("d", 5), ("e", 6)]]);
        let rows = merge_keys(&mut [one, two]).await;
        let describe = |row: &DifferingKey| (char::from(row.key.0[0]), row.mod_revision.map(|revision| revision.0));
        let expected = [('a', Some(2)), ('a', None), ('c', Some(4)), ('c', Some(9)), ('e', None), ('e', Some(6))];
        assert_eq!(rows.iter().map(describe).collect::<Vec<_>>(), expected);
        assert!(rows.iter().all(|row| row.missing == row.value_hash.is_none()));
    }
}
