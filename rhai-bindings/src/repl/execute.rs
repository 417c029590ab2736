//! Runs Rhai code and CLI commands, and sends their results to their destination.
//!
//! An [`InputStop`] has no message: `fail`, `fail_with` and `report_failure` print the problem before they return it.

use std::ffi::OsString;
use std::io::Write;

use clap::FromArgMatches;
use clap::error::ErrorKind;
use etcdsh_core::error::{Error, ErrorInfo};
use etcdsh_core::frontend::foreign_words::translate_words;
use etcdsh_core::frontend::suggestions::list_by_last_word;
use etcdsh_core::report::OperationOutput;
use etcdsh_core::units::escape_text;
use etcdsh_core::value::Value;
use rhai::{AST, Blob, Dynamic, EvalAltResult};

use super::cli_line::{SCRIPT_COMMANDS, expand_words, split_name};
use super::input::Destination;
use super::programs::ResultTarget;
use super::{InputResult, InputStop, InteractiveShell};
use crate::commands::PROGRAM;
use crate::commands::call::{CliCall, check_dry_run};
use crate::commands::cli::CliArgs;
use crate::commands::execute::{CliFailure, CliRunner};
use crate::commands::grammar::is_command;
use crate::commands::parse::parse_words;
use crate::render::language::CommandLanguage;
use crate::render::result_output::{OutputFormat, ResultData, ResultWriter, WriteResultError};
use crate::script::cluster::Cluster;
use crate::script::engine::ScriptFailure;
use crate::script::predefined::CutResult;
use crate::script::stop_reason::StopReason;
use crate::script::stream::Rows;
use crate::script::tokens::{ScannedToken, TokenKind, tokenize};
use crate::script::value::{from_dynamic_with_units, to_dynamic};

/// Source name of all input. Its lines are numbered across inputs.
const SHELL_SOURCE: &str = "repl";
/// Limit for the rows of a stream on the screen. `ans` keeps no longer one.
const MAX_STREAM_ROWS: usize = 1_000;
/// Rhai stores line numbers in 16 bits.
const MAX_LINE_NUMBER: usize = 60_000;
/// The variables for results, the last one first.
const RESULT_NAMES: [&str; 3] = ["ans", "ans1", "ans2"];
const ENDLESS_RESULT: &str = "this command streams rows until Ctrl-C, so it cannot be repeated";

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the variable `etcd` is not a cluster")]
#[info(code = "ambiguous_cluster")]
#[help("choose a cluster with .use PROFILE")]
struct EtcdNotCluster;

/// A value of Rhai that is ready to be written.
struct PreparedValue {
    data: ResultData<Box<EvalAltResult>>,
    /// What `ans` keeps. Rows that are streamed to their destination are not kept.
    kept: Option<Dynamic>,
}

/// A CLI command that the parser has accepted.
struct AcceptedCommand {
    /// The whole command line, with the name of the program.
    words: Vec<OsString>,
    matches: clap::ArgMatches,
}

