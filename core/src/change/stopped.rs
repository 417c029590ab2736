//! Errors of changes that stopped early.

use crate::change::guard::RefusalCode;
use crate::error::{CallInterrupted, Error, ErrorInfo, SendState};
use crate::value::{Record, Value};

/// Follows the command that resumes a run. A plain command writes its command line in place of it.
pub const SAME_CLOSURE: &str = " with the same closure";

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{operation} stopped after {done} of {of} steps")]
#[info(
    code = source.code(), argument = source.argument_name(), member = source.member(), endpoint = source.endpoint(),
    sent = source.send_state(), retryable = source.is_retryable(), outcome = report.as_ref().and_then(describe_report),
    report = report.clone()
)]
#[help(self.suggest_resume())]
pub struct ChangeStopped {
    pub(crate) operation: String,
    pub(crate) done: usize,
    pub(crate) of: usize,
    /// Set if a closure acts on the hosts.
    pub(crate) by_closure: bool,
    /// The profile of the cluster.
    pub(crate) profile: Option<String>,
    pub(crate) report: Option<Value>,
    pub(crate) source: Error,
}

impl ChangeStopped {
    /// Returns the ID of the run, for resuming it.
    fn run_id(&self) -> Option<String> {
        let journal = self.report.as_ref()?.as_record()?.get("journal")?.as_text()?;
        Some(std::path::Path::new(journal).file_stem()?.to_string_lossy().into_owned())
    }

    fn suggest_resume(&self) -> Option<String> {
        let help = match (self.source.help(), self.source.code() == CallInterrupted::CODE) {
            (_, true) => Some("run it again to plan from the current state of the cluster".to_owned()),
            (help, _) => help,
        };
        // After keys were deleted the cluster has to be compacted again, so resuming does not help.
        let full = self.source.code() == RefusalCode::SpaceNotFree.word();
        let run = self.run_id().filter(|_| (self.of > 1 || help.is_none()) && !full);
        let closure = if self.by_closure { SAME_CLOSURE } else { "" };
        let profile = self.profile.as_ref().map(|name| format!(" --profile {}", crate::units::quote_argument(name)));
        let profile = profile.unwrap_or_default();
        let resume = run.map(|run| format!("`change resume {run}{profile}`{closure}"));
        match (help, resume) {
            (Some(help), Some(resume)) => Some(format!("{help}. To continue where it stopped, run {resume}")),
            (None, Some(resume)) => Some(format!("to continue where it stopped, run {resume}")),
            (help, None) => help,
        }
    }
}

/// Ctrl-C was pressed after the last step. An interrupted shell shows no result, so this error carries the report.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("interrupted, but {operation} had already finished")]
#[info(code = CallInterrupted::CODE, outcome = describe_report(report), report = report.clone())]
struct InterruptedTooLate {
    operation: &'static str,
    report: Value,
}

/// Builds the error for Ctrl-C after an operation has finished. A dry run has changed nothing.
pub(crate) fn interrupted_after_end(operation: &'static str, report: Value) -> Error {
    let rehearsed = matches!(&report, Value::Record(report) if report.get("executed") == Some(&Value::Bool(false)));
    if rehearsed { CallInterrupted.into() } else { InterruptedTooLate { operation, report }.into() }
}

