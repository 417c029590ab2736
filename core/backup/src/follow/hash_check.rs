//! Compares the stored events with the cluster by HashKV. It finds what the rules of the watch may miss.

use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::RangeQuery;
use etcdsh_observe::file_source::create_from_file;
use etcdsh_observe::hash::{MemberHasher, NeededMember, can_spare};
use etcdsh_observe::view::MemberView;
use etcdsh_observe::{ObserveDepth, observe_members};
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::changes::PastStore;

use crate::check::SNAPSHOT_CORRUPTION_CODES;
use crate::identity::build_probe;
use crate::log::RecoveryRoute;
use crate::prelude::*;

const HASH_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(300);

const SEGMENT_CORRUPTION_CODES: &[&str] = &[codes::CHAIN_BROKEN, codes::SEGMENT_DAMAGED, codes::SEGMENT_MISSING];

pub(super) enum HashOutcome {
    Equal,
    Different,
    /// The cluster cannot hash this revision, usually because it was compacted.
    Unknown,
    /// This host has no key for the stored files, or they are archived, or they are encrypted and the quorum can spare
    /// no member.
    Unreadable,
    Corrupt(Error),
}

/// Compares the state of a route with the cluster. A difference counts if all members that respond have it.
pub(super) async fn compare_hash(ctx: &CallContext<'_>, route: &RecoveryRoute) -> Result<HashOutcome> {
    if route.is_encrypted() && ctx.load_identities()?.is_empty() {
        return Ok(HashOutcome::Unreadable);
    }

    match compare_members(ctx, route).await {
        Err(error)
            if matches!(error.code(), codes::IDENTITY_MISSING | codes::IDENTITY_WRONG | codes::OBJECT_ARCHIVED) =>
        {
            Ok(HashOutcome::Unreadable)
        }
        Err(error) if [SNAPSHOT_CORRUPTION_CODES, SEGMENT_CORRUPTION_CODES].concat().contains(&error.code()) => {
            Ok(HashOutcome::Corrupt(error))
        }
        outcome => outcome,
    }
}

async fn compare_members(ctx: &CallContext<'_>, route: &RecoveryRoute) -> Result<HashOutcome> {
    let Ok(view) = observe_members(ctx, ObserveDepth::Reads).await else { return Ok(HashOutcome::Unknown) };
    let cluster = ctx.require_cluster()?;
    if view.cluster_id != route.cluster_id {
        return Ok(HashOutcome::Unknown);
    }

    // The leader is asked last.
    let leader = view.leader().map(|leader| leader.member.id);
    let mut voters = view.list_serving_voters();
    voters.sort_by_key(|voter| Some(voter.member.id) == leader);

    let mut outcome = HashOutcome::Unknown;
    for voter in voters {
        let is_spare = can_spare(cluster, &view, voter).await;
        // Its snapshot would put the data on the disk of this host in plain text.
        if !is_spare && route.is_encrypted() {
            return Ok(HashOutcome::Unreadable);
        }
        let Ok(Some((live, compacted))) = read_hash(ctx, voter, is_spare, route.revision).await else {
            continue;
        };

        let segments = route.fetch_segments(ctx).await?;
        let until = route.limit;
        let compute =
            move |base: &BoltFile| PastStore { base, segments: &segments.files, until }.compute_hashkv(compacted);
        let own = create_from_file(ctx, "folder", &route.base_path, compute).await?;
        if own.compacted != compacted {
            continue;
        }
        if own.hash == live {
            return Ok(HashOutcome::Equal);
        }
        outcome = HashOutcome::Different;
    }
    Ok(outcome)
}

/// Returns a member's hash at a revision and its compacted revision, if that hash follows from the history alone. A
/// member that is not spare sends a snapshot instead.
async fn read_hash(
    ctx: &CallContext<'_>,
    member: &MemberView,
    is_spare: bool,
    revision: Revision,
) -> Result<Option<(u32, Option<i64>)>> {
    let cluster = ctx.require_cluster()?;
    let Some(endpoint) = &member.endpoint else { return Ok(None) };
    let node = cluster.node(endpoint)?;
    let compacted = node.compacted_revision(&[0], cluster.call_deadline()).await?;

    // At the compacted revision a member repeats an older hash. Without any key, it hashes whatever its compaction has
    // left.
    if compacted >= Some(revision) {
        return Ok(None);
    }
    let all = RangeQuery { end: vec![0], revision: revision.0, ..build_probe() };
    if compacted.is_some() && node.read_range(&all, cluster.call_deadline()).await?.count == 0 {
        return Ok(None);
    }

    let live = if is_spare {
        node.hash_store(revision, Instant::now() + cluster.limits().at_least(HASH_TIMEOUT)).await?
    } else {
        MemberHasher::new(NeededMember::UseSnapshot).hash_snapshot(ctx, member, revision).await?
    };
    if live.compact_revision != compacted {
        return Ok(None);
    }
    Ok(Some((live.hash, compacted.map(|compacted| compacted.0))))
}