/// Rhai.
impl InteractiveShell<'_> {
    pub(super) fn run_rhai(&mut self, code: &str, destination: Destination<'_>) -> InputResult {
        let target = self.open_target(destination)?;
        let code = self.parser().insert_calls(code);
        let compiled = self.interpreter.compile(SHELL_SOURCE, &self.place_below_typed(&code));
        self.add_typed(&code);
        let value = match compiled.and_then(|script| self.evaluate(script, destination)) {
            Ok(value) => value,
            Err(failure) => return self.report_failure(failure),
        };

        if is_import(&code) {
            self.imports.push_str(code.trim().trim_end_matches(';'));
            self.imports.push_str("; ");
        }
        if self.typed.lines().count() > MAX_LINE_NUMBER {
            self.typed.clear();
        }

        if let Destination::File { path, .. } = destination
            && is_comparison(&value, path)
        {
            let help = format!("to write a file, begin its name with ./ as in > ./{path}");
            return self.fail(&format!("there is no variable named {}\n  = help: {help}", split_name(path).0));
        }

        let is_new = code.trim() != "ans";
        self.deliver_value(value, destination, target, is_new)
    }

    /// Writes a value of Rhai. If it is new, it becomes `ans`.
    pub(super) fn deliver_value(
        &mut self,
        value: Dynamic,
        destination: Destination<'_>,
        mut target: ResultTarget,
        is_new: bool,
    ) -> InputResult {
        if value.is_unit() {
            return if destination == Destination::Screen {
                Ok(())
            } else {
                self.fail("there is no result to send to the pipe or file")
            };
        }

        let kept = self.write_value(value, destination, &mut target)?;
        if is_new && let Some(kept) = kept {
            self.keep_result(kept);
        }
        self.close_target(target)
    }

    /// Evaluates a script with the variables and functions of the shell.
    pub(super) fn evaluate(&mut self, script: AST, destination: Destination<'_>) -> Result<Dynamic, ScriptFailure> {
        let source = script.source().unwrap_or(SHELL_SOURCE).to_owned();
        self.functions.combine(script);
        self.functions.set_source(source);
        self.interpreter.session.logged_results.clear();

        let evaluate = || self.interpreter.evaluate(&mut self.scope, &self.functions);
        let done = self.output.show_late_members(&self.interpreter.session, evaluate);
        self.functions.clear_statements();

        // Input typed during the evaluation is shown again at the next prompt.
        self.output.mark_echoed_keys();
        self.output.erase_progress();

        self.interpreter.session.finish_log(if destination == Destination::Screen { done.as_ref().ok() } else { None });
        done
    }

    /// Defines the functions of a block that is Rhai, so that its first lines can call them, as in a script.
    pub(super) fn define_functions(&mut self, block: &str) {
        if block.contains("fn ")
            && let Ok(script) =
                self.interpreter.engine.compile(self.place_below_typed(&self.parser().insert_calls(block)))
        {
            self.functions.combine(script.clone_functions_only());
        }
    }

    /// Keeps code, so that a later error in one of its functions can show the line.
    pub(super) fn add_typed(&mut self, code: &str) {
        self.typed.push_str(code.trim_end());
        self.typed.push('\n');
        self.interpreter.sources.store_text(SHELL_SOURCE, &self.typed);
    }

    /// Returns code with the line numbers that follow all earlier code. The line above it repeats the earlier imports.
    fn place_below_typed(&self, code: &str) -> String {
        match self.typed.lines().count().checked_sub(1) {
            Some(above) => format!("{}{}\n{code}", "\n".repeat(above), self.imports),
            None => code.to_owned(),
        }
    }

    /// Writes a value, and returns what `ans` keeps of it.
    fn write_value(
        &self,
        value: Dynamic,
        destination: Destination<'_>,
        target: &mut ResultTarget,
    ) -> InputResult<Option<Dynamic>> {
        let _running = self.interpreter.session.interrupt.resume_evaluation();
        let rows = value.clone().try_cast::<Rows>();
        let format = self.choose_format(destination, rows.as_ref().is_some_and(Rows::is_live));

        if format == OutputFormat::Table
            && let Some(text) = self.interpreter.session.last_screen.format_once(&value, target.layout)
        {
            writeln!(target, "{text}").or_else(|error| self.check_write_error(&error))?;
            return Ok(Some(value));
        }

        let PreparedValue { data, kept } = match rows {
            Some(rows) => self.prepare_rows(rows, destination, target)?,
            None => {
                let words = self.interpreter.session.logged_results.shorten_once(&value);
                let words = words.filter(|_| format == OutputFormat::Table && destination == Destination::Screen);
                let shown = words.unwrap_or_else(|| from_dynamic_with_units(&value));
                PreparedValue { data: ResultData::Value(shown), kept: Some(value) }
            }
        };

        let writer = ResultWriter { format, layout: target.layout, columns: None, language: CommandLanguage::Rhai };
        target.format = format;
        match writer.write(target, data) {
            Ok(()) => Ok(kept),
            Err(WriteResultError::Failed(error)) => {
                self.report_failure(ScriptFailure::from_engine_error(SHELL_SOURCE, error))
            }
            Err(WriteResultError::Io(error)) => self.check_write_error(&error).map(|()| kept),
            Err(WriteResultError::Unsuitable(problem)) => self.fail(problem),
        }
    }

    /// Decides how much of a stream is written: the screen gets its first rows, and a pipe or a file gets all of them.
    fn prepare_rows(
        &self,
        rows: Rows,
        destination: Destination<'_>,
        target: &mut ResultTarget,
    ) -> InputResult<PreparedValue> {
        if rows.is_live() {
            if self.output.is_capturing() {
                return self.fail(ENDLESS_RESULT);
            }

            target.skip_pager();
            return Ok(PreparedValue { data: ResultData::LiveRows(Box::new(rows.into_values())), kept: None });
        }

        // One row above the limit shows whether there are more.
        let first = match rows.take(MAX_STREAM_ROWS + 1) {
            Ok(first) => first,
            Err(error) => return self.report_failure(ScriptFailure::from_engine_error(SHELL_SOURCE, error)),
        };
        let mut values: Vec<_> = first.iter().map(from_dynamic_with_units).collect();
        if first.len() <= MAX_STREAM_ROWS {
            let kept = Some(Dynamic::from_array(first));
            return Ok(PreparedValue { data: ResultData::Value(Value::List(values)), kept });
        }

        if destination != Destination::Screen {
            let all_rows = values.into_iter().map(Ok).chain(rows.into_values());
            return Ok(PreparedValue { data: ResultData::Rows(Box::new(all_rows)), kept: None });
        }

        values.truncate(MAX_STREAM_ROWS);
        target.set_footer(format!(
            "showing the first {MAX_STREAM_ROWS} rows; use a loop or .to_array() to read all rows"
        ));
        Ok(PreparedValue { data: ResultData::Value(Value::List(values)), kept: Some(Dynamic::from(CutResult)) })
    }

    /// Prints the failure of a script, and returns the error that ends the input.
    pub(super) fn report_failure<T>(&self, failure: ScriptFailure) -> InputResult<T> {
        let stop = if matches!(failure, ScriptFailure::Syntax { .. }) { InputStop::Misused } else { InputStop::Failed };
        match failure {
            ScriptFailure::Stopped(StopReason::Exit(code), _) => return Err(InputStop::Exit(code.into())),
            ScriptFailure::Stopped(StopReason::Interrupted(_), _) => self.output.mark_echoed_keys(),
            _ => {}
        }

        if let Some(report) = self.interpreter.describe_failure(failure) {
            let _ =
                self.output.write_message(&self.interpreter.format_report(&report, self.output.has_coloured_errors()));
        }
        Err(stop)
    }

    /// Makes a result `ans`, and shifts the earlier results. An `ans1` or `ans2` that the user defined is kept.
    fn keep_result(&mut self, mut value: Dynamic) {
        if self.output.is_capturing() {
            return;
        }

        for name in RESULT_NAMES {
            let definitions = self.scope.iter_raw().filter(|(known, ..)| *known == name).count();
            if definitions == 0 {
                self.result_names.push(name);
            }

            // The user has either shadowed the variable of the shell, or defined the name before the shell did.
            let is_user_defined = definitions > 1 || !self.result_names.contains(&name);
            if is_user_defined && name != "ans" {
                return;
            }

            let older = self.scope.get_mut(name).map(|older| std::mem::take(older).flatten());
            self.scope.set_or_push(name, value);
            let Some(older) = older else { return };
            value = older;
        }
    }
}

