//! Comparison of the members' data by hash. The members hash the newest revision one at a time. Only hashes of the same
//! revision and the same compacted revision are compared. A member that applied every committed entry and still lacks
//! the revision has different data.

mod file;
mod hasher;
pub mod keys;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::{CallInterrupted, Error, Result};
use etcdsh_base::id::{MemberId, Revision};
use etcdsh_base::version::Version;
use etcdsh_base::wait::{await_response, sleep};
use etcdsh_base::{choice, codes, record};
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::{Cluster, Node, ReadConsistency, StoreHash, name_revision_argument};
use futures_util::future::LocalBoxFuture;
use itertools::Itertools;

pub(crate) use self::file::compare_file;
pub use self::file::compare_new_snapshot;
pub use self::hasher::{LocalSnapshot, MemberHasher, NeededMember, can_spare, may_scan_keys};
use crate::call::context::CallContext;
use crate::members::{ObserveDepth, observe_cluster};
use crate::prediction::find_real_view;
use crate::view::{ClusterView, DataComparison, MemberFailure, MemberResponse, MemberView};

choice! {
    /// Result of comparing the data of all members.
    pub enum DataConsistency {
        /// All voters have the same hash.
        Consistent = "consistent",
        /// Members have different hashes, or lack writes that others have.
        Divergent = "divergent",
        /// No difference was found, but not all voters could be compared.
        NotComparable = "not_comparable",
    }
}

record! {
    /// The hash of a member or file.
    pub struct HashRow {
        /// Member name or file name; null for a member that has never started.
        name: Option<String>,
        /// Hash of the key-value store, as in `etcdctl endpoint hashkv`.
        hash: Option<u32>,
        /// Hashed revision; reported by etcd 3.6 and later.
        hash_revision: Option<Revision>,
        /// Compacted revision; null if the store was never compacted.
        compact_revision: Option<Revision>,
        /// True if the hash could be compared with those of most members.
        comparable: bool,
        /// Reason for a missing hash.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        error: Option<String>,
        /// Member ID in hex; null for a file.
        member_id: Option<MemberId>,
    }
    internal {
        /// True if the member has applied every committed entry, and still lacks the hashed revision.
        lacks_revision: bool,
    }
}

record! {
    /// Result of comparing the hashes of all members.
    pub struct HashReport {
        /// Verdict: consistent, divergent or not_comparable.
        #[role(Verdict)]
        verdict: DataConsistency,
        /// Hashed revision.
        revision: Option<Revision>,
        /// Members whose data differs from the majority; empty if no majority has the same data.
        minority: Vec<String>,
        /// Reason for the verdict.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        reason: String,
        /// Keys that differ, with one row for each member; null without `--keys`.
        keys: Option<Vec<keys::DifferingKey>>,
        /// Hashes of all members.
        members: Vec<HashRow>,
    }
}

/// Default time limit for each hash.
pub const HASH_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(60);
/// Number of attempts, and the pause after the first one. Each later pause is twice as long.
const MAX_ATTEMPTS: u32 = 7;
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// Compares the data of all members at a revision, by default the newest of any voter. The time limit applies to each
/// member.
///
/// # Errors
/// All members refuse to hash, or none has that revision.
pub fn compare_members<'a>(
    ctx: &'a CallContext<'_>,
    cluster: &'a Arc<Cluster>,
    view: &'a ClusterView,
    revision: Option<Revision>,
    timeout: Duration,
    hasher: &'a MemberHasher,
) -> LocalBoxFuture<'a, Result<HashReport>> {
    Box::pin(async move {
        let deadline = Instant::now() + timeout;
        let mut view = view.clone();
        let mut tries = 1;
        let mut pause = FIRST_PAUSE;

        loop {
            let Some(point) = CommonPoint::find(ctx, cluster, &view, revision, timeout).await else {
                return Ok(compare_hashes(&view, None, &[]));
            };

            let answers = hash_voters(ctx, cluster, &view, &point, timeout, hasher);
            let what = format!("every member has hashed revision {}", point.revision);
            let answers = await_response(ctx, &what, "each member reads its whole database", answers).await;

            let is_last = tries >= MAX_ATTEMPTS || Instant::now() + pause >= deadline || !point.lacking.is_empty();
            let may_improve = !point.behind.is_empty() || should_retry(&answers, point.revision, revision.is_some());
            if is_last || !may_improve {
                return match find_common_error(&answers, revision.is_some()) {
                    Some(refusal) => Err(name_revision_argument(refusal.clone().into())),
                    None => Ok(compare_hashes(&view, Some(&point), &answers)),
                };
            }

            hasher.drop_snapshots();
            sleep(pause).await;
            tries += 1;
            pause *= 2;
            view = observe_cluster(cluster, ObserveDepth::Status).await?;
        }
    })
}

