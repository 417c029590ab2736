//! Calls the user's closures, and stops them.

use std::cell::RefCell;
use std::io::Write;
use std::sync::{Arc, Weak};
use std::time::Instant;

use etcdsh_core::codes;
use etcdsh_core::context::{CancelToken, ClosureFn, ClosureStop, StopFn};
use etcdsh_core::error::Error;
use etcdsh_core::frontend::closure_scope::list_closure_variables;
use etcdsh_core::process_tree::{ProcessTree, TERMINATION_GRACE};
use etcdsh_core::program::VariableMap;
use etcdsh_core::value::Value;
use etcdsh_core::watchdog::LockWatchdog;
use nu_plugin::{EngineInterface, EvaluatedCall};
use nu_protocol::engine::Closure;
use nu_protocol::{IntoSpanned, LabeledError, PipelineData, ShellError, Spanned, Value as NuValue};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, getppid, kill_process};

use crate::block::RunningBlock;
use crate::error::qualify_code;
use crate::interruption::forward_bytes;
use crate::piped_input::mark_closure_input;
use crate::progress_output::ProgressOutput;
use crate::value::{NuValueReader, to_nu};
use crate::wire::flag_next_result;

/// The closure of an operation such as `lock`, which is the user's own work. It gets the input of the command, and
/// its result stays a value of Nushell. Either of the two ends when the other is stopped.
pub(crate) struct CommandBlock {
    pub(crate) block: RunningBlock,
    input: RefCell<PipelineData>,
    pub(crate) result: RefCell<Option<NuValue>>,
    programs: Arc<BlockPrograms>,
    cancel: CancelToken,
}

/// The programs that a block has started.
struct BlockPrograms {
    shell: Pid,
    tree: ProcessTree,
    /// Present while the block runs under a lock that others get if the plugin is killed.
    watchdog: Mutex<Option<LockWatchdog>>,
}

impl CommandBlock {
    pub(crate) fn new(block: RunningBlock, input: PipelineData, cancel: &CancelToken) -> Result<Self, Error> {
        let shell = getppid().ok_or_else(|| Error::internal("the plugin has no parent process"))?;
        let programs = Arc::new(BlockPrograms { shell, tree: ProcessTree::watch(shell), watchdog: Mutex::default() });

        let tracked = Arc::downgrade(&programs);
        let token = cancel.clone();
        std::thread::spawn(move || track_programs(&tracked, &token));
        Ok(CommandBlock { block, input: input.into(), result: RefCell::default(), programs, cancel: cancel.clone() })
    }

    /// Returns the function that stops the closure. A plugin can do that only as Ctrl-C does, which also ends the
    /// pipeline or script.
    pub(crate) fn prepare_stop(&self) -> StopFn {
        let programs = Arc::clone(&self.programs);
        Arc::new(move |how| {
            if how == ClosureStop::Interrupt {
                // Nushell would show only that it was interrupted.
                let _ = writeln!(std::io::stderr(), "error: the lock is lost, so the closure is interrupted");
                let _ = kill_process(programs.shell, Signal::INT);
            }

            programs.tree.signal_running(Some(if how == ClosureStop::Kill { Signal::KILL } else { Signal::TERM }));
        })
    }

    fn call(&self, engine: &EngineInterface, closure: &Spanned<Closure>, record: Value) -> Result<Value, Error> {
        *self.programs.watchdog.lock() = LockWatchdog::start();
        flag_next_result(&self.block.state.has_stream_failed);
        let answer =
            call_closure(engine, closure, record, self.block.list_variables(), self.input.replace(PipelineData::Empty));
        *self.programs.watchdog.lock() = None;

        // On a terminal, Ctrl-C reaches only the program that the closure runs. A Nushell that is killed leaves that
        // program behind, and sends no error of its own, which would be a labeled one.
        if let Err(error) = &answer
            && (is_ended_by_signal(error) || !matches!(**error, ShellError::LabeledError(_)))
        {
            self.cancel.cancel();
        }

        // Core only shows the result, so a type that it lacks does no harm.
        let answer = answer.map_err(|error| to_core_error(*error, closure))?;
        let shown = NuValueReader::default().read_result(answer.clone()).unwrap_or_default();
        self.result.replace(Some(answer));
        Ok(shown)
    }
}

/// Keeps track of a closure's programs until its call ends, and sends them one SIGTERM if they outlast a Ctrl-C.
///
/// Ctrl-C may end a program and not its children, which could not be found afterwards.
fn track_programs(tracked: &Weak<BlockPrograms>, cancel: &CancelToken) {
    let mut pending_signal = Some(Signal::TERM);
    let mut interrupted_at: Option<Instant> = None;
    while let Some(programs) = tracked.upgrade() {
        if interrupted_at.is_none() && cancel.is_cancelled() {
            interrupted_at = Some(Instant::now());
        }

        // The programs may have got the Ctrl-C too, and SIGTERM would end their cleanup.
        if interrupted_at.is_some_and(|time| time.elapsed() > TERMINATION_GRACE) {
            programs.tree.signal_running(pending_signal.take());
        }
        let running = programs.tree.list_running();
        if let Some(watchdog) = &mut *programs.watchdog.lock() {
            watchdog.watch_processes(&running);
        }

        drop(programs);
        std::thread::park_timeout(std::time::Duration::from_millis(200));
    }
}

