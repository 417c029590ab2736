//! Ends the caller's pipeline or script as Ctrl-C does, where an error would be ignored or could be caught.

use std::io::Write;
use std::time::{Duration, Instant};

use nu_plugin::EngineInterface;
use nu_protocol::{LabeledError, Signals, Span, Value as NuValue};
use rustix::process::{Signal, getppid, kill_process};

use crate::prompt::find_last_input;
use crate::wire::NushellVersion;

/// Nushell lets a stream run 100 rows ahead of its reader, and twice as far if that reader is a plugin.
const ERROR_REPETITIONS: usize = 250;
const MAX_INTERRUPT_TIME: Duration = Duration::from_secs(10);

/// The way to interrupt the Nushell of one call.
pub(crate) struct ShellInterrupt {
    signal: Signal,
    signals: Signals,
}

impl ShellInterrupt {
    pub(crate) fn new(engine: &EngineInterface, nushell: &NushellVersion, head: Span) -> Self {
        let is_interrupt_enough = nushell.ends_script_on_interrupt() || find_last_input(engine, head).is_some();
        let signal = if is_interrupt_enough { Signal::INT } else { Signal::TERM };
        ShellInterrupt { signal, signals: engine.signals().clone() }
    }

    /// Interrupts the shell, which would not show the reason by itself.
    fn interrupt_shell(&self, reason: &str) {
        let _ = writeln!(std::io::stderr(), "error: {reason}");
        let Some(shell) = getppid() else { return };
        let _ = kill_process(shell, self.signal);

        // If the call ended first, the script could go on until the signal arrives.
        let start = Instant::now();
        while !self.signals.interrupted() && start.elapsed() < MAX_INTERRUPT_TIME {
            std::thread::park_timeout(Duration::from_millis(5));
        }
    }

    /// Passes on the rows of a stream up to its first error, and then drops it.
    pub(crate) fn end_at_error<R>(self, rows: R, span: Span) -> FallibleRows<R> {
        FallibleRows { state: RowsState::Reading(rows), shell: self, span }
    }
}

/// Ends the script if the error of a closure is its `exit`. Nushell passes that to a plugin as an internal error,
/// without the exit code, and `try` would catch whatever the plugin returns.
pub(crate) fn pass_on_exit(
    error: LabeledError,
    engine: &EngineInterface,
    nushell: &NushellVersion,
    head: Span,
) -> LabeledError {
    if error.code.as_deref() != Some("nu::shell::exit") {
        return error;
    }

    let reason = "a block has called exit, so the script is interrupted, and the exit code is lost\n  \
                  help: to choose the code, return a value from the block, and call exit after it";
    ShellInterrupt::new(engine, nushell, head).interrupt_shell(reason);
    nu_protocol::ShellError::Interrupted { span: head }.into()
}

/// The rows of a stream that may fail.
///
/// A plugin can send the error only as a row. A command that raises it drops the stream, so it is repeated until
/// Nushell has either done that, or has evidently read past it.
pub(crate) struct FallibleRows<R> {
    state: RowsState<R>,
    shell: ShellInterrupt,
    span: Span,
}

enum RowsState<R> {
    Reading(R),
    Failed { error: Box<LabeledError>, sent: usize },
}

impl<R: Iterator<Item = Result<NuValue, Box<LabeledError>>>> Iterator for FallibleRows<R> {
    type Item = NuValue;

    fn next(&mut self) -> Option<NuValue> {
        if let RowsState::Reading(rows) = &mut self.state {
            match rows.next()? {
                Ok(row) => return Some(row),
                Err(error) => self.state = RowsState::Failed { error, sent: 0 },
            }
        }

        let RowsState::Failed { error, sent } = &mut self.state else { return None };
        if *sent == ERROR_REPETITIONS {
            // The script must not go on with a part of the rows.
            let help = error.help.as_ref().map(|help| format!("\n  help: {help}")).unwrap_or_default();
            self.shell
                .interrupt_shell(&format!("rows are missing, so the pipeline is interrupted: {}{help}", error.msg));
            return None;
        }
        *sent += 1;
        Some(NuValue::error((**error).clone().into(), self.span))
    }
}
