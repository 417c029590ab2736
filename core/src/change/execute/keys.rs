//! Steps that write keys. After a lost response, the key history shows whether the request was applied.

use std::time::Instant;

use super::restore_keys::BATCH_KEYS;
use super::run::{CONNECTION_SETTLE_TIME, Executor, StepEffect};
use crate::args::BadArgument;
use crate::change::key_scan::{FirstChange, KeyScan};
use crate::change::key_selection::{KeySelection, NewValue, label_key};
use crate::change::plan::ChangeAction;
use crate::change::step_errors::OutcomeUnknown;
use crate::change::stored_keys::read_listed_keys;
use crate::change::view::ClusterView;
use crate::error::{Error, ErrorInfo, Result, SendState};
use crate::event::OperationEvent;
use crate::format::schema::KeyAccess;
use crate::id::Revision;
use crate::rpc::{Node, RangeQuery, ReadConsistency, find_reader};
use crate::units::KeyBytes;
use crate::value::{Record, Value};
use crate::wait::{MAX_PAUSE, sleep_cancellable};

/// Reports keys that were written or deleted. `change undo` needs the revision.
pub(super) fn report_write(count: i64, verb: &str, revision: Revision) -> StepEffect {
    let mut result = Record::new();
    result.insert("revision", revision.0);
    result.insert("keys", count);
    let keys = if count == 1 { "key" } else { "keys" };
    let detail = format!("{count} {keys} {verb} at revision {revision}");
    StepEffect { detail, result: Some(Value::Record(result)), already: false }
}

impl Executor<'_, '_> {
    /// Returns the value to write.
    pub(super) fn new_value(&self) -> Result<&NewValue> {
        self.plan().new_value.as_ref().ok_or_else(|| Error::internal("the plan has no value to write"))
    }

    /// Finds out whether a write was applied whose response was lost.
    pub(super) async fn resolve_lost_write(&self, action: &ChangeAction, lost: Error) -> Result<StepEffect> {
        // It has read the outcome of each of its requests.
        if matches!(
            action,
            ChangeAction::RestoreKeys { .. } | ChangeAction::DeleteKeys { keys: KeySelection::List(_), .. }
        ) {
            return Err(lost);
        }
        self.wait_for_write(action, lost).await
    }

    async fn wait_for_write(&self, action: &ChangeAction, lost: Error) -> Result<StepEffect> {
        let start = Instant::now();
        while start.elapsed() < self.bound.min(CONNECTION_SETTLE_TIME) {
            match self.ctx.run_cancellable(self.find_write(action)).await {
                Ok(Some(effect)) => return Ok(effect),
                Err(error) if error.code() == KeysChanged::CODE => return Err(error),
                _ => {}
            }
            if sleep_cancellable(self.ctx, MAX_PAUSE).await.is_err() {
                break;
            }
        }
        Err(OutcomeUnknown { step: action.word(), source: lost }.into())
    }

    /// Looks for the effect of a write in the key history.
    async fn find_write(&self, action: &ChangeAction) -> Result<Option<StepEffect>> {
        let node = find_reader(self.cluster, ReadConsistency::Linearizable).await?;
        match action {
            ChangeAction::PutKey { key, revision, .. } => {
                let keys = KeySelection::Key(key.clone());
                let Some(change) = self.find_first_change(&node, &keys, *revision, false).await? else {
                    return Ok(None);
                };
                // Any other change makes the comparison of the request fail.
                let new = self.new_value()?;
                let is_ours = change.put.is_some_and(|item| *item.value == *new.value && item.lease == new.lease);
                if is_ours {
                    Ok(Some(report_write(1, "written", change.revision)))
                } else {
                    Err(KeysChanged { keys }.into())
                }
            }
            ChangeAction::DeleteKeys { keys, revision } => {
                let mut first = RangeQuery { limit: 1, ..keys.to_query(*revision, true) };
                if let KeySelection::List(_) = keys {
                    first.end.clear();
                }
                let first = node.read_range(&first, self.cluster.call_deadline()).await?.items.into_iter().next();
                let Some(first) = first else { return Ok(None) };
                let first = KeySelection::Key(KeyBytes(first.key));
                let Some(change) = self.find_first_change(&node, &first, *revision, true).await? else {
                    return Ok(None);
                };
                // The request deletes all keys at once. Another client may have deleted only this one.
                let is_ours = self.count_keys(&node, keys, change.revision).await? == 0;
                let deleted = self.count_keys(&node, keys, Revision(change.revision.0 - 1)).await?;
                Ok(is_ours.then(|| report_write(deleted, "deleted", change.revision)))
            }
            _ => Ok(None),
        }
    }

    /// Returns the first change of a key after a revision.
    async fn find_first_change(
        &self,
        node: &Node,
        keys: &KeySelection,
        after: Revision,
        deletions_only: bool,
    ) -> Result<Option<crate::rpc::KeyChange>> {
        let (from, upto) = (Revision(after.0 + 1), self.read_revision(node, keys).await?);
        let scan = KeyScan::new(self.cluster, keys, from, upto);
        let mut first = FirstChange::default();
        (if deletions_only { scan.with_deletions_only() } else { scan }).read_changes(&mut first).await?;
        Ok(first.0)
    }

    /// Returns the current revision.
    pub(super) async fn read_revision(&self, node: &Node, keys: &KeySelection) -> Result<Revision> {
        Ok(node.read_range(&keys.to_probe(Revision(0)), self.cluster.call_deadline()).await?.revision)
    }

