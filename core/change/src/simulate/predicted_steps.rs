//! Adds the steps of a dry run to the [prediction](etcdsh_observe::prediction) of its script.

use std::collections::{BTreeMap, BTreeSet};

use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_base::units::KeyBytes;
use etcdsh_client::rpc::Node;
use etcdsh_host::SettingEdit;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::keys::{KeySelection, NAMED_KEYS, ObservedKeys};
use etcdsh_observe::prediction::{AwaitedStart, ClusterPrediction, EffectFn, PredictedWrite, find_prediction};
use etcdsh_observe::view::{ClusterView, to_i64};

use crate::ChangePlan;
use crate::actions::certificates::find_tls_host;
use crate::actions::{ApplyTransaction, ChangeAction, StartMember, find_reason_to_skip, simulate_step};
use crate::simulate::replay::simulate_with_election;

/// Records an approved plan, if the real run of the script would execute it. Returns the ID of the member that it adds.
pub(crate) fn record_plan(ctx: &CallContext<'_>, plan: &ChangePlan, view: &ClusterView) -> Result<Option<MemberId>> {
    if !ctx.is_predicted_step() {
        return Ok(None);
    }
    let Some(mut prediction) = find_prediction(ctx) else { return Ok(None) };

    let mut view = view.clone();
    let mut added = None;
    for action in plan.actions() {
        if find_reason_to_skip(&view, action).is_none() {
            record_step(&mut prediction, action, &view);
            simulate_step(&mut view, action);
        }
        added = added.or(action.find_added_member(&view));
    }

    if let Some(difference) = &plan.difference {
        let mut edits = difference.edits.read_edits()?;
        while let Some(edit) = edits.read_edit()? {
            prediction.writes.push(to_write(edit.key, edit.value.as_deref()));
        }
    }
    Ok(added)
}

/// Records the files of an approved plan, if the real run of the script would write them.
pub(crate) fn record_files(ctx: &CallContext<'_>, plan: &ChangePlan) -> Result<()> {
    let Some(prediction) = ctx.prediction else { return Ok(()) };

    for action in plan.actions() {
        let ChangeAction::PutFiles(step) = action else { continue };
        let machine = find_tls_host(ctx, step.member.as_deref())?.machine_name();
        step.files.iter().for_each(|file| prediction.record_file(&machine, file));
    }
    Ok(())
}

fn record_step(prediction: &mut ClusterPrediction, action: &ChangeAction, view: &ClusterView) {
    match action {
        ChangeAction::PutKey(put) => prediction.writes.push(PredictedWrite::Put(put.key.0.clone())),
        ChangeAction::DeleteKeys(deletion) => prediction.writes.push(PredictedWrite::Delete(deletion.keys.clone())),
        ChangeAction::ApplyTransaction(ApplyTransaction { transaction, .. }) => {
            let succeeds = view.inputs.comparisons_hold == Some(true);
            let edits = if succeeds { &transaction.on_success } else { &transaction.on_failure };
            prediction.writes.extend(edits.iter().map(|edit| to_write(edit.key.clone(), edit.value.as_deref())));
        }
        ChangeAction::Settings(step) => {
            let edits = step.edit().values.iter().map(|value| SettingEdit::new(&value.name, value.new.as_deref()));
            prediction.settings.entry(step.edit().restart.name.clone()).or_default().extend(edits);
        }
        ChangeAction::AddMember(add) => await_start(prediction, &add.name, &add.peer_urls),
        ChangeAction::StopMember(stop) if let Some(stopped) = view.get(stop.id) => {
            await_start(prediction, &stop.name, &stopped.member.peer_urls);
        }
        _ => {}
    }

    if !action.traits().writes_keys {
        prediction.effects.push(build_effect(action.clone(), &prediction.real));
    }
}

fn to_write(key: Vec<u8>, value: Option<&[u8]>) -> PredictedWrite {
    match value {
        Some(_) => PredictedWrite::Put(key),
        None => PredictedWrite::Delete(KeySelection::Key(KeyBytes(key))),
    }
}

fn await_start(prediction: &mut ClusterPrediction, name: &str, peer_urls: &[String]) {
    let action = StartMember { name: name.to_owned(), peer_urls: peer_urls.to_vec() };
    let start = build_effect(action.into(), &prediction.real);

    prediction.awaited.retain(|earlier| earlier.peer_urls != peer_urls);
    prediction.awaited.push(AwaitedStart { name: name.to_owned(), peer_urls: peer_urls.to_vec(), start });
}

