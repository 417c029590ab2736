//! Runs the command line.

mod checking;
mod scripts;
mod testing;

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::FromArgMatches;
use etcdsh_core::Replay;
use etcdsh_core::args::BadArgument;
use etcdsh_core::caller_dirs::{CallerDirs, TerminalGroup};
use etcdsh_core::codes;
use etcdsh_core::data_source::{DataSource, selects_multiple_clusters};
use etcdsh_core::output::monitoring::NagiosState;
use etcdsh_core::profile::SettingLayers;
use etcdsh_core::report::OperationOutput;
use etcdsh_core::value::{Record, Value};
use tempfile::TempDir;

use crate::commands::call::{CliCall, check_dry_run};
use crate::commands::cli::{AllowFlag, CliArgs, CliCommand, ConnectionFlags};
use crate::commands::complete;
use crate::commands::execute::{CliFailure, CliRunner};
use crate::commands::grammar::build_grammar;
use crate::commands::manual::explain_words;
use crate::commands::monitor::report_misuse;
use crate::commands::output::OutputStreams;
use crate::commands::params::GrammarOptions;
use crate::commands::parse::parse_words;
use crate::render::cli_syntax::translate_text;
use crate::render::language::CommandLanguage;
use crate::render::result_output::OutputFormat;
use crate::repl;
use crate::script::capabilities::GrantedCapabilities;
use crate::script::cluster::merge_settings;
use crate::script::cluster::selects_source;
use crate::script::engine::{Interpreter, run_on_deep_stack};
use crate::script::session::{ScriptSession, SessionSetup};
use crate::script::simulation::{SimulatedCluster, Simulation};
use crate::terminal::interrupt::InterruptState;
use crate::terminal::signals::{self, ExitFn, ReceivedSignals};
use scripts::{ScriptJob, read_script};

/// Exit codes for failures. A script can choose its own with `exit`, and operations have more codes for their results.
const EXIT_FAILURE: i32 = 1;
const EXIT_USAGE: i32 = 2;
const EXIT_BROKEN_PIPE: i32 = 141;

/// State of one run of the binary.
#[derive(Clone)]
struct CommandRunner {
    output: Arc<OutputStreams>,
    interrupt: Arc<InterruptState>,
    received: Arc<ReceivedSignals>,
    /// True if scripts run inside the interactive shell, which continues afterwards.
    has_shell: bool,
    /// The recording of `--replay`, and the temporary directory that replaces the state directory.
    recording: Option<(SimulatedCluster, Arc<TempDir>)>,
}

/// A parsed command line.
enum ParsedCommand {
    /// An operation.
    Operation(Box<CliCall>),
    /// A command of `etcdsh` itself, or the shell.
    Program(Box<CliArgs>),
}

/// Reason why a command line cannot be run.
enum CommandLineError {
    /// The parser refused it, or shows help.
    Syntax(clap::Error),
    /// An argument is invalid.
    Argument(BadArgument),
}

/// Runs the command line and returns the exit code.
pub fn run(exit_process: ExitFn) -> i32 {
    let words: Vec<OsString> = std::env::args_os().collect();
    match complete::handle_request(words.clone(), &current_directory(), completion_session) {
        Ok(false) => {}
        Ok(true) => return 0,
        Err(error) => return exit_with_syntax_error(&error),
    }

    let no_colour = read_env("NO_COLOR").is_some_and(|value| !value.is_empty());
    let dumb = read_env("TERM").is_some_and(|term| term == "dumb");
    let command = match parse_command(&words) {
        Ok(command) => command,
        Err(CommandLineError::Syntax(error)) => {
            let nagios = if error.use_stderr() { report_misuse(&words, &error.to_string()) } else { None };
            let code = exit_with_syntax_error(&error);
            return nagios.unwrap_or(code);
        }
        Err(CommandLineError::Argument(error)) => {
            let output = OutputStreams::new(no_colour, dumb, false);
            let code = report_misuse(&words, &error.to_string()).unwrap_or(EXIT_USAGE);
            output.write_core_error(&error.into(), &translate_text);
            return code;
        }
    };

    let json_events = match &command {
        ParsedCommand::Operation(call) => call.json_events,
        ParsedCommand::Program(cli) => cli.command.as_ref().is_some_and(CliCommand::has_json_events),
    };
    let output = OutputStreams::new(no_colour, dumb, json_events);

    // Only scripts need a deep stack.
    let done = run_on_deep_stack(move || {
        run_command(command, dumb, &output, exit_process).unwrap_or_else(|problem| {
            output.write_problem(&problem);
            report_misuse(&words, &problem).unwrap_or(EXIT_USAGE)
        })
    });
    done.unwrap_or(EXIT_FAILURE)
}

