//! Comparison of the members' data key by key. The voters are read concurrently and in the order of their keys, so only
//! one page of each is in memory. The reads are serializable, which etcd also serves without a quorum and during a
//! CORRUPT alarm.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256, digest};
use etcdsh_base::concurrent::{join_all, try_join_all};
use etcdsh_base::error::{Error, ErrorInfo, Result};
use etcdsh_base::file::to_hex;
use etcdsh_base::id::Revision;
use etcdsh_base::units::KeyBytes;
use etcdsh_base::wait::await_response;
use etcdsh_base::{codes, record};
use etcdsh_client::rpc::{Cluster, KeySink, KeyValue, RangeQuery, ReadConsistency, read_member_keys};
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::view::{self, KeyQuery};
use futures_util::future::try_join;
use itertools::Itertools;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::hasher::{HashSkipped, MemberHasher, NeededMember};
use super::{
    DataConsistency, HashReport, HashRow, compare_members, connect_to, describe_compacted_store, describe_difference,
};
use crate::call::context::CallContext;
use crate::file_source::read_file;
use crate::keys::KeySelection;
use crate::view::{ClusterView, MemberView};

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

/// Adds the keys that differ to a report. They are read at the given revision, or at the newest that all responding
/// voters have.
///
/// # Errors
/// A voter that responded does not serve the read.
pub async fn compare_keys(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    revision: Option<Revision>,
    report: HashReport,
) -> Result<HashReport> {
    let mut responding = Vec::new();
    let mut revisions = Vec::new();
    for voter in view.voters() {
        if let Some(endpoint) = &voter.endpoint
            && let Some(status) = voter.known_status()
        {
            responding.push((voter.member.display_name(), endpoint));
            revisions.push(status.revision);
        }
    }

    let common = revisions.into_iter().min();
    let revision = if responding.len() > 1 { revision.or(common) } else { None };
    let Some(revision) = revision else {
        let reason = format!("{}; no keys were compared, because fewer than two voters respond", report.reason);
        return Ok(HashReport { reason, ..report });
    };

    // Each read feeds a cursor through a channel for one page, so no member gets far ahead of the comparison.
    let mut reads = Vec::new();
    let mut cursors = Vec::new();
    for (member, endpoint) in responding {
        let node = cluster.node(endpoint)?;
        let (sender, pages) = channel(1);
        cursors.push(KeyCursor { member: member.clone(), pages, page: Vec::new().into_iter().peekable() });
        reads.push(async move {
            let read = read_member_keys(cluster, node, query_all_keys(revision), &mut PageSender(sender)).await;
            read.map_err(|source| Error::from(KeysUnreadable { member, revision, source }))
        });
    }

    let members = cursors.iter().map(|cursor| cursor.member.as_str()).join(", ");
    let compared = try_join(try_join_all(reads), async { Ok(merge_keys(&mut cursors).await) });
    let (_, keys) = await_response(ctx, "all keys are compared", "each member sends all its keys", compared).await?;

    // Each key that differs has one row for each member.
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

fn query_all_keys(revision: Revision) -> RangeQuery {
    RangeQuery {
        key: vec![0],
        end: vec![0],
        revision: revision.0,
        limit: 0,
        keys_only: false,
        count_only: false,
        consistency: ReadConsistency::Serializable,
    }
}

/// Returns whether a database and a member have the same keys and values at a revision.
///
/// # Errors
/// One of them cannot be read there.
pub(crate) async fn compare_file_keys(
    ctx: &CallContext<'_>,
    path: &Path,
    member: &MemberView,
    revision: Revision,
) -> Result<bool> {
    let cluster = ctx.require_cluster()?;
    let mut live = KeysDigest::new();
    read_member_keys(cluster, connect_to(cluster, member)?, query_all_keys(revision), &mut live).await?;

    let digest_file = move |image: &BoltFile| {
        let mut stored = KeysDigest::new();
        view::read_keys(image, KeyQuery { revision: Some(revision.0), ..KeyQuery::default() }, |page| {
            for item in &page {
                stored.add_key(&item.key, item.modified, item.value.as_deref().unwrap_or_default());
            }
            true
        })?;
        Ok(stored)
    };
    let stored = read_file(ctx, "file", path, digest_file).await?;
    Ok(stored.0.finish().as_ref() == live.0.finish().as_ref())
}

/// The SHA-256 of keys in their order, with their revisions and values.
struct KeysDigest(Context);

impl KeysDigest {
    fn new() -> Self {
        KeysDigest(Context::new(&SHA256))
    }

    fn add_key(&mut self, key: &[u8], revision: i64, value: &[u8]) {
        for part in [&revision.to_le_bytes()[..], &key.len().to_le_bytes(), key, &value.len().to_le_bytes(), value] {
            self.0.update(part);
        }
    }
}

impl KeySink for KeysDigest {
    async fn accept_keys(&mut self, items: Vec<KeyValue>) -> Result<()> {
        for item in &items {
            self.add_key(&item.key, item.mod_revision.0, &item.value);
        }
        Ok(())
    }
}

/// The cases in which all keys are read, because the hashes prove nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyFallback {
    /// The hashes may be from an earlier compaction.
    IfCached,
    /// The hashes may be cached, or cannot be compared. A repair must not take that for agreement.
    IfUnproven,
}

