//! Sends a transaction of the user. Its own comparisons choose the branch, so what it has written is known only from
//! the response. That is then saved like the list of an import, for `change undo`.

use async_trait::async_trait;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::screen::format_count;
use etcdsh_base::severity::Severity;
use etcdsh_base::units::KeyBytes;
use etcdsh_base::value::Value;
use etcdsh_client::rpc::{KeyEdit, KeyTransaction, TransactionOutcome};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::edits::EditWriter;
use etcdsh_observe::keys::KeySelection;
use etcdsh_observe::view::ClusterView;
use serde::{Deserialize, Serialize};

use super::write_keys::describe_undo;
use crate::actions::{Action, ActionTraits, EditKeys};
use crate::engine::{Executor, RunningStep, StepEffect};
use crate::plan::keys::observe_keys;
use crate::report::ChangeReport;
use crate::simulate::predicted_steps::follows_writes;

const SUCCEEDED: &str = "succeeded";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyTransaction {
    /// The list that gets the applied edits, and the number of keys in both branches.
    pub edits: EditKeys,
    /// It has values, so it is in no journal. Each branch is sorted by key.
    #[serde(skip)]
    pub transaction: KeyTransaction,
}

#[async_trait(?Send)]
impl Action for ApplyTransaction {
    fn traits(&self) -> ActionTraits {
        ActionTraits::KEYS
    }

    fn is_destructive(&self) -> bool {
        self.transaction.edits().any(|edit| edit.value.is_none())
    }

    fn target_label(&self, view: &ClusterView) -> String {
        self.edits.target_label(view)
    }

    async fn read_done_reason(&self, ctx: &CallContext<'_>, view: &ClusterView) -> Option<String> {
        // The comparisons have not seen what the earlier steps of a script would write.
        if follows_writes(ctx) {
            return None;
        }

        let succeeds = view.inputs.comparisons_hold?;
        for edit in self.transaction.branch(succeeds) {
            let key = KeySelection::Key(KeyBytes(edit.key.clone()));
            if edit.value.is_some() || observe_keys(ctx, &key).await.ok()?.0.count > 0 {
                return None;
            }
        }
        Some(if succeeds { "the comparisons hold, but no key would change" } else { "a comparison fails" }.to_owned())
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let sent = step.send(async |writer, deadline| writer.apply_transaction(&self.transaction, deadline).await);
        let TransactionOutcome { succeeded, revision, applied } = sent.await?;

        let verdict = (SUCCEEDED, Value::Bool(succeeded));
        if applied.is_empty() {
            let effect = StepEffect::with_fields("nothing was written".to_owned(), [verdict]);
            return Ok(StepEffect { already: true, ..effect });
        }

        if let Err(error) = self.save_applied(step, &applied) {
            step.ctx.warn(format!("the transaction was applied, but cannot be undone: {}", error.to_single_line()));
        }

        let deleted = applied.iter().filter(|edit| edit.value.is_none()).count();
        let written = format_count(applied.len() - deleted, "key");
        let detail = format!("{written} written and {deleted} deleted at revision {revision}");
        Ok(StepEffect::with_fields(detail, [verdict, ("revision", Value::Int(revision.0))]))
    }

    /// The keys cannot show the outcome: clients that compete in a compare-and-swap often write the same values.
    async fn resolve_lost_response(&self, _step: &RunningStep<'_>, lost: Error) -> Result<StepEffect> {
        Err(TransactionUnanswered { source: lost }.into())
    }

    fn finish(&self, _run: &Executor<'_>, _after: &ClusterView, report: &mut ChangeReport) {
        let verdict = report.find_step(Self::WORD).and_then(|step| step.find_result(SUCCEEDED));
        report.succeeded = verdict.map(|verdict| *verdict == Value::Bool(true));
        report.severity = self.assess_outcome(report.succeeded);
    }

    fn describe_result(&self, run: &Executor<'_>, report: &ChangeReport) -> Option<String> {
        describe_undo(run, report, Self::WORD)
    }
}

impl ApplyTransaction {
    /// Without an else branch, the caller has not provided for a comparison that fails.
    pub(crate) fn assess_outcome(&self, succeeded: Option<bool>) -> Option<Severity> {
        if succeeded == Some(false) && self.transaction.on_failure.is_empty() { Some(Severity::Error) } else { None }
    }

    fn save_applied(&self, step: &RunningStep<'_>, applied: &[KeyEdit]) -> Result<()> {
        let mut writer = EditWriter::create_temporary(step.ctx)?;
        for edit in applied {
            writer.add_edit(edit)?;
        }
        self.edits.save_list(&step.ctx.caller_dirs().state, &writer.finish(false)?).map(drop)
    }
}

impl ChangeReport {
    /// Returns the answer of a run that has sent a transaction.
    pub(crate) fn describe_transaction(&self, cluster: &str) -> Option<String> {
        let verdict = if self.succeeded? { "The transaction succeeded" } else { "A comparison failed" };
        Some(format!("{verdict} on {cluster}: {}.", self.find_step(ApplyTransaction::WORD)?.detail))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the response to the transaction was lost, so it was applied either completely or not at all")]
#[info(code = "outcome_unknown", sent = SendState::Maybe)]
#[help("check one of its keys with `history KEY` before you run the command again")]
struct TransactionUnanswered {
    source: Error,
}

#[cfg(test)]
impl crate::tests::exhaustive::ActionSamples for ApplyTransaction {
    fn list_samples(view: &ClusterView) -> Vec<Self> {
        let edits = EditKeys::new(view.cluster_id, etcdsh_base::id::Revision(1), 1);
        vec![ApplyTransaction { edits, transaction: KeyTransaction::default() }]
    }
}
