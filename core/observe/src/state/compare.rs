//! Compares the data of all members, pair by pair: serving members by their hashes, and the others by the copies of
//! their databases.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use etcdsh_base::codes;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::id::{MemberId, Revision};
use etcdsh_client::rpc::{RangeQuery, ReadConsistency};
use etcdsh_host::DiskCopy;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::history_digest::{HistoryDigest, HistoryMatch};
use etcdsh_storage::format::mvcc::for_each_row;
use futures_util::future::join;

use super::data_copy::DatabaseFacts;
use super::evidence::{ClusterEvidence, MemberEvidence};
use super::facts::DataProbes;
use super::gather::GatheredEvidence;
use super::read_copy::{has_unlogged_put, hash_checked_database};
use crate::call::context::CallContext;
use crate::file_source::read_file;
use crate::hash::keys::{KeyFallback, compare_data};
use crate::hash::{
    DataConsistency, HASH_TIMEOUT, HashReport, HashRow, MemberHasher, NeededMember, can_spare, compare_file,
    compare_members, hide_members,
};
use crate::view::{ClusterView, MemberView};

/// The number of keys of a serving member that are compared with a disk.
const SAMPLED_KEYS: u16 = 10_000;

/// Returns whether two databases have the same data at the newest revision that both have; none if that cannot be told.
pub async fn compare_files(ctx: &CallContext<'_>, mut both: [(&Path, &DatabaseFacts); 2]) -> Option<bool> {
    both.sort_by_key(|(_, facts)| facts.revision);
    let [(older, old), (newer, new)] = both;
    let compacted = old.compacted.max(new.compacted);
    if compacted <= Some(old.revision) {
        let first = hash_checked_database(ctx, older, old.revision, compacted);
        let second = hash_checked_database(ctx, newer, old.revision, compacted);
        // The hash of a compacted database needs memory for each key, so those are computed one at a time.
        let (first, second) = if compacted.is_some() { (first.await, second.await) } else { join(first, second).await };
        return Some(first.ok()?.hash == second.ok()?.hash);
    }

    let digest = read_file(ctx, "file", older, HistoryDigest::read).await.ok()?;
    match read_file(ctx, "file", newer, move |image| digest.compare_with(image)).await.ok()? {
        HistoryMatch::Differs => Some(false),
        HistoryMatch::SameRows => Some(true),
        _ => None,
    }
}

/// Compares a database with that of the member at a position, whether it serves or not.
pub async fn compare_with_member(
    ctx: &CallContext<'_>,
    database: (&Path, &DatabaseFacts),
    gathered: &GatheredEvidence,
    at: usize,
) -> Option<bool> {
    let prober = DataProber { ctx, hasher: &gathered.hasher, files: &gathered.files };
    prober.compare_with_member(database, &gathered.evidence, at).await
}

pub(super) struct DataProber<'p> {
    pub(super) ctx: &'p CallContext<'p>,
    pub(super) hasher: &'p MemberHasher,
    /// The copies of the hosts' disks, by their positions in the evidence.
    pub(super) files: &'p [DiskCopy],
}

