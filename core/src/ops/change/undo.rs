//! The operation `change undo`.

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_change::actions::edit_keys::{hash_value, list_keys};
use etcdsh_change::actions::write_keys::{KeysChanged, read_revision};
use etcdsh_change::actions::{ApplyTransaction, DeleteKeys, EditKeys, PutKey, RestoreKeys};
use etcdsh_change::engine::ClusterChanged;
use etcdsh_change::engine::journal::{JournalEntry, RunJournal};
use etcdsh_change::engine::safety_snapshots::encrypt_closed_snapshots;
use etcdsh_change::plan::keys::{add_older_use, find_kubernetes_use, refuse_kubernetes_key};
use etcdsh_change::{ChangeArgs, ChangeOperation, ChangeReport};
use etcdsh_client::rpc::KeyEdit;
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::edits::{DifferenceBuilder, EditFile, KeyDifference, SentMarks};
use etcdsh_observe::keys::{
    NAMED_KEYS, NewValue, ObservedKeys, ValueSource, count_missing_keys, format_key_count, is_revision_readable,
    read_listed_keys, read_stored_key, read_stored_keys,
};
use etcdsh_observe::local_history::runs::{
    RunName, RunRecord, RunState, StepRecord, find_last_resume, find_run, list_runs,
};
use etcdsh_observe::local_history::snapshots::find_final_path;
use serde::Deserialize;

use super::RunNotOpen;
use crate::ops::cert::issue::CertIssue;
use crate::ops::cert::renew::CertRenew;
use crate::ops::cert::undo::undo_renewal;
use crate::ops::cert::writes::FileReversal;
use crate::ops::prelude::*;
use crate::ops::setting::undo::{SettingReversal, undo_settings};

/// The mod revision of a key that does not exist, as etcd compares it.
const ABSENT: Revision = Revision(0);
/// The number of keys whose current and old values are read at once.
const UNDONE_KEYS: usize = 1_000;

args! {
    pub struct Args(
        /// Run ID from `change list`, or a unique prefix.
        id: RunName,
    ) {
        /// Also restore keys whose lease no longer exists. They are restored without a lease and never expire.
        without_lease: bool,
    }
}

pub(crate) struct ChangeUndo;

impl Operation for ChangeUndo {
    const SPEC: OperationSpec = OperationSpec {
        name: "change undo",
        summary: "Undo a change of keys, certificates, files or settings.",
        details: "The command reverts a run of `put`, `edit`, `delete`, `txn`, `import`, `cert renew`, `setting set` \
                  or `setting unset`, and what `cert issue` or `member put-file` has written on the members' hosts; \
                  other changes cannot be undone. Keys that another client has modified since the \
                  run are left unchanged. To revert settings, the members restart in turn; if a file was edited after \
                  the run wrote it, the undo is refused. A run that is still in progress cannot be undone, and an \
                  unfinished one cannot be resumed after its undo.\n\n\
                  The old values are read from etcd's history, which keeps them until the next compaction. If the run \
                  had `--snapshot-first`, it can be reverted as long as that snapshot exists; only after a \
                  compaction does an encrypted one need the private key.",
        search: &["revert", "restore", "undelete", "rollback", "mistake", "accident", "overwritten", "wrong"],
        runs_after_expiry: true,
        reads_backup: true,
        examples: &[
            example!("Show what would be restored", id = "20261126T031500Z-delete", dry_run = true),
            example!("Restore the deleted keys", id = "20261126T031500Z-delete"),
        ],
        value_names: &[("id", "RUN-ID")],
        ..changes(Capability::Write)
    };
    type Args = ChangeArgs<Args>;
    type Report = ChangeReport;

    fn find_capability(dirs: &CallerDirs, args: &Record) -> Option<Capability> {
        let id = args.get("id")?.as_text()?;
        if SettingReversal::find(dirs, id).is_some() {
            return Some(Capability::Maintain);
        }
        if let Some(reversal) = FileReversal::find(dirs, id) {
            let is_issue = reversal.operation == CertIssue::SPEC.name;
            return Some(if is_issue { Capability::Certificates } else { Capability::Exec });
        }
        find_renewal(dirs, id).map(|_| Capability::Certificates)
    }

