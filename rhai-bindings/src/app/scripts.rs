//! Runs and documents scripts for the command line.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use etcdsh_core::event::OperationEvent;
use etcdsh_core::frontend::script_changes::{list_left_behind, list_left_members};
use etcdsh_core::text_file::{read_text, read_text_from};
use rhai::{AST, Dynamic, Scope, Stmt};

use super::{CommandRunner, EXIT_BROKEN_PIPE, EXIT_FAILURE, EXIT_USAGE};
use crate::commands::cli::ReferenceFormat;
use crate::render::language::CommandLanguage;
use crate::render::result_output::{OutputFormat, ResultData, ResultWriter, WriteResultError};
use crate::repl::cli_line::find_command;
use crate::repl::help::find_help;
use crate::script::capabilities::{CheckedScript, GrantedCapabilities};
use crate::script::docs;
use crate::script::engine::{Interpreter, ScriptFailure};
use crate::script::options::find_script_help;
use crate::script::screens::ScriptAudience;
use crate::script::session::ScriptSession;
use crate::script::stop_reason::StopReason;
use crate::script::stream::Rows;
use crate::script::value::from_dynamic;

/// A script to run, with its arguments.
pub(super) struct ScriptJob {
    source: String,
    text: String,
    capabilities: GrantedCapabilities,
    pub(super) args: Vec<String>,
    pub(super) opts: Vec<(String, String)>,
    pub(super) script_path: Option<String>,
    pub(super) show: Option<OutputFormat>,
    /// True for a script from standard input. Then the value of a single expression is printed.
    pub(super) is_piped: bool,
    /// True if warnings are the only events that are shown.
    pub(super) is_quiet: bool,
    pub(super) has_confirmed: bool,
}

impl ScriptJob {
    pub(super) fn new(source: &str, text: String, capabilities: GrantedCapabilities) -> Self {
        ScriptJob {
            source: source.to_owned(),
            text,
            capabilities,
            args: Vec::new(),
            opts: Vec::new(),
            script_path: None,
            show: None,
            is_piped: false,
            is_quiet: false,
            has_confirmed: false,
        }
    }
}

/// Says at the end of a dry run which capabilities the real run lacks, and returns the exit code that follows.
fn predict_capabilities(session: &Arc<ScriptSession>) -> i32 {
    let is_refused = session.is_dry_run() && session.is_real_run_refused();
    if (is_refused || session.dry_run.has_step())
        && let Some(message) = session.describe_missing()
    {
        session.debug(&message);
    }
    if is_refused { EXIT_FAILURE } else { 0 }
}

fn is_exit(failure: &ScriptFailure) -> bool {
    matches!(failure, ScriptFailure::Stopped(StopReason::Exit(_), _))
}

impl CommandRunner {
    pub(super) fn run_script(&self, connection: etcdsh_core::value::Record, job: ScriptJob) -> i32 {
        let mut setup = self.session_setup(connection, job.capabilities);
        setup.args = job.args;
        setup.opts = job.opts;
        setup.script_path = job.script_path;
        if job.is_quiet {
            let show = setup.events;
            setup.events = Box::new(move |event| {
                if matches!(event, OperationEvent::Warning { .. }) {
                    show(event);
                }
            });
        }

        let interpreter = Interpreter::new(self.open_session(setup));
        interpreter.session.script.get_or_init(|| CheckedScript::new(&job.source, &job.text));
        let is_for_people = !self.output.has_json_events();
        interpreter.session.audience.get_or_init(|| ScriptAudience {
            sees_results: is_for_people && job.show == Some(OutputFormat::Table),
            may_see_value: job.show.is_some() || job.is_piped,
            has_confirmed: job.has_confirmed,
        });

        let done = interpreter.compile(&job.source, &job.text).and_then(|script| {
            if let Some(help) = find_script_help(&interpreter.session.setup, &script, &job.text) {
                return Ok((help.into(), Some(OutputFormat::Table)));
            }

            let value = interpreter.evaluate(&mut Scope::new(), &script)?;
            let is_question = job.is_piped && !job.text.trim_end().ends_with(';') && is_expression(&script);
            let is_shown = is_question && !interpreter.session.has_printed();
            let format = if job.show.is_none() && is_shown { Some(OutputFormat::Table) } else { job.show };
            Ok((value, format))
        });

        interpreter.session.finish_log(if let Ok((value, Some(_))) = &done { Some(value) } else { None });
        self.output.erase_progress();
        // Programs take the last event for the failure.
        if !is_for_people && done.as_ref().is_err_and(|failure| !is_exit(failure)) {
            self.write_ending(&interpreter.session, EXIT_FAILURE);
        }
        let code = match done {
            Ok((value, Some(format))) => self.write_result(&interpreter, &job.source, value, format),
            Ok((_, None)) => 0,
            Err(failure) => self.report_failure(&interpreter, failure, explain_language(&job.text)),
        };
        self.write_ending(&interpreter.session, code);
        let code = if code == 0 { predict_capabilities(&interpreter.session) } else { code };

        // The process ends now. Dropping the engine and the runtime would take longer than many scripts.
        if !self.has_shell {
            std::mem::forget(interpreter);
        }
        code
    }

    /// Says what a script leaves behind. The commands are for the shell that has started the script.
    fn write_ending(&self, session: &ScriptSession, code: i32) {
        let events =
            if code == 0 { list_left_members(&session.runs) } else { list_left_behind(&session.runs, "script") };
        events.iter().for_each(self.output.event_handler(CommandLanguage::Cli));
    }

