//! The dry run of a Rhai script or of a block in Nushell: no call changes anything, and each sees the predicted result
//! of those before it.

use std::sync::atomic::{AtomicBool, Ordering};

use etcdsh_base::args::{DRY_RUN, from_value};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::report::OperationOutput;
use etcdsh_base::value::{Record, Value};
use etcdsh_change::plan::guard::PlanRefused;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::call::operation::{CatalogueEntry, READ_ONLY};
use etcdsh_observe::call::script::{PredictionUse, ScriptPrediction};
use etcdsh_observe::call::spec::Capability;
use etcdsh_observe::refusal::StepRefusal;
use parking_lot::Mutex;

use super::blocking::OperationCall;
use super::output_paths::list_output_paths;
use super::predicted_files::{FileView, PredictedFiles, WrittenOutputs};
use crate::output::log_lines::describe_plan;

/// Makes each change a dry run, in every front end. Scripts read it to skip their other commands.
pub const DRY_RUN_VARIABLE: &str = "ETCDSH_DRY_RUN";
/// Names the prediction of a block in Nushell. It forces the dry run too, so a script cannot end that with the other one.
pub const PREDICTION_VARIABLE: &str = "ETCDSH_PREDICTION";

/// The operations without a dry run that leave nothing behind.
const TRACELESS: [&str; 2] = ["snapshot drill", "disk test"];

/// Returns true if the caller's variables demand a dry run, whatever the arguments say.
pub fn is_dry_run_forced(dirs: &CallerDirs) -> bool {
    let is_set = |name| dirs.variables.read_exactly(name).is_some_and(|value| !["", "0", "false"].contains(&&*value));
    is_set(DRY_RUN_VARIABLE) || is_set(PREDICTION_VARIABLE)
}

/// Makes a call a dry run if the caller's variables demand that.
///
/// # Errors
/// The operation has no dry run, and would leave something behind.
pub(super) fn enforce_dry_run(call: &mut OperationCall<'_>) -> Result<()> {
    let entry = call.entry;
    let only_reads = entry.spec.capability == Capability::Read || entry.is_switched_on(&call.args, READ_ONLY);
    if only_reads || !is_dry_run_forced(call.dirs) {
        return Ok(());
    }
    if entry.has_dry_run() {
        call.args.insert(DRY_RUN, true);
        return Ok(());
    }

    let has_temporary_paths = call.predicts_result && !list_output_paths(entry, &call.args).is_empty();
    if has_temporary_paths || TRACELESS.contains(&entry.spec.name) {
        return Ok(());
    }
    Err(NoDryRun(entry.spec.name).into())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{0} has no dry run, but {DRY_RUN_VARIABLE} demands one")]
#[info(code = "dry_run_ignored", sent = SendState::Never)]
#[help("skip this command while the variable {DRY_RUN_VARIABLE} is set")]
struct NoDryRun(&'static str);

/// Turns the refusals in the report of a predicted step into the error of its real run, and shows the refused plan.
pub(super) fn raise_refusals(ctx: &CallContext<'_>, entry: &CatalogueEntry, output: &OperationOutput) -> Result<()> {
    let OperationOutput::Value(value @ Value::Record(report)) = output else { return Ok(()) };
    let refusals: Vec<StepRefusal> = from_value(report.get("refusals").cloned().unwrap_or_default())?;
    if refusals.is_empty() {
        return Ok(());
    }

    for message in describe_plan(value) {
        (ctx.events)(&OperationEvent::Notice { message });
    }

    // A resumed change keeps its own name.
    let planned = report.get("operation").and_then(Value::as_text).and_then(crate::catalogue::find_entry);
    Err(PlanRefused { operation: planned.unwrap_or(entry).spec.name, refusals }.into())
}

/// A script has read a result that its dry run does not have. An invented one could send it down the wrong path.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the dry run has skipped this call, so its result has no {0}")]
#[info(code = "missing_dry_run")]
#[help("if the program only reads, pass `--read-only`; otherwise use its result only in a real run")]
pub struct ResultSkipped(pub String);

/// What the changes of a script would have done.
#[derive(Default)]
pub struct ScriptDryRun {
    prediction: ScriptPrediction,
    has_step: AtomicBool,
    /// Held during a step, so that each of several parallel ones sees those before it.
    turn: Mutex<()>,
    pub files: PredictedFiles,
    pub outputs: WrittenOutputs,
}

impl ScriptDryRun {
    /// Returns the files as the script sees them. `log` gets a line for each that is written elsewhere.
    pub fn view_files<'v>(&'v self, dirs: &'v CallerDirs, log: impl Fn(&str) + 'v) -> FileView<'v> {
        FileView { dirs, own: &self.files, outer: None, outputs: &self.outputs, is_dry_run: true, log: Box::new(log) }
    }

    /// Returns true once a change was only predicted.
    pub fn has_step(&self) -> bool {
        self.has_step.load(Ordering::Relaxed)
    }

    /// Runs a call on the predicted state. `is_step` is true for a change that the real run would make, and false for a
    /// read or a preview.
    ///
    /// # Errors
    /// The call has failed.
    pub fn run_call<'a>(
        &'a self,
        mut call: OperationCall<'a>,
        is_step: bool,
        run: impl FnOnce(OperationCall<'a>) -> Result<OperationOutput>,
    ) -> Result<OperationOutput> {
        let is_step = is_step && call.entry.is_held_back(&call.args);
        if is_step {
            call.args.insert(DRY_RUN, true);
        }

        // The calls of a closure would wait for the step around them.
        let _turn = (is_step && call.closures.is_empty()).then(|| self.turn.lock());

        let follows_step = self.has_step.fetch_or(is_step, Ordering::Relaxed);
        let prediction = PredictionUse { script: &self.prediction, is_step };
        let call = OperationCall {
            predicts_result: true,
            prediction: sees_prediction(call.entry, &call.args).then_some(prediction),
            follows_dry_run: is_step && follows_step,
            ..call
        };
        run(call).map_err(|error| if follows_step { self.explain_limit(error) } else { error })
    }

    /// Some things are real, whatever the earlier steps would have changed: a login, and the content of a backup.
    fn explain_limit(&self, error: Error) -> Error {
        match error.code() {
            codes::UNAUTHENTICATED | codes::PERMISSION_DENIED => {
                error.with_help("a dry run changes no user or role, so skip the steps that need a new login in it")
            }
            codes::FILE_UNREADABLE | codes::NO_BACKUP | codes::OBJECT_NOT_FOUND
                if self.prediction.backups.get().is_some() =>
            {
                error.with_help("a dry run saves no backup, so skip the steps that read a new one in it")
            }
            _ => error,
        }
    }
}

fn sees_prediction(entry: &CatalogueEntry, args: &Record) -> bool {
    entry.spec.shows_prediction || entry.is_switched_on(args, DRY_RUN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::CATALOGUE;

    #[test]
    fn no_operation_makes_a_change_while_the_variable_is_set() {
        let dirs = CallerDirs::from_env("/".into(), |_| None)
            .with_variables(|name| (name == DRY_RUN_VARIABLE).then(|| "true".to_owned()));

        for entry in CATALOGUE.iter().filter(|entry| entry.spec.capability != Capability::Read) {
            let mut call = OperationCall::new(entry, Record::from_iter([(DRY_RUN, false.into())]), &dirs);
            let is_refused = enforce_dry_run(&mut call).is_err();

            let name = entry.spec.name;
            assert!(is_refused || entry.is_switched_on(&call.args, DRY_RUN) || TRACELESS.contains(&name), "{name}");
        }
    }
}
