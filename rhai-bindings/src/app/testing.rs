//! `etcdsh test`: runs the functions `test_…` of scripts, each with its own engine, state directory and cluster.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use etcdsh_core::context::CancelToken;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::spec::Capability;
use etcdsh_core::units::escape_text;
use etcdsh_core::value::Record;
use nu_ansi_term::Color;
use parking_lot::Mutex;
use rhai::{AST, ASTFlags, EvalAltResult, Scope, Stmt};

use super::scripts::{list_scripts, read_script};
use super::{CommandRunner, EXIT_FAILURE, EXIT_USAGE};
use crate::commands::cli::{AllowFlag, TestOptions};
use crate::render::cli_syntax::translate_text;
use crate::script::assertions::collect_lines;
use crate::script::capabilities::GrantedCapabilities;
use crate::script::engine::{Interpreter, ScriptFailure};
use crate::script::report::FailureReport;
use crate::script::session::{ScriptSession, SessionSetup};
use crate::script::simulation::{SimulatedCluster, Simulation, run_on_sandbox};
use crate::script::stop_reason::StopReason;

/// A function to run.
struct ScriptTest {
    source: String,
    text: Arc<str>,
    name: String,
}

/// The state with which all tests of a run start.
struct TestSetting<'a> {
    options: &'a TestOptions,
    cluster: SimulatedCluster,
    capabilities: GrantedCapabilities,
}

impl CommandRunner {
    pub(super) fn run_tests(
        &self,
        connection: &Record,
        options: &TestOptions,
        allow: &AllowFlag,
    ) -> Result<i32, String> {
        if let Some((name, _)) = connection.iter().find(|(name, _)| *name != "replay") {
            let flag = name.replace('_', "-");
            return Err(format!(
                "--{flag} cannot be used with tests, because they never connect to a real cluster; pass --replay FILE or --sandbox"
            ));
        }

        let cluster = match self.recording.clone() {
            Some(_) if options.sandbox => return Err("--replay and --sandbox cannot be used together".to_owned()),
            Some((recording, _)) => recording,
            None if options.sandbox => {
                SimulatedCluster::Sandbox(options.etcd.iter().map(|etcd| ("etcd", etcd.as_str().into())).collect())
            }
            None => SimulatedCluster::None,
        };

        // Without a recording, these would write and delete real files.
        let is_withheld =
            |capability: &Capability| self.recording.is_none() && !allow.to_capabilities().contains(*capability);
        let withheld: Vec<_> = [Capability::Snapshot, Capability::Restore].into_iter().filter(is_withheld).collect();
        let setting = TestSetting { options, cluster, capabilities: GrantedCapabilities::all().without(&withheld) };

        let Some(all) = self.find_tests(&options.files)? else { return Ok(EXIT_USAGE) };
        let filter = options.filter.as_deref().unwrap_or_default();
        let (tests, filtered_out): (Vec<_>, Vec<_>) = all.into_iter().partition(|test| test.name.contains(filter));
        if tests.is_empty() {
            return Err(match filtered_out.len() {
                0 => "no tests found; a test is a function without parameters: fn test_name() { … }".to_owned(),
                all => format!("none of the {all} tests has {filter:?} in its name"),
            });
        }

        let reported = self.report_tests(&setting, &tests, filtered_out.len());
        Ok(reported.unwrap_or_else(|error| self.report_write_error(&error)))
    }

