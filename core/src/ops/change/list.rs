//! The operation `change list`.

use crate::change::engine::journal::{RunState, list_runs, list_unreadable};
use crate::change::report::to_i64;
use crate::event::OperationEvent;
use crate::id::ClusterId;
use crate::ops::prelude::*;
use crate::units::UtcTimestamp;

record! {
    /// A run of a change.
    pub struct ChangeRunRow {
        /// Run ID. `change show` and `change resume` accept it or a unique prefix.
        id: String,
        /// State: running, done, stopped (it reported an error), interrupted (the program or its machine crashed), or resumed by a
        /// later run.
        state: RunState,
        /// Number of completed steps.
        done: i64,
        /// Number of planned steps.
        steps: i64,
        /// Operation.
        operation: String,
        /// Start time.
        started: UtcTimestamp,
        /// Cluster ID in hex.
        cluster_id: ClusterId,
    }
}

pub struct ChangeList;

impl Operation for ChangeList {
    const CARD: OperationCard = OperationCard {
        name: "change list",
        summary: "List changes made from this machine, newest first.",
        details: "Every change writes a journal before its first step, and this command reads the journals. Other \
                  users and other machines have their own.",
        search: &["audit", "history", "journal", "log", "interrupted"],
        target: OperationTarget::Nothing,
        examples: &[example!("List the changes")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<ChangeRunRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<ChangeRunRow>> {
        let row = |run: crate::change::engine::journal::RunRecord| ChangeRunRow {
            started: super::parse_journal_time(&run.started),
            done: to_i64(run.count_finished_steps()),
            steps: to_i64(run.planned.len()),
            id: run.id,
            operation: run.operation,
            state: run.state,
            cluster_id: run.cluster_id,
        };
        let state = &ctx.caller_dirs().state;
        let damaged = list_unreadable(state);
        if !damaged.is_empty() {
            ctx.send_event(&OperationEvent::Warning { message: describe_unreadable(&damaged) });
        }
        Ok(list_runs(state).into_iter().map(row).collect())
    }
}

/// Returns the warning about journals that cannot be read.
fn describe_unreadable(damaged: &[String]) -> String {
    let names = damaged.iter().map(|name| crate::units::escape_word(name)).collect::<Vec<_>>().join(", ");
    format!("journals that cannot be read: {names}")
}

#[cfg(test)]
mod tests {
    use super::describe_unreadable;

    #[test]
    fn unreadable_journals_are_named() {
        let warning = describe_unreadable(&["20261126T031500Z-defrag-1111".to_owned(), "b".to_owned()]);
        assert!(warning.ends_with(": 20261126T031500Z-defrag-1111, b"), "{warning}");
    }
}