    async fn run(ctx: &CallContext<'_>, args: Self::Args) -> Result<ChangeReport> {
        let state = &ctx.caller_dirs().state;
        let run = find_last_resume(state, find_run(state, &args.args.id.0)?);
        if run.state == RunState::Running {
            return Err(RunNotOpen { id: run.id, state: run.state }.into());
        }

        let is_dry_run = args.options.dry_run;
        let report = Box::pin(undo_run(ctx, args)).await?;

        // A resume would make the change again.
        if run.state.is_resumable() && report.ok && !is_dry_run {
            RunJournal::close(&run, JournalEntry::Undone)?;
            Box::pin(encrypt_closed_snapshots(ctx, &run.id)).await;
        }
        Ok(report)
    }

    fn build_screen(report: &ChangeReport, _cluster: &str) -> Option<ResultScreen> {
        Some(report.build_screen())
    }

    fn finish_report(report: ChangeReport) -> ChangeReport {
        report.join_summary()
    }

    fn check_report(ctx: &CallContext<'_>, report: &ChangeReport) -> Result<()> {
        report.check_complete(ctx)
    }
}

async fn undo_run(ctx: &CallContext<'_>, args: ChangeArgs<Args>) -> Result<ChangeReport> {
    if let Some(run) = find_renewal(ctx.caller_dirs(), &args.args.id.0) {
        return Box::pin(undo_renewal(ctx, &run, args.given, &args.options)).await;
    }

    if let Some(reversal) = FileReversal::find(ctx.caller_dirs(), &args.args.id.0) {
        return Box::pin(reversal.run(ctx, args.given, &args.options)).await;
    }

    if let Some(cluster) = &ctx.cluster {
        cluster.check_not_expired()?;
    }
    if let Some(reversal) = SettingReversal::find(ctx.caller_dirs(), &args.args.id.0) {
        return Box::pin(undo_settings(ctx, reversal, args.given, args.options)).await;
    }
    ChangeOperation::<KeyUndo>::run(ctx, args).await
}

/// Loads a run of `cert renew`, with the runs that resumed it.
fn find_renewal(dirs: &CallerDirs, id: &str) -> Option<ResumeState> {
    let run = find_last_resume(&dirs.state, find_run(&dirs.state, id).ok()?);
    if run.operation != CertRenew::SPEC.name {
        return None;
    }
    Some(ResumeState::load(&dirs.state, &run))
}

/// The undo of a write to keys.
struct KeyUndo;

struct UndoInputs {
    args: Args,
    reversal: Reversal,
    /// The number of keys that are left alone, because another client has changed them since.
    changed_count: i64,
}

/// What reverts a write.
enum Reversal {
    /// The key already has its old value again.
    Nothing,
    /// The action that reverts a `put` or a `delete`, with the value for a `PutKey`.
    Action(ChangeAction, Option<NewValue>),
    Edits(KeyDifference),
}

impl ClusterChange for KeyUndo {
    const SPEC: OperationSpec = ChangeUndo::SPEC;
    type Args = Args;
    type Inputs = UndoInputs;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<UndoInputs> {
        let write = find_write(ctx, &args.id)?;
        if write.cluster != view.cluster_id {
            return Err(ClusterChanged { planned: write.cluster, found: view.cluster_id }.into());
        }

        let (reversal, changed_count) = match &write.action {
            ChangeAction::DeleteKeys(DeleteKeys { keys, .. }) => {
                plan_deletion_undo(ctx, view, &write, keys, args.without_lease).await?
            }
            ChangeAction::PutKey(PutKey { key, unchanged, .. }) => {
                (plan_put_undo(ctx, view, &write, key, *unchanged, args.without_lease).await?, 0)
            }
            ChangeAction::EditKeys(edits) | ChangeAction::ApplyTransaction(ApplyTransaction { edits, .. }) => {
                plan_edits_undo(ctx, &write, edits, args.without_lease).await?
            }
            _ => return Err(NothingToUndo { id: write.run }.into()),
        };
        Ok(UndoInputs { args, reversal, changed_count })
    }