/// Hashes the voters that respond. They are asked one at a time, because hashing blocks the writes of a member
/// (`hashByRev` in etcd's mvcc/kvstore.go). A snapshot is hashed while the next one is saved.
async fn hash_voters(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    point: &CommonPoint,
    timeout: Duration,
    hasher: &MemberHasher,
) -> Vec<HashResult> {
    let to_result = |id, hash: Result<StoreHash>| HashResult {
        id,
        answer: hash.map_err(MemberFailure::from).and_then(|hash| check_responding_member(id, hash)),
    };

    let mut answers = Vec::new();
    let mut snapshots = Vec::new();
    for member in view.voters().filter(|member| member.known_status().is_some()) {
        let id = member.member.id;
        let at = point.revision_for(id);
        if hasher.may_ask(cluster, view, member).await {
            answers.push(to_result(id, request_hash(cluster, member, at, Instant::now() + timeout).await));
        } else {
            snapshots.push(async move { to_result(id, hasher.hash_snapshot(ctx, member, at).await) });
        }
    }

    answers.extend(join_all(snapshots).await);
    answers
}

/// The name of the following result in a recording.
pub const DATA_COMPARISON: &str = "comparison of the data";

/// Compares the data of all members for a plan that depends on them. If that fails, the result has the cause.
/// `leaving` is the member whose data the plan gives up.
///
/// # Errors
/// Ctrl-C was pressed, or the user may not replace a member.
pub async fn compare_for_plan(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    leaving: Option<MemberId>,
    hasher: &MemberHasher,
) -> Result<DataComparison> {
    if let Some(replay) = ctx.replay() {
        return replay.recall(DATA_COMPARISON);
    }

    let real = find_real_view(ctx, view);
    let view = real.as_ref().unwrap_or(view);

    let cluster = ctx.require_cluster()?;
    let compare = keys::compare_data(
        ctx,
        cluster,
        view,
        cluster.limits().at_least(HASH_TIMEOUT),
        keys::KeyFallback::IfUnproven,
        hasher,
    );
    let report = match ctx.run_cancellable(compare).await {
        Err(error) if error.code() == CallInterrupted::CODE => return Err(error),
        // No override would help, because a replacement needs the root role too.
        Err(error) if error.code() == codes::PERMISSION_DENIED && leaving.is_some() => {
            return Err(error.mark_not_sent());
        }
        Err(error) => {
            let cause = error.to_single_line();
            let reason = format!("the members' data could not be compared: {cause}");
            return Ok(DataComparison { reason, failure: Some(cause), ..DataComparison::default() });
        }
        Ok(report) => report,
    };

    // If two members share a name, the report does not tell which of them differs.
    let is_named = |member: &&MemberView| {
        let label = member.member.display_name();
        report.minority.contains(&label)
            && view.members.iter().filter(|other| other.member.display_name() == label).count() == 1
    };
    let differing = view.members.iter().filter(is_named).map(|member| member.member.id).collect();
    let is_undecided = report.verdict == DataConsistency::Divergent && report.minority.is_empty();

    // The data that stay need a second opinion. With two voters, only the member that leaves can give one.
    let mut required = list_required_voters(view);
    if required.len() > 2 {
        required.retain(|id| Some(*id) != leaving);
    }
    let failure = report.describe_uncompared(&required);
    Ok(DataComparison { differing, reason: report.reason, is_undecided, failure })
}

/// Lists the voters whose data a new member may copy: those that serve, and a leader that this host cannot reach.
pub fn list_required_voters(view: &ClusterView) -> Vec<MemberId> {
    let is_hidden_leader = |voter: &MemberView| {
        view.is_not_reached(voter) && view.leader().is_some_and(|leader| leader.member.id == voter.member.id)
    };
    view.voters().filter(|voter| voter.is_serving() || is_hidden_leader(voter)).map(|voter| voter.member.id).collect()
}

