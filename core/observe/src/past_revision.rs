//! The revision that `--at` means on a running cluster. Revision samples give only a lower and an upper limit, so the
//! answer is exact if the selected keys have no event between them, and unknown otherwise.

use std::collections::VecDeque;

use etcdsh_base::args::BadArgument;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::id::Revision;
use etcdsh_base::units::{UtcTimestamp, format_rfc3339};
use etcdsh_client::rpc::KeyChange;
use itertools::Itertools;

use crate::call::context::{CallContext, ReadSource};
use crate::keys::{ChangeSink, KeyScan, KeySelection, is_revision_readable, label_key};
use crate::members::{ObserveDepth, observe_cluster};
use crate::revision_samples::{RecordedRevision, resolve_time};

/// The number of revisions that an error lists.
const LISTED_REVISIONS: usize = 10;

/// Returns the revision that the arguments `revision` and `at` select for some keys, if any.
///
/// # Errors
/// Those of [`find_recorded_revision`] and [`RecordedRevision::require_exact`].
pub async fn resolve_revision(
    ctx: &CallContext<'_>,
    revision: Option<i64>,
    at: Option<UtcTimestamp>,
    keys: &KeySelection,
) -> Result<Option<i64>> {
    let Some(recorded) = find_recorded_revision(ctx, revision, at).await? else { return Ok(revision) };
    Ok(Some(recorded.require_exact(ctx, keys, &|_| true).await?.0))
}

/// Returns the recorded revisions around the argument `at`, if that is given.
///
/// # Errors
/// `revision` is given too; the source is a file; or no revision of that time is known.
pub async fn find_recorded_revision(
    ctx: &CallContext<'_>,
    revision: Option<i64>,
    at: Option<UtcTimestamp>,
) -> Result<Option<RecordedRevision>> {
    let Some(at) = at else { return Ok(None) };
    if revision.is_some() {
        return Err(
            BadArgument::invalid("at", "cannot be combined with revision", "pass either a time or a revision").into()
        );
    }
    let ReadSource::Cluster(cluster) = ctx.read_source()? else {
        let help = "pass `--revision`; `snapshot status` shows the newest revision";
        return Err(BadArgument::invalid("at", "needs a running cluster", help).into());
    };

    let view = observe_cluster(&cluster.for_keys(), ObserveDepth::Status).await?;
    resolve_time(ctx, &view, "at", at).map(Some)
}

/// Tells whether a call reads a key of its range.
type KeyFilter<'f> = &'f (dyn Fn(&[u8]) -> bool + Sync);

impl RecordedRevision {
    /// Returns a revision at which the selected keys were as at the requested time.
    ///
    /// # Errors
    /// They were changed between the two recorded revisions.
    pub async fn require_exact(
        self,
        ctx: &CallContext<'_>,
        keys: &KeySelection,
        is_read: KeyFilter<'_>,
    ) -> Result<Revision> {
        let RecordedRevision { revision, next, at } = self;
        let cluster = ctx.require_cluster()?;
        // The read of a compacted revision fails by itself, with the advice of its operation.
        if revision == next || !is_revision_readable(cluster, keys, revision).await? {
            return Ok(revision);
        }

        let mut events = LastEvents { is_read, count: 0, last: VecDeque::new() };
        KeyScan::new(cluster, keys, Revision(revision.0 + 1), next).read_changes(&mut events).await?;
        if events.count == 0 {
            return Ok(revision);
        }
        Err(RevisionInDoubt { at, before: revision, count: events.count, last: events.last }.into())
    }
}

/// The events of the selected keys in one revision.
#[derive(Debug)]
struct RevisionEvents {
    revision: Revision,
    first_key: Vec<u8>,
    is_deletion: bool,
    others: usize,
}

impl RevisionEvents {
    fn describe(&self) -> String {
        let verb = if self.is_deletion { "delete" } else { "put" };
        let others = if self.others > 0 { format!(", and {} more", self.others) } else { String::new() };
        format!("{} ({verb} {}{others})", self.revision, label_key(&self.first_key))
    }
}

/// Counts the revisions with events, and keeps the last ones.
struct LastEvents<'f> {
    is_read: KeyFilter<'f>,
    count: usize,
    last: VecDeque<RevisionEvents>,
}

impl ChangeSink for LastEvents<'_> {
    async fn accept_changes(&mut self, changes: Vec<KeyChange>) -> Result<()> {
        for KeyChange { revision, key, put, .. } in changes {
            if !(self.is_read)(&key) {
                continue;
            }
            if let Some(known) = self.last.back_mut()
                && known.revision == revision
            {
                known.others += 1;
                continue;
            }

            self.count += 1;
            self.last.push_back(RevisionEvents { revision, first_key: key, is_deletion: put.is_none(), others: 0 });
            if self.last.len() > LISTED_REVISIONS {
                self.last.pop_front();
            }
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error(
    "this host has no record of which of these revisions came before {}: {}",
    format_rfc3339(at.0),
    self.list_revisions()
)]
#[info(code = "time_unknown", argument = "at", sent = SendState::Never)]
#[help(
    "in place of `--at`, pass one of them as `--revision`, or `--revision {before}` for the state before all of them. \
     `backup follow` records the time of every revision"
)]
struct RevisionInDoubt {
    at: UtcTimestamp,
    before: Revision,
    count: usize,
    last: VecDeque<RevisionEvents>,
}

impl RevisionInDoubt {
    fn list_revisions(&self) -> String {
        let listed = self.last.iter().map(RevisionEvents::describe).join(", ");
        match self.count - self.last.len() {
            0 => listed,
            earlier => format!("{listed}, and {earlier} earlier ones"),
        }
    }
}