fn build_effect(action: ChangeAction, real: &ClusterView) -> EffectFn {
    let status = real.statuses().next().cloned();
    Box::new(move |view| simulate_with_election(view, &action, status.as_ref()))
}

/// Returns whether an earlier step would have written keys. Their revisions cannot be predicted.
pub(crate) fn follows_writes(ctx: &CallContext<'_>) -> bool {
    find_prediction(ctx).is_some_and(|prediction| !prediction.writes.is_empty())
}

/// Returns whether an earlier step would have written or deleted one of these keys. Values are not predicted.
pub fn has_predicted_write(ctx: &CallContext<'_>, selection: &KeySelection) -> bool {
    !list_writes(ctx, selection).is_empty()
}

/// What the earlier steps would have done to keys, for a step that asks about many.
#[derive(Default)]
pub struct PredictedKeys {
    /// Whether a key would exist after its last write.
    written: BTreeMap<Vec<u8>, bool>,
    deleted: Vec<KeySelection>,
}

impl PredictedKeys {
    pub fn find(ctx: &CallContext<'_>) -> Self {
        let mut keys = Self::default();
        let Some(prediction) = find_prediction(ctx) else { return keys };

        for write in &prediction.writes {
            match write {
                PredictedWrite::Put(key) => drop(keys.written.insert(key.clone(), true)),
                PredictedWrite::Delete(KeySelection::Key(key)) => drop(keys.written.insert(key.0.clone(), false)),
                PredictedWrite::Delete(selection) => {
                    keys.written.retain(|key, _| !is_selected(selection, key));
                    keys.deleted.push(selection.clone());
                }
            }
        }
        keys
    }

    /// Returns none for a key that no step would have written or deleted.
    pub fn would_exist(&self, key: &[u8]) -> Option<bool> {
        if let Some(exists) = self.written.get(key) {
            return Some(*exists);
        }
        self.deleted.iter().any(|selection| is_selected(selection, key)).then_some(false)
    }
}

/// Corrects an observation by the keys that earlier steps would have created or deleted.
pub(crate) async fn predict_keys(
    ctx: &CallContext<'_>,
    node: &Node,
    selection: &KeySelection,
    observed: ObservedKeys,
) -> Result<ObservedKeys> {
    let writes = list_writes(ctx, selection);
    if writes.is_empty() {
        return Ok(observed);
    }

    let query = selection.to_query(observed.revision, true);
    let page = node.read_range(&query, ctx.require_cluster()?.call_deadline()).await?;
    let mut keys: BTreeSet<_> = page.items.into_iter().map(|item| item.key).collect();
    for write in writes {
        match write {
            PredictedWrite::Put(key) => drop(keys.insert(key)),
            PredictedWrite::Delete(KeySelection::Key(key)) => drop(keys.remove(&key.0)),
            PredictedWrite::Delete(deleted) => keys.retain(|key| !is_selected(&deleted, key)),
        }
    }

    let is_existing_key = matches!(selection, KeySelection::Key(_)) && !keys.is_empty();
    Ok(ObservedKeys {
        count: to_i64(keys.len()),
        first: keys.into_iter().take(NAMED_KEYS).map(KeyBytes).collect(),
        mod_revision: is_existing_key.then_some(observed.mod_revision.unwrap_or(observed.revision)),
        ..observed
    })
}

/// Lists the predicted writes that affect a key or a prefix.
fn list_writes(ctx: &CallContext<'_>, selection: &KeySelection) -> Vec<PredictedWrite> {
    let Some(prediction) = find_prediction(ctx) else { return Vec::new() };

    let affects = |write: &&PredictedWrite| match write {
        PredictedWrite::Put(key) => is_selected(selection, key),
        PredictedWrite::Delete(KeySelection::List(keys)) => keys.iter().any(|key| is_selected(selection, &key.0)),
        PredictedWrite::Delete(deleted) => {
            is_selected(selection, deleted.first_key()) || is_selected(deleted, selection.first_key())
        }
    };
    prediction.writes.iter().filter(affects).cloned().collect()
}

fn is_selected(selection: &KeySelection, key: &[u8]) -> bool {
    match selection {
        KeySelection::Key(selected) => selected.0 == key,
        KeySelection::Prefix(prefix) => key.starts_with(&prefix.0),
        KeySelection::List(keys) => keys.binary_search_by(|listed| listed.0.as_slice().cmp(key)).is_ok(),
    }
}