    fn write_result(&self, interpreter: &Interpreter, source: &str, value: Dynamic, format: OutputFormat) -> i32 {
        if format == OutputFormat::Table
            && let Some(text) = interpreter.session.last_screen.format_once(&value, self.output.text_layout(usize::MAX))
        {
            return self.finish_output(writeln!(io::stdout(), "{text}"));
        }

        // Rows may still arrive, so Ctrl-C must work here too.
        let running = interpreter.session.interrupt.resume_evaluation();
        let data = match value.clone().try_cast::<Rows>() {
            Some(rows) if rows.is_live() => ResultData::LiveRows(Box::new(rows.into_values())),
            Some(rows) => ResultData::Rows(Box::new(rows.into_values())),
            None => ResultData::Value(from_dynamic(&value)),
        };

        let layout = self.output.text_layout(usize::MAX);
        let language = CommandLanguage::Rhai;
        let mut out = io::BufWriter::new(io::stdout().lock());
        let has_effect = interpreter.session.has_effect.load(Ordering::Relaxed);
        let writer = ResultWriter { format, layout, columns: None, language };
        let writer = if has_effect { self.output.fall_back_to_json(writer, &data) } else { writer };

        let done = writer.write(&mut out, data);
        // Rows before an error are part of the result.
        let done = out.flush().map_err(WriteResultError::from).and(done);
        drop(running);
        drop(out.into_parts());

        match done {
            Ok(()) => 0,
            Err(WriteResultError::Failed(error)) => {
                self.report_failure(interpreter, ScriptFailure::from_engine_error(source, error), None)
            }
            Err(WriteResultError::Io(error)) => self.report_write_error(&error),
            Err(WriteResultError::Unsuitable(problem)) => {
                self.output.write_problem(problem);
                if has_effect { EXIT_FAILURE } else { EXIT_USAGE }
            }
        }
    }

    /// Reports a failure and returns the exit code.
    pub(super) fn report_failure(
        &self,
        interpreter: &Interpreter,
        failure: ScriptFailure,
        help: Option<String>,
    ) -> i32 {
        let code = match &failure {
            ScriptFailure::Syntax { .. } => EXIT_USAGE,
            ScriptFailure::Thrown { .. } => EXIT_FAILURE,
            ScriptFailure::Stopped(StopReason::Exit(code), _) => i32::from(*code),
            ScriptFailure::Stopped(StopReason::Interrupted(_), _) => {
                self.output.mark_echoed_keys();
                self.received.exit_code()
            }
            ScriptFailure::Stopped(StopReason::OutputClosed, _) => EXIT_BROKEN_PIPE,
            ScriptFailure::Stopped(StopReason::OutputFailed(_) | StopReason::MemoryExceeded, _) => EXIT_FAILURE,
        };

        if let Some(mut report) = interpreter.describe_failure(failure) {
            if let Some(help) = help {
                report = report.with_help(help);
            }
            let text = interpreter.format_report(&report, self.output.has_coloured_errors());
            let _ = self.output.write_failure(&report, &text);
        }
        code
    }

    pub(super) fn write_reference(&self, name: &str, format: ReferenceFormat) -> Result<i32, String> {
        let session = ScriptSession::new(
            self.session_setup(Default::default(), GrantedCapabilities::all()),
            Arc::clone(&self.interrupt),
        );
        let engine = Interpreter::with_documentation(session).engine;

        let text = if name.is_empty() {
            match format {
                ReferenceFormat::Markdown => docs::reference_page(&engine),
                ReferenceFormat::Json => engine.gen_fn_metadata_to_json(true).map_err(|error| error.to_string())?,
            }
        } else {
            find_help(&engine, name, self.output.text_layout(usize::MAX))?
        };
        Ok(self.finish_output(writeln!(io::stdout(), "{text}")))
    }
}

/// Returns help for a script that begins with a CLI command.
fn explain_language(script: &str) -> Option<String> {
    let first = script.lines().find(|line| !line.trim().is_empty() && !line.starts_with(['#', '/']))?;
    let command = find_command(first, &Scope::new())?;
    Some(format!("the input is parsed as a Rhai script; to run a command, pass it as arguments: `etcdsh {command}`"))
}

/// Reports whether a script is a single expression.
fn is_expression(script: &AST) -> bool {
    matches!(script.statements(), [Stmt::Expr(..) | Stmt::FnCall(..)])
        && script.iter_functions().all(|function| function.name.starts_with("anon$"))
}

/// Reads a script. Returns its name for messages and its text.
pub(super) fn read_script(file: &str) -> Result<(String, String), String> {
    let text = if file == "-" { read_text_from(io::stdin().lock()) } else { read_text(file.as_ref()) };

    let name = if file == "-" { "stdin" } else { file };
    text.map(|text| (name.to_owned(), text)).map_err(|error| format!("cannot read {name}: {error}"))
}

/// Adds a file, or the scripts below a directory. Hidden directories and links to directories are skipped.
pub(super) fn list_scripts(path: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    if !path.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }

    let mut entries = std::fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")) {
        let path = entry.path();
        if entry.file_type()?.is_dir() || (path.is_file() && path.extension().is_some_and(|end| end == "rhai")) {
            list_scripts(&path, files)?;
        }
    }
    Ok(())
}