    fn plan(view: &ClusterView, UndoInputs { args, reversal, changed_count }: UndoInputs) -> Result<ChangePlan> {
        let mut plan = ChangePlan::new(Self::SPEC.name, view);
        if changed_count > 0 {
            let keys = format_key_count(changed_count);
            plan.left_out
                .push(format!("another client has changed {keys} since that run, and such keys are left alone"));
        }

        let (action, new_value) = match reversal {
            Reversal::Nothing => return Ok(plan),
            Reversal::Action(action, new_value) => (action, new_value),
            Reversal::Edits(difference) => {
                return Ok(plan.with_difference(&difference, &format!("; back to the state before run {}", args.id.0)));
            }
        };

        let observed = view.inputs.keys.as_ref().ok_or_else(|| Error::internal("the keys were not read"))?;
        let keys = match &action {
            ChangeAction::PutKey(PutKey { key, .. }) => KeySelection::Key(key.clone()),
            ChangeAction::DeleteKeys(DeleteKeys { keys, .. }) | ChangeAction::RestoreKeys(RestoreKeys { keys, .. }) => {
                keys.clone()
            }
            _ => return Err(Error::internal("the reversal writes no keys")),
        };

        let old_state = match &action {
            ChangeAction::RestoreKeys(RestoreKeys { source, .. }) => Some(source.to_arguments()),
            _ => None,
        };
        plan.refusals.extend(refuse_kubernetes_key(&keys, observed, old_state)?);
        if observed.count == 0 {
            return Ok(plan);
        }

        plan.new_value = new_value;
        let effect = match &action {
            ChangeAction::DeleteKeys(_) => "created by",
            _ => "restored to the state before",
        };
        let reason = format!("{}; {effect} run {}", observed.describe(), args.id.0);
        Ok(plan.with_step(action, reason))
    }
}

/// A write of an earlier run.
struct RecordedWrite {
    run: String,
    cluster: ClusterId,
    action: ChangeAction,
    /// The revision of its first transaction.
    revision: Revision,
    /// The revision of its last transaction; a long list of keys takes several. Unknown if the run was interrupted.
    last_revision: Option<Revision>,
    snapshot: Option<RecordedSnapshot>,
}

/// The snapshot that a run saved before its write.
#[derive(Clone)]
struct RecordedSnapshot {
    path: PathBuf,
    /// None for a resumed run, which does not repeat the revision.
    revision: Option<Revision>,
}

/// Finds the write of a run, or of a run that resumed it.
fn find_write(ctx: &CallContext<'_>, id: &RunName) -> Result<RecordedWrite> {
    let state = &ctx.caller_dirs().state;
    let run = find_run(state, &id.0)?;
    let last = find_last_resume(state, run.clone());
    let write = read_write(&run).or_else(|| read_write(&last));
    Ok(write.ok_or(NothingToUndo { id: run.id })?)
}

/// A run that has changed many keys, possibly in several transactions.
pub(crate) struct BulkWrite {
    pub first_revision: Revision,
    /// True if no earlier deletion under the prefix can be a part of the same job.
    pub is_whole_job: bool,
}

/// Finds the finished run that has written a revision, for the keys with a prefix.
pub(crate) fn find_bulk_write(
    dirs: &CallerDirs,
    cluster: ClusterId,
    revision: Revision,
    prefix: &[u8],
) -> Option<BulkWrite> {
    list_runs(&dirs.state).iter().find_map(|run| {
        let write = read_write(run)?;
        if write.cluster != cluster || !(write.revision..=write.last_revision?).contains(&revision) {
            return None;
        }

        // A loop deletes one key or a narrower prefix in each run.
        let is_whole_job = match &write.action {
            ChangeAction::DeleteKeys(DeleteKeys { keys: keys @ KeySelection::Prefix(_), .. }) => keys.contains(prefix),
            ChangeAction::DeleteKeys(DeleteKeys { keys: KeySelection::List(keys), .. }) => keys.len() > 1,
            action => matches!(action, ChangeAction::EditKeys(_)),
        };
        Some(BulkWrite { first_revision: write.revision, is_whole_job: is_whole_job && run.resumes.is_none() })
    })
}

/// Reads the write and its revision from a journal. Without an outcome, it is unknown whether the run has written
/// anything.
fn read_write(run: &RunRecord) -> Option<RecordedWrite> {
    let mut write = run.steps.iter().find_map(|step| read_write_step(run, step))?;
    write.snapshot = run.steps.iter().find_map(read_snapshot_step);
    Some(write)
}