fn exit_with_syntax_error(error: &clap::Error) -> i32 {
    let _ = error.print();
    error.exit_code()
}

/// Parses the command line.
fn parse_command(words: &[OsString]) -> Result<ParsedCommand, CommandLineError> {
    let matches = parse_words(words).map_err(CommandLineError::Syntax)?;
    let Some(mut call) = CliCall::from_matches(&matches).map_err(CommandLineError::Argument)? else {
        return CliArgs::from_arg_matches(&matches)
            .map(|cli| ParsedCommand::Program(Box::new(cli)))
            .map_err(CommandLineError::Syntax);
    };

    check_dry_run(words).map_err(CommandLineError::Argument)?;
    if !AllowFlag::from_arg_matches(&matches).map_err(CommandLineError::Syntax)?.is_empty() {
        let help = format!("put the option after the command: etcdsh {} --allow CODE", call.entry.spec.name);
        let error = BadArgument::invalid(
            "allow",
            "must come after the command; before it, the option applies only to scripts",
            help,
        );
        return Err(CommandLineError::Argument(error));
    }

    let before_command = ConnectionFlags::from_arg_matches(&matches).map_err(CommandLineError::Syntax)?;
    call.connection = merge_settings(before_command.0, call.connection);
    if let Some(at) = matches.get_one::<String>("db-at") {
        if call.args.get("at").is_some() {
            return Err(CommandLineError::Argument(BadArgument::invalid(
                "at",
                "is given twice",
                "pass `--at` only once",
            )));
        }
        call.args.insert("at", at.clone());
    }

    call.is_multi_cluster = selects_multiple_clusters(&call.connection);
    Ok(ParsedCommand::Operation(Box::new(call)))
}

/// Returns a session for completion, which writes nothing.
fn completion_session() -> Arc<ScriptSession> {
    let setup = SessionSetup {
        dirs: CallerDirs::from_env(current_directory(), read_env).with_variables(read_env),
        env: Box::new(read_env),
        flags: Record::new(),
        capabilities: GrantedCapabilities::all(),
        args: Vec::new(),
        opts: Vec::new(),
        script_path: None,
        memory: None,
        print: Box::new(|_| Ok(())),
        debug: Box::new(|_| Ok(())),
        events: Box::new(|_| {}),
    };
    ScriptSession::new(setup, Arc::default())
}

fn run_command(
    command: ParsedCommand,
    dumb: bool,
    output: &Arc<OutputStreams>,
    exit_process: ExitFn,
) -> Result<i32, String> {
    etcdsh_core::frontend::logging::start_logging(read_env)?;

    // The line editor needs a terminal that can move its cursor.
    let terminal = io::stdin().is_terminal() && io::stdout().is_terminal() && !dumb;
    let is_interactive = terminal && matches!(&command, ParsedCommand::Program(cli) if cli.command.is_none());

    let interrupt = Arc::new(InterruptState::default());
    let received = signals::handle_signals(Arc::clone(&interrupt), is_interactive, exit_process);
    let received = received.map_err(|error| format!("cannot install the signal handlers: {error}"))?;

    let app =
        CommandRunner { output: Arc::clone(output), interrupt, received, has_shell: is_interactive, recording: None };
    match command {
        ParsedCommand::Operation(call) => {
            app.with_recording(&call.connection.clone(), |app| Ok(app.run_operation(*call)))
        }
        ParsedCommand::Program(cli) => app.run_program(*cli, is_interactive),
    }
}

