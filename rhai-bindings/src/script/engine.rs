//! The Rhai engine with all functions of etcdsh, and with limits on what scripts can do.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use etcdsh_core::catalogue::CATALOGUE;
use rhai::{AST, Dynamic, Engine, EvalAltResult, ParseError, Position, Scope};

use crate::script::caught::CaughtValues;
use crate::script::cleanup::DeferredCalls;
use crate::script::cluster::Cluster;
use crate::script::error::EngineResult;
use crate::script::field_help::{MapFields, map_fields};
use crate::script::parsing::{compile_script, watch_tokens};
use crate::script::predefined::{PredefinedVariables, resolve_variables};
use crate::script::resolver::ScriptModuleResolver;
use crate::script::session::ScriptSession;
use crate::script::source::SourceTexts;
use crate::script::stop_reason::StopReason;
use crate::script::{
    aggregates, encoding, functions, json, memory, operations, options, patterns, quantities, script_io,
    sized_functions, stream, tables,
};

/// Stack size of the thread that runs scripts. In a debug build, each nested Rhai call needs tens of kilobytes.
pub const SCRIPT_STACK_SIZE: usize = 64 << 20;

/// Limit for nested function calls.
pub const MAX_CALL_LEVELS: usize = 128;
/// Limits for nested expressions, outside functions and inside them.
const MAX_EXPR_DEPTHS: (usize, usize) = (256, 128);
/// Limit for imported modules.
const MAX_MODULES: usize = 64;

/// A Rhai engine with its session.
pub struct Interpreter {
    /// The engine. Streams share it, because they call their closures later.
    pub engine: Arc<Engine>,
    /// State shared by all functions of the engine.
    pub session: Arc<ScriptSession>,
    /// Source texts of compiled scripts.
    pub sources: Arc<SourceTexts>,
    predefined: Arc<PredefinedVariables>,
    deferred: Arc<DeferredCalls>,
}

/// Reason why a script did not finish.
#[derive(Debug)]
pub enum ScriptFailure {
    /// The script has a syntax error.
    Syntax {
        /// Name of the script.
        source: String,
        /// The syntax error.
        error: ParseError,
    },
    /// The script threw an error.
    Thrown {
        /// Name of the script.
        source: String,
        /// The thrown error.
        error: Box<EvalAltResult>,
        /// Variables that held a map, if the error is about a missing field.
        maps: Vec<MapFields>,
    },
    /// The script was stopped, perhaps at a known position in a script.
    Stopped(StopReason, Option<(String, Position)>),
}

impl ScriptFailure {
    /// Creates a failure from an error of the engine, which may be a stop.
    pub fn from_engine_error(source: &str, error: Box<EvalAltResult>) -> Self {
        match StopReason::find_in_error(&error) {
            Some(stop) => ScriptFailure::Stopped(stop, Some((source.to_owned(), error.position()))),
            None => ScriptFailure::Thrown { source: source.to_owned(), error, maps: Vec::new() },
        }
    }
}

impl Interpreter {
    /// Creates an engine.
    pub fn new(session: Arc<ScriptSession>) -> Self {
        Self::new_interpreter(session, false, |_| {})
    }

    /// Creates an engine whose operations have documentation.
    pub fn with_documentation(session: Arc<ScriptSession>) -> Self {
        Self::new_interpreter(session, true, |_| {})
    }

    /// Creates an engine with further functions or other settings.
    pub fn with_setup(session: Arc<ScriptSession>, set_up: impl FnOnce(&mut Engine)) -> Self {
        Self::new_interpreter(session, false, set_up)
    }