impl DataProber<'_> {
    fn find_database(&self, at: usize) -> Option<&Path> {
        self.files.get(at)?.database.as_deref()
    }

    /// Compares all members of the cluster that hold data.
    pub(super) async fn compare_all(&self, evidence: &ClusterEvidence) -> Result<DataProbes> {
        let report = self.hash_serving(evidence).await;
        let mut probes = DataProbes { failure: self.describe_failure(evidence, &report), ..DataProbes::default() };
        let has_other_revisions =
            report.ok().flatten().is_some_and(|report| add_hashes(&mut probes, evidence, &report));
        // These may be two histories, between which the disks of stopped members must not decide.
        if !has_other_revisions {
            self.compare_disks(evidence, &mut probes).await;
        }

        for member in &evidence.members {
            if let Some(problem) = member.view.as_ref().and_then(|view| self.hasher.find_corruption(view.member.id)) {
                probes.corrupt.insert(member.name.clone(), problem);
            }
        }

        self.search_keys(evidence, &mut probes).await;
        self.ctx.check_cancelled()?;
        Ok(probes)
    }

    /// Compares each copied database with the leader, and with nothing else.
    pub(super) async fn compare_with_leader(&self, evidence: &ClusterEvidence) -> DataProbes {
        let mut probes = DataProbes::default();
        let Some((leader_at, leader)) = evidence.find_leader() else { return probes };

        for (at, member) in evidence.members.iter().enumerate() {
            if let Some(path) = self.find_database(at)
                && let Some(Ok(facts)) = member.copy().map(|copy| &copy.database)
                && let Some(is_same) = self.compare_with_member((path, facts), evidence, leader_at).await
            {
                probes.set_same(&member.name, &leader.name, is_same);
            }
        }
        probes
    }

    /// Compares the voters that serve. Returns none if there is only one.
    async fn hash_serving(&self, evidence: &ClusterEvidence) -> Result<Option<HashReport>> {
        let serving = list_serving_ids(evidence);
        if serving.len() < 2 {
            return Ok(None);
        }

        let view = hide_members(&evidence.view, |member| serving.contains(&member.member.id));
        let cluster = self.ctx.require_cluster()?;
        let limit = cluster.limits().at_least(HASH_TIMEOUT);
        // A check has no time to read all keys.
        if self.hasher.needed == NeededMember::Skip {
            return compare_members(self.ctx, cluster, &view, None, limit, self.hasher).await.map(Some);
        }
        Box::pin(compare_data(self.ctx, cluster, &view, limit, KeyFallback::IfUnproven, self.hasher)).await.map(Some)
    }

    /// Says why the voters that serve were not compared. A corrupt database is a result, and a check skips members on
    /// purpose.
    fn describe_failure(&self, evidence: &ClusterEvidence, report: &Result<Option<HashReport>>) -> Option<String> {
        if self.hasher.needed == NeededMember::Skip {
            return None;
        }

        let mut required = list_serving_ids(evidence);
        required.retain(|id| self.hasher.find_corruption(*id).is_none());
        match report {
            Ok(report) => report.as_ref()?.describe_uncompared(&required),
            Err(error) => Some(error.to_single_line()),
        }
    }

    /// Compares each copied database with the other members, unless the result is known.
    pub(super) async fn compare_disks(&self, evidence: &ClusterEvidence, probes: &mut DataProbes) {
        let mut all = Vec::new();
        for (at, member) in evidence.members.iter().enumerate() {
            if member.find_other_cluster(evidence.view.cluster_id).is_none()
                && let Some(copy) = member.copy().filter(|copy| !copy.holds_nothing())
                && let Ok(facts) = &copy.database
            {
                all.push((at, member, facts));
            }
        }

        for &(one_at, one, facts) in &all {
            let Some(path) = self.find_database(one_at) else { continue };
            for &(other_at, other, other_facts) in &all {
                let is_disk = self.find_database(other_at).is_some();
                let is_pair_visited = is_disk && other_at <= one_at;
                if is_pair_visited || probes.is_same(&one.name, &other.name).is_some() {
                    continue;
                }

                // Hashing blocks the writes of a member, so one stands for those with the same data.
                let mut twins = evidence.members.iter().filter(|twin| {
                    twin.is_serving && other.is_serving && probes.is_same(&twin.name, &other.name) == Some(true)
                });
                let mut is_same = twins.find_map(|twin| probes.is_same(&one.name, &twin.name));
                // A hash at the lower revision would not show that. The logs of two quorums are known to differ, and
                // are compared later.
                let has_own_quorum = one.has_own_quorum || other.has_own_quorum;
                let has_more_from_fewer =
                    facts.has_more_from_fewer_entries(other_facts) || other_facts.has_more_from_fewer_entries(facts);
                if is_disk && !has_own_quorum && has_more_from_fewer {
                    is_same = Some(false);
                }

                if is_same.is_none() {
                    is_same = self.compare_with_member((path, facts), evidence, other_at).await;
                }
                if let Some(is_same) = is_same {
                    probes.set_same(&one.name, &other.name, is_same);
                }
            }
        }
    }

    async fn compare_with_member(
        &self,
        own: (&Path, &DatabaseFacts),
        evidence: &ClusterEvidence,
        at: usize,
    ) -> Option<bool> {
        let member = evidence.members.get(at)?;
        if let Some(path) = self.find_database(at) {
            return compare_files(self.ctx, [own, (path, member.copy()?.database.as_ref().ok()?)]).await;
        }

        if !member.is_serving {
            return None;
        }
        let view = member.view.as_ref()?;
        if self.hasher.may_ask(self.ctx.require_cluster().ok()?, &evidence.view, view).await {
            let (path, facts) = own;
            let revision = facts.revision.min(view.known_status()?.revision);
            return compare_file(self.ctx, path, revision, view).await.ok();
        }

        let snapshot = self.hasher.load_snapshot(self.ctx, view).await.ok()?;
        compare_files(self.ctx, [own, (&snapshot.path, snapshot.facts.as_ref().ok()?)]).await
    }

    /// Finds the disks that lack keys of the quorum, although those were created before their revision. Unlike a hash,
    /// that outlasts a compaction, and tells another history from a changed value.
    async fn search_keys(&self, evidence: &ClusterEvidence, probes: &mut DataProbes) {
        let is_fit = |member: &&MemberEvidence| {
            member.is_serving && member.is_voter() && !probes.corrupt.contains_key(&member.name)
        };
        let Some(MemberEvidence { name: serving, view: Some(view), .. }) = evidence.members.iter().find(is_fit) else {
            return;
        };

        for (at, member) in evidence.members.iter().enumerate() {
            if probes.is_same(serving, &member.name) != Some(true)
                && member.find_other_cluster(evidence.view.cluster_id).is_none()
                && let Some(path) = self.find_database(at)
                && let Some(Ok(database)) = member.copy().map(|copy| &copy.database)
                && let Some(mut keys) = self.sample_keys(&evidence.view, view).await
            {
                keys.retain(|(created, _)| *created <= database.revision.0);
                let older = keys.len();
                let lacking = count_lacking_keys(self.ctx, path, keys).await.unwrap_or(0);
                // A single one among others may be a changed name.
                let lacks_only_key = lacking == 1 && older == 1;
                if lacking > 1 || lacks_only_key {
                    probes.lacking_keys.insert(member.name.clone());
                }
            }
        }
    }

    async fn sample_keys(&self, view: &ClusterView, member: &MemberView) -> Option<CreatedKeys> {
        let cluster = self.ctx.require_cluster().ok()?;
        if !self.hasher.may_ask(cluster, view, member).await {
            let snapshot = self.hasher.load_snapshot(self.ctx, member).await.ok()?;
            return sample_file_keys(self.ctx, &snapshot.path).await.ok();
        }

        // A range from a zero byte to a zero byte means all keys.
        let query = RangeQuery {
            key: vec![0],
            end: vec![0],
            revision: 0,
            limit: SAMPLED_KEYS.into(),
            keys_only: true,
            count_only: false,
            consistency: ReadConsistency::Serializable,
        };
        let page =
            cluster.node(member.endpoint.as_ref()?).ok()?.read_range(&query, cluster.call_deadline()).await.ok()?;
        Some(page.items.into_iter().map(|item| (item.create_revision.0, item.key)).collect())
    }

    /// Finds the logs whose uncommitted entries lack a put of a database that has neither a term nor a log of its own.
    pub(super) async fn search_puts(&self, evidence: &ClusterEvidence, probes: &mut DataProbes) {
        let own = evidence
            .members
            .iter()
            .zip(self.files)
            .filter(|(member, _)| member.find_other_cluster(evidence.view.cluster_id).is_none());
        let disks: Vec<_> = own.filter_map(|(member, files)| Some((&member.name, member.copy()?, files))).collect();

        for &(name, copy, files) in disks.iter().filter(|(_, copy, _)| copy.lone_database().is_none()) {
            for &(other, other_copy, other_files) in &disks {
                if let Some(lone) = other_copy.lone_database()
                    && lone.term.is_none()
                    && (copy.committed() + 1..=copy.log.last_index()).contains(&lone.applied)
                    && probes.is_same(name, other) != Some(false)
                    && let Some(path) = other_files.database.as_deref()
                    && let Some(wal) = files.wal.as_deref()
                {
                    let found = match has_unlogged_put(self.ctx, path, wal, copy).await {
                        Ok(false) => continue,
                        Ok(true) => Ok(()),
                        Err(error) => Err(error.to_single_line()),
                    };
                    probes.lacking_put.insert(name.clone(), found);
                    break;
                }
            }
        }
    }
}