impl CommandRunner {
    fn run_program(&self, mut cli: CliArgs, is_interactive: bool) -> Result<i32, String> {
        let runs_scripts = matches!(
            cli.command,
            None | Some(CliCommand::Run { .. } | CliCommand::Check { .. } | CliCommand::Test { .. })
        );
        if !cli.allow.is_empty() && !runs_scripts {
            return Err(
                "--allow applies only to scripts: use it with `etcdsh run`, or with a script on standard input"
                    .to_owned(),
            );
        }

        let after_command = cli.command.as_mut().map(CliCommand::take_connection).unwrap_or_default();
        let mut connection = merge_settings(cli.connection.0, after_command);
        if let Some(at) = cli.at {
            connection.insert("at", at);
        }
        etcdsh_core::data_source::move_time_into_db(&mut connection).map_err(|bad| bad.to_string())?;
        if connection.get("skip_hash_check").is_some() && connection.get("db").is_none() {
            return Err("--skip-hash-check requires --db, because it applies only to a database file".to_owned());
        }

        self.with_recording(&connection.clone(), |app| {
            app.run_subcommand(cli.command, cli.allow, connection, is_interactive)
        })
    }

    /// Runs `work`, on the recording of `--replay` if that flag is set.
    fn with_recording(&self, flags: &Record, work: impl FnOnce(&Self) -> Result<i32, String>) -> Result<i32, String> {
        let Some(given) = flags.get("replay") else { return work(self) };
        // A command in the shell of a replay stays in that replay.
        if self.recording.is_some() {
            return work(self);
        }

        let layers = SettingLayers { flags: flags.clone(), env: &|_| None, shell: None };
        let dirs = CallerDirs::from_env(current_directory(), read_env);
        let loaded = match DataSource::from_layers(layers, &dirs) {
            Ok(DataSource::Recording(path)) => Replay::load(&path),
            Ok(_) => Err(etcdsh_core::Error::internal("--replay did not select a recording")),
            Err(error) => Err(error),
        };

        match loaded {
            Ok(replay) => {
                let recording =
                    (SimulatedCluster::Recording(replay, given.clone()), Arc::new(create_private_temp_dir()?));
                work(&CommandRunner { recording: Some(recording), ..self.clone() })
            }
            Err(error) => {
                self.output.write_core_error(&error, &translate_text);
                Ok(report_misuse(&Vec::from_iter(std::env::args_os()), &error.to_string()).unwrap_or(EXIT_USAGE))
            }
        }
    }

    fn run_subcommand(
        &self,
        command: Option<CliCommand>,
        granted: AllowFlag,
        connection: Record,
        is_interactive: bool,
    ) -> Result<i32, String> {
        match command {
            Some(CliCommand::Test { options, allow, .. }) => {
                self.run_tests(&connection, &options, &granted.merge_with(allow))
            }
            Some(CliCommand::Help { words }) => {
                let text = explain_words(&words.join(" "), self.output.text_layout(usize::MAX))?;
                Ok(self.finish_output(writeln!(io::stdout(), "{text}")))
            }
            Some(CliCommand::Docs { name, format, .. }) => self.write_reference(&name.join(" "), format),
            Some(CliCommand::Check { files, allow, output, .. }) => {
                self.check_files(&files, &connection, &granted.merge_with(allow), output)
            }
            Some(CliCommand::Completion { shell }) => {
                Ok(self.finish_output(complete::write_script(shell.name(), &mut io::stdout())))
            }
            Some(CliCommand::Man { directory }) => write_manual(&directory),
            Some(CliCommand::Eval { output, expr, .. }) => {
                let mut job = ScriptJob::new("eval", expr, GrantedCapabilities::all());
                job.show = Some(output);
                Ok(self.run_script(connection, job))
            }
            Some(CliCommand::Run { allow, set, print_result, quiet, yes, script, .. }) => {
                let mut words = script.into_iter();
                let file = words.next().unwrap_or_default();
                let is_short_option = file.len() > 1 && file.starts_with('-') && !Path::new(&file).exists();
                if file.starts_with("--") || is_short_option {
                    return Err(format!(
                        "`etcdsh run` has no option {file}; put the options of a script after its file name"
                    ));
                }

                let (source, text) = read_script(&file)?;
                let mut job = ScriptJob::new(&source, text, granted.merge_with(allow).to_capabilities());
                job.args = words.collect();
                job.opts = set;
                job.is_quiet = quiet;
                job.has_confirmed = yes;
                job.script_path = Some(file).filter(|file| file != "-");
                job.show = print_result.then_some(OutputFormat::Table);

                Ok(self.run_script(connection, job))
            }
            None if is_interactive => self.run_shell(connection),
            None => {
                let (source, text) = read_script("-")?;
                let mut job = ScriptJob::new(&source, text, granted.to_capabilities());
                job.is_piped = true;
                Ok(self.run_script(connection, job))
            }
        }
    }

