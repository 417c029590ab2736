//! Runs a CLI command, and writes its result.

use std::cmp::Ordering;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::Arc;

use etcdsh_core::args::{BadArgument, Column, Kind};
use etcdsh_core::change::report::SAME_CLOSURE;
use etcdsh_core::context::ClosureFn;
use etcdsh_core::data_source::DataSource;
use etcdsh_core::error::{CallInterrupted, Error, Result};
use etcdsh_core::event::OperationEvent;
use etcdsh_core::frontend::blocking::{OperationCall, WATCH};
use etcdsh_core::frontend::standard_streams::StandardStreams;
use etcdsh_core::masking::mask_secrets;
use etcdsh_core::message::split_at_code;
use etcdsh_core::output::display::{ScreenStyle, TextLayout, reveal_details};
use etcdsh_core::output::log_lines::list_log_lines;
use etcdsh_core::output::monitoring::has_news;
use etcdsh_core::output::multi_cluster::has_failure;
use etcdsh_core::output::multi_cluster::overview::build_overview;
use etcdsh_core::report::{OperationOutput, ReportShape};
use etcdsh_core::result_level::ResultLevel;
use etcdsh_core::screen::ResultScreen;
use etcdsh_core::units::printable_text;
use etcdsh_core::value::Value;

use super::call::{CliCall, FailLevel};
use crate::commands::output::OutputStreams;
use crate::render::cli_syntax::translate_text;
use crate::render::language::CommandLanguage;
use crate::render::result_output::{OutputFormat, ResultData, ResultWriter, WriteResultError};
use crate::script::screens::lend_terminal;
use crate::script::session::ScriptSession;
use crate::terminal::secret_input::{InterruptibleInput, ProcessInput, read_secret};
use crate::terminal::typeahead::open_editor;

/// Exit codes of commands that succeeded but found a problem.
const EXIT_WARNING: i32 = 3;
const EXIT_ERROR: i32 = 4;
/// Width of human-readable output in a file, a pager or an email.
const PIPE_WIDTH: u16 = 120;

/// Runs CLI commands in a session.
pub struct CliRunner<'s> {
    /// Session with the connections and the settings of the caller.
    pub session: &'s Arc<ScriptSession>,
    /// Output of the process.
    pub output: &'s Arc<OutputStreams>,
    /// True if an operation may read standard input. The REPL reads its own lines from it.
    pub has_input: bool,
}

/// Reason why a CLI command has no complete result.
pub enum CliFailure {
    /// The operation failed, or its stream did.
    Operation(Error),
    /// The output could not be written.
    Output(io::Error),
    /// The output file could not be replaced.
    File(Error),
    /// The result does not fit the output format.
    Unsuitable(&'static str),
}

/// How one destination gets a result. The output file of a call and its log differ in this.
#[derive(Clone, Copy)]
pub(super) struct OutputMode {
    pub(super) format: OutputFormat,
    /// True if a result without news or problems is not written.
    pub(super) is_quiet: bool,
}

/// Translates a message. A command that needs the hooks of the call again gets their options.
fn translate_with_hooks(text: &str, hooks: &str) -> String {
    let mut translated = String::new();
    let mut rest = text;
    while let Some((before, code, after)) = split_at_code(rest) {
        let quoted = match after.strip_prefix(SAME_CLOSURE) {
            Some(after) => {
                rest = after;
                format!("`{} {code} {hooks}`", super::PROGRAM)
            }
            None => {
                rest = after;
                translate_text(&format!("`{code}`"))
            }
        };
        translated.extend([translate_text(before), quoted]);
    }
    translated + translate_text(rest).as_str()
}

impl CliRunner<'_> {
    /// Puts standard input and output in place of `-`.
    ///
    /// # Errors
    /// An argument cannot be a stream, or standard input cannot be read.
    pub fn resolve_streams(&self, call: &mut CliCall) -> Result<()> {
        let given = (&mut call.args, &mut call.connection);
        let mut input = InterruptibleInput::new(&self.session.interrupt);
        call.streams = StandardStreams::resolve(call.entry, given, &self.session.setup.dirs, &mut input)
            .map_err(|error| if self.session.interrupt.is_cancelled() { CallInterrupted.into() } else { error })?;

        if call.streams.writes_output && io::stdout().is_terminal() {
            let help = "redirect standard output to a pipe or a file, or pass a path";
            return Err(BadArgument::invalid("path", "is standard output, which is a terminal", help).into());
        }
        Ok(())
    }