/// Wraps a closure as a callback for core. It is the block of the command, or else a hook.
pub(crate) fn closure_callback<'a>(
    engine: &'a EngineInterface,
    closure: &'a Spanned<Closure>,
    notices: &'a ProgressOutput,
    command: Option<&'a CommandBlock>,
) -> ClosureFn<'a> {
    Box::new(move |record| {
        // The closure may print.
        notices.clear_line();
        if let Some(command) = command {
            return command.call(engine, closure, record);
        }

        let answer = call_closure(engine, closure, record, VariableMap::new(), PipelineData::Empty);
        NuValueReader::default().read_result(answer.map_err(|error| to_core_error(*error, closure))?)
    })
}

/// Calls the closure of an operation, and collects its result. The closure gets the record as its parameter, and
/// without other input, also as that.
fn call_closure(
    engine: &EngineInterface,
    closure: &Spanned<Closure>,
    record: Value,
    mut variables: VariableMap,
    input: PipelineData,
) -> Result<NuValue, Box<ShellError>> {
    let record = to_nu(record, closure.span);
    let input = if input.is_nothing() { PipelineData::value(mark_closure_input(record.clone()), None) } else { input };
    // Through these variables, its commands and programs share the lock and the cluster.
    variables.extend(list_closure_variables().unwrap_or_default());

    Ok(call_with_variables(engine, closure, variables, Some(record), input)?
        .into_value(closure.span)?
        .unwrap_error()?)
}

fn to_core_error(error: ShellError, closure: &Spanned<Closure>) -> Error {
    let error = explain_missing_parameter(error, closure);
    Error::from_closure(error.to_string(), error)
}

/// Returns whether a program was ended by a signal, or has reported Ctrl-C with its exit code. A plugin gets that code
/// only as text.
fn is_ended_by_signal(error: &ShellError) -> bool {
    let labeled = LabeledError::from(error.clone());
    match labeled.code.as_deref() {
        Some("nu::shell::non_zero_exit_code") => labeled.labels.iter().any(|label| label.text.ends_with(" 130")),
        code => code == Some("nu::shell::terminated_by_signal"),
    }
}

/// Calls a closure with variables that its commands and programs inherit.
#[expect(clippy::result_large_err, reason = "Nushell's engine returns this error type")]
pub(crate) fn call_with_variables(
    engine: &EngineInterface,
    closure: &Spanned<Closure>,
    variables: VariableMap,
    argument: Option<NuValue>,
    input: PipelineData,
) -> Result<PipelineData, ShellError> {
    let span = closure.span;
    let mut outer = Vec::new();
    for (name, text) in variables {
        // A plugin cannot remove a variable, and null counts as unset.
        outer.push((name.clone(), engine.get_env_var(&name)?.unwrap_or_else(|| NuValue::nothing(span))));
        engine.add_env_var(name, NuValue::string(text, span))?;
    }

    let answer = call_through_do(engine, closure, argument, input);
    for (name, value) in outer {
        engine.add_env_var(name, value)?;
    }
    answer
}

/// Calls a closure through Nushell's `do` command. `do` waits for an external program at the end of the closure,
/// and fails if the program fails. The plugin API for closures ignores the exit code.
#[expect(clippy::result_large_err, reason = "Nushell's engine returns this error type")]
fn call_through_do(
    engine: &EngineInterface,
    closure: &Spanned<Closure>,
    argument: Option<NuValue>,
    input: PipelineData,
) -> Result<PipelineData, ShellError> {
    let span = closure.span;
    let input = match input {
        PipelineData::ByteStream(bytes, metadata) => {
            PipelineData::byte_stream(forward_bytes(bytes, std::convert::identity), metadata)
        }
        input => input,
    };
    let answer = match engine.find_decl("do")? {
        Some(run) => {
            let mut call = EvaluatedCall::new(span).with_flag("capture-errors".into_spanned(span));
            call.positional.extend([NuValue::closure(closure.item.clone(), span)].into_iter().chain(argument));
            engine.call_decl(run, call, input, true, false)?
        }
        None => engine.eval_closure_with_stream(closure, Vec::from_iter(argument), input, true, false)?,
    };

    match answer {
        PipelineData::Value(NuValue::Error { error, .. }, _) => Err(*error),
        answer => Ok(answer),
    }
}

/// Adds help to Nushell's error about a closure with too many parameters.
fn explain_missing_parameter(error: ShellError, closure: &Spanned<Closure>) -> ShellError {
    // Errors sent to a plugin keep their code, but not their variant.
    let labeled = LabeledError::from(error.clone());
    if labeled.code.as_deref() != Some("nu::shell::missing_parameter") {
        return error;
    }

    LabeledError::new("the closure has too many parameters")
        .with_code(qualify_code(codes::CLOSURE_FAILED))
        .with_label("this closure", closure.span)
        .with_help(
            "keep only the first parameter; the closure receives one record, both as that parameter and as pipeline input",
        )
        .with_inner(error)
        .into()
}