/// Returns the write of a step that has written keys, without the snapshot of its run.
fn read_write_step(run: &RunRecord, step: &StepRecord) -> Option<RecordedWrite> {
    let action = ChangeAction::deserialize(&step.action).ok()?;
    if !action.traits().writes_keys {
        return None;
    }

    let mut last_revision = None;
    let revision = if step.outcome.as_deref() == Some("done")
        && let Some(first) = find_result_revision(step, "revision")
    {
        last_revision = Some(find_result_revision(step, "last_revision").unwrap_or(first));
        first
    } else {
        // Any part of the list may have been changed, with the values that the plan observed.
        let planned = match &action {
            ChangeAction::DeleteKeys(DeleteKeys { keys: KeySelection::List(_), revision })
            | ChangeAction::EditKeys(EditKeys { revision, .. }) => *revision,
            _ => return None,
        };
        Revision(planned.0 + 1)
    };

    Some(RecordedWrite {
        run: run.id.clone(),
        cluster: run.cluster_id,
        action,
        revision,
        last_revision,
        snapshot: None,
    })
}

/// Returns the snapshot that a step has saved, if the file still exists.
fn read_snapshot_step(step: &StepRecord) -> Option<RecordedSnapshot> {
    let Ok(ChangeAction::SaveSnapshot(SaveSnapshot { path, .. })) = ChangeAction::deserialize(&step.action) else {
        return None;
    };
    let path = find_final_path(path.as_deref()?);
    if !path.exists() {
        return None;
    }

    Some(RecordedSnapshot { path, revision: find_result_revision(step, "revision") })
}

fn find_result_revision(step: &StepRecord, name: &str) -> Option<Revision> {
    step.result.get(name)?.as_i64().map(Revision)
}

/// Returns the source of the state before a write: the history, or the snapshot if the history is compacted.
async fn find_old_state(ctx: &CallContext<'_>, write: &RecordedWrite, keys: &KeySelection) -> Result<ValueSource> {
    let before = Revision(write.revision.0 - 1);
    if is_revision_readable(ctx.require_cluster()?, keys, before).await? {
        return Ok(ValueSource::Revision(before));
    }

    let Some(RecordedSnapshot { path, revision }) = write.snapshot.clone() else {
        return Err(OldStateCompacted::new(write, keys).into());
    };
    if let ChangeAction::DeleteKeys(DeleteKeys { revision: planned, .. }) = &write.action
        && let Some(revision) = revision
        && revision < *planned
    {
        let file = path.display();
        let message = format!(
            "the snapshot {file} is at revision {revision}, so writes up to revision {planned} may be missing from it"
        );
        ctx.send_event(&OperationEvent::Warning { message });
    }
    Ok(ValueSource::Snapshot(path))
}

/// Plans to restore deleted keys that no client wrote or deleted since. Returns the number of changed keys too.
async fn plan_deletion_undo(
    ctx: &CallContext<'_>,
    view: &mut ClusterView,
    write: &RecordedWrite,
    keys: &KeySelection,
    without_lease: bool,
) -> Result<(Reversal, i64)> {
    let source = find_old_state(ctx, write, keys).await?;
    let mut kubernetes = None;
    let check = |key: &[u8]| kubernetes = kubernetes.or_else(|| find_kubernetes_use(key));
    let missing = count_missing_keys(ctx, keys, &source, NAMED_KEYS, check).await?;
    let changed_count = if missing.existing > 0 { count_other_values(ctx, keys, &source).await? } else { 0 };

    view.inputs.keys = Some(ObservedKeys {
        revision: write.revision,
        count: missing.count,
        first: missing.first.into_iter().map(KeyBytes).collect(),
        mod_revision: None,
        kubernetes: add_older_use(ctx, keys, &source, kubernetes).await?,
    });

    // If the end of the run is unknown, no deletion counts as a later one.
    let since = write.last_revision.unwrap_or(Revision(i64::MAX));
    let restore = RestoreKeys { keys: keys.clone(), source, since, count: missing.count, without_lease };
    Ok((Reversal::Action(restore.into(), None), changed_count))
}

/// Counts the keys of an old state that exist with another value now.
async fn count_other_values(ctx: &CallContext<'_>, keys: &KeySelection, source: &ValueSource) -> Result<i64> {
    let cluster = ctx.require_cluster()?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    let now = read_revision(cluster, &node, keys).await?;

    let mut count = 0;
    let keys_only = false;
    let compare = async |old_items: Vec<KeyValue>| {
        let listed: Vec<_> = old_items.iter().map(|item| KeyBytes(item.key.clone())).collect();
        for current in read_listed_keys(cluster, &node, &listed, now, keys_only).await? {
            if find_item(&old_items, &current.key).is_some_and(|old| old.value != current.value) {
                count += 1;
            }
        }
        Ok(())
    };
    read_stored_keys(ctx, keys, source, keys_only, compare).await?;
    Ok(count)
}