    fn new_interpreter(session: Arc<ScriptSession>, documented: bool, set_up: impl FnOnce(&mut Engine)) -> Self {
        let mut engine = Engine::new();
        // Streams and deferred closures call back into the engine, which can be shared only after it is set up.
        let finished_engine = Arc::new(OnceLock::new());
        let sources = Arc::new(SourceTexts::default());
        let predefined = Arc::new(PredefinedVariables::new(&session));

        set_limits(&mut engine);
        watch_tokens(&mut engine);

        engine.register_type_with_name::<Cluster>("Cluster");
        operations::register_operations(&mut engine, CATALOGUE, documented);
        stream::register_rows(&mut engine, &finished_engine);
        tables::register_tables(&mut engine, &session);
        quantities::register_quantities(&mut engine, &session);
        script_io::register_io_functions(&mut engine, &session);
        crate::script::simulation::register_simulation_functions(&mut engine, &session);
        crate::script::assertions::register_assertions(&mut engine, &session);
        functions::register_functions(&mut engine, &session);
        options::register_options(&mut engine, &session);
        sized_functions::register_sized_functions(&mut engine);
        json::register_conversions(&mut engine, &session);
        encoding::register_base64(&mut engine, &session);
        aggregates::register_aggregates(&mut engine, &session);
        crate::script::time_format::register_format_time(&mut engine, &session);
        patterns::register_patterns(&mut engine, &session);

        let deferred = Arc::<DeferredCalls>::default();
        let caught = Arc::<CaughtValues>::default();
        deferred.register(&mut engine, &finished_engine);
        caught.register_fields(&mut engine);

        engine.set_module_resolver(ScriptModuleResolver::new(&session.setup, Arc::clone(&sources)));
        connect_output(&mut engine, &session);
        watch_interrupt(&mut engine, &session);
        resolve_variables(&mut engine, &predefined, caught);
        set_up(&mut engine);

        let engine = Arc::new(engine);
        finished_engine.get_or_init(|| Arc::downgrade(&engine));
        Interpreter { engine, session, sources, predefined, deferred }
    }

    /// Compiles a script and stores its text for error messages. A first line that starts with `#!` is ignored.
    ///
    /// # Errors
    /// The script has a syntax error.
    pub fn compile(&self, source: &str, text: &str) -> Result<AST, ScriptFailure> {
        let text = strip_shebang(text);
        self.sources.store_text(source, text);

        let mut ast = compile_script(&self.engine, text)
            .map_err(|error| ScriptFailure::Syntax { source: source.to_owned(), error })?;
        ast.set_source(source);
        Ok(ast)
    }

    /// Compiles and runs a script.
    ///
    /// # Errors
    /// The script has a syntax error, threw an error, or was stopped.
    pub fn run(&self, source: &str, text: &str) -> Result<Dynamic, ScriptFailure> {
        let ast = self.compile(source, text)?;
        self.evaluate(&mut Scope::new(), &ast)
    }

    /// Evaluates a compiled script, and then calls the closures that it has deferred.
    ///
    /// # Errors
    /// The script or one of those closures threw an error or was stopped.
    pub fn evaluate(&self, scope: &mut Scope<'_>, ast: &AST) -> Result<Dynamic, ScriptFailure> {
        self.predefined.begin_evaluation(scope, ast);
        let source = ast.source().unwrap_or_default();
        let _running = self.session.interrupt.begin_evaluation();

        let mut result = self.run_guarded(source, || self.engine.eval_ast_with_scope::<Dynamic>(scope, ast));
        if let Err(ScriptFailure::Thrown { error, maps, .. }) = &mut result
            && matches!(error.unwrap_inner(), EvalAltResult::ErrorPropertyNotFound(..))
        {
            *maps = map_fields(scope);
        }

        let result = self.run_deferred(source, result);
        self.session.dry_run.outputs.remove_temporary();
        self.session.dry_run.outputs.remove_obstacles(&self.session.view_files());

        let value = result?;
        // The engine checks for lost output before each operation, but not after the last one.
        match self.session.lost_output_reason() {
            Some(lost) => Err(ScriptFailure::Stopped(lost, None)),
            None => Ok(value),
        }
    }

