//! Writes a key or deletes keys, if no other client has written them since they were read. After a lost response, the
//! key history shows whether the request was applied.

use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use etcdsh_base::args::BadArgument;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::id::Revision;
use etcdsh_base::units::KeyBytes;
use etcdsh_base::value::Value;
use etcdsh_client::rpc::{Cluster, KeyChange, Node, RangeQuery, ReadConsistency, find_reader};
use etcdsh_observe::keys::{
    FirstChange, KeyScan, KeySelection, NewValue, format_key_count, label_key, read_listed_keys,
};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::{ClusterView, to_i64};
use etcdsh_storage::format::schema::KeyAccess;
use serde::{Deserialize, Serialize};

use crate::actions::restore_keys::BATCH_KEYS;
use crate::actions::{Action, ActionTraits, SaveSnapshot};
use crate::engine::{Executor, RunningStep, StepEffect};
use crate::report::ChangeReport;

/// The value is kept in the plan, and never written to a journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutKey {
    pub key: KeyBytes,
    /// The revision of its last change, or 0 if it does not exist. If it differs, nothing is written.
    pub unchanged: Revision,
    /// The revision at which it was read.
    pub revision: Revision,
}

#[async_trait(?Send)]
impl Action for PutKey {
    fn traits(&self) -> ActionTraits {
        ActionTraits::KEYS
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        label_key(&self.key.0)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let new = require_new_value(step)?;
        let keys = KeySelection::Key(self.key.clone());
        let put = step.send(async |writer, deadline| {
            writer.put_key(&self.key.0, &new.value, new.lease, self.unchanged, deadline).await
        });

        match put.await {
            Ok(Some(revision)) => Ok(report_write(1, "written", revision)),
            Ok(None) => Err(KeysChanged { keys }.into()),
            Err(error) if is_too_large(&error) => Err(refuse_large_value(&self.key.0)),
            Err(error) => Err(explain_denial(step, &keys, error).await),
        }
    }

    async fn resolve_lost_response(&self, step: &RunningStep<'_>, lost: Error) -> Result<StepEffect> {
        let new = require_new_value(step)?;
        let keys = KeySelection::Key(self.key.clone());
        let find_change = async || {
            let node = find_reader(step.cluster, ReadConsistency::Linearizable).await?;
            find_first_change(scan_changes_after(step.cluster, &node, &keys, self.revision).await?).await
        };
        let change = step.wait_for_outcome(lost, find_change).await?;

        // Any other change makes the comparison of the request fail.
        let is_ours = change.put.is_some_and(|item| *item.value == *new.value && item.lease == new.lease);
        if is_ours { Ok(report_write(1, "written", change.revision)) } else { Err(KeysChanged { keys }.into()) }
    }