/// Plans to write the old value of a key, or to delete a key that the run created, if no client changed the key since.
async fn plan_put_undo(
    ctx: &CallContext<'_>,
    view: &mut ClusterView,
    write: &RecordedWrite,
    key: &KeyBytes,
    old_mod_revision: Revision,
    without_lease: bool,
) -> Result<Reversal> {
    let keys = KeySelection::Key(key.clone());
    let (observed, current) = observe_keys(ctx, &keys).await?;
    let is_ours = observed.mod_revision == Some(write.revision);
    let revision = observed.revision;
    view.inputs.keys = Some(observed);

    let was_created = old_mod_revision == ABSENT;
    if was_created {
        // Without the key there is nothing left to delete.
        if current.is_some() && !is_ours {
            return Err(KeysChanged { keys }.into());
        }
        let delete = DeleteKeys { keys, revision: write.revision };
        return Ok(Reversal::Action(delete.into(), None));
    }

    let source = find_old_state(ctx, write, &keys).await?;
    let old = read_stored_key(ctx, &keys, &source).await?.filter(|old| old.mod_revision == old_mod_revision);
    let old = old.ok_or_else(|| OldStateCompacted::new(write, &keys))?;

    if !is_ours {
        let is_reverted = current.as_ref().is_some_and(|current| current.value == old.value);
        if is_reverted {
            return Ok(Reversal::Nothing);
        }
        return Err(KeysChanged { keys }.into());
    }

    let lease = select_lease(ctx, &old, without_lease).await?;
    let new_value = NewValue { value: old.value.into(), lease };
    let put = PutKey { key: key.clone(), unchanged: write.revision, revision };
    Ok(Reversal::Action(put.into(), Some(new_value)))
}

/// Plans to revert the edits of many keys, each only if the key is as the run has left it. Returns the number of the
/// others too.
async fn plan_edits_undo(
    ctx: &CallContext<'_>,
    write: &RecordedWrite,
    action: &EditKeys,
    without_lease: bool,
) -> Result<(Reversal, i64)> {
    let cluster = ctx.require_cluster()?;
    let path = action.locate_list(&ctx.caller_dirs().state);
    if !path.exists() {
        return Err(NothingToUndo { id: write.run.clone() }.into());
    }

    let list = EditFile::open(&path)?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    // One key is enough to learn the current revision, and whether the old one is compacted.
    let first_edit = list.read_edits()?.read_edit()?;
    let first_key = KeySelection::List(list_keys(first_edit.as_slice()));
    // The keys did not change between the plan and their own transaction.
    let source = find_old_state(ctx, write, &first_key).await?;
    let now = read_revision(cluster, &node, &first_key).await?;

    let mut reader = list.read_edits()?;
    let mut builder = DifferenceBuilder::new(ctx, now)?;
    let mut skipped = 0;
    let mut sent_marks = SentMarks::read(&path);
    loop {
        let edits = reader.read_batch(UNDONE_KEYS, usize::MAX)?;
        if edits.is_empty() {
            break;
        }

        let keys_only = false;
        let current_items = read_listed_keys(cluster, &node, &list_keys(&edits), now, keys_only).await?;
        let old_items = read_old_items(ctx, &edits, &source).await?;

        for edit in &edits {
            let was_sent = sent_marks.next() == Some(true);
            if !was_sent {
                continue;
            }

            let current = find_item(&current_items, &edit.key);
            let old = find_item(&old_items, &edit.key);
            match assess_edited_key(write, edit, old, current) {
                EditedKey::OldValueUnknown => return Err(OldStateCompacted::new(write, &first_key).into()),
                EditedKey::Reverted => {}
                EditedKey::ChangedSince => skipped += 1,
                EditedKey::AsWritten => {
                    let lease = match old {
                        Some(old) => select_lease(ctx, old, without_lease).await?,
                        None => None,
                    };
                    let value = old.map(|item| item.value.clone());
                    builder.add_edit(&KeyEdit {
                        key: edit.key.clone(),
                        value,
                        lease,
                        unchanged: mod_revision_of(current),
                    })?;
                }
            }
        }
    }

    let is_range_empty = false;
    Ok((Reversal::Edits(builder.finish(is_range_empty)?), skipped))
}

/// The state of a key that a run has edited.
enum EditedKey {
    /// The old state does not have the version that the run replaced.
    OldValueUnknown,
    /// The key has its old value and lease.
    Reverted,
    /// Another client has changed the key after the run.
    ChangedSince,
    /// The key is as the run has left it.
    AsWritten,
}