/// Reports whether `value > path` is more likely a comparison with a misspelled variable.
fn is_comparison(value: &Dynamic, path: &str) -> bool {
    let is_document = value.is_array() || value.is_map() || value.is::<Rows>() || value.is::<Blob>();
    let is_path = path.starts_with(['/', '.', '~', '$']) || (value.is_string() && path.contains(['.', '/']));
    !is_document && !is_path
}

/// Reports whether a line contains only an import.
fn is_import(line: &str) -> bool {
    let tokens = tokenize(line);
    let word = tokens.first().and_then(|token| line.get(token.range.clone()));
    let is_end = |token: &ScannedToken| token.kind == TokenKind::Mark(';');
    word == Some("import")
        && !line.trim().contains('\n')
        && tokens.iter().position(is_end).is_none_or(|at| at + 1 == tokens.len())
}

/// CLI commands.
impl InteractiveShell<'_> {
    /// Runs a CLI command on the cluster in `etcd`, or on the one that its own options select.
    pub(super) fn run_command(&mut self, command: &str, destination: Destination<'_>) -> InputResult {
        let words = expand_words(command, &self.scope).or_else(|problem| self.fail(&problem))?;
        if words.first().is_some_and(|word| SCRIPT_COMMANDS.iter().any(|name| word == name)) {
            if destination != Destination::Screen || self.output.is_capturing() {
                return self.fail(
                    "the output of a script cannot be redirected in the interactive shell; use !etcdsh run FILE",
                );
            }
            return self.run_script_command(words);
        }

        let Some(accepted) = self.parse_command(words.clone())? else { return Ok(()) };
        let call = match CliCall::from_matches(&accepted.matches) {
            Ok(call) => call,
            Err(error) => return self.fail_with(&error.into()),
        };
        if let Err(error) = check_dry_run(&accepted.words) {
            return self.fail_with(&error.into());
        }

        let Some(mut call) = call else {
            return self.run_script_command(words);
        };
        call.is_multi_cluster |= call.entry.spec.multi_cluster.is_some()
            && self.find_cluster().is_ok_and(|cluster| cluster.is_multi_cluster(&call.connection));
        self.run_call(call, destination)
    }

    /// Runs the operation of a CLI command, and delivers its result.
    fn run_call(&mut self, mut call: CliCall, destination: Destination<'_>) -> InputResult {
        // A change is not made if its result has nowhere to go.
        let mut target = self.open_target(destination)?;
        let session = self.interpreter.session.clone();
        let output = self.output.clone();
        let runner = CliRunner { session: &session, output: &output, has_input: false };

        let running = session.interrupt.begin_evaluation();
        // Forget the summary of an earlier command.
        output.take_summary();
        let source = || self.find_cluster()?.resolve_with_options(call.connection.clone());
        let result = output.show_late_members(&session, || runner.run(&call, source));
        // Input typed meanwhile is shown again at the next prompt.
        output.mark_echoed_keys();
        output.erase_progress();

        if destination != Destination::Screen
            && let Ok(OperationOutput::Value(value)) = &result
        {
            runner.log_change(&call, value);
        }

        let done = result.map_err(CliFailure::Operation).and_then(|result| match destination {
            Destination::Variable { name, is_constant } => self.bind_result(&call, result, name, is_constant),
            _ => self.write_command_result(&runner, &mut call, result, destination, &mut target),
        });
        drop(running);

        if session.interrupt.is_cancelled() {
            output.mark_echoed_keys();
        }

        match done {
            Ok(()) => self.close_target(target),
            Err(failure) => self.report_call_failure(&runner, &mut call, failure, destination, target),
        }
    }

    /// Prints why a call has no complete result. A refused plan, or the rows that are known anyway, are written first.
    fn report_call_failure(
        &mut self,
        runner: &CliRunner<'_>,
        call: &mut CliCall,
        failure: CliFailure,
        destination: Destination<'_>,
        mut target: ResultTarget,
    ) -> InputResult {
        match failure {
            CliFailure::Output(error) => {
                self.check_write_error(&error)?;
                self.close_target(target)
            }
            CliFailure::Unsuitable(problem) => self.fail(problem),
            CliFailure::File(error) => self.fail_with(&error),
            CliFailure::Operation(error) => {
                if let Some(partial) = error.refused_plan().cloned().or_else(|| call.find_known_rows(&error)) {
                    // The operation's error matters more than a write error.
                    let result = OperationOutput::Value(partial);
                    let _ = self.write_command_result(runner, call, result, destination, &mut target);
                    let _ = self.close_target(target);
                }

                runner.report_error(call, &error);
                Err(InputStop::Failed)
            }
        }
    }

    /// Runs `run`, `check` or `test` as the binary does, on the cluster in the prompt.
    pub(super) fn run_script_command(&self, words: Vec<OsString>) -> InputResult {
        let Some(AcceptedCommand { matches, .. }) = self.parse_command(words)? else { return Ok(()) };
        let args = CliArgs::from_arg_matches(&matches).or_else(|error| self.fail(&error.to_string()))?;
        let settings = self.find_cluster().or_else(|error| self.fail_with(&error))?.to_settings();

        match (self.run_program)(args, settings) {
            Ok(0) => Ok(()),
            Ok(code) => self.report_exit_code(code),
            Err(problem) => self.fail(&problem),
        }
    }

    fn find_cluster(&self) -> Result<Cluster, Error> {
        self.interpreter.refresh_etcd(&self.scope).try_cast::<Cluster>().ok_or_else(|| EtcdNotCluster.into())
    }

    /// Parses a CLI command. Returns `None` if it asks for help, which is shown.
    fn parse_command(&self, args: Vec<OsString>) -> InputResult<Option<AcceptedCommand>> {
        let words: Vec<OsString> = std::iter::once(PROGRAM.into()).chain(args).collect();
        let error = match parse_words(&words) {
            Ok(matches) => return Ok(Some(AcceptedCommand { words, matches })),
            Err(error) => error,
        };

        // The parser's own colours are faint on a light background.
        let text = escape_text(error.render().to_string().trim_end());
        if error.kind() == ErrorKind::DisplayHelp {
            self.show_text(&text);
            return Ok(None);
        }

        let typed: Vec<String> = words.iter().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
        let is_unknown = error.kind() == ErrorKind::InvalidSubcommand
            && typed.first().is_some_and(|word| !is_command(word) && list_by_last_word(word).is_empty())
            && translate_words(&typed).is_none();
        match text.strip_prefix("error: ") {
            Some(problem) if is_unknown => {
                let help = "`help WORD` searches the commands, and a line that begins with ! runs a program";
                self.fail(&format!("{}\n  = help: {help}", problem.lines().next().unwrap_or_default()))
            }
            Some(problem) => self.fail(problem),
            None => {
                let _ = self.output.write_message(&text);
                Err(InputStop::Misused)
            }
        }
    }

    /// Puts a whole result into a variable.
    fn bind_result(
        &mut self,
        call: &CliCall,
        result: OperationOutput,
        name: &str,
        is_constant: bool,
    ) -> Result<(), CliFailure> {
        let value = match call.sort_result(result)? {
            ResultData::Value(value) => value,
            ResultData::Rows(rows) => Value::List(rows.collect::<Result<_, _>>().map_err(CliFailure::Operation)?),
            ResultData::LiveRows(_) => {
                return Err(CliFailure::Unsuitable(
                    "cannot store an endless stream in a variable; loop over the rows in Rhai, or write them to a file",
                ));
            }
        };

        let value = to_dynamic(call.select_columns(value));
        if is_constant {
            self.scope.push_constant_dynamic(name, value);
        } else {
            self.scope.push_dynamic(name, value);
        }
        Ok(())
    }

    /// Writes a result, and keeps it as `ans`. Without `-o`, the screen gets only the first rows of a stream.
    fn write_command_result(
        &mut self,
        runner: &CliRunner<'_>,
        call: &mut CliCall,
        result: OperationOutput,
        destination: Destination<'_>,
        target: &mut ResultTarget,
    ) -> Result<(), CliFailure> {
        if !call.has_output {
            call.output = self.choose_format(destination, result.is_live());
        }
        if result.is_live() && self.output.is_capturing() {
            return Err(CliFailure::Unsuitable(ENDLESS_RESULT));
        }

        let may_truncate = destination == Destination::Screen && !call.has_output;
        let (data, is_cut) = match call.sort_result(result)? {
            ResultData::Rows(rows) => collect_first_rows(rows, may_truncate, target),
            data => (data, false),
        };

        match &data {
            ResultData::Value(_) if is_cut => self.keep_result(Dynamic::from(CutResult)),
            ResultData::Value(value) => self.keep_result(to_dynamic(call.select_columns(value.clone()))),
            _ => target.skip_pager(),
        }
        if call.has_output && call.output != OutputFormat::Table {
            target.skip_pager();
        }

        target.format = call.output;
        runner.write_data(call, data, target.layout, target).map(drop)
    }
}

/// Turns a short or truncated stream into a list, and says whether it is truncated. A longer or failing one stays a
/// stream.
fn collect_first_rows(
    mut rows: Box<dyn Iterator<Item = Result<Value, Error>>>,
    may_truncate: bool,
    target: &mut ResultTarget,
) -> (ResultData<Error>, bool) {
    // One row above the limit shows whether there are more.
    let mut first: Vec<_> = rows.by_ref().take(MAX_STREAM_ROWS + 1).collect();
    let is_cut = first.len() > MAX_STREAM_ROWS && may_truncate;
    if is_cut {
        first.truncate(MAX_STREAM_ROWS);
        target.set_footer(format!(
            "showing the first {MAX_STREAM_ROWS} rows; use -o jsonl, a pipe or a file to get all rows"
        ));
    }

    if first.len() > MAX_STREAM_ROWS || first.iter().any(Result::is_err) {
        return (ResultData::Rows(Box::new(first.into_iter().chain(rows))), false);
    }
    (ResultData::Value(Value::List(first.into_iter().flatten().collect())), is_cut)
}