/// Compares the newest data of the responding voters by hash, and by their keys if necessary. The report has `keys`
/// only if they have decided: it is then empty if all are equal.
///
/// # Errors
/// All members refuse to hash.
pub async fn compare_data(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    timeout: Duration,
    fallback: KeyFallback,
    hasher: &MemberHasher,
) -> Result<HashReport> {
    let voters = || view.voters().filter(|voter| voter.known_status().is_some());
    let newest = voters().filter_map(MemberView::known_status).map(|status| status.revision).max();

    // This is asked first, because the hash of a later compaction is as good as a new one.
    let cached = join_all(voters().map(async |voter| has_cached_hash(cluster, voter, newest).await)).await;
    // The hash of a snapshot is never cached, so only members that are asked can need their keys compared.
    let are_asked = match voters().next() {
        Some(voter) => hasher.may_ask(cluster, view, voter).await,
        None => false,
    };
    let report = compare_members(ctx, cluster, view, None, timeout, hasher).await?;

    let rows = || report.members.iter().filter(|row| voters().any(|voter| Some(voter.member.id) == row.member_id));
    let hashes: BTreeSet<_> = rows().map(|row| if row.comparable { row.hash } else { None }).collect();
    let is_cached = cached.contains(&true) && report.revision == newest;
    let is_unproven = report.verdict == DataConsistency::NotComparable && (hashes.len() > 1 || hashes.contains(&None));
    let needs_keys = match fallback {
        KeyFallback::IfCached => is_cached,
        KeyFallback::IfUnproven => is_cached || is_unproven,
    };
    let can_use_keys = are_asked && voters().count() >= 2 && !rows().any(|row| row.lacks_revision);
    if !needs_keys || !can_use_keys {
        return Ok(report);
    }
    Ok(Box::pin(decide_by_keys(ctx, cluster, view, report, is_cached, hasher)).await)
}

/// Like [`compare_keys`], but first reads one member at a time, so that a corrupt page on several of them cannot crash
/// a majority.
async fn compare_keys_in_turn(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    report: HashReport,
    hasher: &MemberHasher,
) -> Result<HashReport> {
    let common = view.voters().filter_map(MemberView::known_status).map(|status| status.revision).min();
    let revision = match common {
        Some(revision) if hasher.needed != NeededMember::Ask => revision,
        _ => return compare_keys(ctx, cluster, view, None, report).await,
    };

    let mut digests = BTreeSet::new();
    for voter in view.voters() {
        let Some(endpoint) = voter.known_status().and(voter.endpoint.as_ref()) else { continue };
        if !hasher.may_ask(cluster, view, voter).await {
            return Err(HashSkipped::QuorumNeedsMember.into());
        }
        let mut digest = KeysDigest::new();
        let read = read_member_keys(cluster, cluster.node(endpoint)?, query_all_keys(revision), &mut digest).await;
        read.map_err(|source| KeysUnreadable { member: voter.member.display_name(), revision, source })?;
        digests.insert(digest.0.finish().as_ref().to_vec());
    }

    if digests.len() == 1 {
        return Ok(HashReport { keys: Some(Vec::new()), ..report });
    }
    compare_keys(ctx, cluster, view, None, report).await
}

