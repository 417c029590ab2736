//! The interactive shell.

mod complete;
mod complete_plain;
mod help;
mod highlight;
mod history;
mod member_lookup;
mod pager;
pub(crate) mod plain_line;
mod prompt;
pub(crate) mod tokens;
mod validate;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_core::units::{ElapsedTime, escape_text};
use reedline::{
    DescriptionMode, EditCommand, Emacs, IdeMenu, KeyCode, KeyModifiers, MenuBuilder, Reedline, ReedlineEvent,
    ReedlineMenu, Signal, default_emacs_keybindings,
};
use rhai::{AST, Dynamic, Scope};

use crate::cluster::Cluster;
use crate::display::format_result;
use crate::engine::{Interpreter, ScriptFailure};
use crate::error::EngineResult;
use crate::language::CommandLanguage;
use crate::output::OutputStreams;
use crate::result_output::{OutputFormat, ResultData, ResultWriter, WriteResultError};
use crate::signals::ReceivedSignals;
use crate::stop_reason::StopReason;
use crate::stream::Rows;
use crate::typeahead::TypeaheadGuard;
use crate::value::from_dynamic;

/// Source name of all input. Its lines are numbered across inputs.
const SHELL_SOURCE: &str = "repl";
/// Limit for rows read from a stream.
const MAX_STREAM_ROWS: usize = 1_000;
/// The duration of slower evaluations is printed.
const SLOW_EVALUATION: Duration = Duration::from_secs(2);
/// Prompt if the settings select no valid cluster.
const UNKNOWN_CLUSTER: &str = "etcd?";
/// Rhai stores line numbers in 16 bits.
const MAX_LINE_NUMBER: usize = 60_000;

/// State of the interactive shell.
struct InteractiveShell {
    interpreter: Arc<Interpreter>,
    output: Arc<OutputStreams>,
    shared: Arc<complete::CompletionState>,
    scope: Scope<'static>,
    /// All functions defined so far. A closure refers to its function by name, so they must be kept.
    functions: AST,
    /// All input so far.
    typed: String,
    /// All imports so far. A module is visible only in the script that imports it, so they are repeated for each input.
    imports: String,
    /// Cluster name in the prompt of the current line.
    prompted: String,
}

/// Runs the shell until the user exits, and returns the exit code.
///
/// # Errors
/// The terminal cannot be used.
pub fn run(interpreter: Interpreter, output: Arc<OutputStreams>, received: &ReceivedSignals) -> std::io::Result<i32> {
    let interpreter = Arc::new(interpreter);
    let shared = complete::CompletionState::new(Arc::clone(&interpreter))?;
    let mut editor = new_editor(&interpreter, &shared, &output);
    let _kept = TypeaheadGuard::change_terminal();
    let (scope, functions) = (Scope::new(), AST::empty());
    let (typed, imports, prompted) = Default::default();
    let mut shell = InteractiveShell { interpreter, output, shared, scope, functions, typed, imports, prompted };
    shell
        .print_text(&format!("etcdsh {}. `.help` shows help, Tab completes, Ctrl-D exits.", env!("CARGO_PKG_VERSION")));
    let code = loop {
        if let Some(code) = received.termination_exit_code() {
            break code;
        }
        shell.prompted = shell.cluster_name();
        match editor.read_line(&prompt::ClusterPrompt(shell.prompted.clone()))? {
            Signal::Success(line) => {
                // The shell also works without saved history.
                let _ = editor.sync_history();
                if let Some(code) = shell.handle_line(&line, &mut editor) {
                    break code;
                }
            }
            Signal::CtrlD => break 0,
            _ => {}
        }
    };
    let _ = editor.sync_history();
    // The process ends now. Dropping the engine and the runtime would take longer than many scripts.
    std::mem::forget(shell);
    Ok(code)
}

fn new_editor(
    interpreter: &Arc<Interpreter>,
    shared: &Arc<complete::CompletionState>,
    output: &OutputStreams,
) -> Reedline {
    let mut keys = default_emacs_keybindings();
    let complete = vec![ReedlineEvent::Menu("completion".to_owned()), ReedlineEvent::MenuNext];
    keys.add_binding(KeyModifiers::NONE, KeyCode::Tab, ReedlineEvent::UntilFound(complete));
    keys.add_binding(KeyModifiers::SHIFT, KeyCode::BackTab, ReedlineEvent::MenuPrevious);
    keys.add_binding(KeyModifiers::ALT, KeyCode::Enter, ReedlineEvent::Edit(vec![EditCommand::InsertNewline]));
    let menu = IdeMenu::default()
        .with_name("completion")
        .with_marker("> ")
        .with_max_completion_height(12)
        .with_max_description_width(72)
        .with_description_mode(DescriptionMode::PreferRight)
        .with_word_chars("_");
    let editor = Reedline::create()
        .with_ansi_colors(output.has_coloured_errors())
        .with_validator(Box::new(validate::InputValidator(Arc::clone(interpreter))))
        .with_completer(Box::new(complete::ShellCompleter::new(Arc::clone(shared))))
        .with_menu(ReedlineMenu::EngineCompleter(Box::new(menu)))
        .with_quick_completions(true)
        .with_partial_completions(true)
        .with_poll_interval(Duration::from_millis(20))
        .with_edit_mode(Box::new(Emacs::new(keys)))
        .use_bracketed_paste(true)
        .with_history_exclusion_prefix(Some(" ".to_owned()));
    let editor = if output.has_coloured_errors() {
        editor.with_highlighter(Box::new(highlight::SyntaxHighlighter))
    } else {
        editor
    };
    match history::PrivateHistory::open(&interpreter.session.setup.places.state.join("history")) {
        Ok(history) => editor.with_history(Box::new(history)),
        Err(error) => {
            let _ = output.write_message(&format!("warning: the history of this session is not saved: {error}"));
            editor
        }
    }
}

