//! Writes and deletes many keys, in transactions that each fail if another client has changed one of their keys. Before
//! the first one, the keys and the hashes of their new values are saved, so that `change undo` also knows the writes of
//! a run that was killed.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use aws_lc_rs::digest::{SHA256, digest};
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::file::{FileWriteError, random_suffix};
use etcdsh_base::id::{ClusterId, Revision};
use etcdsh_base::units::KeyBytes;
use etcdsh_base::value::Value;
use etcdsh_client::rpc::{KeyEdit, ReadConsistency, find_reader};
use etcdsh_observe::edits::{EditFile, EditWriter, KeyDifference, SentMarks};
use etcdsh_observe::keys::{KeySelection, format_key_count, read_listed_keys};
use etcdsh_observe::view::{ClusterView, to_i64};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::restore_keys::{BATCH_BYTES, BATCH_KEYS, PARALLEL_BATCHES};
use super::write_keys::{KeysChanged, describe_undo, is_too_large, refuse_large_value};
use crate::ChangePlan;
use crate::actions::{Action, ActionTraits};
use crate::engine::{Executor, RunningStep, StepEffect};
use crate::report::ChangeReport;

/// The most guards of a difference. They leave room for one edit among the comparisons that etcd accepts by default.
pub const MAX_GUARDS: usize = BATCH_KEYS - 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditKeys {
    /// The name of the file with the keys, in the state directory.
    pub list: String,
    /// The revision at which they were read.
    pub revision: Revision,
    pub count: i64,
}

pub fn hash_value(value: &[u8]) -> Vec<u8> {
    digest(&SHA256, value).as_ref().to_vec()
}

impl ChangePlan {
    /// Adds the step that applies a difference, unless that is empty.
    #[must_use]
    pub fn with_difference(self, difference: &KeyDifference, remark: &str) -> Self {
        let revision = difference.created.revision;
        let count = difference.count();
        if count == 0 {
            return self;
        }

        let action = EditKeys::new(self.cluster_id, revision, count);
        ChangePlan { difference: Some(difference.clone()), ..self.with_step(action, difference.describe() + remark) }
    }
}

#[async_trait(?Send)]
impl Action for EditKeys {
    fn traits(&self) -> ActionTraits {
        ActionTraits::KEYS
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        format_key_count(self.count)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let difference = step.plan().difference.as_ref().ok_or_else(|| Error::internal("the plan has no edits"))?;
        let largest = self.save_list(&step.ctx.caller_dirs().state, &difference.edits)?;
        let marks = SentMarks::create(&self.locate_list(&step.ctx.caller_dirs().state))?;
        if let Some(largest) = largest {
            check_size_accepted(step, largest).await?;
        }

        let written = self.write_edits(step, difference, &marks).await?;
        let (first, last) = written.revisions.unwrap_or((self.revision, self.revision));

        let created = difference.created.count;
        let changed = difference.changed.count;
        let deleted = difference.deleted.count;
        let fields = [
            ("keys", written.keys),
            ("created", created),
            ("changed", changed),
            ("deleted", deleted),
            ("revision", first.0),
            ("last_revision", last.0),
        ];
        let detail = format!(
            "{} created, {changed} changed and {deleted} deleted, up to revision {last}",
            format_key_count(created)
        );
        Ok(StepEffect::with_fields(detail, fields.map(|(name, number)| (name, Value::Int(number)))))
    }

    /// The step has already looked for the outcome of each of its requests.
    async fn resolve_lost_response(&self, _step: &RunningStep<'_>, lost: Error) -> Result<StepEffect> {
        Err(lost)
    }

    fn describe_result(&self, run: &Executor<'_>, report: &ChangeReport) -> Option<String> {
        describe_undo(run, report, Self::WORD)
    }
}

impl EditKeys {
    pub fn new(cluster: ClusterId, revision: Revision, count: i64) -> Self {
        EditKeys { list: format!("{cluster}-{revision}-{}.edits", random_suffix()), revision, count }
    }

    pub fn locate_list(&self, state: &Path) -> PathBuf {
        state.join("edits").join(&self.list)
    }