    /// Writes the error of a call. A suggested resume command includes the command line of this call, so that it can be
    /// pasted.
    pub fn report_error(&self, call: &CliCall, error: &Error) {
        self.output.write_core_error(error, &|text| {
            let text = call.streams.hide_copy(text);
            // A masked or escaped hook could not be pasted, so none is shown.
            let is_hidden = |text: &str| mask_secrets(text) != text || printable_text(text.as_bytes()).is_none();
            if call.templates.iter().any(|template| is_hidden(&template.text)) {
                return translate_text(&text);
            }
            translate_with_hooks(&text, &call.format_templates())
        });
    }

    /// Runs an operation. Commands that the user types have all capabilities.
    ///
    /// # Errors
    /// The operation failed.
    pub fn run(&self, call: &CliCall, source: impl Fn() -> Result<DataSource>) -> Result<OperationOutput> {
        call.check_selection()?;
        call.check_output(&self.session.setup.dirs)?;
        for template in &call.templates {
            template.check_program(self.session)?;
        }
        if let Some(command) = &call.command {
            command.check_program(self.session)?;
        }

        // While the scope lasts, the operation can interrupt the user's command.
        let (_scope, stop_closure) = call.command.as_ref().map(|_| self.session.interrupt.begin_scope()).unzip();
        let mut closures: Vec<ClosureFn<'_>> = Vec::new();
        for template in &call.templates {
            closures.push(Box::new(move |record| template.run(self.session, record, call.quiet)));
        }
        if let Some(command) = &call.command {
            closures.push(Box::new(move |record| {
                self.output.erase_progress();
                command.run(self.session, &record)
            }));
        }

        let output = if call.streams.writes_output {
            Some(File::from(io::stdout().as_fd().try_clone_to_owned().map_err(Error::internal)?))
        } else {
            None
        };

        let current_profile = || self.session.find_current_profile(&source().ok()?);
        let source =
            if call.entry.spec.needs_source(&call.args, call.is_multi_cluster) { Some(source()?) } else { None };
        if let Some(source) = &source {
            call.readings.record_source(source);
        }

        let show_event = self.output.event_handler(CommandLanguage::Cli);
        let input = ProcessInput(&self.session.interrupt);
        let editor = |path: &std::path::Path| open_editor(&self.session.setup.dirs, path);
        let operation = OperationCall {
            source,
            current_profile: &current_profile,
            closures: &closures,
            stop_closure,
            events: &|event| {
                if let OperationEvent::Reading(reading) = event {
                    call.readings.add_reading(reading);
                }

                let is_kept_for_screen = call.screen.keep(event);
                if call.shows_event(event, is_kept_for_screen) {
                    show_event(&event.map_messages(|text| call.streams.hide_copy(text)));
                }
            },
            output: output.as_ref(),
            input: self.has_input.then_some(&input),
            secrets: &|what| read_secret(&self.session.interrupt, what),
            editor: Some(&editor),
            cancel: self.session.interrupt.stop_token(),
            ..OperationCall::new(call.entry, call.args.clone(), &self.session.setup.dirs)
        };

        let style = ScreenStyle { layout: self.output.text_layout(usize::MAX), translate: &translate_text };
        let can_redraw = call.is_human_readable(call.output) && style.layout.width.is_some();
        let may_use_terminal = can_redraw || !call.entry.is_switched_on(&call.args, WATCH);
        lend_terminal(self.session, style, |terminal| {
            let terminal = if may_use_terminal { terminal } else { None };
            self.session.driver()?.run_call(OperationCall { terminal, ..operation })
        })
    }

    /// Logs a change whose result goes to a variable, a pipe or a file of the interactive shell.
    pub fn log_change(&self, call: &CliCall, result: &Value) {
        if call.quiet {
            return;
        }

        let show_event = self.output.event_handler(CommandLanguage::Cli);
        for message in list_log_lines(&call.entry.spec, result, call.screen.screen().as_ref()) {
            show_event(&OperationEvent::Summary { message });
        }
    }

