//! Runs a plain command, and writes its result.

use std::io::{self, Read, Write};
use std::sync::Arc;

use etcdsh_core::blocking::OperationCall;
use etcdsh_core::context::ClosureFn;
use etcdsh_core::data_source::DataSource;
use etcdsh_core::error::{Error, Result};
use etcdsh_core::judgement::Judgement;
use etcdsh_core::report::{OperationOutput, ReportShape};
use etcdsh_core::value::Value;

use super::call::{FailLevel, PlainCall};
use crate::language::CommandLanguage;
use crate::output::OutputStreams;
use crate::result_output::{OutputFormat, ResultData, ResultWriter, WriteResultError};
use crate::secret_input::read_secret;
use crate::session::ScriptSession;

/// Exit codes of results that are no failure of the command, but say that something is wrong.
const EXIT_WARNING: i32 = 3;
const EXIT_ERROR: i32 = 4;

/// Runs plain commands in a session.
pub struct PlainRunner<'s> {
    /// Session with the connections and the settings of the caller.
    pub session: &'s Arc<ScriptSession>,
    /// Output of the process.
    pub output: &'s Arc<OutputStreams>,
    /// True if an operation may read standard input. The REPL reads its own lines from it.
    pub has_input: bool,
}

/// Reason why a plain command has no complete result.
pub enum PlainFailure {
    /// The operation failed, or its stream did.
    Operation(Error),
    /// The output could not be written.
    Output(io::Error),
    /// The result does not fit the output format.
    Unsuitable(&'static str),
}

impl PlainRunner<'_> {
    /// Runs an operation. Whoever types a command may use everything.
    ///
    /// # Errors
    /// The operation failed.
    pub fn run(&self, call: &PlainCall, subject: impl FnOnce() -> Result<DataSource>) -> Result<OperationOutput> {
        call.templates.iter().try_for_each(|template| template.check_program(self.session))?;
        let hooks = call
            .templates
            .iter()
            .map(|template| -> ClosureFn<'_> { Box::new(move |record| template.run(self.session, record)) });
        self.session.driver()?.run_call(OperationCall {
            entry: call.entry,
            args: call.args.clone(),
            subject: call.entry.card.target.needs_source(&call.args).then(subject).transpose()?,
            places: &self.session.setup.places,
            hooks: &hooks.collect::<Vec<_>>(),
            events: &*self.output.event_handler(CommandLanguage::Plain),
            input: self.has_input.then_some(&read_input),
            secrets: &|what| read_secret(&self.session.interrupt, what),
            cancel: self.session.interrupt.stop_token(),
        })
    }

    /// Writes a result, and returns the exit code that it stands for.
    ///
    /// # Errors
    /// A stream failed, the output cannot be written, or the result does not fit the format.
    pub fn write(&self, call: &PlainCall, answer: OperationOutput) -> std::result::Result<i32, PlainFailure> {
        let columns = call.entry.shape.columns();
        let (data, code) = match answer {
            OperationOutput::Value(value) => {
                let code = choose_exit_code(call.entry.shape, &value, call.fail_on);
                if call.output == OutputFormat::Table && is_nothing(&value) {
                    self.report_nothing();
                    return Ok(code);
                }
                (ResultData::Value(value), code)
            }
            OperationOutput::Stream(rows) if rows.is_live() => (ResultData::LiveRows(Box::new(rows)), 0),
            OperationOutput::Stream(rows) => {
                let mut rows = rows.peekable();
                if call.output == OutputFormat::Table && rows.peek().is_none() {
                    self.report_nothing();
                    return Ok(0);
                }
                (ResultData::Rows(Box::new(rows)), 0)
            }
        };
        self.output.erase_progress();
        let writer = ResultWriter {
            format: call.output,
            layout: self.output.text_layout(usize::MAX),
            columns: Some(columns),
            language: CommandLanguage::Plain,
        };
        let mut out = io::BufWriter::new(io::stdout().lock());
        let done = writer.write(&mut out, data);
        // Rows before an error are part of the result.
        let flushed = out.flush();
        drop(out.into_parts());
        match done {
            Ok(()) => flushed.map(|()| code).map_err(PlainFailure::Output),
            Err(WriteResultError::Failed(error)) => Err(PlainFailure::Operation(error)),
            Err(WriteResultError::Io(error)) => Err(PlainFailure::Output(error)),
            Err(WriteResultError::Unsuitable(problem)) => Err(PlainFailure::Unsuitable(problem)),
        }
    }

    /// Writes the rows of a table that are known although its operation failed.
    pub fn write_known_rows(&self, call: &PlainCall, error: &Error) {
        if let (ReportShape::Table(_), Some(rows @ Value::List(_))) = (call.entry.shape, error.partial_report()) {
            // The operation's error matters more than one of the output.
            let _ = self.write(call, OperationOutput::Value(rows));
        }
    }

    /// Reports that a result has no rows, unless the operation has already told it in a sentence.
    fn report_nothing(&self) {
        if !self.output.take_summary() {
            let _ = self.output.write_message("nothing found");
        }
    }
}

/// Reads standard input up to a number of bytes.
fn read_input(limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::stdin().lock().take(u64::try_from(limit).unwrap_or(u64::MAX)).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reports whether a result has nothing to show: an empty list, or a key that does not exist.
fn is_nothing(value: &Value) -> bool {
    *value == Value::Null || value.as_list().is_some_and(<[Value]>::is_empty)
}

/// Returns the exit code for a complete result: that of its worst verdict, or 1 if there is none because nothing was found.
fn choose_exit_code(shape: ReportShape, value: &Value, fail_on: FailLevel) -> i32 {
    match (shape, Judgement::of_result(shape.columns(), value)) {
        (ReportShape::Maybe(_), _) if *value == Value::Null => 1,
        (_, Some(Judgement::Error)) if fail_on != FailLevel::Never => EXIT_ERROR,
        (_, Some(Judgement::Warning)) if fail_on == FailLevel::Warning => EXIT_WARNING,
        _ => 0,
    }
}