/// Reports whether a line is a command of the shell, or an operation in plain words. No Rhai statement starts with a dot, or has
/// a question mark at either end.
fn is_command(line: &str) -> bool {
    let line = line.trim();
    line.starts_with('.') || help_topic(line).is_some() || plain_line::find_command(line, &Scope::new()).is_some()
}

/// Returns the topic of a help request.
fn help_topic(line: &str) -> Option<&str> {
    let line = line.trim();
    let name = |text: &&str| text.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '.' | ' ' | '(' | ')'));
    line.strip_prefix('?').or_else(|| line.strip_suffix('?').filter(name))
}

/// Reads the remaining rows of a stream into an array, so that they can be read again.
fn collect_rows(value: Dynamic, limit: usize) -> EngineResult<Dynamic> {
    match value.clone().try_cast::<Rows>() {
        Some(rows) => Ok(Dynamic::from_array(rows.take(limit)?)),
        None => Ok(value),
    }
}

/// Reports whether a line contains only an import.
fn is_import(line: &str) -> bool {
    let pieces = tokens::tokenize(line);
    let word = pieces.first().and_then(|piece| line.get(piece.range.clone()));
    let ends = |piece: &tokens::ScannedToken| piece.kind == tokens::TokenKind::Mark(';');
    word == Some("import")
        && !line.trim().contains('\n')
        && pieces.iter().position(ends).is_none_or(|at| at + 1 == pieces.len())
}

impl InteractiveShell {
    /// Runs a line. Returns an exit code if the shell should exit.
    fn handle_line(&mut self, line: &str, editor: &mut Reedline) -> Option<i32> {
        let layout = self.output.text_layout(usize::MAX);
        if let Some(topic) = help_topic(line) {
            self.show_text(&help::help_text(&self.interpreter.engine, topic, layout));
            return None;
        }
        let (command, rest) = line.trim().split_once(' ').unwrap_or((line.trim(), ""));
        match command {
            // Users of other shells type these words. A variable of the same name has priority.
            "quit" | "exit" if rest.is_empty() && !self.scope.contains(command) => return Some(0),
            "help" if rest.is_empty() && !self.scope.contains(command) => {
                self.show_text(&help::help_text(&self.interpreter.engine, rest, layout));
            }
            "" => {}
            ".quit" | ".exit" => return Some(0),
            ".help" => self.show_text(&help::help_text(&self.interpreter.engine, rest, layout)),
            ".use" => self.use_cluster(rest.trim()),
            ".vars" => self.print_text(&self.list_variables()),
            ".clear" => drop(editor.clear_screen()),
            unknown if unknown.starts_with('.') => {
                let _ = self
                    .output
                    .write_message(&format!("error: there is no command {unknown}; .help shows all commands"));
            }
            _ if self.is_cluster_unchanged() => match plain_line::find_command(line, &self.scope) {
                Some(command) => self.run_command(command),
                None => return self.evaluate_line(line),
            },
            _ => {}
        }
        None
    }

    /// Reports whether `etcd` is still the cluster in the prompt. The settings may have changed since then.
    fn is_cluster_unchanged(&self) -> bool {
        let now = self.cluster_name();
        if self.prompted == UNKNOWN_CLUSTER || self.prompted == now {
            return true;
        }
        let problem = format!("error: the settings have changed: `etcd` is {now} now, not {}", self.prompted);
        let _ =
            self.output.write_message(&format!("{problem}\n  = help: the line was not run; to run it, enter it again"));
        false
    }

    fn evaluate_line(&mut self, line: &str) -> Option<i32> {
        let start = Instant::now();
        // A panic is a bug in etcdsh. The session and its variables should survive it.
        let done = catch_unwind(AssertUnwindSafe(|| self.run_statements(line)));
        self.output.erase_progress();
        let leave = match done {
            Ok(Ok(())) => None,
            Ok(Err(ScriptFailure::Stopped(StopReason::Exit(code)))) => Some(i32::from(code)),
            Ok(Err(failure)) => {
                if matches!(failure, ScriptFailure::Stopped(StopReason::Interrupted(_))) {
                    self.output.note_echoed_keys();
                }
                if let Some(report) = self.interpreter.describe_failure(failure) {
                    let _ = self
                        .output
                        .write_message(&self.interpreter.format_report(&report, self.output.has_coloured_errors()));
                }
                None
            }
            Err(_) => {
                let _ = self.output.write_message("error: internal error; please report it with the output above");
                None
            }
        };
        if start.elapsed() > SLOW_EVALUATION {
            self.print_text(&format!("({})", ElapsedTime::from(start.elapsed()).to_words()));
        }
        self.update_completion();
        leave
    }