    /// Writes a result, and returns its exit code.
    ///
    /// # Errors
    /// A stream failed, the output cannot be written, or the result does not fit the format.
    pub fn write(&self, call: &CliCall, result: OperationOutput) -> std::result::Result<i32, CliFailure> {
        let mut out: Box<dyn Write> =
            if call.streams.writes_output { Box::new(io::stderr()) } else { Box::new(io::stdout().lock()) };
        self.write_data(call, call.sort_result(result)?, self.output.text_layout(usize::MAX), &mut out)
    }

    /// Writes an already sorted result to any output, and returns its exit code.
    ///
    /// # Errors
    /// A stream failed, the output cannot be written, or the result does not fit the format.
    pub fn write_data(
        &self,
        call: &CliCall,
        data: ResultData<Error>,
        layout: TextLayout,
        out: &mut dyn Write,
    ) -> std::result::Result<i32, CliFailure> {
        // The command has had the output.
        if let Some(command) = &call.command
            && let Some(code) = command.exit_code()
        {
            return Ok(code);
        }

        match data {
            ResultData::Value(value) if call.is_monitored() => self.write_monitored(call, value, layout, out),
            data => {
                let mode = OutputMode { format: call.output, is_quiet: call.quiet };
                self.write_formatted(call, mode, data, layout, out)
            }
        }
    }

    /// Writes a result as its screen, as a note that it is empty, or as data. Returns its exit code.
    pub(super) fn write_formatted(
        &self,
        call: &CliCall,
        mode: OutputMode,
        data: ResultData<Error>,
        mut layout: TextLayout,
        out: &mut dyn Write,
    ) -> std::result::Result<i32, CliFailure> {
        let OutputMode { format, is_quiet } = mode;
        let chosen = call.columns;
        let is_table = matches!(format, OutputFormat::Table | OutputFormat::Wide);
        let select = move |row: Result<Value>| row.map(|row| select_columns(row, chosen));
        let mut columns = call.list_columns(format);
        layout.has_chosen_columns = chosen.is_some() || call.no_header;
        layout.offers_wide = !layout.has_chosen_columns;

        let (data, code) = match data {
            ResultData::Value(value) => {
                let code = call.choose_exit_code(&value);
                if is_quiet && !call.needs_attention(&value, code) {
                    return Ok(code);
                }

                // Keys and values are truncated only on a terminal.
                if call.is_human_readable(format) && !has_keys(call.entry.shape.columns()) {
                    layout.width = layout.width.or(Some(PIPE_WIDTH));
                }

                if let Some(screen) = call.screen.take_screen()
                    && call.is_human_readable(format)
                {
                    self.output.erase_progress();
                    let text = call.format_screen(screen, value, layout);
                    writeln!(out, "{text}").map_err(CliFailure::Output)?;
                    out.flush().map_err(CliFailure::Output)?;
                    return Ok(code);
                }

                if is_table && is_nothing(&value) {
                    self.report_nothing(call);
                    return Ok(code);
                }

                let mut value = select_columns(call.streams.hide_copy_in(value), chosen);
                if call.is_human_readable(format) && call.is_multi_cluster {
                    (value, columns) = build_overview(call.entry, &value);
                } else if call.is_human_readable(format) || (columns.is_empty() && format.is_one_document()) {
                    value = (call.entry.condense)(value);
                } else if is_table && call.no_header && matches!(value, Value::Record(_)) {
                    value = Value::List(vec![value]);
                }
                (ResultData::Value(value), code)
            }
            ResultData::LiveRows(rows) => (ResultData::LiveRows(Box::new(rows.map(select))), 0),
            ResultData::Rows(rows) => {
                let mut rows = rows.map(select).peekable();
                if is_table && rows.peek().is_none() {
                    self.report_nothing(call);
                    return Ok(0);
                }
                (ResultData::Rows(Box::new(rows)), 0)
            }
        };

        let writer = ResultWriter {
            format: if format == OutputFormat::Raw && chosen.is_some() { OutputFormat::Lines } else { format },
            layout,
            columns: chosen.or(Some(columns)),
            language: CommandLanguage::Cli,
        };
        let writer = if call.has_effect() { self.output.fall_back_to_json(writer, &data) } else { writer };
        self.write_with(call, writer, data, out)?;
        Ok(code)
    }