fn list_serving_ids(evidence: &ClusterEvidence) -> Vec<MemberId> {
    let serving = evidence.members.iter().filter(|member| member.is_serving && member.is_voter());
    serving.filter_map(|member| Some(member.view.as_ref()?.member.id)).collect()
}

/// Keys, each after the revision that has created it.
type CreatedKeys = BTreeSet<(i64, Vec<u8>)>;

/// Reads a limited number of the keys that exist in a database.
async fn sample_file_keys(ctx: &CallContext<'_>, path: &Path) -> Result<CreatedKeys> {
    let sample = |image: &BoltFile| {
        let mut keys = BTreeMap::new();
        for_each_row(image, None, |_, row, pair| {
            if row.is_tombstone {
                keys.remove(pair.key);
            } else if keys.len() < usize::from(SAMPLED_KEYS) {
                keys.insert(pair.key.to_vec(), pair.created);
            }
            true
        })?;
        Ok(keys.into_iter().map(|(key, created)| (created, key)).collect())
    };
    read_file(ctx, "file", path, sample).await
}

async fn count_lacking_keys(ctx: &CallContext<'_>, path: &Path, mut lacking: CreatedKeys) -> Result<usize> {
    let revisions: BTreeSet<_> = lacking.iter().map(|(created, _)| *created).collect();
    let count = move |image: &BoltFile| {
        for_each_row(image, None, |_, _, pair| {
            if revisions.contains(&pair.created) {
                lacking.remove(&(pair.created, pair.key.to_vec()));
            }
            !lacking.is_empty()
        })?;
        Ok(lacking.len())
    };
    read_file(ctx, "file", path, count).await
}