    fn describe_result(&self, run: &Executor<'_>, report: &ChangeReport) -> Option<String> {
        describe_undo(run, report, Self::WORD)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteKeys {
    pub keys: KeySelection,
    /// The revision at which they were read.
    pub revision: Revision,
}

#[async_trait(?Send)]
impl Action for DeleteKeys {
    fn traits(&self) -> ActionTraits {
        ActionTraits::KEYS
    }

    fn is_destructive(&self) -> bool {
        true
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        self.keys.label()
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        find_no_keys(view)
    }

    fn predict(&self, view: &mut ClusterView) {
        if let Some(keys) = &mut view.inputs.keys {
            keys.count = 0;
        }
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        if let KeySelection::List(keys) = &self.keys {
            return delete_list(step, keys, self.revision).await;
        }

        match self.send_deletion(step).await {
            Ok(Deletion { count, revision }) => Ok(report_write(count, "deleted", revision)),
            Err(error) => Err(explain_denial(step, &self.keys, error).await),
        }
    }

    async fn resolve_lost_response(&self, step: &RunningStep<'_>, lost: Error) -> Result<StepEffect> {
        // The deletion of a list has read the outcome of each of its requests.
        if let KeySelection::List(_) = self.keys {
            return Err(lost);
        }

        let deletion = step.wait_for_outcome(lost, async || self.find_deletion(step.cluster).await).await?;
        Ok(report_write(deletion.count, "deleted", deletion.revision))
    }

    fn describe_result(&self, run: &Executor<'_>, report: &ChangeReport) -> Option<String> {
        // A purge of events cannot be undone.
        if run.allows(RefusalCode::KubernetesKey) && !matches!(self.keys, KeySelection::Key(_)) {
            return None;
        }
        describe_undo(run, report, Self::WORD)
    }
}

/// A transaction that has deleted keys.
struct Deletion {
    count: i64,
    revision: Revision,
}

impl DeleteKeys {
    /// Deletes the keys in one transaction.
    async fn send_deletion(&self, step: &RunningStep<'_>) -> Result<Deletion> {
        let ranges = self.keys.list_ranges();
        let deleted = step.send(async |writer, _| {
            writer.delete_keys(&ranges, self.revision, Instant::now() + step.copy_timeout()).await
        });
        match deleted.await? {
            Some((count, revision)) => Ok(Deletion { count, revision }),
            None => Err(KeysChanged { keys: self.keys.clone() }.into()),
        }
    }

    /// Looks for that transaction in the key history.
    async fn find_deletion(&self, cluster: &Arc<Cluster>) -> Result<Option<Deletion>> {
        let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
        let mut query = RangeQuery { limit: 1, ..self.keys.to_query(self.revision, true) };
        if let KeySelection::List(_) = self.keys {
            query.end.clear();
        }
        let Some(first) = node.read_range(&query, cluster.call_deadline()).await?.items.into_iter().next() else {
            return Ok(None);
        };

        let key = KeySelection::Key(KeyBytes(first.key));
        let scan = scan_changes_after(cluster, &node, &key, self.revision).await?;
        let Some(change) = find_first_change(scan.with_deletions_only()).await? else {
            return Ok(None);
        };

        // The request deletes all keys at once. Another client may have deleted only this one.
        let is_ours = self.count_keys(cluster, &node, change.revision).await? == 0;
        let deleted = self.count_keys(cluster, &node, Revision(change.revision.0 - 1)).await?;
        Ok(if is_ours { Some(Deletion { count: deleted, revision: change.revision }) } else { None })
    }

    async fn count_keys(&self, cluster: &Cluster, node: &Node, at: Revision) -> Result<i64> {
        if let KeySelection::List(listed) = &self.keys {
            return Ok(to_i64(read_listed_keys(cluster, node, listed, at, true).await?.len()));
        }
        let query = RangeQuery { count_only: true, ..self.keys.to_query(at, true) };
        Ok(node.read_range(&query, cluster.call_deadline()).await?.count)
    }
}

/// Deletes a part of a list in one transaction, and looks for its outcome if the response is lost.
async fn delete_part(step: &RunningStep<'_>, part: &[KeyBytes], planned: Revision) -> Result<Deletion> {
    step.ctx.check_cancelled()?;
    let part = DeleteKeys { keys: KeySelection::List(part.to_vec()), revision: planned };
    match part.send_deletion(step).await {
        Err(lost) if lost.send_state() == Some(SendState::Maybe) => {
            step.wait_for_outcome(lost, async || part.find_deletion(step.cluster).await).await
        }
        deleted => deleted,
    }
}

/// Deletes a list of keys, in transactions as large as the server accepts.
async fn delete_list(step: &RunningStep<'_>, keys: &[KeyBytes], planned: Revision) -> Result<StepEffect> {
    let mut rest = keys;
    let mut size = BATCH_KEYS;
    let mut deleted = 0;
    let mut first_revision = None;
    let mut last = planned;
    while !rest.is_empty() {
        let (part, later) = rest.split_at(size.min(rest.len()));
        match delete_part(step, part, planned).await {
            Ok(Deletion { count, revision }) => {
                rest = later;
                deleted += count;
                first_revision.get_or_insert(revision);
                last = revision;
                step.ctx.send_event(&OperationEvent::Keys { done: deleted, total: keys.len().try_into().ok() });
            }
            Err(error) if is_too_large(&error) && part.len() > 1 => size = part.len() / 2,
            Err(source) if deleted == 0 => return Err(source),
            Err(source) => return Err(DeletionStopped { deleted, source }.into()),
        }
    }

    let first = first_revision.unwrap_or(planned);
    let mut effect = report_write(deleted, "deleted", first);
    if last > first
        && let Some(result) = effect.result.as_mut().and_then(Value::as_record_mut)
    {
        result.insert("last_revision", last.0);
        effect.detail.push_str(&format!(" to {last}"));
    }
    Ok(effect)
}

pub(super) fn find_no_keys(view: &ClusterView) -> Option<String> {
    if view.inputs.keys.as_ref()?.count == 0 { Some("no keys match".to_owned()) } else { None }
}

fn require_new_value<'r>(run: &Executor<'r>) -> Result<&'r NewValue> {
    run.plan().new_value.as_ref().ok_or_else(|| Error::internal("the plan has no value to write"))
}

/// Prepares a scan of the changes of a key after a revision, up to the current one.
async fn scan_changes_after(
    cluster: &Arc<Cluster>,
    node: &Node,
    key: &KeySelection,
    after: Revision,
) -> Result<KeyScan> {
    let now = read_revision(cluster, node, key).await?;
    Ok(KeyScan::new(cluster, key, Revision(after.0 + 1), now))
}

async fn find_first_change(scan: KeyScan) -> Result<Option<KeyChange>> {
    let mut first = FirstChange::default();
    scan.read_changes(&mut first).await?;
    Ok(first.0)
}

