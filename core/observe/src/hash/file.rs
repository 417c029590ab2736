//! Compares a local database with a member that serves.

use std::path::Path;
use std::time::Instant;

use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::id::Revision;

use super::keys::{compare_file_keys, has_cached_hash};
use super::{HASH_TIMEOUT, read_confirmed_revision, request_hash};
use crate::call::context::CallContext;
use crate::state::read_copy::hash_checked_database;
use crate::view::MemberView;

/// Returns whether a new snapshot and a member have the same data at the revision of the snapshot. A member that has
/// applied every committed entry, and still lacks that revision, differs.
///
/// # Errors
/// The two cannot be compared.
pub async fn compare_new_snapshot(
    ctx: &CallContext<'_>,
    path: &Path,
    (revision, total_keys): (Revision, u64),
    member: &MemberView,
) -> Result<bool> {
    let cluster = ctx.require_cluster()?;
    if read_confirmed_revision(cluster, member, cluster.call_deadline()).await? < revision {
        return Ok(false);
    }

    // Without any key, etcd hashes whatever its compactions have left so far.
    if total_keys == 0 {
        return compare_file_keys(ctx, path, member, revision).await;
    }
    compare_file(ctx, path, revision, member).await
}

/// Returns whether a checked database and a member have the same data at a revision that both have. The member reads
/// all its keys for that, so the quorum must be able to spare it.
///
/// # Errors
/// The two cannot be compared.
pub(crate) async fn compare_file(
    ctx: &CallContext<'_>,
    path: &Path,
    revision: Revision,
    member: &MemberView,
) -> Result<bool> {
    let cluster = ctx.require_cluster()?;
    if has_cached_hash(cluster, member, Some(revision)).await {
        return Box::pin(compare_file_keys(ctx, path, member, revision)).await;
    }

    let deadline = Instant::now() + cluster.limits().at_least(HASH_TIMEOUT);
    let live = request_hash(cluster, member, revision, deadline).await?;
    if live.member_id != member.member.id || live.compact_revision >= Some(revision) {
        return Err(OtherRevisions.into());
    }

    // The file can be hashed as if it were compacted further, but not less.
    let stored = hash_checked_database(ctx, path, revision, live.compact_revision).await?;
    if stored.compacted.map(Revision) != live.compact_revision {
        return Err(OtherRevisions.into());
    }
    Ok(stored.hash == live.hash)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the hashes cover different revisions")]
#[info(code = "not_comparable", retryable)]
struct OtherRevisions;