/// Hides the members that respond but do not serve. Their old revision would be the one to compare, and the others may
/// have compacted it.
pub fn hide_members(view: &ClusterView, is_serving: impl Fn(&MemberView) -> bool) -> ClusterView {
    let mut view = view.clone();
    for member in &mut view.members {
        if member.known_status().is_some() && !is_serving(member) {
            member.status = None;
        }
    }
    view
}

impl HashReport {
    /// Says why some of these members were shown neither to agree nor to differ. One alone has nothing to be compared
    /// with.
    pub fn describe_uncompared(&self, required: &[MemberId]) -> Option<String> {
        if required.len() < 2 || self.keys.is_some() {
            return None;
        }

        let is_compared = |row: &&HashRow| {
            let is_comparable = row.comparable || self.verdict == DataConsistency::Divergent;
            row.lacks_revision || row.hash.is_some() && is_comparable
        };
        let rows = self.members.iter().filter(|row| row.member_id.is_some_and(|id| required.contains(&id)));
        let uncompared: Vec<_> = rows.filter(|row| !is_compared(row)).collect();
        if uncompared.is_empty() {
            return None;
        }

        let mut causes = uncompared.iter().filter_map(|row| Some((row.name.as_ref()?, row.error.as_ref()?)));
        Some(causes.next().map_or_else(|| self.reason.clone(), |(name, error)| format!("no hash from {name}: {error}")))
    }
}

async fn request_hash(
    cluster: &Arc<Cluster>,
    member: &MemberView,
    revision: Revision,
    deadline: Instant,
) -> Result<StoreHash> {
    connect_to(cluster, member)?.hash_store(revision, deadline).await
}

fn connect_to(cluster: &Cluster, member: &MemberView) -> Result<Arc<Node>> {
    cluster.node(member.endpoint.as_ref().ok_or_else(|| Error::internal("a member that responded has no endpoint"))?)
}

/// Revision to compare, and the voters that lack it.
#[derive(Debug)]
struct CommonPoint {
    /// Revision that all other voters hash.
    revision: Revision,
    /// Voters that applied every committed entry and lack the revision, each with its newest one.
    lacking: Vec<(MemberId, Revision)>,
    /// Voters that did not catch up in time.
    behind: Vec<MemberId>,
}

impl CommonPoint {
    /// Finds the revision to compare: the given one, or the newest of any voter. Returns `None` if no voter has a
    /// revision.
    async fn find(
        ctx: &CallContext<'_>,
        cluster: &Arc<Cluster>,
        view: &ClusterView,
        wanted: Option<Revision>,
        timeout: Duration,
    ) -> Option<Self> {
        let newest = view.voters().filter_map(MemberView::known_status).map(|status| status.revision).max();
        let revision = wanted.or(newest).filter(|revision| revision.0 > 0)?;
        let mut point = CommonPoint { revision, lacking: Vec::new(), behind: Vec::new() };
        // A revision that no voter has may never have been written.
        if newest < Some(revision) {
            return Some(point);
        }

        let is_older = |member: &&MemberView| member.known_status().is_some_and(|status| status.revision < revision);
        let older: Vec<_> = view.voters().filter(is_older).collect();
        let deadline = Instant::now() + timeout;
        let reads = join_all(older.iter().map(|member| read_confirmed_revision(cluster, member, deadline)));
        let what = format!("every member has revision {revision}");
        for (member, read) in older.iter().zip(await_response(ctx, &what, "some members are behind", reads).await) {
            match read {
                Ok(newest) if newest < revision => point.lacking.push((member.member.id, newest)),
                Ok(_) => {}
                Err(_) => point.behind.push(member.member.id),
            }
        }

        if wanted.is_none() && !point.behind.is_empty() {
            point.revision = view.common_revision().unwrap_or(revision);
        }
        Some(point)
    }

    /// Returns the newest revision of a member that lacks writes.
    fn newest_of(&self, id: MemberId) -> Option<Revision> {
        self.lacking.iter().find(|(lacking, _)| *lacking == id).map(|(_, newest)| *newest)
    }