    /// Saves the keys with the hashes of their values. Returns the largest edit, if it may be too large for the
    /// members.
    pub(super) fn save_list(&self, state: &Path, edits: &EditFile) -> Result<Option<KeyEdit>> {
        let path = self.locate_list(state);
        let directory = state.join("edits");
        std::fs::create_dir_all(&directory).map_err(|source| FileWriteError::from_io("create", &directory, source))?;

        let mut list = EditWriter::create(&path)?;
        let mut reader = edits.read_edits()?;
        let mut largest = None;
        let mut largest_size = BATCH_BYTES;
        while let Some(edit) = reader.read_edit()? {
            list.add_edit(&KeyEdit { key: edit.key.clone(), value: edit.value.as_deref().map(hash_value), ..edit })?;
            let size = edit.key.len() + edit.value.as_ref().map_or(0, Vec::len);
            if size > largest_size {
                largest_size = size;
                largest = Some(edit);
            }
        }

        list.finish(true)?;
        Ok(largest)
    }

    /// Writes all edits in concurrent batches. After a failure, it begins no more, and waits for those that run.
    async fn write_edits(
        &self,
        step: &RunningStep<'_>,
        difference: &KeyDifference,
        marks: &SentMarks,
    ) -> Result<WrittenEdits> {
        let mut reader = difference.edits.read_edits()?;
        let batch_keys = BATCH_KEYS - difference.guards.len();
        let mut next = 0;
        let mut take_batch = || -> Result<_> {
            step.ctx.check_cancelled()?;
            let batch = reader.read_batch(batch_keys, BATCH_BYTES / 2)?;
            if batch.is_empty() {
                return Ok(None);
            }

            let range = next..next + batch.len();
            next = range.end;
            marks.mark(range.clone(), true)?;
            Ok(Some((range, batch)))
        };

        let mut running = FuturesUnordered::new();
        let mut written = WrittenEdits::default();
        let mut failure = None;
        loop {
            while failure.is_none() && running.len() < PARALLEL_BATCHES {
                match take_batch() {
                    Ok(Some((range, batch))) => {
                        running.push(async move { (range, write_batch(step, batch, difference).await) })
                    }
                    Ok(None) => break,
                    Err(error) => failure = Some(error),
                }
            }

            let Some((range, BatchOutcome { transactions, error })) = running.next().await else { break };
            if error.as_ref().is_some_and(is_not_applied) {
                let applied: usize = transactions.iter().map(|transaction| transaction.keys).sum();
                // If this fails, undo still compares the values.
                let _ = marks.mark(range.start + applied..range.end, false);
            }

            for transaction in transactions {
                written.add(transaction.keys, transaction.revision);
            }
            failure = failure.or(error);
            step.ctx.send_event(&OperationEvent::Keys { done: written.keys, total: Some(self.count) });
        }

        match failure {
            None => Ok(written),
            Some(source) if written.revisions.is_none() => Err(source),
            Some(source) => Err(EditsStopped { done: written.keys, count: self.count, source }.into()),
        }
    }
}

#[derive(Default)]
struct WrittenEdits {
    keys: i64,
    /// The revisions of the first and the last transaction.
    revisions: Option<(Revision, Revision)>,
}

impl WrittenEdits {
    fn add(&mut self, keys: usize, revision: Revision) {
        let (first, last) = self.revisions.unwrap_or((revision, revision));
        self.revisions = Some((first.min(revision), last.max(revision)));
        self.keys += to_i64(keys);
    }
}

/// Returns true if an error proves that its transaction has written nothing.
fn is_not_applied(error: &Error) -> bool {
    error.code() == etcdsh_base::codes::KEYS_CHANGED || error.send_state() == Some(SendState::Never)
}

async fn check_size_accepted(step: &RunningStep<'_>, largest: KeyEdit) -> Result<()> {
    // The condition is never true, so this only shows whether the members accept the size.
    let probe = [KeyEdit { key: largest.key.clone(), unchanged: Revision(-1), ..largest }];
    let sent = step.send(async |writer, deadline| writer.edit_keys(&probe, &[], false, deadline).await).await;
    sent.map_err(|error| if is_too_large(&error) { refuse_large_value(&largest.key) } else { error })?;
    Ok(())
}