/// Returns true if a member is compacted up to a revision. For that revision, etcd 3.5 and later repeat the hash that
/// they computed during the compaction, whatever has happened to the database since (HashByRev in etcd's mvcc/hash.go).
pub(crate) async fn has_cached_hash(cluster: &Arc<Cluster>, member: &MemberView, revision: Option<Revision>) -> bool {
    let Some(endpoint) = &member.endpoint else { return false };
    let Some(revision) = revision.filter(|revision| revision.0 > 1) else { return false };

    let before = RangeQuery {
        consistency: ReadConsistency::Serializable,
        ..KeySelection::Key(KeyBytes(vec![0])).to_query(Revision(revision.0 - 1), true)
    };
    let Ok(node) = cluster.node(endpoint) else { return false };
    node.read_range(&before, cluster.call_deadline()).await.is_err_and(|error| error.code() == codes::COMPACTED)
}

/// Changes a report whose hashes prove nothing according to the keys.
async fn decide_by_keys(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    report: HashReport,
    is_cached: bool,
    hasher: &MemberHasher,
) -> HashReport {
    let reason = "the hashes cannot show a difference".to_owned();
    let undecided = HashReport { verdict: DataConsistency::NotComparable, reason, ..report.clone() };

    match compare_keys_in_turn(ctx, cluster, view, undecided, hasher).await {
        Ok(by_keys) if by_keys.verdict == DataConsistency::Divergent => add_minority(view, by_keys),
        // Neither equal keys nor a failed read refute different hashes.
        _ if report.verdict == DataConsistency::Divergent => report,
        Ok(by_keys) => {
            let reason = format!("{}; the current keys and values are equal", report.reason);
            HashReport { reason, keys: by_keys.keys, ..report }
        }
        // The cluster was written to and compacted meanwhile.
        Err(error) if error.code() == codes::COMPACTED && report.verdict == DataConsistency::Consistent => report,
        Err(error) => {
            ctx.warn(format!("the members are not shown to have the same data: {}", error.to_single_line()));
            let discount = |row: &HashRow| HashRow { comparable: row.comparable && !is_cached, ..row.clone() };
            let members = report.members.iter().map(discount).collect();
            let reason = match report.verdict {
                DataConsistency::Consistent => describe_compacted_store(report.revision),
                _ => report.reason,
            };
            HashReport { verdict: DataConsistency::NotComparable, reason, members, ..report }
        }
    }
}

/// Names the voters whose keys differ from those of a majority, if there is one.
fn add_minority(view: &ClusterView, by_keys: HashReport) -> HashReport {
    let voters = view.voters().filter(|voter| voter.known_status().is_some());
    let names: Vec<_> = voters.map(|voter| voter.member.display_name()).collect();
    let (majority, minority): (Vec<_>, Vec<_>) = names.iter().cloned().partition(|one| {
        names.iter().filter(|other| by_keys.has_same_keys(one, other) == Some(true)).count() >= view.quorum_size()
    });
    if majority.is_empty() {
        return HashReport { minority: Vec::new(), ..by_keys };
    }

    let difference = describe_difference(&majority.join(", "), &minority.join(", "), true);
    HashReport { minority, reason: format!("{difference}; {}", by_keys.reason), ..by_keys }
}

impl HashReport {
    /// Returns true if the keys of the responding voters were compared, and none differs.
    pub fn has_equal_keys(&self) -> bool {
        self.keys.as_ref().is_some_and(Vec::is_empty)
    }

    /// Returns whether two members agree on all keys that differ; none if one of them is not among those rows.
    pub(crate) fn has_same_keys(&self, one: &str, other: &str) -> Option<bool> {
        let [own, others] = [one, other].map(|name| {
            let rows = self.keys.iter().flatten().filter(|row| row.member == name);
            rows.map(|row| (row.mod_revision, &row.value_hash)).collect::<Vec<_>>()
        });
        if own.is_empty() || others.is_empty() { None } else { Some(own == others) }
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