    fn write_with(
        &self,
        call: &CliCall,
        writer: ResultWriter,
        data: ResultData<Error>,
        out: &mut dyn Write,
    ) -> std::result::Result<(), CliFailure> {
        self.output.erase_progress();
        let has_header = match writer.format {
            OutputFormat::Table | OutputFormat::Wide => !matches!(data, ResultData::LiveRows(_)),
            format => matches!(format, OutputFormat::Csv | OutputFormat::Sheet),
        };

        let mut out = io::BufWriter::new(HeaderFilter { out, skips_line: call.no_header && has_header });
        let done = writer.write(&mut out, data);
        // Rows before an error are part of the result.
        let flushed = out.flush();
        // Dropping the writer itself would try a failed write again.
        drop(out.into_parts());

        match done {
            Ok(()) => flushed.map_err(CliFailure::Output),
            Err(WriteResultError::Failed(error)) => Err(CliFailure::Operation(error)),
            Err(WriteResultError::Io(error)) => Err(CliFailure::Output(error)),
            Err(WriteResultError::Unsuitable(problem)) => Err(CliFailure::Unsuitable(problem)),
        }
    }

    /// Writes the rows of a table that are known although its operation failed.
    pub fn write_known_rows(&self, call: &CliCall, error: &Error) {
        if let Some(rows) = call.find_known_rows(error) {
            // The operation's error matters more than a write error.
            let _ = self.write(call, OperationOutput::Value(rows));
        }
    }

    /// Reports that a result has no rows, unless the operation has already printed a summary.
    fn report_nothing(&self, call: &CliCall) {
        if !self.output.take_summary() {
            let _ = self.output.write_message(&call.streams.hide_copy(&call.entry.describe_absence(&call.args)));
        }
    }
}

impl CliCall {
    /// Reports whether an event is printed when it arrives. A warning always is.
    fn shows_event(&self, event: &OperationEvent, is_kept_for_screen: bool) -> bool {
        if matches!(event, OperationEvent::Warning { .. }) {
            return true;
        }

        // The multi-cluster overview already begins with a summary, and monitoring formats have their own.
        let is_human_readable = self.is_human_readable(self.output);
        let has_summary = self.is_multi_cluster && (is_human_readable || self.output.is_for_monitoring());
        let is_repeated = has_summary && matches!(event, OperationEvent::ClusterCount { .. });
        let is_on_screen = is_kept_for_screen && is_human_readable && !self.json_events;

        !self.quiet && !is_repeated && !is_on_screen
    }

    /// Reports whether a result is written in spite of `--quiet`.
    fn needs_attention(&self, value: &Value, exit_code: i32) -> bool {
        let has_failed_cluster = self.is_multi_cluster && has_failure(value);
        has_news(value).unwrap_or(exit_code >= EXIT_WARNING) || has_failed_cluster
    }

    /// Returns the exit code for a complete result: that of its worst verdict, or 1 if there is none because nothing
    /// was found. With multiple clusters, a failure on one of them ranks above a warning and below an error.
    pub(super) fn choose_exit_code(&self, value: &Value) -> i32 {
        let shape = self.result_shape();
        if matches!(shape, ReportShape::Maybe(_)) && *value == Value::Null {
            return 1;
        }

        let level = ResultLevel::of_result(shape.columns(), value);
        if level == Some(ResultLevel::Error) && self.fail_on != FailLevel::Never {
            EXIT_ERROR
        } else if self.is_multi_cluster && has_failure(value) {
            1
        } else if level == Some(ResultLevel::Warning) && self.fail_on == FailLevel::Warning {
            EXIT_WARNING
        } else {
            0
        }
    }