/// Adds what a report says about each pair of serving members. Returns true if the same entries have led them to
/// different revisions, and no majority of them agrees.
fn add_hashes(probes: &mut DataProbes, evidence: &ClusterEvidence, report: &HashReport) -> bool {
    let mut rows = Vec::new();
    for member in evidence.members.iter().filter(|member| member.is_serving) {
        let id = member.view.as_ref().map(|view| view.member.id);
        if let Some(row) = report.members.iter().find(|row| row.member_id == id) {
            rows.push((member, row));
        }
    }

    let is_minority = |row: &HashRow| row.name.as_ref().is_some_and(|name| report.minority.contains(name));
    let has_lost = |row: &HashRow, other: &HashRow| other.hash.is_some() && row.lacks_revision;
    let mut has_other_revisions = false;
    for (at, &(one, first)) in rows.iter().enumerate() {
        for &(other, second) in rows.iter().skip(at + 1) {
            let are_hashed = [first, second].iter().all(|row| row.hash.is_some() && row.comparable);
            let is_same = if report.has_equal_keys() {
                (one.is_voter() && other.is_voter()).then_some(true)
            } else if report.keys.is_some() {
                match (&first.name, &second.name) {
                    (Some(first_name), Some(second_name)) => report.has_same_keys(first_name, second_name),
                    _ => None,
                }
            } else if is_minority(first) != is_minority(second) {
                Some(false)
            } else if has_lost(first, second) || has_lost(second, first) {
                has_other_revisions = true;
                Some(false)
            } else if are_hashed && (first.hash == second.hash || report.verdict == DataConsistency::Divergent) {
                Some(first.hash == second.hash)
            } else {
                None
            };
            if let Some(is_same) = is_same {
                probes.set_same(&one.name, &other.name, is_same);
            }
        }
    }
    has_other_revisions
}

/// Finds a voter that served before the comparison, and no longer responds.
///
/// # Errors
/// The user may not request hashes, so nothing was compared.
pub(super) async fn find_failed_voter(gathered: &GatheredEvidence) -> Result<Option<(String, Error)>> {
    let cluster = &gathered.cluster;
    for member in gathered.evidence.members.iter().filter(|member| member.is_serving && member.is_voter()) {
        let Some(view @ MemberView { endpoint: Some(endpoint), .. }) = &member.view else { continue };
        let node = cluster.node(endpoint)?;
        let response = if can_spare(cluster, &gathered.evidence.view, view).await {
            // etcd checks the role, and then refuses this revision without reading its database.
            node.hash_store(Revision(i64::MAX), cluster.call_deadline()).await.map(drop)
        } else {
            node.member_status(cluster.call_deadline()).await.map(drop)
        };

        match response {
            Err(error) if error.code() == codes::PERMISSION_DENIED => {
                return Err(error.with_help("a recovery compares the members' hashes, which requires the root role"));
            }
            Err(error) if error.is_retryable() => return Ok(Some((member.name.clone(), error))),
            _ => {}
        }
    }
    Ok(None)
}
