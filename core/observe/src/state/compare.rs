//! Compares the data of all members, pair by pair: serving members by their hashes, and the others by the copies of their databases.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Instant;

use etcdsh_base::codes;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::id::Revision;
use etcdsh_client::rpc::{RangeQuery, ReadConsistency};
use etcdsh_host::DiskCopy;
use etcdsh_storage::format::hashkv::compute_hashkv;
use etcdsh_storage::format::history_digest::{HistoryDigest, HistoryMatch};
use etcdsh_storage::format::mvcc::for_each_row;

use super::data_copy::DatabaseFacts;
use super::evidence::{ClusterEvidence, MemberEvidence};
use super::gather::{EvidenceDepth, GatheredEvidence};
use super::read_copy::has_unlogged_put;
use crate::call::context::CallContext;
use crate::file_source::read_file;
use crate::hash::keys::{KeyFallback, compare_data, compare_file_keys, has_cached_hash};
use crate::hash::{DataConsistency, HASH_TIMEOUT, HashRow, compare_members};

async fn hash_file(ctx: &CallContext<'_>, path: &Path, revision: Revision, compacted: Option<Revision>) -> Option<u32> {
    let compacted = compacted.map(|compacted| compacted.0);
    read_file(ctx, "file", path, move |image| compute_hashkv(image, Some(revision.0), compacted))
        .await
        .ok()
        .map(|it| it.hash)
}

/// Returns whether two databases have the same data at the newest revision that both have; none if that cannot be told.
pub async fn compare_files(ctx: &CallContext<'_>, mut both: [(&Path, &DatabaseFacts); 2]) -> Option<bool> {
    both.sort_by_key(|(_, facts)| facts.revision);
    let [(older, old), (newer, new)] = both;
    let compacted = old.compacted.max(new.compacted);
    if compacted <= Some(old.revision) {
        let first = hash_file(ctx, older, old.revision, compacted).await?;
        return Some(first == hash_file(ctx, newer, old.revision, compacted).await?);
    }
    let digest = read_file(ctx, "file", older, HistoryDigest::read).await.ok()?;
    match read_file(ctx, "file", newer, move |image| digest.compare_with(image)).await.ok()? {
        HistoryMatch::Differs => Some(false),
        HistoryMatch::SameRows => Some(true),
        _ => None,
    }
}

/// Compares a database with a serving member.
pub async fn compare_with_serving(
    ctx: &CallContext<'_>,
    (path, facts): (&Path, &DatabaseFacts),
    member: &MemberEvidence,
) -> Option<bool> {
    let view = member.view.as_ref()?;
    let revision = facts.revision.min(view.known_status()?.revision);
    let cluster = ctx.require_cluster().ok()?;
    let node = cluster.node(view.endpoint.as_ref()?).ok()?;
    if has_cached_hash(cluster, view, Some(revision)).await {
        return Box::pin(compare_file_keys(ctx, path, node, revision)).await;
    }
    let live = node.hash_store(revision, Instant::now() + HASH_TIMEOUT).await.ok()?;
    if live.compact_revision >= Some(revision)
        || live.compact_revision < facts.compacted
        || live.member_id != view.member.id
    {
        return None;
    }
    Some(hash_file(ctx, path, revision, live.compact_revision).await? == live.hash)
}