    /// Runs the interactive shell, and returns its exit code.
    fn run_shell(&self, connection: Record) -> Result<i32, String> {
        let session = self.open_session(self.session_setup(connection, GrantedCapabilities::all()));

        // At the prompt, `run`, `check` and `test` use the shell's cluster, unless their options select another one.
        let run_program = |mut cli: CliArgs, settings| {
            let options = cli.command.as_mut().map(CliCommand::take_connection).unwrap_or_default();
            cli.connection.0 = if selects_source(&options) { options } else { merge_settings(settings, options) };
            self.run_program(cli, false)
        };

        let ended = repl::run(Interpreter::new(session), Arc::clone(&self.output), &self.received, &run_program);
        ended.map_err(|error| format!("cannot use the terminal: {error}"))
    }

    /// Runs an operation and returns the exit code.
    fn run_operation(&self, mut call: CliCall) -> i32 {
        let setup = self.session_setup(call.connection.clone(), GrantedCapabilities::all());
        let session = self.open_session(setup);
        let runner = CliRunner { session: &session, output: &self.output, has_input: true };

        let running = self.interrupt.begin_evaluation();
        let source = |call: &CliCall| session.resolve_with_environment(call.connection.clone());
        let done = match runner.resolve_streams(&mut call).and_then(|()| runner.run(&call, || source(&call))) {
            Ok(result) => runner.write(&call, result),
            Err(error) => match error.refused_plan() {
                Some(plan) => runner
                    .write(&call, OperationOutput::Value(plan.clone()))
                    .inspect(|_| runner.report_error(&call, &error)),
                None => {
                    runner.write_known_rows(&call, &error);
                    Err(CliFailure::Operation(error))
                }
            },
        };
        drop(running);

        let code = match done {
            Ok(0) if call.entry.spec.runs_until_stopped => 0,
            // Ctrl-C is the normal way to end a live stream, not an error.
            Ok(0) if self.interrupt.is_cancelled() => {
                self.output.mark_echoed_keys();
                self.received.exit_code()
            }
            Ok(code) => code,
            Err(failure) => self.report_call_failure(&runner, &call, failure),
        };

        // The process ends now. Dropping the runtime would take longer than many operations.
        std::mem::forget(session);
        code
    }

    /// Reports why an operation has no complete result, and returns the exit code.
    fn report_call_failure(&self, runner: &CliRunner<'_>, call: &CliCall, failure: CliFailure) -> i32 {
        match failure {
            CliFailure::Output(error) => self.report_write_error(&error),
            CliFailure::File(error) => {
                runner.report_error(call, &error);
                if call.output == OutputFormat::Nagios { NagiosState::Unknown.exit_code() } else { EXIT_FAILURE }
            }
            CliFailure::Operation(error) if error.code() == codes::OUTPUT_CLOSED => EXIT_BROKEN_PIPE,
            CliFailure::Unsuitable(problem) => {
                self.output.write_problem(problem);
                EXIT_USAGE
            }
            CliFailure::Operation(error) => {
                let code = if self.interrupt.is_cancelled() {
                    self.output.mark_echoed_keys();
                    self.received.exit_code()
                } else if error.code() == codes::INVALID_ARGUMENT && !has_done_step(&error) {
                    EXIT_USAGE
                } else {
                    EXIT_FAILURE
                };

                let code = runner.write_monitored_failure(call, &error).unwrap_or(code);
                runner.report_error(call, &error);
                code
            }
        }
    }
}