    /// Tells the completer which variables and functions there are now.
    fn update_completion(&self) {
        let functions = self.functions.iter_functions().filter(|function| !function.name.contains('$'));
        self.shared
            .update_snapshot(&self.scope, functions.map(|function| (function.name.to_owned(), function.to_string())));
    }

    fn run_statements(&mut self, line: &str) -> Result<(), ScriptFailure> {
        if self.typed.lines().count() > MAX_LINE_NUMBER {
            self.typed.clear();
        }
        let before = self.typed.lines().count();
        self.typed.push_str(line.trim_end());
        self.typed.push('\n');
        let padded = match before.checked_sub(1) {
            Some(above) => format!("{}{}\n{line}", "\n".repeat(above), self.imports),
            None => line.to_owned(),
        };
        let ast = self.interpreter.compile(SHELL_SOURCE, &padded);
        self.interpreter.sources.store_text(SHELL_SOURCE, &self.typed);
        self.functions.combine(ast?);
        self.functions.set_source(SHELL_SOURCE);
        let done = self.interpreter.evaluate(&mut self.scope, &self.functions);
        self.functions.clear_statements();
        // Input typed during the evaluation is shown again at the next prompt.
        self.output.note_echoed_keys();
        let value = done?;
        if is_import(line) {
            self.imports.push_str(line.trim().trim_end_matches(';'));
            self.imports.push_str("; ");
        }
        let session = Arc::clone(&self.interpreter.session);
        let running = session.interrupt.resume_evaluation();
        if let Some(rows) = value.clone().try_cast::<Rows>().filter(Rows::is_live) {
            return self.show_live_rows(rows);
        }
        let streamed = value.is::<Rows>();
        let value = collect_rows(value, MAX_STREAM_ROWS)
            .map_err(|error| ScriptFailure::from_engine_error(SHELL_SOURCE, error))?;
        drop(running);
        self.show_value(value, streamed);
        Ok(())
    }

    /// Prints rows as they arrive, until Ctrl-C.
    fn show_live_rows(&self, rows: Rows) -> Result<(), ScriptFailure> {
        let (layout, language) = (self.output.text_layout(usize::MAX), CommandLanguage::Rhai);
        let writer = ResultWriter { format: OutputFormat::Table, layout, columns: None, language };
        match writer.write(&mut io::stdout(), ResultData::LiveRows(Box::new(rows.into_values()))) {
            Err(WriteResultError::Failed(error)) => Err(ScriptFailure::from_engine_error(SHELL_SOURCE, error)),
            // The terminal is gone.
            _ => Ok(()),
        }
    }

    fn show_value(&mut self, value: Dynamic, streamed: bool) {
        if value.is_unit() {
            return;
        }
        let mut text = format_result(&from_dynamic(&value), None, self.output.text_layout(usize::MAX));
        if streamed && value.read_lock::<rhai::Array>().is_some_and(|rows| rows.len() == MAX_STREAM_ROWS) {
            text.push_str(&format!("\nonly the first {MAX_STREAM_ROWS} rows; use a loop or .to_array() to read all"));
        }
        self.show_text(&text);
        self.scope.set_or_push("ans", value);
    }

    fn list_variables(&self) -> String {
        let mut lines: Vec<String> = Vec::new();
        for (name, constant, value) in self.scope.iter_raw() {
            let shown = format!("{name}: ");
            if !lines.iter().any(|line| line.starts_with(&shown)) {
                let cluster = value.read_lock::<Cluster>().map(|cluster| cluster.to_string());
                let kind = || self.interpreter.engine.map_type_name(value.type_name()).to_owned();
                let kind = escape_text(&cluster.unwrap_or_else(kind));
                lines.push(format!("{shown}{kind}{}", if constant { " (constant)" } else { "" }));
            }
        }
        lines.sort();
        lines.join("\n")
    }

    /// Returns the name of the cluster for the next line.
    fn cluster_name(&self) -> String {
        let etcd = self.interpreter.refresh_etcd(&self.scope);
        match etcd.read_lock::<Cluster>() {
            Some(cluster) => cluster.short_name().unwrap_or_else(|_| UNKNOWN_CLUSTER.to_owned()),
            None => "no cluster".to_owned(),
        }
    }

    /// Shows a text, in a pager if it is longer than the screen.
    fn show_text(&self, text: &str) {
        let is_long = text.lines().count() + 1 > self.output.terminal_height();
        if !is_long || !pager::show_in_pager(text, (self.interpreter.session.setup.env)("PAGER")) {
            self.print_text(text);
        }
    }

    fn print_text(&self, text: &str) {
        if !text.is_empty() {
            let _ = (self.interpreter.session.setup.print)(text);
        }
    }
}