/// Compares the members that are serving with each other. Also returns true if the same entries have led them to different revisions,
/// and no majority of them agrees.
async fn compare_serving(
    ctx: &CallContext<'_>,
    evidence: &ClusterEvidence,
    depth: EvidenceDepth,
) -> Result<(BTreeMap<(usize, usize), bool>, bool)> {
    let (mut found, mut has_other_revisions) = (BTreeMap::new(), false);
    let serving = || evidence.members.iter().enumerate().filter(|(_, member)| member.is_serving);
    let mut view = evidence.view.clone();
    let is_serving = |id| serving().any(|(_, it)| it.view.as_ref().is_some_and(|view| view.member.id == id));
    view.members.iter_mut().filter(|it| !is_serving(it.member.id)).for_each(|it| it.status = None);
    if serving().count() < 2 {
        return Ok((found, false));
    }
    let cluster = ctx.require_cluster()?;
    let report = match depth {
        EvidenceDepth::Quick => compare_members(ctx, cluster, &view, None, HASH_TIMEOUT).await,
        EvidenceDepth::Full => Box::pin(compare_data(ctx, cluster, &view, HASH_TIMEOUT, KeyFallback::IfUnproven)).await,
    };
    let Ok(report) = report else { return Ok((found, false)) };
    let find_row = |member: &MemberEvidence| {
        let id = member.view.as_ref()?.member.id;
        report.members.iter().find(|row| row.member_id == Some(id))
    };
    let is_voter = |at: usize| evidence.members.get(at).is_some_and(MemberEvidence::is_voter);
    let rows: Vec<_> = serving().filter_map(|(at, member)| Some((at, find_row(member)?))).collect();
    for ((a, first), (b, second)) in rows.iter().flat_map(|one| rows.iter().map(move |other| (one, other))) {
        let is_minority =
            [first, second].map(|row| row.name.as_ref().is_some_and(|name| report.minority.contains(name)));
        let has_lost = |row: &HashRow, other: &HashRow| other.hash.is_some() && row.lacks_revision();
        let is_same = match first.hash.zip(second.hash).filter(|_| first.comparable && second.comparable) {
            _ if report.has_equal_keys() => (is_voter(*a) && is_voter(*b)).then_some(true),
            _ if report.keys.is_some() => {
                first.name.as_ref().zip(second.name.as_ref()).and_then(|(one, other)| report.has_same_keys(one, other))
            }
            _ if is_minority == [true, false] || is_minority == [false, true] => Some(false),
            _ if has_lost(first, second) || has_lost(second, first) => {
                has_other_revisions = true;
                Some(false)
            }
            Some((one, other)) if one == other => Some(true),
            Some(_) if report.verdict == DataConsistency::Divergent => Some(false),
            _ => None,
        };
        found.extend(is_same.filter(|_| a < b).map(|is_same| ((*a, *b), is_same)));
    }
    Ok((found, has_other_revisions))
}

/// Compares all members of the cluster that hold data. `files` has the copies of their databases.
pub(super) async fn compare_all(
    ctx: &CallContext<'_>,
    evidence: &ClusterEvidence,
    files: &[Option<PathBuf>],
    depth: EvidenceDepth,
) -> Result<BTreeMap<(usize, usize), bool>> {
    let (mut found, has_other_revisions) = compare_serving(ctx, evidence, depth).await?;
    // These may be two histories, between which the disks of stopped members must not decide.
    if has_other_revisions {
        return Ok(found);
    }
    let find_facts = |member: &'_ MemberEvidence| {
        let copy = member
            .copy()
            .filter(|it| !it.holds_nothing() && member.find_other_cluster(evidence.view.cluster_id).is_none());
        copy?.database.clone().ok()
    };
    let all = evidence.members.iter().zip(files).enumerate();
    let all: Vec<_> = all.filter_map(|(at, (member, file))| Some((at, member, file, find_facts(member)?))).collect();
    for (a, one, file, facts) in &all {
        let Some(own) = file.as_deref().map(|path| (path, facts)) else { continue };
        for (b, member, file, other) in &all {
            // Hashing blocks the writes of a member, so one stands for those with the same data.
            let like = all
                .iter()
                .filter(|(at, it, ..)| it.is_serving && member.is_serving && found.get(&(*at, *b)) == Some(&true));
            let known = like.filter_map(|(at, ..)| found.get(&(*a.min(at), *a.max(at)))).next().copied();
            // A hash at the lower revision would not show that. The logs of two quorums are known to differ, and are compared later.
            let is_impossible = !(one.has_own_quorum || member.has_own_quorum)
                && (facts.has_more_from_fewer_entries(other) || other.has_more_from_fewer_entries(facts));
            let is_same = match file {
                Some(_) if is_impossible => Some(false),
                Some(path) if a < b => compare_files(ctx, [own, (path, other)]).await,
                None if known.is_none() => compare_with_serving(ctx, own, member).await,
                _ => known,
            };
            found.extend(is_same.map(|is_same| ((*a.min(b), *a.max(b)), is_same)));
        }
    }
    ctx.check_cancelled().map(|()| found)
}

/// Finds a voter that served before the comparison, and no longer responds.
///
/// # Errors
/// The user may not request hashes, so nothing was compared.
pub(super) async fn find_failed_voter(gathered: &GatheredEvidence) -> Result<Option<(String, Error)>> {
    let (cluster, members) = (&gathered.cluster, gathered.evidence.members.iter());
    let serving = members.filter(|it| it.is_serving && it.is_voter());
    for (name, endpoint) in serving.filter_map(|it| Some((&it.name, it.view.as_ref()?.endpoint.as_ref()?))) {
        // etcd checks the role, and then refuses this revision without reading its database.
        match cluster.node(endpoint)?.hash_store(Revision(i64::MAX), cluster.call_deadline()).await {
            Err(error) if error.code() == codes::PERMISSION_DENIED => {
                return Err(error.with_help("a recovery compares the members' hashes, which requires the root role"));
            }
            Err(error) if error.is_retryable() => {
                return Ok(Some((name.clone(), error)));
            }
            _ => {}
        }
    }
    Ok(None)
}