    /// Returns the revision that a member has to hash.
    fn revision_for(&self, id: MemberId) -> Revision {
        self.newest_of(id).map_or(self.revision, |newest| newest.min(self.revision))
    }
}

/// Returns the revision of a member after it has applied everything that was committed before.
async fn read_confirmed_revision(cluster: &Arc<Cluster>, member: &MemberView, deadline: Instant) -> Result<Revision> {
    let unconfirmed = || Error::internal("the member cannot confirm a read");
    // Without a leader, the read would fail only at the deadline.
    let has_leader = member.known_status().is_some_and(|status| status.leader.is_some());
    if !has_leader {
        return Err(unconfirmed());
    }
    let endpoint = member.endpoint.as_ref().ok_or_else(unconfirmed)?;

    let node = cluster.node(endpoint)?;
    node.probe_read(ReadConsistency::Linearizable, deadline).await?;
    let status = node.member_status(deadline).await?;
    if status.member_id == member.member.id { Ok(status.revision) } else { Err(unconfirmed()) }
}

/// The response of a member to a hash request.
struct HashResult {
    id: MemberId,
    answer: MemberResponse<StoreHash>,
}

/// Checks that the hash comes from the requested member.
fn check_responding_member(id: MemberId, hash: StoreHash) -> MemberResponse<StoreHash> {
    if hash.member_id != id {
        return Err(MemberFailure::without_request(
            "wrong_member",
            &format!("member {} responded instead", hash.member_id),
        ));
    }
    Ok(hash)
}

/// Returns true if a new request may succeed, because a member is slightly behind or a compaction runs.
fn should_retry(answers: &[HashResult], revision: Revision, revision_is_given: bool) -> bool {
    // A revision that all members have compacted stays unavailable.
    if revision_is_given && answers.iter().all(|asked| has_error_code(asked, codes::COMPACTED)) {
        return false;
    }

    let lacks_revision =
        |asked: &HashResult| has_error_code(asked, codes::FUTURE_REVISION) || has_error_code(asked, codes::COMPACTED);
    has_unlike_revisions(answers, Some(revision)) || answers.iter().any(lacks_revision)
}

fn has_unlike_revisions(answers: &[HashResult], asked: Option<Revision>) -> bool {
    let hashes = answers.iter().flat_map(|one| &one.answer);
    hashes.map(|hash| comparable_revisions(hash, asked)).collect::<BTreeSet<_>>().len() > 1
}

fn has_error_code(asked: &HashResult, code: &str) -> bool {
    asked.answer.as_ref().is_err_and(|failure| failure.code == code)
}

/// Finds the error that all members returned, if the request caused it and not the state of the members.
fn find_common_error(answers: &[HashResult], revision_is_given: bool) -> Option<&MemberFailure> {
    let first = answers.first()?.answer.as_ref().err()?;
    let about_question = match first.code {
        codes::PERMISSION_DENIED | codes::UNAUTHENTICATED | codes::UNSUPPORTED => true,
        codes::COMPACTED | codes::FUTURE_REVISION => revision_is_given,
        _ => false,
    };
    (about_question && answers.iter().all(|asked| has_error_code(asked, first.code))).then_some(first)
}

/// Returns the hashed and the compacted revision. Only hashes that agree in both are comparable. Servers before 3.6 do
/// not report the hashed revision; it is the requested one.
fn comparable_revisions(hash: &StoreHash, asked: Option<Revision>) -> (Option<Revision>, Option<Revision>) {
    (hash.hash_revision.or(asked), hash.compact_revision)
}

/// A voter and its hash.
struct HashedVoter<'v> {
    voter: &'v MemberView,
    hash: StoreHash,
}