struct AppliedTransaction {
    keys: usize,
    revision: Revision,
}

/// What was written of a batch, in the order of its edits, and the error that has ended it early.
struct BatchOutcome {
    transactions: Vec<AppliedTransaction>,
    error: Option<Error>,
}

/// Applies edits in as few transactions as the members accept.
async fn write_batch(step: &RunningStep<'_>, edits: Vec<KeyEdit>, difference: &KeyDifference) -> BatchOutcome {
    let guards = &difference.guards;
    let mut needs_empty_range = difference.is_range_empty;
    let mut transactions = Vec::new();
    let mut rest = &edits[..];
    let mut size = edits.len();
    while !rest.is_empty() {
        let (part, later) = rest.split_at(size.min(rest.len()));
        let response =
            step.send(async |writer, deadline| writer.edit_keys(part, guards, needs_empty_range, deadline).await).await;
        let sent = match response {
            Err(lost) if lost.send_state() == Some(SendState::Maybe) => {
                step.wait_for_outcome(lost, async || find_outcome(step, part).await).await.map(Some)
            }
            sent => sent,
        };

        match sent {
            Ok(Some(revision)) => {
                transactions.push(AppliedTransaction { keys: part.len(), revision });
                rest = later;
            }
            Ok(None) if needs_empty_range => needs_empty_range = false,
            // A user may lack the permission for the keys in between.
            Err(error) if needs_empty_range && error.code() == etcdsh_base::codes::PERMISSION_DENIED => {
                needs_empty_range = false
            }
            Ok(None) => {
                let guarded = guards.iter().map(|guard| KeyBytes(guard.key.clone()));
                let keys = KeySelection::List(guarded.merge(list_keys(part)).collect());
                return BatchOutcome { transactions, error: Some(KeysChanged { keys }.into()) };
            }
            Err(error) if is_too_large(&error) && part.len() > 1 => size = part.len() / 2,
            Err(error) => return BatchOutcome { transactions, error: Some(error) },
        }
    }
    BatchOutcome { transactions, error: None }
}

pub fn list_keys(edits: &[KeyEdit]) -> Vec<KeyBytes> {
    edits.iter().map(|edit| KeyBytes(edit.key.clone())).collect()
}

/// Returns the revision of a transaction whose response was lost, once the keys show all of its edits.
async fn find_outcome(step: &RunningStep<'_>, edits: &[KeyEdit]) -> Result<Option<Revision>> {
    let node = find_reader(step.cluster, ReadConsistency::Linearizable).await?;
    let keys = list_keys(edits);
    let now = super::write_keys::read_revision(step.cluster, &node, &KeySelection::List(keys.clone())).await?;
    let found = read_listed_keys(step.cluster, &node, &keys, now, false).await?;

    let written = edits.iter().filter_map(|edit| Some((&edit.key, edit.value.as_ref()?, edit.lease)));
    let is_applied = found.iter().map(|item| (&item.key, &item.value, item.lease)).eq(written);
    if !is_applied {
        return Ok(None);
    }
    Ok(Some(found.iter().map(|item| item.mod_revision).min().unwrap_or(now)))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("a transaction failed after at least {done} of {count} keys were written or deleted")]
#[info(code = source.code())]
#[help(
    if source.code() == etcdsh_base::codes::NOSPACE,
    "{help}That compaction ends `change undo` for this run; the old values are then only in the snapshot that is saved before it",
    help = source.help_before(". ")
)]
#[help("{help}`change undo` with the ID of this run reverts what it has written", help = source.help_before(". "))]
struct EditsStopped {
    done: i64,
    count: i64,
    source: Error,
}

#[cfg(test)]
impl crate::tests::exhaustive::ActionSamples for EditKeys {
    fn list_samples(_view: &ClusterView) -> Vec<Self> {
        vec![EditKeys { list: "a.edits".to_owned(), revision: Revision(1), count: 1 }]
    }
}