/// Describes the result of a change: a line for each step, and the path of the journal. A report without these is shown by its plain
/// values.
fn describe_report(report: &Value) -> Option<String> {
    let Value::Record(report) = report else { return None };
    let text = |record: &Record, name: &str| record.get(name).and_then(Value::as_text).unwrap_or_default().to_owned();
    let steps = match report.get("steps") {
        Some(Value::List(steps)) => steps.as_slice(),
        _ => &[],
    };
    let step = |step: &Value| match step {
        Value::Record(step) => {
            let [what, target, outcome, detail] = ["step", "target", "outcome", "detail"].map(|name| text(step, name));
            let detail = if detail.is_empty() { detail } else { format!(" ({detail})") };
            let space = if target.is_empty() { "" } else { " " };
            Some(format!("{what}{space}{target}: {outcome}{detail}"))
        }
        _ => None,
    };
    let journal = Some(text(report, "journal")).filter(|path| !path.is_empty());
    let mut lines: Vec<_> =
        steps.iter().filter_map(step).chain(journal.map(|path| format!("journal: {path}"))).collect();
    if lines.is_empty() {
        let fact = |(name, value): (&str, &Value)| match value {
            Value::Bool(fact) => Some(format!("{name}: {fact}")),
            Value::Int(fact) => Some(format!("{name}: {fact}")),
            Value::Text(fact) | Value::Message(fact) => Some(format!("{name}: {fact}")),
            _ => None,
        };
        lines = report.iter().filter_map(fact).collect();
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::step_errors::NoHealthyVoter;
    use crate::tests::extract_data;

    fn record<const N: usize>(fields: [(&'static str, Value); N]) -> Value {
        Value::Record(fields.into_iter().collect())
    }

    fn step(outcome: &str, detail: &str) -> Value {
        let text = |text: &str| Value::from(text);
        let (what, target) = (text("remove_member"), text("infra2 (b)"));
        record([("step", what), ("target", target), ("outcome", text(outcome)), ("detail", text(detail))])
    }

    #[test]
    fn interrupt_after_the_end_reports_the_steps() {
        let steps = Value::List(vec![step("done", "2 of 2 voters healthy"), step("skipped", "")]);
        let report =
            record([("executed", Value::Bool(true)), ("steps", steps), ("journal", Value::from("/changes/a.jsonl"))]);
        let error = interrupted_after_end("member remove", report.clone());
        let told = "remove_member infra2 (b): done (2 of 2 voters healthy)\nremove_member infra2 (b): skipped\n\
                    journal: /changes/a.jsonl";
        assert_eq!((error.code(), error.outcome_text().as_deref()), ("interrupted", Some(told)));
        assert_eq!(error.partial_report(), Some(report));
        assert!(error.to_string().contains("member remove"), "{error}");
    }

    #[test]
    fn interrupt_after_the_end_reports_values_without_steps() {
        let report = record([
            ("executed", Value::Bool(true)),
            ("revision", Value::Int(7)),
            ("token", Value::from("again")),
            ("journal", Value::Null),
            ("members", Value::List(Vec::new())),
        ]);
        let told = interrupted_after_end("snapshot restore plan", report).outcome_text();
        assert_eq!(told.as_deref(), Some("executed: true\nrevision: 7\ntoken: again"));
    }

    #[test]
    fn stopped_change_names_the_command_that_resumes_it() {
        let stopped = |of: usize| {
            let report = record([("journal", Value::from("/changes/20261126T031500Z-defrag-87b8.jsonl"))]);
            let source = NoHealthyVoter.into();
            Error::from(ChangeStopped {
                operation: "defrag".to_owned(),
                done: 1,
                of,
                by_closure: of == 3,
                profile: Some("prod".to_owned()).filter(|_| of == 3),
                report: Some(report),
                source,
            })
        };
        let [several, single] = [stopped(3), stopped(1)].map(|error| error.help().unwrap_or_default());
        let resume = "`change resume 20261126T031500Z-defrag-87b8 --profile prod`";
        assert_eq!(extract_data(&several), format!("{resume} `health`"));
        assert_eq!(extract_data(&single), "`health`");
        assert!(several.contains("closure"), "{several}");
    }

    #[test]
    fn interrupted_dry_run_reports_nothing() {
        let error = interrupted_after_end(
            "member remove",
            record([("executed", Value::Bool(false)), ("journal", Value::Null)]),
        );
        assert_eq!((error.to_string().as_str(), error.outcome_text()), ("interrupted", None));
    }

    #[test]
    fn interrupt_after_an_operation_without_steps_has_no_outcome() {
        let rows = Value::List(vec![record([("name", Value::from("infra1"))])]);
        let error = interrupted_after_end("sandbox start", rows);
        assert_eq!(error.outcome_text(), None);
        assert!(error.to_string().contains("sandbox start"), "{error}");
    }
}
