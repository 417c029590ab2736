//! Compares the history of a file with that of another file, or of the cluster.

use etcdsh_base::codes::{self, ErrorCode};
use etcdsh_base::error::CallInterrupted;
use etcdsh_base::severity::Severity;
use etcdsh_observe::diagnosis::finding::{Finding, new_finding};
use etcdsh_observe::hash::{HASH_TIMEOUT, MemberHasher, NeededMember, compare_members};
use etcdsh_storage::format::hashkv::compute_hashkv;
use etcdsh_storage::format::mvcc::StoreRevisionRange;
use etcdsh_storage::format::snapshot_stats::read_snapshot_stats;

use crate::ops::prelude::*;

/// The range of revisions in a store.
#[derive(Clone, Copy)]
pub(super) struct StoreRevisions {
    pub(super) newest: i64,
    pub(super) compacted: Option<i64>,
}

impl From<&StoreRevisionRange> for StoreRevisions {
    fn from(span: &StoreRevisionRange) -> Self {
        StoreRevisions { newest: span.newest_revision(), compacted: span.compacted_revision() }
    }
}

impl StoreRevisions {
    /// Returns the newest common revision, and the higher compacted revision.
    pub(super) fn find_common(self, other: StoreRevisions) -> (i64, Option<i64>) {
        (self.newest.min(other.newest), self.compacted.max(other.compacted))
    }
}

/// The name of the cluster in messages.
pub(super) const CLUSTER: &str = "the cluster";

/// The file to verify.
#[derive(Clone, Copy)]
pub(super) struct VerifiedFile<'f> {
    pub(super) span: &'f StoreRevisionRange,
    pub(super) records: &'f ClusterRecords,
}

impl VerifiedFile<'_> {
    /// Returns true if none of these members is or was in the file's cluster. It is false if one side has no members.
    pub(super) fn has_no_common_member(self, others: impl IntoIterator<Item = MemberId>) -> bool {
        let own: Vec<_> = self.records.members.iter().map(|member| member.id).collect();
        let others: Vec<_> = others.into_iter().collect();
        let is_known_member = |id: &MemberId| own.contains(id) || self.records.removed.contains(id);
        !own.is_empty() && !others.is_empty() && !others.iter().any(is_known_member)
    }
}

/// Compares a file with another.
pub(super) async fn compare_with_file(
    ctx: &CallContext<'_>,
    file: &Path,
    own: VerifiedFile<'_>,
    other: &Path,
) -> Result<Finding> {
    let (span, records) = file_source::read_file(ctx, "against", other, |image| {
        let (stats, records) = read_snapshot_stats(image)?;
        Ok((stats.revision_range(&records), records))
    })
    .await?;
    let replaced = own.records.members.iter().any(|member| records.removed.contains(&member.id));
    let is_unrelated = !replaced && own.has_no_common_member(records.members.iter().map(|member| member.id));

    let ours = StoreRevisions::from(own.span);
    let theirs = StoreRevisions::from(&span);
    let (revision, compacted) = ours.find_common(theirs);
    let name = other.display().to_string();
    if compacted.is_some_and(|compacted| compacted > revision) {
        return Ok(mark_other_cluster(report_compacted(&name, revision, compacted), is_unrelated));
    }

    let hash = move |image: &BoltFile| compute_hashkv(image, Some(revision), compacted);
    let our_hash = file_source::read_file(ctx, "file", file, hash).await?.hash;
    let their_hash = file_source::read_file(ctx, "against", other, hash).await?.hash;
    Ok(if our_hash == their_hash {
        report_same_history(&name, ours, theirs, revision)
    } else {
        report_different(&name, revision, is_unrelated)
    })
}

/// Compares a file with the cluster.
pub(super) async fn compare_with_cluster(ctx: &CallContext<'_>, file: &Path, own: VerifiedFile<'_>) -> Result<Finding> {
    let view = observe_cluster(ctx.require_cluster()?, ObserveDepth::Status).await?;
    let is_unrelated = own.has_no_common_member(view.members.iter().map(|member| member.member.id));
    let found = compare_with_view(ctx, file, own, &view, is_unrelated).await?;
    Ok(mark_other_cluster(found, is_unrelated))
}