    /// Runs code within the memory limit. A panic of Rhai becomes an error.
    fn run_guarded(&self, source: &str, run: impl FnOnce() -> EngineResult<Dynamic>) -> Result<Dynamic, ScriptFailure> {
        let _watched = memory::watch_memory(&self.session);
        let result = catch_unwind(AssertUnwindSafe(run))
            .unwrap_or_else(|_| Err("internal error: the Rhai engine panicked".into()));
        result.map_err(|error| ScriptFailure::from_engine_error(source, error))
    }

    /// Calls the deferred closures. The first failure is returned, and later ones are reported.
    fn run_deferred(&self, source: &str, mut result: Result<Dynamic, ScriptFailure>) -> Result<Dynamic, ScriptFailure> {
        let mut cleanup = None;
        let mut skipped = 0;
        while let Some(call) = self.deferred.pop() {
            cleanup.get_or_insert_with(|| self.session.interrupt.begin_cleanup());
            if self.session.interrupt.is_cancelled() {
                skipped += 1;
            } else if let Err(failure) = self.run_guarded(source, call) {
                match result {
                    Ok(_) | Err(ScriptFailure::Stopped(StopReason::Exit(0), _)) => result = Err(failure),
                    Err(_) => {
                        if let Some(report) = &self.describe_failure(failure) {
                            self.session
                                .debug(&format!("the cleanup failed too:\n{}", self.format_report(report, false)));
                        }
                    }
                }
            }
        }

        if skipped > 0 {
            self.session
                .debug(&format!("warning: the cleanup is incomplete; deferred closures that did not run: {skipped}"));
            return result.and(Err(ScriptFailure::Stopped(StopReason::Interrupted(None), None)));
        }
        result
    }

    /// Sets and returns `etcd` for the next line of the shell.
    pub fn refresh_etcd(&self, scope: &Scope<'_>) -> Dynamic {
        self.predefined.refresh_etcd(scope)
    }

    /// Returns the cluster in `etcd`, for completion.
    pub fn current_cluster(&self) -> Option<Cluster> {
        self.predefined.current_etcd().try_cast::<Cluster>()
    }
}

/// Removes a byte order mark and the text of a `#!` line. Line numbers stay the same.
pub(crate) fn strip_shebang(text: &str) -> &str {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if text.starts_with("#!") { text.find('\n').and_then(|end| text.get(end..)).unwrap_or_default() } else { text }
}

fn set_limits(engine: &mut Engine) {
    engine
        .set_max_call_levels(MAX_CALL_LEVELS)
        .set_max_expr_depths(MAX_EXPR_DEPTHS.0, MAX_EXPR_DEPTHS.1)
        .set_max_modules(MAX_MODULES)
        // The module `memory` limits sizes instead.
        .set_max_string_size(0)
        .set_max_array_size(0)
        .set_max_map_size(0)
        .set_max_operations(0)
        .set_fail_on_invalid_map_property(true)
        .disable_symbol("eval");
}

fn connect_output(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let out = Arc::clone(session);
    engine.on_print(move |text| out.print(text));

    let out = Arc::clone(session);
    engine.on_debug(move |text, source, position| {
        let place = match (source, position.line()) {
            (Some(source), Some(line)) => format!("{source}:{line}: "),
            (None, Some(line)) => format!("line {line}: "),
            _ => String::new(),
        };
        out.debug(&format!("{place}{text}"));
    });
}

/// Checks for Ctrl-C between the operations of a script.
fn watch_interrupt(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let session = Arc::clone(session);
    engine.on_progress(move |_| session.stop_reason().map(Dynamic::from));
}

/// Runs a function on a thread with enough stack for scripts, and waits for it.
///
/// # Errors
/// The thread could not be started, or the function panicked.
pub fn run_on_deep_stack<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> EngineResult<T> {
    let failed = |problem: String| Box::new(EvalAltResult::from(problem));
    let thread = std::thread::Builder::new().name("script".to_owned()).stack_size(SCRIPT_STACK_SIZE).spawn(work);
    let thread = thread.map_err(|error| failed(format!("cannot start a thread: {error}")))?;
    thread.join().map_err(|_| failed("internal error: the script thread panicked".to_owned()))
}