/// Compares the responses of all members.
fn compare_hashes(view: &ClusterView, point: Option<&CommonPoint>, answers: &[HashResult]) -> HashReport {
    if let Some(point) = point.filter(|point| !point.lacking.is_empty()) {
        return report_lost_writes(view, point, answers);
    }

    let revision = point.map(|point| point.revision);
    let hashed = collect_hashes(view, answers);
    // The most common compacted revision and then the most common hash represent the cluster.
    let usual = find_most_frequent(&hashed, |one| comparable_revisions(&one.hash, revision));
    let (alike, unlike): (Vec<&HashedVoter<'_>>, Vec<_>) =
        hashed.iter().partition(|one| Some(comparable_revisions(&one.hash, revision)) == usual);
    let common = find_most_frequent(&alike, |one| one.hash.hash);
    let (same, others): (Vec<&HashedVoter<'_>>, Vec<_>) =
        alike.iter().copied().partition(|one| Some(one.hash.hash) == common);
    let has_majority = same.len() >= view.quorum_size();

    let (mut verdict, mut reason) = if others.is_empty() && is_compacted_to_newest(answers, revision) {
        (DataConsistency::NotComparable, describe_compacted_store(revision))
    } else if others.is_empty() {
        describe_agreement(view, &alike, &unlike)
    } else if let Some(why) = find_version_difference(&alike) {
        (DataConsistency::NotComparable, why)
    } else {
        (DataConsistency::Divergent, describe_difference(&join_labels(&same), &join_labels(&others), has_majority))
    };
    if let Some(point) = point
        && !point.behind.is_empty()
        && verdict == DataConsistency::Consistent
    {
        verdict = DataConsistency::NotComparable;
        reason = describe_late_members(view, point);
    }

    let minority = match verdict {
        DataConsistency::Divergent if has_majority => {
            others.iter().map(|one| one.voter.member.display_name()).collect()
        }
        _ => Vec::new(),
    };
    let compared = |id| alike.len() > 1 && alike.iter().any(|one| one.voter.member.id == id);
    let rows = view.members.iter().map(|member| build_hash_row(member, answers, compared(member.member.id)));
    HashReport { verdict, revision, minority, reason, members: rows.collect(), keys: None }
}

fn collect_hashes<'v>(view: &'v ClusterView, answers: &[HashResult]) -> Vec<HashedVoter<'v>> {
    let find_hash = |id| answers.iter().find(|asked| asked.id == id).and_then(|asked| asked.answer.as_ref().ok());
    view.voters().filter_map(|voter| Some(HashedVoter { voter, hash: *find_hash(voter.member.id)? })).collect()
}

/// What voters with the same data have in common.
#[derive(Clone, Copy, PartialEq)]
struct DataFingerprint {
    /// The newest revision of a voter that lacks writes.
    ends_at: Option<Revision>,
    compacted: Option<Revision>,
    hash: u32,
}

impl HashedVoter<'_> {
    fn fingerprint(&self, point: &CommonPoint) -> DataFingerprint {
        DataFingerprint {
            ends_at: point.newest_of(self.voter.member.id),
            compacted: self.hash.compact_revision,
            hash: self.hash.hash,
        }
    }
}