async fn compare_with_view(
    ctx: &CallContext<'_>,
    file: &Path,
    own: VerifiedFile<'_>,
    view: &ClusterView,
    is_unrelated: bool,
) -> Result<Finding> {
    let newest = view.common_revision().map_or(0, |revision| revision.0);
    let ours = StoreRevisions::from(own.span);
    let revision = ours.newest.min(newest);
    if revision <= 0 {
        return Ok(report_not_comparable(CLUSTER, "no member reported its revision"));
    }

    let hasher = MemberHasher::new(NeededMember::UseSnapshot);
    let limit = ctx.limits().at_least(HASH_TIMEOUT);
    let report =
        match compare_members(ctx, ctx.require_cluster()?, view, Some(Revision(revision)), limit, &hasher).await {
            Err(error) if error.code() == codes::COMPACTED => return Ok(report_compacted(CLUSTER, revision, None)),
            report => report?,
        };

    let mut hashes =
        report.members.iter().filter_map(|row| Some((row.hash?, row.compact_revision.map(|revision| revision.0))));
    let Some((hash, compacted)) = hashes.next() else { return Ok(report_not_comparable(CLUSTER, &report.reason)) };
    let theirs = StoreRevisions { newest, compacted };

    // At its compacted revision, a member returns a hash for the previous compaction, which is unknown.
    if compacted.is_some_and(|compacted| compacted >= revision) {
        return Ok(report_compacted(CLUSTER, revision, compacted));
    }
    // Right after a compaction to the newest revision, members report the previous compaction, which the file no longer
    // has.
    if ours.compacted.is_some_and(|compacted| compacted >= revision) {
        return Ok(report_compacted(CLUSTER, revision, ours.compacted));
    }
    if ours.compacted > compacted {
        return Ok(report_not_comparable(CLUSTER, "the file is compacted further than the cluster"));
    }

    let of_file =
        file_source::read_file(ctx, "file", file, move |image| compute_hashkv(image, Some(revision), compacted))
            .await?;
    Ok(if of_file.hash == hash {
        report_same_history(CLUSTER, ours, theirs, revision)
    } else {
        report_different(CLUSTER, revision, is_unrelated)
    })
}

/// Converts a failed comparison with the cluster to a finding, so that the other findings are still reported.
///
/// # Errors
/// The user pressed Ctrl-C, or the file itself cannot be read any more.
pub(super) fn explain_failure(compared: Result<Finding>) -> Result<Finding> {
    let Err(error) = compared else { return compared };
    if error.code() == CallInterrupted::CODE || error.argument_name() == Some("file") {
        return Err(error);
    }
    Ok(Finding { remedy: error.help().unwrap_or_default(), ..report_not_comparable(CLUSTER, &error.to_single_line()) })
}

/// Returns true if a requested comparison failed for a reason that may be temporary.
pub(super) fn is_failed_comparison(finding: &Finding) -> bool {
    finding.code == codes::NOT_COMPARABLE && finding.severity == Severity::Warning
}

/// Replaces the finding of an impossible comparison if the members show that the clusters differ.
pub(super) fn mark_other_cluster(found: Finding, is_unrelated: bool) -> Finding {
    if !is_unrelated || found.code != codes::NOT_COMPARABLE {
        return found;
    }

    let message = format!(
        "the two sides have no members in common: either they are different clusters, one was restored from a \
         snapshot of the other, or all members were replaced; {}",
        found.message
    );
    new_finding(
        Severity::Error,
        ErrorCode::OTHER_CLUSTER,
        message,
        "this file seems to be from a different cluster; restore it only if it is from the cluster that you want to recover",
    )
}

/// Reports that a corrupt file was not compared.
pub(super) fn report_not_compared(name: &str) -> Finding {
    let message = format!("the file was not compared with {name}, because the file is corrupt");
    new_finding(Severity::Info, ErrorCode::NOT_COMPARED, message, "")
}

/// Reports different data at the same revision.
pub(super) fn report_different(name: &str, revision: i64, is_unrelated: bool) -> Finding {
    let (code, reason) = if is_unrelated {
        (ErrorCode::OTHER_CLUSTER, "the two sides have no members in common, so they are different clusters")
    } else {
        (ErrorCode::OTHER_HISTORY, "the two sides are different clusters, or their histories have diverged")
    };
    let remedy = "do not restore this file over the other cluster. To see the differences, run `snapshot diff`";
    new_finding(Severity::Error, code, format!("the data differs from {name} at revision {revision}: {reason}"), remedy)
}

/// Reports the same history, and which side is newer.
pub(super) fn report_same_history(name: &str, ours: StoreRevisions, theirs: StoreRevisions, revision: i64) -> Finding {
    let behind = theirs.newest - ours.newest;
    let ahead = ours.newest - theirs.newest;
    let history = format!("the history is the same as in {name} up to revision {revision}");

    if behind > 0 {
        let message = format!("{history}, and the file is {behind} revisions behind");
        new_finding(Severity::Info, ErrorCode::BEHIND, message, "")
    } else if ahead > 0 {
        let message = format!("{history}, and the file is {ahead} revisions ahead");
        new_finding(
            Severity::Warning,
            ErrorCode::AHEAD,
            message,
            "this file has writes that are missing from the file or cluster that it was compared with; find out why before you rely on that one",
        )
    } else {
        let message = format!("{history}, which is the newest revision of both");
        new_finding(Severity::Info, ErrorCode::SAME_HISTORY, message, "")
    }
}

pub(super) fn report_compacted(name: &str, revision: i64, compacted: Option<i64>) -> Finding {
    let to = compacted.map_or_else(String::new, |compacted| format!(" to revision {compacted}"));
    let message =
        format!("cannot compare with {name}: the newest common revision is {revision}, and one side is compacted{to}");
    new_finding(Severity::Info, ErrorCode::NOT_COMPARABLE, message, "use a newer snapshot for the comparison")
}

pub(super) fn report_not_comparable(name: &str, reason: &str) -> Finding {
    new_finding(
        Severity::Warning,
        ErrorCode::NOT_COMPARABLE,
        format!("cannot compare with {name}: {reason}"),
        "check the members with `health`",
    )
}
