//! Calls the user's closures, and stops them.

use std::io::Write;
use std::sync::{Arc, Weak};
use std::time::Instant;

use etcdsh_core::codes;
use etcdsh_core::context::{CancelToken, ClosureFn, ClosureStop, StopFn};
use etcdsh_core::error::Error;
use etcdsh_core::frontend::closure_scope::list_closure_variables;
use etcdsh_core::process_tree::{ProcessTree, TERMINATION_GRACE};
use etcdsh_core::program::VariableMap;
use nu_plugin::{EngineInterface, EvaluatedCall};
use nu_protocol::engine::Closure;
use nu_protocol::{IntoSpanned, LabeledError, PipelineData, PipelineMetadata, ShellError, Spanned, Value as NuValue};
use rustix::process::{Signal, getppid, kill_process};

use crate::error::qualify_code;
use crate::piped_input::mark_closure_input;
use crate::progress_output::ProgressOutput;
use crate::value::{NuValueReader, to_nu};

/// Returns the function that stops a closure. A plugin can do that only as Ctrl-C does, which also ends the pipeline or
/// script.
pub(crate) fn prepare_stop(cancel: CancelToken) -> Option<StopFn> {
    let shell = getppid()?;
    let programs = Arc::new(ProcessTree::watch(shell));
    let tracked = Arc::downgrade(&programs);
    std::thread::spawn(move || track_programs(&tracked, &cancel));

    Some(Arc::new(move |how| {
        if how == ClosureStop::Interrupt {
            // Nushell would show only that it was interrupted.
            let _ = writeln!(std::io::stderr(), "error: the lock is lost, so the closure is interrupted");
            let _ = kill_process(shell, Signal::INT);
        }

        programs.signal_running(Some(if how == ClosureStop::Kill { Signal::KILL } else { Signal::TERM }));
    }))
}

/// Keeps track of a closure's programs until its call ends, and sends them one SIGTERM if they outlast a Ctrl-C.
///
/// Ctrl-C may end a program and not its children, which could not be found afterwards.
fn track_programs(tracked: &Weak<ProcessTree>, cancel: &CancelToken) {
    let mut pending_signal = Some(Signal::TERM);
    let mut interrupted_at: Option<Instant> = None;
    while let Some(programs) = tracked.upgrade() {
        if interrupted_at.is_none() && cancel.is_cancelled() {
            interrupted_at = Some(Instant::now());
        }

        // The programs may have got the Ctrl-C too, and SIGTERM would end their cleanup.
        let is_due = interrupted_at.is_some_and(|time| time.elapsed() > TERMINATION_GRACE);
        programs.signal_running(if is_due { pending_signal.take() } else { None });

        drop(programs);
        std::thread::park_timeout(std::time::Duration::from_millis(200));
    }
}

/// Wraps a closure as a callback for core. The closure gets the record as its parameter and as its input.
pub(crate) fn closure_callback<'a>(
    engine: &'a EngineInterface,
    closure: &'a Spanned<Closure>,
    notices: &'a ProgressOutput,
    on_signal: Option<&'a CancelToken>,
) -> ClosureFn<'a> {
    Box::new(move |value| {
        // The closure may print.
        notices.clear_line();

        let value = to_nu(value, closure.span);
        let input = PipelineData::value(mark_closure_input(value.clone()), None);
        // Through these variables, its commands and programs share the lock and the cluster.
        let variables = list_closure_variables().unwrap_or_default();

        let answer = call_with_variables(engine, closure, variables, Some(value), input);
        let (answer, _) = answer.map_err(|error| {
            // On a terminal, Ctrl-C reaches only the program that the closure runs.
            if let Some(cancel) = on_signal
                && is_ended_by_signal(&error)
            {
                cancel.cancel();
            }

            let error = explain_missing_parameter(error, closure);
            Error::from_closure(error.to_string(), error)
        })?;

        NuValueReader::default().read_result(answer)
    })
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
) -> Result<(NuValue, Option<PipelineMetadata>), ShellError> {
    let span = closure.span;
    let mut outer = Vec::new();
    for (name, text) in variables {
        // A plugin cannot remove a variable, and null counts as unset.
        outer.push((name.clone(), engine.get_env_var(&name)?.unwrap_or_else(|| NuValue::nothing(span))));
        engine.add_env_var(name, NuValue::string(text, span))?;
    }

    let answer = call_closure(engine, closure, argument, input);
    for (name, value) in outer {
        engine.add_env_var(name, value)?;
    }
    answer
}

/// Calls a closure through Nushell's `do` command, and collects its result. `do` waits for an external program at the end
/// of the closure and fails if the program fails. The plugin API for closures ignores the exit code.
#[expect(clippy::result_large_err, reason = "Nushell's engine returns this error type")]
fn call_closure(
    engine: &EngineInterface,
    closure: &Spanned<Closure>,
    argument: Option<NuValue>,
    input: PipelineData,
) -> Result<(NuValue, Option<PipelineMetadata>), ShellError> {
    let span = closure.span;
    let mut answer = match engine.find_decl("do")? {
        Some(run) => {
            let mut call = EvaluatedCall::new(span).with_flag("capture-errors".into_spanned(span));
            call.positional.extend([NuValue::closure(closure.item.clone(), span)].into_iter().chain(argument));
            engine.call_decl(run, call, input, true, false)?
        }
        None => engine.eval_closure_with_stream(closure, Vec::from_iter(argument), input, true, false)?,
    };

    let metadata = answer.take_metadata();
    match answer.into_value(span)? {
        NuValue::Error { error, .. } => Err(*error),
        value => Ok((value, metadata)),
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