    /// Returns the columns of the result. `-o wide` has the details of a record too.
    fn list_columns(&self, format: OutputFormat) -> &'static [Column] {
        match self.result_shape() {
            ReportShape::Record(columns) if format == OutputFormat::Wide && !self.no_header => reveal_details(columns),
            shape => shape.columns(),
        }
    }

    fn format_screen(&self, screen: ResultScreen, value: Value, layout: TextLayout) -> String {
        let style = ScreenStyle { layout, translate: &|text| translate_text(&self.streams.hide_copy(text)) };
        self.streams.hide_copy(&style.format_screen(
            &screen,
            &self.streams.hide_copy_in(value),
            self.result_shape().columns(),
        ))
    }

    /// Returns true if a monitoring system or a file gets the result.
    fn is_monitored(&self) -> bool {
        self.output.is_for_monitoring() || self.output_file.is_some()
    }

    /// Returns a result in the order of `--sort-by`.
    ///
    /// # Errors
    /// The stream failed, or has no end.
    pub fn sort_result(&self, result: OperationOutput) -> std::result::Result<ResultData<Error>, CliFailure> {
        let stream = match result {
            OperationOutput::Stream(stream) => stream,
            OperationOutput::Value(mut value) => {
                if let Value::List(rows) = &mut value {
                    sort_rows(rows, &self.sort_by);
                }
                return Ok(ResultData::Value(value));
            }
        };

        if self.sort_by.is_empty() {
            return Ok(if stream.is_live() {
                ResultData::LiveRows(Box::new(stream))
            } else {
                ResultData::Rows(Box::new(stream))
            });
        }
        if stream.is_live() {
            return Err(CliFailure::Unsuitable(
                "cannot sort the output of a command that streams rows until Ctrl-C; remove --sort-by",
            ));
        }

        let mut rows: Vec<_> = stream.collect::<Result<_>>().map_err(CliFailure::Operation)?;
        sort_rows(&mut rows, &self.sort_by);
        Ok(ResultData::Rows(Box::new(rows.into_iter().map(Ok))))
    }

    /// Returns a result with the columns of `--columns`.
    pub fn select_columns(&self, value: Value) -> Value {
        select_columns(value, self.columns)
    }

    /// Returns the rows of a table that are known although the operation failed.
    pub fn find_known_rows(&self, error: &Error) -> Option<Value> {
        if self.is_monitored() || !matches!(self.result_shape(), ReportShape::Table(_)) {
            return None;
        }

        error.partial_report().filter(|report| matches!(report, Value::List(_)))
    }
}

/// Sorts rows by columns. Empty cells come last in both directions.
fn sort_rows(rows: &mut [Value], columns: &[String]) {
    // The sort is stable, so the column that is sorted last has priority.
    for column in columns.iter().rev() {
        let is_descending = column.starts_with('-');
        let name = column.strip_prefix('-').unwrap_or(column);

        rows.sort_by(|a, b| match [a, b].map(|row| row.as_record()?.get(name).filter(|cell| **cell != Value::Null)) {
            [Some(a), Some(b)] if is_descending => compare_cells(b, a),
            [Some(a), Some(b)] => compare_cells(a, b),
            [a, b] => a.is_none().cmp(&b.is_none()),
        });
    }
}

fn compare_cells(a: &Value, b: &Value) -> Ordering {
    fn to_key(cell: &Value) -> (i64, &[u8]) {
        match cell {
            Value::Int(number) | Value::Size(number) | Value::Elapsed(number) | Value::Time(number) => (*number, &[]),
            Value::Bool(flag) => (i64::from(*flag), &[]),
            Value::List(items) => (i64::try_from(items.len()).unwrap_or(i64::MAX), &[]),
            Value::Text(text) | Value::Message(text) => (0, text.as_bytes()),
            Value::Blob(bytes) => (0, bytes),
            _ => (0, &[]),
        }
    }

    match (a, b) {
        (Value::Float(a), Value::Float(b)) => a.total_cmp(b),
        _ => to_key(a).cmp(&to_key(b)),
    }
}

/// Skips the first line of an output, if asked to.
struct HeaderFilter<'w> {
    out: &'w mut dyn Write,
    skips_line: bool,
}

impl Write for HeaderFilter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.skips_line {
            return self.out.write(bytes);
        }

        let end = bytes.iter().position(|byte| *byte == b'\n');
        self.skips_line = end.is_none();
        Ok(end.map_or(bytes.len(), |end| end + 1))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn select_columns(value: Value, chosen: Option<&'static [Column]>) -> Value {
    match (value, chosen) {
        (Value::List(rows), Some(_)) => Value::List(rows.into_iter().map(|row| select_columns(row, chosen)).collect()),
        (Value::Record(mut row), Some(chosen)) => {
            Value::Record(chosen.iter().filter_map(|column| Some((column.name, row.remove(column.name)?))).collect())
        }
        (value, _) => value,
    }
}

fn has_keys(columns: &[Column]) -> bool {
    columns.iter().any(|column| match column.kind {
        Kind::Record(inner) | Kind::List(&Kind::Record(inner)) => has_keys(inner),
        kind => kind == Kind::KeyBytes,
    })
}

/// Reports whether a result has nothing to show: an empty list, or a key that does not exist.
fn is_nothing(value: &Value) -> bool {
    *value == Value::Null || value.as_list().is_some_and(<[Value]>::is_empty)
}