    /// Lists the tests in the order of their files. Returns `None` after a syntax error, which is reported.
    fn find_tests(&self, paths: &[PathBuf]) -> Result<Option<Vec<ScriptTest>>, String> {
        let mut files = Vec::new();
        for path in paths {
            list_scripts(path, &mut files).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        }

        let interpreter =
            Interpreter::new(self.open_session(self.session_setup(Record::new(), GrantedCapabilities::all())));
        let mut tests = Vec::new();
        for file in files {
            let (source, text) = read_script(&file.strip_prefix(".").unwrap_or(&file).to_string_lossy())?;
            let script = match interpreter.compile(&source, &text) {
                Ok(script) => script,
                Err(failure) => {
                    self.report_failure(&interpreter, failure, None);
                    return Ok(None);
                }
            };

            let mut functions: Vec<_> =
                script.iter_fn_def().filter(|function| function.name.starts_with("test_")).collect();
            if let Some(function) = functions.iter().find(|function| !function.params.is_empty()) {
                let name = &function.name;
                let line = function.body.start_position().line().unwrap_or_default();
                return Err(format!(
                    "{source}:{line}: the test {name} has parameters; remove them, or rename the function"
                ));
            }

            functions.sort_by_key(|function| function.body.start_position());
            let text = Arc::<str>::from(text);
            let to_test =
                |name: &str| ScriptTest { source: source.clone(), text: Arc::clone(&text), name: name.to_owned() };
            tests.extend(functions.iter().map(|function| to_test(&function.name)));
        }

        Ok(Some(tests))
    }

    /// Runs the tests, and returns the exit code.
    fn report_tests(&self, setting: &TestSetting<'_>, tests: &[ScriptTest], filtered_out: usize) -> io::Result<i32> {
        let start = Instant::now();
        let mut out = io::stdout();
        let mut shown = String::new();
        let mut failed = 0;
        let is_coloured = self.output.text_layout(0).colour;
        let name_outcome = |is_ok: bool| {
            let (word, colour) = if is_ok { ("ok", Color::Green) } else { ("FAILED", Color::Red) };
            if is_coloured { colour.paint(word).to_string() } else { word.to_owned() }
        };

        writeln!(out, "running {} test{}", tests.len(), if tests.len() == 1 { "" } else { "s" })?;
        for test in tests {
            let title = escape_text(&format!("{}::{}", test.source, test.name));
            let printed = Arc::default();
            write!(out, "test {title} ... ")?;
            out.flush()?;

            let failure = self.run_test(setting, test, &printed).err();
            if self.interrupt.is_cancelled() {
                writeln!(out, "interrupted")?;
                return Ok(self.received.exit_code());
            }

            writeln!(out, "{}", name_outcome(failure.is_none()))?;
            failed += usize::from(failure.is_some());
            let printed = printed.lock();
            if failure.is_some() || (setting.options.show_output && !printed.is_empty()) {
                shown +=
                    &format!("\n---- {title} ----\n{printed}{}", failure.map(|text| text + "\n").unwrap_or_default());
            }
        }

        let outcome = name_outcome(failed == 0);
        let passed = tests.len() - failed;
        let took = start.elapsed().as_secs_f64();
        writeln!(
            out,
            "{shown}\ntest result: {outcome}. {passed} passed; {failed} failed; {filtered_out} filtered out; finished in {took:.2}s"
        )?;
        Ok(if failed == 0 { 0 } else { EXIT_FAILURE })
    }

    /// Returns the setup of a test: it has its own directories and no environment, and its output goes to `printed`.
    fn build_test_setup(
        &self,
        setting: &TestSetting<'_>,
        test: &ScriptTest,
        directory: &Path,
        printed: &Arc<Mutex<String>>,
    ) -> SessionSetup {
        let mut setup = self.session_setup(Record::new(), setting.capabilities.clone());
        setup.dirs.state = directory.join("state");
        setup.dirs.config = directory.join("config");
        setup.dirs.system_config = directory.join("system.toml");
        setup.env = Box::new(|_| None);
        setup.script_path = Some(test.source.clone());
        setup.print = collect_lines(printed);
        setup.debug = collect_lines(printed);

        let write_line = collect_lines(printed);
        setup.events = Box::new(move |event: &OperationEvent| {
            if let OperationEvent::Warning { message } = event {
                let _ = write_line(&escape_text(&format!("warning: {message}")));
            }
        });
        setup
    }

