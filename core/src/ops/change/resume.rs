//! The operation `change resume`.

use std::marker::PhantomData;

use crate::args::Kind;
use crate::change::actions::check_space::SpaceNotFreed;
use crate::change::engine::journal::{RunName, RunRecord, RunState, find_last_resume, find_run};
use crate::change::guard::RefusalCode;
use crate::change::{ChangeArgs, ChangeOptions, ChangeReport};
use crate::context::ResumeState;
use crate::error::{Error, ErrorInfo, SendState};
use crate::operation::{CatalogueEntry, OperationList};
use crate::ops::prelude::*;
use crate::report::{ForwardedReport, OperationOutput};
use crate::units::ClosureId;
use crate::value::{Record, Value};

args! {
    pub struct Args(
        /// Run ID from `change list`, or a unique prefix.
        id: RunName<true>,
        /// Closure that was passed to the run, if any. The journal does not store it.
        closure: Option<ClosureId>,
    ) {}
}

/// `L` has the operations of the runs.
pub struct ChangeResume<L>(PhantomData<L>);

impl<L: OperationList> Operation for ChangeResume<L> {
    const CARD: OperationCard = OperationCard {
        name: "change resume",
        summary: "Resume an interrupted change.",
        details: "The change is planned again from the current state of the cluster, with its original arguments. \
                  Completed steps are skipped. The journal shows those that the cluster does not, such as a restart. \
                  From another machine, which has no journal, run the original command again. Refusals that were \
                  overridden stay overridden.",
        search: &["continue", "retry", "crash", "interrupted", "recover"],
        examples: &[
            example!("Show the remaining steps", id = "20261126T031500Z-member-replace", dry_run = true),
            example!("Resume a change", id = "20261126T031500Z-member-replace"),
        ],
        ..destroys(Capability::Membership)
    };
    type Args = ChangeArgs<Args>;
    type Report = ForwardedReport<ChangeReport>;

    async fn run(ctx: &CallContext<'_>, ChangeArgs { args, options, .. }: Self::Args) -> Result<Self::Report> {
        let state = &ctx.caller_dirs().state;
        let run = find_last_resume(state, find_run(state, &args.id.0)?);
        if !run.state.is_resumable() {
            return Err(RunNotResumable { id: run.id, state: run.state }.into());
        }
        // The run had already taken all steps that free space.
        if run.stopped_by.as_deref() == Some(SpaceNotFreed::CODE) {
            return Err(SpaceStillExhausted { id: run.id, operation: run.operation }.into());
        }
        let entry = L::find_entry(&run.operation).filter(|entry| entry.is_change());
        let entry =
            entry.ok_or_else(|| UnknownRunOperation { id: run.id.clone(), operation: run.operation.clone() })?;
        let record = restore_arguments(entry, &run, args.closure, &options)?;
        let resumed = ctx.with_resume_state(ResumeState::load(state, &run));
        match Box::pin(entry.run(&resumed, record)).await? {
            OperationOutput::Value(report) => Ok(Self::Report::new(report)),
            OperationOutput::Stream(_) => Err(Error::internal("a change returned a stream")),
        }
    }
}

/// Returns the arguments of the first run, with the closure and the options of this one.
pub(crate) fn restore_arguments(
    entry: &CatalogueEntry,
    run: &RunRecord,
    closure: Option<ClosureId>,
    options: &ChangeOptions,
) -> Result<Record> {
    let mut record: Record =
        run.resume_args.clone().into_iter().map(|(name, field)| (name, super::convert_json(field))).collect();
    let hook = entry.all_params().find(|param| param.kind == Kind::Closure);
    match (hook, closure) {
        (Some(param), Some(ClosureId(number))) => {
            record.insert(param.name, Value::Closure(usize::try_from(number).map_err(Error::internal)?));
        }
        (Some(_), None) if run.by_closure => return Err(MissingRunClosure { id: run.id.clone() }.into()),
        _ => {}
    }
    let allowed = run.allow.iter().filter_map(|word| RefusalCode::ALL.iter().copied().find(|code| code.word() == word));
    let allow = options.allow.iter().copied().chain(allowed).map(|code| Value::from(code.word())).collect();
    record.insert("allow", Value::List(allow));
    record.insert("dry_run", options.dry_run);
    // The time limit of the first run is the minimum.
    let first_wait = record.get("wait").and_then(crate::value::parse_elapsed).unwrap_or_default();
    record.insert("wait", Value::Elapsed(options.wait.0.max(first_wait)));
    Ok(record)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {id} is {state} and cannot be resumed")]
#[info(
    code = if *state == RunState::Running { "run_running" } else { "run_over" }, argument = "id",
    sent = SendState::Never
)]
#[help("run `change show {id}` to see its steps")]
struct RunNotResumable {
    id: String,
    state: RunState,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {id} took all steps that free space, but did not free enough")]
#[info(code = "run_over", argument = "id", sent = SendState::Never)]
#[help("delete keys or raise the quota, then run `{operation}` again, which also compacts these deletions")]
struct SpaceStillExhausted {
    id: String,
    operation: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {id} used the operation {operation:?}, which this version of etcdsh does not have")]
#[info(code = "run_foreign")]
#[help("resume it with the version of etcdsh that started it, or check the cluster with `health` and `member list`")]
struct UnknownRunOperation {
    id: String,
    operation: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {id} used a closure, and none was passed")]
#[info(code = "missing_argument", argument = "closure")]
#[help("pass the same closure again, after the run ID")]
struct MissingRunClosure {
    id: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::summarize_errors;

    #[test]
    fn runs_that_cannot_be_resumed() {
        let id = || "20261126T031500Z-member-replace-87b8".to_owned();
        let errors: [Error; 4] = [
            RunNotResumable { id: id(), state: RunState::Done }.into(),
            RunNotResumable { id: id(), state: RunState::Running }.into(),
            UnknownRunOperation { id: id(), operation: "teleport".to_owned() }.into(),
            MissingRunClosure { id: id() }.into(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @r#"
        run_over (id): 20261126T031500Z-member-replace-87b8
          help: `change show 20261126T031500Z-member-replace-87b8`
        run_running (id): 20261126T031500Z-member-replace-87b8
          help: `change show 20261126T031500Z-member-replace-87b8`
        run_foreign: "teleport" 20261126T031500Z-member-replace-87b8
          help: `health` `member list`
        missing_argument (closure): 20261126T031500Z-member-replace-87b8
          help:
        "#);
    }
}