/// Returns the current revision.
pub async fn read_revision(cluster: &Cluster, node: &Node, keys: &KeySelection) -> Result<Revision> {
    Ok(node.read_range(&keys.to_probe(Revision(0)), cluster.call_deadline()).await?.revision)
}

/// Adds the missing permission to the error of the member that got the last request.
pub(super) async fn explain_denial(step: &RunningStep<'_>, keys: &KeySelection, error: Error) -> Error {
    let Some(Ok(node)) = step.last_endpoint.borrow().as_ref().map(|at| step.cluster.node(at)) else { return error };
    let (key, end) = keys.to_range();
    node.explain_denial(error, KeyAccess::ReadWrite, &key, &end).await
}

/// Reports keys that were written or deleted. `change undo` needs the revision.
fn report_write(count: i64, verb: &str, revision: Revision) -> StepEffect {
    let detail = format!("{} {verb} at revision {revision}", format_key_count(count));
    StepEffect::with_fields(detail, [("revision", Value::Int(revision.0)), ("keys", Value::Int(count))])
}

/// Says how to revert the writes or deletions of a step.
pub(super) fn describe_undo(run: &Executor<'_>, report: &ChangeReport, word: &str) -> Option<String> {
    report.find_step(word)?.find_number("revision")?;

    let until = if report.find_step(SaveSnapshot::WORD).is_some() {
        "while the snapshot exists"
    } else {
        "before a compaction"
    };
    let allow = if run.allows(RefusalCode::KubernetesKey) { " --allow kubernetes_key" } else { "" };
    Some(format!("Undo {until}: `change undo {}{allow}`", report.change_id.as_ref()?))
}

/// Returns whether a server refused a request for its size or its number of keys. Both limits are flags.
pub(super) fn is_too_large(error: &Error) -> bool {
    error.code() == codes::TOO_LARGE && error.send_state() == Some(SendState::Answered)
}

/// Returns the error for a value that the members do not accept.
pub fn refuse_large_value(key: &[u8]) -> Error {
    let problem =
        format!("of {} is too large for the members' --max-request-bytes, which is 1.5 MiB by default", label_key(key));
    BadArgument::invalid("value", problem, "store a smaller value, or split it over several keys").into()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("a transaction failed after {deleted} of the listed keys were deleted")]
#[info(code = source.code())]
#[help("{help}`change undo` with the ID of this run restores the deleted keys", help = source.help_before(". "))]
struct DeletionStopped {
    deleted: i64,
    source: Error,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} changed after the plan was made, so nothing was written", self.subject())]
#[info(code = "keys_changed", sent = SendState::Answered, retryable)]
#[help(if let KeySelection::Key(_) = keys, "`history {}` shows what changed; run the command again if you still want to make the change", keys.to_arguments())]
#[help("another client is writing to these keys; run the command again, or stop that client first")]
pub struct KeysChanged {
    pub keys: KeySelection,
}

impl KeysChanged {
    fn subject(&self) -> String {
        match &self.keys {
            KeySelection::Key(key) => label_key(&key.0),
            _ => format!("a key in {}", self.keys.label()),
        }
    }
}

/// Checks that a key is as its caller has read it. A key that does not exist has the revision 0.
///
/// # Errors
/// It has changed since.
pub fn check_mod_revision(key: &KeyBytes, expected: Option<i64>, found: Option<Revision>) -> Result<()> {
    match expected {
        Some(..0) => {
            Err(BadArgument::invalid("mod_revision", "is negative", "pass the mod_revision that `get` shows").into())
        }
        Some(0) if found.is_some() => Err(KeyAlreadyExists { keys: KeySelection::Key(key.clone()) }.into()),
        Some(expected) if expected != found.map_or(0, |found| found.0) => {
            Err(ChangedSinceRead { keys: KeySelection::Key(key.clone()), expected, found }.into())
        }
        _ => Ok(()),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error(
    "{} has changed since it was read, so nothing was written: {}, not {expected}",
    keys.label(),
    found.map_or_else(|| "it does not exist, so its mod_revision is 0".to_owned(), |found| format!("its mod_revision is {found}"))
)]
#[info(code = "keys_changed", sent = SendState::Never)]
#[help("read the key again; `history {}` shows what changed", keys.to_arguments())]
struct ChangedSinceRead {
    keys: KeySelection,
    expected: i64,
    found: Option<Revision>,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} already exists, so nothing was written", keys.label())]
#[info(code = "keys_changed", sent = SendState::Never)]
#[help("a mod_revision of 0 requires that the key does not exist; `get {}` shows it", keys.to_arguments())]
struct KeyAlreadyExists {
    keys: KeySelection,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for PutKey {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![PutKey { key: KeyBytes(b"/a".to_vec()), unchanged: Revision(1), revision: Revision(1) }]
        }
    }

    impl ActionSamples for DeleteKeys {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![DeleteKeys { keys: KeySelection::Prefix(KeyBytes(b"/a".to_vec())), revision: Revision(1) }]
        }
    }
}
