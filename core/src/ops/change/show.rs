//! The operation `change show`.

use crate::change::engine::journal::{RunName, RunState, find_run};
use crate::change::report::to_i64;
use crate::id::ClusterId;
use crate::ops::prelude::*;
use crate::units::UtcTimestamp;
use crate::value::Value;

args! {
    pub struct Args(
        /// Run ID from `change list`, or a unique prefix.
        id: RunName,
    ) {}
}

record! {
    /// A step that was started or had nothing to do.
    pub struct RecordedStep {
        /// Position in the plan.
        number: i64,
        /// Action.
        step: String,
        /// Outcome; null if the run ended before it was known.
        outcome: Option<String>,
        /// Time of the outcome, or else of the start.
        time: UtcTimestamp,
        /// Details.
        #[serde(serialize_with = "crate::value::serialize_message")]
        detail: String,
        /// Action with all its parameters.
        action: Value,
        /// Results that later steps use.
        result: Value,
    }
}

record! {
    /// A run of a change, read from its journal.
    pub struct RecordedRun {
        /// Run ID.
        id: String,
        /// Start time.
        started: UtcTimestamp,
        /// Operation.
        operation: String,
        /// State: running, done, stopped, interrupted or resumed.
        state: RunState,
        /// Cluster ID in hex.
        cluster_id: ClusterId,
        /// Number of planned steps.
        planned: i64,
        /// Steps that were started or had nothing to do.
        steps: Vec<RecordedStep>,
        /// Refusals that `--allow` overrode.
        allow: Vec<String>,
        /// Arguments that a resumed run uses.
        args: Value,
        /// ID of the run that this run resumed.
        resumes: Option<String>,
    }
}

pub struct ChangeShow;

impl Operation for ChangeShow {
    const CARD: OperationCard = OperationCard {
        name: "change show",
        summary: "Show the steps of a change.",
        details: "A step without an outcome was in progress when the program or its machine crashed. Only the \
                  cluster shows whether it was applied.",
        search: &["audit", "history", "journal", "log"],
        target: OperationTarget::Nothing,
        examples: &[example!("Show a change by the beginning of its name", id = "20261126T031500Z-member-replace")],
        ..READS
    };
    type Args = Args;
    type Report = RecordedRun;

    async fn run(ctx: &CallContext<'_>, Args { id }: Args) -> Result<RecordedRun> {
        let run = find_run(&ctx.caller_dirs().state, &id.0)?;
        let step = |step: crate::change::engine::journal::StepRecord| {
            let word = step.action.get("action").and_then(serde_json::Value::as_str).unwrap_or_default();
            RecordedStep {
                number: step.number,
                step: word.to_owned(),
                outcome: step.outcome,
                time: super::parse_journal_time(&step.time),
                detail: step.detail,
                action: super::convert_json(step.action),
                result: super::convert_json(step.result),
            }
        };
        Ok(RecordedRun {
            id: run.id,
            started: super::parse_journal_time(&run.started),
            operation: run.operation,
            state: run.state,
            cluster_id: run.cluster_id,
            planned: to_i64(run.planned.len()),
            steps: run.steps.into_iter().map(step).collect(),
            allow: run.allow,
            args: super::convert_json(serde_json::Value::Object(run.resume_args)),
            resumes: run.resumes,
        })
    }
}