    /// Runs a test. The error is the report of its failure.
    fn run_test(
        &self,
        setting: &TestSetting<'_>,
        test: &ScriptTest,
        printed: &Arc<Mutex<String>>,
    ) -> Result<(), String> {
        let directory = super::create_private_temp_dir()?;
        let setup = self.build_test_setup(setting, test, directory.path(), printed);

        let cluster = match &setting.cluster {
            SimulatedCluster::Recording(replay, path) => SimulatedCluster::Recording(replay.fork(), path.clone()),
            other => other.clone(),
        };
        let session = ScriptSession::new(setup, Arc::clone(&self.interrupt));
        let start_args = if let SimulatedCluster::Sandbox(args) = &cluster { args.clone() } else { Record::new() };
        let simulation = Simulation::new(cluster, true, collect_lines(printed));
        session.begin_simulation(Arc::clone(&simulation), true);
        let interpreter = Interpreter::new(Arc::clone(&session));

        let format = |report: &FailureReport| interpreter.format_report(report, false);
        let on_sandbox = |operation: &str, args: Record, cancel: CancelToken| {
            // Ctrl-C would otherwise end the process at once, and leave the members running.
            let _running = self.interrupt.resume_evaluation();
            let done = if setting.options.sandbox { run_on_sandbox(&session, operation, args, cancel) } else { Ok(()) };
            done.map_err(|error| format(&FailureReport::from_core_error(&error, &translate_text)))
        };

        let mut outcome = on_sandbox("sandbox start", start_args, self.interrupt.stop_token());
        if outcome.is_ok()
            && let Err(failure) = call_test(&interpreter, test)
        {
            outcome = Err(format(&describe_test_failure(&interpreter, failure)));
        }

        // All sandboxes are stopped, also after a failure. The first error is reported.
        let others = simulation.list_others().into_iter().map(|name| [("name", name.into())].into_iter().collect());
        for args in others.chain([Record::new()]) {
            let stopped = on_sandbox("sandbox stop", args, CancelToken::new());
            outcome = outcome.and(stopped);
        }
        outcome
    }
}

/// Describes why a test has failed. Unlike a script, a test may not end itself.
fn describe_test_failure(interpreter: &Interpreter, failure: ScriptFailure) -> FailureReport {
    if let Some(report) = interpreter.describe_failure(failure) {
        return report;
    }

    let help = "to test a script that calls exit, use run_script(path) and check the exit_code of the result";
    FailureReport::from_message("the test called exit before it finished").with_help(help)
}

/// Calls a test. The top level of its script is the procedure itself, so only the imports and constants there run.
fn call_test(interpreter: &Interpreter, test: &ScriptTest) -> Result<(), ScriptFailure> {
    if interpreter.session.interrupt.is_cancelled() {
        return Err(ScriptFailure::Stopped(StopReason::Interrupted(None), None));
    }

    let script = interpreter.compile(&test.source, &test.text)?;
    let call = interpreter.compile("etcdsh test", &format!("{}()", test.name))?;

    let is_declaration = |statement: &&Stmt| match statement {
        Stmt::Var(_, flags, _) => flags.contains(ASTFlags::CONSTANT),
        other => matches!(other, Stmt::Import(..)),
    };
    let statements = script.statements().iter().filter(is_declaration).chain(call.statements()).cloned();
    let script = AST::new_with_source(statements, script.shared_lib().clone(), test.source.as_str());

    interpreter.evaluate(&mut Scope::new(), &script).map(drop).map_err(|failure| match failure {
        // The generated call of the test has no source file, so its frame is dropped.
        ScriptFailure::Thrown { source, error, maps } => match *error {
            EvalAltResult::ErrorInFunctionCall(name, _, error, _) if name == test.name => {
                ScriptFailure::Thrown { source, error, maps }
            }
            error => ScriptFailure::Thrown { source, error: Box::new(error), maps },
        },
        other => other,
    })
}