    /// Writes, deletes or restores keys, and explains the refusals of the server.
    pub(super) async fn write_keys(&mut self, action: &ChangeAction, view: &ClusterView) -> Result<StepEffect> {
        let (written, (key, end)) = match action {
            ChangeAction::DeleteKeys { keys: KeySelection::List(keys), revision } => {
                return self.delete_list(keys, *revision, view).await;
            }
            ChangeAction::RestoreKeys { keys: KeySelection::List(_), .. } => {
                return self.restore_keys(action, view).await;
            }
            ChangeAction::RestoreKeys { keys, .. } => (self.restore_keys(action, view).await, keys.to_range()),
            ChangeAction::DeleteKeys { keys, .. } => (self.send_action(action, view).await, keys.to_range()),
            ChangeAction::PutKey { key, .. } => match self.send_action(action, view).await {
                Err(error) if is_too_large(&error) => return Err(refuse_large_value()),
                written => (written, (key.0.clone(), Vec::new())),
            },
            _ => return Err(Error::internal("another action was to write keys")),
        };
        match (written, &self.last_endpoint) {
            (Err(error), Some(at)) => {
                Err(self.cluster.node(at)?.explain_denial(error, KeyAccess::ReadWrite, &key, &end).await)
            }
            (written, _) => written,
        }
    }

    /// Deletes a list of keys, in transactions as large as the server accepts.
    async fn delete_list(&mut self, keys: &[KeyBytes], planned: Revision, view: &ClusterView) -> Result<StepEffect> {
        let (mut rest, mut size, mut deleted, mut revisions) = (keys, BATCH_KEYS, 0, None);
        while !rest.is_empty() {
            let (part, later) = rest.split_at(size.min(rest.len()));
            match self.delete_part(part, planned, view).await {
                Ok((count, at)) => {
                    (rest, deleted) = (later, deleted + count);
                    revisions = Some((revisions.map_or(at, |(first, _)| first), at));
                    self.ctx.send_event(&OperationEvent::Keys { done: deleted, total: keys.len().try_into().ok() });
                }
                Err(error) if is_too_large(&error) && part.len() > 1 => size = part.len() / 2,
                Err(source) if deleted == 0 => return Err(source),
                Err(source) => return Err(DeletionStopped { deleted, source }.into()),
            }
        }
        let (first, last) = revisions.unwrap_or((planned, planned));
        let mut effect = report_write(deleted, "deleted", first);
        if let Some(result) = effect.result.as_mut().and_then(Value::as_record_mut).filter(|_| last > first) {
            result.insert("last_revision", last.0);
            effect.detail.push_str(&format!(" to {last}"));
        }
        Ok(effect)
    }

    /// Deletes keys in one transaction. Returns their number, and its revision.
    async fn delete_part(
        &mut self,
        keys: &[KeyBytes],
        planned: Revision,
        view: &ClusterView,
    ) -> Result<(i64, Revision)> {
        self.ctx.check_cancelled()?;
        let action = ChangeAction::DeleteKeys { keys: KeySelection::List(keys.to_vec()), revision: planned };
        let effect = match self.send_action(&action, view).await {
            Err(lost) if lost.send_state() == Some(SendState::Maybe) => self.wait_for_write(&action, lost).await?,
            effect => effect?,
        };
        let field = |name| effect.result.as_ref()?.as_record()?.get(name);
        match (field("keys"), field("revision")) {
            (Some(Value::Int(count)), Some(Value::Int(at))) => Ok((*count, Revision(*at))),
            _ => Err(Error::internal("a deletion has no revision")),
        }
    }

    /// Counts the selected keys at a revision.
    async fn count_keys(&self, node: &Node, keys: &KeySelection, at: Revision) -> Result<i64> {
        if let KeySelection::List(listed) = keys {
            return Ok(read_listed_keys(self.cluster, node, listed, at, true)
                .await?
                .len()
                .try_into()
                .unwrap_or(i64::MAX));
        }
        let query = RangeQuery { count_only: true, ..keys.to_query(at, true) };
        Ok(node.read_range(&query, self.cluster.call_deadline()).await?.count)
    }
}

/// Returns whether a server refused a request for its size or its number of keys. Both limits are flags.
pub(super) fn is_too_large(error: &Error) -> bool {
    error.code() == "too_large" && error.send_state() == Some(SendState::Answered)
}

/// Returns the error for a value that the members do not accept.
pub(crate) fn refuse_large_value() -> Error {
    let problem = "is too large for the members' --max-request-bytes, which is 1.5 MiB by default";
    BadArgument::invalid("value", problem, "store a smaller value, or split it over several keys").into()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{deleted} keys of the list are deleted, and the next transaction failed")]
#[info(code = source.code())]
#[help("{help}`change undo` with the ID of this run restores the deleted keys", help = source.help_before(". "))]
struct DeletionStopped {
    deleted: i64,
    source: Error,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} changed after the plan was made, so nothing was written", self.subject())]
#[info(code = "keys_changed", sent = SendState::Answered, retryable)]
#[help(if let KeySelection::Key(_) = keys, "`history {}` shows the change; run the command again if it still applies", keys.to_arguments())]
#[help("another client writes there; run the command again, or stop that client first")]
pub(crate) struct KeysChanged {
    pub(crate) keys: KeySelection,
}

impl KeysChanged {
    fn subject(&self) -> String {
        match &self.keys {
            KeySelection::Key(key) => label_key(&key.0),
            _ => format!("a key of {}", self.keys.label()),
        }
    }
}