fn assess_edited_key(
    write: &RecordedWrite,
    edit: &KeyEdit,
    old: Option<&KeyValue>,
    current: Option<&KeyValue>,
) -> EditedKey {
    if mod_revision_of(old) != edit.unchanged {
        return EditedKey::OldValueUnknown;
    }
    if current.map(|item| (&item.value, item.lease)) == old.map(|item| (&item.value, item.lease)) {
        return EditedKey::Reverted;
    }

    // The list of a run has hashes in place of the values.
    let has_other_value = current.map(|item| hash_value(&item.value)) != edit.value;
    let is_written_later = write.last_revision.is_some_and(|last| mod_revision_of(current) > last);
    if has_other_value || is_written_later { EditedKey::ChangedSince } else { EditedKey::AsWritten }
}

fn mod_revision_of(item: Option<&KeyValue>) -> Revision {
    item.map_or(ABSENT, |item| item.mod_revision)
}

/// Reads the old versions of those edited keys that existed before the run.
async fn read_old_items(ctx: &CallContext<'_>, edits: &[KeyEdit], source: &ValueSource) -> Result<Vec<KeyValue>> {
    let existing = edits.iter().filter(|edit| edit.unchanged != ABSENT);
    let keys = KeySelection::List(existing.map(|edit| KeyBytes(edit.key.clone())).collect());

    let mut items = Vec::new();
    if !keys.first_key().is_empty() {
        let collect = async |page| {
            items.extend(page);
            Ok(())
        };
        let keys_only = false;
        read_stored_keys(ctx, &keys, source, keys_only, collect).await?;
    }
    Ok(items)
}

fn find_item<'i>(sorted: &'i [KeyValue], key: &[u8]) -> Option<&'i KeyValue> {
    let at = sorted.binary_search_by(|item| item.key[..].cmp(key)).ok()?;
    sorted.get(at)
}

/// Returns the lease of an old value, if it still exists.
async fn select_lease(ctx: &CallContext<'_>, old: &KeyValue, without_lease: bool) -> Result<Option<LeaseId>> {
    let Some(lease) = old.lease else { return Ok(None) };
    let cluster = ctx.require_cluster()?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;

    if node.has_lease(lease, cluster.call_deadline()).await? {
        Ok(Some(lease))
    } else if without_lease {
        Ok(None)
    } else {
        Err(OldLeaseGone { lease }.into())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {id} has no write that can be undone")]
#[info(code = "nothing_to_undo", argument = "id", sent = SendState::Never)]
#[help(
    "only completed runs of `put`, `edit`, `delete`, `txn`, `import`, `cert renew`, `setting set` and `setting unset` can \
     be undone; `change show {id}` shows the steps of this run. To restore other deleted keys, use `undelete`"
)]
struct NothingToUndo {
    id: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the values of {} from before run {run} have been compacted", keys.label())]
#[info(code = "compacted", sent = SendState::Never)]
#[help(
    if *has_overwritten,
    "read the old rows from a backup with `keys --db FILE --prefix PREFIX`, adding `--revision {before}` if it was saved after the \
     run, and pass them as JSON to `import --dry-run` first: it also reverts what other clients have written below that prefix, and \
     leaves the keys that the run has created"
)]
#[help(if let KeySelection::Key(_) = keys, "read the old value from a backup: `get {key} --db FILE`", key = keys.to_arguments())]
#[help("restore the keys from a backup: `undelete {key} --snapshot FILE`", key = keys.to_arguments())]
struct OldStateCompacted {
    run: String,
    keys: KeySelection,
    /// The revision before the run.
    before: i64,
    /// True for an import, whose keys `undelete` would skip.
    has_overwritten: bool,
}

impl OldStateCompacted {
    fn new(write: &RecordedWrite, keys: &KeySelection) -> Self {
        OldStateCompacted {
            run: write.run.clone(),
            keys: keys.clone(),
            before: write.revision.0 - 1,
            has_overwritten: matches!(write.action, ChangeAction::EditKeys(_) | ChangeAction::ApplyTransaction(_)),
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the old value was attached to lease {lease}, which no longer exists")]
#[info(code = "lease_not_found", sent = SendState::Never)]
#[help("the key would have been deleted with its lease; to restore the key without a lease, pass `--without-lease`")]
struct OldLeaseGone {
    lease: LeaseId,
}