/// Returns whether a change had an effect before it failed. The exit code of a usage error would deny that.
fn has_done_step(error: &etcdsh_core::Error) -> bool {
    let Some(Value::Record(report)) = error.partial_report() else { return false };
    let steps = report.get("steps").and_then(Value::as_list).unwrap_or_default();
    steps.iter().filter_map(Value::as_record).any(|step| step.get("outcome").and_then(Value::as_text) == Some("done"))
}

/// Creates a private directory that is deleted when it is dropped.
fn create_private_temp_dir() -> Result<TempDir, String> {
    let mut builder = tempfile::Builder::new();
    let created = builder.prefix("etcdsh-").permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700)).tempdir();
    created.map_err(|error| format!("cannot create a temporary directory: {error}; set TMPDIR to a writable directory"))
}

/// Writes the manual pages of all commands.
fn write_manual(directory: &Path) -> Result<i32, String> {
    if directory == Path::new("-") {
        return Err("cannot write the manual pages to standard output; pass a directory instead of -".to_owned());
    }

    let grammar = build_grammar(&GrammarOptions { documented: true, values: None });
    let written = std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(grammar, directory));
    written.map(|()| 0).map_err(|error| format!("cannot write the manual pages to {}: {error}", directory.display()))
}

impl CommandRunner {
    fn session_setup(&self, flags: etcdsh_core::value::Record, capabilities: GrantedCapabilities) -> SessionSetup {
        let mut dirs = CallerDirs::from_env(current_directory(), read_env).with_variables(read_env);
        if io::stderr().is_terminal() {
            dirs.terminal_group = Some(TerminalGroup(rustix::process::getpgrp()));
        }

        SessionSetup {
            dirs,
            env: Box::new(read_env),
            flags,
            capabilities,
            args: Vec::new(),
            opts: Vec::new(),
            script_path: None,
            memory: None,
            print: self.output.print_function(),
            debug: self.output.debug_function(),
            events: self.output.event_handler(CommandLanguage::Rhai),
        }
    }

    /// Creates a session, which `--replay` confines to its recording.
    fn open_session(&self, mut setup: SessionSetup) -> Arc<ScriptSession> {
        let Some((cluster, directory)) = &self.recording else {
            return ScriptSession::new(setup, Arc::clone(&self.interrupt));
        };

        setup.dirs.state = directory.path().to_owned();
        let session = ScriptSession::new(setup, Arc::clone(&self.interrupt));
        session.begin_simulation(Simulation::new(cluster.clone(), false, self.output.debug_function()), false);
        session
    }

    /// Returns the exit code of a command whose last step was to write its output.
    fn finish_output(&self, written: io::Result<()>) -> i32 {
        match written {
            Ok(()) => 0,
            Err(error) => self.report_write_error(&error),
        }
    }

    /// Reports a write error and returns the exit code. A closed pipe is not reported.
    fn report_write_error(&self, error: &io::Error) -> i32 {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return EXIT_BROKEN_PIPE;
        }

        self.output.write_problem(&format!("cannot write the output: {error}"));
        EXIT_FAILURE
    }
}

#[expect(clippy::disallowed_methods, reason = "the binary reads the environment only here")]
fn read_env(name: &str) -> Option<String> {
    std::env::var(name).ok().or_else(|| etcdsh_core::caller_dirs::default_variable(name))
}

#[expect(clippy::disallowed_methods, reason = "relative paths start at the current directory")]
fn current_directory() -> PathBuf {
    // If the directory was deleted, only absolute paths work.
    std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"))
}