/// The number of keys of a serving member that are compared with a disk.
const SAMPLED_KEYS: i64 = 10_000;

/// Returns whether a serving member has keys that a database lacks, although they were created before its revision. Unlike a hash, that
/// outlasts a compaction, and tells another history from a changed value. A single such key may be a changed name.
async fn has_other_keys(
    ctx: &CallContext<'_>,
    (path, last): (&Path, Revision),
    member: &MemberEvidence,
) -> Option<bool> {
    let (cluster, consistency) = (ctx.require_cluster().ok()?, ReadConsistency::Serializable);
    let query = RangeQuery {
        key: vec![0],
        end: vec![0],
        revision: 0,
        limit: SAMPLED_KEYS,
        keys_only: true,
        count_only: false,
        consistency,
    };
    let node = cluster.node(member.view.as_ref()?.endpoint.as_ref()?).ok()?;
    let live = node.read_range(&query, cluster.call_deadline()).await.ok()?.items.into_iter();
    let mut lacking: BTreeSet<_> =
        live.filter(|it| it.create_revision <= last).map(|it| (it.create_revision.0, it.key)).collect();
    let (older, revisions) = (lacking.len(), lacking.iter().map(|(created, _)| *created).collect::<BTreeSet<_>>());
    let count_lacking = move |image: &etcdsh_storage::format::bolt::BoltFile| {
        for_each_row(image, None, |_, _, pair| {
            if revisions.contains(&pair.created) {
                lacking.remove(&(pair.created, pair.key.to_vec()));
            }
            !lacking.is_empty()
        })?;
        Ok(lacking.len())
    };
    let lacking = read_file(ctx, "file", path, count_lacking).await.ok()?;
    Some(lacking > 1 || lacking == 1 && older == 1)
}

/// Marks the disks that have another history than the quorum. Members that have lost their data can form one with the same IDs.
pub(super) async fn mark_other_histories(
    ctx: &CallContext<'_>,
    evidence: &mut ClusterEvidence,
    files: &[Option<PathBuf>],
) {
    let serving = evidence.members.iter().enumerate().find(|(_, member)| member.is_serving && member.is_voter());
    let Some((own, serving)) = serving.map(|(at, member)| (at, member.clone())) else { return };
    let revision = evidence.view.newest_revision().filter(|revision| revision.0 > 0);
    for (at, file) in files.iter().enumerate().filter_map(|(at, file)| Some((at, file.as_deref()?))) {
        let (is_same, cluster) = (evidence.is_same(own, at) == Some(true), evidence.view.cluster_id);
        let member = evidence.members.get_mut(at).filter(|it| !is_same && it.find_other_cluster(cluster).is_none());
        if let Some(MemberEvidence { disk: Ok(Some(copy)), .. }) = member
            && let Ok(database) = &copy.database
        {
            // An entry adds at most one revision, so only a restore can have raised it that far above that of the quorum.
            let is_raised = revision.is_some_and(|own| database.revision.0 - own.0 > database.applied.cast_signed());
            copy.is_other_history =
                is_raised || has_other_keys(ctx, (file, database.revision), &serving).await == Some(true);
        }
    }
}

/// Drops the end of each log that a later leader has replaced, where only a database shows that. Those of etcd 3.4 have no term, so the
/// writes of a deposed leader would pass for theirs.
pub(super) async fn drop_replaced_entries(ctx: &CallContext<'_>, evidence: &mut ClusterEvidence, files: &[DiskCopy]) {
    let pairs = (0..files.len()).flat_map(|log| (0..files.len()).map(move |database| (log, database)));
    for (log, database) in pairs.filter(|(log, database)| log != database) {
        let read = |at: usize| {
            let member =
                evidence.members.get(at).filter(|it| it.find_other_cluster(evidence.view.cluster_id).is_none())?;
            Some((member.copy()?, files.get(at)?))
        };
        let Some(((own, own_files), (other, other_files))) = read(log).zip(read(database)) else { continue };
        let committed = own.committed();
        if let (Some(lone), None) = (other.find_lone_database(), own.find_lone_database())
            && lone.term.is_none()
            && (committed + 1..=own.log.last_index()).contains(&lone.applied)
            && evidence.is_same(log, database) != Some(false)
            && let Some((path, wal)) = other_files.database.as_deref().zip(own_files.wal.as_deref())
            && let is_replaced = has_unlogged_put(ctx, path, (wal, own)).await
            && let Some(MemberEvidence { disk, .. }) = evidence.members.get_mut(log)
        {
            match (is_replaced, disk) {
                (Ok(true), Ok(Some(copy))) => copy.log.truncate(committed),
                (Err(error), disk) => *disk = Err(error.to_single_line()),
                _ => {}
            }
        }
    }
}
