//! Parameters that take a revision or a time. etcd does not store times, so the revisions that this machine recorded are used.

use crate::args::BadArgument;
use crate::change::observe::{ObserveDepth, observe_cluster};
use crate::change::revision_samples::{RecordedRevision, find_revision_at, record_revision};
use crate::change::view::ClusterView;
use crate::context::{CallContext, ReadSource};
use crate::error::{ErrorInfo, Result};
use crate::event::OperationEvent;
use crate::id::ClusterId;
use crate::units::{ElapsedTime, UtcTimestamp, format_minutes};

/// The age of a recorded revision, before the requested time, from which on the user is told.
const NOTABLE_AGE_NS: i64 = 60_000_000_000;

/// Returns the revision that the arguments `revision` and `at` select, if any.
///
/// # Errors
/// Both are given; the source is a file; or no revision of that time is known.
pub(crate) async fn resolve_revision(
    ctx: &CallContext<'_>,
    revision: Option<i64>,
    at: Option<UtcTimestamp>,
) -> Result<Option<i64>> {
    let Some(at) = at else { return Ok(revision) };
    if revision.is_some() {
        return Err(BadArgument::invalid("at", "cannot be combined with revision", "pass only one of them").into());
    }
    let ReadSource::Cluster(cluster) = ctx.read_source()? else {
        let help = "pass `--revision`; `snapshot status` shows the newest one";
        return Err(BadArgument::invalid("at", "needs a running cluster", help).into());
    };
    let view = observe_cluster(&cluster.for_keys(), ObserveDepth::Status).await?;
    Ok(Some(resolve_time(ctx, &view, "at", at)?.revision.0))
}

/// Returns the newest revision that was recorded up to a time. `argument` is the name of the parameter.
///
/// # Errors
/// The time is in the future, or no revision of that time is known.
pub(crate) fn resolve_time(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    argument: &'static str,
    at: UtcTimestamp,
) -> Result<RecordedRevision> {
    if at > UtcTimestamp::now() {
        return Err(BadArgument::invalid(argument, "is in the future", "use a time in the past").into());
    }
    record_revision(ctx.caller_dirs(), view);
    let found = find_revision_at(ctx.caller_dirs(), view, at).map_err(|oldest| RevisionTimeUnknown {
        argument,
        at,
        oldest,
        cluster: view.cluster_id,
    })?;
    let age = at.0.saturating_sub(found.time.0);
    if !found.is_exact && age >= NOTABLE_AGE_NS {
        let message = format!(
            "revision {} is used, from {}: it is the last one that this machine recorded, {} before the requested time",
            found.revision,
            format_minutes(found.time.0),
            ElapsedTime(age).to_words()
        );
        ctx.send_event(&OperationEvent::Warning { message });
    }
    Ok(found)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the revision of cluster {cluster} at {} is unknown on this machine{}", format_minutes(at.0), self.describe_oldest())]
#[info(code = "time_unknown", argument = *argument)]
#[help("every change records the revision; use a later time, or a revision: `history KEY` shows those of a key")]
struct RevisionTimeUnknown {
    argument: &'static str,
    at: UtcTimestamp,
    oldest: Option<UtcTimestamp>,
    cluster: ClusterId,
}

impl RevisionTimeUnknown {
    fn describe_oldest(&self) -> String {
        self.oldest.map(|time| format!("; the oldest known time is {}", format_minutes(time.0))).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::summarize_errors;

    #[test]
    fn unknown_time_names_the_oldest_known_one() {
        let error = |oldest| RevisionTimeUnknown { argument: "at", at: UtcTimestamp(0), oldest, cluster: ClusterId(1) };
        let errors = [error(None), error(Some(UtcTimestamp(1_790_000_000_000_000_000)))].map(Into::into);
        insta::assert_snapshot!(summarize_errors(errors), @"
        time_unknown (at): 00:00 1 1970-01-01
          help: `history KEY`
        time_unknown (at): 00:00 1 14:13 1970-01-01 2026-09-21
          help: `history KEY`
        ");
    }
}