/// Names the voters that are shown to differ from the usual data; none unless a majority has those.
fn list_outvoted(
    view: &ClusterView,
    point: &CommonPoint,
    hashed: &[HashedVoter<'_>],
    usual: DataFingerprint,
) -> Vec<String> {
    if hashed.iter().filter(|one| one.fingerprint(point) == usual).count() < view.quorum_size() {
        return Vec::new();
    }

    let mut outvoted = Vec::new();
    for voter in view.voters() {
        let id = voter.member.id;
        if voter.known_status().is_none() || point.behind.contains(&id) {
            continue;
        }

        // Voters that lack writes were queried at different times, so different revisions alone prove no difference.
        let only_one_lacks_writes = point.newest_of(id).is_some() != usual.ends_at.is_some();
        let fingerprint = hashed.iter().find(|one| one.voter.member.id == id).map(|one| one.fingerprint(point));
        let has_other_hash = fingerprint.is_some_and(|own| {
            own.ends_at == usual.ends_at && own.compacted == usual.compacted && own.hash != usual.hash
        });
        if only_one_lacks_writes || has_other_hash {
            outvoted.push(voter.member.display_name());
        }
    }
    outvoted
}

/// Reports voters that applied every committed entry and still lack writes. They are hashed at their newest revision,
/// so that a majority of such voters is found too.
fn report_lost_writes(view: &ClusterView, point: &CommonPoint, answers: &[HashResult]) -> HashReport {
    let newest = |voter: &MemberView| point.newest_of(voter.member.id);
    let hashed = collect_hashes(view, answers);
    let usual = find_most_frequent(&hashed, |one| one.fingerprint(point));
    let minority = match usual {
        Some(usual) => list_outvoted(view, point, &hashed, usual),
        None => Vec::new(),
    };

    let lacking = view.voters().filter_map(|voter| Some((voter.member.display_name(), newest(voter)?)));
    let lacking = lacking.map(|(label, newest)| format!("{label} (newest revision {newest})")).join(", ");
    let names = minority.join(", ");
    let majority_lacks_writes = usual.is_some_and(|usual| usual.ends_at.is_some());
    let whose = if minority.is_empty() {
        "no majority of the voters has the same data, so the incorrect members cannot be identified".to_owned()
    } else if majority_lacks_writes {
        format!(
            "these members are the majority, and the data of {names} differs from theirs: save a snapshot of {names} \
             before any replacement, because the missing writes exist only there"
        )
    } else {
        format!("the data of {names} differs from the majority")
    };
    let reason = format!(
        "revision {} is missing on {lacking}, although all raft entries were applied there; {whose}",
        point.revision
    );

    let others = || hashed.iter().filter(|one| newest(one.voter).is_none());
    let compared = |id| others().count() > 1 && others().any(|one| one.voter.member.id == id);
    let rows = view.members.iter().map(|member| match newest(member) {
        Some(newest) => {
            let hashed = point.revision;
            let error = Some(format!("the member does not have revision {hashed}; its newest revision is {newest}"));
            HashRow {
                hash: None,
                hash_revision: None,
                error,
                lacks_revision: true,
                ..build_hash_row(member, answers, false)
            }
        }
        None => build_hash_row(member, answers, compared(member.member.id)),
    });
    let rows = rows.collect();
    HashReport {
        verdict: DataConsistency::Divergent,
        revision: Some(point.revision),
        minority,
        reason,
        members: rows,
        keys: None,
    }
}

fn describe_late_members(view: &ClusterView, point: &CommonPoint) -> String {
    let late = view.join_names(|member| point.behind.contains(&member.member.id));
    format!(
        "all voters have the same hash at revision {}, but {late} did not catch up with newer writes in time",
        point.revision
    )
}

/// Returns the most frequent key; of several, the first.
fn find_most_frequent<T, K: PartialEq>(of: &[T], key: impl Fn(&T) -> K) -> Option<K> {
    let count = |one: &&T| of.iter().filter(|other| key(other) == key(one)).count();
    of.iter().rev().max_by_key(count).map(key)
}

fn join_labels(of: &[&HashedVoter<'_>]) -> String {
    of.iter().map(|one| one.voter.member.display_name()).join(", ")
}

fn describe_difference(same: &str, others: &str, majority: bool) -> String {
    if majority {
        format!("the data of {others} differs from the majority: {same}")
    } else {
        format!(
            "the data of {same} differs from that of {others}, and no majority has the same data, so the incorrect \
             members cannot be identified"
        )
    }
}

/// Returns true if nothing was written since a compaction to the newest revision. Servers of 3.4 return no hash then.
/// Servers of 3.5 and later return the hash that they computed during the compaction, or another one if they were
/// restarted since.
fn is_compacted_to_newest(answers: &[HashResult], revision: Option<Revision>) -> bool {
    if !answers.is_empty() && answers.iter().all(|asked| has_error_code(asked, codes::COMPACTED)) {
        return true;
    }

    let is_at_edge = |hash: &StoreHash| hash.compact_revision.is_some() && hash.compact_revision >= revision;
    has_unlike_revisions(answers, revision) && answers.iter().flat_map(|asked| &asked.answer).any(is_at_edge)
}

fn describe_compacted_store(revision: Option<Revision>) -> String {
    let revision = revision.map_or_else(|| "the newest revision".to_owned(), |revision| format!("revision {revision}"));
    format!("nothing was written since the compaction to {revision}; compare again after the next write")
}

/// Returns the verdict and its reason if no difference was found.
fn describe_agreement(
    view: &ClusterView,
    alike: &[&HashedVoter<'_>],
    unlike: &[&HashedVoter<'_>],
) -> (DataConsistency, String) {
    let has_hash = |id| alike.iter().chain(unlike).any(|one| one.voter.member.id == id);
    let without_hash = view.join_names(|member| !member.member.is_learner && !has_hash(member.member.id));
    let learners = view.join_names(|member| member.member.is_learner);
    let learners = if learners.is_empty() { learners } else { format!("; learners return no hash: {learners}") };
    let so_far = match alike {
        [] => "no voter returned a hash".to_owned(),
        [one] => format!("only {} returned a hash", one.voter.member.display_name()),
        several => format!("the hashes of {} are equal", join_labels(several)),
    };

    if !without_hash.is_empty() {
        return (DataConsistency::NotComparable, format!("no hash from {without_hash}; {so_far}{learners}"));
    }
    if !unlike.is_empty() {
        let describe =
            |one: &&HashedVoter<'_>| format!("{} {}", one.voter.member.display_name(), describe_compaction(&one.hash));
        let all = alike.iter().chain(unlike).map(describe).join(", ");
        let reason = format!("the members are compacted to different revisions: {all}{learners}");
        return (DataConsistency::NotComparable, reason);
    }

    let reason = match alike {
        [_] => format!("there is only one voter{learners}"),
        all => format!("all {} voters have the same hash{learners}", all.len()),
    };
    (DataConsistency::Consistent, reason)
}

fn describe_compaction(hash: &StoreHash) -> String {
    hash.compact_revision.map_or_else(|| "never".to_owned(), |revision| format!("to {revision}"))
}

/// First versions whose compaction keeps a deletion at the compacted revision itself. Older versions drop it, so their
/// hashes differ from those of newer versions, although the data is equal. Source: etcd's pull request 18274, and its
/// backports in the changelogs of 3.4 and 3.5.
const KEEPS_DELETIONS: [Version; 3] = [Version::new(3, 4, 34), Version::new(3, 5, 16), Version::new(3, 6, 0)];

/// Finds a reason for different hashes of equal data: the versions of the members compact differently, and members that
/// compact the same way have the same hash.
fn find_version_difference(alike: &[&HashedVoter<'_>]) -> Option<String> {
    let keeps_deletions =
        |one: &&HashedVoter<'_>| one.voter.etcd_version().is_some_and(|version| version.has_backport(&KEEPS_DELETIONS));
    let (new, old): (Vec<&HashedVoter<'_>>, Vec<_>) = alike.iter().copied().partition(keeps_deletions);
    let agree =
        |group: &[&HashedVoter<'_>]| group.iter().zip(group.iter().skip(1)).all(|(a, b)| a.hash.hash == b.hash.hash);
    let compacted = alike.iter().any(|one| one.hash.compact_revision.is_some());
    let possible = compacted && !new.is_empty() && !old.is_empty() && agree(&new) && agree(&old);
    if !possible {
        return None;
    }

    Some(format!(
        "the etcd versions of {} and {} compact differently, so their hashes can differ although their data is equal; compare \
             again when all members run the same version",
        join_labels(&old),
        join_labels(&new)
    ))
}

fn build_hash_row(member: &MemberView, answers: &[HashResult], comparable: bool) -> HashRow {
    let answer = answers.iter().find(|asked| asked.id == member.member.id).map(|asked| &asked.answer);
    let hash = answer.and_then(|answer| answer.as_ref().ok());
    let failure = answer.and_then(|answer| answer.as_ref().err()).or_else(|| member.first_failure());
    let without_hash = match (hash, failure) {
        (Some(_), _) => None,
        (None, Some(failure)) => Some(failure.message.clone()),
        (None, None) if member.status.is_none() => Some("the member was added but has never started".to_owned()),
        (None, None) if member.member.is_learner => {
            Some("learners return no hash; compare again after the promotion".to_owned())
        }
        (None, None) => Some("the member has no revision yet".to_owned()),
    };

    HashRow {
        member_id: Some(member.member.id),
        name: member.member.has_started().then(|| member.member.display_name()),
        hash: hash.map(|hash| hash.hash),
        hash_revision: hash.and_then(|hash| hash.hash_revision),
        compact_revision: hash.and_then(|hash| hash.compact_revision),
        comparable,
        error: without_hash.map(|why| crate::view::shorten_failure(member, &why)),
        lacks_revision: false,
    }
}
